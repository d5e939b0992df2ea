//! The queries by which a client reads one state of a large collection in several turns.
//!
//! Each turn names the version of that state. An owner answers from its snapshot, or from its live B-tree if that still
//! has the version. So no turn ever sees another state, whichever owner it reaches.

use crate::id::ActorId;
use crate::time::Wall;
use crate::value::crdt::Reader;
use crate::version::{Hlc, Version};

/// One reader's state of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    /// A random number that the reader has chosen.
    pub reader: u64,
    /// The version of the collection.
    pub version: Version,
    /// The time that decides which hash fields have expired.
    pub wall: Wall,
}

impl SnapshotId {
    /// The length of its encoding.
    pub const BYTES: usize = 32;

    /// Encodes it.
    pub fn to_bytes(self) -> Vec<u8> {
        [self.reader, self.version.hlc.0, self.version.actor.0, self.wall.0].map(u64::to_be_bytes).concat()
    }

    /// Decodes the result of `to_bytes`.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let (reader, version) = (rest.u64()?, Version { hlc: Hlc(rest.u64()?), actor: ActorId(rest.u64()?) });
        let wall = Wall(rest.u64()?);
        rest.0.is_empty().then_some(Self { reader, version, wall })
    }
}

/// A step of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotQuery<'a> {
    /// Takes a snapshot for this reader. The result is a `Page` whose `next` is the `SnapshotId`. A flat value needs no
    /// snapshot: it is the page's value, and `next` is empty.
    Open(u64),
    /// Runs an encoded query. The result is `MutationResult::OtherVersion` if the owner lacks the state.
    Read(SnapshotId, &'a [u8]),
    /// Drops the snapshot of this reader.
    Close(u64),
}
