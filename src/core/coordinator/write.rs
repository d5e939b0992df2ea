//! The write path (coordinator/README.md, "Writes"). The coordinator assigns a version, stores the entry, sends it to
//! every owner and counts the votes.
//!
//! The coordinator pins its own copy until enough replicas hold the write, so that eviction cannot undo an
//! acknowledgement. A new version gets a new request id, so a response to the old version never counts for the new one.
//! The request stays in flight after its reply, until every owner has responded or the write times out. The coordinator
//! then keeps hints for the owners that missed the write.

use super::Coordinator;
use super::early_reply::is_completed_by_forwarder;
use super::flow::ends_flight;
use super::in_flight::Operation;
use super::replicate::BEYOND_THE_CLOCK;
use super::reply::{answer_failure, deliver_written};
use super::request::{Refused, RequestKey, Task, refused};
use super::small_write::Acks;
use super::write_quorum::{Outcome, Verdict, WriteQuorum, WriteResponse};
use crate::context::open_writes::Shown;
use crate::context::routes::Route;
use crate::context::{Context, Event};
use crate::durable::Durability;
use crate::durable::pending_acks::{PendingAck, Vote};
use crate::id::NodeId;
use crate::limits::{METERED_BYTES_MIN, VALUE_BYTES_MAX, WRITE_SOFT_TIMEOUT};
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::replica::Stamp;
use crate::scratch::Scratch;
use crate::storage::{LocalCopy, Pin, Put, PutOptions, Reserve};
use crate::time::{Mono, Wall};
use crate::value::join::wins;
use crate::value::{Body, Entry, Hlc, OwnedEntry, Version};
use crate::view::View;
use crate::wire::client::{QuorumInfo, Status};
use crate::wire::peer::{Refusal, ReplicaState, Replicated};

/// The error for a write that too few owners have memory for.
pub(super) const OWNERS_FULL: &str = "too few owners of the key have room, and nothing may be evicted";
const ALONE_SINCE_START: &str = "this node has reached no other member since its start: ask another node";
const OVERTAKEN: &str = "a concurrent write of the key may have come first: read the key to see which one has won";
/// The error for a write that this node's disk cannot take.
pub(super) const DISK_BEHIND: &str = "this node's disk is full, failing or far behind (its `meshwork status` says which), and the namespace asks for its log";

/// When a write expires, before its version is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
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
#[derive(Debug)]
pub(super) struct NewWrite<'a> {
    /// `None`: a tombstone.
    pub(super) value: Option<&'a [u8]>,
    pub(super) expiry: Expiry,
    pub(super) stamp: Stamp,
    /// A patch for owners that hold the previous value.
    pub(super) patch: Option<&'a [u8]>,
    /// The encoded result of a mutation, sent once the write is acknowledged.
    pub(super) answer: Option<Scratch>,
    /// The write is an edit, whose forwarder may reply early (`early_reply`).
    pub(super) is_edit: bool,
    /// The write is the effect of a committed attempt.
    pub(super) is_committed: bool,
}

impl<'a> NewWrite<'a> {
    /// A write that does not depend on the old value.
    #[inline]
    pub(super) fn plain(value: Option<&'a [u8]>, expiry: Expiry) -> Self {
        Self { value, expiry, stamp: Stamp::Newest, patch: None, answer: None, is_edit: false, is_committed: false }
    }

    /// The write of an entry that an attempt has committed.
    pub(in crate::coordinator) fn committed(entry: &Entry<'a>, patch: Option<&'a [u8]>) -> Self {
        let value = if let Body::Value(value) = entry.body { Some(value) } else { None };
        let plain = Self::plain(value, entry.expires_at.map_or(Expiry::Never, Expiry::At));
        Self { stamp: Stamp::Reserved(entry.version), patch, is_committed: true, ..plain }
    }
}

