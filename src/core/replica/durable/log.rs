//! Tracks the writes given to the disk: open tickets, confirmations, and writes to retry.
//!
//! A write is open until the driver reports it as stored or failed. For a failed write the shard keeps the record's
//! key, and later writes the record's current state. So a record is never more than one write behind, and order does
//! not matter.
//!
//! Removals are not tracked. A lost removal leaves an old version on disk, which the next start restores like the data
//! of any stale replica. The generation of dropped trees is tracked, because their entries must never come back
//! (`record`).
//!
//! Invariants: tickets rise by one. A failed record stays failed until a later write of it is stored. `bytes` is the
//! size of the lists.
//!
//! This file also tracks which tombstones are synced. Only a requested sync proves that, with a barrier if necessary.
//! Restored records may exist only in the page cache until the first barrier.

use crate::{
    id::{KeyHash, NamespaceId, NodeId, PartitionId},
    storage::{LowTrees, NamespaceSlot},
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Identifies a record on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordKey {
    /// The entry of a key.
    Entry(NamespaceSlot, KeyHash, Box<[u8]>),
    /// A hint for an unreachable owner.
    Hint(NodeId, KeyHash, NamespaceId, Box<[u8]>),
    /// Watermarks.
    Watermarks(NamespaceSlot, PartitionId),
    /// The generation at which trees of a partition were last dropped.
    Term(LowTrees),
    /// An empty record, written to prove that all earlier writes are synced.
    Barrier,
}

/// A generous estimate of the bytes that tracking a write takes, without its key.
pub(super) const TRACKING_BYTES: u64 = size_of::<(u64, (bool, bool), RecordKey)>() as u64 + 16;
/// Memory for a tombstone that is not synced.
const TOMBSTONE_BYTES: u64 = 32;
/// The maximum number of tombstones tracked individually. Beyond it, all tombstones wait for the next barrier.
const TOMBSTONES_MAX: usize = 4_096;

impl RecordKey {
    fn bytes(&self) -> u64 {
        let key = match self {
            Self::Entry(_, _, key) | Self::Hint(_, _, _, key) => key.len(),
            Self::Watermarks(..) | Self::Term(_) | Self::Barrier => 0,
        };
        TRACKING_BYTES + key as u64
    }
}

/// The state of a shard's disk, as far as the shard knows it.
#[derive(Debug, Default)]
pub(super) struct WriteLog {
    /// The newest ticket given out.
    last: u64,
    /// The driver has answered for all tracked tickets up to this one.
    stored: u64,
    /// All tickets up to this one are synced, except failed ones.
    synced: u64,
    /// Open writes: the ticket, whether a sync was requested, whether the record takes disk space, and its key.
    out: VecDeque<(u64, (bool, bool), RecordKey)>,
    /// Records to retry. The first set holds the records that take no disk space.
    failed: [BTreeSet<RecordKey>; 2],
    bytes: u64,
    /// The newest barrier.
    barrier: u64,
    barrier_wanted: bool,
    /// Tombstones that may be unsynced, with the ticket of their newest write.
    tombstones: BTreeMap<KeyHash, u64>,
    /// No tombstone counts as synced until this ticket is synced.
    unsynced_below: u64,
}

impl WriteLog {
    /// The next ticket.
    pub(super) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The newest ticket given out.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// The driver answered for all tickets up to this one.
    pub(super) fn stored(&self) -> u64 {
        self.stored
    }

    /// Tracks a write until the driver answers. `takes_space`: a nearly full disk rejects it.
    pub(super) fn follow(&mut self, ticket: u64, sync: bool, takes_space: bool, record_key: RecordKey) {
        if let RecordKey::Barrier = record_key {
            (self.barrier, self.barrier_wanted) = (ticket, false);
        }
        // A retry: from now on this write decides the state of the record.
        if self.failed.iter_mut().any(|failed| failed.remove(&record_key)) {
            self.bytes -= record_key.bytes();
        }
        self.bytes += record_key.bytes();
        self.out.push_back((ticket, (sync, takes_space), record_key));
    }

    /// The change with this ticket wrote a tombstone.
    pub(super) fn wrote_tombstone(&mut self, hash: KeyHash, ticket: u64) {
        if self.tombstones.len() >= TOMBSTONES_MAX && !self.tombstones.contains_key(&hash) {
            self.tombstones.clear();
            (self.unsynced_below, self.barrier_wanted) = (ticket, true);
            return;
        }
        self.tombstones.insert(hash, ticket);
    }

    /// All tickets up to `through` are stored.
    pub(super) fn on_stored(&mut self, through: u64) {
        let (through, synced) = (through.min(self.last), self.synced);
        while self.out.front().is_some_and(|(ticket, _, _)| *ticket <= through) {
            let Some((ticket, (sync, _), record_key)) = self.out.pop_front() else { break };
            if sync {
                self.synced = self.synced.max(ticket);
            }
            self.bytes -= record_key.bytes();
        }
        self.stored = if self.out.is_empty() { self.last } else { self.stored.max(through) };
        if self.synced > synced {
            let synced = self.synced;
            self.tombstones.retain(|_, ticket| *ticket > synced);
        }
    }

    /// The driver lost the writes from the ticket `from` on. Returns the number of tracked writes that failed.
    pub(super) fn on_failed(&mut self, from: u64) -> u64 {
        let mut count = 0;
        while self.out.back().is_some_and(|(ticket, _, _)| *ticket >= from) {
            let Some((_, (_, takes_space), record_key)) = self.out.pop_back() else { break };
            count += 1;
            if self.is_failed(&record_key) {
                self.bytes -= record_key.bytes();
            } else {
                self.failed[usize::from(takes_space)].insert(record_key);
            }
        }
        if self.out.is_empty() {
            self.stored = self.last;
        }
        count
    }

    /// Whether the record on disk is known to be stale.
    pub(super) fn is_failed(&self, record_key: &RecordKey) -> bool {
        self.failed.iter().any(|failed| failed.contains(record_key))
    }

    /// The number of records to retry.
    pub(super) fn failed(&self) -> usize {
        self.failed.iter().map(BTreeSet::len).sum()
    }

    /// Takes records to retry. Records that take disk space come only when no others are left. A nearly full disk
    /// rejects them, and reports all later writes as failed.
    pub(super) fn take_failed(&mut self, most: usize) -> Vec<RecordKey> {
        let mut taken = Vec::new();
        let [others, takers] = &mut self.failed;
        let failed = if others.is_empty() { takers } else { others };
        while taken.len() < most
            && let Some(record_key) = failed.pop_first()
        {
            self.bytes -= record_key.bytes();
            taken.push(record_key);
        }
        taken
    }

    /// The number of open writes.
    pub(super) fn out(&self) -> usize {
        self.out.len()
    }

    /// Bytes of the open and failed writes.
    pub(super) fn backlog(&self) -> u64 {
        self.bytes
    }

    /// Bytes of the lists.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + TOMBSTONE_BYTES * self.tombstones.len() as u64
    }

    /// Records that restored data may not be synced.
    pub(super) fn distrust(&mut self) {
        self.unsynced_below = self.unsynced_below.max(1);
    }

    /// Whether the record of the tombstone held under `hash` is stored and synced.
    pub(super) fn is_tombstone_synced(&self, hash: KeyHash, record_key: &RecordKey) -> bool {
        self.synced >= self.unsynced_below && !self.tombstones.contains_key(&hash) && !self.is_failed(record_key)
    }

    /// Asks for a barrier that syncs all writes so far.
    pub(super) fn want_barrier(&mut self) {
        self.barrier_wanted |= self.synced >= self.barrier;
    }

    /// Whether a barrier is to be written now.
    pub(super) fn is_barrier_wanted(&self) -> bool {
        self.barrier_wanted
    }

    /// Whether the changes up to this ticket are synced, except failed ones.
    pub(super) fn is_synced(&self, ticket: u64) -> bool {
        self.synced >= ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_key(key: &[u8]) -> RecordKey {
        RecordKey::Entry(NamespaceSlot(0), KeyHash(1), key.into())
    }

    #[test]
    fn what_failed_is_failed_until_it_is_given_again_and_costs_nothing_when_all_is_stored() {
        let mut log = WriteLog::default();
        for key in [b"a", b"b", b"c"] {
            let ticket = log.next();
            log.follow(ticket, false, false, record_key(key));
        }
        log.on_stored(1);
        assert_eq!(log.on_failed(2), 2);
        assert!(
            !log.is_failed(&record_key(b"a")) && log.is_failed(&record_key(b"b")) && log.is_failed(&record_key(b"c"))
        );
        // A later ticket that the driver stored says nothing about them.
        let ticket = log.next();
        log.follow(ticket, false, false, record_key(b"d"));
        log.on_stored(ticket);
        assert!(log.is_failed(&record_key(b"b")));
        let again = log.take_failed(9);
        assert_eq!(again, [record_key(b"b"), record_key(b"c")]);
        for record_key in again {
            let ticket = log.next();
            log.follow(ticket, false, false, record_key);
        }
        log.on_stored(log.last());
        assert_eq!((log.failed(), log.out(), log.bytes(), log.stored()), (0, 0, 0, 6));
    }

    #[test]
    fn a_new_write_of_what_failed_takes_its_place() {
        let mut log = WriteLog::default();
        let first = log.next();
        log.follow(first, false, false, record_key(b"a"));
        assert_eq!(log.on_failed(first), 1);
        let second = log.next();
        log.follow(second, false, false, record_key(b"a"));
        assert!(!log.is_failed(&record_key(b"a")) && log.out() == 1);
        assert_eq!(log.on_failed(second), 1);
        assert!(log.is_failed(&record_key(b"a")), "nor was that kept");
        let third = log.next();
        log.follow(third, false, false, record_key(b"a"));
        log.on_stored(third);
        assert_eq!((log.failed(), log.bytes()), (0, 0));
    }

    #[test]
    fn records_that_take_room_are_written_again_after_all_others() {
        let mut log = WriteLog::default();
        for (key, takes_space) in [(b"a", true), (b"b", false), (b"c", true), (b"d", false)] {
            let ticket = log.next();
            log.follow(ticket, false, takes_space, record_key(key));
        }
        assert_eq!(log.on_failed(1), 4);
        assert_eq!(log.take_failed(1), [record_key(b"b")]);
        assert_eq!(log.take_failed(9), [record_key(b"d")]);
        assert_eq!(log.take_failed(9), [record_key(b"a"), record_key(b"c")]);
        assert_eq!((log.failed(), log.bytes()), (0, 0));
    }

    #[test]
    fn a_tombstone_is_synced_when_a_later_barrier_is() {
        let mut log = WriteLog::default();
        let deleted = log.next();
        log.follow(deleted, false, false, record_key(b"a"));
        log.wrote_tombstone(KeyHash(1), deleted);
        log.on_stored(deleted);
        assert!(!log.is_tombstone_synced(KeyHash(1), &record_key(b"a")), "stored is not synced");
        log.want_barrier();
        assert!(log.is_barrier_wanted());
        let barrier = log.next();
        log.follow(barrier, true, false, RecordKey::Barrier);
        log.want_barrier();
        assert!(!log.is_barrier_wanted(), "one is on its way");
        assert!(!log.is_tombstone_synced(KeyHash(1), &record_key(b"a")));
        log.on_stored(barrier);
        assert!(log.is_tombstone_synced(KeyHash(1), &record_key(b"a")));
    }

    #[test]
    fn what_was_restored_is_synced_with_the_first_barrier_only() {
        let mut log = WriteLog::default();
        log.distrust();
        assert!(!log.is_tombstone_synced(KeyHash(1), &record_key(b"a")));
        log.want_barrier();
        let barrier = log.next();
        log.follow(barrier, true, false, RecordKey::Barrier);
        log.on_stored(barrier);
        assert!(log.is_tombstone_synced(KeyHash(1), &record_key(b"a")));
    }

    #[test]
    fn a_failed_barrier_is_written_again() {
        let mut log = WriteLog::default();
        log.want_barrier();
        let barrier = log.next();
        log.follow(barrier, true, false, RecordKey::Barrier);
        log.on_failed(barrier);
        assert_eq!(log.take_failed(9), [RecordKey::Barrier]);
        assert!(!log.is_synced(barrier));
    }

    #[test]
    fn more_tombstones_than_are_remembered_wait_for_one_barrier_together() {
        let mut log = WriteLog::default();
        for hash in 0..=TOMBSTONES_MAX as u64 {
            let ticket = log.next();
            log.wrote_tombstone(KeyHash(hash), ticket);
        }
        assert!(!log.is_tombstone_synced(KeyHash(1), &record_key(b"a")) && log.is_barrier_wanted());
        let barrier = log.next();
        log.follow(barrier, true, false, RecordKey::Barrier);
        log.on_stored(barrier);
        assert!(log.is_tombstone_synced(KeyHash(1), &record_key(b"a")));
    }
}
