//! The store's thread: commits all queued writes as one batch (group commit), then reports the result to each shard.
//!
//! A failing or nearly full disk fails only durable writes; namespaces in memory keep working. After an error the
//! thread keeps the store open for reads of cold values, and reopens it for writes with exponential backoff. If a merge
//! meets damage, or the reopened store has fewer batches than this process wrote, it stays read-only until a restart.
//!
//! The thread rejects values *before* the disk is full, because an I/O error forces a reopen and merges need space.
//! fjall frees space only by writing: removals go to the journal, then into tables, and a merge writes its output
//! before it deletes its input. So part of the disk is a reserve (`DiskSpace::reserve`). While only the reserve is
//! left, the thread stores just removals, tombstones, and the watermarks that removals rely on. If the disk is
//! full all the same, removals wait until `rescue` can free their space.

use super::encryption::StoreEncryption;
use super::engine::{self, Engine};
use super::error::{Cause, EngineError};
use super::health::{DiskSpace, StoreStats, add, get, set};
use super::queue::{self, DeferredRemovals, ShardBatch};
use super::recovery::Recovery;
use super::rescue::Ballast;
use super::{Store, checkpoint, compaction, rescue};
use crate::config::{SYNC_EVERY_MIN, format_bytes};
use crate::shared::message::WorkerMessage;
use crate::shared::{Shared, Stopped};
use crate::storage::identity::NodeIdentity;
use fjall::Slice;
use meshwork_core::{
    durable::SpaceEffect,
    namespace::{Ack, NamespaceTable},
};
use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

/// Most bytes in one batch.
const BATCH_BYTES: usize = 4 << 20;
/// How often the thread checks for a due sync, the free space and the engine's health.
const MAINTAIN_EVERY: Duration = SYNC_EVERY_MIN;
/// The free space is also checked after this many written bytes. A fast disk can use up the reserve between two
/// periodic checks.
const SPACE_CHECK_BYTES: usize = 1 << 20;
/// How often the size on disk is computed, which visits all tables.
const SIZE_EVERY: Duration = Duration::from_secs(2);
/// The write load counts as light below this many bytes per `SIZE_EVERY`.
const QUIET_BYTES: u64 = 4 << 20;
/// First and longest delay before the store is reopened.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));
/// The backoff resets after this long without a failure.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// How often an open store on a full disk checks whether a rescue is worthwhile.
const RESCUE_EVERY: Duration = Duration::from_secs(5);
/// The reserve is at most 1/`RESERVE_SHARE` of the disk.
const RESERVE_SHARE: u64 = 3;
/// The journal may grow by this much before its space is freed. The reserve covers that, and a major compaction.
const JOURNAL_BYTES: u64 = 16 * engine::BUFFER_BYTES;
/// A small store can free little space, so its reserve is at most this multiple of its tables.
const RESERVE_TABLES: u64 = 3;
/// Least and most bytes of the reserve.
const RESERVE_BYTES: (u64, u64) = (8 * engine::BUFFER_BYTES, 64 * engine::BUFFER_BYTES);
/// On a smaller disk the journal alone can fill everything but the reserve, and the store then rejects all values.
const DISK_BYTES_MIN: u64 = 128 << 20;
/// Below this much free space even removals are rejected, because the waiting buffers need it.
const FREE_BYTES_MIN: u64 = 4 * engine::BUFFER_BYTES;

/// Whether the store accepts writes.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Healthy,
    /// Only the reserve is left. The store accepts just the writes that free space.
    LowSpace,
    /// The store takes no writes. It is reopened at `again`; `None`: never by this process.
    Broken {
        again: Option<Instant>,
    },
}

/// The state of the store's thread.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    store: Arc<Store>,
    recovery: Recovery,
    state: State,
    /// Serves the reads of cold values while the store is `Broken`.
    read_only: Option<Engine>,
    /// Whether the file `store.lost` may exist.
    has_lost: bool,
    /// The number of the last committed batch.
    number: u64,
    pause: Duration,
    failed: Option<Instant>,
    maintained: Instant,
    synced: Instant,
    sized: Option<Instant>,
    /// Total bytes written as of `sized`.
    written: u64,
    /// Bytes written since the free space was checked.
    unchecked: usize,
    /// Bytes of the store's tables.
    tables: u64,
    deferred: DeferredRemovals,
    ballast: Ballast,
    /// When the disk last had room for removals, or a rescue was last considered.
    rescue_checked: Instant,
    /// The disk was full when the store last failed.
    was_full: bool,
    /// `None`: the node has no keys.
    encryption: Option<StoreEncryption>,
    /// Holds the lock of the directory. It must drop last, so that the store is closed before another start can open
    /// it.
    identity: Arc<NodeIdentity>,
}

