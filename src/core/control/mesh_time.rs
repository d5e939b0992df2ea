//! Decides the mesh's time for this node, and the clock bound on disk (control/README.md, "The time of the mesh").
//!
//! A starting node takes the time of its peers. If no peer has a time yet, it comes from the first machines with
//! matching clocks. If no peer answers for `WAIT`, the node uses its machine's clock. In a mesh of one it does so at
//! once.
//!
//! The time then advances with the monotonic clock. A step of this machine's wall clock does not change it. Two rules
//! steer it:
//! - It jumps forward to the clock of most members' machines, and to a peer that is a little ahead.
//! - It goes back slowly, because versions and expiries must not go back.
//!
//! The time is an offset to monotonic time, which all threads of a process share. So all shards of a node have the same
//! time. Two things fence a node: it does not know the time yet, or its time is so far ahead that peers refuse its
//! messages. The second happens to a node that ran alone with a wrong clock. Its time stands still until the mesh's
//! time has caught up.
//!
//! A node never starts at a time before the newest version in its store, or later writes would lose to that entry. It
//! starts at that version if its peers can follow, and otherwise waits until their time has reached it. A
//! restarted node also waits until the time has passed the other versions of its earlier process. If it stamped ahead
//! instead, all nodes would follow, and expire their entries early.

use super::peer_clocks::{ClockReport, OffsetRange, PeerClocks, Trust};
use crate::{
    clock::{Clock, MeshTime, offset_of},
    id::NodeId,
    limits::{CLOCK_FENCE, CLOCK_JUMP, CLOCK_OFFSET_MAX},
    time::{Mono, Now, Wall},
    value::Hlc,
    view::Fence,
    wire::control::PeerControl,
};
use std::time::Duration;

/// A starting node waits this long for a peer, or for matching clocks. It then uses the best time that it has.
const WAIT: Duration = Duration::from_secs(10);
/// A pong that a newer ping has overtaken gives no sample. If its sender has a time, a starting node waits this long
/// for the next one. The machines' clocks may be far behind that time.
const OFFER_WAIT: Duration = Duration::from_secs(1);
/// How far ahead of mesh time the versions of an earlier process can be.
const EARLIER_AHEAD: Duration = CLOCK_OFFSET_MAX.checked_div(2).expect("two is not zero");
/// Differences up to this many milliseconds are ignored, because the clocks of machines drift by as much.
const TOLERANCE: i64 = 20;
/// The node follows a peer that is up to this many milliseconds ahead. That peer keeps serving, and little expires
/// early.
const CATCH_UP: i64 = 15_000;
/// In a larger mesh, the clocks of this many members are enough. An urgent round of pings goes to as many.
pub const VOTERS_MAX: usize = 16;
/// A peer's ping makes this node ping all others no more often than this.
const URGED_EVERY: Duration = Duration::from_secs(1);
/// The stored bound is this far ahead of mesh time.
const BOUND_AHEAD: Duration = Duration::from_secs(10);
/// The next bound is stored when less than this is left of the current one. The disk may be slow for as long.
const BOUND_LEFT_MIN: Duration = Duration::from_secs(7);
/// A clock that is this much further behind a bound than `BOUND_AHEAD` was set back.
const SET_BACK_MIN: Duration = Duration::from_secs(1);
/// The logical count of a bound stored at a clean stop. No stamp followed it.
const CLEAN_STOP: u64 = 0xffff;
/// In other bounds, the logical count is the lead of mesh time over the machine's clock, in units of this many
/// milliseconds.
const AHEAD_STEP: u64 = 100;
/// How often a lasting fence updates the offset that it reports.
const REPEAT_EVERY: Duration = Duration::from_secs(60);

/// The peers that could tell this node the time.
#[derive(Clone, Copy, Debug)]
pub struct PeerPresence {
    /// No peer is up.
    pub alone: bool,
    /// Members of the mesh, including this node. Before the first layout, the expected number.
    pub members: usize,
}

