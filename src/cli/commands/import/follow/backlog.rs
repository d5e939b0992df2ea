//! The names of the keys that have changed in the source and must be copied again.
//!
//! The feeds add names from their threads, and the mirror takes them. A key has one entry however often it changes.
//! The changes of large collections go to `LargeKeys` instead.

use super::super::filter::KeyFilter;
use super::super::source::Type;
use super::large::{Edit, Job, JobEnd, LargeKeys};
use super::replica;
use crate::bulk_write::Target;
use crate::error::{Exit, Failure};
use crate::units;
use bytes::Bytes;
use meshwork_core::limits::KEY_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

/// The memory of an entry, without its key.
const ENTRY_BYTES: u64 = 100;

/// Why a key has changed.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Client,
    /// A client has set it to a string of this length.
    Set(usize),
    /// A replica gets the same command for a client's delete as for an expiry.
    Removal,
    /// An expiry, an eviction or a repair.
    NoClient,
}

/// The work of one round.
#[derive(Default)]
pub(super) struct Changes {
    /// By database and index of the server. A key that was last set to a string has the length of that string.
    pub(super) keys: BTreeMap<(u32, usize), HashMap<Bytes, Option<usize>>>,
    /// Whether any key may have changed.
    pub(super) all: bool,
    /// The oldest change among the keys that `LargeKeys` has handed back.
    handed_back_since: Option<Instant>,
    bytes: u64,
}

/// The state of one server's feed.
#[derive(Clone, Default)]
pub(super) struct FeedState {
    pub(super) way: &'static str,
    /// All changes before this time have been added; `None` until the feed has attached.
    pub(super) complete_until: Option<Instant>,
    /// When the server's count of client writes last changed.
    pub(super) counted_write: Option<Instant>,
    removal: Option<Instant>,
    /// How often the feed has missed changes since the mirror last caught up.
    pub(super) gaps: u32,
    /// Whether the feed follows notifications, and the server hides `notify-keyspace-events`.
    pub(super) is_setting_unreadable: bool,
    /// Whether a notification of a client's write has arrived.
    pub(super) has_write_event: bool,
}

impl FeedState {
    /// Whether it follows the replication stream.
    pub(super) fn has_offsets(&self) -> bool {
        self.way == replica::WAY
    }
}

/// See the module.
pub(super) struct Backlog {
    pub(super) changes: Changes,
    pub(super) large: LargeKeys,
    pub(super) feeds: Vec<FeedState>,
    /// The error that ends the import.
    pub(super) failure: Option<Failure>,
    /// The reasons why only a comparison can show that the mesh is complete.
    pub(super) doubts: BTreeSet<String>,
    /// The reason why all keys must be compared once, which may happen while the writers run.
    pub(super) unverified: Option<String>,
    /// The first keys that other clients have written in the mesh, each with its namespace.
    pub(super) other_writes: BTreeSet<String>,
    pub(super) resumes: u64,
    begun: Instant,
    write: Instant,
    /// `None`: all databases.
    database: Option<u32>,
    filter: KeyFilter,
    bytes_max: u64,
}

/// The backlog, for all threads.
#[derive(Clone)]
pub(super) struct SharedBacklog(Arc<Mutex<Backlog>>);

