//! The timers of requests in flight: hedges, soft timeouts and timeouts.
//!
//! At a soft timeout a request turns to other nodes and keeps running. At its timeout it ends.
//!
//! A request has one timer at a time. It shares the first with its batch, and gets the next only if it is still in
//! flight then. Its timers begin again while its value moves (`flow`).

use crate::limits;
use crate::origin::OperationId;
use crate::time::Mono;
use crate::timers::{DelayQueue, OddQueue};
use std::time::Duration;

/// Bytes of a timer in a heap that is a quarter full. A request with its first timer reserves them for the next.
const BYTES: u64 = 160;
/// Bytes of a place in a FIFO queue, which may outlast its request.
const QUEUED_BYTES: u64 = 24;
/// Bytes of a write's timer. A conditional write reserves them with its read, because it cannot request memory between
/// the phases.
pub(super) const WRITE_BYTES: u64 = BYTES + QUEUED_BYTES;
/// Bytes of the timers of any admitted request: a read, and the write that may follow it.
pub(super) const REQUEST_BYTES: u64 = 2 * WRITE_BYTES;

/// A timer that fires this late shows that the process was paused.
const LATE: Duration = Duration::from_millis(30);

/// The kind of a timer that fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKind {
    /// A read may ask one more owner.
    Hedge,
    /// Some nodes that the request asked are silent.
    SoftTimeout,
    /// Its timeout or deadline has passed.
    Timeout,
}

/// The timer of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) kind: TimerKind,
    pub(super) id: OperationId,
    is_read: bool,
    /// When the request got its first timer.
    added: Mono,
}

/// All timers of a shard's requests.
#[derive(Debug)]
pub(super) struct RequestTimers {
    hedges: DelayQueue<OperationId>,
    write_soft_timeouts: DelayQueue<OperationId>,
    others: OddQueue<Timer>,
    /// The number of requests in flight that have a timer in a FIFO queue.
    queued: usize,
    /// When a timer last fired `LATE`.
    late_at: Mono,
}

impl RequestTimers {
    pub(super) fn new() -> Self {
        Self {
            hedges: DelayQueue::new(limits::HEDGE_AFTER_MIN),
            write_soft_timeouts: DelayQueue::new(limits::WRITE_SOFT_TIMEOUT),
            others: OddQueue::default(),
            queued: 0,
            late_at: Mono::default(),
        }
    }

    /// Starts the timer of a new request. Also drops the timers of requests for which `is_over` is true. Returns
    /// whether it is in a FIFO queue; `leave_queue` must then follow when it fires or the request ends.
    #[inline]
    pub(super) fn add(
        &mut self,
        now: Mono,
        id: OperationId,
        is_read: bool,
        deadline: Mono,
        is_over: impl Fn(OperationId) -> bool,
    ) -> bool {
        let first = if is_read { &mut self.hedges } else { &mut self.write_soft_timeouts };
        let is_queued = first.push(now, id, deadline, is_over);
        if is_queued {
            self.queued += 1;
        } else {
            self.others.push(deadline, Timer { kind: TimerKind::Timeout, id, is_read, added: now });
        }
        is_queued
    }

    /// Frees the reserve of a request for its next timer.
    #[inline]
    pub(super) fn leave_queue(&mut self) {
        self.queued -= 1;
    }

    /// Starts the timer that follows `fired`. A soft timeout follows another only if it `repeats`.
    pub(super) fn add_next(&mut self, now: Mono, fired: Timer, deadline: Mono, repeats: bool) {
        let (soft_timeout, timeout) = match fired.is_read {
            true => (limits::READ_SOFT_TIMEOUT, limits::READ_TIMEOUT),
            false => (limits::WRITE_SOFT_TIMEOUT, limits::WRITE_TIMEOUT),
        };
        let soft = match fired.kind {
            TimerKind::Hedge => Some(fired.added + soft_timeout),
            TimerKind::SoftTimeout => repeats.then(|| now + soft_timeout),
            TimerKind::Timeout => return,
        };
        let end = deadline.min(fired.added + timeout);
        let (due, kind) =
            soft.filter(|at| *at <= end).map_or((end, TimerKind::Timeout), |at| (at, TimerKind::SoftTimeout));
        self.others.push(due, Timer { kind, ..fired });
    }

