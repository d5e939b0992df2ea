//! Evicts only the *volatile* entries of a namespace: live values with an expiry (storage/README.md, "Volatile
//! eviction"). In all other respects the namespace is one without eviction.
//!
//! Invariants:
//! - Volatile entries are in the queues of S3-FIFO, and all others are held. So eviction passes no held entry.
//! - A *lasting* entry has no expiry, or has replaced one without. The eviction watermark neither rises for it nor
//!   rejects it.
//! - So an evicted lasting entry leaves a *lasting ghost*: a tombstone with the entry's version and times. It is
//!   stored, repaired and collected like any tombstone, but lookups report it as a ghost.

use super::Memtable;
use crate::id::{KeyHash, PartitionId};
use crate::storage::entries::Entries;
use crate::storage::quota::Namespace;
use crate::storage::record::Header;
use crate::storage::segments::{Class, Handle, namespace_bit, slot_of};
use crate::storage::{Evicted, Lookup, NamespaceSlot, Watermarks};
use crate::time::Wall;
use crate::value::{Body, Entry, Version};
use std::collections::BTreeMap;

const NEVER: Wall = Wall(u64::MAX);
/// A lasting ghost becomes a tombstone so many milliseconds after its expiry. A last renewal has arrived before that.
const RENEWAL_MS: u64 = 5_000;
/// With another policy, a tombstone is a lasting ghost only this long before its expiry. A node with a fast clock sends
/// the tombstones of expired values early.
const SKEW_MS: u64 = crate::merkle::GRACE_MS;

/// The policy and the volatile bytes of one namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::storage) struct VolatileShare {
    is_on: bool,
    /// The eviction watermark covers no lasting entry. That stays true if eviction is then turned off.
    spares_lasting: bool,
    /// Bytes of its volatile entries. They are counted under every policy, so that a change needs no scan.
    bytes: u64,
    /// The part of `bytes` in the trees of large collections.
    large: u64,
}

/// The state of volatile eviction that all namespaces share.
#[derive(Debug, Default)]
pub(super) struct Volatile {
    /// The weight of each volatile large collection, by key hash and slot.
    large: BTreeMap<(u64, u16), u64>,
    /// A held segment in which the running cleaning had to put a volatile entry.
    mixed: Option<u16>,
}

#[inline]
fn is_volatile(header: &Header) -> bool {
    header.has_expiry() && !header.is_garbage()
}

impl Namespace {
    /// Whether it evicts any of its entries.
    #[inline]
    pub(in crate::storage) fn evicts(&self) -> bool {
        self.evictable || self.volatile.is_on
    }

    /// Whether its policy lets eviction take a record.
    #[inline]
    pub(in crate::storage) fn may_evict(&self, header: &Header) -> bool {
        self.evictable || self.volatile.is_on && is_volatile(header)
    }

    /// Bytes of the records that eviction may take, without the trees of large collections.
    pub(in crate::storage) fn evictable_record_bytes(&self) -> u64 {
        match (self.evictable, self.volatile.is_on) {
            (true, _) => self.bytes.saturating_sub(self.large),
            (false, true) => self.volatile.bytes - self.volatile.large,
            (false, false) => 0,
        }
    }
}

impl Entries {
    #[inline]
    fn volatile(&self, namespace: u16) -> VolatileShare {
        self.namespaces.get(usize::from(namespace)).and_then(Option::as_ref).map_or_default(|it| it.volatile)
    }

    #[inline]
    fn volatile_mut(&mut self, namespace: u16) -> &mut VolatileShare {
        let namespace = self.namespaces[usize::from(namespace)].as_mut();
        &mut namespace.expect("a namespace is declared before its first use").volatile
    }
}

// The policy.
impl Memtable {
    /// Sets whether a declared namespace without eviction evicts its volatile entries.
    pub(crate) fn set_evicts_volatile(&mut self, slot: NamespaceSlot, is_on: bool) {
        let is_evictable = self.entries.is_evictable(slot.0);
        let space = self.entries.volatile_mut(slot.0);
        let begins = is_on && !space.is_on;
        (space.is_on, space.spares_lasting) = (is_on, is_on || space.spares_lasting && !is_evictable);
        if !begins {
            return;
        }
        self.entries.watermarks.declare(slot, true, self.entries.placement.count());
        // Cleaning moves the other entries of these segments back.
        for segment in 0..self.entries.log.slots() {
            let it = self.entries.log.segment(segment);
            if it.class == Class::Held && it.live_until < u64::MAX && it.namespaces & namespace_bit(slot.0) != 0 {
                self.entries.log.requeue(segment, Class::Main);
            }
        }
        self.settle();
    }

