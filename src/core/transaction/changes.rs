//! The changed names of a draft, in the order of their mutations, and their division into parts of bounded size.
//!
//! ```text
//! change  name length 4 | name | 0, to remove it
//!         name length 4 | name | 1 | value length 4 | value | expiry 8, or all ones
//!         the same with 2, and then its `ElementWrite`, for a derived write
//! ```

use super::Limits;
use super::step::optional;
use crate::time::Wall;
use crate::value::crdt::Reader;
use crate::value::merge_rules::ElementWrite;
use crate::value::mutation::put;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory of a mutation's changes beside their bytes.
const RECORD_BYTES: usize = 64;
/// A part reads at most this many changes for each name that it may have. Changes may repeat a name.
const REPEATS_MAX: usize = 16;

/// The new value of a name, its expiry, and its write unless that is plain; `None` removes the name.
pub(super) type NewValue<'a> = Option<(&'a [u8], Option<Wall>, Option<Box<ElementWrite>>)>;
/// The net result of some changes.
pub(super) type NetChanges<'a> = BTreeMap<&'a [u8], NewValue<'a>>;

/// The size of an encoded change.
pub(super) fn change_bytes(name: &[u8], value: Option<&[u8]>) -> usize {
    5 + name.len() + value.map_or(0, |value| 12 + value.len())
}

/// Appends a change.
pub(super) fn put_change(out: &mut Vec<u8>, name: &[u8], new: NewValue<'_>) {
    put(out, name);
    out.push(new.as_ref().map_or(0, |(_, _, write)| 1 + u8::from(write.is_some())));
    if let Some((value, expires_at, write)) = new {
        put(out, value);
        out.extend_from_slice(&expires_at.map_or(u64::MAX, |at| at.0).to_be_bytes());
        write.iter().for_each(|write| write.encode(out));
    }
}

/// Reads a change; `None` at the end, or if it is cut off.
pub(super) fn next_change<'a>(rest: &mut Reader<'a>) -> Option<(&'a [u8], NewValue<'a>)> {
    Some(match (rest.bytes()?, rest.u8()?) {
        (name, 0) => (name, None),
        (name, 1) => (name, Some((rest.bytes()?, optional(rest)?.map(Wall), None))),
        (name, _) => (name, Some((rest.bytes()?, optional(rest)?.map(Wall), Some(ElementWrite::decode(rest)?.into())))),
    })
}

/// The state of `Changes` without their bytes, for a rollback.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    records: usize,
    /// The records before this index are void.
    first: usize,
    /// The number and the size of the changes that are not void.
    count: usize,
    bytes: usize,
    memory: usize,
}

/// A place among the changes of a draft. The default is their start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    record: usize,
    offset: usize,
    /// The number of parts before it.
    pub(super) part: u32,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    /// The encoded changes of each mutation.
    records: Vec<Arc<[u8]>>,
    mark: Mark,
}

impl Changes {
    /// Adds `count` encoded changes.
    pub(super) fn push(&mut self, encoded: &[u8], count: usize) {
        if count > 0 {
            self.records.push(encoded.into());
            let mark = &mut self.mark;
            (mark.records, mark.memory) = (self.records.len(), mark.memory + RECORD_BYTES + encoded.len());
            (mark.count, mark.bytes) = (mark.count + count, mark.bytes + encoded.len());
        }
    }

    /// Makes all changes so far void. A rollback can still return to them.
    pub(super) fn forget(&mut self) {
        self.mark = Mark { first: self.records.len(), count: 0, bytes: 0, ..self.mark };
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    pub(super) fn roll_back(&mut self, mark: Mark) {
        self.records.truncate(mark.records);
        self.mark = mark;
    }

    pub(super) fn memory(&self) -> usize {
        self.mark.memory
    }

    /// The number of changes, and their bytes. A repeated name counts each time.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.mark.count, self.mark.bytes)
    }

    /// The net result of all changes.
    pub(super) fn all(&self) -> NetChanges<'_> {
        self.part(
            Position::default(),
            &Limits { chunk_names: usize::MAX, chunk_bytes: usize::MAX, ..Limits::default() },
        )
        .0
    }

    /// The net result of the changes from `from` on that fit a part, and the start of the next part.
    pub(super) fn part(&self, from: Position, limits: &Limits) -> (NetChanges<'_>, Option<Position>) {
        let (mut net, mut count, mut bytes) = (NetChanges::new(), 0, 0);
        let (names_max, mut offset) = (limits.chunk_names.max(1), from.offset);
        for (record, encoded) in self.records.iter().enumerate().skip(from.record.max(self.mark.first)) {
            let mut rest = Reader(&encoded[offset..]);
            while let Some((name, mut new)) = next_change(&mut rest) {
                let end = encoded.len() - rest.0.len();
                (count, bytes) = (count + 1, bytes + end - offset);
                let is_full = net.len() == names_max && !net.contains_key(name)
                    || count > names_max.saturating_mul(REPEATS_MAX)
                    || bytes > limits.chunk_bytes && !net.is_empty();
                if is_full {
                    return (net, Some(Position { record, offset, part: from.part + 1 }));
                }
                if let Some((_, _, write @ Some(_))) = &mut new
                    && let Some(earlier) = net.get(name)
                {
                    // After a plain write or a removal, the net result is a plain write.
                    let earlier = earlier.as_ref().and_then(|(_, _, earlier)| earlier.as_deref());
                    *write = earlier.zip(write.take()).map(|(earlier, later)| earlier.then(*later).into());
                }
                net.insert(name, new);
                offset = end;
            }
            offset = 0;
        }
        (net, None)
    }

    /// Frees the changes from `from` to before `until`, or to the end. Nothing may read them again.
    pub(super) fn free(&mut self, from: Position, until: Option<Position>) {
        let (end, empty) = (until.map_or(self.records.len(), |until| until.record), Arc::<[u8]>::default());
        self.records[from.record..end].fill(empty);
    }
}
