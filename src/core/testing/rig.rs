//! A few nodes of one shard each in virtual time: the test is the control plane and the network.
//!
//! Every message passes through the real codec, as bytes, both ways. Time jumps to the next event: a message that
//! arrives, or the earliest `poll_timeout`. The same seed and the same calls give the same `trace`, a hash over every
//! input and output. After every input the rig asserts three rules that no schedule may break. Memory is within its
//! limit, requests in flight are bounded, and a caller gets one reply, never two.
//!
//! The rig knows no membership. The test says which nodes are up, which are Ready and which layout holds, and `publish`
//! tells the nodes. Links are faithful with a fixed latency, and reorder with a drawn one.

use super::aside::AsideFiles;
use super::call::{Call, CallResult};
use super::disk::{Content, NodeDisk};
use super::tier::{Command, NodeTier};
use crate::clock::MeshTime;
use crate::config::ShardConfig;
use crate::features::{Feature, FeatureSet};
use crate::id::{ActorId, ClusterId, KeyHasher, NodeId, ShardId};
use crate::input::ShardInput;
use crate::limits;
use crate::namespace::{Ack, Namespace, NamespaceTable};
use crate::origin::{Caller, PeerShard};
use crate::outbox::{AsideCommand, AsideState, LinkActivity, ShardOutbox, ShardReport, StoreWrite};
use crate::ring::{Layout, LayoutMember, LayoutName, Ring};
use crate::rng::Rng;
use crate::shard::Shard;
use crate::stats::ShardStats;
use crate::tier::{TierCommand, TierConfig};
use crate::time::{Mono, Now, Wall};
use crate::value::{Hlc, Version};
use crate::view::{Fence, MemberView, View};
use crate::wire::client::Reply;
use crate::wire::frame::{Decoder, FrameType};
use crate::wire::peer::{PeerMessage, ReplicaState};
use bytes::BytesMut;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Wall time when a rig starts: 2026-01-01, milliseconds.
const START: u64 = 1_767_225_600_000;

/// How a rig is made.
#[derive(Clone, Debug)]
pub struct RigConfig {
    /// How many nodes.
    pub nodes: usize,
    /// Copies of a key.
    pub n: u8,
    /// Arcs of the ring.
    pub partitions: u16,
    /// Hard limit of each node, bytes.
    pub memory: u64,
    /// Shortest and longest time on the way; equal: nothing overtakes.
    pub latency: (Duration, Duration),
    /// Nodes that have a disk, from the first on.
    pub disks: usize,
    /// The SSD tier of every node.
    pub tier: Option<TierConfig>,
    /// Namespaces beside `default`.
    pub namespaces: Vec<Namespace>,
    /// Every draw comes from here.
    pub seed: u64,
    /// All nodes are near each other.
    pub is_one_zone: bool,
    /// A key's Redis slot selects its partition.
    pub has_slots: bool,
    /// The nodes know the commit. Without it they decide edits as a mesh with an older member does.
    pub commits: bool,
    /// No node has heard the features of this one, and the commit is not finalized.
    pub unannounced: Option<usize>,
}

impl RigConfig {
    fn features(&self) -> FeatureSet {
        if self.commits { FeatureSet::all() } else { FeatureSet::all().without(Feature::Commit) }
    }

    fn cluster(&self) -> ClusterId {
        if self.has_slots { ClusterId(7).with_slot_placement(self.partitions) } else { ClusterId(7) }
    }
}

impl Default for RigConfig {
    fn default() -> Self {
        let latency = Duration::from_micros(200);
        let memory = 16 << 20;
        Self {
            nodes: 3,
            n: 3,
            partitions: 16,
            memory,
            latency: (latency, latency),
            disks: 0,
            tier: None,
            namespaces: Vec::new(),
            seed: 1,
            is_one_zone: false,
            has_slots: false,
            commits: true,
            unannounced: None,
        }
    }
}

