//! Lets a process without a disk continue under the id of its earlier process (ring/README.md, "Restarts and
//! replacements").
//!
//! The process starts with a new id. If it finds a member of its name that is gone and had no disk, it takes over that
//! member's id with a higher incarnation. To all others this is a restart: no layout changes, the earlier process is
//! fenced, and the copies resync. Until the process has decided on its id, its shards get no layout.

use super::{Node, peers::DIALS_MAX};
use crate::{
    control::slow_nodes::SlowNodes,
    id::NodeId,
    membership::{Identity, Membership},
    outbox::NodeOutbox,
    ring::{Role, RoleState},
    rng::Rng,
    time::{Mono, Now},
    value::Version,
};
use std::time::Duration;

/// A member at another address that has not announced its stop must be down for this long.
const RESUME_AFTER: Duration = Duration::from_secs(5);
/// The shards wait at most this long for the links under the new id.
const RELINK_WITHIN: Duration = Duration::from_secs(3);

impl Node {
    /// The member that this process may be a restart of: the one with its name and address, or the only one with its
    /// name.
    fn earlier_self(&self) -> Option<(NodeId, &Role)> {
        let (layouts, roles) = (self.replicated.layouts(), self.replicated.roles());
        if !self.config.may_resume || layouts.has_member(self.config.node) {
            return None;
        }
        let members = layouts.members().into_iter().filter_map(|node| Some((node, roles.get(node)?)));
        // A member with a life stamp has a disk, which may return.
        let namesakes: Vec<(NodeId, &Role)> = members
            .filter(|(_, role)| role.name == self.config.name && role.state != RoleState::Removed)
            .filter(|(node, _)| self.replicated.life(*node).is_none())
            .collect();
        let here = namesakes.iter().find(|(_, role)| role.address == self.config.address);
        here.or(namesakes.first().filter(|_| namesakes.len() == 1)).copied()
    }

    /// Whether this process may yet take over the id of a member, or has yet to reach its peers under that id. With all
    /// peers down, its empty copies would answer sloppy reads.
    pub(super) fn awaits_identity(&self, now: Mono) -> bool {
        self.relinking.is_some() || self.earlier_self().is_some() && !self.absences.is_second(self.config.node, now)
    }

    /// Takes over the id of an earlier process, if that one is gone.
    pub(super) fn resume(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let membership = &self.membership;
        self.relinking.take_if(|(until, peers)| *until <= now.mono || peers.iter().all(|it| membership.is_up(*it)));
        let Some((node, role)) = self.earlier_self().filter(|_| self.clock_watch.time().is_some()) else { return };
        let down_for = self.absences.down_for(node, now.mono);
        let has_stopped = down_for.is_some() && self.replicated.report(node).is_some_and(|report| report.stopped);
        // A node that reaches no member finds all of them down.
        let is_linked = self.replicated.layouts().members().into_iter().any(|it| self.membership.is_up(it));
        // Two processes cannot listen at one address.
        if role.address == self.config.address || is_linked && (has_stopped || down_for >= Some(RESUME_AFTER)) {
            self.become_node(node, now, out);
        }
    }

    fn become_node(&mut self, node: NodeId, now: Now, out: &mut dyn NodeOutbox) {
        let (first_id, version) = (self.config.node, Version { hlc: self.clock.stamp(now), actor: self.config.actor });
        if let Some(role) = self.replicated.roles().get(first_id).cloned() {
            self.replicated.update(|roles, _| roles.set(first_id, Role { state: RoleState::Removed, ..role }, version));
        }
        let earlier = [
            self.replicated.features().announced(node).map(|said| said.incarnation),
            self.membership.identity(node).map(|identity| identity.incarnation),
            self.hellos.remove(&node).map(|hello| hello.incarnation),
        ];
        self.incarnation = earlier.into_iter().flatten().fold(version.hlc, |least, earlier| least.max(earlier.next()));
        let peers: Vec<_> =
            self.peers().into_iter().filter(|peer| *peer != node).filter_map(|it| self.address_of(it)).collect();
        let members = self.replicated.layouts().members().into_iter();
        let live = members.filter(|member| *member != node && self.membership.is_up(*member)).collect();
        self.relinking = Some((now.mono + RELINK_WITHIN, live));
        for (to, packet) in self.membership.stop(now.mono).packets {
            out.gossip(to.node, to.address, &packet);
        }
        (self.config.node, self.config.may_resume) = (node, false);
        let (address, shards) = (self.config.address, self.config.shards);
        let identity = Identity { node, incarnation: self.incarnation, renewal: 0, address, shards };
        self.membership = Membership::new(identity, Rng::fork(self.config.seed, "resumed membership"));
        self.slow_nodes = SlowNodes::new(node);
        self.state_sync.forget_all();
        self.member_views.invalidate();
        (self.last_checked, self.absences_checked) = (None, None);
        self.linked.clear();
        self.clock_watch.forget(node);
        self.vote_state.on_return();
        (self.settled, self.unsent) = (self.replicated.layouts().held_by(node), true);
        out.resume(self.hello());
        peers.into_iter().take(DIALS_MAX).for_each(|(address, _)| out.dial(address));
    }
}
