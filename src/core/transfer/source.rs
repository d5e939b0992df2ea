//! The source's side of range transfer: reads the next part of a partition for its new owner (protocol.md, "Range
//! transfer").
//!
//! - Only trees that an active layout assigns to the asker are sent. It may own none of a namespace with fewer copies.
//! - Ghosts travel with the entries. The new owner remembers an evicted version in place of any older entry, whatever
//!   source that came from.
//! - Each entry says whether it is popular, so that it stays if not all entries fit (`storage::scan`).
//!
//! This file changes nothing and keeps no state: each pull carries the cursor and the leaves of the new owner's tree.

use crate::anti_entropy::readiness::{self, TreeName};
use crate::id::{KeyHash, NamespaceId};
use crate::limits::TRANSFER_PART_BYTES;
use crate::replica::{NamespaceRules, Replica};
use crate::storage::{LowTrees, NamespaceSlot, Scanned, Watermarks};
use crate::value::Version;
use crate::view::View;
use crate::wire::peer::KeyRef;
use crate::wire::transfer::{self, Item};

/// An item of a part with its sort key: hash, namespace and key.
type KeyedItem<'a> = ((KeyHash, NamespaceId, &'a [u8]), Item<'a>);

/// Bytes of a ghost in a part.
const GHOST_BYTES: usize = 64;

/// The size of a part. Each part reads the whole partition twice, so a large memory sends larger parts. The asker paces
/// itself by the bytes that come.
pub(crate) fn part_bytes(memory: u64) -> usize {
    usize::try_from(memory / 1_024).unwrap_or(usize::MAX).clamp(TRANSFER_PART_BYTES, 4 * TRANSFER_PART_BYTES)
}

/// Whether the oldest layout assigns a tree to this node.
pub(crate) fn owns(view: &View, tree: TreeName) -> bool {
    view.oldest().is_some_and(|ring| readiness::owners(ring, tree).iter().any(|owner| ring.node(*owner) == view.me))
}

/// The next part of a partition behind the hash `after`, and its last hash unless the partition ends with it. `trees`
/// names the partition, and the least number of copies of a namespace that the asker owns. `leaves` are those of the
/// asker's tree: equal ones are left out. The part has about `most` bytes.
pub(crate) fn part(
    replica: &Replica,
    view: &View,
    trees: LowTrees,
    after: Option<u64>,
    leaves: &[u8],
    most: usize,
) -> (bytes::BytesMut, Option<u64>) {
    let missing = MissingEntries::new(replica, trees, after, leaves);
    // The first source has sent nearly every partition whole. The next ones need not read it.
    let is_nothing = missing.differing.as_ref().is_some_and(|differing| !differing.contains(&true));
    let last = if is_nothing { None } else { missing.end_of_part(most) };
    let watermarks = missing.watermarks(view, last.is_none());
    let dropped_tombstones = watermarks.iter().any(|(_, watermarks)| watermarks.tombstone > Version::ZERO);
    let found = if is_nothing { Vec::new() } else { missing.items(last) };
    let leaves = missing.differing.map_or_else(|| vec![1], |differing| differing.into_iter().map(u8::from).collect());
    let leaves = dropped_tombstones.then_some(Item::Leaves(&leaves));
    let watermarks = watermarks.into_iter().map(|(namespace, watermarks)| Item::Watermarks(namespace, watermarks));
    let items: Vec<Item<'_>> = leaves.into_iter().chain(found).chain(watermarks).collect();
    (transfer::encode(&items), last.map(|hash| hash.0))
}

/// The entries and ghosts of a partition that an asker lacks, as far as its leaves tell. They include those of deleted
/// namespaces: another node may know that one exists again, and the entries left here may belong to its next life.
struct MissingEntries<'a> {
    replica: &'a Replica,
    trees: LowTrees,
    after: Option<u64>,
    /// For each leaf, whether the asker's differs. `None`: its leaves cannot be compared.
    differing: Option<Vec<bool>>,
}

impl<'a> MissingEntries<'a> {
    fn new(replica: &'a Replica, trees: LowTrees, after: Option<u64>, leaves: &[u8]) -> Self {
        let differing = replica.leaves_from(leaves).map(|theirs| {
            let mine = replica.leaf_sums(trees, theirs.len().ilog2());
            let differs = |(at, theirs): (usize, &u64)| mine.get(at).copied().unwrap_or_default() != *theirs;
            theirs.iter().enumerate().map(differs).collect()
        });
        Self { replica, trees, after, differing }
    }

    fn has(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        let differs = |leaves: &Vec<bool>| leaves[self.replica.leaf_of(hash, leaves.len().ilog2())];
        let is_ahead = self.after.is_none_or(|after| hash.0 > after);
        is_ahead && self.replica.copies_in(slot) >= self.trees.1 && self.differing.as_ref().is_none_or(differs)
    }

    /// The last hash that fits a part of `most` bytes; `None`: all fit. It takes 16 bytes for each entry, because a
    /// partition may be far larger than a part.
    fn end_of_part(&self, most: usize) -> Option<KeyHash> {
        let mut sizes = Vec::new();
        self.replica.scan(self.trees.0, |held| {
            if self.has(held.slot, held.hash) {
                sizes.push((held.hash, held.key.len() + held.entry.body.len() + 64));
            }
        });
        self.replica.scan_ghosts(self.trees.0, |slot, ghost| {
            if self.has(slot, ghost.hash) {
                sizes.push((ghost.hash, GHOST_BYTES));
            }
        });
        if sizes.iter().map(|(_, size)| size).sum::<usize>() < most {
            return None;
        }
        sizes.sort_unstable();
        // Keys of one hash travel together: the cursor is the hash.
        let mut bytes = 0;
        for (at, (hash, size)) in sizes.iter().enumerate() {
            bytes += size;
            if bytes >= most && sizes.get(at + 1).is_some_and(|next| next.0 != *hash) {
                return Some(*hash);
            }
        }
        None
    }

