//! The items of a batch for frequent requests and replies: those of a client, and those that a node forwards.

use super::fields::{Fields, Unread};
use super::{BatchReader, BatchWriter, MALFORMED, REPLY, REQUEST, VALUE_BYTES_MAX};
use crate::id::NamespaceId;
use crate::ring::LayoutName;
use crate::wire::carried_vote::{self, CarriedVote};
use crate::wire::client::{Condition, Consistency, Op, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::commit::RequestId;
use crate::wire::frame::{DecodeError, Encoder, FrameType};
use crate::wire::request_options::RequestOptions;
use bytes::BytesMut;

// The length of each item's fixed part.
const REQUEST_BYTES: usize = 35;
const REPLY_BYTES: usize = 41;

// The operations.
const GET: u8 = 0;
const PUT: u8 = 1;
const MUTATION: u8 = 2;
const DELETE: u8 = 3;
const TOUCH: u8 = 4;
const VOTE: u8 = 5;
const DIGEST: u8 = 6;

// The flags of a request. All but `DERIVED` name a field that follows the fixed part, in this order.
const TTL: u8 = 1;
const DEADLINE: u8 = 2;
const CARRIES_VOTE: u8 = 4;
const DERIVED: u8 = 8;
const HAS_ID: u8 = 16;

// The bodies of a reply.
const EMPTY: u8 = 0;
const WRITTEN: u8 = 1;
const VALUE: u8 = 2;
const EXPIRING_VALUE: u8 = 3;

/// The code, payload and TTL of a request that has an item.
#[inline]
pub(super) fn parts_of<'a>(request: &Request<'a>) -> Option<(u8, &'a [u8], Ttl)> {
    let parts = match request.op {
        Op::Get => (GET, &[][..], Ttl::Default),
        Op::Put { value, ttl, condition: Condition::Always } => (PUT, value, ttl),
        Op::Mutate { mutation, new_ttl } => (MUTATION, mutation, new_ttl),
        Op::Query { query } => (MUTATION, query, Ttl::Default),
        Op::Delete { condition: Condition::Always } => (DELETE, &[][..], Ttl::Default),
        Op::Touch { ttl } => (TOUCH, &[][..], ttl),
        Op::Vote { digest, .. } => (if digest { DIGEST } else { VOTE }, &[][..], Ttl::Default),
        Op::Put { .. } | Op::Delete { .. } | Op::Transact { .. } | Op::Inspect | Op::List { .. } => return None,
    };
    (request.key.len() + parts.1.len() <= VALUE_BYTES_MAX).then_some(parts)
}

#[inline]
fn low_half(packed: u64) -> [u8; 4] {
    u32::try_from(packed).expect("it has 28 bits or fewer").to_le_bytes()
}

impl BatchWriter {
    /// As `push`, for a client's request under the id `id`.
    #[inline]
    pub fn push_request(&mut self, id: u64, request: &Request<'_>) -> bool {
        let Some((code, payload, ttl)) = parts_of(request) else { return false };
        let Request { options, vote, .. } = request;
        let flags = u8::from(ttl != Ttl::Default) * TTL
            + u8::from(options.deadline.is_some()) * DEADLINE
            + u8::from(vote.is_some()) * CARRIES_VOTE
            + u8::from(options.derived) * DERIVED
            + u8::from(options.id.is_some()) * HAS_ID;
        let fields = Fields::<REQUEST_BYTES>::new(REQUEST).word(id).word(request.sent);
        let fields = fields.put(request.namespace.0.to_le_bytes()).put(request.deadline_ms.to_le_bytes());
        let fields = fields.put(low_half(request.consistency.pack() | options.read_bits())).put([code, flags]);
        let items = &mut self.items;
        fields.length(request.key).length(payload).append_to(items);
        if ttl != Ttl::Default {
            items.extend_from_slice(&ttl.pack().to_le_bytes());
        }
        options.deadline.iter().for_each(|deadline| items.extend_from_slice(&deadline.0.to_le_bytes()));
        vote.iter().for_each(|vote| items.extend_from_slice(vote.0));
        options.id.iter().for_each(|id| items.extend_from_slice(&id.encode()));
        if let Op::Vote { layout, .. } = request.op {
            items.extend_from_slice(&layout.epoch.to_le_bytes());
            items.extend_from_slice(&layout.hash.to_le_bytes());
        }
        items.extend_from_slice(request.key);
        if !payload.is_empty() {
            items.extend_from_slice(payload);
        }
        true
    }

