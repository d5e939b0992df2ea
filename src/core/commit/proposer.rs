//! The proposer's side of an attempt: it places the first intent, sends the `Prepare`, and counts the votes.
//!
//! Invariants:
//! - It commits alone only before any other node has its promise.
//! - It aborts alone only if no recovery can commit: the owners that have not voted no are no quorum, or a recovery
//!   needs its promise and lacks it. A secondary part may abort until its quorum is reported.

use super::recovery::{AFTER_OBJECTION, WITHOUT_VOTES, delay_of};
use super::{Commit, Outcome, PartEvent, framed, send_to_all, waits_for_holders};
use crate::context::Context;
use crate::context::gate::intents::{KeyEffect, WriteIntent};
use crate::context::leases::{DOUBT_FOR, HolderVote};
use crate::context::send_windows::WindowKind;
use crate::context::voters::{PROPOSER, VoterSet, Voters};
use crate::id::{KeyBytes, KeyHash, NamespaceId, NodeId};
use crate::limits::{DEADLINE_MAX, LEASE, METERED_BYTES_MIN, READ_TIMEOUT};
use crate::origin::{OperationId, PeerShard};
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::value::{Body, Entry, Hlc, OwnedEntry, Version};
use crate::wire::commit::{AttemptId, Chunk, CommitMessage, KeyChange, Objection, PartTerms, Prepare, Role, Vote};
use crate::wire::peer::PeerMessage;
use bytes::BytesMut;
use smallvec::SmallVec;

/// A `Chunk`, with the header that this node has made for it.
pub(crate) struct OwnedChunk<'a> {
    pub(crate) chunk: Chunk<'a>,
    pub(crate) header: Vec<u8>,
}

impl OwnedChunk<'_> {
    pub(crate) fn as_chunk(&self) -> Chunk<'_> {
        Chunk { header: &self.header, ..self.chunk }
    }
}

/// One key of a `Proposal`. The other fields are as in `KeyChange`.
pub(crate) struct ProposedKey<'a> {
    pub(crate) key: KeyEffect,
    pub(crate) known: Version,
    pub(crate) has_read: bool,
    /// The effect as a patch of the base.
    pub(crate) patch: Option<Vec<u8>>,
    pub(crate) chunk: Option<Box<OwnedChunk<'a>>>,
}

impl ProposedKey<'_> {
    fn change(&self, namespace: NamespaceId) -> KeyChange<'_> {
        let (Self { key, known, has_read, .. }, patch) = (self, self.patch.as_deref());
        let entry = key.effect.as_ref().map(OwnedEntry::as_entry);
        debug_assert!(entry.is_none_or(|entry| entry.version > key.base), "an effect replaces its base");
        let effect = entry.map(|entry| patch.map_or(entry, |patch| Entry { body: Body::Value(patch), ..entry }));
        let (base, is_patch, chunk) = (key.base, patch.is_some(), self.chunk.as_ref().map(|it| it.as_chunk()));
        KeyChange { key: key.key_ref(namespace), base, known: *known, has_read: *has_read, effect, is_patch, chunk }
    }
}

/// The result of some commands on this node's copy. No key has an intent, and this shard has no attempt with this hash.
pub(crate) struct Proposal<'a> {
    /// These five are as in `Prepare`.
    pub(crate) namespace: NamespaceId,
    pub(crate) hash: KeyHash,
    pub(crate) role: Role<&'a [u8]>,
    pub(crate) quorum: u8,
    pub(crate) terms: PartTerms,
    pub(crate) voters: Voters,
    /// The voters that get the `Prepare`. With this node they are a quorum.
    pub(crate) asked: VoterSet,
    pub(crate) keys: SmallVec<ProposedKey<'a>, 1>,
    pub(crate) records: Vec<u8>,
}

impl Proposal<'_> {
    /// The memory of its intent, which the caller must free; zero if the attempt only checks its base.
    pub(crate) fn bytes(&self) -> u64 {
        let keys = || self.keys.iter().map(|it| &it.key);
        let is_check = self.records.is_empty() && keys().all(|key| key.effect.is_none());
        if is_check { 0 } else { WriteIntent::bytes_for(keys(), &self.records) }
    }

    /// The bytes of its keys and effects in the `Prepare`.
    pub(crate) fn sent_bytes(&self) -> usize {
        let changes = self.keys.iter().map(|key| key.change(self.namespace));
        let of_chunk = |change: &KeyChange<'_>| change.chunk.map_or(0, |chunk| chunk.delta.len());
        changes.map(|it| it.key.key.len() + it.effect.map_or(0, |effect| effect.body.len()) + of_chunk(&it)).sum()
    }
}

