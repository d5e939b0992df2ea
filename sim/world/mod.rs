//! One simulated run: a cluster of real `Node`s and `Shard`s in virtual time. This file is the event loop.
//!
//! The queue is keyed by `(time, order)`. `order` counts pushes; some seeds hash that count to break ties differently.
//! Every message between nodes and with clients travels as encoded bytes.
//!
//! - Environment: `clock`, `network`, `disk`, `tier`, `process`, `queue`.
//! - Driver: `links` (connections), `control_output` (views and node events), `sync_state`, `inline`,
//!   `graceful_stop`.
//! - Load and faults: `clients`, `direct_reads`, `mutations`, `sessions`, `pipelines`, `transactions`, `load`,
//!   `inject`.
//! - Course of a run: `phases`, `after_heal`, `healing`, `tombstone_gc`, and `replica_state`, which compares replicas.
//! - The facts that checkers rely on: `witness`.
//! - Several linked clusters: `regions`.

mod after_heal;
mod clients;
pub mod clock;
mod control_output;
mod direct_reads;
pub mod disk;
mod graceful_stop;
mod healing;
mod inject;
mod inline;
mod links;
mod load;
mod mutations;
pub mod network;
pub mod phases;
mod pipelines;
pub mod process;
pub(crate) mod queue;
pub mod regions;
mod replica_state;
mod sessions;
mod sync_state;
pub mod tier;
mod tombstone_gc;
mod transactions;
mod witness;

