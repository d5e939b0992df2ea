//! The partitions of this shard in the active layouts: which of them it waits for, from which sources, and which it
//! drops. `transfer` sends and applies the parts (transfer/README.md).
//!
//! `readiness` decides which copies vote. This file tracks which partitions are being transferred:
//! - A partition is wanted while the newest layout assigns it here and one of its trees is Syncing. A complete transfer
//!   makes its trees Ready.
//! - A partition that was owned here before is wanted too, if it has too few owners now (`owners::is_thinned`). Its
//!   copy votes as before.

mod pacer;
pub(crate) mod progress;

use super::readiness::Readiness;
use crate::config::ShardConfig;
use crate::id::{NamespaceId, NodeId, PartitionId};
use crate::outbox::{HandedBack, ShardReport};
use crate::owners;
use crate::ring::{LayoutName, Ring};
use crate::storage::{ALL_COPIES, LowTrees};
use crate::time::Mono;
use crate::value::{Hlc, Version};
use crate::view::View;
use crate::wire::peer::ReplicaState;
use pacer::Pacer;
use progress::{PartProgress, RETRY_AFTER, Transfer};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A part that does not come within this is asked for again, perhaps elsewhere.
const PART_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause of all requests after a part did not fit into memory.
const FULL_PAUSE: Duration = Duration::from_secs(5);
/// Sources that were not Ready are asked again after this.
const START_OVER_AFTER: Duration = Duration::from_secs(5);
/// Poll interval while requests of an older layout are in flight.
const DRAIN_EVERY: Duration = Duration::from_millis(20);

/// This shard's partitions in the active layouts.
#[derive(Debug, Default)]
pub(crate) struct Ownership {
    /// The newest layout and the one that is read.
    pair: Option<(LayoutName, LayoutName)>,
    since: Mono,
    drained: bool,
    drain_at: Mono,
    /// Partitions that came from too few Ready owners, and the layout they came for.
    unsure: BTreeMap<PartitionId, LayoutName>,
    wanted: BTreeMap<PartitionId, Transfer>,
    /// The last layout for which a partition was wanted.
    wanted_for: Option<LayoutName>,
    /// How many parts were asked for.
    asks: u64,
    /// Upper bound of the versions written before this node knew the newest layout, or before its last data reset.
    began: Hlc,
    /// Partitions that were transferred because they have too few owners now, and the layout they came for.
    filled: BTreeMap<PartitionId, LayoutName>,
    /// Partitions of the newest layout here.
    owned: u32,
    /// Copies and W of all namespaces, each pair once.
    quorums: BTreeSet<(u8, u8)>,
    pacer: Pacer,
    next_at: Option<Mono>,
    /// Coordinators of older epochs are refused.
    floor: u64,
    reported: Option<ShardReport>,
    /// The oldest and the newest layout of the view before.
    known: Option<(LayoutName, LayoutName)>,
    /// The last complete layout after which this shard dropped data that the layout does not assign here.
    cleaned: Option<LayoutName>,
    resets: u64,
    /// The shard serves no peer, because its data is about to be reset.
    is_withdrawn: bool,
    /// The last handback that has ended.
    handed_back: HandedBack,
    /// `resets` and `handed_back`, as far as the disk has synced the data that they have dropped.
    synced: (u64, HandedBack),
    /// The ticket of the barrier that syncs the rest.
    barrier: Option<u64>,
}

/// The trees of a partition that `ring` does not assign to `me`; `None`: it assigns all.
fn unassigned(ring: &Ring, partition: PartitionId, me: NodeId) -> Option<LowTrees> {
    let place = ring.owners(partition).iter().position(|owner| ring.node(*owner) == me);
    let copies = place.map_or(ALL_COPIES, |place| u8::try_from(place).expect("a partition has few owners"));
    (copies > 0).then_some((partition, copies))
}

/// The least number of copies of a namespace for which an active layout assigns a partition to `node`.
pub(crate) fn copies_from(view: &View, node: NodeId, partition: PartitionId) -> u8 {
    let rings = view.ring.iter().chain(&view.other_layout);
    rings
        .map(|ring| unassigned(ring, partition, node).map_or(0, |(_, copies)| copies))
        .min()
        .unwrap_or(ALL_COPIES)
        .saturating_add(1)
}

