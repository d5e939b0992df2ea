//! Runs the operations of a large stream. Each selects the few parts that it needs, and runs the code for flat streams
//! on them (`large::edit`).

use super::{
    CONSUMER, Claim, Cursor, ENTRY, Extent, GROUP, GroupChange, LATE, PENDING, PendingEntry, SUMMARY, Stream,
    StreamChange, StreamId, StreamQuery, Trim, Which, entry_name, group_name, part_name,
};
use crate::time::Wall;
use crate::value::crdt::{Changes, NEVER};
use crate::value::large::{Decision, Item, Large, Turn, packed};
use crate::value::mutation::{MutationOp, MutationResult};
use crate::value::query::Query;
use crate::version::Version;
use std::collections::BTreeSet;
use std::ops::Range;

/// `acknowledged` looks at this many entries, so that a long list of pending ones does not stall the shard.
const SEARCHED_MAX: usize = 10_000;

fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The id at the end of a name.
fn id_of(name: &[u8]) -> StreamId {
    name.last_chunk::<16>().and_then(|id| StreamId::of(id)).unwrap_or_default()
}

/// The first name above this one.
fn above(name: &[u8]) -> Vec<u8> {
    [name, &[0]].concat()
}

/// The ranks of the entries in an inclusive range of ids.
fn entry_ranks(stream: &Large, from: StreamId, to: StreamId) -> Range<usize> {
    stream.ranks(&entry_name(from), &above(&entry_name(to)))
}

/// The parts of one kind of a group, from the name that ends with `from` on.
fn parts<'t>(stream: &'t Large, part: u8, group: &[u8], from: &[u8]) -> impl Iterator<Item = Item<'t>> + use<'t> {
    let prefix = part_name(part, group, &[]);
    let ranks = stream.ranks(&part_name(part, group, from), &[]);
    stream.items(ranks).take_while(move |(name, _)| name.starts_with(&prefix))
}

/// The entries that these pending entries or late marks name.
fn entries_of<'t>(stream: &'t Large, parts: &[Item<'t>]) -> Vec<Item<'t>> {
    parts.iter().filter_map(|(name, _)| stream.item(&entry_name(id_of(name)))).collect()
}

/// The last delivered id of a group, and the parts that tell which entries up to it were not delivered.
fn undelivered_below<'t>(stream: &'t Large, group: &[u8]) -> (StreamId, Vec<Item<'t>>) {
    let cursors = stream.window(stream.item(&group_name(group)).into_iter());
    let cursors = cursors.elements.iter().filter_map(|element| Cursor::of(&element.value));
    let Some(cursor) = cursors.max_by_key(|cursor| cursor.last) else { return Default::default() };
    let mut items: Vec<Item<'t>> = parts(stream, LATE, group, &[]).collect();
    items.extend(entries_of(stream, &items));
    // An entry that the cursor has not seen was written after the point at which the cursor left its run.
    let seen = |id: Version| cursor.seen.iter().filter(|(run, _)| *run == id).map(|(_, last)| last.0).max();
    let runs =
        stream.head().runs.iter().map(|run| (seen(run.id).unwrap_or(run.id.hlc.0.saturating_sub(1)), run.last.0));
    if let Some(after) = runs.filter(|(seen, last)| seen < last).map(|(seen, _)| seen).min() {
        let is_unseen = |(name, values): &Item<'_>| {
            let entry = packed::newest(values).filter(|_| name.first() == Some(&ENTRY));
            entry.is_some_and(|entry| !cursor.covers(id_of(name), &entry.element(name)))
        };
        items.extend(stream.written_after(after, &above(&entry_name(cursor.last))).into_iter().filter(is_unseen));
    }
    (cursor.last, items)
}

/// The ranks of the entries above an id.
fn ranks_above(stream: &Large, id: StreamId) -> Range<usize> {
    stream.ranks(&above(&entry_name(id)), &[GROUP])
}

/// The names of the oldest entries that all groups have acknowledged, at most `most`. Without a group there are none.
pub(in crate::value) fn acknowledged(stream: &Large, most: usize) -> Vec<Vec<u8>> {
    let groups: Vec<&[u8]> = stream.items(stream.ranks(&[GROUP], &[LATE])).map(|(name, _)| &name[1..]).collect();
    let cursors: Vec<_> = groups.iter().map(|group| undelivered_below(stream, group)).collect();
    let Some(delivered) = cursors.iter().map(|(last, _)| *last).min() else { return Vec::new() };
    let late: BTreeSet<StreamId> = cursors.iter().flat_map(|(_, late)| late).map(|(name, _)| id_of(name)).collect();
    let is_pending =
        |id: StreamId| groups.iter().any(|group| stream.item(&part_name(PENDING, group, &id.to_bytes())).is_some());
    let names = stream.items(entry_ranks(stream, StreamId::ZERO, delivered)).map(|(name, _)| name).take(SEARCHED_MAX);
    names
        .filter(|name| !late.contains(&id_of(name)) && !is_pending(id_of(name)))
        .take(most)
        .map(<[u8]>::to_vec)
        .collect()
}

