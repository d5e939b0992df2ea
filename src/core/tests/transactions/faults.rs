//! The sender dies or pauses during a commit. Either all effects are written once, or none is.

use super::sender::{Sender, assert_committed};
use super::{SETTLED, locks_and_logs, read, read_at, rig, rig_with};
use crate::id::TransactionId;
use crate::namespace::{Eviction, Mode, Namespace};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::mutations::{add, include, members};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, no_exchange};
use crate::transaction::step::{KeyState, Revision, Step};
use crate::transaction::{Abort, LEASE};
use crate::value::{Kind, MutationOp, Pairs, PutCondition};
use crate::wire::client::Status;
use crate::wire::peer::{KeyRef, PeerMessage, ReplicaState};
use std::{cell::RefCell, rc::Rc, time::Duration};

/// A transaction that moves 3 from "a", which has 10, to "b", which has 20.
fn transfer(rig: &mut Rig, node: usize) -> Sender {
    assert_written(&rig.call(A, &add("a", 10).w(3)));
    assert_written(&rig.call(A, &add("b", 20).w(3)));
    let mut sender = Sender::new(rig, node);
    sender.add(rig, "a", -3);
    sender.add(rig, "b", 3);
    sender
}

fn crash(rig: &mut Rig, node: usize) {
    rig.kill(node);
    rig.all_believe_down(node, true);
}

#[test]
fn a_sender_that_dies_before_the_log_writes_nothing() {
    let mut rig = rig();
    transfer(&mut rig, A).begin_commit(&rig).run_until(&mut rig, "log");
    crash(&mut rig, A);
    rig.run_for(LEASE + MILLI * 10);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    assert_eq!(read(&mut rig, &["a", "b"]), "10 20");
}

/// Each node is the sender once, so each key's deciding owner dies in one of the rounds.
#[test]
fn the_holder_replays_the_log_of_a_dead_sender_before_the_locks_end() {
    for (node, is_half_written) in [(A, false), (B, false), (C, false), (A, true), (B, true), (C, true)] {
        let mut rig = rig();
        let mut sender = transfer(&mut rig, node);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "write");
        if is_half_written {
            commit.die_after_one_step(&mut rig);
        }
        crash(&mut rig, node);
        assert_eq!(locks_and_logs(&mut rig).1, 1);
        rig.run_for(LEASE / 2);
        assert_eq!(locks_and_logs(&mut rig), (0, 0), "sender {node}, {is_half_written}");
        assert_eq!(read(&mut rig, &["a", "b"]), "7 23", "sender {node}, {is_half_written}");
        assert_written(&rig.call((node + 1) % 3, &add("a", 1)));
        assert_eq!(read(&mut rig, &["a"]), "8");
    }
}

#[test]
fn a_sender_that_still_writes_long_values_postpones_the_replay_only_while_its_locks_last() {
    let value = "v".repeat(2_000);
    for is_dying in [true, false] {
        let mut rig = rig();
        let mut sender = transfer(&mut rig, A);
        sender.put(&mut rig, "c", &value);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "write");
        commit.stall(&mut rig, LEASE * 3 / 8);
        assert_eq!(locks_and_logs(&mut rig).1, 1, "it was replayed");
        if is_dying {
            crash(&mut rig, A);
            rig.run_for(LEASE * 5 / 16);
        } else {
            commit.stall(&mut rig, LEASE * 9 / 16);
        }
        assert_eq!(locks_and_logs(&mut rig), (0, 0), "{is_dying}");
        assert_eq!(read(&mut rig, &["a", "b", "c"]), format!("7 23 {value}"));
    }
}

#[test]
fn with_one_copy_another_node_still_holds_the_log() {
    let mut rig = rig_with(vec![Namespace { n: 1, r: 1, w: 1, ..Namespace::new("single") }]);
    let get = |key: &str| Call::get(key).within("single");
    let keys = [B, C].map(|owner| (0..).map(|key| format!("{key}")).find(|key| rig.owners(&get(key))[0] == owner));
    let keys = keys.map(Option::unwrap);
    let mut sender = Sender::within(&mut rig, A, "single");
    keys.iter().for_each(|key| drop(sender.add(&mut rig, key, 1)));
    sender.begin_commit(&rig).run_until(&mut rig, "write");
    assert_eq!(locks_and_logs(&mut rig), (2, 1));
    crash(&mut rig, A);
    rig.run_for(LEASE / 2);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    assert!(keys.iter().all(|key| read_at(&mut rig, B, &get(key)).as_deref() == Some("1")));
}

