//! The lock around a shard. The shard's thread holds it during each batch. Between batches, a caller in this process
//! may take it to read and write on its own thread.
//!
//! Invariants:
//! - Readers share the lock, and a writer holds it alone.
//! - The shard's thread waits about a millisecond at most, however many callers there are.
//! - A caller waits 0.2 ms at most. If the shard is busy for longer, the caller sends a request instead.
//! - No caller uses a shard whose thread has ended or panicked.
//!
//! So a local cache hit involves no other thread, and neither does a write that this node decides alone.
//! `tests::local_reads` tests this.

use crate::shared::{Shared, Stopped, shard_clock::ShardClock};
use crate::telemetry::request_stats::RequestStats;
use meshwork_core::shard::Shard;
use meshwork_core::time::{Mono, Now, Wall};
use parking_lot::{ArcRwLockWriteGuard, RawRwLock, RwLock};
use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

/// The lock timeout of `close`. No lookup or write takes this long.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);
/// The lock timeout of a caller. Most calls and batches are shorter, even if the system preempts them. Sending a
/// request takes longer when all cores are busy, and its batch would push other callers to send requests too.
const WAIT: Duration = Duration::from_micros(200);
/// A caller spins for this long, then sleeps until the shard is free. The lock's holder may need the caller's core.
const SPIN: Duration = Duration::from_micros(20);
/// Longest pause between two tries, in spin-loop iterations: about 0.5 µs.
const PAUSE_MAX: u32 = 16;
/// After a caller has timed out, the shard counts as busy for this long. Callers then send requests without waiting.
const SKIP_WAIT_FOR: Duration = Duration::from_millis(5);
/// The lock is not fair. After the shard's thread has waited this long, callers that write leave the lock to it.
const STARVED_AFTER: Duration = Duration::from_micros(500);

type ThreadGuard = ArcRwLockWriteGuard<RawRwLock, Option<LockedShard>>;

/// The data behind the lock.
pub(crate) struct LockedShard {
    pub(crate) shard: Shard,
    /// Counts the requests that callers ran on their own threads.
    pub(crate) request_stats: RequestStats,
}

/// The lock of one shard. It holds `None` before the shard is restored, and after its thread has ended.
#[derive(Clone, Default)]
pub(crate) struct ShardLock {
    shard: Arc<RwLock<Option<LockedShard>>>,
    /// Callers do not wait for the lock before this `Mono`.
    skip_wait_until: Arc<AtomicU64>,
    /// The shard's thread has waited for `STARVED_AFTER`.
    is_starved: Arc<AtomicBool>,
    /// See `Shard::largest_value`.
    largest_value: Arc<OnceLock<Arc<AtomicU32>>>,
    clock: Arc<ShardClock>,
}

impl fmt::Debug for ShardLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShardLock")
    }
}

impl ShardLock {
    /// No value in the shard has more bytes. This does not take the lock.
    #[inline]
    pub(crate) fn largest_value(&self) -> usize {
        self.largest_value.get().map_or(0, |bytes| bytes.load(Ordering::Relaxed) as usize)
    }

    /// The time that decides on expiry in the shard. This does not take the lock.
    pub(crate) fn clock(&self, mono: Mono) -> Option<Wall> {
        self.clock.at(mono)
    }

    /// Runs `work` on this thread with exclusive access; `None` if the shard is busy.
    #[inline]
    pub(crate) fn try_with<T>(&self, shared: &Shared, work: impl FnOnce(&mut LockedShard) -> Option<T>) -> Option<T> {
        if self.is_starved() {
            return None;
        }
        // `try_write` fails while others read. `try_write_for` keeps new readers out, so it succeeds soon.
        let again = || {
            // This test only reads the lock, so it does not slow the holder.
            if self.shard.is_locked_exclusive() { None } else { self.shard.try_write_for(SPIN) }
        };
        let mut locked =
            self.shard.try_write().or_else(|| self.wait(shared, again, || self.shard.try_write_for(WAIT)))?;
        let locked = locked.as_mut()?;
        guarded(shared, || work(locked))
    }

    /// Runs `read_shard` on this thread with shared access; `None` if the shard is busy.
    #[inline]
    pub(crate) fn try_share<T>(
        &self,
        shared: &Shared,
        read_shard: impl FnOnce(&LockedShard) -> Option<T>,
    ) -> Option<T> {
        let read = || self.shard.try_read();
        let locked = read().or_else(|| self.wait(shared, read, || self.shard.try_read_for(WAIT)))?;
        let locked = locked.as_ref()?;
        guarded(shared, || read_shard(locked))
    }

    /// As `try_share`, without waiting.
    #[inline]
    pub(crate) fn share_now<T>(
        &self,
        shared: &Shared,
        read_shard: impl FnOnce(&LockedShard) -> Option<T>,
    ) -> Option<T> {
        let locked = self.shard.try_read()?;
        let locked = locked.as_ref()?;
        guarded(shared, || read_shard(locked))
    }

