//! Roles: the declarations of all nodes, in one map that merges (ring/README.md, "Roles").
//!
//! A role map is a last-writer-wins register for each `NodeId`, stamped with a version. So maps may arrive by gossip in
//! any order, twice, or through other nodes.
//! - A removal by an operator is final. It outranks every version, so a node that returns with a newer clock stays
//!   removed, and must draw a new `NodeId`. Otherwise the larger version wins.
//! - Equal versions should not have different content. If a peer sends such roles, the larger hash of the content wins,
//!   so that both sides still agree.
//!
//! A role map is not membership: SWIM finds out which nodes answer, and never changes a role. `control::replicated`
//! forgets roles that were removed long ago, because that rule also needs the layouts.

use crate::{id::NodeId, limits::SHARDS_MAX, value::Version};
#[cfg(feature = "node")]
use crdts::{CvRDT, LWWReg};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{collections::BTreeMap, fmt, net::SocketAddr};

/// Replaces `crdts::LWWReg` in clients, which compile the messages between nodes but never receive one.
#[cfg(not(feature = "node"))]
#[derive(Clone, PartialEq, Eq)]
struct LWWReg<V, M> {
    val: V,
    marker: M,
}

#[cfg(not(feature = "node"))]
impl<V, M: Ord> LWWReg<V, M> {
    fn merge(&mut self, other: Self) {
        if other.marker > self.marker {
            *self = other;
        }
    }
}

/// Most roles that a decoded map may hold: above twice [`MEMBERS_MAX`](super::layout::MEMBERS_MAX), because removed
/// roles stay for a while.
pub const ROLES_MAX: usize = 10_000;
/// Largest weight: ten times the default, so that a hostile role cannot ask every node for millions of tokens.
pub const WEIGHT_MAX: u16 = 1000;
/// Default weight of a node: one share.
pub const WEIGHT_DEFAULT: u16 = 100;
/// Longest zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;
/// Longest name, in bytes: that of a DNS name (RFC 1035 §2.3.4).
pub const NAME_BYTES_MAX: usize = 253;

/// A node's part in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RoleState {
    /// Owns partitions.
    Active,
    /// Gives its partitions away with the next layout.
    Leaving,
    /// Gone. This `NodeId` never returns, except with `Role::may_return`.
    Removed,
}

/// A node's declaration about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Determines the positions of its tokens: its own `NodeId` at first, inherited by a replacement.
    pub token_id: NodeId,
    /// Failure domain, at most [`ZONE_BYTES_MAX`] bytes; replicas spread over zones. May be empty: then that is a zone
    /// too.
    pub zone: String,
    /// Relative capacity, [`WEIGHT_DEFAULT`] unless configured, 1 to [`WEIGHT_MAX`].
    pub weight: u16,
    /// Its part in the mesh.
    pub state: RoleState,
    /// For display and for `replace_by_name`, at most [`NAME_BYTES_MAX`] bytes. Not necessarily unique.
    pub name: String,
    /// Where shard 0 listens; shard `i` listens on this port + `i`.
    pub address: SocketAddr,
    /// How many shards, 1 to [`SHARDS_MAX`].
    pub shards: u16,
    /// The member that this one replaced, if any.
    pub replaces: Option<NodeId>,
    /// Clients are sent to others; it keeps its copies and its vote.
    #[serde(default)]
    pub drained: bool,
    /// No operator has asked for the state `Leaving` or `Removed`, so the node may become active again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
}

/// Why a role is not acceptable. Nothing was changed; the node that declared it is at fault; a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    /// Weight out of range.
    #[error("weight {0} is not between 1 and {WEIGHT_MAX}")]
    Weight(u16),
    /// Zone too long.
    #[error("zone of {0} bytes is longer than {ZONE_BYTES_MAX}")]
    Zone(usize),
    /// Name too long.
    #[error("name of {0} bytes is longer than {NAME_BYTES_MAX}")]
    Name(usize),
    /// Shard count out of range, or the last shard's port would be above 65,535.
    #[error("{shards} shards from port {port} on: 1 to {SHARDS_MAX} shards and ports up to 65535 are possible")]
    Shards {
        /// How many.
        shards: u16,
        /// Port of shard 0.
        port: u16,
    },
    /// More roles than a map may hold.
    #[error("{0} roles are more than {ROLES_MAX}")]
    Roles(usize),
}

impl Role {
    /// Whether the node was removed, and may not return.
    pub fn is_banned(&self) -> bool {
        self.state == RoleState::Removed && !self.may_return
    }

    /// Whether the node was removed without an operator.
    pub fn is_dismissed(&self) -> bool {
        self.state == RoleState::Removed && self.may_return
    }

