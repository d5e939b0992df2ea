//! The one queue of the frames that wait at a key: for a lock, a cold value, or the pull of a large collection.
//!
//! The mechanism behind a reason decides when the wait ends. The queue keeps the frames, their order, their time limits
//! and their memory.
//!
//! Invariants:
//! - The waiters of one key and reason leave in their order of arrival.
//! - A waiter that is resumed and must wait again for the same reason keeps its time limit.

use super::locks::Class;
use crate::id::{KeyHash, NamespaceId};
use crate::origin::{Origin, Sender};
use crate::time::Mono;
use bytes::BytesMut;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The memory of a waiter beside its frame.
const WAITER_BYTES: u64 = 192;
/// The most requests that wait for loads.
const LOAD_WAITERS_MAX: usize = 4_096;
/// Waiters for loads may take 1/`LOAD_SHARE` of the memory. One is allowed whatever its size.
const LOAD_SHARE: u64 = 32;
/// Waiters for pulls may take 1/`PULL_SHARE` of the memory. Later writes need another pull.
const PULL_SHARE: u64 = 16;

/// What a frame waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Lock,
    Load,
    Pull(NamespaceId),
}

/// A key, and what its waiters wait for.
pub(crate) type Place = (KeyHash, Reason);

/// A request or a message that waits.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) sender: Sender,
    pub(crate) frame: Box<[u8]>,
    /// When it has waited its longest time. A pull has its own time limits, so its waiters have none.
    pub(crate) until: Option<Mono>,
    /// Its rank at the end of a lock.
    pub(crate) class: Class,
}

impl Waiter {
    pub(crate) fn new(sender: Sender, until: Option<Mono>, encode: impl FnOnce(&mut BytesMut)) -> Self {
        let mut frame = BytesMut::new();
        encode(&mut frame);
        Self { sender, frame: Vec::from(frame).into(), until, class: Class::Plain }
    }

    pub(crate) fn bytes(&self) -> u64 {
        WAITER_BYTES + self.frame.len() as u64
    }

    /// When it resumes at the latest. A client's deadline also ends the wait behind other requests.
    fn limit(&self) -> Option<Mono> {
        self.until.map(|until| match self.sender {
            Sender::Client(_, deadline) => until.min(deadline),
            Sender::Peer(_) => until,
        })
    }

    fn is_of_link(&self, link: u64) -> bool {
        matches!(self.sender, Sender::Client(origin, _) if origin.is_of_link(link))
    }
}

/// The number and the memory of the waiters for one kind of reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) count: usize,
    pub(crate) bytes: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    waiters: BTreeMap<Place, VecDeque<Waiter>>,
    limits: BTreeSet<(Mono, Place)>,
    for_locks: Usage,
    for_loads: Usage,
    for_pulls: Usage,
    /// The place and the time limit of the waiter that is being resumed.
    resumed: Option<(Place, Option<Mono>)>,
}

impl WaitQueue {
    #[inline]
    pub(crate) fn for_locks(&self) -> Usage {
        self.for_locks
    }

    #[inline]
    pub(crate) fn for_loads(&self) -> Usage {
        self.for_loads
    }

    #[inline]
    pub(crate) fn for_pulls(&self) -> Usage {
        self.for_pulls
    }

    fn usage(&mut self, reason: Reason) -> &mut Usage {
        match reason {
            Reason::Lock => &mut self.for_locks,
            Reason::Load => &mut self.for_loads,
            Reason::Pull(_) => &mut self.for_pulls,
        }
    }

    /// A recount of the frames that the bytes of all reasons must cover.
    pub(crate) fn frame_bytes(&self) -> u64 {
        self.waiters.values().flatten().map(|waiter| waiter.frame.len() as u64).sum()
    }

    #[inline]
    pub(crate) fn has_waiters(&self, place: Place) -> bool {
        !self.waiters.is_empty() && self.waiters.contains_key(&place)
    }

    /// Whether a request waits that someone wants a reply to.
    pub(crate) fn has_clients(&self) -> bool {
        let is_wanted =
            |waiter: &Waiter| matches!(waiter.sender, Sender::Client(origin, _) if origin != Origin::Nobody);
        self.waiters.values().flatten().any(is_wanted)
    }

    /// Whether the waiters of `reason` stay within their share of a shard's `memory` with one more.
    pub(super) fn has_room(&self, reason: Reason, waiter: &Waiter, memory: u64) -> bool {
        match reason {
            Reason::Lock => true,
            Reason::Load => {
                let Usage { count, bytes } = self.for_loads;
                count == 0 || count < LOAD_WAITERS_MAX && bytes + waiter.bytes() <= memory / LOAD_SHARE
            }
            Reason::Pull(_) => self.for_pulls.bytes + waiter.bytes() <= memory / PULL_SHARE,
        }
    }

