//! Finds out whether this node is slow or half-reachable, and which other nodes say so of themselves
//! (control/README.md, "Slow nodes").
//!
//! Each ping tells its receiver whether the sender finds it slow. A node judges itself by these complaints, and by the
//! peers that it cannot reach. It announces the result in a `HealthReport`, which all pings pass on.
//!
//! Invariants:
//! - Only a node itself decides that it is passed over. So all nodes agree, and it has stopped deciding on its keys
//!   before another owner begins.
//! - A mesh in which all nodes are equally far apart passes over none.

use crate::id::NodeId;
use crate::outbox::Impairment;
use crate::time::{Mono, Wall};
use crate::wire::control::HealthReport;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A round trip is slow from this time on, if it is also `SLOW_FACTOR` times that of the fastest other peer. An edit
/// takes up to three round trips within `WRITE_TIMEOUT`.
const SLOW_FROM: Duration = Duration::from_millis(100);
const SLOW_FACTOR: u32 = 4;
/// A peer is slow after so many slow round trips in a row, over this time. A busy machine has fast ones between.
const SLOW_FOR: Duration = Duration::from_secs(1);
const SLOW_PINGS_MIN: u8 = 3;
/// A node is slow if so many peers complain. One complaint may come from a bad link.
const COMPLAINTS_MIN: usize = 2;
/// A complaint counts for this long.
const COMPLAINT_KEPT: Duration = Duration::from_secs(3);
/// A peer is unreachable after this time without a pong.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// The same before its first pong, when a dial may wait for its backoff.
const NEVER_REACHED_AFTER: Duration = Duration::from_secs(8);
/// A node stays passed over for this long after its last impairment.
const HOLD: Duration = Duration::from_secs(10);
/// A report is valid for this long. In a mesh of hundreds of nodes it takes some seconds to reach all.
const REPORT_KEPT: Duration = Duration::from_secs(15);
/// The most reports in one ping, and the most peers in one report.
const REPORTS_MAX: usize = 16;
/// The most suspects that a tick pings beside its random peers.
const SUSPECTS_MAX: usize = 3;

/// The pings to one peer.
#[derive(Debug, Default)]
struct Probes {
    /// The oldest ping without a pong: its nonce, and when it was sent.
    waiting: Option<(u64, Mono)>,
    round_trip: Option<Duration>,
    /// When the ping of that round trip was sent.
    measured_at: Mono,
    /// The slow round trips since the last fast one: their number, and the time from the first ping to the last pong.
    slow_pings: u8,
    slow_during: Option<(Mono, Mono)>,
}

impl Probes {
    fn is_slow(&self) -> bool {
        self.slow_pings >= SLOW_PINGS_MIN && self.slow_during.is_some_and(|(from, to)| to.since(from) >= SLOW_FOR)
    }

    /// The last round trip if its ping left at `from` or later, or the longer time that a ping has waited by `now`.
    fn round_trip_since(&self, from: Mono, now: Mono) -> Option<Duration> {
        let waited = self.waiting.map(|(_, sent)| now.since(sent)).filter(|waited| *waited >= SLOW_FROM);
        self.round_trip.filter(|_| self.measured_at >= from).max(waited)
    }

    fn is_unreachable(&self, now: Mono) -> bool {
        let limit = if self.round_trip.is_some() { UNREACHABLE_AFTER } else { NEVER_REACHED_AFTER };
        self.waiting.is_some_and(|(_, since)| now.since(since) >= limit)
    }
}

/// See the module.
#[derive(Debug)]
pub struct SlowNodes {
    me: NodeId,
    probes: BTreeMap<NodeId, Probes>,
    /// The peers with an unanswered ping. Each ping looks at them, and a large mesh has few.
    unanswered: BTreeSet<NodeId>,
    /// When each peer last complained about this node.
    complaints: BTreeMap<NodeId, Mono>,
    /// The newest report of each other node, and when it arrived.
    reports: BTreeMap<NodeId, (HealthReport, Mono)>,
    /// Why this node is passed over, and when that was last true.
    impairment: Option<(Impairment, Mono)>,
    /// This node sends a report until this time, so that a good one replaces each bad one.
    reports_until: Mono,
}

