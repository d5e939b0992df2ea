//! String commands: `GET`, `SET`, `MGET`, `APPEND` and others. Most submodules treat a string as a number or as bits.

pub(super) mod bitfield;
pub(super) mod bitmaps;
pub(crate) mod counters;
pub(super) mod lcs;
pub(super) mod set;

use crate::commands::events::{EventClass, EventOn, TtlChange};
use crate::commands::expire::TimeUnit;
use crate::commands::has_word;
use crate::commands::row::{
    ALL_KEYS, Command, FIRST_KEY, Isolation, KEY_VALUE_PAIRS, KeyCommand, Reads, WriteOrder, handler,
};
use crate::exec::context::{Change, Context, Expiry};
use crate::exec::mutation::string;
use crate::exec::one_moment::RevisionHash;
use crate::exec::read_batches::{BATCH_KEYS_MAX, Footprint};
use crate::exec::simple::Simple;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::{Entry, ErrorKind};
use meshwork_core::value::merge_rules::WriteClass;
use meshwork_core::wire::{ReadPurpose, Ttl};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("APPEND", 3, FIRST_KEY, handler!(append), "Append to a value").event(
        EventClass::String,
        "append",
        EventOn::Success,
    ),
    Command::write("DELIFEQ", 3, FIRST_KEY, handler!(delifeq), "Delete a key that has this value")
        .order(WriteOrder::Conditional)
        .event(EventClass::Generic, "del", EventOn::NonZero),
    Command::read("GET", 2, FIRST_KEY, KeyCommand::Get, "Return a value"),
    Command::write("GETDEL", 2, FIRST_KEY, handler!(getdel), "Return a value and delete its key")
        .order(WriteOrder::Conditional)
        .event(EventClass::Generic, "del", EventOn::NonEmpty),
    Command::write("GETEX", -2, FIRST_KEY, handler!(getex), "Return a value and change its expiry")
        .event(EventClass::Generic, "expire", EventOn::NonEmpty)
        .ttl(getex_ttl),
    Command::read("GETRANGE", 4, FIRST_KEY, handler!(getrange), "Return a part of a value"),
    Command::write("GETSET", 3, FIRST_KEY, handler!(getset), "Return a value and replace it")
        .order(WriteOrder::Conditional)
        .event(EventClass::String, "set", EventOn::Success),
    Command::read("MGET", -2, ALL_KEYS, handler!(mget), "Return several values").isolation(Isolation::OwnCheck),
    Command::write("MSET", -3, KEY_VALUE_PAIRS, handler!(mset), "Set several values")
        .isolation(Isolation::SeveralKeys)
        .overwrites()
        .reads(Reads::Nothing)
        .event(EventClass::String, "set", EventOn::Success),
    Command::write("MSETNX", -3, KEY_VALUE_PAIRS, handler!(msetnx), "Set several values if none of the keys exists")
        .atomic()
        .event(EventClass::String, "set", EventOn::NonZero),
    Command::write("PSETEX", 4, FIRST_KEY, handler!(psetex), "Set a value with an expiry in milliseconds")
        .overwrites()
        .order(WriteOrder::Set)
        .reads(Reads::Nothing)
        .event(EventClass::String, "set", EventOn::Success)
        .ttl(|arguments| TimeUnit::Millis.ttl_change(&arguments[1]))
        .simple_if(|arguments| expiring(&arguments[2], TimeUnit::Millis, &arguments[1])),
    Command::write("SET", -3, FIRST_KEY, KeyCommand::Set, "Set a value")
        .order(WriteOrder::Set)
        .reads(Reads::ByArguments(set::footprint))
        .uses_keys(set::key_use)
        .event(EventClass::String, "set", EventOn::NonEmpty)
        .ttl(set::ttl_change)
        .simple_if(set::simple),
    Command::write("SETEX", 4, FIRST_KEY, handler!(setex), "Set a value with an expiry in seconds")
        .overwrites()
        .order(WriteOrder::Set)
        .reads(Reads::Nothing)
        .event(EventClass::String, "set", EventOn::Success)
        .ttl(|arguments| TimeUnit::Seconds.ttl_change(&arguments[1]))
        .simple_if(|arguments| expiring(&arguments[2], TimeUnit::Seconds, &arguments[1])),
    Command::write("SETNX", 3, FIRST_KEY, handler!(setnx), "Set a value if there is none")
        .order(WriteOrder::Conditional)
        .event(EventClass::String, "set", EventOn::NonZero)
        .simple_if(|arguments| {
            Some(Simple::PutIfAbsent { value: &arguments[1], ttl: Ttl::Default, reply: one_or_zero })
        }),
    Command::write("SETRANGE", 4, FIRST_KEY, handler!(setrange), "Replace a part of a value").event(
        EventClass::String,
        "setrange",
        EventOn::Success,
    ),
    Command::read("STRLEN", 2, FIRST_KEY, handler!(strlen), "Return the length of a value"),
    Command::read("SUBSTR", 4, FIRST_KEY, handler!(getrange), "Return a part of a value"),
];