impl Writer {
    /// Starts the thread. The node does not end before it does.
    pub(crate) fn spawn(
        shared: &Arc<Shared>,
        store: &Arc<Store>,
        mut recovery: Recovery,
        identity: Arc<NodeIdentity>,
    ) -> std::io::Result<()> {
        let now = Instant::now();
        if let Some(space) = DiskSpace::of(&recovery.location.data_dir).filter(|space| space.all < DISK_BYTES_MIN) {
            tracing::warn!(
                "the disk of {} has {}, and may stop taking durable writes permanently: give the node one of at least {}",
                recovery.location.data_dir.display(),
                format_bytes(space.all),
                format_bytes(DISK_BYTES_MIN)
            );
        }
        store.reader.store(Arc::new(recovery.log.as_ref().map(Engine::reader).unwrap_or_default()));
        let number = recovery.log.as_ref().map_or(0, Engine::number);
        let read_only = recovery.log.take_if(|log| log.is_read_only());
        let writer = Self {
            shared: shared.clone(),
            store: store.clone(),
            number,
            read_only,
            has_lost: recovery.unread || recovery.location.has_lost(),
            state: if recovery.log.is_some() { State::Healthy } else { State::Broken { again: Some(now + BACKOFF.0) } },
            tables: recovery.log.as_ref().map_or(0, Engine::table_bytes),
            encryption: StoreEncryption::of(&recovery.location, shared.config.borrow().tier_dir()),
            ballast: Ballast::open(&recovery.location.data_dir),
            rescue_checked: now,
            was_full: false,
            recovery,
            pause: BACKOFF.0,
            failed: None,
            maintained: now,
            synced: now,
            sized: None,
            written: 0,
            unchecked: 0,
            deferred: DeferredRemovals::default(),
            identity,
        };
        let subscriber = tracing::dispatcher::get_default(Clone::clone);
        shared.thread_begins();
        store.ending.begin();
        let spawned = thread::Builder::new().name("meshwork-store".to_owned()).spawn(move || {
            let _subscriber = tracing::dispatcher::set_default(&subscriber);
            let _end = ExitGuard(writer.shared.clone(), writer.store.clone());
            // Must drop before `_end`, because the node may be restarted as soon as this thread has reported its end.
            let mut writer = writer;
            writer.run();
        });
        if spawned.is_err() && store.ending.end() {
            shared.thread_ended();
        }
        spawned.map(drop)
    }

    fn run(&mut self) {
        self.maintain();
        loop {
            // Writes that arrive in a pause join the next batch.
            if let Some(pause) = self.recovery.log.as_ref().and_then(Engine::pause)
                && !self.shared.is_closed()
            {
                thread::sleep(pause);
            }
            let (taken, over) = self.store.queue.take(BATCH_BYTES, self.next_rewrite_step().unwrap_or(MAINTAIN_EVERY));
            if !taken.is_empty() {
                self.keep(taken);
            }
            if self.next_rewrite_step().is_some()
                && self.encryption.as_mut().is_some_and(|encryption| encryption.step(&mut self.recovery.log))
            {
                self.reopen();
            }
            if self.maintained.elapsed() >= MAINTAIN_EVERY {
                self.maintain();
            } else if self.unchecked >= SPACE_CHECK_BYTES {
                self.check_free_space();
            }
            if over {
                break;
            }
        }
        // A clean stop does not bring back writes that an earlier power loss destroyed. Only a resync does.
        let has_all = |ack| self.recovery.kept().is_some_and(|kept| kept <= ack) || self.store.has_resynced();
        let (is_complete, is_all_stored) = (has_all(Ack::Log), has_all(Ack::Mem) && self.store.is_all_stored());
        if let Some(log) = &mut self.recovery.log {
            match log.sync() {
                // Without this record, the next process only resyncs more than it needs to.
                Ok(()) if is_complete => {
                    drop(checkpoint::note_closed(&self.recovery.location.store(), log.number(), is_all_stored))
                }
                Ok(()) => {}
                Err(error) => tracing::warn!(%error, "the store could not be synced at the end"),
            }
        }
        self.store.synced.store(true, Ordering::Release);
        // Closing waits for running merges. The process may exit before they end.
        if let Some(log) = self.recovery.log.take().or(self.read_only.take()) {
            self.close(log);
        }
    }

