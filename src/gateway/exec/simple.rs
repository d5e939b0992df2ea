//! Simple commands: their requests, and the conversion of the results. This layer has no I/O.
//!
//! A simple command is one request on one key, with a pure function from its result to the reply. The replies of a
//! pipeline meet in the slots of `meshwork_core::pipeline`.
//!
//! A result that the function does not cover, such as an error, leaves the command to its handler. The handler's call
//! takes that result as its first attempt, so the client library alone decides on a retry.

use crate::exec::port::KnowsEpoch;
use crate::exec::single_op::{SingleOp, ToReply};
use crate::resp::reply::Reply;
use bytes::{Bytes, BytesMut};
use meshwork_client::FirstAttempt;
use meshwork_core::pipeline::{Convert, Group};
use meshwork_core::scratch::Scratch;
use meshwork_core::value::{Kind, Mutation, MutationOp, MutationResult, NoOpAnswers, Version};
use meshwork_core::wire::port::PortBatch;
use meshwork_core::wire::{self, Condition, Op, ReadPurpose, ReplyBody, Status, Ttl};

/// Short values share buffers of this size.
const CHUNK_BYTES: usize = 32 << 10;
/// A longer value gets an allocation of its own.
const SHARED_BYTES_MAX: usize = 2 << 10;

/// The request of a simple command, without its key.
pub(crate) enum Simple<'a> {
    /// Replies with a string, or nil.
    Get,
    /// Replies with nil or 1, and gives the key's version. `wants_string`: it replies with a string in place of 1.
    Lookup {
        purpose: ReadPurpose,
        wants_string: bool,
    },
    /// Replies `OK`, also if the key does not exist.
    Delete,
    /// Replies whether the key had a value. Nil: nothing is deleted.
    CountedDelete,
    /// Replies `OK`.
    Put {
        value: &'a [u8],
        ttl: Ttl,
    },
    /// Writes only if the key does not exist. `reply` gets whether it has written.
    PutIfAbsent {
        value: &'a [u8],
        ttl: Ttl,
        reply: fn(bool) -> Reply,
    },
    /// Replies whether the key exists.
    Touch(Ttl),
    Edit(SingleOp<'a>),
}

/// Parses the arguments after a command's name. `None`: they are invalid, or need more than one request.
pub(crate) type ParseSimple = for<'a> fn(&'a [Bytes]) -> Option<Simple<'a>>;

/// How a result becomes a reply.
#[derive(Clone, Copy)]
pub(crate) enum Conversion {
    Get,
    Lookup { wants_string: bool },
    Write,
    CountedDelete,
    WriteIfAbsent(fn(bool) -> Reply),
    Touch,
    Edit { to_reply: ToReply, no_ops: NoOpAnswers, is_query: bool },
}

impl Conversion {
    fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Lookup { .. } | Self::Edit { is_query: true, .. })
    }
}

/// A finished command.
pub(crate) struct Done {
    pub(crate) reply: Reply,
    /// Whether it has changed its key; `None` for a read of a string.
    pub(crate) changed: Option<bool>,
    /// The replicas that acknowledged it, if `WAIT` refers to it.
    pub(crate) acks: Option<u8>,
    /// The version that a lookup has found.
    pub(crate) version: Version,
}

/// The end of a request. The error is for the command's handler.
pub(crate) type Outcome = Result<Done, Box<FirstAttempt>>;

/// Makes the replies of one thread's simple commands.
#[derive(Default)]
pub(crate) struct Converter {
    chunk: BytesMut,
    /// The epoch of the layout that the newest reply named.
    epoch: u64,
}

impl KnowsEpoch for Converter {
    #[inline]
    fn epoch(&self) -> u64 {
        self.epoch
    }
}

impl Convert for Converter {
    type Waiting = Conversion;
    type Done = Outcome;

    #[inline]
    fn convert(&mut self, conversion: Conversion, result: &wire::Reply<'_>) -> (Self::Done, usize) {
        let Some(done) = convert(conversion, result, &mut self.chunk) else {
            return (Err(Box::new(FirstAttempt::of(result))), 0);
        };
        self.epoch = result.worth.epoch;
        let memory = done.reply.memory();
        (Ok(done), memory)
    }

    #[inline]
    fn is_final(outcome: &Outcome) -> bool {
        outcome.is_ok()
    }
}

