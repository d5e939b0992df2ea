//! Large transactions, with tiny limits: absent keys, placeholders, effects in chunks, and the times of scripts.

use super::sender::{Sender, assert_committed};
use super::{open, read, rig};
use crate::testing::{Call, Rig};
use crate::tests::requests::mutations::{answered, include};
use crate::tests::schedules::{A, B, C, MILLI, assert_written};
use crate::transaction::step::{KeyState, Revision, Step};
use crate::transaction::{Access, LEASE, Limits, Verdict};
use crate::value::{Kind, Mutation, MutationOp, MutationResult, Pairs, PutCondition, Query};
use crate::wire::client::Ttl;
use std::ops::Range;

const TINY: Limits = Limits { chunk_names: 10, chunk_bytes: 1 << 20, locked_keys: 1, placeholder_from: 4 };

fn sender(rig: &mut Rig, node: usize) -> Sender {
    Sender::new(rig, node).with_limits(TINY)
}

/// Writes "w", and deletes the absent keys "x" and "y".
fn cleanup(rig: &mut Rig, sender: &mut Sender) -> [bool; 2] {
    sender.put(rig, "w", "1");
    ["x", "y"].map(|key| sender.delete(rig, key))
}

#[test]
fn absent_keys_get_no_lock_and_are_read_while_the_others_have_intents() {
    let mut rig = rig();
    let mut sender = sender(&mut rig, A).with_locks();
    assert_eq!(cleanup(&mut rig, &mut sender), [false; 2]);
    assert_committed(sender.commit(&mut rig));
    assert_eq!(sender.take_sent(), ["lock w", "secondary w", "read x y", "primary w", "finish w"]);
}

#[test]
fn an_absent_key_that_gets_a_value_is_a_conflict() {
    let mut rig = rig();
    let mut sender = sender(&mut rig, A);
    cleanup(&mut rig, &mut sender);
    assert_written(&rig.call(B, &Call::put("y", "new")));
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    assert_eq!(cleanup(&mut rig, &mut sender), [false, true]);
    assert_committed(sender.commit(&mut rig));
    assert_eq!(read(&mut rig, &["w", "x", "y"]), "1 - -");
}

#[test]
fn an_absent_key_with_an_intent_is_not_taken_for_unchanged() {
    let mut rig = rig();
    let (mut reader, mut writer) = (sender(&mut rig, A).with_locks(), sender(&mut rig, B).with_locks());
    cleanup(&mut rig, &mut reader);
    writer.put(&mut rig, "x", "2");
    assert!(!writer.delete(&mut rig, "z"));
    let mut writing = writer.begin_commit(&rig);
    writing.run_until(&mut rig, "finish");
    assert_eq!(reader.commit(&mut rig), Ok(Verdict::Rerun));
    assert_committed(writing.finish(&mut rig));
    assert_eq!(read(&mut rig, &["w", "x"]), "- 2");
}

#[test]
fn a_touch_needs_no_value_and_a_later_read_fetches_it() {
    for reads in [false, true] {
        let (mut rig, long) = (rig(), "v".repeat(5_000));
        assert_written(&rig.call(A, &Call::put("k", &long).w(3)));
        let mut sender = sender(&mut rig, B);
        assert_eq!(sender.draft(&mut rig, "k", Access::Metadata).touch(Ttl::Millis(90_000)), Ok(true));
        assert!(sender.transaction.memory() < long.len());
        sender.put(&mut rig, "other", "1");
        assert!(!reads || sender.get(&mut rig, "k").as_ref() == Some(&long));
        assert_committed(sender.commit(&mut rig));
        for node in [A, B, C] {
            let stored = rig.call(node, &Call::get("k").r(3));
            assert!(stored.expires_at.is_some() && stored.value.as_deref() == Some(long.as_bytes()));
        }
    }
}

#[test]
fn a_value_that_changes_behind_its_placeholder_is_a_conflict() {
    let mut rig = rig();
    assert_written(&rig.call(A, &Call::put("k", "the first").w(3)));
    let mut sender = sender(&mut rig, B);
    sender.draft(&mut rig, "k", Access::Metadata).touch(Ttl::Millis(90_000)).unwrap();
    assert_written(&rig.call(A, &Call::put("k", "the second").w(3)));
    assert_eq!(sender.get(&mut rig, "k").as_deref(), Some("the second"));
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
}

/// Members that make a set large at 20 of them.
fn names(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{number:01000}")).collect()
}

fn insert(rig: &mut Rig, sender: &mut Sender, numbers: Range<usize>) {
    for name in names(numbers) {
        let change = MutationOp::Put { pairs: Pairs::one(name.as_bytes(), b""), only: PutCondition::default() };
        sender.edit(rig, "set", Kind::Set, change);
    }
}

