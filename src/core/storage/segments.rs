//! The log: records are appended to segments, and segments form five FIFO queues.
//!
//! A handle is a segment's slot (16 bits) and an offset in 4-byte units (16 bits). Segments have 256 KiB, or less under
//! a small limit, so that a queue still has many. A longer record gets a segment of its own. All other segments have
//! one size, because an allocator keeps pages for each size. With several sizes, pages stay half used when value sizes
//! change, and a 384 MiB node holds 700 MiB. The unused ends of single-record segments count against the limit.
//!
//! Invariants:
//! - A record never straddles segments.
//! - A walk from 0 by `capacity` visits every record of a segment, dead or alive, and ends at `used`.
//! - Only the last segment of a queue may be open for appends.
//! - Once there is any segment, one spare is kept, so that another one can be cleaned when no memory may be allocated.
//!
//! `eviction` chooses which segment to clean.

use super::record::{HEADER, Header, SLACK_MAX, UNIT, write_filler};
use std::collections::VecDeque;

/// The queue of a segment. A record may be in a queue of another class, for example a value that expired into a
/// tombstone. The record's own flags then decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(super) enum Class {
    /// Evictable values on probation.
    #[default]
    Small = 0,
    /// Evictable values that were used again.
    Main = 1,
    /// Tombstones of evictable namespaces, oldest first.
    Tombstones = 2,
    /// All records of namespaces without eviction.
    Held = 3,
    /// Stubs of evictable namespaces, oldest first.
    Stubs = 4,
}

pub(super) const CLASSES: [Class; 5] = [Class::Small, Class::Main, Class::Tombstones, Class::Held, Class::Stubs];

/// The location of a record.
pub(super) type Handle = u32;

/// A summary of a segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Segment {
    /// Bytes appended, dead ones too.
    pub(super) used: u32,
    pub(super) dead: u32,
    /// Slack of live records.
    pub(super) slack: u32,
    pub(super) pinned: u32,
    /// Rises whenever the slot is reused, to validate handles that are kept elsewhere.
    pub(super) generation: u32,
    /// No record needs the sweep before this wall time, in milliseconds.
    pub(super) due: u64,
    /// No live value expires before this wall time, in milliseconds.
    pub(super) live_until: u64,
    /// Few bytes of values expire before this wall time, in milliseconds (`memtable::dead_bytes`).
    pub(super) release_at: u64,
    /// The `namespace_bit` of each namespace that may have records here.
    pub(super) namespaces: u64,
    /// It may have values that suit the SSD tier.
    pub(super) has_values: bool,
    pub(super) class: Class,
}

impl Segment {
    fn empty(class: Class, generation: u32) -> Self {
        Self { generation, due: u64::MAX, live_until: u64::MAX, release_at: u64::MAX, class, ..Self::default() }
    }
}

/// The bit of a namespace in `Segment::namespaces`. Namespaces may share one.
pub(super) fn namespace_bit(namespace: u16) -> u64 {
    1 << (namespace % 64)
}

/// The segments of one memtable.
#[derive(Default)]
pub(super) struct Log {
    segment_bytes: u32,
    data: Vec<Box<[u8]>>,
    segments: Vec<Segment>,
    free: Vec<u16>,
    queues: [VecDeque<u16>; CLASSES.len()],
    open: [Option<u16>; CLASSES.len()],
    spare: Option<Box<[u8]>>,
    class_bytes: [u64; CLASSES.len()],
    class_dead: [u64; CLASSES.len()],
    class_slack: [u64; CLASSES.len()],
    allocated: u64,
    /// The number of queues in use. Only a tier needs the last one.
    classes: usize,
}

/// The handle of the record `offset` bytes into a segment.
pub(super) fn handle(slot: u16, offset: u32) -> Handle {
    (u32::from(slot) << 16) | (offset / UNIT)
}

/// The slot of a handle's segment.
pub(super) fn slot_of(handle: Handle) -> u16 {
    u16::try_from(handle >> 16).expect("16 bits remain")
}

fn split(handle: Handle) -> (usize, usize) {
    ((handle >> 16) as usize, ((handle & 0xffff) * UNIT) as usize)
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a segment is below 4 GiB")
}

