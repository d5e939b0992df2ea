//! Persistence: decides which records a shard writes to disk, and restores them after a restart
//! (replica/durable/README.md).
//!
//! The core chooses the records and their format (`record`). The driver provides a durable ordered map from bytes to
//! bytes. After a crash the map contains a prefix of the writes that it was given. Each write has a *ticket*, a rising
//! sequence number. A *barrier* is a synced write that proves all earlier writes synced.
//!
//! Namespaces with `ack = log` or `fsync` store entries, hints and watermarks. The generation (`term`) of each tree is
//! stored too; it voids the records of dropped trees. `storage::changes` and `HintStore` track the changed keys.
//!
//! - `log`: after every batch of inputs the shard writes the current state of those keys
//! - `pending_acks`: votes that wait for these writes
//! - `restore`, `deferred`: restored records wait for their namespaces, and then enter a Syncing replica
//! - `large_log`, `large_restore`: a large collection is stored as a checkpoint and its changes since
//! - `removals`: deletes obsolete records in batches; `flushed`: proves that the flushed ones are gone
//!
//! Invariants:
//! - Without a disk this module costs nothing.
//! - In a durable namespace a replica votes only when its disk has the write. Without a disk it never votes.
//! - A replica agrees to drop a tombstone only once it is synced. Otherwise a crash to an older prefix could bring back
//!   the deleted value.

mod byte_queue;
mod deferred;
mod flushed;
mod large_log;
mod large_restore;
pub(crate) mod log;
pub(crate) mod pending_acks;
pub(crate) mod record;
mod removals;
mod restore;
mod stamps;

pub(crate) use deferred::ColdValue;
pub(crate) use large_restore::Loaded;
pub use record::{
    GapEffect, RestoreError, STORE_KEY_BYTES_MAX, STORE_VALUE_BYTES_MAX, SpaceEffect, gap_effect, is_flushed_record,
    is_piece, space_effect, stored_shard, stored_version,
};

use super::Replica;
use crate::{
    hints::HintStore,
    id::{KeyHash, KeyHasher, NamespaceId, NodeId},
    namespace::Ack,
    outbox::{ShardOutbox, StoreWrite},
    ring::LayoutName,
    stats::ShardStats,
    storage::{Changed, Lookup, LowTrees, Watermarks},
    time::{Mono, Now, Wall},
    value::Hlc,
    view::View,
    wire::peer::{KeyRef, Refusal},
};
use deferred::DeferredRecords;
use log::{RecordKey, WriteLog};
use pending_acks::{PendingAck, PendingAcks};
use removals::Removals;
use std::time::Duration;

/// Changes that wait for the disk may take 1/`OUT_SHARE` of the memory. Beyond that, writes are rejected.
const OUT_SHARE: u64 = 64;
/// The delay before failed writes are retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of failed records, and of watermarks, that one maintenance step writes.
const RETRY_MOST: usize = 256;

/// The parts of a shard that disk writes need beside the replica.
pub(crate) struct Disk<'a> {
    pub(crate) hints: &'a mut HintStore,
    pub(crate) stats: &'a mut ShardStats,
    pub(crate) out: &'a mut dyn ShardOutbox,
}

/// A shard's view of its disk.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    deferred: DeferredRecords,
    log: WriteLog,
    votes: PendingAcks,
    retry_at: Mono,
    /// The newest layout, and the barrier that syncs the data transferred for it.
    transfer_barrier: Option<(LayoutName, u64)>,
    /// The last report to the control plane said that transferred data is not synced.
    unsynced: bool,
    removals: Removals,
    leftovers: flushed::Leftovers,
    resync_barrier: ResyncBarrier,
    stamps: stamps::StampCover,
    logs: large_log::Logs,
    restored_logs: large_restore::RestoredLogs,
    /// A stored record could not be used: it may have been an acknowledged write.
    has_unusable_record: bool,
    /// The store has lost unknown records, and no layout has said yet which copies that concerns.
    is_loss_pending: bool,
    /// Bytes reserved permanently once a namespace is stored, because changes are tracked where no memory can be
    /// requested.
    set_aside: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Whether the data that resync brought is synced to disk. No vote waits for that data, so it needs its own barrier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ResyncBarrier {
    /// Some replicas are still syncing.
    #[default]
    No,
    /// All replicas vote, and this barrier syncs their entries.
    Once(u64),
    /// The barrier is synced. Each later write is covered by its own vote.
    Synced,
}

