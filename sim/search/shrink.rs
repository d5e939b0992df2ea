//! Shrinks a failing plan by deleting parts of it while the same invariant still breaks.
//!
//! Faults and operations go first, by ddmin (Zeller, Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
//! TSE 2002). Nodes, network faults and durations follow. Last come the keys, clients, sizes, TTLs, quorums and retries
//! of single operations. Draws are keyed, so the remaining parts behave as before. The caller decides when to stop.

use crate::checkers::{Finding, Invariant};
use crate::scenario::Plan;
use crate::scenario::config::Config;
use crate::scenario::nemesis::FaultKind;
use crate::scenario::regions::Regions;
use crate::scenario::tier::Tier;
use crate::scenario::workload::{Action, Op};
use crate::search::runner;

/// A plan that is shrinking.
struct Shrinker<'a> {
    invariant: Invariant,
    best: Plan,
    finding: Finding,
    runs: u64,
    go_on: &'a mut dyn FnMut() -> bool,
}

/// The smallest plan found that still breaks the invariant which `plan` breaks first, its finding, and the number of
/// runs; `None`: it breaks none. `go_on` is asked before each run.
pub fn shrink(plan: &Plan, go_on: &mut dyn FnMut() -> bool) -> Option<(Plan, Finding, u64)> {
    let finding = runner::first_finding(plan)?;
    let invariant = finding.invariant;
    let mut shrinker = Shrinker { invariant, best: plan.clone(), finding, runs: 1, go_on };
    if plan.regions.is_some() {
        shrinker.regions();
        return Some((shrinker.best, shrinker.finding, shrinker.runs));
    }
    if plan.config.races.is_some() {
        shrinker.races();
        return Some((shrinker.best, shrinker.finding, shrinker.runs));
    }
    for _ in 0..2 {
        let before = size(&shrinker.best);
        shrinker.list(|plan| plan.faults.clone(), |plan, faults| plan.faults = faults);
        shrinker.list(|plan| plan.ops.clone(), |plan, ops| plan.ops = ops);
        shrinker.nodes();
        shrinker.settings();
        shrinker.durations();
        shrinker.operations();
        shrinker.renumber();
        if size(&shrinker.best) == before {
            break;
        }
    }
    Some((shrinker.best, shrinker.finding, shrinker.runs))
}

fn size(plan: &Plan) -> (usize, usize, u16, u32) {
    (plan.faults.len(), plan.ops.len(), plan.config.nodes, plan.config.keys)
}

/// The smallest value size that still encodes its operation.
const VALUE_BYTES_MIN: u32 = 12;
/// A plan with more operations than this is not simplified one operation at a time.
const OPS_TRIED_ALONE: usize = 40;

/// Ways to simplify an operation. Each is tried on all operations at once, then on each alone.
const SIMPLIFICATIONS: [fn(&mut Op); 8] = [
    |op| op.key = 0,
    |op| op.client = 0,
    |op| op.retries = 0,
    |op| op.smart = false,
    |op| (op.r, op.w, op.strict) = (None, None, None),
    |op| op.space = 0,
    |op| match &mut op.act {
        Action::Put { size, .. } | Action::Add { size } | Action::Swap { size } => *size = VALUE_BYTES_MIN.min(*size),
        Action::Get | Action::Delete | Action::Touch { .. } => {}
    },
    |op| match &mut op.act {
        Action::Put { ttl_ms, .. } | Action::Touch { ttl_ms } => *ttl_ms = 0,
        Action::Get | Action::Add { .. } | Action::Swap { .. } | Action::Delete => {}
    },
];

/// Ways to simplify linked meshes.
const REGION_SIMPLIFICATIONS: [fn(&mut Regions); 5] = [
    |regions| regions.backlog_max = None,
    |regions| regions.bytes_per_second = None,
    |regions| regions.meshes.iter_mut().for_each(|mesh| mesh.clock_ahead_ms = 0),
    |regions| regions.meshes.iter_mut().for_each(|mesh| mesh.shards.fill(1)),
    |regions| {
        regions.meshes.truncate(2);
        regions.ops.retain(|op| op.region < 2);
    },
];

