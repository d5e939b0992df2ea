//! The elements behind the hints that a transition has left (handoff/README.md).
//!
//! The hint of a large collection is only a header, and its target pulls the elements from this node. A former owner
//! drops its copy when the old layout retires, and no range transfer may have carried that write. So it keeps a
//! snapshot, which answers pulls and no reads.

use crate::hints::HintStore;
use crate::id::{KeyHash, NamespaceId};
use crate::value::OwnedEntry;
use crate::value::large::Large;
use crate::wire::peer::KeyRef;
use std::collections::BTreeMap;

#[derive(Debug)]
struct Collection {
    key: Box<[u8]>,
    header: OwnedEntry,
    elements: Large,
}

/// See the module. The hint store bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Hinted {
    collections: BTreeMap<(KeyHash, NamespaceId), Collection>,
}

impl Hinted {
    /// Keeps a state of a collection, in place of an earlier one.
    pub(crate) fn keep(&mut self, key: &KeyRef<'_>, header: OwnedEntry, elements: Large) {
        self.collections.insert((key.hash, key.namespace), Collection { key: key.key.into(), header, elements });
    }

    pub(crate) fn get(&self, key: &KeyRef<'_>) -> Option<(&OwnedEntry, &Large)> {
        let kept = self.collections.get(&(key.hash, key.namespace)).filter(|it| *it.key == *key.key)?;
        Some((&kept.header, &kept.elements))
    }

    /// Drops each collection that no hint needs any more.
    pub(crate) fn retain_for(&mut self, hints: &HintStore) {
        self.collections.retain(|(hash, namespace), it| hints.find(*namespace, *hash, &it.key).is_some());
    }

    pub(super) fn len(&self) -> usize {
        self.collections.len()
    }
}
