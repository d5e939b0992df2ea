//! Drives quinn-proto: one task runs an endpoint's socket, all its connections and their timers.
//!
//! quinn's own runtime has a task and a timer for each connection, and channels between them. A request and its reply
//! then pass five tasks on each side. Here they pass this task and the reader of the stream.
//!
//! - this file: the task, and the table of connections
//! - `handle`: dials, accepts and closes, from any task
//! - `connection`: the state of one connection, and its handle
//! - `streams`: reads a stream, and writes an `Outbox` to one
//! - `socket`: sends and receives datagrams
//! - `timers`: the deadlines of all connections
//! - `wakeups`: the connections for which other tasks have work
//!
//! Locks are taken in the order: endpoint, writers, connection, wakeups. No lock of an outbox is held with that of a
//! connection, because an encoder may look at its link.

mod connection;
mod handle;
mod socket;
mod streams;
mod timers;
mod wakeups;

pub(crate) use connection::Connection;
pub(crate) use handle::{Attempt, QuicEndpoint};
pub(crate) use streams::{ReadError, RecvStream};

use bytes::Bytes;
use connection::Core;
use quinn_proto::{ConnectionError, ConnectionHandle, DatagramEvent, TransportErrorCode, VarInt};
use socket::Socket;
use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};
use timers::Timers;
use tokio::sync::Notify;
use wakeups::Wakeups;

/// The most batches of datagrams in one pass. The task then yields, so that the readers of the streams can run.
const BATCHES_MAX: usize = 4;
/// The most system calls for one connection in one pass, so that a transfer delays other links little.
const SENDS_MAX: usize = 2;

/// The state that the task shares with the handles.
struct Shared {
    state: Mutex<State>,
    wakeups: Arc<Wakeups>,
    /// Notified when a peer dials, a connection drains, or the endpoint closes.
    changed: Notify,
}

struct State {
    proto: quinn_proto::Endpoint,
    /// `None`: the task has ended.
    socket: Option<Socket>,
    /// By `ConnectionHandle`.
    slots: Vec<Option<Slot>>,
    connections: usize,
    /// The slots that the next pass runs.
    due: VecDeque<usize>,
    timers: Timers,
    keep_alive: Duration,
    /// Peers that have dialled, and wait for `accept`. quinn-proto bounds their number.
    attempts: VecDeque<quinn_proto::Incoming>,
    /// The code and the reason of `close`.
    closed: Option<(VarInt, Bytes)>,
    /// The last handle is gone, so the task ends with the last connection.
    is_orphan: bool,
}

struct Slot {
    core: Arc<Core>,
    /// It is listed in `State::due`.
    is_due: bool,
    is_dialer: bool,
    /// When its last datagram arrived, or its last keep-alive left.
    quiet_since: Instant,
    needs_keep_alive: bool,
}

impl Slot {
    /// The dialer's interval is 1/32 shorter, so that only one side sends keep-alives.
    fn keep_alive_at(&self, every: Duration) -> Option<Instant> {
        self.quiet_since.checked_add(if self.is_dialer { every - every / 32 } else { every })
    }

    fn schedule(&mut self, index: usize, due: &mut VecDeque<usize>) {
        if !std::mem::replace(&mut self.is_due, true) {
            due.push_back(index);
        }
    }
}

/// The runtime's clock, which tests may pause.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Ignores poisoning, so that the task can still fail all connections after a panic of quinn-proto.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until `check` returns a value. It checks again after each notification.
async fn until<T>(changed: &Notify, mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        // Made before the check, or a change in between would be missed.
        let notified = changed.notified();
        if let Some(found) = check() {
            return found;
        }
        notified.await;
    }
}

/// The error of all connections after the endpoint's task has ended.
fn stopped() -> ConnectionError {
    let reason = "the socket has failed, or its runtime has stopped".to_owned();
    quinn_proto::TransportError { code: TransportErrorCode::INTERNAL_ERROR, frame: None, reason }.into()
}

/// The task of an endpoint.
struct Driver(Arc<Shared>);

impl Future for Driver {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let state = &mut *lock(&self.0.state);
        let before = (state.attempts.len(), state.connections);
        self.0.wakeups.take(context.waker(), |index| state.schedule(index));
        let has_more = match state.pass(context) {
            Ok(has_more) => has_more,
            Err(error) => {
                tracing::error!(%error, "a UDP socket has failed, and all its links with it");
                return Poll::Ready(());
            }
        };
        if before != (state.attempts.len(), state.connections) {
            self.0.changed.notify_waiters();
        }
        if state.is_orphan && state.connections == 0 {
            return Poll::Ready(());
        }
        if has_more {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.wakeups.forget_task();
        let state = &mut *lock(&self.0.state);
        (state.socket, state.connections) = (None, 0);
        state.slots.drain(..).flatten().for_each(|slot| slot.core.abort(stopped()));
        state.attempts.drain(..).for_each(|attempt| state.proto.ignore(attempt));
        self.0.changed.notify_waiters();
    }
}

