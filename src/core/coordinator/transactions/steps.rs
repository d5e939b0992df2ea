//! Runs the steps of transactions at an owner (transaction/README.md).
//!
//! `Read`, `Persist`, `Apply` and `Lock` are conditional operations: the deciding owner reads a quorum first. The read
//! of a `Lock` also locks the copies that it asks. A `Write` needs no read at an owner that holds its lock and its
//! base. `context::gate` has made each step wait for the locks of other transactions.

use super::batch_log::LOG_BYTES;
use super::effects::replicable_entry;
use crate::clock::OFFSETS;
use crate::context::gate::locks::LOCK_BYTES;
use crate::context::routes::Route;
use crate::context::{Context, Source};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{check_key, no_layout, not_loaded, on_begun, refuse_not_loaded, rules_of};
use crate::coordinator::conditional::ReadResult;
use crate::coordinator::conditional::evaluation::{Answer, Change, Evaluation};
use crate::coordinator::derived::{ReadProof, advance_in};
use crate::coordinator::edits::part_copies;
use crate::coordinator::large::drafts::run_try;
use crate::coordinator::mutation::{MutationInput, check_owner, evaluate_mutation, is_refill};
use crate::coordinator::reply::{count_lookup, deliver};
use crate::coordinator::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Task, refused};
use crate::coordinator::write::{Expiry, NewWrite};
use crate::id::{NamespaceId, TransactionId};
use crate::intent::Classified;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::prediction::ReadKind;
use crate::replica::{Advance, Stamp};
use crate::storage::{LocalCopy, Lookup, NamespaceSlot, RECORD_SHARE, is_flushed};
use crate::transaction::effect::Effect;
use crate::transaction::step::{KeyState, LockRequest, Reservation, Revision, Rules, ScriptTimes, Step, Urgency};
use crate::transaction::{LEASE, LEASE_MAX, LIST_TICKS};
use crate::value::crdt::latest_run;
use crate::value::join::wins;
use crate::value::merge_rules::string;
use crate::value::{Body, Entry, Hlc, Kind, OwnedEntry, Version};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Condition, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::{KeyRef, PeerMessage};
use std::time::Duration;

/// Clock ticks that a grant leaves free above the base, for `effect::with_new_run` and the first edit after a lease.
/// A run that began with the reserved version would count as the effect.
const SPARE_TICKS: u64 = 2 + OFFSETS;

