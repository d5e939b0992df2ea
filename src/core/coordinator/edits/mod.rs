//! Runs edits through the commit (commit/README.md). An *edit* is a write of one key that depends on its value.
//!
//! The edits of a key wait in its *turn*. Those that wait together run as one group, on this node's copy, and their
//! effect is one attempt. After a conflict the turn reads a quorum, and runs them again.
//!
//! - this file: the turns, and what each does next
//! - `routing`: which requests use the commit, and which node proposes them
//! - `minority`: when an edit may run without the commit
//! - `group`: runs the edits, and proposes their effect
//! - `outcome`: writes a committed effect and replies, or goes on after an abort
//! - `retries`: repeats a forwarded edit at another owner
//! - `parts`, `part_keys`, `long_effects`: the parts of transactions, which need no turn
//!
//! Invariants:
//! - A turn has one read, attempt or write at a time. So no attempt builds on an uncommitted one.
//! - Its edits run in their order of arrival.
//! - An edit gets an error without `maybe_applied` only while no attempt with it is open.

mod group;
mod long_effects;
mod minority;
mod outcome;
mod part_keys;
mod parts;
mod retries;
mod routing;

pub(super) use minority::{check_alone, check_lowered, is_cut_off};
pub(super) use outcome::without_commit;
pub(super) use parts::is_resolve_id;
pub(super) use routing::{Standing, knows_commit, part_quorum};

use super::Coordinator;
use super::admission::{not_loaded, on_begun};
use super::conditional::ReadResult;
use super::conditional::evaluation::Answer;
use super::large::{catch_up, holder_ahead, is_being_joined};
use super::read::{Read, ReadStep, lacks_cold_value};
use super::reply::{CowEntry, answer_failure};
use super::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Task, refused};
use crate::commit::Commit;
use crate::context::Context;
use crate::context::gate::lock_table::LockTable;
use crate::context::incomplete::Loss;
use crate::context::ledger::Account;
use crate::id::{KeyHash, NodeId};
use crate::limits::READ_TIMEOUT;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::rng::Rng;
use crate::storage::{LocalCopy, Lookup, NamespaceSlot};
use crate::time::Mono;
use crate::transaction::RETRY_WHEN_UNLOCKED;
use crate::value::Version;
use crate::wire::client::{Condition, QuorumInfo, Status};
use crate::wire::commit::RequestNumbers;
use crate::wire::peer::KeyRef;
use group::Basis;
use parts::OpenPart;
use routing::Contention;
use std::collections::VecDeque;
use std::time::Duration;

/// The memory of an edit beside its key and payload. It covers a turn and an attempt of its own.
const EDIT_BYTES: u64 = 1_280;
/// Deadlines pass up to this much early, so that one pass over the turns serves many of them.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Marks an edit that has timed out while its attempt is open.
const TIMED_OUT: Mono = Mono(u64::MAX);

/// An edit that waits for its reply.
#[derive(Debug)]
struct Edit {
    task: Task,
    write: ConditionalWrite,
    /// The attempts with it that have aborted.
    aborts: u8,
    /// Its reply, if the current attempt commits.
    answer: Option<Answer>,
    /// The reply of an earlier attempt that another voter has reported.
    repeated: Option<Box<[u8]>>,
    /// The memory that it is charged for.
    bytes: u64,
}

impl Edit {
    /// Frees its memory.
    fn release(self, cx: &mut Context) -> (Task, ConditionalWrite, Option<Answer>) {
        cx.ledger.subtract(Account::RequestHeap, self.bytes);
        (self.task, self.write, self.answer)
    }

    /// Ends an edit that no attempt can commit.
    fn refuse(self, cx: &mut Context, Refused(status, text): &Refused, out: &mut dyn ShardOutbox) {
        let origin = self.release(cx).0.origin;
        cx.stats.overloaded += u64::from(matches!(status, Status::Overloaded { .. }));
        answer_failure(cx, origin, *status, Some(text), false, out);
    }
}

