//! Sends the reply of a request to the client, or to the node that forwarded it.
//!
//! This file decides nothing. A reply borrows its value from the memtable or from a message, and never carries an
//! expired value. An error has a message if its status is not specific enough.

use super::request::RequestKey;
use crate::context::{Context, Event};
use crate::id::KeyHash;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::scratch::Scratch;
use crate::time::Wall;
use crate::transaction::RETRY_WHEN_UNLOCKED;
use crate::value::crdt::counted;
use crate::value::field_expiry::visible_fields;
use crate::value::merge_rules::string;
use crate::value::{Body, Entry, Version};
use crate::wire::RequestOptions;
use crate::wire::client::{QuorumInfo, Reply, ReplyBody, Status};
use crate::wire::peer::PeerMessage;
use std::borrow::Cow;

/// A value of at most this size is sent over a congested link, too.
const SHORT_BYTES: usize = 4 << 10;

/// Answers a read with the found entry, if that has not expired.
pub(super) fn answer_read(
    cx: &mut Context,
    origin: Origin,
    subject: &RequestKey,
    found: Option<&Entry<'_>>,
    quorum_info: QuorumInfo,
    out: &mut dyn ShardOutbox,
) {
    let wall = cx.replica.served_until(cx.now);
    let hit = deliver_read(origin, found, wall, quorum_info, out);
    count_get(cx, (subject.hash, subject.options), ReadKind::QuorumGet, hit);
}

/// As `count_lookup`, unless the get only checks another one.
#[inline]
pub(super) fn count_get(cx: &mut Context, (hash, options): (KeyHash, RequestOptions), kind: ReadKind, hit: bool) {
    if options.purpose.is_counted() {
        count_lookup(cx, hash, kind, hit);
    }
}

pub(super) fn count_lookup(cx: &mut Context, hash: KeyHash, kind: ReadKind, hit: bool) {
    cx.replica.sample_read(hash, kind, hit);
    if hit {
        cx.stats.hits += 1;
    } else {
        cx.stats.misses += 1;
    }
}

/// Fails a request that has started. `message` adds detail to the status.
pub(super) fn answer_failure(
    cx: &mut Context,
    origin: Origin,
    status: Status,
    message: Option<&str>,
    maybe_applied: bool,
    out: &mut dyn ShardOutbox,
) {
    match origin {
        Origin::Nobody => return,
        Origin::Turn(hash) => return cx.emit(Event::Stored(hash, Err((status, message.map(str::to_owned))))),
        Origin::Caller(_) | Origin::Retry { .. } | Origin::Peer { .. } => {}
    }
    cx.stats.errors += 1;
    match status {
        Status::Unavailable { .. } => cx.stats.unavailable += 1,
        Status::Unknown => cx.stats.unknown += 1,
        _ => {}
    }
    let quorum_info = QuorumInfo { epoch: cx.routes.epoch(), ..QuorumInfo::default() };
    let reply = message.map_or_else(|| Reply::status(0, status), |message| Reply::text(0, status, message));
    deliver(origin, Reply { maybe_applied, worth: quorum_info, ..reply }, out);
}

/// Sends a reply to its caller.
pub(super) fn deliver(origin: Origin, reply: Reply<'_>, out: &mut dyn ShardOutbox) {
    match origin {
        Origin::Caller(caller) => out.reply(caller, &Reply { id: caller.id, ..reply }),
        Origin::Peer { shard, id, .. } => out.send(shard, &PeerMessage::ForwardReply(Reply { id, ..reply })),
        Origin::Retry { caller, .. } => {
            let is_result =
                matches!(reply.status, Status::Ok | Status::NotFound | Status::Conflict | Status::WrongKind);
            out.reply(caller, &Reply { id: caller.id, maybe_applied: !is_result, ..reply });
        }
        Origin::Turn(_) => unreachable!("the write of a turn ends with an event"),
        Origin::Nobody => {}
    }
}

