//! The storage engine: an ordered map on disk with open, commit, sync, scan and close. It wraps the LSM tree fjall, and
//! treats records as opaque bytes.
//!
//! Invariants:
//! - Batches are atomic and ordered: a crash leaves a prefix of them.
//! - Each batch carries its number, and `checkpoint` keeps the number of the last *synced* batch outside the database.
//!   A store with fewer batches has lost acknowledged writes, and counts as damaged.
//! - A store whose sealed journals were shortened counts as damaged too. fjall silently truncates a journal at the
//!   first unreadable byte. If fjall rejects the newest journal instead, `truncate` shortens it.
//! - A batch with a wrong sequence number counts as damage in its journal (`batch_order`).
//! - A store belongs to one node of one cluster. The record with the batch number names both.
//! - A store is plain or encrypted as a whole (`encryption`). Callers see plain keys and values either way.
//!
//! fjall panics on some damaged files, so opening and reading catch panics. After an I/O error fjall is poisoned, and
//! fails every write until `writer` reopens it.

use super::checkpoint::{self, NumberFile};
use super::compaction::Compaction;
use super::encryption::{RecordCipher, SEALED};
use super::error::{Cause, EngineError, failure, system};
use super::health::DiskSpace;
use super::point_read::RecordReader;
use super::rescue::NextFilter;
use super::throttle::WriteThrottle;
use super::truncate::{self, Cut};
use super::{StoreOptions, batch_order};
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Slice, compaction::Leveled, config};
use meshwork_core::id::{ClusterId, NodeId};
use meshwork_core::namespace::NamespaceTable;
use meshwork_transport::at_rest::Keys;
use std::{
    cell::Cell,
    fs::File,
    io,
    ops::Bound,
    os::unix::fs::FileExt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// Size of a write buffer (memtable). Up to four exist at once: one is active, and the others wait to be flushed.
pub(super) const BUFFER_BYTES: u64 = 4 << 20;
/// Journals above this total size force buffers to be flushed, which frees them. This is fjall's minimum.
const JOURNAL_BYTES: u64 = 64 << 20;
/// One thread flushes buffers, one merges tables, and one is spare. Without it, fjall's first thread spins during a
/// merge.
const WORKERS: usize = 3;
/// Files kept open.
const FILES: usize = 64;
/// fjall blocks inside a commit, uninterruptibly, while four buffers wait. The engine waits earlier, outside fjall. The
/// margin is two buffers: a commit may seal one, and fjall may seal one to free a journal.
const WAITING_BUFFERS_MAX: usize = 2;
/// The same for tables that wait to be merged. fjall blocks at 30, and each waiting buffer becomes a table.
const WAITING_TABLES_MAX: usize = 24;
/// A disk that cannot flush one buffer in this time counts as failing.
const STALL_MAX: Duration = Duration::from_secs(20);
/// Bounds of the size of merged tables. fjall merges four or more tables at once, and needs free space for them. So on
/// a small disk a table is 1/`TABLE_SHARE` of the disk. Large disks get large tables, because fjall is slower to choose
/// among many.
const TABLE_BYTES: (u64, u64) = (8 << 20, 64 << 20);
const TABLE_SHARE: u64 = 20;
/// Overhead of one record in a write buffer.
const ENTRY_BYTES: usize = 100;
/// The most merges that `repeat_merges` runs.
const REPEATED_MERGES: usize = 4;
const STALL_POLL: Duration = Duration::from_millis(5);

/// The prefix of the keys of the core's records.
const RECORD: u8 = b'r';
/// The key of the record with the batch number and the store's owner.
const MARK: &[u8] = b"m";
const MARK_FORMAT: u8 = 1;
/// The format of that record in an encrypted store. An older version rejects it, and does not take the store for empty.
const MARK_FORMAT_ENCRYPTED: u8 = 2;

/// The owner of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreOwner {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
}

