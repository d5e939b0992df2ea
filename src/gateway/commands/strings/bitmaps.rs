//! Bitmap commands: `SETBIT`, `GETBIT`, `BITCOUNT`, `BITPOS` and `BITOP`. Bit 0 is the highest bit of the first byte.

use crate::commands::events::{EventClass, EventOn};
use crate::commands::row::{Command, FIRST_KEY, KEYS_AFTER_OPERATION, Reads, handler};
use crate::commands::split_key;
use crate::exec::context::{Change, Context, Expiry};
use crate::exec::mutation::{bytes_of, string};
use crate::exec::read_batches::Footprint;
use crate::resp::errors;
use crate::resp::parser::number;
use crate::resp::reply::Reply;
use bytes::Bytes;
use futures_util::future::join_all;
use meshwork_client::Entry;
use meshwork_core::value::Kind;
use std::ops::Range;

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command::read("BITCOUNT", -2, FIRST_KEY, handler!(bitcount), "Count the bits that are set"),
    Command::write("BITOP", -4, KEYS_AFTER_OPERATION, handler!(bitop), "Store the bits that come of several strings")
        .reads(Reads::Collection)
        .store_event(EventClass::String, "set", 2),
    Command::read("BITPOS", -3, FIRST_KEY, handler!(bitpos), "Return the place of the first such bit"),
    Command::read("GETBIT", 3, FIRST_KEY, handler!(getbit), "Return a bit"),
    Command::write("SETBIT", 4, FIRST_KEY, handler!(setbit), "Set or clear a bit, and return what it was").event(
        EventClass::String,
        "setbit",
        EventOn::Success,
    ),
];

/// `BITCOUNT key [start [end [BYTE | BIT]]]`
async fn bitcount(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let range = Ends::new(rest)?;
    let Some(value) = held(ctx, key).await? else { return Ok(Reply::Integer(0)) };
    let bits = range.map_or(0..8 * value.len(), |range| range.of(&value));
    Ok(Reply::count(count(&value, bits)))
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
async fn bitpos(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let wanted = match number(&rest[0]) {
        Some(bit @ 0..=1) => bit == 1,
        Some(_) => return Err(Reply::err("The bit argument must be 1 or 0.")),
        None => return Err(errors::not_an_integer()),
    };
    let ends = Ends::new(&rest[1..])?;
    let Some(value) = held(ctx, key).await? else { return Ok(Reply::Integer(-i64::from(wanted))) };
    let bits = ends.as_ref().map_or(0..8 * value.len(), |ends| ends.of(&value));
    let (is_empty, end) = (bits.is_empty(), bits.end);
    let found = bits.into_iter().find(|at| bit(&value, *at) == wanted);
    Ok(match found {
        Some(at) => Reply::count(at),
        // Without an explicit end, the string counts as padded with zeros.
        None if !wanted && !is_empty && ends.is_none_or(|ends| !ends.has_end) => Reply::count(end),
        None => Reply::Integer(-1),
    })
}

/// `GETBIT key offset`
async fn getbit(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, rest) = split_key(arguments);
    let at = offset(&rest[0], 1)?;
    let value = read(ctx, key).await?;
    Ok(Reply::Integer(i64::from(bit(&value, at))))
}

/// `BITOP AND|OR|XOR|NOT destination key …`
async fn bitop(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (operation, to, sources) = (&arguments[0], &arguments[1], &arguments[2..]);
    let apply: fn(&mut [u8], &[u8]) = match operation.to_ascii_uppercase().as_slice() {
        b"AND" => |result, source| {
            result.iter_mut().zip(source).for_each(|(byte, other)| *byte &= other);
            // A shorter string counts as padded with zeros.
            result[source.len()..].fill(0);
        },
        b"OR" => |result, source| result.iter_mut().zip(source).for_each(|(byte, other)| *byte |= other),
        b"XOR" => |result, source| result.iter_mut().zip(source).for_each(|(byte, other)| *byte ^= other),
        b"NOT" if sources.len() == 1 => {
            |result, source| result.iter_mut().zip(source).for_each(|(byte, it)| *byte = !it)
        }
        b"NOT" => return Err(Reply::err("BITOP NOT must be called with a single source key.")),
        _ => return Err(errors::syntax()),
    };
    let (mut result, mut charge) = (None::<Vec<u8>>, ctx.account.charge());
    let mut batches = ctx.batches(sources, Footprint::Value);
    while let Some(batch) = batches.next().await {
        for source in join_all(batch.iter().map(|key| bytes_of(ctx, key))).await {
            let source = source?.unwrap_or_default();
            if Kind::of_value(&source).is_some() {
                return Err(errors::wrong_type());
            }
            let before = result.as_ref().map_or(0, Vec::len);
            charge.add(source.len().saturating_sub(before)).await?;
            match &mut result {
                None if !operation.eq_ignore_ascii_case(b"NOT") => result = Some(source.to_vec()),
                result => {
                    let result = result.get_or_insert_default();
                    result.resize(before.max(source.len()), 0);
                    apply(result, &source);
                }
            }
            ctx.account.yield_if_due().await;
        }
    }
    let result = Bytes::from(result.unwrap_or_default());
    if result.is_empty() {
        ctx.delete(to).await?;
    } else {
        ctx.write(to, &result, Expiry::Default).await?;
    }
    Ok(Reply::count(result.len()))
}

