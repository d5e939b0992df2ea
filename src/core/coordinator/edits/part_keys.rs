//! Checks the keys of a part against this node's copy, and makes the entries of their effects.

use super::long_effects::{self, SentChunk};
use super::parts::Obstacle;
use super::{group::worth, may_have_lost};
use crate::commit::ProposedKey;
use crate::context::Context;
use crate::context::gate::intents::KeyEffect;
use crate::coordinator::admission::check_key;
use crate::coordinator::conditional::evaluation::Evaluation;
use crate::coordinator::derived::ReadProof;
use crate::coordinator::reply::CowEntry;
use crate::coordinator::request::RequestKey;
use crate::coordinator::transactions::steps::{evaluate_effect, plain_write, revision_of};
use crate::id::{ActorId, KeyHash, PartitionId};
use crate::replica::{NamespaceRules, Stamp};
use crate::storage::LocalCopy;
use crate::transaction::effect::Effect;
use crate::transaction::step::{Fence, PartKey, PartRequest, part_of};
use crate::value::{Hlc, OwnedEntry, Version};
use crate::wire::commit::Role;
use crate::wire::peer::{KeyRef, ReplicaState};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// The most bytes of the effects in a `Prepare` with several keys. A short delta can make a long value.
const BYTES_MAX: usize = 1 << 20;

/// Returns the keys for the proposal. `subject` has the hash of the part, and `acks` are the votes that commit it.
pub(super) fn evaluate<'a>(
    cx: &mut Context,
    rules: &NamespaceRules,
    subject: &RequestKey,
    (request, acks): (&PartRequest<'a>, u8),
) -> Result<SmallVec<ProposedKey<'a>, 1>, Obstacle> {
    if cx.replica.flushed(rules.slot).hlc != request.flushed {
        return Err(Obstacle::Conflict);
    }
    let (place, mut found) = (place_of(cx, rules, subject.partition), SmallVec::<_, 16>::new());
    for key in request.keys() {
        let key = key.filter(|key| check_key(key.key).is_ok()).ok_or(Obstacle::Declined)?;
        let hash = cx.hasher.hash(subject.namespace, key.key);
        check_free(cx, (rules, place), request, hash)?;
        if let Some(time) = cx.writers_times.later_than(cx.wall(), hash, request.times) {
            return Err(Obstacle::Earlier(time));
        }
        found.push((hash, key));
    }
    cx.replica.prefetch(found.iter().map(|(hash, _)| *hash));
    let fence_hash = |fence: Fence<'_>| fence.id.part_hash(cx.hasher.hash(subject.namespace, fence.key), false);
    let fences = Vec::from_iter(request.fences().map(fence_hash));
    let others = || fences.iter().copied().chain([subject.hash]);
    if has_repeat(found.iter().map(|(hash, _)| *hash).chain(others())) {
        keep_last_overwrites(&mut found);
        if has_repeat(found.iter().map(|(hash, _)| *hash).chain(others())) {
            return Err(Obstacle::Declined);
        }
    }
    let proof = ReadProof::new(&cx.view, rules, subject, worth(cx, subject, acks), false);
    let (mut keys, mut bytes) = (SmallVec::with_capacity(found.len()), 0);
    for (hash, part_key) in &found {
        let key = KeyRef { namespace: subject.namespace, hash: *hash, key: part_key.key };
        let proposed = match part_key.effect {
            Some(effect @ (Effect::Put { .. } | Effect::Delete)) if part_key.base.is_none() => {
                overwrite(cx, rules, &key, effect)?
            }
            _ => change(cx, (rules, request), &key, part_key, proof)?,
        };
        if let Some(effect) = proposed.key.effect.as_ref().map(OwnedEntry::as_entry) {
            bytes += proposed.patch.as_ref().map_or(effect.body.len(), Vec::len);
            if bytes > BYTES_MAX && found.len() > 1 || effect.version <= proposed.key.base {
                return Err(Obstacle::Declined);
            }
            request
                .times
                .into_iter()
                .for_each(|times| cx.writers_times.record(cx.replica.wall(cx.now), *hash, times.last));
        }
        keys.push(proposed);
    }
    // A fence is locked like a key, so that it excludes its `Resolve`. No entry conflicts with it.
    for hash in fences {
        check_free(cx, (rules, place), request, hash)?;
        let base = Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) };
        let key = KeyEffect::new(&KeyRef { namespace: subject.namespace, hash, key: &[] }, base, None);
        keys.push(ProposedKey { key, known: base, has_read: true, patch: None, chunk: None });
    }
    Ok(keys)
}

fn has_repeat(hashes: impl Iterator<Item = KeyHash>) -> bool {
    let mut hashes: SmallVec<_, 40> = hashes.collect();
    hashes.sort_unstable();
    hashes.array_windows().any(|[one, next]| one == next)
}

