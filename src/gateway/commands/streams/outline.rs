//! Reads the parts of a stream that `XPENDING` and `XINFO` need. Of a large stream it reads few others.

use crate::commands::streams::state_of;
use crate::exec::context::Context;
use crate::exec::mutation::{bytes_of, unexpected_reply};
use crate::exec::pages::{for_each_page, for_each_page_in, malformed_page};
use crate::exec::read_batches::Footprint;
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::large::{assemble, is_large};
use meshwork_core::value::stream::{PendingEntry, StreamQuery, consumer_names, cursor_names, page_from, pending_names};
use meshwork_core::value::{Kind, MutationResult, Query, Stream, StreamId, Typed};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The first page of a range of unknown length has this many names.
const FIRST_PAGE: usize = 64;

/// The pending entries that `XPENDING` with a count asks for.
#[derive(Clone, Copy)]
pub(super) struct PendingFilter<'a> {
    pub(super) from: StreamId,
    pub(super) to: StreamId,
    pub(super) count: usize,
    pub(super) consumer: Option<&'a [u8]>,
    /// The least time since the delivery, in milliseconds.
    pub(super) idle: i64,
    /// The mesh time in milliseconds.
    pub(super) now: u64,
}

impl PendingFilter<'_> {
    pub(super) fn matches(&self, (id, given): &(StreamId, PendingEntry<'_>)) -> bool {
        (self.from..=self.to).contains(id)
            && self.consumer.is_none_or(|consumer| given.consumer == consumer)
            && i64::try_from(self.now.saturating_sub(given.at.0)).unwrap_or(i64::MAX) >= self.idle
    }
}

/// The parts that an `Outline` must have.
#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    /// The length, the first and the last entry, and the names of the groups.
    Ends,
    /// The length, so many first entries, the last one, and all groups with their backlogs.
    AllGroups { entries: usize },
    /// One group with its consumers and pending entries.
    Group(&'a [u8]),
    /// One group with the first pending entries that match.
    Pending(&'a [u8], PendingFilter<'a>),
}

/// A stream with its groups. A large one has only some of its parts here, so its counts come from its owner.
#[derive(Clone, Copy)]
pub(super) struct Outline<'t> {
    pub(super) stream: Stream<'t>,
    pub(super) length: u64,
    /// The number of undelivered entries by group, if the stream is large.
    pub(super) waiting: &'t BTreeMap<Vec<u8>, u64>,
}

