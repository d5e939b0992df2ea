//! Lists and revokes certificates, and says what the removal of a node does to its certificate.
//!
//! The node that applies a change decides by the same rules (`meshwork_core::mesh_settings::Certificates`).

use super::mesh_settings::{self, Survey};
use crate::members::has_name_or_id;
use crate::{Error, rpc};
use meshwork_client::{Mesh, NodeId, NodeStatus};
use meshwork_core::{
    features::Feature,
    mesh_settings::{Certificate, Certificates, KeyId, MeshSettings, Revocation, SettingsChange},
    time::Wall,
    wire::control::SettingsReport,
};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The hexadecimal digits of a key's id in output.
const ID_DIGITS: usize = 16;
/// A mesh of `init` turns the feature on within this time after its last join.
const FEATURE_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The id of a key, as commands show it.
#[must_use]
pub fn id_of(key: &KeyId) -> String {
    blake3::Hash::from(*key).to_hex()[..ID_DIGITS].to_owned()
}

/// The mesh's time.
fn now(mesh: &Mesh) -> Wall {
    Wall(0) + mesh.default_namespace().now()
}

/// The latest time that a certificate can have so far, by the clocks of the mesh and of this machine.
#[must_use]
pub fn latest_time(mesh: &Mesh) -> Wall {
    now(mesh).max(Wall(0) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn is_feature_on(status: &NodeStatus) -> bool {
    status.upgrade.on.iter().any(|name| name == Feature::Revocations.name())
}

/// The nodes that were not removed, with their names.
fn remaining(status: &NodeStatus) -> Vec<(NodeId, &str)> {
    let members = status.members.iter().filter(|member| member.role != "removed");
    members.map(|member| (member.node, member.name.as_str())).collect()
}

fn refused(what: &str, next: &str) -> Error {
    Error::Refused { what: what.to_owned(), next: next.to_owned() }
}

/// A certificate of a node that is not revoked.
#[derive(Clone, Debug)]
pub struct NodeCertificate<'a> {
    /// The certificate.
    pub certificate: &'a Certificate,
    /// The nodes that use it. With none, its nodes have a newer one, or may return after their removal.
    pub used_by: Vec<&'a str>,
}

/// The certificates that the mesh knows.
#[derive(Debug)]
pub struct CertificateList {
    /// The reports that the list comes from.
    pub survey: Survey,
    /// The status of a node.
    pub status: NodeStatus,
    read_at: Wall,
}

impl CertificateList {
    /// Asks every node.
    ///
    /// # Errors
    /// As `Survey::take`; or the caller is no administrator, or the feature is off.
    pub async fn read(mesh: &Mesh) -> Result<Self, Error> {
        let (mut status, begun) = (rpc::status(mesh).await?, Instant::now());
        while !is_feature_on(&status) && begun.elapsed() < FEATURE_WITHIN {
            tokio::time::sleep(ASK_EVERY).await;
            status = rpc::status(mesh).await?;
        }
        let survey = Survey::take(mesh).await?;
        if survey.present.iter().any(|(_, report)| !report.has_tokens) {
            let next = "use an administrator's certificate: `meshwork cert admin NAME`";
            return Err(refused("only an administrator may list and revoke certificates", next));
        }
        if !is_feature_on(&status) {
            let next = "upgrade all nodes, and run `meshwork upgrade finalize`";
            return Err(refused("the mesh cannot revoke certificates yet, because the feature is off", next));
        }
        Ok(Self { survey, status, read_at: now(mesh) })
    }

    /// The revocations, and the certificates of nodes.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        self.survey.settings.certificates()
    }

    /// The valid certificates of nodes, one for each key.
    #[must_use]
    pub fn of_nodes(&self) -> Vec<NodeCertificate<'_>> {
        let (known, nodes) = (self.certificates(), remaining(&self.status));
        let mut valid = Vec::from_iter(known.of_all_nodes().filter(|it| !known.is_revoked(it)));
        valid.sort_by_key(|it| (it.holder.clone(), it.key));
        valid.dedup_by_key(|it| it.key);
        let users = |key: KeyId| {
            let users = nodes.iter().filter(|(node, _)| known.of_node(*node).is_some_and(|it| it.key == key));
            users.map(|(_, name)| *name).collect()
        };
        valid.into_iter().map(|certificate| NodeCertificate { certificate, used_by: users(certificate.key) }).collect()
    }

    /// The change that makes these revocations. `own` is the certificate of the caller.
    ///
    /// # Errors
    /// It would lock out the caller or a node.
    pub fn revoke(&self, revocations: Vec<Revocation>, own: &Certificate) -> Result<SettingsChange, Error> {
        let nodes = remaining(&self.status);
        if let Err(reason) = revocations.iter().try_for_each(|it| self.certificates().check(it, &nodes, self.read_at)) {
            let (what, next) = reason.split_once(": ").unwrap_or((&reason, "run `meshwork cert list`"));
            return Err(refused(what, next));
        }
        // The caller then remains as an administrator.
        if revocations.iter().any(|revocation| revocation.covers(own)) {
            let next = "issue another with `meshwork cert admin NAME`, and run this command with that one";
            return Err(refused(
                "this command uses the certificate to revoke, which may be the last administrator's",
                next,
            ));
        }
        Ok(SettingsChange::Revoke(revocations))
    }
}

