//! The keys without a value that a large transaction has read and not written. Each takes about 30 bytes beside its
//! name, and no lock. A large commit reads it again while the other keys have their intents.

use super::Key;
use super::step::Revision;
use crate::id::NamespaceId;
use crate::value::Version;
use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use std::hash::BuildHasher;

/// What the current attempt has done with an absent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    Unused,
    Read,
    /// It was deleted, which has no effect unless the key may be evicted.
    Deleted,
    /// The key has left the set.
    Removed,
}

#[derive(Debug)]
struct Entry {
    /// The offset of its name in `names`.
    at: u32,
    /// The index of its tombstone's version in `versions`; `u32::MAX` without one.
    version: u32,
    namespace: NamespaceId,
    length: u16,
    usage: Usage,
}

/// See the module. A key keeps its index.
#[derive(Debug)]
pub(super) struct AbsentKeys {
    hasher: FixedState,
    /// The hash and the index of each key. The table then grows without reading the names.
    table: HashTable<(u32, u32)>,
    entries: Vec<Entry>,
    names: Vec<u8>,
    versions: Vec<Version>,
    /// The number of keys that this attempt has used.
    used: usize,
}

fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

fn is_used(usage: Usage) -> bool {
    matches!(usage, Usage::Read | Usage::Deleted)
}

impl AbsentKeys {
    /// Clients must not know `seed`.
    pub(super) fn new(seed: u64) -> Self {
        let (hasher, table) = (FixedState::with_seed(seed), HashTable::new());
        Self { hasher, table, entries: Vec::new(), names: Vec::new(), versions: Vec::new(), used: 0 }
    }

    fn hash(&self, key: &Key) -> u32 {
        u32::try_from(self.hasher.hash_one((key.0.0, &key.1[..])) >> 32).unwrap_or_default()
    }

    fn name(&self, entry: &Entry) -> &[u8] {
        &self.names[entry.at as usize..][..usize::from(entry.length)]
    }

    /// The index of a key.
    #[inline]
    pub(super) fn find(&self, key: &Key) -> Option<usize> {
        if self.entries.is_empty() {
            return None;
        }
        let hash = self.hash(key);
        let is_key = |entry: &Entry| entry.namespace == key.0 && *self.name(entry) == key.1;
        let found = self.table.find(spread(hash), |(of, at)| *of == hash && is_key(&self.entries[*at as usize]));
        found.map(|(_, at)| *at as usize).filter(|at| self.entries[*at].usage != Usage::Removed)
    }

    /// Adds a key that has never been in the set. Returns `false` if the set is full.
    pub(super) fn insert(&mut self, key: &Key, version: Version) -> bool {
        let sizes = [self.entries.len(), self.names.len(), self.versions.len()].map(u32::try_from);
        let ([Ok(index), Ok(at), Ok(next)], Ok(length)) = (sizes, u16::try_from(key.1.len())) else { return false };
        let (hash, has_version) = (self.hash(key), version != Version::ZERO);
        self.table.insert_unique(spread(hash), (hash, index), |(hash, _)| spread(*hash));
        self.names.extend_from_slice(&key.1);
        self.versions.extend(has_version.then_some(version));
        let version = if has_version { next } else { u32::MAX };
        self.entries.push(Entry { at, version, namespace: key.0, length, usage: Usage::Unused });
        true
    }

    /// The number of indexes.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The number of keys that this attempt has used.
    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// The key at an index, if this attempt has used it.
    pub(super) fn used_key(&self, index: usize) -> Option<Key> {
        let entry = Some(&self.entries[index]).filter(|entry| is_used(entry.usage))?;
        Some((entry.namespace, Bytes::copy_from_slice(self.name(entry))))
    }

    pub(super) fn revision(&self, index: usize) -> Revision {
        let version = self.versions.get(self.entries[index].version as usize).copied().unwrap_or_default();
        Revision { version, is_live: false }
    }

    pub(super) fn usage(&self, index: usize) -> Usage {
        self.entries[index].usage
    }

    /// Raises the usage of a key.
    pub(super) fn mark(&mut self, index: usize, usage: Usage) {
        let before = self.usage(index);
        self.entries[index].usage = usage.max(before);
        self.used = self.used + usize::from(is_used(usage.max(before))) - usize::from(is_used(before));
    }

    /// Another attempt begins.
    pub(super) fn restart(&mut self) {
        self.entries.iter_mut().filter(|entry| is_used(entry.usage)).for_each(|entry| entry.usage = Usage::Unused);
        self.used = 0;
    }

    /// Its memory. A vector's spare capacity is not resident.
    pub(super) fn memory(&self) -> usize {
        self.table.allocation_size()
            + size_of_val(&self.entries[..])
            + self.names.len()
            + size_of_val(&self.versions[..])
    }
}
