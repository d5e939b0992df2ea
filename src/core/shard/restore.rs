//! Loads the records that an earlier process stored (protocol.md, "Disks").
//!
//! The driver passes every record before the first input. The records are checked at once, and moved into the memtable
//! when a view names their namespaces. That takes seconds for a few million records. So a starting shard loads a few
//! thousand at a time, and its thread does other work in between.
//!
//! The first view with a layout waits until all are loaded. Until then the shard rejects requests, like any shard
//! without a layout. It also writes nothing to the disk, because new watermarks must not replace the stored ones.
//!
//! A restored replica is Syncing like an empty one, but its peers have less to send. If all owners restart together, no
//! acknowledged write is lost. Unusable records are counted, and void or useless ones are removed from the disk.
//!
//! The directories of the SSD tier become hidden stubs, which resync confirms (protocol.md, "SSD tier").

use super::Shard;
use crate::{
    anti_entropy::incomplete::Loss,
    durable::{
        ColdValue, Loaded, RestoreError,
        record::{self, Record},
    },
    hints::{HintStore, is_dead},
    id::KeyHasher,
    outbox::ShardOutbox,
    storage::Put,
    tier::{Place, directory::Directory},
    time::{Mono, Now},
    view::View,
    wire::{
        anti_entropy::KeyItem,
        peer::{KeyRef, ReplicaState},
    },
};
use std::{sync::Arc, time::Duration};

/// Restored bytes that are moved into the memtable before the shard accounts for the rest again.
const MOVE_STEP: u64 = 16 * 1024;
/// Records and bytes that a starting shard loads in one step: a few milliseconds.
const START_RECORDS: usize = 10_000;
const START_BYTES: u64 = 4 << 20;
/// Between two such steps the thread does other work.
const START_PAUSE: Duration = Duration::from_millis(1);

/// A view that waits until the stored records of its namespaces are loaded.
#[derive(Debug)]
pub(super) struct PendingView {
    view: Arc<View>,
    pub(super) next_step: Mono,
}

impl Shard {
    /// Takes a record of an earlier process. Call it for each record, in any order, before any input.
    ///
    /// # Errors
    /// The record cannot be used. It is counted and skipped, and peers send its entry again.
    pub fn restore(&mut self, now: Now, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        self.replica.observe(now);
        let restored = self.replica.take_record(key, value);
        match restored {
            Ok(()) => self.stats.restored += 1,
            Err(_) => self.stats.restore_errors += 1,
        }
        if !self.hidden.is_empty() {
            self.hidden.shrink_to(self.replica.hidden_bytes_max());
        }
        restored
    }

    /// The store has lost unknown records, to damage or because it could not be read. Call it before any input.
    pub fn restore_loss(&mut self) {
        self.replica.note_store_lost();
    }

    /// Takes a directory of an earlier process's ring, and returns the one before it, if the shard wants that too. Call
    /// it after `open_tier` and before any input, first with the last `TierCommand::Directory`.
    ///
    /// Stored records take memory from directories, so a large store should be restored first.
    pub fn restore_directory(&mut self, record: &[u8]) -> Option<Place> {
        let directory = Directory::read(record).filter(|directory| self.replica.continue_ring(directory.place))?;
        // The rest is for the last growth step of a buffer.
        let bytes_max = self.replica.hidden_bytes_max() / 16 * 15;
        for item in directory.items.iter().rev().take_while(|item| self.replica.is_in_ring(item.place)) {
            let hash = self.hasher.hash(item.namespace, item.key);
            let partition = hash.partition(self.config.partitions);
            let is_own = partition.0 % self.config.shards == self.config.shard.0;
            if is_own && !self.hidden.push(partition, hash, item, bytes_max) {
                return None;
            }
        }
        directory.previous.filter(|previous| self.replica.is_in_ring(*previous))
    }

    /// A peer lists an entry or ghost that this copy lacks. Returns whether a hidden stub has supplied it. The checks
    /// are those for an entry that arrives.
    pub(crate) fn confirm_hidden(&mut self, now: Now, listed: &KeyItem) -> bool {
        let KeyItem { namespace, hash, version, .. } = *listed;
        let partition = hash.partition(self.config.partitions);
        let rules = self.replica.live_rules(namespace).filter(|rules| rules.uses_ring() && !listed.gone);
        let Some(slot) = rules.map(|rules| rules.slot) else { return false };
        let Some(confirmed) = self.hidden.take(partition, listed) else { return false };
        let Some(item) = confirmed.item() else { return false };
        let watermark = self.ownership.tombstone_watermark(partition, namespace);
        let key = KeyRef { namespace, hash, key: item.key };
        // The stub may need the memory that was just freed.
        self.reserve();
        !self.locks.contains(hash)
            && self.replica.may_have_forgotten(slot, &key, version, watermark).is_none()
            && self.replica.restore_stub(now, slot, hash, &item)
    }

    /// Drops hidden stubs when their partition is ready, when memory is short, or after the time limit.
    pub(super) fn drop_unneeded_hidden(&mut self, now: Mono) {
        if self.hidden.is_empty() {
            return;
        }
        if self.view.ring.is_some() && self.view.state != ReplicaState::Fallback {
            let (readiness, copies) = (self.anti_entropy.readiness(), 1..=self.replica.copies_max());
            self.hidden.retain(|partition| copies.clone().any(|copies| readiness.is_syncing((copies, partition))));
        }
        self.hidden.shrink_to(self.replica.hidden_bytes_max());
        self.hidden.expire(now);
    }

