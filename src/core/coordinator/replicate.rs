//! Sends a write to owners and fallbacks, and resends it with a new version when it was superseded.
//!
//! `write` decides when to send, and this file chooses the recipients. A fallback is asked once per request and covers
//! exactly one owner, which the message names. A new version gets a new request id, so a response to the old version
//! never counts for the new one.

use super::Coordinator;
use super::flow::{meter, skipped_owners};
use super::in_flight::Operation;
use super::leased::holders::has_holder;
use super::reply::answer_failure;
use super::request::RequestKey;
use super::write::{Write, WriteStep, own_answer};
use super::write_quorum::WriteResponse;
use crate::context::Context;
use crate::context::send_windows::WindowKind;
use crate::limits::{METERED_BYTES_MIN, WRITE_TIMEOUT};
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::retry;
use crate::storage::{Put, PutOptions};
use crate::time::Wall;
use crate::value::patch::Patch;
use crate::value::{Body, Entry, Kind, OwnedEntry, Version};
use crate::version::FLUSHED;
use crate::wire::client::Status;
use crate::wire::peer::{Header, PeerMessage, ReplicaState, ReplicationKind};
use std::sync::Arc;

/// The error for a write that would get a version at or below the flush timestamp.
pub(super) const BEYOND_THE_CLOCK: &str = "the namespace was flushed up to a moment that this node's clock must not pass yet: repeat in a second, or at another node";

/// The entry of a new write, and its patch for owners that hold the previous value.
pub(super) type Content<'a> = (&'a Entry<'a>, Option<&'a [u8]>);

impl<Votes> Write<Votes> {
    /// The message with the copy for an owner.
    #[inline]
    pub(super) fn copy<'a>(&'a self, cx: &mut Context, id: OperationId, content: Content<'a>) -> PeerMessage<'a> {
        let (entry, kind) = match content {
            (entry, Some(patch)) => (Entry { body: Body::Value(patch), ..*entry }, ReplicationKind::Patch),
            (entry, None) => (*entry, ReplicationKind::Client),
        };
        let (header, key) = (cx.header(self.task.deadline), self.task.subject.key_ref());
        PeerMessage::Replicate { id: id.0, header, key, entry, fallback_for: None, kind }
    }

    /// All copies for owners are sent. The reply waits for `needed` of them, and for the holders of leases.
    #[inline]
    pub(super) fn end_copies(&self, cx: &Context, needed: u8, out: &mut dyn ShardOutbox) {
        // The decision hurries the forwarder's copy, and the reply waits for no other.
        let has_holder = || has_holder(cx, &self.task.subject, None);
        out.end_copies(if self.sends_decision || self.is_answered {
            0
        } else if has_holder() {
            u8::MAX
        } else {
            needed
        });
        if self.sends_decision {
            self.send_decision(cx, out);
        }
    }
}

/// A long string that has expired travels as the tombstone that a replica would make of it. Owners reclaim expired
/// values early, so a slow write with a short TTL would otherwise send its value again with each new version.
fn without_expired_value<'a>(entry: &Entry<'a>, wall: Wall) -> Entry<'a> {
    let is_long_string = entry.body.len() >= METERED_BYTES_MIN && Kind::of_value(entry.value()).is_none();
    if is_long_string && !entry.is_live(wall) { Entry { body: Body::Tombstone, ..*entry } } else { *entry }
}

impl Write {
    /// Sends a new write to its reachable owners, and to fallbacks for the others.
    pub(super) fn send_copies(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        content @ (entry, patch): Content<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (mut votes, subject, me) = (self.votes, &self.task.subject, cx.routes.me().expect("a member coordinates"));
        let (needed, message, mut is_short) = (votes.acks_missing(me), self.copy(cx, id, content), false);
        let bytes = patch.map_or(entry.body.len(), <[u8]>::len);
        let skipped = if bytes >= METERED_BYTES_MIN { skipped_owners(cx, subject, bytes) } else { Default::default() };
        for at in (0..self.votes.targets.owners()).filter(|at| !skipped.contains(&self.votes.targets.member(*at))) {
            let member = votes.targets.member(at);
            // No fallback can cover an owner of a strict write.
            if cx.reachable(member) || votes.is_strict() && cx.follows(member) {
                votes.targets.set(at, WriteResponse::Pending);
                cx.peers.on_ask(member, cx.now.mono);
                out.send_copy(cx.shard_of(member, subject.partition), &message);
                meter(cx, (id, subject), member, WindowKind::copy, bytes);
            } else {
                is_short |= member != me;
            }
        }
        self.votes = votes;
        self.end_copies(cx, needed, out);
        // The deltas of a busy collection would fill the hints, so it asks fallbacks only if W needs them.
        if is_short && !entry.is_large() {
            self.send_to_fallbacks(cx, id, entry, out);
        }
    }

