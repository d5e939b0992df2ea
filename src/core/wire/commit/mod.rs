//! The messages of the commit (commit/README.md). Each is a frame inside `PeerMessage::Commit`, so that a proposer
//! encodes a `Prepare` once for all voters.

mod prepare;
mod records;

pub use prepare::{Chunk, KeyChange, PartTerms, Prepare, PrimaryPart, Role};
pub use records::{RECORD_KEPT_FOR, ReplyRecord, RequestId, RequestNumbers};

use super::frame::{DecodeError, Decoder, Encoder, FrameType};
use crate::id::NamespaceId;
use crate::value::Version;
use bytes::BytesMut;

/// Names an attempt among those on its key: a fresh reading of its proposer's clock, and that process.
pub type AttemptId = Version;

/// The number of a recovery. The lowest four bits are the position of the voter that runs it; zero is no ballot.
pub type Ballot = u32;

/// The bytes that stand for the value in the copy of a committed entry. A voter takes the entry from its intent.
/// They are too short for a patch, so any other owner asks for the whole value.
pub fn committed_patch(attempt: AttemptId) -> [u8; 16] {
    (u128::from(attempt.hlc.0) << 64 | u128::from(attempt.actor.0)).to_be_bytes()
}

/// The reason for a no vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Objection {
    /// The voter has another version, an intent or a lock. Another attempt may succeed.
    Conflict,
    /// It has other layouts, namespaces or another time than the proposer.
    OtherView,
    /// Its copy may lack acknowledged writes.
    Unready,
    /// It has no memory for the effect.
    Full,
    /// The effect exceeds the largest entry of its shard.
    TooLarge,
}

impl Objection {
    const ALL: [Self; 5] = [Self::Conflict, Self::OtherView, Self::Unready, Self::Full, Self::TooLarge];
}

/// The response to a `Prepare`. It is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote<'a> {
    /// The voter holds the intent.
    Yes {
        /// It cannot store the effect without a pull or a load.
        is_behind: bool,
    },
    /// It holds none.
    No(Objection),
    /// As `No`: an earlier attempt has committed one of the requests. This is its encoded `ReplyRecord`.
    Repeated(&'a [u8]),
}

/// What a voter knows of an attempt, in response to a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// It accepts no lower ballot from now on, and gives no new yes vote.
    Promised(Promise),
    /// It has promised this higher ballot.
    Outbid(Ballot),
    /// It has dropped its records of that time.
    Forgotten,
}

/// See `Report::Promised`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The voter holds the intent.
    pub has_intent: bool,
    /// It is the process that has proposed the attempt.
    pub is_proposer: bool,
    /// The last outcome that it has accepted: the ballot, and whether it commits.
    pub accepted: Option<(Ballot, bool)>,
    /// The version of its copy.
    pub held: Version,
}

/// A message about one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMessage<'a> {
    /// Asks for a vote.
    Prepare(Prepare<'a>),
    /// The vote.
    Vote(Vote<'a>),
    /// Asks for a promise.
    Recover {
        /// The key's namespace.
        namespace: NamespaceId,
        /// The ballot.
        ballot: Ballot,
        /// The record of a primary part. A voter that keeps it knows that the attempt has committed.
        record: &'a [u8],
    },
    /// The response to `Recover`, or to a rejected `Accept`.
    Report {
        /// As in the request.
        ballot: Ballot,
        /// What the voter knows.
        report: Report,
    },
    /// Asks a voter to accept an outcome.
    Accept {
        /// The ballot.
        ballot: Ballot,
        /// The outcome.
        commits: bool,
    },
    /// The voter has accepted it.
    Accepted {
        /// As in the request.
        ballot: Ballot,
    },
    /// The attempt is decided.
    Outcome {
        /// Whether it has committed.
        commits: bool,
    },
    /// A part has committed. The voter stores the effects of its intent.
    Store,
    /// The response to `Store`.
    Stored {
        /// The voter had the intent, and has stored all its effects.
        has_all: bool,
    },
}

const PREPARE: u64 = 0;
const YES: u64 = 1;
const NO: u64 = 2;
const REPEATED: u64 = 3;
const RECOVER: u64 = 4;
const PROMISED: u64 = 5;
const OUTBID: u64 = 6;
const FORGOTTEN: u64 = 7;
const ACCEPT: u64 = 8;
const ACCEPTED: u64 = 9;
const OUTCOME: u64 = 10;
const STORE: u64 = 11;
const STORED: u64 = 12;

fn pack<const N: usize>(flags: [bool; N]) -> u64 {
    flags.into_iter().rev().fold(0, |packed, flag| packed << 1 | u64::from(flag))
}

fn unpack<const N: usize>(packed: u64) -> [bool; N] {
    std::array::from_fn(|bit| packed >> bit & 1 == 1)
}

/// Starts a message of this kind, with so many fields after its attempt.
fn start(out: &mut BytesMut, attempt: AttemptId, kind: u64, fields: u32) -> Encoder<'_> {
    let mut encoder = Encoder::start(out, FrameType::Commit, kind, 2 + fields);
    encoder.version(attempt);
    encoder
}

