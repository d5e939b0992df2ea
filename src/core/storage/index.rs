//! The hash index: one or four tables per partition. They store 32-bit handles and no keys, at 5 bytes per bucket.
//!
//! A table grows by doubling, and all partitions have about the same number of entries. With one table each, all would
//! double at about the same time and leave the index half empty. So a partition's tables take unequal shares
//! (`SHARES`), and grow at different times. That keeps the bytes per entry nearly constant, and shortens the stall of a
//! rehash.
//!
//! Callers check `growth` before an insert, because the index counts against the memory limit. The iteration order is
//! deterministic: it depends only on the history of calls.

use crate::id::{KeyHash, PartitionId, ShardId};
use hashbrown::HashTable;

/// Maps partitions to a shard's local numbers: partition `p` belongs to shard `p % shards`, under the number
/// `p / shards`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    partitions: u16,
    shards: u16,
    shard: u16,
}

impl Placement {
    pub(super) fn new(partitions: u16, shards: u16, shard: ShardId) -> Self {
        assert!(partitions.is_power_of_two(), "a ring has a power of two of partitions");
        assert!(shard.0 < shards, "shards are numbered from zero");
        Self { partitions, shards, shard: shard.0 }
    }

    #[inline]
    pub(super) fn local(self, hash: u64) -> usize {
        let partition = KeyHash(hash).partition(self.partitions);
        debug_assert!(partition.0 % self.shards == self.shard, "{partition:?} is another shard's");
        // A division takes as long as a lookup.
        usize::from(if self.shards.is_power_of_two() {
            partition.0 >> self.shards.trailing_zeros()
        } else {
            partition.0 / self.shards
        })
    }

    pub(super) fn local_partition(self, partition: PartitionId) -> usize {
        assert!(partition.0 % self.shards == self.shard, "{partition:?} is another shard's");
        usize::from(partition.0 / self.shards)
    }

    /// The number of hashes in a partition.
    pub(super) fn width(self) -> u128 {
        (1 << u64::BITS) / u128::from(self.partitions)
    }

    /// The partition with this local number.
    pub(super) fn partition(self, local: usize) -> PartitionId {
        PartitionId(u16::try_from(local).expect("no more than there are in all") * self.shards + self.shard)
    }

    /// How many partitions a shard has.
    pub(super) fn count(self) -> usize {
        usize::from(self.partitions.div_ceil(self.shards))
    }
}

/// Tables of `u32`s found by a key's hash: handles of records, or sequence numbers of ghosts.
pub(super) struct Index<const EACH: usize> {
    /// `EACH` for each partition.
    tables: Vec<HashTable<u32>>,
    bytes: u64,
}

