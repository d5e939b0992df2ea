//! Replies, and their encoding in RESP2 and RESP3.

use crate::spare::reuse;
use bytes::{BufMut, Bytes, BytesMut};

/// The version that a connection speaks; `HELLO 3` changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The protocol of a new connection.
    #[default]
    Resp2,
    /// RESP3.
    Resp3,
}

/// Longest reply to one command, however much memory the node has.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;

/// The kinds of replies that have parts; see [`Reply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Array,
    Set,
    Push,
    Pairs,
    Map,
    Keyed,
}

impl Shape {
    /// Whether each pair is an array of its own.
    fn nests_pairs(self, protocol: Protocol) -> bool {
        matches!((self, protocol), (Self::Pairs, Protocol::Resp3) | (Self::Keyed, Protocol::Resp2))
    }

    /// Appends the header for `count` elements or pairs.
    pub(crate) fn write_header(self, count: usize, protocol: Protocol, out: &mut BytesMut) {
        let (mark, count) = match (self, protocol) {
            (Self::Set, Protocol::Resp3) => (b'~', count),
            (Self::Push, Protocol::Resp3) => (b'>', count),
            (Self::Map | Self::Keyed, Protocol::Resp3) => (b'%', count),
            (Self::Map | Self::Pairs, Protocol::Resp2) => (b'*', 2 * count),
            _ => (b'*', count),
        };
        number_line(out, mark, count as u64);
    }

    /// Appends the line before each pair, if there is one.
    pub(crate) fn write_pair_header(self, protocol: Protocol, out: &mut BytesMut) {
        if self.nests_pairs(protocol) {
            out.put_slice(b"*2\r\n");
        }
    }

    /// The reply without parts.
    pub(crate) fn empty(self) -> Reply {
        match self {
            Self::Array => Reply::Array(Vec::new()),
            Self::Set => Reply::Set(Vec::new()),
            Self::Push => Reply::Push(Vec::new()),
            Self::Pairs => Reply::Pairs(Vec::new()),
            Self::Map => Reply::Map(Vec::new()),
            Self::Keyed => Reply::Keyed(Vec::new()),
        }
    }
}

/// One reply, independent of the protocol version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    /// A simple string, such as `OK` or `PONG`.
    Simple(&'static str),
    /// An error: an uppercase code, a space, and the message.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Bytes),
    /// Text for people: a verbatim string in RESP3, and a bulk string in RESP2.
    Text(String),
    /// The null bulk string.
    Nil,
    /// The null array. RESP3 has one null for both.
    NullArray,
    /// An array.
    Array(Vec<Self>),
    /// A set; an array in RESP2.
    Set(Vec<Self>),
    /// An array of pairs; a flat array in RESP2.
    Pairs(Vec<(Self, Self)>),
    /// A double; a bulk string in RESP2.
    Double(f64),
    /// A double that is already formatted.
    Digits(String),
    /// A map; a flat array in RESP2.
    Map(Vec<(Self, Self)>),
    /// A map; an array of pairs in RESP2.
    Keyed(Vec<(Self, Self)>),
    /// An out-of-band push message; an array in RESP2.
    Push(Vec<Self>),
    /// Several replies to one command.
    Several(Vec<Self>),
    /// An aggregate with at least one element, which `ReplyBuilder` has encoded in the connection's protocol.
    Encoded(Vec<Bytes>),
}

reuse!(Reply, capacity_max = 64, kept_max = 128);

impl Reply {
    /// `OK`.
    pub(crate) const OK: Self = Self::Simple("OK");

    /// A bulk string from text.
    pub(crate) fn bulk(text: impl Into<String>) -> Self {
        Self::Bulk(Bytes::from(text.into()))
    }

    /// An error with the generic code `ERR`.
    pub(crate) fn err(words: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {words}"))
    }

