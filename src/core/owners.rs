//! The owners of a Merkle tree in the active layouts, and what a change of layouts means for them.

use crate::id::{NodeId, PartitionId};
use crate::merkle::TreeName;
use crate::ring::Ring;
use crate::view::View;

/// Whether `member` is another node that membership considers alive.
#[inline]
pub(crate) fn is_up(view: &View, member: u16) -> bool {
    view.members.get(usize::from(member)).is_some_and(|known| known.up && known.node != view.me)
}

/// See `MemberView::passed_over`.
#[inline]
pub(crate) fn is_passed_over(view: &View, member: u16) -> bool {
    view.members.get(usize::from(member)).is_some_and(|known| known.passed_over)
}

/// The owners of a tree, as member indexes.
pub(crate) fn owners(ring: &Ring, (copies, partition): TreeName) -> &[u16] {
    let owners = ring.owners(partition);
    &owners[..usize::from(copies).min(owners.len())]
}

/// The owners of a tree in the layout that is read and in the other active one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owners<'a> {
    read: &'a [u16],
    other: &'a [u16],
}

impl Owners<'_> {
    /// Whether `member` owns the tree in either layout.
    pub(crate) fn contains(&self, member: u16) -> bool {
        self.read.contains(&member) || self.other.contains(&member)
    }

    /// All of them, each once.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let others = self.other.iter().filter(|member| !self.read.contains(member));
        self.read.iter().chain(others).copied()
    }
}

/// The owners of `tree` in either of `rings`: the one that is read, and the other.
pub(crate) fn owners_of<'a>(rings: (&'a Ring, Option<&'a Ring>), tree: TreeName) -> Owners<'a> {
    Owners { read: owners(rings.0, tree), other: rings.1.map_or(&[][..], |ring| owners(ring, tree)) }
}

/// The rings of a view: the one that is read, and the other.
pub(crate) fn rings(view: &View) -> Option<(&Ring, Option<&Ring>)> {
    Some((view.ring.as_deref()?, view.other_layout.as_deref()))
}

/// The trees of this shard that `me` owns in either layout, and their owners.
pub(crate) fn owned<'a>(
    rings: (&'a Ring, Option<&'a Ring>),
    me: u16,
    shard: (u16, u16),
) -> impl Iterator<Item = (TreeName, Owners<'a>)> {
    let (shard, shards) = shard;
    let (partitions, copies) = (rings.0.partitions(), rings.1.map_or(0, Ring::n).max(rings.0.n()));
    let partitions = (shard..partitions).step_by(usize::from(shards.max(1))).map(PartitionId);
    partitions
        .flat_map(move |partition| (1..=copies).map(move |copies| (copies, partition)))
        .map(move |tree| (tree, owners_of(rings, tree)))
        .filter(move |(_, owners)| owners.contains(me))
}

/// How many trees `node` owns, over all its shards.
pub(crate) fn trees(rings: (&Ring, Option<&Ring>), node: NodeId) -> u64 {
    rings.0.index_of(node).map_or(0, |me| owned(rings, me, (0, 1)).count() as u64)
}

/// The number of owners in `ring` with which a copy of `tree` must compare to hold all acknowledged writes: N−W+1. W is
/// the smallest of the tree's namespaces and at most a majority, the fewest votes that a strict write may ask for.
pub(crate) fn needed(view: &View, ring: &Ring, tree: TreeName) -> usize {
    let n = owners(ring, tree).len();
    let w = view.namespaces.iter().filter(|(_, namespace)| namespace.n == tree.0);
    let w = w.map(|(_, namespace)| usize::from(namespace.w)).min().unwrap_or(n).min(n / 2 + 1);
    n - w.min(n) + 1
}

/// Whether too few owners of `tree` in the newer of two active layouts are sure to hold an acknowledged write.
///
/// N−W of the owners that stay may have missed it, and the newer layout needs W that hold it. For example, 3 copies
/// become 1, and the remaining owner was not among the two that acknowledged the write. Or they become 2, and either of
/// them may be left alone next. So such owners take over the data of the others, too (`transfer`).
pub(crate) fn is_thinned(view: &View, tree: TreeName) -> bool {
    let (Some(oldest), Some(newest), Some(_)) = (view.oldest(), view.newest(), &view.other_layout) else {
        return false;
    };
    let (before, after) = (owners(oldest, tree), owners(newest, tree));
    let stay = after.iter().filter(|owner| before.contains(owner)).count();
    let sure = after.len() - stay.min(needed(view, oldest, tree) - 1);
    sure + needed(view, newest, tree) <= after.len()
}

/// Whether `member` came to own `tree` with the newer of two active layouts.
pub(crate) fn is_gained(view: &View, member: u16, tree: TreeName) -> bool {
    view.other_layout.is_some() && view.oldest().is_some_and(|oldest| !owners(oldest, tree).contains(&member))
}
