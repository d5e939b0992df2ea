//! The core's side of the ring file: assigns positions, buffers records for the driver, and bounds wear.
//!
//! Invariants:
//! - Appended bytes stay within a token bucket of one day's budget.
//! - At most `buffer_bytes` are appended beyond the position that the driver has written.

use super::directory::{DirectoryWriter, Item};
use super::{
    Place, SkippedValues, TierCommand, TierConfig, TierStats, buffer_bytes, extent, fingerprint,
    stub::FINGERPRINT_BYTES,
};
use crate::{
    id::NamespaceSlot,
    id::{KeyHash, NamespaceId},
    time::Mono,
    value::{Entry, Version},
};

const DAY_MS: u128 = 24 * 60 * 60 * 1_000;
/// The last 1/`READ_SHARE` of the budget is kept for values that were read.
const READ_SHARE: u64 = 10;
/// The disk counts as stalled after this many calls of `maintain` without progress: about half a second.
const STALLED_TICKS: u32 = 5;
/// The outgoing buffer keeps at most this capacity between inputs.
const OUTGOING_KEPT: usize = 16 << 10;

/// A value that was appended to the ring file.
pub(crate) struct Demoted<'a> {
    pub(crate) slot: NamespaceSlot,
    pub(crate) key: &'a [u8],
    pub(crate) entry: Entry<'a>,
    pub(crate) place: Place,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct RingFile {
    config: TierConfig,
    buffer_bytes: u64,
    /// The position of the next record.
    head: u64,
    written: u64,
    /// The calls of `maintain` since the driver last made progress, while half of the buffer is taken.
    idle_ticks: u32,
    is_writable: bool,
    budget: u64,
    refilled_at: Option<Mono>,
    /// The records that the driver has not got yet, and their places.
    outgoing: Vec<u8>,
    places: Vec<Place>,
    demoted_bytes: u64,
    directory: DirectoryWriter,
    /// The newest directory among `places`.
    new_directory: Option<Place>,
    /// The namespace of each slot.
    namespaces: Vec<NamespaceId>,
}

impl RingFile {
    /// The ring file of a shard with this memory limit.
    pub(crate) fn new(config: TierConfig, memory: u64) -> Self {
        Self {
            config,
            buffer_bytes: buffer_bytes(memory),
            head: config.head,
            written: config.head,
            idle_ticks: 0,
            is_writable: true,
            budget: config.write_per_day,
            refilled_at: None,
            outgoing: Vec::new(),
            places: Vec::new(),
            demoted_bytes: 0,
            directory: DirectoryWriter::new(memory),
            new_directory: None,
            namespaces: Vec::new(),
        }
    }

    /// Smaller values stay in memory.
    pub(crate) fn value_min(&self) -> u32 {
        self.config.value_min
    }

    /// Bytes of memory to reserve.
    pub(crate) fn bytes(&self) -> u64 {
        self.buffer_bytes + self.directory.bytes()
    }

    /// Names the namespace of the next slot.
    pub(crate) fn add_namespace(&mut self, namespace: NamespaceId) {
        self.namespaces.push(namespace);
    }

    /// See `DirectoryWriter::continue_after`.
    pub(crate) fn continue_after(&mut self, directory: Place) {
        self.directory.continue_after(directory);
    }

    /// Bytes of the ring file.
    pub(crate) fn capacity(&self) -> u64 {
        self.config.capacity
    }

    /// Records below this position are overwritten.
    pub(crate) fn tail(&self) -> u64 {
        self.head.saturating_sub(self.config.capacity)
    }

    /// Whether the record at `position` is still in the ring file.
    pub(crate) fn is_readable(&self, position: u64) -> bool {
        (self.tail()..self.head).contains(&position)
    }

    /// Whether the record at `position` is in the newer half of the ring file, so that its value need not be written
    /// again.
    pub(crate) fn is_fresh(&self, position: u64) -> bool {
        position < self.head && self.head - position <= self.config.capacity / 2
    }

    /// Whether a record of `length` bytes may be appended now.
    pub(crate) fn has_room(&self, length: usize) -> bool {
        let extent = extent(length);
        self.is_writable
            && extent <= self.budget.min(self.config.capacity / 2)
            && self.head - self.written + extent <= self.buffer_bytes
    }

