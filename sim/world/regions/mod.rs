//! A run of several linked meshes (sim/README.md, "Regions"). This file steps them in one virtual time.
//!
//! Each mesh is a whole `Cluster` with its own faults and checkers. Its virtual time is the run's time plus the lead of
//! its clocks. So its own checkers see correct clocks, however far the regions are apart.
//!
//! - `driver`: the outputs and inputs of one mesh.
//! - `links`: the links between the meshes.
//! - `clients`: requests and replies.
//! - `phases`: the course of a run, and the operator.

pub(crate) mod clients;
pub mod driver;
mod links;
pub(super) mod phases;

use crate::checkers::Finding;
use crate::checkers::regions::{Record, runs::Runs, traffic::Traffic};
use crate::record::timeline::Timeline;
use crate::record::trace::Trace;
use crate::scenario::Plan;
use crate::scenario::regions::{NAMES, RegionFault, Regions};
use crate::time::{MS, Time};
use crate::world::Cluster;
use crate::world::queue::Queue;
use clients::Role;
use driver::Output;
use links::Links;
use std::collections::BTreeMap;

/// The chaos begins at this time of the run.
const CHAOS_FROM: Time = 20_000 * MS;

/// An event outside the meshes.
#[derive(Debug)]
enum Event {
    /// The first frame towards an end of a link is due.
    Frame { link: usize, to: usize, held_since: Option<Time> },
    /// A dialer learns that its link has ended.
    Lost { link: usize },
    /// A client sends the operation with this index.
    Request(usize),
    /// A fault begins or ends.
    Fault { index: usize, begins: bool },
}

struct Region<'p> {
    /// `None` while the region is destroyed.
    mesh: Option<Cluster<'p>>,
    /// The plans of its first mesh, and of the one that would replace it.
    plans: &'p [Plan; 2],
    is_rebuilt: bool,
    /// The mesh's virtual time minus the run's.
    ahead: Time,
}

/// All regions, and everything between them.
struct World<'p> {
    plan: &'p Plan,
    settings: &'p Regions,
    at: Time,
    queue: Queue<Event>,
    pushed: u64,
    regions: Vec<Region<'p>>,
    links: Links,
    record: Record,
    traffic: Traffic,
    runs: Runs,
    findings: Vec<Finding>,
    probes: BTreeMap<&'static str, u64>,
    /// The trace of all meshes. The mesh that runs borrows it.
    trace: Trace,
    timeline: Option<Timeline>,
}

impl<'p> World<'p> {
    fn push(&mut self, at: Time, event: Event) {
        self.pushed += 1;
        self.queue.push(at.max(self.at), self.pushed, event);
    }

    fn probe(&mut self, name: &'static str) {
        *self.probes.entry(name).or_default() += 1;
    }

    fn note(&mut self, what: &str) {
        if let Some(timeline) = &mut self.timeline {
            timeline.note(self.at, None, what);
        }
    }

    /// The faults that are active at `at`.
    fn faults_at(&self, at: Time) -> impl Iterator<Item = &'p RegionFault> + use<'p> {
        let begin = |fault: &RegionFault| CHAOS_FROM + fault.at_ms * MS;
        self.settings.faults.iter().filter(move |fault| (begin(fault)..begin(fault) + fault.for_ms * MS).contains(&at))
    }

    /// Runs a region's mesh up to now, and then `call`. Returns `None` if the region is destroyed.
    fn enter<T>(&mut self, region: u8, call: impl FnOnce(&mut Cluster<'p>) -> T) -> Option<T> {
        let known = &mut self.regions[usize::from(region)];
        let mesh = known.mesh.as_mut()?;
        let name = NAMES[usize::from(region)];
        self.trace.label = name;
        std::mem::swap(&mut self.trace, &mut mesh.trace);
        mesh.run_until(self.at + known.ahead);
        let result = call(mesh);
        std::mem::swap(&mut self.trace, &mut mesh.trace);
        if self.findings.is_empty() {
            self.findings.extend(mesh.observer.findings.first().map(|finding| in_region(region, finding, self.at)));
        }
        let outputs = mesh.region.as_mut().map(|driver| std::mem::take(&mut driver.outputs));
        for output in outputs.unwrap_or_default() {
            match output {
                Output::Command(site, command) => self.on_command(region, site, command),
                Output::Reply(frame) => self.on_reply(&frame),
                Output::Death { was_whole } => {
                    self.note(&format!("{name}: a process dies"));
                    self.record.deaths.push((region, self.at, was_whole));
                }
            }
        }
        Some(result)
    }

    /// Runs for `time`, or until the first finding.
    fn run_for(&mut self, time: Time) {
        let end = self.at + time;
        while self.findings.is_empty() {
            let due = |(region, known): (u8, &Region<'_>)| {
                Some((known.mesh.as_ref()?.queue.next_at()? - known.ahead, Some(region)))
            };
            // At equal times a mesh comes first, so that no process dies between a check and a call.
            let meshes = (0..).zip(&self.regions).filter_map(due);
            let next = meshes.chain(self.queue.next_at().map(|at| (at, None))).min_by_key(|(at, _)| *at);
            let Some((at, region)) = next.filter(|(at, _)| *at <= end) else { return self.at = end };
            self.at = at;
            if let Some(region) = region {
                self.enter(region, |_| ());
                continue;
            }
            match self.queue.pop().expect("the queue has just named its next event").1 {
                Event::Frame { link, to, held_since } => self.on_frame(link, to, held_since),
                Event::Lost { link } => self.on_lost(link),
                Event::Request(index) => self.send(self.settings.ops[index], Role::Planned),
                Event::Fault { index, begins } => self.on_fault(index, begins),
            }
        }
    }
}

/// A finding of one mesh, with the region's name and the run's time.
fn in_region(region: u8, finding: &Finding, at: Time) -> Finding {
    Finding { t: at / 1_000, what: format!("in {}: {}", NAMES[usize::from(region)], finding.what), ..finding.clone() }
}