/// Converts a key of the core to a key of the engine.
pub(crate) fn key(key: &[u8]) -> Slice {
    let mut bytes = Vec::with_capacity(1 + key.len());
    bytes.push(RECORD);
    bytes.extend_from_slice(key);
    Slice::from(bytes)
}

/// Converts a value of the core to a value of the engine.
pub(crate) fn value(value: &[u8]) -> Slice {
    Slice::new(value)
}

/// The open store. Dropping it closes the store.
pub(crate) struct Engine {
    records: Arc<Keyspace>,
    /// `None`: the store is plain.
    cipher: Option<Arc<RecordCipher>>,
    owner: StoreOwner,
    /// The number of the last committed batch.
    number: u64,
    /// The number of the last synced batch.
    synced: u64,
    /// The number in the checkpoint file.
    noted: u64,
    /// Approximate size of the active write buffer.
    filled: u64,
    /// Bytes that were cut off the newest journal when this was opened.
    cut: u64,
    is_read_only: bool,
    /// Only a store without threads uses it.
    next_filter: Arc<NextFilter>,
    reclaim: Compaction,
    throttle: WriteThrottle,
    mark: NumberFile,
    // Must drop last, because that ends fjall's threads.
    database: Database,
}

impl Engine {
    /// Opens the store in `directory`, or creates one. With `keys` a new store is encrypted; a plain one stays plain.
    pub(crate) fn open(
        directory: &Path,
        options: &StoreOptions,
        owner: StoreOwner,
        keys: Option<&Keys>,
    ) -> Result<Self, EngineError> {
        let cipher = RecordCipher::of_store(directory, keys)?.map(Arc::new);
        guarded(|| Self::open_unguarded(directory, options, owner, cipher.as_ref(), WORKERS))
    }

    /// As `open`, without fjall's threads. Their first merge would fail again. Only `rescue` may commit to it.
    pub(super) fn open_read_only(
        directory: &Path,
        options: &StoreOptions,
        owner: StoreOwner,
        keys: Option<&Keys>,
    ) -> Result<Self, EngineError> {
        let cipher = RecordCipher::of_store(directory, keys)?.map(Arc::new);
        guarded(|| Self::open_unguarded(directory, options, owner, cipher.as_ref(), 0))
    }

    fn open_unguarded(
        directory: &Path,
        options: &StoreOptions,
        owner: StoreOwner,
        cipher: Option<&Arc<RecordCipher>>,
        workers: usize,
    ) -> Result<Self, EngineError> {
        truncate::forget(directory).map_err(|error| system(&error))?;
        let journals = Journals::look(directory).map_err(|error| system(&error))?;
        let error = match Self::open_database(directory, options, owner, &journals, cipher, workers) {
            Err(error @ EngineError::Damaged(_)) => error,
            opened => return opened,
        };
        let Some(cut) = journals.newest.as_deref().map(|newest| Cut::newest(directory, newest)).transpose()?.flatten()
        else {
            return Err(error);
        };
        match Self::open_database(directory, options, owner, &journals, cipher, workers) {
            Ok(mut log) => {
                log.cut = cut.bytes;
                cut.keep();
                Ok(log)
            }
            Err(again) => {
                cut.undo();
                Err(again)
            }
        }
    }

    fn open_database(
        directory: &Path,
        options: &StoreOptions,
        owner: StoreOwner,
        journals: &Journals,
        cipher: Option<&Arc<RecordCipher>>,
        workers: usize,
    ) -> Result<Self, EngineError> {
        guarded(|| Self::open_database_unguarded(directory, options, owner, journals, cipher, workers))
    }