use crate::checkers::Invariant;
use crate::checkers::observer::{ObservedInput, Observer};
use crate::checkers::replicas::Evicts;
use crate::record::history::Event as Recorded;
use crate::record::timeline::Timeline;
use crate::record::trace::Trace;
use crate::rng::{Purpose, below, draw};
use crate::scenario::Plan;
use crate::scenario::Site;
use crate::scenario::assumptions::Assumptions;
use crate::time::{MS, Time};
use crate::world::clients::Clients;
use crate::world::clock::MachineClock;
use crate::world::disk::Disk;
use crate::world::mutations::MutationClient;
use crate::world::network::Network;
use crate::world::pipelines::Pipelines;
use crate::world::process::{Effect, NodeOut, Process, ShardOut, address_of};
use crate::world::queue::Queue;
use crate::world::regions::driver::{Output, RegionDriver};
use crate::world::sessions::Sessions;
use crate::world::transactions::Senders;
use bytes::BytesMut;
use meshwork_core::config::Founding;
use meshwork_core::mesh_settings::MeshDefaults;
use meshwork_core::value::large::Limits;
use meshwork_core::{
    config::{NodeConfig, WhenCutOff},
    features::Feature,
    id::{ActorId, ClusterId, KeyHasher, NamespaceId, NodeId},
    input::{NodeInput, PeerShard, ShardInput},
    node::Node,
    outbox::ShardReport,
    shard::Shard,
    stats::ShardStats,
    time::Now,
    value::Hlc,
    view::View,
    wire::{
        control::{self, ControlReply, PeerControl},
        frame::{DecodeError, Decoder, FrameType},
        peer::PeerMessage,
        stop::StopNotice,
    },
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The cluster's id: nothing depends on it but the placement of keys.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x006d_6573_6877_6f72_6b00);

/// An entry of the event queue.
#[derive(Debug)]
pub(crate) enum Event {
    /// A timer fires. Plane 0 is the node, and plane 1 is the first shard.
    Timer { process: u32, plane: usize },
    /// A frame arrives over a connection, at this end of it.
    Frame { link: u32, end: usize, frame: Vec<u8> },
    /// A duplicate of a frame arrives outside its connection.
    DuplicateFrame { to: Site, from: PeerShard, frame: Vec<u8> },
    /// A frame arrives from a shard of the same process.
    OwnFrame { to: Site, from: PeerShard, frame: Vec<u8> },
    /// A packet arrives.
    Gossip { process: u32, packet: Vec<u8> },
    /// A dialer's `Hello` arrives.
    Hello { link: u32, frame: Vec<u8> },
    /// The reply to a `Hello` arrives.
    Welcome { link: u32, frame: Vec<u8> },
    /// A dial times out.
    DialFailed { link: u32 },
    /// An end learns that its connection is gone.
    LinkLost { link: u32, end: usize },
    /// The idle timeout expires, if the two machines have been partitioned since `since`.
    IdleCheck { a: u16, b: u16, since: Time },
    /// A view arrives at a shard.
    View { site: Site, view: Arc<View> },
    /// A shard's report reaches its control plane.
    Report { process: u32, report: ShardReport },
    /// A clock bound is durable.
    ClockStored { process: u32, machine: u16, bound: Hlc },
    /// The disk completes the oldest pending write of a shard.
    Written { site: Site },
    /// The SSD tier writes the buffer of a shard.
    TierWrite { site: Site },
    /// The SSD tier completes a load.
    TierLoad { site: Site, load: tier::Load },
    /// The control plane's state is durable.
    MetaStored { process: u32, number: u64, bytes: Vec<u8> },
    /// A client starts the operation with this number.
    Invoke { op: u64 },
    /// A client's frame arrives.
    Request { process: u32, link: u64, frame: Vec<u8> },
    /// A reply arrives at its client.
    Reply { op: u64, frame: Vec<u8> },
    /// A client's timeout expires.
    ClientTimeout { op: u64 },
    /// An event of the transactions, perhaps in the process of a sender.
    Transaction { sender: Option<u32>, input: transactions::Input },
    /// A fault begins, ends, or goes on to its next step.
    Fault { index: usize, step: crate::world::inject::Step },
}

/// The state of a machine, which outlives its processes.
pub(crate) struct Machine {
    pub(crate) clock: MachineClock,
    pub(crate) disk: Disk,
    /// The disk when the chaos began.
    pub(crate) old_disk: Disk,
    /// The process on it.
    pub(crate) process: Option<u32>,
    /// The number of identities drawn for it, and of processes started on it.
    pub(crate) identities: u64,
    pub(crate) starts: u64,
    /// The disk is as the last process left it.
    pub(crate) disk_intact: bool,
    /// The memory of each shard of its next process.
    pub(crate) memory: u64,
    /// The number of active faults that stall its disk.
    pub(crate) stalled: u32,
    /// The number of active faults that fill its disk.
    pub(crate) full: u32,
    /// The number of active faults that stall its SSD tier, and of those that fail it.
    pub(crate) tier_stalled: u32,
    pub(crate) tier_failing: u32,
    /// The machine whose node runs here: the original for a clone, otherwise this machine.
    pub(crate) of: u16,
    /// The name of the node that starts here.
    pub(crate) name: String,
}

impl Machine {
    /// Ends the faults of its clock and disk.
    pub(crate) fn repair(&mut self) {
        self.clock.repair();
        (self.stalled, self.full, self.tier_stalled, self.tier_failing) = (0, 0, 0, 0);
    }
}

/// The cluster.
pub(crate) struct Cluster<'p> {
    pub(crate) plan: &'p Plan,
    pub(crate) at: Time,
    queue: Queue<Event>,
    pushed: u64,
    pub(crate) machines: Vec<Machine>,
    pub(crate) processes: Vec<Process>,
    pub(crate) network: Network,
    pub(crate) clients: Clients,
    pub(crate) mutations: MutationClient,
    pub(crate) sessions: Sessions,
    pub(crate) pipelines: Pipelines,
    pub(crate) transactions: Senders,
    fleet: healing::Fleet,
    pub(crate) observer: Observer,
    pub(crate) recorded: Vec<Recorded>,
    witness: witness::Witness,
    pub(crate) trace: Trace,
    pub(crate) timeline: Option<Timeline>,
    pub(crate) chaos_from: Time,
    /// Members of the smallest layout so far.
    pub(crate) fewest_members: usize,
    /// Events that arrived at a paused process.
    held: BTreeMap<u32, Vec<Event>>,
    /// Healing has begun, so remaining faults have no effect.
    pub(crate) faults_over: bool,
    pub(crate) replies: Vec<ControlReply>,
    pub(crate) totals: ShardStats,
    id: ClusterId,
    pub(crate) hasher: KeyHasher,
    /// `None`: the cluster is not one of several regions.
    region: Option<RegionDriver>,
    effects: Vec<Effect>,
}

