//! The library `cmsgpack`. As in Redis, it knows neither the binary nor the extension types of MessagePack.

use crate::budget::Output;
use crate::native::{Call, Native, Outcome, RESULTS_MAX, array_shape, each_entry, fail, insert};
use crate::{DEPTH_MAX, Stop, border};
use mlua::{LuaString, MultiValue, Table, Value};

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpack(call, call.number(2)? as i64, call.integer_or(3, 0)?)),
];

/// Deeper tables are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

fn pack(call: &Call<'_>) -> Outcome<MultiValue> {
    if call.arguments.is_empty() {
        return call.bad_argument(0, "MessagePack pack needs input.");
    }
    let mut out = Output::new(&call.context.budget);
    call.arguments.iter().try_for_each(|value| encode(&mut out, value, 0))?;
    call.result(LuaString::wrap(out.bytes))
}

/// Writes a marker, and the last `size` bytes of `bits`.
fn marked(out: &mut Output<'_>, marker: u8, bits: u64, size: usize) -> Result<(), Stop> {
    let mut bytes = [0; 9];
    bytes[1..].copy_from_slice(&bits.to_be_bytes());
    bytes[8 - size] = marker;
    out.push(&bytes[8 - size..])
}

fn encode(out: &mut Output<'_>, value: &Value, depth: usize) -> Outcome {
    match value {
        &Value::Boolean(is_true) => out.push(&[0xc2 + u8::from(is_true)])?,
        &Value::Integer(integer) => encode_integer(out, integer)?,
        Value::Number(0.0) => out.push(&[0])?,
        &Value::Number(number) if f64::from(number as f32) == number => {
            marked(out, 0xca, (number as f32).to_bits().into(), 4)?;
        }
        &Value::Number(number) => marked(out, 0xcb, number.to_bits(), 8)?,
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() as u64 {
                length @ ..32 => out.push(&[0xa0 | length as u8])?,
                length @ 32..0x100 => marked(out, 0xd9, length, 1)?,
                length @ 0x100..0x1_0000 => marked(out, 0xda, length, 2)?,
                length => marked(out, 0xdb, length, 4)?,
            }
            out.push(&text)?;
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => encode_table(out, table, depth + 1)?,
        _ => out.push(&[0xc0])?,
    }
    Ok(())
}

fn encode_integer(out: &mut Output<'_>, integer: i64) -> Result<(), Stop> {
    let (marker, size) = match integer {
        -32..0x80 => return out.push(&[integer as u8]),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    marked(out, marker, integer as u64, size)
}

fn encode_count(out: &mut Output<'_>, short_marker: u8, long_marker: u8, count: usize) -> Result<(), Stop> {
    match count {
        ..16 => out.push(&[short_marker | count as u8]),
        16..0x1_0000 => marked(out, long_marker, count as u64, 2),
        _ => marked(out, long_marker + 1, count as u64, 4),
    }
}

fn encode_table(out: &mut Output<'_>, table: &Table, depth: usize) -> Outcome {
    let budget = out.budget;
    if let Some((length, _)) = array_shape(budget, table)?.filter(|(entries, largest)| entries == largest) {
        encode_count(out, 0x90, 0xdc, length)?;
        return (1..=length).try_for_each(|index| encode(out, &table.raw_get(index)?, depth));
    }
    let mut count = 0;
    each_entry(budget, table, |_, _| {
        count += 1;
        Ok(true)
    })?;
    encode_count(out, 0x80, 0xde, count)?;
    each_entry(budget, table, |key, value| {
        encode(out, &key, depth)?;
        encode(out, &value, depth).map(|()| true)
    })
}

/// Without a limit and an offset, returns all values. Otherwise the next offset comes first, or -1 at the end.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Outcome<MultiValue> {
    let input = call.string(1)?.as_bytes();
    if offset < 0 || limit < 0 {
        return fail(format!("Invalid request to unpack with offset of {offset} and limit of {limit}."));
    }
    let Some(rest) = input.get(offset as usize..) else {
        return fail(format!("Start offset {offset} greater than input length {}.", input.len()));
    };
    let wants_all = limit == 0 && offset == 0;
    let (mut decoder, mut results) = (Decoder { call, rest }, MultiValue::new());
    while !decoder.rest.is_empty() && (wants_all || results.len() < limit as usize) {
        if results.len() + 2 > RESULTS_MAX {
            return fail("stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)");
        }
        results.push_back(call.context.heap.build(call.lua, decoder.rest.len(), || decoder.value(0))?);
    }
    if !wants_all {
        let next = if decoder.rest.is_empty() { -1.0 } else { (input.len() - decoder.rest.len()) as f64 };
        results.push_front(Value::Number(next));
    }
    Ok(results)
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn take(&mut self, length: u64) -> Outcome<&'a [u8]> {
        let Some(bytes) = self.rest.split_off(..length as usize) else { return fail("Missing bytes in input.") };
        self.call.context.budget.step_over(bytes.len())?;
        Ok(bytes)
    }

    fn unsigned(&mut self, size: u64) -> Outcome<u64> {
        Ok(self.take(size)?.iter().fold(0, |bits, &byte| bits << 8 | u64::from(byte)))
    }

    fn value(&mut self, depth: usize) -> Outcome<Value> {
        if depth > DEPTH_MAX {
            return fail("stack overflow (MessagePack input is nested too deeply)");
        }
        let marker = self.take(1)?[0];
        let count = match marker {
            0x80..=0x9f => u64::from(marker & 15),
            0xdc..=0xdf => self.unsigned(2 << (marker & 1))?,
            _ => return self.scalar(marker),
        };
        // The count sizes no allocation, because nested counts could each claim the whole input.
        let (table, is_map) = (self.call.lua.create_table()?, matches!(marker, 0x80..=0x8f | 0xde | 0xdf));
        let mut has_hole = false;
        for index in 1..=count as usize {
            let item = self.value(depth + 1)?;
            if is_map {
                insert(&table, item, self.value(depth + 1)?)?;
            } else if item.is_nil() {
                has_hole = true;
            } else {
                table.raw_seti(index, item)?;
            }
        }
        Ok(Value::Table(if has_hole { border::as_in_redis(self.call, &table, count as usize)? } else { table }))
    }

    fn scalar(&mut self, marker: u8) -> Outcome<Value> {
        Ok(match marker {
            0x00..=0x7f | 0xe0..=0xff => Value::Number((marker as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (marker - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let size = 1 << (marker - 0xd0);
                let unused = 64 - 8 * size;
                Value::Number(((self.unsigned(size)? << unused) as i64 >> unused) as f64)
            }
            0xa0..=0xbf | 0xd9..=0xdb => {
                let length = if marker < 0xc0 { u64::from(marker & 31) } else { self.unsigned(1 << (marker - 0xd9))? };
                Value::String(self.call.lua.create_string(self.take(length)?)?)
            }
            _ => return fail("Bad data format in input."),
        })
    }
}
