//! Lists (`LPUSH`, `RPOP` and others) as typed values.
//!
//! An element's name encodes its position: names sort by their bytes, and no two pushes create the same name. A push at
//! the back uses the time of its mutation, and a push at the front uses that time negated. So both sides of a network
//! partition can push independently, and their elements merge in time order. An inserted element gets a name between
//! those of its neighbours.

use super::crdt::{Changes, Reader, Typed};
use super::mutation::{MutationResult, put};
use super::query::index_range;
use crate::version::Version;
use std::borrow::Cow;

/// Names of elements pushed at the back rise from here; names of those pushed at the front fall from here.
const MIDDLE: u64 = 1 << 63;
/// The last byte of every name. It is above zero, so a name exists between any two names.
const LAST: u8 = 0x80;
/// The mask of the bits that order the values of one push.
const ORDER: u32 = 0xff_ffff;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The front, at index 0.
    First,
    /// The back, at index -1.
    Last,
}

/// A mutation of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListChange<'a> {
    /// `LPUSH`, `RPUSH`: adds values in order, and returns the new length.
    Push {
        /// The end to push at.
        end: End,
        /// Push only if the list exists.
        present: bool,
        /// The values to push.
        values: Vec<&'a [u8]>,
    },
    /// `LPOP`, `RPOP`: removes elements and returns them, the outermost first. Returns `Count(None)` if there is no
    /// list.
    Pop {
        /// The end to pop from.
        end: End,
        /// The maximum number of elements.
        count: u32,
    },
    /// `LMOVE` within one list: moves an element from one end to another, and returns it.
    Turn {
        /// The end to pop from.
        from: End,
        /// The end to push at.
        to: End,
    },
    /// `LSET`: replaces the element at an index. Returns 1, or 0 if the index is out of range, or -1 if there is no
    /// list.
    Set {
        /// A negative index counts from the end.
        index: i64,
        /// The new value.
        value: &'a [u8],
    },
    /// `LREM`: removes elements with this value.
    Remove {
        /// The number to remove from the front, or if negative from the back; 0 removes all.
        count: i64,
        /// Their value.
        value: &'a [u8],
    },
    /// `LTRIM`: keeps an inclusive range of indexes, and removes the rest.
    Keep {
        /// A negative index counts from the end.
        first: i64,
        /// As `first`.
        last: i64,
    },
    /// The rest of a long `Keep`: removes the elements from the first name of each pair through the second.
    Cut(Vec<(&'a [u8], &'a [u8])>),
    /// `LINSERT`: inserts a value beside the first `pivot`. Returns the new length, or -1 without a pivot, or 0 if
    /// there is no list.
    Insert {
        /// Insert after the pivot, not before it.
        after: bool,
        /// The value to search for.
        pivot: &'a [u8],
        /// The new value.
        value: &'a [u8],
    },
}

impl End {
    fn of(byte: u8) -> Option<Self> {
        [Self::First, Self::Last].get(usize::from(byte)).copied()
    }

    /// The name of the value at index `order` of a push at this end.
    fn name(self, at: Version, order: usize) -> Vec<u8> {
        let time = at.hlc.0 % MIDDLE;
        let order = u32::try_from(order).unwrap_or(ORDER).min(ORDER);
        let (place, order) = match self {
            Self::First => (MIDDLE - 1 - time, ORDER - order),
            Self::Last => (MIDDLE + time, order),
        };
        let mut name = Vec::with_capacity(20);
        name.extend_from_slice(&place.to_be_bytes());
        name.extend_from_slice(&at.actor.0.to_be_bytes());
        name.extend_from_slice(&(order << 8 | u32::from(LAST)).to_be_bytes());
        name
    }
}

