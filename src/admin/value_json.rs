//! Converts values to JSON. A hash, set, sorted set, list or stream is shown as its elements, not as its stored bytes.

use meshwork_client::{Change, Entry, Error, ErrorKind, Snapshot};
use meshwork_core::value::large::{Page, is_large, size_of_value};
use meshwork_core::value::mutation::score;
use meshwork_core::value::stream::{fields, page_from};
use meshwork_core::value::{Kind, Stream, StreamId, Typed};
use serde_json::{Value, json};

/// A collection as JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct ValueJson {
    /// `hash`, `set`, `sorted_set`, `list`, `hyperloglog` or `stream`.
    pub kind: &'static str,
    /// An object for a hash, and an array otherwise. Sorted-set members are paired with their scores, lowest first.
    /// Stream entries are paired with their ids.
    pub elements: Value,
}

/// The kind of a large collection, from its header; `None` for any other value.
#[must_use]
pub fn large_kind(value: &[u8]) -> Option<Kind> {
    Kind::of_value(value).filter(|_| is_large(value))
}

/// The name of a kind in JSON.
#[must_use]
pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Counter => "counter",
        Kind::String => "string",
        Kind::Hash => "hash",
        Kind::Set => "set",
        Kind::List => "list",
        Kind::SortedSet => "sorted_set",
        Kind::HyperLogLog => "hyperloglog",
        Kind::Stream => "stream",
    }
}

/// Reads the page of a collection that begins at `from`. Returns it with the start of the next page, which is empty
/// after the last one.
///
/// # Errors
/// The read failed, or the snapshot is lost.
pub async fn page(snapshot: &mut Snapshot<'_>, from: &[u8]) -> Result<(ValueJson, Vec<u8>), Error> {
    let Page { value, mut next } = snapshot.page(from).await?;
    // The consumer groups follow the entries, and are not shown.
    if Kind::of_value(&value) == Some(Kind::Stream) && next > page_from(StreamId::MAX) {
        next.clear();
    }
    let malformed = || Error::new(ErrorKind::Unsupported, "a page of a collection is malformed");
    Ok((decode_from(&value, from).ok_or_else(malformed)?, next))
}

/// The elements of a value; `None`: it is a string, the number of a counter, or the header of a large collection.
#[must_use]
pub fn decode_collection(value: &[u8]) -> Option<ValueJson> {
    decode_from(value, &[])
}

/// A collection that has shrunk arrives as one page, so lists and streams drop their elements before `from`.
fn decode_from(value: &[u8], from: &[u8]) -> Option<ValueJson> {
    let typed = Typed::decode(value)?;
    // Bytes that are not UTF-8 are escaped, so that different names stay different.
    let words =
        |bytes: &[u8]| std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned);
    let text = |bytes: &[u8]| Value::from(words(bytes));
    let elements = match typed.kind() {
        Kind::Counter | Kind::String => return None,
        Kind::Hash => {
            let fields = typed.iter().map(|(name, value)| (words(name), text(value)));
            Value::Object(fields.collect())
        }
        Kind::Set => typed.iter().map(|(name, _)| text(name)).collect(),
        Kind::List => typed.iter().filter(|(name, _)| *name >= from).map(|(_, value)| text(value)).collect(),
        Kind::SortedSet => {
            let mut members: Vec<(f64, &[u8])> = typed.iter().map(|(name, value)| (score(value), name)).collect();
            members.sort_by(|one, other| one.0.total_cmp(&other.0));
            members.into_iter().map(|(score, name)| json!([text(name), number(score)])).collect()
        }
        Kind::HyperLogLog => json!([]),
        Kind::Stream => {
            let entry = |(id, entry): (StreamId, &[u8])| {
                let fields = fields(entry);
                let pairs = fields.as_chunks::<2>().0.iter().map(|pair| (words(pair[0]), text(pair[1])));
                json!([id.to_string(), Value::Object(pairs.collect())])
            };
            let entries = Stream::new(&typed)?.entries(StreamId::ZERO, StreamId::MAX);
            entries.filter(|(id, _)| *page_from(*id) >= *from).map(entry).collect()
        }
    };
    Some(ValueJson { kind: kind_name(typed.kind()), elements })
}

/// Adds bytes to an object. JSON has no byte strings, so bytes that are not UTF-8 go in hexadecimal under `NAME_hex`.
pub fn put(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => {
            object[format!("{name}_hex")] = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into();
        }
    }
}

/// Adds a value to an object: its `value`, or its `kind` and `elements`. A large collection has `bytes` in place of
/// `elements`.
pub fn put_value(object: &mut Value, entry: &Entry) {
    if let Some(kind) = large_kind(&entry.value) {
        (object["kind"], object["bytes"]) = (kind_name(kind).into(), size_of_value(&entry.value).into());
        return;
    }
    match decode_collection(&entry.value) {
        Some(collection) => (object["kind"], object["elements"]) = (collection.kind.into(), collection.elements),
        None => put(object, "value", &entry.value),
    }
}

/// Converts an event of a watch.
#[must_use]
pub fn change(change: &Change) -> Value {
    match change {
        Change::Set { key, entry } => {
            let mut object = json!({ "change": "set", "version": entry.version.to_string() });
            object["ttl_left"] = json!(entry.ttl_left().map(|ttl| ttl.as_secs_f64()));
            put(&mut object, "key", key);
            put_value(&mut object, entry);
            object
        }
        Change::Deleted { key } => {
            let mut object = json!({ "change": "deleted" });
            put(&mut object, "key", key);
            object
        }
        _ => json!({ "change": "reload" }),
    }
}

/// JSON has no infinity.
fn number(score: f64) -> Value {
    if score.is_finite() { score.into() } else { score.to_string().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::time::Wall;
    use meshwork_core::value::mutation::{Base, run, score_bytes};
    use meshwork_core::value::{Mutation, MutationOp, PutCondition, Version};

    fn made(kind: Kind, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
        let edit =
            Mutation { kind, change: MutationOp::Put { pairs: pairs.to_vec().into(), only: PutCondition::default() } };
        let base = Base { ours: true, ..Base::new(None, Wall(1)) };
        run(&edit, &base, Version::default()).unwrap().1.unwrap().encode().unwrap()
    }

    #[test]
    fn elements_are_shown_and_strings_are_left_alone() {
        let hash = decode_collection(&made(Kind::Hash, &[(b"name", b"Ada")])).unwrap();
        assert_eq!((hash.kind, hash.elements), ("hash", json!({ "name": "Ada" })));
        assert_eq!(
            decode_collection(&made(Kind::Set, &[(b"b", b""), (b"a", b"")])).unwrap().elements,
            json!(["a", "b"])
        );
        let (low, high) = (score_bytes(1.0), score_bytes(2.5));
        let scores = made(Kind::SortedSet, &[(b"a", &high), (b"b", &low)]);
        assert_eq!(decode_collection(&scores).unwrap().elements, json!([["b", 1.0], ["a", 2.5]]));
        assert_eq!(decode_collection(b"text"), None);
    }
}
