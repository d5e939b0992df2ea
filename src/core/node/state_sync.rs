//! Exchanges the replicated state with peers (`control::state_sync`).

use super::Node;
use crate::{
    control::replicated::Digest,
    control::state_sync::{
        dissemination::{Audience, Dissemination, Progress},
        iblt,
        pulls::{Pulls, StateName},
    },
    id::NodeId,
    outbox::{NodeEvent, NodeOutbox},
    ring::LayoutName,
    time::Mono,
    value::{Hlc, Version},
    wire::control::{ItemSet, PeerControl, StateChanges, StateDigest, StatePull},
};
use std::{collections::BTreeSet, sync::Arc};

/// A local change travels with at most this many items. For more, peers get a digest and pull.
const PUSHED_MAX: usize = 16;
/// If a peer has under 1/32 of this node's items, it sends them all. That is shorter than a list of the hashes.
const FEWER_ITEMS: usize = 32;
/// An IBLT that was too small is followed by one of this many times its size.
const IBLT_GROWTH: usize = 4;

/// The state of the exchange.
#[derive(Debug, Default)]
pub(super) struct StateSync {
    dissemination: Dissemination,
    pulls: Pulls,
    /// The state that this node last spread. Its peers probably have it.
    spread: Spread,
    /// The peers that sent an invalid state, or other cluster settings.
    pub(super) refused: BTreeSet<NodeId>,
    /// The newest life stamp of this node in the digests that arrived before any peer confirmed its disk.
    remembered: Option<Hlc>,
}

#[derive(Debug, Default)]
struct Spread {
    items: u64,
    hashes: Arc<[u64]>,
    layouts: Vec<LayoutName>,
}

impl StateSync {
    /// Forgets what `peer` has, because its link or its process may be a new one.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.dissemination.forget(peer);
    }

    /// Forgets what all peers have, because this node has taken another id.
    pub(super) fn forget_all(&mut self) {
        self.dissemination = Dissemination::default();
    }

    /// When a forward or a pull is due.
    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        self.dissemination.poll_timeout().into_iter().chain(self.pulls.poll_timeout()).min()
    }
}

impl Node {
    /// Sends the digest of the replicated state. If the peer's state differs, the two exchange the missing items.
    pub(super) fn send_digest(&self, peer: NodeId, out: &mut dyn NodeOutbox) {
        self.send(peer, &PeerControl::StateDigest(self.replicated.digest_for(peer, true)), out);
    }

    /// Tells peers of a change, and pulls from a peer that has another state.
    pub(super) fn disseminate(&mut self, now: Mono, out: &mut dyn NodeOutbox) {
        if self.unsent || self.state_sync.dissemination.is_due(now) {
            let is_local = std::mem::take(&mut self.unsent);
            self.spread(is_local, now, out);
        }
        if let Some((peer, count)) = self.state_sync.pulls.next(now) {
            let (own, theirs) = (self.replicated.hashes().len(), count as usize);
            let differences = (theirs.saturating_mul(FEWER_ITEMS) > own).then(|| 2 * own.abs_diff(theirs));
            self.pull(peer, differences, out);
        }
    }

    /// Sends a local change with its items. A forward has only the digest, because most of its targets have the items.
    fn spread(&mut self, is_local: bool, now: Mono, out: &mut dyn NodeOutbox) {
        let (me, state, layouts) = (self.config.node, self.progress(), self.replicated.layouts());
        let mut members = layouts.current().into_iter().flat_map(|layout| &layout.members).map(|member| member.node);
        let collector = members.find(|node| self.facts().is_up(*node)).filter(|node| *node != me);
        let audience = Audience { me, peers: self.peers(), collector };
        let targets = self.state_sync.dissemination.targets(state, &audience, &mut self.rng, now);
        let (hashes, layouts) = (Arc::clone(self.replicated.hashes()), layouts.names().to_vec());
        let spread = Spread { items: state.digest.items, hashes, layouts };
        let base = std::mem::replace(&mut self.state_sync.spread, spread);
        let pushed = (is_local && base.items != state.digest.items && !targets.is_empty())
            .then(|| iblt::beyond(self.replicated.hashes(), &base.hashes))
            .filter(|items| items.len() <= PUSHED_MAX);
        for peer in targets {
            let message = match &pushed {
                Some(items) => {
                    let changes = self.replicated.changes_for(peer, base.items, &base.layouts, items);
                    PeerControl::StateChanges(Box::new(changes))
                }
                None => PeerControl::StateDigest(self.replicated.digest_for(peer, false)),
            };
            self.send(peer, &message, out);
        }
    }

    fn progress(&self) -> Progress {
        let layouts = self.replicated.layouts();
        let common_stage = layouts.common_stage(self.replicated.roles());
        let own_stage = layouts.current_name().zip(layouts.stage(self.config.node));
        Progress { digest: self.replicated.digest(), own_stage, common_stage }
    }

    /// Asks `peer` for the items that this node lacks. `differences` estimates their number; `None` asks for all.
    fn pull(&self, peer: NodeId, differences: Option<usize>, out: &mut dyn NodeOutbox) {
        let has = differences.map_or(ItemSet::List(Vec::new()), |it| iblt::describe(self.replicated.hashes(), it));
        let (base, layouts) = (self.replicated.digest().items, self.replicated.layouts().names().to_vec());
        self.send(peer, &PeerControl::StatePull(StatePull { base, layouts, has }), out);
    }

