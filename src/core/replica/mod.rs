//! The local replica of a shard: its entries, the rules of their namespaces, and the clock that versions them.
//!
//! The fields of `Replica` are private. All other code of the shard reads, writes, joins, expires and forgets entries
//! by its methods:
//! - this file: the clock, memory accounting, and lookups
//! - `write`: new writes, joins with writes from elsewhere, and dropping entries
//! - `large`: the same for large collections
//! - `marks`: the entries that leases may serve
//! - `namespaces`: the rules
//! - `compare`: Merkle trees, watermarks and scans, for anti-entropy and range transfer
//! - `garbage`: early collection, and the memory of namespaces without eviction
//! - `exports`: the changes that other regions must get
//! - `cold`: the values in the SSD tier
//! - `durable`: the records on the disk
//!
//! Invariants:
//! - Only `value::join` decides which write wins.
//! - No method asks another node or another part of the shard. Callers pass the hints where they matter.
//! - The clock is read only when the time is needed, because a reading may raise the next version.

mod cleanup;
mod cold;
mod compare;
pub mod durable;
mod exports;
mod garbage;
mod large;
mod marks;
mod namespaces;
mod write;

pub(crate) use cold::LoadResult;
pub(crate) use large::{Join, Merged, apply_deltas};
pub(crate) use namespaces::NamespaceRules;
pub(crate) use write::{Advance, Stamp};

use crate::clock::{Clock, MeshTime, Skew};
use crate::config::ShardConfig;
use crate::hints::HintStore;
use crate::id::{KeyHash, NamespaceId};
use crate::prediction::{ReadKind, ShardPrediction};
use crate::rng::SeededMap;
use crate::stats::ShardStats;
use crate::storage::{
    LocalCopy, Lookup, Mark, Memtable, MemtableConfig, NamespaceSlot, PREFETCH_BATCH, Pin, Prefetched,
};
use crate::tier::loads::Loads;
use crate::time::{Mono, Now, Wall};
use crate::value::field_expiry::has_expiries;
use crate::value::join::wins;
use crate::value::large::{Limits, is_large};
use crate::value::merge_rules::needs_merge_rules;
use crate::value::mutation::{Base, run};
use crate::value::{Body, Entry, Hlc, Kind, Mutation, MutationResult, Version};
use crate::wire::peer::KeyRef;
use cleanup::PendingCleanup;
use durable::Durable;
use std::time::Duration;

/// Restored records leave headroom: 1/`RESTORE_HEADROOM_SHARE` of the memory, and at least `RESTORE_HEADROOM` bytes or
/// half of the free memory.
const RESTORE_HEADROOM_SHARE: u64 = 64;
const RESTORE_HEADROOM: u64 = 64 << 10;

/// The entries of one shard. See the module.
pub(crate) struct Replica {
    config: ShardConfig,
    table: Memtable,
    clock: Clock,
    rules: SeededMap<NamespaceId, NamespaceRules>,
    /// The namespace of each slot.
    spaces: Vec<NamespaceId>,
    /// Void trees that wait to be dropped one at a time.
    leaving: PendingCleanup,
    durable: Durable,
    large_limits: Limits,
    /// `None`: there is no SSD tier.
    loads: Option<Box<Loads>>,
}

/// The local copy of a key, and the clock that decides whether it has expired.
pub(crate) struct OwnCopy<'a> {
    /// The newer of the key's entry and hint.
    pub(crate) found: LocalCopy<'a>,
    clock: &'a mut Clock,
}

impl OwnCopy<'_> {
    /// As `Replica::served_until`, while the entry is borrowed.
    #[inline]
    pub(crate) fn served_until(&mut self, now: Now) -> Wall {
        self.clock.reading(now).wall()
    }
}

