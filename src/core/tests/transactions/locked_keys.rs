//! Requests at a locked key: which wait, which pass and which are refused (`context::gate`).

use super::sender::Sender;
use super::{SETTLED, open, read, rig};
use crate::id::TransactionId;
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::requests::carried_votes::number;
use crate::tests::requests::mutations::{add, answered};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, value};
use crate::transaction::step::{LockRequest, Step};
use crate::transaction::tests::born;
use crate::transaction::{LEASE, RETRY_WHEN_UNLOCKED};
use crate::value::MutationResult;
use crate::wire::client::{Condition, Status, Ttl};

const LOCKED: Status = Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED };
const LONG_LEASE_MS: u32 = 2_000;

fn lock(id: TransactionId) -> Call {
    Call::step("k", &Step::Lock(LockRequest { id, lease_ms: LONG_LEASE_MS, known: None }).encode())
}

fn unlock(id: TransactionId) -> Call {
    Call::step("k", &Step::Unlock(id).encode())
}

/// Writes the key "k" at all owners, and locks it for `born(5)`.
fn write_and_lock(rig: &mut Rig, write: &Call) {
    assert_eq!(rig.call(A, write).status, Status::Ok);
    rig.run_for(MILLI);
    assert_eq!(rig.call(A, &lock(born(5))).status, Status::Ok);
    rig.run_for(MILLI);
}

fn locked() -> Rig {
    let mut rig = rig();
    write_and_lock(&mut rig, &Call::put("k", "1"));
    rig
}

#[test]
fn reads_pass_a_lock() {
    let mut rig = locked();
    assert_eq!(open(&mut rig), 3);
    let peek = Call::step("k", &Step::Peek { wants_value: true }.encode());
    for node in [A, B, C] {
        assert_eq!(value(&rig.call(node, &Call::get("k"))), Some("1"), "at {node}");
        assert_eq!(rig.answer_now(node, &peek, true).map(|answer| answer.status), Some(Status::Ok));
    }
}

#[test]
fn writes_are_refused_as_not_applied() {
    let mut rig = locked();
    let calls = [
        add("k", 1),
        Call::put("k", "2"),
        Call::touch("k", Ttl::Millis(1)),
        Call::put("k", "2").ttl(Ttl::Keep),
        Call::put("k", "2").when(Condition::IfAbsent),
    ];
    for node in [A, B, C] {
        for ticket in calls.each_ref().map(|call| rig.ask(node, call)) {
            let answer = rig.wait(ticket);
            assert_eq!((answer.status, answer.maybe_applied), (LOCKED, false), "{ticket:?} at {node}");
        }
    }
    rig.call(A, &unlock(born(5)));
    assert_eq!(read(&mut rig, &["k"]), "1");
}

#[test]
fn a_plain_write_that_waits_at_a_lock_counts_as_later() {
    let mut rig = rig();
    for (node, is_there) in [(A, false), (B, false), (C, false), (A, true), (B, true), (C, true)] {
        let [a, b] = ["a", "b"].map(|key| format!("{key} {node} {is_there}"));
        if is_there {
            assert_written(&rig.call(A, &add(&a, 1).w(3)));
        }
        let mut sender = Sender::new(&mut rig, A).with_locks();
        sender.add(&mut rig, &a, 10);
        sender.add(&mut rig, &b, 10);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "primary");
        let write = rig.ask(node, &Call::put(&a, "plain"));
        rig.run_for(MILLI * 10);
        super::sender::assert_committed(commit.finish(&mut rig));
        assert_written(&rig.wait(write));
        rig.run_for(MILLI);
        assert_eq!(open(&mut rig), 0);
        assert_eq!(read(&mut rig, &[&a, &b]), "plain 10", "{a}");
    }
}

#[test]
fn a_younger_lock_request_waits_and_the_oldest_waiter_is_next() {
    let mut rig = locked();
    let waiting = [9, 8, 7].map(|millis| rig.ask(A, &lock(born(millis))));
    rig.run_for(MILLI * 2);
    assert!(waiting.iter().all(|ticket| rig.reply(*ticket).is_none()));
    assert_eq!(rig.call(A, &unlock(born(5))).status, Status::Ok);
    assert_eq!(waiting.map(|ticket| rig.wait(ticket).status), [Status::Conflict, Status::Conflict, Status::Ok]);
}

#[test]
fn only_the_holder_releases_or_renews_a_lock_and_its_lease_ends_it() {
    let (mut rig, lease) = (locked(), MILLI * LONG_LEASE_MS);
    assert_eq!(rig.call(A, &unlock(born(4))).status, Status::Ok);
    rig.run_for(lease / 2);
    assert_eq!(open(&mut rig), 3);
    assert_eq!(rig.call(A, &lock(born(5))).status, Status::Ok);
    rig.run_for(lease - MILLI * 20);
    assert_eq!(open(&mut rig), 3);
    let waiting = rig.ask(C, &add("k", 1));
    assert_eq!(answered(&rig.wait(waiting)), MutationResult::Number(2));
    assert_eq!(open(&mut rig), 0);
}

#[test]
fn a_lock_outlives_the_owner_that_took_it() {
    let mut rig = locked();
    rig.kill(A);
    rig.all_believe_down(A, true);
    assert_eq!(rig.call(B, &add("k", 1)).status, LOCKED);
    assert_eq!(rig.call(C, &lock(born(6))).status, Status::Conflict);
    assert_eq!(rig.call(C, &lock(born(4))).status, Status::Ok);
    assert_eq!(rig.call(B, &unlock(born(4))).status, Status::Ok);
    assert_eq!(answered(&rig.call(C, &add("k", 1))), MutationResult::Number(2));
}

#[test]
fn the_only_owner_answers_no_write_alone_at_a_locked_key() {
    let mut rig = Rig::new(RigConfig { nodes: 1, n: 1, ..RigConfig::default() });
    rig.run_for(SETTLED);
    write_and_lock(&mut rig, &add("k", 1));
    let calls = [add("k", 1), Call::put("k", "2"), Call::delete("k")];
    for call in &calls {
        assert_eq!((rig.answer_now(A, call, true), rig.answer_now(A, call, false)), (None, None), "{call:?}");
    }
    assert_eq!(rig.call(A, &add("k", 1)).status, LOCKED);
    rig.call(A, &unlock(born(5)));
    assert!(calls.iter().all(|call| rig.answer_now(A, call, false).is_some()));
}

#[test]
fn a_retried_edit_passes_the_lock_of_a_dead_sender() {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    rig.run_for(SETTLED);
    let edit = add("k", 1).deadline_ms(5_000);
    let (first, client) = (rig.owners(&edit)[0], rig.fallbacks(&edit)[0]);
    assert_written(&rig.call(client, &edit));
    let mut sender = Sender::new(&mut rig, first).with_locks();
    ["k", "other"].into_iter().for_each(|key| _ = sender.add(&mut rig, key, 100));
    sender.begin_commit(&rig).run_until(&mut rig, "secondary");
    let ticket = rig.ask(client, &edit);
    rig.run_for(MILLI * 10);
    rig.kill(first);
    let died = rig.now();
    assert_eq!(number(&rig.wait(ticket)), 2);
    assert!(rig.now() < died + LEASE * 3 / 4 && open(&mut rig) > 0);
}
