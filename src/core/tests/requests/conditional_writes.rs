//! Exactly one of several writers with the same condition succeeds, whichever nodes they ask (coordinator/README.md,
//! "Conditional writes").
//!
//! Joins, leaves and planned restarts are no faults: nodes hear of them at different moments, and two may coordinate
//! one key.

use crate::testing::rig::node_id;
use crate::testing::{Call, CallResult, Fate, Rig, RigConfig, Ticket};
use crate::tests::schedules::{A, B, C, MILLI, value};
use crate::{
    limits::{READ_SOFT_TIMEOUT, WRITE_TIMEOUT},
    rng::Rng,
    value::Version,
    view::Fence,
    wire::{
        client::{Condition, Status, Ttl},
        peer::{PeerMessage, ReplicaState},
    },
};
use std::time::Duration;

const KEY: &str = "k";
/// By then all nodes know which are alive, and coordinators are not careful any more.
const SETTLED: Duration = Duration::from_secs(6);

fn spread(nodes: usize, seed: u64) -> Rig {
    let mut rig = Rig::new(RigConfig { nodes, seed, latency: (MILLI / 10, MILLI * 3), ..RigConfig::default() });
    rig.set_exchanges(false);
    rig
}

/// Adds one after another at each of `nodes`, and runs `change` in between; returns all answers.
fn race(
    rig: &mut Rig,
    rng: &mut Rng,
    condition: Condition,
    nodes: &[usize],
    change: &mut dyn FnMut(&mut Rig),
) -> Vec<CallResult> {
    let (writers, at) = (12, rng.below(12));
    let mut asked: Vec<Ticket> = Vec::new();
    for writer in 0..writers {
        if writer == at {
            change(rig);
        }
        let node = nodes[usize::try_from(rng.below(nodes.len() as u64)).unwrap()];
        asked.push(rig.ask(node, &Call::put(KEY, format!("{node}-{writer}")).when(condition)));
        rig.run_for(MILLI * u32::try_from(rng.below(3)).unwrap() / 2);
    }
    asked.into_iter().map(|ticket| rig.wait(ticket)).collect()
}

/// One of them won, the others were told which version did, and its value is there.
#[track_caller]
fn assert_one_won(rig: &mut Rig, node: usize, answers: &[CallResult], context: &str) {
    let won: Vec<&CallResult> = answers.iter().filter(|answer| answer.status == Status::Ok).collect();
    assert_eq!(won.len(), 1, "{context}: {answers:#?}");
    for answer in answers.iter().filter(|answer| answer.status != Status::Ok) {
        assert_eq!((answer.status, answer.maybe_applied), (Status::Conflict, false), "{context}: {answer:?}");
    }
    let held = rig.call(node, &Call::get(KEY));
    assert_eq!(held.version, won[0].version, "{context}");
}

#[test]
fn of_writers_at_all_nodes_one_adds_the_value_and_one_replaces_it() {
    for seed in 0..20 {
        let (mut rig, mut rng) = (spread(5, seed), Rng::fork(seed, "writers"));
        rig.run_for(SETTLED);
        let added = race(&mut rig, &mut rng, Condition::IfAbsent, &[0, 1, 2, 3, 4], &mut |_| ());
        assert_one_won(&mut rig, 0, &added, &format!("seed {seed}, if absent"));
        let version = rig.call(0, &Call::get(KEY)).version.unwrap();
        let replaced = race(&mut rig, &mut rng, Condition::IfVersion(version), &[0, 1, 2, 3, 4], &mut |_| ());
        assert_one_won(&mut rig, 0, &replaced, &format!("seed {seed}, if version"));
    }
}

#[test]
fn one_wins_while_a_node_that_is_back_is_still_believed_down_by_some() {
    for seed in 0..40 {
        let (mut rig, mut rng) = (spread(4, seed), Rng::fork(seed, "writers"));
        let owners = rig.owners(&Call::get(KEY));
        let first = owners[0];
        rig.kill(first);
        rig.all_believe_down(first, true);
        rig.run_for(SETTLED);
        rig.restart(first, ReplicaState::Ready);
        let others: Vec<usize> = (0..4).filter(|node| *node != first).collect();
        let learns = others[usize::try_from(rng.below(3)).unwrap()];
        let mut change = |rig: &mut Rig| rig.believe_down(learns, first, false);
        let answers = race(&mut rig, &mut rng, Condition::IfAbsent, &[0, 1, 2, 3], &mut change);
        assert_one_won(&mut rig, owners[1], &answers, &format!("seed {seed}"));
    }
}

