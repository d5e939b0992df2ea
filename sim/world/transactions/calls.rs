//! Sends the calls of programs as the client crate does: routing, deadlines in mesh time, timeouts and retries.
//!
//! A sender lives in the process of a node, like the Redis gateway. Its events wait while that process is paused, and
//! end with it. A cut between two machines also drops its requests.

use super::host::{Call, CallResult, Payload};
use super::{FIRST, Input};
use crate::rng::{Purpose, Stream, below, draw};
use crate::time::{MS, Time};
use crate::world::Cluster;
use crate::world::clients::link_of;
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    id::NodeId,
    retry,
    transaction::{CallError, RETRY_WHEN_UNLOCKED, Response, step},
    value::{Mutation, MutationOp, MutationResult, Version},
    wire::{
        Condition, Consistency, Op, Quorum, Reply, ReplyBody, Request, RequestOptions, Status, frame::Decoder, port,
    },
};
use std::time::Duration;

/// The client of all senders.
const CLIENT: u16 = u16::MAX - 2;
/// The timeout of an attempt, the retries of a call and their backoff, as in the client's default profile.
const TIMEOUT_MS: u64 = 550;
pub(super) const RETRIES: u32 = 2;
const BACKOFF_MIN: Time = 5 * MS;
const BACKOFF_MAX: Time = 200 * MS;
/// The longest time that a call waits in its sender.
const DELAY_MAX: Time = 12 * MS;

/// A call that has no result yet.
#[derive(Debug)]
pub(super) struct OpenCall {
    call: Call,
    pub(super) sender: u32,
    /// The task that made the call, and the number of its result there.
    origin: (u64, u64),
    attempts: u32,
    /// Failed attempts, without those that met a lock.
    retries: u32,
    maybe_applied: bool,
}

impl OpenCall {
    /// Describes an event of the call for the log.
    pub(super) fn describe(&self, input: &Input) -> String {
        let what = match (input, &self.call.payload) {
            (Input::Reply(_, frame), _) => format!("got {:?}", decode_reply(frame)),
            (Input::Timeout(_), _) => "timed out".to_owned(),
            (_, Payload::Step(bytes)) => format!("sends {:?}", step::Step::decode(bytes)),
            (_, payload) => format!("sends {payload:?}"),
        };
        format!("task {} in p{} on {:?} {what}", self.origin.0, self.sender, self.call.key.1)
    }
}

fn decode_reply(frame: &[u8]) -> Reply<'_> {
    let (_, id, mut decoder) = Decoder::start(frame).expect("nodes send whole replies");
    Reply::decode(id, &mut decoder).expect("nodes send whole replies")
}

/// Whether a removal has removed fewer members than it names. The client crate then distrusts the count of a retry.
fn counts_fewer(payload: &Payload, result: &[u8]) -> bool {
    let Payload::Mutation(mutation) = payload else { return false };
    matches!(
        (Mutation::decode(mutation).map(|it| it.change), MutationResult::decode(result)),
        (Some(MutationOp::Remove(names)), Some(MutationResult::Names { changed, .. })) if changed < names.len() as u64
    )
}

/// How an attempt failed.
enum Failure {
    /// The node has no process, or the deadline has passed.
    Unsent,
    Timeout,
    Status(Status, bool),
}