impl Replica {
    /// An empty replica without namespaces.
    pub(crate) fn new(config: &ShardConfig) -> Self {
        let table = Memtable::new(MemtableConfig {
            limit: config.memory,
            partitions: config.partitions,
            shards: config.shards,
            shard: config.shard,
            seed: config.seed,
        });
        // Restored records wait beside an empty memtable, which needs headroom to load them.
        let room = config.memory.saturating_sub(table.accounted());
        let headroom = (config.memory / RESTORE_HEADROOM_SHARE).max(RESTORE_HEADROOM.min(room / 2));
        Self {
            config: config.clone(),
            table,
            clock: Clock::new(config.clock_floor),
            rules: SeededMap::with_hasher(foldhash::fast::FixedState::with_seed(config.seed)),
            spaces: Vec::new(),
            leaving: PendingCleanup::default(),
            large_limits: Limits::default(),
            loads: None,
            durable: Durable::new(room.saturating_sub(headroom)),
        }
    }

    /// Updates the clock from the machine's clocks. Called with every input.
    #[inline]
    pub(crate) fn observe(&mut self, now: Now) {
        self.clock.observe(now);
    }

    /// Sets the mesh time that the clock follows.
    pub(crate) fn follow(&mut self, time: MeshTime, now: Now) {
        self.clock.follow(time, now);
    }

    /// The mesh's wall time, which decides on expiry.
    #[inline]
    pub(crate) fn wall(&self, now: Now) -> Wall {
        self.clock.wall(now)
    }

    /// The latest reading of the clock.
    #[inline]
    pub(crate) fn latest_reading(&self) -> Hlc {
        self.clock.last()
    }

    /// The time that decides on expiry for clients. It is never behind a version that this clock has seen.
    #[inline]
    pub(crate) fn served_until(&mut self, now: Now) -> Wall {
        self.clock.reading(now).wall()
    }

    /// A reading of the clock.
    #[inline]
    pub(crate) fn reading(&mut self, now: Now) -> Hlc {
        self.clock.reading(now)
    }

    /// See `Clock::reading_for_peers`.
    #[inline]
    pub(crate) fn reading_for_peers(&mut self, now: Now) -> Hlc {
        self.clock.reading_for_peers(now)
    }

    /// Merges the clock reading of a message.
    ///
    /// # Errors
    /// The reading is too far ahead or behind, and is ignored.
    #[inline]
    pub(crate) fn receive(&mut self, theirs: Hlc, now: Now) -> Result<(), Skew> {
        self.clock.receive(theirs, now)
    }

    /// Makes later versions exceed `seen`, unless that is beyond the clock's bounds.
    #[inline]
    pub(crate) fn raise_clock(&mut self, seen: Hlc, now: Now) {
        self.clock.raise(seen, now);
    }

