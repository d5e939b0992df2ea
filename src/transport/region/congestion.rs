//! The congestion control of region links: CUBIC, but a little loss on a path without a queue is no congestion.
//!
//! CUBIC shrinks its window at each loss (RFC 9438). A long path that loses 1 % of its packets at random then carries
//! about 100 KiB/s, whatever its bandwidth. A full path shows in another way: its round trip grows, or its loss does.
//!
//! quinn's BBR is faster on a lossy path. But at a bottleneck with a short queue it loses half of its packets.

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;
use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

/// A loss of more than 1/`LOSS_SHARE` of the recent bytes is congestion, even without a queue.
const LOSS_SHARE: u64 = 32;
/// The recent bytes are between half of this number and all of it.
const SAMPLE_BYTES: u64 = 512 << 10;
/// A path has a queue if all packets of one round trip take longer than the fastest packet ever did: by
/// 1/`QUEUE_SHARE` of its time, plus `QUEUE_MIN`. Jitter delays only some of them.
const QUEUE_SHARE: u32 = 8;
const QUEUE_MIN: Duration = Duration::from_millis(2);

/// Makes the controller of each link.
#[derive(Debug)]
pub(super) struct LossTolerance;

impl ControllerFactory for LossTolerance {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(LossTolerantCubic::new(now, current_mtu))
    }
}

struct LossTolerantCubic {
    cubic: Box<dyn Controller>,
    /// The recent bytes that were acknowledged or lost, and the lost ones among them.
    bytes: u64,
    lost_bytes: u64,
    has_queue: bool,
    /// When the current round trip began, and the time of its fastest packet.
    round: (Instant, Duration),
}

impl LossTolerantCubic {
    fn new(now: Instant, mtu: u16) -> Self {
        // It starts with ten packets (RFC 9002 §7.2). The large `initial_window` suits only a data centre.
        let cubic = Arc::new(CubicConfig::default()).build(now, mtu);
        Self { cubic, bytes: SAMPLE_BYTES / 2, lost_bytes: 0, has_queue: false, round: (now, Duration::MAX) }
    }

    /// A packet was acknowledged. `shortest` is the shortest round trip of the path.
    fn measure(&mut self, now: Instant, sent: Instant, shortest: Duration) {
        let (began, fastest) = (self.round.0, self.round.1.min(now.saturating_duration_since(sent)));
        self.round.1 = fastest;
        if sent >= began {
            self.has_queue = fastest > shortest + shortest / QUEUE_SHARE + QUEUE_MIN;
            self.round = (now, Duration::MAX);
        }
    }

    fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes > SAMPLE_BYTES {
            (self.bytes, self.lost_bytes) = (self.bytes / 2, self.lost_bytes / 2);
        }
    }
}

impl Controller for LossTolerantCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.measure(now, sent, rtt.min());
        self.count(bytes);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acked: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.lost_bytes += lost_bytes;
        self.count(lost_bytes);
        // An event without lost bytes is a router's explicit mark.
        if is_persistent || lost_bytes == 0 || self.has_queue || self.lost_bytes > self.bytes / LOSS_SHARE {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the window shrinks at a loss, after packets with these round trips on a path of 100 ms.
    fn shrinks(millis: [u64; 2], is_persistent: bool, lost_bytes: u64) -> bool {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let (mut controller, now) = (LossTolerantCubic::new(start + ms(100), 1_200), start + ms(1_000));
        controller.measure(start + ms(millis[0]), start, ms(100));
        controller.measure(now, now - ms(millis[1]), ms(100));
        controller.on_congestion_event(now, now, is_persistent, lost_bytes);
        controller.window() < controller.initial_window()
    }

    #[test]
    fn only_a_little_loss_without_a_queue_keeps_the_window() {
        assert!(!shrinks([100, 100], false, 2_400) && !shrinks([105, 150], false, 1_200));
        assert!(shrinks([130, 150], false, 1_200) && shrinks([100, 100], true, 1_200));
        assert!(shrinks([100, 100], false, 0) && shrinks([100, 100], false, 12_000));
    }
}
