//! Fetches the memory of a batch before its first request is handled.
//!
//! A look-up reads a line of the index and then three or four of a record, and each line that is in no cache takes about 0.1 µs. This file
//! makes these waits overlap, and changes and answers nothing. It has two loops without a branch that waits for a record. They are so short
//! that the processor runs many rounds at once, and need no unsafe instruction. `tests/bench/memtable.rs` measures the gain (get, and get
//! in batches).

use super::{memtable::Memtable, segments::Handle};
use crate::id::KeyHash;

/// Look-ups of one turn.
const TURN: usize = 64;
/// Where a record's lines begin, as far as they are fetched: what follows the processor fetches by itself.
const LINES: [usize; 4] = [0, 64, 128, 192];

impl Memtable {
    /// The records of a partition, for a walk through all of them. Their first lines are fetched a turn at a time.
    pub(super) fn walk(&self, local: usize) -> impl Iterator<Item = Handle> + '_ {
        let mut ahead = self.index.values(local);
        self.index.values(local).enumerate().map(move |(at, handle)| {
            if at.is_multiple_of(TURN) {
                let seen = ahead.by_ref().take(TURN).fold(0, |seen, next| seen ^ self.fetch(next, &LINES[..2]));
                std::hint::black_box(seen);
            }
            handle
        })
    }

    #[inline]
    fn fetch(&self, handle: Handle, lines: &[usize]) -> u64 {
        let record = self.log.record(handle);
        lines.iter().fold(0, |seen, at| seen ^ u64::from(record.get(*at).copied().unwrap_or_default()))
    }

    /// Reads the leaves of trees that writes under these hashes will change. Give the number to [`std::hint::black_box`], as
    /// with `warm`, which reads the records.
    #[inline]
    pub fn warm_trees(&self, hashes: impl IntoIterator<Item = KeyHash>) -> u64 {
        let leaves = hashes.into_iter().map(|hash| self.trees.warm(self.placement.local(hash.0), hash.0));
        leaves.fold(0, |seen, leaf| seen ^ leaf)
    }

    /// Reads the cache lines that calls for these hashes will need: of each record the first 256 bytes. The number means
    /// nothing; give it to [`std::hint::black_box`], or the compiler drops the reads.
    #[inline]
    pub fn warm(&self, hashes: impl IntoIterator<Item = KeyHash>) -> u64 {
        let (mut hashes, mut seen) = (hashes.into_iter(), 0);
        loop {
            let (mut handles, mut asked, mut known) = ([0; TURN], 0, 0);
            for hash in hashes.by_ref().take(TURN) {
                // The first record with a fitting tag is the right one, except one time in twenty.
                if let Some(handle) = self.index.find(self.placement.local(hash.0), hash.0, |_| true) {
                    handles[known] = handle;
                    known += 1;
                }
                asked += 1;
            }
            for handle in &handles[..known] {
                seen ^= self.fetch(*handle, &LINES);
            }
            if asked < TURN {
                return seen;
            }
        }
    }
}
