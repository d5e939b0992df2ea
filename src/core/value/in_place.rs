//! Fast path for mutations that keep the length of a typed value: they update its bytes in place.
//!
//! Most mutations add to a counter, or give a field a value of the same length. They change a few bytes of one run and
//! of some elements, so the value is neither decoded nor copied. Invariant: the result equals that of `mutation::run`,
//! byte for byte. The tests check that.

use super::crdt::{ELEMENT, Element, HEADER, Head, Kind, RUN, Reader, Typed};
use super::field_expiry::has_expiries;
use super::large::is_large;
use super::merge_rules::has_merge_state;
use super::mutation::{Mutation, MutationOp, MutationResult, PutCondition, decide};
use super::partial_read::UnparsedElements;
use crate::version::Version;

/// Offset of the last mutation in a run. The sum follows it.
const LAST: usize = 16;
/// Offset of the two lengths, of name and value, in an element.
const LENGTHS: usize = 10;

/// Applies `mutation` to a live value that this process wrote as version `held`. `None`: nothing was changed, so use
/// `mutation::run`.
pub(crate) fn run(mutation: &Mutation<'_>, value: &mut [u8], held: Version, at: Version) -> Option<MutationResult> {
    if Kind::of_value(value) != Some(mutation.kind) || has_expiries(value) || is_large(value) || has_merge_state(value)
    {
        return None;
    }
    match &mutation.change {
        MutationOp::Add(amount) => add(value, *amount, held, at),
        MutationOp::Put { pairs, only } if pairs.len() == 1 && *only == PutCondition::default() => {
            let (name, new) = pairs[0];
            put(value, name, new, held, at)
        }
        // A stream mutation always adds bytes, and so does a first expiry.
        MutationOp::Stream(_) | MutationOp::Fields(_) => None,
        change => run_any(mutation.kind, change, value, held, at),
    }
}

/// The index and the sum of the run that ended with `held`, and the sum of all runs.
fn run_of(value: &[u8], held: Version) -> Option<(usize, i64, i128)> {
    let runs = usize::from(u16::from_be_bytes([value[10], value[11]]));
    let (mut found, mut total) = (None, 0);
    for (number, run) in value.get(HEADER..HEADER + runs * RUN)?.as_chunks::<RUN>().0.iter().enumerate() {
        let word = |at: usize| u64::from_be_bytes(run[at..at + 8].try_into().expect("eight bytes were sliced"));
        let sum = word(LAST + 8).cast_signed();
        total += i128::from(sum);
        if found.is_none() && word(LAST) == held.hlc.0 && word(8) == held.actor.0 {
            found = Some((number, sum));
        }
    }
    found.map(|(number, sum)| (number, sum, total))
}

/// Extends the run at index `number` with a mutation at `at`.
fn extend_run(value: &mut [u8], number: usize, at: Version, sum: i64) {
    let run = &mut value[HEADER + RUN * number + LAST..];
    run[..8].copy_from_slice(&at.hlc.0.to_be_bytes());
    run[8..16].copy_from_slice(&sum.to_be_bytes());
}

fn add(value: &mut [u8], amount: i64, held: Version, at: Version) -> Option<MutationResult> {
    let (number, sum, total) = run_of(value, held)?;
    // `mutation::run` handles sums beyond 64 bits.
    let (sum, total) = (sum.checked_add(amount)?, i64::try_from(total).ok()?.checked_add(amount)?);
    extend_run(value, number, at, sum);
    Some(MutationResult::Number(total))
}

fn put(value: &mut [u8], name: &[u8], new: &[u8], held: Version, at: Version) -> Option<MutationResult> {
    let (number, sum, _) = run_of(value, held)?;
    let runs = usize::from(u16::from_be_bytes([value[10], value[11]]));
    let (mut offset, mut found) = (HEADER + runs * RUN, None);
    while offset < value.len() {
        let lengths = value.get(offset + LENGTHS..offset + ELEMENT)?;
        let length = |at: usize| u32::from_be_bytes(lengths[at..at + 4].try_into().expect("four bytes were sliced"));
        let (name_length, value_length) = (length(0) as usize, length(4) as usize);
        let value_at = offset + ELEMENT + name_length;
        let is_match = value.get(offset + ELEMENT..value_at)? == name;
        match found {
            // The name has a concurrent value. Replacing both changes the length.
            Some(_) if is_match => return None,
            Some(_) => break,
            None if is_match && value_length == new.len() => found = Some((offset, value_at)),
            None if is_match => return None,
            None => {}
        }
        offset = value_at + value_length;
    }
    let (offset, value_at) = found?;
    let old = value.get_mut(value_at..value_at + new.len())?;
    let changed = u64::from(old != new);
    old.copy_from_slice(new);
    value[offset..][..8].copy_from_slice(&at.hlc.0.to_be_bytes());
    value[offset + 8..][..2].copy_from_slice(&u16::try_from(number).ok()?.to_be_bytes());
    extend_run(value, number, at, sum);
    Some(MutationResult::Names { added: 0, changed })
}

