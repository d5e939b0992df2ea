//! A bounded timer queue of keys. It schedules `expired` events, and invalidations of cached keys.

use bytes::Bytes;
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// The capacity of the queue.
const KEYS_MAX: usize = 100_000;

/// A database number and a key.
pub(crate) type DatabaseKey = (usize, Bytes);

#[derive(Default)]
struct Keys {
    due: BTreeSet<(Instant, DatabaseKey)>,
    of: HashMap<DatabaseKey, Instant>,
}

impl Keys {
    fn forget(&mut self, entry: &DatabaseKey) {
        if let Some((entry, at)) = self.of.remove_entry(entry) {
            self.due.remove(&(at, entry));
        }
    }
}

/// Keys ordered by their deadline. Each key has at most one deadline.
#[derive(Default)]
pub(crate) struct ExpiryQueue {
    keys: Mutex<Keys>,
    earlier: Notify,
}

impl ExpiryQueue {
    fn lock(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the deadline of a key, unless it has an earlier one. Returns `false` if the queue is full.
    pub(crate) fn set_if_earlier(&self, database: usize, key: &Bytes, after: Duration) -> bool {
        // Copy the key, so that it does not pin the receive buffer.
        let entry = (database, Bytes::copy_from_slice(key));
        let Some(at) = Instant::now().checked_add(after) else { return true };
        let mut keys = self.lock();
        if keys.of.get(&entry).is_some_and(|earlier| *earlier <= at) {
            return true;
        }
        keys.forget(&entry);
        if keys.of.len() >= KEYS_MAX {
            return false;
        }
        let is_first = keys.due.first().is_none_or(|(first, _)| at < *first);
        keys.due.insert((at, entry.clone()));
        keys.of.insert(entry, at);
        if is_first {
            self.earlier.notify_one();
        }
        true
    }

    pub(crate) fn forget(&self, entry: &DatabaseKey) {
        self.lock().forget(entry);
    }

    /// Waits for the next deadline, and returns its key.
    pub(crate) async fn next(&self) -> DatabaseKey {
        self.next_with_deadline().await.1
    }

    /// Like `next`, and also returns the deadline.
    pub(crate) async fn next_with_deadline(&self) -> (Instant, DatabaseKey) {
        loop {
            let first = self.lock().due.first().map(|(at, _)| *at);
            let due = async {
                match first {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                () = self.earlier.notified() => continue,
            }
            let mut keys = self.lock();
            if keys.due.first().is_some_and(|(at, _)| *at <= Instant::now())
                && let Some((at, entry)) = keys.due.pop_first()
            {
                keys.of.remove(&entry);
                return (at, entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_come_when_they_are_due_and_only_at_their_last_time() {
        let due = ExpiryQueue::default();
        let begun = Instant::now();
        for (key, after) in [("late", 30), ("moved", 10), ("gone", 15), ("early", 5), ("moved", 20)] {
            due.forget(&(1, key.into()));
            assert!(due.set_if_earlier(1, &key.into(), Duration::from_millis(after)));
        }
        due.forget(&(1, "gone".into()));
        assert!(due.set_if_earlier(1, &"moved".into(), Duration::from_secs(9)), "it is due earlier");
        for (key, after) in [("early", 5), ("moved", 20), ("late", 30)] {
            assert_eq!(due.next().await, (1, key.into()));
            assert!(begun.elapsed() >= Duration::from_millis(after));
        }
    }
}
