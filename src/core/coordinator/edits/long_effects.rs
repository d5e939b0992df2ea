//! The proposer's side of a long delta (commit/README.md, "Long effects"). It chooses the version and the run at the
//! first chunk, so that all voters make the same collection.

use super::group::refusal_of;
use super::parts::Obstacle;
use crate::commit::{OwnedChunk, ProposedKey, chunks};
use crate::context::Context;
use crate::coordinator::derived::advance_in;
use crate::coordinator::mutation::is_refill;
use crate::id::TransactionId;
use crate::replica::{Advance, NamespaceRules, Stamp};
use crate::time::Wall;
use crate::value::crdt::latest_run;
use crate::value::large::Staged;
use crate::value::mutation::Base;
use crate::value::{Hlc, Mutation, MutationOp, OwnedEntry, Start, Version};
use crate::wire::commit::Chunk;
use crate::wire::peer::KeyRef;

/// A chunk as its sender has sent it, and what this copy knows of its key.
pub(super) struct SentChunk<'a> {
    pub(super) holder: (TransactionId, u32),
    pub(super) index: u32,
    pub(super) is_last: bool,
    pub(super) delta: &'a [u8],
    /// The version must be above this one.
    pub(super) floor: Version,
    pub(super) is_live: bool,
}

/// The version of a long delta, and the header that its first chunk carries.
fn begin(
    cx: &mut Context,
    rules: &NamespaceRules,
    key: &KeyRef<'_>,
    sent: &SentChunk<'_>,
) -> Option<(Version, Vec<u8>)> {
    let (slot, mutation) = (rules.slot, &Mutation::decode(sent.delta)?);
    let MutationOp::Delta(delta) = &mutation.change else { return None };
    // New elements must survive a delete that the read has missed.
    let advance = advance_in(Some(rules), mutation.kind, Advance::ToClock);
    let is_derived = sent.is_live && delta.start == Start::Continue;
    let (at, _, forgotten) = cx.replica.stamp_mutation(cx.now, slot, key, sent.floor, is_derived, advance);
    let at = if delta.start == Start::Replace { cx.replica.stamp(cx.now, at.hlc) } else { at };
    let held = cx.replica.held(slot, key).filter(|_| delta.start != Start::Replace);
    let ours = held.is_some_and(|held| held.version.actor == at.actor);
    let resumes = held.filter(|_| !ours && cx.replica.has_own_mutations(slot, key));
    let resumes = resumes.and_then(|held| latest_run(held.value(), at.actor)).map(|(_, last)| last);
    let is_refill = held.is_none() && is_refill(cx, slot, key, sent.floor);
    let base = Base { forgotten, is_refill, ours, resumes, ..Base::new(held, Wall(0)) };
    let header = Staged::first_header(&cx.replica.setting(key), cx.replica.large(slot, key), mutation, &base, at)?;
    (at > sent.floor).then_some((at, header))
}

/// Applies a chunk here, and adds it to the proposal for its key. The last one gives that key its effect.
pub(super) fn propose<'a>(
    cx: &mut Context,
    rules: &NamespaceRules,
    key: &KeyRef<'_>,
    sent: &SentChunk<'a>,
    proposed: &mut ProposedKey<'a>,
) -> Result<(), Obstacle> {
    let (&SentChunk { holder: (holder, lease_ms), index, delta, .. }, base) = (sent, proposed.key.base);
    let (at, header) = match cx.snapshots.effects.get(&(key.hash, holder)) {
        _ if index == 0 => begin(cx, rules, key, sent).ok_or(Obstacle::Declined)?,
        Some(kept) if kept.base == base => (kept.staged.at(), Vec::new()),
        _ => return Err(Obstacle::Behind),
    };
    let chunk = OwnedChunk { chunk: Chunk { at, index, lease_ms, header: &[], delta }, header };
    if sent.is_last {
        let staged = chunks::finish(cx, key, holder, &chunk.as_chunk()).ok_or(Obstacle::Behind)?;
        let (value, expires_at) = staged.value(&cx.replica.setting(key)).ok_or(Obstacle::Declined)?;
        // The eviction watermark of a full cache may have passed the version of the first chunk.
        let version = if sent.is_live { at } else { cx.replica.stamp(cx.now, at.hlc) };
        let stamped =
            cx.replica.stamped(cx.now, rules.slot, key, Some(&value), Stamp::Reserved(version), |_: Hlc| expires_at);
        let effect = OwnedEntry::from(&stamped.ok_or(Obstacle::Declined)?.as_entry());
        proposed.key.elements = effect.as_entry().is_large().then(|| Box::new(staged.into_large()));
        proposed.key.effect = Some(effect);
    } else {
        let is_added = chunks::add(cx, (rules.slot, key), (holder, base), &chunk.as_chunk());
        is_added.map_err(|unfit| Obstacle::Refused(refusal_of(cx, rules, unfit)))?.ok_or(Obstacle::Behind)?;
    }
    proposed.chunk = Some(Box::new(chunk));
    Ok(())
}
