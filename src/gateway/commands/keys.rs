//! Commands on keys of any type: `DEL`, `EXISTS`, `TYPE` and `MEMORY`.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{ALL_KEYS, Command, FIRST_KEY, KEY_AFTER_SUBCOMMAND, handler};
use crate::exec::context::Context;
use crate::exec::drafts::Drafts;
use crate::exec::mutation::bytes_of;
use crate::exec::read_batches::{BATCH_KEYS_MAX, Footprint};
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::{Error, ErrorKind};
use meshwork_core::transaction::{Access, Draft};
use meshwork_core::value::{Kind, large::size_of_value};
use meshwork_core::wire::ReadPurpose;
use std::{borrow::Borrow, collections::BTreeSet};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("DEL", -2, ALL_KEYS, handler!(del), "Delete keys").uses_metadata().event(
        EventClass::Generic,
        "del",
        EventOn::NonZero,
    ),
    Command::read("EXISTS", -2, ALL_KEYS, handler!(exists), "Count the keys that are there").uses_metadata(),
    Command::read("MEMORY", -2, KEY_AFTER_SUBCOMMAND, handler!(memory), "Return how much memory a value takes"),
    Command::read("TOUCH", -2, ALL_KEYS, handler!(exists), "Count the keys that are there").uses_metadata(),
    Command::read("TYPE", 2, FIRST_KEY, handler!(r#type), "Return the type of a value").uses_metadata(),
    Command::write("UNLINK", -2, ALL_KEYS, handler!(del), "Delete keys").uses_metadata().event(
        EventClass::Generic,
        "del",
        EventOn::NonZero,
    ),
];

/// Counts the keys that exist, and calls `see` with each key and whether it exists. The keys are read in batches,
/// because each read also returns the value.
async fn count_existing<K: Borrow<Bytes> + AsRef<[u8]>>(
    ctx: &Context<'_>,
    keys: &[K],
    see: impl Fn(&K, bool),
) -> Result<usize, Reply> {
    let (mut batches, mut there) = (ctx.batches(keys, Footprint::Value), 0);
    while let Some(batch) = batches.next().await {
        let values = ctx.get_many(batch, ReadPurpose::Exact).await;
        ctx.account.record_value(values.iter().flatten().flatten().map(Bytes::len).max().unwrap_or(0));
        for (key, value) in batch.iter().zip(values) {
            let is_there = match value {
                Ok(value) => value.is_some(),
                // The key holds a typed value, such as a hash.
                Err(error) if *error.kind() == ErrorKind::WrongKind => true,
                Err(error) => return Err(errors::from_mesh(&error)),
            };
            see(key, is_there);
            there += usize::from(is_there);
        }
    }
    Ok(there)
}

/// As `count_existing`, on the drafts of a transaction, which keep no long value for it. It may delete the keys.
async fn count_drafts(ctx: &Context<'_>, drafts: &Drafts<'_>, keys: &[Bytes], deletes: bool) -> Result<Reply, Reply> {
    let (mut count, failed) = (0, |error| errors::from_mesh(&error));
    if keys.len() > 1 {
        let named = keys.iter().map(|key| (key, Some(Access::Metadata)));
        drafts.open_all((ctx.account, ctx.namespace), named).await.map_err(failed)?;
    }
    // Nothing is deleted if a key is too long.
    keys.iter().try_for_each(|key| ctx.namespace.check_key(key)).map_err(failed)?;
    for key in keys {
        let look = |draft: &mut Draft| {
            let is_there = draft.version().is_some();
            if deletes {
                draft.delete();
                ctx.record(key, is_there);
            }
            Ok(is_there)
        };
        count += usize::from(drafts.with(ctx.namespace, key, Access::Metadata, look).await.map_err(failed)?);
        ctx.account.tick().await;
    }
    Ok(Reply::count(count))
}

/// `EXISTS key …`: a key that is named twice counts twice. `TOUCH` is the same.
pub(crate) async fn exists(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    if let Some(drafts) = ctx.drafts {
        return Box::pin(count_drafts(ctx, drafts, arguments, false)).await;
    }
    count_existing(ctx, arguments, |_, _| {}).await.map(Reply::count)
}

/// `DEL key …`: deletes every key, and replies with the number that existed. `UNLINK` is the same.
pub(crate) async fn del(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    if let Some(drafts) = ctx.drafts {
        return Box::pin(count_drafts(ctx, drafts, arguments, true)).await;
    }
    let mut distinct = BTreeSet::new();
    for key in arguments {
        distinct.insert(key);
        ctx.account.tick().await;
    }
    let keys: Vec<&Bytes> = distinct.into_iter().collect();
    // Nothing is deleted if a key is too long.
    keys.iter().try_for_each(|key| ctx.namespace.check_key(key)).map_err(|error| errors::from_mesh(&error))?;
    let (mut there, mut uncounted, mut unknown) = (0, Vec::new(), None);
    for keys in keys.chunks(BATCH_KEYS_MAX) {
        for (key, result) in keys.iter().zip(ctx.delete_counted(keys).await) {
            match result {
                Ok(Some(is_there)) => there += usize::from(is_there),
                // A plain delete needs no majority and no memory, and may be repeated.
                result => {
                    uncounted.push(*key);
                    unknown = unknown.or(result.err().filter(Error::maybe_applied));
                }
            }
        }
        ctx.account.yield_if_due().await;
    }
    if !uncounted.is_empty() {
        let counted = Box::pin(count_and_delete(ctx, &uncounted)).await;
        there += unknown.map_or(counted, |error| Err(errors::from_mesh(&error)))?;
    }
    Ok(Reply::count(there))
}

/// Counts the keys that exist, and then deletes all. Two clients may count the same value.
async fn count_and_delete(ctx: &Context<'_>, keys: &[&Bytes]) -> Result<usize, Reply> {
    let there = count_existing(ctx, keys, |key, is_there| ctx.record(key, is_there)).await?;
    let ctx = &Context { no_ops: None, ..*ctx };
    // Delete absent keys too, because the read may have missed a value on another replica.
    for keys in keys.chunks(BATCH_KEYS_MAX) {
        ctx.write_many(&keys.iter().map(|key| (*key, None)).collect::<Vec<_>>()).await?;
        ctx.account.yield_if_due().await;
    }
    Ok(there)
}

/// The memory of an entry in addition to its key and value, in bytes. See `docs/design/benchmarks.md`.
const OVERHEAD: usize = 46;

/// `MEMORY USAGE key [SAMPLES count]`: the memory of one replica.
async fn memory(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    match arguments {
        [usage, key, options @ ..] if usage.eq_ignore_ascii_case(b"USAGE") && matches!(options.len(), 0 | 2) => {
            let value = bytes_of(ctx, key).await?;
            Ok(value.map_or(Reply::Nil, |value| Reply::number(size_of_value(&value) + (key.len() + OVERHEAD) as u64)))
        }
        [subcommand, ..] => Err(errors::subcommand("MEMORY", subcommand)),
        [] => Err(errors::arity("memory")),
    }
}

/// `TYPE key`
async fn r#type(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let value = ctx.metadata(&arguments[0]).await?.map(|entry| entry.value);
    value.iter().for_each(|value| ctx.account.record_value(value.len()));
    Ok(Reply::Simple(name_of(value.as_ref())))
}

/// The name of a value's type.
pub(crate) fn name_of(value: Option<&Bytes>) -> &'static str {
    match value.map(|value| Kind::of_value(value)) {
        None => "none",
        Some(None | Some(Kind::String | Kind::Counter | Kind::HyperLogLog)) => "string",
        Some(Some(Kind::Hash)) => "hash",
        Some(Some(Kind::Set)) => "set",
        Some(Some(Kind::SortedSet)) => "zset",
        Some(Some(Kind::List)) => "list",
        Some(Some(Kind::Stream)) => "stream",
    }
}
