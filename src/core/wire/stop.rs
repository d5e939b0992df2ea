//! The two notices that a stopping node sends on each link, so that no request ends with an unknown outcome
//! (membership/README.md, "Graceful stop").
//!
//! A notice is a `NotReady` reply with a reserved id.

use super::client::{Reply, Status};

/// A notice of a stopping node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum StopNotice {
    /// The node coordinates no more requests: send new ones to other nodes.
    Resigned = u64::MAX - 2,
    /// The node has answered every request that it ran, and runs no more. A request that has no answer at the end of
    /// the link's streams did not run.
    Drained = u64::MAX - 3,
}

impl StopNotice {
    /// The notice with this reply id, if any.
    #[inline]
    pub fn of(id: u64) -> Option<Self> {
        [Self::Resigned, Self::Drained].into_iter().find(|notice| *notice as u64 == id)
    }

    /// The reply that carries it.
    pub fn reply(self) -> Reply<'static> {
        Reply::status(self as u64, Status::NotReady)
    }
}