/// The fate of a message that is about to leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It arrives after the latency.
    Deliver,
    /// It waits for `release`.
    Hold,
    /// It is lost.
    Drop,
    /// It arrives twice.
    Twice,
}

pub(crate) type FateOf = Box<dyn FnMut(usize, usize, &PeerMessage<'_>) -> Fate>;

pub(crate) struct RigNode {
    /// `None`: killed.
    pub(crate) shard: Option<Shard>,
    pub(crate) state: ReplicaState,
    pub(crate) fence: Option<Fence>,
    pub(crate) time_is_guess: bool,
    /// Wall against the rig's time, milliseconds.
    pub(crate) skew: i64,
    pub(crate) started: Mono,
    /// Rises with each start: messages to an earlier process do not arrive.
    pub(crate) life: u32,
    /// The mesh's time, as its control plane would tell it.
    pub(crate) time: MeshTime,
    /// The namespaces that it knows.
    pub(crate) namespaces: Arc<NamespaceTable>,
    pub(crate) view: Option<Arc<View>>,
    /// The layout for which its disk is said to hold all data.
    pub(crate) held: Option<LayoutName>,
    pub(crate) settled: Option<LayoutName>,
    /// How far its shard said it is with the layouts.
    pub(crate) report: Option<ShardReport>,
}

pub(crate) struct Flight {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) life: u32,
    pub(crate) frame: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Effects {
    sends: Vec<(PeerShard, Vec<u8>)>,
    replies: Vec<(Caller, Vec<u8>)>,
    report: Option<ShardReport>,
    stores: Vec<Stored>,
    tier: Vec<Command>,
    aside: AsideFiles,
    is_congested: bool,
    /// The links that work, if the rig limits their bandwidth.
    links: BTreeMap<NodeId, LinkActivity>,
}

/// A `StoreWrite` that owns its bytes.
struct Stored {
    ticket: u64,
    sync: bool,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

impl ShardOutbox for Effects {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        let mut frame = BytesMut::new();
        message.encode(&mut frame);
        self.sends.push((to, frame.to_vec()));
    }

    fn is_congested(&mut self, _to: PeerShard) -> bool {
        self.is_congested
    }

    fn activity(&mut self, to: PeerShard) -> Option<LinkActivity> {
        self.links.get(&to.node).copied()
    }

    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        self.replies.push((caller, frame.to_vec()));
    }

    fn report(&mut self, report: ShardReport) {
        self.report = Some(report);
    }

    fn store(&mut self, write: &StoreWrite<'_>) {
        let (key, value) = (write.key.to_vec(), write.value.map(<[u8]>::to_vec));
        self.stores.push(Stored { ticket: write.ticket, sync: write.sync, key, value });
    }

    fn tier(&mut self, command: &TierCommand<'_>) {
        self.tier.push(Command::from(command));
    }

    fn set_aside(&mut self, command: &AsideCommand<'_>) {
        self.aside.take(command);
    }

    fn poll_set_aside(&mut self) -> AsideState {
        self.aside.state()
    }
}

pub(crate) enum Asked {
    At(usize),
    Answered(CallResult),
    /// The node was killed first.
    Gone,
}

