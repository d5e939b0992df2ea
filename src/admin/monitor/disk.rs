//! The faults of a node's store in `meshwork status` and `meshwork check`, each with the fix for its cause.

use super::findings::Severity;
use crate::members::MemberReport;
use meshwork_client::NodeStatus;

/// A fault, and its fix.
pub(super) struct Problem {
    pub(super) severity: Severity,
    pub(super) what: String,
    pub(super) fix: String,
}

/// Splits a trouble of `DiskStatus` into the problem and its fix.
pub(super) fn split_fix(trouble: &str) -> (&str, &str) {
    trouble.rsplit_once("; ").filter(|(_, fix)| !fix.is_empty()).unwrap_or((trouble, "see the node's log"))
}

/// The faults of a node's store.
pub(super) fn problems(status: &NodeStatus) -> Vec<Problem> {
    let Some(disk) = &status.disk else { return Vec::new() };
    let (name, stats) = (&status.name, &status.stats);
    let is_alone = status.members.iter().filter(|member| member.role == "member").count() == 1;
    let severity = if is_alone { Severity::Critical } else { Severity::Warning };
    let mut found = Vec::new();
    let mut add = |severity, what, fix: &str| found.push(Problem { severity, what, fix: fix.to_owned() });
    if let Some((what, fix)) = disk.read_trouble.as_deref().map(split_fix) {
        add(severity, format!("on {name}, {what}"), fix);
    }
    if let Some((what, fix)) = disk.trouble.as_deref().map(split_fix) {
        add(Severity::Warning, format!("{name} does not store writes: {what}"), fix);
    }
    if stats.keys_lost > 0 {
        let what = format!("{name} has damaged values that no other owner has supplied ({} so far)", stats.keys_lost);
        let up = if is_alone { "" } else { "bring all owners up, then " };
        add(severity, what, &format!("{up}write or delete the keys whose reads fail"));
    }
    if stats.partitions_lost > 0 {
        let what = format!(
            "{name} has lost records of {} partitions with a damaged store, so reads of missing keys there need other owners",
            stats.partitions_lost
        );
        let wait = if is_alone { "" } else { "wait for the other owners to fill it; if none can, " };
        let accept = "accept the loss: delete store.lost in node.data_dir, restart the node, and restore a backup";
        add(severity, what, &format!("{wait}{accept}"));
    } else if is_alone && disk.set_aside > 0 {
        let what = format!("{name} has set its store aside, and no other node has its entries");
        add(Severity::Warning, what, "restore a backup; the next restart of the node ends this warning");
    }
    found
}

/// The lines of `meshwork status` about the stores of all members.
#[must_use]
pub fn lines(reports: &[MemberReport]) -> Vec<String> {
    let answers = reports.iter().filter_map(|report| report.reported.as_ref().ok());
    answers.flat_map(problems).map(|Problem { what, fix, .. }| format!("{what}; {fix}")).collect()
}
