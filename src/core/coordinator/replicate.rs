//! Sends a write to owners and fallbacks, and resends it with a new version when it was superseded.
//!
//! `write` decides when to send, and this file chooses the recipients. A fallback is asked once per request and covers
//! exactly one owner, which the message names. A new version gets a new request id, so a response to the old version
//! never counts for the new one.

use super::write::own_answer;
use super::write_quorum::WriteResponse;
use super::{Operation, Phase};
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::retry;
use crate::shard::Shard;
use crate::storage::Put;
use crate::time::Now;
use crate::value::{Entry, OwnedEntry, Version};
use crate::version::FLUSHED;
use crate::view::View;
use crate::wire::client::Status;
use crate::wire::peer::{PeerMessage, ReplicaState, ReplicationKind};
use std::sync::Arc;

/// The error for a write that would get a version at or below the flush timestamp.
pub(super) const BEYOND_THE_CLOCK: &str = "the namespace was flushed up to a moment that this node's clock must not pass yet: repeat in a second, or at another node";

/// The content of a `Replicate` message: a whole entry, or a patch.
#[derive(Clone, Copy)]
pub(super) struct Payload<'a> {
    pub(super) entry: &'a Entry<'a>,
    pub(super) kind: ReplicationKind,
}

impl Shard {
    /// Sends a new write to its reachable owners. The caller then calls `ShardOutbox::end_copies`.
    pub(super) fn send_to_owners(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        Payload { entry, kind }: Payload<'_>,
        me: u16,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let deadline = operation.deadline;
        let Phase::Write { votes, .. } = &operation.phase else { return };
        let (members, owners, strict) = (votes.targets, votes.targets.owners(), votes.is_strict());
        let header = self.header(now, view, deadline);
        for at in 0..owners {
            let member = members.member(at);
            // No fallback can cover an owner of a strict write.
            let asked = self.reachable(now, view, member) || strict && self.follows(now, view, member);
            if member == me || member == u16::MAX || !asked {
                continue;
            }
            let Some(operation) = self.in_flight.get_mut(id) else { return };
            let Phase::Write { votes, .. } = &mut operation.phase else { return };
            votes.targets.set(at, WriteResponse::Pending);
            self.peers.on_ask(member, now.mono);
            let subject = &operation.subject;
            let key = subject.key_ref();
            let to = Self::shard_of(view, member, subject);
            let message = PeerMessage::Replicate { id: id.0, header, key, entry: *entry, fallback_for: None, kind };
            out.send_copy(to, &message);
        }
    }

    /// An owner lacks the base version of a patch. Sends it the whole value, or the newer entry that has replaced it
    /// here.
    pub(super) fn send_whole(&mut self, now: Now, id: OperationId, at: usize, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        let held = self.held_entry(id).or_else(|| self.successor(id));
        let Some(deadline) = self.in_flight.get_mut(id).map(|operation| operation.deadline) else { return };
        let header = self.header(now, &view, deadline);
        let Some(Operation { subject, phase: Phase::Write { votes, .. }, .. }) = self.in_flight.get_mut(id) else {
            return;
        };
        let Some(held) = held else {
            votes.targets.set(at, WriteResponse::Lost);
            return self.advance_write(now, id, out);
        };
        let to = Self::shard_of(&view, votes.targets.member(at), subject);
        let key = subject.key_ref();
        let (entry, kind) = (held.as_entry(), ReplicationKind::Client);
        out.send(to, &PeerMessage::Replicate { id: id.0, header, key, entry, fallback_for: None, kind });
    }

