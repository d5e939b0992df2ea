//! Holds the region links of a shard, and lends them the shard as their `Host` (region_links/README.md).
//!
//! A shard of a mesh without regions has no `Links`, and pays one check for each input.

use crate::config::ShardConfig;
use crate::context::Context;
use crate::context::ledger::Account;
use crate::coordinator::Coordinator;
use crate::id::{ActorId, KeyHash, NamespaceId, NodeId, PartitionId};
use crate::limits::WRITE_TIMEOUT;
use crate::namespace::retirement::{Stage, Step};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::pull;
use crate::region::{Cause, RegionCommand, RegionId, RegionStatus};
use crate::region_links::{Held, Host, Links, LocalMarks, StepProgress};
use crate::replica::{NamespaceRules, Replica};
use crate::storage::{NamespaceSlot, Watermarks};
use crate::tier::loads::Staged;
use crate::time::{Mono, Now, Wall};
use crate::value::{Body, Entry, Hlc, Version};
use crate::view::View;
use crate::wire::peer::{Header, KeyRef, PeerMessage, ReplicaState, ReplicationKind, framed};
use bytes::BytesMut;
use std::sync::Arc;

/// The backlogs take at most 1/`BACKLOG_SHARE` of the memory.
const BACKLOG_SHARE: u64 = 10;

/// The links to other regions, once a view names any.
pub(super) struct Regions {
    links: Option<Box<Links>>,
    backlog_max: u64,
}

impl Regions {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self { links: None, backlog_max: config.memory / BACKLOG_SHARE }
    }

    pub(super) fn set_backlog_max(&mut self, bytes: u64) {
        self.backlog_max = bytes;
    }

    #[inline]
    pub(super) fn exist(&self) -> bool {
        self.links.is_some()
    }

    /// Creates the links, if the view is the first with regions.
    pub(super) fn start_if_named(&mut self, cx: &Context) {
        if self.links.is_none() && !cx.view.regions.is_empty() {
            self.links = Some(Box::new(Links::new(cx.config.actor.0, self.backlog_max)));
        }
    }

    /// Tells the replica the namespaces whose changes it must export.
    pub(super) fn mark_linked(&self, replica: &mut Replica) {
        if let Some(links) = &self.links {
            replica.set_linked(|namespace| links.is_linked(namespace), |namespace| links.has_merge_rules(namespace));
        }
    }

    /// Marks the namespaces with a lagging link in the replica.
    pub(super) fn mark_lagging(&self, replica: &mut Replica, now: Mono) {
        if let Some(links) = &self.links {
            replica.set_lagging(|namespace| links.lags(now, namespace));
        }
    }

    pub(super) fn status(&self, cx: &Context, now: Now) -> Vec<RegionStatus> {
        self.links.as_ref().map_or_else(Vec::new, |links| links.status(&cx.view, now.mono, cx.replica.wall(now)))
    }

    /// When the links have work.
    pub(super) fn next_due(&self, view: &View) -> Option<Mono> {
        self.links.as_ref().filter(|_| view.ring.is_some()).map(|links| links.next_due(view))
    }

    /// Whether this shard still lacks the backlog of other owners. They must not stop or drop it until then.
    pub(super) fn is_fetching(&self) -> bool {
        self.links.as_ref().is_some_and(|links| links.is_fetching())
    }

    /// See `anti_entropy::HeldByRegions`.
    pub(super) fn holds_tombstone(&self, now: Mono) -> impl Fn(NamespaceId, KeyHash, bool) -> bool {
        move |namespace, hash, is_early| {
            self.links.as_ref().is_some_and(|links| links.holds_tombstone(now, namespace, hash, is_early))
        }
    }

    /// See `Shard::with_links`.
    pub(super) fn work(
        &mut self,
        cx: &mut Context,
        coordinator: &Coordinator,
        out: &mut dyn ShardOutbox,
        work: impl FnOnce(&mut Links, &mut dyn Host),
    ) {
        if let Some(links) = self.links.as_mut().filter(|_| cx.view.ring.is_some()) {
            work(links, &mut ShardHost { cx, coordinator, out });
            cx.ledger.post(Account::Regions, links.bytes());
        }
    }
}

