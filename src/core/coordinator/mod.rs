//! Coordinates requests: sends them to the owners of the key, counts the votes, and replies (coordinator/README.md).
//!
//! This file has the part's state, and passes timers and changes of peers to the requests in flight.
//!
//! - `admission`: admits or rejects a request, and chooses its path
//! - `flow`: makes writes wait for their send windows, and keeps a request alive while its value moves
//! - `read`, `write`, `replicate`, `forward`: send the messages of a request
//! - `read_quorum`, `write_quorum`, `quorum`: count votes and decide; they send nothing
//! - `small_write`: counts the acknowledgements of a write while nothing is unusual
//! - `early_reply`, `direct_read`: answer an edit or a read for other owners in one round trip
//! - `read_repair`: updates stale replicas after a read
//! - `edits`: writes that depend on the current value, through the commit
//! - `primary`, `takeover`, `conditional`, `mutation`, `derived`: their commands, and the way without the commit
//! - `reclaim`: mutations that remove dead elements
//! - `transactions`: the steps of transactions, and their locks
//! - `large`: requests for a large collection that the local copy may lack
//! - `leased`: reads under leases, and the requests that wait for their holders
//! - `local`: requests that the local copy answers alone
//! - `request`, `in_flight`, `timeouts`: the waiting requests and their timers
//! - `reply`: answers the caller
//!
//! Invariants: the coordinator is an owner whenever an owner is reachable. Each request gets exactly one reply by its
//! deadline. No reply claims more than its votes show. This module's tests and `tests::requests` check them.

mod admission;
mod conditional;
mod derived;
mod direct_read;
mod early_reply;
mod edits;
mod flow;
mod forward;
mod in_flight;
mod large;
mod leased;
mod local;
mod mutation;
mod primary;
mod quorum;
mod read;
mod read_quorum;
mod read_repair;
mod reclaim;
mod replicate;
mod reply;
mod request;
mod small_write;
mod takeover;
#[cfg(test)]
mod tests;
mod timeouts;
mod transactions;
mod write;
mod write_quorum;

pub(crate) use early_reply::Decision;
pub use local::BatchHits;
pub(crate) use local::{Alone, value_size};
pub(crate) use read::ReadVote;
pub(crate) use write::WriteVote;

use crate::context::Context;
use crate::id::{KeyHash, NodeId, PartitionId};
use crate::limits::{WRITE_SOFT_TIMEOUT, WRITE_TIMEOUT};
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::ring::hot_keys::HotKeys;
use crate::striped::Striped;
use crate::time::Mono;
use crate::wire::client::Status;
use edits::Edits;
use flow::SendQueue;
use in_flight::{InFlight, Operation};
use local::hits::Uses;
use primary::PrimaryState;
use read_quorum::ReadResponse;
use read_repair::RepairBudget;
use reply::answer_failure;
use std::collections::BTreeSet;
use std::sync::Arc;
use timeouts::{Timer, TimerKind};
use write::Write;
use write_quorum::WriteResponse;

/// The requests that this shard coordinates or has forwarded.
pub(crate) struct Coordinator {
    requests: InFlight,
    edits: Edits,
    send_queue: SendQueue,
    /// The current request has left the send queue, and must not enter it again.
    is_resuming: bool,
    /// A write in the send queue may be ready, although no window has changed.
    has_new_waiter: bool,
    precedence: PrimaryState,
    repairs: RepairBudget,
    uses: Striped<Uses>,
    hot_keys: Arc<HotKeys>,
    /// The number of reads that `hot_keys` has seen.
    remote_reads: u64,
}

impl Coordinator {
    pub(crate) fn new(cx: &mut Context) -> Self {
        Self {
            requests: InFlight::new(cx),
            edits: Edits::new(cx),
            send_queue: SendQueue::default(),
            is_resuming: false,
            has_new_waiter: false,
            precedence: PrimaryState::default(),
            repairs: RepairBudget::default(),
            uses: Striped::default(),
            hot_keys: Arc::default(),
            remote_reads: 0,
        }
    }