/// A name that sorts between `before` and `after`.
fn between(before: &[u8], after: &[u8], at: Version) -> Vec<u8> {
    let same = before.iter().zip(after).take_while(|(one, other)| one == other).count();
    let mut name;
    if same < before.len() {
        // `before` is smaller because of the byte at `same`, so any later byte may be raised.
        let raised = before[same + 1..].iter().position(|byte| *byte < u8::MAX).map(|at| same + 1 + at);
        name = before[..raised.unwrap_or(before.len())].to_vec();
        name.extend(raised.map(|at| before[at] + (u8::MAX - before[at]).div_ceil(2)));
    } else {
        // `before` is a prefix of `after`, so the next non-zero byte of `after` may be lowered.
        let zeros = after[same..].iter().take_while(|byte| **byte == 0).count();
        name = after[..same + zeros].to_vec();
        match after.get(same + zeros) {
            Some(byte) if *byte > 1 => name.push(byte / 2),
            Some(_) | None => name.extend([0, LAST]),
        }
    }
    name.extend_from_slice(&at.hlc.0.to_be_bytes());
    name.extend_from_slice(&at.actor.0.to_be_bytes());
    name.push(LAST);
    name
}

/// A length as a result.
fn length(of: usize) -> MutationResult {
    MutationResult::Number(i64::try_from(of).unwrap_or(i64::MAX))
}

