//! Runs the steps of transactions at an owner (protocol.md, "Transactions").
//!
//! `Read`, `Apply` and `Lock` are conditional operations: the deciding owner reads a quorum, and then decides here. The
//! read of a `Lock` also locks the copies that it asks. A `Write` needs no read at an owner that holds its lock and its
//! base. `shard::gate` has made each step wait for the locks of other transactions.

use super::conditional::ReadResult;
use super::derived::ReadProof;
use super::mutation::MutationInput;
use super::read_quorum::ReadResponse;
use super::write::{Expiry, NewWrite};
use super::{ConditionalOp, ConditionalWrite, Operation, Phase, Refused, RequestKey, Route, Task, refused};
use crate::clock::OFFSETS;
use crate::features::Feature;
use crate::id::{KeyHash, NamespaceId, TransactionId};
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::prediction::ReadKind;
use crate::replica::{Advance, Stamp};
use crate::shard::Shard;
use crate::storage::{LocalCopy, Lookup, RECORD_SHARE, is_flushed};
use crate::time::Now;
use crate::transaction::batch_log::LOG_BYTES;
use crate::transaction::effect::{Effect, Resolution};
use crate::transaction::locks::LOCK_BYTES;
use crate::transaction::step::{KeyState, LockRequest, Reservation, Revision, Rules, Step, Urgency};
use crate::transaction::{LEASE, LEASE_MAX, LIST_TICKS};
use crate::value::crdt::latest_run;
use crate::value::join::wins;
use crate::value::{Body, Entry, Hlc, Kind, OwnedEntry, Version};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Condition, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::{Found, KeyRef, PeerMessage, Refusal, Replicated};
use std::time::Duration;

/// Clock ticks that a grant leaves free above the base, for `effect::with_new_run` and the first edit after a lease.
/// A run that began with the reserved version would count as the effect.
const SPARE_TICKS: u64 = 2 + OFFSETS;

/// Decodes a step, or says why it cannot run.
pub(super) fn decode(step: &[u8]) -> Result<Step<'_>, Refused> {
    let message = "this node does not know this step of a transaction: upgrade it";
    Step::decode(step).ok_or_else(|| refused(Status::Unsupported, message))
}

/// The state of a key with this entry at `wall`.
fn revision_of(entry: Option<&Entry<'_>>, wall: crate::time::Wall) -> Revision {
    entry.map_or_else(Revision::default, |entry| Revision { version: entry.version, is_live: entry.is_live(wall) })
}

/// Whether a key of a namespace with eviction may have had a newer value, if its owners have forgotten up to `known`.
fn may_be_evicted(rules: &Rules, revision: Revision, known: Version) -> bool {
    !revision.is_live && known > revision.version && known.hlc > rules.flushed
}

/// A key's state for a reply. The value is left out if the sender has it.
fn with_entry<'a>(state: KeyState<'a>, entry: Option<&Entry<'a>>, known: Option<Revision>) -> KeyState<'a> {
    let revision = revision_of(entry, state.now);
    let value = match entry.map(|entry| entry.body) {
        Some(Body::Value(value)) if revision.is_live && known != Some(revision) => Some(value),
        _ => None,
    };
    KeyState { revision: Some(revision), expires_at: entry.and_then(|entry| entry.expires_at), value, ..state }
}

impl Shard {
    /// Answers a step that needs no owner. `None`: the step needs one.
    pub(super) fn answer_step_here(
        &mut self,
        now: Now,
        origin: Origin,
        request: &Request<'_>,
        step: &[u8],
        out: &mut dyn ShardOutbox,
    ) -> Option<Result<(), Refused>> {
        match Step::decode(step)? {
            Step::Peek { wants_value: false } => {
                let known = self.may_transact(now).and_then(|()| self.rules_of(request).map(drop));
                let state = known.map(|()| self.empty_state(now, request.namespace));
                Some(state.map(|state| self.answer_state(origin, Status::Ok, &state, QuorumInfo::default(), out)))
            }
            Step::Log { id, part, parts, replay_after_ms, writes } => {
                if self.unfit(&self.view).is_some() {
                    return Some(Err(refused(Status::NotReady, "this node cannot replay a log now: ask another")));
                }
                let due = now.mono + Duration::from_millis(u64::from(replay_after_ms)).min(LEASE_MAX);
                if !self.make_room_for(LOG_BYTES + writes.len() as u64)
                    || !self.batch_log.store(now.mono, id, [part, parts], due, writes)
                {
                    let message = "the node has no memory for the log of a transaction: raise memory.limit";
                    return Some(Err(refused(Status::OutOfMemory, message)));
                }
                self.answer(origin, Reply::status(0, Status::Ok), out);
                Some(Ok(()))
            }
            Step::Forget(id) => {
                self.batch_log.forget(id);
                self.answer(origin, Reply::status(0, Status::Ok), out);
                Some(Ok(()))
            }
            _ => None,
        }
    }

