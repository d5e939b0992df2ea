//! Tests of a full memtable without eviction: rejected writes, and the ways to free memory.

use super::{audit::audit, *};
use crate::{
    id::ActorId,
    rng::Rng,
    value::{Body, Hlc},
};

const CACHE: NamespaceSlot = NamespaceSlot(0);
const KEPT: NamespaceSlot = NamespaceSlot(1);
const APPLIED: Put = Put::Applied { pin: None };

fn memtable(limit: u64) -> Memtable {
    let mut made = Memtable::new(MemtableConfig { limit, partitions: 16, shards: 1, shard: ShardId(0), seed: 1 });
    made.namespace(CACHE, true, 3);
    made.namespace(KEPT, false, 3);
    made
}

fn write(table: &mut Memtable, slot: NamespaceSlot, key: u64, entry: &Entry<'_>) -> Put {
    let now = entry.version.hlc.wall();
    table.put(
        now,
        slot,
        KeyHash(Rng::new(key << 8 | u64::from(slot.0)).next()),
        &key.to_be_bytes(),
        entry,
        Default::default(),
    )
}

fn entry(at: u64, body: Body<'_>) -> Entry<'_> {
    let version = Version { hlc: Hlc::at(Wall(at)), actor: ActorId(7) };
    Entry { version, expires_at: None, hold_until: None, body }
}

fn set(table: &mut Memtable, slot: NamespaceSlot, key: u64, at: u64, size: usize) -> Put {
    write(table, slot, key, &entry(at, Body::Value(&vec![1; size])))
}

fn delete(table: &mut Memtable, slot: NamespaceSlot, key: u64, at: u64) -> Put {
    write(table, slot, key, &entry(at, Body::Tombstone))
}

/// Writes values until one is refused; how many there are.
fn fill(table: &mut Memtable, slot: NamespaceSlot, size: usize) -> u64 {
    (0..).find(|key| set(table, slot, *key, 1_000, size) != APPLIED).unwrap()
}

#[test]
fn a_full_namespace_can_be_emptied_and_filled_again() {
    for size in [0, 1, 30, 200, 2_000, 30_000] {
        let mut table = memtable(2 << 20);
        let keys = fill(&mut table, KEPT, size);
        for key in 0..keys {
            assert_eq!(delete(&mut table, KEPT, key, 2_000), APPLIED, "{size} bytes: delete {key} of {keys}");
        }
        audit(&table);
        assert_eq!((table.stats().entries, table.stats().tombstones), (0, keys));
        for key in 0..keys / 2 {
            assert_eq!(set(&mut table, KEPT, key, 3_000, size), APPLIED, "{size} bytes: write {key} of {keys} again");
        }
        audit(&table);
    }
}

#[test]
fn memory_that_shorter_values_leave_is_used_again() {
    let mut table = memtable(2 << 20);
    let keys = fill(&mut table, KEPT, 800);
    for key in 0..keys {
        assert_eq!(set(&mut table, KEPT, key, 2_000, 100), APPLIED);
    }
    for key in keys..keys * 3 {
        assert_eq!(set(&mut table, KEPT, key, 2_000, 100), APPLIED, "{key} of {keys}");
    }
    audit(&table);
}

#[test]
fn entries_of_a_namespace_that_may_be_evicted_from_now_on_make_room() {
    let mut table = memtable(2 << 20);
    let keys = fill(&mut table, KEPT, 100);
    table.namespace(KEPT, true, 3);
    audit(&table);
    for key in keys..keys * 3 {
        assert_eq!(set(&mut table, KEPT, key, 2_000, 100), APPLIED, "{key} of {keys}");
    }
    assert!(table.stats().evictions > keys);
    audit(&table);
}

#[test]
fn a_cache_beside_entries_that_stay_has_the_rest_of_the_memory() {
    let mut table = memtable(8 << 20);
    table.set_cache_reserve(false);
    let mut keys = 0;
    while table.accounted() * 100 < table.limit() * 90 {
        assert_eq!(set(&mut table, KEPT, keys, 1_000, 100), APPLIED);
        keys += 1;
    }
    for key in 0..1_000 {
        assert_eq!(set(&mut table, CACHE, key, 1_000, 100), APPLIED);
    }
    while table.work(Wall(1_100), 2_000) {}
    assert_eq!((table.stats().entries, table.stats().evictions), (keys + 1_000, 0));
    for key in 0..20_000 {
        assert_eq!(set(&mut table, CACHE, key, 1_000, 100), APPLIED);
    }
    while table.work(Wall(1_200), 2_000) {}
    let free = table.limit() - table.accounted();
    assert!(table.stats().entries > keys + 500, "{:?}", table.stats());
    assert!(free > table.limit() / 200, "{free} bytes are free for the next writes");
}

#[test]
fn namespaces_that_evict_keep_a_tenth_unless_that_is_off_and_stored_records_take_it() {
    let mut table = memtable(8 << 20);
    let keys = fill(&mut table, KEPT, 1_000);
    assert!(table.unevictable_usage().is_nearly_full());
    for key in 0..5_000 {
        assert_eq!(set(&mut table, CACHE, key, 1_000, 1_000), APPLIED);
    }
    assert!(table.bytes_of(CACHE) > table.limit() / 16, "{} bytes beside the ghosts", table.bytes_of(CACHE));
    assert!(matches!(set(&mut table, KEPT, keys, 1_000, 1_000), Put::OutOfMemory(_)));
    let restored = entry(1_000, Body::Value(&[7; 1_000]));
    assert_eq!(
        table.put(Wall(1_000), KEPT, KeyHash(1), b"restored", &restored, crate::storage::Reserve::Use.into()),
        APPLIED
    );
    table.set_cache_reserve(false);
    assert!(fill(&mut table, KEPT, 1_000) > keys + keys / 12);
    audit(&table);
}

#[test]
fn without_a_cache_a_small_reserve_stays_for_a_copy_that_resyncs() {
    let mut table = memtable(8 << 20);
    table.namespace(CACHE, false, 3);
    let keys = fill(&mut table, KEPT, 1_000);
    assert!(table.accounted() > table.limit() / 100 * 95);
    let moved = entry(1_000, Body::Value(&[7; 1_000]));
    for key in 0..keys / 50 {
        let (hash, reserve) = (KeyHash(Rng::new(key).next()), crate::storage::Reserve::Use.into());
        assert_eq!(table.put(Wall(1_000), KEPT, hash, &key.to_le_bytes(), &moved, reserve), APPLIED);
    }
}

#[test]
fn the_warning_comes_before_the_first_refusal() {
    for size in [0, 100, 5_000, 9_000, 40_000] {
        let mut table = memtable(2 << 20);
        let mut keys = 0;
        while !table.unevictable_usage().is_nearly_full() {
            assert_eq!(set(&mut table, KEPT, keys, 1_000, size), APPLIED);
            keys += 1;
        }
        assert!(fill(&mut table, KEPT, size) > keys + keys / 8, "{size} bytes");
    }
}

#[test]
fn expired_values_give_their_bytes_to_the_next_write_and_stay_in_the_tree() {
    for (size, quota) in [(1_000, None), (30_000, None), (1_000, Some(1 << 20))] {
        let mut table = memtable(2 << 20);
        table.set_quota(KEPT, quota);
        let value = vec![1; size];
        let expiry_margin = Entry { expires_at: Some(Wall(3_000)), ..entry(1_000, Body::Value(&value)) };
        let keys = (0..).find(|key| write(&mut table, KEPT, *key, &expiry_margin) != APPLIED).unwrap();
        assert!(matches!(set(&mut table, KEPT, keys, 2_999, size), Put::OutOfMemory(_)));
        for key in keys..keys + keys * 8 / 10 {
            assert_eq!(set(&mut table, KEPT, key, 3_000, size), APPLIED, "{size} bytes: {key} of {keys}");
        }
        audit(&table);
        while table.work(Wall(100_000), 2_000) {}
        assert_eq!(table.stats().tombstones, 0, "they end with their values' grace");
    }
}

/// `SET` and then `EXPIRE`: the value with an end replaces one without.
#[test]
fn tombstones_of_expired_values_refuse_no_delete() {
    let mut table = memtable(2 << 20);
    for key in 0..5_000 {
        assert_eq!(set(&mut table, KEPT, key, 1_000, 10), APPLIED);
        let expiry_margin = Entry { expires_at: Some(Wall(3_000)), ..entry(2_000, Body::Value(&[1; 10])) };
        assert_eq!(write(&mut table, KEPT, key, &expiry_margin), APPLIED);
    }
    while table.work(Wall(200_000), 2_000) {}
    assert_eq!((table.stats().tombstones, table.stats().entries), (5_000, 0));
    assert_eq!(delete(&mut table, KEPT, 9_999, 200_000), APPLIED);
    audit(&table);
}

#[test]
fn work_ends_when_the_trees_can_be_compared() {
    let mut table = memtable(16 << 20);
    let mut rng = Rng::new(1);
    for key in 0..200_000 {
        let expires_at = Some(Wall(100_000 + rng.below(3_600_000)));
        assert_eq!(
            write(&mut table, CACHE, key, &Entry { expires_at, ..entry(1_000, Body::Value(&[1; 50])) }),
            APPLIED
        );
    }
    assert!(table.stats().ghosts > 10_000);
    for wall in (200_000..4_000_000).step_by(100_000).map(Wall) {
        while table.work(wall, 500) {}
        assert!(table.trees_at(wall).is_some(), "at {wall:?} with {:?}", table.stats());
    }
}

/// Counters of a rate limiter: made without an end, then given one.
#[test]
fn tombstones_of_expired_values_do_not_fill_a_cache() {
    let mut table = memtable(2 << 20);
    for key in 0..60_000 {
        let at = 1_000 + 10 * key;
        assert_eq!(set(&mut table, CACHE, key, at, 50), APPLIED);
        let ends = Entry { expires_at: Some(Wall(at + 1_000)), ..entry(at + 1, Body::Value(&[1; 50])) };
        assert_eq!(write(&mut table, CACHE, key, &ends), APPLIED);
        if key % 100 == 0 {
            while table.work(Wall(at), 1_000) {}
        }
    }
    audit(&table);
    let stats = table.stats();
    assert!(stats.expired > 20_000 && stats.tombstones_dropped > 10_000, "{stats:?}");
    assert!(stats.tombstone_bytes < table.limit() / 8, "{} of {}", stats.tombstone_bytes, table.limit());
}
