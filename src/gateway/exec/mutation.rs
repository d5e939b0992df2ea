//! Mutations and queries of typed values, such as hashes, lists and streams, and helpers that convert their results.
//!
//! Both run at the first live owner of the key, so the value does not travel to the gateway. `pages` reads a
//! whole value for the commands that need all of it.

use crate::exec::context::{Context, Expiry};
use crate::exec::pages::page;
use crate::exec::snapshot::whole_query;
use crate::resp::cursor::Cursor;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use crate::resp::{errors, glob};
use bytes::Bytes;
use meshwork_client::{Entry, Error, ErrorKind, QuorumInfo};
use meshwork_core::value::large::{Page, PartQuery};
use meshwork_core::value::{Kind, Mutation, MutationOp, MutationResult, Query, Typed};
use std::{collections::BTreeMap, sync::atomic::Ordering};

/// The default `COUNT` of `HSCAN`, `SSCAN` and `ZSCAN`, as in Redis.
const SCAN_COUNT: u32 = 10;
/// A long read takes this multiple of its turns: their result, and the reply.
pub(super) const TURN_FOOTPRINT: usize = 2;

/// Reads the stored bytes of a key of any type. Of a large collection that may be only its header.
pub(crate) async fn bytes_of(ctx: &Context<'_>, key: &Bytes) -> Result<Option<Bytes>, Reply> {
    Ok(ctx.entry(key).await?.map(|entry| entry.value).inspect(|value| ctx.account.record_value(value.len())))
}

/// Runs a mutation or query on the draft, or else at the key's first live owner. A value that it creates gets `expiry`.
async fn send(
    ctx: &Context<'_>,
    key: &Bytes,
    mutation: &Mutation<'_>,
    expiry: Expiry,
) -> Result<(MutationResult, QuorumInfo), Error> {
    complete(ctx, key, mutation, send_turn(ctx, key, mutation, expiry).await?).await
}

/// The whole result of a mutation, given that of its first turn.
pub(crate) async fn complete(
    ctx: &Context<'_>,
    key: &Bytes,
    mutation: &Mutation<'_>,
    first: (MutationResult, QuorumInfo),
) -> Result<(MutationResult, QuorumInfo), Error> {
    let (MutationResult::Partial { done, rest }, worth) = first else { return Ok(first) };
    let whole = match &mutation.change {
        // Most queries end with their first turn, so only the others take a snapshot, and start again.
        MutationOp::Query(query) if ctx.drafts.is_none() => {
            drop(done);
            Box::pin(whole_query(ctx, key, mutation.kind, query)).await?
        }
        _ => Box::pin(send_rest(ctx, key, *done, rest)).await?,
    };
    Ok((whole, worth))
}

/// The error of a read whose turns exceed the memory of one reply.
pub(super) fn no_memory(ctx: &Context<'_>) -> Error {
    let text = format!("the reply needs more than {} MiB of memory", ctx.account.reply_max() >> 20);
    Error::new(ErrorKind::TooLarge, text).with_hint("ask for less at a time, or raise memory.limit")
}

/// Runs the remaining turns of a long change, or of a query on a draft, and adds their results to `result`.
async fn send_rest(
    ctx: &Context<'_>,
    key: &Bytes,
    mut result: MutationResult,
    rest: Vec<u8>,
) -> Result<MutationResult, Error> {
    let (mut rest, mut charge) = (Some(rest), ctx.account.charge());
    while let Some(mutation) = rest.as_deref().and_then(Mutation::decode) {
        ctx.account.yield_if_due().await;
        let turn = async {
            let (later, next) = send_turn(ctx, key, &mutation, Expiry::Default).await?.0.split();
            let has_memory = charge.add(TURN_FOOTPRINT * later.memory()).await.is_ok();
            Ok::<_, Error>((later, next, has_memory))
        };
        // The elements that earlier turns have popped must reach the client.
        let has_popped = ctx.drafts.is_none() && matches!(result, MutationResult::Taken(_));
        let (later, next, has_memory) = match turn.await {
            Err(_) if has_popped => break,
            Err(error) if ctx.drafts.is_none() => return Err(error.with_maybe_applied(true)),
            turn => turn?,
        };
        if !has_memory && !has_popped {
            return Err(no_memory(ctx));
        }
        result.append(later);
        rest = next.filter(|_| has_memory);
    }
    Ok(result)
}

