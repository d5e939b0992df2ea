//! An allocator that returns the memory of evicted entries to the system when clients need it.
//!
//! An allocator keeps a freed segment of the memtable for blocks of the same size. The small buffers of clients would
//! then take new memory, although the shard has evicted entries for them. It also keeps the long buffers of replies
//! for a second, for each thread, so that they would add up beyond the budget of replies.
//!
//! quinn asks for 13 MB of zeroes for each socket, and uses a fraction of them. An allocator that reuses memory writes
//! these zeroes, which makes all pages resident. On Linux the kernel supplies them instead, when a page is first used.

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    ops::Range,
};

/// The sizes of the memtable's segments in a shard of 8 MiB or more. Each is a multiple of every page size.
const SEGMENT_BYTES: [usize; 3] = [64 << 10, 128 << 10, 256 << 10];
/// Every block of this size or more is released too.
const LONG_BYTES: usize = SEGMENT_BYTES[2];
/// The kernel zeroes blocks of this size or more. It is above the largest record, whose pages are all used at once.
const SPARSE_BYTES: usize = 9 << 20;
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

/// The size of a page of memory.
#[allow(unsafe_code, reason = "the standard library does not tell the page size")]
pub(crate) fn page_bytes() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(SEGMENT_BYTES[0])
}

/// Returns the whole pages of a block to the system. The result is their range in the block; it is empty if the system
/// has refused.
///
/// # Safety
/// `block` has `size` bytes, which are at least one page, and nothing needs their content.
#[allow(unsafe_code, reason = "it is a system call on raw memory")]
unsafe fn discard(block: *mut u8, size: usize) -> Range<usize> {
    let page = page_bytes();
    let skipped = block.addr().next_multiple_of(page) - block.addr();
    let length = size.saturating_sub(skipped) / page * page;
    // SAFETY: the whole pages of the range lie inside the block.
    let result = unsafe { libc::madvise(block.wrapping_add(skipped).cast(), length, libc::MADV_DONTNEED) };
    if result == 0 { skipped..skipped + length } else { 0..0 }
}

/// Wraps the global allocator of a program that runs a node. `A` must hand out private anonymous memory.
#[doc(hidden)]
#[derive(Debug)]
pub struct Releasing<A>(pub A);

#[allow(unsafe_code, reason = "an allocator cannot be written without it")]
// SAFETY: all blocks come from `A` and return to it. Only the content of a new block, or of one that is about to be
// freed, is discarded.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Releasing<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() < SPARSE_BYTES || !cfg!(target_os = "linux") {
            // SAFETY: the caller keeps the same contract.
            return unsafe { self.0.alloc_zeroed(layout) };
        }
        // SAFETY: the caller keeps the same contract.
        let block = unsafe { self.0.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the block is new, and both writes lie inside it. Linux reads discarded pages of private anonymous
            // memory as zeroes.
            unsafe {
                let zeroed = discard(block, layout.size());
                block.write_bytes(0, zeroed.start);
                block.add(zeroed.end).write_bytes(0, layout.size() - zeroed.end);
            }
        }
        block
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
            // SAFETY: nothing reads the content of the block any more.
            unsafe { discard(block, layout.size()) };
        }
        // SAFETY: the caller keeps the same contract.
        unsafe { self.0.dealloc(block, layout) }
    }
}

#[cfg(test)]
#[allow(unsafe_code, reason = "the test calls an allocator")]
mod tests {
    use super::*;
    use std::alloc::System;

    /// Hands out used memory that begins and ends inside a page.
    struct Dirty;

    const OFFSET: usize = 100;

    fn padded(layout: Layout) -> Layout {
        Layout::from_size_align(layout.size() + OFFSET, 1).unwrap()
    }

    // SAFETY: each block lies inside a block of `System`. The test asks for no alignment.
    unsafe impl GlobalAlloc for Dirty {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            // SAFETY: the padded block has these bytes.
            unsafe {
                let block = System.alloc(padded(layout)).add(OFFSET);
                block.write_bytes(0xff, layout.size());
                block
            }
        }

        unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
            // SAFETY: `alloc` has added the offset.
            unsafe { System.dealloc(block.sub(OFFSET), padded(layout)) }
        }
    }

    #[test]
    fn a_sparse_block_is_all_zeroes_also_where_it_shares_a_page() {
        let layout = Layout::from_size_align(SPARSE_BYTES + 7, 1).unwrap();
        // SAFETY: the block is read within its size, and freed once.
        unsafe {
            let block = Releasing(Dirty).alloc_zeroed(layout);
            assert!(std::slice::from_raw_parts(block, layout.size()) == vec![0; layout.size()]);
            Releasing(Dirty).dealloc(block, layout);
        }
    }
}
