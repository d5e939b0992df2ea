//! The commit: the owners of a key vote on its next entry before any of them stores it (README.md in this folder).
//!
//! This part knows entries and votes, and no command. The coordinator runs the commands, gives it a `Proposal`, and
//! takes the `Outcome`. Intents are in the context, because all requests must see them.
//!
//! - this file: the state, the messages, and the end of an intent
//! - `proposer`: sends a `Prepare`, and counts the votes
//! - `voter`: checks a `Prepare`, and places its intent
//! - `recovery`: decides an attempt whose outcome is overdue; `ballots` has its rules
//! - `parts`: ends the parts of transactions, and brings their effects to the voters
//! - `chunks`: builds the effect of a long delta
//! - `outcomes`, `replies`: what a voter remembers of attempts, and of requests
//!
//! Invariants:
//! - An attempt has one outcome, and commits only with a quorum of yes votes.
//! - A voter keeps its intent until it knows the outcome. So each of that quorum has the intent or the entry.
//! - A process that may have lost its votes on an attempt or a request leaves it to the other voters.
//! - Timers only begin a recovery, or give up an attempt that no majority can decide.

mod ballots;
pub(crate) mod chunks;
mod outcomes;
mod parts;
mod proposer;
mod recovery;
mod replies;
#[cfg(test)]
mod tests;
mod voter;

pub(crate) use parts::PartEvent;
pub(crate) use proposer::{OwnedChunk, Proposal, ProposedKey};
pub(crate) use voter::{Unfit, check_fits};

use crate::context::Context;
use crate::context::gate::intents::WriteIntent;
use crate::context::gate::lock_table::LockTable;
use crate::context::leases::{HolderVote, TermEnd};
use crate::context::voters::VoterSet;
use crate::id::{KeyHash, NodeId};
use crate::limits::TIMER_SLACK;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::value::Hlc;
use crate::wire::commit::{AttemptId, CommitMessage, Objection, ReplyRecord, RequestId, Role};
use crate::wire::peer::{PeerMessage, Refusal, ReplicaState, Replicated};
use ballots::Recovery;
use bytes::BytesMut;
use outcomes::Outcomes;
use parts::Delivery;
use proposer::Attempt;
use replies::Replies;
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use voter::{HeldVote, Proposer};

/// How an attempt of this shard has ended.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most attempts commit, and a box would cost each an allocation")]
pub(crate) enum Outcome {
    /// The base is valid, and the effect has committed.
    Committed {
        /// The caller stores its effect and tells the other owners, or calls `Commit::finish`.
        intent: Option<WriteIntent>,
        acks: u8,
        /// A voter cannot store the effect at once.
        has_laggard: bool,
    },
    /// Nothing was written. Unless the reason is `Conflict`, too few owners can vote for another attempt.
    Aborted(Objection),
    /// Nothing was written, because one of the requests has this encoded `ReplyRecord`.
    Repeated(Box<[u8]>),
    /// No majority has decided it. The effect may still be stored.
    Unknown,
}

/// The commit's state in one shard.
#[derive(Debug, Default)]
pub(crate) struct Commit {
    /// The open attempts of this shard, at most one for a key.
    attempts: LockTable<Attempt>,
    /// The recoveries that this shard runs, each for the intent of its key.
    recoveries: BTreeMap<KeyHash, Recovery>,
    outcomes: Outcomes,
    replies: Replies,
    proposers: BTreeMap<PeerShard, Proposer>,
    /// The yes votes that wait for the barrier of the read leases.
    held_votes: Vec<HeldVote>,
    /// The committed parts that not all voters have stored yet.
    deliveries: LockTable<Delivery>,
    /// The outcomes of this shard's edits.
    ended: VecDeque<(KeyHash, Outcome)>,
    part_events: VecDeque<(KeyHash, PartEvent)>,
    /// The keys whose attempt or intent has ended.
    freed: Vec<KeyHash>,
    /// No timer is due before this time.
    due: Option<Mono>,
}

/// The frame of a message, for `PeerMessage::Commit`.
fn framed(attempt: AttemptId, message: &CommitMessage<'_>, bytes: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(64 + bytes);
    message.encode(attempt, &mut frame);
    frame
}

fn send(to: PeerShard, (hash, attempt): (KeyHash, AttemptId), message: &CommitMessage<'_>, out: &mut dyn ShardOutbox) {
    out.send(to, &PeerMessage::Commit { hash, frame: &framed(attempt, message, 0) });
}

