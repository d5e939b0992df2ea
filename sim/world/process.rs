//! A simulated process: the real `Node` and `Shard`s, and the two outboxes that turn their outputs into effects.
//!
//! No part of the core is replaced. The real codec encodes each message here, and the receiver decodes it. The
//! `Observer` sees it as it was sent. A restart creates a new process on the same machine, with a new actor and with
//! the disk that the fault left.

use crate::checkers::Invariant;
use crate::checkers::observer::Observer;
use crate::record::trace::Trace;
use crate::scenario::Site;
use crate::time::Time;
use crate::world::disk::Write;
use crate::world::graceful_stop::GracefulStop;
use crate::world::network::Network;
use crate::world::regions;
use crate::world::tier::{Command, Driver};
use bytes::BytesMut;
use meshwork_core::outbox::LinkActivity;
use meshwork_core::{
    config::{NodeConfig, ShardConfig},
    id::{ActorId, NodeId, ShardId},
    input::{Caller, PeerShard},
    namespace::Ack,
    node::Node,
    outbox::{AsideCommand, AsideState, NodeEvent, NodeOutbox, ShardOutbox, ShardReport, StoreWrite},
    region::RegionCommand,
    shard::Shard,
    tier::TierCommand,
    time::Now,
    value::Hlc,
    view::View,
    wire::{
        client::Reply,
        control::{self, ControlReply, PeerControl},
        hello::NodeHello,
        peer::PeerMessage,
    },
};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

/// One process.
pub struct Process {
    /// The machine that it runs on.
    pub machine: u16,
    /// The identity of its node.
    pub node_id: NodeId,
    /// The actor id in the versions that it creates.
    pub actor: ActorId,
    /// The control plane.
    pub node: Node,
    /// The data plane.
    pub shards: Vec<Shard>,
    /// The tier's driver of each shard; empty without a tier.
    pub tiers: Vec<Driver>,
    /// When it started.
    pub started: Time,
    /// The simulator has seen no entry in the process before it that its disk lacks.
    pub has_lost_nothing: bool,
    /// Whether it still runs.
    pub alive: bool,
    /// The end of its current pause.
    pub paused_until: Time,
    /// Its open connections, by peer, peer's shard and own shard.
    pub links: BTreeMap<(NodeId, u16, u16), u32>,
    /// Its connections in handshake, by remote machine, remote shard and own shard.
    pub dials: BTreeMap<(u16, u16, u16), u32>,
    /// The queued timer of the node and of each shard.
    pub armed: Vec<Option<Time>>,
    /// When the newest view reaches each shard.
    pub views_at: Vec<Time>,
    /// When the newest report of each shard reaches the control plane.
    pub reports_at: Vec<Time>,
    /// The newest view that it published.
    pub view: Arc<View>,
    /// When its node next gets the statistics of the shards.
    pub stats_at: Time,
    /// The node asked to be stopped.
    pub stopping: bool,
    /// `Some`: a rolling restart is stopping it.
    pub(super) stop: Option<GracefulStop>,
    /// A link has ended without `StopNotice::Drained`, so a reply may be missing until this time.
    pub replies_lost_until: Time,
}