/// When this node may vote for an entry or hint that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// At once.
    Now,
    /// Once this ticket is stored.
    After(u64),
    /// Never, for this reason.
    Never(Refusal),
}

impl Durable {
    /// The initial state. Restored records may take up to `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { deferred: DeferredRecords::new(bytes_max), ..Self::default() }
    }

    /// See `DeferredRecords::open_tier`.
    pub(super) fn open_tier(&mut self, value_min: u32, bytes: u64) {
        self.deferred.open_tier(value_min, bytes);
    }

    /// Bytes held beside the memtable.
    pub(super) fn bytes(&self) -> u64 {
        self.deferred.bytes()
            + self.removals.bytes()
            + self.logs.bytes()
            + (self.log.bytes() + self.votes.bytes()).max(self.set_aside)
    }

    /// Reserves memory for the first stored namespace. `memory` is the shard's limit.
    pub(super) fn begin(&mut self, memory: u64) {
        self.set_aside = memory / OUT_SHARE;
    }

    /// The number of unconfirmed writes, failed writes and pending removals.
    pub(super) fn waiting_stores(&self) -> u64 {
        (self.log.out() + self.log.failed() + self.removals.len() + self.logs.waiting()) as u64
    }

    /// Whether all replicas have finished their last resync, and its data is synced to disk.
    pub(super) fn is_whole(&self) -> bool {
        self.resync_barrier == ResyncBarrier::Synced
    }

    /// Whether some entries are known to be missing on the disk.
    fn is_incomplete(&self) -> bool {
        self.log.failed() > 0 || self.logs.any_broken()
    }

    /// Whether any namespace's changes are stored.
    fn stores(&self) -> bool {
        self.set_aside > 0
    }
}

impl Replica {
    /// Whether the disk's backlog is too large to accept another write. An eighth of the backlog is reserved for
    /// deletes, which a nearly full disk still stores.
    pub(crate) fn is_disk_behind(&self, is_delete: bool) -> bool {
        let most = self.config.memory / OUT_SHARE;
        let kept = if is_delete { 0 } else { most / 8 };
        self.durable.votes.is_full() || self.durable.log.backlog() > most - kept
    }

    /// Whether any namespace's changes are stored.
    pub(crate) fn is_stored(&self) -> bool {
        self.durable.stores()
    }

    /// When this node may vote for the entry of `key`, in a namespace with this `ack`. Writes pending changes first.
    #[inline]
    pub(crate) fn entry_durability(&mut self, ack: Ack, key: &KeyRef<'_>, disk: &mut Disk<'_>) -> Durability {
        if !ack.is_durable() {
            return Durability::Now;
        }
        let slot = self.slot(key.namespace);
        let durability = self.durability(disk, || Some(RecordKey::Entry(slot?, key.hash, key.key.into())));
        if slot.is_some_and(|slot| self.durable.logs.is_broken(slot, key.hash)) {
            disk.stats.votes_not_stored += 1;
            return Durability::Never(Refusal::NotStored);
        }
        durability
    }

    /// As `entry_durability`, for the hint held for `target`.
    pub(crate) fn hint_durability(
        &mut self,
        ack: Ack,
        target: NodeId,
        key: &KeyRef<'_>,
        disk: &mut Disk<'_>,
    ) -> Durability {
        if !ack.is_durable() {
            return Durability::Now;
        }
        self.durability(disk, || Some(RecordKey::Hint(target, key.hash, key.namespace, key.key.into())))
    }