#[test]
fn one_wins_while_the_first_owner_stops() {
    for seed in 0..40 {
        let (mut rig, mut rng) = (spread(4, seed), Rng::fork(seed, "writers"));
        let owners = rig.owners(&Call::get(KEY));
        rig.run_for(SETTLED);
        let mut stop = |rig: &mut Rig| rig.resign(owners[0]);
        let answers = race(&mut rig, &mut rng, Condition::IfAbsent, &[0, 1, 2, 3], &mut stop);
        assert_one_won(&mut rig, owners[1], &answers, &format!("seed {seed}"));
    }
}

#[test]
fn a_forwarded_write_is_answered_although_its_node_announces_a_stop_in_between() {
    let mut rig = spread(3, 1).without_commit();
    rig.run_for(SETTLED);
    let owners = rig.owners(&Call::get(KEY));
    rig.set_fate(|_, _, message| match message {
        PeerMessage::ForwardReply(_) => Fate::Hold,
        _ => Fate::Deliver,
    });
    let forwarded = rig.ask(owners[1], &Call::put(KEY, "v").when(Condition::IfAbsent));
    rig.run_for(MILLI * 30);
    assert_eq!(rig.held(), 1);
    rig.resign(owners[0]);
    rig.all_believe_down(owners[0], true);
    rig.release();
    assert_eq!(rig.wait(forwarded).status, Status::Ok);
}

#[test]
fn a_drained_node_proves_only_of_recent_writes_that_they_did_not_run() {
    for (age, may_have_run) in [(MILLI * 10, false), (WRITE_TIMEOUT, true)] {
        let mut rig = spread(3, 1).without_commit();
        rig.run_for(SETTLED);
        let owners = rig.owners(&Call::get(KEY));
        rig.set_fate(|_, _, _| Fate::Drop);
        let forwarded = rig.ask(owners[1], &Call::put(KEY, "v").when(Condition::IfAbsent));
        rig.pause(age);
        rig.input(owners[1], b"drained", |shard, now, out| shard.on_peer_drained(now, node_id(owners[0]), out));
        let answer = rig.wait(forwarded);
        assert_eq!((answer.status == Status::NotOwner, answer.maybe_applied), (!may_have_run, may_have_run));
    }
}

#[test]
fn the_next_owner_decides_soon_after_the_first_one_fell_silent() {
    let mut rig = spread(4, 1).without_commit();
    rig.run_for(SETTLED);
    let owners = rig.owners(&Call::get(KEY));
    let outside = (0..4).find(|node| !owners.contains(node)).unwrap();
    (0..4).filter(|node| *node != owners[0]).for_each(|node| rig.cut(node, owners[0]));
    let under_way = rig.ask(outside, &Call::put(KEY, "0").when(Condition::IfAbsent));
    rig.run_for(MILLI * 130);
    let mut condition = Condition::IfAbsent;
    for value in ["1", "2", "3"] {
        let written = rig.call(outside, &Call::put(KEY, value).when(condition));
        assert_eq!(written.status, Status::Ok, "membership believes the silent one alive: {written:?}");
        condition = Condition::IfVersion(written.version.unwrap());
    }
    assert_eq!(rig.wait(under_way).status, Status::Unknown);
}

/// A settled mesh of three in which the first owner of the key has the lowest id. Returns the key and its owners.
fn ordered() -> (Rig, String, Vec<usize>) {
    let mut rig = Rig::three().without_commit();
    rig.run_for(SETTLED);
    let key = (0..100).map(|number| format!("k{number}")).find(|key| rig.owners(&Call::get(key))[0] == A).unwrap();
    let owners = rig.owners(&Call::get(&key));
    (rig, key, owners)
}

/// Makes `node` consider the first owner of `key` silent. Its messages to that owner must be held.
fn find_silent(rig: &mut Rig, node: usize, key: &str) {
    rig.ask(node, &Call::put(key, "never").when(Condition::IfVersion(Version::ZERO)));
    rig.run_for(MILLI * 125);
}

