//! The requests of a transaction, which travel as `Op::Transact`, and the body of their replies.
//!
//! Only nodes and administrators may send them, because a step carries versions, and a part names any namespace.
//! Integers are big-endian.

mod part;

pub use part::{Fence, PartKey, PartRecord, PartRefusal, PartRequest, PartStep, part_of};

use super::effect::Effect;
use super::remote::Try;
use crate::id::TransactionId;
use crate::time::Wall;
use crate::value::crdt::Reader;
use crate::value::{Hlc, Version};
use part::{FINISH, PREPARE, RESOLVE, STAGE};

// 5 to 9 are the locks and logs of 0.1.4, which must stay unknown.
const PEEK: u8 = 1;
const READ: u8 = 2;
const APPLY: u8 = 3;
const OVERWRITE: u8 = 4;
const TRY: u8 = 10;
const TIMED_APPLY: u8 = 11;
const PERSIST: u8 = 15;
const LOCK: u8 = 17;
const UNLOCK: u8 = 18;

/// The state of a key that a transaction depends on. Expiry changes it too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// The version of the entry, also of a tombstone or an expired value; `ZERO` without an entry.
    pub version: Version,
    /// Whether the key has a value.
    pub is_live: bool,
}

/// What the read of a lock has found out about the key's owners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The votes that the key's part may commit with, because too few owners are ready; otherwise 0.
    pub lowered: u8,
    /// The owners hold different versions.
    pub is_divergent: bool,
}

/// The answers that the scripts of an attempt got to `TIME`, in microseconds. An owner of a key reports a later
/// answer to an earlier writer of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptTimes {
    /// The first answer.
    pub first: u64,
    /// The last answer.
    pub last: u64,
}

/// A request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The transaction.
    pub id: TransactionId,
    /// The lock ends after this time. Asking again renews it.
    pub lease_ms: u32,
    /// The state that the transaction has read. The grant carries the value only if it differs. `None`: the transaction
    /// overwrites the key without reading it.
    pub known: Option<Revision>,
}

/// One request of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Reads the copy of any owner, to open a draft. It never waits, and its result may be stale.
    Peek {
        /// Without the value, any node answers with the rules of the namespace.
        wants_value: bool,
    },
    /// Runs a draft's mutation on an owner's snapshot of a large collection. It changes no entry.
    Try(Try<'a>),
    /// Reads a quorum at the deciding owner, once the key has no intent.
    Read {
        /// The reply carries the value only if the key has another state.
        known: Revision,
        /// See [`ScriptTimes`].
        times: Option<ScriptTimes>,
    },
    /// As `Read`, and then writes the entry to W owners. In a durable namespace, `Ok` means that their disks have it.
    Persist,
    /// Writes the effect of a transaction on one key. The status is `Conflict` if the key has changed.
    Apply {
        /// The state that the effect depends on.
        base: Option<Revision>,
        /// The version must be above this reading.
        floor: Hlc,
        /// A later time of an earlier writer is a conflict too.
        times: Option<ScriptTimes>,
        /// The effect.
        effect: Effect<'a>,
    },
    /// Reads and locks the key at all its owners. The status is `Conflict`, without a body, if an older transaction
    /// holds it.
    Lock(LockRequest),
    /// Releases a lock.
    Unlock(TransactionId),
    /// A step of a commit by parts.
    Part(PartStep<'a>),
}

/// Whether an encoded step may change an entry.
#[inline]
pub fn writes(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(APPLY | TIMED_APPLY | OVERWRITE | PREPARE | PERSIST)))
}

/// Whether an encoded step goes to the key's deciding owner.
pub fn is_decided(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(READ | PERSIST | APPLY | TIMED_APPLY | TRY)))
}

/// Whether an encoded step goes to any owner, which asks the others.
pub fn asks_owners(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(LOCK | STAGE)))
}

/// Whether an encoded step may be sent again although an earlier attempt may have run.
pub fn is_repeatable(step: &[u8]) -> bool {
    !matches!(step.first(), Some(&(APPLY | TIMED_APPLY | PREPARE)))
}

/// Whether the deciding owner counts a vote that an encoded step carries.
pub fn takes_vote(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(READ | APPLY | TIMED_APPLY)))
}

/// Whether a delta may build on the value that an encoded step reads.
pub(crate) fn may_mutate(step: &[u8]) -> bool {
    matches!(Step::decode(step), Some(Step::Apply { effect: Effect::Delta(_), .. }))
}

/// Whether an encoded step writes on the condition that the key is unchanged.
pub(crate) fn has_condition(step: &[u8]) -> bool {
    !is_repeatable(step) && matches!(Step::decode(step), Some(Step::Apply { base: Some(_), .. }))
}

/// Whether an encoded step deletes its key.
pub fn deletes(step: &[u8]) -> bool {
    matches!(Step::decode(step), Some(Step::Apply { effect: Effect::Delete, .. }))
}

