//! Flushes a namespace: voids all entries with a version up to its flush timestamp (namespace/README.md).
//!
//! Invariants: no entry at or below the flush timestamp is found, listed, stored or adopted, from any source. Newer
//! entries stay. The timestamp rises until it retires (`namespace::retirement`). It counts as a watermark of every
//! partition, so peers that read or send older entries learn of it. No stored value or watermark has a retired one.
//!
//! `work` frees the memory one partition at a time. Until then the void records stay in the trees, as on other owners
//! that have not swept yet. See the tests below and `tests::flushes`.

use super::memtable::Memtable;
use super::record::Header;
use super::{Evicted, NamespaceSlot};
use crate::id::PartitionId;
use crate::limits::EXCHANGE_EVERY;
use crate::value::{Hlc, Version, flush_marks};
use crate::version::{FLUSHED, Watermarks};
use std::time::Duration;

/// The other owners have repaired a typed value with flushed elements within this time.
const REPAIRED_WITHIN: Duration = EXCHANGE_EVERY.saturating_mul(3);

/// Whether an entry is void because another node reported a flush. The report is `known`, the newest version that this
/// node may have forgotten.
pub(crate) fn is_flushed(entry: Version, known: Version) -> bool {
    known.actor == FLUSHED && entry <= known
}

/// The highest version that a flush timestamp covers.
fn covers(flush_timestamp: Hlc) -> Version {
    if flush_timestamp == Hlc::default() { Version::ZERO } else { Version { hlc: flush_timestamp, actor: FLUSHED } }
}

/// The flush timestamps of a namespace that have retired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetiredFlushes {
    newest: Hlc,
    /// The timestamp that applies. It may be a smaller one of another region.
    active: Hlc,
}

impl RetiredFlushes {
    pub(crate) fn contains(self, flush_timestamp: Hlc) -> bool {
        flush_timestamp <= self.newest && flush_timestamp != self.active
    }

    /// Whether a mark in a typed value is one of them.
    pub(crate) fn has_made(self, mark: flush_marks::Mark) -> bool {
        self.contains(mark.timestamp) && mark.is_of_flush([self.newest; 2])
    }
}

impl Memtable {
    /// Voids the entries of a declared namespace with a version up to `flush_timestamp`. Returns whether the timestamp
    /// rose.
    pub fn flush(&mut self, slot: NamespaceSlot, flush_timestamp: Hlc) -> bool {
        let namespace = self.entries.namespaces[usize::from(slot.0)].as_mut();
        let namespace = namespace.expect("a namespace is declared before its first use");
        if flush_timestamp <= namespace.flush_timestamp {
            return false;
        }
        (namespace.flush_timestamp, namespace.swept) = (flush_timestamp, Some(0));
        self.begin_flush_sweep();
        self.release_flushed_first(slot);
        self.sample_flush(slot);
        true
    }

    /// Retires the flush timestamps up to `retired`, except `active`. `work` then removes their flush marks.
    pub(crate) fn retire_flushes(&mut self, slot: NamespaceSlot, retired: Hlc, active: Hlc) {
        let Some(before) = self.entries.namespaces[usize::from(slot.0)] else { return };
        let falls = before.flush_timestamp <= retired && active < before.flush_timestamp;
        if retired <= before.retired && !falls {
            return;
        }
        // Void records must not become visible. A member has swept them before its ack, so this is no work there.
        let mut budget = usize::MAX;
        self.sweep_flushed_of(usize::from(slot.0), &mut budget);
        let namespace = self.entries.namespaces[usize::from(slot.0)].as_mut().expect("it was read above");
        (namespace.retired, namespace.swept) = (retired, Some(0));
        namespace.flush_timestamp = if falls { Hlc::default() } else { before.flush_timestamp };
        self.begin_flush_sweep();
    }

    /// The retired flush timestamps of a namespace, if it has any.
    #[inline]
    pub(crate) fn retired_flushes(&self, slot: NamespaceSlot) -> Option<RetiredFlushes> {
        let known =
            self.entries.namespaces.get(usize::from(slot.0))?.as_ref().filter(|it| it.retired > Hlc::default())?;
        Some(RetiredFlushes { newest: known.retired, active: known.flush_timestamp })
    }

