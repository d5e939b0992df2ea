//! The write path (protocol.md, "Writes"). The coordinator assigns a version, stores the entry, sends it to every owner
//! and counts the votes.
//!
//! The coordinator pins its own copy until enough replicas hold the write, so that eviction cannot undo an
//! acknowledgement. A new version gets a new request id, so a response to the old version never counts for the new one.
//! The request stays in flight after its reply, until every owner has responded or the write times out. The coordinator
//! then keeps hints for the owners that missed the write.

use super::replicate::{BEYOND_THE_CLOCK, Payload};
use super::write_quorum::{Outcome, Verdict, WriteQuorum, WriteResponse};
use super::{Operation, Phase, Refused, RequestKey, Route, Task, refused};
use crate::durable::Durability;
use crate::features::Feature;
use crate::hints::Replay;
use crate::id::{NamespaceId, NodeId};
use crate::limits::{VALUE_BYTES_MAX, WRITE_SOFT_TIMEOUT};
use crate::namespace::Ack;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::replica::Stamp;
use crate::shard::Shard;
use crate::storage::{LocalCopy, NamespaceSlot, Pin, Put};
use crate::time::{Mono, Now, Wall};
use crate::value::join::wins;
use crate::value::{Body, Entry, Hlc, OwnedEntry, Version};
use crate::wire::client::{QuorumInfo, Reply, ReplyBody, Status};
use crate::wire::peer::{KeyRef, Refusal, ReplicaState, Replicated, ReplicationKind};
use std::sync::Arc;

/// The error for a write that too few owners have memory for.
const OWNERS_FULL: &str = "too few owners of the key have room, and the namespace evicts nothing: raise memory.limit, or its memory_max if it has one, delete, or allow eviction";

/// When a write expires, before its version is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    /// Milliseconds after its version.
    After(u64),
    /// At a fixed time, such as the expiry of the replaced value.
    At(Wall),
}

impl Expiry {
    pub(super) fn of(self, hlc: Hlc) -> Option<Wall> {
        match self {
            Self::Never => None,
            Self::After(millis) => Some(Wall(hlc.wall().0.saturating_add(millis))),
            Self::At(wall) => Some(wall),
        }
    }

    /// Fixes the expiry relative to `wall`, for a write with an earlier version.
    pub(super) fn from(self, wall: Wall) -> Self {
        self.of(Hlc::at(wall)).map_or(Self::Never, Self::At)
    }
}

/// The content of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewWrite<'a> {
    /// `None`: a tombstone.
    pub(super) value: Option<&'a [u8]>,
    pub(super) expiry: Expiry,
    pub(super) stamp: Stamp,
    /// A patch for owners that hold the previous value.
    pub(super) patch: Option<&'a [u8]>,
}

/// A new write to store at the coordinator, and the `ack` level of its namespace.
#[derive(Clone, Copy)]
struct LocalWrite<'a> {
    entry: &'a Entry<'a>,
    ack: Ack,
}

/// The quorum that a write required, for its reply.
#[derive(Clone, Copy)]
struct WriteSpec {
    /// W, clamped to the layout.
    write: u8,
    /// The layout has fewer owners than the namespace wants.
    degraded: bool,
}

