//! Redis streams as typed values: entries with rising ids, and consumer groups.
//!
//! Each part of a stream is an element with its own name. So a join keeps the entries of both sides of a network
//! partition:
//!
//! ```text
//! 0                         last id 16 | last deleted id 16 | entries ever added 8
//! 1 | id 16                 an entry: its fields and their values, each length-prefixed
//! 2 | group                 a cursor: last delivered id 16 | for each run seen: first mutation 16 | last mutation 8
//! 3 | group | id 16         an entry below the cursor that was not delivered
//! 4 | group | consumer      last attempt 8 | last delivery 8, milliseconds since 1970
//! 5 | group | id 16         a pending entry: delivery time 8 | delivery count 8 | consumer
//! ```
//!
//! In 3 to 5 the group name is length-prefixed. A cursor records the runs that it has seen, because a merge may add
//! entries below it. The group receives those entries afterwards. A run of version zero holds the group's `ReadCount`,
//! so that older versions can read the cursor.
//!
//! `change` has the mutations, and `codec` their
//! encoding.

mod change;
mod codec;
mod part;
mod read_count;
#[cfg(test)]
mod tests;
pub(super) mod window;

pub(crate) use change::PROCESSES;
pub use change::{Claim, GroupChange, NewId, StreamChange, Trim, Which};
pub use part::Part;
pub use read_count::{Extent, ReadCount};

use super::crdt::{Element, Kind, Reader, Typed, newest_of};
use super::mutation::{MutationResult, put};
use crate::id::ActorId;
use crate::time::Wall;
use crate::version::{Hlc, Version};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

/// The `from` of the page of a stream that begins with this entry. The consumer groups follow the last entry.
pub fn page_from(id: StreamId) -> Vec<u8> {
    entry_name(id)
}

/// The names of the cursor of one group, or of all groups. A page may begin at the start of such a range.
pub fn cursor_names(group: Option<&[u8]>) -> Range<Vec<u8>> {
    group.map_or_else(|| vec![GROUP]..vec![LATE], |group| group_name(group)..[&group_name(group)[..], &[0]].concat())
}

/// The names of the consumers of a group.
pub fn consumer_names(group: &[u8]) -> Range<Vec<u8>> {
    let start = part_name(CONSUMER, group, &[]);
    // The first byte is `CONSUMER`, so some byte can rise.
    let mut end = start[..=start.iter().rposition(|byte| *byte < u8::MAX).unwrap_or(0)].to_vec();
    end.last_mut().into_iter().for_each(|byte| *byte += 1);
    start..end
}

/// The names of a group's pending entries in an inclusive range of ids.
pub fn pending_names(group: &[u8], from: StreamId, to: StreamId) -> Range<Vec<u8>> {
    part_name(PENDING, group, &from.to_bytes())..part_name(PENDING, group, &[&to.to_bytes()[..], &[0]].concat())
}

/// The name of the summary.
pub(super) const SUMMARY: &[u8] = &[0];
/// A name that sorts after all entries and before all groups.
pub(super) const BEHIND_ENTRIES: &[u8] = &[GROUP];
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const LATE: u8 = 3;
const CONSUMER: u8 = 4;
const PENDING: u8 = 5;
/// Only a copy has this part: a group's last delivered id and its `ReadCount`. Older versions skip it.
const COUNTED: u8 = 6;

/// An entry's id: milliseconds since 1970, and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// The milliseconds.
    pub ms: u64,
    /// The sequence number.
    pub seq: u64,
}

impl StreamId {
    /// Below every entry.
    pub const ZERO: Self = Self { ms: 0, seq: 0 };
    /// The highest possible id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Its bytes, which sort as ids do.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// Decodes the result of `to_bytes`.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let (ms, seq) = bytes.split_at_checked(8)?;
        Some(Self { ms: u64::from_be_bytes(ms.try_into().ok()?), seq: u64::from_be_bytes(seq.try_into().ok()?) })
    }

    /// The next one; `None`: this is the last.
    pub fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| Self { ms, seq: 0 }),
        }
    }

    /// The one before; `None`: this is the first.
    pub fn before(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| Self { ms, seq: u64::MAX }),
        }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The error for a text that is not a stream id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id of a stream's entry is two numbers, as in 1700000000000-0")]
pub struct NoStreamId;

impl FromStr for StreamId {
    type Err = NoStreamId;

    fn from_str(text: &str) -> Result<Self, NoStreamId> {
        let parts = text.split_once('-').ok_or(NoStreamId)?;
        let number = |part: &str| part.parse().map_err(|_| NoStreamId);
        Ok(Self { ms: number(parts.0)?, seq: number(parts.1)? })
    }
}

