//! The calls of a driver beside inputs and timers: settings, the start and the stop, statistics, and requests that are
//! answered on the caller's thread.

use super::{BatchHits, Shard};
use crate::anti_entropy::KeyVersion;
use crate::durable::RestoreError;
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId};
use crate::intent::Classified;
use crate::origin::{Caller, OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::prediction::ShardPrediction;
use crate::region::RegionStatus;
use crate::ring::hot_keys::HotKeys;
use crate::stats::ShardStats;
use crate::tier::{Place, TierConfig, TierStats};
use crate::time::{Mono, Now, Wall};
use crate::value::Entry;
use crate::value::large::Limits;
use crate::wire::client::{Consistency, QuorumInfo, Request};
use crate::wire::local::{InlineMode, Wanted};
use crate::wire::peer::ReplicaState;
use crate::wire::port::AnswersAlone;
use crate::{anti_entropy, coordinator, restore};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

impl Shard {
    /// The features that are on.
    pub fn features_on(&self) -> crate::features::FeatureSet {
        self.cx.view.on
    }

    /// Answers a request synchronously if it needs no other node and no disk, or asks only for this replica's vote.
    /// Returns `true` if the caller has its reply.
    pub fn answer_now(
        &mut self,
        now: Now,
        caller: Caller,
        hash: KeyHash,
        request: &Request<'_>,
        what: InlineMode,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        self.cx.observe(now);
        let (cx, origin, classified) = (&mut self.cx, Origin::Caller(caller), &Classified::new(request, hash));
        if !cx.passes_alone(classified) || !cx.runs_without_load(classified) {
            return false;
        }
        // The shard's own thread must learn when the backlog is due, and only it may send the trim of a stream.
        let is_linked = self.regions.exist() && cx.replica.is_linked(request.namespace);
        if (is_linked || cx.replica.has_stream_to_trim()) && classified.intent.writes() {
            return false;
        }
        if let InlineMode::Query(layout) = what {
            return self.coordinator.send_vote_on_query(cx, caller, classified, layout, out);
        }
        let is_done = self.answer_alone(origin, classified, out);
        if is_done || what == InlineMode::Quick || !self.coordinator.is_only_owner(&self.cx, classified) {
            return is_done;
        }
        self.coordinator.on_request(&mut self.cx, origin, classified, out);
        self.finish_input(out);
        self.settle(out);
        true
    }

    /// The entry of a key, if the local replica may answer alone; otherwise the caller sends a request. Both clocks
    /// must be read after the request has arrived. `mono` may be ahead, or lag by up to `READ_CLOCK_LAG_MAX`. Only a
    /// leased read calls `wall`, to detect a suspend, so that clock may lag by some ticks.
    ///
    /// Several threads may call this at once. They report their hits with `count_hits`, and call `take_uses` when the
    /// returned flag is set.
    #[inline]
    pub fn hit(
        &self,
        (mono, wall): (Mono, impl Fn() -> Wall),
        (namespace, hash): (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'_>, QuorumInfo, bool)> {
        self.coordinator.hit(&self.cx, (mono, wall), (namespace, hash), key, consistency)
    }

    /// As `hit` for several keys of this shard, with the namespace's default quorum. It prefetches their records
    /// together. It reads at least one key, and returns early so that the shard's thread does not wait long. The caller
    /// then repeats the call with the remaining keys.
    pub fn hits(
        &self,
        (mono, wall): (Mono, impl Fn() -> Wall),
        namespace: NamespaceId,
        wanted: &[Wanted<'_>],
        found: impl FnMut(usize, &Entry<'_>, QuorumInfo),
    ) -> BatchHits {
        self.coordinator.hits(&self.cx, (mono, wall), namespace, wanted, found)
    }

    /// The requests of a namespace that one owner can answer alone; `None` if this node must not coordinate there now.
    #[inline]
    pub fn answers_alone(&self, namespace: NamespaceId) -> Option<AnswersAlone> {
        self.coordinator.answers_alone(&self.cx, namespace)
    }

    /// Shares the hot keys with the clients in this process, so that their writes also end a key's rotation.
    pub fn share_hot_keys(&mut self, hot_keys: Arc<HotKeys>) {
        self.coordinator.share_hot_keys(hot_keys);
    }

    /// Whether half of the slots for requests in flight are taken.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.coordinator.is_crowded()
    }

    /// Applies the uses that threads recorded while they shared this shard.
    pub fn take_uses(&mut self) {
        self.coordinator.take_uses(&mut self.cx);
    }

    /// Adds hits of `hit` and `hits` to the statistics.
    pub fn count_hits(&mut self, hits: u64) {
        self.coordinator.count_hits(&mut self.cx, hits);
    }

    /// The size of the local value of a key in bytes; 0 without one. Of a large collection only as much counts as one
    /// reply can have. It does not count as a read.
    pub fn value_size(&self, (namespace, hash): (NamespaceId, KeyHash), key: &[u8]) -> usize {
        coordinator::value_size(&self.cx, (namespace, hash), key)
    }

    /// The size of the largest value that this shard has ever held. The shard keeps it current, and any thread may read
    /// it.
    pub fn largest_value(&self) -> Arc<AtomicU32> {
        self.cx.replica.largest_value().clone()
    }

    /// Prefetches the memory that requests for these keys will need. Call it before a batch, so that the cache misses
    /// overlap. Changes nothing.
    #[inline]
    pub fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.cx.replica.prefetch(hashes);
    }

    /// Prefetches the Merkle leaves that writes of these keys will change. `prefetch` covers the rest.
    #[inline]
    pub fn prefetch_trees(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        self.cx.replica.prefetch_trees(hashes);
    }

    /// Prefetches for a response to the request with this id. Returns its key hash, if that needs `prefetch` too.
    #[inline]
    pub fn prefetch_answer(&self, id: u64) -> Option<KeyHash> {
        self.coordinator.prefetch_answer(&self.cx, OperationId(id))
    }

    /// Gives the shard an SSD tier. Call it before `restore` and before any input.
    pub fn open_tier(&mut self, config: TierConfig) {
        self.cx.open_tier(config);
    }

    /// Takes a record of an earlier process. Call it for each record, in any order, before any input.
    ///
    /// # Errors
    /// The record cannot be used. It is counted and skipped, and peers send its entry again.
    pub fn restore(&mut self, now: Now, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        self.cx.observe(now);
        restore::take_record(&mut self.cx, key, value)
    }

    /// The store has lost unknown records, to damage or because it could not be read. Call it before any input.
    pub fn restore_loss(&mut self) {
        self.cx.replica.note_store_lost();
    }

    /// Takes a directory of an earlier process's ring file, and returns the one before it, if the shard wants that too.
    /// Call it after `open_tier` and before any input, first with the last `TierCommand::Directory`.
    ///
    /// Stored records take memory from directories, so a large store should be restored first.
    pub fn restore_directory(&mut self, record: &[u8]) -> Option<Place> {
        restore::take_directory(&mut self.cx, record)
    }

    /// The node is stopping: from now on it forwards requests, as long as another node is reachable.
    pub fn resign(&mut self) {
        self.coordinator.resign();
    }

    /// Whether a caller waits for a request that this node coordinates.
    pub fn is_coordinating(&self) -> bool {
        self.coordinator.has_callers() || self.cx.waiters.has_clients()
    }

    /// Whether another member is up, and so could coordinate.
    pub fn has_live_peer(&self) -> bool {
        self.cx.view.members.iter().any(|member| member.up && member.node != self.cx.view.me)
    }

    /// `node` is stopping (`StopNotice::Resigned`): other owners coordinate its keys.
    pub fn on_peer_resigned(&mut self, now: Now, node: NodeId) {
        self.coordinator.forget_decider(node);
        if let Some(member) = self.cx.member_of(node) {
            self.cx.peers.on_refused(member, now.mono);
        }
    }

    /// All links to `node` ended after `StopNotice::Drained`. Requests that were forwarded to it and have no answer
    /// did not run, so their callers may retry them. Call this before `ShardInput::PeerLost`.
    ///
    /// The notice proves that only for the last `WRITE_TIMEOUT`. An older write, such as one with extensions, may have
    /// lost its reply before, so its outcome stays open.
    pub fn on_peer_drained(&mut self, now: Now, node: NodeId, out: &mut dyn ShardOutbox) {
        if let Some(member) = self.cx.member_of(node) {
            self.coordinator.on_member_drained(&mut self.cx, now.mono, member, out);
        }
    }

    /// Charges the driver's memory for links (queues, windows, connections) to the memory limit, evicting entries if
    /// necessary. If too little can be evicted, the earlier charge stays.
    pub fn hold_for_links(&mut self, bytes: u64) {
        self.cx.hold_for_links(bytes);
    }

    /// Evicts entries above so many accounted bytes, because the process has too much resident memory. No write is
    /// refused for it. Each call allows one step towards the ceiling; `None` removes it.
    pub fn set_memory_ceiling(&mut self, bytes: Option<u64>) {
        self.cx.replica.set_memory_ceiling(bytes);
    }

    /// Moves the memory limit towards `bytes`, and returns the new limit. Call it until that is `bytes`, because a
    /// lower limit takes several steps. It never falls below the entries that cannot be evicted.
    pub fn approach_memory_limit(&mut self, bytes: u64) -> u64 {
        self.cx.config.memory = self.cx.replica.approach_memory_limit(bytes);
        self.cx.config.memory
    }

    /// Whether a restart from the disk would lose nothing: no namespace with `ack = mem` has an entry or a tombstone,
    /// or has evicted one.
    pub fn has_only_stored_data(&self) -> bool {
        self.cx.replica.has_only_stored_data()
    }

    /// Whether namespaces without eviction must leave a tenth of the memory to the others. On by default.
    pub fn set_cache_reserve(&mut self, is_on: bool) {
        self.cx.replica.set_cache_reserve(is_on);
    }

    /// Sets the node's rate limit of range transfer, and that of repair, in bytes a second. The shards share it evenly.
    /// It may change at any time.
    pub fn set_transfer_rate(&mut self, bytes_per_second: u64) {
        let rate = (bytes_per_second / u64::from(self.cx.config.shards.max(1))).max(1 << 10);
        self.cx.ownership.set_rate(rate, &self.cx.config);
        self.anti_entropy.set_rate(rate);
        self.puller.set_rate(rate);
        self.handback.set_rate(rate);
    }

    /// Starts the models that predict hit ratios. They take 1/32 of the memory at most. Off by default.
    pub fn start_predictions(&mut self) {
        self.cx.replica.start_predictions();
    }

    /// Releases expired values at once, and collects early above `bytes` of garbage, however much memory is free. Tests
    /// and the simulator use this to trigger early collection with few keys.
    pub fn set_garbage_max(&mut self, bytes: u64) {
        self.cx.replica.set_garbage_max(bytes);
    }

    /// Asks for read leases after any read, and soon after a revocation. Tests and the simulator use this to get leases
    /// with few requests.
    pub fn lease_eagerly(&mut self) {
        self.cx.leases.set_eager();
    }

    /// Sets the sizes that govern large collections. Tests and the simulator lower them.
    pub fn set_large_limits(&mut self, limits: Limits) {
        self.cx.replica.set_large_limits(limits);
    }

    /// Sets the limit of the backlogs, before the first view. Tests and the simulator lower it.
    pub fn set_backlog_max(&mut self, bytes: u64) {
        self.regions.set_backlog_max(bytes);
    }

    /// The mesh's time, for a `Welcome`.
    pub fn wall(&self, now: Now) -> Wall {
        self.cx.replica.wall(now)
    }

    /// The highest clock that the shard has sent or received.
    #[inline]
    pub fn latest_clock(&self) -> Wall {
        self.cx.replica.latest_reading().wall()
    }

    /// The current counters and gauges.
    pub fn stats(&self) -> ShardStats {
        let cx = &self.cx;
        let stats = ShardStats {
            partitions_missing: cx.ownership.missing() as u64,
            in_flight: (self.coordinator.open() + cx.waiters.for_loads().count) as u64,
            send_waiting: self.coordinator.waiting_writes() as u64,
            partitions_leased: cx.leases.covered(cx.now.mono),
            pulls_running: cx.pulls.len() as u64,
            hints: cx.hints.len() as u64,
            hint_bytes: cx.hints.bytes(),
            hints_dropped: cx.hints.dropped(),
            shards_with_garbage: cx.replica.has_much_garbage().into(),
            shards_awaiting_stamp: cx.replica.awaits_life_stamp().into(),
            ..cx.stats
        };
        let mut stats = self.anti_entropy.counted(cx, stats);
        stats.partitions_warming += u64::from(self.pending_view.is_some() || self.regions.is_fetching());
        cx.replica.counted(stats)
    }

    /// The results of those models; `None` if they are off, or have no memory.
    pub fn prediction(&self) -> Option<ShardPrediction> {
        self.cx.replica.prediction()
    }

    /// For each large collection, a digest of the mutations that it has seen, and one of its elements.
    pub fn large_digests(&self) -> impl Iterator<Item = (KeyHash, [u64; 2])> {
        self.cx.replica.large_digests()
    }

    /// Bytes that the entries of a namespace take.
    pub fn memory_of(&self, namespace: NamespaceId) -> u64 {
        self.cx.replica.bytes_of(namespace)
    }

    /// Entries of a namespace that were evicted here.
    pub fn evictions_of(&self, namespace: NamespaceId) -> u64 {
        self.cx.replica.evictions_of(namespace)
    }

    /// Whether a namespace may have lost an entry or a tombstone for lack of memory, since its last flush.
    pub fn has_evicted_since_flush(&self, namespace: NamespaceId) -> bool {
        self.cx.replica.has_evicted_since_flush(namespace)
    }

    /// The counters and gauges of the tier; `None` without one.
    pub fn tier_stats(&self) -> Option<TierStats> {
        self.cx.replica.tier_stats()
    }

    /// The bytes in the buffers of loads and of waiting requests, and the bytes that are accounted for them. It
    /// walks all buffers.
    pub fn audit_loads(&self) -> Option<(u64, u64)> {
        let (loads, waiters) = (self.cx.replica.loads()?, &self.cx.waiters);
        let waiting = waiters.for_locks().bytes + waiters.for_loads().bytes + waiters.for_pulls().bytes;
        Some((loads.buffered_bytes() + waiters.frame_bytes(), loads.bytes() + waiting))
    }

    /// The state of this shard's link to each region.
    pub fn region_status(&self, now: Now) -> Vec<RegionStatus> {
        self.regions.status(&self.cx, now)
    }

    /// The number of locks and intents. It is zero in a mesh at rest.
    pub fn open_transactions(&self) -> usize {
        self.cx.locks.len() + self.cx.intents.len()
    }

    /// The state of this node's copy of a tree (copies, and partition), as an owner's.
    #[inline]
    pub fn replica_state(&self, tree: (u8, PartitionId)) -> ReplicaState {
        self.cx.replica_state(tree)
    }

    /// Trees of this shard that do not vote yet, for `status` and for tests.
    pub fn syncing(&self) -> impl ExactSizeIterator<Item = (u8, PartitionId)> + '_ {
        self.cx.readiness.syncing()
    }

    /// Calls `visit` with every entry and ghost of a tree. Walks the partition; for tests and the simulator.
    pub fn holdings(&self, copies: u8, partition: PartitionId, visit: impl FnMut(KeyVersion)) {
        anti_entropy::holdings(&self.cx.replica, (copies, partition), visit);
    }

    /// The version of the hint held for `target` under this key, for checks and explanations.
    pub fn hint_version(
        &self,
        target: NodeId,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<crate::value::Version> {
        self.cx.hints.version_for(target, namespace, hash, key)
    }

    /// Hints held by target, in the order of targets.
    pub fn hints_by_target(&self) -> Vec<(NodeId, usize)> {
        self.cx.hints.targets().into_iter().map(|target| (target, self.cx.hints.len_for(target))).collect()
    }

    #[cfg(test)]
    pub(crate) fn context(&self) -> &crate::context::Context {
        &self.cx
    }

    #[cfg(test)]
    pub(crate) fn context_mut(&mut self) -> &mut crate::context::Context {
        &mut self.cx
    }

    #[cfg(test)]
    pub(crate) fn part_sender(&self) -> &crate::transfer::PartSender {
        &self.part_sender
    }
}
