//! The data plane's messages between nodes (wire/README.md). They replicate whole entries, or patches that
//! apply to one exact version.
//!
//! The link's `Hello` identifies the sender and its incarnation, so frames do not repeat them. Every request carries
//! the sender's layout and clock, and every response the responder's clock. A response echoes the `id` of its request.

use super::anti_entropy::{self, Exchange};
use super::client::{Reply, Request};
use super::frame::{DecodeError, Decoder, ENTRY_FIELDS, Encoder, FrameType};
use super::lease::{LeaseMessage, LeaseScope};
use super::region::{BacklogMessage, ImportForm};
use crate::id::{KeyHash, NamespaceId, NodeId, PartitionId, TransactionId};
use crate::region::RegionId;
use crate::ring::LayoutName;
use crate::time::Wall;
use crate::value::{Entry, Hlc, Version};
use bytes::BytesMut;

/// The header of every peer request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The layout the sender decides under.
    pub layout: LayoutName,
    /// The sender's clock.
    pub hlc: Hlc,
    /// Milliseconds until the caller gives up.
    pub deadline_ms: u32,
}

/// A key, with the hash that its coordinator computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRef<'a> {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The hash of namespace and key.
    pub hash: KeyHash,
    /// The key.
    pub key: &'a [u8],
}

/// A replica's response to a replicated entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicated {
    /// Held in memory now (or was already).
    Applied,
    /// The replica holds or remembers a newer version. This is not an acknowledgement.
    Superseded {
        /// That newer version.
        version: Version,
        /// How long a successor must be held, if the held entry outlives the refused one.
        hold_until: Option<Wall>,
        /// Only plain writes of the replica's own clients are newer, and none of them is acknowledged yet.
        is_concurrent: bool,
    },
    /// The replica refused the entry.
    Refused(Refusal),
}

impl Replicated {
    /// `Superseded` by a write that may be acknowledged.
    pub(crate) fn superseded(version: Version, hold_until: Option<Wall>) -> Self {
        Self::Superseded { version, hold_until, is_concurrent: false }
    }
}

/// Why a replica refused a request. Nothing changed there, unless the variant says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its oldest active layout is newer than the request's.
    StaleEpoch,
    /// The sender's clock is too far ahead or behind.
    ClockSkew,
    /// No memory, and nothing to evict.
    OutOfMemory,
    /// It knows no such namespace yet.
    NoSuchNamespace,
    /// It is no owner and no fallback, or has no layout.
    NotOwner,
    /// Its queues are full.
    Overloaded,
    /// It does not know the message.
    Unsupported,
    /// The hint is too old, or its entry has expired. The sender drops it.
    Outlived,
    /// The namespace is durable, and the replica has no disk. It holds the entry in memory, but does not vote.
    NoDisk,
    /// The namespace is durable, and the disk is full, failing or too far behind. The replica may hold the entry in
    /// memory, but does not vote.
    NotStored,
    /// The entry exceeds a quarter of the shard's memory. The replica records it as evicted.
    TooLarge,
    /// The replica is about to decide on the same key itself, so the sender must yield or retry.
    Undecided,
    /// The replica does not hold the base version of a patch, and needs the whole value.
    NoBase,
    /// A transaction holds the key by a lock of another deciding owner.
    Locked,
    /// The replica must first fetch elements of a large collection. It answers a client's write again afterwards.
    Pulling,
    /// An import is at or below a watermark.
    BelowWatermark,
    /// An imported invalidation cannot drop a typed value of a namespace without eviction.
    NotEvictable,
}

impl Refusal {
    pub(super) const ALL: [Self; 17] = [
        Self::StaleEpoch,
        Self::ClockSkew,
        Self::OutOfMemory,
        Self::NoSuchNamespace,
        Self::NotOwner,
        Self::Overloaded,
        Self::Unsupported,
        Self::Outlived,
        Self::NoDisk,
        Self::NotStored,
        Self::TooLarge,
        Self::Undecided,
        Self::NoBase,
        Self::Locked,
        Self::Pulling,
        Self::BelowWatermark,
        Self::NotEvictable,
    ];

