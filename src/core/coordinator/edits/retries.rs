//! Repeats a forwarded edit at another owner, if the first one is silent or lost (commit/README.md, "Retries").
//!
//! Only the node of the edit's client does that. It gives the edit an id, unless the client has. The voters keep the
//! reply under that id.
//!
//! Invariant: after a retry, no reply to an earlier attempt is passed on, and every error says that the edit may have
//! been applied.

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{on_begun, validate};
use crate::coordinator::forward::Forwarded;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::reply::deliver;
use crate::coordinator::request::{RequestKey, Task};
use crate::intent::Classified;
use crate::limits::BULK_BYTES_MIN;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::retry;
use crate::transaction::RETRY_WHEN_UNLOCKED;
use crate::wire::client::{Reply, Request, Status};
use crate::wire::commit::RequestId;
use crate::wire::frame::Decoder;
use crate::wire::request_options::RequestOptions;
use bytes::BytesMut;

/// The most retries of one edit. They have no backoff.
const RETRIES_MAX: u8 = 4;

impl Coordinator {
    /// Gives a request that this node forwards an id, if it may retry it. Returns the frame for the retry.
    ///
    /// A bulk value gets none, because this node would have to keep it.
    pub(in crate::coordinator) fn prepare_retry(
        &mut self,
        cx: &Context,
        origin: Origin,
        subject: &mut RequestKey,
        request: &Request<'_>,
    ) -> Option<Box<[u8]>> {
        if !subject.commits || !origin.is_local() || request.op.payload_bytes() >= BULK_BYTES_MIN {
            return None;
        }
        let id = *subject.options.id.get_or_insert_with(|| {
            self.edits.numbers.begin((cx.now.mono.millis(), cx.wall()), subject.limit.millis() + 1)
        });
        let (options, mut frame) = (
            RequestOptions { id: Some(id), ..request.options },
            BytesMut::with_capacity(128 + request.op.payload_bytes()),
        );
        Request { vote: None, options, ..*request }.encode(&mut frame);
        Some(Vec::from(frame).into())
    }

    /// Passes on the reply to a forwarded edit with an id, or starts the edit again.
    pub(in crate::coordinator) fn on_retryable_reply(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        reply: &Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if !self.is_retried_after(cx, id, reply, out)
            && let Some(forwarded) = self.requests.take(cx, id)
        {
            deliver(forwarded.task().origin, *reply, out);
        }
    }

    fn is_retried_after(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        reply: &Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(Operation::Forwarded(Forwarded { task, to, retry: Some(_), .. })) = self.requests.get(id) else {
            return false;
        };
        let (to, may_have_run) = (*to, reply.maybe_applied || matches!(task.origin, Origin::Retry { .. }));
        if may_have_run && reply.status == (Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED }) {
            // The owner has waited at a lock, which is a backoff. Only the deadline limits these retries.
            let origin = Some(task.origin).filter(|origin| matches!(origin, Origin::Retry { .. }));
            return origin.is_some()
                && self.start_again(cx, id, origin, |this, cx, origin, it| this.start(cx, origin, it, out));
        }
        if may_have_run {
            return retry::is_transient(reply.status) && self.retry_forwarded(cx, id, out);
        }
        // A client relies on the record of its own id.
        let Some(own) = task.subject.options.id.filter(|id| self.edits.numbers.has_given(*id)) else { return false };
        self.edits.numbers.end(own);
        // Without its id, the owner may decide the edit without a quorum.
        matches!(reply.status, Status::Unavailable { need: 0, .. })
            && self.start_again(cx, id, None, |this, cx, origin, classified| {
                let rules = *cx.replica.rules(classified.request.namespace).expect("a request has a known namespace");
                let begun = validate(cx, &rules, classified).and_then(|(subject, _)| {
                    this.admit(cx, subject.key.len() as u64, 0)?;
                    this.forward(cx, origin, subject, classified, Some(to), out)
                });
                on_begun(cx, origin, begun, out);
            })
    }

    /// Starts a forwarded edit again, at the best owner. Returns `false` if that is not possible.
    pub(in crate::coordinator) fn retry_forwarded(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let retry = match self.requests.get(id).map(|it| it.task().origin) {
            Some(Origin::Caller(caller)) => Origin::Retry { caller, count: 1 },
            Some(Origin::Retry { caller, count }) if count < RETRIES_MAX => Origin::Retry { caller, count: count + 1 },
            _ => return false,
        };
        self.start_again(cx, id, Some(retry), |this, cx, origin, classified| this.start(cx, origin, classified, out))
    }

    /// Ends a forwarded edit, and calls `start` with its request: as the `retry`, or without its id.
    fn start_again(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        retry: Option<Origin>,
        start: impl FnOnce(&mut Self, &mut Context, Origin, &Classified<'_>),
    ) -> bool {
        let has_time = |task: &Task| cx.millis_until(task.subject.limit) > 0;
        if !matches!(self.requests.get(id), Some(Operation::Forwarded(Forwarded { task, retry: Some(_), .. })) if has_time(task))
        {
            return false;
        }
        let Some(Operation::Forwarded(Forwarded { task, retry: Some(frame), .. })) = self.requests.take(cx, id) else {
            unreachable!("it was just found")
        };
        let request = Decoder::start(&frame).and_then(|(_, id, mut decoder)| Request::decode(id, &mut decoder));
        let mut request =
            Request { deadline_ms: cx.millis_until(task.subject.limit), ..request.expect("this shard has encoded it") };
        request.options.id =
            request.options.id.filter(|_| retry.is_some()).map(|id| RequestId { is_retry: true, ..id });
        // The client waits until its limit, and the id keeps an earlier attempt from running too.
        if retry.is_some() && request.options.deadline.is_some() {
            request.options.deadline = Some(retry::deadline(cx.wall(), task.subject.limit.since(cx.now.mono)));
        }
        start(self, cx, retry.unwrap_or(task.origin), &Classified::new(&request, task.subject.hash));
        true
    }
}
