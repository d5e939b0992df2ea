//! Declares namespaces, accounts their memory, and keeps their quotas (`memory_max`).
//!
//! A namespace above its quota first releases its expired values (`memtable::dead_bytes`). It then evicts its own
//! entries with the CLOCK (second chance) algorithm. Its hand visits only segments that have its records, so the size
//! of other namespaces does not matter. An entry stays if it was used since the hand last passed. A write evicts at
//! least its own size. Background work evicts the rest, for example after the quota was lowered, or while writes were
//! pinned. A namespace without eviction rejects writes above its quota instead. Tombstones have a separate limit.
//!
//! Counters are evicted only if they crowd out other entries, because an evicted counter silently restarts at 0.

use super::{
    NAMESPACE_SLOTS_MAX, NamespaceSlot, Reserve,
    eviction::{CleanOutcome, TOMBSTONE_SHARE},
    expiry::PASSED_PER_DROP,
    memtable::Memtable,
    record::Header,
    segments::{Class, Handle, handle, namespace_bit},
};
use crate::{id::KeyHash, time::Wall, value::Hlc};

/// With `Reserve::Use` a namespace without eviction may exceed its quota by 1/`QUOTA_RESERVE_SHARE`. Full owners hold
/// slightly different entries, and a new copy must take them all.
const QUOTA_RESERVE_SHARE: u64 = 10;

/// The settings and statistics of a namespace in the memtable.
#[derive(Clone, Copy, Default)]
pub(super) struct Namespace {
    pub(super) evictable: bool,
    pub(super) volatile: super::memtable::VolatileShare,
    pub(super) copies: u8,
    /// Whether its changes are tracked for the disk.
    pub(super) stored: bool,
    /// Whether its streams drop acknowledged entries when memory is short.
    pub(super) trims_streams: bool,
    /// Versions at or below it are void.
    pub(super) flush_timestamp: Hlc,
    /// Flush timestamps up to this one have retired, except `flush_timestamp`.
    pub(super) retired: Hlc,
    /// The next partition with void records or retired flush marks to drop; `None`: all are dropped.
    pub(super) swept: Option<usize>,
    /// Until then a typed value may have flushed elements, because this node edited it before it knew of the flush.
    pub(super) repaired_by: Wall,
    /// Bytes of its entries. `quota` is their limit.
    pub(super) bytes: u64,
    pub(super) quota: u64,
    /// Bytes of the tombstones of deletes. `buried` counts those of expired values.
    pub(super) deleted: u64,
    pub(super) buried: u64,
    /// The part of `bytes` in emptied collections, and in values marked as expired.
    pub(super) absent: u64,
    /// The part of `bytes` in counters.
    pub(super) counters: u64,
    /// The part of `bytes` in the trees of large collections.
    pub(super) large: u64,
    /// Entries evicted so far.
    pub(super) evictions: u64,
    pub(super) hand: ClockHand,
    /// When a search for its expired values last freed too little.
    searched_at: Wall,
}

impl Namespace {
    /// Without entries and without a limit.
    pub(super) fn new(evictable: bool, copies: u8) -> Self {
        Self { evictable, copies, quota: u64::MAX, ..Self::default() }
    }

    /// Bytes of entries that clients can never see again.
    pub(super) fn garbage(&self) -> u64 {
        self.deleted + self.buried + self.absent
    }
}

/// Bytes of one slot in the table of namespaces.
pub(super) const NAMESPACE_BYTES: u64 = size_of::<Option<Namespace>>() as u64;
/// Counters are evicted when they leave less than 1/`BESIDE_COUNTERS_SHARE` of the quota to other entries.
const BESIDE_COUNTERS_SHARE: u64 = 16;
/// The maximum work of one write for a quota, in visited records: about a millisecond.
const WRITE_WORK_MAX: usize = 1 << 16;
/// A write evicts up to this many bytes beyond its own size, so that the next writes evict nothing.
const WRITE_BATCH_BYTES: u64 = 16 << 10;
/// Quota eviction gets this multiple of the normal background budget, so that a lowered quota takes effect soon.
const BACKGROUND_FACTOR: usize = 4;
/// Eviction stops when a namespace is 1/`BELOW_SHARE` below its quota.
const BELOW_SHARE: u64 = 64;
/// After a search for expired values has freed too little, the next one waits for this many milliseconds.
const SEARCH_PAUSE_MS: u64 = 16;

