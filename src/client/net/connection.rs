//! One link to one shard of a node: its pending requests, its phase and its health.
//!
//! Callers on any thread submit under one short lock. The request is encoded straight into the link's batch, and the
//! first one after a flush wakes the link's task. So all requests of one runtime turn leave in one frame.
//!
//! Invariants:
//! - A frame is encoded only while the link is up, so a request that timed out before that was never sent.
//! - Every pending request ends: by its response, by its timeout, or by the loss of the link.
//!
//! `dialer` connects the link, and `engine::router` chooses among links.

use crate::clock::millis;
use crate::mesh_clock::MeshClock;
use crate::net::pending::{Body, Failure, Outcome, PendingRequests, RequestId, Response};
use crate::{Error, ErrorKind};
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    id::{KeyHash, NamespaceId, NodeId},
    limits::{BULK_SILENCE_MAX, WRITE_TIMEOUT},
    retry,
    wire::{
        Consistency, DecodeError, FrameType, Op, Reply, ReplyBody, Request,
        batch::{BatchReader, BatchWriter},
        control::{self, ControlReply},
        frame::Decoder,
        local::{self, LocalSender},
        stop::StopNotice,
        watch::NUDGE,
    },
};
use meshwork_transport::{Frames, Link};
use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};

/// An embedded node gets requests in batches of about this size, so that its thread and the caller's work in parallel.
const LOCAL_BATCH_BYTES: usize = 2 << 10;
/// A link with pending requests is avoided after this many milliseconds without a frame.
const SILENCE_MS: u64 = 100;
/// Milliseconds between probes of a silent link.
const PROBE_MS: u64 = 200;
/// Bytes in a link's send buffer above which large values are refused.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Frames below this are not counted against `QUEUED_BYTES_MAX`: the calls in flight bound them.
const COUNTED_BYTES_MIN: usize = 16 << 10;
/// How long a link is avoided after its node rejected a request because of the node's own state.
const REFUSAL_MS: u64 = 1_000;
/// The request id of probes. It cannot collide, because no slab has 2^32 slots.
const PROBE_ID: u64 = u64::MAX;

/// Frames that arrived together. Each is borrowed until the next is read.
pub(crate) trait Batch {
    fn next_frame(&mut self) -> Option<&[u8]>;
}

impl Batch for Frames<'_> {
    fn next_frame(&mut self) -> Option<&[u8]> {
        self.next()
    }
}

/// Length-prefixed frames from the embedded node.
pub(crate) struct LocalBatch {
    pub(crate) bytes: Bytes,
    pub(crate) at: usize,
}

impl Batch for LocalBatch {
    fn next_frame(&mut self) -> Option<&[u8]> {
        let mut rest = &self.bytes[self.at..];
        let frame = local::next(&mut rest)?;
        self.at = self.bytes.len() - rest.len();
        Some(frame)
    }
}

/// The sending side of a link.
pub(crate) enum Wire {
    /// The batch has the requests that are not in the link's queue yet.
    Quic(Link, BatchWriter),
    Local {
        sender: Box<dyn LocalSender>,
        buffer: BytesMut,
    },
}

/// Moves the open batch into the link's queue. The link's task notices if the link has ended.
#[inline]
fn finish_batch(link: &Link, batch: &mut BatchWriter) {
    if !batch.is_empty() && link.frame(|out| batch.finish(out)).is_err() {
        batch.clear();
    }
}

/// A message for a node.
pub(crate) struct Outgoing<'a, F> {
    /// The bytes of its key and value.
    pub(crate) bytes: usize,
    /// The deadline of its call. The attempt may last until then while a bulk value arrives.
    pub(crate) deadline: u64,
    /// The attempt may last until then while its node is not silent.
    pub(crate) reply_by: u64,
    /// Whether it is a request with `RequestOptions::id`.
    pub(crate) has_id: bool,
    /// The request, unless it needs a frame of its own. Its id is ignored.
    pub(crate) request: Option<&'a Request<'a>>,
    /// Appends its frame, given its id.
    pub(crate) encode: F,
}

