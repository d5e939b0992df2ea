//! Eviction: S3-FIFO (Yang et al., SOSP 2023) over the log of segments.
//!
//! New values are on probation in a small queue of about 10 % of the bytes. When their segment is cleaned, used values
//! move to the main queue, and the others become ghosts. A key with a recent ghost goes straight to the main queue.
//! That queue gives a value one more round for each counted use (at most 3). The unit of work is one segment. In
//! the background it is cleaned in slices, because a whole one takes milliseconds.
//!
//! As many ghosts are recent as there are entries. A cache of large values has far more ghosts than that. If all
//! counted, no key would be on probation, and the policy would be no better than LRU.
//!
//! Counters enter the main queue with the highest use count, used or not. An evicted counter restarts at 0, and no
//! client is notified.
//!
//! `tests/bench/hit_ratio.rs` compares the policies with 400,000 keys, memory for a tenth of them, and a fill after
//! each miss. The table has hit ratios in percent. `static` holds the most popular keys from the start:
//!
//! ```text
//!                     LRU  W-TinyLFU  S3-FIFO  memtable  static
//! zipf 0.9          61.81    69.08    69.28    69.31    72.28
//! zipf 1.0          75.92    80.50    80.76    80.80    83.12
//! zipf 1.1          86.87    89.16    89.42    89.50    91.22
//! zipf 1.2          93.72    94.63    94.74    94.84    96.13
//! zipf 0.9 + scans  50.23    58.35    58.51    58.57    62.00
//! zipf 1.0 + scans  61.55    67.79    68.01    68.07    71.03
//! zipf 1.1 + scans  70.39    74.43    75.12    75.17    77.91
//! zipf 1.2 + scans  76.94    78.46    79.34    79.38    82.26
//! ```
//!
//! S3-FIFO leads W-TinyLFU in every row, and needs neither a frequency sketch nor an order of single entries. Promotion
//! after two uses instead of one costs up to 1.4 points. A small queue of 5 % instead of 10 % wins 0.2 at most.
//!
//! Invariants:
//! - Dead bytes are reclaimed first (`memtable::dead_bytes`).
//! - Tombstones, pinned entries and entries of namespaces that never evict survive every cleaning.
//! - Cleaning needs no free memory: the log's spare segment takes the survivors. Slices allocate only within the limit.
//! - Eviction terminates. Each cleaned segment evicts an entry, reclaims bytes or lowers a use count. After
//!   [`SEGMENTS_PER_LEVEL`] segments use counts are ignored.

use super::demotion::{Demotable, Target};
use super::ghosts::Ghost;
use super::memtable::Memtable;
use super::record::Header;
use super::segments::{CLASSES, Class, Handle, Log, handle, slot_of};
use super::{Evicted, NamespaceSlot, Pin};
use crate::id::KeyHash;
use crate::merkle::{entry_hash, gone_at};
use crate::time::Wall;
use crate::value::join::covers;
use crate::value::{Entry, Hlc, Version};

/// The small queue takes 1/`SMALL_SHARE` of the evictable segments.
const SMALL_SHARE: u64 = 10;
/// Uses on probation that move a value to the main queue.
const PROMOTE_USES: u8 = 1;
/// The number of segments that `make_room` cleans before it escalates from `Evict` to `Force`, and then to `All`.
const SEGMENTS_PER_LEVEL: u32 = 8;
/// `make_room` fails after this many consecutive segments that free nothing. That can happen after a namespace became
/// evictable, while unevictable entries of other namespaces share its queue.
const FUTILE_MAX: u32 = 128;
/// A write evicts after this many steps on dead bytes that have freed no memory. That bounds its latency.
const FUTILE_RECLAIMS_MAX: u32 = 64;
/// Ghosts take at most 1/`GHOST_SHARE` of the limit (5 %).
pub(super) const GHOST_SHARE: u64 = 20;
/// Above 1/`TOMBSTONE_SHARE` of the limit (5 %), tombstones are dropped or collected early.
pub(super) const TOMBSTONE_SHARE: u64 = 20;
/// Background eviction starts at this percentage of the memory available to evictable entries.
pub(super) const HIGH_WATER: u128 = 85;

/// Copying so many bytes costs as much as the bookkeeping for one record.
const COPIED_PER_RECORD: usize = 2 << 10;

/// Finds space in the log for a record of a class and size.
type Append = fn(&mut Log, Class, u32) -> Handle;

/// Why a segment is cleaned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleaning {
    /// Evict by the S3-FIFO policy.
    Evict,
    /// Evict regardless of use counts, but keep counters until their count reaches zero.
    Force,
    /// Evict regardless of use counts, counters too.
    All,
    /// Only reclaim dead records.
    Compact,
    /// Drop the oldest tombstones.
    Shed,
    /// Evict the oldest stubs.
    Stubs,
}

