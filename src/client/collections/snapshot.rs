//! Reads one state of a large collection in several requests (value/large/README.md).
//!
//! Invariant: all results of a [`Snapshot`] are of one state. If no owner has that state any more, the snapshot is
//! *lost*, and its reader starts again or fails.

use crate::api::operations::Options;
use crate::collections::mutation::{Message, page, unexpected_reply};
use crate::engine::call::Call;
use crate::engine::op::Payload;
use crate::net::pending::Body;
use crate::{Bytes, Error, ErrorKind, Namespace};
use meshwork_core::time::Wall;
use meshwork_core::transaction::remote::{read_result, read_step};
use meshwork_core::value::large::{Page, PartQuery, SnapshotId, SnapshotQuery};
use meshwork_core::value::{Kind, Mutation, MutationOp, MutationResult, Query, Typed, Version};
use meshwork_core::wire::Status;
use std::hash::{BuildHasher, RandomState};

/// The most names that one page asks for.
const PAGE_NAMES: u32 = 10_000;
/// How often a read starts again before it fails.
const RESTARTS_MAX: u8 = 4;

/// Where the state is.
#[derive(Clone, Debug)]
enum Source {
    /// Here, as a flat value.
    Flat(Bytes),
    /// In a snapshot at an owner.
    Owner(SnapshotId),
    /// In a draft without changes, because the owner is of a version that keeps no other snapshots. It ends after a
    /// pause of 100 ms, and only nodes and administrators may have one.
    Draft(SnapshotId),
    /// In the live collection, as long as that has this version.
    Live(SnapshotId),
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
    let hint = "read it again from the start; if that fails too, finish a running upgrade or raise memory.limit";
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
        let (is_draft, id) = token.split_first()?;
        let source = if *is_draft == 1 { Source::Draft } else { Source::Owner }(SnapshotId::of(id)?);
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
            Source::Owner(id) | Source::Live(id) => [vec![0], id.to_bytes()].concat(),
            Source::Draft(id) => [vec![1], id.to_bytes()].concat(),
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
        loop {
            self.source = match self.source {
                Source::Flat(ref value) => {
                    return match Typed::decode(value).zip(Mutation::decode(query)) {
                        Some((flat, Mutation { change: MutationOp::Query(query), .. })) => Ok(query.answer(&flat)),
                        _ => Err(Error::new(ErrorKind::Unsupported, "a page of a collection is malformed")),
                    };
                }
                Source::Owner(id) => match self.ask(PartQuery::Snapshot(SnapshotQuery::Read(id, query))).await {
                    Ok((MutationResult::OtherVersion, _)) => Source::Lost,
                    Err(error) if *error.kind() == ErrorKind::Unsupported => Source::Live(id),
                    answered => return answered.map(|(result, _)| result),
                },
                Source::Draft(id) => match self.ask_draft(id, query, false).await? {
                    Some((result, _)) => return Ok(result),
                    None => Source::Live(id),
                },
                Source::Live(id) => match self.send(query.to_vec()).await {
                    Ok((result, version)) if version == id.version && version != Version::ZERO => return Ok(result),
                    Err(error) if *error.kind() != ErrorKind::WrongKind => return Err(error),
                    Ok(_) | Err(_) => Source::Lost,
                },
                Source::Lost => return Err(lost()),
            };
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
            drop(self.ask(PartQuery::Snapshot(SnapshotQuery::Close(id.reader))).await);
        }
    }

    async fn take(&self) -> Result<Source, Error> {
        let reader = RandomState::new().hash_one(()) | 1;
        let answer = match self.ask(PartQuery::Snapshot(SnapshotQuery::Open(reader))).await {
            Err(error) if *error.kind() == ErrorKind::Unsupported => return self.take_at_older_owner(reader).await,
            answered => answered?.0,
        };
        let Page { value, next } = page(answer)?;
        Ok(SnapshotId::of(&next).map_or_else(|| Source::Flat(value.into()), Source::Owner))
    }

    async fn take_at_older_owner(&self, reader: u64) -> Result<Source, Error> {
        // A draft starts from the owner's own copy. This quorum read brings that copy up to date.
        let (answer, version) = self.ask(PartQuery::Page { from: &[], most: 1 }).await?;
        let Page { value, next } = page(answer)?;
        if next.is_empty() {
            return Ok(Source::Flat(value.into()));
        }
        let id = SnapshotId { reader, version, wall: Wall(0) + self.namespace.now() };
        let count = Mutation { kind: self.kind, change: MutationOp::Query(Query::Count) }.encode();
        match self.ask_draft(id, &count, true).await {
            Ok(Some((_, false))) => Ok(Source::Draft(id)),
            // The key was deleted or replaced after the read.
            Ok(Some((MutationResult::Count(Some(0)), true)) | None) => Ok(Source::Lost),
            // The draft has a later version, so no live collection can take its place.
            Ok(Some((MutationResult::Count(_), true))) => {
                Ok(Source::Draft(SnapshotId { version: Version::ZERO, ..id }))
            }
            Ok(Some((other, true))) => Err(unexpected_reply(&other)),
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) => Ok(Source::Live(id)),
            Err(error) => Err(error),
        }
    }

    async fn ask(&self, query: PartQuery<'_>) -> Result<(MutationResult, Version), Error> {
        self.send(Mutation { kind: self.kind, change: MutationOp::Query(Query::Part(query)) }.encode()).await
    }

    async fn send(&self, query: Vec<u8>) -> Result<(MutationResult, Version), Error> {
        self.namespace.send_versioned(&self.key, &Message::encoded(query), self.options).await
    }

    /// The result, and whether the draft has another version than `id`. `None`: the owner has no such draft.
    async fn ask_draft(
        &self,
        id: SnapshotId,
        query: &[u8],
        opens: bool,
    ) -> Result<Option<(MutationResult, bool)>, Error> {
        let step = Payload::Step(Bytes::from(read_step(id, query, opens)));
        let mut call = Call::new(&self.namespace.shared, self.namespace.id, self.key.clone(), step);
        self.options.apply(&mut call);
        let (answer, _) = call.await.map_err(|error| error.with_maybe_applied(false))?;
        Ok(match answer.body {
            Body::Value { value, .. } if answer.status == Status::Ok => read_result(&value),
            Body::Value { .. } | Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => None,
        })
    }
}
