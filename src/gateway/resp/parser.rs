//! Parses requests: an array of bulk strings, or an inline command, which is a line of words.
//!
//! The parser keeps its state between reads, so it scans no byte twice. Arguments share the receive buffer.
//!
//! Invariants:
//! - Every length is checked against a limit before its bytes are awaited.
//! - The announced number of arguments causes no large allocation.
//! - An error closes the connection, because the start of the next request is unknown.

use crate::spare::{self, reuse};
use bytes::{Buf, Bytes, BytesMut};

/// The longest line: an inline command, or a length header.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The most bytes of all arguments of one command.
const COMMAND_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most argument slots allocated in advance. The vector grows as further arguments arrive.
const ARGUMENTS_EXPECTED: usize = 16;

reuse!(Bytes, capacity_max = 6, kept_max = 1_024);
reuse!(Vec<Bytes>, capacity_max = 64, kept_max = 128);

/// The size limits of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The most arguments.
    pub(crate) arguments: usize,
    /// The longest argument, in bytes.
    pub(crate) bulk: usize,
    /// Longer arguments are skipped, up to this length. Their request is returned without arguments.
    pub(crate) skipped: usize,
}

/// Reads the requests of one connection.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    arguments: Vec<Bytes>,
    bytes: usize,
    /// The number of arguments of the current request that have not arrived.
    missing: usize,
    /// The length of the next argument, once it is known.
    bulk: Option<usize>,
    /// The bytes of an oversized argument that remain to be skipped.
    skipping: usize,
    /// An argument of the current request was skipped.
    refused: bool,
}

impl Parser {
    /// The bytes held for an incomplete request.
    pub(crate) fn held(&self) -> usize {
        if self.missing == 0 {
            return 0;
        }
        self.bytes - self.bulk.unwrap_or(0) + self.arguments.len() * size_of::<Bytes>()
    }

    /// Copies the arguments of an incomplete request, so that they keep no receive buffer.
    pub(crate) fn unpin(&mut self) {
        self.arguments.iter_mut().for_each(|argument| *argument = Bytes::copy_from_slice(argument));
    }

    /// Takes the next complete request from `buffer`; `None` if more bytes are needed. An empty request stands for one
    /// with an oversized argument.
    ///
    /// # Errors
    /// The error text for the client. The caller must close the connection after it.
    pub(crate) fn next(&mut self, buffer: &mut BytesMut, limits: Limits) -> Result<Option<Vec<Bytes>>, String> {
        loop {
            if self.missing > 0 {
                return self.arguments(buffer, limits);
            }
            if buffer.first() == Some(&b'*') {
                let Some((_, count)) = length(buffer, "too big mbulk count string")? else { return Ok(None) };
                let count = count.ok_or("Protocol error: invalid multibulk length")?;
                // An empty array is no request.
                self.missing = usize::try_from(count).unwrap_or(0);
                if self.missing > limits.arguments {
                    return Err("Protocol error: invalid multibulk length".to_owned());
                }
                self.arguments = spare::take();
                self.arguments.reserve_exact(self.missing.min(ARGUMENTS_EXPECTED));
                self.bytes = 0;
            } else {
                let Some(line) = line(buffer, "too big inline request")? else { return Ok(None) };
                let words = words(&line).ok_or("Protocol error: unbalanced quotes in request")?;
                if !words.is_empty() {
                    return Ok(Some(words));
                }
            }
        }
    }