impl Wire {
    /// Queues an `Inspect` of an arbitrary key: the cheapest request that a node answers.
    fn probe(&mut self) {
        let (namespace, consistency) = (NamespaceId::of("default"), Consistency::default());
        let request = Request {
            id: PROBE_ID,
            deadline_ms: 1000,
            sent: 0,
            consistency,
            namespace,
            key: b"?",
            op: Op::Inspect,
            vote: None,
            options: Default::default(),
        };
        match self {
            // The link's task notices if the link has ended.
            Self::Quic(link, _) => drop(link.frame(|out| request.encode(out))),
            Self::Local { buffer, .. } => local::append_request(buffer, None, |out| request.encode(out)),
        }
    }
}

#[derive(Default)]
enum Phase {
    /// No request has needed the link yet.
    #[default]
    Idle,
    /// The link is in a handshake, or in the backoff before one.
    Dialing,
    Up(Wire),
    Closed,
}

impl Phase {
    /// The time without a frame after which an edit waits no longer. A live node answers probes in between.
    fn silence_allowed(&self) -> Duration {
        match self {
            Self::Up(Wire::Quic(link, _)) => WRITE_TIMEOUT + retry::reply_grace(link.rtt()),
            Self::Up(Wire::Local { .. }) | Self::Idle | Self::Dialing | Self::Closed => WRITE_TIMEOUT,
        }
    }
}

#[derive(Default)]
struct State {
    phase: Phase,
    pending: PendingRequests,
    /// Requests that were encoded into the buffer of a QUIC link since the last flush.
    unsent: usize,
    /// The flush task was woken.
    dirty: bool,
    /// When the last frame arrived, or when the link stopped being idle.
    heard: u64,
    probed: u64,
    last_error: Option<Arc<Error>>,
    node: Option<NodeId>,
    /// The node knows the commit. An older one would misread a request with an id.
    takes_ids: bool,
    /// The node has signaled changes for a subscription.
    nudged: bool,
    /// Answers that came with the last batch.
    answers: u64,
    /// The last notice on this link, if its node is stopping.
    stop_notice: Option<StopNotice>,
    /// The node's last reply was read: it had drained, and both streams have ended.
    all_answered: bool,
}

/// A link to one shard, which survives reconnects.
pub(crate) struct Connection {
    pub(crate) address: SocketAddr,
    /// The mesh's clock, which all connections share.
    pub(crate) time: Arc<MeshClock>,
    state: Mutex<State>,
    pub(crate) flush: Notify,
    pub(crate) wanted: Notify,
    /// Notified when a call may need the link later.
    pub(crate) expected: Notify,
    /// This address is a seed. Messages that any node can answer go here first.
    pub(crate) is_seed: AtomicBool,
    /// Routing avoids the link, because it is down or silent.
    avoided: AtomicBool,
    /// Routing also avoids the link until this time, because the node rejected a request for its own state. Zero if it
    /// did not.
    refuses_until: AtomicU64,
    pub(crate) links_made: AtomicU64,
    pub(crate) batches: AtomicU64,
    /// When the last frame arrived, or zero if none has.
    heard: AtomicU64,
    /// Unanswered requests to the embedded node, including abandoned ones. It is 1 while the link is down, because
    /// writes may be waiting for it.
    unanswered: AtomicU64,
    task: OnceLock<AbortHandle>,
    /// Counts the node's nudges.
    nudges: watch::Sender<u64>,
}

/// Why a request was not accepted.
pub(crate) enum SubmitError {
    /// The mesh was closed.
    Closed,
    /// The send buffer is full.
    Full,
    /// The node cannot read the id of the request.
    TakesNoId,
    /// The frame is longer than frames may be.
    TooLarge(String),
}

