//! The read path (coordinator/README.md, "Reads"). The coordinator reads its own copy, asks R−1 other owners, and
//! hedges if they are slow.
//!
//! If this node holds the key, it asks its peers only for a digest: the version of their entry. Equal versions mean
//! equal entries, so most reads end there. Every byte sent is encrypted twice, so a digest is cheaper at any value
//! size. If a peer holds a newer version, the coordinator fetches the value from its holders in turn. If all of them
//! have dropped it, the read is a miss. If the value is cold and not loaded in time, only a cache read is a miss.
//!
//! This file starts and ends a read. `asking` chooses the members to ask, and `responses` handles their answers.
//! `own_writes` holds a result back until its write has a final version.

mod asking;
mod own_writes;
mod responses;

pub(crate) use responses::ReadVote;

use super::admission::{on_begun, refuse_not_loaded};
use super::conditional::{ReadResult, reject_locked, written_since};
use super::edits::check_alone;
use super::flow::reserve_windows;
use super::in_flight::Operation;
use super::large::{answer_large, catch_up, holder_ahead, is_being_joined};
use super::leased::holders::delays_decision;
use super::local::votes::count_carried;
use super::read_quorum::{Outcome, ReadQuorum, ReadResponse, Verdict};
use super::reply::{CowEntry, answer_failure, answer_read, count_get, deliver, deliver_read, locked_reply};
use super::request::{ConditionalWrite, Refused, RequestKey, Task};
use super::{Coordinator, timeouts};
use crate::context::incomplete::Loss;
use crate::context::routes::Route;
use crate::context::{Context, open_writes};
use crate::limits::METERED_BYTES_MIN;
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::owners::is_passed_over;
use crate::prediction::ReadKind;
use crate::storage::LocalCopy;
use crate::time::Mono;
use crate::value::join::wins;
use crate::value::{Entry, OwnedEntry, Version};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Op, QuorumInfo, Status};
use crate::wire::peer::ReplicaState;

/// A read that collects its votes.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) task: Task,
    pub(super) started: Mono,
    pub(super) votes: ReadQuorum,
    /// The newest entry that arrived with its value.
    body: Option<Box<OwnedEntry>>,
    /// The version that is being fetched, and the position of the holder that was asked last.
    fetching: Option<(Version, usize)>,
    /// `body` is its result, which waits for the reply to that write.
    awaits_write: bool,
    /// The write that follows the read; `None` for a plain read.
    pub(super) conditional: Option<ConditionalWrite>,
}

/// What the table of requests must do with a read.
#[must_use]
pub(super) enum ReadStep<'a> {
    Wait,
    /// R votes are out of reach.
    Fail {
        have: u8,
    },
    /// A copy is still locked after the wait there. The caller repeats the read.
    Locked,
    /// The caller has its reply. The entry is there if a replica needs repair.
    Answered(Option<OwnedEntry>),
    /// The read has this result.
    End(Option<CowEntry<'a>>, QuorumInfo),
}

impl Read {
    /// Whether it waits for the value of the target at this position.
    pub(super) fn fetches_from(&self, at: usize) -> bool {
        self.fetching.is_some_and(|(_, holder)| holder == at)
    }

    /// The heap bytes that it is charged for, including those reserved for its write.
    #[inline]
    pub(super) fn heap_bytes(&self) -> u64 {
        let write = self.conditional.as_ref().map_or(0, |it| timeouts::WRITE_BYTES + it.change.payload_bytes() as u64);
        open_writes::bytes_of(self.body.as_deref()) + write
    }
}