    /// This node's own copy of a key. Counts the use.
    #[inline]
    pub(crate) fn read<'a>(&'a mut self, hints: &'a HintStore, slot: NamespaceSlot, key: &KeyRef<'_>) -> OwnCopy<'a> {
        let Self { table, clock, .. } = self;
        let own = table.read(slot, key.hash, key.key);
        // An evicted entry may have been newer than a hint for another node. The hint is then ignored.
        let found = hints.find_newer(key, own.known_version()).map_or(own, |hint| LocalCopy::Entry(hint.as_entry()));
        OwnCopy { found, clock }
    }

    /// As `read`, for a caller that needs only the version and the expiry. It is never `Cold`: the entry of a stub has
    /// an empty value.
    #[inline]
    pub(crate) fn read_version<'a>(
        &'a mut self,
        hints: &'a HintStore,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
    ) -> LocalCopy<'a> {
        if self.stub(slot, key).is_none() {
            return self.read(hints, slot, key).found;
        }
        self.table.count_version_read(slot, key.hash);
        let (entry, _) = self.stub(slot, key).expect("it was just found");
        LocalCopy::Entry(hints.find_newer(key, entry.version).map_or(entry, |hint| hint.as_entry()))
    }

    /// The entry of a key, if it needs no conversion and stays live for `expiry_margin`. Counts the use.
    #[inline]
    pub(crate) fn hit(
        &mut self,
        mono: Mono,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        expiry_margin: Duration,
    ) -> Option<Entry<'_>> {
        let Self { table, clock, .. } = self;
        let mut is_hit = |entry: &Entry<'_>| is_served(entry, clock.reading_at(mono).wall() + expiry_margin);
        if table.is_sampled(hash) && matches!(table.peek(slot, hash, key), Lookup::Found(entry) if is_hit(&entry)) {
            table.sample_read(hash, ReadKind::Get, true);
        }
        let Lookup::Found(entry) = table.get(slot, hash, key) else { return None };
        is_hit(&entry).then_some(entry)
    }

    /// As `hit`, through a shared reference. Also returns whether `touch` would change nothing.
    #[inline]
    pub(crate) fn get_shared(
        &self,
        mono: Mono,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        lookup: (Prefetched<'_>, Option<Mark>),
        expiry_margin: Duration,
    ) -> Option<(Entry<'_>, bool)> {
        let (entry, is_popular) = self.table.get_shared(slot, hash, key, lookup)?;
        let is_popular = is_popular && !(self.table.is_sampled(hash) && self.table.models_need_hit(slot, hash));
        is_served(&entry, self.clock.shown_at(mono).wall() + expiry_margin).then_some((entry, is_popular))
    }

    /// Prefetches the records of the first `PREFETCH_BATCH` hashes for `get_shared`.
    #[inline]
    pub(crate) fn prefetch_batch(&self, hashes: impl Iterator<Item = KeyHash>) -> [Prefetched<'_>; PREFETCH_BATCH] {
        self.table.entries().prefetch_batch(hashes)
    }

    /// Counts a use of each entry of these hashes.
    #[inline]
    pub(crate) fn touch(&mut self, hashes: impl Iterator<Item = KeyHash>) {
        for hash in hashes {
            self.table.touch(hash);
            self.sample_read(hash, ReadKind::Get, true);
        }
    }

    /// Reports a read and its result to the models of `prediction`.
    #[inline]
    pub(crate) fn sample_read(&mut self, hash: KeyHash, kind: ReadKind, is_hit: bool) {
        if self.table.is_sampled(hash) {
            self.table.sample_read(hash, kind, is_hit);
        }
    }

    /// As `sample_read`, for a read that only this replica has answered and that counts for no hit ratio.
    #[inline]
    pub(crate) fn sample_use(&mut self, hash: KeyHash) {
        if self.table.is_sampled(hash) {
            self.table.sample_use(hash);
        }
    }

    /// See `Shard::start_predictions`.
    pub(crate) fn start_predictions(&mut self) {
        self.table.start_models();
    }

    /// See `Shard::prediction`.
    pub(crate) fn prediction(&self) -> Option<ShardPrediction> {
        self.table.prediction(&self.spaces)
    }

    /// Runs a query on the local value, and counts the use. Returns the value's version (`ZERO`: no value) and the
    /// result. `None`: the value is cold, or of another kind.
    pub(crate) fn run_query(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        query: &Mutation<'_>,
    ) -> Option<(Version, MutationResult)> {
        // All turns of a snapshot must meet at one node, which is the coordinator.
        if query.snapshot_query().is_some() {
            return None;
        }
        let wall = self.clock.reading(now).wall();
        let entry = match self.table.get(slot, key.hash, key.key) {
            Lookup::Found(entry) => Some(entry),
            Lookup::Cold(_) => return None,
            Lookup::Ghost(_) | Lookup::Absent => None,
        };
        let version = entry.filter(|entry| entry.is_live(wall)).map_or(Version::ZERO, |entry| entry.version);
        let base = Base::new(entry, wall);
        if entry.is_some_and(|entry| entry.is_large()) {
            let base = Base::new(self.held(slot, key), wall);
            return self
                .setting(key)
                .run(self.large(slot, key), query, &base, version)
                .ok()
                .map(|(answer, _)| (version, answer));
        }
        run(query, &base, version).ok().map(|(answer, _)| (version, answer))
    }

    /// The entry or ghost of a key, ignoring hints. Does not count as a use.
    #[inline]
    pub(crate) fn peek(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        self.table.peek(slot, hash, key)
    }

    /// The held entry under a key, if the write `version` wins over it.
    pub(crate) fn displaced_by(&self, slot: NamespaceSlot, key: &KeyRef<'_>, version: Version) -> Option<Entry<'_>> {
        match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(held) if wins(version, held.version) => Some(held),
            Lookup::Found(_) | Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => None,
        }
    }

    /// Prefetches the memory that lookups of these keys need.
    #[inline]
    pub(crate) fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.table.entries().prefetch(hashes);
    }

    /// Prefetches the memory that `unpin` needs.
    #[inline]
    pub(crate) fn prefetch_pinned(&self, pin: Pin) {
        self.table.entries().prefetch_pinned(pin);
    }

    /// Prefetches the Merkle leaves that writes of these keys change.
    #[inline]
    pub(crate) fn prefetch_trees(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.table.entries().prefetch_trees(hashes);
    }

    /// The bytes of other data that count against the limit.
    #[inline]
    pub(crate) fn reserved(&self) -> u64 {
        self.table.reserved()
    }

    /// Bytes of the limit that the memtable leaves for other data. `reserved` is the current reservation.
    pub(crate) fn room_beside(&self, reserved: u64) -> u64 {
        self.table.limit().saturating_sub(self.table.accounted() - reserved)
    }

    /// Evicts entries until `bytes` of other data fit. Returns whether they do.
    pub(crate) fn room_for(&mut self, bytes: u64) -> bool {
        self.table.room_for(bytes)
    }

    /// As `room_for`, but a failure does not count as out of memory.
    pub(crate) fn free(&mut self, bytes: u64) -> bool {
        self.table.free(bytes)
    }

    /// Whether changes wait to be written to disk.
    #[inline]
    pub(crate) fn has_changes(&self) -> bool {
        self.config.disk && !self.table.is_unchanged() || self.has_tier_work()
    }

    /// Bytes of the disk's queues.
    #[inline]
    pub(crate) fn disk_bytes(&self) -> u64 {
        if self.config.disk { self.durable.bytes() } else { 0 }
    }

    /// Whether the accounted memory exceeds the limit, because snapshots keep pages that edits have replaced.
    #[inline]
    pub(crate) fn is_over_limit(&self) -> bool {
        self.table.heap().bytes() > 0 && self.table.accounted() > self.table.limit()
    }

    /// Sets the bytes that the shard holds outside the memtable.
    pub(crate) fn set_reserved(&mut self, bytes: u64) {
        self.table.set_reserved(bytes);
    }

    /// `stats` with the counters and gauges of entries.
    pub(crate) fn counted(&self, stats: ShardStats) -> ShardStats {
        let (table, unevictable) = (self.table.stats(), self.table.unevictable_usage());
        let entries = table.entries + table.tombstones;
        let skewed = skewed_from(entries, stats.partitions_ready + stats.partitions_warming);
        ShardStats {
            entries,
            partitions_skewed: if entries < skewed { 0 } else { self.table.entries().partitions_from(skewed) },
            tombstones: table.tombstones,
            ghosts: table.ghosts,
            evictions: table.evictions,
            counters_evicted: table.counters_evicted,
            expired: table.expired,
            out_of_memory: table.out_of_memory,
            memory_bytes: self.table.accounted(),
            memory_limit_bytes: self.table.limit(),
            unevictable_bytes: unevictable.bytes,
            unevictable_limit_bytes: unevictable.limit,
            garbage_bytes: unevictable.garbage,
            volatile_garbage_bytes: unevictable.volatile_garbage,
            shards_nearly_full: u64::from(unevictable.is_nearly_full()),
            quotas_nearly_full: unevictable.quotas_nearly_full,
            shards_whole: u64::from(self.durable.is_whole()),
            stores_waiting: self.durable.waiting_stores(),
            ..stats
        }
    }
}

