//! The library `bit`: operations on signed 32-bit integers, as in LuaBitOp.

use crate::native::{Call, Native, Outcome};
use mlua::MultiValue;

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[
    ("tobit", |call| call.result(operand(call, 1)?)),
    ("bnot", |call| call.result(!operand(call, 1)?)),
    ("bswap", |call| call.result(operand(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, |value, count| value << count)),
    ("rshift", |call| shift(call, |value, count| (value as u32 >> count) as i32)),
    ("arshift", |call| shift(call, |value, count| value >> count)),
    ("rol", |call| shift(call, i32::rotate_left)),
    ("ror", |call| shift(call, i32::rotate_right)),
    ("tohex", tohex),
];

/// Adding 2^52 + 2^51 rounds a number to an integer, and leaves that modulo 2^32 in the low bits of the sum.
fn operand(call: &Call<'_>, position: usize) -> Outcome<i32> {
    Ok((call.number(position)? + (3u64 << 51) as f64).to_bits() as i32)
}

fn fold(call: &Call<'_>, combine: fn(i32, i32) -> i32) -> Outcome<MultiValue> {
    let mut result = operand(call, 1)?;
    for position in 2..=call.arguments.len() {
        result = combine(result, operand(call, position)?);
    }
    call.result(result)
}

fn shift(call: &Call<'_>, apply: fn(i32, u32) -> i32) -> Outcome<MultiValue> {
    call.result(apply(operand(call, 1)?, operand(call, 2)? as u32 % 32))
}

/// A negative number of digits asks for capital letters.
fn tohex(call: &Call<'_>) -> Outcome<MultiValue> {
    let value = operand(call, 1)?;
    let digits = if call.arguments.len() < 2 { 8 } else { operand(call, 2)? };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    call.result(&text[8 - digits.unsigned_abs().min(8) as usize..])
}
