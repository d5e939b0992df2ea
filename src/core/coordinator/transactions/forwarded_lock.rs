//! Locks two copies in one round trip (transaction/README.md, "Forwarded locks").
//!
//! The forwarding owner sends its read vote with the lock request. The deciding owner locks only its own copy, and
//! answers with a *provisional grant*: one that is not sloppy, and has one acknowledgement. The forwarding owner then
//! locks the second copy.
//!
//! Invariant: a provisional grant reaches the transaction only if the forwarding owner would still cast the same vote.
//! Its copy then has no other lock, and has the granted version. No third owner holds a lease from it.

use crate::context::Context;
use crate::context::leases::HolderVote;
use crate::coordinator::Coordinator;
use crate::coordinator::early_reply::BOTH;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::leased::holders::must_wait;
use crate::coordinator::reply::locked_reply;
use crate::coordinator::request::{RequestKey, Task};
use crate::id::{NodeId, TransactionId};
use crate::intent::{Classified, Intent};
use crate::origin::Origin;
use crate::storage::LocalCopy;
use crate::transaction::step::{KeyState, Step};
use crate::wire::carried_vote::{BYTES, CarriedVote};
use crate::wire::client::{Consistency, QuorumInfo, Reply, ReplyBody, Status};

/// A lock request that has left with the vote of the local copy.
#[derive(Clone, Copy, Debug)]
pub(in crate::coordinator) struct ForwardedLock {
    pub(in crate::coordinator) vote: [u8; BYTES],
    id: TransactionId,
    lease_ms: u32,
    consistency: Consistency,
}

impl Coordinator {
    /// Whether a lock that needs `need` copies may count the vote that its request has carried.
    pub(super) fn counts_vote(&mut self, cx: &mut Context, task: &Task, need: u8, vote: CarriedVote<'_>) -> bool {
        let Task { origin: Origin::Peer { shard: from, hops: 1, .. }, subject, .. } = task else { return false };
        // An immediate grant would overtake an edit that still collects its votes.
        let is_reading = |index| matches!(self.requests.at_mut(index), Some(Operation::Read(_)));
        if need != BOTH || cx.open_writes.of(subject.hash).any(is_reading) {
            return false;
        }
        // An older copy may have effects that this one lacks, which only a read would join.
        let held = match cx.replica.read_version(&cx.hints, subject.slot, &subject.key_ref()) {
            LocalCopy::Entry(entry) => Some(entry.version),
            LocalCopy::Absent { .. } => None,
            LocalCopy::Cold(_) => return false,
        };
        let voted = cx.view.ring.as_ref().and_then(|ring| vote.under(ring.name()));
        voted.is_some_and(|(member, version)| Some(member) == cx.member_of(from.node) && version == held)
    }

    /// The record of a request that this node forwards, if it is a lock request that can carry a vote.
    pub(in crate::coordinator) fn lock_to_forward(
        &self,
        cx: &mut Context,
        classified: &Classified<'_>,
    ) -> Option<ForwardedLock> {
        let Intent::Step(_, Some(Step::Lock(request))) = classified.intent else { return None };
        // After a conflict the deciding owner locks both copies, so that plain writes cannot starve the transaction.
        if request.id.round > 0 {
            return None;
        }
        let consistency = classified.request.consistency;
        let (vote, _) = self.vote_on(cx, &classified.key(), consistency)?;
        Some(ForwardedLock { vote, id: request.id, lease_ms: request.lease_ms, consistency })
    }

    /// Turns a provisional grant of `decider` into a grant or a conflict. Any other reply stays as it is.
    pub(in crate::coordinator) fn complete_lock<'a>(
        &self,
        cx: &mut Context,
        (subject, lock): (&RequestKey, &ForwardedLock),
        decider: NodeId,
        reply: &Reply<'a>,
    ) -> Reply<'a> {
        if reply.status != Status::Ok || reply.worth.sloppy || reply.worth.acks >= BOTH {
            return *reply;
        }
        let key = subject.key_ref();
        let is_unchanged = self.vote_on(cx, &key, lock.consistency).is_some_and(|(vote, _)| vote == lock.vote);
        let decider_index = cx.member_of(decider);
        let vote_of = |member| if Some(member) == decider_index { HolderVote::Given } else { HolderVote::Pending };
        if is_unchanged
            && !must_wait(cx, subject, vote_of)
            && accepts_effect(cx, subject, reply)
            && cx.lock_for_peer(decider, &key, (lock.id, lock.lease_ms))
        {
            Reply { worth: QuorumInfo { acks: BOTH, ..reply.worth }, ..*reply }
        } else {
            locked_reply(true)
        }
    }
}

/// Whether the reserved version is above all that the local copy has forgotten. A vote for "absent" does not say that.
fn accepts_effect(cx: &mut Context, subject: &RequestKey, grant: &Reply<'_>) -> bool {
    let LocalCopy::Absent { forgotten } = cx.replica.read_version(&cx.hints, subject.slot, &subject.key_ref()) else {
        return true;
    };
    let ReplyBody::Value { value, .. } = grant.body else { return false };
    KeyState::decode(value).and_then(|state| state.reservation).is_some_and(|reserved| reserved.at > forgotten)
}
