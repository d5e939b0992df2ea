//! Watermarks: the versions up to which a shard may have forgotten entries, per namespace and partition
//! (storage/README.md, "Watermarks").
//!
//! The eviction watermark is the highest evicted version without a ghost. The tombstone watermark is the highest
//! version of a tombstone that was dropped before all owners agreed. Both only rise. This file only keeps them. The
//! replica decides by the sender whether to reject an entry at or below a watermark.
//!
//! Namespaces without eviction have neither. They share one collection watermark per partition (`garbage`). With
//! volatile eviction a namespace has that watermark, and an eviction watermark for its volatile entries.

use super::memtable::Memtable;
use super::record::Header;
use super::{CollectionWatermark, NamespaceSlot};
use crate::id::{KeyHash, PartitionId};
use crate::value::Hlc;
use crate::version::{FLUSHED, Version, Watermarks};

/// The watermarks of one namespace in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
struct WatermarkCell {
    watermarks: Watermarks,
    /// The highest version that ever became a ghost. Ghosts are not stored, so the next process must treat them as
    /// forgotten.
    ghosted: Version,
}

/// All watermarks of one memtable: a dense row per declared evictable namespace, and one row for all others.
#[derive(Default)]
pub(super) struct WatermarkTable {
    rows: Vec<Vec<WatermarkCell>>,
    /// Whether any watermark was ever raised. Until then lookups skip the rows, which are seldom in the processor's
    /// cache.
    is_used: bool,
    /// The highest reading that an eviction or tombstone watermark was raised to.
    highest: Hlc,
    /// For each slot with a row, the newest version that may be lost: below a watermark, a ghost, or in the ring file.
    forgotten: Vec<Hlc>,
    /// Bytes of `rows`.
    bytes: u64,
    /// The collection watermark of each partition. Empty until a namespace without eviction exists.
    collected: Vec<CollectionWatermark>,
    /// The highest `below` in `collected`. New writes are above it, and skip the row.
    highest_collected: Hlc,
}

impl WatermarkTable {
    /// The most bytes that declaring `slot` adds.
    pub(super) fn growth(&self, slot: NamespaceSlot, evictable: bool, partitions: usize) -> u64 {
        let slots = (usize::from(slot.0) + 1).saturating_sub(self.rows.len()) * size_of::<Vec<WatermarkCell>>();
        let collected = if evictable { 0 } else { partitions - self.collected.len() };
        (slots * 2 + partitions * size_of::<WatermarkCell>() + collected * size_of::<CollectionWatermark>()) as u64
    }

    pub(super) fn declare(&mut self, slot: NamespaceSlot, evictable: bool, partitions: usize) {
        if !evictable {
            if self.collected.is_empty() {
                self.collected = vec![CollectionWatermark::default(); partitions];
            }
            return;
        }
        let at = usize::from(slot.0);
        if self.rows.len() <= at {
            self.rows.reserve_exact(at + 1 - self.rows.len());
            self.rows.resize_with(at + 1, Vec::new);
            self.forgotten.resize(at + 1, Hlc::default());
        }
        if self.rows[at].is_empty() {
            self.rows[at] = vec![WatermarkCell::default(); partitions];
        }
        let cells: usize = self.rows.iter().map(|row| row.capacity() * size_of::<WatermarkCell>()).sum();
        self.bytes = (cells + self.rows.capacity() * size_of::<Vec<WatermarkCell>>()) as u64;
    }

    pub(super) fn row(&self, slot: NamespaceSlot, local: usize) -> Watermarks {
        self.cell(slot, local).watermarks
    }

    pub(super) fn highest(&self) -> Hlc {
        self.highest
    }

    fn cell(&self, slot: NamespaceSlot, local: usize) -> WatermarkCell {
        if !self.is_used {
            return WatermarkCell::default();
        }
        self.rows.get(usize::from(slot.0)).and_then(|row| row.get(local)).copied().unwrap_or_default()
    }

