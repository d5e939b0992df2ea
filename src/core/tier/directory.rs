//! Directories: ring-file records that list the values before them, for a warm restart (tier/README.md).
//!
//! ```text
//! directory  format 1 | position 8 | previous position 8 | previous length 4 | items
//! item       flags 1 | namespace 4 | hlc 8 | actor 8 | [expiry] [hold] | gap | length | key length | key
//! ```
//!
//! Fields without a size are varints. Expiry and hold count from the version's time, and wrap. The gap is the distance
//! from the end of the previous item's record, or from position 0. A previous length of 0 ends the chain.
//!
//! Invariant: the reader never panics, and accepts only places before the directory. So every chain ends.

use super::{ALIGNMENT, Place, extent};
use crate::{
    id::{ActorId, NamespaceId},
    limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX},
    time::{Mono, Wall},
    value::{Body, Entry, Hlc, Kind, Version},
};
use std::time::Duration;

/// The format version that this process writes. It ignores directories of other formats.
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 21;
/// The most bytes of an item beside its key.
const ITEM_BYTES_MAX: usize = 21 + 3 * 10 + 5 + 2;
/// A directory is due at 1/`MEMORY_SHARE` of the shard's memory, within these bounds.
const MEMORY_SHARE: u64 = 512;
const BYTES_MIN: u64 = 512;
const BYTES_MAX: u64 = 256 << 10;
/// A smaller directory is due this long after its first item. A restart fetches the unlisted values from peers.
const WRITE_AFTER: Duration = Duration::from_secs(1);

/// Flags of an item. The low bits are the kind, or 0 for a string.
const KIND: u8 = 0x0f;
const EXPIRES: u8 = 0x10;
const HOLD: u8 = 0x20;
/// The hold is `Wall(u64::MAX)`, and has no field.
const HOLD_FOREVER: u8 = 0x40;

/// An entry whose value is in the ring file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    pub(crate) expires_at: Option<Wall>,
    pub(crate) hold_until: Option<Wall>,
    pub(crate) kind: Option<Kind>,
    pub(crate) place: Place,
}

impl<'a> Item<'a> {
    /// The item of `entry`, whose value was appended at `place`.
    pub(crate) fn new(namespace: NamespaceId, key: &'a [u8], entry: &Entry<'_>, place: Place) -> Self {
        let Entry { version, expires_at, hold_until, .. } = *entry;
        Self { namespace, key, version, expires_at, hold_until, kind: Kind::of_value(entry.value()), place }
    }

    /// The entry, with an empty value.
    pub(crate) fn entry(&self) -> Entry<'static> {
        let Self { version, expires_at, hold_until, .. } = *self;
        Entry { version, expires_at, hold_until, body: Body::Value(&[]) }
    }

    /// Appends the fields that follow the version. `end` is the end of the previous item's record.
    pub(super) fn put_details(&self, end: u64, out: &mut Vec<u8>) {
        let hold = self.hold_until.filter(|at| at.0 != u64::MAX);
        for at in self.expires_at.into_iter().chain(hold) {
            put_varint(out, at.0.wrapping_sub(self.version.hlc.wall().0));
        }
        put_varint(out, (self.place.position - end) / ALIGNMENT);
        put_varint(out, u64::from(self.place.length));
        put_varint(out, self.key.len() as u64);
        out.extend_from_slice(self.key);
    }

    pub(super) fn flags(&self) -> u8 {
        let hold = self.hold_until.map_or(0, |at| if at.0 == u64::MAX { HOLD_FOREVER } else { HOLD });
        self.kind.map_or(0, Kind::byte) | self.expires_at.map_or(0, |_| EXPIRES) | hold
    }

    /// Takes the result of `put_details` off the front of `bytes`.
    pub(super) fn take_details(
        bytes: &mut &'a [u8],
        flags: u8,
        (namespace, version): (NamespaceId, Version),
        end: u64,
    ) -> Option<Self> {
        let kind = if flags & KIND == 0 { None } else { Some(Kind::of(flags & KIND)?) };
        let mut wall = || take_varint(bytes).map(|offset| Wall(offset.wrapping_add(version.hlc.wall().0)));
        let expires_at = if flags & EXPIRES == 0 { None } else { Some(wall()?) };
        let hold_until = match flags & !(KIND | EXPIRES) {
            0 => None,
            HOLD => Some(wall()?),
            HOLD_FOREVER => Some(Wall(u64::MAX)),
            _ => return None,
        };
        let position = take_varint(bytes)?.checked_mul(ALIGNMENT)?.checked_add(end)?;
        let length = u32::try_from(take_varint(bytes)?).ok()?;
        let key_length = usize::try_from(take_varint(bytes)?).ok().filter(|length| *length <= KEY_BYTES_MAX)?;
        let key = bytes.split_off(..key_length)?;
        Some(Self { namespace, key, version, expires_at, hold_until, kind, place: Place { position, length } })
    }
}

