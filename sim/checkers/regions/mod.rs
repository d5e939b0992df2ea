//! The checkers of linked regions. They see only what clients, links and the status show.
//!
//! - `values`: L10 regions converge, and S33 a deleted, flushed or overwritten value does not stay.
//! - `edits` and `runs`: S34 an edit counts once.
//! - `sessions`: L10 and S33 for derived writes.
//! - `traffic`: S35 no key or value crosses a link that it may not, and S36 a value crosses each link once.
//! - `lag`: S37 the reported lag is honest.
//!
//! This file has the record of the clients, and the other half of S35: no reply waits for a link.
//!
//! Links are asynchronous, so a region that loses all copies of a write may lose it for all regions. Such a write is
//! not *safe*, and no checker demands it (guarantees: "lost region"). The regions must agree all the same.

mod edits;
pub mod lag;
pub mod runs;
mod sessions;
#[cfg(test)]
mod tests;
pub mod traffic;
mod values;

use super::{Finding, Invariant};
use crate::record::history::Outcome;
use crate::scenario::Plan;
use crate::scenario::nemesis::FaultKind;
use crate::scenario::regions::{Key, NAMES, RegionOp, Regions, Space};
use crate::time::{MS, Time};
use meshwork_core::value::{Hlc, Version};
use meshwork_core::wire::client::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A healthy mesh answers within this. The shortest round trip between regions is longer.
const LOCAL_REPLY_MAX: Time = 29 * MS;
/// No request gets a version later than this after it was sent, whatever the clocks of its mesh show.
const STAMPED_WITHIN_MS: u64 = 2_000;
/// A flush reaches all members of a healthy mesh, and their disks, within this.
const FLUSH_SPREADS: Time = 3_000 * MS;

/// The content of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The string that the operation with this id wrote.
    Text(u32),
    /// A counter.
    Count(i64),
    /// A set of the ids of operations.
    Members(BTreeSet<u32>),
}

/// A value that a read returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    /// Its version.
    pub version: Version,
    /// `None`: the bytes are damaged.
    pub content: Option<Content>,
}

/// One request and its reply.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The request.
    pub op: RegionOp,
    /// When it was sent.
    pub sent: Time,
    /// The clock of its region at that time.
    pub clock_ms: u64,
    /// Whether every live shard of its region had the links of its namespace at that time.
    pub is_linked: bool,
    /// The time and the status of the reply.
    pub answered: Option<(Time, Status)>,
    /// Whether it was applied.
    pub outcome: Outcome,
    /// The version of an acknowledged write that was not superseded.
    pub written: Option<Version>,
    /// The owners that acknowledged it.
    pub copies: u8,
    /// The value that a read returned.
    pub shown: Option<Shown>,
}

impl Attempt {
    /// A request without a reply.
    pub fn new(op: RegionOp, sent: Time, clock_ms: u64) -> Self {
        let (outcome, is_linked) = (Outcome::Maybe, true);
        Self { op, sent, clock_ms, is_linked, answered: None, outcome, written: None, copies: 0, shown: None }
    }

    /// The latest time that its version can have.
    fn latest_ms(&self) -> u64 {
        self.written.map_or(self.clock_ms + STAMPED_WITHIN_MS, |version| version.hlc.wall().0)
    }

    fn may_be_applied(&self) -> bool {
        self.outcome != Outcome::Fail
    }

    fn region(&self) -> &'static str {
        NAMES[usize::from(self.op.region)]
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RegionOp { id, space, key, act, .. } = self.op;
        write!(f, "op {id} in {} at {} ms, {act:?} of {}/{key:?}", self.region(), self.sent / MS, space.name())?;
        match (&self.shown, self.written, self.answered) {
            (Some(Shown { version, content }), ..) => write!(f, " returned {content:?} of version {version}"),
            (None, Some(version), _) => write!(f, " wrote version {version}"),
            (None, None, Some((_, status))) => write!(f, " ended as {status:?}"),
            (None, None, None) => write!(f, " got no reply"),
        }
    }
}

/// A flush that a node has accepted.
#[derive(Clone, Copy, Debug)]
pub struct Flush {
    /// The node's region.
    pub region: u8,
    /// The namespace.
    pub space: Space,
    /// When.
    pub at: Time,
    /// The flush timestamp.
    pub mark: Hlc,
}

/// The requests of a run, and the events that may excuse a loss (guarantees: "lost region"; guarantees: "flush").
#[derive(Debug, Default)]
pub struct Record {
    /// All requests, in the order of sending.
    pub attempts: Vec<Attempt>,
    /// The index of the first read after the links had drained.
    pub final_from: usize,
    /// All flushes.
    pub flushes: Vec<Flush>,
    /// The deaths of processes: region, time, and whether all copies of the mesh were ready before.
    pub deaths: Vec<(u8, Time, bool)>,
    /// The region that was destroyed, and when.
    pub destroyed: Option<(u8, Time)>,
    /// The number of processes that ever ran.
    pub processes: u64,
    /// The most runs in a copy of a counter that is neither deleted nor evicted.
    pub counter_runs: u64,
}

