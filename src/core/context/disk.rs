//! Lends the replica the hints and the counters that it needs to write to the disk. `replica::durable` writes the
//! records, and knows when they are stored (replica/durable/README.md).

use super::Context;
use crate::durable::{Disk, Durability};
use crate::id::NodeId;
use crate::namespace::Ack;
use crate::outbox::ShardOutbox;
use crate::replica::Replica;
use crate::view::View;
use crate::wire::peer::KeyRef;

impl Context {
    /// The replica, and the other state that it needs to write to the disk.
    #[inline]
    pub(crate) fn with_disk<'a>(&'a mut self, out: &'a mut dyn ShardOutbox) -> (&'a mut Replica, Disk<'a>) {
        (&mut self.replica, Disk { hints: &mut self.hints, stats: &mut self.stats, out })
    }

    /// See `Replica::entry_durability`.
    #[inline]
    pub(crate) fn entry_durability(&mut self, ack: Ack, key: &KeyRef<'_>, out: &mut dyn ShardOutbox) -> Durability {
        let (replica, mut disk) = self.with_disk(out);
        replica.entry_durability(ack, key, &mut disk)
    }

    /// See `Replica::hint_durability`.
    pub(crate) fn hint_durability(
        &mut self,
        ack: Ack,
        target: NodeId,
        key: &KeyRef<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Durability {
        let (replica, mut disk) = self.with_disk(out);
        replica.hint_durability(ack, target, key, &mut disk)
    }

    /// See `Replica::store_changes`.
    pub(crate) fn store_changes(&mut self, out: &mut dyn ShardOutbox) {
        let (replica, mut disk) = self.with_disk(out);
        replica.store_changes(&mut disk);
    }

    /// See `Ownership::sync_drops`.
    pub(crate) fn sync_drops(&mut self, out: &mut dyn ShardOutbox) {
        let mut disk = Disk { hints: &mut self.hints, stats: &mut self.stats, out };
        self.ownership.sync_drops(self.now.mono, |barrier| self.replica.is_synced_through(barrier, &mut disk));
    }

    /// See `Replica::is_moved_synced`.
    pub(crate) fn is_moved_synced(&mut self, view: &View, out: &mut dyn ShardOutbox) -> bool {
        let has_received = self.ownership.has_wanted();
        let (replica, mut disk) = self.with_disk(out);
        replica.is_moved_synced(view, has_received, &mut disk)
    }
}
