//! Runs the steps of transactions at an owner (transaction/README.md).
//!
//! `Read`, `Persist` and `Apply` are conditional operations: the deciding owner reads a quorum first. `context::gate`
//! has made each step wait for the intents and locks of other transactions.

use super::locks::unlock;
use crate::context::routes::Route;
use crate::context::{Context, Source};
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{check_key, no_layout, on_begun, refuse_not_loaded, rules_of};
use crate::coordinator::conditional::ReadResult;
use crate::coordinator::conditional::evaluation::{Answer, Change, Evaluation};
use crate::coordinator::derived::ReadProof;
use crate::coordinator::large::drafts::run_try;
use crate::coordinator::mutation::{MutationInput, check_owner, evaluate_mutation};
use crate::coordinator::reply::{count_lookup, deliver};
use crate::coordinator::request::{ConditionalOp, ConditionalWrite, Refused, RequestKey, Task, refused};
use crate::coordinator::write::{Expiry, NewWrite};
use crate::id::NamespaceId;
use crate::intent::Classified;
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::prediction::ReadKind;
use crate::replica::Stamp;
use crate::storage::{LocalCopy, Lookup, NamespaceSlot, is_flushed};
use crate::transaction::UPGRADING;
use crate::transaction::effect::Effect;
use crate::transaction::step::{KeyState, Revision, Rules, ScriptTimes, Step};
use crate::value::join::wins;
use crate::value::merge_rules::string;
use crate::value::{Body, Entry, Hlc, OwnedEntry, Version};
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Condition, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::peer::KeyRef;

/// The refusal of a step that needs the commit.
pub(in crate::coordinator) fn upgrading() -> Refused {
    refused(Status::Unavailable { need: 0, have: 0 }, UPGRADING)
}

/// A decoded step, or why it cannot run.
pub(in crate::coordinator) fn known_step<'a>(cx: &Context, step: Option<Step<'a>>) -> Result<Step<'a>, Refused> {
    match step {
        None | Some(Step::Lock(_)) if !cx.has_commit => Err(upgrading()),
        None => Err(refused(Status::Unsupported, "this node does not know this step of a transaction: upgrade it")),
        Some(step) => Ok(step),
    }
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
pub(super) fn with_entry<'a>(state: KeyState<'a>, entry: Option<&Entry<'a>>, known: Option<Revision>) -> KeyState<'a> {
    let revision = revision_of(entry, state.now);
    let value = match entry.map(|entry| entry.body) {
        Some(Body::Value(value)) if revision.is_live && known != Some(revision) => Some(string::text(value)),
        _ => None,
    };
    KeyState { revision: Some(revision), expires_at: entry.and_then(|entry| entry.expires_at), value, ..state }
}

/// Answers a `Peek` that asks only for the rules. It needs no owner.
pub(in crate::coordinator) fn answer_rules(
    cx: &mut Context,
    origin: Origin,
    request: &Request<'_>,
    out: &mut dyn ShardOutbox,
) -> Result<(), Refused> {
    cx.view.ring.is_some().ok_or_else(no_layout)?;
    rules_of(cx, request)?;
    answer_state(origin, Status::Ok, &empty_state(cx, request.namespace), QuorumInfo::default(), out);
    Ok(())
}

/// The state of a key for a reply, without its entry. `times` are those of the asking script.
pub(super) fn key_state<'a>(
    cx: &mut Context,
    subject: &RequestKey,
    (current, known): (Option<&Entry<'_>>, Version),
    times: Option<ScriptTimes>,
) -> (KeyState<'a>, Revision) {
    let state = empty_state(cx, subject.namespace);
    let revision = revision_of(current, state.now);
    let may_be_evicted = may_be_evicted(cx, subject.slot, &subject.key_ref(), revision, known);
    let script_time = cx.writers_times.later_than(state.now, subject.hash, times);
    (KeyState { may_be_evicted, script_time, ..state }, revision)
}

impl Coordinator {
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
        quorum: (u8, Option<CarriedVote<'_>>),
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        check_owner(cx, route)?;
        match step {
            Step::Peek { wants_value } => peek(cx, task.origin, &task.subject.key_ref(), wants_value, out),
            Step::Apply { effect, .. } if step.is_plain_write() => {
                let (value, expiry) = plain_write(effect, None);
                self.start_write(cx, route, task, NewWrite::plain(value, expiry), out)?;
            }
            Step::Try(attempt) => run_try(cx, task.origin, task.subject.slot, &task.subject.key_ref(), &attempt, out)?,
            Step::Part(step) => self.start_part(cx, task, (bytes, step), out)?,
            Step::Lock(request) => self.start_lock(cx, route, task, (bytes, request), out)?,
            Step::Unlock(id) => {
                unlock(cx, &task.subject, id, out);
                deliver(task.origin, Reply::status(0, Status::Ok), out);
            }
            Step::Read { .. } | Step::Persist | Step::Apply { .. } => {
                let step =
                    ConditionalWrite::new(ConditionalOp::Step { step: bytes.into(), lock: None }, Condition::Always);
                match task.subject.commits {
                    true => self.join_turn(cx, task, (step, false), out)?,
                    false => self.start_read(cx, route, task, quorum, Some(step), out)?,
                }
            }
        }
        Ok(())
    }

