//! OpenTelemetry spans of traced requests: one at the coordinator, and one at each replica.
//!
//! A traced frame carries its context in a trailing field (`meshwork_transport::TraceContext`). The core knows nothing
//! of traces. Instead, the messages that it sends while it handles a traced frame, or a reply to one, inherit the
//! context. Retries after a timeout have no context. Spans go to the global `opentelemetry` provider, and never contain
//! keys.
//!
//! Without the feature `otlp`, `traces_noop.rs` replaces this file.

use meshwork_core::{
    input::{Caller, PeerShard},
    time::Mono,
    wire::{
        client::{Op, Request, Status},
        frame::Decoder,
        peer::{Found, PeerMessage, Replicated},
    },
};
use meshwork_transport::TraceContext;
use opentelemetry::{
    Context, KeyValue,
    global::{self, BoxedSpan},
    trace::{
        Span, SpanContext, SpanId, SpanKind, Status as Outcome, TraceContextExt, TraceFlags, TraceId, TraceState,
        Tracer,
    },
};
use std::time::Duration;

/// Most open spans per thread. Further requests get no span.
const OPEN_MAX: usize = 256;
/// A span without a reply ends after this long, because its caller has disconnected.
const OPEN_FOR: Duration = Duration::from_secs(60);

/// The sender of a traced request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asker {
    Client(Caller),
    Peer(PeerShard, u64),
}

struct Open {
    asker: Asker,
    span: BoxedSpan,
    context: TraceContext,
    since: Mono,
    /// The id under which this node sends the request to its peers.
    asks: Option<u64>,
}

/// The traced requests of one thread.
pub(crate) struct Traces {
    node: String,
    /// The trace context of the current frame.
    parent: Option<TraceContext>,
    /// The request that the core is handling.
    current: Option<Asker>,
    open: Vec<Open>,
}

impl Traces {
    pub(crate) fn new(node: &str) -> Self {
        Self { node: node.to_owned(), parent: None, current: None, open: Vec::new() }
    }

    /// Reads the trace context of the frame that was just decoded, if it has one.
    #[inline]
    pub(crate) fn arrived(&mut self, decoder: &mut Decoder<'_>) {
        self.parent = TraceContext::read(decoder);
    }

    /// The core begins to handle a client's request.
    #[inline]
    pub(crate) fn coordinates(&mut self, now: Mono, caller: Caller, request: &Request<'_>) {
        if let Some(parent) = self.parent.take() {
            self.begin(now, Asker::Client(caller), parent, name_of(request));
        }
    }

    /// The core begins to handle a peer's message.
    #[inline]
    pub(crate) fn hears(&mut self, now: Mono, from: PeerShard, message: &PeerMessage<'_>) {
        if let Some(parent) = self.parent.take() {
            match message {
                PeerMessage::Replicate { id, .. } => self.begin(now, Asker::Peer(from, *id), parent, "replicate"),
                PeerMessage::Read { id, .. } => self.begin(now, Asker::Peer(from, *id), parent, "read replica"),
                PeerMessage::Forward { id, request, .. } => {
                    self.begin(now, Asker::Peer(from, *id), parent, name_of(request));
                }
                _ => {}
            }
        } else if !self.open.is_empty()
            && let Some(id) = answered(message)
        {
            self.current = self.open.iter().find(|open| open.asks == Some(id)).map(|open| open.asker);
        }
    }

    fn begin(&mut self, now: Mono, asker: Asker, parent: TraceContext, name: &'static str) {
        if self.open.len() >= OPEN_MAX {
            return;
        }
        let (trace, span) = (TraceId::from_bytes(parent.trace), SpanId::from_bytes(parent.span));
        let parent = SpanContext::new(trace, span, TraceFlags::SAMPLED, true, TraceState::NONE);
        let tracer = global::tracer("meshwork");
        let builder = tracer.span_builder(name).with_kind(SpanKind::Server);
        let builder = builder.with_attributes([KeyValue::new("meshwork.node", self.node.clone())]);
        let span = builder.start_with_context(&tracer, &Context::new().with_remote_span_context(parent));
        let own = span.span_context();
        let context = TraceContext { trace: own.trace_id().to_bytes(), span: own.span_id().to_bytes() };
        self.open.push(Open { asker, span, context, since: now, asks: None });
        self.current = Some(asker);
    }

