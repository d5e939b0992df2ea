//! The memtable's interface for anti-entropy: Merkle trees, and the entries and ghosts in them.
//!
//! `tree_add` and `tree_remove` update the trees whenever a record is added, dropped or becomes a ghost. Invariant,
//! checked by `audit`: a tree contains exactly its records and ghosts. An expired record leaves its tree and the
//! memtable together, at a time step (`gone_at`). The trees cannot be compared until the sweep has finished the newest
//! step (`trees_at`).

use super::changes::Changed;
use super::memtable::Memtable;
use super::record::Header;
use super::segments::{Handle, handle};
use super::{NamespaceSlot, Watermarks};
use crate::id::{KeyHash, PartitionId};
use crate::merkle::{entry_hash, leaf_of};
use crate::time::Wall;
use crate::value::{Entry, Hlc, Version};

/// The form in which a replica holds an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    /// With its value.
    Value,
    /// As a tombstone.
    Tombstone,
    /// Evicted; its ghost remembers the version.
    Ghost,
}

/// The trees of a partition for namespaces with at most this many copies. Namespaces with fewer copies live on the
/// first owners only, so the trees that a node does not own always have this form.
pub(crate) type LowTrees = (PartitionId, u8);

/// The number of copies that selects all trees of a partition.
pub(crate) const ALL_COPIES: u8 = u8::MAX;

/// An entry or ghost in a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TreeItem {
    pub(crate) slot: NamespaceSlot,
    pub(crate) hash: KeyHash,
    pub(crate) version: Version,
    pub(crate) entry_hash: u64,
    pub(crate) holding: Holding,
    /// When it leaves the tree; `Wall(u64::MAX)` if it does not expire.
    pub(crate) gone_at: Wall,
    /// When it became a tombstone here.
    pub(crate) since: Option<Wall>,
}

impl Memtable {
    pub(super) fn entry_hash(&self, header: &Header, record: &[u8]) -> u64 {
        let version = Version { hlc: Hlc(header.hlc), actor: self.entries.actors.resolve(header.actor()) };
        entry_hash(KeyHash(header.hash), version, header.expires_at(record), header.hold_until(record))
    }

    /// Adds the new record at `handle` to its tree.
    pub(super) fn tree_add(&mut self, handle: Handle) {
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        let entry = self.entry_hash(&header, record);
        self.entries.trees.add(
            self.entries.copies_of(header.namespace()),
            self.entries.placement.local(header.hash),
            header.hash,
            entry,
        );
        self.note_held(&header, handle);
    }

    /// Removes a record or ghost from its tree.
    pub(super) fn tree_remove(&mut self, namespace: u16, hash: u64, entry_hash: u64) {
        self.entries.trees.remove(
            self.entries.copies_of(namespace),
            self.entries.placement.local(hash),
            hash,
            entry_hash,
        );
    }

    /// Moves a namespace's entries to other trees, after its number of copies changed. Linear in all entries.
    pub(super) fn move_between_trees(&mut self, namespace: u16, from: u8, to: u8) {
        for local in 0..self.entries.index.partitions() {
            let mut found: Vec<(u64, u64)> = Vec::new();
            for handle in self.entries.index.values(local) {
                let record = self.entries.log.record(handle);
                let header = Header::read(record);
                if header.namespace() == namespace {
                    found.push((header.hash, self.entry_hash(&header, record)));
                }
            }
            let ghosts = self.entries.ghosts.of_partition(local).filter(|ghost| ghost.namespace == namespace);
            found.extend(ghosts.map(|ghost| (ghost.hash, ghost.entry_hash)));
            for (hash, entry) in found {
                self.entries.trees.add(to, local, hash, entry);
                self.entries.trees.remove(from, local, hash, entry);
            }
        }
    }

    /// The wall time that the last call passed in.
    pub(crate) fn last_wall(&self) -> Wall {
        self.entries.wall
    }

    /// The root of the tree of namespaces with `copies` copies in `partition`.
    pub(crate) fn root(&self, copies: u8, partition: PartitionId) -> u64 {
        self.entries.trees.root(copies, self.entries.placement.local_partition(partition))
    }

    /// Its leaves, folded to at most `2^bits`.
    pub(crate) fn leaves(&self, copies: u8, partition: PartitionId, bits: u32) -> Vec<u64> {
        self.entries.trees.leaves(copies, self.entries.placement.local_partition(partition), bits)
    }

    /// The sums of the leaves of a partition's trees with at least `copies` copies, folded to at most `2^bits`. Empty
    /// if these trees are empty.
    pub(crate) fn leaf_sums(&self, (partition, copies): (PartitionId, u8), bits: u32) -> Vec<u64> {
        let held = |copies: &u8| self.root(*copies, partition) != 0;
        let trees = (copies..=self.copies_max()).filter(held).map(|copies| self.leaves(copies, partition, bits));
        let sum = |sums: Vec<u64>, leaves: Vec<u64>| sums.iter().zip(leaves).map(|(a, b)| a.wrapping_add(b)).collect();
        trees.reduce(sum).unwrap_or_default()
    }

