//! Counter commands: `INCR`, `DECR`, `INCRBY`, `DECRBY` and `INCRBYFLOAT`.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{Command, FIRST_KEY, KeyCommand, Reads, handler};
use crate::exec::context::{Change, Context, Expiry};
use crate::exec::mutation::{mutate, string};
use crate::exec::single_op::SingleOp;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use meshwork_client::Entry;
use meshwork_core::value::merge_rules::WriteClass;
use meshwork_core::value::{self, Kind, MutationResult};

pub(in crate::commands) const COMMANDS: &[Command] =
    &[
        Command::write("DECR", 2, FIRST_KEY, KeyCommand::Counter(decr), "Subtract one from a number")
            .reads(Reads::Nothing)
            .event(EventClass::String, "decrby", EventOn::Success),
        Command::write("DECRBY", 3, FIRST_KEY, KeyCommand::Counter(decrby), "Subtract from a number")
            .reads(Reads::Nothing)
            .event(EventClass::String, "decrby", EventOn::Success),
        Command::write("INCR", 2, FIRST_KEY, KeyCommand::Counter(incr), "Add one to a number")
            .reads(Reads::Nothing)
            .event(EventClass::String, "incrby", EventOn::Success),
        Command::write("INCRBY", 3, FIRST_KEY, KeyCommand::Counter(incrby), "Add to a number")
            .reads(Reads::Nothing)
            .event(EventClass::String, "incrby", EventOn::Success),
        Command::write("INCRBYFLOAT", 3, FIRST_KEY, handler!(incrbyfloat), "Add to a decimal number").event(
            EventClass::String,
            "incrbyfloat",
            EventOn::Success,
        ),
    ];

/// The most significant digits of a decimal result.
const DIGITS: i64 = 17;

/// `INCR key`
fn incr(_arguments: &[Bytes]) -> Result<i64, Reply> {
    Ok(1)
}

/// `DECR key`
fn decr(_arguments: &[Bytes]) -> Result<i64, Reply> {
    Ok(-1)
}

/// `INCRBY key increment`
fn incrby(arguments: &[Bytes]) -> Result<i64, Reply> {
    amount(&arguments[1], false)
}

/// `DECRBY key decrement`
fn decrby(arguments: &[Bytes]) -> Result<i64, Reply> {
    amount(&arguments[1], true)
}

/// The operation that adds `amount` to a counter.
pub(crate) fn increment(amount: i64) -> SingleOp<'static> {
    let to_reply = |answer| match answer {
        MutationResult::Number(sum) => Ok(Reply::Integer(sum)),
        MutationResult::Overflow => Err(Reply::err("increment or decrement would overflow")),
        _ => Err(errors::not_an_integer()),
    };
    SingleOp { kind: Kind::Counter, op: value::MutationOp::Add(amount), to_reply }
}

/// Adds to a counter. Each caller gets a distinct result while there is no fault.
pub(crate) async fn add(ctx: &Context<'_>, key: &Bytes, amount: i64) -> Result<Reply, Reply> {
    let SingleOp { kind, op, to_reply } = increment(amount);
    to_reply(mutate(ctx, key, kind, op).await?)
}

/// Parses the amount of `INCRBY`, or of `DECRBY` if `down`.
pub(crate) fn amount(text: &[u8], down: bool) -> Result<i64, Reply> {
    let amount = number(text).ok_or_else(errors::not_an_integer)?;
    if !down {
        return Ok(amount);
    }
    amount.checked_neg().ok_or_else(|| Reply::err("decrement would overflow"))
}

/// `INCRBYFLOAT key increment`
async fn incrbyfloat(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, amount) = (&arguments[0], &arguments[1][..]);
    let parse = |text: &[u8]| decimal(text).ok_or_else(|| Reply::err("value is not a valid float"));
    let decide = |entry: Option<&Entry>| {
        let before = string(entry)?.map_or(&b"0"[..], |value| &value[..]);
        let after = parse(before)? + parse(amount)?;
        if !after.is_finite() {
            return Err(Reply::err("increment would produce NaN or Infinity"));
        }
        let text = Bytes::from(sum(after, [before, amount]));
        Ok((Change::Write(text.clone(), Expiry::Keep), Reply::Bulk(text)))
    };
    ctx.modify_as(WriteClass::Addition, key, decide).await
}

/// Parses a decimal number or `inf`. Digits that overflow to infinity are rejected.
pub(crate) fn decimal(text: &[u8]) -> Option<f64> {
    let has_digits = text.iter().any(u8::is_ascii_digit);
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (value.is_finite() || value.is_infinite() && !has_digits).then_some(value)
}

/// Formats the sum of `parts` with as many decimals as the longer part has. More decimals would show binary rounding
/// errors.
pub(crate) fn sum(value: f64, parts: [&[u8]; 2]) -> String {
    let exponent = if value == 0.0 { 0 } else { value.abs().log10().floor() as i64 };
    let most = usize::try_from(DIGITS - 1 - exponent).unwrap_or(0);
    let places = parts.iter().map(|part| decimals(part)).max().unwrap_or_default().min(most);
    let mut text = format!("{value:.places$}");
    if text.contains('.') {
        text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    }
    if text == "-0" { "0".to_owned() } else { text }
}

/// The number of decimals of a number, when it is written without an exponent.
fn decimals(text: &[u8]) -> usize {
    let mut parts = text.split(|byte| matches!(byte, b'e' | b'E'));
    let digits = parts.next().unwrap_or_default();
    let end = digits.iter().rposition(|byte| *byte != b'0').map_or(0, |last| last + 1);
    let behind = digits[..end].iter().rev().position(|byte| *byte == b'.').unwrap_or(0);
    let exponent = parts.next().and_then(|exponent| std::str::from_utf8(exponent).ok()?.parse::<i64>().ok());
    usize::try_from(i64::try_from(behind).unwrap_or(0).saturating_sub(exponent.unwrap_or(0))).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_written_as_people_would() {
        for (before, amount, after) in [
            ("10.5", "0.1", "10.6"),
            ("0.10000000000000000000", "0.2", "0.3"),
            ("100", "-10", "90"),
            ("5.0e3", "2.0e2", "5200"),
            ("1", "-1.0", "0"),
            ("0", "3e-7", "0.0000003"),
            ("1e17", "0", "100000000000000000"),
            ("1766250374.123456", "0", "1766250374.123456"),
        ] {
            let value = decimal(before.as_bytes()).unwrap() + decimal(amount.as_bytes()).unwrap();
            assert_eq!(sum(value, [before.as_bytes(), amount.as_bytes()]), after);
        }
    }

    #[test]
    fn the_least_number_cannot_be_taken_away() {
        assert_eq!(amount(b"5", true), Ok(-5));
        assert_eq!(amount(b"-9223372036854775808", true), Err(Reply::err("decrement would overflow")));
        assert_eq!(amount(b"x", false), Err(errors::not_an_integer()));
    }
}
