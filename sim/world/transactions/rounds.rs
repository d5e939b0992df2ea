//! The rounds of transactions in a run, and the guarantees that each one must keep.
//!
//! | round | judged |
//! |---|---|
//! | during the chaos | S29, under the conditions of S26 |
//! | at the end, without a fault | S28, S29, S30, L9 |
//! | after that, with one crash or pause | S28 for transactions, S29 |
//! | or with one isolated machine | S29 |
//!
//! After each round that is judged, no lock and no batch log may stay (L9).

use super::Input;
use super::programs::{GROWING, KINDS, Program};
use crate::checkers::Invariant;
use crate::checkers::transactions::{Class, KeyKind, KeyRules, Round};
use crate::rng::{Purpose, Stream, below};
use crate::scenario::config::NamespaceConfig;
use crate::scenario::transactions::{AimedKind, AimedStep};
use crate::time::{MS, Time};
use crate::world::Cluster;
use meshwork_core::{
    id::NamespaceId,
    shard::Shard,
    stats::ShardStats,
    transaction::{Key, step::Step},
    wire::peer::ReplicaState,
};

/// The interval at which the run checks whether it can go on.
const POLL: Time = 50 * MS;
/// Operations end within this time, with all their retries and a pause of their sender.
const OPERATIONS_END: Time = 30_000 * MS;
/// Without a fault, senders release their locks and logs within this time, long before a lease or a replay would.
const RELEASED: Time = 300 * MS;
/// After a fault, the mesh resyncs and replays all logs within this time.
const RECOVERED: Time = 90_000 * MS;
/// Anti-entropy joins copies that diverged within this time.
const REPAIRED: Time = 40_000 * MS;
/// Operations begin in bursts of this many, so that they meet.
const BURST: u32 = 8;

/// The rounds, by the names in their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundKind {
    Chaos,
    Calm,
    Fault,
}

