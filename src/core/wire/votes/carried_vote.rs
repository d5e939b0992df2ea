//! An owner's read vote that travels with a conditional write.
//!
//! Before a conditional write, the deciding node reads R copies. If the client runs in the process of another owner,
//! the request carries that owner's version of the key, or "absent". The deciding node counts it as a vote
//! (`coordinator::local::votes`), and asks one owner fewer.

use crate::wire::frame::{DecodeError, Decoder};
use crate::{
    id::ActorId,
    ring::LayoutName,
    value::{Hlc, Version},
};

/// The encoded length of a vote.
pub const BYTES: usize = 26;

/// A flag in the member index for an absent key. Nodes that do not know the flag find no such member.
const NOTHING: u16 = 1 << 15;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CarriedVote<'a>(pub &'a [u8; BYTES]);

impl<'a> CarriedVote<'a> {
    /// Encodes the vote of the member at index `member` of the layout. `held` is the version of its value, tombstone or
    /// expired value; `None` if it holds nothing.
    pub fn write(layout: LayoutName, member: u16, held: Option<Version>) -> [u8; BYTES] {
        let (member, version) = held.map_or((member | NOTHING, Version::ZERO), |version| (member, version));
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(&layout.hash.to_be_bytes());
        bytes[8..10].copy_from_slice(&member.to_be_bytes());
        bytes[10..18].copy_from_slice(&version.hlc.0.to_be_bytes());
        bytes[18..].copy_from_slice(&version.actor.0.to_be_bytes());
        bytes
    }

    fn member(self) -> u16 {
        u16::from_be_bytes([self.0[8], self.0[9]])
    }

    fn number(self, at: usize) -> u64 {
        u64::from_be_bytes(self.0[at..at + 8].try_into().expect("8 bytes"))
    }

    /// The voting member, and the version that it holds, if any. `None` if it voted under another layout.
    pub fn under(self, layout: LayoutName) -> Option<(u16, Option<Version>)> {
        let version = Version { hlc: Hlc(self.number(10)), actor: ActorId(self.number(18)) };
        let held = (self.member() & NOTHING == 0).then_some(version);
        (self.number(0) == layout.hash).then_some((self.member() & !NOTHING, held))
    }

    /// Reads the next field of a request if it is a vote. A trace context may be there instead.
    pub(in crate::wire) fn decode(decoder: &mut Decoder<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(decoder.bytes_of()?.map(Self))
    }
}