    fn code(self) -> u64 {
        match self {
            Self::StaleEpoch => 0,
            Self::ClockSkew => 1,
            Self::OutOfMemory => 2,
            Self::NoSuchNamespace => 3,
            Self::NotOwner => 4,
            Self::Overloaded => 5,
            Self::Unsupported => 6,
            Self::Outlived => 7,
            Self::NoDisk => 8,
            Self::NotStored => 9,
            Self::TooLarge => 10,
            Self::Undecided => 11,
            Self::NoBase => 12,
            Self::Locked => 13,
            Self::Pulling => 14,
            Self::BelowWatermark => 15,
            Self::NotEvictable => 16,
        }
    }

    fn of(code: u64) -> Self {
        Self::ALL.into_iter().find(|refusal| refusal.code() == code).unwrap_or(Self::Unsupported)
    }
}

/// Whether a replica's "absent" and "applied" count (coordinator/README.md, "Votes").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It has everything it acknowledged: it votes.
    Ready,
    /// It may have lost acknowledged writes: it does not vote yet.
    Syncing,
    /// Syncing, with no prospect of finishing soon: it votes in sloppy requests only.
    SloppyOnly,
    /// It is no owner, and answers only from its hints.
    Fallback,
}

impl ReplicaState {
    /// Whether an owner in this state votes.
    #[inline]
    pub(crate) fn votes(self, strict: bool) -> bool {
        match self {
            Self::Ready => true,
            Self::SloppyOnly => !strict,
            Self::Syncing | Self::Fallback => false,
        }
    }

    /// The state that a vote given as `self` counts as, if the replica is now in the state `now`. A vote is never
    /// upgraded.
    pub(crate) fn lowered(self, now: Self) -> Self {
        match (self, now) {
            (Self::Ready, _) | (Self::SloppyOnly, Self::Syncing | Self::Fallback) => now,
            (Self::SloppyOnly | Self::Syncing | Self::Fallback, _) => self,
        }
    }

    fn code(self) -> u64 {
        u64::from(self.byte())
    }

    /// The state as a byte of a packed list.
    pub(super) fn byte(self) -> u8 {
        match self {
            Self::Ready => 0,
            Self::Syncing => 1,
            Self::SloppyOnly => 2,
            Self::Fallback => 3,
        }
    }

    fn of(code: u64) -> Result<Self, DecodeError> {
        match code {
            0 => Ok(Self::Ready),
            1 => Ok(Self::Syncing),
            2 => Ok(Self::SloppyOnly),
            3 => Ok(Self::Fallback),
            _ => Err(DecodeError::Malformed("an unknown replica state")),
        }
    }

    /// Decodes the result of `byte`.
    pub(super) fn of_byte(byte: u8) -> Option<Self> {
        Self::of(u64::from(byte)).ok()
    }
}

/// Why an entry is sent. The kind selects the receiver's rules and the traffic class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationKind {
    /// A client's current write. The receiver's response is a vote.
    Client,
    /// An entry that a read or a comparison found missing at the receiver.
    Repair {
        /// Whether the entry is popular at the sender.
        popular: bool,
    },
    /// A hint that is replayed to its owner. With `fallback_for`, a hint that is handed to another fallback.
    Hint,
    /// Part of a range transfer to a new owner.
    Stream,
    /// As `Client`, but the entry carries a patch instead of its value (`value::patch`).
    Patch,
    /// An entry of a node that layout changes went on without. It may be of any age (`transfer::handback`).
    Handback,
    /// An item from another region. The receiver's response is a vote, also if it is `Superseded`.
    Import {
        /// The region that has sent it.
        region: RegionId,
        /// What it asks.
        form: ImportForm,
        /// See `BatchItem::is_lone`.
        is_lone: bool,
    },
}

/// The code of an import is this number plus its form, with the region above its lowest byte.
const IMPORT_CODES: u64 = 16;
/// The bit for `is_lone` in the code of an import.
const LONE_BIT: u64 = 1 << 7;

impl ReplicationKind {
    /// All kinds except imports.
    pub const ALL: [Self; 7] = [
        Self::Client,
        Self::REPAIR,
        Self::Hint,
        Self::Stream,
        Self::Repair { popular: true },
        Self::Patch,
        Self::Handback,
    ];
    /// A repair of an entry that is not known to be popular.
    pub const REPAIR: Self = Self::Repair { popular: false };

    fn code(self) -> u64 {
        match self {
            Self::Client => 0,
            Self::Repair { popular: false } => 1,
            Self::Hint => 2,
            Self::Stream => 3,
            Self::Repair { popular: true } => 4,
            Self::Patch => 5,
            Self::Handback => 6,
            Self::Import { region, form, is_lone } => {
                (u64::from(region.0) << 8) + u64::from(is_lone) * LONE_BIT + IMPORT_CODES + form as u64
            }
        }
    }

