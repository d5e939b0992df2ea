//! Tracks when a link last carried a frame, in either direction, and when a transfer last arrived on it.
//!
//! This costs one relaxed store per batch. Keep-alives are not frames, so an unused link becomes idle while its
//! connection stays open. Its owner may then close it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// The time of the last frame.
pub(crate) struct Activity {
    since: Instant,
    /// Milliseconds after `since`.
    last: AtomicU64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self { since: Instant::now(), last: AtomicU64::new(0) }
    }

    pub(crate) fn touch(&self) {
        self.last.store(self.elapsed(), Ordering::Relaxed);
    }

    pub(crate) fn idle_for(&self) -> Duration {
        Duration::from_millis(self.elapsed().saturating_sub(self.last.load(Ordering::Relaxed)))
    }

    fn elapsed(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).expect("a process runs for less than 500 million years")
    }
}

/// The stream `small` has a backlog if each read has ended within a frame for this long. A sender that keeps up ends
/// with a whole frame.
const BACKLOG_AFTER: Duration = Duration::from_millis(20);

/// Records when a stream delivers a part of a transfer that the link limits. Responses wait behind such a transfer, so
/// a retry would only add bytes.
pub(crate) struct TransferWatch {
    transfers: Arc<Activity>,
    is_bulk: bool,
    /// When the last read returned that began with a new frame.
    caught_up: Instant,
}

impl TransferWatch {
    /// Counts all bytes.
    pub(crate) fn of_bulk(transfers: &Arc<Activity>) -> Self {
        Self { is_bulk: true, ..Self::of_small(transfers) }
    }

    /// Counts the bytes of a backlog.
    pub(crate) fn of_small(transfers: &Arc<Activity>) -> Self {
        Self { transfers: Arc::clone(transfers), is_bulk: false, caught_up: Instant::now() }
    }

    /// A read has returned bytes. `continues_frame`: the read before it has ended within a frame.
    pub(crate) fn on_bytes(&mut self, continues_frame: bool, now: Instant) {
        if !continues_frame {
            self.caught_up = now;
        }
        if self.is_bulk || now - self.caught_up >= BACKLOG_AFTER {
            self.transfers.touch();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether reads at these milliseconds count as a transfer. Each says whether it continues a frame.
    fn counts(watch: fn(&Arc<Activity>) -> TransferWatch, reads: &[(u64, bool)]) -> bool {
        let transfers = Arc::new(Activity { since: Instant::now(), last: AtomicU64::new(u64::MAX) });
        let mut watch = watch(&transfers);
        for (ms, continues_frame) in reads {
            watch.on_bytes(*continues_frame, transfers.since + Duration::from_millis(*ms));
        }
        transfers.last.load(Ordering::Relaxed) != u64::MAX
    }

    #[test]
    fn short_frames_are_a_transfer_only_while_their_sender_does_not_catch_up() {
        assert!(counts(TransferWatch::of_bulk, &[(0, false)]));
        assert!(counts(TransferWatch::of_small, &[(500, false), (510, true), (520, true)]));
        assert!(!counts(
            TransferWatch::of_small,
            &[(500, false), (510, true), (520, false), (530, true), (900, false)]
        ));
    }
}
