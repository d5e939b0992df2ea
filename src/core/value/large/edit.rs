//! Runs a mutation or a query on a large collection.
//!
//! Most operations need a few names. They run the code for flat values on a *window* with only those names. Ranges
//! have their own code. Invariant: both forms give the same results; `tests` checks that.
//!
//! A collection that fits its `value_max` answers every operation at once. On a larger one a long range takes several
//! *turns*: the result is `MutationResult::Partial`, and the caller sends the rest.

use super::packed::{self, Value};
use super::{Header, Heap, Item, Large, Limits, Update};
use crate::time::Wall;
use crate::value::crdt::{Head, Kind, NEVER, Typed};
use crate::value::delta::{Delta, Start};
use crate::value::field_expiry::all_fields;
use crate::value::merge_rules::{DerivedWrites, MergeTime, state};
use crate::value::mutation::{Base, Draw, Mutation, MutationOp, MutationResult, WrongKind, begin, decide_on_fields};
use crate::value::query::Query;
use crate::value::stream::{rebind_cursor, window};
use crate::version::Version;
use std::collections::BTreeMap;

/// An edit also removes at most this many expired fields.
const EXPIRED_MAX: usize = 64;

/// Changed names, each with its new value and expiry; `None` removes the name.
pub(crate) type Edits = BTreeMap<Vec<u8>, Option<(Vec<u8>, Wall)>>;

/// The result of an operation, and its changes.
pub(in crate::value) type Decision = (MutationResult, Edits);

/// Why an operation did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The key holds another kind of value.
    WrongKind,
    /// An element exceeds `value_max`, or the collection has too many runs.
    TooLarge,
}

/// Where a collection lives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) heap: &'a Heap,
    pub(crate) value_max: u32,
    pub(crate) limits: Limits,
}

/// The most names and bytes that one turn handles.
#[derive(Clone, Copy, Debug)]
pub(in crate::value) struct Turn {
    pub(in crate::value) names: usize,
    bytes: usize,
    /// A pop takes turns of this size too.
    bounds_pops: bool,
}

impl Turn {
    /// For a collection that fits its `value_max`.
    pub(in crate::value) const WHOLE: Self = Self { names: usize::MAX, bytes: usize::MAX, bounds_pops: false };
    pub(super) const SHORT: Self = Self { names: 500, bytes: 256 << 10, bounds_pops: false };
    const OF_DRAFT: Self = Self { bounds_pops: true, ..Self::SHORT };

    /// For a pop. Its caller has chosen the count, so only the size of a reply limits it.
    pub(in crate::value) fn of_pop(self) -> Self {
        if self.bounds_pops { self } else { Self { names: usize::MAX, bytes: self.bytes.max(4 << 20), ..self } }
    }

    /// The first items that fit, at least one.
    pub(in crate::value) fn take<'t>(self, items: impl Iterator<Item = Item<'t>>) -> Vec<Item<'t>> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for item in items.take(self.names) {
            bytes += item.0.len() + item.1.len();
            if bytes > self.bytes && !taken.is_empty() {
                break;
            }
            taken.push(item);
        }
        taken
    }
}