impl Coordinator {
    /// Reads a quorum, and then replies or runs `conditional`. `need` is R, and `vote` came with the request.
    pub(super) fn start_read(
        &mut self,
        cx: &mut Context,
        route: &Route,
        mut task: Task,
        (need, vote): (u8, Option<CarriedVote<'_>>),
        mut conditional: Option<ConditionalWrite>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        if conditional.as_ref().is_some_and(ConditionalWrite::has_condition) {
            task.subject.condition_read_ms = Some(0);
        }
        let (Route { owners, me, .. }, subject) = (route, &task.subject);
        cx.peers.earn_hedges(1);
        let mut votes = ReadQuorum::new(owners, need, subject.strict);
        votes.set_write_quorum(subject.write);
        votes.has_carried_vote = vote.is_some();
        let locks = conditional.as_ref().is_some_and(ConditionalWrite::is_lock);
        let careful =
            conditional.as_ref().is_some_and(|it| !it.is_refresh()) && !locks && self.must_be_careful(cx, route);
        conditional.iter_mut().for_each(|conditional| conditional.careful = careful);
        let state = if owners.contains(me) {
            cx.state_of(subject.namespace, subject.partition)
        } else {
            ReplicaState::Fallback
        };
        let loss = cx.loss_at(subject.namespace, subject.hash);
        let mut own = cx.replica.read(&cx.hints, subject.slot, &subject.key_ref());
        let (mine, in_memory) = match own.found {
            LocalCopy::Entry(entry) => (ReadResponse::Holds(state, entry.version), Some(entry)),
            LocalCopy::Cold(version) => (ReadResponse::Cold(state, version), None),
            LocalCopy::Absent { forgotten } => (ReadResponse::Absent(state, forgotten), None),
        };
        let is_cold = matches!(mine, ReadResponse::Cold(..));
        let (full, held) = (in_memory.is_none(), in_memory.map(|entry| entry.version));
        votes.loss = loss.filter(|_| matches!(mine, ReadResponse::Absent(..)));
        let mine = if votes.loss.is_some() { ReadResponse::Lost } else { mine };
        match votes.targets.position(*me) {
            Some(at) => votes.targets.set(at, mine),
            None => {
                votes.targets.add_fallback(*me, None, mine).expect("there is room for one beside the owners");
            }
        }
        let vote_counts = !careful && cx.view.other_layout.is_none();
        if let Some((vote, ring)) = vote.zip(cx.view.ring.as_ref()).filter(|_| vote_counts) {
            count_carried(&mut votes, vote, ring.name(), *me, held);
        }
        // Without a local copy a mutation would start from an empty value, so it asks all other owners.
        let asks_all = locks || full && conditional.as_ref().is_some_and(|conditional| conditional.change.mutates());
        let promises = (&mut cx.promises, cx.now.mono);
        let needs_holders =
            conditional.as_ref().is_some_and(|it| delays_decision(promises, route.rules.has_leased_reads, it, &votes));
        // The local vote may be enough, with the carried one.
        if (need == 1 || vote.is_some())
            && !is_cold
            && !careful
            && !needs_holders
            && (!asks_all || owners.len() == 1 && !locks)
            && let Verdict::Decided(outcome) = votes.verdict()
            && !outcome.sloppy
        {
            let quorum_info = quorum_info_of(&outcome, subject, cx.routes.epoch());
            if let Some(conditional) = &conditional {
                let found = in_memory.as_ref().map(CowEntry::copy_of);
                let (found, known) = (found.as_ref().map(CowEntry::as_entry), votes.highest());
                let result = ReadResult { found: found.as_ref(), since: None, known, quorum_info, is_leased: false };
                self.conditional_write(cx, task, conditional, result, out);
            } else if in_memory.is_some_and(|entry| entry.is_large()) {
                answer_large(cx, task.origin, (subject.slot, &subject.key_ref()), subject.options, quorum_info, out);
            } else {
                let hit = deliver_read(task.origin, in_memory.as_ref(), own.served_until(cx.now), quorum_info, out);
                count_get(cx, (subject.hash, subject.options), ReadKind::Get, hit);
            }
            return Ok(());
        }
        if vote.is_some() && held.is_none() {
            // A carried vote for "absent" does not say which versions that replica may have forgotten.
            for at in (0..owners.len()).filter(|at| owners[*at] != *me) {
                votes.targets.set(at, ReadResponse::Unasked);
            }
        }
        if asks_all {
            votes.wait_for_all();
        }
        if careful {
            self.call_deciders(cx, subject, &mut votes);
        }
        let missing = usize::from(need).saturating_sub(usize::from(state.votes(subject.strict)));
        let others = || owners.iter().filter(|owner| *owner != me && !is_passed_over(&cx.view, **owner)).count();
        let wanted = if careful { 0 } else { missing.max(if asks_all { others() } else { 0 }) };
        let read =
            Read { task, started: cx.now.mono, votes, body: None, fetching: None, awaits_write: false, conditional };
        let (id, Operation::Read(read)) = self.requests.park(cx, Operation::Read(read), None) else { unreachable!() };
        if read.conditional.as_ref().is_some_and(|conditional| conditional.change.is_edit()) {
            cx.open_writes.note_deciding(id.index());
        }
        if let Some(bytes) = read.conditional.as_ref().map(|conditional| conditional.change.payload_bytes())
            && bytes >= METERED_BYTES_MIN
        {
            reserve_windows(cx, id, &read.task.subject, bytes);
        }
        let holders = usize::from(needs_holders && !careful && read.ask_holder(cx, id, out));
        let has_asked = read.ask_first(cx, id, wanted.saturating_sub(holders), full, out);
        if has_asked && missing > 0 && vote.is_none() {
            // A vote is missing and on its way, so the verdict is to wait.
            return Ok(());
        }
        let next = read.advance(cx, id, out);
        self.continue_read(cx, id, next, out);
        Ok(())
    }

    /// Carries out the next step of a read.
    #[inline]
    pub(super) fn continue_read(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        next: ReadStep<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        match next {
            ReadStep::Wait => {}
            ReadStep::Answered(None) => self.requests.remove(cx, id),
            next => self.end_read(cx, id, next, out),
        }
    }

    fn end_read(&mut self, cx: &mut Context, id: OperationId, last: ReadStep<'_>, out: &mut dyn ShardOutbox) {
        let Some(Operation::Read(read)) = self.requests.take(cx, id) else { return };
        if read.conditional.as_ref().is_some_and(ConditionalWrite::is_refresh) {
            return self.on_refreshed(cx, &read, last, out);
        }
        let Task { origin, ref subject, .. } = read.task;
        match last {
            ReadStep::Wait | ReadStep::Answered(None) => {}
            ReadStep::Locked => deliver(origin, locked_reply(false), out),
            ReadStep::Answered(Some(entry)) => self.repair(cx, subject, &read.votes, &entry.as_entry(), out),
            ReadStep::Fail { have } => {
                // The missing vote may be that of an owner which decides on the key first.
                if let Some(yielding) = read.conditional.as_ref().filter(|it| it.left_to.is_some())
                    && cx.now.mono < read.task.deadline
                {
                    return self.begin_again(cx, &read.task, yielding, yielding.left_to.as_deref().copied(), out);
                }
                if !read.conditional.as_ref().is_some_and(|it| reject_locked(cx, origin, subject, it, out)) {
                    read.conditional.iter().for_each(|conditional| conditional.give_up_lock(cx, subject, out));
                    let status = Status::Unavailable { need: read.votes.need(), have };
                    answer_failure(cx, origin, status, read.votes.loss.map(Loss::message), false, out);
                }
            }
            ReadStep::End(found, quorum_info) => {
                self.use_result(cx, read, found.as_ref().map(CowEntry::as_entry), quorum_info, out);
            }
        }
    }

    /// Replies with the result of a read, or starts the write that follows it.
    #[inline]
    fn use_result(
        &mut self,
        cx: &mut Context,
        read: Read,
        entry: Option<Entry<'_>>,
        quorum_info: QuorumInfo,
        out: &mut dyn ShardOutbox,
    ) {
        let has_old_votes = read.has_outwaited_decider();
        let Read { mut task, started, votes, conditional, .. } = read;
        let (origin, subject) = (task.origin, &task.subject);
        let is_divergent = matches!(votes.verdict(), Verdict::Decided(Outcome { divergent: true, .. }));
        cx.stats.divergent_reads += u64::from(is_divergent);
        if lacks_cold_value(cx, subject, &votes, entry.as_ref()) {
            return end_without_value(cx, &task, conditional.as_ref(), quorum_info, out);
        }
        let large = entry.filter(|entry| entry.is_large() && entry.is_live(cx.wall()));
        if let Some(large) = large.filter(|large| !catch_up(cx, subject, large)) {
            let holder = holder_ahead(cx, subject, &votes, &large).filter(|_| origin.may_be_forwarded());
            return match (holder, &conditional) {
                (Some(_), Some(conditional)) => self.begin_again(cx, &task, conditional, holder, out),
                (Some(_), None) => self.restart(cx, &task, Op::Get, holder, out),
                (None, _) => {
                    conditional.iter().for_each(|conditional| conditional.give_up_lock(cx, subject, out));
                    on_begun(cx, origin, Err(is_being_joined()), out);
                }
            };
        }
        let Some(conditional) = conditional else {
            if large.is_some() {
                answer_large(cx, origin, (subject.slot, &subject.key_ref()), subject.options, quorum_info, out);
            } else {
                answer_read(cx, origin, subject, entry.filter(|entry| !entry.is_large()).as_ref(), quorum_info, out);
            }
            return entry.iter().for_each(|entry| self.repair(cx, subject, &votes, entry, out));
        };
        if let Some(lock) = conditional.change.lock() {
            return self.grant_lock(cx, &task, (&conditional, lock), (&votes, entry.as_ref(), quorum_info), out);
        }
        if let Some(&decider) = conditional.left_to.as_deref() {
            return self.begin_again(cx, &task, &conditional, Some(decider), out);
        }
        if let Err(refused) = check_alone(cx, subject, &conditional, &votes) {
            return on_begun(cx, origin, Err(refused), out);
        }
        if has_old_votes {
            return self.restart(cx, &task, conditional.op(), None, out);
        }
        // In a new mesh no owner is better linked, so the last hop decides. A request that has met a lock is refused.
        if conditional.has_condition()
            && !conditional.met_lock
            && origin.may_be_forwarded()
            && let Some(decider) = self.better_linked(cx, &votes)
        {
            return self.begin_again(cx, &task, &conditional, Some(decider), out);
        }
        if conditional.has_condition() {
            if self.was_paused_since(started, cx.now.mono) {
                return self.begin_again(cx, &task, &conditional, None, out);
            }
            task.subject.condition_read_ms = Some(cx.now.mono.since(started).as_millis().try_into().unwrap_or(u8::MAX));
        }
        let (subject, known, entry) = (&task.subject, votes.highest(), entry.as_ref());
        let since = written_since(cx, subject, votes.version_known_to(cx.routes.me()), entry, known);
        if !quorum_info.sloppy {
            own_writes::show_own_write(cx, subject, &votes);
        }
        let since = since.as_ref().map(OwnedEntry::as_entry);
        let result = ReadResult { found: entry, since: since.as_ref(), known, quorum_info, is_leased: false };
        self.conditional_write(cx, task, &conditional, result, out);
    }

    /// The deadline of a read has come. It ends with the votes that it has.
    pub(super) fn time_out_read(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(Operation::Read(read)) = self.requests.get_mut(id) else { return };
        let (status, is_refresh) =
            (read.give_up_waiting(cx), read.conditional.as_ref().is_some_and(ConditionalWrite::is_refresh));
        match read.advance(cx, id, out) {
            ReadStep::Wait if is_refresh => self.end_read(cx, id, ReadStep::Fail { have: 1 }, out),
            // No time is left to fetch the value. A value that exists but did not arrive is an error, not a miss.
            ReadStep::Wait => self.fail(cx, id, status, None, false, out),
            next => self.continue_read(cx, id, next, out),
        }
    }
}

/// Whether a member or the local copy has a cold value that is newer than `found`.
#[inline]
pub(super) fn lacks_cold_value(
    cx: &Context,
    subject: &RequestKey,
    votes: &ReadQuorum,
    found: Option<&Entry<'_>>,
) -> bool {
    let own = cx.replica.stub(subject.slot, &subject.key_ref()).map(|(entry, _)| entry.version);
    votes.newest_cold().into_iter().chain(own).any(|cold| found.is_none_or(|found| wins(cold, found.version)))
}

/// Ends a read whose value exists, but was not loaded in time.
#[cold]
fn end_without_value(
    cx: &mut Context,
    Task { origin, subject, .. }: &Task,
    conditional: Option<&ConditionalWrite>,
    quorum_info: QuorumInfo,
    out: &mut dyn ShardOutbox,
) {
    if conditional.is_none() && cx.replica.may_miss_cold(subject.namespace, subject.options.purpose) {
        return answer_read(cx, *origin, subject, None, quorum_info, out);
    }
    conditional.iter().for_each(|conditional| conditional.give_up_lock(cx, subject, out));
    refuse_not_loaded(cx, *origin, &subject.key_ref(), out);
}

#[inline]
fn quorum_info_of(outcome: &Outcome, subject: &RequestKey, epoch: u64) -> QuorumInfo {
    QuorumInfo {
        acks: outcome.acks,
        fallbacks: outcome.fallbacks,
        epoch,
        sloppy: outcome.sloppy,
        degraded: subject.degraded,
        warming: outcome.warming,
        stale: outcome.sloppy,
        superseded: false,
        cut_off: false,
    }
}
