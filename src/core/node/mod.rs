//! The control plane of one process: membership, roles, layouts, namespaces, clock.
//!
//! `Node` passes each input to a component (`control`, `membership`). It then runs all due steps in a fixed order
//! (`reconcile`), and publishes a new `View` if anything in it changed.
//!
//! Invariants:
//! - Liveness changes a role only by the rules of `control::healing`. A layout changes only by bootstrap, by a change
//!   of roles, or by a merge with a peer's layout (ring/README.md, "Layouts").
//! - A node acks the newest layout that it is a member of, once its shards use it and no older request is in flight.
//! - A superseded or removed node reports that once, and then only answers control requests.
//! - All messages go through the outbox. The next tick repeats a lost one.
//!
//! Not here: entries and their transfer. Shards do that, and report their progress (`ShardReport`).

mod certificates;
mod departure;
mod features;
mod healing;
mod lives;
mod member_views;
mod namespaces;
mod peers;
mod reconcile;
mod regions;
mod rejoin;
mod resume;
mod roles;
mod settings;
mod state_sync;

pub use departure::Departure;

use crate::clock::Clock;
use crate::config::NodeConfig;
use crate::control::disk::Disk;
use crate::control::mesh_time::ClockWatch;
use crate::control::next_layout::Absences;
use crate::control::peer_clocks::ClockReport;
use crate::control::rejoin::{PendingReset, Rejoin};
use crate::control::replicated::Replicated;
use crate::control::seeds::Seeds;
use crate::control::slow_nodes::SlowNodes;
use crate::control::state_sync::dissemination;
use crate::control::status::NodeFacts;
use crate::control::vote_state::VoteState;
use crate::features::{Build, VERSION};
use crate::id::{KeyHasher, NodeId};
use crate::input::NodeInput;
use crate::membership::{Change, Effects, Identity, Membership};
use crate::mesh_settings::Certificate;
use crate::origin::Caller;
use crate::outbox::{NodeEvent, NodeOutbox, ShardReport};
use crate::owners;
use crate::ring::{LayoutName, Ring, Stage};
use crate::rng::Rng;
use crate::stats::ShardStats;
use crate::time::{Mono, Now};
use crate::value::Hlc;
use crate::view::{Fence, View};
use crate::wire::control::{ClientControl, ControlReply, NodeStatus, PeerControl};
use crate::wire::hello::{NodeHello, Routing};
use features::announced_in;
use roles::{own_role, role_of};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Period of pings, digests, dials and other time-based checks.
const TICK: Duration = Duration::from_secs(1);
/// A tick that is later than this means that the whole process was paused.
const PAUSE: Duration = Duration::from_millis(500);
/// Most nodes remembered from links; gossip and roles know the others.
const HELLOS_MAX: usize = 10_000;

