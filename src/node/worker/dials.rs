//! Paces the dials of a shard, and keeps the messages that wait for a link.
//!
//! The first dial of a target begins at once. After a failure the target has a backoff, and then waits for its turn.
//! Without turns, nodes that start together with little processor time run all handshakes at once. Each then takes
//! longer than its timeout, and so does each repeat. For the same reason a dial waits longer for a node that is up:
//! its silence means that it is busy, and a new handshake would add to its work.
//!
//! Invariants:
//! - A target has at most one dial, and messages wait only while that runs.
//! - At most `REDIALS_MAX` dials of failed targets run, in the order in which they were wanted.

use bytes::BytesMut;
use meshwork_core::{id::NodeId, input::PeerShard, limits::BULK_BYTES_MIN, time::Mono, wire::local};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// How long a dial may take, handshake and `Hello` together.
const DIAL_WITHIN: Duration = Duration::from_secs(2);
/// The same for a node that is up. A link survives as long a silence.
const DIAL_UP_WITHIN: Duration = Duration::from_secs(8);
/// Most bytes queued for a peer that is being dialled.
const BYTES_MAX: usize = 1 << 20;
/// So many bulk frames are queued for it beside those bytes: a copy and a forwarded write.
const BULK_FRAMES_MAX: usize = 2;
/// Most gossip packets queued for one.
const PACKETS_MAX: usize = 16;
/// A failed dial counts towards the backoff until this long after its delay has ended.
const FAILURE_KEPT: Duration = Duration::from_secs(60);
/// Most concurrent dials of failed targets.
const REDIALS_MAX: usize = 2;

/// The target of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DialTarget {
    /// A member's shard.
    Peer(PeerShard),
    /// Any node at this address.
    Anyone(SocketAddr),
}

impl DialTarget {
    fn is_of(self, node: NodeId) -> bool {
        matches!(self, Self::Peer(peer) if peer.node == node)
    }
}

/// The messages that are sent once there is a link.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// Frames with their lengths.
    frames: BytesMut,
    /// The lengths of those of `frames` that `BYTES_MAX` does not count.
    bulk_frames: Vec<usize>,
    packets: Vec<Vec<u8>>,
}

impl Waiting {
    /// Queues a frame. Returns `false` if the queue is full.
    pub(crate) fn push_frame(&mut self, encode: impl FnOnce(&mut BytesMut)) -> bool {
        let before = self.frames.len();
        if before - self.bulk_frames.iter().sum::<usize>() >= BYTES_MAX {
            return false;
        }
        local::append(&mut self.frames, encode);
        let length = self.frames.len() - before;
        if length >= BULK_BYTES_MIN && self.bulk_frames.len() < BULK_FRAMES_MAX {
            self.bulk_frames.push(length);
        }
        true
    }

    /// Queues a gossip packet, unless the queue is full.
    pub(crate) fn push_packet(&mut self, packet: &[u8]) {
        if self.packets.len() < PACKETS_MAX {
            self.packets.push(packet.to_vec());
        }
    }

    pub(crate) fn frames(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.frames[..];
        std::iter::from_fn(move || local::next(&mut rest))
    }

    pub(crate) fn packets(&self) -> &[Vec<u8>] {
        &self.packets
    }
}

/// The failed dials of a target.
#[derive(Debug)]
struct Backoff {
    /// Failures in a row.
    failures: u32,
    until: Mono,
    /// The target is in `Dials::turns`.
    is_queued: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Dials {
    running: BTreeMap<DialTarget, Waiting>,
    failed: BTreeMap<DialTarget, Backoff>,
    /// The failed targets that wait for their turn.
    turns: VecDeque<(DialTarget, SocketAddr)>,
    /// New dials. Their tasks begin after this batch.
    due: Vec<(DialTarget, SocketAddr)>,
    /// The members that are up, and the nodes that have made a link since the last view.
    up: BTreeSet<NodeId>,
}

impl Dials {
    /// Starts a dial unless one is running. Returns `None` while the target waits for its backoff or its turn.
    pub(crate) fn want(&mut self, target: DialTarget, address: SocketAddr, now: Mono) -> Option<&mut Waiting> {
        if !self.running.contains_key(&target) {
            match self.failed.get_mut(&target) {
                None => self.start(target, address),
                Some(backoff) if now < backoff.until || backoff.is_queued => {}
                Some(backoff) => {
                    backoff.is_queued = true;
                    self.turns.push_back((target, address));
                    self.give_turns();
                }
            }
        }
        self.running.get_mut(&target)
    }

    fn start(&mut self, target: DialTarget, address: SocketAddr) {
        self.running.insert(target, Waiting::default());
        self.due.push((target, address));
    }

    fn give_turns(&mut self) {
        let redials = self.running.keys().filter(|target| self.failed.contains_key(target)).count();
        for _ in redials..REDIALS_MAX {
            let Some((target, address)) = self.turns.pop_front() else { return };
            self.start(target, address);
        }
    }

