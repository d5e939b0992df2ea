//! Requests at a locked key: which wait, which pass and which are refused (`context::gate`).

use super::sender::{Sender, assert_committed};
use super::{SETTLED, locks_and_logs, read, rig};
use crate::id::TransactionId;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::carried_votes;
use crate::tests::requests::mutations::{add, answered, edit, include};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, value};
use crate::time::Wall;
use crate::transaction::step::{LockRequest, Revision, Step};
use crate::transaction::{LEASE, RETRY_WHEN_UNLOCKED};
use crate::value::{Hlc, Kind, MutationOp, MutationResult, Query};
use crate::wire::client::{Condition, Status, Ttl};
use crate::wire::local::InlineMode;
use crate::wire::peer::{KeyRef, PeerMessage};
use std::time::Duration;

const LOCKED: Status = Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED };
pub(super) const HOLDER: TransactionId = born(5);

pub(super) const fn born(millis: u64) -> TransactionId {
    TransactionId { born: Wall(millis), nonce: 0, round: 0 }
}

pub(super) fn lock(id: TransactionId, may_wait: bool) -> Call {
    let lease_ms = u32::try_from(LEASE.as_millis()).unwrap();
    let request = LockRequest { id, lease_ms, known: None, may_wait, floor: Hlc(0), bytes: 0, growth: 0, times: None };
    Call::step("k", &Step::Lock(request).encode())
}

fn unlock(id: TransactionId) -> Call {
    Call::step("k", &Step::Unlock(id).encode())
}

/// Writes the key "k" at all owners, and locks it for `HOLDER`.
fn write_and_lock(rig: &mut Rig, write: &Call) {
    assert_eq!(rig.call(A, write).status, Status::Ok);
    rig.run_for(MILLI);
    assert_eq!(rig.call(A, &lock(HOLDER, false)).status, Status::Ok);
    rig.run_for(MILLI);
}

fn locked() -> Rig {
    let mut rig = rig();
    write_and_lock(&mut rig, &Call::put("k", "1"));
    rig
}

#[test]
fn plain_reads_and_edits_wait_for_the_effect() {
    let mut rig = rig();
    let mut sender = Sender::new(&mut rig, A);
    sender.add(&mut rig, "a", 10);
    sender.add(&mut rig, "b", 10);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "write");
    let reads = [A, B, C].map(|node| rig.ask(node, &Call::get("a")));
    let edit = rig.ask(C, &add("b", 1));
    rig.run_for(MILLI * 20);
    assert!(reads.iter().chain([&edit]).all(|ticket| rig.reply(*ticket).is_none()));
    assert_committed(commit.finish(&mut rig));
    for ticket in reads {
        assert_eq!(value(&rig.wait(ticket)), Some("10"));
    }
    assert_eq!(answered(&rig.wait(edit)), MutationResult::Number(11));
}

#[test]
fn no_plain_request_passes_a_lock() {
    let mut rig = locked();
    for node in [A, B, C] {
        assert_eq!(rig.call(node, &Call::get("k")).status, LOCKED, "at {node}");
    }
    assert_eq!(locks_and_logs(&mut rig), (2, 0));

    // The owner without the lock stores a write, but gets no second vote while the lock lasts.
    let writes = [A, B, C].map(|node| rig.ask(node, &Call::put("k", "2")));
    rig.run_for(MILLI * 300);
    let mut statuses = Vec::from_iter(writes.map(|ticket| rig.reply(ticket).map(|answer| answer.status)));
    let waiting = writes[statuses.iter().position(Option::is_none).expect("a write waits")];
    statuses.retain(Option::is_some);
    assert_eq!(statuses, [Some(LOCKED); 2]);
    rig.call(A, &unlock(HOLDER));
    assert_written(&rig.wait(waiting));
}

#[test]
fn no_fallback_takes_a_write_in_place_of_a_locked_owner() {
    let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
    write_and_lock(&mut rig, &Call::put("k", "1"));
    for owner in rig.owners(&Call::get("k")) {
        let status = rig.call(owner, &Call::put("k", "2")).status;
        assert!([LOCKED, Status::Unknown].contains(&status), "{status:?} at {owner}");
    }
}

#[test]
fn a_plain_write_that_waits_at_a_lock_counts_as_later() {
    let mut rig = rig();
    for (node, is_there) in [(A, false), (B, false), (C, false), (A, true), (B, true), (C, true)] {
        let [a, b] = ["a", "b"].map(|key| format!("{key} {node} {is_there}"));
        if is_there {
            assert_written(&rig.call(A, &add(&a, 1).w(3)));
        }
        let mut sender = Sender::new(&mut rig, A);
        sender.add(&mut rig, &a, 10);
        sender.add(&mut rig, &b, 10);
        let mut commit = sender.begin_commit(&rig);
        commit.run_until(&mut rig, "log");
        let write = rig.ask(node, &Call::put(&a, "plain"));
        rig.run_for(MILLI * 10);
        assert_committed(commit.finish(&mut rig));
        assert_written(&rig.wait(write));
        rig.run_for(MILLI);
        assert_eq!(locks_and_logs(&mut rig), (0, 0));
        assert_eq!(read(&mut rig, &[&a, &b]), "plain 10", "{a}");
    }
}