/// The control plane of one process.
pub struct Node {
    config: NodeConfig,
    clock: Clock,
    incarnation: Hlc,
    started: Mono,
    rng: Rng,
    hasher: KeyHasher,
    membership: Membership,
    hellos: BTreeMap<NodeId, NodeHello>,
    /// Peers with a link.
    linked: BTreeSet<NodeId>,
    /// Linked peers that SWIM did not know at the last tick.
    unknown_peers: BTreeSet<NodeId>,
    /// When this node last announced itself to a down node.
    announced_to_down_at: Mono,
    replicated: Replicated,
    /// The local state changed and was not sent yet.
    unsent: bool,
    state_sync: state_sync::StateSync,
    clock_watch: ClockWatch,
    slow_nodes: SlowNodes,
    seeds: Seeds,
    absences: Absences,
    vote_state: VoteState,
    disk: Disk,
    healer: healing::Healer,
    rejoin: Rejoin,
    lives: lives::Lives,
    /// The state comes from the disk, and no other member has sent its own since.
    may_lack_revocations: bool,
    /// The certificate that this process presents.
    certificate: Option<Certificate>,
    /// The node leaves the layout, because its process is about to end.
    is_departing: bool,
    /// After it has resumed an id: the members that were up before, and until when it waits for their links.
    relinking: Option<(Mono, Vec<NodeId>)>,
    /// `HealingState::founded_at` of the mesh to which the rings belong.
    founded_at: Hlc,
    /// When roles last came to differ from the layout.
    differs_since: Option<Mono>,
    /// A fence that lasts until the process ends.
    permanent_fence: Option<Fence>,
    fence: Option<Fence>,
    obstacle: Option<String>,
    stats: ShardStats,
    /// The latest statistics show that all copies of this node vote and are synced to disk.
    all_synced: bool,
    ring: Option<Arc<Ring>>,
    /// The other of two active layouts.
    other_layout: Option<Arc<Ring>>,
    /// The last report of each shard.
    reports: BTreeMap<u16, ShardReport>,
    shard_steps: regions::ShardSteps,
    /// Number of data resets.
    resets: u64,
    /// The layout that other members had reached without this node at its last data reset.
    reset_for: Option<LayoutName>,
    /// The last layout that this process settled, or that an earlier process had synced according to the disk.
    settled: Option<LayoutName>,
    /// The inputs of the last check for a new layout.
    last_checked: Option<reconcile::LayoutInputs>,
    /// The items and the membership at the last search for members that are down.
    absences_checked: Option<(u64, u64)>,
    /// Number of times that all copies had to resync after an absence.
    resyncs: u64,
    /// The layout for which this process last began a catch-up.
    caught_up_with: Option<LayoutName>,
    /// The last stage that this process reached, and for which layout.
    stage_reached: Option<(LayoutName, Stage)>,
    view: Arc<View>,
    member_views: member_views::MemberViews,
    tick_at: Mono,
}

impl Node {
    /// A node without peers. Call `handle_timeout` at once: it dials the seeds.
    ///
    /// Panics on an invalid configuration: no copies, a partition count that is no power of two, or a role out of
    /// bounds.
    pub fn new(config: NodeConfig, now: Now) -> Self {
        let mut clock = Clock::new(config.clock_floor);
        clock.observe(now);
        let incarnation = clock.stamp(now).max(config.clock_floor.next());
        let me =
            Identity { node: config.node, incarnation, renewal: 0, address: config.address, shards: config.shards };
        assert_eq!(own_role(&config).check(), Ok(()), "the configuration was checked");
        let mut replicated = Replicated::new(&config.cluster);
        let mut vote_state = VoteState::new(config.warming_max);
        let (mut disk, restored) =
            Disk::new(config.disk, config.restored.as_deref(), config.node, config.store, now.mono);
        let settled = restored.as_ref().and_then(|meta| meta.layouts.held_by(config.node)).or(disk.restored().settled);
        let (mut obstacle, may_lack_revocations) = (None, restored.is_some());
        if let Some(meta) = restored {
            match replicated.join(&meta) {
                Ok(_) if meta.layouts.current().is_some() => vote_state.on_return(),
                Ok(_) => {}
                Err(reason) => {
                    disk.refuse();
                    obstacle = Some(format!("the state on its disk: {reason}"));
                }
            }
        }
        // If the state cannot be read, the age of the shards' data is unknown.
        let mut rejoin = Rejoin::default();
        if let Some(reset) = disk.is_unreadable().then(PendingReset::default).or(disk.restored().reset) {
            rejoin.begin_reset(reset);
        }
        if disk.is_unreadable() {
            let words =
                "the state on its disk cannot be read: it joins others, and founds no mesh (empty data_dir for that)";
            obstacle.get_or_insert_with(|| words.to_owned());
        }
        let mut view = View::empty(config.node, Arc::clone(replicated.namespaces()));
        view.fence = Some(Fence::ClockUnconfirmed);
        view.settings = Arc::clone(replicated.settings());
        view.refuses_tokens = view.settings.guards_tokens();
        Self {
            clock,
            incarnation,
            started: now.mono,
            rng: Rng::fork(config.seed, "control"),
            hasher: KeyHasher::new(config.cluster.id),
            membership: Membership::new(me, Rng::fork(config.seed, "membership")),
            hellos: BTreeMap::new(),
            linked: BTreeSet::new(),
            unknown_peers: BTreeSet::new(),
            announced_to_down_at: now.mono,
            replicated,
            unsent: false,
            state_sync: state_sync::StateSync::default(),
            clock_watch: ClockWatch::new(config.clock_floor, incarnation),
            slow_nodes: SlowNodes::new(config.node),
            seeds: Seeds::new(config.address, config.seeds.clone()),
            absences: Absences::default(),
            vote_state,
            reset_for: disk.restored().reset_for,
            disk,
            healer: healing::Healer::default(),
            rejoin,
            lives: lives::Lives::default(),
            may_lack_revocations,
            certificate: None,
            is_departing: false,
            relinking: None,
            founded_at: Hlc::default(),
            differs_since: None,
            permanent_fence: None,
            fence: view.fence,
            obstacle,
            stats: ShardStats::default(),
            all_synced: false,
            ring: None,
            other_layout: None,
            reports: BTreeMap::new(),
            shard_steps: regions::ShardSteps::default(),
            resets: 0,
            settled,
            last_checked: None,
            absences_checked: None,
            resyncs: 0,
            caught_up_with: None,
            stage_reached: None,
            view: Arc::new(view),
            member_views: member_views::MemberViews::default(),
            tick_at: now.mono,
            config,
        }
    }

