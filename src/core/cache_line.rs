//! Loads memory into the processor's cache before it is needed.

/// Begins to load the cache line of `value`, and does not wait for it.
#[cfg(target_arch = "x86_64")]
#[inline]
pub(crate) fn prefetch<T: Copy>(value: &T) {
    safe_arch::prefetch_t0(value);
}

/// Other processors have no prefetch instruction in safe Rust. Several plain loads still overlap.
#[cfg(not(target_arch = "x86_64"))]
#[inline]
pub(crate) fn prefetch<T: Copy>(value: &T) {
    std::hint::black_box(*value);
}