    /// The core has finished with the current frame.
    #[inline]
    pub(crate) fn pauses(&mut self) {
        (self.current, self.parent) = (None, None);
    }

    /// Returns the trace context for an outgoing peer message. A reply ends its span.
    #[inline]
    pub(crate) fn sends(&mut self, to: PeerShard, message: &PeerMessage<'_>) -> Option<TraceContext> {
        if self.open.is_empty() {
            return None;
        }
        match message {
            PeerMessage::Replicate { id, .. } | PeerMessage::Read { id, .. } | PeerMessage::Forward { id, .. } => {
                let current = self.current?;
                let open = self.open.iter_mut().find(|open| open.asker == current)?;
                open.asks = Some(*id);
                return Some(open.context);
            }
            PeerMessage::Replicated { id, outcome, .. } => {
                let error = match outcome {
                    Replicated::Refused(refusal) => Some(format!("{refusal:?}")),
                    Replicated::Applied | Replicated::Superseded { .. } => None,
                };
                self.end(Asker::Peer(to, *id), error);
            }
            PeerMessage::ReadReply { id, found, .. } => {
                let error = match found {
                    Found::Refused(refusal) => Some(format!("{refusal:?}")),
                    Found::Entry(_) | Found::Digest { .. } | Found::Cold { .. } | Found::Absent { .. } => None,
                };
                self.end(Asker::Peer(to, *id), error);
            }
            PeerMessage::ForwardReply(reply) => self.end(Asker::Peer(to, reply.id), error_of(reply.status)),
            _ => {}
        }
        None
    }

    /// Ends the span of a client's request.
    #[inline]
    pub(crate) fn replies(&mut self, caller: Caller, status: Status) {
        if !self.open.is_empty() {
            self.end(Asker::Client(caller), error_of(status));
        }
    }

    fn end(&mut self, asker: Asker, error: Option<String>) {
        let Some(at) = self.open.iter().position(|open| open.asker == asker) else { return };
        let mut open = self.open.swap_remove(at);
        if let Some(error) = error {
            open.span.set_status(Outcome::error(error));
        }
        open.span.end();
    }

    /// Ends the spans that are older than `OPEN_FOR`.
    pub(crate) fn sweep(&mut self, now: Mono) {
        self.open.retain_mut(|open| {
            let waits = now.since(open.since) < OPEN_FOR;
            if !waits {
                open.span.set_status(Outcome::error("it was not answered"));
            }
            waits
        });
    }
}

/// The id of the request that a message answers.
fn answered(message: &PeerMessage<'_>) -> Option<u64> {
    match message {
        PeerMessage::Replicated { id, .. } | PeerMessage::ReadReply { id, .. } => Some(*id),
        PeerMessage::ForwardReply(reply) => Some(reply.id),
        _ => None,
    }
}

fn name_of(request: &Request<'_>) -> &'static str {
    match request.op {
        Op::Get => "coordinate get",
        Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } => "coordinate put",
        Op::Delete { .. } => "coordinate delete",
        Op::Touch { .. } => "coordinate touch",
        Op::Transact { .. } => "coordinate transaction",
        Op::Inspect => "inspect",
        Op::List { .. } => "list",
        Op::Vote { .. } => "vote",
    }
}

fn error_of(status: Status) -> Option<String> {
    match status {
        Status::Ok | Status::NotFound | Status::Conflict => None,
        other => Some(format!("{other:?}")),
    }
}