    /// All of them up to the hash `last`, in order.
    fn items(&self, last: Option<KeyHash>) -> Vec<Item<'a>> {
        let replica = self.replica;
        let namespace_of = |slot| replica.namespace_in(slot).expect("every slot has its namespace");
        let is_in_part = |slot, hash| last.is_none_or(|last| hash <= last) && self.has(slot, hash);
        let mut found: Vec<KeyedItem<'a>> = Vec::new();
        replica.scan(self.trees.0, |Scanned { slot, hash, key, entry, popular, .. }| {
            if is_in_part(slot, hash) {
                let namespace = namespace_of(slot);
                found.push(((hash, namespace, key), Item::Entry(KeyRef { namespace, hash, key }, entry, popular)));
            }
        });
        replica.scan_ghosts(self.trees.0, |slot, ghost| {
            if is_in_part(slot, ghost.hash) {
                let namespace = namespace_of(slot);
                found.push(((ghost.hash, namespace, &[]), Item::Ghost(namespace, ghost)));
            }
        });
        found.sort_unstable_by_key(|(at, _)| *at);
        found.into_iter().map(|(_, item)| item).collect()
    }

    /// The watermarks to send. Every part has the non-zero tombstone watermarks, and the last part has all.
    fn watermarks(&self, view: &View, is_last: bool) -> Vec<(NamespaceId, Watermarks)> {
        let (partition, copies) = self.trees;
        let forgotten = |(namespace, rules): (NamespaceId, &NamespaceRules)| {
            // The source was no owner of other trees, so entries that it lacks there mean nothing.
            if rules.n < copies || !owns(view, (rules.n, partition)) {
                return None;
            }
            let watermarks = self.replica.watermarks(rules.slot, partition);
            let tells =
                if is_last { watermarks != Watermarks::default() } else { watermarks.tombstone > Version::ZERO };
            tells.then_some((namespace, watermarks))
        };
        self.replica.namespaces().filter_map(forgotten).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        anti_entropy::merkle,
        config::ShardConfig,
        id::{ActorId, NodeId, PartitionId},
        namespace::{Known, Namespace, NamespaceTable},
        storage::Put,
        time::{Mono, Now, Wall},
        value::{Body, Entry, Hlc},
    };
    use std::sync::Arc;

    const TREES: LowTrees = (PartitionId(0), 1);
    const NOW: Now = Now { mono: Mono(0), wall: Wall(2_000) };

    /// A replica with `count` entries of 1 KiB.
    fn replica(count: u64) -> Replica {
        let mut replica = Replica::new(&ShardConfig::alone(64 << 20));
        let (id, namespace) = (NamespaceId::of("n"), Namespace::new("n"));
        replica.learn(&Known { id, namespace: &namespace, live: true, mark: Hlc::default() });
        let version = Version { hlc: Hlc::at(Wall(1_000)), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(&[0; 1024]) };
        for number in 0..count {
            let hash = KeyHash(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let key = KeyRef { namespace: id, hash, key: &number.to_be_bytes() };
            let put = replica.hold(NOW, NamespaceSlot(0), &key, &entry, false);
            assert!(matches!(put, Put::Applied { .. }));
        }
        replica
    }

    /// The hashes of all entries in a part.
    fn hashes(body: &[u8]) -> Vec<KeyHash> {
        let mut hashes = Vec::new();
        let read = transfer::decode(body, |item| {
            if let Item::Entry(key, ..) = item {
                hashes.push(key.hash);
            }
        });
        read.unwrap();
        hashes
    }

    #[test]
    fn parts_follow_each_other_by_hash_until_all_entries_were_sent() {
        let (replica, view) = (replica(200), View::empty(NodeId(1), Arc::new(NamespaceTable::default())));
        let (mut sent, mut after, mut parts) = (Vec::new(), None, 0);
        loop {
            let (body, last) = part(&replica, &view, TREES, after, &[], TRANSFER_PART_BYTES);
            assert!(body.len() < TRANSFER_PART_BYTES + 4096, "{}", body.len());
            sent.extend(hashes(&body));
            (after, parts) = (last, parts + 1);
            if last.is_none() {
                break;
            }
            assert_eq!(sent.last().map(|hash| hash.0), last);
        }
        assert!(parts > 2 && sent.len() == 200 && sent.is_sorted());
    }

    #[test]
    fn an_asker_gets_only_what_its_leaves_lack() {
        let (source, view) = (replica(20), View::empty(NodeId(1), Arc::new(NamespaceTable::default())));
        let sent_to = |asker: &Replica| {
            let leaves = merkle::to_bytes(&asker.leaf_sums(TREES, u32::MAX));
            hashes(&part(&source, &view, TREES, None, &leaves, TRANSFER_PART_BYTES).0).len()
        };
        assert_eq!((sent_to(&replica(0)), sent_to(&replica(20))), (20, 0));
        assert!((1..20).contains(&sent_to(&replica(19))));
    }
}
