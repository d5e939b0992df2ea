//! Reads a running Redis: keys with `SCAN`, and their types, TTLs and values with pipelines.
//!
//! Keys may change or expire at any time, so a TTL and its value are requested back to back. One pipeline fetches about
//! `BATCH_BYTES` of values, as `MEMORY USAGE` estimates them, which bounds the memory on both sides. `pages`
//! reads larger collections.

mod pages;

use super::{
    address::{Address, Stream},
    wire::{List, Reply, ReplyReader, Tree, command},
};
use bytes::Bytes;
use meshwork_core::{
    limits::KEY_BYTES_MAX,
    time::Wall,
    value::{
        StreamId,
        field_expiry::NO_FIELD,
        stream::{Consumer, Parts, PendingEntry, Summary},
    },
};
use std::{
    collections::VecDeque,
    io::{Error, ErrorKind, Result},
    time::{Duration, Instant},
};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadHalf, WriteHalf};

/// The `COUNT` of each `SCAN`.
const PAGE: &[u8] = b"500";
/// The size limit of a reply that is neither a key nor a value.
const TEXT_MAX: usize = 1024;
/// The total size of the values in one pipeline.
const BATCH_BYTES: usize = 16 << 20;
/// A value is not read whole if its `MEMORY USAGE` exceeds `value_max` by this factor.
const OVERHEAD: usize = 8;
/// The overhead of a collection in a namespace: a fixed part, and a part per element.
const COLLECTION_BYTES: usize = 128;
const NAME_BYTES: usize = 18;
pub(super) const ELEMENT_TOO_LONG: &str = "an element is longer than the namespace allows (value_max)";
const TOO_LONG: &str = "the value is longer than the namespace allows (value_max)";
/// A longer TTL is treated as no expiry.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A type that can be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    Text,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

