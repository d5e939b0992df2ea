//! Decodes only the names that a mutation or query needs.
//!
//! All other elements stay raw bytes, in stretches between those names. So an operation on one field of a large hash at
//! most copies the rest, and allocates no elements for it. The result equals that of a full decode, byte for byte.

use super::crdt::{Head, Typed};
use super::large::is_large;
use crate::version::Version;

/// Elements that were validated but not decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UnparsedElements<'a> {
    /// The first name and the bytes of each stretch. No decoded name falls inside a stretch.
    stretches: Vec<(&'a [u8], &'a [u8])>,
    elements: usize,
}

impl<'a> UnparsedElements<'a> {
    /// Elements without bytes, which are only counted.
    pub(super) fn hidden(elements: usize) -> Self {
        Self { stretches: Vec::new(), elements }
    }

    /// How many elements.
    pub(super) fn len(&self) -> usize {
        self.elements
    }

    pub(super) fn bytes(&self) -> usize {
        self.stretches.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// A closure that appends the stretches before a name, or with `None` all remaining ones.
    pub(super) fn in_order(&self) -> impl FnMut(Option<&[u8]>, &mut Vec<u8>) {
        let mut left = self.stretches.iter().peekable();
        move |before, out| {
            while let Some((_, bytes)) = left.next_if(|(first, _)| before.is_none_or(|name| *first < name)) {
                out.extend_from_slice(bytes);
            }
        }
    }

    /// Adds the stretch from `begin` to `end`. Both positions are given as suffixes of the same buffer.
    fn add(&mut self, begin: Option<(&'a [u8], &'a [u8])>, end: &[u8]) {
        if let Some((name, from)) = begin {
            self.stretches.push((name, &from[..from.len() - end.len()]));
        }
    }
}

impl<'a> Typed<'a> {
    /// As `decode`, for a caller that reads and writes only these sorted names. `held`: this process wrote the value,
    /// so the order of its elements needs no check.
    pub(super) fn decode_some(value: &'a [u8], names: &[&[u8]], held: bool) -> Option<Self> {
        let (head, mut rest) = Head::decode(value).filter(|_| !is_large(value))?;
        let (mut elements, mut unparsed) = (Vec::new(), UnparsedElements::default());
        let mut names = names.iter().copied().peekable();
        let mut stretch = None;
        let mut last: Option<(&[u8], Version)> = None;
        for _ in 0..head.elements {
            let here = rest;
            let (name, element) = rest.element(&head.runs)?;
            if !held {
                let order = Some((name, element.version()));
                if last >= order {
                    return None;
                }
                last = order;
            }
            while names.next_if(|wanted| *wanted < name).is_some() {
                unparsed.add(stretch.take(), here.0);
            }
            if names.peek() == Some(&name) {
                unparsed.add(stretch.take(), here.0);
                elements.push(element);
            } else {
                unparsed.elements += 1;
                stretch = stretch.or(Some((name, here.0)));
            }
        }
        unparsed.add(stretch, rest.0);
        rest.0.is_empty().then_some(Self { head, elements, unparsed })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::cast_possible_truncation, reason = "names are drawn below 256")]

    use crate::id::ActorId;
    use crate::rng::Rng;
    use crate::value::join::merge;
    use crate::value::mutation::{Base, run};
    use crate::value::{Body, Entry, Hlc, Kind, Mutation, MutationOp, PutCondition, Typed, Version};
    use std::{borrow::Cow, time::Duration};

    fn stamp(at: u64, actor: u64) -> Version {
        Version { hlc: Hlc::at(crate::time::Wall(1_000) + Duration::from_millis(at)), actor: ActorId(actor) }
    }

    /// A hash that one process made of some of these names, in several edits.
    fn some_hash(rng: &mut Rng, actor: u64) -> Vec<u8> {
        let mut held: Option<(Version, Vec<u8>)> = None;
        for at in 1..=5 {
            let names: Vec<[u8; 1]> = (0..8).map(|_| [rng.below(30) as u8]).collect();
            let pairs = names.iter().map(|name| (&name[..], &b"value"[..])).collect();
            let mutation =
                Mutation { kind: Kind::Hash, change: MutationOp::Put { pairs, only: PutCondition::default() } };
            let entry = held.as_ref().map(|(version, value)| {
                let body = Body::Value(value);
                Entry { version: *version, expires_at: None, hold_until: None, body }
            });
            let wall = crate::time::Wall(0);
            let base = Base { ours: true, ..Base::new(entry, wall) };
            let value = run(&mutation, &base, stamp(at, actor)).unwrap().1.unwrap().encode().unwrap();
            held = Some((stamp(at, actor), value));
        }
        held.unwrap().1
    }

    #[test]
    fn a_change_of_some_names_makes_the_same_bytes_as_one_of_the_whole_value() {
        let mut rng = Rng::new(7);
        for _ in 0..2_000 {
            let sides = [some_hash(&mut rng, 1), some_hash(&mut rng, 2)];
            // Names that both sides wrote have two elements.
            let [one, other] = sides.each_ref().map(|side| Typed::decode(side).unwrap());
            let value = merge(one, other).encode().unwrap();
            let mut names: Vec<[u8; 1]> = (0..rng.below(6)).map(|_| [rng.below(32) as u8]).collect();
            names.sort_unstable();
            let asked: Vec<&[u8]> = names.iter().map(|name| &name[..]).collect();
            let mut whole = Typed::decode(&value).unwrap();
            let mut some = Typed::decode_some(&value, &asked, rng.below(2) == 0).unwrap();
            assert_eq!(some.encode().as_ref(), Some(&value));
            for name in &asked {
                assert_eq!(some.get(name), whole.get(name));
            }
            let new = |_: &&[u8]| (rng.below(3) > 0).then_some(Cow::Borrowed(&b"new"[..]));
            let changes: Vec<_> = asked.iter().map(new).collect();
            for typed in [&mut whole, &mut some] {
                let run = typed.head.runs[0];
                let changes = asked.iter().zip(&changes).map(|(name, value)| (Cow::Borrowed(*name), value.clone()));
                typed.replace(changes.collect(), run.last, run.id);
            }
            assert_eq!((some.encode(), some.is_empty()), (whole.encode(), whole.is_empty()));
            for cut in [value.len() - 1, value.len() / 2] {
                assert_eq!(Typed::decode_some(&value[..cut], &asked, true), None);
            }
        }
    }
}
