//! Forwards a client's request to an owner of the key (coordinator/README.md, "Coordinators").
//!
//! A client with a current ring asks an owner directly. Forwarding serves the Redis port, and clients with a stale ring
//! or a single connection. A node that receives a forwarded request coordinates it or answers `NotOwner`. It forwards
//! again only if it must not coordinate, because its clock is unconfirmed or it is stopping. A request makes at most
//! `HOPS_MAX` hops.

use super::Coordinator;
use super::edits::{is_resolve_id, knows_commit, without_commit};
use super::flow::{ends_flight, meter};
use super::in_flight::Operation;
use super::reply::deliver;
use super::request::{Refused, RequestKey, Task, refused};
use crate::context::Context;
use crate::context::send_windows::WindowKind;
use crate::id::{KeyHash, NodeId};
use crate::intent::{Classified, Intent};
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::time::{Mono, Wall};
use crate::transaction::step::{self, Step};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Reply, Request, Status};
use crate::wire::peer::PeerMessage;
use crate::{limits, retry};
use std::time::Duration;

/// A request that waits for the reply of another coordinator.
#[derive(Debug)]
pub(super) struct Forwarded {
    pub(super) task: Task,
    pub(super) started: Mono,
    /// That coordinator.
    pub(super) to: u16,
    /// Whether the request may change an entry there.
    pub(super) writes: bool,
    /// Whether it is a write that depends on the key's value, such as an edit.
    pub(super) is_edit: bool,
    /// Its sender can go on without the reply, so it ends as soon as the owner is silent or lost.
    pub(super) may_abandon: bool,
    /// The `RequestOptions::deadline` that the request came with. No extension passes it.
    pub(super) client_deadline: Option<Wall>,
    /// The request does not time out before this, because the owner may have a deadline until then.
    pub(super) waits_until: Mono,
    /// The frame of an edit that this node may start again (`edits::retries`).
    pub(super) retry: Option<Box<[u8]>>,
}

impl Forwarded {
    /// Whether it can go on without its owner.
    pub(super) fn may_leave(&self) -> bool {
        self.retry.is_some() || self.may_abandon
    }
}

/// Chooses a reachable owner, in this zone if possible. `near_turn` selects among the owners in this zone, and
/// `far_turn` among the others. A sloppy request may go to a fallback.
fn choose(
    cx: &Context,
    subject: &RequestKey,
    (near_turn, far_turn): (usize, usize),
    from: Option<NodeId>,
) -> Option<u16> {
    let (view, now) = (&*cx.view, cx.now.mono);
    let owners = view.owners(subject.partition, subject.copies).0;
    let may_ask = |member: &u16| Some(view.members[usize::from(*member)].node) != from && cx.reachable(*member);
    let live = owners.iter().copied().filter(may_ask);
    let is_any_willing = live.clone().any(|owner| !cx.peers.refuses(owner, now));
    let live = live.filter(|owner| !is_any_willing || !cx.peers.refuses(*owner, now));
    let near = live.clone().filter(|owner| view.members[usize::from(*owner)].near);
    let near = near.clone().nth(near_turn % near.count().max(1));
    near.or_else(|| live.clone().nth(far_turn % live.clone().count().max(1)))
        .or_else(|| view.fallbacks(subject.partition, owners.len()).take_while(|_| !subject.strict).find(may_ask))
        .or_else(|| owners.iter().copied().find(|owner| cx.follows(*owner)))
}

/// The member to which this node would forward a plain write of a client in its process.
pub(super) fn likely_coordinator(cx: &Context, subject: &RequestKey) -> Option<u16> {
    choose(cx, subject, (0, 0), None)
}

impl Coordinator {
    /// The owner with which a read for a client in this process begins. That is the first near one, which gets the
    /// client's writes, and returns them at any consistency. The reads of a hot key rotate.
    #[inline]
    pub(super) fn turn_of_read(&mut self, hash: KeyHash) -> usize {
        self.remote_reads += 1;
        if self.hot_keys.read(hash, self.remote_reads) { usize::try_from(self.remote_reads).unwrap_or(0) } else { 0 }
    }

