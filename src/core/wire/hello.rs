//! The first frame on each side of a link: node, cluster and time (wire/README.md).
//!
//! The dialer sends `Hello`, and the other side answers `HelloReply`. Role and name come from the certificate, never
//! from here. Fields are encoded with their names, so a newer side may add some.

use crate::{
    features::FeatureNames,
    id::{ClusterId, KeyHasher, NamespaceId, NodeId},
    ring::Layout,
    time::Wall,
    value::Hlc,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// The protocol version. A link between different versions is refused with an error message.
pub const PROTOCOL: u16 = 1;
/// The reason for the refusal of a revoked certificate. The refused side matches this text, so it must not change.
pub const REVOKED: &str = "its certificate is revoked";

/// A node's description of itself. Membership also gossips it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHello {
    /// The node.
    pub node: NodeId,
    /// Its clock when its process started. The newest incarnation wins, and an older one is fenced.
    pub incarnation: Hlc,
    /// Its label.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Where its shard 0 listens; shard i at port + i.
    pub address: SocketAddr,
    /// How many shards it has.
    pub shards: u16,
    /// Its version and commit (`features::Build`). The defaults let a node name the step for 0.1.0, which has none.
    #[serde(default)]
    pub version: String,
    /// The features that it knows.
    #[serde(default)]
    pub features: FeatureNames,
}

/// The dialer's first frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// `PROTOCOL`.
    pub protocol: u16,
    /// The dialer's cluster.
    pub cluster: ClusterId,
    /// The dialer's clock.
    pub wall: Wall,
    /// The node that dials; `None`: a client.
    pub node: Option<NodeHello>,
    /// The dialer's shard; zero for a client.
    pub shard: u16,
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloReply {
    /// The link is accepted.
    Welcome(Box<Welcome>),
    /// The link is refused, and will be closed.
    Refused {
        /// The problem and the fix.
        reason: String,
    },
}

/// The response to an accepted `Hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// `PROTOCOL`.
    pub protocol: u16,
    /// The answering node.
    pub node: NodeHello,
    /// The shard that answers on this link.
    pub shard: u16,
    /// Its clock.
    pub wall: Wall,
    /// Longest value a frame may carry, bytes.
    pub value_max: u32,
    /// The layout and the members' addresses, for clients; `None` until there is a layout.
    pub routing: Option<Routing>,
}

/// The routing table of a client: the layout and the members' addresses. The client derives the ring from the layout,
/// as every node does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// The cluster, without its placement. Clients compare it with the id of their certificate.
    pub cluster: ClusterId,
    /// Whether the cluster has slot placement. A client that ignores this asks other nodes than the owners.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_slots: bool,
    /// The newest layout.
    pub layout: Layout,
    /// Its members: address of shard 0, number of shards, zone, and whether the answering node can reach it.
    pub members: BTreeMap<NodeId, NodeLocation>,
    /// The namespaces with leased reads. One owner answers those, so a client gains nothing by asking two.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leased: Vec<NamespaceId>,
    /// In these namespaces edits use the commit, so a client may give an edit an id and retry it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exact: Vec<NamespaceId>,
    /// The mesh's time when this was sent; `None` in a `Welcome`, which has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall: Option<Wall>,
}

impl Routing {
    /// Hashes keys as the nodes do.
    pub fn key_hasher(&self) -> KeyHasher {
        let Self { cluster, has_slots, layout, .. } = self;
        KeyHasher::new(if *has_slots { cluster.with_slot_placement(layout.partitions) } else { *cluster })
    }
}

/// Where a member is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLocation {
    /// Where its shard 0 listens.
    pub address: SocketAddr,
    /// How many shards it has.
    pub shards: u16,
    /// Its zone.
    pub zone: String,
    /// Whether it is up, and neither drained nor passed over. Clients ask such a node only if no other is available.
    pub up: bool,
}

impl Hello {
    /// The frame's bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("a Hello has no type that MessagePack lacks")
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// A human-readable message: the other side does not speak this protocol.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        rmp_serde::from_slice(bytes).map_err(|error| format!("the first frame is no Hello of meshwork: {error}"))
    }
}

impl HelloReply {
    /// The frame's bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("a HelloReply has no type that MessagePack lacks")
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// A human-readable message: the other side does not speak this protocol.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        rmp_serde::from_slice(bytes).map_err(|error| format!("the answer is no HelloReply of meshwork: {error}"))
    }
}