/// Drops each overwrite of a key that a later one replaces.
#[cold]
fn keep_last_overwrites(keys: &mut SmallVec<(KeyHash, PartKey<'_>), 16>) {
    let mut later = BTreeSet::new();
    keys.reverse();
    keys.retain(|(_, it)| it.base.is_some() || later.insert(it.key));
    keys.reverse();
}

fn place_of(cx: &Context, rules: &NamespaceRules, partition: PartitionId) -> u64 {
    let owners = cx.view.owners(partition, rules.n).0.iter().filter(|_| cx.view.other_layout.is_none());
    part_of(partition, owners.map(|owner| (*owner, cx.view.members[usize::from(*owner)].shards)))
}

/// Checks that a key has the owners and shards of its part, and no lock or intent.
fn check_free(
    cx: &Context,
    (rules, place): (&NamespaceRules, u64),
    request: &PartRequest<'_>,
    hash: KeyHash,
) -> Result<(), Obstacle> {
    let partition = hash.partition(cx.config.partitions);
    if place_of(cx, rules, partition) != place {
        return Err(Obstacle::Conflict);
    }
    if cx.state_under(rules, partition) != ReplicaState::Ready && request.lowered == 0 {
        return Err(Obstacle::Unready);
    }
    // An edit and a primary part wait for nothing. Among the others, a fixed order prevents deadlocks.
    let may_wait = match cx.intents.covering(hash) {
        Some(intent) if matches!(intent.role, Role::Secondary(_)) => {
            let own = (request.id.number, request.id.sender);
            intent.transaction().is_some_and(|holder| own > (holder.number, holder.sender))
        }
        Some(_) => true,
        None if cx.locks.stops(hash, request.holder.map(|(holder, _)| holder)) => false,
        None if cx.open_writes.is_deciding(hash) => return Err(Obstacle::Conflict),
        None => return Ok(()),
    };
    Err(if may_wait || request.is_whole { Obstacle::Busy(hash) } else { Obstacle::Conflict })
}

/// A string or a tombstone that does not depend on the old value. It passes each lower version at a voter.
fn overwrite(
    cx: &mut Context,
    rules: &NamespaceRules,
    key: &KeyRef<'_>,
    effect: Effect<'_>,
) -> Result<ProposedKey<'static>, Obstacle> {
    let (value, expiry) = plain_write(effect, None);
    let stamped = cx.replica.stamped(cx.now, rules.slot, key, value, Stamp::Newest, |hlc| expiry.of(hlc));
    let entry = OwnedEntry::from(&stamped.ok_or(Obstacle::Declined)?.as_entry());
    // A voter with another version of a large collection would have to pull.
    let large = cx.replica.large(rules.slot, key).and_then(|_| cx.replica.version_of(rules.slot, key));
    let base = large.unwrap_or(Version { hlc: Hlc(entry.version.hlc.0.saturating_sub(1)), actor: ActorId(u64::MAX) });
    Ok(ProposedKey {
        key: KeyEffect::new(key, base, Some(entry)),
        known: base,
        has_read: false,
        patch: None,
        chunk: None,
    })
}

/// A key whose old value matters, with or without an effect.
fn change<'a>(
    cx: &mut Context,
    (rules, request): (&NamespaceRules, &PartRequest<'_>),
    key: &KeyRef<'_>,
    &PartKey { base, is_confirmed, floor, effect, .. }: &PartKey<'a>,
    proof: ReadProof,
) -> Result<ProposedKey<'a>, Obstacle> {
    let (slot, wall, has_read) = (rules.slot, cx.replica.served_until(cx.now), is_confirmed || base.is_none());
    let (revision, current, known) = match cx.replica.read(&cx.hints, slot, key).found {
        LocalCopy::Entry(entry) => {
            (revision_of(Some(&entry), wall), effect.map(|_| CowEntry::copy_of(&entry)), entry.version)
        }
        LocalCopy::Cold(_) => return Err(Obstacle::Declined),
        LocalCopy::Absent { forgotten } => {
            if cx.loss_at(key.namespace, key.hash).is_some() {
                return Err(Obstacle::Unready);
            }
            if !has_read && may_have_lost(cx, slot, key) {
                return Err(Obstacle::Conflict);
            }
            (revision_of(None, wall), None, forgotten)
        }
    };
    if let Some(base) = base.filter(|base| *base != revision) {
        // A strict read finds no value that most owners may have evicted.
        let is_behind = is_confirmed && (revision.version < base.version || base.version == Version::ZERO);
        return Err(if is_behind { Obstacle::Behind } else { Obstacle::Conflict });
    }
    let seen = revision.version.max(cx.replica.flushed(slot));
    let mut proposed = ProposedKey {
        key: KeyEffect::new(key, seen, None),
        // Only a read shows what the other owners have forgotten.
        known: if has_read { known.max(seen) } else { seen },
        has_read,
        patch: None,
        chunk: None,
    };
    let Some(effect) = effect else { return Ok(proposed) };
    cx.replica.raise_clock(known.hlc, cx.now);
    if let Effect::Chunk { index, is_last, delta } = effect {
        let (holder, floor) = (request.holder.ok_or(Obstacle::Declined)?, seen.max(Version { hlc: floor, ..seen }));
        let sent = SentChunk { holder, index, is_last, delta, floor, is_live: revision.is_live };
        return long_effects::propose(cx, rules, key, &sent, &mut proposed).map(|()| proposed);
    }
    let (current, copies) = (current.as_ref().map(CowEntry::as_entry), proof.copies());
    let state = (current.as_ref(), revision, known);
    let evaluation = evaluate_effect(cx, (slot, key, copies), (base, floor, effect), state, proof);
    if let Evaluation::Change(change) = evaluation.map_err(Obstacle::Refused)? {
        let (value, expiry) = (change.value.as_deref(), change.expiry);
        let stamped = cx.replica.stamped(cx.now, slot, key, value, change.stamp, |hlc| expiry.of(hlc));
        let stamped = stamped.ok_or(Obstacle::Declined)?;
        proposed.key.effect = Some(OwnedEntry::from(&stamped.as_entry()));
        // After a conflict, and in another layout, a voter may lack the base.
        let has_base = !is_confirmed && request.holder.is_none() && cx.view.other_layout.is_none();
        proposed.patch = change.patch.filter(|_| !stamped.is_joined && has_base);
    }
    Ok(proposed)
}
