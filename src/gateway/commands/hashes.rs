//! Hash commands: `HSET`, `HGET` and others.
//!
//! A command that is one mutation or one query parses into a [`SingleOp`], which can run inline.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{Command, FIRST_KEY, KeyCommand, Reads, WriteOrder, handler};
use crate::commands::split_key;
use crate::commands::strings::counters::{decimal, sum};
use crate::exec::context::Context;
use crate::exec::mutation::{added, bulk, changed, counted, mutate, names, scan, unexpected_reply, value, values};
use crate::exec::pages::Pages;
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::single_op::SingleOp;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape};
use bytes::Bytes;
use meshwork_core::value::{Kind, MutationOp, MutationResult, PutCondition, Query};
use std::hash::{BuildHasher, RandomState};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("HDEL", -3, FIRST_KEY, KeyCommand::Single(hdel), "Delete fields").reads(Reads::Nothing).event(
        EventClass::Hash,
        "hdel",
        EventOn::NonZero,
    ),
    Command::read("HEXISTS", 3, FIRST_KEY, KeyCommand::Single(hexists), "Tell whether a field is there")
        .reads(Reads::Element),
    Command::read("HGET", 3, FIRST_KEY, KeyCommand::Single(hget), "Return the value of a field").reads(Reads::Element),
    Command::read("HGETALL", 2, FIRST_KEY, handler!(hgetall), "Return all fields with their values")
        .reads(Reads::Collection),
    Command::write("HINCRBY", 4, FIRST_KEY, KeyCommand::Single(hincrby), "Add to the number in a field")
        .reads(Reads::Nothing)
        .event(EventClass::Hash, "hincrby", EventOn::Success),
    Command::write("HINCRBYFLOAT", 4, FIRST_KEY, handler!(hincrbyfloat), "Add to the decimal number in a field")
        .reads(Reads::Collection)
        .event(EventClass::Hash, "hincrbyfloat", EventOn::Success),
    Command::read("HKEYS", 2, FIRST_KEY, handler!(hkeys), "Return all fields").reads(Reads::Collection),
    Command::read("HLEN", 2, FIRST_KEY, KeyCommand::Single(hlen), "Count the fields").reads(Reads::Nothing),
    Command::read("HMGET", -3, FIRST_KEY, handler!(hmget), "Return the values of several fields").reads(Reads::Element),
    Command::write("HMSET", -4, FIRST_KEY, KeyCommand::Single(hmset), "Set fields").reads(Reads::Nothing).event(
        EventClass::Hash,
        "hset",
        EventOn::Success,
    ),
    Command::read("HRANDFIELD", -2, FIRST_KEY, handler!(hrandfield), "Return random fields")
        .reads(Reads::Collection)
        .unbounded_if(has_negative_count),
    Command::read("HSCAN", -3, FIRST_KEY, handler!(hscan), "Return fields that match a pattern")
        .reads(Reads::Collection),
    Command::write("HSET", -4, FIRST_KEY, KeyCommand::Single(hset), "Set fields, and count the new ones")
        .reads(Reads::Nothing)
        .event(EventClass::Hash, "hset", EventOn::Success),
    Command::write("HSETNX", 4, FIRST_KEY, KeyCommand::Single(hsetnx), "Set a field that is not there")
        .order(WriteOrder::Conditional)
        .reads(Reads::Nothing)
        .event(EventClass::Hash, "hset", EventOn::NonZero),
    Command::read("HSTRLEN", 3, FIRST_KEY, KeyCommand::Single(hstrlen), "Return the length of a field's value")
        .reads(Reads::Element),
    Command::read("HVALS", 2, FIRST_KEY, handler!(hvals), "Return the values of all fields").reads(Reads::Collection),
];

/// The largest absolute value of a negative count in `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
const REPEATED_MAX: usize = 1_000_000;
/// A negative count draws from at least this many random names.
const REPEATS_SAMPLE: u32 = 256;

/// `HSET key field value …`
pub(crate) fn hset(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    Ok(SingleOp { kind: Kind::Hash, op: put_fields("hset", arguments, false)?, to_reply: added })
}

/// `HMSET key field value …`
fn hmset(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let op = put_fields("hmset", arguments, false)?;
    Ok(SingleOp { kind: Kind::Hash, op, to_reply: |answer| names(&answer).map(|_| Reply::OK) })
}

