//! Passes the messages of other coordinators through the gate.

use crate::context::Context;
use crate::context::gate::intents::INTENT_WAIT;
use crate::context::gate::locks::Class;
use crate::context::gate::queue::{Reason, Waiter};
use crate::context::gate::{EDIT_WAIT, Need, PLAIN_WAIT, Passage, READ_WAIT};
use crate::id::{KeyHash, TransactionId};
use crate::limits::WRITE_TIMEOUT;
use crate::origin::{PeerShard, Sender};
use crate::outbox::ShardOutbox;
use crate::wire::ReadPurpose;
use crate::wire::frame::Decoder;
use crate::wire::peer::{Found, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use crate::wire::region::ImportForm;
use std::time::Duration;

/// The copy of a write passes after this time, as a hint does. Its coordinator has stopped counting votes.
const COPY_WAIT: Duration = WRITE_TIMEOUT.saturating_add(PLAIN_WAIT);

/// Queues or refuses a message, if its key is cold or locked. Returns whether it did.
#[inline]
pub(crate) fn stops(cx: &mut Context, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) -> bool {
    cx.replica.loads().is_some() && stops_at_tier(cx, from, message, out)
        || cx.locks.len() > 0 && stops_at_lock(cx, from, message, out)
        || !cx.intents.is_empty() && stops_at_intent(cx, from, message, out)
}

/// A read never passes an intent: its proposer may have acknowledged the effect. A write waits if its vote depends on
/// the outcome. Readers would see it after an abort, and it must not get a second version then.
fn stops_at_intent(cx: &mut Context, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) -> bool {
    if let PeerMessage::Replicate { id, key, entry, fallback_for: None, kind: ReplicationKind::Client, .. } = message {
        return (cx.intents.blocks_writes(key.hash) || cx.intents.effect_above(key, entry.version).is_some())
            && holds_copy(cx, (from, *id), key.hash, message, out);
    }
    let (id, key, class) = match *message {
        PeerMessage::Read { id, key, .. } => (id, key, Class::Plain),
        PeerMessage::Lock { id, key, holder, .. } => (id, key, Class::Lock(holder)),
        _ => return false,
    };
    let stops = cx.intents.blocks(key.hash);
    if stops && !cx.wait_for_end(key.hash, (class, INTENT_WAIT), Sender::Peer(from), |it| message.encode(it)) {
        refuse_as_locked(cx, from, id, out);
    }
    stops
}

fn stops_at_tier(cx: &mut Context, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) -> bool {
    let (id, key, need) = match *message {
        PeerMessage::Read { id, key, full: true, decides, is_for_write, .. } => {
            let may_miss = !decides && !is_for_write && cx.replica.may_miss_cold(key.namespace, ReadPurpose::Cache);
            (id, key, Need::Read(if may_miss { READ_WAIT } else { EDIT_WAIT }))
        }
        PeerMessage::Lock { id, key, .. } => (id, key, Need::Read(EDIT_WAIT)),
        PeerMessage::Pull { id, key, round: 0, .. } => (id, key, Need::Value),
        PeerMessage::Replicate {
            kind: ReplicationKind::Import { form: ImportForm::Offer | ImportForm::Invalidation, .. },
            ..
        } => return false,
        PeerMessage::Replicate { id, key, entry, fallback_for: None, kind, .. } => {
            let joins = |slot| cx.replica.join_needs_load(slot, &key, &entry);
            let needs = kind == ReplicationKind::Patch || cx.replica.slot(key.namespace).is_some_and(joins);
            (id, key, if needs { Need::Value } else { Need::Nothing })
        }
        _ => return false,
    };
    let passage = cx.pass_tier_as_peer(from, &key, need, message);
    if passage == Passage::Refused {
        let (hlc, state, refusal) = (cx.replica.reading_for_peers(cx.now), ReplicaState::Fallback, Refusal::Overloaded);
        let refused = match message {
            PeerMessage::Pull { .. } => {
                let found = Found::Refused(refusal);
                PeerMessage::Pulled { id, hlc, hash: key.hash, round: 0, found, answer: &[] }
            }
            _ => PeerMessage::Replicated { id, hlc, state, outcome: Replicated::Refused(refusal) },
        };
        out.send(from, &refused);
    }
    passage != Passage::Passes
}

/// Only the lock of a younger transaction waits at a lock. The coordinator of a write has obeyed its own copy's lock.
fn stops_at_lock(cx: &mut Context, from: PeerShard, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) -> bool {
    let PeerMessage::Lock { id, key, holder, .. } = *message else { return false };
    let (stops, wait) = (cx.locks.stops(key.hash, Some(holder)), (Class::Lock(holder), PLAIN_WAIT));
    if stops && !cx.wait_for_end(key.hash, wait, Sender::Peer(from), |frame| message.encode(frame)) {
        refuse_as_locked(cx, from, id, out);
    }
    stops
}

/// Queues the copy of a write at an intent, and tells its coordinator why the vote is late. A refusal would not
/// undo the write, because that coordinator has stored it. Returns `false` if the copy passes.
fn holds_copy(
    cx: &mut Context,
    (from, id): (PeerShard, u64),
    hash: KeyHash,
    message: &PeerMessage<'_>,
    out: &mut dyn ShardOutbox,
) -> bool {
    // A coordinator of 0.1.4 would take the report for a refusal.
    if !cx.has_commit {
        return cx.wait_for_end(hash, (Class::Plain, PLAIN_WAIT), Sender::Peer(from), |frame| message.encode(frame));
    }
    let waits = cx.wait_for_end(hash, (Class::Plain, COPY_WAIT), Sender::Peer(from), |frame| message.encode(frame));
    if waits {
        let (hlc, outcome) = (cx.replica.reading_for_peers(cx.now), Replicated::Refused(Refusal::Locked));
        out.send(from, &PeerMessage::Replicated { id, hlc, state: ReplicaState::Fallback, outcome });
    }
    waits
}

/// Refuses the lock requests that still wait for this key when their transaction unlocks it. A request that is granted
/// after its unlock would hold the key until its lease ends.
pub(crate) fn refuse_waiting_locks(
    cx: &mut Context,
    hash: KeyHash,
    unlocked: TransactionId,
    out: &mut dyn ShardOutbox,
) {
    let request_of = |waiter: &Waiter| {
        let (Sender::Peer(from), Ok((frame_type, id, mut decoder))) = (waiter.sender, Decoder::start(&waiter.frame))
        else {
            return None;
        };
        let message = PeerMessage::decode(frame_type, id, &mut decoder).ok()??;
        matches!(message, PeerMessage::Lock { holder, .. } if holder == unlocked).then_some((from, id))
    };
    for place in [(hash, Reason::Lock), (hash, Reason::Load)] {
        if cx.waiters.has_waiters(place) {
            for (from, id) in cx.waiters.take_if(place, |it| request_of(it).is_some()).iter().filter_map(request_of) {
                refuse_as_locked(cx, from, id, out);
            }
        }
    }
}

fn refuse_as_locked(cx: &mut Context, to: PeerShard, id: u64, out: &mut dyn ShardOutbox) {
    let (hlc, found) = (cx.replica.reading_for_peers(cx.now), Found::Refused(Refusal::Locked));
    out.send(to, &PeerMessage::ReadReply { id, hlc, state: ReplicaState::Fallback, found });
}
