//! A replacement ends although nodes are full, or a second fault meets it (control/healing/README.md).

use super::cases;
use super::healing::{CAPACITY, cut_off, holding, join, mesh_of, removes, replaces};
use super::transitions::{epoch, members, seconds};
use crate::{
    config::NodeConfig,
    stats::ShardStats,
    testing::control_rig::{ControlRig, Index},
};

/// A moment of a replacement, as the new node sees it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    Waiting,
    Proposed,
    Moving,
    Reading,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    HeirDies,
    HeirMemoryFull,
    HeirDiskFull,
    MemberCutOff,
}

fn with_disk(config: &mut NodeConfig) {
    replaces(config);
    config.disk = true;
}

fn with_both_delays(config: &mut NodeConfig) {
    replaces(config);
    removes(config);
}

/// A mesh in which each node holds `bytes` that it cannot evict. Node 3 has died, and is not among the returned ones.
fn after_a_loss(rig: &mut ControlRig, count: u16, bytes: u64, settings: fn(&mut NodeConfig)) -> Vec<Index> {
    let mut nodes = mesh_of(rig, count, settings);
    nodes.iter().for_each(|node| rig.set_stats(*node, holding(bytes)));
    rig.kill(nodes.remove(2));
    nodes
}

fn run_to(rig: &mut ControlRig, heir: Index, moment: Moment) {
    let is_there = |rig: &ControlRig| match moment {
        Moment::Waiting => epoch(rig, heir) == 1,
        Moment::Proposed => rig.view(heir).other_layout.is_some(),
        Moment::Moving => rig.view(heir).moving,
        Moment::Reading => epoch(rig, heir) == 2,
    };
    assert!(rig.run_until(seconds(60), is_there).is_some(), "{moment:?}: {:#?}", rig.status(heir));
}

/// Runs for up to two minutes, until `is_done`. The node `full` gets no partitions, and its statistics are `refusing`
/// of the seconds so far.
fn run_with_full_node(
    rig: &mut ControlRig,
    full: Index,
    refusing: fn(u64) -> ShardStats,
    is_done: impl Fn(&ControlRig) -> bool,
) -> bool {
    rig.set_moves(full, false);
    (1..120).any(|second| {
        rig.set_stats(full, refusing(second));
        rig.run_until(seconds(1), &is_done).is_some()
    })
}

fn memory_refuses(entries_without_room: u64) -> ShardStats {
    ShardStats { entries_without_room, ..holding(0) }
}

fn disk_refuses(stored_failures: u64) -> ShardStats {
    ShardStats { stored_failures, ..holding(0) }
}

/// Whether the oldest layout of node 1 has these members. A spare may already be joining.
fn consists_of(rig: &ControlRig, expected: &[u128]) -> bool {
    let shares = rig.view(0).oldest().map(|ring| ring.shares()).unwrap_or_default();
    shares.iter().filter(|(_, share)| *share > 0).map(|(node, _)| node.0 >> 64).eq(expected.iter().copied())
}

#[track_caller]
fn assert_becomes(rig: &mut ControlRig, expected: &[u128]) {
    let took = rig.run_until(seconds(120), |rig| consists_of(rig, expected));
    assert!(took.is_some(), "{:?}: {}", members(rig, 0), rig.status(0).transition);
}

fn replace_despite(count: u16, fault: Fault, moment: Moment) {
    println!("{count} nodes, {fault:?} while {moment:?}");
    let rig = &mut ControlRig::new(u64::from(count));
    let mut nodes = after_a_loss(rig, count, CAPACITY, with_disk);
    let with = |heir: u128| (1..=u128::from(count)).filter(|node| *node != 3).chain([heir]).collect::<Vec<u128>>();
    let heir = join(rig, 8, with_disk);
    rig.set_moves(heir, moment == Moment::Reading || matches!(fault, Fault::HeirDies | Fault::MemberCutOff));
    run_to(rig, heir, moment);
    match fault {
        Fault::HeirDies => {
            rig.kill(heir);
            join(rig, 9, with_disk);
            assert_becomes(rig, &with(9));
        }
        Fault::MemberCutOff => {
            nodes.push(heir);
            cut_off(rig, &nodes[1..2], &nodes);
            rig.run(seconds(20));
            rig.heal();
            assert_becomes(rig, &with(8));
        }
        Fault::HeirMemoryFull | Fault::HeirDiskFull => {
            let refusing = if fault == Fault::HeirMemoryFull { memory_refuses } else { disk_refuses };
            assert!(run_with_full_node(rig, heir, refusing, |rig| rig.view(0).other_layout.is_some()));
            join(rig, 9, with_disk);
            let expected = with(if moment == Moment::Reading { 8 } else { 9 });
            let is_replaced = run_with_full_node(rig, heir, refusing, |rig| consists_of(rig, &expected));
            assert!(is_replaced, "{}", rig.status(heir).transition);
        }
    }
}

