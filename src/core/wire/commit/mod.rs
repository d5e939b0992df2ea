//! The messages of the commit (commit/README.md). Each is a frame inside `PeerMessage::Commit`, so that a proposer
//! encodes a `Prepare` once for all voters.

mod records;

pub use records::{ReplyRecord, RequestId};

use super::frame::{DecodeError, Decoder, ENTRY_FIELDS, Encoder, FrameType};
use super::peer::{HEADER_FIELDS, Header, KeyRef, decode_header, encode_header};
use crate::id::NamespaceId;
use crate::ring::LayoutName;
use crate::value::{Entry, Version};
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

/// The request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prepare<'a> {
    /// Its layout is the newest active one.
    pub header: Header,
    /// The key.
    pub key: KeyRef<'a>,
    /// The older of two active layouts, and whether that is the one that the proposer reads.
    pub older_layout: Option<(LayoutName, bool)>,
    /// The yes votes that each layout needs, if it has so many owners.
    pub quorum: u8,
    /// The newest entry that the attempt has seen.
    pub base: Version,
    /// The newest version that the attempt knows to be forgotten or flushed.
    pub known: Version,
    /// The attempt follows a read of a quorum, so it has seen values that the voter has evicted.
    pub has_read: bool,
    /// The new entry. Without it and without records, the voter only checks the base.
    pub effect: Option<Entry<'a>>,
    /// The effect has a patch of the base in place of its value.
    pub is_patch: bool,
    /// See `ReplyRecord::all`.
    pub records: &'a [u8],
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

fn pack<const N: usize>(flags: [bool; N]) -> u64 {
    flags.into_iter().rev().fold(0, |packed, flag| packed << 1 | u64::from(flag))
}

fn unpack<const N: usize>(packed: u64) -> [bool; N] {
    std::array::from_fn(|bit| packed >> bit & 1 == 1)
}

impl<'a> CommitMessage<'a> {
    /// Appends its frame, whose id is the kind of message.
    pub fn encode(&self, attempt: AttemptId, out: &mut BytesMut) {
        let start = |out, kind, fields: u32| {
            let mut encoder = Encoder::start(out, FrameType::Commit, kind, 2 + fields);
            encoder.version(attempt);
            encoder
        };
        match *self {
            Self::Prepare(ref prepare) => prepare.encode(&mut start(out, PREPARE, prepare.fields())),
            Self::Vote(Vote::Yes { is_behind }) => _ = start(out, YES, 1).uint(is_behind.into()),
            Self::Vote(Vote::No(objection)) => _ = start(out, NO, 1).uint(objection as u64),
            Self::Vote(Vote::Repeated(record)) => _ = start(out, REPEATED, 1).bytes(record),
            Self::Recover { namespace, ballot } => {
                _ = start(out, RECOVER, 2).uint(ballot.into()).uint(namespace.0.into())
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
            RECOVER => Self::Recover { ballot: fields.small()?, namespace: NamespaceId(fields.small()?) },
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
            _ => return Err(DecodeError::Unknown { frame_type: FrameType::Commit as u8, id: kind }),
        };
        Ok((attempt, message))
    }
}

impl<'a> Prepare<'a> {
    fn fields(&self) -> u32 {
        HEADER_FIELDS + 7 + 2 * u32::from(self.older_layout.is_some()) + ENTRY_FIELDS * u32::from(self.effect.is_some())
    }

    fn encode(&self, encoder: &mut Encoder<'_>) {
        let (older, reads_older) = self.older_layout.unzip();
        let flags = [older.is_some(), reads_older == Some(true), self.has_read, self.effect.is_some(), self.is_patch];
        encode_header(encoder, &self.header, &self.key);
        encoder.uint(pack(flags)).uint(self.quorum.into()).version(self.base).version(self.known).bytes(self.records);
        if let Some(older) = older {
            encoder.uint(older.epoch).fixed(older.hash);
        }
        if let Some(effect) = &self.effect {
            encoder.entry(effect);
        }
    }

    fn decode(fields: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let (header, key) = decode_header(fields)?;
        let [has_older, reads_older, has_read, has_effect, is_patch] = unpack(fields.uint()?);
        let (quorum, base, known, records) = (fields.small()?, fields.version()?, fields.version()?, fields.bytes()?);
        let older = if has_older { Some(LayoutName { epoch: fields.uint()?, hash: fields.uint()? }) } else { None };
        let effect = if has_effect { Some(fields.entry()?) } else { None };
        let older_layout = older.map(|older| (older, reads_older));
        Ok(Self { header, key, older_layout, quorum, base, known, has_read, effect, is_patch, records })
    }
}
