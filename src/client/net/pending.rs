//! The pending requests of one link: a slab, indexed by the request id that each frame carries.
//!
//! Invariants:
//! - An id names a slot and its generation, so a late response never reaches the slot's next request.
//! - A slot becomes free only when its caller takes the outcome or is dropped. `occupied` counts the other slots.
//!
//! The slab has no clock and no lock. Times are milliseconds on the client's clock, and the connection holds the lock.

use bytes::Bytes;
use meshwork_core::{
    time::Wall,
    value::Version,
    wire::{QuorumInfo, Status, control::ControlReply},
};
use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

/// Names a request on its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(pub(crate) u64);

impl RequestId {
    fn new(generation: u32, index: usize) -> Self {
        Self(u64::from(generation) << 32 | index as u64)
    }

    fn index(self) -> usize {
        (self.0 & 0xffff_ffff) as usize
    }

    fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// A node's response to a request.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: Status,
    pub(crate) maybe_applied: bool,
    pub(crate) worth: QuorumInfo,
    pub(crate) body: Body,
}

impl Response {
    /// Whether the status is no error. A miss and an unmet condition are none.
    #[inline]
    pub(crate) fn is_success(&self) -> bool {
        matches!(self.status, Status::Ok | Status::NotFound | Status::Conflict)
    }
}

/// The body of a response.
#[derive(Debug)]
pub(crate) enum Body {
    Empty,
    Value { version: Version, expires_at: Option<Wall>, value: Bytes },
    Written { version: Version },
    Text(Box<str>),
    Control(Box<ControlReply>),
}

/// Why there is no answer on this link.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The link has connected. The caller submits the request again.
    LinkUp,
    /// The attempt timed out.
    Late { sent: bool },
    /// The link was lost, or could not be made.
    Lost { sent: bool, why: Arc<crate::Error> },
    /// The node does not know this message.
    Unsupported,
}

impl Failure {
    /// Whether the request never left, because there was no link, or reached a node that had already stopped.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self, Self::Late { sent: false } | Self::Lost { sent: false, .. })
    }
}

/// How an attempt ended.
pub(crate) type Outcome = Result<Response, Failure>;

#[derive(Debug)]
enum State {
    Free,
    /// Not encoded: there is no link yet.
    Parked(Waker),
    /// In the send buffer, or on its way.
    Waiting(Waker),
    Done(Outcome),
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    /// The deadline of its call.
    deadline: u64,
    /// Its response is awaited until then, also after its timeout, unless the node is silent.
    reply_by: u64,
    state: State,
}

/// Never due.
const NEVER: u64 = u64::MAX;

/// The slab.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    slots: Vec<Slot>,
    /// The timeout of each slot, or `NEVER`. It is a separate array, because the sweep reads nothing else.
    due: Vec<u64>,
    free: Vec<u32>,
    /// Outcomes that their callers have not taken yet.
    done: usize,
}

