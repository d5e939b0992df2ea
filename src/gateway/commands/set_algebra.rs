//! Unions, intersections and differences of sets and sorted sets: `SUNION`, `ZINTER`, `SDIFFSTORE` and others.
//!
//! The sources are read in batches, merged one by one, and dropped. The time is linear in the members of all sources,
//! and the memory is linear in the members of the result. An intersection or a difference reads no large source that
//! has more members than the result so far: it looks those members up.

use crate::commands::events::EventClass;
use crate::commands::filling::{Filling, store_sorted_set};
use crate::commands::row::{ALL_KEYS, Command, FIRST_KEY, MovableKeys, NO_KEYS, Reads, handler};
use crate::commands::strings::counters;
use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::{bytes_of, query, unexpected_reply};
use crate::exec::pages::Pages;
use crate::exec::read_batches::Footprint;
use crate::exec::reply_budget::Charge;
use crate::exec::reply_builder::ReplyBuilder;
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::{Reply, Shape};
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_core::value::mutation::score;
use meshwork_core::value::{Kind, MutationResult, Query, large::is_large};
use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BinaryHeap},
};

pub(super) const COMMANDS: &[Command] = &[
    Command::read("SDIFF", -2, ALL_KEYS, handler!(sdiff), "Return the members that only the first set has")
        .reads(Reads::Collection),
    Command::write("SDIFFSTORE", -3, ALL_KEYS, handler!(sdiffstore), "Store the members that only the first set has")
        .reads(Reads::Collection)
        .store_event(EventClass::Set, "sdiffstore", 1),
    Command::read("SINTER", -2, ALL_KEYS, handler!(sinter), "Return the members that all sets have")
        .reads(Reads::Collection),
    Command::read("SINTERCARD", -3, NO_KEYS, handler!(sintercard), "Count the members that all sets have")
        .movable_keys(MovableKeys::CountAt(1))
        .reads(Reads::Collection),
    Command::write("SINTERSTORE", -3, ALL_KEYS, handler!(sinterstore), "Store the members that all sets have")
        .reads(Reads::Collection)
        .store_event(EventClass::Set, "sinterstore", 1),
    Command::read("SUNION", -2, ALL_KEYS, handler!(sunion), "Return the members of all sets").reads(Reads::Collection),
    Command::write("SUNIONSTORE", -3, ALL_KEYS, handler!(sunionstore), "Store the members of all sets")
        .reads(Reads::Collection)
        .store_event(EventClass::Set, "sunionstore", 1),
    Command::read("ZDIFF", -3, NO_KEYS, handler!(zdiff), "Return the members that only the first sorted set has")
        .movable_keys(MovableKeys::CountAt(1)),
    Command::write(
        "ZDIFFSTORE",
        -4,
        FIRST_KEY,
        handler!(zdiffstore),
        "Store the members that only the first sorted set has",
    )
    .movable_keys(MovableKeys::CountAt(2))
    .reads(Reads::Collection)
    .store_event(EventClass::SortedSet, "zdiffstore", 1),
    Command::read("ZINTER", -3, NO_KEYS, handler!(zinter), "Return the members that all sorted sets have")
        .movable_keys(MovableKeys::CountAt(1)),
    Command::read("ZINTERCARD", -3, NO_KEYS, handler!(zintercard), "Count the members that all sorted sets have")
        .movable_keys(MovableKeys::CountAt(1)),
    Command::write("ZINTERSTORE", -4, FIRST_KEY, handler!(zinterstore), "Store the members that all sorted sets have")
        .movable_keys(MovableKeys::CountAt(2))
        .reads(Reads::Collection)
        .store_event(EventClass::SortedSet, "zinterstore", 1),
    Command::read("ZUNION", -3, NO_KEYS, handler!(zunion), "Return the members of all sorted sets")
        .movable_keys(MovableKeys::CountAt(1)),
    Command::write("ZUNIONSTORE", -4, FIRST_KEY, handler!(zunionstore), "Store the members of all sorted sets")
        .movable_keys(MovableKeys::CountAt(2))
        .reads(Reads::Collection)
        .store_event(EventClass::SortedSet, "zunionstore", 1),
];

/// An intersection with a `LIMIT` first tries this multiple of it among the members of its smallest source. Each
/// further try multiplies that again.
const LIMIT_FACTOR: usize = 8;

