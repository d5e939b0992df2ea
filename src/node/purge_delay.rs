//! Sets how long mimalloc keeps freed pages before it returns them to the system.
//!
//! It is a second at most. What the shards and the store free in that time stays resident, and that follows the write
//! rate, while the process's allowance beside `memory.limit` follows the limit. So the delay follows the limit too. A
//! shorter delay costs page faults, so a node of 1000 MiB or more keeps that second.

use libmimalloc_sys::{
    mi_option_arena_purge_min_size, mi_option_arena_purge_mult, mi_option_get, mi_option_purge_delay,
    mi_option_set_default,
};
use std::ffi::c_long;

/// Each so many bytes of `memory.limit` allow a millisecond.
const BYTES_PER_MILLISECOND: u64 = 1 << 20;
/// The shortest free range that is returned, in KiB. Where the system has huge pages, mimalloc would wait for a whole
/// one, although the process refuses them. Most freed segments would then stay resident.
const RANGE_KIB_MIN: c_long = 64;

/// Shortens the delay for a node with this `memory.limit`, unless `MIMALLOC_PURGE_DELAY` sets it. Call it before the
/// node's threads start.
#[allow(unsafe_code, reason = "mimalloc has no safe interface to its options")]
pub(crate) fn fit_to(limit: u64) {
    // With a delay of 0 mimalloc would never return the pages that already wait.
    let fitting = c_long::try_from(limit / BYTES_PER_MILLISECOND).unwrap_or(c_long::MAX).max(1);
    // SAFETY: the options exist. Each is one word of C, and any value that another thread reads is valid.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, fitting.min(mi_option_get(mi_option_purge_delay)));
        // mimalloc multiplies the delay by this, and by 4 if it is not set.
        mi_option_set_default(mi_option_arena_purge_mult, 1);
        mi_option_set_default(mi_option_arena_purge_min_size, RANGE_KIB_MIN);
    }
}

#[cfg(test)]
#[allow(unsafe_code, reason = "the test reads options of mimalloc")]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_node_shortens_the_delay() {
        let delay_at = |mib: u64| {
            fit_to(mib << 20);
            // SAFETY: the options exist, and no other test sets them.
            unsafe { mi_option_get(mi_option_purge_delay) * mi_option_get(mi_option_arena_purge_mult) }
        };
        assert_eq!([4096, 1024, 256, 32, 0].map(delay_at), [1000, 1000, 256, 32, 1]);
    }
}