    /// Checks the bounds that every node relies on. A role from a configuration must pass before [`RoleMap::set`];
    /// roles in a decoded [`RoleMap`] have passed.
    pub fn check(&self) -> Result<(), RoleError> {
        if self.weight == 0 || self.weight > WEIGHT_MAX {
            return Err(RoleError::Weight(self.weight));
        }
        if self.zone.len() > ZONE_BYTES_MAX {
            return Err(RoleError::Zone(self.zone.len()));
        }
        if self.name.len() > NAME_BYTES_MAX {
            return Err(RoleError::Name(self.name.len()));
        }
        let port = self.address.port();
        if self.shards == 0 || self.shards > SHARDS_MAX || port.checked_add(self.shards - 1).is_none() {
            return Err(RoleError::Shards { shards: self.shards, port });
        }
        Ok(())
    }
}

/// Total order of the states of one node's role: a ban first, then time, then content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    banned: bool,
    version: Version,
    content: u64,
}

impl Stamp {
    fn of(role: &Role, version: Version) -> Self {
        Self { banned: role.is_banned(), version, content: super::digest_of(role) }
    }
}

/// All roles known here, by `NodeId`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RoleMap {
    roles: BTreeMap<NodeId, LWWReg<Role, Stamp>>,
}

impl RoleMap {
    /// No roles.
    pub fn new() -> Self {
        Self::default()
    }

    /// The role of `node`, removed or not.
    pub fn get(&self, node: NodeId) -> Option<&Role> {
        self.roles.get(&node).map(|register| &register.val)
    }

    /// The version of `node`'s role: a change must be stamped above it.
    pub fn version(&self, node: NodeId) -> Option<Version> {
        self.roles.get(&node).map(|register| register.marker.version)
    }

    /// All roles, in `NodeId` order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Role)> {
        self.roles.iter().map(|(node, register)| (*node, &register.val))
    }

    /// Each node with the version of its role and a hash of that role's content.
    pub fn stamps(&self) -> impl Iterator<Item = (NodeId, Version, u64)> {
        self.roles.iter().map(|(node, register)| (*node, register.marker.version, register.marker.content))
    }

    /// How many roles, removed ones counted.
    pub fn len(&self) -> usize {
        self.roles.len()
    }

    /// Whether no role is known.
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty()
    }

    /// Records `role` for `node` unless the known role outranks it; returns whether something changed. `role` must
    /// satisfy [`Role::check`], or peers refuse the map.
    pub fn set(&mut self, node: NodeId, role: Role, version: Version) -> bool {
        debug_assert_eq!(role.check(), Ok(()), "role of {node}");
        let marker = Stamp::of(&role, version);
        self.merge(node, LWWReg { val: role, marker })
    }

    /// The map with the roles of `nodes` alone, each under its present version. Cheaper than `set`, which would hash
    /// the content again.
    pub fn only(&self, nodes: impl Iterator<Item = NodeId>) -> Self {
        let kept = nodes.filter_map(|node| Some((node, self.roles.get(&node)?.clone())));
        Self { roles: kept.collect() }
    }

    /// Keeps the roles that `keep` accepts. Returns whether any was dropped.
    pub fn retain(&mut self, mut keep: impl FnMut(NodeId, &Role, Version) -> bool) -> bool {
        let before = self.len();
        self.roles.retain(|node, register| keep(*node, &register.val, register.marker.version));
        self.len() != before
    }

    /// Merges `other`. Returns whether anything changed.
    pub fn join(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for (node, register) in &other.roles {
            // Compare first, so that the usual case (nothing new) clones no strings.
            if self.roles.get(node).is_none_or(|known| known.marker < register.marker) {
                changed |= self.merge(*node, register.clone());
            }
        }
        changed
    }

    fn merge(&mut self, node: NodeId, register: LWWReg<Role, Stamp>) -> bool {
        let Some(known) = self.roles.get_mut(&node) else {
            self.roles.insert(node, register);
            return true;
        };
        let before = known.marker;
        known.merge(register);
        known.marker != before
    }
}

impl fmt::Debug for RoleMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for RoleMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.roles.iter().map(|(node, register)| (node, &register.val, register.marker.version)))
    }
}

impl<'de> Deserialize<'de> for RoleMap {
    /// Refuses roles that fail [`Role::check`] and more than [`ROLES_MAX`] of them. The order of stamps is derived from
    /// the roles, so a peer cannot claim one.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = Vec::<(NodeId, Role, Version)>::deserialize(deserializer)?;
        if entries.len() > ROLES_MAX {
            return Err(de::Error::custom(RoleError::Roles(entries.len())));
        }
        let mut map = Self::new();
        for (node, role, version) in entries {
            role.check().map_err(|error| de::Error::custom(format_args!("role of {node}: {error}")))?;
            map.set(node, role, version);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::role, *};
    use crate::{id::ActorId, value::Hlc};

