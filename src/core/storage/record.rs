//! The in-memory format of an entry: a record with a 32-byte header, then the key and the value.
//!
//! ```text
//! hash 8 | hlc 8 | shape 8 | rest 8 | [hold 8] [wide expiry 8] [since 8] [position 8] | key | value | pad to 4 | slack
//! shape: value length 24, key length 11, slack units 8, frequency 2, flags 6, namespace slot 13
//! rest:  expiry offset 36, lease mark 4, interned actor 16, flags 8
//! ```
//!
//! A record keeps the whole key hash, so neither a rehash nor a new ghost hashes the key again. The expiry is a 36-bit
//! offset from the version in milliseconds (two years). Any other expiry takes a wide field, so every `Wall`
//! round-trips. The tombstone of a delete keeps its arrival time in the expiry field, so it is never longer than the
//! value that it replaces.
//!
//! A stub keeps the length of its value, but not the bytes. `position` is the value's place in the SSD tier's ring
//! file.
//!
//! Invariant: the header's `capacity` is the distance to the next record, even after an overwrite in place.

use super::Mark;
use crate::id::ActorId;
use crate::merkle::gone_at;
use crate::tier::Stub;
use crate::time::Wall;
use crate::value::large::is_large;
use crate::value::merge_rules::string;
use crate::value::{Body, Entry, Hlc, Kind, Version};
use std::num::NonZeroU8;

/// Bytes of the fixed part.
pub(super) const HEADER: u32 = 32;
/// Records start at multiples of this, so a 16-bit offset spans a 256 KiB segment.
pub(super) const UNIT: u32 = 4;
/// The largest slack that a header can encode, in bytes.
pub(super) const SLACK_MAX: u32 = 255 * UNIT;
/// Namespace slots are below this.
pub const NAMESPACE_SLOTS_MAX: u16 = 1 << 13;

const EXPIRY_NONE: u64 = (1 << 36) - 1;
/// The lease mark in `rest`; zero without one.
const MARK: u64 = 0xf << 36;
/// The highest lease mark.
pub(super) const MARK_MAX: u8 = 15;
/// The interned actor in `rest`.
const ACTOR: u64 = 0xffff << 40;
const TOMBSTONE: u64 = 1 << 45;
const PINNED: u64 = 1 << 46;
const DEAD: u64 = 1 << 47;
const HOLD: u64 = 1 << 48;
const WIDE: u64 = 1 << 49;
const SINCE: u64 = 1 << 50;
/// In `rest`: see `Memtable::has_own_mutations`.
const OWN_MUTATIONS: u64 = 1 << 58;
/// In `rest`: the record was written as a value, and is an emptied collection or has expired.
const GARBAGE: u64 = 1 << 56;
/// In `rest`: the record was written as a counter.
const COUNTER: u64 = 1 << 57;
/// In `rest`: the record was written as the header of a large collection.
const LARGE: u64 = 1 << 59;
/// In `rest`: the record has the field `position`.
const POSITION: u64 = 1 << 60;
/// In `rest`: the value is only on the disk. `TYPED` then says whether it is a typed value.
const STUB: u64 = 1 << 61;
const TYPED: u64 = 1 << 62;
/// In `rest`: the store has got this entry, or is about to. Only a memtable with a tier sets it.
const IN_STORE: u64 = 1 << 63;
/// The `position` of a value that has changed since it was loaded.
const POSITION_NONE: u64 = u64::MAX;
const FREQUENCY_SHIFT: u32 = 43;
const FREQUENCY: u64 = 3 << FREQUENCY_SHIFT;
const SLACK_SHIFT: u32 = 35;

/// The decoded fixed part of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) hash: u64,
    pub(super) hlc: u64,
    shape: u64,
    rest: u64,
}

fn word(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes were sliced"))
}

impl Header {
    /// Reads the header at the start of `record`.
    #[inline]
    pub(super) fn read(record: &[u8]) -> Self {
        let fixed: &[u8; HEADER as usize] = record[..HEADER as usize].try_into().expect("a header's length was sliced");
        Self { hash: word(fixed, 0), hlc: word(fixed, 8), shape: word(fixed, 16), rest: word(fixed, 24) }
    }

    /// Bytes of the value in this record.
    #[inline]
    pub(super) fn value_len(&self) -> u32 {
        if self.is_stub() { 0 } else { self.cold_len() }
    }

