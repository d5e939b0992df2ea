//! Chooses the stream for a reply with a value that is long, but below the bulk size.
//!
//! No send window bounds replies. In a burst of reads they would fill the stream `small`, and the requests and pings
//! behind them would time out. So they take `bulk`, which all other frames pass. That does not hold while most bytes of
//! the link are other frames: there a reply would starve, or wait behind a bulk value.

use meshwork_core::limits::{BULK_BYTES_MIN, METERED_BYTES_MIN};
use meshwork_core::time::Mono;
use meshwork_core::wire::peer::{Found, PeerMessage};

/// A reply is long from a value of so many bytes on.
const LONG_FROM: usize = 4 << 10;

/// The recent bytes of one link's long replies, minus those of its other frames. It halves each second.
#[derive(Debug, Default)]
pub(crate) struct ReplyShare {
    lead: i64,
    second: u64,
}

/// Whether a message is a long reply.
#[inline]
pub(crate) fn is_long_reply(message: &PeerMessage<'_>) -> bool {
    let bytes = match message {
        PeerMessage::ReadReply { found: Found::Entry(entry), .. } => entry.body.len(),
        PeerMessage::ForwardReply(reply) => reply.payload_bytes(),
        _ => 0,
    };
    (LONG_FROM..BULK_BYTES_MIN).contains(&bytes)
}

impl ReplyShare {
    /// Counts a frame of any kind. A short one reads no time, because it is on the path of every request.
    #[inline]
    pub(crate) fn on_frame(&mut self, length: usize, now: Mono) {
        if length >= METERED_BYTES_MIN {
            let lead = self.lead_at(now);
            // No earlier reply makes up for a bulk value, behind which the next one would wait.
            (self.lead, self.second) =
                (if length >= BULK_BYTES_MIN { lead.min(0) } else { lead }, now.millis() / 1_000);
        }
        self.lead -= length as i64;
    }

    /// Counts a long reply, which `on_frame` also sees.
    pub(crate) fn on_long_reply(&mut self, length: usize, now: Mono) {
        (self.lead, self.second) = (self.lead_at(now) + 2 * length as i64, now.millis() / 1_000);
    }

    /// Whether a long reply takes the stream `bulk` now.
    pub(crate) fn takes_bulk(&self, now: Mono) -> bool {
        self.lead_at(now) > -(BULK_BYTES_MIN as i64)
    }

    fn lead_at(&self, now: Mono) -> i64 {
        self.lead >> (now.millis() / 1_000).saturating_sub(self.second).min(63)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Mono {
        Mono(number * 1_000_000_000)
    }

    /// A link after 3 MB of long replies in the first second. Other frames had half as many bytes.
    fn after_a_burst_of_reads() -> ReplyShare {
        let mut share = ReplyShare::default();
        for _ in 0..50 {
            assert!(share.takes_bulk(second(1)));
            share.on_frame(60_000, second(1));
            share.on_long_reply(60_000, second(1));
            share.on_frame(30_000, second(1));
        }
        share
    }

    #[test]
    fn no_reply_waits_behind_a_bulk_value_until_the_link_has_been_quiet() {
        let mut share = after_a_burst_of_reads();
        share.on_frame(1_200_000, second(1));
        assert!(!share.takes_bulk(second(1)));
        assert!(share.takes_bulk(second(60)));
    }

    #[test]
    fn no_reply_starves_behind_short_frames_that_are_most_of_the_bytes() {
        let mut share = after_a_burst_of_reads();
        (0..1_000).for_each(|_| share.on_frame(100, second(1)));
        assert!(share.takes_bulk(second(1)), "replies are still most of the bytes");
        (0..30_000).for_each(|_| share.on_frame(100, second(1)));
        assert!(!share.takes_bulk(second(1)));
    }
}
