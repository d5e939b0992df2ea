//! Accounts for the memory of one thread's links within the shard's limit, and bounds each link's send queue.
//!
//! The account covers the base size of the process, the send queues, a fixed amount per connection, full QUIC windows,
//! and large incoming frames. The shard evicts entries to stay within its limit.
//!
//! A link may queue a fraction of the free budget (dynamic queue thresholds; Choudhury and Hahne, 1998). So one slow
//! reader gets half of the budget, many slow readers get little each, and the sum stays bounded. Flow-control windows
//! shrink as the number of links grows. While memory is short, the node disconnects clients that do not read.

use crate::worker::links::{LinkEntry, LinkKind, Links};
use meshwork_core::limits::BULK_BYTES_MIN;

/// Bytes of a connection by itself: its TLS and QUIC state, our buffers and tasks. Measured: 45 to 70 KiB.
pub(crate) const LINK_BYTES: u64 = 50 << 10;
/// Memory of the process with an empty store and no links. Measured: 14 to 18 MiB.
const PROCESS_BYTES: u64 = 16 << 20;
/// The process counts for at most 1/`PROCESS_SHARE` of the node's memory.
const PROCESS_SHARE: u64 = 8;
/// Queues and windows get 1/`SHARE` of a shard's memory.
const SHARE: u64 = 4;
/// Most bytes queued for one client. Beyond that, the client gets `Overloaded` instead of values.
pub(crate) const CLIENT_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Most bytes queued for a peer's shard. Beyond that, messages are dropped.
const PEER_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Bytes that a peer may always queue: a node that cannot send to its peers is useless.
const PEER_QUEUE_BYTES_MIN: usize = 2 << 20;
/// The worker stops reading from a client while more than this is queued for it.
const CLIENT_PAUSE_BYTES: usize = 4 << 20;
/// The same threshold while memory is short. It still allows many small replies.
const CLIENT_PAUSE_BYTES_MIN: usize = 64 << 10;
/// Bounds of the windows of one connection, each way.
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 8 << 20;
/// Growth is reported to the shard once it exceeds 1/`STEP_SHARE` of the budget.
const STEP_SHARE: u64 = 32;
/// A client may be disconnected after this many ticks in a row without reading any queued byte.
const STUCK_TICKS: u32 = 10;
/// The same while the queues and windows of such links take more than the whole budget.
const STUCK_TICKS_IF_FULL: u32 = 3;
/// The close reason that such a client gets.
const STUCK: &str = "you do not read your answers, and this node needs the memory: read them, or ask for less at once";

/// The number of connection slots for clients. Their fixed cost takes at most half of the shard's memory.
pub(crate) fn connections_max(shard_memory: u64, most: usize) -> usize {
    usize::try_from(shard_memory / 2 / LINK_BYTES).unwrap_or(most).clamp(64, most)
}

/// The initial receive window of a connection, before this thread adjusts it.
pub(crate) fn first_window(shard_memory: u64) -> u32 {
    u32::try_from((shard_memory / 256).clamp(WINDOW_MIN, WINDOW_MAX)).expect("at most WINDOW_MAX")
}

/// Whether a peer's full queue still takes a message with so many bytes that a client waits for. A short one passes
/// the bulk frames. The core's send windows bound the others, and a dropped one would be sent again.
pub(crate) fn takes_urgent(entry: &LinkEntry, bytes: usize) -> bool {
    match bytes < BULK_BYTES_MIN {
        true => entry.link.small_queued_bytes() < PEER_QUEUE_BYTES_MIN,
        false => entry.queued < PEER_QUEUE_BYTES_MAX,
    }
}

/// The memory account of one thread's links.
#[derive(Debug)]
pub(crate) struct LinkBudget {
    /// Bytes for queues and windows.
    limit: usize,
    /// Bytes queued for all links, as of the last batch that touched each.
    queued: usize,
    /// This shard's part of the base size of the process.
    process: u64,
    /// Bytes that other parts of this process, such as the Redis port, hold for their own clients.
    external: u64,
    /// Bytes of the links to other regions.
    regions: u64,
    /// The three above, plus full windows and connections, as of the last `rebalance`.
    fixed: u64,
    /// The flow-control window of each link, in each direction.
    window: u64,
    /// The total that was last reported to the shard.
    reported: u64,
}

impl LinkBudget {
    pub(crate) fn new(shard_memory: u64, shards: u64) -> Self {
        let limit = usize::try_from(shard_memory / SHARE).unwrap_or(usize::MAX);
        let process = (PROCESS_BYTES / shards.max(1)).min(shard_memory / PROCESS_SHARE);
        Self {
            limit,
            queued: 0,
            process,
            external: 0,
            regions: 0,
            fixed: process,
            window: first_window(shard_memory).into(),
            reported: 0,
        }
    }