    /// Answers with the items that the peer lacks.
    pub(super) fn on_pull(&self, from: NodeId, pull: &StatePull, out: &mut dyn NodeOutbox) {
        let answer = match iblt::missing(self.replicated.hashes(), &pull.has) {
            Ok(items) => {
                PeerControl::StateChanges(Box::new(self.replicated.changes_for(from, pull.base, &pull.layouts, &items)))
            }
            Err(differences) => PeerControl::StateRetry(u32::try_from(differences).unwrap_or(u32::MAX)),
        };
        self.send(from, &answer, out);
    }

    /// Pulls again with a larger IBLT.
    pub(super) fn on_retry(&self, from: NodeId, differences: u32, out: &mut dyn NodeOutbox) {
        self.pull(from, Some((differences as usize).saturating_mul(IBLT_GROWTH)), out);
    }

    /// Merges the peer's stages, or pulls if the peer has other items.
    pub(super) fn on_digest(&mut self, from: NodeId, theirs: StateDigest, now: Mono, out: &mut dyn NodeOutbox) {
        let (asks, digest) = (theirs.asks, digest_in(&theirs));
        self.state_sync.dissemination.learn(from, digest);
        if self.state_sync.pulls.covers(theirs.items, now) {
            self.on_covered(from, &theirs, now, out);
        } else {
            // A later digest may have this process's own stamp, which hides that the disk is an old copy.
            if self.disk.is_unconfirmed() {
                self.state_sync.remembered = self.state_sync.remembered.max(theirs.life);
            } else {
                self.check_life_stamp(theirs.life, out);
            }
            self.state_sync.pulls.want(from, theirs, now);
        }
        if asks && digest != self.replicated.digest() {
            self.send(from, &PeerControl::StateDigest(self.replicated.digest_for(from, false)), out);
        }
    }

    /// Checks the life stamp and merges the stages of a covered digest. Only such a digest may confirm the disk,
    /// because the node then serves by the state that it has.
    fn on_covered(&mut self, from: NodeId, theirs: &StateDigest, now: Mono, out: &mut dyn NodeOutbox) {
        self.on_peer_state(from);
        let remembered = self.state_sync.remembered.take();
        self.check_life_stamp(remembered, out);
        self.check_life_stamp(theirs.life, out);
        if self.replicated.join_stages(&theirs.stages) {
            self.forward(now);
        }
    }

    /// Merges the changes if this node has their base, and otherwise pulls.
    pub(super) fn on_changes(&mut self, from: NodeId, changes: StateChanges, now: Mono, out: &mut dyn NodeOutbox) {
        let (me, pulls) = (self.config.node, &self.state_sync.pulls);
        let is_usable = pulls.has_base(changes.base) && !pulls.covers(changes.digest.items, now);
        self.state_sync.pulls.on_answer(from, self.peer_count());
        if is_usable {
            let own_role = changes.items.roles.version(me).or_else(|| self.replicated.roles().version(me));
            match self.replicated.join_changes(&changes) {
                Ok(Some(changed)) => {
                    self.notice_return(own_role.filter(|_| changes.layouts.is_some() || changed));
                    self.on_merged(from, changed, now);
                    let forgotten = changes.items.features.forgotten();
                    self.state_sync.pulls.on_merged(StateName { items: changes.digest.items, forgotten }, now);
                }
                Ok(None) => {}
                Err(reason) => return self.refuse(from, &reason, out),
            }
        }
        self.on_digest(from, changes.digest, now, out);
    }

    /// Records this node's state. Call it before a peer's message can refer to that state.
    pub(super) fn observe_own_state(&mut self, now: Mono) {
        let (items, forgotten) = (self.replicated.digest().items, self.replicated.features().forgotten());
        self.state_sync.pulls.observe(StateName { items, forgotten }, now);
    }

    /// Takes the waiting digests that this node covers now.
    pub(super) fn cover_waiting_digests(&mut self, now: Mono, out: &mut dyn NodeOutbox) {
        self.observe_own_state(now);
        for (from, digest) in self.state_sync.pulls.take_covered(now) {
            self.on_covered(from, &digest, now, out);
        }
    }

    /// If the mesh has a layout, a role with this node's id and another actor comes from an earlier process.
    fn notice_return(&mut self, own_role: Option<Version>) {
        if self.replicated.layout().is_some() && own_role.is_some_and(|version| version.actor != self.config.actor) {
            self.vote_state.on_return();
        }
    }

    fn on_merged(&mut self, from: NodeId, changed: bool, now: Mono) {
        self.state_sync.refused.remove(&from);
        // Peers without a layout do not help a node with an unreadable state.
        if !self.disk.is_unreadable() || self.replicated.layout().is_some() {
            self.obstacle = None;
        }
        if changed {
            self.forward(now);
        }
    }

    fn forward(&mut self, now: Mono) {
        let (state, peers) = (self.progress(), self.peer_count());
        self.state_sync.dissemination.forward(state, peers, now);
    }

    fn refuse(&mut self, from: NodeId, reason: &str, out: &mut dyn NodeOutbox) {
        let reason = format!("node {} ({from}): {reason}", self.facts().name_of(from));
        if self.state_sync.refused.insert(from) {
            out.event(NodeEvent::Refused { reason: reason.clone() });
        }
        self.obstacle = Some(reason);
    }
}

fn digest_in(theirs: &StateDigest) -> Digest {
    Digest { items: theirs.items, stages: theirs.stages.digest() }
}
