//! Anti-entropy: owners of a partition compare their copies and repair differences (anti_entropy/README.md,
//! "Comparison").
//!
//! This file holds the state of all comparisons.
//!
//! - `rounds`: starts comparisons, and dispatches their messages
//! - `initiator`, `responder`: the two sides of a comparison
//! - `delta`: how one differing key is repaired
//! - `backoff`: which trees and repairs are skipped for a while
//! - `budget`: the rate limit
//! - `cold_repairs`: repairs that wait for the disk
//! - `holdings`: lists a tree, for tests
//! - `verification`: whether a peer may still lack a write
//! - `tombstone_gc`, `early_gc`: drop tombstones, normally or early when memory is short
//!
//! Every 10 s ± 20 % one message goes to each shard of a peer that shares partitions, with one sum over all shared
//! trees. If the sums are equal, the comparison ends. Otherwise roots follow, then the leaves of one tree after the
//! other, then versions, then entries as repairs. The answering side keeps no state, and the next round repeats a lost
//! comparison. While copies are Syncing or a verification runs, rounds come every 2 s.
//!
//! Invariants: a shard runs at most `SESSIONS_MAX` comparisons at once. Repairs are charged to a budget of bytes.
//! Entries change only by the joins of `replica`.

mod backoff;
mod budget;
mod cold_repairs;
mod delta;
mod early_gc;

mod holdings;
mod initiator;

mod responder;
mod rounds;
mod tombstone_gc;
mod verification;

pub use holdings::KeyVersion;
pub(crate) use holdings::holdings;

use crate::config::ShardConfig;
use crate::context::Context;
use crate::context::incomplete::Loss;
use crate::context::ledger::Account;
use crate::context::readiness::SyncRule;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::TreeName;
use crate::origin::{PeerShard, REPAIR_ID};
use crate::ring::Ring;
use crate::rng::Rng;
use crate::stats::ShardStats;
use crate::time::Mono;
use crate::view::View;
use crate::wire::peer::{ReplicaState, Replicated, ReplicationKind};
use crate::{limits, owners};
use backoff::RepairBackoff;
use budget::RepairBudget;
use cold_repairs::ColdRepairs;
use initiator::Session;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use verification::Verification;

/// Between two rounds while copies of this shard sync.
const SYNCING_EVERY: Duration = Duration::from_secs(2);
/// Retry delay of a round while the trees have not caught up with expiry.
const UNSETTLED: Duration = Duration::from_millis(250);
/// Bytes of one remembered comparison result.
const MEMO_BYTES: u64 = 144;
/// Bytes of a queued peer shard.
const QUEUED_BYTES: u64 = 32;
/// Bytes of a repair beside its key and value.
const REPAIR_BYTES: usize = 96;
/// Repairs that changed nothing are sent again after this.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// A shard remembers one comparison result for each this many bytes of its memory.
const MEMO_SHARE: u64 = 16 * 1024;

/// A write younger than this may still be on its way to an owner: twice the time that a comparison waits.
const YOUNG: Duration = Duration::from_secs(2);

/// Says whether another region may still send a value that the tombstone of a key covers. The flag is set for an
/// early collection.
pub(crate) type HeldByRegions<'a> = &'a dyn Fn(NamespaceId, KeyHash, bool) -> bool;

/// The comparisons of a shard.
pub(crate) struct AntiEntropy {
    /// This shard's number, and the number of shards.
    shard: (u16, u16),
    verification: Verification,
    sessions: BTreeMap<u64, Session>,
    queue: VecDeque<PeerShard>,
    round_at: Mono,
    next_id: u64,
    backoff: RepairBackoff,
    memo_max: usize,
    rng: Rng,
    budget: RepairBudget,
    cold: ColdRepairs,
    audited: u16,
    collections: tombstone_gc::Collections,
    early: early_gc::EarlyCollection,
    /// Trees of this shard under the ring it knows.
    owned: u64,
}

impl AntiEntropy {
    pub(crate) fn new(config: &ShardConfig) -> Self {
        let mut rng = Rng::fork(config.seed, &format!("anti-entropy of {}", config.actor.0));
        let next_id = (rng.next() >> 16).max(REPAIR_ID + 1);
        Self {
            shard: (config.shard.0, config.shards),

            verification: Verification::default(),
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            round_at: Mono::default(),
            next_id,
            backoff: RepairBackoff::default(),
            memo_max: usize::try_from(config.memory / MEMO_SHARE).unwrap_or(usize::MAX),
            rng,
            budget: RepairBudget::default(),
            cold: ColdRepairs::default(),
            audited: 0,
            collections: tombstone_gc::Collections::default(),
            early: early_gc::EarlyCollection::default(),
            owned: 0,
        }
    }