impl<'p> Cluster<'p> {
    /// Machines with nothing running on them.
    pub(crate) fn new(plan: &'p Plan, window: std::ops::Range<u64>, timeline: bool) -> Self {
        let config = &plan.config;
        let clones = plan.faults.iter().filter_map(|fault| match fault.kind {
            crate::scenario::nemesis::FaultKind::Clone { machine } => Some(machine),
            _ => None,
        });
        let owners: Vec<u16> = (0..config.nodes).chain(clones).collect();
        let machines = owners.iter().map(|of| Machine {
            clock: MachineClock::new(config.clocks[usize::from(*of)].clone()),
            disk: Disk::default(),
            old_disk: Disk::default(),
            process: None,
            identities: 0,
            starts: 0,
            disk_intact: true,
            memory: config.memory,
            stalled: 0,
            full: 0,
            tier_stalled: 0,
            tier_failing: 0,
            of: *of,
            name: format!("n{of}"),
        });
        let machines: Vec<Machine> = machines.collect();
        let assumptions = Assumptions::of(config, &plan.faults);
        let evicting = config.spaces.iter().filter(|space| space.eviction || space.volatile);
        let policy = |is_volatile| if is_volatile { Evicts::Volatile } else { Evicts::All };
        let evictable = evicting.map(|space| (NamespaceId::of(&space.name), policy(space.volatile))).collect();
        Self {
            network: Network::new(plan.seed, config.network.clone(), machines.len()),
            machines,
            plan,
            at: 0,
            queue: Queue::new(),
            pushed: 0,
            processes: Vec::new(),
            clients: Clients::default(),
            mutations: MutationClient::default(),
            sessions: Sessions::default(),
            pipelines: Pipelines::default(),
            transactions: Senders::default(),
            fleet: healing::Fleet::default(),
            observer: Observer::new(assumptions, config.skew_max_ms(), config.memory, evictable),
            recorded: Vec::new(),
            witness: witness::Witness::default(),
            trace: Trace::new(window),
            timeline: timeline.then(Timeline::default),
            chaos_from: 0,
            fewest_members: usize::MAX,
            held: BTreeMap::new(),
            faults_over: false,
            replies: Vec::new(),
            totals: ShardStats::default(),
            id: CLUSTER,
            hasher: KeyHasher::new(CLUSTER),
            region: None,
            effects: Vec::new(),
        }
    }

    /// Schedules an event at `at`, or now if `at` has passed.
    pub(crate) fn push(&mut self, at: Time, event: Event) {
        self.pushed += 1;
        let order =
            if self.plan.config.shuffle { draw(self.plan.seed, Purpose::Phase, &[self.pushed]) } else { self.pushed };
        self.queue.push(at.max(self.at), order, event);
    }

    /// Runs until `end`, or until the first finding.
    pub(crate) fn run_until(&mut self, end: Time) {
        while self.observer.findings.is_empty() {
            if self.queue.next_at().is_none_or(|at| at > end) {
                break;
            }
            let Some((at, event)) = self.queue.pop() else { break };
            self.at = at;
            self.deliver(event);
        }
        if self.observer.findings.is_empty() {
            self.at = end;
        }
    }

    /// The process whose pause delays this event, if any.
    fn holder(&self, event: &Event) -> Option<u32> {
        match event {
            Event::Timer { process, .. }
            | Event::Gossip { process, .. }
            | Event::Report { process, .. }
            | Event::Request { process, .. } => Some(*process),
            Event::Frame { link, end, .. } | Event::LinkLost { link, end } => {
                Some(self.network.links[*link as usize].ends[*end].process)
            }
            Event::Welcome { link, .. } => Some(self.network.links[*link as usize].ends[0].process),
            Event::Hello { link, .. } => {
                self.machines[usize::from(self.network.links[*link as usize].machines[1])].process
            }
            Event::DuplicateFrame { to, .. } | Event::OwnFrame { to, .. } => Some(to.process),
            Event::Transaction { sender, .. } => *sender,
            Event::View { site, .. } | Event::Written { site } => Some(site.process),
            Event::TierWrite { site } | Event::TierLoad { site, .. } => Some(site.process),
            Event::MetaStored { process, .. } => Some(*process),
            Event::ClockStored { .. }
            | Event::DialFailed { .. }
            | Event::IdleCheck { .. }
            | Event::Invoke { .. }
            | Event::Reply { .. }
            | Event::ClientTimeout { .. }
            | Event::Fault { .. } => None,
        }
    }

