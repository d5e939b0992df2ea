//! Tests of the engine: durability of batches, and detection of damaged files.

use super::*;
use std::fs;

const OWNER: StoreOwner = StoreOwner { cluster: ClusterId(3), node: NodeId(5) };
const OPTIONS: StoreOptions = StoreOptions { cache: 1 << 20, queue: 1 << 20, sync_every: Duration::from_secs(1) };

fn open(dir: &Path) -> Result<Engine, EngineError> {
    Engine::open(&dir.join("store"), &OPTIONS, OWNER, None)
}

fn put(log: &mut Engine, name: &str, bytes: &[u8]) {
    log.commit([(key(name.as_bytes()), Some(value(bytes)))].into_iter(), false).unwrap();
}

fn all(log: &Engine) -> Result<Vec<(String, Vec<u8>)>, EngineError> {
    let (mut scan, mut found) = (log.scan(), Vec::new());
    loop {
        let part = scan.next(1000)?;
        if part.is_empty() {
            return Ok(found);
        }
        found.extend(
            part.into_iter().map(|(key, value)| (String::from_utf8_lossy(core_key(&key)).into_owned(), value.to_vec())),
        );
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() { copy(&path, &to) } else { fs::copy(&path, &to).map(drop).unwrap() }
    }
}

fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() { files(&path, found) } else { found.push(path) }
    }
}

#[test]
fn a_rescue_frees_the_space_of_removed_records_and_keeps_the_others() {
    use crate::storage::{
        queue::DeferredRemovals,
        rescue::{self, Ballast},
    };
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut random) = (open(dir.path()).unwrap(), blake3::Hasher::new().finalize_xof());
    for number in 0..200 {
        let mut bytes = vec![0; 50_000];
        random.fill(&mut bytes);
        put(&mut log, &format!("{number:03}"), &bytes);
    }
    log.wait_until_written_out();
    let expected = all(&log).unwrap().split_off(190);
    close(log);
    let mut log = Engine::open_read_only(&dir.path().join("store"), &OPTIONS, OWNER, None).unwrap();
    let (mut deferred, mut ballast) = (DeferredRemovals::default(), Ballast::open(dir.path()));
    let namespaces = Arc::new(NamespaceTable::with_default(3));
    assert!(
        !rescue::run(&mut log, &mut deferred, &namespaces, &mut ballast, usize::MAX).unwrap(),
        "nothing was removed"
    );
    deferred.keep((0..190).map(|number| (key(format!("{number:03}").as_bytes()), None)).collect(), usize::MAX);
    assert_eq!(rescue::plan(&log, &deferred, &namespaces, 1_400_000).unwrap(), None, "the rest does not fit");
    assert!(rescue::run(&mut log, &mut deferred, &namespaces, &mut ballast, usize::MAX).unwrap());
    assert!(deferred.is_empty() && log.table_bytes() < 600_000, "{}", log.table_bytes());
    close(log);
    assert!(all(&open(dir.path()).unwrap()).unwrap() == expected);
}

#[test]
fn a_rescue_drops_flushed_records_without_their_removals() {
    use crate::storage::{
        queue::DeferredRemovals,
        rescue::{self, Ballast},
    };
    use meshwork_core::value::Hlc;
    let mut namespaces = NamespaceTable::with_default(3);
    let namespace = namespaces.iter().next().unwrap().0;
    // An entry of format 1. Every hundredth is newer than the flush.
    let record = |number: u64| {
        let hash = blake3::hash(&number.to_be_bytes());
        let name = [&[1], &hash.as_bytes()[..8], &namespace.0.to_be_bytes(), &number.to_be_bytes()].concat();
        let hlc = if number.is_multiple_of(100) { 10_u64 } else { 9 };
        (key(&name), Some(value(&[&[1, 0, 0, 0, 0, 0][..], &hlc.to_be_bytes(), &[0; 8], hash.as_bytes()].concat())))
    };
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    log.commit((0..40_000).map(record), false).unwrap();
    log.write_out().unwrap();
    log.wait_until_written_out();
    close(log);
    namespaces.flush("default", Hlc(9)).unwrap();
    let mut log = Engine::open_read_only(&dir.path().join("store"), &OPTIONS, OWNER, None).unwrap();
    let (mut deferred, mut ballast) = (DeferredRemovals::default(), Ballast::open(dir.path()));
    assert_eq!(rescue::plan(&log, &deferred, &namespaces, 1_200_000).unwrap(), Some(rescue::Plan::DropFlushed));
    assert!(rescue::run(&mut log, &mut deferred, &Arc::new(namespaces), &mut ballast, usize::MAX).unwrap());
    assert!(log.table_bytes() < 100_000, "{}", log.table_bytes());
    close(log);
    let left = open(dir.path()).unwrap().scan().next(usize::MAX).unwrap();
    let mut newer = (0..40_000).step_by(100).map(record);
    assert!(newer.all(|(key, value)| left.contains(&(key, value.unwrap()))));
}

