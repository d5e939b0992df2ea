//! Encodes mutations and their results. Integers are big-endian; names and values are length-prefixed.

use super::{Draw, Mutation, MutationOp, MutationResult, PutCondition};
use crate::scratch::Scratch;
use crate::value::crdt::{Kind, Reader};
use crate::value::delta::Delta;
use crate::value::field_expiry::FieldChange;
use crate::value::hyperloglog::Registers;
use crate::value::large::PartQuery;
use crate::value::list::ListChange;
use crate::value::query::Query;
use crate::value::stream::{Refusal, State, StreamChange, StreamId};

/// The tag of `MutationOp::Query`.
const QUERY: u8 = 9;
/// The tag of `MutationOp::IfVersion`. The version and the inner operation follow it.
const IF_VERSION: u8 = 12;
/// The tag of `MutationOp::Stream`.
const STREAM: u8 = 14;
/// The tag of `MutationOp::Delta`.
const DELTA: u8 = 15;
/// The tag of `MutationOp::Fields`.
const FIELD_CHANGE: u8 = 16;
/// The tag of `MutationOp::Reclaim`.
const RECLAIM: u8 = 17;

/// Most mutations and results are shorter than this, so one allocation is enough.
const SHORT: usize = 64;

/// Appends a length-prefixed byte string.
pub(crate) fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Whether an encoded mutation is a query.
pub fn is_query(mutation: &[u8]) -> bool {
    mutation.get(1) == Some(&QUERY)
}

/// Whether an encoded mutation or query is for a hash, set, sorted set, list or stream.
pub(crate) fn is_for_collection(mutation: &[u8]) -> bool {
    mutation
        .first()
        .and_then(|byte| Kind::of(*byte))
        .is_some_and(|kind| !matches!(kind, Kind::Counter | Kind::String | Kind::HyperLogLog))
}

/// Whether an encoded mutation is a delta.
pub(crate) fn is_delta(mutation: &[u8]) -> bool {
    mutation.get(1) == Some(&DELTA)
}

impl<'a> MutationOp<'a> {
    fn encode(&self, mut out: Vec<u8>) -> Vec<u8> {
        match self {
            MutationOp::Add(amount) => {
                out.push(1);
                out.extend_from_slice(&amount.to_be_bytes());
            }
            MutationOp::Put { pairs, only } => {
                out.extend_from_slice(&[2, only.byte()]);
                for (name, value) in pairs.iter() {
                    put(&mut out, name);
                    put(&mut out, value);
                }
            }
            MutationOp::Remove(names) => {
                out.push(3);
                names.iter().for_each(|name| put(&mut out, name));
            }
            MutationOp::Take { count, draw } => {
                out.extend_from_slice(&[4, *draw as u8]);
                out.extend_from_slice(&count.to_be_bytes());
            }
            MutationOp::AddTo { name, amount } => {
                out.push(5);
                out.extend_from_slice(&amount.to_be_bytes());
                put(&mut out, name);
            }
            MutationOp::Raise { name, amount, only } => {
                out.extend_from_slice(&[6, only.byte()]);
                out.extend_from_slice(&amount.to_be_bytes());
                put(&mut out, name);
            }
            MutationOp::Swap { name, before, after } => {
                out.extend_from_slice(&[7, u8::from(before.is_some())]);
                put(&mut out, name);
                put(&mut out, before.unwrap_or_default());
                put(&mut out, after);
            }
            MutationOp::RemoveScores { least, most } => {
                out.push(8);
                out.extend_from_slice(&least.to_be_bytes());
                out.extend_from_slice(&most.to_be_bytes());
            }
            MutationOp::List(change) => {
                out.push(10);
                change.encode(&mut out);
            }
            MutationOp::Count(registers) => {
                out.push(11);
                out.extend_from_slice(&registers.encode());
            }
            MutationOp::Stream(change) => {
                out.push(STREAM);
                change.encode(&mut out);
            }
            MutationOp::Replace { gone, name, value } => {
                out.push(13);
                put(&mut out, name);
                put(&mut out, value);
                gone.iter().for_each(|name| put(&mut out, name));
            }
            MutationOp::Delta(delta) => {
                out.push(DELTA);
                delta.encode(&mut out);
            }
            MutationOp::Fields(change) => {
                out.push(FIELD_CHANGE);
                change.encode(&mut out);
            }
            MutationOp::Reclaim => out.push(RECLAIM),
            MutationOp::Query(query) => {
                out.push(QUERY);
                query.encode(&mut out);
            }
            MutationOp::IfVersion { version, change } => {
                out.extend_from_slice(&[IF_VERSION, u8::from(version.is_some())]);
                let version = version.unwrap_or_default();
                out.extend_from_slice(&version.hlc.0.to_be_bytes());
                out.extend_from_slice(&version.actor.0.to_be_bytes());
                return change.encode(out);
            }
        }
        out
    }

    fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => MutationOp::Add(rest.u64()?.cast_signed()),
            2 => {
                let only = PutCondition::of(rest.u8()?);
                let pairs = std::iter::from_fn(|| (!rest.0.is_empty()).then(|| Some((rest.bytes()?, rest.bytes()?))));
                MutationOp::Put { pairs: pairs.collect::<Option<_>>()?, only }
            }
            3 => MutationOp::Remove(rest.all_bytes()?),
            4 => {
                let draw = [Draw::Random, Draw::Lowest, Draw::Highest].get(usize::from(rest.u8()?)).copied()?;
                MutationOp::Take { count: rest.u32()?, draw }
            }
            5 => {
                let amount = rest.u64()?.cast_signed();
                MutationOp::AddTo { name: rest.bytes()?, amount }
            }
            6 => {
                let (only, amount) = (PutCondition::of(rest.u8()?), f64::from_bits(rest.u64()?));
                MutationOp::Raise { name: rest.bytes()?, amount, only }
            }
            7 => {
                let has = rest.u8()? == 1;
                let (name, before) = (rest.bytes()?, has.then_some(rest.bytes()?));
                MutationOp::Swap { name, before, after: rest.bytes()? }
            }
            8 => MutationOp::RemoveScores { least: f64::from_bits(rest.u64()?), most: f64::from_bits(rest.u64()?) },
            QUERY => MutationOp::Query(Query::decode(rest)?),
            10 => MutationOp::List(ListChange::decode(rest)?),
            11 => MutationOp::Count(Registers::decode(std::mem::take(&mut rest.0))?),
            13 => {
                let (name, value) = (rest.bytes()?, rest.bytes()?);
                MutationOp::Replace { gone: rest.all_bytes()?, name, value }
            }
            STREAM => MutationOp::Stream(StreamChange::decode(rest)?),
            FIELD_CHANGE => MutationOp::Fields(FieldChange::decode(rest)?),
            RECLAIM => MutationOp::Reclaim,
            DELTA => MutationOp::Delta(Delta::decode(rest)?),
            _ => return None,
        })
    }

    /// Whether the operation applies to a value of this kind.
    fn fits(&self, kind: Kind) -> bool {
        match kind {
            _ if matches!(self, MutationOp::Delta(_)) => true,
            _ if matches!(self, MutationOp::Fields(_)) => kind == Kind::Hash,
            _ if matches!(self, MutationOp::Reclaim) => matches!(kind, Kind::Hash | Kind::Stream),
            // A counter has no names, and only a counter supports `Add`. Its page shows its runs.
            Kind::Counter => {
                matches!(self, MutationOp::Add(_) | MutationOp::Query(Query::Part(PartQuery::Page { .. })))
            }
            Kind::String => false,
            // Only list operations may create the names of a list.
            Kind::List => matches!(self, MutationOp::List(_) | MutationOp::Query(_)),
            Kind::HyperLogLog => matches!(self, MutationOp::Count(_)),
            Kind::Stream => matches!(self, MutationOp::Stream(_) | MutationOp::Query(_)),
            Kind::Set | Kind::Hash | Kind::SortedSet => {
                !matches!(self, MutationOp::Add(_) | MutationOp::List(_) | MutationOp::Count(_) | MutationOp::Stream(_))
            }
        }
    }
}

impl<'a> Mutation<'a> {
    /// Encodes the mutation.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_in(Vec::with_capacity(SHORT))
    }

    /// As `encode`, but reuses the memory of `out`. Its content is lost.
    pub fn encode_in(&self, mut out: Vec<u8>) -> Vec<u8> {
        out.clear();
        out.push(self.kind.byte());
        self.change.encode(out)
    }

    /// Decodes a mutation; `None` if it is truncated, or only a newer version knows it.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let kind = Kind::of(rest.u8()?)?;
        let condition = if rest.0.first() == Some(&IF_VERSION) {
            let (_, has) = (rest.u8()?, rest.u8()? == 1);
            Some(has.then_some(rest.version()?))
        } else {
            None
        };
        let change = MutationOp::decode(&mut rest)?;
        if !change.fits(kind) || !rest.0.is_empty() {
            return None;
        }
        let change = match condition {
            Some(_) if matches!(change, MutationOp::Delta(_)) => return None,
            Some(version) => MutationOp::IfVersion { version, change: Box::new(change) },
            None => change,
        };
        Some(Self { kind, change })
    }
}

