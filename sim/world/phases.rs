//! The phases of a run: boot, chaos, heal, converge, read everything, quiet (sim/README.md, "What happens in a run").
//!
//! Each phase has a limit of virtual time. This file checks the conditions at the end of a phase (L2, L6, L8). The
//! `Observer` checks every event as it happens. A run ends at its first finding.

use crate::checkers::{CHECKERS, Finding, Invariant, Verdict, healing, layout, load, tier};
use crate::record::history::{Event as Recorded, HISTORY_VERSION, Header, History, SpaceRules};
use crate::record::timeline::Timeline;
use crate::rng::{Purpose, below, draw};
use crate::scenario::Site;
use crate::scenario::assumptions::{Assumptions, clocks_agree};
use crate::scenario::workload::{Action, Op};
use crate::scenario::{Mix, Plan};
use crate::time::{EPOCH_MS, MS, Time};
use crate::world::clients::ATTEMPTS;
use crate::world::inject::Step;
use crate::world::{Cluster, Event};
use meshwork_core::{
    input::{Caller, NodeInput},
    namespace::{Eviction, Mode, Namespace, Reads},
    stats::ShardStats,
    wire::control::{ClientControl, ControlReply},
};
use std::{collections::BTreeMap, sync::Arc};

/// All nodes start within this.
const STARTS_WITHIN: Time = 3_000 * MS;
/// A mesh without faults serves within this.
const BOOT_MAX: Time = 90_000 * MS;
/// The nodes of a new mesh have exchanged their layouts and features within this.
const JOINED: Time = 3_000 * MS;
/// The owners of a new mesh have stopped announcing their decisions within this.
const SETTLED: Time = 6_000 * MS;
/// Membership converges within this. A down member is probed every 20 s, and an isolated node redials its seeds after
/// 30 s.
const CONVERGE: Time = 90_000 * MS;
/// Requests end, and connections settle, within this.
const QUIET: Time = 35_000 * MS;
/// A repair that changed nothing is sent again within this.
const REPAIRS_REPEAT: Time = 75_000 * MS;
/// The longest backoff before a hint is replayed, plus time for the replay.
const HINTS_DRAIN: Time = 360_000 * MS;
/// Reads of the read-everything phase, at most.
const READS_MAX: usize = 1_500;

/// The result of a run.
#[derive(Debug)]
pub struct RunOutcome {
    /// The findings, in order of time.
    pub findings: Vec<Finding>,
    /// Checkers that had nothing to judge, with the reason.
    pub unknown: Vec<(&'static str, &'static str)>,
    /// The requests of clients and their outcomes.
    pub history: History,
    /// The hash over all events.
    pub trace: u128,
    /// The hash after every 1,024 events.
    pub checkpoints: Vec<u128>,
    /// Descriptions of the events in `Recording::window`.
    pub log: Vec<String>,
    /// How many events.
    pub events: u64,
    /// Virtual time, milliseconds.
    pub virtual_ms: u64,
    /// The count of each probe.
    pub probes: BTreeMap<&'static str, u64>,
    /// Sums of core's own counters over all shards that ever ran.
    pub totals: ShardStats,
    /// The number of clients' attempts, by outcome.
    pub ended: BTreeMap<&'static str, u64>,
    /// The timeline, if `Recording::timeline` was set.
    pub timeline: Option<Timeline>,
}

/// Optional records of a run.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// The numbers of the events to describe.
    pub window: std::ops::Range<u64>,
    /// Whether to keep a timeline.
    pub timeline: bool,
}