    fn open_database_unguarded(
        directory: &Path,
        options: &StoreOptions,
        owner: StoreOwner,
        journals: &Journals,
        cipher: Option<&Arc<RecordCipher>>,
        workers: usize,
    ) -> Result<Self, EngineError> {
        let mark = NumberFile::open(&checkpoint::synced(directory)).map_err(|error| system(&error))?;
        journals.paths.iter().try_for_each(|journal| batch_order::check(journal))?;
        let next_filter = Arc::<NextFilter>::default();
        let factory = Arc::clone(&next_filter);
        let database = Database::builder(directory)
            .with_compaction_filter_factories(Arc::new(move |_| (workers == 0).then(|| factory.clone() as _)))
            .cache_size(options.cache)
            .max_journaling_size(JOURNAL_BYTES)
            .worker_threads_unchecked(workers)
            .max_cached_files(Some(FILES))
            .open()
            .map_err(failure)?;
        journals.check()?;
        let records = database.keyspace("records", || settings(directory)).map_err(failure)?;
        let mut log = Self {
            records: Arc::new(records),
            cipher: cipher.cloned(),
            owner,
            number: 0,
            synced: 0,
            noted: 0,
            filled: 0,
            cut: 0,
            is_read_only: workers == 0,
            next_filter,
            reclaim: Compaction::default(),
            throttle: WriteThrottle::default(),
            mark,
            database,
        };
        match log.records.get(MARK).map_err(failure)? {
            Some(stored) => {
                let (number, stored) = read_mark(&stored, log.mark_format())?;
                if stored != owner {
                    return Err(EngineError::Foreign(format!(
                        "node {} of cluster {:032x}",
                        stored.node, stored.cluster.0
                    )));
                }
                log.number = number;
            }
            None if log.records.iter().next().is_some() => {
                return Err(EngineError::Damaged("it has records but not the mark of its owner".to_owned()));
            }
            None => {}
        }
        let promised = log.mark.read();
        if log.number < promised {
            let lost = promised - log.number;
            return Err(EngineError::Damaged(format!("the last {lost} of {promised} synced batches are missing")));
        }
        // Replayed records fill the buffer to an unknown size, so the next write starts a new buffer.
        log.filled = if log.number > 0 { BUFFER_BYTES } else { 0 };
        // They may be removals, which free no space until they are in a table.
        log.reclaim.removed = log.records.tree.active_memtable().len() as u64;
        log.synced = log.number;
        if !log.is_read_only {
            log.database.persist(PersistMode::SyncAll).map_err(failure)?;
            log.note_synced();
        }
        Ok(log)
    }

    fn mark_format(&self) -> u8 {
        if self.cipher.is_some() { MARK_FORMAT_ENCRYPTED } else { MARK_FORMAT }
    }

    /// The cipher of an encrypted store.
    pub(super) fn cipher(&self) -> Option<&RecordCipher> {
        self.cipher.as_deref()
    }

    /// The first byte of the stored keys of all records.
    pub(super) fn record_prefix(&self) -> u8 {
        if self.cipher.is_some() { SEALED } else { RECORD }
    }

    /// Whether it was opened by `open_read_only`.
    pub(super) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Runs the due merges of a read-only store on this thread. That returns the error of a failed background merge,
    /// which fjall only logs.
    pub(super) fn repeat_merges(&self) -> Result<(), EngineError> {
        let strategy = &self.records.config.compaction_strategy;
        // With the sequence number 0 a merge drops no record that a reader may need.
        let merge = |_| self.records.tree.compact(strategy.clone(), 0).map_err(|error| failure(error.into()));
        guarded(|| (0..REPEATED_MERGES).try_for_each(merge))
    }

    /// Writes the buffers of a store without threads into a table.
    pub(super) fn write_buffers(&mut self) -> Result<(), EngineError> {
        let (tree, newest) = (&self.records.tree, self.database.visible_seqno());
        guarded(|| {
            tree.rotate_memtable();
            tree.flush(&tree.get_flush_lock(), newest).map(drop).map_err(|error| failure(error.into()))
        })
    }

    /// Merges all tables of a store without threads. Drops every record that is removed, replaced or flushed, so no
    /// `Scan` may be open.
    pub(super) fn merge_tables(&mut self, namespaces: &Arc<NamespaceTable>) -> Result<(), EngineError> {
        let (tree, newest) = (&self.records.tree, self.database.visible_seqno());
        self.next_filter.set(namespaces, self.cipher.clone());
        guarded(|| tree.major_compact(TABLE_BYTES.0, newest).map_err(|error| failure(error.into())))?;
        self.delete_replaced_tables()
    }