/// The time of one node, and the samples behind it.
#[derive(Debug, Default)]
pub struct ClockWatch {
    peers: PeerClocks,
    /// This machine's wall clock minus monotonic time.
    machine: Option<i64>,
    time: Option<MeshTime>,
    trust: Trust,
    /// When a peer last said that it has the mesh's time, also in a pong that gave no sample.
    offered_at: Option<Mono>,
    /// The node took its machine's clock because no other member answered, and has met no peer with that time since.
    is_guess: bool,
    /// While the node waits for mesh time: whether it is alone, and since when that has been so.
    waits: Option<(bool, Mono)>,
    /// All peers are to be pinged now.
    urgent: bool,
    /// When a peer's ping last caused that.
    urged_at: Option<Mono>,
    /// When this machine's clock last jumped. Other machines' clocks may have jumped too, so older samples are void.
    jumped_at: Mono,
    /// How far this node's time or its store is ahead of the peers' time, and when that fence was last reported.
    ahead: Option<(i64, Mono)>,
    floor: Hlc,
    /// When the first time that this node has found is above the versions of its earlier process.
    passed_at: Option<Mono>,
    observed_at: Mono,
    /// The time of the newest version in the store.
    newest_stored: Wall,
    incarnation: Hlc,
    requested: Hlc,
    stored: Hlc,
}

impl ClockWatch {
    /// Starts without a time. The clock of the last process may have reached `floor`.
    pub fn new(floor: Hlc, incarnation: Hlc) -> Self {
        Self { floor, incarnation, ..Self::default() }
    }

    /// Takes the newest version in the store.
    pub fn on_restored(&mut self, newest: Hlc) {
        self.newest_stored = newest.wall();
    }

    /// Records a ping to `peer`, and returns its nonce.
    pub fn on_ping(&mut self, peer: NodeId, now: Mono) -> u64 {
        self.peers.on_ping(peer, now)
    }

    /// Peers that have stopped answering pings. Each is returned once, until it answers again.
    pub fn newly_silent(&mut self, now: Mono) -> Vec<NodeId> {
        self.peers.newly_silent(now)
    }

    /// The answer of `peer` to the ping `nonce`.
    pub fn on_pong(&mut self, peer: NodeId, nonce: u64, report: ClockReport, now: Now) {
        self.peers.on_pong(peer, nonce, report, now);
        if report.trust >= Trust::Shared.to_wire() {
            self.offered_at = Some(now.mono);
        }
    }

    /// Forgets the samples of a peer that is down.
    pub fn forget(&mut self, peer: NodeId) {
        self.peers.forget(peer);
    }

    /// The answer to a ping. `life` is the stored life stamp of its sender.
    pub fn pong(&self, nonce: u64, life: Option<Hlc>, now: Now) -> PeerControl {
        let (wall, trust) = match self.time {
            Some(time) => (time.wall(now.mono), self.trust),
            None => (self.least(now), Trust::None),
        };
        PeerControl::Pong { nonce, wall, machine: now.wall, trust: trust.to_wire(), life }
    }

    /// Takes the time in a peer's ping. If it is far ahead, the machines' clocks may just have been corrected, so this
    /// node pings all peers.
    pub fn on_pinged(&mut self, wall: Wall, now: Now) {
        let ahead = self.time.is_some_and(|time| wall > time.wall(now.mono) + CLOCK_FENCE);
        if ahead && self.urged_at.is_none_or(|at| now.mono.since(at) >= URGED_EVERY) {
            (self.urgent, self.urged_at) = (true, Some(now.mono));
        }
    }

    /// Whether to ping all peers now, before the next tick. Resets the flag.
    pub fn is_urgent(&mut self) -> bool {
        std::mem::take(&mut self.urgent)
    }

    /// This machine's clock minus that of `peer`, milliseconds.
    pub fn offset(&self, peer: NodeId) -> Option<i64> {
        let theirs = self.peers.of(peer)?.machine.middle();
        self.machine.map(|machine| machine.saturating_sub(theirs))
    }

