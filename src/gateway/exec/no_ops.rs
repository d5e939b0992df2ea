//! Records which keys a group of write commands left unchanged, so that they cause no invalidation or keyspace event.
//!
//! A key is unchanged if a no-op was recorded for it, and no change. A key without any record counts as changed.

use bytes::Bytes;
use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// For each key with a record: whether any command changed it.
#[derive(Debug, Default)]
pub(crate) struct NoOps(Mutex<HashMap<Bytes, bool>>);

impl NoOps {
    fn keys(&self) -> MutexGuard<'_, HashMap<Bytes, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records one write. A write with an unknown outcome counts as `changed`.
    pub(crate) fn record(&self, key: &Bytes, changed: bool) {
        *self.keys().entry(key.clone()).or_default() |= changed;
    }

    /// The keys that `is_unchanged` accepts.
    pub(crate) fn unchanged(&self) -> Vec<Bytes> {
        self.keys().iter().filter(|(_, changed)| !**changed).map(|(key, _)| key.clone()).collect()
    }

    /// Whether all recorded writes of `key` were no-ops.
    pub(crate) fn is_unchanged(&self, key: &[u8]) -> bool {
        self.keys().get(key) == Some(&false)
    }
}
