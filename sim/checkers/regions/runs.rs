//! S34 `region-edit-once`, for counters that may be evicted: a later copy of a run never has a smaller sum.
//!
//! Clients only add 1. A smaller sum means that a process has continued its run on an older copy. That copy wins each
//! join, so it would take additions away from regions that have evicted nothing.

use super::finding;
use super::traffic::key_name;
use crate::checkers::{Finding, Invariant};
use crate::scenario::regions::{Key, Space};
use crate::time::Time;
use meshwork_core::id::NamespaceId;
use meshwork_core::value::merge_rules::additions;
use meshwork_core::value::{Body, Hlc, Kind, Typed, Version};
use meshwork_core::wire::region::{BatchItem, RegionFrame};
use std::collections::{BTreeMap, BTreeSet};

/// A run, by its namespace, key and first version, and the element that it adds to under the merge rules.
type RunId = (NamespaceId, Box<[u8]>, Version, Option<Version>);

/// The runs that have crossed a link.
#[derive(Debug, Default)]
pub struct Runs {
    /// Their sums, by the time of their last mutation.
    sums: BTreeMap<RunId, BTreeMap<Hlc, i64>>,
    /// See `Record::counter_runs`.
    pub counter_runs: u64,
}

impl Runs {
    /// A shard sends a frame.
    pub fn on_frame(&mut self, at: Time, frame: &[u8]) -> Option<Finding> {
        let Some(RegionFrame::Batch { namespace, items, .. }) = RegionFrame::decode(frame) else {
            return None;
        };
        for item in BatchItem::each(items) {
            let Body::Value(value) = item.entry.body else { continue };
            let runs: Vec<_> = match Typed::decode(value) {
                Some(it) if it.kind() == Kind::Counter => {
                    it.runs().map(|(id, last, sum)| (None, id, last, sum)).collect()
                }
                Some(it) => {
                    additions(&it).into_iter().map(|(to, id, last, sum)| (Some(to), id, last, sum as i64)).collect()
                }
                None => continue,
            };
            if item.key == key_name(Space::Store, Key::Counter(0)).as_bytes() {
                let distinct: BTreeSet<_> = runs.iter().map(|(_, id, ..)| id).collect();
                self.counter_runs = self.counter_runs.max(distinct.len() as u64);
            }
            for (element, id, last, sum) in runs {
                let sums = self.sums.entry((namespace, item.key.into(), id, element)).or_default();
                sums.insert(last, sum);
                if !sums.values().is_sorted() {
                    let (key, sums) = (item.key.escape_ascii(), sums.values());
                    return Some(finding(Invariant::S34, at, format!("the run {id} of {key} had the sums {sums:?}")));
                }
            }
        }
        None
    }
}
