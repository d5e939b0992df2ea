//! The node's side of the link to a client in the same process. It uses no socket and no encryption.
//!
//! Tasks on a shard's own thread have a `port`. Any other request takes one of three paths:
//! - A read that the local replica can answer alone runs on the caller's thread, under the shard's lock
//!   (`shared::shard_lock`). `meshwork_core::coordinator::local::hits` says which reads qualify.
//! - A write that this node decides alone also runs on the caller's thread (`inline`).
//! - Other requests, and all that find the shard busy, go through the worker's mailbox in batches. The worker handles
//!   them like a remote client's, and returns one batch of replies. No single request costs an allocation or a wake-up.
//!
//! The caller has the role admin, because it could call the node directly.

mod inline;
pub(crate) mod port;

use crate::clock::rough_wall;
use crate::shared::Shared;
use crate::shared::mailbox::SendError;
use crate::shared::message::WorkerMessage;
use crate::shared::shard_lock::{LockedShard, ShardLock};
use crate::worker::links::LinkId;
use bytes::Bytes;
use meshwork_core::ring::hot_keys::HotKeys;
use meshwork_core::wire::local::KnownSettings;
use meshwork_core::{
    id::{KeyHash, NamespaceId, NodeId},
    limits::FRAME_BYTES_MAX,
    namespace::NamespaceTable,
    shard::Shard,
    time::Wall,
    value::Entry,
    wire::{
        client::{Consistency, QuorumInfo, Reply, Request},
        control::NodeStatus,
        hello::Routing,
        local::{InlineMode, LocalLink, LocalSender, OnFrames, Permission, ValueSize, Wanted},
        port::{Port, ReplySink},
    },
};
use std::pin::Pin;
use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

/// Numbers the local links of all nodes in this process; wraps after 2^32 links. Number 0 stands for all inline
/// requests.
static NEXT: AtomicU32 = AtomicU32::new(1);

/// A node, as a client in its process sees it.
pub(crate) struct NodeLink {
    shared: Arc<Shared>,
}

impl NodeLink {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    fn send_published(&self, to: Option<NodeId>, frame: Bytes) -> bool {
        frame.len() <= FRAME_BYTES_MAX && self.shared.mailboxes[0].send(WorkerMessage::Publish { to, frame }).is_ok()
    }

    /// Calls `work` once for each shard in `wanted` that is not busy, with the shard's number.
    fn each_shard(&self, wanted: &[(u16, KeyHash)], work: impl Fn(&Shard, u16)) {
        for (at, (number, _)) in wanted.iter().enumerate() {
            let is_first = wanted[..at].iter().all(|(before, _)| before != number);
            if let Some(lock) = self.shared.shards.get(usize::from(*number)).filter(|_| is_first) {
                lock.share_now(&self.shared, |its| {
                    work(&its.shard, *number);
                    Some(())
                });
            }
        }
    }
}

fn hashes_in(wanted: &[(u16, KeyHash)], shard: u16) -> impl Iterator<Item = KeyHash> + Clone {
    wanted.iter().filter(move |(of, _)| *of == shard).map(|(_, hash)| *hash)
}

impl LocalLink for NodeLink {
    fn shards(&self) -> u16 {
        self.shared.addresses.shards
    }

    fn routing(&self) -> Option<Routing> {
        // If the shard is busy, the result has no time. The caller asks again within seconds.
        let tell = |its: &LockedShard| Some(its.shard.wall(self.shared.clocks.now()));
        let wall = self.shared.shards.first().and_then(|lock| lock.share_now(&self.shared, tell));
        let routing = self.shared.routing.borrow().clone();
        routing.map(|routing| Routing { wall, ..(*routing).clone() })
    }