    /// The base-2 logarithm of the number of leaves per tree.
    pub(crate) fn leaf_bits(&self) -> u32 {
        self.entries.trees.leaf_bits()
    }

    /// In which of `2^bits` leaves a key hash lies.
    pub(crate) fn leaf_of(&self, hash: KeyHash, bits: u32) -> usize {
        leaf_of(hash.0, self.entries.trees.partition_bits(), bits)
    }

    /// How many copies a namespace has.
    pub(crate) fn copies(&self, slot: NamespaceSlot) -> u8 {
        self.entries.copies_of(slot.0)
    }

    /// Smallest number of copies of any namespace.
    pub(crate) fn copies_min(&self) -> u8 {
        self.entries.namespaces.iter().flatten().map(|known| known.copies).min().unwrap_or(1)
    }

    /// Largest number of copies of any namespace so far.
    pub(crate) fn copies_max(&self) -> u8 {
        self.entries.trees.copies_max()
    }

    /// Calls `visit` with every entry and ghost of a tree that is not flushed. The order is arbitrary but
    /// deterministic. Walks the whole partition, but reads only the hash of a record that `is_wanted` rejects.
    pub(crate) fn visit_tree(
        &self,
        copies: u8,
        partition: PartitionId,
        is_wanted: impl Fn(KeyHash) -> bool,
        mut visit: impl FnMut(TreeItem),
    ) {
        self.visit_summands(copies, partition, is_wanted, |item| {
            if !self.entries.is_unswept(item.slot.0, item.version.hlc.0) {
                visit(item);
            }
        });
    }

    /// As `visit_tree`, including flushed items.
    fn visit_summands(
        &self,
        copies: u8,
        partition: PartitionId,
        is_wanted: impl Fn(KeyHash) -> bool,
        mut visit: impl FnMut(TreeItem),
    ) {
        let local = self.entries.placement.local_partition(partition);
        for handle in self.entries.walk(local) {
            let record = self.entries.log.record(handle);
            let header = Header::read(record);
            if !is_wanted(KeyHash(header.hash)) || self.entries.copies_of(header.namespace()) != copies {
                continue;
            }
            visit(TreeItem {
                slot: NamespaceSlot(header.namespace()),
                hash: KeyHash(header.hash),
                version: Version { hlc: Hlc(header.hlc), actor: self.entries.actors.resolve(header.actor()) },
                entry_hash: self.entry_hash(&header, record),
                holding: if header.is_tombstone() { Holding::Tombstone } else { Holding::Value },
                gone_at: Wall(header.gone_at(record)),
                since: header.since(record),
            });
        }
        for ghost in self.entries.ghosts.of_partition(local) {
            if !is_wanted(KeyHash(ghost.hash)) || self.entries.copies_of(ghost.namespace) != copies {
                continue;
            }
            visit(TreeItem {
                slot: NamespaceSlot(ghost.namespace),
                hash: KeyHash(ghost.hash),
                version: self.entries.ghost_version(ghost),
                entry_hash: ghost.entry_hash,
                holding: Holding::Ghost,
                gone_at: Wall(ghost.gone_at()),
                since: None,
            });
        }
    }