    /// Sets the bytes a second that this shard's repairs may take.
    pub(crate) fn set_rate(&mut self, rate: u64) {
        self.budget.set_rate(rate);
    }

    /// When something is due.
    pub(crate) fn next_due(&self) -> Mono {
        let sessions = self.sessions.values().map(|session| session.due).chain(self.cold.next_due());
        sessions.chain(self.collections.next_due()).chain(self.early.next_due()).fold(self.round_at, Mono::min)
    }

    /// Bytes held beside the lists of partitions.
    pub(crate) fn bytes(&self) -> u64 {
        let sessions: u64 = self.sessions.values().map(Session::bytes).sum::<u64>() + self.cold.bytes();
        let collections = self.collections.bytes() + self.early.bytes();
        sessions
            + collections
            + self.backoff.bytes()
            + QUEUED_BYTES * (self.queue.len() + self.verification.listed()) as u64
    }

    /// `stats` with the gauges of partitions.
    pub(crate) fn counted(&self, cx: &Context, stats: ShardStats) -> ShardStats {
        let view = &cx.view;
        let syncing = cx.readiness.len() as u64;
        let is_in_use = |tree: &TreeName| view.namespaces.iter().any(|(_, namespace)| namespace.n == tree.0);
        ShardStats {
            partitions_warming_in_use: cx.readiness.syncing().filter(is_in_use).count() as u64,
            partitions_urgent: cx.urgent.len() as u64,
            partitions_short: cx.readiness.incomplete().partitions(Loss::Memory),
            partitions_lost: cx.readiness.incomplete().partitions(Loss::Damage),
            keys_lost: cx.readiness.incomplete().keys(),
            partitions_ready: if view.state == ReplicaState::Fallback { 0 } else { self.owned.saturating_sub(syncing) },
            partitions_warming: syncing,
            partitions_blocked: cx.readiness.blocked(view) as u64,
            comparisons_pending: self.verification.pending() as u64,
            ..stats
        }
    }

    /// An owner of `partition` misses a write, and no hint exists for it. If this node is an owner too, it compares
    /// this partition first. Otherwise the owners find the difference themselves. `spares_pauses`: see
    /// `RepairBackoff::end_in`.
    pub(crate) fn on_diverged(&mut self, cx: &mut Context, partition: PartitionId, spares_pauses: bool) {
        let view = &cx.view;
        let owns = |ring: &Ring| ring.index_of(view.me).is_some_and(|me| ring.owners(partition).contains(&me));
        if view.ring.iter().chain(&view.other_layout).any(|ring| owns(ring)) {
            cx.urgent.insert(partition);
            self.verification = Verification::Requested;
            self.backoff.end_in(partition, spares_pauses);
        }
    }

    /// Takes a new snapshot in place of `old`, and decides again which trees are Syncing.
    pub(crate) fn on_view(&mut self, cx: &mut Context, old: &View) {
        let (now, view, replica) = (cx.now.mono, &*cx.view, &cx.replica);
        let known = owners::rings(view).and_then(|rings| Some((rings, rings.0.index_of(view.me)?)));
        let Some((rings, me)) = known else {
            cx.readiness.settle();
            self.forget();
            self.owned = 0;
            return;
        };
        let name = |ring: &Option<Arc<Ring>>| ring.as_ref().map(|ring| ring.name());
        // A session that began before the move must not count for a gained tree.
        let layouts = |view: &View| (name(&view.ring), name(&view.other_layout), view.moving);
        let moved = layouts(old) != layouts(view);
        let was_reset = view.resets > old.resets;
        let before: BTreeSet<TreeName> = cx.readiness.syncing().filter(|_| !was_reset).collect();
        // A data reset voids earlier results, and so do layouts that this node has missed.
        let starts_over = was_reset || view.absence.resyncs > old.absence.resyncs;
        if moved || starts_over || view.absence.is_withdrawn {
            self.forget();
        }
        if moved {
            self.owned = owners::owned(rings, me, self.shard).count() as u64;
            cx.readiness.on_layouts(old, view, self.shard);
        }
        let syncs = |state: ReplicaState| matches!(state, ReplicaState::Syncing | ReplicaState::SloppyOnly);
        let was_syncing = syncs(old.state) && !starts_over;
        // Copies that still sync when the node is Ready came with a layout that it did not know when it called itself
        // Ready.
        if syncs(view.state) && !was_syncing {
            cx.readiness.resync_all(rings, me, self.shard);
            self.round_at = now;
        }
        if cx.readiness.len() > 0 {
            let is_empty = |tree| was_reset || replica.root(tree) == 0;
            cx.readiness.note_lost(&before, is_empty);
            self.round_at = self.round_at.min(now + SYNCING_EVERY);
        }
        let alone: Vec<TreeName> = cx.readiness.syncing().collect();
        for tree in alone {
            let need = owners::needed(view, rings.0, tree);
            let rule = SyncRule { need, gained: owners::is_gained(view, me, tree) };
            cx.readiness.judge(tree, rings.0, view.me, rule);
        }
    }