    fn close(&mut self, log: Engine) {
        if let Some(encryption) = &mut self.encryption {
            encryption.on_closed();
        }
        engine::close(log);
    }

    /// When the rewrite of a plain store continues; `None`: none is running, or the node stops.
    fn next_rewrite_step(&self) -> Option<Duration> {
        self.encryption.as_ref()?.next_step_in().filter(|_| !self.shared.is_closed())
    }

    /// Commits the taken writes, and reports success or failure to their shards.
    fn keep(&mut self, taken: Vec<ShardBatch>) {
        #[cfg(test)]
        while self.store.stalled.load(Ordering::Acquire) {
            thread::yield_now();
        }
        let bytes: usize = taken.iter().map(|handover| handover.writes.bytes()).sum();
        let is_low = self.state == State::LowSpace;
        let space = if is_low { self.ballast.space() } else { None };
        let is_full = space.is_some_and(|space| space.free < FREE_BYTES_MIN);
        match (&self.state, &mut self.recovery.log) {
            (State::Healthy | State::LowSpace, Some(log)) if !is_full => {
                let sync = taken.iter().any(|handover| handover.writes.sync());
                let (tickets, refused) = if is_low { without_room(&taken) } else { (all(&taken), Vec::new()) };
                let given: usize = taken.iter().map(|handover| handover.writes.len()).sum();
                let failures = if is_low { taken.iter().map(|handover| handover.writes.taking()).sum() } else { 0 };
                let mut merged = queue::merged(taken, is_low);
                let replaces = |(key, value): &(&Slice, &Option<Slice>)| {
                    value.is_some() && queue::space_effect(key, value.as_ref()) == SpaceEffect::Frees
                };
                // Shards retry rejected values constantly. They must not count as write load, which would block
                // compaction.
                let size = |(key, value): (&Slice, &Option<Slice>)| key.len() + value.as_ref().map_or(0, |it| it.len());
                let stored = if is_low { merged.iter().map(size).sum() } else { bytes };
                let replaced = if is_low { merged.iter().filter(replaces).count() as u64 } else { 0 };
                self.deferred.join(&mut merged);
                // A merge may use the last free space at any time. If the batch fails, its removals wait for the next
                // one.
                let again = if is_low { merged.clone() } else { queue::freeing(&merged) };
                if let Some(encryption) = &mut self.encryption {
                    encryption.mirror(&merged);
                }
                let begun = Instant::now();
                let kept = self.store.disk.watched(|| log.commit(merged.into_iter(), sync));
                let figures = &self.store.disk.figures;
                count(figures, begun, sync && kept.is_ok());
                match kept {
                    Ok(()) => {
                        self.number = log.number();
                        self.unchecked += stored;
                        log.note_replaced(replaced);
                        set(figures.unsettled(), u64::from(!log.is_settled()));
                        add(figures.commits(), 1);
                        add(figures.writes(), (given - failures) as u64);
                        add(figures.bytes(), stored as u64);
                        for (shard, _, through) in last_of_each(tickets) {
                            self.shared.send_to(shard, WorkerMessage::Stored { through });
                        }
                        // The shard retries these writes. Most removals among them are stored already, and repeating
                        // one is harmless.
                        add(figures.failures(), failures as u64);
                        for (shard, from, _) in refused {
                            self.shared.send_to(shard, WorkerMessage::StoreFailed { from });
                        }
                    }
                    Err(error) => {
                        add(figures.failures(), given as u64);
                        for (shard, from, _) in tickets.into_iter().chain(refused) {
                            self.shared.send_to(shard, WorkerMessage::StoreFailed { from });
                        }
                        self.deferred.keep(again, self.recovery.location.options.queue);
                        self.fail(&error);
                    }
                }
            }
            (State::Healthy | State::LowSpace | State::Broken { .. }, _) => self.refuse(taken),
        }
        self.store.queue.written(bytes);
    }

