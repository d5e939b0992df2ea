//! Requests for a large collection. Its entries carry only a header, so the coordinator works on its own B-tree.
//!
//! Before it answers or decides, it joins the newest entry of the quorum into its copy. If that takes a pull, a node
//! that has the elements serves the request. If no node has all of them, as after a network partition, the request is
//! refused until the copies are joined, and its sender repeats it.

pub(super) mod drafts;

use super::conditional::ReadResult;
use super::read_quorum::ReadQuorum;
use super::reply::{count_get, deliver_read};
use super::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, refused};
use crate::context::Context;
use crate::id::NodeId;
use crate::limits::VALUE_BYTES_MAX;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::storage::{NamespaceSlot, Reserve, is_flushed};
use crate::transaction::effect::Effect;
use crate::transaction::step::Step;
use crate::value::field_expiry::visible_fields;
use crate::value::large::Rejection;
use crate::value::{Body, Entry, OwnedEntry};
use crate::wire::client::{QuorumInfo, Status};
use crate::wire::peer::KeyRef;
use crate::wire::request_options::RequestOptions;

/// Whether a conditional write works on the local B-tree.
pub(super) enum InBTree {
    No,
    /// It does, and this local entry includes all that its read has found.
    Yes(Option<OwnedEntry>),
    /// The local copy lacks mutations that the read has found.
    NotYet,
}

/// The refusal of a request that must wait for a join.
pub(super) fn is_being_joined() -> Refused {
    refused(
        Status::Overloaded { retry_after_ms: 5 },
        "the owners of this large collection are joining their copies: retry",
    )
}

/// The refusal of a mutation.
pub(super) fn rejected(rejection: Rejection, value_max: u32) -> Refused {
    match rejection {
        Rejection::WrongKind => refused(
            Status::WrongKind,
            "the key has a value of another kind: use a command for that kind, or delete the key",
        ),
        Rejection::TooLarge => Refused(
            Status::TooLarge,
            format!("an element may have {value_max} bytes with its name (value_max): split it, or raise value_max")
                .into(),
        ),
    }
}

/// Whether an encoded mutation of this entry runs on a B-tree.
#[inline]
pub(super) fn needs_btree(cx: &Context, key: &KeyRef<'_>, entry: Option<&Entry<'_>>, mutation: &[u8]) -> bool {
    entry.is_some_and(Entry::is_large)
        || cx.replica.moves_into_btree(key, entry.map_or(0, |entry| entry.body.len()), mutation)
}

/// Joins an entry that a read has found into the local copy. Returns whether the copy includes it now.
pub(super) fn catch_up(cx: &mut Context, subject: &RequestKey, found: &Entry<'_>) -> bool {
    let (slot, key) = (subject.slot, subject.key_ref());
    cx.replica.includes(slot, &key, found)
        && cx.replica.held(slot, &key).is_some_and(|held| held.version >= found.version)
        || cx.merge_entry(slot, &key, found, Reserve::Keep).is_some() && cx.replica.includes(slot, &key, found)
}

/// Prepares the local copy for a conditional write that works on a B-tree.
#[inline]
pub(super) fn with_btree(
    cx: &mut Context,
    subject: &RequestKey,
    conditional: &ConditionalWrite,
    result: &ReadResult<'_>,
) -> InBTree {
    let (slot, key) = (subject.slot, subject.key_ref());
    let found = result.found.filter(|found| !is_flushed(found.version, result.known));
    let mutation = match &conditional.change {
        ConditionalOp::Mutate { mutation, .. } => &mutation[..],
        ConditionalOp::Step { step, .. } => match Step::decode(step) {
            Some(Step::Apply { effect: Effect::Delta(delta), .. }) => delta,
            _ => &[],
        },
        ConditionalOp::Put { .. } | ConditionalOp::Delete | ConditionalOp::Touch { .. } | ConditionalOp::Refresh => &[],
    };
    let is_large = found.is_some_and(Entry::is_large) || cx.replica.large(slot, &key).is_some();
    if !is_large && !needs_btree(cx, &key, result.since.or(found), mutation) {
        return InBTree::No;
    }
    // An expired collection needs no elements. As a tombstone it clears the same mutations.
    let wall = cx.replica.served_until(cx.now);
    let buried =
        found.filter(|found| found.is_large() && !found.is_live(wall) && !cx.replica.includes(slot, &key, found));
    let buried = buried.map(|found| Entry { body: Body::Tombstone, ..*found });
    if buried.as_ref().or(found).is_some_and(|found| !catch_up(cx, subject, found)) {
        return if is_large { InBTree::NotYet } else { InBTree::No };
    }
    let own = cx.replica.held(slot, &key).filter(|own| !is_flushed(own.version, result.known));
    InBTree::Yes(own.map(|own| OwnedEntry::from(&own)))
}

/// A node that holds `found`, if that includes the local copy. The local pull asks that node first.
pub(super) fn holder_ahead(
    cx: &mut Context,
    subject: &RequestKey,
    votes: &ReadQuorum,
    found: &Entry<'_>,
) -> Option<NodeId> {
    let members =
        votes.holders(found.version).filter_map(|at| cx.view.members.get(usize::from(votes.targets.member(at))));
    let holder = members.map(|member| member.node).find(|node| *node != cx.view.me)?;
    let is_ahead = cx.replica.is_behind(subject.slot, &subject.key_ref(), found);
    cx.pulls.suggest(&subject.key_ref(), holder, is_ahead);
    is_ahead.then_some(holder)
}

/// The member that decides on a key until the local pull of it has ended.
#[inline]
pub(super) fn node_ahead(cx: &Context, subject: &RequestKey, origin: Origin) -> Option<u16> {
    let node = cx.pulls.node_ahead(subject.hash, subject.namespace).filter(|_| origin.may_be_forwarded())?;
    cx.member_of(node).filter(|member| cx.reachable(*member))
}

/// Answers a plain read from the local copy. A large collection that fits its `value_max` is sent as a flat value,
/// which every client can decode. Of a larger one, or with `takes_header`, only the header is sent. A client
/// that may not know headers gets every flat value that fits a frame.
#[cold]
pub(super) fn answer_large(
    cx: &mut Context,
    origin: Origin,
    (slot, key): (NamespaceSlot, &KeyRef<'_>),
    options: RequestOptions,
    quorum_info: QuorumInfo,
    out: &mut dyn ShardOutbox,
) {
    let wall = cx.replica.served_until(cx.now);
    let (held, large) = (cx.replica.held(slot, key), cx.replica.large(slot, key));
    let most = if options.reads_pages { cx.replica.setting(key).value_max } else { VALUE_BYTES_MAX };
    let fits = large.filter(|large| !options.takes_header && large.bytes() <= u64::from(most));
    let flat = fits.and_then(|large| large.flat().encode()).map(|flat| visible_fields(&flat, wall).unwrap_or(flat));
    let entry = held.filter(|held| held.is_live(wall)).map(|held| match large {
        Some(_) => {
            let body = flat.as_deref().map_or(held.body, Body::Value);
            Entry { body, expires_at: held.key_expires_at(), ..held }
        }
        None => held,
    });
    let hit = deliver_read(origin, entry.as_ref(), wall, quorum_info, out);
    count_get(cx, (key.hash, options), ReadKind::Get, hit);
}