#[test]
fn a_write_that_was_taken_over_before_its_copies_arrived_does_not_claim_to_have_won() {
    let (mut rig, key, owners) = ordered();
    rig.set_fate(|from, _, message| match message {
        PeerMessage::Replicate { .. } if from == A => Fate::Hold,
        _ => Fate::Deliver,
    });
    let slow = rig.ask(A, &Call::put(&key, "slow").when(Condition::IfAbsent));
    rig.run_for(MILLI);
    rig.set_fate(|from, to, _| if from == A || to == A { Fate::Hold } else { Fate::Deliver });
    find_silent(&mut rig, owners[1], &key);
    assert_eq!(rig.call(owners[1], &Call::put(&key, "next").when(Condition::IfAbsent)).status, Status::Ok);
    rig.clear_fate();
    rig.release();
    let slow = rig.wait(slow);
    assert_eq!((slow.status, slow.maybe_applied), (Status::Unknown, true), "{slow:?}");
    assert_eq!(value(&rig.call(A, &Call::get(&key))), Some("next"));
}

#[test]
fn a_decider_that_was_paused_during_its_read_reads_again() {
    let (mut rig, key, owners) = ordered();
    rig.set_fate(|_, to, _| if to == A { Fate::Hold } else { Fate::Deliver });
    let slow = rig.ask(A, &Call::put(&key, "slow").when(Condition::IfAbsent));
    find_silent(&mut rig, owners[1], &key);
    assert_eq!(rig.call(owners[1], &Call::put(&key, "next").when(Condition::IfAbsent)).status, Status::Ok);
    rig.clear_fate();
    rig.release();
    rig.pause(MILLI * 100);
    assert_eq!(rig.wait(slow).status, Status::Conflict);
    assert_eq!(value(&rig.call(A, &Call::get(&key))), Some("next"));
}

#[test]
fn a_decider_yields_to_a_node_that_has_just_stopped_waiting_for_it() {
    // Reads rotate among the owners, so in one of these runs the first owner gets its vote from the third.
    for earlier_reads in 0..3 {
        let (mut rig, key, owners) = ordered();
        let next = owners[1];
        (0..earlier_reads).for_each(|_| drop(rig.call(A, &Call::get(&key))));
        rig.set_fate(move |from, to, _| if from == next && to == A { Fate::Hold } else { Fate::Deliver });
        find_silent(&mut rig, next, &key);
        let takeover = rig.ask(next, &Call::put(&key, "next").when(Condition::IfAbsent));
        rig.run_for(READ_SOFT_TIMEOUT - MILLI / 10);
        rig.release();
        rig.set_fate(move |from, _, message| match message {
            PeerMessage::Replicate { .. } if from == next => Fate::Hold,
            _ => Fate::Deliver,
        });
        let first = rig.ask(A, &Call::put(&key, "first").when(Condition::IfAbsent));
        rig.run_for(MILLI * 10);
        rig.clear_fate();
        rig.release();
        let answers = [rig.wait(takeover).status, rig.wait(first).status];
        assert_eq!(answers, [Status::Ok, Status::Conflict], "after {earlier_reads} reads");
    }
}

#[test]
fn one_wins_while_a_node_that_is_back_has_no_link_to_the_one_that_decided_for_it() {
    let (mut rig, key, owners) = ordered();
    let next = owners[1];
    rig.kill(A);
    rig.all_believe_down(A, true);
    rig.run_for(SETTLED);
    rig.restart(A, ReplicaState::Ready);
    rig.believe_down(owners[2], A, false);
    rig.set_fate(
        move |from, to, _| if [from, to] == [A, next] || [from, to] == [next, A] { Fate::Hold } else { Fate::Deliver },
    );
    let back = rig.ask(A, &Call::put(&key, "back").when(Condition::IfAbsent));
    rig.run_for(MILLI * 10);
    assert_eq!(rig.call(next, &Call::put(&key, "next").when(Condition::IfAbsent)).status, Status::Ok);
    assert_eq!(rig.wait(back).status, Status::Conflict);
    // Without a rival the write succeeds, although the link is still missing.
    let version = rig.call(A, &Call::get(&key)).version.unwrap();
    assert_eq!(rig.call(A, &Call::put(&key, "later").when(Condition::IfVersion(version))).status, Status::Ok);
}

