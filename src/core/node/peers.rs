//! Peer discovery: dials other nodes, and announces this node to them (membership/README.md).
//!
//! SWIM watches only the nodes that it knows, and this file makes nodes known to it. It dials seeds and members while
//! too few answer. It announces this node on new links, and to nodes that are considered down. foca does the latter
//! too, but only to one node in 20 s, out of all that were down within a day. Two nodes that consider each other down
//! stay silent, and no third node can change that. So this file announces more often to down nodes that have a role.

use super::Node;
use crate::control::seeds::PeerCount;
use crate::control::state_sync::dissemination;
use crate::id::NodeId;
use crate::membership::{Effects, Identity};
use crate::outbox::NodeOutbox;
use crate::ring::RoleState;
use crate::time::Now;
use crate::wire::hello::NodeHello;
use std::{collections::BTreeSet, time::Duration};

/// Most absent members to dial at once beside the seeds, and most unknown peers to announce to.
pub(super) const DIALS_MAX: usize = 16;
/// Between two announcements to nodes that are down and have a role.
const ANNOUNCE_TO_DOWN_EVERY: Duration = Duration::from_secs(5);

impl Node {
    /// Drops gossip to removed nodes, to which SWIM would announce itself for a day. A removed node that returns dials
    /// the mesh itself, and then learns of its removal.
    pub(super) fn drop_gossip_to_removed(&self, effects: &mut Effects) {
        let facts = self.facts();
        let targets: BTreeSet<NodeId> = effects.packets.iter().map(|(to, _)| to.node).collect();
        let past = targets.into_iter().filter(|node| facts.is_removed(*node) && facts.is_past(*node));
        let past: BTreeSet<NodeId> = past.collect();
        effects.packets.retain(|(to, _)| !past.contains(&to.node));
    }

    /// The peers that are up, or linked and not known to be down.
    pub(super) fn peers(&self) -> Vec<NodeId> {
        let mut peers: Vec<NodeId> = self.membership.up().keys().copied().chain(self.unknown_to_swim()).collect();
        peers.sort();
        peers
    }

    /// The approximate number of `peers`, without a pass over them.
    pub(super) fn peer_count(&self) -> usize {
        self.membership.up().len().max(self.linked.len())
    }

    /// The linked peers that are neither up nor down.
    fn unknown_to_swim(&self) -> impl Iterator<Item = NodeId> {
        let mut up = self.membership.up().keys().peekable();
        // Both are sorted.
        let is_not_up = move |node: &NodeId| {
            while up.next_if(|up| *up < node).is_some() {}
            up.peek() != Some(&node)
        };
        self.linked.iter().copied().filter(is_not_up).filter(|node| self.membership.health(*node).is_none())
    }

    /// Announces this node again to linked peers that SWIM has not known for two ticks. The datagram that followed
    /// their `Hello` was lost. Otherwise a new node would consider them down until they probe it, which takes about n
    /// seconds in a mesh of n nodes.
    pub(super) fn announce_to_unknown(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let unknown_peers: BTreeSet<NodeId> = self.unknown_to_swim().collect();
        let lasting = unknown_peers.intersection(&self.unknown_peers).filter_map(|node| self.hellos.get(node));
        let lasting: Vec<Identity> = lasting.map(identity_of).take(DIALS_MAX).collect();
        self.unknown_peers = unknown_peers;
        for peer in lasting {
            let effects = self.membership.announce(peer, now.mono);
            self.apply(effects, now, out);
        }
    }

    /// Announces this node to a random down node that was not removed. A live node answers, and says if it considers
    /// this node down.
    pub(super) fn announce_to_down(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if now.mono.since(self.announced_to_down_at) < ANNOUNCE_TO_DOWN_EVERY {
            return;
        }
        self.announced_to_down_at = now.mono;
        let roles = self.replicated.roles();
        let has_role = |node: &NodeId| roles.get(*node).is_some_and(|role| role.state != RoleState::Removed);
        let down: Vec<NodeId> = self.membership.down().filter(has_role).collect();
        let chosen = dissemination::pick(&down, &mut self.rng);
        if let Some(peer) = chosen.and_then(|node| self.membership.identity(node)).copied() {
            let effects = self.membership.announce(peer, now.mono);
            self.apply(effects, now, out);
        }
    }

    pub(super) fn dial(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let up = self.membership.up().len() + 1;
        let wanted = match self.replicated.layout() {
            Some(layout) => layout.members.len(),
            None => usize::from(self.config.cluster.bootstrap_expect),
        };
        let peer_count = match up {
            1 => PeerCount::Alone,
            some if some < wanted => PeerCount::Sparse,
            _ => PeerCount::Full,
        };
        let mut addresses = self.seeds.due(peer_count, now.mono).to_vec();
        if peer_count == PeerCount::Alone && !addresses.is_empty() {
            // The seeds may have changed while this node was cut off, so dial known members, too.
            let roles = self.replicated.roles().iter();
            let known = roles.filter(|(node, role)| *node != self.config.node && role.state != RoleState::Removed);
            addresses.extend(known.map(|(_, role)| role.address).take(DIALS_MAX));
            addresses.sort_unstable();
            addresses.dedup();
        }
        for address in addresses {
            out.dial(address);
        }
    }
}

/// The SWIM identity of the process that sent a `Hello`.
pub(super) fn identity_of(hello: &NodeHello) -> Identity {
    Identity {
        node: hello.node,
        incarnation: hello.incarnation,
        renewal: 0,
        address: hello.address,
        shards: hello.shards,
    }
}
