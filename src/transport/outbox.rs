//! The send side of a stream: frames collect in one buffer, and the endpoint's task sends it after each flush.
//!
//! `frame` encodes in place under a mutex. On a node only one thread takes the mutex, and a client holds it only while
//! encoding; its cost is not measured. The task takes the whole buffer as one `Bytes`. The queue has no limit and drops
//! nothing, so callers must check `queued` against their own limit.

use crate::{
    activity::Activity,
    driver::Connection,
    frames::{FrameError, HEADER},
};
use bytes::{Bytes, BytesMut};
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::Notify;

/// Frames waiting to be written to one stream.
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    /// The writer has frames or a new state to take. Without that it takes no lock, which an encoder may hold for long.
    is_flushed: AtomicBool,
    /// Signals the end of the stream.
    ended: Notify,
    activity: Arc<Activity>,
}

#[derive(Default)]
struct Queue {
    /// Complete frames, older than those in `buffer`.
    chunks: VecDeque<Bytes>,
    buffer: BytesMut,
    /// Bytes in `chunks`, in `buffer` and with the writer.
    queued: usize,
    /// Bytes that the connection took since the start.
    taken: u64,
    state: OutboxState,
}

/// Whether more frames may follow.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OutboxState {
    #[default]
    Open,
    /// Takes no more frames; the writer finishes the stream when all are written.
    Finishing,
    /// The stream is finished and all was acknowledged, or it failed.
    Over,
}

impl Outbox {
    pub(crate) fn new(activity: Arc<Activity>) -> Arc<Self> {
        Arc::new(Self { queue: Mutex::default(), is_flushed: AtomicBool::new(false), ended: Notify::new(), activity })
    }

    /// Appends the frame that `encode` writes. A frame above `limit` goes to `overflow`, when that is given and takes
    /// frames up to its limit. A frame left empty is not sent.
    #[inline]
    pub(crate) fn frame(
        &self,
        limit: usize,
        overflow: Option<(&Self, usize)>,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<(), FrameError> {
        let mut queue = self.lock();
        if queue.state != OutboxState::Open {
            return Err(FrameError::LinkClosed);
        }
        let start = queue.buffer.len();
        queue.buffer.extend_from_slice(&[0; HEADER]);
        encode(&mut queue.buffer);
        let length = queue.buffer.len().checked_sub(start + HEADER).expect("encoders only append");
        if length == 0 {
            queue.buffer.truncate(start);
            return Ok(());
        }
        let most = overflow.map_or(limit, |(_, limit)| limit);
        if length > most {
            queue.buffer.truncate(start);
            return Err(FrameError::TooLarge { length, limit: most });
        }
        let header = u32::try_from(length).expect("limits are below 4 GiB").to_be_bytes();
        queue.buffer[start..start + HEADER].copy_from_slice(&header);
        if length <= limit {
            queue.queued += HEADER + length;
            return Ok(());
        }
        // Moved, not copied. The lock is released first: the two queues are never held together.
        let large = queue.buffer.split_off(start).freeze();
        drop(queue);
        let (bulk, _) = overflow.expect("above the limit only with an overflow");
        bulk.push(large)
    }

    fn push(&self, frame: Bytes) -> Result<(), FrameError> {
        let mut queue = self.lock();
        if queue.state != OutboxState::Open {
            return Err(FrameError::LinkClosed);
        }
        if !queue.buffer.is_empty() {
            let older = queue.buffer.split().freeze();
            queue.chunks.push_back(older);
        }
        queue.queued += frame.len();
        queue.chunks.push_back(frame);
        Ok(())
    }

    /// Releases the queued frames to the writer. Returns whether there are any: the caller then wakes the connection.
    #[inline]
    pub(crate) fn flush(&self) -> bool {
        let queue = self.lock();
        let has_frames = !queue.buffer.is_empty() || !queue.chunks.is_empty();
        drop(queue);
        if has_frames {
            self.is_flushed.store(true, Ordering::Release);
            self.activity.touch();
        }
        has_frames
    }

    /// Moves the queued frames to `unwritten`; `None`: there was no flush since the last call.
    pub(crate) fn take_flushed(&self, unwritten: &mut VecDeque<Bytes>) -> Option<OutboxState> {
        let mut queue = self.is_flushed.swap(false, Ordering::AcqRel).then(|| self.lock())?;
        unwritten.append(&mut queue.chunks);
        if !queue.buffer.is_empty() {
            unwritten.push_back(queue.buffer.split().freeze());
        }
        Some(queue.state)
    }

    /// Records that the connection took `bytes`.
    pub(crate) fn on_written(&self, bytes: usize) {
        let mut queue = self.lock();
        queue.queued = queue.queued.saturating_sub(bytes);
        queue.taken += bytes as u64;
    }

    /// Bytes the connection has not taken yet.
    pub(crate) fn queued(&self) -> usize {
        self.lock().queued
    }

    /// Bytes that the connection took since the start.
    pub(crate) fn taken(&self) -> u64 {
        self.lock().taken
    }

    /// Takes no more frames, writes all that are queued, and waits until the peer acknowledged them or is gone.
    pub(crate) async fn finish(&self, connection: &Connection) {
        {
            let mut queue = self.lock();
            if queue.state == OutboxState::Open {
                queue.state = OutboxState::Finishing;
            }
        }
        self.is_flushed.store(true, Ordering::Release);
        connection.wake();
        // Created before the check, so that it misses no end in between.
        let ended = self.ended.notified();
        if self.lock().state != OutboxState::Over {
            ended.await;
        }
    }

    /// Drops everything and ends the writer.
    pub(crate) fn abandon(&self) {
        let mut queue = self.lock();
        *queue = Queue { state: OutboxState::Over, ..Queue::default() };
        drop(queue);
        self.ended.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(|poisoned| {
            // An encoder has panicked and left half a frame. The writer ends this stream, and other links go on.
            let mut queue = poisoned.into_inner();
            *queue = Queue { state: OutboxState::Over, ..Queue::default() };
            self.is_flushed.store(true, Ordering::Release);
            queue
        })
    }
}
