//! Commands on the expiry of hash fields: `HEXPIRE`, `HTTL`, `HSETEX` and their family, and `HGETDEL`.
//!
//! The owner gets each expiry as a time on the mesh's clock, and decides whether it has passed.

use crate::commands::events::{EventClass, EventOn, KeyEvent};
use crate::commands::expire::{TimeUnit, condition_of};
use crate::commands::row::{AsyncHandler, Command, FIRST_KEY, KeyCommand, Reads, WriteOrder, handler};
use crate::commands::split_key;
use crate::exec::context::Context;
use crate::exec::mutation::{mutate, query, unexpected_reply, values};
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_core::time::Wall;
use meshwork_core::value::field_expiry::{CHANGED, ExpireCondition, REMOVED};
use meshwork_core::value::{Field, FieldChange, Kind, MutationOp, MutationResult, Query};
use std::collections::HashMap;

pub(super) const COMMANDS: &[Command] = &[
    sets_expiry(
        "HEXPIRE",
        |ctx, arguments| Box::pin(set_expiry(ctx, "hexpire", TimeUnit::Seconds, arguments)),
        "Set the expiry of fields in seconds",
    ),
    sets_expiry(
        "HEXPIREAT",
        |ctx, arguments| Box::pin(set_expiry(ctx, "hexpireat", TimeUnit::SecondsAt, arguments)),
        "Set the expiry of fields as seconds since 1970",
    ),
    gets_expiry(
        "HEXPIRETIME",
        |ctx, arguments| Box::pin(get_expiry(ctx, TimeUnit::SecondsAt, arguments)),
        "Return the expiry of fields as seconds since 1970",
    ),
    Command::write("HGETDEL", -5, FIRST_KEY, handler!(hgetdel), "Return the values of fields, and delete them")
        .order(WriteOrder::Conditional)
        .reads(Reads::Collection)
        .event(EventClass::Hash, "hdel", EventOn::Success),
    Command::write("HGETEX", -5, FIRST_KEY, handler!(hgetex), "Return the values of fields, and set their expiry")
        .reads(Reads::Collection)
        .events(&["hexpire", "hpersist", "hdel"], hgetex_events),
    Command::write("HPERSIST", -5, FIRST_KEY, handler!(hpersist), "Remove the expiry of fields")
        .reads(Reads::Nothing)
        .event(EventClass::Hash, "hpersist", EventOn::Success),
    sets_expiry(
        "HPEXPIRE",
        |ctx, arguments| Box::pin(set_expiry(ctx, "hpexpire", TimeUnit::Millis, arguments)),
        "Set the expiry of fields in milliseconds",
    ),
    sets_expiry(
        "HPEXPIREAT",
        |ctx, arguments| Box::pin(set_expiry(ctx, "hpexpireat", TimeUnit::MillisAt, arguments)),
        "Set the expiry of fields as milliseconds since 1970",
    ),
    gets_expiry(
        "HPEXPIRETIME",
        |ctx, arguments| Box::pin(get_expiry(ctx, TimeUnit::MillisAt, arguments)),
        "Return the expiry of fields as milliseconds since 1970",
    ),
    gets_expiry(
        "HPTTL",
        |ctx, arguments| Box::pin(get_expiry(ctx, TimeUnit::Millis, arguments)),
        "Return the time to live of fields in milliseconds",
    ),
    Command::write("HSETEX", -6, FIRST_KEY, handler!(hsetex), "Set fields and their expiry")
        .order(WriteOrder::OptionsAt(2))
        .reads(Reads::Nothing)
        .events(&["hset", "hexpire", "hdel"], hsetex_events),
    gets_expiry(
        "HTTL",
        |ctx, arguments| Box::pin(get_expiry(ctx, TimeUnit::Seconds, arguments)),
        "Return the time to live of fields in seconds",
    ),
];

/// An expiry that has always passed.
const PAST: Wall = Wall(0);

const fn sets_expiry(name: &'static str, handler: AsyncHandler, summary: &'static str) -> Command {
    let command = Command::write(name, -6, FIRST_KEY, KeyCommand::Async(handler), summary);
    command.reads(Reads::Nothing).order(WriteOrder::OptionsAt(3)).events(&["hexpire", "hdel"], expire_events)
}

const fn gets_expiry(name: &'static str, handler: AsyncHandler, summary: &'static str) -> Command {
    Command::read(name, -5, FIRST_KEY, KeyCommand::Async(handler), summary).reads(Reads::Nothing)
}