    /// Sends an entry to the target at this position.
    fn send_to(
        &self,
        cx: &mut Context,
        id: OperationId,
        at: usize,
        header: Header,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (targets, subject) = (&self.votes.targets, &self.task.subject);
        let fallback_for =
            targets.covers(at).and_then(|owner| cx.view.members.get(usize::from(owner))).map(|it| it.node);
        let (key, entry, kind) = (subject.key_ref(), without_expired_value(entry, cx.wall()), ReplicationKind::Client);
        let message = PeerMessage::Replicate { id: id.0, header, key, entry, fallback_for, kind };
        out.send(cx.shard_of(targets.member(at), subject.partition), &message);
        meter(cx, (id, subject), targets.member(at), WindowKind::copy, entry.body.len());
    }

    /// An owner lacks the base version of a patch. Sends it the whole value, or the newer entry that has replaced it
    /// here.
    #[cold]
    pub(super) fn send_whole(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        at: usize,
        out: &mut dyn ShardOutbox,
    ) -> WriteStep {
        let held = self.held_entry(cx, id).or_else(|| self.successor(cx));
        let header = cx.header(self.task.deadline);
        let Some(held) = held else {
            self.votes.targets.set(at, WriteResponse::Lost);
            return self.advance(cx, id, out);
        };
        self.send_to(cx, id, at, header, &held.as_entry(), out);
        WriteStep::Wait
    }

    /// Asks a fallback for each uncovered owner that is unreachable or silent, or the owner itself if it is back.
    /// Returns whether it asked any node.
    ///
    /// If no fallback is left, it asks nodes with an open breaker, as a probe or while one is in flight. That is the
    /// only way with W = all in a mesh of N nodes, or with two nodes left. Strict writes use no fallbacks, and owners
    /// that are out of memory get none.
    #[cold]
    fn send_to_fallbacks(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let missing = self.uncovered_owners(cx);
        if cx.view.ring.is_none() || missing.is_empty() {
            return false;
        }
        let (view, header) = (Arc::clone(&cx.view), cx.header(self.task.deadline));
        let RequestKey { partition, copies, .. } = self.task.subject;
        let fallbacks_max = if self.votes.is_strict() { 0 } else { usize::MAX };
        let mut fallbacks = view.fallbacks(partition, copies.into()).take(fallbacks_max);
        let mut probed = view.fallbacks(partition, copies.into()).take(fallbacks_max);
        let (covered, mut sent) = (Vec::from_iter(self.votes.covered()), false);
        for owner in missing {
            let targets = &mut self.votes.targets;
            let is_new = |member: &u16| targets.position(*member).is_none();
            let itself = targets.position(owner).filter(|at| targets.answer(*at) == WriteResponse::Unasked);
            let back = itself.filter(|_| cx.is_back(owner));
            let mut found = None;
            if back.is_none() {
                found = fallbacks.find(|member| is_new(member) && cx.reachable(*member));
            }
            let itself = back.or_else(|| itself.filter(|_| found.is_none() && cx.may_be_back(owner)));
            if found.is_none() && itself.is_none() {
                found = probed.find(|member| is_new(member) && cx.follows(*member));
            }
            let asked =
                found.map_or(itself, |member| targets.add_fallback(member, Some(owner), WriteResponse::Unasked));
            // A covered owner that is back is one more node that can hold the write.
            let is_spare =
                |at: &usize| targets.answer(*at) == WriteResponse::Unasked && cx.is_back(targets.member(*at));
            let spare = || (0..targets.owners()).filter(is_spare).find(|at| covered.contains(&targets.member(*at)));
            let Some(at) = asked.or_else(spare) else { continue };
            targets.set(at, WriteResponse::Pending);
            cx.peers.on_ask(targets.member(at), cx.now.mono);
            self.send_to(cx, id, at, header, entry, out);
            sent = true;
        }
        sent
    }

