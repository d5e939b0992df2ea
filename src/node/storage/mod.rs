//! The node's disk: stores the records of its shards, and restores them at the next start. Only this folder uses fjall.
//!
//! The core defines the records and their format; the store is a durable ordered map from bytes to bytes. A node has
//! one store, in `data_dir/store/`, and one thread that writes it. Shards put their writes into a bounded `queue`, and
//! never wait for the disk. The thread commits all queued writes as one batch (`writer`), and reports to the shards'
//! mailboxes.
//!
//! A damaged store never keeps a node from starting. The node copies its readable records (`salvage`), sets it aside,
//! and resyncs from its peers (`recovery`). It never deletes a store that it has set aside.
//!
//! The store needs memory in addition to `memory.limit`:
//! - `storage.cache`.
//! - Twice `storage.queue`, for the queued writes and the current batch. It is three times while the disk rejects
//!   removals.
//! - Up to four write buffers of 4 MiB, and the last flushed ones, which fjall keeps for a while.
//! - The blocks of a running merge, and the allocator's share for three more threads.
//!
//! With the defaults this measured below 110 MiB during minutes of full load. Allow 128 MiB.

mod atomic_file;
mod batch_order;
mod checkpoint;
mod coalesce;
mod compaction;
mod encryption;
mod engine;
mod error;
mod health;
pub(crate) mod identity;
mod meta;
mod permissions;
mod point_read;
mod queue;
mod recovery;
mod refused;
mod rescue;
mod salvage;
mod shutdown;
mod throttle;
mod truncate;
mod writer;

pub(crate) use coalesce::CoalescingWriter;
pub(crate) use engine::StoreOwner;
pub use engine::contains_panics;
pub(crate) use health::{Disk, add, get};
pub(crate) use meta::{MetaFile, MetaState};
pub(crate) use point_read::RecordUnavailable;
pub(crate) use queue::Writes;
pub(crate) use recovery::{Recovery, RecoveryMessage, RecoveryResult, fill};
pub(crate) use refused::{RefusedFiles, RefusedTarget};
pub(crate) use writer::Writer;

use crate::keyring::Keyring;
use crate::shared::{Shared, message::WorkerMessage};
use arc_swap::ArcSwap;
use meshwork_core::wire::control::DiskStatus;
use point_read::RecordReader;
use queue::{Queue, ShardBatch};
use rustix::{fs::Access, io::Errno};
use shutdown::WriterShutdown;
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// `[storage]`, as the store needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreOptions {
    /// Bytes of blocks kept in memory.
    pub(crate) cache: u64,
    /// Most bytes that wait for the disk.
    pub(crate) queue: usize,
    /// Longest time that a write stays unsynced.
    pub(crate) sync_every: Duration,
}

/// The directory, options, owner and keys of the store.
#[derive(Clone, Debug)]
pub(crate) struct StoreLocation {
    pub(crate) data_dir: PathBuf,
    pub(crate) options: StoreOptions,
    pub(crate) owner: StoreOwner,
    /// `None`: the store is not encrypted.
    pub(crate) keyring: Option<Arc<Keyring>>,
}

impl StoreLocation {
    fn store(&self) -> PathBuf {
        self.data_dir.join("store")
    }

    /// A file of the store that this user cannot read or write, for example after the node once ran as root. Without
    /// this check the node would run without its store, and could never use the records again.
    pub(crate) fn inaccessible_file(&self) -> Option<PathBuf> {
        let mut left = vec![self.store()];
        while let Some(path) = left.pop() {
            if rustix::fs::access(&path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS) {
                return Some(path);
            }
            left.extend(std::fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
        None
    }
}

/// The part of the store that all threads share.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) disk: Disk,
    queue: Queue,
    /// The writer renews it whenever it opens the store.
    reader: ArcSwap<RecordReader>,
    /// Shards that may still queue writes.
    shards: AtomicUsize,
    /// Shards that have not called `on_all_stored`.
    shards_with_memory: AtomicUsize,
    /// Whether the store's thread has ended.
    pub(crate) ending: WriterShutdown,
    /// Whether that thread has synced the last writes, or logged why it could not. It ends later, after fjall's merges.
    pub(crate) synced: AtomicBool,
    /// Whether the node has resynced since it started: the store then has every write that an earlier process may have
    /// lost.
    resynced: AtomicBool,
    /// Writes wait while it is set.
    #[cfg(test)]
    pub(crate) stalled: AtomicBool,
}

impl Store {
    pub(crate) fn new(options: &StoreOptions, shards: u16) -> Self {
        Self {
            disk: Disk::default(),
            queue: Queue::new(options.queue),
            reader: ArcSwap::default(),
            shards: AtomicUsize::new(shards.into()),
            shards_with_memory: AtomicUsize::new(shards.into()),
            ending: WriterShutdown::default(),
            synced: AtomicBool::new(false),
            resynced: AtomicBool::new(false),
            #[cfg(test)]
            stalled: AtomicBool::new(false),
        }
    }

    /// Notes that the node has resynced with the other owners.
    pub(crate) fn on_resynced(&self) {
        self.resynced.store(true, Ordering::Release);
    }

    /// Whether `on_resynced` was called.
    pub(crate) fn has_resynced(&self) -> bool {
        self.resynced.load(Ordering::Acquire)
    }

    /// Notes that a shard takes no more writes, and holds no data that a restart would lose.
    pub(crate) fn on_all_stored(&self) {
        self.shards_with_memory.fetch_sub(1, Ordering::AcqRel);
    }

    /// Whether all shards have called `on_all_stored`.
    fn is_all_stored(&self) -> bool {
        self.shards_with_memory.load(Ordering::Acquire) == 0
    }

    /// Queues a shard's writes without blocking.
    ///
    /// # Errors
    /// The queue is full. The writes are dropped, and the caller must notify their shard.
    fn hand_over(&self, shard: u16, writes: Writes) -> Result<(), queue::Full> {
        let count = writes.len() as u64;
        let kept = self.queue.hand_over(ShardBatch { shard, writes });
        if kept.is_err() {
            health::add(self.disk.figures.failures(), count);
        }
        kept
    }

    /// Whether the queue is so long that the node should reject clients' durable writes.
    pub(crate) fn is_behind(&self) -> bool {
        self.queue.is_behind()
    }

    /// Bytes that wait for the disk.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.bytes()
    }

    /// For `status`.
    pub(crate) fn status(&self) -> DiskStatus {
        self.disk.status(self.queue.bytes())
    }

    /// Records the end of a shard's thread, and returns whether it was the last. The writer then drains its queue and
    /// ends.
    pub(crate) fn shard_ended(&self) -> bool {
        let last = self.shards.fetch_sub(1, Ordering::AcqRel) == 1;
        if last {
            self.queue.close();
        }
        last
    }
}

/// Queues a shard's writes for the store's thread. The caller holds the shard's lock, so they keep their order.
pub(crate) fn submit(shared: &Shared, shard: u16, writes: &mut Writes) {
    if writes.is_empty() {
        return;
    }
    let writes = std::mem::take(writes);
    let from = writes.first();
    // The core stores nothing on a node without a disk. If it did, the writes would fail here.
    if shared.store.as_ref().is_none_or(|store| store.hand_over(shard, writes).is_err()) {
        shared.send_to(shard, WorkerMessage::StoreFailed { from });
    }
}

#[cfg(test)]
mod tests;
