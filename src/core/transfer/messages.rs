//! The messages of range transfer: sends and answers pulls, and applies received parts (protocol.md, "Range transfer").
//!
//! `Ownership` decides which part to request from which source, and when a partition is complete. `source` reads the
//! parts to send. T is the tombstone watermark, and E the eviction watermark (protocol.md, "Watermarks").
//!
//! - A part is merged like a repair into a syncing replica. Entries at or below T are rejected, and E does not matter.
//! - If a part does not fit, it is asked for again later. The cursor moves on only when the whole part is held.
//!
//! An entry from one source may have been deleted at the next source, which then dropped the tombstone early. So a copy
//! that lost its memory drops the entries that the next source lacks and that are at or below its T. A comparison does
//! the same (`anti_entropy::delta`). Writes from after this node became an owner stay. Once T is known, the copy
//! accepts no such entry from any other source, and requests the first part again.

use super::PartRequest;
use super::cold_pulls::{self, ParkedPull};
use super::hash_lists::{HashList, TransferName};
use super::progress::{PartProgress, Transfer};
use super::source::{self, MissingEntries, Part, PartPull};
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId};
use crate::limits::{CLOCK_OFFSET_MAX, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::shard::Shard;
use crate::storage::{Evicted, Full, Lookup, Put, Watermarks};
use crate::time::{Mono, Now};
use crate::value::{Entry, Hlc, Version};
use crate::view::View;
use crate::wire::peer::{Header, KeyRef, PeerMessage, Refusal, ReplicaState};
use crate::wire::transfer::{self, Item};
use crate::{merkle, owners};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The low bits of a request's id name the partition, the others count its requests.
const PARTITION_BITS: u32 = 16;
/// A part as it arrived.
pub(crate) struct ReceivedPart<'a> {
    /// The request's id.
    pub(crate) id: u64,
    pub(crate) hlc: Hlc,
    pub(crate) state: ReplicaState,
    pub(crate) epoch: u64,
    pub(crate) partition: PartitionId,
    pub(crate) after: Option<u64>,
    pub(crate) last: Option<u64>,
    pub(crate) body: &'a [u8],
}

impl ReceivedPart<'_> {
    /// The number of the request that this part answers.
    fn number(&self) -> u64 {
        self.id >> PARTITION_BITS
    }
}

/// The contents of a part other than its entries.
#[derive(Default)]
struct PartMetadata {
    watermarks: Vec<(NamespaceId, Watermarks)>,
    /// The leaves that the part lists completely, up to its end. Empty if the source dropped no tombstones early.
    leaves: Vec<u8>,
    /// The keys that it lists in these leaves.
    listed: BTreeSet<(KeyHash, NamespaceId)>,
    /// A large collection of the part needs a pull, or a cold value here needs a load.
    is_pulling: bool,
}

impl PartMetadata {
    fn list(&mut self, hash: KeyHash, namespace: NamespaceId) {
        if !self.leaves.is_empty() {
            self.listed.insert((hash, namespace));
        }
    }
}

impl Shard {
    /// Whether a partition is one of this shard's.
    fn has_partition(&self, partition: PartitionId) -> bool {
        partition.0 < self.config.partitions && partition.0 % self.config.shards == self.config.shard.0
    }

    /// Applies the layouts of a new view: drops data that is no longer assigned here, and requests data that now is.
    pub(crate) fn on_layouts(&mut self, now: Now, view: &Arc<View>, out: &mut dyn ShardOutbox) {
        let (shards, shard) = (self.config.shards, self.config.shard.0);
        let mine = (0..self.config.partitions).filter(|at| at % shards == shard).map(PartitionId);
        let stamp = Hlc::at(self.replica.wall(now) + CLOCK_OFFSET_MAX);
        let cleanup = self.ownership.on_view(now.mono, stamp, view, mine, self.anti_entropy.readiness());
        self.drop_unassigned(now, cleanup, out);
        self.work_on_ownership(now, None, out);
    }

