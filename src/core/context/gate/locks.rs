//! The locked keys of one shard, and the requests that wait for them. It sends nothing, and reads no entry.
//!
//! A key's deciding owner locks its own copy, and then the copies of the other owners. So every quorum meets a locked
//! copy, and the lock outlives one crash.
//!
//! Invariants:
//! - Every lock ends: by a release, or with its lease.
//! - Every waiter becomes ready: when its lock ends, or when it has waited its longest time.
//! - Plain requests go before edits, edits before locks, and older transactions before younger ones.

use crate::id::{KeyHash, NamespaceId, NodeId, TransactionId};
use crate::origin::{Origin, Sender};
use crate::tier::in_use::InUse;
use crate::time::Mono;
use crate::value::Version;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A plain request passes a lock after this time. It is below the soft timeout of a read, so no breaker opens.
const PLAIN_WAIT: Duration = Duration::from_millis(40);
/// An edit or a lock request is refused after this time. It is below the soft timeout of a forwarded write.
const EDIT_WAIT: Duration = Duration::from_millis(100);
/// Waiters become ready up to this much early, so that one pass over the locks serves many of them.
const TIMER_SLACK: Duration = Duration::from_millis(4);
/// The memory of a lock, and of a waiter beside its frame.
pub(crate) const LOCK_BYTES: u64 = 2 * size_of::<Lock>() as u64;
pub(crate) const WAITER_BYTES: u64 = 2 * size_of::<Waiter>() as u64;

/// The kinds of waiting requests, in the order in which they resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A read or an unconditional write. It passes the lock when it has waited too long.
    Plain,
    /// A write that depends on the value, or the validation of a read. It never passes.
    Edit,
    /// A request for the lock.
    Lock(TransactionId),
}

/// A request that waits.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) hash: KeyHash,
    pub(crate) class: Class,
    pub(crate) sender: Sender,
    pub(crate) frame: Box<[u8]>,
    /// When it has waited its longest time.
    pub(crate) until: Mono,
}

/// A lock that has reached the end of its lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lapsed {
    pub(crate) namespace: NamespaceId,
    pub(crate) hash: KeyHash,
    pub(crate) key: Box<[u8]>,
}

#[derive(Debug)]
struct Lock {
    id: TransactionId,
    /// The node that placed the lock, or writes its effect. Its plain messages pass, because it obeys the lock itself.
    decider: NodeId,
    ends: Mono,
    /// This shard has granted the lock, so the entry must not change.
    is_granted: bool,
    /// The key, if the grant has reserved a version in a run of this process.
    reserved_in_run: Option<(NamespaceId, Box<[u8]>)>,
    /// The lock ends when this copy has stored this version.
    ends_with: Option<Version>,
    waiters: Vec<Waiter>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    locks: BTreeMap<KeyHash, Lock>,
    ready: VecDeque<Waiter>,
    /// The `until` of the waiter that is being resumed. If it waits again, it keeps that time.
    resuming: Option<Mono>,
    /// No lease or wait ends before this time.
    due: Option<Mono>,
    /// The bytes of waiters and keys.
    bytes: u64,
    in_use: InUse,
}

impl Locks {
    /// Reports the keys of later locks to `in_use`.
    pub(crate) fn set_in_use(&mut self, in_use: InUse) {
        self.in_use = in_use;
    }

    /// Whether the key is locked.
    #[inline]
    pub(crate) fn contains(&self, hash: KeyHash) -> bool {
        !self.locks.is_empty() && self.locks.contains_key(&hash)
    }

    /// The transaction that holds the key, and the node that placed the lock.
    #[inline]
    pub(crate) fn holder(&self, hash: KeyHash) -> Option<(TransactionId, NodeId)> {
        if self.locks.is_empty() { None } else { self.locks.get(&hash).map(|lock| (lock.id, lock.decider)) }
    }

    /// Whether this transaction holds the key.
    pub(crate) fn is_held_by(&self, hash: KeyHash, id: TransactionId) -> bool {
        self.holder(hash).is_some_and(|(holder, _)| holder == id)
    }

    /// Whether an edit that began before the lock must wait. It may still write while `me` collects the lock's votes,
    /// because the grant then reports its result.
    #[inline]
    pub(crate) fn stops_edit(&self, hash: KeyHash, me: NodeId) -> bool {
        self.contains(hash) && self.locks.get(&hash).is_some_and(|lock| lock.is_granted || lock.decider != me)
    }

    /// Whether requests wait for the key.
    pub(crate) fn has_waiters(&self, hash: KeyHash) -> bool {
        self.locks.get(&hash).is_some_and(|lock| !lock.waiters.is_empty())
    }

    /// Whether a caller waits for a key.
    pub(crate) fn any_caller_waits(&self) -> bool {
        self.locks.values().flat_map(|lock| &lock.waiters).any(|waiter| matches!(waiter.sender, Sender::Client(..)))
    }