    /// Returns the cell where the caller raises a watermark to `version`.
    fn raised(&mut self, slot: u16, local: usize, version: Version) -> &mut WatermarkCell {
        self.is_used |= version > Version::ZERO;
        self.note_forgotten(slot, version.hlc);
        &mut self.rows[usize::from(slot)][local]
    }

    /// Records that the value of this version has left the memory, and may never return.
    pub(super) fn note_forgotten(&mut self, slot: u16, version: Hlc) {
        if let Some(newest) = self.forgotten.get_mut(usize::from(slot)) {
            *newest = version.max(*newest);
        }
    }

    /// Records that a version became a ghost. Returns whether the watermarks to store rose.
    pub(super) fn raise_ghosted(&mut self, slot: u16, local: usize, version: Version) -> bool {
        let WatermarkCell { watermarks, ghosted } = self.raised(slot, local, version);
        let rises = version > watermarks.evicted.max(*ghosted);
        *ghosted = (*ghosted).max(version);
        rises
    }

    /// Raises the eviction watermark. Returns whether it rose.
    pub(super) fn raise_evicted(&mut self, slot: u16, local: usize, version: Version) -> bool {
        self.highest = self.highest.max(version.hlc);
        let watermark = &mut self.raised(slot, local, version).watermarks.evicted;
        let rises = version > *watermark;
        *watermark = (*watermark).max(version);
        rises
    }

    /// Raises the tombstone watermark. Returns whether it rose.
    pub(super) fn raise_tombstone(&mut self, slot: u16, local: usize, version: Version) -> bool {
        self.highest = self.highest.max(version.hlc);
        let watermark = &mut self.raised(slot, local, version).watermarks.tombstone;
        let rises = version > *watermark;
        *watermark = (*watermark).max(version);
        rises
    }

    /// Resets the watermarks. Returns whether they changed.
    fn reset(&mut self, slot: u16, local: usize) -> bool {
        let cell = self.rows.get_mut(usize::from(slot)).and_then(|row| row.get_mut(local));
        cell.is_some_and(|cell| std::mem::take(cell) != WatermarkCell::default())
    }

    /// Resets the watermarks up to `flushed`. Returns whether they changed.
    fn reset_below(&mut self, slot: u16, local: usize, flushed: Version) -> bool {
        let Some(cell) = self.rows.get_mut(usize::from(slot)).and_then(|row| row.get_mut(local)) else { return false };
        let before = *cell;
        for version in [&mut cell.watermarks.evicted, &mut cell.watermarks.tombstone, &mut cell.ghosted] {
            *version = if *version <= flushed { Version::ZERO } else { *version };
        }
        *cell != before
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + size_of_val(self.collected.as_slice()) as u64
    }
}

impl Memtable {
    fn collection_watermark(&self, partition: PartitionId) -> CollectionWatermark {
        self.entries
            .watermarks
            .collected
            .get(self.entries.placement.local_partition(partition))
            .copied()
            .unwrap_or_default()
    }

    /// Raises the watermark of a partition. A namespace without eviction must be declared.
    pub(crate) fn raise_collection_watermark(&mut self, partition: PartitionId, watermark: CollectionWatermark) {
        self.entries.watermarks.collected[self.entries.placement.local_partition(partition)].raise(watermark);
        self.entries.watermarks.highest_collected = self.entries.watermarks.highest_collected.max(watermark.below);
    }

    /// Whether an arriving write may have been superseded by garbage that was collected. See
    /// `CollectionWatermark::covers`.
    #[inline]
    pub(crate) fn may_be_collected(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        version: Hlc,
        sent_at: Option<Hlc>,
    ) -> bool {
        if version >= self.entries.watermarks.highest_collected || self.entries.is_evictable(slot.0) {
            return false;
        }
        let watermark = self.entries.watermarks.collected[self.entries.placement.local(hash.0)];
        // A held entry below the watermark proves that the key was not collected. A newer entry proves nothing, and
        // would merge with the elements of a deleted collection.
        let is_uncollected = |handle| Hlc(Header::read(self.entries.log.record(handle)).hlc) < watermark.below;
        watermark.covers(version, sent_at) && !self.entries.find_by_hash(slot, hash).is_some_and(is_uncollected)
    }

