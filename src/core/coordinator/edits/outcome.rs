//! Ends the attempt of a turn: writes a committed effect and replies, or goes on after an abort.
//!
//! A committed effect is an ordinary write, with its hints, fallbacks and disks. Its copies name the attempt in place
//! of the value. The replies wait for that write only if the intents are not enough for them.

use super::group::{needs_copies, repeat_reply, worth};
use super::{Edit, Phase};
use crate::commit::{Commit, Outcome};
use crate::context::gate::intents::WriteIntent;
use crate::context::routes::Route;
use crate::context::{Context, Stored};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::on_begun;
use crate::coordinator::reply::{answer_failure, deliver};
use crate::coordinator::request::{Refused, RequestKey, Task, refused};
use crate::coordinator::write::{NewWrite, OWNERS_FULL};
use crate::id::KeyHash;
use crate::limits::WRITE_TIMEOUT;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::value::Entry;
use crate::wire::client::Status;
use crate::wire::commit::{Objection, ReplyRecord, committed_patch};

/// An edit is refused after so many aborted attempts. Its client then retries with a backoff.
const ABORTS_MAX: u8 = 8;

/// The refusal of a request whose sender may retry it, if it cannot use the commit. It would leave no reply record.
pub(in crate::coordinator) fn without_commit() -> Refused {
    refused(Status::Unavailable { need: 0, have: 0 }, "too few owners of the key can vote: retry")
}

/// The refusal of an attempt that the voters have no memory for.
pub(super) fn lacks_memory(cx: &mut Context, subject: &RequestKey, objection: Objection) -> Refused {
    match objection {
        Objection::TooLarge => {
            refused(Status::TooLarge, "key and value are too large for the memory limit of an owner")
        }
        _ => Refused(Status::OutOfMemory, cx.replica.out_of_memory(subject.slot, OWNERS_FULL)),
    }
}

impl Coordinator {
    pub(super) fn on_outcome(&mut self, cx: &mut Context, hash: KeyHash, outcome: Outcome, out: &mut dyn ShardOutbox) {
        debug_assert_eq!(self.edits.turn(hash).phase, Phase::Voting);
        match outcome {
            Outcome::Committed { intent, acks, has_laggard } => {
                self.on_committed(cx, hash, intent, (acks, has_laggard), out)
            }
            Outcome::Aborted(objection) => self.on_aborted(cx, hash, objection, out),
            Outcome::Repeated(record) => {
                let turn = self.edits.turn(hash);
                for ReplyRecord { id, reply } in ReplyRecord::all(&record) {
                    let is_it = |edit: &Edit| edit.task.subject.options.id.is_some_and(|own| own.is_same(&id));
                    let Some(at) = turn.edits.iter().take(turn.running).position(is_it) else { continue };
                    // The read after this abort brings the effect here.
                    if needs_copies(cx, &turn.edits[at].task.subject) {
                        turn.edits[at].repeated = Some(reply.into());
                    } else if let Some(edit) = turn.edits.remove(at) {
                        turn.running -= 1;
                        let origin = edit.release(cx).0.origin;
                        repeat_reply(cx, origin, reply, None, out);
                    }
                }
                self.on_aborted(cx, hash, Objection::Conflict, out);
            }
            Outcome::Unknown => self.answer_running(cx, hash, &Err((Status::Unknown, None)), out),
        }
    }