/// The wanted parts of a large stream, as a flat value.
async fn read_parts(ctx: &Context<'_>, stream: &mut State<'_>, wanted: Wanted<'_>) -> Result<Bytes, Reply> {
    let (mut pages, mut charge) = (Vec::new(), ctx.account.charge());
    let mut keep = async |page: Vec<u8>| {
        charge.add(page.len() * Footprint::Collection as usize).await?;
        pages.push(page);
        Ok::<(), Reply>(())
    };
    let ranges = match wanted {
        Wanted::Ends => {
            // The first name is the summary.
            for_each_page(ctx, stream, (Vec::new(), 2), &mut keep).await?;
            vec![(page_from(last_id(stream).await?)..cursor_names(None).end, FIRST_PAGE)]
        }
        Wanted::AllGroups { entries } => {
            for_each_page(ctx, stream, (Vec::new(), entries.saturating_add(1)), &mut keep).await?;
            let last = page_from(last_id(stream).await?);
            for_each_page(ctx, stream, (last, usize::MAX), &mut keep).await?;
            Vec::new()
        }
        Wanted::Group(group) => vec![
            (cursor_names(Some(group)), 1),
            (consumer_names(group), FIRST_PAGE),
            (pending_names(group, StreamId::ZERO, StreamId::MAX), FIRST_PAGE),
        ],
        Wanted::Pending(group, filter) => {
            let mut missing = filter.count;
            let keep_matching = async |page: Vec<u8>| {
                let found = count_matching(&page, group, &filter).ok_or_else(malformed_page)?;
                if found > 0 {
                    keep(page).await?;
                }
                missing = missing.saturating_sub(found);
                Ok(if missing == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            };
            let first = if filter.consumer.is_some() || filter.idle > 0 { FIRST_PAGE } else { 1 };
            let names = pending_names(group, filter.from, filter.to);
            for_each_page_in(ctx, stream, (names, filter.count.max(first)), keep_matching).await?;
            vec![(cursor_names(Some(group)), 1)]
        }
    };
    for range in ranges {
        for_each_page_in(ctx, stream, range, async |page| keep(page).await.map(ControlFlow::Continue)).await?;
    }
    assemble(&pages).map(Bytes::from).ok_or_else(malformed_page)
}

/// The number of a group's pending entries in a page that match; `None` if the page is malformed.
fn count_matching(page: &[u8], group: &[u8], filter: &PendingFilter<'_>) -> Option<usize> {
    let page = Typed::decode(page)?;
    Some(Stream::new(&page).map_or(0, |page| page.pending(group).iter().filter(|it| filter.matches(it)).count()))
}

/// The id of the last entry; the highest id if there is none.
async fn last_id(stream: &mut State<'_>) -> Result<StreamId, Reply> {
    let last = StreamQuery::Entries { from: StreamId::ZERO, to: StreamId::MAX, down: true, most: 1 };
    match stream.query(Query::Stream(last)).await? {
        MutationResult::Taken(parts) => Ok(parts.first().and_then(|id| StreamId::of(id)).unwrap_or(StreamId::MAX)),
        other => Err(unexpected_reply(&other)),
    }
}

/// The elements, the length and the backlogs for the `Outline` of a large stream.
async fn large_outline(
    ctx: &Context<'_>,
    mut stream: State<'_>,
    wanted: Wanted<'_>,
) -> Result<(Bytes, Option<u64>, BTreeMap<Vec<u8>, u64>), Reply> {
    let (value, mut length, mut waiting) = (read_parts(ctx, &mut stream, wanted).await?, None, BTreeMap::new());
    if matches!(wanted, Wanted::Ends | Wanted::AllGroups { .. }) {
        length = state_of(stream.query(Query::Stream(StreamQuery::State { group: None })).await?)?.map(|it| it.length);
    }
    if matches!(wanted, Wanted::AllGroups { .. }) {
        let groups: Vec<Vec<u8>> =
            Typed::decode(&value).iter().filter_map(Stream::new).flat_map(Stream::groups).map(<[u8]>::to_vec).collect();
        for group in groups {
            let state = state_of(stream.query(Query::Stream(StreamQuery::State { group: Some(&group) })).await?)?;
            waiting.insert(group, state.and_then(|state| state.waiting).unwrap_or_default());
        }
    }
    Ok((value, length, waiting))
}

/// Reads at least the wanted parts of a stream, and passes them to `read`. A missing key gives `None`.
pub(super) async fn outline<T>(
    ctx: &Context<'_>,
    key: &Bytes,
    wanted: Wanted<'_>,
    read: impl FnOnce(Option<Outline<'_>>) -> Result<T, Reply>,
) -> Result<T, Reply> {
    let Some(mut value) = bytes_of(ctx, key).await? else { return read(None) };
    if Kind::of_value(&value) != Some(Kind::Stream) {
        return Err(errors::wrong_type());
    }
    let (mut length, mut waiting, is_whole) = (None, BTreeMap::new(), !is_large(&value));
    if !is_whole {
        let parts = async |state: State<'_>| large_outline(ctx, state, wanted).await;
        (value, length, waiting) = Box::pin(read_state(ctx, key, (Kind::Stream, &value), parts)).await?;
    }
    // The pages for a missing group may be empty, although the stream exists.
    let is_of_one_group = !is_whole && matches!(wanted, Wanted::Group(_) | Wanted::Pending(..));
    let typed = Typed::decode(&value).filter(|typed| is_of_one_group || !typed.is_empty());
    let stream = typed.as_ref().and_then(Stream::new);
    read(stream.map(|stream| Outline { stream, length: length.unwrap_or(stream.len() as u64), waiting: &waiting }))
}
