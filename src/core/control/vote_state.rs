//! Whether this node's copies vote (context/README.md, "Ready and syncing copies").
//!
//! A member of a first layout is `Ready`, since no write was acknowledged before. So is a node that joins with a
//! transition. Its new partitions sync one by one, and its shards know which of them were transferred (`transfer`) or
//! compared (`anti_entropy`).
//!
//! A node that restarts, or finds itself in a layout that others agreed on without it, may lack acknowledged writes. It
//! is `Syncing`, and `SloppyOnly` after `warming_max`. Shards make its copies Ready one by one, and at the end the
//! whole node is `Ready`.
//!
//! A syncing node may have all that the live owners can give it. If most members are up, it is `SloppyOnly` while that
//! lasts. It then keeps serving clients, also while it compares with an owner that has returned.

use crate::{time::Mono, wire::peer::ReplicaState};
use std::time::Duration;

/// After this time all shards know that their copies are syncing, and their figures show it.
const COMPARED_AFTER: Duration = Duration::from_secs(3);
/// Gossip finds the live members within this time, so a shorter block proves nothing.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);

/// The node's replica state, and the facts that decide the next one.
#[derive(Debug)]
pub struct VoteState {
    state: ReplicaState,
    warming_max: Duration,
    syncing_since: Mono,
    /// Since when the resync waits only for a minority of members that are down.
    blocked_since: Option<Mono>,
    /// The node has voted in sloppy requests during this resync.
    has_served: bool,
    /// A process of this node was a member before this one.
    returned: bool,
    /// Others agreed on a layout without this node.
    passed_over: bool,
}

impl VoteState {
    /// No member yet.
    pub fn new(warming_max: Duration) -> Self {
        Self {
            state: ReplicaState::Fallback,
            warming_max,
            syncing_since: Mono::default(),
            blocked_since: None,
            has_served: false,
            returned: false,
            passed_over: false,
        }
    }

    /// A role of this node, written by an earlier process, is known in a mesh that has a layout.
    pub fn on_return(&mut self) {
        self.returned = true;
    }

    /// Whether a process of this node was a member before this one, or the node has reset its data.
    pub fn has_returned(&self) -> bool {
        self.returned
    }

    /// After a data reset, or layouts that it has missed, the node syncs again.
    pub fn resync(&mut self, now: Mono) {
        if self.state != ReplicaState::Fallback {
            (self.state, self.syncing_since) = (ReplicaState::Syncing, now);
        }
        (self.returned, self.blocked_since, self.has_served) = (true, None, false);
    }

    /// Updates the state from the active layouts. `arrives`: the node is a member only of the newer of two layouts.
    /// `replaces`: it replaces another node. `agreed`: all members have acknowledged the layout.
    pub fn observe(&mut self, member: bool, arrives: bool, replaces: bool, agreed: bool, now: Mono) {
        if !member {
            self.passed_over |= agreed;
            self.state = ReplicaState::Fallback;
            return;
        }
        if self.state == ReplicaState::Fallback {
            let complete = !self.returned && (arrives || !replaces && !self.passed_over);
            self.state = if complete { ReplicaState::Ready } else { ReplicaState::Syncing };
            (self.syncing_since, self.blocked_since, self.has_served) = (now, None, false);
        }
        if self.state != ReplicaState::Ready {
            let is_blocked = self.blocked_since.is_some_and(|since| now.since(since) >= BLOCKED_AFTER);
            let votes = is_blocked || now.since(self.syncing_since) >= self.warming_max;
            self.state = if votes { ReplicaState::SloppyOnly } else { ReplicaState::Syncing };
            self.has_served |= votes;
        }
    }

    /// Takes whether all syncing copies wait only for owners that are down, while most members are up.
    pub fn on_blocked(&mut self, is_blocked: bool, now: Mono) {
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
    }

    /// Whether clients should be sent to this node.
    pub fn serves(&self) -> bool {
        self.state == ReplicaState::Ready || self.state != ReplicaState::Fallback && self.has_served
    }

