//! The messages by which the draft of a large collection runs its mutations at an owner.
//!
//! The draft keeps only the header and its changes. The owner applies each mutation to a snapshot of its B-tree, and
//! keeps that snapshot for the next one. If it has lost the snapshot, it answers `Conflict`, and the draft sends all
//! its changes along. So any owner can serve any mutation, and no entry changes before the commit.

use super::changes::{change_bytes, next_change, put_change};
use super::step::Writer;
use crate::time::Wall;
use crate::value::crdt::Reader;
use crate::value::large::Edits;
use crate::value::merge_rules::DerivedWrites;
use crate::value::mutation::put;
use crate::value::{Hlc, MutationResult, Version};

/// A mutation of a draft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Try<'a> {
    /// The version that the draft has read; `None` if it starts from an empty value.
    pub(crate) base: Option<Version>,
    /// Identify the draft's earlier mutations, and those with this one. 0: none.
    pub(crate) states: [u64; 2],
    /// The draft's version before this mutation. Its actor identifies the draft.
    pub(crate) before: Version,
    /// The clock reading of this mutation.
    pub(crate) at: Hlc,
    /// The time that decides which hash fields have expired.
    pub(crate) wall: Wall,
    /// The earlier mutations, as an encoded delta.
    pub(crate) changes: Option<&'a [u8]>,
    /// The encoded mutation.
    pub(crate) mutation: &'a [u8],
}

impl<'a> Try<'a> {
    pub(super) fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        out.version(self.base.unwrap_or_default()).u64(self.states[0]).u64(self.states[1]);
        out.version(self.before).u64(self.at.0).u64(self.wall.0);
        put(&mut out.0, self.changes.unwrap_or_default());
        out.raw(self.mutation)
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            base: Some(rest.version()?).filter(|base| *base != Version::ZERO),
            states: [rest.u64()?, rest.u64()?],
            before: rest.version()?,
            at: Hlc(rest.u64()?),
            wall: Wall(rest.u64()?),
            changes: Some(rest.bytes()?).filter(|changes| !changes.is_empty()),
            mutation: rest.0,
        })
    }
}

/// The body of the reply to a `Try`.
pub(crate) struct Tried<'a> {
    /// The owner had another version than the draft has read. The transaction must run again.
    pub(crate) is_stale: bool,
    pub(crate) result: MutationResult,
    /// The new header; `None` if the value is unchanged or empty.
    pub(crate) value: Option<&'a [u8]>,
    /// The encoded changes, and their number.
    pub(super) changes: (&'a [u8], usize),
}

impl<'a> Tried<'a> {
    pub(crate) fn encode(
        is_stale: bool,
        result: &MutationResult,
        header: Option<&[u8]>,
        (edits, derived): (&Edits, Option<&DerivedWrites>),
    ) -> Vec<u8> {
        let (result, header) = (result.encode_reused(), header.unwrap_or_default());
        let changes = edits.iter().map(|(name, new)| change_bytes(name, new.as_ref().map(|(value, _)| &value[..])));
        let mut out = Writer(Vec::with_capacity(9 + result.len() + header.len() + changes.sum::<usize>()));
        put(&mut out.u8(is_stale).0, &result);
        put(&mut out.0, header);
        for (name, new) in edits {
            let write = derived.and_then(|derived| derived.by_name.get(name)).copied().map(Box::new);
            put_change(
                &mut out.0,
                name,
                new.as_ref().map(|(value, expires_at)| (&value[..], Some(*expires_at), write)),
            );
        }
        out.0
    }

    pub(super) fn decode(body: &'a [u8]) -> Option<Self> {
        let rest = &mut Reader(body);
        let (is_stale, result) = (rest.u8()? == 1, MutationResult::decode(rest.bytes()?)?);
        let (value, changes, mut count) = (Some(rest.bytes()?).filter(|header| !header.is_empty()), rest.0, 0);
        while !rest.0.is_empty() {
            next_change(rest)?;
            count += 1;
        }
        Some(Self { is_stale, result, value, changes: (changes, count) })
    }
}