/// The next record that a namespace's eviction visits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClockHand {
    slot: u16,
    /// The segment generation in which `offset` is valid.
    generation: u32,
    offset: u32,
}

/// One eviction run in a namespace that exceeds its quota.
struct Trim {
    namespace: u16,
    /// The run ends when the namespace has at most this many bytes.
    target: u64,
    /// The hash of the key that was just written.
    spared: Option<u64>,
    /// The remaining work, in visited records.
    budget: usize,
    /// Visited entries that are evictable now or in a later round.
    candidates: usize,
}

impl Memtable {
    /// Declares a namespace before its first use, or changes its settings. The watermarks of an evictable namespace
    /// take 32 bytes per partition, and so do the trees of each number of copies.
    ///
    /// # Panics
    /// If `slot` is not below [`NAMESPACE_SLOTS_MAX`].
    pub fn namespace(&mut self, slot: NamespaceSlot, evictable: bool, copies: u8) {
        assert!(slot.0 < NAMESPACE_SLOTS_MAX, "a namespace slot has 13 bits");
        let at = usize::from(slot.0);
        // If nothing can be evicted, the new tables exceed the limit. Puts are then rejected until memory is free
        // again.
        let growth = self.entries.watermarks.growth(slot, evictable, self.entries.placement.count())
            + self.entries.trees.declare_growth(copies);
        self.make_room(growth + NAMESPACE_BYTES * (at as u64 + 1));
        self.entries.trees.declare(copies);
        if self.entries.namespaces.len() <= at {
            self.entries.namespaces.reserve_exact(at + 1 - self.entries.namespaces.len());
            self.entries.namespaces.resize(at + 1, None);
        }
        let before = self.entries.namespaces[at];
        let fresh = Namespace::new(evictable, copies);
        self.entries.namespaces[at] = Some(before.map_or(fresh, |before| Namespace { evictable, copies, ..before }));
        if let Some(before) = before.filter(|before| before.copies != copies) {
            self.move_between_trees(slot.0, before.copies, copies);
        }
        if let Some(before) = before.filter(|before| before.evictable != evictable) {
            self.change_kind(&before, evictable);
        }
        self.entries.watermarks.declare(slot, evictable, self.entries.placement.count());
        self.settle();
    }

    /// A namespace became evictable or unevictable, so its tombstones count against the other quota. If it became
    /// evictable, the segments that are never evicted join the main queue. Cleaning later moves the unevictable entries
    /// of other namespaces back.
    fn change_kind(&mut self, namespace: &Namespace, evictable: bool) {
        let Namespace { bytes, deleted, buried, .. } = *namespace;
        let stats = &mut self.entries.stats;
        if evictable {
            stats.tombstone_bytes += deleted + buried;
            stats.held_tombstone_bytes -= deleted;
            while bytes > 0
                && let Some(slot) = self.entries.log.oldest(Class::Held)
            {
                self.entries.log.requeue(slot, Class::Main);
            }
        } else {
            stats.tombstone_bytes -= deleted + buried;
            stats.held_tombstone_bytes += deleted;
        }
    }

    /// Adds a record to the statistics, or subtracts it.
    pub(super) fn count(&mut self, header: &Header, added: bool) {
        self.count_volatile(header, added);
        let namespace = self.entries.namespaces[usize::from(header.namespace())].as_mut();
        let namespace = namespace.expect("a namespace is declared before its first use");
        let (stats, size) = (&mut self.entries.stats, u64::from(header.needed()));
        let step = |gauge: &mut u64, by: u64| *gauge = if added { *gauge + by } else { *gauge - by };
        if !header.is_tombstone() {
            step(&mut stats.entries, 1);
            if header.is_garbage() {
                step(&mut namespace.absent, size);
            }
            if header.is_stub() {
                step(&mut stats.stubs, 1);
                step(&mut stats.stub_value_bytes, u64::from(header.cold_len()));
                step(&mut stats.stub_store_bytes, if header.has_position() { 0 } else { header.cold_len().into() });
            }
            if header.is_counter() {
                step(&mut namespace.counters, size);
            }
            if header.is_large() && !added {
                self.large.note_gone(header);
            }
            return step(&mut namespace.bytes, size);
        }
        step(&mut stats.tombstones, 1);
        step(if header.has_expiry() { &mut namespace.buried } else { &mut namespace.deleted }, size);
        if namespace.evictable {
            step(&mut stats.tombstone_bytes, size);
        } else if !header.has_expiry() {
            step(&mut stats.held_tombstone_bytes, size);
        }
    }

