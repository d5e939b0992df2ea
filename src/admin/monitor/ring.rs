//! The share of each member in the newest layout.

use crate::Error;
use meshwork_client::NodeStatus;
use meshwork_core::ring::LayoutName;
use schemars::JsonSchema;
use serde::Serialize;

/// The object of `ring show -o json` and of `/v1/ring`.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Ring {
    /// The version of this object's schema: 1.
    #[schemars(extend("const" = 1))]
    pub schema_version: u32,
    /// The newest layout.
    #[schemars(with = "crate::core_schemas::Layout")]
    pub layout: LayoutName,
    /// Whether every member acknowledged it.
    pub agreed: bool,
    /// The nodes that own partitions.
    pub members: Vec<Share>,
}

/// One member's share.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Share {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its weight.
    pub weight: u16,
    /// How many shards it has.
    pub shards: u16,
    /// Copies of partitions that it owns.
    pub partitions: u32,
    /// Its fraction of all partition replicas.
    pub share: f64,
}

/// The ring as a node sees it.
///
/// # Errors
/// There is no layout yet.
pub fn of(status: &NodeStatus) -> Result<Ring, Error> {
    let Some(layout) = status.layout else {
        let next = "start the missing nodes; `meshwork status` says how many the mesh waits for".to_owned();
        return Err(Error::NotFound { what: format!("there is no ring yet: {}", status.state), next });
    };
    let owners = || status.members.iter().filter(|member| member.partitions > 0);
    let all: u32 = owners().map(|member| member.partitions).sum();
    let members = owners().map(|member| Share {
        node: member.node.to_string(),
        name: member.name.clone(),
        zone: member.zone.clone(),
        weight: member.weight,
        shards: member.shards,
        partitions: member.partitions,
        share: f64::from(member.partitions) / f64::from(all.max(1)),
    });
    Ok(Ring { schema_version: 1, layout, agreed: status.layout_agreed, members: members.collect() })
}
