//! Reports a failure (sim/README.md, "When something breaks"): the finding, the command to reproduce it, the shrunk
//! plan, its HTML page, and a one-line summary.

use meshwork_sim::checkers::Finding;
use meshwork_sim::record::history::{Event, History};
use meshwork_sim::record::timeline::clock;
use meshwork_sim::scenario::{Mix, Plan};
use meshwork_sim::search::{html, runner, shrink};
use meshwork_sim::world::phases::{Recording, RunOutcome};
use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

/// The most events in the one-line summary.
const STEPS_MAX: usize = 16;

/// Prints the finding, and how to run it again.
pub(crate) fn print_finding(seed: u64, mix: Option<Mix>, finding: &Finding) {
    let commit = meshwork_sim::commit();
    println!("FAIL {}   seed {seed:x}   commit {commit}   00:{}", finding.invariant, clock(finding.t * 1_000));
    println!("  {}", finding.what);
    let mix = mix.map_or(String::new(), |mix| format!(" --mix {mix:?}"));
    println!("  repro: cargo run --release -p meshwork-sim -- replay --seed {seed:x}{mix}");
}

/// Shrinks a plan, and writes the result and its HTML page. Returns the exit code of the finding.
///
/// # Errors
/// A file cannot be written.
#[expect(clippy::disallowed_methods, reason = "the budget of shrinking is real time; no run sees it")]
pub(crate) fn shrink_and_report(plan: &Plan, output: Option<PathBuf>, seconds: u64) -> Result<u8, String> {
    let started = Instant::now();
    let mut go_on = || started.elapsed() < Duration::from_secs(seconds);
    let Some((mut small, finding, runs)) = shrink::shrink(plan, &mut go_on) else {
        println!("nothing breaks: there is nothing to shrink");
        return Ok(0);
    };
    let id = finding.invariant.words().split(' ').next().unwrap_or("x").to_lowercase();
    let path = output.unwrap_or_else(|| PathBuf::from(format!("{id}-{:x}.json", plan.seed)));
    small.note = format!("{finding}");
    fs::write(&path, small.to_json()).map_err(|error| format!("{}: {error}", path.display()))?;
    let outcome = runner::run_caught(&small, &Recording { window: 0..0, timeline: true }).ok();
    let look = match outcome.as_ref().and_then(|outcome| html::of(&small, outcome)) {
        Some(page) => {
            let path = path.with_extension("html");
            fs::write(&path, page).map_err(|error| format!("{}: {error}", path.display()))?;
            format!(", look: {}", path.display())
        }
        // A panic leaves nothing to draw.
        None => String::new(),
    };
    println!(
        "  plan:  {} faults + {} ops on {} nodes -> {} faults + {} ops on {} after {runs} runs ({}){look}",
        plan.faults.len(),
        plan.ops.len(),
        plan.config.nodes,
        small.faults.len(),
        small.ops.len(),
        small.config.nodes,
        path.display()
    );
    println!("  {finding}");
    if let Some(outcome) = &outcome {
        println!("  {}", steps(outcome, &finding));
    }
    Ok(finding.invariant.exit_code())
}

/// One line of events: faults, and the operations that matter.
fn steps(outcome: &RunOutcome, finding: &Finding) -> String {
    let History { events, .. } = &outcome.history;
    let matters = |op: u64| finding.ops.is_empty() || finding.ops.contains(&op);
    let step = |event: &Event| match event {
        Event::Invoke(asked) if matters(asked.op) => {
            Some((asked.t, format!("{} {}/{} n{}", asked.f, asked.ns, asked.key, asked.node)))
        }
        Event::Fault { t, what } => what.strip_prefix("begin ").map(|what| (*t, what.to_owned())),
        Event::Founded { t } => Some((*t, "founded anew".to_owned())),
        // The fault that caused it is already listed.
        Event::Flush { .. } | Event::Created { .. } | Event::Fact { .. } => None,
        Event::Invoke(_) | Event::Ok(_) | Event::Fail(_) | Event::Maybe(_) | Event::Phase { .. } => None,
    };
    let all: Vec<(u64, String)> = events.iter().filter_map(step).collect();
    let last = all.len().saturating_sub(STEPS_MAX);
    let told = all[last..].iter().map(|(t, what)| format!("{} {what}", clock(t * 1_000)));
    let before = if last > 0 { format!("({last} before) ") } else { String::new() };
    before + &told.collect::<Vec<_>>().join(" | ")
}
