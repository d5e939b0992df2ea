//! The local value of a replica, and the count of its edits that the mesh has acknowledged.
//!
//! Only edits and merges change the value. A sync never overwrites it, so an edit made during a sync survives.

use super::Mergeable;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

pub(super) struct LocalState<T> {
    inner: Mutex<Inner<T>>,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct Inner<T> {
    value: T,
    edits: u64,
    acknowledged: u64,
}

/// A copy of the local value.
pub(super) struct Snapshot<T> {
    pub(super) value: T,
    /// The number of edits that it contains.
    pub(super) edits: u64,
    /// Whether the mesh has yet to acknowledge some of them.
    pub(super) is_unsynced: bool,
}

impl<T: Mergeable> LocalState<T> {
    pub(super) fn new() -> Self {
        Self { inner: Mutex::default(), changes: watch::Sender::new(()) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner<T>> {
        // A panic in the program's closure must not make the earlier edits unreachable.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.lock().value)
    }

    pub(super) fn edit<R>(&self, edit: impl FnOnce(&mut T) -> R) -> R {
        let mut inner = self.lock();
        inner.edits += 1;
        let result = edit(&mut inner.value);
        drop(inner);
        self.changes.send_replace(());
        result
    }

    /// Merges a value that needs no acknowledgement.
    pub(super) fn merge(&self, other: T) {
        let mut inner = self.lock();
        // Merges into a copy, so that a panic in `merge` leaves the value intact.
        let mut merged = inner.value.clone();
        merged.merge(other);
        if merged != inner.value {
            inner.value = merged;
            drop(inner);
            self.changes.send_replace(());
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot<T> {
        let inner = self.lock();
        Snapshot { value: inner.value.clone(), edits: inner.edits, is_unsynced: inner.edits > inner.acknowledged }
    }

    /// Records that W owners have the first `edits` edits.
    pub(super) fn acknowledge(&self, edits: u64) {
        let mut inner = self.lock();
        inner.acknowledged = inner.acknowledged.max(edits);
    }
}
