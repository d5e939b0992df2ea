//! Stores a large collection as a checkpoint and the changes since (replica/durable/README.md, "Large collections on
//! disk").
//!
//! The bytes are cut into *pieces*, and each piece is a record. The pieces of a checkpoint, and those of the changes,
//! form one *series* each. The entry's own record is the *root*: it has the checkpoint's header, and names both series.
//!
//! ```text
//! root     the entry, with the value header | checkpoint's series 8 | its pieces 8 | changes' series 8 | first piece 8
//! piece    whether the next piece continues it 1 | bytes
//! part     names (`value::large`); a checkpoint is a sequence of parts
//! change   length 4 | the entry, with its header as the value | names
//! ```
//!
//! Invariants:
//! - The root and any prefix of the changes are a whole, earlier state of the collection.
//! - A root is written after its checkpoint. A root that is replaced or removed voids its series at once, so a delete
//!   is one write. The pieces are removed after that write is stored.
//! - A log that lacks a change is *broken*. The replica does not vote on the key until a new checkpoint is written.

use super::log::RecordKey;
use super::record::{self, PieceId};
use super::{Disk, Durable, Replica};
use crate::id::{KeyHash, NamespaceId};
use crate::namespace::Ack;
use crate::outbox::StoreWrite;
use crate::storage::{Changed, NamespaceSlot, Unstored};
use crate::value::large::Large;
use crate::value::mutation::put;
use crate::value::{Body, Entry, OwnedEntry};
use crate::wire::peer::KeyRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// A part of a checkpoint has about this many bytes, and a piece at most twice as many.
const PART_BYTES: usize = 32 << 10;
/// One step writes this many parts. The next step waits until they are stored.
const STEP_PARTS: usize = 4;
/// The cost of a piece on the disk beside its bytes.
const PIECE_BYTES: u64 = 64;
/// A new checkpoint begins when the changes exceed the size of the collection by this many times `Limits::large_from`.
const SLACK_FACTOR: u64 = 4;
/// Obsolete pieces are queued for removal while fewer records wait for that.
const REMOVALS_MAX: usize = 512;

type Place = (KeyHash, NamespaceSlot);

/// Some pieces of one series.
#[derive(Clone, Debug, Default)]
pub(super) struct Series {
    pub(super) id: u64,
    pub(super) pieces: Range<u64>,
}

#[derive(Debug)]
struct Checkpoint {
    entry: OwnedEntry,
    snapshot: Large,
    /// The rank of the next name to write.
    next: usize,
    parts: Series,
    /// The first piece of the changes that follow it.
    changes_from: u64,
}

/// The log of one collection.
#[derive(Debug)]
struct Log {
    key: Box<[u8]>,
    parts: Series,
    changes: Series,
    /// The disk space of the changes.
    changes_bytes: u64,
    /// The ticket of its latest write.
    ticket: u64,
    checkpoint: Option<Box<Checkpoint>>,
}

/// Pieces that the root on the disk may still name.
#[derive(Debug)]
struct Obsolete {
    namespace: NamespaceId,
    series: Series,
}

/// The logs of a shard.
#[derive(Debug, Default)]
pub(super) struct Logs {
    logs: BTreeMap<Place, (NamespaceId, Log)>,
    broken: BTreeSet<Place>,
    /// The logs with a running checkpoint, and the ticket that their next step waits for.
    checkpoints: VecDeque<Place>,
    step_ticket: Option<u64>,
    /// Obsolete pieces wait here for the next write of their root, then for that write to be stored, then for removal.
    until_replaced: BTreeMap<Place, Vec<Obsolete>>,
    until_stored: VecDeque<(u64, Place, Vec<Obsolete>)>,
    to_remove: VecDeque<(KeyHash, Obsolete)>,
    last_series: u64,
}

