//! The B-trees of large collections (`value::large`). Each belongs to a record that holds its header.
//!
//! Invariants:
//! - A record is a header exactly while its B-tree is here, and in the state that the header names.
//! - A record that ends or becomes another value *detaches* its B-tree at once. The pages are freed gradually.
//! - The shard's limit counts the exact memory of all pages, including those of snapshots. Quotas count the weight of
//!   each header.
//!
//! Large collections have their own CLOCK. Its hand moves through their bytes at the rate at which eviction moves
//! through the segments, so both lose the same share.

use super::eviction::CleanOutcome;
use super::segments::Class;
use super::{Changed, Full, Memtable, NamespaceSlot, Put, PutOptions, Reserve, RetiredFlushes, record};
use crate::id::KeyHash;
use crate::time::Wall;
use crate::value::Entry;
use crate::value::large::{Charge, Header, Heap, Large, Update, put_name};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// One collection may take this percentage of the shard's limit.
const SHARE_PERCENT: u64 = 75;
/// A collection counts as being written for so many milliseconds after a write. Eviction takes it last.
const WRITTEN_MS: u64 = 5_000;
/// Eviction never takes a collection that is being written and has over 1/`WRITTEN_SHARE` of the limit. Its writer
/// gets `OutOfMemory` instead. Smaller ones must stay evictable, or many busy ones would stop a cache.
const WRITTEN_SHARE: u64 = 8;
/// A join ends in one step only if deltas have changed at most this many bytes of names since it began.
const TRACKED_BYTES_MAX: usize = 1 << 20;
/// An estimate of the memory of an item in a map or set, beside its bytes.
const ITEM_BYTES: usize = 48;

/// A key's hash and its namespace slot.
type Place = (u64, u16);

/// A new state of a large collection.
#[derive(Debug)]
pub(crate) enum LargeChange {
    /// An update of the held B-tree. `is_delta`: it is one mutation, and not the result of a longer join.
    Update { update: Update, is_delta: bool },
    /// Another B-tree. `is_awaited`: a vote may wait for it to be stored.
    Replace { large: Large, is_awaited: bool },
}

/// What the disk lacks of a large collection.
#[derive(Debug)]
pub(crate) enum Unstored {
    /// These changed names, in the order of their changes.
    Names(Vec<u8>),
    /// All of it.
    Whole { is_awaited: bool },
}

/// The keys that deltas have changed since a join took its snapshot.
#[derive(Debug)]
struct Tracked {
    id: u64,
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
}

#[derive(Debug)]
struct Held {
    key: Box<[u8]>,
    large: Large,
    weight: u64,
    /// When a mutation last changed it.
    written_at: Wall,
    unstored: Unstored,
    tracked: Option<Tracked>,
    charge: Charge,
}

impl Held {
    fn recharge(&mut self) {
        let tracked = self.tracked.as_ref().map_or(0, |tracked| tracked.bytes);
        self.charge.set(2 * size_of::<Self>() + self.key.len() + tracked);
    }

    fn update(&mut self, update: &Update, is_delta: bool, is_stored: bool) {
        self.large.apply(update);
        match &mut self.unstored {
            Unstored::Names(names) if is_stored => {
                update.names.iter().for_each(|(key, packed)| put_name(names, key, packed))
            }
            Unstored::Names(_) => self.unstored = Unstored::Whole { is_awaited: false },
            Unstored::Whole { .. } => {}
        }
        let Some(tracked) = &mut self.tracked else { return };
        for (key, _) in &update.names {
            tracked.bytes += usize::from(tracked.keys.insert(key.clone())) * (ITEM_BYTES + key.len());
        }
        if !is_delta || tracked.bytes > TRACKED_BYTES_MAX {
            self.tracked = None;
        }
    }
}

