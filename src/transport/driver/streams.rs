//! The two halves of a stream. Any task reads one, and the endpoint's task writes the frames of an `Outbox` to the
//! other.

use super::connection::{Connection, State};
use crate::outbox::{Outbox, OutboxState};
use bytes::Bytes;
use quinn_proto::{ConnectionError, StreamId, VarInt, WriteError};
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

/// Why a stream has no more bytes, though the peer has not finished it.
#[derive(Clone, Debug)]
pub(crate) enum ReadError {
    /// The peer has reset it with this code.
    Reset(u64),
    /// The connection has ended.
    Lost(ConnectionError),
    /// This side has no such stream.
    Closed,
}

/// The receiving half. Dropping it tells the peer to stop sending.
pub(crate) struct RecvStream {
    connection: Connection,
    id: StreamId,
    /// How the stream has ended. quinn-proto says that only once, maybe together with the last bytes.
    end: Option<Result<(), ReadError>>,
}

impl RecvStream {
    pub(super) fn new(connection: Connection, id: StreamId) -> Self {
        Self { connection, id, end: None }
    }

    /// Waits for bytes, and returns the number of `chunks` that they fill; `None` once the peer has finished the
    /// stream. Bytes that arrived before the end of the connection come first. Safe to cancel.
    pub(crate) async fn read(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        poll_fn(|context| self.poll_read(context, chunks)).await
    }

    fn poll_read(&mut self, context: &Context<'_>, chunks: &mut [Bytes]) -> Poll<Result<Option<usize>, ReadError>> {
        if let Some(end) = &self.end {
            return Poll::Ready(end.clone().map(|()| None));
        }
        let (state, mut filled) = (&mut *self.connection.core().lock(), 0);
        let mut stream = state.proto.recv_stream(self.id);
        let mut arrived = stream.read(true).map_err(|_| ReadError::Closed)?;
        while filled < chunks.len() && self.end.is_none() {
            match arrived.next(usize::MAX) {
                Ok(Some(chunk)) => (chunks[filled], filled) = (chunk.bytes, filled + 1),
                Ok(None) => self.end = Some(Ok(())),
                Err(quinn_proto::ReadError::Reset(code)) => self.end = Some(Err(ReadError::Reset(code.into_inner()))),
                Err(quinn_proto::ReadError::Blocked) => break,
            }
        }
        if arrived.finalize().should_transmit() {
            self.connection.wake();
        }
        match (filled, &self.end, &state.error) {
            (1.., _, _) => Poll::Ready(Ok(Some(filled))),
            (0, Some(end), _) => Poll::Ready(end.clone().map(|()| None)),
            (0, None, Some(error)) => Poll::Ready(Err(ReadError::Lost(error.clone()))),
            (0, None, None) => {
                state.readers.retain(|(id, _)| *id != self.id);
                state.readers.push((self.id, context.waker().clone()));
                Poll::Pending
            }
        }
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        let state = &mut *self.connection.core().lock();
        if self.end.is_none() && state.error.is_none() {
            // Fails only if the stream is gone.
            let _ = state.proto.recv_stream(self.id).stop(VarInt::from_u32(0));
            self.connection.wake();
        }
    }
}

/// The sending half. A run calls `take_flushed`, `write` and `report`, and holds the connection's lock only for
/// `write`.
pub(super) struct Writer {
    id: StreamId,
    outbox: Arc<Outbox>,
    /// Frames that wait for flow control.
    unwritten: VecDeque<Bytes>,
    /// Bytes that are not yet reported to the outbox.
    written: usize,
    outbox_state: OutboxState,
    /// This run began with `unwritten` frames, and took no new ones.
    was_blocked: bool,
    is_finished: bool,
    /// The peer has acknowledged the whole stream or has stopped it, or the connection has ended.
    has_ended: bool,
}

impl Writer {
    pub(super) fn new(id: StreamId, outbox: Arc<Outbox>) -> Self {
        let (unwritten, written, was_blocked, is_finished, has_ended) = Default::default();
        Self { id, outbox, unwritten, written, outbox_state: OutboxState::Open, was_blocked, is_finished, has_ended }
    }

    /// While the stream is blocked, new frames stay in the outbox, where they share one buffer.
    pub(super) fn take_flushed(&mut self) {
        self.was_blocked = !self.unwritten.is_empty();
        if !self.was_blocked {
            self.outbox_state = self.outbox.take_flushed(&mut self.unwritten).unwrap_or(self.outbox_state);
        }
    }

    pub(super) fn on_end_of(&mut self, stream: StreamId) {
        self.has_ended |= stream == self.id;
    }

    pub(super) fn write(&mut self, connection: &mut State) {
        self.has_ended |= connection.error.is_some();
        if self.has_ended {
            return self.unwritten.clear();
        }
        while let Some(chunk) = self.unwritten.front_mut() {
            match connection.proto.send_stream(self.id).write_chunks(std::slice::from_mut(chunk)) {
                Ok(written) => {
                    self.written += written.bytes;
                    self.unwritten.drain(..written.chunks);
                }
                Err(WriteError::Blocked) => return,
                // The link's owner gets the error from the connection.
                Err(WriteError::Stopped(_) | WriteError::ClosedStream) => return self.has_ended = true,
            }
        }
        if self.outbox_state != OutboxState::Open && !std::mem::replace(&mut self.is_finished, true) {
            self.has_ended = connection.proto.send_stream(self.id).finish().is_err();
        }
    }

    /// Returns whether the connection needs another run, for the frames that waited in the outbox.
    pub(super) fn report(&mut self) -> bool {
        if self.written > 0 {
            self.outbox.on_written(std::mem::take(&mut self.written));
        }
        if self.has_ended && self.outbox_state != OutboxState::Over {
            self.outbox_state = OutboxState::Over;
            self.outbox.abandon();
        }
        self.was_blocked && self.unwritten.is_empty()
    }

    pub(super) fn abandon(self) {
        self.outbox.abandon();
    }
}
