//! S37 `lag-honest`: the lag that a region reports is at least the age of its oldest unconfirmed write.
//!
//! The checker cannot see confirmations. It judges during cuts, because no write since a cut began can be confirmed.

use super::{Attempt, Record, finding};
use crate::checkers::{Finding, Invariant};
use crate::scenario::regions::{Act, Regions, Space};
use crate::time::{MS, Time};
use meshwork_core::{namespace::SendMode, region::RegionStatus};
use std::ops::Range;

/// Allowance for the clocks within a mesh, and for rounding.
const SLACK_MS: u64 = 200;

/// A newer version from the other region confirms a write. One that came before the cut may wait this long.
const IMPORT_WAIT: Time = 600 * MS;

/// Judges the `status` that `region` reports for a link at the end of `cut`.
pub fn check(
    record: &Record,
    regions: &Regions,
    region: u8,
    cut: Range<Time>,
    status: &RegionStatus,
) -> Option<Finding> {
    // A flush makes earlier writes needless (guarantees: "flush"; guarantees: "lost region").
    let is_owed = |write: &&Attempt| {
        let is_sent = match write.op.space {
            Space::Local => false,
            Space::Pages if regions.pages_send == SendMode::Deletes => write.op.act == Act::Delete,
            Space::Cache | Space::Store | Space::Pages => true,
        };
        let is_lost = record.is_destroyed_after(region, write.sent) || record.is_flushed(write.op.space);
        write.op.region == region
            && write.written.is_some()
            && write.sent >= cut.start + IMPORT_WAIT
            && is_sent
            && !is_lost
    };
    record.attempts.iter().filter(is_owed).find_map(|write| {
        let age_ms = (cut.end - write.answered?.0) / MS;
        let namespace = status.namespaces.iter().find(|namespace| namespace.name == write.op.space.name());
        let lag_ms = namespace.map_or(0, |namespace| namespace.lag_ms).min(status.lag_ms);
        (lag_ms + SLACK_MS < age_ms).then(|| {
            let what = format!("the lag to {} is {lag_ms} ms, {age_ms} ms after {write} during a cut", status.name);
            finding(Invariant::S37, cut.end, what)
        })
    })
}