/// The bytes of segments that handles can address. A shard with a larger limit leaves memory unused.
pub const SHARD_BYTES_MAX: u64 = 1 << 34;
/// A segment is compacted only if that frees 1/`FRAGMENTED_SHARE` of it. This bounds the write amplification.
const FRAGMENTED_SHARE: u32 = 8;
/// Slots are allocated this many at a time, so that their growth is small compared with a segment.
const SLOTS_STEP: usize = 64;
/// Free slots an append needs: its own and one for the spare segment.
const SLOTS_LEFT: usize = 2;
/// Table bytes per slot: its descriptors, and a cell of the free list. A cell in every queue comes on top, so queues
/// never grow on their own.
const SLOT_BYTES: u64 = 16 + size_of::<Segment>() as u64 + 2;

impl Log {
    /// The size of segments that suits a limit of `limit` bytes.
    pub(super) fn segment_bytes_for(limit: u64) -> u32 {
        1 << (limit / 128).clamp(4 << 10, 256 << 10).ilog2()
    }

    /// An empty log with segments that suit a limit of `limit` bytes.
    pub(super) fn new(limit: u64) -> Self {
        Self { segment_bytes: Self::segment_bytes_for(limit), classes: Class::Stubs as usize, ..Self::default() }
    }

    /// Allows `Class::Stubs`, before the first append.
    pub(super) fn add_stub_queue(&mut self) {
        self.classes = CLASSES.len();
    }

    fn is_jumbo(&self, needed: u32) -> bool {
        needed > self.segment_bytes
    }

    fn open_with_room(&self, class: Class, needed: u32) -> Option<u16> {
        self.open[class as usize].filter(|slot| self.segments[usize::from(*slot)].used + needed <= self.segment_bytes)
    }

    /// Bytes that appending `needed` bytes to `class` will allocate; `None`: no slot is left for a new segment.
    pub(super) fn growth(&self, class: Class, needed: u32) -> Option<u64> {
        let jumbo = self.is_jumbo(needed);
        if !jumbo && self.open_with_room(class, needed).is_some() {
            return Some(0);
        }
        if self.free.len() + usize::from(u16::MAX) < self.data.len() + SLOTS_LEFT {
            return None;
        }
        let slots = if self.lacks_slots() { SLOTS_STEP as u64 * (SLOT_BYTES + 2 * self.classes as u64) } else { 0 };
        let spare = if self.spare.is_none() { u64::from(self.segment_bytes) } else { 0 };
        Some(slots + spare + u64::from(if jumbo { needed } else { self.segment_bytes }))
    }

    /// Allocates a record of `needed` bytes at the end of `class`. The caller has freed [`Log::growth`] bytes, and
    /// writes the record at once.
    pub(super) fn append(&mut self, class: Class, needed: u32) -> Handle {
        if self.spare.is_none() {
            self.spare = Some(vec![0; self.segment_bytes as usize].into());
            self.allocated += u64::from(self.segment_bytes);
        }
        let jumbo = self.is_jumbo(needed);
        if (jumbo || self.open_with_room(class, needed).is_none()) && self.lacks_slots() {
            self.add_slots();
        }
        if jumbo {
            let slot = self.insert(class, vec![0; needed as usize].into());
            self.allocated += u64::from(needed);
            return self.extend(slot, needed);
        }
        let slot = match self.open_with_room(class, needed) {
            Some(slot) => slot,
            None => {
                self.allocated += u64::from(self.segment_bytes);
                let slot = self.insert(class, vec![0; self.segment_bytes as usize].into());
                self.open[class as usize] = Some(slot);
                slot
            }
        };
        self.extend(slot, needed)
    }

    /// Finds space for a record that survives a cleaning, without allocating. The survivors of one segment fit in the
    /// open segments and the spare one. If another class took the spare, both classes share it.
    pub(super) fn append_survivor(&mut self, class: Class, needed: u32) -> Handle {
        let room = self.open_with_room(class, needed);
        let slot = match room {
            Some(slot) => slot,
            None => match self.spare.take() {
                Some(spare) => {
                    let slot = self.insert(class, spare);
                    self.open[class as usize] = Some(slot);
                    slot
                }
                None => CLASSES
                    .into_iter()
                    .find_map(|other| self.open_with_room(other, needed))
                    .expect("the segment that the spare became has room for one victim"),
            },
        };
        self.extend(slot, needed)
    }