    /// Asks for parts that are due, and reports this shard's progress to the control plane.
    pub(crate) fn work_on_ownership(&mut self, now: Now, only: Option<PartitionId>, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        for (partition, transfer, sure) in self.ownership.take_complete(&view, only) {
            self.complete_partition(partition, transfer, sure);
        }
        let peers = &self.peers;
        let reachable = |member: u16| owners::is_up(&view, member) && peers.may_ask(member, now.mono);
        let asks = self.ownership.due(now.mono, &view, reachable);
        // The clock is read only for messages, because reading it ticks it.
        if let Some(newest) = view.newest().map(|ring| ring.name()).filter(|_| !asks.is_empty()) {
            let deadline_ms = u32::try_from(WRITE_TIMEOUT.as_millis()).expect("half a second");
            let header = Header { layout: newest, hlc: self.replica.reading(now), deadline_ms };
            for PartRequest { partition, member, after, number } in asks {
                let known = &view.members[usize::from(member)];
                let to = PeerShard { node: known.node, shard: partition.0 % known.shards.max(1) };
                self.peers.on_ask(member, now.mono);
                let id = u64::from(partition.0) | number << PARTITION_BITS;
                let trees = (partition, super::copies_from(&view, view.me, partition));
                let leaves = merkle::to_bytes(&self.replica.leaf_sums(trees, u32::MAX));
                out.send(to, &PeerMessage::StreamPull { id, header, partition, after, leaves: &leaves });
            }
        }
        if let Some(since) = self.ownership.draining(now.mono)
            && !self.in_flight.any_since_before(since)
        {
            self.ownership.on_drained();
        }
        let synced = self.ownership.missing() > 0 || self.is_moved_synced(&view, out);
        let synced = synced && !self.is_fetching_backlog();
        if let Some(report) = self.ownership.report(self.config.shard.0, self.stats.moved_bytes, synced) {
            out.report(report);
        }
    }

    /// Completes a partition: adopts the watermarks of its former owners. If enough of them were Ready (`sure`), this
    /// copy becomes Ready.
    fn complete_partition(&mut self, partition: PartitionId, transfer: Transfer, sure: bool) {
        for (namespace, watermarks) in transfer.watermarks {
            self.replica.raise_watermarks(namespace, partition, watermarks);
        }
        if sure {
            for copies in self.ownership.copies() {
                let ready = self.anti_entropy.on_transferred((copies, partition));
                self.stats.partitions_warmed += u64::from(ready);
            }
            return;
        }
        // The copy has voted so far, but the new layout has too few owners to cover writes that it may lack.
        let view = Arc::clone(&self.view);
        let Some(newest) = view.newest() else { return };
        let Some(me) = newest.index_of(view.me) else { return };
        for tree in self.ownership.copies().into_iter().map(|copies| (copies, partition)) {
            if owners::is_thinned(&view, tree) && owners::owners(newest, tree).contains(&me) {
                self.anti_entropy.distrust(tree);
            }
        }
    }

    pub(crate) fn on_stream_pull(&mut self, now: Now, pull: &PartPull<'_>, out: &mut dyn ShardOutbox) {
        let name = (pull.from.node, pull.partition);
        if pull.after.is_none() {
            self.hash_lists.remove(name);
        }
        self.serve_pull(now, pull, now.mono + cold_pulls::WAIT, out);
    }

    /// Runs the pulls again that wait for cold values.
    pub(crate) fn resume_stream_pulls(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        for parked in self.cold_pulls.take() {
            self.serve_pull(now, &parked.pull(), parked.deadline, out);
        }
    }

