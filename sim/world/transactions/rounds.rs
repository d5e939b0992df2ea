//! The rounds of transactions in a run, and the guarantees that each one must keep.
//!
//! | round | judged |
//! |---|---|
//! | during the chaos | S29, if no node has lost data |
//! | at the end, without a fault | S28, S29, S30, L9 |
//! | after that, with one crash or pause | S28, S29 |
//! | or with one isolated machine | S29 |
//!
//! After each round that is judged, no lock and no intent may stay (L9).

use super::Input;
use super::programs::{GROWING, KINDS, Program};
use crate::checkers::Invariant;
use crate::checkers::exemptions::{Evidence, Holders, Span};
use crate::checkers::transactions::known_faults::{Circumstances, UNJOINED_COPIES};
use crate::checkers::transactions::{Class, KeyKind, KeyRules, Round};
use crate::record::facts::{Condition, Fact};
use crate::rng::{Purpose, Stream, below};
use crate::scenario::config::NamespaceConfig;
use crate::scenario::transactions::{AimedKind, AimedStep};
use crate::time::{MS, Time};
use crate::world::Cluster;
use meshwork_core::{
    id::NamespaceId,
    shard::Shard,
    transaction::{
        Key,
        step::{PartStep, Step},
    },
    wire::{commit::Role, peer::ReplicaState},
};
use std::collections::BTreeSet;

/// The interval at which the run checks whether it can go on.
const POLL: Time = 50 * MS;
/// Operations end within this time, with all their retries and a pause of their sender.
const OPERATIONS_END: Time = 30_000 * MS;
/// Without a fault, senders end their locks and intents within this time.
const RELEASED: Time = 300 * MS;
/// After a fault, the mesh resyncs and ends all intents within this time.
const RECOVERED: Time = 90_000 * MS;
/// Anti-entropy joins copies that diverged within this time.
const REPAIRED: Time = 40_000 * MS;
/// A node drops an intent that it cannot end for five minutes. A fault in the last of them may be the cause.
const INTENT_ENDS: [Time; 2] = [240_000 * MS, 301_000 * MS];
/// Operations begin in bursts of this many, so that they meet.
const BURST: u32 = 8;

/// The rounds, by the names in their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundKind {
    Chaos,
    Calm,
    Fault,
}

