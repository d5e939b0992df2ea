//! The health and statistics of the store, for metrics, `status` and the log. Any thread may read them.
//!
//! `writer` and `recovery` set the health as a message for the operator. No code acts on it: a replica rejects a
//! durable write because storing it failed, not because of this state.

use super::error::RESTART_FIX;
use meshwork_core::wire::control::DiskStatus;
use std::{
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

macro_rules! figures {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Counters and gauges of a store.
        #[derive(Debug, Default)]
        pub(crate) struct StoreStats { $($(#[doc = $doc])+ $name: AtomicU64,)+ }

        impl StoreStats {
            $(
                $(#[doc = $doc])+
                pub(crate) fn $name(&self) -> &AtomicU64 {
                    &self.$name
                }
            )+
        }
    };
}

figures! {
    /// Records written or removed.
    writes,
    /// Bytes of them.
    bytes,
    /// Batches committed.
    commits,
    /// Syncs, requested or periodic.
    syncs,
    /// Time spent in commits and syncs, nanoseconds.
    busy_nanos,
    /// Records that were not stored, because the disk failed or its queue was full.
    failures,
    /// Clients' writes that were rejected because the disk's queue was too long.
    refused,
    /// Times that the store was opened again after a failure.
    reopened,
    /// Records restored at the start.
    restored,
    /// Bytes of them.
    restored_bytes,
    /// Records that were there at the start and could not be used.
    skipped,
    /// Stores that were set aside because they were damaged or belonged to another node.
    set_aside,
    /// Gauge: 1 while a committed batch is not both synced and checkpointed.
    unsettled,
    /// Gauge: bytes on disk.
    disk_bytes,
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

/// Sets a gauge.
pub(crate) fn set(gauge: &AtomicU64, value: u64) {
    gauge.store(value, Ordering::Relaxed);
}

/// Reads a counter or a gauge.
pub(crate) fn get(figure: &AtomicU64) -> u64 {
    figure.load(Ordering::Relaxed)
}

/// The disk of a node.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) figures: StoreStats,
    /// Why the store rejects writes; `None` while it is healthy.
    trouble: Mutex<Option<String>>,
    /// The first damage that the running node has found in its store.
    damage: OnceLock<String>,
    /// The last read of a cold value that met an I/O error: when, and the message.
    failed_read: Mutex<Option<(Instant, String)>>,
    /// Why the store cannot be encrypted.
    encryption_trouble: Mutex<Option<String>>,
    /// A description of the problems found at the start; empty if there were none.
    found: Mutex<String>,
    /// When the running write or sync began.
    busy: Mutex<Option<Instant>>,
    /// The free bytes above the reserve; `None` if they are not known.
    room: Mutex<Option<u64>>,
}

/// A write or sync that takes longer is reported as a hung disk.
const HANGS_AFTER: Duration = Duration::from_secs(5);
/// A failed read is reported for this long.
const FAILED_READ_SHOWN_FOR: Duration = Duration::from_secs(15 * 60);

impl Disk {
    /// Reports damage in the open store, until the node restarts.
    pub(super) fn report_damage(&self, reason: &str) {
        let words = format!("the store is damaged: {reason}; {RESTART_FIX}");
        if self.damage.set(words.clone()).is_ok() {
            tracing::error!("{words}");
        }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.damage.get().is_some()
    }

    /// Reports an I/O error in the read of a cold value.
    pub(super) fn report_failed_read(&self, reason: &str) {
        let words = format!("cold values cannot be read from the store: {reason}; check the disk and the system's log");
        if self.failed_read().is_none() {
            tracing::error!("{words}");
        }
        *self.failed_read.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), words));
    }

    fn failed_read(&self) -> Option<String> {
        let last = self.failed_read.lock().unwrap_or_else(PoisonError::into_inner).clone();
        last.filter(|(at, _)| at.elapsed() < FAILED_READ_SHOWN_FOR).map(|(_, words)| words)
    }

    /// Why some records cannot be read, and the fix.
    pub(crate) fn read_trouble(&self) -> Option<String> {
        self.damage.get().cloned().or_else(|| self.failed_read())
    }

    pub(super) fn set_encryption_trouble(&self, trouble: Option<String>) {
        *self.encryption_trouble.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    pub(super) fn set_room(&self, room: Option<u64>) {
        *self.room.lock().unwrap_or_else(PoisonError::into_inner) = room;
    }

    /// The bytes that the store may still take before it rejects values.
    pub(crate) fn room(&self) -> Option<u64> {
        *self.room.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_trouble(&self, trouble: Option<String>) {
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        let known = self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone();
        known.or_else(|| {
            let since = self.busy.lock().unwrap_or_else(PoisonError::into_inner).map(|since| since.elapsed())?;
            let words =
                "s: durable writes wait, and are refused here once too many do; check the load of that disk and the system's log";
            (since >= HANGS_AFTER).then(|| format!("the disk has not ended a write for {} {words}", since.as_secs()))
        })
    }

    /// Runs a disk operation, and lets `trouble` report it if it hangs.
    pub(crate) fn watched<T>(&self, work: impl FnOnce() -> T) -> T {
        let note = |busy| *self.busy.lock().unwrap_or_else(PoisonError::into_inner) = busy;
        note(Some(Instant::now()));
        let done = work();
        note(None);
        done
    }

    /// Logs a problem of the start, and keeps it for `status`.
    pub(super) fn report_found(&self, words: &str) {
        tracing::warn!("{words}");
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        *found = if found.is_empty() { words.to_owned() } else { format!("{found}; {words}") };
    }

    /// For `status`; `waiting`: bytes that wait for the disk.
    pub(crate) fn status(&self, waiting: usize) -> DiskStatus {
        let figures = &self.figures;
        DiskStatus {
            trouble: self.trouble(),
            read_trouble: self.read_trouble(),
            encryption_trouble: self.encryption_trouble.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            set_aside: get(figures.set_aside()),
            found: self.found.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            restored: get(figures.restored()),
            skipped: get(figures.skipped()),
            writes: get(figures.writes()),
            syncs: get(figures.syncs()),
            failures: get(figures.failures()),
            disk_bytes: get(figures.disk_bytes()),
            idle: waiting == 0 && get(figures.unsettled()) == 0,
        }
    }
}

/// The size and free space of a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskSpace {
    /// Space available to this user.
    pub(super) free: u64,
    pub(super) all: u64,
}

impl DiskSpace {
    /// The space of the disk that holds `path`; `None` if the system does not report it.
    pub(super) fn of(path: &std::path::Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(path).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        // Some file systems have no size, and report 0 for both.
        (stat.f_blocks > 0).then(|| Self { free: bytes(stat.f_bavail), all: bytes(stat.f_blocks) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_does_not_end_is_told_of_while_it_lasts() {
        let disk = Disk::default();
        let told = disk.watched(|| {
            assert_eq!(disk.trouble(), None);
            *disk.busy.lock().unwrap() = Instant::now().checked_sub(Duration::from_secs(7));
            disk.trouble()
        });
        assert!(told.is_some_and(|words| words.contains("for 7 s")));
        assert_eq!(disk.trouble(), None);
    }
}