    /// Decides a step after its quorum read.
    pub(in crate::coordinator) fn decide_step(
        &mut self,
        cx: &mut Context,
        task: Task,
        conditional: &ConditionalWrite,
        bytes: &[u8],
        result @ ReadResult { found, known, quorum_info, .. }: ReadResult<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let (origin, subject) = (task.origin, &task.subject);
        // A strict read always has R responses. It lacks votes only from owners that have evicted the key.
        if quorum_info.sloppy
            && let Err(refused) = check_heard(cx, subject, quorum_info.acks - quorum_info.fallbacks)
        {
            return on_begun(cx, origin, Err(refused), out);
        }
        let found = found.filter(|found| !is_flushed(found.version, known));
        let newer = merge_found(cx, subject, found, known);
        let newer = newer.as_ref().map(OwnedEntry::as_entry);
        let current = newer.as_ref().or(found);
        let known = current.map_or(known, |entry| known.max(entry.version));
        cx.replica.raise_clock(known.hlc, cx.now);
        match Step::decode(bytes) {
            Some(Step::Read { known: has, times }) => {
                let (state, revision) = key_state(cx, subject, (current, known), times);
                count_lookup(cx, subject.hash, ReadKind::Query, revision.is_live);
                let state = with_entry(state, current, Some(has)).encode();
                self.reply_after_holders(cx, task, current, reply_with(Status::Ok, &state, quorum_info), out);
            }
            Some(Step::Persist) => match replicable_entry(cx, subject) {
                Some(held) if !cx.replica.is_void(subject.namespace, held.version) => {
                    self.write_decided(cx, task, Ok(NewWrite::committed(&held.as_entry(), None)), out);
                }
                _ => deliver(origin, Reply { worth: quorum_info, ..Reply::status(0, Status::Ok) }, out),
            },
            _ => {
                let result = ReadResult { found: current, known, ..result };
                let evaluation = evaluate_apply(cx, subject, (bytes, conditional.careful), result);
                self.carry_out(cx, task, conditional, (evaluation, result), out);
            }
        }
    }
}

/// As `evaluate`, for an encoded `Step::Apply`. The entry of `result` includes the local copy.
pub(in crate::coordinator) fn evaluate_apply(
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
    let (state, revision) = key_state(cx, subject, (current, known), times);
    if state.script_time.is_some() || base.is_some_and(|base| base != revision) {
        let state = with_entry(state, current, None).encode();
        return Ok(Evaluation::Unchanged(Answer::value(Status::Conflict, Version::ZERO, state.into())));
    }
    times.into_iter().for_each(|times| cx.writers_times.record(state.now, subject.hash, times.last));
    let rules = cx.replica.rules(subject.namespace).expect("a request has a known namespace");
    let proof = ReadProof::new(&cx.view, rules, subject, quorum_info, is_careful);
    let place = (subject.slot, &subject.key_ref(), subject.copies);
    evaluate_effect(cx, place, (base, floor, effect), (current, revision, known), proof)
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
    let width = cx.view.ring.as_ref().filter(|_| cx.has_commit).map_or(0, |ring| ring.width());
    let rules = Rules {
        value_max: own.value_max,
        ttl_default: own.ttl_default,
        ttl_max: own.ttl_max,
        write_quorum: own.w,
        has_merge_rules: own.has_merge_rules,
        has_sessions: own.has_sessions(),
        part_copies: own.n.min(width.try_into().unwrap_or(u8::MAX)),
        is_layout_changing: cx.view.other_layout.is_some(),
        is_durable: own.ack.is_durable(),
        flushed: cx.replica.flushed(own.slot).hlc,
        large_from: u32::try_from(cx.replica.large_limits().large_from).unwrap_or(u32::MAX),
    };
    let now = cx.replica.served_until(cx.now);
    KeyState {
        now,
        rules,
        revision: None,
        grant: None,
        expires_at: None,
        value: None,
        may_be_evicted: false,
        script_time: None,
    }
}

/// Checks that a sloppy read has the answers of half of the key's owners, or of all that are up. The others may
/// otherwise hold a newer value. A node that has just restarted is in this state until its peers have dropped its old
/// links.
pub(in crate::coordinator) fn check_heard(cx: &Context, subject: &RequestKey, answered: u8) -> Result<(), Refused> {
    let (owners, _) = cx.view.owners(subject.partition, subject.copies);
    let others_up = owners.iter().filter(|owner| is_up(&cx.view, **owner)).count();
    if subject.strict || 2 * answered >= subject.copies || others_up < usize::from(answered) {
        return Ok(());
    }
    let status = Status::Unavailable { need: subject.copies.div_ceil(2), have: answered };
    Err(refused(status, "most owners of the key did not answer: retry"))
}

/// The local entry, unless it is an expired value that has become a tombstone. A write cannot express that.
pub(in crate::coordinator) fn replicable_entry(cx: &Context, subject: &RequestKey) -> Option<OwnedEntry> {
    let Lookup::Found(held) = cx.replica.peek(subject.slot, subject.hash, &subject.key) else { return None };
    (held.body != Body::Tombstone || held.expires_at.is_none()).then(|| OwnedEntry::from(&held))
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
        Effect::Delete | Effect::Delta(_) | Effect::Chunk { .. } => (None, Expiry::Never),
    }
}

pub(super) fn answer_state(
    origin: Origin,
    status: Status,
    state: &KeyState<'_>,
    worth: QuorumInfo,
    out: &mut dyn ShardOutbox,
) {
    deliver(origin, reply_with(status, &state.encode(), worth), out);
}

/// The reply with an encoded `KeyState`.
pub(in crate::coordinator) fn reply_with(status: Status, state: &[u8], worth: QuorumInfo) -> Reply<'_> {
    let body = ReplyBody::Value { version: Version::ZERO, expires_at: None, value: state };
    Reply { worth, body, ..Reply::status(0, status) }
}