/// The rig. Nodes are numbered from zero.
pub struct Rig {
    pub(crate) config: RigConfig,
    pub(crate) nodes: Vec<RigNode>,
    pub(crate) layout: Layout,
    pub(crate) ring: Arc<Ring>,
    /// The other of two active layouts.
    pub(crate) other_layout: Option<(Layout, Arc<Ring>)>,
    /// Partitions are being moved to the owners in the newest layout.
    pub(crate) moving: bool,
    /// A transition led to the layout, and has ended.
    pub(crate) complete: bool,
    /// Half of the queue of every link is taken.
    pub(crate) is_congested: bool,
    /// Nodes that hear nothing new of layouts.
    pub(crate) deaf: BTreeSet<usize>,
    pub(crate) agreed: bool,
    /// `View::replaced` of all nodes.
    pub(crate) replaced: Vec<NodeId>,
    pub(crate) namespaces: Arc<NamespaceTable>,
    pub(crate) hasher: KeyHasher,
    pub(crate) now: Mono,
    pub(crate) flights: BTreeMap<(Mono, u64), Flight>,
    pub(crate) sequence: u64,
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    /// Pairs of nodes in which the first considers the second down.
    pub(crate) down: BTreeSet<(usize, usize)>,
    /// Pairs of nodes in which the first knows that the second is passed over.
    pub(crate) passed_over: BTreeSet<(usize, usize)>,
    /// Bytes a second that each link carries; `None`: a message of any size takes only the latency.
    pub(crate) bandwidth: Option<u64>,
    /// By sender, receiver and whether it is the bulk stream: when the last message has left.
    busy_until: BTreeMap<(usize, usize, bool), Mono>,
    /// The bytes of all messages so far.
    pub(crate) sent_bytes: u64,
    pub(crate) held: Vec<Flight>,
    /// Parallel to the nodes.
    pub(crate) disks: Vec<NodeDisk>,
    pub(crate) tiers: Vec<NodeTier>,
    pub(crate) aside: Vec<AsideFiles>,
    /// The number of data resets of each node.
    pub(crate) resets: Vec<u64>,
    /// The absences in the view of each node.
    pub(crate) absences: Vec<crate::view::AbsenceView>,
    /// `View::life` of all nodes.
    pub(crate) life: Hlc,
    /// The `ack` for which the disks of complete copies kept every write, if any.
    pub(crate) kept: Vec<Option<Ack>>,
    /// The records that a starting node finds on its disk.
    pub(crate) restored: Vec<Option<Content>>,
    pub(crate) fate: Option<FateOf>,
    exchanges: bool,
    pub(crate) asked: Vec<Asked>,
    pub(crate) rng: Rng,
    pub(crate) trace: blake3::Hasher,
    pub(crate) inputs: u64,
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

pub(crate) fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("the rig numbers its nodes from one")
}

impl Rig {
    /// Running, Ready nodes that believe each other up and have agreed on a layout of all of them.
    pub fn new(config: RigConfig) -> Self {
        let mut namespaces = NamespaceTable::with_default(config.n);
        for (at, namespace) in config.namespaces.iter().enumerate() {
            let stamp = Version { hlc: Hlc(at as u64 + 1), actor: ActorId(1) };
            namespaces.create(namespace.clone(), config.n, stamp).expect("the rig's namespaces make sense");
        }
        let members = (0..config.nodes).map(|node| LayoutMember {
            node: node_id(node),
            token_id: node_id(node),
            zone: format!("zone-{node}"),
            weight: 100,
        });
        let layout = Layout { epoch: 1, n: config.n, partitions: config.partitions, members: members.collect() };
        let mut rig = Self {
            nodes: Vec::new(),
            ring: Arc::new(Ring::derive(&layout)),
            layout,
            other_layout: None,
            moving: false,
            complete: false,
            is_congested: false,
            deaf: BTreeSet::new(),
            agreed: true,
            replaced: Vec::new(),
            namespaces: Arc::new(namespaces),
            hasher: KeyHasher::new(config.cluster()),
            now: Mono(0),
            flights: BTreeMap::new(),
            sequence: 0,
            cuts: BTreeSet::new(),
            down: BTreeSet::new(),
            passed_over: BTreeSet::new(),
            bandwidth: None,
            busy_until: BTreeMap::new(),
            sent_bytes: 0,
            held: Vec::new(),
            disks: (0..config.nodes).map(|_| NodeDisk::default()).collect(),
            tiers: (0..config.nodes).map(|_| NodeTier::default()).collect(),
            aside: vec![AsideFiles::default(); config.nodes],
            resets: vec![0; config.nodes],
            absences: vec![Default::default(); config.nodes],
            life: Hlc(u64::MAX),
            kept: vec![None; config.nodes],
            restored: vec![None; config.nodes],
            fate: None,
            exchanges: true,
            asked: Vec::new(),
            rng: Rng::fork(config.seed, "rig"),
            trace: blake3::Hasher::new(),
            inputs: 0,
            config,
        };
        for node in 0..rig.config.nodes {
            let (started, state) = (rig.now, ReplicaState::Ready);
            let shard = Some(rig.make_shard(node, 0));
            rig.nodes.push(RigNode {
                shard,
                state,
                fence: None,
                time_is_guess: false,
                skew: 0,
                started,
                life: 0,
                time: MeshTime::of(Now { mono: Mono(0), wall: rig.true_wall() }),
                namespaces: Arc::clone(&rig.namespaces),
                view: None,
                held: None,
                settled: None,
                report: None,
            });
        }
        rig.publish();
        rig
    }

