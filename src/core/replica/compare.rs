//! Read access to the replica for anti-entropy and range transfer: Merkle trees, watermarks and partition scans.

use super::Replica;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::{self, TreeName};
use crate::storage::Holding;
use crate::storage::{Evicted, LowTrees, NamespaceSlot, Scanned, TreeItem, Watermarks};
use crate::tier::Stub;
use crate::tier::loads::Staged;
use crate::time::{Mono, Now, Wall};
use crate::value::{Body, Entry};
use crate::wire::anti_entropy::KeyItem;
use crate::wire::peer::KeyRef;
use std::time::Duration;
use std::{collections::BTreeSet, ops::RangeInclusive};

impl Replica {
    /// The time step that the trees reflect; `None` while they contain entries that expired before it. Only trees of
    /// the same step can be compared.
    pub(crate) fn trees_at(&self, now: Now) -> Option<u64> {
        self.table.trees_at(self.clock.wall(now))
    }

    /// The root of a tree; 0 if it is empty.
    pub(crate) fn root(&self, (copies, partition): TreeName) -> u64 {
        self.table.root(copies, partition)
    }

    /// The leaves of a tree, folded to at most `2^bits`.
    pub(crate) fn leaves(&self, (copies, partition): TreeName, bits: u32) -> Vec<u64> {
        self.table.leaves(copies, partition, bits)
    }

    /// As `leaves`, summed over the trees of a partition with at least the given number of copies.
    pub(crate) fn leaf_sums(&self, trees: LowTrees, bits: u32) -> Vec<u64> {
        self.table.leaf_sums(trees, bits)
    }

    /// Decodes a peer's leaves; `None` if they cannot be compared with the local ones.
    pub(crate) fn leaves_from(&self, bytes: &[u8]) -> Option<Vec<u64>> {
        merkle::from_bytes(bytes, self.table.leaf_bits())
    }

    /// Whether a peer's `marks`, one byte per leaf, fit the local number of leaves.
    pub(crate) fn marks_leaves(&self, marks: &[u8]) -> bool {
        marks.len().is_power_of_two() && marks.len().ilog2() <= self.table.leaf_bits()
    }

    /// The leaf of a hash, among `2^bits` leaves.
    pub(crate) fn leaf_of(&self, hash: KeyHash, bits: u32) -> usize {
        self.table.leaf_of(hash, bits)
    }

    /// The number of a partition's trees that disagree with its entries. Walks the partition.
    pub(crate) fn wrong_trees(&self, partition: PartitionId) -> u64 {
        let wrong = (1..=self.table.copies_max()).filter(|copies| !self.table.audit(*copies, partition));
        wrong.count() as u64
    }

    /// Trees in which a ghost got its value back since the last call.
    #[inline]
    pub(crate) fn take_filled(&mut self) -> Option<BTreeSet<TreeName>> {
        self.table.take_filled()
    }

    /// The smallest number of copies of any namespace.
    pub(crate) fn copies_min(&self) -> u8 {
        self.table.copies_min()
    }

    /// The items of a tree, between two hashes and in the marked leaves, by hash.
    pub(crate) fn listed(&self, tree: TreeName, bits: u32, leaves: &[u8], first: u64, until: u64) -> Vec<KeyItem> {
        let mut items = Vec::new();
        let is_marked = |hash| leaves.get(self.leaf_of(hash, bits)).is_some_and(|leaf| *leaf != 0);
        let is_wanted = |hash: KeyHash| (first..=until).contains(&hash.0) && is_marked(hash);
        self.visit_tree_where(tree, is_wanted, |namespace, item| {
            items.push(KeyItem {
                namespace,
                hash: item.hash,
                version: item.version,
                entry_hash: item.entry_hash,
                ghost: item.holding == Holding::Ghost,
                gone: self.rules(namespace).is_some_and(|rules| rules.gone),
                gone_at: item.gone_at,
            });
        });
        items.sort_unstable_by_key(|item| (item.hash, item.namespace));
        items
    }

    /// The largest number of copies of any namespace so far.
    pub(crate) fn copies_max(&self) -> u8 {
        self.table.copies_max()
    }

    /// The number of copies of the namespace in `slot`.
    pub(crate) fn copies_in(&self, slot: NamespaceSlot) -> u8 {
        self.table.copies(slot)
    }

    /// The versions up to which this replica may have forgotten entries of a namespace in a partition.
    pub(crate) fn watermarks(&self, slot: NamespaceSlot, partition: PartitionId) -> Watermarks {
        self.table.watermarks(slot, partition)
    }

