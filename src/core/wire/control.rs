//! The messages of the control plane. They are rare, so each is a serde struct with named fields inside a `Control`
//! frame.
//!
//! Nodes send `PeerControl`. Clients send `ClientControl`, and get a `ControlReply` under the same id. The link's role
//! and direction tell the receiver which type to decode.

mod inquiry;
mod settings;
mod state_sync;

pub use inquiry::{Inquirer, InquiryRequest};
pub use settings::SettingsReport;
pub use state_sync::{ItemSet, StateChanges, StateDigest, StatePull};

use super::{
    frame::{DecodeError, Decoder, Encoder, FrameType},
    healing::HealingState,
    hello::Routing,
    prediction::{FullIn, PredictedHits},
    traffic::Traffic,
    watch::{Changes, Watch},
};
use crate::serde_bytes_vec;
use crate::{
    features::Features,
    id::NodeId,
    mesh_settings::{MeshSettings, SettingsChange},
    namespace::{Namespace, NamespaceTable},
    region::{Region, RegionChange, RegionStatus, RegionTable},
    ring::{LayoutHistory, LayoutName, RoleMap},
    time::Wall,
    value::Hlc,
};
use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// A control message between nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerControl {
    /// Measures the round trip time and the clock offset.
    Ping {
        /// The `Pong` echoes it.
        nonce: u64,
        /// The sender's time.
        wall: Wall,
        /// The sender finds the receiver slow.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        complains: bool,
        /// The reports that the sender knows. A healthy mesh has none.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        reports: Vec<HealthReport>,
    },
    /// The response to `Ping`.
    Pong {
        /// The nonce of the ping.
        nonce: u64,
        /// The responder's time: the mesh time, if it knows that.
        wall: Wall,
        /// Its machine's clock.
        machine: Wall,
        /// How far its time can be trusted: `control::peer_clocks::Trust`.
        trust: u8,
        /// The life stamp of the asking node that the responder has stored.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        life: Option<Hlc>,
    },
    /// Describes the sender's replicated state.
    StateDigest(StateDigest),
    /// Asks for the items that the sender lacks.
    StatePull(StatePull),
    /// The IBLT of a `StatePull` was too small. It was made for this many differences.
    StateRetry(u32),
    /// The response to `StatePull`, or a local change of the sender.
    StateChanges(Box<StateChanges>),
}

/// A node's statement about its links to other nodes (`control::slow_nodes`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The node.
    pub node: NodeId,
    /// The mesh time of the statement. The newest one counts.
    pub at: Wall,
    /// The node leaves the decisions on its keys to other owners.
    pub passed_over: bool,
    /// The peers that count as up, and do not answer its pings.
    pub unreachable: Vec<NodeId>,
}

/// All state that the control plane replicates. Each field merges on its own. The disk may lack those with a default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    /// Declared roles.
    pub roles: RoleMap,
    /// Layouts, and the members that acknowledged them.
    pub layouts: LayoutHistory,
    /// Namespaces.
    pub namespaces: NamespaceTable,
    /// The cluster-wide number of copies. All nodes must agree on it.
    pub n: u8,
    /// The number of partitions. All nodes must agree on it.
    pub partitions: u16,
    /// Life stamps: for each node with a disk, the latest time that it reported its disk to cover.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lives: BTreeMap<NodeId, Hlc>,
    /// The features that each node announced, and the enabled ones.
    #[serde(default)]
    pub features: Features,
    /// The linked regions.
    #[serde(default, skip_serializing_if = "RegionTable::is_empty")]
    pub regions: RegionTable,
    /// The state of self-healing.
    #[serde(default)]
    pub healing: HealingState,
    /// Tokens, databases and host names.
    #[serde(default, skip_serializing_if = "MeshSettings::is_empty")]
    pub settings: MeshSettings,
}