    /// See `Shard::share_hot_keys`.
    pub(crate) fn share_hot_keys(&mut self, hot_keys: Arc<HotKeys>) {
        self.hot_keys = hot_keys;
    }

    /// The number of requests in flight.
    pub(crate) fn open(&self) -> usize {
        self.requests.len() + self.edits.len()
    }

    /// Whether half of the slots for requests are taken. Background work then yields to clients.
    pub(crate) fn is_crowded(&self) -> bool {
        self.requests.is_crowded()
    }

    /// See `Shard::prefetch_answer`.
    #[inline]
    pub(crate) fn prefetch_answer(&self, cx: &Context, id: OperationId) -> Option<KeyHash> {
        match self.requests.get(id)? {
            // It only unpins its entry, and the pin names the record.
            Operation::Write(Write { pin, .. }) | Operation::SmallWrite(Write { pin, .. }) => {
                pin.iter().for_each(|pin| cx.replica.prefetch_pinned(*pin));
            }
            Operation::Read(read) => return Some(read.task.subject.hash),
            Operation::Forwarded(_) | Operation::DirectRead(_) | Operation::HeldReply(_) => {}
        }
        None
    }

    /// Whether a caller waits for a request that this node coordinates.
    pub(crate) fn has_callers(&self) -> bool {
        self.send_queue.len() > 0
            || self.edits.has_callers()
            || self.requests.coordinated().any(|(task, _)| task.origin != Origin::Nobody)
    }

    /// Whether this node still coordinates a request that began at or before `since`.
    pub(crate) fn has_request_since(&self, since: Mono) -> bool {
        self.requests.coordinated().any(|(_, started)| started <= since) || self.edits.has_delivery_since(since)
    }

    /// The partitions of the reads and writes that this node coordinates.
    pub(crate) fn busy_partitions(&self) -> BTreeSet<PartitionId> {
        self.requests.coordinated().map(|(task, _)| task.subject.partition).collect()
    }

    /// Whether a write of a key with this hash is in flight, and no other node has stored it yet.
    pub(crate) fn has_lone_write(&self, cx: &Context, hash: KeyHash) -> bool {
        let mut writes = cx.open_writes.of(hash).filter_map(|index| self.requests.at(index));
        writes.any(|operation| match operation {
            Operation::Write(write) => write.votes.is_lone(&cx.view),
            Operation::SmallWrite(write) => write.votes.applied() == 1,
            _ => false,
        })
    }

