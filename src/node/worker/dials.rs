//! Paces the dials of a shard, and keeps the messages that wait for a link.
//!
//! Without turns, nodes that start together with little processor time run all handshakes at once. Each then takes
//! longer than its timeout, and so does each repeat. So the first dial of a target waits for its turn, with its
//! messages. After a failure the target has a backoff, and then waits for another kind of turn, without messages.
//!
//! Invariants:
//! - A target has at most one dial, and messages wait only while that is deferred or runs.
//! - At most `FIRST_DIALS_MAX` first dials run, each to another node. Those of seeds and for gossip never wait.
//! - At most `REDIALS_MAX` dials of failed targets run, in the order in which they were wanted.

use bytes::BytesMut;
use meshwork_core::{id::NodeId, input::PeerShard, limits::BULK_BYTES_MIN, time::Mono, wire::local};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// Most bytes queued for a peer that is being dialled.
const BYTES_MAX: usize = 1 << 20;
/// So many bulk frames are queued for it beside those bytes: a copy and a forwarded write.
const BULK_FRAMES_MAX: usize = 2;
/// Most gossip packets queued for one.
const PACKETS_MAX: usize = 16;
/// A failed dial counts towards the backoff until this long after its delay has ended.
const FAILURE_KEPT: Duration = Duration::from_secs(60);
/// Most concurrent first dials.
const FIRST_DIALS_MAX: usize = 2;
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
    /// Whether this shard runs the control plane.
    gossips: bool,
    /// The dials that run or are deferred.
    running: BTreeMap<DialTarget, Waiting>,
    /// Running first dials. The others wait in `deferred`.
    first: Vec<PeerShard>,
    deferred: VecDeque<(PeerShard, SocketAddr)>,
    failed: BTreeMap<DialTarget, Backoff>,
    /// The failed targets that wait for their turn.
    turns: VecDeque<(DialTarget, SocketAddr)>,
    /// New dials. Their tasks begin after this batch.
    due: Vec<(DialTarget, SocketAddr)>,
}

impl Dials {
    pub(crate) fn new(shard: u16) -> Self {
        Self { gossips: shard == 0, ..Self::default() }
    }

    /// Starts or defers a dial unless there is one. Returns `None` while a failed target waits.
    pub(crate) fn want(&mut self, target: DialTarget, address: SocketAddr, now: Mono) -> Option<&mut Waiting> {
        if !self.running.contains_key(&target) {
            match self.failed.get_mut(&target) {
                None => match target {
                    DialTarget::Peer(peer) if !(self.gossips && peer.shard == 0) => {
                        self.running.insert(target, Waiting::default());
                        self.deferred.push_back((peer, address));
                        self.start_deferred();
                    }
                    DialTarget::Peer(_) | DialTarget::Anyone(_) => self.start(target, address),
                },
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

    fn start_deferred(&mut self) {
        while self.first.len() < FIRST_DIALS_MAX {
            let is_free = |peer: &PeerShard| self.first.iter().all(|other| other.node != peer.node);
            let at = self.deferred.iter().position(|(peer, _)| is_free(peer));
            let Some((peer, address)) = at.and_then(|at| self.deferred.remove(at)) else { return };
            self.first.push(peer);
            self.due.push((DialTarget::Peer(peer), address));
        }
    }

    /// A peer has dialled this shard. Returns the messages of its deferred dial, which is no longer needed.
    pub(crate) fn on_dialled(&mut self, peer: PeerShard) -> Option<Waiting> {
        self.deferred.remove(self.deferred.iter().position(|(other, _)| *other == peer)?);
        self.running.remove(&DialTarget::Peer(peer))
    }

    /// A dial has ended. Returns its messages.
    fn end(&mut self, target: DialTarget) -> Waiting {
        self.first.retain(|peer| DialTarget::Peer(*peer) != target);
        self.running.remove(&target).unwrap_or_default()
    }

    fn give_turns(&mut self) {
        self.start_deferred();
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
        let waiting = self.end(target);
        self.give_turns();
        waiting
    }

    /// A dial has failed, and its messages are dropped. The deferred dials of its node fail with it, or a dead node
    /// would keep a turn for each of its shards. `jitter` is any random number.
    pub(crate) fn on_failed(&mut self, target: DialTarget, now: Mono, jitter: u64) {
        let (doomed, others): (VecDeque<_>, _) = self.deferred.drain(..).partition(|(peer, _)| target.is_of(peer.node));
        self.deferred = others;
        for target in doomed.into_iter().map(|(peer, _)| DialTarget::Peer(peer)).chain([target]) {
            self.back_off(target, now, jitter);
        }
        self.give_turns();
    }

    fn back_off(&mut self, target: DialTarget, now: Mono, jitter: u64) {
        self.end(target);
        let failures = self.failed.get(&target).map_or(0, |backoff| backoff.failures) + 1;
        // Exponential backoff up to 3.2 s. Half of the delay is jitter, so that not all peers dial a returning node at
        // once.
        let most = Duration::from_millis(50 << failures.min(6));
        let until = now + most / 2 + most / 2 * u32::try_from(jitter % 100).expect("below 100") / 100;
        // A removed node is never dialled again.
        self.failed.retain(|_, other| other.is_queued || now.since(other.until) < FAILURE_KEPT);
        self.failed.insert(target, Backoff { failures, until, is_queued: false });
    }

    /// Ends the backoff for all shards of a node that is known to be up.
    pub(crate) fn forget_failures(&mut self, node: NodeId) {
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
    fn first_dials_take_turns_by_node() {
        let mut dials = Dials::new(1);
        let shard = |(node, shard)| PeerShard { node: NodeId(node), shard };
        let target = |place| DialTarget::Peer(shard(place));
        for place in [(1, 0), (1, 1), (1, 2), (2, 0), (2, 1), (3, 0), (4, 0)] {
            assert!(dials.want(target(place), ADDRESS, Mono(0)).unwrap().push_frame(|frame| frame.extend([7])));
        }
        assert_eq!(started(&mut dials), [(1, 0), (2, 0)].map(target));
        assert_eq!(dials.on_dialled(shard((3, 0))).unwrap().frames().count(), 1);
        assert!(dials.on_dialled(shard((2, 0))).is_none(), "that dial runs");
        dials.on_linked(target((2, 0)));
        assert_eq!(started(&mut dials), [target((2, 1))]);
        assert_eq!(dials.on_linked(target((2, 1))).frames().count(), 1);
        assert_eq!(started(&mut dials), [target((4, 0))]);
        dials.on_failed(target((1, 0)), Mono(0), 0);
        assert!(started(&mut dials).is_empty() && dials.want(target((1, 2)), ADDRESS, Mono(1)).is_none());
    }

    #[test]
    fn dials_for_gossip_begin_at_once_and_failed_targets_take_turns() {
        let mut dials = Dials::new(0);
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

        dials.forget_failures(NodeId(4));
        assert!(dials.want(peer(4), ADDRESS, LATER).is_some(), "a node that is up waits for no turn");
        dials.on_linked(peer(2));
        assert_eq!(started(&mut dials), [4, 0].map(peer));
    }
}
