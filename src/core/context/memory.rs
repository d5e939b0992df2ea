//! Keeps the memory of a shard within one limit: the memtable gets what the rest leaves, and evicts entries for it.

use super::Context;
use super::ledger::Account;
use super::readiness;
use super::snapshots::Snapshots;

/// Memory outside the memtable is accounted in multiples of this many bytes.
const RESERVE_STEP: u64 = 16 * 1024;
/// The memory limit divided by this is reserved for requests in flight.
const SET_ASIDE_SHARE: u64 = 64;
/// The memory limit divided by this is reserved for the state of repair, which must fit even if nothing can be evicted.
const BACKGROUND_SHARE: u64 = 128;
/// The table of requests in flight and their heap bytes may each take the memory limit divided by this.
pub(crate) const REQUESTS_SHARE: u64 = 16;

/// Whether requests in flight may own `bytes` more. A value larger than their whole share is admitted while the other
/// requests own little.
#[inline]
pub(crate) fn may_own(cx: &Context, bytes: u64) -> bool {
    let share = cx.config.memory / REQUESTS_SHARE;
    let share = if bytes > share { bytes + share / 4 } else { share };
    cx.ledger.of(Account::RequestHeap) + bytes <= share
}

impl Context {
    /// Reserves `bytes` outside the memtable, evicting entries if necessary. Returns whether they fit.
    #[inline]
    pub(crate) fn make_room_for(&mut self, bytes: u64) -> bool {
        let held = self.held() + bytes;
        held <= self.replica.reserved() || self.reserve_more(held)
    }

    #[cold]
    fn reserve_more(&mut self, held: u64) -> bool {
        let fits = self.replica.room_for(held - self.replica.reserved());
        if fits {
            self.set_aside(held);
        }
        fits
    }

    /// As `make_room_for`, for the state of repair, which has its own reserve.
    pub(crate) fn make_room_in_background(&mut self, bytes: u64) -> bool {
        self.background() + bytes <= self.config.memory / BACKGROUND_SHARE || self.make_room_for(bytes)
    }

    /// Whether requests in flight may buffer `bytes` more. May evict entries.
    pub(crate) fn may_buffer(&mut self, bytes: u64) -> bool {
        may_own(self, bytes) && self.make_room_for(bytes)
    }

    /// See `Shard::hold_for_links`.
    pub(crate) fn hold_for_links(&mut self, bytes: u64) {
        let held = self.held() - self.ledger.of(Account::Links) + bytes;
        if held <= self.replica.reserved() || self.replica.free(held - self.replica.reserved()) {
            self.ledger.post(Account::Links, bytes);
            self.reserve();
        }
    }

    /// Whether the data outside the memtable leaves too little free memory for a few more inputs.
    pub(crate) fn is_tight(&self) -> bool {
        let more = self.held().saturating_sub(self.replica.reserved()) + RESERVE_STEP;
        more > self.replica.room_beside(0)
    }

    /// Tells the memtable what the shard holds beside it, so that one limit covers all.
    pub(crate) fn reserve(&mut self) {
        self.set_aside(self.held());
    }

    /// Whether a snapshot or a pull may keep the pages that an edit replaces.
    #[inline]
    pub(crate) fn has_snapshots(&self) -> bool {
        self.snapshots.bytes() > 0 || self.pulls.len() > 0
    }

    /// Drops snapshots and pulls if their pages keep the shard above its limit.
    #[inline]
    pub(crate) fn keep_limit(&mut self) {
        if self.snapshots.readers.len() > 0
            && let Some(least) = self.replica.snapshot_cutoff()
        {
            self.snapshots.readers.drop_taken_below(least);
        }
        if self.replica.is_over_limit() && !self.replica.free(0) {
            self.drop_snapshots();
        }
    }

    /// The snapshots behind hints go last, because they may be the only copies of a write.
    #[cold]
    fn drop_snapshots(&mut self) {
        self.snapshots.drop_leased();
        self.drop_pulls();
        self.reserve();
        if !self.replica.free(0) {
            self.snapshots = Snapshots::default();
            self.reserve();
            self.replica.free(0);
        }
    }

    /// Bytes of the state of repair: hints in flight, anti-entropy, pulls and range transfer.
    #[inline]
    fn background(&self) -> u64 {
        let pulls = self.pulls.bytes() + self.waiters.for_pulls().bytes;
        self.ledger.background() + self.readiness.incomplete().bytes() + pulls + self.snapshots.bytes()
    }

    /// Bytes reserved for lists of partitions, which grow at moments when no memory can be requested.
    #[inline]
    fn listed_partitions(&self) -> u64 {
        let partitions = self.config.partitions.div_ceil(self.config.shards.max(1));
        readiness::bytes_of_lists(u64::from(partitions), self.replica.copies_max())
    }

    /// Bytes that the shard holds beside the memtable.
    fn held(&self) -> u64 {
        let background = self.background().max(self.config.memory / BACKGROUND_SHARE) + self.listed_partitions();
        let disks = self.replica.disk_bytes() + self.replica.tier_bytes() + self.hidden.bytes();
        let gate = self.locks.bytes() + self.waiters.for_locks().bytes + self.waiters.for_loads().bytes;
        self.ledger.foreground() + self.hints.bytes() + gate + disks + background
    }

    /// Charges `held` bytes to the memtable. It rounds up, unless the rounding would exceed the limit. The minimum lets
    /// a full shard that may not evict still answer.
    fn set_aside(&mut self, held: u64) {
        let rounded = held.max(self.config.memory / SET_ASIDE_SHARE).div_ceil(RESERVE_STEP) * RESERVE_STEP;
        if rounded == self.replica.reserved() {
            return;
        }
        let room = self.replica.room_beside(self.replica.reserved());
        let reserved = rounded.min(room.max(held));
        if reserved != self.replica.reserved() {
            self.replica.set_reserved(reserved);
        }
    }
}
