//! Measures the clocks of peers with pings (control/README.md, "The time of the mesh").
//!
//! The node pings peers every second, and at once when its machine's clock or mesh time has jumped. A peer reads its
//! clocks between the ping and the pong, so each sample is a range as wide as the round trip. The time in a `Hello` is
//! no sample, because it waited for a handshake of unknown length.

use crate::{
    id::NodeId,
    limits::CLOCK_FENCE,
    time::{Mono, Now, Wall},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Older samples are ignored.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(10);
/// The most samples that count. Every input reads them all, and a new node of a large mesh has one of each peer.
const RECENT_MAX: usize = 32;
/// A slower round trip could hide as much as the fence allows.
const ROUND_TRIP_MAX: Duration = CLOCK_FENCE.saturating_mul(2);
/// A peer counts as silent after this time without a pong. It is just below the period of pings.
const PONG_AFTER_MAX: Duration = Duration::from_millis(900);

/// Bounds for a clock minus this process's monotonic time, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffsetRange {
    pub(super) least: i64,
    pub(super) most: i64,
}

impl OffsetRange {
    pub(super) fn exactly(offset: i64) -> Self {
        Self { least: offset, most: offset }
    }

    pub(super) fn middle(self) -> i64 {
        self.least + (self.most - self.least) / 2
    }

    /// How far the middle may be off.
    pub(super) fn error(self) -> i64 {
        self.most - self.middle()
    }
}

/// How reliable a node's time is for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Trust {
    /// The node just started and has no time yet.
    #[default]
    None,
    /// The node uses its machine's clock and has compared it with no other.
    Own,
    /// The node agrees with another one.
    Shared,
}

impl Trust {
    /// The number on the wire. A newer version may know more levels.
    pub fn to_wire(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Own => 1,
            Self::Shared => 2,
        }
    }

    fn of_wire(level: u8) -> Self {
        match level {
            0 => Self::None,
            1 => Self::Own,
            _ => Self::Shared,
        }
    }
}

/// The clocks in a pong.
#[derive(Clone, Copy, Debug)]
pub struct ClockReport {
    /// The peer's mesh time, or a lower bound of it while the peer waits for one.
    pub wall: Wall,
    /// The clock of its machine.
    pub machine: Wall,
    /// The `Trust` of its time.
    pub trust: u8,
}

/// One peer's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) time: OffsetRange,
    pub(super) machine: OffsetRange,
    pub(super) trust: Trust,
    pub(super) at: Mono,
}

/// The pings in flight, and the last sample of each peer.
#[derive(Debug, Default)]
pub(super) struct PeerClocks {
    samples: BTreeMap<NodeId, Sample>,
    /// The samples of the peers that answered last, oldest first.
    recent: Vec<(NodeId, Sample)>,
    /// When the newest ping went to each peer, under which number.
    pings: BTreeMap<NodeId, (u64, Mono)>,
    nonce: u64,
    /// Peers that did not answer a ping for a second, and have not since.
    silent: BTreeSet<NodeId>,
}

impl PeerClocks {
    /// Records a ping to `peer`, and returns its nonce.
    pub(super) fn on_ping(&mut self, peer: NodeId, now: Mono) -> u64 {
        self.nonce += 1;
        self.pings.insert(peer, (self.nonce, now));
        self.nonce
    }

    /// Peers that have stopped answering pings. Each is returned once, until it answers again.
    pub(super) fn newly_silent(&mut self, now: Mono) -> Vec<NodeId> {
        let unanswered = self.pings.iter().filter(|(_, (_, sent))| now.since(*sent) >= PONG_AFTER_MAX);
        let newly: Vec<NodeId> = unanswered.map(|(peer, _)| *peer).filter(|peer| !self.silent.contains(peer)).collect();
        self.silent.extend(&newly);
        newly
    }

    /// Takes the pong of `peer`. Only the answer to the newest ping gives a sample.
    pub(super) fn on_pong(&mut self, peer: NodeId, nonce: u64, report: ClockReport, now: Now) {
        self.silent.remove(&peer);
        let Some((_, sent)) = self.pings.get(&peer).copied().filter(|(newest, _)| *newest == nonce) else { return };
        self.pings.remove(&peer);
        let round_trip = now.mono.since(sent);
        if round_trip > ROUND_TRIP_MAX {
            return;
        }
        let reading = |wall: Wall| {
            let least = crate::clock::offset_of(Now { wall, ..now });
            OffsetRange { least, most: least.saturating_add(i64::try_from(round_trip.as_millis()).unwrap_or(i64::MAX)) }
        };
        let time = reading(report.wall);
        let machine = reading(report.machine);
        let sample = Sample { time, machine, trust: Trust::of_wire(report.trust), at: now.mono };
        self.samples.insert(peer, sample);
        self.recent.retain(|(other, _)| *other != peer);
        self.recent.drain(..(self.recent.len() + 1).saturating_sub(RECENT_MAX));
        self.recent.push((peer, sample));
    }

    /// Forgets a peer that is down.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.samples.remove(&peer);
        self.recent.retain(|(other, _)| *other != peer);
        self.pings.remove(&peer);
        self.silent.remove(&peer);
    }

    pub(super) fn of(&self, peer: NodeId) -> Option<&Sample> {
        self.samples.get(&peer)
    }

    pub(super) fn fresh(&self, now: Mono) -> impl Iterator<Item = &Sample> {
        self.recent.iter().map(|(_, sample)| sample).filter(move |sample| now.since(sample.at) <= SAMPLE_AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        Now { mono: Mono(ms * 1_000_000), wall: Wall(1_000_000 + ms) }
    }

    #[test]
    fn a_peers_clock_was_read_between_ping_and_pong() {
        let mut peers = PeerClocks::default();
        let nonce = peers.on_ping(NodeId(1), at(0).mono);
        let report = ClockReport { wall: Wall(1_000_035), machine: Wall(2_000_000), trust: 9 };
        peers.on_pong(NodeId(1), nonce + 1, report, at(10));
        assert!(peers.of(NodeId(1)).is_none(), "that was no answer to the newest ping");
        peers.on_pong(NodeId(1), nonce, report, at(30));
        let sample = peers.of(NodeId(1)).unwrap();
        assert_eq!(sample.time, OffsetRange { least: 1_000_005, most: 1_000_035 });
        assert_eq!((sample.time.middle(), sample.time.error()), (1_000_020, 15));
        assert_eq!((sample.machine.least, sample.trust), (1_999_970, Trust::Shared));
        assert_eq!((peers.fresh(at(10_030).mono).count(), peers.fresh(at(10_031).mono).count()), (1, 0));
    }

    #[test]
    fn a_peer_falls_silent_once_until_it_answers() {
        let mut peers = PeerClocks::default();
        let nonce = peers.on_ping(NodeId(1), at(1_000).mono);
        assert!(peers.newly_silent(at(1_500).mono).is_empty());
        assert_eq!(peers.newly_silent(at(2_000).mono), [NodeId(1)]);
        assert!(peers.newly_silent(at(2_000).mono).is_empty());
        peers.on_pong(NodeId(1), nonce, ClockReport { wall: Wall(5), machine: Wall(5), trust: 0 }, at(2_100));
        let late = peers.on_ping(NodeId(1), at(3_000).mono);
        assert!(late > nonce);
        assert_eq!(peers.newly_silent(at(4_000).mono), [NodeId(1)]);
    }
}
