//! The memory of namespaces without eviction (storage/README.md, "Eviction").
//!
//! Their entries may not use the *cache reserve*, a tenth of the limit that is kept for namespaces that evict. Restored
//! records and resync may use it, so that data which fitted before still fits. So may the effects of a transaction.
//! The copies of a write may use half of it.
//!
//! When memory is tight, expired values are released before the sweep. An expired string becomes a tombstone with the
//! same hash in the tree, so the replicas still agree. An expired typed value is only marked as garbage. Another owner
//! may have extended its expiry, and a tombstone would clear that copy's elements.

use super::{
    Full, NamespaceSlot, Reserve,
    eviction::TOMBSTONE_SHARE,
    expiry::PASSED_PER_DROP,
    memtable::Memtable,
    quota::Namespace,
    record::Header,
    segments::{Class, Handle, handle, namespace_bit},
};
use crate::time::Wall;

/// The cache reserve is 1/`CACHE_RESERVE_SHARE` of the limit.
const CACHE_RESERVE_SHARE: u64 = 10;
/// Without a namespace that evicts, it is 1/`RESYNC_RESERVE_SHARE`. Full owners hold slightly different entries, and a
/// new copy must take them all.
const RESYNC_RESERVE_SHARE: u64 = 32;
/// Above this percentage of a limit, expired values are released in the background.
const RELEASE_PERCENT: u64 = 50;
/// Above this percentage a limit counts as nearly reached. Fragmentation can make writes fail from 87 % on.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Garbage is collected early when it takes 1/`QUOTA_GARBAGE_SHARE` of a namespace's quota.
const QUOTA_GARBAGE_SHARE: u64 = 8;
/// Near a limit, garbage is collected early when it takes 1/`NEARLY_FULL_GARBAGE_SHARE` of that limit.
const NEARLY_FULL_GARBAGE_SHARE: u64 = 256;
/// No record has more bytes beside its key and value.
const RECORD_OVERHEAD: u64 = 64;
/// Segments that one write walks for expired values.
const WRITE_SEGMENTS_MAX: usize = 64;
/// After a background pass, the next one waits this many times its duration, and at least `PAUSE_MS_MIN`.
const PAUSE_FACTOR: u64 = 8;
const PAUSE_MS_MIN: u64 = 200;

/// The settings for namespaces without eviction, and the progress of the search for expired values.
#[derive(Debug, Default)]
pub(super) struct Unevictable {
    is_reserve_off: bool,
    /// A fixed threshold for early collection, which replaces the shares of the limit.
    garbage_max: Option<u64>,
    pass: Option<ReleasePass>,
    next_pass_at: Wall,
}

/// The position of a background pass that releases expired values.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReleasePass {
    began: Wall,
    /// The next segment.
    slot: u16,
}

impl Unevictable {
    pub(super) fn set_reserve(&mut self, is_on: bool) {
        self.is_reserve_off = !is_on;
    }

    #[inline]
    pub(super) fn has_reserve(&self) -> bool {
        !self.is_reserve_off
    }

    pub(super) fn set_garbage_max(&mut self, bytes: u64) {
        self.garbage_max = Some(bytes);
    }

    /// Whether the garbage of `table` takes enough memory to be collected early.
    pub(super) fn has_much_garbage(&self, table: &Memtable) -> bool {
        let usage = table.unevictable_usage();
        let fills_quota = |namespace: Namespace| {
            let is_nearly_full = reaches(namespace.bytes, NEARLY_FULL_PERCENT, namespace.quota);
            let share = if is_nearly_full { NEARLY_FULL_GARBAGE_SHARE } else { QUOTA_GARBAGE_SHARE };
            namespace.absent > namespace.quota / share
        };
        let share = if usage.is_nearly_full() { NEARLY_FULL_GARBAGE_SHARE } else { TOMBSTONE_SHARE };
        let most = self.garbage_max.unwrap_or(table.limit() / share);
        usage.garbage > most || table.unevictable_namespaces().any(fills_quota)
    }

    /// The pass under way, or a new one if the pause has ended and the memory of `table` is tight.
    #[inline]
    pub(super) fn due_pass(&self, table: &Memtable) -> Option<ReleasePass> {
        let is_due = || self.next_pass_at <= table.entries.wall && self.is_memory_tight(table);
        self.pass.or_else(|| is_due().then_some(ReleasePass { began: table.entries.wall, slot: 0 }))
    }

    fn is_memory_tight(&self, table: &Memtable) -> bool {
        let usage = table.unevictable_usage();
        self.garbage_max.is_some()
            || reaches(usage.bytes, RELEASE_PERCENT, usage.limit)
            || table.unevictable_namespaces().any(|it| reaches(it.bytes, RELEASE_PERCENT, it.quota))
    }

