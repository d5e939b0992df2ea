//! A [`Pool`] adds up one kind of memory that connections hold. The node counts it towards its limit.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The bytes of all connections.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    taken: AtomicU64,
    /// The number of connections that contribute to `taken`.
    holders: AtomicU64,
    /// Counters through which the node includes these bytes in its memory limit.
    reported: [Arc<AtomicU64>; 2],
}

impl Pool {
    pub(crate) fn new(reported: [Arc<AtomicU64>; 2]) -> Arc<Self> {
        Arc::new(Self { reported, ..Self::default() })
    }

    #[inline]
    pub(crate) fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    pub(crate) fn holders(&self) -> u64 {
        self.holders.load(Ordering::Relaxed)
    }
}

/// One connection's part of a pool; released on drop.
#[derive(Debug)]
pub(crate) struct Holding {
    pool: Arc<Pool>,
    bytes: u64,
}

impl Holding {
    pub(crate) fn new(pool: &Arc<Pool>) -> Self {
        Self { pool: pool.clone(), bytes: 0 }
    }

    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets its bytes. An amount below `least` counts as none, so that most connections never write to the pool.
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize, least: usize) {
        let bytes = if bytes < least { 0 } else { bytes as u64 };
        if bytes != self.bytes {
            for count in [&self.pool.taken, &*self.pool.reported[0], &*self.pool.reported[1]] {
                count.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            }
            match (self.bytes, bytes) {
                (0, _) => drop(self.pool.holders.fetch_add(1, Ordering::Relaxed)),
                (_, 0) => drop(self.pool.holders.fetch_sub(1, Ordering::Relaxed)),
                _ => {}
            }
            self.bytes = bytes;
        }
    }

    /// Whether the pool is above `max`, and this is one of several holders and has at least their average.
    pub(crate) fn is_excessive(&self, max: u64) -> bool {
        let (holders, taken) = (self.pool.holders(), self.pool.taken());
        holders > 1 && taken > max && self.bytes * holders >= taken
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
