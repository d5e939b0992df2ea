//! Typed values: a counter, hash, set, sorted set, list, HyperLogLog or stream, encoded as a state-based CRDT.
//!
//! The memtable, disks and hints treat a typed value as a string. The value records the mutations that it
//! has seen as *runs*. A run is an unbroken series of mutations by one process, like an entry of a version vector. So a
//! removed element needs no tombstone, and copies that diverged can be merged (`join`). An element has a *name*: a hash
//! field, a set member, a list position or a stream key. All integers are big-endian:
//!
//! ```text
//!  0 mark 8 | kind 1 | flags 1 | runs 2 | elements 4
//! 16 cleared 16      mutations up to this version are gone: DEL, SET, expiry
//! 32 expiry set 16   the version that set the expiry
//! 48 expiry 8        milliseconds since 1970; all ones: none
//! 56 runs            first mutation 16 | last mutation 8 | sum 8, sorted
//!    elements        mutation 8 | run 2 | name length 4 | value length 4 | name | value, sorted by name, version
//! ```
//!
//! In a hash, the highest bit of a value length says that an expiry of 8 bytes follows the value (`field_expiry`).
//! The next bit says that a length of 4 bytes and a merge state come last (`merge_rules`).

use super::join::merge_runs;
use super::large;
use super::large::size_of_value;
use super::merge_rules::state;
use super::partial_read::UnparsedElements;
use crate::id::ActorId;
use crate::time::Wall;
use crate::version::{Hlc, Version};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

/// The prefix of a typed value. It is invalid UTF-8, so no text starts with it.
const MARK: [u8; 8] = [0xff, b'm', b'e', b's', b'h', 0xfe, 0xc0, 0x01];
pub(crate) const HEADER: usize = 56;
pub(super) const FLAGS_AT: usize = 9;
pub(super) const ELEMENTS_AT: usize = 12;
pub(super) const CLEARED_AT: usize = 16;
pub(super) const EXPIRY_AT: usize = 48;
/// Flag: an element has an expiry.
pub(super) const HAS_EXPIRIES: u8 = 1;
/// Flag: the value was made for a reply, and is never stored (`field_expiry::visible_fields`).
pub(super) const HIDES_EXPIRIES: u8 = 2;
/// Flag: the value is a header, and a B-tree has its elements (`large`).
pub(super) const LARGE: u8 = 4;
/// Flag: an element has a merge state.
pub(super) const HAS_MERGE_STATE: u8 = 8;
/// The bit of a value length that marks an element with a merge state.
const WITH_STATE: u32 = 1 << 30;
/// The bit of a value length that marks an element with an expiry.
const EXPIRES: u32 = 1 << 31;
/// The expiry of an element that has none.
pub(super) const NEVER: Wall = Wall(u64::MAX);
pub(super) const RUN: usize = 32;
pub(super) const ELEMENT: usize = 18;
/// Up to this many names are found by binary search. More are merged with all elements in one pass.
const FEW: usize = 8;
/// How long an emptied typed value is kept, because mutations that had not seen the removals may still arrive.
const EMPTY_STAYS: Duration = Duration::from_secs(3_600);

/// The type of a typed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A number that every writer may add to.
    Counter,
    /// Members without values.
    Set,
    /// Fields with values.
    Hash,
    /// Members with scores.
    SortedSet,
    /// A sequence of values (`list`).
    List,
    /// A HyperLogLog, which estimates the number of distinct items (`hyperloglog`).
    HyperLogLog,
    /// Entries with rising ids, and consumer groups (`stream`).
    Stream,
    /// A string or a counter with derived writes (`merge_rules::string`). Clients never get this kind.
    String,
}

impl Kind {
    pub(crate) fn byte(self) -> u8 {
        match self {
            Self::Counter => 1,
            Self::Set => 2,
            Self::Hash => 3,
            Self::SortedSet => 4,
            Self::List => 5,
            Self::HyperLogLog => 6,
            Self::Stream => 7,
            Self::String => 8,
        }
    }

