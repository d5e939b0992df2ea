//! The lock table on its own: leases, reported ends and memory.

use super::{LOCK_BYTES, Lapsed, Locks};
use crate::id::{ActorId, KeyHash, NamespaceId, NodeId};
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

#[track_caller]
fn assert_at_rest(locks: &Locks) {
    assert_eq!((locks.len(), locks.bytes(), locks.next_due(), locks.any_ended()), (0, 0, None, false));
}

#[test]
fn the_end_of_a_lock_is_reported_once_and_only_if_it_was_awaited() {
    let mut locks = locked();
    locks.lock(OTHER_KEY, born(5), ME, at_ms(2_000));
    locks.report_end(KEY);
    locks.unlock(OTHER_KEY, born(5));
    locks.unlock(KEY, born(4));
    assert!(!locks.any_ended(), "only the holder unlocks");
    locks.unlock(KEY, born(5));
    assert_eq!(locks.next_ended(), Some(KEY));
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
    locks.report_end(KEY);
    assert_eq!(locks.expire(at_ms(3_000)), [Lapsed { namespace: NAMESPACE, hash: KEY, key: b"key"[..].into() }]);
    assert_eq!(locks.next_ended(), Some(KEY));
    assert_at_rest(&locks);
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
