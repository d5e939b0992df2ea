//! The timers of requests in flight: hedges, soft timeouts and timeouts.
//!
//! At a soft timeout a request turns to other nodes and keeps running. At its timeout it ends.

use crate::limits;
use crate::origin::OperationId;
use crate::time::Mono;
use crate::timers::{DelayQueue, OddQueue};
use std::time::Duration;

/// Bytes of one timer. A timer in the `OddQueue` takes four times as much.
const BYTES: u64 = 24;
/// Bytes of a write's timers. A conditional write reserves them with its read, because it cannot request memory between
/// the phases.
pub(super) const WRITE_BYTES: u64 = 6 * BYTES;
/// Bytes of the timers of any admitted request: a read, and the write that may follow it.
pub(super) const REQUEST_BYTES: u64 = 7 * BYTES + WRITE_BYTES;

/// The kind of a timer that fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimerKind {
    /// A read may ask one more owner.
    Hedge,
    /// Some nodes that the request asked are silent.
    SoftTimeout,
    /// Its timeout or deadline has passed.
    Timeout,
}

/// All timers of a shard's requests.
#[derive(Debug)]
pub(super) struct RequestTimers {
    hedges: DelayQueue<OperationId>,
    read_soft_timeout: DelayQueue<OperationId>,
    write_soft_timeout: DelayQueue<OperationId>,
    read_timeout: DelayQueue<OperationId>,
    write_timeout: DelayQueue<OperationId>,
    /// Requests with a deadline before the timeout.
    own_deadline: OddQueue<OperationId>,
}

impl RequestTimers {
    pub(super) fn new() -> Self {
        Self {
            hedges: DelayQueue::new(limits::HEDGE_AFTER_MIN),
            read_soft_timeout: DelayQueue::new(limits::READ_SOFT_TIMEOUT),
            write_soft_timeout: DelayQueue::new(limits::WRITE_SOFT_TIMEOUT),
            read_timeout: DelayQueue::new(limits::READ_TIMEOUT),
            write_timeout: DelayQueue::new(limits::WRITE_TIMEOUT),
            own_deadline: OddQueue::default(),
        }
    }

    /// Starts the timers of a new request. Also drops the timers of requests for which `is_over` is true.
    pub(super) fn add(
        &mut self,
        now: Mono,
        id: OperationId,
        is_read: bool,
        deadline: Mono,
        is_over: impl Fn(OperationId) -> bool,
    ) {
        let timeout = if is_read {
            self.hedges.push(now, id, &is_over);
            self.read_soft_timeout.push(now, id, &is_over);
            &mut self.read_timeout
        } else {
            self.write_soft_timeout.push(now, id, &is_over);
            &mut self.write_timeout
        };
        timeout.push(now, id, &is_over);
        if deadline < now + timeout.delay() {
            self.own_deadline.push(deadline, id);
        }
    }

    /// Restarts the soft timeout of a request.
    pub(super) fn add_soft_timeout(
        &mut self,
        now: Mono,
        id: OperationId,
        is_read: bool,
        is_over: impl Fn(OperationId) -> bool,
    ) {
        let soft_timeout = if is_read { &mut self.read_soft_timeout } else { &mut self.write_soft_timeout };
        soft_timeout.push(now, id, is_over);
    }

    /// Takes the next timer that is due, timeouts last. Sets the hedge delay of later reads to `hedge_after`.
    pub(super) fn pop(&mut self, now: Mono, hedge_after: Duration) -> Option<(TimerKind, OperationId)> {
        if let Some(id) = self.hedges.pop(now) {
            return Some((TimerKind::Hedge, id));
        }
        self.hedges.set_delay(hedge_after);
        if let Some(id) = self.read_soft_timeout.pop(now) {
            return Some((TimerKind::SoftTimeout, id));
        }
        if let Some(id) = self.write_soft_timeout.pop(now) {
            return Some((TimerKind::SoftTimeout, id));
        }
        let timeout = self.read_timeout.pop(now).or_else(|| self.write_timeout.pop(now));
        timeout.or_else(|| self.own_deadline.pop(now)).map(|id| (TimerKind::Timeout, id))
    }

    /// When the next timer is due.
    pub(super) fn next(&self) -> Option<Mono> {
        let queues =
            [&self.hedges, &self.read_soft_timeout, &self.write_soft_timeout, &self.read_timeout, &self.write_timeout];
        queues.into_iter().filter_map(DelayQueue::next_due).chain(self.own_deadline.next_due()).min()
    }

    /// Bytes that the timers take.
    pub(super) fn bytes(&self) -> u64 {
        let queues =
            [&self.hedges, &self.read_soft_timeout, &self.write_soft_timeout, &self.read_timeout, &self.write_timeout];
        let queued: usize = queues.into_iter().map(DelayQueue::len).sum();
        BYTES * (queued + 4 * self.own_deadline.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: OperationId = OperationId(1);

    /// All due times, by millisecond.
    fn run(times: &mut RequestTimers) -> Vec<(u64, TimerKind)> {
        let mut seen = Vec::new();
        for millis in 0..=1_000 {
            while let Some((due, _)) = times.pop(Mono(millis * 1_000_000), limits::HEDGE_AFTER_MIN) {
                seen.push((millis, due));
            }
        }
        assert_eq!((times.next(), times.bytes()), (None, 0));
        seen
    }

    #[test]
    fn a_read_is_hedged_then_impatient_and_ends_at_its_own_deadline_if_that_is_earlier() {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap();
        let (hedge, soft_timeout) = (millis(limits::HEDGE_AFTER_MIN), millis(limits::READ_SOFT_TIMEOUT));
        let timeout = millis(limits::READ_TIMEOUT);
        let ends = |own| {
            let mut times = RequestTimers::new();
            times.add(Mono(0), ID, true, Mono(own * 1_000_000), |_| false);
            assert_eq!(times.next(), Some(Mono(0) + limits::HEDGE_AFTER_MIN));
            run(&mut times)
        };
        let begins = [(hedge, TimerKind::Hedge), (soft_timeout, TimerKind::SoftTimeout)];
        assert_eq!(ends(timeout), [begins[0], begins[1], (timeout, TimerKind::Timeout)]);
        assert_eq!(
            ends(soft_timeout + 1),
            [begins[0], begins[1], (soft_timeout + 1, TimerKind::Timeout), (timeout, TimerKind::Timeout)]
        );
    }
}
