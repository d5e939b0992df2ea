//! The course of a run of several regions: link, chaos, heal, drain, quiet, and read everything.
//!
//! The operator's part is here too: adding regions, linking namespaces, flushing, and rebuilding a region.

use super::clients::Role;
use super::driver::RegionDriver;
use super::{CHAOS_FROM, Event, Region, World, in_region};
use crate::checkers::regions::{Flush, Record, finding, lag, runs::Runs, traffic::Traffic};
use crate::checkers::{Invariant, regions};
use crate::record::history::Outcome;
use crate::record::timeline::Timeline;
use crate::record::trace::Trace;
use crate::scenario::Plan;
use crate::scenario::regions::{
    Act, Key, LocalFlush, NAMES, PRELUDE_MS, Prelude, RegionFaultKind, RegionOp, Regions, Space,
};
use crate::time::{MS, Time};
use crate::world::Cluster;
use crate::world::phases::{Recording, RunOutcome};
use crate::world::queue::Queue;
use meshwork_core::{
    id::{ClusterId, KeyHasher},
    namespace::SendMode,
    region::{self, LinkState, RegionChange, RegionStatus},
    wire::control::{ClientControl, ControlReply},
};
use std::collections::{BTreeMap, BTreeSet};

/// A new mesh has this long to boot.
const BOOT: Time = 15_000 * MS;
/// The time between two looks at the status of the links.
const POLL: Time = 2_000 * MS;
/// After the faults, meshes and links are in sync within this if their clocks agree.
const DRAIN_MAX: Time = 300_000 * MS;
/// Longer than the longest wait before a retry, and than the TTLs that end during a run.
const QUIET: Time = 18_000 * MS;

/// Runs a plan with these regions.
pub(crate) fn run(plan: &Plan, settings: &Regions, recording: &Recording) -> RunOutcome {
    let count = settings.meshes.len() as u8;
    let plans: Vec<[Plan; 2]> =
        (0..count).map(|region| [false, true].map(|again| settings.mesh_plan(plan, region, again))).collect();
    let regions = plans.iter().zip(&settings.meshes).map(|(plans, mesh)| Region {
        mesh: None,
        plans,
        is_rebuilt: false,
        ahead: mesh.clock_ahead_ms * MS,
    });
    let mut world = World {
        plan,
        settings,
        at: BOOT,
        queue: Queue::new(),
        pushed: 0,
        regions: regions.collect(),
        links: super::Links::default(),
        record: Record::default(),
        traffic: Traffic::new(settings, plan.config.memory),
        runs: Runs::default(),
        findings: Vec::new(),
        probes: BTreeMap::new(),
        trace: Trace::new(recording.window.clone()),
        timeline: recording.timeline.then(Timeline::default),
    };
    (0..count).for_each(|region| world.build(region));
    settings.prelude.iter().for_each(|prelude| world.run_prelude(prelude));
    world.run_for(CHAOS_FROM - world.at);
    world.chaos();
    world.drain();
    world.read_everything();
    world.outcome()
}

impl Cluster<'_> {
    /// L1, S16 and L5, at the end of a run.
    fn check_replicas(&mut self) {
        if let Some(what) = self.lasting_difference() {
            self.fail_run(Invariant::L1, what);
        }
        if let Some(what) = self.find_flushed_entry() {
            self.fail_run(Invariant::S16, what);
        }
        self.observer.at_end(self.at);
    }

    /// Adds the other regions, and links the namespaces to them.
    fn link(&mut self, own: u8, settings: &Regions) -> bool {
        let others =
            || (0..settings.meshes.len()).filter(|other| *other != usize::from(own)).map(|at| NAMES[at].to_owned());
        let add = others().map(|name| {
            let seeds = vec![format!("{name}.example:7400")];
            let region = region::Region { cluster: name.clone(), name, seeds, ca: "pem".to_owned() };
            ClientControl::RegionChange(Box::new(RegionChange::Add { region, accept_old_data: false }))
        });
        let link = Space::ALL[1..].iter().map(|space| {
            let before = self.namespace(*space as usize);
            let send = if *space == Space::Pages { settings.pages_send } else { SendMode::Values };
            let after = meshwork_core::namespace::Namespace { send, ..before.clone().with_regions(others()) };
            ClientControl::NamespaceChange { before: Box::new(before), after: Box::new(after) }
        });
        let requests: Vec<ClientControl> = add.chain(link).collect();
        requests.iter().all(|request| self.administer(request, |reply| *reply == ControlReply::Changed(true)).is_some())
    }
}