    fn refuse(&mut self, taken: Vec<ShardBatch>) {
        for handover in &taken {
            add(self.store.disk.figures.failures(), handover.writes.len() as u64);
            self.shared.send_to(handover.shard, WorkerMessage::StoreFailed { from: handover.writes.first() });
        }
        self.deferred.keep(queue::merged(taken, true), self.recovery.location.options.queue);
    }

    /// Periodic work: syncs, checks the free space and the engine's health, reopens a failed store, and starts
    /// compactions.
    fn maintain(&mut self) {
        self.maintained = Instant::now();
        match self.state {
            State::Broken { again: Some(again) } => {
                if self.maintained >= again {
                    self.reopen();
                }
            }
            State::Broken { again: None } => {}
            State::Healthy | State::LowSpace => {
                self.sync_if_due();
                self.check_free_space();
                if !self.deferred.is_empty() {
                    self.keep(Vec::new());
                }
                self.rescue_if_full();
                if self.has_lost && self.store.has_resynced() {
                    self.has_lost = self.recovery.location.set_lost(false).is_err();
                }
            }
        }
        if let Some(encryption) = &mut self.encryption {
            let space = self.ballast.space();
            let room = space.map_or(u64::MAX, |space| space.free.saturating_sub(space.enough(self.tables)));
            encryption.maintain(self.recovery.log.as_ref(), room);
            encryption.report(&self.store.disk);
        }
        if self.sized.is_none_or(|sized| sized.elapsed() >= SIZE_EVERY) {
            self.sized = Some(self.maintained);
            let figures = &self.store.disk.figures;
            let written = get(figures.bytes());
            let is_quiet = written - std::mem::replace(&mut self.written, written) < QUIET_BYTES;
            self.tables = self.recovery.log.as_ref().map_or(self.tables, Engine::table_bytes);
            let space = self.ballast.space().unwrap_or(DiskSpace { free: u64::MAX, all: u64::MAX });
            let room = space.free.saturating_sub(space.reserve(self.tables));
            self.store.disk.set_room((space.all != u64::MAX).then_some(room));
            // A compaction may use the reserve when space is low.
            let (spared, least) = if self.state == State::LowSpace {
                (FREE_BYTES_MIN, compaction::DISK_BYTES_MIN_LOW)
            } else {
                (space.enough(self.tables), compaction::DISK_BYTES_MIN)
            };
            let is_rewriting = self.encryption.as_ref().and_then(StoreEncryption::next_step_in).is_some();
            let may_merge = is_quiet && !is_rewriting && !self.store.disk.is_damaged();
            let reclaimed = match &mut self.recovery.log {
                Some(log) if may_merge && space.free >= FREE_BYTES_MIN => {
                    log.reclaim(space.free.saturating_sub(spared), least, &self.identity)
                }
                Some(_) | None => Ok(()),
            };
            let open = self.recovery.log.as_ref().or(self.read_only.as_ref());
            set(figures.disk_bytes(), open.map_or(0, Engine::disk_bytes));
            match reclaimed {
                // The store still takes writes, because fjall does not know of this merge.
                Err(EngineError::Damaged(reason)) => self.store.disk.report_damage(&reason),
                Err(error) => self.fail(&error),
                Ok(()) => {}
            }
        }
    }

    fn sync_if_due(&mut self) {
        let Some(log) = &mut self.recovery.log else { return };
        let due = self.synced.elapsed() >= self.recovery.location.options.sync_every;
        let checked = if log.is_unsynced() && due {
            let begun = Instant::now();
            self.synced = begun;
            let synced = self.store.disk.watched(|| log.sync());
            count(&self.store.disk.figures, begun, synced.is_ok());
            synced
        } else {
            log.note_synced();
            log.check()
        };
        set(self.store.disk.figures.unsettled(), u64::from(!log.is_settled()));
        if let Err(error) = checked {
            self.fail(&error);
        }
    }

