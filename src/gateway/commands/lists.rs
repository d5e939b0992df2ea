//! List commands: `LPUSH`, `LPOP`, `LRANGE`, `LMOVE` and others. The blocking variants are in `blocking`.

use crate::commands::events::{EventClass, EventOn, KeyEvent};
use crate::commands::row::{Command, FIRST_KEY, Reads, TWO_KEYS, WriteOrder, handler};
use crate::commands::split_key;
use crate::exec::context::Context;
use crate::exec::mutation::{bytes_of, count, mutate, names, query, unexpected_reply};
use crate::exec::read_batches::Footprint;
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::{End, Kind, ListChange, MutationOp, MutationResult, Query};

/// `LPOS` reads so many elements at a time, more with each window.
const SEARCH_WINDOW: std::ops::RangeInclusive<i64> = 32..=500;

pub(super) const COMMANDS: &[Command] = &[
    Command::read("LINDEX", 3, FIRST_KEY, handler!(lindex), "Return the element at an index").reads(Reads::Element),
    Command::write("LINSERT", 5, FIRST_KEY, handler!(linsert), "Add an element beside another one")
        .order(WriteOrder::Conditional)
        .reads(Reads::Nothing)
        .event(EventClass::List, "linsert", EventOn::Positive),
    Command::read("LLEN", 2, FIRST_KEY, handler!(llen), "Count the elements").reads(Reads::Nothing),
    Command::write("LMOVE", 5, TWO_KEYS, handler!(lmove), "Move an element to another list")
        .reads(Reads::Element)
        .atomic()
        .events(&["lpush", "rpush", "lpop", "rpop"], lmove_events),
    Command::write("LPOP", -2, FIRST_KEY, handler!(lpop), "Remove the first elements and return them")
        .order(WriteOrder::Conditional)
        .reads(Reads::ByArguments(pop_footprint))
        .event(EventClass::List, "lpop", EventOn::NonEmpty),
    Command::read("LPOS", -3, FIRST_KEY, handler!(lpos), "Return the index of an element"),
    Command::write("LPUSH", -3, FIRST_KEY, handler!(lpush), "Add elements at the front").reads(Reads::Nothing).event(
        EventClass::List,
        "lpush",
        EventOn::Success,
    ),
    Command::write("LPUSHX", -3, FIRST_KEY, handler!(lpushx), "Add elements at the front of a list that is there")
        .order(WriteOrder::Conditional)
        .reads(Reads::Nothing)
        .event(EventClass::List, "lpush", EventOn::NonZero),
    Command::read("LRANGE", 4, FIRST_KEY, handler!(lrange), "Return elements by index"),
    Command::write("LREM", 4, FIRST_KEY, handler!(lrem), "Remove elements with this value")
        .reads(Reads::Nothing)
        .event(EventClass::List, "lrem", EventOn::NonZero),
    Command::write("LSET", 4, FIRST_KEY, handler!(lset), "Replace the element at an index")
        .reads(Reads::Nothing)
        .event(EventClass::List, "lset", EventOn::Success),
    Command::write("LTRIM", 4, FIRST_KEY, handler!(ltrim), "Remove elements outside a range")
        .reads(Reads::Nothing)
        .event(EventClass::List, "ltrim", EventOn::Success),
    Command::write("RPOP", -2, FIRST_KEY, handler!(rpop), "Remove the last elements and return them")
        .order(WriteOrder::Conditional)
        .reads(Reads::ByArguments(pop_footprint))
        .event(EventClass::List, "rpop", EventOn::NonEmpty),
    Command::write("RPOPLPUSH", 3, TWO_KEYS, handler!(rpoplpush), "Move the last element to the front of another list")
        .reads(Reads::Element)
        .atomic()
        .events(&["lpush", "rpop"], rpoplpush_events),
    Command::write("RPUSH", -3, FIRST_KEY, handler!(rpush), "Add elements at the end").reads(Reads::Nothing).event(
        EventClass::List,
        "rpush",
        EventOn::Success,
    ),
    Command::write("RPUSHX", -3, FIRST_KEY, handler!(rpushx), "Add elements at the end of a list that is there")
        .order(WriteOrder::Conditional)
        .reads(Reads::Nothing)
        .event(EventClass::List, "rpush", EventOn::NonZero),
];