impl Cluster<'_> {
    /// Schedules the round of the chaos.
    pub(crate) fn schedule_transactions(&mut self) {
        let (count, lasts) = (self.plan.config.transactions.in_chaos, self.plan.config.chaos_ms * MS);
        if count > 0 {
            self.begin_round(RoundKind::Chaos, count, lasts);
        }
    }

    /// Judges the round of the chaos, unless data may have been lost.
    pub(crate) fn judge_chaos_transactions(&mut self) {
        if self.plan.config.transactions.in_chaos == 0 || self.has_failed() || !self.has_kept_all_writes() {
            return;
        }
        // A log that was given up after ten minutes leaves half of its transaction (guarantees: "transaction under a
        // fault").
        if self.has_counted(|stats| stats.batch_logs_abandoned) {
            return;
        }
        let has_evicted = self.has_counted(|stats| stats.evictions);
        for key in 0..KINDS.len() {
            let is_evictable = self.space_of(key).eviction;
            self.transactions.round.keys[key].is_kept = !(is_evictable && has_evicted);
        }
        self.judge_round("transactions of the chaos were judged");
    }

    /// Runs the last rounds, if the mesh has fully recovered from the chaos.
    pub(crate) fn run_transaction_rounds(&mut self) {
        let plan = &self.plan.config.transactions;
        let is_full = self.has_counted(|stats| stats.out_of_memory + stats.evictions);
        if plan.in_rounds == 0 || self.has_failed() || is_full || !self.is_healthy() {
            return;
        }
        self.phase("transactions");
        self.network.calm();
        // A frame with a long delay may still hold up its connection.
        self.run_until(self.at + 1_000 * MS);
        let stream = &mut Stream::new(self.plan.seed, Purpose::Transactions, 1);
        self.begin_round(RoundKind::Calm, plan.in_rounds, stream.pick(&[20, 100, 400]) * MS);
        self.wait_for_operations();
        self.judge_round("transactions without a fault were judged");
        let Some(fault) = plan.fault.filter(|_| !self.has_failed()) else { return };

        self.phase("transactions with a fault");
        self.transactions.steps_to_fault = Some(fault.skipped);
        // The round outlasts the replay of a log, and mostly a lease.
        self.begin_round(RoundKind::Fault, plan.in_rounds, stream.pick(&[700, 3_000, 5_000]) * MS);
        self.wait_for_operations();
        self.transactions.steps_to_fault = None;
        // The fault may follow its step after a delay.
        self.run_until(self.at + POLL);
        self.run_until(self.transactions.victim.map_or(0, |(_, ends)| ends).max(self.at));
        if self.wait_until(RECOVERED, Self::is_healthy) {
            self.judge_round(match self.transactions.victim.map(|_| fault.kind) {
                Some(AimedKind::Crash) => "transactions with one crash were judged",
                Some(AimedKind::Pause) => "transactions with one pause were judged",
                Some(AimedKind::Isolate) => "transactions with one isolated machine were judged",
                None => "no transaction sent the step that a fault was aimed at",
            });
        }
    }

    /// Draws the keys of a round, and schedules `count` operations within `lasts`.
    fn begin_round(&mut self, kind: RoundKind, count: u32, lasts: Time) {
        let stream = &mut Stream::new(self.plan.seed, Purpose::Transactions, 2 + kind as u64);
        let (mut keys, mut round) = (Vec::new(), Round { has_faults: kind != RoundKind::Calm, ..Round::default() });
        for (index, key_kind) in KINDS.into_iter().enumerate() {
            let space = &self.plan.config.spaces[stream.below(self.plan.config.spaces.len() as u64) as usize];
            // `is_counter_key` recognises counters by this prefix.
            let prefix = if key_kind == KeyKind::Account { "count-" } else { "" };
            let name = format!("{prefix}{kind:?}-{key_kind:?}{index}");
            keys.push((NamespaceId::of(&space.name), name.clone().into()));
            round.keys.push(KeyRules {
                name: format!("{}/{name}", space.name),
                kind: key_kind,
                is_kept: true,
                is_isolated: kind != RoundKind::Chaos,
                quorums_overlap: space.r + space.w > space.n,
            });
        }
        let senders = &mut self.transactions;
        (senders.keys, senders.round) = (keys.into(), round);
        senders.planned.clear();
        senders.tasks.clear();
        let (spread, mut burst) = (stream.pick(&[2, 10, 30]) * MS, 0);
        for nth in 0..count {
            if nth % BURST == 0 && (nth > 0 || kind == RoundKind::Chaos) {
                burst = stream.below(lasts);
            }
            self.schedule_operation(self.at + burst + stream.below(spread), Program::draw(stream));
        }
    }

    /// A transaction is about to write this key. In a round without faults, a plain read of the key follows.
    pub(super) fn on_effect(&mut self, key: &Key, bits: u64) {
        let key = self.transactions.keys.iter().position(|known| known == key);
        if let Some(key) = key.filter(|key| GROWING.contains(key) && !self.transactions.round.has_faults) {
            self.schedule_operation(self.at + below(bits, 10 * MS), Program::PlainRead(key));
        }
    }

    fn space_of(&self, key: usize) -> &NamespaceConfig {
        let is_its = |space: &&NamespaceConfig| NamespaceId::of(&space.name) == self.transactions.keys[key].0;
        self.plan.config.spaces.iter().find(is_its).expect("the key is in a namespace of the plan")
    }

    /// Runs until the condition holds, for at most `longest`. Returns whether it holds.
    fn wait_until(&mut self, longest: Time, condition: fn(&Self) -> bool) -> bool {
        let end = self.at + longest;
        while !condition(self) && self.at < end && !self.has_failed() {
            self.run_until(self.at + POLL);
        }
        condition(self) && !self.has_failed()
    }

    fn wait_for_operations(&mut self) {
        let have_ended = |run: &Self| run.transactions.planned.is_empty() && run.transactions.tasks.is_empty();
        if !self.wait_until(OPERATIONS_END, have_ended) && !self.has_failed() {
            self.fail_run(Invariant::L9, format!("{} operations never ended", self.transactions.tasks.len()));
        }
    }

    fn live_shards(&self) -> impl Iterator<Item = &Shard> {
        self.live().into_iter().flat_map(|process| &self.processes[process as usize].shards)
    }

    fn has_counted(&self, counter: fn(&ShardStats) -> u64) -> bool {
        self.live_shards().any(|shard| counter(&shard.stats()) > 0)
    }

    /// Whether all members are up and in sync, on one layout and with all namespaces of the plan.
    fn is_healthy(&self) -> bool {
        let Some(live) = self.comparable() else { return false };
        let processes = || live.iter().map(|process| &self.processes[*process as usize]);
        processes().all(|running| {
            let view = &running.view;
            let has_namespace = |name| view.namespaces.get(NamespaceId::of(name)).is_some();
            (view.agreed && view.other_layout.is_none() && view.state == ReplicaState::Ready && !running.stopping)
                && view.members.iter().all(|member| member.up && processes().any(|it| it.node_id == member.node))
                && view.members.iter().any(|member| member.node == view.me)
                && running.views_at.iter().all(|at| *at < self.at)
                && running.shards.iter().all(|shard| shard.syncing().len() == 0)
                && self.plan.config.spaces.iter().all(|space| has_namespace(&space.name))
        })
    }

    /// Checks that no lock or log stays, reads all keys, and judges the round.
    fn judge_round(&mut self, probe: &'static str) {
        let has_faults = self.transactions.round.has_faults;
        let is_at_rest = |run: &Self| run.live_shards().all(|shard| shard.open_transactions() == (0, 0));
        if !self.wait_until(if has_faults { RECOVERED } else { RELEASED }, is_at_rest) {
            let open: Vec<_> = self.live_shards().map(Shard::open_transactions).collect();
            let what = format!("all transactions have ended, and the shards have these locks and logs: {open:?}");
            return if !self.has_failed() {
                self.fail_run(Invariant::L9, what)
            };
        }
        let mut broken = self.read_and_judge();
        if has_faults && broken.is_some() {
            // A read returns the newest copy, which may lack concurrent effects until a repair joins them.
            self.run_until(self.at + REPAIRED);
            broken = self.read_and_judge();
        }
        match broken {
            _ if self.has_failed() => {}
            Some((invariant, what)) => self.fail_run(invariant, what),
            None => self.observer.probe(probe),
        }
    }

    fn read_and_judge(&mut self) -> Option<(Invariant, String)> {
        self.transactions.round.operations.retain(|operation| operation.class != Class::FinalRead);
        (0..KINDS.len()).for_each(|key| self.schedule_operation(self.at, Program::FinalRead(key)));
        self.wait_for_operations();
        self.transactions.round.judge()
    }

    /// Starts the aimed fault if this step from machine `from` to machine `to` is its target. Returns whether the fault
    /// has begun before the step leaves.
    pub(super) fn aim(&mut self, step: &[u8], from: u16, to: u16) -> bool {
        let (Some(fault), Some(left)) = (self.plan.config.transactions.fault, self.transactions.steps_to_fault) else {
            return false;
        };
        let sent = match Step::decode(step) {
            Some(Step::Lock(_)) => AimedStep::Lock,
            Some(Step::Log { .. }) => AimedStep::Log,
            Some(Step::Write { .. }) => AimedStep::Write,
            _ => return false,
        };
        if sent != fault.step {
            return false;
        }
        self.transactions.steps_to_fault = left.checked_sub(1);
        let machine = if fault.hits_receiver { to } else { from };
        match (left, fault.after_us) {
            (0, 0) => self.strike(machine),
            (0, after_us) => self.push_input(self.at + after_us * 1_000, None, Input::Strike(machine)),
            _ => {}
        }
        (left, fault.after_us) == (0, 0)
    }

    pub(super) fn strike(&mut self, machine: u16) {
        let (Some(fault), Some(process)) =
            (self.plan.config.transactions.fault, self.machines[usize::from(machine)].process)
        else {
            return;
        };
        let ends = self.at + fault.for_ms * MS;
        self.transactions.victim = Some((machine, ends));
        self.record_fault(format!("{:?} of machine {machine} for {} ms", fault.kind, fault.for_ms));
        self.suspend_guarantees(fault.kind, process);
        self.push_input(ends, None, Input::Recover(machine));
        match fault.kind {
            AimedKind::Crash => self.kill(machine),
            AimedKind::Pause => self.pause(process, ends),
            AimedKind::Isolate => self.cut_off(&[machine], None, true),
        }
    }

    pub(super) fn recover(&mut self, machine: u16) {
        match (self.plan.config.transactions.fault.map(|fault| fault.kind), self.machines[usize::from(machine)].process)
        {
            (Some(AimedKind::Isolate), _) => self.cut_off(&[machine], None, false),
            (_, Some(process)) => self.resume(process),
            (_, None) => drop(self.start(machine)),
        }
    }

    /// An owner has answered a step without any other. That is a network partition to it, and sloppy quorums commit on
    /// both sides (guarantees: "sloppy quorum").
    pub(super) fn on_lone_answer(&mut self, key: &Key) {
        let Some(key) = self.transactions.keys.iter().position(|known| known == key) else { return };
        if self.transactions.victim.is_some() && self.transactions.round.keys[key].is_isolated {
            self.transactions.round.keys[key].is_isolated = false;
            self.observer.probe("a sloppy quorum of one owner suspended isolation");
        }
    }

    /// Exempts a key from the checks if its quorums cannot tolerate this fault of `process` (guarantees: "weak
    /// quorums"; guarantees: "lost copies").
    fn suspend_guarantees(&mut self, kind: AimedKind, process: u32) {
        let view = &self.processes[process as usize].view;
        for (key, (namespace, name)) in self.transactions.keys.iter().enumerate() {
            let space = self.space_of(key);
            let partition = self.hasher.hash(*namespace, name).partition(self.plan.config.partitions);
            let (owners, _) = view.owners(partition, space.n);
            let is_owner = owners.iter().any(|owner| view.members[usize::from(*owner)].node == view.me);
            let [n, r, w] = [space.n, space.r, space.w].map(|count| usize::from(count).min(owners.len()));
            // With W = 1, the crashed node may have had the only copy of an acknowledged write.
            let is_kept = !(kind == AimedKind::Crash && is_owner && w == 1);
            // The lock of a sole owner ends during its pause, before the effect arrives.
            let has_quorums = r + w > n && 2 * r > n && !(is_owner && n == 1);
            let rules = &mut self.transactions.round.keys[key];
            (rules.is_kept, rules.is_isolated) = (is_kept, is_kept && has_quorums && kind != AimedKind::Isolate);
        }
    }
}