/// `SETBIT key offset value`
async fn setbit(ctx: &Context<'_>, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, at) = (&arguments[0], offset(&arguments[1], 1)?);
    let to = match number(&arguments[2]) {
        Some(bit @ 0..=1) => bit == 1,
        Some(_) | None => return Err(Reply::err("bit is not an integer or out of range")),
    };
    if at / 8 >= ctx.value_max {
        return Err(Reply::err("string exceeds maximum allowed size (value_max)"));
    }
    let decide = |entry: Option<&Entry>| {
        let mut value = string(entry)?.map_or_else(Vec::new, |value| value.to_vec());
        let before = bit(&value, at);
        value.resize(value.len().max(at / 8 + 1), 0);
        let mask = 0x80 >> (at % 8);
        value[at / 8] = if to { value[at / 8] | mask } else { value[at / 8] & !mask };
        Ok((Change::Write(value.into(), Expiry::Keep), Reply::Integer(i64::from(before))))
    };
    ctx.read_modify_write(key, decide).await
}

async fn held(ctx: &Context<'_>, key: &Bytes) -> Result<Option<Bytes>, Reply> {
    let entry = ctx.entry(key).await?;
    string(entry.as_ref()).map(|value| value.cloned())
}

/// Reads a string. A missing key gives an empty one.
pub(crate) async fn read(ctx: &Context<'_>, key: &Bytes) -> Result<Bytes, Reply> {
    held(ctx, key).await.map(Option::unwrap_or_default)
}

/// Parses an offset in units of `step` bits, and returns it in bits.
pub(crate) fn offset(text: &[u8], step: usize) -> Result<usize, Reply> {
    let at = number(text).and_then(|at| usize::try_from(at).ok()).and_then(|at| at.checked_mul(step));
    // Redis has strings of 512 MiB at most.
    let at = at.filter(|at| at >> 32 == 0);
    at.ok_or_else(|| Reply::err("bit offset is not an integer or out of range"))
}

/// Bits beyond the end of the value are zero.
fn bit(value: &[u8], at: usize) -> bool {
    value.get(at / 8).is_some_and(|byte| byte << (at % 8) & 0x80 != 0)
}

fn count(value: &[u8], bits: Range<usize>) -> usize {
    // Count whole bytes at once, and the bits at both edges one by one.
    let (first, last) = (bits.start.next_multiple_of(8).min(bits.end), (bits.end / 8 * 8).max(bits.start));
    if first >= last {
        return bits.filter(|at| bit(value, *at)).count();
    }
    let whole: u32 = value[first / 8..last / 8].iter().map(|byte| byte.count_ones()).sum();
    let beside = (bits.start..first).chain(last..bits.end).filter(|at| bit(value, *at)).count();
    whole as usize + beside
}

/// An inclusive range of bytes or bits. Negative positions count from the end.
struct Ends {
    first: i64,
    last: i64,
    has_end: bool,
    in_bits: bool,
}

impl Ends {
    /// `None` without arguments.
    fn new(arguments: &[Bytes]) -> Result<Option<Self>, Reply> {
        let at = |text: &Bytes| number(text).ok_or_else(errors::not_an_integer);
        let (first, last, unit) = match arguments {
            [] => return Ok(None),
            [first] => (first, None, None),
            [first, last] => (first, Some(last), None),
            [first, last, unit] => (first, Some(last), Some(unit.to_ascii_uppercase())),
            _ => return Err(errors::syntax()),
        };
        let first = at(first)?;
        let last_at = last.map_or(Ok(-1), at)?;
        let in_bits = match unit.as_deref() {
            Some(b"BIT") => true,
            Some(b"BYTE") | None => false,
            Some(_) => return Err(errors::syntax()),
        };
        Ok(Some(Self { first, last: last_at, has_end: last.is_some(), in_bits }))
    }

    /// The range of bits in this value.
    fn of(&self, value: &[u8]) -> Range<usize> {
        let unit = if self.in_bits { 1 } else { 8 };
        let length = i64::try_from(value.len() * 8 / unit).unwrap_or(i64::MAX);
        let from_start = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
        if self.first < 0 && self.last < 0 && self.first > self.last {
            return 0..0;
        }
        let (first, last) = (from_start(self.first), from_start(self.last).min(length - 1));
        if first > last {
            return 0..0;
        }
        let index = |at: i64| usize::try_from(at).unwrap_or(0) * unit;
        index(first)..index(last + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_bytes_and_single_bits_add_up() {
        let value = [0b1010_1010, 0xff, 0, 0b0001_1000, 1];
        for first in 0..40 {
            for last in first..40 {
                let one_by_one = (first..last).filter(|at| bit(&value, *at)).count();
                assert_eq!(count(&value, first..last), one_by_one, "{first}..{last}");
            }
        }
    }
}