#[test]
fn a_new_mesh_decides_although_one_owner_has_never_answered() {
    for (silent, asked) in [(A, B), (B, A), (B, C), (C, A), (C, B)] {
        let mut rig = Rig::three();
        let key = (0..100).map(|number| format!("k{number}")).find(|key| rig.owners(&Call::get(key))[0] != silent);
        [A, B, C].into_iter().filter(|node| *node != silent).for_each(|node| rig.cut(node, silent));
        let written = rig.call(asked, &Call::put(key.unwrap(), "v").when(Condition::IfAbsent));
        assert_eq!(written.status, Status::Ok, "{silent} is silent, {asked} is asked: {written:?}");
    }
}

#[test]
fn one_wins_while_nodes_change_to_another_layout_one_by_one() {
    for seed in 0..40 {
        let (mut rig, mut rng) = (spread(5, seed), Rng::fork(seed, "writers"));
        rig.transition(&[0, 1, 2, 3]);
        rig.begin_transition(&[1, 2, 3, 4]);
        rig.run_for(MILLI * 100);
        rig.begin_moving();
        rig.wait_until_moved();
        rig.run_for(SETTLED);
        let late = usize::try_from(rng.below(5)).unwrap();
        rig.set_deaf(late, true);
        let answers = race(&mut rig, &mut rng, Condition::IfAbsent, &[0, 1, 2, 3, 4], &mut Rig::flip);
        let won = answers.iter().filter(|answer| answer.status == Status::Ok).count();
        // An owner that lost its place while the request ran says so, and has written nothing.
        let refused = |answer: &CallResult| matches!(answer.status, Status::Conflict | Status::NotOwner);
        assert!(
            won == 1 && answers.iter().all(|it| it.status == Status::Ok || refused(it)),
            "seed {seed}: {answers:#?}"
        );
    }
}

#[test]
fn a_conditional_write_is_not_stamped_above_a_newer_one_that_it_did_not_see() {
    let mut rig = Rig::three().without_commit();
    let owners = rig.owners(&Call::get(KEY));
    let before = rig.call(owners[0], &Call::put(KEY, "before")).version;
    rig.run_for(SETTLED);
    let first = owners[0];
    rig.set_fate(move |from, _, message| {
        let writes = from == first && matches!(message, PeerMessage::Replicate { .. });
        if writes { Fate::Hold } else { Fate::Deliver }
    });
    let swap = rig.ask(first, &Call::put(KEY, "swapped").when(Condition::IfVersion(before.unwrap())));
    rig.run_for(MILLI * 5);
    // The other coordinator's clock is ahead.
    rig.skew(owners[1], 200);
    assert_eq!(rig.call(owners[1], &Call::put(KEY, "plain")).status, Status::Ok);
    rig.run_for(MILLI * 5);
    rig.clear_fate();
    rig.release();
    let swapped = rig.wait(swap);
    assert!(swapped.status == Status::Ok && swapped.worth.superseded, "{swapped:?}");
    assert_eq!(value(&rig.call(owners[2], &Call::get(KEY).strict())), Some("plain"));
}

#[test]
fn a_node_that_must_not_coordinate_sends_requests_on() {
    let mut rig = Rig::three();
    rig.set_fence(A, Some(Fence::ClockUnconfirmed));
    rig.resign(B);
    for node in [A, B, C] {
        let written = rig.call(node, &Call::put(KEY, "v").strict());
        assert_eq!(written.status, Status::Ok, "{written:?}");
        let read = rig.call(node, &Call::get(KEY).strict());
        assert_eq!((read.status, value(&read)), (Status::Ok, Some("v")), "{read:?}");
        let kept = rig.call(node, &Call::put(KEY, "w").ttl(Ttl::Keep));
        assert_eq!(kept.status, Status::Ok, "{kept:?}");
    }
    rig.set_fence(C, Some(Fence::ClockOffset(700)));
    for node in [A, B, C] {
        let refused = rig.call(node, &Call::put(KEY, "v"));
        assert!(matches!(refused.status, Status::ClockSkew | Status::NotReady), "{refused:?}");
        assert!(!refused.maybe_applied && refused.text.is_some());
    }
}