/// An effect of a process, to be carried out after the call.
#[derive(Debug)]
pub enum Effect {
    /// A frame of the data plane.
    Peer {
        /// From this shard.
        shard: u16,
        /// To that one.
        to: PeerShard,
        /// Encoded.
        frame: Vec<u8>,
    },
    /// A reply to a client.
    Reply {
        /// The client's request.
        caller: Caller,
        /// Encoded.
        frame: Vec<u8>,
    },
    /// A SWIM packet.
    Gossip {
        /// The receiver.
        to: NodeId,
        /// The receiver's address.
        address: SocketAddr,
        /// The encoded packet.
        packet: Vec<u8>,
    },
    /// A control message.
    Control {
        /// The receiver.
        to: NodeId,
        /// The receiver's address.
        address: SocketAddr,
        /// Encoded.
        frame: Vec<u8>,
    },
    /// A connection to the process at this address.
    Dial(SocketAddr),
    /// An answer of the control plane.
    ControlReply(Vec<u8>),
    /// A shard's progress in a layout transition.
    Report(ShardReport),
    /// A new view for the shards.
    Publish(Arc<View>),
    /// A clock bound for the disk.
    Store(Hlc),
    /// A change of a shard's stored data.
    Write {
        /// Which shard.
        shard: u16,
        /// The change.
        write: Write,
    },
    /// A command for a shard's SSD tier.
    Tier {
        /// Which shard.
        shard: u16,
        /// The command.
        command: Command,
    },
    /// A command for a shard's links to other regions.
    Region {
        /// Which shard.
        shard: u16,
        /// The command.
        command: regions::driver::Command,
    },
    /// The control plane's state for the disk.
    StoreMeta {
        /// Its number.
        number: u64,
        /// The encoded state.
        bytes: Vec<u8>,
    },
    /// The process continues as this node.
    Resume(NodeId),
    /// An event for the node's log.
    Event(NodeEvent),
}

/// Outbox of a shard.
pub struct ShardOut<'a> {
    /// Sees every output.
    pub observer: &'a mut Observer,
    /// Collects the effects.
    pub effects: &'a mut Vec<Effect>,
    /// Hashes every output, also one that never arrives.
    pub trace: &'a mut Trace,
    /// The links, and the processes at their ends.
    pub network: &'a Network,
    /// See `network`.
    pub processes: &'a [Process],
    /// The shard that owns this outbox.
    pub site: Site,
    /// The time of the call.
    pub at: Time,
}

impl ShardOutbox for ShardOut<'_> {
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.observer.on_sent(self.at, self.site, to, message);
        let mut frame = BytesMut::with_capacity(96);
        message.encode(&mut frame);
        self.trace.add(to.node.0 as u64 ^ u64::from(to.shard));
        self.trace.add_bytes(&frame);
        self.effects.push(Effect::Peer { shard: self.site.shard, to, frame: frame.into() });
    }

    fn send_copy(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.trace.add_bytes(b"copy");
        self.send(to, message);
    }

    fn end_copies(&mut self, needed: u8) {
        self.trace.add(u64::from(needed));
    }

    fn activity(&mut self, to: PeerShard) -> Option<LinkActivity> {
        let link = *self.processes[self.site.process as usize].links.get(&(to.node, to.shard, self.site.shard))?;
        let ends = self.network.links[link as usize].ends;
        let far = usize::from(ends[0].process == self.site.process);
        let is_running = self.processes.get(ends[far].process as usize).is_some_and(|it| it.paused_until <= self.at);
        Some(self.network.activity(link, far, is_running, self.at))
    }

    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        self.observer.on_reply(self.at, self.site, caller, reply);
        let mut frame = BytesMut::with_capacity(64);
        reply.encode(&mut frame);
        self.trace.add_bytes(&frame);
        self.effects.push(Effect::Reply { caller, frame: frame.into() });
    }

    fn report(&mut self, report: ShardReport) {
        self.effects.push(Effect::Report(report));
    }

    fn store(&mut self, write: &StoreWrite<'_>) {
        let shard = self.site.shard;
        self.trace.add(write.ticket << 1 | u64::from(write.sync));
        self.trace.add_bytes(write.key);
        write.value.into_iter().for_each(|value| self.trace.add_bytes(value));
        self.effects.push(Effect::Write { shard, write: Write::from(write) });
    }

    fn tier(&mut self, command: &TierCommand<'_>) {
        if let Some(what) = self.observer.tiers.on_command(self.at, self.site, command) {
            self.observer.report_violation(Invariant::S32, self.at, what);
        }
        match command {
            TierCommand::Append { record, .. } => self.trace.add_bytes(record),
            TierCommand::Directory(place) => self.trace.add(place.position),
            TierCommand::Load { id, .. } => self.trace.add(*id),
        }
        self.effects.push(Effect::Tier { shard: self.site.shard, command: command.into() });
    }

    fn set_aside(&mut self, command: &AsideCommand<'_>) {
        self.observer.probe("a refused value was set aside");
        self.observer.aside.on_command(self.at, self.site, command);
    }

    fn poll_set_aside(&mut self) -> AsideState {
        self.observer.aside.state(self.at, self.site)
    }

    fn region(&mut self, command: &RegionCommand<'_>) {
        self.effects.push(Effect::Region { shard: self.site.shard, command: command.into() });
    }
}

