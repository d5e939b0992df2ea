//! The simulated network between machines: delays, partitions and connections.
//!
//! A connection joins two shards of different processes, as in the transport crate. It is dialed on demand, and each
//! direction keeps its order. Packet loss delays its frames, a reset drops those in flight, and the idle timeout closes
//! it. Datagrams can be lost, late and reordered.
//!
//! With a limited bandwidth the frames of a machine leave one after another. Bulk frames then have their own stream,
//! and all others pass them.
//!
//! Each draw is keyed by the sender, the receiver and the message's sequence number. A partition holds frames until it
//! ends or the connection is lost, and drops datagrams.

use crate::rng::{Purpose, below, draw};
use crate::scenario::{Site, config};
use crate::time::{MS, Time};
use meshwork_core::{id::NodeId, limits::BULK_BYTES_MIN, outbox::LinkActivity};
use std::{collections::BTreeMap, time::Duration};

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The dialer waits for the answer.
    Dialing,
    /// Both have said `Hello`.
    Open,
    /// Reset, timed out or closed.
    Gone,
}

/// A connection.
#[derive(Debug)]
pub struct Link {
    /// Dialer and acceptor.
    pub ends: [Site; 2],
    /// Their machines.
    pub machines: [u16; 2],
    /// Their nodes, as their `Hello`s said.
    pub nodes: [NodeId; 2],
    /// The state of the connection.
    pub state: LinkState,
    /// Frames that wait for the handshake.
    pub pending: Vec<(NodeId, Vec<u8>)>,
    /// Packets that wait for the handshake.
    pub pending_gossip: Vec<Vec<u8>>,
    /// By sending end: frames held by a cut.
    pub held: [Vec<Vec<u8>>; 2],
    /// One end has sent `StopNotice::Drained`, and the other has read it.
    pub is_drained: bool,
    /// By sending end: when the last frame arrives.
    last: [Time; 2],
    /// The same for the bulk stream.
    last_bulk: [Option<Time>; 2],
}

/// Frames that wait for a handshake, at most.
const PENDING_MAX: usize = 1_024;

/// The network between all machines.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    options: config::Network,
    machines: usize,
    /// By sender and receiver: how many faults block that way.
    blocked: Vec<u16>,
    /// By sender and receiver: the time at which that direction was blocked.
    pub since: BTreeMap<(u16, u16), Time>,
    /// By sender and receiver: messages so far.
    sent: Vec<u64>,
    /// By machine: delay added to its messages, both ways.
    slow: Vec<Time>,
    /// Datagram loss added by faults, per million.
    loss: u32,
    /// By machine: when its last short frame, and its last bulk frame, have left.
    busy_until: Vec<[Time; 2]>,
    /// The bytes of all frames so far.
    pub sent_bytes: u64,
    /// All connections, including closed ones.
    pub links: Vec<Link>,
}

/// The draws for one message.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// Delay of the message.
    pub delay: Time,
    /// Uniform bits that decide loss, duplication and damage.
    pub bits: u64,
}

impl Network {
    /// A network of `machines` without faults.
    pub fn new(seed: u64, options: config::Network, machines: usize) -> Self {
        Self {
            seed,
            options,
            machines,
            blocked: vec![0; machines * machines],
            since: BTreeMap::new(),
            sent: vec![0; machines * machines],
            slow: vec![0; machines],
            loss: 0,
            busy_until: vec![[0; 2]; machines],
            sent_bytes: 0,
            links: Vec::new(),
        }
    }

    /// The options it was made with.
    pub fn options(&self) -> &config::Network {
        &self.options
    }

    fn way(&self, from: u16, to: u16) -> usize {
        usize::from(from) * self.machines + usize::from(to)
    }

    /// Whether this direction is blocked now.
    pub fn is_blocked(&self, from: u16, to: u16) -> bool {
        from != to && self.blocked[self.way(from, to)] > 0
    }

    /// Adds or removes one fault that blocks this direction. Returns true if that opened or closed the direction.
    pub fn block(&mut self, from: u16, to: u16, more: bool) -> bool {
        let way = self.way(from, to);
        let before = self.blocked[way];
        self.blocked[way] = if more { before + 1 } else { before.saturating_sub(1) };
        (before == 0) != (self.blocked[way] == 0)
    }