    /// Answers a pull, or parks it while cold values are missing and `deadline` has not passed.
    fn serve_pull(&mut self, now: Now, pull: &PartPull<'_>, deadline: Mono, out: &mut dyn ShardOutbox) {
        let PartPull { from, id, ref header, partition, after, leaves } = *pull;
        let state = match self.admit_pull(now, header, partition) {
            Ok(state) => state,
            Err(refusal) => return out.send(from, &PeerMessage::StreamRefused { id, refusal }),
        };
        self.ownership.on_served(header.layout.epoch);
        let name = (from.node, partition);
        let trees = (partition, super::copies_from(&self.view, from.node, partition));
        let missing = MissingEntries::new(&self.replica, trees, after, leaves);
        if missing.is_empty() {
            self.hash_lists.remove(name);
        }
        let basis_of = |shard: &Self| source::basis(&shard.replica, &shard.view, header.layout, partition, state);
        let basis = basis_of(self);
        // The first source has sent nearly every partition whole. The next ones need not read it.
        let list = (!missing.is_empty()).then(|| self.hash_lists.take(&self.replica, name, basis.clone(), after));
        let most = source::part_bytes(self.config.memory);
        let is_late = now.mono >= deadline;
        let is_loading =
            !is_late && list.as_ref().is_some_and(|list| missing.stage(now.mono, &mut self.replica, list, most));
        // Staging may evict tombstones, and the list does not hold for a higher watermark.
        let is_stale = self.replica.staging_bytes() > 0 && basis != basis_of(self);
        let part = (!is_loading && !is_stale).then(|| missing.part(&self.replica, &self.view, list.as_ref(), most));
        let Some(Part { body, last, staged }) = part.flatten() else {
            self.keep_list(now, name, list);
            return self.park_pull(now, pull, deadline, out);
        };
        let (hlc, epoch) = (self.replica.reading(now), header.layout.epoch);
        self.stats.parts_sent += 1;
        out.send(from, &PeerMessage::StreamChunk { id, hlc, state, epoch, partition, after, last, body: &body });
        staged.iter().for_each(|stub| self.replica.unstage(stub));
        self.keep_list(now, name, list.filter(|_| last.is_some()));
    }

    /// Makes a pull wait for its cold values. Refuses it after its deadline, or without memory.
    fn park_pull(&mut self, now: Now, pull: &PartPull<'_>, deadline: Mono, out: &mut dyn ShardOutbox) {
        if now.mono < deadline {
            let parked = ParkedPull::new(pull, deadline);
            if !self.cold_pulls.is_full() && self.make_room_in_background(parked.bytes()) {
                return self.cold_pulls.park(now.mono, parked);
            }
        }
        out.send(pull.from, &PeerMessage::StreamRefused { id: pull.id, refusal: Refusal::Overloaded });
    }

    /// Keeps as much of a list as fits into memory.
    fn keep_list(&mut self, now: Now, name: TransferName, list: Option<HashList>) {
        if let Some(list) = list.and_then(|list| self.hash_lists.fitted(list, self.config.memory))
            && self.make_room_in_background(list.bytes())
        {
            self.hash_lists.keep(now.mono, name, list);
        }
    }

    /// Checks whether this node may serve a pull, and returns the state of its copy.
    fn admit_pull(&mut self, now: Now, header: &Header, partition: PartitionId) -> Result<ReplicaState, Refusal> {
        if self.replica.receive(header.hlc, now).is_err() {
            self.stats.clock_refusals += 1;
            return Err(Refusal::ClockSkew);
        }
        let (Some(newest), Some(oldest)) = (self.view.newest(), self.view.oldest()) else {
            return Err(Refusal::NotOwner);
        };
        if header.layout != newest.name() {
            self.stats.stale_epochs += 1;
            return Err(Refusal::StaleEpoch);
        }
        let owns = |me: u16| oldest.owners(partition).contains(&me);
        if !self.has_partition(partition) || !oldest.index_of(self.view.me).is_some_and(owns) {
            return Err(Refusal::NotOwner);
        }
        // The new owner would take the lost keys for absent, and this node would then drop its records of them.
        if let Some(loss) = self.anti_entropy.incomplete().of_listing(|tree, _| tree.1 == partition) {
            return Err(loss.refusal());
        }
        // One state covers all namespaces: the lowest state of the partition's trees.
        let trees = self.ownership.copies().into_iter().map(|copies| (copies, partition));
        let mut trees = trees.filter(|tree| source::owns(&self.view, *tree));
        let syncing = trees.any(|tree| self.replica_state(tree) != ReplicaState::Ready);
        Ok(if syncing { ReplicaState::Syncing } else { ReplicaState::Ready })
    }