    /// Limits the memory for entries of a declared namespace, in bytes of this shard; `None`: there is no limit.
    pub(crate) fn set_quota(&mut self, slot: NamespaceSlot, quota: Option<u64>) {
        let namespace = self.entries.namespaces[usize::from(slot.0)].as_mut();
        namespace.expect("a namespace is declared before its first use").quota = quota.unwrap_or(u64::MAX);
    }

    /// Bytes of all entries of a namespace.
    pub fn bytes_of(&self, slot: NamespaceSlot) -> u64 {
        self.entries.namespaces.get(usize::from(slot.0)).copied().flatten().map_or(0, |namespace| namespace.bytes)
    }

    /// Whether a namespace has an entry or a tombstone.
    pub(crate) fn has_records(&self, slot: NamespaceSlot) -> bool {
        let namespace = self.entries.namespaces.get(usize::from(slot.0)).copied().flatten();
        namespace.is_some_and(|it| it.bytes + it.deleted + it.buried > 0)
    }

    /// Entries of a namespace that were evicted since it was declared.
    pub fn evictions_of(&self, slot: NamespaceSlot) -> u64 {
        self.entries.namespaces.get(usize::from(slot.0)).copied().flatten().map_or(0, |namespace| namespace.evictions)
    }

    pub(super) fn count_eviction(&mut self, namespace: u16) {
        self.entries.stats.evictions += 1;
        if let Some(Some(namespace)) = self.entries.namespaces.get_mut(usize::from(namespace)) {
            namespace.evictions += 1;
        }
    }

    /// Whether a namespace has a quota.
    pub(crate) fn has_quota(&self, slot: NamespaceSlot) -> bool {
        self.entries.namespaces[usize::from(slot.0)].is_some_and(|space| space.quota < u64::MAX)
    }

    /// Whether `more` bytes would exceed the namespace's quota.
    pub(super) fn exceeds_quota(&self, namespace: u16, more: u64) -> bool {
        self.entries.namespaces[usize::from(namespace)].is_some_and(|space| space.bytes + more > space.quota)
    }

    /// As `exceeds_quota`, even if a namespace without eviction evicted all its volatile entries.
    pub(super) fn lacks_quota(&self, namespace: u16, more: u64, reserve: Reserve) -> bool {
        let above = |quota: u64| if reserve == Reserve::Use { quota / QUOTA_RESERVE_SHARE } else { 0 };
        let exceeds = |space: Namespace| space.bytes + more > space.quota.saturating_add(above(space.quota));
        self.exceeds_quota(namespace, more) && self.unevictable_part(namespace).is_some_and(exceeds)
    }

    /// Whether replacing `found` with a value of `needed` bytes grows its namespace beyond the quota.
    pub(super) fn outgrows_quota(
        &self,
        slot: NamespaceSlot,
        found: Option<Handle>,
        needed: u32,
        reserve: Reserve,
    ) -> bool {
        let old = found.map(|handle| Header::read(self.entries.log.record(handle))).filter(|old| !old.is_tombstone());
        let before = old.filter(|old| !self.is_cached(old)).map_or(0, |old| old.needed());
        needed > before && self.lacks_quota(slot.0, u64::from(needed - before), reserve)
    }

    /// Whether `more` bytes of tombstones would exceed the limit of a namespace without eviction. Without a quota,
    /// tombstones may take all free memory.
    pub(super) fn exceeds_tombstone_quota(&self, namespace: u16, more: u64) -> bool {
        let share = self.limit() / TOMBSTONE_SHARE;
        self.entries.namespaces[usize::from(namespace)]
            .is_some_and(|space| space.deleted + more > space.quota.max(share))
    }