/// The trees of a partition that no active layout assigns to this node; `None`: they assign all.
pub(crate) fn unowned(view: &View, partition: PartitionId) -> Option<LowTrees> {
    let rings = view.ring.iter().chain(&view.other_layout);
    rings.map(|ring| unassigned(ring, partition, view.me)).min().flatten()
}

/// Whether an active layout assigns one of these trees to this node.
pub(crate) fn assigns(view: &View, (partition, copies): LowTrees) -> bool {
    let among = |ring: &Ring| owners::owners(ring, (copies, partition)).iter().any(|it| ring.node(*it) == view.me);
    view.ring.iter().chain(&view.other_layout).any(|ring| among(ring))
}

/// A request for one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartRequest {
    pub(crate) partition: PartitionId,
    /// The source.
    pub(crate) member: u16,
    /// The part starts after this hash.
    pub(crate) after: Option<u64>,
    /// The request's sequence number in this shard.
    pub(crate) number: u64,
}

/// The data to drop because of a new view.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cleanup {
    /// Trees of this shard that no active layout assigns here.
    pub(crate) dropped: Vec<LowTrees>,
    /// The node resets its data: these trees are old, even if it owns them now.
    pub(crate) was_reset: bool,
}

impl Ownership {
    /// Sets the bytes a second that this shard receives.
    pub(crate) fn set_rate(&mut self, rate: u64, config: &ShardConfig) {
        self.pacer.set_rate(rate, config);
    }

    /// Whether a partition came from too few Ready owners, and was not compared with enough since.
    #[inline]
    pub(crate) fn is_unsure(&self, partition: PartitionId) -> bool {
        !self.unsure.is_empty() && self.unsure.contains_key(&partition)
    }

    /// Whether a partition is yet to come.
    pub(crate) fn is_wanted(&self, partition: PartitionId) -> bool {
        self.wanted.contains_key(&partition)
    }

    /// A tree became Ready by comparison. If it was the partition's last syncing tree, the transfer ends.
    pub(crate) fn on_compared(&mut self, view: &View, partition: PartitionId, readiness: &Readiness) {
        if self.lacks(view, partition, readiness) {
            return;
        }
        self.unsure.remove(&partition);
        if self.wanted.remove(&partition).is_some() {
            // The next poll reports this to the control plane.
            self.next_at = Some(Mono::default());
        }
    }

    /// Whether a partition of the newest layout may be incomplete here. That is so if the tree of some namespace is
    /// syncing, or if too few of its owners are sure to hold every write.
    fn lacks(&self, view: &View, partition: PartitionId, readiness: &Readiness) -> bool {
        let Some(newest) = view.newest() else { return false };
        let Some(me) = newest.index_of(view.me) else { return false };
        let thinned = |tree| owners::is_thinned(view, tree) && self.filled.get(&partition) != Some(&newest.name());
        let mut trees = self.quorums.iter().map(|(copies, _)| (*copies, partition));
        trees.any(|tree| owners::owners(newest, tree).contains(&me) && (readiness.is_syncing(tree) || thinned(tree)))
    }

    /// Coordinators of an epoch below this one are refused, whatever is active.
    #[inline]
    pub(crate) fn floor(&self) -> u64 {
        if self.is_withdrawn { u64::MAX } else { self.floor }
    }

    /// A handback has ended, and its entries are dropped.
    pub(crate) fn on_handed_back(&mut self, result: HandedBack) {
        (self.handed_back, self.barrier) = (result, None);
    }

    /// Counts the last reset and handback as complete if `is_synced` says that the disk has all changes up to a
    /// barrier. It sets the barrier's ticket at its first call.
    pub(crate) fn sync_drops(&mut self, now: Mono, is_synced: impl FnOnce(&mut Option<u64>) -> bool) {
        if self.has_unsynced_drops() {
            self.drain_at = now + DRAIN_EVERY;
            if is_synced(&mut self.barrier) {
                self.synced = (self.resets, self.handed_back);
            }
        }
    }

    fn has_unsynced_drops(&self) -> bool {
        self.synced != (self.resets, self.handed_back)
    }

