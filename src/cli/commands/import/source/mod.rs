//! Reads a running Redis: keys with `SCAN`, and their types, TTLs and values with pipelines.
//!
//! Keys may change or expire at any time, so a TTL and its value are requested back to back. One pipeline fetches about
//! `BATCH_BYTES` of values, as `MEMORY USAGE` estimates them, which bounds the memory on both sides. `pages`
//! reads larger collections, because Redis serves no other client while it sends one whole. `elements` reads
//! single elements of those.

mod elements;
mod pages;

pub(super) use elements::{NamedElements, Shape};

use super::{
    connection::{Connection, Replies, malformed},
    filter::KeyFilter,
    hyperloglog,
    wire::{List, Pipeline, Refusal, Reply, Tree},
};
use crate::bulk_write::Target;
use crate::error::Failure;
use bytes::Bytes;
use meshwork_core::{
    limits::KEY_BYTES_MAX,
    time::Wall,
    value::{
        StreamId,
        field_expiry::NO_FIELD,
        stream::{Consumer, Parts, PendingEntry, ReadCount, Summary},
    },
};
use std::{
    collections::{HashSet, VecDeque},
    io,
    time::{Duration, Instant},
};

/// The `COUNT` of each `SCAN`.
const PAGE: &[u8] = b"500";
/// The most keys in a batch.
const BATCH_KEYS: usize = 2_000;
/// The size limit of a reply that is neither a key nor a value.
const TEXT_MAX: usize = 1024;
/// The total size of the values in one pipeline.
const BATCH_BYTES: usize = 16 << 20;
/// A value is not read whole if its `MEMORY USAGE` exceeds `value_max` by this factor.
const OVERHEAD: usize = 8;
/// Without `MEMORY USAGE`, a collection with more elements is read in pages.
const UNSIZED_ELEMENTS_MAX: usize = 1_000;
/// The overhead of a collection in a namespace: a fixed part, and a part per element.
const COLLECTION_BYTES: usize = 128;
const NAME_BYTES: usize = 18;
/// The overhead of an element in a large collection.
const LARGE_NAME_BYTES: usize = 47;
pub(super) const MOVED: &str = "its slot is on another node of the cluster";
pub(super) const ELEMENT_TOO_LONG: &str = "an element is longer than the namespace allows (value_max)";
pub(super) const TYPE_CHANGED: &str = "its type changed while it was read: run the import again";
const TOO_LONG: &str = "the value is longer than the namespace allows (value_max)";
const MEMBERS_EXPIRE: &str = "members of the set expire, which the mesh does not support";
/// A longer TTL is treated as no expiry.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A type that can be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    Text,
    /// Redis reports it as a string.
    HyperLogLog,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

impl Type {
    /// Parses the reply to `TYPE`. The error is the reason why the type cannot be copied.
    fn of(name: &[u8]) -> Result<Self, &'static str> {
        match name {
            b"string" => Ok(Self::Text),
            b"hash" => Ok(Self::Hash),
            b"set" => Ok(Self::Set),
            b"zset" => Ok(Self::SortedSet),
            b"list" => Ok(Self::List),
            b"stream" => Ok(Self::Stream),
            b"array" => Err("the mesh lacks the type array"),
            b"bitmap" => Err("the mesh lacks the type bitmap, and has bitmaps only as strings"),
            b"pathhash" => Err("the mesh lacks the type pathhash"),
            b"vectorset" => Err("the mesh lacks the type vectorset"),
            _ => Err("the mesh lacks its type, which comes from a module or a newer server"),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "strings",
            Self::HyperLogLog => "HyperLogLogs",
            Self::Hash => "hashes",
            Self::Set => "sets",
            Self::SortedSet => "sorted sets",
            Self::List => "lists",
            Self::Stream => "streams",
        }
    }

    fn is_string(self) -> bool {
        matches!(self, Self::Text | Self::HyperLogLog)
    }

    /// The command that returns the length of a string, or the number of elements of a collection.
    fn length_command(self) -> &'static [u8] {
        match self {
            Self::Text | Self::HyperLogLog => b"STRLEN",
            Self::Hash => b"HLEN",
            Self::Set => b"SCARD",
            Self::SortedSet => b"ZCARD",
            Self::List => b"LLEN",
            Self::Stream => b"XLEN",
        }
    }

    /// The estimated size of a value in the mesh.
    pub(super) fn encoded_bytes(self, parts: &[Bytes]) -> usize {
        self.content_bytes(parts, NAME_BYTES) + if self == Self::Text { 0 } else { COLLECTION_BYTES }
    }

    /// The estimated memory of these elements in a large collection.
    pub(super) fn large_bytes(self, parts: &[Bytes]) -> usize {
        self.content_bytes(parts, LARGE_NAME_BYTES)
    }

    fn content_bytes(self, parts: &[Bytes], per_element: usize) -> usize {
        let bytes = parts.iter().map(Bytes::len).sum::<usize>();
        match self {
            Self::Text | Self::HyperLogLog => bytes,
            Self::Set => bytes + per_element * parts.len(),
            // The mesh stores a position with each item of a list, and a score in eight bytes.
            Self::List => bytes + (per_element + 8) * parts.len(),
            Self::SortedSet => parts.iter().step_by(2).map(|name| name.len() + per_element + 8).sum(),
            Self::Hash | Self::Stream => bytes + per_element * (parts.len() / 2),
        }
    }
}

