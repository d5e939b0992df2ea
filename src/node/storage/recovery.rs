//! Opens the store at the start, and restores every record into its shard before the node serves clients.
//!
//! A store with any damage is set aside as a whole. The node then starts empty and resyncs from its peers. Skipping
//! only the unreadable blocks would be wrong: in an LSM tree, that uncovers *older* records of their keys. Deleted
//! values would then come back after all owners have dropped their tombstones. A torn end of the journal is not damage,
//! because the core expects that unsynced writes may be lost.
//!
//! For the same reason, recovery removes a record that the core cannot decode. A record that does not fit into memory
//! stays on disk, and its partition resyncs before it votes.
//!
//! If the store cannot be opened, the node runs without it, and the store becomes stale. This process or a later one
//! sets it aside when it can. The file `store.unread` marks such a store.

use super::engine::{self, Engine, EngineError, core_key};
use super::health::{add, get, set};
use super::meta::aside;
use super::{Disk, StoreLocation, checkpoint, encryption};
use crate::{
    keyring::{STORE, StoreState},
    store_key,
};
use fjall::Slice;
use meshwork_core::{
    config::ShardConfig,
    durable::{RestoreError, stored_shard},
    namespace::Ack,
    shard::Shard,
    tier::TierConfig,
};
use meshwork_transport::at_rest::KeyId;
use std::{
    io,
    path::PathBuf,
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
}

/// The result of one `RecoveryMessage::Records`.
#[derive(Debug, Default)]
pub(crate) struct RecoveryResult {
    taken: u64,
    bytes: u64,
    refused: Vec<Slice>,
    /// Why the last record of `refused` was unusable.
    reason: String,
    /// Records that did not fit into memory.
    short: u64,
}

/// Builds a shard from the records that `feed` delivers. Runs on the shard's thread, and calls `alive` periodically.
pub(crate) fn fill(
    config: &ShardConfig,
    tier: Option<TierConfig>,
    feed: &Receiver<RecoveryMessage>,
    fed: &Sender<RecoveryResult>,
    now: impl Fn() -> meshwork_core::time::Now,
    alive: impl Fn(&Shard),
) -> Shard {
    let empty = |config| {
        let mut shard = Shard::new(config);
        if let Some(tier) = tier {
            shard.open_tier(tier);
        }
        shard
    };
    let mut shard = empty(config.clone());
    loop {
        let message = match feed.recv_timeout(ALIVE_EVERY) {
            Ok(message) => message,
            Err(RecvTimeoutError::Disconnected) => return shard,
            // Recovery is reading other shards' records. The heartbeat shows that this thread does not hang.
            Err(RecvTimeoutError::Timeout) => {
                alive(&shard);
                continue;
            }
        };
        match message {
            RecoveryMessage::Records(records) => {
                let (now, mut result) = (now(), RecoveryResult::default());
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
                        }
                    }
                }
                // The receiver is gone if the start was aborted.
                let _ = fed.send(result);
            }
            RecoveryMessage::Abandon => shard = empty(ShardConfig { kept: None, ..config.clone() }),
        }
        alive(&shard);
    }
}

impl StoreLocation {
    pub(super) fn open(&self) -> Result<Engine, EngineError> {
        encryption::roll_back(self).map_err(|error| EngineError::Refused(error.to_string()))?;
        let keys = self.keyring.as_ref().map(|keyring| keyring.keys());
        let opened = Engine::open(&self.store(), &self.options, self.owner, keys.as_deref());
        if let (Some(keyring), Ok(wrapped)) = (&self.keyring, store_key::read(&self.store())) {
            keyring.set_used(STORE, wrapped.as_ref().map(KeyId::of));
            if wrapped.is_none() {
                // `status` must not call a plain store encrypted before the store's thread has looked at it.
                keyring.set_store(StoreState::Rewriting { percent: 0 }, 0);
            }
        }
        if opened.is_ok()
            && let Err(error) = encryption::remove_staging(&self.data_dir)
        {
            tracing::warn!(%error, "store.encrypting in node.data_dir cannot be deleted; delete it by hand");
        }
        opened
    }

