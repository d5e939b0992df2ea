//! The voter's side of an attempt: it checks a `Prepare` against its copy, and places the intent.
//!
//! Invariants:
//! - A vote is final, also if its `Prepare` arrives twice.
//! - A voter that says no serves the key under no read lease, until a quorum read has confirmed its copy.

use super::recovery::first_due;
use super::{Commit, chunks, send};
use crate::context::Context;
use crate::context::gate::intents::{KeyEffect, WriteIntent};
use crate::context::voters::Voters;
use crate::id::{KeyBytes, KeyHash};
use crate::limits::MESSAGE_AGE_MAX;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::replica::NamespaceRules;
use crate::storage::{Full, Lookup, RECORD_SHARE};
use crate::time::Mono;
use crate::value::crdt::size_without_runs;
use crate::value::large::Staged;
use crate::value::{Body, Entry, Kind, OwnedEntry, Version};
use crate::wire::commit::{AttemptId, CommitMessage, KeyChange, Objection, Prepare, ReplyRecord, Role, Vote};
use crate::wire::peer::{KeyRef, ReplicaState};
use smallvec::SmallVec;

/// What a voter knows of a shard that proposes.
#[derive(Debug, Default)]
pub(super) struct Proposer {
    /// When its last `Prepare` arrived.
    pub(super) heard_at: Mono,
    /// Its newest attempt that has got a no vote. Its attempts arrive in order, unless they are repeated or long.
    refused: AttemptId,
}

impl Proposer {
    /// Whether its messages would be too old by now.
    pub(super) fn is_over(&self, now: Mono) -> bool {
        self.heard_at + 2 * MESSAGE_AGE_MAX <= now
    }
}

/// A yes vote that waits for the barrier of the read leases.
#[derive(Debug)]
pub(super) struct HeldVote {
    to: PeerShard,
    id: (KeyHash, AttemptId),
    is_behind: bool,
}

/// Why this shard could not store an effect.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unfit {
    TooLarge,
    Full(Full),
}

impl From<Unfit> for Objection {
    fn from(unfit: Unfit) -> Self {
        if matches!(unfit, Unfit::TooLarge) { Self::TooLarge } else { Self::Full }
    }
}

/// Checks that this shard can store an effect. After the commit it is too late to refuse it.
pub(crate) fn check_fits(
    cx: &mut Context,
    rules: &NamespaceRules,
    key: &KeyRef<'_>,
    effect: &Entry<'_>,
) -> Result<(), Unfit> {
    let bytes = (key.key.len() + effect.without_deltas().body.len()) as u64;
    if bytes > cx.config.memory / RECORD_SHARE {
        return Err(Unfit::TooLarge);
    }
    let is_cached = |entry: &Entry<'_>| rules.evictable || rules.evicts() && entry.expires_at.is_some();
    if effect.body == Body::Tombstone || is_cached(effect) && !effect.is_large() {
        return Ok(());
    }
    // A full namespace accepts removals at every owner. Their runs take the reserve.
    let size = |entry: &Entry<'_>| key.key.len() as u64 + size_without_runs(entry.value());
    let held = cx.replica.held(rules.slot, key).filter(|held| is_cached(effect) || !is_cached(held));
    match size(effect).saturating_sub(held.filter(|held| held.body != Body::Tombstone).as_ref().map_or(0, size)) {
        0 => Ok(()),
        growth => {
            cx.replica.may_grow(rules.slot, key.hash, growth).map_err(Unfit::Full)?;
            if is_cached(effect) {
                Ok(())
            } else {
                cx.replica.room_to_grow(rules.slot, bytes, growth).map_err(Unfit::Full)
            }
        }
    }
}

