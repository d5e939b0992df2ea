//! Direct reads for a client in this process (coordinator/README.md, "Reads"). With R = 2 they take one round trip,
//! where forwarding would take two.
//!
//! Two owners vote (`local::votes`). One sends the value, and the other its version. A get of a key that this node does
//! not own asks both. For a query that another owner would decide, the local copy has the result.
//!
//! With leased reads a get asks one owner, which probably holds a lease. It keeps the timers of a direct read, so that
//! a silent owner costs as little.
//!
//! Invariant: two votes count only if they agree (`wire::direct_vote`). Otherwise the request is forwarded.

use super::Coordinator;
use super::admission::{rules_of, validate};
use super::in_flight::Operation;
use super::leased::reads::{confirm, count_demand, may_use_lease};
use super::reply::deliver;
use super::request::{RequestKey, Task};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::context::peers::Slowness;
use crate::intent::{Classified, Intent};
use crate::limits;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::scratch::Scratch;
use crate::time::{Mono, Wall};
use crate::value::Version;
use crate::wire::client::{Consistency, Op, QuorumInfo, Reply, ReplyBody, Request, Status};
use crate::wire::direct_vote::{DirectVote, QUORUM};
use crate::wire::peer::PeerMessage;

/// A direct read that waits for its votes.
#[derive(Debug)]
pub(super) struct DirectRead {
    pub(super) task: Task,
    /// When it last asked a member.
    asked_at: Mono,
    /// The encoded query; `None` for a get.
    query: Option<Scratch>,
    /// The members that were asked first: the one for the value, and the one for the version. A query asks only the
    /// second.
    voters: [Option<u16>; 2],
    /// The members that have not voted yet: first the one for the value, then the one for the version.
    pending: [Option<u16>; 2],
    /// The vote that came first.
    first: Option<Vote>,
    /// It has asked another owner in place of a silent one.
    has_replaced: bool,
    /// It asks one owner for the result, and no votes.
    asks_holder: bool,
}

/// One owner's vote.
#[derive(Debug)]
pub(super) struct Vote {
    pub(super) state: DirectVote,
    pub(super) expires_at: Option<Wall>,
    pub(super) quorum_info: QuorumInfo,
    /// The value, or the result of the query; `None` if the vote has only a version.
    pub(super) value: Option<Scratch>,
}

impl Vote {
    /// The vote in a reply, without its value, and that value. `None`: the owner has refused.
    #[inline]
    fn of<'a>(reply: &Reply<'a>) -> Option<(Self, Option<&'a [u8]>)> {
        let (expires_at, value) = match reply.body {
            ReplyBody::Value { expires_at, value, .. } => (expires_at, Some(value)),
            ReplyBody::Written { .. } | ReplyBody::Empty | ReplyBody::Text(_) => (None, None),
        };
        Some((Self { state: DirectVote::of(reply).ok()?, expires_at, quorum_info: reply.worth, value: None }, value))
    }

    /// The reply of a read on which both votes agree.
    #[inline]
    pub(super) fn reply<'a>(&self, value: Option<&'a [u8]>) -> Reply<'a> {
        let Self { state, expires_at, quorum_info, .. } = *self;
        let (status, body) = match value {
            Some(value) => (Status::Ok, ReplyBody::Value { version: state.version(), expires_at, value }),
            None if state.version() == Version::ZERO => (Status::NotFound, ReplyBody::Empty),
            None => (Status::NotFound, ReplyBody::Written { version: state.version() }),
        };
        Reply { worth: quorum_info, body, ..Reply::status(0, status) }
    }
}

impl DirectRead {
    /// The heap bytes that it is charged for.
    #[inline]
    pub(super) fn heap_bytes(&self) -> u64 {
        let bytes = |buffer: Option<&Scratch>| buffer.map_or(0, |buffer| buffer.len() as u64);
        bytes(self.query.as_ref()) + bytes(self.first.as_ref().and_then(|first| first.value.as_ref()))
    }

    /// Whether it waits for `member`.
    pub(super) fn waits_for(&self, member: u16) -> bool {
        self.pending.contains(&Some(member))
    }

    /// The members that have not voted yet.
    pub(super) fn awaited(&self) -> impl Iterator<Item = u16> {
        self.pending.into_iter().flatten()
    }