    #[inline]
    pub(in crate::storage) fn evicts_volatile(&self, namespace: u16) -> bool {
        self.entries.volatile(namespace).is_on
    }

    /// Whether a namespace evicts any of its entries.
    #[inline]
    pub(in crate::storage) fn evicts(&self, namespace: u16) -> bool {
        self.entries.is_evictable(namespace) || self.evicts_volatile(namespace)
    }

    /// Whether a record is volatile, in a namespace that evicts only those.
    #[inline]
    pub(in crate::storage) fn is_cached(&self, header: &Header) -> bool {
        is_volatile(header) && self.evicts_volatile(header.namespace())
    }

    /// As `is_cached`, for an entry that is about to be stored.
    #[inline]
    pub(super) fn will_be_cached(&self, slot: NamespaceSlot, entry: &Entry<'_>) -> bool {
        entry.expires_at.is_some() && self.evicts_volatile(slot.0) && entry.is_live(Wall(0))
    }

    /// Whether the policy of its namespace lets eviction take a record.
    #[inline]
    pub(in crate::storage) fn may_evict(&self, header: &Header) -> bool {
        self.entries.namespaces[usize::from(header.namespace())].as_ref().is_some_and(|it| it.may_evict(header))
    }

    /// Whether the eviction watermark of a namespace is void for lasting entries.
    #[inline]
    pub(crate) fn spares_lasting(&self, slot: NamespaceSlot) -> bool {
        self.entries.volatile(slot.0).spares_lasting
    }

    /// The watermarks that apply to an entry.
    #[inline]
    pub(crate) fn watermarks_for(&self, slot: NamespaceSlot, partition: PartitionId, is_lasting: bool) -> Watermarks {
        let all = self.watermarks(slot, partition);
        if is_lasting && self.spares_lasting(slot) { Watermarks { evicted: Version::ZERO, ..all } } else { all }
    }

    /// Whether another replica's ghost may replace the entry of its key.
    pub(in crate::storage) fn may_adopt(&self, slot: NamespaceSlot, evicted: &Evicted) -> bool {
        let is_lasting = |handle| self.entries.entry(handle).is_lasting();
        self.entries.is_evictable(slot.0)
            || self.evicts_volatile(slot.0)
                && evicted.gone_at < NEVER
                && !self.entries.find_by_hash(slot, evicted.hash).is_some_and(is_lasting)
    }

    /// Notes a record that cleaning has moved. If memory is full, it may be in a segment of another class.
    #[inline]
    pub(in crate::storage) fn note_moved(&mut self, header: &Header, new: Handle) {
        if self.is_cached(header) && self.entries.log.segment(slot_of(new)).class == Class::Held {
            self.volatile.mixed = Some(slot_of(new));
        }
    }

    /// Ends a cleaning: eviction must reach the volatile entries that it has put into a held segment.
    pub(in crate::storage) fn requeue_mixed(&mut self) {
        if let Some(slot) = self.volatile.mixed.take() {
            self.entries.log.requeue(slot, Class::Main);
        }
    }
}

// The accounting.
impl Memtable {
    /// Adds a record to the volatile bytes, or subtracts it.
    #[inline]
    pub(in crate::storage) fn count_volatile(&mut self, header: &Header, added: bool) {
        if is_volatile(header) {
            let (bytes, size) = (&mut self.entries.volatile_mut(header.namespace()).bytes, u64::from(header.needed()));
            *bytes = if added { *bytes + size } else { *bytes - size };
        }
    }

    /// Sets the weight of the large collection under a key hash, after its header was stored or dropped.
    pub(in crate::storage) fn weigh_volatile(&mut self, place @ (hash, slot): (u64, u16), weight: u64) {
        let header = self.entries.find_by_hash(NamespaceSlot(slot), KeyHash(hash));
        let counts = weight > 0 && header.is_some_and(|it| is_volatile(&Header::read(self.entries.log.record(it))));
        let before =
            if counts { self.volatile.large.insert(place, weight) } else { self.volatile.large.remove(&place) };
        let (before, after, space) = (before.unwrap_or(0), u64::from(counts) * weight, self.entries.volatile_mut(slot));
        (space.bytes, space.large) = (space.bytes + after - before, space.large + after - before);
    }

