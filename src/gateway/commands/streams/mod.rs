//! Stream commands: `XADD`, `XRANGE`, `XTRIM` and others.
//!
//! `groups` has the commands on consumer groups, and `reads` has the reads that may block.

pub(super) mod groups;
mod outline;
pub(super) mod reads;

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{Command, FIRST_KEY, Reads, WriteOrder, handler};
use crate::commands::split_key;
use crate::exec::context::Context;
use crate::exec::mutation::{mutate, query, unexpected_reply};
use crate::exec::read_batches::Footprint;
use crate::exec::reply_builder::ReplyBuilder;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::value::{
    Kind, MutationOp, MutationResult, Query, StreamChange, StreamId,
    stream::{NewId, Refusal, State, StreamQuery, Trim, fields},
};

pub(super) const COMMANDS: &[Command] =
    &[
        Command::write("XADD", -5, FIRST_KEY, handler!(xadd), "Add an entry to a stream")
            .order(WriteOrder::OptionsAt(2))
            .reads(Reads::Nothing)
            .event(EventClass::Stream, "xadd", EventOn::NonEmpty),
        Command::write("XDEL", -3, FIRST_KEY, handler!(xdel), "Remove entries of a stream")
            .reads(Reads::Nothing)
            .event(EventClass::Stream, "xdel", EventOn::NonZero),
        Command::read("XLEN", 2, FIRST_KEY, handler!(xlen), "Count the entries of a stream").reads(Reads::Nothing),
        Command::read("XRANGE", -4, FIRST_KEY, handler!(xrange), "Return entries of a stream by id"),
        Command::read("XREVRANGE", -4, FIRST_KEY, handler!(xrevrange), "Return entries of a stream, the last first"),
        Command::write("XSETID", -3, FIRST_KEY, handler!(xsetid), "Set the last id of a stream").event(
            EventClass::Stream,
            "xsetid",
            EventOn::Success,
        ),
        Command::write("XTRIM", -4, FIRST_KEY, handler!(xtrim), "Remove the oldest entries of a stream")
            .reads(Reads::Nothing)
            .event(EventClass::Stream, "xtrim", EventOn::NonZero),
    ];

/// `XLEN key`
async fn xlen(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let key = &arguments[0];
    Ok(Reply::number(state(ctx, key, None).await?.map_or(0, |state| state.length)))
}

/// `XRANGE key start end [COUNT count]`
async fn xrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    range(ctx, key, false, rest).await
}

/// `XREVRANGE key end start [COUNT count]`
async fn xrevrange(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    range(ctx, key, true, rest).await
}

/// `XDEL key id …`
async fn xdel(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let ids = rest.iter().map(|id| exactly(id)).collect::<Result<_, _>>()?;
    count(change(ctx, key, StreamChange::Delete(ids)).await?)
}

/// `XTRIM key MAXLEN|MINID [= | ~] threshold [LIMIT count]`
async fn xtrim(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    match trim_of(rest)? {
        (Some(trim), []) => count(change(ctx, key, StreamChange::Trim(trim.bounded(ctx, key, 0).await?)).await?),
        _ => Err(errors::syntax()),
    }
}

async fn change(ctx: &Context<'_>, key: &Bytes, change: StreamChange<'_>) -> Result<MutationResult, Reply> {
    mutate(ctx, key, Kind::Stream, MutationOp::Stream(change)).await
}

/// Converts the count that a mutation returned. A missing stream or group gives 0.
fn count(answer: MutationResult) -> Result<Reply, Reply> {
    match answer {
        MutationResult::Number(number) => Ok(Reply::Integer(number)),
        MutationResult::Refused(Refusal::NoStream | Refusal::NoGroup) => Ok(Reply::Integer(0)),
        other => Err(unexpected_reply(&other)),
    }
}

/// The state of a stream; `None` if it does not exist.
async fn state(ctx: &Context<'_>, key: &Bytes, group: Option<&[u8]>) -> Result<Option<State>, Reply> {
    state_of(query(ctx, key, Kind::Stream, Query::Stream(StreamQuery::State { group })).await?)
}

fn state_of(answer: MutationResult) -> Result<Option<State>, Reply> {
    match answer {
        MutationResult::Stream(state) => Ok(Some(state)),
        MutationResult::Refused(Refusal::NoStream) => Ok(None),
        other => Err(unexpected_reply(&other)),
    }
}

/// The entries with IDs in `from..=to`.
async fn entries(
    ctx: &Context<'_>,
    key: &Bytes,
    from: StreamId,
    to: StreamId,
    down: bool,
    most: u64,
) -> Result<impl ExactSizeIterator<Item = Reply> + use<>, Reply> {
    let asked = StreamQuery::Entries { from, to, down, most };
    match query(ctx, key, Kind::Stream, Query::Stream(asked)).await? {
        MutationResult::Taken(parts) => {
            let (count, mut parts) = (parts.len(), parts.into_iter());
            let mut next = move || parts.next().unwrap_or_default();
            Ok((0..count / 2).map(move |_| entry(&next(), Some(&next()))))
        }
        other => Err(unexpected_reply(&other)),
    }
}

