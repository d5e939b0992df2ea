//! Stores the entries that peers send, and votes on them. `Context::accept` decides whether an entry is stored.
//!
//! Invariant: in a namespace with a log, a replica votes once the disk has the write, and refuses it if the store
//! fails.

use crate::context::leases::{HeldVote, TermEnd};
use crate::context::{Context, Event, Source};
use crate::durable::Durability;
use crate::durable::pending_acks::{PendingAck, Vote};
use crate::hints::is_dead;
use crate::hints::is_over;
use crate::id::NodeId;
use crate::namespace::Ack;
use crate::origin::{PeerShard, REPAIR_ID};
use crate::outbox::ShardOutbox;
use crate::replica::NamespaceRules;
use crate::storage::NamespaceSlot;
use crate::value::large::has_deltas;
use crate::value::{Body, Entry, Kind};
use crate::wire::commit::{AttemptId, committed_patch};
use crate::wire::peer::{Header, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use crate::wire::region::ImportForm;

/// The fields of `PeerMessage::Replicate`.
#[derive(Clone, Copy)]
pub(crate) struct SentEntry<'a> {
    pub(crate) from: PeerShard,
    pub(crate) id: u64,
    pub(crate) header: &'a Header,
    pub(crate) key: &'a KeyRef<'a>,
    pub(crate) entry: &'a Entry<'a>,
    /// The owner for which this node is to keep the entry as a hint.
    pub(crate) fallback_for: Option<NodeId>,
    pub(crate) kind: ReplicationKind,
    /// The attempt that has committed it, if this copy has voted for it.
    pub(crate) attempt: Option<AttemptId>,
}

/// Stores an entry, and sends the vote: at once, or when the disk has the entry.
#[inline]
pub(crate) fn on_entry(cx: &mut Context, sent: &SentEntry<'_>, out: &mut dyn ShardOutbox) {
    match cx.intents.get(sent.key.hash).filter(|intent| sent.fallback_for.is_none() && !intent.role.is_part()) {
        None => _ = store_and_vote(cx, sent, out),
        Some(_) => on_entry_at_intent(cx, sent, out),
    }
}

/// As `on_entry`. The entry may be the committed effect of the key's intent, which then ends once this copy has it.
fn on_entry_at_intent(cx: &mut Context, sent: &SentEntry<'_>, out: &mut dyn ShardOutbox) {
    let (hash, intent) = (sent.key.hash, cx.intents.get_mut(sent.key.hash).expect("the caller has found it"));
    let attempt = intent.attempt;
    let is_outcome = sent.kind == ReplicationKind::Patch && sent.entry.value() == committed_patch(attempt);
    let Some(effect) = intent.keys[0].effect.take_if(|_| is_outcome) else {
        // A long `Prepare` can arrive after the outcome, and before the whole value. No owner stores an aborted effect.
        let is_effect = intent.effects().any(|(_, effect, _)| effect.version == sent.entry.version);
        if !matches!(store_and_vote(cx, sent, out), Replicated::Refused(_))
            && is_effect
            && sent.entry.version.actor == attempt.actor
        {
            cx.intents.note_committed(hash, attempt);
        }
        return;
    };
    let entry = &effect.as_entry();
    let committed = SentEntry { entry, kind: ReplicationKind::Client, attempt: Some(attempt), ..*sent };
    let outcome = store_and_vote(cx, &committed, out);
    if matches!(outcome, Replicated::Refused(_)) {
        cx.intents.get_mut(hash).expect("no write ends an intent").keys[0].effect = Some(effect);
    }
    if outcome != Replicated::Refused(Refusal::Pulling) {
        cx.intents.note_committed(hash, attempt);
    }
}