    /// This node served a request for the layout of `epoch`.
    pub(crate) fn on_served(&mut self, epoch: u64) {
        self.floor = self.floor.max(epoch);
    }

    /// How many partitions of the newest layout are not Ready here.
    pub(crate) fn missing(&self) -> usize {
        self.wanted.len()
    }

    /// Whether this shard has lacked a partition of the newest layout.
    pub(crate) fn has_wanted(&self) -> bool {
        self.pair.is_some_and(|(newest, _)| self.wanted_for == Some(newest))
    }

    /// Applies a new view, which `readiness` must know already. `mine` are the partitions of this shard.
    pub(crate) fn on_view(
        &mut self,
        now: Mono,
        stamp: Hlc,
        view: &View,
        mine: impl Iterator<Item = PartitionId>,
        readiness: &Readiness,
    ) -> Cleanup {
        let (Some(newest), Some(oldest), Some(read)) = (view.newest(), view.oldest(), view.ring.as_ref()) else {
            return Cleanup::default();
        };
        let pair = (newest.name(), read.name());
        if self.pair != Some(pair) {
            if self.pair.is_none_or(|(before, _)| before != pair.0) {
                self.began = stamp;
                // The sources were asked for the trees that another layout assigns here.
                self.wanted.clear();
            }
            (self.pair, self.since, self.drained, self.drain_at) = (Some(pair), now, false, now);
        }
        self.next_at = view.moving.then_some(now);
        self.quorums = view.namespaces.iter().map(|(_, namespace)| (namespace.n, namespace.w)).collect();
        let was_reset = view.resets > self.resets;
        (self.resets, self.is_withdrawn) = (view.resets, view.absence.is_withdrawn);
        if was_reset {
            self.barrier = None;
            self.began = stamp;
            // The reset dropped the received data, and the parts in flight omit the data that was here before.
            self.unsure.clear();
            self.wanted.clear();
            self.filled.clear();
        }
        let alone = self.alone(view);
        let mut cleanup = Cleanup { dropped: Vec::new(), was_reset };
        let unassigned = |partition| match alone {
            _ if was_reset => Some((partition, ALL_COPIES)),
            Some(ring) => unassigned(ring, partition, view.me),
            None => None,
        };
        self.owned = 0;
        let Some(me) = newest.index_of(view.me) else {
            // This node is in no active layout, so all its data belongs to others.
            cleanup.dropped = mine.filter_map(unassigned).collect();
            self.wanted.clear();
            self.unsure.clear();
            return cleanup;
        };
        for partition in mine {
            let owns = |ring: &Ring| ring.owners(partition).contains(&me);
            let (is, was) = (owns(newest), owns(oldest));
            self.owned += u32::from(is);
            if !is && !was {
                self.unsure.remove(&partition);
            }
            if !is {
                self.wanted.remove(&partition);
            }
            cleanup.dropped.extend(unassigned(partition));
            if is && view.other_layout.is_some() {
                self.want(view, partition, readiness);
            }
        }
        if view.other_layout.is_none() {
            self.wanted.clear();
            self.filled.clear();
        }
        cleanup
    }