/// Splits `[option …] FIELDS count argument …` into the options and the arguments. Each field has `width` arguments.
fn split_fields(arguments: &[Bytes], width: usize) -> Result<(&[Bytes], &[Bytes]), Reply> {
    let wrong_count = || Reply::err("numfields should be greater than 0 and match the provided number of fields");
    let at = arguments.iter().position(|word| word.eq_ignore_ascii_case(b"FIELDS")).ok_or_else(wrong_count)?;
    let (count, fields) = arguments[at + 1..].split_first().ok_or_else(wrong_count)?;
    let count = usize::try_from(number(count).ok_or_else(errors::not_an_integer)?).ok().filter(|count| *count > 0);
    if count.and_then(|count| count.checked_mul(width)) != Some(fields.len()) {
        return Err(wrong_count());
    }
    Ok((&arguments[..at], fields))
}

/// The fields of a command without options.
fn only_fields(arguments: &[Bytes]) -> Result<&[Bytes], Reply> {
    match split_fields(arguments, 1)? {
        ([], fields) => Ok(fields),
        _ => Err(errors::syntax()),
    }
}

fn borrowed(names: &[Bytes]) -> Vec<&[u8]> {
    names.iter().map(|name| &**name).collect()
}

async fn change(ctx: &Context<'_>, key: &Bytes, change: FieldChange<'_>) -> Result<MutationResult, Reply> {
    mutate(ctx, key, Kind::Hash, MutationOp::Fields(change)).await
}

/// Replies with the numbers of a result, each converted by `shown`.
fn numbers(answer: MutationResult, shown: impl Fn(i64) -> i64) -> Result<Reply, Reply> {
    match answer {
        MutationResult::Numbers(numbers) => {
            Ok(Reply::Array(numbers.into_iter().map(|number| Reply::Integer(shown(number))).collect()))
        }
        other => Err(unexpected_reply(&other)),
    }
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field …`, and its variants.
async fn set_expiry(ctx: &Context<'_>, name: &str, unit: TimeUnit, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (options, fields) = split_fields(&arguments[2..], 1)?;
    let (only, at) = (condition_of(options)?, unit.time(&arguments[1], ctx.now(), name)?);
    let expire = FieldChange::Expire { names: borrowed(fields), at: Some(at), only };
    numbers(change(ctx, &arguments[0], expire).await?, |code| code)
}

/// `HPERSIST key FIELDS count field …`
async fn hpersist(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let names = borrowed(only_fields(rest)?);
    let persist = FieldChange::Expire { names, at: None, only: ExpireCondition::default() };
    numbers(change(ctx, key, persist).await?, |code| code)
}

/// `HTTL key FIELDS count field …`, and its variants. Seconds are rounded up, as in Redis.
async fn get_expiry(ctx: &Context<'_>, unit: TimeUnit, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let answer = query(ctx, key, Kind::Hash, Query::Expiries(borrowed(only_fields(rest)?))).await?;
    let now = i64::try_from(ctx.now().as_millis()).unwrap_or(i64::MAX);
    let seconds = |millis: i64| millis.saturating_add(999) / 1000;
    numbers(answer, |at| match unit {
        _ if at < 0 => at,
        TimeUnit::Seconds => seconds((at - now).max(1)),
        TimeUnit::Millis => (at - now).max(1),
        TimeUnit::SecondsAt => seconds(at),
        TimeUnit::MillisAt => at,
    })
}

/// The options of `HGETEX` and `HSETEX`.
#[derive(Default)]
struct Options<'a> {
    expiry: Option<(TimeUnit, &'a Bytes)>,
    /// `PERSIST` or `KEEPTTL`, whichever the command has.
    has_flag: bool,
    key_exists: Option<bool>,
    fields_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(options: &'a [Bytes], flag: &str) -> Result<Self, Reply> {
        let (mut parsed, mut options) = (Self::default(), options.iter());
        while let Some(option) = options.next() {
            let is_consistent = match (option.to_ascii_uppercase().as_slice(), TimeUnit::of_option(option)) {
                (_, Some(unit)) => {
                    let time = options.next().ok_or_else(errors::syntax)?;
                    parsed.expiry.replace((unit, time)).is_none_or(|(before, _)| before == unit)
                }
                (word @ (b"NX" | b"XX"), _) => *parsed.key_exists.get_or_insert(word == b"XX") == (word == b"XX"),
                (word @ (b"FNX" | b"FXX"), _) => *parsed.fields_exist.get_or_insert(word == b"FXX") == (word == b"FXX"),
                (word, _) => {
                    parsed.has_flag = true;
                    word == flag.as_bytes()
                }
            };
            if !is_consistent || parsed.has_flag && parsed.expiry.is_some() {
                return Err(errors::syntax());
            }
        }
        Ok(parsed)
    }

    fn time(&self, ctx: &Context<'_>, command: &str) -> Result<Option<Wall>, Reply> {
        self.expiry.map(|(unit, time)| unit.time(time, ctx.now(), command)).transpose()
    }

    /// The event for the expiry that they set.
    fn event(&self) -> Option<&'static str> {
        let (unit, time) = self.expiry?;
        Some(if unit.has_passed(time) { "hdel" } else { "hexpire" })
    }
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX … | EXAT … | PXAT … | KEEPTTL] FIELDS count field value …`
async fn hsetex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (options, pairs) = split_fields(rest, 2)?;
    let options = Options::parse(options, "KEEPTTL")?;
    let (expires_at, Options { has_flag, key_exists, fields_exist, .. }) = (options.time(ctx, "hsetex")?, options);
    let fields =
        pairs.as_chunks::<2>().0.iter().map(|pair| Field { name: &pair[0], value: &pair[1], expires_at }).collect();
    match change(ctx, key, FieldChange::Set { fields, keeps_expiry: has_flag, key_exists, fields_exist }).await? {
        MutationResult::Number(is_set) => Ok(Reply::Integer(is_set)),
        other => Err(unexpected_reply(&other)),
    }
}

