//! `COPY` and `RENAME`. They run as transactions.

use crate::commands::events::{EventClass, KeyEvent};
use crate::commands::filling::Filling;
use crate::commands::row::{Command, Reads, TWO_KEYS, handler};
use crate::exec::context::{Context, Expiry};
use crate::exec::mutation::{mutate_with_ttl, query, unexpected_reply};
use crate::exec::pages::{for_each_page, malformed_page, page};
use crate::exec::snapshot::{State, read_state};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;

use meshwork_client::Entry;
use meshwork_core::value::field_expiry::{expiring_fields, fields_of, hides_expiries};
use meshwork_core::value::large::{PartQuery, is_large};
use meshwork_core::value::stream::{StreamId, page_from};
use meshwork_core::value::{Field, Kind, MutationOp, Query, Registers, Stream, Typed};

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
    if !replaces && ctx.metadata(to).await?.is_some() {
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
    let entry = ctx.entry(from).await?.ok_or_else(|| Reply::err("no such key"))?;
    if from == to || absent && ctx.metadata(to).await?.is_some() {
        return Ok(done(false));
    }
    put(ctx, from, to, &entry).await?;
    ctx.delete(from).await.map(|()| done(true))
}

/// Writes a copy of the entry of `from` under `key`, with the same expiries.
async fn put(ctx: &Context<'_>, from: &Bytes, key: &Bytes, entry: &Entry) -> Result<(), Reply> {
    let expiry = entry.expires_at.map_or(Expiry::Never, Expiry::At);
    let Some(kind) = Kind::of_value(&entry.value) else { return ctx.write(key, &entry.value, expiry).await };
    if is_large(&entry.value) {
        let copy = async |source: State<'_>| {
            copy_pages(ctx, source, Filling::begin(ctx, key, kind, expiry).await?, kind).await
        };
        return Box::pin(read_state(ctx, from, (kind, &entry.value), copy)).await;
    }
    let typed = Typed::decode(&entry.value).ok_or_else(errors::wrong_type)?;
    let whole = match kind {
        Kind::Counter => Some(MutationOp::Add(typed.total())),
        Kind::HyperLogLog => Some(MutationOp::Count(Registers::of_value(&entry.value).unwrap_or_default())),
        _ => None,
    };
    if let Some(change) = whole {
        ctx.delete(key).await?;
        return mutate_with_ttl(ctx, key, kind, change, expiry).await.map(drop);
    }
    let expiring = match hides_expiries(&entry.value) {
        true => Some(query(ctx, from, Kind::Hash, Query::Fields).await?),
        false => None,
    };
    let mut filling = Filling::begin(ctx, key, kind, expiry).await?;
    match (&expiring, Stream::new(&typed)) {
        (Some(answer), _) => {
            add_fields(&mut filling, fields_of(answer).ok_or_else(|| unexpected_reply(answer))?).await?
        }
        (None, Some(stream)) => add_parts(&mut filling, stream.parts()).await?,
        (None, None) => add_elements(&mut filling, &typed).await?,
    }
    filling.finish();
    Ok(())
}

/// Copies a large collection, one page at a time.
async fn copy_pages(
    ctx: &Context<'_>,
    mut source: State<'_>,
    mut filling: Filling<'_>,
    kind: Kind,
) -> Result<(), Reply> {
    // The cursors of a stream's groups follow its entries, and show which of them a group has missed.
    let cursors = match kind {
        Kind::Stream => {
            let asked = PartQuery::Page { from: &page_from(StreamId::MAX), most: u32::MAX };
            page(source.query(Query::Part(asked)).await?)?.value
        }
        _ => Vec::new(),
    };
    let cursors = Typed::decode(&cursors);
    let add = async |page: Vec<u8>| {
        let page = Typed::decode(&page).ok_or_else(malformed_page)?;
        match Stream::new(&page).zip(cursors.as_ref().and_then(Stream::new)) {
            Some((stream, cursors)) => add_parts(&mut filling, stream.page_parts(cursors)).await,
            None => add_elements(&mut filling, &page).await,
        }
    };
    for_each_page(ctx, &mut source, (Vec::new(), usize::MAX), add).await?;
    filling.finish();
    Ok(())
}

async fn add_elements(filling: &mut Filling<'_>, elements: &Typed<'_>) -> Result<(), Reply> {
    match expiring_fields(elements) {
        Some(fields) => add_fields(filling, fields).await,
        None => filling.add(elements.iter().map(|(name, value)| (name, value, None))).await,
    }
}

async fn add_fields(filling: &mut Filling<'_>, fields: Vec<Field<'_>>) -> Result<(), Reply> {
    filling.add(fields.into_iter().map(|field| (field.name, field.value, field.expires_at))).await
}

async fn add_parts(filling: &mut Filling<'_>, parts: Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), Reply> {
    filling.add(parts.into_iter().map(|(name, value)| (name, value, None))).await
}
