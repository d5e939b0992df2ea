//! Reads a collection on both sides, and writes only the elements that differ.

use super::super::super::source::{KeyContent, Source, TYPE_CHANGED, Type};
use super::super::super::stored::{self, Stored};
use super::super::super::{paged_copy, value};
use super::writer::Writer;
use super::{Stop, stream};
use crate::bulk_write::Outcome;
use meshwork_core::time::Wall;
use std::collections::HashMap;

/// A larger collection is replaced page by page, because it would take too much memory here.
pub(super) const BYTES_MAX: u64 = 128 << 20;
/// The same limit for a source without `MEMORY USAGE`.
const LENGTH_MAX: u64 = 1_000_000;
/// The expiry of a field is copied again if it differs by more milliseconds.
const EXPIRY_TOLERANCE: u64 = 500;

pub(super) fn fits_memory(writer: &Writer<'_>) -> bool {
    writer.shape.bytes.map_or(writer.shape.length <= LENGTH_MAX, |bytes| bytes <= BYTES_MAX)
}

/// The mesh's copy with the expiry of the source; `None` if the key must be replaced.
pub(super) async fn read_copy(writer: &Writer<'_>) -> Result<Option<Stored>, Stop> {
    let copy: Stored = stored::read(writer.target, writer.key).await?;
    if copy.kind != Some(writer.kind()) {
        return Ok(None);
    }
    writer.copy_expiry(copy.expires.is_some()).await?;
    Ok(Some(copy))
}

/// Deletes the mesh's key, and writes the collection again.
pub(super) async fn replace(source: &mut Source, writer: &Writer<'_>) -> Result<(), Stop> {
    match paged_copy::copy(writer.target, source, writer.key, writer.shape.kind).await? {
        copy if copy.has_vanished => Err(Stop::Skipped("it vanished from the mesh during its copy")),
        copy => match copy.outcome {
            Ok(Outcome::Copied | Outcome::Kept) => Ok(()),
            Ok(Outcome::Gone) | Err(TYPE_CHANGED) => Err(Stop::Repeat),
            Err(why) => Err(Stop::Skipped(why)),
        },
    }
}

/// The parts of a page and the expiries of its fields, unless the copy must stop.
pub(super) fn parts_of(page: KeyContent) -> Result<(Vec<bytes::Bytes>, Vec<Option<std::time::Instant>>), Stop> {
    match page {
        KeyContent::Value { parts, fields_expire, .. } => Ok((parts, fields_expire)),
        KeyContent::Skipped(why) if why != TYPE_CHANGED => Err(Stop::Skipped(why)),
        KeyContent::Skipped(_) | KeyContent::Gone | KeyContent::Large(_) => Err(Stop::Repeat),
    }
}

fn is_same_time(one: Option<Wall>, other: Option<Wall>) -> bool {
    one.zip(other).map_or(one == other, |(one, other)| one.0.abs_diff(other.0) <= EXPIRY_TOLERANCE)
}

/// Copies any collection but a list.
pub(super) async fn copy(source: &mut Source, writer: &Writer<'_>) -> Result<(), Stop> {
    let copy = if fits_memory(writer) { read_copy(writer).await? } else { None };
    let Some(copy) = copy else { return replace(source, writer).await };
    let mut unseen: HashMap<_, _> = copy.elements.iter().map(|element| (&element.name[..], element)).collect();
    let (mut pages, mut start) = (source.pages(writer.key, writer.shape.kind).await?.0, stream::Start::default());
    while let Some(page) = pages.next().await? {
        let (parts, fields_expire) = parts_of(page)?;
        let elements = value::elements(writer.shape.kind, &parts).1;
        let mut fields = value::fields(writer.target, &elements, &fields_expire);
        if writer.shape.kind == Type::Stream {
            if stream::is_ahead(&copy.elements, &parts) {
                return replace(source, writer).await;
            }
            start.add(&parts);
        }
        fields.retain(|new| {
            !unseen
                .remove(new.name)
                .is_some_and(|old| old.value == new.value && is_same_time(old.expires_at, new.expires_at))
        });
        writer.put(&fields).await?;
    }
    if writer.shape.kind != Type::Stream {
        return writer.remove(&Vec::from_iter(unseen.into_keys())).await;
    }
    if stream::remove(writer, &start, unseen.into_values()).await? { Ok(()) } else { replace(source, writer).await }
}