    fn deliver(&mut self, event: Event) {
        if let Some(holder) = self.holder(&event) {
            let process = &self.processes[holder as usize];
            if !process.alive {
                if let Event::Frame { .. } | Event::Hello { .. } = event {
                    self.observer.probe("frame for a dead process");
                }
                return;
            }
            if process.paused_until > self.at {
                self.held.entry(holder).or_default().push(event);
                return;
            }
        }
        self.trace.add(self.at);
        match event {
            Event::Timer { process, plane } => self.due(process, plane),
            Event::Frame { link, end, frame } => self.on_frame(link, end, &frame),
            Event::DuplicateFrame { to, from, frame } | Event::OwnFrame { to, from, frame } => {
                self.on_unlinked_frame(to, from, &frame)
            }
            Event::Transaction { input, .. } => self.on_transaction_input(input),
            Event::Gossip { process, packet } => {
                self.trace.add_bytes(&packet);
                self.trace.event(|| format!("p{process} packet of {} bytes", packet.len()));
                self.node_input(process, NodeInput::Gossip(&packet));
            }
            Event::Hello { link, frame } => self.on_hello(link, &frame),
            Event::Welcome { link, frame } => self.on_welcome(link, &frame),
            Event::DialFailed { link } => self.on_dial_failed(link),
            Event::LinkLost { link, end } => self.on_lost(link, end),
            Event::IdleCheck { a, b, since } => self.on_idle_check(a, b, since),
            Event::View { site, view } => {
                // Trees that finished syncing until now did so under the previous view.
                self.note_syncing(site);
                self.observer.on_view(self.at, site, &view);
                self.trace.add(view.ring.as_ref().map_or(0, |ring| ring.name().hash));
                self.trace.event(|| format!("{site:?} view"));
                self.shard_call(site, &ObservedInput::Other, |shard, now, out| {
                    shard.handle(now, ShardInput::View(view), out)
                });
            }
            Event::Report { process, report } => {
                self.trace.add(u64::from(report.missing) << 1 | u64::from(report.drained));
                self.trace.event(|| format!("p{process} {report:?}"));
                self.node_input(process, NodeInput::Report(report));
            }
            Event::ClockStored { process, machine, bound } => {
                let machine = &mut self.machines[usize::from(machine)];
                if machine.process == Some(process) {
                    machine.disk.bound = machine.disk.bound.max(bound);
                    self.trace.add(bound.0);
                    self.trace.event(|| format!("p{process} stored {:x}", bound.0));
                    self.node_input(process, NodeInput::ClockStored(bound));
                }
            }
            Event::Written { site } => self.on_written(site),
            Event::TierWrite { site } => self.on_tier_write(site),
            Event::TierLoad { site, load } => self.on_tier_load(site, load),
            Event::MetaStored { process, number, bytes } => self.on_meta_stored(process, number, bytes),
            Event::Reply { op, frame } if op >= direct_reads::VOTE => self.on_vote(op, frame),
            Event::ClientTimeout { op } if op >= direct_reads::VOTE => self.ask_coordinator(op & !direct_reads::VOTE),
            Event::Reply { op, frame } if op >= transactions::FIRST => self.on_transaction_reply(op, frame),
            Event::Invoke { op } if op >= pipelines::FIRST => self.send_group(op),
            Event::Reply { op, frame } if op >= pipelines::FIRST => self.on_pipeline_reply(op, &frame),
            Event::ClientTimeout { op } if op >= pipelines::FIRST => self.abandon_pipeline(op),
            Event::Invoke { op } if op >= sessions::FIRST => self.send_step(op),
            Event::Reply { op, frame } if op >= sessions::FIRST => self.on_step_reply(op, &frame),
            Event::ClientTimeout { op } if op >= sessions::FIRST => self.on_step_timeout(op),
            Event::Invoke { op } if op >= mutations::FIRST => self.send_mutation(op),
            Event::Reply { op, frame } if op >= mutations::FIRST => self.on_mutation_reply(op, &frame),
            Event::Reply { op, frame } if op >= regions::clients::FIRST => self.tell_regions(Output::Reply(frame)),
            Event::Invoke { op } => self.on_invoke(op),
            Event::Request { process, link, frame } => self.on_request(process, link, &frame),
            Event::Reply { op, frame } => self.on_client_reply(op, &frame),
            Event::ClientTimeout { op } => self.on_client_timeout(op),
            Event::Fault { index, step } => self.on_fault(index, step),
        }
    }