    /// Whether clients read a value of this kind as text.
    #[inline]
    pub(crate) fn is_text(self) -> bool {
        matches!(self, Self::Counter | Self::String)
    }

    /// Whether values of the two kinds merge.
    pub(crate) fn merges_with(self, other: Self) -> bool {
        self == other || self.is_text() && other.is_text()
    }

    pub(crate) fn of(byte: u8) -> Option<Self> {
        let all = [
            Self::Counter,
            Self::Set,
            Self::Hash,
            Self::SortedSet,
            Self::List,
            Self::HyperLogLog,
            Self::Stream,
            Self::String,
        ];
        all.into_iter().find(|kind| kind.byte() == byte)
    }

    /// The kind of a value, by its prefix; `None` for a string.
    #[inline]
    pub fn of_value(value: &[u8]) -> Option<Self> {
        if value.len() < HEADER || value[..MARK.len()] != MARK { None } else { Self::of(value[MARK.len()]) }
    }
}

/// An unbroken series of mutations by one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// The version of its first mutation.
    pub(super) id: Version,
    pub(super) last: Hlc,
    /// The total that its mutations added to a counter.
    pub(super) sum: i64,
}

impl Run {
    pub(super) fn last(&self) -> Version {
        Version { hlc: self.last, actor: self.id.actor }
    }
}

/// One value of a name. Concurrent values of a name coexist until its next mutation; reads return the newest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Element<'a> {
    pub(super) name: Cow<'a, [u8]>,
    pub(super) value: Cow<'a, [u8]>,
    pub(super) at: Hlc,
    pub(super) run: Version,
    pub(super) expires_at: Wall,
    /// The encoded merge state; empty without one.
    pub(super) state: Cow<'a, [u8]>,
}

/// The size of an encoded element with these parts.
#[inline]
pub(super) fn element_bytes(name: &[u8], value: &[u8], expires_at: Wall, state: &[u8]) -> usize {
    let state = if state.is_empty() { 0 } else { size_of::<u32>() + state.len() };
    ELEMENT + name.len() + value.len() + state + if expires_at == NEVER { 0 } else { size_of::<Wall>() }
}

impl<'a> Element<'a> {
    /// The element of a plain write without an expiry.
    #[inline]
    pub(super) fn new(name: Cow<'a, [u8]>, value: Cow<'a, [u8]>, at: Hlc, run: Version) -> Self {
        Self { name, value, at, run, expires_at: NEVER, state: Cow::Borrowed(&[]) }
    }

    /// The size of its encoding.
    fn bytes(&self) -> usize {
        element_bytes(&self.name, &self.value, self.expires_at, &self.state)
    }

    /// The version of the mutation that wrote it.
    pub(super) fn version(&self) -> Version {
        Version { hlc: self.at, actor: self.run.actor }
    }

    pub(super) fn order(&self) -> (&[u8], Version) {
        (&self.name, self.version())
    }
}

/// The header of a typed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head<R = Vec<Run>> {
    pub(super) kind: Kind,
    pub(super) elements: u32,
    /// Mutations at or below it are gone.
    pub(super) cleared: Version,
    /// The version of the mutation that set the expiry, and the expiry.
    pub(super) expiry: (Version, Option<Wall>),
    pub(super) runs: R,
}

/// A head that is only looked at. Its first runs need no allocation.
pub(super) type PeekedHead = Head<SmallVec<Run, 4>>;

impl PeekedHead {
    /// The head of a typed value.
    pub(super) fn peek(value: &[u8]) -> Option<Self> {
        Self::with_elements(value).map(|(head, _)| head)
    }

    /// As `peek`, and the bytes of the elements.
    #[inline]
    pub(super) fn with_elements(value: &[u8]) -> Option<(Self, Reader<'_>)> {
        Self::decode_into(value, SmallVec::with_capacity, SmallVec::push)
    }
}