/// The reply for one entry. A deleted entry has no fields.
fn entry(id: &[u8], entry: Option<&[u8]>) -> Reply {
    let copied = |field: &[u8]| Reply::Bulk(Bytes::copy_from_slice(field));
    let fields = entry.map_or(Reply::NullArray, |entry| Reply::Array(fields(entry).into_iter().map(copied).collect()));
    Reply::Array(vec![id_of(StreamId::of(id).unwrap_or_default()), fields])
}

/// The reply for an ID.
fn id_of(id: StreamId) -> Reply {
    Reply::bulk(id.to_string())
}

fn bad_id() -> Reply {
    Reply::err("Invalid stream ID specified as stream command argument")
}

fn digits(text: &[u8]) -> Option<u64> {
    let is_number = !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(text).ok().filter(|_| is_number)?.parse().ok()
}

/// Parses an ID. `seq` is the default for a missing sequence number.
fn id(text: &[u8], seq: u64) -> Option<StreamId> {
    match text.iter().position(|byte| *byte == b'-') {
        Some(at) => Some(StreamId { ms: digits(&text[..at])?, seq: digits(&text[at + 1..])? }),
        None => Some(StreamId { ms: digits(text)?, seq }),
    }
}

/// Parses the ID of one entry.
fn exactly(text: &[u8]) -> Result<StreamId, Reply> {
    id(text, 0).ok_or_else(bad_id)
}

/// Parses a bound of a range: an ID, `-`, `+`, or an exclusive ID after `(`.
fn end(text: &[u8], is_first: bool) -> Result<StreamId, Reply> {
    let seq = if is_first { 0 } else { u64::MAX };
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        [b'(', text @ ..] => {
            let id = id(text, seq).ok_or_else(bad_id)?;
            let (inside, which) = if is_first { (id.next(), "start") } else { (id.before(), "end") };
            inside.ok_or_else(|| Reply::err(format_args!("invalid {which} ID for the interval")))
        }
        text => id(text, seq).ok_or_else(bad_id),
    }
}

/// A trim with its `LIMIT`.
#[derive(Clone, Copy)]
struct LimitedTrim {
    trim: Trim,
    /// The most entries to remove; 0 means no limit.
    limit: u64,
}

impl LimitedTrim {
    /// The trim that removes at most `limit` of the present entries, if the same command adds `added` entries.
    async fn bounded(self, ctx: &Context<'_>, key: &Bytes, added: u64) -> Result<Trim, Reply> {
        Ok(match self.trim {
            Trim::Length(most) if self.limit > 0 => {
                let length = state(ctx, key, None).await?.map_or(0, |state| state.length) + added;
                Trim::Length(most.max(length.saturating_sub(self.limit)))
            }
            Trim::Below(least) if self.limit > 0 => {
                let _reservation = ctx.reserve_read(key, Footprint::Value).await;
                let oldest = StreamQuery::Entries { from: StreamId::ZERO, to: least, down: false, most: self.limit };
                let parts = match query(ctx, key, Kind::Stream, Query::Stream(oldest)).await? {
                    MutationResult::Taken(parts) => parts,
                    other => return Err(unexpected_reply(&other)),
                };
                let last = parts.as_chunks::<2>().0.iter().next_back().filter(|_| parts.len() as u64 / 2 == self.limit);
                Trim::Below(last.and_then(|pair| StreamId::of(&pair[0])?.next()).map_or(least, |next| next.min(least)))
            }
            trim => trim,
        })
    }
}

/// Parses `MAXLEN` or `MINID` with its arguments, and returns the remaining ones. `~` lets Redis keep extra entries;
/// the mesh always trims exactly.
fn trim_of(arguments: &[Bytes]) -> Result<(Option<LimitedTrim>, &[Bytes]), Reply> {
    let Some((word, rest)) = arguments.split_first() else { return Ok((None, arguments)) };
    let is_length = word.eq_ignore_ascii_case(b"MAXLEN");
    if !is_length && !word.eq_ignore_ascii_case(b"MINID") {
        return Ok((None, arguments));
    }
    let (roughly, rest) = match rest {
        [mark, rest @ ..] if matches!(&**mark, b"~" | b"=") && !rest.is_empty() => (**mark == b"~"[..], rest),
        rest => (false, rest),
    };
    let (threshold, mut rest) = rest.split_first().ok_or_else(errors::syntax)?;
    let trim = if is_length {
        let most = number(threshold).ok_or_else(errors::not_an_integer)?;
        Trim::Length(u64::try_from(most).map_err(|_| Reply::err("The MAXLEN argument must be >= 0."))?)
    } else {
        Trim::Below(exactly(threshold)?)
    };
    let mut trim = LimitedTrim { trim, limit: 0 };
    if let [word, limit, behind @ ..] = rest
        && word.eq_ignore_ascii_case(b"LIMIT")
    {
        match number(limit) {
            None => return Err(errors::not_an_integer()),
            Some(..0) => return Err(Reply::err("The LIMIT argument must be >= 0.")),
            Some(_) if !roughly => {
                return Err(Reply::err("syntax error, LIMIT cannot be used without the special ~ option"));
            }
            Some(limit) => (trim.limit, rest) = (limit.unsigned_abs(), behind),
        }
    }
    Ok((Some(trim), rest))
}

