//! Expiry: a bounded background sweep over the segments that contain expired entries.
//!
//! Each segment knows when its first record is due, including a minute of grace, and is walked only then. An entry that
//! replaced a longer-lived one becomes a tombstone until that one's expiry (storage/README.md, "Expiry"). This file
//! does not decide which entries clients see.
//!
//! While a link lags, expired typed values of its namespace stay whole. The other region may have renewed them, and a
//! tombstone would not show that both copies have the same base.

use super::{
    NamespaceSlot, Put,
    memtable::Memtable,
    record::Header,
    segments::{Class, Handle, handle, slot_of},
};
use crate::time::Wall;

/// The minimum interval between passes in milliseconds, so that many short TTLs do not keep the sweep busy.
const PASS_MS: u64 = 1_000;

/// Skipping this many records costs as much as dropping one, which updates the index and a tree. If both counted the
/// same, a large pass would outlast a time step of the trees, and they could never be compared.
pub(super) const PASSED_PER_DROP: usize = 16;

/// A step of eviction counts as at least so many records, whatever it has freed.
const STEP_RECORDS_MIN: usize = 16;

/// The sweep returns to a value that awaits a renewal after this many milliseconds.
const RENEWAL_CHECK_MS: u64 = 30_000;

/// The progress of the sweep.
pub(super) struct Sweep {
    /// No segment is due before this wall time, in milliseconds.
    due: u64,
    /// No pass begins before this wall time.
    not_before: u64,
    pass: Option<SweepPass>,
}

/// The position of a pass of the sweep.
#[derive(Clone, Copy)]
pub(super) struct SweepPass {
    /// The next segment.
    slot: u16,
    /// The earliest due time seen so far.
    earliest: u64,
}

impl Default for Sweep {
    fn default() -> Self {
        Self { due: u64::MAX, not_before: 0, pass: None }
    }
}

impl Sweep {
    /// A record with this due time was written.
    pub(super) fn expect(&mut self, due: u64) {
        self.due = self.due.min(due);
        if let Some(SweepPass { earliest, .. }) = &mut self.pass {
            *earliest = (*earliest).min(due);
        }
    }

    /// Whether a record that was due by `wall` may still exist.
    pub(super) fn has_due(&self, wall: u64) -> bool {
        self.due <= wall
    }

    /// The pass under way, or a new one if it is due.
    #[inline]
    pub(super) fn due_pass(&self, now: Wall) -> Option<SweepPass> {
        let is_due = self.due <= now.0 && self.not_before <= now.0;
        self.pass.or(is_due.then_some(SweepPass { slot: 0, earliest: u64::MAX }))
    }

    /// Keeps the position that a pass has reached. A pass that `has_more` continues there; any other ends.
    pub(super) fn advance(&mut self, pass: SweepPass, has_more: bool, now: Wall) {
        if has_more {
            self.pass = Some(pass);
        } else {
            *self = Self { due: pass.earliest, not_before: now.0.saturating_add(PASS_MS), pass: None };
        }
    }
}

impl Memtable {
    /// Does background work: drops expired entries, evicts above a quota or 85 % of the limit, and shrinks empty
    /// tables. It drops about `records_max` records. Returns whether more work is due now.
    pub fn work(&mut self, now: Wall, records_max: usize) -> bool {
        self.wall = now;
        let mut budget = records_max;
        let swept = self.sweep_flushed(&mut budget) | self.sweep_step(&mut budget);
        self.forget_ended_ghosts(&mut budget);
        let released = self.release_expired_in_background(&mut budget);
        let searched = self.search_reclaimable(&mut budget);
        let demoted = self.work_on_tier(&mut budget);
        let trimmed = self.keep_quotas(records_max);
        self.free_large(records_max / PASSED_PER_DROP);
        let mut stuck = false;
        while budget > 0 && self.is_high() && !self.ring().is_some_and(|ring| ring.is_catching_up()) {
            let before = budget;
            if !self.evict_in_background(&mut budget) {
                stuck = true;
                break;
            }
            budget = budget.min(before.saturating_sub(STEP_RECORDS_MIN));
        }
        // Eviction leaves tombstones of expired values, for example of counters that got their expiry after they were
        // created.
        self.shed_tombstones();
        // The ghosts of small values may temporarily take more memory than their eviction freed.
        self.make_room(0);
        self.shrink_one();
        self.maintain_models();
        self.settle();
        swept
            || released
            || searched
            || self.has_reclaims()
            || demoted
            || self.large.has_garbage()
            || trimmed
            || self.ghosts.is_due(self.wall.0)
            || (!stuck && self.is_high())
    }

    /// Whether a namespace keeps its expired values and fields now.
    pub(super) fn awaits_renewals(&self, slot: NamespaceSlot) -> bool {
        self.is_lagging(slot) && self.has_memory_for_expired(slot)
    }

