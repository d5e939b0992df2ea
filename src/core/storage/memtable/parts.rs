//! The entry points of the memtable's private parts. Each part has its state and its rules in its own file, and gets
//! the entries and all other inputs as arguments.

use super::Memtable;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::STEP_MS;
use crate::prediction::{ReadKind, ShardPrediction};
use crate::storage::NamespaceSlot;
use crate::storage::changes::Changed;
use crate::storage::reclaim::ReclaimRequest;
use crate::storage::record::Header;
use crate::storage::sampling::MemoryUsage;
use crate::storage::segments::Handle;
use crate::time::Wall;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

impl Memtable {
    /// A namespace has partitions for `sweep_flushed`.
    pub(in crate::storage) fn begin_flush_sweep(&mut self) {
        self.entries.flushing = true;
    }

    /// Frees the memory of flushed entries, a whole partition at a time. Returns whether there is more to do.
    pub(in crate::storage) fn sweep_flushed(&mut self, budget: &mut usize) -> bool {
        if !self.entries.flushing {
            return false;
        }
        self.entries.flushing = (0..self.entries.namespaces.len()).any(|slot| self.sweep_flushed_of(slot, budget));
        self.entries.flushing
    }

    /// Continues the sweep of expired records. Returns whether more work is due now.
    pub(in crate::storage) fn sweep_step(&mut self, budget: &mut usize) -> bool {
        while let Some(slot) = self.sweep.next_segment(&self.entries, budget) {
            if self.sweep_segment(slot, budget) {
                self.sweep.pass_segment(&self.entries, budget);
            }
        }
        self.sweep.has_pass()
    }

    /// The time step that the trees have reached; `None` while they contain entries that expired before it.
    pub(crate) fn trees_at(&self, wall: Wall) -> Option<u64> {
        let step = wall.0 / STEP_MS;
        (!self.sweep.has_due(step * STEP_MS) && !self.entries.ghosts.is_due(wall.0)).then_some(step)
    }

    /// Releases expired values while usage exceeds half of a limit. Returns whether more work is due now.
    pub(in crate::storage) fn release_expired_in_background(&mut self, budget: &mut usize) -> bool {
        let Some(mut pass) = self.unevictable.due_pass(self) else { return false };
        let has_more = self.release_segments(&mut pass, budget);
        self.unevictable.advance(pass, has_more, self.entries.wall);
        has_more
    }

    /// Turns the cache reserve on or off. It is on at first.
    pub(crate) fn set_cache_reserve(&mut self, is_on: bool) {
        self.unevictable.set_reserve(is_on);
    }

    /// Whether the cache reserve is on.
    #[inline]
    pub(in crate::storage) fn has_cache_reserve(&self) -> bool {
        self.unevictable.has_reserve()
    }

    /// Sets a fixed threshold for early collection, in bytes of garbage.
    pub(crate) fn set_garbage_max(&mut self, bytes: u64) {
        self.unevictable.set_garbage_max(bytes);
    }

    /// Whether garbage of namespaces without eviction takes enough memory to be collected early.
    pub(crate) fn has_much_garbage(&self) -> bool {
        self.unevictable.has_much_garbage(self)
    }

    /// An upper bound of the sizes of all values, which stays up to date.
    #[inline]
    pub(crate) fn largest_value(&self) -> &Arc<AtomicU32> {
        self.changes.largest_value()
    }

    /// Notes a changed key of a namespace that is stored on disk.
    pub(in crate::storage) fn note_change(&mut self, header: &Header, key: Box<[u8]>) {
        self.note_unstored(header.hash);
        self.changes.note_key(header, key);
    }

    /// Notes a raised watermark, even during a restore.
    pub(in crate::storage) fn note_watermark(&mut self, slot: u16, local: usize) {
        if self.entries.is_stored(slot) {
            self.changes.note_watermark(slot, self.entries.placement.partition(local));
        }
    }

    /// Whether the current entries are being restored from the disk.
    #[inline]
    pub(in crate::storage) fn is_quiet(&self) -> bool {
        self.changes.is_quiet()
    }