/// A query looks up so many bytes of members, or one longer member.
const LOOKUP_BYTES: usize = 32 << 10;

/// The operation on several sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Intersection,
    /// The members of the first set that are in no other set.
    Difference,
    Union,
}

/// The option `AGGREGATE`: the score of a member that several sets have.
#[derive(Clone, Copy, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

/// Infinity times zero, and the sum of opposite infinities, are zero in Redis.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Aggregate {
    fn apply(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(one + other),
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

/// The options of the commands on sorted sets.
#[derive(Default)]
struct Options {
    /// One for each key, or none.
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// An intersection of large sources takes only about so many members of the smallest one.
    first_max: Option<usize>,
}

impl Options {
    fn parse(how: SetOperation, keys: usize, stores: bool, mut words: &[Bytes]) -> Result<Self, Reply> {
        let mut options = Self::default();
        while let Some((word, rest)) = words.split_first() {
            words = match (word.to_ascii_uppercase().as_slice(), how) {
                (b"WITHSCORES", _) if !stores => {
                    options.with_scores = true;
                    rest
                }
                (b"WEIGHTS", SetOperation::Intersection | SetOperation::Union) => {
                    let (weights, rest) = rest.split_at_checked(keys).ok_or_else(errors::syntax)?;
                    let weights = weights.iter().map(|weight| counters::decimal(weight)).collect::<Option<_>>();
                    options.weights = weights.ok_or_else(|| Reply::err("weight value is not a float"))?;
                    rest
                }
                (b"AGGREGATE", SetOperation::Intersection | SetOperation::Union) => {
                    let (word, rest) = rest.split_first().ok_or_else(errors::syntax)?;
                    options.aggregate = match word.to_ascii_uppercase().as_slice() {
                        b"SUM" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        _ => return Err(errors::syntax()),
                    };
                    rest
                }
                _ => return Err(errors::syntax()),
            };
        }
        Ok(options)
    }
}

/// The memory of one member: its name, and its slot in a half-full node of the tree.
fn member_bytes(name: &[u8]) -> usize {
    name.len().next_multiple_of(8) + 2 * size_of::<(Box<[u8]>, f64)>()
}

/// A member in the order of a sorted set: by score, then by name.
#[derive(PartialEq)]
struct Scored(f64, Box<[u8]>);

impl Eq for Scored {}

impl Ord for Scored {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0).then_with(|| self.1.cmp(&other.1))
    }
}