/// The result of segment cleaning for one record.
pub(super) enum CleanOutcome {
    Expired,
    Evicted,
    Dropped,
    Tombstoned,
    /// It becomes a stub.
    Demoted(Target),
    /// It is evicted, because it is too small for the tier, the ring file has no room, or the store has not confirmed
    /// it.
    Skipped,
    Kept(Class, u8),
}

impl Evicted {
    /// The ghost that an entry would leave.
    pub(crate) fn of(hash: KeyHash, entry: &Entry<'_>) -> Self {
        let Entry { version, expires_at, hold_until, .. } = *entry;
        let end = expires_at.unwrap_or(Wall(u64::MAX)).max(hold_until.unwrap_or_default());
        let (gone_at, entry_hash) =
            (gone_at(end, crate::merkle::GRACE_MS), entry_hash(hash, version, expires_at, hold_until));
        Self { hash, version, entry_hash, gone_at }
    }
}

impl Memtable {
    /// Evicts entries until `bytes` more fit. Returns whether they do.
    pub fn room_for(&mut self, bytes: u64) -> bool {
        let made = self.free(bytes);
        self.entries.stats.out_of_memory += u64::from(!made);
        made
    }

    /// As `room_for`, but a failure does not count as out of memory.
    pub fn free(&mut self, bytes: u64) -> bool {
        let made = self.make_room(bytes);
        self.settle();
        made
    }

    /// Frees memory to append a record of `needed` bytes and index it under `hash`. It allows for a new tree, because
    /// eviction may take the partition's last entry.
    pub(super) fn room_to_append(&mut self, class: Class, needed: u32, hash: u64) -> bool {
        loop {
            let need = match self.entries.log.growth(class, needed) {
                Some(growth) => {
                    growth
                        + self.entries.index.growth(self.entries.placement.local(hash), hash)
                        + self.entries.trees.leaves_bytes()
                }
                None => match self.clean_one(Cleaning::All, None) {
                    true => continue,
                    false => return false,
                },
            };
            if self.accounted() + need <= self.limit() {
                return true;
            }
            if !self.make_room(need) {
                return false;
            }
        }
    }

    /// Evicts until `need` more bytes fit. Returns `false` if that is impossible.
    pub(super) fn make_room(&mut self, need: u64) -> bool {
        let (mut cleaned, mut futile) = (0, 0);
        let (mut reclaims, mut lowest) = (0, u64::MAX);
        while self.accounted() + need > self.limit() {
            if self.free_large(1) {
                continue;
            }
            let before = self.accounted();
            if before < lowest {
                (reclaims, lowest) = (0, before);
            }
            if reclaims < FUTILE_RECLAIMS_MAX && self.reclaim_dead(None) {
                reclaims += 1;
                continue;
            }
            let cleaning = match cleaned / SEGMENTS_PER_LEVEL {
                0 => Cleaning::Evict,
                1 => Cleaning::Force,
                _ => Cleaning::All,
            };
            if futile == FUTILE_MAX || !self.clean_one(cleaning, None) {
                return self.make_room_of_ghosts(need) || self.release_models() && self.make_room_of_ghosts(need);
            }
            cleaned += 1;
            futile = if self.accounted() < before { 0 } else { futile + 1 };
        }
        true
    }

    /// The last resort when no entry can be evicted: drops the oldest ghosts, as far as that helps. The ghosts created
    /// for this request may be larger than their entries were, and must not exceed the limit.
    fn make_room_of_ghosts(&mut self, need: u64) -> bool {
        let others = self.accounted() - self.entries.ghosts.bytes();
        let target = if others + need < self.limit() { self.limit() - need } else { self.limit() };
        while self.accounted() > target {
            match self.entries.ghosts.pop() {
                Some(ghost) => self.forget_ghost(&ghost),
                None => {
                    self.entries.ghosts.release();
                    break;
                }
            }
        }
        self.accounted() + need <= self.limit()
    }