/// The fields and values of an encoded entry, alternating.
pub fn fields(entry: &[u8]) -> Vec<&[u8]> {
    Reader(entry).all_bytes().unwrap_or_default()
}

fn entry_name(id: StreamId) -> Vec<u8> {
    [&[ENTRY], &id.to_bytes()[..]].concat()
}

fn group_name(group: &[u8]) -> Vec<u8> {
    [&[GROUP], group].concat()
}

/// The name of an element that belongs to a group.
fn part_name(part: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut name = vec![part];
    put(&mut name, group);
    name.extend_from_slice(rest);
    name
}

/// The metadata of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The id of the newest entry that it ever had.
    pub last: StreamId,
    /// The highest deleted id. Trimmed entries do not count.
    pub deleted: StreamId,
    /// How many entries were ever added.
    pub added: u64,
}

impl Summary {
    fn of(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let mut id = || StreamId::of(rest.take(16)?);
        Some(Self { last: id()?, deleted: id()?, added: rest.u64()? })
    }

    fn join(self, other: Self) -> Self {
        Self {
            last: self.last.max(other.last),
            deleted: self.deleted.max(other.deleted),
            added: self.added.max(other.added),
        }
    }

    fn encode(self) -> Vec<u8> {
        [&self.last.to_bytes()[..], &self.deleted.to_bytes(), &self.added.to_be_bytes()].concat()
    }
}

/// The kind of a part in `StreamChange::Fill`.
enum ImportedPart {
    Summary(Summary),
    Entry(StreamId),
    /// The cursor of the group that the rest of the name gives.
    Cursor(Cursor),
    Other,
}

/// The parts of a copy for the cursor of a group. The second one replaces the first.
fn group_parts(name: &[u8], last: StreamId, read: ReadCount) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + use<> {
    let count = match read {
        ReadCount::Uncounted => None,
        ReadCount::Unknown => Some(u64::MAX),
        ReadCount::Known(count) => Some(count),
    };
    let counted =
        count.map(|count| ([&[COUNTED], name].concat(), [&last.to_bytes()[..], &count.to_be_bytes()].concat()));
    [(group_name(name), last.to_bytes().to_vec())].into_iter().chain(counted)
}

/// Classifies an imported part; `None` if it is malformed.
fn imported_part(name: &[u8], value: &[u8]) -> Option<ImportedPart> {
    let (kind, rest) = name.split_first()?;
    let mut of_group = Reader(rest);
    let cursor = |last, read| Some(ImportedPart::Cursor(Cursor { last: StreamId::of(last)?, read, seen: Vec::new() }));
    match *kind {
        0 if rest.is_empty() => Summary::of(value).map(ImportedPart::Summary),
        ENTRY if rest.len() == 16 => StreamId::of(rest).map(ImportedPart::Entry),
        GROUP => cursor(value, ReadCount::Uncounted),
        COUNTED => value.split_last_chunk().and_then(|(last, count)| match u64::from_be_bytes(*count) {
            u64::MAX => cursor(last, ReadCount::Unknown),
            count => cursor(last, ReadCount::Known(count)),
        }),
        LATE | PENDING => (of_group.bytes().is_some() && of_group.0.len() == 16).then_some(ImportedPart::Other),
        CONSUMER => of_group.bytes().map(|_| ImportedPart::Other),
        _ => None,
    }
}

/// The entries that were delivered to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cursor {
    last: StreamId,
    read: ReadCount,
    seen: Vec<(Version, Hlc)>,
}

impl Cursor {
    fn of(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let last = StreamId::of(rest.take(16)?)?;
        let (mut read, mut seen) = (ReadCount::Uncounted, Vec::new());
        while !rest.0.is_empty() {
            match (rest.version()?, rest.u64()?) {
                (Version::ZERO, u64::MAX) => read = ReadCount::Unknown,
                (Version::ZERO, count) => read = ReadCount::Known(count),
                (run, last) => seen.push((run, Hlc(last))),
            }
        }
        Some(Self { last, read, seen })
    }

