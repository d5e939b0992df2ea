//! The data plane: one core's partitions as a single-threaded state machine.
//!
//! `Shard` owns the components and dispatches inputs. Requests of clients go to `coordinator`, requests of peers to
//! `serve`, and responses to the requests that wait for them. Only `replica` reads and changes entries.
//!
//! Invariants:
//! - One input is handled completely before the next.
//! - Every caller gets exactly one reply.
//! - After every input the accounted memory is within the limit. That includes everything that the shard holds beside
//!   the memtable.
//!
//! Not here: membership, layouts and clocks of other nodes. They arrive as a `View`.

mod cold;
mod disk;
mod gate;
mod losses;
mod reclaim;
mod regions;
mod restore;
mod serve;

pub(crate) use gate::locked_reply;

use crate::anti_entropy::{AntiEntropy, REPAIR_ID, backoff};
use crate::config::ShardConfig;
use crate::coordinator::{InFlight, Peers, PrimaryState, Uses};
use crate::features::Feature;
use crate::hints::Hints;
use crate::id::{ActorId, KeyHash, KeyHasher, NamespaceId, NodeId};
use crate::input::ShardInput;
use crate::namespace::{Known, NamespaceTable};
use crate::origin::{OperationId, Origin, PeerShard};
use crate::outbox::ShardOutbox;
use crate::prediction::ShardPrediction;
use crate::pull::{Answer, Pulls, Snapshots};
use crate::region_links::{Cause, Links, is_import};
use crate::replica::Replica;
use crate::stats::ShardStats;
use crate::striped::Striped;
use crate::tier::hidden::HiddenStubs;
use crate::tier::in_use::InUse;
use crate::time::{Mono, Now, Wall};
use crate::transaction::batch_log::BatchLog;
use crate::transaction::locks::Locks;
use crate::transfer::{ColdPulls, HashLists, Ownership, PartPull, ReceivedPart};
use crate::value::large::Limits;
use crate::value::{Hlc, Version};
use crate::view::{MemberView, View};
use crate::wire::peer::{PeerMessage, ReplicaState, Replicated};
use std::sync::Arc;
use std::time::Duration;

/// How often the memtable is searched for expired entries.
const MAINTENANCE_EVERY: Duration = Duration::from_millis(100);
/// Records that one slice of expiry and eviction may visit: about 0.3 ms.
const SLICE_RECORDS: usize = 200;
/// The interval of slices while there is work. It leaves about half of the time to requests.
const SLICE_EVERY: Duration = Duration::from_micros(600);
/// Memory outside the memtable is accounted in multiples of this many bytes.
const RESERVE_STEP: u64 = 16 * 1024;
/// The memory limit divided by this is reserved for requests in flight.
const SET_ASIDE_SHARE: u64 = 64;
/// The memory limit divided by this is reserved for the state of repair, which must fit even if nothing can be evicted.
const BACKGROUND_SHARE: u64 = 128;

/// One shard. See the crate's front page for how it is driven.
pub struct Shard {
    pub(crate) config: ShardConfig,
    pub(crate) view: Arc<View>,
    pub(crate) replica: Replica,
    pub(crate) hints: Hints,
    pub(crate) anti_entropy: AntiEntropy,
    pub(crate) ownership: Ownership,
    pub(crate) hash_lists: HashLists,
    pub(crate) cold_pulls: ColdPulls,
    pub(crate) in_flight: InFlight,
    pub(crate) peers: Peers,
    pub(crate) precedence: PrimaryState,
    pub(crate) locks: Locks,
    pub(crate) batch_log: BatchLog,
    pub(crate) pulls: Pulls,
    pub(crate) snapshots: Snapshots,
    hasher: KeyHasher,
    pub(crate) stats: ShardStats,
    pub(crate) uses: Striped<Uses>,
    in_use: InUse,
    pub(crate) hidden: HiddenStubs,
    resumed: Option<cold::Resumed>,
    /// The links to other regions; `None` without any, and while they are at work.
    regions: Option<Box<Links>>,
    /// Their memory, and the limit of their backlogs.
    region_bytes: u64,
    backlog_max: u64,
    /// Bytes that the driver holds for this shard's links.
    links_bytes: u64,
    maintain_at: Mono,
    /// When the next slice of expiry and eviction is due.
    slice_at: Mono,
    /// The first view with a layout, while it waits for the stored records to be loaded.
    pending_view: Option<restore::PendingView>,
}