/// A write that collects its votes. Most need only `Acks` for them (`small_write`).
#[derive(Debug)]
pub(super) struct Write<Votes = WriteQuorum> {
    pub(super) task: Task,
    pub(super) started: Mono,
    pub(super) votes: Votes,
    /// The version that was sent to the replicas.
    pub(super) version: Version,
    /// The expiry, kept in case the write gets a new version.
    pub(super) expiry: Expiry,
    /// Protects the coordinator's own copy from eviction.
    pub(super) pin: Option<Pin>,
    /// See `NewWrite::answer`.
    pub(super) answer: Option<Scratch>,
    /// The forwarding node gets `PeerMessage::Decided`.
    pub(super) sends_decision: bool,
    /// Its edits have their replies, so its copies may wait for other messages.
    pub(super) is_answered: bool,
}

/// The fields of `PeerMessage::Replicated`.
pub(crate) struct WriteVote<'a> {
    pub(crate) from: NodeId,
    pub(crate) hlc: Hlc,
    pub(crate) state: ReplicaState,
    pub(crate) outcome: &'a Replicated,
}

/// What the table of requests must do with a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum WriteStep {
    Wait,
    Restamp,
    End,
}

impl Coordinator {
    /// Versions a write, stores it, and sends it to the other owners. Only `local::single_owner` has a shorter path.
    pub(super) fn start_write(
        &mut self,
        cx: &mut Context,
        route: &Route,
        task: Task,
        new: NewWrite<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (subject, NewWrite { value, expiry, stamp, patch, answer, is_edit, is_committed }) = (&task.subject, new);
        let is_answered = is_committed && task.origin == Origin::Nobody;
        if route.rules.ack.is_durable() && cx.config.disk && cx.replica.is_disk_behind(value.is_none()) {
            return Err(refused(Status::Overloaded { retry_after_ms: 100 }, DISK_BEHIND));
        }
        // No peer would vote. The stored copy would have a version from a clock that may be hours ahead.
        if cx.view.time_is_guess && subject.write > 1 {
            return Err(refused(Status::Unavailable { need: subject.write, have: 1 }, ALONE_SINCE_START));
        }
        let stamped = cx.replica.stamped(cx.now, subject.slot, &subject.key_ref(), value, stamp, |hlc| expiry.of(hlc));
        let stamped = stamped.ok_or_else(|| refused(Status::ClockSkew, BEYOND_THE_CLOCK))?;
        let (version, entry, started) = (stamped.version, stamped.as_entry(), cx.now.mono);
        // The other effects of a transaction may be written already, so this one must not be refused.
        let reserve = if matches!(stamp, Stamp::Reserved(_)) { Reserve::Use } else { Reserve::Keep };
        let own = store_own(cx, route, subject, &entry, reserve, out)?;
        let replaced = (matches!(stamp, Stamp::Newest) && !subject.conditional).then_some(stamped.replaced);
        let (pin, patch) = (own.pin, patch.filter(|_| !stamped.is_joined));
        let is_ready = own.answer == WriteResponse::Applied(ReplicaState::Ready);
        let sends_decision = is_edit && is_ready && is_completed_by_forwarder(cx, route, &task);
        if is_ready
            && !entry.is_large()
            && patch.map_or(entry.body.len(), <[u8]>::len) < METERED_BYTES_MIN
            && let Some(votes) = Acks::new(cx, route)
        {
            let write = Write { task, started, votes, version, expiry, pin, answer, sends_decision, is_answered };
            let (id, Operation::SmallWrite(write)) = self.requests.park(cx, Operation::SmallWrite(write), None) else {
                unreachable!()
            };
            cx.open_writes.note_replaced(id.index(), replaced);
            write.begin(cx, id, (&entry, patch), out);
            return Ok(());
        }
        let votes = quorum_of(cx, route, subject, &own);
        if votes.targets.owners() == 1
            && route.owners[0] == route.me
            && let Verdict::Done(outcome) = votes.verdict()
            && !cx.promises.has_barrier()
        {
            answer_written(cx, &task, version, answer.as_deref(), &outcome, out);
            return Ok(());
        }
        // Without its delta the replicas pull the change.
        let entry = if entry.body.len() > VALUE_BYTES_MAX as usize { entry.without_deltas() } else { entry };
        let kept = entry.is_large().then(|| Box::new(OwnedEntry::from(&entry)));
        let write = Write { task, started, votes, version, expiry, pin, answer, sends_decision, is_answered };
        let (id, Operation::Write(write)) = self.requests.park(cx, Operation::Write(write), kept) else {
            unreachable!()
        };
        cx.open_writes.note_replaced(id.index(), replaced);
        write.await_disk(cx, id, own.ticket);
        write.send_copies(cx, id, (&entry, patch), out);
        let next = write.advance(cx, id, out);
        self.continue_write(cx, id, next, out);
        Ok(())
    }

