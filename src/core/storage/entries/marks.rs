//! Lease marks: four bits of a record, which say in which lease terms a quorum read has confirmed the entry
//! (context/leases/README.md, "Confirmation").
//!
//! Invariant: no record of a partition has the mark that `new_mark` returns for it.

use super::Entries;
use crate::id::{KeyHash, PartitionId};
use crate::storage::NamespaceSlot;
use crate::storage::record::{Header, MARK_MAX};
use std::num::NonZeroU8;

/// The mark of the confirmed entries of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(pub(in crate::storage) NonZeroU8);

impl Entries {
    /// A mark that no entry of the partition has. Each fifteenth call walks the partition to clear the old marks.
    pub(in crate::storage) fn new_mark(&mut self, partition: PartitionId) -> Mark {
        if self.last_marks.is_empty() {
            // The partitions begin at different marks, so that they are not all walked at once.
            self.last_marks = (0..MARK_MAX).cycle().take(self.placement.count()).collect();
        }
        let local = self.placement.local_partition(partition);
        if self.last_marks[local] == MARK_MAX {
            self.last_marks[local] = 0;
            for handle in self.index.values(local) {
                let record = self.log.record_mut(handle);
                Header::read(record).set_mark(record, None);
            }
        }
        let mark = NonZeroU8::MIN.saturating_add(self.last_marks[local]);
        self.last_marks[local] = mark.get();
        Mark(mark)
    }

    /// Removes the mark from the entry under a key hash.
    pub(in crate::storage) fn clear_mark(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        if let Some(handle) = self.find_by_hash(slot, hash) {
            let record = self.log.record_mut(handle);
            Header::read(record).set_mark(record, None);
        }
    }

    /// Marks the entry of a key, if there is one. A record that replaces it inherits the mark.
    pub(in crate::storage) fn set_mark(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], mark: Mark) {
        if let Some(handle) = self.find_valid(slot, hash.0, key) {
            let record = self.log.record_mut(handle);
            Header::read(record).set_mark(record, Some(mark));
        }
    }
}
