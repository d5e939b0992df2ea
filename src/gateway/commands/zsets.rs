//! Sorted set commands: `ZADD`, `ZRANGE`, `ZPOPMIN` and others.
//!
//! Unions, intersections and differences are in `set_algebra`, and the blocking pops are in `blocking`.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{Command, FIRST_KEY, Reads, TWO_KEYS, WriteOrder, handler};
use crate::commands::strings::counters;
use crate::commands::{filling, hashes, lists, split_key};
use crate::exec::context::Context;
use crate::exec::mutation::{count, counted, mutate, names, query, scan, unexpected_reply, values};
use crate::exec::reply_builder::{ReplyBuilder, SHORT_ELEMENTS};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape, decimal};
use bytes::Bytes;
use meshwork_core::limits::VALUE_BYTES_DEFAULT;
use meshwork_core::value::large::PartQuery;
use meshwork_core::value::mutation::{Draw, score, score_bytes};
use meshwork_core::value::query::By as Which;
use meshwork_core::value::{Kind, MutationOp, MutationResult, PutCondition, Query};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("ZADD", -4, FIRST_KEY, handler!(zadd), "Add members with scores")
        .order(WriteOrder::OptionsAt(2))
        .reads(Reads::Nothing)
        .event(EventClass::SortedSet, "zadd", EventOn::NonEmpty),
    Command::read("ZCARD", 2, FIRST_KEY, handler!(zcard), "Count the members").reads(Reads::Nothing),
    Command::read("ZCOUNT", 4, FIRST_KEY, handler!(zcount), "Count the members with such scores").reads(Reads::Nothing),
    Command::write("ZINCRBY", 4, FIRST_KEY, handler!(zincrby), "Add to a member's score").reads(Reads::Nothing).event(
        EventClass::SortedSet,
        "zincr",
        EventOn::NonEmpty,
    ),
    Command::read("ZLEXCOUNT", 4, FIRST_KEY, handler!(zlexcount), "Count the members with such names"),
    Command::read("ZMSCORE", -3, FIRST_KEY, handler!(zmscore), "Return the scores of several members")
        .reads(Reads::Element),
    Command::write(
        "ZPOPMAX",
        -2,
        FIRST_KEY,
        handler!(zpopmax),
        "Remove the members with the highest scores and return them",
    )
    .order(WriteOrder::Conditional)
    .reads(Reads::ByArguments(lists::pop_footprint))
    .event(EventClass::SortedSet, "zpopmax", EventOn::NonEmpty),
    Command::write(
        "ZPOPMIN",
        -2,
        FIRST_KEY,
        handler!(zpopmin),
        "Remove the members with the lowest scores and return them",
    )
    .order(WriteOrder::Conditional)
    .reads(Reads::ByArguments(lists::pop_footprint))
    .event(EventClass::SortedSet, "zpopmin", EventOn::NonEmpty),
    Command::read("ZRANDMEMBER", -2, FIRST_KEY, handler!(zrandmember), "Return random members")
        .unbounded_if(hashes::has_negative_count),
    Command::read("ZRANGE", -4, FIRST_KEY, handler!(zrange), "Return members by rank or score"),
    Command::read("ZRANGEBYLEX", -4, FIRST_KEY, handler!(zrangebylex), "Return members by name"),
    Command::read("ZRANGEBYSCORE", -4, FIRST_KEY, handler!(zrangebyscore), "Return members by score"),
    Command::write("ZRANGESTORE", -5, TWO_KEYS, handler!(zrangestore), "Store a range of a sorted set")
        .reads(Reads::Collection)
        .store_event(EventClass::SortedSet, "zrangestore", 1),
    Command::read("ZRANK", -3, FIRST_KEY, handler!(zrank), "Return the rank of a member").reads(Reads::Nothing),
    Command::write("ZREM", -3, FIRST_KEY, handler!(zrem), "Remove members").reads(Reads::Nothing).event(
        EventClass::SortedSet,
        "zrem",
        EventOn::NonZero,
    ),
    Command::write("ZREMRANGEBYLEX", 4, FIRST_KEY, handler!(zremrangebylex), "Remove members by name").event(
        EventClass::SortedSet,
        "zremrangebylex",
        EventOn::NonZero,
    ),
    Command::write("ZREMRANGEBYRANK", 4, FIRST_KEY, handler!(zremrangebyrank), "Remove members by rank").event(
        EventClass::SortedSet,
        "zremrangebyrank",
        EventOn::NonZero,
    ),
    Command::write("ZREMRANGEBYSCORE", 4, FIRST_KEY, handler!(zremrangebyscore), "Remove members by score")
        .reads(Reads::Nothing)
        .event(EventClass::SortedSet, "zremrangebyscore", EventOn::NonZero),
    Command::read("ZREVRANGE", -4, FIRST_KEY, handler!(zrevrange), "Return members by rank, the highest score first"),
    Command::read("ZREVRANGEBYLEX", -4, FIRST_KEY, handler!(zrevrangebylex), "Return members by name, the last first"),
    Command::read(
        "ZREVRANGEBYSCORE",
        -4,
        FIRST_KEY,
        handler!(zrevrangebyscore),
        "Return members by score, the highest first",
    ),
    Command::read(
        "ZREVRANK",
        -3,
        FIRST_KEY,
        handler!(zrevrank),
        "Return the rank of a member, the highest score first",
    )
    .reads(Reads::Nothing),
    Command::read("ZSCAN", -3, FIRST_KEY, handler!(zscan), "Return members that match a pattern"),
    Command::read("ZSCORE", 3, FIRST_KEY, handler!(zscore), "Return the score of a member").reads(Reads::Nothing),
];