impl MutationResult {
    /// Encodes the result.
    pub fn encode(&self) -> Vec<u8> {
        self.append_to(Vec::with_capacity(SHORT))
    }

    /// As `encode`, in a reused buffer.
    #[inline]
    pub(crate) fn encode_reused(&self) -> Scratch {
        Scratch::filled(|out| self.append_to(out))
    }

    fn append_to(&self, mut out: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Names { added, changed } => {
                out.push(1);
                out.extend_from_slice(&added.to_be_bytes());
                out.extend_from_slice(&changed.to_be_bytes());
            }
            Self::Number(number) => {
                out.push(2);
                out.extend_from_slice(&number.to_be_bytes());
            }
            Self::Score(score) => {
                out.push(if score.is_some() { 3 } else { 4 });
                out.extend_from_slice(&score.unwrap_or_default().to_be_bytes());
            }
            Self::Taken(names) => {
                out.push(5);
                names.iter().for_each(|name| put(&mut out, name));
            }
            Self::NoNumber => out.push(6),
            Self::Overflow => out.push(7),
            Self::Values(values) => {
                out.push(8);
                for value in values {
                    out.push(u8::from(value.is_some()));
                    put(&mut out, value.as_deref().unwrap_or_default());
                }
            }
            Self::Count(count) => {
                out.extend_from_slice(&[9, u8::from(count.is_some())]);
                out.extend_from_slice(&count.unwrap_or_default().to_be_bytes());
            }
            Self::OtherVersion => out.push(10),
            Self::Partial { done, rest } => {
                out.push(14);
                put(&mut out, rest);
                out.extend(done.encode());
            }
            Self::Stream(State { last, length, waiting }) => {
                out.extend_from_slice(&[11, u8::from(waiting.is_some())]);
                out.extend_from_slice(&last.to_bytes());
                out.extend_from_slice(&length.to_be_bytes());
                out.extend_from_slice(&waiting.unwrap_or_default().to_be_bytes());
            }
            Self::Refused(why) => out.extend_from_slice(&[12, *why as u8]),
            Self::Numbers(numbers) => {
                out.push(13);
                out.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
            }
        }
        out
    }

    /// Decodes a result; `None` if it is truncated, or only a newer version knows it.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        Some(match rest.u8()? {
            1 => Self::Names { added: rest.u64()?, changed: rest.u64()? },
            2 => Self::Number(rest.u64()?.cast_signed()),
            3 => Self::Score(Some(f64::from_bits(rest.u64()?))),
            4 => Self::Score(None),
            5 => Self::Taken(rest.all_bytes()?.into_iter().map(<[u8]>::to_vec).collect()),
            6 => Self::NoNumber,
            7 => Self::Overflow,
            8 => {
                let mut values = Vec::new();
                while !rest.0.is_empty() {
                    let is_there = rest.u8()? == 1;
                    values.push(is_there.then_some(rest.bytes()?.to_vec()));
                }
                Self::Values(values)
            }
            9 => {
                let is_there = rest.u8()? == 1;
                Self::Count(is_there.then_some(rest.u64()?))
            }
            10 => Self::OtherVersion,
            14 => {
                let next = rest.bytes()?.to_vec();
                Self::Partial {
                    done: Box::new(Self::decode(Some(rest.0).filter(|done| done.first() != Some(&14))?)?),
                    rest: next,
                }
            }
            11 => {
                let has_group = rest.u8()? == 1;
                let (last, length) = (StreamId::of(rest.take(16)?)?, rest.u64()?);
                Self::Stream(State { last, length, waiting: has_group.then_some(rest.u64()?) })
            }
            12 => Self::Refused(Refusal::of(rest.u8()?)?),
            13 => {
                let (numbers, []) = rest.0.as_chunks() else { return None };
                Self::Numbers(numbers.iter().map(|bytes| i64::from_be_bytes(*bytes)).collect())
            }
            _ => return None,
        })
    }
}
