//! Set commands: `SADD`, `SMEMBERS`, `SPOP` and others. Unions, intersections and differences are in `set_algebra`.

use crate::commands::events::{EventClass, EventOn, KeyEvent};
use crate::commands::row::{Command, FIRST_KEY, KeyCommand, Reads, TWO_KEYS, WriteOrder, handler};
use crate::commands::{hashes, split_key};
use crate::exec::context::Context;
use crate::exec::mutation::{added, changed, counted, mutate, names, query, scan, unexpected_reply, value, values};
use crate::exec::pages::Pages;
use crate::exec::read_batches::Footprint;
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::single_op::SingleOp;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape};
use bytes::Bytes;
use meshwork_core::value::mutation::Draw;
use meshwork_core::value::{Kind, MutationOp, MutationResult, PutCondition, Query};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("SADD", -3, FIRST_KEY, KeyCommand::Single(sadd), "Add members, and count the new ones")
        .reads(Reads::Nothing)
        .event(EventClass::Set, "sadd", EventOn::NonZero),
    Command::read("SCARD", 2, FIRST_KEY, KeyCommand::Single(scard), "Count the members").reads(Reads::Nothing),
    Command::read("SISMEMBER", 3, FIRST_KEY, KeyCommand::Single(sismember), "Tell whether a member is there")
        .reads(Reads::Nothing),
    Command::read("SMEMBERS", 2, FIRST_KEY, handler!(smembers), "Return all members").reads(Reads::Collection),
    Command::read("SMISMEMBER", -3, FIRST_KEY, handler!(smismember), "Tell which members are there")
        .reads(Reads::Element),
    Command::write("SMOVE", 4, TWO_KEYS, handler!(smove), "Move a member to another set")
        .reads(Reads::Collection)
        .atomic()
        .events(&["srem", "sadd"], smove_events),
    Command::write("SPOP", -2, FIRST_KEY, handler!(spop), "Remove random members and return them")
        .order(WriteOrder::Conditional)
        .reads(Reads::ByArguments(spop_footprint))
        .event(EventClass::Set, "spop", EventOn::NonEmpty),
    Command::read("SRANDMEMBER", -2, FIRST_KEY, handler!(srandmember), "Return random members")
        .reads(Reads::Collection)
        .unbounded_if(hashes::has_negative_count),
    Command::write("SREM", -3, FIRST_KEY, KeyCommand::Single(srem), "Remove members").reads(Reads::Nothing).event(
        EventClass::Set,
        "srem",
        EventOn::NonZero,
    ),
    Command::read("SSCAN", -3, FIRST_KEY, handler!(sscan), "Return members that match a pattern")
        .reads(Reads::Collection),
];

/// `SADD key member …`
pub(crate) fn sadd(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let pairs = arguments[1..].iter().map(|member| (&**member, &[][..])).collect();
    Ok(SingleOp { kind: Kind::Set, op: MutationOp::Put { pairs, only: PutCondition::default() }, to_reply: added })
}

/// `SREM key member …`
pub(crate) fn srem(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let op = MutationOp::Remove(arguments[1..].iter().map(|member| &**member).collect());
    Ok(SingleOp { kind: Kind::Set, op, to_reply: changed })
}

/// `SCARD key`
pub(crate) fn scard(_arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    Ok(SingleOp { kind: Kind::Set, op: MutationOp::Query(Query::Count), to_reply: counted })
}

/// `SISMEMBER key member`
pub(crate) fn sismember(arguments: &[Bytes]) -> Result<SingleOp<'_>, Reply> {
    let to_reply = |answer| Ok(Reply::Integer(i64::from(value(answer)?.is_some())));
    Ok(SingleOp { kind: Kind::Set, op: MutationOp::Query(Query::Values(vec![&*arguments[1]])), to_reply })
}

/// `SMISMEMBER key member …`
pub(crate) async fn smismember(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let found = values(ctx, key, Kind::Set, rest).await?;
    Ok(Reply::Array(found.into_iter().map(|value| Reply::Integer(i64::from(value.is_some()))).collect()))
}

/// `SMEMBERS key`
pub(crate) async fn smembers(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (set, mut reply) = (Pages::read(ctx, &arguments[0], Kind::Set).await?, ReplyBuilder::new(ctx, Shape::Set));
    set.for_each(async |_, member, _| reply.push_bulk(member).await).await?;
    Ok(reply.finish())
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
async fn sscan(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    scan(ctx, arguments, Kind::Set, None).await
}

/// `SPOP key [count]`
async fn spop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let positive = || Reply::err("value is out of range, must be positive");
    let count = match rest {
        [count] => Some(number(count).filter(|count| *count >= 0).ok_or_else(positive)?),
        _ => count(rest)?,
    };
    let most = u32::try_from(count.unwrap_or(1)).unwrap_or(u32::MAX);
    let taken = match mutate(ctx, key, Kind::Set, MutationOp::Take { count: most, draw: Draw::Random }).await? {
        MutationResult::Taken(taken) => taken,
        other => return Err(unexpected_reply(&other)),
    };
    let mut taken = taken.into_iter().map(|member| Reply::Bulk(member.into()));
    Ok(if count.is_some() { Reply::Set(taken.collect()) } else { taken.next().unwrap_or(Reply::Nil) })
}

/// `SRANDMEMBER key [count]`
async fn srandmember(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    hashes::draw(ctx, key, Kind::Set, count(rest)?, None).await
}

/// `SMOVE source destination member`
async fn smove(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (from, to, member) = (&arguments[0], &arguments[1], &arguments[2]);
    let is_there = values(ctx, from, Kind::Set, std::slice::from_ref(member)).await?[0].is_some();
    if !is_there && query(ctx, from, Kind::Set, Query::Count).await? == MutationResult::Count(Some(0)) {
        return Ok(Reply::Integer(0));
    }
    // Redis rejects a destination of another type even if there is nothing to move.
    values(ctx, to, Kind::Set, std::slice::from_ref(member)).await?;
    if !is_there || from == to {
        return Ok(Reply::Integer(i64::from(is_there)));
    }
    let pairs = vec![(&member[..], &[][..])];
    mutate(ctx, to, Kind::Set, MutationOp::Put { pairs: pairs.into(), only: PutCondition::default() }).await?;
    let (_, removed) = names(&mutate(ctx, from, Kind::Set, MutationOp::Remove(vec![&member[..]])).await?)?;
    Ok(Reply::number(removed))
}

fn smove_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    vec![KeyEvent::new(EventClass::Set, "srem", &arguments[0]), KeyEvent::new(EventClass::Set, "sadd", &arguments[1])]
}

/// `SPOP` reads one member, unless it has a count.
fn spop_footprint(arguments: &[Bytes]) -> Option<Footprint> {
    Some(if arguments.len() == 1 { Footprint::Element } else { Footprint::Collection })
}

fn count(arguments: &[Bytes]) -> Result<Option<i64>, Reply> {
    match arguments {
        [] => Ok(None),
        [count] => number(count).map(Some).ok_or_else(errors::not_an_integer),
        _ => Err(errors::syntax()),
    }
}
