//! The hash table of a shard's locks, intents and attempts. While a large transaction commits, every request
//! looks up its key here.

use crate::id::KeyHash;
use hashbrown::HashTable;

/// The table shrinks when its capacity exceeds this multiple of its entries.
const SPARE_FACTOR: usize = 8;
/// The table keeps this capacity, so that small transactions do not resize it.
pub(super) const KEPT_ENTRIES: usize = 256;

/// A map from key hashes. Its values are boxed, so that a resize moves only 16 bytes for each.
#[derive(Debug)]
pub(crate) struct LockTable<T>(HashTable<(KeyHash, Box<T>)>);

impl<T> Default for LockTable<T> {
    fn default() -> Self {
        Self(HashTable::new())
    }
}

/// The high bits of a key hash choose its shard, so the table must not rely on them.
#[inline]
pub(super) fn spread(hash: KeyHash) -> u64 {
    hash.0.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl<T> LockTable<T> {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn get(&self, hash: KeyHash) -> Option<&T> {
        if self.is_empty() { None } else { self.0.find(spread(hash), |it| it.0 == hash).map(|it| &*it.1) }
    }

    pub(crate) fn get_mut(&mut self, hash: KeyHash) -> Option<&mut T> {
        self.0.find_mut(spread(hash), |it| it.0 == hash).map(|it| &mut *it.1)
    }

    pub(crate) fn get_or_insert_with(&mut self, hash: KeyHash, new: impl FnOnce() -> T) -> &mut T {
        let entry = self.0.entry(spread(hash), |it| it.0 == hash, |it| spread(it.0));
        &mut entry.or_insert_with(|| (hash, Box::new(new()))).into_mut().1
    }

    /// Adds the value of a key that has none.
    pub(crate) fn insert(&mut self, hash: KeyHash, value: T) {
        debug_assert!(self.get(hash).is_none(), "a key has one value");
        self.0.insert_unique(spread(hash), (hash, Box::new(value)), |it| spread(it.0));
    }

    /// The keys of the values that `selects`, in their order.
    pub(crate) fn hashes(&self, selects: impl Fn(&T) -> bool) -> Vec<KeyHash> {
        let mut hashes = Vec::from_iter(self.iter().filter(|(_, value)| selects(value)).map(|(hash, _)| hash));
        hashes.sort_unstable();
        hashes
    }

    /// The values, in no useful order.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, value)| &mut **value)
    }

    pub(crate) fn remove(&mut self, hash: KeyHash) -> Option<T> {
        let ((_, value), _) = self.0.find_entry(spread(hash), |it| it.0 == hash).ok()?.remove();
        if self.0.capacity() > (2 * KEPT_ENTRIES).max(SPARE_FACTOR * self.len()) {
            self.0.shrink_to(KEPT_ENTRIES.max(2 * self.len()), |it| spread(it.0));
        }
        Some(*value)
    }

    /// The entries, in no useful order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyHash, &T)> {
        self.0.iter().map(|(hash, value)| (*hash, &**value))
    }
}
