//! The state of one incoming partition: its source, its cursor, and the watermarks of its sources.
//!
//! A response is matched by its source and cursor, so a late one is as good as the response to a repeated request. Two
//! kinds of responses are ignored. The first kind answers requests of an earlier, discarded transfer. The
//! second was requested before the source's tombstone watermark was known (see `messages`).

use crate::id::{NamespaceId, NodeId};
use crate::storage::Watermarks;
use crate::time::Mono;
use crate::value::Version;
use std::collections::BTreeMap;
use std::time::Duration;

/// Retry delay after a rejection, or without a reachable source. It doubles with each failure, three times at most.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);
const RETRY_DOUBLED_MAX: u32 = 3;
/// After this many failures in a row, the source's tombstone watermarks are discarded.
const FAILURES_MAX: u32 = 3;

/// The progress of one partition.
#[derive(Debug, Default)]
pub(crate) struct Transfer {
    /// This copy votes and lost nothing. It is transferred only because the partition has fewer owners now.
    pub(crate) intact: bool,
    /// The present source.
    pub(crate) source: Option<NodeId>,
    /// The last hash that came from the source.
    pub(crate) after: Option<u64>,
    /// Whether all that the source sent came from a Ready replica.
    pub(crate) source_ready: bool,
    /// When the part in flight was requested.
    pub(crate) asked: Option<Mono>,
    /// The number of that request, and of the oldest request that is still valid.
    pub(crate) ask: u64,
    pub(crate) since: u64,
    /// The earliest time of the next request.
    pub(crate) not_before: Mono,
    /// Failures since the last part that came.
    pub(crate) failures: u32,
    /// The source that failed last: others are asked first.
    pub(crate) failed: Option<NodeId>,
    /// Complete sources, and whether they were Ready.
    pub(crate) done: BTreeMap<NodeId, bool>,
    /// The watermarks of the sources, by namespace.
    pub(crate) watermarks: BTreeMap<NamespaceId, Watermarks>,
    /// The tombstone watermarks that the present source has reported so far.
    pub(crate) tombstone_watermarks: BTreeMap<NamespaceId, Version>,
    /// The part in flight is requested for the second time.
    pub(crate) again: bool,
}

/// The progress that a part made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartProgress {
    /// None: the same part is requested again.
    Again,
    /// The source continues after this hash.
    UpTo(u64),
    /// The source has no more.
    All,
}

impl Transfer {
    /// Restarts at the beginning of the partition, and forgets the source's tombstone watermarks.
    pub(crate) fn begin(&mut self) {
        (self.after, self.again) = (None, false);
        self.tombstone_watermarks.clear();
    }

    /// Whether the response to this request is expected.
    pub(crate) fn awaits(&self, from: NodeId, after: Option<u64>, ask: u64) -> bool {
        self.is_from(from, ask) && self.asked.is_some() && self.after == after
    }

    /// Whether a response comes from the present source and is not outdated.
    pub(crate) fn is_from(&self, from: NodeId, ask: u64) -> bool {
        self.source == Some(from) && ask >= self.since
    }

    /// Records the source's tombstone watermarks. Returns whether its part must be requested once more.
    pub(crate) fn on_tombstone_watermarks(&mut self, tombstone_watermarks: &[(NamespaceId, Watermarks)]) -> bool {
        let mut rose = false;
        for (namespace, Watermarks { tombstone, .. }) in
            tombstone_watermarks.iter().filter(|(_, watermarks)| watermarks.tombstone > Version::ZERO)
        {
            let known = self.tombstone_watermarks.entry(*namespace).or_insert(Version::ZERO);
            rose |= *known < *tombstone;
            *known = (*known).max(*tombstone);
        }
        self.again = rose && !self.again;
        if self.again {
            self.since = self.ask + 1;
        }
        self.again
    }

    /// The source has no more entries, and may have forgotten up to these versions.
    pub(crate) fn on_watermarks(&mut self, watermarks: Vec<(NamespaceId, Watermarks)>) {
        for (namespace, forgotten) in watermarks {
            let known = self.watermarks.entry(namespace).or_default();
            known.evicted = known.evicted.max(forgotten.evicted);
            known.tombstone = known.tombstone.max(forgotten.tombstone);
        }
    }

