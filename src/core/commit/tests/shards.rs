//! Edits on three owners, with chosen messages lost or held.

use crate::testing::{Call, CallResult, Fate, Rig, RigConfig};
use crate::tests::requests::carried_votes::number;
use crate::tests::requests::mutations::add;
use crate::wire::commit::CommitMessage;
use crate::wire::peer::ReplicaState;
use crate::wire::{Condition, PeerMessage, Status};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const SETTLED: Duration = Duration::from_secs(6);

pub(super) fn commit_message<'a>(message: &PeerMessage<'a>) -> Option<CommitMessage<'a>> {
    let PeerMessage::Commit { frame, .. } = *message else { return None };
    Some(CommitMessage::decode(frame).expect("a shard has encoded it").1)
}

fn is_prepare(message: &PeerMessage<'_>) -> bool {
    matches!(commit_message(message), Some(CommitMessage::Prepare(_)))
}

/// A mesh with a counter at 1, the call that adds to it, and its owners.
pub(super) fn counter(nodes: usize) -> (Rig, Call, [usize; 3]) {
    let (mut rig, call) = (Rig::new(RigConfig { nodes, ..RigConfig::default() }), add("visits", 1));
    rig.run_for(SETTLED);
    let owners: [usize; 3] = rig.owners(&call).try_into().expect("three copies");
    assert_eq!(number(&rig.call(owners[0], &call)), 1);
    rig.run_for(Duration::from_millis(100));
    (rig, call, owners)
}

/// Sends a call to each node at once, `rounds` times.
fn race(rig: &mut Rig, call: &Call, rounds: usize) -> Vec<CallResult> {
    let tickets = Vec::from_iter((0..rounds * rig.nodes()).map(|nth| rig.ask(nth % rig.nodes(), call)));
    tickets.into_iter().map(|ticket| rig.wait(ticket)).collect()
}

pub(super) fn assert_at_rest(rig: &mut Rig) {
    rig.run_for(SETTLED);
    for shard in rig.nodes.iter().filter_map(|node| node.shard.as_ref()) {
        assert_eq!((shard.open_transactions(), shard.is_coordinating()), (0, false));
    }
}

#[test]
fn an_edit_at_any_owner_takes_one_round_trip() {
    let (mut rig, call, owners) = counter(3);
    for (proposer, expected) in owners.into_iter().zip(2..) {
        let began = rig.now();
        assert_eq!(number(&rig.call(proposer, &call)), expected);
        assert_eq!(rig.now().since(began), 2 * RigConfig::default().latency.0);
        rig.run_for(Duration::from_millis(10));
    }
    assert_at_rest(&mut rig);
}

#[test]
fn racing_increments_at_all_nodes_get_each_number_once() {
    let (mut rig, call, _) = counter(5);
    let mut numbers = Vec::from_iter(race(&mut rig, &call, 20).iter().map(number));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(2..102));
    assert_at_rest(&mut rig);
}

#[test]
fn a_plain_write_keeps_its_version_if_the_intents_that_it_meets_abort() {
    let (mut rig, ..) = counter(3);
    rig.set_fate(|_, _, message| match message {
        PeerMessage::Replicate { .. } => Fate::Hold,
        message if is_prepare(message) => Fate::Drop,
        _ => Fate::Deliver,
    });
    let write = rig.ask(0, &Call::put("new", "40"));
    rig.run_for(Duration::from_millis(5));
    let edits = [1, 2].map(|node| rig.ask(node, &add("new", 1)));
    rig.run_for(Duration::from_millis(5));
    rig.clear_fate();
    rig.release();
    assert_eq!(rig.wait(write).status, Status::Ok);
    assert_eq!(edits.map(|edit| number(&rig.wait(edit))).iter().sum::<i64>(), 41 + 42);
    assert_eq!(rig.stats(0).restamps, 0);
    assert_at_rest(&mut rig);
}

#[test]
fn a_plain_write_below_an_effect_is_not_lost() {
    let (mut rig, ..) = counter(3);
    rig.set_fate(|from, _, message| match message {
        PeerMessage::Replicate { .. } => Fate::Hold,
        message if from == 0 && commit_message(message).is_some() => Fate::Drop,
        message if matches!(commit_message(message), Some(CommitMessage::Vote(_))) => Fate::Hold,
        _ => Fate::Deliver,
    });
    let write = rig.ask(0, &Call::put("new", "plain"));
    rig.run_for(Duration::from_millis(5));
    let lock = rig.ask(1, &Call::put("new", "first").when(Condition::IfAbsent));
    rig.run_for(Duration::from_millis(5));
    rig.clear_fate();
    rig.release();
    assert_eq!([write, lock].map(|ticket| rig.wait(ticket).status), [Status::Ok; 2]);
    assert_eq!(rig.call(2, &Call::get("new").r(3)).value.as_deref(), Some(&b"plain"[..]));
}

#[test]
fn one_of_several_deletes_counts_the_value() {
    let (mut rig, ..) = counter(5);
    let counts = race(&mut rig, &Call::delete("visits").when(Condition::COUNTED), 2);
    assert_eq!(counts.iter().map(number).sum::<i64>(), 1);
    assert_eq!(rig.call(0, &Call::get("visits")).status, Status::NotFound);
}