    /// Starts the timers of the request of `fired` again, from a soft timeout.
    pub(super) fn restart(&mut self, now: Mono, fired: Timer, deadline: Mono) {
        self.add_next(now, Timer { kind: TimerKind::SoftTimeout, added: now, ..fired }, deadline, true);
    }

    /// Takes the next timer that is due. Sets the hedge delay of later reads to `hedge_after`.
    pub(super) fn pop(&mut self, now: Mono, hedge_after: Duration) -> Option<Timer> {
        if self.is_late(now) {
            self.late_at = now;
        }
        if let Some((id, added)) = self.hedges.pop(now) {
            return Some(Timer { kind: TimerKind::Hedge, id, is_read: true, added });
        }
        self.hedges.set_delay(hedge_after);
        match self.write_soft_timeouts.pop(now) {
            Some((id, added)) => Some(Timer { kind: TimerKind::SoftTimeout, id, is_read: false, added }),
            None => self.others.pop(now),
        }
    }

    /// The writes before their first soft timeout that began `age` ago or earlier. Some may have ended.
    pub(super) fn writes_older_than(&self, now: Mono, age: Duration) -> Vec<OperationId> {
        self.write_soft_timeouts.older_than(now, age).collect()
    }

    fn is_late(&self, now: Mono) -> bool {
        self.next().is_some_and(|due| due + LATE <= now)
    }

    /// Whether a timer has fired late after `since`, or is about to.
    pub(super) fn was_late_since(&self, since: Mono, now: Mono) -> bool {
        self.late_at > since || self.is_late(now)
    }

    /// When the next timer is due.
    #[inline]
    pub(super) fn next(&self) -> Option<Mono> {
        [self.hedges.next_due(), self.write_soft_timeouts.next_due(), self.others.next_due()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Bytes that the timers take.
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        let places = self.hedges.len() + self.write_soft_timeouts.len();
        QUEUED_BYTES * places as u64 + BYTES * (self.queued + self.others.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::TimerKind::{Hedge, SoftTimeout, Timeout};
    use super::*;

    /// The timers of a request that only its timeout ends, by millisecond.
    fn run(is_read: bool, deadline_ms: u64, repeats: bool) -> Vec<(u64, TimerKind)> {
        let (mut timers, mut seen, deadline) = (RequestTimers::new(), Vec::new(), Mono(deadline_ms * 1_000_000));
        let mut is_queued = timers.add(Mono(0), OperationId(1), is_read, deadline, |_| false);
        while let Some(now) = timers.next() {
            assert!((BYTES..=WRITE_BYTES).contains(&timers.bytes()));
            if std::mem::take(&mut is_queued) {
                timers.leave_queue();
            }
            let timer = timers.pop(now, limits::HEDGE_AFTER_MIN).unwrap();
            seen.push((now.millis(), timer.kind));
            timers.add_next(now, timer, deadline, repeats);
        }
        seen
    }

    fn millis(time: Duration) -> u64 {
        u64::try_from(time.as_millis()).unwrap()
    }

    #[test]
    fn a_read_is_hedged_then_impatient_and_ends_at_its_own_deadline_if_that_is_earlier() {
        let (hedge, soft) = (millis(limits::HEDGE_AFTER_MIN), millis(limits::READ_SOFT_TIMEOUT));
        let begins = [(hedge, Hedge), (soft, SoftTimeout)];
        assert_eq!(run(true, 9_000, false), [begins[0], begins[1], (millis(limits::READ_TIMEOUT), Timeout)]);
        assert_eq!(run(true, soft + 1, true), [begins[0], begins[1], (soft + 1, Timeout)]);
        assert_eq!(run(true, hedge + 1, true), [begins[0], (hedge + 1, Timeout)]);
    }

    #[test]
    fn the_soft_timeout_of_a_write_repeats_until_its_deadline() {
        let soft = millis(limits::WRITE_SOFT_TIMEOUT);
        assert_eq!(
            run(false, 2 * soft + 1, true),
            [(soft, SoftTimeout), (2 * soft, SoftTimeout), (2 * soft + 1, Timeout)]
        );
        assert_eq!(run(false, 9_000, false), [(soft, SoftTimeout), (millis(limits::WRITE_TIMEOUT), Timeout)]);
        assert_eq!(run(false, 1, true), [(1, Timeout)]);
    }
}