impl Setting<'_> {
    /// The size above which a flat value moves into a B-tree.
    pub(crate) fn large_from(&self) -> usize {
        self.limits.large_from.min(self.value_max as usize / 2)
    }

    /// The collection of this kind that `base` holds, as `mutation::begin` finds it. `held` has the elements of a large
    /// base.
    pub(crate) fn base(
        &self,
        held: Option<&Large>,
        kind: Kind,
        base: &Base<'_>,
        at: Version,
    ) -> Result<Large, Rejection> {
        if base.entry.is_some_and(|entry| entry.is_large() && entry.is_live(base.wall)) {
            return held.filter(|held| held.head.kind == kind).cloned().ok_or(Rejection::WrongKind);
        }
        match begin(kind, &MutationOp::Add(0), base, at) {
            Ok(Ok(flat)) => Ok(Large::of_flat(&flat, self.key, self.heap)),
            Ok(Err(_)) | Err(WrongKind) => Err(Rejection::WrongKind),
        }
    }

    /// The collection that a mutation starts from.
    pub(super) fn begin(
        &self,
        held: Option<&Large>,
        mutation: &Mutation<'_>,
        base: &Base<'_>,
        at: Version,
    ) -> Result<Large, Rejection> {
        let kind = mutation.kind;
        let MutationOp::Delta(delta) = &mutation.change else { return self.base(held, kind, base, at) };
        let found =
            (delta.start != Start::Replace).then(|| self.base(held, kind, &delta.base(base, at), at).ok()).flatten();
        Ok(found.unwrap_or_else(|| Large::of_flat(&delta.empty(kind, at), self.key, self.heap)))
    }

    /// As `mutation::run`. The new value is a delta, or a flat value if the collection has become small. It comes with
    /// the expiry of its entry.
    #[expect(clippy::type_complexity, reason = "the shape of `mutation::run`")]
    pub(crate) fn run(
        &self,
        held: Option<&Large>,
        mutation: &Mutation<'_>,
        base: &Base<'_>,
        at: Version,
    ) -> Result<(MutationResult, Option<(Vec<u8>, Option<Wall>)>), Rejection> {
        let mut change = &mutation.change;
        if let MutationOp::IfVersion { version, change: inner } = change {
            if base.entry.filter(|entry| entry.is_live(base.wall)).map(|entry| entry.version) != *version {
                return Ok((MutationResult::OtherVersion, None));
            }
            change = inner;
        }
        let mut large = self.begin(held, mutation, base, at)?;
        let (result, mut edits) = self.decide(&large, change, base.wall, at)?;
        let time = base.merge_time.filter(|_| !matches!(change, MutationOp::Delta(_) | MutationOp::Reclaim));
        let derived = time.map(|time| large.follow_merge_rules(change, &mut edits, time));
        if edits.is_empty() && !matches!(change, MutationOp::Delta(_)) {
            return Ok((result, None));
        }
        let delta = change.as_delta();
        let (head, run) = large.next_head(delta, base.continued_run(), at);
        let update = large.update_in_run(head, delta, (&edits, derived.as_ref()), run, at);
        let new = if self.stays_large(&update.header) {
            update.header.delta(&large.head, &update.names).map(|delta| (delta, update.header.expires_at()))
        } else {
            large.apply(&update);
            large.flat_value()
        };
        Ok((result, Some(new.ok_or(Rejection::TooLarge)?)))
    }

    /// The value of a collection's entry, and its expiry.
    pub(crate) fn value_of(&self, large: &Large) -> Option<(Vec<u8>, Option<Wall>)> {
        let header = large.header();
        if self.stays_large(&header) { Some((header.encode()?, header.expires_at())) } else { large.flat_value() }
    }

    /// Whether a collection with this header keeps its B-tree.
    pub(crate) fn stays_large(&self, header: &Header) -> bool {
        header.head.elements > 0 && header.bytes > self.large_from() as u64 / 4
    }

    /// Computes the result of an operation at `wall`, and its changes.
    pub(crate) fn decide(
        &self,
        large: &Large,
        change: &MutationOp<'_>,
        wall: Wall,
        at: Version,
    ) -> Result<(MutationResult, Edits), Rejection> {
        let turn = if large.bytes() <= u64::from(self.value_max) { Turn::WHOLE } else { Turn::SHORT };
        self.decide_in(turn, large, change, wall, at)
    }

    /// As `decide`, for a draft. Its commit makes all turns atomic, so every long edit takes short ones.
    pub(crate) fn decide_for_draft(
        &self,
        large: &Large,
        change: &MutationOp<'_>,
        wall: Wall,
        at: Version,
    ) -> Result<(MutationResult, Edits), Rejection> {
        match change {
            MutationOp::Query(_) => self.decide(large, change, wall, at),
            _ => self.decide_in(Turn::OF_DRAFT, large, change, wall, at),
        }
    }

    fn decide_in(
        &self,
        turn: Turn,
        large: &Large,
        change: &MutationOp<'_>,
        wall: Wall,
        at: Version,
    ) -> Result<(MutationResult, Edits), Rejection> {
        if let MutationOp::Delta(delta) = change {
            return Ok((MutationResult::Names { added: 0, changed: delta.changes.len() as u64 }, edits_of(delta)));
        }
        // The answer must fit one frame.
        if large.bytes() > u64::from(crate::limits::VALUE_BYTES_MAX) && *change == MutationOp::Query(Query::Fields) {
            return Err(Rejection::TooLarge);
        }
        let (result, mut edits) = large.decide(change, wall, at, turn);
        let is_too_long = |(name, new): (&Vec<u8>, &Option<(Vec<u8>, Wall)>)| {
            new.as_ref().is_some_and(|(value, _)| name.len() + value.len() > self.value_max as usize)
        };
        if edits.iter().any(is_too_long) {
            return Err(Rejection::TooLarge);
        }
        if !edits.is_empty() {
            for name in large.expired_names(wall, EXPIRED_MAX) {
                edits.entry(name).or_insert(None);
            }
        }
        Ok((result, edits))
    }
}