impl Shard {
    pub(super) fn start_write(
        &mut self,
        now: Now,
        route: &Route<'_>,
        Task { origin, mut subject, deadline }: Task,
        NewWrite { value, expiry, stamp, patch }: NewWrite<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let Route { view, ring, owners, me } = *route;
        let rules = self.replica.rules(subject.namespace);
        let (copies, ack) = rules.map_or((0, Ack::Mem), |rules| (rules.n, rules.ack));
        if ack.is_durable() && self.config.disk && self.replica.is_disk_behind(value.is_none()) {
            return Err(refused(
                Status::Overloaded { retry_after_ms: 100 },
                "this node's disk is full, failing or far behind (its `meshwork status` says which), and the namespace asks for its log",
            ));
        }
        let (_, other_layout) = view.owners(subject.partition, copies);
        let newest = view.other_layout.as_ref().is_some_and(|other_layout| other_layout.name() > ring.name());
        let need_in_other = subject.votes_among(u8::try_from(other_layout.len()).expect("at most COPIES_MAX"));
        let mut votes = WriteQuorum::new(owners, subject.write, subject.strict).other_layout(
            owners,
            other_layout,
            need_in_other,
            newest,
        );
        votes = votes.derived(subject.conditional && !matches!(stamp, Stamp::Newest));
        let is_owner = votes.targets.position(me).is_some();
        let copies = votes.targets.owners();
        let expires = |hlc| expiry.of(hlc);
        let stamped = self.replica.stamped(now, subject.slot, &subject.key_ref(), value, stamp, expires);
        let Some(stamped) = stamped else { return Err(refused(Status::ClockSkew, BEYOND_THE_CLOCK)) };
        let (version, entry) = (stamped.version, stamped.as_entry());
        let (pin, after) = self.store_own(now, route, &subject, LocalWrite { entry: &entry, ack }, &mut votes, out)?;
        let (namespace, partition) = (subject.namespace, subject.partition);
        if copies == 1
            && is_owner
            && let Verdict::Done(outcome) = votes.verdict()
        {
            let answer = subject.answer.take();
            self.answer_written(origin, subject.write_spec(), version, answer, &outcome, out);
            return Ok(());
        }
        let copies_needed = votes.acks_missing(me);
        // Without its delta the replicas pull the change.
        let entry = if entry.body.len() > VALUE_BYTES_MAX as usize { entry.without_deltas() } else { entry };
        let operation = Operation {
            origin,
            subject,
            started: now.mono,
            deadline,
            phase: Phase::Write {
                votes,
                version,
                expiry,
                pin,
                kept: entry.is_large().then(|| OwnedEntry::from(&entry)),
            },
        };
        let id = self.in_flight.park(now.mono, operation);
        if let Some(ticket) = after {
            self.park_own(ticket, namespace, partition, id);
        }
        let (sent, kind) = match patch.filter(|_| !stamped.is_joined && view.all_know(Feature::TypedValues)) {
            Some(patch) => (Entry { body: Body::Value(patch), ..entry }, ReplicationKind::Patch),
            None => (entry, ReplicationKind::Client),
        };
        self.send_to_owners(now, view, id, Payload { entry: &sent, kind }, me, out);
        out.end_copies(copies_needed);
        // The deltas of a busy collection would fill the hints, so it asks fallbacks only if W needs them.
        if !entry.is_large() {
            self.send_to_fallbacks(now, view, id, &entry, out);
        }
        self.advance_write(now, id, out);
        Ok(())
    }