    fn on_committed(
        &mut self,
        cx: &mut Context,
        hash: KeyHash,
        intent: Option<WriteIntent>,
        (acks, has_laggard): (u8, bool),
        out: &mut dyn ShardOutbox,
    ) {
        let turn = self.edits.turn(hash);
        let subject = turn.edits[0].task.subject.clone();
        let quorum_info = worth(cx, &subject, acks);
        let Some(intent) = intent else {
            (turn.phase, turn.is_stale) = (Phase::Idle, false);
            for edit in Vec::from_iter(turn.edits.drain(..std::mem::take(&mut turn.running))) {
                let (task, _, answer) = edit.release(cx);
                self.reply_unchanged(cx, task, None, &answer.expect("it has run"), quorum_info, out);
            }
            return;
        };
        // A flush has come after the commit.
        if intent.effects().all(|(_, effect, _)| effect.version <= cx.replica.flushed(subject.slot)) {
            Commit::finish(cx, hash, &intent, out);
            return self.answer_running(cx, hash, &Ok(quorum_info), out);
        }
        let waits = has_laggard || subject.write > acks || cx.replica.ack_of(subject.namespace).is_durable();
        let origin = if waits { Origin::Turn(hash) } else { Origin::Nobody };
        turn.phase = Phase::Storing;
        let written = self.write_committed(cx, (origin, subject), &intent, out);
        on_begun(cx, Origin::Nobody, Ok(()), out);
        match written {
            Ok(()) if waits => {}
            Ok(()) => self.answer_running(cx, hash, &Ok(quorum_info), out),
            Err(Refused(status, text)) => {
                Commit::finish(cx, hash, &intent, out);
                let is_kept = !waits && matches!(status, Status::Overloaded { .. } | Status::NotOwner);
                self.answer_running(
                    cx,
                    hash,
                    &if is_kept { Ok(quorum_info) } else { Err((status, Some(text.into()))) },
                    out,
                );
            }
        }
    }

    /// Stores the effect of a committed intent, and sends it to the other owners.
    fn write_committed(
        &mut self,
        cx: &mut Context,
        (origin, subject): (Origin, RequestKey),
        intent: &WriteIntent,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let ((key, effect, base), slot) = (intent.effects().next().expect("it has one"), subject.slot);
        let route = self.route_of_effect(cx, &subject, &effect)?;
        // A plain write or a repair may have changed the copy since the attempt began.
        if cx.replica.version_of(slot, &key).is_some_and(|held| held > base) {
            cx.store_effect(slot, &key, &effect, intent.attempt);
        }
        let (patch, deadline) = (committed_patch(intent.attempt), cx.now.mono + WRITE_TIMEOUT);
        let new = NewWrite::committed(&effect, Some(&patch));
        let copies = u8::try_from(route.owners.len()).expect("at most COPIES_MAX");
        let (write, limit) = (subject.votes_among(copies), subject.limit.max(deadline));
        let subject = RequestKey { conditional: true, copies, write, limit, ..subject };
        self.start_write(cx, &route, Task { origin, subject, deadline }, new, out)?;
        cx.replica.note_new_run(slot, &key, &effect, base);
        Ok(())
    }

    /// Admits the write of a committed effect, and returns its owners.
    pub(super) fn route_of_effect(
        &self,
        cx: &mut Context,
        subject: &RequestKey,
        effect: &Entry<'_>,
    ) -> Result<Route, Refused> {
        let route = cx.replica.live_rules(subject.namespace).and_then(|rules| cx.route(rules, subject.partition));
        let route = route.filter(|route| route.is_owner() && route.owners.len() >= usize::from(subject.copies));
        let route = route.ok_or_else(|| refused(Status::NotOwner, "the layout changed while the request ran"))?;
        self.admit(cx, (subject.key.len() + if effect.is_large() { effect.body.len() } else { 0 }) as u64, 0)?;
        Ok(route)
    }

    /// The write of a committed effect has its W votes, or has failed.
    pub(crate) fn on_stored(&mut self, cx: &mut Context, hash: KeyHash, stored: &Stored, out: &mut dyn ShardOutbox) {
        if self.edits.turns.get(hash).is_none() {
            return self.on_part_written(cx, hash, stored, out);
        }
        debug_assert_eq!(self.edits.turn(hash).phase, Phase::Storing);
        self.answer_running(cx, hash, stored, out);
        self.edits.ready.push(hash);
    }

