//! Commands on keys of any type: `DEL`, `EXISTS`, `TYPE` and `MEMORY`.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{ALL_KEYS, Command, FIRST_KEY, Isolation, KEY_AFTER_SUBCOMMAND, handler};
use crate::exec::context::Context;
use crate::exec::drafts::Drafts;
use crate::exec::mutation::bytes_of;
use crate::exec::one_moment::RevisionHash;
use crate::exec::read_batches::BATCH_KEYS_MAX;
use crate::resp::errors;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::transaction::{Access, Draft, step::Revision};
use meshwork_core::value::{Kind, large::size_of_value};
use meshwork_core::wire::ReadPurpose;
use std::collections::BTreeSet;

pub(super) const COMMANDS: &[Command] = &[
    deletion("DEL"),
    existence("EXISTS"),
    Command::read("MEMORY", -2, KEY_AFTER_SUBCOMMAND, handler!(memory), "Return how much memory a value takes"),
    existence("TOUCH"),
    Command::read("TYPE", 2, FIRST_KEY, handler!(r#type), "Return the type of a value").uses_metadata(),
    deletion("UNLINK"),
];

const fn deletion(name: &'static str) -> Command {
    Command::write(name, -2, ALL_KEYS, handler!(del), "Delete keys")
        .uses_metadata()
        .isolation(Isolation::Deletes)
        .event(EventClass::Generic, "del", EventOn::NonZero)
}

const fn existence(name: &'static str) -> Command {
    Command::read(name, -2, ALL_KEYS, handler!(exists), "Count the keys that are there")
        .uses_metadata()
        .isolation(Isolation::OwnCheck)
}

/// Counts the keys that exist in the drafts of a transaction, which keep no long value for it. It may delete the keys.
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
    let count = async || {
        let (mut there, mut hash) = (0, RevisionHash::default());
        let see = |_: &Bytes, revision: Revision| {
            there += usize::from(revision.is_live);
            hash.add(revision);
        };
        ctx.for_each_revision(arguments, ReadPurpose::Exact, see).await?;
        Ok((Reply::count(there), hash))
    };
    ctx.at_one_moment(arguments, ReadPurpose::Exact, count).await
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
                // A second delete could remove a later value.
                Err(error) if error.maybe_applied() => unknown = unknown.or(Some(error)),
                // A plain delete needs no majority and no memory.
                Ok(None) | Err(_) => uncounted.push(*key),
            }
        }
        ctx.account.yield_if_due().await;
    }
    if !uncounted.is_empty() {
        there += Box::pin(count_and_delete(ctx, &uncounted)).await?;
    }
    unknown.map_or(Ok(Reply::count(there)), |error| Err(errors::from_mesh(&error)))
}

/// Counts the keys that exist, and then deletes all. Two clients may count the same value.
async fn count_and_delete(ctx: &Context<'_>, keys: &[&Bytes]) -> Result<usize, Reply> {
    let mut there = 0;
    let see = |key: &&Bytes, Revision { is_live, .. }| {
        there += usize::from(is_live);
        ctx.record(key, is_live);
    };
    ctx.for_each_revision(keys, ReadPurpose::Exact, see).await?;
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
