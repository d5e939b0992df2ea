//! The source's side of range transfer: reads the next part of a partition for its new owner (transfer/README.md).
//!
//! - Only trees that an active layout assigns to the asker are sent. It may own none of a namespace with fewer copies.
//! - Ghosts travel with the entries. The new owner remembers an evicted version in place of any older entry, whatever
//!   source that came from.
//! - Each entry says whether it is popular, so that it stays if not all entries fit (`storage::entries::scan`).
//! - A part ends before a cold value that is not staged. It never skips one (`cold_requests`).
//!
//! This file keeps no state. Each request carries the cursor and the leaves of the new owner's tree, and `hash_lists`
//! has the order of the partition.

use super::hash_lists::{HashList, ListBasis};
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::limits::TRANSFER_PART_BYTES;
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::owners;
use crate::replica::{NamespaceRules, Replica};
use crate::ring::LayoutName;
use crate::storage::{LowTrees, Scanned, Watermarks};
use crate::tier::Stub;
use crate::tier::loads::Staged;
use crate::time::Mono;
use crate::value::Version;
use crate::view::View;
use crate::wire::peer::{Header, KeyRef, ReplicaState};
use crate::wire::transfer::{self, Item};

/// A request as it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArrivedRequest<'a> {
    pub(crate) from: PeerShard,
    pub(crate) id: u64,
    pub(crate) header: Header,
    pub(crate) partition: PartitionId,
    /// The part starts after this hash.
    pub(crate) after: Option<u64>,
    /// The leaves of the asker's tree.
    pub(crate) leaves: &'a [u8],
}

/// A part to send.
pub(super) struct Part {
    pub(super) body: bytes::BytesMut,
    /// Its last hash, unless the partition ends with it.
    pub(super) last: Option<u64>,
    /// The stubs whose staged values it has.
    pub(super) staged: Vec<Stub>,
}

/// The entries and ghosts of a part.
#[derive(Default)]
struct PartItems<'a> {
    items: Vec<Item<'a>>,
    last: Option<u64>,
    staged: Vec<Stub>,
}

/// Bytes of an entry or ghost in a part, beside key and value.
const ITEM_BYTES: usize = 64;

/// The size of a part. A large memory sends larger parts, which need fewer round trips. The asker paces itself by the
/// bytes that come.
pub(crate) fn part_bytes(memory: u64) -> usize {
    usize::try_from(memory / 1_024).unwrap_or(usize::MAX).clamp(TRANSFER_PART_BYTES, 4 * TRANSFER_PART_BYTES)
}

/// The bytes of an entry in a part.
fn bytes_of(held: &Scanned<'_>) -> usize {
    ITEM_BYTES + held.key.len() + held.stub.map_or(held.entry.body.len(), |stub| stub.value_len() as usize)
}

/// Whether the oldest layout assigns a tree to this node.
pub(crate) fn owns(view: &View, tree: TreeName) -> bool {
    view.oldest().is_some_and(|ring| owners::owners(ring, tree).iter().any(|owner| ring.node(*owner) == view.me))
}

/// The present state of this copy of a partition, for a list of its hashes.
pub(super) fn basis(
    replica: &Replica,
    view: &View,
    layout: LayoutName,
    partition: PartitionId,
    state: ReplicaState,
) -> ListBasis {
    let all = replica.namespaces().map(|(id, rules)| (id, replica.watermarks(rules.slot, partition).tombstone));
    let tombstones = all.filter(|(_, tombstone)| *tombstone > Version::ZERO).collect();
    ListBasis { layout, resets: view.resets, state, tombstones }
}

/// The entries and ghosts of a partition that an asker lacks, as far as its leaves tell. They include those of deleted
/// namespaces: another node may know that one exists again, and the entries left here may belong to its next life.
pub(super) struct MissingEntries {
    trees: LowTrees,
    after: Option<u64>,
    /// For each leaf, whether the asker's differs. `None`: its leaves cannot be compared.
    differing: Option<Vec<bool>>,
}

impl MissingEntries {
    /// `trees` names the partition, and the least number of copies of a namespace that the asker owns. `leaves` are
    /// those of the asker's tree: equal ones are left out.
    pub(super) fn new(replica: &Replica, trees: LowTrees, after: Option<u64>, leaves: &[u8]) -> Self {
        let differing = replica.leaves_from(leaves).map(|theirs| {
            let mine = replica.leaf_sums(trees, theirs.len().ilog2());
            let differs = |(at, theirs): (usize, &u64)| mine.get(at).copied().unwrap_or_default() != *theirs;
            theirs.iter().enumerate().map(differs).collect()
        });
        Self { trees, after, differing }
    }

    /// Whether all leaves are equal.
    pub(super) fn is_empty(&self) -> bool {
        self.differing.as_ref().is_some_and(|differing| !differing.contains(&true))
    }

