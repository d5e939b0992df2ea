//! Decides whether a shard wants the leases of one scope. They save a round trip for each read. They cost their
//! renewals, and make the writes of other coordinators wait for this shard.

use crate::limits::LEASE_RENEWAL;
use crate::time::Mono;
use std::time::Duration;

/// Leases are renewed for this long after the last busy period.
const LINGER: Duration = Duration::from_secs(1);

/// The counts of the current period, and the decision of the earlier ones.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// Reads and edits that a lease has served, or would have served.
    pub(super) reads: u64,
    /// Writes of other coordinators.
    pub(super) foreign_writes: u64,
    began: Mono,
    wanted_until: Mono,
}

impl Demand {
    /// Ends a period. `grantors` is the number of leases to renew. An `is_eager` shard wants them for any read.
    pub(super) fn end_period(&mut self, now: Mono, grantors: usize, is_eager: bool) {
        let renewals = now.since(self.began).as_millis() * grantors as u128 / LEASE_RENEWAL.as_millis();
        let (reads, writes) = (u128::from(self.reads), u128::from(self.foreign_writes));
        let wanted_until = if reads > if is_eager { 0 } else { renewals.max(writes) } {
            now + LINGER
        } else if !is_eager && writes > renewals.max(2 * reads) {
            now
        } else {
            self.wanted_until
        };
        *self = Self { reads: 0, foreign_writes: 0, began: now, wanted_until };
    }

    pub(super) fn is_wanted(&self, now: Mono) -> bool {
        now < self.wanted_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_wanted_while_reads_outnumber_renewals_and_foreign_writes() {
        let (mut demand, mut now) = (Demand::default(), Mono(0));
        let mut period = |millis, reads, foreign_writes| {
            now = now + Duration::from_millis(millis);
            (demand.reads, demand.foreign_writes) = (reads, foreign_writes);
            demand.end_period(now, 8, false);
            demand.is_wanted(now)
        };
        assert!(!period(100, 20, 0), "eight leases take 20 renewals");
        assert!(!period(100, 100, 100));
        assert!(period(100, 21, 0));
        assert!(period(100, 100, 150), "a mixed period changes nothing");
        assert!(!period(100, 100, 201));
        assert!(period(100, 100, 99) && period(900, 0, 0) && !period(100, 0, 0));
    }
}
