//! Connects the shard to its region links, and applies imports to the local copy (protocol.md, "Regions").
//!
//! A shard of a mesh without regions has no `Links`, and pays one check for each input.

use super::Shard;
use crate::anti_entropy::incomplete::Loss;
use crate::config::ShardConfig;
use crate::features::Feature;
use crate::id::{ActorId, KeyHash, NamespaceId, NodeId, PartitionId};
use crate::limits::{REPAIR_END_MARGIN, WRITE_TIMEOUT};
use crate::namespace::retirement::{Stage, Step};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::region::{RegionCommand, RegionId, RegionInput, RegionStatus};
use crate::region_links::{Cause, Held, Host, Links, LocalMarks, StepProgress, framed};
use crate::replica::NamespaceRules;
use crate::storage::{Lookup, NamespaceSlot, Watermarks};
use crate::tier::loads::Staged;
use crate::time::{Mono, Now, Wall};
use crate::value::join::{covers, wins};
use crate::value::{Body, Entry, Hlc, Kind, Version};
use crate::view::View;
use crate::wire::peer::{Header, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use crate::wire::region::{ImportForm, RegionFrame};
use bytes::BytesMut;
use std::sync::Arc;

/// The backlogs take at most 1/`BACKLOG_SHARE` of the memory.
pub(super) const BACKLOG_SHARE: u64 = 10;

/// The shard without its `Links`.
struct ShardHost<'a> {
    shard: &'a mut Shard,
    now: Now,
    out: &'a mut dyn ShardOutbox,
}

impl Shard {
    /// Sets the limit of the backlogs, before the first view. Tests and the simulator lower it.
    pub fn set_backlog_max(&mut self, bytes: u64) {
        self.backlog_max = bytes;
    }

    /// The state of this shard's link to each region.
    pub fn region_status(&self, now: Now) -> Vec<RegionStatus> {
        self.regions.as_ref().map_or_else(Vec::new, |links| links.status(&self.view, now.mono, self.replica.wall(now)))
    }

    #[inline]
    pub(crate) fn has_regions(&self) -> bool {
        self.regions.is_some()
    }

    /// When the links have work.
    pub(super) fn regions_due(&self) -> Option<Mono> {
        self.regions.as_ref().filter(|_| self.view.ring.is_some()).map(|links| links.next_due(&self.view))
    }

    /// Calls `work` with the links, if there are any and this shard has a layout.
    pub(super) fn with_links(
        &mut self,
        now: Now,
        out: &mut dyn ShardOutbox,
        work: impl FnOnce(&mut Links, &mut dyn Host),
    ) {
        let Some(mut links) = self.regions.take_if(|_| self.view.ring.is_some()) else { return };
        let was_fetching = links.is_fetching();
        work(&mut links, &mut ShardHost { shard: self, now, out });
        self.region_bytes = links.bytes();
        let has_fetched = was_fetching && !links.is_fetching();
        self.regions = Some(links);
        if has_fetched {
            self.work_on_ownership(now, None, out);
        }
    }

    /// Whether this shard still lacks the backlog of other owners. They must not stop or drop it until then.
    pub(crate) fn is_fetching_backlog(&self) -> bool {
        self.regions.as_ref().is_some_and(|links| links.is_fetching())
    }

    /// Whether another region may still send a value that this tombstone covers.
    pub(crate) fn region_holds_tombstone(&self, now: Mono, namespace: NamespaceId, hash: KeyHash) -> bool {
        self.regions.as_ref().is_some_and(|links| links.holds_tombstone(now, namespace, hash))
    }

    /// Follows the regions of the current view.
    pub(super) fn learn_regions(&mut self, now: Now, before: &View, out: &mut dyn ShardOutbox) {
        if self.regions.is_none() && !self.view.regions.is_empty() {
            self.regions = Some(Box::new(Links::new(self.config.actor.0, self.backlog_max)));
        }
        self.with_links(now, out, |links, host| links.on_view(host, before));
        if let Some(links) = &self.regions {
            self.replica.set_linked(|namespace| links.is_linked(namespace));
        }
    }

    pub(super) fn on_region_input(&mut self, now: Now, input: RegionInput<'_>, out: &mut dyn ShardOutbox) {
        if let RegionInput::Incoming { link, .. } = input
            && (self.regions.is_none() || self.view.ring.is_none())
        {
            return out.region(&RegionCommand::Answer { link, frame: &RegionFrame::Unready.encode() });
        }
        self.with_links(now, out, |links, host| links.on_input(host, input));
    }

