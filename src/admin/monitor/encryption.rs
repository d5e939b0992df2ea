//! The state of encryption at rest on each member, for `meshwork status` and `meshwork check`.

use crate::members::MemberReport;
use meshwork_client::NodeStatus;
use meshwork_core::stats::ShardStats;
use serde::Serialize;
use serde_json::{Value, json};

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
    /// Whether the store, or a copy of it in the data directory, may hold plain text.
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
        if stats.encryption_rewriting > 0 {
            parts.push(format!("encrypting the store, {} % done", stats.encryption_rewritten_percent));
        }
        parts.extend(problems(stats).map(|(what, fix)| format!("{what}: {fix}")));
        let plain = [stats.encryption_awaits_finalize, stats.encryption_rewriting, stats.encryption_failing];
        let has_plain_text = plain != [0; 3] || stats.encryption_plain_copies > 0;
        Some(Self { active_key, old_keys, old_keys_used, has_plain_text, summary: parts.join("; ") })
    }
}

/// The problems that need an operator, each with its fix.
pub(super) fn problems(stats: &ShardStats) -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = [
        (stats.encryption_keys_broken, "the last reload rejected the key file", "see the log, and correct the file"),
        (stats.encryption_awaits_finalize, "the store holds plain text", "run `meshwork upgrade finalize`"),
        (stats.encryption_failing, "the store cannot be encrypted", "see the log for the reason"),
        (
            stats.encryption_plain_copies,
            "an old store holds plain text",
            "delete store.damaged-* or store.encrypting in node.data_dir",
        ),
    ];
    all.into_iter().filter(|(gauge, ..)| *gauge > 0).map(|(_, what, fix)| (what, fix))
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