#[test]
fn a_replacement_in_a_full_mesh_ends_despite_a_second_fault_at_any_moment() {
    for count in cases(vec![3], vec![3, 4, 5]) {
        for fault in [Fault::HeirDies, Fault::HeirMemoryFull, Fault::HeirDiskFull, Fault::MemberCutOff] {
            for moment in [Moment::Waiting, Moment::Proposed, Moment::Moving, Moment::Reading] {
                replace_despite(count, fault, moment);
            }
        }
    }
}

#[test]
fn a_full_mesh_refuses_a_smaller_node_and_takes_the_next_one_of_equal_size() {
    let rig = &mut ControlRig::new(1);
    after_a_loss(rig, 3, CAPACITY, replaces);
    let small = join(rig, 4, replaces);
    rig.set_stats(small, ShardStats { unevictable_limit_bytes: CAPACITY / 2, ..holding(0) });
    rig.run(seconds(45));
    assert!(rig.status(0).transition.contains("would not fit into node-4"), "{}", rig.status(0).transition);
    join(rig, 5, replaces);
    assert_becomes(rig, &[1, 2, 5]);
}

#[test]
fn a_spare_that_is_too_small_holds_up_no_removal() {
    let rig = &mut ControlRig::new(2);
    after_a_loss(rig, 5, CAPACITY / 2, with_both_delays);
    let small = join(rig, 6, with_both_delays);
    rig.set_stats(small, ShardStats { unevictable_limit_bytes: CAPACITY / 10, ..holding(0) });
    assert_becomes(rig, &[1, 2, 4, 5]);
}

#[test]
fn a_new_node_that_cannot_store_the_layout_steps_back_and_joins_after_a_restart() {
    let rig = &mut ControlRig::new(3);
    after_a_loss(rig, 3, 0, with_disk);
    let heir = join(rig, 4, with_disk);
    run_to(rig, heir, Moment::Waiting);
    rig.set_keeps(heir, false);
    rig.run(seconds(70));
    assert_eq!(members(rig, 0), [1, 2, 3, 4], "no other node could take its place");
    join(rig, 5, with_disk);
    assert_becomes(rig, &[1, 2, 5]);
    rig.set_keeps(heir, true);
    rig.run(seconds(15));
    assert_eq!(members(rig, 0), [1, 2, 5]);
    assert!(rig.status(heir).state.contains("free its disk, and restart it"), "{}", rig.status(heir).state);
    let config = rig.config_from_disk(heir);
    rig.kill(heir);
    rig.start(config);
    assert_becomes(rig, &[1, 2, 4, 5]);
}

#[test]
fn without_another_spare_the_members_rebuild_the_copies_of_a_full_replacement() {
    let rig = &mut ControlRig::new(4);
    after_a_loss(rig, 4, 0, with_both_delays);
    let heir = join(rig, 5, with_both_delays);
    assert!(run_with_full_node(rig, heir, disk_refuses, |rig| consists_of(rig, &[1, 2, 4])));
}

#[test]
fn a_new_node_takes_over_a_removal_that_has_filled_a_member() {
    let rig = &mut ControlRig::new(5);
    let nodes = after_a_loss(rig, 4, 0, removes);
    assert!(run_with_full_node(rig, nodes[1], memory_refuses, |rig| rig.view(0).moving));
    join(rig, 5, removes);
    assert!(run_with_full_node(rig, nodes[1], memory_refuses, |rig| members(rig, 0).contains(&5)));
    rig.set_moves(nodes[1], true);
    assert_becomes(rig, &[1, 2, 4, 5]);
}

#[test]
fn a_join_that_does_not_fit_holds_up_no_replacement() {
    let rig = &mut ControlRig::new(6);
    let nodes = mesh_of(rig, 3, replaces);
    let small = join(rig, 4, replaces);
    assert!(run_with_full_node(rig, small, memory_refuses, |rig| rig.view(0).moving));
    rig.kill(nodes[2]);
    join(rig, 5, replaces);
    assert!(run_with_full_node(rig, small, memory_refuses, |rig| consists_of(rig, &[1, 2, 5])));
}

#[test]
fn a_replacement_waits_if_a_second_owner_is_lost_before_its_data_has_moved() {
    let rig = &mut ControlRig::new(7);
    let nodes = after_a_loss(rig, 5, 0, replaces);
    let heir = join(rig, 6, replaces);
    assert!(run_with_full_node(rig, heir, memory_refuses, |rig| rig.view(0).moving));
    rig.kill(nodes[1]);
    join(rig, 7, replaces);
    join(rig, 8, replaces);
    assert!(!run_with_full_node(rig, heir, memory_refuses, |rig| members(rig, 0) != [1, 2, 3, 4, 5, 6]));
    assert!(rig.status(0).transition.contains("may exist only on nodes that are down"));
}
