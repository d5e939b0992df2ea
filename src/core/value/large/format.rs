//! The value of a large collection's entry: a header in place of the elements, and in a write the deltas that lead
//! to it. All integers are big-endian.
//!
//! ```text
//! header  the head of a typed value with the flag `LARGE`, and the number of names as its elements
//!         size as a flat value 8 | first expiry of a field 8 | last one 8, if all fields expire
//! delta   header | run 16 | previous mutation of the run 8 | length 4 | names
//! names   key length 4 | key | length 4 | values (`packed`), for each changed name
//! ```
//!
//! A value is one header, or one or more deltas with the newest first. So it always begins with the newest header.

use crate::time::Wall;
use crate::value::crdt::{ELEMENTS_AT, FLAGS_AT, HEADER, Head, Kind, LARGE, NEVER, RUN, Reader, Typed};
use crate::value::mutation::put;
use crate::version::{Hlc, Version};

/// The bytes of a header behind its runs.
const TOTALS: usize = 24;
/// The bytes of a delta between its header and the length of its names.
pub(in crate::value) const DELTA_FIXED_BYTES: usize = 24;
/// An estimate of the memory of a name beside its bytes in a flat value.
const NAME_BYTES: u64 = 28;
/// A header that claims more is damaged. No shard holds that much, and sums of weights stay far from an overflow.
const BYTES_MAX: u64 = 1 << 44;

/// Whether a value is the header of a large collection. Its elements are read with `PartQuery::Page`.
#[inline]
pub fn is_large(value: &[u8]) -> bool {
    Kind::of_value(value).is_some() && value[FLAGS_AT] & LARGE != 0
}

/// The size of a value; for a large collection the size that it would have as a flat value.
pub fn size_of_value(value: &[u8]) -> u64 {
    Header::decode(value).map_or(value.len() as u64, |header| header.bytes)
}

/// A value without its deltas.
pub(crate) fn without_deltas(value: &[u8]) -> &[u8] {
    if !is_large(value) {
        return value;
    }
    let runs = usize::from(u16::from_be_bytes([value[FLAGS_AT + 1], value[FLAGS_AT + 2]]));
    &value[..value.len().min(HEADER + RUN * runs + TOTALS)]
}

/// Whether a value is a large collection with at least one delta.
pub(crate) fn has_deltas(value: &[u8]) -> bool {
    without_deltas(value).len() < value.len()
}

/// All that an entry says about its large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(in crate::value) head: Head,
    /// The size as a flat value, without the runs.
    pub(crate) bytes: u64,
    pub(in crate::value) first_field_expiry: Wall,
    pub(super) last_field_expiry: Wall,
}