    /// Encodes a cursor at `last` that has seen all current runs.
    fn at(last: StreamId, read: ReadCount, typed: &Typed<'_>) -> Vec<u8> {
        Self { last, read, seen: typed.head.runs.iter().map(|run| (run.id, run.last)).collect() }.encode()
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.last.to_bytes().to_vec();
        let read = match self.read {
            ReadCount::Uncounted => None,
            ReadCount::Unknown => Some((Version::ZERO, Hlc(u64::MAX))),
            ReadCount::Known(count) => Some((Version::ZERO, Hlc(count))),
        };
        for (run, last) in self.seen.iter().chain(&read) {
            for number in [run.hlc.0, run.actor.0, last.0] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        }
        bytes
    }

    /// Whether the entry existed when the cursor passed it.
    fn covers(&self, id: StreamId, entry: &Element<'_>) -> bool {
        id <= self.last && self.seen.iter().any(|(run, last)| *run == entry.run && *last >= entry.at)
    }
}

/// A cursor of a draft, with the mutation at `at` of `run` in place of the runs of `drafter`. The draft's entries get
/// that version, and would otherwise be delivered again. `None`: the element is no cursor, or has seen no such run.
pub(super) fn rebind_cursor(name: &[u8], value: &[u8], drafter: ActorId, run: Version, at: Hlc) -> Option<Vec<u8>> {
    let mut cursor = (name.first() == Some(&GROUP)).then(|| Cursor::of(value))??;
    cursor.seen.iter().find(|(seen, _)| seen.actor == drafter)?;
    cursor.seen.retain(|(seen, _)| seen.actor != drafter && *seen != run);
    cursor.seen.push((run, at));
    Some(cursor.encode())
}

/// A read-only view of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Stream<'t>(&'t Typed<'t>);

impl<'t> Stream<'t> {
    /// Reads a value; `None`: it is no stream.
    pub fn new(typed: &'t Typed<'t>) -> Option<Self> {
        (typed.kind() == Kind::Stream).then_some(Self(typed))
    }

    /// All elements with this name prefix.
    fn under(self, prefix: &[u8]) -> &'t [Element<'t>] {
        let behind = &self.0.elements[self.0.elements.partition_point(|element| &*element.name < prefix)..];
        &behind[..behind.partition_point(|element| element.name.starts_with(prefix))]
    }

    /// The stream's metadata.
    pub fn summary(self) -> Summary {
        // Each side of a network partition writes its own summary. They coexist until the next mutation.
        let all = self.under(SUMMARY).iter().filter_map(|element| Summary::of(&element.value));
        all.fold(Summary::default(), Summary::join)
    }

    fn elements(self, from: StreamId, to: StreamId) -> impl DoubleEndedIterator<Item = (StreamId, &'t Element<'t>)> {
        let (from, to) = (entry_name(from), entry_name(to));
        let all = &self.0.elements;
        let begin = all.partition_point(|element| *element.name < from[..]);
        let end = all.partition_point(|element| *element.name <= to[..]).max(begin);
        newest_of(&all[begin..end]).filter_map(|element| Some((StreamId::of(&element.name[1..])?, element)))
    }

    /// The entries in an inclusive range of ids. Decode them with `fields`.
    pub fn entries(self, from: StreamId, to: StreamId) -> impl DoubleEndedIterator<Item = (StreamId, &'t [u8])> {
        self.elements(from, to).map(|(id, element)| (id, &*element.value))
    }

    fn has(self, id: StreamId) -> bool {
        self.elements(id, id).next().is_some()
    }

    /// How many entries there are.
    pub fn len(self) -> usize {
        self.elements(StreamId::ZERO, StreamId::MAX).count()
    }

    /// Its metadata, first id and length.
    pub fn extent(self) -> Extent {
        let first = self.elements(StreamId::ZERO, StreamId::MAX).next().map_or(StreamId::ZERO, |(id, _)| id);
        Extent { summary: self.summary(), first, length: self.len() as u64 }
    }

    /// Whether it has no entries. It may still have groups.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Its parts with their names, for `StreamChange::Fill`. Cursors are exported without their runs, because the copy
    /// has its own.
    pub fn parts(self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut parts = Parts::new(self.summary()).0;
        parts.extend(self.entries(StreamId::ZERO, StreamId::MAX).map(|(id, entry)| (entry_name(id), entry.to_vec())));
        for (name, group) in self.groups().filter_map(|name| Some((name, self.group(name)?))) {
            let last = group.last();
            parts.extend(group_parts(name, last, group.read_count()));
            let late = group.waiting().take_while(|(id, _)| *id <= last);
            parts.extend(late.map(|(id, _)| (part_name(LATE, name, &id.to_bytes()), Vec::new())));
            for part in [CONSUMER, PENDING] {
                parts.extend(group.parts(part).map(|(rest, value)| (part_name(part, name, rest), value.to_vec())));
            }
        }
        parts.sort_unstable();
        parts
    }

    /// As `parts`, for one page of a large stream. `cursors` is the page that begins at `StreamId::MAX`; it shows which
    /// entries a group has missed.
    pub fn page_parts(self, cursors: Stream<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut parts = Vec::new();
        for element in newest_of(&self.0.elements) {
            match &*element.name {
                SUMMARY => parts.extend(Parts::new(self.summary()).0),
                [GROUP, name @ ..] => {
                    parts.extend(self.group(name).iter().flat_map(|it| group_parts(name, it.last(), it.read_count())));
                }
                name => parts.push((name.to_vec(), element.value.to_vec())),
            }
        }
        for group in cursors.groups().filter_map(|name| cursors.group(name)) {
            let passed = self.elements(StreamId::ZERO, group.last());
            let late = passed.filter(|(id, entry)| !group.cursors.iter().any(|cursor| cursor.covers(*id, entry)));
            parts.extend(late.map(|(id, _)| (part_name(LATE, group.name, &id.to_bytes()), Vec::new())));
        }
        parts
    }

    /// The names of its groups.
    pub fn groups(self) -> impl Iterator<Item = &'t [u8]> {
        newest_of(self.under(&[GROUP])).map(|element| &element.name[1..])
    }

    /// The pending entries of a group in one page of a large stream. The page need not have the group's cursor.
    pub fn pending(self, group: &'t [u8]) -> Vec<(StreamId, PendingEntry<'t>)> {
        Group { stream: self, name: group, cursors: Vec::new() }.given().collect()
    }

    /// A group; `None`: there is none of this name.
    pub fn group(self, name: &'t [u8]) -> Option<Group<'t>> {
        let own = group_name(name);
        let cursors = self.under(&own).iter().filter(|element| *element.name == own[..]);
        let cursors: Vec<Cursor> = cursors.filter_map(|element| Cursor::of(&element.value)).collect();
        (!cursors.is_empty()).then_some(Group { stream: self, name, cursors })
    }
}

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// When it last attempted a read or claim. An attempt without entries updates this at most every 10 seconds.
    pub asked: Wall,
    /// When it last received entries; `None`: never.
    pub got: Option<Wall>,
}

