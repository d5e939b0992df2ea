//! Finds the settings in which nodes differ, although clients may reach any of them.

use super::{Finding, MeshStatus};
use meshwork_core::stats::ShardStats;
use std::collections::BTreeMap;

/// A setting, its digest, and the advice. A node without the setting reports 0, and so does an older one.
type Setting = (&'static str, fn(&ShardStats) -> u64, &'static str);

const COPY_TOKENS: &str = "copy the right file to all nodes; until then a revoked token works at some";
const SETTINGS: [Setting; 3] = [
    ("the tokens of resp.tokens", |stats| stats.resp_tokens_digest, COPY_TOKENS),
    ("the tokens of http.tokens", |stats| stats.http_tokens_digest, COPY_TOKENS),
    (
        "resp.databases",
        |stats| stats.resp_databases_digest,
        "give all nodes the same list, and restart them; until then a client's keys depend on its node",
    ),
];

pub(super) fn differences(mesh_status: &MeshStatus) -> Vec<Finding> {
    let differs = |(setting, digest_of, fix): Setting| {
        let mut groups = BTreeMap::<u64, Vec<&str>>::new();
        for status in mesh_status.reported().filter(|status| digest_of(&status.stats) != 0) {
            groups.entry(digest_of(&status.stats)).or_default().push(&status.name);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by(|one, other| other.len().cmp(&one.len()).then(one.cmp(other)));
        let (most, others) = groups.split_first().filter(|(_, others)| !others.is_empty())?;
        let others = others.concat();
        let what = format!("{} and {} differ in {setting}", others.join(", "), most[0]);
        Some(Finding::warning(what, fix.to_owned()).at(others))
    };
    SETTINGS.into_iter().filter_map(differs).collect()
}
