//! Tests of recovery: restoring records into shards, setting damaged stores aside, and removing unusable records.

use super::engine::{Engine, close, key, value};
use super::*;
use meshwork_core::{
    config::ShardConfig,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId, ShardId},
    time::{Mono, Now, Wall},
    value::Hlc,
};
use meshwork_transport::at_rest::Keys;
use std::{collections::BTreeMap, path::Path, sync::mpsc};

const CLUSTER: ClusterId = ClusterId(3);
const PARTITIONS: u16 = 64;
const NOW: Now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };

fn location(dir: &Path) -> StoreLocation {
    let options = StoreOptions { cache: 1 << 20, queue: 1 << 20, sync_every: Duration::from_secs(1) };
    StoreLocation {
        data_dir: dir.to_owned(),
        options,
        owner: StoreOwner { cluster: CLUSTER, node: NodeId(5) },
        keyring: None,
    }
}

/// An entry as core stores it, and the shard of two that it belongs to.
fn entry(name: &str) -> (Vec<u8>, Vec<u8>, u16) {
    let (namespace, name) = (NamespaceId::of("default"), name.as_bytes());
    let hash = KeyHasher::new(CLUSTER).hash(namespace, name);
    let key = [&[1][..], &hash.0.to_be_bytes(), &namespace.0.to_be_bytes(), name].concat();
    let value = [&[1, 0][..], &[0; 4], &7u64.to_be_bytes(), &9u64.to_be_bytes(), b"value"].concat();
    (key, value, hash.partition(PARTITIONS).0 % 2)
}

fn shard(number: u16) -> ShardConfig {
    ShardConfig {
        node: NodeId(5),
        shard: ShardId(number),
        shards: 2,
        cluster: CLUSTER,
        partitions: PARTITIONS,
        actor: ActorId(1),
        memory: 16 << 20,
        clock_floor: Hlc(0),
        disk: true,
        kept: None,
        seed: 1,
    }
}

/// Restores into two shards; how many records each counted.
fn restore(recovery: &mut Recovery, disk: &Disk) -> [u64; 2] {
    restore_into(16 << 20, recovery, disk)
}

/// As `restore`, into shards of so many bytes.
fn restore_into(memory: u64, recovery: &mut Recovery, disk: &Disk) -> [u64; 2] {
    let (fed, told) = mpsc::channel();
    let (feeds, threads): (Vec<_>, Vec<_>) = (0..2)
        .map(|number| {
            let (feed, records) = mpsc::sync_channel(2);
            let fed = fed.clone();
            let filled = std::thread::spawn(move || {
                let (shard, _) = fill(&ShardConfig { memory, ..shard(number) }, None, &records, &fed, || NOW, |_| ());
                shard.stats().restored
            });
            (feed, filled)
        })
        .unzip();
    drop(fed);
    recovery.restore(feeds, &told, (PARTITIONS, Hlc(0)), disk);
    let mut counts = threads.into_iter().map(|thread| thread.join().unwrap());
    [counts.next().unwrap(), counts.next().unwrap()]
}

fn write(log: &mut Engine, records: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
    log.commit(records.into_iter().map(|(name, bytes)| (key(&name), Some(value(&bytes)))), true).unwrap();
}

fn stores(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir).unwrap().flatten().map(|entry| entry.file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("store") && name != "store.synced").collect();
    names.sort_unstable();
    names
}