    /// Answers a `Peek` from the local copy, if this node owns the key. Returns whether it did.
    pub(super) fn peek_alone(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        wants_value: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let is_owner = self.own_quorum_spec(request.namespace, hash, request.consistency).is_some();
        if !is_owner || self.may_transact(now).is_err() || super::check_key(request.key).is_err() {
            return false;
        }
        self.peek(now, origin, &KeyRef { namespace: request.namespace, hash, key: request.key }, wants_value, out);
        true
    }

    fn peek(&mut self, now: Now, origin: Origin, key: &KeyRef<'_>, wants_value: bool, out: &mut dyn ShardOutbox) {
        let mut state = self.empty_state(now, key.namespace);
        if let Some(slot) = self.replica.slot(key.namespace).filter(|_| wants_value) {
            let evicts = self.replica.rules(key.namespace).is_some_and(|rules| rules.evictable);
            state = match self.replica.read(self.hints.store(), slot, key).found {
                LocalCopy::Entry(entry) => with_entry(state, Some(&entry), None),
                LocalCopy::Cold(_) => return self.refuse_not_loaded(origin, key, out),
                LocalCopy::Absent { forgotten } => {
                    let may_be_evicted = evicts && may_be_evicted(&state.rules, Revision::default(), forgotten);
                    with_entry(KeyState { may_be_evicted, ..state }, None, None)
                }
            };
        }
        let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: &state.encode() };
        self.answer(origin, Reply { body, ..Reply::status(0, Status::Ok) }, out);
    }

    /// Checks that all members know transactions.
    fn may_transact(&self, now: Now) -> Result<(), Refused> {
        if self.view.ring.is_none() {
            return Err(refused(
                Status::NotReady,
                "this node has no layout yet: `meshwork status` says what it waits for",
            ));
        }
        self.may_use(now, Feature::Transactions)
    }

    /// The rules and the time for a reply, without an entry.
    fn empty_state<'a>(&mut self, now: Now, namespace: NamespaceId) -> KeyState<'a> {
        let own = *self.replica.rules(namespace).expect("a request has a known namespace");
        let rules = Rules {
            value_max: own.value_max,
            ttl_default: own.ttl_default,
            ttl_max: own.ttl_max,
            write_quorum: own.w,
            is_durable: own.ack.is_durable(),
            flushed: self.replica.flushed(own.slot).hlc,
            large_from: self
                .view
                .is_on(Feature::LargeCollections)
                .then(|| u32::try_from(self.replica.large_limits().large_from).unwrap_or(u32::MAX)),
        };
        let now = self.replica.served_until(now);
        KeyState { now, rules, revision: None, reservation: None, expires_at: None, value: None, may_be_evicted: false }
    }

    fn answer_state(
        &self,
        origin: Origin,
        status: Status,
        state: &KeyState<'_>,
        worth: QuorumInfo,
        out: &mut dyn ShardOutbox,
    ) {
        let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: &state.encode() };
        self.answer(origin, Reply { worth, body, ..Reply::status(0, status) }, out);
    }

    /// Starts a step at this owner. `quorum` is R, and the vote that the request carried.
    pub(super) fn start_step(
        &mut self,
        now: Now,
        route: &Route<'_>,
        task: Task,
        bytes: &[u8],
        (read, vote): (u8, Option<CarriedVote<'_>>),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let (step, hash) = (decode(bytes)?, task.subject.hash);
        // A transaction that holds locks must be able to end, whatever the members have announced since.
        if !matches!(step, Step::Unlock(_) | Step::Write { .. }) {
            self.may_transact(now)?;
        }
        Self::check_owner(route)?;
        let lock = match step {
            Step::Peek { wants_value } => {
                self.peek(now, task.origin, &task.subject.key_ref(), wants_value, out);
                return Ok(());
            }
            Step::Apply { base: None, effect: effect @ (Effect::Put { .. } | Effect::Delete), .. } => {
                let (value, expiry) = plain_write(effect);
                return self.start_write(
                    now,
                    route,
                    task,
                    NewWrite { value, expiry, stamp: Stamp::Newest, patch: None },
                    out,
                );
            }
            Step::Try(attempt) => {
                return self.run_try(now, task.origin, task.subject.slot, &task.subject.key_ref(), &attempt, out);
            }
            Step::Unlock(id) => {
                self.give_up_lock(&task.subject, id, out);
                self.answer(task.origin, Reply::status(0, Status::Ok), out);
                return Ok(());
            }
            Step::Write { id, reservation, effect, .. } if self.locks.is_held_by(hash, id) => {
                let held = match self.replica.peek(task.subject.slot, hash, &task.subject.key) {
                    Lookup::Found(entry) => entry.version,
                    Lookup::Cold(_) => return Err(self.not_loaded(task.subject.namespace, hash)),
                    Lookup::Ghost(_) | Lookup::Absent => Version::ZERO,
                };
                if held == reservation.base {
                    self.write_effect(now, task, id, (&reservation, effect), Version::ZERO, out);
                    return Ok(());
                }
                Some((id, LEASE))
            }
            Step::Write { id, .. } => Some((id, LEASE)),
            Step::Lock(request) => {
                self.check_memory(&task.subject, &request)?;
                Some((request.id, Duration::from_millis(u64::from(request.lease_ms)).min(LEASE_MAX)))
            }
            Step::Read { .. } | Step::Apply { .. } => None,
            Step::Log { .. } | Step::Forget(_) => unreachable!("`answer_step_here` has answered it"),
        };
        let conditional = ConditionalWrite::new(ConditionalOp::Step { step: bytes.into(), lock }, Condition::Always);
        let Some((id, lease)) = lock else {
            return self.start_read(now, route, task, (read, vote), Some(conditional), out);
        };
        if !self.make_room_for(LOCK_BYTES + task.subject.key.len() as u64) {
            return Err(refused(Status::Overloaded { retry_after_ms: 20 }, "too many keys are locked here"));
        }
        self.locks.lock(hash, id, route.view.me, now.mono + lease);
        // Every read quorum, every write quorum and every other lock must meet one of the locked copies.
        let (copies, write) = (task.subject.copies, task.subject.write);
        let need = (copies + 1 - read.min(write)).max(copies / 2 + 1);
        self.start_read(now, route, task, (need, None), Some(conditional), out)
    }

    /// Refuses a lock if the effect would not fit. Afterwards it would be too late to give up the other effects.
    fn check_memory(&mut self, subject: &RequestKey, request: &LockRequest) -> Result<(), Refused> {
        let key = subject.key.len() as u64;
        if u64::from(request.bytes) + key + LOCK_BYTES > self.config.memory / RECORD_SHARE {
            return Err(refused(Status::TooLarge, "the value is too large for this node's memory limit"));
        }
        match request.growth {
            0 => Ok(()),
            growth => self
                .replica
                .may_grow(subject.slot, subject.hash, growth.into())
                .and_then(|()| {
                    self.replica.room_to_grow(subject.slot, u64::from(request.bytes) + key, u64::from(growth))
                })
                .map_err(|full| Refused(Status::OutOfMemory, self.replica.out_of_memory(subject.slot, full.message()))),
        }
    }

    /// Releases a lock at all owners, without a write.
    pub(super) fn give_up_lock(&mut self, subject: &RequestKey, id: TransactionId, out: &mut dyn ShardOutbox) {
        self.locks.unlock(subject.hash, id);
        self.send_unlock(subject, id, None, out);
    }

    /// Tells the other owners to release a lock: at once, or when they have stored the version `after`.
    fn send_unlock(
        &mut self,
        subject: &RequestKey,
        id: TransactionId,
        after: Option<Version>,
        out: &mut dyn ShardOutbox,
    ) {
        let view = &self.view;
        let (owners, other_layout) = view.owners(subject.partition, self.replica.copies(subject.namespace));
        let others = other_layout.iter().filter(|member| !owners.contains(member));
        for member in owners.iter().chain(others).filter(|member| is_up(view, **member)) {
            out.send(
                Self::shard_of(view, *member, subject),
                &PeerMessage::Unlock { hash: subject.hash, holder: id, after },
            );
        }
    }

    /// Decides a step after its quorum read.
    pub(super) fn decide_step(
        &mut self,
        now: Now,
        task: Task,
        conditional: &ConditionalWrite,
        step: &[u8],
        ReadResult { found, known, quorum_info, is_divergent, .. }: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Ok(step) = decode(step) else { unreachable!("`start_step` has decoded it") };
        let (origin, subject) = (task.origin, &task.subject);
        let answered = quorum_info.acks - quorum_info.fallbacks;
        let is_overdue = matches!(step, Step::Write { urgency: Urgency::Overdue | Urgency::LastChance, .. });
        // A strict read always has R responses. It lacks votes only from owners that have evicted the key.
        if quorum_info.sloppy && !subject.strict && !is_overdue && self.is_cut_off(subject, answered) {
            conditional.change.lock().into_iter().for_each(|(id, _)| self.locks.unlock(subject.hash, id));
            let status = Status::Unavailable { need: subject.copies.div_ceil(2), have: answered };
            return self.on_begun(origin, Err(refused(status, "most owners of the key did not answer: retry")), out);
        }
        let found = found.filter(|found| !is_flushed(found.version, known));
        let newer = self.merge_found(now, subject, found, known);
        let newer = newer.as_ref().map(OwnedEntry::as_entry);
        let current = newer.as_ref().or(found);
        let known = current.map_or(known, |entry| known.max(entry.version));
        self.replica.raise_clock(known.hlc, now);
        let rules = self.replica.rules(subject.namespace).expect("a request has a known namespace");
        let proof = ReadProof::new(&self.view, rules, subject, quorum_info, conditional.careful);
        let evicts = rules.evictable;
        let state = self.empty_state(now, subject.namespace);
        let revision = revision_of(current, state.now);
        let state = KeyState { may_be_evicted: evicts && may_be_evicted(&state.rules, revision, known), ..state };
        match step {
            Step::Read { known } => {
                self.count_lookup(subject.hash, ReadKind::Query, revision.is_live);
                self.answer_state(origin, Status::Ok, &with_entry(state, current, Some(known)), quorum_info, out);
            }
            Step::Apply { base: Some(base), .. } if base != revision => {
                self.answer_state(origin, Status::Conflict, &with_entry(state, current, None), quorum_info, out);
            }
            Step::Apply { floor, effect: Effect::Delta(bytes), .. } => {
                self.replica.raise_clock(floor, now);
                let known = if revision.is_live { known.max(Version { hlc: floor, ..known }) } else { known };
                let input = MutationInput { bytes, new_ttl: Ttl::Never, found: current, known, proof };
                self.run_mutation(now, task, input, quorum_info, out);
            }
            Step::Apply { effect, .. } => {
                let (value, expiry) = plain_write(effect);
                let stamp =
                    if revision.is_live { Stamp::After(known, proof.advance_of_replacement()) } else { Stamp::Newest };
                self.write_decided(now, task, Ok(NewWrite { value, expiry, stamp, patch: None }), out);
            }
            Step::Lock(request) => match self.reserve_version(now, subject, &request, current, known, proof) {
                Ok(reservation) => {
                    let key = reservation.run.map(|_| (subject.namespace, &*subject.key));
                    self.locks.grant(subject.hash, key);
                    let mut state = KeyState { reservation: Some(reservation), ..state };
                    if request.known.is_some() {
                        state = with_entry(state, current, request.known);
                    }
                    self.answer_state(origin, Status::Ok, &state, quorum_info, out);
                }
                Err(refused) => self.on_begun(origin, Err(refused), out),
            },
            // An owner with the base may have applied the effect already, in another run. It would then count twice.
            Step::Write { id, reservation, effect, urgency: Urgency::Normal | Urgency::Overdue }
                if (answered < subject.copies || is_divergent) && effect.lacks_base(&reservation, current, known) =>
            {
                self.give_up_lock(subject, id, out);
                let status = Status::Unavailable { need: subject.copies, have: answered };
                let message = "this owner lacks the value that the transaction has changed: ask another";
                self.on_begun(origin, Err(refused(status, message)), out);
            }
            Step::Write { id, reservation, effect, .. } => {
                self.write_effect(now, task, id, (&reservation, effect), known, out)
            }
            Step::Peek { .. } | Step::Try(_) | Step::Unlock(_) | Step::Log { .. } | Step::Forget(_) => {
                unreachable!("these steps read no quorum")
            }
        }
    }

    /// Whether fewer than half of the key's owners have answered, although more are up. The others may then hold a lock
    /// or a newer value. A node that has just restarted is in this state until its peers have dropped its old links.
    fn is_cut_off(&self, subject: &RequestKey, answered: u8) -> bool {
        let (owners, _) = self.view.owners(subject.partition, subject.copies);
        let others_up = owners.iter().filter(|owner| is_up(&self.view, **owner)).count();
        2 * answered < subject.copies && others_up >= usize::from(answered)
    }

    /// Joins a vote for a step into the local copy, if that is a newer typed value which lacks it. The newest copy may
    /// come from a node that was cut off, and miss committed effects. Returns the voter's position if the vote is only
    /// a digest, and must be requested again with its value.
    pub(super) fn join_older_vote(
        &mut self,
        now: Now,
        id: OperationId,
        voter: u16,
        found: &Found<'_>,
    ) -> Option<usize> {
        let Operation { subject, phase: Phase::Read { votes, conditional: Some(conditional), .. }, .. } =
            self.in_flight.get_mut(id)?
        else {
            return None;
        };
        let version = found.version().filter(|_| matches!(conditional.change, ConditionalOp::Step { .. }))?;
        let at = votes.targets.position(voter).filter(|at| votes.targets.answer(*at) == ReadResponse::Pending)?;
        let Lookup::Found(Entry { version: held, body: Body::Value(value), .. }) =
            self.replica.peek(subject.slot, subject.hash, &subject.key)
        else {
            return None;
        };
        let is_included = || latest_run(value, version.actor).is_some_and(|(_, last)| last >= version);
        if !wins(held, version) || Kind::of_value(value).is_none() || is_included() {
            return None;
        }
        let Found::Entry(entry) = found else { return Some(at) };
        let subject = subject.clone();
        if self.apply(now, subject.slot, &subject.key_ref(), entry) == Replicated::Refused(Refusal::Pulling)
            && let Some(Operation { phase: Phase::Read { conditional: Some(conditional), .. }, .. }) =
                self.in_flight.get_mut(id)
        {
            // The step must not decide without that copy, so it is refused like one at a locked key.
            conditional.met_lock = true;
        }
        None
    }

    /// Joins the quorum's entry into the local copy, so that one version names all that is known. Returns the local
    /// entry if it is newer than `found`.
    fn merge_found(
        &mut self,
        now: Now,
        subject: &RequestKey,
        found: Option<&Entry<'_>>,
        known: Version,
    ) -> Option<OwnedEntry> {
        let (slot, key) = (subject.slot, subject.key_ref());
        let is_held = |found: &&Entry<'_>| matches!(self.replica.peek(slot, key.hash, key.key), Lookup::Found(held) if held.version == found.version);
        if let Some(found) = found.filter(|found| !is_held(found)) {
            self.apply(now, slot, &key, found);
        }
        let Lookup::Found(held) = self.replica.peek(slot, key.hash, key.key) else { return None };
        let is_newer = !is_flushed(held.version, known) && found.is_none_or(|found| wins(held.version, found.version));
        is_newer.then(|| OwnedEntry::from(&held))
    }

    /// Chooses the version and the run of a lock's effect, by the rules for an edit of the entry `current`.
    fn reserve_version(
        &mut self,
        now: Now,
        subject: &RequestKey,
        request: &LockRequest,
        current: Option<&Entry<'_>>,
        known: Version,
        proof: ReadProof,
    ) -> Result<Reservation, Refused> {
        let (slot, key) = (subject.slot, subject.key_ref());
        let Revision { version: base, is_live } = revision_of(current, self.replica.served_until(now));
        let value = if let Some(Entry { body: Body::Value(value), .. }) = current { value } else { &[][..] };
        let (kind, has_own_mutations) = (Kind::of_value(value), self.replica.has_own_mutations(slot, &key));
        let spare = SPARE_TICKS + if kind == Some(Kind::List) { LIST_TICKS } else { 0 };
        let least = Hlc(known.hlc.0.saturating_add(spare)).max(request.floor);
        self.replica.raise_clock(least, now);
        // New elements must survive a delete that the read has missed. A string or a sum derives from the old one.
        let is_collection = kind.is_some_and(|kind| kind != Kind::Counter);
        let advance = if is_collection { Advance::ToClock } else { proof.advance_of_replacement() };
        let seen = if is_live { Version { hlc: least, ..known } } else { known };
        let (mut at, own, forgotten) = self.replica.stamp_mutation(now, slot, &key, seen, is_live, advance);
        let is_own = own.is_some_and(|own| own.version == base);
        if request.known.is_none() || !is_live {
            at = self.replica.stamp(now, at.hlc);
        }
        if at.hlc <= least || at <= self.replica.flushed(slot) {
            return Err(refused(
                Status::ClockSkew,
                "the key has a version that this node's clock must not pass yet: retry",
            ));
        }
        let run = latest_run(value, at.actor).filter(|(_, last)| is_own && (has_own_mutations || *last == base));
        Ok(Reservation { base, at, run, forgotten: if current.is_some() { base } else { forgotten } })
    }

    /// Stores and replicates an effect, and ends its lock. `known` is the newest version that a quorum read has
    /// reported.
    fn write_effect(
        &mut self,
        now: Now,
        task: Task,
        id: TransactionId,
        (reservation, effect): (&Reservation, Effect<'_>),
        known: Version,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, task.subject.clone());
        let (slot, key) = (subject.slot, subject.key_ref());
        self.replica.raise_clock(reservation.at.hlc, now);
        let known = match self.replica.read(self.hints.store(), slot, &key).found {
            LocalCopy::Entry(_) => known,
            LocalCopy::Cold(_) => return self.refuse_not_loaded(origin, &key, out),
            LocalCopy::Absent { forgotten } => known.max(forgotten),
        };
        let resolution = match effect {
            Effect::Delta(bytes) if self.is_for_tree(slot, &key, bytes) => {
                let tree = Some((self.replica.setting(&key), self.replica.large(slot, &key)));
                effect.resolve(reservation, self.replica.held(slot, &key).as_ref(), known, tree)
            }
            _ => match self.replica.read(self.hints.store(), slot, &key).found {
                LocalCopy::Entry(held) => effect.resolve(reservation, Some(&held), known, None),
                LocalCopy::Cold(_) | LocalCopy::Absent { .. } => effect.resolve(reservation, None, known, None),
            },
        };
        let Some(resolution) = resolution else {
            return self.on_begun(
                origin,
                Err(refused(Status::Invalid, "the effect of a transaction is malformed")),
                out,
            );
        };
        // The other effects of the transaction may be written already, so this one may use the reserve.
        self.replica.lend_cache_reserve(true);
        let written = match resolution {
            Resolution::Write { entry, patch } => Some((entry, patch)),
            Resolution::Rebased(entry) => self.replica.stamp_join(now, entry).map(|entry| (entry, None)),
            Resolution::Join(entry) => {
                self.apply(now, slot, &key, &entry.as_entry());
                if self.replica.large(slot, &key).is_some() && !self.replica.includes(slot, &key, &entry.as_entry()) {
                    self.replica.lend_cache_reserve(false);
                    return self.on_begun(origin, Err(super::large::is_being_joined()), out);
                }
                self.replicable_entry(&subject).map(|entry| (entry, None))
            }
            Resolution::Included => self.replicable_entry(&subject).map(|entry| (entry, None)),
            Resolution::Superseded => None,
        };
        match written.filter(|(entry, _)| !self.replica.is_void(key.namespace, entry.version)) {
            Some((entry, patch)) => {
                self.send_unlock(&subject, id, Some(entry.version), out);
                self.locks.expect_effect(key.hash, id, self.view.me, entry.version);
                let (value, expiry) = (entry.value.as_deref(), entry.expires_at.map_or(Expiry::Never, Expiry::At));
                let new = NewWrite { value, expiry, stamp: Stamp::Reserved(entry.version), patch: patch.as_deref() };
                self.write_decided(now, task, Ok(new), out);
                if let Lookup::Found(held) = self.replica.peek(slot, key.hash, key.key) {
                    self.locks.on_written(key.hash, held.version);
                }
            }
            None => {
                self.give_up_lock(&subject, id, out);
                let worth = QuorumInfo { acks: 1, epoch: self.epoch(), superseded: true, ..QuorumInfo::default() };
                self.answer(origin, Reply { worth, ..Reply::status(0, Status::Ok) }, out);
            }
        }
        self.replica.lend_cache_reserve(false);
    }

    /// The local entry, unless it is an expired value that has become a tombstone. A write cannot express that.
    fn replicable_entry(&self, subject: &RequestKey) -> Option<OwnedEntry> {
        let Lookup::Found(held) = self.replica.peek(subject.slot, subject.hash, &subject.key) else { return None };
        (held.body != Body::Tombstone || held.expires_at.is_none()).then(|| OwnedEntry::from(&held))
    }
}

/// The value and the expiry of an effect that is no delta.
fn plain_write(effect: Effect<'_>) -> (Option<&[u8]>, Expiry) {
    match effect {
        Effect::Put { value, expires_at } => (Some(value), expires_at.map_or(Expiry::Never, Expiry::At)),
        Effect::Delete | Effect::Delta(_) => (None, Expiry::Never),
    }
}
