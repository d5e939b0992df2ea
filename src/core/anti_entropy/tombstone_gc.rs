//! Collects tombstones in two phases: all owners agree, then all drop them (anti_entropy/README.md, "Tombstones").
//!
//! With `Prepare`, the first owner of a partition asks all others about tombstones that have been here for 15 min. Each
//! owner with a Ready copy names the ones that it has held unchanged under the same hash for a minute. With `Commit`,
//! all drop the tombstones that all have named, if they still hold exactly those.
//!
//! - 15 min are longer than the life of every hint and message that could carry the deleted value (`limits` checks it).
//!   A minute is longer than a repair can be in flight to an owner that has the tombstone.
//! - No watermark rises, because all owners agreed.
//! - A lost `Commit` leaves a tombstone somewhere. It returns to the others as a repair, and is collected again later.
//! - A tombstone from an expired value is as old as the expiry.
//!
//! An early collection (`early_gc`) takes the same steps. Its items are any garbage below a hint horizon, of any age.
//!
//! Invariants: a tree has one collection at a time, and an unreachable owner stops it. No tombstone is dropped that
//! some owner may lack, even after a power loss or on an old copy of its disk. So in a namespace with a log, an owner
//! agrees only to synced tombstones (`durable`). They must also be old enough for every older disk to be detected
//! (`STORED_CONSENT_AGE`).

use super::rounds::{is_shared, send_exchange};
use super::{AntiEntropy, HeldByRegions};
use crate::context::Context;
use crate::id::{NodeId, PartitionId};
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::ring::Ring;
use crate::storage::Holding;
use crate::time::{Mono, Wall};
use crate::value::Hlc;
use crate::view::View;
use crate::wire::anti_entropy::{Exchange, GcItem, Packed, pack};
use crate::wire::peer::ReplicaState;
use crate::{limits, owners};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the owners' responses. The partition's next turn asks again.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// Every partition's turn comes within this many rounds.
const ROUNDS: usize = 6;
/// Between two trees.
const STEP: Duration = Duration::from_millis(2);
/// Between two collections of trees that have more tombstones than one collection takes.
const BACKLOG_STEP: Duration = Duration::from_millis(500);
/// Most tombstones of one collection.
pub(super) const ITEMS_MAX: usize = 1_024;
/// Memory of a collection, and of each of its items.
const COLLECTION_BYTES: u64 = 256;
pub(super) const ITEM_BYTES: u64 = 40;

/// A collection under way.
#[derive(Debug)]
pub(super) struct Collection {
    tree: TreeName,
    /// `Some`: it is an early collection.
    horizon: Option<Hlc>,
    items: BTreeSet<GcItem>,
    waiting: BTreeSet<NodeId>,
    owners: Vec<PeerShard>,
    due: Mono,
}

/// All collections of a shard.
#[derive(Debug, Default)]
pub(super) struct Collections {
    running: BTreeMap<u64, Collection>,
    turn: usize,
    /// The trees of this round. Scanning a tree walks its whole partition, so the shard serves requests in between.
    next: VecDeque<TreeName>,
    next_at: Mono,
    /// Trees that had more tombstones than one collection takes. They do not wait for their turn.
    backlog: VecDeque<TreeName>,
    backlog_at: Mono,
}

fn bytes_for(items: usize) -> u64 {
    COLLECTION_BYTES + ITEM_BYTES * items as u64
}

impl Collections {
    pub(super) fn clear(&mut self) {
        self.running.clear();
        self.next.clear();
        self.backlog.clear();
    }

    pub(super) fn bytes(&self) -> u64 {
        let running: u64 = self.running.values().map(|collection| bytes_for(collection.items.len())).sum();
        running + ((self.next.capacity() + self.backlog.capacity()) * size_of::<TreeName>()) as u64
    }

    /// Ends the collections that an owner did not answer in time. Returns how many are still running.
    pub(super) fn end_overdue(&mut self, now: Mono) -> usize {
        self.running.retain(|_, collection| collection.due > now);
        self.running.len()
    }

    /// When the next tree is due.
    pub(super) fn next_due(&self) -> Option<Mono> {
        let backlog = (!self.backlog.is_empty()).then_some(self.backlog_at);
        (!self.next.is_empty()).then_some(self.next_at).into_iter().chain(backlog).min()
    }

    /// Takes the next tree, if it is due.
    fn pop_due(&mut self, now: Mono) -> Option<TreeName> {
        if let Some(tree) = self.backlog.pop_front_if(|_| self.backlog_at <= now) {
            self.backlog_at = now + BACKLOG_STEP;
            return Some(tree);
        }
        let tree = self.next.pop_front_if(|_| self.next_at <= now)?;
        self.next_at = now + STEP;
        Some(tree)
    }
}