    /// Sends a request to another coordinator: to `first`, if it is given.
    pub(super) fn forward(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        mut subject: RequestKey,
        classified: &Classified<'_>,
        first: Option<u16>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (request, now) = (classified.request, cx.now.mono);
        let (from, hops) = match origin {
            Origin::Peer { shard, hops, .. } => (Some(shard.node), hops),
            Origin::Caller(_) | Origin::Retry { .. } | Origin::Turn(_) | Origin::Nobody => (None, 0),
        };
        if from.is_some() && (!origin.may_be_forwarded() || self.is_fit(cx) && first.is_none()) {
            let message = "this node does not own the key: the sender's layout is old";
            return Err(self.unfit(cx).unwrap_or_else(|| refused(Status::NotOwner, message)));
        }
        let is_embedded = request.options.embedded && from.is_none();
        let turns = match classified.intent {
            _ if !is_embedded => (0, cx.peers.next_turn()),
            Intent::Read => [self.turn_of_read(subject.hash); 2].into(),
            _ => {
                self.hot_keys.write(subject.hash);
                (0, 0)
            }
        };
        let Some(to) = first.or_else(|| choose(cx, &subject, turns, from)) else {
            let status = Status::Unavailable { need: subject.write, have: 0 };
            return Err(self.unfit(cx).unwrap_or_else(|| refused(status, "no owner of the key can be reached")));
        };
        subject.commits = subject.commits && knows_commit(cx, to);
        if subject.options.id.is_some() && !subject.commits {
            return Err(without_commit());
        }
        let writes = !matches!(classified.intent, Intent::Read);
        let limit = if writes { limits::WRITE_TIMEOUT } else { limits::READ_TIMEOUT };
        let (deadline, client_deadline) = (subject.limit.min(now + limit), request.options.deadline);
        let bytes = request.op.payload_bytes();
        // The owner may keep a value for as long as this node grants extensions.
        let is_extended = bytes >= limits::METERED_BYTES_MIN;
        let is_edit = classified.intent.is_edit();
        let owners_limit = if is_extended || is_edit { subject.limit } else { deadline };
        // The first extension may be held up as long as the value.
        let patience = match is_extended {
            true => cx.windows.silence_allowed(
                cx.view.members[usize::from(to)].node,
                WindowKind::forward(bytes),
                bytes as u64,
            ),
            false => Duration::ZERO,
        };
        let waits_until = subject.limit.min(now + patience);
        let retry = self.prepare_retry(cx, origin, &mut subject, request);
        cx.peers.on_ask(to, now);
        // A fenced node's time may be wrong.
        if classified.intent.writes() && cx.view.fence.is_none() {
            let of_client = cx.extensions.deadline_of(origin, client_deadline);
            subject.options.deadline = Some(retry::forwarded_deadline(cx.wall(), waits_until.since(now), of_client));
        }
        let reads_first = matches!(classified.intent, Intent::Replace(..) | Intent::Mutate { .. } | Intent::Query(_));
        subject.options.embedded = is_embedded && (reads_first || !writes);
        // Only the client's own node has a vote that is as fresh as the request.
        let takes_vote = matches!(classified.intent, Intent::Step(bytes, _) if step::takes_vote(bytes));
        let wants_vote = is_embedded && (reads_first || takes_vote) && request.vote.is_none() && !subject.commits;
        let own_vote = if wants_vote { self.vote_to_carry(cx, classified) } else { None };
        let vote = own_vote.as_ref().map(CarriedVote).or(request.vote);
        let (peer, options) = (cx.shard_of(to, subject.partition), subject.options);
        let may_abandon = is_embedded
            && match classified.intent {
                Intent::Step(_, Some(step)) => !matches!(step, Step::Apply { .. } | Step::Try(_)),
                intent => matches!(intent, Intent::Query(_)),
            };
        let task = Task { origin, subject, deadline };
        let forwarded =
            Forwarded { task, started: now, to, writes, is_edit, may_abandon, client_deadline, waits_until, retry };
        let (id, parked) = self.requests.park(cx, Operation::Forwarded(forwarded), None);
        meter(cx, (id, &parked.task().subject), to, WindowKind::forward, bytes);
        cx.stats.forwarded += 1;
        let (deadline_ms, sent) = (cx.millis_until(owners_limit), now.millis());
        let request = Request { deadline_ms, sent, vote, options, ..*request };
        out.send(peer, &PeerMessage::Forward { id: id.0, hash: classified.hash, hops: hops + 1, request });
        Ok(())
    }