/// All large collections of a memtable.
#[derive(Debug, Default)]
pub(super) struct Collections {
    heap: Heap,
    held: BTreeMap<Place, Held>,
    /// Headers that were dropped or replaced since the last `detach_large`.
    gone: Vec<Place>,
    /// The collection that is being written. Its header may be stored, and it is not evicted.
    writing: Option<Place>,
    /// Detached collections of namespaces that are stored on disk.
    detached: Vec<Changed>,
    hand: Place,
    /// The bytes by which the hand may advance.
    credit: u64,
    last_tracked: u64,
}

impl Collections {
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.heap.bytes()
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.gone.is_empty() || self.heap.has_garbage()
    }

    pub(super) fn note_gone(&mut self, header: &record::Header) {
        self.gone.push((header.hash, header.namespace()));
    }

    pub(super) fn is_spared(&self, header: &record::Header) -> bool {
        self.writing == Some((header.hash, header.namespace()))
    }

    /// The B-tree under a key hash.
    pub(super) fn get(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<&Large> {
        self.held.get(&(hash.0, slot.0)).map(|held| &held.large)
    }

    /// All streams, with their namespaces and key hashes.
    pub(super) fn streams(&self) -> impl Iterator<Item = (NamespaceSlot, KeyHash, &Large)> {
        let all = self.held.iter().map(|((hash, slot), held)| (NamespaceSlot(*slot), KeyHash(*hash), &held.large));
        all.filter(|(_, _, large)| large.is_stream())
    }

    /// Removes a retired flush mark from the B-tree of a record, if it has one.
    pub(super) fn remove_flush_mark(&mut self, header: &record::Header, retired: RetiredFlushes) {
        let held = self.held.get_mut(&(header.hash, header.namespace()));
        held.into_iter().for_each(|held| held.large.remove_flush_mark(|mark| retired.has_made(mark)));
    }

    /// The first collection behind the hand.
    fn next(&self) -> Option<(Place, u64)> {
        let later = self.held.range((Bound::Excluded(self.hand), Bound::Unbounded)).next();
        later.or(self.held.first_key_value()).map(|(place, held)| (*place, held.weight))
    }
}

impl Memtable {
    /// The heap for all B-trees of this shard.
    pub(crate) fn heap(&self) -> &Heap {
        &self.large.heap
    }