/// Returns the response of this copy, before any wait for the disk.
#[inline]
fn store_and_vote(cx: &mut Context, sent: &SentEntry<'_>, out: &mut dyn ShardOutbox) -> Replicated {
    // A node can be reached at another node's address, and asked to be its own fallback. It then acts as the owner.
    let sent = &SentEntry { fallback_for: sent.fallback_for.filter(|target| *target != cx.view.me), ..*sent };
    let SentEntry { from, id, key, .. } = *sent;
    let admitted = cx.admit_peer(sent.header, key);
    let (mut state, mut outcome) = match &admitted {
        Ok(rules) if rules.has_leased_reads && sent.fallback_for.is_none() => store_under_leases(cx, rules, sent),
        Ok(rules) => store(cx, rules, sent),
        Err(refusal) => (ReplicaState::Fallback, Replicated::Refused(*refusal)),
    };
    if outcome == Replicated::Refused(Refusal::Pulling) {
        outcome = wait_for_pull(cx, sent);
    }
    let is_late =
        matches!(sent.kind, ReplicationKind::Repair { .. } | ReplicationKind::Hint | ReplicationKind::Handback);
    if is_late && sent.fallback_for.is_none() {
        let (place, bytes) =
            ((key.namespace, key.hash.partition(cx.config.partitions)), key.key.len() + sent.entry.body.len());
        cx.emit(Event::Arrived { from, key: place, kind: sent.kind, bytes, outcome });
    }
    // No request waits for the answer to a repair.
    let ack = admitted.map_or(Ack::Mem, |rules| rules.ack);
    if ack.is_durable() && id != REPAIR_ID && !matches!(outcome, Replicated::Refused(_)) {
        let durability = match sent.fallback_for {
            Some(target) => cx.hint_durability(ack, target, key, out),
            None => cx.entry_durability(ack, key, out),
        };
        match durability {
            Durability::Now => {}
            Durability::After(ticket) => {
                let (partition, vote) =
                    (key.hash.partition(cx.config.partitions), Vote::Peer { to: from, id, outcome });
                cx.replica.park_vote(ticket, PendingAck { namespace: key.namespace, partition, state, vote });
                return outcome;
            }
            Durability::Never(refusal) => (state, outcome) = (ReplicaState::Fallback, Replicated::Refused(refusal)),
        }
    }
    send_vote(cx, from, id, state, outcome, out);
    // The proposer has replied already.
    if sent.attempt.is_some() && !ack.is_durable() {
        out.may_hold_last(from);
    }
    outcome
}

/// Sends a vote that has waited for the disk. `is_kept`: the disk has the entry.
pub(crate) fn send_stored_vote(
    cx: &mut Context,
    (to, id): (PeerShard, u64),
    (state, outcome): (ReplicaState, Replicated),
    is_kept: bool,
    out: &mut dyn ShardOutbox,
) {
    send_vote(cx, to, id, state, if is_kept { outcome } else { Replicated::Refused(Refusal::NotStored) }, out);
}

#[inline]
pub(super) fn send_vote(
    cx: &mut Context,
    to: PeerShard,
    id: u64,
    state: ReplicaState,
    outcome: Replicated,
    out: &mut dyn ShardOutbox,
) {
    cx.stats.replica_writes += u64::from(outcome == Replicated::Applied);
    if cx.promises.has_barrier() {
        return cx.hold_vote(HeldVote { to, id, state, outcome });
    }
    let hlc = cx.replica.reading_for_peers(cx.now);
    out.send(to, &PeerMessage::Replicated { id, hlc, state, outcome });
}

