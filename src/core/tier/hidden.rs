//! Hidden stubs: the items of an earlier process's directories, until a peer confirms them (tier/README.md).
//!
//! They are outside the memtable, so no request and no Merkle tree sees them. Each partition packs its stubs, and
//! finds them through a sorted index. A stub keeps no version or namespace: the peer lists those with the entry hash.
//!
//! Invariants:
//! - `take` returns a stub only for its exact entry hash.
//! - Dropping a stub is always safe, because its value is then fetched from a peer.

use super::directory::{Item, take};
use crate::id::{KeyHash, PartitionId};
use crate::merkle::entry_hash;
use crate::time::Mono;
use crate::value::Version;
use crate::wire::anti_entropy::KeyItem;
use std::collections::BTreeMap;
use std::time::Duration;

/// All stubs are dropped after this long without a confirmation.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// A generous estimate of the bytes of a partition's map item.
const PARTITION_BYTES: u64 = 192;
/// Buffers grow by 1/`GROWTH_SHARE`, so that little memory is unused.
const GROWTH_SHARE: usize = 16;
/// The length of an index entry whose stub was taken.
const TAKEN: u16 = 0;

/// Where a packed stub is: `entry hash 8 | flags 1 | details`, as in a directory.
#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    /// The low bits of the key hash. Keys with the same tag displace each other.
    tag: u32,
    offset: u32,
}

#[derive(Debug, Default)]
struct Partition {
    /// Each stub follows its length, in two bytes. The newest comes first.
    packed: Vec<u8>,
    index: Vec<IndexEntry>,
    is_sorted: bool,
    /// The number of stubs that were taken, and still use memory.
    taken: usize,
    newest: Version,
}

fn tag_of(hash: KeyHash) -> u32 {
    u32::try_from(hash.0 & u64::from(u32::MAX)).expect("masked")
}

/// The stub at `offset`, with its length.
fn stub_at(packed: &[u8], offset: u32) -> &[u8] {
    let rest = &packed[offset as usize..];
    &rest[..2 + usize::from(u16::from_le_bytes([rest[0], rest[1]]))]
}

fn reserve<T>(buffer: &mut Vec<T>, more: usize) {
    if buffer.capacity() - buffer.len() < more {
        buffer.reserve_exact(more + buffer.len() / GROWTH_SHARE);
    }
}

impl Partition {
    fn bytes(&self) -> u64 {
        PARTITION_BYTES + (self.packed.capacity() + self.index.capacity() * size_of::<IndexEntry>()) as u64
    }

    fn push(&mut self, tag: u32, stub: &[u8]) {
        let (Ok(offset), Ok(length)) = (u32::try_from(self.packed.len()), u16::try_from(stub.len())) else { return };
        reserve(&mut self.packed, 2 + stub.len());
        reserve(&mut self.index, 1);
        self.packed.extend(length.to_le_bytes().iter().chain(stub));
        self.index.push(IndexEntry { tag, offset });
        self.is_sorted = false;
    }

    /// Sorts the index, and frees the stubs that were taken or have a newer one.
    fn compact(&mut self) {
        self.index.sort_unstable_by_key(|entry| (entry.tag, entry.offset));
        self.index.dedup_by_key(|entry| entry.tag);
        self.index.retain(|entry| stub_at(&self.packed, entry.offset).len() > 2);
        self.index.shrink_to_fit();
        let length = self.index.iter().map(|entry| stub_at(&self.packed, entry.offset).len()).sum();
        let old = std::mem::replace(&mut self.packed, Vec::with_capacity(length));
        for entry in &mut self.index {
            let stub = stub_at(&old, entry.offset);
            entry.offset = u32::try_from(self.packed.len()).unwrap_or(entry.offset);
            self.packed.extend_from_slice(stub);
        }
        (self.is_sorted, self.taken) = (true, 0);
    }

    /// Removes the stub of a key, if it has this entry hash. Returns its bytes after that hash.
    fn take(&mut self, hash: KeyHash, entry_hash: u64) -> Option<Vec<u8>> {
        if !self.is_sorted {
            self.compact();
        }
        let offset = self.index[self.index.binary_search_by_key(&tag_of(hash), |entry| entry.tag).ok()?].offset;
        let stub = stub_at(&self.packed, offset)[2..].strip_prefix(&entry_hash.to_le_bytes())?.to_vec();
        self.packed[offset as usize..][..2].copy_from_slice(&TAKEN.to_le_bytes());
        self.taken += 1;
        // Real stubs need this memory before the partition is ready.
        if 2 * self.taken >= self.index.len() {
            self.compact();
        }
        Some(stub)
    }
}

/// A stub that a peer has confirmed.
#[derive(Debug)]
pub(crate) struct Confirmed {
    stub: Vec<u8>,
    listed: KeyItem,
}

impl Confirmed {
    /// The stub as its directory listed it.
    pub(crate) fn item(&self) -> Option<Item<'_>> {
        let mut bytes = self.stub.as_slice();
        let [flags] = take(&mut bytes)?;
        Item::take_details(&mut bytes, flags, (self.listed.namespace, self.listed.version), 0)
    }
}

/// The hidden stubs of a shard.
#[derive(Debug, Default)]
pub(crate) struct HiddenStubs {
    partitions: BTreeMap<PartitionId, Partition>,
    bytes: u64,
    /// `push` has reached its limit, and compaction freed too little.
    is_full: bool,
    /// When all stubs are dropped. `None` after a confirmation, until the next `expire`.
    expires_at: Option<Mono>,
}

