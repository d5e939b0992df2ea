//! The new owner's side of range transfer: requests parts, and applies them (transfer/README.md).
//!
//! `Ownership` decides which part to request from which source, and when a partition is complete.
//! T is the tombstone watermark, and E the eviction watermark (storage/README.md, "Watermarks").
//!
//! - A part is merged like a repair into a syncing replica. Entries at or below T are rejected, and E does not matter.
//! - If a part does not fit, it is asked for again later. The cursor moves on only when the whole part is held.
//!
//! An entry from one source may have been deleted at the next source, which then dropped the tombstone early. So a copy
//! that lost its memory drops the entries that the next source lacks and that are at or below its T. A comparison does
//! the same (`anti_entropy::delta`). Writes from after this node became an owner stay. Once T is known, the copy
//! accepts no such entry from any other source, and requests the first part again.

use crate::context::Context;
use crate::context::ownership::progress::{PartProgress, Transfer};
use crate::context::ownership::{PartRequest, copies_from};
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId};
use crate::limits::WRITE_TIMEOUT;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::storage::{Evicted, Full, Lookup, Put, Reserve, Watermarks};
use crate::time::Mono;
use crate::value::{Entry, Hlc, Version};
use crate::wire::peer::{Header, KeyRef, PeerMessage, ReplicaState};
use crate::wire::transfer;
use crate::wire::transfer::Item;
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

/// Completes the partitions that have come, or `only` that one, and asks for the parts that are due.
pub(crate) fn request_parts(cx: &mut Context, only: Option<PartitionId>, out: &mut dyn ShardOutbox) {
    let view = Arc::clone(&cx.view);
    for (partition, transfer, sure) in cx.ownership.take_complete(&view, only) {
        complete_partition(cx, partition, transfer, sure);
    }
    let peers = &cx.peers;
    let reachable = |member: u16| owners::is_up(&view, member) && peers.may_ask(member, cx.now.mono);
    let asks = cx.ownership.due(cx.now.mono, &view, reachable);
    // The clock is read only for messages, because reading it ticks it.
    if let Some(newest) = view.newest().map(|ring| ring.name()).filter(|_| !asks.is_empty()) {
        let deadline_ms = u32::try_from(WRITE_TIMEOUT.as_millis()).expect("half a second");
        let header = Header { layout: newest, hlc: cx.replica.reading_for_peers(cx.now), deadline_ms };
        for PartRequest { partition, member, after, number } in asks {
            let known = &view.members[usize::from(member)];
            let to = PeerShard { node: known.node, shard: partition.0 % known.shards.max(1) };
            cx.peers.on_ask(member, cx.now.mono);
            let id = u64::from(partition.0) | number << PARTITION_BITS;
            let trees = (partition, copies_from(&view, view.me, partition));
            let leaves = merkle::to_bytes(&cx.replica.leaf_sums(trees, u32::MAX));
            out.send(to, &PeerMessage::StreamRequest { id, header, partition, after, leaves: &leaves });
        }
    }
}

/// Reports this shard's progress to the control plane. `has_request_since` says whether a request of that time or an
/// earlier one is in flight. The shard `lacks_backlog` while it fetches that of the region links.
pub(crate) fn report(
    cx: &mut Context,
    has_request_since: impl FnOnce(&Context, Mono) -> bool,
    lacks_backlog: bool,
    out: &mut dyn ShardOutbox,
) {
    let view = Arc::clone(&cx.view);
    if cx.ownership.draining(cx.now.mono).is_some_and(|since| !has_request_since(cx, since)) {
        cx.ownership.on_drained();
    }
    cx.sync_drops(out);
    let synced = cx.ownership.missing() > 0 || cx.is_moved_synced(&view, out);
    let synced = synced && !lacks_backlog;
    if let Some(report) = cx.ownership.report(cx.config.shard.0, cx.stats.moved_bytes, synced) {
        out.report(report);
    }
}

/// Completes a partition: adopts the watermarks of its former owners. If enough of them were Ready (`sure`), this
/// copy becomes Ready.
fn complete_partition(cx: &mut Context, partition: PartitionId, transfer: Transfer, sure: bool) {
    for (namespace, watermarks) in transfer.watermarks {
        cx.replica.raise_watermarks(namespace, partition, watermarks);
    }
    if sure {
        for copies in cx.ownership.copies() {
            let ready = cx.readiness.complete((copies, partition));
            cx.stats.partitions_warmed += u64::from(ready);
        }
        return;
    }
    // The copy has voted so far, but the new layout has too few owners to cover writes that it may lack.
    let view = Arc::clone(&cx.view);
    let Some(newest) = view.newest() else { return };
    let Some(me) = newest.index_of(view.me) else { return };
    for tree in cx.ownership.copies().into_iter().map(|copies| (copies, partition)) {
        if owners::is_thinned(&view, tree) && owners::owners(newest, tree).contains(&me) {
            cx.readiness.distrust(tree);
        }
    }
}