    fn arguments(&mut self, buffer: &mut BytesMut, limits: Limits) -> Result<Option<Vec<Bytes>>, String> {
        while self.missing > 0 {
            if self.skipping > 0 {
                let here = self.skipping.min(buffer.len());
                buffer.advance(here);
                self.skipping -= here;
                if self.skipping > 0 {
                    return Ok(None);
                }
                self.missing -= 1;
                continue;
            }
            let length = match self.bulk {
                Some(length) => length,
                None => {
                    let Some((mark, length)) = length(buffer, "too big bulk count string")? else { return Ok(None) };
                    if mark != b'$' {
                        return Err(format!("Protocol error: expected '$', got '{}'", char::from(mark)));
                    }
                    let length = length.and_then(|length| usize::try_from(length).ok());
                    let length = length.filter(|length| *length <= limits.bulk.max(limits.skipped));
                    let length = length.ok_or("Protocol error: invalid bulk length")?;
                    if length > limits.bulk {
                        (self.skipping, self.refused) = (length + 2, true);
                        self.arguments.clear();
                        continue;
                    }
                    self.bytes += length;
                    if self.bytes > COMMAND_BYTES_MAX {
                        return Err(format!(
                            "Protocol error: a command may have {COMMAND_BYTES_MAX} bytes: send fewer arguments at once"
                        ));
                    }
                    self.bulk = Some(length);
                    length
                }
            };
            if buffer.len() < length + 2 {
                buffer.reserve(length + 2 - buffer.len());
                return Ok(None);
            }
            let argument = buffer.split_to(length).freeze();
            if !self.refused {
                self.arguments.push(argument);
            }
            buffer.advance(2);
            self.bulk = None;
            self.missing -= 1;
        }
        self.refused = false;
        Ok(Some(std::mem::take(&mut self.arguments)))
    }
}

/// The end of the first line in the buffer; `None` if the line is incomplete.
fn line_end(buffer: &[u8], too_long: &str) -> Result<Option<usize>, String> {
    let end = buffer.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
    if end.is_none() && buffer.len() >= LINE_BYTES_MAX {
        return Err(format!("Protocol error: {too_long}"));
    }
    Ok(end)
}

/// Takes a length header from the buffer. Returns its type byte, and its number if that is valid.
#[inline(always)] // Most lengths take the fast path, which is shorter than a call.
fn length(buffer: &mut BytesMut, too_long: &str) -> Result<Option<(u8, Option<i64>)>, String> {
    if let Some((mark, value, bytes)) = short_length(buffer) {
        buffer.advance(bytes);
        return Ok(Some((mark, Some(value))));
    }
    any_length(buffer, too_long)
}

/// As `length`, without the fast path.
#[cold]
fn any_length(buffer: &mut BytesMut, too_long: &str) -> Result<Option<(u8, Option<i64>)>, String> {
    let Some(end) = line_end(buffer, too_long)? else { return Ok(None) };
    let line = buffer[..end].strip_suffix(b"\r").unwrap_or(&buffer[..end]);
    let found = line.split_first().map_or((b' ', None), |(mark, digits)| (*mark, number(digits)));
    buffer.advance(end + 1);
    Ok(Some(found))
}

/// The fast path for a length of up to four digits. Returns the type byte, the length, and the size of the line.
#[inline(always)] // As `length`.
fn short_length(buffer: &[u8]) -> Option<(u8, i64, usize)> {
    let [mark, first @ b'0'..=b'9', rest @ ..] = buffer else { return None };
    let mut value = i64::from(first - b'0');
    for at in 0..4 {
        match rest.get(at..at + 2)? {
            b"\r\n" => return Some((*mark, value, at + 4)),
            [digit @ b'0'..=b'9', _] if value > 0 => value = 10 * value + i64::from(digit - b'0'),
            _ => return None,
        }
    }
    None
}

/// Takes a line from the buffer, without its terminator; `None` if the line is incomplete.
fn line(buffer: &mut BytesMut, too_long: &str) -> Result<Option<Bytes>, String> {
    let Some(end) = line_end(buffer, too_long)? else { return Ok(None) };
    let mut line = buffer.split_to(end + 1).freeze();
    line.truncate(end);
    if line.last() == Some(&b'\r') {
        line.truncate(end - 1);
    }
    Ok(Some(line))
}