impl PartialOrd for Scored {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The members of a result, with their scores. A member of a plain set has the score 1.
type Members = BTreeMap<Box<[u8]>, f64>;

/// Combines the values of these keys. A result of the kind `Set` takes only sets; one of the kind `SortedSet` takes
/// both.
async fn combine(
    ctx: &Context<'_>,
    charge: &mut Charge<'_>,
    kind: Kind,
    how: SetOperation,
    keys: &[Bytes],
    options: &Options,
) -> Result<Members, Reply> {
    let (mut members, mut batches, mut at) = (Members::new(), ctx.batches(keys, Footprint::Collection), 0);
    // Large sources come last, the smallest first, if the operation allows any order.
    let (mut deferred, mut has_begun) = (Vec::new(), false);
    let score_in = |at: usize, kind: Kind| {
        move |value: &[u8]| {
            let score = if kind == Kind::SortedSet { score(value) } else { 1.0 };
            options.weights.get(at).map_or(score, |weight| zero_if_nan(score * weight))
        }
    };
    let mut merge_whole = async |members: &mut Members, charge: &mut Charge<'_>, at: usize, value: Option<Bytes>| {
        let score_of = score_in(at, value.as_deref().and_then(Kind::of_value).unwrap_or(Kind::Set));
        let is_first = !std::mem::replace(&mut has_begun, true);
        let most = options.first_max.filter(|_| is_first).unwrap_or(usize::MAX);
        let source = Pages::of(ctx, &keys[at], value, most).await?;
        merge(members, charge, if is_first { SetOperation::Union } else { how }, options.aggregate, &source, score_of)
            .await
    };
    while let Some(batch) = batches.next().await {
        for value in join_all(batch.iter().map(|key| bytes_of(ctx, key))).await {
            let value = value?;
            let accepted = |value| Kind::of_value(value).filter(|it| [kind, Kind::Set].contains(it));
            let found = value.as_deref().map(|value| accepted(value).ok_or_else(errors::wrong_type)).transpose()?;
            let may_wait = how == SetOperation::Intersection || how == SetOperation::Difference && at > 0;
            match found.zip(value.as_ref()).filter(|(_, value)| may_wait && is_large(value)) {
                Some((kind, header)) => match query(ctx, &keys[at], kind, Query::Count).await? {
                    MutationResult::Count(count) => deferred.push((count.unwrap_or(0), at, kind, header.clone())),
                    other => return Err(unexpected_reply(&other)),
                },
                None => merge_whole(&mut members, charge, at, value).await?,
            }
            at += 1;
            ctx.account.yield_if_due().await;
        }
    }
    deferred.sort_by_key(|(count, ..)| *count);
    let must_read_first = deferred.len() == keys.len();
    for (number, (count, at, kind, header)) in deferred.into_iter().enumerate() {
        if number == 0 && must_read_first || count <= members.len() as u64 {
            merge_whole(&mut members, charge, at, Some(header)).await?;
            continue;
        }
        let look_up = async |state: State<'_>| scores_in(ctx, state, &members, score_in(at, kind)).await;
        let scores = Box::pin(read_state(ctx, &keys[at], (kind, &header), look_up)).await?;
        for ((name, score), found) in std::mem::take(&mut members).into_iter().zip(scores) {
            match (how, found) {
                (SetOperation::Intersection, Some(it)) => {
                    members.insert(name, options.aggregate.apply(score, it));
                }
                (SetOperation::Difference, None) => {
                    members.insert(name, score);
                }
                _ => charge.subtract(member_bytes(&name)),
            }
            ctx.account.tick().await;
        }
    }
    Ok(members)
}

/// The score of each of `members` in a source.
async fn scores_in(
    ctx: &Context<'_>,
    mut source: State<'_>,
    members: &Members,
    score_of: impl Fn(&[u8]) -> f64,
) -> Result<Vec<Option<f64>>, Reply> {
    let (mut names, mut scores) = (members.keys().map(|name| &**name).peekable(), Vec::with_capacity(members.len()));
    while scores.len() < members.len() {
        let (mut asked, mut bytes) = (Vec::new(), 0);
        while let Some(name) = names.next_if(|name| bytes == 0 || bytes + member_bytes(name) <= LOOKUP_BYTES) {
            bytes += member_bytes(name);
            asked.push(name);
        }
        let count = asked.len();
        match source.query(Query::Values(asked)).await? {
            MutationResult::Values(values) if values.len() == count => {
                scores.extend(values.iter().map(|value| value.as_deref().map(&score_of)));
            }
            other => return Err(unexpected_reply(&other)),
        }
        ctx.account.yield_if_due().await;
    }
    Ok(scores)
}

/// Merges one source into the result.
async fn merge(
    members: &mut Members,
    charge: &mut Charge<'_>,
    how: SetOperation,
    aggregate: Aggregate,
    source: &Pages<'_>,
    score_of: impl Fn(&[u8]) -> f64,
) -> Result<(), Reply> {
    let mut unmatched = if how == SetOperation::Intersection { std::mem::take(members) } else { Members::new() };
    let merge_member = async |_: &Bytes, name: &[u8], value: &[u8]| {
        match how {
            SetOperation::Intersection => {
                let found = unmatched.remove_entry(name);
                members.extend(found.map(|(name, score)| (name, aggregate.apply(score, score_of(value)))));
            }
            SetOperation::Difference => members.remove(name).iter().for_each(|_| charge.subtract(member_bytes(name))),
            SetOperation::Union => match members.get_mut(name) {
                Some(score) => *score = aggregate.apply(*score, score_of(value)),
                None => {
                    charge.add(member_bytes(name)).await?;
                    members.insert(name.into(), score_of(value));
                }
            },
        }
        Ok(())
    };
    source.for_each(merge_member).await?;
    free(unmatched, charge).await;
    Ok(())
}

/// Drops members in slices.
async fn free(members: Members, charge: &mut Charge<'_>) {
    for name in members.into_keys() {
        charge.subtract(member_bytes(&name));
        charge.account().tick().await;
    }
}