    fn check_free_space(&mut self) {
        self.unchecked = 0;
        if let Some(Err(error)) = self.recovery.log.as_ref().map(Engine::delete_replaced_tables) {
            return self.fail(&error);
        }
        let Some(space) = self.ballast.space() else { return };
        self.ballast.hold(space.free);
        let (reserve, enough) = (space.reserve(self.tables), space.enough(self.tables));
        let low = || {
            format!(
                "{} has {} left, and the store needs {}: durable writes are refused here until there is more room, \
                 except deletes and flushes while the reserve lasts; flush or delete entries, free room on that disk, \
                 or give the node a larger one",
                self.recovery.location.data_dir.display(),
                format_bytes(space.free),
                format_bytes(enough)
            )
        };
        match self.state {
            State::Healthy if space.free < reserve => {
                let words = low();
                self.state = State::LowSpace;
                tracing::error!("{words}");
                self.store.disk.set_trouble(Some(words));
            }
            // The message is updated, because the free space may have changed.
            State::LowSpace if space.free < enough => self.store.disk.set_trouble(Some(low())),
            State::LowSpace => {
                self.state = State::Healthy;
                tracing::info!("there is room on the disk again: durable writes are taken");
                self.store.disk.set_trouble(None);
            }
            State::Healthy | State::Broken { .. } => {}
        }
    }

    /// Closes the store for a rescue, if the disk has been too full for removals for a while.
    fn rescue_if_full(&mut self) {
        let free = self.ballast.space().map_or(u64::MAX, |space| space.free);
        if free < FREE_BYTES_MIN && self.rescue_checked.elapsed() < RESCUE_EVERY {
            return;
        }
        let is_worthwhile = |log: &mut Engine| {
            let plan = || rescue::plan(log, &self.deferred, &namespaces(&self.shared), free);
            !log.is_merging() && matches!(plan(), Ok(Some(_)))
        };
        if let Some(log) = self.recovery.log.take_if(|log| free < FREE_BYTES_MIN && is_worthwhile(log)) {
            self.close(log);
            self.rescue();
            self.open_for_writes();
        }
        self.rescue_checked = Instant::now();
    }