/// What a turn waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The end of another node's intent, or nothing.
    #[default]
    Idle,
    /// The read of a quorum.
    Reading,
    /// The outcome of its attempt.
    Voting,
    /// The W votes for the write of its committed effect.
    Storing,
}

/// The edits of one key hash.
#[derive(Debug, Default)]
struct Turn {
    phase: Phase,
    edits: VecDeque<Edit>,
    /// The number of edits in the current attempt. They come first.
    running: usize,
    /// The last attempt has aborted, so the local copy may be behind.
    is_stale: bool,
    /// Its first edit arrived before its read began, so that read confirms the state for it.
    is_read_for_first: bool,
}

/// The coordinator's state for edits.
#[derive(Debug)]
pub(super) struct Edits {
    commit: Commit,
    turns: LockTable<Turn>,
    parts: LockTable<OpenPart>,
    /// The turns that may go on, once the requests that have waited at their keys are resumed.
    ready: Vec<KeyHash>,
    /// No edit reaches its deadline before this time.
    due: Option<Mono>,
    contention: Contention,
    numbers: RequestNumbers,
}

impl Edits {
    pub(super) fn new(cx: &Context) -> Self {
        let (commit, turns, parts, contention) = Default::default();
        let label = format!("requests of {} at shard {}", cx.config.actor.0, cx.config.shard.0);
        let numbers = RequestNumbers::new(Rng::fork(cx.config.seed, &label).next());
        Self { commit, turns, parts, ready: Vec::new(), due: None, contention, numbers }
    }

    /// The requests of all edits and parts.
    fn tasks(&self) -> impl Iterator<Item = &Task> {
        let edits = self.turns.iter().flat_map(|(_, turn)| &turn.edits).map(|edit| &edit.task);
        edits.chain(self.parts.iter().map(|(_, part)| &part.task))
    }

    /// Whether a part that has committed at or before `since` is still on its way to a voter.
    pub(super) fn has_delivery_since(&self, since: Mono) -> bool {
        self.commit.delivery_times().any(|began| began <= since)
    }

    /// The number of edits that wait, and have not timed out.
    pub(super) fn len(&self) -> usize {
        self.tasks().filter(|task| task.deadline != TIMED_OUT).count()
    }

    /// Whether a caller waits for an edit.
    pub(super) fn has_callers(&self) -> bool {
        self.tasks().any(|task| task.origin != Origin::Nobody)
    }

    pub(super) fn next_due(&self) -> Option<Mono> {
        self.due.into_iter().chain(self.commit.next_due()).min()
    }

    /// A client's link has closed. Its edits still run, without a reply.
    pub(super) fn on_caller_lost(&mut self, link: u64) {
        let edits = self.turns.values_mut().flat_map(|turn| &mut turn.edits).map(|edit| &mut edit.task);
        for task in edits.chain(self.parts.values_mut().map(|part| &mut part.task)) {
            if task.origin.is_of_link(link) {
                task.origin = Origin::Nobody;
            }
        }
    }

    fn turn(&mut self, hash: KeyHash) -> &mut Turn {
        self.turns.get_mut(hash).expect("a turn ends only while it is idle")
    }
}

impl Coordinator {
    /// Adds an edit to the turn of its key. `is_leased`: a read lease confirms the local entry.
    pub(super) fn join_turn(
        &mut self,
        cx: &mut Context,
        mut task: Task,
        (write, is_leased): (ConditionalWrite, bool),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (hash, bytes) =
            (task.subject.hash, EDIT_BYTES + (task.subject.key.len() + write.change.payload_bytes()) as u64);
        cx.ledger.post(Account::RequestReserve, 0);
        let of_client = task.subject.options.id.filter(|_| matches!(task.origin, Origin::Caller(_)));
        if of_client.is_some_and(|id| !self.edits.commit.admits_sender(cx, id)) {
            return Err(without_commit());
        }
        if !cx.may_buffer(bytes) {
            return Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many requests are in flight here"));
        }
        cx.ledger.add(Account::RequestHeap, bytes);
        // An earlier end would leave the outcome unknown, and the client cannot repeat the edit.
        task.deadline = task.subject.limit;
        self.edits.due = Some(self.edits.due.map_or(task.deadline, |due| due.min(task.deadline)));
        let turn = self.edits.turns.get_or_insert_with(hash, || {
            cx.in_use().enter(hash);
            Turn::default()
        });
        turn.edits.push_back(Edit { task, write, aborts: 0, answer: None, repeated: None, bytes });
        if turn.edits.len() == 1 {
            self.advance_turn(cx, hash, is_leased, out);
        }
        Ok(())
    }