/// An attempt that collects its votes.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    role: Role<()>,
    voters: Voters,
    started: Mono,
    /// When an attempt without an intent gives up; `None` if it has one.
    pub(super) check_ends: Option<Mono>,
    asked: VoterSet,
    yes: VoterSet,
    no: VoterSet,
    /// The voters whose link has closed since the `Prepare`.
    lost: VoterSet,
    /// The voters that are gone, or would object to another attempt too, and the gravest reason.
    unable: VoterSet,
    objection: Objection,
    repeated: Option<Box<[u8]>>,
    has_laggard: bool,
    /// A recovery may choose abort because of this node's promise.
    pub(super) has_promised: bool,
}

impl Attempt {
    fn pending(&self) -> VoterSet {
        self.asked & !(self.yes | self.no)
    }

    /// Its id in the send windows. The highest bit keeps it apart from the ids of requests.
    fn flight(&self) -> OperationId {
        OperationId(self.id.hlc.0 | 1 << 63)
    }

    /// The shards whose votes are pending.
    fn awaited<'a>(&'a self, cx: &'a Context, hash: KeyHash) -> impl Iterator<Item = (u16, PeerShard)> {
        let members = self.voters.nodes(self.pending()).filter_map(|node| cx.member_of(node));
        members.map(move |member| (member, cx.shard_of(member, hash.partition(cx.config.partitions))))
    }

    /// Whether a long effect is still on its way to a voter.
    pub(super) fn is_moving(&self, cx: &Context, hash: KeyHash) -> bool {
        let is_moving =
            |peer: PeerShard| self.lost & self.voters.bit(peer.node) == 0 && cx.windows.is_moving(self.flight(), peer);
        cx.windows.is_busy() && self.awaited(cx, hash).any(|(_, peer)| is_moving(peer))
    }

    /// Counts a timeout for the breaker of each silent voter.
    pub(super) fn count_silence(&self, cx: &mut Context, hash: KeyHash) {
        for (member, _) in Vec::from_iter(self.awaited(cx, hash)) {
            cx.peers.on_timeout(member, self.started, cx.now.mono);
        }
    }

    /// A voter that has said no serves the key under no lease until a quorum read has confirmed it again. That read
    /// meets this attempt only if it follows the last yes vote, so the no counts for half of the voter's doubt.
    fn holder_vote(&self, voter: VoterSet, now: Mono) -> HolderVote {
        let age = now.since(self.started);
        if self.yes & voter != 0 || self.no & voter != 0 && age < DOUBT_FOR / 2 {
            HolderVote::Given
        } else if self.pending() & voter != 0 && age < LEASE {
            // No write follows a part, which would end the term of a holder that lacks it.
            if self.role.is_part() { HolderVote::Pending } else { HolderVote::PendingCopy }
        } else {
            HolderVote::Missing
        }
    }

    fn abort(self) -> Outcome {
        let may_succeed = self.voters.is_quorum(!self.unable);
        let objection = if may_succeed { Objection::Conflict } else { self.objection };
        self.repeated.map_or(Outcome::Aborted(objection), Outcome::Repeated)
    }
}

