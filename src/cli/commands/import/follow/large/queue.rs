//! The large collections of the source, and their changes that wait for a copy.
//!
//! Invariant: each key has one writer. The mirror hands a large collection over, and does not write it until it gets
//! the key back. Only one job of a key runs at a time.

use super::super::super::source::Type;
use super::edit::Edit;
use crate::bulk_write::Target;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest time between two jobs of a key, so that a hot key does not keep the source busy.
const JOB_PAUSE: Duration = Duration::from_millis(20);

/// A database and a key.
type KeyId = (u32, Bytes);

/// The state of the mesh's copy after a job.
#[derive(Clone, Copy)]
pub(in super::super) struct Copied {
    pub(super) has_expiry: bool,
    /// For a list: it has all commands before this replication offset, and this length.
    pub(super) list: Option<(u64, u64)>,
}

/// How a job has ended.
pub(in super::super) enum JobEnd {
    Done(Copied),
    /// The lengths of both sides differed at this time. That is harmless if a later change explains it.
    Unequal(Copied, Instant),
    /// The whole collection must be copied.
    Repeat,
    /// The key cannot be copied as it is.
    Skipped,
    /// The key is gone, or has another type.
    HandedBack,
}

/// The changes of one key.
struct Changes {
    /// The mesh has all changes before this time.
    since: Instant,
    /// `None`: any element may have changed.
    edits: Option<Vec<Edit>>,
    bytes: u64,
    /// See `JobEnd::Unequal`.
    unequal_at: Option<Instant>,
}

struct LargeKey {
    server: usize,
    kind: Type,
    target: Arc<Target>,
    copied: Option<Copied>,
    changes: Option<Changes>,
    not_before: Instant,
    /// The jobs in a row that have ended with `JobEnd::Repeat`.
    repeats: u32,
}

/// The work of one copy.
pub(in super::super) struct Job {
    pub(in super::super) database: u32,
    pub(in super::super) key: Bytes,
    pub(in super::super) server: usize,
    pub(in super::super) since: Instant,
    pub(super) kind: Type,
    pub(super) target: Arc<Target>,
    /// The state of the copy, and the edits since; `None`: the whole collection must be read.
    pub(super) edits: Option<(Copied, Vec<Edit>)>,
    pub(super) repeats: u32,
    /// The job has all changes before this time.
    until: Instant,
}

/// See the module.
pub(in super::super) struct LargeKeys {
    keys: HashMap<KeyId, LargeKey>,
    /// The keys with changes, the oldest first.
    waiting: VecDeque<KeyId>,
    /// `Job::since` of each running job.
    running: BTreeMap<KeyId, Instant>,
    /// A key is here from a `JobEnd::Unequal` until a later job finds equal lengths.
    unequal: BTreeSet<KeyId>,
    bytes: u64,
    bytes_max: u64,
}

impl LargeKeys {
    /// Beyond `bytes_max` of edits, collections are read whole.
    pub(in super::super) fn new(bytes_max: u64) -> Self {
        Self {
            keys: HashMap::new(),
            waiting: VecDeque::new(),
            running: BTreeMap::new(),
            unequal: BTreeSet::new(),
            bytes: 0,
            bytes_max,
        }
    }

    /// Takes a key over. `add` must follow.
    pub(in super::super) fn adopt(&mut self, id: KeyId, (server, kind): (usize, Type), target: &Arc<Target>) {
        let (target, not_before) = (target.clone(), Instant::now());
        self.keys.entry(id).or_insert(LargeKey {
            server,
            kind,
            target,
            copied: None,
            changes: None,
            not_before,
            repeats: 0,
        });
    }

    /// Notes a change after `since`, if the key was handed over. Returns whether it was.
    pub(in super::super) fn add(&mut self, id: &KeyId, since: Instant, edit: impl FnOnce() -> Option<Edit>) -> bool {
        let Some(key) = self.keys.get_mut(id) else { return false };
        let changes = key.changes.get_or_insert_with(|| {
            self.waiting.push_back(id.clone());
            Changes { since, edits: Some(Vec::new()), bytes: 0, unequal_at: None }
        });
        changes.since = changes.since.min(since);
        let Some(edits) = &mut changes.edits else { return true };
        match edit().filter(|edit| self.bytes + edit.bytes() <= self.bytes_max) {
            Some(edit) => {
                (self.bytes, changes.bytes) = (self.bytes + edit.bytes(), changes.bytes + edit.bytes());
                edits.push(edit);
            }
            None => (self.bytes, changes.bytes, changes.edits) = (self.bytes - changes.bytes, 0, None),
        }
        true
    }

