//! Reads one state of a large collection in several requests (value/large/README.md).
//!
//! Invariant: all results of a [`Snapshot`] are of one state. If no owner has that state any more, the snapshot is
//! *lost*, and its reader starts again or fails.

use crate::api::operations::Options;
use crate::collections::mutation::{Message, page};
use crate::{Bytes, Error, ErrorKind, Namespace};
use meshwork_core::value::large::{Page, PartQuery, SnapshotId, SnapshotQuery};
use meshwork_core::value::{Kind, Mutation, MutationOp, MutationResult, Query, Typed};
use std::hash::{BuildHasher, RandomState};

/// The most names that one page asks for.
const PAGE_NAMES: u32 = 10_000;
/// How often a read starts again before it fails.
const RESTARTS_MAX: u8 = 4;
/// The first byte of a token.
const TOKEN_FORMAT: u8 = 0;

/// Where the state is.
#[derive(Clone, Debug)]
enum Source {
    /// Here, as a flat value.
    Flat(Bytes),
    /// In a snapshot at an owner.
    Owner(SnapshotId),
    Lost,
}

/// One state of a collection. `close` frees its memory at the owner, which otherwise keeps it for a minute.
#[doc(hidden)]
pub struct Snapshot<'a> {
    namespace: Namespace,
    key: Bytes,
    kind: Kind,
    options: Options<'a>,
    source: Source,
    restarts: u8,
}

impl std::fmt::Debug for Snapshot<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("kind", &self.kind).finish_non_exhaustive()
    }
}

fn lost() -> Error {
    let text = "the collection changed during a long read, and no owner has kept its earlier state";
    let hint = "read it again from the start; if that fails too, raise memory.limit";
    Error::new(ErrorKind::Conflict, text).with_hint(hint)
}

impl Namespace {
    /// The state that the collection under a key has now. A missing key gives an empty one.
    ///
    /// # Errors
    /// As `edit`.
    #[doc(hidden)]
    pub async fn snapshot(&self, key: &[u8], kind: Kind) -> Result<Snapshot<'static>, Error> {
        Snapshot::open(self, key, kind, Options::default()).await
    }

    /// Continues with the snapshot that has this `token`; `None` if the token is malformed.
    #[doc(hidden)]
    pub fn snapshot_of(&self, key: &[u8], kind: Kind, token: &[u8]) -> Option<Snapshot<'static>> {
        let source = Source::Owner(SnapshotId::of(token.strip_prefix(&[TOKEN_FORMAT])?)?);
        Some(Snapshot { source, ..Snapshot::new(self, key, kind, Options::default()) })
    }
}

impl<'a> Snapshot<'a> {
    /// The length of a `token`.
    pub const TOKEN_BYTES: usize = 1 + SnapshotId::BYTES;

    fn new(namespace: &Namespace, key: &[u8], kind: Kind, options: Options<'a>) -> Self {
        let (namespace, key) = (namespace.clone(), Bytes::copy_from_slice(key));
        Self { namespace, key, kind, options, source: Source::Lost, restarts: 0 }
    }

    pub(crate) async fn open(
        namespace: &Namespace,
        key: &[u8],
        kind: Kind,
        options: Options<'a>,
    ) -> Result<Self, Error> {
        let mut snapshot = Self::new(namespace, key, kind, options);
        snapshot.source = snapshot.take().await?;
        Ok(snapshot)
    }

    /// Names this state, so that another process can continue with it. It is empty for a flat value.
    pub fn token(&self) -> Vec<u8> {
        match self.source {
            Source::Owner(id) => [vec![TOKEN_FORMAT], id.to_bytes()].concat(),
            Source::Flat(_) | Source::Lost => Vec::new(),
        }
    }

    /// Whether the last call has failed because the state is gone.
    pub fn is_lost(&self) -> bool {
        matches!(self.source, Source::Lost)
    }

    /// Moves to the state that the collection has now. The caller discards all earlier results.
    ///
    /// # Errors
    /// As `Namespace::edit`; `Conflict` after too many restarts.
    pub async fn restart(&mut self) -> Result<(), Error> {
        if self.restarts >= RESTARTS_MAX {
            return Err(lost());
        }
        (self.source, self.restarts) = (self.take().await?, self.restarts + 1);
        Ok(())
    }

    /// Runs one turn of a query.
    ///
    /// # Errors
    /// As `Namespace::edit`; `Conflict` if the snapshot is lost.
    pub async fn query(&mut self, query: Query<'_>) -> Result<MutationResult, Error> {
        let mutation = Mutation { kind: self.kind, change: MutationOp::Query(query) };
        self.run(&mutation.encode()).await
    }

    /// As `query`, for an encoded one such as the rest of a `MutationResult::Partial`.
    ///
    /// # Errors
    /// As `query`.
    pub async fn run(&mut self, query: &[u8]) -> Result<MutationResult, Error> {
        match self.source {
            Source::Flat(ref value) => match Typed::decode(value).zip(Mutation::decode(query)) {
                Some((flat, Mutation { change: MutationOp::Query(query), .. })) => Ok(query.answer(&flat)),
                _ => Err(Error::new(ErrorKind::Unsupported, "a page of a collection is malformed")),
            },
            Source::Owner(id) => match self.ask(SnapshotQuery::Read(id, query)).await? {
                MutationResult::OtherVersion => {
                    self.source = Source::Lost;
                    Err(lost())
                }
                result => Ok(result),
            },
            Source::Lost => Err(lost()),
        }
    }

    /// Reads the page that begins at `from`, which is empty for the first page.
    ///
    /// # Errors
    /// As `query`.
    pub async fn page(&mut self, from: &[u8]) -> Result<Page, Error> {
        page(self.query(Query::Part(PartQuery::Page { from, most: PAGE_NAMES })).await?)
    }

    /// Ends the read.
    pub async fn close(self) {
        if let Source::Owner(id) = self.source {
            // After an error the lease ends the snapshot.
            drop(self.ask(SnapshotQuery::Close(id.reader)).await);
        }
    }

    async fn take(&self) -> Result<Source, Error> {
        let reader = RandomState::new().hash_one(()) | 1;
        let Page { value, next } = page(self.ask(SnapshotQuery::Open(reader)).await?)?;
        Ok(SnapshotId::of(&next).map_or_else(|| Source::Flat(value.into()), Source::Owner))
    }

    async fn ask(&self, query: SnapshotQuery<'_>) -> Result<MutationResult, Error> {
        let query = Mutation { kind: self.kind, change: MutationOp::Query(Query::Part(PartQuery::Snapshot(query))) };
        Ok(self.namespace.send(&self.key, &Message::encoded(query.encode()), self.options).await?.0)
    }
}
