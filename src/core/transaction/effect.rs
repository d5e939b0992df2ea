//! Effects: what a transaction writes to one key, and the entry that an owner makes of it.
//!
//! A locked key's effect has a reserved version, and is never stamped again. Otherwise a replay could undo a later
//! delete. So an effect counts once, however often it arrives and whichever owners apply it.

use super::step::{Reservation, Writer, optional};
use crate::time::Wall;
use crate::value::crdt::{Reader, has_seen, last_of_run};
use crate::value::join::{covers, wins};
use crate::value::merge_rules::string;
use crate::value::mutation::{Base, run, with_empty_run};
use crate::value::patch::Patch;
use crate::value::{Body, Entry, Kind, Mutation, MutationOp, OwnedEntry, Start, Version};

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// Writes a string.
    Put {
        /// The string.
        value: &'a [u8],
        /// Its expiry.
        expires_at: Option<Wall>,
    },
    /// Deletes the key.
    Delete,
    /// An encoded `Mutation` whose operation is a `Delta`.
    Delta(&'a [u8]),
    /// Gives the base, which is a string, another expiry.
    Touch {
        /// That expiry.
        expires_at: Option<Wall>,
    },
    /// A part of a long delta. The owner applies the parts to a snapshot, and the last one replaces the entry with it.
    Part {
        /// The number of earlier parts.
        index: u32,
        /// Whether it is the last one, which changes no name.
        is_last: bool,
        /// As `Delta`, with some of the names. A later part may change a name again.
        delta: &'a [u8],
    },
}

/// Applies a delta to a B-tree. Returns the new value and the expiry of its entry; `None` if the delta is rejected.
pub(crate) type OnTree<'a> = &'a dyn Fn(&Mutation<'_>, &Base<'_>) -> Option<(Vec<u8>, Option<Wall>)>;

/// What an owner does with an effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Write this entry. Owners that hold the base can make it of the patch.
    Write { entry: OwnedEntry, patch: Option<Vec<u8>> },
    /// The copy has changed since the grant. Write this entry with a new version above its own.
    Rebased(OwnedEntry),
    /// The copy has later mutations. Join this entry with it, and replicate the result.
    Join(OwnedEntry),
    /// The copy includes the effect. Replicate it, because the earlier write may have missed its quorum.
    Included,
    /// A later write has replaced the effect, or its base was evicted.
    Superseded,
}

