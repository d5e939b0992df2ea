//! Real `Node`s in virtual time, with links and imagined shards. `plane` measures them.
//!
//! A link opens on demand with one round trip, keeps order and loses nothing. Peers notice a crash after the idle
//! timeout. Datagrams are lost as in `mesh`. Bytes of handshakes, keep-alives and streams are not counted, and clocks
//! are exact. No node has a disk.

use super::{Settings, mesh::Wire};
use crate::rng::{Purpose, below, draw};
use crate::time::{EPOCH_MS, MS, Time};
use crate::world::process::{Effect, NodeOut};
use crate::world::queue::Queue;
use meshwork_core::{
    config::NodeConfig,
    id::{ActorId, ClusterId, NodeId},
    input::NodeInput,
    node::Node,
    outbox::{HandedBack, NodeEvent, ShardReport},
    ring::LayoutName,
    stats::ShardStats,
    time::{Mono, Now, Wall},
    view::View,
    wire::{
        control::{self, PeerControl},
        frame::Decoder,
        hello::NodeHello,
    },
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

pub(super) const SECOND: Time = 1_000 * MS;
/// The first nodes are the seeds of all.
pub(super) const SEEDS: u32 = 3;
/// The transport's idle timeout.
const LOST_AFTER: Time = 8 * SECOND;
/// The shards of a node report on a view within this time.
const REPORT_WITHIN: Time = SECOND;
/// A new member receives its partitions in this time.
const TRANSFER: Time = 3 * SECOND;
/// Each node derives each ring, at a cost that grows with the weights. They do not change the messages.
const WEIGHT: u16 = 2;

enum Event {
    Wake(u32),
    Gossip { to: u32, packet: Vec<u8> },
    Control { from: u32, to: u32, frame: Vec<u8> },
    Hello { to: u32, hello: NodeHello },
    Lost { to: u32, peer: u32 },
    Report { to: u32, report: ShardReport },
}

/// Bytes of payload that one node has sent and received.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) gossip: u64,
    /// Pings, pongs, and the replicated state with its digests.
    pub(super) control: u64,
    /// Of both kinds.
    pub(super) received: u64,
}

struct Peer {
    id: NodeId,
    node: Option<Node>,
    wake: Time,
    sent: u64,
    traffic: Traffic,
    /// The view that its shards report on: the newest layout, the one that is read, and whether data moves.
    reported: Option<(LayoutName, LayoutName, bool)>,
}

/// A link: the end of its handshake, and the arrival of the last frame in each direction.
struct Link {
    open: Time,
    last: [Time; 2],
}

/// The nodes, and the messages between them.
pub(super) struct Plane {
    seed: u64,
    expect: u16,
    wire: Wire,
    now: Time,
    order: u64,
    queue: Queue<Event>,
    peers: Vec<Peer>,
    by_id: BTreeMap<NodeId, u32>,
    links: BTreeMap<(u32, u32), Link>,
    links_made: u64,
    /// (when, observer, about, up).
    news: Vec<(Time, u32, u32, bool)>,
}