    /// Starts to load the cold values of the next part of `most` bytes, as far as the staging area allows. Returns
    /// whether a load is under way.
    pub(super) fn stage(&self, now: Mono, replica: &mut Replica, list: &HashList, most: usize) -> bool {
        if replica.staging_bytes() == 0 {
            return false;
        }
        let (mut cold, mut bytes) = (Vec::new(), 0);
        for hash in self.hashes(replica, list) {
            if bytes >= most {
                break;
            }
            bytes += replica.ghost_of(hash).map_or(0, |_| ITEM_BYTES);
            for held in replica.scan_hash(hash).filter(|held| replica.copies_in(held.slot) >= self.trees.1) {
                bytes += bytes_of(&held);
                cold.extend(held.stub.map(|stub| (held.slot, hash, held.key.to_vec(), stub)));
            }
        }
        let states = cold.iter().map(|(slot, hash, key, stub)| replica.stage_key(now, *slot, *hash, key, stub));
        states.take_while(|state| *state != Staged::Busy).filter(|state| *state == Staged::Loading).count() > 0
    }

    /// The next part of about `most` bytes; `None` if its first value is cold and not staged. Without
    /// a list, the part has no entries and is the last.
    pub(super) fn part(&self, replica: &Replica, view: &View, list: Option<&HashList>, most: usize) -> Option<Part> {
        let PartItems { items: found, last, staged } = match list {
            Some(list) => self.items(replica, list, most)?,
            None => PartItems::default(),
        };
        let watermarks = self.watermarks(replica, view, last.is_none());
        let dropped_tombstones = watermarks.iter().any(|(_, watermarks)| watermarks.tombstone > Version::ZERO);
        let marks = |differing: &Vec<bool>| differing.iter().copied().map(u8::from).collect();
        let leaves = self.differing.as_ref().map_or_else(|| vec![1], marks);
        let leaves = dropped_tombstones.then_some(Item::Leaves(&leaves));
        let watermarks = watermarks.into_iter().map(|(namespace, watermarks)| Item::Watermarks(namespace, watermarks));
        let items: Vec<Item<'_>> = leaves.into_iter().chain(found).chain(watermarks).collect();
        Some(Part { body: transfer::encode(&items), last, staged })
    }

    /// The listed hashes after the cursor that lie in differing leaves.
    fn hashes(&self, replica: &Replica, list: &HashList) -> impl Iterator<Item = KeyHash> {
        let differs = move |hash: &KeyHash| {
            self.differing.as_ref().is_none_or(|leaves| leaves[replica.leaf_of(*hash, leaves.len().ilog2())])
        };
        list.after(self.after).iter().copied().map(KeyHash).filter(differs)
    }

    /// The entries and ghosts for `part`. Keys of one hash travel together, because the cursor is a hash.
    fn items<'a>(&self, replica: &'a Replica, list: &HashList, most: usize) -> Option<PartItems<'a>> {
        let namespace_of = |slot| replica.namespace_in(slot).expect("every slot has its namespace");
        let is_owned = |slot| replica.copies_in(slot) >= self.trees.1;
        let (mut part, mut bytes) = (PartItems::default(), 0);
        for hash in self.hashes(replica, list) {
            if bytes >= most {
                return Some(part);
            }
            let before = (part.items.len(), part.staged.len());
            if let Some((slot, ghost)) = replica.ghost_of(hash).filter(|(slot, _)| is_owned(*slot)) {
                bytes += ITEM_BYTES;
                part.items.push(Item::Ghost(namespace_of(slot), ghost));
            }
            for held in replica.scan_hash(hash).filter(|held| is_owned(held.slot)) {
                let namespace = namespace_of(held.slot);
                if let Some(entry) = replica.with_value(&held) {
                    bytes += bytes_of(&held);
                    part.items.push(Item::Entry(KeyRef { namespace, hash, key: held.key }, entry, held.popular));
                    part.staged.extend(held.stub);
                } else {
                    part.items.truncate(before.0);
                    part.staged.truncate(before.1);
                    return part.last.is_some().then_some(part);
                }
            }
            part.last = Some(hash.0);
        }
        Some(PartItems { last: list.end(), ..part })
    }

    /// The watermarks to send. Every part has the non-zero tombstone watermarks, and the last part has all.
    fn watermarks(&self, replica: &Replica, view: &View, is_last: bool) -> Vec<(NamespaceId, Watermarks)> {
        let (partition, copies) = self.trees;
        let forgotten = |(namespace, rules): (NamespaceId, &NamespaceRules)| {
            // The source was no owner of other trees, so entries that it lacks there mean nothing.
            if rules.n < copies || !owns(view, (rules.n, partition)) {
                return None;
            }
            let watermarks = replica.watermarks(rules.slot, partition);
            let tells =
                if is_last { watermarks != Watermarks::default() } else { watermarks.tombstone > Version::ZERO };
            tells.then_some((namespace, watermarks))
        };
        replica.namespaces().filter_map(forgotten).collect()
    }
}

#[cfg(test)]
mod tests;
