//! Parses path segments and query parameters. Keys are bytes, so percent-decoding happens here: axum requires UTF-8.

use super::problem::Problem;
use axum::{
    extract::FromRequestParts,
    http::{Uri, request::Parts},
};

/// The namespace and, where the route has one, the key of `/v1/ns/{ns}/keys/{key}`.
pub(super) struct KeyPath {
    pub(super) namespace: String,
    pub(super) key: Vec<u8>,
}

impl<S: Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        parse_path(parts.uri.path())
    }
}

fn parse_path(path: &str) -> Result<KeyPath, Problem> {
    let mut segments = path.split('/').skip(3).step_by(2);
    let mut next = || decode(segments.next().unwrap_or_default(), false);
    let (namespace, key) = (text(next())?, next());
    Ok(KeyPath { namespace, key })
}

/// The namespace that `/v1/ns/{ns}/…` names, if it is a name.
pub(super) fn namespace(uri: &Uri) -> Option<String> {
    parse_path(uri.path()).ok().map(|target| target.namespace)
}

/// The node that `/v1/nodes/{node}/…` names.
pub(super) fn node(uri: &Uri) -> Result<String, Problem> {
    text(decode(uri.path().split('/').nth(3).unwrap_or_default(), false))
}

/// The region that `/v1/regions/{region}` names.
pub(super) fn region(uri: &Uri) -> Result<String, Problem> {
    node(uri)
}

/// Names must be UTF-8.
fn text(bytes: Vec<u8>) -> Result<String, Problem> {
    String::from_utf8(bytes).map_err(|_| Problem::invalid("the name is not UTF-8", "percent-encode its UTF-8 bytes"))
}

/// The parameters of a query, with their values as they were sent.
pub(super) fn pairs(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The value of a query parameter.
pub(super) fn query(uri: &Uri, name: &str) -> Option<Vec<u8>> {
    pairs(uri).find(|(given, _)| *given == name).map(|(_, value)| decode(value, true))
}

/// As `query`, for a UTF-8 value.
pub(super) fn query_text(uri: &Uri, name: &str) -> Result<Option<String>, Problem> {
    query(uri, name).map(text).transpose()
}

/// Whether a query turns `name` on.
pub(super) fn flag(uri: &Uri, name: &str) -> Result<bool, Problem> {
    match query_text(uri, name)?.as_deref() {
        None | Some("false") => Ok(false),
        Some("true" | "") => Ok(true),
        Some(other) => Err(Problem::invalid(format!("{name}={other:?} is neither true nor false"), "take one of them")),
    }
}

/// Decodes percent escapes; with `form`, a plus is a space. A percent sign without two hex digits is kept.
fn decode(text: &str, form: bool) -> Vec<u8> {
    let bytes = text.as_bytes();
    let mut decoded = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let digits = || {
            let digit = |offset: usize| char::from(*bytes.get(at + offset)?).to_digit(16);
            u8::try_from(digit(1)? * 16 + digit(2)?).ok()
        };
        match (bytes[at], digits()) {
            (b'%', Some(byte)) => {
                decoded.push(byte);
                at += 2;
            }
            (b'+', _) if form => decoded.push(b' '),
            (byte, _) => decoded.push(byte),
        }
        at += 1;
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_may_be_any_bytes_and_hold_slashes() {
        let KeyPath { namespace, key } = parse_path("/v1/ns/my%20ns/keys/a%2Fb%FF%00").ok().unwrap();
        assert_eq!((namespace.as_str(), key.as_slice()), ("my ns", &b"a/b\xff\0"[..]));
        assert_eq!(parse_path("/v1/ns/users/keys/explain/explain").ok().unwrap().key, b"explain");
        assert!(parse_path("/v1/ns/%ff/keys/k").is_err());
    }

    #[test]
    fn a_percent_sign_without_digits_and_a_plus_stand_for_themselves_in_paths() {
        assert_eq!(decode("100%", false), b"100%");
        assert_eq!(decode("%4", false), b"%4");
        assert_eq!(decode("a+b%zz", false), b"a+b%zz");
        assert_eq!(decode("a+b", true), b"a b");
    }

    #[test]
    fn the_first_value_of_a_query_counts() {
        let uri: Uri = "/v1/ring/owners?namespace=users&key=a%26b&key=c".parse().unwrap();
        assert_eq!(query(&uri, "key").unwrap(), b"a&b");
        assert_eq!(query_text(&uri, "namespace").ok().unwrap().unwrap(), "users");
        assert_eq!(query(&uri, "ttl"), None);
    }

    #[test]
    fn a_flag_that_is_neither_on_nor_off_is_refused() {
        let flag_of = |query: &str| flag(&format!("/v1/plan?{query}").parse().unwrap(), "dry_run").ok();
        assert_eq!(["", "dry_run=false", "dry_run", "dry_run=true"].map(flag_of), [false, false, true, true].map(Some));
        assert_eq!(flag_of("dry_run=yes"), None);
    }
}
