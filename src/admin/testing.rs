//! The status of a healthy mesh, which tests then change.

use meshwork_client::{MemberStatus, NodeId, NodeStatus};
use meshwork_core::{ring::LayoutName, stats::ShardStats, wire::control::UpgradeStatus};
use serde_json::json;

/// The live member `PREFIX-NUMBER`.
pub(crate) fn member(prefix: &str, number: u128) -> MemberStatus {
    let fields = json!({
        "node": NodeId(number), "name": format!("{prefix}-{number}"), "zone": "a", "weight": 100,
        "address": format!("10.0.0.{number}:7400"), "shards": 1, "role": "member", "health": "alive", "replica": "ready",
        "partitions": 8, "incarnation": meshwork_client::Hlc(1), "drained": false, "version": "",
    });
    serde_json::from_value(fields).unwrap()
}

/// The status of that member, in a mesh of three.
pub(crate) fn status(prefix: &str, number: u128) -> NodeStatus {
    let members = [1, 2, 3].map(|number| member(prefix, number));
    let fields = json!({
        "schema_version": 1, "node": NodeId(number), "name": format!("{prefix}-{number}"), "cluster": "c", "state": "ready",
        "ready": true, "layout": LayoutName { epoch: 1, hash: 7 }, "layout_agreed": true, "transition": "",
        "partitions_at_risk": 0, "members": members, "stats": ShardStats::default(), "upgrade": UpgradeStatus::default(),
        "durations": {}, "hints_for": [], "namespaces": [], "round_trips": [],
    });
    serde_json::from_value(fields).unwrap()
}

/// `value` after `change`.
pub(crate) fn with<T>(mut value: T, change: impl FnOnce(&mut T)) -> T {
    change(&mut value);
    value
}
