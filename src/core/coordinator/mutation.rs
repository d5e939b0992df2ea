//! Mutations of typed values, such as `HSET` or `INCR`. The key's first live owner applies the mutation to the newest
//! value of a quorum, and writes the result.
//!
//! A mutation runs as a conditional write (`conditional`). So clients of different nodes meet at one node, and each
//! sees the mutations of the others. The owner replicates the resulting value, or a patch. A replica with mutations
//! that this node has not seen merges both copies (`replica`). Its response counts as a vote, because it holds this
//! mutation too. A mutation that changes nothing writes nothing.

use super::admission::expiry_in;
use super::conditional::evaluation::{Answer, Change, Draft, Evaluation};
use super::derived::{ReadProof, advance_in};
use super::large::{needs_btree, rejected};
use super::request::{Refused, refused};
use super::write::Expiry;
use crate::context::Context;
use crate::context::routes::Route;
use crate::context::snapshots::Turn;
use crate::limits::VALUE_BYTES_MAX;
use crate::replica::{Advance, Stamp};
use crate::scratch::Scratch;
use crate::storage::NamespaceSlot;
use crate::time::Wall;
use crate::value::crdt::{grows, latest_run};
use crate::value::field_expiry::expires_within;
use crate::value::join::newer_first;
use crate::value::large::Rejection;
use crate::value::mutation::{Base, WrongKind, run};
use crate::value::patch::{self, Patch};
use crate::value::{Body, Entry, Hlc, Joined, Kind, Mutation, MutationOp, MutationResult, Version, in_place, join};
use crate::wire::client::{Status, Ttl};
use crate::wire::peer::KeyRef;
use std::borrow::Cow;

/// A mutation, and the result of the quorum read that precedes it.
#[derive(Clone, Copy)]
pub(super) struct MutationInput<'a> {
    /// The encoded `Mutation`.
    pub(super) bytes: &'a [u8],
    /// The TTL for a key that the mutation creates.
    pub(super) new_ttl: Ttl,
    /// The newest entry of the quorum.
    pub(super) found: Option<&'a Entry<'a>>,
    /// The newest version that the quorum holds or may have forgotten.
    pub(super) known: Version,
    pub(super) proof: ReadProof,
    pub(super) draft: Option<Draft<'a>>,
}

/// The new value that a mutation produced.
pub(super) struct Mutated {
    pub(super) value: Scratch,
    /// A patch for owners that hold the previous value, if it is much shorter than the new value.
    pub(super) patch: Option<Vec<u8>>,
    pub(super) expiry: Expiry,
    pub(super) at: Version,
}