fn bulk(value: Option<Bytes>) -> Reply {
    value.map_or(Reply::Nil, Reply::Bulk)
}

fn found(entry: Option<&Entry>) -> Result<Reply, Reply> {
    string(entry).map(|value| bulk(value.cloned()))
}

/// The value under a key, which must be a string.
async fn read(ctx: &Context<'_>, key: &Bytes) -> Result<Option<Bytes>, Reply> {
    ctx.get(key, ReadPurpose::Exact).await.map_err(|error| errors::from_mesh(&error))
}

/// `GET`.
pub(crate) async fn get(ctx: &Context<'_>, key: &Bytes) -> Result<Reply, Reply> {
    ctx.get(key, ReadPurpose::Cache).await.map(bulk).map_err(|error| errors::from_mesh(&error))
}

/// `MGET key …`: one unreadable key fails the command, because the reply has no place for a partial error.
async fn mget(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    // `MGET` gives nil for a value of another type.
    let read_draft = async |key| match ctx.get(key, ReadPurpose::Cache).await {
        Err(error) if *error.kind() == ErrorKind::WrongKind => Ok(Default::default()),
        value => value.map(|value| (Default::default(), value)),
    };
    let read = async || {
        let (mut values, mut charge) = (Vec::with_capacity(arguments.len()), ctx.account.charge());
        let (mut batches, mut hash) = (ctx.batches(arguments, Footprint::Value), RevisionHash::default());
        while let Some(batch) = batches.next().await {
            let (mut bytes, mut longest) = (0, 0);
            let all = match ctx.drafts {
                Some(_) => join_all(batch.iter().map(&read_draft)).await,
                None => ctx.look_up(batch, ReadPurpose::Cache, true).await,
            };
            for found in all {
                let (revision, value) = found.map_err(|error| errors::from_mesh(&error))?;
                let value = bulk(value);
                (bytes, longest) = (bytes + value.memory(), longest.max(value.bytes()));
                values.push(value);
                hash.add(revision);
            }
            ctx.account.record_value(longest);
            charge.add(bytes).await?;
        }
        Ok(((values, charge), hash))
    };
    let checked = if ctx.drafts.is_some() { &[] } else { arguments };
    ctx.at_one_moment(checked, ReadPurpose::Cache, read).await.map(|(values, _)| Reply::Array(values))
}

/// `MSET key value …`
async fn mset(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    if !arguments.len().is_multiple_of(2) {
        return Err(errors::arity("mset"));
    }
    // Nothing is written if a key is empty or too long.
    for pair in arguments.as_chunks::<2>().0 {
        ctx.namespace.check_key(&pair[0]).map_err(|error| errors::from_mesh(&error))?;
    }
    // If a key is named twice, its last value wins.
    let mut last = std::collections::BTreeMap::new();
    for pair in arguments.as_chunks::<2>().0 {
        last.insert(&pair[0], Some(&pair[1]));
        ctx.account.tick().await;
    }
    let last: Vec<_> = last.into_iter().collect();
    for pairs in last.chunks(BATCH_KEYS_MAX) {
        ctx.write_many(pairs).await?;
        ctx.account.yield_if_due().await;
    }
    Ok(Reply::OK)
}

/// `MSETNX key value …`
async fn msetnx(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    if !arguments.len().is_multiple_of(2) {
        return Err(errors::arity("msetnx"));
    }
    let keys: Vec<Bytes> = arguments.iter().step_by(2).cloned().collect();
    if crate::commands::keys::exists(ctx, &keys).await? != Reply::Integer(0) {
        keys.iter().for_each(|key| ctx.record(key, false));
        return Ok(Reply::Integer(0));
    }
    mset(ctx, arguments).await.map(|_| Reply::Integer(1))
}

fn ok_or_nil(is_written: bool) -> Reply {
    if is_written { Reply::OK } else { Reply::Nil }
}

fn one_or_zero(is_written: bool) -> Reply {
    Reply::Integer(is_written.into())
}

/// The write of a value whose expiry lies in the future.
fn expiring<'a>(value: &'a [u8], unit: TimeUnit, time: &[u8]) -> Option<Simple<'a>> {
    unit.future_ttl(time).map(|ttl| Simple::Put { value, ttl })
}

/// `SETEX key seconds value`
async fn setex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_with_ttl(ctx, "setex", TimeUnit::Seconds, arguments).await
}

/// `PSETEX key milliseconds value`
async fn psetex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    set_with_ttl(ctx, "psetex", TimeUnit::Millis, arguments).await
}

async fn set_with_ttl(ctx: &Context<'_>, name: &str, unit: TimeUnit, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let expiry = unit.expiry(&arguments[1], name)?;
    ctx.write(&arguments[0], &arguments[2], expiry).await.map(|()| Reply::OK)
}

/// `SETNX key value`
async fn setnx(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    ctx.write_if_absent(&arguments[0], &arguments[1], Expiry::Default, one_or_zero).await
}

/// `GETSET key value`
async fn getset(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, value) = (&arguments[0], &arguments[1]);
    ctx.read_modify_write(key, |entry| Ok((Change::Write(value.clone(), Expiry::Default), found(entry)?))).await
}

