//! Ends the parts of transactions, and brings their effects to the voters (README.md, "Transactions").
//!
//! The node that learns of a commit *delivers* the part: it stores the effects, and tells the other voters to store
//! theirs. If one of them cannot, the coordinator writes each key as an ordinary write, with hints and fallbacks.
//!
//! Invariants:
//! - A secondary part ends only with the outcome of its primary part, once its quorum has been reported.
//! - A voter stores all effects of a part in the input that removes its intent.

use super::recovery::first_due;
use super::{Commit, Outcome, framed, send, send_to_all};
use crate::context::Context;
use crate::context::gate::intents::WriteIntent;
use crate::context::ledger::Account;
use crate::context::voters::{PROPOSER, VoterSet};
use crate::id::{KeyHash, NodeId};
use crate::limits::WRITE_SOFT_TIMEOUT;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::storage::{Put, Reserve};
use crate::time::Mono;
use crate::value::Kind;
use crate::wire::commit::{AttemptId, CommitMessage, Role};
use crate::wire::peer::{PeerMessage, Refusal, ReplicaState, Replicated};

/// News of a part, for the coordinator.
#[derive(Debug)]
pub(crate) enum PartEvent {
    /// An attempt of this shard has ended. After a commit, the coordinator calls `deliver`.
    Ended(Box<Outcome>),
    /// A secondary part has so many yes votes, which are a quorum.
    Prepared(u8),
    /// The sender of a secondary part is overdue. The coordinator asks the primary part for the outcome.
    Overdue,
    /// So many voters, which are a quorum, have stored its effects.
    Stored(u8),
    /// A voter lacks the effects, or they must reach disks. The coordinator writes them.
    Undelivered(Box<WriteIntent>),
}

/// A committed part that waits for the acknowledgements of its voters.
#[derive(Debug)]
pub(super) struct Delivery {
    intent: WriteIntent,
    /// The memory that it is charged for.
    bytes: u64,
    stored: VoterSet,
    began: Mono,
}

impl Delivery {
    pub(super) fn due(&self) -> Mono {
        self.began + WRITE_SOFT_TIMEOUT
    }
}

/// Stores the effects of a committed part. Returns whether this copy has all of them now.
fn store_all(cx: &mut Context, intent: &WriteIntent) -> bool {
    let Some(rules) = cx.replica.live_rules(intent.namespace).copied() else { return true };
    let (slot, is_own, mut has_all) = (rules.slot, intent.attempt.actor == cx.config.actor, true);
    cx.store_elements(slot, intent);
    let hashes = || intent.keys.iter().filter(|key| key.effect.is_some()).map(|key| key.hash);
    cx.replica.prefetch_trees(hashes());
    cx.replica.prefetch(hashes());
    for (key, effect, base) in intent.effects() {
        let partition = key.hash.partition(cx.config.partitions);
        if cx.state_under(&rules, partition) == ReplicaState::Fallback {
            has_all = false;
            continue;
        }
        // The next edit of this process continues its run only if the value was stored as its own write.
        if is_own
            && Kind::of_value(effect.value()).is_some()
            && cx.replica.version_of(slot, &key).is_none_or(|held| held == base)
            && matches!(cx.replica.hold(cx.now, slot, &key, &effect, Reserve::Use.into()), Put::Applied { .. })
        {
            cx.replica.note_new_run(slot, &key, &effect, base);
            continue;
        }
        let outcome = cx.store_effect(slot, &key, &effect, intent.attempt);
        if outcome == Replicated::Refused(Refusal::Pulling) && !is_own {
            cx.pulls.suggest(&key, intent.voters.proposer(), false);
        }
        has_all &= !matches!(outcome, Replicated::Refused(_));
        if !is_own {
            cx.stats.replica_writes += u64::from(outcome == Replicated::Applied);
            let scope = rules.has_leased_reads.then(|| cx.lease_scope(partition, rules.n)).flatten();
            scope.into_iter().for_each(|scope| cx.leases.count_foreign_write(scope));
        }
    }
    has_all
}

impl Commit {
    /// A secondary part of this shard has its quorum. Its intent now waits for the sender.
    pub(super) fn on_prepared(&mut self, cx: &mut Context, hash: KeyHash, acks: u8) {
        let intent = cx.intents.get_mut(hash).expect("a part has an intent");
        intent.due = first_due(cx.now.mono, &intent.role, PROPOSER);
        self.wake_at(intent.due);
        self.part_events.push_back((hash, PartEvent::Prepared(acks)));
    }

    /// Whether this copy has the intent of a secondary part that may commit.
    pub(crate) fn is_prepared(&self, cx: &Context, hash: KeyHash) -> bool {
        cx.intents.get(hash).is_some_and(|intent| matches!(intent.role, Role::Secondary(_)))
            && self.attempts.get(hash).is_none()
    }

