//! Finds each thread's hot keys and slow requests.
//!
//! About one read in `SAMPLE` is sampled. The Space-Saving algorithm counts the samples in a fixed number of counters:
//! a new key replaces the rarest key and inherits its count. So a hot key is never missed, but a rare key may be
//! overcounted.

use meshwork_core::{
    time::{Mono, Wall},
    wire::traffic::{HotKey, SlowCall, Traffic},
};
use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

/// On average, one read in this many is sampled.
const SAMPLE: u32 = 64;
/// Keys that a thread counts at once.
const COUNTERS: usize = 256;
/// Most hot keys, and most slow requests, in a report.
const REPORTED: usize = 32;
/// The length of a counting window.
const SPAN: Duration = Duration::from_secs(10);
/// A request that takes longer enters the slow log.
pub(crate) const SLOW: Duration = Duration::from_millis(50);
/// The length of the slow log and its threshold, which the Redis port reports.
pub const SLOW_LOG: (usize, Duration) = (REPORTED, SLOW);
/// The slow log keeps this many bytes of a key.
pub(crate) const KEY_BYTES: usize = 40;

/// The beginning of a key, kept without an allocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyPrefix {
    bytes: [u8; KEY_BYTES],
    length: usize,
}

impl KeyPrefix {
    #[inline]
    pub(crate) fn of(key: &[u8]) -> Self {
        let (mut bytes, length) = ([0; KEY_BYTES], key.len().min(KEY_BYTES));
        bytes[..length].copy_from_slice(&key[..length]);
        Self { bytes, length }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// A namespace's index in `RequestStats`, and a key in that namespace.
type SampledKey = (usize, Box<[u8]>);

/// The sampled reads and the slow log of one thread.
#[derive(Debug, Default)]
pub(crate) struct TrafficSampler {
    /// Reads to skip before the next sample.
    skip: u32,
    draws: u32,
    counts: HashMap<SampledKey, u64>,
    /// The keys and counts of the previous window, the most frequent first.
    hot: Vec<(SampledKey, u64)>,
    since: Mono,
    slow: VecDeque<SlowCall>,
}

impl TrafficSampler {
    /// Counts a read of `key` if it is sampled.
    #[inline]
    pub(crate) fn read(&mut self, space: usize, key: &[u8]) {
        match self.skip.checked_sub(1) {
            Some(skip) => self.skip = skip,
            None => self.count(space, key),
        }
    }

    #[cold]
    fn count(&mut self, space: usize, key: &[u8]) {
        // Random gaps avoid aliasing with programs that read keys in a fixed order.
        self.draws = self.draws.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.skip = (self.draws >> 16) % (2 * SAMPLE - 1);
        if let Some(count) = self.counts.get_mut(&(space, Box::from(key))) {
            *count += 1;
            return;
        }
        let mut before = 0;
        if self.counts.len() >= COUNTERS
            && let Some((rarest, count)) = self.counts.iter().min_by_key(|(_, count)| **count)
        {
            before = *count;
            let rarest = rarest.clone();
            self.counts.remove(&rarest);
        }
        self.counts.insert((space, key.into()), before + 1);
    }

    /// Adds a request to the slow log.
    #[cold]
    pub(crate) fn slow(&mut self, call: SlowCall) {
        self.slow.truncate(REPORTED - 1);
        self.slow.push_front(call);
    }

    /// The hot keys and the slow log. `name` maps an index to its namespace's name.
    pub(crate) fn report(&mut self, now: Mono, name: impl Fn(usize) -> String) -> Traffic {
        if now.since(self.since) >= SPAN {
            self.since = now;
            self.hot = std::mem::take(&mut self.counts).into_iter().collect();
            self.hot.sort_by(|(a, more), (b, most)| most.cmp(more).then_with(|| a.cmp(b)));
            self.hot.truncate(REPORTED);
        }
        let reads = |count: u64| (count * u64::from(SAMPLE)).div_ceil(SPAN.as_secs());
        let hot = self.hot.iter().map(|((space, key), count)| HotKey {
            namespace: name(*space),
            key: key.to_vec(),
            reads: reads(*count),
        });
        Traffic { hot: hot.collect(), slow: self.slow.iter().cloned().collect() }
    }
}

/// Merges the reports of all threads.
pub(crate) fn sum(threads: impl Iterator<Item = Traffic>) -> Traffic {
    let mut sum = Traffic::default();
    for Traffic { mut hot, mut slow } in threads {
        sum.hot.append(&mut hot);
        sum.slow.append(&mut slow);
    }
    // Each key belongs to one thread, so there are no duplicates.
    sum.hot.sort_by_key(|hot| std::cmp::Reverse(hot.reads));
    sum.hot.truncate(REPORTED);
    sum.slow.sort_by_key(|slow| std::cmp::Reverse(slow.at));
    sum.slow.truncate(REPORTED);
    sum
}

/// Converts the machine's time. The mesh's time is unknown here, and this is close enough for a slow log.
pub(crate) fn wall(now: std::time::SystemTime) -> Wall {
    let since = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_are_read_most_are_told_first_however_many_others_there_are() {
        let mut sampler = TrafficSampler::default();
        for round in 0..200_000_u32 {
            let key = match round % 10 {
                0..3 => "first".to_owned(),
                3..5 => "second".to_owned(),
                _ => format!("rare {round}"),
            };
            sampler.read(1, key.as_bytes());
        }
        assert!(sampler.counts.len() <= COUNTERS);
        let name = |space: usize| space.to_string();
        let told = sampler.report(Mono(0) + SPAN, name);
        let keys: Vec<&[u8]> = told.hot.iter().take(2).map(|hot| &*hot.key).collect();
        assert_eq!(keys, [&b"first"[..], b"second"]);
        // 60,000 reads in 10 s.
        assert!((4_000..9_000).contains(&told.hot[0].reads), "{}", told.hot[0].reads);
        assert_eq!(sampler.report(Mono(0) + SPAN, name), told, "until the next span is over");
        assert!(sampler.report(Mono(0) + 2 * SPAN, name).hot.is_empty());
    }
}