    /// Another coordinator has answered a forwarded request, or the `Resolve` of a secondary part.
    pub(crate) fn on_forward_reply(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        reply: &Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if is_resolve_id(reply.id) {
            return self.on_resolved(cx, reply, out);
        }
        let id = OperationId(reply.id);
        match self.requests.get(id) {
            Some(Operation::Forwarded(Forwarded { task, started, to, retry, .. }))
                if cx.member_of(from) == Some(*to) =>
            {
                // The reply that follows an early one was held back, so it is no sample of the latency.
                if task.origin == Origin::Nobody && task.subject.options.embedded {
                    return self.requests.remove(cx, id);
                }
                match ends_flight(cx, id, &task.subject, *to) {
                    true => cx.peers.on_heard(*to, cx.now.mono),
                    false => cx.peers.on_answer(*to, *started, cx.now.mono),
                }
                if matches!(reply.status, Status::ClockSkew | Status::NotReady) {
                    cx.peers.on_refused(*to, cx.now.mono);
                }
                if retry.is_some() {
                    return self.on_retryable_reply(cx, id, reply, out);
                }
                deliver(task.origin, *reply, out);
                self.requests.remove(cx, id);
            }
            Some(Operation::DirectRead(_)) => {
                cx.member_of(from).into_iter().for_each(|member| self.on_direct_vote(cx, id, member, reply, out));
            }
            Some(_) => {}
            None => cx.stats.late_votes += 1,
        }
    }

    /// The owner of a forwarded request is silent or lost. The request goes on elsewhere, if that is safe.
    pub(super) fn leave_owner(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        match self.requests.get(id) {
            Some(Operation::Forwarded(it)) if it.may_abandon && self.has_other_owner(cx, it) => {
                let may_be_applied = it.is_edit;
                self.fail(cx, id, Status::NotOwner, Some("an owner of the key is silent: retry"), may_be_applied, out);
            }
            Some(Operation::Forwarded(it)) if it.retry.is_some() && self.has_other_owner(cx, it) => {
                self.retry_forwarded(cx, id, out);
            }
            _ => {}
        }
    }

    /// Whether another owner is live. Otherwise the asked one may still answer.
    fn has_other_owner(&self, cx: &Context, Forwarded { task, to, .. }: &Forwarded) -> bool {
        let owners = cx.view.owners(task.subject.partition, task.subject.copies).0;
        self.first_live(cx, owners, cx.routes.me(), self.is_fit(cx)).is_some_and(|first| first != *to)
    }

    pub(super) fn time_out_forwarded(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        if let Some(&Operation::Forwarded(Forwarded { ref task, started, to, writes, .. })) = self.requests.get(id)
            && task.deadline <= cx.now.mono
        {
            cx.peers.on_timeout(to, started, cx.now.mono);
            if self.retry_forwarded(cx, id, out) {
                return;
            }
            let status = if writes { Status::Unknown } else { Status::Unavailable { need: 1, have: 0 } };
            self.fail(cx, id, status, None, writes, out);
        }
    }
}