    /// A deleted namespace exists again, with `copies` instead of `before`, so its differences count again.
    ///
    /// If comparisons skipped some of them (`overlooked`), writes that were acknowledged before this node learned of
    /// the new namespace may be missing here. With another number of copies, its entries are in other trees, which may
    /// have become Ready without them.
    pub(crate) fn compare_again(&mut self, cx: &mut Context, before: u8, copies: u8, overlooked: bool) {
        self.forget();
        let view = &*cx.view;
        let Some(rings) = owners::rings(view) else { return };
        let Some(me) = rings.0.index_of(view.me) else { return };
        for (tree, _) in owners::owned(rings, me, self.shard).filter(|((n, _), _)| *n == copies) {
            if overlooked || before != copies && cx.readiness.is_syncing((before, tree.1)) {
                cx.readiness.distrust(tree);
            }
        }
    }

    /// A ghost in `tree` has its value again, so it can repair peers. Discards the tree's results for all peers.
    pub(crate) fn on_filled(&mut self, tree: TreeName) {
        self.backoff.on_filled(tree);
        for session in self.sessions.values_mut() {
            session.on_filled(tree);
        }
    }

    /// Running comparisons and their results do not hold for another ring, or after a data reset.
    fn forget(&mut self) {
        self.sessions.clear();
        self.cold = ColdRepairs::default();
        self.queue.clear();
        self.backoff.forget();
        self.collections.clear();
        self.early.abort();
    }

    /// A number for a comparison or a collection.
    fn new_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// A peer was lost or returned. Owners may have missed writes of the lost node, and the returned one those of
    /// others.
    pub(crate) fn on_peer_changed(&mut self) {
        self.backoff.end_all();
        self.verification = Verification::Requested;
    }

    /// A peer answered a repair.
    pub(crate) fn on_repair_answered(&mut self, cx: &mut Context, peer: PeerShard, outcome: &Replicated) {
        if self.has_room_to_note(cx, outcome) {
            self.backoff.on_answer(peer, outcome, cx.now.mono);
        }
    }

    /// Finds memory for `bytes` more of this part's state.
    fn make_room(&self, cx: &mut Context, bytes: u64) -> bool {
        cx.ledger.post(Account::AntiEntropy, self.bytes());
        cx.make_room_in_background(bytes)
    }

    /// Whether there is memory to record the outcome of a repair. A rejected repair needs some for its pause.
    fn has_room_to_note(&self, cx: &mut Context, outcome: &Replicated) -> bool {
        !backoff::is_full(outcome) || self.make_room(cx, backoff::PAUSE_BYTES)
    }

    /// An entry of `bytes` bytes arrived late from a peer, as a repair or hint. Other owners may lack it, too.
    pub(crate) fn on_arrived(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        (namespace, partition): (NamespaceId, PartitionId),
        kind: ReplicationKind,
        bytes: usize,
        outcome: &Replicated,
    ) {
        if !self.has_room_to_note(cx, outcome) {
            return;
        }
        let now = cx.now.mono;
        if matches!(kind, ReplicationKind::Repair { .. }) {
            let bytes = bytes + REPAIR_BYTES;
            if self.sessions.values_mut().any(|session| session.on_repair(now, from, partition, bytes)) {
                self.budget.charge(bytes);
            } else {
                self.budget.charge_unrequested(bytes);
            }
        }
        if *outcome == Replicated::Applied {
            self.backoff.end_in(partition, false);
        }
        self.backoff.on_answered(namespace, outcome, now);
    }

    /// Draws the time of the next round.
    fn schedule_round(&mut self, cx: &Context) {
        let is_behind = cx.readiness.len() > 0 || self.verification.pending() > 0;
        let every = if is_behind { SYNCING_EVERY } else { limits::EXCHANGE_EVERY };
        let spread = u64::try_from(every.as_nanos() * 2 / 5).expect("rounds are seconds apart");
        let jitter = Duration::from_nanos(self.rng.below(spread + 1));
        self.round_at = cx.now.mono + every * 4 / 5 + jitter;
    }