    /// Stores a new write locally, as an owner or as a hint for an unreachable owner, and records this node's vote.
    /// Returns the entry's pin, and the disk ticket that the vote waits for.
    fn store_own(
        &mut self,
        now: Now,
        Route { view, ring, owners, me }: &Route<'_>,
        subject: &RequestKey,
        LocalWrite { entry, ack }: LocalWrite<'_>,
        votes: &mut WriteQuorum,
        out: &mut dyn ShardOutbox,
    ) -> Result<(Option<Pin>, Option<u64>), Refused> {
        let (mut pin, mut after) = (None, None);
        let key = subject.key_ref();
        let Some(at) = votes.targets.position(*me) else {
            let owner = owners.iter().copied().find(|owner| !self.reachable(now, view, *owner));
            let Some(target) = owner.map(|owner| ring.node(owner)) else {
                // When the condition was read, the owners were unreachable or this node was one of them.
                return Err(refused(Status::NotOwner, "the owners of the key are back, or changed: ask again"));
            };
            if !self.keep_hint(now, target, &key, entry) {
                return Err(refused(Status::OutOfMemory, "no room to keep the write for its unreachable owner"));
            }
            let durability = self.hint_durability(ack, target, &key, out);
            let answer = own_answer(durability, ReplicaState::Fallback, &mut after);
            votes.targets.add_fallback(*me, owner, answer).expect("there is room");
            return Ok((pin, after));
        };
        let state = self.state_of(subject.namespace, subject.partition);
        match self.replica.hold(now, subject.slot, &key, entry, votes.targets.owners() > 1) {
            Put::Applied { pin: pinned } => {
                pin = pinned;
                let durability = self.entry_durability(ack, &key, out);
                votes.targets.set(at, own_answer(durability, state, &mut after));
            }
            Put::Superseded { version, hold_until } => {
                // This happens only if the held version is beyond the clock's bounds.
                votes.report(version, hold_until);
                votes.targets.set(at, WriteResponse::Superseded(state));
            }
            Put::OutOfMemory => {
                return Err(Refused(
                    Status::OutOfMemory,
                    self.replica.out_of_memory(subject.slot, self.replica.full().message()),
                ));
            }
            Put::TooLarge => {
                return Err(refused(Status::TooLarge, "key and value are too large for this node's memory limit"));
            }
        }
        Ok((pin, after))
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(crate) fn on_replicated(
        &mut self,
        now: Now,
        from: NodeId,
        id: OperationId,
        hlc: Hlc,
        state: ReplicaState,
        outcome: &Replicated,
        out: &mut dyn ShardOutbox,
    ) {
        if Replay::is_background(id.0) {
            return self.on_background_replicated(now, from, id.0, hlc, outcome);
        }
        let skewed = self.replica.receive(hlc, now).is_err();
        let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(from)) else { return };
        let Some(operation) = self.in_flight.get_mut(id) else {
            self.stats.late_votes += 1;
            return;
        };
        let started = operation.started;
        let answered = operation.origin == Origin::Nobody;
        let Phase::Write { votes, .. } = &mut operation.phase else { return };
        let Some(at) = votes.targets.position(member) else { return };
        self.peers.on_answer(member, started, now.mono);
        if *outcome == Replicated::Refused(Refusal::Pulling) {
            votes.on_pulling(at);
            return self.advance_write(now, id, out);
        }
        if *outcome == Replicated::Refused(Refusal::NoBase)
            && votes.targets.answer(at) == WriteResponse::Pending
            && votes.targets.is_owner(at)
        {
            return self.send_whole(now, id, at, out);
        }
        let answer = match outcome {
            _ if skewed => {
                self.stats.clock_refusals += 1;
                WriteResponse::Lost
            }
            Replicated::Applied => WriteResponse::Applied(state),
            Replicated::Superseded { version, hold_until } => {
                votes.report(*version, *hold_until);
                WriteResponse::Superseded(state)
            }
            // This owner belongs only to the older layout, which has been retired.
            Replicated::Refused(Refusal::NotOwner) if self.view.other_layout.is_some() && votes.is_left(at) => {
                votes.forget_other_layout();
                WriteResponse::Lost
            }
            Replicated::Refused(Refusal::NoDisk) => WriteResponse::Unstored,
            Replicated::Refused(Refusal::TooLarge) => WriteResponse::Outsized,
            // Only an owner in a namespace without eviction counts as full. A full fallback is replaced by another. An
            // owner that can evict will soon have memory for a hint.
            Replicated::Refused(Refusal::OutOfMemory)
                if votes.targets.is_owner(at)
                    && self.replica.rules(operation.subject.namespace).is_some_and(|rules| !rules.evictable) =>
            {
                WriteResponse::Full
            }
            Replicated::Refused(_) => WriteResponse::Lost,
        };
        if state == ReplicaState::Syncing {
            self.stats.warming_votes_ignored += 1;
        }
        if votes.record(at, answer) {
            self.stats.late_votes += u64::from(answered);
            self.advance_write(now, id, out);
        }
    }

