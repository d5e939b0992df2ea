//! The owners that vote on an attempt, and the sets of them that are a quorum (commit/README.md).
//!
//! Invariant: the proposer and each voter derive the same list from the layouts that the `Prepare` names. The proposer
//! is first. The list names nodes, so it stays valid under later layouts.

use super::Context;
use crate::id::{NodeId, PartitionId};
use crate::limits::COPIES_MAX;
use crate::owners::is_up;
use crate::replica::NamespaceRules;
use crate::ring::Ring;
use crate::time::Wall;
use crate::wire::commit::RequestId;
use smallvec::SmallVec;

/// Some voters, with a bit for each position.
pub(crate) type VoterSet = u16;
const _: () = assert!(2 * COPIES_MAX <= VoterSet::BITS as usize);

/// The position of the proposer, as a set.
pub(crate) const PROPOSER: VoterSet = 1;

/// The yes votes that a commit needs among the N owners: a majority and at least R and W, which overlaps every read
/// quorum and every write quorum.
pub(crate) fn commit_quorum(&NamespaceRules { n, r, w, .. }: &NamespaceRules) -> u8 {
    (n / 2 + 1).max(r).max(w).max((n + 1).saturating_sub(r.min(w)))
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Voters {
    nodes: SmallVec<NodeId, 3>,
    /// The owners in the layout that the proposer reads and in the other one, and the votes needed of each.
    layouts: [(VoterSet, u32); 2],
}

impl Voters {
    /// The voters for the `owners` of each active layout, of which the first is read. Each needs `quorum` votes, or
    /// all if it has fewer owners.
    pub(crate) fn new(proposer: NodeId, owners: [impl Iterator<Item = NodeId>; 2], quorum: u8) -> Self {
        let mut nodes: SmallVec<NodeId, 3> = [proposer].into_iter().collect();
        let layouts = owners.map(|owners| {
            let set = owners.fold(0, |set: VoterSet, owner| {
                let at = nodes.iter().position(|node| *node == owner).unwrap_or_else(|| {
                    nodes.push(owner);
                    nodes.len() - 1
                });
                set | 1 << at.min(VoterSet::BITS as usize - 1)
            });
            (set, u32::from(quorum.max(1)).min(set.count_ones()))
        });
        Self { nodes, layouts }
    }

    /// The voters of a partition in these rings; `None` unless the proposer is an owner in the one that is read.
    pub(crate) fn of(
        proposer: NodeId,
        (read, other): (&Ring, Option<&Ring>),
        (partition, copies): (PartitionId, u8),
        quorum: u8,
    ) -> Option<Self> {
        let owners = [Some(read), other].map(|ring| {
            let owners = ring.map_or(&[][..], |ring| ring.owners(partition)).iter().take(copies.into());
            owners.filter_map(move |owner| Some(ring?.node(*owner)))
        });
        Some(Self::new(proposer, owners, quorum)).filter(|voters| voters.readers() & PROPOSER != 0)
    }

    pub(crate) fn all(&self) -> VoterSet {
        self.layouts[0].0 | self.layouts[1].0
    }

    /// The owners in the layout that is read.
    pub(crate) fn readers(&self) -> VoterSet {
        self.layouts[0].0
    }

    pub(crate) fn proposer(&self) -> NodeId {
        self.nodes[0]
    }

    /// The set with only this node; empty if it is no voter.
    pub(crate) fn bit(&self, node: NodeId) -> VoterSet {
        self.nodes.iter().position(|voter| *voter == node).map_or(0, |at| 1 << at)
    }

    /// The nodes of a set.
    pub(crate) fn nodes(&self, set: VoterSet) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1).map(|(_, node)| *node)
    }

    /// The current members among the voters that `holds` selects. It gets a member index.
    pub(crate) fn members(&self, cx: &Context, holds: impl Fn(u16) -> bool) -> VoterSet {
        let is_in = |node: &NodeId| cx.member_of(*node).is_some_and(&holds);
        self.nodes.iter().rev().fold(0, |set, node| set << 1 | VoterSet::from(is_in(node)))
    }

    /// The other voters that may still answer. After a pause of this process, all its peers seem to be gone.
    pub(crate) fn may_be_alive(&self, cx: &Context) -> VoterSet {
        let now = cx.now.mono;
        self.members(cx, |member| {
            cx.peers.is_resuming(now) || is_up(&cx.view, member) && !cx.peers.is_gone(member, now)
        })
    }

    /// Whether the yes votes of these voters commit an attempt.
    pub(crate) fn is_quorum(&self, set: VoterSet) -> bool {
        self.layouts.iter().all(|(owners, need)| (set & owners).count_ones() >= *need)
    }

    /// Whether these are more than half of all voters, as each phase of a recovery needs.
    pub(crate) fn is_majority(&self, set: VoterSet) -> bool {
        2 * (set & self.all()).count_ones() > self.all().count_ones()
    }

    /// The yes votes of a commit in the layout that is read.
    pub(crate) fn acks(&self) -> u8 {
        u8::try_from(self.layouts[0].1).expect("at most COPIES_MAX")
    }
}

impl Context {
    /// Whether an earlier process of this node may have voted on something that began at this mesh time. A
    /// restart takes longer than the clocks of two nodes differ.
    pub(crate) fn may_have_lost_votes(&self, began: Wall) -> bool {
        self.votes_since.is_none_or(|since| began + self.now.mono.since(since) < self.wall())
    }

    /// Whether this node leaves a request to the other voters, because it may have lost its record. If each quorum
    /// needs this node, any two of them share another voter too, unless it is the only one.
    pub(crate) fn abstains(&self, voters: &Voters, id: RequestId) -> bool {
        self.may_have_lost_votes(id.began) && voters.is_quorum(!voters.bit(self.view.me))
    }

    /// The voters of an attempt of this node; `None` unless it owns the key in the layout that is read.
    pub(crate) fn voters(&self, rules: &NamespaceRules, partition: PartitionId) -> Option<Voters> {
        self.voters_with(rules, partition, commit_quorum(rules))
    }

    /// As `voters`, with another quorum.
    pub(crate) fn voters_with(&self, rules: &NamespaceRules, partition: PartitionId, quorum: u8) -> Option<Voters> {
        let rings = (self.view.ring.as_deref()?, self.view.other_layout.as_deref());
        Voters::of(self.view.me, rings, (partition, rules.n), quorum)
    }
}