    /// Takes the new dials. The caller starts their tasks.
    #[inline]
    pub(crate) fn take_due(&mut self) -> Vec<(DialTarget, SocketAddr)> {
        std::mem::take(&mut self.due)
    }

    /// A dial has made a link. Returns the messages that waited for it.
    pub(crate) fn on_linked(&mut self, target: DialTarget) -> Waiting {
        self.failed.remove(&target);
        let waiting = self.running.remove(&target).unwrap_or_default();
        self.give_turns();
        waiting
    }

    /// A dial has failed, and its messages are dropped. `jitter` is any random number.
    pub(crate) fn on_failed(&mut self, target: DialTarget, now: Mono, jitter: u64) {
        self.running.remove(&target);
        let failures = self.failed.get(&target).map_or(0, |backoff| backoff.failures) + 1;
        // Exponential backoff up to 3.2 s. Half of the delay is jitter, so that not all peers dial a returning node at
        // once.
        let most = Duration::from_millis(50 << failures.min(6));
        let until = now + most / 2 + most / 2 * u32::try_from(jitter % 100).expect("below 100") / 100;
        // A node without a disk gets a new id at each start, and its old one is never dialled again.
        self.failed.retain(|_, other| other.is_queued || now.since(other.until) < FAILURE_KEPT);
        self.failed.insert(target, Backoff { failures, until, is_queued: false });
        self.give_turns();
    }

    /// The time limit of a dial that begins now.
    pub(crate) fn timeout(&self, target: DialTarget) -> Duration {
        let is_up = matches!(target, DialTarget::Peer(peer) if self.up.contains(&peer.node));
        if is_up { DIAL_UP_WITHIN } else { DIAL_WITHIN }
    }

    /// A new view names the members that are up.
    pub(crate) fn on_view(&mut self, up: impl Iterator<Item = NodeId>) {
        self.up.clear();
        up.for_each(|node| self.on_up(node));
    }

    /// A node is known to be up. That ends the backoff of all its shards.
    pub(crate) fn on_up(&mut self, node: NodeId) {
        self.up.insert(node);
        self.failed.retain(|target, _| !target.is_of(node) || self.running.contains_key(target));
        self.turns.retain(|(target, _)| !target.is_of(node));
    }

    /// Drops the frames that wait for a link to `node`.
    pub(crate) fn drop_frames(&mut self, node: NodeId) {
        for (_, waiting) in self.running.iter_mut().filter(|(target, _)| target.is_of(node)) {
            waiting.frames.clear();
            waiting.bulk_frames.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);
    const LATER: Mono = Mono(10_000_000_000);

    fn peer(node: u128) -> DialTarget {
        DialTarget::Peer(PeerShard { node: NodeId(node), shard: 0 })
    }

    fn started(dials: &mut Dials) -> Vec<DialTarget> {
        dials.take_due().into_iter().map(|(target, _)| target).collect()
    }

    #[test]
    fn first_dials_begin_at_once_and_failed_targets_take_turns() {
        let mut dials = Dials::default();
        assert!((0..5).all(|node| dials.want(peer(node), ADDRESS, Mono(0)).is_some()));
        assert_eq!(started(&mut dials).len(), 5);
        (0..5).for_each(|node| dials.on_failed(peer(node), Mono(0), 0));
        assert!(dials.want(peer(0), ADDRESS, Mono(1)).is_none(), "it has a backoff");

        let runs = [0, 1, 2, 3, 4, 2, 9].map(|node| dials.want(peer(node), ADDRESS, LATER).is_some());
        assert_eq!(runs, [true, true, false, false, false, false, true]);
        assert_eq!(started(&mut dials), [0, 1, 9].map(peer));
        dials.on_failed(peer(0), Mono(0), 0);
        assert!(dials.want(peer(0), ADDRESS, LATER).is_none(), "a dead peer must not keep its turn");
        dials.on_linked(peer(1));
        assert_eq!(started(&mut dials), [2, 3].map(peer));

        dials.on_up(NodeId(4));
        assert!(dials.want(peer(4), ADDRESS, LATER).is_some(), "a node that is up waits for no turn");
        dials.on_linked(peer(2));
        assert_eq!(started(&mut dials), [4, 0].map(peer));
    }

    #[test]
    fn a_dial_waits_longer_only_while_its_node_is_up() {
        let mut dials = Dials::default();
        let waits_longer = |dials: &Dials| [1, 2].map(|node| dials.timeout(peer(node)) > DIAL_WITHIN);
        dials.on_up(NodeId(1));
        assert_eq!(waits_longer(&dials), [true, false]);
        dials.on_view([NodeId(2)].into_iter());
        assert_eq!(waits_longer(&dials), [false, true]);
        assert_eq!(dials.timeout(DialTarget::Anyone(ADDRESS)), DIAL_WITHIN);
    }
}