/// Runs a plan.
pub fn run(plan: &Plan, recording: &Recording) -> RunOutcome {
    if let Some(regions) = &plan.regions {
        return super::regions::phases::run(plan, regions, recording);
    }
    let mut cluster = Cluster::new(plan, recording.window.clone(), recording.timeline);
    cluster.boot();
    if plan.config.mix == Some(Mix::F22) {
        cluster.run_until(cluster.at + JOINED);
        cluster.run_transaction_rounds();
        return cluster.outcome();
    }
    if plan.config.mix == Some(Mix::F26) {
        cluster.run_under_load();
        return cluster.outcome();
    }
    if let Some(healing) = &plan.config.healing {
        cluster.run_healing(healing);
        return cluster.outcome();
    }
    if let Some(races) = &plan.config.races {
        cluster.run_until(cluster.at + SETTLED);
        cluster.run_races(races);
        return cluster.outcome();
    }
    cluster.chaos();
    if plan.config.mix == Some(Mix::F28) {
        cluster.heal();
        cluster.run_until(cluster.at + JOINED);
        return cluster.outcome();
    }
    cluster.converge();
    cluster.read_everything();
    if !cluster.has_failed() && cluster.thaw() {
        cluster.settle();
        cluster.read_everything();
    }
    cluster.judge_pipelines();
    // After a loss, copies need longer to resync.
    let reads_edits_early = cluster.has_kept_all_writes();
    if reads_edits_early {
        cluster.read_mutated_keys();
    }
    cluster.judge_chaos_transactions();
    cluster.find_needless_ghost();
    if !cluster.has_failed() {
        cluster.write_everywhere();
    }
    if !cluster.has_failed() {
        cluster.burst();
    }
    cluster.quiet();
    if !cluster.has_failed() {
        cluster.silence();
    }
    cluster.run_transaction_rounds();
    cluster.compare_finally();
    if !reads_edits_early && cluster.comparable().is_some() {
        cluster.read_mutated_keys();
    }
    cluster.outcome()
}

