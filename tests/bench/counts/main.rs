//! Counts what a replicated Redis command costs, from its bytes to those of its reply.
//! Unlike times, these counts repeat.
//!
//! ```text
//! cargo bench -p meshwork-gateway --bench counts               the table of all loads
//! cargo bench -p meshwork-gateway --bench counts -- SET-16     one load, with its largest functions
//! ```
//!
//! The instructions need `valgrind`: each load runs again under callgrind. Those of the core are all but the
//! gateway's own functions, and include the codec and the allocator.

mod allocator;
mod callgrind;
mod load;
mod mesh;

use load::Load;
use std::process::ExitCode;

/// Set in the process that runs under callgrind.
const MEASURED: &str = "MESHWORK_COUNTS_MEASURED";
const FUNCTIONS_SHOWN: usize = 10;

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if let Some(unknown) = names.iter().find(|name| Load::all().all(|load| load.name() != **name)) {
        let known: Vec<String> = Load::all().map(Load::name).collect();
        eprintln!("There is no load {unknown}. Name some of {}, or none for all.", known.join(", "));
        return ExitCode::from(2);
    }
    let loads = Load::all().filter(|load| names.is_empty() || names.contains(&load.name()));
    if std::env::var_os(MEASURED).is_some() {
        for load in loads {
            load.run();
        }
        return ExitCode::SUCCESS;
    }
    println!(
        "| load | instructions | of the core | allocations | frames | bytes | round trips |\n|---|--:|--:|--:|--:|--:|--:|"
    );
    for load in loads {
        let counts = load.run();
        let functions = match callgrind::profile(&load.name(), MEASURED) {
            Ok(functions) => functions,
            Err(error) => {
                eprintln!("Cannot count instructions: {error}. Install valgrind.");
                return ExitCode::FAILURE;
            }
        };
        let each = |count: u64| count as f64 / counts.requests as f64;
        println!(
            "| {} | {:.0} | {:.0} | {:.2} | {:.2} | {:.0} | {:.2} |",
            load.name(),
            each(functions.iter().map(|(_, instructions)| instructions).sum()),
            each(functions.iter().filter(|(name, _)| !name.contains("meshwork_gateway")).map(|(_, it)| it).sum()),
            each(counts.allocations),
            each(counts.frames),
            each(counts.bytes),
            each(counts.hops) / 2.0,
        );
        for (function, instructions) in functions.iter().take(if names.is_empty() { 0 } else { FUNCTIONS_SHOWN }) {
            println!("{:8.0}  {function}", each(*instructions));
        }
    }
    ExitCode::SUCCESS
}
