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

    /// The number of delays in 1,000 groups of half a millisecond. The clients return after `micros`.
    fn delays(delay: &mut CommitDelay, micros: u64) -> usize {
        let returns_after = Duration::from_micros(micros);
        let waits = |_: &u32| {
            let waits = delay.on_group(Duration::from_micros(500));
            if waits {
                delay.on_delay(returns_after.min(DELAY_MAX), returns_after < DELAY_MAX);
            }
            waits
        };
        (0..1_000).filter(waits).count()
    }

    #[test]
    fn a_lane_waits_only_while_its_clients_return_faster_than_a_commit() {
        let delay = &mut CommitDelay::default();
        assert_eq!(delays(delay, 300), 873, "the first 64 ms have no delay");
        assert_eq!(delays(delay, 300), 1_000);
        assert!(delays(delay, 50_000) < 40 && delays(delay, 50_000) < 20);
        assert!(delays(delay, 900) < 50);
        assert!(delays(delay, 300) > 900);
    }
}
