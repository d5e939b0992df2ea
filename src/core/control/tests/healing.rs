//! The steps that a mesh takes without an operator, and the rules that make it wait (control/healing/README.md).

use super::transitions::{change, id, members, on, seconds};
use crate::{
    config::{NodeConfig, WhenCutOff},
    node::Departure,
    outbox::{HealingStep, NodeEvent},
    stats::ShardStats,
    testing::control_rig::{ControlRig, Index},
    view::Fence,
    wire::control::{ControlReply, LayoutChange},
};

pub(super) const CAPACITY: u64 = 1 << 30;

pub(super) fn holding(unevictable_bytes: u64) -> ShardStats {
    ShardStats { unevictable_bytes, unevictable_limit_bytes: CAPACITY, ..ShardStats::default() }
}

/// Starts a process whose shards report their memory.
pub(super) fn start(rig: &mut ControlRig, mut config: NodeConfig, change: impl Fn(&mut NodeConfig)) -> Index {
    config.seeds.push(ControlRig::address(2));
    change(&mut config);
    let index = rig.start(config);
    rig.set_stats(index, holding(0));
    index
}

/// A mesh of `count` nodes with all features.
pub(super) fn mesh_of(rig: &mut ControlRig, count: u16, settings: impl Fn(&mut NodeConfig)) -> Vec<Index> {
    let founder = |number| {
        let mut config = rig.config(number);
        config.cluster.bootstrap_expect = count;
        start(rig, config, &settings)
    };
    let nodes: Vec<Index> = (1..=count).map(founder).collect();
    rig.run(seconds(8));
    assert!(on(rig, &nodes, 1), "{:#?}", rig.status(0));
    rig.run(seconds(3));
    nodes
}

pub(super) fn join(rig: &mut ControlRig, number: u16, settings: impl Fn(&mut NodeConfig)) -> Index {
    start(rig, rig.config(number), settings)
}

pub(super) fn removes(config: &mut NodeConfig) {
    config.healing.remove_after = Some(seconds(30));
}

pub(super) fn replaces(config: &mut NodeConfig) {
    config.healing.replace_after = Some(seconds(30));
}

/// Nodes 1, 2 and 3 are in three zones, and so are 4, 5 and 6.
fn in_zones(config: &mut NodeConfig) {
    config.zone = format!("zone-{}", (config.node.0 >> 64) % 3);
}

pub(super) fn cut_off(rig: &mut ControlRig, side: &[Index], all: &[Index]) {
    for node in side {
        all.iter().filter(|other| !side.contains(other)).for_each(|other| rig.cut(*node, *other));
    }
}

/// The steps that these processes have taken, each with the name of its member.
fn steps(rig: &ControlRig, nodes: &[Index]) -> Vec<(String, HealingStep)> {
    let step = |event: &NodeEvent| match event {
        NodeEvent::Healed { name, step, .. } => Some((name.clone(), step.clone())),
        _ => None,
    };
    nodes.iter().flat_map(|node| rig.events(*node)).filter_map(step).collect()
}

#[track_caller]
fn assert_waits(rig: &mut ControlRig, nodes: &[Index], reason: &str) {
    rig.run(seconds(60));
    assert_eq!(steps(rig, nodes), []);
    for status in nodes.iter().map(|node| rig.status(*node)) {
        assert_eq!((status.layout.unwrap().epoch, status.stats.healing_waits), (1, 1), "{}", status.transition);
        assert!(status.transition.contains(reason) && status.transition.contains("`meshwork node remove node-"));
    }
}

#[test]
fn a_new_node_replaces_the_dead_member_of_its_zone_after_the_delay() {
    let mut rig = ControlRig::new(1);
    let settings = |config: &mut NodeConfig| (replaces(config), in_zones(config)).0;
    let nodes = mesh_of(&mut rig, 3, settings);
    rig.kill(nodes[2]);
    let new = [4, 6].map(|number| join(&mut rig, number, settings));
    let live = [nodes[0], nodes[1], new[0], new[1]];
    rig.run(seconds(28));
    assert!(steps(&rig, &live).iter().all(|(_, step)| *step == HealingStep::Skipped));
    assert!(!members(&rig, nodes[0]).contains(&6), "it waits as a spare");
    rig.run(seconds(20));
    assert_eq!(steps(&rig, &live).last(), Some(&("node-3".to_owned(), HealingStep::Replaced("node-6".to_owned()))));
    assert!(on(&rig, &live, 3) && members(&rig, nodes[0]) == [1, 2, 4, 6]);
}

