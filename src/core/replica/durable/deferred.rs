//! Buffers restored records until their namespace is known. A shard gets its records before it knows any namespace.
//!
//! Records are validated on arrival and kept in order. The shard later takes them one by one, so no record is held
//! twice for long. They are packed without their hash, so a record is smaller than its memtable entry. The records of a
//! full memtable therefore fit in the same memory.
//!
//! The buffer is bounded, except for watermarks and generations (`term`), which are few. For a dropped partition only
//! the generation is kept, because its older records are void. For records that do not fit, only the newest version is
//! kept.

use super::byte_queue::{ByteQueue, LENGTH_MAX};
use super::record::{self, Record, RestoreError};
use crate::{
    id::{KeyHasher, NamespaceId, PartitionId},
    storage::{ALL_COPIES, LowTrees, Watermarks},
    value::{Body, Version},
};
use std::collections::BTreeMap;

/// A generous estimate of the bytes of one map item, for a generation and for a loss.
const TERM_OVERHEAD: u64 = 32;
const LOST_OVERHEAD: u64 = 96;

/// A record's key and value.
pub(crate) type StoredRecord = (Vec<u8>, Vec<u8>);

/// The namespace, partition and generation of lost records.
pub(super) type LossKey = (NamespaceId, PartitionId, u32);

/// The buffer of restored records.
#[derive(Debug, Default)]
pub(super) struct DeferredRecords {
    records: ByteQueue,
    /// The number of records per namespace.
    namespaces: BTreeMap<NamespaceId, usize>,
    /// The newest versions that did not fit, for entries and for tombstones.
    lost: BTreeMap<LossKey, Watermarks>,
    /// The generation at which trees were last dropped. Under 0 copies: the highest generation of a restored entry of
    /// the partition.
    terms: BTreeMap<LowTrees, u32>,
    bytes_max: u64,
}