    /// Cleans the next segment. With a `budget` of records it may stop early. Returns `false` if no segment can free
    /// memory.
    pub(super) fn clean_one(&mut self, cleaning: Cleaning, mut budget: Option<&mut usize>) -> bool {
        // Segments with many dead records come first, because they free memory without an eviction.
        if let Some(slot) = CLASSES.into_iter().find_map(|class| self.most_wasteful(class)) {
            self.clean_within(slot, Cleaning::Compact, budget);
            return true;
        }
        if self.shed_emptied() || self.evict_large_in_turn() {
            return true;
        }
        if self.has_many_stubs() && self.evict_stubs(budget.as_deref_mut()) {
            return true;
        }
        // Fully pinned segments are skipped, so one round over both queues finds any other segment.
        let (small, main) = (self.entries.log.count(Class::Small), self.entries.log.count(Class::Main));
        let (mut small_left, mut main_left) = (small, main);
        while small_left + main_left > 0 {
            let (small, main) = (self.entries.log.class_bytes(Class::Small), self.entries.log.class_bytes(Class::Main));
            let class = if small_left > 0 && (main_left == 0 || small * SMALL_SHARE > small + main) {
                small_left -= 1;
                Class::Small
            } else {
                main_left -= 1;
                Class::Main
            };
            let Some(slot) = self.entries.log.oldest(class) else { continue };
            let segment = *self.entries.log.segment(slot);
            if segment.pinned == segment.used {
                self.entries.log.requeue(slot, class);
                continue;
            }
            if self.clean_within(slot, cleaning, budget.as_deref_mut()) {
                return true;
            }
        }
        for class in CLASSES {
            if let Some(slot) = self.entries.log.most_fragmented(class) {
                self.clean_within(slot, Cleaning::Compact, budget);
                return true;
            }
        }
        let can_wait = budget.is_some();
        if self.demote_for_write() {
            return true;
        }
        // The values that are left wait for the store or for a request. A segment of stubs has far more entries than
        // one of values, so background eviction waits too, and a write evicts the values first.
        if small + main > 0 && cleaning != Cleaning::All && self.entries.log.count(Class::Stubs) > 0 {
            return !can_wait && self.clean_one(Cleaning::All, None);
        }
        self.evict_stubs(budget) || self.evict_large(can_wait)
    }

    /// The most fragmented segment of a class, if a large share of the class is dead.
    pub(super) fn most_wasteful(&self, class: Class) -> Option<u16> {
        let waste = self.entries.log.class_waste(class);
        // Most of the memory may be stubs, and each promotion leaves a dead one.
        let share = if class == Class::Stubs { 16 } else { 4 };
        let is_wasteful = waste * share >= self.entries.log.class_bytes(class)
            && waste >= u64::from(self.entries.log.segment_bytes());
        if is_wasteful { self.entries.log.most_fragmented(class) } else { None }
    }

    /// Evicts the oldest segment of stubs. Returns whether that made progress.
    fn evict_stubs(&mut self, budget: Option<&mut usize>) -> bool {
        self.entries.log.oldest(Class::Stubs).is_some_and(|slot| self.clean_within(slot, Cleaning::Stubs, budget))
    }

    /// As `clean`, but stops when it has used up a `budget`. The records that it has handled are dead, so the next call
    /// continues after them, and the last one frees the segment.
    pub(super) fn clean_within(&mut self, slot: u16, cleaning: Cleaning, budget: Option<&mut usize>) -> bool {
        let Some(budget) =
            budget.filter(|_| self.entries.log.is_closed(slot) && !self.entries.log.stands_alone(handle(slot, 0)))
        else {
            return self.clean(slot, cleaning);
        };
        let segment = *self.entries.log.segment(slot);
        let (mut at, mut progress, mut record) = (0, segment.dead > 0, Vec::new());
        while self.entries.log.segment(slot).generation == segment.generation {
            if at == segment.used {
                return self.clean(slot, cleaning);
            }
            let old = handle(slot, at);
            let header = Header::read(self.entries.log.record(old));
            at += header.capacity();
            if header.is_dead() {
                continue;
            }
            if *budget == 0 {
                return true;
            }
            *budget = budget.saturating_sub(1 + header.needed() as usize / COPIED_PER_RECORD);
            record.clear();
            record.extend_from_slice(&self.entries.log.record(old)[..header.needed() as usize]);
            let outcome = self.clean_outcome(&header, &record, segment.class, cleaning);
            let class = match outcome {
                CleanOutcome::Kept(class, _) => class,
                CleanOutcome::Demoted(_) => Class::Stubs,
                _ => self.class_of_ended(&header),
            };
            let survives =
                matches!(outcome, CleanOutcome::Kept(..) | CleanOutcome::Tombstoned | CleanOutcome::Demoted(_));
            let fits = |growth| self.accounted() + growth <= self.limit();
            if survives && !self.entries.log.growth(class, header.needed()).is_some_and(fits) {
                return self.clean(slot, cleaning) || progress;
            }
            progress |= self.clean_record(&header, &record, old, outcome, Log::append);
            self.entries.log.kill(old);
        }
        self.entries.stats.segments_cleaned += 1;
        progress
    }

    /// Reclaims the dead records of a segment. Evicts nothing.
    pub(super) fn compact(&mut self, slot: u16) {
        self.clean(slot, Cleaning::Compact);
    }