    /// The disk has stored this node's own copy, or has failed to (`None`).
    pub(crate) fn on_own_stored(
        &mut self,
        now: Now,
        id: OperationId,
        stored: Option<ReplicaState>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(me) = self.view.ring.as_ref().and_then(|ring| ring.index_of(self.view.me)) else { return };
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Write { votes, .. } = &mut operation.phase else { return };
        let Some(at) = votes.targets.position(me) else { return };
        let answer = match stored {
            Some(state) if votes.targets.is_owner(at) => WriteResponse::Applied(state),
            Some(_) => WriteResponse::Applied(ReplicaState::Fallback),
            None => WriteResponse::Lost,
        };
        if votes.record(at, answer) {
            self.advance_write(now, id, out);
        }
    }

    /// The error message for a member that has no disk in a durable namespace.
    fn diskless(&self, namespace: NamespaceId, member: u16) -> Option<String> {
        let node = self.view.members.get(usize::from(member))?.node;
        let namespace = self.view.namespaces.get(namespace)?;
        Some(namespace.diskless(&node.to_string()))
    }

    /// Acts on the current verdict of the write.
    pub(super) fn advance_write(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Write { votes, version, .. } = &operation.phase else { return };
        if operation.origin == Origin::Nobody {
            if !votes.is_waiting() {
                self.end_write(now, id);
            }
            return;
        }
        match votes.verdict() {
            Verdict::Wait => {}
            Verdict::Restamp => self.restamp(now, id, out),
            Verdict::Done(outcome) => {
                let (origin, version, waiting) = (operation.origin, *version, votes.is_waiting());
                operation.origin = Origin::Nobody;
                let spec = operation.subject.write_spec();
                // Cloned, because the request accounts for these bytes until it ends.
                let answer = operation.subject.answer.clone();
                self.answer_written(origin, spec, version, answer, &outcome, out);
                if !waiting {
                    self.end_write(now, id);
                }
            }
            Verdict::Short { have } => {
                let need = votes.need();
                if self.try_fallbacks(now, id, out) {
                    return;
                }
                let Some(operation) = self.in_flight.get_mut(id) else { return };
                let Phase::Write { votes, .. } = &operation.phase else { return };
                let (unstored, namespace) = (votes.unstored(), operation.subject.namespace);
                // A replica may hold the write even if its disk did not confirm it.
                let maybe = votes.may_be_held() || self.replica.ack_of(namespace).is_durable();
                if votes.fails_for_memory() {
                    let message = self.replica.out_of_memory(operation.subject.slot, OWNERS_FULL);
                    return self.fail_write(now, id, Status::OutOfMemory, Some(&message), maybe, out);
                }
                let message = unstored.and_then(|member| self.diskless(namespace, member));
                self.fail_write(now, id, Status::Unavailable { need, have }, message.as_deref(), maybe, out);
            }
        }
    }

    /// Fails the write: replies to a waiting caller, and ends the request.
    pub(super) fn fail_write(
        &mut self,
        now: Now,
        id: OperationId,
        status: Status,
        message: Option<&str>,
        maybe_applied: bool,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let origin = std::mem::replace(&mut operation.origin, Origin::Nobody);
        self.answer_failure(origin, status, message, maybe_applied, out);
        self.end_write(now, id);
    }

    /// The entry of a write in flight, from the memtable, the hints or the request's own copy. `None`: it was replaced,
    /// and no copy was kept.
    pub(super) fn held_entry(&mut self, id: OperationId) -> Option<OwnedEntry> {
        let operation = self.in_flight.get_mut(id)?;
        let Phase::Write { version, kept, .. } = &operation.phase else { return None };
        if let Some(kept) = kept {
            return Some(kept.clone());
        }
        let version = *version;
        self.local_entry(id).filter(|held| held.version == version)
    }

    /// The newer entry that has replaced a write in flight.
    pub(super) fn successor(&mut self, id: OperationId) -> Option<OwnedEntry> {
        let operation = self.in_flight.get_mut(id)?;
        let Phase::Write { version, .. } = &operation.phase else { return None };
        let version = *version;
        self.local_entry(id).filter(|held| wins(held.version, version))
    }

