//! The grantor's side of leased reads: writes and decisions wait for the votes of holders.
//!
//! A request that waits keeps its timers. It goes on with the holder's vote, or when the promise has ended. A holder
//! that is silent at the request's soft timeout loses its lease.

use crate::commit::Commit;
use crate::context::Context;
use crate::context::leases::{HolderVote, Promises, TermEnd};
use crate::coordinator::Coordinator;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::read::Read;
use crate::coordinator::read_quorum::{ReadQuorum, ReadResponse};
use crate::coordinator::request::{ConditionalWrite, RequestKey};
use crate::coordinator::write::Write;
use crate::coordinator::write_quorum::{WriteQuorum, WriteResponse};
use crate::id::NodeId;
use crate::limits::LEASE;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::view::View;

/// The owners of a key that may hold leases on it.
#[inline]
pub(super) fn candidates<'a>(view: &'a View, subject: &RequestKey, has_leased_reads: bool) -> &'a [u16] {
    if has_leased_reads { view.owners(subject.partition, subject.copies).0 } else { &[] }
}

/// See `Promises::must_wait`.
#[inline]
pub(in crate::coordinator) fn must_wait(
    cx: &mut Context,
    subject: &RequestKey,
    vote_of: impl Fn(u16) -> HolderVote,
) -> bool {
    !cx.promises.is_idle() && {
        let owners = candidates(&cx.view, subject, cx.replica.has_leased_reads(subject.namespace));
        cx.promises.must_wait(cx.now.mono, owners, vote_of)
    }
}

/// Whether an owner of the key other than `except` holds a lease from this shard, or may hold one.
#[inline]
pub(in crate::coordinator) fn has_holder(cx: &Context, subject: &RequestKey, except: Option<NodeId>) -> bool {
    !cx.promises.is_idle() && {
        let owners = candidates(&cx.view, subject, cx.replica.has_leased_reads(subject.namespace));
        let is_other = |member: u16| except.is_none_or(|node| node != cx.view.members[usize::from(member)].node);
        let holds =
            |(rank, member): (usize, &u16)| cx.promises.is_holder(cx.now.mono, *member, rank) && is_other(*member);
        cx.promises.has_barrier() || owners.iter().enumerate().any(holds)
    }
}

/// Ends the terms of the key's owners that have not voted.
pub(super) fn revoke_lacking(cx: &mut Context, subject: &RequestKey, vote_of: impl Fn(u16) -> HolderVote) {
    if !cx.promises.is_idle() && !cx.promises.has_barrier() {
        let owners = candidates(&cx.view, subject, cx.replica.has_leased_reads(subject.namespace));
        cx.promises.revoke(owners, TermEnd::MissedVote, |member| vote_of(member) != HolderVote::Given);
    }
}

/// An owner that answers `Superseded` has a newer entry, or none. Either way it serves no older one.
fn vote_on_write(votes: &WriteQuorum, member: u16) -> HolderVote {
    match votes.targets.position(member).map(|at| votes.targets.answer(at)) {
        Some(WriteResponse::Applied(_) | WriteResponse::Superseded(_)) => HolderVote::Given,
        Some(WriteResponse::Pending) => HolderVote::PendingCopy,
        _ => HolderVote::Missing,
    }
}

impl Write {
    /// Whether the reply must wait for a holder.
    #[inline]
    pub(in crate::coordinator) fn waits_for_holders(&self, cx: &mut Context) -> bool {
        must_wait(cx, &self.task.subject, |member| vote_on_write(&self.votes, member))
    }

    /// Ends the terms of the owners that have not voted.
    pub(in crate::coordinator) fn revoke_lacking(&self, cx: &mut Context) {
        revoke_lacking(cx, &self.task.subject, |member| vote_on_write(&self.votes, member));
    }
}

/// A decision needs the first owner, which edits without a read while it has a lease.
fn vote_on_decision(votes: &ReadQuorum, member: u16) -> HolderVote {
    match votes.targets.position(member).map(|at| (at, votes.targets.answer(at))) {
        Some((1.., _)) => HolderVote::Given,
        Some((_, ReadResponse::Holds(..) | ReadResponse::Cold(..) | ReadResponse::Absent(..))) => HolderVote::Given,
        Some((_, ReadResponse::Unasked | ReadResponse::Pending)) => HolderVote::Pending,
        Some((_, ReadResponse::Lost | ReadResponse::Unreached)) | None => HolderVote::Missing,
    }
}

