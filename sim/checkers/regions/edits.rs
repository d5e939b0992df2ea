//! S34 `region-edit-once`: counters and sets that several regions edit.
//!
//! - No counter exceeds the increments that may have been applied, and no set has a member that no client added.
//! - Without eviction, deletes and flushes, every region has every safe increment, addition and removal (known issues:
//!   "A counter starts at 0 again"; guarantees: "lost region").
//! - A counter has at most one run for each process, and one more for each time that a process lost its copy.

use super::{Attempt, Content, KeyHistory, Record};
use crate::checkers::Invariant;
use crate::scenario::regions::{Act, Key, RegionFaultKind, Regions, Space};
use std::collections::BTreeSet;

/// Judges the final reads of one key.
pub(super) fn check(
    record: &Record,
    regions: &Regions,
    space: Space,
    history: &KeyHistory<'_>,
) -> Option<(Invariant, String)> {
    let possible = || history.planned.iter().copied().filter(|edit| edit.may_be_applied());
    let keeps_all =
        space == Space::Store && !record.is_flushed(space) && possible().all(|edit| edit.op.act != Act::Delete);
    let safe = || possible().filter(|edit| keeps_all && record.is_safe(regions, edit));
    let is_increment = |edit: &&Attempt| edit.op.act == Act::Increment;
    let (least, most) = (safe().filter(is_increment).count() as i64, possible().filter(is_increment).count() as i64);
    let check_members = |members: &BTreeSet<u32>| {
        let is_added = |id: &&u32| possible().any(|edit| (edit.op.id, edit.op.act) == (**id, Act::Include));
        if let Some(stranger) = members.iter().find(|id| !is_added(id)) {
            return Some(format!("no client added {stranger}"));
        }
        let may_be_removed = |id| possible().any(|edit| edit.op.act == Act::Exclude(id));
        let is_undone = |edit: &&Attempt| match edit.op.act {
            Act::Include => !members.contains(&edit.op.id) && !may_be_removed(edit.op.id),
            Act::Exclude(id) => members.contains(&id),
            Act::Get | Act::Put { .. } | Act::Delete | Act::Touch(_) | Act::Increment => false,
            Act::Replace | Act::Consume | Act::Start => false,
        };
        safe().find(is_undone).map(ToString::to_string)
    };
    let check_count = |count: i64| {
        (!(least..=most).contains(&count)).then(|| format!("{least} increments are safe, and {most} are possible"))
    };
    history.finals.iter().find_map(|read| {
        let why = match (read.op.key, read.shown.as_ref().and_then(|shown| shown.content.as_ref())) {
            (_, Some(Content::Count(count))) => check_count(*count),
            (_, Some(Content::Members(members))) => check_members(members),
            (Key::Counter(_) | Key::Hash(_), None) => check_count(0),
            (Key::Set(_), None) => check_members(&BTreeSet::new()),
            (Key::Text(_) | Key::Session(_), None) | (_, Some(Content::Text(_))) => None,
        };
        why.map(|why| (Invariant::S34, format!("{read}, although {why}")))
    })
}

/// Judges the runs of the counter that is never deleted. Each fault within a mesh, and each flush,
/// may cost every process its copy.
pub(super) fn check_runs(record: &Record, regions: &Regions) -> Option<(Invariant, String)> {
    let faults = regions
        .faults
        .iter()
        .filter(|fault| matches!(fault.kind, RegionFaultKind::Local(_) | RegionFaultKind::Flush(Space::Store)));
    let runs = record.processes * (1 + faults.count()) as u64;
    (record.counter_runs > runs).then(|| {
        (Invariant::S34, format!("a counter has {} runs, and should have at most {runs}", record.counter_runs))
    })
}