    /// Adds the changed entries to the backlogs.
    #[inline]
    pub(crate) fn export(&mut self, now: Now, cause: Cause, out: &mut dyn ShardOutbox) {
        if self.replica.has_exports() {
            self.export_all(now, cause, out);
        }
    }

    fn export_all(&mut self, now: Now, cause: Cause, out: &mut dyn ShardOutbox) {
        for export in self.replica.take_exports() {
            let Some(namespace) = self.replica.namespace_in(export.slot) else { continue };
            self.with_links(now, out, |links, host| links.note(host, namespace, &export, cause));
        }
    }

    /// Why a peer's message changes entries, if it does.
    pub(super) fn cause_of(&self, message: &PeerMessage<'_>) -> Cause {
        match *message {
            PeerMessage::Replicate { kind: ReplicationKind::Import { region, is_lone, .. }, entry, .. } => {
                Cause::Import { region, version: entry.version, hold_until: entry.hold_until, is_lone }
            }
            PeerMessage::Replicate { kind: ReplicationKind::Repair { .. }, key, .. }
                if self.state_for(&key) == ReplicaState::Syncing =>
            {
                Cause::Bulk
            }
            PeerMessage::StreamChunk { .. } => Cause::Transfer,
            PeerMessage::Replicate { kind: ReplicationKind::Repair { .. } | ReplicationKind::Hint, .. }
            | PeerMessage::Exchange { .. }
            | PeerMessage::Pulled { .. } => Cause::Repair,
            _ => Cause::Write,
        }
    }

    /// Applies an item of another region at an owner. `Applied` means that it has changed this copy.
    pub(super) fn apply_import(
        &mut self,
        now: Now,
        importer: NodeId,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        (form, entry): (ImportForm, &Entry<'_>),
        sent_at: Hlc,
    ) -> Replicated {
        let unchanged = Replicated::Superseded { version: entry.version, hold_until: None };
        if self.replica.is_void(key.namespace, entry.version) {
            return unchanged;
        }
        let (cold, stub) = self.replica.stub(slot, key).unzip();
        let held = self.replica.held(slot, key).or(cold);
        // The import would overwrite a stored record that did not fit into memory.
        if held.is_none() && self.loss_at(key.namespace, key.hash) == Some(Loss::Memory) {
            return Replicated::Refused(Refusal::OutOfMemory);
        }
        // A typed value may lack the mutations of an older version.
        let may_merge =
            stub.is_some_and(|stub| stub.is_typed) || held.is_some_and(|held| Kind::of_value(held.value()).is_some());
        let known = held.map(|held| (held.version, held.hold_until));
        let watermark = self.ownership.tombstone_watermark(key.hash.partition(self.config.partitions), key.namespace);
        let ghost = match self.replica.peek(slot, key.hash, key.key) {
            Lookup::Ghost(version) => Some(version),
            Lookup::Found(_) | Lookup::Cold(_) | Lookup::Absent => None,
        };
        let is_forgotten = ghost.is_some_and(|ghost| wins(ghost, entry.version))
            || self.replica.may_have_forgotten(slot, key, entry.version, watermark).is_some();
        let is_covered = known.is_some_and(|(version, _)| covers(version, entry.version));
        let end = entry.expires_at.map(|at| at.max(entry.hold_until.unwrap_or_default()));
        let knows_causes = self.view.members.iter().any(|it| it.node == importer && it.knows(Feature::RetiredFlushes));
        // A ghost shows that a newer write has replaced the entry. A watermark may be the version of another key.
        let is_below_watermark = is_forgotten
            && ghost.is_none_or(|ghost| wins(entry.version, ghost))
            && form != ImportForm::Invalidation
            && entry.is_live(self.replica.wall(now));
        match form {
            _ if is_below_watermark && knows_causes => Replicated::Refused(Refusal::BelowWatermark),
            // This copy would drop the entry before the other region confirms its echo, and that region would do the
            // same. So they would exchange it forever. It replaces nothing here.
            _ if known.is_none() && end.is_some_and(|end| end < self.replica.wall(now) - REPAIR_END_MARGIN) => {
                unchanged
            }
            ImportForm::Offer => match known {
                Some((version, hold_until)) if version == entry.version && hold_until >= entry.hold_until => unchanged,
                Some((version, _)) if wins(version, entry.version) && !may_merge => unchanged,
                None if ghost == Some(entry.version) && is_forgotten => unchanged,
                None if is_forgotten => Replicated::Refused(Refusal::Outlived),
                _ => Replicated::Refused(Refusal::NoBase),
            },
            ImportForm::Invalidation if is_covered || is_forgotten || ghost == Some(entry.version) => unchanged,
            ImportForm::Invalidation if self.replica.rules(key.namespace).is_some_and(|rules| rules.evictable) => {
                let is_evicted = self.replica.invalidate(slot, key, entry);
                if is_evicted { Replicated::Applied } else { Replicated::Refused(Refusal::Overloaded) }
            }
            // The other region evicts, and this one does not. A tombstone would clear the elements of a typed value
            // everywhere, so only a string is deleted.
            ImportForm::Invalidation if may_merge && knows_causes => Replicated::Refused(Refusal::NotEvictable),
            ImportForm::Invalidation if known.is_none() || may_merge => unchanged,
            ImportForm::Invalidation => {
                let version = Version { actor: ActorId(entry.version.actor.0.saturating_sub(1)), ..entry.version };
                self.apply(
                    now,
                    slot,
                    key,
                    &Entry { version, expires_at: None, hold_until: None, body: Body::Tombstone },
                )
            }
            // The expiry of an older copy must not clear a typed value that has been given a later one.
            _ if entry.body == Body::Tombstone && entry.expires_at.is_some() && is_covered && may_merge => unchanged,
            ImportForm::Entry | ImportForm::PullingEntry => match self.apply_sent(now, slot, key, entry, Some(sent_at))
            {
                Replicated::Applied if !self.replica.has_exports() => unchanged,
                Replicated::Superseded { .. } if self.replica.has_exports() => Replicated::Applied,
                outcome => outcome,
            },
        }
    }
}

impl ShardHost<'_> {
    /// The slot of a namespace, if this shard is an owner of the hash.
    fn owned_slot(&self, namespace: NamespaceId, hash: KeyHash) -> Option<NamespaceSlot> {
        self.is_synced(namespace, hash.partition(self.shard.config.partitions))?;
        self.rules(namespace).map(|rules| rules.slot)
    }
}