impl<'a> CommitMessage<'a> {
    /// Appends its frame, whose id is the kind of message.
    pub fn encode(&self, attempt: AttemptId, out: &mut BytesMut) {
        let start = |out, kind, fields| start(out, attempt, kind, fields);
        match *self {
            Self::Prepare(ref prepare) => prepare.encode(attempt, out),
            Self::Vote(Vote::Yes { is_behind }) => _ = start(out, YES, 1).uint(is_behind.into()),
            Self::Vote(Vote::No(objection)) => _ = start(out, NO, 1).uint(objection as u64),
            Self::Vote(Vote::Repeated(record)) => _ = start(out, REPEATED, 1).bytes(record),
            Self::Recover { namespace, ballot, record } => {
                _ = start(out, RECOVER, 3).uint(ballot.into()).uint(namespace.0.into()).bytes(record)
            }
            Self::Report { ballot, report: Report::Promised(Promise { has_intent, is_proposer, accepted, held }) } => {
                let (accepted, commits) = accepted.unwrap_or_default();
                let flags = pack([has_intent, is_proposer, commits]);
                start(out, PROMISED, 5).uint(ballot.into()).uint(flags).uint(accepted.into()).version(held);
            }
            Self::Report { ballot, report: Report::Outbid(higher) } => {
                start(out, OUTBID, 2).uint(ballot.into()).uint(higher.into());
            }
            Self::Report { ballot, report: Report::Forgotten } => _ = start(out, FORGOTTEN, 1).uint(ballot.into()),
            Self::Accept { ballot, commits } => _ = start(out, ACCEPT, 2).uint(ballot.into()).uint(commits.into()),
            Self::Accepted { ballot } => _ = start(out, ACCEPTED, 1).uint(ballot.into()),
            Self::Outcome { commits } => _ = start(out, OUTCOME, 1).uint(commits.into()),
            Self::Store => _ = start(out, STORE, 0),
            Self::Stored { has_all } => _ = start(out, STORED, 1).uint(has_all.into()),
        }
    }

    /// Reads the result of `encode`.
    ///
    /// # Errors
    /// A field is missing or out of range, or only a newer version knows the message.
    pub fn decode(frame: &'a [u8]) -> Result<(AttemptId, Self), DecodeError> {
        let (_, kind, mut decoder) = Decoder::start(frame)?;
        let (attempt, fields) = (decoder.version()?, &mut decoder);
        let message = match kind {
            PREPARE => Self::Prepare(Prepare::decode(fields)?),
            YES => Self::Vote(Vote::Yes { is_behind: fields.uint()? == 1 }),
            NO => {
                let objection = Objection::ALL.get(fields.small::<usize>()?);
                Self::Vote(Vote::No(objection.copied().unwrap_or(Objection::OtherView)))
            }
            REPEATED => Self::Vote(Vote::Repeated(fields.bytes()?)),
            RECOVER => Self::Recover {
                ballot: fields.small()?,
                namespace: NamespaceId(fields.small()?),
                record: fields.bytes()?,
            },
            PROMISED => {
                let (ballot, [has_intent, is_proposer, commits]) = (fields.small()?, unpack(fields.uint()?));
                let accepted = Some((fields.small()?, commits)).filter(|(ballot, _)| *ballot > 0);
                let promise = Promise { has_intent, is_proposer, accepted, held: fields.version()? };
                Self::Report { ballot, report: Report::Promised(promise) }
            }
            OUTBID => Self::Report { ballot: fields.small()?, report: Report::Outbid(fields.small()?) },
            FORGOTTEN => Self::Report { ballot: fields.small()?, report: Report::Forgotten },
            ACCEPT => Self::Accept { ballot: fields.small()?, commits: fields.uint()? == 1 },
            ACCEPTED => Self::Accepted { ballot: fields.small()? },
            OUTCOME => Self::Outcome { commits: fields.uint()? == 1 },
            STORE => Self::Store,
            STORED => Self::Stored { has_all: fields.uint()? == 1 },
            _ => return Err(DecodeError::Unknown { frame_type: FrameType::Commit as u8, id: kind }),
        };
        Ok((attempt, message))
    }
}