    /// Applies a view, at once or after the stored records are loaded.
    pub(super) fn receive_view(&mut self, now: Now, view: &Arc<View>, out: &mut dyn ShardOutbox) {
        self.pending_view = None;
        let starts = self.view.ring.is_none() && view.ring.is_some() && view.resets == self.view.resets;
        if starts && (self.replica.records_waiting() > START_RECORDS || self.replica.has_logs_to_load()) {
            if let Some(time) = view.time {
                self.replica.follow(time, now);
            }
            self.learn_namespaces(now, view);
            if self.load_restored(now, START_RECORDS, START_BYTES) {
                self.pending_view = Some(PendingView { view: Arc::clone(view), next_step: now.mono + START_PAUSE });
                return;
            }
        }
        self.on_view(now, view, out);
    }

    /// Continues to load records for the waiting view, if the next step is due.
    pub(super) fn continue_restore(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        if let Some(pending_view) = self.pending_view.take_if(|pending_view| pending_view.next_step <= now.mono) {
            self.receive_view(now, &pending_view.view, out);
        }
    }

    /// Loads restored records of known namespaces, up to about `records_max` and `bytes_max`. Returns whether more are
    /// left.
    pub(super) fn load_restored(&mut self, now: Now, records_max: usize, bytes_max: u64) -> bool {
        let Some(waiting) = self.replica.records_to_hold() else { return false };
        let hasher = KeyHasher::new(self.config.cluster);
        let (mut looked_at, mut moved) = (0, 0);
        for _ in 0..waiting.min(records_max) {
            let Some((key, value, cold)) = self.replica.next_record(&hasher) else { break };
            let bytes = (key.len() + value.len()) as u64;
            (looked_at, moved) = (looked_at + bytes, moved + bytes);
            let Ok(read) = record::read(&key, &value) else { continue };
            let mut budget = bytes_max.saturating_sub(looked_at);
            let is_loaded = self.load_record(now, &key, &read, cold, &mut budget);
            looked_at = bytes_max - budget;
            if !is_loaded && self.replica.put_back(&read, &key, &value, cold).is_err() {
                self.stats.restore_errors += 1;
            }
            if moved >= MOVE_STEP {
                moved = 0;
                self.reserve();
            }
            if looked_at >= bytes_max {
                break;
            }
        }
        if self.replica.has_records_to_hold() {
            return true;
        }
        self.replica.remove_unused_logs();
        for (tree, namespace, newest) in self.replica.forget_lost_records() {
            self.anti_entropy.incomplete_mut().lose_records(tree, namespace, Loss::Memory, newest);
        }
        false
    }

    /// Loads the record with the store key `stored`. `false`: its namespace is not known yet, or it is a large
    /// collection that needs more than `budget` bytes.
    fn load_record(
        &mut self,
        now: Now,
        stored: &[u8],
        read: &Record<'_>,
        cold: Option<ColdValue>,
        budget: &mut u64,
    ) -> bool {
        let wall = self.replica.wall(now);
        match *read {
            Record::Entry { namespace, hash, key, term, entry } => {
                let Some(rules) = self.replica.rules(namespace).copied() else { return false };
                if self.replica.is_void_record(&rules, hash, term, entry.version) {
                    self.replica.remove_record(stored);
                    return true;
                }
                let place = KeyRef { namespace, hash, key };
                let held = if let Some(cold) = cold {
                    Some(self.replica.restore_cold(now, rules.slot, &place, &entry, cold))
                } else if entry.is_large() {
                    match self.replica.load_large(now, rules.slot, &place, &entry, budget) {
                        Loaded::Partly => return false,
                        Loaded::Stored(put) => Some(put),
                        Loaded::ToJoin(entry, large) => {
                            self.merge_large(now, rules.slot, &place, &entry.as_entry(), Some(*large))
                        }
                        Loaded::Damaged => {
                            self.stats.restore_errors += 1;
                            // The root stays, so that the next start finds the loss too.
                            let is_lost = !rules.evictable && entry.is_live(wall);
                            if !(is_lost && self.note_lost_key(&place, &entry, false)) {
                                self.replica.remove_record(stored);
                            }
                            None
                        }
                    }
                } else if self.replica.lacks_mutations_of(rules.slot, &place, &entry) {
                    self.merge_entry(now, rules.slot, &place, &entry)
                } else {
                    Some(self.replica.restore(now, rules.slot, &place, &entry))
                };
                if matches!(held, Some(Put::OutOfMemory | Put::TooLarge)) {
                    self.stats.restore_errors += 1;
                    self.replica.lose_record(read);
                }
            }
            Record::Hint { target, namespace, hash, key, entry } => {
                let Some(rules) = self.replica.rules(namespace).copied() else { return false };
                let room = self.make_room_for(HintStore::cost(key, &entry));
                let lives = !rules.gone && entry.version > self.replica.flushed(rules.slot);
                let useful = rules.ack.is_durable() && lives;
                let kept = useful && room && self.hints.restore(wall, target, namespace, hash, key, &entry);
                if !kept && useful && !is_dead(&entry, wall) {
                    // It stays on the disk, for a restart with more memory.
                    self.stats.restore_errors += 1;
                    self.replica.lose_record(read);
                    self.mark_urgent(hash);
                } else if !kept {
                    self.replica.remove_record(stored);
                }
            }
            Record::Watermarks { namespace, partition, watermarks } => {
                let Some(rules) = self.replica.rules(namespace).copied() else { return false };
                if rules.evictable {
                    self.replica.restore_watermarks(rules.slot, partition, watermarks);
                } else {
                    self.replica.restore_collection_watermark(now, partition, watermarks.tombstone.hlc);
                }
            }
            Record::Term { .. } | Record::Barrier | Record::Piece { .. } => {}
        }
        true
    }
}
