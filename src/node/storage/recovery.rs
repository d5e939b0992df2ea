//! Opens the store at the start, and restores every record into its shard before the node serves clients.
//!
//! A store with any damage is set aside. The node starts with the records that `salvage` can copy, or empty, and
//! resyncs from its peers. A torn end of the journal is not damage, because the core expects that unsynced writes may
//! be lost. Recovery removes a record that the core cannot decode. A record that does not fit into memory stays on
//! disk.
//!
//! The file `store.lost` marks a node that has lost records in one of these ways. Its shards then report no key as
//! absent that it may have lost (`Shard::restore_loss`). The file goes once the node has resynced.
//!
//! If the store cannot be opened, the node runs without it, and the store becomes stale. This process or a later one
//! sets it aside when it can. The file `store.unread` marks such a store.

use super::engine::{self, Engine, core_key};
use super::error::{Cause, EngineError};
use super::health::{add, get, set};
use super::meta::aside;
use super::{Disk, StoreLocation, atomic_file, checkpoint, encryption, salvage};
use crate::{
    keyring::{STORE, StoreState},
    store_key,
};
use fjall::Slice;
use meshwork_core::{
    config::ShardConfig,
    durable::{RestoreError, stored_shard, stored_version},
    namespace::Ack,
    shard::Shard,
    tier::TierConfig,
    value::Hlc,
};
use meshwork_transport::at_rest::KeyId;
use std::{
    io,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender},
    time::{Duration, Instant},
};

/// Bytes of records sent to a shard at once. Two such batches may wait for each shard.
const PART_BYTES: usize = 1 << 20;
/// Unusable records are removed in batches of this size.
const REFUSED_MAX: usize = 4096;
/// Interval between the progress lines of a long recovery.
const PROGRESS_EVERY: Duration = Duration::from_secs(3);

/// Interval between the heartbeats of a shard's thread that waits for records.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// A message to a shard's thread during recovery. The recovery is complete when the channel closes.
pub(crate) enum RecoveryMessage {
    /// Records of its shard.
    Records(Vec<(Slice, Slice)>),
    /// The store is damaged: the shard must drop all restored records.
    Abandon,
    /// The node has lost records, and does not know which.
    Lost,
    /// The newest `stored_version` of all shards.
    Newest(Hlc),
}

/// The result of one `RecoveryMessage::Records`.
#[derive(Debug, Default)]
pub(crate) struct RecoveryResult {
    /// The number of `Abandon` messages before it.
    attempt: u32,
    taken: u64,
    bytes: u64,
    refused: Vec<Slice>,
    /// Why the last record of `refused` was unusable.
    reason: String,
    /// Records that did not fit into memory.
    short: u64,
    /// One of `refused` may have held an entry.
    has_lost: bool,
}

/// Builds a shard from the records that `feed` delivers. Runs on the shard's thread, and calls `alive` periodically.
/// Also returns the newest version in the store.
pub(crate) fn fill(
    config: &ShardConfig,
    tier: Option<TierConfig>,
    feed: &Receiver<RecoveryMessage>,
    fed: &Sender<RecoveryResult>,
    now: impl Fn() -> meshwork_core::time::Now,
    alive: impl Fn(&Shard),
) -> (Shard, Hlc) {
    let empty = |config| {
        let mut shard = Shard::new(config);
        if let Some(tier) = tier {
            shard.open_tier(tier);
        }
        shard
    };
    let (mut shard, mut attempt, mut newest) = (empty(config.clone()), 0, Hlc::default());
    loop {
        let message = match feed.recv_timeout(ALIVE_EVERY) {
            Ok(message) => message,
            Err(RecvTimeoutError::Disconnected) => return (shard, newest),
            // Recovery is reading other shards' records. The heartbeat shows that this thread does not hang.
            Err(RecvTimeoutError::Timeout) => {
                alive(&shard);
                continue;
            }
        };
        match message {
            RecoveryMessage::Records(records) => {
                let (now, mut result) = (now(), RecoveryResult { attempt, ..RecoveryResult::default() });
                for (key, value) in records {
                    match shard.restore(now, core_key(&key), &value) {
                        Ok(()) => {
                            result.taken += 1;
                            result.bytes += (key.len() + value.len()) as u64;
                        }
                        // The record was stored under a higher memory limit. It stays on disk.
                        Err(RestoreError::Memory) => result.short += 1,
                        Err(error) => {
                            result.reason = error.to_string();
                            result.refused.push(key);
                            result.has_lost = true;
                            shard.restore_loss();
                        }
                    }
                }
                // The receiver is gone if the start was aborted.
                let _ = fed.send(result);
            }
            RecoveryMessage::Abandon => {
                (shard, attempt) = (empty(ShardConfig { kept: None, ..config.clone() }), attempt + 1)
            }
            RecoveryMessage::Lost => shard.restore_loss(),
            RecoveryMessage::Newest(version) => newest = version,
        }
        alive(&shard);
    }
}

