//! The requests of a transaction, which travel as `Op::Transact`, and the body of their replies.
//!
//! Only nodes and administrators may send them, because a step carries versions, and a log names any namespace.
//! Integers are big-endian.

mod part;

pub use part::{Fence, PartKey, PartRecord, PartRefusal, PartRequest, PartStep, part_of};

use super::effect::Effect;
use super::remote::Try;
use crate::id::{NamespaceId, TransactionId};
use crate::time::Wall;
use crate::value::crdt::Reader;
use crate::value::mutation::put;
use crate::value::{Hlc, Version};
use part::{FINISH, PREPARE, RESOLVE};

const PEEK: u8 = 1;
const READ: u8 = 2;
const APPLY: u8 = 3;
const OVERWRITE: u8 = 4;
const LOCK: u8 = 5;
const UNLOCK: u8 = 6;
const WRITE: u8 = 7;
const LOG: u8 = 8;
const FORGET: u8 = 9;
const TRY: u8 = 10;
const TIMED_APPLY: u8 = 11;
const PERSIST: u8 = 15;

/// The state of a key that a transaction depends on. Expiry changes it too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// The version of the entry, also of a tombstone or an expired value; `ZERO` without an entry.
    pub version: Version,
    /// Whether the key has a value.
    pub is_live: bool,
}

/// The tag of a refill, in place of the flag of a reservation's run.
const REFILL: u8 = 2;

/// The version and run that a grant reserves for an effect. With them, every owner makes the same entry of the effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The version of the locked entry; `ZERO` without an entry.
    pub base: Version,
    /// The version of the effect.
    pub at: Version,
    /// The first and the last mutation of the run that a delta continues.
    pub run: Option<(Version, Version)>,
    /// A value that the effect creates excludes all mutations up to this version.
    pub forgotten: Version,
    /// As in `Base`. It excludes a `run`.
    pub is_refill: bool,
}

/// The answers that the scripts of an attempt got to `TIME`, in microseconds. The deciding owner of a key reports a
/// later answer to an earlier writer of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptTimes {
    /// The first answer.
    pub first: u64,
    /// The last answer; 0 if the attempt does not write the key.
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
    /// The transaction holds no other lock, so it may wait for an older one without a deadlock.
    pub may_wait: bool,
    /// The reserved version must be above this reading.
    pub floor: Hlc,
    /// The size of the new value, and by how much it exceeds the old one. The owner checks that it has the memory.
    pub bytes: u32,
    /// See `bytes`.
    pub growth: u32,
    /// See [`ScriptTimes`].
    pub times: Option<ScriptTimes>,
}

/// How a write treats owners that do not answer. It rises with the age of the batch log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The write needs the namespace's quorums.
    Normal,
    /// One owner is enough, if it has the base of the effect.
    Overdue,
    /// The log is about to be dropped, so an owner also applies a delta whose base it lacks.
    LastChance,
}

/// One request of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Reads the copy of any owner, to open a draft. It never waits for a lock, and its result may be stale.
    Peek {
        /// Without the value, any node answers with the rules of the namespace.
        wants_value: bool,
    },
    /// Runs a draft's mutation on an owner's snapshot of a large collection. It changes no entry.
    Try(Try<'a>),
    /// Reads a quorum at the deciding owner, once the key has no lock.
    Read {
        /// The reply carries the value only if the key has another state.
        known: Revision,
        /// See [`ScriptTimes`].
        times: Option<ScriptTimes>,
    },
    /// As `Read`, and then writes the entry to W owners. In a durable namespace, `Ok` means that their disks have it.
    Persist,
    /// Writes the effect of a transaction on one key, without a lock. The status is `Conflict` if the key has changed.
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
    /// Locks the key at a quorum. The status is `Conflict`, without a body, if another transaction holds it.
    Lock(LockRequest),
    /// Releases a lock without a write.
    Unlock(TransactionId),
    /// Writes an effect with its reserved version, and releases the lock. It may be repeated, at any owner. The status
    /// is `Conflict` if the owner lacks an earlier part.
    Write {
        /// The transaction.
        id: TransactionId,
        /// The reservation of the grant.
        reservation: Reservation,
        /// The effect.
        effect: Effect<'a>,
        /// What the owner may do without the other owners.
        urgency: Urgency,
    },
    /// Stores a part of a batch log at the node that receives it.
    Log {
        /// The transaction.
        id: TransactionId,
        /// The index of this part.
        part: u8,
        /// The number of parts. An incomplete log is never replayed.
        parts: u8,
        /// The node replays the log after this time, unless it has received `Forget`.
        replay_after_ms: u32,
        /// Encoded [`LoggedWrite`]s.
        writes: &'a [u8],
    },
    /// Drops a batch log, because all its effects are written.
    Forget(TransactionId),
    /// A step of a commit by parts.
    Part(PartStep<'a>),
}

/// Whether an encoded step may change an entry.
#[inline]
pub fn writes(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(APPLY | TIMED_APPLY | OVERWRITE | WRITE | PREPARE | PERSIST)))
}

