//! Stops a node gracefully, so that clients and peers learn the outcome of every request.
//!
//! The steps, which take at most `node.drain` together:
//! - The node closes the links from other regions, whose senders then move to other nodes.
//! - It stops coordinating, and announces that, so that other nodes take over.
//! - It rejects new requests, and answers those in flight.
//! - The threads wait for each other, because one may still work for another's client.
//! - Each link closes with a reason once its frames are acknowledged.
//!
//! A panic skips all waiting. Two notices on each link (`meshwork_core::wire::stop`) mark the progress. This file sends
//! them, and handles those of other nodes.
//!
//! A disk may hang forever. So the last clock bound and the queued writes get the rest of `node.drain` plus
//! `STORE_WITHIN`. After that the node ends without them, and the next start recovers the store as after a crash.

use crate::shared::{Shared, Stopped};
use crate::storage::Store;
use crate::worker::links::{LinkEntry, LinkId, LinkKind};
use crate::worker::{STOP_CODE, Worker, WorkerRef};
use meshwork_core::{
    id::NodeId,
    time::{Mono, Now},
    wire::{peer::PeerMessage, stop::StopNotice},
};
use meshwork_transport::Link;
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// How long a link may take to send its last frames, even after `node.drain` has passed.
const FINISH_WITHIN: Duration = Duration::from_secs(1);
/// A peer that is reading sends at least this many bytes of acknowledgements per second. A peer that does not read only
/// answers keep-alives, and must not delay the stop.
const READING_BYTES: u64 = 256;
/// How long the disk may take for the last writes, even after `node.drain` has passed.
const STORE_WITHIN: Duration = Duration::from_secs(3);
/// The close reason of every link.
const STOPPING: &str = "this node is stopping";
/// How long the node keeps forwarding requests after it has announced its stop, so that the announcement can spread.
const ANNOUNCE_WITHIN: Duration = Duration::from_millis(250);
/// How often a draining worker checks for requests in flight.
const POLL_EVERY: Duration = Duration::from_millis(5);

/// Stops the node if a panic drops it. Every task of a worker holds one.
pub(crate) struct PanicGuard {
    shared: Arc<Shared>,
    shard: u16,
}

impl PanicGuard {
    pub(crate) fn new(shared: Arc<Shared>, shard: u16) -> Self {
        Self { shared, shard }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let message = "its message stands above in the log".to_owned();
            self.shared.stop(Stopped::Panicked { thread: format!("shard {}", self.shard), message });
            self.shared.panicked();
        }
    }
}

