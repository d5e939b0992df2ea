//! Turns a node's response into the result of a call: a value, an entry or the outcome of a write.
//!
//! A miss and an unmet condition are results, not errors. A body that does not fit the request is an `Unsupported`
//! error.

use crate::net::connection::Connection;
use crate::net::pending::{Body, Response};
use crate::{Entry, Error, ErrorKind, SetOutcome};
use bytes::Bytes;
use meshwork_core::{
    transaction::step::Revision,
    value::{Kind, MutationResult},
    wire::{Status, inspect::Inspection},
};
use std::sync::Arc;

fn unexpected_reply(link: &Connection) -> Error {
    Error::new(ErrorKind::Unsupported, "the node's answer does not fit the request").at(link.address)
}

/// Rejects the value of a collection, because its encoding is internal to the mesh.
#[inline]
pub(crate) fn plain(value: &[u8]) -> Result<(), Error> {
    if Kind::of_value(value).is_none() { Ok(()) } else { Err(no_plain_value()) }
}

#[cold]
fn no_plain_value() -> Error {
    Error::new(ErrorKind::WrongKind, "the key holds a collection, and no plain value").with_hint(
        "read it through the handle that wrote it: `maps`, `sets`, `lists`, `sorted_sets`, `streams` or \
             `siblings`; a HyperLogLog with a Redis client",
    )
}

pub(crate) fn value(answer: Response, link: Arc<Connection>) -> Result<Option<Bytes>, Error> {
    match answer.body {
        Body::Value { value, .. } => plain(&value).map(|()| Some(value)),
        Body::Empty | Body::Written { .. } | Body::Text(_) if answer.status == Status::NotFound => Ok(None),
        Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => Err(unexpected_reply(&link)),
    }
}

pub(crate) fn entry(answer: Response, link: Arc<Connection>) -> Result<Option<Entry>, Error> {
    match answer.body {
        Body::Value { version, expires_at, value } => {
            let time = link.time.read();
            Ok(Some(Entry { value, version, expires_at, node: link.node(), worth: answer.worth, time }))
        }
        Body::Empty | Body::Written { .. } | Body::Text(_) if answer.status == Status::NotFound => Ok(None),
        Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => Err(unexpected_reply(&link)),
    }
}

/// See `Namespace::lookup`.
pub(crate) fn lookup(answer: Response, link: Arc<Connection>) -> Result<(Revision, Option<Bytes>), Error> {
    let is_miss = answer.status == Status::NotFound;
    match answer.body {
        Body::Value { version, value, .. } => Ok((Revision { version, is_live: true }, Some(value))),
        Body::Written { version } if is_miss => Ok((Revision { version, is_live: false }, None)),
        Body::Empty | Body::Text(_) if is_miss => Ok((Revision::default(), None)),
        Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => Err(unexpected_reply(&link)),
    }
}

pub(crate) fn written(answer: Response, link: Arc<Connection>) -> Result<SetOutcome, Error> {
    let found = match answer.body {
        Body::Written { version } | Body::Value { version, .. } => Some(version),
        Body::Empty | Body::Text(_) => None,
        Body::Control(_) => return Err(unexpected_reply(&link)),
    };
    // `NotFound` means that nothing changed: the key, or the version that the condition names, was missing.
    let applied = answer.status == Status::Ok;
    let (version, current) = if applied { (found, None) } else { (None, found) };
    Ok(SetOutcome { applied, version, current, worth: answer.worth })
}

/// See `Namespace::delete_counted`.
pub(crate) fn counted(answer: Response, link: Arc<Connection>) -> Result<SetOutcome, Error> {
    let had_value = matches!(&answer.body, Body::Value { value, .. } if MutationResult::decode(value) == Some(MutationResult::Number(1)));
    written(answer, link).map(|outcome| SetOutcome { current: outcome.version.filter(|_| had_value), ..outcome })
}

pub(crate) fn inspection(answer: Response, link: &Connection) -> Result<Inspection, Error> {
    match answer.body {
        Body::Value { value, .. } => Inspection::decode(&value).map_err(|_| unexpected_reply(link)),
        Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => Err(unexpected_reply(link)),
    }
}

/// Whether the value that an inspection describes is only on the disk.
pub(crate) fn is_cold(answer: &Response) -> bool {
    matches!(&answer.body, Body::Value { value, .. } if value.ends_with(meshwork_core::wire::inspect::COLD_SUFFIX))
}

/// A node's list of keys, as bytes.
pub(crate) fn listing(answer: Response, link: Arc<Connection>) -> Result<Bytes, Error> {
    match answer.body {
        Body::Value { value, .. } => Ok(value),
        Body::Empty | Body::Written { .. } | Body::Text(_) | Body::Control(_) => Err(unexpected_reply(&link)),
    }
}

pub(crate) fn touched(answer: Response, _: Arc<Connection>) -> Result<bool, Error> {
    Ok(answer.status == Status::Ok)
}