    /// Key and entry under a key hash, with the entry's hash in the tree. The entry of a stub has an empty value.
    pub(crate) fn by_hash(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<(&[u8], Entry<'_>, u64)> {
        let handle = self.entries.find_by_hash(slot, hash)?;
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        if self.entries.is_unswept(slot.0, header.hlc) {
            return None;
        }
        let entry = header.entry(record, self.entries.actors.resolve(header.actor()));
        Some((header.key(record), entry, self.entry_hash(&header, record)))
    }

    /// Drops a tombstone if its entry hash is `expected`, and returns whether it did. All owners have agreed, so no
    /// watermark rises.
    pub(crate) fn collect(&mut self, slot: NamespaceSlot, hash: KeyHash, expected: u64) -> bool {
        self.drop_known(slot, hash, expected, true)
    }

    /// Drops a value if its entry hash is `expected`, and returns whether it did. It counts as an eviction.
    pub(crate) fn forget(&mut self, slot: NamespaceSlot, hash: KeyHash, version: Version, expected: u64) -> bool {
        let dropped = self.drop_known(slot, hash, expected, false);
        if dropped {
            self.count_eviction(slot.0);
            let watermarks = Watermarks { evicted: version, tombstone: Version::ZERO };
            self.raise_watermarks(
                slot,
                self.entries.placement.partition(self.entries.placement.local(hash.0)),
                watermarks,
            );
        }
        dropped
    }

    fn drop_known(&mut self, slot: NamespaceSlot, hash: KeyHash, expected: u64, tombstone: bool) -> bool {
        let is_match = |handle| {
            let record = self.entries.log.record(handle);
            let header = Header::read(record);
            let same = header.hash == hash.0 && header.namespace() == slot.0 && header.is_tombstone() == tombstone;
            same && !header.is_pinned() && self.entry_hash(&header, record) == expected
        };
        let local = self.entries.placement.local(hash.0);
        let Some(handle) = self.entries.index.find(local, hash.0, is_match) else { return false };
        self.drop_record(handle);
        self.settle();
        true
    }

    /// Drops the trees that this shard no longer owns, with their entries and watermarks. If they return, the shard
    /// adopts the watermarks of the other owners; its own would reject their older entries. `noted`: whether each key
    /// is tracked as a change for the disk.
    pub(crate) fn remove_trees(&mut self, (partition, copies): LowTrees, noted: bool) {
        let local = self.entries.placement.local_partition(partition);
        self.sample_removal(local, copies);
        if noted {
            self.drop_entries(local, copies);
        } else {
            self.untracked(|table| table.drop_entries(local, copies));
        }
        for slot in 0..self.entries.namespaces.len() {
            if self.entries.namespaces[slot].is_some_and(|known| known.copies <= copies) {
                self.reset_watermarks(u16::try_from(slot).expect("slots have 13 bits"), local);
            }
        }
        self.settle();
    }

    /// Drops the records and ghosts of a partition's namespaces with up to `copies` copies.
    fn drop_entries(&mut self, local: usize, copies: u8) {
        if self.copies_max() <= copies {
            for handle in self.entries.index.take(local) {
                self.note_gone_at(handle);
                self.forget_record(handle);
            }
            for ghost in self.entries.ghosts.take_partition(local) {
                self.tree_remove(ghost.namespace, ghost.hash, ghost.entry_hash);
                self.entries.actors.release(ghost.actor);
            }
        } else {
            let goes = |namespace: u16| self.entries.copies_of(namespace) <= copies;
            let records = self.entries.index.values(local);
            let records = records.filter(|handle| goes(Header::read(self.entries.log.record(*handle)).namespace()));
            let ghosts = self.entries.ghosts.of_partition(local).filter(|ghost| goes(ghost.namespace));
            let (records, ghosts): (Vec<_>, Vec<_>) = (records.collect(), ghosts.map(|ghost| ghost.hash).collect());
            records.into_iter().for_each(|handle| self.drop_record(handle));
            for hash in ghosts {
                self.drop_ghost(hash);
            }
        }
    }

    /// Drops all records one segment at a time, so that each frees its memory before the next. `gone` receives the keys
    /// that are stored on disk. Ghosts and watermarks stay.
    pub(crate) fn remove_records(&mut self, mut gone: impl FnMut(Vec<Changed>)) {
        for slot in 0..self.entries.log.slots() {
            let (mut at, generation) = (0, self.entries.log.segment(slot).generation);
            while self.entries.log.segment(slot).generation == generation && at < self.entries.log.segment(slot).used {
                let handle = handle(slot, at);
                let header = Header::read(self.entries.log.record(handle));
                at += header.capacity();
                if !header.is_dead() {
                    self.drop_record(handle);
                }
            }
            gone(self.take_changes());
        }
        self.settle();
    }

    /// Drops the ghost of a key hash. Returns whether there was one.
    pub(super) fn drop_ghost(&mut self, hash: u64) -> bool {
        let Some(ghost) = self.entries.ghosts.remove(hash) else { return false };
        self.tree_remove(ghost.namespace, hash, ghost.entry_hash);
        self.entries.actors.release(ghost.actor);
        true
    }

    /// The version a ghost remembers under a key hash.
    pub(crate) fn ghost_by_hash(&self, hash: KeyHash) -> Option<Version> {
        self.entries.ghosts.lookup(hash.0).map(|ghost| self.entries.ghost_version(ghost))
    }

    /// Whether a tree agrees with one that is recomputed from the data. Walks the partition.
    pub(crate) fn audit(&self, copies: u8, partition: PartitionId) -> bool {
        let bits = self.entries.trees.leaf_bits();
        let mut leaves = vec![0u64; 1 << bits];
        self.visit_summands(
            copies,
            partition,
            |_| true,
            |item| {
                let leaf = &mut leaves[self.leaf_of(item.hash, bits)];
                *leaf = leaf.wrapping_add(item.entry_hash);
            },
        );
        self.leaves(copies, partition, bits) == leaves
    }
}
