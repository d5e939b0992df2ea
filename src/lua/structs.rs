//! The library `struct`: converts between Lua values and C structures, with the sizes of a 64-bit machine.

use crate::budget::Output;
use crate::native::{Call, Native, Outcome, RESULTS_MAX, as_number, fail};
use crate::number;
use mlua::{LuaString, MultiValue, Value};

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[("pack", pack), ("unpack", unpack), ("size", size)];

const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of the field's size. Size 0 stands for the whole string, or for a length that was unpacked before.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// Bytes before the field that align it.
    gap: usize,
}

struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: text, is_big_endian: false, alignment: 1 }
    }

    fn count_or(&mut self, default: usize) -> Outcome<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let count = digits.iter().try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()));
        count.map_or_else(|| fail("integral size overflow"), |count| Ok(count as usize))
    }

    /// The next field, which follows `offset` bytes.
    fn next(&mut self, offset: usize) -> Outcome<Option<Field>> {
        while let [option @ 1..=u8::MAX, ref rest @ ..] = *self.rest {
            self.call.context.budget.step()?;
            self.rest = rest;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count_or(4)? {
                    size @ ..=INTEGER_BYTES_MAX => (integer, size),
                    size => return fail(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}")),
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Characters, self.count_or(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.configure(option)?;
                    continue;
                }
            };
            let mask = if kind == Kind::Characters { 0 } else { size.min(self.alignment).saturating_sub(1) };
            return Ok(Some(Field { kind, size, gap: (mask + 1 - (offset & mask)) & mask }));
        }
        Ok(None)
    }

    fn configure(&mut self, option: u8) -> Outcome {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => self.alignment = self.count_or(8)?,
            _ => return self.call.bad_argument(1, &format!("invalid format option '{}'", char::from(option))),
        }
        if self.alignment.is_power_of_two() {
            return Ok(());
        }
        fail(format!("alignment {} is not a power of 2", self.alignment))
    }

    /// Converts between little-endian order and the order of the format.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn pack(call: &Call<'_>) -> Outcome<MultiValue> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut out, mut position) = (Format::new(call, &text), Output::new(&call.context.budget), 1);
    while let Some(Field { kind, size, gap }) = format.next(out.bytes.len())? {
        let mut bytes = [0; INTEGER_BYTES_MAX];
        out.push(&bytes[..gap])?;
        position += usize::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => {}
            Kind::Signed | Kind::Unsigned => {
                let number = call.number(position)?;
                // C's cast on x86-64.
                let bits = match number {
                    number if number >= 2f64.powi(64) => 0,
                    number if number >= 0.0 => number as u64,
                    number => number::truncate(number) as u64,
                };
                bytes[..8].copy_from_slice(&bits.to_le_bytes());
            }
            Kind::Float if size == 4 => bytes[..4].copy_from_slice(&(call.number(position)? as f32).to_le_bytes()),
            Kind::Float => bytes[..8].copy_from_slice(&call.number(position)?.to_le_bytes()),
            Kind::Characters | Kind::Terminated => {
                let string = call.string(position)?.as_bytes();
                let Some(part) = string.get(..if size == 0 { string.len() } else { size }) else {
                    return call.bad_argument(position + 1, "string too short");
                };
                out.push(part)?;
                out.push(if kind == Kind::Terminated { b"\0" } else { b"" })?;
                continue;
            }
        }
        format.reorder(&mut bytes[..size]);
        out.push(&bytes[..size])?;
    }
    call.result(LuaString::wrap(out.bytes))
}

/// Returns the values, and the position after them.
fn unpack(call: &Call<'_>) -> Outcome<MultiValue> {
    let (text, data) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let (mut format, mut results) = (Format::new(call, &text), MultiValue::new());
    let mut offset = match call.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return call.bad_argument(3, "offset must be 1 or greater"),
    };
    while let Some(Field { kind, mut size, gap }) = format.next(offset)? {
        offset += gap;
        if results.len() + call.arguments.len() + 2 > RESULTS_MAX {
            return fail("stack overflow (too many results)");
        }
        if kind == Kind::Characters && size == 0 {
            let length = match results.pop_back() {
                Some(Value::String(digits)) => number::parse(digits.as_bytes().trim_ascii()),
                previous => previous.as_ref().and_then(as_number),
            };
            let Some(length) = length else { return fail("format 'c0' needs a previous size") };
            size = number::truncate(length) as usize;
        }
        let Some(mut field) = data.get(offset..).and_then(|rest| rest.get(..size)) else {
            return call.bad_argument(2, "data string too short");
        };
        if kind == Kind::Terminated {
            let Some(length) = memchr::memchr(0, &data[offset..]) else { return fail("unfinished string in data") };
            (field, size) = (&data[offset..offset + length], length + 1);
        }
        offset += size;
        call.context.budget.step_over(size)?;
        match kind {
            Kind::Padding => {}
            Kind::Characters | Kind::Terminated => results.push_back(Value::String(call.lua.create_string(field)?)),
            Kind::Signed | Kind::Unsigned | Kind::Float => results.push_back(Value::Number(read(&format, kind, field))),
        }
    }
    results.push_back(Value::Number(offset as f64 + 1.0));
    Ok(results)
}

/// An integer of more than 8 bytes loses its high bytes.
fn read(format: &Format<'_>, kind: Kind, field: &[u8]) -> f64 {
    let mut bytes = [0; INTEGER_BYTES_MAX];
    bytes[..field.len()].copy_from_slice(field);
    format.reorder(&mut bytes[..field.len()]);
    let bits = u64::from_le_bytes(std::array::from_fn(|index| bytes[index]));
    let unused = 64 - 8 * field.len().clamp(1, 8);
    match kind {
        Kind::Float if field.len() == 4 => f32::from_bits(bits as u32).into(),
        Kind::Float => f64::from_bits(bits),
        Kind::Signed => ((bits << unused) as i64 >> unused) as f64,
        _ => bits as f64,
    }
}

fn size(call: &Call<'_>) -> Outcome<MultiValue> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut total) = (Format::new(call, &text), 0);
    while let Some(field) = format.next(total)? {
        match field {
            Field { kind: Kind::Terminated, .. } => return call.bad_argument(1, "option 's' has no fixed size"),
            Field { kind: Kind::Characters, size: 0, .. } => {
                return call.bad_argument(1, "option 'c0' has no fixed size");
            }
            Field { size, gap, .. } => total += gap + size,
        }
    }
    call.result(total as f64)
}