/// A range that exceeds the default `value_max` is removed in parts of this many members, so that it blocks no shard.
const REMOVED_AT_ONCE: usize = 500;
/// The stored size of a member beside its name.
const MEMBER_BYTES: usize = 26;

/// The order in which members are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The lowest score first.
    Ascending,
    /// The highest score first.
    Descending,
}

/// The commands that read a range of a sorted set. `ZRANGE` selects order and kind of range by options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeCommand {
    Range,
    RevRange,
    RangeByScore,
    RevRangeByScore,
    RangeByLex,
    RevRangeByLex,
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member …`
pub(crate) async fn zadd(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let (mut only, mut counts_changes, mut raises, mut rest) = (PutCondition::default(), false, false, arguments);
    while let Some((option, after)) = rest.split_first() {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => only.absent = true,
            b"XX" => only.present = true,
            b"GT" => only.greater = true,
            b"LT" => only.less = true,
            b"CH" => counts_changes = true,
            b"INCR" => raises = true,
            _ => break,
        }
        rest = after;
    }
    if rest.is_empty() || !rest.len().is_multiple_of(2) {
        return Err(errors::syntax());
    }
    if only.absent && only.present {
        return Err(Reply::err("XX and NX options at the same time are not compatible"));
    }
    if u8::from(only.greater) + u8::from(only.less) + u8::from(only.absent) > 1 {
        return Err(Reply::err("GT, LT, and/or NX options at the same time are not compatible"));
    }
    if raises && rest.len() > 2 {
        return Err(Reply::err("INCR option supports a single increment-element pair"));
    }
    let scores = rest.as_chunks::<2>().0.iter().map(|pair| float(&pair[0])).collect::<Result<Vec<f64>, Reply>>()?;
    if raises {
        return increment_score(ctx, key, &rest[1], scores[0], only).await;
    }
    let scores: Vec<[u8; 8]> = scores.into_iter().map(score_bytes).collect();
    let pairs = rest.as_chunks::<2>().0.iter().zip(&scores).map(|(pair, score)| (&*pair[1], &score[..])).collect();
    let answer = mutate(ctx, key, Kind::SortedSet, MutationOp::Put { pairs, only }).await;
    // Wake after an error too, because the write may have been applied.
    ctx.wake(key);
    let (added, changed) = names(&answer?)?;
    Ok(Reply::number(if counts_changes { added + changed } else { added }))
}

/// `ZINCRBY key increment member`
async fn zincrby(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let amount = float(&rest[0])?;
    increment_score(ctx, key, &rest[1], amount, PutCondition::default()).await
}

/// `ZREM key member …`
pub(crate) async fn zrem(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let change = MutationOp::Remove(rest.iter().map(|name| &**name).collect());
    Ok(Reply::number(names(&mutate(ctx, key, Kind::SortedSet, change).await?)?.1))
}

/// `ZREMRANGEBYSCORE key min max`
async fn zremrangebyscore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (least, most) = (bound(&rest[0], true)?, bound(&rest[1], false)?);
    let change = MutationOp::RemoveScores { least, most };
    Ok(Reply::number(names(&mutate(ctx, key, Kind::SortedSet, change).await?)?.1))
}

/// `ZREMRANGEBYRANK key start stop`
async fn zremrangebyrank(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    remove_range(ctx, key, ranks(rest)?).await
}

/// `ZREMRANGEBYLEX key min max`
async fn zremrangebylex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    remove_range(ctx, key, By::Lex(LexRange::new(&rest[0], &rest[1])?)).await
}

/// Reads the members of a range, then removes them by name.
async fn remove_range(ctx: &Context<'_>, key: &Bytes, by: By) -> Result<Reply, Reply> {
    let (members, mut removed) = (Range::plain(by).members(ctx, key).await?, 0);
    let bytes: usize = members.iter().map(|(name, _)| MEMBER_BYTES + name.len()).sum();
    for members in
        members.chunks(if bytes > VALUE_BYTES_DEFAULT as usize { REMOVED_AT_ONCE } else { members.len().max(1) })
    {
        let change = MutationOp::Remove(members.iter().map(|(name, _)| &**name).collect());
        removed += names(&mutate(ctx, key, Kind::SortedSet, change).await?)?.1;
    }
    Ok(Reply::number(removed))
}

/// `ZPOPMIN key [count]`
async fn zpopmin(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    pop(ctx, key, Order::Ascending, rest).await
}

/// `ZPOPMAX key [count]`
async fn zpopmax(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    pop(ctx, key, Order::Descending, rest).await
}

/// `ZCARD key`
pub(crate) async fn zcard(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let key = &arguments[0];
    count(ctx, key, Kind::SortedSet, Query::Count).await
}

/// `ZCOUNT key min max`
pub(crate) async fn zcount(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (least, most) = (bound(&rest[0], true)?, bound(&rest[1], false)?);
    count(ctx, key, Kind::SortedSet, Query::CountScores { least, most }).await
}

/// `ZLEXCOUNT key min max`
async fn zlexcount(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let names = LexRange::new(&rest[0], &rest[1])?;
    counted(query(ctx, key, Kind::SortedSet, Query::Part(names.query(false, None))).await?)
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
async fn zscan(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    scan(ctx, arguments, Kind::SortedSet, Some(|value| Reply::bulk(decimal(score(value))))).await
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
async fn zrandmember(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let shown = |value: &[u8]| Reply::Double(score(value));
    hashes::random(ctx, key, Kind::SortedSet, "WITHSCORES", shown, rest).await
}

/// `ZRANK key member [WITHSCORE]`
async fn zrank(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    rank(ctx, Order::Ascending, arguments).await
}

/// `ZREVRANK key member [WITHSCORE]`
async fn zrevrank(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    rank(ctx, Order::Descending, arguments).await
}

async fn rank(ctx: &Context<'_>, order: Order, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let asked = Query::Rank { name: &rest[0], down: order == Order::Descending };
    let with_score = match &rest[1..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHSCORE") => true,
        _ => return Err(errors::syntax()),
    };
    let rank = count(ctx, key, Kind::SortedSet, asked).await?;
    if !with_score {
        return Ok(rank);
    }
    let found = values(ctx, key, Kind::SortedSet, &rest[..1]).await?.into_iter().next().flatten();
    Ok(match found {
        Some(value) if rank != Reply::Nil => Reply::Array(vec![rank, Reply::Double(score(&value))]),
        Some(_) | None => Reply::NullArray,
    })
}

/// `ZSCORE key member`
pub(crate) async fn zscore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    Ok(scores(ctx, arguments).await?.next().unwrap_or(Reply::Nil))
}

/// `ZMSCORE key member …`
async fn zmscore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::Array(scores(ctx, arguments).await?.collect()))
}

async fn scores(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<impl Iterator<Item = Reply>, Reply> {
    let (key, rest) = split_key(arguments);
    let found = values(ctx, key, Kind::SortedSet, rest).await?;
    Ok(found.into_iter().map(|value| value.map_or(Reply::Nil, |value| Reply::Double(score(&value)))))
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(crate) async fn zrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::Range, arguments).await
}

/// `ZREVRANGE key start stop [WITHSCORES]`
async fn zrevrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::RevRange, arguments).await
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(crate) async fn zrangebyscore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::RangeByScore, arguments).await
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
async fn zrevrangebyscore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::RevRangeByScore, arguments).await
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
async fn zrangebylex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::RangeByLex, arguments).await
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
async fn zrevrangebylex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    read_range(ctx, RangeCommand::RevRangeByLex, arguments).await
}

async fn read_range(ctx: &Context<'_>, command: RangeCommand, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let range = Range::new(command, rest)?;
    let members = range.members(ctx, key).await?;
    if members.len() <= SHORT_ELEMENTS {
        return Ok(members_reply(members, range.with_scores));
    }
    let mut reply = ReplyBuilder::new(ctx, if range.with_scores { Shape::Pairs } else { Shape::Array });
    for (name, score) in members {
        match range.with_scores {
            true => reply.push_pair(&name, &Reply::Double(score)).await?,
            false => reply.push_bulk(&name).await?,
        }
    }
    Ok(reply.finish())
}

/// `ZRANGESTORE destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
async fn zrangestore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    if rest[3..].iter().any(|option| option.eq_ignore_ascii_case(b"WITHSCORES")) {
        return Err(errors::syntax());
    }
    let range = Range::new(RangeCommand::Range, &rest[1..])?;
    filling::store_sorted_set(ctx, key, range.members(ctx, &rest[0]).await?).await
}

