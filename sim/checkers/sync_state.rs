//! Tracks from outside which of a shard's replicas may vote while they sync (S7).
//!
//! A syncing replica may vote once its shard says so, and only after it synced with enough other owners. That takes
//! N−W+1 owners of one active layout, or all if there are fewer, by anti-entropy or by a range transfer. The replica
//! keeps that right under another ring as long as it stays owned. A replica also has it if the simulator
//! restarted its node without the loss of any data, and the node's disk was complete (`View::kept`).
//!
//! A replica that a newer layout adds is syncing although its node is Ready. It may vote in sloppy requests once all
//! available data arrived. The checker reads only the shard's own list of syncing trees.

use meshwork_core::{
    id::{NodeId, PartitionId},
    ring::Ring,
    view::View,
    wire::peer::ReplicaState,
};
use std::collections::BTreeSet;

/// A Merkle tree: one partition, for the namespaces of one replication factor.
pub(super) type Tree = (u8, PartitionId);

/// The sync state of one shard's replicas.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    /// Trees that the shard reports as syncing.
    syncing: BTreeSet<Tree>,
    /// Nodes that synced with this shard since it began to sync.
    heard: BTreeSet<NodeId>,
    /// Trees that had synced with enough owners when they began to vote.
    proven: BTreeSet<Tree>,
    /// The last process had no data beside that on its disk.
    pub(super) has_lost_nothing: bool,
}

fn is_syncing(view: &View) -> bool {
    matches!(view.state, ReplicaState::Syncing | ReplicaState::SloppyOnly)
}

impl SyncState {
    /// The shard received a view.
    pub(super) fn on_view(&mut self, before: Option<&View>, view: &View) {
        if is_syncing(view) && !before.is_some_and(is_syncing) {
            self.heard.clear();
            self.proven.clear();
        }
        // A tree without other owners votes at once.
        let alone = |tree: &Tree| view.ring.as_deref().is_some_and(|ring| others(ring, view.me, *tree).is_empty());
        self.proven.extend(trees_of(view).filter(alone));
    }

    /// An owner sent a message of anti-entropy or of a range transfer.
    pub(super) fn on_heard(&mut self, from: NodeId) {
        self.heard.insert(from);
    }

    /// Whether `trees` equals the last reported list of syncing trees.
    pub(super) fn is_current(&self, trees: impl ExactSizeIterator<Item = Tree>) -> bool {
        self.syncing.len() == trees.len() && self.syncing.iter().copied().eq(trees)
    }

    /// The shard's list of syncing trees.
    pub(super) fn on_syncing(&mut self, view: Option<&View>, trees: BTreeSet<Tree>) {
        let before = std::mem::replace(&mut self.syncing, trees);
        if let Some(view) = view {
            let owns = |ring: &Ring, (copies, partition): Tree| {
                ring.owners(partition).iter().take(copies.into()).any(|owner| ring.node(*owner) == view.me)
            };
            let owned = |tree: &Tree| view.oldest().is_some_and(|ring| owns(ring, *tree));
            let is_kept = |tree: &Tree| self.has_lost_nothing && view.kept && owned(tree);
            let heard = |tree: &Tree| has_heard(view, *tree, &self.heard) || is_kept(tree);
            self.proven.extend(before.difference(&self.syncing).copied().filter(heard));
        }
        self.proven.retain(|tree| !self.syncing.contains(tree));
    }

    /// The highest state that the copy of `tree` may have at its own node.
    pub(super) fn own_state(&self, tree: Tree, view: &View) -> ReplicaState {
        let votes = || self.proven.contains(&tree) || has_heard(view, tree, &self.heard);
        match view.state {
            ReplicaState::Ready if self.syncing.contains(&tree) => ReplicaState::SloppyOnly,
            ReplicaState::Syncing | ReplicaState::SloppyOnly if !self.syncing.contains(&tree) && votes() => {
                ReplicaState::Ready
            }
            state @ (ReplicaState::Ready
            | ReplicaState::Syncing
            | ReplicaState::SloppyOnly
            | ReplicaState::Fallback) => state,
        }
    }
}

/// The trees that the node of `view` owns.
fn trees_of(view: &View) -> impl Iterator<Item = Tree> + '_ {
    let ring = view.ring.as_deref();
    let me = ring.and_then(|ring| ring.index_of(view.me));
    let copies: BTreeSet<u8> = view.namespaces.iter().map(|(_, rules)| rules.n).collect();
    ring.into_iter()
        .flat_map(|ring| (0..ring.partitions()).map(move |partition| (ring, PartitionId(partition))))
        .flat_map(move |(ring, partition)| {
            let owners = ring.owners(partition);
            let owned = move |copies: &u8| {
                me.is_some_and(|me| owners.iter().take(usize::from(*copies)).any(|owner| *owner == me))
            };
            copies.clone().into_iter().filter(owned).map(move |copies| (copies, partition))
        })
}

