//! Decides what the mesh does about members that stay down: replace them, remove them, or go on without them
//! (control/healing/README.md).
//!
//! Each member publishes a `Vote`, which names the members that it finds down. The mesh acts once all live members name
//! the same ones, and a majority has found them down for the configured delay. `next_step` reads only the replicated
//! state and the set of live nodes. So every node can say why a step waits, and one node takes it.
//!
//! - this file: the step that is due
//! - `safety`: the rules that a step must pass
//! - `obstacle`: the reasons to wait, in words

mod obstacle;
mod safety;

pub use obstacle::Obstacle;

use super::next_layout;
use super::replicated::Replicated;
use crate::{
    config::HealingConfig,
    id::NodeId,
    ring::{Layout, Role, RoleMap, RoleState, Stage},
    value::Version,
    wire::healing::{Overdue, Vote},
};
use std::{collections::BTreeSet, time::Duration};

/// A layout change waits this long for a member that is down. A restart usually takes less.
pub const SKIP_AFTER: Duration = Duration::from_secs(15);
/// A node that is cut off notices within this time that it has no majority.
const FENCED_AFTER: Duration = Duration::from_secs(20);
/// A member must be down this long before garbage may remove it. A refuted suspicion takes less.
const GARBAGE_AFTER: Duration = Duration::from_secs(3);

/// The delays that have passed for a member that has been down for `time`. See `Situation::is_filling_with_garbage`.
pub fn overdue(config: &HealingConfig, is_manual: bool, is_filling_with_garbage: bool, time: Duration) -> Overdue {
    let has_passed = |delay: Option<Duration>| delay.is_some_and(|delay| time >= delay);
    let (replace, remove) = (!is_manual && has_passed(config.replace_after), has_passed(config.remove_after));
    let remove = remove || is_filling_with_garbage && time >= GARBAGE_AFTER;
    Overdue { skip: time >= SKIP_AFTER || replace || remove, fence: time >= FENCED_AFTER, replace, remove }
}

/// A change of roles and layouts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The members to remove, each with the node that replaces it.
    pub removed: Vec<(NodeId, Option<NodeId>)>,
    /// The roles after the step.
    pub roles: RoleMap,
    /// The next layout; `None`: a transition is under way.
    pub layout: Option<Layout>,
    /// The members that the transition no longer waits for.
    pub skipped: Vec<NodeId>,
    /// The absent members are enough to have acknowledged writes among themselves.
    pub may_have_acked: bool,
}

/// The facts from which a node derives the next step.
pub struct Situation<'a> {
    /// This node.
    pub me: NodeId,
    /// Roles, layouts, namespaces and reports.
    pub replicated: &'a Replicated,
    /// Whether a node is up.
    pub is_up: &'a dyn Fn(NodeId) -> bool,
    /// See `Absences::is_second`.
    pub is_second: &'a dyn Fn(NodeId) -> bool,
    /// `cluster.layout` is `manual`.
    pub is_manual: bool,
    /// A new node waits as a spare while a member is down, because it may yet replace that member.
    pub keeps_spares: bool,
    /// Staged changes of roles have waited long enough for more.
    pub is_batched: bool,
    /// Garbage is about to fill this node, and its cache would then reject writes. No garbage is collected while a
    /// member is down, so that member is due for removal, even if fewer than N remain.
    pub is_filling_with_garbage: bool,
}