impl Connection {
    pub(crate) fn new(address: SocketAddr, time: Arc<MeshClock>) -> Self {
        let state = State::default();
        Self {
            address,
            time,
            state: Mutex::new(state),
            flush: Notify::new(),
            wanted: Notify::new(),
            expected: Notify::new(),
            is_seed: AtomicBool::new(false),
            avoided: AtomicBool::new(false),
            refuses_until: AtomicU64::new(0),
            links_made: AtomicU64::new(0),
            batches: AtomicU64::new(0),
            heard: AtomicU64::new(0),
            unanswered: AtomicU64::new(1),
            task: OnceLock::new(),
            nudges: watch::Sender::new(0),
        }
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the task that keeps this link.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        // Set once, right after creation.
        let _ = self.task.set(task);
    }

    /// Submits a request. `hash` is the key's hash, if the caller has computed it.
    /// While the link is down the request is parked, and ends with `LinkUp` after the link connects.
    pub(crate) fn submit(
        &self,
        now: u64,
        due: u64,
        hash: Option<KeyHash>,
        waker: &Waker,
        Outgoing { bytes, deadline, reply_by, has_id, request, encode }: Outgoing<'_, impl FnOnce(&mut BytesMut, u64)>,
    ) -> Result<RequestId, SubmitError> {
        let mut guard = self.lock();
        let state = &mut *guard;
        if state.pending.occupied() == 0 {
            state.heard = now;
        }
        let request_id = match &mut state.phase {
            Phase::Up(_) if has_id && !state.takes_ids => return Err(SubmitError::TakesNoId),
            Phase::Up(Wire::Quic(link, batch)) => {
                if bytes > COUNTED_BYTES_MIN && link.queued_bytes() > QUEUED_BYTES_MAX {
                    return Err(SubmitError::Full);
                }
                let request_id = state.pending.wait(waker.clone(), due);
                let is_batched = request.is_some_and(|it| batch.push_request(request_id.0, it));
                if !is_batched || batch.is_full() {
                    finish_batch(link, batch);
                }
                if !is_batched && let Err(error) = link.frame(|out| encode(out, request_id.0)) {
                    state.pending.abandon(request_id);
                    if let meshwork_transport::FrameError::TooLarge { .. } = error {
                        return Err(SubmitError::TooLarge(error.to_string()));
                    }
                    // The link has ended, and its task is about to notice. The request waits for the next link.
                    return Ok(state.pending.park(waker.clone(), due));
                }
                state.pending.set_deadline(request_id, deadline);
                state.pending.set_reply_by(request_id, reply_by);
                state.unsent += 1;
                request_id
            }
            Phase::Up(Wire::Local { sender, buffer }) => {
                if bytes > COUNTED_BYTES_MIN && buffer.len() > QUEUED_BYTES_MAX {
                    return Err(SubmitError::Full);
                }
                let request_id = state.pending.wait(waker.clone(), due);
                state.pending.set_reply_by(request_id, reply_by);
                self.unanswered.fetch_add(1, Ordering::Relaxed);
                local::append_request(buffer, hash, |out| encode(out, request_id.0));
                if buffer.len() >= LOCAL_BATCH_BYTES {
                    // Sent before the flush, so that the node works on this batch while this thread encodes the next.
                    let batch = buffer.split().freeze();
                    if !sender.send(batch.clone()) {
                        // The next flush retries the batch, and finds that the node has stopped.
                        buffer.extend_from_slice(&batch);
                    }
                }
                request_id
            }
            Phase::Idle => {
                state.phase = Phase::Dialing;
                self.wanted.notify_one();
                return Ok(state.pending.park(waker.clone(), due));
            }
            Phase::Dialing => return Ok(state.pending.park(waker.clone(), due)),
            Phase::Closed => return Err(SubmitError::Closed),
        };
        let wake = !std::mem::replace(&mut state.dirty, true);
        drop(guard);
        if wake {
            self.flush.notify_one();
        }
        Ok(request_id)
    }

    /// Polls for the outcome of a request. The id is invalid after that is ready.
    #[inline(always)] // As `PendingRequests::poll`.
    pub(crate) fn poll(&self, request_id: RequestId, context: &mut Context<'_>) -> Poll<Outcome> {
        self.lock().pending.poll(request_id, context)
    }