impl<R: Deref<Target = [Run]>> Head<R> {
    #[inline]
    fn decode_into(
        value: &[u8],
        new: impl FnOnce(usize) -> R,
        push: impl Fn(&mut R, Run),
    ) -> Option<(Self, Reader<'_>)> {
        let kind = Kind::of_value(value)?;
        let mut rest = Reader(&value[MARK.len() + 2..]);
        let (runs, elements) = (rest.u16()?, rest.u32()?);
        let (cleared, set) = (rest.version()?, rest.version()?);
        let expiry = (set, Some(rest.u64()?).filter(|at| *at != u64::MAX).map(Wall));
        if rest.0.len() < usize::from(runs) * RUN {
            return None;
        }
        let mut known = new(usize::from(runs));
        for _ in 0..runs {
            let (id, last) = (rest.version()?, Hlc(rest.u64()?));
            push(&mut known, Run { id, last, sum: rest.u64()?.cast_signed() });
        }
        Some((Self { kind, elements, cleared, expiry, runs: known }, rest))
    }

    pub(super) fn run(&self, id: Version) -> Option<&Run> {
        self.runs.binary_search_by_key(&id, |run| run.id).ok().map(|at| &self.runs[at])
    }

    /// Whether it has seen this mutation of this run.
    pub(super) fn knows(&self, run: Version, at: Hlc) -> bool {
        Version { hlc: at, actor: run.actor } <= self.cleared || self.run(run).is_some_and(|run| run.last >= at)
    }

    /// Whether it has seen every mutation that `other` has seen.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.cleared >= other.cleared
            && self.expiry >= other.expiry
            && other.runs.iter().all(|run| self.knows(run.id, run.last))
    }

    /// The newest mutation in it.
    pub(super) fn newest(&self) -> Version {
        self.runs.iter().map(Run::last).max().unwrap_or_default().max(self.cleared).max(self.expiry.0)
    }
}

impl Head {
    pub(super) fn decode(value: &[u8]) -> Option<(Self, Reader<'_>)> {
        Self::decode_into(value, |runs| Vec::with_capacity(runs + 1), Vec::push)
    }

    /// The head of the join with a copy of the same kind.
    pub(super) fn joined(&self, other: &Self) -> Self {
        let (cleared, mut runs) = (self.cleared.max(other.cleared), merge_runs(&self.runs, &other.runs));
        runs.retain(|run| run.last() > cleared);
        Self { kind: self.kind, elements: 0, cleared, expiry: self.expiry.max(other.expiry), runs }
    }

    /// Adds a mutation at `at` to the run that ended with the version `ours`, or starts a run. Returns the run's id.
    pub(super) fn open_run(&mut self, ours: Option<Version>, at: Version, sum: i64) -> Version {
        let ours = self.runs.iter_mut().find(|run| Some(run.last()) == ours);
        // The total fits, but a single run's sum may overflow. A new run starts then.
        if let Some((run, sum)) = ours.and_then(|run| run.sum.checked_add(sum).map(|sum| (run, sum))) {
            (run.last, run.sum) = (at.hlc, sum);
            return run.id;
        }
        let place = self.runs.partition_point(|run| run.id < at);
        self.runs.insert(place, Run { id: at, last: at.hlc, sum });
        at
    }

    pub(super) fn total(&self) -> i64 {
        let total: i128 = self.runs.iter().map(|run| i128::from(run.sum)).sum();
        i64::try_from(total).unwrap_or(if total < 0 { i64::MIN } else { i64::MAX })
    }
}

/// The names that a mutation changes, each with its new value; `None` removes the name.
pub(crate) type Changes<'a> = BTreeMap<Cow<'a, [u8]>, Option<Cow<'a, [u8]>>>;

