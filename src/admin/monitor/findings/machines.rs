//! The rules for pods that can hold two copies of a key on one machine or in one zone.
//!
//! Only a node that has `MESHWORK_MACHINE` reports its machine, as in Kubernetes. These rules skip all other nodes.

use super::{Finding, MeshStatus};
use meshwork_client::MemberStatus;
use meshwork_core::namespace::Namespace;
use std::collections::{BTreeMap, BTreeSet};

/// Applies the rules for the most copies that a namespace has.
pub(in crate::monitor) fn all(mesh_status: &MeshStatus, namespaces: &[Namespace]) -> Vec<Finding> {
    let copies = namespaces.iter().map(|namespace| usize::from(namespace.n)).max().unwrap_or(0);
    if copies < 2 {
        return Vec::new();
    }
    let owners: Vec<_> = mesh_status.asked.iter().filter(|asked| asked.observed.partitions > 0).collect();
    let zones: BTreeSet<&str> = owners.iter().map(|asked| asked.observed.zone.as_str()).collect();
    let mut machines: BTreeMap<u64, Vec<&MemberStatus>> = BTreeMap::new();
    for asked in &owners {
        if let Some(status) = asked.reported.as_ref().ok().filter(|status| status.stats.machine_digest > 0) {
            machines.entry(status.stats.machine_digest).or_default().push(&asked.observed);
        }
    }
    // With enough zones, two members of one zone never own the same key.
    let shares_keys = |members: &&Vec<&MemberStatus>| {
        members.len() > 1 && (zones.len() < copies || members.iter().any(|it| it.zone != members[0].zone))
    };
    let mut found: Vec<Finding> = machines.values().filter(shares_keys).map(|members| shared(members)).collect();
    // With no more members than copies, each member has every key, whatever its zone.
    if owners.len() > copies {
        found.extend(without_zone(machines.values().flatten().copied()));
    }
    found
}

fn shared(members: &[&MemberStatus]) -> Finding {
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let what = format!("{} run on one machine, so its loss takes several copies of a key", names.join(", "));
    let fix = "move these pods to separate machines, and add machines if there are too few".to_owned();
    Finding { rule: "machines", ..Finding::warning(what, fix).at(names) }
}

fn without_zone<'a>(members: impl Iterator<Item = &'a MemberStatus>) -> Option<Finding> {
    let mut names: Vec<&str> = members.filter(|it| it.zone == "unknown").map(|it| it.name.as_str()).collect();
    names.sort_unstable();
    let what = format!("the zones of {} are unknown, so one zone may hold several copies of a key", names.join(", "));
    let fix = format!("name the zone or rack of each, as in `meshwork plan zone {} ZONE`", names.first()?);
    Some(Finding { rule: "machines", ..Finding::warning(what, fix).at(names) })
}