/// The number of members in the copy of each running node.
fn sizes(rig: &mut Rig) -> Vec<u64> {
    let count = Call::mutate("set", &Mutation { kind: Kind::Set, change: MutationOp::Query(Query::Count) }).r(3);
    let running: Vec<_> = [A, B, C].into_iter().filter(|node| rig.is_running(*node)).collect();
    let size = |node| match answered(&rig.call(node, &count)) {
        MutationResult::Count(size) => size.unwrap_or(0),
        other => panic!("{other:?}"),
    };
    running.into_iter().map(size).collect()
}

#[test]
fn the_chunks_of_an_effect_show_together() {
    let mut rig = rig();
    let mut sender = sender(&mut rig, A);
    insert(&mut rig, &mut sender, 0..35);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "primary");
    for node in 0..3 {
        let peeked = rig.call(node, &Call::step("set", &Step::Peek { wants_value: true }.encode()));
        let state = KeyState::decode(peeked.value.as_deref().expect("a state")).expect("a node has encoded it");
        assert_eq!(state.revision, Some(Revision::default()));
    }
    assert_committed(commit.finish(&mut rig));
    assert_eq!(sender.take_sent().join(", "), format!("lock set, {}primary set", "chunk set, ".repeat(4)));
    assert_eq!((sizes(&mut rig), open(&mut rig)), (vec![35; 3], 0));
}

#[test]
fn a_later_chunk_undoes_an_earlier_one_and_a_small_result_is_flat() {
    let mut rig = rig();
    assert_written(&rig.call(A, &include("set", "old").w(3)));
    let mut sender = sender(&mut rig, A);
    insert(&mut rig, &mut sender, 0..40);
    for name in names(1..40) {
        sender.edit(&mut rig, "set", Kind::Set, MutationOp::Remove([name.as_bytes()].into_iter().collect()));
    }
    assert_committed(sender.commit(&mut rig));
    assert_eq!(sizes(&mut rig), [2; 3]);
    assert!(!crate::value::large::is_large(&rig.call(C, &Call::get("set")).value.unwrap()));
}

#[test]
fn the_other_owners_have_the_chunks_if_the_sender_dies() {
    for node in [A, B, C] {
        for (unsent, size, string) in [("primary", 0, "-"), ("finish", 35, "1")] {
            let mut rig = rig();
            let mut sender = sender(&mut rig, node);
            insert(&mut rig, &mut sender, 0..35);
            sender.put(&mut rig, "k", "1");
            sender.begin_commit(&rig).run_until(&mut rig, unsent);
            rig.kill(node);
            rig.all_believe_down(node, true);
            rig.run_for(LEASE * 10);
            assert_eq!(open(&mut rig), 0, "sender {node}, before {unsent}");
            assert_eq!(read(&mut rig, &["k"]), string, "sender {node}, before {unsent}");
            assert_eq!(sizes(&mut rig), [size; 2], "sender {node}, before {unsent}");
        }
    }
}

#[test]
fn chunks_that_the_owners_have_dropped_are_sent_again_on_top_of_later_edits() {
    let mut rig = rig();
    let mut sender = sender(&mut rig, A);
    insert(&mut rig, &mut sender, 0..35);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "primary");
    rig.run_for(LEASE * 3);
    assert_written(&rig.call(A, &include("set", "later").w(3)));
    assert_eq!(commit.finish(&mut rig), Ok(Verdict::Rerun));
    for is_committed in [false, true] {
        insert(&mut rig, &mut sender, 0..35);
        assert_eq!(sender.commit(&mut rig) != Ok(Verdict::Rerun), is_committed);
    }
    assert_eq!((sizes(&mut rig), open(&mut rig)), (vec![36; 3], 0));
}

#[test]
fn a_script_runs_again_if_the_last_writer_of_its_key_had_a_later_time() {
    for has_other_key in [false, true] {
        let mut rig = rig();
        let now = rig.wall(A).0 * 1_000;
        let run = |rig: &mut Rig, sender: &mut Sender, micros| {
            let time = sender.transaction.script_time(micros);
            sender.add(rig, "k", 1);
            has_other_key.then(|| sender.put(rig, "other", "1"));
            (time - now, sender.commit(rig) == Ok(Verdict::Rerun))
        };
        let (mut ahead, mut behind) = (sender(&mut rig, A), sender(&mut rig, B));
        assert_eq!(run(&mut rig, &mut ahead, now + 900), (900, false));
        rig.run_for(MILLI * 5);
        assert_eq!(run(&mut rig, &mut behind, now + 100), (100, true));
        assert_eq!(run(&mut rig, &mut behind, now + 200), (901, false));
    }
}