    /// Whether expired values and fields may stay in a namespace. They must not make a write fail.
    pub(crate) fn has_memory_for_expired(&self, slot: NamespaceSlot) -> bool {
        self.is_evictable(slot.0) || self.unevictable_usage().bytes < self.limit() / 2 && !self.is_nearly_refusing(slot)
    }

    /// Whether another region may have renewed this record after its expiry.
    pub(super) fn may_be_renewed(&self, header: &Header, record: &[u8]) -> bool {
        self.awaits_renewals(NamespaceSlot(header.namespace())) && !header.is_tombstone() && header.is_typed(record)
    }

    /// Whether an expired value stays whole, in place of its tombstone.
    fn awaits_renewal(&self, header: &Header, record: &[u8]) -> bool {
        self.may_be_renewed(header, record) && self.needs_tombstone(header, record)
    }

    /// Keeps an expired value in the trees, as if it had replaced a value without an expiry. Returns `false` without
    /// memory for that.
    fn hold_for_renewal(&mut self, header: &Header, handle: Handle) -> bool {
        let slot = NamespaceSlot(header.namespace());
        let put = self.hold(slot, handle, Some(Wall(u64::MAX)), header.is_pinned(), super::Reserve::Keep);
        let is_held = matches!(put, Put::Applied { .. });
        if !is_held {
            // The sweep must get past this record.
            self.set_lagging(Vec::new());
        }
        is_held
    }

    /// Moves `pass` through the segments. Returns whether `budget` has ended first.
    pub(super) fn sweep_segments(&mut self, pass: &mut SweepPass, budget: &mut usize) -> bool {
        while pass.slot < self.log.slots() {
            if *budget == 0 {
                return true;
            }
            if self.log.segment(pass.slot).due <= self.wall.0 && !self.sweep_segment(pass.slot, budget) {
                continue;
            }
            *budget = budget.saturating_sub(1);
            pass.earliest = pass.earliest.min(self.log.segment(pass.slot).due);
            pass.slot += 1;
        }
        false
    }

    /// Drops the ghosts of expired entries. They protect nothing, so no watermark rises.
    fn forget_ended_ghosts(&mut self, budget: &mut usize) {
        if self.ghosts.is_due(self.wall.0) {
            for ghost in self.ghosts.take_ended(self.wall.0, budget) {
                self.tree_remove(ghost.namespace, ghost.hash, ghost.entry_hash);
                self.actors.release(ghost.actor);
            }
        }
    }

    /// Drops the expired records of a segment. Returns `false` if it must run again.
    fn sweep_segment(&mut self, slot: u16, budget: &mut usize) -> bool {
        let generation = self.log.segment(slot).generation;
        let (mut at, mut passed, mut earliest) = (0, 0, u64::MAX);
        while self.log.segment(slot).generation == generation && at < self.log.segment(slot).used {
            let handle = handle(slot, at);
            let record = self.log.record(handle);
            let header = Header::read(record);
            let due = header.due(record);
            at += header.capacity();
            passed += 1;
            if header.is_dead() {
                continue;
            }
            if due > self.wall.0 {
                earliest = earliest.min(due);
                continue;
            }
            if self.awaits_renewal(&header, record) {
                earliest = earliest.min(self.wall.0 + RENEWAL_CHECK_MS);
                continue;
            }
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            if self.may_be_renewed(&header, record) && !header.is_stub() {
                if !self.hold_for_renewal(&header, handle) {
                    return false;
                }
                earliest = earliest.min(self.wall.0 + RENEWAL_CHECK_MS);
            } else if self.needs_tombstone(&header, record) {
                self.make_tombstone_in_place(&header, handle);
                let record = self.log.record(handle);
                earliest = earliest.min(Header::read(record).due(record));
            } else {
                self.stats.expired += 1;
                self.drop_record(handle);
            }
        }
        if self.log.segment(slot).generation == generation {
            self.log.segment_mut(slot).due = earliest;
        }
        *budget = budget.saturating_sub(passed / PASSED_PER_DROP);
        true
    }

    pub(super) fn make_tombstone_in_place(&mut self, header: &Header, handle: Handle) {
        if header.is_pinned() {
            self.log.note_unpinned(handle, header.capacity());
        }
        self.count(header, false);
        let record = self.log.record_mut(handle);
        Header::read(record).make_tombstone(record);
        self.count(&Header::read(self.log.record(handle)), true);
        self.stats.expired += 1;
        if self.log.stands_alone(handle) {
            self.log.cut(handle);
            let class = if self.is_evictable(header.namespace()) { Class::Tombstones } else { Class::Held };
            self.log.requeue(slot_of(handle), class);
        } else {
            self.log.trim(handle, header);
        }
        self.note(handle);
    }

    /// Shrinks the nearly empty tables of one partition, chosen by the clock.
    fn shrink_one(&mut self) {
        let partitions = self.index.partitions() as u64;
        let local = usize::try_from(self.wall.0 % partitions).expect("below the number of partitions");
        let log = &self.log;
        self.index.shrink(local, |handle| Header::read(log.record(handle)).hash);
        self.ghosts.shrink(local);
    }
}