    /// Bytes of the value, also if it is on the disk.
    #[inline]
    pub(super) fn cold_len(&self) -> u32 {
        (self.shape & 0xff_ffff) as u32
    }

    #[inline]
    pub(super) fn is_stub(&self) -> bool {
        self.rest & STUB != 0
    }

    /// Whether the record has room for a position in the ring file. A stub without it points to the store.
    pub(super) fn has_position(&self) -> bool {
        self.rest & POSITION != 0
    }

    pub(super) fn is_typed_stub(&self) -> bool {
        self.rest & TYPED != 0
    }

    /// Whether the value is typed, in memory or on the disk.
    pub(super) fn is_typed(&self, record: &[u8]) -> bool {
        self.is_typed_stub() || Kind::of_value(self.value(record)).is_some()
    }

    pub(super) fn is_in_store(&self) -> bool {
        self.rest & IN_STORE != 0
    }

    pub(super) fn set_in_store(record: &mut [u8], is_in_store: bool) {
        let mut header = Self::read(record);
        header.rest = if is_in_store { header.rest | IN_STORE } else { header.rest & !IN_STORE };
        header.write_stamp(record);
    }

    /// Where the ring file has the value.
    pub(super) fn position(&self, record: &[u8]) -> Option<u64> {
        let position = (self.rest & POSITION != 0).then(|| word(record, (HEADER + self.extras() - 8) as usize));
        position.filter(|position| *position != POSITION_NONE)
    }

    /// The value has changed in place, so its copy in the ring file is outdated.
    #[inline]
    pub(super) fn forget_position(&self, record: &mut [u8]) {
        if self.rest & POSITION != 0 {
            let at = (HEADER + self.extras() - 8) as usize;
            record[at..at + 8].copy_from_slice(&POSITION_NONE.to_le_bytes());
        }
    }

    /// The stub of `record`, without slack and uses. Without a `position` the value is in the store. The stub is no
    /// longer than a record with a value of 8 bytes.
    pub(super) fn to_stub(self, record: &[u8], position: Option<u64>) -> Vec<u8> {
        let typed = if self.is_typed(record) { TYPED } else { 0 };
        let rest = self.rest & !POSITION | STUB | typed | position.map_or(0, |_| POSITION);
        let header = Self { shape: self.shape & !(0xff << SLACK_SHIFT | FREQUENCY), rest, ..self };
        let times = (HEADER + Self { rest: 0, ..self }.extras()) as usize;
        let mut stub = Vec::with_capacity(header.needed() as usize);
        stub.extend_from_slice(&record[..times]);
        stub.extend(position.into_iter().flat_map(u64::to_le_bytes));
        stub.extend_from_slice(self.key(record));
        stub.resize(header.needed() as usize, 0);
        header.write_shape(&mut stub);
        header.write_stamp(&mut stub);
        stub
    }

    fn promoted(&self) -> Self {
        Self { shape: self.shape & !(0xff << SLACK_SHIFT | FREQUENCY), rest: self.rest & !(STUB | TYPED), ..*self }
    }

    /// Bytes that this stub needs with its value.
    pub(super) fn needed_with_value(&self) -> u32 {
        self.promoted().needed()
    }

    /// Writes the record of `stub` with its value over the start of `into`.
    pub(super) fn write_promoted(&self, stub: &[u8], value: &[u8], into: &mut [u8]) -> Self {
        let (header, kept) = (self.promoted(), (HEADER + self.extras() + self.key_len()) as usize);
        into[..kept].copy_from_slice(&stub[..kept]);
        header.write_shape(into);
        header.write_stamp(into);
        header.value_mut(into).copy_from_slice(value);
        header
    }

    #[inline]
    pub(super) fn key_len(&self) -> u32 {
        ((self.shape >> 24) & 0x7ff) as u32
    }

    pub(super) fn frequency(&self) -> u8 {
        ((self.shape >> FREQUENCY_SHIFT) & 3) as u8
    }

    pub(super) fn namespace(&self) -> u16 {
        (self.shape >> 51) as u16
    }

    pub(super) fn actor(&self) -> u16 {
        ((self.rest >> 40) & 0xffff) as u16
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.shape & TOMBSTONE != 0
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.shape & PINNED != 0
    }

    pub(super) fn is_dead(&self) -> bool {
        self.shape & DEAD != 0
    }

