//! Flow control by bytes: the values in flight to each peer, and how many more it may get (coordinator/README.md,
//! "Flow control").
//!
//! A *flight* is one value on its way to one peer, until that peer answers. A *window* bounds the flights of one kind
//! to one node. Its size follows the measured delay: it grows while flights end soon after the link's round trip, and
//! shrinks when they queue. So the backlog of a burst stays with writes that have no version yet.
//!
//! A *total* bounds all windows of one kind together, because they share this node's link and processor. It is halved
//! when flights are late at several nodes.
//!
//! Invariants:
//! - An empty window and an empty total are open, so a value of any size can leave.
//! - Copies and forwarded requests have separate windows. A copy never waits at its receiver, so two nodes that forward
//!   to each other cannot block each other.
//! - Bulk values have separate windows, because smaller ones pass them on the link.

use crate::id::NodeId;
use crate::limits::BULK_BYTES_MIN;
use crate::origin::{OperationId, PeerShard};
use crate::outbox::LinkActivity;
use crate::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the links with flights are polled for progress.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// A flight has stalled after this time without a packet from its peer. A busy machine causes shorter silences.
const STALLED_AFTER: Duration = Duration::from_millis(250);
/// QUIC repeats a lost packet after about two round trips, and doubles that time after each further loss. So three
/// losses in a row add this many round trips to that silence.
const STALLED_ROUND_TRIPS: u32 = 16;
/// A long value keeps its receiver busy, so it adds half of its `transfer_time` too. This bounds the sum.
const STALLED_AFTER_MAX: Duration = Duration::from_secs(2);
/// A total counts as congested for this long after it was halved.
const CONGESTED_FOR: Duration = Duration::from_secs(3);
/// The first and the smallest total, bytes.
const TOTAL_FIRST: u64 = 256 << 10;
const TOTAL_MIN: u64 = 64 << 10;
/// A peer lags after this silence beyond its round trip. QUIC acknowledges bytes within 25 ms.
const LAGS_AFTER: Duration = Duration::from_millis(60);
/// The bytes in flight add their `transfer_time` divided by this, up to `STALLED_AFTER`.
const LAG_SHARE: u32 = 32;
/// A saturated peer also lags if another owner takes bytes this many times as fast.
const LAG_FACTOR: u64 = 8;
/// A rate is compared with others for this long after it was measured.
const RATE_AGE_MAX: Duration = Duration::from_secs(2);
/// An idle window is forgotten after this time.
const WINDOW_KEPT: Duration = Duration::from_secs(10);
/// The queueing delay that a window aims at. Small requests wait as long behind values that are not bulk.
const DELAY: Duration = Duration::from_millis(50);
const BULK_DELAY: Duration = Duration::from_millis(100);
/// A forwarded write crosses a link three times before its reply leaves.
const FORWARD_CROSSINGS: u32 = 3;
/// The time that a flight gets for the receiver's disk.
const DISK_DELAY: Duration = Duration::from_millis(250);
/// The first and the smallest window, bytes.
const WINDOW_FIRST: u64 = 64 << 10;
const WINDOW_MIN: u64 = 16 << 10;
/// The largest window is the memory limit divided by this, within the bounds below.
const WINDOW_SHARE: u64 = 16;
const WINDOW_MAX: (u64, u64) = (256 << 10, 8 << 20);

