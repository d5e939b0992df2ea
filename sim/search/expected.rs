//! The expected failures of mix F29: seeds on which the product is known to break S43, each with its anomalies.
//!
//! A fixed or listed seed must have exactly the anomalies of its line, and none if it has no line. Any other seed may
//! have only anomalies that the list names, and without a fault only those that it names for a seed without one. So an
//! empty list permits nothing.

use crate::checkers::{Finding, Invariant, linearizability::Anomaly};
use crate::scenario::{Mix, Plan, defaults::NodeFault, parse_seed};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
};

/// The seeds that each run of CI has.
pub const FIXED_SEEDS: Range<u64> = 0x5eed..0x5eed + 16;

const HEADER: &str = "\
# Seeds of mix F29 that fail because of open bugs: the seed, its fault, and its anomalies. See sim/README.md.
# After a change of behaviour: cargo run --release -p meshwork-sim -- expected --renew
";

/// The names of the anomalies, by seed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpectedFailures(BTreeMap<u64, BTreeSet<String>>);

fn fault_of(seed: u64) -> NodeFault {
    NodeFault::of(&Plan::of_seed(seed, Some(Mix::F29)))
}

/// The name of a finding that the list may have. Other invariants, and a search that gave up, always fail.
fn name_of(finding: &Finding) -> Option<&'static str> {
    match finding.invariant {
        Invariant::S43(anomaly) if anomaly != Anomaly::Undecided => anomaly.words().strip_prefix("S43 "),
        _ => None,
    }
}

impl ExpectedFailures {
    /// Parses the list.
    ///
    /// # Errors
    /// A line lacks its seed or its anomalies, or names another fault than the seed has.
    pub fn parse(text: &str) -> Result<Self, String> {
        let entry = |line: &str| match &line.split_whitespace().collect::<Vec<_>>()[..] {
            [seed, fault, names @ ..] if !names.is_empty() && fault_of(parse_seed(seed)?).name() == *fault => {
                Ok((parse_seed(seed)?, names.iter().map(|name| (*name).to_owned()).collect()))
            }
            _ => Err(format!("{line:?} is not a seed, its fault and its anomalies: run `expected --renew`")),
        };
        text.lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(entry)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// The list for these findings: each fixed seed that fails, and the first seed of each anomaly, with and
    /// without a fault.
    pub fn of(findings: &BTreeMap<u64, Vec<Finding>>) -> Self {
        let (mut list, mut known) = (BTreeMap::new(), BTreeSet::new());
        for (seed, findings) in findings {
            let names: BTreeSet<String> = findings.iter().filter_map(name_of).map(str::to_owned).collect();
            let (is_healthy, before) = (fault_of(*seed) == NodeFault::None, known.len());
            known.extend(names.iter().map(|name| (is_healthy, name.clone())));
            if known.len() > before || FIXED_SEEDS.contains(seed) && !names.is_empty() {
                list.insert(*seed, names);
            }
        }
        Self(list)
    }

    /// The listed seeds.
    pub fn seeds(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// The findings of a seed that are not expected.
    pub fn unexpected<'a>(&self, seed: u64, findings: &'a [Finding]) -> Vec<&'a Finding> {
        let is_exact = FIXED_SEEDS.contains(&seed) || self.0.contains_key(&seed);
        let is_healthy = fault_of(seed) == NodeFault::None;
        let applies = |listed: u64| match is_exact {
            true => listed == seed,
            false => !is_healthy || fault_of(listed) == NodeFault::None,
        };
        let is_listed = |name| self.0.iter().any(|(listed, names)| names.contains(name) && applies(*listed));
        findings.iter().filter(|finding| !name_of(finding).is_some_and(is_listed)).collect()
    }

    /// The anomalies that the list has for a seed, and that its findings lack.
    pub fn missing(&self, seed: u64, findings: &[Finding]) -> Vec<&str> {
        let names = self.0.get(&seed).into_iter().flatten().map(String::as_str);
        names.filter(|name| findings.iter().all(|finding| name_of(finding) != Some(name))).collect()
    }
}

impl fmt::Display for ExpectedFailures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HEADER)?;
        self.0.iter().try_for_each(|(seed, names)| {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            writeln!(f, "{seed:x} {:7} {}", fault_of(*seed).name(), names.join(" "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Anomaly::{DoublePop, TornMset, Undecided};

    fn findings(anomalies: &[Anomaly]) -> Vec<Finding> {
        let finding = |it: &Anomaly| Finding { invariant: Invariant::S43(*it), t: 0, what: String::new(), ops: vec![] };
        anomalies.iter().map(finding).collect()
    }

    fn seed_with(fault: NodeFault, mut seeds: Range<u64>) -> u64 {
        seeds.find(|seed| fault_of(*seed) == fault).unwrap()
    }

    #[test]
    fn a_fixed_seed_must_fail_exactly_as_listed() {
        let (seed, other) = (FIXED_SEEDS.start, FIXED_SEEDS.start + 1);
        let list = ExpectedFailures::of(&[(seed, findings(&[TornMset]))].into());
        assert_eq!(ExpectedFailures::parse(&list.to_string()).as_ref(), Ok(&list));
        let complaints = |seed, anomalies: &[Anomaly]| {
            (list.unexpected(seed, &findings(anomalies)).len(), list.missing(seed, &findings(anomalies)).len())
        };
        assert_eq!(complaints(seed, &[TornMset, TornMset]), (0, 0));
        assert_eq!(complaints(seed, &[]), (0, 1));
        assert_eq!(complaints(seed, &[TornMset, DoublePop]), (1, 0));
        assert_eq!(complaints(other, &[TornMset]), (1, 0));
    }

    #[test]
    fn a_fresh_seed_may_have_only_listed_anomalies() {
        let paused = seed_with(NodeFault::Pause, FIXED_SEEDS);
        let list = ExpectedFailures::of(&[(paused, findings(&[DoublePop, Undecided]))].into());
        let passes = |fault, anomaly| list.unexpected(seed_with(fault, 0..200), &findings(&[anomaly])).is_empty();
        assert!(passes(NodeFault::Crash, DoublePop));
        assert!(!passes(NodeFault::None, DoublePop));
        assert!(!passes(NodeFault::Crash, TornMset));
        assert!(!passes(NodeFault::Pause, Undecided));
    }
}