    /// As `push`, for a reply. An error has no item.
    #[inline]
    pub fn push_reply(&mut self, reply: &Reply<'_>) -> bool {
        let (body, version, expires_at, value) = match reply.body {
            ReplyBody::Empty => (EMPTY, crate::value::Version::ZERO, None, &[][..]),
            ReplyBody::Written { version } => (WRITTEN, version, None, &[][..]),
            ReplyBody::Value { version, expires_at, value } => {
                (if expires_at.is_some() { EXPIRING_VALUE } else { VALUE }, version, expires_at, value)
            }
            ReplyBody::Text(_) => return false,
        };
        let is_found = reply.status == Status::Ok;
        if !is_found && reply.status != Status::NotFound || reply.maybe_applied || value.len() > VALUE_BYTES_MAX {
            return false;
        }
        let fields = Fields::<REPLY_BYTES>::new(REPLY).word(reply.id).put([u8::from(is_found), body]);
        let fields = fields.put(low_half(reply.worth.pack())).word(reply.worth.epoch);
        fields.version(version).length(value).append_to(&mut self.items);
        expires_at.iter().for_each(|time| self.items.extend_from_slice(&time.0.to_le_bytes()));
        if !value.is_empty() {
            self.items.extend_from_slice(value);
        }
        true
    }
}

/// Reads the item of a request.
#[inline(always)] // A request is large: it is built where it is used.
pub(super) fn request<'a>(rest: &mut Unread<'a>) -> Option<Request<'a>> {
    let mut fields = rest.item(REQUEST, REQUEST_BYTES)?;
    let (id, sent) = (fields.word()?, fields.word()?);
    let (namespace, deadline_ms, quorums) = (NamespaceId(fields.half()?), fields.half()?, u64::from(fields.half()?));
    let (code, flags, key_length, payload_length) = (fields.byte()?, fields.byte()?, fields.short()?, fields.short()?);
    let ttl = if flags & TTL == 0 { Ttl::Default } else { Ttl::unpack(rest.word()?.cast_signed())? };
    let deadline = rest.time_if(flags & DEADLINE != 0)?;
    let vote = match flags & CARRIES_VOTE {
        0 => None,
        _ => Some(CarriedVote(rest.bytes(carried_vote::BYTES)?.try_into().ok()?)),
    };
    let request_id = if flags & HAS_ID == 0 { None } else { Some(RequestId::decode(rest.bytes(RequestId::BYTES)?)?.0) };
    let layout = if code >= VOTE { Some(LayoutName { epoch: rest.word()?, hash: rest.word()? }) } else { None };
    let (key, payload) = (rest.bytes(key_length.into())?, rest.bytes(payload_length.into())?);
    let op = match code {
        GET => Op::Get,
        PUT => Op::Put { value: payload, ttl, condition: Condition::Always },
        MUTATION => Op::of_mutation(payload, ttl),
        DELETE => Op::Delete { condition: Condition::Always },
        TOUCH => Op::Touch { ttl },
        VOTE | DIGEST => Op::Vote { layout: layout?, digest: code == DIGEST },
        _ => return None,
    };
    let options =
        RequestOptions { deadline, derived: flags & DERIVED != 0, id: request_id, ..RequestOptions::default() };
    let (options, consistency) = (options.with_read_bits(quorums), Consistency::unpack(quorums)?);
    Some(Request { id, deadline_ms, sent, consistency, namespace, key, op, vote, options })
}

/// Reads the item of a reply.
#[inline(always)] // As `request`.
pub(super) fn reply<'a>(rest: &mut Unread<'a>) -> Option<Reply<'a>> {
    let mut fields = rest.item(REPLY, REPLY_BYTES)?;
    let (id, status) = (fields.word()?, if fields.byte()? == 0 { Status::NotFound } else { Status::Ok });
    let (body, worth) = (fields.byte()?, QuorumInfo::unpack(fields.half()?.into(), fields.word()?));
    let (version, expires_at) = (fields.version()?, rest.time_if(body == EXPIRING_VALUE)?);
    let value = rest.bytes(fields.short()?.into())?;
    let body = match body {
        EMPTY => ReplyBody::Empty,
        WRITTEN => ReplyBody::Written { version },
        VALUE | EXPIRING_VALUE => ReplyBody::Value { version, expires_at, value },
        _ => return None,
    };
    Some(Reply { id, status, maybe_applied: false, worth, body })
}

impl<'a> BatchReader<'a> {
    /// The next request of a client's batch.
    ///
    /// # Errors
    /// The item is no request. The rest of the batch is unreadable.
    #[inline(always)] // As `request`.
    pub fn read_request(&mut self) -> Result<Request<'a>, DecodeError> {
        request(&mut self.rest).ok_or(MALFORMED)
    }

    /// The next reply of a batch for a client.
    ///
    /// # Errors
    /// The item is no reply. The rest of the batch is unreadable.
    #[inline(always)] // As `request`.
    pub fn read_reply(&mut self) -> Result<Reply<'a>, DecodeError> {
        reply(&mut self.rest).ok_or(MALFORMED)
    }

    /// The unread requests of a client's batch, as a frame.
    pub fn unread_requests(&self) -> BytesMut {
        let mut frame = BytesMut::new();
        Encoder::start(&mut frame, FrameType::Batch, 0, 1).bytes(self.rest.0);
        frame
    }
}