    /// A count.
    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// An integer from a `u64`, capped at `i64::MAX`.
    pub(crate) fn number(count: u64) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// The approximate size of the payload.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.size(0)
    }

    /// The approximate memory of the reply. A repeated value counts each time.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.size(size_of::<Self>())
    }

    #[inline]
    fn size(&self, per_part: usize) -> usize {
        per_part
            + match self {
                Self::Simple(_) | Self::Integer(_) | Self::Nil | Self::NullArray | Self::Double(_) => 8,
                Self::Error(text) | Self::Text(text) | Self::Digits(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                aggregate => aggregate.size_of_parts(per_part),
            }
    }

    fn size_of_parts(&self, per_part: usize) -> usize {
        match self {
            Self::Array(parts) | Self::Set(parts) | Self::Push(parts) | Self::Several(parts) => {
                parts.iter().map(|part| part.size(per_part)).sum()
            }
            Self::Pairs(pairs) | Self::Map(pairs) | Self::Keyed(pairs) => {
                pairs.iter().map(|(one, other)| one.size(per_part) + other.size(per_part)).sum()
            }
            Self::Encoded(chunks) => chunks.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }

    /// The shape of a reply that needs a header, and the number of its elements or pairs.
    pub(crate) fn shape(&self) -> Option<(Shape, usize)> {
        match self {
            Self::Array(items) => Some((Shape::Array, items.len())),
            Self::Set(items) => Some((Shape::Set, items.len())),
            Self::Push(items) => Some((Shape::Push, items.len())),
            Self::Pairs(pairs) => Some((Shape::Pairs, pairs.len())),
            Self::Map(pairs) => Some((Shape::Map, pairs.len())),
            Self::Keyed(pairs) => Some((Shape::Keyed, pairs.len())),
            _ => None,
        }
    }

    /// Appends a bulk string.
    pub(crate) fn write_bulk(bytes: &[u8], out: &mut BytesMut) {
        bulk(out, b'$', &[bytes]);
    }

    /// Appends the encoded reply.
    pub(crate) fn write(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Self::Simple(word) => line(out, b'+', word),
            Self::Error(words) => {
                // A line break inside would start another reply.
                line(out, b'-', &words.replace(['\r', '\n'], " "));
            }
            Self::Integer(value @ 0..) => number_line(out, b':', value.unsigned_abs()),
            Self::Integer(value) => {
                out.put_u8(b':');
                number_line(out, b'-', value.unsigned_abs());
            }
            Self::Bulk(bytes) => bulk(out, b'$', &[bytes]),
            Self::Text(text) if protocol == Protocol::Resp3 => bulk(out, b'=', &[b"txt:", text.as_bytes()]),
            Self::Text(text) => bulk(out, b'$', &[text.as_bytes()]),
            Self::Nil | Self::NullArray if protocol == Protocol::Resp3 => out.put_slice(b"_\r\n"),
            Self::Nil => out.put_slice(b"$-1\r\n"),
            Self::NullArray => out.put_slice(b"*-1\r\n"),
            Self::Double(value) if protocol == Protocol::Resp3 => line(out, b',', &decimal(*value)),
            Self::Double(value) => bulk(out, b'$', &[decimal(*value).as_bytes()]),
            Self::Digits(text) if protocol == Protocol::Resp3 => line(out, b',', text),
            Self::Digits(text) => bulk(out, b'$', &[text.as_bytes()]),
            Self::Several(answers) => answers.iter().for_each(|answer| answer.write(protocol, out)),
            Self::Encoded(chunks) => chunks.iter().for_each(|chunk| out.put_slice(chunk)),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                let (shape, count) = self.shape().expect("it has parts");
                shape.write_header(count, protocol, out);
                items.iter().for_each(|item| item.write(protocol, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                let (shape, count) = self.shape().expect("it has parts");
                shape.write_header(count, protocol, out);
                for (first, second) in pairs {
                    shape.write_pair_header(protocol, out);
                    first.write(protocol, out);
                    second.write(protocol, out);
                }
            }
        }
    }
}

/// The shortest text that parses to this number. Very large and very small numbers get an exponent.
pub(crate) fn decimal(value: f64) -> String {
    let size = value.abs();
    if size.is_infinite() || size == 0.0 || (1e-5..1e17).contains(&size) {
        return if value == 0.0 { "0".to_owned() } else { value.to_string() };
    }
    let text = format!("{value:e}");
    if size < 1.0 { text } else { text.replace('e', "e+") }
}

fn line(out: &mut BytesMut, kind: u8, text: &str) {
    out.put_u8(kind);
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends `mark`, a number and CRLF. Nearly every reply needs this, so it copies once and does not allocate.
fn number_line(out: &mut BytesMut, mark: u8, mut value: u64) {
    let mut text = *b"$00000000000000000000\r\n";
    let mut at = text.len() - 2;
    loop {
        at -= 1;
        text[at] = b'0' + (value % 10) as u8;
        value /= 10;
        if value == 0 {
            text[at - 1] = mark;
            return out.put_slice(&text[at - 1..]);
        }
    }
}

#[inline(always)] // Each caller has a fixed number of parts.
fn bulk(out: &mut BytesMut, kind: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    number_line(out, kind, length as u64);
    parts.iter().for_each(|part| out.put_slice(part));
    out.put_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.write(protocol, &mut out);
        String::from_utf8(out.to_vec()).expect("the answers of this test are text")
    }

    #[test]
    fn each_version_has_its_own_form_of_maps_text_and_nothing() {
        let reply = Reply::Map(vec![(Reply::bulk("a"), Reply::Nil), (Reply::bulk("b"), Reply::Text("x".to_owned()))]);
        assert_eq!(written(&reply, Protocol::Resp2), "*4\r\n$1\r\na\r\n$-1\r\n$1\r\nb\r\n$1\r\nx\r\n");
        assert_eq!(written(&reply, Protocol::Resp3), "%2\r\n$1\r\na\r\n_\r\n$1\r\nb\r\n=5\r\ntxt:x\r\n");
    }

    #[test]
    fn numbers_are_written_whole() {
        for value in [0, 7, -1, 10, 1_234_567, i64::MIN, i64::MAX] {
            assert_eq!(written(&Reply::Integer(value), Protocol::Resp2), format!(":{value}\r\n"));
        }
        assert_eq!(written(&Reply::bulk("x".repeat(100)), Protocol::Resp2).len(), 100 + "$100\r\n\r\n".len());
    }

    #[test]
    fn an_error_stays_one_line() {
        assert_eq!(written(&Reply::err("a\r\n+OK"), Protocol::Resp2), "-ERR a  +OK\r\n");
    }
}
