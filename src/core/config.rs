//! The settings of the core: for the cluster, for a node and for a shard. They are fixed while the process runs.

use crate::{
    features::FeatureSet,
    id::{ActorId, ClusterId, NodeId, ShardId},
    limits,
    namespace::{Ack, Eviction},
    value::Hlc,
};
use crate::{mesh_settings::MeshDefaults, namespace::Namespace};
use std::{net::SocketAddr, time::Duration};

/// The `bootstrap_expect` of a node that only joins an existing mesh. No mesh has this many nodes.
pub const NEVER_BOOTSTRAP: u16 = u16::MAX;

/// Settings that every node of a cluster must share; a joiner that differs is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The cluster's id.
    pub id: ClusterId,
    /// The cluster's display name.
    pub name: String,
    /// Number of partitions: a power of two, fixed at creation. More partitions spread the load more evenly, and cost
    /// 32 bytes each per namespace.
    pub partitions: u16,
    /// Copies of a key (N). No namespace has more.
    pub n: u8,
    /// The first layout is made when this many nodes are up. Set it above half of the initial nodes. Otherwise two
    /// halves that cannot reach each other both bootstrap.
    pub bootstrap_expect: u16,
    /// Whether a joining node may replace a down member of the same name. Nodes without a disk need this to return.
    pub replace_by_name: bool,
    /// Joins, weights and zones wait for `plan commit`. A node without this commits by itself: set it on all.
    pub manual_layout: bool,
}

/// The behaviour of a node while it reaches too few members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum WhenCutOff {
    /// It stays ready, and serves what it can.
    #[default]
    Serve,
    /// It is not ready while it reaches fewer than W members.
    Unready,
    /// As `Unready`. It also refuses all requests while it reaches no majority of the members.
    Fence,
}

/// A node's part in self-healing. A step needs the consent of most members, so all should have the same settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealingConfig {
    /// A new node replaces a member that has been down for this long. `None`: never.
    pub replace_after: Option<Duration>,
    /// A member that has been down for this long is removed. `None`: never.
    pub remove_after: Option<Duration>,
    /// What the node does while it reaches too few members.
    pub when_cut_off: WhenCutOff,
}

/// The settings of a new mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// Its defaults.
    pub defaults: MeshDefaults,
    /// The eviction policy of the namespace `default`.
    pub eviction: Eviction,
    /// See `MeshSettings::guards_tokens`.
    pub guards_tokens: bool,
    /// The namespace of database 0, if it is not `default`.
    pub first_database: Option<String>,
    /// A namespace that exists from the start.
    pub namespace: Option<Namespace>,
}

/// Settings of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The settings that all nodes must share.
    pub cluster: ClusterConfig,
    /// The cluster's id without its placement, as certificates give it.
    pub plain_cluster: ClusterId,
    /// Its identity: from its data directory, or drawn at start.
    pub node: NodeId,
    /// Whether the identity was there before: a known node that returns to its role.
    pub known: bool,
    /// Nothing keeps `node`, so the process may continue under the id of a member with its name (`node::resume`).
    pub may_resume: bool,
    /// The settings of self-healing.
    pub healing: HealingConfig,
    /// The settings that a mesh gets if this node founds it. With `None` it gets those of `Namespace::new`.
    pub founding: Option<Founding>,
    /// Drawn at each start.
    pub actor: ActorId,
    /// The node's name. After the loss of a disk, the node finds its earlier role by this name.
    pub name: String,
    /// Its zone; copies spread over zones.
    pub zone: String,
    /// Its share of the ring; 100 is one share. Never zero.
    pub weight: u16,
    /// Where peers and clients reach its shard 0.
    pub address: SocketAddr,
    /// How many shards it runs.
    pub shards: u16,
    /// Addresses of nodes to contact first. The node's own address is ignored.
    pub seeds: Vec<SocketAddr>,
    /// The clock never starts below this: the bound that the last process stored.
    pub clock_floor: Hlc,
    /// How long a copy that could not resync stays out of sloppy quorums.
    pub warming_max: Duration,
    /// Whether the driver stores the data that it is given. Without a disk the node gives no vote in a namespace that
    /// asks for a log, and creates none.
    pub disk: bool,
    /// The last state that an earlier process passed to `NodeOutbox::store_meta`, if any. It restores namespaces, roles
    /// and layouts. If it has a layout, or cannot be read, the node does not bootstrap a new mesh.
    pub restored: Option<Vec<u8>>,
    /// Identifies the driver's store of shard records. Another store, or a copy of this one, has another number. 0:
    /// unknown.
    pub store: u64,
    /// Seeds all random numbers of the node.
    pub seed: u64,
    /// The commit that the program was built from, if known. It is only displayed.
    pub commit: Option<&'static str>,
    /// The features that it announces. Tests of upgrades leave some out.
    pub features: FeatureSet,
}

/// Settings of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardConfig {
    /// The node it belongs to.
    pub node: NodeId,
    /// The shard's number.
    pub shard: ShardId,
    /// The number of shards in the node.
    pub shards: u16,
    /// The cluster, for hashing keys.
    pub cluster: ClusterId,
    /// The number of partitions in the cluster.
    pub partitions: u16,
    /// The actor of this shard's versions.
    pub actor: ActorId,
    /// Hard limit of everything it holds, bytes.
    pub memory: u64,
    /// The clock never starts below this.
    pub clock_floor: Hlc,
    /// Whether the driver stores the data that it is given.
    pub disk: bool,
    /// The restored records include every acknowledged write of namespaces with this `ack` or a stronger one. It is
    /// `Fsync` after any end of the last process, and `Log` if the log has lost nothing either. It is `Mem` if
    /// that process also ended with `Shard::has_only_stored_data`. `None`: unknown.
    pub kept: Option<Ack>,
    /// Seeds all random numbers of the shard.
    pub seed: u64,
}

#[cfg(test)]
impl ShardConfig {
    /// The only shard of a node without a disk, for tests of its parts.
    pub(crate) fn alone(memory: u64) -> Self {
        Self {
            node: NodeId(1),
            shard: ShardId(0),
            shards: 1,
            cluster: ClusterId(1),
            partitions: 1,
            actor: ActorId(1),
            memory,
            clock_floor: Hlc::default(),
            disk: false,
            kept: None,
            seed: 1,
        }
    }
}

impl NodeConfig {
    /// A configuration with the defaults, for tests and embedding: three copies, 1024 partitions.
    pub fn new(cluster: ClusterId, node: NodeId, address: SocketAddr) -> Self {
        Self {
            cluster: ClusterConfig {
                id: cluster,
                name: "mesh".to_owned(),
                partitions: 1024,
                n: 3,
                bootstrap_expect: 3,
                replace_by_name: false,
                manual_layout: false,
            },
            plain_cluster: cluster,
            node,
            known: false,
            may_resume: false,
            healing: HealingConfig::default(),
            founding: None,
            actor: ActorId(1),
            name: format!("node-{node}"),
            zone: "unknown".to_owned(),
            weight: 100,
            address,
            shards: 1,
            seeds: Vec::new(),
            clock_floor: Hlc::default(),
            warming_max: limits::WARMING_MAX,
            disk: false,
            restored: None,
            store: 0,
            seed: 1,
            commit: None,
            features: FeatureSet::all(),
        }
    }
}