    /// An unknown kind is treated as a repair, which has the strictest rules.
    fn of(code: u64) -> Self {
        let import = || {
            let form = ImportForm::of((code % LONE_BIT).checked_sub(IMPORT_CODES)?)?;
            Some(Self::Import { region: RegionId(u32::try_from(code >> 8).ok()?), form, is_lone: code & LONE_BIT != 0 })
        };
        Self::ALL.into_iter().find(|kind| kind.code() == code).or_else(import).unwrap_or(Self::REPAIR)
    }
}

/// The field that makes a `Found::Digest` a `Found::Cold`.
const COLD: u64 = 1;

/// A replica's answer about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found<'a> {
    /// The whole entry.
    Entry(Entry<'a>),
    /// Only the version. Equal versions mean equal entries.
    Digest {
        /// That version.
        version: Version,
    },
    /// The replica has this version, but could not load its value in time.
    Cold {
        /// That version.
        version: Version,
    },
    /// No entry, and the highest version that the replica may have forgotten (ghost or watermark).
    Absent {
        /// `Version::ZERO`: nothing was forgotten.
        forgotten: Version,
    },
    /// The replica refused the read.
    Refused(Refusal),
}

impl<'a> Found<'a> {
    /// The value of an entry. It is empty for any other answer.
    pub(crate) fn value(&self) -> &'a [u8] {
        if let Self::Entry(entry) = self { entry.value() } else { &[] }
    }

    /// See `Entry::with_value`.
    pub(crate) fn with_value(self, value: Option<&'a [u8]>) -> Self {
        if let Self::Entry(entry) = self { Self::Entry(entry.with_value(value)) } else { self }
    }

    fn fields(&self) -> u32 {
        match self {
            Self::Entry(_) => 1 + ENTRY_FIELDS,
            Self::Digest { .. } | Self::Absent { .. } => 3,
            Self::Cold { .. } => 4,
            Self::Refused(_) => 2,
        }
    }

    #[inline]
    fn encode(&self, encoder: &mut Encoder<'_>) {
        match self {
            Self::Entry(entry) => encoder.uint(0).entry(entry),
            Self::Digest { version } => encoder.uint(1).version(*version),
            Self::Cold { version } => encoder.uint(1).version(*version).fixed(COLD),
            Self::Absent { forgotten } => encoder.uint(2).uint(forgotten.hlc.0).uint(forgotten.actor.0),
            Self::Refused(refusal) => encoder.uint(3).uint(refusal.code()),
        };
    }

    #[inline]
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        Ok(match decoder.uint()? {
            0 => Self::Entry(decoder.entry()?),
            1 => match (decoder.version()?, decoder.fixed_if_next()?) {
                (version, Some(COLD)) => Self::Cold { version },
                (version, _) => Self::Digest { version },
            },
            2 => Self::Absent { forgotten: decoder.version()? },
            3 => Self::Refused(Refusal::of(decoder.uint()?)),
            _ => Self::Refused(Refusal::Unsupported),
        })
    }

    /// The version that is held.
    pub fn version(&self) -> Option<Version> {
        match self {
            Self::Entry(entry) => Some(entry.version),
            Self::Digest { version } | Self::Cold { version } => Some(*version),
            Self::Absent { .. } | Self::Refused(_) => None,
        }
    }
}