/// `SUNION key …`
async fn sunion(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sets(ctx, SetOperation::Union, arguments).await
}

/// `SUNIONSTORE destination key …`
async fn sunionstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    store_sets(ctx, SetOperation::Union, &arguments[0], &arguments[1..]).await
}

/// `SINTER key …`
async fn sinter(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sets(ctx, SetOperation::Intersection, arguments).await
}

/// `SINTERSTORE destination key …`
async fn sinterstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    store_sets(ctx, SetOperation::Intersection, &arguments[0], &arguments[1..]).await
}

/// `SDIFF key …`
async fn sdiff(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sets(ctx, SetOperation::Difference, arguments).await
}

/// `SDIFFSTORE destination key …`
async fn sdiffstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    store_sets(ctx, SetOperation::Difference, &arguments[0], &arguments[1..]).await
}

/// `SINTERCARD numkeys key … [LIMIT limit]`
async fn sintercard(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (count, rest) = (&arguments[0], &arguments[1..]);
    let keys = number(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let keys = keys.ok_or_else(|| Reply::err("numkeys should be greater than 0"))?;
    let (keys, options) =
        rest.split_at_checked(keys).ok_or_else(|| Reply::err("Number of keys can't be greater than number of args"))?;
    let most = limit(options)?;
    count_intersection(ctx, Kind::Set, keys, most).await.map(Reply::count)
}

/// `ZUNION numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]`
async fn zunion(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Union, None, arguments).await
}

/// `ZUNIONSTORE destination numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX]`
async fn zunionstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Union, Some(&arguments[0]), &arguments[1..]).await
}

/// `ZINTER numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]`
async fn zinter(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Intersection, None, arguments).await
}

/// `ZINTERSTORE destination numkeys key … [WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX]`
async fn zinterstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Intersection, Some(&arguments[0]), &arguments[1..]).await
}

/// `ZDIFF numkeys key … [WITHSCORES]`
async fn zdiff(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Difference, None, arguments).await
}

/// `ZDIFFSTORE destination numkeys key …`
async fn zdiffstore(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    sorted_sets(ctx, SetOperation::Difference, Some(&arguments[0]), &arguments[1..]).await
}

/// Replies with the combined sets.
async fn sets(ctx: &Context<'_>, how: SetOperation, keys: &[Bytes]) -> Result<Reply, Reply> {
    let mut reply = ReplyBuilder::new(ctx, Shape::Set);
    for name in combine(ctx, reply.charge(), Kind::Set, how, keys, &Options::default()).await?.into_keys() {
        reply.charge().subtract(member_bytes(&name) - name.len());
        reply.push_bulk(&name).await?;
        reply.charge().subtract(name.len());
    }
    Ok(reply.finish())
}

/// `SUNIONSTORE`, `SINTERSTORE` and `SDIFFSTORE`.
async fn store_sets(ctx: &Context<'_>, how: SetOperation, to: &Bytes, keys: &[Bytes]) -> Result<Reply, Reply> {
    let mut charge = ctx.account.charge();
    let members = combine(ctx, &mut charge, Kind::Set, how, keys, &Options::default()).await?;
    let mut filling = Filling::begin(ctx, to, Kind::Set, Expiry::Default).await?;
    filling.add(released(members, &mut charge).map(|(name, _)| (name, [], None))).await?;
    Ok(filling.finish())
}

/// The members, each no longer counted once it is taken.
fn released(members: Members, charge: &mut Charge<'_>) -> impl Iterator<Item = (Box<[u8]>, f64)> {
    members.into_iter().inspect(|(name, _)| charge.subtract(member_bytes(name)))
}

/// The size of the intersection, or `most` if that is less.
async fn count_intersection(ctx: &Context<'_>, kind: Kind, keys: &[Bytes], most: usize) -> Result<usize, Reply> {
    let (mut charge, mut tried) = (ctx.account.charge(), most);
    loop {
        tried = tried.saturating_mul(LIMIT_FACTOR);
        // A try is worth its cost only while it reads a small part of the first source.
        let is_part = most < usize::MAX && all_exceed(ctx, kind, keys, tried.saturating_mul(LIMIT_FACTOR)).await?;
        let options = Options { first_max: is_part.then_some(tried), ..Options::default() };
        let members = combine(ctx, &mut charge, kind, SetOperation::Intersection, keys, &options).await?;
        let count = members.len();
        free(members, &mut charge).await;
        if count >= most || !is_part {
            return Ok(count.min(most));
        }
    }
}

