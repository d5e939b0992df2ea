//! The keys of running requests and of locks. Their values stay in memory, because only a request's start can wait for
//! a load.
//!
//! This is a counting filter: it may report a key that is not in use, but misses none. Clones share one filter. Without
//! a tier there is none, and all calls do nothing.

use crate::id::KeyHash;
use std::sync::{
    Arc,
    atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
};

const BUCKETS: usize = 2048;

/// The fields are atomic only so that the shard can move between threads.
#[derive(Debug)]
struct Filter {
    counts: [AtomicU32; BUCKETS],
    /// The key of the current input.
    current: AtomicU64,
    /// The key that was left last. Its request may be between two phases.
    left: AtomicU64,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUse(Option<Arc<Filter>>);

impl Filter {
    fn count(&self, hash: KeyHash) -> &AtomicU32 {
        &self.counts[usize::try_from(hash.0 % BUCKETS as u64).expect("it is below BUCKETS")]
    }
}

impl InUse {
    /// An empty filter.
    pub(crate) fn new() -> Self {
        let counts = std::array::from_fn(|_| AtomicU32::new(0));
        Self(Some(Arc::new(Filter { counts, current: AtomicU64::new(0), left: AtomicU64::new(0) })))
    }

    /// The key is in use until `leave`.
    #[inline]
    pub(crate) fn enter(&self, hash: KeyHash) {
        if let Some(count) = self.0.as_ref().map(|filter| filter.count(hash)) {
            count.store(count.load(Relaxed) + 1, Relaxed);
        }
    }

    /// Ends one `enter`. The key stays in use until the next call.
    #[inline]
    pub(crate) fn leave(&self, hash: KeyHash) {
        if let Some(filter) = &self.0 {
            filter.count(hash).store(filter.count(hash).load(Relaxed) - 1, Relaxed);
            filter.left.store(hash.0, Relaxed);
        }
    }

    /// The key is in use until the next call.
    #[inline]
    pub(crate) fn set_current(&self, hash: KeyHash) {
        if let Some(filter) = &self.0 {
            filter.current.store(hash.0, Relaxed);
        }
    }

    /// Whether the key may be in use.
    pub(crate) fn contains(&self, hash: KeyHash) -> bool {
        self.0.as_ref().is_some_and(|filter| {
            filter.count(hash).load(Relaxed) > 0
                || filter.current.load(Relaxed) == hash.0
                || filter.left.load(Relaxed) == hash.0
        })
    }
}
