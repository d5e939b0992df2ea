//! Commits without faults: their steps, their conflicts, and the reasons for a refusal.

use super::sender::{Sender, assert_committed};
use super::{SETTLED, open, read, read_at, rig, rig_with};
use crate::id::ActorId;
use crate::namespace::{Eviction, Mode, Namespace};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::mutations::{add, edit, include, members};
use crate::tests::schedules::{A, B, C, GHOST, MILLI, assert_written};
use crate::transaction::{Abort, Access, LEASE, Verdict};
use crate::value::{Delta, Kind, MutationOp, MutationResult, Pairs, PutCondition, Start};
use crate::wire::client::{Status, Ttl};
use crate::wire::peer::PeerMessage;

pub(super) fn insert(member: &str) -> MutationOp<'_> {
    MutationOp::Put { pairs: Pairs::one(member.as_bytes(), b""), only: PutCondition::default() }
}

/// Writes at all owners, so that the next draft is current at any node.
fn write_everywhere(rig: &mut Rig, call: Call) {
    assert_written(&rig.call(B, &call.w(3)));
}

#[test]
fn one_key_commits_in_one_step_without_a_lock() {
    let mut rig = rig();
    for (node, total) in [(A, 3), (B, 6), (C, 9)] {
        let mut sender = Sender::new(&mut rig, node);
        sender.add(&mut rig, "k", 1);
        assert_eq!(sender.add(&mut rig, "k", 2), MutationResult::Number(total));
        assert_eq!(sender.commit(&mut rig), Ok(Verdict::Committed { acks: Some(2) }));
        assert_eq!(sender.take_sent(), ["apply k"]);
        assert_eq!(open(&mut rig), 0);
        assert_eq!(read(&mut rig, &["k"]), total.to_string());
    }
}

#[test]
fn a_conflict_writes_nothing_and_the_third_attempt_takes_the_lock() {
    let mut rig = rig();
    let mut sender = Sender::new(&mut rig, A);
    for others in 0..3 {
        assert_eq!(sender.add(&mut rig, "k", 100), MutationResult::Number(100 + others));
        write_everywhere(&mut rig, add("k", 1));
        assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    }
    assert_eq!(sender.add(&mut rig, "k", 100), MutationResult::Number(103));
    assert!(matches!(rig.call(B, &add("k", 1)).status, Status::Overloaded { .. }), "the lock is kept");
    assert_committed(sender.commit(&mut rig));
    assert_eq!(sender.take_sent(), ["apply k", "apply k", "lock k", "primary k"]);
    assert_eq!(read(&mut rig, &["k"]), "103");
    assert_eq!(open(&mut rig), 0);
}

#[test]
fn a_transaction_that_only_reads_is_validated_without_locks() {
    let mut rig = rig();
    write_everywhere(&mut rig, Call::put("a", "1"));
    let mut sender = Sender::new(&mut rig, C);
    assert_eq!((sender.get(&mut rig, "a"), sender.get(&mut rig, "b")), (Some("1".into()), None));
    write_everywhere(&mut rig, Call::put("b", "2"));
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    assert_eq!((sender.get(&mut rig, "a"), sender.get(&mut rig, "b")), (Some("1".into()), Some("2".into())));
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Committed { acks: None }));
    assert_eq!(sender.take_sent(), ["read a b", "read a b"]);
}

#[test]
fn an_expiry_is_a_conflict() {
    let mut rig = rig();
    write_everywhere(&mut rig, Call::put("k", "5").ttl(Ttl::Millis(50)));
    let mut sender = Sender::new(&mut rig, A);
    assert_eq!(sender.add(&mut rig, "k", 1), MutationResult::Number(6));
    rig.run_for(MILLI * 60);
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    assert_eq!(sender.add(&mut rig, "k", 1), MutationResult::Number(1));
    assert_committed(sender.commit(&mut rig));
    assert_eq!(read(&mut rig, &["k"]), "1");
}

