//! Starts the threads of the tier, and ends them without waiting for a stalled disk.
//!
//! Only the supervisor counts as a thread of the node, and it does no I/O. When all shards have ended, it gives the
//! writers `STOP_WITHIN` for their last blocks. A thread that hangs longer is abandoned.

use super::{Answer, Tier, file::AlignedBuffer, writer};
use crate::{
    shared::{Shared, Stopped},
    storage::RecordUnavailable,
    tier_header::PAGE_BYTES,
};
use meshwork_core::tier::buffer_bytes;
use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread,
    time::Duration,
};

/// Readers of the ring files for each shard, and their least and most number. The store gets half as many.
const READERS_PER_SHARD: usize = 4;
const READERS: (usize, usize) = (8, 64);
/// A reader keeps its buffer after records up to this size.
const READ_BUFFER_KEPT: u32 = 64 << 10;
/// A block is this share of the write buffer, so that the shard keeps appending during a write.
const BLOCK_SHARE: u64 = 8;
/// The interval of `Tier::maintain`.
const MAINTAIN_EVERY: Duration = Duration::from_millis(500);
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// Keeps the tier's threads running until its last clone is dropped. Each shard holds one.
#[derive(Clone, Debug)]
pub(crate) struct TierGuard {
    _alive: Sender<()>,
}

/// Starts all threads, if the node has a tier.
pub(crate) fn start(shared: &Arc<Shared>) -> io::Result<TierGuard> {
    let (alive, shards_ended) = mpsc::channel::<()>();
    let guard = TierGuard { _alive: alive };
    let Some(tier) = &shared.tier else { return Ok(guard) };
    // These channels carry no message. They disconnect when their senders are dropped.
    let ((writing, writers_ended), (maintaining, stopped)) = (mpsc::channel::<()>(), mpsc::channel::<()>());
    shared.thread_begins();
    let supervisor = spawn("meshwork-tier", shared, move |tier, shared| {
        let _ = shards_ended.recv();
        drop(maintaining);
        tier.close_queues();
        if writers_ended.recv_timeout(STOP_WITHIN) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the node stops without the tier's last writes, because its disk does not answer");
        }
        tier.folder.unlock();
        shared.thread_ended();
    });
    supervisor.inspect_err(|_| shared.thread_ended())?;
    let block_bytes = (buffer_bytes(tier.shard_memory) / BLOCK_SHARE) as usize;
    for (shard, ring) in tier.rings.iter().enumerate() {
        if !ring.is_open() {
            ring.answer(shared, Answer::Writable(false));
        }
        let writing = writing.clone();
        spawn("tier-write", shared, move |tier, shared| {
            writer::run(&tier.rings[shard], shared, block_bytes.next_multiple_of(PAGE_BYTES));
            tier.rings[shard].finish(shared);
            drop(writing);
        })?;
    }
    spawn("tier-sync", shared, move |tier, shared| {
        while stopped.recv_timeout(MAINTAIN_EVERY) == Err(RecvTimeoutError::Timeout) {
            tier.maintain(shared);
        }
        drop(writing);
    })?;
    let readers = (READERS_PER_SHARD * tier.rings.len()).clamp(READERS.0, READERS.1);
    (0..readers).try_for_each(|_| spawn("tier-read", shared, read_rings))?;
    if shared.store.is_some() {
        (0..readers / 2).try_for_each(|_| spawn("store-read", shared, read_store))?;
    }
    Ok(guard)
}

/// Runs `work` on a new thread. Its panic stops the node.
fn spawn(
    name: &'static str,
    shared: &Arc<Shared>,
    work: impl FnOnce(&Tier, &Shared) + Send + 'static,
) -> io::Result<()> {
    let (shared, subscriber) = (shared.clone(), tracing::dispatcher::get_default(Clone::clone));
    let run = move || {
        let _subscriber = tracing::dispatcher::set_default(&subscriber);
        let tier = shared.tier.as_ref().expect("the caller has checked it");
        if catch_unwind(AssertUnwindSafe(|| work(tier, &shared))).is_err() {
            let message = "its message stands above in the log".to_owned();
            shared.stop(Stopped::Panicked { thread: name.to_owned(), message });
            shared.panicked();
        }
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

fn read_rings(tier: &Tier, shared: &Shared) {
    let mut buffer = AlignedBuffer::default();
    while let Some(load) = tier.ring_loads.next() {
        let (id, ring) = (load.id, &tier.rings[usize::from(load.shard)]);
        let answer = match ring.read(shared, load.source, &mut buffer) {
            Some(record) => Answer::Loaded { id, record: record.into() },
            None => Answer::LoadFailed { id, is_lost: true },
        };
        ring.answer(shared, answer);
        if load.source.length > READ_BUFFER_KEPT {
            buffer = AlignedBuffer::default();
        }
    }
}

fn read_store(tier: &Tier, shared: &Shared) {
    let store = shared.store.as_ref().expect("the caller has checked it");
    while let Some(load) = tier.store_loads.next() {
        let answer = match store.read(&load.source) {
            Ok(Some(record)) => Answer::Loaded { id: load.id, record },
            Ok(None) => Answer::LoadFailed { id: load.id, is_lost: true },
            Err(RecordUnavailable) => Answer::LoadFailed { id: load.id, is_lost: false },
        };
        tier.rings[usize::from(load.shard)].answer(shared, answer);
    }
}