/// Why a peer's message changes entries, if it does.
pub(super) fn cause_of(cx: &Context, message: &PeerMessage<'_>) -> Cause {
    match *message {
        PeerMessage::Replicate { kind: ReplicationKind::Import { region, is_lone, .. }, entry, .. } => {
            Cause::Import { region, version: entry.version, hold_until: entry.hold_until, is_lone }
        }
        PeerMessage::Replicate { kind: ReplicationKind::Repair { .. }, key, .. }
            if cx.state_for(&key) == ReplicaState::Syncing =>
        {
            Cause::Bulk
        }
        PeerMessage::StreamChunk { .. } => Cause::Transfer,
        PeerMessage::Replicate {
            kind: ReplicationKind::Repair { .. } | ReplicationKind::Hint | ReplicationKind::Handback,
            ..
        }
        | PeerMessage::Exchange { .. }
        | PeerMessage::Pulled { .. } => Cause::Repair,
        _ => Cause::Write,
    }
}

/// The shard, as the links see it.
struct ShardHost<'a> {
    cx: &'a mut Context,
    coordinator: &'a Coordinator,
    out: &'a mut dyn ShardOutbox,
}

impl ShardHost<'_> {
    /// The slot of a namespace, if this shard is an owner of the hash.
    fn owned_slot(&self, namespace: NamespaceId, hash: KeyHash) -> Option<NamespaceSlot> {
        self.is_synced(namespace, hash.partition(self.cx.config.partitions))?;
        self.rules(namespace).map(|rules| rules.slot)
    }
}

