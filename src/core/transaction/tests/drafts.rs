//! A draft and its commit equal the same edits, sent one by one to an owner.
//!
//! The rig has one node, which answers without a delay. So the draft and the owner compute the same expiries.

use super::edits::{Edit, KINDS, pick, visible};
use crate::id::NamespaceId;
use crate::namespace::Namespace;
use crate::rng::Rng;
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::requests::mutations::answered;
use crate::tests::schedules::{A, MILLI};
use crate::tests::transactions::sender::{Sender, assert_committed};
use crate::time::Wall;
use crate::transaction::{Access, DraftError};
use crate::value::stream::{GroupChange, NewId};
use crate::value::{End, Kind, ListChange, Mutation, MutationOp, MutationResult, StreamChange};
use crate::wire::client::{Status, Ttl};
use bytes::Bytes;

/// A rig with the namespace "limited".
fn rig() -> Rig {
    let limited =
        Namespace { value_max: 200, ttl_default: Some(5_000), ttl_max: Some(9_000), ..Namespace::new("limited") };
    let limited = Namespace { n: 1, r: 1, w: 1, ..limited };
    Rig::new(RigConfig { nodes: 1, n: 1, namespaces: vec![limited], ..RigConfig::default() })
}

/// Sends one edit to the owner, and returns its result in the words of `Edit::run`.
fn send(rig: &mut Rig, key: &str, edit: &Edit) -> String {
    let call = match edit {
        Edit::Put(value, ttl) => Call::put(key, value).ttl(*ttl),
        Edit::Delete(_) => Call::delete(key),
        Edit::Touch(ttl) => Call::touch(key, *ttl),
        Edit::Mutate(mutation, ttl) => Call::mutate(key, mutation).ttl(*ttl),
    };
    let answer = rig.call(A, &call);
    match (edit, answer.status) {
        (Edit::Mutate(..), Status::Ok) => format!("{:?}", answered(&answer)),
        (_, status) => format!("{status:?}"),
    }
}

fn stored(rig: &mut Rig, key: &str) -> Option<(String, Option<Wall>)> {
    let answer = rig.call(A, &Call::get(key));
    answer.value.map(|value| (visible(&value), answer.expires_at))
}

/// Runs `edits` one by one on the key `direct`, and as a transaction on the key `drafted`. With `locks`, the
/// transaction also writes a second key. Before each edit, `discarded` gives edits that are rolled back.
#[track_caller]
fn compare(
    rig: &mut Rig,
    [direct, drafted]: [&str; 2],
    edits: &[Edit],
    locks: bool,
    mut discarded: impl FnMut() -> Vec<Edit>,
) {
    let mut sender = Sender::new(rig, A);
    for edit in edits {
        sender.transaction.set_savepoint();
        discarded().iter().for_each(|edit| drop(edit.run(sender.draft(rig, drafted, edit.access()))));
        sender.end_savepoint(false);
        sender.transaction.set_savepoint();
        let result = edit.run(sender.draft(rig, drafted, edit.access()));
        sender.end_savepoint(true);
        assert_eq!(result, send(rig, direct, edit), "{drafted}: {edit:?} of {edits:?}");
    }
    let expected = stored(rig, direct);
    let draft = sender.draft(rig, drafted, Access::Read).get();
    assert_eq!(draft.map(|it| (visible(&it.value), it.expires_at)), expected, "{drafted}: the draft of {edits:?}");
    if locks {
        sender.put(rig, "second", "");
    }
    assert_committed(sender.commit(rig));
    assert_eq!(stored(rig, drafted), expected, "{drafted}, locks {locks}: the effect of {edits:?}");
}

/// Compares transactions that follow each other, once without and once with locks.
#[track_caller]
fn compare_in_order(transactions: &[&[Edit]]) {
    let mut rig = rig();
    for (locks, keys) in [(false, ["direct", "applied"]), (true, ["plain", "locked"])] {
        for edits in transactions {
            compare(&mut rig, keys, edits, locks, Vec::new);
        }
    }
}

