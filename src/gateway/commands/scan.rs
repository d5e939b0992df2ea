//! `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`: commands that read the whole database.
//!
//! A cursor is a position in the hash order of all keys (`resp::cursor`). A scan can therefore continue on any node,
//! also after a restart.
//!
//! Each command sees only the keys of its `Share`: all keys, or this node's part of a cluster.
//!
//! Inside a transaction these commands lock nothing, but see its own writes.

use crate::commands::connection::ConnectionCommand;
use crate::commands::keys::name_of;
use crate::commands::row::Command;
use crate::exec::context::Context;
use crate::exec::mutation::bytes_of;
use crate::exec::read_batches::Footprint;
use crate::exec::reply_budget::SHORT_BYTES;
use crate::exec::reply_builder::ReplyBuilder;
use crate::resp::cursor::Cursor;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape};
use crate::resp::slots::{RoutedSlots, Share, Slots, range_from};
use crate::resp::{errors, glob};
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Error, Namespace};
use meshwork_core::id::{hash_of_slot, redis_slot};
use std::{
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

pub(super) const COMMANDS: &[Command] = &[
    Command::connection(
        "DBSIZE",
        1,
        ConnectionCommand::Keyspace(|ctx, share, arguments| Box::pin(dbsize(ctx, share, arguments))),
        "Count the keys of the database",
    ),
    Command::connection(
        "KEYS",
        2,
        ConnectionCommand::Keyspace(|ctx, share, arguments| Box::pin(keys(ctx, share, arguments))),
        "List the keys that a pattern matches",
    ),
    Command::connection(
        "RANDOMKEY",
        1,
        ConnectionCommand::Keyspace(|ctx, share, arguments| Box::pin(randomkey(ctx, share, arguments))),
        "Return one of the keys",
    ),
    Command::connection(
        "SCAN",
        -2,
        ConnectionCommand::Keyspace(|ctx, share, arguments| Box::pin(scan(ctx, share, arguments))),
        "List keys, a part at a time",
    ),
];

/// The default `COUNT` of `SCAN`.
const COUNT: usize = 10;
/// The smallest page to request, because a node searches a whole section of its keys for each page. `SCAN` may
/// therefore return more than `COUNT` keys.
const PAGE: usize = 1_000;
/// `SCAN` replies when the keys found reach this size, regardless of `COUNT`.
const FOUND_BYTES: usize = 1 << 20;
/// `SCAN` replies after this time, even with few keys or none. The client decides when to continue.
const ANSWER_WITHIN: Duration = Duration::from_millis(100);
/// Up to this many keys, a node counts those of its slots exactly. That needs a list of all keys.
const COUNTED_BY_SLOT_MAX: u64 = 100_000;

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
async fn scan(ctx: &Context<'_>, share: Share, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let parsed = std::str::from_utf8(&arguments[0]).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(given) = parsed.filter(|it| it >> 63 == 0) else { return Err(Reply::err("invalid cursor")) };
    let (mut pattern, mut count, mut only) = (Bytes::from_static(b"*"), COUNT, None);
    for option in arguments[1..].chunks(2) {
        match (option[0].to_ascii_uppercase().as_slice(), option.get(1)) {
            (b"MATCH", Some(text)) => pattern = text.clone(),
            (b"COUNT", Some(text)) => match number(text).map(usize::try_from) {
                Some(Ok(0) | Err(_)) => return Err(errors::syntax()),
                Some(Ok(number)) => count = number,
                None => return Err(errors::not_an_integer()),
            },
            (b"TYPE", Some(name)) => only = Some(name.to_ascii_lowercase()),
            _ => return Err(errors::syntax()),
        }
    }
    let cursor = Cursor::of_keys(given, share.listed_for(&pattern));
    let slots = cursor.slots();
    if slots == Slots::NONE {
        return Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())]));
    }
    // A key's hash has one bit more than a position.
    let position = 2 * cursor.position();
    let mut listed = ctx.namespace.scan(glob::prefix(&pattern)).from_position(position).page_size(count.max(PAGE));
    let mut next = None;
    let (mut seen, mut found, mut bytes, began) = (0, Vec::new(), 0, Instant::now());
    let (mut charge, written) = (ctx.account.charge(), written_keys(ctx, slots));
    while next.is_none() || seen < count && bytes < FOUND_BYTES && began.elapsed() < ANSWER_WITHIN {
        let _reservation = ctx.account.reserve(SHORT_BYTES).await;
        let page = match listed.next_page().await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // Return the keys found so far. The cursor points to the page that failed.
            Err(_) if !found.is_empty() && next.is_some() => break,
            Err(error) => return Err(errors::from_mesh(&error)),
        };
        seen += page.len();
        next = listed.position().map_or(Some(0), |hash| cursor.advanced_to(hash / 2));
        for key in page {
            if glob::matches(&pattern, &key) && slots.contains(&key) && !is_written(&written, &key) {
                bytes += key.len();
                charge.add(size_of::<Reply>() + key.len()).await?;
                found.push(key);
            }
            ctx.account.yield_if_due().await;
        }
    }
    if listed.position().is_none() {
        found.extend(live_matches(&written, &pattern));
    }
    if let Some(name) = only {
        let all = std::mem::take(&mut found);
        let mut batches = ctx.batches(&all, Footprint::Value);
        while let Some(batch) = batches.next().await {
            for (key, value) in batch.iter().zip(join_all(batch.iter().map(|key| bytes_of(ctx, key))).await) {
                if name_of(value?.as_ref()).as_bytes() == name {
                    found.push(key.clone());
                }
            }
        }
    }
    let cursor = next.unwrap_or(0).to_string();
    Ok(Reply::Array(vec![Reply::bulk(cursor), Reply::Array(found.into_iter().map(Reply::Bulk).collect())]))
}