    /// A value without its retired flush marks; `None` if it has none.
    #[inline]
    pub(crate) fn without_retired_marks(&self, slot: NamespaceSlot, value: &[u8]) -> Option<Vec<u8>> {
        let retired = self.retired_flushes(slot)?;
        flush_marks::without(value, |mark| retired.has_made(mark))
    }

    /// Whether all void records, flushed elements and retired flush marks of a namespace are dropped.
    pub(crate) fn is_swept(&self, slot: NamespaceSlot) -> bool {
        self.entries.namespaces[usize::from(slot.0)]
            .is_none_or(|known| known.swept.is_none() && known.repaired_by <= self.entries.wall)
    }

    /// The version up to which a namespace was flushed.
    #[inline]
    pub(crate) fn flushed(&self, slot: NamespaceSlot) -> Version {
        covers(
            self.entries
                .namespaces
                .get(usize::from(slot.0))
                .copied()
                .flatten()
                .map_or(Hlc::default(), |known| known.flush_timestamp),
        )
    }

    /// The watermarks of a namespace in a partition. The flush timestamp counts as a tombstone watermark.
    pub fn watermarks(&self, slot: NamespaceSlot, partition: PartitionId) -> Watermarks {
        let row = self.entries.watermarks.row(slot, self.entries.placement.local_partition(partition));
        Watermarks { tombstone: row.tombstone.max(self.flushed(slot)), ..row }
    }

    /// As `sweep_flushed`, for one namespace.
    pub(super) fn sweep_flushed_of(&mut self, slot: usize, budget: &mut usize) -> bool {
        while let Some(local) = self.entries.namespaces[slot].and_then(|known| known.swept) {
            if *budget == 0 {
                return true;
            }
            let walked = self.sweep_flushed_in(u16::try_from(slot).expect("slots have 13 bits"), local);
            *budget = budget.saturating_sub(walked + 1);
            let next = Some(local + 1).filter(|next| *next < self.entries.index.partitions());
            self.entries.namespaces[slot].as_mut().expect("it was read above").swept = next;
        }
        false
    }

    fn sweep_flushed_in(&mut self, slot: u16, local: usize) -> usize {
        let is_void =
            |memtable: &Self, namespace: u16, hlc: u64| namespace == slot && memtable.entries.is_void(namespace, hlc);
        let (mut walked, mut void) = (0, Vec::new());
        let (retired, flushed) = (self.retired_flushes(NamespaceSlot(slot)), self.flushed(NamespaceSlot(slot)).hlc);
        for handle in self.entries.index.values(local) {
            let header = Header::read(self.entries.log.record(handle));
            walked += 1;
            if is_void(self, header.namespace(), header.hlc) {
                void.push(handle);
            } else if header.namespace() == slot && !header.is_stub() {
                let value = header.value_mut(self.entries.log.record_mut(handle));
                let known = self.entries.namespaces[usize::from(slot)]
                    .as_mut()
                    .filter(|_| flush_marks::predates(value, flushed));
                known.into_iter().for_each(|known| known.repaired_by = self.entries.wall + REPAIRED_WITHIN);
                if let Some(retired) = retired {
                    flush_marks::remove(value, |mark| retired.has_made(mark));
                    self.large.remove_flush_mark(&header, retired);
                }
            }
        }
        for handle in void {
            self.drop_record(handle);
        }
        let ghosts = self.entries.ghosts.of_partition(local).filter(|ghost| is_void(self, ghost.namespace, ghost.hlc));
        for hash in ghosts.map(|ghost| ghost.hash).collect::<Vec<u64>>() {
            walked += 1;
            self.drop_ghost(hash);
        }
        walked
    }

