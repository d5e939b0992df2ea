//! The flushes of one namespace on one link: which ones cross, and what the others hold back (region_links/README.md,
//! "Local flushes").
//!
//! A flush timestamp is *shared* on a link if the other region applies it too, and *local* otherwise.
//!
//! Invariants:
//! - A local timestamp changes no entry of the other region. It is removed from the values that leave. An entry that it
//!   would drop, or drop a part of, is not imported until the timestamp has retired.
//! - No entry at or below the timestamp is confirmed.

use super::Host;
use crate::id::NamespaceId;
use crate::namespace::NamespaceTable;
use crate::namespace::retirement::Stage;
use crate::region::{LinkStamps, LinkedSettings, RegionCommand, RegionId, RegionReport};
use crate::time::Wall;
use crate::value::{Entry, Hlc, flush_marks};
use crate::wire::region::{Beat, FlushState};
use std::time::Duration;

/// Each shard of the other region gets an answer to a heartbeat within this time, or sends no batch.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flushes<'a> {
    pub(super) table: &'a NamespaceTable,
    pub(super) namespace: NamespaceId,
    pub(super) stamps: LinkStamps,
    /// The last answer of the region, if it accepts the namespace.
    pub(super) answer: Option<Beat>,
}

/// The entries of a batch that must wait because of a flush.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gate {
    /// The entries up to this version.
    versions: Hlc,
    /// Also the typed values with mutations up to this one.
    mutations: Hlc,
}

impl Gate {
    pub(super) fn stops(self, entry: &Entry<'_>) -> bool {
        entry.version.hlc <= self.versions || flush_marks::predates(entry.value(), self.mutations)
    }
}

/// Selects the flush marks that must not cross a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LocalMarks {
    shared: Hlc,
    /// The flush timestamp that applies in this region, and its largest one.
    flushes: [Hlc; 2],
}

impl LocalMarks {
    /// A value without these marks; `None` if it has none.
    pub(crate) fn removed_from(self, value: &[u8]) -> Option<Vec<u8>> {
        flush_marks::without(value, |mark| mark.timestamp > self.shared && mark.is_of_flush(self.flushes))
    }
}