impl AntiEntropy {
    /// Plans the collections of this round.
    pub(super) fn plan_collections(&mut self, cx: &mut Context, ring: &Ring) {
        let view = Arc::clone(&cx.view);
        let collections = &mut self.collections;
        collections.end_overdue(cx.now.mono);
        let Some(me) = ring.index_of(view.me) else { return };
        let shard = self.shard;
        // During a transition the owners hold different data, so nothing is collected.
        if view.other_layout.is_some() || !collections.next.is_empty() {
            return;
        }
        let mine: Vec<TreeName> = owners::owned((ring, None), me, shard)
            .filter(|(_, owners)| owners.iter().next() == Some(me))
            .map(|(tree, _)| tree)
            .collect();
        let turns = mine.len().div_ceil(ROUNDS);
        let from = collections.turn;
        collections.turn = if mine.is_empty() { 0 } else { (from + turns) % mine.len() };
        if !cx.replica.has_tombstones() {
            return;
        }
        let next = mine.iter().copied().cycle().skip(from).take(turns);
        let next: VecDeque<TreeName> = next.filter(|tree| cx.replica.root(*tree) != 0).collect();
        if self.make_room(cx, (next.capacity() * size_of::<TreeName>()) as u64) {
            self.collections.next = next;
        }
    }

    /// Begins the collection of the tree that is next, if it is due.
    pub(super) fn begin_next_collection(
        &mut self,
        cx: &mut Context,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(tree) = self.collections.pop_due(cx.now.mono) else { return };
        let view = Arc::clone(&cx.view);
        if view.ring.is_some() && view.other_layout.is_none() && view.fence.is_none() {
            let items = |cx: &Context| collectable(cx, tree, cx.wall());
            self.begin_collection(cx, &view, (tree, None), items, is_held, out);
        }
    }

    /// Asks the other owners of a tree about the items that `find` returns.
    pub(super) fn begin_collection(
        &mut self,
        cx: &mut Context,
        view: &View,
        (tree, horizon): (TreeName, Option<Hlc>),
        find: impl FnOnce(&Context) -> Vec<GcItem>,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(ring) = view.ring.as_deref() else { return };
        let running = self.collections.running.values().any(|collection| collection.tree == tree);
        if running || cx.replica_state(tree) != ReplicaState::Ready {
            return;
        }
        let owners = ring.owners(tree.1);
        let owners = &owners[..usize::from(tree.0).min(owners.len())];
        let others = owners.iter().copied().filter(|owner| ring.node(*owner) != view.me);
        let mut asked = Vec::new();
        for other in others {
            if !cx.reachable(other) {
                return;
            }
            let member = &view.members[usize::from(other)];
            asked.push(PeerShard { node: member.node, shard: tree.1.0 % member.shards.max(1) });
        }
        let mut items = find(cx);
        items.retain(|item| may_agree(cx, item, horizon, is_held));
        if items.is_empty() || !self.make_room(cx, bytes_for(items.len())) {
            return;
        }
        let id = self.new_id();
        let packed = pack(&items);
        let collection = Collection {
            tree,
            horizon,
            items: items.into_iter().collect(),
            waiting: asked.iter().map(|peer| peer.node).collect(),
            owners: asked.clone(),
            due: cx.now.mono + ANSWERS_WITHIN,
        };
        self.collections.running.insert(id, collection);
        for peer in asked {
            send_exchange(cx, peer, id, Exchange::Prepare { partition: tree.1, items: &packed, horizon }, out);
        }
        self.finish_collection(cx, id, out);
    }

    /// Handles `Prepare`, `Prepared` and `Commit`.
    pub(super) fn answer_collection(
        &mut self,
        cx: &mut Context,
        view: &View,
        (from, id): (PeerShard, u64),
        exchange: &Exchange<'_>,
        is_held: HeldByRegions<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if view.other_layout.is_some() {
            return;
        }
        let wall = cx.wall();
        match *exchange {
            Exchange::Prepare { partition, items, horizon } => {
                let consents = |item: &GcItem| {
                    let Some(rules) = cx.replica.rules(item.namespace) else { return false };
                    let tree = (rules.n, partition);
                    is_shared(cx, view, from.node, tree)
                        && cx.replica_state(tree) == ReplicaState::Ready
                        && is_collectable(cx, item, partition, horizon, wall, limits::EXPIRY_GRACE)
                };
                let mut held: Vec<GcItem> = GcItem::list(items).take(ITEMS_MAX).filter(consents).collect();
                held.retain(|item| may_agree(cx, item, horizon, is_held));
                let held = pack(&held);
                send_exchange(cx, from, id, Exchange::Prepared { partition, items: &held }, out);
            }
            Exchange::Commit { partition, items, horizon } => {
                let consents = |item: &GcItem| {
                    let Some(rules) = cx.replica.rules(item.namespace) else { return false };
                    is_shared(cx, view, from.node, (rules.n, partition))
                        && is_collectable(cx, item, partition, horizon, wall, limits::EXPIRY_GRACE)
                };
                let agreed: Vec<GcItem> = GcItem::list(items).take(ITEMS_MAX).filter(consents).collect();
                collect(cx, &agreed, horizon);
            }
            Exchange::Prepared { partition, items } => {
                let Some(collection) = self.collections.running.get_mut(&id) else { return };
                if collection.tree.1 != partition || !collection.waiting.remove(&from.node) {
                    return;
                }
                let held: BTreeSet<GcItem> = GcItem::list(items).collect();
                collection.items.retain(|item| held.contains(item));
                self.finish_collection(cx, id, out);
            }
            Exchange::Roots { .. }
            | Exchange::RootsAre { .. }
            | Exchange::Leaves { .. }
            | Exchange::Keys { .. }
            | Exchange::Fetch { .. }
            | Exchange::Fetched { .. }
            | Exchange::Horizon
            | Exchange::HorizonIs { .. }
            | Exchange::Later => {}
        }
    }

