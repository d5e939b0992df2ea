//! The pub/sub listeners in this process, such as the Redis port. They receive the messages that other nodes publish.

use bytes::{Bytes, BytesMut};
use meshwork_core::id::NodeId;
use meshwork_core::wire::local::{self, OnFrames};
use meshwork_core::wire::pubsub::{Published, Purpose};
use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

/// A listener in this process.
struct Listener {
    on_frames: Weak<dyn Fn(Bytes) + Send + Sync>,
    /// Bytes that it holds for its own clients.
    held: Arc<AtomicU64>,
}

/// The listeners, as all threads of a node see them.
#[derive(Default)]
pub(crate) struct PubSubListeners(Mutex<Vec<Listener>>);

impl fmt::Debug for PubSubListeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PubSubListeners")
    }
}

impl PubSubListeners {
    fn lock(&self) -> MutexGuard<'_, Vec<Listener>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn listen(&self, on_frames: &OnFrames, held: Arc<AtomicU64>) {
        self.lock().push(Listener { on_frames: Arc::downgrade(on_frames), held });
    }

    /// Passes a frame from another node to every listener. Returns `false` if there is none.
    pub(crate) fn deliver(&self, frame: &[u8]) -> bool {
        let mut listeners = self.lock();
        if listeners.is_empty() {
            return false;
        }
        let mut batch = BytesMut::with_capacity(frame.len() + 4);
        local::append(&mut batch, |buffer| buffer.extend_from_slice(frame));
        let batch = batch.freeze();
        listeners.retain(|listener| listener.on_frames.upgrade().map(|tell| tell(batch.clone())).is_some());
        !listeners.is_empty()
    }

    /// Whether a frame that found no listener goes back to `from`. `CLIENT LIST` learns in this way that this node has
    /// no Redis port. The channel names the first sender, so a frame returns only once.
    pub(crate) fn returns_to(from: NodeId, frame: &[u8]) -> bool {
        Published::decode(frame).is_ok_and(|it| it.purpose == Purpose::Jobs && it.channel == from.0.to_be_bytes())
    }

    /// Bytes that all listeners hold.
    pub(crate) fn memory(&self) -> u64 {
        let mut listeners = self.lock();
        listeners.retain(|listener| listener.on_frames.strong_count() > 0);
        listeners.iter().map(|listener| listener.held.load(Ordering::Relaxed)).sum()
    }
}