impl Logs {
    /// The memory of the lists.
    pub(super) fn bytes(&self) -> u64 {
        (256 * (self.logs.len() + self.until_replaced.len() + self.until_stored.len()) + 64 * self.to_remove.len())
            as u64
    }

    /// The number of running checkpoints, and of series to remove.
    pub(super) fn waiting(&self) -> usize {
        self.checkpoints.len() + self.to_remove.len()
    }

    #[inline]
    pub(super) fn is_broken(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.broken.contains(&(hash, slot))
    }

    pub(super) fn any_broken(&self) -> bool {
        !self.broken.is_empty()
    }

    /// Continues the log of an earlier process.
    pub(super) fn resume(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        [parts, changes]: [Series; 2],
        changes_bytes: u64,
    ) {
        let log = Log { key: key.key.into(), parts, changes, changes_bytes, ticket: 0, checkpoint: None };
        self.logs.insert((key.hash, slot), (key.namespace, log));
    }

    fn retire(&mut self, place: Place, namespace: NamespaceId, series: impl IntoIterator<Item = Series>) {
        let obsolete =
            series.into_iter().filter(|it| !it.pieces.is_empty()).map(|series| Obsolete { namespace, series });
        self.until_replaced.entry(place).or_default().extend(obsolete);
    }

    /// Ends a log. Its pieces stay until the root is replaced.
    fn end(&mut self, place: Place) {
        self.broken.remove(&place);
        if let Some((namespace, Log { parts, changes, checkpoint, .. })) = self.logs.remove(&place) {
            self.retire(place, namespace, [parts, changes].into_iter().chain(checkpoint.map(|it| it.parts)));
        }
    }

    /// The write with this ticket has replaced the record of a key with one that is no root, or has removed it.
    #[inline]
    pub(super) fn on_replaced(&mut self, slot: NamespaceSlot, hash: KeyHash, ticket: u64) {
        if !self.logs.is_empty() || !self.until_replaced.is_empty() {
            self.end((hash, slot));
            self.on_root_written((hash, slot), ticket);
        }
    }

    fn on_root_written(&mut self, place: Place, ticket: u64) {
        self.until_stored.extend(self.until_replaced.remove(&place).map(|obsolete| (ticket, place, obsolete)));
    }

    pub(super) fn on_stored(&mut self, through: u64) {
        self.step_ticket = self.step_ticket.filter(|ticket| *ticket > through);
        while let Some((_, (hash, _), obsolete)) = self.until_stored.pop_front_if(|(ticket, ..)| *ticket <= through) {
            self.to_remove.extend(obsolete.into_iter().map(|obsolete| (hash, obsolete)));
        }
    }

    /// The writes from the ticket `from` on have failed. Their keys are retried like any entry.
    pub(super) fn on_failed(&mut self, from: u64) {
        self.step_ticket = None;
        while let Some((_, place, obsolete)) = self.until_stored.pop_back_if(|(ticket, ..)| *ticket >= from) {
            self.until_replaced.entry(place).or_default().extend(obsolete);
        }
        let failed = self.logs.iter().filter(|(_, (_, log))| log.ticket >= from).map(|(place, _)| *place);
        failed.collect::<Vec<Place>>().into_iter().for_each(|place| self.end(place));
    }

    /// A series without pieces. `process` makes its id differ from those of other processes.
    fn new_series(&mut self, process: u64) -> Series {
        self.last_series += 1;
        Series { id: process.wrapping_add(self.last_series), pieces: 0..0 }
    }
}

impl Durable {
    /// Appends bytes to a series. Returns the ticket of the last piece.
    fn append(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        series: &mut Series,
        bytes: &[u8],
        sync: bool,
        disk: &mut Disk<'_>,
    ) -> u64 {
        let mut chunks = bytes.chunks(2 * PART_BYTES).peekable();
        while let Some(chunk) = chunks.next() {
            let id = PieceId { hash: key.hash, namespace: key.namespace, series: series.id, number: series.pieces.end };
            series.pieces.end += 1;
            record::piece_key(&mut self.key, id);
            record::piece_value(&mut self.value, chunks.peek().is_some(), chunk);
            self.write_for(slot, key, sync && chunks.peek().is_none(), disk);
        }
        self.log.last()
    }