/// Sends the found entry if it is live at `wall`, else `NotFound` with its version. Returns whether it was a hit.
pub(super) fn deliver_read(
    origin: Origin,
    found: Option<&Entry<'_>>,
    wall: Wall,
    quorum_info: QuorumInfo,
    out: &mut dyn ShardOutbox,
) -> bool {
    match found.filter(|entry| entry.is_live(wall)) {
        Some(entry) => {
            let fields = if let Body::Value(value) = entry.body { visible_fields(value, wall) } else { None };
            match &fields {
                Some(fields) => {
                    let entry = Entry { body: Body::Value(fields), expires_at: entry.key_expires_at(), ..*entry };
                    deliver_entry(origin, &entry, quorum_info, out);
                }
                None => deliver_entry(origin, entry, quorum_info, out),
            }
            true
        }
        None => {
            let body = found.map_or(ReplyBody::Empty, |entry| ReplyBody::Written { version: entry.version });
            deliver(origin, Reply { worth: quorum_info, body, ..Reply::status(0, Status::NotFound) }, out);
            false
        }
    }
}

/// Sends a live entry in which no field has an expiry.
pub(super) fn deliver_entry(origin: Origin, entry: &Entry<'_>, quorum_info: QuorumInfo, out: &mut dyn ShardOutbox) {
    let Body::Value(value) = entry.body else { unreachable!("only values are served") };
    let value = served_value(value);
    let body = ReplyBody::Value { version: entry.version, expires_at: entry.expires_at, value: &value };
    deliver_found(origin, body, quorum_info, out);
}

/// A stored value as a read returns it. A counter is its number as text.
#[inline]
pub(super) fn served_value(value: &[u8]) -> Cow<'_, [u8]> {
    counted(value).map_or_else(|| string::text(value).into(), |number| number.to_string().into_bytes().into())
}

/// Sends the result of a get or a query. A long one is refused while the link to the forwarding node is congested: a
/// full link would drop copies and acknowledgements, too. A client outside that node may have no other way to the
/// owner, so it gets the value while the link has room.
#[inline]
pub(super) fn deliver_found(origin: Origin, body: ReplyBody<'_>, worth: QuorumInfo, out: &mut dyn ShardOutbox) {
    if let (Origin::Peer { shard, embedded: true, .. }, ReplyBody::Value { value, .. }) = (origin, body)
        && value.len() > SHORT_BYTES
        && out.is_congested(shard)
    {
        let message = "too many bytes wait for the node that has forwarded the read: retry";
        return deliver(origin, Reply::text(0, Status::Overloaded { retry_after_ms: 20 }, message), out);
    }
    deliver(origin, Reply { id: 0, status: Status::Ok, maybe_applied: false, worth, body }, out);
}

/// An entry that borrows from a frame, or owns its value.
pub(super) enum CowEntry<'a> {
    Borrowed(Entry<'a>),
    /// The entry without its value, and the value unless it is a tombstone.
    Copied(Entry<'static>, Option<Scratch>),
}

impl CowEntry<'_> {
    #[inline]
    pub(super) fn copy_of(entry: &Entry<'_>) -> Self {
        let Entry { version, expires_at, hold_until, body } = *entry;
        let value = if let Body::Value(value) = body { Some(value.into()) } else { None };
        Self::Copied(Entry { version, expires_at, hold_until, body: Body::Tombstone }, value)
    }

    #[inline]
    pub(super) fn as_entry(&self) -> Entry<'_> {
        match self {
            Self::Borrowed(entry) => *entry,
            Self::Copied(entry, value) => {
                Entry { body: value.as_deref().map_or(Body::Tombstone, Body::Value), ..*entry }
            }
        }
    }
}

/// Acknowledges a write. `answer` is the encoded result of a mutation.
#[inline]
pub(super) fn deliver_written(
    origin: Origin,
    version: Version,
    answer: Option<&[u8]>,
    worth: QuorumInfo,
    out: &mut dyn ShardOutbox,
) {
    let body =
        answer.map_or(ReplyBody::Written { version }, |value| ReplyBody::Value { version, expires_at: None, value });
    deliver(origin, Reply { worth, body, ..Reply::status(0, Status::Ok) }, out);
}

/// The reply to a request that must not pass a lock.
pub(super) fn locked_reply(is_lock: bool) -> Reply<'static> {
    let status = Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED };
    if is_lock {
        Reply::status(0, Status::Conflict)
    } else {
        Reply::text(0, status, "a transaction has locked the key")
    }
}
