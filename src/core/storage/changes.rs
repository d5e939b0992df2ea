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

/// A position in the list of changed keys.
pub(super) struct Savepoint(usize);

impl Changes {
    #[inline]
    pub(super) fn largest_value(&self) -> &Arc<AtomicU32> {
        &self.largest_value
    }

    #[inline]
    pub(super) fn is_quiet(&self) -> bool {
        self.quiet
    }

    pub(super) fn set_quiet(&mut self, quiet: bool) {
        self.quiet = quiet;
    }

    /// Notes the key of a record, unless it is the last noted one.
    #[inline]
    pub(super) fn note_key(&mut self, header: &Header, key: Box<[u8]>) {
        let changed = Changed { slot: NamespaceSlot(header.namespace()), hash: KeyHash(header.hash), key };
        if self.entries.last() != Some(&changed) {
            self.entries.push(changed);
        }
    }

    #[inline]
    pub(super) fn has_keys(&self) -> bool {
        !self.entries.is_empty()
    }

    #[inline]
    pub(super) fn take_keys(&mut self) -> Vec<Changed> {
        std::mem::take(&mut self.entries)
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint(self.entries.len())
    }

    /// Forgets the keys that were noted after `savepoint`.
    pub(super) fn roll_back(&mut self, savepoint: Savepoint) {
        self.entries.truncate(savepoint.0);
    }

    #[inline]
    pub(super) fn note_watermark(&mut self, slot: u16, partition: PartitionId) {
        self.watermarks.insert((slot, partition));
    }

    #[inline]
    pub(super) fn take_watermarks(&mut self, most: usize) -> Vec<(NamespaceSlot, PartitionId)> {
        let mut taken = Vec::new();
        while taken.len() < most
            && let Some((slot, partition)) = self.watermarks.pop_first()
        {
            taken.push((NamespaceSlot(slot), partition));
        }
        taken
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

    /// Notes a new record.
    #[inline]
    pub(super) fn note_held(&mut self, header: &Header, handle: super::segments::Handle) {
        if header.cold_len() > self.largest_value().load(Ordering::Relaxed) {
            self.largest_value().store(header.cold_len(), Ordering::Relaxed);
        }
        let is_stored = self.is_stored(header.namespace());
        if self.has_tier() {
            Header::set_in_store(self.log.record_mut(handle), is_stored);
        }
        if is_stored && !self.is_quiet() {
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
}
