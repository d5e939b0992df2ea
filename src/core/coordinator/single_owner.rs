//! Fast path for writes that need no other node: this node is the key's only owner, and the namespace does not wait for
//! a disk.
//!
//! Invariant: the caller has its reply when `Shard::answer_now` returns `true`. So a caller in the node's process can
//! write on its own thread, without waking another. See `tests::requests::single_owner`.

use super::check_key;
use super::conditional::check_plain;
use super::derived::ReadProof;
use super::direct_read::VoteRequest;
use super::mutation::{Mutated, MutationInput};
use super::reply::{deliver, deliver_entry};
use super::write::Expiry;
use crate::id::KeyHash;
use crate::origin::{Caller, Origin};
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::replica::Stamp;
use crate::retry;
use crate::shard::Shard;
use crate::storage::{NamespaceSlot, Put};
use crate::time::Now;
use crate::transaction::step::Step;
use crate::value::mutation::{feature_of, is_delta, is_query};
use crate::value::{Mutation, Version};
use crate::wire::client::{Condition, Op, QuorumInfo, Reply, ReplyBody, Request, Status, Ttl};
use crate::wire::local::InlineMode;
use crate::wire::peer::KeyRef;

impl Shard {
    /// Answers a request synchronously if it needs no other node and no disk, or asks only for this replica's vote.
    /// Returns `true` if the caller has its reply.
    pub fn answer_now(
        &mut self,
        now: Now,
        caller: Caller,
        hash: KeyHash,
        request: &Request<'_>,
        what: InlineMode,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        self.replica.observe(now);
        if !self.passes_alone(hash, &request.op) || !self.runs_without_load(hash, request) {
            return false;
        }
        // The shard's own thread must learn when the backlog is due.
        if self.has_regions() && request.writes() && self.replica.is_linked(request.namespace) {
            return false;
        }
        // Only the shard's own thread may send the trim.
        if request.writes() && self.replica.has_stream_to_trim() {
            return false;
        }
        if let InlineMode::Query(layout) = what {
            return self.vote_on_query(now, caller, hash, request, layout, out);
        }
        let is_done = self.answer_alone(now, Origin::Caller(caller), hash, request, out);
        if is_done || what == InlineMode::Quick {
            return is_done;
        }
        let spec = self.own_quorum_spec(request.namespace, hash, request.consistency);
        let is_alone = spec.is_some_and(|(rules, spec, _)| spec.copies == 1 && !rules.ack.is_durable());
        if !is_alone || self.view.other_layout.is_some() {
            return false;
        }
        self.begin(now, Origin::Caller(caller), hash, request, out);
        self.settle(now, out);
        true
    }

