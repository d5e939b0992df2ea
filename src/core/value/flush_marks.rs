//! Flush timestamps inside typed values (protocol.md, "Local flushes").
//!
//! A typed value that is created or joined after a flush has the flush timestamp as its `cleared` version. That *flush
//! mark* drops the older elements of every copy that the value is joined with. So it must not reach a region that does
//! not share the flush, and must not outlast its timestamp. Removing it changes no element and no version.

use super::crdt::{CLEARED_AT, Head, Kind, Reader};
use super::large::{DELTA_FIXED_BYTES, is_large, without_deltas};
use super::version::{Hlc, Version};
use crate::storage::FLUSHED;

const VERSION_BYTES: usize = 16;

/// The offsets of the `cleared` versions that are flush marks, with their timestamps. Each delta has its own.
fn marks(value: &[u8]) -> impl Iterator<Item = (usize, Hlc)> {
    let next_header = |start: &usize| {
        let rest = Some(&value[*start..]).filter(|rest| is_large(rest))?;
        let mut names = Reader(rest.get(without_deltas(rest).len() + DELTA_FIXED_BYTES..)?);
        names.bytes().map(|_| value.len() - names.0.len())
    };
    let headers = std::iter::successors(Some(0), next_header);
    headers.take_while(|start| Kind::of_value(&value[*start..]).is_some()).filter_map(|start| {
        let cleared = Reader(&value[start + CLEARED_AT..]).version()?;
        (cleared.actor == FLUSHED).then_some((start + CLEARED_AT, cleared.hlc))
    })
}

/// Removes the flush marks that `is_removed` selects. Any other value stays as it is.
pub(crate) fn remove(value: &mut [u8], is_removed: impl Fn(Hlc) -> bool) {
    let removed: Vec<_> = marks(value).filter(|(_, mark)| is_removed(*mark)).collect();
    removed.into_iter().for_each(|(at, _)| value[at..at + VERSION_BYTES].fill(0));
}

/// As `remove`, on a copy; `None` if the value has no such mark.
pub(crate) fn without(value: &[u8], is_removed: impl Fn(Hlc) -> bool) -> Option<Vec<u8>> {
    let mut copy = marks(value).any(|(_, mark)| is_removed(mark)).then(|| value.to_vec())?;
    remove(&mut copy, is_removed);
    Some(copy)
}

/// Whether a flush at `mark` may drop a part of this typed value.
pub(crate) fn predates(value: &[u8], mark: Hlc) -> bool {
    let is_older = |head: Head| head.cleared.hlc < mark && head.runs.iter().any(|run| run.id.hlc <= mark);
    mark > Hlc::default() && Head::decode(value).is_some_and(|(head, _)| is_older(head))
}

impl Head {
    /// As `remove`, for a decoded value.
    pub(super) fn remove_flush_mark(&mut self, is_removed: impl Fn(Hlc) -> bool) {
        if self.cleared.actor == FLUSHED && is_removed(self.cleared.hlc) {
            self.cleared = Version::ZERO;
        }
    }
}