    /// Bytes of damaged, unsynced writes that were cut off when this was opened.
    pub(crate) fn cut(&self) -> u64 {
        self.cut
    }

    /// How many batches were ever committed.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Whether a committed batch is not synced yet.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.synced < self.number
    }

    /// Whether all batches are synced and checkpointed, so that recovery would detect their loss.
    pub(crate) fn is_settled(&self) -> bool {
        self.noted == self.number
    }

    /// The delay that the throttle asks for before the next batch.
    pub(crate) fn pause(&self) -> Option<Duration> {
        self.throttle.pause(Instant::now())
    }

    /// Commits a batch atomically. With `sync` it is on disk when this returns, otherwise in the page cache. No key may
    /// occur twice. After an error the engine is unusable.
    pub(crate) fn commit(
        &mut self,
        writes: impl Iterator<Item = (Slice, Option<Slice>)>,
        sync: bool,
    ) -> Result<(), EngineError> {
        guarded(|| {
            self.wait_for_room()?;
            if self.filled >= BUFFER_BYTES {
                // fjall would rotate the buffer by itself, but too late: under load it grows to several times its size.
                self.records.rotate_memtable().map_err(failure)?;
                self.filled = 0;
            }
            let (number, mut length) = (self.number + 1, 0);
            let mut batch = self.database.batch();
            if sync {
                batch = batch.durability(Some(PersistMode::SyncData));
            }
            for (key, value) in writes {
                let (key, value) = match &self.cipher {
                    Some(cipher) => cipher.seal(&key, value.as_deref()),
                    None => (key, value),
                };
                length += (key.len() + value.as_ref().map_or(0, |value| value.len()) + ENTRY_BYTES) as u64;
                match value {
                    Some(value) => batch.insert(&self.records, key, value),
                    None => {
                        self.reclaim.removed += 1;
                        batch.remove(&self.records, key);
                    }
                }
            }
            batch.insert(&self.records, batch_order::BOUND, self.database.seqno().to_be_bytes());
            batch.insert(&self.records, MARK, mark_bytes(self.mark_format(), number, self.owner));
            batch.commit().map_err(failure)?;
            self.number = number;
            self.filled += length;
            self.throttle.note(Instant::now(), length, self.records.l0_table_count());
            if sync {
                self.synced = number;
            }
            Ok(())
        })
    }

    /// Commits and syncs an empty batch with a number above `number`, so that this store can replace another one.
    pub(super) fn continue_after(&mut self, number: u64) -> Result<(), EngineError> {
        self.number = self.number.max(number);
        self.commit(std::iter::empty(), true)
    }

    /// Syncs all committed batches, and updates the checkpoint.
    pub(crate) fn sync(&mut self) -> Result<(), EngineError> {
        guarded(|| {
            self.database.persist(PersistMode::SyncData).map_err(failure)?;
            self.synced = self.number;
            Ok(())
        })?;
        self.note_synced();
        Ok(())
    }

    /// Writes the number of the last synced batch to the checkpoint file. This is cheap.
    pub(crate) fn note_synced(&mut self) {
        if self.noted < self.synced {
            self.mark.write(self.synced);
            self.noted = self.synced;
        }
    }

    /// Sets the checkpoint to `number`, synced or not. If the next start finds fewer batches, it treats the store as
    /// damaged.
    pub(crate) fn promise(&self, number: u64) {
        self.mark.write(number);
    }

    /// Checks that the engine still accepts writes. fjall's background threads may have failed.
    pub(crate) fn check(&self) -> Result<(), EngineError> {
        guarded(|| self.database.persist(PersistMode::Buffer).map_err(failure))
    }

    /// Bytes it takes on disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.database.disk_space().unwrap_or(0)
    }

    /// Size of the tables on disk, without the journals.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.records.disk_space()
    }

    /// The number of records, including overwritten and removed ones that no merge has dropped yet.
    pub(super) fn approximate_len(&self) -> u64 {
        self.records.approximate_len() as u64
    }

    /// Whether a major compaction is running.
    pub(super) fn is_merging(&self) -> bool {
        self.reclaim.is_merging()
    }

    /// Reclaims the disk space of removed records; see `compaction`. Call it periodically under a light write load. The
    /// merge may use `room` bytes of the disk, and skips a store below `least` bytes. It may outlive this engine, and
    /// holds `lock` while it runs.
    pub(crate) fn reclaim(
        &mut self,
        room: u64,
        least: u64,
        lock: &Arc<impl Send + Sync + 'static>,
    ) -> Result<(), EngineError> {
        guarded(|| {
            if self.reclaim.should_flush(&self.records, least)? {
                self.write_out()?;
            }
            self.reclaim.merge(&self.records, room, least, lock);
            Ok(())
        })
    }

    /// Starts to write the buffer into a table, where merges see its removals.
    pub(crate) fn write_out(&mut self) -> Result<(), EngineError> {
        // fjall keeps the records that the newest batch removed, until there is a newer batch.
        self.commit(std::iter::empty(), false)?;
        guarded(|| self.records.rotate_memtable().map_err(failure))?;
        self.filled = 0;
        Ok(())
    }

    /// Deletes the files of tables that merges have replaced. This needs no free space. A running `Scan` keeps its
    /// tables.
    ///
    /// fjall deletes them only when the next buffer is written out, and a full or idle store writes none.
    pub(crate) fn delete_replaced_tables(&self) -> Result<(), EngineError> {
        guarded(|| {
            let newest = self.database.visible_seqno();
            let mut versions = self.records.tree.get_version_history_lock();
            versions.maintenance(self.records.path(), newest).map_err(|error| failure(error.into()))
        })
    }

    /// Records that `count` tombstones overwrote entries on a nearly full disk. `reclaim` counts them as removals.
    pub(crate) fn note_replaced(&mut self, count: u64) {
        self.reclaim.replaced(count);
    }

    /// A snapshot of all records by kind; in a plain store, in key order. Writes may continue during the scan.
    pub(crate) fn scan(&self) -> Scan {
        Scan(self.records.iter(), self.cipher.clone())
    }

    /// As `scan`, for the records of a plain store whose keys are above `last`.
    pub(super) fn scan_after(&self, last: Option<&Slice>) -> Scan {
        let from = last.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        Scan(self.records.range::<Slice, _>((from, Bound::Unbounded)), self.cipher.clone())
    }

    /// As `scan`, from this stored key on.
    pub(super) fn scan_from(&self, stored_key: Slice) -> Scan {
        Scan(self.records.range(stored_key..), self.cipher.clone())
    }

    /// Reads single records until this engine is closed.
    pub(super) fn reader(&self) -> RecordReader {
        RecordReader { records: Arc::downgrade(&self.records), cipher: self.cipher.clone() }
    }

    /// Waits until all sealed buffers are flushed to tables.
    #[cfg(test)]
    pub(super) fn wait_until_written_out(&self) {
        let limit = Instant::now() + Duration::from_secs(60);
        while self.records.sealed_memtable_count() > 0 || self.records.table_count() == 0 {
            assert!(Instant::now() < limit, "no table was written");
            std::thread::yield_now();
        }
    }

    fn wait_for_room(&self) -> Result<(), EngineError> {
        // No thread would make room.
        if self.is_read_only {
            return Ok(());
        }
        let begun = Instant::now();
        while self.records.sealed_memtable_count() >= WAITING_BUFFERS_MAX
            || self.records.l0_table_count() >= WAITING_TABLES_MAX
        {
            // This fails if fjall is poisoned, in which case waiting cannot help.
            self.database.persist(PersistMode::Buffer).map_err(failure)?;
            // A major compaction may stall writes for longer, but it ends.
            if begun.elapsed() > STALL_MAX && !self.reclaim.is_merging() {
                let words = format!("the disk wrote nothing out in {} s", STALL_MAX.as_secs());
                return Err(EngineError::Refused(Cause::Slow, words));
            }
            std::thread::sleep(STALL_POLL);
        }
        Ok(())
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("number", &self.number).field("synced", &self.synced).finish_non_exhaustive()
    }
}

