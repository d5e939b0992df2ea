//! Decides which peers hear of a change of the replicated state, and when.
//!
//! A local change is sent at once: to all peers if there are at most `FANOUT_ALL`, otherwise to a few. A change from a
//! peer is forwarded a moment later, so that a burst becomes one message. Peers with an equal digest are skipped, which
//! ends the flood. Each second a digest goes to one random peer, so a lost message only delays agreement.
//!
//! Among many peers, a flood for each member's stage would cost each node more as the mesh grows. So a member sends its
//! stage to one *collector*, and only a stage that all members have reached is flooded.
//!
//! A peer gets each state once, unless its digest asks again. On busy nodes every message is outdated when it is read,
//! and answers to those would cause more answers.

use crate::{
    control::replicated::Digest,
    id::NodeId,
    ring::{LayoutName, Stage},
    rng::Rng,
    time::Mono,
};
use std::{collections::BTreeMap, time::Duration};

/// With up to this many peers, all of them get a change directly.
pub(super) const FANOUT_ALL: usize = 16;
/// The fanout with more peers.
const FANOUT_SOME: usize = 3;
/// How long a received change waits to be batched with others.
const FORWARD_AFTER: Duration = Duration::from_millis(10);
/// The least time from one flood to the next forward.
const FORWARD_EVERY: Duration = Duration::from_millis(100);
/// The wait for each peer, if all peers get a change directly. Forwarding then only bridges a broken link.
const FORWARD_AFTER_PER_PEER: Duration = Duration::from_millis(25);

/// The state of this node, as far as it decides on a flood.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The digest of the state.
    pub digest: Digest,
    /// The newest layout, and this node's stage towards it.
    pub own_stage: Option<(LayoutName, Stage)>,
    /// The stage that all members have reached.
    pub common_stage: Option<Stage>,
}

impl Progress {
    /// Whether all nodes of a large mesh must hear of the step from `earlier`.
    fn is_news_since(self, earlier: Self) -> bool {
        (self.digest.items, self.common_stage) != (earlier.digest.items, earlier.common_stage)
    }
}

/// The known states of peers.
#[derive(Debug, Default)]
pub struct Dissemination {
    digests: BTreeMap<NodeId, Digest>,
    /// The last state that was sent to each peer.
    sent: BTreeMap<NodeId, Digest>,
    forward_at: Option<Mono>,
    /// The state at the last call of `targets`.
    last_sent: Progress,
    flooded_at: Mono,
}

impl Dissemination {
    /// `peer` has a state with this digest.
    pub fn learn(&mut self, peer: NodeId, digest: Digest) {
        self.digests.insert(peer, digest);
    }

    /// Forgets the digests of `peer`.
    pub fn forget(&mut self, peer: NodeId) {
        self.digests.remove(&peer);
        self.sent.remove(&peer);
    }

    /// Schedules forwarding, because a peer's message changed the state.
    pub fn forward(&mut self, state: Progress, peers: usize, now: Mono) {
        if let Some(peers) = u32::try_from(peers).ok().filter(|_| peers <= FANOUT_ALL) {
            self.forward_at.get_or_insert(now + FORWARD_AFTER_PER_PEER * peers);
        } else if state.is_news_since(self.last_sent) {
            self.forward_at.get_or_insert((now + FORWARD_AFTER).max(self.flooded_at + FORWARD_EVERY));
        }
    }

    /// When a forward is due.
    pub fn poll_timeout(&self) -> Option<Mono> {
        self.forward_at
    }

    /// Whether a forward is due. The caller then sends the state to `targets`.
    pub fn is_due(&self, now: Mono) -> bool {
        self.forward_at.is_some_and(|at| at <= now)
    }

    /// The sorted `peers` that need `state`. Assumes that the caller sends it.
    pub fn targets(&mut self, state: Progress, audience: &Audience, rng: &mut Rng, now: Mono) -> Vec<NodeId> {
        let (last_sent, peers) = (std::mem::replace(&mut self.last_sent, state), &audience.peers);
        self.forward_at = None;
        let mut targets = Vec::new();
        if peers.len() <= FANOUT_ALL {
            targets.extend(peers);
        } else {
            if state.is_news_since(last_sent) {
                self.flooded_at = now;
                // Random targets alone miss a twentieth of the nodes. The successors form a ring, which misses none.
                targets.push(peers[peers.partition_point(|peer| *peer < audience.me) % peers.len()]);
                targets.extend((1..FANOUT_SOME).filter_map(|_| pick(peers, rng)));
            }
            targets.extend(
                audience.collector.filter(|_| state.own_stage.is_some() && state.own_stage != last_sent.own_stage),
            );
        }
        targets.retain(|peer| self.answers(*peer, state.digest));
        targets
    }

