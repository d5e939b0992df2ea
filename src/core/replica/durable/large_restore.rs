//! Rebuilds large collections from the logs of an earlier process (`large_log`).
//!
//! The driver passes the pieces in any order, so they wait here until their root is loaded. They do not count against
//! the memory limit: each is freed as it enters the B-tree. Pieces that no root names are removed from the disk.
//! Those of a root that did not fit into memory stay there with it, for a later start.

use super::Replica;
use super::large_log::Series;
use super::record::{self, PieceId};
use crate::id::{KeyHash, NamespaceId};
use crate::storage::{LargeChange, Lookup, NamespaceSlot, Put, Reserve};
use crate::time::Now;
use crate::value::crdt::Reader;
use crate::value::large::{Header, Large, without_deltas};
use crate::value::{Entry, OwnedEntry};
use crate::wire::peer::KeyRef;
use std::collections::{BTreeMap, BTreeSet};

/// How far a collection was loaded.
pub(crate) enum Loaded {
    /// The budget is spent. Load the same root again.
    Partly,
    /// It was put into the memtable.
    Stored(Put),
    /// The memtable has an entry for the key already, which must be joined with this one.
    ToJoin(OwnedEntry, Box<Large>),
    /// A piece of its checkpoint is missing.
    Damaged,
}

/// A collection that is being loaded.
#[derive(Debug)]
struct Loading {
    entry: OwnedEntry,
    large: Large,
    /// The pieces of the checkpoint and of the changes that were loaded.
    series: [Series; 2],
    changes_bytes: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct RestoredLogs {
    pieces: BTreeMap<PieceId, Vec<u8>>,
    loading: BTreeMap<(KeyHash, NamespaceId), Loading>,
    /// Collections that did not fit into memory. Their pieces stay on the disk.
    unloaded: BTreeSet<(KeyHash, NamespaceId)>,
}

impl RestoredLogs {
    pub(super) fn push(&mut self, id: PieceId, bytes: &[u8]) {
        self.pieces.insert(id, bytes.to_vec());
    }

    /// This process does not load a root, or not to its end.
    pub(super) fn on_unloaded(&mut self, hash: KeyHash, namespace: NamespaceId) {
        self.loading.remove(&(hash, namespace));
        self.unloaded.insert((hash, namespace));
    }

    /// Takes the bytes that the next pieces of a series hold together. `None`: one of them is missing.
    fn take(&mut self, key: &KeyRef<'_>, series: &mut Series) -> Option<Vec<u8>> {
        let id = |number| PieceId { hash: key.hash, namespace: key.namespace, series: series.id, number };
        let first = series.pieces.end;
        let last =
            (first..).find(|number| self.pieces.get(&id(*number)).is_none_or(|piece| piece.first() != Some(&1)))?;
        self.pieces.get(&id(last))?;
        let mut bytes = Vec::new();
        for piece in (first..=last).filter_map(|number| self.pieces.remove(&id(number))) {
            bytes.extend_from_slice(piece.get(1..).unwrap_or_default());
        }
        series.pieces.end = last + 1;
        Some(bytes)
    }

    /// Whether pieces of a series are left. They lie behind a gap.
    fn has_rest(&self, key: &KeyRef<'_>, series: &Series) -> bool {
        let id = |number| PieceId { hash: key.hash, namespace: key.namespace, series: series.id, number };
        self.pieces.range(id(series.pieces.end)..=id(u64::MAX)).next().is_some()
    }
}

impl Replica {
    /// Whether pieces of large collections wait to be loaded.
    pub(crate) fn has_logs_to_load(&self) -> bool {
        !self.durable.restored_logs.pieces.is_empty()
    }

    /// Loads about `budget` bytes of the collection with this root.
    pub(crate) fn load_large(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        root: &Entry<'_>,
        budget: &mut u64,
    ) -> Loaded {
        let loaded = self.try_load_large(now, slot, key, root, budget);
        self.durable.has_unusable_record |= loaded.is_none();
        loaded.unwrap_or(Loaded::Damaged)
    }

    fn try_load_large(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        root: &Entry<'_>,
        budget: &mut u64,
    ) -> Option<Loaded> {
        let (place, logs) = ((key.hash, key.namespace), &mut self.durable.restored_logs);
        let mut numbers = Reader(&root.value()[without_deltas(root.value()).len()..]);
        let (parts, count, changes, first) = (numbers.u64()?, numbers.u64()?, numbers.u64()?, numbers.u64()?);
        let mut loading = match logs.loading.remove(&place) {
            Some(loading) => loading,
            None => Loading {
                entry: OwnedEntry::from(&root.without_deltas()),
                large: Large::to_load(&Header::decode(root.value())?, key.key, self.table.heap()),
                series: [Series { id: parts, pieces: 0..0 }, Series { id: changes, pieces: first..first }],
                changes_bytes: 0,
            },
        };
        loop {
            let bytes = if loading.series[0].pieces.end < count {
                let part = logs.take(key, &mut loading.series[0])?;
                loading.large.load(None, &part);
                part.len()
            } else {
                let Some(change) = logs.take(key, &mut loading.series[1]) else { break };
                let mut rest = Reader(&change);
                let entry = record::entry_of(rest.bytes()?)?;
                loading.large.load(Some(&Header::decode(entry.value())?), rest.0);
                (loading.entry, loading.changes_bytes) =
                    (OwnedEntry::from(&entry), loading.changes_bytes + change.len() as u64);
                change.len()
            };
            // A name takes longer to load than a record of its size.
            *budget = budget.saturating_sub(8 * bytes as u64);
            if *budget == 0 {
                logs.loading.insert(place, loading);
                return Some(Loaded::Partly);
            }
        }
        let Loading { entry, large, series, changes_bytes } = loading;
        let has_gap = logs.has_rest(key, &series[1]);
        if matches!(self.table.peek(slot, key.hash, key.key), Lookup::Found(_)) {
            return Some(Loaded::ToJoin(entry, Box::new(large)));
        }
        let (wall, change) = (self.clock.wall(now), LargeChange::Replace { large, is_awaited: false });
        let put = self.table.quietly(|table| {
            table.put_large(wall, slot, key.hash, key.key, &entry.as_entry(), change, Reserve::Use.into())
        });
        if let Put::Applied { .. } = put {
            self.note_reply_bytes(slot, key);
            self.durable.logs.resume(slot, key, series, changes_bytes);
            // Behind a gap, new changes would join up with stale ones. So the next change writes a checkpoint.
            if !has_gap {
                self.table.take_unstored(slot, key.hash);
            }
        }
        Some(Loaded::Stored(put))
    }

    /// Takes the keys of the pieces that no root has named. Call it when no record of a known namespace waits.
    pub(crate) fn take_unused_pieces(&mut self) -> Vec<Vec<u8>> {
        let (RestoredLogs { pieces, unloaded, .. }, rules) = (&mut self.durable.restored_logs, &self.rules);
        let left = pieces.extract_if(.., |id, _| rules.contains_key(&id.namespace));
        let key_of = |(id, _)| {
            let mut key = Vec::new();
            record::piece_key(&mut key, id);
            key
        };
        let unused = left.filter(|(id, _)| !unloaded.contains(&(id.hash, id.namespace))).map(key_of).collect();
        unloaded.retain(|(_, namespace)| !rules.contains_key(namespace));
        unused
    }
}
