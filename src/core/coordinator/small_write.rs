//! The small record of a write in flight (coordinator/README.md, "Writes"). It serves while nothing is unusual: one
//! layout, a ready own copy, all owners reachable, and no disk to wait for.
//!
//! It counts only the `Applied` of ready owners. Any other response, a timeout, a lost member or a new ring first
//! widens it to a write with a `WriteQuorum`, which has all other rules.
//!
//! Invariant: widening at any moment changes no message and no reply.

use super::Coordinator;
use super::in_flight::Operation;
use super::leased::holders::must_wait;
use super::replicate::Content;
use super::request::RequestKey;
use super::write::{Write, answer_written};
use super::write_quorum::{Outcome, WriteQuorum, WriteResponse};
use crate::context::Context;
use crate::context::leases::HolderVote;
use crate::context::routes::Route;
use crate::limits::COPIES_MAX;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::wire::peer::ReplicaState;

/// The acknowledgements of a write. Each owner that is not pending has applied it at a ready copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acks {
    owners: [u16; COPIES_MAX],
    len: u8,
    /// A bit for each position in `owners`.
    pending: u8,
}

const _: () = assert!(COPIES_MAX <= u8::BITS as usize);

impl Acks {
    /// The acknowledgements of a write that the own copy has applied; `None` unless all other owners can be asked.
    #[inline]
    pub(super) fn new(cx: &Context, route: &Route) -> Option<Self> {
        let mut acks = Self { owners: [u16::MAX; COPIES_MAX], len: 0, pending: 0 };
        for (at, member) in route.owners.iter().copied().enumerate() {
            if member != route.me {
                acks.pending |= cx.reachable(member).then_some(1 << at)?;
            }
            acks.owners[at] = member;
            acks.len += 1;
        }
        (acks.pending != 0 && acks.applied() == 1 && cx.view.other_layout.is_none()).then_some(acks)
    }

    #[inline]
    fn owners(&self) -> &[u16] {
        &self.owners[..usize::from(self.len)]
    }

    /// The bit of `member`, if it is pending.
    #[inline]
    fn pending_bit(&self, member: u16) -> Option<u8> {
        self.owners().iter().position(|owner| *owner == member).map(|at| 1 << at).filter(|bit| self.pending & bit != 0)
    }

    /// The number of owners that hold the write.
    #[inline]
    pub(super) fn applied(&self) -> u8 {
        self.len - u8::try_from(self.pending.count_ones()).expect("8 bits")
    }

    fn widen(&self, subject: &RequestKey) -> WriteQuorum {
        let mut votes = WriteQuorum::new(self.owners(), subject.write, subject.strict);
        for at in 0..self.owners().len() {
            let is_pending = self.pending >> at & 1 == 1;
            let answer = if is_pending { WriteResponse::Pending } else { WriteResponse::Applied(ReplicaState::Ready) };
            votes.targets.set(at, answer);
        }
        votes
    }
}

impl Write<Acks> {
    /// The same write with the full state.
    #[cold]
    pub(super) fn widen(self) -> Write {
        let Self { task, started, votes, version, expiry, pin, answer, sends_decision, is_answered } = self;
        Write {
            votes: votes.widen(&task.subject),
            task,
            started,
            version,
            expiry,
            pin,
            answer,
            sends_decision,
            is_answered,
        }
    }

    /// Sends the copies of a new write, and replies if the own copy is enough.
    #[inline]
    pub(super) fn begin(&mut self, cx: &mut Context, id: OperationId, content: Content<'_>, out: &mut dyn ShardOutbox) {
        let (Acks { pending, .. }, subject) = (self.votes, &self.task.subject);
        let copy = &self.copy(cx, id, content);
        for (at, member) in self.votes.owners().iter().enumerate() {
            if pending >> at & 1 == 1 {
                cx.peers.on_ask(*member, cx.now.mono);
                out.send_copy(cx.shard_of(*member, subject.partition), copy);
            }
        }
        self.end_copies(cx, subject.write - 1, out);
        self.answer_at_quorum(cx, id, out);
    }

    #[inline]
    fn answer_at_quorum(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let acks = self.votes.applied();
        let vote_of = |member| self.votes.pending_bit(member).map_or(HolderVote::Given, |_| HolderVote::PendingCopy);
        if acks < self.task.subject.write
            || self.task.origin == Origin::Nobody
            || must_wait(cx, &self.task.subject, vote_of)
        {
            return;
        }
        let outcome = Outcome { acks, fallbacks: 0, warming: false, superseded: false, sloppy: false };
        answer_written(cx, &self.task, self.version, self.answer.as_deref(), &outcome, out);
        self.hold_reply(cx, |member| self.votes.pending_bit(member).is_none(), out);
        self.task.origin = Origin::Nobody;
        cx.open_writes.on_answered(id.index());
    }
}

impl Coordinator {
    /// The ready copy of `member` has applied the write `id`. Returns `false` if that is no small write which waits
    /// for this member.
    #[inline]
    pub(super) fn on_ack(&mut self, cx: &mut Context, id: OperationId, member: u16, out: &mut dyn ShardOutbox) -> bool {
        let Some(Operation::SmallWrite(write)) = self.requests.get_mut(id) else { return false };
        let Some(bit) = write.votes.pending_bit(member) else { return false };
        write.votes.pending &= !bit;
        cx.peers.on_answer(member, write.started, cx.now.mono);
        cx.stats.late_votes += u64::from(write.task.origin == Origin::Nobody);
        self.advance_small_write(cx, id, out);
        true
    }

    /// Answers the small write `id` if it may, and ends it after the last acknowledgement.
    #[inline(always)] // `on_ack` has just found the write.
    pub(super) fn advance_small_write(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(Operation::SmallWrite(write)) = self.requests.get_mut(id) else { return };
        write.answer_at_quorum(cx, id, out);
        if write.votes.pending == 0 && write.task.origin == Origin::Nobody {
            write.unpin(cx);
            self.requests.remove(cx, id);
        }
    }
}
