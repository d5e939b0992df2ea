//! An allocator that returns the memory of evicted entries to the system when clients need it.
//!
//! An allocator keeps a freed segment of the memtable for blocks of the same size. The small buffers of clients would
//! then take new memory, although the shard has evicted entries for them. It also keeps the long buffers of replies
//! for a second, for each thread, so that they would add up beyond the budget of replies.

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
};

/// The sizes of the memtable's segments in a shard of 8 MiB or more. Each is a multiple of every page size.
const SEGMENT_BYTES: [usize; 3] = [64 << 10, 128 << 10, 256 << 10];
/// Every block of this size or more is released too.
const LONG_BYTES: usize = SEGMENT_BYTES[2];
/// A shard evicts in the background, and has made up for a growth after this many ticks.
const RELEASE_TICKS: u8 = 3;

thread_local! {
    /// The ticks for which this thread still releases the segments and long blocks that it frees.
    static TICKS_LEFT: Cell<u8> = const { Cell::new(0) };
}

/// The memory of clients has grown, or is short. For a moment, the segments and long blocks that this thread frees
/// leave the resident memory, if the program uses a [`Releasing`].
pub(crate) fn begin_releasing() {
    TICKS_LEFT.set(RELEASE_TICKS);
}

/// A shard's thread calls it at each tick.
pub(crate) fn tick() {
    TICKS_LEFT.set(TICKS_LEFT.get().saturating_sub(1));
}

/// Wraps the global allocator of a program that runs a node.
#[doc(hidden)]
#[derive(Debug)]
pub struct Releasing<A>(pub A);

#[allow(unsafe_code, reason = "an allocator cannot be written without it")]
// SAFETY: each call goes to `A` unchanged. `dealloc` only discards the content of a block that it is about to free.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Releasing<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let is_released = |size| size >= LONG_BYTES || SEGMENT_BYTES.contains(&size);
        if layout.size() >= SEGMENT_BYTES[0] && is_released(layout.size()) && TICKS_LEFT.get() > 0 {
            // SAFETY: `sysconf` has no preconditions.
            let page = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(SEGMENT_BYTES[0]);
            let skipped = block.addr().next_multiple_of(page) - block.addr();
            let length = layout.size().saturating_sub(skipped) / page * page;
            // SAFETY: the whole pages of the range lie inside the block, whose content nothing reads any more.
            unsafe { libc::madvise(block.wrapping_add(skipped).cast(), length, libc::MADV_DONTNEED) };
        }
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.dealloc(block, layout) }
    }
}
