//! The description of a cold value: where it is, and enough about it to decide whether a request needs it.

use super::Place;
use crate::id::KeyHash;
use crate::merkle::entry_hash;
use crate::value::{Kind, Version};

/// A value's record in the ring file starts with its fingerprint.
pub(super) const FINGERPRINT_BYTES: u32 = 8;

/// Identifies a value: a version has the same content on every node.
pub(crate) fn fingerprint(hash: KeyHash, version: Version) -> u64 {
    entry_hash(hash, version, None, None)
}

/// A value that is only on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stub {
    /// Its record in the ring file; `None`: it is in the store.
    pub(crate) position: Option<u64>,
    pub(crate) value_len: u32,
    pub(crate) is_typed: bool,
    pub(crate) is_counter: bool,
    /// The memtable fills it in.
    pub(crate) fingerprint: u64,
}

impl Stub {
    /// A value of this kind in a record of the ring file.
    pub fn in_ring(place: Place, kind: Option<Kind>) -> Self {
        Self { position: Some(place.position), ..Self::in_store(place.length.saturating_sub(FINGERPRINT_BYTES), kind) }
    }

    /// A value of this size and kind in the store.
    pub fn in_store(value_len: u32, kind: Option<Kind>) -> Self {
        let is_counter = kind == Some(Kind::Counter);
        Self { position: None, value_len, is_typed: kind.is_some(), is_counter, fingerprint: 0 }
    }

    /// Bytes of the value.
    pub fn value_len(&self) -> u32 {
        self.value_len
    }

    /// Its record in the ring file; `None`: it is in the store.
    pub fn place(&self) -> Option<Place> {
        self.position.map(|position| Place { position, length: FINGERPRINT_BYTES + self.value_len })
    }

    /// The value in a record of the ring file; `None` if the record holds another one.
    pub(crate) fn value_in<'a>(&self, record: &'a [u8]) -> Option<&'a [u8]> {
        let (fingerprint, value) = record.split_first_chunk()?;
        (u64::from_le_bytes(*fingerprint) == self.fingerprint && value.len() == self.value_len as usize)
            .then_some(value)
    }
}
