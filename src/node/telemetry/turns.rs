//! The lengths of a shard's turns. A turn is work that its thread does without a break, so new requests wait for it.
//!
//! The times include those in which the system has preempted the thread.

use meshwork_core::time::Mono;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// A longer turn counts as slow.
const SLOW_ABOVE: Duration = Duration::from_micros(500);
/// The longest turn is kept for two such periods, so that a scrape every 30 s sees it.
const PERIOD_MS: u64 = 30_000;

/// The turns of one shard. Only its thread records them.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Turns {
    /// The longest turn of this period and of the one before, in microseconds.
    longest: [AtomicU64; 2],
    period: AtomicU64,
    slow: AtomicU64,
}

impl Turns {
    #[inline]
    pub(crate) fn record(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if micros > self.longest[0].load(Ordering::Relaxed) {
            self.longest[0].store(micros, Ordering::Relaxed);
        }
        if took > SLOW_ABOVE {
            self.slow.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Forgets old turns. The shard's thread calls it at each tick.
    pub(crate) fn age(&self, now: Mono) {
        let period = now.millis() / PERIOD_MS;
        if self.period.swap(period, Ordering::Relaxed) != period {
            self.longest[1].store(self.longest[0].load(Ordering::Relaxed), Ordering::Relaxed);
            self.longest[0].store(0, Ordering::Relaxed);
        }
    }

    /// The longest turn of the last 30 to 60 seconds.
    pub(crate) fn longest(&self) -> Duration {
        let [this, before] = self.longest.each_ref().map(|micros| micros.load(Ordering::Relaxed));
        Duration::from_micros(this.max(before))
    }

    /// The number of slow turns since the start.
    pub(crate) fn slow(&self) -> u64 {
        self.slow.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_turn_stays_for_two_periods() {
        let turns = Turns::default();
        [100, 900, 400].into_iter().for_each(|micros| turns.record(Duration::from_micros(micros)));
        for (seconds, micros) in [(29, 900), (30, 900), (59, 900), (60, 0)] {
            turns.age(Mono::default() + Duration::from_secs(seconds));
            assert_eq!((turns.longest(), turns.slow()), (Duration::from_micros(micros), 1), "after {seconds} s");
        }
    }
}