/// A control request from a client or an administrator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClientControl {
    /// Asks for the newest layout and the addresses of its members.
    Routing,
    /// Asks for the node's view of the mesh and of itself.
    Status,
    /// Owners and fallbacks of a key.
    Owners {
        /// The namespace's name.
        namespace: String,
        /// The key.
        #[serde(with = "serde_bytes_vec")]
        key: Vec<u8>,
    },
    /// Creates a namespace.
    NamespaceCreate(Box<Namespace>),
    /// All namespaces.
    NamespaceList,
    /// Empties a namespace of everything written so far.
    NamespaceFlush(String),
    /// Deletes a namespace with all its entries.
    NamespaceDelete(String),
    /// Asks whether the node enforces this flush timestamp of a namespace, also after a restart.
    NamespaceHolds {
        /// The namespace's name.
        name: String,
        /// See [`ControlReply::Emptied`].
        mark: Hlc,
    },
    /// Gives a namespace other settings, unless they changed since the caller read them. Kind, n and ack are fixed.
    NamespaceChange {
        /// The settings that the caller read.
        before: Box<Namespace>,
        /// The new settings.
        after: Box<Namespace>,
    },
    /// Asks for the active layouts, the staged changes, and each member's progress.
    Plan,
    /// Asks for the node's hot keys and slow requests.
    Traffic,
    /// Entries that clients changed through the answering node.
    Watch(Box<Watch>),
    /// Changes roles or the layout.
    Change(LayoutChange),
    /// Links or removes a region.
    RegionChange(Box<RegionChange>),
    /// All linked regions.
    RegionList,
    /// Asks for the mesh settings.
    #[doc(hidden)]
    SettingsRead,
    /// Changes the mesh settings.
    #[doc(hidden)]
    SettingsChange(SettingsChange),
    /// Creates the namespace of a database at its first use.
    #[doc(hidden)]
    FirstUse {
        /// The new namespace.
        name: String,
        /// It gets the settings of this namespace.
        like: String,
    },
}

/// A change of roles or of a running transition (ring/README.md, "Transitions").
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// The member hands over its partitions, and leaves the layout.
    Leave(NodeId),
    /// Removes the member and its identity permanently.
    Remove(NodeId),
    /// Sets the member's weight, its share of the ring.
    Weight(NodeId, u16),
    /// Sets the member's zone, its failure domain.
    Zone(NodeId, String),
    /// A new node takes the place of a lost member.
    Replace {
        /// The member.
        old: NodeId,
        /// The node that waits outside the layout.
        new: NodeId,
    },
    /// Starts or stops sending clients to other nodes. The member keeps its copies and its vote.
    Drain(NodeId, bool),
    /// The running transition continues without the members that are down, and abandons data that only they held.
    SkipDead,
    /// The staged changes become the layout of this version, which must be the next one.
    Commit(u64),
    /// Discards staged changes: members get back the weight, zone and membership that they have in the layout.
    Clear,
    /// Enables the features that all members support. After that no member can downgrade to a version without them.
    Finalize,
}

/// A member's partitions now and after the staged changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The member.
    pub node: NodeId,
    /// Its label.
    pub name: String,
    /// Its zone in the next layout.
    pub zone: String,
    /// Its weight in the next layout.
    pub weight: u16,
    /// Partitions it owns.
    pub partitions: u32,
    /// Partitions it owns in the next layout.
    pub next: u32,
}

/// The state of a layout change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Active layouts, oldest first.
    pub active: Vec<LayoutName>,
    /// The layout that reads use.
    pub read: Option<LayoutName>,
    /// Nodes that the next layout adds.
    pub joins: Vec<String>,
    /// Nodes that the next layout removes.
    pub leaves: Vec<String>,
    /// A human-readable reason why the change waits; empty if it does not.
    pub waits: String,
    /// The number of partitions that the answering node has yet to receive, and the total that it will own.
    pub missing: (u32, u32),
    /// Bytes of entries moved to the answering node since it started.
    pub moved_bytes: u64,
    /// The version that the staged changes will get; `None`: none are staged.
    pub staged: Option<u64>,
    /// Every member of the layout and of the next one.
    pub shares: Vec<Share>,
    /// The number of partition replicas that move to another node.
    pub moves: u32,
    /// Their size in bytes, estimated from the answering node's partitions; `None` if it holds none.
    pub move_bytes: Option<u64>,
    /// Warnings to read before committing the change.
    pub warnings: Vec<String>,
    /// As [`NodeStatus::partitions_at_risk`].
    pub partitions_at_risk: u32,
}

/// The answer to a `ClientControl`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ControlReply {
    /// To `Routing`; `None`: there is no layout yet.
    Routing(Option<Box<Routing>>),
    /// To `Status`.
    Status(Box<NodeStatus>),
    /// To `Owners`.
    Owners(Owners),
    /// To `NamespaceCreate`: `false` if an identical namespace existed.
    Created(bool),
    /// To `NamespaceList`.
    Namespaces(Vec<Namespace>),
    /// To `NamespaceFlush` and `NamespaceDelete`: the flush timestamp. Entries up to it are gone once every member
    /// enforces it.
    Emptied(Hlc),
    /// To `NamespaceHolds`.
    Holds(bool),
    /// To `Plan`.
    Plan(Box<Plan>),
    /// To `Traffic`.
    Traffic(Box<Traffic>),
    /// To `Watch`.
    Changes(Box<Changes>),
    /// To `RegionList`.
    Regions(Vec<Region>),
    /// To `Change`, `NamespaceChange` and `RegionChange`: `false` if nothing had to change.
    Changed(bool),
    /// To `SettingsRead`, `SettingsChange` and `FirstUse`. Its encoding has no variant name.
    #[doc(hidden)]
    #[serde(skip)]
    Settings(Box<SettingsReport>),
    /// The request was rejected.
    Refused {
        /// A human-readable message: the problem and the fix.
        reason: String,
        /// Whether the certificate's role lacks the permission.
        denied: bool,
    },
}

