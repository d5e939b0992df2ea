//! The locked keys of one shard. It sends nothing, and reads no entry.
//!
//! A key's deciding owner locks its own copy, and then the copies of the other owners. So every quorum meets a locked
//! copy, and the lock outlives one crash.
//!
//! Invariants:
//! - Every lock ends: by a release, or with its lease.
//! - The end of a lock with waiters is reported once. The waiters themselves are in `queue`.

use super::lock_table::LockTable;
use crate::id::{KeyHash, NamespaceId, NodeId, TransactionId};
use crate::tier::in_use::InUse;
use crate::time::Mono;
use crate::value::Version;
use std::collections::VecDeque;

/// The memory of a lock.
pub(crate) const LOCK_BYTES: u64 = 2 * size_of::<Lock>() as u64;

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

/// A lock that has reached the end of its lease.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lapsed {
    pub(crate) namespace: NamespaceId,
    pub(crate) hash: KeyHash,
    pub(crate) key: Box<[u8]>,
}

/// The write that ends a lock.
#[derive(Clone, Copy, Debug)]
enum Release {
    /// This copy has stored this version.
    Stored(Version),
    /// A write quorum has acknowledged this version to this node.
    Acknowledged(Version),
}

#[derive(Debug)]
struct Lock {
    id: TransactionId,
    /// The node that placed the lock, or writes its effect. Its writes pass, because it obeys the lock itself.
    decider: NodeId,
    ends: Mono,
    /// `ends` before the last renewal.
    earlier_end: Option<Mono>,
    /// This shard has granted the lock, so the entry must not change.
    is_granted: bool,
    /// The key, if the grant has reserved a version in a run of this process.
    reserved_in_run: Option<(NamespaceId, Box<[u8]>)>,
    ends_with: Option<Release>,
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
    /// The bytes of keys.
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
        self.locks.get(hash).is_some()
    }

    /// The transaction that holds the key, and the node that placed the lock.
    #[inline]
    pub(crate) fn holder(&self, hash: KeyHash) -> Option<(TransactionId, NodeId)> {
        self.locks.get(hash).map(|lock| (lock.id, lock.decider))
    }

    /// Whether this transaction holds the key.
    pub(crate) fn is_held_by(&self, hash: KeyHash, id: TransactionId) -> bool {
        self.holder(hash).is_some_and(|(holder, _)| holder == id)
    }

    /// Whether an edit that began before the lock must wait. It may still write while `me` collects the lock's votes,
    /// because the grant then reports its result.
    #[inline]
    pub(crate) fn stops_edit(&self, hash: KeyHash, me: NodeId) -> bool {
        self.locks.get(hash).is_some_and(|lock| lock.is_granted || lock.decider != me)
    }

    /// Locks a key until `ends`, or renews the lock. The caller has checked that it may replace the holder.
    pub(crate) fn lock(&mut self, hash: KeyHash, id: TransactionId, decider: NodeId, ends: Mono) {
        let mut is_new = false;
        let lock = self.locks.get_or_insert_with(hash, || {
            self.in_use.enter(hash);
            is_new = true;
            let (earlier_end, reserved_in_run, ends_with) = (None, None, None);
            Lock { id, decider, ends, earlier_end, is_granted: false, reserved_in_run, ends_with, is_awaited: false }
        });
        lock.is_granted &= lock.id == id;
        lock.earlier_end = (!is_new && lock.id == id).then_some(lock.ends);
        // The sender relies on the lease of its grant.
        let ends = if lock.id == id { ends.max(lock.ends) } else { ends };
        (lock.id, lock.decider, lock.ends, lock.ends_with) = (id, decider, ends, None);
        self.due = Some(self.due.map_or(ends, |due| due.min(ends)));
    }

    /// Gives the lock of this transaction the lease that it had before its last renewal. Returns whether there was one.
    pub(crate) fn undo_renewal(&mut self, hash: KeyHash, id: TransactionId) -> bool {
        let Some(lock) = self.locks.get_mut(hash).filter(|lock| lock.id == id) else { return false };
        let Some(ends) = lock.earlier_end else { return false };
        (lock.ends, self.due) = (ends, Some(self.due.map_or(ends, |due| due.min(ends))));
        true
    }

    /// Records the grant of a lock. `key` is given if the reserved version continues a run of this process.
    pub(crate) fn grant(&mut self, hash: KeyHash, key: Option<(NamespaceId, &[u8])>) {
        let Some(lock) = self.locks.get_mut(hash) else { return };
        lock.is_granted = true;
        if let (None, Some((namespace, key))) = (&lock.reserved_in_run, key) {
            lock.reserved_in_run = Some((namespace, key.into()));
            self.bytes += key.len() as u64;
        }
    }

    /// `writer` is about to send the effect of this transaction. The lock ends when this copy has stored `version`.
    pub(crate) fn expect_effect(&mut self, hash: KeyHash, id: TransactionId, writer: NodeId, version: Version) {
        if let Some(lock) = self.locks.get_mut(hash).filter(|lock| lock.id == id) {
            (lock.decider, lock.ends_with) = (writer, Some(Release::Stored(version)));
        }
    }

    /// This node, `me`, has stored the effect of this transaction. It keeps the lock until a write quorum has
    /// `version`, or until `ends`.
    pub(crate) fn expect_quorum(&mut self, hash: KeyHash, id: TransactionId, me: NodeId, version: Version, ends: Mono) {
        if let Some(lock) = self.locks.get_mut(hash).filter(|lock| lock.id == id) {
            self.bytes -= lock.reserved_in_run.take().map_or(0, |(_, key)| key.len() as u64);
            (lock.decider, lock.ends, lock.ends_with) = (me, ends, Some(Release::Acknowledged(version)));
            self.due = Some(self.due.map_or(ends, |due| due.min(ends)));
        }
    }

    /// This copy has stored or finally refused a write of `version`. Ends a lock that waited for it.
    pub(crate) fn on_written(&mut self, hash: KeyHash, version: Version) {
        if matches!(self.release_of(hash), Some(Release::Stored(effect)) if effect <= version) {
            self.remove(hash);
        }
    }

    /// A write of `version` that this node coordinates has its quorum. Ends a lock that waited for it.
    pub(crate) fn on_acknowledged(&mut self, hash: KeyHash, version: Version) {
        if matches!(self.release_of(hash), Some(Release::Acknowledged(effect)) if effect <= version) {
            self.remove(hash);
        }
    }

    fn release_of(&self, hash: KeyHash) -> Option<Release> {
        self.locks.get(hash)?.ends_with
    }

    /// Releases the key, if this transaction holds it.
    pub(crate) fn unlock(&mut self, hash: KeyHash, id: TransactionId) {
        if self.is_held_by(hash, id) {
            self.remove(hash);
        }
    }

    /// Releases the key without its effect. A lock with an open reservation in a run is left to `expire`, which is then
    /// due.
    pub(super) fn abandon(&mut self, hash: KeyHash, id: TransactionId, now: Mono) {
        match self.locks.get_mut(hash).filter(|lock| lock.id == id && lock.reserved_in_run.is_some()) {
            Some(lock) => (lock.ends, self.due) = (now, Some(now)),
            None => self.unlock(hash, id),
        }
    }

    fn remove(&mut self, hash: KeyHash) -> Option<Lapsed> {
        let Lock { is_awaited, reserved_in_run, .. } = self.locks.remove(hash)?;
        self.in_use.leave(hash);
        self.ended.extend(is_awaited.then_some(hash));
        if self.locks.is_empty() {
            self.due = None;
        }
        let (namespace, key) = reserved_in_run?;
        self.bytes -= key.len() as u64;
        Some(Lapsed { namespace, hash, key })
    }

    /// Makes `next_ended` report the end of the key's lock.
    pub(super) fn report_end(&mut self, hash: KeyHash) {
        match self.locks.get_mut(hash) {
            Some(lock) => lock.is_awaited = true,
            None => self.ended.push_back(hash),
        }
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

    /// Ends the leases that are over. Returns the ended locks with an open reservation in a run.
    pub(crate) fn expire(&mut self, now: Mono) -> Vec<Lapsed> {
        if self.due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        let ended = self.locks.hashes(|lock| lock.ends <= now);
        let lapsed = ended.into_iter().filter_map(|hash| self.remove(hash)).collect();
        self.due = self.locks.iter().map(|(_, lock)| lock.ends).min();
        lapsed
    }

    /// The number of locked keys.
    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    /// The memory of all locks.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.locks.len() as u64 * LOCK_BYTES
    }
}

#[cfg(test)]
mod tests;