    pub(crate) fn on_stream_chunk(
        &mut self,
        now: Now,
        from: NodeId,
        part: &ReceivedPart<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let partition = part.partition;
        self.note_response(now, from);
        if self.replica.receive(part.hlc, now).is_err() {
            self.stats.clock_refusals += 1;
            return;
        }
        let newest = self.view.newest().map(|ring| ring.name().epoch);
        if newest != Some(part.epoch)
            || !self.has_partition(partition)
            || self.ownership.expected(from, partition, part.after, part.number()).is_none()
        {
            self.stats.late_votes += 1;
            return;
        }
        // With a disk, each entry is tracked until it is stored. For short keys that takes more than the body.
        if self.replica.is_stored() && !self.make_room_for(2 * part.body.len() as u64) {
            self.stats.entries_without_room += 1;
            self.ownership.on_full(now.mono);
            self.ownership.on_refused(now.mono, from, partition, part.number());
            return self.work_on_ownership(now, Some(partition), out);
        }
        match self.apply_part(now, from, part) {
            // The part comes again when the pulls of its large collections may have ended.
            Some(metadata) if metadata.is_pulling => {
                self.ownership.on_postponed(now.mono, from, partition, part.number())
            }
            Some(metadata) => {
                let progress = self.apply_metadata(from, part, metadata);
                let bytes = part.body.len() as u64;
                self.stats.moved_bytes += bytes;
                self.ownership.on_part(now.mono, partition, part.state, progress, bytes);
            }
            None => self.ownership.on_refused(now.mono, from, partition, part.number()),
        }
        self.work_on_ownership(now, Some(partition), out);
    }

    /// Merges all entries of a part, and returns its metadata. `None`: the part does not fit now.
    fn apply_part(&mut self, now: Now, from: NodeId, part: &ReceivedPart<'_>) -> Option<PartMetadata> {
        let (mut metadata, mut held) = (PartMetadata::default(), true);
        let read = transfer::decode(part.body, |item| match item {
            Item::Watermarks(namespace, forgotten) => {
                held &= self.replica.rules(namespace).is_some() || forgotten.tombstone == Version::ZERO;
                metadata.watermarks.push((namespace, forgotten));
            }
            Item::Entry(key, entry, popular) => {
                metadata.list(key.hash, key.namespace);
                match self.apply_entry(now, part.partition, &key, &entry, popular) {
                    Some(is_held) => held &= is_held,
                    None => {
                        self.pulls.suggest(&key, from, false);
                        metadata.is_pulling = true;
                    }
                }
            }
            Item::Ghost(namespace, ghost) => {
                metadata.list(ghost.hash, namespace);
                held &= self.apply_ghost(part.partition, namespace, &ghost);
            }
            Item::Leaves(leaves) => metadata.leaves = leaves.to_vec(),
        });
        (read.is_ok() && held).then_some(metadata)
    }

    /// Applies a part's metadata, and returns the progress. The T of a source that is not Ready is ignored. The Ready
    /// sources must be asked anyway, and one of them has seen every delete.
    fn apply_metadata(&mut self, from: NodeId, part: &ReceivedPart<'_>, mut metadata: PartMetadata) -> PartProgress {
        if part.state == ReplicaState::Ready {
            self.drop_deleted_entries(part, &metadata);
            let transfer = self.ownership.expected(from, part.partition, part.after, part.number());
            if transfer.is_some_and(|transfer| transfer.on_tombstone_watermarks(&metadata.watermarks)) {
                return PartProgress::Again;
            }
        }
        let Some(last) = part.last else {
            self.apply_watermarks(from, part, std::mem::take(&mut metadata.watermarks));
            return PartProgress::All;
        };
        PartProgress::UpTo(last)
    }

    /// Drops entries from other sources that this source lacks and that are at or below its T.
    fn drop_deleted_entries(&mut self, part: &ReceivedPart<'_>, metadata: &PartMetadata) {
        if !self.replica.marks_leaves(&metadata.leaves) {
            return;
        }
        let bits = metadata.leaves.len().ilog2();
        let (first, until) = (part.after.map_or(0, |after| after.saturating_add(1)), part.last.unwrap_or(u64::MAX));
        let tombstone_watermarks: BTreeMap<NamespaceId, Version> =
            metadata.watermarks.iter().map(|(namespace, watermarks)| (*namespace, watermarks.tombstone)).collect();
        for tree in self.ownership.copies().into_iter().map(|copies| (copies, part.partition)) {
            if !self.anti_entropy.readiness().has_lost(tree, false) {
                continue;
            }
            for mine in self.listed(tree, bits, &metadata.leaves, first, until) {
                let Some(rules) = self.replica.rules(mine.namespace).copied().filter(|rules| rules.evictable) else {
                    continue;
                };
                let lost = self.anti_entropy.readiness().has_lost(tree, self.config.disk && rules.ack.is_durable());
                let is_old =
                    tombstone_watermarks.get(&mine.namespace).is_some_and(|tombstone| mine.version <= *tombstone);
                let is_old = is_old && mine.version.hlc <= self.ownership.began();
                if lost && is_old && !mine.ghost && !metadata.listed.contains(&(mine.hash, mine.namespace)) {
                    self.replica.forget(rules.slot, mine.hash, mine.version, mine.entry_hash);
                }
            }
        }
    }