impl SharedBacklog {
    pub(super) fn new(servers: usize, database: Option<u32>, filter: KeyFilter, bytes_max: u64) -> Self {
        Self(Arc::new(Mutex::new(Backlog {
            changes: Changes { all: true, ..Changes::default() },
            feeds: vec![FeedState::default(); servers],
            failure: None,
            doubts: BTreeSet::new(),
            large: LargeKeys::new(bytes_max),
            unverified: None,
            other_writes: BTreeSet::new(),
            resumes: 0,
            begun: Instant::now(),
            write: Instant::now(),
            database,
            filter,
            bytes_max,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Backlog> {
        self.0.lock().expect("a panic ends the process")
    }
}

pub(super) fn too_fast(evidence: &str) -> Failure {
    Failure::new(Exit::Failed, format!("the source writes faster than the import can follow: {evidence}"))
        .next("import at a quieter time, or raise --backlog-max")
}

impl Backlog {
    pub(super) fn follows(&self, database: u32) -> bool {
        self.database.is_none_or(|followed| followed == database)
    }

    /// Notes that a key may have changed.
    pub(super) fn add(&mut self, server: usize, database: u32, key: Bytes, cause: Cause) {
        self.add_edit(server, database, key, cause, |_| None);
    }

    /// As `add`. For a large collection, `edit` finds the changed elements.
    pub(super) fn add_edit(
        &mut self,
        server: usize,
        database: u32,
        key: Bytes,
        cause: Cause,
        edit: impl FnOnce(&Bytes) -> Option<Edit>,
    ) {
        if !self.follows(database) || !self.filter.admits(&key) {
            return;
        }
        match cause {
            Cause::Client | Cause::Set(_) => self.write = Instant::now(),
            Cause::Removal => self.feeds[server].removal = Some(Instant::now()),
            Cause::NoClient => {}
        }
        let (since, id) = (self.feeds[server].complete_until.unwrap_or(self.begun), (database, key));
        if self.large.add(&id, since, || edit(&id.1)) {
            return;
        }
        let key = id.1;
        let length = if let Cause::Set(length) = cause { Some(length) } else { None };
        let bytes = key.len() as u64 + ENTRY_BYTES;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            self.add_invalid();
        } else if self.changes.bytes + bytes > self.bytes_max {
            let most = units::bytes(self.bytes_max);
            self.failure.get_or_insert_with(|| too_fast(&format!("the names of the changed keys exceed {most}")));
        } else if self.changes.keys.entry((database, server)).or_default().insert(key, length).is_none() {
            self.changes.bytes += bytes;
        }
    }

    /// Notes a change of an empty or overlong key.
    pub(super) fn add_invalid(&mut self) {
        self.doubts.insert("the source may have a key that is empty or longer than 1,024 bytes".to_owned());
    }

    /// Notes that any key may have changed.
    pub(super) fn add_all(&mut self) {
        self.large.add_all(self.complete_until().unwrap_or(self.begun));
        let handed_back_since = self.changes.handed_back_since;
        (self.changes, self.write) = (Changes { all: true, handed_back_since, ..Changes::default() }, Instant::now());
    }

    /// See `HandOver`. The mesh has all changes before `since`, or none.
    pub(super) fn hand_over(
        &mut self,
        (server, database, key): (usize, u32, &Bytes),
        large: Option<Type>,
        target: &Arc<Target>,
        since: Option<Instant>,
    ) -> bool {
        let id = (database, key.clone());
        if let Some(kind) = large {
            self.large.adopt(id.clone(), (server, kind), target);
        }
        self.large.add(&id, since.unwrap_or(self.begun), || None)
    }

    fn complete_until(&self) -> Option<Instant> {
        self.feeds.iter().map(|feed| feed.complete_until).min().flatten()
    }

    pub(super) fn take_large(&mut self) -> Option<Job> {
        self.large.take(self.complete_until()?)
    }

    pub(super) fn finish_large(&mut self, job: &Job, end: &JobEnd) {
        self.large.finish(job, end);
        if matches!(end, JobEnd::HandedBack) {
            self.add(job.server, job.database, job.key.clone(), Cause::NoClient);
            self.changes.handed_back_since = self.changes.handed_back_since.into_iter().chain([job.since]).min();
        }
    }

    /// The time before which the mesh has all changes, after a round up to `until`. `None` during the first copy.
    pub(super) fn copied_until(&self, until: Instant) -> Option<Instant> {
        let unfinished = [self.large.copied_until(), self.changes.handed_back_since];
        Some(unfinished.into_iter().flatten().fold(until, Instant::min)).filter(|until| *until > self.begun)
    }

    /// Takes the changes, and the time before which they are complete; `None` until all feeds have attached.
    pub(super) fn take(&mut self) -> Result<Option<(Changes, Instant)>, Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        if !self.changes.all {
            self.feeds.iter_mut().for_each(|feed| feed.gaps = 0);
        }
        Ok(self.complete_until().map(|until| (std::mem::take(&mut self.changes), until)))
    }

    /// Whether a server has queued keys, but has neither shown its notification setting nor sent a write event.
    pub(super) fn has_unnotified_changes(&self) -> bool {
        let mut feeds = self.changes.keys.keys().map(|(_, server)| &self.feeds[*server]);
        feeds.any(|feed| feed.is_setting_unreadable && !feed.has_write_event)
    }

    /// Whether the last write was a delete or an expiry.
    pub(super) fn is_last_write_removal(&self) -> bool {
        self.last_write() > self.write
    }

    /// No known write of a client is later than this.
    pub(super) fn last_write(&self) -> Instant {
        // A client's delete advances both times, and an expiry only the first.
        self.feeds.iter().filter_map(|feed| feed.removal.min(feed.counted_write)).fold(self.write, Instant::max)
    }
}
