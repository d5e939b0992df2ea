//! Demotion: chooses the values that leave memory for the disk, and leaves stubs of them (tier/README.md).
//!
//! - With eviction, a value is demoted when S3-FIFO would evict it. Stubs have a queue of their own, and are evicted
//!   from it when they crowd out the values.
//! - Without eviction, a hand (CLOCK) demotes values in place, once their memory is filling up.
//!
//! Invariants:
//! - A value of a durable namespace is demoted only after the store has confirmed it. Its stub points to the store.
//! - A value that may not be evicted never goes to the ring file, which may lose it.

use super::{
    NamespaceSlot,
    expiry::PASSED_PER_DROP,
    memtable::Memtable,
    record::Header,
    segments::{Class, Handle, handle},
};
use crate::{
    id::KeyHash,
    rng::SeededMap,
    tier::{
        SkippedValues, TierConfig, TierStats,
        in_use::InUse,
        ring::{Demoted, RingFile},
    },
    time::Wall,
    value::{Entry, Hlc, Version},
};
use foldhash::fast::FixedState;

/// Stubs are evicted when they take this many times the memory of the values.
const STUBS_PER_VALUE_BYTE: u64 = 5;
/// Above this percentage of their memory, namespaces without eviction are demoted in the background.
const DEMOTE_PERCENT: u64 = 60;
/// The pause between two rounds of the hand, in milliseconds. It gives hot values the time to be used.
const ROUND_PAUSE_MS: u64 = 200;
/// The most segments that the hand passes for one write.
const WRITE_SEGMENTS_MAX: usize = 8;
/// Stubs are checked for overwritten values whenever the tail has moved by 1/`TAIL_STEPS` of the ring file.
const TAIL_STEPS: u64 = 32;
/// The most stubs that wait for `take_wanted`.
const WANTED_MAX: usize = 256;
/// The ticket of a write that has failed.
const FAILED: u64 = u64::MAX;

/// The memtable's state for the tier.
pub(super) struct Cold {
    ring: RingFile,
    in_use: InUse,
    /// Key hashes with a change that the store has not got yet.
    changed: SeededMap<u64, ()>,
    /// Key hashes with a write that the store has not confirmed, and its ticket.
    storing: SeededMap<u64, u64>,
    /// See `Memtable::take_wanted`.
    wanted: Vec<(NamespaceSlot, KeyHash)>,
    /// The next segment of the hand, and when its next round may begin.
    hand: u16,
    next_round_at: Wall,
    /// The tail at the start of the last check of stubs, and the next segment while that check runs.
    checked_tail: u64,
    tail_check: Option<u16>,
    demotions: u64,
    demotions_skipped: u64,
    skipped: SkippedValues,
}

/// Where a value can go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// It is appended to the ring file.
    Ring,
    /// The ring file still has it at this position.
    Position(u64),
    /// The store has it.
    Store,
}

/// Whether a value can be demoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demotable {
    Now(Target),
    /// The store has not confirmed it yet.
    Soon,
    /// The ring file is behind, or its budget is used up.
    NoRoom,
    Never,
}

impl Cold {
    /// Whether the tier takes values of this size and kind.
    pub(super) fn suits(&self, header: &Header) -> bool {
        header.value_len() >= self.ring.value_min() && !header.is_garbage() && !header.is_large()
    }
}

impl Memtable {
    /// Turns the tier on, before the first put.
    pub(crate) fn open_tier(&mut self, config: TierConfig, in_use: InUse, seed: u64) {
        self.entries.log.add_stub_queue();
        self.cold = Some(Box::new(Cold {
            ring: RingFile::new(config, self.limit()),
            in_use,
            changed: SeededMap::with_hasher(FixedState::with_seed(seed)),
            storing: SeededMap::with_hasher(FixedState::with_seed(seed)),
            wanted: Vec::new(),
            hand: 0,
            next_round_at: Wall(0),
            checked_tail: 0,
            tail_check: None,
            demotions: 0,
            demotions_skipped: 0,
            skipped: SkippedValues::default(),
        }));
    }

