//! Read leases in `meshwork status`: the share of reads that they answered, why terms ended, and which namespaces would
//! gain from them.

use crate::members::MemberReport;
use meshwork_core::namespace::{Namespace, Reads};
use meshwork_core::stats::ShardStats;
use serde::Serialize;

/// Leases are suggested for a namespace with this many reads, if they are at least three of four requests.
const SUGGESTED_FROM_READS: u64 = 1_000_000;

/// The lease terms that have ended, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct TermsEnded {
    missed_vote: u64,
    repair: u64,
    change: u64,
    slow: u64,
}

/// The field `leases` of `meshwork status -o json`. Counts are sums over the members, since their starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Leases {
    /// The namespaces with leased reads.
    namespaces: Vec<String>,
    /// The namespaces that would gain from leases.
    suggested: Vec<String>,
    /// The reads of all namespaces.
    reads: u64,
    leased_reads: u64,
    leased_edits: u64,
    terms_ended: TermsEnded,
}

impl Leases {
    /// Sums the reports of the members.
    #[must_use]
    pub fn of(reports: &[MemberReport], namespaces: &[Namespace]) -> Self {
        let answers = || reports.iter().filter_map(|report| report.reported.as_ref().ok());
        let mut sum = ShardStats::default();
        answers().for_each(|status| sum.add(&status.stats));
        let would_gain = |namespace: &Namespace| {
            let figures = answers().flat_map(|status| status.namespaces.iter());
            let counts = figures.filter(|it| it.name == namespace.name).map(|it| (it.hits + it.misses, it.requests));
            let (reads, requests) = counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
            would_gain(namespace, reads, requests)
        };
        Self {
            namespaces: namespaces.iter().filter(|it| it.has_leased_reads()).map(|it| it.name.clone()).collect(),
            suggested: namespaces.iter().filter(|it| would_gain(it)).map(|it| it.name.clone()).collect(),
            reads: sum.hits + sum.misses,
            leased_reads: sum.leased_reads,
            leased_edits: sum.leased_edits,
            terms_ended: TermsEnded {
                missed_vote: sum.leases_missed_vote,
                repair: sum.leases_repaired,
                change: sum.leases_changed,
                slow: sum.leases_slow,
            },
        }
    }

    /// The lines of `meshwork status`; none if there is nothing to report or to suggest.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.namespaces.is_empty() {
            let percent = (u128::from(self.leased_reads) * 100 / u128::from(self.reads.max(1))).min(100);
            lines
                .push(format!("{percent} % of reads since the start were local; on in {}", self.namespaces.join(", ")));
        }
        let TermsEnded { missed_vote, repair, change, slow } = self.terms_ended;
        let reasons = [
            (missed_vote, "a missed vote"),
            (repair, "a hint or repair"),
            (change, "a change of layout or settings, or a flush"),
            (slow, "slow renewals"),
        ];
        let ended =
            reasons.iter().filter(|(terms, _)| *terms > 0).map(|(terms, reason)| format!("{terms} by {reason}"));
        let ended = ended.collect::<Vec<_>>();
        if !ended.is_empty() && !self.namespaces.is_empty() {
            lines.push(format!("ended early: {}", ended.join("; ")));
        }
        for name in &self.suggested {
            lines.push(format!(
                "{name} is mostly read; `meshwork namespace set {name} --reads leased` makes that faster"
            ));
        }
        lines
    }
}

fn would_gain(namespace: &Namespace, reads: u64, requests: u64) -> bool {
    let is_mostly_read = reads >= SUGGESTED_FROM_READS && reads >= requests / 4 * 3;
    is_mostly_read && namespace.reads == Reads::Quorum && namespace.lease_obstacle().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::namespace::Mode;

    #[test]
    fn leases_are_suggested_only_where_they_would_serve_many_reads() {
        let mut namespace = Namespace::new("pages");
        assert!(would_gain(&namespace, 3_000_000, 4_000_000));
        assert!(!would_gain(&namespace, 2_000_000, 4_000_000) && !would_gain(&namespace, 1_000, 1_000));
        assert!(!would_gain(&Namespace { reads: Reads::Leased, ..namespace.clone() }, 3_000_000, 3_000_000));
        namespace.mode = Mode::Strict;
        assert!(!would_gain(&namespace, 3_000_000, 3_000_000));
    }

    #[test]
    fn the_lines_name_the_share_and_only_the_reasons_that_occurred() {
        assert!(Leases::default().lines().is_empty());
        let terms_ended = TermsEnded { missed_vote: 2, slow: 1, ..TermsEnded::default() };
        let namespaces = vec!["default".to_owned()];
        let leases = Leases { namespaces, reads: 200, leased_reads: 195, terms_ended, ..Leases::default() };
        let expected = [
            "97 % of reads since the start were local; on in default",
            "ended early: 2 by a missed vote; 1 by slow renewals",
        ];
        assert_eq!(leases.lines(), expected);
    }
}
