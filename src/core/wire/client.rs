//! Requests of clients and the replies to them.
//!
//! Every operation has the same request header, so routing, forwarding and admission read one format. There is no
//! multi-get message. A client sends many small gets in one flush, and each is answered on its own.

pub use super::consistency::{Consistency, Quorum};

use super::{
    carried_vote::CarriedVote,
    frame::{DecodeError, Decoder, Encoder, FrameType},
    request_options::RequestOptions,
};
use crate::id::{ActorId, KeyHash, KeyHasher, NamespaceId};
use crate::ring::LayoutName;
use crate::time::Wall;

use crate::value::{Hlc, Version, mutation};
use bytes::BytesMut;

/// When a write expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Ttl {
    /// After the namespace's default.
    #[default]
    Default,
    /// Never.
    Never,
    /// When the replaced value would have expired.
    Keep,
    /// After this many milliseconds; zero is refused.
    Millis(u64),
    /// At this time.
    At(Wall),
}

/// `Ttl::At` is packed as this number minus its time.
const PACKED_AT: i64 = -16;

impl Ttl {
    /// The same expiry as a TTL from `now`, if it is a point in time.
    pub(crate) fn relative_to(self, now: Wall) -> Self {
        match self {
            Self::At(at) => Self::Millis(at.0.saturating_sub(now.0).max(1)),
            other => other,
        }
    }

    pub(super) fn pack(self) -> i64 {
        match self {
            Self::Default => -1,
            Self::Never => -2,
            Self::Keep => -3,
            Self::Millis(millis) => i64::try_from(millis).unwrap_or(i64::MAX),
            Self::At(at) => PACKED_AT.saturating_sub_unsigned(at.0),
        }
    }

    /// `None`: a kind of expiry that only a newer version knows.
    pub(super) fn unpack(packed: i64) -> Option<Self> {
        match packed {
            -1 => Some(Self::Default),
            -2 => Some(Self::Never),
            -3 => Some(Self::Keep),
            ..=PACKED_AT => Some(Self::At(Wall(packed.abs_diff(PACKED_AT)))),
            millis => u64::try_from(millis).ok().map(Self::Millis),
        }
    }
}

/// The condition of a write. The key's first live owner checks it, so exactly one writer wins in the absence of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Condition {
    /// No condition.
    #[default]
    Always,
    /// There is no live value.
    IfAbsent,
    /// The live value has this version.
    IfVersion(Version),
}

impl Condition {
    /// Makes a delete a *counted delete*, which replies with a `MutationResult::Number`: 1 if the key had a value,
    /// else 0. It leaves a tombstone in both cases.
    ///
    /// No value has this version. So a node that cannot count exactly deletes nothing, and answers `Conflict`. The
    /// caller then reads the key, and sends a plain delete.
    pub const COUNTED: Self = Self::IfVersion(Version { hlc: Hlc(0), actor: ActorId(u64::MAX - 1) });
}

/// On the wire a mutation or query is a put with this condition. No value has this version. So a node that does not
/// know mutations changes nothing, and answers `Conflict`.
const MUTATION: Condition = Condition::IfVersion(Version { hlc: Hlc(0), actor: ActorId(u64::MAX) });

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Reads a value.
    Get,
    /// Writes a value.
    Put {
        /// The value.
        value: &'a [u8],
        /// Its expiry.
        ttl: Ttl,
        /// The condition of the write.
        condition: Condition,
    },
    /// Changes a typed value, as `HSET` does. The reply's value is a `MutationResult`.
    Mutate {
        /// An encoded `value::Mutation`.
        mutation: &'a [u8],
        /// The expiry of the value, if the mutation creates it.
        new_ttl: Ttl,
    },
    /// Reads a part of a typed value, as `HGET` does. The reply's value is a `MutationResult`.
    Query {
        /// An encoded `value::Mutation` that only reads.
        query: &'a [u8],
    },
    /// Deletes a value.
    Delete {
        /// The condition of the delete.
        condition: Condition,
    },
    /// Gives a value a new expiry.
    Touch {
        /// The new expiry. `Keep` is rejected.
        ttl: Ttl,
    },
    /// A step of a transaction. The reply's value, if it has one, is a `transaction::step::KeyState`.
    Transact {
        /// An encoded `transaction::step::Step`.
        step: &'a [u8],
    },
    /// Asks this node alone for its copy (`wire::inspect`); the answer is no vote.
    Inspect,
    /// Asks this node alone for its keys (`wire::scan`). The request's key is their prefix, and may be empty.
    List {
        /// Keys from this hash on, to the end of its partition.
        from: KeyHash,
        /// The maximum number of keys.
        most: u32,
        /// The reply also has small values, up to this many bytes in total. Nodes of 0.1.4 ignore the field.
        value_bytes: u32,
    },
    /// Asks this owner alone for its vote on a read, for a client that counts the votes itself
    /// (`coordinator::local::votes`). The status is `NotOwner` if it may not vote. The reply's `acks` is the number of
    /// votes that the read needs.
    Vote {
        /// The layout by which the client chose the owners.
        layout: LayoutName,
        /// Asks only for the version, not the value.
        digest: bool,
    },
}