    /// Answers a request on a fast path, if the local replica is enough. Returns whether it did.
    #[inline]
    pub(crate) fn answer_alone(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        // A hit needs no second lookup: a cold value is no hit.
        let waits = match request.op {
            Op::Get => self.waits_for_load(hash),
            _ => !self.runs_without_load(hash, request),
        };
        if waits {
            return false;
        }
        match request.op {
            Op::Transact { step } => match Step::decode(step) {
                Some(Step::Peek { wants_value }) => self.peek_alone(now, origin, hash, request, wants_value, out),
                Some(Step::Try(attempt)) => self.try_alone(now, origin, hash, request, &attempt, out),
                _ => false,
            },
            _ if self.locks.contains(hash) => false,
            Op::Get if request.deadline_ms > 0 => {
                let Some((entry, quorum_info)) =
                    self.hit_alone(now.mono, request.namespace, hash, request.key, request.consistency)
                else {
                    return false;
                };
                deliver_entry(origin, &entry, quorum_info, out);
                true
            }
            Op::Vote { layout, digest } => {
                self.vote(now, origin, hash, request, VoteRequest { layout, digest }, out);
                true
            }
            Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } | Op::Delete { .. } => {
                self.run_alone(now, origin, hash, request, out).is_some()
            }
            Op::Get | Op::Touch { .. } | Op::Inspect | Op::List { .. } => false,
        }
    }

    /// Runs a plain write, a mutation or a query at the key's only owner. It counts no votes, and applies many
    /// mutations in place. `None`: the key is unchanged, and the request takes the normal path. That has the same
    /// outcome, and reports the reason for a rejection.
    pub(crate) fn run_alone(
        &mut self,
        now: Now,
        origin: Origin,
        hash: KeyHash,
        request: &Request<'_>,
        out: &mut dyn ShardOutbox,
    ) -> Option<()> {
        let (value, ttl, mutates) = match request.op {
            Op::Mutate { mutation, new_ttl } => (Some(mutation), new_ttl, true),
            Op::Query { query } => (Some(query), Ttl::Default, true),
            Op::Put { ttl: Ttl::Keep, .. } => return None,
            Op::Put { value, ttl, condition: Condition::Always } => (Some(value), ttl, false),
            Op::Delete { condition: Condition::Always } => (None, Ttl::Never, false),
            _ => return None,
        };
        let (rules, spec, epoch) = self.own_quorum_spec(request.namespace, hash, request.consistency)?;
        let degraded = spec.degraded;
        let (slot, fits) = (rules.slot, value.is_none_or(|value| value.len() <= rules.value_max as usize));
        let is_disputed =
            self.view.other_layout.is_some() || self.is_settling(now) || rules.is_linked && request.writes();
        if spec.copies != 1 || rules.ack.is_durable() || !fits || is_disputed || request.deadline_ms == 0 {
            return None;
        }
        if retry::is_late(request.options.deadline, self.replica.wall(now)) {
            return None;
        }
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        if check_key(key.key).is_err()
            || self.in_flight.may_be_written(hash)
            || self.hints.store().find(key.namespace, hash, key.key).is_some()
        {
            return None;
        }
        let (version, answer) = match value.filter(|_| mutates) {
            Some(mutation) => {
                self.mutate_alone(now, slot, &key, mutation, ttl).map(|(version, answer)| (version, Some(answer)))?
            }
            None => (self.put_alone(now, slot, &key, value, ttl)?, None),
        };
        // The write may have evicted entries that are stored on disk.
        if self.replica.has_changes() {
            self.settle(now, out);
        }
        let quorum_info = QuorumInfo { acks: 1, epoch, degraded, ..QuorumInfo::default() };
        let body = match &answer {
            Some(answer) => ReplyBody::Value { version, expires_at: None, value: answer },
            None => ReplyBody::Written { version },
        };
        deliver(origin, Reply { worth: quorum_info, body, ..Reply::status(0, Status::Ok) }, out);
        Some(())
    }

    fn put_alone(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        value: Option<&[u8]>,
        ttl: Ttl,
    ) -> Option<Version> {
        value.map(check_plain).transpose().ok()?;
        let expiry = if value.is_some() { self.expiry(now, key.namespace, ttl).ok()? } else { Expiry::Never };
        let version = self.hold_alone(now, slot, key, value, expiry, Stamp::Newest)?;
        if value.is_some() {
            self.stats.puts += 1;
        } else {
            self.stats.deletes += 1;
        }
        Some(version)
    }

    fn hold_alone(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        value: Option<&[u8]>,
        expiry: Expiry,
        stamp: Stamp,
    ) -> Option<Version> {
        let stamped = self.replica.stamped(now, slot, key, value, stamp, |hlc| expiry.of(hlc))?;
        match self.replica.hold(now, slot, key, &stamped.as_entry(), false) {
            Put::Applied { .. } => Some(stamped.version),
            Put::OutOfMemory => {
                // The normal path retries the write, and counts the rejection.
                self.replica.uncount_refusal();
                None
            }
            Put::Superseded { .. } | Put::TooLarge => None,
        }
    }

    fn mutate_alone(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        bytes: &[u8],
        ttl: Ttl,
    ) -> Option<(Version, Vec<u8>)> {
        let feature = feature_of(bytes);
        if !self.view.is_on(feature) && !self.view.all_know(feature) || is_delta(bytes) {
            return None;
        }
        let mutation = Mutation::decode(bytes)?;
        if ttl != Ttl::Keep {
            self.expiry(now, key.namespace, ttl).ok()?;
        }
        if is_query(bytes) {
            let (version, answer) = self.replica.run_query(now, slot, key, &mutation)?;
            self.stats.gets += 1;
            self.count_lookup(key.hash, ReadKind::Query, version != Version::ZERO);
            return Some((version, answer.encode()));
        }
        let done = match self.replica.mutate_in_place(now, slot, key, &mutation) {
            Some((version, answer)) => (version, answer.encode()),
            None => {
                let input = MutationInput {
                    bytes,
                    new_ttl: ttl,
                    found: None,
                    known: Version::ZERO,
                    proof: ReadProof::SOLE_OWNER,
                };
                let (answer, found, new) = self.apply_mutation(now, slot, key, 1, input).ok()?;
                let version = match new {
                    Some(Mutated { value, expiry, at, .. }) => {
                        self.hold_alone(now, slot, key, Some(&value), expiry, Stamp::Mutated(at.hlc))?
                    }
                    None => found,
                };
                (version, answer)
            }
        };
        self.peers.earn_hedges(1);
        self.stats.puts += 1;
        Some(done)
    }
}
