//! Starts a round of comparisons with all peers, and dispatches their messages to `initiator` and `responder`.

use super::cold_repairs::{ColdKeys, ColdStep, KeyPlace};
use super::responder::answer_roots;
use super::{AntiEntropy, HeldByRegions, QUEUED_BYTES, REPAIR_BYTES, UNSETTLED};
use crate::context::Context;
use crate::id::{NodeId, PartitionId};
use crate::limits::transfer_time;
use crate::merkle::TreeName;
use crate::origin::{PeerShard, REPAIR_ID};
use crate::outbox::ShardOutbox;
use crate::ring::Ring;
use crate::time::Wall;
use crate::value::Entry;
use crate::view::View;
use crate::wire::anti_entropy::Exchange;
use crate::wire::peer::{Header, KeyRef, PeerMessage, ReplicaState, ReplicationKind};
use crate::{limits, merkle, owners};
use std::sync::Arc;

/// Comparisons that a shard runs at once.
const SESSIONS_MAX: usize = 4;

impl AntiEntropy {
    /// Runs all comparisons that are due.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, is_held: HeldByRegions<'_>, out: &mut dyn ShardOutbox) {
        self.budget.earn(cx.now.mono);
        if self.cold.next_due().is_some_and(|at| at <= cx.now.mono) {
            self.send_cold_repairs(cx, out);
        }
        let due = self.sessions.iter().filter(|(_, session)| session.due <= cx.now.mono);
        let due: Vec<u64> = due.map(|(id, _)| *id).collect();
        for id in due {
            self.on_session_due(cx, id, out);
        }
        if self.round_at <= cx.now.mono {
            self.begin_round(cx);
        }
        if let Some(due) = self.verification.schedule(cx.now.mono).filter(|due| *due > cx.now.mono) {
            self.round_at = self.round_at.min(due);
        }
        self.begin_next_collection(cx, is_held, out);
        self.run_early_collection(cx, is_held, out);
        self.begin_sessions(cx, out);
    }

    pub(super) fn begin_round(&mut self, cx: &mut Context) {
        self.schedule_round(cx);
        let view = Arc::clone(&cx.view);
        let Some(ring) = view.ring.as_deref().filter(|ring| ring.index_of(view.me).is_some()) else { return };
        if view.fence.is_some() {
            return;
        }
        if cx.replica.trees_at(cx.now).is_none() {
            self.round_at = cx.now.mono + UNSETTLED;
            return;
        }
        // A corrupt tree would hide differences, or report the same ones in every round.
        if let Some(partition) = self.next_to_audit(ring) {
            let wrong = cx.replica.wrong_trees(partition);
            debug_assert!(wrong == 0, "the tree of {partition:?} is not that of its data");
            cx.stats.tree_errors += wrong;
        }
        self.plan_collections(cx, ring);
        let peers = self.peers_to_compare(cx, &view);
        self.queue.clear();
        if self.make_room(cx, QUEUED_BYTES * peers.len() as u64) {
            self.queue = peers;
        }
        cx.stats.exchange_rounds += 1;
    }

    fn begin_sessions(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        while self.sessions.len() < SESSIONS_MAX {
            let Some(peer) = self.queue.pop_front() else { return };
            self.begin_session(cx, peer, out);
        }
    }

    /// Handles a message of a comparison. It is ignored if the sender has another newest layout or a clock out of
    /// bounds. So both sides know the same owners, though one of them may have retired the older layout already.
    pub(crate) fn on_exchange(
        &mut self,
        cx: &mut Context,
        (from, id): (PeerShard, u64),
        header: &Header,
        exchange: &Exchange<'_>,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if cx.replica.receive(header.hlc, cx.now).is_err() {
            cx.count_clock_refusal(header.hlc);
            return;
        }
        let view = Arc::clone(&cx.view);
        let (Some(ring), Some(newest)) = (view.ring.as_deref(), view.newest().map(|ring| ring.name())) else { return };
        let are_members = ring.index_of(from.node).is_some() && ring.index_of(view.me).is_some();
        if header.layout != newest || !are_members || view.absence.is_withdrawn {
            cx.stats.stale_epochs += 1;
            return;
        }
        if view.moving {
            // The new owner must learn every write that a coordinator of the older layout alone got acknowledged.
            cx.ownership.on_served(newest.epoch);
        }
        match *exchange {
            Exchange::Roots { hash_version, at, sum, full } => {
                answer_roots(cx, &view, from, id, hash_version, at, sum, full, out);
            }
            Exchange::Leaves { at, copies, partition, from: first, leaves } => {
                self.answer_leaves(cx, &view, from, id, at, (copies, partition), first, leaves, out);
            }
            Exchange::Fetch { partition, items } => self.answer_fetch(cx, &view, from, id, partition, items, out),
            Exchange::RootsAre { .. } | Exchange::Keys { .. } | Exchange::Fetched { .. } | Exchange::Later => {
                self.on_answer(cx, &view, from, id, exchange, out);
            }
            Exchange::Prepare { .. } | Exchange::Prepared { .. } | Exchange::Commit { .. } => {
                self.answer_collection(cx, &view, (from, id), exchange, is_held, out);
            }
            Exchange::Horizon => {
                let horizon = cx.promise_horizon();
                send_exchange(cx, from, id, Exchange::HorizonIs { horizon }, out);
            }
            Exchange::HorizonIs { horizon } => self.early.on_horizon(cx.now.mono, from, id, horizon),
        }
    }

    /// Sends the entry under a key hash as a repair, or adds it to `cold` if its value is on the disk. Charges and
    /// returns its bytes; `None` if there is no such entry.
    pub(super) fn send_repair(
        &mut self,
        cx: &mut Context,
        to: PeerShard,
        place: KeyPlace,
        cold: &mut ColdKeys,
        out: &mut dyn ShardOutbox,
    ) -> Option<usize> {
        let bytes = match cx.replica.stub_by_hash(place.0, place.1) {
            Some((key, _, stub)) => {
                let bytes = key.key.len() + stub.value_len() as usize + REPAIR_BYTES;
                cold.push(place, bytes);
                bytes
            }
            None => send_entry(cx, to, place, out)?,
        };
        self.budget.charge(bytes);
        Some(bytes)
    }

    /// Ends a step that has sent repairs. Queues its cold keys, and answers the peer's `request` after them.
    pub(super) fn end_repairs(
        &mut self,
        cx: &mut Context,
        to: PeerShard,
        request: Option<(u64, PartitionId)>,
        cold: ColdKeys,
        out: &mut dyn ShardOutbox,
    ) {
        if !cold.is_empty() && self.make_room(cx, cold.bytes()) {
            self.cold.add(cx.now.mono, to, request, cold);
            self.send_cold_repairs(cx, out);
        } else if let Some((id, partition)) = request {
            send_exchange(cx, to, id, Exchange::Fetched { partition }, out);
        }
    }

    /// Sends the repairs whose cold values have been loaded, and loads the next ones.
    pub(crate) fn send_cold_repairs(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        while let Some(step) = self.cold.next_step(cx.now.mono, &mut cx.replica) {
            match step {
                ColdStep::Send(to, place) => drop(send_entry(cx, to, place, out)),
                ColdStep::Answer(to, id, partition) => {
                    send_exchange(cx, to, id, Exchange::Fetched { partition }, out);
                }
            }
        }
    }
}

