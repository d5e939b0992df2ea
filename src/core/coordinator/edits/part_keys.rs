//! Checks the keys of a part against this node's copy, and makes the entries of their effects.

use super::parts::Obstacle;
use super::routing::part_copies;
use super::{group::worth, may_have_lost};
use crate::commit::{ProposedKey, check_fits};
use crate::context::Context;
use crate::context::gate::intents::KeyEffect;
use crate::coordinator::admission::check_key;
use crate::coordinator::conditional::evaluation::Evaluation;
use crate::coordinator::derived::ReadProof;
use crate::coordinator::reply::CowEntry;
use crate::coordinator::request::RequestKey;
use crate::coordinator::transactions::steps::{evaluate_effect, plain_write, revision_of};
use crate::id::{ActorId, KeyBytes, KeyHash, PartitionId};
use crate::replica::{NamespaceRules, Stamp};
use crate::storage::LocalCopy;
use crate::transaction::effect::Effect;
use crate::transaction::step::{Fence, PartKey, PartRequest, part_of};
use crate::value::{Hlc, OwnedEntry, Version};
use crate::wire::commit::Role;
use crate::wire::peer::{KeyRef, ReplicaState};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// The most bytes of the effects in a `Prepare`. A short delta can make a long value.
const BYTES_MAX: usize = 1 << 20;

/// Returns the keys for the proposal. `subject` has the hash of the part, and `acks` are the votes that commit it.
pub(super) fn evaluate(
    cx: &mut Context,
    rules: &NamespaceRules,
    subject: &RequestKey,
    (request, acks): (&PartRequest<'_>, u8),
) -> Result<SmallVec<ProposedKey, 1>, Obstacle> {
    let is_disk_behind = rules.ack.is_durable() && cx.config.disk && cx.replica.is_disk_behind(false);
    if part_copies(cx, rules) == 0 || is_disk_behind {
        return Err(Obstacle::Declined);
    }
    if cx.replica.flushed(rules.slot).hlc != request.flushed {
        return Err(Obstacle::Conflict);
    }
    let (place, mut found) = (place_of(cx, rules, subject.partition), SmallVec::<_, 16>::new());
    for key in request.keys() {
        let key = key.filter(|key| check_key(key.key).is_ok()).ok_or(Obstacle::Declined)?;
        let hash = cx.hasher.hash(subject.namespace, key.key);
        check_free(cx, (rules, place), request, hash)?;
        found.push((hash, key));
    }
    cx.replica.prefetch(found.iter().map(|(hash, _)| *hash));
    let fence_hash = |fence: Fence<'_>| fence.id.part_hash(cx.hasher.hash(subject.namespace, fence.key));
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
            _ => change(cx, subject, &key, part_key, proof)?,
        };
        if let Some(effect) = proposed.key.effect.as_ref().map(OwnedEntry::as_entry) {
            bytes += proposed.patch.as_ref().map_or(effect.body.len(), Vec::len);
            if bytes > BYTES_MAX || effect.version <= proposed.key.base || check_fits(cx, rules, &key, &effect).is_err()
            {
                return Err(Obstacle::Declined);
            }
        }
        keys.push(proposed);
    }
    // A fence is locked like a key, so that it excludes its `Resolve`. No entry conflicts with it.
    for hash in fences {
        check_free(cx, (rules, place), request, hash)?;
        let base = Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) };
        let key = KeyEffect { hash, key: KeyBytes::new(), base, effect: None };
        keys.push(ProposedKey { key, known: base, has_read: true, patch: None });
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
    let owners = cx.view.owners(partition, rules.n).0.iter();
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
    if place_of(cx, rules, partition) != place || cx.state_under(rules, partition) != ReplicaState::Ready {
        return Err(Obstacle::Declined);
    }
    // An edit and a primary part wait for nothing. Among the others, a fixed order prevents deadlocks.
    let may_wait = match cx.intents.covering(hash) {
        Some(intent) if matches!(intent.role, Role::Secondary(..)) => {
            let own = (request.id.number, request.id.sender);
            intent.transaction().is_some_and(|holder| own > (holder.number, holder.sender))
        }
        Some(_) => true,
        None if cx.locks.contains(hash) => false,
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
) -> Result<ProposedKey, Obstacle> {
    let (value, expiry) = plain_write(effect, None);
    let stamped = cx.replica.stamped(cx.now, rules.slot, key, value, Stamp::Newest, |hlc| expiry.of(hlc));
    let entry = OwnedEntry::from(&stamped.ok_or(Obstacle::Declined)?.as_entry());
    // A voter with another version of a large collection would have to pull.
    let large = cx.replica.large(rules.slot, key).and_then(|_| cx.replica.version_of(rules.slot, key));
    let base = large.unwrap_or(Version { hlc: Hlc(entry.version.hlc.0.saturating_sub(1)), actor: ActorId(u64::MAX) });
    let key = KeyEffect { hash: key.hash, key: KeyBytes::from(key.key), base, effect: Some(entry) };
    Ok(ProposedKey { key, known: base, has_read: false, patch: None })
}

/// A key whose old value matters, with or without an effect.
fn change(
    cx: &mut Context,
    subject: &RequestKey,
    key: &KeyRef<'_>,
    &PartKey { base, is_confirmed, floor, effect, .. }: &PartKey<'_>,
    proof: ReadProof,
) -> Result<ProposedKey, Obstacle> {
    let (slot, wall, has_read) = (subject.slot, cx.replica.served_until(cx.now), is_confirmed || base.is_none());
    let (revision, current, known) = match cx.replica.read(&cx.hints, slot, key).found {
        LocalCopy::Entry(entry) => {
            (revision_of(Some(&entry), wall), effect.map(|_| CowEntry::copy_of(&entry)), entry.version)
        }
        LocalCopy::Cold(_) => return Err(Obstacle::Declined),
        LocalCopy::Absent { forgotten } => {
            if cx.loss_at(key.namespace, key.hash).is_some() {
                return Err(Obstacle::Declined);
            }
            if !has_read && may_have_lost(cx, slot, key) {
                return Err(Obstacle::Conflict);
            }
            (revision_of(None, wall), None, forgotten)
        }
    };
    if base.is_some_and(|base| base != revision) {
        return Err(Obstacle::Conflict);
    }
    let (seen, name) = (revision.version.max(cx.replica.flushed(slot)), KeyBytes::from(key.key));
    let mut proposed = ProposedKey {
        key: KeyEffect { hash: key.hash, key: name, base: seen, effect: None },
        // Only a read shows what the other owners have forgotten.
        known: if has_read { known.max(seen) } else { seen },
        has_read,
        patch: None,
    };
    let Some(effect) = effect else { return Ok(proposed) };
    cx.replica.raise_clock(known.hlc, cx.now);
    let current = current.as_ref().map(CowEntry::as_entry);
    let state = (current.as_ref(), revision, known);
    let evaluation = evaluate_effect(cx, (slot, key, subject.copies), (base, floor, effect), state, proof);
    if let Evaluation::Change(change) = evaluation.map_err(|_| Obstacle::Declined)? {
        let (value, expiry) = (change.value.as_deref(), change.expiry);
        let stamped = cx.replica.stamped(cx.now, slot, key, value, change.stamp, |hlc| expiry.of(hlc));
        let stamped = stamped.ok_or(Obstacle::Declined)?;
        proposed.key.effect = Some(OwnedEntry::from(&stamped.as_entry()));
        // After a conflict, a voter may lack the base.
        proposed.patch = change.patch.filter(|_| !stamped.is_joined && !is_confirmed);
    }
    Ok(proposed)
}