impl<'a> ListChange<'a> {
    /// Returns the result, and adds the changed names to `changes`.
    pub(super) fn decide(&self, typed: &Typed<'_>, at: Version, changes: &mut Changes<'a>) -> MutationResult {
        let mut remove = |name: &[u8]| changes.insert(Cow::Owned(name.to_vec()), None);
        match self {
            Self::Push { end, present, values } => {
                if *present && typed.is_empty() {
                    return length(0);
                }
                let made = values.iter().enumerate();
                changes.extend(
                    made.map(|(order, value)| (Cow::Owned(end.name(at, order)), Some(Cow::Owned(value.to_vec())))),
                );
                length(typed.len() + values.len())
            }
            Self::Pop { .. } if typed.is_empty() => MutationResult::Count(None),
            Self::Pop { end, count } => {
                let count = usize::try_from(*count).unwrap_or(usize::MAX);
                let mut take = |(name, value): (&[u8], &[u8])| {
                    remove(name);
                    value.to_vec()
                };
                MutationResult::Taken(match end {
                    End::First => typed.iter().take(count).map(&mut take).collect(),
                    End::Last => typed.iter().rev().take(count).map(&mut take).collect(),
                })
            }
            Self::Turn { from, to } => {
                let found = if *from == End::First { typed.iter().next() } else { typed.iter().next_back() };
                let Some((name, value)) = found else { return MutationResult::Taken(Vec::new()) };
                if from != to {
                    remove(name);
                    changes.insert(Cow::Owned(to.name(at, 0)), Some(Cow::Owned(value.to_vec())));
                }
                MutationResult::Taken(vec![value.to_vec()])
            }
            Self::Set { .. } if typed.is_empty() => MutationResult::Number(-1),
            Self::Set { index, value } => {
                let index_range = index_range(typed.len(), *index, *index);
                let Some((name, _)) = typed.iter().nth(index_range.start).filter(|_| index_range.len() == 1) else {
                    return MutationResult::Number(0);
                };
                changes.insert(Cow::Owned(name.to_vec()), Some(Cow::Owned(value.to_vec())));
                MutationResult::Number(1)
            }
            Self::Remove { count, value } => {
                let most =
                    if *count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
                let equal = typed.iter().filter(|(_, held)| held == value).map(|(name, _)| name);
                if *count < 0 {
                    equal.rev().take(most).for_each(|name| drop(remove(name)));
                } else {
                    equal.take(most).for_each(|name| drop(remove(name)));
                }
                MutationResult::Names { added: 0, changed: changes.len() as u64 }
            }
            Self::Keep { first, last } => {
                let kept = index_range(typed.len(), *first, *last);
                let gone = typed.iter().enumerate().filter(|(place, _)| !kept.contains(place));
                gone.for_each(|(_, (name, _))| drop(remove(name)));
                MutationResult::Names { added: 0, changed: changes.len() as u64 }
            }
            Self::Cut(spans) => {
                let gone =
                    typed.iter().filter(|(name, _)| spans.iter().any(|(first, last)| (*first..=*last).contains(name)));
                gone.for_each(|(name, _)| drop(remove(name)));
                MutationResult::Names { added: 0, changed: changes.len() as u64 }
            }
            Self::Insert { .. } if typed.is_empty() => length(0),
            Self::Insert { after, pivot, value } => {
                let names: Vec<&[u8]> = typed.iter().map(|(name, _)| name).collect();
                let Some(place) = typed.iter().position(|(_, held)| held == *pivot) else {
                    return MutationResult::Number(-1);
                };
                let place = place + usize::from(*after);
                let name = match (place.checked_sub(1), names.get(place)) {
                    (Some(before), Some(next)) => between(names[before], next, at),
                    (None, _) => End::First.name(at, 0),
                    (Some(_), None) => End::Last.name(at, 0),
                };
                changes.insert(Cow::Owned(name), Some(Cow::Owned(value.to_vec())));
                length(names.len() + 1)
            }
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Push { end, present, values } => {
                out.extend_from_slice(&[1, *end as u8, u8::from(*present)]);
                values.iter().for_each(|value| put(out, value));
            }
            Self::Pop { end, count } => {
                out.extend_from_slice(&[2, *end as u8]);
                out.extend_from_slice(&count.to_be_bytes());
            }
            Self::Turn { from, to } => out.extend_from_slice(&[3, *from as u8, *to as u8]),
            Self::Set { index, value } => {
                out.push(4);
                out.extend_from_slice(&index.to_be_bytes());
                put(out, value);
            }
            Self::Remove { count, value } => {
                out.push(5);
                out.extend_from_slice(&count.to_be_bytes());
                put(out, value);
            }
            Self::Keep { first, last } => {
                out.push(6);
                out.extend_from_slice(&first.to_be_bytes());
                out.extend_from_slice(&last.to_be_bytes());
            }
            Self::Cut(spans) => {
                out.push(8);
                spans.iter().flat_map(|(first, last)| [first, last]).for_each(|name| put(out, name));
            }
            Self::Insert { after, pivot, value } => {
                out.extend_from_slice(&[7, u8::from(*after)]);
                put(out, pivot);
                put(out, value);
            }
        }
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        Some(match rest.u8()? {
            1 => {
                let (end, present) = (End::of(rest.u8()?)?, rest.u8()? == 1);
                Self::Push { end, present, values: rest.all_bytes()? }
            }
            2 => Self::Pop { end: End::of(rest.u8()?)?, count: rest.u32()? },
            3 => Self::Turn { from: End::of(rest.u8()?)?, to: End::of(rest.u8()?)? },
            4 => Self::Set { index: rest.u64()?.cast_signed(), value: rest.bytes()? },
            5 => Self::Remove { count: rest.u64()?.cast_signed(), value: rest.bytes()? },
            6 => Self::Keep { first: rest.u64()?.cast_signed(), last: rest.u64()?.cast_signed() },
            8 => Self::Cut(rest.all_bytes()?.as_chunks().0.iter().map(|[first, last]| (*first, *last)).collect()),
            7 => Self::Insert { after: rest.u8()? == 1, pivot: rest.bytes()?, value: rest.bytes()? },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ActorId;
    use crate::rng::Rng;
    use crate::time::Wall;
    use crate::value::mutation::{Base, run};
    use crate::value::{Body, Entry, Hlc, Kind, Mutation};
    use std::collections::VecDeque;

    /// A list as it should be, and the bytes that it is.
    #[derive(Default)]
    struct Pair {
        plain: VecDeque<Vec<u8>>,
        value: Option<Vec<u8>>,
        clock: u64,
    }

    impl Pair {
        fn mutation(&mut self, change: ListChange<'_>) -> MutationResult {
            let stamp = |at| Version { hlc: Hlc(at), actor: ActorId(1) };
            let held = self.value.take();
            let entry = held.as_deref().map(|value| Entry {
                version: stamp(self.clock),
                expires_at: None,
                hold_until: None,
                body: Body::Value(value),
            });
            self.clock += 1;
            let base = Base { ours: true, ..Base::new(entry, Wall(0)) };
            let mutation = Mutation { kind: Kind::List, change: crate::value::MutationOp::List(change) };
            let (answer, typed) = run(&mutation, &base, stamp(self.clock)).expect("it is a list");
            let made = typed.map(|typed| typed.encode().expect("one run fits"));
            self.value = made.or_else(|| held.clone());
            answer
        }

        fn shown(&self) -> Vec<Vec<u8>> {
            let typed = self.value.as_deref().and_then(Typed::decode);
            typed.iter().flat_map(|typed| typed.iter()).map(|(_, value)| value.to_vec()).collect()
        }
    }

    #[test]
    fn a_list_does_what_a_plain_one_does() {
        for seed in 0..200 {
            let (mut rng, mut pair) = (Rng::new(seed), Pair::default());
            for step in 0..80 {
                let value = format!("{}", rng.below(6)).into_bytes();
                let (length, place) = (pair.plain.len(), usize::try_from(rng.below(9)).unwrap());
                match rng.below(7) {
                    0 => {
                        let answer = pair.mutation(ListChange::Push {
                            end: End::First,
                            present: false,
                            values: vec![&value, b"x"],
                        });
                        pair.plain.push_front(value);
                        pair.plain.push_front(b"x".to_vec());
                        assert_eq!(answer, MutationResult::Number(length as i64 + 2));
                    }
                    1 => {
                        pair.mutation(ListChange::Push { end: End::Last, present: false, values: vec![&value, b"y"] });
                        pair.plain.extend([value, b"y".to_vec()]);
                    }
                    2 => {
                        let answer = pair.mutation(ListChange::Pop { end: End::First, count: 1 });
                        let expected = pair.plain.pop_front();
                        assert_eq!(
                            answer,
                            expected.map_or(MutationResult::Count(None), |value| MutationResult::Taken(vec![value]))
                        );
                    }
                    3 => {
                        pair.mutation(ListChange::Turn { from: End::Last, to: End::First });
                        if length > 0 {
                            pair.plain.rotate_right(1);
                        }
                    }
                    4 => {
                        let index = i64::try_from(place).unwrap();
                        pair.mutation(ListChange::Set { index, value: &value });
                        if let Some(held) = pair.plain.get_mut(place) {
                            *held = value;
                        }
                    }
                    _ => {
                        // Again and again at the same places: names are made between names.
                        let after = rng.below(2) == 1;
                        let new = format!("{step}").into_bytes();
                        pair.mutation(ListChange::Insert { after, pivot: b"x", value: &new });
                        if let Some(at) = pair.plain.iter().position(|held| held == b"x") {
                            pair.plain.insert(at + usize::from(after), new);
                        }
                    }
                }
                assert_eq!(pair.shown(), *pair.plain.make_contiguous(), "seed {seed}, step {step}");
            }
        }
    }

    #[test]
    fn many_insertions_at_one_place_make_names_that_grow_slowly() {
        for after in [false, true] {
            let mut pair = Pair::default();
            pair.mutation(ListChange::Push { end: End::Last, present: false, values: vec![b"a", b"b", b"c"] });
            for _ in 0..400 {
                pair.mutation(ListChange::Insert { after, pivot: b"b", value: b"" });
            }
            let typed = Typed::decode(pair.value.as_deref().unwrap()).unwrap();
            let longest = typed.iter().map(|(name, _)| name.len()).max();
            assert!(longest < Some(150), "{longest:?}");
        }
    }
}
