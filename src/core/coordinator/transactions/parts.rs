//! Applies the parts of a long effect to a snapshot, so that each takes a short turn. No entry changes before the last
//! part. That one stores the snapshot, and the other owners then pull it.

use crate::context::Context;
use crate::context::snapshots::{Holder, StagedEffect};
use crate::coordinator::large::is_being_joined;
use crate::coordinator::request::{Refused, RequestKey, refused};
use crate::id::TransactionId;
use crate::storage::{Full, Put, Reserve};
use crate::transaction::effect::{Effect, Resolution};
use crate::transaction::step::Reservation;
use crate::transaction::{LEASE, LEASE_MAX};
use crate::value::large::{Large, Staged};
use crate::value::mutation::Base;
use crate::value::{Mutation, MutationOp, OwnedEntry, Version};
use crate::wire::client::Status;
use std::cell::Cell;
use std::time::Duration;

/// Each part extends the lease of the snapshot, which must outlast the sender's log and its other long effects.
const LEASE_PER_PART: Duration = Duration::from_millis(100);
/// A part needs up to this multiple of its size in the B-trees.
const PART_FOOTPRINT: u64 = 4;

/// The result of a part.
pub(super) enum Progress {
    /// The owner has the part, or needs none.
    Staged,
    /// The owner lacks an earlier part, or the entry has changed since the first one.
    Lost,
    /// It was the last part, or the copy has the whole effect. The snapshot is there unless the owner needs none.
    Resolved(Resolution, Option<Box<Large>>),
}

pub(super) fn malformed() -> Refused {
    refused(Status::Invalid, "the effect of a transaction is malformed")
}

/// Applies `effect`, which is the part `index`. `known` is as for `Effect::resolve`.
pub(super) fn stage(
    cx: &mut Context,
    subject: &RequestKey,
    (id, reserved): (TransactionId, &Reservation),
    effect: Effect<'_>,
    (index, is_last): (u32, bool),
    known: Version,
) -> Result<Progress, Refused> {
    let (slot, key) = (subject.slot, subject.key_ref());
    let part = effect.delta().and_then(Mutation::decode).ok_or_else(malformed)?;
    let (setting, held) = (cx.replica.setting(&key), cx.replica.held(slot, &key));
    let version = held.map(|held| held.version);
    let kept = cx.snapshots.effects.remove(&(key.hash, id)).filter(|kept| kept.held == version);
    let begun = Cell::new(None);
    let on_tree = |mutation: &Mutation<'_>, base: &Base<'_>| match &kept {
        Some(kept) if is_last => kept.staged.value(&setting),
        Some(_) => Some(Default::default()),
        None => {
            begun.set(Some(Staged::begin(&setting, cx.replica.large(slot, &key), mutation, base, reserved.at)?));
            Some(Default::default())
        }
    };
    let resolution = effect.resolve(reserved, held.as_ref(), known, Some(&on_tree)).ok_or_else(malformed)?;
    match resolution {
        // The step has locked the key again, and the replay may stop before its last part. So each part ends that lock.
        Resolution::Included => return Ok(Progress::Resolved(resolution, None)),
        Resolution::Superseded if is_last => return Ok(Progress::Resolved(resolution, None)),
        Resolution::Superseded => return Ok(Progress::Staged),
        Resolution::Write { .. } | Resolution::Rebased(_) | Resolution::Join(_) => {}
    }
    let new = |staged| StagedEffect { staged, held: version, parts: 0, growth: 0, until: cx.now.mono };
    let Some(mut kept) = kept.or_else(|| begun.take().map(new)).filter(|kept| index <= kept.parts) else {
        return Ok(Progress::Lost);
    };
    if is_last {
        let is_whole = index == kept.parts && index > 0;
        return Ok(if is_whole {
            Progress::Resolved(resolution, Some(Box::new(kept.staged.into_large())))
        } else {
            Progress::Lost
        });
    }
    if index == kept.parts {
        if let (0, MutationOp::Delta(delta)) = (index, &part.change) {
            cx.snapshots.take(key.hash, Holder::Draft(delta.drafter));
        }
        let is_added = cx.make_room_for(PART_FOOTPRINT * effect.delta().map_or(0, <[u8]>::len) as u64);
        let full =
            |cx: &mut Context, full: Full| Refused(Status::OutOfMemory, cx.replica.out_of_memory(slot, full.message()));
        if !is_added {
            return Err(full(cx, Full::Memory));
        }
        kept.staged.add(&part).ok_or_else(malformed)?;
        let weight = kept.staged.weight();
        kept.growth = weight.saturating_sub(cx.replica.large(slot, &key).map_or(0, |held| held.header().weight()));
        let others = cx.snapshots.effects.iter().filter(|((_, other), _)| *other == id);
        let growth = kept.growth + others.map(|(_, other)| other.growth).sum::<u64>();
        cx.replica.may_weigh(slot, key.hash, weight, growth).map_err(|reason| full(cx, reason))?;
        kept.parts += 1;
    }
    kept.until = cx.now.mono + (LEASE + LEASE_PER_PART * kept.parts).min(LEASE_MAX);
    cx.snapshots.effects.insert((key.hash, id), kept);
    Ok(Progress::Staged)
}

/// Joins the result of a long effect into the local copy. `entry` has its header.
pub(super) fn store(cx: &mut Context, subject: &RequestKey, entry: &OwnedEntry, large: Large) -> Result<(), Refused> {
    match cx.merge_large(subject.slot, &subject.key_ref(), &entry.as_entry(), Some(large), Reserve::Use) {
        Some(Put::Applied { .. } | Put::Superseded { .. }) => Ok(()),
        Some(Put::OutOfMemory(_) | Put::TooLarge) => {
            Err(Refused(Status::OutOfMemory, cx.replica.out_of_memory(subject.slot, Full::Memory.message())))
        }
        None => Err(is_being_joined()),
    }
}