    /// Locks a key until `ends`, or renews the lock. The caller has checked that it may replace the holder.
    pub(crate) fn lock(&mut self, hash: KeyHash, id: TransactionId, decider: NodeId, ends: Mono) {
        let new = || Lock {
            id,
            decider,
            ends,
            is_granted: false,
            reserved_in_run: None,
            ends_with: None,
            waiters: Vec::new(),
        };
        if !self.contains(hash) {
            self.in_use.enter(hash);
        }
        let lock = self.locks.entry(hash).or_insert_with(new);
        lock.is_granted &= lock.id == id;
        (lock.id, lock.decider, lock.ends, lock.ends_with) = (id, decider, ends, None);
        self.wake_at(ends);
    }

    /// Records the grant of a lock. `key` is given if the reserved version continues a run of this process.
    pub(crate) fn grant(&mut self, hash: KeyHash, key: Option<(NamespaceId, &[u8])>) {
        let Some(lock) = self.locks.get_mut(&hash) else { return };
        lock.is_granted = true;
        if let (None, Some((namespace, key))) = (&lock.reserved_in_run, key) {
            lock.reserved_in_run = Some((namespace, key.into()));
            self.bytes += key.len() as u64;
        }
    }

    /// `writer` is about to send the effect of this transaction. The lock ends when this copy has stored `version`.
    pub(crate) fn expect_effect(&mut self, hash: KeyHash, id: TransactionId, writer: NodeId, version: Version) {
        if let Some(lock) = self.locks.get_mut(&hash).filter(|lock| lock.id == id) {
            (lock.decider, lock.ends_with) = (writer, Some(version));
        }
    }

    /// This copy has stored or finally refused a write of `version`. Ends a lock that waited for it.
    pub(crate) fn on_written(&mut self, hash: KeyHash, version: Version) {
        if self.locks.get(&hash).is_some_and(|lock| lock.ends_with.is_some_and(|effect| effect <= version)) {
            self.remove(hash);
        }
    }

    /// Releases the key, if this transaction holds it.
    pub(crate) fn unlock(&mut self, hash: KeyHash, id: TransactionId) {
        if self.is_held_by(hash, id) {
            self.remove(hash);
        }
    }

    fn remove(&mut self, hash: KeyHash) -> Option<Lapsed> {
        let Lock { mut waiters, reserved_in_run, .. } = self.locks.remove(&hash)?;
        self.in_use.leave(hash);
        waiters.sort_by_key(|waiter| waiter.class);
        self.ready.extend(waiters);
        if self.locks.is_empty() {
            self.due = None;
        }
        let (namespace, key) = reserved_in_run?;
        self.bytes -= key.len() as u64;
        Some(Lapsed { namespace, hash, key })
    }

    /// Until when the current request may wait; `None` if it has waited its longest time.
    pub(crate) fn wait_until(&self, now: Mono, class: Class) -> Option<Mono> {
        let longest = if class == Class::Plain { PLAIN_WAIT } else { EDIT_WAIT };
        Some(self.resuming.unwrap_or(now + longest)).filter(|until| *until > now + TIMER_SLACK)
    }

    /// Queues a request at a locked key.
    pub(crate) fn wait(&mut self, waiter: Waiter) {
        self.bytes += WAITER_BYTES + waiter.frame.len() as u64;
        self.wake_at(waiter.until);
        match self.locks.get_mut(&waiter.hash) {
            Some(lock) => lock.waiters.push(waiter),
            None => self.ready.push_back(waiter),
        }
    }

    /// Whether a waiter is ready.
    #[inline]
    pub(crate) fn any_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the next waiter to resume. It is the current request until the next call.
    pub(crate) fn resume_next(&mut self) -> Option<Waiter> {
        let waiter = self.ready.pop_front();
        self.resuming = waiter.as_ref().map(|waiter| waiter.until);
        self.bytes -= waiter.as_ref().map_or(0, |waiter| WAITER_BYTES + waiter.frame.len() as u64);
        waiter
    }

    /// Drops the requests of a client whose link has closed.
    pub(crate) fn on_caller_lost(&mut self, link: u64) {
        let is_lost =
            |it: &mut Waiter| matches!(it.sender, Sender::Client(Origin::Caller(caller), _) if caller.link == link);
        for lock in self.locks.values_mut() {
            let lost = lock.waiters.extract_if(.., is_lost);
            self.bytes -= lost.map(|waiter| WAITER_BYTES + waiter.frame.len() as u64).sum::<u64>();
        }
    }

    fn wake_at(&mut self, at: Mono) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// When `expire` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Ends the leases and the waits that are over. Returns the ended locks with an open reservation in a run.
    pub(crate) fn expire(&mut self, now: Mono) -> Vec<Lapsed> {
        if self.due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        let ended: Vec<KeyHash> =
            self.locks.iter().filter(|(_, lock)| lock.ends <= now).map(|(hash, _)| *hash).collect();
        let lapsed = ended.into_iter().filter_map(|hash| self.remove(hash)).collect();
        for lock in self.locks.values_mut() {
            self.ready.extend(lock.waiters.extract_if(.., |waiter| waiter.until <= now + TIMER_SLACK));
        }
        let times = |lock: &Lock| lock.waiters.iter().map(|waiter| waiter.until).fold(lock.ends, Mono::min);
        self.due = self.locks.values().map(times).min();
        lapsed
    }

    /// The number of locked keys.
    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    /// The memory of all locks and waiters.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.locks.len() as u64 * LOCK_BYTES
    }
}

#[cfg(test)]
mod tests;
