//! Three nodes of one shard with N = 3 and R = W = 2, joined by memory buffers in virtual time.
//!
//! In each step every node takes one turn: it handles the frames that were sent to it in the step before.

use crate::allocator::allocations;
use bytes::BytesMut;
use meshwork_core::{
    clock::MeshTime,
    config::ShardConfig,
    features::FeatureSet,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId, ShardId},
    input::{Caller, PeerShard, ShardInput},
    namespace::NamespaceTable,
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    ring::{Layout, LayoutMember, Ring},
    shard::Shard,
    time::{Mono, Now, Wall},
    value::Hlc,
    view::{MemberView, View},
    wire::{FrameType, PeerMessage, ReplicaState, Reply, Request, Status, frame::Decoder},
};
use std::{sync::Arc, time::Duration};

pub(crate) const NODES: usize = 3;
const CLUSTER: ClusterId = ClusterId(1);
const PARTITIONS: u16 = 1_024;
const STEP: Duration = Duration::from_micros(100);
const START: Wall = Wall(1_800_000_000_000);
/// A node that has just started decides more carefully.
const SETTLED: Duration = Duration::from_secs(6);

/// Sums over the counted requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) requests: u64,
    pub(crate) allocations: u64,
    /// The frames between nodes, and their bytes.
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    /// The steps between a request's arrival and its reply.
    pub(crate) hops: u64,
}

/// Encoded frames, each with its end and its sender: a connection or a node.
#[derive(Default)]
struct Frames {
    bytes: BytesMut,
    ends: Vec<(usize, usize)>,
}

impl Frames {
    fn push(&mut self, from: usize, encode: impl FnOnce(&mut BytesMut)) {
        encode(&mut self.bytes);
        self.ends.push((self.bytes.len(), from));
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

/// The outputs of all nodes.
#[derive(Default)]
struct Network {
    /// The node that takes its turn.
    node: usize,
    step: u64,
    to_nodes: [Frames; NODES],
    reply: BytesMut,
    /// The open requests of each connection.
    waiting: Vec<u32>,
    counts: Counts,
}

impl ShardOutbox for Network {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        let frames = &mut self.to_nodes[usize::try_from(to.node.0).expect("one of NODES")];
        let before = frames.bytes.len();
        frames.push(self.node, |bytes| message.encode(bytes));
        self.counts.frames += 1;
        self.counts.bytes += (frames.bytes.len() - before) as u64;
    }

    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        assert!(reply.status == Status::Ok && !reply.worth.sloppy, "a request has failed: {reply:?}");
        self.reply.clear();
        reply.encode(&mut self.reply);
        self.waiting[usize::try_from(caller.link).expect("a connection")] -= 1;
        self.counts.requests += 1;
        self.counts.hops += self.step - caller.id;
    }

    fn report(&mut self, _: ShardReport) {}

    fn store(&mut self, _: &StoreWrite<'_>) {}
}

/// See the module.
pub(crate) struct Mesh {
    shards: Vec<Shard>,
    hasher: KeyHasher,
    mono: Mono,
    network: Network,
    /// The frames of the current step.
    arrived: [Frames; NODES],
    is_counting: bool,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u128)
}