    const NODE: NodeId = NodeId(7);

    fn at(time: u64, actor: u64) -> Version {
        Version { hlc: Hlc(time), actor: ActorId(actor) }
    }

    /// Every state of one node's role that two versions, two weights and all role states make, and none.
    fn states() -> Vec<RoleMap> {
        let mut states = vec![RoleMap::new()];
        for state in [RoleState::Active, RoleState::Leaving, RoleState::Removed] {
            for version in [at(1, 1), at(1, 2), at(2, 1)] {
                for weight in [100, 200] {
                    let mut map = RoleMap::new();
                    assert!(map.set(NODE, Role { state, ..role(7, "a", weight) }, version));
                    states.push(map);
                }
            }
        }
        states
    }

    fn joined(left: &RoleMap, right: &RoleMap) -> RoleMap {
        let mut out = left.clone();
        let changed = out.join(right);
        assert_eq!(changed, out != *left, "join says whether something changed");
        out
    }

    #[test]
    fn joins_of_role_maps_commute_associate_and_repeat_without_effect() {
        let states = states();
        for a in &states {
            assert_eq!(&joined(a, a), a);
            for b in &states {
                let both = joined(a, b);
                assert_eq!(both, joined(b, a));
                assert_eq!(crate::ring::digest_of(&both), crate::ring::digest_of(&joined(b, a)));
                for c in &states {
                    assert_eq!(joined(&both, c), joined(a, &joined(b, c)));
                }
            }
        }
    }

    #[test]
    fn a_removed_node_stays_removed_whatever_its_clock_says() {
        let removed = Role { state: RoleState::Removed, ..role(7, "a", 100) };
        let mut map = RoleMap::new();
        assert!(map.set(NODE, role(7, "a", 100), at(5, 1)));
        assert!(map.set(NODE, removed, at(2, 2)), "even with an older stamp");
        assert!(!map.set(NODE, role(7, "a", 100), at(1000, 1)));
        assert_eq!(map.get(NODE).unwrap().state, RoleState::Removed);
        assert_eq!(map.version(NODE), Some(at(2, 2)));
    }

    #[test]
    fn the_larger_version_is_the_role() {
        let mut map = RoleMap::new();
        assert!(map.set(NODE, role(7, "b", 100), at(2, 1)));
        assert!(!map.set(NODE, role(7, "a", 100), at(1, 9)));
        assert!(!map.set(NODE, role(7, "b", 100), at(2, 1)), "the same write again");
        assert_eq!(map.get(NODE).unwrap().zone, "b");
    }

    #[test]
    fn maps_that_differ_in_anything_have_other_digests_and_survive_the_wire() {
        let mut digests: Vec<u64> = states().iter().map(crate::ring::digest_of).collect();
        digests.sort_unstable();
        digests.dedup();
        assert_eq!(digests.len(), states().len());
        for mut map in states() {
            map.set(
                NodeId(u128::MAX),
                Role { replaces: Some(NODE), ..role(u128::MAX, "c", 1) },
                at(u64::MAX, u64::MAX),
            );
            let encoded = rmp_serde::to_vec(&map).unwrap();
            assert_eq!(rmp_serde::from_slice::<RoleMap>(&encoded).unwrap(), map);
        }
    }

    #[test]
    fn a_role_out_of_bounds_is_refused_by_name() {
        let good = role(7, "a", 100);
        let cases = [
            (Role { weight: 0, ..good.clone() }, RoleError::Weight(0)),
            (Role { weight: 1001, ..good.clone() }, RoleError::Weight(1001)),
            (Role { zone: "z".repeat(65), ..good.clone() }, RoleError::Zone(65)),
            (Role { name: "n".repeat(254), ..good.clone() }, RoleError::Name(254)),
            (Role { shards: 0, ..good.clone() }, RoleError::Shards { shards: 0, port: 7000 }),
            (
                Role { address: "[::1]:65535".parse().unwrap(), shards: 2, ..good.clone() },
                RoleError::Shards { shards: 2, port: 65_535 },
            ),
        ];
        for (role, error) in cases {
            assert_eq!(role.check(), Err(error.clone()));
            let encoded = rmp_serde::to_vec(&[(NODE, role, at(1, 1))]).unwrap();
            let refusal = rmp_serde::from_slice::<RoleMap>(&encoded).unwrap_err();
            assert!(refusal.to_string().contains(&error.to_string()), "{refusal}");
        }
        let many: Vec<_> = (0..=ROLES_MAX as u128).map(|node| (NodeId(node), good.clone(), at(1, 1))).collect();
        let refusal = rmp_serde::from_slice::<RoleMap>(&rmp_serde::to_vec(&many).unwrap()).unwrap_err();
        assert!(refusal.to_string().contains("10001 roles"), "{refusal}");
    }
}
