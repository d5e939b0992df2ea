//! Which version each member runs, and which features wait for `upgrade finalize` (`features`).
//!
//! A feature may be turned on once every node that could still go back to an older version has announced it: all
//! members of the active layouts, down ones included, and nodes that are up and want to join. An announcement counts
//! only while no newer process of its node is known, because that one may be of another version.

use super::status::NodeFacts;
use crate::{
    features::{Announcement, FeatureNames, FeatureSet},
    id::NodeId,
    ring::RoleState,
    wire::control::{FeatureOff, UpgradeStatus},
    wire::healing::FirstFinalize,
};

impl NodeFacts<'_> {
    /// The announcement of the newest known process of `node`, if there is one.
    pub fn announced(&self, node: NodeId) -> Option<&Announcement> {
        let said = self.replicated.features().announced(node)?;
        let newest = self.membership.identity(node).map(|identity| identity.incarnation);
        newest.is_none_or(|newest| newest <= said.incarnation).then_some(said)
    }

    /// The features that `node` understands now.
    pub fn features_of(&self, node: NodeId) -> FeatureSet {
        if node == self.config.node {
            return self.config.features;
        }
        self.announced(node).map(|said| said.features.known()).unwrap_or_default()
    }

    /// Whether the mesh is new, and has yet to turn on the features after the baseline.
    pub fn is_new_mesh(&self) -> bool {
        self.replicated.healing().first_finalize == FirstFinalize::Due
    }

    /// The nodes that must announce a feature before it is turned on.
    pub fn upgrade_voters(&self) -> impl Iterator<Item = NodeId> {
        let counts = |node: NodeId| self.replicated.layouts().has_member(node) || self.is_up(node);
        let roles = self.replicated.roles().iter();
        roles.filter(move |(node, role)| role.state != RoleState::Removed && counts(*node)).map(|(node, _)| node)
    }

    /// The features that are off, with the nodes that lack them.
    pub fn features_off(&self) -> Vec<FeatureOff> {
        let (own, on) = (FeatureNames::own(), self.replicated.features().on());
        let lacks = |node: NodeId, name: &str| !self.announced(node).is_some_and(|it| it.features.contains(name));
        let off = own.iter().filter(|name| !on.contains(name)).map(|name| {
            let missing = self.upgrade_voters().filter(|node| lacks(*node, name)).map(|node| self.name_of(node));
            FeatureOff { name: name.to_owned(), missing: missing.collect() }
        });
        off.collect()
    }

    /// The state of an upgrade. The features of a new mesh count as on, because their first use turns them on.
    pub fn upgrade(&self) -> UpgradeStatus {
        let mut off = self.features_off();
        let usable = off.extract_if(.., |it| self.is_new_mesh() && it.missing.is_empty()).map(|it| it.name);
        let mut on: Vec<String> = self.replicated.features().on().iter().map(str::to_owned).chain(usable).collect();
        on.sort();
        let commit_of = |node: NodeId| Some((node.to_string(), self.announced(node)?.build().commit?.to_owned()));
        let commits = self.replicated.roles().iter().filter_map(|(node, _)| commit_of(node)).collect();
        UpgradeStatus { on, off, commits }
    }
}
