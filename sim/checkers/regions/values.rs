//! L10 `regions-converge` and S33 `region-delete-stays`: the values that the regions return for one key.
//!
//! - After the links have drained, all regions that have a value have the same one. If nothing may evict it, all have
//!   it or none has, and none loses a safe write.
//! - No region then returns a value that a safe delete, overwrite or flush came after. A touch does not make it newer.
//! - A strict read never returns a value that an earlier safe write of its own region came after.
//! - A namespace that sends no values returns only the values of its own region.
//!
//! An expired write leaves only its backlog item. If that is lost, or has not crossed yet, an older write of another
//! region may stay (known issues: "A key has another region's older value"). The two were concurrent, or the newer one
//! would have kept a tombstone.

use super::{Attempt, Content, KeyHistory, Record, Shown};
use crate::checkers::Invariant;
use crate::scenario::Plan;
use crate::scenario::regions::{AMPLE_MEMORY, Act, Regions, Space};
use crate::time::{MS, Time};
use meshwork_core::namespace::SendMode;

/// A replica drops an expired entry after this.
const EXPIRY_GRACE: Time = 60_000 * MS;

type Broken = (Invariant, String);

/// Judges the reads of one key.
pub(super) fn check(
    record: &Record,
    plan: &Plan,
    regions: &Regions,
    space: Space,
    history: &KeyHistory<'_>,
) -> Option<Broken> {
    let is_overwrite = |write: &&Attempt| matches!(write.op.act, Act::Put { .. } | Act::Delete);
    let overwrites = history.planned.iter().copied().filter(is_overwrite);
    let safe: Vec<&Attempt> = overwrites.filter(|write| record.is_safe(regions, write)).collect();
    for read in history.planned.iter().filter(|read| regions.meshes[usize::from(read.op.region)].strict) {
        let is_before = |write: &&Attempt| {
            write.op.region == read.op.region
                && write.answered.is_some_and(|(at, _)| at < read.sent)
                && !may_have_left_no_trace(history, write, read)
        };
        if let Some(broken) = check_read(space, history, read, safe.iter().copied().filter(is_before)) {
            return Some(broken);
        }
    }
    for read in &history.finals {
        let reaches = |write: &&Attempt| match space {
            _ if write.op.region == read.op.region => true,
            Space::Local => false,
            Space::Pages => regions.pages_send == SendMode::Invalidations || write.op.act == Act::Delete,
            Space::Cache | Space::Store => true,
        };
        let is_remembered = |write: &&Attempt| {
            // A write from before the link has no backlog item. Only a full sync sends it, while its entry lasts.
            let keeps_backlog = write.is_linked
                && regions.backlog_max.is_none()
                && record.deaths_after(write.op.region, write.sent).count() == 0;
            keeps_backlog || !may_have_left_no_trace(history, write, read)
        };
        let broken = check_read(space, history, read, safe.iter().copied().filter(reaches).filter(is_remembered));
        if let Some(broken) = broken.or_else(|| check_flushes(record, regions, history, read)) {
            return Some(broken);
        }
    }
    // After an overflow, a region drops the entries that the other one may have deleted (known issues: "A healthy
    // region loses cached entries").
    let keeps_all = space == Space::Store || plan.config.memory >= AMPLE_MEMORY && regions.backlog_max.is_none();
    match space {
        Space::Local | Space::Pages => None,
        Space::Cache | Space::Store => check_agreement(history, keeps_all)
            .or_else(|| safe.iter().filter(|_| keeps_all).find_map(|write| check_kept(record, history, write))),
    }
}