#[test]
fn a_new_node_waits_for_the_verdict_on_a_suspected_member() {
    for (seed, millis) in (1..).zip([2_000, 2_200, 2_400, 2_600]) {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh_of(&mut rig, 4, replaces);
        join(&mut rig, 5, replaces);
        rig.run(std::time::Duration::from_millis(millis));
        rig.kill(nodes[3]);
        assert!(rig.run_until(seconds(60), |rig| members(rig, nodes[0]) == [1, 2, 3, 5]).is_some(), "{millis}");
    }
}

#[test]
fn a_joiner_that_has_died_does_not_join_with_its_replacement() {
    for (seed, millis) in (1..).zip([2_000, 2_200, 2_400, 2_600]) {
        let mut rig = ControlRig::new(seed);
        let nodes = mesh_of(&mut rig, 3, replaces);
        let first = join(&mut rig, 4, replaces);
        rig.run(std::time::Duration::from_millis(millis));
        rig.kill(first);
        join(&mut rig, 5, replaces);
        assert!(rig.run_until(seconds(60), |rig| members(rig, nodes[0]) == [1, 2, 3, 5]).is_some(), "{millis}");
    }
}

#[test]
fn without_a_setting_a_dead_member_stays_and_stops_no_join_or_leave() {
    let mut rig = ControlRig::new(2);
    let nodes = mesh_of(&mut rig, 3, |_| {});
    rig.kill(nodes[2]);
    rig.run(seconds(10));
    let live = [nodes[0], nodes[1], join(&mut rig, 4, |_| {})];
    assert!(rig.run_until(seconds(40), |rig| on(rig, &live, 2)).is_some(), "{:#?}", rig.status(live[0]));
    change(&mut rig, live[0], LayoutChange::Leave(id(2)));
    assert!(rig.run_until(seconds(40), |rig| on(rig, &live, 3)).is_some(), "{:#?}", rig.status(live[0]));
    rig.run(seconds(120));
    assert_eq!(members(&rig, live[0]), [1, 3, 4]);
}

#[test]
fn a_manual_layout_replaces_no_member() {
    let mut rig = ControlRig::new(3);
    let settings = |config: &mut NodeConfig| (replaces(config), config.cluster.manual_layout = true).0;
    let nodes = mesh_of(&mut rig, 3, settings);
    rig.kill(nodes[2]);
    let live = [nodes[0], nodes[1], join(&mut rig, 4, settings)];
    rig.run(seconds(60));
    assert!(on(&rig, &live, 1) && steps(&rig, &live).is_empty());
}

#[test]
fn a_member_that_stays_down_is_removed_while_n_nodes_remain() {
    let mut rig = ControlRig::new(4);
    let nodes = mesh_of(&mut rig, 4, removes);
    rig.kill(nodes[3]);
    let took = rig.run_until(seconds(60), |rig| on(rig, &nodes[..3], 2)).expect("it is removed");
    assert!(took > seconds(30), "{took:?}");
    assert_eq!(steps(&rig, &nodes), [("node-4".to_owned(), HealingStep::Removed)]);
    rig.kill(nodes[2]);
    rig.run(seconds(60));
    assert_eq!(members(&rig, nodes[0]), [1, 2, 3]);
    assert!(rig.status(nodes[0]).transition.contains("2 nodes would be left for 3 copies"));
}

#[test]
fn a_flapping_member_is_not_removed() {
    let mut rig = ControlRig::new(5);
    let nodes = mesh_of(&mut rig, 4, removes);
    for _ in 0..3 {
        cut_off(&mut rig, &nodes[3..], &nodes);
        rig.run(seconds(20));
        rig.heal();
        assert!(rig.run_until(seconds(60), |rig| rig.view(nodes[0]).members.iter().all(|it| it.up)).is_some());
        rig.run(seconds(3));
    }
    assert!(on(&rig, &nodes, 1) && steps(&rig, &nodes).is_empty());
}

#[test]
fn half_of_the_members_remove_no_one() {
    let mut rig = ControlRig::new(6);
    let nodes = mesh_of(&mut rig, 4, removes);
    cut_off(&mut rig, &nodes[..2], &nodes);
    assert_waits(&mut rig, &nodes, "reaches no majority");
}

#[test]
fn members_that_may_have_the_only_copies_of_a_write_stay() {
    let mut rig = ControlRig::new(7);
    let nodes = mesh_of(&mut rig, 5, removes);
    nodes[3..].iter().for_each(|node| rig.stop(*node));
    assert_waits(&mut rig, &nodes[..3], "may exist only on nodes that are down");
    assert_eq!(change(&mut rig, nodes[0], LayoutChange::Remove(id(4))), ControlReply::Changed(true));
    assert!(!rig.status(nodes[0]).transition.contains("node remove node-4"), "the advice has been followed");
}

#[test]
fn a_lost_zone_is_not_removed() {
    let mut rig = ControlRig::new(8);
    let nodes = mesh_of(&mut rig, 6, |config| (removes(config), in_zones(config)).0);
    [nodes[2], nodes[5]].into_iter().for_each(|node| rig.stop(node));
    assert_waits(&mut rig, &[nodes[0], nodes[1], nodes[3], nodes[4]], "all members of the zone zone-0 are down");
}

