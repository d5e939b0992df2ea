//! An allocator that returns the memory of evicted entries to the system when clients need it.
//!
//! An allocator keeps a freed segment of the memtable for blocks of the same size. The small buffers of clients would
//! then take new memory, although the shard has evicted entries for them.

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
};

/// Smaller blocks are never released. It is a multiple of every page size.
const BLOCK_BYTES_MIN: usize = 64 << 10;

thread_local! {
    static RELEASES: Cell<bool> = const { Cell::new(false) };
}

/// Runs `evict`. The large blocks that it frees leave the resident memory, if the program uses a [`Releasing`].
pub(crate) fn releasing<T>(evict: impl FnOnce() -> T) -> T {
    RELEASES.set(true);
    let result = evict();
    RELEASES.set(false);
    result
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
        if layout.size() >= BLOCK_BYTES_MIN && RELEASES.get() {
            // SAFETY: `sysconf` has no preconditions.
            let page = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(BLOCK_BYTES_MIN);
            let skipped = block.addr().next_multiple_of(page) - block.addr();
            let length = layout.size().saturating_sub(skipped) / page * page;
            // SAFETY: the whole pages of the range lie inside the block, whose content nothing reads any more.
            unsafe { libc::madvise(block.wrapping_add(skipped).cast(), length, libc::MADV_DONTNEED) };
        }
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.dealloc(block, layout) }
    }
}