#[test]
fn a_draft_from_a_stale_copy_is_not_committed() {
    let mut rig = rig();
    rig.set_exchanges(false);
    let [first, second, stale] = rig.owners(&Call::get("k"))[..] else { panic!("N is 3") };
    rig.cut(first, stale);
    rig.cut(second, stale);
    assert_written(&rig.call(first, &Call::put("k", "new")));
    let mut sender = Sender::new(&mut rig, stale);
    assert_eq!(sender.get(&mut rig, "k"), None);
    rig.heal();
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    assert_eq!(sender.get(&mut rig, "k").as_deref(), Some("new"));
}

#[test]
fn a_part_ends_the_locks_of_its_keys() {
    let mut rig = rig();
    write_everywhere(&mut rig, add("a", 10));
    let mut sender = Sender::new(&mut rig, A).with_locks();
    sender.add(&mut rig, "a", -3);
    sender.add(&mut rig, "b", 3);
    assert_eq!(sender.get(&mut rig, "c"), None);
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Committed { acks: Some(2) }));
    assert_eq!(sender.take_sent(), ["lock a b c", "primary a"]);
    assert_eq!(open(&mut rig), 0);
    for node in [A, B, C] {
        assert_eq!(read_at(&mut rig, node, &Call::get("a").r(1)).as_deref(), Some("7"));
        assert_eq!(read_at(&mut rig, node, &Call::get("b").r(1)).as_deref(), Some("3"));
    }
}

#[test]
fn a_stale_draft_runs_again_under_its_locks() {
    let mut rig = rig();
    let mut sender = Sender::new(&mut rig, B).with_locks();
    for expected in [Ok(Verdict::Rerun), Ok(Verdict::Committed { acks: Some(2) })] {
        sender.add(&mut rig, "a", 1);
        sender.add(&mut rig, "b", 1);
        if expected == Ok(Verdict::Rerun) {
            write_everywhere(&mut rig, add("a", 10));
        }
        assert_eq!(sender.commit(&mut rig), expected);
    }
    assert_eq!(sender.take_sent(), ["lock a b", "primary a"]);
    assert_eq!(read(&mut rig, &["a", "b"]), "11 1");
}

#[test]
fn a_key_that_is_only_overwritten_causes_no_repeat() {
    let mut rig = rig();
    for keys in [&["a"][..], &["a", "b"]] {
        let mut sender = Sender::new(&mut rig, A);
        keys.iter().for_each(|key| sender.put(&mut rig, key, "ours"));
        write_everywhere(&mut rig, Call::put("a", "theirs"));
        assert_committed(sender.commit(&mut rig));
        assert_eq!(read(&mut rig, keys), vec!["ours"; keys.len()].join(" "));
    }
}

/// Two transactions with locks, which add 1 to "a" and "b", and to "b" and "c".
fn older_and_younger(rig: &mut Rig) -> [Sender; 2] {
    [(A, ["a", "b"]), (B, ["b", "c"])].map(|(node, keys)| {
        rig.run_for(MILLI);
        let mut sender = Sender::new(rig, node).with_locks();
        keys.iter().for_each(|key| drop(sender.add(rig, key, 1)));
        sender
    })
}

#[test]
fn a_younger_transaction_waits_for_the_lease_of_an_older_one_that_has_stalled() {
    let mut rig = rig();
    let [mut older, mut younger] = older_and_younger(&mut rig);
    let (mut stalled, began) = (older.begin_commit(&rig), rig.now());
    stalled.run_until(&mut rig, "primary");
    assert_committed(younger.commit(&mut rig));
    assert!(rig.now() >= began + LEASE);
    assert_eq!(younger.take_sent()[..3], ["lock b c", "unlock c", "lock b"]);
    assert_eq!(stalled.finish(&mut rig), Ok(Verdict::Rerun), "the vote finds the change that its lock has let pass");
    assert_eq!(read(&mut rig, &["a", "b", "c"]), "- 1 1");
}