/// A decoded typed value. It borrows its names and values from the encoded bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Typed<'a> {
    pub(super) head: Head,
    /// Sorted by name, then by version.
    pub(super) elements: Vec<Element<'a>>,
    /// Elements that the current operation does not need.
    pub(super) unparsed: UnparsedElements<'a>,
}

impl<'a> Typed<'a> {
    /// Reads a value; `None`: it is a string, or the header of a large collection.
    pub fn decode(value: &'a [u8]) -> Option<Self> {
        Self::decode_held(value).filter(|typed| typed.elements.is_sorted_by(|one, next| one.order() < next.order()))
    }

    /// As `decode`, for a value that this process made: its elements are in order.
    pub(super) fn decode_held(value: &'a [u8]) -> Option<Self> {
        let (head, mut rest) = Head::decode(value).filter(|_| !large::is_large(value))?;
        let elements = (0..head.elements).map(|_| Some(rest.element(&head.runs)?.1));
        let elements = elements.collect::<Option<Vec<Element<'a>>>>()?;
        (head.runs.is_sorted_by(|one, next| one.id < next.id) && rest.0.is_empty()).then_some(Self {
            head,
            elements,
            unparsed: UnparsedElements::default(),
        })
    }

    /// An empty value that excludes all mutations up to `cleared`.
    pub(super) fn new(kind: Kind, cleared: Version) -> Self {
        let head = Head { kind, elements: 0, cleared, expiry: (Version::ZERO, None), runs: Vec::new() };
        Self { head, elements: Vec::new(), unparsed: UnparsedElements::default() }
    }

    /// A value with these sorted elements, which counts `hidden` more. With hidden elements it cannot be encoded.
    pub(super) fn of_parts(head: Head, elements: Vec<Element<'a>>, hidden: usize) -> Self {
        let mut typed = Self { head, elements, unparsed: UnparsedElements::hidden(hidden) };
        typed.count();
        typed
    }

    /// The bytes of all elements.
    fn content(&self) -> usize {
        self.elements.iter().map(Element::bytes).sum::<usize>() + self.unparsed.bytes()
    }

    /// Appends the head; `None`: it has more runs than fit.
    fn encode_head(&self, out: &mut Vec<u8>) -> Option<()> {
        let Head { kind, cleared, expiry, runs, .. } = &self.head;
        let version = |out: &mut Vec<u8>, version: Version| {
            out.extend_from_slice(&version.hlc.0.to_be_bytes());
            out.extend_from_slice(&version.actor.0.to_be_bytes());
        };
        out.extend_from_slice(&MARK);
        let has_expiries = *kind == Kind::Hash && self.elements.iter().any(|element| element.expires_at != NEVER);
        out.extend_from_slice(&[kind.byte(), if has_expiries { HAS_EXPIRIES } else { 0 }]);
        out.extend_from_slice(&u16::try_from(runs.len()).ok()?.to_be_bytes());
        out.extend_from_slice(&length(self.elements.len() + self.unparsed.len())?);
        version(out, *cleared);
        version(out, expiry.0);
        out.extend_from_slice(&expiry.1.map_or(u64::MAX, |at| at.0).to_be_bytes());
        for run in runs {
            version(out, run.id);
            out.extend_from_slice(&run.last.0.to_be_bytes());
            out.extend_from_slice(&run.sum.to_be_bytes());
        }
        Some(())
    }

