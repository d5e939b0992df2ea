//! Tracks the full syncs that another region runs to fill this one (region_links/README.md, "Full sync").
//!
//! Each shard there reports its own full sync, to whichever shard it has dialed here. Only the status reads this state.

use crate::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// A shard of the other region replaces a dead link within about this time.
const REDIAL_TIME: Duration = Duration::from_secs(6);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// For each incoming link in a full sync, the expiry of its last report.
    filling: BTreeMap<u64, Mono>,
    /// After a restart, some shards of the region may have no link until then.
    redialed_at: Mono,
}

impl CatchUp {
    pub(super) fn on_restart(&mut self, now: Mono) {
        self.redialed_at = now + REDIAL_TIME;
    }

    pub(super) fn on_heartbeat(&mut self, now: Mono, link: u64, is_filling: bool) {
        self.filling.retain(|other, until| *other != link && now < *until);
        if is_filling {
            self.filling.insert(link, now + REDIAL_TIME);
        }
    }

    /// Whether some shards of the region may not have reported since the restart.
    pub(super) fn awaits_reports(&self, now: Mono) -> bool {
        now < self.redialed_at
    }

    pub(super) fn is_reported(&self, now: Mono) -> bool {
        self.filling.values().any(|until| now < *until)
    }
}
