//! Scans a partition's entries for a new owner, and marks the popular ones.
//!
//! A new owner has no use counts, so it would evict the first arrivals, popular or not. So range transfer and resync
//! send a popularity flag with each entry, and the receiver adopts it. Sending popular entries first would not help,
//! because no client reads from a new owner before the transfer ends.
//!
//! An entry is popular if it was used twice since its segment was last cleaned. `tests/bench/hit_ratio.rs` compares the
//! thresholds. The table has the hit ratio in percent of a node that received all entries of a full node, over one
//! request per entry. Its memory is all, a half, a quarter or an eighth of the full node's. Marking the whole main
//! queue as popular was worse than no flags at an eighth.
//!
//! ```text
//!                        no flags   used once   twice   three times
//! zipf 1.0, all             79.88       80.27   80.21         80.06
//! zipf 1.0, half            65.83       70.91   75.21         72.36
//! zipf 1.0, quarter         54.37       55.93   58.22         59.97
//! zipf 1.0, eighth          43.73       42.89   43.92         46.30
//! zipf 1.2, half            86.87       92.62   92.05         91.63
//! zipf 1.2, eighth          72.37       74.93   78.48         81.03
//! ```

use super::Entries;
use crate::storage::{NamespaceSlot, record::Header, segments::Handle};
use crate::{
    id::{KeyHash, PartitionId},
    tier::Stub,
    value::Entry,
};
use std::ops::RangeInclusive;

/// Uses that make an entry popular.
const POPULAR_USES: u8 = 2;

/// One entry of a partition.
#[derive(Clone, Copy, Debug)]
pub struct Scanned<'a> {
    /// Its namespace here.
    pub slot: NamespaceSlot,
    /// The key's hash.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
    /// The entry. With a `stub` its value is empty.
    pub entry: Entry<'a>,
    /// The value is only on the disk.
    pub stub: Option<Stub>,
    /// Whether it is popular.
    pub popular: bool,
}

impl Entries {
    /// Calls `visit` with every entry of a partition, in an arbitrary but deterministic order.
    pub fn scan_partition<'a>(&'a self, partition: PartitionId, mut visit: impl FnMut(Scanned<'a>)) {
        for held in self.walk(self.placement.local_partition(partition)).filter_map(|handle| self.scanned(handle)) {
            visit(held);
        }
    }

    /// As `scan_partition`, for a range within one partition. Of the other records it reads only the hash.
    pub(crate) fn scan_range<'a>(&'a self, hashes: RangeInclusive<KeyHash>, visit: impl FnMut(Scanned<'a>)) {
        let is_inside = |handle: &Handle| hashes.contains(&KeyHash(Header::read(self.log.record(*handle)).hash));
        let inside = self.walk(self.placement.local(hashes.start().0)).filter(is_inside);
        inside.filter_map(|handle| self.scanned(handle)).for_each(visit);
    }

    /// The hash up to which about `records` records follow `from`, at most the last one of its partition. It is an
    /// estimate, which holds because hashes are uniform within a partition.
    pub(crate) fn hash_after(&self, from: KeyHash, records: usize) -> KeyHash {
        let (width, count) = (self.placement.width(), self.index.count(self.placement.local(from.0)));
        let span = if count <= records { width } else { width * records as u128 / count as u128 };
        let last = u128::from(from.0) | (width - 1);
        KeyHash(u64::try_from(last.min(u128::from(from.0) + span)).expect("a partition ends at a hash"))
    }

    /// The number of partitions with at least this many records.
    pub(crate) fn partitions_from(&self, records: u64) -> u64 {
        (0..self.index.partitions()).filter(|local| self.index.count(*local) as u64 >= records).count() as u64
    }

