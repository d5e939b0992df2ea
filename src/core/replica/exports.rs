//! The replica's side of region links: it notes the changes of linked namespaces, and applies invalidations.

use super::Replica;
use crate::{
    id::NamespaceId,
    storage::{Export, ExportKind, NamespaceSlot},
    value::Entry,
    wire::peer::KeyRef,
};

impl Replica {
    /// Sets which namespaces are linked to other regions.
    pub(crate) fn set_linked(&mut self, is_linked: impl Fn(NamespaceId) -> bool) {
        for namespace in &self.spaces {
            let rules = self.rules.get_mut(namespace).expect("every slot has its rules");
            rules.is_linked = is_linked(*namespace);
            self.table.set_linked(rules.slot, rules.is_linked);
        }
    }

    #[inline]
    pub(crate) fn is_linked(&self, namespace: NamespaceId) -> bool {
        self.rules(namespace).is_some_and(|rules| rules.is_linked)
    }

    /// Whether entries of linked namespaces have changed since `take_exports`.
    #[inline]
    pub(crate) fn has_exports(&self) -> bool {
        self.table.has_exports()
    }

    pub(crate) fn take_exports(&mut self) -> Vec<Export> {
        self.table.take_exports()
    }

    /// Evicts the older entry of a key, and remembers `newer` as evicted. Returns `false` if that is not possible now.
    pub(crate) fn invalidate(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, newer: &Entry<'_>) -> bool {
        let is_evicted = self.table.evict_on_arrival(slot, key.hash, newer);
        if is_evicted {
            self.table.note_export(slot, key.hash, key.key, newer, ExportKind::Invalidation);
        }
        is_evicted
    }
}
