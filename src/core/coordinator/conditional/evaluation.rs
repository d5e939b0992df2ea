//! The result of a command on a known value, before anything is stored or sent.

use crate::coordinator::request::Refused;
use crate::coordinator::write::{Expiry, NewWrite};
use crate::replica::Stamp;
use crate::scratch::Scratch;
use crate::value::large::Large;
use crate::value::{Entry, Version};
use crate::wire::client::{QuorumInfo, Reply, ReplyBody, Status};
use std::borrow::Cow;

/// The uncommitted result of the earlier edits of a group. It stands in for the local copy.
#[derive(Clone, Copy)]
pub(in crate::coordinator) struct Draft<'a> {
    pub(in crate::coordinator) entry: Entry<'a>,
    /// Its elements, if it is a large collection.
    pub(in crate::coordinator) large: Option<&'a Large>,
}

/// See the module.
#[derive(Debug)]
pub(in crate::coordinator) enum Evaluation {
    Change(Change),
    Unchanged(Answer),
}

/// A new value. The fields are those of `NewWrite`.
#[derive(Debug)]
pub(in crate::coordinator) struct Change {
    pub(in crate::coordinator) value: Option<Scratch>,
    pub(in crate::coordinator) expiry: Expiry,
    pub(in crate::coordinator) stamp: Stamp,
    pub(in crate::coordinator) patch: Option<Vec<u8>>,
    pub(in crate::coordinator) answer: Option<Scratch>,
    pub(in crate::coordinator) is_edit: bool,
}

impl Change {
    /// A value that replaces the old one.
    pub(in crate::coordinator) fn replacement(value: Option<&[u8]>, expiry: Expiry, stamp: Stamp) -> Self {
        Self { value: value.map(Scratch::from), expiry, stamp, patch: None, answer: None, is_edit: false }
    }

    /// The write of this change. It takes the answer.
    pub(in crate::coordinator) fn write(&mut self) -> NewWrite<'_> {
        let (stamp, patch, answer, is_edit) = (self.stamp, self.patch.as_deref(), self.answer.take(), self.is_edit);
        NewWrite { stamp, patch, answer, is_edit, ..NewWrite::plain(self.value.as_deref(), self.expiry) }
    }
}

/// A reply that owns its payload, and lacks only its votes.
#[derive(Debug)]
pub(in crate::coordinator) struct Answer {
    pub(in crate::coordinator) status: Status,
    payload: Payload,
}

#[derive(Debug)]
enum Payload {
    Empty,
    Written(Version),
    Value(Version, Scratch),
    Text(Cow<'static, str>),
}

impl Answer {
    /// A reply that names a version, if there is one.
    pub(in crate::coordinator) fn status(status: Status, version: Option<Version>) -> Self {
        Self { status, payload: version.map_or(Payload::Empty, Payload::Written) }
    }

    pub(in crate::coordinator) fn value(status: Status, version: Version, value: Scratch) -> Self {
        Self { status, payload: Payload::Value(version, value) }
    }

    /// The acknowledgement of a write, with the encoded result of its mutation.
    pub(in crate::coordinator) fn written(version: Version, result: Option<Scratch>) -> Self {
        result.map_or(Self::status(Status::Ok, Some(version)), |result| Self::value(Status::Ok, version, result))
    }

    pub(in crate::coordinator) fn is_error(&self) -> bool {
        matches!(self.payload, Payload::Text(_))
    }

    pub(in crate::coordinator) fn reply(&self, worth: QuorumInfo) -> Reply<'_> {
        let body = match &self.payload {
            Payload::Empty => ReplyBody::Empty,
            &Payload::Written(version) => ReplyBody::Written { version },
            Payload::Value(version, value) => ReplyBody::Value { version: *version, expires_at: None, value },
            Payload::Text(text) => return Reply::text(0, self.status, text),
        };
        Reply { worth, body, ..Reply::status(0, self.status) }
    }
}

impl From<Refused> for Answer {
    fn from(Refused(status, text): Refused) -> Self {
        Self { status, payload: Payload::Text(text) }
    }
}
