//! Tries the features in combination: a seed draws where values live, what happens, and who reads.
//!
//! A run writes all data types through the Redis ports of real nodes, and keeps a model of the result. After each event
//! a reader fetches everything that the mesh holds, and must find exactly the model. After the last event all readers
//! do.
//!
//! - The tables, to which each feature adds its row: `conditions`, `events` and `readers`. `plan` draws from them.
//! - `shape` draws 3 to 9 nodes in zones. Such a run also gets the bursts and network faults of `load`.
//! - `model` is the oracle, `edits` has the commands of the workload, and `workload` sends them.
//! - `site` is one mesh, `connections` reaches its Redis ports, and `run` has the steps of a run.
//!
//! | variable | effect |
//! |---|---|
//! | `MESHWORK_COMBINATIONS_SEED` | runs this seed instead of the fixed ones, or as the first fresh one |
//! | `MESHWORK_COMBINATIONS_EVENTS` | keeps only these events, separated by commas, to shorten a failure |
//! | `MESHWORK_COMBINATIONS_COUNT` | the number of fresh seeds; the default is 100 |
//! | `MESHWORK_COMBINATIONS_SERVER` | another binary for nodes and commands, such as that of the profile `checked` |
//!
//! A seed fixes the plan. The commands also depend on timing, because clients keep writing during an event.

mod conditions;
mod connections;
mod edits;
mod events;
mod load;
mod model;
mod plan;
mod readers;
mod run;
mod shape;
mod site;
mod workload;

use plan::Plan;
use std::{
    io::Write,
    sync::{Condvar, Mutex},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// Together these cover every pair of rows. After a new row, the test of that in `plan` prints new seeds.
const FIXED_SEEDS: &[u64] = &[9837, 9782, 9883, 9651, 4690, 9659, 9957, 6639, 7216, 3814, 9190, 8955, 9951, 9759, 9552];
/// Runs mostly wait for the timers of nodes, so several fit on two cores.
const RUNS_AT_ONCE: usize = 3;
/// The most nodes of all runs at once. More would starve each other, and be taken for dead.
const NODES_AT_ONCE: usize = 9;
/// So many fixed seeds run by default. The long step of CI runs all.
const DEFAULT_SEEDS: usize = 1;
const SERVER_VARIABLE: &str = "MESHWORK_COMBINATIONS_SERVER";

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}; set it to a decimal number")))
}

/// Runs all seeds, and then fails with the report of each that has failed.
fn run_seeds(seeds: Vec<u64>, shows_progress: bool) {
    let (count, left, failures) = (seeds.len(), Mutex::new(seeds.into_iter()), Mutex::new(Vec::new()));
    let (nodes, ended) = (Mutex::new(0), Condvar::new());
    let next = || {
        let mut left = left.lock().expect("no run holds it");
        let plan = Plan::draw(left.next()?);
        let is_full = |nodes: &mut usize| *nodes + plan.shape.nodes > NODES_AT_ONCE;
        *ended.wait_while(nodes.lock().expect("no run holds it"), is_full).expect("as before") += plan.shape.nodes;
        Some(plan)
    };
    let run_one = |mut plan: Plan| {
        let (seed, started) = (plan.seed, Instant::now());
        if let Ok(names) = std::env::var("MESHWORK_COMBINATIONS_EVENTS") {
            plan.steps.retain(|(event, _)| names.split(',').any(|name| name == event.name));
        }
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        let outcome = std::thread::scope(|scope| thread.spawn_scoped(scope, || run::run(&plan)).unwrap().join());
        *nodes.lock().expect("no run holds it") -= plan.shape.nodes;
        ended.notify_one();
        let failure = outcome.err().map(|panic| {
            let why = panic.downcast_ref::<String>().map_or("see its output above", String::as_str);
            let server = std::env::var(SERVER_VARIABLE).map(|path| format!("{SERVER_VARIABLE}={path:?} "));
            let repeat =
                format!("MESHWORK_COMBINATIONS_SEED={seed} cargo test --workspace --test e2e fixed_seeds_pass");
            format!("{plan}\n{why}\nrepeat: {}{repeat}", server.unwrap_or_default())
        });
        if shows_progress {
            // A long run that is stopped early must have shown why a seed failed.
            let (verdict, report) = failure.clone().map_or_else(|| ("passed", plan.to_string()), |why| ("FAILED", why));
            // Passing tests hide the output of `eprintln!`.
            writeln!(std::io::stderr(), "{verdict} after {:.0?}: {report}", started.elapsed()).expect("stderr is open");
        }
        failures.lock().expect("no run holds it").extend(failure);
    };
    std::thread::scope(|scope| {
        for _ in 0..RUNS_AT_ONCE {
            scope.spawn(|| std::iter::from_fn(next).for_each(run_one));
        }
    });
    let failures = failures.into_inner().expect("no run holds it");
    assert!(failures.is_empty(), "{} of {count} seeds failed:\n\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
fn fixed_seeds_pass() {
    let fixed = FIXED_SEEDS[..DEFAULT_SEEDS].to_vec();
    run_seeds(number_in("MESHWORK_COMBINATIONS_SEED").map_or(fixed, |seed| vec![seed]), false);
}

#[test]
#[ignore = "runs for minutes: bash .ci/run combinations"]
fn every_pair_of_rows_passes() {
    run_seeds(FIXED_SEEDS.to_vec(), true);
}

#[test]
#[ignore = "runs for about an hour: bash .ci/run combinations"]
fn fresh_seeds_pass() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let first = number_in("MESHWORK_COMBINATIONS_SEED").unwrap_or_else(now);
    let count = number_in("MESHWORK_COMBINATIONS_COUNT").unwrap_or(100);
    assert!(count > 0, "MESHWORK_COMBINATIONS_COUNT is 0; set it to the number of seeds");
    run_seeds((0..count).map(|number| first.wrapping_add(number)).collect(), true);
}
