//! A soft limit below the hard one, which the driver sets while its process has too much resident memory.
//!
//! An allocator returns a page only when all its blocks are free. So evicted collections can leave memory that the
//! memtable counts as free, and that no segment can use.
//!
//! Invariants:
//! - The ceiling only evicts. It never refuses a write, and never lowers the memory of namespaces without eviction.
//! - The cache keeps a share of the limit, because the excess may have a cause that no eviction removes.

use super::Memtable;
use crate::storage::eviction::Cleaning;
use crate::storage::segments::Class;

/// Evictable entries keep 1/`FLOOR_SHARE` of the limit.
const FLOOR_SHARE: u64 = 8;
/// One measurement evicts at most 1/`STEP_SHARE` of the limit. The next one shows whether that was enough.
const STEP_SHARE: u64 = 32;
/// A write above the ceiling frees this multiple of its own growth, so that writes cannot outrun eviction.
const WRITE_FACTOR: u64 = 8;
/// The most segments or collections that one write cleans for the ceiling.
const WRITE_STEPS_MAX: usize = 16;

/// The accounted bytes above which entries are evicted; `None`: only the limit holds.
#[derive(Debug, Default)]
pub(super) struct Ceiling(Option<u64>);

impl Memtable {
    /// Sets or removes the ceiling. The driver calls this after each measurement while there is one.
    pub(crate) fn set_ceiling(&mut self, bytes: Option<u64>) {
        let least = self.accounted().saturating_sub(self.limit / STEP_SHARE);
        self.ceiling = Ceiling(bytes.map(|bytes| bytes.max(least)));
    }

    /// Whether entries must be evicted for the ceiling.
    pub(in crate::storage) fn is_above_ceiling(&self) -> bool {
        let segments = || [Class::Small, Class::Main, Class::Stubs].map(|class| self.entries.log.class_bytes(class));
        self.ceiling.0.is_some_and(|ceiling| self.accounted() > ceiling)
            && segments().iter().sum::<u64>() + self.large_bytes(true) > self.limit / FLOOR_SHARE
    }

    /// Evicts for a write of `bytes`, if the memtable is above the ceiling. May move any record.
    #[inline]
    pub(in crate::storage) fn keep_ceiling(&mut self, bytes: u64) {
        if self.ceiling.0.is_some() {
            self.evict_for_ceiling(bytes);
        }
    }

    #[cold]
    fn evict_for_ceiling(&mut self, bytes: u64) {
        let (target, mut steps) = (self.accounted().saturating_sub(WRITE_FACTOR * bytes), 0);
        while self.accounted() > target && self.is_above_ceiling() && steps < WRITE_STEPS_MAX {
            if self.free_large(1) {
                continue;
            }
            if !self.reclaim_dead(None) && !self.clean_one(Cleaning::Evict, None) {
                break;
            }
            steps += 1;
        }
        // The ghosts of small values may take more memory than their eviction freed.
        self.make_room(0);
    }
}

#[cfg(test)]
mod tests {
    use crate::storage::tests::{EVICTABLE, KEPT, audit::audit, memtable, put, value};
    use crate::storage::{Memtable, NamespaceSlot, Put};
    use crate::time::Wall;

    const LIMIT: u64 = 8 << 20;

    fn write(table: &mut Memtable, slot: NamespaceSlot, keys: std::ops::Range<u64>) {
        for key in keys {
            assert_eq!(put(table, 1, slot, &key.to_be_bytes(), &value(1, &[0; 1_000])), Put::Applied { pin: None });
        }
    }

    #[test]
    fn background_work_follows_the_ceiling_in_steps_and_leaves_the_floor() {
        let mut table = memtable(LIMIT);
        write(&mut table, EVICTABLE, 0..6_000);
        for _ in 0..40 {
            let before = table.accounted();
            table.set_ceiling(Some(0));
            while table.work(Wall(1), 200) {}
            assert!(before - table.accounted() < LIMIT / 16);
        }
        assert!((LIMIT / 10..=LIMIT / 8).contains(&table.bytes_of(EVICTABLE)), "{}", table.bytes_of(EVICTABLE));
        table.set_ceiling(None);
        let evictions = table.stats().evictions;
        write(&mut table, EVICTABLE, 6_000..10_000);
        assert_eq!(table.stats().evictions, evictions);
        audit(&table);
    }

    #[test]
    fn writes_keep_the_ceiling_without_background_work_and_none_is_refused() {
        let mut table = memtable(LIMIT);
        table.set_ceiling(Some(LIMIT / 2));
        write(&mut table, EVICTABLE, 0..20_000);
        assert!(table.accounted() < LIMIT / 2 + LIMIT / 32, "{}", table.accounted());
        write(&mut table, KEPT, 0..6_000);
        audit(&table);
    }
}