/// Whether a decision with these votes must wait for a holder. A decision that is refused or left to another node does
/// not.
#[inline]
pub(in crate::coordinator) fn delays_decision(
    (promises, now): (&mut Promises, Mono),
    has_leased_reads: bool,
    conditional: &ConditionalWrite,
    votes: &ReadQuorum,
) -> bool {
    if promises.is_idle()
        || conditional.change.is_query()
        || conditional.is_refresh()
        || conditional.is_lock()
        || conditional.met_lock
        || conditional.left_to.is_some()
    {
        return false;
    }
    let owners = if has_leased_reads { votes.targets.owning_members() } else { &[] };
    promises.must_wait(now, owners, |member| vote_on_decision(votes, member))
}

impl Read {
    /// Whether the decision after this read must wait for a holder. It asks that holder if necessary.
    #[inline]
    pub(in crate::coordinator) fn waits_for_holders(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(conditional) = self.conditional.as_ref().filter(|_| !cx.promises.is_idle()) else { return false };
        let has_leased_reads = cx.replica.has_leased_reads(self.task.subject.namespace);
        let waits = delays_decision((&mut cx.promises, cx.now.mono), has_leased_reads, conditional, &self.votes);
        if waits {
            self.votes.has_awaited_holders = true;
            self.ask_holder(cx, id, out);
        }
        waits
    }

    /// Asks the first owner, if the decision needs its vote. Returns whether it did.
    pub(in crate::coordinator) fn ask_holder(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let (targets, now) = (&mut self.votes.targets, cx.now.mono);
        let asks = targets.answer(0) == ReadResponse::Unasked && cx.promises.is_holder(now, targets.member(0), 0);
        if asks {
            targets.set(0, ReadResponse::Pending);
            self.send(cx, id, 0, false, out);
        }
        asks
    }

    /// Whether the first owner may have edited the key while this read waited for the end of its lease.
    pub(in crate::coordinator) fn has_outwaited_decider(&self) -> bool {
        let votes = &self.votes;
        votes.has_awaited_holders && vote_on_decision(votes, votes.targets.member(0)) != HolderVote::Given
    }
}

impl Coordinator {
    /// A timeout of the request `id` has fired. Ends the terms of the holders that it waits for.
    pub(in crate::coordinator) fn revoke_silent_holders(&mut self, cx: &mut Context, id: OperationId) {
        match self.requests.widened(id) {
            Some(Operation::Write(write)) if write.task.origin != Origin::Nobody => write.revoke_lacking(cx),
            Some(Operation::Read(Read { task, votes, conditional: Some(_), .. })) if votes.has_awaited_holders => {
                revoke_lacking(cx, &task.subject, |member| vote_on_decision(votes, member));
            }
            Some(Operation::HeldReply(held)) => held.revoke_lacking(cx),
            _ => {}
        }
    }

    /// Ends the terms of the holders that a write has awaited for a whole lease. It runs before each renewal, so a
    /// holder that renews without voting delays a write by less than two leases.
    pub(crate) fn revoke_overdue_holders(&mut self, cx: &mut Context) {
        for id in self.requests.writes_older_than(cx.now.mono, LEASE) {
            self.revoke_silent_holders(cx, id);
        }
    }

    /// A promise has ended or expired: continues the requests that may have waited for it.
    pub(crate) fn on_promises_ended(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        self.with_commit(cx, out, Commit::on_promises_ended);
        for id in self.requests.ids() {
            match self.requests.get_mut(id) {
                Some(Operation::SmallWrite(_)) => self.advance_small_write(cx, id, out),
                Some(Operation::Write(write)) if write.task.origin != Origin::Nobody => {
                    let next = write.advance(cx, id, out);
                    self.continue_write(cx, id, next, out);
                }
                Some(Operation::Read(read)) if read.votes.has_awaited_holders => {
                    let next = read.advance(cx, id, out);
                    self.continue_read(cx, id, next, out);
                }
                Some(Operation::HeldReply(_)) => self.advance_held_reply(cx, id, out),
                _ => {}
            }
        }
    }
}
