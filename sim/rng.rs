//! Keyed randomness: every draw is a hash of the seed and its purpose, not the next number of a shared stream.
//!
//! This makes shrinking work, because removing a fault or an operation from a plan changes no other draw. The mixer is
//! SplitMix64 (Steele, Lea, Flood, OOPSLA 2014), with one round per part of the key. Golden vectors in the tests keep
//! saved plans valid on every machine. It is not cryptographic.

/// The purpose of a draw: the first part of every key, so that two uses never share a draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Purpose {
    /// The configuration of a seed.
    Config = 1,
    /// Its faults.
    Faults = 2,
    /// Its operations.
    Workload = 3,
    /// Delay and loss of a message.
    Message = 4,
    /// Identities and seeds of a process.
    Process = 5,
    /// Latency of a disk.
    Disk = 6,
    /// Clients: links, retries.
    Client = 7,
    /// Phases after the chaos.
    Phase = 8,
    /// Persistent data and its faults.
    Durable = 9,
    /// Which namespaces are flushed, and deleted.
    Flush = 10,
    /// The number of machines that are healed.
    Core = 11,
    /// A fallback node that returns late.
    Latecomer = 12,
    /// A long silence at the end.
    Silence = 13,
    /// Whether all clocks step together.
    Step = 14,
    /// Mutations of typed values.
    Edits = 15,
    /// Sessions that write a key step by step.
    Sessions = 20,
    /// Whether shards collect all garbage early.
    EarlyCollection = 24,
    /// The rounds of transactions: their sizes, keys, times and faults.
    Transactions = 25,
    /// The sender and the keys of one operation of such a round.
    Programs = 26,
    /// From which size a collection is large.
    LargeCollections = 27,
    /// The SSD tier: its settings, faults and load, and the latency of its disk.
    Tier = 28,
    /// Linked regions: their meshes, links, faults and operations.
    Regions = 29,
    /// The optional calls of the driver, and the memory of links.
    Driver = 30,
    /// Pipelines of simple commands.
    Pipelines = 31,
    /// The bursts and the slow machine of mix F26.
    Load = 32,
    /// The steps and the requests of mix F27.
    Healing = 33,
    /// Leased reads, and the faults and requests of mix F28.
    Leases = 34,
    /// The namespaces with volatile eviction, and the expiries of their writes.
    Volatile = 35,
    /// The mesh, the fault and the races of mix F29.
    Races = 36,
}

/// One draw: 64 uniform bits, the same for the same seed, purpose and key.
#[inline]
pub fn draw(seed: u64, purpose: Purpose, key: &[u64]) -> u64 {
    let mut state = mix(seed ^ 0x9e37_79b9_7f4a_7c15u64.wrapping_mul(purpose as u64));
    for part in key {
        state = mix(state.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ part.wrapping_mul(0xd6e8_feb8_6659_fd93));
    }
    state
}

#[inline]
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Maps `bits` to a number below `bound`, or to zero if `bound` is zero.
#[inline]
pub fn below(bits: u64, bound: u64) -> u64 {
    ((u128::from(bits) * u128::from(bound)) >> 64) as u64
}

/// A sequence of draws for one purpose and key, for draws that belong together, as in generating a plan.
#[derive(Clone, Debug)]
pub struct Stream {
    seed: u64,
    purpose: Purpose,
    key: u64,
    count: u64,
}

impl Stream {
    /// The stream of `seed` for `purpose`, number `key`.
    pub fn new(seed: u64, purpose: Purpose, key: u64) -> Self {
        Self { seed, purpose, key, count: 0 }
    }

    /// 64 uniform bits.
    pub fn bits(&mut self) -> u64 {
        self.count += 1;
        draw(self.seed, self.purpose, &[self.key, self.count])
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        below(self.bits(), bound)
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True in `per_mille` of a thousand draws.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// A uniformly chosen element of `of`.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_draws_do_not_change() {
        assert_eq!(draw(1, Purpose::Message, &[2, 3]), draw(1, Purpose::Message, &[2, 3]));
        assert_eq!(draw(0, Purpose::Config, &[]), 0xe220_a839_7b1d_cdaf);
        assert_eq!(draw(7, Purpose::Faults, &[1]), GOLDEN);
    }

    const GOLDEN: u64 = 5_411_993_668_810_812_948;

    #[test]
    fn another_purpose_key_or_seed_is_another_draw() {
        let base = draw(1, Purpose::Message, &[2, 3]);
        assert_ne!(base, draw(2, Purpose::Message, &[2, 3]));
        assert_ne!(base, draw(1, Purpose::Client, &[2, 3]));
        assert_ne!(base, draw(1, Purpose::Message, &[3, 2]));
    }

    #[test]
    fn draws_below_a_bound_stay_below_and_reach_all() {
        let mut stream = Stream::new(5, Purpose::Workload, 0);
        let mut seen = [false; 7];
        for _ in 0..200 {
            seen[stream.below(7) as usize] = true;
        }
        assert_eq!(seen, [true; 7]);
        assert_eq!(below(u64::MAX, 0), 0);
    }
}
