//! Applies the chunks of a long delta to a snapshot, so that each takes a short turn (README.md, "Long effects"). The
//! proposer and each voter do the same. No entry changes before the commit.

use super::Unfit;
use crate::context::Context;
use crate::context::snapshots::{Holder, StagedEffect};
use crate::id::TransactionId;
use crate::storage::{Full, NamespaceSlot};
use crate::transaction::LEASE_MAX;
use crate::value::large::Staged;
use crate::value::{Mutation, MutationOp, Start, Version};
use crate::wire::commit::Chunk;
use crate::wire::peer::KeyRef;
use std::time::Duration;

/// A chunk needs up to this multiple of its size in the B-trees.
const FOOTPRINT: u64 = 4;

/// Applies a chunk that is not the last. Returns `false` if this copy lacks the base, or an earlier chunk.
///
/// # Errors
/// The result would not fit.
pub(crate) fn add(
    cx: &mut Context,
    (slot, key): (NamespaceSlot, &KeyRef<'_>),
    (holder, base): (TransactionId, Version),
    chunk: &Chunk<'_>,
) -> Result<bool, Unfit> {
    let Some(mutation @ Mutation { change: MutationOp::Delta(delta), .. }) = &Mutation::decode(chunk.delta) else {
        return Ok(false);
    };
    // A repeated transaction may get the same version for other changes.
    let kept = cx.snapshots.effects.remove(&(key.hash, holder));
    let kept = kept.filter(|kept| chunk.index > 0 && kept.staged.at() == chunk.at);
    let begin = || {
        let held = cx.replica.held(slot, key).filter(|held| held.version == base);
        (chunk.index == 0 && (held.is_some() || delta.start != Start::Continue)).then_some(())?;
        let held = (held, cx.replica.large(slot, key));
        let staged = Staged::new(&cx.replica.setting(key), held, mutation, chunk.header, chunk.at)?;
        Some(StagedEffect { staged, base, chunks: 0, growth: 0, until: cx.now.mono })
    };
    let Some(mut kept) = kept.or_else(begin).filter(|kept| chunk.index <= kept.chunks) else { return Ok(false) };
    if chunk.index == kept.chunks {
        cx.snapshots.take(key.hash, Holder::Draft(delta.drafter));
        if !cx.make_room_for(FOOTPRINT * chunk.delta.len() as u64) {
            return Err(Unfit::Full(Full::Memory));
        }
        if kept.staged.add(mutation).is_none() {
            return Ok(false);
        }
        let weight = kept.staged.weight();
        kept.growth = weight.saturating_sub(cx.replica.large(slot, key).map_or(0, |held| held.header().weight()));
        let others = cx.snapshots.effects.iter().filter(|((_, other), _)| *other == holder);
        let growth = kept.growth + others.map(|(_, other)| other.growth).sum::<u64>();
        cx.replica.may_weigh(slot, key.hash, weight, growth).map_err(Unfit::Full)?;
        kept.chunks += 1;
    }
    kept.until = cx.now.mono + Duration::from_millis(chunk.lease_ms.into()).min(LEASE_MAX);
    cx.snapshots.effects.insert((key.hash, holder), kept);
    Ok(true)
}

/// Takes the result of all chunks before the `last`, which changes no name.
pub(crate) fn finish(cx: &mut Context, key: &KeyRef<'_>, holder: TransactionId, last: &Chunk<'_>) -> Option<Staged> {
    let kept = cx.snapshots.effects.remove(&(key.hash, holder))?;
    ((kept.staged.at(), kept.chunks) == (last.at, last.index)).then_some(kept.staged)
}
