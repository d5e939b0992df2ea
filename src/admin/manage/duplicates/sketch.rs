//! Sketches of lists, streams and numbers, which show whether two regions have separate copies of one value.
//!
//! A link merges two values by their *runs* of mutations (`meshwork_core::value::crdt`). Values that share a run merge
//! correctly. `restore` and `import` write new runs, so the merge takes their copy for further writes.

use meshwork_client::{Entry, Error, ErrorKind, Namespace};
use meshwork_core::value::large::{Page, PartQuery, is_large};
use meshwork_core::value::stream::{StreamQuery, page_from};
use meshwork_core::value::{Kind, Mutation, MutationOp, MutationResult, Query, Stream, StreamId, Typed, Version};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The elements from each end of a value that cross to another region.
pub(super) const SENT: usize = 12;
/// The elements from each end among which that region looks for them.
pub(super) const SEARCHED: usize = 10_000;
/// The pending entries of a consumer group that count as its state.
const PENDING_MAX: usize = 64;

/// The first and the last items of a sequence, as hashes. The two parts may overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ends([Vec<u64>; 2]);

impl Ends {
    fn of(all: &[u64], most: usize) -> Self {
        Self([all[..most.min(all.len())].to_vec(), all[all.len().saturating_sub(most)..].to_vec()])
    }

    fn shares_an_item(&self, other: &Self) -> bool {
        let own: BTreeSet<_> = self.0.iter().flatten().collect();
        other.0.iter().flatten().any(|item| own.contains(item))
    }

    /// Whether two lists have two successive elements in common, or one list ends with the element that the other
    /// begins with. Any other single element may be equal by chance.
    fn overlaps(&self, other: &Self) -> bool {
        let pairs: BTreeSet<_> = self.0.iter().flat_map(|end| end.windows(2)).collect();
        let continues = |one: &Self, next: &Self| one.0[1].last().is_some_and(|last| next.0[0].first() == Some(last));
        let is_single = self.0[0].len() == 1 || other.0[0].len() == 1;
        other.0.iter().flat_map(|end| end.windows(2)).any(|pair| pairs.contains(pair))
            || continues(self, other)
            || continues(other, self)
            || is_single && self.shares_an_item(other)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Sketch {
    List {
        runs: Ends,
        elements: Ends,
    },
    /// Only a stream with consumer groups has a sketch, because entries with one id merge into one.
    Stream {
        runs: Ends,
        entries: Ends,
        /// The progress of each group, by the hash of its name.
        groups: Vec<(u64, u64)>,
    },
    Number {
        total: i64,
        /// The version and the number of the string that it is, or that it has counted on from.
        base: Option<(Version, i64)>,
        /// The first mutation of a counter.
        counted_since: Option<Version>,
    },
}

/// The effect of merging separate copies of one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    DoubledList,
    RepeatedDeliveries,
    LostCounts,
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    u64::from_be_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

fn runs_of(typed: &Typed<'_>, most: usize) -> Ends {
    let id = |id: Version| hash([&id.hlc.0.to_be_bytes()[..], &id.actor.0.to_be_bytes()]);
    Ends::of(&typed.runs().map(|(first, ..)| id(first)).collect::<Vec<_>>(), most)
}

fn groups_of(stream: Stream<'_>, most: usize) -> Vec<(u64, u64)> {
    let progress = |name| {
        let group = stream.group(name)?;
        let pending = group.given().take(PENDING_MAX).map(|(id, _)| id);
        let ids: Vec<_> = [group.last()].into_iter().chain(pending).map(StreamId::to_bytes).collect();
        Some((hash([name]), hash(ids.iter().map(|id| &id[..]))))
    };
    stream.groups().filter_map(progress).take(most).collect()
}

impl Sketch {
    /// The sketch of an entry, with `most` elements from each end. `None`: a link merges such a value correctly.
    pub(super) async fn of(
        namespace: &Namespace,
        key: &[u8],
        entry: &Entry,
        most: usize,
    ) -> Result<Option<Self>, Error> {
        let is_number = || std::str::from_utf8(&entry.value).is_ok_and(|text| text.parse::<i64>().is_ok());
        let kind = match Kind::of_value(&entry.value) {
            Some(kind @ (Kind::List | Kind::Stream)) if is_large(&entry.value) => kind,
            Some(Kind::List | Kind::Stream) => {
                return Ok(Typed::decode(&entry.value).and_then(|typed| Self::of_flat(&typed, most)));
            }
            None if is_number() => Kind::Counter,
            Some(_) | None => return Ok(None),
        };
        match (Queried { namespace, key, kind }).sketch(most).await {
            // A client has replaced the value since the read, or it has a merge state from an earlier link.
            Err(error) if *error.kind() == ErrorKind::WrongKind => Ok(None),
            sketch => sketch,
        }
    }

    /// A query converts a string to a counter. Its base is then its only run.
    fn of_counter(counter: &Typed<'_>) -> Self {
        let base = counter.counter_base();
        let has_counted = counter.runs().count() > usize::from(base.is_some());
        let counted_since = counter.runs().next().filter(|_| has_counted).map(|(first, ..)| first);
        Self::Number { total: counter.total(), base, counted_since }
    }

    fn of_flat(typed: &Typed<'_>, most: usize) -> Option<Self> {
        let runs = runs_of(typed, most);
        let Some(stream) = Stream::new(typed) else {
            let all: Vec<_> = typed.iter().map(|(_, value)| hash([value])).collect();
            return Some(Self::List { runs, elements: Ends::of(&all, most) });
        };
        let groups = Some(groups_of(stream, most)).filter(|groups| !groups.is_empty())?;
        let all = stream.entries(StreamId::ZERO, StreamId::MAX).map(|(id, entry)| hash([&id.to_bytes()[..], entry]));
        Some(Self::Stream { runs, entries: Ends::of(&all.collect::<Vec<_>>(), most), groups })
    }

    /// The damage of merging the two values, if they are separate copies of one.
    pub(super) fn damage(&self, other: &Self) -> Option<Damage> {
        match (self, other) {
            (Self::List { runs, elements }, Self::List { runs: other_runs, elements: other_elements }) => {
                (!runs.shares_an_item(other_runs) && elements.overlaps(other_elements)).then_some(Damage::DoubledList)
            }
            (
                Self::Stream { runs, entries, groups },
                Self::Stream { runs: other_runs, entries: other_entries, groups: other_groups },
            ) => {
                let own: BTreeMap<_, _> = groups.iter().copied().collect();
                let differ = other_groups.iter().any(|(name, state)| own.get(name).is_some_and(|own| own != state));
                let is_copy = !runs.shares_an_item(other_runs) && entries.shares_an_item(other_entries);
                (is_copy && differ).then_some(Damage::RepeatedDeliveries)
            }
            _ => (self.overwrites_counts_of(other) || other.overwrites_counts_of(self)).then_some(Damage::LostCounts),
        }
    }

    /// Whether this number was written after the other one began to count, and lacks some of its counts.
    fn overwrites_counts_of(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Number { base: Some((written, number)), .. },
                Self::Number { total, counted_since: Some(since), .. },
            ) => since < written && total != number,
            _ => false,
        }
    }
}

