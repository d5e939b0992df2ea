//! Decides whether it is safe to stop the next node (context/README.md, "Ready and syncing copies").
//!
//! Every member is queried, because only a node knows which of its replicas are ready. Stopping one is safe when:
//!
//! - all members answer, agree on one layout, know no further member, and see each other alive;
//! - no replica is syncing, no hint waits for its owner, and no partition waits for repair;
//! - each member has compared its copies with all other owners since one of them may have missed a write.
//!
//! Every acknowledged write is then on all its owners, so the stopped node holds no unique data. Namespaces with few
//! replicas or large quorums cause only warnings, because waiting would not help them.
//!
//! The result describes one moment: the mesh may change before the node stops. `tests/e2e/cluster/histories.rs` checks
//! that a rolling restart guided by it loses no acknowledged write.

use crate::manage::namespaces;
use crate::monitor::findings::MeshStatus;
use crate::{Error, members, rpc};
use meshwork_client::{Mesh, NodeId, NodeStatus};
use meshwork_core::{namespace::Namespace, wire::control::MemberStatus};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The interval at which `--wait` polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The object of `check rollout -o json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Rollout {
    /// Whether one node may go down now.
    pub safe: bool,
    /// The reasons to wait, one line each.
    pub blocking: Vec<String>,
    /// The effects of stopping a node, one line each. They do not block.
    pub warnings: Vec<String>,
    /// Members of the layout.
    pub members: usize,
    /// The members with Redis connections, and how many each has. Stopping one of them can fail those clients' calls.
    pub redis_connections: BTreeMap<String, u64>,
}

/// Queries every member.
///
/// # Errors
/// No node answered.
pub async fn ask(mesh: &Mesh) -> Result<Rollout, Error> {
    let first = rpc::status(mesh).await?;
    let namespaces = namespaces::all(mesh).await?;
    let members = first.members.iter().filter(|member| member.role == "member").cloned().collect();
    let asked = members::ask(mesh, members).await;
    Ok(of(&MeshStatus { first, asked, now: std::time::SystemTime::now() }, &namespaces))
}

/// Evaluates the status of the members.
#[must_use]
pub fn of(mesh_status: &MeshStatus, namespaces: &[Namespace]) -> Rollout {
    let members = mesh_status.asked.iter().filter(|asked| asked.observed.role == "member");
    let reported = members.map(|asked| {
        let answer = asked.reported.as_ref().map_err(|unreachable| unreachable.why.clone());
        (asked.observed.name.clone(), answer.cloned())
    });
    judge(&mesh_status.first, &reported.collect::<Vec<_>>(), namespaces)
}

/// Evaluates each member's own status. `first` is the status of the node that listed the members.
fn judge(first: &NodeStatus, reported: &[(String, Result<NodeStatus, String>)], namespaces: &[Namespace]) -> Rollout {
    let mut blocking = Vec::new();
    if reported.is_empty() {
        blocking.push(format!("there is no layout yet: {}: {}", first.name, first.state));
    }
    for (name, answer) in reported {
        match answer {
            Ok(status) => blocks(first, status, &mut blocking),
            Err(why) => blocking.push(format!("{name} does not answer: {why}")),
        }
    }
    blocking.extend(unasked(first, reported));
    let warnings = namespaces.iter().filter_map(|namespace| cost(namespace, reported.len())).collect();
    let connections =
        reported.iter().filter_map(|(name, it)| Some((name.clone(), it.as_ref().ok()?.stats.resp_connections)));
    let redis_connections = connections.filter(|(_, count)| *count > 0).collect();
    Rollout { safe: blocking.is_empty(), blocking, warnings, members: reported.len(), redis_connections }
}

/// The reasons to wait for nodes that became members after `first` had listed them. The layout's name does not show
/// that, because it is the same during a layout change and after it.
fn unasked(first: &NodeStatus, reported: &[(String, Result<NodeStatus, String>)]) -> Vec<String> {
    let is_member = |node: &&MemberStatus| node.role == "member";
    let asked: BTreeSet<NodeId> = first.members.iter().filter(is_member).map(|member| member.node).collect();
    let answers = reported.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let seen = answers.flat_map(|status| &status.members).filter(is_member);
    let names: BTreeSet<&str> = seen.filter(|it| !asked.contains(&it.node)).map(|it| it.name.as_str()).collect();
    names.into_iter().map(|name| format!("{name} has just become a member, and was not asked")).collect()
}

/// Adds the reasons to wait that one member reports.
fn blocks(first: &NodeStatus, status: &NodeStatus, blocking: &mut Vec<String>) {
    let name = &status.name;
    // A drained node is not ready for clients, but its replicas still count for quorums.
    let drained = status.members.iter().any(|member| member.node == status.node && member.drained);
    if !(status.ready || drained) || status.fenced.is_some() {
        blocking.push(format!("{name} is not ready: {}", status.state));
    }
    if status.layout != first.layout || !status.layout_agreed {
        blocking.push(format!("{name} has not seen all members agree on the layout"));
    }
    if !status.transition.is_empty() {
        blocking.push(format!("{name} sees partitions move: {}", status.transition));
    }
    for other in status.members.iter().filter(|other| other.role == "member" && other.health != "alive") {
        blocking.push(format!("{name} sees {} {}", other.name, other.health));
    }
    // A node that has left owns nothing, and neither does a joining node that is down.
    let moves = |other: &&MemberStatus| match other.role.as_str() {
        "joining" => other.health != "down",
        "leaving" => other.partitions > 0,
        _ => false,
    };
    for other in status.members.iter().filter(moves) {
        blocking.push(format!("{name} sees {} {}", other.name, other.role));
    }
    let stats = &status.stats;
    for (count, what) in [
        (stats.partitions_warming, "copies that are still syncing"),
        (stats.hints, "hints to deliver to their owners"),
        (stats.partitions_urgent, "partitions that an owner may lack a write of"),
        (stats.comparisons_pending, "comparisons with other owners to finish"),
    ] {
        if count > 0 {
            blocking.push(format!("{name} has {count} {what}"));
        }
    }
}

/// The warning for a namespace that suffers while one node is down, if any.
fn cost(namespace: &Namespace, members: usize) -> Option<String> {
    if members == 0 {
        return None;
    }
    let copies = usize::from(namespace.n).min(members);
    let left = copies.saturating_sub(1);
    if left == 0 {
        return Some(format!(
            "{} keeps one copy of each key: stopping a node loses what it has in memory",
            namespace.name
        ));
    }
    let need = usize::from(namespace.w.max(namespace.r)).min(copies);
    (need > left).then(|| {
        format!(
            "{} asks for {need} votes of {copies}: strict requests for keys of the stopped node fail until it is back",
            namespace.name
        )
    })
}

impl Rollout {
    /// The first reason to wait, and how many there are.
    #[must_use]
    pub fn progress(&self) -> String {
        let first = self.blocking.first().cloned().unwrap_or_default();
        match self.blocking.len() {
            0 | 1 => first,
            2 => format!("{first} (and 1 more reason)"),
            count => format!("{first} (and {} more reasons)", count - 1),
        }
    }

    /// A one-line description.
    #[must_use]
    pub fn words(&self) -> String {
        if !self.safe {
            return self.blocking.join("; ");
        }
        let mut all = vec![format!("all {} members are in sync; it is safe to stop one", self.members)];
        if !self.redis_connections.is_empty() {
            let counts: Vec<_> =
                self.redis_connections.iter().map(|(name, count)| format!("{count} at {name}")).collect();
            all[0].push_str(" that has no Redis clients");
            all.push(format!(
                "stopping another can fail its clients' calls, so point them elsewhere first (Redis connections: {})",
                counts.join(", ")
            ));
        }
        [all, self.warnings.clone()].concat().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, with};
    use meshwork_core::{ring::LayoutName, wire::control::MemberStatus};

    fn member(node: u128, role: &str, health: &str) -> MemberStatus {
        with(testing::member("node", node), |it| (it.role, it.health) = (role.to_owned(), health.to_owned()))
    }

    fn judged(change: impl FnOnce(&mut NodeStatus)) -> Rollout {
        let mut reported: Vec<_> =
            (1..=3).map(|node| (format!("node-{node}"), Ok(testing::status("node", node)))).collect();
        change(reported[1].1.as_mut().unwrap());
        judge(&testing::status("node", 1), &reported, &[Namespace::new("default")])
    }

    #[test]
    fn a_whole_mesh_may_lose_a_node_and_each_thing_that_is_amiss_says_why_not() {
        assert!(judged(|_| {}).safe);
        type Change = fn(&mut NodeStatus);
        let amiss: [(Change, &str); 9] = [
            (|status| status.ready = false, "node-2 is not ready"),
            (|status| status.layout_agreed = false, "agree on the layout"),
            (|status| status.layout = Some(LayoutName { epoch: 2, hash: 7 }), "agree on the layout"),
            (|status| status.members[2].health = "suspect".to_owned(), "node-2 sees node-3 suspect"),
            (|status| status.members.push(member(4, "joining", "alive")), "node-4 joining"),
            (|status| status.stats.partitions_warming = 5, "5 copies"),
            (|status| status.transition = "2 of 9".to_owned(), "partitions move: 2 of 9"),
            (|status| status.stats.hints = 2, "2 hints"),
            (|status| status.stats.partitions_urgent = 1, "1 partitions"),
        ];
        for (change, words) in amiss {
            let rollout = judged(change);
            assert!(!rollout.safe && rollout.words().contains(words), "{words}: {rollout:?}");
        }
    }

    #[test]
    fn the_advice_names_the_members_with_redis_connections() {
        assert!(!judged(|_| {}).words().contains("Redis"));
        let rollout = judged(|status| status.stats.resp_connections = 4);
        assert!(rollout.safe && rollout.warnings.is_empty(), "the exit code stays 0");
        assert!(rollout.words().ends_with("(Redis connections: 4 at node-2)"), "{}", rollout.words());
    }

    #[test]
    fn a_node_that_has_left_blocks_nothing_and_one_that_is_leaving_does() {
        for health in ["alive", "down"] {
            let left = with(member(4, "leaving", health), |it| it.partitions = 0);
            assert!(judged(|status| status.members.push(left)).safe, "{health}");
        }
        assert!(judged(|status| status.members.push(member(4, "joining", "down"))).safe, "it will not join");
        assert!(!judged(|status| status.members.push(member(4, "leaving", "alive"))).safe);
    }

    /// A layout change ends between the two rounds of questions.
    #[test]
    fn a_node_that_became_a_member_after_the_list_was_made_blocks() {
        let mut first = testing::status("node", 1);
        first.members[2].role = "joining".to_owned();
        let reported: Vec<_> =
            (1..=2).map(|node| (format!("node-{node}"), Ok(testing::status("node", node)))).collect();
        let rollout = judge(&first, &reported, &[Namespace::new("default")]);
        assert!(!rollout.safe);
        assert_eq!(rollout.blocking, ["node-3 has just become a member, and was not asked"]);
    }

    #[test]
    fn a_member_that_does_not_answer_and_a_mesh_without_a_layout_block() {
        let reported =
            [("node-1".to_owned(), Ok(testing::status("node", 1))), ("node-2".to_owned(), Err("no route".to_owned()))];
        assert_eq!(judge(&testing::status("node", 1), &reported, &[]).blocking, ["node-2 does not answer: no route"]);
        assert!(!judge(&testing::status("node", 1), &[], &[]).safe);
    }

    #[test]
    fn what_an_absence_costs_is_warned_of_and_blocks_nothing() {
        let reported: Vec<_> =
            (1..=3).map(|node| (format!("node-{node}"), Ok(testing::status("node", node)))).collect();
        let (mut one, mut all) = (Namespace::new("one"), Namespace::new("all"));
        (one.n, one.r, one.w) = (1, 1, 1);
        all.w = 3;
        let rollout = judge(&testing::status("node", 1), &reported, &[one, all, Namespace::new("default")]);
        assert!(rollout.safe);
        assert_eq!(rollout.warnings.len(), 2, "{rollout:?}");
        assert!(
            rollout.warnings[0].starts_with("one keeps one copy") && rollout.warnings[1].starts_with("all asks for 3")
        );
    }
}
