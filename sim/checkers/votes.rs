//! S6 `acks-honest`, S7 `warming-silent` and S19 `quorums-overlap`: a reply claims no more than the votes behind it.
//!
//! These are pure functions of the `observer`'s record of one request.

use super::Invariant;
use super::observer::{ShardObservation, TrackedRequest};
use meshwork_core::{
    id::{KeyHash, NodeId, PartitionId},
    shard::Shard,
    value::Version,
    view::View,
    wire::{
        client::{Reply, Status},
        peer::ReplicaState,
    },
};
use std::collections::BTreeMap;

/// Whether the response of an owner in this state counts.
pub(super) fn is_vote(state: ReplicaState, strict: bool) -> bool {
    state == ReplicaState::Ready || (state == ReplicaState::SloppyOnly && !strict)
}

/// Whether a strict write was acknowledged without its quorum in the newer of two active layouts.
pub(super) fn misses_newer_quorum(
    tracked: &TrackedRequest,
    reply: &Reply<'_>,
    applied: &BTreeMap<NodeId, ReplicaState>,
    me: NodeId,
    view: &View,
) -> Option<String> {
    let (epoch, owners) = tracked.newer.as_ref()?;
    let same = view.other_layout.as_ref().is_some_and(|newer| newer.name().epoch == *epoch);
    if !same || !tracked.strict || tracked.kind == "get" || reply.status != Status::Ok || reply.worth.superseded {
        return None;
    }
    let have = owners.iter().filter(|owner| **owner == me || applied.contains_key(owner)).count();
    let need = usize::from(tracked.w).min(owners.len());
    (have < need).then(|| format!("{have} of {need} owners in layout {epoch}: {applied:?}, owners {owners:?}"))
}

/// The reply of a forwarding owner that counts its own copy beside that of the deciding owner.
#[derive(Debug)]
pub(super) struct EarlyReply {
    tree: (u8, PartitionId),
    hash: KeyHash,
    version: Version,
    w: u8,
    state: ReplicaState,
}

impl EarlyReply {
    pub(super) fn new(tracked: &TrackedRequest, version: Version, view: &View, observed: &ShardObservation) -> Self {
        let state = observed.sync_state.own_state(tracked.tree, view);
        Self { tree: tracked.tree, hash: tracked.key.1, version, w: tracked.w, state }
    }

    /// Whether the shard's copy does not back the reply. Call it at the end of the input.
    pub(super) fn judge(&self, shard: &Shard) -> Option<(Invariant, String)> {
        let (mut is_held, version) = (false, self.version);
        shard.holdings(self.tree.0, self.tree.1, |held| is_held |= (held.hash, held.version) == (self.hash, version));
        if !is_held || self.w > 2 {
            return Some((Invariant::S6, format!("acknowledged {version:?} with W = {}; held: {is_held}", self.w)));
        }
        (self.state != ReplicaState::Ready)
            .then(|| (Invariant::S7, format!("acknowledged {version:?} with its own copy, which is {:?}", self.state)))
    }
}

/// Whether a reply claims more than the votes behind it.
pub(super) fn judge(
    tracked: &TrackedRequest,
    reply: &Reply<'_>,
    applied: &BTreeMap<NodeId, ReplicaState>,
    me: NodeId,
    view: &View,
    observed: &ShardObservation,
) -> Option<(Invariant, String)> {
    let owner = |node: &NodeId| tracked.owners.contains(node);
    let settled = |state| is_vote(state, tracked.strict);
    let own = Some(tracked.own_state).filter(|state| settled(*state));
    let mine = owner(&me).then(|| own.unwrap_or_else(|| observed.sync_state.own_state(tracked.tree, view)));
    let count = |answers: &BTreeMap<NodeId, ReplicaState>, states: &dyn Fn(ReplicaState) -> bool| {
        let others = answers.iter().filter(|(node, state)| **node != me && owner(node) && states(**state)).count();
        others + usize::from(mine.is_some_and(states))
    };
    let short = |what: &str, have: usize, need: u8, answers: &BTreeMap<NodeId, ReplicaState>| {
        let mut states = answers.values().copied().chain(mine);
        let syncing = states.any(|state| matches!(state, ReplicaState::Syncing | ReplicaState::SloppyOnly));
        let invariant = if syncing { Invariant::S7 } else { Invariant::S6 };
        (invariant, format!("{have} eligible {what} of {need}: {answers:?}, own {mine:?}, owners {:?}", tracked.owners))
    };
    let worth = reply.worth;
    let done = reply.status == Status::Ok;
    let reads = tracked.kind == "get";
    if reads && (done || reply.status == Status::NotFound) {
        let have = count(&tracked.reads, &settled);
        if (tracked.strict || !worth.sloppy) && have < usize::from(tracked.r) {
            return Some(short("read votes", have, tracked.r, &tracked.reads));
        }
        if usize::from(worth.acks) > tracked.reads.len() + 1 {
            return Some((Invariant::S6, format!("{} acks from {:?} and itself", worth.acks, tracked.reads)));
        }
    }
    if !reads && done {
        let holders = applied.keys().filter(|node| **node != me).count() + 1;
        if usize::from(worth.acks) > holders && !worth.superseded {
            return Some((Invariant::S6, format!("{} acks from {applied:?} and itself", worth.acks)));
        }
        if tracked.strict && worth.fallbacks > 0 {
            return Some((Invariant::S6, format!("{} fallbacks in a strict write", worth.fallbacks)));
        }
        let have = count(applied, &settled);
        let need = usize::from(tracked.w).saturating_sub(usize::from(worth.fallbacks));
        if !worth.superseded && have < need {
            return Some(short("write votes", have, need as u8, applied));
        }
        let guarded = matches!(tracked.kind, "touch" | "guarded put");
        let have = count(&tracked.reads, &settled);
        if guarded && tracked.strict && have < usize::from(tracked.r) {
            return Some(short("read votes before it", have, tracked.r, &tracked.reads));
        }
    }
    None
}