impl Host for ShardHost<'_> {
    fn now(&self) -> Mono {
        self.now.mono
    }

    fn wall(&self) -> Wall {
        self.shard.replica.wall(self.now)
    }

    fn stamp(&mut self) -> Hlc {
        self.shard.replica.stamp(self.now, Hlc::default()).hlc
    }

    fn config(&self) -> &ShardConfig {
        &self.shard.config
    }

    fn view(&self) -> &Arc<View> {
        &self.shard.view
    }

    fn rules(&self, namespace: NamespaceId) -> Option<NamespaceRules> {
        self.shard.replica.live_rules(namespace).copied()
    }

    fn hash(&self, namespace: NamespaceId, key: &[u8]) -> KeyHash {
        self.shard.hasher.hash(namespace, key)
    }

    fn is_synced(&self, namespace: NamespaceId, partition: PartitionId) -> Option<bool> {
        let config = &self.shard.config;
        if partition.0 % config.shards.max(1) != config.shard.0 {
            return None;
        }
        match self.shard.state_in(namespace, partition) {
            ReplicaState::Ready | ReplicaState::SloppyOnly => Some(self.shard.loss_in(namespace, partition).is_none()),
            ReplicaState::Syncing => Some(false),
            ReplicaState::Fallback => None,
        }
    }

    fn is_flushed(&self, namespace: NamespaceId, version: Version) -> bool {
        self.shard.replica.is_void(namespace, version)
    }

    fn has_completed(&mut self, namespace: NamespaceId, progress: &mut StepProgress) -> bool {
        let (shard, Step { mark, stage, .. }) = (&mut *self.shard, progress.step);
        let Some(slot) = shard.replica.slot(namespace) else { return false };
        // A range transfer keeps the watermarks of its source, and the flush timestamp is one. A hint may have flushed
        // elements, or a flush mark.
        let is_busy = shard.view.other_layout.is_some()
            || shard.in_flight.any_since_before(progress.since)
            || shard.batch_log.any_since_before(progress.since)
            || shard.pulls.any_flushed(namespace, mark)
            || shard.hints.store().oldest(|hinted| hinted == namespace).is_some();
        if is_busy || !shard.replica.finish_sweep(slot) {
            return false;
        }
        let (replica, mut disk) = shard.with_disk(self.out);
        stage == Stage::Lower || replica.is_flush_synced(namespace, mark, &mut progress.barrier, &mut disk)
    }

    fn without_retired_marks(&self, namespace: NamespaceId, value: &[u8]) -> Option<Vec<u8>> {
        self.shard.replica.without_retired_marks(self.shard.replica.slot(namespace)?, value)
    }

    fn has_forgotten(&self, namespace: NamespaceId) -> bool {
        let Some(rules) = self.rules(namespace).filter(|rules| rules.evictable) else { return false };
        let (replica, config) = (&self.shard.replica, &self.shard.config);
        let mut partitions = (config.shard.0..config.partitions).step_by(usize::from(config.shards.max(1)));
        replica.evictions_of(namespace) > 0
            || replica.counted(crate::stats::ShardStats::default()).ghosts > 0
            || partitions
                .any(|partition| replica.watermarks(rules.slot, PartitionId(partition)) != Watermarks::default())
    }

    fn has_lone_write(&self, hash: KeyHash) -> bool {
        self.shard.in_flight.has_lone_write(hash, &self.shard.view)
    }

    fn held(&mut self, key: &KeyRef<'_>, needs_value: bool) -> Held<'_> {
        let Some(slot) = self.owned_slot(key.namespace, key.hash) else { return Held::Nothing };
        let replica = &mut self.shard.replica;
        if let Some((_, stub)) = replica.stub(slot, key).filter(|_| needs_value) {
            match replica.stage(self.now.mono, slot, key, &stub) {
                Staged::Ready => {}
                Staged::Lost if replica.stub(slot, key).is_none() => return Held::Nothing,
                Staged::Loading | Staged::Busy | Staged::Lost => return Held::Loading,
            }
        }
        let replica = &self.shard.replica;
        match replica.stub(slot, key) {
            Some((entry, stub)) if needs_value => replica
                .staged(&stub)
                .map_or(Held::Loading, |value| Held::Entry(Entry { body: Body::Value(value), ..entry })),
            Some((entry, _)) => Held::Entry(entry),
            None => replica.held(slot, key).map_or(Held::Nothing, Held::Entry),
        }
    }

    fn release(&mut self, key: &KeyRef<'_>) {
        let replica = &mut self.shard.replica;
        if let Some((_, stub)) = replica.slot(key.namespace).and_then(|slot| replica.stub(slot, key)) {
            replica.unstage(&stub);
        }
    }

    fn scan<'a>(
        &'a self,
        namespace: NamespaceId,
        partition: PartitionId,
        visit: &mut dyn FnMut(KeyHash, &'a [u8], Entry<'a>),
    ) {
        let slot = self.shard.replica.slot(namespace);
        self.shard.replica.scan(partition, |held| {
            if Some(held.slot) == slot {
                visit(held.hash, held.key, held.entry);
            }
        });
    }

    fn purge(&mut self, namespace: NamespaceId, hash: KeyHash, version: Version) {
        let Some(slot) = self.owned_slot(namespace, hash) else { return };
        // A ghost of the same version would let another owner repair the entry.
        let version = Version { actor: ActorId(version.actor.0.saturating_add(1)), ..version };
        let above = Entry { version, expires_at: None, hold_until: None, body: Body::Value(&[]) };
        self.shard.replica.evict_on_arrival(slot, hash, &above);
    }

    fn answer_pull(&mut self, region: RegionId, marks: LocalMarks, pull: &PeerMessage<'_>) -> Option<BytesMut> {
        let PeerMessage::Pull { id, key: theirs, round, question, header: _ } = *pull else { return None };
        let key = KeyRef { hash: self.hash(theirs.namespace, theirs.key), ..theirs };
        self.owned_slot(key.namespace, key.hash)?;
        let (header, asker, mut frame) = (self.header(), NodeId(region.0.into()), None);
        self.shard.on_pull(self.now, asker, id, &header, &key, (round, question), |pulled| {
            if let PeerMessage::Pulled { id, hlc, round, found, answer, hash: _ } = *pulled {
                let unmarked = marks.removed_from(found.value());
                let found = found.with_value(unmarked.as_deref());
                frame = Some(framed(&PeerMessage::Pulled { id, hlc, hash: theirs.hash, round, found, answer }));
            }
        });
        frame
    }

    fn make_room(&mut self, bytes: u64) -> bool {
        let fits = self.shard.make_room_for(bytes);
        self.shard.region_bytes += if fits { bytes } else { 0 };
        fits
    }

    fn header(&mut self) -> Header {
        let view = Arc::clone(&self.shard.view);
        self.shard.header(self.now, &view, self.now.mono + WRITE_TIMEOUT)
    }

    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.out.send(to, message);
    }

    fn command(&mut self, command: &RegionCommand<'_>) {
        self.out.region(command);
    }
}

#[cfg(test)]
mod tests;
