//! Reduces a key of Redis or of the mesh to a form in which the two can be compared.
//!
//! A digest has a 64-bit hash and an expiry for each element, so it does not depend on the order or size of pages. A
//! string is one element, and a missing key has none.

use super::source::{KeyContent, Source, Type};
use super::{hyperloglog, value};
use crate::bulk_write::Target;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_admin::backup::format::Content;
use meshwork_admin::value_json::large_kind;
use meshwork_client::{Error, ErrorKind, Namespace};
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::{expiring_fields, fields_of, hides_expiries};
use meshwork_core::value::stream::page_from;
use meshwork_core::value::{Field, Kind, Mutation, MutationOp, Query, Stream, StreamId, Typed};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

/// Expiries count as equal if they differ by at most this many milliseconds. A copy expires later by the duration of
/// its write, and the clocks of the nodes differ.
const EXPIRY_TOLERANCE: u64 = 2_000;
const NEVER: Wall = Wall(u64::MAX);
/// The first bytes of the names of two parts of a stream, as `meshwork_core::value::stream` lists them.
const CONSUMER: u8 = 4;
const PENDING: u8 = 5;
/// The delivery time and count, with which a pending entry begins.
const DELIVERY_BYTES: usize = 16;

/// The elements of one key.
#[derive(Default)]
pub(super) struct Digest {
    /// The expiry of the key.
    expires: Option<Wall>,
    /// The time when each element or its key expires.
    elements: HashMap<u64, Wall>,
}

impl Digest {
    /// `kind` is `None` for a string.
    fn add(&mut self, kind: Option<Kind>, name: &[u8], value: &[u8], expires: Option<Wall>) {
        let mut hasher = DefaultHasher::new();
        kind.map(|kind| kind as u8).hash(&mut hasher);
        match (kind, name.first()) {
            (Some(Kind::List), _) => (self.elements.len(), value).hash(&mut hasher),
            // Reads change the idle times and delivery counts, and Redis does not replicate that.
            (Some(Kind::Stream), Some(&CONSUMER)) => name.hash(&mut hasher),
            (Some(Kind::Stream), Some(&PENDING)) => (name, value.get(DELIVERY_BYTES..)).hash(&mut hasher),
            _ => (name, value).hash(&mut hasher),
        }
        self.elements.insert(hasher.finish(), expires.unwrap_or(NEVER).min(self.expires.unwrap_or(NEVER)));
    }

    fn add_fields(&mut self, fields: &[Field<'_>]) {
        fields.iter().for_each(|field| self.add(Some(Kind::Hash), field.name, field.value, field.expires_at));
    }

    fn add_pairs(&mut self, kind: Kind, pairs: &[(Vec<u8>, Vec<u8>)]) {
        pairs.iter().for_each(|(name, value)| self.add(Some(kind), name, value, None));
    }

    /// Adds a value or a page from Redis.
    fn add_parts(&mut self, target: &Target, kind: Type, parts: &[Bytes], fields_expire: &[Option<Instant>]) {
        match kind {
            Type::Text => self.add(None, b"", &parts[0], None),
            Type::HyperLogLog => {
                let registers = hyperloglog::decode(&parts[0]).expect("the source has checked the encoding");
                self.add(Some(Kind::HyperLogLog), b"", registers.ranks(), None);
            }
            _ => {
                let (kind, elements) = value::elements(kind, parts);
                for (index, (name, value)) in elements.iter().enumerate() {
                    let expires = fields_expire.get(index).copied().flatten();
                    self.add(Some(kind), name, value, expires.map(|at| target.wall(at)));
                }
            }
        }
    }

    /// The digest of a value that was read whole from Redis. Any other content has no elements.
    pub(super) fn of_content(target: &Target, content: &KeyContent) -> Self {
        let mut digest = Self::default();
        if let KeyContent::Value { kind, parts, expires, fields_expire } = content {
            digest.expires = expires.map(|at| target.wall(at));
            digest.add_parts(target, *kind, parts, fields_expire);
        }
        digest
    }

    /// Reads a large collection from Redis. The inner error is the reason why it cannot be read.
    pub(super) async fn of_pages(
        target: &Target,
        source: &mut Source,
        key: &Bytes,
        kind: Type,
    ) -> Result<Result<Self, &'static str>, Failure> {
        let (mut pages, expires) = source.pages(key, kind).await?;
        let mut digest = Self { expires: expires.map(|at| target.wall(at)), ..Self::default() };
        while let Some(page) = pages.next().await? {
            match page {
                KeyContent::Value { parts, fields_expire, .. } => {
                    digest.add_parts(target, kind, &parts, &fields_expire)
                }
                KeyContent::Skipped(why) => return Ok(Err(why)),
                KeyContent::Gone | KeyContent::Large(_) => return Ok(Ok(Self::default())),
            }
        }
        Ok(Ok(digest))
    }

