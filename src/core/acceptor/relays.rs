//! Relays the writes that this node gets as a fallback, while it reaches owners that their coordinator does not
//! (coordinator/README.md, "Fallbacks").
//!
//! Invariant: a fallback votes for a write only if no read quorum that it reaches lacks the write. Owners that stay
//! silent count as unreachable, and the write then becomes a hint.

use super::writes::{SentEntry, on_entry, send_vote};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::id::NodeId;
use crate::limits::{TIMER_SLACK, WRITE_SOFT_TIMEOUT, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::wire::frame::Decoder;
use crate::wire::peer::{Header, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use bytes::BytesMut;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an owner may be silent. The coordinator has not given up on this fallback before.
const SILENCE: Duration = Duration::from_millis(100);
const _: () = assert!(SILENCE.as_millis() < WRITE_SOFT_TIMEOUT.as_millis());
/// No relay begins while the open ones take this much. They pass the send windows.
const BYTES_MAX: u64 = 1 << 20;
/// The memory of a relay beside its key and value.
const BYTES_EACH: u64 = 512;

#[derive(Debug)]
struct Relay {
    from: PeerShard,
    /// The coordinator's message, and its id there.
    frame: BytesMut,
    id: u64,
    /// The owners that have not applied the write yet.
    pending: SmallVec<NodeId, 2>,
    /// The owner that this fallback covers has got the write, so it needs no hint.
    reaches_covered: bool,
    /// An owner holds the write at a lock or an intent. No hint may pass that.
    is_locked: bool,
    sent: Mono,
    bytes: u64,
}

impl Relay {
    fn due(&self) -> Mono {
        self.sent + if self.is_locked { WRITE_TIMEOUT } else { SILENCE }
    }

    /// Keeps the write as a hint, and votes.
    fn store(&self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        let message = Decoder::start(&self.frame).and_then(|(kind, id, mut it)| PeerMessage::decode(kind, id, &mut it));
        let Ok(Some(PeerMessage::Replicate { id, ref header, ref key, ref entry, fallback_for, kind })) = message
        else {
            unreachable!("this shard has encoded it")
        };
        on_entry(cx, &SentEntry { from: self.from, id, header, key, entry, fallback_for, kind, attempt: None }, out);
    }
}

/// The open relays of a shard, by the id of their messages to the owners.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    open: BTreeMap<u64, Relay>,
    /// No relay ends before this time.
    due: Option<Mono>,
}

/// The owners that must get a write before this node votes for it, in place of `covered`.
fn targets(cx: &mut Context, sent: &SentEntry<'_>, covered: NodeId) -> Option<SmallVec<u16, 3>> {
    // An owner could not pull the elements of a large collection from a fallback.
    let is_relayed = sent.kind == ReplicationKind::Client && covered != cx.view.me && !sent.entry.is_large();
    let rules = is_relayed.then(|| cx.admit_peer(sent.header, sent.key).ok())??;
    // The owners get this node's clock, so they cannot tell that the write is late.
    if cx.is_behind_horizon(sent.key.namespace, sent.entry.version.hlc, sent.header.hlc) {
        return None;
    }
    let mut owners = cx.owners_beside(sent.from.node, &rules, sent.key.hash);
    owners.retain(|owner| cx.may_be_back(*owner));
    let spare = owners.len().checked_sub(rules.r.into())?;
    owners.sort_by_key(|owner| cx.view.members[usize::from(*owner)].node != covered);
    owners.truncate(spare + 1);
    Some(owners)
}

impl Relays {
    /// Takes a write for the owner `covered`. Returns `false` if it needs no relay.
    #[cold]
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context,
        sent: &SentEntry<'_>,
        covered: NodeId,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(owners) = targets(cx, sent, covered) else { return false };
        let SentEntry { from, id, header, key, entry, kind, .. } = *sent;
        let bytes = BYTES_EACH + (key.key.len() + entry.body.len()) as u64;
        if cx.ledger.of(Account::Relays) >= BYTES_MAX || !cx.make_room_for(bytes) {
            send_vote(cx, from, id, ReplicaState::Fallback, Replicated::Refused(Refusal::Overloaded), out);
            return true;
        }
        cx.ledger.add(Account::Relays, bytes);
        let (header, key, entry, now) = (*header, *key, *entry, cx.now.mono);
        let own_header = Header { hlc: cx.replica.reading_for_peers(cx.now), ..header };
        let message = |id, header, fallback_for| PeerMessage::Replicate { id, header, key, entry, fallback_for, kind };
        let (own_id, mut frame) = (cx.background_ids.next(), BytesMut::new());
        message(id, header, Some(covered)).encode(&mut frame);
        let mut pending = SmallVec::new();
        for owner in owners {
            let to = cx.shard_of(owner, key.hash.partition(cx.config.partitions));
            cx.peers.on_ask(owner, now);
            out.send(to, &message(own_id, own_header, None));
            pending.push(to.node);
        }
        let reaches_covered = pending.contains(&covered);
        let relay = Relay { from, frame, id, pending, reaches_covered, is_locked: false, sent: now, bytes };
        self.due = Some(self.due.map_or(relay.due(), |due| due.min(relay.due())));
        self.open.insert(own_id, relay);
        true
    }

    /// Takes an owner's response. Returns `false` if `id` is that of no open relay.
    pub(crate) fn on_vote(
        &mut self,
        cx: &mut Context,
        (owner, id): (NodeId, u64),
        outcome: Replicated,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        // A late response closes the breaker, too.
        cx.member_of(owner).into_iter().for_each(|member| cx.peers.on_heard(member, cx.now.mono));
        let Some(relay) = self.open.get_mut(&id) else { return false };
        match outcome {
            Replicated::Applied => relay.pending.retain(|node| *node != owner),
            Replicated::Refused(Refusal::Locked) => {
                relay.is_locked = true;
                send_vote(cx, relay.from, relay.id, ReplicaState::Fallback, outcome, out);
                return true;
            }
            Replicated::Superseded { .. } | Replicated::Refused(_) => relay.pending.clear(),
        }
        if relay.pending.is_empty() {
            let relay = self.open.remove(&id).expect("it was just found");
            cx.ledger.subtract(Account::Relays, relay.bytes);
            match outcome {
                Replicated::Applied if !relay.reaches_covered => relay.store(cx, out),
                Replicated::Refused(_) => relay.store(cx, out),
                _ => send_vote(cx, relay.from, relay.id, ReplicaState::Fallback, outcome, out),
            }
        }
        true
    }

    /// When `on_timeout` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Ends each relay that has timed out.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        let now = cx.now.mono;
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        for (_, relay) in self.open.extract_if(.., |_, relay| relay.due() <= now + TIMER_SLACK) {
            cx.ledger.subtract(Account::Relays, relay.bytes);
            if !relay.is_locked {
                for member in Vec::from_iter(relay.pending.iter().filter_map(|node| cx.member_of(*node))) {
                    cx.peers.on_timeout(member, relay.sent, now);
                }
                relay.store(cx, out);
            }
        }
        self.due = self.open.values().map(Relay::due).min();
        debug_assert_eq!(self.open.is_empty(), cx.ledger.of(Account::Relays) == 0);
    }
}
