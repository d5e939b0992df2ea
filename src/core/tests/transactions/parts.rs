//! Commits by parts, on five nodes. Either all effects are written once, or none is, whichever node fails.

use super::commits::insert;
use super::sender::{Sender, assert_committed};
use super::{SETTLED, open, read, rig};
use crate::id::NamespaceId;
use crate::namespace::{Ack, Namespace};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::mutations::{add, include, members};
use crate::tests::schedules::{A, B, MILLI, assert_written};
use crate::time::Wall;
use crate::transaction::step::{PartRefusal, PartStep, Step};
use crate::transaction::{Abort, Limits, Resolved, Verdict};
use crate::value::{Kind, MutationOp};
use crate::wire::client::Status;
use crate::wire::commit::{CommitMessage, RequestId};
use crate::wire::peer::PeerMessage;
use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;

/// A request that is younger than all nodes.
const FENCE: RequestId = RequestId { sender: 9, number: 1, open_before: 0, began: Wall(u64::MAX / 2), is_retry: false };

/// Five nodes, and two keys with other owners, which hold 10 and 20. The second key's part is the primary one.
pub(super) fn five() -> (Rig, [String; 2]) {
    let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
    rig.run_for(SETTLED);
    let owners = |key: &str| rig.owners(&Call::get(key)).into_iter().map(|owner| 1 << owner).sum::<u32>();
    let other = (0..).map(|number| format!("b{number}")).find(|key| owners(key) != owners("a")).unwrap();
    assert_written(&rig.call(A, &add("a", 10).w(3)));
    assert_written(&rig.call(A, &add(&other, 20).w(3)));
    (rig, ["a".to_owned(), other])
}

pub(super) fn transfer(rig: &mut Rig, node: usize, [from, to]: &[String; 2]) -> Sender {
    let mut sender = Sender::new(rig, node);
    sender.add(rig, from, -3);
    sender.add(rig, to, 3);
    sender
}

pub(super) fn balances(rig: &mut Rig, [from, to]: &[String; 2]) -> String {
    read(rig, &[from, to])
}

fn commit_message<'a>(message: &PeerMessage<'a>) -> Option<CommitMessage<'a>> {
    let PeerMessage::Commit { frame, .. } = message else { return None };
    Some(CommitMessage::decode(frame).unwrap().1)
}

#[test]
fn keys_with_the_same_owners_share_one_step_and_eight_messages() {
    let (mut rig, messages) = (rig(), Rc::new(Cell::new(0)));
    let mut sender = Sender::new(&mut rig, A);
    ["a", "b", "c", "d"].into_iter().for_each(|key| sender.put(&mut rig, key, key));
    sender.add(&mut rig, "n", 5);
    let counted = messages.clone();
    rig.set_fate(move |_, _, message| {
        counted
            .update(|it| it + u32::from(matches!(message, PeerMessage::Commit { .. } | PeerMessage::Replicate { .. })));
        Fate::Deliver
    });
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Committed { acks: Some(2) }));
    assert_eq!((sender.take_sent(), open(&mut rig), messages.get()), (vec!["primary a".into()], 0, 8));
    rig.kill(A);
    assert_eq!(read(&mut rig, &["a", "b", "c", "d", "n"]), "a b c d 5");
}

#[test]
fn many_absent_keys_are_checked_in_their_part() {
    for is_created in [false, true] {
        let mut rig = rig();
        let limits = Limits { locked_keys: 1, ..Limits::default() };
        let mut sender = Sender::new(&mut rig, A).with_limits(limits);
        sender.add(&mut rig, "n", 5);
        assert_eq!(["x", "y", "z"].map(|key| sender.delete(&mut rig, key)), [false; 3]);
        if is_created {
            assert_written(&rig.call(B, &Call::put("z", "1").w(3)));
        }
        let wanted = if is_created { Verdict::Rerun } else { Verdict::Committed { acks: Some(2) } };
        assert_eq!(sender.commit(&mut rig), Ok(wanted));
        assert_eq!(sender.take_sent()[0], "primary n");
    }
}

