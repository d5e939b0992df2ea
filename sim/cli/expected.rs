//! The command `expected`: runs mix F29, and compares its failures with the list of expected ones, or renews that list.

use crate::failure::print_finding;
use meshwork_sim::checkers::Finding;
use meshwork_sim::scenario::{Mix, parse_seed};
use meshwork_sim::search::expected::{ExpectedFailures, FIXED_SEEDS};
use meshwork_sim::search::runner::{self, Seeds};
use std::{collections::BTreeMap, fs, path::PathBuf};

/// Exit code of an expected failure that did not happen.
const OUTDATED: u8 = 15;
/// The seeds in which `--renew` looks for anomalies, unless `--seeds` says otherwise.
const SEARCHED_SEEDS: u64 = 1_000;

#[derive(clap::Args)]
pub(crate) struct ExpectedArgs {
    /// Number of seeds beside the fixed and the listed ones [default: 0, or 1000 with --renew].
    #[arg(long)]
    seeds: Option<u64>,
    /// The first of those seeds [default: the first fixed one].
    #[arg(long, value_parser = parse_seed)]
    from: Option<u64>,
    /// Number of threads.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// The list.
    #[arg(long, default_value = "sim/expected-failures.txt")]
    list: PathBuf,
    /// Write the list again from this run, and print it.
    #[arg(long)]
    renew: bool,
}

/// Returns the exit code.
pub(crate) fn run(args: &ExpectedArgs) -> Result<u8, String> {
    let in_list = |error: String| format!("{}: {error}", args.list.display());
    let text = fs::read_to_string(&args.list).map_err(|error| in_list(error.to_string()))?;
    let listed = match ExpectedFailures::parse(&text) {
        Err(_) if args.renew => ExpectedFailures::default(),
        parsed => parsed.map_err(in_list)?,
    };
    let mut findings: BTreeMap<u64, Vec<Finding>> = BTreeMap::new();
    let mut run_new = |from, count| {
        let skipped = (0..count).take_while(|nth| findings.contains_key(&u64::wrapping_add(from, *nth))).count() as u64;
        let (from, count, mix) = (from.wrapping_add(skipped), count - skipped, Some(Mix::F29));
        findings.extend(
            runner::run(Seeds { from, count, jobs: args.jobs, mix, failures_max: usize::MAX }, |_, _| {}).findings,
        );
    };
    run_new(FIXED_SEEDS.start, FIXED_SEEDS.end - FIXED_SEEDS.start);
    run_new(args.from.unwrap_or(FIXED_SEEDS.start), args.seeds.unwrap_or(if args.renew { SEARCHED_SEEDS } else { 0 }));
    listed.seeds().for_each(|seed| run_new(seed, 1));
    let list = if args.renew { ExpectedFailures::of(&findings) } else { listed };
    if args.renew {
        fs::write(&args.list, list.to_string()).map_err(|error| in_list(error.to_string()))?;
        print!("{list}");
    }

    let (mut codes, mut counts) = (Vec::new(), BTreeMap::new());
    for (seed, findings) in &findings {
        for finding in list.unexpected(*seed, findings) {
            print_finding(*seed, Some(Mix::F29), finding);
            codes.push(finding.invariant.exit_code());
        }
        for name in list.missing(*seed, findings) {
            println!("OUTDATED seed {seed:x} no longer has {name}: run `expected --renew`, and check \"Open bugs\"");
            codes.push(OUTDATED);
        }
        findings.iter().for_each(|finding| *counts.entry(finding.invariant.words()).or_insert(0) += 1);
    }
    let failed = findings.values().filter(|findings| !findings.is_empty()).count();
    println!("{} seeds of mix F29, {failed} failed; {} differences from the list", findings.len(), codes.len());
    counts.iter().for_each(|(name, count)| println!("  {name}: {count} times"));
    Ok(codes.into_iter().min().unwrap_or(0))
}