impl Consumer {
    fn of(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        Some(Self { asked: Wall(rest.u64()?), got: Some(rest.u64()?).filter(|at| *at != u64::MAX).map(Wall) })
    }

    fn encode(self) -> Vec<u8> {
        [self.asked.0, self.got.map_or(u64::MAX, |at| at.0)].map(u64::to_be_bytes).concat()
    }
}

/// An item of the pending entries list: an entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingEntry<'t> {
    /// The consumer that has it.
    pub consumer: &'t [u8],
    /// When it was last delivered.
    pub at: Wall,
    /// The delivery count.
    pub times: u64,
}

impl<'t> PendingEntry<'t> {
    fn of(bytes: &'t [u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        Some(Self { at: Wall(rest.u64()?), times: rest.u64()?, consumer: rest.0 })
    }

    fn encode(self) -> Vec<u8> {
        [&self.at.0.to_be_bytes()[..], &self.times.to_be_bytes(), self.consumer].concat()
    }
}

/// A consumer group.
#[derive(Clone, Debug)]
pub struct Group<'t> {
    stream: Stream<'t>,
    name: &'t [u8],
    /// There are several cursors after a network partition, until the next delivery.
    cursors: Vec<Cursor>,
}

impl<'t> Group<'t> {
    /// The last delivered id.
    pub fn last(&self) -> StreamId {
        self.cursors.iter().map(|cursor| cursor.last).max().unwrap_or_default()
    }

    /// The counter of delivered entries.
    pub fn read_count(&self) -> ReadCount {
        self.cursors.iter().max_by_key(|cursor| cursor.last).map_or(ReadCount::Uncounted, |cursor| cursor.read)
    }

    /// The group's elements of one kind, with the common prefix removed from their names.
    fn parts(&self, part: u8) -> impl Iterator<Item = (&'t [u8], &'t [u8])> {
        let prefix = part_name(part, self.name, &[]);
        newest_of(self.stream.under(&prefix)).map(move |element| (&element.name[prefix.len()..], &*element.value))
    }

    fn late(&self) -> BTreeSet<StreamId> {
        self.parts(LATE).filter_map(|(id, _)| StreamId::of(id)).collect()
    }