    /// When a timer is due next.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        [self.requests.next_due(), self.edits.next_due(), self.send_queue.next_due()].into_iter().flatten().min()
    }

    /// Fires all request timers that are due.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        self.on_flow_timeout(cx, out);
        self.on_edit_timeout(cx, out);
        while let Some(timer @ Timer { id, kind, .. }) = self.requests.due(cx) {
            if kind != TimerKind::Hedge && !cx.promises.is_idle() {
                self.revoke_silent_holders(cx, id);
            }
            if kind != TimerKind::Hedge && self.extend(cx, id, out) {
                self.requests.restart_timer(cx, timer);
                continue;
            }
            match (self.requests.widened(id), kind) {
                (None, _) => {}
                (Some(Operation::Read(read)), TimerKind::Hedge) => read.on_hedge(cx, id, out),
                (Some(Operation::Read(read)), TimerKind::SoftTimeout) => {
                    let next = read.on_soft_timeout(cx, id, out);
                    self.continue_read(cx, id, next, out);
                }
                (Some(Operation::Read(_)), TimerKind::Timeout) => self.time_out_read(cx, id, out),
                (Some(Operation::Write(write)), TimerKind::SoftTimeout) => {
                    let next = write.on_soft_timeout(cx, id, out);
                    self.continue_write(cx, id, next, out);
                }
                (Some(Operation::Write(write)), TimerKind::Timeout) => {
                    let next = write.on_timeout(cx, id, out);
                    self.continue_write(cx, id, next, out);
                    // No timer is left to wait for a lease.
                    if let Some(Operation::Write(write)) = self.requests.get_mut(id) {
                        let next = write.fail(cx, Status::Unknown, None, true, out);
                        self.continue_write(cx, id, next, out);
                    }
                }
                (Some(Operation::Forwarded(forwarded)), TimerKind::SoftTimeout) => {
                    // A request that may leave its owner gets this timer again, for a peer that falls silent later.
                    let last_timer = forwarded.may_leave().then(|| cx.now.mono - WRITE_SOFT_TIMEOUT);
                    let since = forwarded.started.max(last_timer.unwrap_or_default());
                    cx.peers.on_silence(forwarded.to, since, cx.now.mono);
                    if cx.peers.refuses(forwarded.to, cx.now.mono) {
                        self.leave_owner(cx, id, out);
                    }
                }
                (Some(Operation::Forwarded(_)), TimerKind::Timeout) => self.time_out_forwarded(cx, id, out),
                (Some(Operation::DirectRead(_)), TimerKind::Hedge) => {}
                (Some(Operation::DirectRead(_)), TimerKind::SoftTimeout) => self.on_silent_voter(cx, id, out),
                (Some(Operation::DirectRead(_)), TimerKind::Timeout) => {
                    self.fail(cx, id, Status::Unavailable { need: 2, have: 0 }, None, false, out);
                }
                (Some(Operation::HeldReply(_)), TimerKind::Hedge | TimerKind::SoftTimeout) => {}
                (Some(Operation::HeldReply(_)), TimerKind::Timeout) => {
                    self.fail(cx, id, Status::Unavailable { need: 1, have: 0 }, None, false, out);
                }
                (Some(Operation::SmallWrite(_)), _) => unreachable!("it was widened"),
                (Some(Operation::Write(_) | Operation::Forwarded(_)), TimerKind::Hedge) => {
                    unreachable!("only a read has this timer")
                }
            }
            self.requests.rearm(cx, timer);
        }
    }

    /// Stops waiting for the responses of `member`.
    ///
    /// Writes that were forwarded to it keep waiting while it `may_answer`: until its links close, or they time out. A
    /// node that stops gracefully still answers them, and giving up would leave their outcome unknown.
    pub(crate) fn on_member_lost(
        &mut self,
        cx: &mut Context,
        member: u16,
        may_answer: bool,
        out: &mut dyn ShardOutbox,
    ) {
        if let Some(node) = cx.view.members.get(usize::from(member)).map(|member| member.node) {
            self.with_commit(cx, out, |commit, cx, _| commit.on_link_lost(cx, node));
        }
        for id in self.requests.ids() {
            if !(may_answer
                && matches!(self.requests.get(id), Some(Operation::Forwarded(it)) if it.writes && it.retry.is_none()))
            {
                self.lose(cx, id, member, out);
            }
        }
    }

    /// One request stops waiting for `member`.
    fn lose(&mut self, cx: &mut Context, id: OperationId, member: u16, out: &mut dyn ShardOutbox) {
        match self.requests.widened(id) {
            None => {}
            Some(Operation::Read(read)) => {
                let next = read.on_lost(cx, id, member, out);
                self.continue_read(cx, id, next, out);
            }
            Some(Operation::Write(write)) => {
                write.votes.on_link_lost(member);
                let next = write.record(cx, id, member, WriteResponse::Lost, out);
                self.continue_write(cx, id, next, out);
            }
            Some(Operation::Forwarded(it))
                if it.to == member && (it.retry.is_some() || it.may_abandon && it.is_edit) =>
            {
                cx.windows.on_ended(id);
                self.leave_owner(cx, id, out);
            }
            // A write may still run there until its deadline, so the caller must not retry earlier.
            Some(Operation::Forwarded(it)) if it.to == member && it.task.subject.options.deadline.is_none() => {
                let may_be_applied = it.writes;
                self.fail(cx, id, Status::Unavailable { need: 1, have: 0 }, None, may_be_applied, out);
            }
            Some(Operation::DirectRead(direct)) if direct.waits_for(member) => {
                cx.peers.on_vote_missing(member, cx.now.mono);
                self.forward_direct_read(cx, id, out);
            }
            // Packets on a new link must not extend it.
            Some(Operation::Forwarded(it)) if it.to == member => cx.windows.on_ended(id),
            Some(Operation::Forwarded(_) | Operation::DirectRead(_) | Operation::HeldReply(_)) => {}
            Some(Operation::SmallWrite(_)) => unreachable!("it was widened"),
        }
    }

    /// Ends a read, a direct read or a forwarded request with an error.
    fn fail(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        status: Status,
        message: Option<&str>,
        maybe_applied: bool,
        out: &mut dyn ShardOutbox,
    ) {
        if let Some(operation) = self.requests.take(cx, id) {
            answer_failure(cx, operation.task().origin, status, message, maybe_applied, out);
        }
    }

    /// `member` does not know the message of a request.
    pub(crate) fn on_unsupported(&mut self, cx: &mut Context, member: u16, id: OperationId, out: &mut dyn ShardOutbox) {
        if !self.is_forwarded_to(id, member) {
            return self.lose(cx, id, member, out);
        }
        // The request did not start there, so the caller may try another node at once.
        let message = "the node that owns the key runs a version without this operation: upgrade it";
        self.fail(cx, id, Status::Unsupported, Some(message), false, out);
    }

    /// See `Shard::on_peer_drained`.
    pub(crate) fn on_member_drained(&mut self, cx: &mut Context, now: Mono, member: u16, out: &mut dyn ShardOutbox) {
        for id in self.requests.ids() {
            if let Some(Operation::Forwarded(forwarded)) = self.requests.get(id)
                && forwarded.to == member
                && (!forwarded.writes || now < forwarded.started + WRITE_TIMEOUT)
                && !self.retry_forwarded(cx, id, out)
            {
                let message = "the node that owns the key stopped before it ran the request: retry";
                self.fail(cx, id, Status::NotOwner, Some(message), false, out);
            }
        }
    }

    fn is_forwarded_to(&self, id: OperationId, member: u16) -> bool {
        matches!(self.requests.get(id), Some(Operation::Forwarded(forwarded)) if forwarded.to == member)
    }

    /// The ring changed: remaps the member indexes of all requests in flight.
    pub(crate) fn on_new_ring(
        &mut self,
        cx: &mut Context,
        before: &[NodeId],
        after: &[NodeId],
        out: &mut dyn ShardOutbox,
    ) {
        let new_index = |old: u16| {
            let node = before.get(usize::from(old))?;
            after.binary_search(node).ok().and_then(|index| u16::try_from(index).ok())
        };
        for id in self.requests.ids() {
            match self.requests.widened(id) {
                None => {}
                Some(Operation::Read(read)) => {
                    read.votes.targets.remap(new_index, ReadResponse::Lost);
                    let next = read.advance(cx, id, out);
                    self.continue_read(cx, id, next, out);
                }
                Some(Operation::Write(write)) => {
                    write.votes.remap(new_index);
                    // The local replica may be syncing now, under the new ring or after a data reset. Its vote then
                    // counts less.
                    if let Some(at) = cx.routes.me().and_then(|me| write.votes.targets.position(me)) {
                        write.votes.lower(at, cx.state_of(write.task.subject.namespace, write.task.subject.partition));
                    }
                    let next = write.advance(cx, id, out);
                    self.continue_write(cx, id, next, out);
                }
                Some(Operation::Forwarded(forwarded)) => forwarded.to = new_index(forwarded.to).unwrap_or(u16::MAX),
                Some(Operation::DirectRead(_)) => self.forward_direct_read(cx, id, out),
                Some(Operation::HeldReply(held)) => held.forget_votes(),
                Some(Operation::SmallWrite(_)) => unreachable!("it was widened"),
            }
        }
    }

    /// A client's link closed. Its requests continue so that the replicas converge, but get no reply.
    pub(crate) fn on_caller_lost(&mut self, cx: &mut Context, link: u64) {
        self.send_queue.on_caller_lost(link);
        self.edits.on_caller_lost(link);
        for id in self.requests.ids() {
            let Some(task) = self.requests.get_mut(id).map(Operation::task_mut) else { continue };
            if task.origin.is_of_link(link) {
                task.origin = Origin::Nobody;
                cx.open_writes.on_answered(id.index());
            }
        }
    }
}
