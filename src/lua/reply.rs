//! Encodes a script's result as a RESP reply. Tables are read without their metamethods, so no Lua code runs here.

use crate::budget::Output;
use crate::native::{Outcome, as_number, each_entry};
use crate::{DEPTH_MAX, Stop, messages, number};
use mlua::{Lua, LuaString, Table, Value};

#[derive(Clone, Copy)]
enum Tag {
    Error,
    Status,
    Double,
    BigNumber,
    Verbatim,
    Map,
    Set,
}

/// The fields that give a table a reply type other than array, in the order in which Redis looks for them.
pub(crate) struct Tags(Vec<(Tag, LuaString)>);

impl Tags {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        let names = [
            (Tag::Error, "err"),
            (Tag::Status, "ok"),
            (Tag::Double, "double"),
            (Tag::BigNumber, "big_number"),
            (Tag::Verbatim, "verbatim_string"),
            (Tag::Map, "map"),
            (Tag::Set, "set"),
        ];
        names.into_iter().map(|(tag, name)| Ok((tag, lua.create_string(name)?))).collect::<Result<_, _>>().map(Self)
    }
}

pub(crate) struct Encoder<'a> {
    pub(crate) out: Output<'a>,
    pub(crate) tags: &'a Tags,
    pub(crate) client_resp3: bool,
    /// After `redis.setresp(3)`, booleans are booleans instead of 1 and null.
    pub(crate) script_resp3: bool,
}

/// Redis reads error and status texts as C strings.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

impl Encoder<'_> {
    fn header(&mut self, kind: u8, number: i64) -> Result<(), Stop> {
        let mut line = [0; 23];
        let (mut start, mut rest) = (line.len() - 2, number.unsigned_abs());
        line[start..].copy_from_slice(b"\r\n");
        let mut prepend = |byte| {
            start -= 1;
            line[start] = byte;
        };
        loop {
            prepend(b'0' + (rest % 10) as u8);
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            prepend(b'-');
        }
        prepend(kind);
        self.out.push(&line[start..])
    }

    /// Writes text without its line breaks, which would end the reply early.
    fn one_line(&mut self, text: &[u8]) -> Result<(), Stop> {
        let start = self.out.bytes.len();
        self.out.push(text)?;
        self.out.bytes[start..].iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
        self.out.push(b"\r\n")
    }

    pub(crate) fn line(&mut self, kind: u8, text: &[u8]) -> Result<(), Stop> {
        self.out.push(&[kind])?;
        self.one_line(text)
    }

    /// A line of a type that RESP2 lacks, and replaces with a bulk string.
    fn resp3_line(&mut self, kind: u8, text: &[u8]) -> Result<(), Stop> {
        if self.client_resp3 {
            return self.line(kind, text);
        }
        self.header(b'$', text.len() as i64)?;
        self.one_line(text)
    }

    fn blob(&mut self, kind: u8, prefix: &[u8], text: &[u8]) -> Result<(), Stop> {
        self.header(kind, (prefix.len() + text.len()) as i64)?;
        [prefix, text, b"\r\n"].into_iter().try_for_each(|part| self.out.push(part))
    }

    pub(crate) fn value(&mut self, value: &Value, depth: usize) -> Outcome {
        match value {
            Value::String(text) => self.blob(b'$', b"", &text.as_bytes())?,
            &Value::Integer(integer) => self.header(b':', number::truncate(integer as f64))?,
            &Value::Number(number) => self.header(b':', number::truncate(number))?,
            &Value::Boolean(is_true) if self.script_resp3 && self.client_resp3 => {
                self.out.push(if is_true { b"#t\r\n" } else { b"#f\r\n" })?;
            }
            &Value::Boolean(is_true) if is_true || self.script_resp3 => self.header(b':', is_true.into())?,
            Value::Table(_) if depth >= DEPTH_MAX => self.line(b'-', b"ERR reached lua stack limit")?,
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => self.out.push(if self.client_resp3 { b"_\r\n" } else { b"$-1\r\n" })?,
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome {
        for (tag, name) in &self.tags.0 {
            match (tag, table.raw_get(name)?) {
                (_, Value::Nil) => {}
                (Tag::Map, Value::Table(map)) => return self.entries(&map, true, depth),
                (Tag::Set, Value::Table(set)) => return self.entries(&set, false, depth),
                (&tag, field) => {
                    if self.tagged_scalar(tag, &field)? {
                        return Ok(());
                    }
                }
            }
        }
        // An array ends at its first nil. That is almost always the table's length, so the header is written first.
        let (start, expected) = (self.out.bytes.len(), table.raw_len());
        self.header(b'*', expected as i64)?;
        let digits = start + 1..self.out.bytes.len() - 2;
        let mut length = 0;
        for item in table.sequence_values() {
            self.value(&item?, depth)?;
            length += 1;
        }
        if length != expected {
            self.out.bytes.splice(digits, length.to_string().into_bytes());
            self.out.push(b"")?;
            self.out.budget.step_over(self.out.bytes.len() - start)?;
        }
        Ok(())
    }

    /// Returns false if the field has the wrong type for its tag.
    fn tagged_scalar(&mut self, tag: Tag, field: &Value) -> Outcome<bool> {
        match (tag, field, as_number(field)) {
            (Tag::Error, Value::String(text), _) => {
                self.line(b'-', messages::without_final_line_breaks(until_nul(&text.as_bytes())))?;
            }
            (Tag::Status, Value::String(text), _) => self.line(b'+', until_nul(&text.as_bytes()))?,
            (Tag::Double, _, Some(number)) if number.is_nan() => self.resp3_line(b',', b"nan")?,
            (Tag::Double, _, Some(number)) => self.resp3_line(b',', number::shortest(number).as_bytes())?,
            (Tag::BigNumber, Value::String(digits), _) => self.resp3_line(b'(', &digits.as_bytes())?,
            (Tag::Verbatim, Value::Table(parts), _) => {
                let (Value::String(format), Value::String(text)) = (parts.raw_get("format")?, parts.raw_get("string")?)
                else {
                    return Ok(false);
                };
                let mut prefix = *b"   :";
                prefix[..3].iter_mut().zip(until_nul(&format.as_bytes())).for_each(|(place, byte)| *place = *byte);
                let (kind, prefix) = if self.client_resp3 { (b'=', &prefix[..]) } else { (b'$', &[][..]) };
                self.blob(kind, prefix, &text.as_bytes())?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn entries(&mut self, table: &Table, with_values: bool, depth: usize) -> Outcome {
        let (budget, mut count) = (self.out.budget, 0);
        each_entry(budget, table, |_, _| {
            count += 1;
            Ok(true)
        })?;
        match (self.client_resp3, with_values) {
            (true, true) => self.header(b'%', count)?,
            (true, false) => self.header(b'~', count)?,
            (false, true) => self.header(b'*', count * 2)?,
            (false, false) => self.header(b'*', count)?,
        }
        each_entry(budget, table, |key, value| {
            self.value(&key, depth)?;
            if with_values {
                self.value(&value, depth)?;
            }
            Ok(true)
        })
    }
}