/// The trees that this shard and a peer's shard both own, each in either active layout.
pub(super) fn shared_trees(cx: &Context, view: &View, peer: PeerShard) -> Vec<TreeName> {
    let Some(rings) = owners::rings(view) else { return Vec::new() };
    let index = |node| rings.0.index_of(node);
    let (Some(me), Some(them)) = (index(view.me), index(peer.node)) else { return Vec::new() };
    let shards = view.members.get(usize::from(them)).map_or(1, |member| member.shards.max(1));
    owners::owned(rings, me, (cx.config.shard.0, cx.config.shards))
        .filter(|(tree, owners)| tree.1.0 % shards == peer.shard && owners.contains(them))
        .map(|(tree, _)| tree)
        .collect()
}

/// One sum over trees. It depends on which tree has which root.
pub(super) fn sum_of(cx: &Context, trees: &[TreeName]) -> u64 {
    let roots = trees.iter().map(|tree| (*tree, cx.replica.root(*tree)));
    roots.fold(0, |sum, ((copies, partition), root)| {
        sum ^ merkle::named(root, u64::from(copies) << 16 | u64::from(partition.0))
    })
}

fn exchange_header(cx: &mut Context) -> Option<Header> {
    let layout = cx.view.newest()?.name();
    Some(Header { layout, hlc: cx.replica.reading_for_peers(cx.now), deadline_ms: 0 })
}