    /// Asks a fallback for each uncovered owner that is unreachable or silent, or the owner itself if it is back.
    /// Returns whether it asked any node.
    ///
    /// If no fallback is left, it asks nodes with an open breaker, as a probe or while one is in flight. That is the
    /// only way with W = all in a mesh of N nodes, or with two nodes left. Strict writes use no fallbacks, and owners
    /// that are out of memory get none.
    pub(super) fn send_to_fallbacks(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(ring) = view.ring.as_deref() else { return false };
        let Some(operation) = self.in_flight.get_mut(id) else { return false };
        let (partition, copies, deadline) =
            (operation.subject.partition, usize::from(operation.subject.copies), operation.deadline);
        let Phase::Write { votes, .. } = &operation.phase else { return false };
        let fallbacks_max = if votes.is_strict() { 0 } else { usize::MAX };
        let me = ring.index_of(view.me);
        let targets = votes.targets;
        let missing: Vec<u16> = (0..targets.owners())
            .filter(|at| {
                matches!(targets.answer(*at), WriteResponse::Unasked | WriteResponse::Lost | WriteResponse::Pending)
            })
            .filter(|at| votes.is_soft_timed_out() || targets.answer(*at) != WriteResponse::Pending)
            .map(|at| targets.member(at))
            .filter(|member| {
                *member != u16::MAX && Some(*member) != me && !votes.covered().any(|owner| owner == *member)
            })
            .collect();
        if missing.is_empty() {
            return false;
        }
        let header = self.header(now, view, deadline);
        let mut fallbacks = view.fallbacks(partition, copies).take(fallbacks_max);
        let mut probed = view.fallbacks(partition, copies).take(fallbacks_max);
        let mut sent = false;
        for owner in missing {
            let Some(operation) = self.in_flight.get_mut(id) else { return sent };
            let Phase::Write { votes, .. } = &operation.phase else { return sent };
            let targets = votes.targets;
            let is_new = |member: &u16| targets.position(*member).is_none();
            let itself = targets.position(owner).filter(|at| targets.answer(*at) == WriteResponse::Unasked);
            let back = itself.filter(|_| self.is_back(view, owner));
            let mut found = None;
            if back.is_none() {
                found = fallbacks.find(|member| is_new(member) && self.reachable(now, view, *member));
            }
            let itself = back.or_else(|| itself.filter(|_| found.is_none() && self.may_be_back(now, view, owner)));
            if found.is_none() && itself.is_none() {
                found = probed.find(|member| is_new(member) && self.follows(now, view, *member));
            }
            let Some(operation) = self.in_flight.get_mut(id) else { return sent };
            let Phase::Write { votes, .. } = &mut operation.phase else { return sent };
            let asked = match (found, itself) {
                (Some(member), _) => votes.targets.add_fallback(member, Some(owner), WriteResponse::Pending).is_some(),
                (None, Some(at)) => {
                    votes.targets.set(at, WriteResponse::Pending);
                    true
                }
                (None, None) => false,
            };
            if !asked {
                continue;
            }
            sent = true;
            let member = found.unwrap_or(owner);
            self.peers.on_ask(member, now.mono);
            let subject = &operation.subject;
            let key = subject.key_ref();
            let to = Self::shard_of(view, member, subject);
            let (fallback_for, kind) = (found.map(|_| ring.node(owner)), ReplicationKind::Client);
            out.send(to, &PeerMessage::Replicate { id: id.0, header, key, entry: *entry, fallback_for, kind });
        }
        sent
    }

    /// Sends the local entry to fallbacks, for owners that failed during the write. Returns whether it asked any node.
    pub(super) fn try_fallbacks(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) -> bool {
        let view = Arc::clone(&self.view);
        let held = self.held_entry(id);
        let lost = held.is_none();
        // A newer write that has replaced this one serves as well, because it supersedes every older version.
        let Some(held) = held.or_else(|| self.successor(id)) else { return false };
        let sent = self.send_to_fallbacks(now, &view, id, &held.as_entry(), out);
        if sent
            && lost
            && let Some(Operation { phase: Phase::Write { votes, .. }, .. }) = self.in_flight.get_mut(id)
        {
            votes.lose();
        }
        sent
    }

    /// Whether a replica reported a flush timestamp that this node's clock may not pass yet.
    pub(super) fn is_beyond_the_clock(&mut self, now: Now, id: OperationId) -> bool {
        let Some(Operation { phase: Phase::Write { votes, .. }, .. }) = self.in_flight.get_mut(id) else {
            return false;
        };
        let Version { hlc, actor } = votes.reported;
        self.replica.raise_clock(hlc, now);
        actor == FLUSHED && self.replica.reading(now) < hlc
    }