/// The result of reading one key.
pub(super) enum KeyContent {
    /// A value and its expiry. `parts` is one string, or the flattened elements of a collection or stream.
    /// `fields_expire` has the expiry of each field of a hash; it is empty if none has one.
    Value { kind: Type, parts: Vec<Bytes>, expires: Option<Instant>, fields_expire: Vec<Option<Instant>> },
    /// A collection that exceeds `value_max`, and was not read.
    Large(Type),
    /// The key was deleted or expired after the scan listed it.
    Gone,
    /// The reason why the key cannot be copied.
    Skipped(&'static str),
}

impl KeyContent {
    /// A value that exceeds `value_max`.
    pub(super) fn too_long(kind: Type) -> Self {
        if kind.is_string() { Self::Skipped(TOO_LONG) } else { Self::Large(kind) }
    }

    fn expiring(self, at: Option<Instant>) -> Self {
        match self {
            Self::Value { kind, parts, fields_expire, .. } => Self::Value { kind, parts, expires: at, fields_expire },
            other => other,
        }
    }
}

/// A key that was scanned but not yet read, with the estimated size of its value.
struct ScannedKey {
    key: Bytes,
    kind: Type,
    bytes: usize,
}

/// A connection to one database, with the state of the scan.
pub(super) struct Source {
    connection: Connection,
    filter: KeyFilter,
    value_max: usize,
    /// A collection with more elements is `KeyContent::Large`, whatever its size.
    elements_max: usize,
    /// The streams that it has met; `None` unless it `follows`.
    streams: Option<HashSet<Bytes>>,
    /// The `SCAN` cursor; `None` after the last page.
    cursor: Option<Bytes>,
    /// Keys to read in place of a scan.
    named: Vec<Bytes>,
    listed: VecDeque<ScannedKey>,
    /// `false` once the server has refused `HPTTL`, as Redis before 7.4 does.
    has_field_expiry: bool,
    /// `false` once the server has refused `SPTTL`, as Redis before 8.12 does.
    has_member_expiry: bool,
}

/// A batch of keys with their contents.
pub(super) type Batch = Vec<(Bytes, KeyContent)>;

impl Source {
    /// Selects the database. `target` gives the size limits.
    pub(super) async fn open(
        mut connection: Connection,
        database: u32,
        filter: KeyFilter,
        target: &Target,
    ) -> Result<Self, Failure> {
        connection.select(database).await?;
        let (cursor, listed) = (Some(Bytes::from_static(b"0")), VecDeque::new());
        Ok(Self {
            connection,
            filter,
            value_max: target.value_max,
            elements_max: usize::MAX,
            streams: None,
            cursor,
            named: Vec::new(),
            listed,
            has_field_expiry: true,
            has_member_expiry: true,
        })
    }

    /// Prepares for `--follow`, which copies collections above `elements_max` by their elements.
    pub(super) fn follows(&mut self, elements_max: usize) {
        self.streams = Some(HashSet::new());
        self.elements_max = elements_max;
    }

    /// Makes `next` read only the streams.
    pub(super) fn restrict_to_streams(&mut self) {
        (self.cursor, self.named) = (None, self.streams.iter().flatten().cloned().collect());
    }

    /// The number of keys to copy; `None` with a pattern, where `DBSIZE` does not give it.
    pub(super) async fn count(&mut self) -> Result<Option<u64>, Failure> {
        if !self.filter.admits_all() {
            return Ok(None);
        }
        Ok(self.connection.query(&["DBSIZE"]).await?.ok().and_then(|count| count.parsed()))
    }