impl SlowNodes {
    /// The state of a node that has sent no ping.
    pub fn new(me: NodeId) -> Self {
        let (probes, unanswered, complaints, reports) = Default::default();
        Self { me, probes, unanswered, complaints, reports, impairment: None, reports_until: Mono::default() }
    }

    /// Why this node is passed over; `None` if it is not.
    pub fn impairment(&self) -> Option<Impairment> {
        self.impairment.map(|(impairment, _)| impairment)
    }

    /// The number of peers that find this node slow.
    pub fn complaints(&self) -> usize {
        self.complaints.len()
    }

    /// Whether other owners decide on the keys of `node`.
    pub fn is_passed_over(&self, node: NodeId) -> bool {
        if node == self.me {
            return self.impairment.is_some();
        }
        self.reports.get(&node).is_some_and(|(report, _)| report.passed_over)
    }

    /// All nodes for which `is_passed_over` holds.
    pub fn passed_over(&self) -> impl Iterator<Item = NodeId> {
        std::iter::once(&self.me).chain(self.reports.keys()).copied().filter(|node| self.is_passed_over(*node))
    }

    /// Records a ping. Returns whether it complains about `peer`, and the reports that it carries.
    pub fn on_ping(&mut self, peer: NodeId, nonce: u64, now: Mono, wall: Wall) -> (bool, Vec<HealthReport>) {
        self.probes.entry(peer).or_default().waiting.get_or_insert((nonce, now));
        self.unanswered.insert(peer);
        let complains = self.complains_about(peer, now);
        let own = (now < self.reports_until).then(|| HealthReport {
            node: self.me,
            at: wall,
            passed_over: self.impairment.is_some(),
            unreachable: self.unreachable(now).take(REPORTS_MAX).collect(),
        });
        let mut others: Vec<&HealthReport> = self.reports.values().map(|(report, _)| report).collect();
        others.sort_by_key(|report| (!report.passed_over, std::cmp::Reverse(report.at)));
        (complains, own.into_iter().chain(others.into_iter().cloned()).take(REPORTS_MAX).collect())
    }

    /// Whether `peer` is slow while others are fast. If this node or the whole network is busy, all pings take long,
    /// and the earlier round trips of other peers prove nothing.
    fn complains_about(&self, peer: NodeId, now: Mono) -> bool {
        let Some(probes) = self.probes.get(&peer).filter(|probes| probes.is_slow()) else { return false };
        let Some(((from, _), took)) = probes.slow_during.zip(probes.round_trip) else { return false };
        let others = self.probes.iter().filter(|(other, _)| **other != peer);
        let recent = others.filter_map(|(_, other)| other.round_trip_since(from, now));
        let fast = recent.clone().filter(|other| *other * SLOW_FACTOR <= took).count();
        // If most peers are slow, they are in another place and serve each other well.
        let is_rare = 2 * self.probes.values().filter(|it| it.is_slow()).count() <= self.probes.len();
        is_rare && fast > 0 && 2 * fast >= recent.count()
    }

    /// `peer` has answered the ping with this nonce. Returns whether it needs another ping at once, because it may have
    /// turned slow.
    pub fn on_pong(&mut self, peer: NodeId, nonce: u64, now: Mono) -> bool {
        let Some(probes) = self.probes.get_mut(&peer) else { return false };
        // The pong of a later ping shows only that the oldest one was lost.
        let answered = probes.waiting.take_if(|(oldest, _)| nonce >= *oldest).filter(|(oldest, _)| nonce == *oldest);
        if probes.waiting.is_none() {
            self.unanswered.remove(&peer);
        }
        let Some((_, sent)) = answered else { return false };
        let (took, was_slow) = (now.since(sent), probes.is_slow());
        let mut others = self.probes.iter().filter(|(other, _)| **other != peer).filter_map(|(_, it)| it.round_trip);
        let is_slow = took >= SLOW_FROM && others.any(|other| took >= other * SLOW_FACTOR);
        let probes = self.probes.entry(peer).or_default();
        (probes.round_trip, probes.measured_at) = (Some(took), sent);
        probes.slow_pings = if is_slow { probes.slow_pings.saturating_add(1) } else { 0 };
        probes.slow_during = is_slow.then(|| (probes.slow_during.map_or(sent, |(from, _)| from), now));
        is_slow && !was_slow
    }

