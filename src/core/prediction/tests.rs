//! Tests of the models on a real memtable. `tests/bench/predictions.rs` measures their accuracy on many workloads.

use super::{Models, Observed, REAL_SIZE, ReadKind, ShardPrediction};
use crate::id::{ActorId, KeyHash, NamespaceId, NamespaceSlot, PartitionId, ShardId};
use crate::rng::Rng;
use crate::storage::{Lookup, Memtable, MemtableConfig, Put};
use crate::time::Wall;
use crate::value::{Body, Entry, Hlc, Version};

const CACHE: NamespaceSlot = NamespaceSlot(0);
const KEPT: NamespaceSlot = NamespaceSlot(1);
const LIMIT: u64 = 4 << 20;

struct Cache {
    table: Memtable,
    now: Wall,
    rng: Rng,
}

fn hash(key: u64) -> KeyHash {
    KeyHash(Rng::new(key).next())
}

impl Cache {
    fn new(limit: u64, has_models: bool) -> Self {
        let mut table = Memtable::new(MemtableConfig { limit, partitions: 4, shards: 1, shard: ShardId(0), seed: 1 });
        table.namespace(CACHE, true, 1);
        table.namespace(KEPT, false, 1);
        if has_models {
            table.start_models();
        }
        Self { table, now: Wall(1_000_000), rng: Rng::new(1) }
    }

    fn put(&mut self, slot: NamespaceSlot, key: u64, body: Body<'_>) -> Put {
        self.now.0 += 1;
        if self.now.0.is_multiple_of(16) {
            while self.table.work(self.now, 200) {}
        }
        let version = Version { hlc: Hlc::at(self.now), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body };
        self.table.put(self.now, slot, hash(key), &key.to_be_bytes(), &entry, Default::default())
    }

    /// Reads a key, and fills a miss.
    fn read(&mut self, key: u64) -> bool {
        let is_hit = matches!(self.table.read(CACHE, hash(key), &key.to_be_bytes()), crate::storage::LocalCopy::Entry(entry) if !entry.body.is_empty());
        if self.table.is_sampled(hash(key)) {
            self.table.sample_read(hash(key), ReadKind::Get, is_hit);
        }
        if !is_hit {
            assert!(matches!(self.put(CACHE, key, Body::Value(&[7; 2_000])), Put::Applied { .. }));
        }
        is_hit
    }

    /// Reads `count` keys below `keys`, and returns the hit ratios at each size in percent.
    fn read_skewed(&mut self, keys: u64, count: u32) -> [f64; 4] {
        let extra = |cache: &Self| cache.prediction().unwrap_or_default().all_reads.hits;
        let (before, mut hits) = (extra(self), 0.0);
        for _ in 0..count {
            let most = self.rng.below(keys) + 1;
            let key = self.rng.below(most);
            hits += f64::from(self.read(key));
        }
        std::array::from_fn(|at| (hits + extra(self)[at] - before[at]) * 100.0 / f64::from(count))
    }

    fn prediction(&self) -> Option<ShardPrediction> {
        self.table.prediction(&[NamespaceId(1), NamespaceId(2)])
    }

    /// The number of entries that fit a namespace without eviction.
    fn fill_kept(&mut self) -> usize {
        (1 << 40..)
            .take_while(|key| matches!(self.put(KEPT, *key, Body::Value(&[7; 500])), Put::Applied { .. }))
            .count()
    }
}

#[test]
fn memory_without_eviction_counts_as_fixed() {
    let [(one, one_bytes), (two, two_bytes)] = [LIMIT, 2 * LIMIT].map(|limit| {
        let mut cache = Cache::new(limit, true);
        (1 << 40..).take(1_000).for_each(|key| _ = cache.put(KEPT, key, Body::Value(&[7; 2_000])));
        cache.read_skewed(8_000, 10_000);
        (cache.read_skewed(8_000, 30_000), cache.table.bytes_of(CACHE))
    });
    // Twice the memory is far more than twice the cache.
    assert!(2 * two_bytes > 5 * one_bytes, "{one_bytes} {two_bytes}");
    assert!((one[2] - two[REAL_SIZE]).abs() < 3.0 && (two[0] - one[REAL_SIZE]).abs() < 3.0, "{one:?} {two:?}");
}

#[test]
fn more_memory_gains_nothing_for_deleted_or_flushed_keys_or_at_a_quota() {
    let loses: [fn(&mut Cache); 4] = [
        |cache| (0..4_000).for_each(|key| _ = cache.put(CACHE, key, Body::Tombstone)),
        |cache| assert!(cache.table.flush(CACHE, Hlc::at(cache.now))),
        |cache| (0..4).for_each(|partition| cache.table.remove_trees((PartitionId(partition), 1), false)),
        |cache| {
            cache.table.set_quota(CACHE, Some(LIMIT / 4));
            cache.table.work(Wall(cache.now.0 + 100), 1);
        },
    ];
    let gain = |lose: fn(&mut Cache)| {
        let mut cache = Cache::new(LIMIT, true);
        (0..4_000).for_each(|key| _ = cache.read(key));
        lose(&mut cache);
        (0..100).for_each(|key| _ = cache.read(key));
        cache.prediction().unwrap().gets[0].1.hits[3]
    };
    assert!(gain(|_| {}) > 30.0, "four times the memory holds the first keys");
    assert_eq!(loses.map(gain), [0.0; 4]);
}