    fn extend(&mut self, slot: u16, needed: u32) -> Handle {
        let segment = &mut self.segments[usize::from(slot)];
        let offset = segment.used;
        segment.used += needed;
        handle(slot, offset)
    }

    /// Whether a new segment would take the slot that a cleaning needs for the spare segment.
    fn lacks_slots(&self) -> bool {
        self.free.len() + self.data.capacity() < self.data.len() + SLOTS_LEFT
    }

    fn add_slots(&mut self) {
        let slots = self.data.len() + SLOTS_STEP;
        self.data.reserve_exact(SLOTS_STEP);
        self.segments.reserve_exact(SLOTS_STEP);
        self.free.reserve_exact(slots - self.free.len());
        for queue in &mut self.queues[..self.classes] {
            queue.reserve_exact(slots - queue.len());
        }
    }

    fn insert(&mut self, class: Class, data: Box<[u8]>) -> u16 {
        let bytes = data.len() as u64;
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                let slot = u16::try_from(self.data.len()).expect("growth was asked for first");
                assert!(self.data.len() < self.data.capacity(), "a slot was kept for a cleaning");
                self.data.push(Box::default());
                self.segments.push(Segment::empty(class, 0));
                slot
            }
        };
        self.data[usize::from(slot)] = data;
        let segment = &mut self.segments[usize::from(slot)];
        let generation = segment.generation.wrapping_add(1);
        *segment = Segment::empty(class, generation);
        self.enqueue(slot, class, bytes);
        slot
    }

    fn enqueue(&mut self, slot: u16, class: Class, bytes: u64) {
        let queue = &mut self.queues[class as usize];
        // The open segment stays last.
        match self.open[class as usize] {
            Some(open) if queue.back() == Some(&open) && bytes != u64::from(self.segment_bytes) => {
                queue.insert(queue.len() - 1, slot);
            }
            Some(_) | None => queue.push_back(slot),
        }
        self.class_bytes[class as usize] += bytes;
    }

    #[inline]
    pub(super) fn record(&self, handle: Handle) -> &[u8] {
        let (slot, at) = split(handle);
        &self.data[slot][at..]
    }

    #[inline]
    pub(super) fn record_mut(&mut self, handle: Handle) -> &mut [u8] {
        let (slot, at) = split(handle);
        &mut self.data[slot][at..]
    }

    pub(super) fn segment(&self, slot: u16) -> &Segment {
        &self.segments[usize::from(slot)]
    }

    pub(super) fn segment_mut(&mut self, slot: u16) -> &mut Segment {
        &mut self.segments[usize::from(slot)]
    }

    pub(super) fn slots(&self) -> u16 {
        u16::try_from(self.data.len().min(usize::from(u16::MAX))).expect("it was cut")
    }

    /// The current generation of the segment of `handle`. A saved handle is valid only while this is unchanged.
    pub(super) fn generation(&self, handle: Handle) -> Option<u32> {
        self.segments.get(split(handle).0).map(|segment| segment.generation)
    }

    /// Records that the record at `handle` is due for the sweep at `due`, and pins `pinned` more bytes.
    pub(super) fn note(&mut self, handle: Handle, due: u64, pinned: u32) {
        let segment = &mut self.segments[split(handle).0];
        segment.due = segment.due.min(due);
        segment.pinned += pinned;
    }

    pub(super) fn note_unpinned(&mut self, handle: Handle, bytes: u32) {
        self.segments[split(handle).0].pinned -= bytes;
    }

    /// Marks the record at `handle` dead. Frees its segment if that is closed and has no live record left.
    pub(super) fn kill(&mut self, handle: Handle) {
        let header = Header::read(self.record(handle));
        header.set_dead(self.record_mut(handle));
        let (slot, _) = split(handle);
        let bytes = header.capacity();
        if header.is_pinned() {
            self.segments[slot].pinned -= bytes;
        }
        self.change_slack(slot, header.slack(), 0);
        self.add_dead(slot, bytes);
        self.free_if_dead(slot_of(handle));
    }

    /// Accounts for the changed slack of a record. A dead record has none.
    fn change_slack(&mut self, slot: usize, from: u32, to: u32) {
        if from == to {
            return;
        }
        let segment = &mut self.segments[slot];
        segment.slack = segment.slack + to - from;
        let class = &mut self.class_slack[segment.class as usize];
        *class = *class + u64::from(to) - u64::from(from);
    }

    fn add_dead(&mut self, slot: usize, bytes: u32) {
        let segment = &mut self.segments[slot];
        segment.dead += bytes;
        assert!(segment.dead <= segment.used, "a record dies once");
        self.class_dead[segment.class as usize] += u64::from(bytes);
    }

    fn free_if_dead(&mut self, slot: u16) {
        let Segment { used, dead, class, .. } = self.segments[usize::from(slot)];
        if dead == used && used > 0 && self.open[class as usize] != Some(slot) {
            self.unqueue(slot);
            let data = std::mem::take(&mut self.data[usize::from(slot)]);
            self.release(slot, data);
        }
    }

    /// Accounts for a record that overwrote `old` and may be shorter. The rest becomes its slack, or a dead record if
    /// the header cannot encode that much slack.
    pub(super) fn trim(&mut self, handle: Handle, old: &Header) {
        let (slot, at) = split(handle);
        let record = &mut self.data[slot][at..];
        let mut header = Header::read(record);
        let rest = old.capacity() - header.needed();
        let slack = if rest <= SLACK_MAX { rest } else { SLACK_MAX.min(rest - HEADER) };
        header.set_slack(record, slack);
        if slack < rest {
            write_filler(&mut record[header.capacity() as usize..old.capacity() as usize]);
            self.add_dead(slot, rest - slack);
        }
        self.change_slack(slot, old.slack(), slack);
    }

    /// Whether nothing more is appended to a segment.
    pub(super) fn is_closed(&self, slot: u16) -> bool {
        !self.open.contains(&Some(slot))
    }

    /// Whether the record at `handle` has a segment of its own.
    pub(super) fn stands_alone(&self, handle: Handle) -> bool {
        self.data[split(handle).0].len() != self.segment_bytes as usize
    }

    /// Shrinks a single-record segment to the size of its record.
    pub(super) fn cut(&mut self, handle: Handle) {
        let (slot, _) = split(handle);
        let needed = Header::read(self.record(handle)).needed();
        self.change_slack(slot, self.segments[slot].slack, 0);
        let data = &mut self.data[slot];
        let freed = u64::from(length(data) - needed);
        *data = data[..needed as usize].into();
        let segment = &mut self.segments[slot];
        self.allocated -= freed;
        self.class_bytes[segment.class as usize] -= freed;
        segment.used = needed;
        if segment.pinned > 0 {
            segment.pinned = needed;
        }
    }

    fn unqueue(&mut self, slot: u16) {
        let class = self.segments[usize::from(slot)].class as usize;
        let queue = &mut self.queues[class];
        let at = queue.iter().position(|other| *other == slot).expect("a segment is in its class's queue");
        queue.remove(at);
    }

    /// Takes the bytes of `slot` out for cleaning; handles into it are dangling until [`Log::release`].
    pub(super) fn take(&mut self, slot: u16) -> Box<[u8]> {
        self.unqueue(slot);
        let class = self.segments[usize::from(slot)].class as usize;
        if self.open[class] == Some(slot) {
            self.open[class] = None;
        }
        std::mem::take(&mut self.data[usize::from(slot)])
    }

    /// Frees a cleaned segment, or keeps it as the spare if there is none.
    pub(super) fn release(&mut self, slot: u16, data: Box<[u8]>) {
        let bytes = data.len() as u64;
        let segment = &mut self.segments[usize::from(slot)];
        self.class_bytes[segment.class as usize] -= bytes;
        self.class_dead[segment.class as usize] -= u64::from(segment.dead);
        self.class_slack[segment.class as usize] -= u64::from(segment.slack);
        *segment = Segment::empty(segment.class, segment.generation.wrapping_add(1));
        self.free.push(slot);
        if self.spare.is_none() && bytes == u64::from(self.segment_bytes) {
            self.spare = Some(data);
        } else {
            self.allocated -= bytes;
        }
    }

    /// Undoes [`Log::take`]: the segment is the first of its class again.
    pub(super) fn put_back(&mut self, slot: u16, data: Box<[u8]>) {
        let class = self.segments[usize::from(slot)].class as usize;
        self.data[usize::from(slot)] = data;
        self.queues[class].push_front(slot);
    }

    /// Moves a whole segment to the end of `class`, records unmoved.
    pub(super) fn requeue(&mut self, slot: u16, class: Class) {
        self.unqueue(slot);
        let segment = &mut self.segments[usize::from(slot)];
        let bytes = self.data[usize::from(slot)].len() as u64;
        let (dead, slack) = (u64::from(segment.dead), u64::from(segment.slack));
        if self.open[segment.class as usize] == Some(slot) {
            self.open[segment.class as usize] = None;
        }
        self.class_bytes[segment.class as usize] -= bytes;
        self.class_dead[segment.class as usize] -= dead;
        self.class_slack[segment.class as usize] -= slack;
        segment.class = class;
        self.class_dead[class as usize] += dead;
        self.class_slack[class as usize] += slack;
        // Insert before the open segment, which must stay last.
        let queue = &mut self.queues[class as usize];
        let at = queue.len() - usize::from(self.open[class as usize].is_some());
        queue.insert(at, slot);
        self.class_bytes[class as usize] += bytes;
    }

    /// The oldest segment of a class.
    pub(super) fn oldest(&self, class: Class) -> Option<u16> {
        self.queues[class as usize].front().copied()
    }

    /// The segment of a class with the largest reclaimable share, if that is at least an eighth.
    pub(super) fn most_fragmented(&self, class: Class) -> Option<u16> {
        let share = |slot: &u16| {
            let (segment, bytes) = (&self.segments[usize::from(*slot)], length(&self.data[usize::from(*slot)]));
            // A record with its own segment is not copied, so it keeps its slack.
            let slack = if bytes == self.segment_bytes { segment.slack } else { 0 };
            (u64::from(segment.dead + slack) << 16) / u64::from(bytes)
        };
        let slot = self.queues[class as usize].iter().copied().max_by_key(share)?;
        (share(&slot) >= u64::from((1 << 16) / FRAGMENTED_SHARE)).then_some(slot)
    }

    /// Whether a segment is closed, and at least an eighth of it is reclaimable.
    #[inline]
    pub(super) fn is_fragmented(&self, slot: u16) -> bool {
        let segment = self.segment(slot);
        segment.dead + segment.slack >= self.segment_bytes / FRAGMENTED_SHARE
            && self.is_closed(slot)
            && !self.stands_alone(handle(slot, 0))
    }

    #[cfg(test)]
    pub(super) fn queued(&self, class: Class) -> Vec<u16> {
        self.queues[class as usize].iter().copied().collect()
    }

    pub(super) fn count(&self, class: Class) -> usize {
        self.queues[class as usize].len()
    }

    pub(super) fn class_bytes(&self, class: Class) -> u64 {
        self.class_bytes[class as usize]
    }

    /// Bytes that cleaning frees without an eviction. Slack counts only in `Held`; elsewhere values may grow into it.
    pub(super) fn class_waste(&self, class: Class) -> u64 {
        let slack = if class == Class::Held { self.class_slack[class as usize] } else { 0 };
        self.class_dead[class as usize] + slack
    }

    #[cfg(test)]
    pub(super) fn class_dead(&self, class: Class) -> u64 {
        self.class_dead[class as usize]
    }

    #[cfg(test)]
    pub(super) fn class_slack(&self, class: Class) -> u64 {
        self.class_slack[class as usize]
    }

    pub(super) fn segment_bytes(&self) -> u32 {
        self.segment_bytes
    }

    /// Bytes of segments, the spare one too.
    pub(super) fn segments_bytes(&self) -> u64 {
        self.allocated
    }

    /// Bytes of the tables that describe segments.
    pub(super) fn tables_bytes(&self) -> u64 {
        let queues: usize = self.queues.iter().map(|queue| queue.capacity() * 2).sum();
        let descriptors = self.data.capacity() * 16 + self.segments.capacity() * size_of::<Segment>();
        (queues + descriptors + self.free.capacity() * 2) as u64
    }
}