/// `HGETEX key [EX seconds | PX … | EXAT … | PXAT … | PERSIST] FIELDS count field …`
async fn hgetex(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let (options, fields) = split_fields(rest, 1)?;
    let options = Options::parse(options, "PERSIST")?;
    if options.key_exists.or(options.fields_exist).is_some() {
        return Err(errors::syntax());
    }
    let at = options.time(ctx, "hgetex")?;
    if at.is_none() && !options.has_flag {
        ctx.record(key, false);
        return Ok(values_reply(values(ctx, key, Kind::Hash, fields).await?));
    }
    let mut found = get_and_expire(ctx, key, fields, at).await?;
    // The owner sends each value once. A repeated name has it too, unless the field is gone.
    if options.event() != Some("hdel") {
        let mut first: HashMap<&Bytes, Option<Bytes>> = HashMap::new();
        for (name, value) in fields.iter().zip(&mut found) {
            *value = first.entry(name).or_insert(value.take()).clone();
        }
    }
    Ok(values_reply(found))
}

/// `HGETDEL key FIELDS count field …`
async fn hgetdel(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    get_and_expire(ctx, key, only_fields(rest)?, Some(PAST)).await.map(values_reply)
}

async fn get_and_expire(
    ctx: &Context<'_>,
    key: &Bytes,
    fields: &[Bytes],
    at: Option<Wall>,
) -> Result<Vec<Option<Bytes>>, Reply> {
    match change(ctx, key, FieldChange::Get { names: borrowed(fields), at }).await? {
        MutationResult::Values(found) => Ok(found.into_iter().map(|value| value.map(Bytes::from)).collect()),
        other => Err(unexpected_reply(&other)),
    }
}

fn values_reply(found: Vec<Option<Bytes>>) -> Reply {
    Reply::Array(found.into_iter().map(|value| value.map_or(Reply::Nil, Reply::Bulk)).collect())
}

fn events_on(key: &Bytes, names: impl IntoIterator<Item = &'static str>) -> Vec<KeyEvent<'_>> {
    names.into_iter().map(|name| KeyEvent::new(EventClass::Hash, name, key)).collect()
}

fn expire_events<'a>(arguments: &'a [Bytes], reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    let has = |code| matches!(reply, Reply::Array(codes) if codes.contains(&Reply::Integer(code)));
    events_on(&arguments[0], has(CHANGED).then_some("hexpire").into_iter().chain(has(REMOVED).then_some("hdel")))
}

/// The options of a command that has succeeded.
fn options_of<'a>(arguments: &'a [Bytes], width: usize, flag: &str) -> Options<'a> {
    split_fields(&arguments[1..], width).and_then(|(options, _)| Options::parse(options, flag)).unwrap_or_default()
}

fn hsetex_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    events_on(&arguments[0], std::iter::once("hset").chain(options_of(arguments, 2, "KEEPTTL").event()))
}

fn hgetex_events<'a>(arguments: &'a [Bytes], _reply: &'a Reply) -> Vec<KeyEvent<'a>> {
    let options = options_of(arguments, 1, "PERSIST");
    events_on(&arguments[0], options.event().or(options.has_flag.then_some("hpersist")))
}