    /// Evicts entries after a write of `size` bytes exceeded the namespace's quota. Spares the key hash `written`.
    #[cold]
    pub(super) fn keep_quota_after_write(&mut self, namespace: u16, written: u64, size: u64) {
        let Some(Namespace { bytes, quota, .. }) = self.entries.namespaces[usize::from(namespace)] else { return };
        let target = (quota - quota / BELOW_SHARE).max(bytes.saturating_sub(size + WRITE_BATCH_BYTES));
        self.trim(&mut Trim { namespace, target, spared: Some(written), budget: WRITE_WORK_MAX, candidates: 0 });
        // Ghosts take memory at once, but evicted entries free theirs only with their segment.
        self.make_room(0);
    }

    /// Evicts entries of all namespaces that are above their limits. Returns whether more work is due now.
    pub(super) fn keep_quotas(&mut self, records_max: usize) -> bool {
        let mut budget = records_max.saturating_mul(PASSED_PER_DROP * BACKGROUND_FACTOR);
        for namespace in (0..NAMESPACE_SLOTS_MAX).take(self.entries.namespaces.len()) {
            let over = self.entries.namespaces[usize::from(namespace)].filter(|it| it.bytes > it.quota);
            let over = over.filter(|it| it.evictable || self.cached_bytes(namespace) > 0);
            let Some(Namespace { quota, .. }) = over else { continue };
            let mut trim = Trim { namespace, target: quota - quota / BELOW_SHARE, spared: None, budget, candidates: 0 };
            self.trim(&mut trim);
            budget = trim.budget;
        }
        budget == 0 && records_max > 0
    }

    fn is_trimmed(&self, trim: &Trim) -> bool {
        trim.budget == 0 || self.bytes_of(NamespaceSlot(trim.namespace)) <= trim.target
    }

    /// Releases the namespace's expired values until the target is reached, or the budget is spent.
    fn trim_expired(&mut self, trim: &mut Trim) {
        let at = usize::from(trim.namespace);
        if self.entries.namespaces[at]
            .is_some_and(|it| self.entries.wall.0.abs_diff(it.searched_at.0) < SEARCH_PAUSE_MS)
        {
            return;
        }
        for slot in 0..self.entries.log.slots() {
            let segment = self.entries.log.segment(slot);
            if segment.release_at <= self.entries.wall.0 && segment.namespaces & namespace_bit(trim.namespace) != 0 {
                let mut records = trim.budget / PASSED_PER_DROP;
                self.release_segment(slot, trim.spared, &mut records);
                trim.budget = records * PASSED_PER_DROP;
                if self.is_trimmed(trim) {
                    return;
                }
            }
        }
        if let Some(namespace) = &mut self.entries.namespaces[at] {
            namespace.searched_at = self.entries.wall;
        }
    }

    /// Moves the namespace's hand until the target is reached, the budget is spent, or a round finds no candidate.
    fn trim(&mut self, trim: &mut Trim) {
        self.trim_expired(trim);
        let Some(Namespace { mut hand, .. }) = self.entries.namespaces[usize::from(trim.namespace)] else { return };
        let mut futile = 0;
        while !self.is_trimmed(trim) && futile <= u32::from(self.entries.log.slots()) {
            let candidates = trim.candidates;
            trim.budget -= 1;
            if self.trim_segment(&mut hand, trim) {
                hand = ClockHand { slot: (hand.slot + 1) % self.entries.log.slots(), generation: 0, offset: 0 };
            }
            futile = if trim.candidates == candidates { futile + 1 } else { 0 };
        }
        if let Some(namespace) = &mut self.entries.namespaces[usize::from(trim.namespace)] {
            namespace.hand = hand;
        }
    }