#[test]
fn a_changed_key_ends_all_intents_and_the_program_runs_again() {
    let (mut rig, keys) = five();
    let mut sender = transfer(&mut rig, A, &keys);
    assert_written(&rig.call(B, &add(&keys[1], 100).w(3)));
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    assert_eq!((open(&mut rig), balances(&mut rig, &keys)), (0, "10 120".into()));
    sender.add(&mut rig, &keys[0], -3);
    sender.add(&mut rig, &keys[1], 3);
    assert_committed(sender.commit(&mut rig));
    assert_eq!(balances(&mut rig, &keys), "7 123");
}

#[test]
fn the_owners_end_the_parts_of_a_dead_sender_as_its_primary_part_has_ended() {
    for node in 0..5 {
        for (unsent, wanted) in [("primary", "10 20"), ("finish", "7 23")] {
            let (mut rig, keys) = five();
            transfer(&mut rig, node, &keys).begin_commit(&rig).run_until(&mut rig, unsent);
            rig.kill(node);
            rig.run_for(MILLI * 450);
            assert_eq!(open(&mut rig), 0, "{node} died before {unsent}");
            rig.all_believe_down(node, true);
            assert_eq!(balances(&mut rig, &keys), wanted, "{node} died before {unsent}");
        }
    }
}

#[test]
fn a_slow_sender_cannot_commit_after_its_secondary_part_was_aborted() {
    let (mut rig, keys) = five();
    let mut sender = transfer(&mut rig, A, &keys);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "primary");
    rig.run_for(MILLI * 300);
    assert_eq!(open(&mut rig), 0);
    assert_eq!(commit.finish(&mut rig), Ok(Verdict::Rerun));
    assert_eq!(balances(&mut rig, &keys), "10 20");
}

#[test]
fn a_sender_learns_the_outcome_if_the_proposer_dies() {
    for (is_prepare_lost, wanted) in [(false, "7 23"), (true, "10 20")] {
        let (mut rig, keys) = five();
        let owners = rig.owners(&Call::get(&keys[1]));
        let node = (0..5).find(|node| !owners.contains(node)).unwrap();
        let mut sender = transfer(&mut rig, node, &keys);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "primary");
        let mut proposer = None;
        rig.set_fate(move |from, to, message| {
            if matches!(commit_message(message), Some(CommitMessage::Prepare(_)))
                && *proposer.get_or_insert(from) == from
            {
                return if is_prepare_lost { Fate::Drop } else { Fate::Deliver };
            }
            if proposer == Some(from) || proposer == Some(to) { Fate::Drop } else { Fate::Deliver }
        });
        let outcome = commit.finish(&mut rig).unwrap();
        assert_eq!(outcome == Verdict::Rerun, is_prepare_lost);
        assert!(sender.take_sent().iter().any(|batch| batch.starts_with("resolve")));
        rig.clear_fate();
        rig.run_for(MILLI * 2_000);
        assert_eq!((open(&mut rig), balances(&mut rig, &keys)), (0, wanted.into()));
    }
}

#[test]
fn reads_and_plain_writes_wait_at_a_secondary_part() {
    let (mut rig, keys) = five();
    let mut sender = transfer(&mut rig, A, &keys);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "finish");
    let owners = rig.owners(&Call::get("a"));
    let tickets = [rig.ask(owners[1], &Call::get("a")), rig.ask(owners[2], &Call::put("a", "plain"))];
    rig.run_for(MILLI * 30);
    assert!(tickets.iter().all(|ticket| rig.reply(*ticket).is_none()));
    assert_committed(commit.finish(&mut rig));
    assert_ne!(rig.wait(tickets[0]).value.unwrap(), b"10");
    assert_written(&rig.wait(tickets[1]));
    assert_eq!(balances(&mut rig, &keys), "plain 23");
}

#[test]
fn an_owner_that_misses_a_part_gets_its_keys_as_writes() {
    let mut rig = rig();
    rig.set_exchanges(false);
    let mut sender = Sender::new(&mut rig, A);
    ["a", "b"].into_iter().for_each(|key| sender.put(&mut rig, key, key));
    rig.set_fate(
        |_, to, message| if to == B && commit_message(message).is_some() { Fate::Drop } else { Fate::Deliver },
    );
    assert_committed(sender.commit(&mut rig));
    rig.run_for(MILLI * 200);
    assert_eq!(rig.stats(B).replica_writes, 2);
}