#[test]
fn batches_are_found_again_with_the_last_word_on_each_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "a", b"1");
    put(&mut log, "b", b"2");
    put(&mut log, "a", b"3");
    log.commit([(key(b"b"), None), (key(b"c"), Some(value(b"")))].into_iter(), true).unwrap();
    assert_eq!((log.number(), log.is_unsynced()), (4, false));
    close(log);
    let log = open(dir.path()).unwrap();
    assert_eq!(log.number(), 4);
    assert_eq!(all(&log).unwrap(), [("a".to_owned(), b"3".to_vec()), ("c".to_owned(), Vec::new())]);
}

#[test]
fn a_scan_sees_the_records_of_its_beginning_while_others_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    for number in 0..100 {
        put(&mut log, &format!("{number:03}"), &[7; 100]);
    }
    let mut scan = log.scan();
    let mut seen = 0;
    loop {
        let part = scan.next(1000).unwrap();
        if part.is_empty() {
            break;
        }
        seen += part.len();
        log.commit(part.into_iter().map(|(key, _)| (key, None)), false).unwrap();
    }
    assert_eq!((seen, all(&log).unwrap().len()), (100, 0));
}

#[test]
fn the_store_of_another_node_is_not_taken() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "a", b"1");
    close(log);
    let other = StoreOwner { node: NodeId(6), ..OWNER };
    let error = Engine::open(&dir.path().join("store"), &OPTIONS, other, None).unwrap_err();
    assert!(matches!(error, EngineError::Foreign(_)), "{error}");
}

#[test]
fn a_torn_end_is_cut_off_and_the_rest_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "synced", b"1");
    log.sync().unwrap();
    put(&mut log, "torn", &[7; 1000]);
    // As a crash would leave it.
    let crashed = dir.path().join("crashed");
    copy(&dir.path().join("store"), &crashed.join("store"));
    fs::copy(dir.path().join("store.synced"), crashed.join("store.synced")).unwrap();
    let journal = crashed.join("store/0.jnl");
    let written = written_length(&File::open(&journal).unwrap()).unwrap();
    fs::File::options().write(true).open(&journal).unwrap().set_len(written - 500).unwrap();
    let mut log = open(&crashed).unwrap();
    assert_eq!(all(&log).unwrap(), [("synced".to_owned(), b"1".to_vec())]);
    // It goes on from there.
    put(&mut log, "more", b"2");
    close(log);
    assert_eq!(all(&open(&crashed).unwrap()).unwrap().len(), 2);
}

#[test]
fn a_write_may_be_torn_at_any_byte() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "synced", b"1");
    log.sync().unwrap();
    let journal = File::open(dir.path().join("store/0.jnl")).unwrap();
    let start = written_length(&journal).unwrap();
    put(&mut log, "torn", &[7; 10]);
    let end = written_length(&journal).unwrap();
    assert!(end > start + 40);
    // The journal is preallocated. A short one is faster to copy.
    File::options().write(true).open(dir.path().join("store/0.jnl")).unwrap().set_len(end).unwrap();
    for length in start..end {
        let crashed = tempfile::tempdir().unwrap();
        copy(dir.path(), crashed.path());
        let journal = File::options().write(true).open(crashed.path().join("store/0.jnl")).unwrap();
        journal.set_len(length).and_then(|()| journal.set_len(end + 4096)).unwrap();
        let found = open(crashed.path()).and_then(|log| all(&log));
        assert_eq!(found.unwrap(), [("synced".to_owned(), b"1".to_vec())], "torn at {length}");
    }
}

/// Builds the files that a power loss leaves: synced writes, then one unsynced batch. The 4 KiB page at `share` of that
/// batch holds `page`.
fn without_power(synced: &[&str], share: f64, page: &[u8; 4096]) -> tempfile::TempDir {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut log = open(dir.path()).unwrap();
    for name in synced {
        put(&mut log, name, &[100; 20_000]);
    }
    log.sync().unwrap();
    let journal = dir.path().join("store/0.jnl");
    let before = written_length(&File::open(&journal).unwrap()).unwrap();
    log.commit((0..9u8).map(|n| (key(&[n]), Some(value(&[101 + n; 9000])))), false).unwrap();
    log.check().unwrap();
    let after = written_length(&File::open(&journal).unwrap()).unwrap();
    copy(&dir.path().join("store"), &crashed.path().join("store"));
    fs::copy(dir.path().join("store.synced"), crashed.path().join("store.synced")).unwrap();
    let at = before + ((after - before) as f64 * share) as u64;
    let journal = File::options().write(true).open(crashed.path().join("store/0.jnl")).unwrap();
    journal.write_all_at(page, at.div_ceil(4096) * 4096).unwrap();
    crashed
}

