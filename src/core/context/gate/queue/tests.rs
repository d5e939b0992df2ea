//! The wait queue on its own: order, time limits, shares and lost callers.

use super::{Place, Reason, Usage, WAITER_BYTES, WaitQueue, Waiter};
use crate::id::{KeyHash, NamespaceId};
use crate::origin::{Caller, Origin, Sender};
use crate::transaction::tests::at_ms;

const LOCKED: Place = (KeyHash(1), Reason::Lock);
const COLD: Place = (KeyHash(1), Reason::Load);
const PULLED: Place = (KeyHash(1), Reason::Pull(NamespaceId(3)));
const DEADLINE_MS: u64 = 9_000;

/// Its frame and its link are `number`.
fn waiter(number: u8, until_ms: Option<u64>) -> Waiter {
    let sender = Sender::Client(Origin::Caller(Caller { link: number.into(), id: 0 }), at_ms(DEADLINE_MS));
    Waiter::new(sender, until_ms.map(at_ms), |frame| frame.extend_from_slice(&[number]))
}

fn numbers(waiters: impl IntoIterator<Item = Waiter>) -> Vec<u8> {
    waiters.into_iter().map(|waiter| waiter.frame[0]).collect()
}

#[track_caller]
fn assert_empty(queue: &WaitQueue) {
    assert_eq!([queue.for_locks(), queue.for_loads(), queue.for_pulls()], [Usage::default(); 3]);
    assert!(queue.waiters.is_empty() && queue.next_due().is_none());
}

#[test]
fn each_reason_of_a_key_keeps_its_own_order_and_memory() {
    let mut queue = WaitQueue::default();
    for (number, place) in (0..).zip([LOCKED, COLD, PULLED, COLD, LOCKED, LOCKED]) {
        queue.push(place, waiter(number, (place != PULLED).then_some(40)));
    }
    assert_eq!(queue.for_locks(), Usage { count: 3, bytes: 3 * (WAITER_BYTES + 1) });
    assert_eq!((queue.for_loads().count, queue.for_pulls().count, queue.frame_bytes()), (2, 1, 6));
    assert_eq!(numbers(queue.take_all(LOCKED)), [0, 4, 5]);
    assert!(!queue.has_waiters(LOCKED) && queue.has_waiters(COLD));
    assert_eq!(numbers(queue.take_all(COLD)), [1, 3]);
    assert_eq!(numbers(queue.take_first(PULLED)), [2]);
    assert_empty(&queue);
}

#[test]
fn a_waiter_at_a_lock_is_overdue_alone() {
    let mut queue = WaitQueue::default();
    queue.push(LOCKED, waiter(1, Some(100)));
    queue.push(LOCKED, waiter(2, Some(40)));
    assert_eq!((queue.next_due(), queue.first_overdue(Reason::Lock, at_ms(39))), (Some(at_ms(40)), None));
    assert_eq!(queue.first_overdue(Reason::Load, at_ms(40)), None);
    assert_eq!(queue.first_overdue(Reason::Lock, at_ms(40)), Some(LOCKED.0));
    assert_eq!(numbers(queue.take_overdue(LOCKED, at_ms(40))), [2]);
    assert_eq!(queue.next_due(), Some(at_ms(100)));
}

#[test]
fn a_waiter_for_a_load_waits_as_long_as_those_before_it_or_until_its_deadline() {
    let mut queue = WaitQueue::default();
    queue.push(COLD, waiter(1, Some(200)));
    queue.push(COLD, waiter(2, Some(40)));
    assert_eq!(queue.next_due(), Some(at_ms(200)));
    queue.push(COLD, Waiter { sender: Sender::Client(Origin::Nobody, at_ms(10)), ..waiter(3, Some(10)) });
    assert_eq!(queue.next_due(), Some(at_ms(10)));
    assert_eq!(numbers(queue.take_all(COLD)), [1, 2, 3]);
    assert_empty(&queue);
}

#[test]
fn a_resumed_waiter_keeps_its_time_only_at_its_own_place() {
    let mut queue = WaitQueue::default();
    queue.set_resumed(Some((LOCKED, Some(at_ms(100)))));
    assert_eq!((queue.kept_limit(LOCKED), queue.kept_limit(COLD)), (Some(at_ms(100)), None));
}

#[test]
fn a_write_that_needs_another_pull_stays_the_first() {
    let mut queue = WaitQueue::default();
    [1, 2].into_iter().for_each(|number| queue.push(PULLED, waiter(number, None)));
    let first = queue.take_first(PULLED).unwrap();
    queue.set_resumed(Some((PULLED, None)));
    queue.push(PULLED, first);
    queue.set_resumed(None);
    queue.push(PULLED, waiter(3, None));
    assert_eq!(numbers(queue.take_all(PULLED)), [1, 2, 3]);
}

#[test]
fn one_waiter_for_a_load_fits_whatever_its_size() {
    let (mut queue, memory) = (WaitQueue::default(), 64);
    assert!(queue.has_room(COLD.1, &waiter(1, Some(40)), memory));
    queue.push(COLD, waiter(1, Some(40)));
    assert!(!queue.has_room(COLD.1, &waiter(2, Some(40)), memory));
    assert!(!queue.has_room(PULLED.1, &waiter(2, None), memory));
}

#[test]
fn the_requests_of_a_closed_link_are_dropped_at_locks_and_get_no_reply_elsewhere() {
    let mut queue = WaitQueue::default();
    [1, 2, 1].into_iter().for_each(|number| queue.push(LOCKED, waiter(number, Some(40))));
    queue.push(COLD, waiter(1, Some(200)));
    queue.on_caller_lost(1);
    assert_eq!(queue.next_due(), Some(at_ms(40)), "the waiter of the other link has the same limit");
    assert!(queue.has_clients());
    assert_eq!(numbers(queue.take_all(LOCKED)), [2]);
    assert!(!queue.has_clients());
    assert_eq!(queue.take_all(COLD)[0].sender, Sender::Client(Origin::Nobody, at_ms(DEADLINE_MS)));
    assert_empty(&queue);
}
