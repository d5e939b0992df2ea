//! Limits the bytes that a link has in flight, so that a slow link queues them in the backlog, where writes join.
//!
//! The window grows while answers come in about the shortest round trip, and shrinks when they come later. So queues in
//! the driver stay short, and heartbeats pass.

use std::time::Duration;

const BYTES_MIN: u64 = 32 << 10;
const BYTES_START: u64 = 256 << 10;
const BYTES_MAX: u64 = 16 << 20;
/// The window takes at most 1/`MEMORY_SHARE` of the shard's memory.
const MEMORY_SHARE: u64 = 16;
/// An answer may take this much longer than twice the shortest round trip.
const QUEUE_TIME: Duration = Duration::from_millis(200);
/// A link is silent after this time, plus four round trips, plus the time for its largest frame at `SLOWEST`.
const SILENCE: Duration = Duration::from_millis(1_500);
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// Bytes a millisecond.
const SLOWEST: u64 = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    most: u64,
    in_flight: u64,
    shortest: Option<Duration>,
    smoothed: Duration,
}

impl Window {
    pub(super) fn new(memory: u64) -> Self {
        let most = (memory / MEMORY_SHARE).clamp(BYTES_MIN, BYTES_MAX);
        Self { bytes: BYTES_START.min(most), most, in_flight: 0, shortest: None, smoothed: Duration::ZERO }
    }

    /// The bytes that may still be sent.
    pub(super) fn room(&self) -> u64 {
        self.bytes.saturating_sub(self.in_flight)
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.smoothed
    }

    pub(super) fn on_sent(&mut self, bytes: u64) {
        self.in_flight += bytes;
    }

    /// The answer to `bytes` has come after `took`.
    pub(super) fn on_answer(&mut self, bytes: u64, took: Duration) {
        let shortest = self.shortest.map_or(took, |shortest| shortest.min(took));
        self.smoothed = if self.smoothed.is_zero() { took } else { (self.smoothed * 7 + took) / 8 };
        if took > 2 * shortest + QUEUE_TIME {
            self.bytes = self.bytes.saturating_sub(bytes / 2).max(BYTES_MIN);
        } else if 2 * self.in_flight > self.bytes {
            self.bytes = (self.bytes + bytes).min(self.most);
        }
        (self.shortest, self.in_flight) = (Some(shortest), self.in_flight - bytes);
    }

    /// The link has ended, and no answer will come.
    pub(super) fn on_lost(&mut self) {
        (self.bytes, self.in_flight, self.shortest) = ((self.bytes / 2).max(BYTES_MIN), 0, None);
    }

    /// How long the link may be silent while it owes answers. The largest open frame has `largest` bytes.
    pub(super) fn silence_max(&self, largest: u64) -> Duration {
        (SILENCE + 4 * self.smoothed + Duration::from_millis(largest / SLOWEST)).min(SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_settles_near_what_the_link_carries_in_a_round_trip() {
        for bytes_per_ms in [100, 10_000] {
            let mut window = Window::new(1 << 30);
            window.on_answer(0, Duration::from_millis(100));
            for _ in 0..20_000 {
                while window.room() > 0 {
                    window.on_sent(4_096);
                }
                window.on_answer(4_096, Duration::from_millis((window.in_flight / bytes_per_ms).max(100)));
            }
            assert!((100 * bytes_per_ms..500 * bytes_per_ms).contains(&window.bytes), "{window:?}");
        }
    }
}
