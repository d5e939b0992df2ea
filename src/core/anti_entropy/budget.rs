//! The rate limit of repair in one shard: a token bucket for the bytes that it sends and receives.
//!
//! Bytes are charged after the fact, so the credit may be negative. The shard's comparisons then wait. Peers follow
//! their own rates, so the debt that they can cause is bounded.

use crate::{limits, time::Mono};
use std::time::Duration;

/// Credit is added at most this often.
const EARN_EVERY: Duration = Duration::from_millis(250);
/// The debt beyond one second of the rate: one step of the largest size for each running comparison.
const DEBT_BYTES: i64 = 4 * (limits::VALUE_BYTES_MAX as i64 + (1 << 20));

#[derive(Debug, Default)]
pub(super) struct RepairBudget {
    credit: i64,
    /// Bytes a second.
    rate: i64,
    earned_at: Mono,
}

impl RepairBudget {
    /// Sets the bytes a second of this shard.
    pub(super) fn set_rate(&mut self, rate: u64) {
        self.rate = i64::try_from(rate).unwrap_or(i64::MAX).min(i64::MAX / 2_000);
    }

    /// Whether repairs are ahead of the rate.
    pub(super) fn is_used_up(&self) -> bool {
        self.credit < 0
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        let credit = self.credit.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.credit = credit.max(-self.rate - DEBT_BYTES);
    }

    /// Charges a repair that this shard did not request. Its comparisons wait for at most a second because of those.
    pub(super) fn charge_unrequested(&mut self, bytes: usize) {
        let least = self.credit.min(-self.rate);
        self.charge(bytes);
        self.credit = self.credit.max(least);
    }

    /// Adds the credit for the time since the last call, up to that of a second.
    pub(super) fn earn(&mut self, now: Mono) {
        let since = now.since(self.earned_at);
        if since >= EARN_EVERY {
            let millis = i64::try_from(since.as_millis().min(1_000)).expect("at most a thousand");
            self.credit = (self.credit + self.rate * millis / 1_000).min(self.rate);
            self.earned_at = now;
        }
    }
}
