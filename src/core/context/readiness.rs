//! Tracks which of this shard's copies vote. A copy that may lack acknowledged writes is Syncing until it has resynced
//! (context/README.md, "Ready and syncing copies").
//!
//! This is decided for each tree: a partition, for namespaces of one number of copies. While the control plane says
//! that the whole node is Syncing or SloppyOnly, each tree becomes Ready by itself once it has compared with:
//! - N−W+1 owners that were Ready, because one of them holds every acknowledged write, or
//! - all other owners, whatever their state. Otherwise no copy would become Ready when all are Syncing. A single owner
//!   is Ready at once.
//!
//! Only the first rule holds in two cases:
//! - A new layout assigns the tree to this node. With the second rule a rolling restart during a transition would make
//!   empty copies Ready.
//! - The data on disk did not fit into memory (`incomplete`), and the other owners may lack that data too.
//!
//! After damage to the store, the second rule needs one Ready owner among the others. A single owner is Ready, and its
//! copy stays incomplete.
//!
//! A complete range transfer (`transfer`) makes a tree Ready as well.
//!
//! After a change of layouts, a tree stays Ready only if a layout that remains active assigns it here. Otherwise the
//! copy may have missed writes. It may also have missed writes if the node has only now learned of the oldest layout,
//! and that layout does not assign the tree here. Every change of layouts discards earlier comparisons.

use super::incomplete::{IncompleteCopies, Loss};
use crate::id::NodeId;
use crate::merkle::TreeName;
use crate::owners::{is_up, owned, owners, owners_of, rings};
use crate::ring::Ring;
use crate::storage::LowTrees;
use crate::view::View;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a syncing tree.
const SYNCING_BYTES: u64 = 24;
/// Bytes of an urgent partition.
const URGENT_BYTES: u64 = 16;

/// Bytes that the lists of syncing and urgent partitions may take. They grow when no memory can be requested.
#[inline]
pub(super) fn bytes_of_lists(partitions: u64, copies: u8) -> u64 {
    partitions * (URGENT_BYTES + SYNCING_BYTES * u64::from(copies))
}

/// The progress of a syncing tree. `all` and `ready` have one bit for each owner that it was compared with, by position
/// in the preference list of the layout that is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SyncProgress {
    all: u8,
    ready: u8,
    /// The copy was empty when it began to sync: all its data came from others, or was written since.
    lost: bool,
    /// The whole node began to sync, so namespaces without a disk have lost their data.
    restarted: bool,
    /// The tree syncs only because of the restart, so its data on disk is still valid.
    kept: bool,
}

impl SyncProgress {
    /// Compared with no owner yet; `before`: the earlier state, if the tree is Syncing already.
    fn again(before: Option<&Self>) -> Self {
        Self { all: 0, ready: 0, ..before.copied().unwrap_or_default() }
    }
}

/// The comparisons that make a syncing tree Ready.
#[derive(Clone, Copy)]
pub(crate) struct SyncRule {
    /// The number of Ready owners to compare with: N−W+1.
    pub(crate) need: usize,
    /// A new layout assigned the tree to this node, so only Ready owners count.
    pub(crate) gained: bool,
}

/// The syncing trees of this shard, and the owners that they were compared with.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    syncing: BTreeMap<TreeName, SyncProgress>,
    incomplete: IncompleteCopies,
}

/// The position of a node among the owners of a tree.
fn place(ring: &Ring, tree: TreeName, node: NodeId) -> Option<usize> {
    owners(ring, tree).iter().position(|owner| ring.node(*owner) == node)
}

impl Readiness {
    /// All copies that `me` owns begin to sync.
    pub(crate) fn resync_all(&mut self, rings: (&Ring, Option<&Ring>), me: u16, shard: (u16, u16)) {
        let old = std::mem::take(&mut self.syncing);
        let again = |tree: TreeName| {
            let before = old.get(&tree);
            SyncProgress {
                restarted: true,
                kept: before.is_none_or(|before| before.kept),
                ..SyncProgress::again(before)
            }
        };
        self.syncing = owned(rings, me, shard).map(|(tree, _)| (tree, again(tree))).collect();
    }

    /// No copy syncs: the node owns nothing.
    pub(crate) fn settle(&mut self) {
        self.syncing.clear();
    }