    /// Whether the tier is on.
    #[inline]
    pub(super) fn has_tier(&self) -> bool {
        self.cold.is_some()
    }

    /// The ring file, if the tier is on.
    #[inline]
    pub(crate) fn ring(&self) -> Option<&RingFile> {
        self.cold.as_ref().map(|cold| &cold.ring)
    }

    /// As `ring`.
    pub(crate) fn ring_mut(&mut self) -> Option<&mut RingFile> {
        self.cold.as_mut().map(|cold| &mut cold.ring)
    }

    /// The smallest value of a durable namespace that is demoted; `None`: none is.
    pub(crate) fn stored_value_min(&self) -> Option<u32> {
        self.cold.as_ref().map(|cold| cold.ring.value_min())
    }

    /// `stats` with the figures of stubs and of the ring file.
    pub(crate) fn tier_counted(&self, stats: TierStats) -> TierStats {
        let Some(cold) = &self.cold else { return stats };
        cold.ring.counted(TierStats {
            cold_entries: self.entries.stats.stubs,
            cold_bytes: self.entries.stats.stub_value_bytes,
            cold_store_bytes: self.entries.stats.stub_store_bytes,
            demotions: cold.demotions,
            demotions_skipped: cold.demotions_skipped,
            skipped: cold.skipped,
            ..stats
        })
    }

    /// A key's record has changed, and must be stored.
    #[inline]
    pub(super) fn note_unstored(&mut self, hash: u64) {
        if let Some(cold) = &mut self.cold {
            cold.changed.insert(hash, ());
        }
    }

