//! Warns the operator when an old client has received the header of a large collection in place of its value.
//!
//! Clients of 0.1.1 take the header for the value, and their `backup` saves it. The node cannot refuse the read,
//! because clients of 0.1.2 send the same request and need the header to fetch pages.

use crate::telemetry::log::LogRateLimiter;
use meshwork_core::{stats::ShardStats, time::Mono};
use std::time::Duration;

/// `check` warns for this time after the last such read, so that a nightly backup keeps the warning on.
const WARNS_FOR: Duration = Duration::from_secs(25 * 3_600);

/// The state of one shard.
#[derive(Debug, Default)]
pub(crate) struct OldClients {
    headers: u64,
    last_header: Option<Mono>,
    log: LogRateLimiter,
}

impl OldClients {
    /// Logs the reads that `stats` has counted since the last call, and sets the gauge for `check`.
    pub(crate) fn report(&mut self, now: Mono, stats: &mut ShardStats) {
        if std::mem::replace(&mut self.headers, stats.old_client_headers) < self.headers {
            self.last_header = Some(now);
            self.log.log(now, (), |_| {
                tracing::error!(
                    "a client older than 0.1.3 has read a collection above 8 MiB: a client of 0.1.1 gets only its \
                     header, and its backup lacks the elements; upgrade the client, and repeat the backup"
                );
            });
        }
        stats.old_client_headers_recent = u64::from(self.last_header.is_some_and(|last| now.since(last) < WARNS_FOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_lasts_for_a_day_after_the_last_header() {
        let mut old_clients = OldClients::default();
        let warns = [(0, 0), (1, 2), (25, 2), (26, 2), (27, 3)].map(|(hour, old_client_headers)| {
            let mut stats = ShardStats { old_client_headers, ..ShardStats::default() };
            old_clients.report(Mono(0) + Duration::from_secs(hour * 3_600), &mut stats);
            stats.old_client_headers_recent
        });
        assert_eq!(warns, [0, 1, 1, 0, 1]);
    }
}
