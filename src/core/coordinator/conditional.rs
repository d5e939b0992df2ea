//! Conditional writes: checks the condition on the result of a quorum read, and writes (coordinator/README.md,
//! "Conditional writes").
//!
//! `primary` chooses the node that decides. A write that meets another decision during its read starts again.

pub(super) mod evaluation;
mod merge_rules;

use super::Coordinator;
use super::admission::{expiry_in, on_begun, reject_late};
use super::derived::ReadProof;
use super::large::{InBTree, is_being_joined, with_btree};
use super::mutation::MutationInput;
use super::mutation::evaluate_mutation;
use super::reply::{count_lookup, deliver, deliver_found, locked_reply};
use super::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Task, refused};
use super::timeouts::WRITE_BYTES;
use super::transactions::locks::unlock;
use super::transactions::steps::{evaluate_apply, merge_found};
use super::write::{Expiry, NewWrite};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::id::NodeId;
use crate::intent::Classified;
use crate::limits::{BULK_BYTES_MIN, METERED_BYTES_MIN};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::region::Cause;
use crate::replica::{Advance, Stamp};
use crate::storage::{LocalCopy, Lookup, is_flushed};
use crate::value::crdt::counted;
use crate::value::field_expiry::is_read_of;
use crate::value::join::wins;
use crate::value::merge_rules::{MergeTime, string};
use crate::value::patch::Patch;
use crate::value::{Body, Entry, Kind, MutationResult, OwnedEntry, Version};
use crate::wire::client::{Condition, Op, QuorumInfo, ReplyBody, Request, Status, Ttl};
use evaluation::{Answer, Change, Draft, Evaluation};

/// Rejects a string that starts with the marker of a typed value. Nodes would treat it as one, and merge it with the
/// previous value.
pub(super) fn check_plain(value: &[u8]) -> Result<(), Refused> {
    match Kind::of_value(value) {
        None => Ok(()),
        Some(_) => Err(refused(
            Status::Invalid,
            "the value begins like a hash, set or counter: change those by their own calls",
        )),
    }
}

/// The bytes that a conditional write of `value` stores. A client may read a typed value and write it back, perhaps
/// with another expiry; the value keeps its type. A counter is read as text, and a hash without its expiries.
fn plain<'a>(live: Option<&Entry<'a>>, value: &'a [u8]) -> Result<&'a [u8], Refused> {
    if let Some(Entry { body: Body::Value(held), .. }) = live
        && (*held == value
            || is_read_of(value, held)
            || counted(held).is_some_and(|number| number.to_string().as_bytes() == value))
    {
        return Ok(held);
    }
    check_plain(value).map(|()| value)
}

/// The result of the quorum read that precedes a conditional write.
#[derive(Clone, Copy)]
pub(super) struct ReadResult<'a> {
    /// The newest entry of the quorum.
    pub(super) found: Option<&'a Entry<'a>>,
    /// A newer entry that this node wrote after the read began.
    pub(super) since: Option<&'a Entry<'a>>,
    /// The newest version that the quorum holds or may have forgotten.
    pub(super) known: Version,
    pub(super) quorum_info: QuorumInfo,
    /// No other owner was asked, because of a lease.
    pub(super) is_leased: bool,
}

impl ConditionalWrite {
    /// Whether it asks for a lock.
    pub(super) fn is_lock(&self) -> bool {
        self.change.lock().is_some()
    }

    /// The request as it has arrived.
    pub(super) fn op(&self) -> Op<'_> {
        match &self.change {
            ConditionalOp::Put { value, ttl } => Op::Put { value, ttl: *ttl, condition: self.condition },
            ConditionalOp::Delete => Op::Delete { condition: self.condition },
            ConditionalOp::Touch { ttl } => Op::Touch { ttl: *ttl },
            ConditionalOp::Mutate { mutation, new_ttl } => Op::of_mutation(mutation, *new_ttl),
            ConditionalOp::Step { step, .. } => Op::Transact { step },
            ConditionalOp::Refresh => Op::Get,
        }
    }

    /// Releases the lock that its read has taken, if it is a step with one.
    pub(super) fn give_up_lock(&self, cx: &mut Context, subject: &RequestKey, out: &mut dyn ShardOutbox) {
        self.change.lock().into_iter().for_each(|lock| unlock(cx, subject, lock.id, out));
    }
}