    /// A checksum of the header, the total length, and the elements that the mutation of this version wrote.
    pub(super) fn sum_of(&self, version: Version) -> u64 {
        let mut head = Vec::new();
        // `encode` rejects a value with too many runs.
        let _ = self.encode_head(&mut head);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&head).update(&(self.content() as u64).to_be_bytes());
        for element in self.elements.iter().filter(|element| element.version() == version) {
            hasher.update(&(element.name.len() as u64).to_be_bytes()).update(&element.name).update(&element.value);
            if element.expires_at != NEVER {
                hasher.update(&element.expires_at.0.to_be_bytes());
            }
        }
        first(&hasher.finalize())
    }

    /// Its bytes; `None`: it has more runs than fit.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let runs = &self.head.runs;
        let mut out = Vec::with_capacity(HEADER + RUN * runs.len() + self.content());
        self.encode_head(&mut out)?;
        let (mut add_unparsed, has_unparsed) = (self.unparsed.in_order(), self.unparsed.len() > 0);
        for element in &self.elements {
            if has_unparsed {
                add_unparsed(Some(&element.name), &mut out);
            }
            let run = runs.binary_search_by_key(&element.run, |run| run.id).expect("an element's run is listed");
            out.extend_from_slice(&element.at.0.to_be_bytes());
            out.extend_from_slice(&u16::try_from(run).ok()?.to_be_bytes());
            out.extend_from_slice(&length(element.name.len())?);
            let mark = if element.expires_at == NEVER { 0 } else { EXPIRES };
            let mark = if element.state.is_empty() { mark } else { mark | WITH_STATE };
            out.extend_from_slice(&(u32::try_from(element.value.len()).ok()? | mark).to_be_bytes());
            out.extend_from_slice(&element.name);
            out.extend_from_slice(&element.value);
            if element.expires_at != NEVER {
                out.extend_from_slice(&element.expires_at.0.to_be_bytes());
            }
            if !element.state.is_empty() {
                out[FLAGS_AT] |= HAS_MERGE_STATE;
                out.extend_from_slice(&length(element.state.len())?);
                out.extend_from_slice(&element.state);
            }
        }
        add_unparsed(None, &mut out);
        Some(out)
    }

    /// Its type.
    pub fn kind(&self) -> Kind {
        self.head.kind
    }

    /// The value of a counter.
    pub fn total(&self) -> i64 {
        self.head.total()
    }

    /// Each run: the version of its first mutation, the time of its last one, and its sum in a counter.
    pub fn runs(&self) -> impl Iterator<Item = (Version, Hlc, i64)> {
        self.head.runs.iter().map(|run| (run.id, run.last, run.sum))
    }

    /// The version and the number of the string that a counter has counted on from.
    pub fn counter_base(&self) -> Option<(Version, i64)> {
        self.head.run(self.head.cleared).map(|run| (run.id, run.sum))
    }

    /// How many names it has.
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether it has no elements. A counter has none.
    pub fn is_empty(&self) -> bool {
        self.elements.is_empty() && self.unparsed.len() == 0
    }

    /// The newest element of each name, by name.
    pub(super) fn newest(&self) -> impl DoubleEndedIterator<Item = &Element<'_>> {
        newest_of(&self.elements)
    }

    /// Names with their newest values, by name.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        self.newest().map(|element| (&*element.name, &*element.value))
    }

    /// Names with their newest values, the oldest first.
    pub fn by_age(&self) -> Vec<(&[u8], &[u8])> {
        let mut elements: Vec<&Element<'_>> = self.newest().collect();
        elements.sort_by_key(|element| element.version());
        elements.into_iter().map(|element| (&*element.name, &*element.value)).collect()
    }

    /// The newest value of a name.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.position(name).map(|at| &*self.elements[at].value)
    }

    /// The index of the newest element of a name.
    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        let after = self.elements.partition_point(|element| *element.name <= *name);
        after.checked_sub(1).filter(|at| *self.elements[*at].name == *name)
    }

    /// The expiry of its entry. An emptied value is kept for `EMPTY_STAYS`, to remember its removals. A hash ends
    /// with its last field.
    pub fn expires_at(&self) -> Option<Wall> {
        if self.is_empty() && self.head.kind != Kind::Counter {
            return Some(self.head.newest().hlc.wall() + EMPTY_STAYS);
        }
        self.head.expiry.1.into_iter().chain(self.last_field_expiry()).min()
    }

    /// Applies `changes` as the mutation at `at` of the run `run`.
    pub(super) fn replace(&mut self, changes: Changes<'a>, at: Hlc, run: Version) {
        if changes.len() <= FEW {
            for (name, value) in changes {
                let begin = self.elements.partition_point(|element| element.name < name);
                let replaced = self.elements[begin..].partition_point(|element| element.name == name);
                let element = value.map(|value| Element::new(name, value, at, run));
                drop(self.elements.splice(begin..begin + replaced, element));
            }
            return self.count();
        }
        let old = std::mem::take(&mut self.elements);
        self.elements.reserve(old.len() + changes.len());
        let mut changes = changes.into_iter().peekable();
        let mut replaced: Option<Cow<'a, [u8]>> = None;
        for element in old {
            while let Some((name, value)) = changes.next_if(|(name, _)| *name <= element.name) {
                self.elements.extend(value.map(|value| Element::new(name.clone(), value, at, run)));
                replaced = Some(name);
            }
            if replaced.as_ref() != Some(&element.name) {
                self.elements.push(element);
            }
        }
        let made = |(name, value): (_, Option<_>)| Some(Element::new(name, value?, at, run));
        self.elements.extend(changes.filter_map(made));
        self.count();
    }

    /// Drops the mutations at or below `cut`. The expiry stays; otherwise a counter of failed logins could never
    /// expire.
    pub(super) fn clear(&mut self, cut: Version) {
        let head = &mut self.head;
        head.cleared = head.cleared.max(cut);
        let cleared = head.cleared;
        head.runs.retain(|run| run.last() > cleared);
        self.elements.retain(|element| element.version() > cleared);
        state::refresh(self.head.kind, &mut self.elements);
        self.count();
    }

    pub(super) fn count(&mut self) {
        let elements = self.elements.len() + self.unparsed.len();
        self.head.elements = u32::try_from(elements).expect("elements of a few MiB fit 32 bits");
    }
}

