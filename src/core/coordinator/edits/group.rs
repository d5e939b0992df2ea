//! Runs the first edits of a turn one after another, each on the result of the last, and proposes their effect.

use super::routing::reachable;
use super::{Edit, Phase};
use crate::commit::{Proposal, ProposedKey, Unfit, check_fits};
use crate::context::Context;
use crate::context::gate::intents::KeyEffect;
use crate::context::ledger::Account;
use crate::context::voters::commit_quorum;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::reject_late;
use crate::coordinator::conditional::ReadResult;
use crate::coordinator::conditional::evaluation::{Answer, Change, Draft, Evaluation};
use crate::coordinator::large::{InBTree, is_being_joined, with_btree};
use crate::coordinator::replicate::BEYOND_THE_CLOCK;
use crate::coordinator::reply::{answer_failure, deliver};
use crate::coordinator::request::{ConditionalOp, Refused, RequestKey, Task, refused};
use crate::coordinator::transactions::steps::merge_found;
use crate::coordinator::write::DISK_BEHIND;
use crate::id::KeyHash;
use crate::limits::{BULK_BYTES_MIN, VALUE_BYTES_MAX};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::replica::{NamespaceRules, apply_deltas};
use crate::storage::{Full, is_flushed};
use crate::value::large::{Large, has_deltas};
use crate::value::{Entry, OwnedEntry, Version};
use crate::wire::client::{QuorumInfo, Reply, ReplyBody, Status};
use crate::wire::commit::{PartTerms, ReplyRecord, Role};
use crate::wire::frame::Decoder;
use bytes::BytesMut;
use std::collections::VecDeque;

/// The most edits of one attempt. A conflict repeats all of them.
const GROUP_MAX: usize = 128;
/// No edit joins a group whose replies or deltas have this many bytes. A longer reply is not recorded.
const GROUP_BYTES_MAX: usize = BULK_BYTES_MIN / 2;

/// The state of a key on which a group begins.
pub(super) struct Basis<'a> {
    pub(super) result: ReadResult<'a>,
    /// After the read of a quorum: the newest version that an owner holds.
    pub(super) newest: Option<Version>,
    /// That read or a lease shows that the state is current. So the first edit needs no vote if it changes nothing.
    pub(super) is_confirmed: bool,
}

/// The effect of the edits so far.
struct Effect {
    entry: OwnedEntry,
    /// A patch of the base. A second change drops it.
    patch: Option<Vec<u8>>,
    /// The elements of a large collection, which lack the first so many bytes of deltas in the entry.
    large: Option<(Large, usize)>,
    /// It is a delta of the held collection, or of a flat value.
    follows_large: bool,
}

impl Effect {
    /// Makes it ready for the next edit. Returns `false` if no edit may follow.
    fn prepare(&mut self, cx: &Context, subject: &RequestKey) -> bool {
        let entry = self.entry.as_entry();
        if !entry.is_large() {
            return true;
        }
        if !self.follows_large || entry.body.len() > GROUP_BYTES_MAX {
            return false;
        }
        let held = || Some((cx.replica.large(subject.slot, &subject.key_ref())?.clone(), entry.body.len()));
        self.large = self.large.take().or_else(held);
        let Some((large, missing)) = &mut self.large else { return false };
        apply_deltas(large, &entry.value()[..std::mem::take(missing)]);
        true
    }

    fn draft(&self) -> Draft<'_> {
        Draft { entry: self.entry.as_entry().without_deltas(), large: self.large.as_ref().map(|(large, _)| large) }
    }

    /// Adds the next change. Returns `false` if the voters could not apply both as one.
    fn extend(&mut self, mut next: OwnedEntry) -> bool {
        let (older, newer) = (self.entry.as_entry().value(), next.as_entry().value());
        match self.large.take().filter(|_| next.as_entry().is_large()) {
            Some((large, _)) if has_deltas(newer) && newer.len() <= GROUP_BYTES_MAX => {
                self.large = Some((large, newer.len()));
                next.value = Some([newer, older].concat().into());
            }
            _ if next.as_entry().is_large() => return false,
            _ => self.follows_large = false,
        }
        (self.entry, self.patch) = (next, None);
        true
    }
}

/// The edits that have run.
#[derive(Default)]
struct Group {
    len: usize,
    effect: Option<Effect>,
    records: Vec<u8>,
    answer_bytes: usize,
}