    /// Whether a namespace may have lost an entry or a tombstone for lack of memory, since its last flush.
    pub(crate) fn has_evicted_since_flush(&self, slot: NamespaceSlot) -> bool {
        let (at, entries) = (usize::from(slot.0), &self.entries);
        let flushed = entries.namespaces[at].map_or_default(|it| it.flush_timestamp.max(it.retired));
        entries.watermarks.forgotten.get(at).is_some_and(|newest| *newest > flushed)
    }

    /// Whether the tombstone watermark of a namespace is above zero in a partition.
    pub(crate) fn has_dropped_tombstones(&self, slot: NamespaceSlot, partition: PartitionId) -> bool {
        self.entries.watermarks.row(slot, self.entries.placement.local_partition(partition)).tombstone > Version::ZERO
    }

    /// The watermarks for the next process, which has no ghosts. A namespace without eviction stores its collection
    /// watermark as the tombstone watermark.
    pub(crate) fn watermarks_to_store(&self, slot: NamespaceSlot, partition: PartitionId) -> Watermarks {
        let WatermarkCell { watermarks, ghosted } =
            self.entries.watermarks.cell(slot, self.entries.placement.local_partition(partition));
        let evicted = if self.evicts(slot.0) { watermarks.evicted.max(ghosted) } else { Version::ZERO };
        if self.entries.is_evictable(slot.0) {
            return Watermarks { evicted, ..watermarks };
        }
        Watermarks { evicted, tombstone: Version { hlc: self.collection_watermark(partition).below, ..Version::ZERO } }
    }

    /// A dropped partition has no watermarks. If it returns, it comes from other owners with their watermarks.
    pub(super) fn reset_watermarks(&mut self, slot: u16, local: usize) {
        if self.entries.watermarks.reset(slot, local) {
            self.note_watermark(slot, local);
        }
    }

    /// Resets the watermarks that the flush timestamp covers. They would reject older versions after its retirement.
    pub(crate) fn reset_flushed_watermarks(&mut self, slot: NamespaceSlot) {
        let flushed = self.flushed(slot);
        for local in 0..self.entries.index.partitions() {
            if self.entries.watermarks.reset_below(slot.0, local, flushed) {
                self.note_watermark(slot.0, local);
            }
        }
    }

    /// Adopts the watermarks of another replica of the partition. Namespaces without eviction have no watermarks.
    pub fn raise_watermarks(&mut self, slot: NamespaceSlot, partition: PartitionId, watermarks: Watermarks) {
        if self.evicts(slot.0) {
            let drops_tombstones = self.entries.is_evictable(slot.0);
            let local = self.entries.placement.local_partition(partition);
            let evicted =
                self.entries.watermarks.raise_evicted(slot.0, local, self.unflushed(slot, watermarks.evicted));
            let tombstone = drops_tombstones
                && self.entries.watermarks.raise_tombstone(slot.0, local, self.unflushed(slot, watermarks.tombstone));
            self.entries.stats.evicted_watermark_raised += u64::from(evicted);
            self.entries.stats.tombstone_watermark_raised += u64::from(tombstone);
            if (evicted || tombstone) && !self.is_quiet() {
                self.note_watermark(slot.0, local);
            }
        }
    }

    /// A peer's watermark; zero if a flush timestamp covers it, or if it is a retired one.
    pub(crate) fn unflushed(&self, slot: NamespaceSlot, watermark: Version) -> Version {
        let is_retired = self.retired_flushes(slot).is_some_and(|retired| retired.contains(watermark.hlc));
        let is_flushed = watermark <= self.flushed(slot) || watermark.actor == FLUSHED && is_retired;
        if is_flushed { Version::ZERO } else { watermark }
    }
}