impl Type {
    /// Parses the reply to `TYPE`. The error is the reason why the type cannot be copied.
    fn of(name: &[u8]) -> std::result::Result<Self, &'static str> {
        match name {
            b"string" => Ok(Self::Text),
            b"hash" => Ok(Self::Hash),
            b"set" => Ok(Self::Set),
            b"zset" => Ok(Self::SortedSet),
            b"list" => Ok(Self::List),
            b"stream" => Ok(Self::Stream),
            _ => Err("types of Redis modules are not supported"),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "strings",
            Self::Hash => "hashes",
            Self::Set => "sets",
            Self::SortedSet => "sorted sets",
            Self::List => "lists",
            Self::Stream => "streams",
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
    /// It was deleted or has expired since it was listed.
    Gone,
    /// Why it cannot be copied.
    Skipped(&'static str),
}

impl KeyContent {
    /// A value that exceeds `value_max`.
    pub(super) fn too_long(kind: Type) -> Self {
        if kind == Type::Text { Self::Skipped(TOO_LONG) } else { Self::Large(kind) }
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

/// A connection to Redis, with the state of the scan.
pub(super) struct Source {
    replies: ReplyReader<ReadHalf<Box<dyn Stream>>>,
    requests: WriteHalf<Box<dyn Stream>>,
    pattern: Option<String>,
    value_max: usize,
    /// The `SCAN` cursor; `None` after the last page.
    cursor: Option<Bytes>,
    listed: VecDeque<ScannedKey>,
    /// `false` once the server has refused `HPTTL`, as Redis before 7.4 does.
    has_field_expiry: bool,
}

/// A batch of keys with their contents.
pub(super) type Batch = Vec<(Bytes, KeyContent)>;

impl Source {
    /// Logs in and chooses the database.
    pub(super) async fn open(
        stream: Box<dyn Stream>,
        address: &Address,
        pattern: Option<String>,
        value_max: usize,
    ) -> Result<Self> {
        let (read, requests) = tokio::io::split(stream);
        let cursor = Some(Bytes::from_static(b"0"));
        let (replies, listed) = (ReplyReader::new(read), VecDeque::new());
        let mut source = Self { replies, requests, pattern, value_max, cursor, listed, has_field_expiry: true };
        if let Some(password) = &address.password {
            let user = address.user.as_deref().map(str::as_bytes);
            let words: Vec<&[u8]> =
                [Some(&b"AUTH"[..]), user, Some(password.as_bytes())].into_iter().flatten().collect();
            source.one(&words).await?;
        }
        // `SELECT` may be forbidden to users who only read, and a new connection uses database 0 anyway.
        if address.database != 0 {
            source.one(&[b"SELECT", address.database.to_string().as_bytes()]).await?;
        }
        Ok(source)
    }

    /// Sends a pipeline and reads its replies concurrently, so that full socket buffers cannot deadlock.
    async fn ask<T>(
        &mut self,
        request: &[u8],
        read: impl AsyncFnOnce(&mut ReplyReader<ReadHalf<Box<dyn Stream>>>) -> Result<T>,
    ) -> Result<T> {
        let send = async {
            self.requests.write_all(request).await?;
            self.requests.flush().await
        };
        tokio::try_join!(send, read(&mut self.replies)).map(|((), read)| read)
    }

    async fn one(&mut self, words: &[&[u8]]) -> Result<Reply> {
        let mut request = Vec::new();
        command(&mut request, words);
        let reply = self.ask(&request, async |replies| replies.next(TEXT_MAX).await).await?;
        unless_refused(words[0], reply)
    }

    /// The number of keys to copy; `None` with a pattern, where `DBSIZE` does not give it.
    pub(super) async fn count(&mut self) -> Result<Option<u64>> {
        if self.pattern.is_some() {
            return Ok(None);
        }
        let Reply::Number(count) = self.one(&[b"DBSIZE"]).await? else { return Err(unexpected_reply("DBSIZE")) };
        Ok(u64::try_from(count).ok())
    }

    /// The next batch; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Batch>> {
        let mut batch = Vec::new();
        while self.listed.is_empty() && batch.is_empty() {
            let Some(cursor) = self.cursor.take() else { return Ok(None) };
            let keys = self.list(&cursor, &mut batch).await?;
            self.describe(keys, &mut batch).await?;
        }
        let (mut together, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.listed.front()
            && (together.is_empty() || bytes + next.bytes <= BATCH_BYTES)
        {
            bytes += next.bytes;
            together.extend(self.listed.pop_front());
        }
        self.read(together, &mut batch).await?;
        if self.has_field_expiry {
            self.has_field_expiry = self.read_field_expiries(&mut batch).await?;
        }
        Ok(Some(batch))
    }

    /// A page of keys.
    async fn list(&mut self, cursor: &[u8], batch: &mut Batch) -> Result<Vec<Bytes>> {
        let pattern = self.pattern.as_deref().unwrap_or("*").to_owned();
        let Reply::List(2) = self.one(&[b"SCAN", cursor, b"MATCH", pattern.as_bytes(), b"COUNT", PAGE]).await? else {
            return Err(unexpected_reply("SCAN"));
        };
        let Reply::Text(next) = self.replies.next(TEXT_MAX).await? else { return Err(unexpected_reply("SCAN")) };
        self.cursor = Some(next).filter(|next| **next != b"0"[..]);
        let Reply::List(length) = self.replies.next(0).await? else { return Err(unexpected_reply("SCAN")) };
        let mut keys = Vec::with_capacity(length);
        for _ in 0..length {
            match self.replies.next(KEY_BYTES_MAX).await? {
                Reply::Text(key) if key.is_empty() => batch.push((key, KeyContent::Skipped("a key must not be empty"))),
                Reply::Text(key) => keys.push(key),
                Reply::Long(key, _) => batch.push((key, KeyContent::Skipped("a key may have 1,024 bytes"))),
                _ => return Err(unexpected_reply("SCAN")),
            }
        }
        Ok(keys)
    }

    /// Asks for the types and sizes of keys.
    async fn describe(&mut self, keys: Vec<Bytes>, batch: &mut Batch) -> Result<()> {
        let mut request = Vec::new();
        for key in &keys {
            command(&mut request, &[b"TYPE", key]);
            command(&mut request, &[b"MEMORY", b"USAGE", key]);
        }
        let value_max = self.value_max;
        let read = async |replies: &mut ReplyReader<_>| {
            let mut listed = Vec::with_capacity(keys.len());
            for key in keys {
                let Reply::Text(kind) = unless_refused(b"TYPE", replies.next(TEXT_MAX).await?)? else {
                    return Err(unexpected_reply("TYPE"));
                };
                let bytes = match replies.next(TEXT_MAX).await? {
                    Reply::Number(bytes) => usize::try_from(bytes).unwrap_or(value_max),
                    // The server may lack `MEMORY USAGE`, or the key may be gone. Assume the maximum size.
                    _ => value_max,
                };
                match Type::of(&kind) {
                    _ if *kind == b"none"[..] => batch.push((key, KeyContent::Gone)),
                    Ok(kind) if bytes / OVERHEAD > value_max => batch.push((key, KeyContent::too_long(kind))),
                    Ok(kind) => listed.push(ScannedKey { key, kind, bytes }),
                    Err(why) => batch.push((key, KeyContent::Skipped(why))),
                }
            }
            Ok(listed)
        };
        let listed = self.ask(&request, read).await?;
        self.listed.extend(listed);
        Ok(())
    }

    /// Reads values with their expiry.
    async fn read(&mut self, keys: Vec<ScannedKey>, batch: &mut Batch) -> Result<()> {
        let mut request = Vec::new();
        for ScannedKey { key, kind, .. } in &keys {
            command(&mut request, &[b"PTTL", key]);
            match kind {
                Type::Text => command(&mut request, &[b"GET", key]),
                Type::Hash => command(&mut request, &[b"HGETALL", key]),
                Type::Set => command(&mut request, &[b"SMEMBERS", key]),
                Type::SortedSet => command(&mut request, &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
                Type::List => command(&mut request, &[b"LRANGE", key, b"0", b"-1"]),
                // `COUNT 0` returns all entries and all pending entries.
                Type::Stream => command(&mut request, &[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]),
            }
        }
        let value_max = self.value_max;
        let read = async |replies: &mut ReplyReader<_>| {
            for ScannedKey { key, kind, .. } in keys {
                let Reply::Number(left) = unless_refused(b"PTTL", replies.next(TEXT_MAX).await?)? else {
                    return Err(unexpected_reply("PTTL"));
                };
                // A negative TTL means no expiry or no key. The reply with the value shows which.
                let expires = expiry(left);
                batch.push((key, value(replies, kind, value_max).await?.expiring(expires)));
            }
            Ok(())
        };
        self.ask(&request, read).await
    }

    /// Reads the expiries of the fields of the hashes in `batch`. Returns whether the server knows such expiries.
    async fn read_field_expiries(&mut self, batch: &mut Batch) -> Result<bool> {
        let (mut request, mut hashes) = (Vec::new(), Vec::new());
        for (key, content) in batch {
            let KeyContent::Value { kind: Type::Hash, parts, .. } = &*content else { continue };
            let count = (parts.len() / 2).to_string();
            let (start, fields) = ([b"HPTTL", &key[..], b"FIELDS", count.as_bytes()], parts.iter().step_by(2));
            command(&mut request, &start.into_iter().chain(fields.map(|field| &field[..])).collect::<Vec<_>>());
            hashes.push(content);
        }
        let read = async |replies: &mut ReplyReader<_>| {
            let mut is_known = true;
            for content in hashes {
                let KeyContent::Value { parts, fields_expire, .. } = &mut *content else { continue };
                match replies.next(TEXT_MAX).await? {
                    Reply::List(length) if length == parts.len() / 2 => {
                        *fields_expire = field_expiries(replies, length).await?;
                    }
                    // Early versions of Redis 7.4 answer so for a missing key.
                    Reply::List(0) => *content = KeyContent::Gone,
                    Reply::Refused(words) if words.contains("unknown command") => is_known = false,
                    Reply::Refused(words) => *content = changed("HPTTL", &words)?,
                    _ => return Err(unexpected_reply("HPTTL")),
                }
            }
            Ok(is_known)
        };
        self.ask(&request, read).await
    }
}

/// The expiry for a TTL in milliseconds; `None` for a negative one.
fn expiry(left: i64) -> Option<Instant> {
    let left = u64::try_from(left).ok().map(Duration::from_millis).filter(|left| *left < TTL_MAX)?;
    Some(Instant::now() + left)
}

/// Reads the numbers of a reply to `HPTTL`. A field that is gone has expired now.
async fn field_expiries(
    replies: &mut ReplyReader<impl AsyncRead + Unpin>,
    count: usize,
) -> Result<Vec<Option<Instant>>> {
    let mut all = Vec::with_capacity(count);
    for _ in 0..count {
        let Reply::Number(left) = replies.next(0).await? else { return Err(unexpected_reply("HPTTL")) };
        all.push(expiry(if left == NO_FIELD { 0 } else { left }));
    }
    Ok(if all.iter().any(Option::is_some) { all } else { Vec::new() })
}

/// Reads the reply that holds a value.
async fn value(replies: &mut ReplyReader<impl AsyncRead + Unpin>, kind: Type, most: usize) -> Result<KeyContent> {
    let found = |parts| KeyContent::Value { kind, parts, expires: None, fields_expire: Vec::new() };
    if kind == Type::Text {
        return Ok(match replies.next(most).await? {
            Reply::Text(text) if is_hyper_log_log(&text) => {
                KeyContent::Skipped("a HyperLogLog cannot be copied: count again with PFADD")
            }
            Reply::Text(text) => found(vec![text]),
            Reply::Long(..) => KeyContent::Skipped(TOO_LONG),
            Reply::Nil => KeyContent::Gone,
            Reply::Refused(words) => changed("GET", &words)?,
            Reply::Number(_) | Reply::List(_) => return Err(unexpected_reply("GET")),
        });
    }
    if kind == Type::Stream {
        return Ok(match replies.tree(most).await? {
            Ok(stream) => found(parts_of(&stream).ok_or_else(|| unexpected_reply("XINFO"))?),
            Err(List::Refused(words)) if words.contains("no such key") => KeyContent::Gone,
            Err(List::Refused(words)) => changed("XINFO", &words)?,
            Err(_) => KeyContent::Large(kind),
        });
    }
    Ok(match replies.list(most).await? {
        List::Items(parts) if parts.is_empty() => KeyContent::Gone,
        List::Items(parts) => {
            let names = if matches!(kind, Type::Set | Type::List) { parts.len() } else { parts.len() / 2 };
            let bytes = COLLECTION_BYTES + NAME_BYTES * names + parts.iter().map(Bytes::len).sum::<usize>();
            if bytes > most { KeyContent::Large(kind) } else { found(parts) }
        }
        List::Long(_) => KeyContent::Large(kind),
        List::Refused(words) => changed("a read", &words)?,
    })
}

/// The parts of a stream, from what `XINFO STREAM key FULL` says.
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
        parts.group(name, id(group.get("last-delivered-id")?)?);
        for given in group.get("pending")?.branch() {
            let [entry, consumer, at, times] = given.branch() else { return None };
            let (at, times) = (number(at)?.cast_unsigned(), number(times)?.cast_unsigned());
            parts.given(name, id(entry)?, PendingEntry { consumer: consumer.text()?, at: Wall(at), times });
        }
        for consumer in group.get("consumers")?.branch() {
            let time = |name| consumer.get(name).and_then(number).and_then(|at| u64::try_from(at).ok()).map(Wall);
            let seen = Consumer { asked: time("seen-time").unwrap_or_default(), got: time("active-time") };
            parts.consumer(name, consumer.get("name")?.text()?, seen);
        }
    }
    parts.0.sort_unstable();
    Some(flattened(parts))
}

fn flattened(parts: Parts) -> Vec<Bytes> {
    parts.0.into_iter().flat_map(|(name, value)| [Bytes::from(name), Bytes::from(value)]).collect()
}

/// Redis stores a HyperLogLog as a string. Its header is `HYLL`, one of two encodings, three zeros and a cached count.
fn is_hyper_log_log(text: &[u8]) -> bool {
    text.len() >= 16 && text.starts_with(b"HYLL") && text[4] <= 1 && text[5..8] == [0; 3]
}

/// Skips a key whose type has changed since `TYPE`. Any other error reply ends the import.
fn changed(what: &str, words: &str) -> Result<KeyContent> {
    if words.starts_with("WRONGTYPE") {
        return Ok(KeyContent::Skipped("its type changed while it was read: run the import again"));
    }
    Err(refusal(what, words))
}

fn unless_refused(what: &[u8], reply: Reply) -> Result<Reply> {
    match reply {
        Reply::Refused(words) => Err(refusal(&String::from_utf8_lossy(what), &words)),
        reply => Ok(reply),
    }
}

/// The error kind distinguishes an error reply from a lost connection.
fn refusal(what: &str, words: &str) -> Error {
    Error::new(ErrorKind::PermissionDenied, format!("it refused {what}: {words}"))
}

fn unexpected_reply(what: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("its answer to {what} is not that of a Redis server"))
}
