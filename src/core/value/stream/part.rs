//! Decodes the parts of a copied stream (`Parts`), for the programs that compare or convert it.

use super::{CONSUMER, ImportedPart, LATE, PendingEntry, ReadCount, StreamId, Summary, imported_part};
use crate::value::crdt::Reader;

/// One part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    /// Its metadata.
    Summary(Summary),
    /// An entry. `fields` decodes it.
    Entry(StreamId, &'a [u8]),
    /// A group. A later part of the same group replaces it.
    Group {
        /// Its name.
        name: &'a [u8],
        /// The last delivered id.
        last: StreamId,
        /// The counter of delivered entries.
        read: ReadCount,
    },
    /// An entry below a group's cursor that was not delivered.
    Missed,
    /// A consumer.
    Consumer {
        /// Its group.
        group: &'a [u8],
        /// Its name.
        name: &'a [u8],
    },
    /// A pending entry.
    Pending {
        /// Its group.
        group: &'a [u8],
        /// Its id.
        id: StreamId,
        /// Its delivery.
        entry: PendingEntry<'a>,
    },
}

impl<'a> Part<'a> {
    /// `None` if the part is malformed.
    pub fn of(name: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let (kind, rest) = name.split_first()?;
        Some(match imported_part(name, value)? {
            ImportedPart::Summary(summary) => Self::Summary(summary),
            ImportedPart::Entry(id) => Self::Entry(id, value),
            ImportedPart::Cursor(cursor) => Self::Group { name: rest, last: cursor.last, read: cursor.read },
            ImportedPart::Other => {
                let mut of_group = Reader(rest);
                let group = of_group.bytes()?;
                match *kind {
                    LATE => Self::Missed,
                    CONSUMER => Self::Consumer { group, name: of_group.0 },
                    _ => Self::Pending { group, id: StreamId::of(of_group.0)?, entry: PendingEntry::of(value)? },
                }
            }
        })
    }
}