impl Cluster<'_> {
    /// Queues the first attempt of a call. Some calls leave late, so that other requests meet half-written
    /// transactions.
    pub(super) fn open_call(&mut self, sender: u32, origin: (u64, u64), call: Call) {
        let stream = &mut Stream::new(self.plan.seed, Purpose::Transactions, FIRST + self.transactions.requests);
        let pause = if stream.chance(150) { stream.below(DELAY_MAX) } else { 0 };
        if matches!(&call.payload, Payload::Step(bytes) if step::writes(bytes)) {
            self.on_effect(&call.key, stream.bits());
        }
        self.queue_attempt(OpenCall { call, sender, origin, attempts: 0, retries: 0, maybe_applied: false }, pause);
    }

    /// Each attempt has its own request id, so a late reply finds no call.
    fn queue_attempt(&mut self, open: OpenCall, pause: Time) {
        let (id, sender) = (FIRST + self.transactions.requests, open.sender);
        self.transactions.requests += 1;
        if open.call.takes_port && open.attempts == 0 {
            return self.submit_to_port(id, open);
        }
        self.transactions.calls.insert(id, open);
        self.push_input(self.at + pause, Some(sender), Input::Send(id));
    }

    /// Hands an attempt to the sender's node as the Redis port does: without a delay, and without a timeout.
    fn submit_to_port(&mut self, id: u64, open: OpenCall) {
        let (sender, op, mut frame) = (open.sender, open.call.payload.op(), BytesMut::new());
        let deadline = retry::deadline(self.mesh_time(sender), Duration::from_millis(port::WRITE_MS.into()));
        let options =
            RequestOptions { deadline: op.writes().then_some(deadline), embedded: true, ..Default::default() };
        let deadline_ms = if op.writes() { port::WRITE_REPLY_MS } else { port::READ_MS };
        let (consistency, (namespace, key)) = (Consistency::default(), &open.call.key);
        Request { id, deadline_ms, sent: 0, consistency, namespace: *namespace, key, op, vote: None, options }
            .encode(&mut frame);
        self.transactions.calls.insert(id, open);
        self.on_request(sender, link_of(CLIENT, 0, sender), &frame);
    }

    /// Whether the next attempt goes to the port of the sender's own node, as a gateway's first attempt does.
    fn takes_port(&self, open: &OpenCall) -> bool {
        let is_step = matches!(open.call.payload, Payload::Step(_));
        self.plan.config.has_tiny_transactions && is_step && open.attempts == 0
    }

    /// The node for the next attempt: the first live owner for an edit, or else the nearest one. A retry takes the
    /// next.
    fn route(&self, id: u64, open @ OpenCall { call, sender, retries, .. }: &OpenCall) -> Option<NodeId> {
        let view = &self.processes[*sender as usize].view;
        let (partition, copies) = (
            self.hasher.hash(call.key.0, &call.key.1).partition(self.plan.config.partitions),
            view.namespaces.get(call.key.0).map_or(1, |namespace| namespace.n),
        );
        let owners = view.owners(partition, copies).0.iter().map(|owner| &view.members[usize::from(*owner)]);
        let live: Vec<NodeId> = owners.filter(|owner| owner.up || owner.node == view.me).map(|it| it.node).collect();
        let is_decided = match &call.payload {
            Payload::Step(bytes) => step::is_decided(bytes),
            Payload::Write { condition, .. } | Payload::PutOnce(_, condition) => *condition != Condition::Always,
            payload => matches!(payload, Payload::Mutation(_) | Payload::Touch(_)),
        };
        let nearest = || live.iter().position(|owner| *owner == view.me).unwrap_or((id - FIRST) as usize);
        let first = if is_decided { 0 } else { nearest() };
        self.takes_port(open)
            .then_some(view.me)
            .or(live.get((first + *retries as usize) % live.len().max(1)).copied())
            .or(Some(view.me))
    }

    pub(super) fn send_attempt(&mut self, id: u64) {
        let Some(open) = self.transactions.calls.get(&id) else { return };
        if open.call.is_relayed {
            let open = self.transactions.calls.remove(&id).expect("it was just found");
            return self.submit_to_port(id, open);
        }
        let (sender, call, node, embedded) =
            (open.sender, open.call.clone(), self.route(id, open), self.takes_port(open));
        let timeout_ms = call.deadline.saturating_sub(self.now_of(sender).mono.millis()).min(TIMEOUT_MS);
        let receiver = self.live().into_iter().find(|process| Some(self.processes[*process as usize].node_id) == node);
        let Some(receiver) = receiver.filter(|_| timeout_ms > 0) else {
            return self.on_failure(id, &Failure::Unsent);
        };
        let [from, to] = [sender, receiver].map(|process| self.processes[process as usize].machine);
        if matches!(&call.payload, Payload::Step(step) if self.aim(step, from, to)) {
            return self.push_input(self.at, Some(sender), Input::Send(id));
        }
        let op = call.payload.op();
        let deadline = retry::deadline(self.mesh_time(sender), Duration::from_millis(timeout_ms));
        let read = if matches!(call.payload, Payload::Get { from_all: true }) { Quorum::All } else { Quorum::Default };
        let request = Request {
            id,
            deadline_ms: timeout_ms as u32,
            sent: 0,
            consistency: Consistency { read, ..Consistency::default() },
            namespace: call.key.0,
            key: &call.key.1,
            op,
            vote: None,
            options: RequestOptions {
                deadline: (op != Op::Get).then_some(deadline),
                derived: matches!(op, Op::Put { condition: Condition::IfVersion(_), .. })
                    && !matches!(call.payload, Payload::PutOnce(..)),
                embedded,
                ..RequestOptions::default()
            },
        };
        if !self.network.is_blocked(from, to) && !self.network.is_blocked(to, from) {
            self.send_request(CLIENT, receiver, &request);
        }
        self.push_input(self.at + timeout_ms * MS, Some(sender), Input::Timeout(id));
    }

    /// Delivers a reply to the sender of a transaction. That process may be paused or dead.
    pub(crate) fn on_transaction_reply(&mut self, id: u64, frame: Vec<u8>) {
        if let Some(open) = self.transactions.calls.get(&id) {
            self.push_input(self.at, Some(open.sender), Input::Reply(id, frame));
        }
    }

    pub(super) fn on_attempt_reply(&mut self, id: u64, frame: &[u8]) {
        let reply = decode_reply(frame);
        if !matches!(reply.status, Status::Ok | Status::NotFound | Status::Conflict) {
            return self.on_failure(id, &Failure::Status(reply.status, reply.maybe_applied));
        }
        if reply.worth.sloppy && self.transactions.calls.get(&id).is_some_and(|open| open.call.needs_quorum) {
            return self.on_failure(id, &Failure::Status(Status::Unavailable { need: 0, have: 0 }, false));
        }
        let (version, body) = match reply.body {
            ReplyBody::Value { version, value, .. } => (version, Bytes::copy_from_slice(value)),
            ReplyBody::Written { version } => (version, Bytes::new()),
            ReplyBody::Empty | ReplyBody::Text(_) => (Version::ZERO, Bytes::new()),
        };
        let Some(open) = self.transactions.calls.remove(&id) else { return };
        if open.maybe_applied && counts_fewer(&open.call.payload, &body) {
            let error = "an earlier attempt may have removed the members".to_owned();
            return self.end_call(&open, Err(CallError { error, maybe_applied: true }));
        }
        // A write that finds no value has not met its condition.
        let is_write = matches!(open.call.payload, Payload::Write { .. } | Payload::PutOnce(..) | Payload::Touch(_));
        let is_conflict = reply.status == Status::Conflict || is_write && reply.status == Status::NotFound;
        let response = Response { is_conflict, body, acks: reply.worth.acks };
        if reply.worth.sloppy && reply.worth.acks - reply.worth.fallbacks <= 1 {
            self.on_lone_answer(&open.call.key);
        }
        if response.is_conflict {
            self.observer.probe("a transaction met a conflict");
        }
        self.end_call(&open, Ok((response, version)));
    }

    pub(super) fn on_attempt_timeout(&mut self, id: u64) {
        self.on_failure(id, &Failure::Timeout);
    }

    /// Retries a failed attempt, or ends its call.
    fn on_failure(&mut self, id: u64, failure: &Failure) {
        let Some(mut open) = self.transactions.calls.remove(&id) else { return };
        let op = open.call.payload.op();
        let (status, maybe_applied) = match *failure {
            Failure::Unsent => (Status::Unavailable { need: 1, have: 0 }, false),
            Failure::Timeout => (Status::Timeout, true),
            Failure::Status(status, maybe_applied) => (status, maybe_applied || status == Status::Unknown),
        };
        let is_locked = status == Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED } && !maybe_applied;
        let is_spent = maybe_applied && matches!(open.call.payload, Payload::PutOnce(..));
        let may_retry =
            is_locked || open.retries < RETRIES && retry::may_retry(&op, status, maybe_applied) && !is_spent;
        let longest = (BACKOFF_MIN << if is_locked { open.attempts } else { open.retries }.min(6)).min(BACKOFF_MAX);
        let pause = below(draw(self.plan.seed, Purpose::Transactions, &[id]), longest);
        open.maybe_applied |= maybe_applied && op != Op::Get;
        if is_locked {
            self.observer.probe("an edit waited for a lock in vain");
        }
        if may_retry && self.now_of(open.sender).mono.millis() + pause / MS < open.call.deadline {
            (open.attempts, open.retries) = (open.attempts + 1, open.retries + u32::from(!is_locked));
            return self.queue_attempt(open, pause);
        }
        let error = format!("{status:?}");
        self.end_call(&open, Err(CallError { error, maybe_applied: open.maybe_applied }));
    }

    fn end_call(&mut self, open: &OpenCall, result: CallResult) {
        let (task, number) = open.origin;
        if let (Some(finishing), Ok((response, _))) = (&open.call.finishing, &result) {
            finishing.on_reply(response);
        }
        if let Some(waiting) = self.transactions.tasks.get(&task) {
            waiting.host.0.borrow_mut().results.insert(number, result);
            self.poll_task(task);
        }
    }
}
