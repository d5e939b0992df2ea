//! The messages by which control state travels as changes (control/README.md, "Replicated state").
//!
//! The state is a set of *items*, such as one node's role, and the members' stages. Each item has a 64-bit hash.

use super::Meta;
use crate::{
    id::NodeId,
    ring::{LayoutChanges, LayoutName, PackedStages},
    serde_bytes_vec,
    value::Hlc,
};
use serde::{Deserialize, Serialize};

/// Describes the sender's state. A receiver that has all its items merges the stages, and otherwise pulls.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The sum of the items' hashes.
    pub items: u64,
    /// The number of items.
    pub count: u32,
    /// The members' stages.
    pub stages: PackedStages,
    /// The life stamp of the receiver that the sender remembers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<Hlc>,
    /// A receiver with another state answers with its digest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks: bool,
}

/// Asks for the items that the sender lacks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatePull {
    /// The sender's `StateDigest::items`.
    pub base: u64,
    /// The sender's active layouts.
    pub layouts: Vec<LayoutName>,
    /// The sender's items.
    pub has: ItemSet,
}

/// The hashes of a node's items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ItemSet {
    /// An invertible Bloom lookup table of them (`control::state_sync::iblt`).
    Iblt(#[serde(with = "serde_bytes_vec")] Vec<u8>),
    /// The receiver sends all items but these.
    List(Vec<u64>),
}

/// The items that a state has beyond the state `base`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StateChanges {
    /// A `StateDigest::items`. Only a node that has merged that state may merge the changes.
    pub base: u64,
    /// The sender's whole state.
    pub digest: StateDigest,
    /// The items, without layouts. The mesh-wide numbers are always there.
    pub items: Meta,
    /// The layouts, if they differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layouts: Option<LayoutChanges>,
    /// The nodes that have a role and are in no active layout, if the mesh-wide numbers differ. A receiver that has
    /// forgotten fewer nodes drops its other such roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outsiders: Option<Vec<NodeId>>,
}