/// The voters of a `Prepare`; `None` unless this shard has the layouts that it names.
fn voters_of(cx: &Context, from: PeerShard, rules: &NamespaceRules, prepare: &Prepare<'_>) -> Option<Voters> {
    let ring = |name| cx.view.ring.iter().chain(&cx.view.other_layout).map(|it| &**it).find(|it| it.name() == name);
    let newest = ring(prepare.header.layout)?;
    let rings = match prepare.older_layout {
        None => (newest, None),
        Some((older, true)) => (ring(older)?, Some(newest)),
        Some((older, false)) => (newest, Some(ring(older)?)),
    };
    Voters::of(from.node, rings, (prepare.hash.partition(cx.config.partitions), rules.n), prepare.quorum)
}

/// Checks that this copy has nothing, and has forgotten nothing, that the attempt has missed. Returns whether it cannot
/// store the effect without a pull or a load.
fn check_base(cx: &Context, rules: &NamespaceRules, change: &KeyChange<'_>) -> Result<bool, Objection> {
    let (&KeyChange { key, base, known, has_read, effect, .. }, slot) = (change, rules.slot);
    // A patch is for a flat, typed value.
    let is_large = !change.is_patch && effect.is_some_and(|effect| effect.is_large());
    let ghost = match cx.replica.peek(slot, key.hash, key.key) {
        Lookup::Found(Entry { version, .. }) | Lookup::Cold(version) if version > base => {
            return Err(Objection::Conflict);
        }
        Lookup::Found(held) => return Ok(held.version != base && effect.is_some() && (is_large || held.is_large())),
        Lookup::Cold(_) => return Ok(effect.is_some_and(|effect| Kind::of_value(effect.value()).is_some())),
        Lookup::Absent | Lookup::Ghost(_) if cx.loss_at(key.namespace, key.hash).is_some() => {
            return Err(Objection::Unready);
        }
        Lookup::Ghost(version) => version,
        Lookup::Absent => Version::ZERO,
    };
    // The eviction watermark of a full cache rises all the time. Only a read finds out whether it hides this key.
    let partition = key.hash.partition(cx.config.partitions);
    let evicted = if has_read { Version::ZERO } else { cx.replica.watermarks(slot, partition).evicted };
    let watermark = cx.ownership.tombstone_watermark(partition, key.namespace);
    let is_refused =
        |it: Entry<'_>| cx.replica.may_have_forgotten(slot, &key, (it.version, it.is_lasting()), watermark);
    let is_stale = ghost.max(evicted).max(cx.replica.flushed(slot)) > known.max(base);
    if is_stale || effect.and_then(is_refused).is_some() { Err(Objection::Conflict) } else { Ok(is_large) }
}

/// Checks that this copy of a partition may vote.
fn check_ready(cx: &Context, rules: &NamespaceRules, hash: KeyHash, must_be_ready: bool) -> Result<(), Objection> {
    let partition = hash.partition(cx.config.partitions);
    match cx.state_under(rules, partition) {
        _ if !cx.has_partition(partition) => Err(Objection::OtherView),
        ReplicaState::Fallback => Err(Objection::OtherView),
        ReplicaState::Syncing | ReplicaState::SloppyOnly if must_be_ready => Err(Objection::Unready),
        ReplicaState::Ready | ReplicaState::Syncing | ReplicaState::SloppyOnly => Ok(()),
    }
}

/// Whether this copy may have evicted the base. It then shows no older value, and need not store the effect at once.
fn has_evicted(cx: &Context, rules: &NamespaceRules, KeyChange { key, base, .. }: &KeyChange<'_>) -> bool {
    let evicted = cx.replica.watermarks(rules.slot, key.hash.partition(cx.config.partitions)).evicted;
    match cx.replica.peek(rules.slot, key.hash, key.key) {
        Lookup::Ghost(_) => true,
        Lookup::Absent => evicted >= *base && *base > cx.replica.flushed(rules.slot),
        Lookup::Found(_) | Lookup::Cold(_) => false,
    }
}

