//! The steps of a commit by parts (commit/README.md, "Transactions"), and their replies.
//!
//! Each goes to any owner of its part's first key. The status `Ok` means that the part has its quorum, or that the
//! transaction has committed. `Conflict` has a [`PartRefusal`].

use super::{KeyState, Revision, ScriptTimes, Writer, flag, holder, revision};
use crate::id::{NamespaceId, PartitionId, TransactionId};
use crate::rng::Rng;
use crate::transaction::effect::Effect;
use crate::value::Hlc;
use crate::value::crdt::Reader;
use crate::value::mutation::put;
use crate::wire::commit::{PrimaryPart, RequestId, Role};

pub(super) const PREPARE: u8 = 12;
pub(super) const FINISH: u8 = 13;
pub(super) const RESOLVE: u8 = 14;
pub(super) const STAGE: u8 = 16;

/// Keys with the same result have the same owners and shards, so one attempt can commit them. `owners` has the member
/// index and the number of shards of each owner of the key's partition. Without owners, each partition is a part.
pub fn part_of(partition: PartitionId, owners: impl Iterator<Item = (u16, u16)>) -> u64 {
    let hash = |(member, shards): (u16, u16)| {
        Rng::new(u64::from(member) << 16 | u64::from(partition.0 % shards.max(1))).next()
    };
    owners.map(hash).reduce(u64::wrapping_add).unwrap_or(partition.0.into())
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartStep<'a> {
    /// Has the owners vote on a part. A primary part commits with that.
    Prepare(PartRequest<'a>),
    /// Has the owners apply a chunk of a long delta, but not its last one. The part has one key, and gets no intent.
    Stage(PartRequest<'a>),
    /// Ends a secondary part. After a commit, `Ok` means that a quorum has stored its effects.
    Finish {
        /// The transaction.
        id: RequestId,
        /// The outcome of its primary part.
        commits: bool,
    },
    /// Returns the record of a primary part or of a fence, and writes `Aborted` if there is none.
    Resolve {
        /// The transaction, or the fence.
        id: RequestId,
        /// As in the request of that part.
        lowered: u8,
    },
}

/// See `PartStep::Prepare`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartRequest<'a> {
    /// This attempt of the transaction.
    pub id: RequestId,
    /// Primary or secondary.
    pub role: Role<&'a [u8]>,
    /// The transaction has no other part, so it may wait for any lock without a deadlock.
    pub is_whole: bool,
    /// The flush timestamp under which all parts must get their versions. Otherwise a flush could cover only some.
    pub flushed: Hlc,
    /// The transaction and the lease of its locks, if it holds any.
    pub holder: Option<(TransactionId, u32)>,
    /// See `Grant::lowered`.
    pub lowered: u8,
    /// A later time of an earlier writer is a conflict.
    pub times: Option<ScriptTimes>,
    /// Encoded [`Fence`]s.
    pub fences: &'a [u8],
    /// Encoded [`PartKey`]s.
    pub keys: &'a [u8],
}

/// The record of a request that another node has forwarded to the transaction's sender. It commits with the
/// transaction. That node can so learn the reply, or keep the request from ever committing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence<'a> {
    /// The owners of this key keep the record.
    pub key: &'a [u8],
    /// The request.
    pub id: RequestId,
    /// An encoded [`PartRecord`].
    pub record: &'a [u8],
}

/// What the owners remember of a transaction, or of a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartRecord<'a> {
    /// It has committed. A fence has the keys that may not be on disk yet, and the reply of its request if that
    /// is short.
    Committed(&'a [u8]),
    /// It will never commit.
    Aborted,
}

/// One key of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartKey<'a> {
    /// Its name.
    pub key: &'a [u8],
    /// The state that the transaction has read; `None` if it overwrites the key unseen.
    pub base: Option<Revision>,
    /// A quorum has reported that state.
    pub is_confirmed: bool,
    /// The version of the effect must be above this reading.
    pub floor: Hlc,
    /// `None` if the transaction only reads the key.
    pub effect: Option<Effect<'a>>,
}

/// Why a step has not got `Ok`. It has left no intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartRefusal<'a> {
    /// A key has changed, or has another intent. The state has only the node's times and rules.
    Conflict(KeyState<'a>),
    /// The transaction is aborted, or these owners cannot commit this part now.
    Declined,
    /// The owners have dropped the record of the transaction.
    Forgotten,
    /// The fence with this id has a record already.
    Fenced(RequestId),
}

fn id(rest: &mut Reader<'_>) -> Option<RequestId> {
    let id;
    (id, rest.0) = RequestId::decode(rest.0)?;
    Some(id)
}

impl<'a> PartStep<'a> {
    /// The transaction.
    pub fn id(&self) -> RequestId {
        match *self {
            Self::Prepare(request) | Self::Stage(request) => request.id,
            Self::Finish { id, .. } | Self::Resolve { id, .. } => id,
        }
    }

    /// Whether it is about a secondary part.
    pub fn is_secondary(&self) -> bool {
        matches!(self, Self::Prepare(PartRequest { role: Role::Secondary(_), .. }) | Self::Finish { .. })
    }

    pub(super) fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        match *self {
            Self::Prepare(ref request) => request.encode(out.u8(PREPARE)),
            Self::Stage(ref request) => request.encode(out.u8(STAGE)),
            Self::Finish { id, commits } => out.u8(FINISH).raw(&id.encode()).u8(commits),
            Self::Resolve { id, lowered } => out.u8(RESOLVE).raw(&id.encode()).u8(lowered),
        }
    }

    pub(super) fn decode(tag: u8, rest: &mut Reader<'a>) -> Option<Self> {
        Some(match tag {
            FINISH => Self::Finish { id: id(rest)?, commits: flag(rest)? },
            RESOLVE => Self::Resolve { id: id(rest)?, lowered: rest.u8()? },
            STAGE => Self::Stage(PartRequest::decode(rest)?),
            _ => Self::Prepare(PartRequest::decode(rest)?),
        })
    }
}

