//! Feeds the memtable's sampled keys to the models of `prediction`, and computes the capacity of each model.
//!
//! The models cover the entries whose number depends on the shard's limit. All other memory counts as fixed: namespaces
//! without eviction, namespaces at their `memory_max`, large collections, and the stubs of an SSD tier.
//!
//! Invariants:
//! - A request for a key outside the sample costs one comparison.
//! - The models count against the limit, and are freed when nothing else can be evicted.

#![expect(clippy::cast_possible_truncation, reason = "estimates are floats, and become sizes")]

use super::NamespaceSlot;
use super::eviction::{GHOST_SHARE, HIGH_WATER};
use super::memtable::Memtable;
use super::quota::Namespace;
use super::record::Header;
use super::segments::{Class, Log};
use crate::id::{KeyHash, NamespaceId};
use crate::merkle::Trees;
use crate::prediction::{Models, Observed, ReadKind, Room, SIZES, ShardPrediction};
use crate::time::Wall;
use crate::value::Hlc;

/// The interval at which the models are resized, in milliseconds.
const MAINTAIN_MS: u64 = 100;
/// The memory of a ghost, with its share of the index.
const GHOST_BYTES: f64 = 40.0;
/// The bytes of records in a byte of segments and index, until the cache is large enough to measure that.
const DENSITY_DEFAULT: f64 = 0.9;
/// Segments that hold few records: the spare one, half of each open one, and half of the one that is being cleaned.
const IDLE_SEGMENTS: f64 = 2.5;

/// The models of a memtable.
#[derive(Default)]
pub(super) struct Sampling {
    /// A copy of the models' threshold; 0 without models.
    threshold: u32,
    is_wanted: bool,
    models: Option<Box<Models>>,
    starts: u64,
    bytes: u64,
    maintained_at: Wall,
}

impl Sampling {
    /// The memory of the models.
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Frees the models, and returns whether there were any.
    pub(super) fn release(&mut self) -> bool {
        (self.threshold, self.bytes) = (0, 0);
        self.models.take().is_some()
    }

    fn update(&mut self, change: impl FnOnce(&mut Models)) {
        if let Some(models) = &mut self.models {
            change(models);
            self.threshold = models.threshold();
        }
    }
}

/// Whether more memory would let the namespace hold more entries.
fn is_modelled(namespace: &Namespace) -> bool {
    namespace.evictable && namespace.bytes < namespace.quota - namespace.quota / 10
}

impl Memtable {
    /// Runs the models from now on, whenever there is memory for them.
    pub(crate) fn start_models(&mut self) {
        self.sampling.is_wanted = true;
        self.allocate_models();
    }

    fn allocate_models(&mut self) {
        // Twice their size must be free, or the next write would free them again.
        let fits = |bytes: &u64| self.accounted() + 2 * bytes <= self.limit();
        if let Some(bytes) = Models::bytes_for(self.limit()).filter(fits).filter(|_| self.sampling.models.is_none()) {
            let models = Box::new(Models::new(self.limit()));
            (self.sampling.threshold, self.sampling.bytes) = (models.threshold(), bytes);
            self.sampling.models = Some(models);
            self.sampling.starts += 1;
        }
    }

    /// Whether the models follow this key.
    #[inline]
    pub(crate) fn is_sampled(&self, hash: KeyHash) -> bool {
        Models::samples(self.sampling.threshold, hash.0)
    }

    /// Whether the models must learn of a hit on this sampled key. Hot keys change no model, so the threads that read
    /// them write nothing.
    #[cold]
    pub(crate) fn models_need_hit(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.is_modelled(slot.0) && self.sampling.models.as_ref().is_some_and(|models| !models.is_popular(hash.0))
    }

    fn is_modelled(&self, namespace: u16) -> bool {
        self.namespaces[usize::from(namespace)].as_ref().is_some_and(is_modelled)
    }

    /// The value under a hash, if the models cover it.
    fn observe(&self, hash: u64) -> Option<Observed> {
        let is_match = |handle| Header::read(self.log.record(handle)).hash == hash;
        let record = self.log.record(self.index.find(self.placement.local(hash), hash, is_match)?);
        let header = Header::read(record);
        let is_covered = !header.is_tombstone() && !header.is_large() && self.is_modelled(header.namespace());
        is_covered.then(|| Observed {
            slot: NamespaceSlot(header.namespace()),
            bytes: if header.is_stub() { header.needed_with_value() } else { header.needed() },
            suits_tier: header.is_stub() || self.suits_tier(&header),
            written_at: Hlc(header.hlc).wall(),
            expires_at: header.expires_at(record),
            is_counter: header.is_counter(),
        })
    }

    /// Replays a read of a sampled key on the models.
    #[cold]
    pub(crate) fn sample_read(&mut self, hash: KeyHash, kind: ReadKind, is_hit: bool) {
        let is_known = self.sampling.models.as_ref().is_some_and(|models| models.contains(hash.0));
        let (wall, value) = (self.wall, is_hit.then(|| self.observe(hash.0)).flatten());
        let is_tiered = value.is_some_and(|value| value.suits_tier);
        self.sampling.update(|models| {
            match value {
                Some(value) if is_tiered => models.discount_tier_hit(hash.0, value.slot, kind),
                None if is_hit && kind == ReadKind::QuorumGet => models.count_remote_hit(hash.0),
                Some(_) | None => {}
            }
            match value.filter(|_| !is_known) {
                Some(value) => models.read_unknown(wall, hash.0, &value, is_tiered),
                None => models.read(wall, hash.0, kind, is_hit, is_tiered),
            }
        });
    }