    /// A replica has answered a write.
    #[inline]
    pub(crate) fn on_write_vote(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        vote: &WriteVote<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let is_skewed = cx.replica.receive(vote.hlc, cx.now).is_err();
        let Some(member) = cx.member_of(vote.from) else { return };
        let is_ack = !is_skewed && vote.state == ReplicaState::Ready && matches!(vote.outcome, Replicated::Applied);
        if is_ack && self.on_ack(cx, id, member, out) {
            return;
        }
        match self.requests.widened(id) {
            Some(Operation::Write(write)) => {
                let next = write.on_vote(cx, id, member, vote, is_skewed, out);
                self.continue_write(cx, id, next, out);
            }
            Some(_) => {}
            None => cx.stats.late_votes += 1,
        }
    }

    /// The disk has stored this node's own copy, or has failed to (`None`).
    pub(crate) fn on_own_stored(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        stored: Option<ReplicaState>,
        out: &mut dyn ShardOutbox,
    ) {
        let (Some(me), Some(Operation::Write(write))) = (cx.routes.me(), self.requests.get_mut(id)) else { return };
        let is_owner = write.votes.targets.position(me).is_some_and(|at| write.votes.targets.is_owner(at));
        let answer = match stored {
            Some(state) if is_owner => WriteResponse::Applied(state),
            Some(_) => WriteResponse::Applied(ReplicaState::Fallback),
            None => WriteResponse::Lost,
        };
        let next = write.record(cx, id, me, answer, out);
        self.continue_write(cx, id, next, out);
    }

    /// Carries out the next step of a write.
    #[inline]
    pub(super) fn continue_write(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        next: WriteStep,
        out: &mut dyn ShardOutbox,
    ) {
        match next {
            WriteStep::Wait => {}
            WriteStep::Restamp => self.restamp(cx, id, out),
            WriteStep::End => self.end_write(cx, id),
        }
    }

    /// Ends a write: unpins the entry, and keeps hints for the owners that missed it.
    fn end_write(&mut self, cx: &mut Context, id: OperationId) {
        let Some(Operation::Write(write)) = self.requests.get_mut(id) else { return };
        write.revoke_lacking(cx);
        let is_missed = needs_hints(&write.votes, !cx.hints.is_empty());
        let held = if is_missed { write.held_entry(cx, id) } else { None };
        // A newer write that replaced this one updates the owners itself. After an eviction, no write does.
        let is_forgotten = is_missed && held.is_none() && write.successor(cx).is_none();
        write.release(cx);
        if is_forgotten {
            cx.mark_urgent(write.task.subject.hash);
        }
        match held {
            None => self.requests.remove(cx, id),
            // The hints may need the memory of the request.
            Some(held) => {
                if let Some(Operation::Write(write)) = self.requests.take(cx, id) {
                    write.keep_hints(cx, &held.as_entry().without_deltas());
                }
            }
        }
    }
}

/// The local copy of a new write.
struct OwnCopy {
    answer: WriteResponse,
    pin: Option<Pin>,
    /// The disk ticket that its vote waits for.
    ticket: Option<u64>,
    /// The owner for which it is a hint.
    covers: Option<u16>,
    /// The version and the `hold_until` that have superseded it.
    newer: Option<(Version, Option<Wall>)>,
}