    /// Runs `rescue` on the closed store. After a failure the next opening deletes its files.
    fn rescue(&mut self) {
        let Ok(mut log) = self.recovery.location.open_read_only() else { return };
        // `open_for_writes` reports missing batches.
        if log.number() >= self.number {
            self.store.reader.store(Arc::new(log.reader()));
            let bytes_max = self.recovery.location.options.queue;
            match rescue::run(&mut log, &mut self.deferred, &namespaces(&self.shared), &mut self.ballast, bytes_max) {
                Ok(true) => tracing::info!("the space of removed records on the full disk is free again"),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "the space of removed records on the full disk could not be freed")
                }
            }
        }
        engine::close(log);
    }

    /// Closes the store after an error, and schedules the reopen.
    fn fail(&mut self, error: &EngineError) {
        let now = Instant::now();
        if self.failed.is_none_or(|failed| now.duration_since(failed) > BACKOFF_RESET_AFTER) {
            self.pause = BACKOFF.0;
        }
        self.failed = Some(now);
        if let Some(log) = self.recovery.log.take() {
            self.close(log);
        }
        self.on_closed_by(error);
    }

    /// Finds the cause of the error that has closed the store, and reports it.
    fn on_closed_by(&mut self, error: &EngineError) {
        // The next opening deletes the files of a failed merge, so the free space is measured before it.
        let is_full = self.ballast.space().is_some_and(|space| space.free < FREE_BYTES_MIN);
        self.was_full = is_full;
        let is_unexplained = matches!(error, EngineError::Refused(Cause::Background, _));
        if self.shared.tier.is_some() || is_unexplained && !is_full {
            self.open_for_reads();
        }
        let cause = match &self.read_only {
            _ if !is_unexplained => None,
            _ if is_full => Some(EngineError::Refused(Cause::Full, "its disk is full".to_owned())),
            Some(log) => self.store.disk.watched(|| log.repeat_merges()).err(),
            None => None,
        };
        self.break_until(cause.as_ref().unwrap_or(error));
    }

    /// Opens the closed store for reads. If that fails too, cold values stay unreadable until the next attempt.
    fn open_for_reads(&mut self) {
        if !self.recovery.unread
            && let Ok(log) = self.recovery.location.open_read_only()
        {
            self.store.reader.store(Arc::new(log.reader()));
            self.read_only = Some(log);
        }
    }

    fn break_until(&mut self, error: &EngineError) {
        let store = self.recovery.location.store();
        let (retry, again) = match error {
            EngineError::Refused(..) => (
                format!(", and it is opened again within {} s", BACKOFF.1.as_secs()),
                Some(Instant::now() + self.pause),
            ),
            EngineError::Damaged(reason) | EngineError::Foreign(reason) => {
                self.store.disk.report_damage(reason);
                (String::new(), None)
            }
        };
        let (store, fix) = (store.display(), error.fix());
        let words = format!("the store {store} failed: {error}; durable writes are refused here{retry}; {fix}");
        tracing::error!("{words}");
        self.store.disk.set_trouble(Some(words));
        self.pause = (self.pause * 2).min(BACKOFF.1);
        self.state = State::Broken { again };
    }

    fn reopen(&mut self) {
        self.read_only.take().into_iter().for_each(engine::close);
        let is_short = self.ballast.space().is_some_and(|space| space.free < space.enough(self.tables));
        if (is_short || self.was_full) && !self.recovery.unread && matches!(self.state, State::Broken { .. }) {
            self.rescue();
        }
        self.open_for_writes();
    }

    fn open_for_writes(&mut self) {
        let opened = if self.recovery.unread { self.replace_unread() } else { self.recovery.location.open() };
        let found_less =
            |log: &Engine| EngineError::Damaged(format!("{} batches are missing", self.number - log.number()));
        match opened {
            Ok(log) if log.number() < self.number => {
                let error = found_less(&log);
                log.promise(self.number);
                engine::close(log);
                self.break_until(&error);
            }
            Ok(log) => {
                self.recovery.unread = false;
                self.number = log.number();
                self.tables = log.table_bytes();
                self.store.reader.store(Arc::new(log.reader()));
                self.recovery.log = Some(log);
                // The end of a rewrite also reopens the store.
                if matches!(std::mem::replace(&mut self.state, State::Healthy), State::Broken { .. }) {
                    add(self.store.disk.figures.reopened(), 1);
                    tracing::info!("the store is open again: durable writes are taken");
                }
                self.store.disk.set_trouble(None);
                self.check_free_space();
                self.store_late_removals();
            }
            Err(error) => self.on_closed_by(&error),
        }
    }

    /// Stores the removals that waited while the store was closed, and flushes them to a table at once. After a reopen
    /// fjall retries a merge that ran out of space, and that merge fails until it includes the removals.
    fn store_late_removals(&mut self) {
        if self.deferred.is_empty() {
            return;
        }
        self.keep(Vec::new());
        if self.deferred.is_empty()
            && let Some(Err(error)) = self.recovery.log.as_mut().map(Engine::write_out)
        {
            self.fail(&error);
        }
    }

    /// Opens a store that this process never read. Unless it is empty, it is set aside and replaced.
    fn replace_unread(&self) -> Result<Engine, EngineError> {
        match self.recovery.location.open_empty("it was not read at the start") {
            Ok(log) => return Ok(log),
            Err(error @ EngineError::Refused(..)) => return Err(error),
            Err(EngineError::Damaged(_) | EngineError::Foreign(_)) => {}
        }
        let to = self.recovery.location.set_aside().map_err(|error| EngineError::refused(&error))?;
        self.store.disk.report_found(&format!(
            "the store that could not be read at the start is now {}: this node begins a new one",
            to.display()
        ));
        add(self.store.disk.figures.set_aside(), 1);
        self.recovery.location.open()
    }
}

/// The namespaces with their flush timestamps. A starting node knows of no flush.
fn namespaces(shared: &Shared) -> Arc<NamespaceTable> {
    shared.access.load().namespaces().unwrap_or_else(|| Arc::new(NamespaceTable::with_default(1)))
}

fn count(figures: &StoreStats, begun: Instant, synced: bool) {
    add(figures.busy_nanos(), u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX));
    if synced {
        add(figures.syncs(), 1);
    }
}

