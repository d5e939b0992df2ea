//! Parses the HTTP/1.1 response to a request with `Connection: close`.

use httparse::{EMPTY_HEADER, Response, Status::Complete};

const HEADERS_MAX: usize = 100;

/// The status and the body; `None` if the response is not HTTP, or its head or a chunk is incomplete.
pub(crate) fn parse(bytes: &[u8]) -> Option<(u16, Vec<u8>)> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = Response::new(&mut headers);
    let Ok(Complete(length)) = head.parse(bytes) else { return None };
    let (status, mut rest) = (head.code?, &bytes[length..]);
    let encoding = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("transfer-encoding"));
    if !encoding.is_some_and(|header| header.value.eq_ignore_ascii_case(b"chunked")) {
        return Some((status, rest.to_vec()));
    }
    let mut body = Vec::new();
    loop {
        let Ok(Complete((start, size))) = httparse::parse_chunk_size(rest) else { return None };
        let (chunk, after) = rest[start..].split_at_checked(size.try_into().ok()?)?;
        if chunk.is_empty() {
            return Some((status, body));
        }
        body.extend_from_slice(chunk);
        rest = after.strip_prefix(b"\r\n")?;
    }
}
