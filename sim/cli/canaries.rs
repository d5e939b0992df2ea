//! The command `canaries`: hunts planted bugs, saves the smallest plan of each, and replays saved plans.
//!
//! A hunt tests the whole simulator and takes minutes. A replay tests the checkers and takes seconds, so it runs before
//! every merge. A saved plan must break its invariant with the bug planted, and pass without it. The regression plans
//! (`bug-*.json`) must pass.

use meshwork_sim::scenario::Plan;
use meshwork_sim::search::canaries::{self, Canary};
use meshwork_sim::search::{runner, shrink};
use meshwork_sim::world::phases::Recording;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Exit code if a planted bug was not found, so the simulator cannot be trusted.
const EXIT_NOT_FOUND: u8 = 13;
/// Exit code if a regression plan fails.
const EXIT_REGRESSION: u8 = 11;

/// Which bugs, and how long to look for each.
pub(crate) struct HuntOptions {
    pub(crate) only: Vec<String>,
    pub(crate) from: u64,
    pub(crate) seeds: u64,
    /// Where to write the smallest plan of each, and seconds to spend on shrinking it.
    pub(crate) write: Option<(PathBuf, u64)>,
}

fn chosen(only: &[String]) -> Result<Vec<&'static Canary>, String> {
    if !canaries::CANARIES {
        let words = "this build has no planted bugs: run `sim/planted/build`, then `target/planted/quick/meshwork-sim canaries`";
        return Err(words.to_owned());
    }
    let is_called = |canary: &Canary, name: &String| canary.name.eq_ignore_ascii_case(name);
    if let Some(name) = only.iter().find(|name| !canaries::ALL.iter().any(|canary| is_called(canary, name))) {
        let names: Vec<&str> = canaries::ALL.iter().map(|canary| canary.name).collect();
        return Err(format!("there is no canary {name:?} among {}", names.join(", ")));
    }
    let is_chosen = |canary: &&Canary| only.is_empty() || only.iter().any(|name| is_called(canary, name));
    Ok(canaries::ALL.iter().filter(is_chosen).collect())
}

fn read(path: &Path) -> Result<Plan, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Plan::from_json(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Hunts each chosen bug.
pub(crate) fn hunt(options: &HuntOptions) -> Result<u8, String> {
    let chosen = chosen(&options.only)?;
    let mut missed = 0;
    for canary in &chosen {
        let Canary { name, words, .. } = canary;
        let hunt = canaries::hunt(canary, options.from, options.seeds);
        match hunt.killed {
            Some((seeds, seed, invariant)) => {
                println!("{name} killed by {invariant} after {seeds} seeds (seed {seed:x}): {words}");
                if let Some((dir, seconds)) = &options.write {
                    keep(dir, canary, seed, *seconds)?;
                }
            }
            None => {
                println!("{name} NOT FOUND in {} seeds ({:?}): {words}", options.seeds, hunt.otherwise);
                missed += 1;
            }
        }
    }
    println!("{} of {} planted bugs found", chosen.len() - missed, chosen.len());
    Ok(if missed == 0 { 0 } else { EXIT_NOT_FOUND })
}

/// Shrinks the plan that found a planted bug, and saves it.
#[expect(clippy::disallowed_methods, reason = "the budget of shrinking is real time; no run sees it")]
fn keep(dir: &Path, canary: &Canary, seed: u64, seconds: u64) -> Result<(), String> {
    let plan = Plan::of_seed(seed, canary.mix);
    let started = Instant::now();
    let mut go_on = || started.elapsed() < Duration::from_secs(seconds);
    let shrunk = canaries::with(canary, || shrink::shrink(&plan, &mut go_on));
    let (mut small, finding, runs) =
        shrunk.ok_or("a seed that killed a canary is clean: runs are not deterministic")?;
    small.note = format!("{} {}: {}", canary.name, canary.words, finding.invariant);
    let path = dir.join(canary.plan());
    fs::write(&path, small.to_json()).map_err(|error| format!("{}: {error}", path.display()))?;
    println!(
        "  {} faults + {} ops on {} nodes after {runs} runs: {}",
        small.faults.len(),
        small.ops.len(),
        small.config.nodes,
        path.display()
    );
    Ok(())
}

/// Replays the saved plans.
pub(crate) fn replay(dir: &Path, only: &[String]) -> Result<u8, String> {
    let chosen = chosen(only)?;
    let mut missed = 0;
    for canary in &chosen {
        let Canary { name, words, .. } = canary;
        let path = dir.join(canary.plan());
        if !path.exists() {
            println!("{name} HAS NO PLAN ({}): {words}", path.display());
            missed += 1;
            continue;
        }
        let plan = read(&path)?;
        if let Some(finding) = runner::first_finding(&plan) {
            println!("{name}: its plan breaks {finding} with nothing planted");
            return Ok(finding.invariant.exit_code());
        }
        let found = canaries::with(canary, || runner::first_finding(&plan));
        match found {
            Some(finding) if canary.breaks.contains(&finding.invariant) => {
                println!("{name} killed by {}: {words}", finding.invariant);
            }
            other => {
                println!("{name} NOT FOUND by {} ({other:?}): {words}", path.display());
                missed += 1;
            }
        }
    }
    println!("{} of {} planted bugs found by their plans", chosen.len() - missed, chosen.len());
    let back = if only.is_empty() { bugs(dir)? } else { 0 };
    Ok(if back > 0 {
        back
    } else if missed > 0 {
        EXIT_NOT_FOUND
    } else {
        0
    })
}

/// Replays the regression plans, which must all pass.
fn bugs(dir: &Path) -> Result<u8, String> {
    let entries = fs::read_dir(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut paths: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with("bug-") && name.ends_with(".json")
    });
    paths.sort();
    let mut code = 0;
    for path in &paths {
        let plan = read(path)?;
        match runner::run_caught(&plan, &Recording::default()) {
            Ok(outcome) if outcome.findings.is_empty() => {}
            Ok(outcome) => {
                println!("{} IS BACK: {}: {}", path.display(), plan.note, outcome.findings[0]);
                code = EXIT_REGRESSION;
            }
            Err(finding) => {
                println!("{} IS BACK: {}: {finding}", path.display(), plan.note);
                code = EXIT_REGRESSION;
            }
        }
    }
    println!("{} plans of bugs found earlier replayed", paths.len());
    Ok(code)
}