/// Whether an encoded step goes to the key's deciding owner.
pub fn is_decided(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(READ | PERSIST | APPLY | TIMED_APPLY | LOCK | UNLOCK | WRITE | TRY)))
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
    match Step::decode(step) {
        Some(Step::Apply { effect, .. } | Step::Write { effect, .. }) => effect.delta().is_some(),
        Some(Step::Lock(request)) => request.known.is_some(),
        _ => false,
    }
}

/// Whether an encoded step writes without a lock, on the condition that the key is unchanged.
pub(crate) fn has_condition(step: &[u8]) -> bool {
    !is_repeatable(step) && matches!(Step::decode(step), Some(Step::Apply { base: Some(_), .. }))
}

/// Whether an encoded step requests a lock.
pub fn is_lock(step: &[u8]) -> bool {
    step.first() == Some(&LOCK)
}

/// An encoded `Write` with another urgency; `None` for any other step.
pub(crate) fn with_urgency(step: &[u8], urgency: Urgency) -> Option<Vec<u8>> {
    let Step::Write { id, reservation, effect, .. } = Step::decode(step)? else { return None };
    Some(Step::Write { id, reservation, effect, urgency }.encode())
}

/// The index of the part that an encoded `Write` has, and whether it is the last; `None` for any other step.
pub fn delta_part(step: &[u8]) -> Option<(u32, bool)> {
    let Step::Write { effect: Effect::Part { index, is_last, .. }, .. } = Step::decode(step)? else { return None };
    Some((index, is_last))
}

/// Whether an encoded step deletes its key.
pub fn deletes(step: &[u8]) -> bool {
    matches!(
        Step::decode(step),
        Some(Step::Apply { effect: Effect::Delete, .. } | Step::Write { effect: Effect::Delete, .. })
    )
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

    fn id(&mut self, id: TransactionId) -> &mut Self {
        self.u64(id.born.0).u64(id.nonce).u32(id.round)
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

    fn reservation(&mut self, Reservation { base, at, run, forgotten, is_refill }: Reservation) -> &mut Self {
        self.version(base).version(at).version(forgotten).u8(if is_refill { REFILL } else { run.is_some().into() });
        if let Some((first, last)) = run {
            self.version(first).version(last);
        }
        self
    }
}

/// Reads the result of `Writer::optional`. The outer `None`: the bytes are cut off.
pub(super) fn optional(rest: &mut Reader<'_>) -> Option<Option<u64>> {
    Some(Some(rest.u64()?).filter(|number| *number != u64::MAX))
}

fn flag(rest: &mut Reader<'_>) -> Option<bool> {
    Some(rest.u8()? == 1)
}

fn id(rest: &mut Reader<'_>) -> Option<TransactionId> {
    Some(TransactionId { born: Wall(rest.u64()?), nonce: rest.u64()?, round: rest.u32()? })
}

fn revision(rest: &mut Reader<'_>) -> Option<Option<Revision>> {
    let tag = rest.u8()?;
    Some(if tag == 0 { None } else { Some(Revision { version: rest.version()?, is_live: tag == 2 }) })
}

/// Reads the times at the end of a step, if it has any. The outer `None`: the bytes are cut off.
fn times(rest: &mut Reader<'_>) -> Option<Option<ScriptTimes>> {
    Some(if rest.0.is_empty() { None } else { Some(ScriptTimes { first: rest.u64()?, last: rest.u64()? }) })
}

fn reservation(rest: &mut Reader<'_>) -> Option<Reservation> {
    let (base, at, forgotten) = (rest.version()?, rest.version()?, rest.version()?);
    let tag = rest.u8()?;
    let run = if tag == 1 { Some((rest.version()?, rest.version()?)) } else { None };
    Some(Reservation { base, at, run, forgotten, is_refill: tag == REFILL })
}

impl<'a> Step<'a> {
    /// Whether it writes a string or a tombstone that depends on nothing.
    pub fn is_plain_write(&self) -> bool {
        matches!(self, Self::Apply { base: None, times: None, effect: Effect::Put { .. } | Effect::Delete, .. })
    }

    /// Encodes the step.
    pub fn encode(&self) -> Vec<u8> {
        let payload = match self {
            Self::Apply { effect, .. } | Self::Write { effect, .. } => effect.bytes(),
            Self::Log { writes, .. } => writes.len(),
            Self::Try(attempt) => attempt.mutation.len(),
            Self::Part(PartStep::Prepare(request)) => request.keys.len(),
            _ => 0,
        };
        let mut out = Writer(Vec::with_capacity(128 + payload));
        match *self {
            Self::Peek { wants_value } => out.u8(PEEK).u8(wants_value),
            Self::Read { known, times } => out.u8(READ).revision(Some(known)).times(times),
            Self::Persist => out.u8(PERSIST),
            Self::Apply { base, floor, times, effect } => {
                let tag = if base.is_none() && effect.delta().is_none() { OVERWRITE } else { APPLY };
                let tag = if times.is_some() { TIMED_APPLY } else { tag };
                effect.encode(out.u8(tag).revision(base).u64(floor.0).times(times))
            }
            Self::Lock(LockRequest { id, lease_ms, known, may_wait, floor, bytes, growth, times }) => {
                out.u8(LOCK).id(id).u32(lease_ms).revision(known).u8(may_wait).u64(floor.0);
                out.u32(bytes).u32(growth).times(times)
            }
            Self::Unlock(id) => out.u8(UNLOCK).id(id),
            Self::Try(ref attempt) => attempt.encode(out.u8(TRY)),
            Self::Write { id, reservation, effect, urgency } => {
                effect.encode(out.u8(WRITE).id(id).reservation(reservation).u8(urgency as u8))
            }
            Self::Log { id, part, parts, replay_after_ms, writes } => {
                out.u8(LOG).id(id).u8(part).u8(parts).u32(replay_after_ms).raw(writes)
            }
            Self::Forget(id) => out.u8(FORGET).id(id),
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
                    Effect::Part { .. } => false,
                };
                is_valid.then_some(Self::Apply { base, floor, times, effect })?
            }
            LOCK => Self::Lock(LockRequest {
                id: id(rest)?,
                lease_ms: rest.u32()?,
                known: revision(rest)?,
                may_wait: flag(rest)?,
                floor: Hlc(rest.u64()?),
                bytes: rest.u32()?,
                growth: rest.u32()?,
                times: times(rest)?,
            }),
            UNLOCK => Self::Unlock(id(rest)?),
            TRY => Self::Try(Try::decode(rest)?),
            WRITE => Self::Write {
                id: id(rest)?,
                reservation: reservation(rest)?,
                urgency: *[Urgency::Normal, Urgency::Overdue, Urgency::LastChance].get(usize::from(rest.u8()?))?,
                effect: Effect::decode(rest)?,
            },
            LOG => Self::Log {
                id: id(rest)?,
                part: rest.u8()?,
                parts: rest.u8()?,
                replay_after_ms: rest.u32()?,
                writes: rest.0,
            },
            FORGET => Self::Forget(id(rest)?),
            tag @ (PREPARE | FINISH | RESOLVE) => Self::Part(PartStep::decode(tag, rest)?),
            _ => return None,
        })
    }
}

