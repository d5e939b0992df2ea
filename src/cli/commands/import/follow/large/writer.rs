//! Changes the mesh's copy of one large collection in place.

use super::super::super::source::{KeyContent, Shape, Type};
use super::super::super::value;
use super::Stop;
use super::queue::Copied;
use crate::bulk_parts;
use crate::bulk_write::Target;
use bytes::Bytes;
use meshwork_core::value::stream::{State, StreamQuery};
use meshwork_core::value::{Field, Kind, Mutation, MutationOp, MutationResult, Query};
use std::time::Duration;

/// The writer of one job.
pub(super) struct Writer<'a> {
    pub(super) target: &'a Target,
    pub(super) key: &'a Bytes,
    /// The collection in the source, at the start of the job.
    pub(super) shape: Shape,
}

impl Writer<'_> {
    pub(super) fn kind(&self) -> Kind {
        value::elements(self.shape.kind, &[]).0
    }

    pub(super) fn copied(&self, list: Option<(u64, u64)>) -> Copied {
        Copied { has_expiry: self.shape.expires.is_some(), list }
    }

    /// An expired key is copied again when its delete arrives.
    fn ttl(&self) -> Option<Duration> {
        self.target.ttl(self.shape.expires).map(|ttl| ttl.max(Duration::from_millis(1)))
    }

    /// Gives the copy the expiry of the source. It comes before the edits, so that the copy does not expire under them.
    pub(super) async fn copy_expiry(&self, has_expiry: bool) -> Result<(), Stop> {
        if !has_expiry && self.shape.expires.is_none() {
            return Ok(());
        }
        let exists = self.target.retried(async |_| self.target.touch(self.key, self.ttl()).await).await?;
        if exists { Ok(()) } else { Err(Stop::Repeat) }
    }

    /// Applies a mutation. That of a list is not retried, because it may have been applied.
    pub(super) async fn edit(&self, change: MutationOp<'_>) -> Result<(), Stop> {
        let edit = Mutation { kind: self.kind(), change };
        let attempt = async |is_repeated| match is_repeated && edit.kind == Kind::List {
            true => Ok(Err(Stop::Repeat)),
            false => self.target.edit(self.key, &edit, self.ttl()).await.map(|_| Ok(())),
        };
        self.target.retried(attempt).await?
    }

    /// Adds or overwrites elements.
    pub(super) async fn put(&self, fields: &[Field<'_>]) -> Result<(), Stop> {
        for part in bulk_parts::parts(self.target, fields) {
            self.edit(bulk_parts::mutation(self.kind(), part).change).await?;
        }
        Ok(())
    }

    /// As `put`, for a page of the source.
    pub(super) async fn put_page(&self, page: &KeyContent) -> Result<(), Stop> {
        let KeyContent::Value { kind, parts, fields_expire, .. } = page else { return Err(Stop::Repeat) };
        self.put(&value::fields(self.target, &value::elements(*kind, parts).1, fields_expire)).await
    }

    /// Removes fields or members.
    pub(super) async fn remove(&self, names: &[impl AsRef<[u8]>]) -> Result<(), Stop> {
        let names: Vec<_> = names.iter().map(|it| Field { name: it.as_ref(), value: &[], expires_at: None }).collect();
        for part in bulk_parts::parts(self.target, &names) {
            self.edit(MutationOp::Remove(part.iter().map(|it| it.name).collect())).await?;
        }
        Ok(())
    }

    async fn query(&self, query: Query<'_>) -> Result<MutationResult, Stop> {
        let query = Mutation { kind: self.kind(), change: MutationOp::Query(query) };
        Ok(self.target.retried(async |_| self.target.namespace.edit(self.key, &query).await).await?.0)
    }

    pub(super) async fn stream_state(&self) -> Result<State, Stop> {
        match self.query(Query::Stream(StreamQuery::State { group: None })).await? {
            MutationResult::Stream(state) => Ok(state),
            _ => Err(Stop::Repeat),
        }
    }

    /// The length of the copy, as Redis counts it.
    pub(super) async fn length(&self) -> Result<u64, Stop> {
        Ok(match self.shape.kind {
            Type::Stream => self.stream_state().await?.length,
            _ => bulk_parts::length_of(&self.query(Query::Count).await?),
        })
    }
}