/// Outbox of a node.
pub struct NodeOut<'a> {
    /// Collects the effects.
    pub effects: &'a mut Vec<Effect>,
}

impl NodeOutbox for NodeOut<'_> {
    fn gossip(&mut self, to: NodeId, address: SocketAddr, packet: &[u8]) {
        self.effects.push(Effect::Gossip { to, address, packet: packet.to_vec() });
    }

    fn control(&mut self, to: NodeId, address: SocketAddr, message: &PeerControl) {
        let mut frame = BytesMut::new();
        control::encode(&mut frame, 0, message);
        self.effects.push(Effect::Control { to, address, frame: frame.into() });
    }

    fn dial(&mut self, address: SocketAddr) {
        self.effects.push(Effect::Dial(address));
    }

    fn reply(&mut self, _caller: Caller, reply: &ControlReply) {
        let mut frame = BytesMut::new();
        control::encode(&mut frame, 0, reply);
        self.effects.push(Effect::ControlReply(frame.into()));
    }

    fn publish(&mut self, view: Arc<View>) {
        self.effects.push(Effect::Publish(view));
    }

    fn store_clock(&mut self, bound: Hlc) {
        self.effects.push(Effect::Store(bound));
    }

    fn store_meta(&mut self, number: u64, bytes: &[u8]) {
        self.effects.push(Effect::StoreMeta { number, bytes: bytes.to_vec() });
    }

    fn resume(&mut self, hello: NodeHello) {
        self.effects.push(Effect::Resume(hello.node));
    }

    fn event(&mut self, event: NodeEvent) {
        self.effects.push(Effect::Event(event));
    }
}

/// Where shard 0 of a machine's node listens; one address a machine.
pub fn address_of(machine: u16) -> SocketAddr {
    let [high, low] = machine.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 7_000))
}

/// The machine at an address.
pub fn machine_at(address: SocketAddr) -> Option<u16> {
    match address {
        SocketAddr::V4(v4) => {
            let [ten, zero, high, low] = v4.ip().octets();
            (ten == 10 && zero == 0).then(|| u16::from_be_bytes([high, low]))
        }
        SocketAddr::V6(_) => None,
    }
}

impl Process {
    /// Starts a process.
    pub fn start(machine: u16, config: NodeConfig, memory: u64, kept: Option<Ack>, now: Now, started: Time) -> Self {
        let shards = (0..config.shards).map(|shard| {
            Shard::new(ShardConfig {
                node: config.node,
                shard: ShardId(shard),
                shards: config.shards,
                cluster: config.cluster.id,
                partitions: config.cluster.partitions,
                actor: config.actor,
                memory,
                clock_floor: config.clock_floor,
                disk: config.disk,
                kept,
                seed: config.seed.rotate_left(u32::from(shard) + 1),
            })
        });
        let shards: Vec<Shard> = shards.collect();
        let (node_id, actor) = (config.node, config.actor);
        let armed = vec![None; shards.len() + 1];
        let [views_at, reports_at] = [vec![0; shards.len()], vec![0; shards.len()]];
        let node = Node::new(config, now);
        let view = node.view();
        Self {
            machine,
            node_id,
            actor,
            node,
            shards,
            tiers: Vec::new(),
            started,
            has_lost_nothing: false,
            alive: true,
            paused_until: 0,
            links: BTreeMap::new(),
            dials: BTreeMap::new(),
            armed,
            views_at,
            reports_at,
            view,
            stats_at: 0,
            stopping: false,
            stop: None,
            replies_lost_until: 0,
        }
    }
}
