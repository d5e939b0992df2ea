//! Admits the transactions of one thread by the bytes of their arguments.
//!
//! Steps cannot wait for the links between nodes, because their intents block keys. So a burst waits here, before it
//! reads a key. The window has the size that recent transactions have carried in `DELAY`.
//!
//! Invariants:
//! - An empty window takes a transaction of any size.
//! - Bulk transactions have a window of their own, so smaller ones pass them.
//! - A transaction that takes long stops counting, so it alone gets no other one refused.
//! - Only the time of commits, with their waits for locks, resizes a window or gets a transaction refused. Slow scripts
//!   say nothing of the links.

use meshwork_core::limits::{BULK_BYTES_MIN, METERED_BYTES_MIN};
use std::{cell::Cell, pin::pin, time::Duration};
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, timeout},
};

/// The time in which the transactions of a full window should end. Their parts are overdue after 160 ms.
const DELAY: Duration = Duration::from_millis(100);
/// The first and smallest size of a window, and the largest, in bytes.
const SIZE_MIN: usize = 128 << 10;
const SIZE_MAX: usize = 16 << 20;

/// Adds up the time in which a transaction of a window commits.
#[derive(Default)]
pub(super) struct CommitTimer {
    commits: Cell<usize>,
    /// When `commits` last rose from zero.
    since: Cell<Option<Instant>>,
    before: Cell<Duration>,
}

/// One commit that a `CommitTimer` counts.
pub(super) struct TimedCommit<'t>(&'t CommitTimer);

impl CommitTimer {
    pub(super) fn begin(&self) -> TimedCommit<'_> {
        if self.commits.replace(self.commits.get() + 1) == 0 {
            self.since.set(Some(Instant::now()));
        }
        TimedCommit(self)
    }

    fn total(&self) -> Duration {
        self.before.get() + self.since.get().map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Drop for TimedCommit<'_> {
    fn drop(&mut self) {
        let timer = self.0;
        if timer.commits.replace(timer.commits.get() - 1) == 1 {
            timer.before.set(timer.total());
            timer.since.set(None);
        }
    }
}

struct Window {
    /// Its holder enters next. The others wait in their order.
    queue: Mutex<()>,
    left: Notify,
    in_flight: Cell<usize>,
    size: Cell<usize>,
    timer: CommitTimer,
}

/// The bytes of one transaction in a window.
struct Place<'w> {
    window: &'w Window,
    bytes: usize,
    /// The bytes in the window after it had entered.
    load: usize,
    /// The window's timer at that moment.
    entered: Duration,
}

impl Default for Window {
    fn default() -> Self {
        let (queue, left, in_flight, timer) = Default::default();
        Self { queue, left, in_flight, size: Cell::new(SIZE_MIN), timer }
    }
}

impl Window {
    async fn enter(&self, bytes: usize) -> Place<'_> {
        let _first = self.queue.lock().await;
        while self.in_flight.get() >= self.size.get() {
            self.left.notified().await;
        }
        self.in_flight.set(self.in_flight.get() + bytes);
        Place { window: self, bytes, load: self.in_flight.get(), entered: self.timer.total() }
    }

    /// As `enter`. `None`: other transactions have committed for `wait_max` in the meantime.
    async fn enter_within(&self, bytes: usize, wait_max: Duration) -> Option<Place<'_>> {
        let (mut entering, began) = (pin!(self.enter(bytes)), self.timer.total());
        loop {
            let left = wait_max.checked_sub(self.timer.total() - began)?;
            if let Ok(place) = timeout(left.max(DELAY), &mut entering).await {
                return Some(place);
            }
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Window { in_flight, size, left, timer, .. } = self.window;
        let took = timer.total() - self.entered;
        // Without a commit it has learned nothing of the links.
        if !took.is_zero() {
            size.set(next_size(size.get(), self.load, took));
        }
        in_flight.set(in_flight.get() - self.bytes);
        left.notify_one();
    }
}

/// The size of a window after the commits of `load` bytes `took` so long. It at most doubles.
fn next_size(size: usize, load: usize, took: Duration) -> usize {
    let carried = load as u128 * DELAY.as_micros() / took.as_micros().max(1);
    usize::try_from(carried).unwrap_or(SIZE_MAX).clamp(SIZE_MIN, (2 * size).min(SIZE_MAX))
}

