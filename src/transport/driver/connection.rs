//! One QUIC connection: the state that its handles share with the endpoint's task.

use super::{
    lock, now,
    streams::{RecvStream, Writer},
    until,
    wakeups::Wakeups,
};
use crate::outbox::Outbox;
use bytes::Bytes;
use quinn_proto::{ConnectionError, Dir, Event, SendDatagramError, StreamEvent, StreamId, VarInt};
use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};
use tokio::sync::Notify;

pub(super) struct Core {
    index: usize,
    state: Mutex<State>,
    writers: Mutex<Vec<Writer>>,
    wakeups: Arc<Wakeups>,
    /// It is listed in `wakeups`.
    is_woken: AtomicBool,
    /// The handshake has completed, a stream can be opened or accepted, or the connection has ended.
    changed: Notify,
    /// A datagram has arrived, or the connection has ended.
    datagrams: Notify,
}

pub(super) struct State {
    pub(super) proto: quinn_proto::Connection,
    is_connected: bool,
    /// Why the connection has ended.
    pub(super) error: Option<ConnectionError>,
    /// The tasks that wait for bytes. A link has two streams.
    pub(super) readers: Vec<(StreamId, Waker)>,
}

impl Core {
    pub(super) fn new(index: usize, proto: quinn_proto::Connection, wakeups: Arc<Wakeups>) -> Arc<Self> {
        let state = Mutex::new(State { proto, is_connected: false, error: None, readers: Vec::new() });
        let (writers, is_woken, changed, datagrams) = Default::default();
        Arc::new(Self { index, state, writers, wakeups, is_woken, changed, datagrams })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Schedules this connection on the endpoint's task.
    pub(super) fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.wakeups.wake(Some(self.index));
        }
    }

    /// Begins a run: the writers take the frames that were flushed. Work after this needs another `wake`.
    pub(super) fn take_flushed(&self) -> MutexGuard<'_, Vec<Writer>> {
        self.is_woken.swap(false, Ordering::AcqRel);
        let mut writers = lock(&self.writers);
        writers.iter_mut().for_each(Writer::take_flushed);
        writers
    }

    /// Wakes the tasks that wait for the connection's events.
    pub(super) fn dispatch_events(&self, state: &mut State, writers: &mut [Writer]) {
        while let Some(event) = state.proto.poll() {
            match event {
                Event::Stream(StreamEvent::Readable { id }) => {
                    state.readers.extract_if(.., |(stream, _)| *stream == id).for_each(|(_, task)| task.wake());
                }
                Event::Stream(StreamEvent::Finished { id }) => writers.iter_mut().for_each(|it| it.on_end_of(id)),
                Event::Stream(StreamEvent::Stopped { id, error_code }) => {
                    // RFC 9000 §3.5 asks for a reset. It fails only if the stream is gone.
                    let _ = state.proto.send_stream(id).reset(error_code);
                    writers.iter_mut().for_each(|writer| writer.on_end_of(id));
                }
                Event::Stream(StreamEvent::Opened { .. } | StreamEvent::Available { .. }) => {
                    self.changed.notify_waiters();
                }
                Event::Connected => {
                    state.is_connected = true;
                    self.changed.notify_waiters();
                }
                Event::DatagramReceived => self.datagrams.notify_waiters(),
                Event::ConnectionLost { reason } => self.end(state, reason),
                // No task waits for these. Each run tries all blocked writes again.
                Event::Stream(StreamEvent::Writable { .. }) | Event::DatagramsUnblocked | Event::HandshakeDataReady => {
                }
            }
        }
    }

    fn end(&self, state: &mut State, error: ConnectionError) {
        state.error.get_or_insert(error);
        state.readers.drain(..).for_each(|(_, task)| task.wake());
        self.changed.notify_waiters();
        self.datagrams.notify_waiters();
    }

    pub(super) fn close(&self, code: VarInt, reason: Bytes) {
        let state = &mut *self.lock();
        if state.error.is_none() {
            state.proto.close(now(), code, reason);
            self.end(state, ConnectionError::LocallyClosed);
            self.wake();
        }
    }

    /// Ends the connection without a packet, because no task is left to send one.
    pub(super) fn abort(&self, error: ConnectionError) {
        self.end(&mut self.lock(), error);
        lock(&self.writers).drain(..).for_each(Writer::abandon);
    }
}