/// Runs a mutation on the quorum's value merged with the local one, or on the draft.
pub(super) fn evaluate_mutation(
    cx: &mut Context,
    (slot, key, copies): (NamespaceSlot, &KeyRef<'_>, u8),
    input: MutationInput<'_>,
) -> Result<Evaluation, Refused> {
    let (answer, version, new) = apply_mutation(cx, slot, key, copies, input)?;
    let Some(Mutated { value, patch, expiry, at }) = new else {
        return Ok(Evaluation::Unchanged(Answer::value(Status::Ok, version, answer)));
    };
    let (value, stamp, answer) = (Some(value), Stamp::Mutated(at.hlc), Some(answer));
    Ok(Evaluation::Change(Change { value, expiry, stamp, patch, answer, is_edit: true }))
}

/// Applies a mutation without storing anything. Returns its encoded result, the version that it found (`ZERO`: no
/// value), and the new value if there is one.
pub(super) fn apply_mutation(
    cx: &mut Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    copies: u8,
    MutationInput { bytes: mutation_bytes, new_ttl, found, known, proof, draft }: MutationInput<'_>,
) -> Result<(Scratch, Version, Option<Mutated>), Refused> {
    let Some(mutation) = Mutation::decode(mutation_bytes) else {
        return Err(refused(Status::Unsupported, "this node does not know such a change of a value: upgrade it"));
    };
    let wall = cx.replica.served_until(cx.now);
    let rules = cx.replica.rules(key.namespace);
    let (value_max, merge_time) = rules.map_or((0, None), |it| (it.value_max, it.merge_time(wall)));
    let new_key = expiry_in(cx, key.namespace, if new_ttl == Ttl::Keep { Ttl::Default } else { new_ttl })?;
    let has_value = found.is_some_and(|found| found.is_live(wall));
    let advance = match proof.advance_of_mutation(&mutation.change) {
        Err(_) if !has_value => Advance::Ticks(0),
        advance => advance_in(rules, mutation.kind, advance?),
    };

    let (at, has_own, forgotten) = cx.replica.stamp_mutation(cx.now, slot, key, known, has_value, advance);
    let has_own = has_own.is_some();
    let own = draft.map(|draft| draft.entry).or_else(|| has_own.then(|| cx.replica.held(slot, key))?);
    let mut joined = Vec::new();
    let entry = match (own, found) {
        (Some(own), Some(found)) => {
            let (newer, older) = newer_first(*found, own, |entry| entry.version);
            match join(&newer, &older) {
                // `with_btree` has joined large copies already.
                Joined::Newer | Joined::NeedsElements => Some(newer),
                Joined::Older => Some(older),
                Joined::Both(bytes) => {
                    joined = bytes;
                    Some(Entry { body: Body::Value(&joined), ..newer })
                }
            }
        }
        (own, found) => own.or(found.copied()),
    };
    // The value contains this node's last mutation, so an addition to a counter may continue the same run.
    let ours = joined.is_empty()
        && own.is_some_and(|own| own.version.actor == at.actor && entry.is_some_and(|it| it.version == own.version));
    let small = entry.filter(|entry| ours && entry.is_live(wall) && entry.body.len() < patch::FROM_BYTES);
    if let Some(entry) =
        small.filter(|entry| merge_time.is_none() && !needs_btree(cx, key, Some(entry), mutation_bytes))
        && let Some((answer, new)) = edit_copy(&mutation, &entry, at)
    {
        return Ok((answer.encode_reused(), entry.version, Some(new)));
    }
    let has_own_mutations = cx.replica.has_own_mutations(slot, key);
    let resumes = entry.filter(|_| has_own_mutations && own.is_some()).and_then(|entry| match entry.body {
        Body::Value(value) => latest_run(value, at.actor).map(|(_, last)| last).filter(|last| *last != entry.version),
        Body::Tombstone => None,
    });
    let reclaims_fields =
        merge_time.is_some() && mutation == Mutation { kind: Kind::Hash, change: MutationOp::Reclaim };
    let expired_by = if reclaims_fields { wall - cx.replica.field_grace(slot) } else { wall };
    let is_refill = entry.is_none() && is_refill(cx, slot, key, known);
    let base = Base {
        entry,
        wall: expired_by,
        forgotten,
        is_refill,
        ours,
        resumes,
        merge_time,
        expires_at: new_key.of(Hlc::at(wall)),
    };
    let version = entry.filter(|entry| entry.is_live(wall)).map_or(Version::ZERO, |entry| entry.version);
    let is_own = joined.is_empty() && entry.map(|it| it.version) == own.map(|it| it.version);
    if let Some(query) = mutation.snapshot_query() {
        let live = cx.replica.large(slot, key).filter(|_| is_own && version != Version::ZERO).zip(Some(version));
        let (setting, spare_bytes) = (cx.replica.setting(key), cx.replica.spare_bytes());
        let turn = Turn { hash: key.hash, kind: mutation.kind, live, setting, now: cx.now.mono, wall, spare_bytes };
        if let Some(answer) = cx.snapshots.readers.answer(query, &turn) {
            return Ok((answer.map_err(|rejection| rejected(rejection, value_max))?.encode_reused(), version, None));
        }
    }
    if is_own && needs_btree(cx, key, entry.as_ref(), mutation_bytes) {
        let large = draft.map_or_else(|| cx.replica.large(slot, key), |draft| draft.large);
        let ran = cx.replica.setting(key).run(large, &mutation, &base, at);
        let (answer, new) = ran.map_err(|rejection| rejected(rejection, value_max))?;
        let new = new.map(|(value, expires_at)| Mutated {
            value: value.into(),
            patch: None,
            expiry: expires_at.map_or(Expiry::Never, Expiry::At),
            at,
        });
        return Ok((answer.encode_reused(), version, new));
    }
    let (answer, typed) = run(&mutation, &base, at).map_err(|WrongKind| rejected(Rejection::WrongKind, value_max))?;
    let Some(typed) = typed else { return Ok((answer.encode_reused(), version, None)) };
    // A value that already exceeds the limit may still shrink.
    let grows = |after: &[u8]| match entry.map(|entry| entry.body) {
        Some(Body::Value(before)) => grows(before, after),
        Some(Body::Tombstone) | None => true,
    };
    // The limit of a string applies to its text, which has been checked.
    let most = if typed.kind() == Kind::String { VALUE_BYTES_MAX } else { mutation.max_value_bytes(value_max) };
    let value = typed.encode().filter(|bytes| bytes.len() <= most as usize || !grows(bytes)).ok_or_else(|| {
        let message = format!(
            "the value would have more than {most} bytes, and its namespace allows {value_max} (value_max): remove elements, or \
             spread them over several keys"
        );
        Refused(Status::TooLarge, Cow::Owned(message))
    })?;
    let expiry = typed.expires_at().map_or(Expiry::Never, Expiry::At);
    // The other owners usually hold the same value, so they can apply the mutation themselves.
    let is_base = |entry: &Entry<'_>| {
        // A patch runs without a clock, so it would keep expired fields.
        let fits = |value| Kind::of_value(value) == Some(mutation.kind) && !expires_within(value, Wall(0)..=wall);
        own.is_some_and(|own| own.version == entry.version)
            && entry.is_live(wall)
            && matches!(entry.body, Body::Value(value) if fits(value))
    };
    let has_others = copies > 1 || cx.view.other_layout.is_some();
    let time = (mutation.kind == Kind::Stream).then_some(wall).or(merge_time.map(|time| time.wall));
    let mut patch = entry
        .filter(|entry| has_others && joined.is_empty() && resumes.is_none() && is_base(entry))
        .and_then(|base| Patch::encode(base.version, ours, mutation_bytes, &typed, &value, at, time));
    patch.iter_mut().zip(merge_time).for_each(|(patch, time)| Patch::set_merge_rules(patch, time.is_session));
    Ok((answer.encode_reused(), version, Some(Mutated { value: value.into(), patch, expiry, at })))
}