    /// All changes were taken for the store.
    pub(super) fn forget_unstored(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.changed.clear();
            cold.changed.shrink_to(64);
        }
    }

    /// The store has got the record of a key under this ticket. `None`: the key has no such record any more.
    pub(crate) fn on_storing(&mut self, hash: KeyHash, ticket: Option<u64>) {
        let Some(cold) = &mut self.cold else { return };
        match ticket {
            Some(ticket) => cold.storing.insert(hash.0, ticket),
            None => cold.storing.remove(&hash.0),
        };
    }

    /// The store has confirmed all writes up to this ticket, except those that have failed.
    pub(crate) fn on_stored(&mut self, through: u64) {
        if let Some(cold) = &mut self.cold {
            cold.storing.retain(|_, ticket| *ticket > through);
            cold.storing.shrink_to(64.max(4 * cold.storing.len()));
        }
    }

    /// The writes from this ticket on have failed.
    pub(crate) fn on_store_failed(&mut self, from: u64) {
        let tickets = self.cold.iter_mut().flat_map(|cold| cold.storing.values_mut());
        tickets.filter(|ticket| **ticket >= from).for_each(|ticket| *ticket = FAILED);
    }

    /// Asks for the cold value of a key: see `take_wanted`.
    pub(super) fn want(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        if let Some(cold) = self.cold.as_mut().filter(|cold| cold.wanted.len() < WANTED_MAX) {
            cold.wanted.push((slot, hash));
        }
    }

    /// Whether `take_wanted` has work.
    #[inline]
    pub(crate) fn has_wanted(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.wanted.is_empty())
    }

    /// The keys whose values should be loaded, although no request waits for them.
    pub(crate) fn take_wanted(&mut self) -> Vec<(NamespaceSlot, KeyHash)> {
        self.cold.as_mut().map(|cold| std::mem::take(&mut cold.wanted)).unwrap_or_default()
    }

    /// Whether a running request or a lock may need the record of this key hash.
    pub(super) fn is_in_use(&self, hash: u64) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.in_use.contains(KeyHash(hash)))
    }

    /// Whether a record is a value that is large enough for the tier.
    #[inline]
    pub(super) fn suits_tier(&self, header: &Header) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.suits(header))
    }

    /// Whether the value of a record can be demoted. `was_read`: it has left its probation.
    pub(super) fn demotable(&self, header: &Header, record: &[u8], was_read: bool) -> Demotable {
        let Some(cold) = self.cold.as_ref().filter(|_| self.suits_tier(header)) else { return Demotable::Never };
        if self.entries.is_stored(header.namespace()) {
            let is_unconfirmed = cold.changed.contains_key(&header.hash) || cold.storing.contains_key(&header.hash);
            return match (header.is_in_store(), is_unconfirmed) {
                (false, _) => Demotable::Never,
                (true, true) => Demotable::Soon,
                (true, false) => Demotable::Now(Target::Store),
            };
        }
        if !self.may_evict(header) {
            return Demotable::Never;
        }
        let position = header.position(record).filter(|position| cold.ring.is_readable(*position));
        let is_taken = cold.ring.takes(header.value_len(), was_read || position.is_some());
        match position {
            Some(position) if cold.ring.is_fresh(position) || !is_taken => Demotable::Now(Target::Position(position)),
            _ if is_taken => Demotable::Now(Target::Ring),
            _ => Demotable::NoRoom,
        }
    }

    /// Where the ring file has the value of `entry`, if it replaces a record of the same write. Only its `hold_until`
    /// or its pin changes then, so the value need not be appended again.
    #[inline]
    pub(super) fn unchanged_position(&self, old: Handle, entry: &Entry<'_>) -> Option<u64> {
        let record = self.cold.as_ref().map(|_| self.entries.log.record(old))?;
        let header = Header::read(record);
        let version = Version { hlc: Hlc(header.hlc), actor: self.entries.actors.resolve(header.actor()) };
        header.position(record).filter(|_| version == entry.version && header.cold_len() as usize == entry.body.len())
    }

    /// Whether a record is a value that only its small size keeps out of the tier.
    pub(super) fn is_too_small(&self, header: &Header) -> bool {
        self.cold.as_ref().is_some_and(|cold| header.cold_len() < cold.ring.value_min())
            && !header.is_garbage()
            && !header.is_large()
    }

    /// Counts a value that is evicted instead of demoted: see `CleanOutcome::Skipped`.
    pub(super) fn count_skipped(&mut self, header: &Header) {
        let (is_too_small, is_stored) = (self.is_too_small(header), self.entries.is_stored(header.namespace()));
        let Some(cold) = &mut self.cold else { return };
        if is_too_small {
            cold.skipped.too_small += 1;
            cold.skipped.too_small_bytes += u64::from(header.needed());
            return;
        }
        cold.demotions_skipped += 1;
        if is_stored {
            cold.skipped.disk_behind += 1;
        } else {
            cold.ring.count_refused(header.value_len(), &mut cold.skipped);
        }
    }

    /// Sends the value of a record to `target`, and returns the record of its stub. The caller puts the stub in its
    /// place.
    pub(super) fn demote(&mut self, header: &Header, record: &[u8], target: Target) -> Vec<u8> {
        let entry = header.entry(record, self.entries.actors.resolve(header.actor()));
        let cold = self.cold.as_mut().expect("only a tier has targets");
        let position = match target {
            Target::Ring => {
                let (slot, hash) = (NamespaceSlot(header.namespace()), KeyHash(header.hash));
                let place = cold.ring.append_value(hash, entry.version, entry.value());
                cold.ring.on_demoted(&Demoted { slot, key: header.key(record), entry, place });
                self.entries.watermarks.note_forgotten(slot.0, entry.version.hlc);
                Some(place.position)
            }
            Target::Position(position) => Some(position),
            Target::Store => None,
        };
        cold.demotions += 1;
        let stub = header.to_stub(record, position);
        self.count(header, false);
        self.count(&Header::read(&stub), true);
        stub
    }

    /// Appends the stub of a record whose own segment was just freed. That has left a slot and the memory for it.
    pub(super) fn append_lone_stub(&mut self, stub: &[u8], old: Handle) {
        let header = Header::read(stub);
        let new = self.entries.log.append(self.class_of_stub(&header), header.needed());
        self.move_record(&header, stub, old, new, 0);
    }

    /// Whether the queue of stubs should give up memory before the values do.
    pub(super) fn has_many_stubs(&self) -> bool {
        let values = self.entries.log.class_bytes(Class::Small)
            + self.entries.log.class_bytes(Class::Main)
            + self.large_bytes(true);
        self.entries.log.class_bytes(Class::Stubs)
            > STUBS_PER_VALUE_BYTE * values.max(u64::from(self.entries.log.segment_bytes()))
    }

    /// Whether the ring file has overwritten the value of this stub.
    pub(super) fn is_overwritten(&self, header: &Header, record: &[u8]) -> bool {
        let is_gone = |(position, ring): (u64, &RingFile)| !ring.is_readable(position);
        header.is_stub() && header.position(record).zip(self.ring()).is_some_and(is_gone)
    }

    /// Does the tier's background work within `budget`. Returns whether more is due now.
    pub(super) fn work_on_tier(&mut self, budget: &mut usize) -> bool {
        self.cold.is_some() && (self.evict_overwritten(budget) | self.demote_unevictable(budget))
    }

    /// Evicts the stubs behind the ring file's tail.
    fn evict_overwritten(&mut self, budget: &mut usize) -> bool {
        let Some(cold) = &mut self.cold else { return false };
        if cold.tail_check.is_none() && cold.ring.tail() > cold.checked_tail + cold.ring.capacity() / TAIL_STEPS {
            (cold.checked_tail, cold.tail_check) = (cold.ring.tail(), Some(0));
        }
        let mut next = cold.tail_check;
        while let Some(slot) = next.filter(|_| *budget > 0) {
            let is_done = slot >= self.entries.log.slots()
                || self.entries.log.segment(slot).class != Class::Stubs
                || self.visit_segment(slot, budget, |table, handle| {
                    let record = table.entries.log.record(handle);
                    let header = Header::read(record);
                    let is_lost = table.is_overwritten(&header, record) && table.may_evict(&header);
                    if is_lost {
                        table.evict_stub(handle);
                    }
                    is_lost
                });
            if is_done {
                next = (slot + 1 < self.entries.log.slots()).then_some(slot + 1);
            }
        }
        self.cold.iter_mut().for_each(|cold| cold.tail_check = next);
        next.is_some()
    }

    /// Calls `visit` with the live records of a segment. Each `true` takes one off `budget`. Returns `false` if the
    /// budget has ended first.
    fn visit_segment(
        &mut self,
        slot: u16,
        budget: &mut usize,
        mut visit: impl FnMut(&mut Self, Handle) -> bool,
    ) -> bool {
        let generation = self.entries.log.segment(slot).generation;
        let (mut at, mut passed) = (0, 0);
        while self.entries.log.segment(slot).generation == generation && at < self.entries.log.segment(slot).used {
            if *budget == 0 {
                return false;
            }
            let handle = handle(slot, at);
            let header = Header::read(self.entries.log.record(handle));
            at += header.capacity();
            passed += 1;
            if !header.is_dead() && visit(self, handle) {
                *budget -= 1;
            }
        }
        *budget = budget.saturating_sub(passed / PASSED_PER_DROP);
        true
    }

    /// Moves the hand while namespaces without eviction are above their threshold.
    fn demote_unevictable(&mut self, budget: &mut usize) -> bool {
        let is_due = |table: &Self| {
            let used = table.entries.log.class_bytes(Class::Held) - table.entries.log.class_waste(Class::Held);
            table.cold.as_ref().is_some_and(|cold| cold.next_round_at <= table.entries.wall)
                && used + table.large_bytes(false)
                    > table.unevictable_limit(super::Reserve::Keep) / 100 * DEMOTE_PERCENT
        };
        while *budget > 0 && is_due(self) {
            let slot = self.advance_hand();
            let (demoted, passed) = self.demote_segment(slot, false);
            *budget = budget.saturating_sub(demoted + passed / PASSED_PER_DROP);
            if let Some(cold) = self.cold.as_mut().filter(|cold| cold.hand == 0) {
                cold.next_round_at = Wall(self.entries.wall.0 + ROUND_PAUSE_MS);
            }
        }
        is_due(self)
    }

    /// Demotes values of namespaces without eviction for a write that lacks memory, however often they were used.
    /// Returns whether it demoted any. Moves only records with a segment of their own.
    #[cold]
    pub(super) fn demote_for_write(&mut self) -> bool {
        if self.cold.is_none() {
            return false;
        }
        let (mut freeing, mut visited) = (0, 0);
        for _ in 0..self.entries.log.slots() {
            let slot = self.advance_hand();
            let (demoted, passed) = self.demote_segment(slot, true);
            (freeing, visited) = (freeing + usize::from(demoted > 0), visited + usize::from(passed > 0));
            if freeing == 2 || freeing > 0 && visited >= WRITE_SEGMENTS_MAX {
                break;
            }
        }
        freeing > 0
    }

    /// Returns the hand's segment, and moves it to the next.
    fn advance_hand(&mut self) -> u16 {
        let slots = self.entries.log.slots().max(1);
        let Some(cold) = &mut self.cold else { return 0 };
        let slot = cold.hand % slots;
        cold.hand = (slot + 1) % slots;
        slot
    }

    /// Demotes the unused values of a segment without eviction, or all with `is_forced`. Returns how many records it
    /// demoted, and how many it passed.
    fn demote_segment(&mut self, slot: u16, is_forced: bool) -> (usize, usize) {
        let has_values = |table: &Self| {
            table.entries.log.segment(slot).class == Class::Held && table.entries.log.segment(slot).has_values
        };
        if slot >= self.entries.log.slots() || !has_values(self) {
            return (0, 0);
        }
        self.entries.log.segment_mut(slot).has_values = false;
        let (mut demoted, mut passed, mut unlimited) = (0, 0, usize::MAX);
        self.visit_segment(slot, &mut unlimited, |table, handle| {
            passed += 1;
            demoted += usize::from(table.demote_in_place(handle, is_forced));
            false
        });
        (demoted, passed)
    }

    /// Visits one record with the hand. Returns whether it was demoted.
    fn demote_in_place(&mut self, handle: Handle, is_forced: bool) -> bool {
        let mut header = Header::read(self.entries.log.record(handle));
        let demotable = self.demotable(&header, self.entries.log.record(handle), true);
        if demotable == Demotable::Never || self.may_evict(&header) {
            return false;
        }
        let is_used = header.frequency() > 0 && !is_forced;
        if is_used || demotable == Demotable::Soon || header.is_pinned() || self.is_in_use(header.hash) {
            header.set_frequency(self.entries.log.record_mut(handle), header.frequency().saturating_sub(1));
            self.note_suited(&header, handle);
            return false;
        }
        let record = self.entries.log.record(handle)[..header.needed() as usize].to_vec();
        let stub = self.demote(&header, &record, Target::Store);
        if self.entries.log.stands_alone(handle) {
            self.entries.log.kill(handle);
            self.append_lone_stub(&stub, handle);
            // Callers that hold handles look them up again.
            self.entries.stats.segments_cleaned += 1;
        } else {
            self.entries.log.record_mut(handle)[..stub.len()].copy_from_slice(&stub);
            self.entries.log.trim(handle, &header);
        }
        true
    }

    /// Marks the segment of a record for the hand, if the record suits the tier.
    #[inline]
    pub(super) fn note_suited(&mut self, header: &Header, handle: Handle) {
        if self.suits_tier(header) {
            self.entries.log.segment_mut(super::segments::slot_of(handle)).has_values = true;
        }
    }
}
