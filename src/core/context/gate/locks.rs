//! The locked keys of one shard. It sends nothing, and reads no entry.
//!
//! A lock only keeps other writers from starting, so that a transaction cannot starve. No guarantee rests on it,
//! because the commit checks each base. So an older transaction may take a lock away, and a short lease may end it.
//!
//! Invariants:
//! - Every lock ends: by a release, with the `Prepare` of its transaction, or with its lease.
//! - The end of a lock with waiters is reported once. The waiters themselves are in `queue`.

use super::lock_table::LockTable;
use crate::id::{KeyHash, TransactionId};
use crate::limits::TIMER_SLACK;
use crate::tier::in_use::InUse;
use crate::time::Mono;
use std::collections::VecDeque;

/// The memory of a lock, with its share of the table.
pub(crate) const LOCK_BYTES: u64 = 3 * size_of::<Lock>() as u64;

/// The kinds of waiting requests, in the order in which they resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A read or an unconditional write.
    Plain,
    /// A write that depends on the value, or the validation of a read.
    Edit,
    /// A request for the lock.
    Lock(TransactionId),
}

#[derive(Debug)]
struct Lock {
    id: TransactionId,
    ends: Mono,
    /// A request has waited for it.
    is_awaited: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    locks: LockTable<Lock>,
    /// The keys whose awaited locks have ended.
    ended: VecDeque<KeyHash>,
    /// No lease ends before this time.
    due: Option<Mono>,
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
        self.locks.get(hash).is_some()
    }

    /// Whether this transaction holds the key.
    pub(crate) fn is_held_by(&self, hash: KeyHash, id: TransactionId) -> bool {
        self.locks.get(hash).is_some_and(|lock| lock.id == id)
    }

    /// Whether a writer must give way at this key. A transaction that takes locks gives way only to an older one.
    #[inline]
    pub(crate) fn stops(&self, hash: KeyHash, writer: Option<TransactionId>) -> bool {
        self.locks.get(hash).is_some_and(|lock| writer.is_none_or(|writer| lock.id < writer))
    }

    /// Locks a key until `ends`, or renews the lock.
    pub(crate) fn lock(&mut self, hash: KeyHash, id: TransactionId, ends: Mono) {
        debug_assert!(!self.stops(hash, Some(id)), "the oldest transaction keeps its locks");
        let lock = self.locks.get_or_insert_with(hash, || {
            self.in_use.enter(hash);
            Lock { id, ends, is_awaited: false }
        });
        (lock.id, lock.ends) = (id, ends);
        self.due = Some(self.due.map_or(ends, |due| due.min(ends)));
    }

    /// Releases the key, if this transaction holds it.
    pub(crate) fn unlock(&mut self, hash: KeyHash, id: TransactionId) {
        if self.is_held_by(hash, id) {
            self.remove(hash);
        }
    }

    fn remove(&mut self, hash: KeyHash) {
        let Some(Lock { is_awaited, .. }) = self.locks.remove(hash) else { return };
        self.in_use.leave(hash);
        self.ended.extend(is_awaited.then_some(hash));
        if self.locks.is_empty() {
            self.due = None;
        }
    }

    /// Makes `next_ended` report the end of the key's lock, if it has one.
    pub(super) fn report_end(&mut self, hash: KeyHash) {
        self.locks.get_mut(hash).into_iter().for_each(|lock| lock.is_awaited = true);
    }

    /// Queues a key for `next_ended`, because its intent has ended.
    pub(super) fn report_now(&mut self, hash: KeyHash) {
        self.ended.push_back(hash);
    }

    /// Whether `next_ended` has a key.
    #[inline]
    pub(crate) fn any_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Takes the next key whose awaited lock has ended.
    pub(super) fn next_ended(&mut self) -> Option<KeyHash> {
        self.ended.pop_front()
    }

    /// When `expire` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Ends the leases that are over.
    pub(crate) fn expire(&mut self, now: Mono) {
        if self.due.is_some_and(|due| due <= now) {
            self.locks.hashes(|lock| lock.ends <= now + TIMER_SLACK).into_iter().for_each(|hash| self.remove(hash));
            self.due = self.locks.iter().map(|(_, lock)| lock.ends).min();
        }
    }

    /// The number of locked keys.
    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    /// The memory of all locks.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.locks.len() as u64 * LOCK_BYTES
    }
}

#[cfg(test)]
mod tests;