    /// The source did not answer. The next request goes to another source, or to the same one with the same cursor.
    /// After several failures the source's tombstone watermarks no longer block repairs. The transfer then restarts
    /// from the beginning, and equal leaves are not sent again.
    pub(crate) fn fail(&mut self, now: Mono) {
        if self.failures >= FAILURES_MAX && !self.tombstone_watermarks.is_empty() {
            self.begin();
        }
        (self.asked, self.failed) = (None, self.source);
        self.not_before = now + RETRY_AFTER * (1 << self.failures.min(RETRY_DOUBLED_MAX));
        self.failures += 1;
    }

    /// Requests the same part again soon.
    pub(crate) fn postpone(&mut self, now: Mono) {
        (self.asked, self.not_before) = (None, now + RETRY_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Hlc;

    const SOURCE: NodeId = NodeId(7);

    fn told(hlc: u64) -> [(NamespaceId, Watermarks); 1] {
        let version = |hlc| Version { hlc: Hlc(hlc), ..Version::ZERO };
        [(NamespaceId::of("n"), Watermarks { evicted: version(99), tombstone: version(hlc) })]
    }

    /// A transfer that asked `SOURCE` for the part behind `after`, and has asked so often.
    fn asked(after: Option<u64>, ask: u64) -> Transfer {
        Transfer { source: Some(SOURCE), after, asked: Some(Mono(1)), ask, since: 3, ..Transfer::default() }
    }

    #[test]
    fn an_answer_is_taken_once_from_who_was_asked_for_that_part_and_not_from_before_the_transfer() {
        let mut transfer = asked(Some(5), 4);
        assert!(transfer.awaits(SOURCE, Some(5), 4));
        assert!(transfer.awaits(SOURCE, Some(5), 3), "that of an earlier ask is as good");
        assert!(!transfer.awaits(SOURCE, Some(5), 2), "what it found here was emptied since");
        assert!(!transfer.awaits(SOURCE, None, 4) && !transfer.awaits(NodeId(8), Some(5), 4));
        transfer.asked = None;
        assert!(!transfer.awaits(SOURCE, Some(5), 4));
    }

    #[test]
    fn a_part_that_tells_of_dropped_tombstones_is_asked_for_once_more_and_an_earlier_answer_is_not_taken() {
        let mut transfer = asked(None, 4);
        assert!(!transfer.on_tombstone_watermarks(&told(0)) && transfer.tombstone_watermarks.is_empty());
        assert!(transfer.on_tombstone_watermarks(&told(10)));
        assert!(!transfer.awaits(SOURCE, None, 4), "it was made before that was known");
        transfer.ask = 5;
        assert!(transfer.awaits(SOURCE, None, 5));
        assert!(!transfer.on_tombstone_watermarks(&told(20)), "it drops more and more: never a third time in a row");
        assert_eq!(transfer.tombstone_watermarks.values().map(|version| version.hlc).collect::<Vec<_>>(), [Hlc(20)]);
        assert!(
            !transfer.on_tombstone_watermarks(&told(15)) && transfer.on_tombstone_watermarks(&told(30)),
            "a later part may tell more"
        );
        transfer.begin();
        assert!(
            transfer.tombstone_watermarks.is_empty() && transfer.on_tombstone_watermarks(&told(10)),
            "from the beginning nothing is known"
        );
    }

    #[test]
    fn who_goes_on_failing_is_asked_from_the_beginning_and_what_it_said_holds_no_longer() {
        let mut transfer = asked(Some(5), 4);
        transfer.on_tombstone_watermarks(&told(10));
        for failure in 0..FAILURES_MAX {
            transfer.fail(Mono(0));
            assert_eq!(transfer.not_before, Mono(0) + RETRY_AFTER * (1 << failure));
            assert_eq!(
                (transfer.tombstone_watermarks.len(), transfer.after, transfer.failed),
                (1, Some(5), Some(SOURCE))
            );
        }
        transfer.fail(Mono(0));
        assert_eq!((transfer.tombstone_watermarks.len(), transfer.after), (0, None));
        transfer.fail(Mono(0));
        assert_eq!(
            transfer.not_before,
            Mono(0) + RETRY_AFTER * (1 << RETRY_DOUBLED_MAX),
            "it waits no longer than that"
        );
    }
}