/// The owners of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Owners {
    /// The key's hash, hexadecimal.
    pub hash: String,
    /// Its partition.
    pub partition: u16,
    /// The layout that assigns these owners.
    pub layout: LayoutName,
    /// Names of its owners, in preference order.
    pub owners: Vec<String>,
    /// Names of its fallbacks, in order.
    pub fallbacks: Vec<String>,
}

/// A node's view of the mesh and of itself: the object of `/v1/status` and of `status -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The version of this object's schema: 1.
    pub schema_version: u32,
    /// The answering node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The cluster's name.
    pub cluster: String,
    /// One human-readable line: "ready", or the reason why the node waits.
    pub state: String,
    /// Whether clients are served here.
    pub ready: bool,
    /// The newest layout; `None` if there is none yet.
    pub layout: Option<LayoutName>,
    /// Whether every member has acknowledged that layout. Strict requests are served only then.
    pub layout_agreed: bool,
    /// The state of a layout change; empty if none is running or due.
    pub transition: String,
    /// Partitions that may have lost acknowledged writes, because removed nodes held too many of their copies. They
    /// block a layout change until `layout skip-dead`.
    pub partitions_at_risk: u32,
    /// The mesh's nodes, in id order. Removed nodes appear only while they run or are in a layout.
    pub members: Vec<MemberStatus>,
    /// The clock problem that stops the node from coordinating; `None` if there is none.
    pub fenced: Option<String>,
    /// Sum over the node's shards.
    pub stats: crate::stats::ShardStats,
    /// The state of its disk; `None` if it has none.
    pub disk: Option<DiskStatus>,
    /// The earliest expiry in the node's certificate chain, in seconds since 1970; `None` if the node does not report
    /// it.
    pub certificate_expires: Option<u64>,
    /// The enabled features, and the features that wait for `upgrade finalize`.
    pub upgrade: UpgradeStatus,
    /// Its request latencies.
    pub durations: Durations,
    /// The node's hints, by target node.
    pub hints_for: Vec<HintsFor>,
    /// Request statistics per namespace at this node.
    pub namespaces: Vec<NamespaceFigures>,
    /// The round trip time to each other node.
    pub round_trips: Vec<RoundTrip>,
    /// The node's links to other regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionStatus>,
}

/// The statistics of one namespace at a node, since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamespaceFigures {
    /// Its name; empty for the sum of all namespaces without their own statistics.
    pub name: String,
    /// Requests, failed ones too.
    pub requests: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// Reads that found a value.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// Bytes that its entries take on the node now.
    pub memory_bytes: u64,
    /// Entries that the node evicted.
    pub evictions: u64,
    /// The node may have lost an entry or a tombstone for lack of memory, since the last flush.
    pub has_evicted: bool,
    /// Reads per bucket of [`Durations::bounds_us`].
    pub reads: Vec<u64>,
    /// Writes, deletes and expiry changes per bucket.
    pub writes: Vec<u64>,
    /// Its recent hits with more or less memory; `None` without enough reads.
    pub predicted: Option<PredictedHits>,
    /// When it will reject writes on this node; `None`: not within 30 days, or not known yet.
    pub full_in: Option<FullIn>,
    /// The Redis databases that the node's `resp.databases` maps to it. Such a namespace need not exist.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<u32>,
}

/// The round trip time to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundTrip {
    /// The other node.
    pub node: NodeId,
    /// The round trip time in microseconds.
    pub took_us: u64,
    /// The shortest since the answering node started.
    pub least_us: u64,
}

/// Hints that wait for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintsFor {
    /// The target node.
    pub node: NodeId,
    /// How many there are.
    pub hints: u64,
}

/// A histogram of request latency at the coordinator, since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Durations {
    /// The upper bounds of the buckets in microseconds, rising. The last bucket has no bound.
    pub bounds_us: Vec<u32>,
    /// Reads per bucket.
    pub reads: Vec<u64>,
    /// Writes, deletes and expiry changes per bucket.
    pub writes: Vec<u64>,
}

