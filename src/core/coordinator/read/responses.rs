//! Records the responses to a read, and finds the value of the winning version. `read_quorum` decides which votes
//! count.

use super::{Read, ReadStep, quorum_info_of};
use crate::context::incomplete::Loss;
use crate::context::ledger::Account;
use crate::context::{Context, Source, open_writes};
use crate::coordinator::Coordinator;
use crate::coordinator::edits::is_cut_off;
use crate::coordinator::in_flight::Operation;
use crate::coordinator::leased::reads::confirm_by_votes;
use crate::coordinator::read_quorum::{Outcome, ReadQuorum, ReadResponse, Verdict};
use crate::coordinator::read_repair::stale;
use crate::coordinator::reply::{CowEntry, count_get, deliver_read};
use crate::coordinator::request::{ConditionalOp, ConditionalWrite, RequestKey};
use crate::id::NodeId;
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::prediction::ReadKind;
use crate::storage::{LocalCopy, Lookup};
use crate::value::crdt::latest_run;
use crate::value::join::{covers, wins};
use crate::value::{Body, Entry, Hlc, Kind, OwnedEntry, Version};
use crate::wire::client::QuorumInfo;
use crate::wire::peer::{Found, Refusal, ReplicaState, Replicated};

/// The fields of `PeerMessage::ReadReply`.
pub(crate) struct ReadVote<'a> {
    pub(crate) from: NodeId,
    pub(crate) hlc: Hlc,
    pub(crate) state: ReplicaState,
    pub(crate) found: &'a Found<'a>,
}

impl Coordinator {
    /// A replica has answered a read.
    #[inline]
    pub(crate) fn on_read_vote(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        vote: &ReadVote<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let is_skewed = cx.replica.receive(vote.hlc, cx.now).is_err();
        let Some(member) = cx.member_of(vote.from) else { return };
        match self.requests.get_mut(id) {
            Some(Operation::Read(read)) => {
                let next = read.on_vote(cx, id, member, vote, is_skewed, out);
                self.continue_read(cx, id, next, out);
            }
            Some(Operation::HeldReply(_)) => self.on_holders_vote(cx, id, member, vote.found, out),
            Some(_) => {}
            None => cx.stats.late_votes += 1,
        }
    }
}