#[test]
fn edits_and_validations_are_refused_as_not_applied() {
    let mut rig = locked();
    let calls = [
        add("k", 1),
        Call::touch("k", Ttl::Millis(1)),
        Call::put("k", "2").ttl(Ttl::Keep),
        Call::put("k", "2").when(Condition::IfAbsent),
        Call::step("k", &Step::Read { known: Revision::default(), times: None }.encode()),
    ];
    for node in [A, B, C] {
        for ticket in calls.each_ref().map(|call| rig.ask(node, call)) {
            let answer = rig.wait(ticket);
            assert_eq!((answer.status, answer.maybe_applied), (LOCKED, false), "{ticket:?} at {node}");
        }
    }
    rig.call(A, &unlock(HOLDER));
    assert_eq!(read(&mut rig, &["k"]), "1");
}

#[test]
fn a_peek_does_not_wait() {
    let mut rig = locked();
    let peek = Call::step("k", &Step::Peek { wants_value: true }.encode());
    for node in [A, B, C] {
        assert_eq!(rig.answer_now(node, &peek, true).map(|answer| answer.status), Some(Status::Ok));
    }
}

#[test]
fn a_younger_lock_request_dies_and_the_oldest_waiter_is_next() {
    let mut rig = locked();
    let waiting = [lock(born(9), true), lock(born(2), false), lock(born(1), false)].map(|call| rig.ask(B, &call));
    let younger = rig.ask(B, &lock(born(8), false));
    rig.run_for(MILLI * 2);
    assert_eq!(rig.reply(younger).map(|answer| answer.status), Some(Status::Conflict));
    assert!(waiting.iter().all(|ticket| rig.reply(*ticket).is_none()));
    assert_eq!(rig.call(A, &unlock(HOLDER)).status, Status::Ok);
    assert_eq!(waiting.map(|ticket| rig.wait(ticket).status), [Status::Conflict, Status::Conflict, Status::Ok]);
}

#[test]
fn only_the_holder_releases_or_renews_a_lock_and_its_lease_ends_it() {
    let mut rig = locked();
    for other in [born(4), TransactionId { round: 1, ..HOLDER }] {
        assert_eq!(rig.call(A, &unlock(other)).status, Status::Ok);
    }
    rig.run_for(LEASE / 2);
    assert_eq!(locks_and_logs(&mut rig), (2, 0));
    assert_eq!(rig.call(A, &lock(HOLDER, false)).status, Status::Ok);
    rig.run_for(LEASE - MILLI * 20);
    assert_eq!(locks_and_logs(&mut rig), (2, 0));
    let waiting = rig.ask(C, &add("k", 1));
    assert_eq!(answered(&rig.wait(waiting)), MutationResult::Number(2));
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
}

#[test]
fn a_lock_outlives_its_deciding_owner() {
    let mut rig = locked();
    let owners = rig.owners(&Call::get("k"));
    rig.kill(owners[0]);
    rig.all_believe_down(owners[0], true);
    assert_eq!(rig.call(owners[2], &add("k", 1)).status, LOCKED);
    assert_eq!(rig.call(owners[2], &lock(born(1), true)).status, Status::Conflict);
    rig.run_for(LEASE);
    assert_eq!(answered(&rig.call(owners[2], &add("k", 1))), MutationResult::Number(2));
}

#[test]
fn a_restarted_lock_request_needs_as_many_copies_as_before() {
    let mut rig = rig();
    let decider = rig.owners(&Call::get("k"))[0];
    rig.set_fate(move |_, to, _| if to == decider { Fate::Hold } else { Fate::Deliver });
    // An earlier edit that writes before the lock's votes arrive restarts the request.
    rig.ask(decider, &add("k", 1).w(1));
    rig.run_for(MILLI);
    // With R = 1 a lock must cover all three copies.
    let ticket = rig.ask(decider, &lock(HOLDER, false).strict().r(1));
    rig.run_for(MILLI);
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::Lock { .. }) { Fate::Hold } else { Fate::Deliver });
    rig.release();
    rig.run_for(MILLI);
    assert_eq!((rig.reply(ticket), rig.held()), (None, 2));
    rig.release();
    let grant = rig.wait(ticket);
    assert_eq!((grant.status, grant.worth.acks), (Status::Ok, 3));
}

#[test]
fn an_edit_does_not_pass_a_lock_that_its_deciding_owner_has_missed() {
    let mut rig = rig();
    assert_written(&rig.call(A, &Call::put("k", "1")));
    rig.run_for(SETTLED);
    let owners = rig.owners(&Call::get("k"));
    rig.believe_down(owners[1], owners[0], true);
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Lock { .. } if to == owners[0] => Fate::Drop,
        _ => Fate::Deliver,
    });
    let owners = rig.owners(&Call::get("k"));
    assert_eq!(rig.call(owners[1], &lock(HOLDER, false)).status, Status::Ok);
    assert_eq!(rig.call(owners[0], &add("k", 1)).status, LOCKED);
}