/// The newest element of each name. Only elements of different runs can share a name.
pub(super) fn newest_of<'t, 'a>(elements: &'t [Element<'a>]) -> impl DoubleEndedIterator<Item = &'t Element<'a>> {
    let is_newest = |at: &usize| {
        let element = &elements[*at];
        elements.get(at + 1).is_none_or(|next| next.run == element.run || next.name != element.name)
    };
    (0..elements.len()).filter(is_newest).map(|at| &elements[at])
}

/// The first bytes of a hash.
pub(super) fn first(hash: &blake3::Hash) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&hash.as_bytes()[..8]);
    u64::from_be_bytes(first)
}

fn length(of: usize) -> Option<[u8; 4]> {
    u32::try_from(of).ok().map(u32::to_be_bytes)
}

/// Whether a value is a typed one without elements: the key counts as absent.
#[inline]
pub(super) fn is_emptied(value: &[u8]) -> bool {
    Kind::of_value(value).is_some_and(|kind| kind != Kind::Counter) && value[ELEMENTS_AT..][..4] == [0; 4]
}

/// Whether a mutation made a typed value larger, other than by adding a run.
pub fn grows(before: &[u8], after: &[u8]) -> bool {
    let elements = |value| Head::decode(value).map(|(_, elements)| elements.0.len());
    after.len() > before.len() && (elements(before).is_none() || elements(after) >= elements(before))
}

/// The size of a string, or of a typed value without its runs.
pub(crate) fn bytes_without_runs(value: &[u8]) -> usize {
    if large::is_large(value) {
        return usize::try_from(large::size_of_value(value)).unwrap_or(usize::MAX);
    }
    Head::decode(value).map_or(value.len(), |(_, elements)| HEADER + elements.0.len())
}