/// A message of the data plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMessage<'a> {
    /// Asks a replica to store an entry.
    Replicate {
        /// The request id.
        id: u64,
        /// Layout, clock, deadline.
        header: Header,
        /// The key.
        key: KeyRef<'a>,
        /// The entry.
        entry: Entry<'a>,
        /// The receiver keeps the entry as a hint for this unreachable owner; `None`: the receiver is an owner.
        fallback_for: Option<NodeId>,
        /// Why it is sent.
        kind: ReplicationKind,
    },
    /// The response to `Replicate`.
    Replicated {
        /// The request id.
        id: u64,
        /// The replica's clock.
        hlc: Hlc,
        /// The replica's state.
        state: ReplicaState,
        /// The result.
        outcome: Replicated,
    },
    /// Asks a replica for its entry of a key.
    Read {
        /// The request id.
        id: u64,
        /// Layout, clock, deadline.
        header: Header,
        /// The key.
        key: KeyRef<'a>,
        /// Asks for the whole entry, not only its version.
        full: bool,
        /// The sender is about to decide on a conditional write, and another node may be doing the same.
        decides: bool,
        /// A conditional write depends on the answer, so the read waits longer for a cold value.
        is_for_write: bool,
    },
    /// As `Read`, and locks the replica's copy for a transaction.
    Lock {
        /// The request id.
        id: u64,
        /// Layout, clock, deadline.
        header: Header,
        /// The key.
        key: KeyRef<'a>,
        /// As in `Read`.
        full: bool,
        /// The transaction.
        holder: TransactionId,
        /// The lock ends after this time.
        lease_ms: u32,
    },
    /// Releases a lock. It has no response.
    Unlock {
        /// The hash of the key.
        hash: KeyHash,
        /// The transaction.
        holder: TransactionId,
    },
    /// The response to `Read` and `Lock`.
    ReadReply {
        /// The request id.
        id: u64,
        /// The replica's clock.
        hlc: Hlc,
        /// The replica's state.
        state: ReplicaState,
        /// The answer.
        found: Found<'a>,
    },
    /// Asks a replica for ranges of a large collection (`pull`).
    Pull {
        /// The id of the pull.
        id: u64,
        /// Layout and clock.
        header: Header,
        /// The key.
        key: KeyRef<'a>,
        /// The number of the question. For number 0 the replica takes the snapshot that answers all others.
        round: u32,
        /// The question; empty to release the snapshot, which has no response.
        question: &'a [u8],
    },
    /// The response to `Pull`.
    Pulled {
        /// The id of the pull.
        id: u64,
        /// The replica's clock.
        hlc: Hlc,
        /// The hash of the key.
        hash: KeyHash,
        /// As in the request.
        round: u32,
        /// In round 0 the entry of the snapshot, and later its version.
        found: Found<'a>,
        /// The answer, if the entry is large.
        answer: &'a [u8],
    },
    /// A client's request, for an owner. Only a node that must not coordinate forwards a forwarded request.
    Forward {
        /// The forwarder's request id.
        id: u64,
        /// The hash of its namespace and key.
        hash: KeyHash,
        /// How often it was forwarded, this time included.
        hops: u8,
        /// The request. Its `id` has no meaning here.
        request: Request<'a>,
    },
    /// The reply to `Forward`, with the forwarder's request id.
    ForwardReply(Reply<'a>),
    /// The result of a forwarded edit whose write lacks only the forwarder's vote. It follows the forwarder's copy, and
    /// goes only to a node that has set `RequestOptions::embedded`.
    Decided {
        /// The forwarder's request id.
        id: u64,
        /// The epoch of the only active layout.
        epoch: u64,
        /// The version of the write.
        version: Version,
        /// The encoded result of the edit.
        answer: &'a [u8],
    },
    /// A forwarded write may get a version until a later time, because its sender still waits for it.
    Extend {
        /// The forwarder's request id.
        id: u64,
        /// The new `RequestOptions::deadline`.
        deadline: Wall,
    },
    /// A message about a read lease.
    Lease {
        /// The partitions of the lease.
        scope: LeaseScope,
        /// The message.
        message: LeaseMessage<'a>,
    },
    /// A message about an attempt to commit.
    Commit {
        /// The hash of its key.
        hash: KeyHash,
        /// An encoded `commit::CommitMessage`.
        frame: &'a [u8],
    },
    /// An anti-entropy message.
    Exchange {
        /// The id that the initiator chose for the comparison.
        id: u64,
        /// Layout and clock; no deadline.
        header: Header,
        /// The message.
        exchange: Exchange<'a>,
    },
    /// Range transfer: a new owner asks a former one for the next chunk of a partition, in hash order.
    StreamRequest {
        /// The request id.
        id: u64,
        /// The newest layout: from now on the receiver refuses coordinators of older ones.
        header: Header,
        /// The partition.
        partition: PartitionId,
        /// The chunk starts after this hash; `None` for the first chunk.
        after: Option<u64>,
        /// The sender's Merkle leaves of the partition, summed over all trees, 8 bytes each. The source skips equal
        /// leaves. Empty if the sender holds nothing.
        leaves: &'a [u8],
    },
    /// The response to `StreamRequest`.
    StreamChunk {
        /// The request id.
        id: u64,
        /// The source's clock.
        hlc: Hlc,
        /// The source's state as a replica of the partition.
        state: ReplicaState,
        /// The epoch of the layout in the request.
        epoch: u64,
        /// The partition.
        partition: PartitionId,
        /// As in the request.
        after: Option<u64>,
        /// The last hash of this chunk; `None` for the last chunk.
        last: Option<u64>,
        /// Entries and watermarks: see `wire::transfer`.
        body: &'a [u8],
    },
    /// The source cannot send this chunk now.
    StreamRefused {
        /// The request id.
        id: u64,
        /// The reason.
        refusal: Refusal,
    },
    /// A message about the backlogs for other regions.
    Backlog(BacklogMessage<'a>),
    /// The receiver does not know the message with this id.
    Unsupported {
        /// The request id.
        id: u64,
    },
}

pub(super) fn encode_header(encoder: &mut Encoder<'_>, header: &Header, key: &KeyRef<'_>) {
    encoder.uint(header.layout.epoch).fixed(header.layout.hash).fixed(header.hlc.0).uint(u64::from(header.deadline_ms));
    encoder.uint(u64::from(key.namespace.0)).fixed(key.hash.0).bytes(key.key);
}

pub(super) const HEADER_FIELDS: u32 = 7;
/// The number of integer fields in a header before the key's hash.
pub(super) const HASH_AFTER: u32 = 5;

pub(super) fn decode_header<'a>(decoder: &mut Decoder<'a>) -> Result<(Header, KeyRef<'a>), DecodeError> {
    let layout = LayoutName { epoch: decoder.uint()?, hash: decoder.uint()? };
    let header = Header { layout, hlc: Hlc(decoder.uint()?), deadline_ms: decoder.small()? };
    let key =
        KeyRef { namespace: NamespaceId(decoder.small()?), hash: KeyHash(decoder.uint()?), key: decoder.bytes()? };
    Ok((header, key))
}

