//! Nodes that return after layout changes went on without them (control/healing/README.md, "A node returns").

use super::healing::{cut_off, mesh_of, removes};
use super::transitions::{change, id, members, mesh, on, seconds};
use crate::{
    config::NodeConfig,
    testing::control_rig::{ControlRig, Index},
    view::Fence,
    wire::control::{ControlReply, LayoutChange},
};

fn by_hand(config: &mut NodeConfig) {
    (config.cluster.manual_layout, config.disk) = (true, true);
}

/// A mesh whose members all see each other.
fn manual_mesh(rig: &mut ControlRig) -> Vec<Index> {
    let nodes = mesh(rig, by_hand);
    rig.run(seconds(5));
    nodes
}

/// How often a member has resynced after an absence. It must have kept its data.
#[track_caller]
pub(super) fn resyncs(rig: &ControlRig, node: Index) -> u64 {
    assert_eq!(rig.view(node).resets, 0);
    rig.view(node).absence.resyncs
}

/// Commits a new weight as layout `epoch`.
#[track_caller]
fn commit(rig: &mut ControlRig, node: Index, epoch: u64, weight: u16) {
    change(rig, node, LayoutChange::Weight(id(1), weight));
    assert_eq!(change(rig, node, LayoutChange::Commit(epoch)), ControlReply::Changed(true));
}

/// Cuts off the last node, and lets the others complete layout 2 without its data.
fn abandon_last(rig: &mut ControlRig, nodes: &[Index]) {
    let (others, last) = nodes.split_at(nodes.len() - 1);
    cut_off(rig, last, nodes);
    commit(rig, nodes[0], 2, 50);
    rig.run(seconds(10));
    assert_eq!(change(rig, nodes[0], LayoutChange::SkipDead), ControlReply::Changed(true));
    assert!(rig.run_until(seconds(20), |rig| on(rig, others, 2)).is_some());
}

#[test]
fn a_removed_node_that_returns_hands_back_its_writes_resets_its_data_and_joins_again() {
    let mut rig = ControlRig::new(1);
    let nodes = mesh_of(&mut rig, 4, removes);
    let cut_at = rig.true_wall();
    cut_off(&mut rig, &nodes[3..], &nodes);
    assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes[..3], 2)).is_some());
    rig.set_reports(nodes[3], false);
    rig.heal();
    assert!(rig.run_until(seconds(60), |rig| rig.view(nodes[3]).absence.handback.is_some()).is_some());
    rig.run(seconds(20));
    let view = rig.view(nodes[3]);
    assert_eq!((view.resets, view.fence, members(&rig, nodes[0]).len()), (0, Some(Fence::Resetting), 3));
    assert!(view.absence.handback.unwrap().since.wall() < cut_at);
    rig.set_reports(nodes[3], true);
    assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes, 3)).is_some(), "{:#?}", rig.status(nodes[3]));
    assert_eq!((rig.view(nodes[3]).resets, members(&rig, nodes[0])), (1, vec![1, 2, 3, 4]));
}

/// Two nodes were cut off together, and could acknowledge writes until they fenced themselves.
#[test]
fn a_node_whose_acknowledged_writes_are_refused_waits_for_an_operator() {
    let mut rig = ControlRig::new(2);
    let settings = |config: &mut NodeConfig| {
        removes(config);
        config.healing.when_cut_off = crate::config::WhenCutOff::Fence;
        config.zone = format!("zone-{}", (config.node.0 >> 64).min(6) % 3);
    };
    let nodes = mesh_of(&mut rig, 7, settings);
    cut_off(&mut rig, &nodes[5..], &nodes);
    assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes[..5], 2)).is_some(), "{:#?}", rig.status(nodes[0]));
    rig.set_refused(nodes[6], 3, 3);
    rig.heal();
    rig.run(seconds(90));
    let status = rig.status(nodes[6]);
    assert!(status.state.starts_with("waiting for an operator"), "{}", status.state);
    assert_eq!((status.stats.handback_refused, rig.view(nodes[6]).resets), (3, 0));
    assert_eq!(members(&rig, nodes[0]), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_node_with_a_disk_drops_refused_values_only_after_it_has_set_them_aside() {
    for disk in [true, false] {
        let mut rig = ControlRig::new(1);
        let settings = |config: &mut NodeConfig| {
            removes(config);
            config.disk = disk;
        };
        let nodes = mesh_of(&mut rig, 4, settings);
        cut_off(&mut rig, &nodes[3..], &nodes);
        assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes[..3], 2)).is_some());
        rig.set_refused(nodes[3], 3, 0);
        rig.heal();
        rig.run(seconds(90));
        assert_eq!(rig.status(nodes[3]).state.starts_with("waiting for an operator"), disk);
        assert_eq!(rig.view(nodes[3]).resets, u64::from(!disk));
        rig.set_refused(nodes[3], 3, 3);
        assert!(rig.run_until(seconds(120), |rig| on(rig, &nodes, 3)).is_some(), "{:#?}", rig.status(nodes[3]));
    }
}