#[test]
fn an_older_transaction_takes_the_lock_of_a_younger_one() {
    let mut rig = rig();
    let [mut older, mut younger] = older_and_younger(&mut rig);
    let (mut wounded, began) = (younger.begin_commit(&rig), rig.now());
    wounded.run_until(&mut rig, "primary");
    assert_committed(older.commit(&mut rig));
    assert!(rig.now() < began + LEASE / 4);
    assert_eq!(wounded.finish(&mut rig), Ok(Verdict::Rerun));
    for expected in [Verdict::Rerun, Verdict::Committed { acks: Some(2) }] {
        ["b", "c"].iter().for_each(|key| drop(younger.add(&mut rig, key, 1)));
        assert_eq!(younger.commit(&mut rig), Ok(expected));
    }
    assert_eq!((read(&mut rig, &["a", "b", "c"]), open(&mut rig)), ("1 2 1".into(), 0));
}

#[test]
fn a_transaction_that_began_before_a_flush_runs_again() {
    let mut rig = rig();
    let mut sender = Sender::new(&mut rig, A);
    ["a", "b"].iter().for_each(|key| sender.put(&mut rig, key, "1"));
    rig.run_for(MILLI * 5);
    rig.empty(&[A, B, C], |table, mark| {
        table.flush("default", mark).unwrap();
    });
    rig.run_for(MILLI * 5);
    assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
    ["a", "b"].iter().for_each(|key| sender.put(&mut rig, key, "2"));
    assert_committed(sender.commit(&mut rig));
    assert_eq!((read(&mut rig, &["a", "b"]), open(&mut rig)), ("2 2".into(), 0));
}

#[test]
fn a_full_namespace_refuses_growth_and_accepts_removals() {
    let mut rig =
        rig_with(vec![Namespace { eviction: Eviction::None, memory_max: Some(1 << 20), ..Namespace::new("kept") }]);
    for (key, member) in [("x", "1"), ("x", "2"), ("y", "1"), ("y", "2")] {
        write_everywhere(&mut rig, include(key, member).within("kept"));
    }
    let mut keys = 0u32..;
    for size in [100_000, 10_000, 1_000, 100, 1] {
        let mut put = || Call::put(keys.next().unwrap().to_be_bytes(), vec![7; size]).within("kept");
        while rig.call(A, &put()).status == Status::Ok {}
    }
    let mut sender = Sender::within(&mut rig, A, "kept");
    for expected in [Ok(Verdict::Rerun), Err(Abort::Failed(Status::OutOfMemory))] {
        sender.mutate(&mut rig, "x", Kind::Set, MutationOp::Remove(vec![b"1"]));
        sender.put(&mut rig, "z", [7; 1_000]);
        assert_eq!(sender.commit(&mut rig), expected);
    }
    assert_eq!(open(&mut rig), 0);
    assert_eq!(members(&rig.call(B, &Call::get("x").within("kept"))).len(), 2);

    let mut sender = Sender::within(&mut rig, A, "kept");
    for key in ["x", "y"] {
        sender.mutate(&mut rig, key, Kind::Set, MutationOp::Remove(vec![b"1"]));
    }
    assert_committed(sender.commit(&mut rig));
    assert_eq!(members(&rig.call(B, &Call::get("y").within("kept"))), ["2".to_owned()].into());
}

#[test]
fn commits_aborts_and_edits_share_one_run() {
    let mut rig = rig();
    write_everywhere(&mut rig, include("a", "x"));
    let size = |rig: &mut Rig| rig.call(A, &Call::get("a")).value.unwrap().len();
    let with_one_run = size(&mut rig);
    for round in 0..24 {
        let sender = Sender::new(&mut rig, B);
        let mut sender = if round % 2 == 1 { sender.with_locks() } else { sender };
        sender.mutate(&mut rig, "a", Kind::Set, insert("x"));
        if round % 4 > 0 {
            sender.add(&mut rig, "b", 1);
        }
        match round % 4 {
            3 => {
                write_everywhere(&mut rig, include("a", "x"));
                assert_eq!(sender.commit(&mut rig), Ok(Verdict::Rerun));
                sender.abort(&mut rig);
            }
            _ => assert_committed(sender.commit(&mut rig)),
        }
        assert_eq!(open(&mut rig), 0);
        assert_eq!(size(&mut rig), with_one_run, "round {round}");
    }
    assert_eq!(read(&mut rig, &["b"]), "12");
}