/// As `send`, for one turn.
async fn send_turn(
    ctx: &Context<'_>,
    key: &Bytes,
    mutation: &Mutation<'_>,
    expiry: Expiry,
) -> Result<(MutationResult, QuorumInfo), Error> {
    match (ctx.drafts, expiry) {
        (Some(drafts), _) => {
            let done = drafts.mutate(ctx.namespace, key, mutation, expiry.ttl()).await;
            done.map(|result| (result, QuorumInfo::default()))
        }
        (None, Expiry::After(_) | Expiry::At(_) | Expiry::Never) => {
            Box::pin(ctx.namespace.edit_with_ttl(key, mutation, expiry.ttl())).await
        }
        (None, Expiry::Default | Expiry::Keep | Expiry::Past) => ctx.namespace.edit(key, mutation).await,
    }
}

/// Applies a mutation at the first live owner of the key.
pub(crate) async fn mutate(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    change: MutationOp<'_>,
) -> Result<MutationResult, Reply> {
    try_mutate(ctx, key, kind, change).await.map_err(|error| errors::from_mesh(&error))
}

/// Like `mutate`, but returns the error of the client library.
pub(crate) async fn try_mutate(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    change: MutationOp<'_>,
) -> Result<MutationResult, Error> {
    let mutation = Mutation { kind, change };
    let done = send(ctx, key, &mutation, Expiry::Default).await;
    ctx.record_mutation(key, &mutation, &done);
    let (answer, worth) = done?;
    ctx.acks.store(worth.acks, Ordering::Relaxed);
    Ok(answer)
}

/// Runs a query at the first live owner of the key, which sends only the result.
pub(crate) async fn query(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    query: Query<'_>,
) -> Result<MutationResult, Reply> {
    let mutation = Mutation { kind, change: MutationOp::Query(query) };
    send(ctx, key, &mutation, Expiry::Default)
        .await
        .map(|(answer, _)| answer)
        .map_err(|error| errors::from_mesh(&error))
}

/// Reads the values of these fields or members, in the given order.
pub(crate) async fn values(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    names: &[Bytes],
) -> Result<Vec<Option<Bytes>>, Reply> {
    let mut by_name: BTreeMap<&[u8], Option<Bytes>> = BTreeMap::new();
    for name in names {
        by_name.insert(name, None);
        ctx.account.tick().await;
    }
    match query(ctx, key, kind, Query::Values(by_name.keys().copied().collect())).await? {
        MutationResult::Values(values) if values.len() == by_name.len() => {
            by_name.values_mut().zip(values).for_each(|(slot, value)| *slot = value.map(Bytes::from));
            let mut found = Vec::with_capacity(names.len());
            for name in names {
                found.push(by_name[&**name].clone());
                ctx.account.tick().await;
            }
            Ok(found)
        }
        other => Err(unexpected_reply(&other)),
    }
}

/// Runs a query for a count or a rank.
pub(crate) async fn count(ctx: &Context<'_>, key: &Bytes, kind: Kind, what: Query<'_>) -> Result<Reply, Reply> {
    counted(query(ctx, key, kind, what).await?)
}

/// The reply for a count or a rank.
pub(crate) fn counted(answer: MutationResult) -> Result<Reply, Reply> {
    match answer {
        MutationResult::Count(count) => Ok(count.map_or(Reply::Nil, Reply::number)),
        other => Err(unexpected_reply(&other)),
    }
}

/// The value from a query for one name.
pub(crate) fn value(answer: MutationResult) -> Result<Option<Bytes>, Reply> {
    match answer {
        MutationResult::Values(values) => Ok(values.into_iter().next().flatten().map(Bytes::from)),
        other => Err(unexpected_reply(&other)),
    }
}

/// The error for a result whose type does not match the request.
pub(crate) fn unexpected_reply(answer: &MutationResult) -> Reply {
    Reply::err(format_args!("the node's answer does not fit the command, upgrade the nodes: {answer:?}"))
}

/// The number of names added, and the number changed or removed.
pub(crate) fn names(answer: &MutationResult) -> Result<(u64, u64), Reply> {
    match answer {
        MutationResult::Names { added, changed } => Ok((*added, *changed)),
        other => Err(unexpected_reply(other)),
    }
}

/// Replies with the number of names added.
pub(crate) fn added(answer: MutationResult) -> Result<Reply, Reply> {
    names(&answer).map(|(added, _)| Reply::number(added))
}

/// Replies with the number of names changed or removed.
pub(crate) fn changed(answer: MutationResult) -> Result<Reply, Reply> {
    names(&answer).map(|(_, changed)| Reply::number(changed))
}