/// The number of entries that a trim removes, if `new` is added with it. That entry counts too.
fn trimmed(stream: &Large, trim: Trim, new: Option<StreamId>) -> usize {
    match trim {
        Trim::Length(most) => {
            let length = entry_ranks(stream, StreamId::ZERO, StreamId::MAX).len() + usize::from(new.is_some());
            length.saturating_sub(count(most))
        }
        Trim::Below(least) => {
            stream.ranks(&[ENTRY], &entry_name(least)).len() + usize::from(new.is_some_and(|id| id < least))
        }
    }
}

/// Adds a trim to a decision. Returns how many entries it removed, and the trim for the next turn.
fn trim(
    stream: &Large,
    trim: Trim,
    new: Option<StreamId>,
    turn: Turn,
    decision: &mut Decision,
) -> (usize, Option<Trim>) {
    let wanted = trimmed(stream, trim, new);
    let old = stream.items(entry_ranks(stream, StreamId::ZERO, StreamId::MAX)).map(|(name, _)| name.to_vec());
    let gone = wanted.min(turn.names);
    decision.1.extend(old.chain(new.map(entry_name)).take(gone).map(|name| (name, None)));
    (gone, (gone < wanted).then_some(trim))
}

/// The extent of the whole stream. `window` has its summary.
fn extent(stream: &Large, window: Stream<'_>) -> Extent {
    let ranks = entry_ranks(stream, StreamId::ZERO, StreamId::MAX);
    let first = stream.items(ranks.clone()).next().map_or(StreamId::ZERO, |(name, _)| id_of(name));
    Extent { summary: window.summary(), first, length: ranks.len() as u64 }
}

/// Runs a mutation.
pub(in crate::value) fn change(
    stream: &Large,
    change: &StreamChange<'_>,
    wall: Wall,
    at: Version,
    turn: Turn,
) -> Decision {
    let on = |items: Vec<Item<'_>>, change: StreamChange<'_>| -> Decision {
        let window = stream.window(items.into_iter().chain(stream.item(SUMMARY)));
        let mut changes = Changes::new();
        let delivers = matches!(change, StreamChange::Group(_, GroupChange::Give { .. }));
        let extent = Stream::new(&window).filter(|_| delivers).map(|window| extent(stream, window));
        let result = change.decide(&window, extent, wall, at, &mut changes);
        let edits = changes
            .into_iter()
            .map(|(name, value)| (name.into_owned(), value.map(|value| (value.into_owned(), NEVER))));
        (result, edits.collect())
    };
    let trim_on = |rest: Option<Trim>| rest.map(|rest| MutationOp::Stream(StreamChange::Trim(rest)));
    match change {
        StreamChange::Add { id, present, trim: wanted, fields } => {
            let mut decision =
                on(Vec::new(), StreamChange::Add { id: *id, present: *present, trim: None, fields: fields.clone() });
            let new = decision.1.keys().find(|name| name.first() == Some(&ENTRY)).map(|name| id_of(name));
            let rest =
                wanted.filter(|_| new.is_some()).and_then(|wanted| trim(stream, wanted, new, turn, &mut decision).1);
            (stream.partial(decision.0, trim_on(rest)), decision.1)
        }
        StreamChange::Trim(wanted) => {
            let mut decision = (MutationResult::Number(0), Default::default());
            let (gone, rest) = trim(stream, *wanted, None, turn, &mut decision);
            (stream.partial(MutationResult::Number(i64::try_from(gone).unwrap_or(i64::MAX)), trim_on(rest)), decision.1)
        }
        StreamChange::Delete(ids) => {
            on(ids.iter().filter_map(|id| stream.item(&entry_name(*id))).collect(), change.clone())
        }
        StreamChange::Remember { .. } => {
            let last = stream.items(entry_ranks(stream, StreamId::ZERO, StreamId::MAX)).next_back();
            on(last.into_iter().collect(), change.clone())
        }
        StreamChange::Fill(_) => on(Vec::new(), change.clone()),
        StreamChange::EntriesRead(group, _) => {
            let (_, mut items) = undelivered_below(stream, group);
            items.extend(stream.item(&group_name(group)));
            on(items, change.clone())
        }
        StreamChange::Group(group, does) => {
            let (mut items, next) = group_window(stream, group, does, turn);
            items.extend(stream.item(&group_name(group)));
            let (mut result, edits) = on(items, change.clone());
            if let (MutationResult::Values(values), Some(next)) = (&mut result, next)
                && let Some(Some(cursor)) = values.first_mut()
                && StreamId::of(cursor) == Some(StreamId::ZERO)
            {
                *cursor = next.to_bytes().to_vec();
            }
            (result, edits)
        }
    }
}