fn transfer_time(bytes: u64) -> Duration {
    crate::limits::transfer_time(usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// The kind of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WindowKind {
    is_forward: bool,
    is_bulk: bool,
}

impl WindowKind {
    pub(crate) const ALL: [Self; 4] = [
        Self { is_forward: false, is_bulk: false },
        Self { is_forward: true, is_bulk: false },
        Self { is_forward: false, is_bulk: true },
        Self { is_forward: true, is_bulk: true },
    ];

    /// Its place in `ALL`.
    fn index(self) -> usize {
        usize::from(self.is_forward) + 2 * usize::from(self.is_bulk)
    }

    /// The window of a copy of this size.
    pub(crate) fn copy(bytes: usize) -> Self {
        Self { is_forward: false, is_bulk: bytes >= BULK_BYTES_MIN }
    }

    /// The window of a forwarded request of this size.
    pub(crate) fn forward(bytes: usize) -> Self {
        Self { is_forward: true, ..Self::copy(bytes) }
    }
}

#[derive(Debug)]
struct Window {
    size: u64,
    in_flight: u64,
    round_trip: Duration,
    /// Bytes a second in its last flight. Unless the window is saturated, the link could carry more.
    rate: u64,
    is_saturated: bool,
    measured_at: Mono,
    used_at: Mono,
}

impl Window {
    /// The time that a flight should take.
    fn target(&self, flight: &Flight) -> Duration {
        self.round_trip * flight.crossings() + flight.delay()
    }

    /// Whether a flight has queued for so long that its window alone does not explain it.
    fn is_late(&self, flight: &Flight, now: Mono) -> bool {
        // The target of a forwarded write allows for its further crossings, which seldom all queue.
        let margin = if flight.kind.is_forward { Duration::ZERO } else { flight.delay() };
        now.since(flight.sent) > self.target(flight) + margin
    }

    /// Adapts the size to a flight that has taken this long.
    fn measure(&mut self, flight: &Flight, size_max: u64, now: Mono) {
        let (took, target, delay) = (now.since(flight.sent), self.target(flight), flight.delay());
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
        // At the measured rate, so many bytes cross within the target.
        let fitting = flight.load.saturating_mul(micros(target)) / micros(took);
        (self.rate, self.measured_at) = (flight.load.saturating_mul(1_000_000) / micros(took), now);
        self.is_saturated = took + delay / 2 > target;
        let wanted = if took > target {
            self.size.min(fitting)
        } else if 2 * flight.load < self.size {
            // The flight proves nothing about a window that it has hardly used.
            self.size
        } else if self.is_saturated {
            fitting.clamp(self.size, self.size + flight.bytes)
        } else {
            self.size + 3 * flight.bytes
        };
        self.size = wanted.clamp(WINDOW_MIN, size_max);
    }
}

#[derive(Debug)]
struct Flight {
    kind: WindowKind,
    is_durable: bool,
    bytes: u64,
    /// The bytes of its window when it left, with its own.
    load: u64,
    sent: Mono,
}

impl Flight {
    fn crossings(&self) -> u32 {
        if self.kind.is_forward { FORWARD_CROSSINGS } else { 1 }
    }

    /// The time that it may take beyond its round trips.
    fn delay(&self) -> Duration {
        let delay = if self.kind.is_bulk { BULK_DELAY } else { DELAY } * self.crossings();
        if self.is_durable { delay + DISK_DELAY } else { delay }
    }
}

/// The flights of one kind to all nodes.
#[derive(Clone, Copy, Debug)]
struct Total {
    size: u64,
    /// Its bytes and flights. Each poll subtracts the stalled flights.
    in_flight: u64,
    flights: usize,
    /// When it was last halved. Only later flights can halve it again.
    halved_at: Option<Mono>,
    /// The time of the last flight that was answered.
    took: Duration,
}

impl Total {
    const FIRST: Self = Self { size: TOTAL_FIRST, in_flight: 0, flights: 0, halved_at: None, took: Duration::ZERO };

    /// One flight never closes it, because its receiver alone may be slow.
    fn is_open(&self) -> bool {
        self.in_flight < self.size || self.flights < 2
    }

    fn is_congested(&self, now: Mono) -> bool {
        self.halved_at.is_some_and(|at| now.since(at) < CONGESTED_FOR)
    }

    /// A flight of `bytes` has hardly queued.
    fn grow(&mut self, bytes: u64, now: Mono) {
        if 2 * (self.in_flight + bytes) >= self.size {
            self.size += if self.is_congested(now) { bytes / 4 } else { 2 * bytes };
        }
    }
}

/// The progress of a link with flights.
#[derive(Debug)]
struct Progress {
    flights: usize,
    /// `LinkActivity::received` at the last poll.
    received: Option<u64>,
    /// When the peer last sent a packet, or the first of the flights left.
    heard_at: Mono,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct SendWindows {
    windows: BTreeMap<(NodeId, WindowKind), Window>,
    flights: BTreeMap<(OperationId, PeerShard), Flight>,
    links: BTreeMap<PeerShard, Progress>,
    size_max: u64,
    poll_at: Option<Mono>,
    polled_at: Mono,
    totals: [Total; WindowKind::ALL.len()],
    /// A window may have opened since `take_change`.
    has_changed: bool,
}

impl SendWindows {
    /// The windows of a shard with this memory limit.
    pub(crate) fn new(memory: u64) -> Self {
        Self {
            windows: BTreeMap::new(),
            flights: BTreeMap::new(),
            links: BTreeMap::new(),
            size_max: (memory / WINDOW_SHARE).clamp(WINDOW_MAX.0, WINDOW_MAX.1),
            poll_at: None,
            polled_at: Mono::default(),
            totals: [Total::FIRST; WindowKind::ALL.len()],
            has_changed: false,
        }
    }

    /// Whether any value is in flight.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        !self.flights.is_empty()
    }

    /// Whether a window may have opened, or begun to lag, since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Whether a window takes another value.
    pub(crate) fn is_open(&self, node: NodeId, kind: WindowKind) -> bool {
        self.totals[kind.index()].is_open()
            && self.windows.get(&(node, kind)).is_none_or(|window| window.in_flight < window.size)
    }

    /// Whether flights of any kind were late at several nodes a moment ago.
    pub(crate) fn is_congested(&self, now: Mono) -> bool {
        self.totals.iter().any(|total| total.is_congested(now))
    }

    /// The time that a flight needs while its total is congested; zero otherwise.
    pub(crate) fn congested_time(&self, kind: WindowKind, now: Mono) -> Duration {
        let total = &self.totals[kind.index()];
        if total.is_congested(now) { total.took } else { Duration::ZERO }
    }

    /// Whether a window holds as much as its largest size. A lagging peer gets no further copy then.
    pub(crate) fn is_full(&self, node: NodeId, kind: WindowKind) -> bool {
        self.windows.get(&(node, kind)).is_some_and(|window| window.in_flight >= self.size_max)
    }

    /// Whether `peer` is silent, or takes bytes far more slowly than one of `others`.
    pub(crate) fn lags(
        &self,
        peer: PeerShard,
        kind: WindowKind,
        mut others: impl Iterator<Item = NodeId>,
        now: Mono,
    ) -> bool {
        let Some(window) = self.windows.get(&(peer.node, kind)) else { return false };
        let is_faster = |other: &Window| {
            now.since(other.measured_at) < RATE_AGE_MAX && other.rate > window.rate.saturating_mul(LAG_FACTOR)
        };
        self.is_silent(peer, window)
            || window.is_saturated && others.any(|other| self.windows.get(&(other, kind)).is_some_and(is_faster))
    }

    fn is_silent(&self, peer: PeerShard, window: &Window) -> bool {
        let allowed = (LAGS_AFTER + transfer_time(window.in_flight) / LAG_SHARE).min(STALLED_AFTER);
        self.silence(peer).is_some_and(|silence| silence > window.round_trip + allowed)
    }

    /// For how long the polls have found a link with flights silent.
    fn silence(&self, peer: PeerShard) -> Option<Duration> {
        self.links.get(&peer).map(|link| self.polled_at.since(link.heard_at))
    }

    /// Counts the flights of a kind again, and halves their total if they are late at several nodes.
    fn update_total(&mut self, kind: WindowKind, now: Mono) {
        let mut total = Total { in_flight: 0, flights: 0, ..self.totals[kind.index()] };
        let (mut first_late, mut is_congested) = (None, false);
        let moves = |to: &PeerShard| self.silence(*to).is_some_and(|silence| silence < STALLED_AFTER);
        for ((_, to), flight) in self.flights.iter().filter(|((_, to), flight)| flight.kind == kind && moves(to)) {
            (total.in_flight, total.flights) = (total.in_flight + flight.bytes, total.flights + 1);
            // Dead peers are no sign of congestion.
            let is_late = |window: &Window| window.is_late(flight, now) && !self.is_silent(*to, window);
            if total.halved_at <= Some(flight.sent) && self.windows.get(&(to.node, kind)).is_some_and(is_late) {
                is_congested |= *first_late.get_or_insert(to.node) != to.node;
            }
        }
        if is_congested {
            (total.size, total.halved_at) = ((total.size.min(total.in_flight) / 2).max(TOTAL_MIN), Some(now));
        }
        self.totals[kind.index()] = total;
    }

    /// The request `id` sends `bytes` to a peer. `is_durable`: the peer answers after its disk. A flight of no bytes
    /// has progress like others, but its time sizes no window.
    pub(crate) fn on_sent(
        &mut self,
        (id, to): (OperationId, PeerShard),
        kind: WindowKind,
        bytes: usize,
        is_durable: bool,
        now: Mono,
    ) {
        self.take(id, to);
        let window = self.windows.entry((to.node, kind)).or_insert(Window {
            size: WINDOW_FIRST,
            in_flight: 0,
            round_trip: Duration::ZERO,
            rate: 0,
            is_saturated: false,
            measured_at: now,
            used_at: now,
        });
        (window.in_flight, window.used_at) = (window.in_flight + bytes as u64, now);
        self.flights
            .insert((id, to), Flight { kind, is_durable, bytes: bytes as u64, load: window.in_flight, sent: now });
        let link = self.links.entry(to).or_insert(Progress { flights: 0, received: None, heard_at: now });
        if link.flights == 0 {
            link.heard_at = now;
        }
        link.flights += 1;
        let total = &mut self.totals[kind.index()];
        (total.in_flight, total.flights) = (total.in_flight + bytes as u64, total.flights + 1);
        self.poll_at.get_or_insert(now + POLL_EVERY);
    }

    /// A peer has answered the request `id`. Returns whether that ends a flight.
    pub(crate) fn on_answer(&mut self, id: OperationId, from: PeerShard, now: Mono) -> bool {
        let Some(flight) = self.take(id, from) else { return false };
        self.links.entry(from).and_modify(|link| link.heard_at = now);
        if let Some(window) = self.windows.get_mut(&(from.node, flight.kind)).filter(|_| flight.bytes > 0) {
            window.measure(&flight, self.size_max, now);
            let total = &mut self.totals[flight.kind.index()];
            total.took = now.since(flight.sent);
            if !window.is_saturated {
                total.grow(flight.bytes, now);
            }
        }
        true
    }

    /// The request `id` has ended. Its flights without an answer no longer count.
    pub(crate) fn on_ended(&mut self, id: OperationId) {
        loop {
            let Some(to) = self.targets(id).next() else { return };
            self.take(id, to);
        }
    }

    fn take(&mut self, id: OperationId, to: PeerShard) -> Option<Flight> {
        let flight = self.flights.remove(&(id, to))?;
        self.has_changed = true;
        self.windows.entry((to.node, flight.kind)).and_modify(|window| window.in_flight -= flight.bytes);
        self.links.entry(to).and_modify(|link| link.flights -= 1);
        let total = &mut self.totals[flight.kind.index()];
        (total.in_flight, total.flights) =
            (total.in_flight.saturating_sub(flight.bytes), total.flights.saturating_sub(1));
        Some(flight)
    }

    fn targets(&self, id: OperationId) -> impl Iterator<Item = PeerShard> + '_ {
        let first = (id, PeerShard { node: NodeId(0), shard: 0 });
        self.flights.range(first..).map(|(key, _)| *key).take_while(move |(of, _)| *of == id).map(|(_, to)| to)
    }

    /// Whether the request `id` has a flight to `to` that has not stalled.
    pub(crate) fn is_moving(&self, id: OperationId, to: PeerShard) -> bool {
        self.stalls_at(id, to).is_some_and(|at| self.polled_at < at)
    }

    /// When the flight of the request `id` to `to` counts as stalled, unless the peer sends a packet before.
    pub(crate) fn stalls_at(&self, id: OperationId, to: PeerShard) -> Option<Mono> {
        let flight = self.flights.get(&(id, to))?;
        Some(self.links.get(&to)?.heard_at + self.silence_allowed(to.node, flight.kind, flight.load))
    }

    /// How long `node` may send no packet before a flight has stalled. `load` is the bytes up to its end.
    pub(crate) fn silence_allowed(&self, node: NodeId, kind: WindowKind, load: u64) -> Duration {
        // A congested link loses packets, and QUIC waits ever longer before it repeats them.
        if self.is_congested(self.polled_at) {
            return STALLED_AFTER_MAX;
        }
        let round_trip = self.windows.get(&(node, kind)).map_or(Duration::ZERO, |window| window.round_trip);
        (STALLED_AFTER + round_trip * STALLED_ROUND_TRIPS + transfer_time(load) / 2).min(STALLED_AFTER_MAX)
    }

    /// When `poll` is due.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.poll_at
    }

    /// Reads the progress of the links with flights. Returns the nodes that have sent a packet since the last call.
    pub(crate) fn poll(
        &mut self,
        now: Mono,
        mut activity: impl FnMut(PeerShard) -> Option<LinkActivity>,
    ) -> Vec<NodeId> {
        self.links.retain(|_, link| link.flights > 0);
        // While this shard did not run, it sent no packet that a peer could have acknowledged.
        let missed = self.poll_at.map_or(Duration::ZERO, |due| now.since(due + POLL_EVERY));
        (self.poll_at, self.polled_at, self.has_changed) = (self.is_busy().then(|| now + POLL_EVERY), now, true);
        let mut heard = Vec::new();
        for (peer, link) in &mut self.links {
            link.heard_at = now.min(link.heard_at + missed);
            let Some(LinkActivity { received, round_trip, .. }) = activity(*peer) else { continue };
            if link.received.replace(received).is_some_and(|before| received > before) {
                link.heard_at = now;
                heard.push(peer.node);
            }
            for kind in WindowKind::ALL {
                self.windows.entry((peer.node, kind)).and_modify(|window| window.round_trip = round_trip);
            }
        }
        WindowKind::ALL.into_iter().for_each(|kind| self.update_total(kind, now));
        heard
    }

    /// Forgets the windows that have been idle for long, because their links may have changed.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.windows.retain(|_, window| window.in_flight > 0 || now.since(window.used_at) < WINDOW_KEPT);
        if self.windows.is_empty() {
            self.totals = [Total::FIRST; WindowKind::ALL.len()];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const PEER: PeerShard = PeerShard { node: NodeId(2), shard: 0 };
    const VALUE: usize = 4_000;

    /// Keeps a link of this rate and round trip busy for 3 s. Returns the bytes that it carried in the last second,
    /// and the longest flight then.
    fn saturate(bytes_per_second: u64, round_trip: Duration) -> (u64, Duration) {
        let (mut windows, kind) = (SendWindows::new(256 << 20), WindowKind::copy(VALUE));
        let (mut now, mut free_at, mut flights, mut sent) = (Mono(0), Mono(0), VecDeque::new(), 0);
        let (mut carried, mut longest) = (0, Duration::ZERO);
        while now.millis() < 3_000 {
            while windows.is_open(PEER.node, kind) {
                sent += 1;
                windows.on_sent((OperationId(sent), PEER), kind, VALUE, false, now);
                free_at = free_at.max(now) + Duration::from_nanos(VALUE as u64 * 1_000_000_000 / bytes_per_second);
                flights.push_back((OperationId(sent), now, free_at + round_trip));
            }
            let (id, left, answered) = flights.pop_front().unwrap();
            now = answered;
            windows.poll(now, |_| Some(LinkActivity { received: now.0, bulk_silence: Duration::MAX, round_trip }));
            assert!(windows.on_answer(id, PEER, now));
            if now.millis() >= 2_000 {
                (carried, longest) = (carried + VALUE as u64, longest.max(now.since(left)));
            }
        }
        (carried, longest)
    }

    #[test]
    fn a_window_fills_its_link_and_keeps_the_queue_short() {
        for (rate, round_trip_ms) in [(1_000_000, 1), (20_000_000, 1), (20_000_000, 150)] {
            let round_trip = Duration::from_millis(round_trip_ms);
            let (carried, longest) = saturate(rate, round_trip);
            assert!(carried > rate * 9 / 10, "{carried} of {rate} bytes with {round_trip:?}");
            assert!(longest < round_trip + 2 * DELAY, "{longest:?} at {rate} with {round_trip:?}");
        }
    }

    const BULK: usize = 1 << 20;

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// Polls in time during these milliseconds. `received` gives the bytes of each link at a time.
    fn poll(windows: &mut SendWindows, during: std::ops::RangeInclusive<u64>, received: impl Fn(u64) -> u64) {
        for ms in during.step_by(20) {
            let (received, bulk_silence, round_trip) = (received(ms), Duration::MAX, Duration::ZERO);
            windows.poll(at(ms), |_| Some(LinkActivity { received, bulk_silence, round_trip }));
        }
    }

    #[test]
    fn a_flight_moves_while_its_peer_sends_packets_and_a_long_one_bears_more_silence() {
        let (mut windows, short, long) = (SendWindows::new(1 << 20), OperationId(1), OperationId(2));
        windows.on_sent((long, PEER), WindowKind::copy(BULK), BULK, false, at(0));
        assert!(windows.is_open(PEER.node, WindowKind::copy(VALUE)), "a smaller value passes");
        assert!(!windows.is_open(PEER.node, WindowKind::copy(BULK)));
        windows.on_sent((short, PEER), WindowKind::copy(VALUE), VALUE, false, at(0));
        poll(&mut windows, 20..=1_240, |ms| ms.min(1_000));
        assert!(windows.is_moving(short, PEER));
        poll(&mut windows, 1_260..=1_760, |_| 1_000);
        assert!(!windows.is_moving(short, PEER) && windows.is_moving(long, PEER));
        poll(&mut windows, 1_780..=1_780, |_| 1_000);
        assert!(!windows.is_moving(long, PEER));
        [short, long].into_iter().for_each(|id| windows.on_ended(id));
        assert!(windows.is_open(PEER.node, WindowKind::copy(BULK)) && !windows.is_busy());
    }

    #[test]
    fn a_pause_of_this_shard_is_no_silence_of_its_peer() {
        let (mut windows, id) = (SendWindows::new(1 << 20), OperationId(1));
        windows.on_sent((id, PEER), WindowKind::copy(VALUE), VALUE, false, at(0));
        poll(&mut windows, 20..=20, |_| 0);
        poll(&mut windows, 900..=1_000, |_| 0);
        assert!(windows.is_moving(id, PEER));
    }

    #[test]
    fn a_total_is_halved_if_flights_are_late_at_several_nodes_and_does_not_count_stalled_ones() {
        let (mut windows, kind, idle) = (SendWindows::new(1 << 20), WindowKind::copy(BULK), NodeId(9));
        let size = |windows: &SendWindows| windows.totals[kind.index()].size;
        windows.on_sent((OperationId(1), PEER), kind, BULK, false, at(0));
        poll(&mut windows, 20..=400, |ms| ms);
        assert!(windows.is_open(idle, kind) && size(&windows) == TOTAL_FIRST, "one slow peer holds back no other");
        windows.on_sent((OperationId(2), PeerShard { node: NodeId(3), shard: 0 }), kind, BULK, false, at(400));
        poll(&mut windows, 420..=700, |ms| ms);
        assert!(!windows.is_open(idle, kind) && size(&windows) == TOTAL_FIRST / 2);
        assert!(windows.is_open(idle, WindowKind::copy(VALUE)) && windows.is_open(idle, WindowKind::forward(BULK)));
        poll(&mut windows, 720..=1_000, |_| 700);
        assert!(windows.is_open(idle, kind), "silent peers hold back no other");
    }
}
