//! Starts a round of comparisons with all peers, and dispatches their messages to `initiator` and `responder`.

use super::cold_repairs::{ColdKeys, ColdStep, KeyPlace};
use super::{QUEUED_BYTES, REPAIR_BYTES, REPAIR_ID, UNSETTLED};
use crate::id::{NodeId, PartitionId};
use crate::merkle::{self, TreeName};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners;
use crate::ring::Ring;
use crate::shard::Shard;
use crate::time::Now;
use crate::view::View;
use crate::wire::anti_entropy::Exchange;
use crate::wire::peer::{Header, KeyRef, PeerMessage, ReplicaState, ReplicationKind};
use std::sync::Arc;

/// Comparisons that a shard runs at once.
const SESSIONS_MAX: usize = 4;

impl Shard {
    /// Runs all comparisons that are due.
    pub(crate) fn run_anti_entropy(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        self.anti_entropy.budget.earn(now.mono);
        if self.anti_entropy.cold.next_due().is_some_and(|at| at <= now.mono) {
            self.send_cold_repairs(now, out);
        }
        let due = self.anti_entropy.sessions.iter().filter(|(_, session)| session.due <= now.mono);
        let due: Vec<u64> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.on_session_due(now, id, out);
        }
        if self.anti_entropy.round_at <= now.mono {
            self.begin_round(now);
        }
        if let Some(due) = self.anti_entropy.verification.schedule(now.mono).filter(|due| *due > now.mono) {
            self.anti_entropy.round_at = self.anti_entropy.round_at.min(due);
        }
        self.begin_next_collection(now, out);
        self.run_early_collection(now, out);
        self.begin_sessions(now, out);
    }

    fn begin_round(&mut self, now: Now) {
        self.anti_entropy.schedule_round(now.mono);
        let view = Arc::clone(&self.view);
        let Some(ring) = view.ring.as_deref().filter(|ring| ring.index_of(view.me).is_some()) else { return };
        if view.fence.is_some() {
            return;
        }
        if self.replica.trees_at(now).is_none() {
            self.anti_entropy.round_at = now.mono + UNSETTLED;
            return;
        }
        // A corrupt tree would hide differences, or report the same ones in every round.
        if let Some(partition) = self.anti_entropy.next_to_audit(ring) {
            let wrong = self.replica.wrong_trees(partition);
            debug_assert!(wrong == 0, "the tree of {partition:?} is not that of its data");
            self.stats.tree_errors += wrong;
        }
        self.plan_collections(now, ring);
        let peers = self.anti_entropy.peers_to_compare(now.mono, &view);
        self.anti_entropy.queue.clear();
        if self.make_room_in_background(QUEUED_BYTES * peers.len() as u64) {
            self.anti_entropy.queue = peers;
        }
        self.stats.exchange_rounds += 1;
    }

    fn begin_sessions(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while self.anti_entropy.sessions.len() < SESSIONS_MAX {
            let Some(peer) = self.anti_entropy.queue.pop_front() else { return };
            self.begin_session(now, peer, out);
        }
    }

    /// The trees that this shard and a peer's shard both own, each in either active layout.
    pub(super) fn shared_trees(&self, view: &View, peer: PeerShard) -> Vec<TreeName> {
        let Some(rings) = owners::rings(view) else { return Vec::new() };
        let index = |node| rings.0.index_of(node);
        let (Some(me), Some(them)) = (index(view.me), index(peer.node)) else { return Vec::new() };
        let shards = view.members.get(usize::from(them)).map_or(1, |member| member.shards.max(1));
        owners::owned(rings, me, self.anti_entropy.shard)
            .filter(|(tree, owners)| tree.1.0 % shards == peer.shard && owners.contains(them))
            .map(|(tree, _)| tree)
            .collect()
    }

    /// One sum over trees. It depends on which tree has which root.
    pub(super) fn sum_of(&self, trees: &[TreeName]) -> u64 {
        let roots = trees.iter().map(|tree| (*tree, self.replica.root(*tree)));
        roots.fold(0, |sum, ((copies, partition), root)| {
            sum ^ merkle::named(root, u64::from(copies) << 16 | u64::from(partition.0))
        })
    }

    fn exchange_header(&mut self, now: Now) -> Option<Header> {
        let layout = self.view.newest()?.name();
        Some(Header { layout, hlc: self.replica.reading(now), deadline_ms: 0 })
    }

    pub(super) fn send_exchange(
        &mut self,
        now: Now,
        to: PeerShard,
        id: u64,
        exchange: Exchange<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if let Some(header) = self.exchange_header(now) {
            self.stats.exchange_messages += 1;
            out.send(to, &PeerMessage::Exchange { id, header, exchange });
        }
    }

    /// Handles a message of a comparison. It is ignored if the sender has another newest layout or a clock out of
    /// bounds. So both sides know the same owners, though one of them may have retired the older layout already.
    pub(crate) fn on_exchange(
        &mut self,
        now: Now,
        from: PeerShard,
        id: u64,
        header: &Header,
        exchange: &Exchange<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if self.replica.receive(header.hlc, now).is_err() {
            self.stats.clock_refusals += 1;
            return;
        }
        let view = Arc::clone(&self.view);
        let (Some(ring), Some(newest)) = (view.ring.as_deref(), view.newest().map(|ring| ring.name())) else { return };
        if header.layout != newest || ring.index_of(from.node).is_none() || ring.index_of(view.me).is_none() {
            self.stats.stale_epochs += 1;
            return;
        }
        if view.moving {
            // The new owner must learn every write that a coordinator of the older layout alone got acknowledged.
            self.ownership.on_served(newest.epoch);
        }
        match *exchange {
            Exchange::Roots { hash_version, at, sum, full } => {
                self.answer_roots(now, &view, from, id, hash_version, at, sum, full, out);
            }
            Exchange::Leaves { at, copies, partition, from: first, leaves } => {
                self.answer_leaves(now, &view, from, id, at, (copies, partition), first, leaves, out);
            }
            Exchange::Pull { partition, items } => self.answer_pull(now, &view, from, id, partition, items, out),
            Exchange::RootsAre { .. } | Exchange::Keys { .. } | Exchange::Pulled { .. } | Exchange::Later => {
                self.on_answer(now, &view, from, id, exchange, out);
            }
            Exchange::Prepare { .. } | Exchange::Prepared { .. } | Exchange::Commit { .. } => {
                self.answer_collection(now, &view, from, id, exchange, out);
            }
            Exchange::Horizon => {
                let horizon = self.promise_horizon(now, &view);
                self.send_exchange(now, from, id, Exchange::HorizonIs { horizon }, out);
            }
            Exchange::HorizonIs { horizon } => self.anti_entropy.early.on_horizon(now.mono, from, id, horizon),
        }
    }

    /// Sends the entry under a key hash as a repair, or adds it to `cold` if its value is on the disk. Charges and
    /// returns its bytes; `None` if there is no such entry.
    pub(super) fn send_repair(
        &mut self,
        now: Now,
        to: PeerShard,
        place: KeyPlace,
        cold: &mut ColdKeys,
        out: &mut dyn ShardOutbox,
    ) -> Option<usize> {
        let bytes = match self.replica.stub_by_hash(place.0, place.1) {
            Some((key, _, stub)) => {
                let bytes = key.key.len() + stub.value_len() as usize + REPAIR_BYTES;
                cold.push(place, bytes);
                bytes
            }
            None => self.send_entry(now, to, place, out)?,
        };
        self.anti_entropy.budget.charge(bytes);
        Some(bytes)
    }

    /// Sends an entry whose value is in memory or staged, and returns its bytes.
    fn send_entry(
        &mut self,
        now: Now,
        to: PeerShard,
        (slot, hash): KeyPlace,
        out: &mut dyn ShardOutbox,
    ) -> Option<usize> {
        let header = self.exchange_header(now)?;
        let held = self.replica.scan_hash(hash).find(|held| held.slot == slot)?;
        let key = KeyRef { namespace: self.replica.namespace_in(slot)?, hash, key: held.key };
        let (entry, stub) = (self.replica.with_value(&held)?, held.stub);
        let bytes = key.key.len() + entry.body.len() + REPAIR_BYTES;
        let (fallback_for, kind) = (None, ReplicationKind::Repair { popular: held.popular });
        out.send(to, &PeerMessage::Replicate { id: REPAIR_ID, header, key, entry, fallback_for, kind });
        if let Some(stub) = stub {
            self.replica.unstage(&stub);
        }
        self.stats.repairs_sent += 1;
        self.stats.repair_bytes += bytes as u64;
        Some(bytes)
    }

    /// Ends a step that has sent repairs. Queues its cold keys, and answers the peer's `request` after them.
    pub(super) fn end_repairs(
        &mut self,
        now: Now,
        to: PeerShard,
        request: Option<(u64, PartitionId)>,
        cold: ColdKeys,
        out: &mut dyn ShardOutbox,
    ) {
        if !cold.is_empty() && self.make_room_in_background(cold.bytes()) {
            self.anti_entropy.cold.add(now.mono, to, request, cold);
            self.send_cold_repairs(now, out);
        } else if let Some((id, partition)) = request {
            self.send_exchange(now, to, id, Exchange::Pulled { partition }, out);
        }
    }

    /// Sends the repairs whose cold values have been loaded, and loads the next ones.
    pub(crate) fn send_cold_repairs(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        while let Some(step) = self.anti_entropy.cold.next_step(now.mono, &mut self.replica) {
            match step {
                ColdStep::Send(to, place) => drop(self.send_entry(now, to, place, out)),
                ColdStep::Answer(to, id, partition) => {
                    self.send_exchange(now, to, id, Exchange::Pulled { partition }, out);
                }
            }
        }
    }

    /// Whether `node` owns `tree` in an active layout, and this shard has it.
    pub(super) fn is_shared(&self, view: &View, node: NodeId, tree: TreeName) -> bool {
        let Some(rings) = owners::rings(view) else { return false };
        let (copies, partition) = tree;
        let here = partition.0 < rings.0.partitions() && partition.0 % self.config.shards == self.config.shard.0;
        if !here || copies == 0 || copies > rings.1.map_or(0, Ring::n).max(rings.0.n()) {
            return false;
        }
        let owners = owners::owners_of(rings, tree);
        let owns = |node| rings.0.index_of(node).is_some_and(|index| owners.contains(index));
        owns(view.me) && owns(node)
    }

    /// The state of this copy as reported to `asker`. A new owner must not count it as Ready while coordinators can
    /// still get writes acknowledged without that owner.
    pub(super) fn state_reported_to(&self, view: &View, asker: NodeId, tree: TreeName) -> ReplicaState {
        let state = self.replica_state(tree);
        let index = view.ring.as_ref().and_then(|ring| ring.index_of(asker));
        let early = !view.moving && index.is_some_and(|asker| owners::is_gained(view, asker, tree));
        if early && state == ReplicaState::Ready { ReplicaState::Syncing } else { state }
    }
}
