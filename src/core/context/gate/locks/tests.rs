//! The lock table on its own: the order of waiters, leases, waits and memory.

use super::{Class, LOCK_BYTES, Lapsed, Locks, WAITER_BYTES, Waiter};
use crate::id::{ActorId, KeyHash, NamespaceId, NodeId};
use crate::origin::{Caller, Origin, Sender};
use crate::transaction::tests::{at_ms, born};
use crate::value::{Hlc, Version};

const KEY: KeyHash = KeyHash(1);
const OTHER_KEY: KeyHash = KeyHash(2);
const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);
const NAMESPACE: NamespaceId = NamespaceId(3);

/// The transaction `born(5)` holds `KEY` for 2 seconds.
fn locked() -> Locks {
    let mut locks = Locks::default();
    locks.lock(KEY, born(5), ME, at_ms(2_000));
    locks
}

/// A waiter at `KEY`. Its frame and its link are `number`.
fn waiter(number: u8, class: Class, until_ms: u64) -> Waiter {
    let sender = Sender::Client(Origin::Caller(Caller { link: number.into(), id: 0 }), at_ms(9_000));
    Waiter { hash: KEY, class, sender, frame: [number].into(), until: at_ms(until_ms) }
}

fn resumed(locks: &mut Locks) -> Vec<u8> {
    std::iter::from_fn(|| locks.resume_next()).map(|waiter| waiter.frame[0]).collect()
}

#[track_caller]
fn assert_at_rest(locks: &Locks) {
    assert_eq!((locks.len(), locks.bytes(), locks.next_due(), locks.any_ready()), (0, 0, None, false));
}

#[test]
fn plain_requests_resume_first_then_edits_then_the_oldest_transaction() {
    let mut locks = locked();
    let classes = [Class::Lock(born(9)), Class::Edit, Class::Plain, Class::Lock(born(2)), Class::Edit, Class::Plain];
    (0..).zip(classes).for_each(|(number, class)| locks.wait(waiter(number, class, 100)));
    assert_eq!(locks.bytes(), LOCK_BYTES + 6 * (WAITER_BYTES + 1));
    locks.unlock(KEY, born(4));
    assert!(locks.has_waiters(KEY) && !locks.any_ready(), "only the holder unlocks");
    locks.unlock(KEY, born(5));
    assert_eq!(resumed(&mut locks), [2, 5, 1, 4, 3, 0]);
    assert_at_rest(&locks);
}

#[test]
fn a_lease_ends_its_lock_and_reports_an_open_reservation() {
    let mut locks = locked();
    locks.lock(OTHER_KEY, born(5), ME, at_ms(1_000));
    locks.grant(OTHER_KEY, None);
    locks.grant(KEY, Some((NAMESPACE, b"key")));
    locks.grant(KEY, Some((NAMESPACE, b"key")));
    assert_eq!((locks.bytes(), locks.next_due()), (2 * LOCK_BYTES + 3, Some(at_ms(1_000))));
    assert_eq!((locks.expire(at_ms(999)), locks.len()), (vec![], 2));
    assert_eq!((locks.expire(at_ms(1_000)), locks.len()), (vec![], 1));
    locks.lock(KEY, born(5), ME, at_ms(3_000));
    assert_eq!((locks.expire(at_ms(2_000)), locks.next_due()), (vec![], Some(at_ms(3_000))), "it was renewed");
    locks.wait(waiter(1, Class::Edit, 3_050));
    assert_eq!(locks.expire(at_ms(3_000)), [Lapsed { namespace: NAMESPACE, hash: KEY, key: b"key"[..].into() }]);
    assert_eq!(resumed(&mut locks), [1]);
    assert_at_rest(&locks);
}

#[test]
fn a_waiter_becomes_ready_after_its_longest_wait_and_cannot_wait_again() {
    let mut locks = locked();
    for (number, class, until_ms) in [(1, Class::Plain, 40), (2, Class::Edit, 100)] {
        assert_eq!(locks.wait_until(at_ms(0), class), Some(at_ms(until_ms)));
        locks.wait(waiter(number, class, until_ms));
    }
    assert_eq!(locks.next_due(), Some(at_ms(40)));
    locks.expire(at_ms(40));
    assert_eq!(locks.resume_next().unwrap().frame[0], 1);
    assert_eq!(locks.wait_until(at_ms(40), Class::Plain), None);
    assert!(locks.resume_next().is_none());
    assert_eq!(locks.wait_until(at_ms(40), Class::Plain), Some(at_ms(80)), "a new request waits its whole time");
    assert_eq!((locks.next_due(), locks.contains(KEY)), (Some(at_ms(100)), true));
}

#[test]
fn a_waiter_that_meets_the_next_lock_keeps_its_time() {
    let mut locks = locked();
    locks.wait(waiter(1, Class::Edit, 100));
    locks.unlock(KEY, born(5));
    locks.resume_next().unwrap();
    assert_eq!(locks.wait_until(at_ms(60), Class::Edit), Some(at_ms(100)));
}

#[test]
fn a_lock_that_expects_an_effect_ends_with_that_version_or_a_newer_one() {
    let version = |hlc| Version { hlc: Hlc(hlc), actor: ActorId(1) };
    for stored in [7, 8] {
        let mut locks = locked();
        locks.grant(KEY, Some((NAMESPACE, b"key")));
        locks.expect_effect(KEY, born(4), PEER, version(1));
        locks.on_written(KEY, version(9));
        assert_eq!(locks.holder(KEY), Some((born(5), ME)), "the effect of another transaction");
        locks.expect_effect(KEY, born(5), PEER, version(7));
        locks.on_written(KEY, version(6));
        assert_eq!(locks.holder(KEY), Some((born(5), PEER)));
        locks.on_written(KEY, version(stored));
        assert_at_rest(&locks);
    }
}

#[test]
fn an_earlier_edit_may_write_only_until_its_own_node_grants_the_lock() {
    let mut locks = locked();
    assert!(!locks.stops_edit(KEY, ME) && locks.stops_edit(KEY, PEER) && !locks.stops_edit(OTHER_KEY, PEER));
    locks.grant(KEY, None);
    locks.lock(KEY, born(5), ME, at_ms(3_000));
    assert!(locks.stops_edit(KEY, ME), "a renewal keeps the grant");
    locks.lock(KEY, born(6), ME, at_ms(3_000));
    assert!(!locks.stops_edit(KEY, ME) && locks.is_held_by(KEY, born(6)));
}

#[test]
fn the_waiters_of_a_closed_link_are_dropped() {
    let mut locks = locked();
    [1, 2, 1].into_iter().for_each(|number| locks.wait(waiter(number, Class::Plain, 40)));
    locks.on_caller_lost(1);
    assert!(locks.any_caller_waits());
    locks.unlock(KEY, born(5));
    assert_eq!(resumed(&mut locks), [2]);
    assert_at_rest(&locks);
}