impl Coordinator {
    /// Runs a conditional write after its quorum read: checks the condition, and writes.
    pub(super) fn conditional_write(
        &mut self,
        cx: &mut Context,
        task: Task,
        conditional: &ConditionalWrite,
        result: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, &task.subject);
        // The deadline may have passed during the read, or while this process was paused.
        if reject_late(cx, origin, subject.options, out) || reject_locked(cx, origin, subject, conditional, out) {
            return;
        }
        match with_btree(cx, subject, conditional, &result) {
            InBTree::No => self.decide(cx, task, conditional, result, out),
            InBTree::Yes(own) => {
                let own = own.as_ref().map(OwnedEntry::as_entry);
                self.decide(cx, task, conditional, ReadResult { found: own.as_ref(), since: None, ..result }, out);
            }
            InBTree::NotYet => on_begun(cx, origin, Err(is_being_joined()), out),
        }
    }

    /// Checks the condition of a write on the result of its read, and writes.
    fn decide(
        &mut self,
        cx: &mut Context,
        task: Task,
        conditional: &ConditionalWrite,
        result: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        if let ConditionalOp::Step { step, .. } = &conditional.change {
            return self.decide_step(cx, task, conditional, step, result, out);
        }
        let evaluation = self.evaluate(cx, &task.subject, conditional, result, None);
        let cause = if conditional.condition == Condition::IfAbsent { Cause::Fill } else { Cause::Write };
        cx.export(Cause::Write);
        self.carry_out(cx, task, conditional, (evaluation, result), out);
        cx.export(cause);
    }

    /// Writes the change of an evaluation, or replies without one.
    pub(super) fn carry_out(
        &mut self,
        cx: &mut Context,
        task: Task,
        conditional: &ConditionalWrite,
        (evaluation, result): (Result<Evaluation, Refused>, ReadResult<'_>),
        out: &mut dyn ShardOutbox,
    ) {
        match evaluation {
            Ok(Evaluation::Change(mut change)) => self.write_decided(cx, task, Ok(change.write()), out),
            Ok(Evaluation::Unchanged(answer)) if conditional.change.is_query() => {
                let body = answer.reply(result.quorum_info).body;
                let is_hit = matches!(body, ReplyBody::Value { version, .. } if version != Version::ZERO);
                count_lookup(cx, task.subject.hash, ReadKind::Query, is_hit);
                deliver_found(task.origin, body, result.quorum_info, out);
            }
            Ok(Evaluation::Unchanged(answer)) => {
                self.reply_unchanged(cx, task, result.found, &answer, result.quorum_info, out)
            }
            Err(refused) => on_begun(cx, task.origin, Err(refused), out),
        }
    }

    /// Replies to a write that has changed nothing. `found` is the entry that it has seen.
    pub(super) fn reply_unchanged(
        &mut self,
        cx: &mut Context,
        task: Task,
        found: Option<&Entry<'_>>,
        answer: &Answer,
        quorum_info: QuorumInfo,
        out: &mut dyn ShardOutbox,
    ) {
        cx.stats.errors += u64::from(answer.is_error());
        self.reply_after_holders(cx, task, found, answer.reply(quorum_info), out);
    }

    /// Runs a write that depends on the value, and stores nothing. With a `draft`, `result` has its entry.
    pub(super) fn evaluate(
        &mut self,
        cx: &mut Context,
        subject: &RequestKey,
        conditional: &ConditionalWrite,
        result: ReadResult<'_>,
        draft: Option<Draft<'_>>,
    ) -> Result<Evaluation, Refused> {
        if let ConditionalOp::Step { step, .. } = &conditional.change {
            return evaluate_apply(cx, subject, (step, conditional.careful), result);
        }
        let ReadResult { found, since, known, quorum_info, .. } = result;
        let wall = cx.replica.served_until(cx.now);
        let found = found.filter(|found| !is_flushed(found.version, known));
        let has_merge_rules = !matches!(conditional.change, ConditionalOp::Mutate { .. })
            && cx.replica.has_merge_rules(subject.namespace);
        // The condition must hold for the value that `evaluate_as_mutation` will change.
        let is_held = has_merge_rules && cx.replica.held(subject.slot, &subject.key_ref()).is_some();
        let joined = is_held.then(|| merge_found(cx, subject, found, known)).flatten();
        let joined = joined.as_ref().map(OwnedEntry::as_entry);
        let current = joined.as_ref().or(since).or(found);
        // The ghost of another region's invalidation stands for a delete, so no write of the old value may pass it.
        let minds_ghosts = !has_merge_rules
            && (subject.options.derived || matches!(conditional.change, ConditionalOp::Touch { .. }))
            && cx.replica.is_linked(subject.namespace);
        let current = current.filter(|entry| !minds_ghosts || !has_newer_ghost(cx, subject, entry.version));
        let live = current.filter(|entry| entry.is_live(wall));
        let is_counted =
            conditional.condition == Condition::COUNTED && matches!(conditional.change, ConditionalOp::Delete);
        let met = match conditional.condition {
            _ if is_counted => subject.commits || subject.copies == 1,
            Condition::Always => true,
            Condition::IfAbsent => live.is_none(),
            Condition::IfVersion(version) => live.is_some_and(|entry| entry.version == version),
        };
        if matches!(conditional.condition, Condition::IfAbsent) {
            cx.replica.sample_read(subject.hash, ReadKind::Internal, live.is_some());
        }
        if !met {
            return Ok(Evaluation::Unchanged(Answer::status(Status::Conflict, live.map(|entry| entry.version))));
        }

        // The new version must exceed every version that the quorum holds, evicted or deleted, even if this node never
        // held it.
        let known = current.map_or(known, |entry| known.max(entry.version));
        cx.replica.raise_clock(known.hlc, cx.now);
        if is_counted {
            let answer = Some(MutationResult::Number(live.is_some().into()).encode_reused());
            return Ok(Evaluation::Change(Change {
                answer,
                ..Change::replacement(None, Expiry::Never, Stamp::Newest)
            }));
        }
        let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
        let proof = ReadProof::new(&cx.view, rules, subject, quorum_info, conditional.careful);
        let time = MergeTime { wall, is_session: rules.has_sessions() };
        let proof = if result.is_leased { proof.of_lease() } else { proof };
        let expiry = |ttl| {
            expiry_in(cx, subject.namespace, ttl).map(|expiry| if live.is_some() { expiry.from(wall) } else { expiry })
        };
        let (value, expiry) = match &conditional.change {
            ConditionalOp::Mutate { mutation, new_ttl } => {
                let input = MutationInput { bytes: mutation, new_ttl: *new_ttl, found, known, proof, draft };
                return evaluate_mutation(cx, (subject.slot, &subject.key_ref(), subject.copies), input);
            }
            ConditionalOp::Put { value, ttl } => {
                let value = plain(live, value)?;
                let expiry = match (live, ttl) {
                    (Some(entry), Ttl::Keep) => Ok(entry.key_expires_at().map_or(Expiry::Never, Expiry::At)),
                    (None, Ttl::Keep) => expiry(Ttl::Default),
                    (_, ttl) => expiry(*ttl),
                };
                (Some(value), expiry)
            }
            ConditionalOp::Step { .. } | ConditionalOp::Refresh => unreachable!("it is no command"),
            ConditionalOp::Delete => (None, Ok(Expiry::Never)),
            ConditionalOp::Touch { ttl } => match live {
                Some(Entry { body: Body::Value(value), .. }) => (Some(*value), expiry(*ttl)),
                Some(_) | None => {
                    cx.stats.misses += 1;
                    return Ok(Evaluation::Unchanged(Answer::status(Status::NotFound, None)));
                }
            },
        };
        let expiry = expiry?;
        if let Some(value) = value
            && (has_merge_rules || Kind::of_value(value) == Some(Kind::String))
            && let Some(bytes) = &merge_rules::mutation_for(subject, conditional, live, (value, expiry), time)
        {
            let input = MutationInput { bytes, new_ttl: Ttl::Default, found: current, known, proof, draft };
            return merge_rules::evaluate_as_mutation(cx, subject, input);
        }
        let advance = match conditional.change {
            ConditionalOp::Touch { .. } => proof.advance(),
            // The value is new, and clients derive its age from its version.
            ConditionalOp::Put { .. } if !subject.options.derived => Advance::ToClock,
            ConditionalOp::Put { .. }
            | ConditionalOp::Delete
            | ConditionalOp::Mutate { .. }
            | ConditionalOp::Refresh
            | ConditionalOp::Step { .. } => proof.advance_of_replacement(),
        };
        // A tombstone just above a session's version would not cover the new elements of another region.
        let ends_session = |live: &&Entry<'_>| time.is_session && value.is_none() && !string::is_string(live.value());
        let base = live.filter(|live| !ends_session(live));
        let stamp =
            base.map_or(Stamp::Newest, |live| Stamp::After(if minds_ghosts { live.version } else { known }, advance));
        let is_touch = matches!(conditional.change, ConditionalOp::Touch { .. });
        let touched =
            value.filter(|value| is_touch && value.len() >= BULK_BYTES_MIN && Kind::of_value(value).is_none());
        let patch = live.zip(touched).map(|(live, value)| Patch::empty(live.version, value));
        Ok(Evaluation::Change(Change { patch, ..Change::replacement(value, expiry, stamp) }))
    }

    /// Writes the result of a decision.
    pub(super) fn write_decided(
        &mut self,
        cx: &mut Context,
        Task { origin, subject, deadline }: Task,
        new: Result<NewWrite<'_>, Refused>,
        out: &mut dyn ShardOutbox,
    ) {
        let value = new.as_ref().map_or(0, |new| new.value.map_or(0, <[u8]>::len));
        cx.ledger.post(Account::RequestReserve, (subject.key.len() + value) as u64 + WRITE_BYTES);
        let begun = new.and_then(|new| {
            let gone = || refused(Status::NotOwner, "the layout changed while the request ran: ask again");
            let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
            let route = cx.route(rules, subject.partition).ok_or_else(gone)?;
            // A layout with more owners may have come into use during the read. The write needs its W among them.
            let copies = u8::try_from(route.owners.len()).expect("at most COPIES_MAX");
            if copies < subject.copies {
                return Err(gone());
            }
            let subject = RequestKey { conditional: true, copies, write: subject.votes_among(copies), ..subject };
            let task = Task { origin, subject, deadline };
            self.start_write(cx, &route, task, new, out)
        });
        on_begun(cx, origin, begun, out);
    }

    /// Yields this write to `decider`, which is deciding on the same key. Without one, or if the request cannot be
    /// forwarded again, it restarts here, with a new read that sees the other write.
    pub(super) fn begin_again(
        &mut self,
        cx: &mut Context,
        task: &Task,
        conditional: &ConditionalWrite,
        decider: Option<NodeId>,
        out: &mut dyn ShardOutbox,
    ) {
        conditional.give_up_lock(cx, &task.subject, out);
        self.restart(cx, task, conditional.op(), decider, out);
    }

    /// Starts a request again, at `decider` if it can be forwarded.
    pub(super) fn restart(
        &mut self,
        cx: &mut Context,
        Task { origin, subject, deadline }: &Task,
        op: Op<'_>,
        decider: Option<NodeId>,
        out: &mut dyn ShardOutbox,
    ) {
        let origin = *origin;
        if origin == Origin::Nobody {
            return;
        }
        // A value may need more time to move.
        let may_take_long = matches!(op, Op::Get) || op.payload_bytes() >= METERED_BYTES_MIN;
        let deadline_ms = cx.millis_until(if may_take_long { subject.limit } else { *deadline });
        let request = Request { deadline_ms, ..subject.request(op) };
        let begun = self.route(cx, origin, &Classified::new(&request, subject.hash), decider, out);
        on_begun(cx, origin, begun, out);
    }
}