/// Checks one key of a `Prepare`. Returns it for the intent, and whether this copy is behind.
fn check_key(
    cx: &mut Context,
    rules: &NamespaceRules,
    prepare: &Prepare<'_>,
    change: &KeyChange<'_>,
) -> Result<(KeyEffect, bool), Objection> {
    let (key, holder, is_part) = (&change.key, prepare.terms.holder, prepare.role.is_part());
    // The proposer has obeyed the lock of its own copy. A lock here may have come only since, and must not starve it.
    if cx.intents.covering(key.hash).is_some() || is_part && cx.open_writes.is_deciding(key.hash) {
        return Err(Objection::Conflict);
    }
    let mut is_behind = check_base(cx, rules, change)?;
    let effect = match &change.effect {
        Some(patch) if change.is_patch => Some(cx.replica.patched(rules.slot, key, patch).ok_or(Objection::Conflict)?),
        effect => effect.as_ref().map(OwnedEntry::from),
    };
    let mut checked = KeyEffect::new(key, change.base, effect);
    let entry = checked.effect.as_ref().map(OwnedEntry::as_entry);
    entry.iter().try_for_each(|entry| check_fits(cx, rules, key, entry))?;
    match (change.chunk.as_ref().zip(holder), entry) {
        (None, _) => {}
        (Some((chunk, holder)), None) => is_behind = !chunks::add(cx, (rules.slot, key), (holder, change.base), chunk)?,
        (Some((last, holder)), Some(entry)) => {
            let staged = chunks::finish(cx, key, holder, last).filter(|_| entry.is_large());
            let is_same = |it: &Staged| it.value(&cx.replica.setting(key)).is_some_and(|it| it.0 == entry.value());
            checked.elements = staged.filter(is_same).map(|staged| Box::new(staged.into_large()));
            is_behind = if entry.is_large() { checked.elements.is_none() } else { is_behind };
        }
    }
    // A reader would find some effects here before the others.
    if is_part
        && is_behind
        && !has_evicted(cx, rules, change)
        && !entry.is_some_and(|entry| cx.replica.stores_at_once(rules.slot, key, &entry))
    {
        cx.mark_urgent(key.hash);
        return Err(Objection::Unready);
    }
    Ok((checked, is_behind && !is_part))
}

impl Commit {
    pub(super) fn on_prepare(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        attempt: AttemptId,
        prepare: &Prepare<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let id @ (hash, _) = (prepare.hash, attempt);
        if cx.intents.of(hash, attempt).is_some() {
            return;
        }
        let proposer = self.proposers.entry(from).or_default();
        proposer.heard_at = cx.now.mono;
        let mut repeated = Vec::new();
        let vote = if attempt <= proposer.refused {
            Vote::No(Objection::Conflict)
        } else if let Some(record) = ReplyRecord::all(prepare.records).find_map(|it| self.replies.find(it.id)) {
            record.append_to(&mut repeated);
            Vote::Repeated(&repeated)
        } else {
            self.try_intent(cx, from, attempt, prepare).map_or_else(Vote::No, |is_behind| Vote::Yes { is_behind })
        };
        let writes = !prepare.records.is_empty() || prepare.changes().flatten().any(|change| change.effect.is_some());
        if let Some(holder) = prepare.terms.holder.filter(|_| writes) {
            prepare.changes().flatten().for_each(|change| cx.unlock(change.key.hash, holder));
        }
        if prepare.terms.script_time > 0 {
            for change in prepare.changes().flatten().filter(|change| change.effect.is_some()) {
                cx.writers_times.record(cx.replica.wall(cx.now), change.key.hash, prepare.terms.script_time);
            }
        }
        match vote {
            _ if !writes => {}
            Vote::Yes { is_behind } if cx.promises.has_barrier() => {
                return self.held_votes.push(HeldVote { to: from, id, is_behind });
            }
            Vote::Yes { .. } => {}
            Vote::No(_) | Vote::Repeated(_) => {
                self.proposers.entry(from).and_modify(|proposer| proposer.refused = proposer.refused.max(attempt));
                prepare.changes().flatten().for_each(|change| cx.doubt(prepare.namespace, change.key.hash));
            }
        }
        send(from, id, &CommitMessage::Vote(vote), out);
    }

