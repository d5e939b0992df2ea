//! In a linked cache an emptied collection counts as a tombstone: eviction spares it, up to the share of tombstones.
//! Dropping one raises the tombstone watermark.
//!
//! A ghost would not do. Another region holds the same removals, and the old expiry with them. A collection that is
//! created without either would get that expiry when the regions merge.

use super::Memtable;
use crate::storage::NamespaceSlot;
use crate::storage::eviction::TOMBSTONE_SHARE;
use crate::storage::quota::Namespace;
use crate::storage::record::Header;

impl Memtable {
    /// Whether a record is such a collection.
    #[inline]
    pub(in crate::storage) fn is_linked_and_emptied(&self, header: &Header) -> bool {
        header.is_garbage()
            && !header.is_tombstone()
            && !header.is_large()
            && self.exports.is_linked(NamespaceSlot(header.namespace()))
            && self.entries.is_evictable(header.namespace())
    }

    /// The bytes of all such collections.
    pub(in crate::storage) fn linked_emptied_bytes(&self) -> u64 {
        let is_linked = |slot: u16| self.exports.is_linked(NamespaceSlot(slot));
        let linked = (0..).zip(&self.entries.namespaces).filter(|(slot, _)| is_linked(*slot)).filter_map(|(_, it)| *it);
        linked.filter(|it| it.evictable).map(|it| it.absent).sum()
    }

    /// Whether they exceed their share of the namespace's `memory_max`.
    pub(in crate::storage) fn has_many_emptied(&self, namespace: u16) -> bool {
        let exceeds = |it: Namespace| it.absent > it.quota / TOMBSTONE_SHARE;
        self.entries.namespaces[usize::from(namespace)].is_some_and(exceeds)
    }
}
