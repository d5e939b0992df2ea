//! Early garbage collection and memory limits for namespaces without eviction. See `storage::garbage` and
//! `storage::unevictable`.

use super::Replica;
use crate::id::PartitionId;
use crate::merkle::TreeName;
use crate::storage::{CollectionWatermark, Full, NamespaceSlot};
use crate::time::{Now, Wall};
use crate::value::{Hlc, Version};
use crate::wire::anti_entropy::GcItem;
use crate::wire::peer::KeyRef;

impl Replica {
    /// See `Memtable::has_stream_to_trim`.
    #[inline]
    pub(crate) fn has_stream_to_trim(&self) -> bool {
        self.table.has_stream_to_trim()
    }

    /// See `Memtable::next_reclaim`.
    pub(crate) fn next_reclaim(&mut self, now: Now) -> Option<crate::storage::ReclaimRequest> {
        self.table.has_reclaims().then(|| self.table.next_reclaim(self.clock.wall(now)))?
    }

    /// The error for a write that finds too little memory. `reason` names the limit.
    #[cold]
    pub(crate) fn out_of_memory(&self, slot: NamespaceSlot, reason: &'static str) -> std::borrow::Cow<'static, str> {
        let advice = "a stream keeps entries that all its groups have acknowledged: trim it, or run \
                      `meshwork namespace set NAME --trim-acked true`";
        if self.table.keeps_acknowledged(slot) { format!("{reason}; {advice}").into() } else { reason.into() }
    }

    /// See `Shard::set_memory_ceiling`.
    pub(crate) fn set_memory_ceiling(&mut self, bytes: Option<u64>) {
        self.table.set_ceiling(bytes);
    }

    /// See `Shard::approach_memory_limit`.
    pub(crate) fn approach_memory_limit(&mut self, bytes: u64) -> u64 {
        self.table.approach_limit(bytes);
        self.config.memory = self.table.limit();
        self.config.memory
    }

    /// Turns the cache reserve on or off.
    pub(crate) fn set_cache_reserve(&mut self, is_on: bool) {
        self.table.set_cache_reserve(is_on);
    }

    /// Sets a fixed threshold for early collection, in bytes of garbage.
    pub(crate) fn set_garbage_max(&mut self, bytes: u64) {
        self.table.set_garbage_max(bytes);
    }

    /// Checks that an entry may grow by `growth` to `bytes`.
    pub(crate) fn room_to_grow(&mut self, slot: NamespaceSlot, bytes: u64, growth: u64) -> Result<(), Full> {
        self.table.room_to_grow(slot, bytes, growth)
    }

    /// Whether garbage takes enough memory to be collected early.
    pub(crate) fn has_much_garbage(&self) -> bool {
        self.table.has_much_garbage()
    }

    /// At most `most` items of a tree's garbage below `horizon`, and the number of records walked to find them.
    pub(crate) fn garbage(&self, tree: TreeName, horizon: Hlc, wall: Wall, most: usize) -> (Vec<GcItem>, usize) {
        let mut items = Vec::new();
        let walked = self.table.visit_garbage(tree, horizon, |slot, hash, entry_hash| {
            let item = self.namespace_in(slot).map(|namespace| GcItem { namespace, hash, entry_hash });
            items.extend(item.filter(|item| items.len() < most && !self.waits_for_regions(item, wall)));
        });
        (items, walked)
    }

    /// Whether exactly this item is held, as garbage below `horizon`.
    pub(crate) fn is_garbage(&self, item: &GcItem, horizon: Hlc, wall: Wall) -> bool {
        let is_garbage = |slot| self.table.is_garbage(slot, item.hash, item.entry_hash, horizon, wall);
        !self.waits_for_regions(item, wall) && self.slot(item.namespace).is_some_and(is_garbage)
    }

    /// Whether another region may still send a write below the horizon that this garbage covers. Only a volatile
    /// namespace collects beside its links, because its cache would otherwise fill with lasting ghosts.
    fn waits_for_regions(&self, item: &GcItem, wall: Wall) -> bool {
        self.rules(item.namespace).filter(|rules| rules.is_linked).is_some_and(|rules| {
            let stored_at = self.table.tombstone_stored_at(rules.slot, item.hash).filter(|_| rules.evicts_volatile);
            stored_at.is_none_or(|at| wall < at + crate::limits::LINKED_GARBAGE_AGE_MIN)
        })
    }

    /// Drops garbage below `horizon` that all owners hold.
    pub(crate) fn collect_early(&mut self, now: Now, item: &GcItem, horizon: Hlc) {
        let Some(slot) = self.slot(item.namespace) else { return };
        let watermark = CollectionWatermark { below: horizon, at: self.clock.reading(now) };
        self.table.collect_early(slot, item.hash, watermark);
    }

    /// Restores the collection watermark of an earlier process. Every message sent before now counts as late.
    pub(crate) fn restore_collection_watermark(&mut self, now: Now, partition: PartitionId, below: Hlc) {
        let at = Hlc::at(self.clock.wall(now));
        self.table.raise_collection_watermark(partition, CollectionWatermark { below, at });
    }

    /// Whether an arriving write may have been superseded by garbage that was collected. See
    /// `CollectionWatermark::covers`.
    #[inline]
    pub(crate) fn may_be_collected(
        &self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        version: Version,
        sent_at: Option<Hlc>,
    ) -> bool {
        self.table.may_be_collected(slot, key.hash, version.hlc, sent_at)
    }
}