    /// Sets this shard's part of the bytes that other parts of this process hold for their clients.
    pub(crate) fn set_external_bytes(&mut self, bytes: u64) {
        self.fixed = self.fixed - self.external + bytes;
        self.external = bytes;
    }

    /// Sets the bytes of the links to other regions. They count from the next `rebalance`.
    pub(crate) fn set_region_bytes(&mut self, bytes: u64) {
        self.regions = bytes;
    }

    /// Updates the account with the current length of a link's queue.
    #[inline]
    pub(crate) fn recount(&mut self, queued: usize, entry: &mut LinkEntry) {
        self.queued = self.queued + queued - entry.queued;
        entry.queued = queued;
    }

    /// Most bytes that a link of this kind may queue now.
    #[inline]
    pub(crate) fn most(&self, kind: LinkKind) -> usize {
        let free = self.limit.saturating_sub(self.queued);
        match kind {
            LinkKind::Client { .. } => (free / 2).min(CLIENT_QUEUE_BYTES_MAX),
            LinkKind::Node { .. } => free.clamp(PEER_QUEUE_BYTES_MIN, PEER_QUEUE_BYTES_MAX),
        }
    }

    /// Whether any budget is left. If so, a client with an empty queue may get one value of any size.
    pub(crate) fn has_any(&self) -> bool {
        self.queued < self.limit
    }

    /// The queue length above which the worker stops reading from a client.
    pub(crate) fn pause_above(&self) -> usize {
        (self.limit.saturating_sub(self.queued) / 4).clamp(CLIENT_PAUSE_BYTES_MIN, CLIENT_PAUSE_BYTES)
    }

    /// The new total for the shard, if it has grown by more than one step.
    #[inline]
    pub(crate) fn take_growth(&mut self) -> Option<u64> {
        let now = self.fixed + self.queued as u64;
        (now > self.reported + self.limit as u64 / STEP_SHARE).then(|| self.report(now))
    }

    /// The total that the shard counts.
    pub(crate) fn reported(&self) -> u64 {
        self.reported
    }

    fn report(&mut self, bytes: u64) -> u64 {
        self.reported = bytes;
        bytes
    }

    /// Recounts all links, fits the windows to their number, and disconnects stuck clients while memory is short.
    /// Returns the total that the shard must count. The total falls gradually, because a bursty load soon needs the
    /// memory again.
    pub(crate) fn rebalance(&mut self, links: &mut Links) -> u64 {
        let count = links.iter().count().max(1);
        let share = (self.limit / 4 / count) as u64;
        let window = (1 << share.max(1).ilog2()).clamp(WINDOW_MIN, WINDOW_MAX);
        let moved = std::mem::replace(&mut self.window, window) != window;
        let stalled = links.iter().filter(|entry| entry.stuck > 0).map(|entry| 2 * window + entry.queued as u64);
        let (stalled, mut full) = (stalled.sum::<u64>(), 0);
        let stuck_ticks = if stalled > self.limit as u64 { STUCK_TICKS_IF_FULL } else { STUCK_TICKS };
        for entry in links.iter_mut() {
            self.recount(entry.link.queued_bytes(), entry);
            if moved {
                self.fit(entry);
            }
            let taken = entry.link.taken_bytes();
            let stuck = entry.queued > 0 && taken == std::mem::replace(&mut entry.taken, taken);
            entry.stuck = if stuck { entry.stuck + 1 } else { 0 };
            full += u64::from(entry.queued > 0) * 2 * window;
            // An incoming frame occupies quinn's window and the reassembly buffer, which doubles as it grows.
            let received = entry.link.received_bytes();
            let arrived = received - std::mem::replace(&mut entry.received, received);
            full += u64::from(arrived > window) * 3 * window;
            let short = self.queued > self.limit / 2 || stalled > self.limit as u64 / 2;
            if short && entry.stuck >= stuck_ticks && matches!(entry.kind, LinkKind::Client { .. }) {
                tracing::warn!(peer = %entry.link.peer(), address = %entry.link.remote_address(), queued = entry.queued,
                    "a client that does not read its answers was disconnected: memory for links is short");
                entry.link.close(crate::worker::VIOLATION_CODE, STUCK);
                self.recount(0, entry);
            }
        }
        self.fixed = self.process + self.external + self.regions + count as u64 * LINK_BYTES + full;
        let now = self.fixed + self.queued as u64;
        self.report(now.max(self.reported - self.reported / 8))
    }

    /// Applies the current window size to a link.
    pub(crate) fn fit(&self, entry: &LinkEntry) {
        let least = match entry.kind {
            LinkKind::Client { .. } => WINDOW_MIN,
            // Links to nodes are few, and all requests of a client may depend on one of them.
            LinkKind::Node { .. } => 1 << 20,
        };
        entry.link.set_windows(u32::try_from(self.window.max(least)).expect("at most WINDOW_MAX"));
    }
}
