//! The SSD tier in `meshwork status` and `meshwork check`: how many hits it answered, how full it is, and its faults.

use crate::{members::MemberReport, units};
use meshwork_core::{stats::ShardStats, tier::Shortfall};
use serde_json::{Value, json};

/// The faults of a node's tier, each with its fix.
pub(super) fn problems(stats: &ShardStats) -> impl Iterator<Item = (String, String)> + use<> {
    let closed = [
        (
            stats.tier_rings_without_space,
            "the tier is closed, because its disk has too little space",
            "free space there, or lower tier.size; the node tries again every minute",
        ),
        (
            stats.tier_rings_denied,
            "the tier is closed, because the node may not use its folder",
            "let the node's user write to tier.dir (its log has the reason); the node tries again every minute",
        ),
        (
            stats.tier_rings_failed.saturating_sub(stats.tier_rings_denied),
            "the tier is closed, because its disk fails",
            "check the disk and the node's log; the node tries again every minute",
        ),
        (
            stats.tier_rings_stalled,
            "the tier takes no values, because its disk does not answer",
            "check the disk and the system's log",
        ),
    ];
    let closed = closed.into_iter().filter(|(rings, ..)| *rings > 0).map(|(_, what, fix)| (what.into(), fix.into()));
    closed.chain(Shortfall::all(stats).map(|shortfall| (shortfall.what(), shortfall.fix())))
}

fn answers(reports: &[MemberReport]) -> impl Iterator<Item = (&str, &ShardStats)> {
    reports.iter().filter_map(|report| report.reported.as_ref().ok()).map(|status| (&*status.name, &status.stats))
}

/// The sum over all members; `None` if none has a tier.
fn sum(reports: &[MemberReport]) -> Option<ShardStats> {
    let mut sum = ShardStats::default();
    answers(reports).for_each(|(_, stats)| sum.add(stats));
    (sum.tier_size_bytes > 0).then_some(sum)
}

/// The hits from memory and from the tier. Owners count the latter, and coordinators count all hits.
fn hits(stats: &ShardStats) -> (u64, u64) {
    (stats.hits.saturating_sub(stats.tier_hits), stats.tier_hits.min(stats.hits))
}

fn percent(part: u64, all: u64) -> u128 {
    (u128::from(part) * 100 + u128::from(all / 2)) / u128::from(all.max(1))
}

/// The lines of `meshwork status`; none if no member has a tier.
#[must_use]
pub fn lines(reports: &[MemberReport]) -> Vec<String> {
    let Some(sum) = sum(reports) else { return Vec::new() };
    let in_store = match sum.tier_store_value_bytes {
        0 => String::new(),
        bytes => format!(", and {} of the store,", units::bytes(bytes)),
    };
    let mut lines = vec![format!(
        "{} of {}{in_store} in {} cold values; {} % of the write budget is left",
        units::bytes(sum.tier_value_bytes.saturating_sub(sum.tier_store_value_bytes)),
        units::bytes(sum.tier_size_bytes),
        sum.tier_entries,
        percent(sum.tier_budget_left_bytes, sum.tier_budget_bytes)
    )];
    let (reads, (memory, tier)) = (sum.hits + sum.misses, hits(&sum));
    if reads > 0 {
        let [all, memory, tier] = [sum.hits, memory, tier].map(|hits| percent(hits, reads));
        lines.push(format!("hits since the start {all} %: {memory} % memory, {tier} % tier"));
    }
    for (name, stats) in answers(reports) {
        lines.extend(problems(stats).map(|(what, fix)| format!("on {name}, {what}; {fix}")));
    }
    lines
}

/// The field `tier` of `meshwork status -o json`; null if no member has a tier.
#[must_use]
pub fn object(reports: &[MemberReport]) -> Value {
    let figures = |stats: &ShardStats| {
        let (memory_hits, tier_hits) = hits(stats);
        json!({
            "size_bytes": stats.tier_size_bytes, "value_bytes": stats.tier_value_bytes, "entries": stats.tier_entries,
            "memory_hits": memory_hits, "tier_hits": tier_hits, "misses": stats.misses,
            "budget_bytes": stats.tier_budget_bytes, "budget_left_bytes": stats.tier_budget_left_bytes,
            "store_value_bytes": stats.tier_store_value_bytes,
        })
    };
    let Some(mut object) = sum(reports).as_ref().map(figures) else { return Value::Null };
    let node = |(name, stats): (&str, &ShardStats)| {
        let mut node = figures(stats);
        node["name"] = name.into();
        node["problems"] = problems(stats).map(|(what, _)| what).collect();
        node
    };
    object["nodes"] = answers(reports).filter(|(_, stats)| stats.tier_size_bytes > 0).map(node).collect();
    object
}