/// `GETDEL key`
async fn getdel(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let key = &arguments[0];
    ctx.read_modify_write(key, |entry| Ok((Change::Delete, found(entry)?))).await
}

/// `DELIFEQ key value`
async fn delifeq(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, value) = (&arguments[0], &arguments[1]);
    let decide = |entry: Option<&Entry>| {
        let equal = string(entry)? == Some(value);
        Ok((if equal { Change::Delete } else { Change::Nothing }, Reply::Integer(i64::from(equal))))
    };
    ctx.read_modify_write(key, decide).await
}

/// `GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]`
async fn getex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let expiry = match &arguments[1..] {
        [] => return get(ctx, &arguments[0]).await,
        [option] if option.eq_ignore_ascii_case(b"PERSIST") => Ok(Expiry::Never),
        [option, time] => TimeUnit::of_option(option).ok_or_else(errors::syntax)?.expiry(time, "getex"),
        _ => return Err(errors::syntax()),
    };
    let decide = |entry: Option<&Entry>| {
        let answer = found(entry)?;
        let Some(entry) = entry else { return Ok((Change::Nothing, answer)) };
        Ok((Change::Write(entry.value.clone(), expiry.clone()?), answer))
    };
    ctx.modify_as(WriteClass::Expiry, &arguments[0], decide).await
}

/// `STRLEN key`
async fn strlen(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let key = &arguments[0];
    let value = read(ctx, key).await?;
    Ok(Reply::count(value.map_or(0, |value| value.len())))
}

/// `GETRANGE key start end`: both ends are inclusive, and negative ones count from the end of the value.
async fn getrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let at = |text: &[u8]| number(text).ok_or_else(errors::not_an_integer);
    let (first, last) = (at(&arguments[1])?, at(&arguments[2])?);
    let value = read(ctx, &arguments[0]).await?.unwrap_or_default();
    Ok(Reply::Bulk(part(&value, first, last)))
}

fn part(value: &Bytes, first: i64, last: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let from_start = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
    if first < 0 && last < 0 && first > last {
        return Bytes::new();
    }
    let (first, last) = (from_start(first).max(0), from_start(last).max(0).min(length - 1));
    if first > last || length == 0 {
        return Bytes::new();
    }
    let index = |at: i64| usize::try_from(at).unwrap_or(usize::MAX);
    value.slice(index(first)..=index(last))
}

/// `APPEND key value`
async fn append(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, tail) = (&arguments[0], &arguments[1]);
    let decide = |entry: Option<&Entry>| {
        let mut value = string(entry)?.map_or_else(Vec::new, |value| value.to_vec());
        value.extend_from_slice(tail);
        let length = Reply::count(value.len());
        Ok((Change::Write(value.into(), Expiry::Keep), length))
    };
    ctx.read_modify_write(key, decide).await
}

/// `SETRANGE key offset value`: pads the value with zero bytes up to the offset.
async fn setrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let offset = number(&arguments[1]).ok_or_else(errors::not_an_integer)?;
    let offset = usize::try_from(offset).map_err(|_| Reply::err("offset is out of range"))?;
    let part = &arguments[2];
    let end = offset.saturating_add(part.len());
    if end > ctx.value_max && !part.is_empty() {
        return Err(Reply::err("string exceeds maximum allowed size (value_max)"));
    }
    let decide = |entry: Option<&Entry>| {
        let mut value = string(entry)?.map_or_else(Vec::new, |value| value.to_vec());
        if part.is_empty() {
            return Ok((Change::Nothing, Reply::count(value.len())));
        }
        value.resize(value.len().max(end), 0);
        value[offset..end].copy_from_slice(part);
        let length = Reply::count(value.len());
        Ok((Change::Write(value.into(), Expiry::Keep), length))
    };
    ctx.read_modify_write(&arguments[0], decide).await
}

fn getex_ttl(arguments: &[Bytes]) -> TtlChange {
    match &arguments[1..] {
        [] => TtlChange::Keep,
        options if has_word(options, "PERSIST") => TtlChange::Persist,
        options => ttl_option(options),
    }
}

/// The TTL that the first option like `EX` sets.
fn ttl_option(options: &[Bytes]) -> TtlChange {
    let found = options.windows(2).find_map(|pair| Some((TimeUnit::of_option(&pair[0])?, &pair[1])));
    found.map_or(TtlChange::Clear, |(unit, text)| unit.ttl_change(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_both_its_ends_and_counts_from_either_side() {
        let value = Bytes::from_static(b"This is a string");
        for (first, last, expected) in [
            (0, 3, "This"),
            (-3, -1, "ing"),
            (0, -1, "This is a string"),
            (10, 100, "string"),
            (5, 3, ""),
            (-1, -5, ""),
            (-100, 3, "This"),
            (16, 20, ""),
            (i64::MIN, i64::MAX, "This is a string"),
        ] {
            assert_eq!(part(&value, first, last), expected, "{first} to {last}");
        }
        assert_eq!(part(&Bytes::new(), 0, -1), "");
    }
}
