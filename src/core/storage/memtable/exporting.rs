//! The memtable's interface for region links: it notes the changes of linked namespaces.

use super::Memtable;
use crate::id::KeyHash;
use crate::storage::{ExportKind, ExportList, NamespaceSlot, Put};
use crate::value::{Body, Entry};

impl Memtable {
    /// Sets whether the changes of a namespace are exported.
    pub(crate) fn set_linked(&mut self, slot: NamespaceSlot, is_linked: bool) {
        self.exports.set_linked(slot, is_linked);
    }

    /// Sets the namespaces with a lagging link. They keep their expired typed values (`expiry`).
    pub(crate) fn set_lagging(&mut self, lagging: Vec<NamespaceSlot>) {
        self.exports.lagging = lagging;
    }

    pub(in crate::storage) fn is_lagging(&self, slot: NamespaceSlot) -> bool {
        self.exports.lagging.contains(&slot)
    }

    /// Notes `entry` for export if `put` has stored it. Returns `put`.
    #[inline]
    pub(super) fn exported(&mut self, put: Put, slot: NamespaceSlot, hash: u64, key: &[u8], entry: &Entry<'_>) -> Put {
        let is_linked = self.exports.is_linked(slot);
        if is_linked && matches!(put, Put::Applied { .. }) && !self.is_quiet() {
            let kind = if entry.body == Body::Tombstone { ExportKind::Tombstone } else { ExportKind::Value };
            self.note_export(slot, KeyHash(hash), key, entry, kind);
        }
        put
    }

    /// Notes a change for export.
    pub(crate) fn note_export(
        &mut self,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
        kind: ExportKind,
    ) {
        self.exports.note(slot, hash, key, entry, kind);
    }

    /// Attaches a write with deltas to the export that it has just made.
    pub(crate) fn note_deltas(&mut self, hash: KeyHash, write: &Entry<'_>) {
        self.exports.attach_deltas(hash, write);
    }

    /// Whether exports were noted.
    #[inline]
    pub(crate) fn has_exports(&self) -> bool {
        !self.exports.is_empty()
    }

    /// Takes the exports, oldest first.
    pub(crate) fn take_exports(&mut self) -> ExportList {
        self.exports.take()
    }
}