    /// Moves the hand through its segment. Returns whether it reached the end.
    fn trim_segment(&mut self, hand: &mut ClockHand, trim: &mut Trim) -> bool {
        let (slot, segment) = (hand.slot, *self.entries.log.segment(hand.slot));
        let is_held = segment.class == Class::Held && self.evicts_volatile(trim.namespace);
        if is_held || segment.namespaces & namespace_bit(trim.namespace) == 0 {
            return true;
        }
        if hand.generation != segment.generation {
            *hand = ClockHand { slot, generation: segment.generation, offset: 0 };
        }
        let mut remaining = if hand.offset == 0 { 0 } else { segment.namespaces };
        while hand.offset < segment.used {
            if self.is_trimmed(trim) {
                return false;
            }
            let handle = handle(slot, hand.offset);
            let header = Header::read(self.entries.log.record(handle));
            hand.offset += header.capacity();
            trim.budget -= 1;
            if header.is_dead() {
                continue;
            }
            if !self.pass(handle, trim) {
                remaining |= namespace_bit(header.namespace());
            } else if self.entries.log.segment(slot).generation != segment.generation {
                // That was the last record, and the segment was freed.
                return true;
            }
        }
        self.entries.log.segment_mut(slot).namespaces = remaining;
        // Compact now, or the dead bytes would cause evictions in other namespaces.
        if self.entries.log.segment(slot).dead > self.entries.log.segment_bytes() / 2 {
            self.compact(slot);
        }
        true
    }

    /// Visits one record with the hand. Returns whether it has left its segment.
    fn pass(&mut self, handle: Handle, trim: &mut Trim) -> bool {
        let spares_counters = |it: &Namespace| {
            let evictable = if it.evictable { it.bytes } else { self.cached_bytes(trim.namespace) };
            let room = it.quota.saturating_sub(it.bytes - evictable);
            it.counters.min(evictable) <= room - room / BESIDE_COUNTERS_SHARE
        };
        let spares_counters =
            self.entries.namespaces[usize::from(trim.namespace)].as_ref().is_some_and(spares_counters);
        let mut header = Header::read(self.entries.log.record(handle));
        let is_emptied = self.is_linked_and_emptied(&header);
        let is_spared = trim.spared == Some(header.hash)
            || !self.may_evict(&header)
            || spares_counters && header.is_counter()
            || self.large.is_spared(&header)
            || is_emptied && !self.has_many_emptied(trim.namespace);
        let record = self.entries.log.record_mut(handle);
        if header.namespace() != trim.namespace || is_spared || header.is_tombstone() || header.is_pinned() {
            return false;
        }
        if header.frequency() > 0 {
            header.set_frequency(record, header.frequency() - 1);
            trim.candidates += 1;
            return false;
        }
        let record = record[..header.needed() as usize].to_vec();
        if header.is_large() && self.trim_stream(NamespaceSlot(trim.namespace), KeyHash(header.hash)) {
            return false;
        }
        trim.candidates += 1;
        trim.budget = trim.budget.saturating_sub(PASSED_PER_DROP);
        if self.evict_if_lasting(handle) {
            return false;
        }
        self.entries.index.remove(self.entries.placement.local(header.hash), header.hash, handle);
        self.lose(&header, &record, &if is_emptied { CleanOutcome::Dropped } else { CleanOutcome::Evicted });
        self.entries.log.kill(handle);
        self.detach_large();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{ActorId, ShardId},
        storage::{Lookup, MemtableConfig, Put, tests::audit::audit},
        time::Wall,
        value::{Body, Entry, Hlc, Version},
    };

    const QUOTA: u64 = 256 << 10;
    const SMALL: NamespaceSlot = NamespaceSlot(0);
    const OTHER: NamespaceSlot = NamespaceSlot(1);

    fn table(evictable: bool) -> Memtable {
        let config = MemtableConfig { limit: 16 << 20, partitions: 64, shards: 1, shard: ShardId(0), seed: 1 };
        let mut table = Memtable::new(config);
        table.namespace(SMALL, evictable, 1);
        table.namespace(OTHER, true, 1);
        table.set_quota(SMALL, Some(QUOTA));
        table
    }

    fn put(table: &mut Memtable, slot: NamespaceSlot, number: u64) -> Put {
        put_sized(table, slot, number, 100)
    }

