//! Queries for a part of a collection of any size: pages, samples, ranges of names, and the rest of a long range.

use super::edit::{Decision, Edits, Turn};
use super::sorted_sets::{SCORE_BYTES, limited, member};
use super::{HASH_BYTES, Heap, Item, Large, SnapshotId, SnapshotQuery, packed, word};
use crate::limits::CURSOR_BITS;
use crate::rng::Rng;
use crate::time::Wall;
use crate::value::crdt::{Kind, Reader, Typed};
use crate::value::mutation::{Draw, MutationOp, MutationResult, put, score};
use crate::value::query::{Query, select_sorted};
use crate::version::Version;
use std::collections::BTreeMap;
use std::ops::Range;

/// A query for a part of a collection. Flat values answer it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartQuery<'a> {
    /// The next elements of a scan, as a [`Page`]. A flat value is one page.
    ///
    /// A scan returns each element that exists during all of it, whichever nodes answer.
    Page {
        /// The `next` of the previous page; empty for the first one.
        from: &'a [u8],
        /// About the most names to return.
        most: u32,
    },
    /// At least `count` random elements or all of them, as a [`Page`]. Its `next` is not empty if they did not fit.
    Sample {
        /// The number of distinct names.
        count: u32,
        /// A random number.
        seed: u64,
    },
    /// `ZRANGEBYLEX`: the members with a name in a range, as `Query::Range` returns them.
    Names {
        /// The lowest name.
        from: &'a [u8],
        /// The first name above the range.
        until: Option<&'a [u8]>,
        /// Whether the last member comes first.
        down: bool,
        /// The number of members to skip, and the most to return. `None` asks only for their count.
        limit: Option<[u64; 2]>,
    },
    /// The rest of a range of a list or sorted set. Only a `MutationResult::Partial` has it.
    Span {
        /// The key of the first element.
        first: &'a [u8],
        /// The key of the last element.
        last: &'a [u8],
        /// Whether the last element comes first.
        down: bool,
        /// The most elements to return.
        most: u64,
    },
    /// A step of a read of one state. The shard's `Readers` run it.
    Snapshot(SnapshotQuery<'a>),
}

/// A part of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// A flat value with these elements, and with the expiries of fields. It may have no element.
    pub value: Vec<u8>,
    /// Where the next page begins; empty after the last page. In a hash, set or sorted set it is a big-endian number of
    /// 63 bits.
    pub next: Vec<u8>,
}

impl Page {
    /// Reads the result of `PartQuery::Page` or `PartQuery::Sample`; `None` for any other result.
    pub fn of(result: MutationResult) -> Option<Self> {
        let MutationResult::Taken(parts) = result else { return None };
        let [value, next] = parts.try_into().ok()?;
        Some(Self { value, next })
    }

    fn result(part: &Typed<'_>, next: &[u8]) -> MutationResult {
        let mut page = Typed::of_parts(part.head.clone(), part.elements.clone(), 0);
        page.hide_merge_states();
        Self { value: page.encode().unwrap_or_default(), next: next.to_vec() }.into()
    }
}

impl From<Page> for MutationResult {
    fn from(page: Page) -> Self {
        Self::Taken(vec![page.value, page.next])
    }
}

/// One flat value with the elements of all pages of a read; `None` if a page is malformed.
///
/// A stale draft may have pages of several states. If a name occurs twice, its later page counts.
pub fn assemble(pages: &[Vec<u8>]) -> Option<Vec<u8>> {
    let pages = pages.iter().map(|page| Typed::decode(page)).collect::<Option<Vec<Typed<'_>>>>()?;
    let mut head = pages.last()?.head.clone();
    let mut elements = Vec::new();
    for page in pages.into_iter().rev().filter(|page| page.head.kind == head.kind).collect::<Vec<_>>() {
        head.runs = crate::value::join::merge_runs(&head.runs, &page.head.runs);
        elements.extend(page.elements);
    }
    elements.sort_by(|one, other| one.order().cmp(&other.order()));
    elements.dedup_by(|one, other| one.order() == other.order());
    Typed::of_parts(head, elements, 0).encode()
}