impl<'a> PartRequest<'a> {
    fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        let Self { id, role, is_whole, flushed, holder, lowered, times, fences, keys } = *self;
        out.raw(&id.encode()).u8(is_whole).u64(flushed.0).u8(lowered).u8(role != Role::Primary);
        if let Role::Secondary(PrimaryPart { namespace, key, lowered, delay_ms }) = role {
            put(&mut out.u32(namespace.0).u8(lowered).u32(delay_ms).0, key);
        }
        out.u8(holder.is_some());
        if let Some((holder, lease_ms)) = holder {
            out.holder(holder).u32(lease_ms);
        }
        put(&mut out.u8(times.is_some()).times(times).0, fences);
        out.raw(keys)
    }

    fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        let (id, is_whole, flushed, lowered) = (id(rest)?, flag(rest)?, Hlc(rest.u64()?), rest.u8()?);
        let role = if flag(rest)? {
            let (namespace, lowered, delay_ms) = (NamespaceId(rest.u32()?), rest.u8()?, rest.u32()?);
            Role::Secondary(PrimaryPart { namespace, key: rest.bytes()?, lowered, delay_ms })
        } else {
            Role::Primary
        };
        let holder = if flag(rest)? { Some((holder(rest)?, rest.u32()?)) } else { None };
        let times = if flag(rest)? { Some(ScriptTimes { first: rest.u64()?, last: rest.u64()? }) } else { None };
        Some(Self { id, role, is_whole, flushed, holder, lowered, times, fences: rest.bytes()?, keys: rest.0 })
    }

    /// Its fences, up to the first that is cut off.
    pub fn fences(&self) -> impl Iterator<Item = Fence<'a>> + use<'a> {
        let mut rest = Reader(self.fences);
        std::iter::from_fn(move || Some(Fence { key: rest.bytes()?, id: id(&mut rest)?, record: rest.bytes()? }))
    }

    /// Its keys. The list ends after `None`, which stands for a malformed one.
    pub fn keys(&self) -> impl Iterator<Item = Option<PartKey<'a>>> + use<'a> {
        PartKey::all(self.keys)
    }
}

impl<'a> PartKey<'a> {
    /// See `PartRequest::keys`.
    pub(in crate::transaction) fn all(keys: &'a [u8]) -> impl Iterator<Item = Option<Self>> {
        let mut rest = Reader(keys);
        std::iter::from_fn(move || {
            let key = (!rest.0.is_empty()).then(|| Self::decode(&mut rest))?;
            rest.0 = if key.is_some() { rest.0 } else { &[] };
            Some(key)
        })
    }

    /// Whether its effect deletes the key; `None` without an effect.
    pub fn deletes(&self) -> Option<bool> {
        self.effect.map(|effect| effect == Effect::Delete)
    }

    /// Appends it to the keys of a part.
    pub fn encode(&self, keys: &mut Vec<u8>) {
        put(keys, self.key);
        let mut out = Writer(std::mem::take(keys));
        let start = out.revision(self.base).u8(self.is_confirmed).u64(self.floor.0).u32(0).0.len();
        if let Some(effect) = &self.effect {
            let length = crate::transaction::small(effect.encode(&mut out).0.len() - start);
            out.0[start - size_of::<u32>()..start].copy_from_slice(&length.to_be_bytes());
        }
        *keys = out.0;
    }

    #[inline]
    fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        let (key, base, is_confirmed, floor) = (rest.bytes()?, revision(rest)?, flag(rest)?, Hlc(rest.u64()?));
        let effect = match rest.bytes()? {
            [] => None,
            effect => Some(Effect::decode(&mut Reader(effect))?),
        };
        let is_valid = match effect {
            Some(Effect::Put { .. } | Effect::Delete | Effect::Delta(_) | Effect::Chunk { .. }) => true,
            Some(Effect::Touch { .. }) | None => base.is_some(),
        };
        is_valid.then_some(Self { key, base, is_confirmed, floor, effect })
    }
}

impl Fence<'_> {
    /// Appends it to the fences of a part.
    pub fn encode(&self, fences: &mut Vec<u8>) {
        put(fences, self.key);
        fences.extend_from_slice(&self.id.encode());
        put(fences, self.record);
    }
}

impl<'a> PartRecord<'a> {
    /// Encodes it as the reply of a `ReplyRecord`.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Aborted => vec![0],
            Self::Committed(reply) => [&[1], *reply].concat(),
        }
    }

    /// `None`: the record was dropped.
    pub fn decode(reply: &'a [u8]) -> Option<Self> {
        Some(match reply.split_first()? {
            (0, _) => Self::Aborted,
            (_, reply) => Self::Committed(reply),
        })
    }
}

impl<'a> PartRefusal<'a> {
    /// Encodes it as the value of a reply.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Declined => vec![0],
            Self::Forgotten => vec![1],
            Self::Fenced(id) => [&[2], &id.encode()[..]].concat(),
            Self::Conflict(state) => [vec![3], state.encode()].concat(),
        }
    }

    /// Decodes the value of a reply; `None` if it is truncated.
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        Some(match value.split_first()? {
            (0, _) => Self::Declined,
            (1, _) => Self::Forgotten,
            (2, rest) => Self::Fenced(RequestId::decode(rest)?.0),
            (_, rest) => Self::Conflict(KeyState::decode(rest)?),
        })
    }
}