/// A decoded step, or why it cannot run.
pub(in crate::coordinator) fn known_step(step: Option<Step<'_>>) -> Result<Step<'_>, Refused> {
    step.ok_or_else(|| refused(Status::Unsupported, "this node does not know this step of a transaction: upgrade it"))
}

/// The state of a key with this entry at `wall`.
pub(in crate::coordinator) fn revision_of(entry: Option<&Entry<'_>>, wall: crate::time::Wall) -> Revision {
    entry.map_or_else(Revision::default, |entry| Revision { version: entry.version, is_live: entry.is_live(wall) })
}

/// Whether a key of a namespace with eviction may have had a newer value, if its owners have forgotten up to `known`.
fn may_be_evicted(cx: &Context, slot: NamespaceSlot, key: &KeyRef<'_>, revision: Revision, known: Version) -> bool {
    let is_newer = |version: Version| version > revision.version && version.hlc > cx.replica.flushed(slot).hlc;
    let Some(rules) = cx.replica.rules(key.namespace).filter(|rules| rules.evicts()) else { return false };
    if revision.is_live || !is_newer(known) {
        return false;
    }
    // All owners in this region had a collected tombstone. So below that watermark only an eviction hides a value.
    let watermarks = cx.replica.watermarks(slot, key.hash.partition(cx.config.partitions));
    rules.is_linked
        || known > watermarks.tombstone
        || is_newer(watermarks.evicted)
        || matches!(cx.replica.peek(slot, key.hash, key.key), Lookup::Ghost(_))
}

/// A key's state for a reply. The value is left out if the sender has it.
fn with_entry<'a>(state: KeyState<'a>, entry: Option<&Entry<'a>>, known: Option<Revision>) -> KeyState<'a> {
    let revision = revision_of(entry, state.now);
    let value = match entry.map(|entry| entry.body) {
        Some(Body::Value(value)) if revision.is_live && known != Some(revision) => Some(string::text(value)),
        _ => None,
    };
    KeyState { revision: Some(revision), expires_at: entry.and_then(|entry| entry.expires_at), value, ..state }
}

impl Coordinator {
    /// Answers a step that needs no owner. `None`: the step needs one.
    pub(in crate::coordinator) fn answer_step_here(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        request: &Request<'_>,
        step: &Step<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<Result<(), Refused>> {
        match *step {
            Step::Peek { wants_value: false } => {
                let known = cx.view.ring.is_some().ok_or_else(no_layout).and_then(|()| rules_of(cx, request).map(drop));
                let state = known.map(|()| empty_state(cx, request.namespace));
                Some(state.map(|state| answer_state(origin, Status::Ok, &state, QuorumInfo::default(), out)))
            }
            Step::Log { id, part, parts, replay_after_ms, writes } => {
                if !self.is_fit(cx) {
                    return Some(Err(refused(Status::NotReady, "this node cannot replay a log now: ask another")));
                }
                let due = cx.now.mono + Duration::from_millis(u64::from(replay_after_ms)).min(LEASE_MAX);
                let is_stored = cx.make_room_for(LOG_BYTES + writes.len() as u64)
                    && self.batch_log.store(cx.now.mono, id, [part, parts], due, writes);
                self.post_logs(cx);
                if !is_stored {
                    let message = "the node has no memory for the log of a transaction: raise memory.limit";
                    return Some(Err(refused(Status::OutOfMemory, message)));
                }
                deliver(origin, Reply::status(0, Status::Ok), out);
                Some(Ok(()))
            }
            Step::Forget(id) => {
                self.batch_log.forget(id);
                self.post_logs(cx);
                deliver(origin, Reply::status(0, Status::Ok), out);
                Some(Ok(()))
            }
            _ => None,
        }
    }

    /// Answers a `Peek` from the local copy, if this node owns the key. Returns whether it did.
    pub(in crate::coordinator) fn peek_alone(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        &Classified { request, hash, .. }: &Classified<'_>,
        wants_value: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let is_owner = self.own_quorum_spec(cx, request.namespace, hash, request.consistency).is_some();
        if !is_owner || cx.view.ring.is_none() || check_key(request.key).is_err() {
            return false;
        }
        peek(cx, origin, &KeyRef { namespace: request.namespace, hash, key: request.key }, wants_value, out);
        true
    }

    /// Starts a step at this owner. `quorum` is R, and the vote that the request carried.
    pub(in crate::coordinator) fn start_step(
        &mut self,
        cx: &mut Context,
        route: &Route,
        task: Task,
        (bytes, step): (&[u8], Step<'_>),
        (read, vote): (u8, Option<CarriedVote<'_>>),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let hash = task.subject.hash;
        check_owner(cx, route)?;
        let lock = match step {
            Step::Peek { wants_value } => {
                peek(cx, task.origin, &task.subject.key_ref(), wants_value, out);
                return Ok(());
            }
            Step::Apply { effect, .. } if step.is_plain_write() => {
                let (value, expiry) = plain_write(effect, None);
                return self.start_write(cx, route, task, NewWrite::plain(value, expiry), out);
            }
            Step::Try(attempt) => {
                return run_try(cx, task.origin, task.subject.slot, &task.subject.key_ref(), &attempt, out);
            }
            Step::Part(step) => return self.start_part(cx, task, (bytes, step), out),
            Step::Unlock(id) => {
                // Only the sender knows that no effect will come.
                cx.locks.unlock(hash, id);
                cx.snapshots.effects.remove(&(hash, id));
                give_up_lock(cx, &task.subject, id, out);
                deliver(task.origin, Reply::status(0, Status::Ok), out);
                return Ok(());
            }
            Step::Write { id, reservation, effect, .. } if cx.locks.is_held_by(hash, id) => {
                let held = match cx.replica.peek(task.subject.slot, hash, &task.subject.key) {
                    Lookup::Found(entry) => entry.version,
                    Lookup::Cold(_) => return Err(not_loaded(cx, task.subject.namespace, hash)),
                    Lookup::Ghost(_) | Lookup::Absent => Version::ZERO,
                };
                if held == reservation.base {
                    self.write_effect(cx, task, id, (&reservation, effect), (None, Version::ZERO), out);
                    return Ok(());
                }
                Some((id, LEASE))
            }
            Step::Write { id, .. } => Some((id, LEASE)),
            Step::Lock(request) => {
                check_memory(cx, &task.subject, &request)?;
                Some((request.id, Duration::from_millis(u64::from(request.lease_ms)).min(LEASE_MAX)))
            }
            Step::Read { .. } | Step::Persist | Step::Apply { .. } => None,
            Step::Log { .. } | Step::Forget(_) => unreachable!("`answer_step_here` has answered it"),
        };
        let conditional = ConditionalWrite::new(ConditionalOp::Step { step: bytes.into(), lock }, Condition::Always);
        let Some((id, lease)) = lock else {
            if task.subject.commits {
                return self.join_turn(cx, task, (conditional, false), out);
            }
            return self.start_read(cx, route, task, (read, vote), Some(conditional), out);
        };
        if !cx.make_room_for(LOCK_BYTES + task.subject.key.len() as u64) {
            return Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many keys are locked here"));
        }
        cx.locks.lock(hash, id, cx.view.me, cx.now.mono + lease);
        // Every read quorum, every write quorum and every other lock must meet one of the locked copies.
        let (copies, write) = (task.subject.copies, task.subject.write);
        let need = (copies + 1 - read.min(write)).max(copies / 2 + 1);
        let vote = vote.filter(|vote| matches!(step, Step::Lock(_)) && self.counts_vote(cx, &task, need, *vote));
        self.start_read(cx, route, task, (need, vote), Some(conditional), out)
    }

    /// Decides a step after its quorum read.
    pub(in crate::coordinator) fn decide_step(
        &mut self,
        cx: &mut Context,
        task: Task,
        conditional: &ConditionalWrite,
        step: &[u8],
        result @ ReadResult { found, known, quorum_info, is_divergent, .. }: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (bytes, Some(step)) = (step, Step::decode(step)) else { unreachable!("`start_step` has decoded it") };
        let (origin, subject) = (task.origin, &task.subject);
        let answered = quorum_info.acks - quorum_info.fallbacks;
        let is_overdue = matches!(step, Step::Write { urgency: Urgency::Overdue | Urgency::LastChance, .. });
        // A strict read always has R responses. It lacks votes only from owners that have evicted the key.
        if quorum_info.sloppy && !subject.strict && !is_overdue && is_cut_off(cx, subject, answered) {
            if let Some((id, _)) = conditional.change.lock().filter(|_| !conditional.keeps_lock()) {
                cx.abandon_lock(subject.hash, id);
            }
            let status = Status::Unavailable { need: subject.copies.div_ceil(2), have: answered };
            return on_begun(cx, origin, Err(refused(status, "most owners of the key did not answer: retry")), out);
        }
        let found = found.filter(|found| !is_flushed(found.version, known));
        let newer = merge_found(cx, subject, found, known);
        let newer = newer.as_ref().map(OwnedEntry::as_entry);
        let current = newer.as_ref().or(found);
        let known = current.map_or(known, |entry| known.max(entry.version));
        cx.replica.raise_clock(known.hlc, cx.now);
        // The eviction of other keys must not supersede a committed effect that is never evicted.
        let known = match step {
            Step::Write { effect, .. } if current.is_none() && !effect.has_expiry() => {
                cx.replica.forgotten_lasting(subject.slot, &subject.key_ref(), known)
            }
            _ => known,
        };
        let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
        let proof = ReadProof::new(&cx.view, rules, subject, quorum_info, conditional.careful);
        let times = match step {
            Step::Read { times, .. } | Step::Lock(LockRequest { times, .. }) => times,
            _ => None,
        };
        let (state, revision) = self.key_state(cx, subject, (current, known), times);
        if state.script_time.is_none() {
            self.writers_times.record(state.now, subject.hash, times);
        }
        match step {
            Step::Read { known, .. } => {
                count_lookup(cx, subject.hash, ReadKind::Query, revision.is_live);
                let state = with_entry(state, current, Some(known)).encode();
                self.reply_after_holders(cx, task, current, reply_with(Status::Ok, &state, quorum_info), out);
            }
            Step::Persist => match replicable_entry(cx, subject) {
                Some(held) if !cx.replica.is_void(subject.namespace, held.version) => {
                    self.write_decided(cx, task, Ok(NewWrite::committed(&held.as_entry(), None)), out);
                }
                _ => deliver(origin, Reply { worth: quorum_info, ..Reply::status(0, Status::Ok) }, out),
            },
            Step::Apply { .. } => {
                let result = ReadResult { found: current, known, ..result };
                let evaluation = self.evaluate_apply(cx, subject, (bytes, conditional.careful), result);
                self.carry_out(cx, task, conditional, (evaluation, result), out);
            }
            Step::Lock(request) => match reserve_version(cx, subject, &request, current, known, proof) {
                Ok(reservation) => {
                    let key = reservation.run.map(|_| (subject.namespace, &*subject.key));
                    cx.locks.grant(subject.hash, key);
                    let mut state = KeyState { reservation: Some(reservation), ..state };
                    if request.known.is_some() {
                        state = with_entry(state, current, request.known);
                    }
                    let acks = quorum_info.acks - u8::from(conditional.is_provisional);
                    answer_state(origin, Status::Ok, &state, QuorumInfo { acks, ..quorum_info }, out);
                }
                Err(refused) => on_begun(cx, origin, Err(refused), out),
            },
            // An owner with the base may have applied the effect already, in another run. It would then count twice.
            Step::Write { id, reservation, effect, urgency: Urgency::Normal | Urgency::Overdue }
                if (answered < subject.copies || is_divergent) && effect.lacks_base(&reservation, current, known) =>
            {
                // An owner that is down may never return with the base, and the retries would block the key.
                if !conditional.keeps_lock() || !has_silent_owner(cx, subject, answered) {
                    give_up_lock(cx, subject, id, out);
                }
                let status = Status::Unavailable { need: subject.copies, have: answered };
                let message = "this owner lacks the value that the transaction has changed: ask another";
                on_begun(cx, origin, Err(refused(status, message)), out);
            }
            Step::Write { id, reservation, effect, .. } => {
                self.write_effect(cx, task, id, (&reservation, effect), (current, known), out)
            }
            Step::Peek { .. } | Step::Try(_) | Step::Unlock(_) | Step::Log { .. } | Step::Forget(_) | Step::Part(_) => {
                unreachable!("these steps read no quorum")
            }
        }
    }

    /// The state of a key for a reply, without its entry. `times` are those of the asking script.
    fn key_state<'a>(
        &self,
        cx: &mut Context,
        subject: &RequestKey,
        (current, known): (Option<&Entry<'_>>, Version),
        times: Option<ScriptTimes>,
    ) -> (KeyState<'a>, Revision) {
        let state = empty_state(cx, subject.namespace);
        let revision = revision_of(current, state.now);
        let may_be_evicted = may_be_evicted(cx, subject.slot, &subject.key_ref(), revision, known);
        let script_time = self.writers_times.later_than(state.now, subject.hash, times);
        (KeyState { may_be_evicted, script_time, ..state }, revision)
    }

    /// As `evaluate`, for an encoded `Step::Apply`. The entry of `result` includes the local copy.
    pub(in crate::coordinator) fn evaluate_apply(
        &mut self,
        cx: &mut Context,
        subject: &RequestKey,
        (step, is_careful): (&[u8], bool),
        ReadResult { found: current, known, quorum_info, .. }: ReadResult<'_>,
    ) -> Result<Evaluation, Refused> {
        let Some(Step::Apply { base, floor, times, effect }) = Step::decode(step) else {
            unreachable!("no other step is an edit")
        };
        let known = current.map_or(known, |entry| known.max(entry.version));
        cx.replica.raise_clock(known.hlc, cx.now);
        let (state, revision) = self.key_state(cx, subject, (current, known), times);
        if state.script_time.is_some() || base.is_some_and(|base| base != revision) {
            let state = with_entry(state, current, None).encode();
            return Ok(Evaluation::Unchanged(Answer::value(Status::Conflict, Version::ZERO, state.into())));
        }
        self.writers_times.record(state.now, subject.hash, times);
        let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
        let proof = ReadProof::new(&cx.view, rules, subject, quorum_info, is_careful);
        let place = (subject.slot, &subject.key_ref(), subject.copies);
        evaluate_effect(cx, place, (base, floor, effect), (current, revision, known), proof)
    }
}

/// Makes the new value of an effect, if the key has its `base`. `known` is the newest version that the owners hold or
/// may have forgotten.
pub(in crate::coordinator) fn evaluate_effect(
    cx: &mut Context,
    place: (NamespaceSlot, &KeyRef<'_>, u8),
    (base, floor, effect): (Option<Revision>, Hlc, Effect<'_>),
    (current, revision, known): (Option<&Entry<'_>>, Revision, Version),
    proof: ReadProof,
) -> Result<Evaluation, Refused> {
    if let Effect::Delta(bytes) = effect {
        cx.replica.raise_clock(floor, cx.now);
        let known = if revision.is_live { known.max(Version { hlc: floor, ..known }) } else { known };
        let input = MutationInput { bytes, new_ttl: Ttl::Never, found: current, known, proof, draft: None };
        return evaluate_mutation(cx, place, input);
    }
    let (value, expiry) = plain_write(effect, current);
    let is_derived = revision.is_live && base.is_some() && floor == Hlc::default();
    let stamp = if is_derived { Stamp::After(known, proof.advance_of_replacement()) } else { Stamp::Newest };
    Ok(Evaluation::Change(Change::replacement(value, expiry, stamp)))
}

fn peek(cx: &mut Context, origin: Origin, key: &KeyRef<'_>, wants_value: bool, out: &mut dyn ShardOutbox) {
    let mut state = empty_state(cx, key.namespace);
    if let Some(slot) = cx.replica.slot(key.namespace).filter(|_| wants_value) {
        state = match cx.replica.read(&cx.hints, slot, key).found {
            LocalCopy::Entry(entry) => {
                return answer_state(
                    origin,
                    Status::Ok,
                    &with_entry(state, Some(&entry), None),
                    QuorumInfo::default(),
                    out,
                );
            }
            LocalCopy::Cold(_) => return refuse_not_loaded(cx, origin, key, out),
            LocalCopy::Absent { forgotten } => {
                let may_be_evicted = may_be_evicted(cx, slot, key, Revision::default(), forgotten);
                with_entry(KeyState { may_be_evicted, ..state }, None, None)
            }
        };
    }
    answer_state(origin, Status::Ok, &state, QuorumInfo::default(), out);
}

/// The rules and the time for a reply, without an entry.
pub(in crate::coordinator) fn empty_state<'a>(cx: &mut Context, namespace: NamespaceId) -> KeyState<'a> {
    let own = *cx.replica.rules(namespace).expect("a request has a known namespace");
    let rules = Rules {
        value_max: own.value_max,
        ttl_default: own.ttl_default,
        ttl_max: own.ttl_max,
        write_quorum: own.w,
        has_merge_rules: own.has_merge_rules,
        has_sessions: own.has_sessions(),
        part_copies: part_copies(cx, &own),
        is_durable: own.ack.is_durable(),
        flushed: cx.replica.flushed(own.slot).hlc,
        large_from: u32::try_from(cx.replica.large_limits().large_from).unwrap_or(u32::MAX),
    };
    let now = cx.replica.served_until(cx.now);
    KeyState {
        now,
        rules,
        revision: None,
        reservation: None,
        expires_at: None,
        value: None,
        may_be_evicted: false,
        script_time: None,
    }
}

/// Refuses a lock if the effect would not fit. Afterwards it would be too late to give up the other effects.
fn check_memory(cx: &mut Context, subject: &RequestKey, request: &LockRequest) -> Result<(), Refused> {
    let key = subject.key.len() as u64;
    if u64::from(request.bytes) + key + LOCK_BYTES > cx.config.memory / RECORD_SHARE {
        return Err(refused(Status::TooLarge, "the value is too large for this node's memory limit"));
    }
    match request.growth {
        0 => Ok(()),
        growth => cx
            .replica
            .may_grow(subject.slot, subject.hash, growth.into())
            .and_then(|()| cx.replica.room_to_grow(subject.slot, u64::from(request.bytes) + key, u64::from(growth)))
            .map_err(|full| Refused(Status::OutOfMemory, cx.replica.out_of_memory(subject.slot, full.message()))),
    }
}

/// Releases a lock at all owners, without a write.
pub(in crate::coordinator) fn give_up_lock(
    cx: &mut Context,
    subject: &RequestKey,
    id: TransactionId,
    out: &mut dyn ShardOutbox,
) {
    cx.abandon_lock(subject.hash, id);
    send_unlock(cx, subject, id, None, out);
}

/// Ends an attempt to write an effect. All owners keep the lease that they had before, so no other transaction reads
/// the key before the retry. If the attempt's renewal stayed, the replays of two logs could block each other forever.
pub(in crate::coordinator) fn undo_renewal(
    cx: &mut Context,
    subject: &RequestKey,
    id: TransactionId,
    out: &mut dyn ShardOutbox,
) {
    if !cx.locks.undo_renewal(subject.hash, id) {
        cx.abandon_lock(subject.hash, id);
    }
    send_to_owners(
        cx,
        subject,
        &PeerMessage::Unlock { hash: subject.hash, holder: id, after: None, is_renewal: true },
        out,
    );
}

/// Tells the other owners to release a lock: at once, or when they have stored the version `after`.
pub(super) fn send_unlock(
    cx: &Context,
    subject: &RequestKey,
    id: TransactionId,
    after: Option<Version>,
    out: &mut dyn ShardOutbox,
) {
    send_to_owners(cx, subject, &PeerMessage::Unlock { hash: subject.hash, holder: id, after, is_renewal: false }, out);
}

fn send_to_owners(cx: &Context, subject: &RequestKey, message: &PeerMessage<'_>, out: &mut dyn ShardOutbox) {
    let view = &cx.view;
    let (owners, other_layout) = view.owners(subject.partition, cx.replica.copies(subject.namespace));
    let others = other_layout.iter().filter(|member| !owners.contains(member));
    for member in owners.iter().chain(others).filter(|member| is_up(view, **member)) {
        out.send(cx.shard_of(*member, subject.partition), message);
    }
}

/// Whether fewer than half of the key's owners have answered, although more are up. The others may then hold a lock
/// or a newer value. A node that has just restarted is in this state until its peers have dropped its old links.
fn is_cut_off(cx: &Context, subject: &RequestKey, answered: u8) -> bool {
    2 * answered < subject.copies && has_silent_owner(cx, subject, answered)
}

/// Whether more owners are up than have answered.
fn has_silent_owner(cx: &Context, subject: &RequestKey, answered: u8) -> bool {
    let (owners, _) = cx.view.owners(subject.partition, subject.copies);
    let others_up = owners.iter().filter(|owner| is_up(&cx.view, **owner)).count();
    others_up >= usize::from(answered)
}

/// Joins the quorum's entry into the local copy, so that one version names all that is known. Returns the local
/// entry if it is newer than `found`.
pub(in crate::coordinator) fn merge_found(
    cx: &mut Context,
    subject: &RequestKey,
    found: Option<&Entry<'_>>,
    known: Version,
) -> Option<OwnedEntry> {
    let (slot, key) = (subject.slot, subject.key_ref());
    let is_held = |found: &&Entry<'_>| matches!(cx.replica.peek(slot, key.hash, key.key), Lookup::Found(held) if held.version == found.version);
    if let Some(found) = found.filter(|found| !is_held(found)) {
        cx.accept(slot, &key, found, Source::Delayed);
    }
    let Lookup::Found(held) = cx.replica.peek(slot, key.hash, key.key) else { return None };
    let is_newer = !is_flushed(held.version, known) && found.is_none_or(|found| wins(held.version, found.version));
    is_newer.then(|| OwnedEntry::from(&held))
}

/// Chooses the version and the run of a lock's effect, by the rules for an edit of the entry `current`.
fn reserve_version(
    cx: &mut Context,
    subject: &RequestKey,
    request: &LockRequest,
    current: Option<&Entry<'_>>,
    known: Version,
    proof: ReadProof,
) -> Result<Reservation, Refused> {
    let (slot, key) = (subject.slot, subject.key_ref());
    let Revision { version: base, is_live } = revision_of(current, cx.replica.served_until(cx.now));
    let value = if let Some(Entry { body: Body::Value(value), .. }) = current { value } else { &[][..] };
    let (kind, has_own_mutations) = (Kind::of_value(value), cx.replica.has_own_mutations(slot, &key));
    let spare = SPARE_TICKS + if kind == Some(Kind::List) { LIST_TICKS } else { 0 };
    let least = Hlc(known.hlc.0.saturating_add(spare)).max(request.floor);
    cx.replica.raise_clock(least, cx.now);
    // New elements must survive a delete that the read has missed. A string or a sum derives from the old one.
    let advance = match kind.filter(|kind| !kind.is_text()) {
        Some(kind) => advance_in(cx.replica.rules(subject.namespace), kind, Advance::ToClock),
        None => proof.advance_of_replacement(),
    };
    let seen = if is_live { Version { hlc: least, ..known } } else { known };
    let (mut at, own, forgotten) = cx.replica.stamp_mutation(cx.now, slot, &key, seen, is_live, advance);
    let is_own = own.is_some_and(|own| own.version == base);
    if request.known.is_none() || !is_live {
        at = cx.replica.stamp(cx.now, at.hlc);
    }
    if at.hlc <= least || at <= cx.replica.flushed(slot) {
        return Err(refused(
            Status::ClockSkew,
            "the key has a version that this node's clock must not pass yet: retry",
        ));
    }
    let run = latest_run(value, at.actor).filter(|(_, last)| is_own && (has_own_mutations || *last == base));
    let is_refill = current.is_none() && is_refill(cx, slot, &key, known);
    Ok(Reservation { base, at, run, forgotten: if current.is_some() { base } else { forgotten }, is_refill })
}

/// The value and the expiry of an effect that is no delta. `current` is its base.
pub(in crate::coordinator) fn plain_write<'a>(
    effect: Effect<'a>,
    current: Option<&Entry<'a>>,
) -> (Option<&'a [u8]>, Expiry) {
    match effect {
        Effect::Put { value, expires_at } => (Some(value), expires_at.map_or(Expiry::Never, Expiry::At)),
        Effect::Touch { expires_at } => {
            (current.map(|it| string::text(it.value())), expires_at.map_or(Expiry::Never, Expiry::At))
        }
        Effect::Delete | Effect::Delta(_) | Effect::Part { .. } => (None, Expiry::Never),
    }
}

fn answer_state(origin: Origin, status: Status, state: &KeyState<'_>, worth: QuorumInfo, out: &mut dyn ShardOutbox) {
    deliver(origin, reply_with(status, &state.encode(), worth), out);
}

/// The reply with an encoded `KeyState`.
pub(in crate::coordinator) fn reply_with(status: Status, state: &[u8], worth: QuorumInfo) -> Reply<'_> {
    let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: state };
    Reply { worth, body, ..Reply::status(0, status) }
}
