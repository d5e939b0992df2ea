//! Runs the steps of a commit by parts at an owner (commit/README.md, "Transactions").
//!
//! A part is one attempt for all its keys, under a hash of its own. A `Resolve` is a primary part without keys, whose
//! record says "aborted". It has the hash and the id of the real one, so only one of both can commit.
//!
//! Invariant: a step gets `Conflict` only if no attempt of it is open or has committed.

use super::group::{check_room, repeat_reply, worth};
use super::outcome::lacks_memory;
use super::routing::{next_owner, part_quorum, reachable};
use crate::commit::{Outcome, PartEvent, Proposal};
use crate::context::gate::intents::WriteIntent;
use crate::context::ledger::Account;
use crate::context::voters::PROPOSER;
use crate::context::{Context, Stored};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{on_begun, rules_in, validate};
use crate::coordinator::reply::{answer_failure, deliver};
use crate::coordinator::request::{Refused, RequestKey, Task, refused};
use crate::coordinator::transactions::steps::{empty_state, replicable_entry, reply_with, upgrading};
use crate::coordinator::write::NewWrite;
use crate::id::{KeyHash, NamespaceId};
use crate::intent::Classified;
use crate::limits::WRITE_TIMEOUT;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::time::Mono;
use crate::transaction::step::{KeyState, PartRecord, PartRefusal, PartRequest, PartStep, Step};
use crate::value::{Entry, Version};
use crate::wire::client::{Condition, Consistency, Op, QuorumInfo, Reply, ReplyBody, Request, Status};
use crate::wire::commit::{Objection, PartTerms, PrimaryPart, ReplyRecord, RequestId, Role};
use crate::wire::peer::{KeyRef, PeerMessage, ReplicaState};

/// The memory of a step that waits for its reply.
const PART_BYTES: u64 = 512;
/// The bits that the request ids of `ask_primary` have. No request in flight and no hint has both.
const RESOLVE_IDS: u64 = 0b11 << 62;

/// The event that answers a step.
#[derive(Debug)]
enum Awaited {
    /// The votes for the `Prepare` of this transaction.
    Votes(RequestId),
    /// The votes for a `Resolve`.
    Abort,
    /// The same as `Votes`, and then `Storage`.
    VotesAndStorage(RequestId),
    /// W nodes have stored the effects, on disk if the namespace is durable.
    Storage,
    /// The same for the effect of an edit, which has this encoded reply. The copies have this version.
    Copies(Box<[u8]>, Version),
}

/// A step that waits for its reply.
#[derive(Debug)]
pub(super) struct OpenPart {
    /// Its key has the hash of the part.
    pub(super) task: Task,
    awaited: Awaited,
    /// The ordinary writes of its effects that lack their quorum.
    writes: usize,
}

/// Why a part is not proposed.
pub(super) enum Obstacle {
    /// This key has a lock or an intent that it may wait for.
    Busy(KeyHash),
    /// This copy lacks a base or a chunk that another owner may have. Otherwise it is a conflict.
    Behind,
    /// This copy may not vote, but another owner may. Otherwise the part is declined.
    Unready,
    Conflict,
    /// The last writer of a key has got this later answer to `TIME`.
    Earlier(u64),
    Declined,
    Fenced(RequestId),
    Refused(Refused),
}

/// A request with the default quorums, for a write or a step that this shard sends itself.
fn own_request<'a>(cx: &Context, namespace: NamespaceId, key: &'a [u8], op: Op<'a>) -> Request<'a> {
    let (deadline_ms, sent) = (cx.millis_until(cx.now.mono + WRITE_TIMEOUT), cx.now.mono.millis());
    let (consistency, options) = (Consistency::default(), Default::default());
    Request { id: 0, deadline_ms, sent, consistency, namespace, key, op, vote: None, options }
}

/// The request id with which a secondary part asks for its outcome.
fn resolve_id(hash: KeyHash, intent: &WriteIntent) -> u64 {
    RESOLVE_IDS | hash.0 ^ intent.attempt.hlc.0
}