    /// Makes `next` begin a new scan.
    pub(super) fn rewind(&mut self) {
        self.cursor = Some(Bytes::from_static(b"0"));
    }

    /// Makes `next` read only these keys. A key with a length is taken for such a string, which saves two round trips.
    pub(super) fn restrict(&mut self, keys: impl IntoIterator<Item = (Bytes, Option<usize>)>) {
        self.cursor = None;
        for (key, length) in keys {
            match length.filter(|length| *length <= self.value_max) {
                Some(bytes) => self.listed.push_back(ScannedKey { key, kind: Type::Text, bytes }),
                None => self.named.push(key),
            }
        }
    }

    /// Those of the keys that belong to this server, and do not exist there.
    pub(super) async fn absent(&mut self, keys: Vec<Bytes>) -> Result<Batch, Failure> {
        let mut batch = Vec::new();
        self.read_types(keys, &mut batch).await?;
        batch.retain(|(_, content)| matches!(content, KeyContent::Gone));
        Ok(batch)
    }

    /// The next batch; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Batch>, Failure> {
        let mut batch = Vec::new();
        while self.listed.is_empty() && batch.is_empty() {
            let keys = match self.cursor.take() {
                Some(cursor) => self.list(&cursor, &mut batch).await?,
                None if self.named.is_empty() => return Ok(None),
                None => self.named.split_off(self.named.len().saturating_sub(BATCH_KEYS)),
            };
            let keys = self.read_types(keys, &mut batch).await?;
            self.read_sizes(keys, &mut batch).await?;
        }
        let (mut together, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.listed.front()
            && together.len() < BATCH_KEYS
            && (together.is_empty() || bytes + next.bytes <= BATCH_BYTES)
        {
            bytes += next.bytes;
            together.extend(self.listed.pop_front());
        }
        batch.extend(self.read(&together).await?);
        self.read_element_expiries(&mut batch).await?;
        for (_, content) in &mut batch {
            if matches!(content, KeyContent::Value { kind: Type::Set, parts, .. } if parts.is_empty()) {
                *content = KeyContent::Gone;
            }
        }
        Ok(Some(batch))
    }

    /// Scans one page of keys. Keys that the mesh cannot store go to `batch`.
    async fn list(&mut self, cursor: &[u8], batch: &mut Batch) -> Result<Vec<Bytes>, Failure> {
        let pattern = self.filter.pattern.as_deref().unwrap_or("*").as_bytes();
        let pipeline = Pipeline::of(&[b"SCAN", cursor, b"MATCH", pattern, b"COUNT", PAGE]);
        let read = async |replies: &mut Replies| {
            match replies.next(TEXT_MAX).await? {
                Reply::List(2) => {}
                Reply::Refused(reason) => return Err(Refusal::error("SCAN", &reason)),
                _ => return Err(malformed("SCAN")),
            }
            let Reply::Text(next) = replies.next(TEXT_MAX).await? else { return Err(malformed("SCAN")) };
            let Reply::List(length) = replies.next(0).await? else { return Err(malformed("SCAN")) };
            let mut keys = Vec::new();
            for _ in 0..length {
                keys.push(match replies.next(KEY_BYTES_MAX).await? {
                    Reply::Text(key) if key.is_empty() => (key, Some("a key must not be empty")),
                    Reply::Text(key) => (key, None),
                    Reply::Long(key, _) => (key, Some("a key may have 1,024 bytes")),
                    _ => return Err(malformed("SCAN")),
                });
            }
            Ok((next, keys))
        };
        let (next, listed) = self.connection.ask(&pipeline, read).await?;
        self.cursor = Some(next).filter(|next| **next != b"0"[..]);
        let mut keys = Vec::with_capacity(listed.len());
        for (key, fault) in listed.into_iter().filter(|(key, _)| !self.filter.skips(key)) {
            match fault {
                Some(why) => batch.push((key, KeyContent::Skipped(why))),
                None => keys.push(key),
            }
        }
        Ok(keys)
    }

