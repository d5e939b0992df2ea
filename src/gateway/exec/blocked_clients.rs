//! The clients of this gateway that are blocked on a key, in one FIFO queue for each key and kind of consumer.
//!
//! A push through this gateway wakes the first client of each queue at once. A push through another node is found by
//! polling. Only the first client of a queue polls, and the interval grows with the number of queues, so the total
//! work is bounded.

use bytes::Bytes;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, OwnedMutexGuard};

/// The poll interval while there are few queues.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// With many queues, each adds this much to the interval. The gateway then polls at most 1,000 times a second.
const POLL_INTERVAL_PER_QUEUE: Duration = Duration::from_millis(1);

/// Clients of the same kind compete for the same elements, so they share a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QueueKind {
    List,
    SortedSet,
    /// The consumers of one group.
    Group(Bytes),
    /// A client in `XREAD`. It removes nothing, so it gets a queue of its own.
    StreamReader,
}

/// The queues of each key.
type Queues = HashMap<Vec<u8>, Vec<(QueueKind, Arc<Queue>)>>;

/// The blocked clients of this gateway.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    queues: Mutex<Queues>,
    /// The number of queues. A push reads it without the lock.
    count: AtomicU32,
}

/// The clients of one kind that are blocked on one key.
#[derive(Debug, Default)]
struct Queue {
    /// Held by the first client, which may poll and pop. The lock is fair, so clients are served in order of arrival.
    turn: Arc<tokio::sync::Mutex<()>>,
    pushed: Notify,
    /// Changes only under the lock of all queues.
    members: AtomicU32,
}

/// A client's membership in a queue. Dropping the last one removes the queue.
pub(crate) struct QueueSlot<'a> {
    blocked: &'a BlockedClients,
    name: Vec<u8>,
    queue: Arc<Queue>,
}

impl BlockedClients {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn name(namespace: &str, key: &[u8]) -> Vec<u8> {
        // No namespace has a zero byte in its name.
        [namespace.as_bytes(), key].join(&0)
    }

    /// Whether no client is blocked.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Wakes the first client of each queue at this key, after a push.
    pub(crate) fn wake(&self, namespace: &str, key: &[u8]) {
        if !self.is_empty()
            && let Some(here) = self.queues().get(&Self::name(namespace, key))
        {
            here.iter().for_each(|(_, queue)| queue.pushed.notify_one());
        }
    }

    pub(crate) fn join(&self, namespace: &str, key: &[u8], kind: QueueKind) -> QueueSlot<'_> {
        let name = Self::name(namespace, key);
        let mut queues = self.queues();
        let here = queues.entry(name.clone()).or_default();
        let queue = match here.iter().find(|(known, _)| *known == kind && kind != QueueKind::StreamReader) {
            Some((_, queue)) => queue.clone(),
            None => {
                let queue = Arc::<Queue>::default();
                here.push((kind, queue.clone()));
                self.count.fetch_add(1, Ordering::SeqCst);
                queue
            }
        };
        queue.members.fetch_add(1, Ordering::Relaxed);
        QueueSlot { blocked: self, name, queue }
    }

    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL.max(POLL_INTERVAL_PER_QUEUE * self.count.load(Ordering::Relaxed))
    }
}

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        let mut queues = self.blocked.queues();
        if self.queue.members.fetch_sub(1, Ordering::Relaxed) > 1 {
            return;
        }
        if let Some(here) = queues.get_mut(&self.name) {
            here.retain(|(_, queue)| !Arc::ptr_eq(queue, &self.queue));
            if here.is_empty() {
                queues.remove(&self.name);
            }
            self.blocked.count.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl QueueSlot<'_> {
    /// Waits until this client is the first of its queue. It stays the first while it holds the guard.
    pub(crate) async fn turn(&self) -> OwnedMutexGuard<()> {
        self.queue.turn.clone().lock_owned().await
    }

    /// Waits for a push through this gateway, or until the next poll is due.
    pub(crate) async fn wait_for_push(&self) {
        // The caller looks at the key in both cases.
        let _ = tokio::time::timeout(self.blocked.poll_interval(), self.queue.pushed.notified()).await;
    }
}