    /// Ends all faults. The delay and loss of the options remain.
    pub fn repair(&mut self) {
        self.blocked.fill(0);
        self.since.clear();
        self.slow.fill(0);
        self.loss = 0;
    }

    /// Ends the loss, the damage and the long delays of the options.
    pub fn calm(&mut self) {
        self.options = self.options.calm();
    }

    /// Adds or removes a delay for all messages from and to `machine`.
    pub fn slow(&mut self, machine: u16, extra: Time, begins: bool) {
        let slow = &mut self.slow[usize::from(machine)];
        *slow = if begins { *slow + extra } else { slow.saturating_sub(extra) };
    }

    /// Adds or removes datagram loss, per million.
    pub fn lose(&mut self, ppm: u32, begins: bool) {
        self.loss = if begins { self.loss + ppm } else { self.loss.saturating_sub(ppm) };
    }

    /// Draws the delivery of the next message from `from` to `to`. The two may be equal, and `None` is a client.
    pub fn delivery(&mut self, from: Option<u16>, to: Option<u16>, salt: u64) -> Delivery {
        let nth = match (from, to) {
            (Some(from), Some(to)) => {
                let way = self.way(from, to);
                self.sent[way] += 1;
                self.sent[way]
            }
            (Some(_) | None, None) | (None, Some(_)) => 0,
        };
        let name = |machine: Option<u16>| machine.map_or(u64::MAX, u64::from);
        let bits = draw(self.seed, Purpose::Message, &[name(from), name(to), nth, salt]);
        let options = &self.options;
        // An exponential tail in integers: leading zeros are geometric, the bits below fill the gaps.
        let tail = u64::from(bits.leading_zeros()) * options.tail_us * 693 / 1_000
            + below(bits << 20, options.tail_us * 693 / 1_000 + 1);
        let hump = if below(bits.rotate_left(17), 1_000_000) < u64::from(options.hump_ppm) {
            options.tail_us * 100
        } else {
            0
        };
        let extra = [from, to].into_iter().flatten().map(|machine| self.slow[usize::from(machine)]).max().unwrap_or(0);
        let delay = (options.delay_us + tail + hump) * 1_000 + extra;
        Delivery { delay, bits: bits.rotate_left(37).wrapping_mul(0x9e37_79b9_7f4a_7c15) }
    }

    /// When the last of `bytes` has left `machine`, and whether they take the bulk stream.
    fn departure(&mut self, machine: u16, bytes: usize, at: Time) -> (Time, bool) {
        self.sent_bytes += bytes as u64;
        let Some(bandwidth) = self.options.bandwidth else { return (at, false) };
        let takes = bytes as u64 * 1_000 * MS / bandwidth;
        let [short, bulk] = &mut self.busy_until[usize::from(machine)];
        *bulk = at.max(*bulk) + takes;
        if bytes >= BULK_BYTES_MIN {
            return (*bulk, true);
        }
        *short = at.max(*short) + takes;
        (*short, false)
    }

    /// What the other end of `link` observes of `end`, whose process may be paused.
    pub fn activity(&self, link: u32, end: usize, is_running: bool, at: Time) -> LinkActivity {
        let Link { machines: [a, b], state, last_bulk, .. } = self.links[link as usize];
        let works = is_running && state == LinkState::Open && !self.is_blocked(a, b) && !self.is_blocked(b, a);
        let bulk_silence = last_bulk[end].filter(|_| works).map(|last| Duration::from_nanos(at.saturating_sub(last)));
        let delay = self.options.delay_us * 1_000 + self.slow[usize::from(a)].max(self.slow[usize::from(b)]);
        LinkActivity {
            received: if works { at } else { 0 },
            bulk_silence: bulk_silence.unwrap_or(Duration::MAX),
            round_trip: Duration::from_nanos(2 * delay),
        }
    }

