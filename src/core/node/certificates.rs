//! Records this node's certificate, and revokes those of removed nodes (control/README.md, "Revoked certificates").

use super::Node;
use crate::{
    features::Feature,
    id::NodeId,
    mesh_settings::{Certificate, Revocation},
    ring::{Role, RoleState},
    time::Wall,
};

impl Node {
    /// Takes the certificate that this process presents to new links.
    pub fn set_certificate(&mut self, certificate: Certificate) {
        self.certificate = Some(certificate);
    }

    /// The nodes that were removed without an operator, with their names. They may return.
    pub fn dismissed(&self) -> Vec<(NodeId, String)> {
        self.nodes_with(Role::is_dismissed).into_iter().map(|(node, name)| (node, name.to_owned())).collect()
    }

    fn nodes_with(&self, test: impl Fn(&Role) -> bool) -> Vec<(NodeId, &str)> {
        let roles = self.replicated.roles().iter().filter(|(_, role)| test(role));
        roles.map(|(node, role)| (node, role.name.as_str())).collect()
    }

    /// Adds this node's certificate to the mesh settings, so that a removal can revoke it while the node is down.
    ///
    /// A new mesh has the records before its first revocation, which must spare the certificates in use. It drops them
    /// if it meets an older mesh, whose nodes would compute another digest.
    pub(super) fn record_certificate(&mut self) {
        let (me, recorded) = (self.config.node, self.replicated.settings().certificates());
        if !self.is_on(Feature::Revocations) && !self.facts().is_new_mesh() {
            if !recorded.is_empty() {
                self.edit_settings(|settings| settings.certificates_mut().retain_nodes(|_| false));
            }
        } else if recorded.of_node(me) != self.certificate.as_ref()
            && self.own_state().is_some()
            && let Some(certificate) = self.certificate.clone()
        {
            self.edit_settings(|settings| settings.certificates_mut().set_of_node(me, certificate));
        }
    }

    /// Checks the revocation of an administrator.
    pub(super) fn check_revocation(&self, revocation: &Revocation, now: Wall) -> Result<(), String> {
        let nodes = self.nodes_with(|role| role.state != RoleState::Removed);
        self.replicated.settings().certificates().check(revocation, &nodes, now)
    }

    /// Revokes the certificates that only `node` had. Call it after an operator has removed that node.
    pub(super) fn revoke_removed(&mut self, node: NodeId, now: Wall) {
        self.finalize_new_mesh();
        self.revoke_sparing(node, now, |role| role.state != RoleState::Removed);
    }

    /// Does the same for the removals from before the feature was on.
    pub(super) fn revoke_earlier_removals(&mut self) {
        let removed = self.nodes_with(Role::is_banned).into_iter();
        let removed = removed.filter_map(|(node, _)| Some((node, self.replicated.roles().version(node)?.hlc.wall())));
        for (node, at) in Vec::from_iter(removed) {
            // A restart also removes the earlier id of a node, and the later one may still return.
            self.revoke_sparing(node, at, |role| !role.is_banned());
        }
    }

    fn revoke_sparing(&mut self, node: NodeId, at: Wall, is_spared: impl Fn(&Role) -> bool) {
        // A simulated node has no certificate.
        let may_revoke = self.certificate.is_some() && self.is_on(Feature::Revocations);
        let Some(role) = self.replicated.roles().get(node).filter(|_| may_revoke) else { return };
        let certificates = self.replicated.settings().certificates();
        let revocations = certificates.at_removal((node, &role.name), &self.nodes_with(is_spared), at);
        self.edit_settings(|settings| {
            revocations.into_iter().for_each(|revocation| settings.certificates_mut().revoke(revocation, at));
        });
    }
}