    fn put_sized(table: &mut Memtable, slot: NamespaceSlot, number: u64, size: usize) -> Put {
        let hash = KeyHash(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(slot.0));
        let version = Version { hlc: Hlc::at(Wall(1_000 + number)), actor: ActorId(1) };
        let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(&vec![7; size]) };
        table.put(Wall(1_000 + number), slot, hash, &number.to_be_bytes(), &entry, Default::default())
    }

    fn holds(table: &mut Memtable, slot: NamespaceSlot, number: u64) -> bool {
        let hash = KeyHash(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(slot.0));
        matches!(table.get(slot, hash, &number.to_be_bytes()), Lookup::Found(_))
    }

    #[test]
    fn a_namespace_keeps_to_its_limit_and_evicts_what_is_not_used() {
        let mut table = table(true);
        for number in 0..5_000 {
            assert!(matches!(put(&mut table, OTHER, number), Put::Applied { .. }));
        }
        let others = table.bytes_of(OTHER);
        for number in 0..20_000 {
            assert!(matches!(put(&mut table, SMALL, number), Put::Applied { .. }));
            assert!(holds(&mut table, SMALL, number), "what was just written stays");
            // Read again and again.
            assert!((0..100.min(number)).all(|popular| holds(&mut table, SMALL, popular)) || number % 16 != 0);
            assert!(table.bytes_of(SMALL) <= QUOTA + QUOTA / 16, "{} bytes", table.bytes_of(SMALL));
        }
        assert!(table.bytes_of(SMALL) > QUOTA * 9 / 10, "it may use its memory");
        assert_eq!(table.bytes_of(OTHER), others, "other namespaces lose nothing");
        audit(&table);
    }

    #[test]
    fn a_few_large_values_keep_to_the_limit_beside_many_small_ones() {
        let mut table = table(true);
        (0..60_000).for_each(|number| assert!(matches!(put(&mut table, OTHER, number), Put::Applied { .. })));
        for (number, size) in (0..600).zip([200_000, 30_000, 900].into_iter().cycle()) {
            assert!(matches!(put_sized(&mut table, SMALL, number, size), Put::Applied { .. }));
            assert!(table.bytes_of(SMALL) <= QUOTA, "{} bytes", table.bytes_of(SMALL));
            assert!(matches!(put(&mut table, OTHER, 60_000 + number), Put::Applied { .. }));
            table.work(Wall(100_000), 2_000);
        }
        assert_eq!(table.evictions_of(OTHER), 0);
        audit(&table);
    }

    #[test]
    fn the_holes_of_a_limited_namespace_evict_no_neighbour() {
        let mut table = table(true);
        for number in 0..60_000 {
            assert!(matches!(put(&mut table, OTHER, number), Put::Applied { .. }));
            assert!(matches!(put_sized(&mut table, SMALL, number, 1_000), Put::Applied { .. }));
            table.work(Wall(100_000), 2_000);
        }
        assert_eq!(table.evictions_of(OTHER), 0);
        audit(&table);
    }

    #[test]
    fn a_lowered_limit_holds_without_writes() {
        let mut table = table(true);
        table.set_quota(SMALL, None);
        for number in 0..30_000 {
            assert!(matches!(put(&mut table, SMALL, number), Put::Applied { .. }));
            assert!(matches!(put(&mut table, OTHER, number), Put::Applied { .. }) && holds(&mut table, SMALL, number));
        }
        table.set_quota(SMALL, Some(QUOTA));
        assert!((0..50).any(|_| !table.work(Wall(100_000), 2_000)));
        assert!((QUOTA * 9 / 10..=QUOTA).contains(&table.bytes_of(SMALL)), "{} bytes", table.bytes_of(SMALL));
        assert_eq!(table.evictions_of(OTHER), 0);
        audit(&table);
    }

    #[test]
    fn where_nothing_may_be_evicted_a_write_above_the_limit_is_refused() {
        let mut table = table(false);
        let kept =
            (0..20_000).take_while(|number| matches!(put(&mut table, SMALL, *number), Put::Applied { .. })).count();
        assert!((1_000..2_500).contains(&kept), "{kept} entries of about 140 bytes");
        assert!(matches!(put(&mut table, SMALL, 30_000), Put::OutOfMemory(_)));
        assert!(matches!(put(&mut table, OTHER, 1), Put::Applied { .. }), "others have room");
        table.set_quota(SMALL, None);
        assert!(matches!(put(&mut table, SMALL, 30_000), Put::Applied { .. }));
        audit(&table);
    }
}
