//! The rate limit of range transfer into one shard, and its window of parts in flight.
//!
//! Each request is charged as a full part, so that parts arrive evenly and not in bursts. The part's real size corrects
//! the charge. The window grows with the rate, so that round trips do not limit a high rate. It shrinks again while
//! parts are slow, because a rate above that of the network would fill the links that requests use, too.

use crate::config::ShardConfig;
use crate::limits::{TRANSFER_BYTES_PER_SECOND, TRANSFER_PART_BYTES};
use crate::time::Mono;
use std::time::Duration;

/// The window at the default rate and below, and the largest one.
const WINDOW_MIN: u64 = 4;
const WINDOW_MAX: u64 = 32;
/// A larger window needs this much memory for each part, so that the parts fit the send queue of a link.
const MEMORY_PER_PART: u64 = 2 << 20;
/// A part that takes longer shrinks the window.
const SLOW_PART: Duration = Duration::from_millis(100);
/// Timers are coarse, so requests may catch up on this many nanoseconds, or on one part.
const CATCH_UP_NANOS: u64 = 3_000_000;

/// Decides when a shard may request the next part.
#[derive(Debug)]
pub(super) struct Pacer {
    /// Bytes a second, of this shard.
    rate: u64,
    window: u64,
    window_max: u64,
    free_at: Mono,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { rate: TRANSFER_BYTES_PER_SECOND, window: WINDOW_MIN, window_max: WINDOW_MIN, free_at: Mono::default() }
    }
}

impl Pacer {
    /// Sets the bytes a second of this shard, which are not zero.
    pub(super) fn set_rate(&mut self, rate: u64, config: &ShardConfig) {
        let wanted = rate.div_ceil(TRANSFER_BYTES_PER_SECOND / WINDOW_MIN);
        self.rate = rate;
        self.window_max = wanted.min(config.memory / MEMORY_PER_PART).clamp(WINDOW_MIN, WINDOW_MAX);
        self.window = self.window.min(self.window_max);
    }

    /// Whether another request may join `in_flight` ones.
    pub(super) fn has_room(&self, in_flight: usize) -> bool {
        (in_flight as u64) < self.window
    }

    /// The earliest time of the next request.
    pub(super) fn free_at(&self) -> Mono {
        self.free_at
    }

    pub(super) fn on_request(&mut self, now: Mono) {
        let part = self.nanos(TRANSFER_PART_BYTES as u64);
        let earliest = Mono(now.0.saturating_sub(part.max(CATCH_UP_NANOS)));
        self.free_at = self.free_at.max(earliest) + Duration::from_nanos(part);
    }

    /// A part of `bytes` bytes arrived `took` after its request.
    pub(super) fn on_part(&mut self, bytes: u64, took: Duration) {
        let charged = self.nanos(TRANSFER_PART_BYTES as u64);
        self.free_at = Mono((self.free_at.0 + self.nanos(bytes)).saturating_sub(charged));
        let window = if took > SLOW_PART { self.window - 1 } else { self.window + 1 };
        self.window = window.clamp(WINDOW_MIN, self.window_max);
    }

    pub(super) fn on_timeout(&mut self) {
        self.window = WINDOW_MIN;
    }

    pub(super) fn pause_until(&mut self, until: Mono) {
        self.free_at = self.free_at.max(until);
    }

    fn nanos(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(1_000_000_000) / self.rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_with_the_rate_and_shrinks_while_parts_are_slow() {
        let window_after = |pacer: &mut Pacer, millis| {
            (0..100).for_each(|_| pacer.on_part(1, Duration::from_millis(millis)));
            (0..).find(|in_flight| !pacer.has_room(*in_flight)).unwrap()
        };
        let mut pacer = Pacer::default();
        assert_eq!(window_after(&mut pacer, 1), 4);
        pacer.set_rate(1 << 30, &ShardConfig::alone(1 << 30));
        assert_eq!((window_after(&mut pacer, 1), window_after(&mut pacer, 200)), (32, 4));
        pacer.set_rate(1 << 30, &ShardConfig::alone(16 << 20));
        assert_eq!(window_after(&mut pacer, 1), 8);
    }
}
