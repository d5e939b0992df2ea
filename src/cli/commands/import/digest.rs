//! Reduces a key of Redis or of the mesh to a form in which the two can be compared.
//!
//! A digest has a 64-bit hash and an expiry for each element, so it does not depend on the order or size of pages. A
//! string is one element, and a missing key has none.

use super::source::{KeyContent, Source, Type};
use super::stored::{self, Elements};
use super::{hyperloglog, value};
use crate::bulk_write::Target;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_client::Error;
use meshwork_core::time::Wall;
use meshwork_core::value::stream::Part;
use meshwork_core::value::{Field, Kind};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

/// Expiries count as equal if they differ by at most this many milliseconds. A copy expires later by the duration of
/// its write, and the clocks of the nodes differ.
const EXPIRY_TOLERANCE: u64 = 2_000;
const NEVER: Wall = Wall(u64::MAX);

/// The elements of one key.
#[derive(Default)]
pub(super) struct Digest {
    /// The expiry of the key.
    expires: Option<Wall>,
    /// The time when each element or its key expires.
    elements: HashMap<u64, Wall>,
}

impl Elements for Digest {
    fn of_key(expires: Option<Wall>) -> Self {
        Self { expires, ..Self::default() }
    }

    fn add(&mut self, kind: Option<Kind>, Field { name, value, expires_at }: Field<'_>) {
        let mut hasher = DefaultHasher::new();
        kind.map(|kind| kind as u8).hash(&mut hasher);
        match Part::of(name, value).filter(|_| kind == Some(Kind::Stream)) {
            // Valkey does not replicate a consumer without entries. The pending entries name the others.
            Some(Part::Consumer { .. }) => return,
            // Reads change the idle times and delivery counts, and Redis does not replicate that.
            Some(Part::Pending { entry, .. }) => (name, entry.consumer).hash(&mut hasher),
            _ if kind == Some(Kind::List) => (self.elements.len(), value).hash(&mut hasher),
            _ => (name, value).hash(&mut hasher),
        }
        self.elements.insert(hasher.finish(), expires_at.unwrap_or(NEVER).min(self.expires.unwrap_or(NEVER)));
    }
}

impl Digest {
    /// Adds a value or a page from Redis.
    fn add_parts(&mut self, target: &Target, kind: Type, parts: &[Bytes], fields_expire: &[Option<Instant>]) {
        let whole = |value| Field { name: b"", value, expires_at: None };
        match kind {
            Type::Text => self.add(None, whole(&parts[0])),
            Type::HyperLogLog => {
                let registers = hyperloglog::decode(&parts[0]).expect("the source has checked the encoding");
                self.add(Some(Kind::HyperLogLog), Field { value: registers.ranks(), ..whole(&[]) });
            }
            _ => {
                let (kind, elements) = value::elements(kind, parts);
                value::fields(target, &elements, fields_expire).into_iter().for_each(|it| self.add(Some(kind), it));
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
        stored::read(target, key).await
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
