//! Removes void and obsolete records from the disk in batches.
//!
//! A data reset drops all entries in one step, and a start may find as many void records. Queueing all their removals
//! at once would take gigabytes beyond the memory limit, and delay clients' writes. So their keys wait in a packed
//! queue, which is smaller than the entries were. The next batch goes out when the disk has confirmed the previous one.
//!
//! Correctness does not depend on this, because void records are recognized by their generation (`record`). A key with
//! a new entry is skipped, since its new record replaces the old one. If its namespace is no longer stored, there is no
//! new record, and each start skips the old one. A batch that the disk rejected is given again.
//!
//! Only `push` takes memory: the bytes of a batch are reserved while any removal waits.

use super::byte_queue::{ByteQueue, LENGTH_MAX};
use super::record::{self, STORE_KEY_BYTES_MAX};
use crate::{id::KeyHasher, time::Mono};

/// A batch ends at this many keys, or once they take this many bytes.
const BATCH: usize = 256;
const BATCH_BYTES: usize = 12 << 10;
/// The most bytes of a batch, with its last key.
const BATCH_BYTES_MAX: u64 = (BATCH_BYTES + size_of::<Vec<u8>>() + STORE_KEY_BYTES_MAX) as u64;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Removals {
    keys: ByteQueue,
    waiting: usize,
    /// The keys of the unconfirmed batch. `ticket` is that of its last removal; `None` after the disk has rejected it.
    given: Vec<Vec<u8>>,
    ticket: Option<u64>,
    not_before: Mono,
}

impl Removals {
    /// Queues the removal of the record with this key.
    pub(super) fn push(&mut self, key: &[u8]) {
        let (kind, rest) = record::without_hash(key);
        self.keys.put_length(kind.len() + rest.len());
        self.keys.put(kind);
        self.keys.put(rest);
        self.waiting += 1;
    }

    /// The most bytes that `push` adds for this key.
    pub(super) fn growth(&self, key: &[u8]) -> u64 {
        self.keys.bytes_with(LENGTH_MAX + key.len()) + BATCH_BYTES_MAX - self.bytes()
    }

    /// Whether the next batch may go to the disk now.
    #[inline]
    pub(super) fn is_due(&self, now: Mono) -> bool {
        self.len() > 0 && self.ticket.is_none() && now >= self.not_before
    }

    /// Takes the rejected batch, or else the oldest keys.
    pub(super) fn take(&mut self, hasher: &KeyHasher) -> Vec<Vec<u8>> {
        if !self.given.is_empty() {
            return std::mem::take(&mut self.given);
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while self.waiting > 0 && taken.len() < BATCH && bytes < BATCH_BYTES {
            let length = self.keys.take_length();
            let key = record::with_hash(&self.keys.take(length), hasher);
            (bytes, self.waiting) = (bytes + size_of::<Vec<u8>>() + key.len(), self.waiting - 1);
            taken.push(key);
        }
        if self.waiting == 0 {
            self.keys = ByteQueue::default();
        }
        taken
    }

    /// Tracks a batch that was given to the disk. `ticket` is that of its last removal.
    pub(super) fn follow(&mut self, ticket: u64, given: Vec<Vec<u8>>) {
        (self.ticket, self.given) = (Some(ticket), given);
    }

    /// All tickets up to `through` are stored.
    pub(super) fn on_stored(&mut self, through: u64) {
        if self.ticket.is_some_and(|ticket| ticket <= through) {
            (self.ticket, self.given) = (None, Vec::new());
        }
    }

    /// The writes from the ticket `from` on have failed. Retries the batch at `again_at`.
    pub(super) fn on_failed(&mut self, from: u64, again_at: Mono) {
        if self.ticket.take_if(|ticket| *ticket >= from).is_some() {
            self.not_before = again_at;
        }
    }

    /// Bytes held.
    pub(super) fn bytes(&self) -> u64 {
        if self.len() == 0 { 0 } else { self.keys.bytes_with(0) + BATCH_BYTES_MAX }
    }

    /// How many records are yet to be removed.
    pub(super) fn len(&self) -> usize {
        self.waiting + self.given.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, NamespaceId, NodeId};

    /// More than a batch, and less than two.
    const KEYS: usize = 300;

    #[test]
    fn what_a_disk_refused_waits_again_and_one_batch_is_out_at_a_time() {
        let (hasher, space) = (KeyHasher::new(ClusterId(7)), NamespaceId(3));
        let (mut removals, mut key) = (Removals::default(), Vec::new());
        for number in (0u32..).take(KEYS) {
            let (name, target) = (number.to_be_bytes(), NodeId(u128::from(number)));
            let hash = hasher.hash(space, &name);
            match number % 2 {
                0 => record::entry_key(&mut key, space, hash, &name),
                _ => record::hint_key(&mut key, target, space, hash, &name),
            }
            let most = removals.bytes() + removals.growth(&key);
            removals.push(&key);
            assert!(removals.bytes() <= most);
        }
        assert!(removals.is_due(Mono(0)));
        let (reserved, first) = (removals.bytes(), removals.take(&hasher));
        assert!(first.len() < KEYS && first.len() + removals.len() == KEYS);
        assert_eq!(
            record::named(&first[2]),
            Some((None, space, hasher.hash(space, &2u32.to_be_bytes()), &2u32.to_be_bytes()[..]))
        );
        assert_eq!(record::named(&first[3]).map(|(target, ..)| target), Some(Some(NodeId(3))));
        removals.follow(7, first);
        assert!(!removals.is_due(Mono(0)) && removals.bytes() > 0);
        removals.on_failed(8, Mono(5));
        assert!(!removals.is_due(Mono(9)), "those are out still");
        removals.on_failed(6, Mono(5));
        assert!(!removals.is_due(Mono(4)) && removals.is_due(Mono(5)) && removals.len() == KEYS);
        assert!(removals.bytes() <= reserved);
        for ticket in [9, 10] {
            let batch = removals.take(&hasher);
            removals.follow(ticket, batch);
            removals.on_stored(ticket - 1);
            assert!(!removals.is_due(Mono(9)));
            removals.on_stored(ticket);
        }
        assert_eq!((removals.len(), removals.bytes(), removals.is_due(Mono(9))), (0, 0, false));
    }
}
