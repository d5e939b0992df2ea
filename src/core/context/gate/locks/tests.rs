//! Unit tests of the lock table: priority, leases, waking of waiters, and memory.

use super::{LOCK_BYTES, Locks};
use crate::id::KeyHash;
use crate::transaction::tests::{at_ms, born};

const KEY: KeyHash = KeyHash(1);
const OTHER_KEY: KeyHash = KeyHash(2);

/// The transaction `born(5)` holds `KEY` for 2 seconds.
fn locked() -> Locks {
    let mut locks = Locks::default();
    locks.lock(KEY, born(5), at_ms(2_000));
    locks
}

#[track_caller]
fn assert_at_rest(locks: &Locks) {
    assert_eq!((locks.len(), locks.bytes(), locks.next_due(), locks.any_ended()), (0, 0, None, false));
}

#[test]
fn the_end_of_a_lock_is_reported_once_and_only_if_it_was_awaited() {
    let mut locks = locked();
    locks.lock(OTHER_KEY, born(5), at_ms(2_000));
    locks.report_end(KEY);
    locks.unlock(OTHER_KEY, born(5));
    locks.unlock(KEY, born(4));
    assert!(!locks.any_ended(), "only the holder unlocks");
    locks.unlock(KEY, born(5));
    assert_eq!(locks.next_ended(), Some(KEY));
    assert_at_rest(&locks);
}

#[test]
fn a_lease_ends_its_lock_unless_it_is_renewed() {
    let mut locks = locked();
    locks.lock(OTHER_KEY, born(5), at_ms(1_000));
    assert_eq!((locks.bytes(), locks.next_due()), (2 * LOCK_BYTES, Some(at_ms(1_000))));
    for (millis, left) in [(999, 2), (1_000, 1)] {
        locks.expire(at_ms(millis));
        assert_eq!(locks.len(), left);
    }
    locks.lock(KEY, born(5), at_ms(3_000));
    locks.expire(at_ms(2_000));
    assert_eq!((locks.len(), locks.next_due()), (1, Some(at_ms(3_000))));
    locks.report_end(KEY);
    locks.expire(at_ms(3_000));
    assert_eq!(locks.next_ended(), Some(KEY));
    assert_at_rest(&locks);
}

#[test]
fn only_an_older_transaction_takes_a_lock_away() {
    let mut locks = locked();
    let writers = [None, Some(born(6)), Some(born(5)), Some(born(4))];
    assert_eq!(writers.map(|writer| locks.stops(KEY, writer)), [true, true, false, false]);
    assert!(!locks.stops(OTHER_KEY, None));
    locks.lock(KEY, born(4), at_ms(3_000));
    locks.unlock(KEY, born(5));
    assert!(locks.is_held_by(KEY, born(4)) && locks.stops(KEY, Some(born(5))));
}