/// Mixes a key hash. The hashes of one table share their top bits, the partition, but the table takes its tags from
/// there.
#[inline]
fn spread(hash: u64) -> u64 {
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The upper bounds of the first three tables' shares, in 256ths of a partition's entries. Each share is 2^(1/4) times
/// the previous one.
const SHARES: [u8; 3] = [48, 106, 175];
/// The number of tables of a partition that has several.
pub(super) const SEVERAL: usize = SHARES.len() + 1;

/// The table of an entry. It is chosen by bits that the table uses neither for tags nor for bucket positions.
#[inline]
fn table_of<const EACH: usize>(local: usize, spread: u64) -> usize {
    const { assert!(EACH == 1 || EACH == SEVERAL) };
    if EACH == 1 {
        return local;
    }
    let byte = spread.to_be_bytes()[2];
    local * EACH + SHARES.iter().map(|end| usize::from(byte >= *end)).sum::<usize>()
}

impl<const EACH: usize> Index<EACH> {
    pub(super) fn new(partitions: usize) -> Self {
        let tables = partitions * EACH;
        let bytes = (tables * size_of::<HashTable<u32>>()) as u64;
        Self { tables: (0..tables).map(|_| HashTable::new()).collect(), bytes }
    }

    fn parts(local: usize) -> std::ops::Range<usize> {
        local * EACH..(local + 1) * EACH
    }

    #[inline]
    pub(super) fn find(&self, local: usize, hash: u64, mut is_match: impl FnMut(u32) -> bool) -> Option<u32> {
        let hash = spread(hash);
        self.tables[table_of::<EACH>(local, hash)].find(hash, |found| is_match(*found)).copied()
    }

    /// All values that may have this hash.
    pub(super) fn candidates(&self, local: usize, hash: u64) -> impl Iterator<Item = u32> + '_ {
        let hash = spread(hash);
        self.tables[table_of::<EACH>(local, hash)].iter_hash(hash).copied()
    }

    /// An upper bound of the bytes that an insert may add; zero if its table has spare capacity. The old table is not
    /// subtracted, because it lives until the rehash ends.
    pub(super) fn growth(&self, local: usize, hash: u64) -> u64 {
        let table = &self.tables[table_of::<EACH>(local, spread(hash))];
        if table.len() < table.capacity() {
            return 0;
        }
        let buckets = (table.num_buckets() * 2).max(8) as u64;
        buckets * 5 + 64
    }

    /// Adds `value`, which is not in the table; `hash_of` gives the hash of any value in it.
    #[inline]
    pub(super) fn insert(&mut self, local: usize, hash: u64, value: u32, hash_of: impl Fn(u32) -> u64) {
        let hash = spread(hash);
        let table = &mut self.tables[table_of::<EACH>(local, hash)];
        if table.len() < table.capacity() {
            table.insert_unique(hash, value, |other| spread(hash_of(*other)));
            return;
        }
        let before = table.allocation_size();
        table.insert_unique(hash, value, |other| spread(hash_of(*other)));
        self.bytes = self.bytes + table.allocation_size() as u64 - before as u64;
    }

    /// Puts `new` where `old` is.
    pub(super) fn replace(&mut self, local: usize, hash: u64, old: u32, new: u32) {
        let hash = spread(hash);
        let found = self.tables[table_of::<EACH>(local, hash)].find_mut(hash, |found| *found == old);
        *found.expect("what is live is indexed") = new;
    }

    /// Removes `value`, which must be there.
    pub(super) fn remove(&mut self, local: usize, hash: u64, value: u32) {
        let hash = spread(hash);
        match self.tables[table_of::<EACH>(local, hash)].find_entry(hash, |found| *found == value) {
            Ok(found) => drop(found.remove()),
            Err(_) => panic!("what is live is indexed"),
        }
    }

    /// All values of a partition, in no meaningful order.
    pub(super) fn values(&self, local: usize) -> impl Iterator<Item = u32> + '_ {
        self.tables[Self::parts(local)].iter().flat_map(|table| table.iter().copied())
    }

    /// The number of values of a partition.
    pub(super) fn count(&self, local: usize) -> usize {
        self.tables[Self::parts(local)].iter().map(HashTable::len).sum()
    }

    /// Removes all values of a partition, and frees its tables.
    pub(super) fn take(&mut self, local: usize) -> Vec<u32> {
        let mut values = Vec::new();
        for table in &mut self.tables[Self::parts(local)] {
            let table = std::mem::take(table);
            self.bytes -= table.allocation_size() as u64;
            values.extend(table);
        }
        values
    }

    /// Shrinks the tables of a partition that are at most an eighth full.
    pub(super) fn shrink(&mut self, local: usize, hash_of: impl Fn(u32) -> u64) {
        for table in &mut self.tables[Self::parts(local)] {
            let is_large = table.num_buckets() >= 16 && table.len() * 8 <= table.num_buckets();
            if is_large || table.is_empty() && table.allocation_size() > 0 {
                let before = table.allocation_size();
                table.shrink_to(table.len() * 2, |other| spread(hash_of(*other)));
                self.bytes = self.bytes + table.allocation_size() as u64 - before as u64;
            }
        }
    }

    /// Partitions that it has tables for.
    pub(super) fn partitions(&self) -> usize {
        self.tables.len() / EACH
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_takes_about_the_same_bytes_at_every_size() {
        let (mut index, mut rng) = (Index::<SEVERAL>::new(16), crate::rng::Rng::new(1));
        let (mut hashes, mut values) = (Vec::new(), 0u32..);
        let local = |hash: u64| usize::from(hash.to_be_bytes()[0] >> 4);
        for size in (12..=17).flat_map(|power| [4 << power, 5 << power, 6 << power]).map(|size| size / 4) {
            while hashes.len() < size {
                let hash = rng.next();
                hashes.push(hash);
                index.insert(local(hash), hash, values.next().unwrap(), |value| hashes[value as usize]);
            }
            let each = index.bytes() as f64 / size as f64;
            assert!(
                (6.7..=9.7).contains(&each),
                "{each} bytes at {size} entries; one table a partition has up to 11.4"
            );
        }
        for (value, hash) in (0..).zip(&hashes) {
            assert_eq!(index.find(local(*hash), *hash, |it| it == value), Some(value));
        }
        assert_eq!((0..16).map(|local| index.values(local).count()).sum::<usize>(), hashes.len());
    }
}