    /// Moves the survivors of a segment to the end of their queues, and frees the segment. Returns whether it made
    /// progress: freed memory, or at least lowered a use count.
    fn clean(&mut self, slot: u16, cleaning: Cleaning) -> bool {
        self.entries.stats.segments_cleaned += 1;
        let segment = *self.entries.log.segment(slot);
        let data = self.entries.log.take(slot);
        if data.len() != self.entries.log.segment_bytes() as usize {
            return self.clean_lone(slot, data, cleaning);
        }
        let mut progress = segment.dead > 0;
        let mut at = 0;
        while at < segment.used {
            let record = &data[at as usize..];
            let header = Header::read(record);
            at += header.capacity();
            if header.is_dead() {
                continue;
            }
            let old = handle(slot, at - header.capacity());
            let outcome = self.clean_outcome(&header, record, segment.class, cleaning);
            progress |= self.clean_record(&header, record, old, outcome, Log::append_survivor);
        }
        self.entries.log.release(slot, data);
        self.requeue_mixed();
        progress
    }

    /// Moves or drops the record at `old`. Returns whether that is progress.
    #[inline]
    fn clean_record(
        &mut self,
        header: &Header,
        record: &[u8],
        old: Handle,
        outcome: CleanOutcome,
        append: Append,
    ) -> bool {
        match outcome {
            CleanOutcome::Kept(class, frequency) => {
                let new = append(&mut self.entries.log, class, header.needed());
                self.move_record(header, record, old, new, frequency);
                frequency != header.frequency() || class != self.entries.log.segment(slot_of(old)).class
            }
            CleanOutcome::Tombstoned => {
                let mut copy = record[..header.needed() as usize].to_vec();
                self.make_tombstone(header, &mut copy);
                let (class, header) = (self.class_of_ended(header), Header::read(&copy));
                let new = append(&mut self.entries.log, class, header.needed());
                self.move_record(&header, &copy, old, new, 0);
                true
            }
            CleanOutcome::Demoted(target) => {
                let stub = self.demote(header, record, target);
                let header = Header::read(&stub);
                let new = append(&mut self.entries.log, Class::Stubs, header.needed());
                self.move_record(&header, &stub, old, new, 0);
                true
            }
            gone @ (CleanOutcome::Expired | CleanOutcome::Evicted | CleanOutcome::Skipped | CleanOutcome::Dropped) => {
                self.entries.index.remove(self.entries.placement.local(header.hash), header.hash, old);
                self.lose(header, record, &gone);
                true
            }
        }
    }

    /// Cleans a segment that holds one large record. The record is never copied; the segment is requeued instead.
    fn clean_lone(&mut self, slot: u16, mut data: Box<[u8]>, cleaning: Cleaning) -> bool {
        let header = Header::read(&data);
        let class = self.entries.log.segment(slot).class;
        let handle = handle(slot, 0);
        if header.is_dead() {
            self.entries.log.release(slot, data);
            return true;
        }
        let clean_outcome = self.clean_outcome(&header, &data, class, cleaning);
        match clean_outcome {
            CleanOutcome::Kept(to, frequency) => {
                Header::read(&data).set_frequency(&mut data, frequency);
                self.entries.log.put_back(slot, data);
                self.entries.log.requeue(slot, to);
                frequency != header.frequency() || to != class
            }
            CleanOutcome::Tombstoned => {
                if header.is_pinned() {
                    self.entries.log.note_unpinned(handle, header.capacity());
                }
                self.make_tombstone(&header, &mut data);
                self.entries.log.put_back(slot, data);
                self.entries.log.cut(handle);
                self.note(handle);
                self.entries.log.requeue(slot, self.class_of_ended(&header));
                true
            }
            CleanOutcome::Demoted(target) => {
                let stub = self.demote(&header, &data, target);
                self.entries.log.release(slot, data);
                self.append_lone_stub(&stub, handle);
                true
            }
            CleanOutcome::Expired | CleanOutcome::Evicted | CleanOutcome::Skipped | CleanOutcome::Dropped => {
                self.entries.index.remove(self.entries.placement.local(header.hash), header.hash, handle);
                self.lose(&header, &data, &clean_outcome);
                self.entries.log.release(slot, data);
                true
            }
        }
    }

    pub(super) fn move_record(&mut self, header: &Header, record: &[u8], old: Handle, new: Handle, frequency: u8) {
        let needed = header.needed();
        let into = self.entries.log.record_mut(new);
        into[..needed as usize].copy_from_slice(&record[..needed as usize]);
        let mut header = *header;
        header.set_slack(into, 0);
        header.set_frequency(into, frequency);
        self.note(new);
        self.note_moved(&header, new);
        self.entries.index.replace(self.entries.placement.local(header.hash), header.hash, old, new);
        self.entries.stats.moved_bytes += u64::from(needed);
    }