    /// Cancels a request whose caller was dropped.
    pub(crate) fn abandon(&self, request_id: RequestId) {
        self.lock().pending.abandon(request_id);
    }

    /// Starts dialing, if the link is idle.
    pub(crate) fn want(&self) {
        let mut state = self.lock();
        if let Phase::Idle = state.phase {
            state.phase = Phase::Dialing;
            self.wanted.notify_one();
        }
    }

    /// Starts dialing when the link has its turn, unless a call needs it before.
    pub(crate) fn expect(&self) {
        self.expected.notify_one();
    }

    /// The number of unflushed requests, if more are likely to join them. That is so while callers have responses to
    /// take, because most callers send again. Returns `None` once half of the link's requests are unflushed: the node
    /// works on one half while callers prepare the other.
    pub(crate) fn growing_batch(&self) -> Option<usize> {
        let state = self.lock();
        (state.pending.has_outcomes() && 2 * state.unsent < state.pending.occupied()).then_some(state.unsent)
    }

    /// Sends the frames encoded since the last flush. Returns `false` if the embedded node has stopped.
    pub(crate) fn flush_now(&self) -> bool {
        let mut guard = self.lock();
        let state = &mut *guard;
        (state.dirty, state.unsent) = (false, 0);
        self.batches.fetch_add(1, Ordering::Relaxed);
        match &mut state.phase {
            Phase::Up(Wire::Quic(link, batch)) => {
                finish_batch(link, batch);
                let link = link.clone();
                drop(guard);
                link.flush();
                true
            }
            Phase::Up(Wire::Local { sender, buffer }) => {
                // Under the lock: batches reach the node in the order of their ids, and the node only queues.
                buffer.is_empty() || sender.send(buffer.split().freeze())
            }
            Phase::Idle | Phase::Dialing | Phase::Closed => true,
        }
    }

    /// Delivers the responses of a batch. After an error, the rest of the stream cannot be trusted.
    pub(crate) fn receive(&self, now: u64, batch: &mut impl Batch, wakers: &mut Vec<Waker>) -> Result<(), DecodeError> {
        let mut state = self.lock();
        let ((heard, result), answers) = (state.receive(batch, wakers), std::mem::take(&mut state.answers));
        // Only links to the embedded node use this count.
        let left = self.unanswered.load(Ordering::Relaxed).saturating_sub(answers);
        self.unanswered.store(left, Ordering::Relaxed);
        if heard {
            state.heard = now;
            self.heard.store(now, Ordering::Relaxed);
            if state.stop_notice.is_some() {
                self.on_refused(now);
            }
            // Any frame proves that the node is alive.
            if self.avoided.load(Ordering::Relaxed) {
                self.avoided.store(false, Ordering::Relaxed);
            }
        }
        let nudged = std::mem::take(&mut state.nudged);
        drop(state);
        if nudged {
            self.nudge();
        }
        wakers.drain(..).for_each(Waker::wake);
        result
    }