    fn durability(&mut self, disk: &mut Disk<'_>, record_key: impl FnOnce() -> Option<RecordKey>) -> Durability {
        if !self.config.disk {
            disk.stats.votes_not_stored += 1;
            return Durability::Never(Refusal::NoDisk);
        }
        self.store_changes(disk);
        let log = &self.durable.log;
        if log.failed() > 0 && record_key().is_none_or(|record_key| log.is_failed(&record_key)) {
            disk.stats.votes_not_stored += 1;
            return Durability::Never(Refusal::NotStored);
        }
        if log.last() <= log.stored() { Durability::Now } else { Durability::After(log.last()) }
    }

    /// Whether every write that the previous process acknowledged at level `ack` was kept on disk and is usable.
    pub(crate) fn kept(&self, ack: Ack) -> bool {
        self.config.kept.is_some_and(|least| ack >= least) && !self.durable.has_unusable_record
    }

    /// See `Shard::has_only_stored_data`.
    pub(crate) fn has_only_stored_data(&self) -> bool {
        let is_used = |slot| self.table.has_records(slot) || self.table.has_evicted_since_flush(slot);
        self.namespaces().all(|(_, rules)| rules.ack.is_durable() || !is_used(rules.slot))
    }

    /// Writes the current state of all changed records. Called after every batch of inputs, and before a vote.
    pub(crate) fn store_changes(&mut self, disk: &mut Disk<'_>) {
        if !self.config.disk || self.table.is_unchanged() && disk.hints.is_unchanged() {
            return;
        }
        // Watermarks go first: a record must not leave the disk before the watermark that covers it is stored.
        for (slot, partition) in self.table.take_risen(usize::MAX) {
            self.store_record(RecordKey::Watermarks(slot, partition), disk);
        }
        for changed in self.table.take_changes() {
            self.store_record(RecordKey::Entry(changed.slot, changed.hash, changed.key), disk);
        }
        for (target, (hash, namespace, key)) in disk.hints.take_changes() {
            if self.ack_of(namespace).is_durable() {
                self.store_record(RecordKey::Hint(target, hash, namespace, key), disk);
            }
        }
    }

    /// Gives the disk the changes of the last input.
    pub(crate) fn settle_disk(&mut self, now: Now, disk: &mut Disk<'_>) {
        if self.config.disk {
            self.store_changes(disk);
            self.continue_logs(disk);
            if self.durable.removals.is_due(now.mono) {
                self.remove_some(disk);
            }
            if self.durable.log.is_barrier_wanted() {
                self.store_record(RecordKey::Barrier, disk);
            }
        }
    }

    /// Drops all entries: from memory at once, and from the disk in batches.
    pub(crate) fn remove_entries(&mut self) {
        let Self { table, spaces, durable: Durable { removals, key, .. }, .. } = self;
        table.remove_records(|gone| {
            for Changed { slot, hash, key: name } in gone {
                if let Some(namespace) = spaces.get(usize::from(slot.0)) {
                    record::entry_key(key, *namespace, hash, &name);
                    removals.push(key);
                }
            }
        });
    }

    /// Removes the next batch of obsolete records from the disk. Skips keys that have a new record.
    fn remove_some(&mut self, disk: &mut Disk<'_>) {
        let mut given = self.durable.removals.take(&KeyHasher::new(self.config.cluster));
        given.retain(|key| !self.is_taken(key, disk.hints));
        for key in &given {
            let ticket = self.durable.log.next();
            disk.out.store(&StoreWrite { ticket, sync: false, key, value: None });
        }
        disk.stats.stored_writes += given.len() as u64;
        if !given.is_empty() {
            self.durable.removals.follow(self.durable.log.last(), given);
        }
    }

