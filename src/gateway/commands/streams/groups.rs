//! Consumer groups of streams: `XGROUP`, `XACK`, `XCLAIM`, `XAUTOCLAIM`, `XPENDING` and `XINFO`.

use crate::commands::events::{EventClass, KeyEvent};
use crate::commands::row::{Command, FIRST_KEY, KEY_AFTER_SUBCOMMAND, Reads, WriteOrder, handler};
use crate::commands::split_key;
use crate::commands::streams::outline::{Outline, PendingFilter, Wanted, outline};
use crate::commands::streams::{change, count, end, entry, exactly, id_of};
use crate::exec::context::Context;
use crate::exec::mutation::unexpected_reply;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::{
    time::Wall,
    value::{
        MutationResult, StreamChange, StreamId,
        stream::{Claim, Consumer, Extent, Group, GroupChange, PendingEntry, Refusal, Which},
    },
};
use std::collections::BTreeMap;

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command::write("XACK", -4, FIRST_KEY, handler!(xack), "Confirm that a group has done with entries")
        .reads(Reads::Nothing),
    Command::write(
        "XAUTOCLAIM",
        -6,
        FIRST_KEY,
        handler!(xautoclaim),
        "Take over entries that were not confirmed for long",
    )
    .order(WriteOrder::Conditional),
    Command::write(
        "XCLAIM",
        -6,
        FIRST_KEY,
        handler!(xclaim),
        "Take over entries that another consumer has not confirmed",
    )
    .order(WriteOrder::Conditional),
    Command::write("XGROUP", -2, KEY_AFTER_SUBCOMMAND, handler!(xgroup), "Make, change and remove groups of consumers")
        .order(WriteOrder::Conditional)
        .events(
            &["xgroup-create", "xgroup-createconsumer", "xgroup-delconsumer", "xgroup-destroy", "xgroup-setid"],
            xgroup_events,
        ),
    Command::read(
        "XINFO",
        -2,
        KEY_AFTER_SUBCOMMAND,
        handler!(xinfo),
        "Describe a stream, its groups or their consumers",
    ),
    Command::read("XPENDING", -3, FIRST_KEY, handler!(xpending), "Return the entries that a group has not confirmed"),
];

/// The default `COUNT` of `XAUTOCLAIM`.
const AUTOCLAIM_COUNT: u64 = 100;
/// Redis accepts no higher `COUNT`.
const AUTOCLAIM_COUNT_MAX: i64 = i64::MAX / 16;
/// The default `COUNT` of `XINFO STREAM key FULL`.
const INFO_COUNT: usize = 10;

fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// The error for a missing stream or group.
fn no_group(key: &[u8], group: &[u8]) -> Reply {
    Reply::Error(format!("NOGROUP No such key '{}' or consumer group '{}'", text(key), text(group)))
}

fn no_group_of(key: &[u8], group: &[u8]) -> Reply {
    Reply::Error(format!("NOGROUP No such consumer group '{}' for key name '{}'", text(group), text(key)))
}

/// The mesh time, in which owners record deliveries. The clock of this machine may differ.
fn now(ctx: &Context<'_>) -> u64 {
    u64::try_from(ctx.now().as_millis()).unwrap_or(u64::MAX)
}

/// `XACK key group id …`
async fn xack(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let ids = arguments[1..].iter().map(|id| exactly(id)).collect::<Result<_, _>>()?;
    count(change(ctx, key, StreamChange::Group(&arguments[0], GroupChange::Confirm(ids))).await?)
}

/// Parses `min-idle-time` in milliseconds. A negative value counts as 0.
fn idle_of(argument: &[u8], command: &str) -> Result<u64, Reply> {
    let idle =
        number(argument).ok_or_else(|| Reply::err(format_args!("Invalid min-idle-time argument for {command}")))?;
    Ok(u64::try_from(idle).unwrap_or(0))
}

/// Converts alternating IDs and field lists into entries, or into IDs only.
fn entry_replies(values: &[Option<Vec<u8>>], ids_only: bool) -> Vec<Reply> {
    let one = |[id, fields]: &[Option<Vec<u8>>; 2]| {
        let id = id.as_deref().unwrap_or_default();
        if ids_only { id_of(StreamId::of(id).unwrap_or_default()) } else { entry(id, fields.as_deref()) }
    };
    values.as_chunks::<2>().0.iter().map(one).collect()
}