/// Whether each key has a large collection of more than `count` members.
async fn all_exceed(ctx: &Context<'_>, kind: Kind, keys: &[Bytes], count: usize) -> Result<bool, Reply> {
    for key in keys {
        let header = bytes_of(ctx, key).await?.filter(|value| is_large(value));
        let Some(kind) = header.and_then(|header| Kind::of_value(&header)).filter(|it| [kind, Kind::Set].contains(it))
        else {
            return Ok(false);
        };
        if !matches!(query(ctx, key, kind, Query::Count).await?, MutationResult::Count(Some(found)) if found > count as u64)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Splits `numkeys key … options` of a command on sorted sets.
fn keys_and_options<'a>(name: &str, arguments: &'a [Bytes]) -> Result<(&'a [Bytes], &'a [Bytes]), Reply> {
    let (count, rest) = arguments.split_first().expect("the table asks for a number of keys");
    let count = usize::try_from(number(count).ok_or_else(errors::not_an_integer)?).ok().filter(|count| *count > 0);
    let count = count.ok_or_else(|| Reply::err(format_args!("at least 1 input key is needed for '{name}' command")))?;
    rest.split_at_checked(count).ok_or_else(errors::syntax)
}

/// `ZINTERCARD numkeys key … [LIMIT limit]`
async fn zintercard(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (keys, options) = keys_and_options("zintercard", arguments)?;
    // Redis reports a key of the wrong type before a wrong option.
    let most = limit(options);
    let count = count_intersection(ctx, Kind::SortedSet, keys, *most.as_ref().unwrap_or(&1)).await?;
    most.map(|_| Reply::count(count))
}

/// `ZUNION`, `ZINTER` and `ZDIFF`; with a destination, their `STORE` forms. `arguments` begin with the number of keys.
async fn sorted_sets(
    ctx: &Context<'_>,
    how: SetOperation,
    to: Option<&Bytes>,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let name = match how {
        SetOperation::Intersection => "zinter",
        SetOperation::Difference => "zdiff",
        SetOperation::Union => "zunion",
    };
    let (keys, options) = keys_and_options(&format!("{name}{}", if to.is_some() { "store" } else { "" }), arguments)?;
    let options = match Options::parse(how, keys.len(), to.is_some(), options) {
        Ok(options) => options,
        // Redis reports a key of the wrong type before a wrong option.
        Err(wrong) => return count_intersection(ctx, Kind::SortedSet, keys, 1).await.and(Err(wrong)),
    };
    let mut reply = ReplyBuilder::new(ctx, if options.with_scores { Shape::Pairs } else { Shape::Array });
    let members = combine(ctx, reply.charge(), Kind::SortedSet, how, keys, &options).await?;
    if let Some(to) = to {
        return store_sorted_set(ctx, to, released(members, reply.charge())).await;
    }
    // A heap sorts in small steps, between which other clients run.
    let mut heap = BinaryHeap::with_capacity(members.len());
    for (name, score) in members {
        heap.push(Reverse(Scored(score, name)));
        ctx.account.tick().await;
    }
    while let Some(Reverse(Scored(score, name))) = heap.pop() {
        reply.charge().subtract(member_bytes(&name) - size_of::<Scored>());
        match options.with_scores {
            true => reply.push_pair(&name, &Reply::Double(score)).await?,
            false => reply.push_bulk(&name).await?,
        }
    }
    Ok(reply.finish())
}

/// Parses the option `LIMIT`. 0 means no limit.
fn limit(options: &[Bytes]) -> Result<usize, Reply> {
    let negative = || Reply::err("LIMIT can't be negative");
    options.chunks(2).try_fold(usize::MAX, |_, option| match option {
        [word, count] if word.eq_ignore_ascii_case(b"LIMIT") => match number(count) {
            Some(0) => Ok(usize::MAX),
            Some(count) => usize::try_from(count).map_err(|_| negative()),
            None => Err(negative()),
        },
        _ => Err(errors::syntax()),
    })
}