    /// The arrival time of a frame of `bytes` that `end` of `link` sends now. The frames of a stream keep their order,
    /// and a loss costs a retransmission.
    pub fn arrival(&mut self, link: u32, end: usize, bytes: usize, at: Time) -> (Time, Delivery) {
        let machines = self.links[link as usize].machines;
        let delivery = self.delivery(Some(machines[end]), Some(machines[1 - end]), 1);
        let lost = below(delivery.bits, 1_000_000) < u64::from(self.options.loss_ppm + self.loss);
        let resend = if lost { 2 * delivery.delay + 20 * MS } else { 0 };
        let (at, is_bulk) = self.departure(machines[end], bytes, at);
        let link = &mut self.links[link as usize];
        let last = if is_bulk { link.last_bulk[end].get_or_insert(0) } else { &mut link.last[end] };
        *last = (at + delivery.delay + resend).max(*last + 1);
        (*last, delivery)
    }

    /// Whether this datagram is lost.
    pub fn drops(&self, delivery: Delivery) -> bool {
        below(delivery.bits, 1_000_000) < u64::from(self.options.loss_ppm + self.loss)
    }

    /// A new connection in its handshake.
    pub fn dial(&mut self, ends: [Site; 2], machines: [u16; 2], node: NodeId) -> u32 {
        self.links.push(Link {
            ends,
            machines,
            nodes: [node, NodeId(0)],
            state: LinkState::Dialing,
            pending: Vec::new(),
            pending_gossip: Vec::new(),
            is_drained: false,
            held: [Vec::new(), Vec::new()],
            last: [0; 2],
            last_bulk: [None; 2],
        });
        (self.links.len() - 1) as u32
    }

    /// Buffers a frame until the handshake ends, or drops it if the buffer is full.
    pub fn wait(&mut self, link: u32, to: NodeId, frame: Vec<u8>) {
        let pending = &mut self.links[link as usize].pending;
        if pending.len() < PENDING_MAX {
            pending.push((to, frame));
        }
    }

    /// The live connections between two machines, oldest first.
    pub fn between(&self, a: u16, b: u16) -> Vec<u32> {
        let links =
            self.links.iter().enumerate().filter(|(_, link)| {
                link.state != LinkState::Gone && (link.machines == [a, b] || link.machines == [b, a])
            });
        links.map(|(at, _)| at as u32).collect()
    }

    /// Connections of a machine that are not gone.
    pub fn of_machine(&self, machine: u16) -> Vec<u32> {
        let links = self.links.iter().enumerate();
        links
            .filter(|(_, link)| link.state != LinkState::Gone && link.machines.contains(&machine))
            .map(|(at, _)| at as u32)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> Network {
        let options = config::Network {
            delay_us: 100,
            tail_us: 50,
            hump_ppm: 10_000,
            loss_ppm: 10_000,
            duplicate_ppm: 0,
            late_ppm: 0,
            unknown_ppm: 0,
            damage_ppm: 0,
            idle_ms: 3_000,
            bandwidth: None,
        };
        Network::new(1, options, 3)
    }

    #[test]
    fn frames_of_one_direction_arrive_in_order_and_not_at_once() {
        let mut network = network();
        let ends = [Site { process: 0, shard: 0 }, Site { process: 1, shard: 0 }];
        let link = network.dial(ends, [0, 1], NodeId(1));
        let arrivals: Vec<Time> = (0..2_000).map(|nth| network.arrival(link, 0, 100, nth * 1_000).0).collect();
        assert!(arrivals.windows(2).all(|pair| pair[0] < pair[1]));
        let delays: Vec<Time> = arrivals.iter().enumerate().map(|(nth, at)| at - nth as u64 * 1_000).collect();
        assert!(delays.iter().all(|delay| *delay >= 100_000) && delays.iter().any(|delay| *delay > 5_000_000));
    }

    #[test]
    fn overlapping_cuts_count() {
        let mut network = network();
        assert!(network.block(0, 1, true) && !network.block(0, 1, true));
        assert!(!network.block(0, 1, false) && network.is_blocked(0, 1) && !network.is_blocked(1, 0));
        assert!(network.block(0, 1, false) && !network.is_blocked(0, 1));
    }
}