#[test]
fn every_record_reaches_its_shard_and_those_of_no_use_are_removed_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let entries: Vec<_> = (0..500).map(|number| entry(&format!("key-{number}"))).collect();
    let mut log = location(dir.path()).open().unwrap();
    write(&mut log, entries.iter().map(|(key, value, _)| (key.clone(), value.clone())));
    let strange = [(vec![99, 1, 2], vec![1]), (Vec::new(), vec![1]), (entry("x").0, vec![250, 0])];
    write(&mut log, strange);
    close(log);

    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    let counts = restore(&mut recovery, &disk);
    let of = |shard: u16| entries.iter().filter(|(.., theirs)| *theirs == shard).count() as u64;
    assert_eq!(counts, [of(0), of(1)]);
    let status = disk.status(0);
    assert_eq!((status.restored, status.skipped, status.trouble.clone()), (500, 3, None));
    assert!(status.found.contains("3 stored records could not be used"), "{status:?}");
    assert!(recovery.location.has_lost(), "one of them was an entry");

    drop(recovery);
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk), counts);
    let status = disk.status(0);
    assert_eq!((status.restored, status.skipped, status.found), (500, 0, String::new()));
}

#[test]
fn what_finds_no_room_in_memory_stays_for_a_larger_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = location(dir.path()).open().unwrap();
    write(&mut log, (0..12_000).map(|number| entry(&format!("key-{number}"))).map(|(key, value, _)| (key, value)));
    close(log);
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    let small: u64 = restore_into(256 << 10, &mut recovery, &disk).iter().sum();
    let status = disk.status(0);
    assert!(status.found.contains("raise memory.limit"), "{status:?}");
    assert!(small < 12_000 && status.skipped > 0, "{small} {status:?}");
    drop(recovery);
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk).iter().sum::<u64>(), 12_000);
    assert_eq!((disk.status(0).skipped, disk.status(0).found), (0, String::new()));
}

#[test]
fn a_damaged_store_is_set_aside_whole_and_the_node_starts_with_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = location(dir.path()).open().unwrap();
    write(&mut log, (0..50).map(|number| entry(&format!("key-{number}"))).map(|(key, value, _)| (key, value)));
    log.sync().unwrap();
    close(log);
    let journal = dir.path().join("store/0.jnl");
    let mut bytes = std::fs::read(&journal).unwrap();
    bytes[500] ^= 1;
    std::fs::write(&journal, bytes).unwrap();

    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk), [0, 0]);
    let status = disk.status(0);
    assert_eq!((status.restored, status.trouble.clone()), (0, None), "{status:?}");
    assert!(status.found.contains("gets its copies from the other owners"), "{status:?}");
    let there = stores(dir.path());
    assert!(there.len() == 3 && there[1].starts_with("store.damaged-") && there[2] == "store.lost", "{there:?}");
    // The new one works, and is found again.
    let (key, value, shard) = entry("new");
    write(recovery.log.as_mut().unwrap(), [(key, value)]);
    drop(recovery);
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk)[usize::from(shard)], 1);
}

/// A closed store with 300 large entries in several tables. Every third one was then deleted, and the next one was
/// overwritten. Returns the records that it holds.
fn with_history(location: &StoreLocation) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let (mut log, mut records) = (location.open().unwrap(), BTreeMap::new());
    for (round, numbers) in [(1, 0..300), (2, 0..300)] {
        let mut batch = Vec::new();
        for number in numbers.filter(|number| round == 1 || number % 3 < 2) {
            let (name, mut bytes, _) = entry(&format!("key-{number}"));
            bytes.extend_from_slice(&[round; 2_000]);
            let bytes = (round == 1 || number % 3 == 1).then_some(bytes);
            batch.push((key(&name), bytes.as_deref().map(value)));
            match bytes {
                Some(bytes) => records.insert(name, bytes),
                None => records.remove(&name),
            };
        }
        log.commit(batch.into_iter(), true).unwrap();
        log.write_out().unwrap();
        log.wait_until_written_out();
    }
    log.sync().unwrap();
    close(log);
    records
}

/// Flips a bit at `percent` of the newest table.
fn flip_a_bit(dir: &Path, percent: usize) {
    let table = walk(&dir.join("store")).into_iter().filter(|path| is_table(path)).max().unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 1;
    std::fs::write(&table, bytes).unwrap();
}