/// The parts that a mutation of a group needs beside its cursor. For `XAUTOCLAIM` also the first pending id behind
/// them.
fn group_window<'t>(
    stream: &'t Large,
    group: &[u8],
    does: &GroupChange<'_>,
    turn: Turn,
) -> (Vec<Item<'t>>, Option<StreamId>) {
    let consumer_of = |consumer: &[u8]| stream.item(&part_name(CONSUMER, group, consumer));
    let pending = |id: &StreamId| stream.item(&part_name(PENDING, group, &id.to_bytes()));
    let is_held_by = |consumer: &[u8], (_, values): &Item<'_>| {
        PendingEntry::of(packed::bytes(values)).is_some_and(|entry| entry.consumer == consumer)
    };
    // Pending entries with their entries, as many as fit a reply.
    let with_entries = |pending: &mut dyn Iterator<Item = Item<'t>>| {
        let mut pending: Vec<Item<'t>> = pending.take(turn.names).collect();
        let all = entries_of(stream, &pending);
        let entries = turn.take(all.iter().copied());
        if let Some((cut, _)) = all.get(entries.len()) {
            pending.retain(|(name, _)| id_of(name) < id_of(cut));
        }
        (pending, entries)
    };
    let (mut items, mut next) = (Vec::new(), None);
    match does {
        GroupChange::Create { .. } if stream.item(&group_name(group)).is_some() => {}
        GroupChange::Create { .. } | GroupChange::Destroy => {
            items.extend([LATE, CONSUMER, PENDING].into_iter().flat_map(|part| parts(stream, part, group, &[])));
        }
        GroupChange::Set(_) => items.extend(parts(stream, LATE, group, &[])),
        GroupChange::AddConsumer(consumer) => items.extend(consumer_of(consumer)),
        GroupChange::RemoveConsumer(consumer) => {
            items.extend(
                parts(stream, PENDING, group, &[])
                    .filter(|item| is_held_by(consumer, item))
                    .chain(consumer_of(consumer)),
            );
        }
        GroupChange::Give { consumer, most, .. } => {
            let last;
            (last, items) = undelivered_below(stream, group);
            items.extend(turn.take(stream.items(ranks_above(stream, last)).take(count(*most))));
            items.extend(consumer_of(consumer));
        }
        GroupChange::Again { consumer, after, most } => {
            let later = parts(stream, PENDING, group, &above(&after.to_bytes()));
            let (pending, entries) =
                with_entries(&mut later.filter(|item| is_held_by(consumer, item)).take(count(*most)));
            items.extend(pending.into_iter().chain(entries).chain(consumer_of(consumer)));
        }
        GroupChange::Confirm(ids) => items.extend(ids.iter().filter_map(pending)),
        GroupChange::Claim(Claim { consumer, which, last, .. }) => {
            match which {
                Which::Ids(ids) => {
                    items.extend(ids.iter().flat_map(|id| [pending(id), stream.item(&entry_name(*id))]).flatten())
                }
                Which::From(first, _) => {
                    let later = || parts(stream, PENDING, group, &first.to_bytes());
                    let (pending, entries) = with_entries(&mut later());
                    next = later().nth(pending.len()).map(|(name, _)| id_of(name));
                    items.extend(pending.into_iter().chain(entries));
                }
            }
            items.extend(last.iter().flat_map(|_| undelivered_below(stream, group).1).chain(consumer_of(consumer)));
        }
    }
    (items, next)
}

/// Runs a query.
pub(in crate::value) fn query(stream: &Large, query: &StreamQuery<'_>, turn: Turn) -> MutationResult {
    match *query {
        StreamQuery::State { group } => {
            let (last, items) = group.map(|group| undelivered_below(stream, group)).unwrap_or_default();
            let cursor = group.and_then(|group| stream.item(&group_name(group)));
            let window = stream.window(items.into_iter().chain(cursor).chain(stream.item(SUMMARY)));
            let mut result = query.answer(&window);
            if let MutationResult::Stream(state) = &mut result {
                state.length = entry_ranks(stream, StreamId::ZERO, StreamId::MAX).len() as u64;
                state.waiting = state.waiting.map(|below| below + ranks_above(stream, last).len() as u64);
            }
            result
        }
        StreamQuery::Entries { from, to, down, most } => {
            let ranks = entry_ranks(stream, from, to);
            let mut all = stream.items(ranks.clone());
            let ordered = std::iter::from_fn(|| if down { all.next_back() } else { all.next() });
            let items = turn.take(ordered.take(count(most)));
            let left = (items.len() < ranks.len().min(count(most))).then(|| most - items.len() as u64);
            let rest = left.zip(items.last()).and_then(|(most, (name, _))| match down {
                true => Some(StreamQuery::Entries { from, to: id_of(name).before()?, down, most }),
                false => Some(StreamQuery::Entries { from: id_of(name).next()?, to, down, most }),
            });
            let window = stream.window(items.into_iter());
            let done = Stream::new(&window).map_or(MutationResult::Taken(Vec::new()), |_| query.answer(&window));
            stream.partial(done, rest.map(|rest| MutationOp::Query(Query::Stream(rest))))
        }
    }
}