/// Sends a message to the other nodes among `nodes` that are members.
fn send_to_all(
    cx: &Context,
    nodes: impl Iterator<Item = NodeId>,
    (hash, attempt): (KeyHash, AttemptId),
    message: &CommitMessage<'_>,
    out: &mut dyn ShardOutbox,
) {
    for member in nodes.filter(|node| *node != cx.view.me).filter_map(|node| cx.member_of(node)) {
        send(cx.shard_of(member, hash.partition(cx.config.partitions)), (hash, attempt), message, out);
    }
}

/// Whether an owner may still serve the old entry of an intent's key under a read lease. `vote_of` gets the bit of a
/// voter.
fn waits_for_holders(cx: &mut Context, hash: KeyHash, vote_of: impl Fn(VoterSet) -> HolderVote) -> bool {
    let Some(WriteIntent { namespace, voters, keys, .. }) = cx.intents.get(hash).filter(|_| !cx.promises.is_idle())
    else {
        return false;
    };
    let copies = cx.replica.rules(*namespace).filter(|rules| rules.has_leased_reads).map_or(0, |rules| rules.n);
    let (view, mut waits) = (&cx.view, false);
    let vote_of = |member: u16| match voters.bit(view.members[usize::from(member)].node) {
        0 => HolderVote::Missing,
        voter => vote_of(voter),
    };
    // The keys of a part have the same owners, and the first one decides the scope of their leases.
    let mut firsts: SmallVec<Option<&u16>, 4> = SmallVec::new();
    for owners in keys.iter().map(|key| view.owners(key.hash.partition(cx.config.partitions), copies).0) {
        if !firsts.contains(&owners.first()) {
            firsts.push(owners.first());
            waits |= cx.promises.must_wait(cx.now.mono, owners, vote_of);
        }
    }
    waits
}

/// Stores the effects of a committed intent, if this node still owns their keys. No write follows them, so anti-entropy
/// brings them to the owners that lack them.
fn store(cx: &mut Context, intent: &WriteIntent) {
    let Some(rules) = cx.replica.live_rules(intent.namespace).copied() else { return };
    cx.store_elements(rules.slot, intent);
    for (key, effect, _) in intent.effects() {
        let partition = key.hash.partition(cx.config.partitions);
        if cx.state_under(&rules, partition) == ReplicaState::Fallback {
            continue;
        }
        let outcome = cx.store_effect(rules.slot, &key, &effect, intent.attempt);
        if outcome == Replicated::Refused(Refusal::Pulling) && intent.voters.proposer() != cx.view.me {
            cx.pulls.suggest(&key, intent.voters.proposer(), false);
        }
        if rules.has_leased_reads {
            cx.promises.revoke(cx.view.owners(partition, rules.n).0, TermEnd::Repair, |_| true);
        }
        cx.mark_urgent(key.hash);
    }
}