/// An iterator over all records. It verifies the checksum of every block.
pub(crate) struct Scan(fjall::Iter, Option<Arc<RecordCipher>>);

impl Scan {
    /// The next records, of about `bytes` in total. An empty result ends the scan.
    pub(crate) fn next(&mut self, bytes: usize) -> Result<Vec<(Slice, Slice)>, EngineError> {
        let (mut records, mut length) = (Vec::new(), 0);
        while length < bytes
            && let Some((_, key, value)) = self.next_record()?
        {
            length += key.len() + value.len();
            records.push((key, value));
        }
        Ok(records)
    }

    /// The next record: its key as it is stored, and its plain key and value. Drop the scan after an error.
    pub(super) fn next_record(&mut self) -> Result<Option<(Slice, Slice, Slice)>, EngineError> {
        guarded(|| {
            for record in &mut self.0 {
                let (stored_key, value) = record.into_inner().map_err(failure)?;
                if let Some((key, value)) = plain_record(self.1.as_deref(), &stored_key, value)? {
                    return Ok(Some((stored_key, key, value)));
                }
            }
            Ok(None)
        })
    }
}

/// The plain key and value of a stored record. `None`: it is the owner's record, or other metadata of the engine.
pub(super) fn plain_record(
    cipher: Option<&RecordCipher>,
    stored_key: &Slice,
    value: Slice,
) -> Result<Option<(Slice, Slice)>, EngineError> {
    match cipher {
        Some(cipher) => cipher.open(stored_key, &value),
        None => Ok((stored_key.first() == Some(&RECORD)).then(|| (stored_key.clone(), value))),
    }
}