    fn local_entry(&mut self, id: OperationId) -> Option<OwnedEntry> {
        let subject = &self.in_flight.get_mut(id)?.subject;
        let own = self.replica.read(self.hints.store(), subject.slot, &subject.key_ref());
        // The key of a request in flight stays in memory.
        let LocalCopy::Entry(held) = own.found else { return None };
        Some(OwnedEntry::from(&held))
    }

    /// A peer's entry of `version` is about to replace the held one. If the held entry is a write in flight, the
    /// request keeps a copy. That write may have begun after the peer's was acknowledged, and then needs a higher
    /// version.
    pub(crate) fn keep_displaced(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, version: Version) {
        if !self.in_flight.may_be_written(key.hash) {
            return;
        }
        let Some(held) = self.replica.displaced_by(slot, key, version) else { return };
        let bytes = held.value.as_ref().map_or(0, |value| value.len() as u64);
        if self.may_buffer(bytes) {
            self.in_flight.keep_displaced(key, held);
        }
    }

    /// Ends a write: unpins the entry, and keeps hints for the owners that missed it.
    fn end_write(&mut self, now: Now, id: OperationId) {
        let missed = match self.in_flight.get_mut(id).map(|operation| &operation.phase) {
            Some(Phase::Write { votes, .. }) => needs_hints(votes, !self.hints.store().is_empty()),
            Some(Phase::Read { .. } | Phase::Forwarded { .. }) | None => false,
        };
        let held = if missed { self.held_entry(id) } else { None };
        // A newer write that replaced this one updates the owners itself. After an eviction, no write does.
        let forgotten = missed && held.is_none() && self.successor(id).is_none();
        let Some(operation) = self.in_flight.take(id) else { return };
        let Phase::Write { votes, pin, version, .. } = operation.phase else { return };
        let subject = &operation.subject;
        if self.has_regions() && self.replica.is_linked(subject.namespace) && votes.is_lone(&self.view) {
            self.replica.note_lone(subject.slot, &subject.key_ref(), version);
        }
        if let Some(pin) = pin {
            self.replica.unpin(pin, subject.slot, &subject.key_ref());
        }
        if votes.applied() > 0 && votes.any_full() {
            // A full owner gets no new hint. Anti-entropy sends it a tombstone soon, and a value once it has memory.
            let is_value = !self.replica.is_deleted(subject.slot, subject.hash);
            self.anti_entropy.mark_urgent(&self.view, subject.partition, is_value);
        }
        let Some(held) = held else {
            if forgotten {
                self.mark_urgent(subject.hash);
            }
            return;
        };
        let view = Arc::clone(&self.view);

        // Owners that a fallback covers need no hint here.
        let missing = (0..votes.targets.owners())
            .filter(|at| {
                matches!(votes.targets.answer(*at), WriteResponse::Unasked | WriteResponse::Lost | WriteResponse::Full)
            })
            .map(|at| (votes.targets.member(at), votes.targets.answer(at) == WriteResponse::Full))
            .filter(|(owner, _)| !votes.covered().any(|held| held == *owner))
            .filter_map(|(owner, is_full)| Some((view.members.get(usize::from(owner))?, is_full)))
            .filter(|(member, _)| member.node != view.me);
        for (member, is_full) in missing {
            // A full owner gets no new hint. An existing hint is replaced, because it would bring back an overwritten
            // value.
            let key = subject.key_ref();
            if is_full && self.hints.store().find_for(member.node, key.namespace, key.hash, key.key).is_none() {
                continue;
            }
            if !self.keep_hint(now, member.node, &subject.key_ref(), &held.as_entry().without_deltas()) {
                self.mark_urgent(subject.hash);
            }
        }
    }