/// The first and the last mutation of the latest run of `actor` in a typed value.
pub(crate) fn latest_run(value: &[u8], actor: ActorId) -> Option<(Version, Version)> {
    let (head, runs) = encoded_head(value)?;
    let cleared = Reader(&head[CLEARED_AT..]).version()?;
    let runs = runs.iter().filter_map(|run| {
        let mut fields = Reader(run);
        Some((fields.version()?, Hlc(fields.u64()?)))
    });
    // Skip the run that was converted from a string: it has the string's version, but no mutation of its writer.
    let own = runs.filter(|(id, _)| id.actor == actor && *id != cleared);
    own.max_by_key(|(_, last)| *last).map(|(id, hlc)| (id, Version { hlc, actor }))
}

/// The size of a value without its runs. A removal adds a run if its process has not changed the value before.
pub(crate) fn size_without_runs(value: &[u8]) -> u64 {
    size_of_value(value).saturating_sub(encoded_head(value).map_or(0, |(_, runs)| size_of_val(runs) as u64))
}

/// The offset of the number of runs in a typed value.
const RUNS_AT: usize = MARK.len() + 2;

/// The fixed part of a typed value's head, and its runs.
#[inline]
fn encoded_head(value: &[u8]) -> Option<(&[u8; HEADER], &[[u8; RUN]])> {
    Kind::of_value(value)?;
    let (head, rest) = value.split_first_chunk::<HEADER>()?;
    Some((head, rest.as_chunks().0.get(..usize::from(u16::from_be_bytes([head[RUNS_AT], head[RUNS_AT + 1]])))?))
}

/// Whether the typed value `newer` only continues the runs of `older`. It then covers `older`. This decodes nothing.
#[inline]
pub(super) fn continues(newer: &[u8], older: &[u8]) -> bool {
    let (Some((head, runs)), Some((old_head, old_runs))) = (encoded_head(newer), encoded_head(older)) else {
        return false;
    };
    let last = |run: &[u8; RUN]| Reader(&run[size_of::<Version>()..]).u64();
    let id = |run: &[u8; RUN]| Reader(run).version();
    head[..RUNS_AT + 2] == old_head[..RUNS_AT + 2]
        && head[CLEARED_AT..] == old_head[CLEARED_AT..]
        && runs.iter().zip(old_runs).all(|(run, old)| id(run) == id(old) && last(run) >= last(old))
}

/// The value of a counter; `None` if `value` is no counter.
#[inline]
pub fn counted(value: &[u8]) -> Option<i64> {
    let is_counter = Kind::of_value(value) == Some(Kind::Counter);
    if is_counter { Head::decode(value).map(|(head, _)| head.total()) } else { None }
}

/// Reads integers and bytes off the front.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, length: u32) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads an element. Also returns its name with the lifetime of the bytes.
    #[inline]
    pub(super) fn element(&mut self, runs: &[Run]) -> Option<(&'a [u8], Element<'a>)> {
        let (at, run) = (Hlc(self.u64()?), self.u16()?);
        let (name, length) = (self.u32()?, self.u32()?);
        // An element cannot be newer than the last mutation of its run.
        let run = runs.get(usize::from(run)).filter(|run| at <= run.last)?.id;
        let (name, value) = (self.take(name)?, self.take(length & !(EXPIRES | WITH_STATE))?);
        let expires_at = if length & EXPIRES == 0 { NEVER } else { Wall(self.u64()?) };
        let state = Cow::Borrowed(if length & WITH_STATE == 0 { &[][..] } else { self.bytes()? });
        Some((name, Element { name: Cow::Borrowed(name), value: Cow::Borrowed(value), at, run, expires_at, state }))
    }

    /// Reads a length-prefixed byte string.
    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()?;
        self.take(length)
    }

    /// As `bytes`, until nothing is left.
    pub(super) fn all_bytes(&mut self) -> Option<Vec<&'a [u8]>> {
        let mut all = Vec::new();
        while !self.0.is_empty() {
            all.push(self.bytes()?);
        }
        Some(all)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn version(&mut self) -> Option<Version> {
        Some(Version { hlc: Hlc(self.u64()?), actor: ActorId(self.u64()?) })
    }
}
