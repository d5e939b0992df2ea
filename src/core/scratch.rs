//! Short-lived byte buffers that each thread reuses, so that a small edit allocates nothing.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// The capacity of a reused buffer. Longer contents get an allocation of their own.
const CAPACITY: usize = 256;
/// The most buffers that a thread keeps: 256 KiB.
const KEPT_MAX: usize = 1_024;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A buffer that returns to its thread's pool when it is dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scratch(Vec<u8>);

impl Scratch {
    /// A buffer with the bytes that `fill` appends to an empty vector.
    #[inline]
    pub fn filled(fill: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Self {
        Self(fill(SPARE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(CAPACITY))))
    }
}

impl From<&[u8]> for Scratch {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        if bytes.len() > CAPACITY {
            return Self(bytes.to_vec());
        }
        Self::filled(|mut buffer| {
            buffer.extend_from_slice(bytes);
            buffer
        })
    }
}

impl From<Vec<u8>> for Scratch {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl Deref for Scratch {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Scratch {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for Scratch {
    #[inline]
    fn drop(&mut self) {
        if self.0.capacity() == CAPACITY {
            self.0.clear();
            // The pool is gone while the thread ends.
            let _ = SPARE.try_with(|spare| {
                let mut spare = spare.borrow_mut();
                if spare.len() < KEPT_MAX {
                    spare.push(std::mem::take(&mut self.0));
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_buffer_is_empty_and_the_pool_is_bounded() {
        let address = Scratch::from(&b"first"[..]).as_ptr();
        let second = Scratch::from(&b"2"[..]);
        assert_eq!((second.as_ptr(), &*second), (address, &b"2"[..]));
        drop(Scratch::from(&[0; CAPACITY + 1][..]));
        assert_eq!(SPARE.with_borrow(Vec::len), 0);
        drop((0..2 * KEPT_MAX).map(|_| Scratch::from(&b""[..])).collect::<Vec<_>>());
        assert_eq!(SPARE.with_borrow(Vec::len), KEPT_MAX);
    }
}
