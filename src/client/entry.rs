//! The results of calls: a value with its metadata, and the outcome of a write.

use crate::mesh_clock::{MeshClock, MeshTime};
use bytes::Bytes;
use meshwork_core::{
    id::NodeId,
    time::Wall,
    value::{Hlc, Version},
    wire::QuorumInfo,
};
use std::time::Duration;

/// A value with its version, expiry and quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry<V = Bytes> {
    /// The value: bytes, or a value of the typed view.
    pub value: V,
    /// The version of the write. Pass it to `if_version` to replace exactly this value.
    pub version: Version,
    /// When it expires, by the mesh's clock; `None`: never.
    pub expires_at: Option<Wall>,
    /// The node that coordinated the read.
    pub node: Option<NodeId>,
    /// The quorum behind the read.
    pub worth: QuorumInfo,
    pub(crate) time: MeshTime,
}

impl<V> Entry<V> {
    /// An entry that no node sent, for tests: written now, without expiry. Its public fields can be set.
    ///
    /// ```
    /// use meshwork_client::{Entry, Wall};
    ///
    /// let mut entry = Entry::new("Ada");
    /// entry.expires_at = Some(Wall(4_102_444_800_000)); // milliseconds since 1970
    /// assert!(entry.ttl_left().is_some());
    /// ```
    pub fn new(value: V) -> Self {
        let time = MeshClock::new().read();
        let written = Wall(u64::try_from(time.now().as_millis()).unwrap_or(u64::MAX));
        let version = Version { hlc: Hlc::at(written), ..Version::default() };
        Self { value, version, expires_at: None, node: None, worth: QuorumInfo::default(), time }
    }

    /// The same with another value.
    pub(crate) fn with<W>(self, value: W) -> Entry<W> {
        let Self { value: _, version, expires_at, node, worth, time } = self;
        Entry { value, version, expires_at, node, worth, time }
    }

    /// The time until the value expires, by the mesh's clock and not the local one. `None` if it never expires.
    pub fn ttl_left(&self) -> Option<Duration> {
        // The estimate of the time lags, but the write has happened.
        let now = self.time.now().max(Duration::from_millis(self.version.hlc.wall().0));
        self.expires_at.map(|at| Duration::from_millis(at.0).saturating_sub(now))
    }

    /// Time since it was written, by the mesh's clock. A touch, an increment or an `if_version` write may keep the age
    /// of the value that it read, so that it loses to a delete that its read has missed.
    pub fn age(&self) -> Duration {
        self.time.now().saturating_sub(Duration::from_millis(self.version.hlc.wall().0))
    }
}

/// The outcome of a `set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetOutcome {
    /// Whether the value was written; `false`: its condition was not met.
    pub applied: bool,
    /// The new version, if the write was applied.
    pub version: Option<Version>,
    /// The current version, if the condition was not met and the key has a value.
    pub current: Option<Version>,
    /// The quorum behind the acknowledgement.
    pub worth: QuorumInfo,
}

/// The outcome of a `delete`. Deleting a missing key succeeds.
pub type DeleteOutcome = SetOutcome;