    /// Whether an entry or hint exists under the key of a record.
    fn is_taken(&self, key: &[u8], hints: &HintStore) -> bool {
        let Some((target, namespace, hash, name)) = record::named(key) else { return !record::is_piece(key) };
        if let Some(target) = target {
            return hints.find_for(target, namespace, hash, name).is_some();
        }
        self.slot(namespace)
            .is_some_and(|slot| matches!(self.table.peek_record(slot, hash, name), Lookup::Found(_) | Lookup::Cold(_)))
    }

    /// Periodic work: writes raised watermarks, and retries failed writes. `all_vote`: no replica of this shard is
    /// syncing.
    pub(crate) fn maintain_disk(&mut self, now: Now, all_vote: bool, disk: &mut Disk<'_>) {
        if !self.config.disk {
            return;
        }
        // Each record takes memory until the disk confirms it, and a full shard has only the disk's reserve.
        let free = self.durable.set_aside.saturating_sub(self.durable.log.bytes() + self.durable.votes.bytes());
        let most = usize::try_from(free / log::TRACKING_BYTES).map_or(RETRY_MOST, |most| most.clamp(1, RETRY_MOST));
        for (slot, partition) in self.table.take_risen(most) {
            self.store_record(RecordKey::Watermarks(slot, partition), disk);
        }
        self.update_resync_barrier(all_vote, disk);
        if self.durable.log.failed() > 0 && now.mono >= self.durable.retry_at {
            for record_key in self.durable.log.take_failed(RETRY_MOST) {
                self.store_record(record_key, disk);
            }
        }
    }

    fn update_resync_barrier(&mut self, all_vote: bool, disk: &mut Disk<'_>) {
        self.durable.resync_barrier = match self.durable.resync_barrier {
            _ if !all_vote => ResyncBarrier::No,
            ResyncBarrier::No if !self.durable.stores() => ResyncBarrier::Synced,
            ResyncBarrier::No if self.durable.is_incomplete() => ResyncBarrier::No,
            ResyncBarrier::No => {
                self.store_record(RecordKey::Barrier, disk);
                ResyncBarrier::Once(self.durable.log.last())
            }
            ResyncBarrier::Once(barrier) if self.durable.log.is_synced(barrier) => ResyncBarrier::Synced,
            unchanged @ (ResyncBarrier::Once(_) | ResyncBarrier::Synced) => unchanged,
        };
    }