impl StoreLocation {
    pub(super) fn open(&self) -> Result<Engine, EngineError> {
        encryption::roll_back(self).map_err(|error| EngineError::refused(&error))?;
        let keys = self.keyring.as_ref().map(|keyring| keyring.keys());
        let opened = Engine::open(&self.store(), &self.options, self.owner, keys.as_deref());
        if let (Some(keyring), Ok(wrapped)) = (&self.keyring, store_key::read(&self.store())) {
            keyring.set_used(STORE, wrapped.as_ref().map(KeyId::of));
            if wrapped.is_none() {
                // `status` must not call a plain store encrypted before the store's thread has looked at it.
                keyring.set_store(StoreState::Rewriting { percent: 0 });
            }
        }
        if opened.is_ok()
            && let Err(error) = encryption::remove_staging(&self.data_dir).and(salvage::remove_staging(self))
        {
            tracing::warn!(%error, "store.encrypting or store.salvaging in node.data_dir stays; delete it by hand");
        }
        opened
    }

    /// See `Engine::open_read_only`.
    pub(super) fn open_read_only(&self) -> Result<Engine, EngineError> {
        encryption::roll_back(self).map_err(|error| EngineError::refused(&error))?;
        let keys = self.keyring.as_ref().map(|keyring| keyring.keys());
        Engine::open_read_only(&self.store(), &self.options, self.owner, keys.as_deref())
    }

    /// Renames the store, so that an operator can inspect it later. Returns its new path.
    pub(super) fn set_aside(&self) -> io::Result<PathBuf> {
        let name = aside("store");
        let paths = (0..).map(|turn| if turn == 0 { name.clone() } else { format!("{name}-{turn}") });
        let mut paths = paths.map(|name| self.data_dir.join(name));
        let to = paths.find(|path| !path.exists()).expect("numbers do not end");
        self.set_lost(true)?;
        std::fs::rename(self.store(), &to)?;
        // The markers go after the store. If a crash leaves them behind, they only discredit a new, empty store.
        checkpoint::forget_synced(&self.store())?;
        self.set_unread(false)?;
        Ok(to)
    }

    /// The marker file of a stale store, which no later start may read.
    fn unread(&self) -> PathBuf {
        self.data_dir.join("store.unread")
    }

    pub(super) fn set_unread(&self, unread: bool) -> io::Result<()> {
        set_marker(&self.unread(), unread)
    }

    /// The marker file of a node that has lost records.
    fn lost(&self) -> PathBuf {
        self.data_dir.join("store.lost")
    }

    pub(super) fn has_lost(&self) -> bool {
        self.lost().exists()
    }

    pub(super) fn set_lost(&self, lost: bool) -> io::Result<()> {
        set_marker(&self.lost(), lost)
    }