    /// All shards report that their copies compared with enough other owners. Reports from before the shards heard that
    /// they are Syncing do not count.
    pub fn on_compared(&mut self, now: Mono) {
        if self.shards_know_of_resync(now) {
            self.state = ReplicaState::Ready;
        }
    }

    /// Whether the node resyncs, and the figures of its shards show that.
    pub fn shards_know_of_resync(&self, now: Mono) -> bool {
        let syncs = matches!(self.state, ReplicaState::Syncing | ReplicaState::SloppyOnly);
        syncs && now.since(self.syncing_since) >= COMPARED_AFTER
    }

    /// The state of this node's copies.
    pub fn state(&self) -> ReplicaState {
        self.state
    }

    /// How long until a syncing replica becomes `SloppyOnly`.
    pub fn syncing_left(&self, now: Mono) -> Duration {
        self.warming_max.saturating_sub(now.since(self.syncing_since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote_state() -> VoteState {
        VoteState::new(Duration::from_secs(5))
    }

    #[test]
    fn a_member_of_a_first_layout_is_ready_at_once() {
        let mut vote_state = vote_state();
        vote_state.observe(true, false, false, false, Mono(0));
        assert_eq!(vote_state.state(), ReplicaState::Ready);
    }

    #[test]
    fn a_syncing_node_whose_copies_all_compared_is_ready() {
        let mut vote_state = vote_state();
        vote_state.on_return();
        vote_state.observe(true, false, false, true, Mono(0));
        vote_state.on_compared(Mono(1));
        assert_eq!(vote_state.state(), ReplicaState::Syncing, "that was said of another time");
        vote_state.on_compared(Mono(0) + COMPARED_AFTER);
        assert_eq!(vote_state.state(), ReplicaState::Ready);
        vote_state.observe(true, false, false, true, Mono(0) + Duration::from_secs(50));
        assert_eq!(vote_state.state(), ReplicaState::Ready);
    }

    #[test]
    fn a_node_that_returns_replaces_or_was_passed_over_syncs_first() {
        let (mut returned, mut replaced, mut passed_over) = (vote_state(), vote_state(), vote_state());
        returned.on_return();
        passed_over.observe(false, false, false, true, Mono(0));
        for (vote_state, replaces) in [(&mut returned, false), (&mut replaced, true), (&mut passed_over, false)] {
            vote_state.observe(true, false, replaces, true, Mono(0));
            assert_eq!(vote_state.state(), ReplicaState::Syncing);
            vote_state.observe(true, false, replaces, true, Mono(0) + Duration::from_secs(5));
            assert_eq!(vote_state.state(), ReplicaState::SloppyOnly);
        }
    }

    #[test]
    fn a_node_that_waits_only_for_dead_owners_serves_and_goes_on_serving_when_one_returns() {
        let (mut vote_state, second) = (VoteState::new(Duration::from_secs(600)), |s| Mono(0) + Duration::from_secs(s));
        vote_state.on_return();
        let mut step = |is_blocked, now| {
            vote_state.on_blocked(is_blocked, now);
            vote_state.observe(true, false, false, true, now);
            (vote_state.state(), vote_state.serves())
        };
        assert_eq!(step(false, second(0)), (ReplicaState::Syncing, false));
        assert_eq!(step(true, second(4)), (ReplicaState::Syncing, false));
        assert_eq!(step(true, second(7)), (ReplicaState::SloppyOnly, true));
        assert_eq!(step(false, second(8)), (ReplicaState::Syncing, true), "the returned owner may have more");
    }

    #[test]
    fn who_arrives_with_a_transition_is_ready_for_all_that_is_not_moved_to_it() {
        let mut vote_state = vote_state();
        vote_state.observe(false, false, false, true, Mono(0));
        vote_state.observe(true, true, true, true, Mono(0));
        assert_eq!(vote_state.state(), ReplicaState::Ready);
        vote_state.resync(Mono(0));
        assert_eq!(vote_state.state(), ReplicaState::Syncing);
    }
}
