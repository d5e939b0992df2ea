//! Collects the garbage of namespaces without eviction early, to free memory (anti_entropy/README.md, "Early
//! collection").
//!
//! A tombstone normally outlives every hint and message that could carry the deleted value. An early collection rules
//! these out instead of waiting for them:
//!
//! 1. The shard asks every member for its *hint horizon*: the member holds no hint below that version, and refuses late
//!    messages that would make one. So no acknowledged write below the lowest horizon exists only as a hint.
//! 2. The shard walks its partitions. The owners agree on the garbage below that horizon and drop it (`tombstone_gc`).
//! 3. Each owner raises the partition's collection watermark, and refuses late writes below it (`storage::garbage`).
//!
//! Any owner may begin, because the others may have more memory. A member that is down stops all early collection: it
//! may be a fallback with hints.

use super::rounds::{is_shared, send_exchange};
use super::tombstone_gc::{ITEM_BYTES, ITEMS_MAX};
use super::{AntiEntropy, HeldByRegions};
use crate::context::Context;
use crate::id::PartitionId;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::value::Hlc;
use crate::view::View;
use crate::wire::anti_entropy::Exchange;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The shard asks again unless all members report their horizon within this time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The pause after a pass. It doubles after each pass that collected nothing, up to `PAUSE_DOUBLINGS_MAX` times.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_DOUBLINGS_MAX: u32 = 4;
/// The shard serves requests for this long between two steps of a pass.
const STEP: Duration = Duration::from_millis(2);
/// Records that one step walks: about a millisecond. An empty partition counts as `PARTITION_RECORDS`.
const STEP_RECORDS: usize = 4_000;
const PARTITION_RECORDS: usize = 8;
/// Collections that wait for their owners at once.
const RUNNING_MAX: usize = 32;
/// No collection begins while the running ones take the memory limit divided by this. One takes at most as much.
const MEMORY_SHARE: u64 = 512;
/// Bytes for each peer shard that has yet to report its horizon.
const ASKED_BYTES: u64 = 48;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// The members were asked. `horizon` is the lowest so far.
    Asking { id: u64, waiting: BTreeSet<PeerShard>, horizon: Hlc },
    /// The pass has come to `partition`.
    Walking { horizon: Hlc, partition: u16 },
}

/// The early collection of one shard.
#[derive(Debug, Default)]
pub(super) struct EarlyCollection {
    phase: Phase,
    /// When the phase has work to do, or times out.
    due: Mono,
    /// Passes since an entry was last collected, and the number of collected entries then.
    idle_passes: u32,
    collected: u64,
}

impl EarlyCollection {
    /// When a pass needs its next step. While idle, the shard's regular maintenance wakes it often enough.
    pub(super) fn next_due(&self) -> Option<Mono> {
        (!matches!(self.phase, Phase::Idle)).then_some(self.due)
    }

    pub(super) fn bytes(&self) -> u64 {
        match &self.phase {
            Phase::Asking { waiting, .. } => ASKED_BYTES * waiting.len() as u64,
            Phase::Idle | Phase::Walking { .. } => 0,
        }
    }

    /// Ends the pass, because its horizon does not hold for other members.
    pub(super) fn abort(&mut self) {
        self.phase = Phase::Idle;
    }

    /// A member reported its horizon.
    pub(super) fn on_horizon(&mut self, now: Mono, from: PeerShard, answered: u64, theirs: Hlc) {
        if let Phase::Asking { id, waiting, horizon } = &mut self.phase
            && *id == answered
            && waiting.remove(&from)
        {
            *horizon = theirs.min(*horizon);
            if waiting.is_empty() {
                self.due = now;
            }
        }
    }

    /// Ends the pass. `collected` is the shard's count of entries collected early.
    fn pause(&mut self, now: Mono, collected: u64) {
        self.idle_passes = if collected > self.collected { 0 } else { self.idle_passes.saturating_add(1) };
        self.collected = collected;
        (self.phase, self.due) = (Phase::Idle, now + PAUSE * (1 << self.idle_passes.min(PAUSE_DOUBLINGS_MAX)));
    }
}

