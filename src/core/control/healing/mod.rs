//! Decides what the mesh does about members that stay down: replace them, remove them, or go on without them
//! (control/healing/README.md).
//!
//! Each member publishes a `Vote`, which names the members that it finds down. The mesh acts once all live members name
//! the same ones, and a majority has found them down for the configured delay. `next_step` reads only the replicated
//! state and the set of live nodes. So every node can say why a step waits, and one node takes it.
//!
//! - this file: the step that is due
//! - `spares`: the joiner that replaces a member
//! - `safety`: the rules that a step must pass
//! - `obstacle`: the reasons to wait, in words
//! - `stall`: whether this node holds up a transition

mod obstacle;
mod safety;
mod spares;
mod stall;

pub use obstacle::Obstacle;
pub use stall::{Position, Stall};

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
    /// `layout` takes the place of the newest layout, for which this node has stalled. Only this node takes the step.
    pub is_revision: bool,
}

/// The changes that a step may make.
#[derive(Clone, Copy)]
struct Scope {
    /// It removes members that no node replaces.
    removes: bool,
    /// It concerns only the lost members, and spares that are large enough. Other joins and leaves wait.
    is_narrow: bool,
}

/// The scopes in the order in which they are tried. A change that is not safe must not hold up one that is.
const SCOPES: [Scope; 4] = [
    Scope { removes: true, is_narrow: false },
    Scope { removes: false, is_narrow: false },
    Scope { removes: true, is_narrow: true },
    Scope { removes: false, is_narrow: true },
];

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
    /// The delays that have passed since this node began to stall. `None`: it has not stalled.
    pub stall: Option<Overdue>,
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

    /// Whether a member holds up the transition, because it cannot store its partitions.
    pub fn has_stalled_member(&self) -> bool {
        self.replicated.layouts().in_transition() && self.live().any(|node| self.capacity(node) == Some(0))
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
        if layouts.in_transition() {
            // Reads move to the newest layout only once this node is `Synced`. Until then it may take that layout back.
            if self.stall.is_some() && layouts.stage(self.me) < Some(Stage::Synced) {
                let revision = self.first_safe(&down, version);
                if matches!(revision, Ok(Some(_))) {
                    return revision;
                }
            }
            let skipped = down.iter().copied().filter(|node| layouts.stage(*node) < Some(Stage::Settled)).collect();
            let step = Step { roles: self.replicated.roles().clone(), skipped, ..Step::default() };
            return if step.skipped.is_empty() { Ok(None) } else { self.approve(step) };
        }
        if down.is_empty() { Ok(None) } else { self.first_safe(&down, version) }
    }

    /// The step of the first scope. If that is not safe, the step of the next scope that has a safe one.
    fn first_safe(&self, down: &BTreeSet<NodeId>, version: Version) -> Result<Option<Step>, Obstacle> {
        let attempt = |scope: &Scope| self.next_layout(down, *scope, version).map_or(Ok(None), |it| self.approve(it));
        let mut attempts = SCOPES.iter().map(attempt);
        let widest = attempts.next().unwrap_or(Ok(None));
        widest.or_else(|obstacle| attempts.find_map(|it| it.ok().flatten()).map(Some).ok_or(obstacle))
    }

    /// The layout that follows the oldest active one, without the members that are overdue.
    fn next_layout(&self, down: &BTreeSet<NodeId>, scope: Scope, version: Version) -> Option<Step> {
        let layouts = self.replicated.layouts();
        let (base, newest) = layouts.active().first().zip(layouts.current())?;
        let is_revision = layouts.in_transition();
        let mut step = Step { roles: self.replicated.roles().clone(), is_revision, ..Step::default() };
        let mut vacant = Vec::new();
        let mut given_up = None;
        if is_revision {
            if base.member(self.me).is_none() {
                given_up = step_back(&mut step.roles, self.me, version);
            }
            vacant = vacancies(base, &step.roles);
        }
        let mut spares = BTreeSet::new();
        let lost = down.iter().chain(&vacant).copied();
        for (node, spare) in self.pair_with_spares(base, &step.roles, lost, !scope.is_narrow) {
            if vacant.contains(&node) {
                let heir = spare.filter(|_| !self.is_manual);
                heir.into_iter().for_each(|heir| appoint(&mut step.roles, node, heir, version));
                if heir.is_some() || scope.removes && given_up == Some(node) && self.stall.is_some_and(|it| it.remove) {
                    step.removed.push((node, heir));
                } else if given_up == Some(node) {
                    return None;
                }
                continue;
            }
            let heir = spare.filter(|_| self.is_due(node, |overdue| overdue.replace));
            if heir.is_some() || scope.removes && self.is_due(node, |overdue| overdue.remove) {
                dismiss(&mut step.roles, node, heir, version);
                step.removed.push((node, heir));
            } else {
                spares.extend(spare.filter(|_| self.keeps_spares));
                step.skipped.push(node);
            }
        }
        let mut wanted = next_layout::wanted(base, &step.roles, self.is_up, self.is_second);
        let has_reported = |node| base.member(node).is_some() || self.replicated.report(node).is_some();
        wanted.retain(|node, _, _| has_reported(node) && !spares.contains(&node));
        if scope.is_narrow {
            keep_leaving_members(&mut wanted, base, &step.roles);
        }
        if self.is_manual || scope.is_narrow {
            wanted = next_layout::uncommitted(base, &wanted);
        }
        step.skipped.retain(|node| base.member(*node).is_some() || wanted.get(*node).is_some());
        let is_due = !newest.matches(&wanted) && (!step.removed.is_empty() || self.is_batched && !scope.is_narrow);
        step.layout = Some(Layout::derive(newest.epoch + 1, newest.n, newest.partitions, &wanted)?);
        (is_due && layouts.is_agreed(&step.roles)).then_some(step)
    }
}