    /// Takes new layouts: trees that this node did not own before are Syncing, trees that it no longer owns are
    /// forgotten, and earlier comparisons do not count.
    pub(crate) fn on_layouts(&mut self, before: &View, view: &View, shard: (u16, u16)) {
        let old = std::mem::take(&mut self.syncing);
        let Some((all, me)) = rings(view).and_then(|all| Some((all, all.0.index_of(view.me)?))) else { return };
        let owns = |ring: &Ring, tree| ring.index_of(view.me).is_some_and(|me| owners(ring, tree).contains(&me));
        let of = |view: &View| view.ring.iter().chain(&view.other_layout).cloned().collect::<Vec<_>>();
        let (earlier, later) = (of(before), of(view));
        // A single layout replaces a single one in three cases. It is known to follow, or nothing was promised, or this
        // node was reset and resyncs everything.
        let alone = earlier.len() == 1 && later.len() == 1;
        let lasting: Vec<_> =
            earlier.iter().filter(|ring| alone || later.iter().any(|other| other.name() == ring.name())).collect();
        // A shard that begins between two layouts got nothing through the newer one yet.
        let first = view.oldest().filter(|_| earlier.is_empty());
        // This node has only now heard of this layout. Other nodes used it already, and wrote to the owners that it
        // names.
        let is_news = |ring: &Ring| !earlier.is_empty() && earlier.iter().all(|known| known.name() != ring.name());
        let late = view.oldest().filter(|oldest| !alone && is_news(oldest));
        let had = |tree| {
            lasting.iter().copied().chain(first).any(|ring| owns(ring, tree))
                && late.is_none_or(|ring| owns(ring, tree))
        };
        self.syncing = owned(all, me, shard)
            .filter(|(tree, _)| old.contains_key(tree) || !had(*tree))
            .map(|(tree, _)| (tree, SyncProgress::again(old.get(&tree))))
            .collect();
        self.incomplete.retain_trees(|tree| owners_of(all, tree).contains(me));
    }

    /// Marks the Syncing trees that are not in `before` and are `empty`.
    pub(crate) fn note_lost(&mut self, before: &BTreeSet<TreeName>, empty: impl Fn(TreeName) -> bool) {
        for (tree, compared) in self.syncing.iter_mut().filter(|(tree, _)| !before.contains(tree)) {
            compared.lost = empty(*tree);
        }
    }

    /// The data of these trees was discarded.
    pub(crate) fn note_emptied(&mut self, (partition, copies): LowTrees) {
        for (_, compared) in self.syncing.iter_mut().filter(|(tree, _)| tree.1 == partition && tree.0 <= copies) {
            (compared.lost, compared.kept) = (true, false);
        }
        self.incomplete.retain_trees(|tree| tree.1 != partition || tree.0 > copies);
    }

    /// Whether a tree is Syncing and had no data when that began; `stored`: for a namespace that the disk keeps.
    pub(crate) fn has_lost(&self, tree: TreeName, stored: bool) -> bool {
        self.syncing.get(&tree).is_some_and(|compared| compared.lost || compared.restarted && !stored)
    }

    /// Whether a tree is syncing and has not been compared with `peer`, or not since that one is Ready.
    pub(crate) fn is_to_compare(&self, tree: TreeName, ring: &Ring, peer: NodeId, is_ready: bool) -> bool {
        let Some(compared) = self.syncing.get(&tree) else { return false };
        let known = if is_ready { compared.ready } else { compared.all };
        place(ring, tree, peer).is_some_and(|place| known & (1 << place) == 0)
    }

    /// The copies that may lack stored entries.
    #[inline]
    pub(crate) fn incomplete(&self) -> &IncompleteCopies {
        &self.incomplete
    }

    /// As `incomplete`.
    pub(crate) fn incomplete_mut(&mut self) -> &mut IncompleteCopies {
        &mut self.incomplete
    }

    /// Whether a tree is syncing.
    #[inline]
    pub(crate) fn is_syncing(&self, tree: TreeName) -> bool {
        !self.syncing.is_empty() && self.syncing.contains_key(&tree)
    }

    /// The number of syncing trees.
    pub(crate) fn len(&self) -> usize {
        self.syncing.len()
    }

    /// The number of syncing trees that have been compared with every live owner, and so wait only for dead ones.
    pub(crate) fn blocked(&self, view: &View) -> usize {
        let Some(ring) = view.ring.as_deref().filter(|_| view.other_layout.is_none()) else { return 0 };
        let is_blocked = |(tree, progress): &(&TreeName, &SyncProgress)| {
            let is_done = |(place, owner): (usize, &u16)| progress.all & (1 << place) != 0 || !is_up(view, *owner);
            self.incomplete.of_tree(**tree).is_none() && owners(ring, **tree).iter().enumerate().all(is_done)
        };
        self.syncing.iter().filter(is_blocked).count()
    }

