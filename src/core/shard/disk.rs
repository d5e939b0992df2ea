//! Holds back votes until their writes are on disk (protocol.md, "Disks"). `replica::durable` writes the records and
//! knows when they are stored.
//!
//! Invariant: in a namespace with a log, a replica votes once the disk has the write, and rejects it if the store
//! fails.

use super::Shard;
use crate::durable::pending_acks::{PendingAck, Vote};
use crate::durable::{Disk, Durability};
use crate::id::{NamespaceId, NodeId, PartitionId};
use crate::merkle::TreeName;
use crate::namespace::Ack;
use crate::origin::{OperationId, PeerShard};
use crate::outbox::ShardOutbox;
use crate::replica::Replica;
use crate::storage::LowTrees;
use crate::time::Now;
use crate::view::View;
use crate::wire::peer::{KeyRef, PeerMessage, Refusal, ReplicaState, Replicated};

impl Shard {
    /// The replica, and the other state that it needs to write to the disk.
    #[inline]
    pub(super) fn with_disk<'a>(&'a mut self, out: &'a mut dyn ShardOutbox) -> (&'a mut Replica, Disk<'a>) {
        (&mut self.replica, Disk { hints: self.hints.store_mut(), stats: &mut self.stats, out })
    }

    /// See `Replica::entry_durability`.
    #[inline]
    pub(crate) fn entry_durability(&mut self, ack: Ack, key: &KeyRef<'_>, out: &mut dyn ShardOutbox) -> Durability {
        let (replica, mut disk) = self.with_disk(out);
        replica.entry_durability(ack, key, &mut disk)
    }

    /// See `Replica::hint_durability`.
    pub(crate) fn hint_durability(
        &mut self,
        ack: Ack,
        target: NodeId,
        key: &KeyRef<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Durability {
        let (replica, mut disk) = self.with_disk(out);
        replica.hint_durability(ack, target, key, &mut disk)
    }

    /// See `Replica::store_changes`.
    pub(crate) fn store_changes(&mut self, out: &mut dyn ShardOutbox) {
        let (replica, mut disk) = self.with_disk(out);
        replica.store_changes(&mut disk);
    }

    /// See `Replica::is_moved_synced`.
    pub(crate) fn is_moved_synced(&mut self, view: &View, out: &mut dyn ShardOutbox) -> bool {
        let (replica, mut disk) = self.with_disk(out);
        replica.is_moved_synced(view, &mut disk)
    }

    /// Whether this syncing copy has all writes that it ever acknowledged in namespaces with this `ack`. That holds if
    /// it was complete when the last process ended, the disk kept it, and the layout is the same. Writes that others
    /// acknowledged since are on W owners, so a quorum finds them.
    pub(crate) fn keeps(&self, ack: Ack, tree: TreeName) -> bool {
        self.replica.kept(ack) && self.view.kept && self.anti_entropy.readiness().is_kept(tree)
    }

    /// The driver has stored all writes up to the ticket `through`.
    pub(super) fn on_stored(&mut self, now: Now, through: u64, out: &mut dyn ShardOutbox) {
        self.replica.on_stored(through);
        self.send_stored_votes(now, out);
    }

    /// The driver did not keep the writes from `from` on.
    pub(super) fn on_store_failed(&mut self, now: Now, from: u64, out: &mut dyn ShardOutbox) {
        for parked in self.replica.on_store_failed(now, from, &mut self.stats) {
            self.send_vote(now, parked, false, out);
        }
        self.send_stored_votes(now, out);
    }

    fn send_stored_votes(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while let Some(parked) = self.replica.next_vote() {
            self.send_vote(now, parked, true, out);
        }
        if self.replica.may_be_synced_now() {
            self.work_on_ownership(now, None, out);
        }
    }

    fn send_vote(&mut self, now: Now, parked: PendingAck, kept: bool, out: &mut dyn ShardOutbox) {
        // A copy that completed its comparison in the meantime took this write when it might still lack a newer one.
        let state = parked.state.lowered(self.state_in(parked.namespace, parked.partition));
        match parked.vote {
            Vote::Own(id) => self.on_own_stored(now, id, kept.then_some(state), out),
            Vote::Peer { to, id, outcome } => {
                let outcome = if kept { outcome } else { Replicated::Refused(Refusal::NotStored) };
                self.stats.replica_writes += u64::from(outcome == Replicated::Applied);
                let hlc = self.replica.reading(now);
                out.send(to, &PeerMessage::Replicated { id, hlc, state, outcome });
            }
        }
    }

    /// This node's own vote for a write that it coordinates waits for `ticket`.
    pub(crate) fn park_own(&mut self, ticket: u64, namespace: NamespaceId, partition: PartitionId, id: OperationId) {
        let state = self.state_in(namespace, partition);
        self.replica.park_vote(ticket, PendingAck { namespace, partition, state, vote: Vote::Own(id) });
    }

    /// A vote for a peer waits for `ticket`.
    pub(super) fn park_reply(
        &mut self,
        ticket: u64,
        key: &KeyRef<'_>,
        to: PeerShard,
        id: u64,
        state: ReplicaState,
        outcome: Replicated,
    ) {
        let partition = key.hash.partition(self.config.partitions);
        let vote = Vote::Peer { to, id, outcome };
        self.replica.park_vote(ticket, PendingAck { namespace: key.namespace, partition, state, vote });
    }

    /// Some trees are dropped: their stored records are void, and votes for them are not given any more.
    pub(crate) fn void_trees(&mut self, now: Now, trees: LowTrees, out: &mut dyn ShardOutbox) {
        let (replica, mut disk) = self.with_disk(out);
        for parked in replica.void_trees(trees, &mut disk) {
            self.send_vote(now, parked, false, out);
        }
    }
}
