//! The revoked certificates, and the certificates that the nodes use (control/README.md, "Revoked certificates").
//!
//! Revocations only grow, so no merge and no restart undoes one. A revocation names a public key or a holder, never a
//! serial number. So it also covers the renewals of a certificate, which keep its key.

use super::{ENDS_MAX, join_max};
use crate::{id::NodeId, time::Wall};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The holder of a certificate that is valid for every node.
const ANY_NODE: &str = "node/*";
/// The mesh remembers this many certificates of each node.
const HISTORY_MAX: usize = 8;
/// The most keys that a linked region learns. They must fit the first frame of a link.
const EXPORTED_MAX: usize = 500;
/// The most that the time of a revoked holder may be ahead of the mesh's.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The BLAKE3 hash of a public key, as a `SubjectPublicKeyInfo` in DER.
pub type KeyId = [u8; 32];

/// The facts of a certificate that decide whether it is revoked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Certificate {
    /// Its public key.
    pub key: KeyId,
    /// Its role and name, as `client/shop`.
    pub holder: String,
    /// The time of its signing, in whole seconds.
    pub issued: Wall,
}

impl Certificate {
    /// The oldest possible certificate of the node `name`. It stands for one that the mesh has not recorded.
    pub fn unknown_of_node(name: &str) -> Self {
        Self { key: KeyId::default(), holder: node_holder(name), issued: Wall(0) }
    }

    /// Whether it is valid for every node.
    pub fn is_wildcard(&self) -> bool {
        self.holder == ANY_NODE
    }
}

fn node_holder(name: &str) -> String {
    format!("node/{name}")
}

/// The certificates to revoke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revocation {
    /// All that have the key of this one.
    Key(Certificate),
    /// All of a holder that were issued before a time.
    Holder(String, Wall),
}

impl Revocation {
    /// The role and the name of the certificates.
    pub fn holder(&self) -> &str {
        let (Self::Key(Certificate { holder, .. }) | Self::Holder(holder, _)) = self;
        holder
    }

