//! The names of the keys that have changed in the source and must be copied again.
//!
//! The feeds add names from their threads, and the mirror takes them. A key has one entry however often it changes.

use crate::error::{Exit, Failure};
use crate::units;
use bytes::Bytes;
use meshwork_core::limits::KEY_BYTES_MAX;
use meshwork_gateway::glob_matches;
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

/// See the module.
pub(super) struct Backlog {
    pub(super) changes: Changes,
    pub(super) feeds: Vec<FeedState>,
    /// The error that ends the import.
    pub(super) failure: Option<Failure>,
    /// The reasons why only a comparison can show that the mesh is complete.
    pub(super) doubts: BTreeSet<String>,
    pub(super) resumes: u64,
    write: Instant,
    /// `None`: all databases.
    database: Option<u32>,
    pattern: Option<String>,
    bytes_max: u64,
}

/// The backlog, for all threads.
#[derive(Clone)]
pub(super) struct SharedBacklog(Arc<Mutex<Backlog>>);

impl SharedBacklog {
    pub(super) fn new(servers: usize, database: Option<u32>, pattern: Option<String>, bytes_max: u64) -> Self {
        Self(Arc::new(Mutex::new(Backlog {
            changes: Changes { all: true, ..Changes::default() },
            feeds: vec![FeedState::default(); servers],
            failure: None,
            doubts: BTreeSet::new(),
            resumes: 0,
            write: Instant::now(),
            database,
            pattern,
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
        let matches = self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern.as_bytes(), &key));
        if !self.follows(database) || !matches {
            return;
        }
        match cause {
            Cause::Client | Cause::Set(_) => self.write = Instant::now(),
            Cause::Removal => self.feeds[server].removal = Some(Instant::now()),
            Cause::NoClient => {}
        }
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
        (self.changes, self.write) = (Changes { all: true, ..Changes::default() }, Instant::now());
    }

    /// Takes the changes, and the time before which they are complete; `None` until all feeds have attached.
    pub(super) fn take(&mut self) -> Result<Option<(Changes, Instant)>, Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        if !self.changes.all {
            self.feeds.iter_mut().for_each(|feed| feed.gaps = 0);
        }
        let until = self.feeds.iter().map(|feed| feed.complete_until).min().flatten();
        Ok(until.map(|until| (std::mem::take(&mut self.changes), until)))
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