pub(crate) fn float(text: &[u8]) -> Result<f64, Reply> {
    counters::decimal(text).ok_or_else(|| Reply::err("value is not a valid float"))
}

/// Parses a score bound into an inclusive one. `(` excludes the given score.
fn bound(text: &[u8], is_least: bool) -> Result<f64, Reply> {
    let parse = |text| counters::decimal(text).ok_or_else(|| Reply::err("min or max is not a float"));
    match text.strip_prefix(b"(") {
        Some(text) if is_least => parse(text).map(f64::next_up),
        Some(text) => parse(text).map(f64::next_down),
        None => parse(text),
    }
}

async fn increment_score(
    ctx: &Context<'_>,
    key: &Bytes,
    name: &Bytes,
    amount: f64,
    only: PutCondition,
) -> Result<Reply, Reply> {
    let answer = mutate(ctx, key, Kind::SortedSet, MutationOp::Raise { name, amount, only }).await;
    ctx.wake(key);
    match answer? {
        MutationResult::Score(score) => Ok(score.map_or(Reply::Nil, Reply::Double)),
        MutationResult::NoNumber => Err(Reply::err("resulting score is not a number (NaN)")),
        other => Err(unexpected_reply(&other)),
    }
}

/// The reply for a list of members, with or without scores.
fn members_reply(members: Vec<(Vec<u8>, f64)>, with_scores: bool) -> Reply {
    if with_scores {
        let pair = |(name, score): (Vec<u8>, f64)| (Reply::Bulk(name.into()), Reply::Double(score));
        Reply::Pairs(members.into_iter().map(pair).collect())
    } else {
        Reply::Array(members.into_iter().map(|(name, _)| Reply::Bulk(name.into())).collect())
    }
}