    /// Writes the current state of a record.
    pub(super) fn store_record(&mut self, record_key: RecordKey, disk: &mut Disk<'_>) {
        if let RecordKey::Entry(slot, hash, name) = &record_key {
            self.table.on_storing(*hash, None);
            // The store has the only copy of such a value.
            let is_in_store = self.table.stub(*slot, *hash, name).is_some_and(|(_, stub)| stub.place().is_none());
            if is_in_store || self.store_large(*slot, *hash, name, disk) {
                return;
            }
        }
        let ack_of = |namespace| self.rules.get(&namespace).map_or(Ack::Mem, |rules| rules.ack);
        let Durable { key, value, log, deferred, logs, stamps, .. } = &mut self.durable;
        let (mut sync, mut held, mut tombstone) = (false, true, None);
        match &record_key {
            RecordKey::Entry(slot, hash, name) => {
                let Some(namespace) = self.spaces.get(usize::from(slot.0)).copied() else { return };
                sync = ack_of(namespace) == Ack::Fsync;
                record::entry_key(key, namespace, *hash, name);
                match self.table.peek_record(*slot, *hash, name) {
                    // A void record must not be rewritten under the partition's next generation.
                    Lookup::Found(_)
                        if self.leaving.holds((hash.partition(self.config.partitions), self.table.copies(*slot))) =>
                    {
                        held = false;
                    }
                    Lookup::Found(entry) => {
                        record::entry_value(value, deferred.term(hash.partition(self.config.partitions)), &entry);
                        stamps.on_written(entry.version.hlc);
                        // These entries may be collected while the older record that they replace has not expired.
                        let covers_older = !entry.is_live(Wall(0)) || entry.hold_until.is_some();
                        tombstone = covers_older.then_some(*hash);
                    }
                    // A cold value here is in the ring file, so its namespace keeps nothing in the store.
                    Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => held = false,
                }
            }
            RecordKey::Hint(target, hash, namespace, name) => {
                sync = ack_of(*namespace) == Ack::Fsync;
                record::hint_key(key, *target, *namespace, *hash, name);
                match disk.hints.find_for(*target, *namespace, *hash, name) {
                    Some(hint) => record::entry_value(value, 0, &hint.as_entry()),
                    None => held = false,
                }
            }
            RecordKey::Watermarks(slot, partition) => {
                let Some(namespace) = self.spaces.get(usize::from(slot.0)).copied() else { return };
                record::watermarks_key(key, namespace, *partition);
                let watermarks = self.table.watermarks_to_store(*slot, *partition);
                held = watermarks != Watermarks::default();
                record::watermarks_value(value, watermarks);
            }
            RecordKey::Term(trees) => {
                sync = true;
                record::term_key(key, *trees);
                record::term_value(value, deferred.term_of(*trees));
            }
            RecordKey::Barrier => {
                sync = true;
                record::barrier_key(key, self.config.shard.0);
                record::barrier_value(value);
            }
        }
        let ticket = log.next();
        let sync = sync && held;
        disk.out.store(&StoreWrite { ticket, sync, key, value: held.then_some(value.as_slice()) });
        disk.stats.stored_writes += 1;
        if let RecordKey::Entry(slot, hash, _) = &record_key {
            logs.on_replaced(*slot, *hash, ticket);
            self.table.on_storing(*hash, held.then_some(ticket));
        }
        if held {
            let takes_space = space_effect(key, Some(value)) == SpaceEffect::Takes;
            log.follow(ticket, sync, takes_space, record_key);
        }
        if let Some(hash) = tombstone {
            log.wrote_tombstone(hash, ticket);
        }
        if !held {
            self.durable.leftovers.on_removal(ticket);
        }
    }

    /// The driver has stored all tickets up to `through`.
    pub(crate) fn on_stored(&mut self, through: u64) {
        self.durable.log.on_stored(through);
        self.table.on_stored(through);
        self.durable.removals.on_stored(through);
        self.durable.logs.on_stored(through);
    }

    /// The driver did not keep the writes from `from` on. Returns the votes that waited for them.
    pub(crate) fn on_store_failed(&mut self, now: Now, from: u64, stats: &mut ShardStats) -> Vec<PendingAck> {
        let refused = self.durable.votes.take_from(from);
        stats.stored_failures += self.durable.log.on_failed(from);
        stats.votes_not_stored += refused.len() as u64;
        // Repeated failures must not keep postponing the retry.
        if self.durable.retry_at <= now.mono {
            self.durable.retry_at = now.mono + RETRY_AFTER;
        }
        // A failed write may be retried after the barrier that should have covered it.
        if let ResyncBarrier::Once(_) = self.durable.resync_barrier {
            self.durable.resync_barrier = ResyncBarrier::No;
        }
        self.durable.logs.on_failed(from);
        self.durable.leftovers.on_failed(from);
        self.table.on_store_failed(from);
        self.durable.removals.on_failed(from, now.mono + RETRY_AFTER);
        self.durable.transfer_barrier = None;
        refused
    }

    /// A vote waits for this ticket.
    pub(crate) fn park_vote(&mut self, ticket: u64, parked: PendingAck) {
        self.durable.votes.park(ticket, parked);
    }

    /// Takes the next vote, if its ticket is stored.
    pub(crate) fn next_vote(&mut self) -> Option<PendingAck> {
        self.durable.votes.pop(self.durable.log.stored())
    }