impl Shard {
    /// An empty shard that refuses clients until it is given a view with a ring.
    pub fn new(config: ShardConfig) -> Self {
        let replica = Replica::new(&config);
        let view = View::empty(config.node, Arc::new(NamespaceTable::default()));
        let mut shard = Self {
            view: Arc::new(view),
            replica,
            anti_entropy: AntiEntropy::new(&config),
            hints: Hints::new(&config),
            ownership: Ownership::default(),
            hash_lists: HashLists::default(),
            cold_pulls: ColdPulls::default(),
            in_flight: InFlight::new(&config),
            peers: Peers::default(),
            precedence: PrimaryState::default(),
            locks: Locks::default(),
            batch_log: BatchLog::new(config.actor.0),
            pulls: Pulls::new(config.actor.0),
            snapshots: Snapshots::default(),
            hasher: KeyHasher::new(config.cluster),
            stats: ShardStats::default(),
            uses: Striped::default(),
            in_use: InUse::default(),
            hidden: HiddenStubs::default(),
            resumed: None,
            regions: None,
            region_bytes: 0,
            backlog_max: config.memory / regions::BACKLOG_SHARE,
            links_bytes: 0,
            maintain_at: Mono::default(),
            slice_at: Mono::default(),
            pending_view: None,
            config,
        };
        shard.set_transfer_rate(crate::limits::TRANSFER_BYTES_PER_SECOND);
        shard
    }

    /// Takes one input.
    pub fn handle(&mut self, now: Now, input: ShardInput<'_>, out: &mut dyn ShardOutbox) {
        self.replica.observe(now);
        match input {
            ShardInput::Client { caller, hash, request } => {
                // The inline path calls `settle` itself if it has changes for the disk. The rest can wait.
                if !self.answer_alone(now, Origin::Caller(caller), hash, &request, out) {
                    self.begin(now, Origin::Caller(caller), hash, &request, out);
                } else if !self.replica.has_stream_to_trim() {
                    return;
                }
            }
            ShardInput::Peer { from, message } => self.on_peer_message(now, from, message, out),
            ShardInput::View(view) => self.receive_view(now, &view, out),
            ShardInput::PeerLost(node) => self.on_peer_lost(now, node, out),
            ShardInput::CallerLost { link } => {
                self.forget_cold_caller(link);
                self.on_caller_lost(link);
            }
            ShardInput::Stored { through } => self.on_stored(now, through, out),
            ShardInput::StoreFailed { from } => self.on_store_failed(now, from, out),
            ShardInput::Tier(event) => self.on_tier_event(now, event, out),
            ShardInput::Region(input) => self.on_region_input(now, input, out),
        }
        if self.replica.has_stream_to_trim() {
            self.reclaim(now, out);
            self.slice_at = self.slice_at.min(now.mono + SLICE_EVERY);
        }
        self.settle(now, out);
    }