/// `Base::is_refill` of a key without an entry. `known` is the newest version that the quorum may have forgotten.
pub(super) fn is_refill(cx: &Context, slot: NamespaceSlot, key: &KeyRef<'_>, known: Version) -> bool {
    cx.replica.rules(key.namespace).is_some_and(|rules| rules.has_merge_rules && rules.evicts())
        && cx.replica.forgotten(slot, key).max(known) > cx.replica.flushed(slot)
}

/// Applies a mutation to a copy of the bytes of `entry`, without decoding them. `None`: the length would change.
#[inline]
fn edit_copy(mutation: &Mutation<'_>, entry: &Entry<'_>, at: Version) -> Option<(MutationResult, Mutated)> {
    if matches!(mutation.change, MutationOp::Query(_)) {
        return None;
    }
    let mut value = Scratch::from(entry.value());
    let answer = in_place::run(mutation, &mut value, entry.version, at)?;
    Some((answer, Mutated { value, patch: None, expiry: entry.expires_at.map_or(Expiry::Never, Expiry::At), at }))
}

/// Checks that this node may mutate a key with these owners.
pub(super) fn check_owner(cx: &Context, Route { owners, me, .. }: &Route) -> Result<(), Refused> {
    if !owners.contains(me) && cx.view.other_layout.is_some() {
        // Nodes switch layouts at different times. The caller retries at another node.
        return Err(refused(Status::NotOwner, "the layout changes, and the key has other owners now: ask again"));
    }
    if !owners.contains(me) {
        // Without a replica this node would start from an empty value, and return wrong counts.
        return Err(refused(
            Status::Unavailable { need: 1, have: 0 },
            "no owner of the key can be reached, and only they change counters, hashes and sets: repeat later",
        ));
    }
    Ok(())
}
