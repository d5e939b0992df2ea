//! The phases of mix F27: runs the steps of `scenario::healing` under requests, and waits until the mesh has healed
//! from each (L12). No operator takes part, except for a node that asks for one. `checkers::healing` judges the rest.

use crate::checkers::Invariant;
use crate::checkers::healing::{self, AFTER_LOSS, AFTER_OPERATOR, HEALED};
use crate::rng::{Purpose, Stream};
use crate::scenario::Site;
use crate::scenario::healing::{Ending, Healing, Loss, Mishap, Moment};
use crate::scenario::workload::{Action, Op};
use crate::time::{MS, Time};
use crate::world::clients::ATTEMPTS;
use crate::world::process::Process;
use crate::world::{Cluster, Event};
use meshwork_core::outbox::{HealingStep, ShardReport};
use meshwork_core::{id::NodeId, node::Departure, shard::Shard, wire::peer::ReplicaState};

/// The interval of checks, and the time between two requests.
const POLL_EVERY: Time = 500 * MS;
const REQUEST_EVERY: Time = 125 * MS;
/// The mesh heals from a step within this time.
const HEALS_WITHIN: Time = 180_000 * MS;
/// A restarted node is ready within this time.
const READY_WITHIN: Time = 25_000 * MS;
/// During a long absence, requests come only for this long.
const REQUESTS_FOR: Time = 60_000 * MS;
/// So many values have the size of a shard's memory.
const VALUES_TO_FILL: u64 = 256;

/// The machines of a run.
#[derive(Debug, Default)]
pub(crate) struct Fleet {
    /// The machines that run a node or are about to, from the oldest on.
    running: Vec<u16>,
    /// The machines whose nodes leave before they stop.
    leaving: Vec<u16>,
    /// The nodes whose last process has stopped gracefully.
    stopped: Vec<NodeId>,
    names: u32,
    /// The values that were written to fill the memory. Their keys follow those of the other requests.
    fillers: u32,
}