async fn claimed(
    ctx: &Context<'_>,
    key: &Bytes,
    group: &[u8],
    claim: Claim<'_>,
) -> Result<Vec<Option<Vec<u8>>>, Reply> {
    match change(ctx, key, StreamChange::Group(group, GroupChange::Claim(claim))).await? {
        MutationResult::Values(values) => Ok(values),
        MutationResult::Refused(Refusal::NoStream | Refusal::NoGroup) => Err(no_group(key, group)),
        other => Err(unexpected_reply(&other)),
    }
}

/// `XCLAIM key group consumer min-idle id … [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
async fn xclaim(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let [group, consumer, least, rest @ ..] = arguments else { return Err(errors::arity("xclaim")) };
    let ids: Vec<StreamId> = rest.iter().map_while(|id| exactly(id).ok()).collect();
    let mut claim = Claim {
        consumer,
        idle: idle_of(least, "XCLAIM")?,
        which: Which::Ids(Vec::new()),
        at: None,
        times: None,
        force: false,
        quiet: false,
        last: None,
    };
    let mut options = rest[ids.len()..].iter();
    while let Some(option) = options.next() {
        let mut value = || options.next().ok_or_else(errors::syntax);
        let positive = |text: &Bytes, what: &str| {
            let number =
                number(text).ok_or_else(|| Reply::err(format_args!("Invalid {what} option argument for XCLAIM")))?;
            Ok(u64::try_from(number).unwrap_or(0))
        };
        match option.to_ascii_uppercase().as_slice() {
            b"FORCE" => claim.force = true,
            b"JUSTID" => claim.quiet = true,
            b"IDLE" => claim.at = Some(Wall(now(ctx).saturating_sub(positive(value()?, "IDLE")?))),
            b"TIME" => claim.at = Some(Wall(positive(value()?, "TIME")?.min(now(ctx)))),
            b"RETRYCOUNT" => claim.times = Some(positive(value()?, "RETRYCOUNT")?),
            b"LASTID" => claim.last = Some(exactly(value()?)?),
            _ => {
                return Err(Reply::err(format_args!("Unrecognized XCLAIM option '{}'", text(option))));
            }
        }
    }
    claim.which = Which::Ids(ids);
    let ids_only = claim.quiet;
    Ok(Reply::Array(entry_replies(&claimed(ctx, key, group, claim).await?, ids_only)))
}

/// `XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]`
async fn xautoclaim(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let [group, consumer, least, start, rest @ ..] = arguments else { return Err(errors::arity("xautoclaim")) };
    let (idle, start) = (idle_of(least, "XAUTOCLAIM")?, end(start, true)?);
    let (mut most, mut ids_only, mut options) = (AUTOCLAIM_COUNT, false, rest.iter());
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"COUNT")
            && let Some(count) = options.next()
        {
            let count = number(count).filter(|count| (1..=AUTOCLAIM_COUNT_MAX).contains(count));
            most = count.ok_or_else(|| Reply::err("COUNT must be > 0"))?.cast_unsigned();
        } else if option.eq_ignore_ascii_case(b"JUSTID") {
            ids_only = true;
        } else {
            return Err(errors::syntax());
        }
    }
    let which = Which::From(start, most);
    let claim = Claim { consumer, idle, which, at: None, times: None, force: false, quiet: ids_only, last: None };
    let values = claimed(ctx, key, group, claim).await?;
    let (next, rest) = values.split_first().ok_or_else(|| unexpected_reply(&MutationResult::Values(Vec::new())))?;
    let next = next.as_deref().and_then(StreamId::of).unwrap_or_default();
    let (deleted, there): (Vec<_>, Vec<_>) = rest.as_chunks::<2>().0.iter().partition(|pair| pair[1].is_none());
    let list = |pairs: Vec<&[Option<Vec<u8>>; 2]>, ids_only| {
        Reply::Array(pairs.iter().flat_map(|it| entry_replies(*it, ids_only)).collect())
    };
    Ok(Reply::Array(vec![id_of(next), list(there, ids_only), list(deleted, true)]))
}

const XGROUP_SUBCOMMANDS: &[&str] = &["CREATE", "CREATECONSUMER", "DELCONSUMER", "DESTROY", "HELP", "SETID"];

/// The error for a subcommand that is unknown, or is one of `known` with the wrong number of arguments.
fn misused(command: &str, subcommand: &[u8], known: &[&str]) -> Reply {
    if known.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(subcommand)) {
        errors::subcommand_arity(command, subcommand)
    } else {
        errors::subcommand(command, subcommand)
    }
}

