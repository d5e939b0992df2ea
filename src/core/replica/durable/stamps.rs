//! Tracks which records a life stamp covers (replica/durable/README.md).
//!
//! A record is *covered* once it was synced before the node took a life stamp that all members have stored. A snapshot
//! of the disk without that record has an older stamp, so the node would reset its data. Only covered garbage is
//! collected early. Otherwise such a snapshot would bring back the value that the garbage has replaced.
//!
//! Records are tracked in two periods, each by its oldest version. One period is open. The other one waits for its
//! sync, and then for a stamp.

use super::log::WriteLog;
use crate::{time::Wall, value::Hlc};

#[derive(Clone, Copy, Debug)]
struct ClosedPeriod {
    oldest: Hlc,
    /// Its last write.
    ticket: u64,
    synced_at: Option<Wall>,
}

/// See the module. At first no record is covered, because those of an earlier process may not even be synced.
#[derive(Debug, Default)]
pub(super) struct StampCover {
    /// The oldest version that was written in the open period.
    oldest: Hlc,
    closed: Option<ClosedPeriod>,
    /// An early collection has met a record of the open period.
    is_wanted: bool,
    /// The node has no disk that a peer could find old, so every record counts as covered.
    is_off: bool,
}

impl StampCover {
    /// The record of an entry was written.
    #[inline]
    pub(super) fn on_written(&mut self, version: Hlc) {
        self.oldest = self.oldest.min(version);
    }

    /// Whether the record of an entry with this version is covered. If not, a later stamp will cover it.
    pub(super) fn covers(&mut self, version: Hlc) -> bool {
        let is_open = version >= self.oldest;
        self.is_wanted |= is_open && !self.is_off;
        self.is_off || !is_open && self.closed.is_none_or(|closed| version < closed.oldest)
    }

    /// Whether a period waits for a stamp.
    pub(super) fn is_waiting(&self) -> bool {
        self.closed.is_some()
    }

    /// Takes the next steps. `life` is `View::life`. A disk that `is_incomplete` has failed writes.
    pub(super) fn advance(&mut self, log: &mut WriteLog, is_incomplete: bool, wall: Wall, life: Hlc) {
        self.is_off = life == Hlc(u64::MAX);
        self.closed.take_if(|closed| closed.synced_at.is_some_and(|at| at < life.wall()));
        if self.closed.is_none() && std::mem::take(&mut self.is_wanted) {
            let oldest = std::mem::replace(&mut self.oldest, Hlc(u64::MAX));
            self.closed = Some(ClosedPeriod { oldest, ticket: log.last().max(1), synced_at: None });
        }
        match &mut self.closed {
            Some(ClosedPeriod { ticket, synced_at: synced_at @ None, .. }) if log.is_synced(*ticket) => {
                *synced_at = (!is_incomplete).then_some(wall);
            }
            Some(ClosedPeriod { synced_at: None, .. }) => log.want_barrier(),
            Some(_) | None => {}
        }
    }
}
