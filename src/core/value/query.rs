//! Queries on typed values, such as `HGET` or `ZRANGE`. The key's first live owner runs a query like a mutation that
//! changes nothing.
//!
//! So a client receives one field of a large hash without the others, and sees every mutation that was acknowledged
//! before.

use super::crdt::{Reader, Typed};
use super::field_expiry::{all_fields, expiries};
use super::large::PartQuery;
use super::mutation::{MutationResult, put, score};
use super::stream::StreamQuery;
use std::{cmp::Ordering, collections::BTreeSet, ops::Range};

/// The tags of `Query::Expiries` and `Query::Fields`.
pub(super) const EXPIRIES: u8 = 8;
pub(super) const FIELDS: u8 = 9;
/// The tag of `Query::Part`.
pub(super) const PART: u8 = 10;

/// An inclusive range of the members of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum By {
    /// By rank in the requested order. Negative ranks count from the end.
    Ranks(i64, i64),
    /// By score, the lowest first.
    Scores(f64, f64),
}

/// A read of part of a typed value.
#[derive(Clone, Debug, PartialEq)]
pub enum Query<'a> {
    /// `HMGET`, `ZMSCORE`: the values of these distinct names.
    Values(Vec<&'a [u8]>),
    /// `HLEN`, `SCARD`, `ZCARD`, `LLEN`: the number of names.
    Count,
    /// `ZCOUNT`: the number of members with a score in this inclusive range.
    CountScores {
        /// The lowest score.
        least: f64,
        /// The highest score.
        most: f64,
    },
    /// `ZRANK`: the rank of a member, counted from 0.
    Rank {
        /// The member.
        name: &'a [u8],
        /// Whether the highest score comes first.
        down: bool,
    },
    /// `ZRANGE`: members with their scores.
    Range {
        /// The range.
        by: By,
        /// Whether the highest score comes first.
        down: bool,
        /// The number of members to skip.
        skip: u64,
        /// The maximum number of members.
        most: u64,
    },
    /// `LRANGE`: an inclusive range of a list. Negative indexes count from the end.
    Items(i64, i64),
    /// `HTTL`: the expiries of these fields, or `field_expiry::NO_FIELD` or `NO_EXPIRY`.
    Expiries(Vec<&'a [u8]>),
    /// All fields of a hash with their values and expiries, for `field_expiry::fields_of`.
    Fields,
    /// A query on a stream.
    Stream(StreamQuery<'a>),
    /// A page, a sample or a range of names.
    Part(PartQuery<'a>),
}

/// A member with its score.
type Member<'a> = (f64, &'a [u8]);

fn members<'t>(typed: &'t Typed<'_>) -> impl Iterator<Item = Member<'t>> {
    typed.iter().map(|(name, value)| (score(value), name))
}

/// The order of scores, equal scores by name.
fn by_score(one: &Member<'_>, other: &Member<'_>, down: bool) -> Ordering {
    let order = one.0.total_cmp(&other.0).then_with(|| one.1.cmp(other.1));
    if down { order.reverse() } else { order }
}

/// The items at these indexes of the sorted order. Only those items are sorted.
pub(super) fn select_sorted<T>(
    mut all: Vec<T>,
    index_range: Range<usize>,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let index_range = index_range.start.min(all.len())..index_range.end.min(all.len());
    if index_range.end < all.len() {
        all.select_nth_unstable_by(index_range.end, &order);
        all.truncate(index_range.end);
    }
    if (1..all.len()).contains(&index_range.start) {
        all.select_nth_unstable_by(index_range.start, &order);
    }
    all.drain(..index_range.start);
    all.sort_unstable_by(order);
    all
}

/// The indexes from `first` to `last` inclusive, among `length` items. Negative indexes count from the end.
pub(super) fn index_range(length: usize, first: i64, last: i64) -> Range<usize> {
    let whole = i64::try_from(length).unwrap_or(i64::MAX);
    let from_start = |at: i64| if at < 0 { at.saturating_add(whole) } else { at };
    let index = |at: i64| usize::try_from(at.max(0)).unwrap_or(usize::MAX).min(length);
    let (first, behind) = (index(from_start(first)), index(from_start(last).saturating_add(1)));
    first.min(behind)..behind
}

impl By {
    /// The members in this range, in the requested order. Skips `skip` of them, and returns at most `most`.
    fn pick<'a>(self, mut members: Vec<Member<'a>>, down: bool, skip: usize, most: usize) -> Vec<Member<'a>> {
        let index_range = match self {
            Self::Scores(least, most) => {
                members.retain(|(score, _)| (least..=most).contains(score));
                0..members.len()
            }
            Self::Ranks(first, last) => index_range(members.len(), first, last),
        };
        let first = index_range.start.saturating_add(skip).min(index_range.end);
        let index_range = first..index_range.end.min(first.saturating_add(most));
        select_sorted(members, index_range, |one, other| by_score(one, other, down))
    }
}