/// Parses `[ENTRIESREAD count]`. A count of -1 means unknown, as no option does.
fn entries_read(options: &[Bytes]) -> Result<Option<u64>, Reply> {
    match options {
        [] => Ok(None),
        [word, count] if word.eq_ignore_ascii_case(b"ENTRIESREAD") => match number(count) {
            None => Err(errors::not_an_integer()),
            Some(..-1) => Err(Reply::err("value for ENTRIESREAD must be positive or -1")),
            Some(count) => Ok(u64::try_from(count).ok()),
        },
        _ => Err(errors::syntax()),
    }
}

/// `XGROUP subcommand key group …`
async fn xgroup(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let [subcommand, key, group, rest @ ..] = arguments else {
        return match arguments {
            [word] if word.eq_ignore_ascii_case(b"HELP") => Ok(help(&[
                "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
                "CREATECONSUMER <key> <groupname> <consumer>",
                "DELCONSUMER <key> <groupname> <consumer>",
                "DESTROY <key> <groupname>",
                "SETID <key> <groupname> <id|$> [ENTRIESREAD <count>]",
            ])),
            _ => Err(misused("XGROUP", &arguments[0], XGROUP_SUBCOMMANDS)),
        };
    };
    let after = |id: &Bytes| if **id == b"$"[..] { Ok(None) } else { end(id, true).map(Some) };
    let mut read = None;
    let does = match (subcommand.to_ascii_uppercase().as_slice(), rest) {
        (b"CREATE", [id, options @ ..]) => {
            let make = options.iter().any(|option| option.eq_ignore_ascii_case(b"MKSTREAM"));
            let others: Vec<Bytes> =
                options.iter().filter(|option| !option.eq_ignore_ascii_case(b"MKSTREAM")).cloned().collect();
            read = entries_read(&others)?;
            GroupChange::Create { after: after(id)?, make }
        }
        (b"SETID", [id, options @ ..]) => {
            read = entries_read(options)?;
            GroupChange::Set(after(id)?)
        }
        (b"DESTROY", []) => GroupChange::Destroy,
        (b"CREATECONSUMER", [consumer]) => GroupChange::AddConsumer(consumer),
        (b"DELCONSUMER", [consumer]) => GroupChange::RemoveConsumer(consumer),
        _ => return Err(misused("XGROUP", subcommand, XGROUP_SUBCOMMANDS)),
    };
    let answers_ok = matches!(does, GroupChange::Create { .. } | GroupChange::Set(_));
    match change(ctx, key, StreamChange::Group(group, does)).await? {
        MutationResult::Number(_) if let Some(count) = read => {
            change(ctx, key, StreamChange::EntriesRead(group, count)).await.map(|_| Reply::OK)
        }
        MutationResult::Number(_) if answers_ok => Ok(Reply::OK),
        MutationResult::Number(number) => Ok(Reply::Integer(number)),
        MutationResult::Refused(Refusal::GroupExists) => {
            Err(Reply::Error("BUSYGROUP Consumer Group name already exists".to_owned()))
        }
        MutationResult::Refused(Refusal::NoGroup) => Err(no_group_of(key, group)),
        MutationResult::Refused(_) => Err(Reply::err(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an \
             empty stream automatically.",
        )),
        other => Err(unexpected_reply(&other)),
    }
}

fn xgroup_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    let name = match arguments[0].to_ascii_uppercase().as_slice() {
        b"CREATE" => "xgroup-create",
        b"CREATECONSUMER" => "xgroup-createconsumer",
        b"DELCONSUMER" => "xgroup-delconsumer",
        b"DESTROY" => "xgroup-destroy",
        b"SETID" => "xgroup-setid",
        _ => return Vec::new(),
    };
    vec![KeyEvent::new(EventClass::Stream, name, &arguments[1])]
}

fn help(lines: &[&'static str]) -> Reply {
    Reply::Array(lines.iter().map(|line| Reply::Simple(line)).collect())
}

/// `XPENDING key group [[IDLE min-idle] start end count [consumer]]`
async fn xpending(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let (name, rest) = arguments.split_first().ok_or_else(|| errors::arity("xpending"))?;
    let (least, rest) = match rest {
        [word, least, rest @ ..] if word.eq_ignore_ascii_case(b"IDLE") => {
            (number(least).ok_or_else(errors::not_an_integer)?, rest)
        }
        rest => (0, rest),
    };
    let now = now(ctx);
    let filter = match rest {
        [] if arguments.len() == 1 => None,
        [from, to, count] | [from, to, count, _] => {
            let count = usize::try_from(number(count).ok_or_else(errors::not_an_integer)?).unwrap_or(0);
            let consumer = rest.get(3).map(|name| &name[..]);
            Some(PendingFilter { from: end(from, true)?, to: end(to, false)?, count, consumer, idle: least, now })
        }
        _ => return Err(errors::syntax()),
    };
    outline(ctx, key, filter.map_or(Wanted::Group(name), |filter| Wanted::Pending(name, filter)), |found| {
        let group = found.and_then(|found| found.stream.group(name)).ok_or_else(|| no_group(key, name))?;
        let Some(filter) = filter else { return Ok(summary(&group)) };
        let shown = group.given().filter(|it| filter.matches(it)).take(filter.count).map(|(id, given)| {
            let consumer = Reply::Bulk(Bytes::copy_from_slice(given.consumer));
            Reply::Array(vec![
                id_of(id),
                consumer,
                Reply::number(now.saturating_sub(given.at.0)),
                Reply::number(given.times),
            ])
        });
        Ok(Reply::Array(shown.collect()))
    })
    .await
}

/// The number of pending entries of each consumer.
fn counts<'t>(group: &Group<'t>) -> BTreeMap<&'t [u8], usize> {
    let mut counts = BTreeMap::new();
    group.given().for_each(|(_, given)| *counts.entry(given.consumer).or_default() += 1);
    counts
}

