//! The state of this node's copy of a partition: whether it is an owner's, and whether it votes (context/README.md,
//! "Ready and syncing copies").

use super::Context;
use crate::id::{NamespaceId, PartitionId};
use crate::merkle::TreeName;
use crate::namespace::Ack;
use crate::replica::NamespaceRules;
use crate::wire::peer::{KeyRef, ReplicaState};

impl Context {
    /// Whether a partition is one of this shard's.
    pub(crate) fn has_partition(&self, partition: PartitionId) -> bool {
        partition.0 < self.config.partitions && partition.0 % self.config.shards == self.config.shard.0
    }

    /// The state of this node's copy of a tree (copies, and partition), as an owner's.
    #[inline]
    pub(crate) fn replica_state(&self, tree: (u8, PartitionId)) -> ReplicaState {
        let syncing = self.readiness.is_syncing(tree);
        match self.view.state {
            ReplicaState::Fallback => ReplicaState::Fallback,
            // Range transfer brought all that was available, so the copy votes in sloppy requests.
            ReplicaState::Ready if syncing && self.ownership.is_unsure(tree.1) => ReplicaState::SloppyOnly,
            ReplicaState::Ready if syncing => ReplicaState::Syncing,
            state @ (ReplicaState::Syncing | ReplicaState::SloppyOnly) if syncing => state,
            ReplicaState::Ready | ReplicaState::Syncing | ReplicaState::SloppyOnly => ReplicaState::Ready,
        }
    }

    /// The state of this node's copy of a partition for a namespace, as an owner's.
    #[inline]
    pub(crate) fn state_of(&self, namespace: NamespaceId, partition: PartitionId) -> ReplicaState {
        match self.view.state {
            // Without a syncing tree, the common case, no rules are looked up.
            ReplicaState::Ready if self.readiness.len() == 0 => ReplicaState::Ready,
            ReplicaState::Ready | ReplicaState::Syncing | ReplicaState::SloppyOnly | ReplicaState::Fallback => {
                self.state_with_disk(self.replica.ack_of(namespace), (self.replica.copies(namespace), partition))
            }
        }
    }

    /// This node's state as a replica of the key.
    pub(crate) fn state_for(&self, key: &KeyRef<'_>) -> ReplicaState {
        self.state_in(key.namespace, key.hash.partition(self.config.partitions))
    }

    /// As `state_for`, of any key of `partition`.
    pub(crate) fn state_in(&self, namespace: NamespaceId, partition: PartitionId) -> ReplicaState {
        self.state_as_member(self.replica.ack_of(namespace), (self.replica.copies(namespace), partition))
    }

    /// As `state_in`, for the namespace with these rules.
    #[inline]
    pub(crate) fn state_under(&self, rules: &NamespaceRules, partition: PartitionId) -> ReplicaState {
        self.state_as_member(rules.ack, (rules.n, partition))
    }

    #[inline]
    fn state_as_member(&self, ack: Ack, tree: TreeName) -> ReplicaState {
        let (owners, other_layout) = self.view.owners(tree.1, tree.0);
        let owns = self.routes.me().is_some_and(|me| owners.iter().chain(other_layout).any(|owner| *owner == me));
        if owns { self.state_with_disk(ack, tree) } else { ReplicaState::Fallback }
    }

    /// The state of this node's copy of a tree for a namespace with this `ack`. If the disk kept all acknowledged
    /// writes, it votes while the rest of the tree syncs.
    #[inline]
    fn state_with_disk(&self, ack: Ack, tree: TreeName) -> ReplicaState {
        match self.replica_state(tree) {
            ReplicaState::Syncing | ReplicaState::SloppyOnly if self.keeps(ack, tree) => ReplicaState::Ready,
            state => state,
        }
    }

    /// Makes the copies Ready that the disk has kept for all namespaces, if their resync would wait for a lost owner.
    /// They are as complete as those of a node that was only paused.
    pub(crate) fn complete_kept_copies(&mut self) {
        if self.view.state != ReplicaState::SloppyOnly && self.view.other_layout.is_none() {
            return;
        }
        let kept: Vec<TreeName> = self.readiness.syncing().filter(|tree| self.keeps(Ack::Mem, *tree)).collect();
        for tree in kept {
            self.stats.partitions_warmed += u64::from(self.readiness.complete(tree));
            self.ownership.on_compared(&self.view, tree.1, &self.readiness);
        }
    }

    /// Whether this syncing copy has all writes that it ever acknowledged in namespaces with this `ack`. That holds if
    /// it was complete when the last process ended, the disk kept it, and the layout is the same. Writes that others
    /// acknowledged since are on W owners, so a quorum finds them.
    fn keeps(&self, ack: Ack, tree: TreeName) -> bool {
        self.replica.kept(ack) && self.view.kept && self.readiness.is_kept(tree)
    }
}