    /// Asks the member in one place of `pending` for its vote.
    #[inline]
    fn ask(&self, cx: &mut Context, id: OperationId, place: usize, out: &mut dyn ShardOutbox) {
        let (Some(member), Some(ring)) = (self.pending[place], &cx.view.ring) else { return };
        let (subject, op) = (&self.task.subject, Op::Vote { layout: ring.name(), digest: place == 1 });
        let (deadline_ms, sent) = (cx.millis_until(self.task.deadline), cx.now.mono.millis());
        let mut request = Request { deadline_ms, sent, ..subject.request(op) };
        if self.asks_holder {
            (request.op, request.consistency) = (Op::Get, Consistency::default());
        }
        cx.peers.on_ask(member, cx.now.mono);
        let message = PeerMessage::Forward { id: id.0, hash: subject.hash, hops: 1, request };
        out.send(cx.shard_of(member, subject.partition), &message);
    }
}

/// The best owner to ask, except those in `taken`: a responsive one, then a near one, then the next from `turn` on.
#[inline]
fn voter(cx: &Context, subject: &RequestKey, turn: usize, taken: [Option<u16>; 2]) -> Option<u16> {
    let owners = cx.view.owners(subject.partition, subject.copies).0;
    let (before, after) = owners.split_at(turn % owners.len().max(1));
    let free = after.iter().chain(before).copied().filter(|it| !taken.contains(&Some(*it)) && cx.reachable(*it));
    free.min_by_key(|it| drawbacks(cx, *it))
}

/// The owner to ask for a leased read. Each node prefers the members that follow it in the ring's list. So a few links
/// carry most of its reads, in larger batches, and all members get the same load.
#[inline]
fn holder(cx: &Context, subject: &RequestKey) -> Option<u16> {
    let (owners, me) = (cx.view.owners(subject.partition, subject.copies).0, cx.routes.me().unwrap_or(0));
    owners.iter().copied().filter(|it| cx.reachable(*it)).min_by_key(|it| (drawbacks(cx, *it), it.wrapping_sub(me)))
}

/// The reasons against asking `member`, the strongest first.
#[inline]
fn drawbacks(cx: &Context, member: u16) -> (bool, Slowness, bool) {
    let is_far = !cx.view.members[usize::from(member)].near;
    (cx.peers.withholds_votes(member, cx.now.mono), cx.peers.slowness(member), is_far)
}

impl Coordinator {
    /// Starts a direct read. Returns `false`, without a reply, if the request must take the usual way.
    #[inline(always)] // Most requests leave it after one comparison.
    pub(super) fn start_direct_read(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Classified { request, hash, intent } = *classified;
        let is_among_first = |copies| {
            let place = cx.view.ring.as_ref().zip(cx.routes.me());
            place.is_some_and(|(ring, me)| ring.is_among_first(hash.partition(cx.config.partitions), copies, me))
        };
        let is_for_others = match intent {
            Intent::Read => !is_among_first(cx.replica.copies(request.namespace)),
            Intent::Query(_) => !is_among_first(1) && cx.passes_alone(classified) && cx.runs_without_load(classified),
            _ => false,
        };
        is_for_others && self.ask_voters(cx, origin, classified, out).is_some()
    }