/// The votes of a new write, before any other node has it.
fn quorum_of(cx: &Context, route: &Route, subject: &RequestKey, own: &OwnCopy) -> WriteQuorum {
    let mut votes = WriteQuorum::new(&route.owners, subject.write, subject.strict);
    if let Some((other, read)) = cx.view.other_layout.as_ref().zip(cx.view.ring.as_ref()) {
        let need = subject.votes_among(u8::try_from(route.other_layout.len()).expect("at most COPIES_MAX"));
        votes = votes.other_layout(&route.owners, &route.other_layout, need, other.name() > read.name());
    }
    own.newer.into_iter().for_each(|(version, hold_until)| votes.report(version, hold_until));
    let at = votes.targets.position(route.me).or_else(|| votes.targets.add_fallback(route.me, own.covers, own.answer));
    votes.targets.set(at.expect("there is room for one beside the owners"), own.answer);
    votes
}

/// Stores a new write locally, as an owner or as a hint for an unreachable owner.
#[inline]
fn store_own(
    cx: &mut Context,
    route: &Route,
    subject: &RequestKey,
    entry: &Entry<'_>,
    reserve: Reserve,
    out: &mut dyn ShardOutbox,
) -> Result<OwnCopy, Refused> {
    let (key, ack, mut ticket) = (subject.key_ref(), route.rules.ack, None);
    if !route.is_owner() {
        let Some(owner) = route.owners.iter().copied().find(|owner| !cx.reachable(*owner)) else {
            // When the condition was read, the owners were unreachable or this node was one of them.
            return Err(refused(Status::NotOwner, "the owners of the key are back, or changed: ask again"));
        };
        let target = cx.view.members[usize::from(owner)].node;
        if !cx.keep_hint(target, &key, entry) {
            return Err(refused(Status::OutOfMemory, "no room to keep the write for its unreachable owner"));
        }
        let answer = own_answer(cx.hint_durability(ack, target, &key, out), ReplicaState::Fallback, &mut ticket);
        return Ok(OwnCopy { answer, pin: None, ticket, covers: Some(owner), newer: None });
    }
    let state = cx.state_of(subject.namespace, subject.partition);
    let has_other_owners = route.owners.iter().chain(&*route.other_layout).any(|owner| *owner != route.me);
    match cx.replica.hold(cx.now, subject.slot, &key, entry, PutOptions { pin: has_other_owners, ..reserve.into() }) {
        Put::Applied { pin } => {
            let answer = own_answer(cx.entry_durability(ack, &key, out), state, &mut ticket);
            Ok(OwnCopy { answer, pin, ticket, covers: None, newer: None })
        }
        // This happens only if the held version is beyond the clock's bounds.
        Put::Superseded { version, hold_until } => {
            let (answer, newer) = (WriteResponse::Superseded(state), Some((version, hold_until)));
            Ok(OwnCopy { answer, pin: None, ticket, covers: None, newer })
        }
        Put::OutOfMemory(full) => {
            Err(Refused(Status::OutOfMemory, cx.replica.out_of_memory(subject.slot, full.message())))
        }
        Put::TooLarge => Err(refused(Status::TooLarge, "key and value are too large for this node's memory limit")),
    }
}

impl<Votes> Write<Votes> {
    /// Lets eviction take the coordinator's own copy again.
    #[inline]
    pub(super) fn unpin(&mut self, cx: &mut Context) {
        if let Some(pin) = self.pin.take() {
            cx.replica.unpin(pin, self.task.subject.slot, &self.task.subject.key_ref());
        }
    }
}

impl Write {
    /// Makes this node's own vote wait for a disk ticket, if there is one.
    #[inline]
    pub(super) fn await_disk(&self, cx: &mut Context, id: OperationId, ticket: Option<u64>) {
        if let Some(ticket) = ticket {
            let RequestKey { namespace, partition, .. } = self.task.subject;
            let state = cx.state_in(namespace, partition);
            cx.replica.park_vote(ticket, PendingAck { namespace, partition, state, vote: Vote::Own(id) });
        }
    }