    /// Marks the link as up, and wakes the parked requests.
    pub(crate) fn establish(&self, wire: Wire, (node, takes_ids): (NodeId, bool), now: u64) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        if let Phase::Closed = state.phase {
            return;
        }
        state.phase = Phase::Up(wire);
        self.unanswered.store(0, Ordering::Relaxed);
        (state.node, state.heard, state.last_error, state.dirty) = (Some(node), now, None, false);
        (state.unsent, state.takes_ids) = (0, takes_ids);
        state.pending.release_parked(&mut wakers);
        drop(state);
        self.heard.store(now, Ordering::Relaxed);
        self.links_made.fetch_add(1, Ordering::Relaxed);
        self.avoided.store(false, Ordering::Relaxed);
        wakers.drain(..).for_each(Waker::wake);
    }

    /// The node in this process has taken its earlier id.
    pub(crate) fn set_node(&self, node: NodeId) {
        self.lock().node = Some(node);
    }

    /// Both streams of the link were read to their end.
    pub(crate) fn on_streams_ended(&self) {
        let mut state = self.lock();
        state.all_answered = state.stop_notice == Some(StopNotice::Drained);
    }

    /// Marks the link as down, and fails its pending requests so that they can try another node.
    pub(crate) fn lose(&self, why: Error) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        let closed = matches!(state.phase, Phase::Closed);
        if !closed {
            state.phase = Phase::Dialing;
        }
        let why = Arc::new(why);
        self.unanswered.store(1, Ordering::Relaxed);
        let none_ran = std::mem::take(&mut state.all_answered);
        state.stop_notice = None;
        state.pending.lose(&why, none_ran, &mut wakers);
        state.last_error = Some(why);
        self.avoided.store(true, Ordering::Relaxed);
        drop(state);
        wakers.drain(..).for_each(Waker::wake);
    }

    /// Closes the link permanently.
    pub(crate) fn close(&self) {
        let phase = std::mem::replace(&mut self.lock().phase, Phase::Closed);
        if let Phase::Up(Wire::Quic(link, _)) = phase {
            link.close(0, "the client closed the mesh");
        }
        self.lose(Error::new(ErrorKind::Closed, "this program closed the mesh"));
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }

    /// Times out the attempts that are due, and detects silence. Returns `true` while a silent link is being probed.
    pub(crate) fn sweep(&self, now: u64, wakers: &mut Vec<Waker>) -> bool {
        let mut guard = self.lock();
        let state = &mut *guard;
        // The responses are that value, or wait behind it. Another attempt would only add its bytes.
        if let Phase::Up(Wire::Quic(link, _)) = &state.phase
            && state.pending.occupied() > 0
            && link.bulk_silence() < BULK_SILENCE_MAX
        {
            state.heard = now;
            state.pending.postpone(now + 1);
        }
        let silent = state.pending.occupied() > 0 && now.saturating_sub(state.heard) > SILENCE_MS;
        let silent_at = || state.heard + millis(state.phase.silence_allowed());
        state.pending.sweep(now, silent_at, wakers);
        if silent {
            self.avoided.store(true, Ordering::Relaxed);
        }
        if now >= self.refuses_until.load(Ordering::Relaxed) {
            self.refuses_until.store(0, Ordering::Relaxed);
        }
        let mut suspected = false;
        if let Phase::Up(wire) = &mut state.phase {
            suspected = self.avoided.load(Ordering::Relaxed);
            if suspected && now.saturating_sub(state.probed) > PROBE_MS {
                state.probed = now;
                wire.probe();
                self.unanswered.fetch_add(1, Ordering::Relaxed);
                state.dirty = true;
                self.flush.notify_one();
            }
        }
        drop(guard);
        wakers.drain(..).for_each(Waker::wake);
        suspected
    }

    /// Sends a probe, if the link is up.
    pub(crate) fn probe(&self) {
        let mut state = self.lock();
        if let Phase::Up(wire) = &mut state.phase {
            wire.probe();
            self.unanswered.fetch_add(1, Ordering::Relaxed);
            state.dirty = true;
            self.flush.notify_one();
        }
    }

    /// When the last frame arrived on the client's clock, or zero if none has.
    pub(crate) fn heard(&self) -> u64 {
        self.heard.load(Ordering::Relaxed)
    }

    /// Whether routing should prefer other links.
    #[inline]
    pub(crate) fn avoided(&self) -> bool {
        self.avoided.load(Ordering::Relaxed) || self.refuses_until.load(Ordering::Relaxed) > 0
    }

    /// Avoids the link for a while, because the node rejected a request for its own state.
    pub(crate) fn on_refused(&self, now: u64) {
        self.refuses_until.store(now + REFUSAL_MS, Ordering::Relaxed);
    }

    /// Whether the link is connected.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.lock().phase, Phase::Up(_))
    }

    /// The id of the node, after the first handshake.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.lock().node
    }

    /// The error that ended the last link or dial.
    pub(crate) fn last_error(&self) -> Option<Arc<Error>> {
        self.lock().last_error.clone()
    }

    /// A receiver that changes when the node signals changes for a subscription.
    pub(crate) fn nudges(&self) -> watch::Receiver<u64> {
        self.nudges.subscribe()
    }

    pub(crate) fn nudge(&self) {
        self.nudges.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Whether the node in this process has answered all requests of this link. Then a write on the caller's thread
    /// cannot overtake an earlier one.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed) == 0
    }

    /// The number of pending requests.
    pub(crate) fn occupied(&self) -> usize {
        self.lock().pending.occupied()
    }
}