impl Cluster<'_> {
    pub(crate) fn has_failed(&self) -> bool {
        !self.observer.findings.is_empty()
    }

    pub(crate) fn phase(&mut self, name: &str) {
        let (at, t) = (self.at, self.at / 1_000);
        self.recorded.push(Recorded::Phase { t, name: name.to_owned() });
        if let Some(timeline) = &mut self.timeline {
            timeline.note(at, None, &format!("phase: {name}"));
        }
    }

    pub(crate) fn live(&self) -> Vec<u32> {
        self.machines.iter().filter_map(|machine| machine.process).collect()
    }

    pub(crate) fn fail_run(&mut self, invariant: Invariant, what: String) {
        let at = self.at;
        self.observer.report_violation(invariant, at, what);
    }

    pub(super) fn boot(&mut self) {
        self.phase("boot");
        self.witness_config();
        let from = self.at;
        for machine in 0..self.plan.config.nodes {
            let at = below(draw(self.plan.seed, Purpose::Phase, &[u64::from(machine)]), STARTS_WITHIN);
            // The order of starting is the order of times: processes are numbered by it.
            self.machines[usize::from(machine)].old_disk.bound.0 = at;
        }
        let members = self.plan.config.healing.as_ref().map_or(self.plan.config.nodes, |healing| healing.members);
        let mut starts: Vec<(Time, u16)> =
            (0..members).map(|machine| (self.machines[usize::from(machine)].old_disk.bound.0, machine)).collect();
        starts.sort_unstable();
        for (at, machine) in starts {
            self.run_until(from + at);
            self.start(machine);
        }
        let mut created = vec![false; self.plan.config.spaces.len()];
        while !self.has_failed() && self.at < from + BOOT_MAX {
            self.run_until(self.at + 250 * MS);
            let live = self.live();
            let serves = |process: &u32| {
                let view = &self.processes[*process as usize].view;
                view.ring.is_some() && view.agreed && view.fence.is_none()
            };
            let first = live.iter().copied().find(serves);
            // A node with a wrong clock fences itself, and one that came after the first layout waits outside it.
            let ready = live.iter().all(|process| {
                let view = &self.processes[*process as usize].view;
                view.ring.is_some() && (view.agreed || view.fence.is_some())
            });
            let known = live
                .iter()
                .all(|process| self.processes[*process as usize].view.namespaces.iter().count() > created.len());
            if ready && known && created.iter().all(|created| *created) {
                break;
            }
            if let Some(process) = first {
                for (at, done) in created.iter_mut().enumerate().filter(|(_, done)| !**done) {
                    *done = self.create(process, at);
                }
            }
        }
        if self.has_failed() {
            return;
        }
        if !created.iter().all(|created| *created) && clocks_agree(&self.plan.config, &self.plan.faults) {
            let states: Vec<String> = self
                .live()
                .iter()
                .map(|process| self.processes[*process as usize].node.status(self.now_of(*process)).state)
                .collect();
            self.fail_run(
                Invariant::L6,
                format!("no node serves {} s after the start: {states:?}", self.at / 1_000 / MS),
            );
        }
        for machine in &mut self.machines {
            machine.old_disk = machine.disk.clone();
        }
    }

    /// The settings of the plan's namespace with index `at`.
    pub(crate) fn namespace(&self, at: usize) -> Namespace {
        let space = &self.plan.config.spaces[at];
        let mut namespace = Namespace::new(&space.name);
        (namespace.n, namespace.r, namespace.w) = (space.n, space.r, space.w);
        namespace.mode = if space.strict { Mode::Strict } else { Mode::Sloppy };
        namespace.eviction = if space.eviction { Eviction::On } else { Eviction::None };
        namespace.ttl_default = space.ttl_default_ms;
        namespace.ack = space.ack;
        if space.volatile {
            namespace.eviction = Eviction::Volatile;
        }
        Namespace { reads: if self.plan.config.has_leases { Reads::Leased } else { Reads::Quorum }, ..namespace }
    }

    fn create(&mut self, process: u32, at: usize) -> bool {
        let request = ClientControl::NamespaceCreate(Box::new(self.namespace(at)));
        self.node_input(
            process,
            NodeInput::Client { caller: Caller { link: u64::MAX, id: at as u64 }, admin: true, request },
        );
        let created = |reply: ControlReply| matches!(reply, ControlReply::Created(_));
        self.replies.pop().is_some_and(created)
    }

    fn chaos(&mut self) {
        if self.has_failed() {
            return;
        }
        if self.plan.config.mix == Some(Mix::F28) {
            self.run_until(self.at + SETTLED);
        }
        self.schedule_chaos();
        self.run_until(self.chaos_from + self.plan.config.chaos_ms * MS);
    }

    pub(super) fn schedule_chaos(&mut self) {
        self.phase("chaos");
        self.chaos_from = self.at;
        for (index, fault) in self.plan.faults.iter().enumerate() {
            self.push(self.chaos_from + fault.at_ms * MS, Event::Fault { index, step: Step::Begin });
        }
        for (nth, op) in self.plan.ops.iter().enumerate() {
            // Jitter within the millisecond, so that clients do not send in lockstep.
            let within = below(draw(self.plan.seed, Purpose::Client, &[u64::MAX, nth as u64]), MS);
            self.push(self.chaos_from + op.at_ms * MS + within, Event::Invoke { op: nth as u64 * ATTEMPTS });
        }
        self.schedule_mutations();
        self.schedule_sessions();
        self.schedule_pipelines();
        self.schedule_transactions();
    }

    fn converge(&mut self) {
        if self.has_failed() {
            return;
        }
        self.phase("heal");
        self.heal();
        self.phase("converge");
        self.settle();
    }

    /// Gives the cluster time to converge, and checks that it did.
    fn settle(&mut self) {
        self.run_until(self.at + CONVERGE);
        if self.has_failed() {
            return;
        }
        // A suspicion may be recent, so a disagreement counts only if it lasts. A cloned identity has no guarantees.
        let identities = Assumptions::of(&self.plan.config, &self.plan.faults).identities;
        if identities && self.disagreement().is_some() {
            self.observer.probe("membership had not settled when it was first asked");
            self.run_until(self.at + 10_000 * MS);
            if let Some(finding) = self.disagreement() {
                self.observer.findings.push(finding);
            }
        }
        if identities && self.unfinished().is_some() {
            self.observer.probe("a change of layouts was under way when it was first asked for");
            self.run_until(self.at + 60_000 * MS);
            if let Some(finding) = self.unfinished() {
                self.observer.findings.push(finding);
            }
        }
        // Compare before any read: read repair would hide a failure of anti-entropy.
        if let Some(what) = self.lasting_difference().filter(|_| !self.has_failed()) {
            self.fail_run(Invariant::L1, what);
        }
    }

    /// The number of repairs that all live processes have sent.
    fn repairs(&self) -> u64 {
        let shards = self.live().into_iter().flat_map(|process| &self.processes[process as usize].shards);
        shards.map(|shard| shard.stats().repairs_sent).sum()
    }

    fn disagreement(&self) -> Option<Finding> {
        let running = |process: &u32| !self.processes[*process as usize].stopping;
        let live: Vec<u32> = self.live().into_iter().filter(running).collect();
        let statuses: Vec<_> =
            live.iter().map(|process| self.processes[*process as usize].node.status(self.now_of(*process))).collect();
        layout::agreement(self.at, &statuses)
    }

    fn unfinished(&self) -> Option<Finding> {
        // After a clock jumped an hour ahead, its node's shards remember that hour, and the other nodes reject their
        // messages.
        if !clocks_agree(&self.plan.config, &self.plan.faults) {
            return None;
        }
        let live = self.live();
        let views: Vec<_> = live.iter().map(|process| Arc::clone(&self.processes[*process as usize].view)).collect();
        // Without eviction, entries that do not fit stay where they are: the status says on which nodes.
        let stats = |process: &u32| self.processes[*process as usize].shards.iter().map(|shard| shard.stats());
        // So does a partition with a value that no owner can read (docs/operate/disks.md).
        if live.iter().flat_map(stats).any(|stats| stats.entries_without_room > 0 || stats.keys_lost > 0) {
            return None;
        }
        let status =
            live.first().map(|process| self.processes[*process as usize].node.status(self.now_of(*process)))?;
        let removed = |node| status.members.iter().any(|member| member.node == node && member.role == "removed");
        let mut finding = layout::completion(self.at, &views, removed)?;
        for process in &live {
            let running = &self.processes[*process as usize];
            let status = running.node.status(self.now_of(*process));
            let syncing: usize = running.shards.iter().map(|shard| shard.syncing().len()).sum();
            finding.what += &format!("\n  p{process} {}: {}; {syncing} trees warm", running.node_id, status.transition);
        }
        Some(finding)
    }

    pub(crate) fn read_everything(&mut self) {
        if self.has_failed() {
            return;
        }
        self.phase("read everything");
        let mut keys: Vec<(u8, u32)> = self.plan.ops.iter().map(|op| (op.space, op.key)).collect();
        keys.sort_unstable();
        keys.dedup();
        let core = &self.plan.config.core;
        let reads = keys.len() * core.len() * 2;
        let every = reads.div_ceil(READS_MAX).max(1);
        let mut number = self.next_number();
        let mut at = self.at;
        let mut nth = 0;
        for (space, key) in keys {
            for machine in core {
                for strict in [true, false] {
                    nth += 1;
                    if nth % every != 0 {
                        continue;
                    }
                    let op = Op {
                        at_ms: 0,
                        client: 0,
                        space,
                        key,
                        act: Action::Get,
                        strict: Some(strict),
                        r: None,
                        w: None,
                        deadline_ms: 1_000,
                        target: u64::from(*machine),
                        smart: false,
                        retries: 0,
                    };
                    self.clients.extra.insert(number, op);
                    self.push(at, Event::Invoke { op: number * ATTEMPTS });
                    at += MS / 2;
                    number += 1;
                }
            }
        }
        self.run_until(at + 2_000 * MS);
    }

    fn quiet(&mut self) {
        if self.has_failed() {
            return;
        }
        self.phase("quiet");
        if self.comparable().is_some() {
            self.observer.probe("owners' memories were compared");
        }
        if let Some(what) = self.lasting_difference().filter(|_| !self.has_failed()) {
            return self.fail_run(Invariant::L1, what);
        }
        if let Some(what) = self.endless_repairs() {
            return self.fail_run(Invariant::L2, what);
        }
        if self.has_failed() {
            return;
        }
        if let Some(what) = self.find_flushed_entry() {
            return self.fail_run(Invariant::S16, what);
        }
        let errors: u64 = self
            .live()
            .iter()
            .flat_map(|process| &self.processes[*process as usize].shards)
            .map(|shard| shard.stats().tree_errors)
            .sum();
        if errors > 0 {
            return self.fail_run(Invariant::L1, format!("{errors} trees were not those of their data"));
        }
        let at = self.at;
        self.observer.at_end(at);
        self.hints_drain();
        if self.has_failed() {
            return;
        }
        for process in self.live() {
            for (shard, running) in self.processes[process as usize].shards.iter().enumerate() {
                let stats = running.stats();
                if stats.in_flight > 0 {
                    let site = Site { process, shard: shard as u16 };
                    let what = format!(
                        "{site:?} has {} requests in flight {} s after the last was asked",
                        stats.in_flight,
                        QUIET / 1_000 / MS
                    );
                    return self.fail_run(Invariant::L2, what);
                }
            }
        }
    }

    /// L2: repairs stop. A single late repair is legal, for instance when a ghost ends while another owner still
    /// remembers the expiry. A repair that recurs every minute is a livelock.
    fn endless_repairs(&mut self) -> Option<String> {
        let comparable = self.comparable().is_some();
        let shards = |run: &Self| -> Vec<(u64, u64)> {
            let shards = run.live().into_iter().flat_map(|process| &run.processes[process as usize].shards);
            shards.map(|shard| (shard.stats().evictions, shard.stats().out_of_memory)).collect()
        };
        let evicts = shards(self).iter().any(|(evictions, _)| *evictions > 0);
        let first = if evicts { REPAIRS_REPEAT } else { QUIET };
        let mut sent = 0;
        for window in [first, REPAIRS_REPEAT, REPAIRS_REPEAT] {
            let before = self.repairs();
            self.run_until(self.at + window);
            sent = self.repairs().saturating_sub(before);
            if self.has_failed() || sent == 0 {
                return None;
            }
            self.observer.probe("a repair although nobody wrote");
        }
        // A node without free memory refuses repairs, which come again each minute: that is no livelock.
        let starved = shards(self).iter().any(|(_, out_of_memory)| *out_of_memory > 0);
        let judged = comparable && !starved && self.comparable().is_some();
        judged.then(|| {
            format!("{sent} repairs were sent in a minute, the third in which nobody wrote and nothing differed")
        })
    }

    /// L2: hints for members that are up again drain, even if those members flapped.
    fn hints_drain(&mut self) {
        let assumptions = Assumptions::of(&self.plan.config, &self.plan.faults);
        // Nodes that disagree about the time, or about an identity, refuse each other's messages (guarantees: "wrong
        // clocks"; guarantees: "copied node").
        if !clocks_agree(&self.plan.config, &self.plan.faults) || !assumptions.identities {
            return;
        }
        // A node with little memory rejects some hints, so they drain slowly. Any progress extends the limit.
        let held = |run: &Self| -> usize {
            let shards = run.processes.iter().flat_map(|process| &process.shards);
            shards.flat_map(|shard| shard.hints_by_target()).map(|(_, count)| count).sum()
        };
        let (mut until, mut left) = (self.at + HINTS_DRAIN, held(self));
        while self.at < until && !self.has_failed() && self.hints_left().is_some() {
            self.run_until(self.at + 5_000 * MS);
            if self.at >= until && held(self) < left {
                (until, left) = (self.at + HINTS_DRAIN / 3, held(self));
            }
        }
        if let Some(what) = self.hints_left().filter(|_| !self.has_failed()) {
            self.fail_run(Invariant::L2, what);
        }
    }

    /// Describes the first hint that a healed node holds for a healed target that it sees as up and that has free
    /// memory.
    fn hints_left(&self) -> Option<String> {
        let core = |process: &u32| {
            let known = &self.processes[*process as usize];
            !known.stopping && self.plan.config.core.contains(&known.machine)
        };
        let live: Vec<u32> = self.live().into_iter().filter(core).collect();
        for holder in &live {
            let known = &self.processes[*holder as usize];
            for (target, count) in known.shards.iter().flat_map(|shard| shard.hints_by_target()) {
                let seen = known.view.members.iter().any(|member| member.node == target && member.up);
                let takes = live.iter().any(|other| {
                    let other = &self.processes[*other as usize];
                    let full = other.shards.iter().any(|shard| shard.stats().out_of_memory > 0);
                    other.node_id == target && other.view.ring.is_some() && !full
                });
                if seen && takes {
                    return Some(format!("p{holder} holds {count} hints for {target}, which is up and has room"));
                }
            }
        }
        None
    }

    pub(super) fn outcome(mut self) -> RunOutcome {
        for process in self.live() {
            for shard in &self.processes[process as usize].shards {
                self.totals.add(&shard.stats());
            }
        }
        self.trace.add_bytes(format!("{:?}", self.totals).as_bytes());
        let config = &self.plan.config;
        let assumptions = Assumptions::of(config, &self.plan.faults);
        let spaces = config.spaces.iter().map(|space| SpaceRules {
            name: space.name.clone(),
            n: space.n,
            eviction: space.eviction,
            ttl_default_ms: space.ttl_default_ms,
            ack: space.ack,
        });
        let header = Header {
            v: HISTORY_VERSION,
            source: "sim".to_owned(),
            seed: format!("{:x}", self.plan.seed),
            commit: crate::commit().to_owned(),
            spaces: spaces.collect(),
            clocks: assumptions.clocks,
            memories: assumptions.memories,
            identities: assumptions.identities,
            skew_max_ms: config.skew_max_ms(),
            epoch_ms: EPOCH_MS,
        };
        self.witness_placement();
        let history = History { header, events: std::mem::take(&mut self.recorded) };
        let stale_read = self.observer.leases.judge(&history, |key| self.holders_of_hash(key));
        let mut findings = self.observer.findings;
        findings.extend(stale_read);
        let mut unknown = Vec::new();
        let under_load = (config.mix == Some(Mix::F26)).then_some(("load", load::check as _));
        let healed = config.healing.is_some().then_some(("healing", healing::check as _));
        for (name, check) in CHECKERS.into_iter().chain(under_load).chain(healed) {
            match check(&history) {
                Verdict::Valid => {}
                Verdict::Invalid(finding) => findings.push(finding),
                Verdict::Unknown(why) => unknown.push((name, why)),
            }
        }
        self.observer.probes.extend(self.observer.tiers.probes());
        if self.observer.tiers.must_keep_all() {
            match tier::check_reads(&history) {
                Verdict::Valid => drop(self.observer.probes.insert("reads of a healthy tier were judged", 1)),
                Verdict::Invalid(finding) => findings.push(finding),
                Verdict::Unknown(_) => {}
            }
        }
        RunOutcome {
            findings,
            unknown,
            history,
            trace: self.trace.hash(),
            checkpoints: self.trace.checkpoints().to_vec(),
            log: self.trace.log().to_vec(),
            events: self.trace.events(),
            virtual_ms: self.at / MS,
            probes: self.observer.probes,
            totals: self.totals,
            ended: self.clients.ended,
            timeline: self.timeline,
        }
    }
}