/// The value of an entry as a string; `WRONGTYPE` for a typed value.
pub(crate) fn string(entry: Option<&Entry>) -> Result<Option<&Bytes>, Reply> {
    match entry {
        Some(entry) if Kind::of_value(&entry.value).is_some() => Err(errors::wrong_type()),
        entry => Ok(entry.map(|entry| &entry.value)),
    }
}

/// Copies a borrowed name or value into a reply.
pub(crate) fn bulk(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

/// The options of `HSCAN`, `SSCAN` and `ZSCAN`. A collection that is not large comes in one reply.
struct Scan<'a> {
    cursor: Cursor,
    count: u32,
    pattern: Option<&'a Bytes>,
    /// `NOVALUES` or `NOSCORES` was given.
    only_names: bool,
}

impl<'a> Scan<'a> {
    /// Parses the arguments after the key.
    fn new(kind: Kind, arguments: &'a [Bytes]) -> Result<Self, Reply> {
        let digits =
            std::str::from_utf8(&arguments[0]).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        let cursor = digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| Reply::err("invalid cursor"))?;
        let cursor = Cursor::of_elements(cursor);
        let mut count = SCAN_COUNT;
        let (mut pattern, mut only_names, mut options) = (None, false, arguments[1..].iter());
        while let Some(option) = options.next() {
            match (option.to_ascii_uppercase().as_slice(), kind) {
                (b"NOVALUES", Kind::Hash) | (b"NOSCORES", Kind::SortedSet) => only_names = true,
                (b"NOVALUES", _) => return Err(Reply::err("NOVALUES option can only be used in HSCAN")),
                (b"NOSCORES", _) => return Err(Reply::err("NOSCORES option can only be used in ZSCAN")),
                (b"MATCH", _) => pattern = Some(options.next().ok_or_else(errors::syntax)?),
                (b"COUNT", _) => match number(options.next().ok_or_else(errors::syntax)?) {
                    Some(given @ 1..) => count = u32::try_from(given).unwrap_or(u32::MAX),
                    Some(_) => return Err(errors::syntax()),
                    None => return Err(errors::not_an_integer()),
                },
                _ => return Err(errors::syntax()),
            }
        }
        Ok(Self { cursor, count, pattern, only_names })
    }

    /// Reads a page, and replies with the next cursor and the matching names. `shown` formats their values.
    async fn run(self, ctx: &Context<'_>, key: &Bytes, kind: Kind, shown: Option<Shown>) -> Result<Reply, Reply> {
        let shown = shown.filter(|_| !self.only_names);
        let is_wanted = |name: &[u8]| self.pattern.is_none_or(|pattern| glob::matches(pattern, name));
        let (mut from, mut items) = (self.cursor.position(), Vec::new());
        let next = loop {
            let asked = PartQuery::Page { from: &from.to_be_bytes(), most: self.count };
            let mut add = |name: &[u8], value: &[u8]| {
                if is_wanted(name) {
                    items.extend(std::iter::once(bulk(name)).chain(shown.map(|it| it(value))));
                }
            };
            let Page { value, next } = page(query(ctx, key, kind, Query::Part(asked)).await?)?;
            Typed::decode(&value).iter().flat_map(Typed::iter).for_each(|(name, value)| add(name, value));
            let next = next.try_into().ok();
            let Some(next) = next.map(u64::from_be_bytes) else { break 0 };
            match self.cursor.advanced_to(next) {
                Some(cursor) => break cursor,
                None => from = next,
            }
        };
        Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(items)]))
    }
}

/// Formats the value of a field, or the score of a member.
type Shown = fn(&[u8]) -> Reply;

/// Runs `HSCAN`, `SSCAN` or `ZSCAN`. The first argument is the key.
pub(crate) async fn scan(
    ctx: &Context<'_>,
    arguments: &[Bytes],
    kind: Kind,
    shown: Option<Shown>,
) -> Result<Reply, Reply> {
    Scan::new(kind, &arguments[1..])?.run(ctx, &arguments[0], kind, shown).await
}

/// Applies a mutation. A value that it creates gets `expiry`. A separate call for the expiry could
/// fail, or apply to another value.
pub(crate) async fn mutate_with_ttl(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    change: MutationOp<'_>,
    expiry: Expiry,
) -> Result<MutationResult, Reply> {
    let done = send(ctx, key, &Mutation { kind, change }, expiry).await;
    let (answer, worth) = done.map_err(|error| errors::from_mesh(&error))?;
    ctx.acks.store(worth.acks, Ordering::Relaxed);
    Ok(answer)
}
