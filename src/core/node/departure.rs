//! Lets a node leave the layout before its process ends (control/healing/README.md, "Leaving at a stop").
//!
//! The node declares itself `Leaving`, and the usual transition moves its partitions. It then removes itself. Both
//! roles have `may_return`, so a later process with its id joins again.

use super::Node;
use crate::{
    control::healing,
    outbox::NodeOutbox,
    ring::{Role, RoleState},
    time::Now,
    value::{Hlc, Version},
};

/// How far a node has come that leaves before it stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It still has data that no other node has taken over.
    Leaving,
    /// It may stop.
    Left,
    /// It cannot leave, for this reason.
    Refused(&'static str),
}

impl Node {
    /// Begins to leave the layout, or goes on with that. Call it until the answer is no longer `Leaving`.
    pub fn leave(&mut self, now: Now, out: &mut dyn NodeOutbox) -> Departure {
        self.clock.observe(now);
        let departure = self.depart(now);
        self.reconcile(now, out);
        departure
    }

    fn depart(&mut self, now: Now) -> Departure {
        let (me, roles) = (self.config.node, self.replicated.roles());
        let is_member = self.replicated.layouts().has_member(me);
        let Some((role, known)) = roles.get(me).cloned().zip(roles.version(me)) else { return Departure::Left };
        if self.permanent_fence.is_some() || self.replicated.layout().is_none() {
            return Departure::Left;
        }
        let stays = |(node, role): (_, &Role)| role.state == RoleState::Active && self.membership.is_up(node);
        if is_member && !roles.iter().any(stays) {
            return Departure::Refused("no other node stays in the mesh");
        }
        if self.clock_watch.fence().is_some() {
            return Departure::Leaving;
        }
        self.is_departing = true;
        let version = Version { hlc: Hlc::at(self.clock.wall(now)).max(known.hlc.next()), actor: self.config.actor };
        if role.state == RoleState::Active {
            let leaving = Role { state: RoleState::Leaving, may_return: true, ..role };
            self.unsent |= self.replicated.update(|roles, _| roles.set(me, leaving, version));
            // Another node may be proposing a layout with this one right now.
            return Departure::Leaving;
        }
        // Hints for members that are down would keep the node forever.
        let has_hints = self.stats.hints > 0 && self.facts().missing_member().is_none();
        if is_member || has_hints || !self.rejoin.is_idle() {
            return Departure::Leaving;
        }
        if role.state == RoleState::Leaving && role.may_return {
            self.unsent |= self.replicated.update(|roles, _| healing::dismiss(roles, me, None, version));
        }
        Departure::Left
    }
}