#[test]
fn a_damaged_page_among_unsynced_writes_costs_those_writes_only() {
    for page in [[0; 4096], [0xa5; 4096], [2; 4096]] {
        for share in [0.0, 0.5] {
            let dir = without_power(&["one", "two"], share, &page);
            let mut log = open(dir.path()).unwrap();
            let names: Vec<_> = all(&log).unwrap().into_iter().map(|(name, _)| name).collect();
            assert_eq!(names, ["one", "two"], "page of {} at {share}", page[0]);
            put(&mut log, "more", b"3");
            close(log);
            assert_eq!(all(&open(dir.path()).unwrap()).unwrap().len(), 3);
            assert!(!dir.path().join("store.cut").exists());
        }
    }
}

#[test]
fn a_damaged_page_among_synced_writes_is_damage_and_the_journal_stays_as_it_was() {
    let dir = without_power(&["one", "two"], 0.5, &[0xa5; 4096]);
    let journal = dir.path().join("store/0.jnl");
    File::options().write(true).open(&journal).unwrap().write_all_at(&[7; 4096], 4096).unwrap();
    let before = fs::read(&journal).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("the last 2 of 2 synced batches are missing"), "{error}");
    assert!(fs::read(&journal).unwrap() == before, "whoever looks at it finds what was there");
}

#[test]
fn a_damaged_page_in_an_older_journal_is_damage_though_the_newest_is_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "old", &[1; 9000]);
    log.sync().unwrap();
    close(log);
    // As it is while a written-out buffer still needs its journal.
    let store = dir.path().join("store");
    let older = store.join("0.jnl");
    let length = written_length(&File::open(&older).unwrap()).unwrap();
    fs::copy(&older, store.join("1.jnl")).unwrap();
    File::options().write(true).open(&older).unwrap().write_all_at(&[7; 4096], length / 2).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, EngineError::Damaged(_)), "{error}");
    assert!(store.join("1.jnl").exists() && !dir.path().join("store.cut").exists());
}

#[test]
fn a_copy_that_cannot_be_made_leaves_the_store_as_it_is() {
    let dir = without_power(&["one"], 0.5, &[0xa5; 4096]);
    let journal = dir.path().join("store/0.jnl");
    let before = fs::read(&journal).unwrap();
    // Nothing can be made where the copy goes, as on a full disk.
    let store = dir.path().join("store");
    let made = Cut::newest(&store, &store.join("none.jnl"));
    assert!(matches!(made, Err(EngineError::Refused(..))), "{made:?}");
    assert!(fs::read(&journal).unwrap() == before);
    assert_eq!(all(&open(dir.path()).unwrap()).unwrap().len(), 1);
}

#[test]
fn synced_batches_that_are_missing_are_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    put(&mut log, "a", b"1");
    put(&mut log, "b", &[7; 1000]);
    log.sync().unwrap();
    close(log);
    let journal = dir.path().join("store/0.jnl");
    let written = written_length(&File::open(&journal).unwrap()).unwrap();
    fs::File::options().write(true).open(&journal).unwrap().set_len(written - 500).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("the last 1 of 2 synced batches are missing"), "{error}");
}

/// fjall's checksum leaves out these bytes.
#[test]
fn a_flipped_bit_in_the_sequence_number_of_a_batch_brings_back_no_older_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    let journal = Journals::look(&dir.path().join("store")).unwrap().newest.unwrap();
    let mut starts = Vec::new();
    for (name, bytes) in [("k", &b"old"[..]), ("k", b"older"), ("k", b"new"), ("other", b"1"), ("other", b"2")] {
        starts.push(written_length(&File::open(&journal).unwrap()).unwrap());
        put(&mut log, name, bytes);
        log.sync().unwrap();
    }
    let expected = all(&log).unwrap();
    close(log);
    let mut damaged = 0;
    for (start, bit) in starts.iter().flat_map(|start| [1u8, 2, 4, 64].map(|bit| (start, bit))) {
        let home = dir.path().join("harmed");
        copy(&dir.path().join("store"), &home.join("store"));
        fs::copy(dir.path().join("store.synced"), home.join("store.synced")).unwrap();
        let path = home.join(journal.strip_prefix(dir.path()).unwrap());
        let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
        // The tag and the number of records come first.
        file.read_exact_at(&mut byte, start + 5).unwrap();
        file.write_all_at(&[byte[0] ^ bit], start + 5).unwrap();
        match open(&home).and_then(|log| all(&log)) {
            Ok(found) => assert_eq!(found, expected, "bit {bit} of the batch at {start}"),
            Err(EngineError::Damaged(_)) => damaged += 1,
            Err(error) => panic!("{error}"),
        }
        fs::remove_dir_all(&home).unwrap();
    }
    assert!(damaged >= 16, "{damaged}");
}