impl State {
    /// Whether any frame came, and whether all were readable.
    fn receive(&mut self, batch: &mut impl Batch, wakers: &mut Vec<Waker>) -> (bool, Result<(), DecodeError>) {
        let mut heard = false;
        while let Some(frame) = batch.next_frame() {
            heard = true;
            self.answers += 1;
            if let Err(error) = self.receive_frame(frame, wakers) {
                return (true, Err(error));
            }
        }
        (heard, Ok(()))
    }

    #[inline(always)] // As `answer`.
    fn receive_reply(&mut self, reply: &Reply<'_>, wakers: &mut Vec<Waker>) {
        if self.pending.awaits(RequestId(reply.id)) {
            self.pending.complete(RequestId(reply.id), Ok(answer(reply)), wakers);
        } else if let Some(notice) = StopNotice::of(reply.id) {
            self.stop_notice = Some(notice);
        }
    }

    #[inline]
    fn receive_frame(&mut self, frame: &[u8], wakers: &mut Vec<Waker>) -> Result<(), DecodeError> {
        let (frame_type, id, mut decoder) = match Decoder::start(frame) {
            Ok(parts) => parts,
            // A newer node sent a frame that this version cannot read. The request fails, and the link stays up.
            Err(DecodeError::Unknown { id, .. }) => {
                self.pending.complete(RequestId(id), Err(Failure::Unsupported), wakers);
                return Ok(());
            }
            Err(error @ DecodeError::Malformed(_)) => return Err(error),
        };
        let request_id = RequestId(id);
        let outcome = match frame_type {
            FrameType::Reply => {
                self.receive_reply(&Reply::decode(id, &mut decoder)?, wakers);
                return Ok(());
            }
            FrameType::Batch => {
                let mut batch = BatchReader::new(&mut decoder)?;
                while !batch.is_empty() {
                    self.receive_reply(&batch.read_reply()?, wakers);
                }
                return Ok(());
            }
            FrameType::Control if id == NUDGE => {
                (self.nudged, self.answers) = (true, self.answers - 1);
                return Ok(());
            }
            FrameType::Control => {
                if !self.pending.awaits(request_id) {
                    return Ok(());
                }
                match control::decode::<ControlReply>(id, &mut decoder) {
                    Ok(reply) => Ok(Response {
                        status: meshwork_core::wire::Status::Ok,
                        maybe_applied: false,
                        worth: meshwork_core::wire::QuorumInfo::default(),
                        body: Body::Control(Box::new(reply)),
                    }),
                    Err(DecodeError::Unknown { .. }) => Err(Failure::Unsupported),
                    Err(error @ DecodeError::Malformed(_)) => return Err(error),
                }
            }
            FrameType::Unsupported => Err(Failure::Unsupported),
            _ => {
                return Err(DecodeError::Malformed("a node sends replies to its clients, nothing else"));
            }
        };
        self.pending.complete(request_id, outcome, wakers);
        Ok(())
    }
}

/// Copies a reply out of the buffer that it came in.
#[inline(always)] // As `PendingRequests::poll`.
pub(crate) fn answer(reply: &Reply<'_>) -> Response {
    let body = match reply.body {
        ReplyBody::Empty => Body::Empty,
        // Copied: a slice would pin a receive buffer for as long as the caller keeps the value.
        ReplyBody::Value { version, expires_at, value } => {
            Body::Value { version, expires_at, value: Bytes::copy_from_slice(value) }
        }
        ReplyBody::Written { version } => Body::Written { version },
        ReplyBody::Text(text) => Body::Text(text.into()),
    };
    Response { status: reply.status, maybe_applied: reply.maybe_applied, worth: reply.worth, body }
}