impl World<'_> {
    fn indexes(&self) -> std::ops::Range<u8> {
        0..self.regions.len() as u8
    }

    fn fail(&mut self, invariant: Invariant, what: String) {
        self.findings.push(finding(invariant, self.at, what));
    }

    /// Builds a mesh, and links it unless a prelude comes first. It boots in the past, where no other region could see
    /// it.
    fn build(&mut self, region: u8) {
        let known = &mut self.regions[usize::from(region)];
        let plan = &known.plans[usize::from(known.is_rebuilt)];
        let mut mesh = Cluster::new(plan, 0..0, false);
        mesh.id = ClusterId(plan.seed.into());
        mesh.hasher = KeyHasher::new(mesh.id);
        mesh.region = Some(RegionDriver { outputs: Vec::new(), backlog_max: self.settings.backlog_max });
        let now = self.at + known.ahead;
        mesh.at = now - BOOT;
        mesh.boot();
        mesh.run_until(mesh.at.max(now - 2_000 * MS));
        let is_late = mesh.at > now;
        known.mesh = Some(mesh);
        let links_now = known.is_rebuilt || self.settings.prelude.is_none();
        if is_late {
            self.fail(Invariant::L6, format!("{} has not booted in time", NAMES[usize::from(region)]));
        } else if links_now {
            self.link(region);
        }
    }

    fn link(&mut self, region: u8) {
        let settings = self.settings;
        if self.enter(region, |mesh| mesh.link(region, settings)) != Some(true) {
            self.fail(Invariant::L6, format!("{} cannot be linked after its boot", NAMES[usize::from(region)]));
        }
    }

    /// Runs the writes and flushes of the unlinked regions, and links them.
    fn run_prelude(&mut self, prelude: &Prelude) {
        self.note("phase: before the link");
        for at_ms in 0..PRELUDE_MS {
            prelude.flushes.iter().filter(|flush| flush.at_ms == at_ms).for_each(|flush| self.flush_locally(flush));
            prelude.ops.iter().filter(|op| op.at_ms == at_ms).for_each(|op| self.send(*op, Role::Planned));
            self.run_for(MS);
        }
        self.indexes().for_each(|region| self.link(region));
    }

    /// The region's earlier writes count as failed from now on. So the checkers forbid their return, and still demand
    /// the writes of the other regions.
    fn flush_locally(&mut self, flush: &LocalFlush) {
        let LocalFlush { region, space, is_deletion, .. } = *flush;
        let is_done = self.enter(region, |mesh| {
            let (name, namespace) = (space.name().to_owned(), Box::new(mesh.namespace(space as usize)));
            let requests = match is_deletion {
                true => vec![ClientControl::NamespaceDelete(name), ClientControl::NamespaceCreate(namespace)],
                false => vec![ClientControl::NamespaceFlush(name)],
            };
            let is_done =
                |reply: &ControlReply| matches!(reply, ControlReply::Emptied(_) | ControlReply::Created(true));
            requests.iter().all(|request| mesh.administer(request, is_done).is_some())
        });
        if is_done != Some(true) {
            self.fail(Invariant::L6, format!("{} cannot be flushed before its link", NAMES[usize::from(region)]));
        }
        self.probe("flushed before the link");
        for attempt in self.record.attempts.iter_mut().filter(|it| (it.op.region, it.op.space) == (region, space)) {
            (attempt.outcome, attempt.written) = (Outcome::Fail, None);
        }
    }

    fn chaos(&mut self) {
        if !self.findings.is_empty() {
            return;
        }
        self.note("phase: chaos");
        for region in self.indexes() {
            self.enter(region, Cluster::schedule_chaos);
        }
        let end = CHAOS_FROM + self.plan.config.chaos_ms * MS;
        for (index, fault) in self.settings.faults.iter().enumerate() {
            let begin = (CHAOS_FROM + fault.at_ms * MS).min(end);
            self.push(begin, Event::Fault { index, begins: true });
            self.push((begin + fault.for_ms * MS).min(end), Event::Fault { index, begins: false });
        }
        for (index, op) in self.settings.ops.iter().enumerate() {
            self.push(CHAOS_FROM + op.at_ms * MS, Event::Request(index));
        }
        while self.at < end && self.findings.is_empty() {
            // The interval grows, so that a long cut is cheap.
            self.run_for(POLL.max((self.at - CHAOS_FROM) / 8).min(end - self.at));
            self.check_lag();
        }
    }

    pub(super) fn on_fault(&mut self, index: usize, begins: bool) {
        let fault = &self.settings.faults[index];
        let region = fault.region;
        let step = if begins { "begin" } else { "end" };
        self.note(&format!("{}: {step} {:?}", NAMES[usize::from(region)], fault.kind));
        match (&fault.kind, begins) {
            (RegionFaultKind::Destroy, true) => {
                self.probe("region destroyed");
                let known = &mut self.regions[usize::from(region)];
                self.record.processes += known.mesh.take().map_or(0, |mesh| mesh.processes.len() as u64);
                known.is_rebuilt = true;
                self.record.destroyed = Some((region, self.at));
            }
            (RegionFaultKind::Destroy, false) => self.build(region),
            (RegionFaultKind::Flush(space), true) => {
                let request = ClientControl::NamespaceFlush(space.name().to_owned());
                let is_done = |reply: &ControlReply| matches!(reply, ControlReply::Emptied(_));
                if let Some(Some(ControlReply::Emptied(mark))) =
                    self.enter(region, |mesh| mesh.administer(&request, is_done))
                {
                    self.probe("linked namespace flushed");
                    self.record.flushes.push(Flush { region, space: *space, at: self.at, mark });
                }
            }
            // Links look the cuts up, and each mesh injects its own faults.
            _ => {}
        }
    }

    fn status(&mut self, region: u8) -> Vec<RegionStatus> {
        self.enter(region, |mesh| mesh.region_status()).unwrap_or_default()
    }

    /// S37: no region confirms a write across a cut, so the lag must cover the writes since the cut began.
    fn check_lag(&mut self) {
        for region in self.indexes().filter(|region| self.settings.local_faults(*region).next().is_none()) {
            for status in self.status(region) {
                let Some(other) = self.indexes().find(|other| NAMES[usize::from(*other)] == status.name) else {
                    continue;
                };
                let begins = self.faults_at(self.at).map(|fault| CHAOS_FROM + fault.at_ms * MS);
                let stays_cut = |since: &Time| {
                    let ends = self.settings.faults.iter().map(|fault| CHAOS_FROM + (fault.at_ms + fault.for_ms) * MS);
                    let changes = ends.filter(|end| (*since..=self.at).contains(end));
                    changes.chain([*since]).all(|at| self.is_cut(region, other, at))
                };
                if let Some(since) = begins.filter(stays_cut).min() {
                    self.probe("lag judged");
                    self.findings.extend(lag::check(&self.record, self.settings, region, since..self.at, &status));
                }
            }
        }
    }

    /// Describes the first mesh or link that is not in sync.
    fn unsettled(&mut self) -> Option<String> {
        if let Some(region) = self.indexes().find(|region| self.enter(*region, |mesh| mesh.is_whole()) != Some(true)) {
            return Some(format!("{} has copies that are not ready", NAMES[usize::from(region)]));
        }
        for region in self.indexes() {
            let name = NAMES[usize::from(region)];
            for status in self.status(region) {
                let behind = status.namespaces.iter().find(|namespace| {
                    namespace.state != LinkState::Linked || namespace.backlog_keys > 0 || namespace.is_flush_pending
                });
                if let Some(namespace) = behind {
                    return Some(format!("{name} reports for {}: {namespace:?}", status.name));
                }
            }
        }
        None
    }

    /// Ends the faults. Then the links must drain (L10), and fall quiet (S36).
    fn drain(&mut self) {
        if !self.findings.is_empty() {
            return;
        }
        self.note("phase: heal");
        for region in self.indexes() {
            self.enter(region, Cluster::heal);
        }
        // The last writes of the region that is ahead are in the future of the others until then.
        self.run_for(self.settings.clock_spread_ms() * MS);
        let healed = self.at;
        // A request for a purge follows the resync, and also waits until the receiver's clock has reached it.
        let limit = healed + DRAIN_MAX + self.settings.clock_spread_ms() * MS;
        let mut settled_since = self.at;
        while self.findings.is_empty() && self.at < settled_since.max(self.traffic.last_key_at()) + QUIET {
            self.run_for(POLL);
            let unsettled = self.unsettled();
            if unsettled.is_some() {
                settled_since = self.at;
            }
            let seconds = (self.at - healed) / 1_000 / MS;
            match unsettled {
                _ if self.at < limit => {}
                Some(what) => self.fail(Invariant::L10, format!("{seconds} s after the faults {what}")),
                None if self.at < limit + 2 * QUIET => {}
                None => self.fail(Invariant::S36, format!("keys still cross a link {seconds} s after the last write")),
            }
        }
    }

    /// Reads every key in every region, and judges the whole record.
    fn read_everything(&mut self) {
        if !self.findings.is_empty() {
            return;
        }
        self.note("phase: read everything");
        self.record.counter_runs = self.runs.counter_runs;
        self.record.final_from = self.record.attempts.len();
        let keys: BTreeSet<(Space, Key)> = self.settings.all_ops().map(|op| (op.space, op.key)).collect();
        for (id, (space, key)) in (u32::MAX / 2..).zip(keys) {
            for region in self.indexes() {
                let op = RegionOp { id, at_ms: 0, region, space, key, act: Act::Get };
                self.send(op, Role::FinalRead);
            }
            self.run_for(MS);
        }
        self.run_for(1_000 * MS);
        for region in self.indexes() {
            self.record.processes += self.enter(region, |mesh| mesh.processes.len() as u64).unwrap_or(0);
            let overflows: u64 = self.status(region).iter().map(|status| status.overflows).sum();
            if overflows > 0 {
                self.probe("backlog overflowed");
            }
        }
        if self.findings.is_empty() {
            self.probe("regions were compared");
            self.findings.extend(regions::judge(&self.record, self.plan, self.settings));
        }
    }

    /// Ends each mesh on its own, with the checkers of one mesh, and adds up the results.
    fn outcome(mut self) -> RunOutcome {
        let mut all: Option<RunOutcome> = None;
        for (region, known) in (0..).zip(self.regions) {
            let Some(mut mesh) = known.mesh else { continue };
            if self.findings.is_empty() {
                mesh.region = None;
                mesh.read_everything();
                mesh.check_replicas();
            }
            let one = mesh.outcome();
            self.trace.add_bytes(&one.trace.to_le_bytes());
            self.findings.extend(one.findings.iter().map(|finding| in_region(region, finding, self.at)));
            for (name, count) in &one.probes {
                *self.probes.entry(name).or_default() += count;
            }
            match &mut all {
                Some(all) => all.totals.add(&one.totals),
                None => all = Some(one),
            }
        }
        let mut all = all.expect("at most one region is destroyed");
        for attempt in &self.record.attempts {
            *all.ended.entry(attempt.outcome.name()).or_default() += 1;
        }
        RunOutcome {
            findings: self.findings,
            trace: self.trace.hash(),
            checkpoints: self.trace.checkpoints().to_vec(),
            log: self.trace.log().to_vec(),
            events: self.trace.events(),
            virtual_ms: self.at / MS,
            probes: self.probes,
            timeline: self.timeline,
            ..all
        }
    }
}
