//! Empty vectors that each thread reuses, so that a short pipeline allocates nothing.

use std::{cell::RefCell, thread::LocalKey};

/// An element whose vectors are reused; see `reuse!`.
pub(crate) trait Reused: Sized + 'static {
    /// Longer vectors are freed.
    const CAPACITY_MAX: usize;
    /// The most vectors that a thread keeps.
    const KEPT_MAX: usize;

    fn pool() -> &'static LocalKey<RefCell<Vec<Vec<Self>>>>;
}

/// Implements `Reused`.
macro_rules! reuse {
    ($element:ty, capacity_max = $capacity:expr, kept_max = $kept:expr) => {
        impl $crate::spare::Reused for $element {
            const CAPACITY_MAX: usize = $capacity;
            const KEPT_MAX: usize = $kept;

            #[inline]
            fn pool() -> &'static std::thread::LocalKey<std::cell::RefCell<Vec<Vec<Self>>>> {
                thread_local! {
                    static POOL: std::cell::RefCell<Vec<Vec<$element>>> = const { std::cell::RefCell::new(Vec::new()) };
                }
                &POOL
            }
        }
    };
}
pub(crate) use reuse;

/// An empty vector, which may have capacity.
#[inline]
pub(crate) fn take<T: Reused>() -> Vec<T> {
    T::pool().with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Drops the elements, and keeps the vector for `take`.
#[inline]
pub(crate) fn give_back<T: Reused>(mut vector: Vec<T>) {
    if (1..=T::CAPACITY_MAX).contains(&vector.capacity()) {
        vector.clear();
        T::pool().with_borrow_mut(|pool| {
            if pool.len() < T::KEPT_MAX {
                pool.push(vector);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    reuse!(u8, capacity_max = 4, kept_max = 2);

    #[test]
    fn only_a_few_short_vectors_are_kept_and_they_come_back_empty() {
        [5, 1, 2, 3].into_iter().for_each(|length| give_back(vec![7u8; length]));
        let taken = [(); 3].map(|()| take::<u8>());
        assert_eq!(taken.each_ref().map(Vec::capacity), [2, 1, 0]);
        assert!(taken.iter().all(Vec::is_empty));
    }
}
