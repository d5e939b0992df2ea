//! Follows a large stream: its new entries, its trims, and the named entries of its groups.

use super::super::super::source::{KeyContent, Source, Type};
use super::super::super::stored::Element;
use super::named::READS_MAX;
use super::whole::parts_of;
use super::writer::Writer;
use super::{Edit, Stop};
use bytes::Bytes;
use meshwork_core::value::stream::{GroupChange, Part, Trim};
use meshwork_core::value::{MutationOp, StreamChange, StreamId};
use std::collections::{BTreeMap, BTreeSet};

/// The id below which the source has no entries.
#[derive(Default)]
pub(super) struct Start(Option<StreamId>);

impl Start {
    /// Takes a page. The first one has the stream's summary and its first entry.
    pub(super) fn add(&mut self, parts: &[Bytes]) {
        if self.0.is_none() {
            let ids = parts.as_chunks::<2>().0.iter().filter_map(|pair| match Part::of(&pair[0], &pair[1])? {
                Part::Summary(summary) => Some(summary.last.next().unwrap_or(StreamId::MAX)),
                Part::Entry(id, _) => Some(id),
                _ => None,
            });
            self.0 = ids.min();
        }
    }
}

/// Whether the copy's summary is ahead of the one in this page of the source. A summary cannot fall in place.
pub(super) fn is_ahead(copy: &[Element], page: &[Bytes]) -> bool {
    let summary = |name, value| if let Some(Part::Summary(it)) = Part::of(name, value) { Some(it) } else { None };
    let Some(new) = page.first().zip(page.get(1)).and_then(|(name, value)| summary(name, value)) else { return false };
    let old = copy.iter().find_map(|part| summary(&part.name, &part.value));
    old.is_some_and(|old| old.last > new.last || old.deleted > new.deleted || old.added > new.added)
}

async fn trim_and_delete(writer: &Writer<'_>, start: &Start, mut ids: Vec<StreamId>) -> Result<(), Stop> {
    let start = start.0.ok_or(Stop::Repeat)?;
    writer.edit(MutationOp::Stream(StreamChange::Trim(Trim::Below(start)))).await?;
    ids.retain(|id| *id >= start);
    for ids in ids.chunks(READS_MAX) {
        writer.edit(MutationOp::Stream(StreamChange::Delete(ids.to_vec()))).await?;
    }
    Ok(())
}

async fn acknowledge(writer: &Writer<'_>, group: &[u8], ids: &[StreamId]) -> Result<(), Stop> {
    for ids in ids.chunks(READS_MAX) {
        writer.edit(MutationOp::Stream(StreamChange::Group(group, GroupChange::Confirm(ids.to_vec())))).await?;
    }
    Ok(())
}

/// Copies the changes since the last job.
pub(super) async fn copy_named(source: &mut Source, writer: &Writer<'_>, edits: &[Edit]) -> Result<(), Stop> {
    let (mut deleted, mut pending) = (Vec::new(), BTreeMap::<&Bytes, BTreeSet<StreamId>>::new());
    for edit in edits {
        match edit {
            Edit::Entries(ids) => deleted.extend(ids),
            Edit::Pending(group, ids) => pending.entry(group).or_default().extend(ids),
            _ => {}
        }
    }
    let (mut pages, mut start) = (source.stream_after(writer.key, writer.stream_state().await?.last), Start::default());
    let page_of = |parts| KeyContent::Value { kind: Type::Stream, parts, expires: None, fields_expire: Vec::new() };
    while let Some(page) = pages.next().await? {
        let parts = parts_of(page)?.0;
        start.add(&parts);
        writer.put_page(&page_of(parts)).await?;
    }
    trim_and_delete(writer, &start, deleted).await?;
    for (group, ids) in pending {
        for ids in Vec::from_iter(ids).chunks(READS_MAX) {
            let (parts, gone) = source.pending(writer.key, group, ids).await?.ok_or(Stop::Repeat)?;
            writer.put_page(&page_of(parts)).await?;
            acknowledge(writer, group, &gone).await?;
        }
    }
    Ok(())
}

/// Removes the parts that the source lacks. Returns `false` if the stream must be replaced for that.
pub(super) async fn remove(
    writer: &Writer<'_>,
    start: &Start,
    parts: impl Iterator<Item = &Element>,
) -> Result<bool, Stop> {
    let (mut deleted, mut pending) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for part in parts {
        match Part::of(&part.name, &part.value) {
            Some(Part::Entry(id, _)) => deleted.push(id),
            Some(Part::Pending { group, id, .. }) => pending.entry(group).or_default().push(id),
            _ => return Ok(false),
        }
    }
    trim_and_delete(writer, start, deleted).await?;
    for (group, ids) in pending {
        acknowledge(writer, group, &ids).await?;
    }
    Ok(true)
}
