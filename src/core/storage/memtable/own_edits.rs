//! Remembers which typed values still have all edits of this process, so that it may continue its run in them.
//!
//! A record that replaces a flagged one inherits the flag, because a join keeps all edits. An evicted or dropped record
//! loses it: the copy that comes back from another owner may lack this process's last edit.

use super::Memtable;
use crate::{
    id::KeyHash,
    storage::{NamespaceSlot, record::Header, segments::Handle},
};

impl Memtable {
    /// This process has begun a run in the value of this key.
    pub(crate) fn set_own_edits(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        if let Some(handle) = self.find_valid(slot, hash.0, key) {
            self.flag_own_edits(handle);
        }
    }

    /// Whether this shard has held the key without a break since `set_own_edits`.
    pub(crate) fn has_own_edits(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> bool {
        self.find_valid(slot, hash.0, key).is_some_and(|handle| Header::read(self.log.record(handle)).has_own_edits())
    }

    /// The record at `new` replaces `old`.
    #[inline]
    pub(super) fn inherit_own_edits(&mut self, old: &Header, new: Handle) {
        if old.has_own_edits() {
            self.flag_own_edits(new);
        }
    }

    fn flag_own_edits(&mut self, handle: Handle) {
        let record = self.log.record_mut(handle);
        Header::read(record).set_own_edits(record);
    }
}
