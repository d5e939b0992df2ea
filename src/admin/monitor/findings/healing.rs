//! The rules and notes for self-healing, and for the copies that a mesh can keep.

use super::{Finding, MeshStatus};
use crate::members::MemberReport;
use crate::units;
use meshwork_client::NodeStatus;
use meshwork_core::namespace::Namespace;
use std::collections::BTreeMap;

/// The start of the part of `NodeStatus::transition` that has the reason, a colon, and the fix.
const WAITS: &str = "self-healing waits";

/// Reports steps that are due, and not safe.
pub(super) fn waits(mesh_status: &MeshStatus) -> Vec<Finding> {
    let mut reasons: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for status in mesh_status.reported() {
        if let Some(reason) = status.transition.find(WAITS).and_then(|at| status.transition[at..].split_once(": ")) {
            reasons.entry(reason).or_default().push(&status.name);
        }
    }
    reasons
        .into_iter()
        .map(|((what, fix), nodes)| Finding::warning(what.to_owned(), fix.to_owned()).at(nodes))
        .collect()
}

/// What happens to a member that stays down, by the settings of this node.
pub(super) fn removal_words(status: &NodeStatus) -> Option<String> {
    match status.stats.remove_after_seconds {
        0 => {
            (status.stats.remove_after_unset > 0).then(|| "cluster.remove_after would let the mesh do that".to_owned())
        }
        _ if status.transition.contains(WAITS) => None,
        seconds => Some(format!("after {} the mesh checks whether it can do that safely", units::rough(seconds))),
    }
}

/// The note that offers `cluster.remove_after` to a mesh of several nodes.
pub(in crate::monitor) fn offer(mesh_status: &MeshStatus) -> Option<String> {
    let is_unset = mesh_status.asked.len() > 1 && mesh_status.reported().all(|it| it.stats.remove_after_unset > 0);
    is_unset.then(|| "a lost node stays a member until you remove it, or set cluster.remove_after".to_owned())
}

/// Reports a mesh with fewer members than copies. A mesh that has always had one node is meant that way.
pub(in crate::monitor) fn too_few_members(first: &NodeStatus, namespaces: &[Namespace]) -> Option<Finding> {
    let members = first.members.iter().filter(|member| member.partitions > 0).count();
    let namespace = namespaces.iter().max_by_key(|namespace| namespace.n)?;
    let is_single = members == 1 && first.layout?.epoch == 1;
    (members > 0 && members < usize::from(namespace.n) && !is_single).then(|| {
        let (name, n) = (&namespace.name, namespace.n);
        let is_short = |other: &&Namespace| other.name != *name && members < usize::from(other.n);
        let others: Vec<&str> = namespaces.iter().filter(is_short).map(|other| other.name.as_str()).collect();
        let others =
            if others.is_empty() { String::new() } else { format!("; also short of copies: {}", others.join(", ")) };
        let what = format!(
            "the namespace {name} has only {members} of its {n} copies, because there are no more members{others}"
        );
        Finding { rule: "copies", ..Finding::warning(what, format!("add nodes until the mesh has {n}")) }
    })
}

/// Reports the removed nodes that have returned, and keep values for an operator.
pub(in crate::monitor) fn refused_values(removed: &[MemberReport]) -> impl Iterator<Item = Finding> {
    let reported = removed.iter().filter_map(|asked| asked.reported.as_ref().ok());
    reported.filter(|status| status.stats.handback_refused > 0).map(|status| {
        let (name, values) = (status.name.as_str(), status.stats.handback_refused);
        let what = format!(
            "{name} has returned, and waits: {values} of its values may have been deleted since, but may be the only \
             copies of acknowledged writes, or cannot be set aside"
        );
        let fix = format!(
            "read the log of {name}: it says whether to make room on its disk, or to save its refused values and restart \
             it with an empty data_dir"
        );
        Finding { rule: "healing", ..Finding::warning(what, fix).at([name]) }
    })
}
