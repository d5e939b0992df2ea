//! Remembers the states that this node has merged, and paces its pulls from peers with other states.
//!
//! Many peers announce one change, and a new node hears from all members at once. So a node pulls from one peer at a
//! time. The answer usually covers the digests of the others.

use super::dissemination::FANOUT_ALL;
use crate::{id::NodeId, time::Mono, value::Hlc, wire::control::StateDigest};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The most merged states that a node remembers.
const MERGED_MAX: usize = 256;
/// A merged state needs no pull for this long. It may later, because a node drops the items of forgotten nodes.
const MERGED_FOR: Duration = Duration::from_secs(3);
/// A slow or dead peer delays the next pull by this long.
const ANSWER_WITHIN: Duration = Duration::from_millis(100);
/// The least time between two pulls in a mesh of many nodes, where peers are seldom equal during a burst of changes.
const PULL_EVERY: Duration = Duration::from_millis(50);
/// A digest waits this long for its pull. The periodic digests then repair the remaining differences.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Names a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateName {
    /// Its `StateDigest::items`.
    pub items: u64,
    /// Its `Features::forgotten`.
    pub forgotten: Hlc,
}

/// See the module. A digest is *covered* if this node has merged all its items.
#[derive(Debug, Default)]
pub struct Pulls {
    /// The state of this node.
    own: StateName,
    /// Earlier states of this node and states of peers, oldest first, with the time of the merge.
    merged: VecDeque<(StateName, Mono)>,
    /// The last digest of each peer with a state that is not merged, and its arrival.
    waiting: BTreeMap<NodeId, (StateDigest, Mono)>,
    /// A state was merged since the last `take_covered`.
    has_merged: bool,
    /// The peer of the last pull, and its time.
    last: Option<(NodeId, Mono)>,
    next_at: Mono,
}

impl Pulls {
    /// Takes the state of this node. Call it after each change.
    pub fn observe(&mut self, own: StateName, now: Mono) {
        if own != self.own {
            let earlier = std::mem::replace(&mut self.own, own);
            self.on_merged(earlier, now);
        }
    }

    /// This node has merged all items of `state`.
    pub fn on_merged(&mut self, state: StateName, now: Mono) {
        if self.merged.len() == MERGED_MAX {
            self.merged.pop_front();
        }
        self.merged.push_back((state, now));
        self.has_merged = true;
    }

    /// Whether this node may merge changes against `base`. It may have dropped roles of a state that has forgotten
    /// fewer nodes, and the changes would leave those out.
    pub fn has_base(&self, base: u64) -> bool {
        let base = StateName { items: base, ..self.own };
        base == self.own || self.merged.iter().rev().any(|(state, _)| *state == base)
    }

    /// Whether a pull of `state` would bring nothing.
    pub fn covers(&self, state: u64, now: Mono) -> bool {
        let mut recent = self.merged.iter().rev().take_while(|(_, at)| now.since(*at) < MERGED_FOR);
        state == self.own.items || recent.any(|(merged, _)| merged.items == state)
    }

    /// `peer` has a state that this node does not cover.
    pub fn want(&mut self, peer: NodeId, digest: StateDigest, now: Mono) {
        self.waiting.insert(peer, (digest, now));
    }

    /// Removes the waiting digests that this node covers now. Their stages are still to be merged.
    pub fn take_covered(&mut self, now: Mono) -> Vec<(NodeId, StateDigest)> {
        if !std::mem::take(&mut self.has_merged) {
            return Vec::new();
        }
        let (covered, waiting) =
            std::mem::take(&mut self.waiting).into_iter().partition(|(_, (digest, _))| self.covers(digest.items, now));
        self.waiting = waiting;
        BTreeMap::into_iter(covered).map(|(peer, (digest, _))| (peer, digest)).collect()
    }

    /// The peer to pull from now, and its number of items. It picks the newest digest, which probably has the most
    /// changes.
    pub fn next(&mut self, now: Mono) -> Option<(NodeId, u32)> {
        if now < self.next_at {
            return None;
        }
        self.waiting.retain(|_, (_, at)| now.since(*at) < WAIT_MAX);
        let peer = *self.waiting.iter().max_by_key(|(_, (_, at))| *at)?.0;
        (self.last, self.next_at) = (Some((peer, now)), now + ANSWER_WITHIN);
        self.waiting.remove(&peer).map(|(digest, _)| (peer, digest.count))
    }

    /// `peer` has sent changes. `peers` is the number of this node's peers.
    pub fn on_answer(&mut self, peer: NodeId, peers: usize) {
        if let Some((_, at)) = self.last.take_if(|(asked, _)| *asked == peer) {
            self.next_at = if peers <= FANOUT_ALL { at } else { at + PULL_EVERY };
        }
    }

    /// When the next pull is due.
    pub fn poll_timeout(&self) -> Option<Mono> {
        (!self.waiting.is_empty()).then_some(self.next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::LayoutHistory;

    fn state(items: u64, forgotten: u64) -> StateName {
        StateName { items, forgotten: Hlc(forgotten) }
    }

    #[test]
    fn a_state_that_has_forgotten_fewer_nodes_is_no_base() {
        let mut pulls = Pulls::default();
        pulls.observe(state(1, 5), Mono(0));
        pulls.on_merged(state(2, 5), Mono(0));
        pulls.on_merged(state(3, 0), Mono(0));
        assert_eq!([1, 2, 3, 4].map(|base| pulls.has_base(base)), [true, true, false, false]);
        assert!(pulls.covers(3, Mono(0)) && !pulls.covers(3, Mono(0) + MERGED_FOR));
        pulls.observe(state(4, 6), Mono(0));
        assert_eq!([1, 2, 3, 4].map(|base| pulls.has_base(base)), [false, false, false, true]);
    }

    #[test]
    fn one_answer_covers_all_peers_with_that_state_and_a_silent_peer_delays_the_others() {
        let (mut pulls, stages) = (Pulls::default(), LayoutHistory::new().packed_stages());
        for peer in 1..=3 {
            let digest = StateDigest { items: 7, count: 1, stages: stages.clone(), life: None, asks: false };
            pulls.want(NodeId(peer), digest, Mono(0));
        }
        assert_eq!((pulls.next(Mono(0)), pulls.next(Mono(0))), (Some((NodeId(3), 1)), None));
        let later = pulls.poll_timeout().unwrap();
        assert_eq!((later, pulls.next(later)), (Mono(0) + ANSWER_WITHIN, Some((NodeId(2), 1))));
        pulls.on_merged(state(7, 0), later);
        assert_eq!((pulls.take_covered(later).len(), pulls.poll_timeout()), (1, None));
    }
}
