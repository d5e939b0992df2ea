//! Runs many seeds in parallel, catches panics, and adds up the statistics.
//!
//! Only this module of the library starts threads, and no run depends on them or on real time. Results are reported in
//! the order of the seeds. The report names each fault class and probe that never occurred, because a run without
//! coverage proves nothing.

use crate::checkers::{Finding, Invariant};
use crate::scenario::nemesis::FaultClass;
use crate::scenario::{Mix, Plan};
use crate::search::probes::{self, MUST_HIT, SEEDS_FOR_PROBES};
use crate::world::phases::{self, Recording, RunOutcome};
use meshwork_core::stats::ShardStats;
use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

/// Runs a plan; a panic in it is a finding.
///
/// # Errors
/// The finding: which assertion broke.
pub fn run_caught(plan: &Plan, recording: &Recording) -> Result<RunOutcome, Finding> {
    catch_unwind(AssertUnwindSafe(|| phases::run(plan, recording))).map_err(|panic| {
        let words = panic.downcast_ref::<String>().cloned();
        let words = words.or_else(|| panic.downcast_ref::<&str>().map(|words| (*words).to_owned()));
        Finding {
            invariant: Invariant::Panic,
            t: 0,
            what: words.unwrap_or_else(|| "a panic without words".to_owned()),
            ops: Vec::new(),
        }
    })
}

/// The first finding of a plan, if it has one.
pub fn first_finding(plan: &Plan) -> Option<Finding> {
    match run_caught(plan, &Recording::default()) {
        Ok(outcome) => outcome.findings.into_iter().next(),
        Err(finding) => Some(finding),
    }
}

/// The sums of a run of many seeds.
#[derive(Debug, Default)]
pub struct Totals {
    /// Seeds run.
    pub seeds: u64,
    /// Events.
    pub events: u64,
    /// Virtual milliseconds.
    pub virtual_ms: u64,
    /// Virtual milliseconds times the number of nodes.
    pub node_ms: u64,
    /// The number of faults, by class.
    pub faults: BTreeMap<FaultClass, u64>,
    /// How often each probe was hit, and in how many seeds.
    pub probes: BTreeMap<&'static str, (u64, u64)>,
    /// Core's counters.
    pub stats: ShardStats,
    /// How clients' attempts ended.
    pub ended: BTreeMap<&'static str, u64>,
    /// Seeds in which a checker had nothing to judge.
    pub unknown: BTreeMap<&'static str, u64>,
    /// Failures: seed, first finding.
    pub failures: Vec<(u64, Finding)>,
    /// All findings of each seed.
    pub findings: BTreeMap<u64, Vec<Finding>>,
}

/// Which seeds to run.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// The first seed.
    pub from: u64,
    /// The number of seeds.
    pub count: u64,
    /// The number of threads.
    pub jobs: usize,
    /// The fault mix for all seeds.
    pub mix: Option<Mix>,
    /// Stop after this many failures.
    pub failures_max: usize,
}

