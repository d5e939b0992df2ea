//! The rules that a step of self-healing must pass, so that the mesh accepts no loss by itself
//! (control/healing/README.md, "When the mesh waits").

use super::{Obstacle, Situation, Step};
use crate::{
    id::{NodeId, PartitionId},
    namespace::{Mode, Namespace},
    ring::{Layout, Ring, Role, RoleState, Stage},
};
use std::collections::{BTreeMap, BTreeSet};

/// After a step, namespaces without eviction may take this many percent of a node's capacity.
const FULL_PERCENT: u64 = 90;
/// Nodes of equal size report capacities that differ by less than 1/`EQUAL_SHARE`.
const EQUAL_SHARE: u64 = 20;

/// The fewest owners that hold an acknowledged write, of `owners`. A strict write may ask for just a majority.
fn acks(namespace: &Namespace, owners: usize) -> usize {
    usize::from(namespace.w).min(owners / 2 + 1)
}

impl Situation<'_> {
    /// Returns `step` if it is safe. `None`: it needs only time.
    pub(super) fn approve(&self, mut step: Step) -> Result<Option<Step>, Obstacle> {
        if !step.skipped.iter().all(|node| self.is_due(*node, |overdue| overdue.skip)) {
            return Ok(None);
        }
        let down = self.down();
        self.check_majority()?;
        for member in self.live() {
            match self.vote(member).filter(|vote| vote.down.keys().eq(&down)) {
                None => return Err(Obstacle::Disagreement(member)),
                Some(vote) if !vote.is_in_sync => return Err(Obstacle::NotInSync(member)),
                Some(_) => {}
            }
        }
        self.check_copies(&step)?;
        if let Some(next) = &step.layout {
            self.check_removals(&step, next)?;
            self.check_capacity(&step, next)?;
        }
        let absent = self.absent();
        let mut unfenced = absent.clone();
        unfenced.retain(|node| !self.replicated.report(*node).is_some_and(|it| it.stopped || it.fences));
        if self.are_quorum(self.votes_of(&unfenced)) {
            return Err(Obstacle::MayAcknowledge(unfenced.into_iter().collect()));
        }
        let may_not_know = |node: &&NodeId| !self.has_stopped(**node) && !self.is_overdue(**node, |it| it.fence);
        unfenced.extend(down.iter().filter(may_not_know));
        step.may_have_acked = self.are_quorum(self.votes_of(&absent));
        Ok((!self.are_quorum(self.votes_of(&unfenced))).then_some(step))
    }

    /// Checks whether a transition to `next` can complete without the members that are down.
    ///
    /// # Errors
    /// The reason why it would wait.
    pub fn check_commit(&self, next: &Layout) -> Result<(), Obstacle> {
        self.check_majority()?;
        self.check_copies(&Step {
            roles: self.replicated.roles().clone(),
            layout: Some(next.clone()),
            ..Step::default()
        })
    }

    fn check_majority(&self) -> Result<(), Obstacle> {
        if self.is_majority(self.is_up) { Ok(()) } else { Err(Obstacle::NoMajority) }
    }

    fn has_stopped(&self, node: NodeId) -> bool {
        self.replicated.report(node).is_some_and(|report| report.stopped)
    }

    /// The unreachable nodes that may serve by a layout that they share: the members that are down, and dismissed nodes
    /// that one of those still takes for members.
    pub fn absent(&self) -> BTreeSet<NodeId> {
        let (layouts, healing, mut absent) = (self.replicated.layouts(), self.replicated.healing(), self.down());
        let is_any_behind = absent.iter().any(|node| healing.absence(*node).is_open());
        let may_serve = |(node, role): &(NodeId, &Role)| {
            let is_known = layouts.has_member(*node) || is_any_behind && self.missed_with_a_member(*node);
            role.is_dismissed() && !(self.is_up)(*node) && is_known
        };
        absent.extend(self.replicated.roles().iter().filter(may_serve).map(|(node, _)| node));
        absent
    }

    /// Whether a member that is down has missed the layout that removed `node`.
    fn missed_with_a_member(&self, node: NodeId) -> bool {
        let healing = self.replicated.healing();
        let removal = healing.absence(node);
        let was_down = |member: &NodeId| {
            let absence = healing.absence(*member);
            absence.is_open() && absence.first <= removal.missed
        };
        removal.is_open() && self.down().iter().any(was_down)
    }

    /// The most votes that a request can get from `nodes`. A member and its replacements have one position, and so one
    /// vote (`WriteQuorum::verdict_beside`). Versions before 0.2 count each of them.
    fn votes_of(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let voter = |node: &NodeId| {
            let announced = self.replicated.features().announced(*node);
            let shares_vote = announced.is_some_and(|said| !said.build().version.starts_with("0.1."));
            self.replicated.roles().get(*node).filter(|_| shares_vote).map(|role| role.token_id).ok_or(*node)
        };
        nodes.iter().map(voter).collect::<BTreeSet<Result<NodeId, NodeId>>>().len()
    }

    /// Whether this many nodes can acknowledge a write, or answer a strict read that must see all writes.
    pub fn are_quorum(&self, nodes: usize) -> bool {
        let members = self.replicated.layouts().active().iter().map(|layout| layout.members.len()).min().unwrap_or(1);
        self.replicated.namespaces().iter().any(|(_, it)| {
            let reads = it.mode == Mode::Strict && it.r + it.w > it.n && nodes >= usize::from(it.r);
            nodes > 0 && (reads || nodes >= acks(it, usize::from(it.n).min(members)))
        })
    }

    /// Checks that the live owners of each partition have all its acknowledged writes, and are enough for new ones.
    fn check_copies(&self, step: &Step) -> Result<(), Obstacle> {
        let layouts = self.replicated.layouts();
        let (Some(old), Some(new)) = (layouts.active().first(), step.layout.as_ref().or(layouts.current())) else {
            return Ok(());
        };
        let is_removed = |node| step.roles.get(node).is_some_and(|role| role.state == RoleState::Removed);
        let is_gone = |node| is_removed(node) || !(self.is_up)(node);
        let has_moved = step.layout.is_none() && self.live().all(|node| layouts.stage(node) >= Some(Stage::Synced));
        let (old, new) = ((!has_moved).then(|| Ring::derive(old)), Ring::derive(new));
        let mut checked = BTreeSet::new();
        let namespaces = self.replicated.namespaces().iter().map(|(_, namespace)| namespace);
        for namespace in namespaces.filter(|it| checked.insert((it.n, it.w, it.ack.is_durable()))) {
            // The number of partitions for which `fails` holds. It gets their owners, and those for which `counts`
            // holds.
            let count = |ring: &Ring, counts: &dyn Fn(NodeId) -> bool, fails: &dyn Fn(usize, usize) -> bool| {
                let partitions =
                    (0..ring.partitions()).map(|it| crate::owners::owners(ring, (namespace.n, PartitionId(it))));
                let counted = |owners: &[u16]| owners.iter().filter(|owner| counts(ring.node(**owner))).count();
                partitions.filter(|owners| fails(owners.len(), counted(owners))).count()
            };
            let may_lose = |owners, gone| gone >= acks(namespace, owners);
            // With one vote and no disk, the writes of a stopped node are gone already. No step can save them.
            let is_volatile = acks(namespace, usize::from(namespace.n)) == 1 && !namespace.ack.is_durable();
            let may_hold = |node| is_gone(node) && !(is_volatile && is_removed(node) && self.has_stopped(node));
            let partitions = old.as_ref().map_or(0, |old| count(old, &may_hold, &may_lose));
            if partitions > 0 {
                return Err(Obstacle::CopiesAtRisk { namespace: namespace.name.clone(), partitions });
            }
            let is_short =
                |owners: usize, gone| may_lose(owners, gone) || owners - gone < owners.min(namespace.w.into());
            if count(&new, &is_gone, &is_short) > 0 {
                return Err(Obstacle::NoQuorum { namespace: namespace.name.clone() });
            }
        }
        Ok(())
    }

    /// Checks that N nodes remain after the removals, and that those do not empty a zone.
    fn check_removals(&self, step: &Step, next: &Layout) -> Result<(), Obstacle> {
        let Some(layout) = self.replicated.layouts().active().first() else { return Ok(()) };
        let unreplaced = step.removed.iter().filter(|(_, heir)| heir.is_none());
        for member in unreplaced.filter_map(|(node, _)| layout.member(*node)) {
            let left = next.members.iter().filter(|it| (self.is_up)(it.node)).count();
            if left < usize::from(next.n) && !self.is_filling_with_garbage {
                return Err(Obstacle::TooFewNodes { left, n: next.n });
            }
            let zone: Vec<_> = layout.members.iter().filter(|it| it.zone == member.zone).collect();
            if zone.len() > 1 && !zone.iter().any(|it| (self.is_up)(it.node)) {
                return Err(Obstacle::ZoneLost(member.zone.clone()));
            }
        }
        Ok(())
    }

    /// Checks that the data that cannot be evicted fits into each node that gains partitions by a removal. The data of
    /// a member fits into a replacement of its size, however full the member was.
    fn check_capacity(&self, step: &Step, next: &Layout) -> Result<(), Obstacle> {
        let layout = self.replicated.layouts().active().first();
        let Some(layout) = layout.filter(|_| !step.removed.is_empty()) else { return Ok(()) };
        let before: BTreeMap<NodeId, u32> = Ring::derive(layout).shares().into_iter().collect();
        let gains = |(node, share): &(NodeId, u32)| (self.is_up)(*node) && before.get(node) < Some(share);
        let inherits = |node: NodeId, share: &u32| {
            let mut replaced = step.removed.iter().filter(|(_, heir)| *heir == Some(node));
            replaced.any(|(old, _)| before.get(old) >= Some(share) && self.is_as_large(node, *old))
        };
        let is_too_small = |(node, share): &(NodeId, u32)| !inherits(*node, share) && !self.holds(*node, *share);
        match Ring::derive(next).shares().into_iter().filter(gains).find(is_too_small) {
            Some((node, _)) => Err(Obstacle::NoCapacity(node)),
            None => Ok(()),
        }
    }

    /// See `NodeReport::capacity`.
    pub(super) fn capacity(&self, node: NodeId) -> Option<u64> {
        self.replicated.report(node).map(|report| report.capacity)
    }

    /// Whether `node` can hold as much as `other` could.
    pub(super) fn is_as_large(&self, node: NodeId, other: NodeId) -> bool {
        let least = self.capacity(other).map_or(0, |capacity| capacity - capacity / EQUAL_SHARE);
        self.capacity(node) > Some(least)
    }

    /// Whether the data of `share` partitions that cannot be evicted leaves free memory at `node`.
    pub(super) fn holds(&self, node: NodeId, share: u32) -> bool {
        let bytes = self.live().filter_map(|node| self.vote(node)).map(|vote| vote.partition_bytes).max().unwrap_or(0);
        let most = self.capacity(node).unwrap_or(0) / 100 * FULL_PERCENT;
        most > 0
            && bytes.saturating_mul(u64::from(share)) <= most
            && !self.vote(node).is_some_and(|it| it.is_quota_near)
    }
}