    /// Turns an expired value into a tombstone that lasts until the expiry of the value that it replaced
    /// (storage/README.md, "Expiry"). A live value becomes a lasting ghost.
    pub(super) fn make_tombstone(&mut self, header: &Header, record: &mut [u8]) {
        self.count(header, false);
        if self.count_ended(header, record) {
            header.disinherit(record);
        }
        Header::read(record).make_tombstone(record);
        self.count(&Header::read(record), true);
    }

    /// The queue for the tombstone that cleaning makes of a record.
    fn class_of_ended(&self, header: &Header) -> Class {
        if self.evicts_volatile(header.namespace()) { Class::Held } else { Class::Tombstones }
    }

    /// The outcome for one record.
    #[inline]
    fn clean_outcome(&self, header: &Header, record: &[u8], class: Class, cleaning: Cleaning) -> CleanOutcome {
        match self.tier_outcome(header, record, class, cleaning) {
            CleanOutcome::Evicted | CleanOutcome::Skipped if self.needs_lasting_ghost(header, record) => {
                CleanOutcome::Tombstoned
            }
            outcome => outcome,
        }
    }

    /// As `policy_outcome`. With a tier, a live value is demoted instead of evicted.
    #[inline]
    fn tier_outcome(&self, header: &Header, record: &[u8], class: Class, cleaning: Cleaning) -> CleanOutcome {
        let outcome = self.policy_outcome(header, record, class, cleaning);
        if !self.has_tier()
            || !matches!(outcome, CleanOutcome::Evicted)
            || header.live_until(record) <= self.entries.wall.0
        {
            return outcome;
        }
        let can_wait = cleaning != Cleaning::All;
        let stays = CleanOutcome::Kept(if class == Class::Small { class } else { Class::Main }, header.frequency());
        match self.demotable(header, record, class == Class::Main || header.frequency() > 0) {
            Demotable::Never if self.is_too_small(header) => CleanOutcome::Skipped,
            Demotable::Never => outcome,
            Demotable::NoRoom => CleanOutcome::Skipped,
            Demotable::Now(target) if !can_wait || !self.is_in_use(header.hash) => CleanOutcome::Demoted(target),
            Demotable::Now(_) | Demotable::Soon if can_wait => stays,
            Demotable::Now(_) | Demotable::Soon => CleanOutcome::Skipped,
        }
    }

    fn policy_outcome(&self, header: &Header, record: &[u8], class: Class, cleaning: Cleaning) -> CleanOutcome {
        let evictable = self.may_evict(header);
        if self.entries.is_unswept(header.namespace(), header.hlc) {
            return CleanOutcome::Expired;
        }
        if header.due(record) <= self.entries.wall.0 && !self.may_be_renewed(header, record) {
            match self.needs_tombstone(header, record) {
                true => return CleanOutcome::Tombstoned,
                false => return CleanOutcome::Expired,
            }
        }
        if header.is_tombstone() || self.is_linked_and_emptied(header) {
            let dropped = evictable && cleaning == Cleaning::Shed && !header.is_pinned();
            let class = if evictable { Class::Tombstones } else { Class::Held };
            return if dropped { CleanOutcome::Dropped } else { CleanOutcome::Kept(class, 0) };
        }
        if !evictable {
            return CleanOutcome::Kept(Class::Held, header.frequency());
        }
        if header.is_stub() {
            let is_evicted = cleaning == Cleaning::Stubs || self.is_overwritten(header, record);
            return match (is_evicted, header.live_until(record) <= self.entries.wall.0) {
                (true, true) if self.needs_tombstone(header, record) => CleanOutcome::Tombstoned,
                (true, _) => CleanOutcome::Evicted,
                (false, _) => CleanOutcome::Kept(Class::Stubs, header.frequency()),
            };
        }
        let stay = match class {
            Class::Small => Class::Small,
            Class::Main | Class::Tombstones | Class::Held | Class::Stubs => Class::Main,
        };
        // A segment can hold the headers of gigabytes, so large collections have their own eviction.
        if header.is_pinned() || header.is_large() {
            return CleanOutcome::Kept(stay, header.frequency());
        }
        let over = header.expires_at(record).is_some_and(|at| at <= self.entries.wall);
        match cleaning {
            Cleaning::Compact | Cleaning::Shed | Cleaning::Stubs => CleanOutcome::Kept(stay, header.frequency()),
            Cleaning::Evict | Cleaning::Force | Cleaning::All if over && self.needs_tombstone(header, record) => {
                CleanOutcome::Tombstoned
            }
            // Expired but within the grace period: it leaves a ghost, because other replicas still have its hash in
            // their trees.
            Cleaning::Evict | Cleaning::Force | Cleaning::All if over => CleanOutcome::Evicted,
            Cleaning::Force if header.frequency() > 0 && header.is_counter() => {
                CleanOutcome::Kept(Class::Main, header.frequency() - 1)
            }
            Cleaning::Force | Cleaning::All => CleanOutcome::Evicted,
            Cleaning::Evict => match (stay, header.frequency()) {
                (Class::Small, _) if header.is_counter() => CleanOutcome::Kept(Class::Main, 3),
                (Class::Small, uses) if uses >= PROMOTE_USES => CleanOutcome::Kept(Class::Main, 0),
                (Class::Small, _) | (_, 0) => CleanOutcome::Evicted,
                (_, uses) => CleanOutcome::Kept(Class::Main, uses - 1),
            },
        }
    }