    pub(super) fn on_write_soft_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        if let Phase::Forwarded { to, .. } = operation.phase {
            return self.peers.on_silence(to, operation.started, now.mono);
        }
        let Phase::Write { votes, .. } = &mut operation.phase else { return };
        // Members that were asked after the previous soft timeout have waited at most one such interval.
        let before =
            Mono(now.mono.0.saturating_sub(u64::try_from(WRITE_SOFT_TIMEOUT.as_nanos()).expect("less than a second")));
        let asked = if votes.is_soft_timed_out() { before } else { operation.started };
        let (silent, waits) = (votes.on_soft_timeout(), operation.origin != Origin::Nobody);
        let me = self.view.ring.as_ref().and_then(|ring| ring.index_of(self.view.me));
        // This node's own vote waits for the disk, which is no peer timeout.
        for member in silent.into_iter().filter(|member| Some(*member) != me) {
            self.peers.on_timeout(member, asked, now.mono);
        }
        if waits {
            self.try_fallbacks(now, id, out);
            self.advance_write(now, id, out);
        }
        // The next soft timeout asks members that have come back.
        if self.in_flight.get_mut(id).is_some_and(|operation| operation.origin != Origin::Nobody) {
            self.in_flight.rearm_soft_timeout(now.mono, id, false);
        }
    }

    pub(super) fn on_write_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Write { votes, .. } = &mut operation.phase else { return };
        for at in 0..votes.targets.len() {
            if votes.targets.answer(at) == WriteResponse::Pending {
                votes.targets.set(at, WriteResponse::Lost);
            }
        }
        if operation.origin != Origin::Nobody && matches!(votes.verdict(), Verdict::Done(_)) {
            return self.advance_write(now, id, out);
        }
        // The replicas that were silent may still apply it.
        self.fail_write(now, id, Status::Unknown, None, true, out);
    }

    fn answer_written(
        &mut self,
        origin: Origin,
        WriteSpec { write, degraded }: WriteSpec,
        version: Version,
        answer: Option<Box<[u8]>>,
        outcome: &Outcome,
        out: &mut dyn ShardOutbox,
    ) {
        self.stats.superseded += u64::from(outcome.superseded);
        let quorum_info = QuorumInfo {
            acks: outcome.acks,
            fallbacks: outcome.fallbacks,
            epoch: self.epoch(),
            sloppy: outcome.partial || outcome.fallbacks > 0 && outcome.acks - outcome.fallbacks < write,
            degraded,
            warming: outcome.warming,
            stale: false,
            superseded: outcome.superseded,
        };
        let body = match &answer {
            Some(answer) => ReplyBody::Value { version, expires_at: None, value: answer },
            None => ReplyBody::Written { version },
        };
        self.answer(origin, Reply { id: 0, status: Status::Ok, maybe_applied: false, worth: quorum_info, body }, out);
    }
}

/// The vote of the coordinator's own copy. Sets `after` if the vote waits for a disk ticket.
pub(super) fn own_answer(durability: Durability, state: ReplicaState, after: &mut Option<u64>) -> WriteResponse {
    match durability {
        Durability::Now => WriteResponse::Applied(state),
        Durability::After(ticket) => {
            *after = Some(ticket);
            WriteResponse::Pending
        }
        Durability::Never(Refusal::NoDisk) => WriteResponse::Unstored,
        Durability::Never(_) => WriteResponse::Lost,
    }
}

/// Whether an owner missed the write and may need a hint. A full owner counts only if hints exist, because one of them
/// may need replacing.
fn needs_hints(votes: &WriteQuorum, has_hints: bool) -> bool {
    let owners = &votes.targets.answers()[..votes.targets.owners()];
    votes.applied() > 0
        && owners.iter().any(|answer| match answer {
            WriteResponse::Unasked | WriteResponse::Lost => true,
            WriteResponse::Full => has_hints,
            WriteResponse::Pending
            | WriteResponse::Applied(_)
            | WriteResponse::Superseded(_)
            | WriteResponse::Unstored
            | WriteResponse::Outsized => false,
        })
}

impl RequestKey {
    /// The quorum settings that the reply reports on.
    fn write_spec(&self) -> WriteSpec {
        WriteSpec { write: self.write, degraded: self.degraded }
    }
}