/// `HSETNX key field value`
fn hsetnx(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    Ok(SingleOp { kind: Kind::Hash, op: put_fields("hsetnx", arguments, true)?, to_reply: added })
}

/// Writes the fields and values that follow the key; with `absent`, only the fields that do not exist.
fn put_fields<'a>(command: &str, arguments: &'a [Bytes], absent: bool) -> Result<MutationOp<'a>, Reply> {
    let rest = &arguments[1..];
    if !rest.len().is_multiple_of(2) {
        return Err(errors::arity(command));
    }
    let pairs = rest.as_chunks::<2>().0.iter().map(|pair| (&*pair[0], &*pair[1])).collect();
    Ok(MutationOp::Put { pairs, only: PutCondition { absent, ..PutCondition::default() } })
}

/// `HDEL key field …`
pub(crate) fn hdel(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let op = MutationOp::Remove(arguments[1..].iter().map(|name| &**name).collect());
    Ok(SingleOp { kind: Kind::Hash, op, to_reply: changed })
}

/// `HINCRBY key field increment`
pub(crate) fn hincrby(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let amount = number(&arguments[2]).ok_or_else(errors::not_an_integer)?;
    let to_reply = |answer| match answer {
        MutationResult::Number(sum) => Ok(Reply::Integer(sum)),
        MutationResult::NoNumber => Err(Reply::err("hash value is not an integer")),
        MutationResult::Overflow => Err(Reply::err("increment or decrement would overflow")),
        other => Err(unexpected_reply(&other)),
    };
    Ok(SingleOp { kind: Kind::Hash, op: MutationOp::AddTo { name: &arguments[1], amount }, to_reply })
}

/// `HLEN key`
pub(crate) fn hlen(_arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    Ok(SingleOp { kind: Kind::Hash, op: MutationOp::Query(Query::Count), to_reply: counted })
}

/// `HGET key field`
pub(crate) fn hget(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let to_reply = |answer| Ok(value(answer)?.map_or(Reply::Nil, Reply::Bulk));
    Ok(SingleOp { kind: Kind::Hash, op: query_field(&arguments[1]), to_reply })
}

/// `HEXISTS key field`
pub(crate) fn hexists(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let to_reply = |answer| Ok(Reply::Integer(i64::from(value(answer)?.is_some())));
    Ok(SingleOp { kind: Kind::Hash, op: query_field(&arguments[1]), to_reply })
}

/// `HSTRLEN key field`
fn hstrlen(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let to_reply = |answer| Ok(Reply::count(value(answer)?.map_or(0, |value| value.len())));
    Ok(SingleOp { kind: Kind::Hash, op: query_field(&arguments[1]), to_reply })
}

fn query_field(field: &[u8]) -> MutationOp<'_> {
    MutationOp::Query(Query::Values(vec![field]))
}

/// `HMGET key field …`
pub(crate) async fn hmget(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let found = values(ctx, key, Kind::Hash, rest).await?.into_iter();
    Ok(Reply::Array(found.map(|value| value.map_or(Reply::Nil, Reply::Bulk)).collect()))
}

/// `HGETALL key`
async fn hgetall(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (hash, mut reply) = (Pages::read(ctx, &arguments[0], Kind::Hash).await?, ReplyBuilder::new(ctx, Shape::Map));
    hash.for_each(async |_, name, value| reply.push_bulk_pair(name, value).await).await?;
    Ok(reply.finish())
}

/// `HKEYS key`
async fn hkeys(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (hash, mut reply) = (Pages::read(ctx, &arguments[0], Kind::Hash).await?, ReplyBuilder::new(ctx, Shape::Array));
    hash.for_each(async |_, name, _| reply.push_bulk(name).await).await?;
    Ok(reply.finish())
}