impl Read {
    /// Records the response of `member`. `is_skewed`: its clock is too far ahead or behind.
    #[inline]
    fn on_vote<'a>(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        vote: &ReadVote<'a>,
        is_skewed: bool,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'a> {
        let Some(at) = self.votes.targets.position(member).filter(|_| !self.awaits_write) else {
            return ReadStep::Wait;
        };
        if !is_skewed && self.join_older_vote(cx, at, vote.found) {
            self.send(cx, id, at, true, out);
            return ReadStep::Wait;
        }
        cx.peers.on_answer(member, self.started, cx.now.mono);
        // A peer that has not heard of a flush may still hold flushed entries.
        let (flushed, state) = (cx.replica.flushed(self.task.subject.slot), vote.state);
        let void = Found::Absent { forgotten: flushed };
        let found = if vote.found.version().is_some_and(|version| version <= flushed) { &void } else { vote.found };
        let answer = match found {
            _ if is_skewed => {
                cx.count_clock_refusal(vote.hlc);
                ReadResponse::Lost
            }
            Found::Entry(entry) => ReadResponse::Holds(state, entry.version),
            Found::Digest { version } => ReadResponse::Holds(state, *version),
            Found::Cold { version } => ReadResponse::Cold(state, *version),
            Found::Absent { forgotten } => ReadResponse::Absent(state, *forgotten),
            Found::Refused(_) => ReadResponse::Lost,
        };
        if matches!(
            answer,
            ReadResponse::Holds(ReplicaState::Syncing, _) | ReadResponse::Absent(ReplicaState::Syncing, _)
        ) {
            cx.stats.warming_votes_ignored += 1;
        }
        if let Found::Refused(refusal) = found {
            self.on_refusal(vote.from, *refusal);
        }
        let is_counted = self.votes.record(at, answer);
        // The other copies may lack the transaction, and a sloppy read would answer from them.
        if is_counted
            && matches!(found, Found::Refused(Refusal::Locked))
            && self.conditional.as_ref().is_none_or(|conditional| conditional.change.is_query())
        {
            return ReadStep::Locked;
        }
        match (self.fetching, found) {
            (Some((_, holder)), _) if holder != at => ReadStep::Wait,
            (Some(_), _) if is_skewed && !matches!(found, Found::Digest { .. }) => self.on_fetch_lost(cx, id, out),
            (Some((version, _)), _) => self.on_fetched(cx, id, (version, at), (state, found), out),
            (None, _) if !is_counted => ReadStep::Wait,
            (None, Found::Entry(entry)) if !is_skewed => self.on_entry(cx, id, entry, out),
            (None, _) => self.advance(cx, id, out),
        }
    }

    fn on_refusal(&mut self, from: NodeId, refusal: Refusal) {
        self.votes.loss = self.votes.loss.max(Loss::of(refusal));
        match (&mut self.conditional, refusal) {
            (Some(conditional), Refusal::Undecided) => conditional.left_to = Some(from.into()),
            (Some(conditional), Refusal::Locked) => conditional.met_lock = true,
            _ => {}
        }
    }

    /// A vote has come with its value.
    fn on_entry<'a>(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        entry: &Entry<'a>,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'a> {
        if self.conditional.is_none()
            && let Verdict::Decided(outcome) = self.votes.verdict()
            && outcome.version == Some(entry.version)
            && !outcome.sloppy
        {
            return self.conclude(cx, id, &outcome, Some(entry), out);
        }
        // If there is no memory to buffer the value, it is fetched again when needed.
        if self.body.as_ref().is_none_or(|held| wins(entry.version, held.version))
            && cx.may_buffer(entry.body.len() as u64)
        {
            let before = self.body.replace(Box::new(OwnedEntry::from(entry)));
            cx.ledger.add(Account::RequestHeap, open_writes::bytes_of(self.body.as_deref()));
            cx.ledger.subtract(Account::RequestHeap, open_writes::bytes_of(before.as_deref()));
        }
        self.advance(cx, id, out)
    }

    /// Joins a vote for a step into the local copy, if that is a newer typed value which lacks it. The newest copy may
    /// come from a node that was cut off, and miss committed effects. Returns `true` if the vote is only a digest, and
    /// must be requested again with its value.
    #[inline]
    fn join_older_vote(&mut self, cx: &mut Context, at: usize, found: &Found<'_>) -> bool {
        let Some(conditional @ ConditionalWrite { change: ConditionalOp::Step { .. }, .. }) = &mut self.conditional
        else {
            return false;
        };
        let Some(version) = found.version().filter(|_| self.votes.targets.answer(at) == ReadResponse::Pending) else {
            return false;
        };
        let (slot, key) = (self.task.subject.slot, self.task.subject.key_ref());
        let Lookup::Found(Entry { version: held, body: Body::Value(value), .. }) =
            cx.replica.peek(slot, key.hash, key.key)
        else {
            return false;
        };
        let is_included = || latest_run(value, version.actor).is_some_and(|(_, last)| last >= version);
        if !wins(held, version) || Kind::of_value(value).is_none() || is_included() {
            return false;
        }
        let Found::Entry(entry) = found else { return true };
        // The step must not decide without that copy, so it is refused like one at a locked key.
        conditional.met_lock |= cx.accept(slot, &key, entry, Source::Delayed) == Replicated::Refused(Refusal::Pulling);
        false
    }

    /// The holder at the position `at` has answered the request for the value of `version`.
    fn on_fetched<'a>(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        (version, at): (Version, usize),
        (state, found): (ReplicaState, &Found<'a>),
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'a> {
        let answer = match found {
            Found::Entry(entry) if covers(entry.version, version) => {
                self.fetching = None;
                return self.conclude(cx, id, &decided(&self.votes), Some(entry), out);
            }
            // A duplicate response to an earlier digest request. The value is still in flight.
            Found::Digest { .. } => return ReadStep::Wait,
            Found::Cold { version } => ReadResponse::Cold(state, *version),
            Found::Absent { forgotten } if self.task.subject.strict => ReadResponse::Absent(state, *forgotten),
            Found::Absent { .. } | Found::Entry(_) => return self.fetch_next(cx, id, (version, at), out),
            Found::Refused(_) => ReadResponse::Lost,
        };
        self.votes.targets.set(at, answer);
        self.fetching = None;
        self.advance(cx, id, out)
    }

    /// The holder that was asked for the value will not send it. Its vote is lost, and the remaining votes decide.
    fn on_fetch_lost(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) -> ReadStep<'static> {
        if let Some((_, holder)) = self.fetching.take() {
            self.votes.targets.set(holder, ReadResponse::Lost);
        }
        self.advance(cx, id, out)
    }

    /// `member` will not answer.
    pub(in crate::coordinator) fn on_lost(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        member: u16,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'static> {
        match self.votes.targets.position(member) {
            Some(at) if self.votes.record(at, ReadResponse::Lost) => self.advance(cx, id, out),
            Some(at) if self.fetching.is_some_and(|(_, holder)| holder == at) => self.on_fetch_lost(cx, id, out),
            Some(_) | None => ReadStep::Wait,
        }
    }

    /// Acts on the current verdict.
    pub(in crate::coordinator) fn advance(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'static> {
        while self.fetching.is_none() && !self.awaits_write {
            match self.votes.verdict() {
                Verdict::Wait => break,
                Verdict::Decided(outcome) if outcome.sloppy && self.recheck_owners(cx, id, out) => break,
                Verdict::Decided(outcome)
                    if outcome.sloppy && (self.is_doubtful_miss(cx, &outcome) || self.may_be_behind(cx)) =>
                {
                    if self.ask_unreached(cx, id, true, out) {
                        break;
                    }
                    return ReadStep::Fail { have: outcome.acks.min(self.votes.need() - 1) };
                }
                Verdict::Decided(Outcome { version: None, .. }) if self.would_hide_unevictable(cx) => {
                    if self.ask_unreached(cx, id, true, out) {
                        break;
                    }
                    return ReadStep::Fail { have: self.votes.need() - 1 };
                }
                Verdict::Decided(_) if self.waits_for_holders(cx, id, out) => break,
                Verdict::Decided(outcome) => return self.conclude(cx, id, &outcome, None, out),
                Verdict::Unavailable { .. } if self.ask_unreached(cx, id, true, out) => break,
                Verdict::Unavailable { have } => return ReadStep::Fail { have },
                Verdict::AskMore => {
                    self.mark_unreachable(cx);
                    self.ask_another(cx, id, true, out);
                }
            }
        }
        ReadStep::Wait
    }

    /// Whether a sloppy get without R votes would report a miss that it cannot stand for: this copy may have evicted
    /// the key, and an owner that is up has not answered. A cache read and a query still miss.
    #[cold]
    fn is_doubtful_miss(&self, cx: &Context, outcome: &Outcome) -> bool {
        let subject = &self.task.subject;
        let may_have_evicted = || {
            matches!(cx.replica.peek(subject.slot, subject.hash, subject.key_ref().key), Lookup::Ghost(_))
                || wins(
                    cx.replica.watermarks(subject.slot, subject.partition).evicted,
                    cx.replica.flushed(subject.slot),
                )
        };
        outcome.version.is_none()
            && !subject.strict
            && self.conditional.is_none()
            && !subject.options.purpose.may_miss()
            && may_have_evicted()
            && self.votes.unheard_owners().any(|member| is_up(&cx.view, member))
    }

    /// Whether the miss of a strict read may be wrong in a namespace with volatile eviction. An owner has a value
    /// without an expiry, and another owner's watermark may stand for other keys only.
    #[inline]
    fn would_hide_unevictable(&self, cx: &Context) -> bool {
        let (subject, Some(newest)) = (&self.task.subject, self.votes.newest()) else { return false };
        let copies =
            [self.body.as_deref().map(OwnedEntry::as_entry), cx.replica.held(subject.slot, &subject.key_ref())];
        let may_end = |it: Entry<'_>| it.version == newest && (it.expires_at.is_some() || it.body == Body::Tombstone);
        cx.replica.spares_lasting(subject.slot)
            && !self.votes.is_absent_from_every_write_quorum()
            && !copies.into_iter().flatten().any(may_end)
    }

    /// Whether a sloppy read may miss writes from a recent pause of this node, which a live owner has. A retry then
    /// finds the links working again.
    #[cold]
    fn may_be_behind(&self, cx: &Context) -> bool {
        cx.peers.is_resuming(cx.now.mono)
            && !self.task.subject.strict
            && !self.votes.has_majority()
            && self.votes.unheard_owners().any(|member| is_up(&cx.view, member))
    }

    /// The quorum is complete: finds the value of the winning version, or asks a holder for it.
    fn conclude<'a>(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        outcome: &Outcome,
        arrived: Option<&Entry<'a>>,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'a> {
        let subject = &self.task.subject;
        let cut_off = outcome.sloppy && is_cut_off(cx, subject, &self.votes);
        let quorum_info = QuorumInfo { cut_off, ..quorum_info_of(outcome, subject, cx.routes.epoch()) };
        if !self.votes.has_carried_vote && cx.leases.is_held(cx.now.mono) {
            confirm_by_votes(cx, subject, self.started, &self.votes);
        }
        let Some(mut version) = outcome.version else { return ReadStep::End(None, quorum_info) };
        if self.conditional.is_none() && !outcome.sloppy {
            if cx.open_writes.may_have(subject.hash) && self.waits_for_own_write(cx, id, version) {
                return ReadStep::Wait;
            }
            // This copy may have answered `Superseded` to that write, which then gets a second version.
            if (arrived.is_some() || self.body.is_some())
                && let RequestKey { slot, hash, ref key, .. } = self.task.subject
                && let Lookup::Found(own) = cx.replica.peek(slot, hash, key)
            {
                version = version.max(own.version);
            }
        }
        let subject = &self.task.subject;
        if let Some(entry) = arrived.filter(|entry| covers(entry.version, version)) {
            return ReadStep::End(Some(CowEntry::Borrowed(*entry)), quorum_info);
        }
        if let Some(held) = self.body.as_deref().filter(|held| covers(held.version, version)) {
            return ReadStep::End(Some(CowEntry::copy_of(&held.as_entry())), quorum_info);
        }
        let mut own = cx.replica.read(&cx.hints, subject.slot, &subject.key_ref());
        if let LocalCopy::Entry(entry) = own.found
            && covers(entry.version, version)
        {
            if self.conditional.is_some() || entry.is_large() {
                return ReadStep::End(Some(CowEntry::copy_of(&entry)), quorum_info);
            }
            // The common case: the reply borrows the value from the memtable.
            let hit = deliver_read(self.task.origin, Some(&entry), own.served_until(cx.now), quorum_info, out);
            // Copy the entry only if a replica needs repair.
            let repair = stale(&self.votes, entry.version).next().map(|_| OwnedEntry::from(&entry));
            count_get(cx, (subject.hash, subject.options), ReadKind::QuorumGet, hit);
            cx.stats.divergent_reads += u64::from(outcome.divergent);
            return ReadStep::Answered(repair);
        }
        let is_other = |member| cx.view.members.get(usize::from(member)).is_some_and(|known| known.node != cx.view.me);
        let first = self.votes.holders(version).find(|at| is_other(self.votes.targets.member(*at)));
        first.map_or(ReadStep::End(None, quorum_info), |at| self.fetch(cx, id, (version, at), out))
    }

    /// Asks the holder at a position for the value of a version.
    fn fetch(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        (version, at): (Version, usize),
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'static> {
        self.fetching = Some((version, at));
        self.send(cx, id, at, true, out);
        ReadStep::Wait
    }

    /// The holder at `last` no longer has the value: asks the next holder, or reports a miss.
    fn fetch_next(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        (version, last): (Version, usize),
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'static> {
        let next =
            self.votes.holders(version).find(|at| *at > last && Some(self.votes.targets.member(*at)) != cx.routes.me());
        if let Some(at) = next {
            return self.fetch(cx, id, (version, at), out);
        }
        // The value is gone everywhere. The miss is reported with the votes that chose the version.
        let quorum_info = quorum_info_of(&decided(&self.votes), &self.task.subject, cx.routes.epoch());
        ReadStep::End(None, QuorumInfo { stale: true, ..quorum_info })
    }
}

/// The outcome of a completed quorum. Votes may be lost while the value is fetched; the read is then reported as
/// sloppy.
pub(super) fn decided(votes: &ReadQuorum) -> Outcome {
    match votes.verdict() {
        Verdict::Decided(outcome) => outcome,
        Verdict::Wait | Verdict::AskMore | Verdict::Unavailable { .. } => {
            Outcome { version: votes.newest(), acks: 1, fallbacks: 0, sloppy: true, warming: false, divergent: true }
        }
    }
}