    /// Takes the complaint and the reports in a ping of `peer`.
    pub fn on_pinged(&mut self, peer: NodeId, complains: bool, reports: Vec<HealthReport>, now: Mono, wall: Wall) {
        if complains {
            self.complaints.insert(peer, now);
        } else {
            self.complaints.remove(&peer);
        }
        let is_valid = |report: &HealthReport| report.at + REPORT_KEPT > wall && report.at < wall + REPORT_KEPT;
        for report in reports.into_iter().take(REPORTS_MAX).filter(is_valid) {
            if report.node == self.me {
                // It may come from an earlier process of this node.
                if report.passed_over {
                    self.reports_until = now + REPORT_KEPT;
                }
            } else if self.reports.get(&report.node).is_none_or(|(known, _)| known.at < report.at) {
                self.reports.insert(report.node, (report, now));
            }
        }
    }

    /// `peer` went down or came up, so its earlier pings say nothing.
    pub fn forget(&mut self, peer: NodeId) {
        self.probes.remove(&peer);
        self.unanswered.remove(&peer);
        self.complaints.remove(&peer);
    }

    /// Forgets the pings to all nodes but `peers`, which are sorted.
    pub fn retain(&mut self, peers: &[NodeId]) {
        self.probes.retain(|peer, _| peers.binary_search(peer).is_ok());
        self.unanswered.retain(|peer| self.probes.contains_key(peer));
    }

    /// This process was paused, so its pings in flight measure nothing.
    pub fn on_paused(&mut self) {
        self.probes.values_mut().for_each(|probes| probes.waiting = None);
        self.unanswered.clear();
    }