/// Whether a fault has outlasted an intent of an operation, which leaves half of a transaction (guarantees:
/// "transaction under a fault").
fn may_have_lost_a_part(evidence: &Evidence<'_>, began: Time, now: Time) -> bool {
    let [from, to] = INTENT_ENDS.map(|age| (began + age) / 1_000);
    let is_cause = |span: &Span| span.condition != Condition::Noise && span.overlaps((from, to));
    from < now / 1_000 && evidence.spans(&Holders::All).any(is_cause)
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
        let evidence = Evidence::of(&self.recorded);
        for op in &self.transactions.round.operations {
            if may_have_lost_a_part(&evidence, op.began, self.at) {
                op.writes.iter().for_each(|(key, _)| self.transactions.round.keys[*key].is_kept = false);
            }
        }
        self.judge_round("transactions of the chaos were judged");
    }

    /// Runs the last rounds, if the mesh has fully recovered from the chaos.
    pub(crate) fn run_transaction_rounds(&mut self) {
        let plan = &self.plan.config.transactions;
        if plan.in_rounds == 0 || self.has_failed() || self.has_filled_a_shard() || !self.is_healthy() {
            return;
        }
        self.phase("transactions");
        self.network.calm();
        self.record(Fact::Ended { condition: Condition::Noise, machine: None });
        // A frame with a long delay may still hold up its connection.
        self.run_until(self.at + 1_000 * MS);
        let stream = &mut Stream::new(self.plan.seed, Purpose::Transactions, 1);
        self.begin_round(RoundKind::Calm, plan.in_rounds, stream.pick(&[20, 100, 400]) * MS);
        self.wait_for_operations();
        self.judge_round("transactions without a fault were judged");
        let Some(fault) = plan.fault.filter(|_| !self.has_failed()) else { return };

        self.phase("transactions with a fault");
        self.transactions.steps_to_fault = Some(fault.skipped);
        // The round outlasts a lease, and the recovery of a part.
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
        let (has_faults, is_upgrading) = (kind != RoundKind::Calm, !self.plan.config.commits);
        let (mut keys, mut round) = (Vec::new(), Round { has_faults, is_upgrading, ..Round::default() });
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
        senders.began = self.at;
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
        self.space_with(self.transactions.keys[key].0).expect("the key is in a namespace of the plan")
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
        let is_at_rest = |run: &Self| run.live_shards().all(|shard| shard.open_transactions() == 0);
        if !self.wait_until(if has_faults { RECOVERED } else { RELEASED }, is_at_rest) {
            let open: Vec<_> = self.live_shards().map(Shard::open_transactions).collect();
            let what = format!("all transactions have ended, and the shards have these locks and intents: {open:?}");
            return if !self.has_failed() {
                self.fail_run(Invariant::L9, what)
            };
        }
        let diverged = (0..KINDS.len()).filter(|key| self.has_diverged(*key)).collect();
        if self.read_and_judge(diverged) {
            self.run_until(self.at + REPAIRED);
            self.read_and_judge(Vec::new());
        }
        if !self.has_failed() {
            self.observer.probe(probe);
        }
    }

    /// Reads all keys and judges the round. Returns whether it has shown the known fault, which the run counts.
    fn read_and_judge(&mut self, diverged: Vec<usize>) -> bool {
        self.transactions.round.operations.retain(|operation| operation.class != Class::FinalRead);
        (0..KINDS.len()).for_each(|key| self.schedule_operation(self.at, Program::FinalRead(key)));
        self.wait_for_operations();
        if self.has_failed() {
            return false;
        }
        let (evidence, began, mut faults) = (Evidence::of(&self.recorded), self.transactions.began / 1_000, Vec::new());
        for (key, (namespace, name)) in self.transactions.keys.iter().enumerate() {
            let space = self.space_of(key);
            let owners = Holders::These(self.owning_machines(space.n, self.hasher.hash(*namespace, name)).collect());
            let spans = evidence.spans(&owners).filter(|span| span.until >= began);
            faults.extend(spans.map(|span| (key, span.from * 1_000, span.until.saturating_mul(1_000))));
            // Eviction takes single keys of a transaction (guarantees: "transaction under a fault").
            if space.eviction && evidence.was_evicted(&space.name, &String::from_utf8_lossy(name), (began, u64::MAX)) {
                self.transactions.round.keys[key].is_kept = false;
            }
        }
        let judged = Circumstances { faults, diverged }.judge(&self.transactions.round);
        let is_known = judged.map_err(|(invariant, what)| self.fail_run(invariant, what)) == Ok(true);
        if is_known {
            self.observer.probe(UNJOINED_COPIES);
        }
        is_known
    }

    /// Whether the live owners of a key hold different versions of it.
    fn has_diverged(&self, key: usize) -> bool {
        let ((namespace, name), live) = (&self.transactions.keys[key], self.live());
        let Some(ring) = live.iter().find_map(|it| self.processes[*it as usize].view.ring.as_ref()) else {
            return false;
        };
        let hash = self.hasher.hash(*namespace, name);
        let copies = self.copies_of(ring, &live, (self.space_of(key).n, hash.partition(ring.partitions())));
        let versions = copies.iter().map(|copy| copy.held.iter().find(|it| it.hash == hash).map(|it| it.version));
        versions.collect::<BTreeSet<_>>().len() > 1
    }

    /// Starts the aimed fault if this step from machine `from` to machine `to` is its target. Returns whether the fault
    /// has begun before the step leaves.
    pub(super) fn aim(&mut self, step: &[u8], from: u16, to: u16) -> bool {
        let (Some(fault), Some(left)) = (self.plan.config.transactions.fault, self.transactions.steps_to_fault) else {
            return false;
        };
        let sent = match Step::decode(step) {
            Some(Step::Part(PartStep::Prepare(part))) if part.role == Role::Primary => AimedStep::Primary,
            Some(Step::Lock(_) | Step::Part(PartStep::Prepare(_) | PartStep::Stage(_))) => AimedStep::Secondary,
            Some(Step::Part(PartStep::Finish { .. })) => AimedStep::Finish,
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

    fn has_two_owners(&self, key: usize) -> bool {
        u16::from(self.space_of(key).n).min(self.plan.config.nodes) == 2
    }

    /// An owner has answered without any other one. Of two owners, each may do so while it cannot hear the other
    /// (guarantees: "weak quorums").
    pub(super) fn on_lone_answer(&mut self, key: &Key) {
        let key = self.transactions.keys.iter().position(|known| known == key);
        if let Some(key) = key.filter(|key| self.transactions.round.has_faults && self.has_two_owners(*key)) {
            self.transactions.round.keys[key].is_isolated = false;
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
            // The secondary parts stop blocking while the sole owner of their primary part is away.
            let has_quorums = r + w > n && 2 * r > n && !(is_owner && n == 1);
            let rules = &mut self.transactions.round.keys[key];
            (rules.is_kept, rules.is_isolated) = (is_kept, is_kept && has_quorums && kind != AimedKind::Isolate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::fact;

    #[test]
    fn only_a_fault_of_five_minutes_ends_an_intent() {
        let with = |seconds: u64| {
            let cut = Fact::Began { condition: Condition::Fault, machine: Some(0), until: Some(seconds * 1_000_000) };
            may_have_lost_a_part(&Evidence::of(&[fact(0, cut)]), MS, 900_000 * MS)
        };
        assert_eq!((with(120), with(290)), (false, true));
    }
}