/// The keys in `slots` that the running transaction has written, each with whether it has a value now.
fn written_keys(ctx: &Context<'_>, slots: Slots) -> Vec<(Bytes, bool)> {
    ctx.written_keys().into_iter().filter(|(key, _)| slots.contains(key)).collect()
}

/// Whether the running transaction has written a key. Its draft then counts, and not the mesh.
fn is_written(written: &[(Bytes, bool)], key: &Bytes) -> bool {
    written.binary_search_by(|(other, _)| other.cmp(key)).is_ok()
}

/// The written keys that have a value, and match a pattern.
fn live_matches<'w>(written: &'w [(Bytes, bool)], pattern: &'w [u8]) -> impl Iterator<Item = Bytes> {
    written.iter().filter(|(key, is_live)| *is_live && glob::matches(pattern, key)).map(|(key, _)| key.clone())
}

/// `KEYS pattern`
async fn keys(ctx: &Context<'_>, share: Share, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (pattern, slots) = (&arguments[0], share.listed_for(&arguments[0]));
    if slots == Slots::NONE {
        return Ok(Shape::Array.empty());
    }
    let mut reply = ReplyBuilder::new(ctx, Shape::Array);
    for_each_key(ctx, slots, pattern, async |key| reply.push_bulk(&key).await).await?;
    Ok(reply.finish())
}

async fn for_each_key(
    ctx: &Context<'_>,
    slots: Slots,
    pattern: &Bytes,
    mut each: impl AsyncFnMut(Bytes) -> Result<(), Reply>,
) -> Result<(), Reply> {
    let (mut keys, written) = (ctx.namespace.scan(glob::prefix(pattern)), written_keys(ctx, slots));
    for key in live_matches(&written, pattern) {
        each(key).await?;
    }
    loop {
        let _reservation = ctx.account.reserve(SHORT_BYTES).await;
        let Some(page) = keys.next_page().await.map_err(|error| errors::from_mesh(&error))? else { return Ok(()) };
        for key in page {
            if glob::matches(pattern, &key) && slots.contains(&key) && !is_written(&written, &key) {
                each(key).await?;
            }
            ctx.account.yield_if_due().await;
        }
    }
}

/// Counts the keys in `slots`. In a large database the result is their proportional share of all keys.
pub(crate) async fn count_keys(namespace: &Namespace, slots: Slots) -> Result<u64, Error> {
    let total = namespace.count().await?;
    if matches!(slots, Slots::ALL | Slots::NONE) || total == 0 || total > COUNTED_BY_SLOT_MAX {
        return Ok(slots.share_of(total));
    }
    let (mut keys, mut count) = (namespace.scan(""), 0);
    while let Some(page) = keys.next_page().await? {
        count += page.iter().filter(|key| slots.contains(key)).count() as u64;
    }
    Ok(count)
}

/// `DBSIZE`
async fn dbsize(ctx: &Context<'_>, share: Share, _arguments: &[Bytes]) -> Result<Reply, Reply> {
    let slots = share.listed;
    let mut count = count_keys(ctx.namespace, slots).await.map_err(|error| errors::from_mesh(&error))?;
    let mesh = Context { drafts: None, ..*ctx };
    for (key, is_live) in written_keys(ctx, slots) {
        count = (count + u64::from(is_live)).saturating_sub(u64::from(mesh.entry(&key).await?.is_some()));
    }
    Ok(Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)))
}

/// `RANDOMKEY`
async fn randomkey(ctx: &Context<'_>, share: Share, _arguments: &[Bytes]) -> Result<Reply, Reply> {
    let slots = share.routed;
    if slots.is_empty() {
        return Ok(Reply::Nil);
    }
    let (namespace, mut written) = (ctx.namespace, ctx.written_keys());
    written.retain(|(key, _)| slots.contains(key));
    let first = async |position: u64| -> Result<Option<Bytes>, Error> {
        let is_sparse = matches!(slots, RoutedSlots::Part(part) if part != Slots::ALL);
        let page = if is_sparse { PAGE } else { 1 + written.len() };
        let from = |position| namespace.scan("").from_position(position).page_size(page);
        let mut keys = from(position);
        while let Some(key) = keys.next().await? {
            if slots.contains(&key) {
                if written.binary_search(&(key.clone(), false)).is_err() {
                    return Ok(Some(key));
                }
            } else if let RoutedSlots::Owned(ranges) = &slots {
                // Keys come in the order of their partitions, and one of another master may have millions.
                let Some(next) = range_from(ranges, redis_slot(&key)) else { break };
                keys = from(hash_of_slot(next.start).0);
            }
        }
        Ok(None)
    };
    // Start at a random position, and wrap around at the end.
    let random = RandomState::new();
    let mut found = match first(random.hash_one(0)).await {
        Ok(None) => first(0).await,
        found => found,
    };
    // The partitions before a large hash tag may be empty, and all their positions lead to its first key.
    if let Ok(Some(key)) = &found
        && let Some(position) = namespace.position_beside(key, random.hash_one(1))
        && let Ok(Some(other)) = first(position).await
    {
        found = Ok(Some(other));
    }
    found
        .map(|key| key.or_else(|| live_matches(&written, b"*").next()).map_or(Reply::Nil, Reply::Bulk))
        .map_err(|error| errors::from_mesh(&error))
}