impl Mesh {
    pub(crate) fn new(connections: usize) -> Self {
        let member = |node| LayoutMember { node, token_id: node, zone: "z".to_owned(), weight: 100 };
        let members = (0..NODES).map(node_id).map(member).collect();
        let ring = Arc::new(Ring::derive(&Layout { epoch: 1, n: 3, partitions: PARTITIONS, members }));
        let (mut network, now) = (Network { waiting: vec![0; connections], ..Network::default() }, now_at(Mono(0)));
        let start = |node: usize| {
            let mut shard = Shard::new(ShardConfig {
                node: node_id(node),
                shard: ShardId(0),
                shards: 1,
                cluster: CLUSTER,
                partitions: PARTITIONS,
                actor: ActorId(u64::MAX / 7 * (node as u64 + 1)),
                memory: 256 << 20,
                clock_floor: Hlc::default(),
                disk: false,
                kept: None,
                seed: node as u64,
            });
            shard.start_predictions();
            let member = |node| MemberView { node, shards: 1, up: true, near: true, features: FeatureSet::all() };
            let view = View {
                ring: Some(Arc::clone(&ring)),
                members: ring.members().iter().copied().map(member).collect(),
                agreed: true,
                state: ReplicaState::Ready,
                on: FeatureSet::all(),
                time: Some(MeshTime::of(now)),
                ..View::empty(node_id(node), Arc::new(NamespaceTable::with_default(3)))
            };
            shard.handle(now, ShardInput::View(Arc::new(view)), &mut network);
            shard
        };
        let (shards, hasher) = ((0..NODES).map(start).collect(), KeyHasher::new(CLUSTER));
        Self { shards, hasher, mono: Mono(0) + SETTLED, network, arrived: Default::default(), is_counting: false }
    }

    pub(crate) fn namespace() -> NamespaceId {
        NamespaceId::of("default")
    }

    pub(crate) fn wall(&self) -> Wall {
        now_at(self.mono).wall
    }

    /// Sends a request to a node. Its id becomes the step in which it arrives.
    pub(crate) fn ask(&mut self, node: usize, connection: usize, request: &Request<'_>) {
        let request = Request { id: self.network.step + 1, ..*request };
        self.network.to_nodes[node].push(connection, |bytes| request.encode(bytes));
        self.network.waiting[connection] += 1;
    }

    pub(crate) fn is_waiting(&self, connection: usize) -> bool {
        self.network.waiting[connection] > 0
    }

    /// Whether a frame is on its way.
    pub(crate) fn is_busy(&self) -> bool {
        self.network.to_nodes.iter().any(|frames| !frames.ends.is_empty())
    }

    pub(crate) fn start_counting(&mut self) {
        (self.network.counts, self.is_counting) = (Counts::default(), true);
    }

    pub(crate) fn counts(&self) -> Counts {
        self.network.counts
    }

    pub(crate) fn step(&mut self) {
        (self.mono, self.network.step) = (self.mono + STEP, self.network.step + 1);
        self.arrived.iter_mut().for_each(Frames::clear);
        std::mem::swap(&mut self.arrived, &mut self.network.to_nodes);
        if self.is_counting { measured(self) } else { self.take_turns() }
    }

    #[inline(never)]
    fn take_turns(&mut self) {
        let (now, out) = (now_at(self.mono), &mut self.network);
        for (node, (shard, frames)) in self.shards.iter_mut().zip(&self.arrived).enumerate() {
            out.node = node;
            let mut start = 0;
            for (end, from) in frames.ends.iter().copied() {
                let (frame_type, id, mut decoder) = Decoder::start(&frames.bytes[start..end]).expect("our own frame");
                start = end;
                let input = if frame_type == FrameType::Request {
                    let request = Request::decode(id, &mut decoder).expect("our own request");
                    let (caller, hash) = (Caller { link: from as u64, id }, request.hash(&self.hasher));
                    ShardInput::Client { caller, hash, request }
                } else {
                    let message = PeerMessage::decode(frame_type, id, &mut decoder).ok().flatten();
                    let from = PeerShard { node: node_id(from), shard: 0 };
                    ShardInput::Peer { from, message: message.expect("our own message") }
                };
                shard.handle_in_batch(now, input, out);
            }
            shard.end_batch(out);
            if shard.poll_timeout().is_some_and(|due| due <= now.mono) {
                shard.handle_timeout(now, out);
            }
        }
    }
}

/// Callgrind counts only within this function.
#[inline(never)]
fn measured(mesh: &mut Mesh) {
    let before = allocations();
    mesh.take_turns();
    mesh.network.counts.allocations += allocations() - before;
}

fn now_at(mono: Mono) -> Now {
    Now { mono, wall: Wall(START.0 + mono.millis()) }
}