    /// Keeps the position that a pass has reached. A pass that `has_more` continues there; any other ends.
    pub(super) fn advance(&mut self, pass: ReleasePass, has_more: bool, now: Wall) {
        if has_more {
            self.pass = Some(pass);
        } else {
            let pause = (now.0.saturating_sub(pass.began.0) * PAUSE_FACTOR).max(PAUSE_MS_MIN);
            (self.pass, self.next_pass_at) = (None, Wall(now.0 + pause));
        }
    }
}

/// How full the namespaces without eviction are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnevictableUsage {
    /// Bytes of their entries.
    pub(crate) bytes: u64,
    /// Bytes at which their writes are refused.
    pub(crate) limit: u64,
    /// The part of `bytes` in tombstones, emptied collections and values marked as expired.
    pub(crate) garbage: u64,
    /// The part of `garbage` in namespaces with volatile eviction.
    pub(crate) volatile_garbage: u64,
    /// Namespaces that have nearly reached their quota.
    pub(crate) quotas_nearly_full: u64,
}

impl UnevictableUsage {
    /// Whether writes will soon be refused for the shard's limit.
    pub(crate) fn is_nearly_full(&self) -> bool {
        reaches(self.bytes, NEARLY_FULL_PERCENT, self.limit)
    }
}

fn reaches(bytes: u64, percent: u64, limit: u64) -> bool {
    bytes > limit / 100 * percent
}

impl Memtable {
    /// The bytes that an entry must leave free.
    fn cache_reserve(&self, reserve: Reserve) -> u64 {
        let has_cache = (0..).zip(&self.entries.namespaces).any(|(slot, it)| it.is_some() && self.evicts(slot));
        let share = if has_cache { CACHE_RESERVE_SHARE } else { RESYNC_RESERVE_SHARE };
        let whole = if self.has_cache_reserve() { self.limit() / share } else { 0 };
        match reserve {
            Reserve::Keep => whole,
            Reserve::Half => whole / 2,
            Reserve::Use => 0,
        }
    }

    /// Bytes that the segments and trees of namespaces without eviction may take.
    pub(super) fn unevictable_limit(&self, reserve: Reserve) -> u64 {
        let droppable = self.entries.ghosts.bytes() + self.models_bytes();
        let tables = self.accounted() - self.entries.log.segments_bytes() - droppable - self.large.bytes();
        let spare = u64::from(self.entries.log.segment_bytes());
        self.limit().saturating_sub(tables + spare + self.cache_reserve(reserve))
    }

    fn unevictable_namespaces(&self) -> impl Iterator<Item = Namespace> {
        let slots = (0..).take(self.entries.namespaces.len());
        slots.filter_map(|slot| self.unevictable_part(slot)).filter(|namespace| !namespace.evictable)
    }

    /// How full the namespaces without eviction are now.
    pub(crate) fn unevictable_usage(&self) -> UnevictableUsage {
        let mut usage =
            UnevictableUsage { limit: self.unevictable_limit(Reserve::Keep), ..UnevictableUsage::default() };
        for namespace in self.unevictable_namespaces() {
            usage.bytes += namespace.bytes + namespace.deleted + namespace.buried;
            usage.garbage += namespace.garbage();
            usage.volatile_garbage += if namespace.evicts() { namespace.garbage() } else { 0 };
            let most = namespace.bytes.max(namespace.deleted.saturating_sub(self.limit() / TOMBSTONE_SHARE));
            usage.quotas_nearly_full += u64::from(reaches(most, NEARLY_FULL_PERCENT, namespace.quota));
        }
        // Large values leave the ends of their segments unused.
        usage.bytes = usage.bytes.max(
            self.entries.log.class_bytes(Class::Held) - self.entries.log.class_waste(Class::Held)
                + self.large_bytes(false),
        );
        usage
    }

    /// Whether a namespace without eviction has nearly reached its quota, or the limit of all such namespaces.
    pub(super) fn is_nearly_refusing(&self, slot: NamespaceSlot) -> bool {
        self.unevictable_part(slot.0).is_some_and(|it| reaches(it.bytes, NEARLY_FULL_PERCENT, it.quota))
            || self.unevictable_usage().is_nearly_full()
    }