pub(super) fn edits_of(delta: &Delta<'_>) -> Edits {
    let expiries: BTreeMap<&[u8], Wall> = delta.field_expiries.iter().copied().collect();
    let edit = |(name, value): &(&[u8], Option<&[u8]>)| {
        (name.to_vec(), value.map(|value| (value.to_vec(), expiries.get(name).copied().unwrap_or(NEVER))))
    };
    delta.changes.iter().map(edit).collect()
}

impl Large {
    /// The update that applies the edits of `change` as the mutation `at`. `ours` is as for `Head::open_run`.
    pub(crate) fn update(&self, change: &MutationOp<'_>, edits: &Edits, ours: Option<Version>, at: Version) -> Update {
        let delta = change.as_delta();
        let (head, run) = self.next_head(delta, ours, at);
        self.update_in_run(head, delta, (edits, None), run, at)
    }

    /// The derived writes among the edits of an operation at `time`. It takes the removals of expired fields out of
    /// `edits`, because another region may have renewed them.
    pub(crate) fn follow_merge_rules(
        &self,
        change: &MutationOp<'_>,
        edits: &mut Edits,
        time: MergeTime,
    ) -> DerivedWrites {
        let live =
            |name: &[u8]| packed::newest(self.item(name)?.1).filter(|it| it.expires_at > time.wall).map(|it| it.bytes);
        if self.expired(time.wall) > 0 {
            edits.retain(|name, new| new.is_some() || live(name).is_some());
        }
        let written = edits.iter().filter_map(|(name, new)| Some((&name[..], live(name), &new.as_ref()?.0[..])));
        DerivedWrites::of(self.head.kind, change, time, written)
    }

    /// The head after the mutation `at`, and the run of that mutation.
    pub(super) fn next_head(&self, delta: Option<&Delta<'_>>, ours: Option<Version>, at: Version) -> (Head, Version) {
        let mut head = self.head.clone();
        if let Some(delta) = delta.filter(|delta| delta.sets_expiry) {
            head.set_expiry(at, delta.merge_time(), delta.expires_at);
        }
        let run = head.open_run(ours, at, 0);
        (head, run)
    }

    /// As `update`, with the results of `next_head`.
    pub(super) fn update_in_run(
        &self,
        head: Head,
        delta: Option<&Delta<'_>>,
        (edits, derived): (&Edits, Option<&DerivedWrites>),
        run: Version,
        at: Version,
    ) -> Update {
        let drafter = delta.filter(|_| head.kind == Kind::Stream).map(|delta| delta.drafter);
        let derived = derived.or(delta.and_then(|delta| delta.derived.as_deref()));
        let pack = |(name, new): (&Vec<u8>, &Option<(Vec<u8>, Wall)>)| {
            let (key, mut packed) = (self.key_of(name), Vec::new());
            if let Some((value, expires_at)) = new {
                let rebound = drafter.and_then(|drafter| rebind_cursor(name, value, drafter, run, at.hlc));
                let bytes = rebound.as_ref().unwrap_or(value);
                let new = Value { at: at.hlc, run, bytes, expires_at: *expires_at, state: &[] };
                match derived.and_then(|derived| Some((derived.by_name.get(name)?, derived.time))) {
                    Some((write, time)) => {
                        let mut siblings = packed::siblings(self.packed(&key));
                        state::apply(self.head.kind, &mut siblings, new.element(&[]), *write, time);
                        packed::pack_siblings(&siblings, &mut packed);
                    }
                    None => new.pack(&mut packed),
                }
            }
            (key, packed)
        };
        let mut names: Vec<_> = edits.iter().map(pack).collect();
        names.sort_unstable();
        self.prepare(head, names)
    }

    /// The encoded flat value, and the expiry of its entry. `None`: it has more runs than fit.
    pub(crate) fn flat_value(&self) -> Option<(Vec<u8>, Option<Wall>)> {
        let flat = self.flat();
        Some((flat.encode()?, flat.expires_at()))
    }

