//! Reclaims the disk space of removed records with a major compaction, which merges all tables.
//!
//! In an LSM tree a removal is a record too, until a merge meets it together with the removed record. fjall merges only
//! when new tables arrive. After a namespace flush with few new writes, that may never happen. A major compaction
//! rewrites all remaining records, so it starts only after many removals and under a light write load.
//!
//! A failed merge leaves its unfinished tables on the disk until the store is reopened.

use super::error::{EngineError, failure};
use fjall::{AbstractTree, Keyspace};
use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

/// A smaller store is not compacted. The second limit applies while the disk is nearly full.
pub(super) const DISK_BYTES_MIN: u64 = 32 << 20;
pub(super) const DISK_BYTES_MIN_LOW: u64 = 1 << 20;
/// Compaction starts when removals and removed records make up 1/`REMOVED_SHARE` of the records on disk.
const REMOVED_SHARE: u64 = 3;

/// The counts of removals, and the running merge.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// Removals since the write buffer was last written out for them.
    pub(super) removed: u64,
    /// Removals that the last merge left, because a reader may still need the earlier state.
    left: u64,
    /// Entries that tombstones overwrote on a nearly full disk, since the last merge.
    replaced: u64,
    merge: Option<JoinHandle<fjall::Result<()>>>,
}

impl Compaction {
    /// Counts entries that tombstones overwrote while the disk was nearly full.
    pub(super) fn replaced(&mut self, count: u64) {
        self.removed += count;
        self.replaced += count;
    }

    /// Whether to flush the write buffer. Removals count for a merge only once they are in a table.
    ///
    /// # Errors
    /// The last merge has failed. After an I/O error the store must be reopened.
    pub(super) fn should_flush(&mut self, records: &Keyspace, least: u64) -> Result<bool, EngineError> {
        if self.is_merging() {
            return Ok(false);
        }
        let merge = self.merge.take();
        let merged = merge.is_some();
        if let Some(Ok(Err(error))) = merge.map(JoinHandle::join) {
            tracing::warn!(%error, "disk space of removed records could not be given back");
            return Err(failure(error));
        }
        if merged {
            self.left = records.tree.tombstone_count();
        }
        let worth = self.removed > 0 && records.disk_space() >= least;
        if worth {
            self.removed = 0;
        }
        Ok(worth)
    }

    /// Starts a major compaction on its own thread, if enough was removed and the store has at least `least` bytes. The
    /// old tables are deleted last, so the remaining records must fit into `room` free bytes. The thread holds `lock`
    /// until it has closed the store's files.
    pub(super) fn merge(&mut self, records: &Keyspace, room: u64, least: u64, lock: &Arc<impl Send + Sync + 'static>) {
        if self.is_merging() || records.sealed_memtable_count() > 0 || records.disk_space() < least {
            return;
        }
        let gone = 2 * (records.tree.tombstone_count().saturating_sub(self.left) + self.replaced);
        let all = records.approximate_len() as u64;
        let remain = records.disk_space() as f64 * (all.saturating_sub(gone) as f64 / all.max(1) as f64);
        if gone == 0 || gone * REMOVED_SHARE < all || remain > room as f64 {
            return;
        }
        let (records, lock) = (records.clone(), lock.clone());
        let work = move || {
            let merged = records.major_compact();
            drop(records);
            drop(lock);
            merged
        };
        // The name starts like those of fjall's threads, so that `contains_panics` covers it.
        let merge = thread::Builder::new().name("fjall:merge".to_owned()).spawn(work);
        // If the thread cannot start, a later call tries again.
        self.merge = merge.ok();
        if self.merge.is_some() {
            self.replaced = 0;
        }
    }

    /// Whether a merge is under way.
    pub(super) fn is_merging(&self) -> bool {
        self.merge.as_ref().is_some_and(|merge| !merge.is_finished())
    }
}