/// As `store`. It ends this shard's lease terms if no grantor waits for the holders of the entry.
fn store_under_leases(cx: &mut Context, rules: &NamespaceRules, sent: &SentEntry<'_>) -> (ReplicaState, Replicated) {
    let (key, partition) = (sent.key, sent.key.hash.partition(cx.config.partitions));
    let sender = if cx.promises.is_idle() { None } else { cx.member_of(sent.from.node) };
    if matches!(sent.kind, ReplicationKind::Client | ReplicationKind::Patch) {
        cx.lease_scope(partition, rules.n).into_iter().for_each(|scope| cx.leases.count_foreign_write(scope));
        // A fallback has promised nothing. Nor has the owner in a layout that this shard does not know yet.
        if !cx.promises.is_idle() && !sender.is_some_and(|it| cx.view.owners(partition, rules.n).0.contains(&it)) {
            cx.promises.revoke_all(cx.now.mono);
        }
        return store(cx, rules, sent);
    }
    let before = cx.replica.version_of(rules.slot, key);
    let (state, outcome) = store(cx, rules, sent);
    if outcome == Replicated::Refused(Refusal::Pulling) || cx.replica.version_of(rules.slot, key) != before {
        let is_repair = matches!(sent.kind, ReplicationKind::Repair { .. });
        let may_lack = |member| !is_repair || Some(member) != sender;
        cx.promises.revoke(cx.view.owners(partition, rules.n).0, TermEnd::Repair, may_lack);
    }
    (state, outcome)
}

/// Stores an admitted entry in memory. Returns the state of this copy, and its response.
#[inline]
fn store(cx: &mut Context, rules: &NamespaceRules, sent: &SentEntry<'_>) -> (ReplicaState, Replicated) {
    let SentEntry { key, entry, header, .. } = *sent;
    // A node with a lagging disk takes no more writes, not even in memory: they would have to be stored later.
    if rules.ack.is_durable() && cx.config.disk && cx.replica.is_disk_behind(entry.body == Body::Tombstone) {
        cx.stats.votes_not_stored += 1;
        return (ReplicaState::Fallback, Replicated::Refused(Refusal::NotStored));
    }
    if let Some(target) = sent.fallback_for {
        return (ReplicaState::Fallback, store_as_hint(cx, rules, target, sent));
    }
    let (slot, state) = (rules.slot, cx.state_under(rules, key.hash.partition(cx.config.partitions)));
    let outcome = match sent.kind {
        _ if state == ReplicaState::Fallback => Replicated::Refused(Refusal::NotOwner),
        _ if let Some(attempt) = sent.attempt => cx.store_effect(slot, key, entry, attempt),
        ReplicationKind::Client => cx.accept_write(slot, key, entry, header.hlc),
        ReplicationKind::Patch => store_patch(cx, slot, sent),
        ReplicationKind::Import { form, .. } => store_import(cx, slot, form, sent),
        ReplicationKind::Hint if is_dead(entry, cx.wall()) || is_over(entry, cx.wall()) => {
            Replicated::Refused(Refusal::Outlived)
        }
        ReplicationKind::Handback if may_resurrect(cx, rules, sent) => Replicated::Refused(Refusal::Outlived),
        ReplicationKind::Hint
        | ReplicationKind::Handback
        | ReplicationKind::Repair { .. }
        | ReplicationKind::Stream => store_repair(cx, slot, sent),
    };
    (state, outcome)
}

/// Whether the entry of a handback may have been deleted or flushed by a write that no owner remembers.
#[cold]
fn may_resurrect(cx: &Context, rules: &NamespaceRules, sent: &SentEntry<'_>) -> bool {
    let SentEntry { from, key, entry, .. } = *sent;
    let (absence, mut retirements) = (&cx.view.absence, cx.view.namespaces.retirements());
    if retirements.any(|(namespace, it)| namespace == key.namespace && entry.version.hlc <= it.swept_at) {
        return true;
    }
    let may_be_collected =
        is_dead(entry, cx.wall()) || !rules.evictable && entry.version.hlc <= absence.collected_early;
    if !may_be_collected || absence.awaited.contains(&from.node) {
        return false;
    }
    // A delete would have replaced an older entry. A newer entry replaces a string, but joins a typed value.
    let is_string = Kind::of_value(entry.value()).is_none();
    cx.replica.version_of(rules.slot, key).is_none_or(|held| held > entry.version && !is_string)
}

