//! Fast path for writes that need no other node: this node is the key's only owner, and the namespace does not wait for
//! a disk.
//!
//! Invariant: the caller has its reply when `Shard::answer_now` returns `true`. So a caller in the node's process can
//! write on its own thread, without waking another. See `tests::requests::single_owner`.

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::admission::{check_key, expiry_in};
use crate::coordinator::conditional::check_plain;
use crate::coordinator::derived::ReadProof;
use crate::coordinator::mutation::{Mutated, MutationInput, apply_mutation};
use crate::coordinator::reply::{count_lookup, deliver_written};
use crate::coordinator::write::Expiry;
use crate::intent::{Classified, Intent};
use crate::origin::Origin;
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::replica::Stamp;
use crate::retry;
use crate::scratch::Scratch;
use crate::storage::{NamespaceSlot, Put, PutOptions};
use crate::value::mutation::{is_delta, is_query};
use crate::value::{Mutation, Version};
use crate::wire::client::{QuorumInfo, Ttl};
use crate::wire::peer::KeyRef;

/// A write that its only owner has applied. Its caller still needs the reply.
#[must_use]
pub(crate) struct Written {
    version: Version,
    answer: Option<Scratch>,
    quorum_info: QuorumInfo,
}

impl Written {
    #[inline]
    pub(crate) fn reply(self, origin: Origin, out: &mut dyn ShardOutbox) {
        deliver_written(origin, self.version, self.answer.as_deref(), self.quorum_info, out);
    }
}

impl Coordinator {
    /// Whether this node is the only owner of a request's key, and needs no disk for it.
    pub(crate) fn is_only_owner(&self, cx: &Context, Classified { request, hash, .. }: &Classified<'_>) -> bool {
        let spec = self.own_quorum_spec(cx, request.namespace, *hash, request.consistency);
        spec.is_some_and(|(rules, spec, _)| spec.copies == 1 && !rules.ack.is_durable())
            && cx.view.other_layout.is_none()
            && !cx.promises.has_barrier()
    }

    /// Runs a plain write, a mutation or a query at the key's only owner. It counts no votes, and applies many
    /// mutations in place. `None`: the key is unchanged, and the request takes the normal path. That has the same
    /// outcome, and reports the reason for a rejection.
    pub(super) fn run_alone(&self, cx: &mut Context, classified: &Classified<'_>) -> Option<Written> {
        let Classified { request, hash, intent } = *classified;
        let (value, ttl, mutates) = match intent {
            Intent::Mutate { mutation, new_ttl } => (Some(mutation), new_ttl, true),
            Intent::Query(query) => (Some(query), Ttl::Default, true),
            Intent::Write { value, ttl } => (value, ttl, false),
            _ => return None,
        };
        let (rules, spec, epoch) = self.own_quorum_spec(cx, request.namespace, hash, request.consistency)?;
        let (degraded, proof) = (spec.degraded, ReadProof::of_sole_owner(&cx.view, rules));
        let (slot, fits) = (rules.slot, value.is_none_or(|value| value.len() <= rules.value_max as usize));
        let is_disputed = cx.promises.has_barrier()
            || cx.view.other_layout.is_some()
            || self.is_settling(cx)
            || rules.is_linked && intent.writes();
        if spec.copies != 1 || rules.ack.is_durable() || !fits || is_disputed || request.deadline_ms == 0 {
            return None;
        }
        if retry::is_late(request.options.deadline, cx.wall()) {
            return None;
        }
        let key = KeyRef { namespace: request.namespace, hash, key: request.key };
        if check_key(key.key).is_err()
            || cx.open_writes.may_have(hash)
            || cx.hints.find(key.namespace, hash, key.key).is_some()
        {
            return None;
        }
        let (version, answer) = match value.filter(|_| mutates) {
            Some(mutation) => {
                mutate_alone(cx, slot, &key, mutation, ttl, proof).map(|(version, answer)| (version, Some(answer)))?
            }
            None => (put_alone(cx, slot, &key, value, ttl)?, None),
        };
        Some(Written { version, answer, quorum_info: QuorumInfo { acks: 1, epoch, degraded, ..QuorumInfo::default() } })
    }
}

fn put_alone(
    cx: &mut Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    value: Option<&[u8]>,
    ttl: Ttl,
) -> Option<Version> {
    value.map(check_plain).transpose().ok()?;
    let expiry = if value.is_some() { expiry_in(cx, key.namespace, ttl).ok()? } else { Expiry::Never };
    let version = hold_alone(cx, slot, key, value, expiry, Stamp::Newest)?;
    if value.is_some() {
        cx.stats.puts += 1;
    } else {
        cx.stats.deletes += 1;
    }
    Some(version)
}

fn hold_alone(
    cx: &mut Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    value: Option<&[u8]>,
    expiry: Expiry,
    stamp: Stamp,
) -> Option<Version> {
    let stamped = cx.replica.stamped(cx.now, slot, key, value, stamp, |hlc| expiry.of(hlc))?;
    // The normal path repeats a refused write.
    let options = PutOptions { is_first_try: true, ..PutOptions::default() };
    matches!(cx.replica.hold(cx.now, slot, key, &stamped.as_entry(), options), Put::Applied { .. })
        .then_some(stamped.version)
}

fn mutate_alone(
    cx: &mut Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    bytes: &[u8],
    ttl: Ttl,
    proof: ReadProof,
) -> Option<(Version, Scratch)> {
    if is_delta(bytes) {
        return None;
    }
    let mutation = Mutation::decode(bytes)?;
    if ttl != Ttl::Keep {
        expiry_in(cx, key.namespace, ttl).ok()?;
    }
    if is_query(bytes) {
        let (version, answer) = cx.replica.run_query(cx.now, slot, key, &mutation)?;
        cx.stats.gets += 1;
        count_lookup(cx, key.hash, ReadKind::Query, version != Version::ZERO);
        return Some((version, answer.encode_reused()));
    }
    let advance = proof.advance_of_mutation(&mutation.change).ok()?;
    let done = match cx.replica.mutate_in_place(cx.now, slot, key, &mutation, advance) {
        Some((version, answer)) => (version, answer.encode_reused()),
        None => {
            let input = MutationInput { bytes, new_ttl: ttl, found: None, known: Version::ZERO, proof, draft: None };
            let (answer, found, new) = apply_mutation(cx, slot, key, 1, input).ok()?;
            let version = match new {
                Some(Mutated { value, expiry, at, .. }) => {
                    hold_alone(cx, slot, key, Some(&value), expiry, Stamp::Mutated(at.hlc))?
                }
                None => found,
            };
            (version, answer)
        }
    };
    cx.peers.earn_hedges(1);
    cx.stats.puts += 1;
    Some(done)
}