    /// Counts the response of `member`. `is_skewed`: its clock is too far ahead or behind.
    #[inline]
    fn on_vote(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        vote: &WriteVote<'_>,
        is_skewed: bool,
        out: &mut dyn ShardOutbox,
    ) -> WriteStep {
        let (votes, WriteVote { state, outcome, .. }) = (&mut self.votes, vote);
        let Some(at) = votes.targets.position(member) else { return WriteStep::Wait };
        match ends_flight(cx, id, &self.task.subject, member) {
            true => cx.peers.on_heard(member, cx.now.mono),
            false => cx.peers.on_answer(member, self.started, cx.now.mono),
        }
        let answer = match outcome {
            Replicated::Refused(Refusal::Pulling) => {
                votes.on_pulling(at);
                return self.advance(cx, id, out);
            }
            Replicated::Refused(Refusal::Locked) => {
                votes.on_locked(at);
                return self.advance(cx, id, out);
            }
            Replicated::Refused(Refusal::NoBase)
                if votes.targets.answer(at) == WriteResponse::Pending && votes.targets.is_owner(at) =>
            {
                return self.send_whole(cx, id, at, out);
            }
            _ if is_skewed => {
                cx.count_clock_refusal(vote.hlc);
                WriteResponse::Lost
            }
            Replicated::Applied => WriteResponse::Applied(*state),
            Replicated::Superseded { version, hold_until, is_concurrent } => {
                if *is_concurrent && !self.task.subject.conditional {
                    votes.on_concurrent(at, *state);
                }
                votes.report(*version, *hold_until);
                WriteResponse::Superseded(*state)
            }
            // This owner belongs only to the older layout, which has been retired.
            Replicated::Refused(Refusal::NotOwner) if cx.view.other_layout.is_some() && votes.is_left(at) => {
                votes.forget_other_layout();
                WriteResponse::Lost
            }
            Replicated::Refused(Refusal::NoDisk) => WriteResponse::Unstored,
            Replicated::Refused(Refusal::TooLarge) => WriteResponse::Outsized,
            // Only an owner in a namespace without eviction counts as full. A full fallback is replaced by another. An
            // owner that can evict will soon have memory for a hint.
            Replicated::Refused(Refusal::OutOfMemory)
                if votes.targets.is_owner(at)
                    && cx.replica.rules(self.task.subject.namespace).is_some_and(|rules| !rules.evictable) =>
            {
                WriteResponse::Full
            }
            Replicated::Refused(_) => WriteResponse::Lost,
        };
        cx.stats.warming_votes_ignored += u64::from(*state == ReplicaState::Syncing);
        if !votes.record(at, answer) {
            return WriteStep::Wait;
        }
        cx.stats.late_votes += u64::from(self.task.origin == Origin::Nobody);
        self.advance(cx, id, out)
    }

    /// Records a response that no message has brought, if `member` is pending.
    pub(super) fn record(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        answer: WriteResponse,
        out: &mut dyn ShardOutbox,
    ) -> WriteStep {
        let is_counted = self.votes.targets.position(member).is_some_and(|at| self.votes.record(at, answer));
        if is_counted { self.advance(cx, id, out) } else { WriteStep::Wait }
    }

    #[inline]
    fn verdict(&self, view: &View) -> Verdict {
        if view.replaced.is_empty() {
            return self.votes.verdict();
        }
        let member = |index: u16| view.members.get(usize::from(index));
        self.votes.verdict_beside(|index| member(index).is_some_and(|member| view.replaced.contains(&member.node)))
    }

    /// Acts on the current verdict.
    pub(super) fn advance(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) -> WriteStep {
        if self.task.origin != Origin::Nobody {
            match self.verdict(&cx.view) {
                Verdict::Wait => return WriteStep::Wait,
                Verdict::Restamp if self.may_be_read(cx, id) => {
                    if !self.votes.is_concurrent() {
                        return self.fail(cx, Status::Unknown, Some(OVERTAKEN), true, out);
                    }
                    self.votes.give_up();
                    return self.advance(cx, id, out);
                }
                Verdict::Restamp => return self.next_version(cx, id),
                Verdict::Done(_) if self.is_outdated(cx) && !self.votes.has_lost() => return self.next_version(cx, id),
                Verdict::Short { have } => return self.on_short(cx, id, have, out),
                Verdict::Done(_) if self.waits_for_holders(cx) => return WriteStep::Wait,
                Verdict::Done(outcome) => {
                    answer_written(cx, &self.task, self.version, self.answer.as_deref(), &outcome, out);
                    let (targets, ack) = (&self.votes.targets, WriteResponse::Applied(ReplicaState::Ready));
                    self.hold_reply(cx, |it| targets.position(it).is_some_and(|at| targets.answer(at) == ack), out);
                    self.task.origin = Origin::Nobody;
                    cx.open_writes.on_answered(id.index());
                }
            }
        }
        if self.votes.is_waiting() { WriteStep::Wait } else { WriteStep::End }
    }