    fn unreachable(&self, now: Mono) -> impl Iterator<Item = NodeId> + '_ {
        self.unanswered
            .iter()
            .copied()
            .filter(move |peer| self.probes.get(peer).is_some_and(|it| it.is_unreachable(now)))
    }

    /// The reports of the unreachable peers that cannot reach this node either. A report proves that its node is alive.
    pub fn cut_off(&self, now: Mono) -> impl Iterator<Item = &HealthReport> + '_ {
        let reports = self.unreachable(now).filter_map(|peer| self.reports.get(&peer));
        reports.map(|(report, _)| report).filter(|report| report.unreachable.contains(&self.me))
    }

    /// The peers that need another ping soon, because they were slow or silent, or say that this node is.
    pub fn suspects(&self) -> impl Iterator<Item = NodeId> + '_ {
        let doubtful =
            self.probes.iter().filter(|(_, it)| it.slow_pings > 0 || it.waiting.is_some()).map(|(peer, _)| *peer);
        let accusing = self.reports.iter().filter(|(_, (it, _))| it.unreachable.contains(&self.me)).map(|it| *it.0);
        accusing.chain(doubtful).take(SUSPECTS_MAX)
    }

    /// Judges this node again. Returns whether it has begun or ceased to be passed over.
    pub fn update(&mut self, now: Mono, wall: Wall) -> bool {
        self.complaints.retain(|_, at| now.since(*at) < COMPLAINT_KEPT);
        self.reports.retain(|_, (report, arrived)| now.since(*arrived) < REPORT_KEPT && report.at + REPORT_KEPT > wall);
        let (was_passed_over, unreachable) = (self.impairment.is_some(), self.unreachable(now).count());
        // Of two nodes that are cut off from each other, the one that reaches fewer peers is passed over, or both.
        if self.cut_off(now).any(|report| report.unreachable.len() <= unreachable) {
            self.impairment = Some((Impairment::HalfReachable, now));
        } else if self.complaints.len() >= COMPLAINTS_MIN {
            self.impairment = Some((Impairment::Slow, now));
        }
        if unreachable > 0 || self.impairment.is_some() {
            self.reports_until = now + REPORT_KEPT;
        }
        self.impairment.take_if(|(_, last)| now.since(*last) >= HOLD);
        was_passed_over != self.impairment.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes that ping each other once a second.
    struct Mesh {
        nodes: Vec<SlowNodes>,
        second: u64,
    }

    impl Mesh {
        fn new(count: u128) -> Self {
            Self { nodes: (0..count).map(|node| SlowNodes::new(NodeId(node))).collect(), second: 100 }
        }

        /// Runs so many seconds, and returns the nodes that are passed over then. All nodes must agree on them.
        /// `round_trip` is in milliseconds; `None`: the two nodes cannot reach each other.
        fn run(&mut self, seconds: u64, round_trip: impl Fn(usize, usize) -> Option<u64>) -> Vec<usize> {
            let (count, id) = (self.nodes.len(), |node: usize| NodeId(node as u128));
            for _ in 0..seconds {
                self.second += 1;
                let (now, wall) = (Mono(self.second * 1_000_000_000), Wall(self.second * 1_000));
                for from in 0..count {
                    self.nodes[from].update(now, wall);
                    for to in (0..count).filter(|to| *to != from) {
                        let (complains, reports) = self.nodes[from].on_ping(id(to), self.second, now, wall);
                        let Some(took) = round_trip(from.min(to), from.max(to)) else { continue };
                        self.nodes[to].on_pinged(id(from), complains, reports, now, wall);
                        self.nodes[from].on_pong(id(to), self.second, now + Duration::from_millis(took));
                    }
                }
            }
            let seen = |by: &SlowNodes| (0..count).filter(|node| by.is_passed_over(id(*node))).collect::<Vec<_>>();
            assert!(self.nodes.iter().all(|node| seen(node) == seen(&self.nodes[0])), "the nodes disagree");
            seen(&self.nodes[0])
        }
    }

    #[test]
    fn a_slow_node_is_passed_over_within_seconds_and_until_it_has_been_fast_for_long() {
        let (mut mesh, slow) = (Mesh::new(3), |_, other| Some(if other == 2 { 200 } else { 1 }));
        assert_eq!(mesh.run(3, |_, _| Some(1)), [0; 0]);
        assert_eq!(mesh.run(2, slow), [0; 0], "two slow pings are noise");
        assert_eq!(mesh.run(3, |_, _| Some(1)), [0; 0]);
        assert_eq!(mesh.run(4, slow), [2]);
        assert_eq!(mesh.run(8, |_, _| Some(1)), [2]);
        assert_eq!(mesh.run(6, |_, _| Some(1)), [0; 0]);
    }

    #[test]
    fn distance_alone_and_dead_peers_pass_over_no_node() {
        assert_eq!(Mesh::new(4).run(9, |_, _| Some(150)), [0; 0]);
        assert_eq!(Mesh::new(6).run(9, |one, other| Some(if one / 3 == other / 3 { 1 } else { 150 })), [0; 0]);
        assert_eq!(Mesh::new(4).run(9, |one, other| Some(if (one, other) == (0, 1) { 150 } else { 1 })), [0; 0]);
        assert_eq!(Mesh::new(4).run(9, |_, other| (other != 3).then_some(1)), [0; 0]);
    }

    #[test]
    fn a_peer_gets_no_complaint_while_all_recent_pings_are_slow() {
        let mut node = SlowNodes::new(NodeId(0));
        let mut ping = |peer: u128, second: u64, took_ms: u64| {
            let now = Mono(second * 1_000_000_000);
            let (complains, _) = node.on_ping(NodeId(peer), second, now, Wall(second * 1_000));
            node.on_pong(NodeId(peer), second, now + Duration::from_millis(took_ms));
            complains
        };
        assert!(!(1..6).any(|peer| ping(peer, 1, 1)));
        assert!(!(2..6).any(|second| ping(1, second, 200)), "no other peer was measured since");
        assert!(!ping(2, 6, 150) && !ping(3, 6, 150) && !ping(4, 6, 1) && !ping(1, 6, 200));
        assert!(!ping(5, 7, 1) && ping(1, 7, 200));
    }

    #[test]
    fn the_node_that_reaches_fewer_peers_is_passed_over() {
        let (mut mesh, one_cut) = (Mesh::new(5), |one, other| ((one, other) != (1, 2)).then_some(1));
        assert_eq!(mesh.run(1, |_, _| Some(1)), [0; 0]);
        assert_eq!(mesh.run(7, |one, other| (one > 1 || other != 4).then_some(1)), [4]);
        mesh = Mesh::new(5);
        assert_eq!(mesh.run(7, one_cut), [0; 0], "the first link may take long");
        assert_eq!(mesh.run(6, one_cut), [1, 2]);
    }
}