    /// Sends a pipeline. Each reply must be a number, a short string or an error.
    async fn short_replies(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, Failure> {
        let read = async |replies: &mut Replies| {
            let mut all = Vec::new();
            for _ in 0..pipeline.commands() {
                match replies.next(TEXT_MAX).await? {
                    Reply::List(_) => return Err(malformed("a question about a key")),
                    reply => all.push(reply),
                }
            }
            Ok(all)
        };
        self.connection.ask(pipeline, read).await
    }

    /// Returns the keys of supported types. The others go to `batch`.
    async fn read_types(&mut self, keys: Vec<Bytes>, batch: &mut Batch) -> Result<Vec<(Bytes, Type)>, Failure> {
        let (mut pipeline, mut typed) = (Pipeline::default(), Vec::with_capacity(keys.len()));
        keys.iter().for_each(|key| pipeline.add(&[b"TYPE", key]));
        for (key, reply) in keys.into_iter().zip(self.short_replies(&pipeline).await?) {
            let content = match reply {
                Reply::Text(name) if *name == b"none"[..] => Ok(KeyContent::Gone),
                Reply::Text(name) => match Type::of(&name) {
                    Ok(kind) => {
                        if let Some(streams) = self.streams.as_mut().filter(|_| kind == Type::Stream) {
                            streams.insert(key.clone());
                        }
                        typed.push((key, kind));
                        continue;
                    }
                    Err(why) => Ok(KeyContent::Skipped(why)),
                },
                Reply::Refused(reason) => refused("TYPE", &reason),
                _ => Err(malformed("TYPE")),
            };
            batch.push((key, content.map_err(|error| self.connection.failure(&error))?));
        }
        Ok(typed)
    }

    /// Queues the keys that are small enough to be read whole. The others go to `batch`.
    async fn read_sizes(&mut self, keys: Vec<(Bytes, Type)>, batch: &mut Batch) -> Result<(), Failure> {
        let mut pipeline = Pipeline::default();
        for (key, kind) in &keys {
            pipeline.add(&[kind.length_command(), key]);
            pipeline.add(&[b"MEMORY", b"USAGE", key]);
        }
        let (replies, most) = (self.short_replies(&pipeline).await?, self.value_max);
        // A server may lack `MEMORY USAGE`. The read of the value handles the other reasons for a refusal.
        let number = |reply: &Reply| if let Reply::Number(it) = reply { usize::try_from(*it).ok() } else { None };
        for ((key, kind), sizes) in keys.into_iter().zip(replies.as_chunks::<2>().0.iter()) {
            let (length, memory) = (number(&sizes[0]), number(&sizes[1]));
            let bytes = if kind.is_string() { length.or(memory) } else { memory };
            let is_large = match (length.unwrap_or(0), bytes) {
                (length, _) if kind.is_string() => length > most,
                (length, _) if length.saturating_mul(NAME_BYTES) > most || length > self.elements_max => true,
                (_, Some(bytes)) => bytes / OVERHEAD > most,
                (length, None) => length > UNSIZED_ELEMENTS_MAX,
            };
            if is_large {
                batch.push((key, KeyContent::too_long(kind)));
            } else {
                self.listed.push_back(ScannedKey { key, kind, bytes: bytes.unwrap_or(most) });
            }
        }
        Ok(())
    }

    /// Reads values with their expiry.
    async fn read(&mut self, keys: &[ScannedKey]) -> Result<Batch, Failure> {
        let mut pipeline = Pipeline::default();
        for ScannedKey { key, kind, .. } in keys {
            pipeline.add(&[b"PTTL", key]);
            match kind {
                Type::Text | Type::HyperLogLog => pipeline.add(&[b"GET", key]),
                Type::Hash => pipeline.add(&[b"HGETALL", key]),
                Type::Set => pipeline.add(&[b"SMEMBERS", key]),
                Type::SortedSet => pipeline.add(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
                Type::List => pipeline.add(&[b"LRANGE", key, b"0", b"-1"]),
                // `COUNT 0` returns all entries and all pending entries.
                Type::Stream => pipeline.add(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]),
            }
        }
        let value_max = self.value_max;
        let read = async |replies: &mut Replies| {
            let mut batch = Vec::with_capacity(keys.len());
            for ScannedKey { key, kind, .. } in keys {
                let expires = match replies.next(TEXT_MAX).await? {
                    // A negative TTL means no expiry or no key. The reply with the value shows which.
                    Reply::Number(left) => Ok(expiry(left)),
                    Reply::Refused(reason) => Err(refused("PTTL", &reason)?),
                    _ => return Err(malformed("PTTL")),
                };
                let content = value(replies, *kind, value_max).await?;
                batch.push((key.clone(), expires.map_or_else(|skipped| skipped, |at| content.expiring(at))));
            }
            Ok(batch)
        };
        self.connection.ask(&pipeline, read).await
    }

    /// Adds the expiries of fields to the hashes in `batch`, and skips the sets with expiring members.
    async fn read_element_expiries(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        if self.has_field_expiry {
            self.has_field_expiry = self.read_expiries_of(Type::Hash, batch).await?;
        }
        if self.has_member_expiry {
            self.has_member_expiry = self.read_expiries_of(Type::Set, batch).await?;
        }
        Ok(())
    }

    /// Does that for the hashes or for the sets. Returns `false` if the server has no such expiries.
    async fn read_expiries_of(&mut self, wanted: Type, batch: &mut Batch) -> Result<bool, Failure> {
        let (command, word, step) = if wanted == Type::Hash { ("HPTTL", "FIELDS", 2) } else { ("SPTTL", "MEMBERS", 1) };
        let (mut pipeline, mut asked) = (Pipeline::default(), Vec::new());
        for (key, content) in batch {
            let parts = match &*content {
                KeyContent::Value { kind, parts, .. } if *kind == wanted => parts,
                _ => continue,
            };
            let count = (parts.len() / step).to_string();
            let start = [command.as_bytes(), &key[..], word.as_bytes(), count.as_bytes()];
            pipeline
                .add(&start.into_iter().chain(parts.iter().step_by(step).map(|name| &name[..])).collect::<Vec<_>>());
            asked.push(content);
        }
        let read = async |replies: &mut Replies| {
            let mut all = Vec::new();
            for _ in 0..pipeline.commands() {
                all.push(match replies.next(TEXT_MAX).await? {
                    Reply::List(length) => Ok(element_ttls(replies, length, command).await?),
                    Reply::Refused(reason) => Err(reason),
                    _ => return Err(malformed(command)),
                });
            }
            Ok(all)
        };
        for (content, reply) in asked.into_iter().zip(self.connection.ask(&pipeline, read).await?) {
            let KeyContent::Value { parts, fields_expire, .. } = &mut *content else { continue };
            match reply {
                // Early versions of Redis 7.4 return an empty array for a missing key.
                Ok(ttls) if ttls.is_empty() => *content = KeyContent::Gone,
                Ok(ttls) if ttls.len() != parts.len() / step => {
                    return Err(self.connection.failure(&malformed(command)));
                }
                Ok(ttls) if wanted == Type::Set && ttls.iter().any(|ttl| matches!(ttl, ElementTtl::Expires(_))) => {
                    *content = KeyContent::Skipped(MEMBERS_EXPIRE);
                }
                // A member may have expired since the read.
                Ok(ttls) if wanted == Type::Set => {
                    let mut ttls = ttls.iter();
                    parts.retain(|_| matches!(ttls.next(), Some(ElementTtl::Never)));
                }
                Ok(ttls) if ttls.iter().all(|ttl| matches!(ttl, ElementTtl::Never)) => {}
                Ok(ttls) => *fields_expire = ttls.into_iter().map(ElementTtl::expiry).collect(),
                Err(reason) if reason.contains("unknown command") => return Ok(false),
                Err(reason) => *content = refused(command, &reason).map_err(|error| self.connection.failure(&error))?,
            }
        }
        Ok(true)
    }
}

/// The expiry for a TTL in milliseconds; `None` for a negative one.
fn expiry(left: i64) -> Option<Instant> {
    let left = u64::try_from(left).ok().map(Duration::from_millis).filter(|left| *left < TTL_MAX)?;
    Some(Instant::now() + left)
}

/// The answer of `HPTTL` or `SPTTL` about one element.
enum ElementTtl {
    Never,
    Expires(Instant),
    Missing,
}

impl ElementTtl {
    /// A missing element counts as expired.
    fn expiry(self) -> Option<Instant> {
        match self {
            Self::Never => None,
            Self::Expires(at) => Some(at),
            Self::Missing => Some(Instant::now()),
        }
    }
}

/// Reads the numbers of a reply to `HPTTL` or `SPTTL`.
async fn element_ttls(replies: &mut Replies, count: usize, command: &str) -> io::Result<Vec<ElementTtl>> {
    let mut all = Vec::new();
    for _ in 0..count {
        all.push(match replies.next(0).await? {
            Reply::Number(NO_FIELD) => ElementTtl::Missing,
            Reply::Number(left) => expiry(left).map_or(ElementTtl::Never, ElementTtl::Expires),
            _ => return Err(malformed(command)),
        });
    }
    Ok(all)
}

/// Reads the reply that holds a value.
async fn value(replies: &mut Replies, kind: Type, most: usize) -> io::Result<KeyContent> {
    let found = |kind, parts| KeyContent::Value { kind, parts, expires: None, fields_expire: Vec::new() };
    if kind.is_string() {
        return Ok(match replies.next(most).await? {
            Reply::Text(text) if hyperloglog::decode(&text).is_some() => found(Type::HyperLogLog, vec![text]),
            Reply::Text(text) => found(kind, vec![text]),
            Reply::Long(..) => KeyContent::Skipped(TOO_LONG),
            Reply::Nil => KeyContent::Gone,
            Reply::Refused(words) => refused("GET", &words)?,
            Reply::Number(_) | Reply::List(_) => return Err(malformed("GET")),
        });
    }
    if kind == Type::Stream {
        return Ok(match replies.tree(most).await? {
            Ok(stream) => found(kind, parts_of(&stream).ok_or_else(|| malformed("XINFO"))?),
            Err(List::Refused(words)) if words.contains("no such key") => KeyContent::Gone,
            Err(List::Refused(words)) => refused("XINFO", &words)?,
            Err(_) => KeyContent::Large(kind),
        });
    }
    Ok(match replies.list(most).await? {
        List::Items(parts) if parts.is_empty() => KeyContent::Gone,
        // The write decides whether the encoded value exceeds `value_max`.
        List::Items(parts) => found(kind, parts),
        List::Long(_) => KeyContent::Large(kind),
        List::Refused(words) => refused("a read", &words)?,
    })
}

/// Converts a reply to `XINFO STREAM key FULL` to the parts of a stream.
fn parts_of(stream: &Tree) -> Option<Vec<Bytes>> {
    let text = |tree: &Tree| std::str::from_utf8(tree.text()?).ok().map(str::to_owned);
    let id = |tree: &Tree| text(tree)?.parse::<StreamId>().ok();
    let number = |tree: &Tree| text(tree)?.parse::<i64>().ok();
    let entries = stream.get("entries")?.branch();
    // Before version 7, Redis has no `entries-added`.
    let added = stream
        .get("entries-added")
        .or(stream.get("length"))
        .and_then(number)
        .and_then(|added| u64::try_from(added).ok());
    let mut parts = Parts::new(Summary {
        last: id(stream.get("last-generated-id")?)?,
        deleted: stream.get("max-deleted-entry-id").and_then(id).unwrap_or_default(),
        added: added.unwrap_or(entries.len() as u64),
    });
    for entry in entries {
        let [at, fields] = entry.branch() else { return None };
        parts.entry(id(at)?, fields.branch().iter().filter_map(Tree::text).map(|field| &**field));
    }
    for group in stream.get("groups")?.branch() {
        let name = group.get("name")?.text()?;
        // Before version 7, Redis has no `entries-read`.
        let read = group.get("entries-read").map(|read| read.parsed().map_or(ReadCount::Unknown, ReadCount::Known));
        parts.group(name, id(group.get("last-delivered-id")?)?, read.unwrap_or(ReadCount::Uncounted));
        for given in group.get("pending")?.branch() {
            let [entry, consumer, at, times] = given.branch() else { return None };
            let (at, times) = (number(at)?.cast_unsigned(), number(times)?.cast_unsigned());
            parts.given(name, id(entry)?, PendingEntry { consumer: consumer.text()?, at: Wall(at), times });
        }
        for consumer in group.get("consumers")?.branch() {
            let time = |name| consumer.get(name).and_then(number).and_then(|at| u64::try_from(at).ok()).map(Wall);
            // Before version 7.2, Redis has one time for both.
            let active = if consumer.get("active-time").is_some() { "active-time" } else { "seen-time" };
            let seen = Consumer { asked: time("seen-time").unwrap_or_default(), got: time(active) };
            parts.consumer(name, consumer.get("name")?.text()?, seen);
        }
    }
    parts.0.sort_unstable();
    Some(flattened(parts))
}

fn flattened(parts: Parts) -> Vec<Bytes> {
    parts.0.into_iter().flat_map(|(name, value)| [Bytes::from(name), Bytes::from(value)]).collect()
}

/// Handles an error reply about one key. The key is skipped if it changed its type or its node during the import. Any
/// other error ends the import.
fn refused(command: &str, reason: &str) -> io::Result<KeyContent> {
    match reason.split(' ').next() {
        Some("WRONGTYPE") => Ok(KeyContent::Skipped(TYPE_CHANGED)),
        Some("MOVED" | "ASK") => Ok(KeyContent::Skipped(MOVED)),
        _ => Err(Refusal::error(command, reason)),
    }
}