    /// Whether a ghost that another replica remembers is void here.
    pub(super) fn is_void_ghost(&self, slot: NamespaceSlot, ghost: &Evicted) -> bool {
        self.entries.is_void(slot.0, ghost.version.hlc.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ActorId;
    use crate::{
        id::{KeyHash, ShardId},
        storage::{Lookup, MemtableConfig, Put},
        time::Wall,
        value::{Body, Entry},
    };

    const SLOT: NamespaceSlot = NamespaceSlot(0);
    const OTHER: NamespaceSlot = NamespaceSlot(1);
    const HELD: Put = Put::Applied { pin: None };

    fn table() -> Memtable {
        let mut table =
            Memtable::new(MemtableConfig { limit: 1 << 20, partitions: 4, shards: 1, shard: ShardId(0), seed: 1 });
        table.namespace(SLOT, true, 3);
        table.namespace(OTHER, false, 2);
        table
    }

    fn hash(key: u64) -> KeyHash {
        KeyHash(key.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn put(table: &mut Memtable, slot: NamespaceSlot, key: u64, at: u64) -> Put {
        let version = Version { hlc: Hlc(at), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"value") };
        table.put(Wall(1), slot, hash(key), &key.to_be_bytes(), &entry, Default::default())
    }

    fn found(table: &Memtable, slot: NamespaceSlot, key: u64) -> Option<u64> {
        match table.peek(slot, hash(key), &key.to_be_bytes()) {
            Lookup::Found(entry) => Some(entry.version.hlc.0),
            Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => None,
        }
    }

    fn listed(table: &Memtable) -> usize {
        let mut count = 0;
        for partition in (0..4).map(PartitionId) {
            table.entries.scan_partition(partition, |_| count += 1);
            (2..=3).for_each(|copies| table.visit_tree(copies, partition, |_| true, |_| count += 1));
            assert!((2..=3).all(|copies| table.audit(copies, partition)));
        }
        count
    }

    #[test]
    fn what_is_at_or_below_the_mark_is_gone_before_its_memory_is() {
        let mut table = table();
        for key in 0..100 {
            assert_eq!(put(&mut table, SLOT, key, 10 + key % 2), HELD);
            assert_eq!(put(&mut table, OTHER, key, 5), HELD);
        }
        assert!(table.flush(SLOT, Hlc(10)) && !table.flush(SLOT, Hlc(10)) && !table.flush(SLOT, Hlc(9)));
        for swept in [false, true] {
            assert_eq!(
                (found(&table, SLOT, 2), found(&table, SLOT, 3), found(&table, OTHER, 2)),
                (None, Some(11), Some(5))
            );
            assert_eq!(table.by_hash(SLOT, hash(2)), None);
            assert_eq!((listed(&table), table.stats().entries), (300, if swept { 150 } else { 200 }));
            let refused =
                Put::Superseded { version: Version { hlc: Hlc(10), actor: ActorId(u64::MAX) }, hold_until: None };
            assert_eq!((put(&mut table, SLOT, 2, 10), put(&mut table, SLOT, 9_999, 3)), (refused, refused));
            assert_eq!(table.watermarks(SLOT, PartitionId(3)).tombstone.hlc, Hlc(10));
            while table.work(Wall(1), 1) {}
        }
    }

    #[test]
    fn a_newer_write_takes_the_place_of_a_void_one_and_the_sweep_leaves_it() {
        let mut table = table();
        assert_eq!(put(&mut table, SLOT, 1, 10), HELD);
        table.flush(SLOT, Hlc(20));
        assert_eq!(put(&mut table, SLOT, 1, 21), HELD);
        assert_eq!((found(&table, SLOT, 1), table.stats().entries), (Some(21), 1));
        while table.work(Wall(1), 1) {}
        assert_eq!((found(&table, SLOT, 1), listed(&table)), (Some(21), 2));
    }

    #[test]
    fn a_mark_that_rises_during_the_sweep_begins_it_again() {
        let mut table = table();
        (0..100).for_each(|key| assert_eq!(put(&mut table, SLOT, key, key + 1), HELD));
        table.flush(SLOT, Hlc(50));
        table.work(Wall(1), 1);
        table.flush(SLOT, Hlc(100));
        while table.work(Wall(1), 1) {}
        assert_eq!((table.stats().entries, listed(&table)), (0, 0));
    }
}