#[test]
fn local_reads_and_votes_respect_a_lock() {
    let mut rig = rig();
    write_and_lock(&mut rig, &include("k", "x"));
    // With R = 1 a lock takes all copies.
    assert_eq!(rig.call(A, &lock(HOLDER, false).r(1)).status, Status::Ok);
    let layout = rig.ring.name();
    let (get, vote) = (Call::get("k").r(1), Call::vote("k", layout, true));
    let query = edit("k", Kind::Set, MutationOp::Query(Query::Count));
    let answers = |rig: &mut Rig, node| {
        [
            rig.hit(node, &get, Duration::ZERO).is_some(),
            rig.answer_now(node, &get, true).is_some(),
            rig.answer_now(node, &vote, true).is_some(),
            rig.answer_alone(node, &query, InlineMode::Query(layout)).is_some(),
        ]
    };
    assert_eq!([A, B, C].map(|node| answers(&mut rig, node)), [[false; 4]; 3]);
    let votes = [A, B, C].map(|node| rig.ask(node, &vote));
    rig.run_for(MILLI * 10);
    assert!(votes.iter().all(|ticket| rig.reply(*ticket).is_none()));
    rig.call(A, &unlock(HOLDER));
    rig.run_for(MILLI);
    assert!(votes.iter().all(|ticket| rig.reply(*ticket).is_some()));
    assert_eq!([A, B, C].map(|node| answers(&mut rig, node)), [[true; 4]; 3]);
}

#[test]
fn a_carried_vote_does_not_pass_a_lock() {
    let mut rig = rig();
    assert_written(&rig.call(A, &add("k", 1).w(3)));
    let owners = rig.owners(&Call::get("k"));
    let with_vote = carried_votes::from(&mut rig, owners[1], &add("k", 1));
    assert_eq!(rig.call(A, &lock(HOLDER, false)).status, Status::Ok);
    assert_eq!(rig.call(owners[0], &with_vote).status, LOCKED);
}

#[test]
fn the_only_owner_answers_no_write_alone_at_a_locked_key() {
    let mut rig = Rig::new(RigConfig { nodes: 1, n: 1, ..RigConfig::default() });
    rig.run_for(SETTLED);
    write_and_lock(&mut rig, &add("k", 1));
    let calls = [Call::get("k"), add("k", 1), Call::put("k", "2"), Call::delete("k")];
    for call in &calls {
        assert_eq!((rig.answer_now(A, call, true), rig.answer_now(A, call, false)), (None, None), "{call:?}");
    }
    assert_eq!(rig.call(A, &add("k", 1)).status, LOCKED);
    rig.call(A, &unlock(HOLDER));
    assert!(calls.iter().all(|call| rig.answer_now(A, call, false).is_some()));
}

#[test]
fn a_lock_request_that_still_waits_when_its_unlock_arrives_takes_no_lock() {
    let (mut rig, seen) = (rig(), std::rc::Rc::new(std::cell::Cell::new(None)));
    let record = seen.clone();
    rig.set_fate(move |from, to, message| {
        if let PeerMessage::Lock { header, key, .. } = message {
            record.set(Some((from, to, *header, key.namespace, key.hash)));
        }
        Fate::Deliver
    });
    write_and_lock(&mut rig, &Call::put("k", "1").w(3));
    let (from, to, header, namespace, hash) = seen.get().unwrap();
    let (key, holder) = (KeyRef { namespace, hash, key: b"k" }, born(9));
    rig.inject(
        from,
        to,
        &PeerMessage::Lock { id: 1, header, key, full: false, decides: false, holder, lease_ms: 2_000 },
    );
    rig.inject(from, to, &PeerMessage::Unlock { hash, holder, after: None, is_renewal: false });
    assert_eq!(rig.call(A, &unlock(HOLDER)).status, Status::Ok);
    assert_eq!(locks_and_logs(&mut rig), (0, 0));
}

#[test]
fn a_retried_edit_waits_until_the_lock_of_a_dead_sender_ends() {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    rig.run_for(SETTLED);
    let edit = add("k", 1).deadline_ms(5_000);
    let (first, client) = (rig.owners(&edit)[0], rig.fallbacks(&edit)[0]);
    assert_written(&rig.call(client, &edit));
    let mut sender = Sender::new(&mut rig, first);
    ["k", "other"].into_iter().for_each(|key| _ = sender.add(&mut rig, key, 100));
    sender.begin_commit(&rig).run_until(&mut rig, "log");
    let ticket = rig.ask(client, &edit);
    rig.run_for(MILLI * 10);
    rig.kill(first);
    rig.run_for(LEASE);
    assert_eq!(carried_votes::number(&rig.wait(ticket)), 2);
}