impl AntiEntropy {
    /// Takes the next step of early collection, if one is due.
    pub(super) fn run_early_collection(
        &mut self,
        cx: &mut Context,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if cx.now.mono < self.early.due {
            return;
        }
        let view = Arc::clone(&cx.view);
        let is_steady = view.other_layout.is_none() && view.fence.is_none();
        let early = &mut self.early;
        match (view.ring.as_deref().filter(|_| is_steady), &early.phase) {
            (Some(_), Phase::Idle) => self.ask_for_horizons(cx, &view, out),
            (Some(_), Phase::Asking { waiting, horizon, .. }) if waiting.is_empty() => {
                let horizon = *horizon;
                self.collect_from(cx, &view, horizon, cx.config.shard.0, is_held, out);
            }
            (Some(_), &Phase::Walking { horizon, partition }) => {
                self.collect_from(cx, &view, horizon, partition, is_held, out);
            }
            (Some(_), Phase::Asking { .. }) | (None, _) => early.pause(cx.now.mono, cx.stats.collected_early),
        }
    }

    /// Begins a pass if there is much garbage and all members are up.
    fn ask_for_horizons(&mut self, cx: &mut Context, view: &View, out: &mut dyn ShardOutbox) {
        self.early.due = cx.now.mono + PAUSE / 2;
        if !cx.replica.has_much_garbage() {
            return;
        }
        let mut waiting = BTreeSet::new();
        for (index, member) in (0..).zip(&view.members).filter(|(_, member)| member.node != view.me) {
            if !cx.reachable(index) {
                return;
            }
            // A member keeps a hint in the shard of its partition. These shards repeat after `shards` partitions.
            let shards = member.shards.max(1);
            let partitions = (cx.config.shard.0..cx.config.partitions).step_by(usize::from(cx.config.shards));
            let shard_of = |partition| PeerShard { node: member.node, shard: partition % shards };
            waiting.extend(partitions.take(usize::from(shards)).map(shard_of));
        }
        if !self.make_room(cx, ASKED_BYTES * waiting.len() as u64) {
            return;
        }
        let (id, horizon) = (self.new_id(), cx.promise_horizon());
        for peer in &waiting {
            send_exchange(cx, *peer, id, Exchange::Horizon, out);
        }
        let early = &mut self.early;
        early.due = if waiting.is_empty() { cx.now.mono } else { cx.now.mono + ANSWERS_WITHIN };
        early.phase = Phase::Asking { id, waiting, horizon };
    }

    /// One step of a pass: begins collections in the partitions from `first` on.
    fn collect_from(
        &mut self,
        cx: &mut Context,
        view: &View,
        horizon: Hlc,
        first: u16,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let unevictable = cx.replica.namespaces().filter(|(_, rules)| !rules.evictable);
        let copies: BTreeSet<u8> = unevictable.map(|(_, rules)| rules.n).collect();
        let bytes_max = cx.config.memory / MEMORY_SHARE;
        let items_max = usize::try_from(bytes_max / ITEM_BYTES).map_or(ITEMS_MAX, |most| most.min(ITEMS_MAX));
        let mut walked = 0;
        for partition in (first..cx.config.partitions).step_by(usize::from(cx.config.shards)) {
            let collections = &mut self.collections;
            let running = collections.end_overdue(cx.now.mono);
            if walked >= STEP_RECORDS || running >= RUNNING_MAX || running > 0 && collections.bytes() >= bytes_max {
                let early = &mut self.early;
                (early.phase, early.due) = (Phase::Walking { horizon, partition }, cx.now.mono + STEP);
                return;
            }
            walked += PARTITION_RECORDS;
            for tree in copies.iter().map(|copies| (*copies, PartitionId(partition))) {
                if cx.replica.root(tree) == 0 || !is_shared(cx, view, view.me, tree) {
                    continue;
                }
                let find = |cx: &Context| {
                    let (items, records) = cx.replica.garbage(tree, horizon, cx.wall(), items_max);
                    // Dropping an item takes longer than passing a record.
                    walked += records + 4 * items.len();
                    items
                };
                self.begin_collection(cx, view, (tree, Some(horizon)), find, is_held, out);
            }
        }
        self.early.pause(cx.now.mono, cx.stats.collected_early);
    }
}
