//! Runs `redis.call`: turns Lua values into a command, and its RESP reply into Lua values.

use crate::budget::Budget;
use crate::native::{Context, Failure, Outcome, as_number, fail, insert};
use crate::{DEPTH_MAX, Stop, messages, number};
use bytes::{Bytes, BytesMut};
use mlua::{IntoLua, Lua, LuaString, MultiValue, Value};

/// The arguments of a command share a buffer with so many bytes for each. Longer ones take further buffers.
const ARGUMENT_BYTES: usize = 32;
/// Fewest bytes of one element of a reply.
const ELEMENT_BYTES_MIN: usize = 3;

/// Runs a command, or only asks whether it is allowed. Returns the result, and whether that is an error reply.
pub(crate) fn run(lua: &Lua, context: &Context, only_check: bool, values: &MultiValue) -> Outcome<(Value, bool)> {
    let budget = &context.budget;
    let outcome = arguments(budget, values).and_then(|arguments| {
        if only_check {
            let Some(is_allowed) = budget.server.may_call(arguments) else {
                return fail("Invalid command passed to server.acl_check_cmd()");
            };
            return Ok((Value::Boolean(is_allowed), false));
        }
        let reply = budget.server.call(arguments, context.resp3.get()).map_err(|_| Stop::Aborted)?;
        budget.hold(reply.len())?;
        Ok((decode(lua, context, &reply)?, matches!(reply.first(), Some(b'-' | b'!'))))
    });
    match outcome {
        Err(Failure::Error(message)) => Ok((tagged(lua, "err", format!("ERR {message}"))?, true)),
        other => other,
    }
}

fn arguments(budget: &Budget, values: &MultiValue) -> Outcome<Vec<Bytes>> {
    if values.is_empty() {
        return fail("Please specify at least one argument for this call");
    }
    let mut buffer = BytesMut::with_capacity(values.len() * ARGUMENT_BYTES);
    let (mut arguments, mut total) = (Vec::with_capacity(values.len()), 0);
    let mut add = |argument: &[u8]| {
        // One long string can be many arguments, so the sum is checked before each copy.
        total += size_of::<Bytes>() + argument.len();
        budget.hold(total)?;
        buffer.extend_from_slice(argument);
        arguments.push(buffer.split().freeze());
        budget.step_over(argument.len())
    };
    for value in values {
        match (value, as_number(value)) {
            (Value::String(text), _) => add(&text.as_bytes())?,
            (_, Some(number)) => add(number::shortest(number).as_bytes())?,
            _ => return fail("Command arguments must be strings or integers"),
        }
    }
    Ok(arguments)
}

/// A table with one field, which is how scripts see the reply types that Lua lacks.
fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Outcome<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(tag, value)?;
    Ok(Value::Table(table))
}

fn decode(lua: &Lua, Context { budget, heap, .. }: &Context, reply: &[u8]) -> Outcome<Value> {
    let mut decoder = Decoder { lua, budget, rest: reply, elements_left: reply.len() / ELEMENT_BYTES_MIN };
    // An integer or a null allocates nothing.
    if matches!(reply, [b':' | b'_', ..] | [b'$' | b'*', b'-', ..]) {
        return decoder.value(0);
    }
    heap.build(lua, reply.len(), || decoder.value(0))
}

fn malformed<T>() -> Outcome<T> {
    fail("The command's reply is not valid RESP")
}

struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    rest: &'a [u8],
    /// Elements that the reply can still contain. Counts size allocations, so they must not claim more.
    elements_left: usize,
}

fn integer(line: &[u8]) -> Outcome<i64> {
    str::from_utf8(line).ok().and_then(|text| text.parse().ok()).map_or_else(malformed, Ok)
}

impl<'a> Decoder<'a> {
    /// Takes so many bytes, and the CRLF after them.
    fn take(&mut self, length: usize) -> Outcome<&'a [u8]> {
        let Some((text, [b'\r', b'\n', rest @ ..])) = self.rest.split_at_checked(length) else { return malformed() };
        self.rest = rest;
        self.budget.step_over(length)?;
        Ok(text)
    }

    fn count(&mut self, line: &[u8]) -> Outcome<usize> {
        let count = usize::try_from(integer(line)?).or_else(|_| malformed())?;
        self.elements_left = self.elements_left.checked_sub(count).map_or_else(malformed, Ok)?;
        Ok(count)
    }

    fn blob(&mut self, line: &[u8]) -> Outcome<&'a [u8]> {
        self.take(usize::try_from(integer(line)?).or_else(|_| malformed())?)
    }

    fn value(&mut self, depth: usize) -> Outcome<Value> {
        if depth > DEPTH_MAX {
            return fail("reached lua stack limit");
        }
        let end = self.rest.iter().position(|&byte| byte == b'\r').unwrap_or(self.rest.len());
        let Some((&kind, line)) = self.take(end)?.split_first() else { return malformed() };
        match (kind, line) {
            (b'$' | b'*', b"-1") => Ok(Value::Boolean(false)),
            (b'*' | b'>', _) => {
                let length = self.count(line)?;
                let table = self.lua.create_table_with_capacity(length, 0)?;
                for index in 1..=length {
                    table.raw_seti(index, self.value(depth + 1)?)?;
                }
                Ok(Value::Table(table))
            }
            (b'%' | b'~' | b'|', _) => {
                let table = self.lua.create_table()?;
                for _ in 0..self.count(line)? {
                    let key = self.value(depth + 1)?;
                    insert(&table, key, if kind == b'~' { Value::Boolean(true) } else { self.value(depth + 1)? })?;
                }
                match kind {
                    b'%' => tagged(self.lua, "map", table),
                    b'~' => tagged(self.lua, "set", table),
                    // Scripts do not see attributes, only the reply after them.
                    _ => self.value(depth + 1),
                }
            }
            _ => self.scalar(kind, line),
        }
    }

    fn scalar(&mut self, kind: u8, line: &[u8]) -> Outcome<Value> {
        let lua = self.lua;
        match (kind, line) {
            (b':', _) => Ok(Value::Number(integer(line)? as f64)),
            (b'$', _) => Ok(Value::String(lua.create_string(self.blob(line)?)?)),
            (b'+', _) => tagged(lua, "ok", LuaString::wrap(line)),
            (b'-', _) => tagged(lua, "err", LuaString::wrap(messages::with_error_code(line))),
            (b'!', _) => tagged(lua, "err", LuaString::wrap(messages::with_error_code(self.blob(line)?))),
            (b'_', b"") => Ok(Value::Nil),
            (b'#', b"t" | b"f") => Ok(Value::Boolean(line == b"t")),
            (b',', _) => tagged(lua, "double", number::parse(line).map_or_else(malformed, Ok)?),
            (b'(', _) => tagged(lua, "big_number", LuaString::wrap(line)),
            (b'=', _) => {
                let Some((format, [b':', text @ ..])) = self.blob(line)?.split_at_checked(3) else {
                    return malformed();
                };
                let fields = [("format", LuaString::wrap(format)), ("string", LuaString::wrap(text))];
                tagged(lua, "verbatim_string", lua.create_table_from(fields)?)
            }
            _ => malformed(),
        }
    }
}