    /// The part of a namespace's bytes that is `is_cached`.
    pub(in crate::storage) fn cached_bytes(&self, namespace: u16) -> u64 {
        let space = self.entries.volatile(namespace);
        if space.is_on { space.bytes } else { 0 }
    }

    /// The weight of all large collections that are `is_cached`.
    pub(in crate::storage) fn cached_large_bytes(&self) -> u64 {
        self.entries.namespaces.iter().flatten().filter(|it| it.volatile.is_on).map(|it| it.volatile.large).sum()
    }

    /// Whether the large collection under a key hash is `is_cached`.
    pub(in crate::storage) fn is_cached_large(&self, place: (u64, u16)) -> bool {
        self.evicts_volatile(place.1) && self.volatile.large.contains_key(&place)
    }

    /// A namespace without eviction, with only the bytes that it never evicts.
    pub(in crate::storage) fn unevictable_part(&self, namespace: u16) -> Option<Namespace> {
        let mut part = self.entries.namespaces[usize::from(namespace)]?;
        part.bytes -= self.cached_bytes(namespace);
        Some(part)
    }
}

// Lasting ghosts.
impl Memtable {
    /// Whether the eviction of a record must leave a lasting ghost.
    pub(in crate::storage) fn needs_lasting_ghost(&self, header: &Header, record: &[u8]) -> bool {
        self.evicts_volatile(header.namespace()) && header.hold_until(record) == Some(NEVER)
    }

    /// Evicts the record at `handle` in place, if it needs a lasting ghost. Returns whether it did.
    pub(in crate::storage) fn evict_if_lasting(&mut self, handle: Handle) -> bool {
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        let is_lasting = self.needs_lasting_ghost(&header, record);
        if is_lasting {
            self.make_tombstone_in_place(&header, handle);
            self.detach_large();
        }
        is_lasting
    }

    /// Counts a value that becomes a tombstone, as evicted or as expired. `record` may lack the value. Returns whether
    /// the tombstone is a lasting ghost.
    pub(in crate::storage) fn count_ended(&mut self, header: &Header, record: &[u8]) -> bool {
        let is_cached = self.is_cached(header);
        if is_cached && header.live_until(record) > self.entries.wall.0 {
            self.count_eviction(header.namespace());
            self.entries.stats.counters_evicted += u64::from(header.is_counter());
        } else {
            self.entries.stats.expired += 1;
        }
        if is_cached {
            self.note_gone(header, record);
        }
        is_cached
    }

    /// Whether an entry of a namespace is a lasting ghost.
    #[inline]
    pub(crate) fn is_lasting_ghost(&self, slot: NamespaceSlot, entry: &Entry<'_>) -> bool {
        let (Body::Tombstone, Some(Wall(end)), Some(NEVER)) = (entry.body, entry.expires_at, entry.hold_until) else {
            return false;
        };
        let until =
            if self.spares_lasting(slot) { end.saturating_add(RENEWAL_MS) } else { end.saturating_sub(SKEW_MS) };
        until > self.entries.wall.0
    }

    /// The record of a key. The error is the result of a lookup if it has none, or a lasting ghost.
    #[inline]
    pub(super) fn find_present(&self, slot: NamespaceSlot, hash: u64, key: &[u8]) -> Result<Handle, Lookup<'static>> {
        let Some(handle) = self.entries.find_valid(slot, hash, key) else {
            return Err(self.entries.lookup_absent(hash));
        };
        if Header::read(self.entries.log.record(handle)).is_tombstone()
            && let entry = self.entries.entry(handle)
            && self.is_lasting_ghost(slot, &entry)
        {
            return Err(Lookup::Ghost(entry.version));
        }
        Ok(handle)
    }

    /// As `peek`, for the disk: a lasting ghost is found as its tombstone.
    pub(crate) fn peek_record(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        match self.entries.find_valid(slot, hash.0, key) {
            Some(handle) => self.entries.resident(handle).map_or_else(Lookup::Cold, Lookup::Found),
            None => self.entries.lookup_absent(hash.0),
        }
    }
}