/// Runs the seeds, and calls `on_result` for each in order.
pub fn run(seeds: Seeds, mut on_result: impl FnMut(u64, Option<&Finding>)) -> Totals {
    let next = AtomicU64::new(0);
    let stop = Mutex::new(false);
    let (sender, receiver) = mpsc::channel();
    let mut totals = Totals::default();
    std::thread::scope(|scope| {
        for _ in 0..seeds.jobs.max(1) {
            let (sender, next, stop) = (sender.clone(), &next, &stop);
            scope.spawn(move || {
                loop {
                    let nth = next.fetch_add(1, Ordering::Relaxed);
                    if nth >= seeds.count || *stop.lock().expect("nobody panics while holding it") {
                        return;
                    }
                    let plan = Plan::of_seed(seeds.from.wrapping_add(nth), seeds.mix);
                    let outcome = run_caught(&plan, &Recording::default()).map(|mut outcome| {
                        outcome.history.events = Vec::new();
                        outcome
                    });
                    if sender.send((nth, plan, outcome)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut early = BTreeMap::new();
        let mut due = 0;
        for (nth, plan, outcome) in receiver {
            early.insert(nth, (plan, outcome));
            while let Some((plan, outcome)) = early.remove(&due) {
                due += 1;
                let finding = totals.add(&plan, outcome);
                on_result(plan.seed, finding.as_ref());
                if let Some(finding) = finding {
                    totals.failures.push((plan.seed, finding));
                }
                if totals.failures.len() >= seeds.failures_max {
                    *stop.lock().expect("nobody panics while holding it") = true;
                }
            }
        }
    });
    totals
}

impl Totals {
    fn add(&mut self, plan: &Plan, outcome: Result<RunOutcome, Finding>) -> Option<Finding> {
        self.seeds += 1;
        for fault in &plan.faults {
            *self.faults.entry(fault.kind.class()).or_insert(0) += 1;
        }
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(finding) => {
                self.findings.insert(plan.seed, vec![finding.clone()]);
                return Some(finding);
            }
        };
        self.events += outcome.events;
        self.virtual_ms += outcome.virtual_ms;
        self.node_ms += outcome.virtual_ms * u64::from(plan.config.nodes);
        self.stats.add(&outcome.totals);
        for (name, count) in outcome.probes {
            let probe = self.probes.entry(name).or_insert((0, 0));
            (probe.0, probe.1) = (probe.0 + count, probe.1 + 1);
        }
        for (name, count) in outcome.totals.each().filter(|(_, count)| *count > 0) {
            let probe = self.probes.entry(name).or_insert((0, 0));
            (probe.0, probe.1) = (probe.0 + count, probe.1 + 1);
        }
        for (name, count) in outcome.ended {
            *self.ended.entry(name).or_insert(0) += count;
        }
        for (name, _) in outcome.unknown {
            *self.unknown.entry(name).or_insert(0) += 1;
        }
        self.findings.entry(plan.seed).or_insert(outcome.findings).first().cloned()
    }

    /// The exit code of the worst finding.
    pub fn exit_code(&self) -> u8 {
        self.failures.iter().map(|(_, finding)| finding.invariant.exit_code()).min().unwrap_or(0)
    }

    /// A summary for the terminal.
    pub fn report(&self, took: Duration, jobs: usize) -> String {
        let seconds = took.as_secs_f64().max(0.001);
        let mut text = format!(
            "{} seeds, {} failed; {} events, {:.0} events/s ({:.0} a core); {:.1} h virtual ({:.0}x real, {:.1} node-days); {:.0} seeds/h\n",
            self.seeds,
            self.failures.len(),
            self.events,
            self.events as f64 / seconds,
            self.events as f64 / seconds / jobs as f64,
            self.virtual_ms as f64 / 3_600_000.0,
            self.virtual_ms as f64 / 1000.0 / seconds,
            self.node_ms as f64 / 86_400_000.0,
            self.seeds as f64 * 3600.0 / seconds,
        );
        let list = |items: Vec<String>| items.join(", ");
        text += &format!(
            "attempts: {}\n",
            list(self.ended.iter().map(|(name, count)| format!("{name} {count}")).collect())
        );
        text += &format!(
            "faults: {}\n",
            list(self.faults.iter().map(|(class, count)| format!("{class:?} {count}")).collect())
        );
        text += &format!(
            "probes ({}): {}\n",
            self.probes.len(),
            list(self.probes.iter().map(|(name, (count, seeds))| format!("{name} {count} in {seeds}")).collect())
        );
        if !self.unknown.is_empty() {
            text += &format!(
                "seeds with nothing to judge: {}\n",
                list(self.unknown.iter().map(|(name, seeds)| format!("{name} {seeds}")).collect())
            );
        }
        let missing = probes::never(&self.probes);
        text += &format!("probes that must be hit: {} of {}", MUST_HIT.len() - missing.len(), MUST_HIT.len());
        text += &if missing.is_empty() { "\n".to_owned() } else { format!("; not {}\n", missing.join(", ")) };
        let never: Vec<String> = FaultClass::ALL
            .iter()
            .filter(|class| !self.faults.contains_key(class))
            .map(|class| format!("{class:?}"))
            .collect();
        if !never.is_empty() {
            text += &format!("faults never drawn: {}\n", list(never));
        }
        text
    }

    /// Describes missing coverage, if the run was large enough to expect it. A single seed may leave a checker idle, as
    /// swarm testing intends. A checker that is idle in all seeds is a failure, unless the run has a fault mix, which
    /// leaves some faults out.
    pub fn missed(&self, has_mix: bool) -> Option<String> {
        if self.seeds == 0 || self.ended.is_empty() {
            return Some("nothing ran".to_owned());
        }
        if has_mix || self.seeds < SEEDS_FOR_CLASSES {
            return None;
        }
        let never = FaultClass::ALL.iter().find(|class| !self.faults.contains_key(class));
        let blind = self.unknown.iter().find(|(_, seeds)| **seeds + self.failures.len() as u64 >= self.seeds);
        match (never, blind) {
            (Some(class), _) => Some(format!("no fault of class {class:?} was drawn in {} seeds", self.seeds)),
            (None, Some((name, _))) => {
                Some(format!("the checker {name} never had anything to judge in {} seeds", self.seeds))
            }
            (None, None) if self.seeds >= SEEDS_FOR_PROBES => {
                let never = probes::never(&self.probes);
                (!never.is_empty()).then(|| format!("{} seeds never reached: {}", self.seeds, never.join(", ")))
            }
            (None, None) => None,
        }
    }
}

/// A run of at least this many seeds must draw every fault class and exercise every checker.
const SEEDS_FOR_CLASSES: u64 = 200;

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(seeds: u64, idle: u64) -> Totals {
        Totals {
            seeds,
            faults: FaultClass::ALL.map(|class| (class, 1)).into(),
            ended: [("ok", 1)].into(),
            unknown: [("quorum", idle)].into(),
            ..Totals::default()
        }
    }

    #[test]
    fn idle_seeds_fail_no_run_unless_all_of_a_large_one_were_idle() {
        assert_eq!(totals(1_000, 999).missed(false), None);
        assert_eq!(totals(199, 199).missed(false), None);
        assert!(totals(200, 200).missed(false).is_some_and(|what| what.contains("quorum")));
        assert_eq!(totals(200, 200).missed(true), None);
    }

    #[test]
    fn ten_thousand_seeds_must_reach_every_probe() {
        let mut many = totals(SEEDS_FOR_PROBES, 0);
        many.probes = MUST_HIT.into_iter().map(|name| (name, (1, 1))).collect();
        assert_eq!(many.missed(false), None);
        many.probes.remove("restamps");
        assert!(many.missed(false).is_some_and(|what| what.contains("restamps")));
        many.seeds -= 1;
        assert_eq!(many.missed(false), None);
    }

    #[test]
    fn a_class_never_drawn_or_an_empty_run_is_told() {
        let mut few = totals(200, 0);
        few.faults.remove(&FaultClass::Pause);
        assert!(few.missed(false).is_some_and(|what| what.contains("Pause")));
        few.seeds = 100;
        assert_eq!(few.missed(false), None);
        assert!(Totals { ended: BTreeMap::new(), ..totals(10, 0) }.missed(false).is_some());
    }
}