    /// Three nodes, three copies, R = W = 2: what most schedules are about.
    pub fn three() -> Self {
        Self::new(RigConfig::default())
    }

    pub(crate) fn make_shard(&mut self, node: usize, life: u32) -> Shard {
        let content = self.restored.get_mut(node).and_then(Option::take).unwrap_or_default();
        let now = Now { mono: Mono(0), wall: self.true_wall() };
        let mut shard = self.empty_shard(node, life);
        if let Some(config) = self.config.tier {
            self.tiers[node].open(&mut shard, config);
        }
        for (key, value) in content {
            // The shard counts unusable records.
            let _ = shard.restore(now, &key, &value);
        }
        if self.disks.get_mut(node).is_some_and(|disk| std::mem::take(&mut disk.is_lost)) {
            shard.restore_loss();
        }
        shard
    }

    fn empty_shard(&self, node: usize, life: u32) -> Shard {
        Shard::new(ShardConfig {
            node: node_id(node),
            shard: ShardId(0),
            shards: 1,
            cluster: self.config.cluster(),
            partitions: self.config.partitions,
            actor: ActorId(100 * (node as u64 + 1) + u64::from(life)),
            memory: self.config.memory,
            clock_floor: Hlc::default(),
            disk: node < self.config.disks,
            kept: self.kept[node],
            seed: self.config.seed ^ ((node as u64) << 8) ^ u64::from(life),
        })
    }

    /// Virtual time since the rig was made.
    pub fn now(&self) -> Mono {
        self.now
    }

    fn true_wall(&self) -> Wall {
        Wall(START + self.now.millis())
    }

    /// The wall of `node`, as it believes it.
    pub fn wall(&self, node: usize) -> Wall {
        let true_wall = i64::try_from(self.true_wall().0).expect("a rig lives for days, not ages");
        Wall(u64::try_from(true_wall + self.nodes[node].skew).expect("skews are within the epoch"))
    }

    pub(crate) fn now_at(&self, node: usize) -> Now {
        Now { mono: Mono(self.now.0 - self.nodes[node].started.0), wall: self.wall(node) }
    }

    /// Owners of `call`'s key, first asked first.
    pub fn owners(&self, call: &Call) -> Vec<usize> {
        let (namespace, key) = call.place();
        let partition = self.hasher.hash(namespace, key).partition(self.config.partitions);
        self.ring.owners(partition).iter().map(|owner| index_of(self.ring.node(*owner))).collect()
    }

    /// All other nodes, in the order in which they are fallbacks for `call`'s key.
    pub fn fallbacks(&self, call: &Call) -> Vec<usize> {
        let (namespace, key) = call.place();
        let partition = self.hasher.hash(namespace, key).partition(self.config.partitions);
        self.ring.fallbacks(partition).map(|member| index_of(self.ring.node(member))).collect()
    }

    /// The statistics of `node`.
    ///
    /// # Panics
    /// If it was killed.
    pub fn stats(&self, node: usize) -> ShardStats {
        self.nodes[node].shard.as_ref().expect("the node runs").stats()
    }