impl Situation<'_> {
    /// The members of the active layouts that are not removed.
    fn members(&self) -> impl Iterator<Item = NodeId> {
        let roles = self.replicated.roles();
        let counts = |node: &NodeId| roles.get(*node).is_none_or(|role| role.state != RoleState::Removed);
        self.replicated.layouts().members().into_iter().filter(counts)
    }

    /// The members that are down.
    pub fn down(&self) -> BTreeSet<NodeId> {
        self.members().filter(|node| !(self.is_up)(*node)).collect()
    }

    /// The members that are up.
    pub fn live(&self) -> impl Iterator<Item = NodeId> {
        self.members().filter(|node| (self.is_up)(*node))
    }

    /// Whether `counts` holds for a majority of each active layout. Members that an operator has removed are left out.
    pub fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let roles = self.replicated.roles();
        self.replicated.layouts().active().iter().all(|layout| {
            let members = layout.members.iter().map(|member| member.node);
            let voters: Vec<NodeId> = members.filter(|node| !roles.get(*node).is_some_and(Role::is_banned)).collect();
            2 * voters.iter().filter(|node| counts(**node)).count() > voters.len()
        })
    }

    /// The vote of a live node on the newest layout.
    pub fn vote(&self, node: NodeId) -> Option<&Vote> {
        let vote = self.replicated.report(node)?.vote.as_ref()?;
        ((self.is_up)(node) && Some(vote.layout) == self.replicated.layouts().current_name()).then_some(vote)
    }

    /// Whether `voter` has waited for the `delay` of `node`.
    fn has_waited(&self, voter: NodeId, node: NodeId, delay: fn(&Overdue) -> bool) -> bool {
        self.vote(voter).and_then(|vote| vote.down.get(&node)).is_some_and(delay)
    }

    /// Whether most members have waited for the `delay` of `node`.
    fn is_overdue(&self, node: NodeId, delay: fn(&Overdue) -> bool) -> bool {
        self.is_majority(|voter| self.has_waited(voter, node, delay))
    }

    /// As `is_overdue`. A node without a majority goes by its own vote, so that it can say why it waits.
    fn is_due(&self, node: NodeId, delay: fn(&Overdue) -> bool) -> bool {
        self.is_overdue(node, delay) || !self.is_majority(self.is_up) && self.has_waited(self.me, node, delay)
    }

    /// The step that is due. `version` stamps its roles.
    ///
    /// # Errors
    /// A step is due, and not safe.
    pub fn next_step(&self, version: Version) -> Result<Option<Step>, Obstacle> {
        let (layouts, down) = (self.replicated.layouts(), self.down());
        if down.is_empty() {
            return Ok(None);
        }
        if layouts.in_transition() {
            let skipped = down.iter().copied().filter(|node| layouts.stage(*node) < Some(Stage::Settled)).collect();
            let step = Step { roles: self.replicated.roles().clone(), skipped, ..Step::default() };
            return if step.skipped.is_empty() { Ok(None) } else { self.approve(step) };
        }
        let attempt = |may_remove| self.next_layout(&down, may_remove, version).map_or(Ok(None), |it| self.approve(it));
        // Joins, leaves and replacements need not wait for a removal that is not safe.
        attempt(true).or_else(|obstacle| attempt(false).ok().flatten().map(Some).ok_or(obstacle))
    }

    /// The next layout, without the members that are overdue.
    fn next_layout(&self, down: &BTreeSet<NodeId>, may_remove: bool, version: Version) -> Option<Step> {
        let (layouts, layout) = (self.replicated.layouts(), self.replicated.layout()?);
        let mut step = Step { roles: self.replicated.roles().clone(), ..Step::default() };
        let mut spares = BTreeSet::new();
        for (node, spare) in self.pair_with_spares(layout, down) {
            let heir = spare.filter(|_| self.is_due(node, |overdue| overdue.replace));
            if heir.is_some() || may_remove && self.is_due(node, |overdue| overdue.remove) {
                dismiss(&mut step.roles, node, heir, version);
                step.removed.push((node, heir));
            } else {
                spares.extend(spare.filter(|_| self.keeps_spares));
                step.skipped.push(node);
            }
        }
        let mut wanted = next_layout::wanted(layout, &step.roles, self.is_up, self.is_second);
        let has_reported = |node| layout.member(node).is_some() || self.replicated.report(node).is_some();
        wanted.retain(|node, _, _| has_reported(node) && !spares.contains(&node));
        if self.is_manual {
            wanted = next_layout::uncommitted(layout, &wanted);
        }
        let is_due = !layout.matches(&wanted) && (self.is_batched || !step.removed.is_empty());
        step.layout = Some(Layout::derive(layout.epoch + 1, layout.n, layout.partitions, &wanted)?);
        (is_due && layouts.is_agreed(&step.roles)).then_some(step)
    }

    /// Each member that is down, with the joiner that would replace it: one of its name, else of its zone, else any.
    fn pair_with_spares(&self, layout: &Layout, down: &BTreeSet<NodeId>) -> Vec<(NodeId, Option<NodeId>)> {
        let roles = self.replicated.roles();
        let joiners = next_layout::wanted(layout, roles, self.is_up, |_| true);
        let is_spare = |(node, role): &(NodeId, &Role)| {
            layout.member(*node).is_none() && role.replaces.is_none() && self.replicated.report(*node).is_some()
        };
        let mut spares: Vec<(NodeId, &Role)> = joiners.iter().filter(is_spare).collect();
        let mut pairs: Vec<(NodeId, Option<NodeId>)> = down.iter().map(|node| (*node, None)).collect();
        pairs.sort_by_key(|(node, _)| !self.is_due(*node, |overdue| overdue.replace));
        let preferences: [fn(&Role, &Role) -> bool; 3] =
            [|a, b| a.name == b.name, |a, b| a.zone == b.zone, |_, _| true];
        for suits in preferences {
            for (node, heir) in pairs.iter_mut().filter(|(_, heir)| heir.is_none()) {
                let Some(old) = roles.get(*node).filter(|role| role.state == RoleState::Active) else { continue };
                *heir = spares.iter().position(|(_, spare)| suits(old, spare)).map(|at| spares.remove(at).0);
            }
        }
        pairs
    }
}

/// Removes `node` until it returns. `heir` takes its position, and keeps its own zone if that is known. Returns
/// whether `node` has a role.
pub fn dismiss(roles: &mut RoleMap, node: NodeId, heir: Option<NodeId>, version: Version) -> bool {
    let Some(old) = roles.get(node).cloned() else { return false };
    let above = |roles: &RoleMap, node| Version {
        hlc: roles.version(node).map_or(version.hlc, |known| known.hlc.next().max(version.hlc)),
        ..version
    };
    if let Some((heir, own)) = heir.and_then(|heir| Some((heir, roles.get(heir)?.clone()))) {
        let zone = if own.zone == "unknown" { &old.zone } else { &own.zone }.clone();
        roles.set(heir, Role { zone, ..next_layout::heir(node, &old, &own) }, above(roles, heir));
    }
    // An operator has asked this member to leave, so it must not join again.
    let may_return = old.state == RoleState::Active || old.may_return;
    roles.set(node, Role { state: RoleState::Removed, may_return, ..old }, above(roles, node))
}
