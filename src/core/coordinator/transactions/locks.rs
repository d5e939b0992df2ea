//! Takes and releases the locks of a key (transaction/README.md, "Locks").
//!
//! Any owner coordinates a lock. It reads all owners, and each locks its copy as it answers. So the reply has the
//! newest write that any of them has begun, and tells the sender how many of them can vote.

use super::steps::{answer_state, key_state, merge_found, with_entry};
use crate::context::Context;
use crate::context::routes::Route;
use crate::context::voters::commit_quorum;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::on_begun;
use crate::coordinator::conditional::reject_locked;
use crate::coordinator::edits::{check_lowered, part_quorum};
use crate::coordinator::read_quorum::{ReadQuorum, ReadResponse};
use crate::coordinator::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Task, refused};
use crate::id::TransactionId;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::storage::is_flushed;
use crate::transaction::step::{Grant, KeyState, LockRequest};
use crate::value::{Entry, OwnedEntry};
use crate::wire::client::{Condition, QuorumInfo, Status};
use crate::wire::peer::{PeerMessage, ReplicaState};

/// Releases a lock at all owners.
pub(in crate::coordinator) fn unlock(
    cx: &mut Context,
    subject: &RequestKey,
    id: TransactionId,
    out: &mut dyn ShardOutbox,
) {
    cx.unlock(subject.hash, id);
    let (owners, _) = cx.view.owners(subject.partition, subject.copies);
    for owner in owners.iter().filter(|owner| is_up(&cx.view, **owner)) {
        out.send(cx.shard_of(*owner, subject.partition), &PeerMessage::Unlock { hash: subject.hash, holder: id });
    }
}

/// The grant for the responses to a lock.
fn grant_of(cx: &Context, subject: &RequestKey, votes: &ReadQuorum) -> Result<Grant, Refused> {
    let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
    let (mut answered, mut ready, mut is_divergent, newest) = (0, 0, false, votes.newest());
    for answer in &votes.targets.answers()[..votes.targets.owners()] {
        let (state, version) = match *answer {
            ReadResponse::Holds(state, version) | ReadResponse::Cold(state, version) => (state, Some(version)),
            ReadResponse::Absent(state, _) => (state, None),
            ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached => continue,
        };
        answered += u8::from(state != ReplicaState::Fallback);
        ready += u8::from(state == ReplicaState::Ready);
        is_divergent |= version != newest;
    }
    check_lowered(cx, subject, votes, answered)?;
    // The read has not asked the owners of the other layout. One that is down must not hold up a part that needs all.
    let others = cx.view.owners(subject.partition, rules.n).1.iter();
    let down = others.filter(|other| Some(**other) != cx.routes.me() && !is_up(&cx.view, **other)).count();
    let usual = part_quorum(rules, subject.copies);
    let most = usual.saturating_sub(down.try_into().unwrap_or(u8::MAX)).max(commit_quorum(rules).min(usual));
    let lowered = if ready >= usual && most == usual { 0 } else { answered.clamp(1, most) };
    Ok(Grant { lowered, is_divergent })
}

impl Coordinator {
    /// Locks this copy, and begins the read that locks the others. The gate has made it wait for an older transaction.
    pub(super) fn start_lock(
        &mut self,
        cx: &mut Context,
        route: &Route,
        task: Task,
        (step, request): (&[u8], LockRequest),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        if !cx.lock(task.subject.hash, request.id, request.lease_ms) {
            return Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many keys are locked here"));
        }
        let lock = ConditionalOp::Step { step: step.into(), lock: Some(Box::new(request)) };
        let need = commit_quorum(&route.rules).min(task.subject.copies);
        self.start_read(cx, route, task, (need, None), Some(ConditionalWrite::new(lock, Condition::Always)), out)
    }

    /// Answers a lock after its read, which has `found` this entry.
    pub(in crate::coordinator) fn grant_lock(
        &mut self,
        cx: &mut Context,
        task: &Task,
        (conditional, request): (&ConditionalWrite, &LockRequest),
        (votes, found, quorum_info): (&ReadQuorum, Option<&Entry<'_>>, QuorumInfo),
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject, known) = (task.origin, &task.subject, votes.highest());
        if reject_locked(cx, origin, subject, conditional, out) {
            return;
        }
        // An older transaction has taken this copy, and may have changed it.
        if !cx.locks.is_held_by(subject.hash, request.id) {
            return self.begin_again(cx, task, conditional, None, out);
        }
        let grant = match grant_of(cx, subject, votes) {
            Ok(grant) => grant,
            Err(refused) => {
                unlock(cx, subject, request.id, out);
                return on_begun(cx, origin, Err(refused), out);
            }
        };
        let found = found.filter(|found| !is_flushed(found.version, known));
        let newer = merge_found(cx, subject, found, known);
        let newer = newer.as_ref().map(OwnedEntry::as_entry);
        let current = newer.as_ref().or(found);
        current.iter().for_each(|current| self.repair(cx, subject, votes, current, out));
        let grant = Some(Grant { is_divergent: grant.is_divergent || newer.is_some(), ..grant });
        let state = KeyState { grant, ..key_state(cx, subject, (current, known), None).0 };
        let state = if request.known.is_some() { with_entry(state, current, request.known) } else { state };
        answer_state(origin, Status::Ok, &state, quorum_info, out);
    }
}
