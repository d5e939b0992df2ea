//! Equal nodes with N = 3 and R = W = 2, joined by memory buffers in virtual time.
//!
//! In each step every node takes one turn: it handles the frames that were sent to it in the step before, and then
//! the commands of its connections. Its shards share that turn, so messages between threads are not counted.

use crate::{allocator::allocations, shape::Shape};
use bytes::BytesMut;
use meshwork_core::{
    clock::MeshTime,
    config::ShardConfig,
    features::FeatureSet,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId, ShardId},
    input::{Caller, PeerShard, ShardInput},
    namespace::NamespaceTable,
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    retry,
    ring::{Layout, LayoutMember, Ring},
    shard::Shard,
    time::{Mono, Now, Wall},
    value::Hlc,
    view::{MemberView, View},
    wire::batch::{BatchReader, BatchWriter},
    wire::port::{PortBatch, ReplySink},
    wire::{
        Consistency, FrameType, Op, PeerMessage, ReadPurpose, ReplicaState, Reply, Request, RequestOptions, Status,
        frame::Decoder,
    },
};
use meshwork_gateway::{OfflineConnection, OfflinePort};
use std::{rc::Rc, sync::Arc, time::Duration};

const CLUSTER: ClusterId = ClusterId(1);
const PARTITIONS: u16 = 1_024;
const STEP: Duration = Duration::from_micros(100);
const START: Wall = Wall(1_800_000_000_000);
/// The timeouts of the port's requests, in milliseconds.
const READ_MS: u32 = 300;
const WRITE_MS: u32 = 550;
/// A node that has just started decides more carefully.
const SETTLED: Duration = Duration::from_secs(6);
/// The bytes of frames in one packet of 1,500, after the headers of IP, UDP and QUIC.
const PACKET_BYTES: usize = 1_400;

/// Sums over the counted requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) requests: u64,
    pub(crate) allocations: u64,
    /// The messages between nodes, the frames that hold them, and the bytes of those.
    pub(crate) messages: u64,
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    /// The frames of one turn for one shard of a peer share packets. QUIC's acknowledgements would add more.
    pub(crate) packets: u64,
    /// The steps between a request's arrival and its reply.
    pub(crate) hops: u64,
}

/// Encoded frames, each with its end and its sender.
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

/// Pending output for one shard of a peer.
#[derive(Default)]
struct Link {
    batch: BatchWriter,
    frame_bytes: usize,
}

/// The outputs of all nodes. A shard talks only to shards of its own number, because all nodes are equal.
#[derive(Default)]
struct Network {
    /// The shards of a node.
    shards: usize,
    /// The node that takes its turn, and its shard that runs.
    node: usize,
    shard: usize,
    step: u64,
    /// `to_shards` and `links` are indexed by node, then by shard.
    to_shards: Vec<Frames>,
    links: Vec<Link>,
    /// The links that were used in this turn.
    used: Vec<usize>,
    ports: Vec<Rc<dyn ReplySink>>,
    counts: Counts,
}

impl Network {
    fn push_frame(&mut self, to: usize, encode: impl FnOnce(&mut BytesMut, &mut BatchWriter)) {
        let (frames, link) = (&mut self.to_shards[to], &mut self.links[to]);
        let before = frames.bytes.len();
        frames.push(self.node, |bytes| encode(bytes, &mut link.batch));
        link.frame_bytes += frames.bytes.len() - before;
        self.counts.frames += 1;
    }

    fn finish_batch(&mut self, to: usize) {
        if !self.links[to].batch.is_empty() {
            self.push_frame(to, |bytes, batch| batch.finish(bytes));
        }
    }

    fn end_turn(&mut self) {
        while let Some(to) = self.used.pop() {
            self.finish_batch(to);
            let bytes = std::mem::take(&mut self.links[to].frame_bytes);
            self.counts.bytes += bytes as u64;
            self.counts.packets += bytes.div_ceil(PACKET_BYTES) as u64;
        }
    }
}

impl ShardOutbox for Network {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        assert_eq!(usize::from(to.shard), self.shard);
        let to = usize::try_from(to.node.0).expect("a node of the shape") * self.shards + self.shard;
        let Link { batch, frame_bytes } = &mut self.links[to];
        if batch.is_empty() && *frame_bytes == 0 {
            self.used.push(to);
        }
        self.counts.messages += 1;
        if !batch.push(message) {
            self.finish_batch(to);
            self.push_frame(to, |bytes, _| message.encode(bytes));
        } else if batch.is_full() {
            self.finish_batch(to);
        }
    }

    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        assert!(reply.status == Status::Ok && !reply.worth.sloppy, "a request has failed: {reply:?}");
        self.ports[self.node].reply(reply);
        self.counts.requests += 1;
        self.counts.hops += self.step - caller.link;
    }

    fn report(&mut self, _: ShardReport) {}

    fn store(&mut self, _: &StoreWrite<'_>) {}
}

/// Hands each command of a connection to the shard of its key, as the node's port does.
struct Batch<'a> {
    shards: &'a mut [Shard],
    hasher: &'a KeyHasher,
    namespace: NamespaceId,
    now: Now,
    out: &'a mut Network,
}

impl PortBatch for Batch<'_> {
    fn submit(&mut self, _: usize, id: u64, key: &[u8], op: Op<'_>, purpose: ReadPurpose) -> bool {
        let Self { namespace, now, .. } = *self;
        let deadline = op.writes().then(|| retry::deadline(now.wall, Duration::from_millis(WRITE_MS.into())));
        let options = RequestOptions { deadline, purpose, embedded: true, ..RequestOptions::default() };
        let (deadline_ms, consistency) = (if op.writes() { WRITE_MS } else { READ_MS }, Consistency::default());
        let request = Request { id, deadline_ms, sent: 0, consistency, namespace, key, op, vote: None, options };
        // The reply finds the step of its request in the link.
        let caller = Caller { link: self.out.step, id };
        let hash = self.hasher.hash(namespace, key);
        self.out.shard = usize::from(hash.partition(PARTITIONS).0) % self.shards.len();
        self.shards[self.out.shard].handle_request(now, caller, hash, &request, self.out);
        true
    }
}

