//! Proves that the disk has no flushed record left, before a flush timestamp retires (region_links/README.md, "Local
//! flushes").
//!
//! Until then a flushed record is void by its version, so its removal may be lost. This part remembers where that may
//! have happened. Only the next start finds and removes such records.

use super::{Disk, Replica, log::RecordKey};
use crate::{id::NamespaceId, value::Hlc};
use std::collections::BTreeMap;

/// The records that may be on the disk although the memory does not know them.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// The ticket of the last removal that `WriteLog` does not track.
    last_removal: u64,
    has_lost_removal: bool,
    /// For each namespace, the oldest record that did not fit in memory at the start.
    unloaded: BTreeMap<NamespaceId, Hlc>,
}

impl Leftovers {
    pub(super) fn on_removal(&mut self, ticket: u64) {
        self.last_removal = ticket;
    }

    /// The writes from the ticket `from` on have failed.
    pub(super) fn on_failed(&mut self, from: u64) {
        self.has_lost_removal |= self.last_removal >= from.max(1);
    }

    pub(super) fn on_unloaded(&mut self, namespace: NamespaceId, version: Hlc) {
        let oldest = self.unloaded.entry(namespace).or_insert(version);
        *oldest = version.min(*oldest);
    }
}

impl Replica {
    /// Whether the records of a namespace up to `mark` are removed, and that is synced. Call it after the memory is
    /// swept. It keeps the ticket of its barrier in `barrier`.
    pub(crate) fn is_flush_synced(
        &mut self,
        namespace: NamespaceId,
        mark: Hlc,
        barrier: &mut Option<u64>,
        disk: &mut Disk<'_>,
    ) -> bool {
        if !self.config.disk || !self.ack_of(namespace).is_durable() {
            return true;
        }
        let Leftovers { has_lost_removal, unloaded, .. } = &self.durable.leftovers;
        if *has_lost_removal || unloaded.get(&namespace).is_some_and(|oldest| *oldest <= mark) {
            return false;
        }
        if barrier.is_none() && self.durable.removals.len() == 0 && !self.has_records_to_hold() {
            self.store_changes(disk);
            for (slot, partition) in self.table.take_risen(usize::MAX) {
                self.store_record(RecordKey::Watermarks(slot, partition), disk);
            }
            self.store_record(RecordKey::Barrier, disk);
            *barrier = Some(self.durable.log.last());
        }
        barrier.is_some_and(|barrier| self.durable.log.is_synced(barrier))
    }
}