/// The size from which one of `partitions` is skewed: 100,000 entries, and ten times the average of the others.
fn skewed_from(entries: u64, partitions: u64) -> u64 {
    const FACTOR: u64 = 10;
    if partitions < 2 { u64::MAX } else { (FACTOR * entries / (FACTOR + partitions - 1)).max(100_000) }
}

/// Whether an entry is live at `wall`, and can be sent as it is stored. A counter must first be converted to text,
/// a hash must lose its expiries and merge states, and a large collection needs its elements.
#[inline]
fn is_served(entry: &Entry<'_>, wall: Wall) -> bool {
    let is_converted = |value| {
        Kind::of_value(value).is_some_and(|kind| {
            kind == Kind::Counter || has_expiries(value) || is_large(value) || needs_merge_rules(value)
        })
    };
    !matches!(entry.body, Body::Value(value) if is_converted(value)) && entry.is_live(wall)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{ActorId, ClusterId, NodeId, ShardId},
        storage::Put,
    };

    #[test]
    fn a_large_partition_does_not_count_for_the_average_that_it_is_compared_with() {
        assert!(skewed_from(1_000_000, 4) <= 1_000_000 && skewed_from(1_000_000, 1_024) == 100_000);
        assert_eq!(skewed_from(1_300_000, 4), 1_000_000, "the others have 100,000 each");
        assert!(skewed_from(1_000_000, 1) > 1_000_000);
    }

    /// An owner can keep a hint for another owner and evict its own newer copy: the hint is then no answer.
    #[test]
    fn a_hint_older_than_what_was_evicted_is_no_answer() {
        let (slot, namespace, hash) = (NamespaceSlot(0), NamespaceId(1), KeyHash(7));
        let config = ShardConfig {
            node: NodeId(1),
            shard: ShardId(0),
            shards: 1,
            cluster: ClusterId(1),
            partitions: 1,
            actor: ActorId(1),
            memory: 256 << 10,
            clock_floor: Hlc::default(),
            disk: false,
            kept: None,
            seed: 1,
        };
        let (mut replica, mut hints) = (Replica::new(&config), HintStore::new(1 << 20));
        replica.table.namespace(slot, true, 3);
        let at = |ms| Version { hlc: Hlc::at(Wall(ms)), actor: ActorId(1) };
        let entry = |ms, value| Entry { version: at(ms), expires_at: None, hold_until: None, body: Body::Value(value) };
        hints.store(Wall(10), NodeId(2), namespace, hash, b"k", &entry(10, b"old")).unwrap();
        let key = KeyRef { namespace, hash, key: b"k" };
        let show = |replica: &mut Replica| match replica.read(&hints, slot, &key).found {
            LocalCopy::Entry(entry) => Ok(entry.version),
            other => Err(other.known_version()),
        };
        assert_eq!(show(&mut replica), Ok(at(10)));
        // It is not read while it is here, because used entries stay.
        let put = replica.table.put(Wall(20), slot, hash, b"k", &entry(20, b"new"), Default::default());
        assert!(matches!(put, Put::Applied { .. }));
        for other in 0..10_000u64 {
            let key = other.to_be_bytes();
            let spread = KeyHash(other.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1 << 40);
            let put = replica.table.put(Wall(21), slot, spread, &key, &entry(15, &[0; 64]), Default::default());
            assert!(matches!(put, Put::Applied { .. }));
        }
        assert!(show(&mut replica).is_err_and(|forgotten| forgotten >= at(20)), "it was evicted and is not denied");
    }
}
