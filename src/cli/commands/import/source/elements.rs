//! Reads single facts and elements of a large collection, for `--follow`.
//!
//! Most reads return `None` if the server refuses them, for example because the key has another type by now.

use super::super::connection::{Replies, malformed};
use super::super::wire::{List, Pipeline, Reply, Tree};
use super::{KeyContent, Source, TEXT_MAX, Type, expiry, flattened};
use crate::error::Failure;
use bytes::Bytes;
use meshwork_core::time::Wall;
use meshwork_core::value::StreamId;
use meshwork_core::value::stream::{Parts, PendingEntry};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// A collection without its elements.
#[derive(Clone, Copy)]
pub(in super::super) struct Shape {
    pub(in super::super) kind: Type,
    pub(in super::super) expires: Option<Instant>,
    pub(in super::super) length: u64,
    /// Its `MEMORY USAGE`, if the server shows that.
    pub(in super::super) bytes: Option<u64>,
}

/// Named elements as they are now.
pub(in super::super) struct NamedElements {
    /// Those that exist.
    pub(in super::super) found: KeyContent,
    pub(in super::super) gone: Vec<Bytes>,
}

impl Source {
    async fn trees(&mut self, pipeline: &Pipeline, most: usize) -> Result<Option<Vec<Tree>>, Failure> {
        let read = async |replies: &mut Replies| {
            let mut all = Vec::new();
            for _ in 0..pipeline.commands() {
                all.push(replies.tree(most).await?.ok());
            }
            Ok(all.into_iter().collect())
        };
        self.connection.ask(pipeline, read).await
    }

    /// `None`: the key is gone, or no collection.
    pub(in super::super) async fn shape(&mut self, key: &Bytes) -> Result<Option<Shape>, Failure> {
        let typed = self.read_types(vec![key.clone()], &mut Vec::new()).await?;
        let Some(kind) = typed.first().map(|(_, kind)| *kind).filter(|kind| !kind.is_string()) else { return Ok(None) };
        let mut pipeline = Pipeline::of(&[b"PTTL", key]);
        pipeline.add(&[kind.length_command(), key]);
        pipeline.add(&[b"MEMORY", b"USAGE", key]);
        Ok(match &self.short_replies(&pipeline).await?[..] {
            [Reply::Number(left), Reply::Number(length), memory] => {
                let bytes = if let Reply::Number(bytes) = memory { Some(bytes.cast_unsigned()) } else { None };
                Some(Shape { kind, expires: expiry(*left), length: length.cast_unsigned(), bytes })
            }
            _ => None,
        })
    }

    /// Reads elements of a hash, a set or a sorted set.
    pub(in super::super) async fn elements(
        &mut self,
        key: &Bytes,
        kind: Type,
        names: &[Bytes],
    ) -> Result<Option<NamedElements>, Failure> {
        let command: &[u8] = match kind {
            Type::Hash => b"HGET",
            Type::SortedSet => b"ZSCORE",
            _ => b"SISMEMBER",
        };
        let mut pipeline = Pipeline::default();
        names.iter().for_each(|name| pipeline.add(&[command, key, name]));
        let Some(replies) = self.trees(&pipeline, self.value_max).await? else { return Ok(None) };
        let (mut parts, mut gone) = (Vec::new(), Vec::new());
        for (name, reply) in names.iter().cloned().zip(replies) {
            match reply.text() {
                Some(value) if kind != Type::Set => parts.extend([name, value.clone()]),
                Some(is_member) if **is_member == b"1"[..] => parts.push(name),
                _ => gone.push(name),
            }
        }
        let is_empty = parts.is_empty();
        let mut batch =
            vec![(key.clone(), KeyContent::Value { kind, parts, expires: None, fields_expire: Vec::new() })];
        if !is_empty {
            self.read_element_expiries(&mut batch).await?;
        }
        Ok(batch.pop().map(|(_, found)| NamedElements { found, gone }))
    }

    /// The lowest and the highest score of a sorted set.
    pub(in super::super) async fn score_range(&mut self, key: &Bytes) -> Result<Option<(f64, f64)>, Failure> {
        let mut pipeline = Pipeline::of(&[b"ZRANGE", key, b"0", b"0", b"WITHSCORES"]);
        pipeline.add(&[b"ZRANGE", key, b"-1", b"-1", b"WITHSCORES"]);
        let ends = self.trees(&pipeline, self.value_max).await?.unwrap_or_default();
        let score = |at: usize| ends.get(at)?.branch().get(1)?.parsed();
        Ok(score(0).zip(score(1)))
    }

    /// Reads pending entries of a group. Returns the existing ones as parts, and the ids of the others.
    pub(in super::super) async fn pending(
        &mut self,
        key: &Bytes,
        group: &Bytes,
        ids: &[StreamId],
    ) -> Result<Option<(Vec<Bytes>, Vec<StreamId>)>, Failure> {
        let mut pipeline = Pipeline::default();
        for id in ids.iter().map(StreamId::to_string) {
            pipeline.add(&[b"XPENDING", key, group, id.as_bytes(), id.as_bytes(), b"1"]);
        }
        let Some(replies) = self.trees(&pipeline, self.value_max).await? else { return Ok(None) };
        let now = (Wall(0) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).0;
        let (mut parts, mut gone) = (Parts(Vec::new()), Vec::new());
        for (id, reply) in ids.iter().zip(&replies) {
            let Some([_, consumer, idle, times]) = reply.branch().first().map(Tree::branch) else {
                gone.push(*id);
                continue;
            };
            let (Some(consumer), Some(idle), Some(times)) = (consumer.text(), idle.parsed(), times.parsed()) else {
                return Err(self.connection.failure(&malformed("XPENDING")));
            };
            parts.given(group, *id, PendingEntry { consumer, at: Wall(now.saturating_sub(idle)), times });
        }
        Ok(Some((flattened(parts), gone)))
    }

    /// Reads a whole list of up to `most` bytes, and the replication offset at which it had these elements.
    pub(in super::super) async fn list_at_offset(
        &mut self,
        key: &Bytes,
        most: usize,
    ) -> Result<Option<(Vec<Bytes>, u64)>, Failure> {
        let mut pipeline = Pipeline::of(&[b"MULTI"]);
        pipeline.add(&[b"INFO", b"replication"]);
        pipeline.add(&[b"LRANGE", key, b"0", b"-1"]);
        pipeline.add(&[b"EXEC"]);
        let read = async |replies: &mut Replies| {
            replies.skip_until(replies.count() + 3).await?;
            let Reply::List(2) = replies.next(TEXT_MAX).await? else { return Ok(None) };
            let info = replies.tree(most).await?.ok().and_then(|info| info.parsed::<String>()).unwrap_or_default();
            let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse().ok());
            Ok(if let List::Items(items) = replies.list(most).await? { Some(items).zip(offset) } else { None })
        };
        self.connection.ask(&pipeline, read).await
    }
}
