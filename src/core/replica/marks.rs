//! The replica's part in leased reads: the marks of confirmed entries, and the uses that other owners report.

use super::Replica;
use crate::id::{KeyHash, PartitionId};
use crate::storage::{Mark, NamespaceSlot, Prefetched};
use crate::value::{Entry, Hlc};
use crate::wire::peer::KeyRef;

impl Replica {
    /// A mark that no entry of the partition has.
    pub(crate) fn new_mark(&mut self, partition: PartitionId) -> Mark {
        self.table.new_mark(partition)
    }

    /// Marks the entry of a key. Later writes keep the mark, and an eviction drops it.
    pub(crate) fn set_mark(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, mark: Mark) {
        self.table.set_mark(slot, key.hash, key.key, mark);
    }

    /// Removes the mark from the entry under a key hash.
    pub(crate) fn clear_mark(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        self.table.clear_mark(slot, hash);
    }

    /// The entry of a key if it has this mark, and whether `count_use` would change nothing.
    #[inline]
    pub(crate) fn get_marked(&self, slot: NamespaceSlot, key: &KeyRef<'_>, mark: Mark) -> Option<(Entry<'_>, bool)> {
        self.table.get_shared(slot, key.hash, key.key, (Prefetched::default(), Some(mark)))
    }

    /// Counts a use of an entry for eviction.
    pub(crate) fn count_use(&mut self, hash: KeyHash) {
        self.table.touch(hash);
    }

    /// Counts a use of an entry that another owner has served.
    pub(crate) fn touch_for_peer(&mut self, hash: KeyHash) {
        self.count_use(hash);
        self.sample_use(hash);
    }

    /// This replica has forgotten no version above this reading, unless it keeps a ghost.
    pub(crate) fn highest_watermark(&self) -> Hlc {
        self.table.highest_watermark()
    }
}