    /// Begins the next read or attempt of an idle turn, or ends the turn.
    fn advance_turn(&mut self, cx: &mut Context, hash: KeyHash, is_leased: bool, out: &mut dyn ShardOutbox) {
        while let Some(turn) = self.edits.turns.get(hash).filter(|turn| turn.phase == Phase::Idle) {
            let Some(first) = turn.edits.front() else { return drop(self.end_turn(cx, hash)) };
            let subject = &first.task.subject;
            let standing = self.standing(cx, subject);
            if standing == Standing::Unable {
                return self.leave_turn(cx, hash, None, out);
            }
            if cx.intents.covering(hash).is_some() {
                return;
            }
            let own = (standing == Standing::Connected && !turn.is_stale).then(|| own_copy(cx, subject)).flatten();
            let Some((found, known)) = own else {
                self.start_refresh(cx, hash, out);
                continue;
            };
            let found = found.as_ref().map(CowEntry::as_entry);
            let result = ReadResult {
                found: found.as_ref(),
                since: None,
                known,
                quorum_info: QuorumInfo::default(),
                is_leased: false,
            };
            self.run_group(cx, hash, &Basis { result, newest: None, is_confirmed: is_leased }, out);
        }
    }

    /// Removes an idle turn, and returns its edits.
    fn end_turn(&mut self, cx: &Context, hash: KeyHash) -> VecDeque<Edit> {
        let turn = self.edits.turns.remove(hash).expect("the caller has found it");
        debug_assert!(turn.phase == Phase::Idle && turn.running == 0, "no outcome is left without its turn");
        cx.in_use().leave(hash);
        turn.edits
    }

    /// Starts all edits of an idle turn again, at `proposer` if they can be forwarded.
    fn leave_turn(&mut self, cx: &mut Context, hash: KeyHash, proposer: Option<NodeId>, out: &mut dyn ShardOutbox) {
        for edit in self.end_turn(cx, hash) {
            let (task, write, _) = edit.release(cx);
            self.restart(cx, &task, write.op(), proposer, out);
        }
    }

    /// Refuses the first `count` edits of an idle turn.
    fn refuse_edits(
        &mut self,
        cx: &mut Context,
        (hash, count): (KeyHash, usize),
        why: &Refused,
        out: &mut dyn ShardOutbox,
    ) {
        let edits = &mut self.edits.turn(hash).edits;
        edits.drain(..count.min(edits.len())).for_each(|edit| edit.refuse(cx, why, out));
    }

    /// Reads a quorum for the first edit of a turn. That read waits at the intents and locks of other owners.
    fn start_refresh(&mut self, cx: &mut Context, hash: KeyHash, out: &mut dyn ShardOutbox) {
        let turn = self.edits.turn(hash);
        let subject = turn.edits[0].task.subject.clone();
        if let Err(refused) = self.admit(cx, subject.key.len() as u64, 0) {
            return self.refuse_edits(cx, (hash, 1), &refused, out);
        }
        let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
        let route = cx.route(rules, subject.partition).expect("a proposer is a member");
        let need = cx.voters(rules, subject.partition).expect("a proposer is an owner").acks();
        let task = Task { origin: Origin::Nobody, deadline: cx.now.mono + READ_TIMEOUT, subject };
        let refresh = ConditionalWrite::new(ConditionalOp::Refresh, Condition::Always);
        let turn = self.edits.turn(hash);
        (turn.phase, turn.is_read_for_first) = (Phase::Reading, true);
        let begun = self.start_read(cx, &route, task, (need, None), Some(refresh), out);
        on_begun(cx, Origin::Nobody, begun, out);
    }

