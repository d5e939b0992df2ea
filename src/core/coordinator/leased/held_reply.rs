//! Holds a reply that shows a write without making one: a failed condition, an edit that changes nothing, or a
//! transaction's validation.
//!
//! Its caller takes that write for done, and may read the key at a holder next. So while the write may be in flight,
//! the reply waits until each holder has that version, or no entry.

use super::holders::{candidates, must_wait, revoke_lacking};
use crate::context::Context;
use crate::context::leases::HolderVote;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::on_begun;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::reply::deliver;
use crate::coordinator::request::{RequestKey, Task};
use crate::limits::{WRITE_TIMEOUT, transfer_time};
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::storage::Lookup;
use crate::value::join::{covers, newest};
use crate::value::{Entry, Version};
use crate::wire::client::Reply;
use crate::wire::frame::Decoder;
use crate::wire::peer::{Found, PeerMessage};
use bytes::BytesMut;

/// A reply that waits for holders.
#[derive(Debug)]
pub(in crate::coordinator) struct HeldReply {
    pub(in crate::coordinator) task: Task,
    /// The encoded reply.
    pub(in crate::coordinator) frame: BytesMut,
    /// The version that it shows.
    version: Version,
    /// The holders that were asked.
    votes: Vec<(u16, HolderVote)>,
}

impl HeldReply {
    fn vote_of(&self, member: u16) -> HolderVote {
        self.votes.iter().find(|(asked, _)| *asked == member).map_or(HolderVote::Pending, |(_, vote)| *vote)
    }

    pub(super) fn revoke_lacking(&self, cx: &mut Context) {
        revoke_lacking(cx, &self.task.subject, |member| self.vote_of(member));
    }

    /// The members have new indexes.
    pub(in crate::coordinator) fn forget_votes(&mut self) {
        self.votes.clear();
    }

    fn ask_holders(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let (subject, header) = (&self.task.subject, cx.header(self.task.deadline));
        let owners = candidates(&cx.view, subject, cx.replica.has_leased_reads(subject.namespace));
        for (rank, member) in owners.iter().copied().enumerate() {
            if cx.promises.is_holder(cx.now.mono, member, rank) && self.votes.iter().all(|(it, _)| *it != member) {
                self.votes.push((member, HolderVote::Pending));
                let key = subject.key_ref();
                let read =
                    PeerMessage::Read { id: id.0, header, key, full: false, decides: false, is_for_write: false };
                out.send(cx.shard_of(member, subject.partition), &read);
            }
        }
    }
}

impl Coordinator {
    /// Sends a reply that rests on the entry `found`, or on a newer local one.
    #[inline]
    pub(in crate::coordinator) fn reply_after_holders(
        &mut self,
        cx: &mut Context,
        task: Task,
        found: Option<&Entry<'_>>,
        reply: Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let version = if cx.promises.is_idle() { None } else { self.version_in_flight(cx, &task.subject, found) };
        match version.filter(|_| must_wait(cx, &task.subject, |_| HolderVote::Pending)) {
            None => deliver(task.origin, reply, out),
            Some(version) => self.hold(cx, task, version, reply, out),
        }
    }

    /// The newest version of a key, if a holder may still lack it.
    fn version_in_flight(&self, cx: &Context, subject: &RequestKey, found: Option<&Entry<'_>>) -> Option<Version> {
        let own = match cx.replica.peek(subject.slot, subject.hash, &subject.key) {
            Lookup::Found(own) => Some(own),
            Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => None,
        };
        let entry = newest(own.into_iter().chain(found.copied()), |entry| entry.version)?;
        let is_write = |index| matches!(self.requests.at(index), Some(Operation::Write(_) | Operation::SmallWrite(_)));
        // Other nodes write plain values, with versions from the clock. They edit only around a change of members.
        let is_recent = entry.version.actor != cx.config.actor
            && cx.wall() < entry.version.hlc.wall() + 2 * WRITE_TIMEOUT + transfer_time(entry.body.len());
        let is_unsettled = self.is_settling(cx) || cx.promises.is_revoking();
        (is_recent || is_unsettled || cx.open_writes.of(subject.hash).any(is_write)).then_some(entry.version)
    }

    #[cold]
    fn hold(&mut self, cx: &mut Context, task: Task, version: Version, reply: Reply<'_>, out: &mut dyn ShardOutbox) {
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        if let Err(refused) = self.admit(cx, (task.subject.key.len() + frame.len()) as u64, 0) {
            return on_begun(cx, task.origin, Err(refused), out);
        }
        let held = HeldReply { task, frame, version, votes: Vec::new() };
        let (id, _) = self.requests.park(cx, Operation::HeldReply(held), None);
        self.advance_held_reply(cx, id, out);
    }

    /// The holder `member` has answered for the held reply `id`.
    pub(in crate::coordinator) fn on_holders_vote(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        found: &Found<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(Operation::HeldReply(held)) = self.requests.get_mut(id) else { return };
        let Some(at) = held.votes.iter().position(|vote| *vote == (member, HolderVote::Pending)) else { return };
        match found {
            Found::Refused(_) => held.votes[at].1 = HolderVote::Missing,
            // The write has not arrived there yet, so the holder is asked again.
            _ if found.version().is_some_and(|version| !covers(version, held.version)) => drop(held.votes.remove(at)),
            _ => held.votes[at].1 = HolderVote::Given,
        }
        self.advance_held_reply(cx, id, out);
    }

    /// Sends a held reply, or asks the holders that it lacks.
    pub(super) fn advance_held_reply(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(Operation::HeldReply(held)) = self.requests.get_mut(id) else { return };
        if must_wait(cx, &held.task.subject, |member| held.vote_of(member)) {
            if !cx.promises.has_barrier() {
                held.ask_holders(cx, id, out);
            }
            return;
        }
        let reply = Decoder::start(&held.frame).and_then(|(_, id, mut decoder)| Reply::decode(id, &mut decoder));
        deliver(held.task.origin, reply.expect("this shard has encoded it"), out);
        self.requests.remove(cx, id);
    }
}
