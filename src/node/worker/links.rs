//! The table of one thread's links: their peers, queue state and requests in flight.
//!
//! A link's id holds its shard, its slot and the slot's generation. So a reply for a closed link never reaches the
//! slot's next link. If two nodes dial each other at once, several links to one peer shard exist, and the oldest is
//! used. Callers in this process have ids too, but no slots.

use crate::worker::coalescer::LinkPace;
use crate::worker::dials::DialTarget;
use crate::worker::reply_share::ReplyShare;
use crate::worker::request_age::RequestAge;
use bytes::BytesMut;
use meshwork_core::{
    id::NodeId,
    input::PeerShard,
    limits::WRITE_TIMEOUT,
    time::Mono,
    value::Hlc,
    wire::{batch::BatchWriter, local::OnFrames},
};
use meshwork_transport::{Link, Role};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::SocketAddr,
    time::Duration,
};

/// A link's id. It is unique within its node for longer than any request lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LinkId(pub(crate) u64);

const LOCAL: u64 = 1 << 55;
/// With `LOCAL`, which leaves the bits of the generation free.
const PORT: u64 = LOCAL | 1 << 54;
const GENERATION_MASK: u64 = (1 << 23) - 1;

impl LinkId {
    /// The id for requests that the node makes itself.
    pub(crate) const INTERNAL: Self = Self(u64::MAX);

    /// A caller in this process.
    pub(crate) fn local(shard: u16, number: u32) -> Self {
        Self(u64::from(shard) << 56 | LOCAL | u64::from(number))
    }

    /// A port on the thread of this shard. It is also local.
    pub(crate) fn port(shard: u16, number: u32) -> Self {
        Self(u64::from(shard) << 56 | PORT | u64::from(number))
    }

    #[inline]
    pub(crate) fn is_port(self) -> bool {
        self.0 & PORT == PORT
    }

    fn slot(shard: u16, generation: u64, slot: u32) -> Self {
        Self(u64::from(shard) << 56 | (generation & GENERATION_MASK) << 32 | u64::from(slot))
    }

    /// The shard whose thread owns the link.
    #[inline]
    pub(crate) fn shard(self) -> u16 {
        u16::try_from(self.0 >> 56).expect("eight bits remain")
    }

    #[inline]
    pub(crate) fn is_local(self) -> bool {
        self.0 & LOCAL != 0
    }

    #[inline]
    fn index(self) -> usize {
        usize::try_from(self.0 & u64::from(u32::MAX)).expect("32 bits fit")
    }
}

/// The role of a link's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkKind {
    /// A client. With `admin` it may also change the cluster.
    Client { admin: bool },
    /// A member's shard.
    Node { peer: PeerShard, incarnation: Hlc },
}

/// One link.
#[derive(Debug)]
pub(crate) struct LinkEntry {
    pub(crate) name: LinkId,
    pub(crate) link: Link,
    pub(crate) kind: LinkKind,
    /// Estimates how long its requests were in transit.
    pub(crate) request_age: RequestAge,
    /// Requests that came in on it and are not answered.
    pub(crate) in_flight: usize,
    /// Written to since the last flush.
    pub(crate) touched: bool,
    pub(crate) pace: LinkPace,
    pub(crate) reply_share: ReplyShare,
    /// Messages that are not in the link's queue yet; `None` for a client that sends no batches.
    pub(crate) batch: Option<BatchWriter>,
    /// Bytes that it may still queue. The first write of each batch recomputes this.
    pub(crate) queue_allowance: usize,
    /// Bytes queued for it, as counted in the thread's budget.
    pub(crate) queued: usize,
    /// Bytes that the connection had taken at the last tick. `stuck` counts the ticks since it last took queued bytes.
    pub(crate) taken: u64,
    pub(crate) stuck: u32,
    /// Bytes that had arrived at the last tick.
    pub(crate) received: u64,
    /// The node at the other side sent `StopNotice::Drained`.
    pub(crate) peer_drained: bool,
    /// Until this time, a request between the two nodes may be waiting for a lost reply. A reply is lost when this
    /// link's queue is full, or when another link between the nodes breaks.
    pub(crate) replies_lost_until: Mono,
}

impl LinkEntry {
    /// Moves the open batch into the link's queue.
    #[inline]
    pub(crate) fn finish_batch(&mut self) {
        if let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_empty())
            && self.link.frame(|buffer| batch.finish(buffer)).is_err()
        {
            // The link has closed.
            batch.clear();
        }
    }

    /// Sends all that is queued.
    #[inline]
    pub(crate) fn flush(&mut self) {
        self.finish_batch();
        self.link.flush();
    }

    /// A reply between the two nodes may have been lost. See `Shard::on_peer_drained` for the period.
    pub(crate) fn on_reply_lost(&mut self, now: Mono) {
        self.replies_lost_until = now + WRITE_TIMEOUT;
    }
}

/// See `LinkPace::node_tag`. Where nodes share a certificate, their addresses tell them apart.
fn node_tag(link: &Link) -> Option<u64> {
    let peer = Some(link.peer()).filter(|peer| peer.role == Role::Node)?;
    let address = (peer.name == "*").then(|| link.remote_address().ip());
    Some(BuildHasherDefault::<DefaultHasher>::new().hash_one((&peer.name, address)))
}

/// A caller in this process.
pub(crate) struct LocalCaller {
    pub(crate) name: LinkId,
    pub(crate) on_frames: OnFrames,
    /// Replies of this batch.
    pub(crate) replies: BytesMut,
    pub(crate) in_flight: usize,
}

#[derive(Debug)]
struct Slot {
    generation: u64,
    entry: Option<LinkEntry>,
}

