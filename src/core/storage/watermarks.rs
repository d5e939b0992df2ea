//! Watermarks: the versions up to which a shard may have forgotten entries, per namespace and partition
//! (storage/README.md, "Watermarks").
//!
//! The eviction watermark is the highest evicted version without a ghost. The tombstone watermark is the highest
//! version of a tombstone that was dropped before all owners agreed. Both only rise. This file only keeps them. The
//! replica decides by the sender whether to reject an entry at or below a watermark.

use super::NamespaceSlot;
use super::memtable::Memtable;
use crate::id::PartitionId;
use crate::version::{FLUSHED, Version, Watermarks};

/// The watermarks of one namespace in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
struct WatermarkCell {
    watermarks: Watermarks,
    /// The highest version that ever became a ghost. Ghosts are not stored, so the next process must treat them as
    /// forgotten.
    ghosted: Version,
}

/// All watermarks of one memtable: a dense row per declared evictable namespace.
#[derive(Default)]
pub(super) struct WatermarkTable {
    rows: Vec<Vec<WatermarkCell>>,
    /// Whether any watermark was ever raised. Until then lookups skip the rows, which are seldom in the processor's
    /// cache.
    is_used: bool,
    bytes: u64,
}

impl WatermarkTable {
    /// Bytes that declaring `slot` adds.
    pub(super) fn growth(&self, slot: NamespaceSlot, partitions: usize) -> u64 {
        let slots = (usize::from(slot.0) + 1).saturating_sub(self.rows.len()) * size_of::<Vec<WatermarkCell>>();
        (slots * 2 + partitions * size_of::<WatermarkCell>()) as u64
    }

    pub(super) fn declare(&mut self, slot: NamespaceSlot, partitions: usize) {
        let at = usize::from(slot.0);
        if self.rows.len() <= at {
            self.rows.reserve_exact(at + 1 - self.rows.len());
            self.rows.resize_with(at + 1, Vec::new);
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

    fn cell(&self, slot: NamespaceSlot, local: usize) -> WatermarkCell {
        if !self.is_used {
            return WatermarkCell::default();
        }
        self.rows.get(usize::from(slot.0)).and_then(|row| row.get(local)).copied().unwrap_or_default()
    }

    /// Returns the cell where the caller raises a watermark to `version`.
    fn raised(&mut self, slot: u16, local: usize, version: Version) -> &mut WatermarkCell {
        self.is_used |= version > Version::ZERO;
        &mut self.rows[usize::from(slot)][local]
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
        let watermark = &mut self.raised(slot, local, version).watermarks.evicted;
        let rises = version > *watermark;
        *watermark = (*watermark).max(version);
        rises
    }

    /// Raises the tombstone watermark. Returns whether it rose.
    pub(super) fn raise_tombstone(&mut self, slot: u16, local: usize, version: Version) -> bool {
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

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Memtable {
    /// Whether the tombstone watermark of a namespace is above zero in a partition.
    pub(crate) fn has_dropped_tombstones(&self, slot: NamespaceSlot, partition: PartitionId) -> bool {
        self.watermarks.row(slot, self.placement.local_partition(partition)).tombstone > Version::ZERO
    }

    /// The watermarks for the next process, which has no ghosts. A namespace without eviction stores its collection
    /// watermark as the tombstone watermark.
    pub(crate) fn watermarks_to_store(&self, slot: NamespaceSlot, partition: PartitionId) -> Watermarks {
        if !self.is_evictable(slot.0) {
            let tombstone = Version { hlc: self.collection_watermark(partition).below, ..Version::ZERO };
            return Watermarks { evicted: Version::ZERO, tombstone };
        }
        let WatermarkCell { watermarks, ghosted } =
            self.watermarks.cell(slot, self.placement.local_partition(partition));
        Watermarks { evicted: watermarks.evicted.max(ghosted), ..watermarks }
    }

    /// A dropped partition has no watermarks. If it returns, it comes from other owners with their watermarks.
    pub(super) fn reset_watermarks(&mut self, slot: u16, local: usize) {
        if self.watermarks.reset(slot, local) {
            self.note_watermark(slot, local);
        }
    }

    /// Resets the watermarks that the flush timestamp covers. They would reject older versions after its retirement.
    pub(crate) fn reset_flushed_watermarks(&mut self, slot: NamespaceSlot) {
        let flushed = self.flushed(slot);
        for local in 0..self.index.partitions() {
            if self.watermarks.reset_below(slot.0, local, flushed) {
                self.note_watermark(slot.0, local);
            }
        }
    }

    /// Adopts the watermarks of another replica of the partition. Namespaces without eviction have no watermarks.
    pub fn raise_watermarks(&mut self, slot: NamespaceSlot, partition: PartitionId, watermarks: Watermarks) {
        if self.is_evictable(slot.0) {
            let local = self.placement.local_partition(partition);
            let evicted = self.watermarks.raise_evicted(slot.0, local, self.unflushed(slot, watermarks.evicted));
            let tombstone = self.watermarks.raise_tombstone(slot.0, local, self.unflushed(slot, watermarks.tombstone));
            self.stats.evicted_watermark_raised += u64::from(evicted);
            self.stats.tombstone_watermark_raised += u64::from(tombstone);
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