    /// Whether it revokes `certificate`.
    pub fn covers(&self, certificate: &Certificate) -> bool {
        match self {
            Self::Key(revoked) => revoked.key == certificate.key,
            Self::Holder(holder, before) => *holder == certificate.holder && certificate.issued < *before,
        }
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificates {
    /// The last certificates of each node, by a counter. The node uses the last one.
    of_nodes: BTreeMap<NodeId, BTreeSet<(u64, Certificate)>>,
    /// The revoked keys, with the time of the revocation and the holder.
    keys: BTreeMap<KeyId, (Wall, String)>,
    /// The certificates of these holders are revoked if they were issued before the time.
    holders: BTreeMap<String, Wall>,
    /// The keys that linked regions have revoked. They count only on region links, so no region locks out a client.
    of_regions: BTreeSet<KeyId>,
}

impl Certificates {
    /// Whether nothing was ever recorded.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a certificate of this mesh is revoked.
    pub fn is_revoked(&self, certificate: &Certificate) -> bool {
        self.keys.contains_key(&certificate.key)
            || self.holders.get(&certificate.holder).is_some_and(|before| certificate.issued < *before)
    }

    /// Whether the key of a node of another region is revoked.
    pub fn is_revoked_in_region(&self, key: &KeyId) -> bool {
        self.of_regions.contains(key) || self.keys.contains_key(key)
    }

    /// The revoked keys, each with its holder and the time of its revocation.
    pub fn revoked_keys(&self) -> impl Iterator<Item = (&KeyId, &str, Wall)> {
        self.keys.iter().map(|(key, (at, holder))| (key, holder.as_str(), *at))
    }

    /// The revoked holders, each with the time from which its certificates are valid.
    pub fn revoked_holders(&self) -> impl Iterator<Item = (&str, Wall)> {
        self.holders.iter().map(|(holder, before)| (holder.as_str(), *before))
    }

    /// The revoked keys of nodes that linked regions must learn, the newest first.
    pub fn exported_keys(&self) -> Vec<KeyId> {
        let mut keys = Vec::from_iter(self.revoked_keys().filter(|(_, holder, _)| holder.starts_with("node/")));
        keys.sort_by_key(|(_, _, at)| Reverse(*at));
        keys.into_iter().take(EXPORTED_MAX).map(|(key, ..)| *key).collect()
    }

    /// The recorded certificates of `node`, the one in use first.
    fn history(&self, node: NodeId) -> impl Iterator<Item = &Certificate> {
        self.of_nodes.get(&node).into_iter().flatten().rev().map(|(_, certificate)| certificate)
    }

    /// The recorded certificates of all nodes.
    pub fn of_all_nodes(&self) -> impl Iterator<Item = &Certificate> {
        self.of_nodes.keys().flat_map(|node| self.history(*node))
    }

    /// The certificate that `node` uses.
    pub fn of_node(&self, node: NodeId) -> Option<&Certificate> {
        self.history(node).next()
    }

    /// Records that `node` uses `certificate` from now on.
    pub fn set_of_node(&mut self, node: NodeId, certificate: Certificate) {
        let last = self.of_nodes.get(&node).and_then(BTreeSet::last).map_or(0, |(number, _)| *number);
        self.add_to_history(node, [(last.saturating_add(1), certificate)]);
    }

    fn add_to_history(&mut self, node: NodeId, entries: impl IntoIterator<Item = (u64, Certificate)>) {
        let history = self.of_nodes.entry(node).or_default();
        history.extend(entries);
        while history.len() > HISTORY_MAX {
            history.pop_first();
        }
    }

    /// The revocations that end the rights of a removed node. They spare the `remaining` nodes, wildcard certificates,
    /// and later certificates for its name, which a successor may have.
    pub fn at_removal(&self, (node, name): (NodeId, &str), remaining: &[(NodeId, &str)], now: Wall) -> Vec<Revocation> {
        let namesakes = || remaining.iter().filter(|(_, other)| *other == name);
        // A node with an emptied `data_dir` has a new id and the same certificate, which it may not have recorded yet.
        if namesakes().any(|(other, _)| self.of_node(*other).is_none()) {
            return Vec::new();
        }
        let in_use: BTreeSet<KeyId> = remaining.iter().filter_map(|(it, _)| Some(self.of_node(*it)?.key)).collect();
        let own = self.history(node).filter(|it| !it.is_wildcard() && !in_use.contains(&it.key));
        let before = match self.of_node(node) {
            _ if namesakes().next().is_some() => None,
            Some(last) if last.is_wildcard() => None,
            Some(last) => Some(last.issued),
            // A certificate from the second of the removal may be a successor's.
            None => Some(Wall(now.0 - now.0 % 1000)),
        };
        let earlier = before.map(|before| Revocation::Holder(node_holder(name), before));
        own.cloned().map(Revocation::Key).chain(earlier).collect()
    }

    /// Checks the revocation of an administrator. `nodes` has no removed node.
    ///
    /// # Errors
    /// A message for the operator: it would lock out a node, or exceed a limit.
    pub fn check(&self, revocation: &Revocation, nodes: &[(NodeId, &str)], now: Wall) -> Result<(), String> {
        let is_locked_out = |(node, name): &&(NodeId, &str)| match self.of_node(*node) {
            Some(certificate) => revocation.covers(certificate),
            None => revocation.holder() == node_holder(name) || revocation.holder() == ANY_NODE,
        };
        let names = Vec::from_iter(nodes.iter().filter(is_locked_out).map(|(_, name)| *name)).join(", ");
        if !names.is_empty() {
            return Err(format!(
                "the certificate to revoke is in use on {names}: install a new one there, or run `meshwork node remove`"
            ));
        }
        if matches!(revocation, Revocation::Holder(_, before) if before.0.saturating_sub(now.0) > CLOCK_TOLERANCE_MS) {
            return Err("the clock of the command is over a minute ahead of the mesh's: correct it".to_owned());
        }
        if self.keys.len() + self.holders.len() >= ENDS_MAX {
            return Err(format!("the mesh has {ENDS_MAX} revoked certificates, the limit: replace the authority"));
        }
        Ok(())
    }

    /// Revokes certificates permanently.
    pub fn revoke(&mut self, revocation: Revocation, now: Wall) {
        match revocation {
            Revocation::Key(Certificate { key, holder, .. }) => _ = self.keys.entry(key).or_insert((now, holder)),
            Revocation::Holder(holder, before) => join_max(&mut self.holders, &[(holder, before)].into()),
        }
    }

    /// Records keys that a linked region has revoked.
    pub(super) fn add_of_region(&mut self, keys: Vec<KeyId>) {
        self.of_regions.extend(keys.into_iter().take(ENDS_MAX.saturating_sub(self.of_regions.len())));
    }

    /// Takes the nodes' certificates of `other`, so that a comparison sees only the revocations.
    pub(super) fn copy_nodes_of(&mut self, other: &Self) {
        self.of_nodes.clone_from(&other.of_nodes);
    }

    /// Drops the certificates of the nodes that `keep` rejects. Revocations stay.
    pub(crate) fn retain_nodes(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.of_nodes.retain(|node, _| keep(*node));
    }

    pub(super) fn join(&mut self, theirs: &Self) {
        for (node, history) in &theirs.of_nodes {
            self.add_to_history(*node, history.iter().cloned());
        }
        join_max(&mut self.keys, &theirs.keys);
        join_max(&mut self.holders, &theirs.holders);
        self.of_regions.extend(&theirs.of_regions);
    }
}
