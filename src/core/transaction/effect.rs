//! An effect is the write of a transaction to one key. The proposer makes an entry of each.

use super::step::{Writer, optional};
use crate::time::Wall;
use crate::value::crdt::Reader;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// Writes a string.
    Put {
        /// The string.
        value: &'a [u8],
        /// Its expiry.
        expires_at: Option<Wall>,
    },
    /// Deletes the key.
    Delete,
    /// An encoded `Mutation` whose operation is a `Delta`.
    Delta(&'a [u8]),
    /// Gives the base, which is a string, another expiry.
    Touch {
        /// That expiry.
        expires_at: Option<Wall>,
    },
    /// A piece of a long delta (`wire::commit::Chunk`).
    Chunk {
        /// The number of earlier chunks.
        index: u32,
        /// Whether it is the last one, which changes no name.
        is_last: bool,
        /// As `Delta`, with some of the names. A later chunk may change a name again.
        delta: &'a [u8],
    },
}

impl<'a> Effect<'a> {
    /// The size of its payload.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put { value: bytes, .. } | Self::Delta(bytes) | Self::Chunk { delta: bytes, .. } => bytes.len(),
            Self::Delete | Self::Touch { .. } => 0,
        }
    }

    /// Appends the effect as the last field of a step.
    pub(super) fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        match *self {
            Self::Put { value, expires_at } => out.u8(0).optional(expires_at.map(|at| at.0)).raw(value),
            Self::Delete => out.u8(1),
            Self::Delta(mutation) => out.u8(2).raw(mutation),
            Self::Touch { expires_at } => out.u8(3).optional(expires_at.map(|at| at.0)),
            Self::Chunk { index, is_last, delta } => out.u8(4).u32(index).u8(is_last).raw(delta),
        }
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        match rest.u8()? {
            0 => Some(Self::Put { expires_at: optional(rest)?.map(Wall), value: rest.0 }),
            1 => Some(Self::Delete),
            2 => Some(Self::Delta(rest.0)),
            3 => Some(Self::Touch { expires_at: optional(rest)?.map(Wall) }),
            4 => Some(Self::Chunk { index: rest.u32()?, is_last: rest.u8()? == 1, delta: rest.0 }),
            _ => None,
        }
    }
}
