//! `COPY` and `RENAME`, and the writing of a destination key for commands like `SINTERSTORE`.
//!
//! These commands run as transactions. A move writes the destination before it deletes the source, so that no failure
//! loses data in direct mode either (`server::transaction`).

use crate::commands::events::{EventClass, KeyEvent};
use crate::commands::row::{Command, Reads, TWO_KEYS, handler};
use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::{mutate, mutate_with_ttl, query, unexpected_reply, with_elements};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;

use meshwork_client::Entry;
use meshwork_core::value::field_expiry::{expiring_fields, fields_of, hides_expiries};
use meshwork_core::value::mutation::score_bytes;
use meshwork_core::value::{
    End, FieldChange, Kind, ListChange, MutationOp, PutCondition, Query, Registers, Stream, StreamChange, Typed,
};

pub(super) const COMMANDS: &[Command] = &[
    Command::write("COPY", -3, TWO_KEYS, handler!(copy), "Copy a value to another key")
        .reads(Reads::Collection)
        .store_event(EventClass::Generic, "copy_to", 2),
    Command::write("RENAME", 3, TWO_KEYS, handler!(rename), "Give a value another key")
        .reads(Reads::Collection)
        .atomic()
        .events(&["rename_from", "rename_to"], rename_events),
    Command::write("RENAMENX", 3, TWO_KEYS, handler!(renamenx), "Give a value a key that is not there")
        .reads(Reads::Collection)
        .atomic()
        .events(&["rename_from", "rename_to"], rename_events),
];

/// In direct mode, `RENAME` fails after other clients have changed the source during this many copies.
const COPIES_MAX: usize = 16;

/// Replaces the value at `to` with a sorted set of these members.
pub(crate) async fn store_sorted_set(
    ctx: &Context<'_>,
    to: &Bytes,
    members: Vec<(Vec<u8>, f64)>,
) -> Result<Reply, Reply> {
    let scores: Vec<[u8; 8]> = members.iter().map(|(_, score)| score_bytes(*score)).collect();
    let pairs = members.iter().zip(&scores).map(|((name, _), score)| (&name[..], &score[..]));
    replace(ctx, to, Kind::SortedSet, pairs.collect()).await
}

/// A name and its value.
type Element<'a> = (&'a [u8], &'a [u8]);

/// Replaces the value at `key` with these elements, and replies with their number. The names must be distinct.
pub(crate) async fn replace(
    ctx: &Context<'_>,
    key: &Bytes,
    kind: Kind,
    pairs: Vec<Element<'_>>,
) -> Result<Reply, Reply> {
    let count = pairs.len();
    ctx.delete(key).await?;
    if count > 0 {
        mutate(ctx, key, kind, MutationOp::Put { pairs: pairs.into(), only: PutCondition::default() }).await?;
        ctx.wake(key);
    }
    Ok(Reply::count(count))
}

/// `COPY source destination [REPLACE]`
async fn copy(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (from, to, options) = (&arguments[0], &arguments[1], &arguments[2..]);
    let replaces = match options {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"REPLACE") => true,
        [option, database, ..] if option.eq_ignore_ascii_case(b"DB") => {
            number(database).ok_or_else(errors::not_an_integer)?;
            return Err(Reply::err(
                "meshwork copies within a database: read the value, SELECT the other one, and write it",
            ));
        }
        _ => return Err(errors::syntax()),
    };
    if from == to {
        return Err(Reply::err("source and destination objects are the same"));
    }
    let Some(entry) = ctx.entry(from).await? else { return Ok(Reply::Integer(0)) };
    if !replaces && ctx.entry(to).await?.is_some() {
        return Ok(Reply::Integer(0));
    }
    put(ctx, from, to, &entry).await.map(|()| Reply::Integer(1))
}

/// `RENAME key newkey`
async fn rename(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    move_value(ctx, &arguments[0], &arguments[1], false).await
}

/// `RENAMENX key newkey`
async fn renamenx(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    move_value(ctx, &arguments[0], &arguments[1], true).await
}

fn rename_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    let event = |name, at: usize| KeyEvent::new(EventClass::Generic, name, &arguments[at]);
    vec![event("rename_from", 0), event("rename_to", 1)]
}

/// Moves a value to another key; with `absent`, only if that key does not exist.
async fn move_value(ctx: &Context<'_>, from: &Bytes, to: &Bytes, absent: bool) -> Result<Reply, Reply> {
    let done = |renamed: bool| if absent { Reply::Integer(i64::from(renamed)) } else { Reply::OK };
    let mut entry = ctx.entry(from).await?.ok_or_else(|| Reply::err("no such key"))?;
    if from == to || absent && ctx.entry(to).await?.is_some() {
        return Ok(done(false));
    }
    for _ in 0..COPIES_MAX {
        put(ctx, from, to, &entry).await?;
        if ctx.delete_unchanged(from, entry.version).await? {
            return Ok(done(true));
        }
        let Some(newer) = ctx.entry(from).await? else { return Ok(done(true)) };
        entry = newer;
    }
    let text =
        "OVERLOADED other clients changed this key again and again, and the new key has a copy: retry with RENAME";
    Err(Reply::Error(text.to_owned()))
}

/// Writes a copy of the entry of `from` under `key`, with the same expiries.
async fn put(ctx: &Context<'_>, from: &Bytes, key: &Bytes, entry: &Entry) -> Result<(), Reply> {
    let expiry = entry.expires_at.map_or(Expiry::Never, Expiry::At);
    let value = with_elements(ctx, from, entry.value.clone()).await?;
    let Some(typed) = Typed::decode(&value) else {
        return ctx.write(key, &entry.value, expiry).await;
    };
    let parts = Stream::new(&typed).map(Stream::parts).unwrap_or_default();
    let expiring = match hides_expiries(&entry.value) {
        true => Some(query(ctx, from, Kind::Hash, Query::Fields).await?),
        false => None,
    };
    let change = match typed.kind() {
        _ if let Some(answer) = &expiring => {
            MutationOp::Fields(FieldChange::fill(fields_of(answer).ok_or_else(|| unexpected_reply(answer))?))
        }
        _ if let Some(fields) = expiring_fields(&typed) => MutationOp::Fields(FieldChange::fill(fields)),
        Kind::Counter => MutationOp::Add(typed.total()),
        Kind::Set | Kind::Hash | Kind::SortedSet => {
            MutationOp::Put { pairs: typed.iter().collect(), only: PutCondition::default() }
        }
        Kind::List => {
            let values = typed.iter().map(|(_, value)| value).collect();
            MutationOp::List(ListChange::Push { end: End::Last, present: false, values })
        }
        Kind::HyperLogLog => MutationOp::Count(Registers::of_value(&entry.value).unwrap_or_default()),
        Kind::Stream => {
            MutationOp::Stream(StreamChange::Fill(parts.iter().map(|(name, value)| (&**name, &**value)).collect()))
        }
    };
    ctx.delete(key).await?;
    mutate_with_ttl(ctx, key, typed.kind(), change, expiry).await?;
    ctx.wake(key);
    Ok(())
}