fn has_newer_ghost(cx: &Context, subject: &RequestKey, version: Version) -> bool {
    matches!(cx.replica.peek(subject.slot, subject.hash, &subject.key), Lookup::Ghost(ghost) if wins(ghost, version))
}

/// The local entry, if it is newer than `found` and than `read`, the local version when the read began. Usually it
/// is a write that this node decided on during the read, acknowledged or not.
pub(super) fn written_since(
    cx: &mut Context,
    subject: &RequestKey,
    read: Version,
    found: Option<&Entry<'_>>,
    known: Version,
) -> Option<OwnedEntry> {
    let found = found.filter(|found| !is_flushed(found.version, known));
    // `use_result` has refused the request if a newer local value is cold.
    let LocalCopy::Entry(held) = cx.replica.read(&cx.hints, subject.slot, &subject.key_ref()).found else {
        return None;
    };
    let since = Some(held)
        .filter(|entry| !is_flushed(entry.version, known))
        .filter(|entry| wins(entry.version, read) && found.is_none_or(|found| wins(entry.version, found.version)));
    since.map(|entry| OwnedEntry::from(&entry))
}

/// Returns `true` after rejecting a write, because its read has met an intent or a lock. It gives up its own lock.
pub(super) fn reject_locked(
    cx: &mut Context,
    origin: Origin,
    subject: &RequestKey,
    conditional: &ConditionalWrite,
    out: &mut dyn ShardOutbox,
) -> bool {
    if !conditional.met_lock || conditional.change.is_query() {
        return false;
    }
    conditional.give_up_lock(cx, subject, out);
    deliver(origin, locked_reply(conditional.is_lock()), out);
    true
}
