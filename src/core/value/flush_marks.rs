//! Flush timestamps inside typed values (region_links/README.md, "Local flushes").
//!
//! A typed value that is created or joined after a flush has the flush timestamp as its `cleared` version. That *flush
//! mark* drops the older elements of every copy that the value is joined with. So it must not reach a region that does
//! not share the flush, and must not outlast its timestamp. Removing it changes no element and no version.
//!
//! A transaction that replaces a value clears it in the same form, one tick below its own run (`Delta::empty`). That
//! is no flush mark, and must stay.

use super::crdt::{CLEARED_AT, Head, Kind, Reader};
use super::large::{DELTA_FIXED_BYTES, is_large, without_deltas};
use crate::version::{FLUSHED, Hlc, Version};

const VERSION_BYTES: usize = 16;

/// A `cleared` version with the form of a flush mark.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) timestamp: Hlc,
    /// A run begins one tick later, as after a transaction that has replaced the value.
    is_before_run: bool,
}

impl Mark {
    /// Whether a flush has made it. The first write after a flush can begin one tick later too, so `flushes` decide.
    pub(crate) fn is_of_flush(self, flushes: [Hlc; 2]) -> bool {
        !self.is_before_run || flushes.contains(&self.timestamp)
    }
}

/// The marks of a value, with their offsets. Each delta has its own.
fn marks(value: &[u8]) -> impl Iterator<Item = (usize, Mark)> {
    let next_header = |start: &usize| {
        let rest = Some(&value[*start..]).filter(|rest| is_large(rest))?;
        let mut names = Reader(rest.get(without_deltas(rest).len() + DELTA_FIXED_BYTES..)?);
        names.bytes().map(|_| value.len() - names.0.len())
    };
    let headers = std::iter::successors(Some(0), next_header);
    headers.take_while(|start| Kind::of_value(&value[*start..]).is_some()).filter_map(|start| {
        let cleared = Reader(&value[start + CLEARED_AT..]).version()?;
        let (head, _) = (cleared.actor == FLUSHED).then(|| Head::decode(&value[start..]))??;
        Some((start + CLEARED_AT, head.mark()?))
    })
}

/// Removes the flush marks that `is_removed` selects. Any other value stays as it is.
pub(crate) fn remove(value: &mut [u8], is_removed: impl Fn(Mark) -> bool) {
    let removed: Vec<_> = marks(value).filter(|(_, mark)| is_removed(*mark)).collect();
    removed.into_iter().for_each(|(at, _)| value[at..at + VERSION_BYTES].fill(0));
}

/// As `remove`, on a copy; `None` if the value has no such mark.
pub(crate) fn without(value: &[u8], is_removed: impl Fn(Mark) -> bool) -> Option<Vec<u8>> {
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
    fn mark(&self) -> Option<Mark> {
        let timestamp = self.cleared.hlc;
        let is_before_run = self.runs.iter().any(|run| run.id.hlc.0.checked_sub(1) == Some(timestamp.0));
        (self.cleared.actor == FLUSHED).then_some(Mark { timestamp, is_before_run })
    }

    /// As `remove`, for a decoded value.
    pub(super) fn remove_flush_mark(&mut self, is_removed: impl Fn(Mark) -> bool) {
        if self.mark().is_some_and(is_removed) {
            self.cleared = Version::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, value::Typed};

    #[test]
    fn the_clearing_of_a_transaction_is_no_flush_mark() {
        let is_removed = |cleared: u64, run: u64, flush: u64| {
            let mut typed = Typed::new(Kind::Counter, Version { hlc: Hlc(cleared), actor: FLUSHED });
            typed.head.open_run(None, Version { hlc: Hlc(run), actor: ActorId(1) }, 1);
            without(&typed.encode().unwrap(), |mark| mark.is_of_flush([Hlc(flush); 2])).is_some()
        };
        assert_eq!([is_removed(10, 11, 5), is_removed(10, 11, 10), is_removed(10, 20, 15)], [false, true, true]);
    }
}