impl State {
    /// Does the work that is ready. Returns whether some is left.
    fn pass(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let has_unread = self.receive(context)?;
        let started = now();
        while let Some(index) = self.timers.pop_expired(started) {
            self.on_deadline(index, started);
        }
        self.poll_unblocked(context);
        for _ in 0..self.due.len() {
            if let Some(index) = self.due.pop_front() {
                self.run(index);
            }
        }
        let has_unsent = self.poll_unblocked(context) && !self.due.is_empty();
        Ok(self.timers.poll_next(context, started).is_ready() || has_unread || has_unsent)
    }

    fn poll_unblocked(&mut self, context: &mut Context<'_>) -> bool {
        self.socket.as_mut().is_some_and(|socket| socket.poll_unblocked(context))
    }

    /// Passes the datagrams that have arrived to their connections. Returns whether more may wait.
    fn receive(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let Self { proto, socket: Some(socket), slots, due, attempts, closed, is_orphan, .. } = self else {
            return Ok(false);
        };
        let mut response = Vec::new();
        for _ in 0..BATCHES_MAX {
            let has_more = socket.poll_batch(context, |sender, from, datagram, now| {
                response.clear();
                let ecn = from.ecn.and_then(|ecn| quinn_proto::EcnCodepoint::from_bits(ecn as u8));
                match proto.handle(now, from.addr, from.dst_ip, ecn, datagram, &mut response) {
                    Some(DatagramEvent::ConnectionEvent(ConnectionHandle(index), event)) => {
                        if let Some(slot) = slots.get_mut(index).and_then(Option::as_mut) {
                            slot.core.lock().proto.handle_event(event);
                            slot.quiet_since = now;
                            slot.schedule(index, due);
                        }
                    }
                    Some(DatagramEvent::NewConnection(attempt)) if closed.is_some() || *is_orphan => {
                        sender.respond(&proto.refuse(attempt, &mut response), &response);
                    }
                    Some(DatagramEvent::NewConnection(attempt)) => attempts.push_back(attempt),
                    Some(DatagramEvent::Response(transmit)) => sender.respond(&transmit, &response),
                    None => {}
                }
            })?;
            if !has_more {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn schedule(&mut self, index: usize) {
        if let Some(slot) = self.slots.get_mut(index).and_then(Option::as_mut) {
            slot.schedule(index, &mut self.due);
        }
    }

    /// When one dialled link sends a keep-alive, so do all that were idle for half the interval. Quiet links thus come
    /// to share one wake-up.
    fn on_deadline(&mut self, index: usize, now: Instant) {
        self.schedule(index);
        let Some(slot) = self.slots.get_mut(index).and_then(Option::as_mut) else { return };
        if slot.keep_alive_at(self.keep_alive).is_none_or(|at| now < at) {
            return;
        }
        (slot.needs_keep_alive, slot.quiet_since) = (true, now);
        if slot.is_dialer {
            for (index, slot) in self.slots.iter_mut().enumerate().filter_map(|(at, slot)| Some((at, slot.as_mut()?))) {
                if slot.is_dialer && now - slot.quiet_since >= self.keep_alive / 2 {
                    (slot.needs_keep_alive, slot.quiet_since) = (true, now);
                    slot.schedule(index, &mut self.due);
                }
            }
        }
    }

    /// Runs the timers and the events of a connection, and sends its packets.
    fn run(&mut self, index: usize) {
        let (Some(Some(slot)), Some(socket)) = (self.slots.get_mut(index), &mut self.socket) else { return };
        slot.is_due = false;
        let mut writers = slot.core.take_flushed();
        let (mut connection, now) = (slot.core.lock(), now());
        if connection.proto.poll_timeout().is_some_and(|at| at <= now) {
            connection.proto.handle_timeout(now);
        }
        if std::mem::take(&mut slot.needs_keep_alive) && !connection.proto.is_handshaking() {
            connection.proto.ping();
        }
        let mut is_drained = false;
        while let Some(event) = connection.proto.poll_endpoint_events() {
            is_drained |= event.is_drained();
            if let Some(answer) = self.proto.handle_event(ConnectionHandle(index), event) {
                connection.proto.handle_event(answer);
            }
        }
        slot.core.dispatch_events(&mut connection, &mut writers);
        writers.iter_mut().for_each(|writer| writer.write(&mut connection));
        let has_more = (0..SENDS_MAX).all(|_| socket.send_next(&mut connection.proto, now));
        // Sending may drain the connection. The next run handles its events.
        let has_events = connection.proto.is_drained() && !is_drained;
        let deadline = connection.proto.poll_timeout().into_iter().chain(slot.keep_alive_at(self.keep_alive)).min();
        drop(connection);
        let is_unblocked = writers.iter_mut().fold(false, |any, writer| writer.report() | any);
        drop(writers);
        self.timers.set(index, deadline.filter(|_| !is_drained));
        if is_drained {
            (self.slots[index], self.connections) = (None, self.connections - 1);
        } else if has_more || has_events || is_unblocked {
            slot.schedule(index, &mut self.due);
        }
    }
}