/// Keeps a write for its owner `target`.
fn store_as_hint(cx: &mut Context, rules: &NamespaceRules, target: NodeId, sent: &SentEntry<'_>) -> Replicated {
    let SentEntry { key, entry, header, .. } = *sent;
    if rules.ack.is_durable() && !cx.config.disk {
        Replicated::Refused(Refusal::NoDisk)
    } else if cx.is_behind_horizon(key.namespace, entry.version.hlc, header.hlc) {
        Replicated::Refused(Refusal::Outlived)
    } else if entry.is_large() && !has_deltas(entry.value()) {
        // A header alone does not keep a write.
        Replicated::Refused(Refusal::NoBase)
    } else if cx.keep_hint(target, key, entry) {
        Replicated::Applied
    } else {
        Replicated::Refused(Refusal::OutOfMemory)
    }
}

fn store_patch(cx: &mut Context, slot: NamespaceSlot, sent: &SentEntry<'_>) -> Replicated {
    match cx.replica.patched(slot, sent.key, sent.entry) {
        Some(patched) => cx.accept_write(slot, sent.key, &patched.as_entry(), sent.header.hlc),
        None => Replicated::Refused(Refusal::NoBase),
    }
}

fn store_import(cx: &mut Context, slot: NamespaceSlot, form: ImportForm, sent: &SentEntry<'_>) -> Replicated {
    let outcome = cx.apply_import(slot, sent.key, (form, sent.entry), sent.header.hlc);
    if !cx.replica.has_exports() {
        cx.replica.note_if_newer(slot, sent.key, sent.entry.version);
    }
    outcome
}

/// Stores a repair or a replayed hint.
fn store_repair(cx: &mut Context, slot: NamespaceSlot, sent: &SentEntry<'_>) -> Replicated {
    // Hints and read repairs carry an entry that is older than their message.
    let source = if sent.id == REPAIR_ID { Source::Current(sent.header.hlc) } else { Source::Delayed };
    let outcome = cx.accept(slot, sent.key, sent.entry, source);
    if (sent.kind, outcome) == (ReplicationKind::Repair { popular: true }, Replicated::Applied) {
        cx.replica.credit(slot, sent.key);
    }
    outcome
}

/// The local copy of a large collection must be pulled first. A write waits for that. Returns the response for now.
#[cold]
fn wait_for_pull(cx: &mut Context, sent: &SentEntry<'_>) -> Replicated {
    let SentEntry { from, id, header, key, entry, fallback_for, kind, attempt } = *sent;
    let is_write = matches!(kind, ReplicationKind::Client | ReplicationKind::Patch);
    match kind {
        ReplicationKind::Import { form: ImportForm::PullingEntry, .. } => cx.pulls.route(key, from),
        ReplicationKind::Import { .. } => {}
        // These senders need not be owners. A node of another mesh hands back its entries as repairs.
        ReplicationKind::Hint | ReplicationKind::Handback => cx.pulls.suggest_hint_holder(key, from),
        ReplicationKind::Repair { .. } if cx.member_of(from.node).is_none() => cx.pulls.suggest_hint_holder(key, from),
        _ => {
            let is_behind = |slot| cx.replica.is_behind(slot, key, entry);
            cx.pulls.suggest(key, from.node, is_write && cx.replica.slot(key.namespace).is_some_and(is_behind));
        }
    }
    // A committed effect waits as the message that has named it.
    let patch = attempt.map(committed_patch);
    let (entry, kind) =
        (&entry.with_value(patch.as_ref().map(|it| &it[..])), patch.map_or(kind, |_| ReplicationKind::Patch));
    let write = PeerMessage::Replicate { id, header: *header, key: *key, entry: *entry, fallback_for, kind };
    if (is_write || matches!(kind, ReplicationKind::Import { .. })) && !cx.wait_for_pull(from, key, &write) {
        Replicated::Refused(Refusal::Overloaded)
    } else if kind == ReplicationKind::Hint && cx.pulls.gives_up_hint(cx.now.mono, key.hash, entry.version) {
        Replicated::Refused(Refusal::Outlived)
    } else {
        Replicated::Refused(Refusal::Pulling)
    }
}