/// Reports the end of the store's thread, and stops the node if the thread panicked.
struct ExitGuard(Arc<Shared>, Arc<Store>);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let message = "its message stands above in the log".to_owned();
            self.0.stop(Stopped::Panicked { thread: "store".to_owned(), message });
            self.0.panicked();
        }
        if self.1.ending.end() {
            self.0.thread_ended();
        }
    }
}

/// For each shard batch: its shard, and the tickets of its first and last write.
type TicketRanges = Vec<(u16, u64, u64)>;

fn all(taken: &[ShardBatch]) -> TicketRanges {
    taken.iter().map(|handover| (handover.shard, handover.writes.first(), handover.writes.last())).collect()
}

/// Splits the batches for a nearly full disk: those that are stored completely, and each shard's first rejected one.
/// Later batches of that shard are in neither list, because a failure applies to all writes from its ticket on.
fn without_room(taken: &[ShardBatch]) -> (TicketRanges, TicketRanges) {
    let (mut whole, mut refused) = (TicketRanges::new(), TicketRanges::new());
    for (handover, tickets) in taken.iter().zip(all(taken)) {
        if refused.iter().any(|(shard, ..)| *shard == tickets.0) {
            continue;
        }
        if handover.writes.takes_room() { refused.push(tickets) } else { whole.push(tickets) }
    }
    (whole, refused)
}

/// Keeps only the newest range of each shard.
fn last_of_each(mut tickets: Vec<(u16, u64, u64)>) -> Vec<(u16, u64, u64)> {
    // The sort is stable, so a shard's batches stay in order.
    tickets.sort_by_key(|(shard, ..)| *shard);
    tickets.reverse();
    tickets.dedup_by_key(|(shard, ..)| *shard);
    tickets
}

impl DiskSpace {
    /// Below this much free space, only writes that free space are stored. `tables` is the size of the store's tables.
    fn reserve(self, tables: u64) -> u64 {
        let needed = (JOURNAL_BYTES + tables).min(RESERVE_TABLES * tables);
        needed.min(self.all / RESERVE_SHARE).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1)
    }

    /// The free space at which the store accepts all writes again.
    fn enough(self, tables: u64) -> u64 {
        self.reserve(tables) + engine::BUFFER_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Writes;
    use meshwork_core::outbox::StoreWrite;

    #[test]
    fn each_shard_gets_one_word_the_newest() {
        let tickets = vec![(0, 1, 4), (1, 1, 2), (0, 5, 9), (2, 7, 7)];
        assert_eq!(last_of_each(tickets), [(2, 7, 7), (1, 1, 2), (0, 5, 9)]);
    }

    #[test]
    fn the_room_on_a_disk_is_known() {
        let dir = tempfile::tempdir().unwrap();
        assert!(DiskSpace::of(dir.path()).is_none_or(|space| space.free <= space.all));
        assert_eq!(DiskSpace::of(std::path::Path::new("/no/such/place")), None);
    }

    #[test]
    fn the_reserve_of_a_disk_fits_its_size_and_that_of_the_store() {
        let reserve = |all: u64, tables: u64| DiskSpace { free: 0, all: all << 20 }.reserve(tables << 20) >> 20;
        assert_eq!([64, 160, 512, 1 << 20].map(|all| reserve(all, 1 << 10)), [32, 53, 170, 256]);
        assert_eq!([0, 1, 10, 20, 32, 100, 300].map(|tables| reserve(2 << 10, tables)), [32, 32, 32, 60, 96, 164, 256]);
    }

    #[test]
    fn with_little_room_a_shard_hears_of_its_first_refused_hand_over_and_of_those_stored_before_it() {
        let handover = |shard, ticket, value| {
            let mut writes = Writes::default();
            writes.push(&StoreWrite { ticket, sync: false, key: &[1; 20], value });
            ShardBatch { shard, writes }
        };
        let (entry, tombstone) = ([1, 0, 9], [1, 1, 9]);
        let taken = [
            handover(0, 1, None),
            handover(0, 2, Some(&entry[..])),
            handover(1, 5, Some(&tombstone)),
            handover(0, 3, None),
            handover(0, 4, Some(&entry)),
        ];
        assert_eq!(without_room(&taken), (vec![(0, 1, 1), (1, 5, 5)], vec![(0, 2, 2)]));
    }
}