    /// Allows or forbids comparison: some tests need to see that something else repairs.
    pub fn set_exchanges(&mut self, allowed: bool) {
        self.exchanges = allowed;
    }

    /// Hints that `node` holds, by target.
    ///
    /// # Panics
    /// If it was killed.
    pub fn hints_by_target(&self, node: usize) -> Vec<(NodeId, usize)> {
        self.nodes[node].shard.as_ref().expect("the node runs").hints_by_target()
    }

    /// How many trees of `node` do not vote yet.
    ///
    /// # Panics
    /// If it was killed.
    pub fn syncing(&self, node: usize) -> usize {
        self.nodes[node].shard.as_ref().expect("the node runs").syncing().count()
    }

    /// How many nodes there are.
    pub fn nodes(&self) -> usize {
        self.config.nodes
    }

    /// Whether `node` runs.
    pub fn is_running(&self, node: usize) -> bool {
        self.nodes[node].shard.is_some()
    }

    /// Inputs handled so far, all nodes together.
    pub fn inputs(&self) -> u64 {
        self.inputs
    }

    /// Hash of every input and output so far.
    pub fn trace(&self) -> [u8; 32] {
        *self.trace.finalize().as_bytes()
    }

    // --- views ---

    pub(crate) fn publish(&mut self) {
        for node in 0..self.nodes.len() {
            if self.deaf.contains(&node) {
                continue;
            }
            let view = self.view_of(node);
            let known = &self.nodes[node];
            let name = |view: &View| view.other_layout.as_ref().map(|ring| ring.name());
            let same = known.view.as_ref().is_some_and(|old| {
                old.ring.as_ref().map(|ring| ring.name()) == view.ring.as_ref().map(|ring| ring.name())
                    && old.members == view.members
                    && (old.agreed, old.state, old.fence) == (view.agreed, view.state, view.fence)
                    && old.time_is_guess == view.time_is_guess
                    && (old.time, old.resets, &old.absence, old.life)
                        == (view.time, view.resets, &view.absence, view.life)
                    && (name(old), old.moving, old.complete) == (name(&view), view.moving, view.complete)
                    && Arc::ptr_eq(&old.namespaces, &view.namespaces)
            });
            if same || known.shard.is_none() {
                continue;
            }
            let view = Arc::new(view);
            self.nodes[node].view = Some(Arc::clone(&view));
            let told = format!("{:?} {:?} {:?}", view.members, view.state, view.fence);
            self.input(node, told.as_bytes(), |shard, now, out| shard.handle(now, ShardInput::View(view), out));
        }
    }

    fn view_of(&self, node: usize) -> View {
        let member = |member: &NodeId| {
            let whom = index_of(*member);
            let up = !self.down.contains(&(node, whom));
            MemberView {
                node: *member,
                shards: 1,
                up,
                passed_over: self.passed_over.contains(&(node, whom)),
                near: whom == node || self.config.is_one_zone,
                features: if self.config.unannounced == Some(whom) {
                    FeatureSet::default()
                } else {
                    self.config.features()
                },
            }
        };
        let known = &self.nodes[node];
        let is_member = self.ring.members().contains(&node_id(node));
        View {
            me: node_id(node),
            ring: Some(Arc::clone(&self.ring)),
            other_layout: self.other_layout.as_ref().map(|(_, ring)| Arc::clone(ring)),
            moving: self.moving,
            complete: self.complete,
            held: known.held,
            settled: known.settled,
            skipped: Vec::new(),
            replaced: self.replaced.clone(),
            resets: self.resets[node],
            absence: self.absences[node].clone(),
            life: self.life,
            kept: self.kept[node].is_some(),
            members: self.ring.members().iter().map(member).collect(),
            agreed: self.agreed,
            namespaces: Arc::clone(&known.namespaces),
            regions: Arc::default(),
            settings: Arc::default(),
            refuses_tokens: false,
            state: if is_member { known.state } else { ReplicaState::Fallback },
            fence: known.fence,
            on: self
                .config
                .unannounced
                .map_or(self.config.features(), |_| self.config.features().without(Feature::Commit)),
            time: Some(known.time),
            time_is_guess: known.time_is_guess,
        }
    }

