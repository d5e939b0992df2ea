//! When features are on: in a new mesh, in a rolling upgrade, and after a start from stored data without them.

use super::transitions::{change, members, mesh, on, seconds};
use crate::{
    config::NodeConfig,
    control::disk,
    features::{Feature, FeatureNames, FeatureSet, Features},
    input::NodeInput,
    namespace::{Eviction, Namespace},
    outbox::NodeEvent,
    testing::control_rig::{ControlRig, Index},
    view::Fence,
    wire::control::{ClientControl, ControlReply, LayoutChange},
};
use std::collections::BTreeSet;

fn mesh_of_0_1_4(rig: &mut ControlRig) -> Vec<Index> {
    let nodes = mesh(rig, |config| (config.features, config.disk) = (FeatureSet::BASELINE, true));
    rig.run(seconds(3));
    nodes
}

/// Restarts a node from its disk, as a version with these features.
fn restart(rig: &mut ControlRig, node: &mut Index, features: FeatureSet) {
    rig.stop(*node);
    *node = rig.start(NodeConfig { features, ..rig.config_from_disk(*node) });
    rig.run(seconds(10));
}

/// Three nodes that were upgraded from 0.1.4, before `finalize`.
pub(super) fn upgraded_mesh(rig: &mut ControlRig) -> Vec<Index> {
    let mut nodes = mesh_of_0_1_4(rig);
    nodes.iter_mut().for_each(|node| restart(rig, node, FeatureSet::all()));
    nodes
}

/// The configurations of a stopped mesh whose disks have these features on, and no announcements.
fn stored_mesh(rig: &mut ControlRig, on: FeatureNames) -> Vec<NodeConfig> {
    let nodes = mesh_of_0_1_4(rig);
    let mut features = Features::default();
    features.turn_on(&on);
    let stored = |node: &Index| {
        rig.kill(*node);
        let config = rig.config_from_disk(*node);
        let restored = config.restored.as_deref().map(|bytes| disk::with_features(bytes, features.clone()));
        NodeConfig { restored, features: FeatureSet::all(), ..config }
    };
    nodes.iter().map(stored).collect()
}

/// Starts a node that founds a mesh without waiting for others.
fn start_founder(rig: &mut ControlRig, number: u16) -> Index {
    let mut config = rig.config(number);
    (config.cluster.bootstrap_expect, config.seeds) = (1, Vec::new());
    let founder = rig.start(config);
    rig.run(seconds(2));
    founder
}

/// The members that lack a feature, as `node` sees it.
fn missing(rig: &ControlRig, node: Index) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(rig.status(node).upgrade.off.into_iter().flat_map(|it| it.missing)))
}

fn lacks_volatile_links(rig: &mut ControlRig, node: Index) -> bool {
    let linked = Namespace { eviction: Eviction::Volatile, regions: vec!["us".to_owned()], ..Namespace::new("linked") };
    let reply = rig.ask(node, true, ClientControl::NamespaceCreate(Box::new(linked)));
    matches!(reply, ControlReply::Refused { reason, .. } if reason.contains("volatile-links"))
}

fn must_stop(rig: &ControlRig, node: Index) -> bool {
    rig.events(node)
        .iter()
        .any(|it| matches!(it, NodeEvent::MustStop { reason } if reason.contains("upgrade to 0.1.4")))
}

#[test]
fn a_new_mesh_offers_all_features_with_its_first_layout_and_stores_that_a_minute_later() {
    let mut rig = ControlRig::new(1);
    let nodes = Vec::from_iter((1..=3).map(|number| rig.start(rig.config(number))));
    rig.run_until(seconds(20), |rig| on(rig, &nodes, 1)).expect("three nodes found a mesh");
    assert!(nodes.iter().all(|node| rig.status(*node).upgrade.off.is_empty()));
    rig.run(seconds(65));
    assert!(nodes.iter().all(|node| rig.view(*node).on == FeatureSet::all()));
}

#[test]
fn a_lone_founder_turns_on_its_features_at_their_first_use_or_with_its_second_member() {
    let mut rig = ControlRig::new(2);
    let (first, other) = (start_founder(&mut rig, 1), start_founder(&mut rig, 9));
    assert!(!lacks_volatile_links(&mut rig, other) && rig.view(other).on == FeatureSet::all());
    rig.run(seconds(90));
    assert_eq!((rig.view(first).on, rig.status(first).upgrade.off), (FeatureSet::BASELINE, Vec::new()));
    let second = rig.start(rig.config(2));
    rig.run_until(seconds(60), |rig| on(rig, &[first, second], 2)).expect("it joins");
    assert_eq!([rig.view(first).on, rig.view(second).on], [FeatureSet::all(); 2]);
}

#[test]
fn new_nodes_that_meet_each_other_first_join_a_mesh_of_0_1_4_and_leave_its_features_alone() {
    let mut rig = ControlRig::new(8);
    let old = mesh_of_0_1_4(&mut rig);
    let new = Vec::from_iter((4..=6).map(|number| {
        rig.start(NodeConfig { seeds: vec![ControlRig::address(4), ControlRig::address(5)], ..rig.config(number) })
    }));
    rig.run_until(seconds(20), |rig| on(rig, &new, 1)).expect("they found a mesh");
    rig.set_certificate(new[1], super::certificates::certificate(5));
    rig.run(seconds(3));
    assert!(!rig.view(new[0]).settings.certificates().is_empty());
    rig.start(NodeConfig { seeds: vec![ControlRig::address(1), ControlRig::address(4)], ..rig.config(7) });
    rig.run(seconds(120));
    for node in old.into_iter().chain(new) {
        let view = rig.view(node);
        assert_eq!((view.on, view.fence, view.members.len()), (FeatureSet::BASELINE, None, 7));
        assert!(view.settings.certificates().is_empty());
    }
}