#[test]
fn a_damaged_table_costs_the_keys_of_its_block_and_uncovers_no_older_record() {
    for (is_encrypted, places) in [(false, &[40][..]), (true, &[40]), (false, &[20, 70])] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("key-file"), Keys::draw_line().unwrap().1).unwrap();
        let keyring = is_encrypted.then(|| Arc::new(Keyring::open(&dir.path().join("key-file")).unwrap()));
        let location = StoreLocation { keyring, ..location(dir.path()) };
        let records = with_history(&location);
        places.iter().for_each(|percent| flip_a_bit(dir.path(), *percent));

        let disk = Disk::default();
        let mut recovery = Recovery::open(location.clone(), &disk, None);
        let restored: u64 = restore(&mut recovery, &disk).iter().sum();
        let log = recovery.log.as_ref().unwrap();
        let kept = log.scan().next(usize::MAX).unwrap();
        assert!(kept.iter().all(|(name, bytes)| records.get(&name[1..]).is_some_and(|newest| newest[..] == bytes[..])));
        assert!((200 - 40 * places.len()..200).contains(&kept.len()), "{}", kept.len());
        assert_eq!([restored, disk.status(0).restored], [kept.len() as u64; 2], "the first attempt does not count");
        assert_eq!((log.cipher().is_some(), recovery.kept()), (is_encrypted, None));
        let there = stores(dir.path());
        assert!(there.len() == 3 && there[1].starts_with("store.damaged-") && there[2] == "store.lost", "{there:?}");
    }
}

#[test]
fn damage_that_may_hide_a_generation_leaves_no_record() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = location(dir.path()).open().unwrap();
    let entries = (0..2_000).map(|number| entry(&format!("key-{number}"))).map(|(key, value, _)| (key, value));
    write(&mut log, entries.chain([(vec![4, 0, 1], [&[1][..], &[9; 200_000]].concat())]));
    log.write_out().unwrap();
    log.wait_until_written_out();
    close(log);
    flip_a_bit(dir.path(), 80);
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk), [0, 0]);
    assert!(disk.status(0).found.contains("starts empty") && recovery.location.has_lost());
}

fn walk(dir: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}

fn is_table(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with("tables"))
}

#[test]
fn a_store_that_has_vanished_is_a_loss_and_a_first_start_is_none() {
    for (distrust, is_lost) in [(None, true), (Some("mesh.meta beside it is missing"), false)] {
        let dir = tempfile::tempdir().unwrap();
        let recovery = Recovery::open(location(dir.path()), &Disk::default(), distrust);
        assert_eq!((recovery.log.is_some(), recovery.location.has_lost()), (true, is_lost));
    }
}

#[test]
fn a_store_that_is_known_to_be_wrong_is_not_even_opened() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = location(dir.path()).open().unwrap();
    write(&mut log, [(entry("k").0, entry("k").1)]);
    close(log);
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, Some("mesh.meta is damaged"));
    assert_eq!(restore(&mut recovery, &disk), [0, 0]);
    assert!(disk.status(0).found.contains("mesh.meta is damaged"));
    // Without a store there is nothing to distrust.
    let fresh = tempfile::tempdir().unwrap();
    let recovery = Recovery::open(location(fresh.path()), &Disk::default(), Some("mesh.meta is damaged"));
    assert!(recovery.log.is_some());
    assert_eq!(stores(fresh.path()), ["store"]);
}

#[test]
fn a_disk_that_refuses_keeps_nobody_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    // Opened twice in one process: the lock refuses, as a full or read-only disk would.
    let held = location(dir.path()).open().unwrap();
    let disk = Disk::default();
    let mut recovery = Recovery::open(location(dir.path()), &disk, None);
    assert_eq!(restore(&mut recovery, &disk), [0, 0]);
    assert!(recovery.log.is_none() && recovery.unread);
    assert!(disk.status(0).trouble.unwrap().contains("cannot be opened"));
    assert_eq!(stores(dir.path()), ["store", "store.unread"], "nothing is set aside that may be well");
    close(held);
}
