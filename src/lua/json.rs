//! The library `cjson`, with the output and the error texts of Lua CJSON 2.1.
//!
//! The prelude passes the number of the `cjson` instance before the script's own arguments.

use crate::budget::Output;
use crate::native::{Call, Native, Outcome, array_shape, as_number, each_entry, fail, type_name};
use crate::{DEPTH_MAX, number};
use mlua::{LuaString, MultiValue, Table, Value};
use std::ops::RangeInclusive;

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_sparse_array", |call| {
        configure(call, &[Setting::ConvertSparse, Setting::SparseRatio, Setting::SparseSafe])
    }),
    ("encode_max_depth", |call| configure(call, &[Setting::EncodeDepth])),
    ("decode_max_depth", |call| configure(call, &[Setting::DecodeDepth])),
    ("encode_number_precision", |call| configure(call, &[Setting::Precision])),
    ("encode_keep_buffer", |call| configure(call, &[Setting::KeepBuffer])),
    ("encode_invalid_numbers", |call| configure(call, &[Setting::EncodeInvalid])),
    ("decode_invalid_numbers", |call| configure(call, &[Setting::DecodeInvalid])),
];

/// The values of a switch. Only `encode_invalid_numbers` has the third.
const SWITCH: [&str; 3] = ["off", "on", "null"];
/// Bytes of a string that are scanned between two steps of the budget.
const CHUNK: usize = 1024;

#[derive(Clone, Copy, PartialEq)]
enum Setting {
    ConvertSparse,
    SparseRatio,
    SparseSafe,
    EncodeDepth,
    DecodeDepth,
    Precision,
    KeepBuffer,
    EncodeInvalid,
    DecodeInvalid,
}

impl Setting {
    /// `None` for a switch.
    fn range(self) -> Option<RangeInclusive<i64>> {
        match self {
            Self::SparseRatio | Self::SparseSafe => Some(0..=i32::MAX.into()),
            Self::EncodeDepth | Self::DecodeDepth => Some(1..=i32::MAX.into()),
            Self::Precision => Some(1..=14),
            Self::ConvertSparse | Self::KeepBuffer | Self::EncodeInvalid | Self::DecodeInvalid => None,
        }
    }
}

/// The values of all settings, in the order of `Setting`.
#[derive(Clone, Copy)]
pub(crate) struct Settings([u32; 9]);

impl Settings {
    const DEFAULT: Self = Self([0, 2, 10, 1000, 1000, 14, 1, 0, 1]);

    fn get(&self, setting: Setting) -> usize {
        self.0[setting as usize] as usize
    }
}

/// The instance's number and settings, and the call as the script made it.
fn instance<'a>(call: &Call<'a>) -> Outcome<(usize, Settings, Call<'a>)> {
    let index = call.number(1)? as usize;
    let settings = call.context.json.borrow().get(index).copied().unwrap_or(Settings::DEFAULT);
    Ok((index, settings, Call { arguments: call.arguments.iter().skip(1).cloned().collect(), ..*call }))
}

/// Changes the settings that have an argument, and returns all of them.
fn configure(call: &Call<'_>, wanted: &[Setting]) -> Outcome<MultiValue> {
    let (index, mut settings, call) = instance(call)?;
    if call.arguments.len() > wanted.len() {
        return call.bad_argument(wanted.len() + 1, "found too many arguments");
    }
    let mut results = MultiValue::new();
    for (position, &setting) in (1..).zip(wanted) {
        let value = &mut settings.0[setting as usize];
        if !call.get(position).is_nil() {
            *value = setting_value(&call, position, setting)?;
        }
        results.push_back(match (setting.range(), *value) {
            (Some(_), value) => Value::Number(value.into()),
            (None, value @ ..2) => Value::Boolean(value == 1),
            (None, value) => Value::String(call.lua.create_string(SWITCH[value as usize])?),
        });
    }
    call.context.budget.hold(index * size_of::<Settings>())?;
    let mut all = call.context.json.borrow_mut();
    if all.len() <= index {
        all.resize(index + 1, Settings::DEFAULT);
    }
    all[index] = settings;
    Ok(results)
}

fn setting_value(call: &Call<'_>, position: usize, setting: Setting) -> Outcome<u32> {
    if let Some(range) = setting.range() {
        let value = call.number(position)? as i64;
        if !range.contains(&value) {
            return call.bad_argument(1, &format!("expected integer between {} and {}", range.start(), range.end()));
        }
        return Ok(value as u32);
    }
    if let Value::Boolean(is_on) = *call.get(position) {
        return Ok(is_on.into());
    }
    let word = call.string(position)?.as_bytes();
    let words = &SWITCH[..if setting == Setting::EncodeInvalid { 3 } else { 2 }];
    match words.iter().position(|known| known.as_bytes() == &*word) {
        Some(value) => Ok(value as u32),
        None => {
            let start = String::from_utf8_lossy(&word[..word.len().min(CHUNK)]);
            call.bad_argument(position, &format!("invalid option '{start}'"))
        }
    }
}