/// Appends the fields of a step or a reply.
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn u8(&mut self, byte: impl Into<u8>) -> &mut Self {
        self.0.push(byte.into());
        self
    }

    pub(super) fn u32(&mut self, number: u32) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    pub(super) fn u64(&mut self, number: u64) -> &mut Self {
        self.raw(&number.to_be_bytes())
    }

    /// A number, or all ones for none.
    pub(super) fn optional(&mut self, number: Option<u64>) -> &mut Self {
        self.u64(number.unwrap_or(u64::MAX))
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn version(&mut self, version: Version) -> &mut Self {
        self.u64(version.hlc.0).u64(version.actor.0)
    }

    fn holder(&mut self, id: TransactionId) -> &mut Self {
        self.u64(id.born.0).u64(id.nonce)
    }

    fn revision(&mut self, revision: Option<Revision>) -> &mut Self {
        match revision {
            Some(revision) => self.u8(1 + u8::from(revision.is_live)).version(revision.version),
            None => self.u8(0),
        }
    }

    fn times(&mut self, times: Option<ScriptTimes>) -> &mut Self {
        match times {
            Some(times) => self.u64(times.first).u64(times.last),
            None => self,
        }
    }
}

/// Reads the result of `Writer::optional`. The outer `None`: the bytes are cut off.
pub(super) fn optional(rest: &mut Reader<'_>) -> Option<Option<u64>> {
    Some(Some(rest.u64()?).filter(|number| *number != u64::MAX))
}

fn flag(rest: &mut Reader<'_>) -> Option<bool> {
    Some(rest.u8()? == 1)
}

fn holder(rest: &mut Reader<'_>) -> Option<TransactionId> {
    Some(TransactionId { born: Wall(rest.u64()?), nonce: rest.u64()? })
}

fn revision(rest: &mut Reader<'_>) -> Option<Option<Revision>> {
    let tag = rest.u8()?;
    Some(if tag == 0 { None } else { Some(Revision { version: rest.version()?, is_live: tag == 2 }) })
}

/// Reads the times at the end of a step, if it has any. The outer `None`: the bytes are cut off.
fn times(rest: &mut Reader<'_>) -> Option<Option<ScriptTimes>> {
    Some(if rest.0.is_empty() { None } else { Some(ScriptTimes { first: rest.u64()?, last: rest.u64()? }) })
}

impl<'a> Step<'a> {
    /// Whether it writes a string or a tombstone that depends on nothing.
    pub fn is_plain_write(&self) -> bool {
        matches!(self, Self::Apply { base: None, times: None, effect: Effect::Put { .. } | Effect::Delete, .. })
    }

    /// Encodes the step.
    pub fn encode(&self) -> Vec<u8> {
        let payload = match self {
            Self::Apply { effect, .. } => effect.bytes(),
            Self::Try(attempt) => attempt.mutation.len(),
            Self::Part(PartStep::Prepare(request) | PartStep::Stage(request)) => request.keys.len(),
            _ => 0,
        };
        let mut out = Writer(Vec::with_capacity(128 + payload));
        match *self {
            Self::Peek { wants_value } => out.u8(PEEK).u8(wants_value),
            Self::Read { known, times } => out.u8(READ).revision(Some(known)).times(times),
            Self::Persist => out.u8(PERSIST),
            Self::Apply { base, floor, times, effect } => {
                let tag = if base.is_none() && !matches!(effect, Effect::Delta(_)) { OVERWRITE } else { APPLY };
                let tag = if times.is_some() { TIMED_APPLY } else { tag };
                effect.encode(out.u8(tag).revision(base).u64(floor.0).times(times))
            }
            Self::Lock(LockRequest { id, lease_ms, known }) => out.u8(LOCK).holder(id).u32(lease_ms).revision(known),
            Self::Unlock(id) => out.u8(UNLOCK).holder(id),
            Self::Try(ref attempt) => attempt.encode(out.u8(TRY)),
            Self::Part(ref step) => step.encode(&mut out),
        };
        out.0
    }

    /// Decodes a step; `None` if it is truncated, or only a newer version knows it.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let rest = &mut Reader(bytes);
        Some(match rest.u8()? {
            PEEK => Self::Peek { wants_value: flag(rest)? },
            READ => Self::Read { known: revision(rest)??, times: times(rest)? },
            PERSIST => Self::Persist,
            tag @ (APPLY | TIMED_APPLY | OVERWRITE) => {
                let (base, floor) = (revision(rest)?, Hlc(rest.u64()?));
                let times = if tag == TIMED_APPLY { Some(times(rest)??) } else { None };
                let effect = Effect::decode(rest)?;
                let is_valid = match effect {
                    Effect::Put { .. } | Effect::Delete => tag == TIMED_APPLY || base.is_none() == (tag == OVERWRITE),
                    Effect::Touch { .. } => tag != OVERWRITE && base.is_some(),
                    Effect::Delta(_) => tag != OVERWRITE,
                    Effect::Chunk { .. } => false,
                };
                is_valid.then_some(Self::Apply { base, floor, times, effect })?
            }
            LOCK => Self::Lock(LockRequest { id: holder(rest)?, lease_ms: rest.u32()?, known: revision(rest)? }),
            UNLOCK => Self::Unlock(holder(rest)?),
            TRY => Self::Try(Try::decode(rest)?),
            tag @ (PREPARE | STAGE | FINISH | RESOLVE) => Self::Part(PartStep::decode(tag, rest)?),
            _ => return None,
        })
    }
}

