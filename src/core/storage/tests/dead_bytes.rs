//! Tests that expired, overwritten, deleted and flushed bytes are reclaimed before a live entry is evicted.

use super::{audit::audit, *};
use crate::storage::PutOptions;

const APPLIED: Put = Put::Applied { pin: None };
const OTHER: NamespaceSlot = NamespaceSlot(2);
const SESSIONS: u64 = 500;

fn key(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

fn set(table: &mut Memtable, now: u64, slot: NamespaceSlot, key: &[u8], size: usize, ttl: Option<u64>) {
    let bytes = vec![1; size];
    let entry = Entry { expires_at: ttl.map(|ttl| Wall(now + ttl)), ..value(now, &bytes) };
    assert_eq!(put(table, now, slot, key, &entry), APPLIED);
}

/// A memtable of 4 MiB with half a megabyte of sessions that nobody reads.
fn with_sessions() -> Memtable {
    let mut table = memtable(4 << 20);
    table.namespace(OTHER, true, 3);
    for number in 0..SESSIONS {
        set(&mut table, 1, EVICTABLE, &key(b's', number), 1_000, Some(86_400_000));
    }
    table
}

#[track_caller]
fn assert_nothing_evicted(table: &Memtable, case: &str) {
    audit(table);
    let held = (0..SESSIONS).filter(|number| matches!(peek(table, EVICTABLE, &key(b's', *number)), Lookup::Found(_)));
    assert_eq!((held.count() as u64, table.stats().evictions), (SESSIONS, 0), "{case}: {:?}", table.stats());
}

/// Writes 16 MB of pages, of which one is live at a time. With `has_worker`, background work runs between the writes.
fn write_pages(table: &mut Memtable, slot: NamespaceSlot, size: usize, has_worker: bool, replaces: bool) {
    let pages = (16 << 20) / size as u64;
    for number in 0..pages {
        let now = 10 + number * 16_000 / pages;
        if replaces {
            set(table, now - 1, slot, &key(b'p', number), 1, None);
        }
        set(table, now, slot, &key(b'p', number), size, Some(1_000));
        while has_worker && table.work(Wall(now), 200) {}
    }
}

#[test]
fn expired_values_go_before_idle_entries() {
    for size in [200, 2_000, 100_000] {
        for (slot, has_worker, replaces) in
            [(EVICTABLE, false, false), (EVICTABLE, true, false), (EVICTABLE, true, true), (OTHER, true, false)]
        {
            let mut table = with_sessions();
            write_pages(&mut table, slot, size, has_worker, replaces);
            assert_nothing_evicted(&table, &format!("{size} bytes in {slot:?}, {has_worker}, {replaces}"));
            assert!(table.stats().expired > 0);
        }
    }
}

#[test]
fn expired_values_go_first_in_a_namespace_at_its_quota() {
    for size in [200, 2_000, 100_000] {
        let mut table = with_sessions();
        table.set_quota(EVICTABLE, Some(5 << 19));
        write_pages(&mut table, EVICTABLE, size, false, false);
        assert_nothing_evicted(&table, &format!("{size} bytes"));
        assert!(table.bytes_of(EVICTABLE) <= 5 << 19);
    }
}

#[test]
fn expired_values_of_a_namespace_without_eviction_push_out_no_cache() {
    let mut table = with_sessions();
    for number in 0..1_500 {
        set(&mut table, 2, KEPT, &key(b'p', number), 1_000, Some(1_000));
    }
    for number in 0..2_500 {
        set(&mut table, 2_000, EVICTABLE, &key(b'l', number), 1_000, None);
    }
    assert_nothing_evicted(&table, "kept");
}

/// Each segment has live entries, and less than a quarter of dead bytes.
#[test]
fn dead_bytes_between_live_entries_are_compacted() {
    type Kill = fn(&mut Memtable, &[u8]);
    let kills: [(&str, Option<u64>, Kill); 4] = [
        ("expired", Some(1_000), |_, _| {}),
        ("deleted", None, |table, key| assert_eq!(put(table, 3, EVICTABLE, key, &tombstone(3)), APPLIED)),
        ("shortened", None, |table, key| set(table, 3, EVICTABLE, key, 10, None)),
        ("flushed", None, |table, _| {
            table.flush(OTHER, Hlc::at(Wall(3)));
        }),
    ];
    for (case, ttl, kill) in kills {
        let mut table = with_sessions();
        let slot = if case == "flushed" { OTHER } else { EVICTABLE };
        for number in 0..3_000 {
            match number % 5 {
                0 => set(&mut table, 2, slot, &key(b'p', number), 1_000, ttl),
                _ => set(&mut table, 2, EVICTABLE, &key(b'l', number), 1_000, None),
            }
        }
        (0..3_000).step_by(5).for_each(|number| kill(&mut table, &key(b'p', number)));
        let free = table.limit() - table.accounted();
        for number in 0..(free + 300_000) / 1_044 {
            set(&mut table, 2_000, EVICTABLE, &key(b'n', number), 1_000, None);
        }
        assert_nothing_evicted(&table, case);
    }
}

#[test]
fn a_released_value_keeps_its_place_in_the_tree_and_older_versions_out() {
    let mut table = memtable(4 << 20);
    set(&mut table, 1, EVICTABLE, b"replaces", 1_000, None);
    for key in [&b"replaces"[..], b"alone"] {
        set(&mut table, 10, EVICTABLE, key, 1_000, Some(1_000));
    }
    let in_flight = Entry { expires_at: Some(Wall(1_010)), ..value(10, b"v") };
    let pinned =
        table.put(Wall(10), EVICTABLE, hash_of(EVICTABLE, b"pinned"), b"pinned", &in_flight, PutOptions::pinned(true));
    assert!(matches!(pinned, Put::Applied { pin: Some(_) }));
    let roots = |table: &Memtable| (0..16).step_by(2).map(|it| table.root(3, PartitionId(it))).collect::<Vec<_>>();
    let before = roots(&table);
    table.work(Wall(2_000), 200);
    assert_eq!(table.stats().expired, 0, "memory is not short");
    while table.reclaim_dead(None) {}
    assert_eq!((roots(&table), table.stats().expired), (before, 2));
    assert_eq!(peek(&table, EVICTABLE, b"pinned"), Lookup::Found(in_flight));
    assert_eq!(peek(&table, EVICTABLE, b"alone"), Lookup::Ghost(version(10)));
    assert!(matches!(peek(&table, EVICTABLE, b"replaces"), Lookup::Found(Entry { body: Body::Tombstone, .. })));
    for key in [&b"replaces"[..], b"alone"] {
        assert!(matches!(put(&mut table, 2_000, EVICTABLE, key, &value(1, b"old")), Put::Superseded { .. }));
    }
    audit(&table);
}

#[test]
fn a_typed_value_of_a_linked_namespace_waits_for_a_renewal() {
    let mut table = memtable(4 << 20);
    count(&mut table, 0..1);
    let Lookup::Found(counter) = peek(&table, EVICTABLE, &0u64.to_be_bytes()) else { panic!() };
    let counter = counter.value().to_vec();
    table.set_linked(EVICTABLE, true);
    let entry = Entry { expires_at: Some(Wall(1_000)), ..value(2, &counter) };
    assert_eq!(put(&mut table, 2, EVICTABLE, b"typed", &entry), APPLIED);
    for (now, is_lagging, is_whole) in [(20_000, false, true), (30_000, true, true), (40_000, false, false)] {
        table.set_lagging(if is_lagging { vec![EVICTABLE] } else { Vec::new() });
        table.work(Wall(now), 200);
        while table.reclaim_dead(None) {}
        assert_eq!(peek(&table, EVICTABLE, b"typed") == Lookup::Found(entry), is_whole, "at {now}");
    }
}

#[test]
fn scattered_expiries_do_not_make_each_write_walk_the_segments() {
    let (mut table, mut rng) = (memtable(4 << 20), Rng::new(1));
    let writes = 200_000;
    for number in 0..writes {
        set(&mut table, number, EVICTABLE, &key(b'p', number), 100, Some(rng.below(100_000)));
    }
    audit(&table);
    let stats = table.stats();
    assert!(stats.evictions > 0 && stats.expired > 0, "{stats:?}");
    assert!(stats.segments_cleaned < writes / 20 && stats.moved_bytes < 4 * 144 * writes, "{stats:?}");
}