    /// Reads a key from the mesh.
    pub(super) async fn of_mesh(target: &Target, key: &[u8]) -> Result<Self, Error> {
        let attempt = async |_| match Self::read(&target.namespace, key).await {
            Err(error) if *error.kind() == ErrorKind::WrongKind => {
                Err(Error::new(ErrorKind::Conflict, "another client changed the key at the same time"))
            }
            read => read,
        };
        target.retried(attempt).await
    }

    async fn read(namespace: &Namespace, key: &[u8]) -> Result<Self, Error> {
        let Some(entry) = namespace.get_entry(key).await? else { return Ok(Self::default()) };
        let mut digest = Self { expires: entry.expires_at, ..Self::default() };
        if let Some(kind) = large_kind(&entry.value) {
            Box::pin(digest.add_snapshot(namespace, key, kind)).await?;
        } else if hides_expiries(&entry.value) {
            let query = Mutation { kind: Kind::Hash, change: MutationOp::Query(Query::Fields) };
            digest.add_fields(&fields_of(&namespace.edit(key, &query).await?.0).unwrap_or_default());
        } else {
            match Content::of(&entry.value) {
                Content::String(text) => digest.add(None, b"", &text, None),
                Content::Named(kind, pairs) => digest.add_pairs(kind, &pairs),
                Content::Fields(_) | Content::Deleted => unreachable!("only the pages of a backup have these"),
            }
        }
        Ok(digest)
    }

    /// Adds all pages of a large collection of the mesh.
    async fn add_snapshot(&mut self, namespace: &Namespace, key: &[u8], kind: Kind) -> Result<(), Error> {
        let malformed = || Error::new(ErrorKind::Unsupported, "a page of a collection is malformed");
        let (mut snapshot, mut from) = (namespace.snapshot(key, kind).await?, Some(Vec::new()));
        let cursors = if kind == Kind::Stream { Some(snapshot.page(&page_from(StreamId::MAX)).await?) } else { None };
        let cursors = cursors.as_ref().map(|page| Typed::decode(&page.value).ok_or_else(malformed)).transpose()?;
        while let Some(start) = from {
            let page = snapshot.page(&start).await?;
            let typed = Typed::decode(&page.value).ok_or_else(malformed)?;
            if let Some((stream, cursors)) = Stream::new(&typed).zip(cursors.as_ref().and_then(Stream::new)) {
                self.add_pairs(kind, &stream.page_parts(cursors));
            } else if let Some(fields) = expiring_fields(&typed) {
                self.add_fields(&fields);
            } else {
                typed.iter().for_each(|(name, value)| self.add(Some(kind), name, value, None));
            }
            from = Some(page.next).filter(|next| !next.is_empty());
        }
        snapshot.close().await;
        Ok(())
    }

    /// Whether this key has an element that `other` lacks. Elements that are about to expire do not count.
    pub(super) fn exceeds(&self, other: &Self, target: &Target) -> bool {
        self.lasting(target).any(|(element, _)| !other.elements.contains_key(element))
    }

    /// How the mesh differs from this key of the source; `None` if they are equal.
    pub(super) fn difference(&self, mesh: &Self, target: &Target) -> Option<&'static str> {
        if self.exceeds(mesh, target) || mesh.exceeds(self, target) {
            return Some(match (self.elements.is_empty(), mesh.elements.is_empty()) {
                (true, _) => "extra",
                (_, true) => "missing",
                _ => "value",
            });
        }
        let outlives = |one: &Self, other: &Self| {
            one.lasting(target).any(|(element, at)| {
                other.elements.get(element).is_some_and(|there| at.0.saturating_sub(there.0) > EXPIRY_TOLERANCE)
            })
        };
        (outlives(self, mesh) || outlives(mesh, self)).then_some("expiry")
    }

    fn lasting(&self, target: &Target) -> impl Iterator<Item = (&u64, &Wall)> {
        let soon = (Wall(0) + target.namespace.now()).0 + EXPIRY_TOLERANCE;
        self.elements.iter().filter(move |(_, at)| at.0 > soon)
    }
}
