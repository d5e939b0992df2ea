//! The digests that nodes without the feature `state-changes` compare. Each covers a part of the whole state's
//! encoding, so it is made only when such a peer needs it.
//!
//! Features and the state of self-healing each have a digest of their own. Still older nodes do not know them, and must
//! get equal digests for the rest.

use super::Replicated;
use crate::{
    features::Features,
    id::NodeId,
    namespace::NamespaceTable,
    region::RegionTable,
    ring::{LayoutHistory, RoleMap},
    value::Hlc,
    wire::{control::Meta, healing::HealingState},
};
use std::collections::BTreeMap;

/// The hashes of a state, part by part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WholeDigests {
    /// The digest of roles, layouts, namespaces and life stamps.
    pub base: u64,
    /// The digest of the features. `None`: the node's version has no features.
    pub features: Option<u64>,
    /// The same for the state of self-healing.
    pub healing: Option<u64>,
}

impl WholeDigests {
    /// The digests of a peer's state.
    pub fn of(meta: &Meta) -> Self {
        let base = digest(&meta.roles, &meta.layouts, &meta.namespaces, &meta.lives, &meta.regions);
        let healing = meta.healing.as_ref().map(HealingState::digest);
        Self { base, features: meta.features.as_ref().map(Features::digest), healing }
    }

    /// Whether two nodes have the same state, in all parts that both know.
    pub fn agree(self, other: Self) -> bool {
        let agree = |here: Option<u64>, there| here.zip(there).is_none_or(|(here, there)| here == there);
        self.base == other.base && agree(self.features, other.features) && agree(self.healing, other.healing)
    }
}

impl Replicated {
    /// See the module.
    pub fn whole_digests(&self) -> WholeDigests {
        *self.whole_digests.get_or_init(|| WholeDigests {
            base: digest(&self.roles, &self.layouts, &self.namespaces, &self.lives, &self.regions),
            features: Some(self.features.digest()),
            healing: Some(self.healing.digest()),
        })
    }
}

fn digest(
    roles: &RoleMap,
    layouts: &LayoutHistory,
    namespaces: &NamespaceTable,
    lives: &BTreeMap<NodeId, Hlc>,
    regions: &RegionTable,
) -> u64 {
    let namespaces = rmp_serde::to_vec(namespaces).expect("a namespace has no type that MessagePack lacks");
    let mut hasher = blake3::Hasher::new();
    hasher.update(&roles.digest().to_be_bytes()).update(&layouts.digest().to_be_bytes()).update(&namespaces);
    for (node, life) in lives {
        hasher.update(&node.0.to_be_bytes()).update(&life.0.to_be_bytes());
    }
    if !regions.is_empty() {
        hasher.update(&rmp_serde::to_vec(regions).expect("a region has no type that MessagePack lacks"));
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_be_bytes(first)
}
