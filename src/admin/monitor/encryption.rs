//! The state of encryption at rest on each member, for `meshwork status` and `meshwork check`.

use super::disk::split_fix;
use crate::members::MemberReport;
use meshwork_client::NodeStatus;
use serde::Serialize;
use serde_json::{Value, json};

const DELETE_OLD_COPIES: &str = "delete store.damaged-* or store.encrypting in node.data_dir, and the files shard-*.ring that no open tier uses; \
     restore or save the files in its folder refused, and then delete them too";

/// The field `encryption` of a member in `meshwork status -o json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Encryption {
    /// The id of the first key of the node's key file.
    pub active_key: String,
    /// The number of the file's other keys.
    pub old_keys: u64,
    /// How many of those the node's files still need.
    pub old_keys_used: u64,
    /// Whether the store, or an unused store or file of the tier, may hold plain text.
    pub has_plain_text: bool,
    /// The same for people, with any problem and its fix.
    pub summary: String,
}

impl Encryption {
    /// Reads a node's own status; `None`: the node has no keys.
    #[must_use]
    pub fn of(status: &NodeStatus) -> Option<Self> {
        let stats = &status.stats;
        let (old_keys, old_keys_used) = (stats.encryption_keys.checked_sub(1)?, stats.encryption_old_keys_used);
        let active_key = format!("{:08x}", stats.encryption_active_key);
        let mut parts = vec![format!("key {active_key}")];
        match (old_keys, old_keys_used) {
            (0, _) => {}
            (1, 0) => parts.push("the old key is unused".to_owned()),
            (1, _) => parts.push("the old key is still in use".to_owned()),
            (_, 0) => parts.push(format!("all {old_keys} old keys are unused")),
            (_, _) => parts.push(format!("old keys still in use: {old_keys_used} of {old_keys}")),
        }
        if stats.encryption_old_keys_of_copies > 0 {
            parts.push(format!("an old key opens an old store or file of the tier: {DELETE_OLD_COPIES}"));
        }
        if stats.encryption_rewriting > 0 {
            parts.push(format!("encrypting the store, {} % done", stats.encryption_rewritten_percent));
        }
        parts.extend(problems(status).map(|(what, fix)| format!("{what}: {fix}")));
        let rewrite_fails = stats.encryption_failing.saturating_sub(stats.encryption_rewrap_failing);
        let has_plain_text = stats.encryption_rewriting > 0 || rewrite_fails > 0 || stats.encryption_plain_copies > 0;
        Some(Self { active_key, old_keys, old_keys_used, has_plain_text, summary: parts.join("; ") })
    }
}

/// The problems that need an operator, each with its fix.
pub(super) fn problems(status: &NodeStatus) -> impl Iterator<Item = (&str, &str)> {
    let stats = &status.stats;
    let trouble = status.disk.as_ref().and_then(|disk| disk.encryption_trouble.as_deref());
    let all = [
        (stats.encryption_keys_broken, ("the last reload rejected the key file", "see the log, and correct the file")),
        (
            stats.encryption_failing,
            trouble.map_or(("the store cannot be encrypted", "see the log for the reason"), split_fix),
        ),
        (
            stats.encryption_plain_copies,
            ("an old store holds plain text, or an old file of the tier", DELETE_OLD_COPIES),
        ),
    ];
    all.into_iter().filter(|(gauge, _)| *gauge > 0).map(|(_, problem)| problem)
}

fn of_report(report: &MemberReport) -> Option<Encryption> {
    Encryption::of(report.reported.as_ref().ok()?)
}

/// Adds `encryption` to each member in the JSON `object` of `status`; null if it has no keys, or did not answer.
pub fn add_to(object: &mut Value, status: &NodeStatus, reports: &[MemberReport]) {
    for (fields, member) in object["members"].as_array_mut().into_iter().flatten().zip(&status.members) {
        let report = reports.iter().find(|report| report.observed.node == member.node);
        fields["encryption"] = json!(report.and_then(of_report));
    }
}

/// One line for each state that members are in, with their names. It is empty if no member has keys.
#[must_use]
pub fn lines(status: &NodeStatus, reports: &[MemberReport]) -> Vec<String> {
    if reports.iter().all(|report| of_report(report).is_none()) {
        return Vec::new();
    }
    let mut states: Vec<(String, Vec<&str>)> = Vec::new();
    for member in status.members.iter().filter(|member| member.role != "removed") {
        let report = reports.iter().find(|report| report.observed.node == member.node);
        let state = match report.and_then(|report| report.reported.as_ref().ok()) {
            Some(own) => Encryption::of(own).map_or_else(|| "off".to_owned(), |encryption| encryption.summary),
            None => "no answer, so it may still need an old key".to_owned(),
        };
        match states.iter_mut().find(|(known, _)| *known == state) {
            Some((_, names)) => names.push(&member.name),
            None => states.push((state, vec![&member.name])),
        }
    }
    match &states[..] {
        [(state, _)] => vec![format!("all nodes: {state}")],
        _ => states.iter().map(|(state, names)| format!("{}: {state}", names.join(", "))).collect(),
    }
}