/// `LPUSH key element …`
async fn lpush(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    push_all(ctx, arguments, End::First, false).await
}

/// `RPUSH key element …`
async fn rpush(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    push_all(ctx, arguments, End::Last, false).await
}

/// `LPUSHX key element …`
async fn lpushx(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    push_all(ctx, arguments, End::First, true).await
}

/// `RPUSHX key element …`
async fn rpushx(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    push_all(ctx, arguments, End::Last, true).await
}

/// Pushes the elements that follow the key; with `present`, only if the list exists.
async fn push_all(ctx: &Context<'_>, arguments: &[Bytes], end: End, present: bool) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let values = rest.iter().map(|value| &**value).collect();
    push(ctx, key, ListChange::Push { end, present, values }).await.map(Reply::Integer)
}

/// `LPOP key [count]`
async fn lpop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    pop(ctx, "lpop", End::First, arguments).await
}

/// `RPOP key [count]`
async fn rpop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    pop(ctx, "rpop", End::Last, arguments).await
}

async fn pop(ctx: &Context<'_>, name: &str, end: End, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let most = match rest {
        [] => None,
        [most] => Some(
            number(most)
                .and_then(|most| u64::try_from(most).ok())
                .ok_or_else(|| Reply::err("value is out of range, must be positive"))?,
        ),
        _ => return Err(errors::arity(name)),
    };
    let most = most.map(|most| u32::try_from(most).unwrap_or(u32::MAX));
    let taken = take(ctx, key, end, most.unwrap_or(1)).await?;
    Ok(match (taken, most) {
        (None, None) => Reply::Nil,
        (None, Some(_)) => Reply::NullArray,
        (Some(taken), Some(_)) => Reply::Array(taken.into_iter().map(Reply::Bulk).collect()),
        (Some(taken), None) => taken.into_iter().next().map_or(Reply::Nil, Reply::Bulk),
    })
}

/// A pop reads one element, unless it has a count.
pub(super) fn pop_footprint(arguments: &[Bytes]) -> Option<Footprint> {
    Some(if arguments.len() == 1 { Footprint::Element } else { Footprint::Value })
}

/// `LLEN key`
pub(crate) async fn llen(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let key = &arguments[0];
    count(ctx, key, Kind::List, Query::Count).await
}

/// `LINDEX key index`
pub(crate) async fn lindex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let Some(index) = number(&rest[0]) else { return Err(bad_index_error(ctx, key, Reply::Nil).await) };
    Ok(items(ctx, key, index, index).await?.next().unwrap_or(Reply::Nil))
}

/// `LRANGE key start stop`
pub(crate) async fn lrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (first, last) = ends(rest)?;
    let items = items(ctx, key, first, last).await?;
    ReplyBuilder::array(ctx, items).await
}

/// `LINSERT key BEFORE|AFTER pivot element`
async fn linsert(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let after = match rest[0].to_ascii_uppercase().as_slice() {
        b"BEFORE" => false,
        b"AFTER" => true,
        _ => return Err(errors::syntax()),
    };
    let change = ListChange::Insert { after, pivot: &rest[1], value: &rest[2] };
    change_to_number(ctx, key, change).await.map(Reply::Integer)
}

/// `LSET key index element`
async fn lset(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let no_key = || Reply::err("no such key");
    let Some(index) = number(&rest[0]) else { return Err(bad_index_error(ctx, key, no_key()).await) };
    match change_to_number(ctx, key, ListChange::Set { index, value: &rest[1] }).await? {
        1 => Ok(Reply::OK),
        0 => Err(Reply::err("index out of range")),
        _ => Err(no_key()),
    }
}

/// `LREM key count element`
pub(crate) async fn lrem(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let count = number(&rest[0]).ok_or_else(errors::not_an_integer)?;
    let change = ListChange::Remove { count, value: &rest[1] };
    Ok(Reply::number(names(&mutate(ctx, key, Kind::List, MutationOp::List(change)).await?)?.1))
}

