//! Measures the complete control plane at one size: n real `Node`s with links, pings, roles, layouts and their stages.
//!
//! It differs from `swim` in three ways. A peer that misses a ping is suspected sooner. Every node opens a link to a
//! new node. A join lasts until the old layout has retired on all nodes.

use super::{
    Settings,
    nodes::{Plane, SECOND, SEEDS, Traffic},
    report::{JoinBytes, PlaneRow, Quantiles},
    swim::{Propagation, Samples},
};
use crate::rng::{Purpose, Stream, below, draw};
use crate::time::{MS, Time};
use meshwork_core::view::View;
use std::collections::BTreeSet;

/// Nodes start spread over so long.
const START_WITHIN: Time = 10 * SECOND;
/// How long they are given to agree on the first layout, and to turn on their features.
const FOUND_MAX: Time = 600 * SECOND;
/// Quiet before something is measured.
const SETTLE: Time = 10 * SECOND;
/// SWIM's slowest timer.
const IDLE: Time = 30 * SECOND;
const JOIN_MAX: Time = 60 * SECOND;
const CRASH_MAX: Time = 120 * SECOND;
/// Joins and crashes: as many as make five hundred learners, and at most ten. A third of the nodes may crash.
const LEARNERS: usize = 500;
const ROUNDS_MIN: u32 = 2;
const ROUNDS_MAX: u32 = 10;

/// Measures a control plane of `size` nodes: it bootstraps and idles, then nodes join, and then nodes crash.
pub fn measure(size: usize, settings: &Settings, progress: &mut dyn FnMut(&str)) -> PlaneRow {
    let mut plane = Plane::new(size, settings);
    let rounds = u32::try_from((LEARNERS / size).min(size / 3)).unwrap_or(ROUNDS_MAX).clamp(ROUNDS_MIN, ROUNDS_MAX);
    let mut row = PlaneRow { nodes: size, rounds: rounds.min(settings.effort.rounds_max), ..PlaneRow::default() };
    found(&mut plane, settings, &mut row, progress);
    let before = plane.traffic();
    plane.pass(IDLE);
    let idle = mean(&plane.traffic(), &before);
    (row.idle_gossip_bytes, row.idle_control_bytes) = (idle.gossip * SECOND / IDLE, idle.control * SECOND / IDLE);
    let mut joins = Joins { idle, ..Joins::default() };
    for round in 1..=row.rounds {
        joins.measure(&mut plane);
        progress(&format!("{size} whole nodes: join {round} of {}", row.rounds));
    }
    joins.fill(&mut row);
    let (mut draws, mut crashes) = (Stream::new(settings.seed, Purpose::Workload, size as u64), Samples::default());
    for round in 1..=row.rounds {
        crashes.add(crash(&mut plane, &mut draws));
        progress(&format!("{size} whole nodes: crash {round} of {}", row.rounds));
    }
    row.crash = Quantiles::of(&mut crashes.learners);
    row.crash_all = Quantiles::of(&mut crashes.last);
    row.crash_missing = crashes.missing;
    row
}

/// Starts all nodes, and waits until the mesh has turned on its features.
fn found(plane: &mut Plane, settings: &Settings, row: &mut PlaneRow, progress: &mut dyn FnMut(&str)) {
    let start_of = |index| below(draw(settings.seed, Purpose::Process, &[index, 2]), START_WITHIN);
    let mut starts: Vec<Time> = (0..row.nodes as u64).map(start_of).collect();
    starts.sort_unstable();
    for (started, at) in (1usize..).zip(starts) {
        plane.pass(at - plane.now());
        plane.start();
        if started.is_multiple_of(100) {
            progress(&format!("{} whole nodes: {started} have started", row.nodes));
        }
    }
    row.founded_ms = wait(plane, FOUND_MAX, |view| view.agreed).map(|time| time / MS);
    row.founding_bytes = mean(&plane.traffic(), &[]).control;
    progress(&format!("{} whole nodes: agreed after {:?} ms", row.nodes, row.founded_ms));
    plane.pass(SETTLE);
}

/// The time until `holds` is true of all views; `None`: not within `limit`.
fn wait(plane: &mut Plane, limit: Time, holds: impl Fn(&View) -> bool) -> Option<Time> {
    let start = plane.now();
    while !plane.all(&holds) && plane.now() < start + limit {
        plane.pass(SECOND / 10);
    }
    plane.all(&holds).then(|| plane.now() - start)
}

