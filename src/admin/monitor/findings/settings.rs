//! Finds the settings in which nodes differ, although clients may reach any of them.

use super::{Finding, MeshStatus};
use meshwork_core::stats::ShardStats;
use std::collections::BTreeMap;

/// A setting, its digest, and the advice. A node without the setting reports 0.
type Setting = (&'static str, fn(&ShardStats) -> u64, &'static str);

const COPY_TOKENS: &str =
    "copy the right file to all nodes, or run `meshwork token revoke`; until then a revoked token works at some";
const SETTINGS: [Setting; 3] = [
    ("the tokens of resp.tokens", |stats| stats.resp_tokens_digest, COPY_TOKENS),
    ("the tokens of http.tokens", |stats| stats.http_tokens_digest, COPY_TOKENS),
    (
        "resp.databases",
        |stats| stats.resp_databases_digest,
        "run `meshwork database set`, or give all nodes the same list and restart them; until then a client's keys \
         depend on its node",
    ),
];

/// A gauge that is above 0 if a node's files contradict the mesh settings, the fault, and the advice.
const CONFLICTS: [Setting; 2] = [
    (
        "resp.databases names another namespace than the mesh, whose map is used",
        |stats| stats.resp_databases_overridden,
        "correct resp.databases, or run `meshwork database unset`; `meshwork database list` shows the map",
    ),
    (
        "the certificate lacks a host name of the mesh, so TLS clients refuse it",
        |stats| stats.certificate_lacks_hosts,
        "start the first node of `init`, or issue certificates with the names of `meshwork host list`",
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
    let conflicts = |(fault, gauge, fix): Setting| {
        let nodes = mesh_status.reported().filter(|status| gauge(&status.stats) > 0);
        let nodes = Vec::from_iter(nodes.map(|status| status.name.as_str()));
        (!nodes.is_empty())
            .then(|| Finding::warning(format!("on {}, {fault}", nodes.join(", ")), fix.to_owned()).at(nodes))
    };
    SETTINGS.into_iter().filter_map(differs).chain(CONFLICTS.into_iter().filter_map(conflicts)).collect()
}