    /// The layout by which this shard must now drop unassigned data, if any. It is the only active layout, or was
    /// before this view. Each layout is returned once.
    fn alone<'a>(&mut self, view: &'a View) -> Option<&'a Ring> {
        let (oldest, newest) = (view.oldest()?, view.newest()?);
        let known = self.known.replace((oldest.name(), newest.name()));
        if view.absence.keeps_unowned {
            return None;
        }
        let read = view.ring.as_ref().filter(|_| view.complete);
        // A transition ended between the last view and this one. It led to the layout that was the newest, or to an
        // earlier one that this node had reached before it resolved a conflict. The age of data on a disk is unknown,
        // unless an earlier process had all of the newest layout.
        let came_to = |last| last == oldest.name() || view.settled == Some(oldest.name());
        let missed = match known {
            Some((before, last)) => before.epoch < oldest.name().epoch && came_to(last),
            None => view.held != Some(newest.name()),
        };
        let oldest = (missed && view.other_layout.is_some()).then_some(oldest);
        let alone = read.or(oldest).filter(|ring| self.cleaned != Some(ring.name()))?;
        self.cleaned = Some(alone.name());
        Some(alone)
    }

    /// Decides whether `partition`, which the newest layout assigns here, needs a transfer.
    fn want(&mut self, view: &View, partition: PartitionId, readiness: &Readiness) {
        let lacks = self.lacks(view, partition, readiness);
        if !lacks {
            self.unsure.remove(&partition);
        }
        if lacks && self.unsure.get(&partition).copied() != view.newest().map(|ring| ring.name()) {
            let intact = !self.quorums.iter().any(|(copies, _)| readiness.is_syncing((*copies, partition)));
            self.wanted_for = view.newest().map(|ring| ring.name());
            let transfer = self.wanted.entry(partition);
            let since = self.asks + 1;
            transfer.or_insert_with(|| Transfer { intact, since, ..Transfer::default() }).intact &= intact;
        } else {
            self.wanted.remove(&partition);
        }
    }

    /// Returns whether `partition` has come from all available former owners, whether enough of them were Ready, and
    /// which members to ask next.
    fn coverage(&self, view: &View, partition: PartitionId, transfer: &Transfer) -> (bool, bool, Vec<u16>) {
        let (Some(newest), Some(oldest)) = (view.newest(), view.oldest()) else { return (false, false, Vec::new()) };
        let Some(me) = newest.index_of(view.me) else { return (false, false, Vec::new()) };
        let (mut enough, mut sure, mut next) = (true, true, Vec::new());
        for (copies, write) in &self.quorums {
            let prefix = |ring: &'_ Ring| -> Vec<u16> {
                ring.owners(partition).iter().copied().take(usize::from(*copies)).collect()
            };
            let owners = prefix(oldest);
            // Partitions that it owned and lost count too: others trust a Ready copy for every namespace.
            if !prefix(newest).contains(&me) && !owners.contains(&me) {
                continue;
            }
            // W counts as at most a majority, because a request may ask for fewer votes. An intact local copy is one of
            // the N.
            let lost = usize::from(!transfer.intact);
            let acks = owners.len().min(usize::from(*write)).min(owners.len() / 2 + 1);
            // With one vote all former owners are needed. A replaced one never answers, and the namespace did not
            // promise that a write survives its node: the remaining owners are enough.
            let is_awaited = |owner: &u16| acks > 1 || !view.replaced.contains(&oldest.node(*owner));
            let owners: Vec<u16> = owners.into_iter().filter(is_awaited).collect();
            let need = (owners.len() + lost).saturating_sub(acks);
            let others: Vec<u16> = owners.into_iter().filter(|owner| *owner != me).collect();
            let done = |owner: &u16| transfer.done.get(&oldest.node(*owner)).copied();
            let ready = others.iter().filter(|owner| done(owner) == Some(true)).count();
            let left: Vec<u16> = others.into_iter().filter(|owner| done(owner).is_none()).collect();
            let given_up = left.iter().all(|owner| view.absence.abandoned.contains(&oldest.node(*owner)));
            // An operator accepted the loss of abandoned data.
            sure &= ready >= need || (given_up && !left.is_empty());
            if ready < need && !given_up {
                enough = false;
                next.extend(left);
            }
        }
        (enough, sure, next)
    }

    /// The parts to request now. `reachable` says which members can be asked.
    pub(crate) fn due(&mut self, now: Mono, view: &View, reachable: impl Fn(u16) -> bool) -> Vec<PartRequest> {
        let mut asks = Vec::new();
        self.next_at = None;
        if !view.moving || self.wanted.is_empty() {
            return asks;
        }
        let Some(ring) = view.newest() else { return asks };
        let mut wake = now + PART_TIMEOUT;
        let mut under_way = 0;
        for transfer in self.wanted.values_mut() {
            if transfer.asked.is_some_and(|at| now.since(at) >= PART_TIMEOUT) {
                self.pacer.on_timeout();
                transfer.fail(now);
            }
            under_way += usize::from(transfer.asked.is_some());
        }
        let partitions: Vec<PartitionId> = self.wanted.keys().copied().collect();
        for partition in partitions {
            let transfer = &self.wanted[&partition];
            if transfer.asked.is_some() {
                continue;
            }
            if transfer.not_before > now {
                wake = wake.min(transfer.not_before);
                continue;
            }
            if !self.pacer.has_room(under_way) {
                break;
            }
            if self.pacer.free_at() > now {
                wake = wake.min(self.pacer.free_at());
                break;
            }
            let (_, _, next) = self.coverage(view, partition, transfer);
            let going_on = transfer.source.and_then(|node| ring.index_of(node)).filter(|member| next.contains(member));
            let failed = |member: &u16| transfer.failed == Some(ring.node(*member));
            let (fresh, tried): (Vec<u16>, Vec<u16>) = next.iter().copied().partition(|member| !failed(member));
            let going_on = going_on.filter(|member| !failed(member));
            let chosen = going_on.into_iter().chain(fresh).chain(tried).find(|member| reachable(*member));
            let has_unready = transfer.done.values().any(|is_ready| !is_ready);
            let Some(transfer) = self.wanted.get_mut(&partition) else { continue };
            match chosen {
                Some(member) => {
                    let node = ring.node(member);
                    if transfer.source != Some(node) {
                        (transfer.source, transfer.source_ready) = (Some(node), true);
                        transfer.begin();
                    }
                    (transfer.asked, transfer.failed) = (Some(now), None);
                    self.asks += 1;
                    transfer.ask = self.asks;
                    under_way += 1;
                    self.pacer.on_request(now);
                    asks.push(PartRequest { partition, member, after: transfer.after, number: transfer.ask });
                }
                None if next.is_empty() || has_unready && !next.iter().any(|it| owners::is_up(view, *it)) => {
                    // All live sources were asked, and too few were Ready. Ask the others again later.
                    transfer.done.retain(|_, ready| *ready);
                    transfer.not_before = now + START_OVER_AFTER;
                    wake = wake.min(transfer.not_before);
                }
                None => {
                    transfer.not_before = now + RETRY_AFTER;
                    wake = wake.min(transfer.not_before);
                }
            }
        }
        self.next_at = Some(wake);
        asks
    }

    /// The transfer that a part belongs to, if it was asked for.
    pub(crate) fn expected(
        &mut self,
        from: NodeId,
        partition: PartitionId,
        after: Option<u64>,
        ask: u64,
    ) -> Option<&mut Transfer> {
        self.wanted.get_mut(&partition).filter(|transfer| transfer.awaits(from, after, ask))
    }

    /// The tombstone watermark of the source that `partition` comes from. An entry that this source lacks and that is
    /// at or below the watermark must not come from another source.
    #[inline]
    pub(crate) fn tombstone_watermark(&self, partition: PartitionId, namespace: NamespaceId) -> Version {
        let transfer = if self.wanted.is_empty() { None } else { self.wanted.get(&partition) };
        transfer.and_then(|transfer| transfer.tombstone_watermarks.get(&namespace)).copied().unwrap_or(Version::ZERO)
    }

    /// Versions above this were written after this node became an owner, so they reached it directly.
    pub(crate) fn began(&self) -> Hlc {
        self.began
    }

    /// A part was applied.
    pub(crate) fn on_part(
        &mut self,
        now: Mono,
        partition: PartitionId,
        state: ReplicaState,
        progress: PartProgress,
        bytes: u64,
    ) {
        let Some(transfer) = self.wanted.get_mut(&partition) else { return };
        self.pacer.on_part(bytes, now.since(transfer.asked.unwrap_or(now)));
        (transfer.asked, transfer.failures) = (None, 0);
        transfer.source_ready &= state == ReplicaState::Ready;
        match progress {
            PartProgress::Again => {}
            PartProgress::UpTo(last) => transfer.after = Some(last),
            PartProgress::All => {
                if let Some(source) = transfer.source.take() {
                    transfer.done.insert(source, transfer.source_ready);
                }
                transfer.begin();
            }
        }
    }

    /// The source rejected a request, or its part could not be applied.
    pub(crate) fn on_refused(&mut self, now: Mono, from: NodeId, partition: PartitionId, ask: u64) {
        if let Some(transfer) = self.wanted.get_mut(&partition).filter(|it| it.is_from(from, ask)) {
            transfer.fail(now);
        }
    }

    /// A part waits for the elements of large collections. That is no failure of its source.
    pub(crate) fn on_postponed(&mut self, now: Mono, from: NodeId, partition: PartitionId, ask: u64) {
        if let Some(transfer) = self.wanted.get_mut(&partition).filter(|it| it.is_from(from, ask)) {
            transfer.postpone(now);
        }
    }

    /// A part did not fit into memory, so all requests pause.
    pub(crate) fn on_full(&mut self, now: Mono) {
        self.pacer.pause_until(now + FULL_PAUSE);
    }

    /// Fails all requests in flight to `node`, so that they go to other sources.
    pub(crate) fn on_lost(&mut self, now: Mono, node: NodeId) {
        for transfer in self.wanted.values_mut().filter(|it| it.source == Some(node) && it.asked.is_some()) {
            transfer.fail(now);
        }
    }

    /// Partitions, or the one named, that have come from all former owners that could be asked, with the watermarks of
    /// those owners; `true`: enough of them were Ready.
    pub(crate) fn take_complete(
        &mut self,
        view: &View,
        only: Option<PartitionId>,
    ) -> Vec<(PartitionId, Transfer, bool)> {
        if !view.moving {
            return Vec::new();
        }
        let is_it = |partition: PartitionId| only.is_none_or(|only| only == partition);
        let Some(newest) = view.newest().map(|ring| ring.name()) else { return Vec::new() };
        let complete: Vec<(PartitionId, bool)> = self
            .wanted
            .iter()
            .filter(|(partition, transfer)| is_it(**partition) && transfer.asked.is_none())
            .filter_map(|(partition, transfer)| {
                let (enough, sure, _) = self.coverage(view, *partition, transfer);
                enough.then_some((*partition, sure))
            })
            .collect();
        for (partition, sure) in &complete {
            if self.quorums.iter().any(|(copies, _)| owners::is_thinned(view, (*copies, *partition))) {
                self.filled.insert(*partition, newest);
            }
            if *sure {
                self.unsure.remove(partition);
            } else {
                self.unsure.insert(*partition, newest);
            }
        }
        let taken = complete.into_iter();
        taken.filter_map(|(partition, sure)| Some((partition, self.wanted.remove(&partition)?, sure))).collect()
    }

    /// The numbers of copies that namespaces have.
    pub(crate) fn copies(&self) -> BTreeSet<u8> {
        self.quorums.iter().map(|(copies, _)| *copies).collect()
    }

    /// When the next step is due.
    pub(crate) fn poll_timeout(&self) -> Option<Mono> {
        let drains = (self.pair.is_some() && (!self.drained || self.has_unsynced_drops())).then_some(self.drain_at);
        self.next_at.into_iter().chain(drains).min()
    }

    /// While requests of earlier layouts may be in flight, returns the time at which the layouts changed.
    pub(crate) fn draining(&mut self, now: Mono) -> Option<Mono> {
        if self.pair.is_none() || self.drained {
            return None;
        }
        self.drain_at = now + DRAIN_EVERY;
        Some(self.since)
    }

    /// No request of an earlier layout is in flight any more.
    pub(crate) fn on_drained(&mut self) {
        self.drained = true;
    }

    /// The report for the control plane, if it has changed. Received data counts as missing until it is `synced` to
    /// disk.
    pub(crate) fn report(&mut self, shard: u16, moved_bytes: u64, synced: bool) -> Option<ShardReport> {
        let (newest, read) = self.pair?;
        let missing = u32::try_from(self.wanted.len()).expect("at most PARTITIONS_MAX") + u32::from(!synced);
        let (drained, partitions, (resets, handed_back)) = (self.drained, self.owned, self.synced);
        let report =
            ShardReport { shard, newest, read, resets, handed_back, drained, missing, partitions, moved_bytes };
        let is_news = self.reported.is_none_or(|last| ShardReport { moved_bytes, ..last } != report);
        is_news.then(|| {
            self.reported = Some(report);
            report
        })
    }
}

#[cfg(test)]
mod tests;