    /// Whether an expired value must stay as a tombstone, because the value that it replaced has not expired.
    pub(super) fn needs_tombstone(&self, header: &Header, record: &[u8]) -> bool {
        let hold = gone_at(header.hold_until(record).unwrap_or(Wall(0)), crate::merkle::GRACE_MS);
        !header.is_tombstone() && hold > self.entries.wall && header.hold_until(record) > header.expires_at(record)
    }

    /// Accounts for a record that leaves the index. If it becomes a ghost, the ghost inherits its actor reference.
    pub(super) fn lose(&mut self, header: &Header, record: &[u8], clean_outcome: &CleanOutcome) {
        self.count(header, false);
        self.note_gone(header, record);
        let gone = self.entry_hash(header, record);
        let version = Version { hlc: Hlc(header.hlc), actor: self.entries.actors.resolve(header.actor()) };
        match clean_outcome {
            // No client misses an expired value, so it does not count as an eviction.
            CleanOutcome::Evicted if header.live_until(record) <= self.entries.wall.0 => {
                self.entries.stats.expired += 1;
                self.make_ghost(header, record, gone);
                return;
            }
            CleanOutcome::Evicted | CleanOutcome::Skipped => {
                if matches!(clean_outcome, CleanOutcome::Skipped) {
                    self.count_skipped(header);
                }
                self.count_eviction(header.namespace());
                self.entries.stats.counters_evicted += u64::from(header.is_counter());
                self.make_ghost(header, record, gone);
                return;
            }
            CleanOutcome::Dropped => {
                self.entries.stats.tombstones_dropped += 1;
                let local = self.entries.placement.local(header.hash);
                let rises = self.entries.watermarks.raise_tombstone(header.namespace(), local, version);
                self.entries.stats.tombstone_watermark_raised += u64::from(rises);
                if rises {
                    self.note_watermark(header.namespace(), local);
                }
            }
            CleanOutcome::Expired => self.entries.stats.expired += 1,
            CleanOutcome::Tombstoned | CleanOutcome::Demoted(_) | CleanOutcome::Kept(..) => unreachable!("those stay"),
        }
        self.tree_remove(header.namespace(), header.hash, gone);
        self.entries.actors.release(header.actor());
    }

    /// Makes a ghost of the record at `handle`. The caller frees memory for the ghost afterwards.
    pub(super) fn evict_record(&mut self, handle: Handle) {
        let header = Header::read(self.entries.log.record(handle));
        let without_value = self.entries.log.record(handle)[..(header.needed() - header.value_len()) as usize].to_vec();
        self.entries.index.remove(self.entries.placement.local(header.hash), header.hash, handle);
        self.lose(&header, &without_value, &CleanOutcome::Evicted);
        self.entries.log.kill(handle);
    }

    /// Turns an evicted record into a ghost, and drops older ghosts to stay within their share.
    fn make_ghost(&mut self, header: &Header, record: &[u8], entry_hash: u64) {
        let (actor, namespace) = (header.actor(), header.namespace());
        self.remember(Ghost::new(header.hash, header.hlc, entry_hash, actor, namespace, header.gone_at(record)));
    }

    /// Stores a ghost that its tree and actor already count. If it does not fit, the watermark rises instead.
    fn remember(&mut self, ghost: Ghost) {
        self.entries.watermarks.note_forgotten(ghost.namespace, self.entries.ghost_version(&ghost).hlc);
        let growth = self.entries.ghosts.growth(ghost.hash);
        if self.trim_ghosts(growth) {
            if self.entries.is_stored(ghost.namespace) {
                let (version, local) = (self.entries.ghost_version(&ghost), self.entries.placement.local(ghost.hash));
                if self.entries.watermarks.raise_ghosted(ghost.namespace, local, version) {
                    self.note_watermark(ghost.namespace, local);
                }
            }
            self.entries.ghosts.push(ghost);
        } else {
            self.forget_ghost(&ghost);
        }
    }

