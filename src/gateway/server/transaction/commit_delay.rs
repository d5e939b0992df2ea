//! Decides whether a lane waits for the clients that it has just answered, before it begins its next group.
//!
//! Without a delay, clients that send one job after another split into two groups, which commit in turn. A delay that
//! unites them saves one commit. The lane's *balance* is the time of the saved commits minus that of the delays.

use std::time::Duration;

/// The longest delay. The timer adds up to a millisecond.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(1);
/// A delay needs this balance, so a lane that has just begun never waits.
const BALANCE_MIN: Duration = Duration::from_millis(2);
/// After a change of the load, useless delays cost at most this much.
const BALANCE_MAX: Duration = Duration::from_millis(20);
/// The balance also gains this fraction of each group's time. That bounds the cost of useless delays.
const PROBE_SHARE: u32 = 32;

/// See the module. It reads no clock.
#[derive(Default)]
pub(super) struct CommitDelay {
    balance: Duration,
    last_group: Duration,
}

impl CommitDelay {
    /// A group has ended. Returns whether the lane may wait now.
    pub(super) fn on_group(&mut self, took: Duration) -> bool {
        (self.balance, self.last_group) = (BALANCE_MAX.min(self.balance + took / PROBE_SHARE), took);
        self.balance >= BALANCE_MIN
    }

    /// The lane has waited. `have_returned`: as many submissions have arrived as it had answered.
    pub(super) fn on_delay(&mut self, took: Duration, have_returned: bool) {
        let saved = if have_returned { self.last_group } else { Duration::ZERO };
        self.balance = (self.balance + saved).saturating_sub(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Duration = Duration::from_micros(500);
    const GROUPS: u32 = 10_000;

    /// The number of delays in `GROUPS` groups, and their total time. The clients return after `micros`.
    fn delays(delay: &mut CommitDelay, micros: u64) -> (u32, Duration) {
        let (returns_after, mut count) = (Duration::from_micros(micros), 0);
        let took = returns_after.min(DELAY_MAX);
        for _ in 0..GROUPS {
            if delay.on_group(GROUP) {
                delay.on_delay(took, returns_after < DELAY_MAX);
                count += 1;
            }
        }
        (count, took * count)
    }

    #[test]
    fn a_short_burst_is_never_delayed() {
        let mut delay = CommitDelay::default();
        assert!((0..20).all(|_| !delay.on_group(GROUP)));
    }

    #[test]
    fn a_lane_waits_for_clients_that_return_faster_than_a_commit_also_after_slow_ones() {
        let delay = &mut CommitDelay::default();
        for _ in 0..2 {
            let (count, _) = delays(delay, 300);
            assert!(count > GROUPS / 10 * 9, "{count}");
            delays(delay, 50_000);
        }
    }

    #[test]
    fn delays_that_save_no_time_cost_under_a_tenth_also_after_useful_ones() {
        // The first clients return within a delay, but later than a commit ends.
        for micros in [900, 50_000] {
            let delay = &mut CommitDelay::default();
            delays(delay, 300);
            let (_, waited) = delays(delay, micros);
            assert!(waited < GROUP * GROUPS / 10, "{micros}: {waited:?}");
        }
    }
}
