//! The values of one name in a B-tree, and their join. B-trees, messages and the disk all use this format.
//!
//! ```text
//! mutation 8 | run 16 | value length × 2 + whether it expires, as a varint | value | [expiry 8]
//! ```
//!
//! With `WITH_STATE` in the varint, a length of 4 bytes and a merge state come last.
//!
//! Concurrent values follow each other, the newest first. A name without values does not exist.

use super::page::{put_varint, take_varint};
use crate::time::Wall;
use crate::value::crdt::{Element, Head, NEVER, Reader, element_bytes};
use crate::value::merge_rules::state;
use crate::value::mutation::put;
use crate::version::{Hlc, Version};
use std::borrow::Cow;

/// Above twice the length of any value.
const WITH_STATE: usize = 1 << 27;

/// One value of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::value) struct Value<'a> {
    pub(in crate::value) at: Hlc,
    pub(in crate::value) run: Version,
    pub(in crate::value) bytes: &'a [u8],
    pub(in crate::value) expires_at: Wall,
    pub(in crate::value) state: &'a [u8],
}

impl<'a> Value<'a> {
    pub(super) fn of(element: &'a Element<'_>) -> Self {
        Self {
            at: element.at,
            run: element.run,
            bytes: &element.value,
            expires_at: element.expires_at,
            state: &element.state,
        }
    }

    pub(in crate::value) fn element(self, name: &'a [u8]) -> Element<'a> {
        let Self { at, run, bytes, expires_at, state } = self;
        Element {
            name: Cow::Borrowed(name),
            value: Cow::Borrowed(bytes),
            at,
            run,
            expires_at,
            state: Cow::Borrowed(state),
        }
    }

    fn version(&self) -> Version {
        Version { hlc: self.at, actor: self.run.actor }
    }

    pub(super) fn pack(&self, out: &mut Vec<u8>) {
        out.reserve(36 + self.bytes.len());
        for number in [self.at.0, self.run.hlc.0, self.run.actor.0] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        let mark = if self.state.is_empty() { 0 } else { WITH_STATE };
        put_varint(out, mark + 2 * self.bytes.len() + usize::from(self.expires_at != NEVER));
        out.extend_from_slice(self.bytes);
        if self.expires_at != NEVER {
            out.extend_from_slice(&self.expires_at.0.to_be_bytes());
        }
        if !self.state.is_empty() {
            put(out, self.state);
        }
    }
}

/// The values of a name, the newest first.
pub(super) fn values(packed: &[u8]) -> impl Iterator<Item = Value<'_>> {
    let mut rest = Reader(packed);
    std::iter::from_fn(move || {
        let (at, run) = (Hlc(rest.u64()?), rest.version()?);
        let (length, behind) = take_varint(rest.0)?;
        let (bytes, behind) = behind.split_at_checked((length & !WITH_STATE) / 2)?;
        rest.0 = behind;
        let expires_at = if length % 2 == 0 { NEVER } else { Wall(rest.u64()?) };
        Some(Value { at, run, bytes, expires_at, state: if length & WITH_STATE == 0 { &[] } else { rest.bytes()? } })
    })
}

/// The values of a name as elements without a name, the oldest first.
pub(super) fn siblings(packed: &[u8]) -> Vec<Element<'_>> {
    let mut siblings: Vec<_> = values(packed).map(|value| value.element(&[])).collect();
    siblings.reverse();
    siblings
}

/// The inverse of `siblings`.
pub(super) fn pack_siblings(siblings: &[Element<'_>], out: &mut Vec<u8>) {
    siblings.iter().rev().for_each(|element| Value::of(element).pack(out));
}

/// The value that reads return.
pub(in crate::value) fn newest(packed: &[u8]) -> Option<Value<'_>> {
    values(packed).next()
}

/// The bytes of the newest value.
pub(in crate::value) fn bytes(packed: &[u8]) -> &[u8] {
    newest(packed).map_or(&[], |value| value.bytes)
}

/// The size of a name with its values in a flat value.
pub(super) fn flat_bytes(name: &[u8], packed: &[u8]) -> u64 {
    values(packed).map(|value| element_bytes(name, value.bytes, value.expires_at, value.state) as u64).sum()
}

/// Joins the values that two copies have for a name, by the rule of `join::merge`.
pub(super) fn join((ours, our_head): (&[u8], &Head), (theirs, their_head): (&[u8], &Head)) -> Vec<u8> {
    let stays = |value: &Value<'_>, other: &[u8], other_head: &Head| {
        !other_head.knows(value.run, value.at) || values(other).any(|it| it.version() == value.version())
    };
    let mut kept: Vec<Value<'_>> = values(ours).filter(|value| stays(value, theirs, their_head)).collect();
    kept.extend(values(theirs).filter(|value| stays(value, ours, our_head)));
    kept.sort_unstable_by_key(|value| (value.version(), *value));
    let (mut siblings, mut packed): (Vec<Element<'_>>, _) = (Vec::new(), Vec::new());
    for element in kept.iter().map(|value| value.element(&[])) {
        match siblings.last_mut().filter(|last| last.version() == element.version()) {
            Some(same) => state::join(same, &element),
            None => siblings.push(element),
        }
    }
    state::refresh(our_head.kind, &mut siblings);
    pack_siblings(&siblings, &mut packed);
    packed
}