impl Commit {
    /// Begins an attempt. `next_ended` reports its outcome.
    pub(crate) fn propose(&mut self, cx: &mut Context, proposal: Proposal<'_>, out: &mut dyn ShardOutbox) {
        let bytes = proposal.bytes();
        let length = proposal.sent_bytes();
        let Proposal { namespace, hash, role, quorum, terms, voters, asked, keys, records } = proposal;
        debug_assert!(asked & PROPOSER == 0 && voters.is_quorum(asked | PROPOSER));
        let needs_no_vote = voters.is_quorum(PROPOSER);
        let (id, now) = (cx.replica.stamp(cx.now, Hlc::default()), cx.now.mono);
        let older = cx.routes.oldest().filter(|_| cx.view.other_layout.is_some());
        let (header, older_layout) = (cx.header(now), older.map(|older| (older, older.epoch == cx.routes.epoch())));
        let prepare =
            Prepare { header, namespace, hash, role, older_layout, quorum, terms, records: &records, keys: &[] };
        let mut frame = BytesMut::new();
        if asked != 0 {
            frame = framed(id, &CommitMessage::Prepare(prepare), 64 + 96 * keys.len() + length + records.len());
            keys.iter().for_each(|key| key.change(namespace).encode(&mut frame));
        }
        let attempt = Attempt {
            id,
            role: role.map(drop),
            unable: !(asked | PROPOSER | voters.may_be_alive(cx)),
            voters,
            started: now,
            check_ends: (bytes == 0).then(|| now + READ_TIMEOUT),
            asked,
            yes: PROPOSER,
            no: 0,
            lost: 0,
            objection: Objection::Conflict,
            repeated: None,
            has_laggard: false,
            has_promised: false,
        };

        let mut has_holder = false;
        for node in attempt.voters.nodes(asked) {
            let member = cx.member_of(node).expect("only members are asked");
            let to = cx.shard_of(member, hash.partition(cx.config.partitions));
            cx.peers.on_ask(member, now);
            out.send_copy(to, &PeerMessage::Commit { hash, frame: &frame });
            if length >= METERED_BYTES_MIN {
                cx.windows.on_sent((attempt.flight(), to), WindowKind::copy(length), length, false, now);
            }
            has_holder |= cx.promises.is_holder(now, member, 0) || cx.promises.is_holder(now, member, 1);
        }
        let needs_all = if bytes > 0 { has_holder } else { role.is_part() } || older.is_some();
        out.end_copies(if needs_all { u8::MAX } else { attempt.voters.acks() - 1 });

        let due = now + WITHOUT_VOTES + delay_of(&role);
        self.wake_at(attempt.check_ends.unwrap_or(due));
        if bytes > 0 {
            // The intent takes over from the transaction's locks.
            terms.holder.into_iter().for_each(|holder| keys.iter().for_each(|it| cx.unlock(it.key.hash, holder)));
            let intent = WriteIntent {
                attempt: id,
                namespace,
                role: role.map(KeyBytes::from),
                voters: attempt.voters.clone(),
                keys: keys.into_iter().map(|it| it.key).collect(),
                records: records.into(),
                placed: now,
                due,
                rounds: 0,
                is_blocking: true,
                lost: 0,
            };
            cx.place_intent(hash, intent, bytes);
        }
        self.attempts.insert(hash, attempt);
        if needs_no_vote {
            self.advance(cx, hash, out);
        }
    }

    pub(super) fn on_vote(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        (hash, id): (KeyHash, AttemptId),
        vote: Vote<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (now, Some(member)) = (cx.now.mono, cx.member_of(from.node)) else { return };
        let Some(attempt) = self.attempts.get_mut(hash).filter(|attempt| attempt.id == id) else {
            return cx.peers.on_heard(member, now);
        };
        // The time of a long value is no sample of the peer's latency.
        match cx.windows.is_busy() && cx.windows.on_answer(attempt.flight(), from, now) {
            true => cx.peers.on_heard(member, now),
            false => cx.peers.on_answer(member, attempt.started, now),
        }
        let voter = attempt.voters.bit(from.node) & attempt.pending();
        match vote {
            _ if voter == 0 => return,
            Vote::Yes { is_behind } => {
                (attempt.yes, attempt.has_laggard) = (attempt.yes | voter, attempt.has_laggard | is_behind)
            }
            Vote::No(Objection::Conflict) => attempt.no |= voter,
            Vote::No(objection) => {
                (attempt.no, attempt.unable) = (attempt.no | voter, attempt.unable | voter);
                attempt.objection = attempt.objection.max(objection);
            }
            Vote::Repeated(record) => (attempt.no, attempt.repeated) = (attempt.no | voter, Some(record.into())),
        }
        // A rival attempt may wait for the same silent voter.
        if matches!(vote, Vote::No(Objection::Conflict) | Vote::Repeated(_))
            && let Some(intent) = cx.intents.get_mut(hash).filter(|intent| intent.attempt == id && intent.rounds == 0)
        {
            intent.due = intent.due.min(now + AFTER_OBJECTION);
            self.wake_at(now + AFTER_OBJECTION);
        }
        self.advance(cx, hash, out);
    }