impl Flushes<'_> {
    pub(super) fn local_marks(&self) -> LocalMarks {
        LocalMarks { shared: self.shared(), flushes: [self.mark(), self.table.newest_mark(self.namespace)] }
    }

    /// The flush timestamp that applies in this region.
    pub(super) fn mark(&self) -> Hlc {
        self.table.mark(self.namespace)
    }

    /// `flushed`, or zero if this mesh knew that flush before the link. It would drop data that the other region had on
    /// its own.
    fn crossing(&self, flushed: Hlc) -> Hlc {
        if self.known_at(flushed) > self.stamps.linked { flushed } else { Hlc(0) }
    }

    /// When this mesh made its last flush, or heard of it.
    pub(super) fn known_at(&self, flushed: Hlc) -> Hlc {
        flushed.max(self.stamps.flush_adopted)
    }

    /// The flush timestamp for heartbeats.
    pub(super) fn announced(&self) -> Hlc {
        self.crossing(self.table.flushed(self.namespace))
    }

    /// The newest flush timestamp that the region has confirmed.
    pub(super) fn confirmed(&self) -> Hlc {
        self.answer.map_or(Hlc(0), |beat| beat.flushed)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.announced() > self.confirmed()
    }

    fn theirs(&self) -> Option<FlushState> {
        self.answer?.flushes
    }

    /// The flush timestamp that the region applies, or will apply. It may have confirmed one that was older than its
    /// own link, or has retired there.
    pub(super) fn shared(&self) -> Hlc {
        let is_ignored = !self.is_pending() && self.theirs().is_some_and(|theirs| theirs.mark < self.announced());
        if is_ignored { Hlc(0) } else { self.announced() }
    }

    /// Whether this region applies a flush timestamp that the other one does not share.
    pub(super) fn is_local(&self) -> bool {
        self.mark() > self.shared()
    }

    /// Whether flushed entries may still come from the region, or through it from a third one.
    pub(super) fn blocks_retirement(&self) -> bool {
        self.is_pending() || self.theirs().is_some_and(|theirs| theirs.is_pending)
    }

    /// Whether the timestamp has retired here, while other members may still apply it.
    pub(super) fn lowering(&self) -> Option<Hlc> {
        let step = self.table.retirement(self.namespace)?.running()?;
        (step.stage == Stage::Lower).then_some(step.mark)
    }

    /// A retired flush that has crossed this link.
    fn crossed(&self) -> Hlc {
        self.crossing(self.table.retirement(self.namespace).map_or(Hlc(0), |it| it.crossed))
    }

    /// The gate for a batch with this `echo`, from a sender that applies the timestamp `theirs`.
    pub(super) fn gate(&self, theirs: Hlc, echo: Wall) -> Gate {
        let is_local = theirs < self.mark();
        let mutations = self.lowering().into_iter().chain(is_local.then(|| self.mark())).max().unwrap_or_default();
        // A node that has missed a retired flush stops sending when an answer names it.
        let done_at = self.table.retirement(self.namespace).map_or(Hlc(0), |it| it.done_at);
        let may_have_missed = echo < done_at.wall() + ANSWERED_WITHIN;
        let crossed = if may_have_missed { self.crossed() } else { Hlc(0) };
        Gate { versions: self.mark().max(mutations).max(crossed), mutations }
    }

    /// Whether a flush that the region has known since `known_at` is from before this mesh's link. That timestamp is
    /// from the region's clock, which is `behind` this one. So the time of the link must be too. Otherwise the first
    /// flushes of a slow clock would be ignored.
    fn is_before_link(&self, known_at: Hlc, behind: Duration) -> bool {
        known_at <= Hlc::at(self.stamps.linked.wall() - behind)
    }

    /// Whether this node has missed a flush that the region has retired. The region would import the flushed entries.
    pub(super) fn has_missed_flush(&self, behind: Duration) -> bool {
        let Some((answer, theirs)) = self.answer.zip(self.theirs()) else { return false };
        theirs.crossed > self.table.newest_mark(self.namespace) && !self.is_before_link(answer.flush_known, behind)
    }

    /// Reports the news of a heartbeat to the control plane, and returns the answer. `is_pending`: some region has not
    /// confirmed the last flush.
    pub(super) fn adopt(
        &self,
        host: &mut dyn Host,
        region: RegionId,
        beat: Beat,
        behind: Duration,
        is_pending: bool,
    ) -> Beat {
        let (namespace, wall, crossed) = (self.namespace, host.wall(), self.crossed());
        // A flush from before the link stays in its region, and counts as confirmed.
        let stays_local = if self.is_before_link(beat.flush_known, behind) { beat.flushed } else { Hlc(0) };
        let known = Beat {
            namespace,
            flushed: self.table.flushed(namespace).max(stays_local),
            flush_known: self.known_at(crossed),
            resync: self.stamps.resync,
            purge: self.stamps.purge,
            flushes: Some(FlushState { mark: self.mark(), crossed, is_pending }),
            has_merge_rules: true,
            is_filling: false,
            settings: self.table.get(namespace).map(LinkedSettings::of),
        };
        // A timestamp from a clock that is ahead waits. It would cover writes and requests that are yet to come.
        let news = |theirs: Hlc, known: Hlc| if theirs > known && theirs.wall() <= wall { theirs } else { Hlc(0) };
        let (flushed, resync, purge) =
            (news(beat.flushed, known.flushed), news(beat.resync, known.resync), news(beat.purge, known.purge));
        let merge_rules = if self.stamps.has_merge_rules() { Hlc(0) } else { self.stamps.linked };
        if flushed.max(resync).max(purge).max(merge_rules) > Hlc(0) {
            host.command(&RegionCommand::Report(RegionReport::Heard {
                region,
                namespace,
                flushed,
                resync,
                purge,
                merge_rules,
            }));
        }
        known
    }
}
