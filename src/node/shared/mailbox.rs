//! A bounded queue of messages to one worker, which takes them in batches.
//!
//! The queue is a `Vec` behind a briefly held mutex, with one wake-up for any number of messages. Messages with frames
//! count against a limit in bytes, and return to the sender when it is reached. So a slow shard causes `Overloaded`
//! instead of filling the memory. The control plane's own messages are few, and are always accepted.

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Most bytes of clients' frames waiting for one thread.
pub(crate) const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// A message whose size counts against a mailbox's limit.
pub(crate) trait Weighted {
    /// Its size in bytes. A message of weight zero is always accepted.
    fn weight(&self) -> usize;
}

/// A reader that never has to wait yields after this time.
const TIME_SLICE: Duration = Duration::from_micros(500);

/// The queued messages of one thread.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    messages: Mutex<Vec<T>>,
    weight: AtomicUsize,
    limit: usize,
    wake: Notify,
    closed: AtomicBool,
}

/// Why a message was not queued. The error returns the message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SendError<T> {
    /// The mailbox is at its limit.
    Full(T),
    /// The thread has ended.
    Closed(T),
}

impl<T: Weighted> Mailbox<T> {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            messages: Mutex::new(Vec::new()),
            weight: AtomicUsize::new(0),
            limit,
            wake: Notify::new(),
            closed: AtomicBool::new(false),
        }
    }

    /// Queues a message. The reader wakes once for all messages that it has not seen.
    ///
    /// # Errors
    /// The mailbox is full or closed.
    pub(crate) fn send(&self, message: T) -> Result<(), SendError<T>> {
        if self.closed.load(Ordering::Acquire) {
            return Err(SendError::Closed(message));
        }
        let weight = message.weight();
        // One message may exceed the limit, so that a large one is not rejected forever.
        if weight > 0 && self.weight.fetch_add(weight, Ordering::Relaxed) >= self.limit {
            self.weight.fetch_sub(weight, Ordering::Relaxed);
            return Err(SendError::Full(message));
        }
        let mut messages = self.lock();
        let first = messages.is_empty();
        messages.push(message);
        drop(messages);
        if first {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Waits until there is a message. Safe to cancel.
    pub(crate) async fn arrived(&self) {
        self.wake.notified().await;
    }

    /// Lets the thread's other tasks run if the reader has found new messages for `TIME_SLICE` without a wait. A shard
    /// that answers its own messages, as in the replay of a long effect, would otherwise not read its sockets.
    pub(crate) async fn yield_if_busy(&self, busy_since: &mut Option<Instant>) {
        if self.lock().is_empty() {
            *busy_since = None;
        } else if busy_since.get_or_insert_with(Instant::now).elapsed() >= TIME_SLICE {
            tokio::task::yield_now().await;
            *busy_since = Some(Instant::now());
        }
    }

    /// Swaps all messages into the empty `into`, so that both buffers are reused.
    pub(crate) fn take(&self, into: &mut Vec<T>) {
        debug_assert!(into.is_empty());
        std::mem::swap(&mut *self.lock(), into);
        let weight: usize = into.iter().map(Weighted::weight).sum();
        if weight > 0 {
            self.weight.fetch_sub(weight, Ordering::Relaxed);
        }
    }

    /// Drops the queued messages and rejects new ones, because the reader has ended.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let left = std::mem::take(&mut *self.lock());
        drop(left);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<T>> {
        // A panic during a push leaves the `Vec` valid.
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[derive(Debug, PartialEq, Eq)]
    struct WorkerMessage(usize);

    impl Weighted for WorkerMessage {
        fn weight(&self) -> usize {
            self.0
        }
    }

    #[test]
    fn letters_come_out_in_order_and_all_at_once() {
        let mailbox = Mailbox::new(100);
        for weight in [0, 1, 2] {
            mailbox.send(WorkerMessage(weight)).unwrap();
        }
        let mut taken = Vec::new();
        mailbox.take(&mut taken);
        assert_eq!(taken, [WorkerMessage(0), WorkerMessage(1), WorkerMessage(2)]);
        taken.clear();
        mailbox.take(&mut taken);
        assert!(taken.is_empty());
    }

    #[test]
    fn a_full_mailbox_hands_frames_back_but_takes_what_weighs_nothing() {
        let mailbox = Mailbox::new(10);
        mailbox.send(WorkerMessage(9)).unwrap();
        mailbox.send(WorkerMessage(9)).unwrap();
        assert_eq!(mailbox.send(WorkerMessage(1)), Err(SendError::Full(WorkerMessage(1))));
        mailbox.send(WorkerMessage(0)).unwrap();
        let mut taken = Vec::new();
        mailbox.take(&mut taken);
        assert_eq!(taken.len(), 3);
        mailbox.send(WorkerMessage(5)).unwrap();
    }

    #[test]
    fn a_closed_mailbox_takes_nothing() {
        let mailbox = Mailbox::new(10);
        mailbox.send(WorkerMessage(1)).unwrap();
        mailbox.close();
        assert_eq!(mailbox.send(WorkerMessage(0)), Err(SendError::Closed(WorkerMessage(0))));
    }

    #[test]
    fn letters_of_many_threads_all_arrive() {
        let mailbox = Arc::new(Mailbox::new(usize::MAX));
        let senders: Vec<_> = (0..4)
            .map(|_| {
                let mailbox = mailbox.clone();
                std::thread::spawn(move || (0..1000).for_each(|_| mailbox.send(WorkerMessage(1)).unwrap()))
            })
            .collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (mut seen, mut taken) = (0, Vec::new());
        runtime.block_on(async {
            while seen < 4000 {
                mailbox.arrived().await;
                mailbox.take(&mut taken);
                seen += taken.drain(..).count();
            }
        });
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        assert_eq!(seen, 4000);
    }

    #[test]
    fn a_reader_that_sends_to_itself_lets_other_tasks_run() {
        let (mailbox, runtime) = (Mailbox::new(10), tokio::runtime::Builder::new_current_thread().build().unwrap());
        runtime.block_on(async {
            let (other, begun, mut busy_since) = (tokio::spawn(async {}), Instant::now(), None);
            mailbox.send(WorkerMessage(1)).unwrap();
            while !other.is_finished() {
                assert!(begun.elapsed() < Duration::from_secs(60), "the other task has not run");
                mailbox.arrived().await;
                mailbox.take(&mut Vec::new());
                mailbox.send(WorkerMessage(1)).unwrap();
                mailbox.yield_if_busy(&mut busy_since).await;
            }
        });
    }
}