    /// Messages to `node` may be lost, so no recovery waits for a long effect to reach it. It may also have lost its
    /// intents.
    pub(crate) fn on_link_lost(&mut self, cx: &mut Context, node: NodeId) {
        cx.intents.on_link_lost(node);
        self.attempts.values_mut().for_each(|attempt| attempt.lost |= attempt.voters.bit(node));
    }

    /// Decides this shard's attempt on a key, if its votes allow that.
    pub(super) fn advance(&mut self, cx: &mut Context, hash: KeyHash, out: &mut dyn ShardOutbox) {
        let Some(attempt) = self.attempts.get(hash) else { return };
        let (voters, now) = (&attempt.voters, cx.now.mono);
        let (has_quorum, may_get_quorum) =
            (voters.is_quorum(attempt.yes), voters.is_quorum(attempt.yes | attempt.pending()));
        if attempt.check_ends.is_some() {
            // The next chunk must not pass this one on its way to a slower voter.
            let is_complete = has_quorum && (!attempt.role.is_part() || attempt.pending() == 0);
            if is_complete || !may_get_quorum {
                self.end_attempt(cx, hash, Some(has_quorum), None);
            }
        } else if !may_get_quorum {
            self.abort_alone(cx, hash, out);
        } else if has_quorum
            && !attempt.has_promised
            && !waits_for_holders(cx, hash, |voter| attempt.holder_vote(voter, now))
        {
            if matches!(attempt.role, Role::Secondary(_)) {
                let acks = self.take_attempt(cx, hash).voters.acks();
                self.on_prepared(cx, hash, acks);
            } else {
                self.end(cx, hash, Some(true));
            }
        }
    }

    /// Aborts this shard's attempt on a key, which no recovery can commit.
    pub(super) fn abort_alone(&mut self, cx: &mut Context, hash: KeyHash, out: &mut dyn ShardOutbox) {
        let attempt = self.attempts.get(hash).expect("the caller has found it");
        let (id, with_intent) = ((hash, attempt.id), (attempt.yes | attempt.pending()) & !PROPOSER);
        send_to_all(cx, attempt.voters.nodes(with_intent), id, &CommitMessage::Outcome { commits: false }, out);
        // Only a voter with the intent can ask for the outcome.
        if with_intent == 0 { self.end(cx, hash, Some(false)) } else { self.learn(cx, id, false) }
    }

    /// Ends the attempts without an intent whose votes are overdue. They have written nothing.
    pub(super) fn time_out_checks(&mut self, cx: &mut Context) {
        let now = cx.now.mono;
        for hash in self.attempts.hashes(|attempt| attempt.check_ends.is_some_and(|end| end <= now)) {
            let attempt = self.attempts.get_mut(hash).expect("it was just found");
            if now.since(attempt.started) < DEADLINE_MAX && attempt.is_moving(cx, hash) {
                attempt.check_ends = Some(now + READ_TIMEOUT);
                continue;
            }
            attempt.count_silence(cx, hash);
            let has_quorum = attempt.voters.is_quorum(attempt.yes);
            self.end_attempt(cx, hash, Some(has_quorum), None);
        }
    }

    /// Reports the outcome of this shard's attempt on a key. Its intent has ended.
    pub(super) fn end_attempt(
        &mut self,
        cx: &mut Context,
        hash: KeyHash,
        commits: Option<bool>,
        intent: Option<WriteIntent>,
    ) {
        let attempt = self.take_attempt(cx, hash);
        let is_part = attempt.role.is_part();
        debug_assert_eq!(attempt.check_ends.is_none(), intent.is_some());
        let outcome = match commits {
            Some(true) => {
                // A recovery does not report which voters are behind.
                let has_laggard = attempt.has_laggard || !attempt.voters.is_quorum(attempt.yes);
                Outcome::Committed { intent, acks: attempt.voters.acks(), has_laggard }
            }
            Some(false) => attempt.abort(),
            None => Outcome::Unknown,
        };
        if is_part {
            self.part_events.push_back((hash, PartEvent::Ended(Box::new(outcome))));
        } else {
            self.ended.push_back((hash, outcome));
            self.freed.push(hash);
        }
    }

    fn take_attempt(&mut self, cx: &mut Context, hash: KeyHash) -> Attempt {
        let attempt = self.attempts.remove(hash).expect("the caller has found it");
        if cx.windows.is_busy() {
            cx.windows.on_ended(attempt.flight());
        }
        attempt
    }
}