/// See the module.
#[derive(Default)]
pub(super) struct CommitWindows {
    small: Window,
    bulk: Window,
}

impl CommitWindows {
    /// Whether a transaction with so many bytes must pass a window.
    pub(super) fn counts(bytes: usize) -> bool {
        bytes >= METERED_BYTES_MIN
    }

    /// Runs a transaction of `bytes` when its window has room, and gives it the timer for its commits. `None`: the
    /// window had no room during `wait_max` of commits, and nothing ran.
    pub(super) async fn run<T>(
        &self,
        bytes: usize,
        wait_max: Duration,
        transaction: impl AsyncFnOnce(&CommitTimer) -> T,
    ) -> Option<T> {
        let window = if bytes < BULK_BYTES_MIN { &self.small } else { &self.bulk };
        let place = window.enter_within(bytes, wait_max).await?;
        let mut transaction = pin!(transaction(&window.timer));
        let ended = timeout(wait_max / 2, &mut transaction).await;
        drop(place);
        Some(match ended {
            Ok(result) => result,
            Err(_) => transaction.await,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::pending;

    const WAIT_MAX: Duration = Duration::from_millis(100);
    const MB: usize = 1_000_000;

    #[tokio::test]
    async fn a_full_window_refuses_bulk_transactions_and_smaller_ones_pass() {
        let windows = CommitWindows::default();
        let first = (windows.bulk.enter(50 * MB).await, windows.bulk.timer.begin());
        assert_eq!(windows.run(MB, WAIT_MAX, async |_| unreachable!("it must not begin")).await, None::<()>);
        assert_eq!(windows.run(2_000, WAIT_MAX, async |_| ()).now_or_never(), Some(Some(())));
        let mut next = pin!(windows.run(MB, WAIT_MAX, async |_| ()));
        assert_eq!(next.as_mut().now_or_never(), None);
        drop(first);
        assert_eq!(next.now_or_never(), Some(Some(())));
        assert_eq!((windows.bulk.in_flight.get(), windows.small.in_flight.get()), (0, 0));
    }

    #[tokio::test]
    async fn one_long_transaction_gets_no_other_refused() {
        let windows = CommitWindows::default();
        tokio::select! {
            biased;
            _ = windows.run(MB, WAIT_MAX, async |timer| (timer.begin(), pending::<()>().await).1) => unreachable!("it never ends"),
            second = windows.run(MB, WAIT_MAX, async |_| ()) => assert_eq!(second, Some(())),
        }
    }

    #[tokio::test]
    async fn a_slow_script_gets_no_transaction_refused_and_shrinks_no_window() {
        let windows = CommitWindows::default();
        windows.bulk.size.set(MB);
        let slow_script = windows.bulk.enter(MB).await;
        let mut next = pin!(windows.run(MB, WAIT_MAX, async |_| ()));
        assert!(timeout(3 * WAIT_MAX, &mut next).await.is_err(), "it was refused");
        drop(slow_script);
        assert_eq!(windows.bulk.size.get(), MB);
        assert_eq!(next.await, Some(()));
    }

    /// A window must drain before its parts are overdue. A tiny one would leave the links idle.
    #[test]
    fn a_window_follows_the_speed_of_the_links() {
        let mut size = Window::default().size.get();
        for bytes_per_second in [100 * MB, 2 * MB, 25 * MB] {
            let time_of = |bytes: usize| Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
            for _ in 0..20 {
                size = next_size(size, size, time_of(size));
                assert!(time_of(size) < Duration::from_millis(250), "{size} at {bytes_per_second}");
            }
            assert!(time_of(size) > Duration::from_millis(20), "{size} at {bytes_per_second}");
        }
    }

    #[test]
    fn one_fast_commit_admits_no_burst_and_a_stalled_one_does_not_close_the_window() {
        assert!(next_size(MB, MB, Duration::from_micros(1)) < 4 * MB);
        assert!(next_size(MB, MB, Duration::from_hours(1)) > BULK_BYTES_MIN);
    }
}
