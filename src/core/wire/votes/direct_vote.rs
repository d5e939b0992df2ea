//! The rule of a direct read: which replies are votes, and when two votes decide the read.
//!
//! The client, a node that reads for its own clients, and the simulator's clients all use it.

use crate::value::Version;
use crate::wire::client::{Reply, ReplyBody, Status};

/// The only read quorum that direct reads serve.
pub const QUORUM: u8 = 2;

/// One owner's state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectVote {
    is_live: bool,
    /// The version of its entry, also of a tombstone or an expired value; `ZERO` without one.
    version: Version,
}

/// Why a reply is no vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoVote {
    /// The owner may not vote, or has failed.
    Refused,
    /// The read quorum is not `QUORUM`.
    OtherQuorum,
}

impl DirectVote {
    /// The vote of a reply with this status and version. An owner names the read quorum as the reply's `acks`.
    ///
    /// # Errors
    /// The reply does not count.
    #[inline]
    pub fn new(status: Status, version: Option<Version>, acks: u8) -> Result<Self, NoVote> {
        match status {
            Status::Ok | Status::NotFound if acks == QUORUM => {
                Ok(Self { is_live: status == Status::Ok, version: version.unwrap_or(Version::ZERO) })
            }
            Status::Ok | Status::NotFound => Err(NoVote::OtherQuorum),
            _ => Err(NoVote::Refused),
        }
    }

    /// As `new`, for a decoded reply.
    ///
    /// # Errors
    /// As `new`.
    #[inline]
    pub fn of(reply: &Reply<'_>) -> Result<Self, NoVote> {
        let version = match reply.body {
            ReplyBody::Value { version, .. } | ReplyBody::Written { version } => Some(version),
            ReplyBody::Empty | ReplyBody::Text(_) => None,
        };
        Self::new(reply.status, version, reply.worth.acks)
    }

    /// The vote of the local replica.
    #[inline]
    pub(crate) fn own(is_live: bool, version: Version) -> Self {
        Self { is_live, version }
    }

    #[inline]
    pub(crate) fn is_live(self) -> bool {
        self.is_live
    }

    /// Whether the two votes decide the read. A value that has expired at only one owner has equal versions.
    #[inline]
    pub fn agrees_with(self, other: Self) -> bool {
        self.is_live == other.is_live && self.version == other.version
    }

    /// The version of the owner's entry; `ZERO` without one.
    #[inline]
    pub fn version(self) -> Version {
        self.version
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Hlc;

    #[test]
    fn votes_agree_only_in_both_version_and_liveness() {
        let version = |hlc| Some(Version { hlc: Hlc(hlc), ..Version::ZERO });
        let states = [(Status::Ok, version(1)), (Status::Ok, version(2)), (Status::NotFound, version(1))];
        let votes = states.into_iter().chain([(Status::NotFound, None)]);
        let votes: Vec<_> = votes.map(|(status, version)| DirectVote::new(status, version, QUORUM).unwrap()).collect();
        for (at, one) in votes.iter().enumerate() {
            assert!(votes.iter().enumerate().all(|(other_at, other)| one.agrees_with(*other) == (at == other_at)));
        }
    }

    #[test]
    fn a_refusal_or_another_quorum_is_no_vote() {
        assert_eq!(DirectVote::new(Status::NotOwner, None, QUORUM), Err(NoVote::Refused));
        assert_eq!([1, 3].map(|acks| DirectVote::new(Status::NotFound, None, acks)), [Err(NoVote::OtherQuorum); 2]);
    }
}