/// Whether a reply answers `ask_primary`.
pub(in crate::coordinator) fn is_resolve_id(id: u64) -> bool {
    id & RESOLVE_IDS == RESOLVE_IDS
}

fn refuse(origin: Origin, refusal: &PartRefusal<'_>, out: &mut dyn ShardOutbox) {
    deliver(origin, reply_with(Status::Conflict, &refusal.encode(), QuorumInfo::default()), out);
}

fn accept(cx: &Context, task: &Task, acks: u8, out: &mut dyn ShardOutbox) {
    deliver(task.origin, Reply { worth: worth(cx, &task.subject, acks), ..Reply::status(0, Status::Ok) }, out);
}

/// Answers a step with the record of its transaction.
fn answer_from_record(cx: &Context, task: &Task, record: Option<PartRecord<'_>>, out: &mut dyn ShardOutbox) {
    let refusal = match record {
        Some(PartRecord::Committed(reply)) => {
            return deliver(
                task.origin,
                reply_with(Status::Ok, reply, worth(cx, &task.subject, task.subject.write)),
                out,
            );
        }
        Some(PartRecord::Aborted) => PartRefusal::Declined,
        None => PartRefusal::Forgotten,
    };
    refuse(task.origin, &refusal, out);
}

fn answer_obstacle(cx: &mut Context, task: &Task, obstacle: Obstacle, out: &mut dyn ShardOutbox) {
    let refusal = match obstacle {
        Obstacle::Refused(refused) => return on_begun(cx, task.origin, Err(refused), out),
        Obstacle::Declined | Obstacle::Unready => PartRefusal::Declined,
        Obstacle::Fenced(id) => PartRefusal::Fenced(id),
        Obstacle::Busy(_) | Obstacle::Behind | Obstacle::Conflict | Obstacle::Earlier(_) => {
            let script_time = if let Obstacle::Earlier(time) = obstacle { Some(time) } else { None };
            PartRefusal::Conflict(KeyState { script_time, ..empty_state(cx, task.subject.namespace) })
        }
    };
    refuse(task.origin, &refusal, out);
}

/// The error of a `Resolve` that has not found the outcome.
fn undecided() -> Refused {
    refused(Status::Unavailable { need: 0, have: 0 }, "the owners have not decided on the transaction yet: retry")
}

