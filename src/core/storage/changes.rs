//! Tracks which records of durable namespaces changed, so that `replica::durable` can write them to disk.
//!
//! Every new record passes `tree_add`. A record ends by expiry, eviction, collection, or with its partition. Each of
//! these events notes the key, not the entry. The disk gets the entry that is held when the list is taken, so a key
//! that changed twice is stored once. A value that expires into a tombstone is no change, because the stored value does
//! the same. Other namespaces cost nothing.
//!
//! This file also tracks the largest value of any namespace, because every new record passes through it.

use super::{NamespaceSlot, memtable::Memtable, record::Header};
use crate::id::{KeyHash, PartitionId};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// A key with a new, changed or dropped entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Changed {
    pub(crate) slot: NamespaceSlot,
    pub(crate) hash: KeyHash,
    pub(crate) key: Box<[u8]>,
}

/// Changes since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Changes {
    entries: Vec<Changed>,
    watermarks: BTreeSet<(u16, PartitionId)>,
    /// New entries come from the disk, and are not noted.
    quiet: bool,
    /// Bytes of the largest value that was ever held. Other threads read it without the shard's lock.
    largest_value: Arc<AtomicU32>,
}

impl Changes {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Forgets all notes after the first `len`.
    pub(super) fn truncate(&mut self, len: usize) {
        self.entries.truncate(len);
    }
}

impl Memtable {
    /// Sets whether the entries of a declared namespace are stored on disk.
    pub(crate) fn set_stored(&mut self, slot: NamespaceSlot, stored: bool) {
        let namespace = self.namespaces[usize::from(slot.0)].as_mut();
        namespace.expect("a namespace is declared before its first use").stored = stored;
    }

    pub(super) fn is_stored(&self, slot: u16) -> bool {
        self.namespaces[usize::from(slot)].is_some_and(|namespace| namespace.stored)
    }

    /// An upper bound of the sizes of all values, which stays up to date.
    pub(crate) fn largest_value(&self) -> &Arc<AtomicU32> {
        &self.changes.largest_value
    }

    /// Notes a new record.
    #[inline]
    pub(super) fn note_held(&mut self, header: &Header, handle: super::segments::Handle) {
        if header.cold_len() > self.changes.largest_value.load(Ordering::Relaxed) {
            self.changes.largest_value.store(header.cold_len(), Ordering::Relaxed);
        }
        let is_stored = self.is_stored(header.namespace());
        if self.cold.is_some() {
            Header::set_in_store(self.log.record_mut(handle), is_stored);
        }
        if is_stored && !self.changes.quiet {
            let key = header.key(self.log.record(handle)).into();
            self.note_change(header, key);
        }
    }

    /// Notes a dropped record.
    #[inline]
    pub(super) fn note_gone(&mut self, header: &Header, record: &[u8]) {
        if self.is_stored(header.namespace()) {
            self.note_change(header, header.key(record).into());
        }
    }

    /// As `note_gone`, for a record that is still in its segment.
    #[inline]
    pub(super) fn note_gone_at(&mut self, handle: super::segments::Handle) {
        let header = Header::read(self.log.record(handle));
        if self.is_stored(header.namespace()) {
            let key = header.key(self.log.record(handle)).into();
            self.note_change(&header, key);
        }
    }

    fn note_change(&mut self, header: &Header, key: Box<[u8]>) {
        let (slot, hash) = (NamespaceSlot(header.namespace()), KeyHash(header.hash));
        let changed = Changed { slot, hash, key };
        self.note_unstored(header.hash);
        if self.changes.entries.last() != Some(&changed) {
            self.changes.entries.push(changed);
        }
    }

    /// Whether the current entries are being restored from the disk.
    pub(super) fn is_quiet(&self) -> bool {
        self.changes.quiet
    }

    /// Notes a raised watermark, even during a restore.
    pub(super) fn note_watermark(&mut self, slot: u16, local: usize) {
        if self.is_stored(slot) {
            self.changes.watermarks.insert((slot, self.placement.partition(local)));
        }
    }

    /// Runs `change` without noting new entries: they are stored already. Entries that it evicts are noted.
    pub(crate) fn quietly<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        self.changes.quiet = true;
        let done = change(self);
        self.changes.quiet = false;
        done
    }

    /// The keys that changed, in order; some of them twice.
    pub(crate) fn take_changes(&mut self) -> Vec<Changed> {
        self.forget_unstored();
        std::mem::take(&mut self.changes.entries)
    }

    /// Takes at most `most` raised watermarks. They must be stored before the changes that raised them.
    pub(crate) fn take_risen(&mut self, most: usize) -> Vec<(NamespaceSlot, PartitionId)> {
        let mut taken = Vec::new();
        while taken.len() < most
            && let Some((slot, partition)) = self.changes.watermarks.pop_first()
        {
            taken.push((NamespaceSlot(slot), partition));
        }
        taken
    }

    /// Whether no entry has changed.
    #[inline]
    pub(crate) fn is_unchanged(&self) -> bool {
        self.changes.entries.is_empty()
    }
}
