//! Prefetches the records of a batch of keys, before the first request is handled.
//!
//! A lookup reads one cache line of the index and three or four of a record. Each cache miss takes about 0.1 µs. This
//! file overlaps the misses with each other and with the work on earlier keys, and changes nothing.
//! `tests/bench/memtable.rs` measures the gain (get, and get in batches).

use super::Entries;
use crate::cache_line;
use crate::id::KeyHash;
use crate::storage::{Pin, segments::Handle};
use std::marker::PhantomData;

/// The number of lookups that are prefetched together.
pub(crate) const PREFETCH_BATCH: usize = 64;
/// The offsets of a record's cache lines that are fetched. The hardware prefetcher loads the rest.
const LINES: [usize; 4] = [0, 64, 128, 192];

/// The record that most likely belongs to a key. It borrows the entries, because any change may move or drop the
/// record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Prefetched<'a>(Option<Handle>, PhantomData<&'a Entries>);

impl Prefetched<'_> {
    #[inline]
    pub(in crate::storage) fn handle(self) -> Option<Handle> {
        self.0
    }
}

impl Entries {
    /// Iterates over the records of a partition, and prefetches their first cache lines in batches.
    pub(in crate::storage) fn walk(&self, local: usize) -> impl Iterator<Item = Handle> + '_ {
        let mut ahead = self.index.values(local);
        self.index.values(local).enumerate().map(move |(at, handle)| {
            if at.is_multiple_of(PREFETCH_BATCH) {
                ahead.by_ref().take(PREFETCH_BATCH).for_each(|next| self.fetch(next, &LINES[..2]));
            }
            handle
        })
    }

    #[inline]
    fn fetch(&self, handle: Handle, lines: &[usize]) {
        let record = self.log.record(handle);
        lines.iter().filter_map(|at| record.get(*at)).for_each(cache_line::prefetch);
    }

    /// Prefetches the header and the key of a pinned record, unless it has moved.
    #[inline]
    pub(crate) fn prefetch_pinned(&self, pin: Pin) {
        if self.log.generation(pin.handle) == Some(pin.generation) {
            self.fetch(pin.handle, &LINES[..2]);
        }
    }

    /// Prefetches the Merkle leaves that writes of these hashes change.
    #[inline]
    pub fn prefetch_trees(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        hashes.into_iter().for_each(|hash| self.trees.prefetch(self.placement.local(hash.0), hash.0));
    }

    /// Prefetches the first 256 bytes of the record of each hash.
    #[inline]
    pub fn prefetch(&self, hashes: impl IntoIterator<Item = KeyHash>) {
        let mut hashes = hashes.into_iter().peekable();
        while hashes.peek().is_some() {
            self.prefetch_batch(hashes.by_ref());
        }
    }

    /// As `prefetch` for one batch of hashes. Returns the record that it fetched for each.
    #[inline]
    pub(crate) fn prefetch_batch(&self, hashes: impl IntoIterator<Item = KeyHash>) -> [Prefetched<'_>; PREFETCH_BATCH] {
        let (mut records, mut count) = ([Prefetched::default(); PREFETCH_BATCH], 0);
        for (prefetched, hash) in records.iter_mut().zip(hashes) {
            prefetched.0 = self.likely(hash);
            count += 1;
        }
        // A loop of its own: the lookups above then overlap, because their loop is short.
        records[..count].iter().filter_map(|prefetched| prefetched.0).for_each(|handle| self.fetch(handle, &LINES));
        records
    }

    /// The first record with a matching tag. It is the wrong one about once in twenty lookups.
    #[inline]
    fn likely(&self, hash: KeyHash) -> Option<Handle> {
        self.index.find(self.placement.local(hash.0), hash.0, |_| true)
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        storage::tests::{EVICTABLE, KEPT, hash_of, memtable, put, value},
        time::Wall,
        value::Hlc,
    };

    #[test]
    fn a_guess_changes_no_answer() {
        let mut table = memtable(1 << 20);
        let _ = put(&mut table, 1, EVICTABLE, b"a", &value(1, b"of a"));
        let _ = put(&mut table, 1, EVICTABLE, b"b", &value(1, b"of b"));
        let _ = put(&mut table, 1, KEPT, b"a", &value(1, b"flushed"));
        table.flush(KEPT, Hlc::at(Wall(2)));
        let places = [(EVICTABLE, b"a"), (EVICTABLE, b"b"), (KEPT, b"a"), (EVICTABLE, b"c")];
        let answers = [Some(value(1, b"of a")), Some(value(1, b"of b")), None, None];
        let records = table.entries.prefetch_batch(places.map(|(slot, key)| hash_of(slot, key)));
        assert_eq!(records.iter().take_while(|prefetched| prefetched.0.is_some()).count(), 3);
        for ((slot, key), answer) in places.into_iter().zip(answers) {
            for prefetched in &records[..places.len()] {
                let found = table.get_shared(slot, hash_of(slot, key), key, (*prefetched, None));
                assert_eq!(found.map(|(entry, _)| entry), answer, "{prefetched:?}");
            }
        }
    }
}