    /// Opens the store only if it is empty. The caller knows that any content is stale, for `reason`.
    pub(super) fn open_empty(&self, reason: &str) -> Result<Engine, EngineError> {
        match self.open() {
            Ok(log) if log.number() == 0 => {
                self.set_unread(false).map_err(|error| EngineError::refused(&error))?;
                Ok(log)
            }
            Err(error @ EngineError::Refused(..)) => Err(error),
            Ok(log) => {
                engine::close(log);
                Err(EngineError::Damaged(reason.to_owned()))
            }
            Err(EngineError::Damaged(_) | EngineError::Foreign(_)) => Err(EngineError::Damaged(reason.to_owned())),
        }
    }
}

/// Creates or deletes an empty file.
fn set_marker(path: &Path, exists: bool) -> io::Result<()> {
    if exists {
        return std::fs::File::create(path)?.sync_all();
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The store of a starting node.
#[derive(Debug)]
pub(crate) struct Recovery {
    pub(super) location: StoreLocation,
    pub(super) log: Option<Engine>,
    /// The store on disk was not read, so it is stale and must never be read.
    pub(super) unread: bool,
    /// The store has lost no write of namespaces with this `ack` or a stronger one.
    kept: Option<Ack>,
}

impl Recovery {
    /// Opens the store, or creates one. `distrust` is a reason to set an existing store aside even if it is intact.
    pub(crate) fn open(location: StoreLocation, disk: &Disk, distrust: Option<&str>) -> Self {
        let mut recovery = Self { location, log: None, unread: false, kept: None };
        // A node creates its store before `mesh.meta`, and the caller distrusts a store without that file.
        if distrust.is_none()
            && encryption::roll_back(&recovery.location).is_ok()
            && !recovery.location.store().exists()
        {
            disk.report_found("the store has vanished from node.data_dir, so this node starts empty");
            // If this fails, the new store cannot be created either, and that counts as a loss too.
            let _ = recovery.location.set_lost(true);
        }
        let earlier = recovery.location.unread().exists().then_some("an earlier start could not read it");
        let opened = match distrust.or(earlier) {
            Some(reason) => recovery.location.open_empty(reason),
            None => recovery.location.open().or_else(|error| match error {
                // The first merge has failed already. The scan finds out whether damage is the reason.
                EngineError::Refused(Cause::Background, _) => recovery.location.open_read_only(),
                error => Err(error),
            }),
        };
        // The record of a clean shutdown counts only if it could be removed.
        let (closed, kept) = checkpoint::take_closed(&recovery.location.store()).unwrap_or_default();
        match opened {
            Ok(log) => {
                recovery.kept = Some(if closed > 0 && closed == log.number() { kept } else { Ack::Fsync });
                if log.cut() > 0 {
                    let words = format!(
                        "the store {} ended in damaged writes that were never synced, as a loss of power leaves them: {} bytes were cut off, and all synced entries are there",
                        recovery.location.store().display(),
                        log.cut()
                    );
                    disk.report_found(&words);
                }
                recovery.log = Some(log);
            }
            Err(error) => recovery.refuse(&error, disk),
        }
        recovery
    }

    /// The weakest `ack` for which the store has lost no write; `None` if the store was not read.
    pub(crate) fn kept(&self) -> Option<Ack> {
        self.kept
    }

    /// The identity of the store, by which the core recognizes its records.
    pub(crate) fn store(&self) -> u64 {
        if self.log.is_some() { checkpoint::identity(&self.location.store()) } else { 0 }
    }

    /// Handles an unusable store: sets it aside and creates a new one, or continues without a disk until it can be
    /// opened.
    fn refuse(&mut self, error: &EngineError, disk: &Disk) {
        self.kept = None;
        let fresh = match error {
            EngineError::Refused(cause, reason) => Err(EngineError::Refused(*cause, reason.clone())),
            EngineError::Damaged(_) | EngineError::Foreign(_) => self.replace(error, None, disk),
        };
        match fresh {
            Ok(log) => self.log = Some(log),
            Err(error) => {
                self.unread = true;
                // If this fails too, the stale store goes unnoticed only when the node restarts before it can reopen
                // the store.
                let noted = self.location.set_unread(true);
                let words = format!(
                    "the store {} cannot be opened: {error}; durable writes are refused here until it can, which is tried again and again; {}",
                    self.location.store().display(),
                    error.fix()
                );
                tracing::error!(noted = noted.is_ok(), "{words}");
                disk.set_trouble(Some(words));
            }
        }
    }

    /// Sets the store aside because of `error`, and opens the `salvaged` copy in its place, or an empty store.
    fn replace(&self, error: &EngineError, salvaged: Option<&Path>, disk: &Disk) -> Result<Engine, EngineError> {
        let to = self.location.set_aside().map_err(|failed| {
            EngineError::Refused(Cause::of(&failed), format!("{error}; it cannot be set aside either: {failed}"))
        })?;
        add(disk.figures.set_aside(), 1);
        let is_salvaged = salvaged.is_some_and(|copy| atomic_file::rename(copy, &self.location.store()).is_ok());
        disk.report_found(&format!(
            "the store {} could not be used ({error}): it is now {}, and this node {} and gets its copies from the other owners, if there are any",
            self.location.store().display(),
            to.display(),
            if is_salvaged { "keeps its readable records" } else { "starts empty" }
        ));
        self.location.open()
    }

    /// After a failed scan, replaces the store with a copy of its readable records.
    fn salvage(&mut self, error: &EngineError, disk: &Disk) {
        tracing::warn!(%error, "the store cannot be read to its end; copying its readable records");
        self.kept = None;
        match salvage::copy_readable(&self.location) {
            Ok(copy) => match self.replace(error, Some(&copy), disk) {
                Ok(log) => self.log = Some(log),
                Err(failed) => self.refuse(&failed, disk),
            },
            Err(failed) => {
                tracing::warn!(error = %failed, "the readable records of the store cannot be copied");
                self.refuse(error, disk);
            }
        }
    }

    /// Reads all records and sends each to its shard. `feeds` has one channel per shard, and `partitions` is the
    /// cluster's count. Returns once all shards have restored their records.
    pub(crate) fn restore(
        &mut self,
        feeds: Vec<SyncSender<RecoveryMessage>>,
        fed: &Receiver<RecoveryResult>,
        (partitions, clock_floor): (u16, Hlc),
        disk: &Disk,
    ) {
        let begun = Instant::now();
        let mut tally = Tally { clock_floor, ..Tally::default() };
        while let Some(mut log) = self.log.take() {
            let Err(error) = read_all(&self.location, &mut log, &feeds, fed, partitions, &mut tally, disk) else {
                self.log = Some(log);
                break;
            };
            for feed in &feeds {
                // Sending fails only if the shard's thread has ended.
                let _ = feed.send(RecoveryMessage::Abandon);
            }
            engine::close(log);
            tally = Tally { attempt: tally.attempt + 1, clock_floor, ..Tally::default() };
            if tally.attempt > 1 {
                self.refuse(&error, disk);
                break;
            }
            self.salvage(&error, disk);
        }
        if self.unread || self.location.has_lost() {
            feeds.iter().for_each(|feed| drop(feed.send(RecoveryMessage::Lost)));
        }
        feeds.into_iter().for_each(|feed| drop(feed.send(RecoveryMessage::Newest(tally.newest))));
        // This loop ends when every shard is restored.
        fed.iter().for_each(|result| tally.add(result));
        if let Some(log) = &mut self.log
            && let Err(error) = tally.remove_refused(&self.location, log)
        {
            // The writer will hit the same error and report it.
            tracing::warn!(%error, "records that cannot be used could not be removed from the store");
        }
        tally.show(disk);
        if tally.restored > 0 || tally.skipped > 0 || tally.short > 0 {
            let (records, bytes) = (tally.restored, tally.bytes);
            tracing::info!(
                records,
                bytes,
                skipped = tally.skipped,
                seconds = begun.elapsed().as_secs_f64(),
                "store read"
            );
        }
        if tally.skipped > 0 {
            let (skipped, reason) = (tally.skipped, &tally.reason);
            let words =
                format!("{skipped} stored records could not be used and were dropped; the last because: {reason}");
            disk.report_found(&words);
        }
        if tally.short > 0 {
            let words = format!(
                "{} stored records found no room in memory and stay in the store: set tier.size if the node had a tier, or raise memory.limit, and start again",
                tally.short
            );
            disk.report_found(&words);
        }
    }
}

#[derive(Default)]
struct Tally {
    /// Results of earlier attempts do not count.
    attempt: u32,
    has_lost: bool,
    restored: u64,
    bytes: u64,
    skipped: u64,
    short: u64,
    reason: String,
    refused: Vec<Slice>,
    clock_floor: Hlc,
    /// The newest `stored_version`.
    newest: Hlc,
}

impl Tally {
    fn add(&mut self, result: RecoveryResult) {
        if result.attempt != self.attempt {
            return;
        }
        self.has_lost |= result.has_lost;
        self.restored += result.taken;
        self.bytes += result.bytes;
        self.skipped += result.refused.len() as u64;
        self.short += result.short;
        if !result.refused.is_empty() {
            self.reason = result.reason;
        }
        self.refused.extend(result.refused);
    }

    fn remove_refused(&mut self, location: &StoreLocation, log: &mut Engine) -> Result<(), EngineError> {
        if self.refused.is_empty() || log.is_read_only() {
            self.refused.clear();
            return Ok(());
        }
        if self.has_lost {
            location.set_lost(true).map_err(|error| EngineError::refused(&error))?;
        }
        log.commit(std::mem::take(&mut self.refused).into_iter().map(|key| (key, None)), false)
    }

    fn show(&self, disk: &Disk) {
        set(disk.figures.restored(), self.restored);
        set(disk.figures.restored_bytes(), self.bytes);
        set(disk.figures.skipped(), self.skipped + self.short);
    }
}

fn read_all(
    location: &StoreLocation,
    log: &mut Engine,
    feeds: &[SyncSender<RecoveryMessage>],
    fed: &Receiver<RecoveryResult>,
    partitions: u16,
    tally: &mut Tally,
    disk: &Disk,
) -> Result<(), EngineError> {
    let shards = u16::try_from(feeds.len()).expect("at most SHARDS_MAX");
    let (mut scan, mut said) = (log.scan(), Instant::now());
    let on_disk = log.disk_bytes();
    set(disk.figures.disk_bytes(), on_disk);
    loop {
        let part = scan.next(PART_BYTES)?;
        if part.is_empty() {
            return Ok(());
        }
        let mut sorted: Vec<Vec<(Slice, Slice)>> = feeds.iter().map(|_| Vec::new()).collect();
        for (key, value) in part {
            let version = stored_version(core_key(&key), &value, tally.clock_floor);
            tally.newest = tally.newest.max(version.unwrap_or_default());
            match stored_shard(core_key(&key), shards, partitions) {
                Some(shard) => sorted[usize::from(shard)].push((key, value)),
                None => tally.add(RecoveryResult {
                    attempt: tally.attempt,
                    refused: vec![key],
                    reason: "its key is of no known kind".to_owned(),
                    ..RecoveryResult::default()
                }),
            }
        }
        for (feed, records) in feeds.iter().zip(sorted) {
            if !records.is_empty() {
                // Sending fails only if the shard's thread has ended, which stops the node.
                let _ = feed.send(RecoveryMessage::Records(records));
            }
        }
        fed.try_iter().for_each(|result| tally.add(result));
        if tally.refused.len() >= REFUSED_MAX {
            tally.remove_refused(location, log)?;
        }
        if said.elapsed() >= PROGRESS_EVERY {
            said = Instant::now();
            tally.show(disk);
            tracing::info!(
                records = get(disk.figures.restored()),
                bytes = tally.bytes,
                on_disk,
                "reading the store; clients are served after that"
            );
        }
    }
}