#[test]
fn without_the_commit_a_counted_delete_does_nothing() {
    let mut rig = Rig::three().without_commit();
    let version = rig.call(0, &Call::put("k", "v")).version;
    let answer = rig.call(1, &Call::delete("k").when(Condition::COUNTED));
    assert_eq!(answer.status, Status::Conflict);
    assert_eq!(rig.call(2, &Call::get("k")).version, version);
}

#[test]
fn a_node_that_has_not_heard_all_members_yet_uses_the_commit() {
    let mut rig = Rig::new(RigConfig { unannounced: Some(2), ..RigConfig::default() });
    rig.call(0, &Call::put("k", "v"));
    assert_eq!(rig.call(0, &Call::delete("k").when(Condition::COUNTED)).status, Status::Ok);
}

#[test]
fn edits_that_wait_share_an_attempt() {
    let ((mut rig, call, [first, ..]), prepares) = (counter(3), Rc::new(Cell::new(0)));
    let counted = Rc::clone(&prepares);
    rig.set_fate(move |_, _, message| {
        counted.update(|count| count + usize::from(is_prepare(message)));
        Fate::Deliver
    });
    let tickets = Vec::from_iter((0..50).map(|_| rig.ask(first, &call)));
    assert_eq!(Vec::from_iter(tickets.into_iter().map(|it| number(&rig.wait(it)))), Vec::from_iter(2..52));
    assert_eq!(prepares.get(), 2 * 2, "the first edit, and then all others");
}

#[test]
fn an_acknowledged_edit_outlives_a_proposer_that_has_told_nobody() {
    let (mut rig, call, [first, second, third]) = counter(3);
    rig.set_fate(
        move |from, to, it| if from != first || to == second && is_prepare(it) { Fate::Deliver } else { Fate::Drop },
    );
    assert_eq!(number(&rig.call(first, &call)), 2);
    rig.kill(first);
    assert_eq!(rig.call(third, &Call::get("visits")).value.as_deref(), Some(&b"2"[..]));
    assert_eq!(number(&rig.call(third, &call)), 3);
    assert_at_rest(&mut rig);
}

#[test]
fn a_proposer_whose_messages_are_late_repeats_no_number() {
    let (mut rig, call, [first, second, _]) = counter(3);
    rig.set_fate(move |from, _, _| if from == first { Fate::Hold } else { Fate::Deliver });
    let late = rig.ask(first, &call);
    assert_eq!(number(&rig.call(second, &call)), 2);
    rig.clear_fate();
    rig.release();
    assert_eq!(number(&rig.wait(late)), 3);
    assert_at_rest(&mut rig);
}

#[test]
fn a_forwarded_edit_whose_reply_is_lost_takes_effect_once() {
    let (mut rig, call, [first, ..]) = counter(4);
    let sender = rig.fallbacks(&call)[0];
    rig.set_fate(move |from, to, _| if (from, to) == (first, sender) { Fate::Drop } else { Fate::Deliver });
    let ticket = rig.ask(sender, &call);
    rig.run_for(Duration::from_millis(10));
    rig.kill(first);
    assert_eq!(number(&rig.wait(ticket)), 2);
    assert_eq!(number(&rig.call(sender, &call)), 3);
}

#[test]
fn a_repeated_reply_reports_the_votes_of_its_copies() {
    let (mut rig, call, [first, ..]) = counter(5);
    let sender = rig.fallbacks(&call)[1];
    rig.set_fate(move |from, to, _| if (from, to) == (first, sender) { Fate::Drop } else { Fate::Deliver });
    let ticket = rig.ask(sender, &call.w(3));
    rig.run_for(Duration::from_millis(10));
    rig.kill(first);
    let answer = rig.wait(ticket);
    assert_eq!((number(&answer), answer.worth.acks, answer.worth.fallbacks), (2, 3, 1));
}

#[test]
fn a_sender_that_was_paused_beyond_the_deadline_gets_the_recorded_reply() {
    let (mut rig, call, [first, ..]) = counter(4);
    let sender = rig.fallbacks(&call)[0];
    rig.set_fate(move |from, to, _| if (from, to) == (first, sender) { Fate::Drop } else { Fate::Deliver });
    let ticket = rig.ask(sender, &call.clone().deadline_ms(3_000).until(rig.wall(sender) + Duration::from_millis(450)));
    rig.run_for(Duration::from_millis(10));
    rig.pause(Duration::from_secs(1));
    rig.clear_fate();
    assert_eq!(number(&rig.wait(ticket)), 2);
}

#[test]
fn a_proposer_without_votes_stores_nothing() {
    let (mut rig, call, [first, second, third]) = counter(3);
    rig.cut(first, second);
    rig.cut(first, third);
    assert_ne!(rig.call(first, &call.clone().strict()).status, Status::Ok);
    assert_eq!(number(&rig.call(second, &call)), 2);
    rig.heal();
    assert_at_rest(&mut rig);
    assert_eq!(number(&rig.call(first, &call)), 3);
}

#[test]
fn a_restarted_node_decides_no_edit_before_it_has_met_a_member() {
    let (mut rig, call, [first, second, third]) = counter(3);
    rig.kill(first);
    [second, third].into_iter().for_each(|other| rig.believe_down(first, other, true));
    rig.restart(first, ReplicaState::Syncing);
    assert_eq!(rig.call(first, &call).status, Status::NotReady);
}