    /// Runs `change` without noting new entries: they are stored already. Entries that it evicts are noted.
    pub(crate) fn quietly<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        self.changes.set_quiet(true);
        let done = change(self);
        self.changes.set_quiet(false);
        done
    }

    /// Runs `change`, and forgets the keys that it notes for the disk.
    pub(in crate::storage) fn untracked(&mut self, change: impl FnOnce(&mut Self)) {
        let savepoint = self.changes.savepoint();
        change(self);
        self.changes.roll_back(savepoint);
    }

    /// The keys that changed, in order; some of them twice.
    pub(crate) fn take_changes(&mut self) -> Vec<Changed> {
        self.forget_unstored();
        self.changes.take_keys()
    }

    /// Takes at most `most` raised watermarks. They must be stored before the changes that raised them.
    pub(crate) fn take_risen(&mut self, most: usize) -> Vec<(NamespaceSlot, PartitionId)> {
        self.changes.take_watermarks(most)
    }

    /// Whether no entry has changed.
    #[inline]
    pub(crate) fn is_unchanged(&self) -> bool {
        !self.changes.has_keys()
    }

    /// Sets whether the entries of a declared namespace are stored on disk.
    pub(crate) fn set_stored(&mut self, slot: NamespaceSlot, stored: bool) {
        let namespace = self.entries.namespaces[usize::from(slot.0)].as_mut();
        namespace.expect("a namespace is declared before its first use").stored = stored;
    }

    /// Notes a new record.
    #[inline]
    pub(in crate::storage) fn note_held(&mut self, header: &Header, handle: Handle) {
        if header.cold_len() > self.largest_value().load(Ordering::Relaxed) {
            self.largest_value().store(header.cold_len(), Ordering::Relaxed);
        }
        let is_stored = self.entries.is_stored(header.namespace());
        if self.has_tier() {
            Header::set_in_store(self.entries.log.record_mut(handle), is_stored);
        }
        if is_stored && !self.is_quiet() {
            let key = header.key(self.entries.log.record(handle)).into();
            self.note_change(header, key);
        }
    }

    /// Notes a dropped record.
    #[inline]
    pub(in crate::storage) fn note_gone(&mut self, header: &Header, record: &[u8]) {
        if self.entries.is_stored(header.namespace()) {
            self.note_change(header, header.key(record).into());
        }
    }

    /// As `note_gone`, for a record that is still in its segment.
    #[inline]
    pub(in crate::storage) fn note_gone_at(&mut self, handle: Handle) {
        let header = Header::read(self.entries.log.record(handle));
        if self.entries.is_stored(header.namespace()) {
            let key = header.key(self.entries.log.record(handle)).into();
            self.note_change(&header, key);
        }
    }

    /// Takes the trees in which a ghost has got its value back.
    #[inline]
    pub(crate) fn take_filled(&mut self) -> Option<BTreeSet<(u8, PartitionId)>> {
        self.entries.ghosts.take_filled()
    }
}

// `Sampling`.
impl Memtable {
    fn memory_usage(&self) -> MemoryUsage {
        let (limit, reserved) = (self.limit, self.reserved);
        MemoryUsage { limit, accounted: self.accounted(), reserved, unevictable_large: self.large_bytes(false) }
    }

    /// Runs the models from now on, whenever there is memory for them.
    pub(crate) fn start_models(&mut self) {
        self.sampling.start(self.memory_usage());
    }

    /// Whether the models follow this key.
    #[inline]
    pub(crate) fn is_sampled(&self, hash: KeyHash) -> bool {
        self.sampling.contains(hash)
    }

    /// See `Sampling::needs_hit`.
    #[cold]
    pub(crate) fn models_need_hit(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.sampling.needs_hit(&self.entries, slot, hash)
    }

    /// Replays a read of a sampled key on the models.
    #[cold]
    pub(crate) fn sample_read(&mut self, hash: KeyHash, kind: ReadKind, is_hit: bool) {
        self.sampling.read(&self.entries, self.cold.as_deref(), hash, kind, is_hit);
    }