    /// Adopts another replica's ghost, and drops the local entry of the key if that is older. Returns `false` and
    /// changes nothing if the entry is pinned, or the ghost does not fit.
    pub(crate) fn adopt(&mut self, slot: NamespaceSlot, evicted: &Evicted) -> bool {
        let adopted = self.try_adopt(slot, evicted);
        self.settle();
        adopted
    }

    /// Records an entry that is too large for this shard as evicted. Returns `false` if the namespace does not evict,
    /// or `adopt` fails.
    pub(crate) fn evict_on_arrival(&mut self, slot: NamespaceSlot, hash: KeyHash, entry: &Entry<'_>) -> bool {
        let evicted = Evicted::of(hash, entry);
        let is_evicted = self.may_adopt(slot, &evicted) && self.adopt(slot, &evicted);
        if is_evicted {
            self.count_eviction(slot.0);
        }
        is_evicted
    }

    fn try_adopt(&mut self, slot: NamespaceSlot, evicted: &Evicted) -> bool {
        let Evicted { hash, version, entry_hash, mut gone_at } = *evicted;
        // A namespace that does not evict here must not forget an entry because another replica did.
        if !self.may_adopt(slot, evicted) || self.is_void_ghost(slot, evicted) {
            return true;
        }
        let growth = |table: &Self| {
            table.entries.actors.growth(version.actor)
                + table.entries.ghosts.growth(hash.0)
                + table.entries.trees.leaves_bytes()
        };
        let mut need = 0;
        // Eviction may free ghost memory that this ghost would have used, so check again.
        while need < growth(self) {
            need = growth(self);
            if !self.make_room(need) {
                return false;
            }
        }
        let held = self.entries.find_by_hash(slot, hash);
        if let Some(handle) = held {
            let header = Header::read(self.entries.log.record(handle));
            if covers(Version { hlc: Hlc(header.hlc), actor: self.entries.actors.resolve(header.actor()) }, version) {
                return true;
            }
            if header.is_pinned() {
                return false;
            }
        }
        if self.ghost_by_hash(hash).is_some_and(|known| covers(known, version)) {
            return true;
        }
        let Some(actor) = self.entries.actors.acquire(version.actor) else { return false };
        // The other replica may not have known which value its entry replaced, and how long that one would have lasted.
        if let Some(handle) = held {
            let record = self.entries.log.record(handle);
            gone_at = gone_at.max(Wall(Header::read(record).gone_at(record)));
            self.drop_record(handle);
        }
        if let Some(older) = self.entries.ghosts.remove(hash.0) {
            gone_at = gone_at.max(Wall(older.gone_at()));
            self.tree_remove(older.namespace, older.hash, older.entry_hash);
            self.entries.actors.release(older.actor);
        }
        self.entries.trees.add(
            self.entries.copies_of(slot.0),
            self.entries.placement.local(hash.0),
            hash.0,
            entry_hash,
        );
        let ghost = Ghost::new(hash.0, version.hlc.0, entry_hash, actor, slot.0, gone_at.0);
        self.remember(ghost);
        true
    }

    /// Drops the oldest ghosts until `growth` more bytes fit in their share. Returns `false` if that is impossible.
    pub(super) fn trim_ghosts(&mut self, growth: u64) -> bool {
        while self.entries.ghosts.bytes() + growth > self.limit() / GHOST_SHARE {
            match self.entries.ghosts.pop() {
                Some(ghost) => self.forget_ghost(&ghost),
                None => return false,
            }
        }
        true
    }

    /// Drops the ghost of a key that was written again, and returns whether it had one. `successor` is the new record.
    /// If that expires before the ghost, the eviction watermark rises, so that older versions stay out afterwards.
    #[inline]
    pub(super) fn replace_ghost(&mut self, hash: u64, successor: Handle) -> bool {
        let Some(&ghost) = self.entries.ghosts.lookup(hash) else { return false };
        let record = self.entries.log.record(successor);
        if Header::read(record).gone_at(record) >= ghost.gone_at() {
            return self.drop_ghost(hash);
        }
        self.entries.ghosts.remove(hash);
        self.forget_ghost(&ghost);
        true
    }

