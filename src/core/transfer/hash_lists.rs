//! Sorted key hashes of the partitions that this shard sends, so that a range transfer reads its partition once
//! (transfer/README.md).
//!
//! A list has only hashes. Each part looks them up, so it has the present entry or ghost of each listed key. A key that
//! was created after the list is missing from the part, as if the part had been made with the list and then delayed.
//! The protocol tolerates that if the part's other statements were true at that time, too. So a list is taken again:
//! - if its `ListBasis` has changed;
//! - if a transfer starts, because the asker may have lost the writes that it received directly.
//!
//! Lists are a cache. They are bounded and expire, and a request without a list reads the partition again.

use crate::{
    id::{NamespaceId, NodeId, PartitionId},
    replica::Replica,
    ring::LayoutName,
    time::Mono,
    value::Version,
    wire::peer::ReplicaState,
};
use std::{collections::BTreeMap, time::Duration};

/// An unused list is dropped after this time. At the lowest rate, requests of one partition are 16 s apart.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The memory limit divided by these bounds one list, and all lists.
const LIST_SHARE: u64 = 128;
const TOTAL_SHARE: u64 = 32;
/// Bytes of a list beside its hashes and watermarks.
const LIST_BYTES: u64 = 256;

/// The asker and the partition of a transfer.
pub(super) type TransferName = (NodeId, PartitionId);

/// The state of the source when it took a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListBasis {
    /// The source refuses writes of older layouts since the list was taken.
    pub(super) layout: LayoutName,
    pub(super) resets: u64,
    /// A list of a syncing copy lacks entries that a Ready copy must send.
    pub(super) state: ReplicaState,
    /// The non-zero tombstone watermarks. The asker drops unlisted entries at or below them.
    pub(super) tombstones: Vec<(NamespaceId, Version)>,
}

/// The hashes of a partition's entries and ghosts after `after`.
#[derive(Debug)]
pub(super) struct HashList {
    basis: ListBasis,
    after: Option<u64>,
    /// Sorted, each once.
    hashes: Vec<u64>,
    /// The partition has more hashes after the last one.
    is_truncated: bool,
}

impl HashList {
    /// The listed hashes after `after`.
    pub(super) fn after(&self, after: Option<u64>) -> &[u64] {
        &self.hashes[self.hashes.partition_point(|hash| Some(*hash) <= after)..]
    }

    /// The last listed hash, unless the partition ends with it.
    pub(super) fn end(&self) -> Option<u64> {
        self.hashes.last().copied().filter(|_| self.is_truncated)
    }

    pub(super) fn bytes(&self) -> u64 {
        let tombstones = self.basis.tombstones.capacity() * size_of::<(NamespaceId, Version)>();
        LIST_BYTES + (self.hashes.capacity() * size_of::<u64>() + tombstones) as u64
    }

    fn continues(&self, basis: &ListBasis, after: Option<u64>) -> bool {
        self.basis == *basis && self.after <= after && (!self.is_truncated || !self.after(after).is_empty())
    }
}

/// The lists of one shard, with the time at which each expires.
#[derive(Debug, Default)]
pub(crate) struct HashLists {
    lists: BTreeMap<TransferName, (HashList, Mono)>,
    bytes: u64,
    /// How often a partition was read.
    #[cfg(test)]
    pub(crate) reads: u64,
}

impl HashLists {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Removes and returns the list of a transfer.
    pub(super) fn remove(&mut self, name: TransferName) -> Option<HashList> {
        let (list, _) = self.lists.remove(&name)?;
        self.bytes -= list.bytes();
        Some(list)
    }

    /// Removes and returns the list for the part after `after`. Reads the partition if no valid list is kept.
    pub(super) fn take(
        &mut self,
        replica: &Replica,
        name: TransferName,
        basis: ListBasis,
        after: Option<u64>,
    ) -> HashList {
        if let Some(list) = self.remove(name).filter(|list| list.continues(&basis, after)) {
            return list;
        }
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let mut hashes = Vec::new();
        replica.scan(name.1, |held| hashes.push(held.hash.0));
        replica.scan_ghosts(name.1, |_, ghost| hashes.push(ghost.hash.0));
        hashes.retain(|hash| Some(*hash) > after);
        hashes.sort_unstable();
        hashes.dedup();
        HashList { basis, after, hashes, is_truncated: false }
    }

    /// Truncates a list to the size that a shard with this `memory` may keep. `None`: no hash fits.
    pub(super) fn fitted(&self, mut list: HashList, memory: u64) -> Option<HashList> {
        let bytes = (memory / LIST_SHARE).min((memory / TOTAL_SHARE).saturating_sub(self.bytes));
        let most = usize::try_from(bytes.saturating_sub(LIST_BYTES)).unwrap_or(usize::MAX) / size_of::<u64>();
        list.is_truncated |= list.hashes.len() > most;
        list.hashes.truncate(most);
        list.hashes.shrink_to_fit();
        (most > 0).then_some(list)
    }

    /// Keeps a list for the next request. The caller has reserved its bytes.
    pub(super) fn keep(&mut self, now: Mono, name: TransferName, list: HashList) {
        self.remove(name);
        self.bytes += list.bytes();
        self.lists.insert(name, (list, now + KEPT_FOR));
    }

    /// Drops the lists of transfers that have stopped.
    pub(crate) fn expire(&mut self, now: Mono) {
        self.lists.retain(|_, (_, expires)| *expires > now);
        self.bytes = self.lists.values().map(|(list, _)| list.bytes()).sum();
    }
}