    /// The syncing trees.
    pub(crate) fn syncing(&self) -> impl ExactSizeIterator<Item = TreeName> + '_ {
        self.syncing.keys().copied()
    }

    /// A copy that voted, or compared already, may lack acknowledged writes.
    pub(crate) fn distrust(&mut self, tree: TreeName) {
        self.syncing.insert(tree, SyncProgress { kept: false, ..SyncProgress::again(self.syncing.get(&tree)) });
    }

    /// Whether a tree is syncing only because of a restart, and has all its stored records.
    pub(crate) fn is_kept(&self, tree: TreeName) -> bool {
        self.syncing.get(&tree).is_some_and(|compared| compared.kept) && self.incomplete.of_tree(tree).is_none()
    }

    /// Makes a tree Ready. Returns whether it was syncing.
    pub(crate) fn complete(&mut self, tree: TreeName) -> bool {
        let was_syncing = self.syncing.remove(&tree).is_some();
        if was_syncing {
            self.incomplete.on_filled(tree);
        }
        was_syncing
    }

    /// Records that a tree now holds all entries of `peer`. `ring` is the layout that is read. Returns whether the tree
    /// became Ready.
    pub(crate) fn compared(
        &mut self,
        tree: TreeName,
        ring: &Ring,
        me: NodeId,
        peer: NodeId,
        was_ready: bool,
        rule: SyncRule,
    ) -> bool {
        let Some(compared) = self.syncing.get_mut(&tree) else { return false };
        let Some(place) = place(ring, tree, peer) else { return false };
        compared.all |= 1 << place;
        if was_ready {
            compared.ready |= 1 << place;
        }
        self.judge(tree, ring, me, rule)
    }

    /// Makes a tree Ready if it was compared with enough owners, possibly none. Returns whether it became Ready.
    pub(crate) fn judge(&mut self, tree: TreeName, ring: &Ring, me: NodeId, rule: SyncRule) -> bool {
        let Some(compared) = self.syncing.get(&tree) else { return false };
        let others = owners(ring, tree).iter().filter(|owner| ring.node(**owner) != me).count();
        let ready = compared.ready.count_ones() as usize;
        let all = !rule.gained && compared.all.count_ones() as usize >= others;
        let enough = ready >= rule.need
            || match self.incomplete.of_tree(tree) {
                None => all,
                Some(Loss::Damage) => all && (ready > 0 || others == 0),
                Some(Loss::Memory) => all && ready >= others.max(1),
            };
        if enough && others == 0 {
            self.syncing.remove(&tree);
        } else if enough {
            self.complete(tree);
        }
        if ready >= rule.need {
            // One of these owners has every acknowledged write, so a key that none has sent does not exist.
            self.incomplete.retain_keys(|_, _, key| key.tree != tree || key.has_stub);
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::PartitionId;
    use crate::owners::is_gained;
    use crate::ring::{Layout, LayoutMember};
    use crate::{id::NamespaceId, value::Version};
    use std::sync::Arc;

    fn ring(members: u128, n: u8) -> Ring {
        let member = |node| LayoutMember {
            node: NodeId(node),
            token_id: NodeId(node),
            zone: format!("zone-{node}"),
            weight: 100,
        };
        let layout = Layout { epoch: 1, n, partitions: 8, members: (1..=members).map(member).collect() };
        Ring::derive(&layout)
    }

    const TREE: TreeName = (3, PartitionId(0));

    fn compare(readiness: &mut Readiness, ring: &Ring, peer: u128, ready: bool, need: usize) -> bool {
        readiness.compared(TREE, ring, NodeId(1), NodeId(peer), ready, SyncRule { need, gained: false })
    }

    #[test]
    fn enough_ready_owners_make_a_tree_ready_and_one_source_is_not_enough() {
        let ring = ring(3, 3);
        let mut readiness = Readiness::default();
        readiness.resync_all((&ring, None), 0, (0, 1));
        assert!(readiness.is_syncing(TREE));
        assert!(!compare(&mut readiness, &ring, 2, true, 2));
        assert!(!compare(&mut readiness, &ring, 2, true, 2), "one owner counts once");
        assert!(compare(&mut readiness, &ring, 3, true, 2));
        assert!(!readiness.is_syncing(TREE));
        readiness.resync_all((&ring, None), 0, (0, 1));
        assert!(compare(&mut readiness, &ring, 3, true, 1), "with W = N one is");
    }

    #[test]
    fn all_other_owners_are_enough_whatever_their_state_and_fewer_are_not() {
        let ring = ring(3, 3);
        let mut readiness = Readiness::default();
        readiness.resync_all((&ring, None), 0, (0, 1));
        assert!(!compare(&mut readiness, &ring, 2, false, 1), "a Syncing owner may lack it too");
        assert!(compare(&mut readiness, &ring, 3, false, 1));
    }

    #[test]
    fn what_found_no_room_is_made_good_by_ready_owners_only() {
        let ring = ring(3, 3);
        let mut readiness = Readiness::default();
        readiness.incomplete.lose_records(TREE, NamespaceId(1), Loss::Memory, Version::ZERO);
        readiness.resync_all((&ring, None), 0, (0, 1));
        assert!(!compare(&mut readiness, &ring, 2, false, 1) && !compare(&mut readiness, &ring, 3, false, 1));
        assert_eq!(readiness.incomplete.partitions(Loss::Memory), 1);
        assert!(compare(&mut readiness, &ring, 2, true, 1));
        assert!(readiness.incomplete.is_empty());
    }

    #[test]
    fn an_only_owner_is_ready_at_once() {
        let ring = ring(1, 1);
        let mut readiness = Readiness::default();
        readiness.resync_all((&ring, None), 0, (0, 1));
        assert!(readiness.judge((1, PartitionId(0)), &ring, NodeId(1), SyncRule { need: 1, gained: false }));
    }

    fn owns(view: &View, ring: &Ring, tree: TreeName) -> bool {
        owners(ring, tree).contains(&ring.index_of(view.me).unwrap())
    }

    fn all() -> impl Iterator<Item = TreeName> {
        (0..8).map(|partition| (2, PartitionId(partition)))
    }

    #[test]
    fn what_a_newer_layout_brings_syncs_and_what_was_owned_before_does_not() {
        let (old, new) = (View::of_node_4(&[(1, 3)]), View::of_node_4(&[(1, 3), (2, 4)]));
        // Node 4 has a place in the newer one only, and is told of both at once.
        let mut readiness = Readiness::default();
        readiness.on_layouts(&View::empty(new.me, Arc::clone(&new.namespaces)), &new, (0, 1));
        let (read, newer) = (new.ring.clone().unwrap(), new.other_layout.clone().unwrap());
        for tree in all() {
            let gained = owns(&new, &newer, tree) && !owns(&new, &read, tree);
            assert_eq!(readiness.is_syncing(tree), gained, "{tree:?}");
            assert_eq!(is_gained(&new, newer.index_of(new.me).unwrap(), tree) && owns(&new, &newer, tree), gained);
        }
        assert!(readiness.len() > 0);
        // A first layout brings nothing that was acknowledged.
        let mut first = Readiness::default();
        first.on_layouts(&View::empty(old.me, Arc::clone(&old.namespaces)), &old, (0, 1));
        assert_eq!(first.len(), 0);
    }

    #[test]
    fn a_layout_that_took_anothers_place_gives_no_standing_and_one_that_retired_neither() {
        let (one, other) = (View::of_node_4(&[(1, 3), (2, 4)]), View::of_node_4(&[(1, 3), (3, 4)]));
        let mut readiness = Readiness::default();
        readiness.on_layouts(&View::of_node_4(&[(1, 3)]), &one, (0, 1));
        let gained = readiness.len();
        readiness.settle();
        readiness.on_layouts(&one, &other, (0, 1));
        assert_eq!(readiness.len(), gained, "writes of the other one's coordinators went elsewhere");
        readiness.settle();
        readiness.on_layouts(&other, &View::of_node_4(&[(3, 4)]), (0, 1));
        assert_eq!(readiness.len(), 0);
        readiness.on_layouts(&View::of_node_4(&[(1, 4)]), &View::of_node_4(&[(7, 4), (8, 4)]), (0, 1));
        assert_eq!(readiness.len(), owned(rings(&View::of_node_4(&[(8, 4)])).unwrap(), 3, (0, 1)).count());
    }

    #[test]
    fn a_copy_that_a_newer_layout_brought_counts_ready_owners_only() {
        let ring = ring(3, 3);
        let mut readiness = Readiness::default();
        readiness.resync_all((&ring, None), 0, (0, 1));
        let mut compare = |peer, ready| {
            readiness.compared(TREE, &ring, NodeId(1), NodeId(peer), ready, SyncRule { need: 2, gained: true })
        };
        assert!(!compare(2, false) && !compare(3, false), "all, whatever their state, are not enough");
        assert!(!compare(2, true) && compare(3, true));
    }
}