impl PendingRequests {
    /// Slots that are not free.
    #[inline]
    pub(crate) fn occupied(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether some callers were woken, and have not taken their outcomes yet.
    pub(crate) fn has_outcomes(&self) -> bool {
        self.done > 0
    }

    #[inline]
    fn insert(&mut self, state: State, due: u64) -> RequestId {
        let index = match self.free.pop() {
            Some(index) => index as usize,
            None => {
                self.slots.push(Slot { generation: 0, deadline: NEVER, reply_by: 0, state: State::Free });
                self.due.push(NEVER);
                self.slots.len() - 1
            }
        };
        let slot = &mut self.slots[index];
        (slot.state, slot.deadline, slot.reply_by) = (state, due, 0);
        self.due[index] = due;
        RequestId::new(slot.generation, index)
    }

    /// Adds a request that waits for the link.
    pub(crate) fn park(&mut self, waker: Waker, due: u64) -> RequestId {
        self.insert(State::Parked(waker), due)
    }

    /// Adds a request that is about to be encoded with the returned id.
    #[inline]
    pub(crate) fn wait(&mut self, waker: Waker, due: u64) -> RequestId {
        self.insert(State::Waiting(waker), due)
    }

    /// Lets `postpone` keep a request until `deadline`.
    #[inline]
    pub(crate) fn set_deadline(&mut self, request_id: RequestId, deadline: u64) {
        self.slots[request_id.index()].deadline = deadline;
    }

    /// Lets `sweep` keep a request that was sent until `reply_by`.
    #[inline]
    pub(crate) fn set_reply_by(&mut self, request_id: RequestId, reply_by: u64) {
        self.slots[request_id.index()].reply_by = reply_by;
    }

    /// No request that was sent times out before `until`, unless its deadline is earlier.
    pub(crate) fn postpone(&mut self, until: u64) {
        for (slot, due) in self.slots.iter().zip(&mut self.due).filter(|(it, _)| matches!(it.state, State::Waiting(_)))
        {
            *due = (*due).max(until.min(slot.deadline));
        }
    }

    /// Polls for the request's outcome, and frees the slot when it is ready. The id must still be valid.
    #[inline(always)] // An outcome is large: each function that it passes copies it.
    pub(crate) fn poll(&mut self, request_id: RequestId, context: &mut Context<'_>) -> Poll<Outcome> {
        let index = request_id.index();
        let slot = &mut self.slots[index];
        assert_eq!(slot.generation, request_id.generation(), "a ticket is good until its outcome is taken");
        match &mut slot.state {
            State::Parked(waker) | State::Waiting(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            State::Done(_) => {
                let State::Done(outcome) = std::mem::replace(&mut slot.state, State::Free) else {
                    unreachable!("matched above")
                };
                slot.generation = slot.generation.wrapping_add(1);
                self.done -= 1;
                self.free.push(index as u32);
                Poll::Ready(outcome)
            }
            State::Free => unreachable!("a ticket's slot is not free before its outcome is taken"),
        }
    }

    /// Frees the slot at once. A later response is discarded.
    pub(crate) fn abandon(&mut self, request_id: RequestId) {
        let index = request_id.index();
        let slot = &mut self.slots[index];
        assert_eq!(slot.generation, request_id.generation(), "a ticket is good until its outcome is taken");
        slot.generation = slot.generation.wrapping_add(1);
        self.done -= usize::from(matches!(slot.state, State::Done(_)));
        slot.state = State::Free;
        self.due[index] = NEVER;
        self.free.push(index as u32);
    }

    /// Whether a caller still waits for this response.
    #[inline]
    pub(crate) fn awaits(&self, request_id: RequestId) -> bool {
        self.slots
            .get(request_id.index())
            .is_some_and(|slot| slot.generation == request_id.generation() && matches!(slot.state, State::Waiting(_)))
    }

    /// Delivers an outcome, unless its caller is gone.
    #[inline(always)] // As `poll`.
    pub(crate) fn complete(&mut self, request_id: RequestId, outcome: Outcome, wakers: &mut Vec<Waker>) {
        if !self.awaits(request_id) {
            return;
        }
        self.finish(request_id.index(), outcome, wakers);
    }

    #[inline(always)] // As `poll`.
    fn finish(&mut self, index: usize, outcome: Outcome, wakers: &mut Vec<Waker>) {
        self.done += 1;
        self.due[index] = NEVER;
        match std::mem::replace(&mut self.slots[index].state, State::Done(outcome)) {
            State::Parked(waker) | State::Waiting(waker) => wakers.push(waker),
            State::Free | State::Done(_) => unreachable!("only what is awaited is finished"),
        }
    }

    fn finish_where(&mut self, wakers: &mut Vec<Waker>, outcome: impl Fn(&Slot, u64) -> Option<Outcome>) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            if !matches!(slot.state, State::Parked(_) | State::Waiting(_)) {
                continue;
            }
            if let Some(outcome) = outcome(slot, self.due[index]) {
                self.finish(index, outcome, wakers);
            }
        }
    }

    /// Wakes the parked requests, whose callers submit them again.
    pub(crate) fn release_parked(&mut self, wakers: &mut Vec<Waker>) {
        self.finish_where(wakers, |slot, _| matches!(slot.state, State::Parked(_)).then_some(Err(Failure::LinkUp)));
    }

    /// Fails all requests of a lost link. Each encoded request counts as sent, because it can leave before its flush. A
    /// QUIC link may send it with an earlier batch, and an embedded node gets a full buffer at once. With `none_ran`
    /// the node has said that it ran no unanswered request, so all count as unsent.
    pub(crate) fn lose(&mut self, why: &Arc<crate::Error>, none_ran: bool, wakers: &mut Vec<Waker>) {
        self.finish_where(wakers, |slot, _| {
            let sent = !none_ran && matches!(slot.state, State::Waiting(_));
            Some(Err(Failure::Lost { sent, why: why.clone() }))
        });
    }