impl Group {
    /// Whether `next` may run in the same attempt as `edits`.
    fn admits(&mut self, cx: &Context, edits: &VecDeque<Edit>, next: &Edit) -> bool {
        let (first, subject) = (&edits[0].task.subject, &next.task.subject);
        let is_repeat = |id| ReplyRecord::all(&self.records).any(|record| record.id.is_same(&id));
        self.len < GROUP_MAX
            && self.answer_bytes < GROUP_BYTES_MAX
            && (subject.key_ref(), subject.write, subject.strict) == (first.key_ref(), first.write, first.strict)
            // A transaction has read a committed version.
            && !matches!(next.write.change, ConditionalOp::Step { .. })
            && !subject.options.id.is_some_and(is_repeat)
            && self.effect.as_mut().is_none_or(|effect| effect.prepare(cx, subject))
    }

    /// Adds the result of an edit. Returns `None` if it must run again in the next group.
    fn add(&mut self, cx: &mut Context, edit: &Edit, base: Option<&Entry<'_>>, mut change: Change) -> Option<Answer> {
        let (subject, expiry) = (&edit.task.subject, change.expiry);
        let (slot, key, value) = (subject.slot, subject.key_ref(), change.value.as_deref());
        let Some(stamped) = cx.replica.stamped(cx.now, slot, &key, value, change.stamp, |hlc| expiry.of(hlc)) else {
            return Some(refused(Status::ClockSkew, BEYOND_THE_CLOCK).into());
        };
        let (version, entry) = (stamped.version, OwnedEntry::from(&stamped.as_entry()));
        if version <= self.effect.as_ref().map(|it| it.entry.version).or(base.map(|it| it.version)).unwrap_or_default()
        {
            return Some(
                refused(Status::ClockSkew, "the key has a version that this node's clock must not pass yet: retry")
                    .into(),
            );
        }
        match &mut self.effect {
            Some(effect) => effect.extend(entry).then_some(())?,
            None => {
                // A voter may have objected to the last patch, because it has evicted the base.
                let patch = change.patch.take().filter(|_| !stamped.is_joined && edit.aborts == 0);
                let follows_large =
                    base.is_some_and(|base| base.is_large() && base.is_live(cx.replica.served_until(cx.now)));
                self.effect = Some(Effect { entry, patch, large: None, follows_large });
            }
        }
        Some(Answer::written(version, change.answer.take()))
    }

    /// Counts an edit, and records its reply if its sender may ask again.
    fn record(&mut self, edit: &Edit, reply: &Reply<'_>, has_changed: bool) {
        self.len += 1;
        self.answer_bytes += reply.payload_bytes();
        // The first attempt of a request may still run, and must then find the record of its retry.
        if let Some(id) = edit.task.subject.options.id.filter(|id| has_changed || id.is_retry) {
            let mut frame = BytesMut::new();
            if reply.payload_bytes() <= GROUP_BYTES_MAX {
                reply.encode(&mut frame);
            }
            ReplyRecord { id, reply: &frame }.append_to(&mut self.records);
        }
    }
}

/// The votes behind a commit.
pub(super) fn worth(cx: &Context, subject: &RequestKey, acks: u8) -> QuorumInfo {
    QuorumInfo { acks, epoch: cx.routes.epoch(), degraded: subject.degraded, ..QuorumInfo::default() }
}

/// Whether the reply to an edit promises disks, more copies than its votes, or copies in a layout that may be newer
/// than its commit. A reply record proves none of them.
pub(super) fn needs_copies(cx: &Context, subject: &RequestKey) -> bool {
    let needs = |rules: &NamespaceRules| rules.ack.is_durable() || subject.write > commit_quorum(rules);
    cx.view.other_layout.is_some() || cx.replica.rules(subject.namespace).is_some_and(needs)
}

/// Answers a request with the reply of its earlier attempt. `copies` has the votes and the version of a later write.
pub(super) fn repeat_reply(
    cx: &mut Context,
    origin: Origin,
    reply: &[u8],
    copies: Option<(QuorumInfo, Version)>,
    out: &mut dyn ShardOutbox,
) {
    match Decoder::start(reply).and_then(|(_, id, mut decoder)| Reply::decode(id, &mut decoder)) {
        Ok(reply) => {
            let is_of = |held| match reply.body {
                ReplyBody::Written { version } | ReplyBody::Value { version, .. } => version == held,
                ReplyBody::Empty | ReplyBody::Text(_) => false,
            };
            let worth = copies.map(|(it, held)| QuorumInfo { superseded: it.superseded || !is_of(held), ..it });
            deliver(origin, Reply { worth: worth.unwrap_or(reply.worth), ..reply }, out);
        }
        Err(_) => answer_failure(cx, origin, Status::Unknown, None, true, out),
    }
}

