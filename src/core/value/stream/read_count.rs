//! The `entries-read` and `lag` of a consumer group, by the rules of Redis.
//!
//! The counter is the position of the group's cursor among all entries ever added. A deleted entry above the cursor
//! makes that position unknown, until the group reaches an end of the stream.

use super::{StreamId, Summary};

/// The counter of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadCount {
    /// An older version has moved or copied the cursor. Readers compute the counter from its backlog.
    Uncounted,
    /// Redis shows nil.
    Unknown,
    /// This many entries lie at or below the cursor.
    Known(u64),
}

/// The facts of a whole stream that the counter depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The stream's metadata.
    pub summary: Summary,
    /// The id of the first entry; zero if there is none.
    pub first: StreamId,
    /// The number of entries.
    pub length: u64,
}

impl Extent {
    /// Whether an entry between the first and the last one was deleted.
    fn has_gaps(self) -> bool {
        self.length > 0 && self.summary.deleted >= self.first
    }

    fn has_gap_from(self, id: StreamId) -> bool {
        self.has_gaps() && self.summary.deleted >= id
    }

    /// The position of an id, if it lies at an end of the stream.
    fn position(self, id: StreamId) -> Option<u64> {
        let Summary { last, deleted, added } = self.summary;
        if added == 0 || id == last || self.length == 0 && id < last {
            return Some(added);
        }
        let is_clear = !self.has_gaps() && (id == StreamId::ZERO || id >= deleted);
        (is_clear && id <= self.first).then(|| added.saturating_sub(self.length) + u64::from(id == self.first))
    }
}

impl ReadCount {
    /// The counter after the cursor has moved from `cursor` to the next entry, `id`.
    pub(super) fn after(self, cursor: StreamId, id: StreamId, stream: Extent) -> Self {
        match self {
            Self::Uncounted => self,
            Self::Known(count) if cursor >= stream.first && !stream.has_gap_from(cursor) => {
                Self::Known(count.saturating_add(1))
            }
            Self::Known(_) | Self::Unknown => stream.position(id).map_or(Self::Unknown, Self::Known),
        }
    }

    /// `entries-read` and `lag` of a group at `cursor` with `backlog` undelivered entries.
    pub fn report(self, cursor: StreamId, backlog: u64, stream: Extent) -> (Option<u64>, Option<u64>) {
        let read = match self {
            Self::Uncounted => return (Some(stream.summary.added.saturating_sub(backlog)), Some(backlog)),
            Self::Unknown => None,
            Self::Known(count) => Some(count),
        };
        let knows_lag = stream.length == 0
            || cursor < stream.first && !stream.has_gaps()
            || read.is_some() && !stream.has_gap_from(cursor)
            || stream.position(cursor).is_some();
        // The backlog also counts the entries that a network partition has put below the cursor.
        (read, knows_lag.then_some(backlog))
    }
}