impl Header {
    /// `None` for any other value.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        Self::read(&mut Reader(value))
    }

    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let head;
        (head, *rest) = Head::decode(Some(rest.0).filter(|value| is_large(value))?)?;
        Some(Self {
            head,
            bytes: rest.u64().filter(|bytes| *bytes <= BYTES_MAX)?,
            first_field_expiry: Wall(rest.u64()?),
            last_field_expiry: Wall(rest.u64()?),
        })
    }

    /// `None`: it has more runs than fit.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Typed::of_parts(self.head.clone(), Vec::new(), 0).encode()?;
        out[FLAGS_AT] = LARGE;
        out[ELEMENTS_AT..][..4].copy_from_slice(&self.head.elements.to_be_bytes());
        out.reserve(TOTALS);
        for number in [self.bytes, self.first_field_expiry.0, self.last_field_expiry.0] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        Some(out)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.head.elements == 0
    }

    /// The flat value of a collection without elements, and the expiry of its entry.
    pub(crate) fn emptied(&self) -> Option<(Vec<u8>, Option<Wall>)> {
        let flat = Typed::of_parts(self.head.clone(), Vec::new(), 0);
        Some((flat.encode()?, flat.expires_at()))
    }

    /// The expiry of its entry.
    pub(crate) fn expires_at(&self) -> Option<Wall> {
        self.head.expiry.1.into_iter().chain(Some(self.last_field_expiry).filter(|at| *at != NEVER)).min()
    }

    /// An estimate of the collection's memory that is the same at every node. Quotas count it.
    pub(crate) fn weight(&self) -> u64 {
        let index = if self.head.kind == Kind::SortedSet { self.bytes / 2 } else { 0 };
        self.bytes + index + NAME_BYTES * u64::from(self.head.elements)
    }

    /// Encodes a delta that leads from `before` to this header.
    pub(in crate::value) fn delta(&self, before: &Head, names: &[(Vec<u8>, Vec<u8>)]) -> Option<Vec<u8>> {
        let extended = self.head.runs.iter().find(|run| !before.knows(run.id, run.last));
        let run = extended.map_or(Version::ZERO, |run| run.id);
        let previous = before.runs.iter().find(|it| it.id == run).map_or(0, |it| it.last.0);
        let mut out = self.encode()?;
        let length: usize = names.iter().map(|(key, packed)| 8 + key.len() + packed.len()).sum();
        out.reserve(28 + length);
        for number in [run.hlc.0, run.actor.0, previous] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out.extend_from_slice(&u32::try_from(length).ok()?.to_be_bytes());
        names.iter().for_each(|(key, packed)| put_name(&mut out, key, packed));
        Some(out)
    }
}

/// Appends a key with its packed values.
pub(crate) fn put_name(out: &mut Vec<u8>, key: &[u8], packed: &[u8]) {
    put(out, key);
    put(out, packed);
}

/// The keys and packed values that `put_name` wrote.
pub(super) fn names(bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = Reader(bytes);
    std::iter::from_fn(move || Some((rest.bytes()?, rest.bytes()?)))
}

/// One mutation: the header after it, and the names that it changed.
#[derive(Debug)]
pub(crate) struct Delta<'a> {
    pub(super) header: Header,
    run: Version,
    /// Zero if the mutation began the run.
    previous: Hlc,
    pub(super) names: &'a [u8],
}

impl Delta<'_> {
    /// Whether a copy with this head has seen all that the mutation built on. Only then does the delta say everything
    /// that the copy lacks.
    pub(super) fn follows(&self, head: &Head) -> bool {
        let own = &self.header.head;
        let is_known = |id: Version, last: Hlc| match id == self.run {
            true => self.previous == Hlc(0) || head.knows(id, self.previous),
            false => head.knows(id, last),
        };
        head.kind == own.kind && head.cleared >= own.cleared && own.runs.iter().all(|run| is_known(run.id, run.last))
    }
}

/// The deltas of a value, the oldest first.
pub(crate) fn deltas(value: &[u8]) -> Vec<Delta<'_>> {
    let mut rest = Reader(value);
    let mut next = || {
        let header = Header::read(&mut rest)?;
        Some(Delta { header, run: rest.version()?, previous: Hlc(rest.u64()?), names: rest.bytes()? })
    };
    let mut all: Vec<Delta<'_>> = std::iter::from_fn(&mut next).collect();
    all.reverse();
    all
}

/// The delta that changes only the head of the large collection `value`; `None` for any other value.
pub(in crate::value) fn change_head(value: &[u8], change: impl FnOnce(&mut Head)) -> Option<Vec<u8>> {
    let mut header = Header::decode(value)?;
    let before = header.head.clone();
    change(&mut header.head);
    header.delta(&before, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_whose_weight_would_overflow_is_damaged() {
        let head = Typed::new(Kind::SortedSet, Version::ZERO).head;
        let header = |bytes| Header { head: head.clone(), bytes, first_field_expiry: NEVER, last_field_expiry: NEVER };
        assert_eq!(Header::decode(&header(BYTES_MAX).encode().unwrap()), Some(header(BYTES_MAX)));
        assert_eq!(Header::decode(&header(u64::MAX).encode().unwrap()), None);
    }
}