    /// Ends a secondary part with the outcome of its primary part, if this copy has the intent. `None`: the primary
    /// part has dropped its record, so a quorum of this part has the outcome.
    pub(crate) fn end_secondary(
        &mut self,
        cx: &mut Context,
        hash: KeyHash,
        commits: Option<bool>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(intent) = cx.intents.get(hash).filter(|it| matches!(it.role, Role::Secondary(_))) else { return };
        match commits {
            Some(true) if self.attempts.get(hash).is_none() => {
                let intent = self.remove(cx, hash, commits);
                self.deliver(cx, hash, intent, out);
            }
            Some(false) => {
                let (voters, outcome) = (&intent.voters, CommitMessage::Outcome { commits: false });
                send_to_all(cx, voters.nodes(voters.all()), (hash, intent.attempt), &outcome, out);
                self.end(cx, hash, commits);
            }
            // An open attempt repeats one that has committed.
            Some(true) | None => self.end(cx, hash, None),
        }
    }

    /// Stores the effects of a committed part, and tells the other voters to store theirs.
    pub(crate) fn deliver(&mut self, cx: &mut Context, hash: KeyHash, intent: WriteIntent, out: &mut dyn ShardOutbox) {
        let (voters, has_all) = (&intent.voters, store_all(cx, &intent));
        let (me, frame) = (voters.bit(cx.view.me), framed(intent.attempt, &CommitMessage::Store, 0));
        let is_durable = cx.replica.ack_of(intent.namespace).is_durable();
        for member in voters.nodes(voters.members(cx, |it| is_up(&cx.view, it)) & !me).filter_map(|it| cx.member_of(it))
        {
            let to = cx.shard_of(member, hash.partition(cx.config.partitions));
            out.send_copy(to, &PeerMessage::Commit { hash, frame: &frame });
        }
        out.end_copies(0);
        let bytes = WriteIntent::bytes_for(intent.keys.iter(), &[]);
        let are_reachable = voters.members(cx, |member| cx.reachable(member)) | me == voters.all();
        if has_all && !is_durable && voters.all() == me {
            return self.part_events.push_back((hash, PartEvent::Stored(1)));
        }
        // Fallbacks complete the W votes of a lowered quorum.
        let write = cx.replica.rules(intent.namespace).map_or(0, |rules| u32::from(rules.w));
        let is_lowered = voters.is_quorum(me) || u32::from(voters.acks()) < write.min(voters.readers().count_ones());
        let needs_writes = !has_all || is_durable || !are_reachable || is_lowered;
        if needs_writes || self.deliveries.get(hash).is_some() || !cx.make_room_for(bytes) {
            return self.part_events.push_back((hash, PartEvent::Undelivered(Box::new(intent))));
        }
        cx.ledger.add(Account::Intents, bytes);
        let delivery = Delivery { intent, bytes, stored: me, began: cx.now.mono };
        self.wake_at(delivery.due());
        self.deliveries.insert(hash, delivery);
    }

    /// Another voter delivers a part.
    pub(super) fn on_store(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        id @ (hash, attempt): (KeyHash, AttemptId),
        out: &mut dyn ShardOutbox,
    ) {
        let has_all = cx.intents.of(hash, attempt).is_some() && self.attempts.get(hash).is_none() && {
            let intent = self.remove(cx, hash, Some(true));
            store_all(cx, &intent)
        };
        send(from, id, &CommitMessage::Stored { has_all }, out);
        if has_all {
            out.may_hold_last(from);
        }
    }

    pub(super) fn on_stored(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        (hash, attempt): (KeyHash, AttemptId),
        has_all: bool,
    ) {
        let Some(delivery) = self.deliveries.get_mut(hash).filter(|it| it.intent.attempt == attempt) else { return };
        if !has_all {
            return self.give_up_delivery(cx, hash);
        }
        let (voters, before) = (&delivery.intent.voters, delivery.stored);
        delivery.stored |= voters.bit(from);
        if voters.is_quorum(delivery.stored) && !voters.is_quorum(before) {
            self.part_events.push_back((hash, PartEvent::Stored(voters.acks())));
        }
        if delivery.stored == voters.all() {
            cx.ledger.subtract(Account::Intents, delivery.bytes);
            self.deliveries.remove(hash);
        }
    }

    fn give_up_delivery(&mut self, cx: &mut Context, hash: KeyHash) {
        let Delivery { intent, bytes, .. } = self.deliveries.remove(hash).expect("the caller has found it");
        cx.ledger.subtract(Account::Intents, bytes);
        self.part_events.push_back((hash, PartEvent::Undelivered(Box::new(intent))));
    }

    /// Leaves the deliveries that are due at `time` to the coordinator.
    pub(super) fn give_up_deliveries(&mut self, cx: &mut Context, time: Mono) {
        for hash in self.deliveries.hashes(|delivery| delivery.due() <= time) {
            self.give_up_delivery(cx, hash);
        }
    }

    /// When each open delivery began.
    pub(crate) fn delivery_times(&self) -> impl Iterator<Item = Mono> {
        self.deliveries.iter().map(|(_, delivery)| delivery.began)
    }
}