impl<'a> Effect<'a> {
    /// The size of its payload.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put { value: bytes, .. } | Self::Delta(bytes) | Self::Part { delta: bytes, .. } => bytes.len(),
            Self::Delete | Self::Touch { .. } => 0,
        }
    }

    /// The encoded mutation of a delta, or of a part of one.
    pub(crate) fn delta(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Delta(delta) | Self::Part { delta, .. } => Some(delta),
            Self::Put { .. } | Self::Delete | Self::Touch { .. } => None,
        }
    }

    /// Whether its result has an expiry.
    pub(crate) fn has_expiry(&self) -> bool {
        match *self {
            Self::Put { expires_at, .. } | Self::Touch { expires_at } => expires_at.is_some(),
            Self::Delete => false,
            Self::Delta(bytes) | Self::Part { delta: bytes, .. } => Mutation::decode(bytes)
                .is_some_and(|it| matches!(it.change, MutationOp::Delta(delta) if delta.expires_at.is_some())),
        }
    }

    /// Appends the effect as the last field of a step.
    pub(super) fn encode<'w>(&self, out: &'w mut Writer) -> &'w mut Writer {
        match *self {
            Self::Put { value, expires_at } => out.u8(0).optional(expires_at.map(|at| at.0)).raw(value),
            Self::Delete => out.u8(1),
            Self::Delta(mutation) => out.u8(2).raw(mutation),
            Self::Touch { expires_at } => out.u8(3).optional(expires_at.map(|at| at.0)),
            Self::Part { index, is_last, delta } => out.u8(4).u32(index).u8(is_last).raw(delta),
        }
    }

    pub(super) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        match rest.u8()? {
            0 => Some(Self::Put { expires_at: optional(rest)?.map(Wall), value: rest.0 }),
            1 => Some(Self::Delete),
            2 => Some(Self::Delta(rest.0)),
            3 => Some(Self::Touch { expires_at: optional(rest)?.map(Wall) }),
            4 => Some(Self::Part { index: rest.u32()?, is_last: rest.u8()? == 1, delta: rest.0 }),
            _ => None,
        }
    }

    /// Whether the effect builds on a value that has never reached this copy. The arguments are as for `resolve`.
    pub(crate) fn lacks_base(&self, reserved: &Reservation, held: Option<&Entry<'_>>, known: Version) -> bool {
        let Some(bytes) = self.delta() else {
            return matches!(self, Self::Touch { .. }) && !covers(known, reserved.base);
        };
        let replaces =
            |mutation: Mutation<'_>| matches!(mutation.change, MutationOp::Delta(it) if it.start == Start::Replace);
        let has_base = match (held, reserved.run) {
            (Some(held @ Entry { body: Body::Value(value), .. }), Some((first, last))) if kind_of(held).is_some() => {
                has_seen(value, first, last.hlc)
            }
            _ => covers(known, reserved.base),
        };
        !has_base && !Mutation::decode(bytes).is_some_and(replaces)
    }

    /// Resolves the effect against an owner's copy. `known` is the newest version that the owners hold or may have
    /// forgotten. With `tree` a delta runs on a B-tree. `None`: the effect is malformed.
    pub(crate) fn resolve(
        &self,
        reserved: &Reservation,
        held: Option<&Entry<'_>>,
        known: Version,
        tree: Option<OnTree<'_>>,
    ) -> Option<Resolution> {
        let at = reserved.at;
        let entry = |value, expires_at| OwnedEntry { version: at, expires_at, hold_until: None, value };
        let bytes = match *self {
            Self::Put { value, expires_at } => {
                return Some(replace(entry(Some(value.into()), expires_at), held, known));
            }
            Self::Delete => return Some(replace(entry(None, None), held, known)),
            Self::Touch { expires_at } => {
                return Some(match held.map(|held| (held.version, held.body)) {
                    Some((version, _)) if version == at => Resolution::Included,
                    Some((version, Body::Value(value))) if version == reserved.base => {
                        Resolution::Write { entry: entry(Some(string::text(value).into()), expires_at), patch: None }
                    }
                    _ => Resolution::Superseded,
                });
            }
            Self::Delta(bytes) | Self::Part { delta: bytes, .. } => bytes,
        };
        let mutation = Mutation::decode(bytes)?;
        let MutationOp::Delta(delta) = &mutation.change else { return None };
        let apply = |held: Option<&Entry<'_>>, last: Option<Version>| {
            let ours = last.is_some() && last == held.map(|held| held.version);
            let (forgotten, resumes) = (reserved.forgotten, last.filter(|_| !ours));
            let base =
                Base { forgotten, is_refill: reserved.is_refill, ours, resumes, ..Base::new(held.copied(), Wall(0)) };
            if let Some(tree) = tree {
                let (value, expires_at) = tree(&mutation, &base)?;
                return Some((entry(Some(value.into()), expires_at), None));
            }
            let typed = run(&mutation, &base, at).ok()?.1?;
            let value = typed.encode()?;
            let is_patchable = |held: &&Entry<'_>| kind_of(held) == Some(mutation.kind) && resumes.is_none();
            let patch = held.filter(is_patchable).filter(|_| delta.start == Start::Continue);
            let patch = patch.and_then(|held| Patch::encode(held.version, ours, bytes, &typed, &value, at, None));
            Some((entry(Some(value.into()), typed.expires_at()), patch))
        };
        if delta.start == Start::Replace {
            // A later edit has changed the version. A join would need all parts of a long effect again.
            if held.is_some_and(|held| kind_of(held).is_some() && has_seen(held.value(), at, at.hlc)) {
                return Some(Resolution::Included);
            }
            return Some(replace(apply(None, None)?.0, held, known));
        }
        let Some(held) = held else {
            // A delta on an evicted base would leave a part of the value, perhaps without its expiry.
            if delta.start == Start::Continue && covers(known, reserved.base) || covers(known, at) {
                return Some(Resolution::Superseded);
            }
            let (entry, patch) = apply(None, None)?;
            // A base that no owner has evicted was lost with its only copy. The transaction must not be lost with it.
            // An emptied base gives other bytes too, and the reserved version must name only one value.
            let is_lost = delta.start == Start::Continue || reserved.base != Version::ZERO;
            return Some(if is_lost { Resolution::Rebased(entry) } else { Resolution::Write { entry, patch } });
        };
        if held.version == reserved.base {
            let last = reserved.run.map(|(_, last)| last);
            return apply(Some(held), last).map(|(entry, patch)| Resolution::Write { entry, patch });
        }
        let value = if let Body::Value(value) = held.body { value } else { &[] };
        let is_in = |run: Version| has_seen(value, run, at.hlc);
        // An equal version proves nothing, because edits after a lease can reach the reserved one.
        if is_in(at) || reserved.run.is_some_and(|(first, _)| is_in(first)) {
            return Some(Resolution::Included);
        }
        if !kind_of(held).is_some_and(|kind| kind.merges_with(mutation.kind)) && covers(held.version, at) {
            return Some(Resolution::Superseded);
        }
        // A run may go on only from its reserved end. Otherwise the value would claim mutations that it lacks.
        let last = reserved.run.and_then(|(first, last)| last_of_run(value, first).filter(|now| *now == last));
        let (entry, _) = apply(Some(held), last)?;
        Some(Resolution::Rebased(OwnedEntry { version: at.max(held.version), ..entry }))
    }
}

fn kind_of(entry: &Entry<'_>) -> Option<Kind> {
    if let Body::Value(value) = entry.body { Kind::of_value(value) } else { None }
}

/// Resolves an effect that does not depend on its base.
fn replace(entry: OwnedEntry, held: Option<&Entry<'_>>, known: Version) -> Resolution {
    match held {
        Some(held) if held.version == entry.version => Resolution::Included,
        Some(held) if wins(entry.version, held.version) => Resolution::Write { entry, patch: None },
        Some(held) if kind_of(held).is_some() => Resolution::Join(entry),
        None if !covers(known, entry.version) => Resolution::Write { entry, patch: None },
        Some(_) | None => Resolution::Superseded,
    }
}

/// The entry with a new, empty run of `actor`'s process, just above its version; `None` for a string.
///
/// A deciding owner stores it when a lease ends with a reservation open. Its later mutations then continue the new run.
/// In the old run they would claim to have seen the reserved version, and a late effect would be dropped.
pub(crate) fn with_new_run(held: &Entry<'_>, actor: crate::id::ActorId) -> Option<OwnedEntry> {
    let Body::Value(value) = held.body else { return None };
    let version = Version { hlc: held.version.hlc.next(), actor };
    let value = with_empty_run(value, version)?;
    Some(OwnedEntry { version, value: Some(value.into()), ..OwnedEntry::from(held) })
}