/// Converts a key of the engine back to a key of the core.
pub(crate) fn core_key(key: &Slice) -> &[u8] {
    key.get(1..).unwrap_or_default()
}

/// Closes an engine that may be broken. If closing panics, the store stays locked until the process ends, and reopening
/// reports that.
pub(crate) fn close(log: Engine) {
    let _ = contained(|| drop(log));
}

/// The size of merged tables for a disk of `all` bytes.
fn table_bytes(all: u64) -> u64 {
    (all / TABLE_SHARE).clamp(TABLE_BYTES.0, TABLE_BYTES.1)
}

/// Values may be large and most reads are scans, so tables have plain blocks and no filters. A store keeps the table
/// size that it was created with.
fn settings(directory: &Path) -> KeyspaceCreateOptions {
    let all = DiskSpace::of(directory).map_or(u64::MAX, |space| space.all);
    KeyspaceCreateOptions::default()
        // fjall must never rotate the buffer by itself; `commit` does.
        .max_memtable_size(1 << 40)
        .data_block_size_policy(config::BlockSizePolicy::all(16 << 10))
        .filter_policy(config::FilterPolicy::disabled())
        .compaction_strategy(Arc::new(Leveled::default().with_table_target_size(table_bytes(all))))
        .expect_point_read_hits(true)
}

thread_local! {
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the node handles a panic that is happening on this thread now. The storage library panics on some damaged
/// files. A panic hook that aborts the process should ignore these panics.
pub fn contains_panics() -> bool {
    CONTAINED.get() || std::thread::current().name().is_some_and(|name| name.starts_with("fjall"))
}

fn contained<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
    let before = CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.set(before);
    done
}