#[test]
fn the_log_goes_to_the_next_node_if_the_first_is_dead() {
    let mut rig = rig();
    let mut sender = transfer(&mut rig, A);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "log");
    crash(&mut rig, B);
    assert_committed(commit.finish(&mut rig));
    assert_eq!(sender.take_sent(), ["lock a b", "log B", "log C", "write a b", "forget B C"]);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    assert_eq!(read(&mut rig, &["a", "b"]), "7 23");
}

#[test]
fn a_replay_counts_nothing_twice_and_undoes_no_later_delete() {
    let mut rig = rig();
    let mut sender = transfer(&mut rig, A);
    sender.put(&mut rig, "c", "string");
    sender.begin_commit(&rig).run_until(&mut rig, "forget");
    for call in [add("a", 100), Call::delete("b"), Call::delete("c")] {
        assert_written(&rig.call(C, &call));
    }
    rig.run_for(LEASE / 2);
    assert_eq!((rig.stats(B).effects_replayed, locks_and_logs(&mut rig)), (3, (0, 0)));
    assert_eq!(read(&mut rig, &["a", "b", "c"]), "107 - -");
}

#[test]
fn an_effect_after_its_lease_joins_the_later_edits() {
    for node in [A, B, C] {
        let mut rig = rig();
        assert_written(&rig.call(A, &include("set", "first").w(3)));
        let mut sender = transfer(&mut rig, node);
        let insert = MutationOp::Put { pairs: Pairs::one(b"late", b""), only: PutCondition::default() };
        sender.mutate(&mut rig, "set", Kind::Set, insert);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "log");
        rig.run_for(LEASE + MILLI * 10);
        for call in [add("a", 100), add("a", 100), include("set", "between")] {
            assert_written(&rig.call(B, &call));
        }
        commit.run_until(&mut rig, "forget");
        assert_eq!(read(&mut rig, &["a", "b"]), "207 23");
        assert_written(&rig.call(B, &add("a", 100)));
        rig.run_for(LEASE / 2);
        assert_eq!(locks_and_logs(&mut rig), (0, 0));
        assert_eq!(read(&mut rig, &["a", "b"]), "307 23", "the replay changes nothing");
        assert_eq!(members(&rig.call(C, &Call::get("set"))), ["between", "first", "late"].map(String::from).into());
    }
}

#[test]
fn an_effect_that_joins_a_later_edit_may_use_the_cache_reserve() {
    let namespaces = vec![Namespace { eviction: Eviction::None, ..Namespace::new("kept") }];
    let mut rig = Rig::new(RigConfig { memory: 2 << 20, namespaces, ..RigConfig::default() });
    rig.run_for(SETTLED);
    assert_written(&rig.call(A, &include("set", "first").within("kept").w(3)));
    let (mut sender, long) = (Sender::within(&mut rig, A, "kept"), "x".repeat(10_000));
    sender.add(&mut rig, "counter", 1);
    sender.delete(&mut rig, "set");
    let insert = MutationOp::Put { pairs: Pairs::one(long.as_bytes(), b""), only: PutCondition::default() };
    sender.mutate(&mut rig, "set", Kind::Set, insert);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "log");
    rig.run_for(LEASE + MILLI * 10);
    assert_written(&rig.call(A, &include("set", "between").within("kept").w(3)));
    // Only the deciding owner has the loan, so the others keep no reserve.
    let decider = rig.owners(&Call::get("set").within("kept"))[0];
    for other in (0..3).filter(|node| *node != decider) {
        rig.nodes[other].shard.as_mut().unwrap().set_cache_reserve(false);
    }
    let fill = |key: u32| Call::put(key.to_be_bytes(), [7; 4_000]).within("kept");
    assert!((0..1_000).any(|key| rig.call(decider, &fill(key)).status == Status::OutOfMemory));
    commit.run_until(&mut rig, "forget");
    assert!(members(&rig.call(decider, &Call::get("set").within("kept"))).contains(&long));
}

