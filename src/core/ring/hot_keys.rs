//! Detects hot keys, so that their reads rotate over all owners and no single node has to serve them.
//!
//! Each of a few slots runs a majority vote (Boyer–Moore) on a sample of the reads. A read of the slot's key increments
//! the count. Any other key decrements it, and takes the slot at zero. So a slot holds the key that has more than half
//! of its reads. Threads may overwrite each other's counts, which only delays detection.
//!
//! A write clears the key's slot, so the client reads it from the first owner again. That owner coordinated the write,
//! and returns it at once at any consistency.

use crate::id::KeyHash;
use std::sync::atomic::{AtomicU64, Ordering};

/// With this many slots, a key is detected if it gets about one read in 17.
const SLOTS: usize = 16;
/// One read in this many is sampled.
const SAMPLE: u64 = 8;
/// From this count on a key is hot.
const HOT: u64 = 32;
/// Counts saturate here, so that a key cools down soon after its reads stop.
const COUNT_MAX: u64 = 2 * HOT;
/// The low bits of a slot hold its count. The other bits come from the key's hash.
const COUNT: u64 = 0xff;

/// The hot keys of a client, or of a node and the clients in its process.
#[derive(Debug, Default)]
pub struct HotKeys([AtomicU64; SLOTS]);

impl HotKeys {
    fn slot(&self, hash: KeyHash) -> &AtomicU64 {
        // Bits that the comparison leaves out.
        &self.0[usize::from(hash.0.to_le_bytes()[0]) % SLOTS]
    }

    /// Records a read, and returns whether the key is hot. `call` numbers the caller's requests.
    #[inline]
    pub fn read(&self, hash: KeyHash, call: u64) -> bool {
        let slot = self.slot(hash);
        let held = slot.load(Ordering::Relaxed);
        let (is_it, count) = ((held ^ hash.0) & !COUNT == 0, held & COUNT);
        if call.is_multiple_of(SAMPLE) {
            let next = match (is_it, count) {
                (true, COUNT_MAX) => held,
                (true, _) => held + 1,
                (false, 0) => hash.0 & !COUNT | 1,
                (false, _) => held - 1,
            };
            slot.store(next, Ordering::Relaxed);
        }
        is_it && count >= HOT
    }

    /// Records a write, after which the key is not hot.
    #[inline]
    pub fn write(&self, hash: KeyHash) {
        let slot = self.slot(hash);
        if (slot.load(Ordering::Relaxed) ^ hash.0) & !COUNT == 0 {
            slot.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes that look random.
    fn hash(number: u64) -> KeyHash {
        KeyHash(number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    #[test]
    fn only_a_key_with_a_large_part_of_the_reads_is_hot_until_it_is_written_or_left() {
        let keys = HotKeys::default();
        let read = |from: u64, one_in: u64| {
            let hot = |call: &u64| keys.read(if call.is_multiple_of(one_in) { hash(0) } else { hash(*call) }, call / 3);
            (from..from + 30_000).filter(hot).count()
        };
        assert_eq!(read(0, 1_000), 0);
        assert!(read(30_000, 4) > 5_000);
        keys.write(hash(1));
        assert!(keys.read(hash(0), 1));
        keys.write(hash(0));
        assert!(!keys.read(hash(0), 1));
        assert!(read(60_000, 4) > 5_000);
        read(90_000, 1_000_000);
        assert!(!keys.read(hash(0), 1), "others took its place");
    }
}