    /// All entries of a source are here. Notes its watermarks. An entry that it lacks and may have deleted must not
    /// come from the next sources.
    fn apply_watermarks(&mut self, from: NodeId, part: &ReceivedPart<'_>, watermarks: Vec<(NamespaceId, Watermarks)>) {
        let partition = part.partition;
        for (namespace, Watermarks { tombstone, .. }) in watermarks.iter().filter(|_| part.state == ReplicaState::Ready)
        {
            let dropped = Watermarks { evicted: Version::ZERO, tombstone: *tombstone };
            self.replica.raise_watermarks(*namespace, partition, dropped);
        }
        if let Some(transfer) = self.ownership.expected(from, partition, part.after, part.number()) {
            transfer.on_watermarks(watermarks);
        }
    }

    /// Merges one entry. `false`: it could not be stored, so the part must be requested again. `None`: it needs a pull,
    /// or the cold value that it joins.
    fn apply_entry(
        &mut self,
        now: Now,
        partition: PartitionId,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        popular: bool,
    ) -> Option<bool> {
        if key.hash.partition(self.config.partitions) != partition {
            return Some(true);
        }
        // A namespace that this node is about to learn: the part comes again.
        let Some(slot) = self.replica.slot(key.namespace) else { return Some(false) };
        if entry.version <= self.replica.watermarks(slot, partition).tombstone
            && matches!(self.replica.peek(slot, key.hash, key.key), Lookup::Absent)
        {
            return Some(true);
        }
        Some(match self.merge_entry(now, slot, key, entry)? {
            Put::Applied { .. } => {
                self.stats.entries_moved += 1;
                if popular {
                    self.replica.credit(slot, key);
                }
                true
            }
            Put::Superseded { .. } => true,
            Put::OutOfMemory if self.replica.full() == Full::Cold => return None,
            Put::TooLarge if self.replica.evict_on_arrival(slot, key.hash, entry) => true,
            refused @ (Put::OutOfMemory | Put::TooLarge) => {
                self.stats.entries_too_large += u64::from(refused == Put::TooLarge);
                self.stats.entries_without_room += 1;
                if refused == Put::OutOfMemory {
                    self.ownership.on_full(now.mono);
                }
                false
            }
        })
    }

    /// Stores the ghost of an entry that a source evicted. `false`: that is not possible now.
    fn apply_ghost(&mut self, partition: PartitionId, namespace: NamespaceId, ghost: &Evicted) -> bool {
        if ghost.hash.partition(self.config.partitions) != partition {
            return true;
        }
        self.replica.slot(namespace).is_some_and(|slot| self.replica.adopt(slot, ghost))
    }

    /// Tells the circuit breaker that a pull was answered. Otherwise pulls would use up every probe of an open breaker,
    /// and it would never close (simulator, `bug-pulls-keep-a-breaker-open`).
    fn note_response(&mut self, now: Now, from: NodeId) {
        if let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(from)) {
            self.peers.on_heard(member, now.mono);
        }
    }

    pub(crate) fn on_stream_refused(&mut self, now: Now, from: NodeId, id: u64, out: &mut dyn ShardOutbox) {
        self.note_response(now, from);
        let partition = u16::try_from(id % (1 << PARTITION_BITS)).expect("16 bits remain");
        self.ownership.on_refused(now.mono, from, PartitionId(partition), id >> PARTITION_BITS);
        self.work_on_ownership(now, Some(PartitionId(partition)), out);
    }
}
