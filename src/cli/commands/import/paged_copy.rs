//! Replaces a key of the mesh with a large collection of the source, page by page.

use super::source::{self, KeyContent, Source, Type};
use super::value;
use crate::bulk_parts::Filling;
use crate::bulk_write::{Outcome, Target};
use crate::connect;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind};
use std::time::Instant;

/// The result of a copy.
pub(super) struct PagedCopy {
    /// The error is the reason why the key was skipped.
    pub(super) outcome: Result<Outcome, &'static str>,
    /// See `Filling::has_vanished`.
    pub(super) has_vanished: bool,
    /// The size of the elements, and their estimated memory in the mesh.
    pub(super) bytes: u64,
    pub(super) stored: u64,
    /// When the key or its last field expires.
    pub(super) ends: Option<Instant>,
}

pub(super) fn write_failure(error: Error) -> Failure {
    let next = format!("{}; then run the import again", error.hint());
    connect::failure(error).next(next)
}

pub(super) fn size(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// The time when the last of these fields expires; `None` if one does not expire.
pub(super) fn last_expiry(fields: &[Option<Instant>]) -> Option<Instant> {
    if fields.contains(&None) { None } else { fields.iter().flatten().max().copied() }
}

/// The size of the longest element of a collection, or the reason why it cannot be read.
async fn longest_element(
    target: &Target,
    source: &mut Source,
    key: &Bytes,
    kind: Type,
) -> Result<Result<usize, &'static str>, Failure> {
    let (mut pages, mut longest) = (source.pages(key, kind).await?.0, 0);
    loop {
        match pages.next().await? {
            Some(KeyContent::Value { parts, fields_expire, .. }) => {
                let elements = value::elements(kind, &parts).1;
                let fields = value::fields(target, &elements, &fields_expire);
                longest = fields.iter().map(|it| it.name.len() + it.value.len()).fold(longest, usize::max);
            }
            Some(KeyContent::Skipped(why)) => return Ok(Err(why)),
            _ => return Ok(Ok(longest)),
        }
    }
}

pub(super) async fn copy(target: &Target, source: &mut Source, key: &Bytes, kind: Type) -> Result<PagedCopy, Failure> {
    // The first page deletes the key of the mesh, so all later pages must be known to fit.
    let may_replace = !target.keep && !target.dry_run;
    let replaces = may_replace && target.namespace.get_entry(key).await.map_err(write_failure)?.is_some();
    let longest = if replaces { longest_element(target, source, key, kind).await? } else { Ok(0) };
    let (mut pages, expires) = source.pages(key, kind).await?;
    let (mut filling, skipped) = (Filling::new(target, key, expires), longest.err());
    match longest {
        Ok(bytes) => filling.announce(bytes),
        Err(_) => filling.abandon(),
    }
    let mut skipped = Ok(skipped);
    let (mut bytes, mut stored, mut pages_expire) = (0, 0, Vec::new());
    while !filling.is_over() {
        match pages.next().await {
            Ok(Some(KeyContent::Value { parts, fields_expire, .. })) => {
                bytes += size(&parts);
                stored += kind.large_bytes(&parts) as u64;
                pages_expire.extend((!parts.is_empty()).then(|| last_expiry(&fields_expire)));
                let (kind, elements) = value::elements(kind, &parts);
                filling.add(kind, value::fields(target, &elements, &fields_expire)).await;
            }
            Ok(None) => break,
            other => {
                skipped = other.map(|page| if let Some(KeyContent::Skipped(why)) = page { Some(why) } else { None });
                filling.abandon();
            }
        }
    }
    let has_vanished = filling.has_vanished();
    let written = filling.finish().await;
    let outcome = match (skipped?, written) {
        (_, Err(error)) if *error.kind() == ErrorKind::TooLarge => Err(source::ELEMENT_TOO_LONG),
        (_, Err(error)) => return Err(write_failure(error)),
        (Some(why), Ok(_)) => Err(why),
        (None, Ok(outcome)) => Ok(outcome),
    };
    let ends = [expires, last_expiry(&pages_expire)].into_iter().flatten().min();
    Ok(PagedCopy { outcome, has_vanished, bytes, stored, ends })
}