    /// A machine's clock minus mesh time, in milliseconds. With `None`, it is this machine's.
    pub fn wrong_by(&self, peer: Option<NodeId>, now: Mono) -> Option<i64> {
        let machine = match peer {
            Some(peer) => self.peers.of(peer)?.machine.middle(),
            None => self.machine?,
        };
        self.time.map(|time| machine.saturating_sub(time.offset(now)))
    }

    /// How far the fastest peer's time may be ahead of this node's. It is at most twice `CLOCK_FENCE`.
    pub fn behind(&self, now: Mono) -> Duration {
        let Some(own) = self.time.map(|time| time.offset(now)) else { return Duration::ZERO };
        let most = self.peers.fresh(now).map(|sample| sample.time.most).max().unwrap_or(own);
        Duration::from_millis(u64::try_from(most.saturating_sub(own)).unwrap_or(0)).min(2 * CLOCK_FENCE)
    }

    /// The mesh's time; `None`: this node does not know it yet.
    pub fn time(&self) -> Option<MeshTime> {
        self.time
    }

    /// Whether the time comes only from this machine's clock, although the mesh has other members.
    pub fn is_guess(&self) -> bool {
        self.is_guess
    }

    /// Updates mesh time from the samples and the machine's clock, and passes it to `clock`.
    pub fn observe(&mut self, clock: &mut Clock, presence: PeerPresence, now: Now) {
        let machine = offset_of(now);
        let jumped = self.machine.is_some_and(|was| Duration::from_millis(was.abs_diff(machine)) > CLOCK_JUMP);
        if jumped {
            (self.urgent, self.jumped_at) = (true, now.mono);
            // The bound on disk encodes the old offset between mesh time and this clock, so store a new one.
            self.requested = Hlc::default();
        }
        (self.machine, self.observed_at) = (Some(machine), now.mono);
        let next = match self.time {
            Some(time) => self.steer(time, machine, presence.members, now.mono),
            None => self.begin(machine, presence, now),
        };
        if let Some(time) = next {
            if self.time.is_none() {
                // The bound on disk was made without the peers, so its offset to this clock may be wrong.
                self.requested = Hlc::default();
            }
            self.time = Some(time);
            clock.follow(time, now);
        }
    }

    /// A lower bound of mesh time. It is not before the end of the earlier process. It also keeps that process's lead
    /// over the machine's clock, which may have been set back.
    fn least(&self, now: Now) -> Wall {
        let count = self.floor.0 & CLEAN_STOP;
        let (slack, ahead) = if count == CLEAN_STOP { (CLOCK_OFFSET_MAX, 0) } else { (BOUND_AHEAD, count) };
        let ahead = Duration::from_millis(ahead * AHEAD_STEP);
        let (machine, stored_at) = (now.wall + ahead, self.floor.wall() - slack);
        // The earlier process may have run until its next bound was due. A clock that was set back cannot tell.
        let is_set_back = count != CLEAN_STOP && machine + SET_BACK_MIN < stored_at;
        let least = if is_set_back { self.floor.wall() - BOUND_LEFT_MIN } else { machine.max(stored_at) };
        least.max(self.newest_stored - EARLIER_AHEAD)
    }

