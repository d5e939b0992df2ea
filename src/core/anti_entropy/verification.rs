//! Tracks the peers that this shard must compare with before it knows that no owner lacks one of its writes.
//!
//! Hints cannot show that. They are dropped when their store is full, and lost when their holder restarts. So after
//! each event that may have lost a write, the shard runs one whole comparison with every peer. `check rollout` waits
//! for that.

use super::YOUNG;
use crate::origin::PeerShard;
use crate::time::Mono;
use std::collections::BTreeSet;

/// See the module.
#[derive(Debug, Default)]
pub(super) enum Verification {
    #[default]
    Done,
    /// An owner may have missed a write just now.
    Requested,
    /// Comparisons count from this time on. An earlier one skips the write as too young.
    Waiting(Mono),
    /// These peers have had no whole comparison that began at this time or later.
    Running(Mono, BTreeSet<PeerShard>),
}

impl Verification {
    /// Starts the wait of a new request. Returns when the round for it is due.
    pub(super) fn schedule(&mut self, now: Mono) -> Option<Mono> {
        if matches!(self, Self::Requested) {
            *self = Self::Waiting(now + YOUNG);
        }
        if let Self::Waiting(from) = self { Some(*from) } else { None }
    }

    /// Whether a round that begins now lists the peers.
    pub(super) fn is_due(&self, now: Mono) -> bool {
        matches!(self, Self::Waiting(from) if *from <= now)
    }

    /// A round begins, and `peers` are the live ones that share trees with this shard. The return of another peer
    /// requests a new verification.
    pub(super) fn on_round(&mut self, now: Mono, peers: impl Iterator<Item = PeerShard>) {
        match self {
            Self::Waiting(from) if *from <= now => *self = Self::Running(*from, peers.collect()),
            Self::Running(_, left) => *left = peers.filter(|peer| left.contains(peer)).collect(),
            Self::Done | Self::Requested | Self::Waiting(_) => {}
        }
        self.finish();
    }

    /// A comparison with `peer` has covered all shared trees.
    pub(super) fn on_compared(&mut self, peer: PeerShard, began: Mono) {
        if let Self::Running(from, left) = self
            && began >= *from
        {
            left.remove(&peer);
            self.finish();
        }
    }

    fn finish(&mut self) {
        if matches!(self, Self::Running(_, left) if left.is_empty()) {
            *self = Self::Done;
        }
    }

    /// The number of listed peers.
    pub(super) fn listed(&self) -> usize {
        if let Self::Running(_, left) = self { left.len() } else { 0 }
    }

    /// The number of comparisons that are still needed; 1 before they are known.
    pub(super) fn pending(&self) -> usize {
        match self {
            Self::Done => 0,
            Self::Requested | Self::Waiting(_) => 1,
            Self::Running(_, left) => left.len(),
        }
    }
}