    /// Whether it is the tombstone of a delete, with its arrival time in place of an expiry. The tombstone of an
    /// expired value has an extra field or the garbage flag.
    #[inline]
    fn is_deleted(&self) -> bool {
        self.shape & (TOMBSTONE | HOLD | WIDE | SINCE) == TOMBSTONE && self.rest & GARBAGE == 0
    }

    /// Whether clients can never see the entry again: a tombstone, an emptied collection, or a value marked as expired.
    #[inline]
    pub(super) fn is_garbage(&self) -> bool {
        self.is_tombstone() || self.rest & GARBAGE != 0
    }

    pub(super) fn is_counter(&self) -> bool {
        self.rest & COUNTER != 0 && !self.is_tombstone()
    }

    #[inline]
    pub(super) fn is_large(&self) -> bool {
        self.rest & LARGE != 0 && !self.is_tombstone()
    }

    /// Marks the value as expired.
    pub(super) fn set_garbage(&mut self, record: &mut [u8]) {
        self.rest |= GARBAGE;
        self.write_stamp(record);
    }

    /// Whether the entry has an expiry. A tombstone with one was a value.
    pub(super) fn has_expiry(&self) -> bool {
        self.rest & EXPIRY_NONE != EXPIRY_NONE && !self.is_deleted()
    }

    /// The bytes of its optional fields.
    #[inline]
    fn extras(&self) -> u32 {
        // A table of bit counts: the default target has no `popcnt`, and `count_ones` takes 15 instructions.
        const _: () = assert!(WIDE == 2 * HOLD && SINCE == 4 * HOLD);
        const FIELDS: u64 = 0x4332_3221_3221_2110;
        let present = ((self.shape / HOLD) & 7) + (self.rest & POSITION) / (POSITION / 8);
        (FIELDS >> (4 * present) & 7) as u32 * 8
    }

    /// Bytes in use, padded.
    #[inline]
    pub(super) fn needed(&self) -> u32 {
        (HEADER + self.extras() + self.key_len() + self.value_len()).next_multiple_of(UNIT)
    }

    /// Distance to the next record.
    #[inline]
    pub(super) fn capacity(&self) -> u32 {
        self.needed() + self.slack()
    }

    /// Bytes between its end and the next record.
    pub(super) fn slack(&self) -> u32 {
        ((self.shape >> SLACK_SHIFT) & 0xff) as u32 * UNIT
    }