/// `XADD key [NOMKSTREAM] [MAXLEN | MINID …] id field value …`
async fn xadd(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let (mut present, mut trim, mut rest) = (false, None, arguments);
    loop {
        match rest {
            [word, behind @ ..] if word.eq_ignore_ascii_case(b"NOMKSTREAM") => (present, rest) = (true, behind),
            _ => match trim_of(rest)? {
                (Some(_), _) if trim.is_some() => {
                    return Err(Reply::err(
                        "syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                (Some(found), behind) => (trim, rest) = (Some(found), behind),
                (None, _) => break,
            },
        }
    }
    let (id, fields) = rest.split_first().ok_or_else(|| errors::arity("xadd"))?;
    let id = match &**id {
        b"*" => NewId::Now,
        [ms @ .., b'-', b'*'] => NewId::In(digits(ms).ok_or_else(bad_id)?),
        text => NewId::Exactly(exactly(text)?),
    };
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(errors::arity("xadd"));
    }
    if id == NewId::Exactly(StreamId::ZERO) {
        return Err(Reply::err("The ID specified in XADD must be greater than 0-0"));
    }
    let trim = match trim {
        Some(trim) => Some(Box::pin(trim.bounded(ctx, key, 1)).await?),
        None => None,
    };
    let add = StreamChange::Add { id, present, trim, fields: fields.iter().map(|field| &**field).collect() };
    let added = mutate(ctx, key, Kind::Stream, MutationOp::Stream(add)).await;
    // Wake after an error too, because the write may have been applied.
    ctx.wake(key);
    match added? {
        MutationResult::Taken(ids) => Ok(ids.first().and_then(|id| StreamId::of(id)).map_or(Reply::Nil, id_of)),
        MutationResult::Refused(Refusal::LowId) => {
            Err(Reply::err("The ID specified in XADD is equal or smaller than the target stream top item"))
        }
        MutationResult::Refused(Refusal::NoId) => {
            Err(Reply::err("The stream has exhausted the last possible ID, unable to add more items"))
        }
        other => Err(unexpected_reply(&other)),
    }
}

/// `XRANGE key start end [COUNT count]`, and `XREVRANGE` with the end first.
async fn range(ctx: &Context<'_>, key: &Bytes, down: bool, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (first, last) = if down { (1, 0) } else { (0, 1) };
    let (from, to) = (end(&arguments[first], true)?, end(&arguments[last], false)?);
    let most = match &arguments[2..] {
        [] => None,
        [word, count] if word.eq_ignore_ascii_case(b"COUNT") => {
            Some(number(count).ok_or_else(errors::not_an_integer)?.max(0).cast_unsigned())
        }
        _ => return Err(errors::syntax()),
    };
    if most == Some(0) {
        return Ok(state(ctx, key, None).await?.map_or_else(|| Reply::Array(Vec::new()), |_| Reply::NullArray));
    }
    ReplyBuilder::array(ctx, entries(ctx, key, from, to, down, most.unwrap_or(u64::MAX)).await?).await
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`
async fn xsetid(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, arguments) = split_key(arguments);
    let (mut added, mut deleted) = (None, None);
    for option in arguments[1..].chunks(2) {
        match option {
            [word, count] if word.eq_ignore_ascii_case(b"ENTRIESADDED") => {
                let count = number(count).ok_or_else(errors::not_an_integer)?;
                added = Some(u64::try_from(count).map_err(|_| Reply::err("entries_added must be positive"))?);
            }
            [word, id] if word.eq_ignore_ascii_case(b"MAXDELETEDID") => deleted = Some(exactly(id)?),
            _ => return Err(errors::syntax()),
        }
    }
    let last = exactly(&arguments[0])?;
    if deleted.is_some_and(|deleted| deleted > last) {
        return Err(Reply::err("The ID specified in XSETID is smaller than the provided max_deleted_entry_id"));
    }
    let length = if added.is_some() { state(ctx, key, None).await?.map_or(0, |state| state.length) } else { 0 };
    if added.is_some_and(|added| added < length) {
        return Err(Reply::err("The entries_added specified in XSETID is smaller than the target stream length"));
    }
    match change(ctx, key, StreamChange::Remember { last, added, deleted }).await? {
        MutationResult::Number(_) => Ok(Reply::OK),
        MutationResult::Refused(Refusal::NoStream) => Err(Reply::err("no such key")),
        MutationResult::Refused(Refusal::LowId) => {
            Err(Reply::err("The ID specified in XSETID is smaller than the target stream top item"))
        }
        MutationResult::Refused(Refusal::DeletedId) => {
            Err(Reply::err("The ID specified in XSETID is smaller than current max_deleted_entry_id"))
        }
        other => Err(unexpected_reply(&other)),
    }
}