impl<'a> Query<'a> {
    /// Runs the query on a flat value.
    pub fn answer(&self, typed: &Typed<'_>) -> MutationResult {
        match self {
            Self::Values(names) => {
                MutationResult::Values(names.iter().map(|name| typed.get(name).map(<[u8]>::to_vec)).collect())
            }
            Self::Count => MutationResult::Count(Some(typed.len() as u64)),
            Self::CountScores { least, most } => {
                let within = typed.iter().filter(|(_, value)| (*least..=*most).contains(&score(value)));
                MutationResult::Count(Some(within.count() as u64))
            }
            Self::Rank { name, down } => {
                let own = typed.get(name).map(|value| (score(value), *name));
                let is_before = |own: &Member<'_>, member: &Member<'_>| by_score(member, own, *down).is_lt();
                MutationResult::Count(
                    own.map(|own| members(typed).filter(|member| is_before(&own, member)).count() as u64),
                )
            }
            Self::Expiries(names) => expiries(typed, names),
            Self::Fields => all_fields(typed),
            Self::Stream(query) => query.answer(typed),
            Self::Part(query) => query.answer(typed),
            Self::Items(first, last) => {
                let index_range = index_range(typed.len(), *first, *last);
                let items = typed.iter().skip(index_range.start).take(index_range.len());
                MutationResult::Taken(items.map(|(_, value)| value.to_vec()).collect())
            }
            Self::Range { by, down, skip, most } => {
                let [skip, most] = [*skip, *most].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
                let picked = by.pick(members(typed).collect(), *down, skip, most).into_iter();
                MutationResult::Taken(
                    picked.flat_map(|(score, name)| [name.to_vec(), score.to_be_bytes().to_vec()]).collect(),
                )
            }
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Items(first, last) => {
                out.push(6);
                out.extend_from_slice(&first.to_be_bytes());
                out.extend_from_slice(&last.to_be_bytes());
            }
            Self::Stream(query) => {
                out.push(7);
                query.encode(out);
            }
            Self::Values(names) => {
                out.push(1);
                names.iter().for_each(|name| put(out, name));
            }
            Self::Expiries(names) => {
                out.push(EXPIRIES);
                names.iter().for_each(|name| put(out, name));
            }
            Self::Fields => out.push(FIELDS),
            Self::Part(query) => {
                out.push(PART);
                query.encode(out);
            }
            Self::Count => out.push(2),
            Self::CountScores { least, most } => {
                out.push(3);
                out.extend_from_slice(&least.to_be_bytes());
                out.extend_from_slice(&most.to_be_bytes());
            }
            Self::Rank { name, down } => {
                out.extend_from_slice(&[4, u8::from(*down)]);
                put(out, name);
            }
            Self::Range { by, down, skip, most } => {
                let (ranks, ends) = match by {
                    By::Ranks(first, last) => (1, [first.cast_unsigned(), last.cast_unsigned()]),
                    By::Scores(least, most) => (0, [least.to_bits(), most.to_bits()]),
                };
                out.extend_from_slice(&[5, u8::from(*down), ranks]);
                [ends[0], ends[1], *skip, *most].iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
            }
        }
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => {
                let names = rest.all_bytes()?;
                // Reject duplicate names, which would let a short query cause a huge reply.
                let once: BTreeSet<&[u8]> = names.iter().copied().collect();
                (once.len() == names.len()).then_some(Self::Values(names))?
            }
            2 => Self::Count,
            3 => Self::CountScores { least: f64::from_bits(rest.u64()?), most: f64::from_bits(rest.u64()?) },
            4 => {
                let down = rest.u8()? == 1;
                Self::Rank { name: rest.bytes()?, down }
            }
            5 => {
                let (down, ranks) = (rest.u8()? == 1, rest.u8()? == 1);
                let ends = [rest.u64()?, rest.u64()?];
                let by = if ranks {
                    By::Ranks(ends[0].cast_signed(), ends[1].cast_signed())
                } else {
                    By::Scores(f64::from_bits(ends[0]), f64::from_bits(ends[1]))
                };
                Self::Range { by, down, skip: rest.u64()?, most: rest.u64()? }
            }
            6 => Self::Items(rest.u64()?.cast_signed(), rest.u64()?.cast_signed()),
            7 => Self::Stream(StreamQuery::decode(rest)?),
            EXPIRIES => Self::Expiries(rest.all_bytes()?),
            FIELDS => Self::Fields,
            PART => Self::Part(PartQuery::decode(rest)?),
            _ => return None,
        })
    }
}