/// Runs code that may panic on damaged files, and turns a panic into an error.
pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    contained(work).unwrap_or_else(|panic| {
        let words = panic.downcast_ref::<String>().map(String::as_str);
        let words = words.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no words");
        Err(EngineError::Damaged(format!("reading it panicked: {words}")))
    })
}

fn mark_bytes(format: u8, number: u64, owner: StoreOwner) -> [u8; 41] {
    let mut bytes = [format; 41];
    bytes[1..17].copy_from_slice(&owner.cluster.0.to_be_bytes());
    bytes[17..33].copy_from_slice(&owner.node.0.to_be_bytes());
    bytes[33..].copy_from_slice(&number.to_be_bytes());
    bytes
}

fn read_mark(bytes: &[u8], expected_format: u8) -> Result<(u64, StoreOwner), EngineError> {
    let unknown = || EngineError::Damaged("the mark of its owner is not known to this version".to_owned());
    let (format, rest) = bytes.split_first().ok_or_else(unknown)?;
    let (cluster, rest) = rest.split_first_chunk().ok_or_else(unknown)?;
    let (node, rest) = rest.split_first_chunk().ok_or_else(unknown)?;
    let number = rest.try_into().map_err(|_| unknown())?;
    if (*format, expected_format) == (MARK_FORMAT_ENCRYPTED, MARK_FORMAT) {
        return Err(EngineError::Damaged("it is encrypted, and the file with its data key is missing".to_owned()));
    }
    if *format != expected_format {
        return Err(unknown());
    }
    let owner =
        StoreOwner { cluster: ClusterId(u128::from_be_bytes(*cluster)), node: NodeId(u128::from_be_bytes(*node)) };
    Ok((u64::from_be_bytes(number), owner))
}

/// The journals of a store before it is opened.
#[derive(Default)]
struct Journals {
    /// Journals that were sealed when the last process ended, with their written lengths. They must be fully readable.
    sealed: Vec<(File, u64)>,
    /// The active journal, which a crash may have ended anywhere.
    newest: Option<PathBuf>,
    /// All of them.
    paths: Vec<PathBuf>,
}

impl Journals {
    fn look(directory: &Path) -> io::Result<Self> {
        let entries = match std::fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(error),
        };
        let mut journals = Vec::new();
        for entry in entries {
            let path = entry?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse::<u64>().ok());
            if let (Some(number), Some("jnl")) = (number, path.extension().and_then(|end| end.to_str())) {
                journals.push((number, path));
            }
        }
        journals.sort_unstable();
        let paths = journals.iter().map(|(_, path)| path.clone()).collect();
        let newest = journals.pop().map(|(_, path)| path);
        let sealed = journals.into_iter().map(|(_, path)| {
            let file = File::open(path)?;
            let written = written_length(&file)?;
            Ok((file, written))
        });
        Ok(Self { sealed: sealed.collect::<io::Result<_>>()?, newest, paths })
    }

    /// Checks after opening that fjall truncated no sealed journal. The files are held open, so that their lengths are
    /// known even if fjall has flushed and deleted them.
    fn check(&self) -> Result<(), EngineError> {
        for (file, written) in &self.sealed {
            let left = file.metadata().map_err(|error| system(&error))?.len();
            if left < *written {
                let lost = written - left;
                return Err(EngineError::Damaged(format!("{lost} bytes in the middle of the journal cannot be read")));
            }
        }
        Ok(())
    }
}

/// The length of a journal up to its last nonzero byte. fjall preallocates journals with zeros.
pub(super) fn written_length(file: &File) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut block = vec![0; 64 << 10];
    while end > 0 {
        let length = end.min(block.len() as u64);
        let part = &mut block[..usize::try_from(length).expect("a block")];
        file.read_exact_at(part, end - length)?;
        if let Some(last) = part.iter().rposition(|byte| *byte != 0) {
            return Ok(end - length + last as u64 + 1);
        }
        end -= length;
    }
    Ok(0)
}

#[cfg(test)]
#[path = "engine_tests.rs"]
mod tests;