    /// Gives the write a version above every reported one, and resends it under a new request id.
    pub(super) fn restamp(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        if self.is_beyond_the_clock(now, id) {
            return self.fail_write(now, id, Status::ClockSkew, Some(BEYOND_THE_CLOCK), true, out);
        }
        let held = self.held_entry(id);
        let is_conditional = self.in_flight.get_mut(id).is_some_and(|operation| operation.subject.conditional);
        if is_conditional || held.is_none() && self.successor(id).is_some() {
            // The write loses if a concurrent write of this coordinator has replaced it. A conditional write loses to
            // any other write: with a higher version it would undo a change that its client has not seen.
            let Some(Operation { phase: Phase::Write { votes, .. }, .. }) = self.in_flight.get_mut(id) else { return };
            votes.give_up();
            return self.advance_write(now, id, out);
        }
        if let Some(Operation { subject, phase: Phase::Write { votes, .. }, .. }) = self.in_flight.get_mut(id)
            && !retry::may_restamp(subject.options.deadline, self.replica.wall(now), votes.reported.hlc)
        {
            return self.fail_write(now, id, Status::Unknown, None, true, out);
        }
        let Some(mut operation) = self.in_flight.take(id) else { return };
        let Phase::Write { votes, version, expiry, pin, kept } = &mut operation.phase else { return };
        *kept = None;
        let subject = &operation.subject;
        let Some(held) = held else {
            if let Some(pin) = pin.take() {
                self.replica.unpin(pin, subject.slot, &subject.key_ref());
            }
            return self.answer_failure(operation.origin, Status::OutOfMemory, None, true, out);
        };
        self.stats.restamps += 1;
        let stamp = self.replica.stamp(now, votes.reported.hlc);
        let expires_at = held.value.as_ref().and_then(|_| expiry.of(stamp.hlc));
        let hold_until = held.value.as_ref().and_then(|_| {
            let hold = held.hold_until.max(votes.hold_until);
            hold.filter(|hold| expires_at.is_some_and(|end| *hold > end))
        });
        let entry = OwnedEntry { version: stamp, expires_at, hold_until, value: held.value };
        *version = entry.version;
        votes.restamp();
        let me = view.ring.as_ref().and_then(|ring| ring.index_of(view.me));
        let own = me.and_then(|me| votes.targets.position(me));
        let (namespace, partition) = (subject.namespace, subject.partition);
        let after = own.and_then(|at| self.store_restamped(now, &view, &mut operation, at, &entry.as_entry(), out));
        let Phase::Write { votes, .. } = &operation.phase else { return };
        let asked: Vec<(u16, Option<u16>)> = (0..votes.targets.len())
            .filter(|at| votes.targets.answer(*at) == WriteResponse::Pending && Some(*at) != own)
            .map(|at| (votes.targets.member(at), votes.targets.covers(at)))
            .collect();
        let deadline = operation.deadline;
        let id = self.in_flight.park(now.mono, operation);
        if let Some(ticket) = after {
            self.park_own(ticket, namespace, partition, id);
        }
        let header = self.header(now, &view, deadline);
        for (member, covers) in asked {
            self.peers.on_ask(member, now.mono);
            let Some(operation) = self.in_flight.get_mut(id) else { return };
            let subject = &operation.subject;
            let key = subject.key_ref();
            let fallback_for = covers.and_then(|owner| view.members.get(usize::from(owner))).map(|owner| owner.node);
            let to = Self::shard_of(&view, member, subject);
            let (entry, kind) = (entry.as_entry(), ReplicationKind::Client);
            let message = PeerMessage::Replicate { id: id.0, header, key, entry, fallback_for, kind };
            out.send(to, &message);
        }
        self.advance_write(now, id, out);
    }

    /// Stores a write locally under its new version. `at` is this node's position among the targets. Returns the disk
    /// ticket that its vote waits for.
    fn store_restamped(
        &mut self,
        now: Now,
        view: &View,
        operation: &mut Operation,
        at: usize,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<u64> {
        let Operation { subject, phase: Phase::Write { votes, pin, .. }, .. } = operation else { return None };
        let (key, ack, mut after) = (subject.key_ref(), self.replica.ack_of(subject.namespace), None);
        if let Some(pin) = pin.take() {
            self.replica.unpin(pin, subject.slot, &key);
        }
        let answer = if votes.targets.is_owner(at) {
            let state = self.state_of(subject.namespace, subject.partition);
            match self.replica.hold(now, subject.slot, &key, entry, true) {
                Put::Applied { pin: pinned } => {
                    *pin = pinned;
                    own_answer(self.entry_durability(ack, &key, out), state, &mut after)
                }
                Put::Superseded { version, hold_until } => {
                    votes.report(version, hold_until);
                    WriteResponse::Superseded(state)
                }
                Put::OutOfMemory | Put::TooLarge => WriteResponse::Lost,
            }
        } else {
            let owner = votes.targets.covers(at).and_then(|owner| view.members.get(usize::from(owner)));
            let kept = owner.filter(|owner| self.keep_hint(now, owner.node, &key, entry));
            kept.map_or(WriteResponse::Lost, |owner| {
                own_answer(self.hint_durability(ack, owner.node, &key, out), ReplicaState::Fallback, &mut after)
            })
        };
        votes.targets.set(at, answer);
        after
    }
}