/// What the removal of a node does to its certificate.
#[derive(Clone, Debug)]
pub struct Removal {
    /// The node.
    pub node: NodeId,
    name: String,
    certificate: Certificate,
    /// `None` while the feature is off.
    revocations: Option<Vec<Revocation>>,
}

impl Removal {
    /// For a node in `status`.
    ///
    /// # Errors
    /// No node answered.
    pub async fn of(mesh: &Mesh, status: &NodeStatus, node: NodeId) -> Result<Self, Error> {
        let member = status.members.iter().find(|member| member.node == node).ok_or(Error::UnexpectedReply)?;
        Ok(Self::plan(status, report(mesh, status).await?.as_ref(), (node, &member.name), now(mesh)))
    }

    /// For a node that self-healing has removed, and whose certificate is still valid. `None` if there is none of this
    /// name or id, or if `status` has a node of that name that runs or was not removed.
    ///
    /// # Errors
    /// No node answered.
    pub async fn of_dismissed(mesh: &Mesh, status: &NodeStatus, wanted: &str) -> Result<Option<Self>, Error> {
        let mut called = status.members.iter().filter(|member| has_name_or_id(member.node, &member.name, wanted));
        if called.any(|member| member.role != "removed" || member.health != "down") {
            return Ok(None);
        }
        let Some(report) = report(mesh, status).await? else { return Ok(None) };
        let called = report.dismissed.iter().filter(|(node, name)| has_name_or_id(*node, name, wanted));
        let removals = called.map(|(node, name)| Self::plan(status, Some(&report), (*node, name), now(mesh)));
        // The removal of the newest also revokes the earlier certificates of the name.
        Ok(removals.filter(Self::revokes).max_by_key(|removal| removal.certificate.issued))
    }

    fn plan(status: &NodeStatus, report: Option<&SettingsReport>, (node, name): (NodeId, &str), now: Wall) -> Self {
        let (known, mut others) = (report.map(|report| report.settings.certificates()), remaining(status));
        others.retain(|(other, _)| *other != node);
        let recorded = known.and_then(|known| known.of_node(node)).cloned();
        Self {
            node,
            name: name.to_owned(),
            certificate: recorded.unwrap_or_else(|| Certificate::unknown_of_node(name)),
            revocations: known.map(|known| known.at_removal((node, name), &others, now)),
        }
    }

    /// Whether the removal revokes `certificate`.
    #[must_use]
    pub fn covers(&self, certificate: &Certificate) -> bool {
        self.revocations.iter().flatten().any(|revocation| revocation.covers(certificate))
    }

    /// Whether it revokes the certificate that the node has used last.
    #[must_use]
    pub fn revokes(&self) -> bool {
        self.covers(&self.certificate)
    }

    /// The effect in one sentence.
    #[must_use]
    pub fn effect(&self) -> String {
        let fate = match &self.revocations {
            _ if self.revokes() => "is revoked",
            None => "stays valid until `meshwork upgrade finalize`, which revokes it unless other nodes share it",
            Some(_) if self.certificate.is_wildcard() => "stays valid, because nodes share a certificate for `*`",
            Some(_) => "stays valid, because another node of that name uses it",
        };
        format!("The certificate of {} {fate}.", self.name)
    }

    /// After the removal, waits until each node that answers has stored the revocation.
    ///
    /// # Errors
    /// As `Survey::apply`.
    pub async fn wait_until_stored(&self, mesh: &Mesh) -> Result<(), Error> {
        if !self.revokes() {
            return Ok(());
        }
        let mut survey = Survey::take(mesh).await?;
        survey.present.retain(|(member, _)| member.node != self.node);
        survey.wait_until_stored(mesh, |it: &MeshSettings| it.certificates().is_revoked(&self.certificate)).await
    }
}

/// The settings at any node; `None` while the feature is off.
async fn report(mesh: &Mesh, status: &NodeStatus) -> Result<Option<SettingsReport>, Error> {
    if is_feature_on(status) { mesh_settings::read(mesh).await.map(Some) } else { Ok(None) }
}
