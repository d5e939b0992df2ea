//! Anti-entropy: owners of a partition compare their copies and repair differences (protocol.md, "Comparison").
//!
//! This file holds the state of all comparisons.
//!
//! - `rounds`: starts comparisons, and dispatches their messages
//! - `initiator`, `responder`: the two sides of a comparison
//! - `delta`: how one differing key is repaired
//! - `backoff`: which trees and repairs are skipped for a while
//! - `budget`: the rate limit
//! - `cold_repairs`: repairs that wait for the disk
//! - `readiness`, `incomplete`: which copies vote, and which must not say "absent"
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

pub(crate) mod backoff;
mod budget;
mod cold_repairs;
mod delta;
mod early_gc;
pub(crate) mod incomplete;
mod initiator;
pub(crate) mod readiness;
mod responder;
mod rounds;
mod tombstone_gc;
mod verification;

use crate::config::ShardConfig;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::replica::Replica;
use crate::ring::Ring;
use crate::rng::Rng;
use crate::shard::Shard;
use crate::stats::ShardStats;
use crate::storage::{Holding, LowTrees, Watermarks};
use crate::time::{Mono, Wall};
use crate::value::Version;
use crate::view::View;
use crate::wire::peer::{ReplicaState, Replicated, ReplicationKind};
use crate::{limits, owners};
use backoff::RepairBackoff;
use budget::RepairBudget;
use cold_repairs::ColdRepairs;
use incomplete::{IncompleteCopies, Loss};
use initiator::Session;
use readiness::{Readiness, SYNCING_BYTES};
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
/// Memory of an urgent partition.
const URGENT_BYTES: u64 = 16;
/// Bytes of a repair beside its key and value.
const REPAIR_BYTES: usize = 96;
/// Repairs that changed nothing are sent again after this.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// A shard remembers one comparison result for each this many bytes of its memory.
const MEMO_SHARE: u64 = 16 * 1024;
/// The request id of every repair. No request waits for its response.
pub(crate) const REPAIR_ID: u64 = 0;

/// A write younger than this may still be on its way to an owner: twice the time that a comparison waits.
const YOUNG: Duration = Duration::from_secs(2);

/// The version of a key that a shard holds, or remembers as a ghost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub hash: KeyHash,
    /// The entry's version.
    pub version: Version,
    /// Whether the entry was evicted, and only its ghost is left.
    pub ghost: bool,
    /// Whether it is a tombstone, of a delete or of an expired value.
    pub tombstone: bool,
    /// For a tombstone that waits to be collected: when it arrived here.
    pub deleted_since: Option<Wall>,
    /// When the shard drops it without a collection. `Wall(u64::MAX)`: never.
    pub gone_at: Wall,
    /// Whether it is too young, or expires too soon, to be repaired now.
    pub passing: bool,
    /// Whether its namespace may be evicted.
    pub evictable: bool,
    /// The shard may have forgotten the namespace's versions up to here.
    pub watermark: Version,
}