    /// The number of fields that have expired at `wall`. They come first in the index.
    pub(super) fn expired(&self, wall: Wall) -> usize {
        if self.head.kind == Kind::Hash { self.index.rank(&wall.0.saturating_add(1).to_be_bytes()) } else { 0 }
    }

    /// The first `most` of those fields.
    fn expired_names(&self, wall: Wall, most: usize) -> impl Iterator<Item = Vec<u8>> {
        self.index.range(0..self.expired(wall).min(most)).map(|(entry, _)| entry[size_of::<Wall>()..].to_vec())
    }

    /// At most `most` names that `MutationOp::Reclaim` removes at `wall`.
    pub(crate) fn reclaimable(&self, wall: Wall, most: usize) -> Vec<Vec<u8>> {
        if self.is_stream() { window::acknowledged(self, most) } else { self.expired_names(wall, most).collect() }
    }

    /// Whether the collection is a stream.
    pub(crate) fn is_stream(&self) -> bool {
        self.head.kind == Kind::Stream
    }

    /// A window with those of these items that have not expired at `wall`.
    pub(super) fn live_window<'t>(&self, items: impl Iterator<Item = Item<'t>>, wall: Wall) -> Typed<'t> {
        self.window(items.filter(|(_, packed)| packed::newest(packed).is_some_and(|value| value.expires_at > wall)))
    }

    /// Runs the code for flat values on a window.
    pub(in crate::value) fn decide_on(
        window: &Typed<'_>,
        change: &MutationOp<'_>,
        wall: Wall,
        at: Version,
    ) -> Decision {
        let (result, changes, expiries, _) = decide_on_fields(change, window, wall, at);
        let edits = changes.unwrap_or_default().into_iter().map(|(name, value)| {
            let expires_at = expiries.get(&*name).copied().unwrap_or(NEVER);
            (name.into_owned(), value.map(|value| (value.into_owned(), expires_at)))
        });
        (result, edits.collect())
    }

    /// `done`, followed by the operation `rest` in another turn.
    pub(in crate::value) fn partial(&self, done: MutationResult, rest: Option<MutationOp<'_>>) -> MutationResult {
        match rest {
            Some(change) => MutationResult::Partial {
                done: Box::new(done),
                rest: Mutation { kind: self.head.kind, change }.encode(),
            },
            None => done,
        }
    }

    pub(in crate::value) fn decide(&self, change: &MutationOp<'_>, wall: Wall, at: Version, turn: Turn) -> Decision {
        let read = |result| (result, Edits::new());
        match change {
            MutationOp::List(change) => self.change_list(change, at, turn),
            MutationOp::Stream(change) => window::change(self, change, wall, at, turn),
            MutationOp::Reclaim => {
                let edits: Edits =
                    self.reclaimable(wall, Turn::SHORT.names).into_iter().map(|name| (name, None)).collect();
                (MutationResult::Names { added: 0, changed: edits.len() as u64 }, edits)
            }
            MutationOp::RemoveScores { least, most } => self.remove_scores(*least, *most, turn),
            MutationOp::Take { count, draw: Draw::Random } => self.take_random(*count, at, turn),
            MutationOp::Take { count, draw } => self.take_by_score(*count, *draw, turn),
            MutationOp::Query(Query::Count) => {
                read(MutationResult::Count(Some((self.len() - self.expired(wall)) as u64)))
            }
            MutationOp::Query(Query::CountScores { least, most }) => {
                read(MutationResult::Count(Some(self.score_ranks(*least, *most).len() as u64)))
            }
            MutationOp::Query(Query::Rank { name, down }) => read(self.rank_of(name, *down)),
            MutationOp::Query(Query::Range { by, down, skip, most }) => {
                read(self.range(*by, *down, [*skip, *most], turn))
            }
            MutationOp::Query(Query::Items(first, last)) => read(self.list_range(*first, *last, turn)),
            MutationOp::Query(Query::Fields) => read(all_fields(&self.live_window(self.items(0..self.len()), wall))),
            MutationOp::Query(Query::Stream(query)) => read(window::query(self, query, turn)),
            MutationOp::Query(Query::Part(query)) => read(self.part(query, wall, turn)),
            _ => {
                let names = change.names().unwrap_or_default();
                Self::decide_on(
                    &self.live_window(names.iter().filter_map(|name| self.item(name)), wall),
                    change,
                    wall,
                    at,
                )
            }
        }
    }
}