/// `ZPOPMIN` and `ZPOPMAX`.
async fn pop(ctx: &Context<'_>, key: &Bytes, order: Order, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let count = match arguments {
        [] => 1,
        [count] => match number(count) {
            Some(count @ 0..) => u32::try_from(count).unwrap_or(u32::MAX),
            Some(_) | None => return Err(Reply::err("value is out of range, must be positive")),
        },
        _ => return Err(errors::syntax()),
    };
    let taken = take(ctx, key, order, count).await?;
    let pairs = taken.into_iter().map(|(name, score)| (Reply::Bulk(name), Reply::Double(score)));
    Ok(if arguments.is_empty() {
        Reply::Array(pairs.flat_map(|(name, score)| [name, score]).collect())
    } else {
        Reply::Pairs(pairs.collect())
    })
}

/// Pops up to `count` members with the lowest or highest scores.
pub(crate) async fn take(ctx: &Context<'_>, key: &Bytes, order: Order, count: u32) -> Result<Vec<(Bytes, f64)>, Reply> {
    let draw = if order == Order::Ascending { Draw::Lowest } else { Draw::Highest };
    match mutate(ctx, key, Kind::SortedSet, MutationOp::Take { count, draw }).await? {
        MutationResult::Taken(taken) => {
            Ok(pairs(taken).into_iter().map(|(name, score)| (name.into(), score)).collect())
        }
        other => Err(unexpected_reply(&other)),
    }
}