    /// Replays a read that counts for no hit ratio. It is a hit if this memtable has a live value.
    #[cold]
    pub(crate) fn sample_use(&mut self, hash: KeyHash) {
        let is_hit = self.observe(hash.0).is_some_and(|value| value.expires_at.is_none_or(|at| at > self.wall));
        self.sample_read(hash, ReadKind::Internal, is_hit);
    }

    /// Replays a write or delete of a sampled key on the models, after the memtable has stored it.
    #[cold]
    pub(super) fn sample_write(&mut self, hash: u64) {
        let (wall, value) = (self.wall, self.observe(hash));
        self.sampling.update(|models| match value {
            Some(value) => models.write(wall, hash, &value),
            None => models.remove(hash),
        });
    }

    /// Replays the flush of a namespace.
    pub(super) fn sample_flush(&mut self, flushed: NamespaceSlot) {
        self.sampling.update(|models| models.remove_namespaces(|slot| slot == flushed));
    }

    /// Replays the removal of a partition's namespaces with up to `copies` copies.
    pub(super) fn sample_removal(&mut self, local: usize, copies: u8) {
        let Self { sampling, namespaces, placement, .. } = self;
        let goes = |slot: NamespaceSlot| namespaces[usize::from(slot.0)].is_some_and(|known| known.copies <= copies);
        sampling.update(|models| {
            models.remove_where(|hash, slot| placement.local(hash) == local && goes(slot));
            models.forget_evicted();
        });
    }

    /// The background work of the models.
    pub(super) fn maintain_models(&mut self) {
        if !self.sampling.is_wanted || self.wall.0.abs_diff(self.sampling.maintained_at.0) < MAINTAIN_MS {
            return;
        }
        self.sampling.maintained_at = self.wall;
        self.allocate_models();
        let Some(evictions) = self.sampling.models.as_ref().map(|models| models.evictions()) else { return };
        let (wall, rooms) = (self.wall, self.rooms(evictions));
        let Self { sampling, namespaces, .. } = self;
        let is_fixed = |slot: NamespaceSlot| !namespaces[usize::from(slot.0)].as_ref().is_some_and(is_modelled);
        sampling.update(|models| {
            models.remove_namespaces(is_fixed);
            models.maintain(wall, rooms);
        });
    }

    /// The capacity for modelled entries at each of `SIZES`. It solves `is_high` for other limits, with the overheads
    /// that this memtable has now.
    fn rooms(&self, evictions: [f64; SIZES.len()]) -> [Room; SIZES.len()] {
        let float = |bytes: u64| bytes as f64;
        let records = |which: fn(&Namespace) -> bool| {
            let selected = self.namespaces.iter().flatten().filter(|namespace| which(namespace));
            float(selected.map(|namespace| namespace.bytes.saturating_sub(namespace.large)).sum())
        };
        let idle = |limit: u64| IDLE_SEGMENTS * f64::from(Log::segment_bytes_for(limit));
        let (limit, segments) = (float(self.limit()), float(self.log.segments_bytes()));
        let kept = self.log.class_bytes(Class::Held) + self.log.class_bytes(Class::Stubs);
        let held = float(kept + self.large_bytes(false));
        let stubs = float(self.log.class_bytes(Class::Stubs) - self.log.class_waste(Class::Stubs));
        // The segments of namespaces that evict, with their part of the index.
        let evictable = segments - float(kept);
        let entries = float(self.stats.entries + self.stats.tombstones);
        let index = float(self.index.bytes()) * (1.0 - float(self.stats.stubs) / entries.max(1.0));
        let cache = evictable * (1.0 + index / (segments - float(self.log.class_bytes(Class::Stubs))).max(1.0));
        let density = match cache > limit / 8.0 {
            true => ((records(|namespace| namespace.evictable) - stubs) / (cache - idle(self.limit()))).clamp(0.5, 1.0),
            false => DENSITY_DEFAULT,
        };
        let at_quota = records(|namespace| namespace.evictable && !is_modelled(namespace));
        let proportional = float(self.reserved());
        let leaves = |limit: u64| float(Trees::new(limit, 1, self.placement.count()).leaves_bytes());
        let fixed = float(self.accounted() - self.ghosts.bytes() - self.sampling.bytes) - proportional - cache;
        // Background eviction keeps these bytes free, in proportion to the cache's share of the entries.
        let headroom = float(self.limit().saturating_sub(self.reserved())) * (1.0 - HIGH_WATER as f64 / 100.0);
        let cache_share = |cache: f64| cache / (cache + held).max(1.0);
        std::array::from_fn(|at| {
            let (size, other) = (SIZES[at], (limit * SIZES[at]) as u64);
            let ghosts = float(other / GHOST_SHARE) / GHOST_BYTES;
            let overheads = ghosts.min(evictions[at]) * GHOST_BYTES + float(Models::bytes_for(other).unwrap_or(0));
            let more_trees = float(self.trees.bytes()) * (leaves(other) / leaves(self.limit()) - 1.0);
            let most = ((limit - proportional) * size - fixed - more_trees - overheads).max(0.0);
            let cache = (0..4).fold(most, |cache, _| (most - headroom * size * cache_share(cache)).max(0.0));
            Room { bytes: ((cache - idle(other)) * density - at_quota).max(0.0), ghosts }
        })
    }

    /// The results of the models; `None` without models. `ids` has the namespace of each slot.
    pub(crate) fn prediction(&self, ids: &[NamespaceId]) -> Option<ShardPrediction> {
        let models = self.sampling.models.as_ref()?;
        Some(ShardPrediction {
            starts: self.sampling.starts,
            sampling_rate: models.rate(),
            is_reliable: models.is_reliable(),
            all_reads: models.all_reads(),
            gets: models.gets().filter_map(|(slot, extra)| Some((*ids.get(usize::from(slot.0))?, extra))).collect(),
        })
    }
}