    /// Whether background eviction should wait for the disk, because half of the buffer is taken. It does not wait for
    /// a stalled disk.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.is_writable && self.is_half_full() && self.idle_ticks < STALLED_TICKS
    }

    fn is_half_full(&self) -> bool {
        self.head - self.written > self.buffer_bytes / 2
    }

    /// Whether a value may be appended now. `was_read`: it may use the last part of the budget.
    pub(crate) fn takes(&self, value_len: u32, was_read: bool) -> bool {
        // Values leave room for their directory, which would otherwise wait as long as the disk is behind.
        self.has_room((FINGERPRINT_BYTES + value_len) as usize + self.directory.length_with_next())
            && (was_read || self.budget >= self.config.write_per_day / READ_SHARE)
    }

    /// Counts a value that is evicted because `takes` refused it. A closed ring file reports its own fault.
    pub(crate) fn count_refused(&self, value_len: u32, skipped: &mut SkippedValues) {
        let extent = extent((FINGERPRINT_BYTES + value_len) as usize + self.directory.length_with_next());
        if !self.is_writable {
            return;
        }
        if extent > self.buffer_bytes.min(self.config.capacity / 2) {
            skipped.too_large += 1;
        } else if self.budget < extent.max(self.config.write_per_day / READ_SHARE) {
            skipped.over_budget += 1;
            skipped.over_budget_bytes += super::extent((FINGERPRINT_BYTES + value_len) as usize);
        } else {
            skipped.disk_behind += 1;
        }
    }

    /// Appends a record. The caller has checked `has_room`.
    pub(crate) fn append(&mut self, parts: &[&[u8]]) -> Place {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        parts.iter().for_each(|part| self.outgoing.extend_from_slice(part));
        let place = Place { position: self.head, length: u32::try_from(length).expect("it fits the buffer") };
        self.places.push(place);
        self.head += extent(length);
        self.budget -= extent(length);
        place
    }

    /// Appends a value. The caller has checked `takes`.
    pub(crate) fn append_value(&mut self, hash: KeyHash, version: Version, value: &[u8]) -> Place {
        self.append(&[&fingerprint(hash, version).to_le_bytes(), value])
    }

    /// Follows each `append_value`.
    pub(crate) fn on_demoted(&mut self, demoted: &Demoted<'_>) {
        self.demoted_bytes += (demoted.key.len() + demoted.entry.body.len()) as u64;
        if let Some(namespace) = self.namespaces.get(usize::from(demoted.slot.0)) {
            self.directory.push(&Item::new(*namespace, demoted.key, &demoted.entry, demoted.place));
        }
        if self.directory.is_full() {
            self.append_directory();
        }
    }

    /// Appends the directory if it is due. Call it periodically.
    pub(crate) fn append_due_directory(&mut self, now: Mono) {
        if self.directory.is_due(now) {
            self.append_directory();
        }
    }

    fn append_directory(&mut self) {
        if self.has_room(self.directory.length()) {
            let record = self.directory.finish(self.head);
            self.new_directory = Some(self.append(&[&record]));
        }
    }

    /// Whether `flush` has work.
    #[inline]
    pub(crate) fn has_outgoing(&self) -> bool {
        !self.places.is_empty()
    }

    /// Gives the new records to the driver.
    pub(crate) fn flush(&mut self, mut give: impl FnMut(&TierCommand<'_>)) {
        let mut rest = self.outgoing.as_slice();
        for Place { position, length } in self.places.drain(..) {
            let record = rest.split_off(..length as usize).expect("each place has its bytes");
            give(&TierCommand::Append { position, record });
            if let Some(place) = self.new_directory.take_if(|place| place.position == position) {
                give(&TierCommand::Directory(place));
            }
        }
        self.outgoing.clear();
        self.outgoing.shrink_to(OUTGOING_KEPT);
    }

    /// See `TierEvent::Written`.
    pub(crate) fn on_written(&mut self, through: u64) {
        (self.written, self.idle_ticks) = (through.clamp(self.written, self.head), 0);
    }

    /// See `TierEvent::Writable`.
    pub(crate) fn set_writable(&mut self, is_writable: bool) {
        self.is_writable = is_writable;
    }

    /// Periodic work: adds the budget of the time that has passed, and notices a stalled disk.
    pub(crate) fn maintain(&mut self, now: Mono) {
        self.idle_ticks = if self.is_half_full() { self.idle_ticks.saturating_add(1) } else { 0 };
        let elapsed = now.since(*self.refilled_at.get_or_insert(now)).as_millis();
        let earned = u64::try_from(elapsed * u128::from(self.config.write_per_day) / DAY_MS).unwrap_or(u64::MAX);
        if earned > 0 {
            self.budget = self.budget.saturating_add(earned).min(self.config.write_per_day);
            self.refilled_at = Some(now);
        }
    }

    /// `stats` with the figures of the ring file.
    pub(crate) fn counted(&self, stats: TierStats) -> TierStats {
        let appended_bytes = self.head - self.config.head;
        TierStats { demoted_bytes: self.demoted_bytes, appended_bytes, budget_left: self.budget, ..stats }
    }
}