    /// The entries of all keys with this hash, in any namespace.
    pub(crate) fn scan_hash(&self, hash: KeyHash) -> impl Iterator<Item = Scanned<'_>> {
        let candidates = self.index.candidates(self.placement.local(hash.0), hash.0);
        candidates.filter_map(|handle| self.scanned(handle)).filter(move |held| held.hash == hash)
    }

    /// `None`: the record was flushed.
    #[inline]
    fn scanned(&self, handle: Handle) -> Option<Scanned<'_>> {
        let record = self.log.record(handle);
        let header = Header::read(record);
        (!self.is_unswept(header.namespace(), header.hlc)).then(|| Scanned {
            slot: NamespaceSlot(header.namespace()),
            hash: KeyHash(header.hash),
            key: header.key(record),
            entry: self.entry(handle),
            stub: self.stub_at(handle),
            popular: header.frequency() >= POPULAR_USES,
        })
    }

    /// Raises the use count of an entry to that of a popular one.
    pub(in crate::storage) fn mark_popular(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        let Some(handle) = self.find(slot, hash.0, key) else { return };
        let record = self.log.record_mut(handle);
        let mut header = Header::read(record);
        if header.frequency() < POPULAR_USES {
            header.set_frequency(record, POPULAR_USES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{ActorId, ShardId},
        storage::{Lookup, Memtable, MemtableConfig},
        time::Wall,
        value::{Body, Hlc, Version},
    };

    const SLOT: NamespaceSlot = NamespaceSlot(0);
    const NOW: Wall = Wall(1_000_000);

    fn table(limit: u64) -> Memtable {
        let config = MemtableConfig { limit, partitions: 4, shards: 1, shard: ShardId(0), seed: 1 };
        let mut table = Memtable::new(config);
        table.namespace(SLOT, true, 3);
        table
    }

    fn hash(key: u64) -> KeyHash {
        KeyHash(key.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn put(table: &mut Memtable, key: u64) {
        let version = Version { hlc: Hlc::at(NOW), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(&[7; 200]) };
        let _ = table.put(NOW, SLOT, hash(key), &key.to_be_bytes(), &entry, Default::default());
    }

    fn holds(table: &Memtable, key: u64) -> bool {
        matches!(table.peek(SLOT, hash(key), &key.to_be_bytes()), Lookup::Found(_))
    }

    /// Gives all of `from` to a table that can keep about a quarter; how many of the keys below 500 it keeps.
    fn kept(from: &Memtable, credited: bool) -> usize {
        let mut to = table(from.limit() / 8);
        for partition in (0..4).map(PartitionId) {
            from.entries.scan_partition(partition, |held| {
                let _ = to.put(NOW, held.slot, held.hash, held.key, &held.entry, Default::default());
                if credited && held.popular {
                    to.credit(held.slot, held.hash, held.key);
                }
            });
        }
        (0..500).filter(|key| holds(&to, *key)).count()
    }

    #[test]
    fn what_was_used_stays_with_a_newcomer_that_cannot_hold_everything() {
        let mut from = table(4 << 20);
        (0..8_000).for_each(|key| put(&mut from, key));
        for key in (0..500u64).chain(0..500) {
            let _ = from.get(SLOT, hash(key), &key.to_be_bytes());
        }
        assert_eq!((from.stats().entries, from.stats().evictions), (8_000, 0));
        assert_eq!(kept(&from, true), 500);
        assert!(kept(&from, false) < 250, "without the credit they go as others do");
    }

    #[test]
    fn who_was_told_tells_others_and_an_unknown_key_gets_no_credit() {
        let mut table = table(1 << 20);
        put(&mut table, 1);
        let popular = |table: &Memtable| {
            let mut found = Vec::new();
            (0..4).for_each(|at| table.entries.scan_partition(PartitionId(at), |held| found.push(held.popular)));
            assert!(table.entries.scan_hash(hash(1)).map(|held| held.popular).eq(found.iter().copied()));
            found[0]
        };
        table.credit(SLOT, hash(2), &2u64.to_be_bytes());
        let _ = table.get(SLOT, hash(1), &1u64.to_be_bytes());
        assert!(!popular(&table), "one use says little");
        table.credit(SLOT, hash(1), &1u64.to_be_bytes());
        assert!(popular(&table));
    }
}