    /// The key within `record`.
    #[inline]
    pub(super) fn key<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        let at = (HEADER + self.extras()) as usize;
        &record[at..at + self.key_len() as usize]
    }

    #[inline]
    pub(super) fn value<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        let at = (HEADER + self.extras() + self.key_len()) as usize;
        &record[at..at + self.value_len() as usize]
    }

    #[inline]
    pub(super) fn hold_until(&self, record: &[u8]) -> Option<Wall> {
        (self.shape & HOLD != 0).then(|| Wall(word(record, HEADER as usize)))
    }

    #[inline]
    pub(super) fn expires_at(&self, record: &[u8]) -> Option<Wall> {
        if self.shape & WIDE != 0 {
            let at = HEADER as usize + if self.shape & HOLD != 0 { 8 } else { 0 };
            return Some(Wall(word(record, at)));
        }
        self.has_expiry().then(|| self.offset_wall())
    }

    fn offset_wall(&self) -> Wall {
        Wall(Hlc(self.hlc).wall().0 + (self.rest & EXPIRY_NONE))
    }

    /// When the record became a tombstone here, which gives its age for collection. A value becomes a tombstone at its
    /// expiry.
    pub(super) fn since(&self, record: &[u8]) -> Option<Wall> {
        let stored = self.stored_at(record)?;
        let end = self.expires_at(record).filter(|_| !self.is_deleted());
        Some(end.map_or(stored, |at| stored.max(gone_at(at, crate::merkle::GRACE_MS))))
    }

    /// When the version of a tombstone was stored here. `None`: it is a value, or it ends by itself.
    pub(super) fn stored_at(&self, record: &[u8]) -> Option<Wall> {
        if self.is_deleted() {
            return Some(self.offset_wall());
        }
        let before = (self.shape & (HOLD | WIDE)).count_ones() as usize * 8;
        (self.shape & SINCE != 0 && self.is_tombstone()).then(|| Wall(word(record, HEADER as usize + before)))
    }

    /// The entry in `record`, stamped by `actor`.
    #[inline]
    pub(super) fn entry<'a>(&self, record: &'a [u8], actor: ActorId) -> Entry<'a> {
        Entry {
            version: Version { hlc: Hlc(self.hlc), actor },
            expires_at: self.expires_at(record),
            hold_until: self.hold_until(record),
            body: if self.is_tombstone() { Body::Tombstone } else { Body::Value(self.value(record)) },
        }
    }

    /// When the sweep must handle this record, in wall milliseconds; `u64::MAX` for never. The grace period is the same
    /// on every replica (storage/README.md, "Expiry").
    pub(super) fn due(&self, record: &[u8]) -> u64 {
        let Some(expires) = self.expires_at(record) else { return u64::MAX };
        let end = if self.is_tombstone() { expires.max(self.hold_until(record).unwrap_or_default()) } else { expires };
        gone_at(end, crate::merkle::GRACE_MS).0
    }

    /// When the value expires, in wall milliseconds: `u64::MAX` for never, and for garbage.
    pub(super) fn live_until(&self, record: &[u8]) -> u64 {
        self.expires_at(record).filter(|_| !self.is_garbage()).map_or(u64::MAX, |at| at.0)
    }

    /// When this record's hash leaves the tree, in wall milliseconds: `u64::MAX` for never.
    pub(super) fn gone_at(&self, record: &[u8]) -> u64 {
        let Some(expires) = self.expires_at(record) else { return u64::MAX };
        gone_at(expires.max(self.hold_until(record).unwrap_or_default()), crate::merkle::GRACE_MS).0
    }

    #[inline]
    pub(super) fn value_mut<'a>(&self, record: &'a mut [u8]) -> &'a mut [u8] {
        let at = (HEADER + self.extras() + self.key_len()) as usize;
        &mut record[at..at + self.value_len() as usize]
    }

    /// This header with a new clock reading. `None`: the expiry no longer fits the offset field.
    pub(super) fn restamped(&self, hlc: Hlc) -> Option<Self> {
        let mut made = Self { hlc: hlc.0, ..*self };
        if self.shape & WIDE == 0 && self.has_expiry() {
            let offset = self.offset_wall().0.checked_sub(hlc.wall().0).filter(|offset| *offset < EXPIRY_NONE)?;
            made.rest = (self.rest & !EXPIRY_NONE) | offset;
        }
        Some(made)
    }

    /// The header of `entry` in place of this record, still with this record's actor. `None`: one of them is no plain
    /// value, or they differ in length or kind.
    #[inline]
    pub(super) fn alike(&self, entry: &Entry<'_>, pinned: bool) -> Option<Self> {
        let (value, hlc) = (entry.value(), entry.version.hlc);
        let is_plain = self.shape & (TOMBSTONE | HOLD | WIDE | SINCE) == 0
            && self.rest & (GARBAGE | LARGE | POSITION | STUB) == 0
            && entry.hold_until.is_none();
        if !is_plain || self.cold_len() as usize != value.len() || kind_flags(value) != self.rest & COUNTER {
            return None;
        }
        let offset = match entry.expires_at {
            None => EXPIRY_NONE,
            Some(at) => at.0.checked_sub(hlc.wall().0).filter(|offset| *offset < EXPIRY_NONE)?,
        };
        let frequency = if self.is_popular() { 0 } else { 1 << FREQUENCY_SHIFT };
        let shape = (self.shape & !PINNED) + frequency + if pinned { PINNED } else { 0 };
        let rest = self.rest & (ACTOR | COUNTER | OWN_MUTATIONS | MARK) | offset;
        Some(Self { hash: self.hash, hlc: hlc.0, shape, rest })
    }

    #[inline]
    pub(super) fn set_actor(&mut self, actor: u16) {
        self.rest = self.rest & !ACTOR | u64::from(actor) << ACTOR.trailing_zeros();
    }

    /// Writes this header and `value` over a record of the same form.
    #[inline]
    pub(super) fn write_with(&self, value: &[u8], record: &mut [u8]) {
        self.write_stamp(record);
        self.write_shape(record);
        self.value_mut(record).copy_from_slice(value);
    }

    /// Writes the fields that `restamped` changed.
    #[inline]
    pub(super) fn write_stamp(&self, record: &mut [u8]) {
        record[8..16].copy_from_slice(&self.hlc.to_le_bytes());
        record[24..32].copy_from_slice(&self.rest.to_le_bytes());
    }

    fn write_shape(self, record: &mut [u8]) {
        record[16..24].copy_from_slice(&self.shape.to_le_bytes());
    }

    /// Whether `touch` would change nothing.
    #[inline]
    pub(super) fn is_popular(&self) -> bool {
        self.shape & FREQUENCY == FREQUENCY
    }

    /// Counts a use. The count saturates at 3, and then the record is not written.
    #[inline]
    pub(super) fn touch(mut self, record: &mut [u8]) {
        if !self.is_popular() {
            self.shape += 1 << FREQUENCY_SHIFT;
            self.write_shape(record);
        }
    }

    pub(super) fn set_frequency(&mut self, record: &mut [u8], frequency: u8) {
        self.shape = (self.shape & !FREQUENCY) | (u64::from(frequency.min(3)) << FREQUENCY_SHIFT);
        self.write_shape(record);
    }

    pub(super) fn set_pinned(&mut self, record: &mut [u8], pinned: bool) {
        self.shape = if pinned { self.shape | PINNED } else { self.shape & !PINNED };
        self.write_shape(record);
    }

    pub(super) fn has_own_mutations(&self) -> bool {
        self.rest & OWN_MUTATIONS != 0
    }

    pub(super) fn set_own_mutations(mut self, record: &mut [u8]) {
        self.rest |= OWN_MUTATIONS;
        self.write_stamp(record);
    }

    #[inline]
    pub(super) fn mark(&self) -> Option<Mark> {
        NonZeroU8::new(((self.rest & MARK) >> MARK.trailing_zeros()).to_le_bytes()[0]).map(Mark)
    }

    pub(super) fn set_mark(mut self, record: &mut [u8], mark: Option<Mark>) {
        self.rest = self.rest & !MARK | mark.map_or(0, |mark| u64::from(mark.0.get()) << MARK.trailing_zeros());
        self.write_stamp(record);
    }

    /// Whether `inherit` has anything to pass on.
    #[inline]
    pub(super) fn has_inheritance(&self) -> bool {
        self.rest & (OWN_MUTATIONS | MARK) != 0
    }

    /// Takes the lease mark and `has_own_mutations` from the record that this new one replaces.
    pub(super) fn inherit(mut self, record: &mut [u8], old: &Self) {
        self.rest |= old.rest & (OWN_MUTATIONS | MARK);
        self.write_stamp(record);
    }

    /// Drops what `inherit` would pass on, as an eviction does.
    pub(super) fn disinherit(mut self, record: &mut [u8]) {
        self.rest &= !(OWN_MUTATIONS | MARK);
        self.write_stamp(record);
    }

    pub(super) fn set_dead(mut self, record: &mut [u8]) {
        self.shape |= DEAD;
        self.write_shape(record);
    }

    /// Sets the record's slack to `bytes`, a multiple of [`UNIT`] up to [`SLACK_MAX`].
    pub(super) fn set_slack(&mut self, record: &mut [u8], bytes: u32) {
        assert!(bytes <= SLACK_MAX && bytes.is_multiple_of(UNIT), "slack of {bytes} bytes cannot be said");
        self.shape = (self.shape & !(0xff << SLACK_SHIFT)) | (u64::from(bytes / UNIT) << SLACK_SHIFT);
        self.write_shape(record);
    }

    /// Drops the value and makes the record a tombstone. The caller accounts for the freed bytes.
    pub(super) fn make_tombstone(&mut self, record: &mut [u8]) {
        self.shape = (self.shape & !0xff_ffff & !(0xff << SLACK_SHIFT)) | TOMBSTONE;
        self.rest &= !(STUB | TYPED);
        self.write_shape(record);
        self.set_garbage(record);
    }
}