    /// Resumes a process unless another pause still holds it. Events that arrived during the pause arrive now, in
    /// order.
    pub(crate) fn resume(&mut self, process: u32) {
        if self.processes[process as usize].paused_until <= self.at {
            self.observer.on_pause(process);
            for (order, event) in (0..).zip(self.held.remove(&process).unwrap_or_default()) {
                self.queue.push(self.at, order, event);
            }
        }
    }

    fn due(&mut self, process: u32, plane: usize) {
        let armed = &mut self.processes[process as usize].armed[plane];
        if *armed != Some(self.at) {
            // An earlier timer replaced this one, or a pause delayed it.
            let late = armed.is_some_and(|armed| armed < self.at);
            if !late {
                return;
            }
        }
        *armed = None;
        self.trace.add(u64::from(process) << 8 | plane as u64);
        self.trace.event(|| format!("p{process} timeout of plane {plane}"));
        match plane {
            0 => self.node_due(process),
            _ => {
                let site = Site { process, shard: (plane - 1) as u16 };
                let most = self.plan.config.driver.link_bytes_max;
                let key = [u64::from(process), plane as u64, self.at / (1_000 * MS)];
                let link_bytes = below(draw(self.plan.seed, Purpose::Driver, &key), most + 1);
                // S23 takes the memory after a shard's first call for that of an empty one.
                let has_links = most > 0 && self.at > self.processes[process as usize].started + 1_000 * MS;
                self.shard_call(site, &ObservedInput::Other, |shard, now, out| {
                    if has_links {
                        shard.hold_for_links(link_bytes);
                    }
                    shard.handle_timeout(now, out);
                });
            }
        }
    }

    /// Both clocks of a process.
    pub(crate) fn now_of(&self, process: u32) -> Now {
        let process = &self.processes[process as usize];
        self.machines[usize::from(process.machine)].clock.now(self.at, process.started)
    }

    pub(crate) fn node_input(&mut self, process: u32, input: NodeInput<'_>) {
        self.node_call(process, |node, now, out| node.handle(now, input, out));
    }