impl<'a> PartQuery<'a> {
    /// Runs the query on a flat value.
    pub(in crate::value) fn answer(&self, flat: &Typed<'_>) -> MutationResult {
        match *self {
            Self::Page { .. } | Self::Sample { .. } | Self::Snapshot(SnapshotQuery::Open(_)) => Page::result(flat, &[]),
            Self::Snapshot(_) => MutationResult::OtherVersion,
            Self::Names { from, until, down, limit } => {
                let members = flat.iter().filter(|(name, _)| is_between(name, from, until));
                let Some(limit) = limit else { return MutationResult::Count(Some(members.count() as u64)) };
                let members: Vec<(&[u8], &[u8])> = members.collect();
                let ranks = limited(0..members.len(), down, limit);
                let mut members = select_sorted(members, ranks, |one, other| {
                    score(one.1).total_cmp(&score(other.1)).then_with(|| one.0.cmp(other.0))
                });
                if down {
                    members.reverse();
                }
                MutationResult::Taken(
                    members.into_iter().flat_map(|(name, score)| [name.to_vec(), score.to_vec()]).collect(),
                )
            }
            // The collection has shrunk since the previous turn.
            Self::Span { .. } => Large::of_flat(flat, &[], &Heap::default()).part(self, Wall(0), Turn::WHOLE),
        }
    }

    pub(in crate::value) fn encode(&self, out: &mut Vec<u8>) {
        let id;
        let (tag, down, strings, numbers): (u8, bool, [&[u8]; 2], [u64; 2]) = match *self {
            Self::Page { from, most } => (0, false, [from, &[]], [most.into(), 0]),
            Self::Sample { count, seed } => (1, false, [&[], &[]], [count.into(), seed]),
            Self::Span { first, last, down, most } => (2, down, [first, last], [most, 0]),
            Self::Snapshot(SnapshotQuery::Open(reader)) => (8, false, [&[], &[]], [reader, 0]),
            Self::Snapshot(SnapshotQuery::Read(snapshot, query)) => {
                id = snapshot.to_bytes();
                (9, false, [&id, query], [0, 0])
            }
            Self::Snapshot(SnapshotQuery::Close(reader)) => (10, false, [&[], &[]], [reader, 0]),
            Self::Names { from, until, down, limit } => {
                let tag = 4 + u8::from(until.is_some()) + 2 * u8::from(limit.is_some());
                (tag, down, [from, until.unwrap_or_default()], limit.unwrap_or_default())
            }
        };
        out.extend_from_slice(&[tag, u8::from(down)]);
        strings.into_iter().for_each(|string| put(out, string));
        out.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
    }

    pub(in crate::value) fn decode(rest: &mut Reader<'a>) -> Option<Self> {
        let (tag, down) = (rest.u8()?, rest.u8()? == 1);
        let (first, last, numbers) = (rest.bytes()?, rest.bytes()?, [rest.u64()?, rest.u64()?]);
        Some(match tag {
            0 => Self::Page { from: first, most: numbers[0].try_into().ok()? },
            1 => Self::Sample { count: numbers[0].try_into().ok()?, seed: numbers[1] },
            2 => Self::Span { first, last, down, most: numbers[0] },
            4..8 => {
                let (until, limit) = ((tag & 1 != 0).then_some(last), (tag & 2 != 0).then_some(numbers));
                Self::Names { from: first, until, down, limit }
            }
            8 => Self::Snapshot(SnapshotQuery::Open(numbers[0])),
            9 => Self::Snapshot(SnapshotQuery::Read(SnapshotId::of(first)?, last)),
            10 => Self::Snapshot(SnapshotQuery::Close(numbers[0])),
            _ => return None,
        })
    }
}

fn is_between(name: &[u8], from: &[u8], until: Option<&[u8]>) -> bool {
    from <= name && until.is_none_or(|until| name < until)
}

impl Large {
    pub(super) fn part(&self, query: &PartQuery<'_>, wall: Wall, turn: Turn) -> MutationResult {
        match *query {
            PartQuery::Page { from, most } => self.page(from, most, wall, turn),
            PartQuery::Snapshot(_) => MutationResult::OtherVersion,
            PartQuery::Sample { count, seed } => {
                let is_live = |(_, packed): &Item<'_>| packed::newest(packed).is_some_and(|it| it.expires_at > wall);
                let wanted = (count as usize).min(self.len() - self.expired(wall));
                let items = turn.take(self.shuffled(seed).filter(is_live).take(wanted));
                let next: &[u8] = if items.len() < wanted { &[0] } else { &[] };
                Page::result(&self.window(items.into_iter()), next)
            }
            PartQuery::Span { first, last, down, most } => {
                let tree = if self.head.kind == Kind::SortedSet { &self.index } else { &self.names };
                self.read_span(limited(tree.ranks(first, &[last, &[0]].concat()), down, [0, most]), down, turn)
            }
            PartQuery::Names { from, until, down, limit } => match (self.name_ranks(from, until), limit) {
                _ if self.head.kind != Kind::SortedSet => MutationResult::Taken(Vec::new()),
                (Some(ranks), Some(limit)) => self.read_span(limited(ranks, down, limit), down, turn),
                (Some(ranks), None) => MutationResult::Count(Some(ranks.len() as u64)),
                (None, _) => {
                    let all = self.index.range(0..self.len()).ordered(down);
                    let mut members = all.filter(|(key, _)| is_between(&key[SCORE_BYTES..], from, until));
                    let Some([skip, most]) = limit else { return MutationResult::Count(Some(members.count() as u64)) };
                    let [skipped, wanted] = [skip, most].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
                    let items = turn.of_pop().take(members.by_ref().skip(skipped).take(wanted));
                    let count = items.len() as u64;
                    let limit = Some([skip.saturating_add(count), most - count]);
                    let rest = (0 < count && count < most).then_some(PartQuery::Names { from, until, down, limit });
                    let done = MutationResult::Taken(items.iter().flat_map(member).collect());
                    let is_whole = turn.names == Turn::WHOLE.names;
                    self.partial(done, rest.filter(|_| !is_whole).map(|rest| MutationOp::Query(Query::Part(rest))))
                }
            },
        }
    }