    #[inline]
    pub(crate) fn on_peer_message(
        &mut self,
        now: Now,
        from: PeerShard,
        message: PeerMessage<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if self.stop_cold_message(now, from, &message, out) || self.stop_message(now, from, &message, out) {
            return;
        }
        // Earlier changes of this input must not get the cause of this message.
        self.export(now, Cause::Write, out);
        let cause = self.has_regions().then(|| self.cause_of(&message));
        match message {
            PeerMessage::Replicate { id, header, key, entry, fallback_for, kind } => {
                self.on_replicate(now, from, id, &header, &key, &entry, fallback_for, kind, out);
            }
            PeerMessage::Read { id, header, key, full, decides, .. } => {
                self.on_read(now, from, id, &header, &key, full, decides, None, out);
            }
            PeerMessage::Lock { id, header, key, full, decides, holder, lease_ms } => {
                self.on_read(now, from, id, &header, &key, full, decides, Some((holder, lease_ms)), out);
            }
            PeerMessage::Unlock { hash, holder, after: None } => self.locks.unlock(hash, holder),
            PeerMessage::Unlock { hash, holder, after: Some(version) } => {
                self.locks.expect_effect(hash, holder, from.node, version);
            }
            PeerMessage::Replicated { id: REPAIR_ID, outcome, .. } => {
                if self.has_room_to_note(&outcome) {
                    self.anti_entropy.on_repair_answered(now.mono, from, &outcome);
                }
            }
            PeerMessage::Replicated { id, outcome, .. } if is_import(id) => {
                self.with_links(now, out, |links, host| links.on_vote(host, from.node, id, &outcome));
            }
            PeerMessage::Replicated { id, hlc, state, outcome } => {
                self.on_replicated(now, from.node, OperationId(id), hlc, state, &outcome, out);
            }
            PeerMessage::ReadReply { id, hlc, state, found } => {
                self.on_read_reply(now, from.node, OperationId(id), hlc, state, &found, out);
            }
            PeerMessage::Pull { id, header, key, round, question } => {
                self.on_pull(now, from.node, id, &header, &key, (round, question), |pulled| out.send(from, pulled));
            }
            PeerMessage::Pulled { id, hlc, hash, round, found, answer } => {
                self.on_pulled(now, from.node, &Answer { id, hlc, hash, round, found, body: answer }, out);
            }
            PeerMessage::Forward { id, hash, hops, request } => {
                let origin = Origin::Peer(from, id, hops);
                if !self.answer_alone(now, origin, hash, &request, out) {
                    self.begin(now, origin, hash, &request, out);
                }
            }
            PeerMessage::StreamPull { id, header, partition, after, leaves } => {
                self.on_stream_pull(now, &PartPull { from, id, header, partition, after, leaves }, out);
            }
            PeerMessage::StreamChunk { id, hlc, state, epoch, partition, after, last, body } => {
                let part = ReceivedPart { id, hlc, state, epoch, partition, after, last, body };
                self.on_stream_chunk(now, from.node, &part, out);
            }
            PeerMessage::StreamRefused { id, refusal: _ } => self.on_stream_refused(now, from.node, id, out),
            PeerMessage::ForwardReply(reply) if BatchLog::is_replay(reply.id) => self.on_replay_reply(now.mono, &reply),
            PeerMessage::ForwardReply(reply) => self.on_forward_reply(now, from.node, &reply, out),
            PeerMessage::Exchange { id, header, exchange } => {
                self.on_exchange(now, from, id, &header, &exchange, out);
            }
            PeerMessage::Backlog(message) => {
                self.with_links(now, out, |links, host| links.on_message(host, from, message))
            }
            PeerMessage::Unsupported { id } => self.on_unsupported(now, from.node, OperationId(id), out),
        }
        if let Some(cause) = cause {
            self.export(now, cause, out);
        }
    }