/// See the module.
pub(crate) struct Mesh {
    /// The shards of each node.
    nodes: Vec<Vec<Shard>>,
    ports: Vec<OfflinePort>,
    /// They take turns among the nodes.
    connections: Vec<OfflineConnection>,
    hasher: KeyHasher,
    namespace: NamespaceId,
    mono: Mono,
    network: Network,
    /// The frames of the current step, as in `Network::to_shards`.
    arrived: Vec<Frames>,
    is_counting: bool,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u128)
}

fn defaults<T: Default>(count: usize) -> Vec<T> {
    std::iter::repeat_with(T::default).take(count).collect()
}

impl Mesh {
    pub(crate) fn new(shape: Shape, connections: usize) -> Self {
        let member = |node| LayoutMember { node, token_id: node, zone: "z".to_owned(), weight: 100 };
        let members = (0..shape.nodes).map(node_id).map(member).collect();
        let ring = Arc::new(Ring::derive(&Layout { epoch: 1, n: 3, partitions: PARTITIONS, members }));
        let (ports, now) = (defaults::<OfflinePort>(shape.nodes), now_at(Mono(0)));
        let mut network = Network {
            shards: shape.shards.into(),
            to_shards: defaults(shape.all_shards()),
            links: defaults(shape.all_shards()),
            ports: ports.iter().map(OfflinePort::sink).collect(),
            ..Network::default()
        };
        let mut start = |node: usize, number: u16| {
            (network.node, network.shard) = (node, number.into());
            let place = (node * network.shards + network.shard) as u64;
            let mut shard = Shard::new(ShardConfig {
                node: node_id(node),
                shard: ShardId(number),
                shards: shape.shards,
                cluster: CLUSTER,
                partitions: PARTITIONS,
                actor: ActorId((u64::MAX / 7).wrapping_mul(place + 1)),
                memory: 256 << 20,
                clock_floor: Hlc::default(),
                disk: false,
                kept: None,
                seed: place,
            });
            shard.start_predictions();
            let member = |node| MemberView {
                node,
                shards: shape.shards,
                up: true,
                passed_over: false,
                near: true,
                features: FeatureSet::all(),
            };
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
        Self {
            nodes: (0..shape.nodes).map(|node| (0..shape.shards).map(|shard| start(node, shard)).collect()).collect(),
            ports,
            connections: defaults(connections),
            hasher: KeyHasher::new(CLUSTER),
            namespace: NamespaceId::of("default"),
            mono: Mono(0) + SETTLED,
            network,
            arrived: defaults(shape.all_shards()),
            is_counting: false,
        }
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Sends a command over a connection, whose client has read all replies.
    pub(crate) fn send(&mut self, connection: usize, command: &[u8]) {
        self.connections[connection].out.clear();
        self.connections[connection].received.extend_from_slice(command);
    }

    pub(crate) fn is_waiting(&self, connection: usize) -> bool {
        self.connections[connection].is_busy()
    }

    /// Whether a command or a frame is on its way.
    pub(crate) fn is_busy(&self) -> bool {
        self.connections.iter().any(OfflineConnection::is_busy)
            || self.network.to_shards.iter().any(|frames| !frames.ends.is_empty())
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
        std::mem::swap(&mut self.arrived, &mut self.network.to_shards);
        if self.is_counting { measured(self) } else { self.take_turns() }
    }

    #[inline(never)]
    fn take_turns(&mut self) {
        let (now, out, nodes) = (now_at(self.mono), &mut self.network, self.nodes.len());
        for (node, (shards, arrived)) in self.nodes.iter_mut().zip(self.arrived.chunks(out.shards)).enumerate() {
            out.node = node;
            for (number, (shard, frames)) in shards.iter_mut().zip(arrived).enumerate() {
                out.shard = number;
                deliver(frames, shard, now, out);
            }
            let mut batch = Batch { shards, hasher: &self.hasher, namespace: self.namespace, now, out };
            for connection in self.connections.iter_mut().skip(node).step_by(nodes) {
                connection.advance(&self.ports[node], &mut batch);
            }
            for (number, shard) in shards.iter_mut().enumerate() {
                out.shard = number;
                shard.end_batch(out);
                if shard.poll_timeout().is_some_and(|due| due <= now.mono) {
                    shard.handle_timeout(now, out);
                }
            }
            out.end_turn();
        }
    }
}

fn deliver(frames: &Frames, shard: &mut Shard, now: Now, out: &mut Network) {
    let (mut start, number) = (0, u16::try_from(out.shard).expect("a shard of the shape"));
    for (end, from) in frames.ends.iter().copied() {
        let (frame_type, id, mut decoder) = Decoder::start(&frames.bytes[start..end]).expect("our own frame");
        start = end;
        let peer = PeerShard { node: node_id(from), shard: number };
        if frame_type == FrameType::Batch {
            let mut batch = BatchReader::new(&mut decoder).expect("our own batch");
            while !batch.is_empty() {
                shard.handle_message(now, peer, &batch.read().expect("our own message"), out);
            }
        } else {
            let message = PeerMessage::decode(frame_type, id, &mut decoder).ok().flatten();
            shard.handle_message(now, peer, &message.expect("our own message"), out);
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