fn ranks(ends: &[Bytes]) -> Result<By, Reply> {
    let ends = number(&ends[0]).zip(number(&ends[1]));
    ends.map(|(first, last)| By::Ranks(first, last)).ok_or_else(errors::not_an_integer)
}

/// The bounds of a range: ranks, scores or names.
enum By {
    Ranks(i64, i64),
    Scores(f64, f64),
    Lex(LexRange),
}

/// A range with its options.
struct Range {
    by: By,
    order: Order,
    with_scores: bool,
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
}

impl Range {
    fn plain(by: By) -> Self {
        Self { by, order: Order::Ascending, with_scores: false, limit: None }
    }

    /// Parses the arguments after the key.
    fn new(command: RangeCommand, arguments: &[Bytes]) -> Result<Self, Reply> {
        let (ends, options) = arguments.split_at(2);
        let mut order = match command {
            RangeCommand::RevRange | RangeCommand::RevRangeByScore | RangeCommand::RevRangeByLex => Order::Descending,
            _ => Order::Ascending,
        };
        let mut by_score = matches!(command, RangeCommand::RangeByScore | RangeCommand::RevRangeByScore);
        let mut by_name = matches!(command, RangeCommand::RangeByLex | RangeCommand::RevRangeByLex);
        let (mut with_scores, mut limit) = (false, None);
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match option.to_ascii_uppercase().as_slice() {
                b"WITHSCORES" => with_scores = true,
                b"BYSCORE" if command == RangeCommand::Range && !by_score && !by_name => by_score = true,
                b"BYLEX" if command == RangeCommand::Range && !by_score && !by_name => by_name = true,
                b"REV" if command == RangeCommand::Range && order == Order::Ascending => order = Order::Descending,
                b"LIMIT" => {
                    let (skip, most) = options.next().zip(options.next()).ok_or_else(errors::syntax)?;
                    limit = Some(number(skip).zip(number(most)).ok_or_else(errors::not_an_integer)?);
                }
                _ => return Err(errors::syntax()),
            }
        }
        if limit.is_some_and(|(_, most)| most != -1) && !by_score && !by_name {
            return Err(Reply::err(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by_name {
            return Err(Reply::err("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (least, most) = if order == Order::Ascending { (&ends[0], &ends[1]) } else { (&ends[1], &ends[0]) };
        let by = if by_name {
            By::Lex(LexRange::new(least, most)?)
        } else if by_score {
            By::Scores(bound(least, true)?, bound(most, false)?)
        } else {
            limit = None;
            ranks(ends)?
        };
        Ok(Self { by, order, with_scores, limit })
    }

    /// Reads the members in the range, with their scores.
    async fn members(&self, ctx: &Context<'_>, key: &Bytes) -> Result<Vec<(Vec<u8>, f64)>, Reply> {
        let (skip, most) = self.limit.unwrap_or((0, -1));
        let [skip, most] = [skip, most].map(|count| u64::try_from(count).unwrap_or(u64::MAX));
        let down = self.order == Order::Descending;
        let range = match &self.by {
            By::Ranks(first, last) => Query::Range { by: Which::Ranks(*first, *last), down, skip, most },
            By::Scores(least, last) => Query::Range { by: Which::Scores(*least, *last), down, skip, most },
            By::Lex(names) => Query::Part(names.query(down, Some([skip, most]))),
        };
        match query(ctx, key, Kind::SortedSet, range).await? {
            MutationResult::Taken(found) => Ok(pairs(found)),
            other => Err(unexpected_reply(&other)),
        }
    }
}

/// Converts alternating names and encoded scores into pairs.
pub(crate) fn pairs(found: Vec<Vec<u8>>) -> Vec<(Vec<u8>, f64)> {
    let mut found = found.into_iter();
    std::iter::from_fn(|| Some((found.next()?, score(&found.next()?)))).collect()
}

/// A lexicographic range of members, as in `ZRANGEBYLEX`. It is meaningful only if all scores are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LexRange {
    /// The lowest name.
    from: Vec<u8>,
    /// The first name above the range; `None` for `+`.
    until: Option<Vec<u8>>,
}

impl LexRange {
    fn new(least: &Bytes, most: &Bytes) -> Result<Self, Reply> {
        // The first name that is not below a bound, or with `above` the first name above it.
        let name = |bound: &[u8], above: u8| match bound {
            b"-" => Ok(Some(Vec::new())),
            b"+" => Ok(None),
            [mark @ (b'[' | b'('), name @ ..] => Ok(Some([name, if *mark == above { &[0] } else { &[] }].concat())),
            _ => Err(Reply::err("min or max not valid string range item")),
        };
        Ok(match (name(least, b'(')?, name(most, b'[')?) {
            (Some(from), until) => Self { from, until },
            (None, _) => Self { from: Vec::new(), until: Some(Vec::new()) },
        })
    }

    fn query(&self, down: bool, limit: Option<[u64; 2]>) -> PartQuery<'_> {
        PartQuery::Names { from: &self.from, until: self.until.as_deref(), down, limit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_names_between_its_ends() {
        let names = |least: &str, most: &str| {
            let range = LexRange::new(&least.to_owned().into(), &most.to_owned().into()).unwrap();
            let has = |name: &[u8]| *name >= *range.from && range.until.as_deref().is_none_or(|until| name < until);
            ["a", "b", "ba", "c"].into_iter().filter(|name| has(name.as_bytes())).collect::<String>()
        };
        assert_eq!(names("-", "+"), "abbac");
        assert_eq!(names("[b", "(c"), "bba");
        assert_eq!(names("(b", "[c"), "bac");
        assert_eq!(names("+", "-"), "");
        assert_eq!(names("(", "(b"), "a");
        for wrong in ["", "a", "--", "+x"] {
            assert!(LexRange::new(&wrong.to_owned().into(), &"+".into()).is_err(), "{wrong}");
        }
    }
}
