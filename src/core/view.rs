//! The control plane's snapshot for the shards: layouts, live members, namespaces and mesh time.
//!
//! A `View` is immutable, and the control plane publishes a new one after any change. A shard decides by its newest
//! view alone, and never calls the control plane. `members` is parallel to `ring.members()`, so an owner's index works
//! for both. In a transition both rings number the members of both layouts alike (ring/README.md, "Transitions").

#[cfg(test)]
use crate::ring::{Layout, LayoutMember};
use crate::{
    clock::MeshTime,
    features::{Feature, FeatureSet},
    id::{NodeId, PartitionId},
    mesh_settings::MeshSettings,
    namespace::NamespaceTable,
    region::RegionTable,
    ring::{LayoutName, Ring},
    value::Hlc,
    wire::peer::ReplicaState,
};
use std::sync::Arc;

/// A member of the layout, as shards need to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The member.
    pub node: NodeId,
    /// How many shards it has: shard `partition % shards` has the partition.
    pub shards: u16,
    /// Whether the failure detector considers it alive. This node's own entry is always up.
    pub up: bool,
    /// It has announced that it is slow or half-reachable, so other owners decide on its keys.
    pub passed_over: bool,
    /// Whether it is in this node's zone.
    pub near: bool,
    /// The features that its running process announced.
    pub features: FeatureSet,
}

impl MemberView {
    /// Whether this member understands messages of `feature`.
    #[inline]
    pub fn knows(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }
}

/// Why a node does not coordinate, though it is up (control/README.md, "Fences").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// The node does not know the mesh's time yet.
    ClockUnconfirmed,
    /// The node's time or its store is ahead of the mesh's time by this many milliseconds: it ran with a wrong clock.
    ClockOffset(i64),
    /// A newer process of the same identity is alive.
    Superseded,
    /// The node's role was removed.
    Removed,
    /// The mesh uses features that this version does not know.
    Outdated,
    /// The node hands back and drops data that it can no longer trust.
    Resetting,
    /// The node reaches no majority of the members, and has `WhenCutOff::Fence`.
    NoMajority,
}

impl std::fmt::Display for Fence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ClockUnconfirmed => f.write_str(
                "this node just started and does not know the mesh's time yet: repeat in a moment, or ask another node",
            ),
            Self::ClockOffset(millis) => write!(
                f,
                "this node ran alone with a wrong clock and its time is {} s ahead of the mesh's: set the clock of its \
                 machine right and restart the node, or wait for as long; if it has stored entries at the wrong time, also \
                 empty its node.data_dir",
                millis / 1000
            ),
            Self::Superseded => f.write_str(
                "a newer process with this node's identity is running: stop one of them, and if node.data_dir was copied, start \
                 the copy with an empty one",
            ),
            Self::Outdated => f.write_str(
                "the mesh uses features that this version does not know (`meshwork upgrade status` names them): start the newer version",
            ),
            Self::Resetting => f.write_str(
                "the mesh went on without this node, which hands back its writes and then resets its data: ask another node",
            ),
            Self::NoMajority => f.write_str(
                "this node reaches no majority of the members, and cluster.when_cut_off is \"fence\": ask another node",
            ),
            Self::Removed => f.write_str("this node was removed from the mesh: to rejoin, empty its node.data_dir and start it again, with a new certificate if `meshwork cert list` shows its own as revoked"),
        }
    }
}

/// An order to send entries to their present owners (`transfer::handback`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handback {
    /// Counts the handbacks of this process.
    pub number: u64,
    /// Entries with an older version are not sent.
    pub since: Hlc,
    /// The entries come from another mesh, so no delete of this one was meant for them.
    pub is_foreign: bool,
}

/// The part of a view that concerns members which are absent, or have returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AbsenceView {
    /// The nodes of `View::skipped` whose data an operator has abandoned.
    pub abandoned: Vec<NodeId>,
    /// No tombstone is collected until these nodes have caught up.
    pub awaited: Vec<NodeId>,
    /// No garbage with a later version was collected early.
    pub collected_early: Hlc,
    /// This node is to hand back the entries that it does not own, and to drop them. If it is withdrawn, it hands back
    /// all entries, and drops none.
    pub handback: Option<Handback>,
    /// This node's data is about to be reset, so it serves no peer.
    pub is_withdrawn: bool,
    /// Data that no layout assigns here stays, because it has not been handed back.
    pub keeps_unowned: bool,
    /// All copies resync when this rises.
    pub resyncs: u64,
}