#[test]
fn a_crash_during_a_data_reset_repeats_the_reset_and_a_later_restart_does_not() {
    let mut rig = ControlRig::new(3);
    let mut nodes = mesh_of(&mut rig, 4, |config| {
        removes(config);
        config.disk = true;
    });
    cut_off(&mut rig, &nodes[3..], &nodes);
    assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes[..3], 2)).is_some());
    rig.set_reports(nodes[3], false);
    rig.heal();
    assert!(rig.run_until(seconds(60), |rig| rig.view(nodes[3]).absence.is_withdrawn).is_some());
    for resets in [1, 0] {
        rig.run(seconds(3));
        rig.kill(nodes[3]);
        nodes[3] = rig.start(rig.config_from_disk(nodes[3]));
        rig.run(seconds(10));
        assert!(rig.run_until(seconds(60), |rig| on(rig, &nodes, 3)).is_some(), "{:#?}", rig.status(nodes[3]));
        assert_eq!(rig.view(nodes[3]).resets, resets);
    }
}

#[test]
fn a_member_that_has_missed_two_layouts_resyncs_and_tombstones_stay_until_then() {
    let mut rig = ControlRig::new(4);
    let nodes = mesh_of(&mut rig, 4, by_hand);
    cut_off(&mut rig, &nodes[3..], &nodes);
    rig.run(seconds(20));
    for (epoch, weight) in [(2, 400), (3, 100)] {
        commit(&mut rig, nodes[0], epoch, weight);
        assert!(rig.run_until(seconds(40), |rig| on(rig, &nodes[..3], epoch)).is_some(), "{:#?}", rig.status(nodes[0]));
        assert_eq!(rig.view(nodes[1]).absence.awaited, [id(4)]);
    }
    rig.heal();
    assert!(rig.run_until(seconds(60), |rig| rig.view(nodes[1]).absence.awaited.is_empty()).is_some());
    assert!(on(&rig, &nodes, 3) && rig.view(nodes[3]).absence.resyncs == 1);
}

#[test]
fn a_member_that_both_sides_of_a_merged_conflict_have_abandoned_resyncs() {
    let mut rig = ControlRig::new(5);
    let nodes = manual_mesh(&mut rig);
    nodes.iter().for_each(|node| cut_off(&mut rig, &[*node], &nodes));
    commit(&mut rig, nodes[0], 2, 50);
    commit(&mut rig, nodes[1], 2, 70);
    rig.run(seconds(10));
    nodes[..2].iter().for_each(|node| drop(change(&mut rig, *node, LayoutChange::SkipDead)));
    assert!(rig.run_until(seconds(10), |rig| on(rig, &nodes[..2], 2)).is_some());
    rig.heal();
    cut_off(&mut rig, &nodes[2..], &nodes);
    let has_merged = |rig: &ControlRig, node: &Index| rig.status(*node).layout.unwrap().epoch == 3;
    assert!(rig.run_until(seconds(60), |rig| nodes[..2].iter().all(|node| has_merged(rig, node))).is_some());
    rig.heal();
    assert!(rig.run_until(seconds(90), |rig| on(rig, &nodes, 3)).is_some(), "{:#?}", rig.status(nodes[2]));
    assert_eq!([0, 1, 2].map(|at| resyncs(&rig, nodes[at])), [1; 3], "the two sides have abandoned each other too");
}

#[test]
fn the_other_side_of_a_layout_change_drops_nothing_before_its_handback() {
    let mut rig = ControlRig::new(6);
    let nodes = manual_mesh(&mut rig);
    abandon_last(&mut rig, &nodes);
    rig.set_reports(nodes[2], false);
    rig.heal();
    assert!(rig.run_until(seconds(60), |rig| rig.status(nodes[2]).layout.unwrap().epoch == 2).is_some());
    rig.run(seconds(10));
    let view = rig.view(nodes[2]);
    assert!(view.resets == 0 && view.absence.keeps_unowned && view.absence.handback.is_some());
}

#[test]
fn the_members_of_a_mesh_that_meets_a_newer_one_hand_over_all_their_entries() {
    let mut rig = ControlRig::new(7);
    let mut start = |number, seeds: &[u16]| {
        let mut config = rig.config(number);
        config.cluster.bootstrap_expect = 1;
        config.seeds = seeds.iter().map(|seed| ControlRig::address(*seed)).collect();
        let index = rig.start(config);
        rig.run(seconds(15));
        index
    };
    let all = [start(1, &[]), start(2, &[1]), start(3, &[])];
    assert!(on(&rig, &all[..2], 2) && on(&rig, &all[2..], 1));
    rig.set_reports(all[2], false);
    rig.input(all[2], crate::input::NodeInput::Seeds(vec![ControlRig::address(1)]));
    assert!(rig.run_until(seconds(60), |rig| rig.view(all[2]).absence.handback.is_some()).is_some());
    let (view, handback) = (rig.view(all[2]), rig.view(all[2]).absence.handback.unwrap());
    assert!(view.resets == 0 && handback.is_foreign && handback.since == Default::default());
    rig.set_reports(all[2], true);
    assert!(rig.run_until(seconds(60), |rig| on(rig, &all, 3)).is_some(), "{:#?}", rig.status(all[2]));
}