    /// Takes the newest `durable::stored_version` of the restored records. Call it before any input.
    pub fn on_restored(&mut self, newest: Hlc) {
        self.clock_watch.on_restored(newest);
    }

    /// Handles one input. Effects go to `out`.
    pub fn handle(&mut self, now: Now, input: NodeInput<'_>, out: &mut dyn NodeOutbox) {
        self.clock.observe(now);
        if self.permanent_fence.is_some() {
            if let NodeInput::Client { caller, admin, request } = input {
                let reply = self.answer(now, admin, request);
                out.reply(caller, &reply);
            }
            return;
        }
        match input {
            NodeInput::PeerHello { hello, wall: _ } => self.on_hello(now, hello, out),
            NodeInput::Gossip(packet) => {
                let effects = self.membership.handle_packet(packet, now.mono);
                self.apply(effects, now, out);
            }
            NodeInput::Peer { from, message } => self.on_peer(now, from, message, out),
            NodeInput::PeerLost(peer) => {
                self.linked.remove(&peer);
                self.state_sync.forget(peer);
                self.clock_watch.forget(peer);
            }
            NodeInput::Client { caller, admin, request } => self.on_client(now, caller, admin, request, out),
            NodeInput::Seeds(addresses) => {
                self.seeds.replace(addresses);
                self.dial(now, out);
            }
            NodeInput::Stats(stats) => {
                if stats.shards_with_garbage > 0 || stats.collected_early > self.stats.collected_early {
                    self.note_early_collection(now);
                }
                self.stats = stats;
                self.spread_life_stamp(now, out);
                let owned = self.trees_owned();
                let all_ready = owned > 0 && stats.partitions_ready == owned && stats.partitions_warming == 0;
                self.all_synced = all_ready && stats.shards_whole == u64::from(self.config.shards);
                if all_ready {
                    self.vote_state.on_compared(now.mono);
                }
                let is_blocked = stats.partitions_blocked > 0
                    && stats.partitions_blocked == stats.partitions_warming
                    && stats.partitions_ready + stats.partitions_blocked == owned;
                self.vote_state.on_blocked(is_blocked && self.has_majority(), now.mono);
            }
            NodeInput::Report(report) => {
                self.reports.insert(report.shard, report);
            }
            NodeInput::Region(report) => self.on_region_report(now, report),
            NodeInput::ClockStored(bound) => self.clock_watch.on_stored(bound),
            NodeInput::MetaStored(number) => {
                if let Some(life) = self.disk.on_stored(number) {
                    self.unsent |= self.replicated.live(self.config.node, life);
                }
            }
        }
        self.reconcile(now, out);
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        self.clock.observe(now);
        if self.permanent_fence.is_some() {
            self.tick_at = now.mono + TICK;
            return;
        }
        let mut effects = self.membership.handle_timeout(now.mono);
        self.drop_gossip_to_removed(&mut effects);
        self.apply(effects, now, out);
        if self.tick_at <= now.mono {
            let paused = now.mono.since(self.tick_at) > PAUSE;
            self.tick_at = now.mono + TICK;
            self.tick(now, paused, out);
        }
        self.reconcile(now, out);
    }

