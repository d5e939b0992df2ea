//! Tests of an encrypted store: its records, damage, and a rewrite with writes and crashes at each step.

use super::*;
use crate::storage::engine::{close, core_key, key, value};
use crate::storage::{StoreOptions, StoreOwner};
use meshwork_core::id::{ClusterId, NodeId};
use meshwork_transport::at_rest::Keys;
use std::{collections::BTreeMap, fs, path::Path};

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// A data directory without keys, and the same one with keys.
fn locations(dir: &Path) -> (StoreLocation, StoreLocation) {
    let options = StoreOptions { cache: 1 << 20, queue: 1 << 20, sync_every: Duration::from_secs(1) };
    let owner = StoreOwner { cluster: ClusterId(3), node: NodeId(5) };
    let plain = StoreLocation { data_dir: dir.to_owned(), options, owner, keyring: None };
    fs::write(dir.join("key-file"), Keys::draw_line().unwrap().1).unwrap();
    let keyring = Some(Arc::new(Keyring::open(&dir.join("key-file")).unwrap()));
    (plain.clone(), StoreLocation { keyring, ..plain })
}

fn all(log: &Engine) -> Records {
    let records = log.scan().next(usize::MAX).unwrap();
    records.iter().map(|(key, value)| (core_key(key).to_vec(), value.to_vec())).collect()
}

/// Writes or removes each tenth record, as the store's thread does.
fn write(log: &mut Engine, encryption: Option<&mut StoreEncryption>, records: &mut Records, round: usize) {
    let mut batch = HashMap::new();
    for number in (round % 10..500).step_by(10) {
        let name = format!("secret-{number:03}").into_bytes();
        let bytes =
            (!(number + round).is_multiple_of(7)).then(|| format!("secret {round:03} ").repeat(100).into_bytes());
        batch.insert(key(&name), bytes.as_deref().map(value));
        match bytes {
            Some(bytes) => records.insert(name, bytes),
            None => records.remove(&name),
        };
    }
    if let Some(encryption) = encryption {
        encryption.mirror(&batch);
    }
    log.commit(batch.into_iter(), true).unwrap();
}

fn filled(location: &StoreLocation) -> (Engine, Records) {
    let (mut log, mut records) = (location.open().unwrap(), Records::new());
    (0..10).for_each(|round| write(&mut log, None, &mut records, round));
    log.sync().unwrap();
    (log, records)
}

/// Rewrites the store, with a batch of writes after each step. Both stores are closed afterwards.
fn rewrite(location: &StoreLocation, log: Engine, records: &mut Records) {
    let mut encryption = StoreEncryption::of(location, None).unwrap();
    encryption.maintain(Some(&log), u64::MAX);
    let mut log = Some(log);
    for round in 10..100 {
        if encryption.step(&mut log) {
            return assert!(round > 12, "the rewrite took several steps");
        }
        write(log.as_mut().unwrap(), Some(&mut encryption), records, round);
    }
    panic!("the rewrite did not end");
}

#[test]
fn encrypted_records_are_scanned_and_read_by_key_after_several_starts() {
    let dir = tempfile::tempdir().unwrap();
    let (_, location) = locations(dir.path());
    let (log, mut records) = filled(&location);
    close(log);
    let mut log = location.open().unwrap();
    write(&mut log, None, &mut records, 11);
    assert!(log.cipher().is_some());
    assert_eq!(all(&log), records);
    for name in (0..500).map(|number| format!("secret-{number:03}").into_bytes()) {
        assert_eq!(log.reader().get(&name).unwrap().as_deref(), records.get(&name).map(Vec::as_slice));
    }
}

