//! Reads the machine's monotonic clock and wall clock for the core, which has no clock of its own.
//!
//! All threads of a node share one origin of monotonic time, so their `Mono` values are comparable. A worker reads the
//! clocks once per batch.

#[cfg(target_os = "linux")]
use meshwork_core::limits::READ_CLOCK_LAG_MAX;
use meshwork_core::time::{Mono, Now, Wall};
#[cfg(target_os = "linux")]
use rustix::time::ClockId;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The most ticks by which Linux's coarse clocks lag. They count whole ticks, and move once in each. While the
/// timekeeping processor stalls, another one notices after a tick, and waits five more (`MAX_STALLED_JIFFIES`).
#[cfg(target_os = "linux")]
const COARSE_LAG_TICKS: u32 = 7;
/// With a longer tick, the lag of the coarse clock would use up a read lease before its renewal.
#[cfg(target_os = "linux")]
const COARSE_TICK_MAX: Duration = Duration::from_millis(4);

/// Both clocks of this machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    start: Instant,
    /// The same moment on the kernel's monotonic clock.
    #[cfg(target_os = "linux")]
    kernel_start: Duration,
    /// See `coarse_lead`.
    #[cfg(target_os = "linux")]
    coarse_lead: Option<Duration>,
}

impl Clocks {
    pub(crate) fn start() -> Self {
        Self {
            // Read first, so that a pause between the readings adds nothing to the lag of the coarse clock.
            #[cfg(target_os = "linux")]
            kernel_start: kernel(ClockId::Monotonic),
            start: Instant::now(),
            #[cfg(target_os = "linux")]
            coarse_lead: coarse_lead(duration(rustix::time::clock_getres(ClockId::MonotonicCoarse))),
        }
    }

    #[inline]
    pub(crate) fn now(self) -> Now {
        Now { mono: self.mono(), wall: wall() }
    }

    /// Monotonic time that is cheaper to read. It may be ahead by some ticks, and lags by `READ_CLOCK_LAG_MAX` at most.
    #[cfg(target_os = "linux")]
    #[inline]
    pub(crate) fn roughly(self) -> Mono {
        let Some(lead) = self.coarse_lead else { return self.mono() };
        let mono = (kernel(ClockId::MonotonicCoarse) + lead).saturating_sub(self.kernel_start).as_nanos();
        Mono(u64::try_from(mono).unwrap_or(u64::MAX))
    }

    /// As `mono`: this system has no cheaper clock.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn roughly(self) -> Mono {
        self.mono()
    }

    #[inline]
    pub(crate) fn mono(self) -> Mono {
        Mono(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Converts `mono` to tokio's clock.
    pub(crate) fn instant(self, mono: Mono) -> tokio::time::Instant {
        // Distant deadlines are capped at one day. The timer is set again when it fires.
        let after = Duration::from_nanos(mono.0);
        let limit = self.start.elapsed() + Duration::from_secs(86_400);
        tokio::time::Instant::from_std(self.start + after.min(limit))
    }
}

/// The time to add to a coarse clock with this tick, so that it lags by `READ_CLOCK_LAG_MAX` at most. `None`: that
/// clock is too coarse.
#[cfg(target_os = "linux")]
fn coarse_lead(tick: Duration) -> Option<Duration> {
    (tick <= COARSE_TICK_MAX).then(|| (tick * COARSE_LAG_TICKS).saturating_sub(READ_CLOCK_LAG_MAX))
}

/// As `wall`, at the kernel's last tick: cheaper to read.
#[cfg(target_os = "linux")]
#[inline]
pub(crate) fn rough_wall() -> Wall {
    Wall(u64::try_from(kernel(ClockId::RealtimeCoarse).as_millis()).unwrap_or(u64::MAX))
}

#[cfg(not(target_os = "linux"))]
pub(crate) use wall as rough_wall;

/// One of the kernel's clocks.
#[cfg(target_os = "linux")]
#[inline]
fn kernel(clock: ClockId) -> Duration {
    duration(rustix::time::clock_gettime(clock))
}

#[cfg(target_os = "linux")]
#[inline]
fn duration(time: rustix::time::Timespec) -> Duration {
    let part = |number: i64| u64::try_from(number).unwrap_or_default();
    Duration::new(part(time.tv_sec), u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// The machine's wall clock. A time before 1970 reads as 1970, and the peers then fence this node.
#[inline]
pub(crate) fn wall() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_coarse_clock_that_stalls_stays_within_the_margin_of_a_lease() {
        for hertz in [250, 300, 1_000] {
            let tick = Duration::from_secs(1) / hertz;
            let lead = coarse_lead(tick).expect("reads keep the cheap clock");
            assert!(7 * tick <= lead + READ_CLOCK_LAG_MAX, "{lead:?} at {hertz} Hz");
        }
        assert_eq!(coarse_lead(Duration::from_millis(10)), None);
    }

    #[test]
    fn the_rough_clock_moves_on_and_has_its_lead() {
        let clocks = Clocks::start();
        let (lead, limit) = (clocks.coarse_lead.unwrap_or_default(), Instant::now() + Duration::from_secs(10));
        while clocks.roughly() < Mono(0) + lead + Duration::from_millis(40) {
            let coarse = (kernel(ClockId::MonotonicCoarse) + lead).saturating_sub(clocks.kernel_start);
            let rough = clocks.roughly().since(Mono(0));
            let precise = kernel(ClockId::Monotonic).saturating_sub(clocks.kernel_start);
            assert!(clocks.coarse_lead.is_none() || coarse <= rough, "{rough:?} is behind {coarse:?}");
            assert!(rough <= precise + lead, "{rough:?} is too far ahead of {precise:?}");
            assert!(Instant::now() < limit, "it stands still");
        }
    }
}