    /// Once all owners have answered, commits the items that all of them hold.
    fn finish_collection(&mut self, cx: &mut Context, id: u64, out: &mut dyn ShardOutbox) {
        let running = &mut self.collections.running;
        if running.get(&id).is_none_or(|collection| !collection.waiting.is_empty()) {
            return;
        }
        let Some(collection) = running.remove(&id) else { return };
        let (wall, partition, horizon) = (cx.wall(), collection.tree.1, collection.horizon);
        let still = |item: &GcItem| is_collectable(cx, item, partition, horizon, wall, limits::TOMBSTONE_AGE_MIN);
        let items: Vec<GcItem> = collection.items.into_iter().filter(still).collect();
        if items.is_empty() || collection.due <= cx.now.mono {
            return;
        }
        let packed = pack(&items);
        for peer in collection.owners {
            send_exchange(cx, peer, id, Exchange::Commit { partition, items: &packed, horizon }, out);
        }
        collect(cx, &items, horizon);
        let is_full = horizon.is_none() && items.len() == ITEMS_MAX;
        if is_full && !self.collections.backlog.contains(&collection.tree) && self.make_room(cx, COLLECTION_BYTES) {
            self.collections.backlog.push_back(collection.tree);
        }
    }
}

/// Tombstones of a tree that have been here, unchanged, for long enough.
fn collectable(cx: &Context, tree: TreeName, wall: Wall) -> Vec<GcItem> {
    let (mut items, has_room) = (Vec::new(), Cell::new(true));
    cx.replica.visit_tree_where(
        tree,
        |_| has_room.get(),
        |namespace, item| {
            if item.holding != Holding::Tombstone {
                return;
            }
            let gc = GcItem { namespace, hash: item.hash, entry_hash: item.entry_hash };
            if is_collectable(cx, &gc, tree.1, None, wall, limits::TOMBSTONE_AGE_MIN) {
                items.push(gc);
                has_room.set(items.len() < ITEMS_MAX);
            }
        },
    );
    items
}

/// Whether this copy holds exactly this item, and may drop it: below the horizon if there is one, or else at `age`.
fn is_collectable(
    cx: &Context,
    item: &GcItem,
    partition: PartitionId,
    horizon: Option<Hlc>,
    wall: Wall,
    age: Duration,
) -> bool {
    let Some(rules) = cx.replica.rules(item.namespace) else { return false };
    if item.hash.partition(cx.config.partitions) != partition {
        return false;
    }
    if let Some(horizon) = horizon {
        return cx.replica.is_garbage(item, horizon, wall);
    }
    let stored = cx.config.disk && rules.ack.is_durable();
    let age = if stored { age.max(limits::STORED_CONSENT_AGE) } else { age };
    cx.replica.has_aged(rules.slot, item.hash, item.entry_hash, wall, age)
}

/// Whether the value that the item covers can no longer return to this copy. It could return from an unsynced disk,
/// with a write in flight that has read it, from an intent, with a node that layout changes went on without, or from
/// another region.
fn may_agree(cx: &mut Context, item: &GcItem, horizon: Option<Hlc>, is_held: HeldByRegions<'_>) -> bool {
    cx.view.absence.awaited.is_empty()
        && cx.open_writes.of(item.hash).next().is_none()
        && !cx.intents.has_key(item.hash)
        && !is_held(item.namespace, item.hash, horizon.is_some())
        && cx.replica.may_promise(item.namespace, item.hash, horizon.is_some())
}

fn collect(cx: &mut Context, items: &[GcItem], horizon: Option<Hlc>) {
    for item in items {
        if let Some(horizon) = horizon {
            cx.replica.collect_early(cx.now, item, horizon);
            cx.stats.collected_early += 1;
        } else {
            cx.stats.tombstones_collected += u64::from(cx.replica.collect(item));
        }
    }
}