/// The comparisons of a shard, and which of its copies vote.
pub(crate) struct AntiEntropy {
    /// This shard's number, and the number of shards.
    shard: (u16, u16),
    readiness: Readiness,
    /// Partitions that may have lost a write: they are compared first.
    urgent: BTreeSet<PartitionId>,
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
            readiness: Readiness::default(),
            urgent: BTreeSet::new(),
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
        let collections = self.collections.bytes() + self.early.bytes() + self.incomplete().bytes();
        sessions
            + collections
            + self.backoff.bytes()
            + QUEUED_BYTES * (self.queue.len() + self.verification.pending()) as u64
    }

    /// Bytes that the lists of syncing and urgent partitions may take. They grow when no memory can be requested.
    pub(crate) fn bytes_of_lists(partitions: u64, copies: u8) -> u64 {
        partitions * (URGENT_BYTES + SYNCING_BYTES * u64::from(copies))
    }

    /// `stats` with the gauges of partitions.
    pub(crate) fn counted(&self, view: &View, stats: ShardStats) -> ShardStats {
        let syncing = self.readiness.len() as u64;
        ShardStats {
            partitions_urgent: self.urgent.len() as u64,
            partitions_short: self.incomplete().partitions(Loss::Memory),
            partitions_lost: self.incomplete().partitions(Loss::Damage),
            keys_lost: self.incomplete().keys(),
            partitions_ready: if view.state == ReplicaState::Fallback { 0 } else { self.owned.saturating_sub(syncing) },
            partitions_warming: syncing,
            partitions_blocked: self.readiness.blocked(view) as u64,
            comparisons_pending: self.verification.pending() as u64,
            ..stats
        }
    }

    /// Which copies vote.
    #[inline]
    pub(crate) fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Range transfer copied a tree from enough Ready owners, so it is Ready now. Returns whether it was syncing.
    pub(crate) fn on_transferred(&mut self, tree: TreeName) -> bool {
        self.readiness.complete(tree)
    }

    /// The data of these trees was discarded.
    pub(crate) fn on_emptied(&mut self, trees: LowTrees) {
        self.readiness.note_emptied(trees);
    }

    /// A copy that voted may lack acknowledged writes.
    pub(crate) fn distrust(&mut self, tree: TreeName) {
        self.readiness.distrust(tree);
    }

    /// See `Readiness::incomplete`.
    #[inline]
    pub(crate) fn incomplete(&self) -> &IncompleteCopies {
        self.readiness.incomplete()
    }

    /// As `incomplete`.
    pub(crate) fn incomplete_mut(&mut self) -> &mut IncompleteCopies {
        self.readiness.incomplete_mut()
    }

    /// The store has lost unknown entries of a namespace with `copies` copies. Other owners must fill its trees.
    pub(crate) fn on_store_lost(&mut self, view: &View, namespace: NamespaceId, copies: u8) {
        let Some(rings) = owners::rings(view) else { return };
        let Some(me) = rings.0.index_of(view.me) else { return };
        for (tree, owners) in owners::owned(rings, me, self.shard).filter(|((n, _), _)| *n == copies) {
            self.incomplete_mut().lose_records(tree, namespace, Loss::Damage, Version::ZERO);
            if owners.iter().any(|owner| owner != me) {
                self.readiness.distrust(tree);
            }
        }
    }

    /// Whether a partition is compared first.
    pub(crate) fn is_urgent(&self, partition: PartitionId) -> bool {
        self.urgent.contains(&partition)
    }

    /// An owner of `partition` misses a write, and no hint exists for it. If this node is an owner too, it compares
    /// this partition first. Otherwise the owners find the difference themselves. `spares_pauses`: see
    /// `RepairBackoff::end_in`.
    pub(crate) fn mark_urgent(&mut self, view: &View, partition: PartitionId, spares_pauses: bool) {
        let owns = |ring: &Ring| ring.index_of(view.me).is_some_and(|me| ring.owners(partition).contains(&me));
        if view.ring.iter().chain(&view.other_layout).any(|ring| owns(ring)) {
            self.urgent.insert(partition);
            self.verification = Verification::Requested;
            self.backoff.end_in(partition, spares_pauses);
        }
    }

    /// Takes a new snapshot in place of `old`, and decides again which trees are Syncing.
    pub(crate) fn on_view(&mut self, now: Mono, old: &View, view: &View, replica: &Replica) {
        let known = owners::rings(view).and_then(|rings| Some((rings, rings.0.index_of(view.me)?)));
        let Some((rings, me)) = known else {
            self.readiness.settle();
            self.forget();
            self.owned = 0;
            return;
        };
        let name = |ring: &Option<Arc<Ring>>| ring.as_ref().map(|ring| ring.name());
        // A session that began before the move must not count for a gained tree.
        let layouts = |view: &View| (name(&view.ring), name(&view.other_layout), view.moving);
        let moved = layouts(old) != layouts(view);
        let was_reset = view.resets > old.resets;
        let before: BTreeSet<TreeName> = self.readiness.syncing().filter(|_| !was_reset).collect();
        // A data reset voids earlier results.
        if moved || was_reset {
            self.forget();
        }
        if moved {
            self.owned = owners::owned(rings, me, self.shard).count() as u64;
            self.readiness.on_layouts(old, view, self.shard);
        }
        let syncs = |state: ReplicaState| matches!(state, ReplicaState::Syncing | ReplicaState::SloppyOnly);
        let was_syncing = syncs(old.state) && !was_reset;
        // Copies that still sync when the node is Ready came with a layout that it did not know when it called itself
        // Ready.
        if syncs(view.state) && !was_syncing {
            self.readiness.resync_all(rings, me, self.shard);
            self.round_at = now;
        }
        if self.readiness.len() > 0 {
            let is_empty = |tree| was_reset || replica.root(tree) == 0;
            self.readiness.note_lost(&before, is_empty);
            self.round_at = self.round_at.min(now + SYNCING_EVERY);
        }
        let alone: Vec<TreeName> = self.readiness.syncing().collect();
        for tree in alone {
            let need = owners::needed(view, rings.0, tree);
            let rule = readiness::SyncRule { need, gained: owners::is_gained(view, me, tree) };
            self.readiness.judge(tree, rings.0, view.me, rule);
        }
    }

    /// A deleted namespace exists again, with `copies` instead of `before`, so its differences count again.
    ///
    /// If comparisons skipped some of them (`overlooked`), writes that were acknowledged before this node learned of
    /// the new namespace may be missing here. With another number of copies, its entries are in other trees, which may
    /// have become Ready without them.
    pub(crate) fn compare_again(&mut self, view: &View, before: u8, copies: u8, overlooked: bool) {
        self.forget();
        let Some(rings) = owners::rings(view) else { return };
        let Some(me) = rings.0.index_of(view.me) else { return };
        for (tree, _) in owners::owned(rings, me, self.shard).filter(|((n, _), _)| *n == copies) {
            if overlooked || before != copies && self.readiness.is_syncing((before, tree.1)) {
                self.readiness.distrust(tree);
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
    pub(crate) fn on_repair_answered(&mut self, now: Mono, peer: PeerShard, outcome: &Replicated) {
        self.backoff.on_answer(peer, outcome, now);
    }

    /// An entry of `bytes` bytes arrived late from a peer, as a repair or hint. Other owners may lack it, too.
    pub(crate) fn on_arrived(
        &mut self,
        now: Mono,
        (from, partition): (PeerShard, PartitionId),
        namespace: NamespaceId,
        kind: ReplicationKind,
        bytes: usize,
        outcome: &Replicated,
    ) {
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
    fn schedule_round(&mut self, now: Mono) {
        let is_behind = self.readiness.len() > 0 || self.verification.pending() > 0;
        let every = if is_behind { SYNCING_EVERY } else { limits::EXCHANGE_EVERY };
        let spread = u64::try_from(every.as_nanos() * 2 / 5).expect("rounds are seconds apart");
        let jitter = Duration::from_nanos(self.rng.below(spread + 1));
        self.round_at = now + every * 4 / 5 + jitter;
    }

    /// The partition to audit next, in turn.
    fn next_to_audit(&mut self, ring: &Ring) -> Option<PartitionId> {
        let (shard, shards) = (self.shard.0, self.shard.1.max(1));
        let next = self.audited.saturating_add(shards);
        self.audited = if next >= ring.partitions() || next % shards != shard { shard } else { next };
        (self.audited < ring.partitions()).then_some(PartitionId(self.audited))
    }

    /// The shards of peers that own trees of this shard and are not being compared with, from a random one on.
    fn peers_to_compare(&mut self, now: Mono, view: &View) -> VecDeque<PeerShard> {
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
        self.verification.on_round(now, peers.iter().copied().filter(is_up));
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

impl Shard {
    /// The state of this node's copy of a tree (copies, and partition), as an owner's.
    #[inline]
    pub fn replica_state(&self, tree: (u8, PartitionId)) -> ReplicaState {
        let syncing = self.anti_entropy.readiness.is_syncing(tree);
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
            ReplicaState::Ready if self.anti_entropy.readiness.len() == 0 => ReplicaState::Ready,
            ReplicaState::Ready | ReplicaState::Syncing | ReplicaState::SloppyOnly | ReplicaState::Fallback => {
                self.state_with_disk(namespace, (self.replica.copies(namespace), partition))
            }
        }
    }

    /// The state of this node's copy of a tree for one of its namespaces: if the disk kept all acknowledged writes, it
    /// votes while the rest of the tree syncs.
    pub(crate) fn state_with_disk(&self, namespace: NamespaceId, tree: TreeName) -> ReplicaState {
        match self.replica_state(tree) {
            ReplicaState::Syncing | ReplicaState::SloppyOnly if self.keeps(self.replica.ack_of(namespace), tree) => {
                ReplicaState::Ready
            }
            state => state,
        }
    }

    /// Trees of this shard that do not vote yet, for `status` and for tests.
    pub fn syncing(&self) -> impl ExactSizeIterator<Item = (u8, PartitionId)> + '_ {
        self.anti_entropy.readiness.syncing()
    }

    /// Calls `visit` with every entry and ghost of a tree. Walks the partition; for tests and the simulator.
    pub fn holdings(&self, copies: u8, partition: PartitionId, mut visit: impl FnMut(KeyVersion)) {
        let wall = self.replica.changed_at();
        self.replica.visit_tree((copies, partition), |namespace, item| {
            let rules = self.replica.rules(namespace);
            let Watermarks { evicted, tombstone } = self.replica.watermarks(item.slot, partition);
            let lasts = item.holding == Holding::Tombstone && item.gone_at == Wall(u64::MAX);
            visit(KeyVersion {
                namespace,
                hash: item.hash,
                version: item.version,
                ghost: item.holding == Holding::Ghost,
                tombstone: item.holding == Holding::Tombstone,
                deleted_since: lasts.then(|| item.since.unwrap_or(item.version.hlc.wall())),
                gone_at: item.gone_at,
                passing: delta::is_ending(item.gone_at, wall) || item.version.hlc.wall() + YOUNG > wall,
                evictable: rules.is_some_and(|rules| rules.evictable),
                watermark: evicted.max(tombstone),
            });
        });
    }

    /// See `AntiEntropy::mark_urgent`.
    pub(crate) fn mark_urgent(&mut self, hash: KeyHash) {
        self.anti_entropy.mark_urgent(&self.view, hash.partition(self.config.partitions), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::NamespaceTable;

    const NOW: Mono = Mono(1_000_000_000);

    fn config() -> ShardConfig {
        ShardConfig { partitions: 8, ..ShardConfig::alone(64 << 20) }
    }

    #[test]
    fn a_node_that_begins_to_sync_compares_all_its_copies_at_once_and_with_all_other_owners() {
        let (mut copies, replica) = (AntiEntropy::new(&config()), Replica::new(&config()));
        let ready = View::of_node_4(&[(1, 4)]);
        copies.on_view(Mono(0), &View::empty(ready.me, Arc::new(NamespaceTable::default())), &ready, &replica);
        let stats = |copies: &AntiEntropy, view: &View| copies.counted(view, ShardStats::default());
        let owned = stats(&copies, &ready).partitions_ready;
        assert!(owned > 0 && copies.readiness().len() == 0);
        let syncing = View { state: ReplicaState::Syncing, ..ready.clone() };
        copies.schedule_round(NOW);
        copies.on_view(NOW, &ready, &syncing, &replica);
        let after = stats(&copies, &syncing);
        assert_eq!((after.partitions_ready + after.partitions_warming, copies.next_due()), (owned, NOW));
        let warming = copies.readiness().syncing();
        assert!(
            warming.len() > 0 && warming.map(|tree| tree.0).all(|copies| copies == 2),
            "an only owner is Ready at once"
        );
        let peers = copies.peers_to_compare(NOW, &syncing);
        assert!(!peers.is_empty() && peers.iter().all(|peer| peer.node != syncing.me));
    }

    #[test]
    fn only_partitions_of_this_node_are_urgent() {
        let (mut copies, view) = (AntiEntropy::new(&config()), View::of_node_4(&[(1, 4)]));
        let all = (0..8).map(PartitionId);
        all.clone().for_each(|partition| copies.mark_urgent(&view, partition, false));
        let (ring, me) = (view.ring.as_ref().unwrap(), 3);
        assert!(all.clone().all(|partition| copies.is_urgent(partition) == ring.owners(partition).contains(&me)));
    }
}
