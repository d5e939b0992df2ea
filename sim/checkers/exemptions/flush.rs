//! Exempts acknowledged writes from S1, S2, S4 and S14 if their namespace was flushed (guarantees: "flush").
//!
//! Data at or below the flush timestamp may be gone as soon as the flush is requested, on any node. Data above it must
//! stay, even if its coordinator did not know of the flush. S16 checks that flushed data is gone in the end.
//!
//! The deletion of a namespace has a timestamp too. A node that missed the deletion writes higher versions, but other
//! nodes neither transfer, compare nor serve them. Once the namespace is created again, all earlier writes are exempt
//! (guarantees: "deleted namespace").

use crate::record::history::{Event, History, Op};
use meshwork_core::value::{Hlc, Version};
use std::collections::BTreeMap;

/// The flushes and recreated namespaces of a history.
pub(in crate::checkers) struct FlushExemptions<'a> {
    /// By namespace: the request time and the timestamp of each flush.
    flushes: BTreeMap<&'a str, Vec<(u64, Hlc)>>,
    /// By namespace: the times at which it was recreated.
    created: BTreeMap<&'a str, Vec<u64>>,
}

impl<'a> FlushExemptions<'a> {
    /// Collects them from a history.
    pub(in crate::checkers) fn of(history: &'a History) -> Self {
        let mut marks = Self { flushes: BTreeMap::new(), created: BTreeMap::new() };
        for event in &history.events {
            match event {
                Event::Flush { t, ns, mark } => marks.flushes.entry(ns).or_default().push((*t, *mark)),
                Event::Created { t, ns } => marks.created.entry(ns).or_default().push(*t),
                Event::Invoke(_) | Event::Ok(_) | Event::Fail(_) | Event::Maybe(_) => {}
                Event::Fault { .. } | Event::Fact { .. } | Event::Founded { .. } | Event::Phase { .. } => {}
            }
        }
        marks
    }

    /// Whether an acknowledged write may have been flushed by the time `to`, in microseconds.
    pub(in crate::checkers) fn may_have_lost(&self, write: &Op<'_>, to: u64) -> bool {
        let version = write.ok().and_then(|end| end.version);
        version.is_some_and(|version| self.may_have_flushed(&write.invoke.ns, version, (write.invoke.t, to)))
    }

    /// As `may_have_lost`, for a write that began at `from`.
    pub(in crate::checkers) fn may_have_flushed(&self, ns: &str, version: Version, (from, to): (u64, u64)) -> bool {
        let covered = |(asked, mark): &(u64, Hlc)| *asked <= to && version.hlc <= *mark;
        let earlier = |created: &u64| *created <= to && from <= *created;
        self.flushes.get(ns).is_some_and(|flushes| flushes.iter().any(covered))
            || self.created.get(ns).is_some_and(|created| created.iter().any(earlier))
    }
}