impl<'a> Op<'a> {
    /// The operation that runs an encoded `value::Mutation`: `Query` if it only reads, else `Mutate`.
    #[inline]
    pub fn of_mutation(mutation: &'a [u8], new_ttl: Ttl) -> Self {
        if mutation::is_query(mutation) { Self::Query { query: mutation } } else { Self::Mutate { mutation, new_ttl } }
    }

    /// The bytes of the value, mutation, query or step that it carries.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Put { value: bytes, .. }
            | Self::Mutate { mutation: bytes, .. }
            | Self::Query { query: bytes }
            | Self::Transact { step: bytes } => bytes.len(),
            Self::Get
            | Self::Delete { .. }
            | Self::Touch { .. }
            | Self::Inspect
            | Self::List { .. }
            | Self::Vote { .. } => 0,
        }
    }
}

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The client's id for the request, unique on its link.
    pub id: u64,
    /// The client's timeout in milliseconds, counted from `sent`.
    pub deadline_ms: u32,
    /// The send time in milliseconds of the client's monotonic clock; zero if unknown. The receiving node subtracts the
    /// request's delay from `deadline_ms`.
    pub sent: u64,
    /// The quorums that it asks for.
    pub consistency: Consistency,
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: &'a [u8],
    /// The operation.
    pub op: Op<'a>,
    /// For a conditional write: the vote of the node that the client runs in.
    pub vote: Option<CarriedVote<'a>>,
    /// The options of a write or a read.
    pub options: RequestOptions,
}

/// The number of integer fields before a request's namespace and key.
const FIELDS_BEFORE_NAMESPACE: u32 = 4;

const GET: u64 = 1;
const PUT: u64 = 2;
const DELETE: u64 = 3;
const TOUCH: u64 = 4;
const INSPECT: u64 = 5;
const LIST: u64 = 6;
const VOTE: u64 = 7;
const TRANSACT: u64 = 8;

#[inline]
fn encode_put(encoder: &mut Encoder<'_>, value: &[u8], ttl: Ttl, condition: Condition) {
    encoder.bytes(value).int(ttl.pack());
    encode_condition(encoder, condition);
}

fn encode_condition(encoder: &mut Encoder<'_>, condition: Condition) {
    match condition {
        Condition::Always => encoder.uint(0).uint(0).uint(0),
        Condition::IfAbsent => encoder.uint(1).uint(0).uint(0),
        Condition::IfVersion(version) => encoder.uint(2).version(version),
    };
}

/// `Ok(None)`: a condition that only a newer version knows.
fn decode_condition(decoder: &mut Decoder<'_>) -> Result<Option<Condition>, DecodeError> {
    let tag = decoder.uint()?;
    let version = decoder.version()?;
    Ok(match tag {
        0 => Some(Condition::Always),
        1 => Some(Condition::IfAbsent),
        2 => Some(Condition::IfVersion(version)),
        _ => None,
    })
}

impl<'a> Request<'a> {
    /// Reads only the namespace and key of a request's frame, and whether it may write, for prefetching. `None`: the
    /// frame is no request.
    #[inline]
    pub fn place(frame: &'a [u8]) -> Option<(NamespaceId, &'a [u8], bool)> {
        let (FrameType::Request, _, mut decoder) = Decoder::start(frame).ok()? else { return None };
        let writes = matches!(decoder.uint().ok()?, PUT | DELETE | TOUCH);
        for _ in 1..FIELDS_BEFORE_NAMESPACE {
            decoder.uint().ok()?;
        }
        Some((NamespaceId(decoder.small().ok()?), decoder.bytes().ok()?, writes))
    }