    fn forget_ghost(&mut self, ghost: &Ghost) {
        let version = self.entries.ghost_version(ghost);
        let local = self.entries.placement.local(ghost.hash);
        let rises = self.entries.watermarks.raise_evicted(ghost.namespace, local, version);
        self.entries.stats.evicted_watermark_raised += u64::from(rises);
        if rises {
            self.note_watermark(ghost.namespace, local);
        }
        self.tree_remove(ghost.namespace, ghost.hash, ghost.entry_hash);
        self.entries.actors.release(ghost.actor);
    }

    /// Drops the oldest tombstones, a segment at a time, until evictable namespaces are within their tombstone quota.
    pub(super) fn shed_tombstones(&mut self) {
        let mut left = self.entries.log.count(Class::Tombstones);
        let quota = self.limit() / TOMBSTONE_SHARE;
        // The tombstones of a namespace that recently became evictable are in other queues.
        while self.entries.stats.tombstone_bytes.min(self.entries.log.class_bytes(Class::Tombstones)) > quota
            && left > 0
        {
            left -= 1;
            let Some(slot) = self.entries.log.oldest(Class::Tombstones) else { return };
            self.clean(slot, Cleaning::Shed);
        }
    }

    /// Drops the oldest segment of tombstones if they exceed their quota together with the emptied collections that
    /// cleaning has moved there. Returns whether that made progress.
    fn shed_emptied(&mut self) -> bool {
        let quota = self.limit() / TOMBSTONE_SHARE;
        let emptied =
            if self.entries.log.class_bytes(Class::Tombstones) > quota { self.linked_emptied_bytes() } else { 0 };
        emptied > 0
            && emptied + self.entries.stats.tombstone_bytes > quota
            && self.entries.log.oldest(Class::Tombstones).is_some_and(|slot| self.clean(slot, Cleaning::Shed))
    }

    /// Whether background eviction is due: less than 15 % of the memory available to evictable entries is free.
    /// Unevictable entries, stubs and reserved bytes do not count as available. Otherwise a cache beside many
    /// unevictable entries would evict every write at once. It is also due above the ceiling.
    pub(super) fn is_high(&self) -> bool {
        if self.large.has_garbage() {
            return false;
        }
        if self.is_above_ceiling() {
            return true;
        }
        let (evictable, unevictable) = (self.large_bytes(true), self.large_bytes(false));
        let all = self.entries.log.segments_bytes() + evictable + unevictable;
        let held = self.entries.log.class_bytes(Class::Held) + self.entries.log.class_bytes(Class::Stubs) + unevictable;
        let free = u128::from(self.limit().saturating_sub(self.accounted()));
        let rest = u128::from(self.limit().saturating_sub(self.reserved())) * u128::from(all - held);
        free * 100 * u128::from(all) < rest * (100 - HIGH_WATER)
    }

    /// One step of background eviction, which takes its records off `budget`; false when there is nothing to evict.
    pub(super) fn evict_in_background(&mut self, budget: &mut usize) -> bool {
        self.reclaim_dead(Some(budget)) || self.clean_one(Cleaning::Evict, Some(budget))
    }

    pub(super) fn pin_of(&self, handle: Handle) -> Pin {
        let hlc = Header::read(self.entries.log.record(handle)).hlc;
        Pin { handle, generation: self.entries.log.generation(handle).expect("the handle is live"), hlc }
    }

    pub(super) fn pin_of_key(&self, slot: NamespaceSlot, hash: u64, key: &[u8]) -> Option<Pin> {
        self.entries.find(slot, hash, key).map(|handle| self.pin_of(handle))
    }

    pub(super) fn set_pinned(&mut self, handle: Handle, pinned: bool) {
        let record = self.entries.log.record_mut(handle);
        let mut header = Header::read(record);
        header.set_pinned(record, pinned);
        if pinned {
            self.entries.log.note(handle, u64::MAX, header.capacity());
        } else {
            self.entries.log.note_unpinned(handle, header.capacity());
        }
    }

    /// Makes a pinned write evictable again. Does nothing if the write was replaced or dropped.
    pub fn unpin(&mut self, pin: Pin, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        let is_match = |handle| {
            let record = self.entries.log.record(handle);
            let header = Header::read(record);
            let same = header.hash == hash.0 && header.namespace() == slot.0 && header.hlc == pin.hlc;
            (same && !header.is_dead() && header.key(record) == key).then_some(header.is_pinned())
        };
        // A slot keeps its generation while its records stay where they are, so the handle still starts a record.
        let there = self.entries.log.generation(pin.handle) == Some(pin.generation);
        let found = match there.then(|| is_match(pin.handle)).flatten() {
            Some(pinned) => Some((pin.handle, pinned)),
            None => self.entries.find(slot, hash.0, key).and_then(|handle| Some((handle, is_match(handle)?))),
        };
        if let Some((handle, true)) = found {
            self.set_pinned(handle, false);
        }
    }
}