/// The settings of a namespace that a draft and a commit need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The longest value, in bytes.
    pub value_max: u32,
    /// The TTL of a write without one, in milliseconds.
    pub ttl_default: Option<u64>,
    /// The longest TTL, in milliseconds.
    pub ttl_max: Option<u64>,
    /// The write quorum W.
    pub write_quorum: u8,
    /// Whether writes wait for the disk.
    pub is_durable: bool,
    /// The flush timestamp that the node knows.
    pub flushed: Hlc,
    /// The size above which a collection moves into a B-tree.
    pub large_from: u32,
    /// Derived writes follow `value::merge_rules`.
    pub has_merge_rules: bool,
    /// The merge rules are those for sessions.
    pub has_sessions: bool,
    /// The owners of a key; 0 while a member does not know the commit.
    pub part_copies: u8,
    /// Two layouts are active, so only the keys of one partition can form a part.
    pub is_layout_changing: bool,
}

/// The body of the reply to `Peek`, `Read`, `Lock`, and an `Apply` that met a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState<'a> {
    /// The node's mesh time.
    pub now: Wall,
    /// The settings of the key's namespace.
    pub rules: Rules,
    /// The state of the key; `None` if the step asked only for the rules.
    pub revision: Option<Revision>,
    /// The answer to a `Lock`.
    pub grant: Option<Grant>,
    /// When the value expires.
    pub expires_at: Option<Wall>,
    /// The stored value, if it is live and the sender lacks it.
    pub value: Option<&'a [u8]>,
    /// The key has no live value, but an owner may have evicted one. Another owner or region may still hold that.
    pub may_be_evicted: bool,
    /// The answer to `TIME` of the key's last writer, if it is not before the step's `ScriptTimes`.
    pub script_time: Option<u64>,
}

/// The byte before the value of a `KeyState`, if it has a value, or if it `may_be_evicted`.
const HAS_VALUE: u8 = 1;
const MAY_BE_EVICTED: u8 = 2;
/// `KeyState::script_time` and one of the other bytes follow. Only a step with times gets it.
const HAS_SCRIPT_TIME: u8 = 3;

impl<'a> KeyState<'a> {
    /// Encodes the state.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(Vec::with_capacity(160 + self.value.map_or(0, <[u8]>::len)));
        let Rules {
            value_max,
            ttl_default,
            ttl_max,
            write_quorum,
            is_durable,
            flushed,
            large_from,
            has_merge_rules,
            has_sessions,
            part_copies,
            is_layout_changing,
        } = self.rules;
        let flags = u8::from(is_durable) | u8::from(has_merge_rules) << 1 | u8::from(has_sessions) << 2;
        out.u64(self.now.0).u32(value_max).optional(ttl_default).optional(ttl_max);
        out.u8(write_quorum)
            .u8(flags | u8::from(is_layout_changing) << 3 | part_copies << 4)
            .u64(flushed.0)
            .optional(Some(large_from.into()))
            .revision(self.revision)
            .u8(self.grant.is_some());
        if let Some(Grant { lowered, is_divergent }) = self.grant {
            out.u8(lowered).u8(is_divergent);
        }
        let presence = if self.value.is_some() { HAS_VALUE } else { MAY_BE_EVICTED * u8::from(self.may_be_evicted) };
        out.optional(self.expires_at.map(|at| at.0));
        if let Some(time) = self.script_time {
            out.u8(HAS_SCRIPT_TIME).u64(time);
        }
        out.u8(presence).raw(self.value.unwrap_or_default());
        out.0
    }

    /// Decodes a state; `None` if it is truncated.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let rest = &mut Reader(bytes);
        let state = Self {
            now: Wall(rest.u64()?),
            rules: Rules {
                value_max: rest.u32()?,
                ttl_default: optional(rest)?,
                ttl_max: optional(rest)?,
                write_quorum: rest.u8()?,
                has_merge_rules: rest.0.first()? & 2 != 0,
                has_sessions: rest.0.first()? & 4 != 0,
                is_layout_changing: rest.0.first()? & 8 != 0,
                part_copies: rest.0.first()? >> 4,
                is_durable: rest.u8()? & 1 != 0,
                flushed: Hlc(rest.u64()?),
                large_from: optional(rest)?.and_then(|bytes| bytes.try_into().ok()).unwrap_or(u32::MAX),
            },
            revision: revision(rest)?,
            grant: if flag(rest)? { Some(Grant { lowered: rest.u8()?, is_divergent: flag(rest)? }) } else { None },
            expires_at: optional(rest)?.map(Wall),
            value: None,
            may_be_evicted: false,
            script_time: None,
        };
        let (script_time, presence) = match rest.u8()? {
            HAS_SCRIPT_TIME => (Some(rest.u64()?), rest.u8()?),
            presence => (None, presence),
        };
        let (value, may_be_evicted) = ((presence == HAS_VALUE).then_some(rest.0), presence == MAY_BE_EVICTED);
        Some(Self { value, may_be_evicted, script_time, ..state })
    }
}