    /// The hash that selects its shard: the key's hash, or the start of a listing.
    #[inline]
    pub fn hash(&self, hasher: &KeyHasher) -> KeyHash {
        match self.op {
            Op::List { from, .. } => from,
            Op::Get
            | Op::Put { .. }
            | Op::Mutate { .. }
            | Op::Query { .. }
            | Op::Delete { .. }
            | Op::Touch { .. }
            | Op::Transact { .. }
            | Op::Inspect
            | Op::Vote { .. } => hasher.hash(self.namespace, self.key),
        }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let fields = match self.op {
            Op::Get | Op::Inspect => 6,
            Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } => 11,
            Op::Delete { .. } => 9,
            Op::Touch { .. } | Op::Transact { .. } => 7,
            Op::List { value_bytes, .. } => 8 + u32::from(value_bytes > 0),
            Op::Vote { .. } => 9,
        };
        let fields = fields + u32::from(self.vote.is_some()) + self.options.fields();
        let mut encoder = Encoder::start(out, FrameType::Request, self.id, fields);
        let op = match self.op {
            Op::Get => GET,
            Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } => PUT,
            Op::Delete { .. } => DELETE,
            Op::Touch { .. } => TOUCH,
            Op::Transact { .. } => TRANSACT,
            Op::Inspect => INSPECT,
            Op::List { .. } => LIST,
            Op::Vote { .. } => VOTE,
        };
        let quorums = self.consistency.pack() | self.options.read_bits();
        encoder.uint(op).uint(u64::from(self.deadline_ms)).uint(self.sent).uint(quorums);
        encoder.uint(u64::from(self.namespace.0)).bytes(self.key);
        match self.op {
            Op::Get | Op::Inspect => {}
            Op::Put { value, ttl, condition } => encode_put(&mut encoder, value, ttl, condition),
            Op::Mutate { mutation, new_ttl } => encode_put(&mut encoder, mutation, new_ttl, MUTATION),
            Op::Query { query } => encode_put(&mut encoder, query, Ttl::Default, MUTATION),
            Op::Delete { condition } => encode_condition(&mut encoder, condition),
            Op::Touch { ttl } => {
                encoder.int(ttl.pack());
            }
            Op::Transact { step } => {
                encoder.bytes(step);
            }
            Op::List { from, most, value_bytes } => {
                encoder.fixed(from.0).uint(u64::from(most));
                if value_bytes > 0 {
                    encoder.fixed(u64::from(value_bytes));
                }
            }
            Op::Vote { layout, digest } => {
                encoder.uint(layout.epoch).fixed(layout.hash).uint(u64::from(digest));
            }
        }
        if let Some(vote) = self.vote {
            encoder.bytes(vote.0);
        }
        self.options.encode(&mut encoder);
    }

    /// Reads what follows type and id.
    ///
    /// # Errors
    /// A field is missing, cut off or out of range; an operation or one of its options is not known.
    #[inline(always)] // As `Decoder::start`.
    pub fn decode(id: u64, decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let unknown = DecodeError::Unknown { frame_type: FrameType::Request as u8, id };
        let op = decoder.uint()?;
        let deadline_ms = decoder.small()?;
        let sent = decoder.uint()?;
        let quorums = decoder.uint()?;
        let consistency = Consistency::unpack(quorums).ok_or_else(|| unknown.clone())?;
        let namespace = NamespaceId(decoder.small()?);
        let key = decoder.bytes()?;
        let has_options = matches!(op, PUT | DELETE | TOUCH | TRANSACT);
        let op = match op {
            GET => Some(Op::Get),
            PUT => {
                let value = decoder.bytes()?;
                let ttl = Ttl::unpack(decoder.int()?);
                let condition = decode_condition(decoder)?;
                ttl.zip(condition).map(|(ttl, condition)| match condition {
                    MUTATION => Op::of_mutation(value, ttl),
                    _ => Op::Put { value, ttl, condition },
                })
            }
            DELETE => decode_condition(decoder)?.map(|condition| Op::Delete { condition }),
            TOUCH => Ttl::unpack(decoder.int()?).map(|ttl| Op::Touch { ttl }),
            TRANSACT => Some(Op::Transact { step: decoder.bytes()? }),
            INSPECT => Some(Op::Inspect),
            LIST => {
                let (from, most) = (KeyHash(decoder.uint()?), decoder.small()?);
                let value_bytes = decoder.fixed_if_next()?.map_or(0, |bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
                Some(Op::List { from, most, value_bytes })
            }
            VOTE => {
                let layout = LayoutName { epoch: decoder.uint()?, hash: decoder.uint()? };
                Some(Op::Vote { layout, digest: decoder.uint()? == 1 })
            }
            _ => None,
        };
        let op = op.ok_or(unknown)?;
        let vote = if has_options { CarriedVote::decode(decoder)? } else { None };
        let options = if has_options { RequestOptions::decode(decoder)? } else { RequestOptions::default() };
        let options = options.with_read_bits(quorums);
        Ok(Self { id, deadline_ms, sent, consistency, namespace, key, op, vote, options })
    }
}