/// The removed members of `layout` whose position no node claims.
fn vacancies(layout: &Layout, roles: &RoleMap) -> Vec<NodeId> {
    let held: BTreeSet<NodeId> = next_layout::due(&[layout], roles).iter().map(|(_, role)| role.token_id).collect();
    let is_removed = |node| roles.get(node).is_some_and(|role| role.state == RoleState::Removed);
    let vacant = layout.members.iter().filter(|member| is_removed(member.node) && !held.contains(&member.token_id));
    vacant.map(|member| member.node).collect()
}

/// Adds the members of `layout` that are about to leave to `wanted`.
fn keep_leaving_members(wanted: &mut RoleMap, layout: &Layout, roles: &RoleMap) {
    for (node, role) in roles.iter().filter(|(_, role)| role.state == RoleState::Leaving) {
        if layout.member(node).is_some() {
            let stays = Role { state: RoleState::Active, may_return: false, ..role.clone() };
            wanted.set(node, stays, roles.version(node).unwrap_or_default());
        }
    }
}

/// `version`, or a later one that outranks the role of `node`.
fn above(roles: &RoleMap, node: NodeId, version: Version) -> Version {
    Version { hlc: roles.version(node).map_or(version.hlc, |known| known.hlc.next().max(version.hlc)), ..version }
}

/// Takes the new node `node` out of the next layout. Returns the member that it was to replace.
fn step_back(roles: &mut RoleMap, node: NodeId, version: Version) -> Option<NodeId> {
    let old = roles.get(node).filter(|role| role.state == RoleState::Active)?.clone();
    let replaced = old.replaces;
    let role = Role { state: RoleState::Leaving, may_return: true, replaces: None, token_id: node, ..old };
    roles.set(node, role, above(roles, node, version));
    replaced
}

/// Gives `heir` the position of `node`. It keeps its own zone if that is known.
fn appoint(roles: &mut RoleMap, node: NodeId, heir: NodeId, version: Version) {
    let Some((old, own)) = roles.get(node).zip(roles.get(heir)) else { return };
    let zone = if own.zone == "unknown" { &old.zone } else { &own.zone }.clone();
    let role = Role { zone, ..next_layout::heir(node, old, own) };
    roles.set(heir, role, above(roles, heir, version));
}

/// Removes `node` until it returns. `heir` takes its position. Returns whether `node` has a role.
pub fn dismiss(roles: &mut RoleMap, node: NodeId, heir: Option<NodeId>, version: Version) -> bool {
    let Some(old) = roles.get(node).cloned() else { return false };
    heir.into_iter().for_each(|heir| appoint(roles, node, heir, version));
    // An operator has asked this member to leave, so it must not join again.
    let may_return = old.state == RoleState::Active || old.may_return;
    roles.set(node, Role { state: RoleState::Removed, may_return, ..old }, above(roles, node, version))
}