    /// Chooses the first mesh time of a starting node.
    fn begin(&mut self, machine: i64, presence: PeerPresence, at: Now) -> Option<MeshTime> {
        let now = at.mono;
        let (alone, since) = *self.waits.get_or_insert((presence.alone, now));
        if alone != presence.alone {
            self.waits = Some((presence.alone, now));
        }
        let waited = alone == presence.alone && now.since(since) >= WAIT;
        let (time, trust) = if let Some(median) = upper(self.trusted(None, now)) {
            (median.middle(), Trust::Shared)
        } else if !waited && self.offered_at.is_some_and(|at| now.since(at) < OFFER_WAIT) {
            return None;
        } else {
            let own = OffsetRange::exactly(offset_of(Now { wall: self.least(at), ..at }));
            // Each node's lower bound of mesh time.
            let all: Vec<OffsetRange> = self.peers.fresh(now).map(|sample| sample.time).chain([own]).collect();
            let everybody = upper(all.clone()).map_or(own.least, OffsetRange::middle);
            if let Some(walls) = self.agreed(machine, 2, now) {
                // Take the lower median: one of two nodes may remember the offset of a clock that was corrected since.
                (walls.middle().max(lower(all).map_or(own.least, OffsetRange::middle)), Trust::Shared)
            } else if presence.alone && (waited || presence.members == 1) {
                (own.least, Trust::Own)
            } else if waited {
                (everybody, Trust::Own)
            } else {
                return None;
            }
        };
        let passed = offset_of(Now { wall: self.floor.wall(), ..at }).saturating_sub(time).saturating_add(1);
        let passed = Duration::from_millis(passed.try_into().unwrap_or(0)).min(EARLIER_AHEAD);
        if now < *self.passed_at.get_or_insert(now + passed) {
            return None;
        }
        let stored = offset_of(Now { wall: self.newest_stored + Duration::from_millis(1), ..at });
        let lacks = stored.saturating_sub(time);
        // A node that has begun to wait does so to the end. Otherwise it would take the mesh's time ahead.
        let step_max = if self.ahead.is_some() { 0 } else { CATCH_UP };
        if lacks > step_max {
            self.ahead = self.ahead.filter(|(_, at)| now.since(*at) < REPEAT_EVERY).or(Some((lacks, now)));
            return None;
        }
        (self.trust, self.ahead) = (trust, None);
        self.is_guess = trust == Trust::Own && presence.alone && presence.members > 1;
        self.urgent |= lacks > 0;
        Some(MeshTime::at(time.max(stored), now))
    }

    /// The corrected mesh time, or `None` if it needs no correction.
    fn steer(&mut self, time: MeshTime, machine: i64, members: usize, now: Mono) -> Option<MeshTime> {
        let own = time.offset(now);
        for sample in self.peers.fresh(now) {
            if Duration::from_millis(own.abs_diff(sample.time.middle())) <= CLOCK_FENCE {
                self.is_guess = false;
                if sample.trust >= Trust::Own {
                    self.trust = Trust::Shared;
                }
            }
        }
        let walls = self.agreed(machine, members.min(VOTERS_MAX) / 2 + 1, now);
        let times = self.trusted(Some(own), now);
        let median = upper(times.clone()).unwrap_or(OffsetRange::exactly(own));
        // Follow the lower end of a peer's reading. Otherwise two nodes that follow each other would race ahead by the
        // error of each measurement.
        let led = times.iter().map(|it| it.least).filter(|it| *it <= median.most.saturating_add(CATCH_UP)).max();
        let forward = walls.map(|walls| walls.least).max(led).unwrap_or(own);
        if forward > own.saturating_add(TOLERANCE) {
            self.urgent |= forward.abs_diff(own) > millis(CLOCK_FENCE).unsigned_abs();
            self.ahead = None;
            let target = walls.map_or(forward, OffsetRange::middle);
            return Some(MeshTime::slewing(forward, target, false, now));
        }
        let most = walls.map_or(median.most, |walls| walls.most.max(median.most));
        let ahead = own.saturating_sub(most);
        let stands = ahead > millis(CLOCK_FENCE);
        self.ahead = match self.ahead {
            said @ Some((_, at)) if stands && now.since(at) < REPEAT_EVERY => said,
            _ => stands.then_some((ahead, now)),
        };
        let target = match walls {
            Some(walls) => walls.middle().min(own),
            None if own > median.most.saturating_add(TOLERANCE) => median.middle(),
            None => time.target(),
        };
        let slack = TOLERANCE + walls.map_or(0, OffsetRange::error);
        let turns = target.abs_diff(time.target()) > slack.unsigned_abs() || stands != time.stands();
        turns.then(|| MeshTime::slewing(own, target, stands, now))
    }