/// Applies a part. Returns whether it was awaited: the transfer of its partition can then go on.
pub(crate) fn on_part(cx: &mut Context, from: NodeId, part: &ReceivedPart<'_>) -> bool {
    let partition = part.partition;
    note_response(cx, from);
    if cx.replica.receive(part.hlc, cx.now).is_err() {
        cx.count_clock_refusal(part.hlc);
        return false;
    }
    let newest = cx.view.newest().map(|ring| ring.name().epoch);
    if newest != Some(part.epoch)
        || !cx.has_partition(partition)
        || cx.ownership.expected(from, partition, part.after, part.number()).is_none()
    {
        cx.stats.late_votes += 1;
        return false;
    }
    // With a disk, each entry is tracked until it is stored. For short keys that takes more than the body.
    if cx.replica.is_stored() && !cx.make_room_for(2 * part.body.len() as u64) {
        cx.stats.entries_without_room += 1;
        cx.ownership.on_full(cx.now.mono);
        cx.ownership.on_refused(cx.now.mono, from, partition, part.number());
        return true;
    }
    match apply_part(cx, from, part) {
        // The part comes again when the pulls of its large collections may have ended.
        Some(metadata) if metadata.is_pulling => cx.ownership.on_postponed(cx.now.mono, from, partition, part.number()),
        Some(metadata) => {
            let progress = apply_metadata(cx, from, part, metadata);
            let bytes = part.body.len() as u64;
            cx.stats.moved_bytes += bytes;
            cx.ownership.on_part(cx.now.mono, partition, part.state, progress, bytes);
        }
        None => cx.ownership.on_refused(cx.now.mono, from, partition, part.number()),
    }
    true
}

/// Merges all entries of a part, and returns its metadata. `None`: the part does not fit now.
fn apply_part(cx: &mut Context, from: NodeId, part: &ReceivedPart<'_>) -> Option<PartMetadata> {
    let (mut metadata, mut held) = (PartMetadata::default(), true);
    let read = transfer::decode(part.body, |item| match item {
        Item::Watermarks(namespace, forgotten) => {
            held &= cx.replica.rules(namespace).is_some() || forgotten.tombstone == Version::ZERO;
            metadata.watermarks.push((namespace, forgotten));
        }
        Item::Entry(key, entry, popular) => {
            metadata.list(key.hash, key.namespace);
            match apply_entry(cx, part.partition, &key, &entry, popular) {
                Some(is_held) => held &= is_held,
                None => {
                    cx.pulls.suggest(&key, from, false);
                    metadata.is_pulling = true;
                }
            }
        }
        Item::Ghost(namespace, ghost) => {
            metadata.list(ghost.hash, namespace);
            held &= apply_ghost(cx, part.partition, namespace, &ghost);
        }
        Item::Leaves(leaves) => metadata.leaves = leaves.to_vec(),
    });
    (read.is_ok() && held).then_some(metadata)
}

/// Applies a part's metadata, and returns the progress. The T of a source that is not Ready is ignored. The Ready
/// sources must be asked anyway, and one of them has seen every delete.
fn apply_metadata(cx: &mut Context, from: NodeId, part: &ReceivedPart<'_>, mut metadata: PartMetadata) -> PartProgress {
    if part.state == ReplicaState::Ready {
        drop_deleted_entries(cx, part, &metadata);
        let transfer = cx.ownership.expected(from, part.partition, part.after, part.number());
        if transfer.is_some_and(|transfer| transfer.on_tombstone_watermarks(&metadata.watermarks)) {
            return PartProgress::Again;
        }
    }
    let Some(last) = part.last else {
        apply_watermarks(cx, from, part, std::mem::take(&mut metadata.watermarks));
        return PartProgress::All;
    };
    PartProgress::UpTo(last)
}

