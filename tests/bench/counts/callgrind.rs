//! Runs this program under callgrind, and reads the instructions of each function.

use std::{collections::BTreeMap, io, process::Command};

/// The functions that ran within `mesh::measured`, the largest first. `variable` is set for the new process.
pub(crate) fn profile(load: &str, shape: &str, variable: &str) -> io::Result<Vec<(String, u64)>> {
    let path = format!("{}/callgrind-{load}-{shape}.out", env!("CARGO_TARGET_TMPDIR"));
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--compress-strings=no", "--toggle-collect=*mesh::measured*"])
        .arg(format!("--callgrind-out-file={path}"))
        .arg(std::env::current_exe()?)
        .args([load, shape])
        .env(variable, "1")
        .status()?;
    let functions = if status.success() { own_costs(&std::fs::read_to_string(path)?) } else { Vec::new() };
    if functions.is_empty() {
        Err(io::Error::other(format!("callgrind counted nothing ({status})")))
    } else {
        Ok(functions)
    }
}

/// A line of costs follows the `fn=` of its function. Directly after `calls=` it is the cost of the called function.
fn own_costs(profile: &str) -> Vec<(String, u64)> {
    let (mut costs, mut function, mut lines) = (BTreeMap::<&str, u64>::new(), "", profile.lines());
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("fn=") {
            function = name;
        } else if line.starts_with("calls=") {
            lines.next();
        } else if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) {
            *costs.entry(function).or_default() += line.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
        }
    }
    let mut costs: Vec<_> = costs.into_iter().map(|(name, cost)| (name.to_owned(), cost)).collect();
    costs.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
    costs
}
