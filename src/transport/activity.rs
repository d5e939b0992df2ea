//! Tracks when a link last carried a frame, in either direction, and when a transfer last arrived on it.
//!
//! Each batch costs up to three clock reads and two relaxed stores. Keep-alives are not frames, so an unused link
//! becomes idle while its connection stays open. Its owner may then close it.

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

/// A stream has a backlog if each read has ended within a frame for this long. A sender that keeps up ends with a whole
/// frame.
const BACKLOG_AFTER: Duration = Duration::from_millis(20);

/// Records when a stream delivers a part of a transfer: of a frame above the limit of `small`, or of a backlog.
/// Responses wait behind a transfer, so a retry would only add bytes.
pub(crate) struct TransferWatch {
    transfers: Arc<Activity>,
    small_limit: usize,
    /// When the last read returned that began with a new frame.
    caught_up: Instant,
}

impl TransferWatch {
    pub(crate) fn new(transfers: Arc<Activity>, small_limit: usize) -> Self {
        Self { transfers, small_limit, caught_up: Instant::now() }
    }

    /// A read has returned bytes. `continued` is the length of the frame within which the read before it has ended.
    pub(crate) fn on_bytes(&mut self, continued: Option<usize>, now: Instant) {
        match continued {
            None => self.caught_up = now,
            Some(length) if length > self.small_limit || now - self.caught_up >= BACKLOG_AFTER => {
                self.transfers.touch()
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether reads at these milliseconds count as a transfer. Each has the length of the frame that it continues.
    fn counts(reads: &[(u64, Option<usize>)]) -> bool {
        let transfers = Arc::new(Activity { since: Instant::now(), last: AtomicU64::new(u64::MAX) });
        let mut watch = TransferWatch::new(Arc::clone(&transfers), 100);
        for (ms, continued) in reads {
            watch.on_bytes(*continued, transfers.since + Duration::from_millis(*ms));
        }
        transfers.last.load(Ordering::Relaxed) != u64::MAX
    }

    #[test]
    fn short_frames_are_a_transfer_only_while_their_sender_does_not_catch_up() {
        assert!(counts(&[(500, None), (500, Some(101))]));
        assert!(counts(&[(500, None), (510, Some(100)), (520, Some(100))]));
        assert!(!counts(&[(500, None), (510, Some(100)), (520, None), (530, Some(100)), (900, None)]));
    }
}