impl Cluster<'_> {
    /// Runs all steps, and then reads every key.
    pub(super) fn run_healing(&mut self, healing: &Healing) {
        self.fleet.running = (0..healing.members).collect();
        self.chaos_from = self.at;
        self.observer.aside.allow_failures();
        self.run_until(self.at + 3_000 * MS);
        self.serve_for(4_000 * MS);
        for step in &healing.steps {
            if self.has_failed() {
                return;
            }
            self.phase(&format!("{step:?}"));
            let loses_copies = self.take(step);
            self.await_healing();
            if loses_copies {
                self.phase(AFTER_LOSS);
                self.serve_for(3_000 * MS);
            }
        }
        self.run_until(self.at + 2_000 * MS);
        if let Some(what) = self.lasting_difference().filter(|_| !self.has_failed()) {
            return self.fail_run(Invariant::L1, what);
        }
        // A hint reaches one owner, so a strict read can miss a sloppy write until anti-entropy has spread it.
        self.await_missing_copies();
        self.phase(HEALED);
        for (nth, (space, key)) in
            (0..).zip((0..2).flat_map(|space| (0..self.plan.config.keys).map(move |key| (space, key))))
        {
            let machine = self.fleet.running[nth as usize % self.fleet.running.len()];
            self.ask(nth * MS, Op { strict: Some(true), ..request(space, key, Action::Get, machine) });
        }
        self.run_until(self.at + 2_000 * MS);
    }

    /// Takes a step. Returns whether it may lose acknowledged writes.
    fn take(&mut self, step: &Loss) -> bool {
        match *step {
            Loss::Replace { ending, gap_ms } => {
                self.end_machine(self.fleet.running[0], ending);
                self.serve_for(gap_ms * MS);
                self.add_machine();
                false
            }
            Loss::Restart { nth, count, moves, is_one_dead } => {
                let chosen = self.choose(nth, count + u16::from(is_one_dead), false);
                let (restarted, dead) = chosen.split_at(chosen.len().min(count.into()));
                dead.iter().for_each(|machine| self.kill(*machine));
                self.serve_for(if is_one_dead { 4_000 * MS } else { 0 });
                self.restart_nodes(restarted, moves);
                dead.iter().for_each(|machine| self.revive(*machine));
                chosen.len() > usize::from(self.plan.config.n / 2)
            }
            Loss::Cut { nth, count, is_one_zone, for_ms, spares, crash_ms } => {
                let side = self.choose(nth, count, is_one_zone);
                self.cut_off(&side, None, true);
                (0..spares).for_each(|_| self.add_machine());
                self.serve_for(for_ms * MS);
                self.cut_off(&side, None, false);
                if let Some(crash_ms) = crash_ms {
                    self.serve_for(crash_ms * MS);
                    self.kill(side[0]);
                    self.revive(side[0]);
                }
                // Writes that only this side has acknowledged may exist only as hints, which end after 10 minutes.
                side.len() > usize::from(self.plan.config.n / 2) && for_ms > 500_000
            }
            Loss::Resize { to, absent_ms } => {
                let absent = self.fleet.running.last().copied().filter(|_| absent_ms.is_some());
                self.cut_off(absent.as_slice(), None, true);
                (self.fleet.running.len()..to.into()).for_each(|_| self.add_machine());
                let surplus = self.fleet.running.len().saturating_sub(to.into());
                (0..surplus).for_each(|_| self.end_machine(self.fleet.running[0], Ending::Leave));
                self.serve_for(absent_ms.unwrap_or(0) * MS);
                self.cut_off(absent.as_slice(), None, false);
                false
            }
            Loss::Disturb { mishap, moment, is_full } => {
                self.disturb_replacement(mishap, moment, is_full);
                false
            }
        }
    }

    /// Replaces the oldest machine. A full disk or memory lasts until the replacement has ended.
    fn disturb_replacement(&mut self, mishap: Mishap, moment: Moment, is_full: bool) {
        if is_full {
            self.fill_memory();
        }
        let (members, member) = (self.fleet.running.len(), self.fleet.running[1]);
        self.end_machine(self.fleet.running[0], Ending::Kill);
        self.serve_for(2_000 * MS);
        let Some(heir) = self.idle_machine() else { return };
        if mishap == Mishap::HeirMemoryFull {
            self.machines[usize::from(heir)].memory /= 2;
        }
        self.add_machine();
        self.serve_until(heir, moment);
        match mishap {
            Mishap::HeirDies => self.end_machine(heir, Ending::Kill),
            Mishap::MemberDies => self.end_machine(member, Ending::Kill),
            Mishap::HeirRestarts => {
                self.kill(heir);
                self.revive(heir);
            }
            Mishap::MemberRestarts => {
                let process = self.machines[usize::from(member)].process;
                let has_all = process
                    .is_some_and(|it| self.processes[it as usize].shards.iter().all(Shard::has_only_stored_data));
                let loses_nothing = process.is_some_and(|process| !self.has_unstored_entries(process));
                self.kill(member);
                self.machines[usize::from(member)].disk.has_all = has_all;
                let next = self.start(member);
                self.processes[next as usize].has_lost_nothing = loses_nothing;
                self.machines[usize::from(member)].disk.has_all = false;
            }
            Mishap::HeirDiskFull => {
                self.machines[usize::from(heir)].full = 1;
                // An earlier second machine would join as a further member, and none could take the heir's place.
                self.serve_until(heir, Moment::Proposed);
            }
            Mishap::MemberDiskFull => self.machines[usize::from(member)].full = 1,
            Mishap::HeirMemoryFull | Mishap::MemoryFills => self.fill_memory(),
            Mishap::MemberCutOff => {
                self.cut_off(&[member], None, true);
                self.serve_for(20_000 * MS);
                self.cut_off(&[member], None, false);
            }
        }
        let is_unfit = matches!(mishap, Mishap::HeirDiskFull | Mishap::HeirMemoryFull);
        if is_unfit || matches!(mishap, Mishap::HeirDies | Mishap::MemberDies) {
            self.serve_for(2_000 * MS);
            self.add_machine();
        }
        self.await_replacement(members);
        for machine in &mut self.machines {
            (machine.full, machine.memory) = (0, self.plan.config.memory);
        }
        for filler in 0..std::mem::take(&mut self.fleet.fillers) {
            self.ask(0, request(1, self.plan.config.keys + filler, Action::Delete, self.fleet.running[0]));
            self.run_until(self.at + 10 * MS);
        }
        if is_unfit {
            self.kill(heir);
            self.revive(heir);
        }
    }

    /// Writes to the namespace without eviction until a node of full size refuses a write.
    fn fill_memory(&mut self) {
        let memory = self.plan.config.memory;
        let is_full = |run: &Self| {
            let shards = run.live().into_iter().flat_map(|process| &run.processes[process as usize].shards);
            shards.map(Shard::stats).any(|stats| stats.out_of_memory > 0 && stats.memory_bytes > memory / 2)
        };
        let put = Action::Put { size: (memory / VALUES_TO_FILL) as u32, ttl_ms: 0 };
        while !is_full(self) && u64::from(self.fleet.fillers) < 4 * VALUES_TO_FILL && !self.has_failed() {
            let machine = self.fleet.running[self.fleet.fillers as usize % self.fleet.running.len()];
            self.ask(0, request(1, self.plan.config.keys + self.fleet.fillers, put, machine));
            self.fleet.fillers += 1;
            self.run_until(self.at + 10 * MS);
        }
    }

    /// Runs requests until the node on the machine `heir` has reached `moment`. A node that is too small never does.
    fn serve_until(&mut self, heir: u16, moment: Moment) {
        let Some(process) = self.machines[usize::from(heir)].process else { return };
        for millis in 0..40_000 {
            let view = &self.processes[process as usize].view;
            let reads = view.ring.as_ref().is_some_and(|ring| healing::members_of(ring).contains(&view.me));
            let is_there = match moment {
                Moment::Waiting => view.ring.is_some(),
                Moment::Proposed => view.other_layout.is_some(),
                Moment::Moving => view.moving,
                Moment::Reading => false,
            };
            if is_there || reads || self.has_failed() {
                return;
            }
            if (millis * MS).is_multiple_of(POLL_EVERY) {
                self.ask_some(POLL_EVERY / REQUEST_EVERY);
            }
            self.run_until(self.at + MS);
        }
    }

    /// L12: waits until a node has left all layouts with dead members behind, and has `members` again.
    fn await_replacement(&mut self, members: usize) {
        let is_replaced = |run: &Self| {
            let live: Vec<&Process> = run.live().into_iter().map(|process| &run.processes[process as usize]).collect();
            let is_live = |node: &NodeId| live.iter().any(|running| running.node_id == *node);
            let mut layouts = live.iter().filter_map(|it| it.view.oldest()).map(|ring| healing::members_of(ring));
            layouts.any(|layout| layout.len() >= members && layout.iter().all(is_live))
        };
        let until = self.at + HEALS_WITHIN;
        while !is_replaced(self) && !self.has_failed() {
            if self.at >= until {
                return self.fail_run(Invariant::L12, format!("a replacement waits:{}", self.describe_nodes()));
            }
            self.serve_for(POLL_EVERY);
        }
    }

    /// Up to `count` running machines from the `nth` on, and never all of them.
    fn choose(&self, nth: u16, count: u16, is_one_zone: bool) -> Vec<u16> {
        let (running, zones) = (&self.fleet.running, self.plan.config.zones);
        let from = running.iter().copied().cycle().skip(nth.into()).take(running.len() - 1);
        let zone = running[usize::from(nth) % running.len()] % zones;
        from.filter(|machine| !is_one_zone || machine % zones == zone).take(count.max(1).into()).collect()
    }

    fn idle_machine(&self) -> Option<u16> {
        let is_idle = |it: &u16| self.machines[usize::from(*it)].process.is_none() && !self.fleet.running.contains(it);
        let after = self.fleet.running.last().map_or(0, |last| last + 1);
        (after..self.plan.config.nodes).chain(0..after).find(is_idle)
    }

    /// Starts a node with a new name on an empty machine, if one is idle.
    fn add_machine(&mut self) {
        let Some(machine) = self.idle_machine() else { return };
        self.fleet.names += 1;
        self.wipe(machine);
        self.machines[usize::from(machine)].name = format!("new{}", self.fleet.names);
        self.fleet.running.push(machine);
        self.start(machine);
    }

    fn end_machine(&mut self, machine: u16, ending: Ending) {
        self.fleet.running.retain(|running| *running != machine);
        match (ending, self.machines[usize::from(machine)].process) {
            (Ending::Leave, _) => return self.fleet.leaving.push(machine),
            (Ending::Stop, Some(process)) => {
                self.fleet.stopped.push(self.processes[process as usize].node_id);
                while let Some(delay) = self.stop_gracefully(process).filter(|_| !self.has_failed()) {
                    self.run_until(self.at + delay);
                }
            }
            (Ending::Stop | Ending::Kill, _) => {}
        }
        self.kill(machine);
    }

    /// Restarts nodes under their names. Each must keep its id, and be ready soon.
    fn restart_nodes(&mut self, machines: &[u16], moves: bool) {
        let mut restarted = Vec::new();
        machines.iter().for_each(|machine| self.kill(*machine));
        for from in machines.iter().copied() {
            let (node, name) =
                (self.machines[usize::from(from)].disk.node, self.machines[usize::from(from)].name.clone());
            let to = self.idle_machine().filter(|_| moves && !self.plan.config.disks).unwrap_or(from);
            self.fleet.running.iter_mut().filter(|machine| **machine == from).for_each(|machine| *machine = to);
            self.machines[usize::from(to)].name = name;
            restarted.push((self.start(to), node));
        }
        let until = self.at + READY_WITHIN;
        for (process, node) in restarted {
            let status = |run: &Self| run.processes[process as usize].node.status(run.now_of(process));
            while !status(self).ready && self.at < until && !self.has_failed() {
                self.serve_for(POLL_EVERY);
            }
            let status = status(self);
            // A node at another address takes so long to be recognized that a short delay may remove its member first.
            if !self.has_failed() && (!status.ready || Some(status.node) != node && !moves) {
                self.fail_run(
                    Invariant::L12,
                    format!("p{process} has restarted {node:?} as {}: {}", status.node, status.state),
                );
            }
        }
    }

    /// Runs requests at all running machines, and lets the nodes stop that have left.
    fn serve_for(&mut self, time: Time) {
        let (from, until) = (self.at, self.at + time);
        while self.at < until && !self.has_failed() {
            let slice = POLL_EVERY.min(until - self.at);
            self.ask_some(if self.at < from + REQUESTS_FOR { slice / REQUEST_EVERY } else { 0 });
            self.run_until(self.at + slice);
            for machine in std::mem::take(&mut self.fleet.leaving) {
                let Some(process) = self.machines[usize::from(machine)].process else { continue };
                let mut departure = Departure::Leaving;
                self.node_call(process, |node, now, out| departure = node.leave(now, out));
                self.end_machine(machine, if departure == Departure::Leaving { Ending::Leave } else { Ending::Stop });
            }
        }
    }

    /// Sends `count` random requests, one in each `REQUEST_EVERY`.
    fn ask_some(&mut self, count: u64) {
        let stream = &mut Stream::new(self.plan.seed, Purpose::Healing, 1 + self.at);
        let machines = [&self.fleet.running[..], &self.fleet.leaving].concat();
        for nth in 0..count {
            let put = Action::Put { size: 16, ttl_ms: 0 };
            let act = stream.pick(&[put, put, Action::Delete, Action::Get]);
            let (space, key) = (stream.below(2) as u8, stream.below(self.plan.config.keys.into()) as u32);
            self.ask(nth * REQUEST_EVERY, request(space, key, act, stream.pick(&machines)));
        }
    }

    fn ask(&mut self, after: Time, op: Op) {
        let number = self.next_number();
        self.clients.extra.insert(number, op);
        self.push(self.at + after, Event::Invoke { op: number * ATTEMPTS });
    }

    /// L12: waits until exactly the running nodes are members, with complete copies.
    fn await_healing(&mut self) {
        let (until, mut has_emptied) = (self.at + HEALS_WITHIN, false);
        self.serve_for(POLL_EVERY);
        while !self.has_healed() && !self.has_failed() {
            if self.at >= until {
                return self.fail_run(Invariant::L12, format!("the mesh has not healed:{}", self.describe_nodes()));
            }
            for machine in self.fleet.running.clone() {
                let waits = |process: u32| {
                    let running = &self.processes[process as usize];
                    running.view.absence.is_withdrawn
                        && running.node.status(self.now_of(process)).stats.handback_refused > 0
                };
                if self.machines[usize::from(machine)].process.is_some_and(waits) {
                    self.observer.probe("a returning node waited for an operator");
                    self.kill(machine);
                    self.wipe(machine);
                    self.revive(machine);
                    has_emptied = true;
                }
            }
            self.serve_for(POLL_EVERY);
        }
        if has_emptied {
            self.phase(AFTER_OPERATOR);
        }
    }

    fn has_healed(&self) -> bool {
        let live: Vec<u32> = self.live();
        let mut nodes: Vec<NodeId> = live.iter().map(|process| self.processes[*process as usize].node_id).collect();
        nodes.sort_unstable();
        let is_healed = |running: &Process| {
            let view = &running.view;
            let is_member =
                view.other_layout.is_none() && view.ring.as_ref().is_some_and(|ring| ring.members() == nodes);
            let is_steady = view.state == ReplicaState::Ready && view.fence.is_none() && !view.absence.keeps_unowned;
            let has_all = |shard: &Shard| shard.syncing().len() == 0 && shard.stats().hints == 0;
            is_member && is_steady && view.members.iter().all(|it| it.up) && running.shards.iter().all(has_all)
        };
        self.fleet.leaving.is_empty() && live.iter().all(|process| is_healed(&self.processes[*process as usize]))
    }

    fn describe_nodes(&self) -> String {
        let describe = |process: &u32| {
            let status = self.processes[*process as usize].node.status(self.now_of(*process));
            let (name, hints, syncing) = (&status.name, status.stats.hints, status.stats.partitions_warming);
            format!(
                "\n  p{process} {name}: {}; {}; {hints} hints, {syncing} trees sync",
                status.state, status.transition
            )
        };
        self.live().iter().map(describe).collect()
    }

    /// S41: a shard reports its last handback.
    pub(super) fn judge_handback(&mut self, process: u32, report: &ShardReport) {
        let can_keep_all = self.plan.config.durable && self.processes[process as usize].tiers.is_empty();
        let site = Site { process, shard: report.shard };
        if let Some(what) = self.observer.aside.judge(self.at, site, report.handed_back, can_keep_all) {
            self.observer.report_violation(Invariant::S41, self.at, what);
        }
    }

    /// S40: a process takes a step of self-healing. It has not published the result yet.
    pub(super) fn on_healing_step(&mut self, process: u32, node: NodeId, step: &HealingStep) {
        let view = &self.processes[process as usize].view;
        let Some(healing) = &self.plan.config.healing else { return };
        let may_serve = |node| !healing.fences && !self.fleet.stopped.contains(&node);
        // Joiners may have taken the place of a removed member.
        let is_joiner =
            |it: &u32| view.members.iter().all(|member| member.node != self.processes[*it as usize].node_id);
        let shrinks = *step == HealingStep::Removed && !self.live().iter().any(is_joiner);
        let is_member = view.members.iter().any(|member| member.node == node);
        if let Some(what) = healing::judge_step(view, shrinks, may_serve).filter(|_| is_member) {
            self.fail_run(Invariant::S40, format!("p{process} takes the step {step:?} for {node}: {what}"));
        }
    }
}

fn request(space: u8, key: u32, act: Action, machine: u16) -> Op {
    let (strict, r, w, target) = (None, None, None, machine.into());
    Op { at_ms: 0, client: 0, space, key, act, strict, r, w, deadline_ms: 1_000, target, smart: false, retries: 0 }
}