fn run_any(
    kind: Kind,
    change: &MutationOp<'_>,
    value: &mut [u8],
    held: Version,
    at: Version,
) -> Option<MutationResult> {
    let names = change.names()?;
    let (head, rest) = Head::decode(value)?;
    let (number, before, _) = run_of(value, held)?;
    let (offsets, elements): (Vec<usize>, Vec<Element<'_>>) = find(&names, value, &head, rest)?.into_iter().unzip();
    let typed = Typed { head, elements, unparsed: UnparsedElements::default() };
    let (answer, changes, _) = decide(kind, change, &typed, at);
    let mut writes = Vec::new();
    for (name, new) in changes? {
        let element = typed.elements.binary_search_by(|element| element.name.cmp(&name)).ok()?;
        let new = new.filter(|new| new.len() == typed.elements[element].value.len())?;
        writes.push((offsets[element], name.len(), new));
    }
    for (offset, name, new) in writes {
        value[offset..][..8].copy_from_slice(&at.hlc.0.to_be_bytes());
        value[offset + 8..][..2].copy_from_slice(&u16::try_from(number).ok()?.to_be_bytes());
        value[offset + ELEMENT + name..][..new.len()].copy_from_slice(&new);
    }
    extend_run(value, number, at, before);
    Some(answer)
}

/// The offsets and elements of these sorted names. `None`: a name is missing, or has concurrent values.
fn find<'a>(names: &[&[u8]], value: &'a [u8], head: &Head, mut rest: Reader<'a>) -> Option<Vec<(usize, Element<'a>)>> {
    let mut found: Vec<(usize, Element<'a>)> = Vec::with_capacity(names.len());
    let mut names = names.iter().peekable();
    for _ in 0..head.elements {
        let offset = value.len() - rest.0.len();
        let (name, element) = rest.element(&head.runs)?;
        if found.last().is_some_and(|(_, last)| *last.name == *name) {
            return None;
        }
        let Some(wanted) = names.peek() else { break };
        if name > **wanted {
            return None;
        }
        if name == **wanted {
            found.push((offset, element));
            while names.next_if(|wanted| **wanted == name).is_some() {}
        }
    }
    names.peek().is_none().then_some(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::cast_possible_truncation, reason = "numbers are drawn below 256")]

    use super::*;
    use crate::id::ActorId;
    use crate::rng::Rng;
    use crate::time::Wall;
    use crate::value::join::merge;
    use crate::value::mutation::{Base, run as run_anew, score_bytes};
    use crate::value::{Body, Entry, Hlc, MutationOp, Pairs, PutCondition};

    fn stamp(at: u64, actor: u64) -> Version {
        Version { hlc: Hlc(at), actor: ActorId(actor) }
    }

    fn anew(mutation: &Mutation<'_>, held: Option<(Version, &[u8])>, at: Version) -> (MutationResult, Option<Vec<u8>>) {
        let entry = held.map(|(version, value)| {
            let body = Body::Value(value);
            Entry { version, expires_at: None, hold_until: None, body }
        });
        let base = Base { ours: true, ..Base::new(entry, Wall(0)) };
        let (answer, typed) = run_anew(mutation, &base, at).unwrap();
        (answer, typed.map(|typed| typed.encode().unwrap()))
    }

    /// Two processes edit a value apart, and then both copies are joined.
    fn joined(kind: Kind, rng: &mut Rng) -> Vec<u8> {
        let sides = [1, 2].map(|actor| {
            let mut held: Option<(Version, Vec<u8>)> = None;
            for at in 1..=4 {
                let (names, value) = ([rng.below(12) as u8], score_bytes(at as f64));
                let change = match kind {
                    Kind::Counter => MutationOp::Add(rng.below(9).cast_signed()),
                    Kind::Set => MutationOp::Put { pairs: Pairs::one(&names, b""), only: PutCondition::default() },
                    _ => MutationOp::Put { pairs: Pairs::one(&names, &value), only: PutCondition::default() },
                };
                let (_, value) = anew(
                    &Mutation { kind, change },
                    held.as_ref().map(|(version, value)| (*version, &value[..])),
                    stamp(at, actor),
                );
                held = Some((stamp(at, actor), value.unwrap()));
            }
            held.unwrap().1
        });
        let [one, other] = sides.each_ref().map(|side| Typed::decode(side).unwrap());
        merge(one, other).encode().unwrap()
    }

    #[test]
    fn an_edit_in_place_gives_the_same_bytes_and_answer_as_a_full_one() {
        let mut rng = Rng::new(11);
        let mut in_place = [0; 4];
        for _ in 0..4_000 {
            let number = rng.below(4) as usize;
            let kind = [Kind::Counter, Kind::Set, Kind::Hash, Kind::SortedSet][number];
            let value = joined(kind, &mut rng);
            let (held, at) = (stamp(4, 1 + rng.below(3)), stamp(9, 1));
            let names: Vec<[u8; 1]> = (0..=rng.below(3)).map(|_| [rng.below(12) as u8]).collect();
            let new = vec![b'1'; if rng.below(4) == 0 { 7 } else { 8 }];
            let only =
                PutCondition { greater: rng.below(4) == 0, absent: rng.below(8) == 0, ..PutCondition::default() };
            let pairs = names.iter().map(|name| (&name[..], if kind == Kind::Set { &b""[..] } else { &new[..] }));
            let change = match (kind, rng.below(5)) {
                (Kind::Counter, 0) => MutationOp::Add(i64::MAX),
                (Kind::Counter, _) => MutationOp::Add(-3),
                (Kind::SortedSet, 0) => MutationOp::Raise { name: &names[0], amount: 1.5, only },
                (Kind::Hash, 0) => MutationOp::AddTo { name: &names[0], amount: 1 },
                (_, 1) => MutationOp::Remove(names.iter().map(|name| &name[..]).collect()),
                _ => MutationOp::Put { pairs: pairs.collect(), only },
            };
            let mutation = Mutation { kind, change };
            let mut edited = value.clone();
            match run(&mutation, &mut edited, held, at) {
                Some(answer) => {
                    assert_eq!((answer, Some(edited)), anew(&mutation, Some((held, &value)), at), "{mutation:?}");
                    in_place[number] += 1;
                }
                None => assert_eq!(edited, value, "{mutation:?}"),
            }
        }
        assert!(in_place.iter().all(|count| *count > 40), "{in_place:?}");
    }
}