    /// The read of a turn has ended.
    pub(super) fn on_refreshed(
        &mut self,
        cx: &mut Context,
        read: &Read,
        last: ReadStep<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (subject, votes) = (&read.task.subject, &read.votes);
        let (hash, turn) = (subject.hash, self.edits.turn(subject.hash));
        debug_assert_eq!(turn.phase, Phase::Reading);
        turn.phase = Phase::Idle;
        let is_for_first = turn.edits.front().is_some_and(|edit| edit.task.subject.key_ref() == subject.key_ref());
        self.edits.ready.push(hash);
        let standing = self.standing(cx, subject);
        if !is_for_first || standing == Standing::Unable {
            return;
        }
        let unavailable = |have| {
            let text = votes.loss.map_or("too few owners of the key have answered: retry", Loss::message);
            refused(Status::Unavailable { need: votes.need(), have }, text)
        };
        let (found, quorum_info) = match last {
            _ if read.conditional.as_ref().is_some_and(|it| it.met_lock) => {
                let why = refused(
                    Status::Overloaded { retry_after_ms: RETRY_WHEN_UNLOCKED },
                    "a transaction has locked the key",
                );
                // A refusal would leave the outcome of a retry unknown, so it reads again.
                let is_retry = |edit: &Edit| matches!(edit.task.origin, Origin::Retry { .. });
                let turn = self.edits.turn(hash);
                let (retries, others): (VecDeque<_>, _) =
                    std::mem::take(&mut turn.edits).into_iter().partition(is_retry);
                (turn.edits, turn.is_stale) = (retries, true);
                return others.into_iter().for_each(|edit| edit.refuse(cx, &why, out));
            }
            ReadStep::End(found, quorum_info) if standing == Standing::Connected => (found, quorum_info),
            ReadStep::Fail { have } => return self.refuse_edits(cx, (hash, usize::MAX), &unavailable(have), out),
            _ => return self.refuse_edits(cx, (hash, usize::MAX), &unavailable(1), out),
        };
        let found = found.as_ref().map(CowEntry::as_entry);
        if lacks_cold_value(cx, subject, votes, found.as_ref()) {
            return self.refuse_edits(cx, (hash, 1), &not_loaded(cx, subject.namespace, hash), out);
        }
        let large = found.filter(|entry| entry.is_large() && entry.is_live(cx.wall()));
        if let Some(large) = large.filter(|large| !catch_up(cx, subject, large)) {
            let may_leave = self.edits.turn(hash).edits.iter().all(|edit| edit.task.origin.may_be_forwarded());
            return match holder_ahead(cx, subject, votes, &large).filter(|_| may_leave) {
                Some(holder) => self.leave_turn(cx, hash, Some(holder), out),
                None => self.refuse_edits(cx, (hash, usize::MAX), &is_being_joined(), out),
            };
        }
        if cx.intents.covering(hash).is_some() {
            return;
        }
        self.edits.turn(hash).is_stale = false;
        let (found, known) = (found.as_ref(), votes.highest());
        let result = ReadResult { found, since: None, known, quorum_info, is_leased: false };
        let is_confirmed = !quorum_info.sloppy && self.edits.turn(hash).is_read_for_first;
        let newest = Some(votes.newest().unwrap_or_default());
        self.run_group(cx, hash, &Basis { result, newest, is_confirmed }, out);
    }

    /// Whether `run_turns` has work.
    #[inline]
    pub(crate) fn has_ready_turns(&self, cx: &Context) -> bool {
        !self.edits.ready.is_empty() || cx.intents.has_committed()
    }