    fn routing_changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut routing = self.shared.routing.subscribe();
        // This fails only when the node and all its links are gone.
        Box::pin(async move { drop(routing.changed().await) })
    }

    fn node(&self) -> NodeId {
        self.shared.node()
    }

    fn start_on_shard(&self, shard: u16, start: Box<dyn FnOnce() + Send>) {
        if shard < self.shards() {
            self.shared.send_to(shard, WorkerMessage::Start(start));
        }
    }

    fn open_port(&self, sink: Rc<dyn ReplySink>) -> Option<Box<dyn Port>> {
        port::open(&self.shared, NEXT.fetch_add(1, Ordering::Relaxed), sink)
    }

    fn record_turn(&self, shard: u16, took: Duration) {
        if let Some(turns) = self.shared.turns.get(usize::from(shard)) {
            turns.record(took);
        }
        self.shared.note_client_work(took);
    }

    fn hit(
        &self,
        shard: u16,
        place: (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
        found: &mut dyn FnMut(&Entry<'_>, QuorumInfo),
    ) -> bool {
        let number = usize::from(shard);
        let Some(lock) = self.shared.shards.get(number).filter(|_| !self.shared.is_closed()) else {
            return false;
        };
        let mono = self.shared.clocks.roughly();
        let read = |its: &LockedShard| {
            let (entry, worth, has_many_uses) = its.shard.hit((mono, rough_wall), place, key, consistency)?;
            found(&entry, worth);
            self.shared.local_hits[number].count(place.0, 1);
            Some(has_many_uses)
        };
        let seen = lock.try_share(&self.shared, read);
        if seen == Some(true) {
            lock.take_uses();
        }
        seen.is_some()
    }

    fn hits(
        &self,
        namespace: NamespaceId,
        wanted: &mut [Wanted<'_>],
        found: &mut dyn FnMut(usize, &Entry<'_>, QuorumInfo),
    ) {
        wanted.sort_unstable_by_key(|wanted| (wanted.shard, wanted.place));
        for mut left in wanted.chunk_by(|one, next| one.shard == next.shard) {
            let number = usize::from(left[0].shard);
            let Some(lock) = self.shared.shards.get(number) else { continue };
            while !left.is_empty() && !self.shared.is_closed() {
                let mono = self.shared.clocks.roughly();
                let read = |its: &LockedShard| Some(its.shard.hits((mono, rough_wall), namespace, left, &mut *found));
                let Some(looked) = lock.try_share(&self.shared, read) else { break };
                if looked.hits > 0 {
                    self.shared.local_hits[number].count(namespace, looked.hits);
                }
                if looked.has_many_uses {
                    lock.take_uses();
                }
                left = &left[looked.keys..];
            }
        }
    }

    fn answer(
        &self,
        shard: u16,
        hash: KeyHash,
        request: &Request<'_>,
        what: InlineMode,
        answered: &mut dyn FnMut(&Reply<'_>),
    ) -> bool {
        inline::answer(&self.shared, shard, hash, request, what, answered)
    }

    fn hot_keys(&self) -> Arc<HotKeys> {
        self.shared.hot_keys.clone()
    }

    fn largest_value(&self) -> usize {
        self.shared.shards.iter().map(ShardLock::largest_value).max().unwrap_or(0)
    }

    fn clock(&self) -> Option<Wall> {
        let mono = self.shared.clocks.mono();
        self.shared.shards.iter().filter_map(|lock| lock.clock(mono)).max()
    }

    fn value_size(&self, shard: u16, place: (NamespaceId, KeyHash), key: &[u8]) -> ValueSize {
        let size = |its: &LockedShard| Some(its.shard.value_size(place, key));
        let lock = self.shared.shards.get(usize::from(shard));
        lock.and_then(|lock| lock.try_share(&self.shared, size)).map_or(ValueSize::Busy, ValueSize::Bytes)
    }

    fn warm(&self, wanted: &[(u16, KeyHash)]) {
        self.each_shard(wanted, |shard, number| shard.prefetch(hashes_in(wanted, number)));
    }

    fn warm_to_write(&self, wanted: &[(u16, KeyHash)]) {
        self.each_shard(wanted, |shard, number| {
            shard.prefetch_trees(hashes_in(wanted, number));
            shard.prefetch(hashes_in(wanted, number));
        });
    }

    fn refusal(&self, name: &str, namespace: NamespaceId, writes: bool) -> Option<String> {
        self.shared.access.load().refusal(name, namespace, writes)
    }

    fn permission(&self, name: &str, namespace: NamespaceId, writes: bool) -> Permission {
        self.shared.access.load().permission(name, namespace, writes)
    }

    fn namespaces(&self) -> Option<Arc<NamespaceTable>> {
        self.shared.access.load().namespaces()
    }

    fn mesh_settings(&self) -> Arc<KnownSettings> {
        self.shared.mesh_settings.borrow().clone()
    }

    fn mesh_settings_changed(&self, known: Arc<KnownSettings>) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let mut settings = self.shared.mesh_settings.subscribe();
        Box::pin(async move { drop(settings.wait_for(|now| !Arc::ptr_eq(now, &known)).await) })
    }

    fn status(&self) -> Option<Arc<NodeStatus>> {
        Some(self.shared.status())
    }

    fn is_cut_off(&self) -> bool {
        self.shared.is_cut_off()
    }

    fn is_about_to_stop(&self) -> bool {
        self.shared.is_about_to_stop()
    }

    fn count_connection(&self) -> Arc<()> {
        self.shared.resp_connections.clone()
    }

    fn release_freed_memory(&self) {
        crate::allocator::begin_releasing();
    }

    fn publish(&self, frame: Bytes) -> bool {
        self.send_published(None, frame)
    }

    fn publish_to(&self, node: NodeId, frame: Bytes) -> bool {
        self.send_published(Some(node), frame)
    }

    fn listen(&self, on_frames: &OnFrames, held: Arc<AtomicU64>) {
        self.shared.pubsub.listen(on_frames, held);
    }

    fn open(&self, shard: u16, on_frames: OnFrames) -> Box<dyn LocalSender> {
        // A shard that does not exist is the caller's mistake; shard 0 serves it, at the cost of a hop.
        let shard = if shard < self.shared.addresses.shards { shard } else { 0 };
        let link = LinkId::local(shard, NEXT.fetch_add(1, Ordering::Relaxed)).0;
        self.shared.send_to(shard, WorkerMessage::LocalOpen { link, on_frames });
        Box::new(Sender { shared: self.shared.clone(), shard, link })
    }
}

struct Sender {
    shared: Arc<Shared>,
    shard: u16,
    link: u64,
}

impl LocalSender for Sender {
    fn send(&self, frames: Bytes) -> bool {
        let message = WorkerMessage::Local { link: self.link, frames };
        match self.shared.mailboxes[usize::from(self.shard)].send(message) {
            Ok(()) => true,
            Err(SendError::Closed(_)) => false,
            Err(SendError::Full(message)) => {
                // The shard's thread answers Overloaded to each frame; it needs the frames for their ids only.
                let WorkerMessage::Local { link, frames } = message else { unreachable!("the letter sent above") };
                self.shared.send_to(
                    self.shard,
                    WorkerMessage::LocalRefused { link, ids: crate::worker::inbound::request_ids(&frames) },
                );
                true
            }
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.shared.send_to(self.shard, WorkerMessage::LocalClose { link: self.link });
    }
}