/// The summary form of `XPENDING`: the number of pending entries, the first and last ID, and the count per consumer.
fn summary(group: &Group<'_>) -> Reply {
    let given: Vec<_> = group.given().collect();
    let (Some((first, _)), Some((last, _))) = (given.first(), given.last()) else {
        return Reply::Array(vec![Reply::Integer(0), Reply::Nil, Reply::Nil, Reply::NullArray]);
    };
    let counts = counts(group).into_iter().map(|(consumer, count)| {
        Reply::Array(vec![Reply::Bulk(Bytes::copy_from_slice(consumer)), Reply::bulk(count.to_string())])
    });
    Reply::Array(vec![Reply::count(given.len()), id_of(*first), id_of(*last), Reply::Array(counts.collect())])
}

fn map(pairs: Vec<(&'static str, Reply)>) -> Reply {
    Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

/// `XINFO STREAM key [FULL [COUNT count]] | GROUPS key | CONSUMERS key group`
async fn xinfo(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (subcommand, rest) = arguments.split_first().ok_or_else(errors::syntax)?;
    let (word, no_key) = (subcommand.to_ascii_uppercase(), || Reply::err("no such key"));
    match (word.as_slice(), rest) {
        (b"HELP", []) => Ok(help(&[
            "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CONSUMERS <key> <groupname>",
            "GROUPS <key>",
            "STREAM <key> [FULL [COUNT <count>]]",
        ])),
        (b"STREAM", [key]) => outline(ctx, key, Wanted::Ends, |found| Ok(about(found.ok_or_else(no_key)?))).await,
        (b"STREAM", [key, full, options @ ..]) if full.eq_ignore_ascii_case(b"FULL") => {
            let most = match options {
                [] => INFO_COUNT,
                [word, count] if word.eq_ignore_ascii_case(b"COUNT") => match number(count) {
                    None => return Err(errors::not_an_integer()),
                    Some(0) => usize::MAX,
                    Some(count) => usize::try_from(count).unwrap_or(INFO_COUNT),
                },
                _ => return Err(errors::syntax()),
            };
            let wanted = Wanted::AllGroups { entries: most.max(1) };
            outline(ctx, key, wanted, |found| Ok(all_about(found.ok_or_else(no_key)?, most))).await
        }
        (b"GROUPS", [key]) => {
            outline(ctx, key, Wanted::AllGroups { entries: 1 }, |found| {
                let found @ Outline { stream, .. } = found.ok_or_else(no_key)?;
                let groups = stream.groups().filter_map(|name| Some((name, stream.group(name)?)));
                Ok(Reply::Array(groups.map(|(name, group)| map(about_group(found, name, &group))).collect()))
            })
            .await
        }
        (b"CONSUMERS", [key, name]) => {
            let now = now(ctx);
            let idle = |since: Wall| Reply::number(now.saturating_sub(since.0));
            outline(ctx, key, Wanted::Group(name), |found| {
                let group = found.ok_or_else(no_key)?.stream.group(name).ok_or_else(|| no_group_of(key, name))?;
                let pending = counts(&group);
                let one = |(name, consumer): (&[u8], Consumer)| {
                    let pending = pending.get(name).copied().unwrap_or_default();
                    map(vec![
                        ("name", Reply::Bulk(Bytes::copy_from_slice(name))),
                        ("pending", Reply::count(pending)),
                        ("idle", idle(consumer.asked)),
                        ("inactive", consumer.got.map_or(Reply::Integer(-1), idle)),
                    ])
                };
                Ok(Reply::Array(group.consumers().map(one).collect()))
            })
            .await
        }
        _ => Err(misused("XINFO", subcommand, &["CONSUMERS", "GROUPS", "HELP"])),
    }
}

/// The fields that both forms of `XINFO STREAM` share. The mesh has no radix tree, but tools expect those fields.
fn beginning(Outline { stream, length, .. }: Outline<'_>) -> Vec<(&'static str, Reply)> {
    let summary = stream.summary();
    let first = stream.entries(StreamId::ZERO, StreamId::MAX).next().map_or(StreamId::ZERO, |(id, _)| id);
    vec![
        ("length", Reply::number(length)),
        ("radix-tree-keys", Reply::Integer(1)),
        ("radix-tree-nodes", Reply::Integer(2)),
        ("last-generated-id", id_of(summary.last)),
        ("max-deleted-entry-id", id_of(summary.deleted)),
        ("entries-added", Reply::number(summary.added)),
        ("recorded-first-entry-id", id_of(first)),
    ]
}

fn shown(id: StreamId, fields: &[u8]) -> Reply {
    entry(&id.to_bytes(), Some(fields))
}

fn about(found @ Outline { stream, .. }: Outline<'_>) -> Reply {
    let mut pairs = beginning(found);
    let mut all = stream.entries(StreamId::ZERO, StreamId::MAX);
    let first = all.next();
    let last = all.next_back().or(first);
    pairs.extend([
        ("groups", Reply::count(stream.groups().count())),
        ("first-entry", first.map_or(Reply::Nil, |(id, fields)| shown(id, fields))),
        ("last-entry", last.map_or(Reply::Nil, |(id, fields)| shown(id, fields))),
    ]);
    map(pairs)
}

fn about_group(
    Outline { stream, waiting, length }: Outline<'_>,
    name: &[u8],
    group: &Group<'_>,
) -> Vec<(&'static str, Reply)> {
    let waiting = waiting.get(name).copied().unwrap_or_else(|| group.waiting().count() as u64);
    let (read, lag) = group.read_count().report(group.last(), waiting, Extent { length, ..stream.extent() });
    vec![
        ("name", Reply::Bulk(Bytes::copy_from_slice(name))),
        ("consumers", Reply::count(group.consumers().count())),
        ("pending", Reply::count(group.given().count())),
        ("last-delivered-id", id_of(group.last())),
        ("entries-read", read.map_or(Reply::Nil, Reply::number)),
        ("lag", lag.map_or(Reply::Nil, Reply::number)),
    ]
}

fn all_about(found @ Outline { stream, .. }: Outline<'_>, most: usize) -> Reply {
    let group = |(name, group): (&[u8], Group<'_>)| {
        let mut pairs = about_group(found, name, &group);
        let given = |(id, given): (StreamId, PendingEntry<'_>), with_name: bool| {
            let mut parts = vec![id_of(id)];
            parts.extend(with_name.then(|| Reply::Bulk(Bytes::copy_from_slice(given.consumer))));
            parts.extend([Reply::number(given.at.0), Reply::number(given.times)]);
            Reply::Array(parts)
        };
        let mut held: BTreeMap<&[u8], Vec<_>> = BTreeMap::new();
        group.given().for_each(|it| held.entry(it.1.consumer).or_default().push(it));
        let consumers = group.consumers().map(|(name, consumer)| {
            let own = held.remove(name).unwrap_or_default();
            map(vec![
                ("name", Reply::Bulk(Bytes::copy_from_slice(name))),
                ("seen-time", Reply::number(consumer.asked.0)),
                ("active-time", consumer.got.map_or(Reply::Integer(-1), |at| Reply::number(at.0))),
                ("pel-count", Reply::count(own.len())),
                ("pending", Reply::Array(own.into_iter().take(most).map(|it| given(it, false)).collect())),
            ])
        });
        let consumers = Reply::Array(consumers.collect());
        pairs.retain(|(name, _)| !matches!(*name, "consumers" | "pending"));
        pairs.extend([
            ("pel-count", Reply::count(group.given().count())),
            ("pending", Reply::Array(group.given().take(most).map(|it| given(it, true)).collect())),
            ("consumers", consumers),
        ]);
        map(pairs)
    };
    let mut pairs = beginning(found);
    let groups = stream.groups().filter_map(|name| Some((name, stream.group(name)?)));
    pairs.extend([
        (
            "entries",
            Reply::Array(
                stream
                    .entries(StreamId::ZERO, StreamId::MAX)
                    .take(most)
                    .map(|(id, fields)| shown(id, fields))
                    .collect(),
            ),
        ),
        ("groups", Reply::Array(groups.map(group).collect())),
    ]);
    map(pairs)
}