    /// The median clock of the machines, if a majority and at least `least` of them agree. This machine counts, too.
    fn agreed(&self, machine: i64, least: usize, now: Mono) -> Option<OffsetRange> {
        let samples = self.peers.fresh(now).filter(|sample| sample.at >= self.jumped_at);
        let mut walls: Vec<OffsetRange> = samples.map(|sample| sample.machine).collect();
        walls.push(OffsetRange::exactly(machine));
        walls.sort_unstable_by_key(|wall| wall.middle());
        let median = walls[(walls.len() - 1) / 2];
        let near = |wall: &&OffsetRange| {
            let off = wall.middle().abs_diff(median.middle());
            Duration::from_millis(off) <= CLOCK_FENCE
        };
        let agree = walls.iter().filter(near).count();
        (agree >= least && agree * 2 > walls.len()).then_some(median)
    }

    /// The times with the highest trust; `own` is this node's time, if it has one.
    fn trusted(&self, own: Option<i64>, now: Mono) -> Vec<OffsetRange> {
        let own = own.map(|own| (self.trust, OffsetRange::exactly(own)));
        let report = self.peers.fresh(now).map(|sample| (sample.trust, sample.time));
        let known: Vec<(Trust, OffsetRange)> = report.chain(own).filter(|(trust, _)| *trust > Trust::None).collect();
        let most = known.iter().map(|(trust, _)| *trust).max();
        known.into_iter().filter(|(trust, _)| Some(*trust) == most).map(|(_, time)| time).collect()
    }

    /// When `observe` is due before the next tick.
    pub fn next_due(&self) -> Option<Mono> {
        self.passed_at.filter(|at| self.time.is_none() && self.observed_at < *at)
    }

    /// Why this node must not stamp now; `None`: it may.
    pub fn fence(&self) -> Option<Fence> {
        // The first stored bound must be above this incarnation, or the next process could get a lower incarnation.
        let is_unconfirmed = self.time.is_none() || self.stored <= self.incarnation;
        let ahead = self.ahead.map(|(ahead, _)| Fence::ClockOffset(ahead));
        ahead.or(is_unconfirmed.then_some(Fence::ClockUnconfirmed))
    }

    /// The bound to store now, if one is due.
    pub fn bound_due(&mut self, now: Now) -> Option<Hlc> {
        let wall = self.time.map_or_else(|| self.least(now), |time| time.wall(now.mono));
        if self.requested.wall() > wall + BOUND_LEFT_MIN {
            return None;
        }
        // The bound derives from the time, because a crash loop would push the last bound further ahead with each
        // start. It stays above the incarnation, so that incarnations rise.
        let steps = wall.0.saturating_sub(now.wall.0) / AHEAD_STEP;
        let bound = Hlc::at(wall + BOUND_AHEAD).max(self.least_bound());
        self.requested = Hlc(bound.0 | steps.min(CLEAN_STOP - 1));
        Some(self.requested)
    }

    /// The bound to store at a clean stop, after the last stamp.
    pub fn last_bound(&self, clock: &Clock, now: Now) -> Hlc {
        let last = clock.last().wall().max(clock.wall(now) + CLOCK_OFFSET_MAX);
        Hlc(Hlc::at(last).max(self.least_bound()).0 | CLEAN_STOP)
    }

    fn least_bound(&self) -> Hlc {
        Hlc::at(self.incarnation.wall() + Duration::from_millis(1))
    }

    /// `bound` is on disk.
    pub fn on_stored(&mut self, bound: Hlc) {
        self.stored = self.stored.max(bound);
    }
}

/// The median; the earlier of two middle ones.
fn lower(mut times: Vec<OffsetRange>) -> Option<OffsetRange> {
    times.sort_unstable_by_key(|time| time.middle());
    times.get(times.len().checked_sub(1)? / 2).copied()
}

/// The median; the later of two middle ones, because a node that is behind can follow at once.
fn upper(mut times: Vec<OffsetRange>) -> Option<OffsetRange> {
    times.sort_unstable_by_key(|time| time.middle());
    times.get(times.len() / 2).copied()
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