#[test]
fn a_record_that_was_changed_or_moved_to_another_key_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let log = locations(dir.path()).1.open().unwrap();
    let cipher = log.cipher().unwrap();
    let (stored_key, Some(stored)) = cipher.seal(b"rkey", Some(b"value")) else { panic!("a value was sealed") };
    assert_eq!(cipher.open(&stored_key, &stored).unwrap(), Some((Slice::new(b"rkey"), Slice::new(b"value"))));
    assert_ne!(cipher.seal(b"rkey", Some(b"value")).1.unwrap()[16..], stored[16..], "each write has its own nonce");
    assert!(cipher.open(&cipher.stored_key(b"rkez"), &stored).is_err());
    for at in 0..stored.len() {
        let mut changed = stored.to_vec();
        changed[at] ^= 1;
        assert!(cipher.open(&stored_key, &changed).is_err() && cipher.open(&stored_key, &stored[..at]).is_err());
    }
}

#[test]
fn a_store_whose_data_key_is_damaged_or_missing_is_damaged_and_never_empty() {
    let dir = tempfile::tempdir().unwrap();
    let (plain, location) = locations(dir.path());
    close(filled(&location).0);
    let path = location.store().join(store_key::NAME);
    let mut bytes = fs::read(&path).unwrap();
    bytes[9] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(store_key::problem(&location.store(), None), None, "damage is no reason to refuse a start");
    assert!(matches!(location.open(), Err(EngineError::Damaged(_))));
    fs::remove_file(&path).unwrap();
    assert!(matches!(location.open(), Err(EngineError::Damaged(_))));
    assert!(matches!(plain.open(), Err(EngineError::Damaged(_))));
}

#[test]
fn a_rewrite_keeps_the_writes_and_removals_that_arrive_while_it_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (plain, location) = locations(dir.path());
    let (log, mut records) = filled(&plain);
    rewrite(&location, log, &mut records);
    let log = location.open().unwrap();
    assert!(log.cipher().is_some() && !rewrite::staging(dir.path()).exists());
    assert_eq!(all(&log), records);
}

#[test]
fn a_crash_between_the_renames_of_a_rewrite_brings_the_plain_store_back() {
    let dir = tempfile::tempdir().unwrap();
    let (plain, location) = locations(dir.path());
    let (log, mut records) = filled(&plain);
    rewrite(&location, log, &mut records);
    fs::rename(location.store(), rewrite::staging(dir.path()).join("store")).unwrap();
    let log = location.open().unwrap();
    assert!(log.cipher().is_none() && !rewrite::staging(dir.path()).exists());
    assert_eq!(all(&log), records);
}

#[test]
fn a_rewrite_waits_for_disk_space_and_ends_when_the_disk_fills() {
    let dir = tempfile::tempdir().unwrap();
    let (plain, location) = locations(dir.path());
    let (log, records) = filled(&plain);
    let mut encryption = StoreEncryption::of(&location, None).unwrap();
    let mut after = |room| {
        encryption.retry_at = None;
        encryption.maintain(Some(&log), room);
        (encryption.state, rewrite::staging(dir.path()).exists())
    };
    assert_eq!(after(100), (StoreState::Failing, false));
    assert_eq!(after(u64::MAX), (StoreState::Rewriting { percent: 0 }, true));
    assert_eq!(after(0), (StoreState::Failing, false));
    assert_eq!(all(&log), records);
}

#[test]
fn a_rewrite_that_meets_damage_reports_it_and_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let (plain, location) = locations(dir.path());
    let (mut log, _) = filled(&plain);
    log.write_out().unwrap();
    log.wait_until_written_out();
    let table = fs::read_dir(plain.store().join("keyspaces/1/tables")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).unwrap();

    let (mut encryption, disk, mut log) = (StoreEncryption::of(&location, None).unwrap(), Disk::default(), Some(log));
    encryption.maintain(log.as_ref(), u64::MAX);
    while encryption.next_step_in().is_some() {
        assert!(!encryption.step(&mut log), "the copy would lack records");
    }
    encryption.retry_at = None;
    encryption.maintain(log.as_ref(), u64::MAX);
    encryption.report(&disk);
    assert_eq!((encryption.state, encryption.next_step_in()), (StoreState::Failing, None));
    let status = disk.status(0);
    for trouble in [status.read_trouble, status.encryption_trouble] {
        assert!(trouble.is_some_and(|words| words.contains("wrong checksum") && words.contains("restart this node")));
    }
}