/// One file after the other, bits flipped and ends cut off all over: either it is damaged, or all is there and right.
#[test]
fn whatever_is_damaged_nothing_wrong_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    // Enough that tables are written: the journal alone would hold it all.
    let expected: Vec<(String, Vec<u8>)> = (0..40u8).map(|n| (format!("{n:03}"), vec![n; 300 << 10])).collect();
    for (name, bytes) in &expected {
        put(&mut log, name, bytes);
    }
    log.sync().unwrap();
    log.wait_until_written_out();
    put(&mut log, "last", b"in the journal");
    log.sync().unwrap();
    close(log);
    let expected: Vec<_> = expected.into_iter().chain([("last".to_owned(), b"in the journal".to_vec())]).collect();
    let mut paths = Vec::new();
    files(&dir.path().join("store"), &mut paths);
    let (mut damaged, mut unharmed) = (0, 0);
    for path in paths {
        let length = written_length(&File::open(&path).unwrap()).unwrap();
        let inside = path.strip_prefix(dir.path()).unwrap();
        for (location, cut) in [(1, false), (2, false), (3, false), (2, true)] {
            let at = length * location / 4;
            let home = dir.path().join("harmed");
            copy(&dir.path().join("store"), &home.join("store"));
            fs::copy(dir.path().join("store.synced"), home.join("store.synced")).unwrap();
            let file = File::options().read(true).write(true).open(home.join(inside)).unwrap();
            if cut {
                file.set_len(at).unwrap();
            } else {
                let mut byte = [0];
                if file.read_at(&mut byte, at).unwrap() == 1 {
                    file.write_all_at(&[byte[0] ^ 0x20], at).unwrap();
                }
            }
            drop(file);
            match open(&home).and_then(|log| all(&log)) {
                Ok(found) => {
                    let same = found == expected;
                    assert!(same, "{} at {at} of {length}, cut {cut}: {} records", inside.display(), found.len());
                    unharmed += 1;
                }
                Err(EngineError::Damaged(_)) => damaged += 1,
                Err(error) => panic!("{} at {at} of {length}: {error}", inside.display()),
            }
            fs::remove_dir_all(&home).unwrap();
        }
    }
    println!("{damaged} damaged, {unharmed} unharmed");
    assert!(damaged > 5, "{damaged} damaged, {unharmed} unharmed");
}

#[test]
fn removed_records_give_their_disk_space_back_though_nothing_more_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    // Tables are compressed, and these cannot be.
    let random = |number: u8| {
        let mut bytes = vec![0; 1 << 20];
        blake3::Hasher::new().update(&[number]).finalize_xof().fill(&mut bytes);
        bytes
    };
    for number in 0..90 {
        put(&mut log, &format!("{number:03}"), &random(number));
    }
    log.wait_until_written_out();
    log.commit((0..89).map(|number| (key(format!("{number:03}").as_bytes()), None)), false).unwrap();
    // The removals count also when they are replayed from the journal.
    close(log);
    let mut log = open(dir.path()).unwrap();
    let on_disk = |dir: &Path| {
        let mut all = Vec::new();
        files(&dir.join("store/keyspaces"), &mut all);
        all.iter().filter_map(|path| fs::metadata(path).ok()).map(|about| about.len()).sum::<u64>()
    };
    assert!(on_disk(dir.path()) > 80 << 20);
    let limit = Instant::now() + Duration::from_secs(120);
    while on_disk(dir.path()) > 8 << 20 {
        assert!(Instant::now() < limit, "{} bytes are left", on_disk(dir.path()));
        log.reclaim(u64::MAX, 32 << 20, &Arc::new(())).unwrap();
        log.delete_replaced_tables().unwrap();
        std::thread::yield_now();
    }
    assert_eq!(all(&log).unwrap(), [("089".to_owned(), random(89))]);
}

#[test]
fn a_scan_keeps_the_tables_that_a_merge_replaces() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    for name in ["a", "b"] {
        put(&mut log, name, &[7; 100_000]);
        log.write_out().unwrap();
        log.wait_until_written_out();
    }
    let mut scan = log.scan();
    log.records.major_compact().unwrap();
    log.delete_replaced_tables().unwrap();
    assert_eq!(scan.next(usize::MAX).unwrap().len(), 2);
    assert_eq!(all(&log).unwrap().len(), 2);
}

#[test]
fn tables_fit_the_disk() {
    assert_eq!([160, 640, 1 << 20].map(|all: u64| table_bytes(all << 20) >> 20), [8, 32, 64]);
}