/// The mean of each node's traffic since `before`.
fn mean(after: &[Traffic], before: &[Traffic]) -> Traffic {
    let each = |bytes: fn(&Traffic) -> u64| {
        (after.iter().map(bytes).sum::<u64>() - before.iter().map(bytes).sum::<u64>()) / after.len() as u64
    };
    Traffic { gossip: each(|it| it.gossip), control: each(|it| it.control), received: each(|it| it.received) }
}

/// The samples of all joins.
#[derive(Default)]
struct Joins {
    /// A node's traffic in `IDLE` without a join.
    idle: Traffic,
    known: Samples,
    newcomer: Vec<Time>,
    transitions: Vec<Time>,
    links: u64,
    /// For each node and join, the bytes above its idle traffic.
    sent: Vec<u64>,
    received: Vec<u64>,
}

impl Joins {
    fn measure(&mut self, plane: &mut Plane) {
        let (start, links, mut before) = (plane.now(), plane.links_made(), plane.traffic());
        let ignorant: BTreeSet<u32> = plane.living().collect();
        let (others, joiner) = (ignorant.len(), plane.start());
        before.push(Traffic::default());
        let mut propagation = Propagation { start, ignorant, times: Vec::new() };
        let (mut known, mut knows_all, mut retired) = (BTreeSet::new(), None, None);
        let is_retired = |view: &View| view.complete && view.members.len() == others + 1;
        while plane.now() < start + JOIN_MAX && (retired.is_none() || knows_all.is_none()) {
            plane.run_until(plane.now() + SECOND / 10, &mut |at, observer, of, up| {
                if up && of == joiner {
                    propagation.hear(observer, at);
                }
                if up && observer == joiner && known.insert(of) && known.len() == others {
                    knows_all = Some(at - start);
                }
            });
            retired = retired.or_else(|| plane.all(is_retired).then(|| plane.now() - start));
        }
        // The last forwards belong to the join, too.
        plane.pass(2 * SECOND);
        let idle = |bytes: u64| bytes * ((plane.now() - start) / MS) / (IDLE / MS);
        for (after, before) in plane.traffic().iter().zip(&before) {
            let sent = after.gossip + after.control - before.gossip - before.control;
            self.sent.push(sent.saturating_sub(idle(self.idle.gossip + self.idle.control)));
            self.received.push((after.received - before.received).saturating_sub(idle(self.idle.received)));
        }
        self.links += plane.links_made() - links;
        self.known.add(propagation);
        self.newcomer.extend(knows_all);
        self.transitions.extend(retired);
    }

    fn fill(mut self, row: &mut PlaneRow) {
        let missing = |times: &[Time]| row.rounds - u32::try_from(times.len()).expect("at most one a round");
        (row.newcomer_missing, row.transition_missing) = (missing(&self.newcomer), missing(&self.transitions));
        (row.join, row.join_all) = (Quantiles::of(&mut self.known.learners), Quantiles::of(&mut self.known.last));
        row.join_missing = self.known.missing;
        (row.newcomer, row.transition) = (Quantiles::of(&mut self.newcomer), Quantiles::of(&mut self.transitions));
        (row.join_sent, row.join_received) = (JoinBytes::of(&mut self.sent), JoinBytes::of(&mut self.received));
        row.join_links = self.links / u64::from(row.rounds);
    }
}

/// Kills a node that is no seed, and follows the news.
fn crash(plane: &mut Plane, draws: &mut Stream) -> Propagation {
    let start = plane.now();
    let candidates: Vec<u32> = plane.living().filter(|node| *node >= SEEDS).collect();
    let victim = if candidates.is_empty() { 0 } else { draws.pick(&candidates) };
    plane.kill(victim);
    let mut propagation = Propagation { start, ignorant: plane.living().collect(), times: Vec::new() };
    while !propagation.ignorant.is_empty() && plane.now() < start + CRASH_MAX {
        plane.run_until(plane.now() + SECOND, &mut |at, observer, of, up| {
            if !up && of == victim {
                propagation.hear(observer, at);
            }
        });
    }
    // The next crash falls elsewhere between two ticks.
    plane.pass(SECOND + SECOND / 3);
    propagation
}