    #[inline(never)]
    fn ask_voters(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<()> {
        let (request, now) = (classified.request, cx.now.mono);
        let rules = *rules_of(cx, request).ok()?;
        let (subject, read) = validate(cx, &rules, classified).ok()?;
        let asks_holder = matches!(classified.intent, Intent::Read) && may_use_lease(&rules, request.consistency);
        if read != QUORUM || !self.is_fit(cx) {
            return None;
        }
        let (voters, query, first, limit) = match classified.intent {
            Intent::Query(query) => {
                let other = voter(cx, &subject, 0, [None; 2])?;
                let own = self.vote_on_query(cx, classified, cx.view.ring.as_ref()?.name())?;
                count_demand(cx, &rules, classified);
                ([None, Some(other)], Some(query.into()), Some(own), limits::WRITE_TIMEOUT)
            }
            _ if asks_holder => ([Some(holder(cx, &subject)?), None], None, None, limits::READ_TIMEOUT),
            _ => {
                let turn = self.turn_of_read(subject.hash);
                let one = voter(cx, &subject, turn, [None; 2])?;
                ([Some(one), Some(voter(cx, &subject, turn, [Some(one), None])?)], None, None, limits::READ_TIMEOUT)
            }
        };
        let deadline = subject.limit.min(now + limit);
        let task = Task { origin, subject, deadline };
        let direct =
            DirectRead { task, asked_at: now, query, voters, pending: voters, first, has_replaced: false, asks_holder };
        self.admit(cx, request.key.len() as u64, direct.heap_bytes()).ok()?;
        let (id, Operation::DirectRead(direct)) = self.requests.park(cx, Operation::DirectRead(direct), None) else {
            unreachable!()
        };
        (0..2).for_each(|place| direct.ask(cx, id, place, out));
        Some(())
    }

    /// `member` has answered the direct read `id`.
    #[inline]
    pub(super) fn on_direct_vote(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        reply: &Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(Operation::DirectRead(direct)) = self.requests.get_mut(id) else { return };
        let Some(place) = direct.pending.iter().position(|it| *it == Some(member)) else { return };
        direct.pending[place] = None;
        cx.peers.on_answer(member, direct.asked_at, cx.now.mono);
        let Some((vote, value)) = Vote::of(reply).filter(|_| !direct.asks_holder) else {
            // An owner that is cut off from the others answers without their votes.
            let is_result =
                direct.asks_holder && matches!(reply.status, Status::Ok | Status::NotFound) && !reply.worth.sloppy;
            // `Overloaded`: the link is congested, and the client has links of its own.
            if is_result || matches!(reply.status, Status::Overloaded { .. }) {
                deliver(direct.task.origin, *reply, out);
                return self.requests.remove(cx, id);
            }
            cx.peers.on_vote_missing(member, cx.now.mono);
            return self.forward_direct_read(cx, id, out);
        };
        match &direct.first {
            Some(first) if first.state.agrees_with(vote.state) => {
                let reply = if place == 0 { vote.reply(value) } else { first.reply(first.value.as_deref()) };
                deliver(direct.task.origin, reply, out);
                if direct.query.is_some() && !direct.has_replaced && cx.leases.is_held(cx.now.mono) {
                    confirm(cx, &direct.task.subject, direct.asked_at, (vote.state.version(), QUORUM.into()));
                }
                self.requests.remove(cx, id);
            }
            None if value.is_none_or(|value| cx.may_buffer(value.len() as u64)) => {
                cx.ledger.add(Account::RequestHeap, value.map_or(0, <[u8]>::len) as u64);
                direct.first = Some(Vote { value: value.map(Scratch::from), ..vote });
            }
            // The voter with the older version may be cut off from the other owners, and would then answer alone.
            Some(first) if first.state.version() > vote.state.version() => {
                let newer = direct.voters[1 - place];
                self.forward_to_voter(cx, id, newer, out);
            }
            Some(_) | None => self.forward_to_voter(cx, id, Some(member), out),
        }
    }

    /// A voter is silent: asks another owner in its place, once. Otherwise the request is forwarded.
    pub(super) fn on_silent_voter(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(Operation::DirectRead(direct)) = self.requests.get_mut(id) else { return };
        for member in direct.awaited() {
            cx.peers.on_vote_missing(member, cx.now.mono);
        }
        let place = usize::from(direct.pending[0].is_none());
        let may_replace = direct.first.is_some() && !std::mem::replace(&mut direct.has_replaced, true);
        let Some(other) = voter(cx, &direct.task.subject, 0, direct.voters).filter(|_| may_replace) else {
            return self.forward_direct_read(cx, id, out);
        };
        (direct.pending[place], direct.asked_at) = (Some(other), cx.now.mono);
        direct.ask(cx, id, place, out);
    }

    /// Ends a direct read without a result, and forwards its request.
    pub(super) fn forward_direct_read(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        self.forward_to_voter(cx, id, None, out);
    }

    /// As `forward_direct_read`. A get goes to `chosen`, or else to the best voter. A query goes to the deciding owner.
    #[cold]
    fn forward_to_voter(&mut self, cx: &mut Context, id: OperationId, chosen: Option<u16>, out: &mut dyn ShardOutbox) {
        let Some(Operation::DirectRead(direct)) = self.requests.take(cx, id) else { return };
        let op = direct.query.as_deref().map_or(Op::Get, |query| Op::Query { query });
        let responsive =
            chosen.or_else(|| voter(cx, &direct.task.subject, 0, [None; 2])).filter(|_| direct.query.is_none());
        let to = responsive.map(|member| cx.view.members[usize::from(member)].node);
        self.restart(cx, &direct.task, op, to, out);
    }
}