#[test]
fn the_models_count_against_the_limit_and_give_way_to_entries_without_eviction() {
    let [mut with, mut without] = [true, false].map(|has_models| Cache::new(LIMIT, has_models));
    let bytes = with.table.accounted() - without.table.accounted();
    assert!((LIMIT / 40..LIMIT / 28).contains(&bytes), "{bytes}");
    [&mut with, &mut without].into_iter().for_each(|cache| cache.table.set_cache_reserve(false));
    assert_eq!(with.fill_kept(), without.fill_kept());
    assert!(with.prediction().is_none() && with.table.accounted() <= LIMIT);

    with.table.flush(KEPT, Hlc::at(with.now));
    (0..200).for_each(|key| _ = with.put(CACHE, key, Body::Value(b"small")));
    assert_eq!(with.prediction().unwrap().starts, 2, "they return with free memory");
    assert!(Cache::new(1 << 20, true).prediction().is_none(), "a tiny shard has none");
}

#[test]
fn few_large_values_give_no_prediction() {
    let mut cache = Cache::new(LIMIT, true);
    (0..400).for_each(|key| _ = cache.put(CACHE, key, Body::Value(&[7; 50_000])));
    assert!(!cache.prediction().unwrap().is_reliable);
}

#[test]
fn a_cache_that_will_hold_enough_keys_is_reliable_while_it_fills() {
    let mut cache = Cache::new(LIMIT, true);
    for key in 0..2_000 {
        _ = cache.put(CACHE, key, Body::Value(&[7; 3_000]));
        assert!(cache.prediction().unwrap().is_reliable, "with {key} keys");
    }
}

#[test]
fn hits_on_a_hot_sampled_key_stop_reaching_the_models() {
    let mut cache = Cache::new(LIMIT, true);
    let key = (0..).find(|key| cache.table.is_sampled(hash(*key))).unwrap();
    let needed = [(); 5].map(|()| {
        cache.read(key);
        cache.table.models_need_hit(CACHE, hash(key))
    });
    assert_eq!(needed, [true, true, true, false, false]);
    assert!(matches!(cache.table.peek(CACHE, hash(key), &key.to_be_bytes()), Lookup::Found(_)));
}

#[test]
fn the_sampling_rate_follows_the_number_of_keys_and_the_tables_never_grow() {
    let (mut models, rooms) = (Models::new(LIMIT), [super::Room { bytes: 1e12, ghosts: 0.0 }; 4]);
    let (rate, index_bytes) = (models.rate(), models.index_bytes());
    let value = Observed {
        slot: CACHE,
        bytes: 64,
        written_at: Wall(0),
        expires_at: Some(Wall(1_000)),
        is_counter: false,
        suits_tier: false,
    };
    models.maintain(Wall(0), rooms);
    for hash in (0..200_000).map(|key| hash(key).0) {
        if Models::samples(models.threshold(), hash) {
            models.write(Wall(0), hash, &value);
        }
    }
    assert!(models.rate() < rate / 20.0, "{}", models.rate());
    assert_eq!(models.index_bytes(), index_bytes);
    // All keys expire.
    (1..100).for_each(|minute| models.maintain(Wall(minute * 60_000), rooms));
    assert_eq!(models.rate(), rate);
}

#[test]
fn a_direct_read_that_the_client_repeats_counts_once() {
    let mut cache = Cache::new(LIMIT, true);
    let key = (0..).find(|key| cache.table.is_sampled(hash(*key))).unwrap();
    cache.read(key);
    let mut corrected = |reads: &[(ReadKind, bool)]| {
        reads.iter().for_each(|(kind, is_hit)| cache.table.sample_read(hash(key), *kind, *is_hit));
        let ShardPrediction { all_reads, sampling_rate, .. } = cache.prediction().unwrap();
        [all_reads.reads, all_reads.hits[REAL_SIZE]].map(|sum| (sum * sampling_rate).round())
    };
    assert_eq!(corrected(&[(ReadKind::QuorumGet, true), (ReadKind::Vote, true), (ReadKind::Get, true)]), [0.0, 0.0]);
    assert_eq!(corrected(&[(ReadKind::Vote, false), (ReadKind::QuorumGet, true)]), [-1.0, 0.0]);
    assert_eq!(corrected(&[(ReadKind::Vote, true), (ReadKind::QuorumGet, true)]), [-2.0, -1.0]);
    assert_eq!(corrected(&[(ReadKind::QuorumGet, true)]), [-2.0, -1.0]);
}

#[test]
fn hits_from_a_tier_do_not_count_as_hits_from_memory() {
    let mut models = Models::new(LIMIT);
    let value = Observed {
        slot: CACHE,
        bytes: 999,
        written_at: Wall(0),
        expires_at: None,
        is_counter: false,
        suits_tier: true,
    };
    models.discount_tier_hit(1, CACHE, ReadKind::Get);
    models.read_unknown(Wall(0), 1, &value, true);
    // The first read has promoted the value.
    models.discount_tier_hit(1, CACHE, ReadKind::Get);
    models.read(Wall(0), 1, ReadKind::Get, true, true);
    assert_eq!(models.all_reads().hits.map(|hits| (hits * models.rate()).round()), [-1.0; 4]);
}