/// The refusal of an effect that this node cannot store.
pub(super) fn refusal_of(cx: &mut Context, rules: &NamespaceRules, unfit: Unfit) -> Refused {
    match unfit {
        Unfit::TooLarge => refused(Status::TooLarge, "key and value are too large for this node's memory limit"),
        Unfit::Full(full) => Refused(Status::OutOfMemory, cx.replica.out_of_memory(rules.slot, full.message())),
    }
}

/// Checks that this node can keep the intent of a proposal and so many `more` bytes, and store its effects.
pub(super) fn check_room(
    cx: &mut Context,
    rules: &NamespaceRules,
    proposal: &Proposal<'_>,
    more: u64,
) -> Result<(), Refused> {
    for key in proposal.keys.iter().map(|it| &it.key) {
        let Some(effect) = key.effect.as_ref().map(OwnedEntry::as_entry) else { continue };
        if rules.ack.is_durable() && cx.config.disk && cx.replica.is_disk_behind(effect.value().is_empty()) {
            return Err(refused(Status::Overloaded { retry_after_ms: 100 }, DISK_BEHIND));
        }
        check_fits(cx, rules, &key.key_ref(proposal.namespace), &effect).map_err(|it| refusal_of(cx, rules, it))?;
    }
    let fits = cx.make_room_for(proposal.bytes() + more);
    if fits { Ok(()) } else { Err(refused(Status::OutOfMemory, Full::Memory.message())) }
}

impl Coordinator {
    /// Runs the first edits of an idle turn. It begins their attempt, or answers at least one of them.
    pub(super) fn run_group(&mut self, cx: &mut Context, hash: KeyHash, basis: &Basis<'_>, out: &mut dyn ShardOutbox) {
        let mut edits = std::mem::take(&mut self.edits.turn(hash).edits);
        let running = if self.is_settled(cx, &edits[0], &basis.result, out) {
            edits.pop_front().into_iter().for_each(|edit| _ = edit.release(cx));
            0
        } else {
            self.run_and_propose(cx, &mut edits, basis, out)
        };
        let turn = self.edits.turn(hash);
        debug_assert!(turn.edits.is_empty() && turn.phase == Phase::Idle, "no edit arrives while a group runs");
        (turn.edits, turn.running, turn.phase) =
            (edits, running, if running > 0 { Phase::Voting } else { Phase::Idle });
    }

    /// Answers an edit that must not run: it has run before, or its deadline has passed.
    fn is_settled(&mut self, cx: &mut Context, edit: &Edit, basis: &ReadResult<'_>, out: &mut dyn ShardOutbox) -> bool {
        let (origin, subject) = (edit.task.origin, &edit.task.subject);
        let own = subject.options.id.and_then(|id| self.edits.commit.reply_of(id)).map(|record| record.reply);
        match own.or(edit.repeated.as_deref()) {
            None => return reject_late(cx, origin, subject.options, out),
            Some(reply) if !needs_copies(cx, subject) => repeat_reply(cx, origin, reply, None, out),
            Some(reply) => {
                let reply = reply.into();
                merge_found(cx, subject, basis.found, basis.known);
                self.reply_after_copies(cx, Task { subject: subject.clone(), ..edit.task }, reply, out);
            }
        }
        true
    }

