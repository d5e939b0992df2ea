//! The requests of the Redis port. The result must not depend on how the bytes are split into reads.
//!
//! The input is the size of a read in one byte, and then the bytes of a connection.

use crate::resp_parser::{Limits, Parser};
use crate::{glob, spare};
use bytes::{Bytes, BytesMut};

/// Small, so that the fuzzer reaches them.
const LIMITS: Limits = Limits { arguments: 24, bulk: 200, skipped: 600 };
/// For requests that are sent again. An inline command may have exceeded `LIMITS`.
const NO_LIMITS: Limits = Limits { arguments: usize::MAX, bulk: usize::MAX, skipped: 0 };

/// The requests of a connection, and the error that closed it.
fn parse(stream: &[u8], read_bytes: usize, limits: Limits) -> (Vec<Vec<Bytes>>, Option<String>) {
    let (mut parser, mut buffer, mut requests) = (Parser::default(), BytesMut::new(), Vec::new());
    for read in stream.chunks(read_bytes) {
        buffer.extend_from_slice(read);
        loop {
            match parser.next(&mut buffer, limits) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                // The reply has a space for each line break.
                Err(error) => return (requests, Some(error.replace(['\r', '\n'], " "))),
            }
        }
        assert!(parser.held() <= stream.len() * size_of::<Bytes>(), "the parser holds only bytes that have arrived");
        parser.unpin();
    }
    (requests, None)
}

fn encode<T: AsRef<[u8]>>(request: &[T]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", request.len()).into_bytes();
    for argument in request.iter().map(AsRef::as_ref) {
        out.extend([format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat());
    }
    out
}

pub(crate) fn check(input: &[u8]) {
    let Some((read_bytes, stream)) = input.split_first() else { return };
    let whole = parse(stream, usize::MAX, LIMITS);
    assert_eq!(parse(stream, usize::from(*read_bytes) + 1, LIMITS), whole);
    for request in whole.0.into_iter().filter(|request| !request.is_empty()) {
        assert_eq!(parse(&encode(&request), usize::MAX, NO_LIMITS), (vec![request.clone()], None));
        if let [.., pattern, text] = &request[..] {
            assert!(!glob::matches(pattern, text) || glob::matches(&[b"*", &pattern[..]].concat(), text));
        }
        spare::give_back(request);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let long = "x".repeat(300);
    let streams = [
        [encode(&["SET", "key", "value", "PX", "100"]), encode(&["GET", "key"])].concat(),
        [encode(&["SET", "key", &long]), encode(&["PING"])].concat(),
        encode(&["KEYS", "a*[^b-d]?\\*", "axxef*"]),
        b"SET \"a\\x41\\n\" 'it\\'s'\r\n*0\r\n*-1\r\nPING\n".to_vec(),
    ];
    streams.iter().flat_map(|stream| [0, 7].map(|read_bytes| [&[read_bytes], &stream[..]].concat())).collect()
}