pub(super) fn send_exchange(
    cx: &mut Context,
    to: PeerShard,
    id: u64,
    exchange: Exchange<'_>,
    out: &mut dyn ShardOutbox,
) {
    if let Some(header) = exchange_header(cx) {
        cx.stats.exchange_messages += 1;
        out.send(to, &PeerMessage::Exchange { id, header, exchange });
    }
}

/// Whether the write of a bulk value may still be on its way, although a comparison no longer takes it for young. A
/// later round repairs it.
fn may_be_crossing(entry: &Entry<'_>, wall: Wall) -> bool {
    let old_from = entry.version.hlc.wall() + 2 * limits::WRITE_TIMEOUT;
    entry.body.len() >= limits::BULK_BYTES_MIN && (old_from..old_from + transfer_time(entry.body.len())).contains(&wall)
}

/// Sends an entry whose value is in memory or staged, and returns its bytes.
fn send_entry(cx: &mut Context, to: PeerShard, (slot, hash): KeyPlace, out: &mut dyn ShardOutbox) -> Option<usize> {
    let header = exchange_header(cx)?;
    let held = cx.replica.scan_hash(hash).find(|held| held.slot == slot)?;
    let key = KeyRef { namespace: cx.replica.namespace_in(slot)?, hash, key: held.key };
    let (entry, stub) = (cx.replica.with_value(&held)?, held.stub);
    if stub.is_none() && may_be_crossing(&entry, cx.wall()) {
        return None;
    }
    let bytes = key.key.len() + entry.body.len() + REPAIR_BYTES;
    let (fallback_for, kind) = (None, ReplicationKind::Repair { popular: held.popular });
    out.send(to, &PeerMessage::Replicate { id: REPAIR_ID, header, key, entry, fallback_for, kind });
    if let Some(stub) = stub {
        cx.replica.unstage(&stub);
    }
    cx.stats.repairs_sent += 1;
    cx.stats.repair_bytes += bytes as u64;
    Some(bytes)
}

/// Whether `node` owns `tree` in an active layout, and this shard has it.
pub(super) fn is_shared(cx: &Context, view: &View, node: NodeId, tree: TreeName) -> bool {
    let Some(rings) = owners::rings(view) else { return false };
    let (copies, partition) = tree;
    let here = partition.0 < rings.0.partitions() && partition.0 % cx.config.shards == cx.config.shard.0;
    if !here || copies == 0 || copies > rings.1.map_or(0, Ring::n).max(rings.0.n()) {
        return false;
    }
    let owners = owners::owners_of(rings, tree);
    let owns = |node| rings.0.index_of(node).is_some_and(|index| owners.contains(index));
    owns(view.me) && owns(node)
}

/// The state of this copy as reported to `asker`. A new owner must not count it as Ready while coordinators can
/// still get writes acknowledged without that owner.
pub(super) fn state_reported_to(cx: &Context, view: &View, asker: NodeId, tree: TreeName) -> ReplicaState {
    let state = cx.replica_state(tree);
    let index = view.ring.as_ref().and_then(|ring| ring.index_of(asker));
    let early = !view.moving && index.is_some_and(|asker| owners::is_gained(view, asker, tree));
    if early && state == ReplicaState::Ready { ReplicaState::Syncing } else { state }
}