/// The votes behind a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct QuorumInfo {
    /// Replicas that acknowledged or answered, each node once; fallbacks included.
    pub acks: u8,
    /// The fallbacks among them.
    pub fallbacks: u8,
    /// The epoch of the layout that the request ran under.
    pub epoch: u64,
    /// The sloppy rules were needed, because fewer Ready owners voted than the quorum requires.
    pub sloppy: bool,
    /// The quorum was clamped: the layout has fewer members than the namespace wants copies.
    pub degraded: bool,
    /// A Syncing replica's answer is part of it.
    pub warming: bool,
    /// A newer version may exist: some asked replicas did not answer.
    pub stale: bool,
    /// The write was applied, but a replica already held a newer version.
    pub superseded: bool,
    /// A sloppy read has missed a quorum of owners, and no fallback has confirmed that they are down.
    pub cut_off: bool,
}

impl QuorumInfo {
    #[inline]
    pub(super) fn pack(self) -> u64 {
        let flags = [self.sloppy, self.degraded, self.warming, self.stale, self.superseded, self.cut_off];
        let bits = flags.iter().enumerate().map(|(bit, set)| u64::from(*set) << bit).sum::<u64>();
        u64::from(self.acks) << 16 | u64::from(self.fallbacks) << 8 | bits
    }

    #[inline]
    pub(super) fn unpack(packed: u64, epoch: u64) -> Self {
        let byte = |shift: u32| u8::try_from(packed >> shift & 0xff).expect("masked to a byte");
        let flag = |bit: u32| packed >> bit & 1 == 1;
        Self {
            acks: byte(16),
            fallbacks: byte(8),
            epoch,
            sloppy: flag(0),
            degraded: flag(1),
            warming: flag(2),
            stale: flag(3),
            superseded: flag(4),
            cut_off: flag(5),
        }
    }
}

/// How a request ended. Each variant says whether state changed, where the fault lies, and whether a retry helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Done.
    Ok,
    /// The key has no value. This is not an error.
    NotFound,
    /// The condition of a write was not met; nothing changed. The body has the current version.
    Conflict,
    /// The write may have been applied, but fewer than W responses came in time. Retry only idempotent requests.
    Unknown,
    /// Not started: the node has too much in flight. Retry after the delay.
    Overloaded {
        /// Milliseconds to wait.
        retry_after_ms: u32,
    },
    /// Too few replicas are reachable. For a write, `Reply::maybe_applied` says whether it may have been applied.
    Unavailable {
        /// Votes needed.
        need: u8,
        /// Votes received.
        have: u8,
    },
    /// Not started: the coordinator's layout is older than its peers'. Retry soon.
    StaleEpoch,
    /// This node's clock disagrees with its peers', or may not pass a flush timestamp yet. Retry at another node. The
    /// request did not start, unless `maybe_applied` is set.
    ClockSkew,
    /// Rejected: the key or value is too long. Do not retry.
    TooLarge,
    /// Rejected: memory is full and nothing may be evicted.
    OutOfMemory,
    /// Not started: the node does not own the partition, and may not forward again. Refresh the layout.
    NotOwner,
    /// Rejected: the certificate's role does not permit the request.
    Denied,
    /// Rejected: the key or namespace holds another kind of value.
    WrongKind,
    /// The message or option is not known to that node.
    Unsupported,
    /// Rejected: there is no such namespace. Create it first.
    NoSuchNamespace,
    /// Rejected: the request is invalid, and the body says why. Do not retry.
    Invalid,
    /// Not started: the deadline had passed. Nothing changed. If the deadline was in mesh time, the body has the node's
    /// time.
    Timeout,
    /// Not started: the node has no layout yet, or is stopping. Retry at another node or later.
    NotReady,
}

impl Status {
    #[inline]
    fn pack(self) -> (u64, u64) {
        match self {
            Self::Ok => (0, 0),
            Self::NotFound => (1, 0),
            Self::Conflict => (2, 0),
            Self::Unknown => (3, 0),
            Self::Overloaded { retry_after_ms } => (4, u64::from(retry_after_ms)),
            Self::Unavailable { need, have } => (5, u64::from(need) << 8 | u64::from(have)),
            Self::StaleEpoch => (6, 0),
            Self::ClockSkew => (7, 0),
            Self::TooLarge => (8, 0),
            Self::OutOfMemory => (9, 0),
            Self::NotOwner => (10, 0),
            Self::Denied => (11, 0),
            Self::WrongKind => (12, 0),
            Self::Unsupported => (13, 0),
            Self::NoSuchNamespace => (14, 0),
            Self::Invalid => (15, 0),
            Self::Timeout => (16, 0),
            Self::NotReady => (17, 0),
        }
    }