/// `LTRIM key start stop`
pub(crate) async fn ltrim(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (first, last) = ends(rest)?;
    mutate(ctx, key, Kind::List, MutationOp::List(ListChange::Keep { first, last })).await.map(|_| Reply::OK)
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
async fn lmove(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (from, to) = (end(&rest[1])?, end(&rest[2])?);
    move_element(ctx, key, &rest[0], from, to).await
}

/// `RPOPLPUSH source destination`
async fn rpoplpush(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    move_element(ctx, key, &rest[0], End::Last, End::First).await
}

pub(super) fn lmove_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    let is_left = |at: usize| arguments[at].eq_ignore_ascii_case(b"LEFT");
    move_events(arguments, if is_left(2) { "lpop" } else { "rpop" }, if is_left(3) { "lpush" } else { "rpush" })
}

pub(super) fn rpoplpush_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    move_events(arguments, "rpop", "lpush")
}

fn move_events<'a>(arguments: &'a [Bytes], pop: &'static str, push: &'static str) -> Vec<KeyEvent<'a>> {
    vec![KeyEvent::new(EventClass::List, push, &arguments[1]), KeyEvent::new(EventClass::List, pop, &arguments[0])]
}

/// Parses `LEFT` or `RIGHT`.
pub(crate) fn end(word: &[u8]) -> Result<End, Reply> {
    match word.to_ascii_uppercase().as_slice() {
        b"LEFT" => Ok(End::First),
        b"RIGHT" => Ok(End::Last),
        _ => Err(errors::syntax()),
    }
}

fn ends(arguments: &[Bytes]) -> Result<(i64, i64), Reply> {
    number(&arguments[0]).zip(number(&arguments[1])).ok_or_else(errors::not_an_integer)
}

/// The error for an index that is not an integer. Redis checks first whether the list exists.
async fn bad_index_error(ctx: &Context<'_>, key: &Bytes, missing: Reply) -> Reply {
    match query(ctx, key, Kind::List, Query::Count).await {
        Ok(MutationResult::Count(Some(0))) => missing,
        Ok(_) => errors::not_an_integer(),
        Err(refused) => refused,
    }
}

async fn items(ctx: &Context<'_>, key: &Bytes, first: i64, last: i64) -> Result<impl Iterator<Item = Reply>, Reply> {
    match query(ctx, key, Kind::List, Query::Items(first, last)).await? {
        MutationResult::Taken(items) => Ok(items.into_iter().map(|item| Reply::Bulk(item.into()))),
        other => Err(unexpected_reply(&other)),
    }
}

async fn change_to_number(ctx: &Context<'_>, key: &Bytes, change: ListChange<'_>) -> Result<i64, Reply> {
    match mutate(ctx, key, Kind::List, MutationOp::List(change)).await? {
        MutationResult::Number(number) => Ok(number),
        other => Err(unexpected_reply(&other)),
    }
}

/// Pushes elements, and wakes a client that is blocked on the list.
async fn push(ctx: &Context<'_>, key: &Bytes, change: ListChange<'_>) -> Result<i64, Reply> {
    let pushed = change_to_number(ctx, key, change).await;
    // Wake after an error too, because the write may have been applied.
    ctx.wake(key);
    pushed
}

/// Pops up to `count` elements; `None` if the list does not exist.
pub(crate) async fn take(ctx: &Context<'_>, key: &Bytes, end: End, count: u32) -> Result<Option<Vec<Bytes>>, Reply> {
    match mutate(ctx, key, Kind::List, MutationOp::List(ListChange::Pop { end, count })).await? {
        MutationResult::Taken(taken) => Ok(Some(taken.into_iter().map(Bytes::from).collect())),
        MutationResult::Count(None) => Ok(None),
        other => Err(unexpected_reply(&other)),
    }
}

/// Pushes elements in the given order.
pub(crate) async fn add<'a>(
    ctx: &Context<'_>,
    key: &Bytes,
    end: End,
    values: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), Reply> {
    let values = values.into_iter().map(|value| &**value).collect();
    push(ctx, key, ListChange::Push { end, present: false, values }).await.map(|_| ())
}