    /// Applies the accesses that readers have buffered to the shard's eviction policy.
    #[cold]
    pub(crate) fn take_uses(&self) {
        // This call keeps new readers out, so it ends soon.
        if let Some(mut locked) = self.shard.try_write_for(SPIN)
            && let Some(locked) = &mut *locked
        {
            locked.shard.take_uses();
        }
    }

    /// Waits briefly for the lock: spins on `lock` first, then blocks in `sleep`.
    #[cold]
    fn wait<T>(&self, shared: &Shared, lock: impl Fn() -> Option<T>, sleep: impl Fn() -> Option<T>) -> Option<T> {
        let begun = shared.clocks.mono();
        if begun.0 < self.skip_wait_until.load(Ordering::Relaxed) {
            return None;
        }
        let mut pause = 1;
        while shared.clocks.mono().since(begun) < SPIN {
            // Each try takes the lock's cache line from its holder, so there are pauses between them.
            (0..pause).for_each(|_| std::hint::spin_loop());
            pause = (pause * 2).min(PAUSE_MAX);
            if let Some(locked) = lock() {
                return Some(locked);
            }
        }
        let locked = sleep();
        if locked.is_none() {
            self.skip_wait_until.store((shared.clocks.mono() + SKIP_WAIT_FOR).0, Ordering::Relaxed);
        }
        locked
    }

    /// Whether the shard's thread has waited so long that callers leave the lock to it.
    #[inline]
    pub(crate) fn is_starved(&self) -> bool {
        self.is_starved.load(Ordering::Relaxed)
    }

    /// Takes the lock for the shard's thread.
    #[inline]
    fn take(&self) -> ThreadGuard {
        self.shard.try_write_arc_for(STARVED_AFTER).unwrap_or_else(|| {
            self.is_starved.store(true, Ordering::Relaxed);
            let guard = self.shard.write_arc();
            self.is_starved.store(false, Ordering::Relaxed);
            guard
        })
    }

    /// Frees the shard after its thread has ended. After a panic the lock may stay held permanently.
    pub(crate) fn close(&self) {
        if let Some(mut shard) = self.shard.try_write_for(CLOSE_WITHIN) {
            *shard = None;
        }
    }
}

/// Stops the node if `work` panics.
#[inline]
pub(crate) fn guarded<T>(shared: &Shared, work: impl FnOnce() -> Option<T>) -> Option<T> {
    let broken = StopOnPanic { shared };
    let done = work();
    std::mem::forget(broken);
    done
}

/// Stops the node when dropped, which happens only in a panic. A caller that panics inside a shard may leave it
/// inconsistent.
struct StopOnPanic<'a> {
    shared: &'a Shared,
}

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        let message = "it was using a shard; its message stands above in the log".to_owned();
        self.shared.stop(Stopped::Panicked { thread: "of a caller".to_owned(), message });
        self.shared.panicked();
    }
}

/// The worker's handle on its shard. It takes the lock when a batch begins, and releases it when the batch ends.
pub(crate) struct ShardGuard {
    lock: ShardLock,
    guard: Option<ThreadGuard>,
}

impl ShardGuard {
    /// Puts `shard` behind `lock`, and holds it.
    pub(crate) fn new(lock: ShardLock, shard: Shard) -> Self {
        lock.largest_value.get_or_init(|| shard.largest_value());
        let mut guard = lock.shard.write_arc();
        *guard = Some(LockedShard { shard, request_stats: RequestStats::default() });
        Self { lock, guard: Some(guard) }
    }

    /// Takes the lock for a batch.
    #[inline]
    pub(crate) fn take(&mut self) {
        if self.guard.is_none() {
            self.guard = Some(self.lock.take());
        }
    }

    /// Whether a batch holds the lock.
    #[inline]
    pub(crate) fn is_taken(&self) -> bool {
        self.guard.is_some()
    }

    /// The statistics of requests that callers ran on their own threads.
    pub(crate) fn request_stats(&mut self) -> &mut RequestStats {
        &mut self.guard.as_mut().and_then(|guard| guard.as_mut()).expect(HELD).request_stats
    }

    /// Shows the shard's mesh time to other threads.
    #[inline]
    pub(crate) fn publish_mesh_time(&self, now: Now) {
        self.lock.clock.set_mesh_time(self.wall(now), now.mono);
    }

    /// Releases the lock after a batch.
    #[inline]
    pub(crate) fn release(&mut self) {
        if self.is_taken() {
            self.lock.clock.set_latest(self.latest_clock());
        }
        self.guard = None;
    }
}

const HELD: &str = "a batch that has begun holds its shard";

impl Deref for ShardGuard {
    type Target = Shard;

    #[inline]
    fn deref(&self) -> &Shard {
        &self.guard.as_ref().and_then(|guard| guard.as_ref()).expect(HELD).shard
    }
}

impl DerefMut for ShardGuard {
    #[inline]
    fn deref_mut(&mut self) -> &mut Shard {
        &mut self.guard.as_mut().and_then(|guard| guard.as_mut()).expect(HELD).shard
    }
}