/// Another owner releases the locks when it cannot write the effect, for example because it lacks the base.
#[test]
fn an_effect_whose_lock_another_owner_has_released_joins_the_later_edits() {
    let (mut rig, locks) = (rig(), Rc::new(RefCell::new(Vec::new())));
    let (mut sender, seen) = (transfer(&mut rig, A), locks.clone());
    rig.set_fate(move |from, to, message| {
        if let PeerMessage::Lock { key, holder, .. } = message {
            let unlock = PeerMessage::Unlock { hash: key.hash, holder: *holder, after: None, is_renewal: false };
            seen.borrow_mut().push((from, to, unlock));
        }
        Fate::Deliver
    });
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "log");
    for (decider, other, unlock) in locks.take() {
        rig.inject(other, decider, &unlock);
        rig.inject(decider, other, &unlock);
    }
    rig.run_for(MILLI * 10);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    for _ in 0..2 {
        assert_written(&rig.call(B, &add("a", 100)));
    }
    assert_committed(commit.finish(&mut rig));
    assert_eq!(read(&mut rig, &["a", "b"]), "207 23");
}

/// The deciding owner restarts within a commit, and another transaction has locked the copy that the commit had left
/// free.
#[test]
fn an_effect_that_meets_another_lock_keeps_its_own() {
    let mut rig = rig_with(vec![Namespace { r: 3, w: 3, ..Namespace::new("all") }]);
    let (owners, seen) = (rig.owners(&Call::get("a").within("all")), Rc::new(RefCell::new(None)));
    let record = seen.clone();
    assert_written(&rig.call(A, &add("a", 10).within("all")));
    rig.set_fate(move |from, to, message| {
        if let PeerMessage::Lock { header, key: KeyRef { namespace, hash, key: b"a" }, .. } = message {
            *record.borrow_mut() = Some((*header, *namespace, *hash));
        }
        no_exchange(from, to, message)
    });
    let mut sender = Sender::within(&mut rig, owners[0], "all");
    ["a", "b"].into_iter().for_each(|key| drop(sender.add(&mut rig, key, 3)));
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "write");
    let writes: Vec<Call> =
        commit.next_steps().iter().map(|it| Call::step(&it.key.1, &it.step).within("all")).collect();
    assert_eq!(rig.call(owners[0], &writes[1]).status, Status::Ok);
    rig.run_for(MILLI * 5);
    let is_locked = |rig: &Rig, node: usize| rig.nodes[node].shard.as_ref().unwrap().open_transactions().0 == 1;
    let (locked, free) = if is_locked(&rig, owners[1]) { (owners[1], owners[2]) } else { (owners[2], owners[1]) };
    assert!(is_locked(&rig, locked) && !is_locked(&rig, free));

    rig.restart(owners[0], ReplicaState::Syncing);
    let (header, namespace, hash) = seen.take().unwrap();
    let (key, holder) =
        (KeyRef { namespace, hash, key: b"a" }, TransactionId { born: rig.wall(free), nonce: 9, round: 0 });
    let lock = PeerMessage::Lock { id: 1, header, key, full: false, decides: false, holder, lease_ms: 30_000 };
    rig.inject(locked, free, &lock);
    rig.run_for(MILLI * 5);
    for _ in 0..3 {
        assert_ne!(rig.call(owners[0], &writes[0]).status, Status::Ok);
        rig.run_for(MILLI * 5);
        assert!(is_locked(&rig, locked));
    }
}

/// The newest copy may come from an owner that has missed an edit.
#[test]
fn a_step_joins_the_older_copies_that_it_reads() {
    let mut rig = rig();
    let owners = rig.owners(&Call::get("set"));
    assert_written(&rig.call(A, &include("set", "first").w(3)));
    rig.run_for(MILLI * 10);
    rig.set_fate(|from, to, message| match message {
        PeerMessage::Replicate { .. } => Fate::Drop,
        _ => no_exchange(from, to, message),
    });
    rig.believe_down(owners[1], owners[0], true);
    assert_written(&rig.call(owners[1], &include("set", "older").r(1).w(1)));
    rig.believe_down(owners[1], owners[0], false);
    rig.run_for(SETTLED);
    assert_written(&rig.call(owners[0], &include("set", "newer").r(1).w(1)));

    let read = Step::Read { known: Revision::default(), times: None }.encode();
    let reply = rig.call(owners[0], &Call::step("set", &read).r(3)).value.expect("a state");
    let value = KeyState::decode(&reply).and_then(|state| state.value).expect("the set is there");
    for member in [b"first", b"older", b"newer"] {
        assert!(value.windows(member.len()).any(|bytes| bytes == member), "{}", member.escape_ascii());
    }
}

