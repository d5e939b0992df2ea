//! Decides which peers get the replicated state, and when.
//!
//! A local change is sent at once: to all peers if there are at most `FANOUT_ALL`, otherwise to a few random ones. A
//! change from a peer is forwarded a moment later, so that a burst of acks becomes one message. Peers with an equal
//! digest are skipped, which ends the flood. Each second a digest goes to one random peer, so a lost message only
//! delays agreement.
//!
//! A peer gets each state once, unless its digest asks again. On busy nodes every message is outdated when it is read,
//! and answers to those would cause more answers.

use super::replicated::Digests;
use crate::{id::NodeId, rng::Rng, time::Mono};
use std::{collections::BTreeMap, time::Duration};

/// With up to this many peers, all of them get a change directly.
const FANOUT_ALL: usize = 16;
/// The fanout with more peers.
const FANOUT_SOME: usize = 3;
/// How long a received change waits to be batched with others.
const FORWARD_AFTER: Duration = Duration::from_millis(10);
/// The same for each peer, if all peers get a change directly. Forwarding then only bridges a broken link.
const FORWARD_AFTER_PER_PEER: Duration = Duration::from_millis(25);

/// The known states of peers.
#[derive(Debug, Default)]
pub struct Dissemination {
    digests: BTreeMap<NodeId, Digests>,
    /// The last state that was sent to each peer.
    sent: BTreeMap<NodeId, Digests>,
    forward_at: Option<Mono>,
}

impl Dissemination {
    /// `peer` has a state with these digests.
    pub fn learn(&mut self, peer: NodeId, digests: Digests) {
        self.digests.insert(peer, digests);
    }

    /// Forgets the digests of `peer`.
    pub fn forget(&mut self, peer: NodeId) {
        self.digests.remove(&peer);
        self.sent.remove(&peer);
    }

    /// Schedules forwarding, because a peer's message changed the state.
    pub fn forward(&mut self, now: Mono, peers: usize) {
        let direct = u32::try_from(peers).ok().filter(|_| peers <= FANOUT_ALL);
        self.forward_at.get_or_insert(now + direct.map_or(FORWARD_AFTER, |peers| FORWARD_AFTER_PER_PEER * peers));
    }

    /// When a forward is due.
    pub fn poll_timeout(&self) -> Option<Mono> {
        self.forward_at
    }

    /// Whether a forward is due. The caller then sends the state to `targets`.
    pub fn is_due(&self, now: Mono) -> bool {
        self.forward_at.is_some_and(|at| at <= now)
    }

    /// The peers that need the state with `digests`. Assumes that the caller sends it.
    pub fn targets(&mut self, peers: &[NodeId], digests: Digests, rng: &mut Rng) -> Vec<NodeId> {
        self.forward_at = None;
        let targets = sample(peers.iter().copied().filter(|peer| self.lacks(*peer, digests)).collect(), rng);
        self.sent.extend(targets.iter().map(|peer| (*peer, digests)));
        targets
    }

    /// Whether `peer`, which has sent an older state, needs the one with `digests`. Assumes that the caller sends it.
    pub fn answers(&mut self, peer: NodeId, digests: Digests) -> bool {
        let lacks = self.lacks(peer, digests);
        if lacks {
            self.sent.insert(peer, digests);
        }
        lacks
    }

    fn lacks(&self, peer: NodeId, digests: Digests) -> bool {
        self.sent.get(&peer) != Some(&digests) && !self.digests.get(&peer).is_some_and(|theirs| theirs.agree(digests))
    }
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

    #[test]
    fn a_peer_that_has_the_state_is_owed_nothing() {
        let (mut dissemination, mut rng) = (Dissemination::default(), Rng::new(1));
        let state = |base, features| Digests { base, features, healing: None };
        dissemination.learn(NodeId(2), state(77, Some(1)));
        assert_eq!(dissemination.targets(&[NodeId(2), NodeId(3)], state(77, Some(1)), &mut rng), [NodeId(3)]);
        assert_eq!(
            dissemination.targets(&[NodeId(2), NodeId(3)], state(78, Some(1)), &mut rng),
            [NodeId(2), NodeId(3)]
        );
        assert_eq!(dissemination.targets(&[NodeId(2)], state(77, Some(2)), &mut rng), [NodeId(2)]);
        dissemination.learn(NodeId(2), state(77, None));
        assert!(dissemination.targets(&[NodeId(2)], state(77, Some(2)), &mut rng).is_empty(), "it has no such part");
    }

    #[test]
    fn outdated_messages_get_no_second_copy_of_a_state() {
        let (mut dissemination, mut rng, peer) = (Dissemination::default(), Rng::new(1), NodeId(2));
        let state = |base| Digests { base, features: None, healing: None };
        assert_eq!(dissemination.targets(&[peer], state(78), &mut rng), [peer]);
        dissemination.learn(peer, state(77));
        assert!(!dissemination.answers(peer, state(78)));
        assert!(dissemination.answers(peer, state(79)));
        assert!(dissemination.targets(&[peer], state(79), &mut rng).is_empty());
        dissemination.forget(peer);
        assert!(dissemination.answers(peer, state(79)), "a new link may have lost it");
    }

    #[test]
    fn of_many_peers_a_few_distinct_ones_are_told() {
        let peers: Vec<NodeId> = (0..40).map(NodeId).collect();
        let mut told = sample(peers, &mut Rng::new(5));
        told.sort_unstable();
        told.dedup();
        assert_eq!(told.len(), FANOUT_SOME);
    }
}
