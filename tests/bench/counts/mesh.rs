//! Three nodes of one shard with N = 3 and R = W = 2, joined by memory buffers in virtual time.
//!
//! In each step every node takes one turn: it handles the frames that were sent to it in the step before, and then
//! the commands of its connections.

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

const NODES: usize = 3;
const CLUSTER: ClusterId = ClusterId(1);
const PARTITIONS: u16 = 1_024;
const STEP: Duration = Duration::from_micros(100);
const START: Wall = Wall(1_800_000_000_000);
/// The timeouts of the port's requests, in milliseconds.
const READ_MS: u32 = 300;
const WRITE_MS: u32 = 550;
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

/// The outputs of all nodes.
#[derive(Default)]
struct Network {
    /// The node that takes its turn.
    node: usize,
    step: u64,
    to_nodes: [Frames; NODES],
    /// The messages of this turn for each node.
    batches: [BatchWriter; NODES],
    ports: Vec<Rc<dyn ReplySink>>,
    counts: Counts,
}

impl Network {
    fn push_frame(&mut self, to: usize, encode: impl FnOnce(&mut BytesMut, &mut BatchWriter)) {
        let (frames, batch) = (&mut self.to_nodes[to], &mut self.batches[to]);
        let before = frames.bytes.len();
        frames.push(self.node, |bytes| encode(bytes, batch));
        self.counts.frames += 1;
        self.counts.bytes += (frames.bytes.len() - before) as u64;
    }

    fn finish_batch(&mut self, to: usize) {
        if !self.batches[to].is_empty() {
            self.push_frame(to, |bytes, batch| batch.finish(bytes));
        }
    }
}

impl ShardOutbox for Network {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        let to = usize::try_from(to.node.0).expect("one of NODES");
        if !self.batches[to].push(message) {
            self.finish_batch(to);
            self.push_frame(to, |bytes, _| message.encode(bytes));
        } else if self.batches[to].is_full() {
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

/// Hands the commands of a connection to its shard, as the node's port does.
struct Batch<'a> {
    shard: &'a mut Shard,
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
        self.shard.handle_request(now, caller, self.hasher.hash(namespace, key), &request, self.out);
        true
    }
}

/// See the module.
pub(crate) struct Mesh {
    shards: Vec<Shard>,
    ports: [OfflinePort; NODES],
    /// They take turns among the nodes.
    connections: Vec<OfflineConnection>,
    hasher: KeyHasher,
    namespace: NamespaceId,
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
        let (ports, now) = (<[OfflinePort; NODES]>::default(), now_at(Mono(0)));
        let mut network = Network { ports: ports.iter().map(OfflinePort::sink).collect(), ..Network::default() };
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
            let member = |node| MemberView {
                node,
                shards: 1,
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
            shards: (0..NODES).map(start).collect(),
            ports,
            connections: (0..connections).map(|_| OfflineConnection::default()).collect(),
            hasher: KeyHasher::new(CLUSTER),
            namespace: NamespaceId::of("default"),
            mono: Mono(0) + SETTLED,
            network,
            arrived: Default::default(),
            is_counting: false,
        }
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
            || self.network.to_nodes.iter().any(|frames| !frames.ends.is_empty())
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
                let peer = PeerShard { node: node_id(from), shard: 0 };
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
            let mut batch = Batch { shard, hasher: &self.hasher, namespace: self.namespace, now, out };
            for connection in self.connections.iter_mut().skip(node).step_by(NODES) {
                connection.advance(&self.ports[node], &mut batch);
            }
            shard.end_batch(out);
            if shard.poll_timeout().is_some_and(|due| due <= now.mono) {
                shard.handle_timeout(now, out);
            }
            (0..NODES).for_each(|to| out.finish_batch(to));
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