    // --- time ---

    /// Runs everything that happens within `time`.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        while self.step(until) {}
        self.now = until;
    }

    /// Handles the next event if it lies within `until`; whether there was one.
    pub fn step(&mut self, until: Mono) -> bool {
        let arrival = self.flights.first_key_value().map(|(key, _)| key.0);
        let timer = (0..self.nodes.len()).filter_map(|node| Some((self.due(node)?, node))).min();
        let disk = self.disks.iter().enumerate().filter_map(|(node, disk)| Some((disk.due()?, node))).min();
        let tier = self.tiers.iter().enumerate().filter_map(|(node, tier)| Some((tier.due()?, node))).min();
        let others = [arrival, timer.map(|(at, _)| at), disk.map(|(at, _)| at), Some(until)];
        if let Some((at, node)) = tier.filter(|(at, _)| others.into_iter().flatten().all(|other| *at <= other)) {
            self.now = self.now.max(at);
            self.run_tier(node);
            return true;
        }
        if let Some((at, node)) = disk
            && at <= until
            && arrival.is_none_or(|arrival| at <= arrival)
            && timer.is_none_or(|(due, _)| at <= due)
        {
            self.now = self.now.max(at);
            self.run_disk(node);
            return true;
        }
        match (arrival, timer) {
            (Some(at), _) if at <= until && timer.is_none_or(|(due, _)| at <= due) => {
                self.now = self.now.max(at);
                let (_, flight) = self.flights.pop_first().expect("it was first");
                self.arrive(&flight);
                true
            }
            (_, Some((due, node))) if due <= until => {
                self.now = self.now.max(due);
                self.input(node, b"timeout", |shard, now, out| shard.handle_timeout(now, out));
                true
            }
            (Some(_) | None, Some(_) | None) => false,
        }
    }

    fn due(&self, node: usize) -> Option<Mono> {
        let known = &self.nodes[node];
        let due = known.shard.as_ref()?.poll_timeout()?;
        Some(Mono(due.0.saturating_add(known.started.0)))
    }

    fn arrive(&mut self, flight: &Flight) {
        let (from, to) = (flight.from, flight.to);
        if self.cuts.contains(&(from, to)) || self.nodes[to].life != flight.life {
            return;
        }
        self.input(to, &flight.frame, |shard, now, out| {
            let (frame_type, id, mut decoder) = Decoder::start(&flight.frame).expect("our own codec's frame");
            let message = PeerMessage::decode(frame_type, id, &mut decoder).expect("our own codec's message");
            let message = message.expect("a message of the data plane");
            let from = PeerShard { node: node_id(from), shard: 0 };
            shard.handle(now, ShardInput::Peer { from, message }, out);
        });
    }

    /// One input to one node, then its effects; the invariants are asserted here.
    pub(crate) fn input(&mut self, node: usize, bytes: &[u8], act: impl FnOnce(&mut Shard, Now, &mut Effects)) {
        let (now, links) = (self.now_at(node), self.links_of(node));
        let Some(shard) = self.nodes[node].shard.as_mut() else { return };
        let aside = std::mem::take(&mut self.aside[node]);
        let mut effects = Effects { is_congested: self.is_congested, links, aside, ..Effects::default() };
        act(shard, now, &mut effects);
        self.aside[node] = effects.aside;
        self.inputs += 1;
        let stats = shard.stats();
        assert!(
            stats.memory_bytes <= stats.memory_limit_bytes,
            "node {node} holds {} of {} bytes at {:?}",
            stats.memory_bytes,
            stats.memory_limit_bytes,
            self.now
        );
        assert!(stats.in_flight <= limits::IN_FLIGHT_PER_SHARD as u64, "requests in flight are bounded");
        self.note(node, bytes);
        if let Some(report) = effects.report {
            self.nodes[node].report = Some(report);
        }
        for (caller, frame) in effects.replies {
            self.note(node, &frame);
            let (_, id, mut decoder) = Decoder::start(&frame).expect("our own codec's frame");
            let reply = Reply::decode(id, &mut decoder).expect("our own codec's reply");
            assert_eq!(reply.id, caller.id, "a reply carries its caller's number");
            let asked = &mut self.asked[usize::try_from(caller.id).expect("tickets are small")];
            assert!(matches!(asked, Asked::At(at) if *at == node), "a caller gets one reply");
            *asked = Asked::Answered(CallResult::from(&reply));
        }
        for Stored { ticket, sync, key, value } in effects.stores {
            let write = StoreWrite { ticket, sync, key: &key, value: value.as_deref() };
            self.disks[node].give(self.now, &write);
        }
        for command in effects.tier {
            self.tiers[node].give(self.now, command);
        }
        for (to, frame) in effects.sends {
            self.note(node, &frame);
            self.depart(node, usize::try_from(to.node.0 - 1).expect("the rig numbers its nodes from one"), frame);
        }
    }

    fn links_of(&self, node: usize) -> BTreeMap<NodeId, LinkActivity> {
        let works =
            |peer: &usize| self.bandwidth.is_some() && self.is_running(*peer) && !self.cuts.contains(&(*peer, node));
        let link = |peer: usize| {
            let bulk_silence = self.busy_until.get(&(peer, node, true)).map_or(Duration::MAX, |at| self.now.since(*at));
            (node_id(peer), LinkActivity { received: self.now.0, bulk_silence, round_trip: 2 * self.config.latency.0 })
        };
        (0..self.nodes.len()).filter(works).map(link).collect()
    }

    fn note(&mut self, node: usize, bytes: &[u8]) {
        self.trace.update(&self.now.0.to_le_bytes()).update(&(node as u64).to_le_bytes()).update(bytes);
    }

    fn depart(&mut self, from: usize, to: usize, frame: Vec<u8>) {
        if !self.exchanges && matches!(Decoder::start(&frame), Ok((FrameType::Exchange, ..))) {
            return;
        }
        let fate = match &mut self.fate {
            None => Fate::Deliver,
            Some(fate) => {
                let (frame_type, id, mut decoder) = Decoder::start(&frame).expect("our own codec's frame");
                let message = PeerMessage::decode(frame_type, id, &mut decoder).expect("our own codec's message");
                fate(from, to, &message.expect("a message of the data plane"))
            }
        };
        let life = self.nodes[to].life;
        match fate {
            Fate::Drop => {}
            Fate::Deliver => self.launch(Flight { from, to, life, frame }),
            Fate::Hold => self.held.push(Flight { from, to, life, frame }),
            Fate::Twice => {
                self.launch(Flight { from, to, life, frame: frame.clone() });
                self.launch(Flight { from, to, life, frame });
            }
        }
    }

    pub(crate) fn launch(&mut self, flight: Flight) {
        let (least, most) = self.config.latency;
        let spread = u64::try_from((most - least).as_nanos()).expect("latencies are short");
        let latency = least + Duration::from_nanos(self.rng.below(spread + 1));
        self.sequence += 1;
        self.sent_bytes += flight.frame.len() as u64;
        let mut left = self.now;
        if let Some(bandwidth) = self.bandwidth {
            let stream = (flight.from, flight.to, flight.frame.len() >= limits::BULK_BYTES_MIN);
            let busy_until = self.busy_until.entry(stream).or_default();
            left = left.max(*busy_until) + Duration::from_nanos(flight.frame.len() as u64 * 1_000_000_000 / bandwidth);
            *busy_until = left;
        }
        self.flights.insert((left + latency, self.sequence), flight);
    }
}