/// Makes `gap` (at least a header long, a multiple of [`UNIT`]) a dead record, so that a walk steps over it.
pub(super) fn write_filler(gap: &mut [u8]) {
    let length = u64::try_from(gap.len()).expect("a segment's length") - u64::from(HEADER);
    gap[..HEADER as usize].fill(0);
    gap[16..24].copy_from_slice(&(DEAD | length).to_le_bytes());
}

/// Whether a typed value has no elements. Such a value is not live even without an expiry.
fn is_emptied(value: &[u8]) -> bool {
    !Entry { version: Version::ZERO, expires_at: None, hold_until: None, body: Body::Value(value) }.is_live(Wall(0))
}

/// The flags of `rest` that follow from a value.
#[inline]
fn kind_flags(value: &[u8]) -> u64 {
    match Kind::of_value(value) {
        None => 0,
        Some(Kind::Counter) => COUNTER,
        Some(Kind::String) if string::is_counter(value) => COUNTER,
        Some(_) => u64::from(is_emptied(value)) * GARBAGE + u64::from(is_large(value)) * LARGE,
    }
}

/// The parts of a new record.
#[derive(Clone, Copy)]
pub(super) struct RecordDraft<'a> {
    pub(super) hash: u64,
    pub(super) hlc: Hlc,
    pub(super) actor: u16,
    pub(super) namespace: u16,
    pub(super) expires_at: Option<Wall>,
    pub(super) hold_until: Option<Wall>,
    pub(super) since: Option<Wall>,
    pub(super) tombstone: bool,
    pub(super) pinned: bool,
    pub(super) frequency: u8,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// The value is on the disk, and `value` is empty.
    pub(super) stub: Option<Stub>,
    /// Where the ring file has the value.
    pub(super) position: Option<u64>,
}