#[test]
fn two_members_that_could_acknowledge_writes_are_replaced_only_if_they_fence_themselves() {
    for when_cut_off in [WhenCutOff::Serve, WhenCutOff::Fence] {
        let mut rig = ControlRig::new(9);
        let settings = |config: &mut NodeConfig| {
            (replaces(config), in_zones(config), config.healing.when_cut_off = when_cut_off).0
        };
        let mut nodes = mesh_of(&mut rig, 6, settings);
        let side = [nodes[2], nodes[5]];
        nodes.extend([9, 12].map(|number| join(&mut rig, number, settings)));
        cut_off(&mut rig, &side, &nodes);
        nodes.retain(|node| !side.contains(node));
        if when_cut_off == WhenCutOff::Serve {
            assert_waits(&mut rig, &nodes[..4], "may still serve a quorum");
        } else {
            assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes, 2)).is_some(), "{:#?}", rig.status(nodes[0]));
            assert_eq!(members(&rig, nodes[0]), [1, 2, 4, 5, 9, 12]);
            assert_eq!(side.map(|node| rig.view(node).fence), [Some(Fence::NoMajority); 2]);
        }
    }
}

#[test]
fn a_member_stays_if_its_data_would_not_fit_or_another_copy_syncs() {
    let syncing = ShardStats { partitions_warming_in_use: 1, ..holding(0) };
    for (stats, reason) in [(holding(CAPACITY / 10 * 8), "would not fit into"), (syncing, "node-2 has copies that")] {
        let mut rig = ControlRig::new(10);
        let nodes = mesh_of(&mut rig, 4, removes);
        rig.set_stats(nodes[1], stats);
        rig.kill(nodes[3]);
        assert_waits(&mut rig, &nodes[..3], reason);
    }
}

#[test]
fn several_nodes_leave_at_once_before_they_stop_and_the_last_one_cannot() {
    let mut rig = ControlRig::new(11);
    let nodes = mesh_of(&mut rig, 5, |_| {});
    let mut leaving = nodes[1..].to_vec();
    for _ in 0..60 {
        for node in std::mem::take(&mut leaving) {
            match rig.leave(node) {
                Departure::Leaving => leaving.push(node),
                Departure::Left => rig.stop(node),
                Departure::Refused(reason) => panic!("{reason}"),
            }
        }
        rig.run(seconds(1) / 2);
    }
    assert!(leaving.is_empty() && on(&rig, &nodes[..1], 2) && members(&rig, nodes[0]) == [1]);
    assert_eq!(rig.leave(nodes[0]), Departure::Refused("no other node stays in the mesh"));
}

#[test]
fn a_node_that_is_cut_off_is_unready_or_fenced_by_its_setting() {
    for (when_cut_off, is_ready, fence) in [
        (WhenCutOff::Serve, true, None),
        (WhenCutOff::Unready, false, None),
        (WhenCutOff::Fence, false, Some(Fence::NoMajority)),
    ] {
        let mut rig = ControlRig::new(12);
        let nodes = mesh_of(&mut rig, 3, |config| config.healing.when_cut_off = when_cut_off);
        cut_off(&mut rig, &nodes[2..], &nodes);
        rig.run(seconds(15));
        let status = rig.status(nodes[2]);
        assert_eq!((status.ready, status.stats.cut_off == 0, rig.view(nodes[2]).fence), (is_ready, is_ready, fence));
        assert!(rig.status(nodes[0]).ready && rig.status(nodes[1]).ready);
        rig.heal();
        assert!(rig.run_until(seconds(60), |rig| rig.status(nodes[2]).ready).is_some());
    }
}

#[test]
fn only_the_garbage_of_a_cache_removes_a_dead_member() {
    let mut rig = ControlRig::new(40);
    let nodes = mesh_of(&mut rig, 3, |_| {});
    rig.kill(nodes[2]);
    let full = ShardStats { garbage_bytes: CAPACITY / 2, shards_with_garbage: 1, ..holding(CAPACITY / 10 * 7) };
    let mut members_with = |stats| {
        nodes[..2].iter().for_each(|node| rig.set_stats(*node, stats));
        rig.run(seconds(60));
        members(&rig, nodes[0])
    };
    assert_eq!(members_with(full), [1, 2, 3]);
    let little = ShardStats { volatile_garbage_bytes: CAPACITY / 100, unevictable_bytes: CAPACITY, ..full };
    assert_eq!(members_with(little), [1, 2, 3]);
    assert_eq!(members_with(ShardStats { volatile_garbage_bytes: CAPACITY / 2, ..full }), [1, 2]);
}
