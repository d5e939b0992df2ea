//! The reasons why self-healing waits, and their words for the operator.

use crate::id::NodeId;
use std::collections::BTreeSet;

/// Why a step that is due is not safe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This side has no majority of the members.
    NoMajority,
    /// This live member has no vote, or finds other members down.
    Disagreement(NodeId),
    /// This live member has copies that may lack acknowledged writes.
    NotInSync(NodeId),
    /// Acknowledged writes may exist only on the members that are down.
    CopiesAtRisk {
        /// The first namespace for which that is so.
        namespace: String,
        /// The number of such partitions.
        partitions: usize,
    },
    /// The next layout has too few live owners for the writes of a namespace.
    NoQuorum {
        /// The first such namespace.
        namespace: String,
    },
    /// These nodes may be running, and serve a quorum among themselves.
    MayAcknowledge(Vec<NodeId>),
    /// Fewer nodes than copies would remain.
    TooFewNodes {
        /// The nodes that would remain.
        left: usize,
        /// `cluster.n`.
        n: u8,
    },
    /// All members of this zone are down.
    ZoneLost(String),
    /// The data that cannot be evicted would not fit into this node.
    NoCapacity(NodeId),
}

impl Obstacle {
    /// The reason, and the commands that go on. `down` are the members that the step is about.
    pub fn describe(&self, down: &BTreeSet<NodeId>, name_of: impl Fn(NodeId) -> String) -> String {
        let names = |nodes: &mut dyn Iterator<Item = &NodeId>| {
            nodes.map(|node| name_of(*node)).collect::<Vec<String>>().join(", ")
        };
        let (reason, remedy) = match self {
            Self::NoMajority => ("this node reaches no majority of the members".to_owned(), "repair the network, "),
            Self::Disagreement(node) => {
                (format!("{} does not find the same members down", name_of(*node)), "repair the network, ")
            }
            Self::NotInSync(node) => (format!("{} has copies that are not in sync", name_of(*node)), ""),
            Self::CopiesAtRisk { namespace, partitions } => (
                format!(
                    "acknowledged writes of {namespace:?} in {partitions} partitions may exist only on nodes that are down"
                ),
                "",
            ),
            Self::NoQuorum { namespace } => {
                (format!("too few live owners would be left for the writes of {namespace:?}"), "")
            }
            Self::MayAcknowledge(nodes) => (
                format!(
                    "{} may still serve a quorum behind a network partition, which cluster.when_cut_off = \"fence\" would rule out",
                    names(&mut nodes.iter())
                ),
                "",
            ),
            Self::TooFewNodes { left, n } => (format!("{left} nodes would be left for {n} copies"), "add a node, "),
            Self::ZoneLost(zone) => (format!("all members of the zone {zone} are down"), "add nodes, "),
            Self::NoCapacity(node) => {
                (format!("the namespaces without eviction would not fit into {}", name_of(*node)), "add a node, ")
            }
        };
        let may_lose = matches!(self, Self::NotInSync(_) | Self::CopiesAtRisk { .. });
        let then = if may_lose { ", and then `meshwork layout skip-dead --accept-data-loss`" } else { "" };
        let removals = down.iter().map(|node| format!("`meshwork node remove {}`", name_of(*node)));
        format!(
            "self-healing waits, because {reason}: {remedy}start {} again, or after a permanent loss run {}{then}",
            names(&mut down.iter()),
            removals.collect::<Vec<String>>().join(" and ")
        )
    }
}