impl RecordDraft<'_> {
    /// The expiry's offset, or `None` when it takes the wide field.
    fn offset(&self) -> Option<u64> {
        match self.expires_at {
            None => Some(self.arrival().unwrap_or(EXPIRY_NONE)),
            Some(at) => at.0.checked_sub(self.hlc.wall().0).filter(|offset| *offset < EXPIRY_NONE),
        }
    }

    /// The arrival time of a delete's tombstone, as an offset from its version. It is zero if the writer's clock was
    /// ahead.
    fn arrival(&self) -> Option<u64> {
        let is_deleted = self.tombstone && self.expires_at.is_none() && self.hold_until.is_none();
        let offset = self.since.filter(|_| is_deleted)?.0.saturating_sub(self.hlc.wall().0);
        Some(offset).filter(|offset| *offset < EXPIRY_NONE)
    }

    /// The extra field for `since`, if the header cannot hold it.
    fn long_since(&self) -> Option<Wall> {
        self.since.filter(|_| self.arrival().is_none())
    }

    /// Bytes the record takes; key and value are within their limits.
    pub(super) fn needed(&self) -> u32 {
        let extras = [self.hold_until.is_some(), self.offset().is_none(), self.long_since().is_some()];
        let extras = extras.into_iter().map(u32::from).sum::<u32>();
        let lengths = u32::try_from(self.key.len() + self.value.len()).expect("lengths were checked");
        let position = self.position.map_or(0, |_| 8);
        (HEADER + extras * 8 + position + lengths).next_multiple_of(UNIT)
    }

    /// Writes the record over the start of `into`, with no slack.
    pub(super) fn write(&self, into: &mut [u8]) -> Header {
        let offset = self.offset();
        let flag = |set: bool, bit: u64| if set { bit } else { 0 };
        let shape = self.stub.map_or(self.value.len() as u64, |stub| u64::from(stub.value_len))
            | (self.key.len() as u64) << 24
            | u64::from(self.frequency.min(3)) << FREQUENCY_SHIFT
            | flag(self.tombstone, TOMBSTONE)
            | flag(self.pinned, PINNED)
            | flag(self.hold_until.is_some(), HOLD)
            | flag(offset.is_none(), WIDE)
            | flag(self.long_since().is_some(), SINCE)
            | u64::from(self.namespace) << 51;
        let kind = kind_flags(self.value);
        let cold = self.stub.map_or(0, |stub| STUB | flag(stub.is_typed, TYPED) | flag(stub.is_counter, COUNTER))
            | flag(self.position.is_some(), POSITION);
        let rest = offset.unwrap_or(0) | u64::from(self.actor) << 40 | kind | cold;
        let header = Header { hash: self.hash, hlc: self.hlc.0, shape, rest };
        let (fixed, mut tail) = into.split_at_mut(HEADER as usize);
        for (at, word) in [header.hash, header.hlc, shape, rest].into_iter().enumerate() {
            fixed[at * 8..at * 8 + 8].copy_from_slice(&word.to_le_bytes());
        }
        let wide = if offset.is_none() { self.expires_at } else { None };
        for extra in [self.hold_until, wide, self.long_since(), self.position.map(Wall)].into_iter().flatten() {
            let (field, rest) = tail.split_at_mut(8);
            field.copy_from_slice(&extra.0.to_le_bytes());
            tail = rest;
        }
        let (key, tail) = tail.split_at_mut(self.key.len());
        key.copy_from_slice(self.key);
        tail[..self.value.len()].copy_from_slice(self.value);
        header
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_a_value_is_a_tombstone_since_its_end_or_since_it_came() {
        let over = gone_at(Wall(7), crate::merkle::GRACE_MS).0;
        for (stored, since) in [(5, over), (over + 1, over + 1)] {
            let draft = RecordDraft {
                hash: 42,
                hlc: Hlc(1),
                actor: 1,
                namespace: 1,
                expires_at: Some(Wall(7)),
                hold_until: Some(Wall(u64::MAX)),
                since: Some(Wall(stored)),
                tombstone: false,
                pinned: false,
                frequency: 0,
                key: b"key",
                value: b"value",
                stub: None,
                position: None,
            };
            let mut bytes = vec![0; draft.needed() as usize];
            let mut header = draft.write(&mut bytes);
            assert_eq!(header.since(&bytes), None, "a value has no age");
            header.make_tombstone(&mut bytes);
            let header = Header::read(&bytes);
            assert_eq!((header.since(&bytes), header.key(&bytes)), (Some(Wall(since)), &b"key"[..]));
        }
    }

    #[test]
    fn the_tombstone_of_a_delete_is_as_short_as_an_empty_value_and_has_an_age() {
        let never = 1_000 + EXPIRY_NONE;
        for (stored, since, length) in [(999, 1_000, 36), (5_000, 5_000, 36), (never, never, 44)] {
            let draft = RecordDraft {
                hash: 42,
                hlc: Hlc::at(Wall(1_000)),
                actor: 1,
                namespace: 1,
                expires_at: None,
                hold_until: None,
                since: Some(Wall(stored)),
                tombstone: true,
                pinned: false,
                frequency: 0,
                key: b"key",
                value: b"",
                stub: None,
                position: None,
            };
            let mut bytes = vec![0; draft.needed() as usize];
            let header = draft.write(&mut bytes);
            assert_eq!((header.since(&bytes), header.needed()), (Some(Wall(since)), length));
            assert_eq!((header.expires_at(&bytes), header.due(&bytes), header.has_expiry()), (None, u64::MAX, false));
            assert_eq!(header.key(&bytes), b"key");
        }
    }

    #[test]
    fn every_expiry_and_hold_round_trips_exactly() {
        for expires_at in [None, Some(0), Some(999), Some(1_000), Some(1 << 41), Some(u64::MAX)] {
            for hold_until in [None, Some(Wall(7)), Some(Wall(u64::MAX))] {
                let draft = RecordDraft {
                    hash: 42,
                    hlc: Hlc::at(Wall(1_000)),
                    actor: 65_535,
                    namespace: NAMESPACE_SLOTS_MAX - 1,
                    expires_at: expires_at.map(Wall),
                    hold_until,
                    since: Some(Wall(5)),
                    tombstone: false,
                    pinned: true,
                    frequency: 2,
                    key: b"key",
                    value: b"value",
                    stub: None,
                    position: None,
                };
                let mut bytes = vec![0xff; draft.needed() as usize + 8];
                draft.write(&mut bytes);
                let mut header = Header::read(&bytes);
                header.set_slack(&mut bytes, 8);
                let header = Header::read(&bytes);
                let entry = header.entry(&bytes, ActorId(3));
                assert_eq!(entry.expires_at, draft.expires_at);
                assert_eq!(entry.hold_until, hold_until);
                assert_eq!(entry.body, Body::Value(b"value"));
                assert_eq!((header.key(&bytes), header.since(&bytes)), (&b"key"[..], None));
                assert_eq!((header.actor(), header.namespace()), (65_535, NAMESPACE_SLOTS_MAX - 1));
                assert_eq!((header.frequency(), header.is_pinned(), header.is_dead()), (2, true, false));
                assert_eq!((header.needed(), header.capacity()), (draft.needed(), draft.needed() + 8));
            }
        }
    }
}