impl DeferredRecords {
    /// An empty buffer with a limit of `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Buffers a record. `record` is its decoded form.
    ///
    /// # Errors
    /// The buffer is full.
    pub(super) fn push(&mut self, record: &Record<'_>, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let (namespace, few) = match record {
            Record::Term { trees, term } => {
                self.set_term(*trees, *term);
                return Ok(());
            }
            Record::Barrier | Record::Piece { .. } => return Ok(()),
            Record::Watermarks { namespace, .. } => (*namespace, true),
            Record::Entry { namespace, .. } | Record::Hint { namespace, .. } => (*namespace, false),
        };
        let (kind, rest) = record::without_hash(key);
        let more = 2 * LENGTH_MAX + kind.len() + rest.len() + value.len();
        if !few && self.records.bytes_with(more) > self.bytes_max {
            return Err(RestoreError::Memory);
        }
        self.records.put_length(kind.len() + rest.len());
        self.records.put_length(value.len());
        [kind, rest, value].into_iter().for_each(|bytes| self.records.put(bytes));
        *self.namespaces.entry(namespace).or_default() += 1;
        Ok(())
    }

    /// The current generation of a partition's records. 0: the partition was never dropped.
    pub(super) fn term(&self, partition: PartitionId) -> u32 {
        self.least_term(partition, 0)
    }

    /// The lowest valid generation for entries of namespaces with `copies` copies.
    pub(super) fn least_term(&self, partition: PartitionId, copies: u8) -> u32 {
        self.terms.range((partition, copies)..=(partition, ALL_COPIES)).map(|(_, term)| *term).max().unwrap_or_default()
    }

    /// The generation at which these trees were last dropped.
    pub(super) fn term_of(&self, trees: LowTrees) -> u32 {
        self.terms.get(&trees).copied().unwrap_or_default()
    }

    /// Voids the entries of these trees below the generation `term`.
    pub(super) fn set_term(&mut self, trees: LowTrees, term: u32) {
        let known = self.terms.entry(trees).or_default();
        *known = term.max(*known);
    }

    /// Records that an entry did not fit.
    pub(super) fn lose(&mut self, of: LossKey, version: Version, body: Body<'_>) {
        let lost = self.lost.entry(of).or_default();
        lost.evicted = lost.evicted.max(version);
        if body == Body::Tombstone {
            lost.tombstone = lost.tombstone.max(version);
        }
    }

    /// Takes the losses of the namespaces that are known now.
    pub(super) fn take_lost(&mut self, known: impl Fn(NamespaceId) -> bool) -> BTreeMap<LossKey, Watermarks> {
        self.lost.extract_if(.., |(namespace, ..), _| known(*namespace)).collect()
    }

    /// Drops the records, and keeps the generations.
    pub(super) fn forget(&mut self) {
        (self.records, self.namespaces, self.lost) = Default::default();
    }

    /// The number of buffered records.
    pub(super) fn len(&self) -> usize {
        self.namespaces.values().sum()
    }

    /// Bytes held.
    pub(super) fn bytes(&self) -> u64 {
        let lists = self.terms.len() as u64 * TERM_OVERHEAD + self.lost.len() as u64 * LOST_OVERHEAD;
        self.records.bytes_with(0) + lists
    }

    /// Takes the oldest record. The caller pushes it back if its namespace is still unknown.
    pub(super) fn pop(&mut self, hasher: &KeyHasher) -> Option<StoredRecord> {
        if self.namespaces.is_empty() {
            return None;
        }
        let (key_length, value_length) = (self.records.take_length(), self.records.take_length());
        let key = record::with_hash(&self.records.take(key_length), hasher);
        let value = self.records.take(value_length);
        if let Ok(
            Record::Entry { namespace, .. } | Record::Hint { namespace, .. } | Record::Watermarks { namespace, .. },
        ) = record::read(&key, &value)
            && let Some(waiting) = self.namespaces.get_mut(&namespace)
        {
            *waiting -= 1;
            if *waiting == 0 {
                self.namespaces.remove(&namespace);
            }
        }
        if self.namespaces.is_empty() {
            self.records = ByteQueue::default();
        }
        Some((key, value))
    }

    /// Whether a record waits for one of these namespaces.
    pub(super) fn has_any_of(&self, known: impl Fn(NamespaceId) -> bool) -> bool {
        self.namespaces.keys().any(|namespace| known(*namespace))
    }

    /// Whether a record or the loss of one waits for one of these namespaces.
    pub(super) fn awaits(&self, known: impl Fn(NamespaceId) -> bool) -> bool {
        self.has_any_of(&known) || self.lost.keys().any(|(namespace, ..)| known(*namespace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ClusterId,
        time::Wall,
        value::{Entry, Hlc},
    };

    #[test]
    fn records_come_out_as_they_went_in_over_the_edges_of_chunks() {
        let (hasher, space) = (KeyHasher::new(ClusterId(7)), NamespaceId(3));
        let version = Version { hlc: Hlc::at(Wall(5)), actor: crate::id::ActorId(1) };
        let mut waiting = DeferredRecords::new(1 << 20);
        let (mut key, mut value, mut given) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..200u32 {
            let (name, body) = (number.to_le_bytes(), vec![7; number as usize * 17]);
            let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(&body) };
            record::entry_value(&mut value, 2, &entry);
            match number % 3 {
                0 => record::hint_key(&mut key, crate::id::NodeId(9), space, hasher.hash(space, &name), &name),
                _ => record::entry_key(&mut key, space, hasher.hash(space, &name), &name),
            }
            waiting.push(&record::read(&key, &value).unwrap(), &key, &value).unwrap();
            given.push((key.clone(), value.clone()));
        }
        assert!(waiting.len() == 200 && waiting.awaits(|known| known == space) && !waiting.awaits(|_| false));
        for expected in given {
            assert_eq!(waiting.pop(&hasher), Some(expected));
        }
        assert_eq!((waiting.pop(&hasher), waiting.len(), waiting.bytes()), (None, 0, 0));
    }

    #[test]
    fn floors_wait_whatever_room_there_is_and_entries_do_not() {
        let (mut waiting, space) = (DeferredRecords::new(0), NamespaceId(3));
        let (mut key, mut value) = (Vec::new(), Vec::new());
        record::watermarks_key(&mut key, space, PartitionId(1));
        record::watermarks_value(&mut value, Watermarks::default());
        assert_eq!(waiting.push(&record::read(&key, &value).unwrap(), &key, &value), Ok(()));
        let entry = Entry { version: Version::ZERO, expires_at: None, hold_until: None, body: Body::Tombstone };
        record::entry_key(&mut key, space, crate::id::KeyHash(1), b"k");
        record::entry_value(&mut value, 0, &entry);
        assert_eq!(waiting.push(&record::read(&key, &value).unwrap(), &key, &value), Err(RestoreError::Memory));
        assert_eq!(waiting.len(), 1);
    }

    #[test]
    fn trees_have_terms_of_their_own_and_the_next_one_is_above_all_that_was_heard_of() {
        let (mut waiting, partition) = (DeferredRecords::new(0), PartitionId(1));
        let least = |waiting: &DeferredRecords| [1, 2, 3].map(|copies| waiting.least_term(partition, copies));
        waiting.set_term((partition, 0), 5);
        assert_eq!((waiting.term(partition), least(&waiting)), (5, [0; 3]), "an entry's word voids nothing");
        waiting.set_term((partition, 2), 6);
        assert_eq!((waiting.term(partition), least(&waiting)), (6, [6, 6, 0]));
        waiting.set_term((partition, ALL_COPIES), 7);
        assert_eq!((waiting.term(partition), least(&waiting)), (7, [7; 3]));
        assert_eq!((waiting.term(PartitionId(2)), waiting.term_of((partition, 2))), (0, 6));
    }
}