    /// Checks a `Prepare`, and places its intent if it has one. Returns whether this copy is behind.
    fn try_intent(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        attempt: AttemptId,
        prepare: &Prepare<'_>,
    ) -> Result<bool, Objection> {
        let (&Prepare { namespace, hash, role, .. }, now) = (prepare, cx.now.mono);
        let admitted = cx.admit_peer(&prepare.header, &KeyRef { namespace, hash, key: &[] });
        let rules = admitted.map_err(|_| Objection::OtherView)?;
        let voters = voters_of(cx, from, &rules, prepare).ok_or(Objection::OtherView)?;
        let me = Some(voters.bit(cx.view.me)).filter(|me| *me != 0).ok_or(Objection::OtherView)?;
        // No read relies on the other layout before its owners are ready.
        let must_be_ready = voters.readers() & me != 0 && !prepare.terms.is_lowered;
        check_ready(cx, &rules, hash, must_be_ready)?;
        if ReplyRecord::all(prepare.records).any(|record| cx.abstains(&voters, record.id)) {
            return Err(Objection::Unready);
        }
        let is_decided_elsewhere = self.outcomes.is_forgotten(attempt) || self.outcomes.get(attempt, hash).is_some();
        if is_decided_elsewhere || cx.may_have_lost_votes(attempt.hlc.wall()) || cx.intents.covering(hash).is_some() {
            return Err(Objection::Conflict);
        }
        let mut changes = SmallVec::<KeyChange<'_>, 16>::new();
        for change in prepare.changes() {
            changes.push(change.map_err(|_| Objection::OtherView)?);
        }
        if changes.len() > 1 {
            cx.replica.prefetch(
                changes
                    .iter()
                    .map(|change| change.key.hash)
                    .filter(|hash| cx.has_partition(hash.partition(cx.config.partitions))),
            );
        }
        let (mut keys, mut is_behind) = (SmallVec::<KeyEffect, 1>::with_capacity(changes.len()), false);
        for change in &changes {
            if role.is_part() {
                check_ready(cx, &rules, change.key.hash, must_be_ready)?;
            }
            let (key, lags) = check_key(cx, &rules, prepare, change)?;
            is_behind |= lags;
            keys.push(key);
        }
        match (role, &keys[..]) {
            (Role::Edit, [key]) if key.hash == hash && key.effect.is_none() && prepare.records.is_empty() => {
                cx.stats.replica_reads += 1;
                cx.replica.sample_use(hash);
                return Ok(false);
            }
            (Role::Edit, [key]) if key.hash == hash => {}
            (Role::Edit, _) => return Err(Objection::OtherView),
            // It has staged a chunk.
            _ if prepare.records.is_empty() => return Ok(false),
            _ => {}
        }
        let bytes = WriteIntent::bytes_for(keys.iter(), prepare.records);
        if !cx.make_room_for(bytes) {
            return Err(Objection::Full);
        }
        let intent = WriteIntent {
            attempt,
            namespace,
            role: role.map(KeyBytes::from),
            voters,
            keys,
            records: prepare.records.into(),
            placed: now,
            due: first_due(now, &role, me),
            rounds: 0,
            is_blocking: true,
            lost: 0,
        };
        self.wake_at(intent.due);
        cx.place_intent(hash, intent, bytes);
        Ok(is_behind)
    }

    /// Sends the votes that have waited for the barrier, if that is open.
    pub(super) fn send_held_votes(&mut self, cx: &Context, out: &mut dyn ShardOutbox) {
        if !cx.promises.has_barrier() {
            for HeldVote { to, id, is_behind } in std::mem::take(&mut self.held_votes) {
                send(to, id, &CommitMessage::Vote(Vote::Yes { is_behind }), out);
            }
        }
    }
}
