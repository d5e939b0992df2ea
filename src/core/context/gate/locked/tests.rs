//! The waiters at a lock: their order, and their longest time.

use super::{Class, EDIT_WAIT, KeyHash, PLAIN_WAIT, Reason, Sender};
use crate::config::ShardConfig;
use crate::context::Context;
use crate::origin::Origin;
use crate::transaction::tests::{at_ms, born};

const KEY: KeyHash = KeyHash(1);

/// The transaction `born(5)` holds `KEY` for 2 seconds.
fn locked() -> Context {
    let mut cx = Context::new(ShardConfig::alone(64 << 20));
    cx.now.mono = at_ms(0);
    cx.locks.lock(KEY, born(5), at_ms(2_000));
    cx
}

fn wait(cx: &mut Context, number: u8, class: Class) -> bool {
    let sender = Sender::Client(Origin::Nobody, at_ms(9_000));
    let longest = if class == Class::Plain { PLAIN_WAIT } else { EDIT_WAIT };
    cx.wait_for_end(KEY, (class, longest), sender, |frame| frame.extend_from_slice(&[number]))
}

#[test]
fn plain_requests_resume_first_then_edits_then_the_oldest_transaction() {
    let mut cx = locked();
    let classes = [Class::Lock(born(9)), Class::Edit, Class::Plain, Class::Lock(born(2)), Class::Edit, Class::Plain];
    assert!((0..).zip(classes).all(|(number, class)| wait(&mut cx, number, class)));
    assert!(cx.take_unlocked().is_none());
    cx.locks.unlock(KEY, born(5));
    let (_, waiters) = cx.take_unlocked().unwrap();
    assert_eq!(waiters.iter().map(|waiter| waiter.frame[0]).collect::<Vec<_>>(), [2, 5, 1, 4, 3, 0]);
}

#[test]
fn a_waiter_resumes_after_its_longest_wait_and_cannot_wait_again() {
    let mut cx = locked();
    assert!(wait(&mut cx, 1, Class::Plain) && wait(&mut cx, 2, Class::Edit));
    assert!(cx.take_overdue_at_lock().is_none());
    cx.now.mono = at_ms(40);
    let (_, waiters) = cx.take_overdue_at_lock().unwrap();
    assert_eq!((waiters.len(), waiters[0].frame[0], cx.waiters.next_due()), (1, 1, Some(at_ms(100))));
    cx.waiters.set_resumed(Some(((KEY, Reason::Lock), waiters[0].until)));
    assert!(!wait(&mut cx, 1, Class::Plain));
    cx.waiters.set_resumed(None);
    assert!(wait(&mut cx, 3, Class::Plain));
    assert_eq!(cx.waiters.next_due(), Some(at_ms(80)), "a new request waits its whole time");
}