    /// Replies to the edits of an attempt that has committed, or may have.
    fn answer_running(&mut self, cx: &mut Context, hash: KeyHash, stored: &Stored, out: &mut dyn ShardOutbox) {
        let turn = self.edits.turn(hash);
        turn.phase = Phase::Idle;
        for edit in turn.edits.drain(..std::mem::take(&mut turn.running)) {
            let (Task { origin, .. }, _, answer) = edit.release(cx);
            let answer = answer.expect("it has run");
            cx.stats.errors += u64::from(stored.is_ok() && answer.is_error());
            match stored {
                Ok(worth) => deliver(origin, answer.reply(*worth), out),
                Err((status, text)) => answer_failure(cx, origin, *status, text.as_deref(), true, out),
            }
        }
    }

    fn on_aborted(&mut self, cx: &mut Context, hash: KeyHash, objection: Objection, out: &mut dyn ShardOutbox) {
        let turn = self.edits.turn(hash);
        let running = std::mem::take(&mut turn.running);
        (turn.phase, turn.is_stale) = (Phase::Idle, true);
        let Some(subject) = turn.edits.front().map(|edit| edit.task.subject.clone()) else { return };
        let why = match objection {
            Objection::Conflict => return self.on_conflict(cx, &subject, running, out),
            Objection::Unready => return self.fall_back(cx, hash, running, out),
            Objection::OtherView => {
                refused(Status::NotOwner, "the owners of the key have other layouts or clocks: retry")
            }
            Objection::Full | Objection::TooLarge => lacks_memory(cx, &subject, objection),
        };
        self.refuse_edits(cx, (hash, running), &why, out);
    }

    /// Leaves the edits of this node's clients to the first live owner. The others run here again.
    fn on_conflict(&mut self, cx: &mut Context, subject: &RequestKey, running: usize, out: &mut dyn ShardOutbox) {
        self.edits.contention.note(subject.hash, cx.now.mono);
        let (has_better, mut leaving) = (self.has_better_proposer(cx, subject), Vec::new());
        let edits = &mut self.edits.turn(subject.hash).edits;
        for (at, mut edit) in std::mem::take(edits).into_iter().enumerate() {
            edit.aborts = edit.aborts.saturating_add((at < running).into());
            if edit.aborts >= ABORTS_MAX {
                let why =
                    refused(Status::Overloaded { retry_after_ms: 5 }, "other writes of the key came first: retry");
                edit.refuse(cx, &why, out);
            } else if has_better && edit.task.origin.is_local() {
                leaving.push(edit);
            } else {
                edits.push_back(edit);
            }
        }
        for edit in leaving {
            let (task, write, _) = edit.release(cx);
            self.restart(cx, &task, write.op(), None, out);
        }
    }

    /// Too few owners are ready to vote. The first `count` edits run without the commit.
    fn fall_back(&mut self, cx: &mut Context, hash: KeyHash, count: usize, out: &mut dyn ShardOutbox) {
        for edit in Vec::from_iter(self.edits.turn(hash).edits.drain(..count)) {
            let is_over = edit.aborts >= ABORTS_MAX;
            let (mut task, write, _) = edit.release(cx);
            let (origin, subject) = (task.origin, &task.subject);
            let route = cx.replica.live_rules(subject.namespace).and_then(|rules| cx.route(rules, subject.partition));
            let route =
                route.filter(|route| route.owners.contains(&route.me) && subject.options.id.is_none() && !is_over);
            let begun = route.ok_or_else(without_commit).and_then(|route| {
                self.admit(cx, task.subject.key.len() as u64, write.change.payload_bytes() as u64)?;
                let read = task.subject.read_asked.min(u8::try_from(route.owners.len()).expect("at most COPIES_MAX"));
                (task.deadline, task.subject.commits) = (task.deadline.min(cx.now.mono + WRITE_TIMEOUT), false);
                self.start_read(cx, &route, task, (read, None), Some(write), out)
            });
            on_begun(cx, origin, begun, out);
        }
    }
}