    /// Ends the intents whose committed entries have arrived.
    pub(crate) fn end_committed(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        self.with_commit(cx, out, |commit, cx, _| commit.end_committed(cx));
    }

    /// Lets the ready turns go on. Call it after the requests that have waited at their keys, so that a busy key
    /// starves no read.
    pub(crate) fn run_turns(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        while let Some(hash) = self.edits.ready.pop() {
            self.advance_turn(cx, hash, false, out);
        }
    }

    /// Calls the commit, and takes the outcomes of the attempts that this ends.
    pub(crate) fn with_commit(
        &mut self,
        cx: &mut Context,
        out: &mut dyn ShardOutbox,
        call: impl FnOnce(&mut Commit, &mut Context, &mut dyn ShardOutbox),
    ) {
        call(&mut self.edits.commit, cx, out);
        while let Some((hash, outcome)) = self.edits.commit.next_ended() {
            self.on_outcome(cx, hash, outcome, out);
        }
        while let Some((hash, event)) = self.edits.commit.next_part_event() {
            self.on_part_event(cx, hash, event, out);
        }
        let Edits { commit, turns, ready, .. } = &mut self.edits;
        ready.extend(commit.take_freed().filter(|hash| turns.get(*hash).is_some()));
    }

    /// Runs the commit's timers, and fails the edits whose deadlines have come.
    pub(super) fn on_edit_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        self.with_commit(cx, out, Commit::on_timeout);
        if self.edits.due.is_none_or(|due| due > cx.now.mono) {
            return;
        }
        let time = cx.now.mono + TIMER_SLACK;
        let is_over = |edit: &Edit| edit.task.deadline <= time;
        for hash in self.edits.turns.hashes(|turn| turn.edits.iter().any(is_over)) {
            let turn = self.edits.turn(hash);
            turn.is_read_for_first &= !turn.edits.front().is_some_and(is_over);
            for edit in turn.edits.iter_mut().take(turn.running).filter(|edit| is_over(edit)) {
                // The edit stays in its attempt, but runs in no other.
                (edit.task.deadline, edit.aborts) = (TIMED_OUT, u8::MAX);
                let origin = std::mem::replace(&mut edit.task.origin, Origin::Nobody);
                answer_failure(cx, origin, Status::Unknown, None, true, out);
            }
            let why = refused(
                Status::Unavailable { need: 0, have: 0 },
                "an earlier write of the key is still undecided: retry",
            );
            for edit in turn.edits.split_off(turn.running) {
                if is_over(&edit) { edit.refuse(cx, &why, out) } else { turn.edits.push_back(edit) }
            }
            self.edits.ready.push(hash);
        }
        self.time_out_parts(cx, time, out);
        self.edits.due = self.edits.tasks().map(|task| task.deadline).filter(|deadline| *deadline != TIMED_OUT).min();
    }
}

/// The local entry of a key, and the newest version that this copy holds or has forgotten. `None`: another owner may
/// hold a value that this one has lost, so the voters would object.
fn own_copy(cx: &mut Context, subject: &RequestKey) -> Option<(Option<CowEntry<'static>>, Version)> {
    let (slot, key) = (subject.slot, subject.key_ref());
    match cx.replica.read(&cx.hints, slot, &key).found {
        LocalCopy::Entry(entry) => Some((Some(CowEntry::copy_of(&entry)), entry.version)),
        LocalCopy::Cold(_) => None,
        LocalCopy::Absent { forgotten } => (!may_have_lost(cx, slot, &key)).then_some((None, forgotten)),
    }
}

/// Whether this copy may have evicted or lost the entry of a key that it lacks.
fn may_have_lost(cx: &Context, slot: NamespaceSlot, key: &KeyRef<'_>) -> bool {
    cx.replica.watermarks(slot, key.hash.partition(cx.config.partitions)).evicted > cx.replica.flushed(slot)
        || matches!(cx.replica.peek(slot, key.hash, key.key), Lookup::Ghost(_))
        || cx.loss_at(key.namespace, key.hash).is_some()
}