/// A value that needs queries. A read returns only the header of a large collection, and only the total of a counter.
struct Queried<'a> {
    namespace: &'a Namespace,
    key: &'a [u8],
    kind: Kind,
}

impl Queried<'_> {
    async fn sketch(&self, most: usize) -> Result<Option<Sketch>, Error> {
        let from = if self.kind == Kind::Stream { page_from(StreamId::MAX) } else { Vec::new() };
        let page_size = if self.kind == Kind::Stream { 1_000 } else { 1 };
        let page = Page::of(self.query(Query::Part(PartQuery::Page { from: &from, most: page_size })).await?);
        let Some(page) = page.as_ref().and_then(|page| Typed::decode(&page.value)) else { return Ok(None) };
        if self.kind == Kind::Counter {
            return Ok(Some(Sketch::of_counter(&page)));
        }
        let runs = runs_of(&page, most);
        let Some(stream) = Stream::new(&page) else {
            let count = i64::try_from(most).unwrap_or(i64::MAX);
            let ends =
                [self.hashes(Query::Items(0, count - 1), 1).await?, self.hashes(Query::Items(-count, -1), 1).await?];
            return Ok(Some(Sketch::List { runs, elements: Ends(ends) }));
        };
        let groups = groups_of(stream, most);
        if groups.is_empty() {
            return Ok(None);
        }
        let (from, to, most) = (StreamId::ZERO, StreamId::MAX, most as u64);
        let end = |down| self.hashes(Query::Stream(StreamQuery::Entries { from, to, down, most }), 2);
        Ok(Some(Sketch::Stream { runs, entries: Ends([end(false).await?, end(true).await?]), groups }))
    }

    /// The hashes of the elements that a query returns, each in so many parts.
    async fn hashes(&self, query: Query<'_>, parts: usize) -> Result<Vec<u64>, Error> {
        let (mut hashes, mut result) = (Vec::new(), self.query(query).await?);
        loop {
            let (done, rest) = result.split();
            if let MutationResult::Taken(items) = done {
                hashes.extend(items.chunks(parts).map(|element| hash(element.iter().map(Vec::as_slice))));
            }
            let Some(rest) = rest.as_deref().and_then(Mutation::decode) else { return Ok(hashes) };
            result = self.namespace.edit(self.key, &rest).await?.0;
        }
    }

    async fn query(&self, query: Query<'_>) -> Result<MutationResult, Error> {
        Ok(self.namespace.edit(self.key, &Mutation { kind: self.kind, change: MutationOp::Query(query) }).await?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_overlap_after_pushes_and_pops_but_not_by_one_inner_element() {
        let ends = |text: &str, most| Ends::of(&text.bytes().map(u64::from).collect::<Vec<_>>(), most);
        let overlap = |one, other| ends(one, SEARCHED).overlaps(&ends(other, 2));
        for (one, other) in [("abc", "abc"), ("abcx", "abcy"), ("abc", "cde"), ("abcdef", "defgh"), ("a", "xab")] {
            assert!(overlap(one, other) && overlap(other, one), "{one} {other}");
        }
        for (one, other) in [("abc", "xyz"), ("abc", "xby"), ("abc", "axy"), ("", "abc"), ("", "")] {
            assert!(!overlap(one, other) && !overlap(other, one), "{one} {other}");
        }
    }
}
