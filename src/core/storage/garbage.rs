//! Early collection of garbage in namespaces without eviction, and its watermark (anti_entropy/README.md, "Early
//! collection").
//!
//! Garbage is an entry that clients can never see again: a tombstone, an emptied collection or an expired value.
//! `anti_entropy::early_gc` decides when it may be dropped, after asking the other nodes.

use super::{NamespaceSlot, memtable::Memtable, record::Header};
use crate::{
    id::{KeyHash, PartitionId},
    time::Wall,
    value::Hlc,
};

/// Identifies messages that may carry a deleted write after early collection of its tombstone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CollectionWatermark {
    /// All collected versions are below it.
    pub(crate) below: Hlc,
    /// The clock at the last collection. An owner that sends an entry later does not hold a deleted version.
    pub(crate) at: Hlc,
}

impl CollectionWatermark {
    /// Whether `version` may be such a deleted write. `sent_at` is the clock of a message that carries the sender's
    /// current entry. Hints and read repairs pass `None`, because their entries are older than their messages.
    #[inline]
    pub(crate) fn covers(self, version: Hlc, sent_at: Option<Hlc>) -> bool {
        version < self.below && sent_at.is_none_or(|sent_at| sent_at <= self.at)
    }

    /// Raises both fields to those of `other`.
    pub(crate) fn raise(&mut self, other: Self) {
        *self = Self { below: self.below.max(other.below), at: self.at.max(other.at) };
    }
}

impl Memtable {
    /// The time since which the tombstone of `key` has been held, also one made by expiry. `None`: there is no
    /// tombstone, or it expires by itself.
    pub fn tombstone_since(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Option<Wall> {
        let record = self.entries.log.record(self.entries.find_valid(slot, hash.0, key)?);
        Header::read(record).since(record)
    }

    /// When the version of the tombstone under a hash was stored here; `None` as in `tombstone_since`.
    pub(crate) fn tombstone_stored_at(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<Wall> {
        let record = self.entries.log.record(self.entries.find_by_hash(slot, hash)?);
        Header::read(record).stored_at(record)
    }

    /// Calls `visit` with namespace, key hash and entry hash of a tree's garbage below `horizon`, in namespaces without
    /// eviction. Returns how many records it walked.
    pub(crate) fn visit_garbage(
        &self,
        (copies, partition): (u8, PartitionId),
        horizon: Hlc,
        mut visit: impl FnMut(NamespaceSlot, KeyHash, u64),
    ) -> usize {
        let mut walked = 0;
        for handle in self.entries.walk(self.entries.placement.local_partition(partition)) {
            let record = self.entries.log.record(handle);
            let header = Header::read(record);
            let namespace = header.namespace();
            walked += 1;
            let is_due = header.is_garbage() && Hlc(header.hlc) < horizon;
            if is_due && !self.entries.is_evictable(namespace) && self.entries.copies_of(namespace) == copies {
                visit(NamespaceSlot(namespace), KeyHash(header.hash), self.entry_hash(&header, record));
            }
        }
        walked
    }

    /// Whether the key's entry has this `entry_hash`, is garbage at `wall`, and is below `horizon`.
    pub(crate) fn is_garbage(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        entry_hash: u64,
        horizon: Hlc,
        wall: Wall,
    ) -> bool {
        !self.entries.is_evictable(slot.0)
            && self.by_hash(slot, hash).is_some_and(|(_, entry, held)| {
                held == entry_hash && entry.version.hlc < horizon && !entry.is_live(wall)
            })
    }

    /// Drops an entry that passed `is_garbage`, and raises the watermark of its partition.
    pub(crate) fn collect_early(&mut self, slot: NamespaceSlot, hash: KeyHash, watermark: CollectionWatermark) {
        let Some(handle) = self.entries.find_by_hash(slot, hash) else { return };
        let local = self.entries.placement.local(hash.0);
        self.raise_collection_watermark(self.entries.placement.partition(local), watermark);
        self.note_watermark(slot.0, local);
        self.drop_record(handle);
        self.settle();
    }
}
