//! Which version each member runs, and which features wait for `upgrade finalize` (`features`).
//!
//! A feature may be turned on once every node that could still go back to an older version has announced it: all
//! members of the active layouts, down ones included, and nodes that are up and want to join. An announcement counts
//! only while no newer process of its node is known, because that one may be of another version.

use super::status::NodeFacts;
use crate::{
    features::{Announcement, Feature, FeatureSet},
    id::NodeId,
    ring::RoleState,
    wire::control::{FeatureOff, UpgradeStatus},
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
            return FeatureSet::all();
        }
        self.announced(node).map(|said| said.features.known()).unwrap_or_default()
    }

    /// The features that are on, and the nodes that lack the others.
    pub fn upgrade(&self) -> UpgradeStatus {
        let (roles, layouts) = (self.replicated.roles(), self.replicated.layouts());
        let members = layouts.members();
        let counts = |node: NodeId| members.contains(&node) || self.is_up(node);
        let counted: Vec<NodeId> = (roles.iter())
            .filter(|(node, role)| role.state != RoleState::Removed && counts(*node))
            .map(|(node, _)| node)
            .collect();
        let lacks = |node: &&NodeId, name: &str| !self.announced(**node).is_some_and(|it| it.features.contains(name));
        let on = self.replicated.features().on();
        let off = Feature::ALL.iter().map(|feature| feature.name()).filter(|name| !on.contains(name)).map(|name| {
            let missing = counted.iter().filter(|node| lacks(node, name)).map(|node| self.name_of(*node)).collect();
            FeatureOff { name: name.to_owned(), missing }
        });
        let commit_of = |node: NodeId| Some((node.to_string(), self.announced(node)?.build().commit?.to_owned()));
        let commits = roles.iter().filter_map(|(node, _)| commit_of(node)).collect();
        UpgradeStatus { on: on.iter().map(str::to_owned).collect(), off: off.collect(), commits }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        features::Feature,
        testing::control_rig::{ControlRig, Index},
        view::Fence,
        wire::control::{ClientControl, ControlReply, LayoutChange},
    };
    use std::{collections::BTreeSet, time::Duration};

    const FEATURE: Feature = Feature::NamespaceSettings;

    fn agree(rig: &ControlRig, nodes: &[Index]) -> bool {
        nodes.iter().all(|node| rig.view(*node).agreed && rig.view(*node).members.iter().all(|member| member.up))
    }

    /// Names of members that hold features up, as `node` sees it.
    fn missing(rig: &ControlRig, node: Index) -> Vec<String> {
        let upgrade = rig.status(node).upgrade.unwrap();
        let names: BTreeSet<String> = upgrade.off.iter().flat_map(|feature| feature.missing.clone()).collect();
        names.into_iter().collect()
    }

    /// Three nodes of a mesh that starts with its features off.
    fn start(rig: &mut ControlRig) -> Vec<Index> {
        let start = |number| {
            let mut config = rig.config(number);
            ControlRig::leave_features_off(&mut config);
            rig.start(config)
        };
        (1..=3).map(start).collect()
    }

    #[test]
    fn a_new_mesh_uses_all_features_unless_a_node_is_older() {
        for older in [false, true] {
            let mut rig = ControlRig::new(4);
            let nodes: Vec<Index> = (1..=3).map(|number| rig.start(rig.config(number))).collect();
            if older {
                rig.set_older(nodes[2]);
            }
            assert!(rig.run_until(Duration::from_secs(30), |rig| agree(rig, &nodes)).is_some());
            rig.run(Duration::from_secs(120));
            for node in &nodes[..2] {
                assert_eq!(rig.node(*node).is_on(FEATURE), !older, "node {node}, older: {older}");
            }
        }
    }

    fn finalize(rig: &mut ControlRig, node: Index) -> ControlReply {
        rig.ask(node, true, ClientControl::Change(LayoutChange::Finalize))
    }

    #[test]
    fn a_feature_is_on_once_all_members_announced_it_and_an_operator_says_so() {
        let (mut rig, limit) = (ControlRig::new(1), Duration::from_secs(30));
        let mut nodes = start(&mut rig);
        rig.set_older(nodes[2]);
        assert!(rig.run_until(limit, |rig| agree(rig, &nodes)).is_some());
        rig.run(Duration::from_secs(5));
        let before = rig.syncs();
        rig.run(Duration::from_secs(60));
        assert_eq!(rig.syncs(), before, "an older node has the same state as far as it knows");
        assert_eq!(missing(&rig, nodes[0]), ["node-3"]);
        let ControlReply::Refused { reason, .. } = finalize(&mut rig, nodes[0]) else { panic!("node-3 is older") };
        assert!(reason.contains("node-3"), "{reason}");
        assert!(!rig.view(nodes[0]).members[2].knows(FEATURE) && rig.view(nodes[0]).members[1].knows(FEATURE));

        let config = rig.config_from_disk(nodes[2]);
        rig.kill(nodes[2]);
        rig.run(Duration::from_secs(10));
        assert_eq!(missing(&rig, nodes[0]), ["node-3"], "down, it may come back as it was");
        nodes[2] = rig.start(config);
        let ready = |rig: &ControlRig| nodes.iter().all(|node| missing(rig, *node).is_empty());
        assert!(rig.run_until(limit, |rig| agree(rig, &nodes) && ready(rig)).is_some());
        rig.kill(nodes[1]);
        rig.run(Duration::from_secs(10));
        assert!(!rig.node(nodes[0]).is_on(FEATURE));
        assert_eq!(finalize(&mut rig, nodes[0]), ControlReply::Changed(true));
        assert_eq!(finalize(&mut rig, nodes[0]), ControlReply::Changed(false));
        nodes[1] = rig.start(rig.config_from_disk(nodes[1]));
        let on = |rig: &ControlRig| nodes.iter().all(|node| rig.view(*node).is_on(FEATURE));
        assert!(rig.run_until(limit, on).is_some(), "who was down learns of it");
    }

    #[test]
    fn a_node_that_goes_back_to_the_version_before_is_missing_again() {
        let (mut rig, limit) = (ControlRig::new(2), Duration::from_secs(30));
        let mut nodes = start(&mut rig);
        assert!(rig.run_until(limit, |rig| agree(rig, &nodes) && missing(rig, nodes[0]).is_empty()).is_some());
        let config = rig.config_from_disk(nodes[1]);
        rig.kill(nodes[1]);
        rig.run(Duration::from_secs(10));
        nodes[1] = rig.start(config);
        rig.set_older(nodes[1]);
        assert!(rig.run_until(limit, |rig| missing(rig, nodes[0]) == ["node-2"]).is_some());
        assert!(rig.run_until(limit, |rig| missing(rig, nodes[2]) == ["node-2"]).is_some());
    }

    #[test]
    fn a_node_that_does_not_know_what_is_on_stops() {
        let mut rig = ControlRig::new(3);
        let nodes: Vec<Index> = (1..=3).map(|number| rig.start(rig.config(number))).collect();
        assert!(rig.run_until(Duration::from_secs(30), |rig| agree(rig, &nodes)).is_some());
        let mut state = rig.node(nodes[0]).meta();
        state.features.as_mut().unwrap().turn_on(&vec!["from-the-future".to_owned()].into());
        rig.tell(nodes[1], nodes[0], state);
        assert_eq!(rig.view(nodes[1]).fence, Some(Fence::Outdated));
    }
}