    pub(crate) fn node_call(&mut self, process: u32, call: impl FnOnce(&mut Node, Now, &mut NodeOut<'_>)) {
        let now = self.now_of(process);
        let mut out = NodeOut { effects: &mut self.effects };
        call(&mut self.processes[process as usize].node, now, &mut out);
        self.perform(process);
        self.arm(process, 0);
    }

    pub(crate) fn shard_call(
        &mut self,
        site: Site,
        observed: &ObservedInput<'_>,
        call: impl FnOnce(&mut Shard, Now, &mut ShardOut<'_>),
    ) {
        let now = self.now_of(site.process);
        self.note_syncing(site);
        self.witness_input(site, observed);
        // The outbox reads the state of all processes.
        let mut shards = std::mem::take(&mut self.processes[site.process as usize].shards);
        let shard = &mut shards[usize::from(site.shard)];
        self.observer.before(self.at, shard.wall(now), site, observed);
        let (observer, effects, trace) = (&mut self.observer, &mut self.effects, &mut self.trace);
        let (network, processes) = (&self.network, &self.processes[..]);
        call(shard, now, &mut ShardOut { observer, effects, trace, network, processes, site, at: self.at });
        let stats = shard.stats();
        self.trace.add(stats.memory_bytes);
        self.observer.after(self.at, site, shard, &stats);
        self.processes[site.process as usize].shards = shards;
        self.witness_memory(site, &stats);
        if !self.observer.behind.is_empty() {
            self.asked_early(site);
        }
        self.perform(site.process);
        self.arm(site.process, usize::from(site.shard) + 1);
    }

    /// Whether the current input is the last one of its batch.
    pub(crate) fn ends_batch(&self) -> bool {
        !self.plan.config.driver.batches || below(draw(self.plan.seed, Purpose::Driver, &[self.at]), 4) == 0
    }

    /// S19: no range transfer may start before all members coordinate with the new layout. Members that the requesting
    /// node knows to be removed do not count. It forgets them once no layout has them.
    fn asked_early(&mut self, site: Site) {
        let behind = std::mem::take(&mut self.observer.behind);
        let members = self.processes[site.process as usize].node.status(self.now_of(site.process)).members;
        let counts = |node| members.iter().any(|member| member.node == node && member.role != "removed");
        if let Some(node) = behind.into_iter().find(|node| counts(*node)) {
            let what = format!("{site:?} asked for a partition, and {node} does not coordinate with its layout yet");
            let at = self.at;
            self.observer.report_violation(Invariant::S19, at, what);
        }
    }

    /// Schedules the next timer of a plane, unless an earlier one is queued.
    pub(crate) fn arm(&mut self, process: u32, plane: usize) {
        let running = &self.processes[process as usize];
        let due = match plane {
            0 => running.node.poll_timeout(),
            _ => running.shards[plane - 1].poll_timeout(),
        };
        let Some(due) = due else { return };
        let at = self.machines[usize::from(running.machine)].clock.when(due, running.started).max(self.at);
        if running.armed[plane].is_none_or(|armed| at < armed) {
            self.processes[process as usize].armed[plane] = Some(at);
            self.push(at, Event::Timer { process, plane });
        }
    }

    /// Carries out the effects of a call.
    fn perform(&mut self, process: u32) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Peer { shard, to, frame } => self.send_to_peer(Site { process, shard }, to, frame),
                Effect::Reply { caller, frame } => self.send_reply(process, caller, frame),
                Effect::Gossip { to, address, packet } => self.send_gossip(process, to, address, packet),
                Effect::Control { to, address, frame } => self.send_control(process, to, address, frame),
                Effect::Dial(address) => self.dial_address(process, address),
                Effect::ControlReply(frame) => {
                    let (_, id, mut decoder) = Decoder::start(&frame).expect("a reply of the control plane is a frame");
                    self.replies.push(control::decode(id, &mut decoder).expect("a reply of the control plane decodes"));
                }
                Effect::Report(report) => {
                    self.judge_handback(process, &report);
                    let most = self.plan.config.view_delay_us * 1_000;
                    let key = [u64::from(process), u64::from(report.shard), u64::MAX];
                    let delay = below(draw(self.plan.seed, Purpose::Process, &key), most + 1);
                    // Reports of a shard reach the control plane in order, also those of one moment.
                    let last = &mut self.processes[process as usize].reports_at[usize::from(report.shard)];
                    *last = (self.at + delay).max(*last + 1);
                    let at = *last;
                    self.push(at, Event::Report { process, report });
                }
                Effect::Publish(view) => self.publish(process, view),
                Effect::Store(bound) => self.store(process, bound),
                Effect::Write { shard, write } => self.write(Site { process, shard }, write),
                Effect::Tier { shard, command } => self.on_tier_command(Site { process, shard }, command),
                Effect::Region { shard, command } => {
                    self.tell_regions(Output::Command(Site { process, shard }, command))
                }
                Effect::StoreMeta { number, bytes } => self.store_meta(process, number, bytes),
                Effect::Resume(node) => self.on_resume(process, node),
                Effect::Event(event) => self.on_node_event(process, &event),
            }
        }
        self.effects = effects;
    }

    /// Starts a process on a machine, on the disk it has.
    pub(crate) fn start(&mut self, machine: u16) -> u32 {
        let process = self.processes.len() as u32;
        let config = &self.plan.config;
        let seed = self.plan.seed;
        let on = &mut self.machines[usize::from(machine)];
        on.starts += 1;
        let key = |what: u64| [u64::from(machine), on.starts, what];
        let known = config.disks && on.disk.node.is_some();
        let drawn = {
            let high = draw(seed, Purpose::Process, &[u64::from(machine), on.identities, 1]);
            let low = draw(seed, Purpose::Process, &[u64::from(machine), on.identities, 2]);
            NodeId(u128::from(high) << 64 | u128::from(low))
        };
        let node = match on.disk.node.filter(|_| config.disks) {
            Some(node) => node,
            None => {
                on.identities += 1;
                drawn
            }
        };
        on.disk.node = Some(node);
        let bound = if config.disks { on.disk.bound } else { Hlc(0) };
        let actor = ActorId(draw(seed, Purpose::Process, &key(3)));
        let mut settings = NodeConfig::new(self.id, node, address_of(machine));
        settings.cluster.name = "sim".to_owned();
        settings.cluster.partitions = config.partitions;
        settings.cluster.n = config.n;
        settings.cluster.bootstrap_expect = config.bootstrap_expect;
        settings.cluster.replace_by_name = config.replace_by_name;
        settings.known = known;
        if !config.commits {
            settings.features = settings.features.without(Feature::Commit);
        }
        settings.actor = actor;
        settings.may_resume = !config.disks && config.replace_by_name;
        if let Some(healing) = &config.healing {
            settings.healing.replace_after = healing.replace_after_ms.map(Duration::from_millis);
            settings.healing.remove_after = healing.remove_after_ms.map(Duration::from_millis);
            settings.healing.when_cut_off = if healing.fences { WhenCutOff::Fence } else { WhenCutOff::Serve };
        }
        if config.races.is_some() {
            settings.healing = crate::scenario::defaults::healing();
        }
        settings.founding = config.spaces.iter().any(|space| space.volatile).then(|| Founding {
            defaults: MeshDefaults::fitting(config.memory),
            eviction: meshwork_core::namespace::Eviction::Volatile,
            guards_tokens: false,
            first_database: None,
            namespace: None,
        });
        settings.name.clone_from(&on.name);
        settings.zone = format!("z{}", on.of % config.zones);
        settings.shards = config.shards[usize::from(on.of)];
        settings.seeds = (0..config.nodes).map(address_of).collect();
        settings.clock_floor = bound;
        settings.warming_max = Duration::from_millis(config.warming_max_ms);
        settings.seed = draw(seed, Purpose::Process, &key(4));
        settings.disk = config.durable;
        settings.restored = on.disk.meta.clone();
        if on.disk.store == 0 {
            on.disk.store = u64::from(process) + 1;
        }
        settings.store = on.disk.store;
        let shards = settings.shards;
        let now = on.clock.now(self.at, self.at);
        on.process = Some(process);
        let continues = std::mem::replace(&mut on.disk_intact, true) && config.disks;
        self.observer.on_start(node, actor, bound, shards, continues);
        let mut started = Process::start(machine, settings, on.memory, Some(on.disk.kept()), now, self.at);
        if config.collects_early {
            started.shards.iter_mut().for_each(|shard| shard.set_garbage_max(0));
        }
        if config.has_leases && config.races.as_ref().is_none_or(|races| races.is_busy) {
            started.shards.iter_mut().for_each(Shard::lease_eagerly);
        }
        if config.driver.predicts {
            started.shards.iter_mut().for_each(Shard::start_predictions);
        }
        if let Some(large_from) = config.large_from {
            let limits = Limits { large_from: large_from.into(), step_bytes: 200, step_names: 3, few_names: 2 };
            started.shards.iter_mut().for_each(|shard| shard.set_large_limits(limits));
        }
        if let Some(bytes) = self.region.as_ref().and_then(|driver| driver.backlog_max) {
            started.shards.iter_mut().for_each(|shard| shard.set_backlog_max(bytes));
        }
        self.processes.push(started);
        self.open_tier(process);
        let disk = &mut self.machines[usize::from(machine)].disk;
        let (skipped, newest) = disk.restore(&mut self.processes[process as usize], config.partitions, bound, now);
        self.observer.on_restored(process, newest);
        if skipped > 0 {
            self.observer.probe("a damaged record was skipped");
        }
        let at = self.at;
        if let Some(timeline) = &mut self.timeline {
            timeline.start(at, machine, process);
        }
        self.record_fault(format!("start of p{process} on machine {machine} as {node}"));
        self.witness_start(process);
        for plane in 0..=usize::from(shards) {
            self.arm(process, plane);
        }
        process
    }

    /// Describes an event for the readers of histories and timelines.
    pub(crate) fn record_fault(&mut self, what: String) {
        if let Some(timeline) = &mut self.timeline {
            timeline.note(self.at, None, &what);
        }
        self.recorded.push(Recorded::Fault { t: self.at / 1_000, what });
    }

    // Inputs from peers.

    /// Handles a frame from a peer. A malformed frame closes `link`.
    pub(crate) fn on_peer_frame(&mut self, to: Site, from: PeerShard, frame: &[u8], link: Option<(u32, usize)>) {
        let outcome = Decoder::start(frame).and_then(|(frame_type, id, mut decoder)| match frame_type {
            FrameType::Control => {
                let message: PeerControl = control::decode(id, &mut decoder)?;
                self.node_input(to.process, NodeInput::Peer { from: from.node, message });
                Ok(())
            }
            // Published messages change no state, so nothing here sends them.
            FrameType::Publish => Ok(()),
            FrameType::Request
            | FrameType::Reply
            | FrameType::Replicate
            | FrameType::Replicated
            | FrameType::Read
            | FrameType::ReadReply
            | FrameType::Forward
            | FrameType::ForwardReply
            | FrameType::Exchange
            | FrameType::StreamRequest
            | FrameType::StreamChunk
            | FrameType::Lock
            | FrameType::Unlock
            | FrameType::Pull
            | FrameType::Pulled
            | FrameType::Backlog
            | FrameType::Region
            | FrameType::Batch
            | FrameType::Decided
            | FrameType::Commit
            | FrameType::Extend
            | FrameType::Lease
            | FrameType::Unsupported => {
                let Some(message) = PeerMessage::decode(frame_type, id, &mut decoder)? else {
                    return Err(DecodeError::Malformed("a client's frame on a node's link"));
                };
                if let (PeerMessage::ForwardReply(reply), Some((link, _))) = (&message, link)
                    && let Some(notice) = StopNotice::of(reply.id)
                {
                    self.on_stop_notice(to, from.node, link, notice);
                    return Ok(());
                }
                let shards = self.processes[to.process as usize].shards.len();
                if usize::from(to.shard) < shards {
                    let observed = ObservedInput::Peer(from, &message);
                    let ends_batch = self.ends_batch();
                    self.shard_call(to, &observed, |shard, now, out| {
                        shard.handle_in_batch(now, ShardInput::Peer { from, message }, out);
                        if ends_batch {
                            shard.end_batch(out);
                        }
                    });
                }
                Ok(())
            }
        });
        let Some((link, end)) = link else { return };
        match outcome {
            Ok(()) => {}
            Err(DecodeError::Unknown { id, .. }) => {
                self.observer.probe("unknown message answered with Unsupported");
                let mut answer = BytesMut::new();
                PeerMessage::Unsupported { id }.encode(&mut answer);
                self.transmit(link, end, answer.into());
                if self.network.links[link as usize].state == crate::world::network::LinkState::Gone {
                    let at = self.at;
                    self.observer.report_violation(
                        Invariant::S24,
                        at,
                        format!("{to:?} closed its link to {} for a message it does not know", from.node),
                    );
                }
            }
            Err(DecodeError::Malformed(why)) => {
                self.observer.probe("malformed frame closed its link");
                self.close(link, why);
            }
        }
    }
}