    /// Whether a read may have shown this superseded write, so that a second version could undo a later write.
    #[cold]
    fn may_be_read(&self, cx: &Context, id: OperationId) -> bool {
        let is_shown = match cx.open_writes.shown(id.index()) {
            Shown::No => false,
            Shown::ToPeer => !self.votes.is_superseded_everywhere(),
            Shown::ToClient => true,
        };
        (is_shown || self.votes.has_silent_owner()) && !self.task.subject.conditional && !self.delays_restamp(cx, id)
    }

    /// The step of a write that needs a new version.
    #[cold]
    fn next_version(&mut self, cx: &Context, id: OperationId) -> WriteStep {
        if !self.task.subject.conditional && self.delays_restamp(cx, id) {
            return WriteStep::Wait;
        }
        self.votes.allow_restamp();
        WriteStep::Restamp
    }

    /// All have responded without W votes: asks the remaining fallbacks, or fails.
    #[cold]
    fn on_short(&mut self, cx: &mut Context, id: OperationId, have: u8, out: &mut dyn ShardOutbox) -> WriteStep {
        if self.try_fallbacks(cx, id, out) {
            return WriteStep::Wait;
        }
        let RequestKey { namespace, slot, .. } = self.task.subject;
        // A replica may hold the write even if its disk did not confirm it.
        let maybe = self.votes.may_be_held() || cx.replica.ack_of(namespace).is_durable();
        if self.votes.fails_for_memory() {
            let message = cx.replica.out_of_memory(slot, OWNERS_FULL);
            return self.fail(cx, Status::OutOfMemory, Some(&message), maybe, out);
        }
        let diskless = self.votes.unstored().and_then(|member| cx.view.members.get(usize::from(member)));
        let message =
            diskless.zip(cx.view.namespaces.get(namespace)).map(|(it, space)| space.diskless(&it.node.to_string()));
        self.fail(cx, Status::Unavailable { need: self.votes.need(), have }, message.as_deref(), maybe, out)
    }

    /// Replies to a waiting caller with an error.
    pub(super) fn fail(
        &mut self,
        cx: &mut Context,
        status: Status,
        message: Option<&str>,
        maybe_applied: bool,
        out: &mut dyn ShardOutbox,
    ) -> WriteStep {
        answer_failure(
            cx,
            std::mem::replace(&mut self.task.origin, Origin::Nobody),
            status,
            message,
            maybe_applied,
            out,
        );
        WriteStep::End
    }