impl Plane {
    /// No node yet. The first layout waits for `size` of them.
    pub(super) fn new(size: usize, settings: &Settings) -> Self {
        Self {
            seed: settings.seed,
            expect: u16::try_from(size).expect("planes are smaller than meshes"),
            wire: Wire { seed: settings.seed, loss_ppm: settings.loss_ppm },
            now: 0,
            order: 0,
            queue: Queue::new(),
            peers: Vec::new(),
            by_id: BTreeMap::new(),
            links: BTreeMap::new(),
            links_made: 0,
            news: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    pub(super) fn links_made(&self) -> u64 {
        self.links_made
    }

    /// Of each node, in the order of their starts.
    pub(super) fn traffic(&self) -> Vec<Traffic> {
        self.peers.iter().map(|peer| peer.traffic).collect()
    }

    pub(super) fn pass(&mut self, time: Time) {
        self.run_until(self.now + time, &mut |_, _, _, _| {});
    }

    /// Whether `holds` is true of each living node's view.
    pub(super) fn all(&self, holds: impl Fn(&View) -> bool) -> bool {
        self.peers.iter().filter_map(|peer| peer.node.as_ref()).all(|node| holds(&node.view()))
    }

    pub(super) fn living(&self) -> impl Iterator<Item = u32> {
        (0u32..).zip(&self.peers).filter(|(_, peer)| peer.node.is_some()).map(|(index, _)| index)
    }

    fn both_clocks(&self) -> Now {
        Now { mono: Mono(self.now), wall: Wall(EPOCH_MS + self.now / MS) }
    }

    /// Starts another node.
    pub(super) fn start(&mut self) -> u32 {
        let index = u32::try_from(self.peers.len()).expect("planes are small");
        let bits = |nth| draw(self.seed, Purpose::Process, &[u64::from(index), nth, 3]);
        let id = NodeId(u128::from(bits(0)) << 64 | u128::from(bits(1)));
        let mut config = NodeConfig::new(ClusterId(u128::from(self.seed) | 1 << 100), id, address_of(index));
        config.cluster.bootstrap_expect = self.expect;
        config.actor = ActorId(bits(2));
        config.name = format!("node-{index}");
        config.zone = format!("zone-{}", index % 3);
        (config.shards, config.weight) = (1, WEIGHT);
        config.seeds = (0..SEEDS).map(address_of).collect();
        config.seed = bits(4);
        let node = Node::new(config, self.both_clocks());
        self.by_id.insert(id, index);
        self.peers.push(Peer {
            id,
            node: Some(node),
            wake: Time::MAX,
            sent: 0,
            traffic: Traffic::default(),
            reported: None,
        });
        self.drive(index, |node, now, out| node.handle_timeout(now, out));
        // With a capacity the node publishes a report for self-healing.
        let stats = ShardStats { unevictable_limit_bytes: 1 << 30, ..ShardStats::default() };
        self.drive(index, |node, now, out| node.handle(now, NodeInput::Stats(stats), out));
        index
    }

    /// Kills a node. Its peers notice that after the idle timeout.
    pub(super) fn kill(&mut self, victim: u32) {
        self.peers[victim as usize].node = None;
        let gone: Vec<(u32, u32)> = self.links.keys().copied().filter(|(a, b)| *a == victim || *b == victim).collect();
        for (a, b) in gone {
            self.links.remove(&(a, b));
            let to = if a == victim { b } else { a };
            self.push(self.now + LOST_AFTER, Event::Lost { to, peer: victim });
        }
    }

    /// Runs all events up to `end`. `on_change` gets the time, the observer, the member, and whether that is up.
    pub(super) fn run_until(&mut self, end: Time, on_change: &mut dyn FnMut(Time, u32, u32, bool)) {
        while self.queue.next_at().is_some_and(|at| at <= end) {
            let (at, event) = self.queue.pop().expect("just seen");
            self.now = at;
            match event {
                Event::Wake(index) if self.peers[index as usize].wake == at => {
                    self.peers[index as usize].wake = Time::MAX;
                    self.drive(index, |node, now, out| node.handle_timeout(now, out));
                }
                // An earlier timer replaced this one.
                Event::Wake(_) => {}
                Event::Gossip { to, packet } => {
                    self.drive(to, |node, now, out| node.handle(now, NodeInput::Gossip(&packet), out));
                }
                Event::Control { from, to, frame } => {
                    let from = self.peers[from as usize].id;
                    let message = decoded(&frame);
                    self.drive(to, |node, now, out| node.handle(now, NodeInput::Peer { from, message }, out));
                }
                Event::Hello { to, hello } => {
                    let wall = self.both_clocks().wall;
                    self.drive(to, |node, now, out| node.handle(now, NodeInput::PeerHello { hello, wall }, out));
                }
                Event::Report { to, report } => {
                    self.drive(to, |node, now, out| node.handle(now, NodeInput::Report(report), out));
                }
                Event::Lost { to, peer } => {
                    let peer = self.peers[peer as usize].id;
                    self.drive(to, |node, now, out| node.handle(now, NodeInput::PeerLost(peer), out));
                }
            }
            for (at, observer, of, up) in std::mem::take(&mut self.news) {
                on_change(at, observer, of, up);
            }
        }
        self.now = end;
    }

    fn push(&mut self, at: Time, event: Event) {
        self.order += 1;
        self.queue.push(at, self.order, event);
    }

    fn drive(&mut self, index: u32, call: impl FnOnce(&mut Node, Now, &mut NodeOut<'_>)) {
        let now = self.both_clocks();
        let Some(node) = &mut self.peers[index as usize].node else { return };
        let mut effects = Vec::new();
        call(node, now, &mut NodeOut { effects: &mut effects });
        // Disk writes complete at once.
        for at in 0..effects.len() {
            if let Effect::Store(bound) = effects[at] {
                node.handle(now, NodeInput::ClockStored(bound), &mut NodeOut { effects: &mut effects });
            }
        }
        let due = node.poll_timeout().map_or(Time::MAX, |due| due.0.max(self.now));
        if due < self.peers[index as usize].wake {
            self.peers[index as usize].wake = due;
            self.push(due, Event::Wake(index));
        }
        for effect in effects {
            match effect {
                Effect::Gossip { to, packet, .. } => {
                    self.peers[index as usize].traffic.gossip += packet.len() as u64;
                    self.gossip(index, self.by_id[&to], packet);
                }
                Effect::Control { to, frame, .. } => {
                    self.peers[index as usize].traffic.control += frame.len() as u64;
                    self.control(index, self.by_id[&to], frame);
                }
                Effect::Publish(view) => self.report(index, &view),
                Effect::Dial(address) => {
                    if let Some(to) = index_at(address).filter(|to| (*to as usize) < self.peers.len()) {
                        self.link(index, to);
                    }
                }
                Effect::Event(NodeEvent::MemberUp { node, .. }) => {
                    self.news.push((self.now, index, self.by_id[&node], true));
                }
                Effect::Event(NodeEvent::MemberDown { node, .. }) => {
                    self.news.push((self.now, index, self.by_id[&node], false));
                }
                Effect::Event(
                    NodeEvent::LayoutAdopted { .. }
                    | NodeEvent::LayoutRetired { .. }
                    | NodeEvent::PassedOver(_)
                    | NodeEvent::Fenced(_)
                    | NodeEvent::PassedBy { .. }
                    | NodeEvent::RestoredTooOld { .. }
                    | NodeEvent::Healed { .. }
                    | NodeEvent::HealingWaits { .. }
                    | NodeEvent::HandedBack { .. }
                    | NodeEvent::Copied { .. }
                    | NodeEvent::Refused { .. }
                    | NodeEvent::MustStop { .. },
                )
                | Effect::Store(_)
                | Effect::Write { .. }
                | Effect::StoreMeta { .. }
                | Effect::ControlReply(_)
                | Effect::Reply { .. }
                | Effect::Report(_)
                | Effect::Tier { .. }
                | Effect::Region { .. }
                | Effect::Resume(_)
                | Effect::Peer { .. } => {}
            }
        }
    }

    /// The shard's report on a view: drained within a moment, and complete once its data has moved.
    fn report(&mut self, index: u32, view: &View) {
        let (Some(newest), Some(read)) = (view.newest(), view.ring.as_ref()) else { return };
        let (newest, read) = (newest.name(), read.name());
        let reported = Some((newest, read, view.moving));
        if std::mem::replace(&mut self.peers[index as usize].reported, reported) == reported {
            return;
        }
        let is_new = index >= u32::from(self.expect) && index as usize + 1 == self.peers.len() && newest != read;
        let delay = below(draw(self.seed, Purpose::Process, &[u64::from(index), self.order, 4]), REPORT_WITHIN);
        let report = ShardReport {
            shard: 0,
            newest,
            read,
            resets: view.resets,
            handed_back: HandedBack::default(),
            drained: true,
            missing: u32::from(is_new && !view.moving),
            partitions: 1,
            moved_bytes: 0,
        };
        let transfer = if is_new && view.moving { TRANSFER } else { 0 };
        self.push(self.now + delay + transfer, Event::Report { to: index, report });
    }

    fn delay(&mut self, from: u32) -> (Time, bool) {
        let peer = &mut self.peers[from as usize];
        peer.sent += 1;
        self.wire.fate(from, peer.sent)
    }

    /// When the link between the two is open; made if there was none, `None` if there is no node.
    fn link(&mut self, from: u32, to: u32) -> Option<Time> {
        if from == to || self.peers[to as usize].node.is_none() {
            return None;
        }
        let pair = (from.min(to), from.max(to));
        if let Some(link) = self.links.get(&pair) {
            return Some(link.open);
        }
        let (there, _) = self.delay(from);
        let (back, _) = self.delay(to);
        let (again, _) = self.delay(from);
        self.links_made += 1;
        let heard = self.now + there + back + again;
        let open = heard + back;
        self.links.insert(pair, Link { open, last: [open; 2] });
        for (at, to, of) in [(heard, to, from), (open, from, to)] {
            if let Some(node) = &self.peers[of as usize].node {
                let hello = node.hello();
                self.push(at, Event::Hello { to, hello });
            }
        }
        Some(open)
    }

    fn gossip(&mut self, from: u32, to: u32, packet: Vec<u8>) {
        let Some(open) = self.link(from, to) else { return };
        let (delay, lost) = self.delay(from);
        if !lost {
            self.peers[to as usize].traffic.received += packet.len() as u64;
            self.push(open.max(self.now) + delay, Event::Gossip { to, packet });
        }
    }

    fn control(&mut self, from: u32, to: u32, frame: Vec<u8>) {
        let Some(open) = self.link(from, to) else { return };
        let (delay, lost) = self.delay(from);
        self.peers[to as usize].traffic.received += frame.len() as u64;
        // A loss on a stream is a resend.
        let resend = if lost { 2 * delay + 20 * MS } else { 0 };
        let link = self.links.get_mut(&(from.min(to), from.max(to))).expect("just seen");
        let last = &mut link.last[usize::from(from > to)];
        *last = (open.max(self.now) + delay + resend).max(*last + 1);
        let at = *last;
        self.push(at, Event::Control { from, to, frame });
    }
}

fn decoded(frame: &[u8]) -> PeerControl {
    let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole frames");
    control::decode(id, &mut decoder).expect("nodes send whole messages")
}

fn address_of(index: u32) -> SocketAddr {
    let [_, a, b, c] = index.to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, a, b, c)), 7000)
}

fn index_at(address: SocketAddr) -> Option<u32> {
    match address.ip() {
        IpAddr::V4(ip) => {
            let [_, a, b, c] = ip.octets();
            Some(u32::from_be_bytes([0, a, b, c]))
        }
        IpAddr::V6(_) => None,
    }
}