/// The directory that is being collected.
#[derive(Debug)]
pub(crate) struct DirectoryWriter {
    /// Space for the header, then the items.
    record: Vec<u8>,
    /// The size at which the directory is due.
    full_at: usize,
    /// The end of the last item's record.
    end: u64,
    previous: Option<Place>,
    due_at: Option<Mono>,
}

impl DirectoryWriter {
    /// An empty directory, for a shard with this memory limit.
    pub(crate) fn new(memory: u64) -> Self {
        let full_at = usize::try_from((memory / MEMORY_SHARE).clamp(BYTES_MIN, BYTES_MAX)).expect("at most 256 KiB");
        let mut record = Vec::with_capacity(full_at + ITEM_BYTES_MAX + KEY_BYTES_MAX);
        record.resize(HEADER_BYTES, 0);
        Self { record, full_at, end: 0, previous: None, due_at: None }
    }

    /// Bytes held. They do not change.
    pub(crate) fn bytes(&self) -> u64 {
        self.record.capacity() as u64
    }

    /// Continues the chain of an earlier process, so that its values outlast the next restart too. Only the first call
    /// counts, because directories are restored newest first.
    pub(crate) fn continue_after(&mut self, directory: Place) {
        self.previous.get_or_insert(directory);
    }

    /// Lists a value that was just appended. A full directory drops the item.
    pub(crate) fn push(&mut self, item: &Item<'_>) {
        if self.is_full() {
            return;
        }
        self.record.push(item.flags());
        self.record.extend_from_slice(&item.namespace.0.to_be_bytes());
        self.record.extend([item.version.hlc.0, item.version.actor.0].into_iter().flat_map(u64::to_be_bytes));
        item.put_details(self.end, &mut self.record);
        self.end = item.place.position + extent(item.place.length as usize);
    }

    /// Whether the directory must be appended before the next value.
    pub(crate) fn is_full(&self) -> bool {
        self.record.len() >= self.full_at
    }

    /// Whether the directory should be appended now. Call it periodically: the first call after an item starts the
    /// delay.
    pub(crate) fn is_due(&mut self, now: Mono) -> bool {
        self.record.len() > HEADER_BYTES && (self.is_full() || *self.due_at.get_or_insert(now + WRITE_AFTER) <= now)
    }

    /// Bytes of the record.
    pub(crate) fn length(&self) -> usize {
        self.record.len()
    }

    /// As `length`, with one more item of a usual size, and with the trailer and padding.
    pub(crate) fn length_with_next(&self) -> usize {
        self.record.len() + 2 * ITEM_BYTES_MAX
    }

    /// Returns the record to append at `position`, and begins the next directory.
    pub(crate) fn finish(&mut self, position: u64) -> Vec<u8> {
        let previous = self.previous.unwrap_or(Place { position: 0, length: 0 });
        self.record[0] = FORMAT;
        self.record[1..9].copy_from_slice(&position.to_be_bytes());
        self.record[9..17].copy_from_slice(&previous.position.to_be_bytes());
        self.record[17..HEADER_BYTES].copy_from_slice(&previous.length.to_be_bytes());
        let record = self.record.clone();
        let place = Place { position, length: u32::try_from(record.len()).expect("little more than `BYTES_MAX`") };
        self.record.truncate(HEADER_BYTES);
        (self.end, self.previous, self.due_at) = (0, Some(place), None);
        record
    }
}

/// A directory that was read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Directory<'a> {
    pub(crate) place: Place,
    pub(crate) previous: Option<Place>,
    /// Oldest first.
    pub(crate) items: Vec<Item<'a>>,
}

impl<'a> Directory<'a> {
    /// Reads a directory. `None`: it is malformed, or of another format.
    pub(crate) fn read(record: &'a [u8]) -> Option<Self> {
        let mut rest = record.strip_prefix(&[FORMAT])?;
        let bytes = &mut rest;
        let place = Place { position: u64::from_be_bytes(take(bytes)?), length: u32::try_from(record.len()).ok()? };
        let previous = Place { position: u64::from_be_bytes(take(bytes)?), length: u32::from_be_bytes(take(bytes)?) };
        // The end of a record, if it lies before this directory.
        let end_of = |it: Place| {
            let is_valid = it.position.is_multiple_of(ALIGNMENT) && it.length <= 2 * VALUE_BYTES_MAX;
            it.position.checked_add(extent(it.length as usize)).filter(|end| is_valid && *end <= place.position)
        };
        let previous = if previous.length == 0 { None } else { Some(end_of(previous).map(|_| previous)?) };
        let (mut items, mut end) = (Vec::new(), 0);
        while let Some([flags]) = take(bytes) {
            let namespace = NamespaceId(u32::from_be_bytes(take(bytes)?));
            let hlc = Hlc(u64::from_be_bytes(take(bytes)?));
            let version = Version { hlc, actor: ActorId(u64::from_be_bytes(take(bytes)?)) };
            let item = Item::take_details(bytes, flags, (namespace, version), end)?;
            end = end_of(item.place)?;
            items.push(item);
        }
        place.position.is_multiple_of(ALIGNMENT).then_some(Self { place, previous, items })
    }
}

pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let [byte] = take(bytes)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const WRITTEN_AT: u64 = 1_767_225_600_000;

    /// The item of the `at`th value of 1 KiB in a ring file.
    pub(in crate::tier) fn item(key: &[u8], at: u64) -> Item<'_> {
        Item {
            namespace: NamespaceId(7),
            key,
            version: Version { hlc: Hlc::at(Wall(WRITTEN_AT + at)), actor: ActorId(u64::MAX - 3) },
            expires_at: None,
            hold_until: None,
            kind: None,
            place: Place { position: at * extent(1_032), length: 1_032 },
        }
    }

    fn finished(writer: &mut DirectoryWriter, position: u64) -> (Place, Vec<u8>) {
        let record = writer.finish(position);
        (Place { position, length: u32::try_from(record.len()).unwrap() }, record)
    }

    fn varied_items() -> [Item<'static>; 4] {
        [
            item(b"", 0),
            Item { expires_at: Some(Wall(WRITTEN_AT + 60_000)), hold_until: Some(Wall(u64::MAX)), ..item(b"a", 1) },
            Item { expires_at: Some(Wall(3)), hold_until: Some(Wall(u64::MAX - 1)), ..item(b"bb", 2) },
            Item { kind: Some(Kind::Stream), ..item(&[9; 200], 700) },
        ]
    }

    #[test]
    fn a_directory_returns_its_items_and_names_the_previous_one() {
        let mut writer = DirectoryWriter::new(1 << 20);
        let items = varied_items();
        items.iter().for_each(|item| writer.push(item));
        let (first, record) = finished(&mut writer, 1 << 20);
        assert_eq!(Directory::read(&record), Some(Directory { place: first, previous: None, items: items.to_vec() }));
        writer.push(&item(b"next", 2_000));
        let (place, record) = finished(&mut writer, 1 << 30);
        let expected = Directory { place, previous: Some(first), items: vec![item(b"next", 2_000)] };
        assert_eq!(Directory::read(&record), Some(expected));
    }

    #[test]
    fn an_item_with_a_short_key_and_a_ttl_of_a_day_takes_45_bytes() {
        let mut writer = DirectoryWriter::new(64 << 20);
        let (held, mut count) = (writer.bytes(), 0);
        while !writer.is_full() {
            writer.push(&Item { expires_at: Some(Wall(WRITTEN_AT + 86_400_000)), ..item(&[1; 16], count) });
            count += 1;
        }
        let (_, record) = finished(&mut writer, 1 << 30);
        assert_eq!(((record.len() - HEADER_BYTES) as u64, writer.bytes()), (45 * count, held));
    }

    #[test]
    fn a_small_directory_is_due_after_a_second_and_an_empty_one_never() {
        let (mut writer, later) = (DirectoryWriter::new(1 << 20), Mono(0) + WRITE_AFTER);
        assert!(!writer.is_due(Mono(0)) && !writer.is_due(later));
        writer.push(&item(b"k", 0));
        assert!(!writer.is_due(later) && writer.is_due(later + WRITE_AFTER));
    }

    #[test]
    fn a_damaged_directory_is_rejected_or_names_only_earlier_places() {
        let mut writer = DirectoryWriter::new(1 << 20);
        writer.continue_after(Place { position: 32, length: 100 });
        varied_items().iter().for_each(|item| writer.push(item));
        let (_, record) = finished(&mut writer, 1 << 20);
        let mut rejected = 0;
        for (at, flip) in (0..record.len()).flat_map(|at| [1, 0x10, 0x80, 0xff].map(|flip| (at, flip))) {
            let mut damaged = record.clone();
            damaged[at] ^= flip;
            for bytes in [&damaged[..], &damaged[..=at]] {
                let Some(read) = Directory::read(bytes) else {
                    rejected += 1;
                    continue;
                };
                let mut places = read.items.iter().map(|item| item.place).chain(read.previous);
                assert!(places.all(|place| place.position < read.place.position));
            }
        }
        assert!(rejected > record.len());
    }
}