    pub(super) fn on_soft_timeout(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> WriteStep {
        // Members that were asked after the previous soft timeout have waited at most one such interval.
        let interval = u64::try_from(WRITE_SOFT_TIMEOUT.as_nanos()).expect("less than a second");
        let asked =
            if self.votes.is_soft_timed_out() { Mono(cx.now.mono.0.saturating_sub(interval)) } else { self.started };
        // This node's own vote waits for the disk, which is no peer timeout.
        for member in self.votes.on_soft_timeout().into_iter().filter(|member| Some(*member) != cx.routes.me()) {
            cx.peers.on_timeout(member, asked, cx.now.mono);
        }
        if self.task.origin == Origin::Nobody {
            return WriteStep::Wait;
        }
        self.try_fallbacks(cx, id, out);
        self.advance(cx, id, out)
    }

    pub(super) fn on_timeout(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) -> WriteStep {
        for at in 0..self.votes.targets.len() {
            // A locked owner stores the write later, and no fallback counts in its place.
            if !self.votes.is_locked(at) {
                self.votes.record(at, WriteResponse::Lost);
            }
        }
        if self.task.origin != Origin::Nobody && matches!(self.votes.verdict(), Verdict::Done(_)) {
            return self.advance(cx, id, out);
        }
        // The replicas that were silent may still apply it.
        self.fail(cx, Status::Unknown, None, true, out)
    }

    /// The entry of this write, from the memtable, the hints or its own copy. `None`: it was replaced, and no copy was
    /// kept.
    pub(super) fn held_entry(&self, cx: &mut Context, id: OperationId) -> Option<OwnedEntry> {
        let kept = cx.open_writes.kept(id.index()).cloned();
        kept.or_else(|| self.local_entry(cx).filter(|held| held.version == self.version))
    }

    /// The newer entry that has replaced this write.
    pub(super) fn successor(&self, cx: &mut Context) -> Option<OwnedEntry> {
        self.local_entry(cx).filter(|held| wins(held.version, self.version))
    }

    fn local_entry(&self, cx: &mut Context) -> Option<OwnedEntry> {
        let subject = &self.task.subject;
        // The key of a request in flight stays in memory.
        let LocalCopy::Entry(held) = cx.replica.read(&cx.hints, subject.slot, &subject.key_ref()).found else {
            return None;
        };
        Some(OwnedEntry::from(&held))
    }

    /// Unpins the entry of a write that ends, and reports the copies that it lacks.
    #[inline]
    fn release(&mut self, cx: &mut Context) {
        let (subject, votes) = (&self.task.subject, &self.votes);
        if cx.replica.is_linked(subject.namespace) && votes.is_lone(&cx.view) {
            cx.replica.note_lone(subject.slot, &subject.key_ref(), self.version);
        }
        self.unpin(cx);
        let (subject, votes) = (&self.task.subject, &self.votes);
        if votes.any_full() && votes.applied() > 0 {
            // A full owner gets no new hint. Anti-entropy sends it a tombstone soon, and a value once it has memory.
            let spares_pauses = !cx.replica.is_deleted(subject.slot, subject.hash);
            cx.emit(Event::Diverged { partition: subject.partition, spares_pauses });
        }
    }

    /// Keeps `entry` for the owners that have missed it, unless a fallback covers them.
    #[cold]
    fn keep_hints(&self, cx: &mut Context, entry: &Entry<'_>) {
        let (votes, key) = (&self.votes, self.task.subject.key_ref());
        for at in 0..votes.targets.owners() {
            let owner = votes.targets.member(at);
            let Some(target) = cx.view.members.get(usize::from(owner)).map(|member| member.node) else { continue };
            let is_missing = match votes.targets.answer(at) {
                WriteResponse::Unasked | WriteResponse::Lost => true,
                // A full owner gets no new hint. An existing hint is replaced, because it would bring back an
                // overwritten value.
                WriteResponse::Full => cx.hints.find_for(target, key.namespace, key.hash, key.key).is_some(),
                _ => false,
            };
            let needs_hint = is_missing && target != cx.view.me && !votes.covered().any(|covered| covered == owner);
            if needs_hint && !cx.keep_hint(target, &key, entry) {
                cx.mark_urgent(key.hash);
            }
        }
        if entry.is_large() {
            cx.keep_hinted_elements(self.task.subject.slot, &key);
        }
    }
}

#[inline]
pub(super) fn answer_written(
    cx: &mut Context,
    task: &Task,
    version: Version,
    answer: Option<&[u8]>,
    outcome: &Outcome,
    out: &mut dyn ShardOutbox,
) {
    cx.stats.superseded += u64::from(outcome.superseded);
    let worth = QuorumInfo {
        acks: outcome.acks,
        fallbacks: outcome.fallbacks,
        epoch: cx.routes.epoch(),
        sloppy: outcome.sloppy,
        degraded: task.subject.degraded,
        warming: outcome.warming,
        stale: false,
        superseded: outcome.superseded,
        cut_off: false,
    };
    match task.origin {
        Origin::Turn(hash) => cx.emit(Event::Stored(hash, Ok(worth))),
        origin => deliver_written(origin, version, answer, worth, out),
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
    votes.may_be_stored()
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