/// The state of a rolling upgrade, as the answering node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// Features that are on: no node can go back to a version without them.
    pub on: Vec<String>,
    /// Features that are off, with the members that do not know them yet.
    pub off: Vec<FeatureOff>,
    /// The commit of each node that announces one, by node id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub commits: BTreeMap<String, String>,
}

/// A feature that is off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureOff {
    /// Its name.
    pub name: String,
    /// Names of the members that have not announced it. If there are none, `upgrade finalize` turns it on.
    pub missing: Vec<String>,
}

/// The state of a node's disk. The driver fills it in, because the core does no I/O.
///
/// Each kind of trouble ends with its fix, after the last semicolon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// Why the disk stores nothing now, so that durable writes are rejected; `None` if it is healthy.
    pub trouble: Option<String>,
    /// A human-readable description of the problems found at the start; empty if there were none.
    pub found: String,
    /// Records restored at the start.
    pub restored: u64,
    /// Records that were there at the start and could not be used.
    pub skipped: u64,
    /// Records written or removed since the start.
    pub writes: u64,
    /// Syncs since the start, requested or periodic.
    pub syncs: u64,
    /// Records that were not stored since the start, because the disk failed or its backlog was full.
    pub failures: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// No write is pending, and all writes are synced.
    pub idle: bool,
    /// Why some records of the open store cannot be read: damage, or I/O errors.
    pub read_trouble: Option<String>,
    /// Why the store cannot be encrypted, or its data key cannot be rewrapped.
    pub encryption_trouble: Option<String>,
    /// Stores that were set aside since the start.
    pub set_aside: u64,
}

/// One member, as the answering node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The node.
    pub node: NodeId,
    /// Its label.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its share of the ring.
    pub weight: u16,
    /// Where its shard 0 listens.
    pub address: SocketAddr,
    /// How many shards it has.
    pub shards: u16,
    /// `member` of the layout, `joining`, `leaving` or `removed`.
    pub role: String,
    /// `alive`, `suspect` or `down`.
    pub health: String,
    /// `ready` or `warming`; empty for nodes that are not in the layout.
    pub replica: String,
    /// Partitions it owns.
    pub partitions: u32,
    /// The offset of its clock from the answering node's, in milliseconds; `None`: not measured.
    pub clock_offset_ms: Option<i64>,
    /// Incarnation: its clock when it started.
    pub incarnation: Hlc,
    /// Clients are sent to others.
    pub drained: bool,
    /// The version that it runs. Empty if it has not announced that since it started.
    pub version: String,
    /// Its machine's clock minus the mesh time, in milliseconds; `None` if not measured.
    pub clock_wrong_by_ms: Option<i64>,
}

/// The content of a control frame. The methods are not generic, so that no other crate compiles serde for them.
pub trait Message: Sized {
    /// The message as MessagePack, with named fields.
    fn to_bytes(&self) -> Vec<u8>;
    /// `None` if the bytes hold no such message.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

macro_rules! messages {
    ($($name:ty),+) => {$(
        impl Message for $name {
            #[inline(never)]
            fn to_bytes(&self) -> Vec<u8> {
                rmp_serde::to_vec_named(self).expect("control messages have no type that MessagePack lacks")
            }

            #[inline(never)]
            fn from_bytes(bytes: &[u8]) -> Option<Self> {
                rmp_serde::from_slice(bytes).ok()
            }
        }
    )+};
}
messages!(PeerControl, ClientControl, SettingsReport, InquiryRequest);

impl Message for ControlReply {
    #[inline(never)]
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Settings(report) => report.to_bytes(),
            _ => rmp_serde::to_vec_named(self).expect("control messages have no type that MessagePack lacks"),
        }
    }

    #[inline(never)]
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let report = || SettingsReport::from_bytes(bytes).map(|report| Self::Settings(Box::new(report)));
        rmp_serde::from_slice(bytes).ok().or_else(report)
    }
}

/// Appends a control frame.
pub fn encode<T: Message>(out: &mut BytesMut, id: u64, message: &T) {
    Encoder::start(out, FrameType::Control, id, 1).bytes(&message.to_bytes());
}

/// Reads what follows type and id of a control frame.
///
/// # Errors
/// The field is missing, or holds no such message. The latter is `Unknown`, because a newer peer may have more
/// messages.
pub fn decode<T: Message>(id: u64, decoder: &mut Decoder<'_>) -> Result<T, DecodeError> {
    let bytes = decoder.bytes()?;
    T::from_bytes(bytes).ok_or(DecodeError::Unknown { frame_type: FrameType::Control as u8, id })
}