    /// Gives the disk the record in `key` and `value`. If it fails, the entry of `of` is stored again.
    fn write_for(&mut self, slot: NamespaceSlot, of: &KeyRef<'_>, sync: bool, disk: &mut Disk<'_>) {
        let ticket = self.log.next();
        disk.out.store(&StoreWrite { ticket, sync, key: &self.key, value: Some(&self.value) });
        disk.stats.stored_writes += 1;
        self.log.follow(ticket, sync, true, RecordKey::Entry(slot, of.hash, of.key.into()));
    }
}

impl Replica {
    /// Writes what the disk lacks of a key. Returns `false` if its entry is not large.
    #[inline]
    pub(super) fn store_large(&mut self, slot: NamespaceSlot, hash: KeyHash, name: &[u8], disk: &mut Disk<'_>) -> bool {
        let is_leaving = || self.leaving.holds((hash.partition(self.config.partitions), self.table.copies(slot)));
        let namespace =
            self.table.large(slot, hash, name).and_then(|_| self.namespace_in(slot)).filter(|_| !is_leaving());
        namespace.map(|namespace| self.store_change(slot, &KeyRef { namespace, hash, key: name }, disk)).is_some()
    }

    fn store_change(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, disk: &mut Disk<'_>) {
        let (place, unstored) = ((key.hash, slot), self.table.take_unstored(slot, key.hash));
        let Some(entry) = self.held(slot, key).map(|entry| OwnedEntry::from(&entry)) else { return };
        let (size, slack) =
            (self.large(slot, key).map_or(0, Large::bytes), SLACK_FACTOR * self.large_limits.large_from as u64);
        if let Some(Unstored::Names(names)) = &unstored
            && let Some((namespace, mut log)) = self.durable.logs.logs.remove(&place)
        {
            let (sync, mut change) = (self.ack_of(namespace) == Ack::Fsync, Vec::new());
            record::entry_value(&mut self.durable.value, 0, &entry.as_entry());
            put(&mut change, &self.durable.value);
            change.extend_from_slice(names);
            log.ticket = self.durable.append(slot, key, &mut log.changes, &change, sync, disk);
            log.changes_bytes += PIECE_BYTES + change.len() as u64;
            // As for a flat entry that may be collected while the older state on the disk has not expired.
            if entry.hold_until.is_some() {
                self.durable.log.wrote_tombstone(key.hash, log.ticket);
            }
            let is_due = log.checkpoint.is_none() && log.changes_bytes > size + slack;
            self.durable.logs.logs.insert(place, (namespace, log));
            if is_due {
                self.begin_checkpoint(slot, key, entry);
            }
            return;
        }
        let logs = &mut self.durable.logs;
        logs.end(place);
        let changes = logs.new_series(self.config.actor.0);
        logs.resume(slot, key, [Series::default(), changes], 0);
        logs.broken.insert(place);
        self.begin_checkpoint(slot, key, entry);
        let is_awaited = matches!(unstored, Some(Unstored::Whole { is_awaited: true }));
        if is_awaited || size <= (STEP_PARTS * PART_BYTES) as u64 {
            self.continue_checkpoint(place, usize::MAX, disk);
        }
    }

    fn begin_checkpoint(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: OwnedEntry) {
        let (place, snapshot) = ((key.hash, slot), self.large(slot, key).cloned());
        let logs = &mut self.durable.logs;
        let parts = logs.new_series(self.config.actor.0);
        if let Some(((_, log), snapshot)) = logs.logs.get_mut(&place).zip(snapshot) {
            let changes_from = log.changes.pieces.end;
            (log.checkpoint, log.changes_bytes) =
                (Some(Box::new(Checkpoint { entry, snapshot, next: 0, parts, changes_from })), 0);
            logs.checkpoints.push_back(place);
        }
    }

