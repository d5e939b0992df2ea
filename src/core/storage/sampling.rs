//! Feeds the memtable's sampled keys to the models of `prediction`, and computes the capacity of each model.
//!
//! The models cover the entries whose number depends on the shard's limit. All other memory counts as fixed: entries
//! that are never evicted, namespaces at their `memory_max`, large collections, and the stubs of an SSD tier.
//!
//! Invariants:
//! - A request for a key outside the sample costs one comparison.
//! - The models count against the limit, and are freed when nothing else can be evicted.

#![expect(clippy::cast_possible_truncation, reason = "estimates are floats, and become sizes")]

use super::NamespaceSlot;
use super::demotion::Cold;
use super::entries::Entries;
use super::eviction::{GHOST_SHARE, HIGH_WATER};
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

/// The memory of a memtable, in bytes.
#[derive(Clone, Copy)]
pub(super) struct MemoryUsage {
    pub(super) limit: u64,
    /// All that counts against the limit.
    pub(super) accounted: u64,
    /// The part outside the memtable.
    pub(super) reserved: u64,
    /// The part in large collections of namespaces without eviction.
    pub(super) unevictable_large: u64,
}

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

/// Whether more memory would let the namespace hold more entries.
fn is_modelled(namespace: &Namespace) -> bool {
    namespace.evicts() && namespace.bytes < namespace.quota - namespace.quota / 10
}

/// Whether the models cover the namespace in this slot.
fn covers(entries: &Entries, slot: NamespaceSlot) -> bool {
    entries.namespaces[usize::from(slot.0)].as_ref().is_some_and(is_modelled)
}