    /// The other owners that are unreachable, have refused or are silent, and that no fallback covers.
    fn uncovered_owners(&self, cx: &Context) -> Vec<u16> {
        let votes = &self.votes;
        let has_failed = |at: &usize| match votes.targets.answer(*at) {
            WriteResponse::Unasked | WriteResponse::Lost => true,
            WriteResponse::Pending => votes.is_soft_timed_out() && !votes.is_locked(*at),
            _ => false,
        };
        let is_uncovered = |member: &u16| {
            *member != u16::MAX && Some(*member) != cx.routes.me() && !votes.covered().any(|owner| owner == *member)
        };
        (0..votes.targets.owners()).filter(has_failed).map(|at| votes.targets.member(at)).filter(is_uncovered).collect()
    }

    /// Sends the local entry to fallbacks, for owners that failed during the write. Returns whether it asked any node.
    pub(super) fn try_fallbacks(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) -> bool {
        let held = self.held_entry(cx, id);
        let is_replaced = held.is_none();
        // A newer write that has replaced this one serves as well, because it supersedes every older version.
        let Some(held) = held.or_else(|| self.successor(cx)) else { return false };
        let sent = self.send_to_fallbacks(cx, id, &held.as_entry(), out);
        if sent && is_replaced {
            self.votes.lose();
        }
        sent
    }