    /// Times out the attempts that are due at `now`, and returns whether there were any. One with a later `reply_by` is
    /// kept until the node counts as silent.
    pub(crate) fn sweep(&mut self, now: u64, silent_at: impl FnOnce() -> u64, wakers: &mut Vec<Waker>) -> bool {
        if !self.due.iter().any(|due| *due <= now) {
            return false;
        }
        let (silent_at, done) = (silent_at(), self.done);
        for (slot, due) in self.slots.iter().zip(&mut self.due) {
            *due = (*due).max(silent_at.min(slot.reply_by));
        }
        self.finish_where(wakers, |slot, due| {
            (due <= now).then(|| Err(Failure::Late { sent: matches!(slot.state, State::Waiting(_)) }))
        });
        self.done > done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: Status) -> Outcome {
        Ok(Response { status, maybe_applied: false, worth: QuorumInfo::default(), body: Body::Empty })
    }

    fn poll(slots: &mut PendingRequests, request_id: RequestId) -> Poll<Outcome> {
        slots.poll(request_id, &mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn an_answer_that_comes_late_does_not_reach_the_next_tenant_of_the_slot() {
        let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
        let first = slots.wait(Waker::noop().clone(), 100);
        slots.abandon(first);
        let second = slots.wait(Waker::noop().clone(), 100);
        assert_eq!(second.index(), first.index(), "the slot is used again");
        slots.complete(first, answer(Status::Ok), &mut wakers);
        assert!(poll(&mut slots, second).is_pending());
        slots.complete(second, answer(Status::NotFound), &mut wakers);
        assert_eq!(wakers.len(), 1);
        let Poll::Ready(Ok(answer)) = poll(&mut slots, second) else { panic!("it was answered") };
        assert_eq!(answer.status, Status::NotFound);
        assert_eq!(slots.occupied(), 0);
    }

    #[test]
    fn outcomes_count_until_they_are_taken_or_abandoned() {
        let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
        let [taken, dropped, unanswered] = [(); 3].map(|()| slots.wait(Waker::noop().clone(), 100));
        slots.abandon(unanswered);
        assert!(!slots.has_outcomes());
        slots.complete(taken, answer(Status::Ok), &mut wakers);
        slots.sweep(100, || NEVER, &mut wakers);
        assert!(poll(&mut slots, taken).is_ready() && slots.has_outcomes());
        slots.abandon(dropped);
        assert!(!slots.has_outcomes());
    }

    #[test]
    fn a_hostile_id_finds_nobody() {
        let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
        for id in [0, 1, u64::MAX, 1 << 32] {
            slots.complete(RequestId(id), answer(Status::Ok), &mut wakers);
        }
        assert!(wakers.is_empty());
    }

    #[test]
    fn only_encoded_requests_count_as_sent_when_a_link_is_lost() {
        let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
        let parked = slots.park(Waker::noop().clone(), 100);
        let written = slots.wait(Waker::noop().clone(), 100);
        slots.lose(&Arc::new(crate::Error::new(crate::ErrorKind::Connect, "gone")), false, &mut wakers);
        for (request_id, expected) in [(parked, false), (written, true)] {
            let Poll::Ready(Err(Failure::Lost { sent, .. })) = poll(&mut slots, request_id) else {
                panic!("it was lost")
            };
            assert_eq!(sent, expected);
        }
    }

    #[test]
    fn attempts_end_when_they_are_due_and_not_before() {
        let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
        let soon = slots.wait(Waker::noop().clone(), 10);
        let later = slots.wait(Waker::noop().clone(), 20);
        assert!(!slots.sweep(9, || NEVER, &mut wakers));
        assert!(slots.sweep(10, || NEVER, &mut wakers));
        assert!(matches!(poll(&mut slots, soon), Poll::Ready(Err(Failure::Late { sent: true }))));
        assert!(poll(&mut slots, later).is_pending());
    }

    #[test]
    fn a_request_with_a_later_reply_time_waits_until_that_or_until_its_node_is_silent() {
        for (silent_at, ends_at) in [(5, 10), (20, 20), (NEVER, 30)] {
            let (mut slots, mut wakers) = (PendingRequests::default(), Vec::new());
            let request_id = slots.wait(Waker::noop().clone(), 10);
            slots.set_reply_by(request_id, 30);
            assert_eq!((0..40).find(|now| slots.sweep(*now, || silent_at, &mut wakers)), Some(ends_at));
        }
    }
}