impl Shrinker<'_> {
    /// Adopts `smaller` as the best plan if it breaks the same invariant, and returns whether it did.
    fn accept(&mut self, smaller: Plan) -> bool {
        if smaller == self.best || smaller.check().is_err() || !(self.go_on)() {
            return false;
        }
        self.runs += 1;
        match runner::first_finding(&smaller).filter(|finding| finding.invariant == self.invariant) {
            Some(finding) => {
                (self.best, self.finding) = (smaller, finding);
                true
            }
            None => false,
        }
    }

    /// ddmin over one of the plan's lists.
    fn list<T: Clone>(&mut self, of: impl Fn(&Plan) -> Vec<T>, put: impl Fn(&mut Plan, Vec<T>)) {
        let mut chunk = of(&self.best).len();
        while chunk > 0 {
            let mut at = 0;
            let mut removed = false;
            while at < of(&self.best).len() {
                let items = of(&self.best);
                let rest = items[..at].iter().chain(items.get(at + chunk..).unwrap_or_default()).cloned().collect();
                let mut smaller = self.best.clone();
                put(&mut smaller, rest);
                if self.accept(smaller) {
                    removed = true;
                } else {
                    at += chunk;
                }
            }
            chunk = if removed && chunk > 1 { chunk.min(of(&self.best).len()) / 2 } else { chunk / 2 };
        }
    }

    /// Shrinks a plan of several meshes. The meshes keep their nodes.
    fn regions(&mut self) {
        self.accept(Plan { ops: Vec::new(), ..self.best.clone() });
        for _ in 0..2 {
            self.list(
                |plan| plan.regions.iter().flat_map(|regions| regions.faults.clone()).collect(),
                |plan, faults| plan.regions.iter_mut().for_each(|regions| regions.faults.clone_from(&faults)),
            );
            self.end_chaos_early();
            for change in REGION_SIMPLIFICATIONS {
                let mut smaller = self.best.clone();
                smaller.regions.iter_mut().for_each(change);
                self.accept(smaller);
            }
            self.list(
                |plan| plan.regions.iter().flat_map(|regions| regions.ops.clone()).collect(),
                |plan, ops| plan.regions.iter_mut().for_each(|regions| regions.ops.clone_from(&ops)),
            );
        }
        self.end_chaos_early();
    }

    /// Shrinks a plan of mix F29. The mesh keeps its settings.
    fn races(&mut self) {
        let races = |plan: &Plan| plan.config.races.iter().flat_map(|races| races.all.clone()).collect::<Vec<_>>();
        self.list(races, |plan, all| plan.config.races.iter_mut().for_each(|races| races.all.clone_from(&all)));
        self.list(|plan| plan.faults.clone(), |plan, faults| plan.faults = faults);
        for nth in 0..races(&self.best).len() {
            self.list(
                |plan| races(plan).swap_remove(nth).steps,
                |plan, steps| plan.config.races.iter_mut().for_each(|races| races.all[nth].steps.clone_from(&steps)),
            );
        }
    }

    fn end_chaos_early(&mut self) {
        let mut smaller = self.best.clone();
        smaller.config.chaos_ms = smaller.regions.as_ref().map_or(0, Regions::chaos_ms).min(smaller.config.chaos_ms);
        self.accept(smaller);
    }

    fn nodes(&mut self) {
        while self.best.config.nodes > 1 {
            let mut smaller = self.best.clone();
            let config = &mut smaller.config;
            config.nodes -= 1;
            config.shards.pop();
            config.clocks.pop();
            config.core.retain(|machine| *machine < config.nodes);
            config.bootstrap_expect = config.bootstrap_expect.min(config.nodes);
            if !self.accept(smaller) {
                break;
            }
        }
    }

    fn settings(&mut self) {
        let changes: [fn(&mut Config); 16] = [
            |config| config.transactions.in_chaos = 0,
            |config| config.transactions.fault = None,
            |config| (config.transactions.in_rounds, config.transactions.fault) = (0, None),
            |config| config.transactions.in_rounds /= 2,
            |config| config.shards.fill(1),
            |config| {
                let network = &mut config.network;
                (network.duplicate_ppm, network.late_ppm, network.unknown_ppm, network.damage_ppm) = (0, 0, 0, 0);
            },
            |config| (config.network.loss_ppm, config.network.hump_ppm) = (0, 0),
            |config| config.core = (0..config.nodes).collect(),
            |config| config.view_delay_us = 0,
            |config| config.shuffle = false,
            |config| config.zones = 1,
            |config| config.silence_ms = 0,
            |config| config.tier = None,
            |config| config.tier.iter_mut().for_each(Tier::make_healthy),
            |config| config.memory = 16 << 20,
            |config| {
                for clock in &mut config.clocks {
                    (clock.skew_ms, clock.drift_ppm, clock.mono_ppm) = (0, 0, 0);
                }
            },
        ];
        for change in changes {
            let mut smaller = self.best.clone();
            change(&mut smaller.config);
            self.accept(smaller);
        }
    }

    fn durations(&mut self) {
        let last_op = self.best.ops.iter().map(|op| op.at_ms).max().unwrap_or(0);
        let last_fault = self.best.faults.iter().map(|fault| fault.at_ms + fault.for_ms).max().unwrap_or(0);
        for end in [last_op + 1, last_op.max(last_fault) + 1] {
            let mut smaller = self.best.clone();
            smaller.config.chaos_ms = end.min(smaller.config.chaos_ms);
            self.accept(smaller);
        }
        for nth in 0..self.best.faults.len() {
            for _ in 0..6 {
                let mut smaller = self.best.clone();
                smaller.faults[nth].for_ms /= 2;
                if !self.accept(smaller) {
                    break;
                }
            }
        }
    }

    fn operations(&mut self) {
        for simplify in SIMPLIFICATIONS {
            let mut smaller = self.best.clone();
            smaller.ops.iter_mut().for_each(simplify);
            if smaller == self.best || self.accept(smaller) || self.best.ops.len() > OPS_TRIED_ALONE {
                continue;
            }
            for nth in 0..self.best.ops.len() {
                let mut smaller = self.best.clone();
                simplify(&mut smaller.ops[nth]);
                self.accept(smaller);
            }
        }
    }

    /// Renumbers keys, clients and namespaces without the unused ones.
    fn renumber(&mut self) {
        let mut smaller = self.best.clone();
        let mut keys: Vec<u32> = smaller.ops.iter().map(|op| op.key).collect();
        keys.sort_unstable();
        keys.dedup();
        for op in &mut smaller.ops {
            op.key = keys.binary_search(&op.key).expect("it is one of them") as u32;
        }
        smaller.config.keys = (keys.len() as u32).max(1);
        self.accept(smaller);
        let mut smaller = self.best.clone();
        let vanishes = smaller.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::Vanish { client } => Some(client),
            _ => None,
        });
        let last = smaller.ops.iter().map(|op| op.client).chain(vanishes).max().unwrap_or(0);
        smaller.config.clients = last + 1;
        self.accept(smaller);
        let mut nth = 0;
        // The load of a healing plan uses all its namespaces.
        let fewest = if self.best.config.healing.is_some() { usize::MAX } else { 1 };
        while nth < self.best.config.spaces.len() && self.best.config.spaces.len() > fewest {
            let mut smaller = self.best.clone();
            smaller.config.spaces.remove(nth);
            let unused = smaller.ops.iter().all(|op| usize::from(op.space) != nth);
            for op in smaller.ops.iter_mut().filter(|op| usize::from(op.space) > nth) {
                op.space -= 1;
            }
            if !unused || !self.accept(smaller) {
                nth += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plainer_operation_is_still_one_that_a_plan_may_hold() {
        let mut plan = Plan::of_seed(4, None);
        for simplify in SIMPLIFICATIONS {
            plan.ops.iter_mut().for_each(simplify);
            assert_eq!(plan.check(), Ok(()));
        }
        let sizes = plan.ops.iter().filter_map(|op| match op.act {
            Action::Put { size, ttl_ms } => Some((size, ttl_ms)),
            Action::Get | Action::Add { .. } | Action::Swap { .. } | Action::Delete | Action::Touch { .. } => None,
        });
        assert!(sizes.into_iter().all(|(size, ttl)| size == VALUE_BYTES_MIN && ttl == 0));
    }
}