/// `HVALS key`
async fn hvals(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (hash, mut reply) = (Pages::read(ctx, &arguments[0], Kind::Hash).await?, ReplyBuilder::new(ctx, Shape::Array));
    hash.for_each(async |_, _, value| reply.push_bulk(value).await).await?;
    Ok(reply.finish())
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
async fn hscan(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    scan(ctx, arguments, Kind::Hash, Some(bulk)).await
}

/// `HRANDFIELD key [count [WITHVALUES]]`
async fn hrandfield(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    random(ctx, key, Kind::Hash, "WITHVALUES", bulk, rest).await
}

/// Runs `HRANDFIELD` or `ZRANDMEMBER`. The option `with` asks for the values, which `shown` formats.
pub(crate) async fn random(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    with: &str,
    shown: fn(&[u8]) -> Reply,
    options: &[Bytes],
) -> Result<Reply, Reply> {
    let count = options.first().map(|count| number(count).ok_or_else(errors::not_an_integer)).transpose()?;
    let with_values = match options {
        [] | [_] => false,
        [_, option] if option.eq_ignore_ascii_case(with.as_bytes()) => true,
        _ => return Err(errors::syntax()),
    };
    draw(ctx, key, kind, count, with_values.then_some(shown)).await
}

/// Picks random names from a collection, with their values if `shown` is given. A negative count allows repeats.
pub(crate) async fn draw(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    count: Option<i64>,
    shown: Option<fn(&[u8]) -> Reply>,
) -> Result<Reply, Reply> {
    let (hasher, wanted) = (RandomState::new(), u32::try_from(count.unwrap_or(1).unsigned_abs()).unwrap_or(u32::MAX));
    // Repeats are drawn from a larger sample, so that they are about as rare as in the whole collection.
    let sampled = if count.is_some_and(|count| count < -1) { wanted.max(REPEATS_SAMPLE) } else { wanted };
    let (read, mut fields) = (Pages::sample(ctx, key, kind, sampled, hasher.hash_one(())).await?, Vec::new());
    let keep = async |page: &Bytes, name: &[u8], value: &[u8]| {
        fields.push((page.slice_ref(name), page.slice_ref(value)));
        Ok(())
    };
    read.for_each(keep).await?;
    let mut fields: Vec<(&[u8], &[u8])> = fields.iter().map(|(name, value)| (&name[..], &value[..])).collect();
    let random = |turn: usize, below: usize| (hasher.hash_one(turn) % below as u64) as usize;
    let Some(count) = count else {
        return Ok(if fields.is_empty() { Reply::Nil } else { bulk(fields[random(0, fields.len())].0) });
    };
    let (repeats, wanted) =
        (count < 0 && !fields.is_empty(), usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX));
    if repeats && wanted > REPEATED_MAX {
        return Err(Reply::err("value is out of range"));
    }
    let wanted = if repeats { wanted } else { wanted.min(fields.len()) };
    let mut reply = ReplyBuilder::new(ctx, if shown.is_some() { Shape::Pairs } else { Shape::Array });
    for turn in 0..wanted {
        let (name, value) = if repeats {
            fields[random(turn, fields.len())]
        } else {
            let other = turn + random(turn, fields.len() - turn);
            fields.swap(turn, other);
            fields[turn]
        };
        match shown {
            Some(shown) => reply.push_pair(name, &shown(value)).await?,
            None => reply.push_bulk(name).await?,
        }
    }
    Ok(reply.finish())
}

/// `HINCRBYFLOAT key field increment`: reads, adds and writes, and retries if the field changed in between.
async fn hincrbyfloat(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, field, amount) = (&arguments[0], &arguments[1], &arguments[2]);
    let more = decimal(amount).ok_or_else(|| Reply::err("value is not a valid float"))?;
    if !more.is_finite() {
        return Err(Reply::err("value is NaN or Infinity"));
    }
    let read = values(ctx, key, Kind::Hash, std::slice::from_ref(field)).await?;
    let mut before = read.into_iter().next().flatten();
    loop {
        let number = before.as_ref().map_or(Some(0.0), |before| decimal(before));
        let after = number.ok_or_else(|| Reply::err("hash value is not a float"))? + more;
        if !after.is_finite() {
            return Err(Reply::err("increment would produce NaN or Infinity"));
        }
        let after = sum(after, [before.as_deref().unwrap_or_default(), amount]);
        let change = MutationOp::Swap { name: field, before: before.as_deref(), after: after.as_bytes() };
        match mutate(ctx, key, Kind::Hash, change).await? {
            MutationResult::Taken(there) => before = there.into_iter().next().map(Bytes::from),
            _ => return Ok(Reply::bulk(after)),
        }
    }
}

/// Whether the count after the key is negative. Names may then repeat, so the stored value does not bound the reply.
pub(super) fn has_negative_count(arguments: &[Bytes]) -> bool {
    arguments.get(1).is_some_and(|count| count.starts_with(b"-"))
}