impl Record {
    fn is_destroyed_after(&self, region: u8, at: Time) -> bool {
        self.destroyed.is_some_and(|(lost, when)| lost == region && when >= at)
    }

    fn deaths_after(&self, region: u8, at: Time) -> impl Iterator<Item = &(u8, Time, bool)> {
        self.deaths.iter().filter(move |(of, when, _)| *of == region && *when >= at)
    }

    /// Whether a write was acknowledged, and its region always kept a copy of it.
    fn is_safe(&self, regions: &Regions, write: &Attempt) -> bool {
        let region = write.op.region;
        let loses_disk = regions.local_faults(region).any(|fault| matches!(fault.kind, FaultKind::Remove { .. }));
        let is_on_disk = regions.meshes[usize::from(region)].ack.is_durable() && !loses_disk;
        let survives = |(_, _, was_whole): &(u8, Time, bool)| is_on_disk || *was_whole && write.copies > 1;
        write.written.is_some()
            && write.copies > 0
            && !self.is_destroyed_after(region, write.sent)
            && self.deaths_after(region, write.sent).all(survives)
    }

    /// The command waits for all members, and the simulated operator does not. So the nodes that know may all die
    /// (guarantees: "lost region").
    fn is_flush_safe(&self, regions: &Regions, flush: &Flush) -> bool {
        let is_durable = regions.meshes[usize::from(flush.region)].durable;
        let has_faults = regions.local_faults(flush.region).next().is_some();
        let loses_disk = regions.local_faults(flush.region).any(|fault| matches!(fault.kind, FaultKind::Remove { .. }));
        let dies_soon = self.deaths_after(flush.region, flush.at).any(|(_, at, _)| *at < flush.at + FLUSH_SPREADS);
        !self.is_destroyed_after(flush.region, flush.at) && (!has_faults || is_durable && !loses_disk && !dies_soon)
    }

    fn is_flushed(&self, space: Space) -> bool {
        self.flushes.iter().any(|flush| flush.space == space)
    }
}

/// The requests of one key.
#[derive(Debug, Default)]
struct KeyHistory<'a> {
    /// The operations of the plan.
    planned: Vec<&'a Attempt>,
    /// The answered final reads, one for each region.
    finals: Vec<&'a Attempt>,
}

/// A finding at `at`.
pub fn finding(invariant: Invariant, at: Time, what: String) -> Finding {
    Finding { invariant, t: at / 1_000, what, ops: Vec::new() }
}

/// Judges the record of a whole run, and returns the first finding.
pub fn judge(record: &Record, plan: &Plan, regions: &Regions) -> Option<Finding> {
    let (planned, finals) = record.attempts.split_at(record.final_from);
    let mut keys: BTreeMap<(Space, Key), KeyHistory<'_>> = BTreeMap::new();
    for attempt in planned {
        keys.entry((attempt.op.space, attempt.op.key)).or_default().planned.push(attempt);
    }
    for read in finals.iter().filter(|read| read.outcome == Outcome::Ok) {
        keys.entry((read.op.space, read.op.key)).or_default().finals.push(read);
    }
    let end = finals.first().map_or(0, |read| read.sent);
    let of_key = |(&(space, key), history): (&(Space, Key), &KeyHistory<'_>)| {
        if history.finals.len() < regions.meshes.len() {
            let what = format!("{}/{key:?} cannot be read in every region after the faults", space.name());
            return Some((Invariant::L10, what));
        }
        values::check(record, plan, regions, space, history)
            .or_else(|| edits::check(record, regions, space, history))
            .or_else(|| matches!(key, Key::Session(_)).then(|| sessions::check(record, regions, history))?)
    };
    let broken = keys.iter().find_map(of_key).or_else(|| edits::check_runs(record, regions));
    let waited = || planned.iter().find_map(|attempt| check_wait(record, regions, attempt));
    waited().or(broken.map(|(invariant, what)| finding(invariant, end, what)))
}

/// S35: a mesh without faults of its own answers every request at once, whatever its links do.
fn check_wait(record: &Record, regions: &Regions, attempt: &Attempt) -> Option<Finding> {
    let region = attempt.op.region;
    // Writes wait until the clock has passed a flush timestamp (guarantees: "flush"). Faults of the mesh itself may
    // delay or fail a request (guarantees: "first seconds of a fault"; guarantees: "lost region").
    let is_excused = regions.local_faults(region).next().is_some()
        || record.is_flushed(attempt.op.space)
        || record.destroyed.is_some_and(|(lost, at)| lost == region && attempt.sent + LOCAL_REPLY_MAX >= at);
    let is_prompt = attempt.answered.is_some_and(|(at, status)| {
        at <= attempt.sent + LOCAL_REPLY_MAX && matches!(status, Status::Ok | Status::NotFound | Status::Conflict)
    });
    (!is_excused && !is_prompt).then(|| {
        let took = attempt.answered.map_or(0, |(at, _)| (at - attempt.sent) / MS);
        finding(Invariant::S35, attempt.sent, format!("{attempt} after {took} ms, in a mesh without faults"))
    })
}
