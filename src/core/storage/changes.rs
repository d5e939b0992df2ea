//! Tracks which records of durable namespaces changed, so that `replica::durable` can write them to disk.
//!
//! Every new record passes `tree_add`. A record ends by expiry, eviction, collection, or with its partition. Each of
//! these events notes the key, not the entry. The disk gets the entry that is held when the list is taken, so a key
//! that changed twice is stored once. A value that expires into a tombstone is no change, because the stored value does
//! the same. Other namespaces cost nothing.
//!
//! This file also tracks the largest value of any namespace, because every new record passes through it.

use super::{NamespaceSlot, record::Header};
use crate::id::{KeyHash, PartitionId};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicU32},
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
