//! One node's own copy of a key: the answer to `Op::Inspect`, which `meshwork explain` asks of every owner.
//!
//! The request is rare, so the answer is a serde struct with named fields, in the value of an ordinary reply. It
//! describes only this shard's current copy.

use crate::{id::NodeId, ring::LayoutName, value::Version};
use serde::{Deserialize, Serialize};

/// Follows an encoded [`Inspection`] whose value is only on the disk.
pub const COLD_SUFFIX: &[u8] = b"cold";

/// A shard's copy of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReplicaCopy {
    /// A value.
    Value,
    /// An expired value; the next sweep drops it.
    Ended,
    /// A tombstone.
    Tombstone,
    /// A ghost: the entry was evicted, and its version is remembered.
    Ghost,
    /// Nothing.
    Absent,
}

/// Whether the replica votes in a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReplicaStanding {
    /// It votes.
    Ready,
    /// It is syncing: it accepts writes, but its votes are restricted until it has resynced with other owners.
    Warming,
    /// The node is no owner.
    NoOwner,
}

/// A hint kept here for an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldHint {
    /// Its target.
    pub target: NodeId,
    /// The version of the hinted write.
    pub version: Version,
}

/// One node's report on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The answering node.
    pub node: NodeId,
    /// Its layout; `None`: it has none.
    pub layout: Option<LayoutName>,
    /// The state of its replica.
    pub standing: ReplicaStanding,
    /// Its copy.
    pub held: ReplicaCopy,
    /// The version of its copy; `None`: there is none.
    pub version: Option<Version>,
    /// The size of the value in bytes.
    pub value_bytes: u64,
    /// The expiry in milliseconds since 1970; `None` without one.
    pub expires_at: Option<u64>,
    /// The node may have forgotten versions up to this one, in this namespace and partition; zero if it forgot none.
    pub forgotten: Version,
    /// Its hints of this key for other nodes.
    pub hints: Vec<HeldHint>,
    /// The partition has priority in anti-entropy, because an owner may have missed a write.
    pub urgent: bool,
}

impl Inspection {
    /// The answer of a node that has no layout, and nothing of the key.
    #[doc(hidden)]
    pub fn absent(node: NodeId) -> Self {
        let (layout, version, value_bytes, expires_at, hints, urgent) = Default::default();
        let (standing, held, forgotten) = (ReplicaStanding::NoOwner, ReplicaCopy::Absent, Version::ZERO);
        Self { node, layout, standing, held, version, value_bytes, expires_at, forgotten, hints, urgent }
    }

    /// As bytes of a reply's value.
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("an inspection has no type that MessagePack lacks")
    }

    /// From a reply's value.
    ///
    /// # Errors
    /// These bytes are no inspection: the node is of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }
}