#[test]
fn a_fence_holds_the_reply_or_prevents_the_commit() {
    let id = FENCE;
    let resolve = Step::Part(PartStep::Resolve { id, lowered: 0 }).encode();
    for (is_resolved_first, has_locks) in [(false, false), (true, false), (false, true), (true, true)] {
        let (mut rig, keys) = five();
        let sender = transfer(&mut rig, A, &keys);
        let mut sender = if has_locks { sender.with_locks() } else { sender };
        let fence = ((NamespaceId::of("default"), "a".into()), id, Some(b"reply".to_vec()));
        sender.transaction.set_fences([fence].into_iter());
        if is_resolved_first {
            let answer = rig.call(B, &Call::step("a", &resolve));
            assert_eq!(PartRefusal::decode(&answer.value.unwrap()), Some(PartRefusal::Declined));
            assert_eq!(sender.commit(&mut rig), Err(Abort::Fenced(id)));
            assert_eq!(balances(&mut rig, &keys), "10 20");
        } else {
            assert_committed(sender.commit(&mut rig));
            let answer = rig.call(B, &Call::step("a", &resolve));
            assert_eq!((answer.status, answer.value), (Status::Ok, Some(b"\0\0\0\0reply".to_vec())));
        }
    }
}

/// Five nodes with disks, and two sets with other owners. The first has the members 1 and 2.
fn five_with_disks() -> (Rig, [String; 2]) {
    let namespaces = vec![Namespace { ack: Ack::Log, ..Namespace::new("kept") }];
    let mut rig = Rig::new(RigConfig { nodes: 5, disks: 5, namespaces, ..RigConfig::default() });
    rig.run_for(SETTLED);
    let owners = |key: &str| rig.owners(&Call::get(key).within("kept")).into_iter().map(|it| 1 << it).sum::<u32>();
    let other = (0..).map(|number| format!("b{number}")).find(|key| owners(key) != owners("a")).unwrap();
    for member in ["1", "2"] {
        assert_written(&rig.call(A, &include("a", member).within("kept").w(3)));
    }
    (rig, ["a".to_owned(), other])
}

fn move_member(rig: &mut Rig, [from, to]: &[String; 2]) -> Sender {
    let mut sender = Sender::within(rig, A, "kept");
    sender.mutate(rig, from, Kind::Set, MutationOp::Remove(vec![b"1"]));
    sender.mutate(rig, to, Kind::Set, insert("1"));
    sender
}

#[test]
fn a_durable_transaction_stores_its_additions_first_and_waits_for_all_parts() {
    let (mut rig, keys) = five_with_disks();
    let mut sender = move_member(&mut rig, &keys);
    assert_committed(sender.commit(&mut rig));
    assert_eq!(sender.take_sent(), ["secondary a".to_owned(), format!("primary {}", keys[1]), "finish a".to_owned()]);
}

#[test]
fn a_durable_part_that_has_ended_without_its_sender_is_persisted_by_its_keys() {
    let (mut rig, keys) = five_with_disks();
    let mut sender = move_member(&mut rig, &keys);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "finish");
    rig.run_for(MILLI * 450);
    assert_committed(commit.finish(&mut rig));
    assert_eq!(sender.take_sent()[2..], ["finish a", "persist a"]);
    assert_eq!(members(&rig.call(B, &Call::get("a").within("kept"))), ["2".to_owned()].into());
}

#[test]
fn the_reader_of_a_durable_fence_persists_the_keys_of_its_transaction() {
    let id = FENCE;
    let ((mut rig, keys), key) = (five_with_disks(), (NamespaceId::of("kept"), Bytes::from("a")));
    let mut sender = move_member(&mut rig, &keys);
    sender.transaction.set_fences([(key.clone(), id, Some(b"reply".to_vec()))].into_iter());
    assert_committed(sender.commit(&mut rig));
    let reader = Sender::within(&mut rig, B, "kept");
    assert_eq!(reader.resolve(&mut rig, key, id), Resolved::Committed { reply: "reply".into(), acks: 2 });
    assert_eq!(reader.take_sent(), ["resolve a".to_owned(), format!("persist a {}", keys[1])]);
}