    /// Prefetches the memory that requests for these keys will need. Call it before a batch, so that the cache misses
    /// overlap. Changes nothing.
    #[inline]
    pub fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        std::hint::black_box(self.replica.prefetch(hashes));
    }

    /// Prefetches the Merkle leaves that writes of these keys will change. `prefetch` covers the rest.
    #[inline]
    pub fn prefetch_trees(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        std::hint::black_box(self.replica.prefetch_trees(hashes));
    }

    /// The key hash of the request in flight with this id, to prefetch it for a response.
    #[inline]
    pub fn hash_of_answer(&self, id: u64) -> Option<KeyHash> {
        self.in_flight.hash_of(OperationId(id))
    }

    /// Runs everything that is due.
    pub fn handle_timeout(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        self.replica.observe(now);
        self.take_uses();
        self.continue_restore(now, out);
        self.run_due(now, out);
        self.on_loads_due(now, out);
        self.on_transactions_due(now, out);
        self.resume_waiters(now, out);
        self.on_hints_due(now, out);
        if self.cold_pulls.next_due().is_some_and(|at| at <= now.mono) {
            self.resume_stream_pulls(now, out);
        }
        self.run_anti_entropy(now, out);
        if self.ownership.poll_timeout().is_some_and(|at| at <= now.mono) {
            self.work_on_ownership(now, None, out);
        }
        self.export(now, Cause::Write, out);
        if self.regions_due().is_some_and(|at| at <= now.mono) {
            self.with_links(now, out, Links::run);
        }
        self.replica.remove_next(now.mono);
        if now.mono >= self.slice_at {
            let more = self.replica.expire(now, SLICE_RECORDS);
            self.reclaim(now, out);
            self.slice_at = now.mono + if more { SLICE_EVERY } else { MAINTENANCE_EVERY };
        }
        if now.mono >= self.maintain_at {
            self.snapshots.expire(now.mono);
            self.hash_lists.expire(now.mono);
            self.replica.maintain_tier(now.mono);
            self.drop_unneeded_hidden(now.mono);
            self.forget_replaced_keys(now);
            self.maintain_at = now.mono + MAINTENANCE_EVERY;
            self.expire_hints(now);
            let all_vote = self.view.state == ReplicaState::Ready && self.anti_entropy.readiness().len() == 0;
            let all_vote = all_vote && !self.anti_entropy.incomplete().has_unknown_keys();
            if self.pending_view.is_none() {
                let (replica, mut disk) = self.with_disk(out);
                replica.maintain_disk(now, all_vote, &mut disk);
            }
        }
        self.settle(now, out);
    }

    /// Runs the steps that follow every input.
    pub(crate) fn settle(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        if self.pulls.len() > 0 {
            self.run_pulls(now, out);
        }
        if self.locks.any_ready() {
            self.resume_waiters(now, out);
        }
        self.export(now, Cause::Write, out);
        for tree in self.replica.take_filled() {
            self.anti_entropy.on_filled(tree);
        }
        if self.pending_view.is_none() {
            let (replica, mut disk) = self.with_disk(out);
            replica.settle_disk(now, &mut disk);
        }
        self.hints.watch(now.mono);
        self.reserve();
        self.keep_limit();
        if self.replica.has_tier_work() {
            self.settle_tier(now, out);
        }
    }

    /// Drops snapshots and pulls if their pages keep the shard above its limit.
    #[inline]
    pub(crate) fn keep_limit(&mut self) {
        if self.snapshots.readers.len() > 0
            && let Some(least) = self.replica.snapshot_cutoff()
        {
            self.snapshots.readers.drop_taken_below(least);
        }
        if self.replica.is_over_limit() && !self.replica.free(0) {
            self.snapshots = Snapshots::default();
            self.drop_pulls();
            self.reserve();
            self.replica.free(0);
        }
    }

    /// When `handle_timeout` is due next.
    pub fn poll_timeout(&self) -> Option<Mono> {
        let queues = [
            self.in_flight.next_due(),
            self.locks.next_due(),
            self.batch_log.next_due(),
            self.pulls.next_due(),
            self.hints.next_due(),
            Some(self.maintain_at.min(self.slice_at)),
            self.pending_view.as_ref().map(|pending_view| pending_view.next_step),
            Some(self.anti_entropy.next_due()),
            self.ownership.poll_timeout(),
            self.cold_pulls.next_due(),
            self.replica.next_removal(),
            self.regions_due(),
            self.replica.loads().and_then(|loads| loads.next_limit()).map(|(until, _)| until),
        ];
        queues.into_iter().flatten().min()
    }

    /// The mesh's time, for a `Welcome`.
    pub fn wall(&self, now: Now) -> Wall {
        self.replica.wall(now)
    }

    /// The current counters and gauges.
    pub fn stats(&self) -> ShardStats {
        let stats = ShardStats {
            partitions_missing: self.ownership.missing() as u64,
            in_flight: (self.in_flight.len() + self.replica.loads().map_or(0, |loads| loads.waiting())) as u64,
            pulls_running: self.pulls.len() as u64,
            ..self.stats
        };
        let mut stats = self.anti_entropy.counted(&self.view, self.hints.counted(stats));
        stats.partitions_warming += u64::from(self.pending_view.is_some() || self.is_fetching_backlog());
        self.replica.counted(stats)
    }

    /// Whether namespaces without eviction must leave a tenth of the memory to the others. On by default.
    pub fn set_cache_reserve(&mut self, is_on: bool) {
        self.replica.set_cache_reserve(is_on);
    }

    /// Sets the node's rate limit of range transfer, and that of repair, in bytes a second. The shards share it evenly.
    /// It may change at any time.
    pub fn set_transfer_rate(&mut self, bytes_per_second: u64) {
        let rate = (bytes_per_second / u64::from(self.config.shards.max(1))).max(1 << 10);
        self.ownership.set_rate(rate, &self.config);
        self.anti_entropy.set_rate(rate);
        self.pulls.set_rate(rate);
    }

    /// Starts the models that predict hit ratios. They take 1/32 of the memory at most. Off by default.
    pub fn start_predictions(&mut self) {
        self.replica.start_predictions();
    }

    /// The results of those models; `None` if they are off, or have no memory.
    pub fn prediction(&self) -> Option<ShardPrediction> {
        self.replica.prediction()
    }

    /// Releases expired values at once, and collects early above `bytes` of garbage, however much memory is free. Tests
    /// and the simulator use this to trigger early collection with few keys.
    pub fn set_garbage_max(&mut self, bytes: u64) {
        self.replica.set_garbage_max(bytes);
    }

    /// Sets the sizes that govern large collections. Tests and the simulator lower them.
    pub fn set_large_limits(&mut self, limits: Limits) {
        self.replica.set_large_limits(limits);
    }

    /// For each large collection, a digest of the mutations that it has seen, and one of its elements.
    pub fn large_digests(&self) -> impl Iterator<Item = (KeyHash, [u64; 2])> {
        self.replica.large_digests()
    }

    /// Bytes that the entries of a namespace take.
    pub fn memory_of(&self, namespace: NamespaceId) -> u64 {
        self.replica.bytes_of(namespace)
    }

    /// Entries of a namespace that were evicted here.
    pub fn evictions_of(&self, namespace: NamespaceId) -> u64 {
        self.replica.evictions_of(namespace)
    }

    /// Reserves `bytes` outside the memtable, evicting entries if necessary. Returns whether they fit.
    pub(crate) fn make_room_for(&mut self, bytes: u64) -> bool {
        let held = self.held() + bytes;
        if held <= self.replica.reserved() {
            return true;
        }
        if !self.replica.room_for(held - self.replica.reserved()) {
            return false;
        }
        self.set_aside(held);
        true
    }

    /// Charges the driver's memory for links (queues, windows, connections) to the memory limit, evicting entries if
    /// necessary. If too little can be evicted, the earlier charge stays.
    pub fn hold_for_links(&mut self, bytes: u64) {
        let held = self.held() - self.links_bytes + bytes;
        if held <= self.replica.reserved() || self.replica.free(held - self.replica.reserved()) {
            self.links_bytes = bytes;
            self.reserve();
        }
    }

    /// Whether the data outside the memtable leaves too little free memory for a few more inputs.
    pub(crate) fn is_tight(&self) -> bool {
        let more = self.held().saturating_sub(self.replica.reserved()) + RESERVE_STEP;
        more > self.replica.room_beside(0)
    }

    /// As `make_room_for`, for the state of repair, which has its own reserve.
    pub(crate) fn make_room_in_background(&mut self, bytes: u64) -> bool {
        self.background() + bytes <= self.config.memory / BACKGROUND_SHARE || self.make_room_for(bytes)
    }

    /// Whether there is memory to record the outcome of a repair. A rejected repair needs some for its pause.
    pub(crate) fn has_room_to_note(&mut self, outcome: &Replicated) -> bool {
        !backoff::is_full(outcome) || self.make_room_in_background(backoff::PAUSE_BYTES)
    }

    /// Bytes of the state of repair: hints in flight, anti-entropy, pulls and range transfer.
    fn background(&self) -> u64 {
        let pulls = self.pulls.bytes() + self.snapshots.bytes();
        let transfers = self.hash_lists.bytes() + self.cold_pulls.bytes();
        self.hints.bytes_in_flight() + self.anti_entropy.bytes() + pulls + transfers
    }

    /// Bytes reserved for lists of partitions, which grow at moments when no memory can be requested.
    fn listed_partitions(&self) -> u64 {
        let partitions = self.config.partitions.div_ceil(self.config.shards.max(1));
        AntiEntropy::bytes_of_lists(u64::from(partitions), self.replica.copies_max())
    }

    /// The reserve for `held` bytes. It has a minimum, so that a full shard that may not evict can still answer.
    fn rounded(&self, held: u64) -> u64 {
        held.max(self.config.memory / SET_ASIDE_SHARE).div_ceil(RESERVE_STEP) * RESERVE_STEP
    }

    /// Bytes that the shard holds beside the memtable.
    fn held(&self) -> u64 {
        let background = self.background().max(self.config.memory / BACKGROUND_SHARE) + self.listed_partitions();
        let requests = self.in_flight.bytes() + self.locks.bytes() + self.batch_log.bytes();
        let disks = self.replica.disk_bytes() + self.replica.tier_bytes() + self.hidden.bytes();
        self.hints.store().bytes() + self.links_bytes + self.region_bytes + disks + background + requests
    }

    /// Tells the memtable what the shard holds beside it, so that one limit covers all.
    pub(crate) fn reserve(&mut self) {
        self.set_aside(self.held());
    }

    /// Charges `held` bytes to the memtable. It rounds up, unless the rounding would exceed the limit.
    fn set_aside(&mut self, held: u64) {
        let rounded = self.rounded(held);
        if rounded == self.replica.reserved() {
            return;
        }
        let room = self.replica.room_beside(self.replica.reserved());
        let reserved = rounded.min(room.max(held));
        if reserved != self.replica.reserved() {
            self.replica.set_reserved(reserved);
        }
    }

    fn on_view(&mut self, now: Now, view: &Arc<View>, out: &mut dyn ShardOutbox) {
        if let Some(time) = view.time.filter(|time| Some(*time) != self.view.time) {
            self.replica.follow(time, now);
        }
        self.empty_assigned(view);
        let old = std::mem::replace(&mut self.view, Arc::new(View::clone(view)));
        self.precedence.on_features(now.mono, &old);
        let known = Arc::clone(&self.view);
        self.learn_namespaces(now, &known);
        let was_reset = self.view.resets > old.resets;
        if was_reset {
            self.replica.forget_records();
            self.hidden.shrink_to(0);
            self.drop_pulls();
        }
        self.load_restored(now, usize::MAX, u64::MAX);
        let names = |view: &View| (view.newest().map(|ring| ring.name()), view.oldest().map(|ring| ring.name()));
        let new_ring = names(&old) != names(&self.view);
        // Decide which copies vote before any request continues under the new layouts.
        self.anti_entropy.on_view(now.mono, &old, &self.view, &self.replica);
        self.mark_lost_copies();
        self.learn_regions(now, &old, out);
        let members = |view: &View| -> Vec<NodeId> { view.members.iter().map(|member| member.node).collect() };
        let (before, after) = (members(&old), members(&self.view));
        if before != after || new_ring || was_reset {
            self.peers.set_members(&before, &after);
            self.on_new_ring(now, &before, &after, out);
        }
        let turned = |up: bool| -> Vec<NodeId> {
            let turned = |was: &&MemberView| self.view.members.iter().any(|is| is.node == was.node && is.up == up);
            old.members.iter().filter(|was| was.up != up).filter(turned).map(|was| was.node).collect()
        };
        let (went_down, came_up) = (turned(false), turned(true));
        let standing = |view: &View| (view.ring.as_ref().map(|ring| ring.name()), view.fence, view.state);
        if new_ring
            || before != after
            || was_reset
            || !went_down.is_empty()
            || !came_up.is_empty()
            || standing(&old) != standing(&self.view)
        {
            self.precedence.on_change(now.mono, old.ring.is_none());
        }
        for node in went_down {
            self.on_peer_down(now, node, out);
        }
        for node in came_up {
            self.on_peer_up(now, node);
        }
        self.hints.on_view(now.mono, &self.view, new_ring);
        self.on_layouts(now, view, out);
    }

    fn learn_namespaces(&mut self, now: Now, view: &View) {
        self.replica.set_reclaims(view.is_on(Feature::Reclaim) || view.all_know(Feature::Reclaim));
        self.replica.set_demotes_stored(view.is_on(Feature::LargeStores));
        view.namespaces.retirements().for_each(|(_, it)| self.replica.reject_messages_before(it.swept_at));
        for known in view.namespaces.all() {
            let Known { id, namespace, live, mark, .. } = known;
            let before = self.replica.rules(id).copied();
            if let Some(before) = before.filter(|before| live && (before.gone || before.n != namespace.n)) {
                let has_overlooked = before.overlooked > known.newest_mark();
                self.anti_entropy.compare_again(&self.view, before.n, namespace.n, has_overlooked);
            }
            self.replica.learn(&known);
            // The node that flushed has put the timestamp above every clock.
            if let Some(flushed) = self.replica.flush(now, id, mark) {
                self.hints.store_mut().flush(id, flushed);
                self.anti_entropy.incomplete_mut().on_flushed(id, flushed);
            }
            // Hints that arrive after the deletion are rejected, so this runs once.
            if !live && before.is_none_or(|before| !before.gone) {
                // Drop the hints above the timestamp, too. Their targets reject them while the namespace is deleted,
                // and that would delay all other hints.
                self.hints.store_mut().flush(id, Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) });
            }
        }
    }
}
