//! The command `determinism`: runs each seed twice in this process, in a child process, and in another build.
//!
//! A child process has other addresses and other keys for std's hash maps. Another build has other optimisations. If
//! two traces differ, their checkpoints locate the first differing event, which is printed from both sides.

use meshwork_sim::record::trace::{CHECKPOINT_EVERY, first_difference};
use meshwork_sim::scenario::{Mix, Plan};
use meshwork_sim::search::runner;
use meshwork_sim::world::phases::Recording;
use std::{ops::Range, path::Path, process::Command};

/// Exit code of a difference.
const DIFFERENT: u8 = 14;

/// The trace of one run: checkpoints, final hash and event log.
struct TraceRecord {
    checkpoints: Vec<u128>,
    hash: u128,
    log: Vec<String>,
}

fn run_in_process(seed: u64, mix: Option<Mix>, window: Range<u64>) -> Result<TraceRecord, String> {
    let recording = Recording { window, timeline: false };
    let outcome = runner::run_caught(&Plan::of_seed(seed, mix), &recording).map_err(|finding| finding.to_string())?;
    Ok(TraceRecord { checkpoints: outcome.checkpoints, hash: outcome.trace, log: outcome.log })
}

fn run_in_child(binary: &Path, seed: u64, mix: Option<Mix>, window: Option<u64>) -> Result<TraceRecord, String> {
    let mut command = Command::new(binary);
    command.args(["trace", "--from", &format!("{seed:x}")]);
    if let Some(mix) = mix {
        command.args(["--mix", &format!("{mix:?}")]);
    }
    if let Some(window) = window {
        command.args(["--window", &window.to_string()]);
    }
    let output = command.output().map_err(|error| format!("{}: {error}", binary.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines = text.lines();
    let head = lines.next().unwrap_or_default();
    let mut words = head.split(' ').skip(1).map(|word| u128::from_str_radix(word, 16));
    let hash =
        words.next().and_then(Result::ok).ok_or_else(|| format!("{} printed no trace: {head}", binary.display()))?;
    let checkpoints = words.map_while(Result::ok).collect();
    Ok(TraceRecord { checkpoints, hash, log: lines.map(str::to_owned).collect() })
}

/// Runs each seed in all ways and compares.
pub(crate) fn prove(from: u64, seeds: u64, mix: Option<Mix>, against: Option<&Path>) -> Result<u8, String> {
    let own = std::env::current_exe().map_err(|error| format!("this program's own file: {error}"))?;
    let others = [Some(own.as_path()), against];
    for nth in 0..seeds {
        let seed = from.wrapping_add(nth);
        let first = run_in_process(seed, mix, 0..0)?;
        let second = run_in_process(seed, mix, 0..0)?;
        if let Some(window) = first_difference((&first.checkpoints, first.hash), (&second.checkpoints, second.hash)) {
            let (a, b) = (run_in_process(seed, mix, window.clone())?, run_in_process(seed, mix, window)?);
            return Ok(differ(seed, "in one process", &a.log, &b.log));
        }
        for other in others.into_iter().flatten() {
            let there = run_in_child(other, seed, mix, None)?;
            if let Some(window) = first_difference((&first.checkpoints, first.hash), (&there.checkpoints, there.hash)) {
                let (a, b) =
                    (run_in_process(seed, mix, window.clone())?, run_in_child(other, seed, mix, Some(window.start))?);
                return Ok(differ(seed, &format!("in {}", other.display()), &a.log, &b.log));
            }
        }
    }
    println!(
        "{seeds} seeds: the same trace twice here, in another process{}",
        if against.is_some() { ", and in the other build" } else { "" }
    );
    Ok(0)
}

fn differ(seed: u64, whose: &str, a: &[String], b: &[String]) -> u8 {
    println!("NOT DETERMINISTIC seed {seed:x}: {whose} it ran otherwise");
    let at = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    println!("  here:  {}", a.get(at).map_or("nothing more", String::as_str));
    println!("  there: {}", b.get(at).map_or("nothing more", String::as_str));
    DIFFERENT
}

/// Prints traces: the seed, the hash, its checkpoints; then the events of a window.
pub(crate) fn show(from: u64, seeds: u64, mix: Option<Mix>, window: Option<u64>) -> Result<u8, String> {
    for nth in 0..seeds {
        let seed = from.wrapping_add(nth);
        let range = window.map_or(0..0, |start| start..start + CHECKPOINT_EVERY);
        let left = run_in_process(seed, mix, range)?;
        let checkpoints: Vec<String> = left.checkpoints.iter().map(|checkpoint| format!("{checkpoint:x}")).collect();
        println!("{seed:x} {:x} {}", left.hash, checkpoints.join(" "));
        for line in left.log {
            println!("{line}");
        }
    }
    Ok(0)
}