fn mutate(kind: Kind, change: MutationOp<'static>) -> Edit {
    Edit::Mutate(Mutation { kind, change }, Ttl::Default)
}

fn add(amount: i64) -> Edit {
    mutate(Kind::Counter, MutationOp::Add(amount))
}

fn push(end: End, value: &'static [u8]) -> Edit {
    mutate(Kind::List, MutationOp::List(ListChange::Push { end, present: false, values: vec![value] }))
}

fn pop(count: u32) -> Edit {
    mutate(Kind::List, MutationOp::List(ListChange::Pop { end: End::First, count }))
}

#[test]
fn random_transactions_equal_their_edits_one_by_one() {
    let mut rig = rig();
    for (seed, kind) in (0..42).zip(KINDS.into_iter().cycle()) {
        let mut rng = Rng::new(seed);
        let keys = [format!("direct {seed}"), format!("seed {seed}")];
        for _ in 0..5 {
            let (edits, locks) = (Edit::several(&mut rng, kind), rng.below(2) == 0);
            let discarded = || if rng.below(4) == 0 { Edit::several(&mut rng, kind) } else { Vec::new() };
            compare(&mut rig, [&keys[0], &keys[1]], &edits, locks, discarded);
            // The owner's own edits follow the transaction's. After a pause, some values have expired.
            if rng.below(2) == 0 {
                for edit in Edit::several(&mut rng, kind).iter().take(2) {
                    assert_eq!(send(&mut rig, &keys[1], edit), send(&mut rig, &keys[0], edit), "seed {seed}: {edit:?}");
                }
            }
            rig.run_for(MILLI * pick(&mut rng, &[0, 0, 1, 600]));
        }
    }
}

#[test]
fn a_string_becomes_a_counter_with_its_expiry() {
    let expiring = Edit::Put(b"41", Ttl::Millis(9_000));
    compare_in_order(&[
        std::slice::from_ref(&expiring),
        &[add(1), add(1)],
        &[expiring.clone(), add(1)],
        &[Edit::Touch(Ttl::Never)],
    ]);
}

#[test]
fn increments_whose_sum_overflows_still_give_the_total() {
    compare_in_order(&[&[add(i64::MIN)], &[add(i64::MAX), add(i64::MAX), add(2)], &[add(-1)]]);
}

#[test]
fn an_emptied_value_loses_its_expiry_and_its_kind() {
    let expiring = [push(End::Last, b"a"), Edit::Touch(Ttl::Millis(9_000))];
    compare_in_order(&[
        &expiring,
        &[pop(1), push(End::Last, b"b")],
        &expiring,
        &[pop(9)],
        &[push(End::First, b"c")],
        &[pop(9), add(1)],
        &[Edit::Delete(Access::Overwrite), push(End::Last, b"d")],
    ]);
}

/// 520 pushes need more clock ticks than a grant leaves free.
#[test]
fn later_pushes_of_the_owner_stay_outside_the_elements_of_a_draft() {
    let mut rig = rig();
    for (key, is_there, locks) in [("a", false, false), ("b", false, true), ("c", true, false), ("d", true, true)] {
        if is_there {
            send(&mut rig, key, &push(End::Last, b"old"));
        }
        let mut sender = Sender::new(&mut rig, A);
        let turns = std::iter::repeat_n([pop(1), push(End::Last, b"turned")], 260).flatten();
        for edit in turns.chain([push(End::Last, b"back"), push(End::First, b"front")]) {
            edit.run(sender.draft(&mut rig, key, Access::Read));
        }
        if locks {
            sender.put(&mut rig, "second", "");
        }
        assert_committed(sender.commit(&mut rig));
        send(&mut rig, key, &push(End::Last, b"last"));
        send(&mut rig, key, &push(End::First, b"first"));
        let expected = ["first", "front", "turned", "back", "last"].map(|value| value.as_bytes().to_vec());
        assert_eq!(send(&mut rig, key, &pop(9)), format!("{:?}", MutationResult::Taken(expected.into())), "{key}");
    }
}