/// The handle of a connection. Dropping the last clone closes it.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Owner>);

struct Owner(Arc<Core>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close(VarInt::from_u32(0), Bytes::new());
    }
}

impl Connection {
    pub(super) fn new(core: Arc<Core>) -> Self {
        Self(Arc::new(Owner(core)))
    }

    pub(super) fn core(&self) -> &Core {
        &self.0.0
    }

    /// Waits until `check` finds something, or the connection has ended without that.
    async fn find<T>(&self, on: &Notify, check: impl Fn(&mut State) -> Option<T>) -> Result<T, ConnectionError> {
        until(on, || {
            let state = &mut *self.core().lock();
            check(state).map(Ok).or_else(|| state.error.clone().map(Err))
        })
        .await
    }

    /// Waits for the end of the handshake.
    pub(crate) async fn connected(&self) -> Result<(), ConnectionError> {
        self.find(&self.core().changed, |state| state.is_connected.then_some(())).await
    }

    /// Opens a bidirectional stream. The peer learns of it with its first bytes.
    pub(crate) async fn open_stream(&self) -> Result<StreamId, ConnectionError> {
        self.find(&self.core().changed, |state| state.proto.streams().open(Dir::Bi)).await
    }

    /// Waits for the peer's next bidirectional stream.
    pub(crate) async fn accept_stream(&self) -> Result<StreamId, ConnectionError> {
        self.find(&self.core().changed, |state| state.proto.streams().accept(Dir::Bi)).await
    }

    /// Sends the frames of `outbox` on `stream`, before those of a lower `priority`. Returns the stream's other half.
    pub(crate) fn attach(&self, stream: StreamId, outbox: &Arc<Outbox>, priority: i32) -> RecvStream {
        lock(&self.core().writers).push(Writer::new(stream, Arc::clone(outbox)));
        // Fails only on a closed stream, which the first write reports.
        let _ = self.core().lock().proto.send_stream(stream).set_priority(priority);
        if self.close_reason().is_some() {
            outbox.abandon();
        }
        RecvStream::new(self.clone(), stream)
    }

    /// Schedules this connection on the endpoint's task, which sends the frames that were flushed.
    pub(crate) fn wake(&self) {
        self.core().wake();
    }

    /// Reads the state of the connection.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&quinn_proto::Connection) -> T) -> T {
        read(&self.core().lock().proto)
    }

    /// Sets the receive window and the send window.
    pub(crate) fn set_windows(&self, bytes: u32) {
        let proto = &mut self.core().lock().proto;
        proto.set_receive_window(VarInt::from_u32(bytes));
        proto.set_send_window(bytes.into());
        self.wake();
    }

    /// Sends a datagram, and drops older ones if the buffer is full. The outer error is the end of the connection.
    pub(crate) fn send_datagram(&self, payload: Bytes) -> Result<Result<(), SendDatagramError>, ConnectionError> {
        let state = &mut *self.core().lock();
        state.error.clone().map_or(Ok(()), Err)?;
        self.wake();
        Ok(state.proto.datagrams().send(payload, true))
    }

    /// Waits for the next datagram. Safe to cancel.
    pub(crate) async fn read_datagram(&self) -> Result<Bytes, ConnectionError> {
        self.find(&self.core().datagrams, |state| state.proto.datagrams().recv()).await
    }

    /// Closes the connection at once, unless it has ended.
    pub(crate) fn close(&self, code: u32, reason: &[u8]) {
        self.core().close(VarInt::from_u32(code), Bytes::copy_from_slice(reason));
    }

    /// Why the connection has ended; `None` while it lives.
    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        self.core().lock().error.clone()
    }

    /// Waits for the end of the connection.
    pub(crate) async fn closed(&self) -> ConnectionError {
        until(&self.core().changed, || self.close_reason()).await
    }
}
