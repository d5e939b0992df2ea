//! The client's estimate of the mesh's time, for write deadlines, `ttl_left` and `age`. The local wall clock may be
//! wrong, or may jump.
//!
//! A node reports the time in its `Welcome`, and with each routing refresh (every 10 s). Between reports the
//! estimate advances with the monotonic clock. Before the first report the local wall clock is used.

use meshwork_core::time::Wall;
use std::{
    sync::{
        LazyLock,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Monotonic time is counted from here.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Milliseconds since this process first read the time.
pub(crate) fn uptime() -> i64 {
    i64::try_from(START.elapsed().as_millis()).unwrap_or(i64::MAX)
}

/// The time as one `Mesh` knows it.
#[derive(Debug)]
pub(crate) struct MeshClock(AtomicI64);

impl MeshClock {
    pub(crate) fn new() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let clock = Self(AtomicI64::new(0));
        clock.set(Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)));
        clock
    }

    /// Sets the clock to the time that a node reported.
    pub(crate) fn set(&self, wall: Wall) {
        let wall = i64::try_from(wall.0).unwrap_or(i64::MAX);
        self.0.store(wall.saturating_sub(uptime()), Ordering::Relaxed);
    }

    /// A node rejected a write as late at `wall`. The reply took time to arrive, so the mesh's time is at least that.
    pub(crate) fn catch_up(&self, wall: Wall) {
        let wall = i64::try_from(wall.0).unwrap_or(i64::MAX);
        self.0.fetch_max(wall.saturating_sub(uptime()), Ordering::Relaxed);
    }

    /// The mesh's time at this `uptime`.
    #[inline]
    pub(crate) fn at(&self, uptime: i64) -> Wall {
        Wall(u64::try_from(self.0.load(Ordering::Relaxed).saturating_add(uptime)).unwrap_or(0))
    }

    pub(crate) fn read(&self) -> MeshTime {
        MeshTime(self.0.load(Ordering::Relaxed))
    }
}

/// A snapshot of the clock's offset, taken when an entry was read. The time that it shows keeps advancing.
#[derive(Clone, Copy)]
pub(crate) struct MeshTime(i64);

impl MeshTime {
    /// Since 1970.
    pub(crate) fn now(self) -> Duration {
        Duration::from_millis(u64::try_from(self.0.saturating_add(uptime())).unwrap_or(0))
    }
}

impl std::fmt::Debug for MeshTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.now())
    }
}

/// The time of a read does not affect the equality of entries.
impl PartialEq for MeshTime {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for MeshTime {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_word_counts_and_goes_on() {
        let clock = MeshClock::new();
        clock.set(Wall(7_000_000));
        clock.set(Wall(5_000_000));
        let time = clock.read();
        let now = time.now();
        assert!(now >= Duration::from_millis(4_999_999) && now < Duration::from_millis(6_000_000), "{now:?}");
        assert!(time.now() >= now);
    }
}