    /// Replays a read that counts for no hit ratio.
    #[cold]
    pub(crate) fn sample_use(&mut self, hash: KeyHash) {
        self.sampling.read_internally(&self.entries, self.cold.as_deref(), hash);
    }

    /// Replays a stored write or delete of a sampled key.
    #[cold]
    pub(super) fn sample_write(&mut self, hash: u64) {
        self.sampling.write(&self.entries, self.cold.as_deref(), hash);
    }

    /// Replays the flush of a namespace.
    pub(in crate::storage) fn sample_flush(&mut self, slot: NamespaceSlot) {
        self.sampling.flush(slot);
    }

    /// Replays the removal of a partition's namespaces with up to `copies` copies.
    pub(in crate::storage) fn sample_removal(&mut self, local: usize, copies: u8) {
        self.sampling.remove_partition(&self.entries, local, copies);
    }

    /// The background work of the models.
    pub(in crate::storage) fn maintain_models(&mut self) {
        if self.sampling.is_due(self.entries.wall) {
            self.sampling.maintain(&self.entries, self.memory_usage());
        }
    }

    /// The memory of the models.
    #[inline]
    pub(in crate::storage) fn models_bytes(&self) -> u64 {
        self.sampling.bytes()
    }

    /// Frees the models, and returns whether there were any.
    pub(in crate::storage) fn release_models(&mut self) -> bool {
        self.sampling.release()
    }

    /// The results of the models; `None` without models. `ids` has the namespace of each slot.
    pub(crate) fn prediction(&self, ids: &[NamespaceId]) -> Option<ShardPrediction> {
        self.sampling.prediction(ids)
    }
}

// `Reclaim`.
impl Memtable {
    /// Sets whether the streams of a namespace drop acknowledged entries when memory is short.
    pub(crate) fn set_trims_streams(&mut self, slot: NamespaceSlot, trims: bool) {
        self.entries.namespaces[usize::from(slot.0)].iter_mut().for_each(|namespace| namespace.trims_streams = trims);
    }

    /// Whether `next_reclaim` has work.
    #[inline]
    pub(crate) fn has_reclaims(&self) -> bool {
        self.reclaim.has_listed()
    }

    /// Whether a stream waits to be trimmed. Its producer may fill the memory within milliseconds.
    #[inline]
    pub(crate) fn has_stream_to_trim(&self) -> bool {
        self.reclaim.has_listed_stream()
    }

    /// See `Reclaim::list_stream`.
    pub(in crate::storage) fn trim_stream(&mut self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.reclaim.list_stream(&self.entries, &self.large, slot, hash)
    }

    /// Whether a namespace has a large stream with acknowledged entries that its settings keep.
    pub(crate) fn keeps_acknowledged(&self, slot: NamespaceSlot) -> bool {
        crate::storage::reclaim::keeps_acknowledged(&self.entries, &self.large, slot)
    }

    /// Continues the search for dead elements. Returns whether it has more to do now.
    pub(in crate::storage) fn search_reclaimable(&mut self, budget: &mut usize) -> bool {
        if self.reclaim.is_pass_due(&self.entries, self.accounted() > self.limit / 2) {
            let full =
                self.namespaces_where(|slot| !self.entries.is_evictable(slot.0) && self.is_nearly_refusing(slot));
            self.reclaim.begin_pass(&self.entries, &self.large, &full);
        }
        self.reclaim.has_pass() && {
            let renewable = self.namespaces_where(|slot| self.awaits_renewals(slot));
            self.reclaim.search(&self.entries, &renewable, budget)
        }
    }

    /// The declared namespaces that `selects` accepts.
    fn namespaces_where(&self, selects: impl Fn(NamespaceSlot) -> bool) -> Vec<NamespaceSlot> {
        let declared = (0..).zip(&self.entries.namespaces).filter(|(_, namespace)| namespace.is_some());
        declared.map(|(slot, _)| NamespaceSlot(slot)).filter(|slot| selects(*slot)).collect()
    }

    /// See `Reclaim::next_request`.
    pub(crate) fn next_reclaim(&mut self, now: Wall) -> Option<ReclaimRequest> {
        self.reclaim.next_request(&self.entries, &self.large, now)
    }
}