    /// Whether `peer` needs the state with `digest`. Assumes that the caller sends it.
    fn answers(&mut self, peer: NodeId, digest: Digest) -> bool {
        self.digests.get(&peer) != Some(&digest) && self.sent.insert(peer, digest) != Some(digest)
    }
}

/// The nodes that may hear of a change.
#[derive(Debug)]
pub struct Audience {
    /// This node.
    pub me: NodeId,
    /// Its peers, sorted.
    pub peers: Vec<NodeId>,
    /// The peer that collects the stages; `None` if this node does.
    pub collector: Option<NodeId>,
}

/// All peers if there are at most `FANOUT_ALL`, otherwise `FANOUT_SOME` random ones.
pub fn sample(peers: Vec<NodeId>, rng: &mut Rng) -> Vec<NodeId> {
    let count = if peers.len() <= FANOUT_ALL { peers.len() } else { FANOUT_SOME };
    some(peers, count, rng)
}

/// Up to `count` random peers.
pub fn some(mut peers: Vec<NodeId>, count: usize, rng: &mut Rng) -> Vec<NodeId> {
    if peers.len() <= count {
        return peers;
    }
    (0..count).map(|_| peers.swap_remove(draw(peers.len(), rng))).collect()
}

/// One random peer.
pub fn pick(peers: &[NodeId], rng: &mut Rng) -> Option<NodeId> {
    (!peers.is_empty()).then(|| peers[draw(peers.len(), rng)])
}

fn draw(below: usize, rng: &mut Rng) -> usize {
    usize::try_from(rng.below(below as u64)).expect("below a usize")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(items: u64, own_stage: Option<Stage>, common_stage: Option<Stage>) -> Progress {
        let stages = [own_stage, common_stage].iter().flatten().count() as u64;
        let own_stage = own_stage.map(|stage| (LayoutName { epoch: items, hash: 0 }, stage));
        Progress { digest: Digest { items, stages }, own_stage, common_stage }
    }

    fn targets(dissemination: &mut Dissemination, peers: u128, state: Progress) -> Vec<u128> {
        let peers = (0..=peers).filter(|peer| *peer != 1).map(NodeId).collect();
        let audience = Audience { me: NodeId(1), peers, collector: Some(NodeId(0)) };
        dissemination.targets(state, &audience, &mut Rng::new(5), Mono(0)).into_iter().map(|peer| peer.0).collect()
    }

    #[test]
    fn a_peer_that_has_the_state_is_owed_nothing() {
        let mut dissemination = Dissemination::default();
        dissemination.learn(NodeId(2), state(77, None, None).digest);
        assert_eq!(targets(&mut dissemination, 2, state(77, None, None)), [0]);
        assert_eq!(targets(&mut dissemination, 2, state(78, None, None)), [0, 2]);
        assert_eq!(targets(&mut dissemination, 2, state(78, Some(Stage::Acked), None)), [0, 2]);
    }

    #[test]
    fn outdated_messages_get_no_second_copy_of_a_state() {
        let (mut dissemination, peer) = (Dissemination::default(), NodeId(0));
        assert_eq!(targets(&mut dissemination, 1, state(78, None, None)), [0]);
        dissemination.learn(peer, Digest::default());
        assert!(!dissemination.answers(peer, state(78, None, None).digest));
        assert!(dissemination.answers(peer, state(79, None, None).digest));
        assert!(targets(&mut dissemination, 1, state(79, None, None)).is_empty());
        dissemination.forget(peer);
        assert!(dissemination.answers(peer, state(79, None, None).digest), "a new link may have lost it");
    }

    #[test]
    fn among_many_peers_a_stage_goes_to_the_collector_until_all_have_reached_it() {
        let (mut dissemination, acked) = (Dissemination::default(), Some(Stage::Acked));
        let flooded = targets(&mut dissemination, 400, state(77, None, None));
        assert_eq!((flooded.len(), flooded[0]), (FANOUT_SOME, 2), "the successor is always among them");
        assert_eq!(targets(&mut dissemination, 400, state(77, acked, None)), [0]);
        dissemination.forward(state(77, acked, None), 400, Mono(0));
        assert_eq!(dissemination.poll_timeout(), None);
        dissemination.forward(state(77, acked, acked), 400, Mono(0));
        assert_eq!(dissemination.poll_timeout(), Some(Mono(0) + FORWARD_EVERY));
        assert_eq!(targets(&mut dissemination, 400, state(77, acked, acked)), flooded);
        assert!(targets(&mut dissemination, 400, state(78, acked, None)).contains(&0), "the stage is of a new layout");
    }
}