    /// Checks that an entry may grow by `growth` to `bytes`. May evict entries of other namespaces, and move any
    /// record.
    pub(crate) fn room_to_grow(&mut self, slot: NamespaceSlot, bytes: u64, growth: u64) -> Result<(), Full> {
        if self.entries.is_evictable(slot.0) {
            return Ok(());
        }
        if self.lacks_quota(slot.0, growth + RECORD_OVERHEAD, Reserve::Keep) {
            self.release_expired_for_write(Some(slot.0));
            if self.lacks_quota(slot.0, growth + RECORD_OVERHEAD, Reserve::Keep) {
                return Err(Full::Namespace);
            }
        }
        let needed = u32::try_from(bytes + RECORD_OVERHEAD).unwrap_or(u32::MAX);
        let fits = self.fits_beside_cache(needed, Reserve::Keep)
            && self.free(self.entries.log.growth(Class::Held, needed).unwrap_or(0));
        if fits { Ok(()) } else { Err(Full::Memory) }
    }

    /// Whether a record of `needed` bytes that is never evicted leaves the cache reserve free. Reclaims dead records
    /// and expired values first. May move any record.
    pub(super) fn fits_beside_cache(&mut self, needed: u32, reserve: Reserve) -> bool {
        let fits = |table: &Self| match table.entries.log.growth(Class::Held, needed) {
            Some(0) | None => true,
            Some(growth) => {
                table.entries.log.class_bytes(Class::Held) + table.large_bytes(false) + growth
                    <= table.unevictable_limit(reserve)
            }
        };
        let compact = |table: &mut Self| {
            for _ in 0..table.entries.log.count(Class::Held) {
                let Some(slot) = table.entries.log.most_fragmented(Class::Held).filter(|_| !fits(table)) else {
                    return;
                };
                table.compact(slot);
            }
        };
        if fits(self) {
            return true;
        }
        compact(self);
        if !fits(self) {
            self.release_expired_for_write(None);
            compact(self);
        }
        while !fits(self) && self.demote_for_write() {
            compact(self);
        }
        self.cache_reserve(reserve) == 0 || fits(self)
    }

    /// Releases expired values for a write that lacks memory, in one namespace or in all. Moves no record.
    #[cold]
    pub(super) fn release_expired_for_write(&mut self, namespace: Option<u16>) {
        let namespaces = namespace.map_or(u64::MAX, namespace_bit);
        let is_due =
            |slot: &u16| self.has_expired(*slot) && self.entries.log.segment(*slot).namespaces & namespaces != 0;
        let due: Vec<u16> = (0..self.entries.log.slots()).filter(is_due).take(WRITE_SEGMENTS_MAX).collect();
        for slot in due {
            self.release_expired(slot);
        }
    }

    /// Moves `pass` through the segments. Returns whether `budget` has ended first.
    pub(super) fn release_segments(&mut self, pass: &mut ReleasePass, budget: &mut usize) -> bool {
        for slot in pass.slot..self.entries.log.slots() {
            if *budget == 0 {
                pass.slot = slot;
                return true;
            }
            if self.has_expired(slot) {
                *budget = budget.saturating_sub(self.release_expired(slot));
            }
        }
        false
    }

    fn has_expired(&self, slot: u16) -> bool {
        let segment = self.entries.log.segment(slot);
        segment.class == Class::Held && segment.live_until <= self.entries.wall.0
    }

    /// Turns the expired values of a segment into garbage. Returns the work done, in units of dropped records.
    fn release_expired(&mut self, slot: u16) -> usize {
        let (mut offset, mut passed, mut released, mut earliest) = (0, 0, 0, u64::MAX);
        while offset < self.entries.log.segment(slot).used {
            let handle = handle(slot, offset);
            let record = self.entries.log.record(handle);
            let header = Header::read(record);
            offset += header.capacity();
            passed += 1;
            if header.is_dead() {
                continue;
            }
            // A write in flight may still be sent from this record.
            if header.live_until(record) > self.entries.wall.0 || header.is_pinned() {
                earliest = earliest.min(header.live_until(record));
                continue;
            }
            released += 1;
            self.release_unevictable(&header, handle);
        }
        self.entries.log.segment_mut(slot).live_until = earliest;
        released + passed / PASSED_PER_DROP
    }

    /// Turns an expired value of a namespace without eviction into garbage.
    pub(super) fn release_unevictable(&mut self, header: &Header, handle: Handle) {
        if header.is_typed(self.entries.log.record(handle)) {
            let mut marked = *header;
            marked.set_garbage(self.entries.log.record_mut(handle));
            self.count(header, false);
            self.count(&marked, true);
        } else {
            // The disk drops the value, too. Otherwise its records would not fit the memory at the next start.
            self.note_gone_at(handle);
            self.make_tombstone_in_place(header, handle);
        }
    }
}