fn encode(call: &Call<'_>) -> Outcome<MultiValue> {
    let (_, settings, call) = instance(call)?;
    if call.arguments.len() != 1 {
        return call.bad_argument(1, "expected 1 argument");
    }
    let mut encoder = Encoder { out: Output::new(&call.context.budget), settings };
    encoder.value(call.get(1), 0)?;
    call.result(LuaString::wrap(encoder.out.bytes))
}

struct Encoder<'a> {
    out: Output<'a>,
    settings: Settings,
}

fn cannot_serialise<T>(kind: &str, reason: &str) -> Outcome<T> {
    fail(format!("Cannot serialise {kind}: {reason}"))
}

impl Encoder<'_> {
    fn push(&mut self, bytes: &[u8]) -> Outcome {
        Ok(self.out.push(bytes)?)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Outcome {
        match (value, as_number(value)) {
            (_, Some(number)) => self.number(number),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Boolean(is_true), _) => self.push(if *is_true { b"true" } else { b"false" }),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ if value.is_nil() || value.is_null() => self.push(b"null"),
            _ => cannot_serialise(type_name(value), "type not supported"),
        }
    }

    fn number(&mut self, number: f64) -> Outcome {
        match SWITCH[self.settings.get(Setting::EncodeInvalid)] {
            "off" if !number.is_finite() => cannot_serialise("number", "must not be NaN or Inf"),
            "null" if !number.is_finite() => self.push(b"null"),
            _ if number.is_nan() => self.push(b"nan"),
            _ => self.push(number::general(number, self.settings.get(Setting::Precision)).as_bytes()),
        }
    }

    fn string(&mut self, text: &[u8]) -> Outcome {
        self.push(b"\"")?;
        for mut rest in text.chunks(CHUNK) {
            while let Some(at) = rest.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7f)) {
                self.push(&rest[..at])?;
                match rest[at] {
                    0x08 => self.push(b"\\b"),
                    0x0c => self.push(b"\\f"),
                    b'\t' => self.push(b"\\t"),
                    b'\n' => self.push(b"\\n"),
                    b'\r' => self.push(b"\\r"),
                    byte @ (b'"' | b'\\' | b'/') => self.push(&[b'\\', byte]),
                    byte => self.push(format!("\\u{byte:04x}").as_bytes()),
                }?;
                rest = &rest[at + 1..];
            }
            self.push(rest)?;
        }
        self.push(b"\"")
    }

    /// `None` if the table becomes an object, as the empty table does.
    fn array_length(&self, table: &Table) -> Outcome<Option<usize>> {
        let Some((entries @ 1.., largest)) = array_shape(self.out.budget, table)? else { return Ok(None) };
        let ratio = self.settings.get(Setting::SparseRatio);
        if ratio == 0 || largest <= entries * ratio || largest <= self.settings.get(Setting::SparseSafe) {
            return Ok(Some(largest));
        }
        if self.settings.get(Setting::ConvertSparse) == 0 {
            return cannot_serialise("table", "excessively sparse array");
        }
        Ok(None)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome {
        if depth > self.settings.get(Setting::EncodeDepth).min(DEPTH_MAX) {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        if let Some(length) = self.array_length(table)? {
            for index in 1..=length {
                self.push(if index == 1 { b"[" } else { b"," })?;
                self.value(&table.raw_get(index)?, depth)?;
            }
            return self.push(b"]");
        }
        self.push(b"{")?;
        let mut separator: &[u8] = b"";
        each_entry(self.out.budget, table, |key, value| {
            self.push(std::mem::replace(&mut separator, b","))?;
            self.key(&key)?;
            self.value(&value, depth).map(|()| true)
        })?;
        self.push(b"}")
    }

    fn key(&mut self, key: &Value) -> Outcome {
        match (key, as_number(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => {
                self.push(b"\"")?;
                self.number(number)?;
                self.push(b"\"")?;
            }
            _ => return cannot_serialise(type_name(key), "table key must be a number or string"),
        }
        self.push(b":")
    }
}

fn decode(call: &Call<'_>) -> Outcome<MultiValue> {
    let (_, settings, call) = instance(call)?;
    if call.arguments.len() != 1 {
        return call.bad_argument(1, "expected 1 argument");
    }
    let text = call.string(1)?.as_bytes();
    if matches!(*text, [0, _, ..] | [_, 0, ..]) {
        return fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut decoder = Decoder { call: &call, settings, text: &text, at: 0, start: 0 };
    let value =
        call.context.heap.build(call.lua, text.len(), || decoder.token().and_then(|first| decoder.value(first, 0)))?;
    match decoder.token()? {
        Token::End => call.result(value),
        other => decoder.unexpected("the end", &other),
    }
}

enum Token {
    Punctuation(u8),
    Scalar(Value),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    text: &'a [u8],
    at: usize,
    /// Where the last token starts, or where its error is.
    start: usize,
}

impl Decoder<'_> {
    fn unexpected<T>(&self, expected: &str, token: &Token) -> Outcome<T> {
        let found = match token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        fail(format!("Expected {expected} but found {found} at character {}", self.start + 1))
    }

    fn value(&mut self, token: Token, depth: usize) -> Outcome<Value> {
        let (closer, expected) = match token {
            Token::Scalar(value) => return Ok(value),
            Token::Punctuation(b'{') => (b'}', "comma or object end"),
            Token::Punctuation(b'[') => (b']', "comma or array end"),
            other => return self.unexpected("value", &other),
        };
        let depth = depth + 1;
        if depth > self.settings.get(Setting::DecodeDepth).min(DEPTH_MAX) {
            return fail(format!("Found too many nested data structures ({depth}) at character {}", self.at));
        }
        let table = self.call.lua.create_table()?;
        for index in 1.. {
            match self.token()? {
                Token::Punctuation(byte) if byte == closer && index == 1 => break,
                token if closer == b']' => table.raw_seti(index, self.value(token, depth)?)?,
                Token::Scalar(Value::String(key)) => {
                    let token = match self.token()? {
                        Token::Punctuation(b':') => self.token()?,
                        other => return self.unexpected("colon", &other),
                    };
                    table.raw_set(key, self.value(token, depth)?)?;
                }
                other => return self.unexpected("object key string", &other),
            }
            match self.token()? {
                Token::Punctuation(b',') => {}
                Token::Punctuation(byte) if byte == closer => break,
                other => return self.unexpected(expected, &other),
            }
        }
        Ok(Value::Table(table))
    }

    fn token(&mut self) -> Outcome<Token> {
        let spaces =
            self.text[self.at..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.at += spaces;
        self.call.context.budget.step_over(self.at - self.start)?;
        self.start = self.at;
        let rest = &self.text[self.at..];
        let (token, length) = match *rest {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punctuation(byte), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(Value::NULL), 4),
            _ => self.number(rest),
        };
        self.at += length;
        Ok(token)
    }

    /// By default a number is whatever C reads as one, such as `+1`, `0x1f` and `inf`.
    fn number(&self, text: &[u8]) -> (Token, usize) {
        let is_json = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
            digits => matches!(digits, [b'0'..=b'9' | b'.', ..]),
        };
        let is_allowed = text[0] != b'.' && (is_json || self.settings.get(Setting::DecodeInvalid) == 1);
        match number::parse_prefix(text).filter(|_| is_allowed) {
            Some((number, length)) => (Token::Scalar(Value::Number(number)), length),
            None if matches!(text[0], b'-' | b'0'..=b'9') || text[0] == b'+' && is_allowed => {
                (Token::Invalid("invalid number"), 0)
            }
            None => (Token::Invalid("invalid token"), 0),
        }
    }

    fn string(&mut self) -> Outcome<Token> {
        let mut out = Output::new(&self.call.context.budget);
        self.at += 1;
        let reason = loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().take(CHUNK).take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count();
            let (run, rest) = rest.split_at(plain);
            self.at += plain;
            if let [b'"', ..] = rest {
                self.at += 1;
                let whole = if out.bytes.is_empty() { run } else { out.push(run).map(|()| &out.bytes[..])? };
                return Ok(Token::Scalar(Value::String(self.call.lua.create_string(whole)?)));
            }
            out.push(run)?;
            let (character, length) = match *rest {
                [] | [0, ..] => break "unexpected end of string",
                [b'\\', b'u', ..] => match unicode_escape(rest) {
                    Some(decoded) => decoded,
                    None => break "invalid unicode escape code",
                },
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                [b'\\', b't', ..] => ('\t', 2),
                [b'\\', ..] => break "invalid escape code",
                _ => continue,
            };
            out.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
            self.at += length;
        };
        self.start = self.at;
        Ok(Token::Invalid(reason))
    }
}

/// The character of one `\uXXXX`, or of two that form a surrogate pair, and their length.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0u16, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    };
    let character = char::decode_utf16([0, 6].into_iter().map_while(unit)).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}
