//! The deadlines of an endpoint's connections, behind one timer of the runtime.
//!
//! Nearly every packet moves a deadline, mostly to a later time. Such a move only changes a table. The heap learns of
//! it when the old entry comes to its top.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::Sleep;

/// A timer that is set too early costs a wake-up, and setting it again may cost a system call. So a quiet endpoint
/// postpones it, and a busy one does not: the timer moves to a later deadline at most 4 times in 50 ms.
const POSTPONEMENTS_MAX: u8 = 4;
const POSTPONEMENTS_WITHIN: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Default)]
struct Entry {
    deadline: Option<Instant>,
    /// Its valid item in the heap. It is not after `deadline`.
    listed: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Timers {
    /// By connection.
    entries: Vec<Entry>,
    heap: BinaryHeap<Reverse<(Instant, usize)>>,
    timer: Option<Pin<Box<Sleep>>>,
    /// The first of the recent postponements, and their number.
    postponed: Option<(Instant, u8)>,
}

impl Timers {
    pub(super) fn set(&mut self, index: usize, deadline: Option<Instant>) {
        if self.entries.len() <= index {
            self.entries.resize(index + 1, Entry::default());
        }
        let entry = &mut self.entries[index];
        entry.deadline = deadline;
        if let Some(at) = deadline.filter(|at| entry.listed.is_none_or(|listed| *at < listed)) {
            entry.listed = Some(at);
            self.heap.push(Reverse((at, index)));
        }
        // Invalid items leave only at the top, and a busy link makes one for each exchange.
        if self.heap.len() > 2 * self.entries.len() + 64 {
            let listed = self.entries.iter().enumerate().filter_map(|(index, entry)| Some((entry.listed?, index)));
            self.heap = listed.map(Reverse).collect();
        }
    }

    /// The earliest deadline, and its connection.
    fn first(&mut self) -> Option<(Instant, usize)> {
        loop {
            let Reverse((at, index)) = *self.heap.peek()?;
            let Entry { deadline, listed } = self.entries[index];
            if (deadline, listed) == (Some(at), Some(at)) {
                return Some((at, index));
            }
            self.heap.pop();
            if listed == Some(at) {
                self.entries[index].listed = None;
                self.set(index, deadline);
            }
        }
    }

    /// Removes a deadline that has passed, and returns its connection.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<usize> {
        let (_, index) = self.first().filter(|(at, _)| *at <= now)?;
        self.entries[index].deadline = None;
        Some(index)
    }

    /// Sets the timer for the earliest deadline. `Ready`: that has passed.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<()> {
        let Some((next, _)) = self.first() else {
            self.timer = None;
            return Poll::Pending;
        };
        let armed = self.timer.as_ref().filter(|timer| !timer.is_elapsed()).map(|timer| timer.deadline().into_std());
        let is_early = |armed: Instant| armed + Duration::from_millis(1) < next;
        // `Sleep::reset` to a later time still wakes the runtime at the old deadline, so this makes a new `Sleep`.
        let is_kept = armed.is_some_and(|armed| armed <= next && !(is_early(armed) && self.may_postpone(now)));
        let timer = match &mut self.timer {
            Some(timer) if is_kept => timer,
            timer => timer.insert(Box::pin(tokio::time::sleep_until(next.into()))),
        };
        timer.as_mut().poll(context)
    }

    fn may_postpone(&mut self, now: Instant) -> bool {
        self.postponed.take_if(|(first, _)| now - *first >= POSTPONEMENTS_WITHIN);
        let (_, count) = self.postponed.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= POSTPONEMENTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::rng::Rng;

    #[test]
    fn each_connection_expires_at_its_last_deadline_and_the_heap_stays_small() {
        let (mut timers, mut rng, mut now) = (Timers::default(), Rng::new(1), Instant::now());
        let mut expected: [Option<Instant>; 8] = [None; 8];
        for _ in 0..20_000 {
            let index = usize::try_from(rng.below(8)).unwrap();
            let ahead = [None, Some(rng.below(20)), Some(8_000)][usize::try_from(rng.below(3)).unwrap()];
            expected[index] = ahead.map(|ms| now + Duration::from_millis(ms));
            timers.set(index, expected[index]);
            now += Duration::from_millis(rng.below(2));
            while let Some(index) = timers.pop_expired(now) {
                assert!(expected[index].take().is_some_and(|at| at <= now));
            }
            assert!(expected.iter().flatten().all(|at| *at > now));
            assert!(timers.heap.len() <= 80);
        }
    }
}