    /// Queues a waiter. For a load it waits as long as those before it, or until its deadline. A write that waits for
    /// a pull again returns to the front, because the later writes build on it.
    pub(super) fn push(&mut self, place: Place, mut waiter: Waiter) {
        let usage = self.usage(place.1);
        (usage.count, usage.bytes) = (usage.count + 1, usage.bytes + waiter.bytes());
        let is_first = matches!(place.1, Reason::Pull(_)) && self.is_resuming(place);
        let queue = self.waiters.entry(place).or_default();
        if let Some(last) = queue.back().filter(|_| place.1 == Reason::Load) {
            waiter.until = waiter.until.max(last.until);
        }
        self.limits.extend(waiter.limit().map(|limit| (limit, place)));
        if is_first { queue.push_front(waiter) } else { queue.push_back(waiter) }
    }

    /// Takes the first waiter. Use it only for pulls: it does not remove time limits.
    pub(crate) fn take_first(&mut self, place: Place) -> Option<Waiter> {
        let queue = self.waiters.get_mut(&place)?;
        let waiter = queue.pop_front()?;
        if queue.is_empty() {
            self.waiters.remove(&place);
        }
        self.discount(place.1, &waiter);
        Some(waiter)
    }

    /// Takes all waiters of a place.
    pub(crate) fn take_all(&mut self, place: Place) -> Vec<Waiter> {
        self.take_if(place, |_| true)
    }

    /// Takes the waiters that are due at `time`.
    pub(crate) fn take_overdue(&mut self, place: Place, time: Mono) -> Vec<Waiter> {
        self.take_if(place, |waiter| waiter.limit().is_some_and(|limit| limit <= time))
    }

    /// Takes some waiters of a place.
    pub(crate) fn take_if(&mut self, place: Place, is_taken: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let (taken, left): (Vec<_>, Vec<_>) = self.waiters.remove(&place).into_iter().flatten().partition(is_taken);
        let latest = taken.iter().filter_map(Waiter::limit).max();
        for waiter in &taken {
            self.discount(place.1, waiter);
            if let Some(limit) = waiter.limit() {
                self.limits.remove(&(limit, place));
            }
        }
        if !left.is_empty() {
            // Waiters with the same limit share its entry.
            let shared = left.iter().filter_map(Waiter::limit).filter(|limit| Some(*limit) <= latest);
            self.limits.extend(shared.map(|limit| (limit, place)));
            self.waiters.insert(place, left.into());
        }
        taken
    }

    fn discount(&mut self, reason: Reason, waiter: &Waiter) {
        let usage = self.usage(reason);
        (usage.count, usage.bytes) = (usage.count - 1, usage.bytes - waiter.bytes());
    }

    /// The earliest time limit.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.limits.first().map(|(limit, _)| *limit)
    }

    /// The first key at which a wait for `reason` is due at `time`.
    pub(crate) fn first_overdue(&self, reason: Reason, time: Mono) -> Option<KeyHash> {
        let mut overdue = self.limits.iter().take_while(|(limit, _)| *limit <= time);
        overdue.find_map(|(_, (hash, of))| (*of == reason).then_some(*hash))
    }

    /// Names the place and the time limit of the waiter that is being resumed.
    pub(crate) fn set_resumed(&mut self, resumed: Option<(Place, Option<Mono>)>) {
        self.resumed = resumed;
    }

    /// Whether the current frame has waited at this place.
    pub(crate) fn is_resuming(&self, place: Place) -> bool {
        self.resumed.is_some_and(|(at, _)| at == place)
    }

    /// The time limit with which the current frame has waited at any place.
    pub(super) fn resumed_limit(&self) -> Option<Mono> {
        self.resumed?.1
    }

    /// The time limit with which the current frame has waited at this place.
    pub(super) fn kept_limit(&self, place: Place) -> Option<Mono> {
        self.resumed.filter(|(at, _)| *at == place)?.1
    }

    /// A client's link has closed. Its requests at locks are dropped: they could take a lock and never release it.
    /// The others still run, without a reply.
    pub(crate) fn on_caller_lost(&mut self, link: u64) {
        let is_hit = |place: &Place, queue: &VecDeque<Waiter>| {
            place.1 == Reason::Lock && queue.iter().any(|waiter| waiter.is_of_link(link))
        };
        let locked: Vec<Place> = self.waiters.iter().filter(|(at, queue)| is_hit(at, queue)).map(|it| *it.0).collect();
        for place in locked {
            self.take_if(place, |waiter| waiter.is_of_link(link));
        }
        for waiter in self.waiters.values_mut().flatten().filter(|waiter| waiter.is_of_link(link)) {
            if let Sender::Client(origin, _) = &mut waiter.sender {
                *origin = Origin::Nobody;
            }
        }
    }
}

#[cfg(test)]
mod tests;
