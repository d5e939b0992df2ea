//! The copies that may lack stored entries, and therefore must not say "absent" (context/README.md, "Incomplete
//! copies").
//!
//! Only durable namespaces without eviction are tracked. In the others a lost entry counts as evicted.

use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::TreeName;
use crate::time::Wall;
use crate::value::Version;
use crate::wire::peer::Refusal;
use std::collections::{BTreeMap, BTreeSet};

/// A generous estimate of the bytes of one lost key.
pub(crate) const LOST_KEY_BYTES: u64 = 96;

/// Why a copy lacks stored entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// They cannot be read from the store.
    Damage,
    /// They are in the store, but did not fit into memory at the start.
    Memory,
}

impl Loss {
    /// The answer to another coordinator's read.
    pub(crate) fn refusal(self) -> Refusal {
        match self {
            Self::Damage => Refusal::NotStored,
            Self::Memory => Refusal::OutOfMemory,
        }
    }

    /// The reverse of `refusal`.
    pub(crate) fn of(refusal: Refusal) -> Option<Self> {
        [Self::Damage, Self::Memory].into_iter().find(|loss| loss.refusal() == refusal)
    }

    /// The error for a client.
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Damage => {
                "a node's store is damaged, and no other owner can answer for the data that it has lost: run \
                 `meshwork check`"
            }
            Self::Memory => {
                "a node has stored data that did not fit into its memory, and no other owner can answer for it: set \
                 tier.size, or raise memory.limit or memory_max, and restart that node"
            }
        }
    }
}

/// An entry with a damaged value in the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostKey {
    pub(crate) tree: TreeName,
    pub(crate) version: Version,
    pub(crate) expires_at: Option<Wall>,
    /// Its stub stays, so the key is still listed.
    pub(crate) has_stub: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct IncompleteCopies {
    /// Copies that lack unknown keys, with the newest lost version if that is known.
    copies: BTreeMap<(TreeName, NamespaceId), (Loss, Version)>,
    keys: BTreeMap<(KeyHash, NamespaceId), LostKey>,
}

impl IncompleteCopies {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.keys.is_empty()
    }

    /// Bytes of the lost keys.
    pub(crate) fn bytes(&self) -> u64 {
        self.keys.len() as u64 * LOST_KEY_BYTES
    }

    /// A copy lacks unknown keys, with versions up to `newest`.
    pub(crate) fn lose_records(&mut self, tree: TreeName, namespace: NamespaceId, loss: Loss, newest: Version) {
        let known = self.copies.entry((tree, namespace)).or_insert((loss, newest));
        *known = (known.0.max(loss), known.1.max(newest));
    }

    pub(crate) fn lose_key(&mut self, namespace: NamespaceId, hash: KeyHash, key: LostKey) {
        self.keys.insert((hash, namespace), key);
    }

    /// Why the copy may have lost this key.
    pub(crate) fn of_key(&self, tree: TreeName, namespace: NamespaceId, hash: KeyHash) -> Option<Loss> {
        let of_copy = self.copies.get(&(tree, namespace)).map(|(loss, _)| *loss);
        of_copy.or_else(|| self.is_damaged(namespace, hash).then_some(Loss::Damage))
    }

    /// Whether the stored value of this key is known to be damaged.
    pub(crate) fn is_damaged(&self, namespace: NamespaceId, hash: KeyHash) -> bool {
        self.keys.contains_key(&(hash, namespace))
    }

    /// Why the copies that `is_meant` selects cannot list all their keys.
    pub(crate) fn of_listing(&self, is_meant: impl Fn(TreeName, NamespaceId) -> bool) -> Option<Loss> {
        let copies = self.copies.iter().map(|((tree, namespace), (loss, _))| (*tree, *namespace, *loss));
        let keys = self.keys.iter().filter(|(_, key)| !key.has_stub);
        let keys = keys.map(|((_, namespace), key)| (key.tree, *namespace, Loss::Damage));
        copies.chain(keys).find_map(|(tree, namespace, loss)| is_meant(tree, namespace).then_some(loss))
    }

    /// Why a tree lacks unknown keys.
    pub(crate) fn of_tree(&self, tree: TreeName) -> Option<Loss> {
        let copies = self.copies.range((tree, NamespaceId(0))..=(tree, NamespaceId(u32::MAX)));
        copies.map(|(_, (loss, _))| *loss).max()
    }

    /// Whether any copy lacks unknown keys.
    pub(crate) fn has_unknown_keys(&self) -> bool {
        !self.copies.is_empty()
    }

    /// The number of partitions that lack unknown keys for this reason.
    pub(crate) fn partitions(&self, loss: Loss) -> u64 {
        let copies = self.copies.iter().filter(|(_, (other, _))| *other == loss);
        copies.map(|(((_, partition), _), _)| *partition).collect::<BTreeSet<PartitionId>>().len() as u64
    }

    /// The number of keys that are known to be damaged.
    pub(crate) fn keys(&self) -> u64 {
        self.keys.len() as u64
    }

    /// Other owners have filled a tree. Known keys stay lost until `retain_keys` finds them again.
    pub(crate) fn on_filled(&mut self, tree: TreeName) {
        self.copies.retain(|(other, _), _| *other != tree);
    }

    /// Forgets the losses of the trees that `is_kept` rejects.
    pub(crate) fn retain_trees(&mut self, is_kept: impl Fn(TreeName) -> bool) {
        self.copies.retain(|(tree, _), _| is_kept(*tree));
        self.keys.retain(|_, key| is_kept(key.tree));
    }

    /// Forgets the lost keys that `is_lost` rejects.
    pub(crate) fn retain_keys(&mut self, is_lost: impl Fn(NamespaceId, KeyHash, &LostKey) -> bool) {
        self.keys.retain(|(hash, namespace), key| is_lost(*namespace, *hash, key));
    }

    /// A flush has removed the entries of a namespace up to `flushed`, and so the lost ones too.
    pub(crate) fn on_flushed(&mut self, namespace: NamespaceId, flushed: Version) {
        self.copies.retain(|(_, other), (_, newest)| *other != namespace || *newest > flushed);
        self.keys.retain(|(_, other), key| *other != namespace || key.version > flushed);
    }
}