impl Host for ShardHost<'_> {
    fn now(&self) -> Mono {
        self.cx.now.mono
    }

    fn wall(&self) -> Wall {
        self.cx.wall()
    }

    fn stamp(&mut self) -> Hlc {
        self.cx.replica.stamp(self.cx.now, Hlc::default()).hlc
    }

    fn config(&self) -> &ShardConfig {
        &self.cx.config
    }

    fn view(&self) -> &Arc<View> {
        &self.cx.view
    }

    fn rules(&self, namespace: NamespaceId) -> Option<NamespaceRules> {
        self.cx.replica.live_rules(namespace).copied()
    }

    fn hash(&self, namespace: NamespaceId, key: &[u8]) -> KeyHash {
        self.cx.hasher.hash(namespace, key)
    }

    fn is_synced(&self, namespace: NamespaceId, partition: PartitionId) -> Option<bool> {
        let config = &self.cx.config;
        if partition.0 % config.shards.max(1) != config.shard.0 {
            return None;
        }
        match self.cx.state_in(namespace, partition) {
            ReplicaState::Ready | ReplicaState::SloppyOnly => Some(self.cx.loss_in(namespace, partition).is_none()),
            ReplicaState::Syncing => Some(false),
            ReplicaState::Fallback => None,
        }
    }

    fn is_flushed(&self, namespace: NamespaceId, version: Version) -> bool {
        self.cx.replica.is_void(namespace, version)
    }

    fn has_completed(&mut self, namespace: NamespaceId, progress: &mut StepProgress) -> bool {
        let (cx, Step { mark, stage, .. }) = (&mut *self.cx, progress.step);
        let Some(slot) = cx.replica.slot(namespace) else { return false };
        // A range transfer keeps the watermarks of its source, and the flush timestamp is one. A hint may have flushed
        // elements, or a flush mark.
        let is_busy = cx.view.other_layout.is_some()
            || self.coordinator.has_request_since(progress.since)
            || cx.intents.iter().any(|(_, intent)| intent.placed <= progress.since)
            || cx.pulls.any_flushed(namespace, mark)
            || cx.hints.oldest(|hinted| hinted == namespace).is_some();
        if is_busy || !cx.replica.finish_sweep(slot) {
            return false;
        }
        let (replica, mut disk) = cx.with_disk(self.out);
        stage == Stage::Lower || replica.is_flush_synced(namespace, mark, &mut progress.barrier, &mut disk)
    }

    fn without_retired_marks(&self, namespace: NamespaceId, value: &[u8]) -> Option<Vec<u8>> {
        self.cx.replica.without_retired_marks(self.cx.replica.slot(namespace)?, value)
    }

    fn has_forgotten(&self, namespace: NamespaceId) -> bool {
        let Some(rules) = self.rules(namespace).filter(|rules| rules.evicts()) else { return false };
        let (replica, config) = (&self.cx.replica, &self.cx.config);
        let mut partitions = (config.shard.0..config.partitions).step_by(usize::from(config.shards.max(1)));
        replica.evictions_of(namespace) > 0
            || replica.counted(crate::stats::ShardStats::default()).ghosts > 0
            || partitions
                .any(|partition| replica.watermarks(rules.slot, PartitionId(partition)) != Watermarks::default())
    }

    fn has_lone_write(&self, hash: KeyHash) -> bool {
        self.coordinator.has_lone_write(self.cx, hash)
    }

    fn held(&mut self, key: &KeyRef<'_>, needs_value: bool) -> Held<'_> {
        let Some(slot) = self.owned_slot(key.namespace, key.hash) else { return Held::Nothing };
        let replica = &mut self.cx.replica;
        if let Some((_, stub)) = replica.stub(slot, key).filter(|_| needs_value) {
            match replica.stage(self.cx.now.mono, slot, key, &stub) {
                Staged::Ready => {}
                Staged::Lost if replica.stub(slot, key).is_none() => return Held::Nothing,
                Staged::Loading | Staged::Busy | Staged::Lost => return Held::Loading,
            }
        }
        let replica = &self.cx.replica;
        match replica.stub(slot, key) {
            Some((entry, stub)) if needs_value => replica
                .staged(&stub)
                .map_or(Held::Loading, |value| Held::Entry(Entry { body: Body::Value(value), ..entry })),
            Some((entry, _)) => Held::Entry(entry),
            // A lasting ghost crosses as its tombstone, because the other region may hold the value that it replaced.
            None => replica.record(slot, key).map_or(Held::Nothing, Held::Entry),
        }
    }

    fn release(&mut self, key: &KeyRef<'_>) {
        let replica = &mut self.cx.replica;
        if let Some((_, stub)) = replica.slot(key.namespace).and_then(|slot| replica.stub(slot, key)) {
            replica.unstage(&stub);
        }
    }

    fn scan<'a>(
        &'a self,
        namespace: NamespaceId,
        from: KeyHash,
        records: usize,
        visit: &mut dyn FnMut(KeyHash, &'a [u8], Entry<'a>),
    ) -> KeyHash {
        let (slot, until) = (self.cx.replica.slot(namespace), self.cx.replica.hash_after(from, records));
        self.cx.replica.scan_range(from..=until, |held| {
            if Some(held.slot) == slot {
                visit(held.hash, held.key, held.entry);
            }
        });
        until
    }

    fn purge(&mut self, namespace: NamespaceId, hash: KeyHash, version: Version) {
        let Some(slot) = self.owned_slot(namespace, hash) else { return };
        // A ghost of the same version would let another owner repair the entry.
        let version = Version { actor: ActorId(version.actor.0.saturating_add(1)), ..version };
        // Under volatile eviction a ghost must end. An entry without an expiry stays, as its delete would have.
        let is_volatile = self.rules(namespace).is_some_and(|rules| rules.evicts_volatile);
        let held = self.cx.replica.scan_hash(hash).find(|held| is_volatile && held.slot == slot);
        let expires_at = held.and_then(|held| held.entry.expires_at);
        let above = Entry { version, expires_at, hold_until: None, body: Body::Value(&[]) };
        self.cx.replica.evict_on_arrival(slot, hash, &above);
    }

    fn answer_pull(&mut self, region: RegionId, marks: LocalMarks, pull: &PeerMessage<'_>) -> Option<BytesMut> {
        let PeerMessage::Pull { id, key: theirs, round, question, header: _ } = *pull else { return None };
        let key = KeyRef { hash: self.hash(theirs.namespace, theirs.key), ..theirs };
        self.owned_slot(key.namespace, key.hash)?;
        let (header, asker, mut frame) = (self.header(), NodeId(region.0.into()), None);
        pull::on_pull(self.cx, asker, id, &header, &key, (round, question), |pulled| {
            if let PeerMessage::Pulled { id, hlc, round, found, answer, hash: _ } = *pulled {
                let unmarked = marks.removed_from(found.value());
                let found = found.with_value(unmarked.as_deref());
                frame = Some(framed(&PeerMessage::Pulled { id, hlc, hash: theirs.hash, round, found, answer }));
            }
        });
        frame
    }

    fn make_room(&mut self, bytes: u64) -> bool {
        let fits = self.cx.make_room_for(bytes);
        self.cx.ledger.add(Account::Regions, if fits { bytes } else { 0 });
        fits
    }

    fn header(&mut self) -> Header {
        self.cx.header(self.cx.now.mono + WRITE_TIMEOUT)
    }

    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.out.send(to, message);
    }

    fn command(&mut self, command: &RegionCommand<'_>) {
        self.out.region(command);
    }
}

#[cfg(test)]
mod refill_tests;
#[cfg(test)]
mod tests;