#[test]
fn a_founder_that_has_missed_an_upgraded_mesh_does_not_end_its_time_for_a_rollback() {
    let mut rig = ControlRig::new(3);
    let nodes = upgraded_mesh(&mut rig);
    let founder = start_founder(&mut rig, 4);
    rig.input(founder, NodeInput::Seeds(vec![ControlRig::address(1)]));
    rig.run(seconds(60));
    assert_eq!((members(&rig, founder), rig.view(founder).on), (vec![1, 2, 3, 4], FeatureSet::BASELINE));
    assert!(lacks_volatile_links(&mut rig, founder));
    assert_eq!(change(&mut rig, nodes[0], LayoutChange::Finalize), ControlReply::Changed(true));
    assert!(!lacks_volatile_links(&mut rig, nodes[0]));
}

#[test]
fn a_feature_is_on_once_all_members_have_announced_it_and_an_operator_says_so() {
    let mut rig = ControlRig::new(4);
    let mut nodes = upgraded_mesh(&mut rig);
    restart(&mut rig, &mut nodes[2], FeatureSet::BASELINE);
    assert_eq!(missing(&rig, nodes[0]), ["node-3"], "it has rolled back");
    let reply = change(&mut rig, nodes[0], LayoutChange::Finalize);
    assert!(matches!(&reply, ControlReply::Refused { reason, .. } if reason.contains("node-3")), "{reply:?}");
    let view = rig.view(nodes[0]);
    assert!(view.members[1].knows(Feature::Revocations) && !view.all_know(Feature::Revocations));

    restart(&mut rig, &mut nodes[2], FeatureSet::all());
    rig.kill(nodes[1]);
    rig.run(seconds(10));
    assert_eq!(rig.view(nodes[0]).on, FeatureSet::BASELINE);
    assert_eq!(change(&mut rig, nodes[0], LayoutChange::Finalize), ControlReply::Changed(true));
    assert_eq!(change(&mut rig, nodes[0], LayoutChange::Finalize), ControlReply::Changed(false));
    let returned = rig.start(rig.config_from_disk(nodes[1]));
    assert!(rig.run_until(seconds(30), |rig| rig.view(returned).is_on(Feature::Revocations)).is_some());
}

#[test]
fn a_node_that_does_not_know_a_feature_that_is_on_stops() {
    let mut rig = ControlRig::new(5);
    let config = stored_mesh(&mut rig, vec!["from-the-future".to_owned()].into()).remove(0);
    let node = rig.start(config);
    rig.run(seconds(1));
    assert_eq!(rig.view(node).fence, Some(Fence::Outdated));
}

#[test]
fn stored_data_without_features_gets_the_baseline_when_all_members_have_it() {
    let mut rig = ControlRig::new(6);
    let mut configs = stored_mesh(&mut rig, FeatureNames::default());
    let (last, mut nodes) = (configs.remove(2), Vec::from_iter(configs.into_iter().map(|config| rig.start(config))));
    rig.run(seconds(40));
    assert!(rig.view(nodes[0]).fence.is_none() && rig.view(nodes[0]).ring.is_some());
    assert_eq!((rig.view(nodes[0]).on, missing(&rig, nodes[0])), (FeatureSet::default(), vec!["node-3".to_owned()]));
    nodes.push(rig.start(last));
    rig.run(seconds(10));
    assert!(nodes.iter().all(|node| rig.view(*node).on == FeatureSet::BASELINE), "later features need `finalize`");
}

#[test]
fn a_node_stops_beside_a_running_peer_from_before_0_1_4_but_not_for_one_that_starts_later() {
    let mut rig = ControlRig::new(7);
    let mut configs = stored_mesh(&mut rig, FeatureNames::default());
    configs[1].features = FeatureSet::default();
    let nodes = Vec::from_iter(configs.into_iter().map(|config| {
        let node = rig.start(config);
        rig.run(seconds(10));
        node
    }));
    assert_eq!([must_stop(&rig, nodes[0]), must_stop(&rig, nodes[2])], [false, true]);
    assert_eq!([rig.view(nodes[0]).on, rig.view(nodes[2]).on], [FeatureSet::default(); 2]);
}

#[test]
fn a_node_without_state_stops_beside_a_peer_from_before_0_1_4_only_if_it_finds_no_other_mesh() {
    for has_mesh in [false, true] {
        let mut rig = ControlRig::new(9);
        let seeds = vec![ControlRig::address(4)];
        let old = rig.start(NodeConfig { features: FeatureSet::default(), seeds, ..rig.config(5) });
        rig.run(seconds(2));
        if has_mesh {
            mesh(&mut rig, |_| {});
            rig.run(seconds(65));
        }
        let node = rig.start(rig.config(4));
        rig.cut(old, node);
        rig.run(seconds(6));
        rig.heal();
        rig.run(seconds(50));
        assert_eq!(must_stop(&rig, node), !has_mesh);
    }
}