    /// Renames the store, so that an operator can inspect it later. Returns its new path.
    pub(super) fn set_aside(&self) -> io::Result<PathBuf> {
        let name = aside("store");
        let paths = (0..).map(|turn| if turn == 0 { name.clone() } else { format!("{name}-{turn}") });
        let mut paths = paths.map(|name| self.data_dir.join(name));
        let to = paths.find(|path| !path.exists()).expect("numbers do not end");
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
        if unread {
            return std::fs::File::create(self.unread())?.sync_all();
        }
        match std::fs::remove_file(self.unread()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Opens the store only if it is empty. The caller knows that any content is stale, for `reason`.
    pub(super) fn open_empty(&self, reason: &str) -> Result<Engine, EngineError> {
        match self.open() {
            Ok(log) if log.number() == 0 => {
                self.set_unread(false).map_err(|error| EngineError::Refused(error.to_string()))?;
                Ok(log)
            }
            Err(error @ EngineError::Refused(_)) => Err(error),
            Ok(log) => {
                engine::close(log);
                Err(EngineError::Damaged(reason.to_owned()))
            }
            Err(EngineError::Damaged(_) | EngineError::Foreign(_)) => Err(EngineError::Damaged(reason.to_owned())),
        }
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
        let earlier = recovery.location.unread().exists().then_some("an earlier start could not read it");
        let opened = match distrust.or(earlier) {
            Some(reason) => recovery.location.open_empty(reason),
            None => recovery.location.open(),
        };
        // The record of a clean shutdown counts only if it could be removed.
        let closed = checkpoint::take_closed(&recovery.location.store()).unwrap_or_default();
        match opened {
            Ok(log) => {
                recovery.kept = Some(if closed > 0 && closed == log.number() { Ack::Log } else { Ack::Fsync });
                if log.cut() > 0 {
                    let words = format!(
                        "the store {} ended in damaged writes that were never synced, as a loss of power leaves them: {} bytes were cut off, and all synced entries are there",
                        recovery.location.store().display(),
                        log.cut()
                    );
                    tracing::warn!("{words}");
                    disk.set_found(words);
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
        let path = self.location.store();
        let fresh = match error {
            EngineError::Refused(_) => Err(error.to_string()),
            EngineError::Damaged(_) | EngineError::Foreign(_) => match self.location.set_aside() {
                Err(failed) => Err(format!("{error}; it cannot be set aside either: {failed}")),
                Ok(to) => {
                    add(disk.figures.set_aside(), 1);
                    let words = format!(
                        "the store {} could not be used ({error}): it is now {}, and this node starts empty and gets its copies from the other owners",
                        path.display(),
                        to.display()
                    );
                    tracing::warn!("{words}");
                    disk.set_found(words);
                    self.location.open().map_err(|again| again.to_string())
                }
            },
        };
        match fresh {
            Ok(log) => self.log = Some(log),
            Err(reason) => {
                self.unread = true;
                // If this fails too, the stale store goes unnoticed only when the node restarts before it can reopen
                // the store.
                let noted = self.location.set_unread(true);
                let words = format!(
                    "the store {} cannot be opened: {reason}; durable writes are refused here until it can, which is tried again and again",
                    path.display()
                );
                tracing::error!(noted = noted.is_ok(), "{words}");
                disk.set_trouble(Some(words));
            }
        }
    }

    /// Reads all records and sends each to its shard. `feeds` has one channel per shard, and `partitions` is the
    /// cluster's count. Returns once all shards have restored their records.
    pub(crate) fn restore(
        &mut self,
        feeds: Vec<SyncSender<RecoveryMessage>>,
        fed: &Receiver<RecoveryResult>,
        partitions: u16,
        disk: &Disk,
    ) {
        let begun = Instant::now();
        let mut tally = Tally::default();
        if let Some(mut log) = self.log.take() {
            match read_all(&mut log, &feeds, fed, partitions, &mut tally, disk) {
                Ok(()) => self.log = Some(log),
                Err(error) => {
                    for feed in &feeds {
                        // Sending fails only if the shard's thread has ended.
                        let _ = feed.send(RecoveryMessage::Abandon);
                    }
                    engine::close(log);
                    tally = Tally::default();
                    self.refuse(&error, disk);
                }
            }
        }
        drop(feeds);
        // The loop below ends when every shard is restored.
        let abandoned = self.log.as_ref().is_none_or(|log| log.number() == 0);
        for result in fed {
            if !abandoned {
                tally.add(result);
            }
        }
        if let Some(log) = &mut self.log
            && let Err(error) = tally.remove_refused(log)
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
            tracing::warn!("{words}");
            disk.set_found(words);
        }
        if tally.short > 0 {
            let words = format!(
                "{} stored records found no room in memory and stay in the store: raise memory.limit and start again",
                tally.short
            );
            tracing::warn!("{words}");
            disk.set_found(words);
        }
    }
}

#[derive(Default)]
struct Tally {
    restored: u64,
    bytes: u64,
    skipped: u64,
    short: u64,
    reason: String,
    refused: Vec<Slice>,
}

impl Tally {
    fn add(&mut self, result: RecoveryResult) {
        self.restored += result.taken;
        self.bytes += result.bytes;
        self.skipped += result.refused.len() as u64;
        self.short += result.short;
        if !result.refused.is_empty() {
            self.reason = result.reason;
        }
        self.refused.extend(result.refused);
    }

    fn remove_refused(&mut self, log: &mut Engine) -> Result<(), EngineError> {
        if self.refused.is_empty() {
            return Ok(());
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
            match stored_shard(core_key(&key), shards, partitions) {
                Some(shard) => sorted[usize::from(shard)].push((key, value)),
                None => tally.add(RecoveryResult {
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
            tally.remove_refused(log)?;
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