impl HiddenStubs {
    /// Bytes held.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether there is no stub.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Adds a stub, which is older than all others. Returns whether more fit into `bytes_max`. The last stub may exceed
    /// that by one growth step of its partition.
    pub(crate) fn push(&mut self, partition: PartitionId, hash: KeyHash, item: &Item<'_>, bytes_max: u64) -> bool {
        if self.bytes >= bytes_max && !self.is_full {
            // The ring file also has the overwritten values of each key.
            self.partitions.values_mut().for_each(Partition::compact);
            self.count_bytes();
            self.is_full = self.bytes >= bytes_max - bytes_max / 8;
        }
        if self.is_full && self.bytes >= bytes_max {
            return false;
        }
        let mut stub = entry_hash(hash, item.version, item.expires_at, item.hold_until).to_le_bytes().to_vec();
        stub.push(item.flags());
        item.put_details(0, &mut stub);
        self.bytes -= self.partitions.get(&partition).map_or(0, Partition::bytes);
        let stubs = self.partitions.entry(partition).or_default();
        stubs.push(tag_of(hash), &stub);
        stubs.newest = stubs.newest.max(item.version);
        self.bytes += stubs.bytes();
        true
    }

    /// Removes and returns the stub with the entry hash that a peer has listed.
    pub(crate) fn take(&mut self, partition: PartitionId, listed: &KeyItem) -> Option<Confirmed> {
        let stubs = self.partitions.get_mut(&partition)?;
        self.bytes -= stubs.bytes();
        let stub = stubs.take(listed.hash, listed.entry_hash);
        self.bytes += stubs.bytes();
        let stub = stub?;
        self.expires_at = None;
        Some(Confirmed { stub, listed: *listed })
    }

    /// The newest version among the stubs that a partition has had, until they are dropped.
    pub(crate) fn newest(&self, partition: PartitionId) -> Option<Version> {
        self.partitions.get(&partition).map(|stubs| stubs.newest)
    }

    /// Keeps only the stubs of the partitions that `keep` selects.
    pub(crate) fn retain(&mut self, keep: impl Fn(PartitionId) -> bool) {
        self.partitions.retain(|partition, _| keep(*partition));
        self.count_bytes();
    }

    /// Drops whole partitions until at most `bytes_max` are held.
    pub(crate) fn shrink_to(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max
            && let Some((_, stubs)) = self.partitions.pop_last()
        {
            self.bytes -= stubs.bytes();
        }
    }

    /// Drops all stubs if no peer has confirmed one for `IDLE_MAX`. Call it periodically.
    pub(crate) fn expire(&mut self, now: Mono) {
        if *self.expires_at.get_or_insert(now + IDLE_MAX) <= now {
            self.shrink_to(0);
        }
    }

    fn count_bytes(&mut self) {
        self.bytes = self.partitions.values().map(Partition::bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{tier::directory::tests::item, time::Wall};

    const PARTITION: PartitionId = PartitionId(0);

    fn listed(hash: u64, item: &Item<'_>) -> KeyItem {
        let (Item { namespace, version, .. }, hash) = (*item, KeyHash(hash));
        let entry_hash = entry_hash(hash, version, item.expires_at, item.hold_until);
        KeyItem { namespace, hash, version, entry_hash, ghost: false, gone: false, gone_at: Wall(u64::MAX) }
    }

    #[test]
    fn only_the_same_entry_hash_confirms_a_stub_and_only_once() {
        let mut hidden = HiddenStubs::default();
        let stub = Item { expires_at: Some(Wall(1 << 41)), ..item(b"k", 5) };
        assert!(hidden.push(PARTITION, KeyHash(1), &stub, 1 << 20));
        for other in [Item { version: item(b"k", 6).version, ..stub }, item(b"k", 5)] {
            assert!(hidden.take(PARTITION, &listed(1, &other)).is_none());
        }
        assert!(hidden.take(PARTITION, &listed(1 + (1 << 40), &stub)).is_none(), "another key with the same tag");
        assert_eq!(hidden.take(PARTITION, &listed(1, &stub)).unwrap().item(), Some(stub));
        assert!(hidden.take(PARTITION, &listed(1, &stub)).is_none());
    }

    #[test]
    fn overwritten_values_make_room_for_other_keys_and_confirmed_stubs_free_their_memory() {
        let (mut hidden, bytes_max) = (HiddenStubs::default(), 16 << 10);
        for at in (0..5_000).rev() {
            assert!(hidden.push(PARTITION, KeyHash(at / 25), &item(b"key", at), bytes_max));
        }
        for key in 0..200 {
            let newest = item(b"key", key * 25 + 24);
            assert_eq!(hidden.take(PARTITION, &listed(key, &newest)).unwrap().item(), Some(newest));
        }
        assert_eq!(hidden.bytes(), PARTITION_BYTES);
    }

    #[test]
    fn stubs_are_bounded_in_memory_and_in_time() {
        let (mut hidden, bytes_max) = (HiddenStubs::default(), 16 << 10);
        let kept = (0..5_000).take_while(|at| hidden.push(PARTITION, KeyHash(*at), &item(b"key", *at), bytes_max));
        assert!((500..1_000).contains(&kept.count()));
        assert!(hidden.bytes() <= bytes_max + bytes_max / 8);
        hidden.expire(Mono(0));
        assert!(hidden.take(PARTITION, &listed(3, &item(b"key", 3))).is_some());
        hidden.expire(Mono(0) + IDLE_MAX);
        assert!(!hidden.is_empty(), "a confirmation restarts the delay");
        hidden.expire(Mono(0) + IDLE_MAX * 2);
        assert!(hidden.is_empty() && hidden.bytes() == 0);
    }
}