/// Parses an integer strictly, as Redis does: an optional minus sign, and digits without leading zeros.
pub(crate) fn number(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_plain = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let is_short = digits == b"0" || !digits.starts_with(b"0");
    let negative_zero = text == b"-0";
    if !is_plain || !is_short || negative_zero {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Splits an inline command into words, which may be quoted. Returns `None` for unbalanced quotes.
fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.iter().copied().peekable();
    loop {
        while rest.next_if(u8::is_ascii_whitespace).is_some() {}
        let Some(first) = rest.peek().copied() else { return Some(words) };
        let mut word = Vec::new();
        if first == b'"' || first == b'\'' {
            rest.next();
            loop {
                match rest.next()? {
                    byte if byte == first => break,
                    b'\\' if first == b'"' => word.push(escaped(&mut rest)?),
                    b'\\' if rest.peek() == Some(&b'\'') => word.extend(rest.next()),
                    byte => word.push(byte),
                }
            }
            if rest.peek().is_some_and(|next| !next.is_ascii_whitespace()) {
                return None;
            }
        } else {
            while let Some(byte) = rest.next_if(|byte| !byte.is_ascii_whitespace()) {
                word.push(byte);
            }
        }
        words.push(word.into());
    }
}

/// Decodes the escape sequence after a backslash inside double quotes.
fn escaped(rest: &mut std::iter::Peekable<impl Iterator<Item = u8> + Clone>) -> Option<u8> {
    let byte = rest.next()?;
    Some(match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        b'x' => {
            let digits: Vec<u8> = rest.clone().take(2).collect();
            let value = std::str::from_utf8(&digits).ok().and_then(|digits| u8::from_str_radix(digits, 16).ok());
            match value.filter(|_| digits.len() == 2) {
                Some(value) => {
                    rest.next();
                    rest.next();
                    value
                }
                None => b'x',
            }
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::rng::Rng;

    const LIMITS: Limits = Limits { arguments: 1024 * 1024, bulk: 1024, skipped: 0 };

    /// All requests of `bytes`, which arrive `step` at a time.
    fn read(bytes: &[u8], step: usize) -> Result<Vec<Vec<Vec<u8>>>, String> {
        let (mut parser, mut buffer, mut requests) = (Parser::default(), BytesMut::new(), Vec::new());
        for part in bytes.chunks(step) {
            buffer.extend_from_slice(part);
            while let Some(request) = parser.next(&mut buffer, LIMITS)? {
                requests.push(request.iter().map(|argument| argument.to_vec()).collect());
            }
        }
        assert!(buffer.is_empty(), "{buffer:?} is left");
        Ok(requests)
    }

    /// Random requests, and their encoding.
    fn random_requests(rng: &mut Rng) -> (Vec<Vec<Vec<u8>>>, Vec<u8>) {
        let (mut requests, mut bytes) = (Vec::new(), Vec::new());
        for _ in 0..=rng.below(3) {
            let mut argument = |_| (0..rng.below(12)).map(|_| random_byte(rng)).collect::<Vec<u8>>();
            let request: Vec<_> = (0..=bytes.len() % 3).map(&mut argument).collect();
            bytes.extend(format!("*{}\r\n", request.len()).bytes());
            for argument in &request {
                bytes.extend([format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat());
            }
            requests.push(request);
        }
        (requests, bytes)
    }

    /// Mostly a byte with a meaning in the protocol.
    fn random_byte(rng: &mut Rng) -> u8 {
        let [index, any, ..] = rng.next().to_le_bytes();
        b"*$\r\n-0199 \"'\\x".get(usize::from(index % 20)).copied().unwrap_or(any)
    }

    /// With `MESHWORK_FUZZ_SECONDS` it tries further seeds for that long.
    #[test]
    fn damaged_requests_give_the_same_result_in_any_pieces() {
        let seconds = std::env::var("MESHWORK_FUZZ_SECONDS").map_or(0, |text| text.parse().expect("a number"));
        let begun = std::time::Instant::now();
        let parse = |bytes: &[u8], step: usize| {
            let (mut parser, mut buffer, mut requests) = (Parser::default(), BytesMut::new(), Vec::new());
            for part in bytes.chunks(step) {
                buffer.extend_from_slice(part);
                loop {
                    match parser.next(&mut buffer, Limits { arguments: 64, bulk: 16, skipped: 32 }) {
                        Ok(Some(request)) => requests.push(request),
                        Ok(None) => break,
                        Err(_) => return (requests, false),
                    }
                }
            }
            (requests, true)
        };
        for seed in (0..u64::MAX).take_while(|seed| *seed < 5_000 || begun.elapsed().as_secs() < seconds) {
            let mut rng = Rng::new(seed);
            let (requests, mut bytes) = random_requests(&mut rng);
            let step = usize::try_from(1 + rng.below(9)).expect("a small number");
            assert_eq!(read(&bytes, step), Ok(requests), "seed {seed}");
            for _ in 0..=rng.below(4) {
                let at = usize::try_from(rng.below(bytes.len() as u64)).expect("an index");
                match rng.below(3) {
                    0 => bytes.insert(at, random_byte(&mut rng)),
                    1 => drop(bytes.remove(at)),
                    _ => bytes[at] = random_byte(&mut rng),
                }
            }
            assert_eq!(parse(&bytes, step), parse(&bytes, bytes.len()), "seed {seed}");
        }
    }

    #[test]
    fn requests_come_out_alike_however_their_bytes_arrive() {
        let bytes = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\na\r\nb\r\n*0\r\nPING  \"a b\\x41\\n\" 'it\\'s'\r\n\r\n*1\r\n$0\r\n\r\n";
        let expected: Vec<Vec<Vec<u8>>> = vec![
            vec![b"SET".to_vec(), b"k".to_vec(), b"a\r\nb".to_vec()],
            vec![b"PING".to_vec(), b"a bA\n".to_vec(), b"it's".to_vec()],
            vec![Vec::new()],
        ];
        for step in [1, 2, 3, 7, bytes.len()] {
            assert_eq!(read(bytes, step).as_ref(), Ok(&expected), "{step} bytes at a time");
        }
    }

    #[test]
    fn what_breaks_the_protocol_is_refused_in_words() {
        let cases: [(&[u8], &str); 7] = [
            (b"*x\r\n", "invalid multibulk length"),
            (b"*2000000\r\n", "invalid multibulk length"),
            (b"*1\r\nPING\r\n", "expected '$', got 'P'"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$1025\r\n", "invalid bulk length"),
            (b"*1\r\n$99999999999999999999\r\n", "invalid bulk length"),
            (b"GET \"a\r\n", "unbalanced quotes"),
        ];
        for (bytes, words) in cases {
            let said = read(bytes, 64).expect_err("must be refused");
            assert!(said.contains(words), "{said}");
        }
        let endless = vec![b'a'; LINE_BYTES_MAX];
        assert!(read(&endless, 4096).expect_err("no line is so long").contains("too big inline request"));
    }

    #[test]
    fn a_command_with_a_long_argument_is_passed_over_and_the_next_one_is_read() {
        let long =
            [b"*3\r\n$3\r\nSET\r\n$5000\r\n".to_vec(), vec![b'x'; 5000], b"\r\n$1\r\nv\r\nPING\r\n".to_vec()].concat();
        for step in [1, 7, 4096, long.len()] {
            let (mut parser, mut buffer, mut requests) = (Parser::default(), BytesMut::new(), Vec::new());
            for part in long.chunks(step) {
                buffer.extend_from_slice(part);
                while let Some(request) = parser.next(&mut buffer, Limits { skipped: 5000, ..LIMITS }).unwrap() {
                    requests.push(request);
                }
                assert!(buffer.len() < 64 && parser.held() < 1024, "nothing of it is kept");
            }
            assert_eq!(requests, [vec![], vec![Bytes::from_static(b"PING")]], "{step} bytes at a time");
        }
    }

    #[test]
    fn a_claimed_length_takes_no_memory() {
        let mut parser = Parser::default();
        let mut buffer = BytesMut::from(&b"*1048576\r\n"[..]);
        assert_eq!(parser.next(&mut buffer, LIMITS), Ok(None));
        assert!(parser.arguments.capacity() <= ARGUMENTS_EXPECTED);
    }

    #[test]
    fn numbers_are_digits_alone() {
        for (text, value) in [("0", Some(0)), ("-5", Some(-5)), ("9223372036854775807", Some(i64::MAX))] {
            assert_eq!(number(text.as_bytes()), value);
        }
        for text in ["", "-", "+1", " 1", "1 ", "01", "-0", "1.0", "9223372036854775808", "0x1"] {
            assert_eq!(number(text.as_bytes()), None, "{text:?}");
        }
    }
}