    /// Voids the stored records of dropped trees. Returns the pending votes for these trees, which must not be given.
    pub(crate) fn void_trees(&mut self, (partition, copies): LowTrees, disk: &mut Disk<'_>) -> Vec<PendingAck> {
        if !self.durable.stores() {
            return Vec::new();
        }
        let next = self.durable.deferred.term(partition).saturating_add(1);
        self.durable.deferred.set_term((partition, copies), next);
        self.store_record(RecordKey::Term((partition, copies)), disk);
        let rules = &self.rules;
        let goes = |namespace| rules.get(&namespace).is_none_or(|rules| rules.n <= copies);
        self.durable.votes.take(|parked| parked.partition == partition && goes(parked.namespace))
    }

    /// Whether this replica may agree to collect a tombstone, because it is synced. If not, requests a barrier for the
    /// next attempt. An early collection also needs every snapshot without the tombstone to look old (`stamps`).
    pub(crate) fn may_promise(&mut self, namespace: NamespaceId, hash: KeyHash, is_early: bool) -> bool {
        if !self.config.disk || !self.ack_of(namespace).is_durable() {
            return true;
        }
        let Some(slot) = self.slot(namespace) else { return false };
        let Some((key, entry, _)) = self.table.by_hash(slot, hash) else { return false };
        let is_stamped = !is_early || self.durable.stamps.covers(entry.version.hlc);
        let synced = self.durable.log.is_tombstone_synced(hash, &RecordKey::Entry(slot, hash, key.into()));
        if !synced {
            self.durable.log.want_barrier();
        }
        synced && is_stamped
    }

    /// Takes the newest life stamp that all members have stored.
    pub(crate) fn follow_life_stamp(&mut self, now: Now, life: Hlc) {
        let (wall, is_incomplete) = (self.wall(now), self.durable.is_incomplete());
        self.durable.stamps.advance(&mut self.durable.log, is_incomplete, wall, life);
    }

    /// Whether an early collection waits for a new life stamp.
    pub(crate) fn awaits_life_stamp(&self) -> bool {
        self.durable.stamps.is_waiting()
    }

    /// Whether all data transferred here for the newest layout is synced. The former owners rely on that when they drop
    /// it. Call it once the transfer is complete. The first call writes a barrier.
    ///
    /// A shard that has received nothing, and has synced its last resync, needs no barrier. So its full disk holds up
    /// no transition.
    pub(crate) fn is_moved_synced(&mut self, view: &View, has_received: bool, disk: &mut Disk<'_>) -> bool {
        let synced = !has_received && self.durable.is_whole() || self.check_transfer_synced(view, disk);
        self.durable.unsynced = !synced;
        synced
    }

    fn check_transfer_synced(&mut self, view: &View, disk: &mut Disk<'_>) -> bool {
        let Some(newest) = view.newest().map(|ring| ring.name()) else { return true };
        if !self.durable.stores() || view.other_layout.is_none() {
            return true;
        }
        let mut barrier = self.durable.transfer_barrier.filter(|(name, _)| *name == newest).map(|(_, ticket)| ticket);
        let is_synced = self.is_synced_through(&mut barrier, disk);
        self.durable.transfer_barrier = barrier.map(|ticket| (newest, ticket)).or(self.durable.transfer_barrier);
        is_synced
    }

    /// Whether all changes up to a barrier are synced. Without a ticket in `barrier`, it writes one first.
    pub(crate) fn is_synced_through(&mut self, barrier: &mut Option<u64>, disk: &mut Disk<'_>) -> bool {
        if !self.durable.stores() {
            return true;
        }
        if self.durable.is_incomplete() {
            return false;
        }
        if let Some(ticket) = *barrier {
            return self.durable.log.is_synced(ticket);
        }
        self.store_changes(disk);
        self.store_record(RecordKey::Barrier, disk);
        *barrier = Some(self.durable.log.last());
        false
    }

    /// Whether the control plane should call `is_moved_synced` again after a `false`. A failed barrier is retried after
    /// all other failed writes.
    pub(crate) fn may_be_synced_now(&self) -> bool {
        let log = &self.durable.log;
        let due =
            self.durable.transfer_barrier.map_or(!self.durable.is_incomplete(), |(_, barrier)| log.is_synced(barrier));
        self.durable.unsynced && due
    }
}
