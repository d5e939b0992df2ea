//! The steps of a commit by parts (commit/README.md, "Transactions"), and their replies.
//!
//! Each goes to any owner of its part's first key. The status `Ok` means that the part has its quorum, or that the
//! transaction has committed. `Conflict` has a [`PartRefusal`].

use super::{KeyState, Revision, Writer, flag, revision};
use crate::id::{NamespaceId, PartitionId};
use crate::rng::Rng;
use crate::transaction::effect::Effect;
use crate::value::Hlc;
use crate::value::crdt::Reader;
use crate::value::mutation::put;
use crate::wire::commit::{RequestId, Role};

pub(super) const PREPARE: u8 = 12;
pub(super) const FINISH: u8 = 13;
pub(super) const RESOLVE: u8 = 14;

/// Keys with the same result have the same owners and shards, so one attempt can commit them. `owners` has the member
/// index and the number of shards of each owner of the key's partition.
pub fn part_of(partition: PartitionId, owners: impl Iterator<Item = (u16, u16)>) -> u64 {
    let hash = |(member, shards): (u16, u16)| {
        Rng::new(u64::from(member) << 16 | u64::from(partition.0 % shards.max(1))).next()
    };
    owners.map(hash).fold(0, u64::wrapping_add)
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartStep<'a> {
    /// Has the owners vote on a part. A primary part commits with that.
    Prepare(PartRequest<'a>),
    /// Ends a secondary part. After a commit, `Ok` means that a quorum has stored its effects.
    Finish {
        /// The transaction.
        id: RequestId,
        /// The outcome of its primary part.
        commits: bool,
    },
    /// Returns the outcome of a primary part, and aborts the transaction if it has none.
    Resolve(RequestId),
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
    /// Encoded [`PartKey`]s.
    pub keys: &'a [u8],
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
    /// A key has changed, or has another intent. The state has only the node's time and rules.
    Conflict(KeyState<'a>),
    /// The transaction is aborted, or these owners cannot commit it by parts.
    Declined,
    /// The owners have dropped the record of the transaction.
    Forgotten,
}

fn id(rest: &mut Reader<'_>) -> Option<RequestId> {
    let id;
    (id, rest.0) = RequestId::decode(rest.0)?;
    Some(id)
}

impl<'a> PartStep<'a> {
    /// The transaction.
    pub fn id(&self) -> RequestId {
        let (Self::Prepare(PartRequest { id, .. }) | Self::Finish { id, .. } | Self::Resolve(id)) = *self;
        id
    }

    pub(super) fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        match *self {
            Self::Prepare(PartRequest { id, role, is_whole, flushed, keys }) => {
                out.u8(PREPARE).raw(&id.encode()).u8(is_whole).u64(flushed.0).u8(role != Role::Primary);
                if let Role::Secondary(namespace, key) = role {
                    put(&mut out.u32(namespace.0).0, key);
                }
                out.raw(keys)
            }
            Self::Finish { id, commits } => out.u8(FINISH).raw(&id.encode()).u8(commits),
            Self::Resolve(id) => out.u8(RESOLVE).raw(&id.encode()),
        }
    }

    pub(super) fn decode(tag: u8, rest: &mut Reader<'a>) -> Option<Self> {
        let id = id(rest)?;
        Some(match tag {
            FINISH => Self::Finish { id, commits: flag(rest)? },
            RESOLVE => Self::Resolve(id),
            _ => {
                let (is_whole, flushed) = (flag(rest)?, Hlc(rest.u64()?));
                let role =
                    if flag(rest)? { Role::Secondary(NamespaceId(rest.u32()?), rest.bytes()?) } else { Role::Primary };
                Self::Prepare(PartRequest { id, role, is_whole, flushed, keys: rest.0 })
            }
        })
    }
}

impl<'a> PartRequest<'a> {
    /// Its keys. The list ends after `None`, which stands for a malformed one.
    pub fn keys(&self) -> impl Iterator<Item = Option<PartKey<'a>>> + use<'a> {
        let mut rest = Reader(self.keys);
        std::iter::from_fn(move || {
            let key = (!rest.0.is_empty()).then(|| PartKey::decode(&mut rest))?;
            rest.0 = if key.is_some() { rest.0 } else { &[] };
            Some(key)
        })
    }
}

impl<'a> PartKey<'a> {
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
            Some(Effect::Put { .. } | Effect::Delete | Effect::Delta(_)) => true,
            Some(Effect::Touch { .. }) | None => base.is_some(),
            Some(Effect::Part { .. }) => false,
        };
        is_valid.then_some(Self { key, base, is_confirmed, floor, effect })
    }
}

impl<'a> PartRefusal<'a> {
    /// Encodes it as the value of a reply.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Conflict(state) => state.encode(),
            Self::Declined => Vec::new(),
            Self::Forgotten => vec![0],
        }
    }

    /// Decodes the value of a reply; `None` if it is truncated.
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        match value {
            [] => Some(Self::Declined),
            [_] => Some(Self::Forgotten),
            state => KeyState::decode(state).map(Self::Conflict),
        }
    }
}