/// The snapshot.
#[derive(Clone, Debug)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// Owners of every partition in the layout that is read; `None`: there is no layout, clients are refused.
    pub ring: Option<Arc<Ring>>,
    /// The other of two active layouts, older or newer: writes go there too. Numbered as `ring` is.
    pub other_layout: Option<Arc<Ring>>,
    /// Every member coordinates with the newest layout. New writes go to its owners from now on, and range transfer may
    /// begin.
    pub moving: bool,
    /// A transition to this layout has ended. Data that the layout does not assign here may be dropped.
    pub complete: bool,
    /// The newest layout at the start of the shards, if an earlier process of this node had reached `Synced` for it.
    pub held: Option<LayoutName>,
    /// The last layout for which this node reached `Settled`, or an earlier process of it `Synced`. Other nodes may
    /// have dropped tombstones of data that this layout does not assign here.
    pub settled: Option<LayoutName>,
    /// Members that the transition does not wait for.
    pub skipped: Vec<NodeId>,
    /// During a transition: members that were replaced, or removed by self-healing. Their copies are permanently gone.
    pub replaced: Vec<NodeId>,
    /// Number of data resets. A shard drops all its data when this rises.
    pub resets: u64,
    /// Absent members, and this node's return.
    pub absence: AbsenceView,
    /// The newest life stamp of this node that all other members have stored.
    pub life: Hlc,
    /// Parallel to the ring's members; empty without a ring.
    pub members: Vec<MemberView>,
    /// Whether all members acknowledged the layout that is read: strict requests are served.
    pub agreed: bool,
    /// Namespaces.
    pub namespaces: Arc<NamespaceTable>,
    /// The linked regions.
    pub regions: Arc<RegionTable>,
    /// The mesh settings.
    pub settings: Arc<MeshSettings>,
    /// This node may have missed a revocation, so no token may log in.
    pub refuses_tokens: bool,
    /// This node's copies were complete when its last process ended, under the same and only active layout. So their
    /// data on disk votes while the node resyncs (`Shard::keeps`).
    pub kept: bool,
    /// Whether this node's own copies vote: `Ready`, `Syncing`, `SloppyOnly`; `Fallback` when it is no member.
    pub state: ReplicaState,
    /// Why this node does not coordinate.
    pub fence: Option<Fence>,
    /// Features that are on.
    pub on: FeatureSet,
    /// The mesh's time; `None`: this node does not know it yet, and has no ring either.
    pub time: Option<MeshTime>,
    /// The time comes only from this machine's clock, because no other member has answered since the start.
    pub time_is_guess: bool,
}

impl View {
    /// Whether `feature` is on (see `features`).
    #[inline]
    pub fn is_on(&self, feature: Feature) -> bool {
        self.on.has(feature)
    }

    /// Whether all members of the active layouts announced `feature`.
    pub fn all_know(&self, feature: Feature) -> bool {
        !self.members.is_empty() && self.members.iter().all(|member| member.knows(feature))
    }

    /// Whether a member runs a version without the commit. One that has just restarted has announced nothing yet.
    pub fn has_member_without_commit(&self) -> bool {
        self.members.iter().any(|member| member.features.has_baseline() && !member.knows(Feature::Commit))
    }

    /// The newest active layout's ring.
    pub fn newest(&self) -> Option<&Arc<Ring>> {
        self.ring.iter().chain(&self.other_layout).max_by_key(|ring| ring.name())
    }

    /// The oldest active layout's ring.
    pub fn oldest(&self) -> Option<&Arc<Ring>> {
        self.ring.iter().chain(&self.other_layout).min_by_key(|ring| ring.name())
    }

    /// Owners of `partition` for a namespace of `copies`, in either active layout, as member indexes: of the one that
    /// is read, and of the other.
    #[inline]
    pub fn owners(&self, partition: PartitionId, copies: u8) -> (&[u16], &[u16]) {
        fn of(ring: Option<&Ring>, partition: PartitionId, copies: u8) -> &[u16] {
            let owners = ring.map_or(&[][..], |ring| ring.owners(partition));
            &owners[..owners.len().min(usize::from(copies))]
        }
        (of(self.ring.as_deref(), partition, copies), of(self.other_layout.as_deref(), partition, copies))
    }

    /// Fallbacks of `partition` for a namespace of `copies`, in order and some of them twice. In a transition these are
    /// members of both layouts, because all members of the older one may be dead.
    pub fn fallbacks(&self, partition: PartitionId, copies: usize) -> impl Iterator<Item = u16> + '_ {
        fn of(ring: &Ring, partition: PartitionId, from: usize) -> impl Iterator<Item = u16> + '_ {
            ring.owners(partition).iter().copied().skip(from).chain(ring.fallbacks(partition))
        }
        let read = self.ring.iter().flat_map(move |ring| of(ring, partition, copies));
        read.chain(self.other_layout.iter().flat_map(move |ring| of(ring, partition, 0)))
    }

    /// The snapshot before anything is known.
    pub fn empty(me: NodeId, namespaces: Arc<NamespaceTable>) -> Self {
        Self {
            me,
            ring: None,
            other_layout: None,
            moving: false,
            complete: false,
            held: None,
            settled: None,
            skipped: Vec::new(),
            replaced: Vec::new(),
            resets: 0,
            absence: AbsenceView::default(),
            life: Hlc(u64::MAX),
            members: Vec::new(),
            agreed: false,
            namespaces,
            regions: Arc::default(),
            settings: Arc::default(),
            refuses_tokens: false,
            kept: false,
            state: ReplicaState::Fallback,
            fence: None,
            on: FeatureSet::default(),
            time: None,
            time_is_guess: false,
        }
    }
}

#[cfg(test)]
impl View {
    /// The view of node 4 for tests of a shard's parts: 8 partitions with 2 copies. `layouts` are the active ones,
    /// first the one that is read: its epoch, and how many of the nodes from 1 on are its members.
    pub(crate) fn of_node_4(layouts: &[(u64, u128)]) -> Self {
        let me = NodeId(4);
        let nodes: Vec<NodeId> = (1..=4).map(NodeId).collect();
        let ring = |(epoch, members): &(u64, u128)| {
            let member = |node| LayoutMember {
                node: NodeId(node),
                token_id: NodeId(node),
                zone: format!("zone-{node}"),
                weight: 100,
            };
            let members = (1..=*members).map(member).collect();
            Arc::new(Ring::derive_among(&Layout { epoch: *epoch, n: 2, partitions: 8, members }, &nodes))
        };
        let mut rings = layouts.iter().map(ring);
        let member = |node| MemberView {
            node,
            shards: 1,
            up: true,
            passed_over: false,
            near: false,
            features: FeatureSet::default(),
        };
        let members = nodes.iter().copied().map(member).collect();
        let empty = Self::empty(me, Arc::new(NamespaceTable::with_default(2)));
        Self { ring: rings.next(), other_layout: rings.next(), members, state: ReplicaState::Ready, ..empty }
    }
}