pub(super) fn encode_holder(encoder: &mut Encoder<'_>, holder: TransactionId) {
    encoder.uint(holder.born.0).fixed(holder.nonce);
}

pub(super) fn decode_holder(decoder: &mut Decoder<'_>) -> Result<TransactionId, DecodeError> {
    Ok(TransactionId { born: Wall(decoder.uint()?), nonce: decoder.uint()? })
}

/// The request in a forwarded frame.
fn forwarded(frame: &[u8]) -> Result<Request<'_>, DecodeError> {
    let (frame_type, id, mut decoder) = Decoder::start(frame)?;
    if frame_type != FrameType::Request {
        return Err(DecodeError::Malformed("only requests are forwarded"));
    }
    Request::decode(id, &mut decoder)
}

impl<'a> PeerMessage<'a> {
    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Replicate { id, header, key, entry, fallback_for, kind } => {
                let mut encoder = Encoder::start(out, FrameType::Replicate, *id, HEADER_FIELDS + ENTRY_FIELDS + 2);
                encode_header(&mut encoder, header, key);
                encoder.entry(entry).node(*fallback_for).uint(kind.code());
            }
            Self::Replicated { id, hlc, state, outcome } => {
                let fields = match outcome {
                    Replicated::Applied => 3,
                    Replicated::Superseded { .. } => 7,
                    Replicated::Refused(_) => 4,
                };
                let mut encoder = Encoder::start(out, FrameType::Replicated, *id, fields);
                encoder.fixed(hlc.0).uint(state.code());
                match outcome {
                    Replicated::Applied => encoder.uint(0),
                    Replicated::Superseded { version, hold_until, is_concurrent } => {
                        encoder.uint(1).version(*version).time(*hold_until).uint((*is_concurrent).into())
                    }
                    Replicated::Refused(refusal) => encoder.uint(2).uint(refusal.code()),
                };
            }
            Self::Read { id, header, key, full, decides, is_for_write } => {
                let mut encoder = Encoder::start(out, FrameType::Read, *id, HEADER_FIELDS + 1);
                encode_header(&mut encoder, header, key);
                encoder.uint(u64::from(*full) | u64::from(*decides) << 1 | u64::from(*is_for_write) << 2);
            }
            Self::Lock { id, header, key, full, holder, lease_ms } => {
                let mut encoder = Encoder::start(out, FrameType::Lock, *id, HEADER_FIELDS + 4);
                encode_header(&mut encoder, header, key);
                encode_holder(encoder.uint(u64::from(*full)).uint(u64::from(*lease_ms)), *holder);
            }
            Self::Unlock { hash, holder } => {
                encode_holder(Encoder::start(out, FrameType::Unlock, 0, 3).fixed(hash.0), *holder);
            }
            Self::ReadReply { id, hlc, state, found } => {
                let mut encoder = Encoder::start(out, FrameType::ReadReply, *id, 2 + found.fields());
                found.encode(encoder.fixed(hlc.0).uint(state.code()));
            }
            Self::Pull { id, header, key, round, question } => {
                let mut encoder = Encoder::start(out, FrameType::Pull, *id, HEADER_FIELDS + 2);
                encode_header(&mut encoder, header, key);
                encoder.uint(u64::from(*round)).bytes(question);
            }
            Self::Pulled { id, hlc, hash, round, found, answer } => {
                let mut encoder = Encoder::start(out, FrameType::Pulled, *id, 4 + found.fields());
                found.encode(encoder.fixed(hlc.0).fixed(hash.0).uint(u64::from(*round)).bytes(answer));
            }
            Self::Forward { id, hash, hops, request } => {
                let mut nested = BytesMut::with_capacity(request.key.len() + 64);
                request.encode(&mut nested);
                Encoder::start(out, FrameType::Forward, *id, 3).fixed(hash.0).bytes(&nested).uint(u64::from(*hops));
            }
            Self::StreamRequest { id, header, partition, after, leaves } => {
                let mut encoder = Encoder::start(out, FrameType::StreamRequest, *id, 7);
                encoder.uint(header.layout.epoch).fixed(header.layout.hash).fixed(header.hlc.0);
                encoder.uint(u64::from(header.deadline_ms)).uint(u64::from(partition.0));
                encoder.time(after.map(Wall)).bytes(leaves);
            }
            Self::StreamChunk { id, hlc, state, epoch, partition, after, last, body } => {
                let mut encoder = Encoder::start(out, FrameType::StreamChunk, *id, 8);
                encoder.uint(0).fixed(hlc.0).uint(state.code()).uint(*epoch).uint(u64::from(partition.0));
                encoder.time(after.map(Wall)).time(last.map(Wall)).bytes(body);
            }
            Self::StreamRefused { id, refusal } => {
                Encoder::start(out, FrameType::StreamChunk, *id, 2).uint(1).uint(refusal.code());
            }
            Self::ForwardReply(reply) => reply.encode_as(out, FrameType::ForwardReply),
            Self::Decided { id, epoch, version, answer } => {
                Encoder::start(out, FrameType::Decided, *id, 4).uint(*epoch).version(*version).bytes(answer);
            }
            Self::Extend { id, deadline } => {
                Encoder::start(out, FrameType::Extend, *id, 1).uint(deadline.0);
            }
            Self::Exchange { id, header, exchange } => anti_entropy::encode(out, *id, header, exchange),
            Self::Lease { scope, message } => message.encode(*scope, out),
            Self::Commit { hash, frame } => _ = Encoder::start(out, FrameType::Commit, 0, 2).fixed(hash.0).bytes(frame),
            Self::Backlog(message) => message.encode(out),
            Self::Unsupported { id } => super::frame::encode_unsupported(out, *id),
        }
    }

    /// Reads a frame of the data plane; `Ok(None)` for a batch, and for a frame of clients, regions or control.
    ///
    /// # Errors
    /// A field is missing, cut off or out of range; a type that is not known.
    pub fn decode(frame_type: FrameType, id: u64, decoder: &mut Decoder<'a>) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match frame_type {
            FrameType::Replicate => {
                let (header, key) = decode_header(decoder)?;
                let entry = decoder.entry()?;
                let fallback_for = decoder.node()?;
                let kind = ReplicationKind::of(decoder.uint()?);
                Self::Replicate { id, header, key, entry, fallback_for, kind }
            }
            FrameType::Replicated => {
                let hlc = Hlc(decoder.uint()?);
                let state = ReplicaState::of(decoder.uint()?)?;
                let outcome = match decoder.uint()? {
                    0 => Replicated::Applied,
                    1 => Replicated::Superseded {
                        version: decoder.version()?,
                        hold_until: decoder.time()?,
                        is_concurrent: decoder.has_more() && decoder.uint()? == 1,
                    },
                    2 => Replicated::Refused(Refusal::of(decoder.uint()?)),
                    _ => Replicated::Refused(Refusal::Unsupported),
                };
                Self::Replicated { id, hlc, state, outcome }
            }
            FrameType::Read => {
                let (header, key) = decode_header(decoder)?;
                let wanted = decoder.uint()?;
                let [full, decides, is_for_write] = [1, 2, 4].map(|bit| wanted & bit != 0);
                Self::Read { id, header, key, full, decides, is_for_write }
            }
            FrameType::Lock => {
                let (header, key) = decode_header(decoder)?;
                let (wanted, lease_ms, holder) = (decoder.uint()?, decoder.small()?, decode_holder(decoder)?);
                Self::Lock { id, header, key, full: wanted & 1 != 0, holder, lease_ms }
            }
            FrameType::Unlock => Self::Unlock { hash: KeyHash(decoder.uint()?), holder: decode_holder(decoder)? },
            FrameType::ReadReply => {
                let hlc = Hlc(decoder.uint()?);
                let state = ReplicaState::of(decoder.uint()?)?;
                Self::ReadReply { id, hlc, state, found: Found::decode(decoder)? }
            }
            FrameType::Pull => {
                let (header, key) = decode_header(decoder)?;
                Self::Pull { id, header, key, round: decoder.small()?, question: decoder.bytes()? }
            }
            FrameType::Pulled => {
                let (hlc, hash) = (Hlc(decoder.uint()?), KeyHash(decoder.uint()?));
                Self::Pulled {
                    id,
                    hlc,
                    hash,
                    round: decoder.small()?,
                    answer: decoder.bytes()?,
                    found: Found::decode(decoder)?,
                }
            }
            FrameType::Forward => {
                let hash = KeyHash(decoder.uint()?);
                let request = forwarded(decoder.bytes()?).map_err(|error| error.about(id))?;
                let hops = decoder.small()?;
                Self::Forward { id, hash, hops, request }
            }
            FrameType::ForwardReply => Self::ForwardReply(Reply::decode(id, decoder)?),
            FrameType::Decided => {
                Self::Decided { id, epoch: decoder.uint()?, version: decoder.version()?, answer: decoder.bytes()? }
            }
            FrameType::Extend => Self::Extend { id, deadline: Wall(decoder.uint()?) },
            FrameType::Lease => LeaseMessage::decode(decoder).map(|(scope, message)| Self::Lease { scope, message })?,
            FrameType::Commit => Self::Commit { hash: KeyHash(decoder.uint()?), frame: decoder.bytes()? },
            FrameType::Exchange => {
                let (header, exchange) = anti_entropy::decode(id, decoder)?;
                Self::Exchange { id, header, exchange }
            }
            FrameType::StreamRequest => {
                let layout = LayoutName { epoch: decoder.uint()?, hash: decoder.uint()? };
                let header = Header { layout, hlc: Hlc(decoder.uint()?), deadline_ms: decoder.small()? };
                let partition = PartitionId(decoder.small()?);
                let after = decoder.time()?.map(|hash| hash.0);
                Self::StreamRequest { id, header, partition, after, leaves: decoder.bytes()? }
            }
            FrameType::StreamChunk => match decoder.uint()? {
                0 => Self::StreamChunk {
                    id,
                    hlc: Hlc(decoder.uint()?),
                    state: ReplicaState::of(decoder.uint()?)?,
                    epoch: decoder.uint()?,
                    partition: PartitionId(decoder.small()?),
                    after: decoder.time()?.map(|hash| hash.0),
                    last: decoder.time()?.map(|hash| hash.0),
                    body: decoder.bytes()?,
                },
                _ => Self::StreamRefused { id, refusal: Refusal::of(decoder.uint()?) },
            },
            FrameType::Backlog => Self::Backlog(BacklogMessage::decode(id, decoder)?),
            FrameType::Unsupported => Self::Unsupported { id },
            FrameType::Request
            | FrameType::Reply
            | FrameType::Publish
            | FrameType::Control
            | FrameType::Region
            | FrameType::Batch => {
                return Ok(None);
            }
        }))
    }
}

/// The frame of a message, to nest it.
pub(crate) fn framed(message: &PeerMessage<'_>) -> BytesMut {
    let mut frame = BytesMut::new();
    message.encode(&mut frame);
    frame
}