    /// Writes at most `most` parts of a checkpoint, and after the last one its root. Returns whether parts are left.
    fn continue_checkpoint(&mut self, place @ (hash, slot): Place, most: usize, disk: &mut Disk<'_>) -> bool {
        let Some((namespace, mut log)) = self.durable.logs.logs.remove(&place) else { return false };
        let key = KeyRef { namespace, hash, key: &log.key };
        let (sync, durable, mut part) = (self.ack_of(namespace) == Ack::Fsync, &mut self.durable, Vec::new());
        for _ in 0..most {
            let Some(checkpoint) = &mut log.checkpoint else { break };
            part.clear();
            let next = checkpoint.snapshot.export(checkpoint.next, PART_BYTES, &mut part);
            log.ticket = durable.append(slot, &key, &mut checkpoint.parts, &part, false, disk);
            if let Some(next) = next {
                checkpoint.next = next;
                continue;
            }
            let (entry, Checkpoint { parts, changes_from, .. }) = (checkpoint.entry.as_entry(), &**checkpoint);
            let numbers = [parts.id, parts.pieces.end, log.changes.id, *changes_from].map(u64::to_be_bytes);
            let root = Entry { body: Body::Value(&[entry.value(), numbers.as_flattened()].concat()), ..entry };
            record::entry_key(&mut durable.key, namespace, hash, key.key);
            record::entry_value(
                &mut durable.value,
                durable.deferred.term(hash.partition(self.config.partitions)),
                &root,
            );
            durable.write_for(slot, &key, sync, disk);
            log.ticket = durable.log.last();
            if entry.hold_until.is_some() {
                durable.log.wrote_tombstone(hash, log.ticket);
            }
            let applied = Series { id: log.changes.id, pieces: log.changes.pieces.start..*changes_from };
            log.changes.pieces.start = *changes_from;
            durable.logs.retire(place, namespace, [std::mem::replace(&mut log.parts, parts.clone()), applied]);
            durable.logs.on_root_written(place, log.ticket);
            durable.logs.broken.remove(&place);
            log.checkpoint = None;
        }
        let is_unfinished = log.checkpoint.is_some();
        durable.logs.logs.insert(place, (namespace, log));
        is_unfinished
    }

    /// The background work of the logs: ends those of dropped collections, and continues checkpoints and removals.
    pub(super) fn continue_logs(&mut self, disk: &mut Disk<'_>) {
        for Changed { slot, hash, key } in self.table.take_detached() {
            if self.durable.logs.logs.contains_key(&(hash, slot)) {
                self.store_record(RecordKey::Entry(slot, hash, key), disk);
            }
        }
        while self.durable.logs.step_ticket.is_none()
            && let Some(place) = self.durable.logs.checkpoints.pop_front()
        {
            let last = self.durable.log.last();
            if self.continue_checkpoint(place, STEP_PARTS, disk) {
                self.durable.logs.checkpoints.push_back(place);
            }
            self.durable.logs.step_ticket = Some(self.durable.log.last()).filter(|ticket| *ticket > last);
        }
        let Durable { logs, removals, key, .. } = &mut self.durable;
        while removals.len() < REMOVALS_MAX
            && let Some((hash, Obsolete { namespace, series })) = logs.to_remove.front_mut()
        {
            if series.pieces.is_empty() {
                logs.to_remove.pop_front();
                continue;
            }
            let number = series.pieces.start;
            record::piece_key(key, PieceId { hash: *hash, namespace: *namespace, series: series.id, number });
            // The removal waits while the memory is full of entries that cannot be evicted.
            let growth = removals.growth(key);
            if growth > 0 && !self.table.reserve_more(growth) {
                break;
            }
            series.pieces.start += 1;
            removals.push(key);
        }
    }
}