/// The value under a hash, if the models cover it.
fn observe(entries: &Entries, cold: Option<&Cold>, hash: u64) -> Option<Observed> {
    let is_match = |handle| Header::read(entries.log.record(handle)).hash == hash;
    let record = entries.log.record(entries.index.find(entries.placement.local(hash), hash, is_match)?);
    let header = Header::read(record);
    let namespace = entries.namespaces[usize::from(header.namespace())].as_ref()?;
    let is_covered =
        !header.is_tombstone() && !header.is_large() && is_modelled(namespace) && namespace.may_evict(&header);
    is_covered.then(|| Observed {
        slot: NamespaceSlot(header.namespace()),
        bytes: if header.is_stub() { header.needed_with_value() } else { header.needed() },
        suits_tier: header.is_stub() || cold.is_some_and(|cold| cold.suits(&header)),
        written_at: Hlc(header.hlc).wall(),
        expires_at: header.expires_at(record),
        is_counter: header.is_counter(),
    })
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

    /// Runs the models from now on, whenever there is memory for them.
    pub(super) fn start(&mut self, usage: MemoryUsage) {
        self.is_wanted = true;
        self.allocate(usage);
    }

    fn allocate(&mut self, usage: MemoryUsage) {
        // Twice their size must be free, or the next write would free them again.
        let fits = |bytes: &u64| usage.accounted + 2 * bytes <= usage.limit;
        if let Some(bytes) = Models::bytes_for(usage.limit).filter(fits).filter(|_| self.models.is_none()) {
            let models = Box::new(Models::new(usage.limit));
            (self.threshold, self.bytes) = (models.threshold(), bytes);
            self.models = Some(models);
            self.starts += 1;
        }
    }

    /// Whether the models follow this key.
    #[inline]
    pub(super) fn contains(&self, hash: KeyHash) -> bool {
        Models::samples(self.threshold, hash.0)
    }

    /// Whether the models must learn of a hit on this sampled key. Hot keys change no model, so the threads that read
    /// them write nothing.
    pub(super) fn needs_hit(&self, entries: &Entries, slot: NamespaceSlot, hash: KeyHash) -> bool {
        covers(entries, slot) && self.models.as_ref().is_some_and(|models| !models.is_popular(hash.0))
    }

    /// Replays a read of a sampled key on the models.
    pub(super) fn read(&mut self, entries: &Entries, cold: Option<&Cold>, hash: KeyHash, kind: ReadKind, is_hit: bool) {
        let is_known = self.models.as_ref().is_some_and(|models| models.contains(hash.0));
        let (wall, value) = (entries.wall, is_hit.then(|| observe(entries, cold, hash.0)).flatten());
        let is_tiered = value.is_some_and(|value| value.suits_tier);
        self.update(|models| {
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
    pub(super) fn read_internally(&mut self, entries: &Entries, cold: Option<&Cold>, hash: KeyHash) {
        let is_hit =
            observe(entries, cold, hash.0).is_some_and(|value| value.expires_at.is_none_or(|at| at > entries.wall));
        self.read(entries, cold, hash, ReadKind::Internal, is_hit);
    }

    /// Replays a write or delete of a sampled key on the models, after the memtable has stored it.
    pub(super) fn write(&mut self, entries: &Entries, cold: Option<&Cold>, hash: u64) {
        let (wall, value) = (entries.wall, observe(entries, cold, hash));
        self.update(|models| match value {
            Some(value) => models.write(wall, hash, &value),
            None => models.remove(hash),
        });
    }

    /// Replays the flush of a namespace.
    pub(super) fn flush(&mut self, flushed: NamespaceSlot) {
        self.update(|models| models.remove_namespaces(|slot| slot == flushed));
    }

    /// Replays the removal of a partition's namespaces with up to `copies` copies.
    pub(super) fn remove_partition(&mut self, entries: &Entries, local: usize, copies: u8) {
        let Entries { namespaces, placement, .. } = entries;
        let goes = |slot: NamespaceSlot| namespaces[usize::from(slot.0)].is_some_and(|known| known.copies <= copies);
        self.update(|models| {
            models.remove_where(|hash, slot| placement.local(hash) == local && goes(slot));
            models.forget_evicted();
        });
    }

    /// Whether `maintain` should run now.
    #[inline]
    pub(super) fn is_due(&self, now: Wall) -> bool {
        self.is_wanted && now.0.abs_diff(self.maintained_at.0) >= MAINTAIN_MS
    }

    /// Allocates the models if they fit, and resizes them.
    pub(super) fn maintain(&mut self, entries: &Entries, usage: MemoryUsage) {
        debug_assert_eq!(self.models.is_some(), self.bytes > 0, "the models count against the limit while they exist");
        self.maintained_at = entries.wall;
        let others = usage.accounted - self.bytes;
        self.allocate(usage);
        let Some(evictions) = self.models.as_ref().map(|models| models.evictions()) else { return };
        let rooms = self.rooms(entries, MemoryUsage { accounted: others + self.bytes, ..usage }, evictions);
        self.update(|models| {
            models.remove_namespaces(|slot| !covers(entries, slot));
            models.maintain(entries.wall, rooms);
        });
    }

    /// The capacity for modelled entries at each of `SIZES`. It solves `is_high` for other limits, with the overheads
    /// that this memtable has now.
    fn rooms(&self, entries: &Entries, usage: MemoryUsage, evictions: [f64; SIZES.len()]) -> [Room; SIZES.len()] {
        let float = |bytes: u64| bytes as f64;
        let records = |which: fn(&Namespace) -> bool| {
            let selected = entries.namespaces.iter().flatten().filter(|namespace| which(namespace));
            float(selected.map(Namespace::evictable_record_bytes).sum())
        };
        let idle = |limit: u64| IDLE_SEGMENTS * f64::from(Log::segment_bytes_for(limit));
        let (limit, segments) = (float(usage.limit), float(entries.log.segments_bytes()));
        let kept = entries.log.class_bytes(Class::Held) + entries.log.class_bytes(Class::Stubs);
        let held = float(kept + usage.unevictable_large);
        let stubs = float(entries.log.class_bytes(Class::Stubs) - entries.log.class_waste(Class::Stubs));
        // The segments of namespaces that evict, with their part of the index.
        let evictable = segments - float(kept);
        let count = float(entries.stats.entries + entries.stats.tombstones);
        let index = float(entries.index.bytes()) * (1.0 - float(entries.stats.stubs) / count.max(1.0));
        let cache = evictable * (1.0 + index / (segments - float(entries.log.class_bytes(Class::Stubs))).max(1.0));
        let density = match cache > limit / 8.0 {
            true => ((records(|_| true) - stubs) / (cache - idle(usage.limit))).clamp(0.5, 1.0),
            false => DENSITY_DEFAULT,
        };
        let at_quota = records(|namespace| !is_modelled(namespace));
        let proportional = float(usage.reserved);
        let leaves = |limit: u64| float(Trees::new(limit, 1, entries.placement.count()).leaves_bytes());
        let fixed = float(usage.accounted - entries.ghosts.bytes() - self.bytes) - proportional - cache;
        // Background eviction keeps these bytes free, in proportion to the cache's share of the entries.
        let headroom = float(usage.limit.saturating_sub(usage.reserved)) * (1.0 - HIGH_WATER as f64 / 100.0);
        let cache_share = |cache: f64| cache / (cache + held).max(1.0);
        std::array::from_fn(|at| {
            let (size, other) = (SIZES[at], (limit * SIZES[at]) as u64);
            let ghosts = float(other / GHOST_SHARE) / GHOST_BYTES;
            let overheads = ghosts.min(evictions[at]) * GHOST_BYTES + float(Models::bytes_for(other).unwrap_or(0));
            let more_trees = float(entries.trees.bytes()) * (leaves(other) / leaves(usage.limit) - 1.0);
            let most = ((limit - proportional) * size - fixed - more_trees - overheads).max(0.0);
            let cache = (0..4).fold(most, |cache, _| (most - headroom * size * cache_share(cache)).max(0.0));
            Room { bytes: ((cache - idle(other)) * density - at_quota).max(0.0), ghosts }
        })
    }

    /// The results of the models; `None` without models. `ids` has the namespace of each slot.
    pub(super) fn prediction(&self, ids: &[NamespaceId]) -> Option<ShardPrediction> {
        let models = self.models.as_ref()?;
        Some(ShardPrediction {
            starts: self.starts,
            sampling_rate: models.rate(),
            is_reliable: models.is_reliable(),
            all_reads: models.all_reads(),
            gets: models.gets().filter_map(|(slot, extra)| Some((*ids.get(usize::from(slot.0))?, extra))).collect(),
        })
    }
}
