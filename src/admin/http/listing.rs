//! `/v1/ns/{ns}/keys`: lists the keys of a namespace, page by page.

use super::Api;
use super::params::{self, KeyPath};
use super::problem::Problem;
use axum::{Json, extract::State, http::Uri};
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt::Write;

/// The default page size.
const KEYS: usize = 100;
const KEYS_MAX: usize = 1_000;

/// One page of keys.
#[derive(Serialize, JsonSchema)]
pub(super) struct Keys {
    #[schemars(extend("const" = 1))]
    schema_version: u32,
    keys: Vec<ListedKey>,
    /// The cursor of the next page; null after the last page.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct ListedKey {
    /// The key, with replacement characters for bytes that are not UTF-8.
    key: String,
    /// The percent-encoded key, for use in a path.
    path: String,
}

pub(super) async fn list(State(api): State<Api>, uri: Uri, target: KeyPath) -> Result<Json<Keys>, Problem> {
    let prefix = params::query(&uri, "prefix").unwrap_or_default();
    let limit = params::query_text(&uri, "limit")?.map_or(Ok(KEYS), |text| text.parse());
    let limit = limit.ok().filter(|limit| (1..=KEYS_MAX).contains(limit));
    let limit = limit.ok_or_else(|| Problem::invalid("limit is not a number from 1 to 1000", "add limit=100"))?;
    let cursor = params::query_text(&uri, "cursor")?.map(|text| u64::from_str_radix(&text, 16)).transpose();
    let cursor = cursor.map_err(|_| Problem::invalid("the cursor cannot be read", "send the cursor of an answer"))?;
    let namespace = api.mesh()?.namespace(&target.namespace);
    let mut scan = namespace.scan(&prefix).page_size(limit);
    if let Some(cursor) = cursor {
        scan = scan.from_position(cursor);
    }
    let mut keys = Vec::new();
    while keys.len() < limit {
        let page = scan.next_page().await.map_err(|error| Problem::in_namespace(error, &target.namespace))?;
        let Some(page) = page else { break };
        keys.extend(page.iter().map(|key| ListedKey { key: String::from_utf8_lossy(key).into(), path: encoded(key) }));
    }
    let cursor = scan.position().map(|position| format!("{position:016x}"));
    Ok(Json(Keys { schema_version: 1, keys, cursor }))
}

/// Percent-encodes a key for a path.
fn encoded(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for byte in key {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) {
            text.push(char::from(*byte));
        } else {
            write!(text, "%{byte:02X}").expect("memory takes it");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::encoded;

    #[test]
    fn any_key_fits_a_path() {
        assert_eq!(encoded(b"a/b c\xff"), "a%2Fb%20c%FF");
    }
}