    /// The B-tree of a large collection.
    #[inline]
    pub(crate) fn large(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Option<&Large> {
        let held = self.large.held.get(&(hash.0, slot.0))?;
        let handle = self.entries.find_valid(slot, hash.0, key)?;
        record::Header::read(self.entries.log.record(handle)).is_large().then_some(&held.large)
    }

    /// All B-trees, with the hashes of their keys.
    pub(crate) fn all_large(&self) -> impl Iterator<Item = (KeyHash, &Large)> {
        self.large.held.iter().map(|((hash, _), held)| (KeyHash(*hash), &held.large))
    }

    /// Whether a put may store this header.
    pub(super) fn has_elements_of(&self, slot: NamespaceSlot, hash: u64, header: &[u8]) -> bool {
        let place = (hash, slot.0);
        self.large.writing == Some(place)
            || self.large.held.get(&place).is_some_and(|held| held.large.has_header(header))
    }

    /// The weight of the large collections that may be evicted, or of the others.
    pub(super) fn large_bytes(&self, evictable: bool) -> u64 {
        if self.large.held.is_empty() {
            return 0;
        }
        let namespaces = self.entries.namespaces.iter().flatten().filter(|it| it.evictable == evictable);
        let weight: u64 = namespaces.map(|it| it.large).sum();
        if evictable { weight + self.cached_large_bytes() } else { weight - self.cached_large_bytes() }
    }

    /// The weight of all large collections.
    pub(crate) fn all_large_weight(&self) -> u64 {
        self.large_bytes(true) + self.large_bytes(false)
    }

    /// The weight of the collection under a key hash; 0 without one.
    pub(crate) fn large_weight(&self, slot: NamespaceSlot, hash: KeyHash) -> u64 {
        self.large.held.get(&(hash.0, slot.0)).map_or(0, |held| held.weight)
    }

    /// Checks that the collection under a key hash may get this weight. Shrinking is always allowed.
    pub(crate) fn may_weigh(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        weight: u64,
        reserve: Reserve,
    ) -> Result<(), Full> {
        let growth = weight.saturating_sub(self.large_weight(slot, hash));
        let Some(namespace) = self.entries.namespaces[usize::from(slot.0)].filter(|_| growth > 0) else {
            return Ok(());
        };
        let evicts_it = namespace.evictable || self.is_cached_large((hash.0, slot.0));
        if weight > self.limit() / 100 * SHARE_PERCENT || evicts_it && weight > namespace.quota {
            return Err(Full::Collection);
        }
        self.may_grow_collections(slot, growth, reserve)
    }

    /// Checks that the large collections of a namespace may together grow by so many bytes.
    pub(crate) fn may_grow_collections(&self, slot: NamespaceSlot, growth: u64, reserve: Reserve) -> Result<(), Full> {
        if growth == 0 || self.entries.namespaces[usize::from(slot.0)].is_none_or(|namespace| namespace.evictable) {
            return Ok(());
        }
        if self.lacks_quota(slot.0, growth, reserve) {
            return Err(Full::Namespace);
        }
        let held = self.entries.log.class_bytes(Class::Held) - self.entries.log.class_waste(Class::Held)
            + self.large_bytes(false);
        if held + growth > self.unevictable_limit(reserve) { Err(Full::Memory) } else { Ok(()) }
    }

    /// As `put`, for an entry with a header, which `change` leads to. The change happens only if the entry is stored.
    #[expect(clippy::too_many_arguments, reason = "those of `put`, and the change")]
    pub(crate) fn put_large(
        &mut self,
        now: Wall,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
        change: LargeChange,
        options: PutOptions,
    ) -> Put {
        self.detach_large();
        let place = (hash.0, slot.0);
        let weight = Header::decode(entry.value()).map_or(0, |header| header.weight());
        self.large.writing = Some(place);
        let put = match self.room_for_large(place, key, weight, &change, options.reserve) {
            Ok(()) => self.put(now, slot, hash, key, entry, options),
            Err(full) => self.refuse(full, options),
        };
        if let Put::Applied { .. } = put {
            self.change_large(place, key, weight, change);
            if self.exceeds_quota(slot.0, 0) && self.evicts(slot.0) {
                self.keep_quota_after_write(slot.0, hash.0, weight);
            }
        }
        if self.large.get(slot, hash).is_some_and(Large::is_stream)
            && (matches!(put, Put::OutOfMemory(_)) || self.is_nearly_too_heavy(slot, weight))
        {
            self.trim_stream(slot, hash);
        }
        self.make_room(0);
        self.large.writing = None;
        self.settle();
        put
    }

    /// Whether `may_weigh` will soon refuse a collection of this weight.
    fn is_nearly_too_heavy(&self, slot: NamespaceSlot, weight: u64) -> bool {
        let Some(namespace) = self.entries.namespaces[usize::from(slot.0)] else { return false };
        weight > (self.limit() / 100 * SHARE_PERCENT).min(namespace.quota) / 8 * 7
            || !namespace.evictable && namespace.trims_streams && self.is_nearly_refusing(slot)
    }

    fn room_for_large(
        &mut self,
        place: Place,
        key: &[u8],
        weight: u64,
        change: &LargeChange,
        reserve: Reserve,
    ) -> Result<(), Full> {
        // Another key with the same hash has a B-tree.
        if self.large.held.get(&place).is_some_and(|held| *held.key != *key) {
            return Err(Full::Memory);
        }
        let (slot, hash) = (NamespaceSlot(place.1), KeyHash(place.0));
        self.may_weigh(slot, hash, weight, reserve)?;
        let growth = weight.saturating_sub(self.large_weight(slot, hash));
        self.keep_ceiling(growth);
        let fits = match change {
            LargeChange::Update { .. } => growth == 0 || self.make_room(2 * growth + (16 << 10)),
            LargeChange::Replace { .. } => self.make_room((2 * size_of::<Held>() + key.len()) as u64),
        };
        if fits { Ok(()) } else { Err(Full::Memory) }
    }

    fn change_large(&mut self, place: Place, key: &[u8], weight: u64, change: LargeChange) {
        let (is_stored, before) =
            (self.entries.is_stored(place.1), self.large_weight(NamespaceSlot(place.1), KeyHash(place.0)));
        match change {
            LargeChange::Update { update, is_delta } => {
                self.large.held.entry(place).and_modify(|held| {
                    held.update(&update, is_delta, is_stored);
                    held.written_at = self.entries.wall;
                });
            }
            LargeChange::Replace { large, is_awaited } => {
                let (unstored, charge) = (Unstored::Whole { is_awaited }, self.large.heap.charge());
                let written_at = self.large.held.get(&place).map_or_default(|held| held.written_at);
                let held = Held { key: key.into(), large, weight, written_at, unstored, tracked: None, charge };
                self.large.held.insert(place, held);
                // It has cost much to build, so it survives the hand's next visits.
                self.credit(NamespaceSlot(place.1), KeyHash(place.0), key);
            }
        }
        let retired = self.retired_flushes(NamespaceSlot(place.1));
        let held = self.large.held.get_mut(&place).expect("an update is for a held tree");
        held.large.remove_flush_mark(|mark| retired.is_some_and(|retired| retired.has_made(mark)));
        held.weight = weight;
        held.recharge();
        self.reweigh(place, before, weight);
    }

    fn reweigh(&mut self, place: Place, before: u64, after: u64) {
        self.weigh_volatile(place, after);
        if let Some(namespace) = &mut self.entries.namespaces[usize::from(place.1)] {
            (namespace.bytes, namespace.large) = (namespace.bytes + after - before, namespace.large + after - before);
        }
    }

    /// Drops the B-trees that have no header any more.
    #[inline]
    pub(super) fn detach_large(&mut self) {
        while let Some(place) = self.large.gone.pop() {
            self.detach(place);
        }
    }

    fn detach(&mut self, place: Place) {
        let Some(held) = self.large.held.get(&place).filter(|_| self.large.writing != Some(place)) else { return };
        let (slot, hash) = (NamespaceSlot(place.1), KeyHash(place.0));
        let is_header = |handle| record::Header::read(self.entries.log.record(handle)).is_large();
        if self.entries.find(slot, place.0, &held.key).is_some_and(is_header) {
            return;
        }
        let Some(Held { key, weight, .. }) = self.large.held.remove(&place) else { return };
        self.reweigh(place, weight, 0);
        if self.entries.is_stored(place.1) {
            self.large.detached.push(Changed { slot, hash, key });
        }
    }

    /// Frees at most `pages` pages of dropped B-trees. Returns whether there were any.
    pub(super) fn free_large(&mut self, pages: usize) -> bool {
        self.detach_large();
        self.large.bytes() > 0 && self.large.heap.free(pages)
    }

    /// Advances the hand by its share of the eviction of one segment. Returns whether it evicted a collection.
    pub(super) fn evict_large_in_turn(&mut self) -> bool {
        let (large, segment) = (self.large_bytes(true), u64::from(self.entries.log.segment_bytes()));
        if large == 0 {
            return false;
        }
        let small =
            (self.entries.log.class_bytes(Class::Small) + self.entries.log.class_bytes(Class::Main)).max(segment);
        self.large.credit = large.min(self.large.credit + large.div_ceil(small / segment));
        for _ in 0..self.large.held.len() {
            let Some((place, weight)) = self.large.next() else { break };
            let cost = if self.may_evict_large(place) { weight } else { 0 };
            let Some(left) = self.large.credit.checked_sub(cost) else { break };
            self.large.credit = left;
            if self.visit_large(place, true) {
                return true;
            }
        }
        false
    }

    /// Evicts the next collection, however much it is used. Returns `false` if none can be evicted. A collection that
    /// is being written and a stream that is about to be trimmed go last, and only if the caller cannot wait.
    pub(super) fn evict_large(&mut self, can_wait: bool) -> bool {
        let visits = if self.large_bytes(true) > 0 { 4 * self.large.held.len() } else { 0 };
        let mut evict = |spares_busy| {
            (0..visits).any(|_| self.large.next().is_some_and(|(place, _)| self.visit_large(place, spares_busy)))
        };
        evict(true) || !can_wait && evict(false)
    }

    fn may_evict_large(&self, place: Place) -> bool {
        self.entries.is_evictable(place.1) || self.is_cached_large(place)
    }

    /// Moves the hand to a collection. Returns whether it was evicted.
    fn visit_large(&mut self, place: Place, spares_busy: bool) -> bool {
        self.large.hand = place;
        if !self.may_evict_large(place) {
            return false;
        }
        let found =
            self.large.held.get(&place).and_then(|held| self.entries.find(NamespaceSlot(place.1), place.0, &held.key));
        let may_evict = |handle: &_| self.may_evict(&record::Header::read(self.entries.log.record(*handle)));
        let Some(handle) = found.filter(may_evict) else { return false };
        let record = self.entries.log.record_mut(handle);
        let mut header = record::Header::read(record);
        if !header.is_large() || header.is_pinned() || self.large.is_spared(&header) {
            return false;
        }
        if header.frequency() > 0 {
            header.set_frequency(record, header.frequency() - 1);
            return false;
        }
        let record = record[..header.needed() as usize].to_vec();
        if spares_busy && self.trim_stream(NamespaceSlot(place.1), KeyHash(place.0)) {
            return false;
        }
        let is_written = |held: &Held| {
            self.entries.wall.0 < held.written_at.0 + WRITTEN_MS
                && (spares_busy || held.weight > self.limit() / WRITTEN_SHARE)
        };
        if self.large.held.get(&place).is_some_and(is_written) {
            return false;
        }
        if !self.evict_if_lasting(handle) {
            self.entries.index.remove(self.entries.placement.local(header.hash), header.hash, handle);
            self.lose(&header, &record, &CleanOutcome::Evicted);
            self.entries.log.kill(handle);
        }
        // Handles that a put has found may be gone now, as after the cleaning of a segment.
        self.entries.stats.segments_cleaned += 1;
        self.detach_large();
        true
    }

    /// Begins to note the keys that deltas change in a collection. Returns the id for `take_tracked`. An earlier
    /// tracking ends.
    pub(crate) fn track(&mut self, slot: NamespaceSlot, hash: KeyHash) -> Option<u64> {
        self.large.last_tracked += 1;
        let id = self.large.last_tracked;
        self.large.held.get_mut(&(hash.0, slot.0))?.tracked = Some(Tracked { id, keys: BTreeSet::new(), bytes: 0 });
        Some(id)
    }

    /// Ends a tracking. `None`: the collection has changed in another way, or too much.
    pub(crate) fn take_tracked(&mut self, slot: NamespaceSlot, hash: KeyHash, id: u64) -> Option<BTreeSet<Vec<u8>>> {
        let held = self.large.held.get_mut(&(hash.0, slot.0))?;
        let tracked = held.tracked.take_if(|tracked| tracked.id == id)?;
        held.recharge();
        Some(tracked.keys)
    }

    /// What the disk lacks of a collection. It counts as stored afterwards.
    pub(crate) fn take_unstored(&mut self, slot: NamespaceSlot, hash: KeyHash) -> Option<Unstored> {
        let held = self.large.held.get_mut(&(hash.0, slot.0))?;
        Some(std::mem::replace(&mut held.unstored, Unstored::Names(Vec::new())))
    }

    /// The collections of stored namespaces that were detached since the last call.
    pub(crate) fn take_detached(&mut self) -> Vec<Changed> {
        self.detach_large();
        std::mem::take(&mut self.large.detached)
    }
}