    /// The entry that gets the new version; `Ok(None)` if memory was too short to keep it.
    ///
    /// # Errors
    /// The write gets no new version, and takes this step instead.
    fn entry_to_restamp(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> Result<Option<OwnedEntry>, WriteStep> {
        let Version { hlc, actor } = self.votes.reported;
        cx.replica.raise_clock(hlc, cx.now);
        if actor == FLUSHED && cx.replica.reading(cx.now) < hlc {
            return Err(self.fail(cx, Status::ClockSkew, Some(BEYOND_THE_CLOCK), true, out));
        }
        let held = self.held_entry(cx, id);
        let successor = if held.is_none() { self.successor(cx).map(|it| it.version.actor) } else { None };
        if self.is_outdated(cx) && successor.is_some_and(|actor| actor != cx.config.actor) {
            // That entry may derive from the value before this write, which would then be lost.
            return Err(self.fail(cx, Status::Unknown, None, true, out));
        }
        if self.task.subject.conditional || successor.is_some() {
            // The write loses if a concurrent write of this coordinator has replaced it. A conditional write loses to
            // any other write: with a higher version it would undo a change that its client has not seen.
            self.votes.give_up();
            return Err(self.advance(cx, id, out));
        }
        let deadline = cx.extensions.deadline_of(self.task.origin, self.task.subject.options.deadline);
        if !retry::may_restamp(deadline, cx.wall(), hlc) {
            return Err(self.fail(cx, Status::Unknown, None, true, out));
        }
        Ok(held)
    }

    /// Gives the write a version above every reported one, and returns its new entry.
    fn stamp_again(&mut self, cx: &mut Context, held: OwnedEntry) -> OwnedEntry {
        cx.stats.restamps += 1;
        self.version = cx.replica.stamp(cx.now, self.votes.reported.hlc);
        let expires_at = held.value.as_ref().and_then(|_| self.expiry.of(self.version.hlc));
        let hold_until = held.value.as_ref().and_then(|_| {
            let hold = held.hold_until.max(self.votes.hold_until);
            hold.filter(|hold| expires_at.is_some_and(|end| *hold > end))
        });
        self.votes.restamp();
        OwnedEntry { version: self.version, expires_at, hold_until, value: held.value }
    }

    /// Stores the write locally under its new version. `at` is this node's position among the targets. Returns the disk
    /// ticket that its vote waits for.
    fn store_again(
        &mut self,
        cx: &mut Context,
        at: usize,
        entry: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<u64> {
        self.unpin(cx);
        let (subject, votes) = (&self.task.subject, &mut self.votes);
        let (key, ack, mut ticket) = (subject.key_ref(), cx.replica.ack_of(subject.namespace), None);
        let answer = if votes.targets.is_owner(at) {
            let state = cx.state_of(subject.namespace, subject.partition);
            match cx.replica.hold(cx.now, subject.slot, &key, entry, PutOptions::pinned(true)) {
                Put::Applied { pin } => {
                    self.pin = pin;
                    own_answer(cx.entry_durability(ack, &key, out), state, &mut ticket)
                }
                Put::Superseded { version, hold_until } => {
                    votes.report(version, hold_until);
                    WriteResponse::Superseded(state)
                }
                Put::OutOfMemory(_) | Put::TooLarge => WriteResponse::Lost,
            }
        } else {
            let owner = votes.targets.covers(at).and_then(|owner| cx.view.members.get(usize::from(owner)));
            let kept = owner.map(|owner| owner.node).filter(|owner| cx.keep_hint(*owner, &key, entry));
            kept.map_or(WriteResponse::Lost, |owner| {
                own_answer(cx.hint_durability(ack, owner, &key, out), ReplicaState::Fallback, &mut ticket)
            })
        };
        votes.targets.set(at, answer);
        ticket
    }
}

impl Coordinator {
    /// Resends a superseded write with a new version, under a new request id.
    #[cold]
    pub(super) fn restamp(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(Operation::Write(write)) = self.requests.get_mut(id) else { return };
        let held = match write.entry_to_restamp(cx, id, out) {
            Ok(held) => held,
            Err(next) => return self.continue_write(cx, id, next, out),
        };
        let readers = if held.is_some() { cx.open_writes.take_readers(id.index()) } else { Vec::new() };
        let Some(Operation::Write(mut write)) = self.requests.take(cx, id) else { return };
        let Some(held) = held else {
            write.unpin(cx);
            write.revoke_lacking(cx);
            return answer_failure(cx, write.task.origin, Status::OutOfMemory, None, true, out);
        };
        // Owners that hold a long string get only its new version.
        let string = held.value.as_deref().filter(|it| it.len() >= METERED_BYTES_MIN && Kind::of_value(it).is_none());
        let (patch, before) = (string.map(|value| Patch::empty(held.version, value)), write.votes.targets);
        if write.task.deadline > write.started + WRITE_TIMEOUT {
            write.task.deadline = write.task.subject.limit.min(cx.now.mono + WRITE_TIMEOUT);
        }
        let entry = write.stamp_again(cx, held);
        let own = cx.routes.me().and_then(|me| write.votes.targets.position(me));
        let ticket = own.and_then(|at| write.store_again(cx, at, &entry.as_entry(), out));
        let (id, Operation::Write(write)) = self.requests.park(cx, Operation::Write(write), None) else {
            unreachable!()
        };
        // The copy may hold acknowledged writes just below this version.
        cx.open_writes.note_replaced(id.index(), Some(write.version));
        cx.open_writes.add_readers(id.index(), readers);
        write.await_disk(cx, id, ticket);
        let (header, targets) = (cx.header(write.task.deadline), &write.votes.targets);
        for at in (0..targets.len()).filter(|at| targets.answer(*at) == WriteResponse::Pending && Some(*at) != own) {
            cx.peers.on_ask(targets.member(at), cx.now.mono);
            match patch
                .as_deref()
                .filter(|_| before.is_owner(at) && matches!(before.answer(at), WriteResponse::Applied(_)))
            {
                Some(patch) => {
                    let to = cx.shard_of(targets.member(at), write.task.subject.partition);
                    out.send(to, &write.copy(cx, id, (&entry.as_entry(), Some(patch))));
                    // The link that delayed the value may delay its patch as long.
                    cx.windows.on_sent((id, to), WindowKind::copy(0), 0, false, cx.now.mono);
                }
                None => write.send_to(cx, id, at, header, &entry.as_entry(), out),
            }
        }
        let next = write.advance(cx, id, out);
        self.continue_write(cx, id, next, out);
    }
}