/// Whether `write` may have been dropped after its expiry, and `read` shows the value of another region.
fn may_have_left_no_trace(history: &KeyHistory<'_>, write: &Attempt, read: &Attempt) -> bool {
    let has_ended = |other: &Attempt| match other.op.act {
        Act::Put { ttl_ms, .. } | Act::Touch(ttl_ms) => {
            ttl_ms > 0 && other.sent + ttl_ms * MS + EXPIRY_GRACE < read.sent
        }
        Act::Replace | Act::Consume | Act::Start => false,
        Act::Get | Act::Delete | Act::Increment | Act::Include | Act::Exclude(_) => false,
    };
    // A later write with a TTL takes the place of this one.
    let mut successors = history.planned.iter().filter(|other| other.latest_ms() >= write.latest_ms());
    let put = read.shown.as_ref().and_then(|shown| writer(history, shown));
    write.op.act != Act::Delete
        && successors.any(|other| has_ended(other))
        && put.is_some_and(|put| put.op.region != write.op.region)
}

/// The put that wrote a string.
fn writer<'a>(history: &KeyHistory<'a>, shown: &Shown) -> Option<&'a Attempt> {
    let Some(Content::Text(id)) = shown.content else { return None };
    history.planned.iter().copied().find(|put| put.op.id == id && put.may_be_applied())
}

/// Judges one read against the writes that it must reflect.
fn check_read<'a>(
    space: Space,
    history: &KeyHistory<'_>,
    read: &Attempt,
    mut writes: impl Iterator<Item = &'a Attempt>,
) -> Option<Broken> {
    let shown = read.shown.as_ref()?;
    let put = writer(history, shown);
    if put.is_none() && matches!(shown.content, None | Some(Content::Text(_))) {
        return Some((Invariant::S3, format!("{read}, which no client wrote")));
    }
    if let Some(put) = put.filter(|put| matches!(space, Space::Local | Space::Pages) && put.op.region != read.op.region)
    {
        return Some((Invariant::S35, format!("{read}, a value of {}", put.region())));
    }
    let later = writes.find(|write| {
        write.written > Some(shown.version) || put.is_some_and(|put| put.latest_ms() + 1 < write.latest_ms())
    })?;
    let invariant = if later.op.act == Act::Delete { Invariant::S33 } else { Invariant::L10 };
    Some((invariant, format!("{read}, although {later}")))
}

fn check_flushes(record: &Record, regions: &Regions, history: &KeyHistory<'_>, read: &Attempt) -> Option<Broken> {
    let shown = read.shown.as_ref()?;
    let put = writer(history, shown);
    let flush = record.flushes.iter().find(|flush| {
        let covers =
            shown.version.hlc <= flush.mark || put.is_some_and(|put| put.latest_ms() + 1 < flush.mark.wall().0);
        flush.space == read.op.space && covers && record.is_flush_safe(regions, flush)
    })?;
    Some((Invariant::S33, format!("{read}, although all up to {:x} was flushed", flush.mark.0)))
}

fn check_agreement(history: &KeyHistory<'_>, keeps_all: bool) -> Option<Broken> {
    let mut reads = history.finals.iter().filter(|read| keeps_all || read.shown.is_some());
    let first = reads.next()?;
    let other = reads.find(|read| read.shown != first.shown)?;
    Some((Invariant::L10, format!("the regions differ: {first}, and {other}")))
}

/// A key with a safe put is missing only if a later delete, flush or expiry can explain that.
fn check_kept(record: &Record, history: &KeyHistory<'_>, put: &Attempt) -> Option<Broken> {
    let missing = history.finals.iter().find(|read| read.shown.is_none())?;
    let removes = |write: &&Attempt| match write.op.act {
        Act::Delete | Act::Consume => true,
        Act::Put { ttl_ms, .. } | Act::Touch(ttl_ms) => ttl_ms > 0,
        Act::Get | Act::Replace | Act::Start | Act::Increment | Act::Include | Act::Exclude(_) => false,
    };
    let mut removals = history.planned.iter().copied().filter(removes).filter(|write| write.may_be_applied());
    let is_explained = removals.any(|write| write.latest_ms() >= put.latest_ms())
        || record.flushes.iter().any(|flush| flush.space == put.op.space && flush.mark.wall().0 >= put.latest_ms());
    (!is_explained).then(|| (Invariant::L10, format!("{missing}, although {put}")))
}
