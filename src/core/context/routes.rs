//! Finds the owners of a key in the current view, and says which members can be asked.

use super::Context;
use crate::id::{KeyHash, NodeId, PartitionId};
use crate::limits::COPIES_MAX;
use crate::origin::PeerShard;
use crate::owners::is_up;
use crate::replica::NamespaceRules;
use crate::ring::LayoutName;
use crate::time::Mono;
use crate::view::View;
use crate::wire::peer::Header;
use smallvec::SmallVec;

/// What every request needs of a view, computed once for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routes {
    me: Option<u16>,
    epoch: u64,
    newest: Option<LayoutName>,
    oldest: Option<LayoutName>,
    has_sole_copies: bool,
}

impl Routes {
    pub(super) fn of(view: &View) -> Self {
        Self {
            me: view.ring.as_ref().and_then(|ring| ring.index_of(view.me)),
            epoch: view.ring.as_ref().map_or(0, |ring| ring.name().epoch),
            newest: view.newest().map(|ring| ring.name()),
            oldest: view.oldest().map(|ring| ring.name()),
            has_sole_copies: view.namespaces.iter().any(|(_, namespace)| namespace.n == 1)
                || view.ring.as_ref().is_some_and(|ring| ring.width() == 1),
        }
    }

    /// Whether any key has only one owner.
    #[inline]
    pub(crate) fn has_sole_copies(&self) -> bool {
        self.has_sole_copies
    }

    /// This node's member index.
    #[inline]
    pub(crate) fn me(&self) -> Option<u16> {
        self.me
    }

    /// The epoch of the layout that is read; zero without one.
    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The oldest active layout.
    #[inline]
    pub(crate) fn oldest(&self) -> Option<LayoutName> {
        self.oldest
    }
}

/// The owners of a key in one layout, as member indexes. It borrows no view, so the context stays free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Members {
    list: [u16; COPIES_MAX],
    len: usize,
}

impl Members {
    #[inline]
    fn of(members: &[u16]) -> Self {
        let mut list = [u16::MAX; COPIES_MAX];
        match *members {
            [] => {}
            [one, two, three] => list[..3].copy_from_slice(&[one, two, three]),
            _ => list[..members.len()].copy_from_slice(members),
        }
        Self { list, len: members.len() }
    }

    /// A plain loop takes fewer instructions than `slice::contains` for so few members.
    #[inline]
    pub(crate) fn contains(&self, member: &u16) -> bool {
        self.iter().any(|known| known == member)
    }
}

impl std::ops::Deref for Members {
    type Target = [u16];

    #[inline]
    fn deref(&self) -> &[u16] {
        &self.list[..self.len]
    }
}

/// Where a request for a key goes, and the rules of its namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) rules: NamespaceRules,
    /// The owners in the layout that is read, and in the other active one.
    pub(crate) owners: Members,
    pub(crate) other_layout: Members,
    /// This node's member index.
    pub(crate) me: u16,
}

impl Route {
    /// Whether this node owns the key in an active layout.
    #[inline]
    pub(crate) fn is_owner(&self) -> bool {
        self.owners.contains(&self.me) || self.other_layout.contains(&self.me)
    }
}

impl Context {
    /// The route of a partition; `None` if this node is no member.
    #[inline(always)] // A route is large: it is built where it is used.
    pub(crate) fn route(&self, rules: &NamespaceRules, partition: PartitionId) -> Option<Route> {
        let (owners, other_layout) = self.view.owners(partition, rules.n);
        let (owners, other_layout) = (Members::of(owners), Members::of(other_layout));
        Some(Route { rules: *rules, owners, other_layout, me: self.routes.me? })
    }

    /// The member index of a node.
    #[inline]
    pub(crate) fn member_of(&self, node: NodeId) -> Option<u16> {
        self.view.ring.as_ref()?.index_of(node)
    }

    /// The shard of `member` that serves a partition.
    #[inline]
    pub(crate) fn shard_of(&self, member: u16, partition: PartitionId) -> PeerShard {
        let known = &self.view.members[usize::from(member)];
        PeerShard { node: known.node, shard: partition.0 % known.shards.max(1) }
    }

    /// Whether `member` can be asked: membership considers it alive, and its breaker lets a request through.
    #[inline]
    pub(crate) fn reachable(&self, member: u16) -> bool {
        is_up(&self.view, member) && self.peers.may_ask(member, self.now.mono)
    }

    /// Whether `member` is alive and has a probe in flight. A request that no other node can serve may then pass its
    /// open breaker.
    pub(crate) fn follows(&self, member: u16) -> bool {
        is_up(&self.view, member) && self.peers.may_follow(member, self.now.mono)
    }

    /// Whether `member` may be asked as a last resort: as a probe, or while a probe is in flight.
    pub(crate) fn may_be_back(&self, member: u16) -> bool {
        self.reachable(member) || self.follows(member)
    }

    /// Whether `member` is alive and its breaker is closed. A request that skipped it may then still ask it.
    pub(crate) fn is_back(&self, member: u16) -> bool {
        is_up(&self.view, member) && self.peers.is_closed(member)
    }

    /// The owners of a key that are up, other than `sender`. It lists none without R + W > N.
    pub(crate) fn owners_beside(&self, sender: NodeId, rules: &NamespaceRules, hash: KeyHash) -> SmallVec<u16, 3> {
        let owners = self.view.owners(hash.partition(self.config.partitions), rules.n).0;
        let is_listed =
            |owner: &u16| is_up(&self.view, *owner) && self.view.members[usize::from(*owner)].node != sender;
        owners.iter().copied().filter(|owner| rules.r + rules.w > rules.n && is_listed(owner)).collect()
    }

    /// The header of a request to a peer.
    #[inline]
    pub(crate) fn header(&mut self, deadline: Mono) -> Header {
        let layout = self.routes.newest.expect("requests run under a ring");
        Header { layout, hlc: self.replica.reading_for_peers(self.now), deadline_ms: self.millis_until(deadline) }
    }

    /// The time that a request has left.
    #[inline]
    pub(crate) fn millis_until(&self, deadline: Mono) -> u32 {
        u32::try_from(Mono(deadline.0.saturating_sub(self.now.mono.0)).millis()).unwrap_or(u32::MAX)
    }
}
