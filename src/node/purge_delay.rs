//! Sets how long mimalloc keeps freed pages before it returns them to the system.
//!
//! Its default is a second. What the shards and the store free in that time stays resident, and that follows the write
//! rate, while the process's allowance beside `memory.limit` follows the limit. So the delay follows the limit too. A
//! shorter delay costs page faults, so a node of 1000 MiB or more keeps the default.

use libmimalloc_sys::{mi_option_get, mi_option_purge_delay, mi_option_set_default};
use std::ffi::c_long;

/// Each so many bytes of `memory.limit` allow a millisecond.
const BYTES_PER_MILLISECOND: u64 = 1 << 20;

/// Shortens the delay for a node with this `memory.limit`, unless `MIMALLOC_PURGE_DELAY` sets it. Call it before the
/// node's threads start.
#[allow(unsafe_code, reason = "mimalloc has no safe interface to its options")]
pub(crate) fn fit_to(limit: u64) {
    // With a delay of 0 mimalloc would never return the pages that already wait.
    let fitting = c_long::try_from(limit / BYTES_PER_MILLISECOND).unwrap_or(c_long::MAX).max(1);
    // SAFETY: the option exists. It is one word of C, and any value that another thread reads is a valid delay.
    unsafe { mi_option_set_default(mi_option_purge_delay, fitting.min(mi_option_get(mi_option_purge_delay))) };
}

#[cfg(test)]
#[allow(unsafe_code, reason = "the test reads an option of mimalloc")]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_node_shortens_the_delay() {
        let delay_at = |mib: u64| {
            fit_to(mib << 20);
            // SAFETY: the option exists, and no other test sets it.
            unsafe { mi_option_get(mi_option_purge_delay) }
        };
        // The default is 1000 ms.
        assert_eq!([4096, 1024, 256, 32, 0].map(delay_at), [1000, 1000, 256, 32, 1]);
    }
}
