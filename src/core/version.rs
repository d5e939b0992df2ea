//! Versions: a total order of writes (control/README.md, "Versions"). A version is the id of the writing process and a
//! hybrid logical clock reading (Kulkarni et al., "Logical Physical Clocks", 2014).

use crate::id::ActorId;
use crate::time::Wall;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A hybrid logical clock reading: 48 bits of wall milliseconds, 16 bits of logical counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The clock in the messages of a node that does not know mesh time yet. Every receiver finds it too old.
    pub const UNKNOWN: Self = Self(0);

    /// The first reading of a millisecond. Milliseconds beyond 48 bits (the year 10889) are cut to the largest.
    pub fn at(wall: Wall) -> Self {
        Self(wall.0.min((1 << 48) - 1) << 16)
    }

    /// The wall part, in milliseconds.
    pub fn wall(self) -> Wall {
        Wall(self.0 >> 16)
    }

    /// The smallest reading above this one.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// Identifies a write by its time and its process. Versions are totally ordered, and equal versions are the same write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Version {
    /// The coordinator's clock reading.
    pub hlc: Hlc,
    /// The writing process, which breaks ties between equal readings.
    pub actor: ActorId,
}

impl Version {
    /// Below the version of every write. A replica that holds and remembers nothing reports it.
    pub const ZERO: Self = Self { hlc: Hlc(0), actor: ActorId(0) };
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.hlc.0, self.actor.0)
    }
}

/// The actor of the highest version that a flush timestamp covers. No process has this id.
pub(crate) const FLUSHED: ActorId = ActorId(u64::MAX);

/// Both watermarks of one namespace in one partition; [`Version::ZERO`]: nothing was forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Watermarks {
    /// The eviction watermark: the highest evicted version that no longer has a ghost.
    pub evicted: Version,
    /// The tombstone watermark: the highest version of a tombstone that was dropped before all owners agreed.
    pub tombstone: Version,
}
