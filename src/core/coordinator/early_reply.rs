//! Answers a forwarded edit in one round trip (coordinator/README.md, "Forwarded edits").
//!
//! The forwarding owner sends its read vote with the edit. The deciding owner sends its copy back as to any owner, and
//! then `PeerMessage::Decided` with the result. With W = 2 these two copies are a quorum, and the forwarding owner
//! learns that first.
//!
//! Invariant: the forwarding owner replies early only if its ready copy holds the decided version. Otherwise it ignores
//! `Decided`, and waits for the deciding owner's reply, which always follows.

use super::Coordinator;
use super::flow::ends_flight;
use super::forward::Forwarded;
use super::in_flight::Operation;
use super::leased::holders::has_holder;
use super::reply::deliver_written;
use super::request::{RequestKey, Task};
use super::write::Write;
use crate::context::Context;
use crate::context::routes::Route;
use crate::intent::Classified;
use crate::origin::{OperationId, Origin, PeerShard};
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::storage::{LocalCopy, Lookup};
use crate::value::Version;
use crate::wire::carried_vote::{BYTES, CarriedVote};
use crate::wire::client::{Consistency, QuorumInfo};
use crate::wire::peer::{KeyRef, PeerMessage, ReplicaState};

/// The quorum that the forwarding and the deciding owner make together.
pub(super) const BOTH: u8 = 2;

/// The fields of `PeerMessage::Decided`.
pub(crate) struct Decision<'a> {
    pub(crate) from: PeerShard,
    pub(crate) epoch: u64,
    pub(crate) version: Version,
    pub(crate) answer: &'a [u8],
}

/// Whether the copy of the node that has forwarded a write completes its quorum, with the ready copy of this node.
#[inline]
pub(super) fn is_completed_by_forwarder(cx: &Context, route: &Route, Task { origin, subject, .. }: &Task) -> bool {
    let Origin::Peer { shard: from, hops: 1, .. } = origin else { return false };
    subject.options.embedded
        && subject.write == BOTH
        && cx.view.other_layout.is_none()
        && cx.member_of(from.node).is_some_and(|member| cx.reachable(member) && route.owners.contains(&member))
        && !route.rules.ack.is_durable()
        && !has_holder(cx, subject, Some(from.node))
}

impl<Votes> Write<Votes> {
    /// Sends the result to the forwarding node, after its copy.
    #[inline]
    pub(super) fn send_decision(&self, cx: &Context, out: &mut dyn ShardOutbox) {
        if let (Origin::Peer { shard: to, id, .. }, Some(answer)) = (self.task.origin, &self.answer) {
            out.send(to, &PeerMessage::Decided { id, epoch: cx.routes.epoch(), version: self.version, answer });
        }
    }

    /// Lets the reply that was just sent wait for other messages, if the forwarding node has probably replied already.
    /// `has_acked` says whether a member's ready copy has applied the write.
    #[inline]
    pub(super) fn hold_reply(&self, cx: &Context, has_acked: impl FnOnce(u16) -> bool, out: &mut dyn ShardOutbox) {
        let (Origin::Peer { shard: to, .. }, true) = (self.task.origin, self.sends_decision) else { return };
        if cx.member_of(to.node).is_some_and(has_acked) {
            out.may_hold_last(to);
        }
    }
}

impl Coordinator {
    /// The read vote of the local copy, for a conditional write that this node forwards.
    pub(super) fn vote_to_carry(&self, cx: &mut Context, classified: &Classified<'_>) -> Option<[u8; BYTES]> {
        let (vote, is_live) = self.vote_on(cx, &classified.key(), classified.request.consistency)?;
        cx.stats.replica_reads += 1;
        cx.replica.sample_read(classified.hash, ReadKind::Internal, is_live);
        Some(vote)
    }

    /// The read vote of the local copy, and whether that copy has a live value. It counts no read.
    #[inline]
    pub(super) fn vote_on(
        &self,
        cx: &mut Context,
        key: &KeyRef<'_>,
        consistency: Consistency,
    ) -> Option<([u8; BYTES], bool)> {
        let hash = key.hash;
        let (rules, spec, _) = self.own_quorum_spec(cx, key.namespace, hash, consistency)?;
        // With two layouts, nodes number the members differently.
        if spec.read != BOTH || cx.view.other_layout.is_some() || cx.is_locked(hash) || cx.waits_for_load(hash) {
            return None;
        }
        let (slot, wall) = (rules.slot, cx.replica.served_until(cx.now));
        let (held, is_live) = match cx.replica.read_version(&cx.hints, slot, key) {
            LocalCopy::Entry(entry) => (Some(entry.version), entry.is_live(wall)),
            LocalCopy::Absent { .. } => (None, false),
            LocalCopy::Cold(_) => return None,
        };
        Some((CarriedVote::write(cx.view.ring.as_ref()?.name(), cx.routes.me()?, held), is_live))
    }

    /// The deciding owner has applied the forwarded edit `id`.
    pub(crate) fn on_decided(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        decision: &Decision<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let is_fit = self.is_fit(cx);
        let Some(Operation::Forwarded(Forwarded { task, started, to, .. })) = self.requests.get_mut(id) else { return };
        if is_fit && cx.member_of(decision.from.node) == Some(*to) && votes_for(cx, &task.subject, decision) {
            cx.peers.on_answer(*to, *started, cx.now.mono);
            ends_flight(cx, id, &task.subject, *to);
            let (epoch, degraded) = (decision.epoch, task.subject.degraded);
            let worth = QuorumInfo { acks: BOTH, epoch, degraded, ..QuorumInfo::default() };
            let origin = std::mem::replace(&mut task.origin, Origin::Nobody);
            deliver_written(origin, decision.version, Some(decision.answer), worth, out);
            // The last message to that node is the acknowledgement of the copy.
            out.may_hold_last(decision.from);
        }
    }
}

/// Whether the local copy has stored the decided version, and would be counted by the deciding owner.
#[inline]
fn votes_for(cx: &Context, subject: &RequestKey, decision: &Decision<'_>) -> bool {
    // The deciding owner has looked for holders. Behind a barrier, a holder may be unknown to it.
    let is_same_layout = !cx.promises.has_barrier()
        && cx.view.other_layout.is_none()
        && decision.epoch == cx.routes.epoch()
        && decision.epoch >= cx.ownership.floor();
    let rules = cx.replica.live_rules(subject.namespace).filter(|rules| is_same_layout && !rules.ack.is_durable());
    let Some(rules) = rules else { return false };
    let is_ready = cx.state_under(rules, subject.partition) == ReplicaState::Ready;
    let held = cx.replica.peek(rules.slot, subject.hash, &subject.key);
    let is_stored = matches!(held, Lookup::Found(held) if held.version == decision.version);
    is_ready && is_stored
}