impl Commit {
    /// Takes a message of another voter.
    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        (hash, frame): (KeyHash, &[u8]),
        out: &mut dyn ShardOutbox,
    ) {
        // Its sender takes a message that this version does not know for lost.
        let Ok((attempt, message)) = CommitMessage::decode(frame) else { return };
        let id = (hash, attempt);
        match message {
            CommitMessage::Prepare(prepare) if prepare.hash == hash => {
                self.on_prepare(cx, from, attempt, &prepare, out);
            }
            CommitMessage::Prepare(_) => {}
            CommitMessage::Vote(vote) => self.on_vote(cx, from, id, vote, out),
            CommitMessage::Recover { namespace, ballot, record } => {
                self.on_recover(cx, from, id, (namespace, ballot, record), out)
            }
            CommitMessage::Report { ballot, report } => self.on_report(cx, from.node, id, (ballot, report), out),
            CommitMessage::Accept { ballot, commits } => self.on_accept(cx, from, id, (ballot, commits), out),
            CommitMessage::Accepted { ballot } => self.on_accepted(cx, from.node, id, ballot, out),
            CommitMessage::Outcome { commits } => self.learn(cx, id, commits),
            CommitMessage::Store => self.on_store(cx, from, id, out),
            CommitMessage::Stored { has_all } => self.on_stored(cx, from.node, id, has_all),
        }
    }

    /// Ends the intents whose committed entries have arrived.
    pub(crate) fn end_committed(&mut self, cx: &mut Context) {
        while let Some((hash, attempt)) = cx.intents.next_committed() {
            if cx.intents.of(hash, attempt).is_some() {
                self.end(cx, hash, Some(true));
            }
        }
    }

    /// Records the outcome that another node or a recovery has decided.
    fn learn(&mut self, cx: &mut Context, (hash, attempt): (KeyHash, AttemptId), commits: bool) {
        if let Some(acceptor) = self.outcomes.entry(cx, attempt, hash) {
            acceptor.outcome = Some(commits);
        }
        if cx.intents.of(hash, attempt).is_some() {
            self.end(cx, hash, Some(commits));
        }
    }

    /// Ends an intent. `None`: its outcome is unknown.
    fn end(&mut self, cx: &mut Context, hash: KeyHash, commits: Option<bool>) {
        let intent = self.remove(cx, hash, commits);
        if self.attempts.get(hash).is_some_and(|own| own.id == intent.attempt) {
            self.end_attempt(cx, hash, commits, Some(intent));
        } else if commits == Some(true) {
            store(cx, &intent);
        }
    }

    /// As `end`, but the caller stores committed effects.
    fn remove(&mut self, cx: &mut Context, hash: KeyHash, commits: Option<bool>) -> WriteIntent {
        if commits.is_none() {
            cx.doubt_keys(hash);
        }
        let intent = cx.take_intent(hash).expect("the caller has found it");
        self.recoveries.remove(&hash);
        self.freed.extend(intent.keys.iter().map(|key| key.hash));
        match commits {
            Some(true) => {
                self.replies.keep(cx, &intent.records);
                if let Some(acceptor) = self.outcomes.get_mut(intent.attempt, hash) {
                    acceptor.outcome = commits;
                }
            }
            Some(false) => {}
            None => {
                // No recovery asks for a secondary part.
                if !matches!(intent.role, Role::Secondary(_)) {
                    self.outcomes.forget_through(cx, intent.attempt);
                }
                intent.keys.iter().for_each(|key| cx.mark_urgent(key.hash));
            }
        }
        intent
    }

    /// Stores a committed effect of this shard and tells the voters, if the coordinator cannot write it.
    pub(crate) fn finish(cx: &mut Context, hash: KeyHash, intent: &WriteIntent, out: &mut dyn ShardOutbox) {
        store(cx, intent);
        let (voters, outcome) = (&intent.voters, CommitMessage::Outcome { commits: true });
        send_to_all(cx, voters.nodes(voters.all()), (hash, intent.attempt), &outcome, out);
    }

    /// Takes the next outcome of an edit. The caller takes all before it handles other input.
    #[inline]
    pub(crate) fn next_ended(&mut self) -> Option<(KeyHash, Outcome)> {
        self.ended.pop_front()
    }

    /// As `next_ended`, for parts.
    #[inline]
    pub(crate) fn next_part_event(&mut self) -> Option<(KeyHash, PartEvent)> {
        self.part_events.pop_front()
    }

    /// Takes the keys whose attempt or intent has ended.
    #[inline]
    pub(crate) fn take_freed(&mut self) -> impl Iterator<Item = KeyHash> {
        self.freed.drain(..)
    }

    /// The record of a request that has committed, or that its sender has given up.
    pub(crate) fn reply_of(&self, id: RequestId) -> Option<ReplyRecord<'_>> {
        self.replies.find(id)
    }

    /// Whether a client's request may leave a record under this id.
    pub(crate) fn admits_sender(&self, cx: &Context, id: RequestId) -> bool {
        self.replies.admits(cx, id)
    }

    /// A promise to a holder has ended, or the barrier has opened.
    pub(crate) fn on_promises_ended(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        self.send_held_votes(cx, out);
        for hash in self.attempts.hashes(|_| true) {
            self.advance(cx, hash, out);
        }
        for hash in Vec::from_iter(self.recoveries.keys().copied()) {
            self.advance_recovery(cx, hash, out);
        }
    }

    /// The shard has dropped its data, so its votes no longer hold.
    pub(crate) fn on_reset(&mut self, cx: &mut Context) {
        for hash in cx.intents.hashes(|_| true) {
            self.end(cx, hash, None);
        }
        self.give_up_deliveries(cx, Mono(u64::MAX));
    }

    /// When `on_timeout` is due.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    fn wake_at(&mut self, time: Mono) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    /// Recovers the overdue intents, and ends the overdue checks.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        let now = cx.now.mono;
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        for hash in cx.intents.hashes(|intent| intent.due <= now + TIMER_SLACK) {
            self.on_overdue(cx, hash, out);
        }
        self.time_out_checks(cx);
        self.give_up_deliveries(cx, now + TIMER_SLACK);
        let checks = self.attempts.iter().filter_map(|(_, attempt)| attempt.check_ends);
        let deliveries = self.deliveries.iter().map(|(_, delivery)| delivery.due());
        self.due = cx.intents.iter().map(|(_, intent)| intent.due).chain(checks).chain(deliveries).min();
    }

    /// Drops the records that no message can ask for any more.
    pub(crate) fn expire(&mut self, cx: &mut Context) {
        self.replies.expire(cx);
        self.outcomes.expire(cx, Hlc::at(cx.wall() - 2 * recovery::GIVE_UP_AFTER));
        self.proposers.retain(|_, proposer| !proposer.is_over(cx.now.mono));
    }
}
