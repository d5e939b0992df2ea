//! The memory, disk usage and uptime of each node, for `meshwork status`.
//!
//! Nodes that are down are not queried.

use crate::members::{self, MemberReport};
use meshwork_client::{MemberStatus, Mesh, NodeStatus};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The numbers that a member reports itself. They are merged into `members` of `meshwork status -o json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeStats {
    /// Whether it answered; `None`: it was not asked, because it is down.
    pub answers: Option<bool>,
    /// Memory used by its data and connections, bytes.
    pub memory_bytes: Option<u64>,
    /// Its memory limit, bytes.
    pub memory_limit_bytes: Option<u64>,
    /// Entries that it holds.
    pub entries: Option<u64>,
    /// Bytes of its store; `None`: it has no disk, or did not answer.
    pub disk_bytes: Option<u64>,
    /// The uptime of its process; `None` if it is down.
    pub uptime_seconds: Option<u64>,
    /// The state of its replicas, `ready` or `warming`; empty if unknown.
    #[serde(skip)]
    pub replica: String,
}

impl NodeStats {
    fn of(observed: &MemberStatus, asked: Option<&MemberReport>, now: SystemTime) -> Self {
        let reported = asked.and_then(|asked| asked.reported.as_ref().ok());
        let own = reported.and_then(|reported| reported.members.iter().find(|member| member.node == observed.node));
        Self {
            answers: asked.map(|asked| asked.reported.is_ok()),
            memory_bytes: reported.map(|reported| reported.stats.memory_bytes),
            memory_limit_bytes: reported.map(|reported| reported.stats.memory_limit_bytes),
            entries: reported.map(|reported| reported.stats.entries),
            disk_bytes: reported.and_then(|reported| Some(reported.disk.as_ref()?.disk_bytes)),
            uptime_seconds: uptime(own.unwrap_or(observed), now).map(|uptime| uptime.as_secs()),
            replica: own.map_or_else(|| observed.replica.clone(), |own| own.replica.clone()),
        }
    }
}

/// The uptime of a member's process; `None` if it is down or its start time is unknown.
#[must_use]
pub fn uptime(member: &MemberStatus, now: SystemTime) -> Option<Duration> {
    let started = Duration::from_millis(member.incarnation.wall().0);
    let runs = member.health != "down" && !started.is_zero();
    runs.then(|| now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(started))
}

/// The figures of all members of `status`, in their order.
pub async fn ask(mesh: &Mesh, status: &NodeStatus) -> Vec<NodeStats> {
    of_reports(status, &reports(mesh, status).await)
}

/// The own status of each member of `status` that is not down.
pub async fn reports(mesh: &Mesh, status: &NodeStatus) -> Vec<MemberReport> {
    let up = status.members.iter().filter(|member| member.health != "down").cloned().collect();
    members::ask(mesh, up).await
}

/// As [`ask`], from the result of [`reports`].
#[must_use]
pub fn of_reports(status: &NodeStatus, asked: &[MemberReport]) -> Vec<NodeStats> {
    let now = SystemTime::now();
    let figures = |member: &MemberStatus| {
        NodeStats::of(member, asked.iter().find(|asked| asked.observed.node == member.node), now)
    };
    status.members.iter().map(figures).collect()
}

/// The object of `meshwork status -o json`: a node's status, with the figures of all members.
#[must_use]
pub fn object(status: &NodeStatus, figures: &[NodeStats]) -> Value {
    let mut object = json!(status);
    for (member, figures) in object["members"].as_array_mut().into_iter().flatten().zip(figures) {
        let (Value::Object(member), Value::Object(more)) = (member, json!(figures)) else { continue };
        member.extend(more);
        member.insert("replica".to_owned(), figures.replica.clone().into());
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{time::Wall, value::Hlc};

    fn member(health: &str, started: u64) -> MemberStatus {
        crate::testing::with(crate::testing::member("mesh", 1), |member| {
            (member.health, member.incarnation) = (health.to_owned(), Hlc::at(Wall(started)));
        })
    }

    #[test]
    fn uptime_counts_from_the_start_of_the_process_and_a_dead_one_has_none() {
        let now = UNIX_EPOCH + Duration::from_secs(100);
        assert_eq!(uptime(&member("alive", 40_000), now), Some(Duration::from_secs(60)));
        assert_eq!(uptime(&member("alive", 101_000), now), Some(Duration::ZERO), "its clock is ahead");
        assert_eq!(uptime(&member("alive", 0), now), None, "not heard yet");
        assert_eq!(uptime(&member("down", 40_000), now), None);
    }
}