/// All links of one thread.
pub(crate) struct Links {
    shard: u16,
    slots: Vec<Slot>,
    free: Vec<u32>,
    peers: BTreeMap<PeerShard, Vec<LinkId>>,
    /// There are few, so a linear search is enough.
    pub(crate) locals: Vec<LocalCaller>,
}

impl Links {
    pub(crate) fn new(shard: u16) -> Self {
        Self { shard, slots: Vec::new(), free: Vec::new(), peers: BTreeMap::new(), locals: Vec::new() }
    }

    pub(crate) fn insert(&mut self, link: Link, kind: LinkKind) -> LinkId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, entry: None });
            u32::try_from(self.slots.len() - 1).expect("connections are bounded far below 2^32")
        });
        let place = &mut self.slots[slot as usize];
        place.generation += 1;
        let name = LinkId::slot(self.shard, place.generation, slot);
        let mut pace = LinkPace::default();
        pace.node_tag = node_tag(&link);
        place.entry = Some(LinkEntry {
            name,
            link,
            kind,
            request_age: RequestAge::default(),
            in_flight: 0,
            touched: false,
            pace,
            batch: None,
            queue_allowance: 0,
            queued: 0,
            taken: 0,
            stuck: 0,
            received: 0,
            peer_drained: false,
            reply_share: ReplyShare::default(),
            replies_lost_until: Mono::default(),
        });
        if let LinkKind::Node { peer, .. } = kind {
            self.peers.entry(peer).or_default().push(name);
        }
        name
    }

    pub(crate) fn remove(&mut self, name: LinkId) -> Option<LinkEntry> {
        self.get(name)?;
        let entry = self.slots[name.index()].entry.take()?;
        self.free.push(u32::try_from(name.index()).expect("slots are named by 32 bits"));
        if let LinkKind::Node { peer, .. } = entry.kind
            && let Some(names) = self.peers.get_mut(&peer)
        {
            names.retain(|other| *other != name);
            if names.is_empty() {
                self.peers.remove(&peer);
            }
        }
        Some(entry)
    }

    #[inline]
    pub(crate) fn get(&mut self, name: LinkId) -> Option<&mut LinkEntry> {
        self.slots.get_mut(name.index())?.entry.as_mut().filter(|entry| entry.name == name)
    }

    /// The link to use for a peer's shard.
    #[inline]
    pub(crate) fn of_peer(&self, peer: PeerShard) -> Option<LinkId> {
        self.peers.get(&peer).and_then(|names| names.first().copied())
    }

    /// Whether any link to this node is left.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.peers.keys().any(|peer| peer.node == node)
    }

    /// Whether there is a link to a node at this address.
    pub(crate) fn has_node_at(&self, address: SocketAddr) -> bool {
        self.iter().any(|entry| matches!(entry.kind, LinkKind::Node { .. }) && entry.link.remote_address() == address)
    }

    /// Links to `node`, with the incarnation of each.
    pub(crate) fn of_node(&self, node: NodeId) -> impl Iterator<Item = (&LinkEntry, Hlc)> {
        self.iter().filter_map(move |entry| match entry.kind {
            LinkKind::Node { peer, incarnation } if peer.node == node => Some((entry, incarnation)),
            LinkKind::Node { .. } | LinkKind::Client { .. } => None,
        })
    }

    /// The round trip of each link to another node. The link remembers it.
    pub(crate) fn update_round_trips(&mut self) -> Vec<(NodeId, Duration)> {
        let trip = |entry: &mut LinkEntry| match entry.kind {
            LinkKind::Node { peer, .. } => {
                entry.pace.round_trip = entry.link.rtt();
                Some((peer.node, entry.pace.round_trip))
            }
            LinkKind::Client { .. } => None,
        };
        self.iter_mut().filter_map(trip).collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LinkEntry> {
        self.slots.iter().filter_map(|slot| slot.entry.as_ref())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut LinkEntry> {
        self.slots.iter_mut().filter_map(|slot| slot.entry.as_mut())
    }

    #[inline]
    pub(crate) fn local(&mut self, name: LinkId) -> Option<&mut LocalCaller> {
        self.locals.iter_mut().find(|local| local.name == name)
    }

    /// Requests of this thread's links that are not answered.
    pub(crate) fn in_flight(&self) -> usize {
        self.iter().map(|entry| entry.in_flight).sum::<usize>()
            + self.locals.iter().map(|local| local.in_flight).sum::<usize>()
    }
}

/// Nodes that closed their links in a graceful stop. Failing to reach them causes no warning until they return.
#[derive(Debug, Default)]
pub(crate) struct StoppedNodes(BTreeMap<NodeId, SocketAddr>);

impl StoppedNodes {
    /// The set is cleared at this size. The ids of nodes that never return would stay otherwise.
    const MOST: usize = 1024;

    pub(crate) fn remember(&mut self, node: NodeId, address: SocketAddr) {
        if self.0.len() >= Self::MOST {
            self.0.clear();
        }
        self.0.insert(node, address);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// Whether `target` at `address` is one of these nodes.
    pub(crate) fn is(&self, target: DialTarget, address: SocketAddr) -> bool {
        match target {
            DialTarget::Peer(peer) => self.has(peer.node),
            DialTarget::Anyone(_) => self.0.values().any(|stopped| *stopped == address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_its_thread_and_whether_it_is_in_this_process() {
        let local = LinkId::local(63, u32::MAX);
        assert_eq!((local.shard(), local.is_local()), (63, true));
        let remote = LinkId::slot(63, u64::MAX, 7);
        assert_eq!((remote.shard(), remote.is_local(), remote.index()), (63, false, 7));
        assert_ne!(LinkId::slot(1, 2, 3), LinkId::slot(1, 3, 3), "generations differ");
        assert!(LinkId::INTERNAL.shard() >= 64, "no thread has that number");
    }
}