    /// Notes that any key may have changed after `since`. A scan misses a key that is gone, and not in the mesh yet.
    pub(in super::super) fn add_all(&mut self, since: Instant) {
        for id in Vec::from_iter(self.keys.keys().cloned()) {
            self.add(&id, since, || None);
        }
    }

    /// The next job. The feeds have added all changes before `until`.
    pub(in super::super) fn take(&mut self, until: Instant) -> Option<Job> {
        let now = Instant::now();
        let is_unexplained = |it: &Changes| it.edits.as_ref().is_some_and(Vec::is_empty);
        let is_due = |id: &KeyId| {
            let key = &self.keys[id];
            let may_be_explained = |it: &Changes| is_unexplained(it) && it.unequal_at > Some(until);
            key.not_before <= now
                && !self.running.contains_key(id)
                && !key.changes.as_ref().is_some_and(may_be_explained)
        };
        let at = self.waiting.iter().position(is_due)?;
        let id = self.waiting.remove(at)?;
        let key = self.keys.get_mut(&id)?;
        let changes = key.changes.take()?;
        self.bytes -= changes.bytes;
        self.running.insert(id.clone(), changes.since);
        key.not_before = now + JOB_PAUSE;
        let copied = key.copied.take().filter(|_| !is_unexplained(&changes));
        let (server, target, edits) = (key.server, key.target.clone(), copied.zip(changes.edits));
        Some(Job {
            database: id.0,
            key: id.1,
            server,
            since: changes.since,
            kind: key.kind,
            target,
            edits,
            repeats: key.repeats,
            until,
        })
    }

    pub(in super::super) fn finish(&mut self, job: &Job, end: &JobEnd) {
        let id = (job.database, job.key.clone());
        self.running.remove(&id);
        let Some(key) = self.keys.get_mut(&id) else { return };
        key.repeats = if matches!(end, JobEnd::Repeat) { key.repeats + 1 } else { 0 };
        match end {
            JobEnd::Unequal(..) => drop(self.unequal.insert(id.clone())),
            JobEnd::Repeat => {}
            JobEnd::Done(_) | JobEnd::Skipped | JobEnd::HandedBack => drop(self.unequal.remove(&id)),
        }
        match *end {
            JobEnd::Done(copied) => key.copied = Some(copied),
            JobEnd::Unequal(copied, at) => {
                key.copied = Some(copied);
                if key.changes.is_none() {
                    let edits = Some(Vec::new());
                    key.changes = Some(Changes { since: job.until.min(at), edits, bytes: 0, unequal_at: Some(at) });
                    self.waiting.push_back(id);
                }
            }
            JobEnd::Repeat => drop(self.add(&id, job.since, || None)),
            JobEnd::Skipped => {}
            JobEnd::HandedBack => {
                self.bytes -= self.keys.remove(&id).and_then(|key| key.changes).map_or(0, |changes| changes.bytes);
                self.waiting.retain(|waiting| *waiting != id);
            }
        }
    }

    /// The time before which the mesh has all changes of these keys; `None` if none waits.
    pub(in super::super) fn copied_until(&self) -> Option<Instant> {
        let waiting = self.waiting.iter().filter_map(|id| Some(self.keys[id].changes.as_ref()?.since));
        waiting.chain(self.running.values().copied()).min()
    }

    /// One of the keys with unequal lengths.
    pub(in super::super) fn unequal(&self) -> Option<Bytes> {
        self.unequal.first().map(|(_, key)| key.clone())
    }

    /// The number of keys that wait or are being copied.
    pub(in super::super) fn busy(&self) -> usize {
        self.waiting.len() + self.running.len()
    }
}
