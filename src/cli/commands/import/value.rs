//! Converts a Redis value to a value of the mesh, and writes it.

use super::{hyperloglog, source::Type};
use crate::bulk_write::{Outcome, Target, Value};
use bytes::Bytes;
use meshwork_client::{Entry, Error};
use meshwork_core::value::mutation::{score, score_bytes};
use meshwork_core::value::{
    End, Field, Kind, ListChange, Mutation, MutationOp, PutCondition, Registers, Stream, StreamChange, Typed,
};
use std::{collections::BTreeMap, time::Instant};

/// Writes a key. `parts` is one string, or the flattened elements of a collection. `fields_expire` is as in
/// `KeyContent::Value`.
pub(super) async fn write(
    target: &Target,
    key: &Bytes,
    kind: Type,
    parts: &[Bytes],
    expires: Option<Instant>,
    fields_expire: &[Option<Instant>],
) -> Result<Outcome, Error> {
    if !fields_expire.is_empty() {
        let fields = parts.as_chunks::<2>().0.iter().zip(fields_expire);
        let fields = fields.map(|(pair, at)| Field {
            name: &pair[0],
            value: &pair[1],
            expires_at: at.map(|at| target.wall(at)),
        });
        return target.write_fields(key, fields.collect(), expires).await;
    }
    let (kind, content) = match kind {
        Type::Text => return target.write(key, &Value::Text(&parts[0]), expires).await,
        Type::HyperLogLog => {
            let registers = hyperloglog::decode(&parts[0]).expect("the source has checked the encoding");
            let is_same = |there: &Entry| Registers::of_value(&there.value).as_ref() == Some(&registers);
            let edit = Mutation { kind: Kind::HyperLogLog, change: MutationOp::Count(registers.clone()) };
            return target.write(key, &Value::Collection { edit, is_same: &is_same }, expires).await;
        }
        Type::List => return list(target, key, parts, expires).await,
        Type::Stream => return stream(target, key, parts, expires).await,
        Type::Hash => (Kind::Hash, pairs(parts)),
        Type::Set => (Kind::Set, parts.iter().map(|name| (name, Bytes::new())).collect()),
        Type::SortedSet => {
            let scores = pairs(parts).into_iter().map(|(name, score)| (name, scored(&score)));
            (Kind::SortedSet, scores.collect())
        }
    };
    let pairs = content.iter().map(|(name, value)| (&***name, &**value)).collect();
    let edit = Mutation { kind, change: MutationOp::Put { pairs, only: PutCondition::default() } };
    let is_same = |there: &Entry| is_same(there, kind, &content);
    target.write(key, &Value::Collection { edit, is_same: &is_same }, expires).await
}

/// Joins the result of `elements` with the expiries of fields, which are as in `write`.
pub(super) fn fields<'a>(
    target: &Target,
    elements: &'a [(&[u8], Bytes)],
    fields_expire: &[Option<Instant>],
) -> Vec<Field<'a>> {
    let expiries = fields_expire.iter().map(|at| at.map(|at| target.wall(at))).chain(std::iter::repeat(None));
    elements.iter().zip(expiries).map(|((name, value), expires_at)| Field { name, value, expires_at }).collect()
}

/// The names and values of a collection, as the mesh stores them.
pub(super) fn elements(kind: Type, parts: &[Bytes]) -> (Kind, Vec<(&[u8], Bytes)>) {
    let named =
        |value: fn(&Bytes) -> Bytes| parts.as_chunks::<2>().0.iter().map(|pair| (&*pair[0], value(&pair[1]))).collect();
    match kind {
        Type::Text | Type::HyperLogLog => unreachable!("strings have no pages"),
        Type::List => (Kind::List, parts.iter().map(|value| (&[][..], value.clone())).collect()),
        Type::Set => (Kind::Set, parts.iter().map(|name| (&**name, Bytes::new())).collect()),
        Type::Hash => (Kind::Hash, named(Bytes::clone)),
        Type::SortedSet => (Kind::SortedSet, named(scored)),
        Type::Stream => (Kind::Stream, named(Bytes::clone)),
    }
}

async fn list(target: &Target, key: &Bytes, items: &[Bytes], expires: Option<Instant>) -> Result<Outcome, Error> {
    let values = items.iter().map(|item| &**item).collect();
    let push = ListChange::Push { end: End::Last, present: false, values };
    let is_same = |there: &Entry| {
        let there = Typed::decode(&there.value).filter(|typed| typed.kind() == Kind::List);
        there.is_some_and(|typed| typed.iter().map(|(_, value)| value).eq(items.iter().map(|item| &**item)))
    };
    let edit = Mutation { kind: Kind::List, change: MutationOp::List(push) };
    target.write(key, &Value::Collection { edit, is_same: &is_same }, expires).await
}

async fn stream(target: &Target, key: &Bytes, parts: &[Bytes], expires: Option<Instant>) -> Result<Outcome, Error> {
    let parts: Vec<(&[u8], &[u8])> = parts.as_chunks::<2>().0.iter().map(|pair| (&*pair[0], &*pair[1])).collect();
    let is_same = |there: &Entry| {
        let there = Typed::decode(&there.value);
        let there = there.as_ref().and_then(Stream::new).map(Stream::parts).unwrap_or_default();
        there.iter().map(|(name, value)| (&**name, &**value)).eq(parts.iter().copied())
    };
    let edit = Mutation { kind: Kind::Stream, change: MutationOp::Stream(StreamChange::Fill(parts.clone())) };
    target.write(key, &Value::Collection { edit, is_same: &is_same }, expires).await
}

fn pairs(parts: &[Bytes]) -> BTreeMap<&Bytes, Bytes> {
    parts.as_chunks::<2>().0.iter().map(|pair| (&pair[0], pair[1].clone())).collect()
}

/// Encodes a score as the mesh stores it.
fn scored(text: &Bytes) -> Bytes {
    let score = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or_default();
    Bytes::copy_from_slice(&score_bytes(score))
}

fn is_same(entry: &Entry, kind: Kind, content: &BTreeMap<&Bytes, Bytes>) -> bool {
    let Some(typed) = Typed::decode(&entry.value).filter(|typed| typed.kind() == kind) else { return false };
    let equal = |there: &[u8], wanted: &[u8]| match kind {
        Kind::SortedSet => score(there) == score(wanted),
        Kind::String | Kind::Counter | Kind::Set | Kind::Hash | Kind::List | Kind::HyperLogLog | Kind::Stream => {
            there == wanted
        }
    };
    typed.len() == content.len()
        && typed
            .iter()
            .zip(content)
            .all(|((name, value), (wanted, content))| name == &***wanted && equal(value, content))
}
