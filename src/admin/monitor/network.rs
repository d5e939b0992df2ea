//! Round-trip times and clock offsets between all pairs of nodes, as each node measures them.

use crate::monitor::findings::MeshStatus;
use meshwork_client::{NodeId, NodeStatus};
use schemars::JsonSchema;
use serde::Serialize;

/// Matrices of measurements. A row is the measuring node and a column is its peer, both in the order of `nodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Network {
    /// The version of this object's schema: 1.
    #[schemars(extend("const" = 1))]
    pub schema_version: u32,
    /// Names of the members.
    pub nodes: Vec<String>,
    /// Round-trip times, microseconds. In both matrices, `None` means not measured or no answer.
    pub round_trip_us: Vec<Vec<Option<u64>>>,
    /// The clock of the row's machine minus that of the column's, milliseconds.
    pub clock_offset_ms: Vec<Vec<Option<i64>>>,
}

/// Builds one matrix.
fn rows<T>(
    reported: &[Option<&NodeStatus>],
    of: &[NodeId],
    cell: fn(&NodeStatus, NodeId) -> Option<T>,
) -> Vec<Vec<Option<T>>> {
    let row = |status: Option<&NodeStatus>| of.iter().map(|node| cell(status?, *node)).collect();
    reported.iter().copied().map(row).collect()
}

/// The network of the members.
#[must_use]
pub fn of(mesh_status: &MeshStatus) -> Network {
    let mut members: Vec<_> = mesh_status.asked.iter().filter(|asked| asked.observed.role == "member").collect();
    members.sort_by(|a, b| a.observed.name.cmp(&b.observed.name));
    let nodes: Vec<NodeId> = members.iter().map(|asked| asked.observed.node).collect();
    let reported: Vec<Option<&NodeStatus>> = members.iter().map(|asked| asked.reported.as_ref().ok()).collect();
    Network {
        schema_version: 1,
        nodes: members.iter().map(|asked| asked.observed.name.clone()).collect(),
        round_trip_us: rows(&reported, &nodes, |status, other| {
            Some(status.round_trips.iter().find(|trip| trip.node == other)?.took_us)
        }),
        clock_offset_ms: rows(&reported, &nodes, |status, other| {
            status.members.iter().find(|member| member.node == other)?.clock_offset_ms
        }),
    }
}