    /// Returns the number of edits in the attempt that it has begun.
    fn run_and_propose(
        &mut self,
        cx: &mut Context,
        edits: &mut VecDeque<Edit>,
        basis: &Basis<'_>,
        out: &mut dyn ShardOutbox,
    ) -> usize {
        let subject = edits[0].task.subject.clone();
        let rules = *cx.replica.rules(subject.namespace).expect("a request has a known namespace");
        let voters = cx.voters(&rules, subject.partition).expect("a proposer is an owner");
        let (known, quorum_info) = (basis.result.known, worth(cx, &subject, voters.acks()));
        let found = basis.result.found.filter(|found| !is_flushed(found.version, known));
        // The local copy takes what the read has found, so that the next groups need no read.
        let (own, found) = match basis.newest.map(|_| with_btree(cx, &subject, &edits[0].write, &basis.result)) {
            None => (None, found),
            Some(InBTree::No) => (merge_found(cx, &subject, found, known), found),
            Some(InBTree::Yes(own)) => (own, None),
            Some(InBTree::NotYet) => {
                edits.pop_front().into_iter().for_each(|edit| edit.refuse(cx, &is_being_joined(), out));
                return 0;
            }
        };
        let own = own.as_ref().map(OwnedEntry::as_entry);
        let found = own.as_ref().or(found);
        let group =
            self.run_edits(cx, edits, ReadResult { found, quorum_info, ..basis.result }, basis.is_confirmed, out);
        if group.len == 0 {
            return 0;
        }

        let (effect, patch) = group.effect.map(|effect| (effect.entry, effect.patch)).unzip();
        // Without its delta the voters pull the change.
        let effect = effect.map(|it| match it.as_entry() {
            entry if entry.body.len() > VALUE_BYTES_MAX as usize => OwnedEntry::from(&entry.without_deltas()),
            _ => it,
        });
        let seen = found.map(|found| found.version).max(basis.newest).unwrap_or_default();
        let base = seen.max(cx.replica.flushed(subject.slot));
        let key = ProposedKey {
            key: KeyEffect { hash: subject.hash, key: subject.key, base, effect, elements: None },
            // Only a read shows what the other owners have forgotten.
            known: if basis.newest.is_some() { known } else { base },
            has_read: basis.newest.is_some(),
            patch: patch.flatten().filter(|_| cx.view.other_layout.is_none()),
            chunk: None,
        };
        let proposal = Proposal {
            namespace: subject.namespace,
            hash: subject.hash,
            role: Role::Edit,
            quorum: commit_quorum(&rules),
            terms: PartTerms::default(),
            asked: reachable(cx, &voters),
            voters,
            keys: [key].into(),
            records: group.records,
        };
        if let Err(why) = check_room(cx, &rules, &proposal, group.answer_bytes as u64) {
            // The later edits may free memory.
            edits.pop_front().into_iter().for_each(|edit| edit.refuse(cx, &why, out));
            return 0;
        }
        edits[0].bytes += group.answer_bytes as u64;
        cx.ledger.add(Account::RequestHeap, group.answer_bytes as u64);
        self.edits.commit.propose(cx, proposal, out);
        group.len
    }

    /// Runs edits on `start`, and leaves each its answer. With `is_confirmed` it answers a first edit that changes
    /// nothing, and runs no other.
    fn run_edits(
        &mut self,
        cx: &mut Context,
        edits: &mut VecDeque<Edit>,
        start: ReadResult<'_>,
        is_confirmed: bool,
        out: &mut dyn ShardOutbox,
    ) -> Group {
        let mut group = Group::default();
        while let Some(edit) = edits.get(group.len) {
            if group.len > 0 && !group.admits(cx, edits, edit) {
                break;
            }
            if group.len > 0 && self.is_settled(cx, edit, &start, out) {
                edits.remove(group.len).into_iter().for_each(|edit| _ = edit.release(cx));
                continue;
            }
            let draft = group.effect.as_ref().map(Effect::draft);
            let result = draft.as_ref().map_or(start, |draft| ReadResult {
                found: Some(&draft.entry),
                known: start.known.max(draft.entry.version),
                ..start
            });
            let (answer, has_changed) = match self.evaluate(cx, &edit.task.subject, &edit.write, result, draft) {
                Ok(Evaluation::Change(change)) => match group.add(cx, edit, start.found, change) {
                    Some(answer) => (answer, true),
                    None => break,
                },
                Ok(Evaluation::Unchanged(answer)) => (answer, false),
                Err(refused) => (refused.into(), false),
            };
            let is_retry = edit.task.subject.options.is_retry();
            if is_confirmed && group.len == 0 && !has_changed && !is_retry {
                let (task, ..) = edits.pop_front().expect("it has just run").release(cx);
                self.reply_unchanged(cx, task, start.found, &answer, start.quorum_info, out);
                break;
            }
            group.record(edit, &answer.reply(start.quorum_info), has_changed);
            edits[group.len - 1].answer = Some(answer);
        }
        group
    }
}