/// Waits for the stop, drains requests for at most `drain`, and closes all links. Returns the deadline for the last
/// disk writes.
pub(crate) async fn run(worker_ref: WorkerRef, drain: Duration) -> Instant {
    let shared = worker_ref.borrow().shared().clone();
    let why = shared.stop_begun().await;
    if matches!(why, Stopped::Panicked { .. }) {
        // The worker may be inconsistent, so it is not used again.
        return Instant::now() + STORE_WITHIN;
    }
    let until = tokio::time::Instant::now() + drain;
    worker_ref.borrow_mut().out.regions.close_incoming(STOPPING);
    resign(&worker_ref, until).await;
    worker_ref.borrow_mut().stopping = true;
    let mut is_drained = false;
    // Two waits follow: for this thread's requests, then for those of the other threads.
    while tokio::time::Instant::now() < until && !shared.has_panicked() {
        let busy = {
            let worker = &mut *worker_ref.borrow_mut();
            worker.shard.take();
            let waiting = worker.shard.stats().in_flight as usize;
            worker.shard.release();
            waiting + worker.out.links.in_flight() + worker.out.ports.in_flight()
        };
        if busy == 0 {
            is_drained = true;
            break;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    shared.drained();
    while tokio::time::Instant::now() < until && !shared.all_drained() && !shared.has_panicked() {
        tokio::time::sleep(POLL_EVERY).await;
    }
    // A reply to a peer leaves from the thread that ran the request. `LinkEntry::in_flight` covers replies to clients.
    if is_drained && !shared.has_panicked() {
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.begin();
        worker.drained = true;
        worker.send_stop_notice(StopNotice::Drained, |entry| is_all_answered(entry, now.mono));
        worker.finish(now, &worker_ref);
    }
    let (endpoint, links) = {
        let mut worker = worker_ref.borrow_mut();
        worker.out.links.iter_mut().for_each(LinkEntry::finish_batch);
        let links: Vec<_> = worker.out.links.iter().map(|entry| entry.link.clone()).collect();
        (worker.endpoint.clone(), links)
    };
    let finishing: Vec<_> = links.into_iter().map(|link| tokio::task::spawn_local(finish(link, until))).collect();
    for task in finishing {
        // The link is closed even if its task panicked.
        let _ = task.await;
    }
    endpoint.close(STOP_CODE, STOPPING);
    // Peers that miss the close frame time out by themselves.
    let _ = tokio::time::timeout(FINISH_WITHIN, endpoint.wait_idle()).await;
    // No request runs on any thread, and no peer can get another vote from this one.
    if let Some(store) = shared.store.as_ref().filter(|_| is_drained && shared.all_drained() && !shared.has_panicked())
    {
        let worker = &mut *worker_ref.borrow_mut();
        worker.shard.take();
        if worker.shard.has_only_stored_data() {
            store.on_all_stored();
        }
        worker.shard.release();
    }
    until.into_std().max(Instant::now()) + STORE_WITHIN
}

/// Stores the last clock bound of this node, unless the disk takes longer than `limit`.
pub(crate) async fn store_last_clock(worker_ref: &WorkerRef, limit: Instant) {
    let store = {
        let worker = worker_ref.borrow();
        worker.last_clock(worker.shared().clocks.now())
    };
    let Some(store) = store else { return };
    match tokio::time::timeout_at(limit.into(), tokio::task::spawn_blocking(store)).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => {
            tracing::warn!(%error, "the last clock bound could not be stored: the one before it counts");
        }
        // Its panic message stands above in the log.
        Ok(Err(_)) => {}
        Err(_) => tracing::error!(
            "the last clock bound was not stored, because the disk of node.data_dir does not answer: the one before it counts; \
             look at the disk and the system's log before you start this node again"
        ),
    }
}

/// Records the end of a shard's thread. The last shard waits until the store has written its queue, or until `limit`.
pub(crate) fn end_store(shared: &Shared, store: &Store, limit: Option<Instant>) {
    let limit = limit.unwrap_or_else(|| Instant::now() + STORE_WITHIN).max(Instant::now() + FINISH_WITHIN);
    if !store.shard_ended() || store.ending.wait(limit) {
        return;
    }
    if !store.synced.load(Ordering::Acquire) {
        tracing::error!(
            waiting_bytes = store.waiting(),
            "the last writes were not stored, because the disk of node.data_dir does not answer: this node ends without them. None of the \
             waiting writes was acknowledged as durable. Those acknowledged with `ack = log` may be lost if the machine restarts, too. \
             Look at the disk and the system's log, then start this node again: it opens its store as after a crash"
        );
    }
    // The store's thread may hang forever, so this thread reports its end.
    shared.thread_ended();
}

/// Closes a link when the peer has acknowledged all queued frames, when it stops reading, or at `until`.
async fn finish(link: Link, until: tokio::time::Instant) {
    let within = until.saturating_duration_since(tokio::time::Instant::now()).max(FINISH_WITHIN);
    let silent = async {
        let mut received = link.stats().received_bytes;
        loop {
            tokio::time::sleep(FINISH_WITHIN).await;
            let before = std::mem::replace(&mut received, link.stats().received_bytes);
            if received - before < READING_BYTES {
                return;
            }
        }
    };
    tokio::select! {
        () = link.finish(STOP_CODE, STOPPING, within) => {}
        () = silent => link.close(STOP_CODE, STOPPING),
    }
}

/// Hands coordination over to other nodes.
///
/// The announcement waits until this node has completed its own requests. Otherwise two nodes could decide on one key
/// at the same time, and neither would see the other's write.
async fn resign(worker_ref: &WorkerRef, until: tokio::time::Instant) {
    let on_shard = |work: &mut dyn FnMut(&mut meshwork_core::shard::Shard) -> bool| {
        let worker = &mut *worker_ref.borrow_mut();
        worker.shard.take();
        let answer = work(&mut worker.shard);
        worker.shard.release();
        answer
    };
    let has_live_peer = on_shard(&mut |shard| {
        shard.resign();
        shard.has_live_peer()
    });
    let shared = worker_ref.borrow().shared().clone();
    if !has_live_peer {
        // Other shards may know peers that this one has not met. They wait for this shard.
        return shared.resigned();
    }
    let mut is_counted = false;
    while tokio::time::Instant::now() < until && !shared.has_panicked() && !shared.all_resigned() {
        if !is_counted && !on_shard(&mut |shard| shard.is_coordinating()) {
            shared.resigned();
            is_counted = true;
            continue;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    {
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.begin();
        worker.announce_stop(now);
        // Gossip may be lost, takes seconds to reach all nodes of a large mesh, and reaches no client.
        worker.send_stop_notice(StopNotice::Resigned, |_| true);
        worker.finish(now, worker_ref);
    }
    tokio::time::sleep_until(until.min(tokio::time::Instant::now() + ANNOUNCE_WITHIN)).await;
}

/// Whether the replies to all requests of a link are in its queue.
fn is_all_answered(entry: &LinkEntry, now: Mono) -> bool {
    entry.in_flight == 0 && entry.replies_lost_until <= now
}

impl Worker {
    /// Sends a notice on the links of this thread that `wanted` selects.
    fn send_stop_notice(&mut self, notice: StopNotice, wanted: impl Fn(&LinkEntry) -> bool) {
        let links = self.out.links.iter().filter(|entry| wanted(entry));
        for (name, kind) in links.map(|entry| (entry.name, entry.kind)).collect::<Vec<_>>() {
            self.out.frame(name, 0, |buffer| match kind {
                LinkKind::Client { .. } => notice.reply().encode(buffer),
                LinkKind::Node { .. } => PeerMessage::ForwardReply(notice.reply()).encode(buffer),
            });
        }
    }

    /// Handles the stop notice `id`, which `node` sent on the link `name`.
    #[cold]
    pub(crate) fn on_stop_notice(&mut self, now: Now, name: LinkId, node: NodeId, id: u64) {
        self.shard.on_peer_resigned(now, node);
        if let Some(entry) = self.out.links.get(name) {
            entry.peer_drained |= StopNotice::of(id) == Some(StopNotice::Drained);
        }
    }

    /// A link to `node` was removed. `all_answered`: it ended after `StopNotice::Drained`, and no reply was lost.
    pub(crate) fn on_peer_link_end(&mut self, now: Now, node: NodeId, all_answered: bool) {
        if !all_answered {
            // A reply may travel on a different link than its request. So the other links can no longer prove that all
            // was answered.
            let of_node =
                |entry: &&mut LinkEntry| matches!(entry.kind, LinkKind::Node { peer, .. } if peer.node == node);
            self.out.links.iter_mut().filter(of_node).for_each(|entry| entry.on_reply_lost(now.mono));
        } else if !self.out.links.reaches(node) {
            // The node's next process must not get requests whose callers are about to retry them.
            self.out.dials.drop_frames(node);
            self.shard.on_peer_drained(now, node, &mut self.out);
        }
    }
}
