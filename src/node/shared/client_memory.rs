//! The memory that the Redis port and the HTTP server hold for their clients. Each shard counts an equal part of it.

use super::Shared;
use super::message::WorkerMessage;
use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The shards learn of this much growth at once, and of less at their next tick.
const STEP_BYTES: u64 = 2 << 20;
/// A thread of the Redis port looks for growth after it has worked for this long.
const CHECK_AFTER: Duration = Duration::from_millis(1);

thread_local! {
    static UNCHECKED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// The bytes of HTTP requests and responses.
    pub(crate) http: AtomicU64,
    /// The total that a shard has read last.
    known: AtomicU64,
}

impl Shared {
    fn client_bytes(&self) -> u64 {
        self.pubsub.memory() + self.client_memory.http.load(Ordering::Relaxed)
    }

    /// One shard's part of the clients' memory and of the change log.
    pub(crate) fn client_bytes_of_shard(&self) -> u64 {
        let bytes = self.client_bytes();
        self.client_memory.known.store(bytes, Ordering::Relaxed);
        (bytes + self.change_log.memory()) / u64::from(self.addresses.shards)
    }

    /// Makes the shards evict now, if the clients' memory has grown by a step.
    pub(crate) fn check_client_memory(&self) {
        let (bytes, known) = (self.client_bytes(), &self.client_memory.known);
        if bytes > known.load(Ordering::Relaxed) + STEP_BYTES {
            known.store(bytes, Ordering::Relaxed);
            (0..self.addresses.shards).for_each(|shard| self.send_to(shard, WorkerMessage::ClientMemory));
        }
    }

    /// This thread has served Redis clients for so long.
    #[inline]
    pub(crate) fn note_client_work(&self, took: Duration) {
        UNCHECKED.set(UNCHECKED.get() + took);
        if UNCHECKED.get() >= CHECK_AFTER {
            UNCHECKED.set(Duration::ZERO);
            self.check_client_memory();
        }
    }
}
