//! Reads QUIC's counters of an outgoing link: whether its frames move, and how many packets its path loses.

use meshwork_transport::LinkStats;

/// Frames move if this many bytes were sent. Heartbeats and keep-alives take minutes to reach that number.
const PROGRESS_BYTES: u64 = 4 << 10;
/// The loss is that of about this many packets. With fewer than a tenth of them, it is unknown.
const SAMPLE_PACKETS: u64 = 2_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct PathMeter {
    last: LinkStats,
    /// The sent bytes at the last progress.
    reported_bytes: u64,
    sent_packets: u64,
    lost_packets: u64,
}

impl PathMeter {
    /// A meter that ignores the handshake, which has these counters.
    pub(super) fn new(stats: LinkStats) -> Self {
        Self { last: stats, reported_bytes: stats.sent_bytes, ..Self::default() }
    }

    /// Takes the current counters, and returns whether frames have moved. QUIC sends more than its congestion window
    /// only when the peer acknowledges, and more than the stream's window only when the peer reads.
    pub(super) fn update(&mut self, stats: LinkStats) -> bool {
        let last = std::mem::replace(&mut self.last, stats);
        while self.sent_packets > SAMPLE_PACKETS {
            (self.sent_packets, self.lost_packets) = (self.sent_packets / 2, self.lost_packets / 2);
        }
        self.sent_packets += stats.sent_packets.saturating_sub(last.sent_packets);
        self.lost_packets += stats.lost_packets.saturating_sub(last.lost_packets);
        let has_moved =
            stats.received_bytes > last.received_bytes && stats.sent_bytes >= self.reported_bytes + PROGRESS_BYTES;
        if has_moved {
            self.reported_bytes = stats.sent_bytes;
        }
        has_moved
    }

    /// The recently lost packets, in parts per million; zero while that is unknown.
    pub(super) fn loss_ppm(&self) -> u64 {
        if self.sent_packets < SAMPLE_PACKETS / 10 {
            return 0;
        }
        self.lost_packets.min(self.sent_packets) * 1_000_000 / self.sent_packets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_move_only_if_many_bytes_leave_and_the_peer_acknowledges() {
        let mut meter = PathMeter::default();
        let counters = [(100, 50), (200, 100), (9_000, 100), (12_000, 150), (12_100, 200)];
        let stats = |bytes| {
            let mut stats = LinkStats::default();
            (stats.sent_bytes, stats.received_bytes) = bytes;
            stats
        };
        assert_eq!(counters.map(|it| meter.update(stats(it))), [false, false, false, true, false]);
    }

    #[test]
    fn the_loss_is_that_of_the_recent_packets() {
        let mut meter = PathMeter::default();
        let mut loss_after = |sent_packets, lost_packets| {
            let mut stats = LinkStats::default();
            (stats.sent_packets, stats.lost_packets) = (sent_packets, lost_packets);
            meter.update(stats);
            meter.loss_ppm()
        };
        assert_eq!([loss_after(10, 1), loss_after(1_000, 10)], [0, 10_000]);
        assert_eq!((2..20).map(|thousands| loss_after(thousands * 1_000, 10)).min(), Some(0));
    }
}