#[test]
fn an_entry_that_is_added_and_read_in_one_transaction_is_delivered_once() {
    let group = |change| MutationOp::Stream(StreamChange::Group(b"group", change));
    let give = group(GroupChange::Give { consumer: b"c", most: 9, confirmed: false });
    let append =
        MutationOp::Stream(StreamChange::Add { id: NewId::Now, present: false, trim: None, fields: vec![b"f", b"v"] });
    let delivered = |result| match result {
        MutationResult::Values(items) => items.len() / 2,
        other => panic!("{other:?}"),
    };
    let mut rig = rig();
    for locks in [false, true, true, false] {
        let mut sender = Sender::new(&mut rig, A);
        sender.mutate(&mut rig, "k", Kind::Stream, group(GroupChange::Create { after: None, make: true }));
        sender.mutate(&mut rig, "k", Kind::Stream, append.clone());
        assert_eq!(delivered(sender.mutate(&mut rig, "k", Kind::Stream, give.clone())), 1);
        sender.mutate(&mut rig, "k", Kind::Stream, append.clone());
        if locks {
            sender.put(&mut rig, "second", "");
        }
        assert_committed(sender.commit(&mut rig));
        let give = Call::mutate("k", &Mutation { kind: Kind::Stream, change: give.clone() });
        let deliveries = [0; 2].map(|_| delivered(answered(&rig.call(A, &give))));
        assert_eq!(deliveries, [1, 0], "only the second entry is new");
        rig.run_for(MILLI * 700);
    }
}

#[test]
fn a_draft_obeys_the_limits_of_its_namespace() {
    let mut rig = rig();
    let (mut sender, now) = (Sender::within(&mut rig, A, "limited"), rig.wall(A));
    let draft = sender.draft(&mut rig, "k", Access::Read);
    let too_large = DraftError::TooLarge { most: 200, value_max: 200 };
    assert_eq!(draft.put(vec![7; 201].into(), Ttl::Default), Err(too_large.clone()));
    assert_eq!(push(End::Last, &[7; 100]).run(draft), format!("{too_large:?}"));
    assert!(matches!(draft.put(Bytes::new(), Ttl::Millis(9_001)), Err(DraftError::Invalid(_))));
    assert!(!draft.is_changed());
    for (ttl, millis) in [(Ttl::Keep, 5_000), (Ttl::Never, 9_000), (Ttl::Keep, 9_000), (Ttl::Default, 5_000)] {
        draft.put(Bytes::new(), ttl).unwrap();
        assert_eq!(draft.get().unwrap().expires_at, Some(now + MILLI * millis), "{ttl:?}");
    }
}

#[test]
fn a_refused_overwrite_does_not_hide_the_value() {
    let mut rig = rig();
    rig.call(A, &Call::put("k", "41").within("limited"));
    let mut sender = Sender::within(&mut rig, A, "limited");
    assert!(sender.draft(&mut rig, "k", Access::Overwrite).put(Bytes::new(), Ttl::Millis(9_001)).is_err());
    assert_eq!(sender.add(&mut rig, "k", 1), MutationResult::Number(42));
}

#[test]
fn written_lists_the_changed_keys_of_one_namespace() {
    let mut rig = rig();
    let mut sender = Sender::new(&mut rig, A);
    sender.put(&mut rig, "a", "1");
    sender.get(&mut rig, "b");
    sender.draft(&mut rig, "c", Access::Overwrite).delete();
    let written = |name| sender.transaction.written(NamespaceId::of(name)).collect::<Vec<_>>();
    assert_eq!(written("default"), [(&Bytes::from("a"), true), (&Bytes::from("c"), false)]);
    assert_eq!(written("limited"), []);
}
