//! Changes of roles by an administrator: leave, remove, weight, zone, replace, drain. Also takes back staged changes,
//! and abandons the data of dead members (ring/README.md, "Transitions").
//!
//! A change is one write to the role map with a new version. On every node that learns of it, `reconcile` then derives
//! the new layout and runs its transition.

use super::Node;
use crate::config::NodeConfig;
use crate::control::next_layout;
use crate::id::NodeId;
use crate::ring::{LayoutMember, Role, RoleState};
use crate::time::Now;
use crate::value::Version;
use crate::view::Fence;
use crate::wire::control::LayoutChange;
use crate::wire::hello::NodeHello;

impl Node {
    /// Whether this node may change replicated state now, or why not.
    pub(super) fn may_change(&self, now: Now) -> Result<(), String> {
        if self.ring.is_none() {
            return Err(format!("there is no layout yet: {}", self.facts().state(now.mono)));
        }
        match self.fence {
            // Only an operator can let the members go on that are left after the loss of a majority.
            None | Some(Fence::NoMajority) => Ok(()),
            Some(fence) => Err(format!("this node must not stamp now: {fence}")),
        }
    }

    /// Makes a change; `false`: the state was like that already.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn change(&mut self, now: Now, change: LayoutChange) -> Result<bool, String> {
        self.may_change(now)?;
        match change {
            LayoutChange::Leave(node) => {
                let role = self.role(node)?;
                if role.state == RoleState::Active && self.active_members() == 1 {
                    return Err("the last active node cannot leave: its data would be nowhere".to_owned());
                }
                self.declare_role(now, node, Role { state: RoleState::Leaving, may_return: false, ..role })
            }
            LayoutChange::Remove(node) => {
                if node == self.config.node {
                    return Err("a node does not remove itself: let it leave, or ask another node".to_owned());
                }
                let dismissed = self.replicated.roles().get(node).filter(|role| role.is_dismissed()).cloned();
                let role = dismissed.map_or_else(|| self.role(node), Ok)?;
                let layouts = self.replicated.layouts();
                let stays = |member: &NodeId| {
                    let role = self.replicated.roles().get(*member);
                    *member != node && role.is_none_or(|role| role.state != RoleState::Removed)
                };
                let members = layouts.members();
                if members.contains(&node) && !members.iter().any(stays) {
                    return Err("it is the last member of the layout: let others join before it is removed".to_owned());
                }
                self.note_removal(node, now);
                let removed = Role { state: RoleState::Removed, may_return: false, ..role };
                let changed = self.declare_role(now, node, removed)?;
                self.revoke_removed(node, self.clock.wall(now));
                Ok(changed)
            }
            LayoutChange::Weight(node, weight) => {
                let role = self.role(node)?;
                self.declare_role(now, node, Role { weight, ..role })
            }
            LayoutChange::Zone(node, zone) => {
                let role = self.role(node)?;
                self.declare_role(now, node, Role { zone, ..role })
            }
            LayoutChange::Replace { old, new } => self.replace(now, old, new),
            LayoutChange::Drain(node, drained) => {
                let role = self.role(node)?;
                self.declare_role(now, node, Role { drained, ..role })
            }
            LayoutChange::SkipDead => self.skip_dead(now),
            LayoutChange::Commit(version) => self.commit(now, version),
            LayoutChange::Clear => self.clear(now),
            LayoutChange::Finalize => self.finalize(),
        }
    }

    /// Records that the next layout goes on without `node`. If it is only cut off, it hands back its writes later.
    fn note_removal(&mut self, node: NodeId, now: Now) {
        if !self.facts().is_up(node) {
            self.note_command(node, self.replicated.layout().map_or(0, |layout| layout.epoch + 1), false, now);
        }
    }

    fn active_members(&self) -> usize {
        self.replicated.roles().iter().filter(|(_, role)| role.state == RoleState::Active).count()
    }

    fn role(&self, node: NodeId) -> Result<Role, String> {
        match self.replicated.roles().get(node) {
            None => Err(format!("no node {node} is known here: `meshwork status -o wide` shows their ids")),
            Some(role) if role.state == RoleState::Removed => Err(format!("{} ({node}) was removed", role.name)),
            Some(role) => Ok(role.clone()),
        }
    }

    fn declare_role(&mut self, now: Now, node: NodeId, role: Role) -> Result<bool, String> {
        role.check().map_err(|error| error.to_string())?;
        if self.replicated.roles().get(node) == Some(&role) {
            return Ok(false);
        }
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let changed = self.replicated.update(|roles, _| roles.set(node, role, version));
        self.unsent |= changed;
        if changed {
            Ok(true)
        } else {
            Err("a newer change to that node's role is known: look at `meshwork status` and ask again".to_owned())
        }
    }

    /// Replaces the dead member `old` with the joiner `new`, as `replace_by_name` does automatically.
    fn replace(&mut self, now: Now, old: NodeId, new: NodeId) -> Result<bool, String> {
        let (gone, own) = (self.role(old)?, self.role(new)?);
        let is_member = |node| self.replicated.layouts().has_member(node);
        if !is_member(old) {
            return Err(format!("{} ({old}) is no member of the layout: there is no place to take", gone.name));
        }
        if is_member(new) {
            return Err(format!("{} ({new}) is a member already: it has a place of its own", own.name));
        }
        if self.facts().is_up(old) {
            return Err(format!(
                "{} ({old}) is up: let it leave, or repeat this in a few seconds if it has just died",
                gone.name
            ));
        }
        self.note_removal(old, now);
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let heir = next_layout::heir(old, &gone, &own);
        let removed = Role { state: RoleState::Removed, may_return: false, ..gone };
        let changed = self.replicated.update(|roles, _| {
            let removed = roles.set(old, removed, version);
            roles.set(new, heir, version) || removed
        });
        self.unsent |= changed;
        self.revoke_removed(old, self.clock.wall(now));
        Ok(changed)
    }

    /// Makes the staged changes the next layout, without waiting for more.
    fn commit(&mut self, now: Now, version: u64) -> Result<bool, String> {
        let (layouts, roles) = (self.replicated.layouts(), self.replicated.roles());
        let epoch = layouts.current().map_or(0, |layout| layout.epoch);
        if version != epoch + 1 {
            return Err(format!(
                "the layout's version is {epoch}, so a commit makes {}: look at `meshwork plan show` again",
                epoch + 1
            ));
        }
        if layouts.in_transition() {
            return Err("a change of layouts is under way: `meshwork plan show` says what it waits for".to_owned());
        }
        if !layouts.is_agreed(roles) {
            return Err("not all members have acknowledged the layout yet: ask again in a moment".to_owned());
        }
        let (waits, next) = (self.facts().waits(), self.facts().staged(now.mono));
        if !waits.is_empty() && !next.as_ref().is_some_and(|next| self.may_skip_dead(next, now.mono)) {
            return Err(format!("the change would stop half way: {waits}"));
        }
        let Some(next) = next else {
            return Err("nothing is staged: no node joins, leaves, or has another weight or zone".to_owned());
        };
        self.propose(Some(next));
        Ok(true)
    }

    /// Reverts the members' staged weights, zones and departures. Joins stay staged, and removals are permanent.
    fn clear(&mut self, now: Now) -> Result<bool, String> {
        let layouts = self.replicated.layouts();
        if layouts.in_transition() {
            return Err("a change of layouts is under way and ends first (`meshwork plan show`): \
                        then ask for the opposite"
                .to_owned());
        }
        let Some(layout) = layouts.current() else {
            return Err("there is no layout yet: nothing is staged".to_owned());
        };
        let before = |member: &LayoutMember| {
            let role = self.replicated.roles().get(member.node).filter(|role| role.state != RoleState::Removed)?;
            let (zone, weight) = (member.zone.clone(), member.weight);
            let before = Role { zone, weight, state: RoleState::Active, may_return: false, ..role.clone() };
            (before != *role).then_some((member.node, before))
        };
        let staged: Vec<(NodeId, Role)> = layout.members.iter().filter_map(before).collect();
        let mut changed = false;
        for (node, role) in staged {
            changed |= self.declare_role(now, node, role)?;
        }
        Ok(changed)
    }

    fn skip_dead(&mut self, now: Now) -> Result<bool, String> {
        if !self.replicated.layouts().in_transition() && self.facts().at_risk() > 0 {
            // The layout change after a removal normally waits to be batched. Start it now.
            let waits = self.facts().waits();
            if !waits.is_empty() {
                return Err(format!("the change of layouts cannot begin: {waits}"));
            }
            let next = self.facts().staged(now.mono);
            self.propose(next);
        }
        let layouts = self.replicated.layouts();
        if !layouts.in_transition() {
            return Err("no change of layouts is under way: there is nothing to skip".to_owned());
        }
        let dead: Vec<NodeId> = layouts.members().into_iter().filter(|node| !self.facts().is_up(*node)).collect();
        let (epoch, before) = (layouts.current().map_or(0, |layout| layout.epoch), self.replicated.digest());
        self.replicated.update(|_, layouts| dead.iter().filter(|node| layouts.skip(**node)).count() > 0);
        for node in dead {
            let is_news = self.replicated.healing().absence(node).abandoned < epoch;
            if is_news && self.replicated.layouts().skipped().contains(&node) {
                self.note_command(node, epoch, true, now);
            }
        }
        let changed = self.replicated.digest() != before;
        self.unsent |= changed;
        Ok(changed)
    }
}

/// The role of this process by its configuration.
pub(super) fn own_role(config: &NodeConfig) -> Role {
    Role {
        token_id: config.node,
        zone: config.zone.clone(),
        weight: config.weight,
        state: RoleState::Active,
        name: config.name.clone(),
        address: config.address,
        shards: config.shards,
        replaces: None,
        drained: false,
        may_return: false,
    }
}

/// The role that a `Hello` implies, to check its bounds.
pub(super) fn role_of(hello: &NodeHello) -> Role {
    Role {
        token_id: hello.node,
        zone: hello.zone.clone(),
        weight: 1,
        state: RoleState::Active,
        name: hello.name.clone(),
        address: hello.address,
        shards: hello.shards,
        replaces: None,
        drained: false,
        may_return: false,
    }
}