/// One entry of a batch log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedWrite<'a> {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The key.
    pub key: &'a [u8],
    /// An encoded `Step::Write`.
    pub step: &'a [u8],
}

impl<'a> LoggedWrite<'a> {
    /// Appends the entry to a part of a log.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.namespace.0.to_be_bytes());
        put(out, self.key);
        put(out, self.step);
    }

    /// The size of its encoding.
    pub(crate) fn encoded_len(&self) -> usize {
        3 * size_of::<u32>() + self.key.len() + self.step.len()
    }

    /// The entries of a part, up to the first one that is cut off.
    pub fn all(part: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut rest = Reader(part);
        std::iter::from_fn(move || {
            Some(Self { namespace: NamespaceId(rest.u32()?), key: rest.bytes()?, step: rest.bytes()? })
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
    /// The owners of a key, if transactions can commit by parts now; otherwise 0.
    pub part_copies: u8,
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
    /// The reservation of a grant.
    pub reservation: Option<Reservation>,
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
        } = self.rules;
        out.u64(self.now.0).u32(value_max).optional(ttl_default).optional(ttl_max);
        out.u8(write_quorum)
            .u8(u8::from(is_durable) | u8::from(has_merge_rules) << 1 | u8::from(has_sessions) << 2 | part_copies << 3)
            .u64(flushed.0)
            .optional(Some(large_from.into()))
            .revision(self.revision)
            .u8(self.reservation.is_some());
        if let Some(reservation) = self.reservation {
            out.reservation(reservation);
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
                part_copies: rest.0.first()? >> 3,
                is_durable: rest.u8()? & 1 != 0,
                flushed: Hlc(rest.u64()?),
                large_from: optional(rest)?.and_then(|bytes| bytes.try_into().ok()).unwrap_or(u32::MAX),
            },
            revision: revision(rest)?,
            reservation: if flag(rest)? { Some(reservation(rest)?) } else { None },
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