#[test]
fn a_delta_outside_a_transaction_and_an_unknown_step_are_refused() {
    let delta = Delta {
        derived: None,
        start: Start::Replace,
        expires_at: None,
        sets_expiry: false,
        sum: 5,
        drafter: ActorId(1),
        changes: Vec::new(),
        field_expiries: Vec::new(),
    };
    let call = edit("k", Kind::Counter, MutationOp::Delta(delta));
    for nodes in [1, 3] {
        let mut rig = Rig::new(RigConfig { nodes: usize::from(nodes), n: nodes, ..RigConfig::default() });
        rig.run_for(SETTLED);
        assert_written(&rig.call(A, &add("k", 1)));
        assert_eq!(rig.call(A, &call).status, Status::Invalid);
        assert_eq!(rig.answer_now(A, &call, true), None);
        assert_eq!(rig.call(A, &Call::step("k", &[200])).status, Status::Unsupported);
        assert_eq!(read(&mut rig, &["k"]), "1");
    }
}

/// The first two owners of the key "k" in the namespace "strict" have evicted it. The last one has an older value.
fn evicted_at_most_owners() -> (Rig, Sender) {
    let strict = Namespace { mode: Mode::Strict, ..Namespace::new("strict") };
    let namespaces = vec![strict, Namespace { n: 1, r: 1, w: 1, ..Namespace::new("single") }];
    let mut rig = Rig::new(RigConfig { namespaces, memory: 2 << 20, ..RigConfig::default() });
    rig.run_for(SETTLED);
    rig.set_exchanges(false);
    let put = Call::put("k", "old").within("strict");
    let owners = rig.owners(&put);
    write_everywhere(&mut rig, put);
    let last = owners[2];
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicate { entry, .. } if to == last && entry.value() == b"evicted" => Fate::Drop,
        _ => Fate::Deliver,
    });
    assert_written(&rig.call(owners[0], &Call::put("k", "evicted").within("strict")));
    rig.run_for(SETTLED);
    for number in 0..3 * GHOST {
        let other = Call::put(format!("other {number}"), [7; 2_000]).within("single");
        let owner = rig.owners(&other)[0];
        if owner != owners[2] {
            (0..2).for_each(|_| assert_written(&rig.call(owner, &other)));
        }
    }
    assert_eq!(holders(&mut rig), [owners[2]]);
    let sender = Sender::within(&mut rig, owners[0], "strict");
    (rig, sender)
}

/// The nodes that have a value for the key of `evicted_at_most_owners`.
fn holders(rig: &mut Rig) -> Vec<usize> {
    let get = Call::get("k").within("strict").r(1);
    [A, B, C].into_iter().filter(|node| read_at(rig, *node, &get).is_some()).collect()
}

#[test]
fn a_delete_in_a_transaction_removes_the_last_copy_of_an_evicted_value() {
    let (mut rig, mut sender) = evicted_at_most_owners();
    assert_eq!(sender.get(&mut rig, "k"), None);
    sender.draft(&mut rig, "k", Access::Overwrite).delete();
    assert_committed(sender.commit(&mut rig));
    rig.run_for(MILLI * 10);
    assert_eq!(holders(&mut rig), [0; 0]);
}

#[test]
fn a_strict_transaction_finds_no_value_where_most_owners_have_evicted_it() {
    let (mut rig, mut sender) = evicted_at_most_owners();
    assert_eq!(sender.get(&mut rig, "k"), None);
    sender.put(&mut rig, "k", "new");
    sender.put(&mut rig, "second", "new");
    assert_committed(sender.commit(&mut rig));
    assert_eq!(read_at(&mut rig, A, &Call::get("k").within("strict")).as_deref(), Some("new"));
}