impl Coordinator {
    /// Starts a step at this owner. `bytes` is its encoding.
    pub(in crate::coordinator) fn start_part(
        &mut self,
        cx: &mut Context,
        mut task: Task,
        (bytes, step): (&[u8], PartStep<'_>),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        // A step that has waited comes with the hash of the key at which it waited.
        let (id, subject) = (step.id(), &mut task.subject);
        let hash = id.part_hash(cx.hasher.hash(subject.namespace, &subject.key), step.is_secondary());
        (subject.hash, subject.partition, task.deadline) = (hash, hash.partition(cx.config.partitions), subject.limit);
        if let PartStep::Finish { commits, .. } = step {
            if cx.intents.get(hash).is_some() || !self.pass_on(cx, &task, bytes, out) {
                self.finish_part(cx, task, commits, out);
            }
        } else if let Some(record) = self.edits.commit.reply_of(id) {
            answer_from_record(cx, &task, PartRecord::decode(record.reply), out);
        } else {
            match self.propose_part(cx, &task.subject, step, out) {
                Ok(awaited) => {
                    self.open_part(cx, task, awaited);
                    self.with_commit(cx, out, |_, _, _| {});
                }
                Err(Obstacle::Busy(key))
                    if let deadline_ms = cx.millis_until(task.deadline)
                        && let request = task.subject.request(Op::Transact { step: bytes })
                        && cx.wait_as_part(key, task.origin, &Request { deadline_ms, ..request }) => {}
                Err(Obstacle::Behind | Obstacle::Unready) if self.pass_on(cx, &task, bytes, out) => {}
                Err(_) if matches!(step, PartStep::Resolve { .. }) => return Err(undecided()),
                Err(obstacle) => answer_obstacle(cx, &task, obstacle, out),
            }
        }
        Ok(())
    }

    /// Forwards an encoded step to the next owner. Returns `false` if there is none, or the step has made its hops.
    #[cold]
    fn pass_on(&mut self, cx: &mut Context, task: &Task, step: &[u8], out: &mut dyn ShardOutbox) -> bool {
        let next = next_owner(cx, &task.subject).filter(|_| task.origin.may_be_forwarded());
        let next = next.map(|member| cx.view.members[usize::from(member)].node);
        next.inspect(|_| self.restart(cx, task, Op::Transact { step }, next, out)).is_some()
    }

    /// Begins the attempt of a step.
    fn propose_part(
        &mut self,
        cx: &mut Context,
        subject: &RequestKey,
        step: PartStep<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Result<Awaited, Obstacle> {
        let RequestKey { namespace, hash, copies, .. } = *subject;
        if cx.intents.covering(hash).is_some() {
            return Err(Obstacle::Busy(hash));
        }
        let rules = *cx.replica.rules(namespace).expect("a request has a known namespace");
        let (quorum, is_lowered) = match step {
            PartStep::Prepare(PartRequest { lowered: 0, .. }) | PartStep::Stage(PartRequest { lowered: 0, .. }) => {
                (part_quorum(&rules, rules.n), false)
            }
            PartStep::Prepare(request) | PartStep::Stage(request) => (request.lowered, true),
            // It must meet each quorum of the primary part.
            PartStep::Resolve { lowered: 0, .. } => (rules.n / 2 + 1, false),
            PartStep::Resolve { lowered, .. } => ((rules.n + 1).saturating_sub(lowered).max(rules.n / 2 + 1), false),
            PartStep::Finish { .. } => unreachable!("it proposes nothing"),
        };
        let is_ready = is_lowered || cx.state_under(&rules, subject.partition) == ReplicaState::Ready;
        let voters = cx.voters_with(&rules, subject.partition, quorum);
        let voters = voters.filter(|_| is_ready && !(cx.view.time_is_guess && copies > 1)).ok_or(Obstacle::Unready)?;
        let fences = if let PartStep::Prepare(request) = step { Some(request.fences()) } else { None };
        if fences.into_iter().flatten().map(|fence| fence.id).chain([step.id()]).any(|id| cx.abstains(&voters, id)) {
            return Err(Obstacle::Unready);
        }
        let asked = reachable(cx, &voters);
        if !cx.has_commit {
            return Err(Obstacle::Refused(upgrading()));
        }
        if !voters.is_quorum(PROPOSER | asked) || self.edits.parts.get(hash).is_some() {
            return Err(Obstacle::Declined);
        }
        let (mut records, mut terms) = (Vec::with_capacity(32), PartTerms::default());
        let (role, keys, awaited) = match step {
            PartStep::Prepare(request) | PartStep::Stage(request) => {
                if let Some(fence) = request.fences().find(|fence| self.edits.commit.reply_of(fence.id).is_some()) {
                    return Err(Obstacle::Fenced(fence.id));
                }
                let PartRequest { id, role, holder, times, .. } = request;
                let keys = super::part_keys::evaluate(cx, &rules, subject, (&request, voters.acks()))?;
                if matches!(step, PartStep::Prepare(_)) {
                    ReplyRecord { id, reply: &PartRecord::Committed(&[]).encode() }.append_to(&mut records);
                }
                request.fences().for_each(|it| ReplyRecord { id: it.id, reply: it.record }.append_to(&mut records));
                let (holder, script_time) = (holder.map(|(holder, _)| holder), times.map_or(0, |times| times.last));
                terms = PartTerms { holder, script_time, is_lowered };
                let waits = role == Role::Primary && (rules.ack.is_durable() || is_lowered);
                (role, keys, if waits { Awaited::VotesAndStorage(id) } else { Awaited::Votes(id) })
            }
            PartStep::Resolve { id, .. } | PartStep::Finish { id, .. } => {
                ReplyRecord { id, reply: &PartRecord::Aborted.encode() }.append_to(&mut records);
                (Role::Primary, Default::default(), Awaited::Abort)
            }
        };
        let proposal = Proposal { namespace, hash, role, quorum, terms, voters, asked, keys, records };
        check_room(cx, &rules, &proposal, PART_BYTES).map_err(Obstacle::Refused)?;
        let effects = proposal.keys.iter().filter(|it| it.key.effect.is_some()).count();
        cx.stats.puts += effects.saturating_sub(1) as u64;
        self.edits.commit.propose(cx, proposal, out);
        Ok(awaited)
    }

    fn open_part(&mut self, cx: &mut Context, task: Task, awaited: Awaited) {
        cx.ledger.add(Account::RequestHeap, PART_BYTES);
        self.edits.due = Some(self.edits.due.map_or(task.deadline, |due| due.min(task.deadline)));
        self.edits.parts.insert(task.subject.hash, OpenPart { task, awaited, writes: 0 });
    }

    /// Takes the step that waits for this part.
    fn take_part(&mut self, cx: &mut Context, hash: KeyHash) -> Option<OpenPart> {
        self.edits.parts.remove(hash).inspect(|_| cx.ledger.subtract(Account::RequestHeap, PART_BYTES))
    }

    fn finish_part(&mut self, cx: &mut Context, task: Task, commits: bool, out: &mut dyn ShardOutbox) {
        let hash = task.subject.hash;
        let may_store = self.edits.commit.is_prepared(cx, hash) && self.edits.parts.get(hash).is_none();
        self.edits.commit.end_secondary(cx, hash, Some(commits), out);
        match (commits, may_store) {
            (true, true) => self.open_part(cx, task, Awaited::Storage),
            (true, false) => refuse(task.origin, &PartRefusal::Declined, out),
            (false, _) => accept(cx, &task, 1, out),
        }
        self.with_commit(cx, out, |_, _, _| {});
    }

    pub(super) fn on_part_event(
        &mut self,
        cx: &mut Context,
        hash: KeyHash,
        event: PartEvent,
        out: &mut dyn ShardOutbox,
    ) {
        match event {
            PartEvent::Ended(outcome) => self.on_part_ended(cx, hash, *outcome, out),
            PartEvent::Prepared(acks) | PartEvent::Stored(acks) => {
                self.take_part(cx, hash).inspect(|part| accept(cx, &part.task, acks, out));
            }
            PartEvent::Overdue => ask_primary(cx, hash, out),
            PartEvent::Undelivered(intent) => self.write_part(cx, hash, &intent, out),
        }
    }

    fn on_part_ended(&mut self, cx: &mut Context, hash: KeyHash, outcome: Outcome, out: &mut dyn ShardOutbox) {
        if let Outcome::Committed { intent, acks, .. } = outcome {
            // A chunk has no intent.
            let is_stored = intent.map(|intent| self.edits.commit.deliver(cx, hash, intent, out)).is_some();
            let waits = |part: &&mut OpenPart| is_stored && matches!(part.awaited, Awaited::VotesAndStorage(_));
            if let Some(part) = self.edits.parts.get_mut(hash).filter(waits) {
                part.awaited = Awaited::Storage;
            } else if let Some(OpenPart { task, awaited, .. }) = self.take_part(cx, hash) {
                match awaited {
                    Awaited::Abort => answer_from_record(cx, &task, Some(PartRecord::Aborted), out),
                    _ => accept(cx, &task, acks, out),
                }
            }
            return;
        }
        let Some(OpenPart { task, awaited, .. }) = self.take_part(cx, hash) else { return };
        match outcome {
            Outcome::Repeated(ref record) if let Some(ReplyRecord { id, reply }) = ReplyRecord::all(record).next() => {
                match awaited {
                    Awaited::Votes(own) | Awaited::VotesAndStorage(own) if !own.is_same(&id) => {
                        answer_obstacle(cx, &task, Obstacle::Fenced(id), out);
                    }
                    _ => answer_from_record(cx, &task, PartRecord::decode(reply), out),
                }
            }
            _ if matches!(awaited, Awaited::Abort) => on_begun(cx, task.origin, Err(undecided()), out),
            Outcome::Aborted(Objection::Conflict) => answer_obstacle(cx, &task, Obstacle::Conflict, out),
            Outcome::Aborted(objection @ (Objection::Full | Objection::TooLarge)) => {
                let refused = lacks_memory(cx, &task.subject, objection);
                on_begun(cx, task.origin, Err(refused), out);
            }
            Outcome::Aborted(_) | Outcome::Repeated(_) => answer_obstacle(cx, &task, Obstacle::Declined, out),
            Outcome::Unknown | Outcome::Committed { .. } => {
                answer_failure(cx, task.origin, Status::Unknown, None, true, out)
            }
        }
    }

    /// Writes each effect of a committed part as an ordinary write.
    fn write_part(&mut self, cx: &mut Context, hash: KeyHash, intent: &WriteIntent, out: &mut dyn ShardOutbox) {
        let waiting = self.edits.parts.get_mut(hash).filter(|part| matches!(part.awaited, Awaited::Storage));
        // The last count is that of this function.
        let waiting = waiting.map(|part| part.writes = intent.effects().count() + 1);
        let origin = if waiting.is_some() { Origin::Turn(hash) } else { Origin::Nobody };
        for (key, effect, _) in intent.effects() {
            // A delete has come after the commit, and all owners have dropped its tombstone.
            let is_gone = |slot| {
                cx.replica.version_of(slot, &key).is_none()
                    && cx.replica.may_be_collected(slot, &key, effect.version, None)
            };
            if cx.replica.slot(key.namespace).is_some_and(is_gone) {
                waiting.inspect(|()| self.on_part_written(cx, hash, &Ok(QuorumInfo::default()), out));
                continue;
            }
            let written = self.write_again(cx, origin, (&key, Consistency::default()), &effect, out);
            on_begun(cx, Origin::Nobody, Ok(()), out);
            if let Err(Refused(status, text)) = written {
                cx.mark_urgent(key.hash);
                // A flush has come after the commit.
                let is_void = cx.replica.is_void(key.namespace, effect.version);
                let stored = if is_void { Ok(QuorumInfo::default()) } else { Err((status, Some(text.into()))) };
                waiting.inspect(|()| self.on_part_written(cx, hash, &stored, out));
            }
        }
        waiting.inspect(|()| self.on_part_written(cx, hash, &Ok(QuorumInfo::default()), out));
    }

    /// Repeats the encoded reply of a committed edit, once W owners have the key's entry. This copy has the effect.
    pub(super) fn reply_after_copies(
        &mut self,
        cx: &mut Context,
        task: Task,
        reply: Box<[u8]>,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, task.subject.clone());
        let hash = subject.options.id.expect("a repeated edit has an id").part_hash(subject.hash, false);
        let Some(held) = replicable_entry(cx, &subject) else {
            // The entry has expired or was evicted since.
            return repeat_reply(cx, origin, &reply, Some((worth(cx, &subject, 1), Version::ZERO)), out);
        };
        if self.edits.parts.get(hash).is_some() || !cx.make_room_for(PART_BYTES) {
            return answer_failure(cx, origin, Status::Unknown, None, true, out);
        }
        self.open_part(
            cx,
            Task { subject: RequestKey { hash, ..task.subject }, ..task },
            Awaited::Copies(reply, held.version),
        );
        self.edits.parts.get_mut(hash).into_iter().for_each(|part| part.writes = 1);
        let key = (&subject.key_ref(), subject.request(Op::Get).consistency);
        let written = self.write_again(cx, Origin::Turn(hash), key, &held.as_entry(), out);
        on_begun(cx, Origin::Nobody, Ok(()), out);
        if let Err(Refused(status, text)) = written {
            self.on_part_written(cx, hash, &Err((status, Some(text.into()))), out);
        }
    }

    /// Replicates a stored effect, or the entry that has followed it.
    fn write_again(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        (key, consistency): (&KeyRef<'_>, Consistency),
        effect: &Entry<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let request = own_request(cx, key.namespace, key.key, Op::Delete { condition: Condition::Always });
        let request = Request { consistency, ..request };
        let rules = *rules_in(cx, key.namespace)?;
        let (subject, _) = validate(cx, &rules, &Classified::new(&request, key.hash))?;
        let route = self.route_of_effect(cx, &subject, effect)?;
        let held = replicable_entry(cx, &subject).filter(|held| held.version >= effect.version);
        let entry = held.as_ref().map_or(*effect, |held| held.as_entry());
        let task = Task { origin, deadline: subject.limit, subject: RequestKey { conditional: true, ..subject } };
        self.start_write(cx, &route, task, NewWrite::committed(&entry, None), out)
    }

    /// An ordinary write of a part's effect has its W votes, or has failed.
    pub(super) fn on_part_written(
        &mut self,
        cx: &mut Context,
        hash: KeyHash,
        stored: &Stored,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(part) = self.edits.parts.get_mut(hash).filter(|part| part.writes > 0) else { return };
        part.writes -= 1;
        if (part.writes == 0 || stored.is_err())
            && let Some(OpenPart { task, awaited, .. }) = self.take_part(cx, hash)
        {
            match stored {
                Ok(worth) if let Awaited::Copies(reply, version) = awaited => {
                    repeat_reply(cx, task.origin, &reply, Some((*worth, version)), out)
                }
                Ok(_) => accept(cx, &task, task.subject.write, out),
                Err((status, text)) => answer_failure(cx, task.origin, *status, text.as_deref(), true, out),
            }
        }
    }

    /// An owner of a primary part has answered `ask_primary`.
    pub(in crate::coordinator) fn on_resolved(
        &mut self,
        cx: &mut Context,
        reply: &Reply<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let commits = match (reply.status, reply.body) {
            (Status::Ok, _) => Some(true),
            (Status::Conflict, ReplyBody::Value { value, .. }) => {
                (PartRefusal::decode(value) == Some(PartRefusal::Declined)).then_some(false)
            }
            _ => return,
        };
        let asker = cx.intents.iter().find(|(hash, intent)| resolve_id(*hash, intent) == reply.id);
        if let Some((hash, effects)) = asker.map(|(hash, intent)| (hash, intent.effects().count())) {
            cx.stats.effects_replayed += if commits == Some(true) { effects as u64 } else { 0 };
            self.with_commit(cx, out, |commit, cx, out| commit.end_secondary(cx, hash, commits, out));
        }
    }

    /// Fails the steps whose deadline is at or before `time`. Their attempts go on.
    pub(super) fn time_out_parts(&mut self, cx: &mut Context, time: Mono, out: &mut dyn ShardOutbox) {
        for hash in self.edits.parts.hashes(|part| part.task.deadline <= time) {
            let part = self.edits.parts.get_mut(hash).expect("it was just found");
            part.task.deadline = super::TIMED_OUT;
            let origin = std::mem::replace(&mut part.task.origin, Origin::Nobody);
            answer_failure(cx, origin, Status::Unknown, None, true, out);
        }
    }
}

/// Asks an owner of the primary part for the outcome of a secondary one. This node comes first, and each round asks
/// the next. Its shard for that part may be another one, so the step travels as a message.
fn ask_primary(cx: &mut Context, part: KeyHash, out: &mut dyn ShardOutbox) {
    let Some(intent) = cx.intents.get(part) else { return };
    let (Role::Secondary(PrimaryPart { namespace, key, lowered, .. }), Some(id)) = (&intent.role, intent.transaction())
    else {
        return;
    };
    let hash = cx.hasher.hash(*namespace, key);
    let (partition, me) = (hash.partition(cx.config.partitions), cx.routes.me());
    let mut owners = cx.view.owners(partition, cx.replica.copies(*namespace)).0.to_vec();
    owners.retain(|owner| cx.view.members[usize::from(*owner)].up);
    owners.sort_by_key(|owner| (Some(*owner) != me, !cx.reachable(*owner)));
    let Some(to) = owners.get(usize::from(intent.rounds.saturating_sub(1)) % owners.len().max(1)) else { return };
    let step = Step::Part(PartStep::Resolve { id, lowered: *lowered }).encode();
    let request = own_request(cx, *namespace, key, Op::Transact { step: &step });
    out.send(
        cx.shard_of(*to, partition),
        &PeerMessage::Forward { id: resolve_id(part, intent), hash, hops: 0, request },
    );
}