/// With more nodes than copies, an edit takes a version just above its base, by one of 61 offsets.
#[test]
fn an_edit_after_a_lease_does_not_take_the_reserved_version() {
    for is_string in [false, true] {
        let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
        rig.run_for(SETTLED);
        let keys = (0..).map(|key| format!("{key}")).filter(|key| rig.owners(&Call::get(key))[0] == A);
        let keys: Vec<String> = keys.take(61).collect();
        let mut sender = Sender::new(&mut rig, A);
        for key in &keys {
            assert_written(&rig.call(A, &if is_string { Call::put(key, "1") } else { add(key, 1) }));
            sender.add(&mut rig, key, 10);
        }
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "log");
        rig.run_for(LEASE + MILLI * 100);
        keys.iter().for_each(|key| assert_written(&rig.call(A, &add(key, 100))));
        assert_committed(commit.finish(&mut rig));
        for key in &keys {
            assert_eq!(read(&mut rig, &[key]), "111", "key {key}, string {is_string}");
        }
    }
}

#[test]
fn writes_without_a_quorum_end_as_unknown_and_are_completed_later() {
    let mut rig = rig_with(vec![Namespace { mode: Mode::Strict, ..Namespace::new("strict") }]);
    let mut sender = Sender::within(&mut rig, A, "strict");
    sender.add(&mut rig, "a", 1);
    sender.add(&mut rig, "b", 2);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "write");
    [(A, B), (A, C), (B, C)].into_iter().for_each(|(one, other)| rig.cut(one, other));
    assert!(matches!(commit.finish(&mut rig), Err(Abort::Unknown(_))));
    assert_eq!(sender.take_sent().last().unwrap(), "log A");
    rig.heal();
    rig.run_for(LEASE * 5);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    let values = ["a", "b"].map(|key| read_at(&mut rig, C, &Call::get(key).within("strict")));
    assert_eq!(values, [Some("1".into()), Some("2".into())]);
}

#[test]
fn a_log_in_several_parts_is_replayed_only_if_it_is_complete() {
    for is_complete in [true, false] {
        let mut rig = rig();
        let mut sender = Sender::new(&mut rig, A);
        ["a", "b"].iter().for_each(|key| sender.put(&mut rig, key, vec![7; 600 << 10]));
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "log B B");
        if is_complete {
            commit.run_until(&mut rig, "write");
        } else {
            commit.die_after_one_step(&mut rig);
        }
        // The lease has grown with the values.
        rig.run_for(LEASE + MILLI * 2_420);
        assert_eq!(locks_and_logs(&mut rig), (0, usize::from(!is_complete)));
        assert_eq!([A, B, C].map(|node| rig.stats(node).entries), [2 * u64::from(is_complete); 3]);
    }
}

#[test]
fn an_overdue_log_is_applied_without_a_strict_quorum() {
    let mut rig = rig_with(vec![Namespace { mode: Mode::Strict, ..Namespace::new("strict") }]);
    let mut sender = Sender::within(&mut rig, A, "strict");
    sender.add(&mut rig, "a", 1);
    sender.add(&mut rig, "b", 2);
    sender.begin_commit(&rig).run_until(&mut rig, "write");
    crash(&mut rig, A);
    rig.set_exchanges(false);
    rig.set_state(C, ReplicaState::Syncing);
    rig.run_for(LEASE * 25);
    assert_eq!(locks_and_logs(&mut rig).1, 1, "the log waits for a second vote");
    rig.run_for(LEASE * 10);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
    let values = ["a", "b"].map(|key| read_at(&mut rig, B, &Call::get(key).within("strict").r(1)));
    assert_eq!(values, [Some("1".into()), Some("2".into())]);
}

#[test]
fn an_effect_without_its_base_is_applied_last_and_only_while_most_members_are_up() {
    for (down, logs_left) in [(&[3, 4][..], 0), (&[3, 4, A], 1)] {
        let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
        rig.run_for(SETTLED);
        let has_owners = |key: &String| [C, 3, 4].iter().all(|node| rig.owners(&Call::get(key)).contains(node));
        let keys: Vec<String> = (0..1_000).map(|number| number.to_string()).filter(has_owners).take(2).collect();
        let mut sender = Sender::new(&mut rig, A);
        for key in &keys {
            assert_written(&rig.call(C, &add(key, 10).w(3)));
            sender.add(&mut rig, key, 1);
        }
        sender.begin_commit(&rig).run_until(&mut rig, "write");
        down.iter().for_each(|node| crash(&mut rig, *node));
        rig.wipe(C, ReplicaState::Ready);
        rig.run_for(Duration::from_secs(530));
        assert_eq!(locks_and_logs(&mut rig).1, 1, "{down:?}");
        rig.run_for(Duration::from_secs(30));
        assert_eq!(locks_and_logs(&mut rig).1, logs_left, "{down:?}");
    }
}