    /// Whether tombstones of a tree were dropped before all owners agreed, here or at a peer that this replica synced
    /// with.
    pub(crate) fn has_dropped_tombstones(&self, (copies, partition): TreeName) -> bool {
        self.table.stats().tombstone_watermark_raised > 0
            && self
                .rules
                .values()
                .any(|rules| rules.n == copies && self.table.has_dropped_tombstones(rules.slot, partition))
    }

    /// Calls `visit` with all entries and ghosts of a tree, in no meaningful order.
    pub(crate) fn visit_tree(&self, tree: TreeName, visit: impl FnMut(NamespaceId, TreeItem)) {
        self.visit_tree_where(tree, |_| true, visit);
    }

    /// As `visit_tree`, for the hashes that `is_wanted` accepts. The others cost little.
    pub(crate) fn visit_tree_where(
        &self,
        (copies, partition): TreeName,
        is_wanted: impl Fn(KeyHash) -> bool,
        mut visit: impl FnMut(NamespaceId, TreeItem),
    ) {
        self.table.visit_tree(copies, partition, is_wanted, |item| {
            if let Some(namespace) = self.namespace_in(item.slot) {
                visit(namespace, item);
            }
        });
    }

    /// The wall time of the last change. A visited tree reflects that time.
    pub(crate) fn changed_at(&self) -> Wall {
        self.table.last_wall()
    }

    /// Calls `visit` with all entries of a partition, in no meaningful order.
    pub(crate) fn scan<'a>(&'a self, partition: PartitionId, visit: impl FnMut(Scanned<'a>)) {
        self.table.entries().scan_partition(partition, visit);
    }

    /// Whether a scan can find an entry or a tombstone of this namespace.
    pub(crate) fn has_records(&self, slot: NamespaceSlot) -> bool {
        self.table.has_records(slot)
    }

    /// As `scan`, for a range within one partition. The other entries cost little.
    pub(crate) fn scan_range<'a>(&'a self, hashes: RangeInclusive<KeyHash>, visit: impl FnMut(Scanned<'a>)) {
        self.table.entries().scan_range(hashes, visit);
    }

    /// The hash up to which about `records` entries follow `from`, at most the last one of its partition.
    pub(crate) fn hash_after(&self, from: KeyHash, records: usize) -> KeyHash {
        self.table.entries().hash_after(from, records)
    }

    /// The entries of all keys with this hash, in any namespace.
    pub(crate) fn scan_hash(&self, hash: KeyHash) -> impl Iterator<Item = Scanned<'_>> {
        self.table.entries().scan_hash(hash)
    }

    /// A scanned entry with its value; `None` if the value is cold and not staged.
    pub(crate) fn with_value<'a>(&'a self, held: &Scanned<'a>) -> Option<Entry<'a>> {
        let Some(stub) = &held.stub else { return Some(held.entry) };
        Some(Entry { body: Body::Value(self.staged(stub)?), ..held.entry })
    }

    /// As `stage`, for a scanned key.
    pub(crate) fn stage_key(
        &mut self,
        now: Mono,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        stub: &Stub,
    ) -> Staged {
        let namespace = self.namespace_in(slot).expect("every slot has its namespace");
        self.stage(now, slot, &KeyRef { namespace, hash, key }, stub)
    }

    /// The ghost of a key hash, with its namespace.
    pub(crate) fn ghost_of(&self, hash: KeyHash) -> Option<(NamespaceSlot, Evicted)> {
        self.table.entries().ghost_of(hash)
    }

    /// Calls `visit` with all ghosts of a partition, in no meaningful order.
    pub(crate) fn scan_ghosts(&self, partition: PartitionId, visit: impl FnMut(NamespaceSlot, Evicted)) {
        self.table.entries().scan_ghosts(partition, visit);
    }

    /// Whether the entry under a key hash is a tombstone.
    pub(crate) fn is_deleted(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.table.by_hash(slot, hash).is_some_and(|(_, entry, _)| entry.body == Body::Tombstone)
    }

    /// Whether there is any tombstone.
    pub(crate) fn has_tombstones(&self) -> bool {
        self.table.stats().tombstones > 0
    }

    /// Whether the tombstone with this entry hash has been held for at least `age`.
    pub(crate) fn has_aged(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        entry_hash: u64,
        wall: Wall,
        age: Duration,
    ) -> bool {
        self.table.by_hash(slot, hash).is_some_and(|(key, _, held)| {
            let since = self.table.tombstone_since(slot, hash, key);
            held == entry_hash && since.is_some_and(|since| since + age <= wall)
        })
    }
}
