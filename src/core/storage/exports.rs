//! Tracks the new entries of linked namespaces, so that `region` can add them to its backlogs.
//!
//! Only a change of an entry is noted: a new version, or a later `hold_until`. So a duplicate causes no export, and
//! links fall quiet. Entries from the disks are not noted. Other namespaces pay one check.

use super::NamespaceSlot;
use crate::{
    id::{KeyBytes, KeyHash},
    time::Wall,
    value::{Entry, OwnedEntry, Version},
};

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportKind {
    Value,
    Tombstone,
    /// Another region has invalidated it.
    Invalidation,
    /// No change: another region has sent an older version.
    Newer,
    /// No change: a write has ended, and no other node has stored it.
    Lone,
}

/// A changed entry, without its value.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) slot: NamespaceSlot,
    pub(crate) hash: KeyHash,
    pub(crate) key: KeyBytes,
    pub(crate) kind: ExportKind,
    pub(crate) version: Version,
    pub(crate) expires_at: Option<Wall>,
    pub(crate) hold_until: Option<Wall>,
    /// The write with its deltas, if it has changed a large collection.
    pub(crate) deltas: Option<Box<OwnedEntry>>,
}

/// Most inputs change one entry.
pub(crate) type ExportList = smallvec::SmallVec<Export, 1>;

/// The changes since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Exports {
    /// By slot.
    is_linked: Vec<bool>,
    /// The namespaces with a link that lags.
    pub(super) lagging: Vec<NamespaceSlot>,
    noted: ExportList,
}

impl Exports {
    pub(super) fn set_linked(&mut self, slot: NamespaceSlot, is_linked: bool) {
        let (slots, at) = (&mut self.is_linked, usize::from(slot.0));
        if is_linked && slots.len() <= at {
            slots.resize(at + 1, false);
        }
        slots.get_mut(at).into_iter().for_each(|flag| *flag = is_linked);
    }

    #[inline]
    pub(super) fn is_linked(&self, slot: NamespaceSlot) -> bool {
        self.is_linked.get(usize::from(slot.0)) == Some(&true)
    }

    #[inline]
    pub(super) fn note(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], entry: &Entry<'_>, kind: ExportKind) {
        let Entry { version, expires_at, hold_until, .. } = *entry;
        self.noted.push(Export {
            slot,
            hash,
            key: KeyBytes::from(key),
            kind,
            version,
            expires_at,
            hold_until,
            deltas: None,
        });
    }

    /// Attaches `write` to the last change, if that has this key hash.
    #[inline]
    pub(super) fn attach_deltas(&mut self, hash: KeyHash, write: &Entry<'_>) {
        if let Some(export) = self.noted.last_mut().filter(|export| export.hash == hash) {
            export.deltas = Some(Box::new(OwnedEntry::from(write)));
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.noted.is_empty()
    }

    #[inline]
    pub(super) fn take(&mut self) -> ExportList {
        std::mem::take(&mut self.noted)
    }
}