/// The reply for a result; `None` if the command's handler must take the result.
#[inline]
fn convert(conversion: Conversion, result: &wire::Reply<'_>, chunk: &mut BytesMut) -> Option<Done> {
    // A read may need R votes (`Namespace::with_read_quorum`).
    if result.worth.sloppy && conversion.is_read() {
        return None;
    }
    let (acks, mut version) = (Some(result.worth.acks), Version::ZERO);
    let (reply, changed, acks) = match (conversion, result.status, result.body) {
        (Conversion::Get, Status::Ok, ReplyBody::Value { value, .. }) if Kind::of_value(value).is_none() => {
            (Reply::Bulk(copy_of(value, chunk)), None, None)
        }
        (Conversion::Get, Status::NotFound, _) => (Reply::Nil, None, None),
        (Conversion::Lookup { wants_string }, Status::Ok, ReplyBody::Value { version: found, value, .. }) => {
            version = found;
            let is_wanted = wants_string && Kind::of_value(value).is_none();
            (if is_wanted { Reply::Bulk(copy_of(value, chunk)) } else { Reply::Integer(1) }, None, None)
        }
        (Conversion::Lookup { .. }, Status::NotFound, body) => {
            if let ReplyBody::Written { version: found } = body {
                version = found;
            }
            (Reply::Nil, None, None)
        }
        (Conversion::Write, Status::Ok, _) => (Reply::OK, Some(true), acks),
        (Conversion::CountedDelete, Status::Ok, ReplyBody::Value { value, .. }) => {
            let had_value = MutationResult::decode(value)? == MutationResult::Number(1);
            (Reply::Integer(had_value.into()), Some(had_value), acks)
        }
        (Conversion::CountedDelete, Status::Conflict, _) => (Reply::Nil, None, None),
        (Conversion::WriteIfAbsent(reply), Status::Ok, _) => (reply(true), Some(true), acks),
        (Conversion::WriteIfAbsent(reply), Status::Conflict, _) => (reply(false), Some(false), None),
        (Conversion::Touch, Status::Ok, _) => (Reply::Integer(1), Some(true), None),
        (Conversion::Touch, Status::NotFound, _) => (Reply::Integer(0), Some(false), None),
        (Conversion::Edit { to_reply, no_ops, is_query }, Status::Ok, ReplyBody::Value { value, .. }) => {
            let answer = MutationResult::decode(value).filter(|it| !matches!(it, MutationResult::Partial { .. }))?;
            let changed = !no_ops.contains(&answer);
            (to_reply(answer).unwrap_or_else(|refused| refused), Some(changed), acks.filter(|_| !is_query))
        }
        _ => return None,
    };
    Some(Done { reply, changed, acks, version })
}

/// A copy that shares a buffer with other short values.
#[inline]
pub(super) fn copy_of(value: &[u8], chunk: &mut BytesMut) -> Bytes {
    if value.len() > SHARED_BYTES_MAX {
        return Bytes::copy_from_slice(value);
    }
    if chunk.capacity() < value.len() {
        chunk.reserve(CHUNK_BYTES);
    }
    chunk.extend_from_slice(value);
    chunk.split().freeze()
}

impl Simple<'_> {
    /// Adds the command to `group`, and submits its request for the next key of `batch`. Returns whether it has ended.
    #[inline]
    pub(crate) fn submit(self, group: &Group<Converter>, batch: &mut dyn PortBatch, key: &[u8]) -> bool {
        let encoded;
        let purpose = match self {
            Self::Get => ReadPurpose::Cache,
            Self::Lookup { purpose, .. } => purpose,
            _ => ReadPurpose::Exact,
        };
        let (op, conversion) = match self {
            Self::Get => (Op::Get, Conversion::Get),
            Self::Lookup { wants_string, .. } => (Op::Get, Conversion::Lookup { wants_string }),
            Self::Delete => (Op::Delete { condition: Condition::Always }, Conversion::Write),
            Self::CountedDelete => (Op::Delete { condition: Condition::COUNTED }, Conversion::CountedDelete),
            Self::Put { value, ttl } => (Op::Put { value, ttl, condition: Condition::Always }, Conversion::Write),
            Self::PutIfAbsent { value, ttl, reply } => {
                (Op::Put { value, ttl, condition: Condition::IfAbsent }, Conversion::WriteIfAbsent(reply))
            }
            Self::Touch(ttl) => (Op::Touch { ttl }, Conversion::Touch),
            Self::Edit(SingleOp { kind, op, to_reply }) => {
                let (is_query, mutation) = (matches!(op, MutationOp::Query(_)), Mutation { kind, change: op });
                encoded = Scratch::filled(|buffer| mutation.encode_in(buffer));
                let no_ops = NoOpAnswers::of(&mutation);
                (Op::of_mutation(&encoded, Ttl::Default), Conversion::Edit { to_reply, no_ops, is_query })
            }
        };
        group.submit(conversion, |at, id| batch.submit(at, id, key, op, purpose))
    }
}