    /// When `handle_timeout` has something to do.
    pub fn poll_timeout(&self) -> Option<Mono> {
        if self.permanent_fence.is_some() {
            return None;
        }
        [
            Some(self.tick_at),
            self.membership.poll_timeout(),
            self.state_sync.poll_timeout(),
            self.clock_watch.next_due(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether all shards have reported, and `holds` is true of each report.
    fn all_shards(&self, holds: impl Fn(&ShardReport) -> bool) -> bool {
        (0..self.config.shards).all(|shard| self.reports.get(&shard).is_some_and(&holds))
    }

    /// Trees of this node in the active layouts, over all its shards.
    fn trees_owned(&self) -> u64 {
        let rings = self.ring.as_deref().map(|ring| (ring, self.other_layout.as_deref()));
        rings.map_or(0, |rings| owners::trees(rings, self.config.node))
    }

    /// Whether more than half of the layout's members are up.
    fn has_majority(&self) -> bool {
        let members = self.replicated.layout().map_or(&[][..], |layout| &layout.members);
        2 * members.iter().filter(|member| self.facts().is_up(member.node)).count() > members.len()
    }

    fn facts(&self) -> NodeFacts<'_> {
        NodeFacts {
            config: &self.config,
            membership: &self.membership,
            hellos: &self.hellos,
            replicated: &self.replicated,
            ring: self.ring.as_deref(),
            newest: self.other_layout.iter().chain(&self.ring).max_by_key(|ring| ring.name()).map(Arc::as_ref),
            reports: &self.reports,
            vote_state: &self.vote_state,
            absences: &self.absences,
            clock_watch: &self.clock_watch,
            slow_nodes: &self.slow_nodes,
            fence: self.fence,
            obstacle: self.obstacle.as_deref(),
            refused: &self.state_sync.refused,
            held_back: self.disk.obstacle(),
            healing_waits: self.healer.waits(self.replicated.roles()),
            handback_refused: self.rejoin.refused(),
            has_stepped_back: self.healer.has_stepped_back(),
        }
    }

    /// This node's status, and its knowledge of the mesh.
    pub fn status(&self, now: Now) -> NodeStatus {
        let stats =
            ShardStats { healing_steps: self.healer.steps(), nodes_copied: self.lives.copies(now.mono), ..self.stats };
        self.facts().status(stats, self.incarnation, now.mono)
    }

    /// The layout and the members' addresses, by which a client routes; `None` until there is a layout.
    pub fn routing(&self) -> Option<Routing> {
        // A process that may yet change its id gives clients no table, which would hold the earlier id.
        self.facts().routing().filter(|_| !self.config.may_resume && self.relinking.is_none())
    }

    /// Whether this process is a member of the mesh's first layout, and not a restart of one.
    pub fn is_founder(&self) -> bool {
        let is_first = |ring: &Arc<Ring>| ring.name().epoch == 1 && ring.index_of(self.config.node).is_some();
        self.ring.as_ref().is_some_and(is_first) && !self.vote_state.has_returned()
    }

    /// This node's handshake for every link.
    pub fn hello(&self) -> NodeHello {
        NodeHello {
            node: self.config.node,
            incarnation: self.incarnation,
            name: self.config.name.clone(),
            zone: self.config.zone.clone(),
            address: self.config.address,
            shards: self.config.shards,
            version: Build { version: VERSION, commit: self.config.commit }.announced(),
            features: self.config.features.into(),
        }
    }

    /// The newest snapshot; the same `Arc` that was published last. It is published again, unchanged, when a member's
    /// address changes.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Where shard 0 of `node` listens, and how many shards it has: shard i is at port + i.
    pub fn address_of(&self, node: NodeId) -> Option<(SocketAddr, u16)> {
        self.facts().address_of(node)
    }

    /// Whether a newer process of this node is known. This process then only answers control requests.
    pub fn is_superseded(&self) -> bool {
        self.permanent_fence == Some(Fence::Superseded)
    }

    /// Gossip packets and SWIM timers that could not be used since the start.
    pub fn gossip_refused(&self) -> u64 {
        self.membership.refused()
    }

    /// A reading of the control plane's clock, for the driver's `Hello`s.
    pub fn wall(&self, now: Now) -> crate::time::Wall {
        self.clock.wall(now)
    }

    /// The clock bound to store at a clean stop. It is tight, so the next process need not wait for it to pass.
    pub fn last_bound(&self, now: Now) -> Hlc {
        self.clock_watch.last_bound(&self.clock, now)
    }

    // Inputs.

    fn on_hello(&mut self, now: Now, hello: NodeHello, out: &mut dyn NodeOutbox) {
        if hello.node == self.config.node {
            // An equal incarnation is this process, dialed through a seed's name. An older process learns from this
            // node's `Hello` that it is superseded.
            if hello.incarnation > self.incarnation {
                self.fence_permanently(Fence::Superseded, out);
            }
            return;
        }
        if !hello.features.known().has_baseline() {
            return self.on_unsupported_peer(&hello, now.mono, out);
        }
        let declared = role_of(&hello);
        if let Err(error) = declared.check() {
            out.event(NodeEvent::Refused { reason: format!("node {} at {}: {error}", hello.node, hello.address) });
            return;
        }
        let peer = peers::identity_of(&hello);
        let known = self.hellos.get(&hello.node);
        if known.is_some_and(|known| known.incarnation > hello.incarnation) {
            self.on_older_process(hello.node, now.mono, out);
            let effects = self.membership.notify_superseded(peer, now.mono);
            self.apply(effects, now, out);
            return;
        }
        let node = hello.node;
        // Earlier processes count as up for seconds. Their samples would give one machine's clock several votes.
        for earlier in self.hellos.values().filter(|other| other.name == hello.name || other.address == hello.address) {
            if earlier.node != node {
                self.clock_watch.forget(earlier.node);
            }
        }
        self.unsent |= self.replicated.announce(node, announced_in(&hello));
        if known.is_some() || self.hellos.len() < HELLOS_MAX {
            let address = self.address_of(node);
            self.hellos.insert(node, hello);
            if address != self.address_of(node) {
                self.member_views.invalidate();
            }
        }
        self.linked.insert(node);
        if !self.membership.is_up(node) {
            let effects = self.membership.announce(peer, now.mono);
            self.apply(effects, now, out);
        }
        self.send_digest(node, out);
        self.ping(node, now, out);
    }

    fn on_peer(&mut self, now: Now, from: NodeId, message: PeerControl, out: &mut dyn NodeOutbox) {
        match message {
            PeerControl::Ping { nonce, wall, complains, reports } => {
                self.clock_watch.on_pinged(wall, now);
                self.send(from, &self.clock_watch.pong(nonce, self.stored_life_of(from), now), out);
                self.slow_nodes.on_pinged(from, complains, reports, now.mono, self.clock.wall(now));
                self.judge_own_links(now, out);
            }
            PeerControl::Pong { nonce, wall, machine, trust, life } => {
                self.on_life_stored(from, life);
                self.clock_watch.on_pong(from, nonce, ClockReport { wall, machine, trust }, now);
                if self.slow_nodes.on_pong(from, nonce, now.mono) {
                    self.ping(from, now, out);
                }
            }
            PeerControl::StateDigest(digest) => self.on_digest(from, digest, now.mono, out),
            PeerControl::StatePull(pull) => self.on_pull(from, &pull, out),
            PeerControl::StateRetry(differences) => self.on_retry(from, differences, out),
            PeerControl::StateChanges(changes) => self.on_changes(from, *changes, now.mono, out),
        }
    }

    fn on_client(&mut self, now: Now, caller: Caller, admin: bool, request: ClientControl, out: &mut dyn NodeOutbox) {
        let reply = self.answer(now, admin, request);
        out.reply(caller, &reply);
    }

    fn answer(&mut self, now: Now, admin: bool, request: ClientControl) -> ControlReply {
        let refused = |reason: String| ControlReply::Refused { reason, denied: false };
        match request {
            ClientControl::Routing => {
                let wall = Some(self.clock.wall(now));
                ControlReply::Routing(self.routing().map(|routing| Box::new(Routing { wall, ..routing })))
            }
            ClientControl::Status => ControlReply::Status(Box::new(self.status(now))),
            ClientControl::Owners { namespace, key } => {
                self.facts().owners(&self.hasher, &namespace, &key).map_or_else(refused, ControlReply::Owners)
            }
            ClientControl::Plan => ControlReply::Plan(Box::new(self.facts().plan(&self.stats, now.mono))),
            // The driver fills in these two replies, because it sees the requests.
            ClientControl::Traffic => ControlReply::Traffic(Box::default()),
            ClientControl::Watch(_) => ControlReply::Changes(Box::default()),
            ClientControl::SettingsRead | ClientControl::SettingsChange(_) | ClientControl::FirstUse { .. } => {
                refused("only the driver has the node's own settings".to_owned())
            }
            ClientControl::Change(_) if !admin => ControlReply::Refused {
                reason: "changing the layout needs a certificate of the role admin".to_owned(),
                denied: true,
            },
            ClientControl::Change(change) => self.change(now, change).map_or_else(refused, ControlReply::Changed),
            ClientControl::RegionChange(_) if !admin => ControlReply::Refused {
                reason: "adding or removing a region needs a certificate of the role admin".to_owned(),
                denied: true,
            },
            ClientControl::RegionChange(change) => {
                self.change_region(now, *change).map_or_else(refused, ControlReply::Changed)
            }
            ClientControl::RegionList => {
                ControlReply::Regions(self.replicated.regions().iter().map(|(_, region)| region.clone()).collect())
            }
            ClientControl::NamespaceList => ControlReply::Namespaces(self.list_namespaces()),
            ClientControl::NamespaceHolds { name, mark } => ControlReply::Holds(self.holds_mark(&name, mark)),
            ClientControl::NamespaceCreate(_)
            | ClientControl::NamespaceChange { .. }
            | ClientControl::NamespaceFlush(_)
            | ClientControl::NamespaceDelete(_)
                if !admin =>
            {
                ControlReply::Refused {
                    reason: "this change of a namespace needs a certificate of the role admin".to_owned(),
                    denied: true,
                }
            }
            ClientControl::NamespaceCreate(namespace) => {
                self.create_namespace(now, *namespace).map_or_else(refused, ControlReply::Created)
            }
            ClientControl::NamespaceChange { before, after } => {
                self.change_namespace(now, &before, *after).map_or_else(refused, ControlReply::Changed)
            }
            ClientControl::NamespaceFlush(name) => {
                self.flush_namespace(now, &name).map_or_else(refused, ControlReply::Emptied)
            }
            ClientControl::NamespaceDelete(name) => {
                self.delete_namespace(now, &name).map_or_else(refused, ControlReply::Emptied)
            }
        }
    }

    // Timers.

    fn tick(&mut self, now: Now, paused: bool, out: &mut dyn NodeOutbox) {
        // After a pause of this process the answers wait unread, so silent peers are asked again first.
        let silent = if paused { Vec::new() } else { self.clock_watch.newly_silent(now.mono) };
        for peer in silent {
            let effects = self.membership.suspect(peer, now.mono);
            self.apply(effects, now, out);
        }
        let (me, membership) = (self.config.node, &self.membership);
        let is_up = |node| node == me || membership.is_up(node);
        self.absences.observe_names(self.replicated.layout(), self.replicated.roles(), is_up, now.mono);
        self.announce_to_unknown(now, out);
        self.announce_to_down(now, out);
        self.forget(now);
        if paused {
            self.slow_nodes.on_paused();
        } else {
            self.heal(now, out);
        }
        let peers = self.peers();
        self.slow_nodes.retain(&peers);
        self.judge_own_links(now, out);
        let mut pinged = dissemination::sample(peers.clone(), &mut self.rng);
        for suspect in self.slow_nodes.suspects().filter(|suspect| peers.contains(suspect)) {
            pinged.extend(Some(suspect).filter(|suspect| !pinged.contains(suspect)));
        }
        for peer in pinged {
            self.ping(peer, now, out);
        }
        if let Some(peer) = dissemination::pick(&peers, &mut self.rng) {
            self.send_digest(peer, out);
        }
        self.dial(now, out);
    }

    fn ping(&mut self, peer: NodeId, now: Now, out: &mut dyn NodeOutbox) {
        let nonce = self.clock_watch.on_ping(peer, now.mono);
        let wall = self.clock.wall(now);
        let (complains, reports) = self.slow_nodes.on_ping(peer, nonce, now.mono, wall);
        self.send(peer, &PeerControl::Ping { nonce, wall, complains, reports }, out);
    }

    /// Decides whether this node is passed over. Its shards learn of a change before its peers do.
    fn judge_own_links(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if self.slow_nodes.update(now.mono, self.clock.wall(now)) {
            out.event(NodeEvent::PassedOver(self.slow_nodes.impairment()));
            self.reconcile(now, out);
            self.peers().into_iter().for_each(|peer| self.ping(peer, now, out));
        }
    }

    // Effects.

    fn send(&self, to: NodeId, message: &PeerControl, out: &mut dyn NodeOutbox) {
        if let Some((address, _)) = self.address_of(to) {
            out.control(to, address, message);
        }
    }

    fn apply(&mut self, effects: Effects, now: Now, out: &mut dyn NodeOutbox) {
        for (to, packet) in effects.packets {
            out.gossip(to.node, to.address, &packet);
        }
        for change in effects.changes {
            match change {
                Change::Up(peer) | Change::Renewed(peer) => {
                    out.event(NodeEvent::MemberUp { node: peer.node, name: self.facts().name_of(peer.node) });
                    self.state_sync.forget(peer.node);
                    self.slow_nodes.forget(peer.node);
                    self.send_digest(peer.node, out);
                    self.ping(peer.node, now, out);
                }
                Change::Down(peer) | Change::Stopped(peer) => {
                    self.on_member_down(peer.node, now);
                    let announced = matches!(change, Change::Stopped(_)) || self.facts().is_removed(peer.node);
                    out.event(NodeEvent::MemberDown {
                        node: peer.node,
                        name: self.facts().name_of(peer.node),
                        announced,
                    });
                    self.state_sync.forget(peer.node);
                    self.slow_nodes.forget(peer.node);
                    self.clock_watch.forget(peer.node);
                }
            }
        }
        if self.membership.is_superseded() {
            self.fence_permanently(Fence::Superseded, out);
        }
    }

    /// Announces a graceful stop, so that peers send this node no more requests.
    pub fn stop(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if self.permanent_fence.is_none() {
            self.report(true, None);
            self.reconcile(now, out);
        }
        let effects = self.membership.stop(now.mono);
        self.apply(effects, now, out);
    }

    /// Fences this process until it ends, and tells the driver to stop it.
    fn fence_permanently(&mut self, permanent_fence: Fence, out: &mut dyn NodeOutbox) {
        if self.permanent_fence.is_none() {
            self.permanent_fence = Some(permanent_fence);
            out.event(NodeEvent::MustStop { reason: permanent_fence.to_string() });
            if permanent_fence == Fence::Superseded {
                self.show_clone(out);
            }
        }
    }
}
