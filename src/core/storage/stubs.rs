//! Stubs: records whose value is only on the disk (tier/README.md).
//!
//! A stub has the key, version and times of its entry, so trees, expiry and flushes treat it as any record. Lookups of
//! values report it as `Cold`, so each caller decides what it does without the value.
//!
//! Invariant: a put never replaces a stub whose value the join needs. It is refused, and the value is wanted.

use super::{
    NamespaceSlot,
    memtable::Memtable,
    record::Header,
    segments::{Class, Handle},
};
use crate::{
    id::KeyHash,
    tier::Stub,
    value::{Body, Entry, Kind, join::order},
};
use std::cmp::Ordering;

impl Memtable {
    /// The entry of a key with an empty value, and its stub, if the value is cold.
    #[inline]
    pub fn stub(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Option<(Entry<'_>, Stub)> {
        if self.entries.stats.stubs == 0 {
            return None;
        }
        let handle = self.entries.find_valid(slot, hash.0, key)?;
        self.entries.stub_at(handle).map(|stub| (self.entries.entry(handle), stub))
    }

    /// As `stub`, by the key's hash alone, and with the key.
    pub(crate) fn stub_by_hash(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<(&[u8], Entry<'_>, Stub)> {
        let handle = self.entries.find_by_hash(slot, hash).filter(|handle| self.entries.is_valid(slot, *handle))?;
        let record = self.entries.log.record(handle);
        self.entries.stub_at(handle).map(|stub| (Header::read(record).key(record), self.entries.entry(handle), stub))
    }

    /// Whether a put of `entry` needs the cold value of its key.
    pub(crate) fn put_needs_load(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], entry: &Entry<'_>) -> bool {
        self.stub(slot, hash, key).is_some_and(|(held, stub)| join_needs_value(&held, &stub, entry))
    }

    /// Whether a put of `entry` needs the cold value at `handle`. If so, the value is wanted.
    #[cold]
    pub(super) fn want_for_put(&mut self, slot: NamespaceSlot, handle: Handle, entry: &Entry<'_>) -> bool {
        let is_needed = self
            .entries
            .stub_at(handle)
            .is_some_and(|stub| join_needs_value(&self.entries.entry(handle), &stub, entry));
        if is_needed {
            self.want(slot, KeyHash(Header::read(self.entries.log.record(handle)).hash));
        }
        is_needed
    }

    /// Counts a read of a stub's version. From the second one on the value is wanted. Otherwise only the owner that
    /// sends the value of a hot key would keep it.
    pub(crate) fn count_version_read(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        let Some(handle) = self.entries.find_by_hash(slot, hash) else { return };
        let record = self.entries.log.record_mut(handle);
        let header = Header::read(record);
        header.touch(record);
        if header.frequency() > 0 {
            self.want(slot, hash);
        }
    }

    /// The record of a key, if it is still this stub. A write may have overtaken the load.
    fn find_stub(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], stub: &Stub) -> Option<Handle> {
        let is_same = |held: Stub| (held.fingerprint, held.position) == (stub.fingerprint, stub.position);
        self.entries.find_valid(slot, hash.0, key).filter(|handle| self.entries.stub_at(*handle).is_some_and(is_same))
    }

    /// Gives a stub its value back. The value is on probation, and keeps its place on the disk. Returns `false` if the
    /// stub is gone, or there is no memory.
    pub(crate) fn promote(
        &mut self,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        stub: &Stub,
        value: &[u8],
    ) -> bool {
        let Some(handle) = self.find_stub(slot, hash, key, stub) else { return false };
        let held = Header::read(self.entries.log.record(handle));
        let needed = held.needed_with_value();
        let class = if self.may_evict(&held) { Class::Small } else { Class::Held };
        if class == Class::Held {
            // A full namespace must stay readable, so the value may take the cache reserve.
            self.fits_beside_cache(needed, super::Reserve::Keep);
        }
        let has_room = self.room_to_append(class, needed, hash.0);
        let found = self.find_stub(slot, hash, key, stub).filter(|_| has_room);
        if let Some(old) = found {
            let header = Header::read(self.entries.log.record(old));
            let bytes = self.entries.log.record(old)[..header.needed() as usize].to_vec();
            let new = self.entries.log.append(class, needed);
            let promoted = header.write_promoted(&bytes, value, self.entries.log.record_mut(new));
            self.entries.index.replace(self.entries.placement.local(hash.0), hash.0, old, new);
            self.count(&header, false);
            self.count(&promoted, true);
            self.entries.log.kill(old);
            self.note(new);
        }
        self.settle();
        found.is_some()
    }

    /// Forgets the uses of a value, so that the read that loaded it does not end its probation.
    pub(crate) fn forget_uses(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        if let Some(handle) = self.entries.find_by_hash(slot, hash) {
            let record = self.entries.log.record_mut(handle);
            Header::read(record).set_frequency(record, 0);
        }
    }

    /// Drops a stub whose value is lost. With eviction it becomes a ghost. Returns `false` if the stub is gone.
    pub(crate) fn lose_stub(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], stub: &Stub) -> bool {
        let Some(handle) = self.find_stub(slot, hash, key, stub) else { return false };
        if self.may_evict(&Header::read(self.entries.log.record(handle))) {
            self.evict_stub(handle);
            self.make_room(0);
        } else {
            self.drop_record(handle);
        }
        self.settle();
        true
    }

    /// Makes a ghost of a stub. The caller frees memory for it afterwards.
    pub(super) fn evict_stub(&mut self, handle: Handle) {
        if !self.evict_if_lasting(handle) {
            self.evict_record(handle);
        }
    }

    /// The queue for a stub.
    pub(super) fn class_of_stub(&self, header: &Header) -> Class {
        if self.may_evict(header) { Class::Stubs } else { Class::Held }
    }
}

/// Whether the join of `arriving` with a stub needs the stub's value. A newer string or tombstone replaces any value,
/// and a copy of the same version brings the value along.
fn join_needs_value(held: &Entry<'_>, stub: &Stub, arriving: &Entry<'_>) -> bool {
    let is_typed = Kind::of_value(arriving.value()).is_some();
    match order(arriving.version, held.version) {
        Ordering::Greater => is_typed,
        Ordering::Equal if arriving.body == Body::Tombstone => arriving.hold_until > held.hold_until,
        Ordering::Equal => arriving.is_large(),
        Ordering::Less => is_typed || stub.is_typed || arriving.hold_for_successor(held.expires_at) > held.hold_until,
    }
}
