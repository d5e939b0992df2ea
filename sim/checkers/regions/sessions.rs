//! L10 and S33 for the merge rules: strings with one plain write, and derived writes in several regions.
//!
//! - A conditional delete stays, whatever the other regions derive from the value.
//! - The last renewal and the last conditional write both hold, however many came before them.

use super::{Attempt, Content, KeyHistory, Record, STAMPED_WITHIN_MS};
use crate::checkers::Invariant;
use crate::scenario::regions::merges::LONG_TTL_MS;
use crate::scenario::regions::{Act, RegionFaultKind, Regions, Space};
use crate::time::MS;

/// Judges the final reads of a `Key::Session`.
pub(super) fn check(record: &Record, regions: &Regions, history: &KeyHistory<'_>) -> Option<(Invariant, String)> {
    let possible = || history.planned.iter().copied().filter(|write| write.may_be_applied());
    let safe = |act: Act| possible().filter(move |write| write.op.act == act && record.is_safe(regions, write));
    let margin = (regions.clock_spread_ms() + STAMPED_WITHIN_MS) * MS;
    let follows = |later: &Attempt, earlier: &Attempt| earlier.sent + margin < later.sent;
    // A node that restarts or is cut off drops expired values (known issues: "A renewed value ends").
    let keeps_expired = !regions.faults.iter().any(|fault| matches!(fault.kind, RegionFaultKind::Local(_)));
    history.finals.iter().find_map(|read| {
        let (invariant, write) = match read.shown.as_ref().and_then(|shown| shown.content.as_ref()) {
            Some(Content::Text(id)) => {
                let writer = possible().find(|write| write.op.id == *id)?;
                let replaced = || safe(Act::Replace).find(|later| keeps_expired && follows(later, writer));
                let consumed = safe(Act::Consume).next();
                consumed.map(|it| (Invariant::S33, it)).or_else(|| replaced().map(|it| (Invariant::L10, it)))?
            }
            _ if !keeps_expired || record.is_flushed(Space::Store) => return None,
            _ => {
                let is_last = |renewal: &&Attempt| {
                    possible().all(|other| match other.op.act {
                        Act::Touch(ttl_ms) => ttl_ms == LONG_TTL_MS || follows(renewal, other),
                        act => act != Act::Consume,
                    })
                };
                (Invariant::L10, safe(Act::Touch(LONG_TTL_MS)).find(is_last)?)
            }
        };
        Some((invariant, format!("{read}, although {write}")))
    })
}