/// Moves one element to another list, and replies with it. It runs in a transaction.
pub(crate) async fn move_element(
    ctx: &Context<'_>,
    from: &Bytes,
    to: &Bytes,
    first: End,
    last: End,
) -> Result<Reply, Reply> {
    if from == to {
        return match mutate(ctx, from, Kind::List, MutationOp::List(ListChange::Turn { from: first, to: last })).await?
        {
            MutationResult::Taken(taken) => {
                Ok(taken.into_iter().next().map_or(Reply::Nil, |value| Reply::Bulk(value.into())))
            }
            other => Err(unexpected_reply(&other)),
        };
    }
    // An empty source must not make the transaction depend on the target.
    let Some(source) = ctx.metadata(from).await? else { return Ok(Reply::Nil) };
    // An error must come before the pop, because a transaction keeps the earlier writes of a failed command.
    if [Some(source), ctx.metadata(to).await?].iter().flatten().any(|it| Kind::of_value(&it.value) != Some(Kind::List))
    {
        return Err(errors::wrong_type());
    }
    let Some(value) = take(ctx, from, first, 1).await?.and_then(|mut taken| taken.pop()) else { return Ok(Reply::Nil) };
    add(ctx, to, last, [&value]).await.map(|_| Reply::Bulk(value))
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(crate) async fn lpos(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, value, options) = (&arguments[0], &arguments[1], &arguments[2..]);
    let (mut rank, mut count, mut longest) = (1, None, 0);
    for option in options.chunks(2) {
        let [name, given] = option else { return Err(errors::syntax()) };
        let positive = |words| number(given).and_then(|it| usize::try_from(it).ok()).ok_or_else(|| Reply::err(words));
        match name.to_ascii_uppercase().as_slice() {
            b"RANK" => match number(given) {
                Some(0) => {
                    return Err(Reply::err(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
                         from the end of the list",
                    ));
                }
                Some(i64::MIN) | None => return Err(errors::not_an_integer()),
                Some(given) => rank = given,
            },
            b"COUNT" => count = Some(positive("COUNT can't be negative")?),
            b"MAXLEN" => longest = positive("MAXLEN can't be negative")?,
            _ => return Err(errors::syntax()),
        }
    }
    let passed = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let wanted = passed.saturating_add(count.map_or(1, |count| if count == 0 { usize::MAX } else { count }));
    let found = match bytes_of(ctx, key).await? {
        Some(list) => {
            let search = async |list: State<'_>| positions(ctx, list, value, rank < 0, [wanted, longest]).await;
            Box::pin(read_state(ctx, key, (Kind::List, &list), search)).await?
        }
        None => Vec::new(),
    };
    let mut found = found.into_iter().skip(passed).map(Reply::Integer);
    Ok(if count.is_some() { Reply::Array(found.collect()) } else { found.next().unwrap_or(Reply::Nil) })
}

/// The first `wanted` positions of `value` among the first `longest` elements of a list, or all for 0. It reads no
/// further than it must.
async fn positions(
    ctx: &Context<'_>,
    mut list: State<'_>,
    value: &[u8],
    is_from_end: bool,
    [wanted, longest]: [usize; 2],
) -> Result<Vec<i64>, Reply> {
    let length = match list.query(Query::Count).await? {
        MutationResult::Count(length) => length.unwrap_or(0).cast_signed(),
        other => return Err(unexpected_reply(&other)),
    };
    let end = i64::try_from(longest).ok().filter(|longest| *longest > 0).map_or(length, |longest| longest.min(length));
    let (mut found, mut seen) = (Vec::new(), 0);
    while seen < end && found.len() < wanted {
        let until = end.min(seen + seen.clamp(*SEARCH_WINDOW.start(), *SEARCH_WINDOW.end()));
        let first = if is_from_end { length - until } else { seen };
        let MutationResult::Taken(items) = list.query(Query::Items(first, first + until - seen - 1)).await? else {
            break;
        };
        let mut matches: Vec<i64> =
            (first..).zip(&items).filter(|(_, item)| *item == value).map(|(at, _)| at).collect();
        if is_from_end {
            matches.reverse();
        }
        found.extend(matches.into_iter().take(wanted - found.len()));
        seen = until;
        ctx.account.yield_if_due().await;
    }
    Ok(found)
}