    /// The page of one turn that begins at `from`, as `PartQuery::Page` returns it.
    pub(crate) fn page_at(&self, from: &[u8], wall: Wall) -> Page {
        Page::of(self.page(from, u32::MAX, wall, Turn::SHORT)).expect("a page has two parts")
    }

    fn page(&self, from: &[u8], most: u32, wall: Wall, turn: Turn) -> MutationResult {
        let first = self.names.rank(from);
        let mut items = turn.take(self.names.range(first..first.saturating_add(most.max(1) as usize)));
        // A cursor keeps only the first bits of a hash, so names that share them stay in one page.
        let prefix = |key: &[u8]| self.is_hashed().then(|| word(key) >> (63 - CURSOR_BITS));
        let mut later = self.names.range(first + items.len()..usize::MAX).peekable();
        let last = items.last().and_then(|(key, _)| prefix(key));
        items.extend(std::iter::from_fn(|| later.next_if(|(key, _)| last.is_some() && prefix(key) == last)));
        let next = later.next().map(|(key, _)| key.get(..HASH_BYTES).filter(|_| self.is_hashed()).unwrap_or(key));
        Page::result(&self.live_window(items.into_iter(), wall), next.unwrap_or_default())
    }

    /// Reads the elements of a list, or the members of a sorted set by score, with these ranks.
    pub(super) fn read_span(&self, ranks: Range<usize>, down: bool, turn: Turn) -> MutationResult {
        let is_sorted_set = self.head.kind == Kind::SortedSet;
        let tree = if is_sorted_set { &self.index } else { &self.names };
        let items = turn.take(tree.range(ranks.clone()).ordered(down));
        let left = limited(ranks, down, [items.len() as u64, u64::MAX]);
        let ends = left
            .clone()
            .next()
            .zip(left.clone().next_back())
            .and_then(|(first, last)| tree.at(first).zip(tree.at(last)));
        let rest = ends.map(|((first, _), (last, _))| PartQuery::Span { first, last, down, most: left.len() as u64 });
        let done = match is_sorted_set {
            true => items.iter().flat_map(member).collect(),
            false => items.iter().map(|(_, packed)| packed::bytes(packed).to_vec()).collect(),
        };
        self.partial(MutationResult::Taken(done), rest.map(|rest| MutationOp::Query(Query::Part(rest))))
    }

    /// All items in a random order: a Fisher-Yates shuffle that stores only the moved ranks.
    fn shuffled(&self, seed: u64) -> impl Iterator<Item = Item<'_>> {
        let (mut random, mut moved) = (Rng::fork(seed, "shuffle"), BTreeMap::new());
        (0..self.len()).filter_map(move |place| {
            let other = place + usize::try_from(random.next() % (self.len() - place) as u64).ok()?;
            let replaced = moved.remove(&place).unwrap_or(place);
            self.names.at(if other == place { replaced } else { moved.insert(other, replaced).unwrap_or(other) })
        })
    }

    /// `MutationOp::Take` with `Draw::Random`.
    pub(super) fn take_random(&self, count: u32, at: Version, turn: Turn) -> Decision {
        let items = turn.of_pop().take(self.shuffled(at.hlc.0 ^ at.actor.0).take(count as usize));
        let left = u32::try_from((count as usize).min(self.len()) - items.len()).unwrap_or_default();
        let with_score = |packed| (self.head.kind == Kind::SortedSet).then(|| packed::bytes(packed));
        let parts = items.iter().flat_map(|(key, packed)| std::iter::once(self.name_of(key)).chain(with_score(packed)));
        let taken = MutationResult::Taken(parts.map(<[u8]>::to_vec).collect());
        let edits: Edits = items.iter().map(|(key, _)| (self.name_of(key).to_vec(), None)).collect();
        (self.partial(taken, (left > 0).then_some(MutationOp::Take { count: left, draw: Draw::Random })), edits)
    }
}
