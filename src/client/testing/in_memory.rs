//! A mesh in memory, for the unit tests of programs: three nodes that run the shipped protocol, without links, disks or
//! threads.
//!
//! Each node is one shard of the core. A message between nodes is delivered before the client's request returns, so all
//! answers come at once and in the same order. The mesh follows tokio's clock, and a test can add to it.
//!
//! The nodes never fail; `faults` makes calls fail instead.

use crate::Error;
use crate::engine::inline::local_request;
use crate::engine::router::Links;
use crate::engine::shared::Shared;
use crate::mesh_clock::MeshClock;
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    clock::MeshTime,
    config::ShardConfig,
    features::FeatureSet,
    id::{ActorId, ClusterId, KeyHash, KeyHasher, NamespaceId, NodeId, ShardId},
    input::{Caller, PeerShard, ShardInput},
    limits::KEY_BYTES_MAX,
    namespace::{Namespace, NamespaceTable},
    outbox::{ShardOutbox, ShardReport, StoreWrite},
    ring::{Layout, LayoutMember, Ring},
    shard::Shard,
    time::{Mono, Now, Wall},
    value::{Entry, Hlc, Version},
    view::{MemberView, View},
    wire::{
        Condition, Consistency, FrameType, Op, QuorumInfo, Reply, Request, Status,
        control::{self, ClientControl, ControlReply},
        frame::Decoder,
        hello::{NodeLocation, Routing},
        local::{self, LocalLink, LocalSender, OnFrames},
        peer::{PeerMessage, ReplicaState},
        watch::{Changed, Changes, Position, Watch},
    },
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::Instant;

/// Nodes, and copies of a key.
const NODES: u8 = 3;
const CLUSTER: ClusterId = ClusterId(1);
const PARTITIONS: u16 = 16;
/// Hard limit of each node, bytes.
const MEMORY: u64 = 64 << 20;
const EPOCH: u64 = 1;

/// The nodes, as one that runs in the client's process.
pub(crate) struct Nodes(Arc<Mutex<State>>);

/// A client of the nodes, and its estimate of their time.
type Client = (Weak<Shared>, Arc<MeshClock>);

struct State {
    shards: Vec<Shard>,
    ring: Arc<Ring>,
    namespaces: NamespaceTable,
    hasher: KeyHasher,
    started: Instant,
    /// The wall time at the start, in milliseconds.
    wall: u64,
    /// Time that a test added.
    added: Duration,
    /// The newest reading: time never goes back.
    last: Mono,
    /// Messages in flight between nodes: sender, receiver and frame.
    messages: VecDeque<(usize, usize, Bytes)>,
    /// The reply to the current request.
    reply: Option<Bytes>,
    /// The next write is applied, and its answer lost.
    loses_reply: bool,
    /// The next calls fail with these errors, without being sent.
    refusals: VecDeque<Error>,
    /// If set, all calls fail with this error.
    outage: Option<Error>,
    clients: Vec<Client>,
    requests: u64,
    /// Writes so far, for clients that watch.
    changes: Vec<(NamespaceId, Changed)>,
}

/// Collects the messages and replies of a shard.
struct Effects<'a> {
    from: usize,
    messages: &'a mut VecDeque<(usize, usize, Bytes)>,
    reply: &'a mut Option<Bytes>,
}

impl ShardOutbox for Effects<'_> {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        self.messages.push_back((self.from, index(to.node), frame.freeze()));
    }

    fn reply(&mut self, _: Caller, reply: &Reply<'_>) {
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        *self.reply = Some(frame.freeze());
    }

    fn report(&mut self, _: ShardReport) {}

    fn store(&mut self, _: &StoreWrite<'_>) {}
}

fn node(index: usize) -> NodeId {
    NodeId(index as u128 + 1)
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("nodes are numbered from one")
}