    #[inline]
    fn unpack(code: u64, detail: u64) -> Self {
        let byte = |shift: u32| u8::try_from(detail >> shift & 0xff).expect("masked to a byte");
        match code {
            0 => Self::Ok,
            1 => Self::NotFound,
            2 => Self::Conflict,
            3 => Self::Unknown,
            4 => Self::Overloaded { retry_after_ms: u32::try_from(detail).unwrap_or(u32::MAX) },
            5 => Self::Unavailable { need: byte(8), have: byte(0) },
            6 => Self::StaleEpoch,
            7 => Self::ClockSkew,
            8 => Self::TooLarge,
            9 => Self::OutOfMemory,
            10 => Self::NotOwner,
            11 => Self::Denied,
            12 => Self::WrongKind,
            14 => Self::NoSuchNamespace,
            15 => Self::Invalid,
            16 => Self::Timeout,
            17 => Self::NotReady,
            // A status that only a newer version knows.
            _ => Self::Unsupported,
        }
    }
}

/// The payload of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyBody<'a> {
    /// No payload.
    Empty,
    /// A value, such as the result of a get.
    Value {
        /// The version of the value.
        version: Version,
        /// When it expires.
        expires_at: Option<Wall>,
        /// The bytes.
        value: &'a [u8],
    },
    /// A version: the one written, or the current one of `Conflict`.
    Written {
        /// The version.
        version: Version,
    },
    /// A human-readable message: the problem and the fix.
    Text(&'a str),
}

/// The reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The request's id.
    pub id: u64,
    /// How it ended.
    pub status: Status,
    /// Whether a failed write may still have been applied.
    pub maybe_applied: bool,
    /// The votes behind it.
    pub worth: QuorumInfo,
    /// The payload.
    pub body: ReplyBody<'a>,
}

impl<'a> Reply<'a> {
    /// A reply with only a status, for a request that was not applied.
    pub fn status(id: u64, status: Status) -> Self {
        Self { id, status, maybe_applied: false, worth: QuorumInfo::default(), body: ReplyBody::Empty }
    }

    /// The bytes of its value or text.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        match self.body {
            ReplyBody::Value { value, .. } => value.len(),
            ReplyBody::Text(text) => text.len(),
            ReplyBody::Empty | ReplyBody::Written { .. } => 0,
        }
    }

    /// As `status`, with a human-readable message.
    pub fn text(id: u64, status: Status, text: &'a str) -> Self {
        Self { body: ReplyBody::Text(text), ..Self::status(id, status) }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_as(out, FrameType::Reply);
    }

    pub(super) fn encode_as(&self, out: &mut BytesMut, frame_type: FrameType) {
        let fields = match self.body {
            ReplyBody::Empty => 5,
            ReplyBody::Value { .. } => 9,
            ReplyBody::Written { .. } => 7,
            ReplyBody::Text(_) => 6,
        };
        let (code, detail) = self.status.pack();
        let mut encoder = Encoder::start(out, frame_type, self.id, fields);
        encoder.uint(code).uint(detail << 1 | u64::from(self.maybe_applied));
        encoder.uint(self.worth.pack()).uint(self.worth.epoch);
        match self.body {
            ReplyBody::Empty => encoder.uint(0),
            ReplyBody::Value { version, expires_at, value } => {
                encoder.uint(1).version(version).time(expires_at).bytes(value)
            }
            ReplyBody::Written { version } => encoder.uint(2).version(version),
            ReplyBody::Text(text) => encoder.uint(3).bytes(text.as_bytes()),
        };
    }

    /// Reads what follows type and id.
    ///
    /// # Errors
    /// A field is missing, cut off or out of range.
    #[inline(always)] // As `Decoder::start`.
    pub fn decode(id: u64, decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let code = decoder.uint()?;
        let detail = decoder.uint()?;
        let packed = decoder.uint()?;
        let worth = QuorumInfo::unpack(packed, decoder.uint()?);
        let body = match decoder.uint()? {
            1 => ReplyBody::Value { version: decoder.version()?, expires_at: decoder.time()?, value: decoder.bytes()? },
            2 => ReplyBody::Written { version: decoder.version()? },
            3 => ReplyBody::Text(
                std::str::from_utf8(decoder.bytes()?).map_err(|_| DecodeError::Malformed("a text is not UTF-8"))?,
            ),
            // A body of a newer version: the status still holds.
            _ => ReplyBody::Empty,
        };
        Ok(Self { id, status: Status::unpack(code, detail >> 1), maybe_applied: detail & 1 == 1, worth, body })
    }
}
