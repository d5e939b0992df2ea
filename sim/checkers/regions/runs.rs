//! S34 `region-edit-once`, for counters that may be evicted: a later copy of a run never has a smaller sum.
//!
//! Clients only add 1. A smaller sum means that a process has continued its run on an older copy. That copy wins each
//! join, so it would take additions away from regions that have evicted nothing.

use super::finding;
use crate::checkers::{Finding, Invariant};
use crate::time::Time;
use meshwork_core::id::NamespaceId;
use meshwork_core::value::merge_rules::additions;
use meshwork_core::value::{Body, Hlc, Kind, Typed, Version};
use meshwork_core::wire::region::RegionFrame;
use std::collections::BTreeMap;

/// A run, by its namespace, key and first version, and the element that it adds to under the merge rules.
type RunId = (NamespaceId, Box<[u8]>, Version, Option<Version>);

/// The sums of all runs that have crossed a link, by the time of their last mutation.
#[derive(Debug, Default)]
pub struct Runs(BTreeMap<RunId, BTreeMap<Hlc, i64>>);

impl Runs {
    /// A shard sends a frame.
    pub fn on_frame(&mut self, at: Time, frame: &[u8]) -> Option<Finding> {
        let Some(RegionFrame::Batch { namespace, items, encoding, .. }) = RegionFrame::decode(frame) else {
            return None;
        };
        for item in encoding.each(items) {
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
            for (element, id, last, sum) in runs {
                let sums = self.0.entry((namespace, item.key.into(), id, element)).or_default();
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