fn layout(nodes: u8) -> Layout {
    let member = |index: u8| {
        let node = node(index.into());
        LayoutMember { node, token_id: node, zone: "memory".to_owned(), weight: 100 }
    };
    Layout { epoch: EPOCH, n: NODES, partitions: PARTITIONS, members: (0..nodes).map(member).collect() }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Nodes {
    pub(crate) fn start() -> Arc<Self> {
        let shard = |index: usize| {
            Shard::new(ShardConfig {
                node: node(index),
                shard: ShardId(0),
                shards: 1,
                cluster: CLUSTER,
                partitions: PARTITIONS,
                actor: ActorId(index as u64 + 1),
                memory: MEMORY,
                clock_floor: Hlc::default(),
                disk: false,
                kept: None,
                seed: index as u64 + 1,
            })
        };
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut state = State {
            shards: (0..usize::from(NODES)).map(shard).collect(),
            ring: Arc::new(Ring::derive(&layout(NODES))),
            namespaces: NamespaceTable::with_default(NODES),
            hasher: KeyHasher::new(CLUSTER),
            started: Instant::now(),
            wall: u64::try_from(since.as_millis()).unwrap_or_default(),
            added: Duration::ZERO,
            last: Mono::default(),
            messages: VecDeque::new(),
            reply: None,
            loses_reply: false,
            refusals: VecDeque::new(),
            outage: None,
            clients: Vec::new(),
            requests: 0,
            changes: Vec::new(),
        };
        state.publish();
        Arc::new(Self(Arc::new(Mutex::new(state))))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Adds a client, which then gets the mesh's time.
    pub(crate) fn serve(&self, client: &Arc<Shared>) {
        self.state().clients.push((Arc::downgrade(client), client.dialer.time.clone()));
    }

    /// The clients that are in use.
    pub(crate) fn clients(&self) -> Vec<Arc<Shared>> {
        self.state().clients.iter().filter_map(|(client, _)| client.upgrade()).collect()
    }

    /// Requests for keys that came so far.
    pub(crate) fn requests(&self) -> u64 {
        self.state().requests
    }

    /// Creates a namespace that a program uses.
    pub(crate) fn know(&self, name: &str) {
        let mut state = self.state();
        if state.namespaces.get(NamespaceId::of(name)).is_none() {
            // A name that no namespace can have is refused when it is used.
            drop(state.control(ClientControl::NamespaceCreate(Box::new(Namespace::new(name)))));
        }
    }

    /// The injected error for the current call, if there is one.
    pub(crate) fn refusal(&self) -> Option<Error> {
        let mut state = self.state();
        state.refusals.pop_front().or_else(|| state.outage.clone())
    }

    pub(crate) fn refuse_next(&self, error: Error) {
        self.state().refusals.push_back(error);
    }

    /// Makes all calls fail with this error. `None` ends the outage.
    pub(crate) fn set_outage(&self, error: Option<Error>) {
        self.state().outage = error;
    }

    pub(crate) fn lose_next_reply(&self) {
        self.state().loses_reply = true;
    }

    pub(crate) fn advance(&self, time: Duration) {
        let mut state = self.state();
        state.added += time;
        state.run_due();
        state.tell_time();
    }

    /// Forgets one value.
    pub(crate) fn evict(&self, namespace: NamespaceId, key: &[u8]) {
        let op = Op::Delete { condition: Condition::Always };
        self.state().ask(local_request(namespace, key, op, Consistency::default(), 1_000));
    }
}

impl State {
    fn now(&mut self) -> Now {
        let passed = u64::try_from((self.started.elapsed() + self.added).as_nanos()).unwrap_or(u64::MAX);
        self.last = self.last.max(Mono(passed));
        Now { mono: self.last, wall: Wall(self.wall + self.last.millis()) }
    }

    /// A client's clock follows this machine's, and would miss how a test moves the time.
    fn tell_time(&mut self) {
        let wall = self.now().wall;
        self.clients.iter().for_each(|(_, clock)| clock.set(wall));
    }

    /// Gives one node an input, and delivers all messages that follow.
    fn input(&mut self, index: usize, act: impl FnOnce(&mut Shard, Now, &mut Effects<'_>)) {
        let now = self.now();
        let Self { shards, messages, reply, .. } = self;
        act(&mut shards[index], now, &mut Effects { from: index, messages, reply });
        while let Some((from, to, frame)) = messages.pop_front() {
            let (frame_type, id, mut decoder) = Decoder::start(&frame).expect("a node's own frame");
            let message = PeerMessage::decode(frame_type, id, &mut decoder).expect("a node's own message");
            let message = message.expect("a message between shards");
            let from = PeerShard { node: node(from), shard: 0 };
            shards[to].handle(now, ShardInput::Peer { from, message }, &mut Effects { from: to, messages, reply });
        }
    }

    /// Runs the timers that are due, for expiry and anti-entropy.
    fn run_due(&mut self) {
        // Work that is cut into slices is due again at once; a test does not wait for all of it.
        for _ in 0..100 {
            let now = self.now().mono;
            let due = |shard: &Shard| shard.poll_timeout().is_some_and(|at| at <= now);
            let Some(index) = self.shards.iter().position(due) else { return };
            self.input(index, |shard, now, out| shard.handle_timeout(now, out));
        }
    }

    /// Publishes the current namespaces to all nodes.
    fn publish(&mut self) {
        let now = self.now();
        let time = MeshTime::of(Now { mono: Mono::default(), wall: Wall(self.wall) });
        let namespaces = Arc::new(self.namespaces.clone());
        for me in 0..self.shards.len() {
            let member = |other: &NodeId| MemberView {
                node: *other,
                shards: 1,
                up: true,
                passed_over: false,
                near: *other == node(me),
                features: FeatureSet::all(),
            };
            let mut view = View::empty(node(me), namespaces.clone());
            view.members = self.ring.members().iter().map(member).collect();
            view.ring = Some(self.ring.clone());
            (view.agreed, view.state, view.on, view.time) = (true, ReplicaState::Ready, FeatureSet::all(), Some(time));
            let view = Arc::new(view);
            self.input(me, |shard, _, out| shard.handle(now, ShardInput::View(view), out));
        }
    }

    /// The frame of the answer to a request.
    fn ask(&mut self, request: Request<'_>) -> Bytes {
        self.run_due();
        let id = request.id;
        let writes = request.writes();
        if writes {
            let deleted = matches!(request.op, Op::Delete { .. });
            self.changes.push((request.namespace, Changed { key: request.key.into(), version: None, deleted }));
        }
        let hash = request.hash(&self.hasher);
        self.reply = None;
        if request.key.len() <= KEY_BYTES_MAX {
            let caller = Caller { link: 0, id };
            self.input(0, |shard, now, out| shard.handle(now, ShardInput::Client { caller, hash, request }, out));
        }
        let lost = writes && std::mem::take(&mut self.loses_reply);
        match self.reply.take().filter(|_| !lost) {
            Some(reply) => reply,
            None => {
                let mut frame = BytesMut::new();
                Reply { maybe_applied: writes, ..Reply::status(id, Status::Unknown) }.encode(&mut frame);
                frame.freeze()
            }
        }
    }

    fn changes(&self, watch: &Watch) -> Changes {
        let (namespace, number) = (NamespaceId::of(&watch.namespace), self.changes.len());
        let at = Position { life: 1, number: number as u64 };
        let first = watch.after.map_or(number, |after| usize::try_from(after.number).unwrap_or(number));
        let is_it =
            |(of, changed): &&(NamespaceId, Changed)| *of == namespace && changed.key.starts_with(&watch.prefix);
        let changed = self.changes[first..].iter().filter(is_it).map(|(_, changed)| changed.clone()).collect();
        Changes { at, changed, ..Changes::default() }
    }

    fn control(&mut self, message: ClientControl) -> ControlReply {
        let now = self.now();
        // A timestamp above every version written so far.
        let mark = Hlc::at(now.wall + Duration::from_millis(1));
        let done = match message {
            ClientControl::Routing => return ControlReply::Routing(Some(Box::new(routing(now.wall)))),
            ClientControl::NamespaceList => {
                return ControlReply::Namespaces(
                    self.namespaces.iter().map(|(_, namespace)| namespace.clone()).collect(),
                );
            }
            ClientControl::NamespaceHolds { .. } => return ControlReply::Holds(true),
            ClientControl::Watch(watch) => return ControlReply::Changes(Box::new(self.changes(&watch))),
            ClientControl::NamespaceCreate(namespace) => {
                let stamp = Version { hlc: mark, actor: ActorId(1) };
                self.namespaces.create(*namespace, NODES, stamp).map(ControlReply::Created)
            }
            ClientControl::NamespaceChange { before, after } => {
                let stamp = Version { hlc: mark, actor: ActorId(1) };
                self.namespaces.change(&before, *after, NODES, stamp).map(ControlReply::Changed)
            }
            ClientControl::NamespaceFlush(name) => self.namespaces.flush(&name, mark).map(ControlReply::Emptied),
            ClientControl::NamespaceDelete(name) => self.namespaces.delete(&name, mark).map(ControlReply::Emptied),
            ClientControl::RegionList => return ControlReply::Regions(Vec::new()),
            _ => {
                let reason = "a mesh in memory has no nodes to ask about: use one made by `meshwork dev`".to_owned();
                return ControlReply::Refused { reason, denied: false };
            }
        };
        self.publish();
        done.unwrap_or_else(|error| ControlReply::Refused { reason: error.to_string(), denied: false })
    }

    /// Appends the reply to a client's frame. Returns `false` if the frame is malformed.
    fn answer(&mut self, frame: &[u8], out: &mut BytesMut) -> bool {
        let Ok((frame_type, id, mut decoder)) = Decoder::start(frame) else { return false };
        if frame_type == FrameType::Control {
            let Ok(message) = control::decode(id, &mut decoder) else { return false };
            let reply = self.control(message);
            local::append(out, |out| control::encode(out, id, &reply));
            return true;
        }
        let Ok(request) = Request::decode(id, &mut decoder) else { return false };
        self.requests += 1;
        let reply = self.ask(request);
        local::append(out, |out| out.extend_from_slice(&reply));
        true
    }
}

/// The routes for clients: they send every request to the first node, which forwards it to the owners.
fn routing(wall: Wall) -> Routing {
    let place = NodeLocation { address: ([127, 0, 0, 1], 0).into(), shards: 1, zone: "memory".to_owned(), up: true };
    Routing {
        cluster: CLUSTER,
        has_slots: false,
        leased: Vec::new(),
        exact: Vec::new(),
        layout: layout(1),
        members: [(node(0), place)].into(),
        wall: Some(wall),
    }
}

impl LocalLink for Nodes {
    fn shards(&self) -> u16 {
        1
    }

    fn routing(&self) -> Option<Routing> {
        Some(routing(self.state().now().wall))
    }

    fn node(&self) -> NodeId {
        node(0)
    }

    fn hit(
        &self,
        _: u16,
        _: (NamespaceId, KeyHash),
        _: &[u8],
        _: Consistency,
        _: &mut dyn FnMut(&Entry<'_>, QuorumInfo),
    ) -> bool {
        false
    }

    fn warm(&self, _: &[(u16, KeyHash)]) {}

    fn open(&self, _: u16, on_frames: OnFrames) -> Box<dyn LocalSender> {
        Box::new(Sender { nodes: self.0.clone(), on_frames })
    }
}

struct Sender {
    nodes: Arc<Mutex<State>>,
    on_frames: OnFrames,
}

impl LocalSender for Sender {
    fn send(&self, frames: Bytes) -> bool {
        let (mut rest, mut out) = (&frames[..], BytesMut::new());
        let mut nodes = lock(&self.nodes);
        let before = nodes.changes.len();
        while let Some((_, frame)) = local::next_request(&mut rest) {
            if !nodes.answer(frame, &mut out) {
                return false;
            }
        }
        nodes.tell_time();
        let changed = nodes.changes.len() > before;
        let clients: Vec<_> = nodes.clients.iter().filter_map(|(client, _)| client.upgrade()).collect();
        drop(nodes);
        (self.on_frames)(out.freeze());
        clients.iter().filter(|_| changed).for_each(|client| client.local(0).nudge());
        true
    }
}