    /// The partition to audit next, in turn.
    fn next_to_audit(&mut self, ring: &Ring) -> Option<PartitionId> {
        let (shard, shards) = (self.shard.0, self.shard.1.max(1));
        let next = self.audited.saturating_add(shards);
        self.audited = if next >= ring.partitions() || next % shards != shard { shard } else { next };
        (self.audited < ring.partitions()).then_some(PartitionId(self.audited))
    }

    /// The shards of peers that own trees of this shard and are not being compared with, from a random one on.
    fn peers_to_compare(&mut self, cx: &mut Context, view: &View) -> VecDeque<PeerShard> {
        let mut peers: BTreeSet<PeerShard> = BTreeSet::new();
        let known = owners::rings(view).and_then(|rings| Some((rings, rings.0.index_of(view.me)?)));
        let Some((rings, me)) = known else { return VecDeque::new() };
        for (tree, owners) in owners::owned(rings, me, self.shard) {
            for owner in owners.iter().filter(|owner| *owner != me) {
                let Some(member) = view.members.get(usize::from(owner)) else { continue };
                peers.insert(PeerShard { node: member.node, shard: tree.1.0 % member.shards.max(1) });
            }
        }
        let is_up = |peer: &PeerShard| view.members.iter().any(|member| member.node == peer.node && member.up);
        if !self.verification.is_due(cx.now.mono) || self.make_room(cx, QUEUED_BYTES * peers.len() as u64) {
            self.verification.on_round(cx.now.mono, peers.iter().copied().filter(is_up));
        }
        let mut peers: Vec<PeerShard> = peers.into_iter().collect();
        if !peers.is_empty() {
            let first = usize::try_from(self.rng.below(peers.len() as u64)).expect("below a length");
            peers.rotate_left(first);
        }
        let running: BTreeSet<PeerShard> = self.sessions.values().map(|session| session.peer).collect();
        peers.retain(|peer| !running.contains(peer));
        peers.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(1_000_000_000);

    fn with_view(view: &View) -> (AntiEntropy, Context) {
        let mut cx = Context::new(ShardConfig { partitions: 8, ..ShardConfig::alone(64 << 20) });
        let mut copies = AntiEntropy::new(&cx.config);
        let old = cx.set_view(view);
        copies.on_view(&mut cx, &old);
        (copies, cx)
    }

    #[test]
    fn a_node_that_begins_to_sync_compares_all_its_copies_at_once_and_with_all_other_owners() {
        let ready = View::of_node_4(&[(1, 4)]);
        let (mut copies, mut cx) = with_view(&ready);
        let owned = copies.counted(&cx, ShardStats::default()).partitions_ready;
        assert!(owned > 0 && cx.readiness.len() == 0);
        let syncing = View { state: ReplicaState::Syncing, ..ready.clone() };
        cx.now.mono = NOW;
        copies.schedule_round(&cx);
        cx.set_view(&syncing);
        copies.on_view(&mut cx, &ready);
        let after = copies.counted(&cx, ShardStats::default());
        assert_eq!((after.partitions_ready + after.partitions_warming, copies.next_due()), (owned, NOW));
        let warming = cx.readiness.syncing();
        assert!(
            warming.len() > 0 && warming.map(|tree| tree.0).all(|copies| copies == 2),
            "an only owner is Ready at once"
        );
        let peers = copies.peers_to_compare(&mut cx, &syncing);
        assert!(!peers.is_empty() && peers.iter().all(|peer| peer.node != syncing.me));
    }

    #[test]
    fn a_verification_waits_for_memory() {
        let (mut copies, mut cx) = with_view(&View::of_node_4(&[(1, 4)]));
        copies.on_peer_changed();
        cx.now.mono = copies.verification.schedule(NOW).unwrap();
        cx.ledger.post(Account::Handoff, cx.config.memory);
        copies.begin_round(&mut cx);
        assert_eq!((copies.bytes(), copies.verification.pending()), (0, 1));
        cx.ledger.post(Account::Handoff, 0);
        copies.begin_round(&mut cx);
        assert!(copies.verification.pending() > 1);
    }

    #[test]
    fn only_partitions_of_this_node_are_urgent() {
        let view = View::of_node_4(&[(1, 4)]);
        let ((mut copies, mut cx), all) = (with_view(&view), (0..8).map(PartitionId));
        all.clone().for_each(|partition| copies.on_diverged(&mut cx, partition, false));
        let (ring, me) = (view.ring.as_ref().unwrap(), 3);
        assert!(all.clone().all(|partition| cx.urgent.contains(&partition) == ring.owners(partition).contains(&me)));
    }
}