/// Drops entries from other sources that this source lacks and that are at or below its T.
fn drop_deleted_entries(cx: &mut Context, part: &ReceivedPart<'_>, metadata: &PartMetadata) {
    if !cx.replica.marks_leaves(&metadata.leaves) {
        return;
    }
    let bits = metadata.leaves.len().ilog2();
    let (first, until) = (part.after.map_or(0, |after| after.saturating_add(1)), part.last.unwrap_or(u64::MAX));
    let tombstone_watermarks: BTreeMap<NamespaceId, Version> =
        metadata.watermarks.iter().map(|(namespace, watermarks)| (*namespace, watermarks.tombstone)).collect();
    for tree in cx.ownership.copies().into_iter().map(|copies| (copies, part.partition)) {
        if !cx.readiness.has_lost(tree, false) {
            continue;
        }
        for mine in cx.replica.listed(tree, bits, &metadata.leaves, first, until) {
            let Some(rules) = cx.replica.rules(mine.namespace).copied().filter(|rules| rules.evictable) else {
                continue;
            };
            let lost = cx.readiness.has_lost(tree, cx.config.disk && rules.ack.is_durable());
            let is_old = tombstone_watermarks.get(&mine.namespace).is_some_and(|tombstone| mine.version <= *tombstone);
            let is_old = is_old && mine.version.hlc <= cx.ownership.began();
            if lost && is_old && !mine.ghost && !metadata.listed.contains(&(mine.hash, mine.namespace)) {
                cx.replica.forget(rules.slot, mine.hash, mine.version, mine.entry_hash);
            }
        }
    }
}

/// All entries of a source are here. Notes its watermarks. An entry that it lacks and may have deleted must not
/// come from the next sources.
fn apply_watermarks(
    cx: &mut Context,
    from: NodeId,
    part: &ReceivedPart<'_>,
    watermarks: Vec<(NamespaceId, Watermarks)>,
) {
    let partition = part.partition;
    for (namespace, Watermarks { tombstone, .. }) in watermarks.iter().filter(|_| part.state == ReplicaState::Ready) {
        let dropped = Watermarks { evicted: Version::ZERO, tombstone: *tombstone };
        cx.replica.raise_watermarks(*namespace, partition, dropped);
    }
    if let Some(transfer) = cx.ownership.expected(from, partition, part.after, part.number()) {
        transfer.on_watermarks(watermarks);
    }
}

/// Merges one entry. `false`: it could not be stored, so the part must be requested again. `None`: it needs a pull,
/// or the cold value that it joins.
fn apply_entry(
    cx: &mut Context,
    partition: PartitionId,
    key: &KeyRef<'_>,
    entry: &Entry<'_>,
    popular: bool,
) -> Option<bool> {
    if key.hash.partition(cx.config.partitions) != partition {
        return Some(true);
    }
    // A namespace that this node is about to learn: the part comes again.
    let Some(slot) = cx.replica.slot(key.namespace) else { return Some(false) };
    if entry.version <= cx.replica.watermarks(slot, partition).tombstone
        && matches!(cx.replica.peek(slot, key.hash, key.key), Lookup::Absent)
    {
        return Some(true);
    }
    Some(match cx.merge_entry(slot, key, entry, Reserve::Keep)? {
        Put::Applied { .. } => {
            cx.stats.entries_moved += 1;
            if popular {
                cx.replica.credit(slot, key);
            }
            true
        }
        Put::Superseded { .. } => true,
        Put::OutOfMemory(Full::Cold) => return None,
        Put::TooLarge if cx.replica.evict_on_arrival(slot, key.hash, entry) => true,
        refused @ (Put::OutOfMemory(_) | Put::TooLarge) => {
            cx.stats.entries_too_large += u64::from(refused == Put::TooLarge);
            cx.stats.entries_without_room += 1;
            if refused != Put::TooLarge {
                cx.ownership.on_full(cx.now.mono);
            }
            false
        }
    })
}

/// Stores the ghost of an entry that a source evicted. `false`: that is not possible now.
fn apply_ghost(cx: &mut Context, partition: PartitionId, namespace: NamespaceId, ghost: &Evicted) -> bool {
    if ghost.hash.partition(cx.config.partitions) != partition {
        return true;
    }
    cx.replica.slot(namespace).is_some_and(|slot| cx.replica.adopt(slot, ghost))
}

/// Tells the circuit breaker that a request for a part was answered. Otherwise those would use up every probe of an
/// open breaker, and it would never close (simulator, `bug-pulls-keep-a-breaker-open`).
fn note_response(cx: &mut Context, from: NodeId) {
    if let Some(member) = cx.member_of(from) {
        cx.peers.on_heard(member, cx.now.mono);
    }
}

/// A source has refused the request `id`. Returns its partition.
pub(crate) fn on_refused(cx: &mut Context, from: NodeId, id: u64) -> PartitionId {
    note_response(cx, from);
    let partition = u16::try_from(id % (1 << PARTITION_BITS)).expect("16 bits remain");
    cx.ownership.on_refused(cx.now.mono, from, PartitionId(partition), id >> PARTITION_BITS);
    PartitionId(partition)
}