    /// The entries that were not delivered yet.
    pub fn waiting(&self) -> impl Iterator<Item = (StreamId, &'t [u8])> {
        let late = self.late();
        let all = self.stream.elements(StreamId::ZERO, StreamId::MAX);
        all.filter(move |(id, entry)| late.contains(id) || !self.cursors.iter().any(|cursor| cursor.covers(*id, entry)))
            .map(|(id, entry)| (id, &*entry.value))
    }

    /// Its consumers by name.
    pub fn consumers(&self) -> impl Iterator<Item = (&'t [u8], Consumer)> {
        self.parts(CONSUMER).filter_map(|(name, value)| Some((name, Consumer::of(value)?)))
    }

    /// The pending entries, by id.
    pub fn given(&self) -> impl Iterator<Item = (StreamId, PendingEntry<'t>)> {
        self.parts(PENDING).filter_map(|(id, value)| Some((StreamId::of(id)?, PendingEntry::of(value)?)))
    }
}

/// Why a stream was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The new id is not above the last one.
    LowId,
    /// The new last id is below one that was deleted.
    DeletedId,
    /// There is no id above the last one.
    NoId,
    /// There is no such stream.
    NoStream,
    /// There is no such group.
    NoGroup,
    /// A group of this name exists.
    GroupExists,
}

impl Refusal {
    const ALL: [Self; 6] = [Self::LowId, Self::DeletedId, Self::NoId, Self::NoStream, Self::NoGroup, Self::GroupExists];

    pub(super) fn of(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// The parts of a stream that is copied from elsewhere (`StreamChange::Fill`), each with its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts(pub Vec<(Vec<u8>, Vec<u8>)>);

impl Parts {
    /// A stream without entries.
    pub fn new(summary: Summary) -> Self {
        Self(vec![(SUMMARY.to_vec(), summary.encode())])
    }

    /// Adds an entry with alternating fields and values.
    pub fn entry<'f>(&mut self, id: StreamId, fields: impl IntoIterator<Item = &'f [u8]>) {
        let mut entry = Vec::new();
        fields.into_iter().for_each(|field| put(&mut entry, field));
        self.0.push((entry_name(id), entry));
    }

    /// Adds a group with `last` as its last delivered id.
    pub fn group(&mut self, name: &[u8], last: StreamId, read: ReadCount) {
        self.0.extend(group_parts(name, last, read));
    }

    /// Adds a consumer of a group.
    pub fn consumer(&mut self, group: &[u8], name: &[u8], consumer: Consumer) {
        self.0.push((part_name(CONSUMER, group, name), consumer.encode()));
    }

    /// Adds a pending entry of a group.
    pub fn given(&mut self, group: &[u8], id: StreamId, given: PendingEntry<'_>) {
        self.0.push((part_name(PENDING, group, &id.to_bytes()), given.encode()));
    }
}

/// A query on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamQuery<'a> {
    /// Its last id, its length, and the number of entries not yet delivered to a group.
    State {
        /// The group.
        group: Option<&'a [u8]>,
    },
    /// `XRANGE`: the entries in an inclusive range of ids.
    Entries {
        /// The lowest id.
        from: StreamId,
        /// The highest id.
        to: StreamId,
        /// Whether the highest comes first.
        down: bool,
        /// The maximum number of entries.
        most: u64,
    },
}

/// The state of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The last id.
    pub last: StreamId,
    /// How many entries it has.
    pub length: u64,
    /// The number of entries not yet delivered to the group; `None`: there is no such group.
    pub waiting: Option<u64>,
}

impl StreamQuery<'_> {
    pub(super) fn answer(&self, typed: &Typed<'_>) -> MutationResult {
        let Some(stream) = Stream::new(typed) else { return MutationResult::Refused(Refusal::NoStream) };
        match *self {
            Self::State { .. } if typed.is_empty() => MutationResult::Refused(Refusal::NoStream),
            Self::State { group } => {
                let waiting = group.and_then(|name| stream.group(name)).map(|group| group.waiting().count() as u64);
                MutationResult::Stream(State { last: stream.summary().last, length: stream.len() as u64, waiting })
            }
            Self::Entries { from, to, down, most } => {
                let most = usize::try_from(most).unwrap_or(usize::MAX);
                let (all, reply_items) = (stream.entries(from, to), |(id, entry): (StreamId, &[u8])| {
                    [id.to_bytes().to_vec(), entry.to_vec()]
                });
                MutationResult::Taken(if down {
                    all.rev().take(most).flat_map(reply_items).collect()
                } else {
                    all.take(most).flat_map(reply_items).collect()
                })
            }
        }
    }
}