/// The other owners of a tree.
fn others(ring: &Ring, me: NodeId, tree: Tree) -> Vec<NodeId> {
    let (copies, partition) = tree;
    let owners = ring.owners(partition).iter().take(usize::from(copies));
    owners.map(|owner| ring.node(*owner)).filter(|owner| *owner != me).collect()
}

/// Whether a replica has synced with N−W+1 other owners of one active layout. W counts as at most a majority. With
/// W = 1, an owner that was replaced does not count.
fn has_heard(view: &View, tree: Tree, heard: &BTreeSet<NodeId>) -> bool {
    view.ring.iter().chain(&view.other_layout).any(|ring| {
        let mut others = others(ring, view.me, tree);
        let copies = usize::from(tree.0).min(ring.owners(tree.1).len());
        let w =
            view.namespaces.iter().filter(|(_, rules)| rules.n == tree.0).map(|(_, rules)| usize::from(rules.w)).min();
        let needs = copies - w.unwrap_or(copies).min(copies / 2 + 1).min(copies) + 1;
        others.retain(|owner| needs < copies || !view.replaced.contains(owner));
        others.iter().filter(|owner| heard.contains(*owner)).count() >= needs.min(others.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{
        namespace::NamespaceTable,
        ring::{Layout, LayoutMember, Ring},
    };
    use std::sync::Arc;

    const TREE: Tree = (3, PartitionId(0));

    /// Node 1 of so many, with three copies, R = W = 2.
    fn view(epoch: u64, nodes: &[u128], state: ReplicaState) -> View {
        let member = |node: &u128| LayoutMember {
            node: NodeId(*node),
            token_id: NodeId(*node),
            zone: format!("zone-{node}"),
            weight: 100,
        };
        let layout = Layout { epoch, n: 3, partitions: 1, members: nodes.iter().map(member).collect() };
        let ring = Some(Arc::new(Ring::derive(&layout)));
        View { ring, state, ..View::empty(NodeId(1), Arc::new(NamespaceTable::with_default(3))) }
    }

    fn syncing(heard: &[u128]) -> (SyncState, View) {
        let (mut standing, view) = (SyncState::default(), view(1, &[1, 2, 3], ReplicaState::Syncing));
        standing.on_view(None, &view);
        standing.on_syncing(Some(&view), [TREE].into());
        heard.iter().for_each(|node| standing.on_heard(NodeId(*node)));
        (standing, view)
    }

    #[test]
    fn a_copy_that_votes_and_heard_from_too_few_owners_is_worth_no_vote() {
        let (mut standing, view) = syncing(&[2]);
        assert_eq!(standing.own_state(TREE, &view), ReplicaState::Syncing);
        standing.on_syncing(Some(&view), BTreeSet::new());
        assert_eq!(standing.own_state(TREE, &view), ReplicaState::Syncing, "it says that it may vote, and may not");
    }

    #[test]
    fn a_copy_that_heard_from_enough_stays_proven_when_a_new_owner_comes() {
        let (mut standing, old) = syncing(&[2, 3]);
        assert_eq!(standing.own_state(TREE, &old), ReplicaState::Syncing, "it does not say so yet");
        standing.on_syncing(Some(&old), BTreeSet::new());
        assert_eq!(standing.own_state(TREE, &old), ReplicaState::Ready);
        let new = view(2, &[1, 4, 5], ReplicaState::Syncing);
        standing.on_view(Some(&old), &new);
        assert_eq!(standing.own_state(TREE, &new), ReplicaState::Ready);
        standing.on_syncing(Some(&new), [TREE].into());
        standing.on_syncing(Some(&new), BTreeSet::new());
        assert_eq!(standing.own_state(TREE, &new), ReplicaState::Syncing, "once it warms again, it must hear again");
    }

    #[test]
    fn a_restart_without_a_loss_proves_only_the_copies_that_the_node_had() {
        let ring = view(1, &[1, 2, 3], ReplicaState::Syncing).ring.unwrap();
        let me = ring.node(ring.owners(TREE.1)[2]);
        let view = View { me, kept: true, ..view(1, &[1, 2, 3], ReplicaState::Syncing) };
        let state = |has_lost_nothing, tree| {
            let mut standing = SyncState { has_lost_nothing, ..SyncState::default() };
            standing.on_syncing(Some(&view), [tree].into());
            standing.on_syncing(Some(&view), BTreeSet::new());
            standing.own_state(tree, &view)
        };
        assert_eq!((state(true, TREE), state(false, TREE)), (ReplicaState::Ready, ReplicaState::Syncing));
        assert_eq!(state(true, (2, TREE.1)), ReplicaState::Syncing, "the third owner has no tree of two copies");
    }
}
