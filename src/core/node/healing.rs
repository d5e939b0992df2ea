//! Runs self-healing: publishes this node's report, takes the step that is due, and ends the holds on tombstones
//! (control/healing/README.md).

use super::Node;
use crate::{
    config::WhenCutOff,
    control::healing::{self, Obstacle, Position, Situation, Stall, Step},
    control::replicated::Digest,
    id::NodeId,
    outbox::{HealingStep, NodeEvent, NodeOutbox},
    ring::{Layout, RoleMap, RoleState, Stage},
    time::{Mono, Now},
    value::{Hlc, Version},
    wire::{
        healing::{Absence, NodeReport, Overdue, Vote},
        peer::ReplicaState,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// An obstacle is reported once it has lasted this long. The votes of all members arrive within that time.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// An obstacle is checked again after this time, also if its inputs seem unchanged.
const RECHECK_EVERY: Duration = Duration::from_secs(10);
/// Writes from this long before a member was found down count as writes since the cut.
const CUT_MARGIN: Duration = Duration::from_secs(60);
/// Tombstones are kept for at most this long for a removed node.
const HOLD_MAX: Duration = Duration::from_secs(24 * 3600);
/// Garbage below 1/`GARBAGE_SHARE_MIN` of the memory removes no member, because its collection would not help.
const GARBAGE_SHARE_MIN: u64 = 32;
/// `HealingState::collected_early` is set this far ahead, so that it changes seldom.
const COLLECTED_AHEAD: Duration = Duration::from_secs(300);

/// The state of self-healing that is not replicated.
#[derive(Debug, Default)]
pub(super) struct Healer {
    /// The last obstacle, and since when there has been one.
    obstacle: Option<(Obstacle, Mono)>,
    /// The digest and the number of live peers at the last search for a step, and its time.
    checked: Option<((Digest, usize), Mono)>,
    /// The obstacle in words, once it has lasted.
    waits: Option<String>,
    /// The members that those words name as down.
    waits_for: BTreeSet<NodeId>,
    steps: u64,
    /// When this process last found each member down after it had been up.
    went_down: BTreeMap<NodeId, Hlc>,
    stall: Stall,
    /// This process has stalled, and has left the next layout to other nodes.
    has_stepped_back: bool,
}

impl Healer {
    /// Why self-healing waits. The words are outdated once an operator has removed one of their members.
    pub(super) fn waits(&self, roles: &RoleMap) -> Option<&str> {
        let is_removed = |node: &NodeId| roles.get(*node).is_some_and(|role| role.state == RoleState::Removed);
        self.waits.as_deref().filter(|_| !self.waits_for.iter().any(is_removed))
    }

    /// Whether this process stays outside of all layouts, because it could not store its partitions.
    pub(super) fn has_stepped_back(&self) -> bool {
        self.has_stepped_back
    }

    /// The steps that this process has taken.
    pub(super) fn steps(&self) -> u64 {
        self.steps
    }
}

impl Node {
    /// Calls `work` with the facts that the rules of self-healing need.
    pub(super) fn with_situation<T>(&self, now: Mono, work: impl FnOnce(&Situation<'_>) -> T) -> T {
        let (facts, is_manual) = (self.facts(), self.config.cluster.manual_layout);
        work(&Situation {
            me: self.config.node,
            replicated: &self.replicated,
            is_up: &|node| facts.is_up(node),
            is_second: &|node| self.absences.is_second(node, now),
            is_manual,
            keeps_spares: self.config.healing.replace_after.is_some() && !is_manual,
            is_batched: self.is_batched(now),
            is_filling_with_garbage: self.is_filling_with_garbage(),
            stall: self
                .healer
                .stall
                .duration()
                .map(|time| healing::overdue(&self.config.healing, is_manual, false, time)),
        })
    }

    /// Whether garbage has taken a third of the memory that the other unevictable entries leave. The rest is for the
    /// time of a layout change. Only that of volatile namespaces counts, because a cache must stay writable. Other
    /// namespaces rather keep their copies.
    fn is_filling_with_garbage(&self) -> bool {
        let stats = &self.stats;
        let free = stats.unevictable_limit_bytes.saturating_sub(stats.unevictable_bytes);
        let garbage = stats.volatile_garbage_bytes;
        garbage > stats.unevictable_limit_bytes / GARBAGE_SHARE_MIN
            && 2 * garbage >= free
            && !self.config.cluster.manual_layout
    }

    /// Notes that a member has gone down.
    pub(super) fn on_member_down(&mut self, node: NodeId, now: Now) {
        let layouts = self.replicated.layouts();
        self.healer.went_down.retain(|node, _| layouts.has_member(*node));
        if layouts.has_member(node) && self.clock_watch.fence().is_none() {
            self.healer.went_down.insert(node, Hlc::at(self.clock.wall(now)));
        }
    }

    /// The work of one tick.
    pub(super) fn heal(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        if self.awaits_identity(now.mono) {
            return;
        }
        self.observe_stall(now.mono);
        // A node reports its capacity before others count on it.
        if self.stats.unevictable_limit_bytes > 0 {
            let vote = self.vote(now.mono);
            self.report(false, vote);
        }
        let version = Version { hlc: Hlc::at(self.clock.wall(now)), actor: self.config.actor };
        let next = self.next_step(version, now.mono);
        let is_first = |it: &Situation<'_>| it.live().next() == Some(it.me) && it.is_majority(it.is_up);
        let decides = self.with_situation(now.mono, is_first) && self.fence.is_none();
        self.note_obstacle(next.as_ref().err().cloned(), now.mono, out);
        if let Ok(Some(step)) = next
            && (decides || step.is_revision && self.fence.is_none())
        {
            self.take_step(step, now, out);
        }
        if decides {
            self.dismiss_outsiders(version, now.mono, out);
        }
        self.end_holds(now);
    }

    fn observe_stall(&mut self, now: Mono) {
        let (me, layouts) = (self.config.node, self.replicated.layouts());
        let stage = layouts.stage(me);
        let is_awaited = layouts.in_transition() && layouts.has_member(me) && stage < Some(Stage::Synced);
        let layout = layouts.current_name().filter(|_| is_awaited);
        let next = if stage.is_none() { Stage::Acked } else { Stage::Synced };
        let awaits_disk = layout.is_some_and(|layout| !self.disk.may_advance(layout, next));
        let missing = self.reports.values().map(|report| report.missing).sum();
        let refusals = self.stats.entries_without_room + self.stats.stored_failures;
        self.healer.stall.observe(layout.map(|layout| Position { layout, stage, missing }), refusals, awaits_disk, now);
    }

    /// The step that is due. The safety rules derive rings, so a lasting obstacle is not checked at each tick.
    fn next_step(&mut self, version: Version, now: Mono) -> Result<Option<Step>, Obstacle> {
        let inputs = (self.replicated.digest(), self.membership.up().len());
        if let Some(((obstacle, _), (checked, at))) = self.healer.obstacle.as_ref().zip(self.healer.checked)
            && checked == inputs
            && now.since(at) < RECHECK_EVERY
        {
            return Err(obstacle.clone());
        }
        self.healer.checked = Some((inputs, now));
        self.with_situation(now, |situation| situation.next_step(version))
    }

    /// Publishes this node's report, if that has changed.
    pub(super) fn report(&mut self, stopped: bool, vote: Option<Vote>) {
        let me = self.config.node;
        let last = self.replicated.healing().reports.get(&me).filter(|it| it.incarnation == self.incarnation);
        let capacity = if self.healer.stall.duration().is_some() { 0 } else { self.stats.unevictable_limit_bytes };
        let report = NodeReport {
            incarnation: self.incarnation,
            number: last.map_or(0, |last| last.number),
            stopped: stopped || last.is_some_and(|last| last.stopped),
            fences: self.config.healing.when_cut_off == WhenCutOff::Fence,
            capacity: steady(last.map(|last| last.capacity), capacity),
            vote,
        };
        let is_superseded =
            self.replicated.healing().reports.get(&me).is_some_and(|it| it.incarnation > self.incarnation);
        if last != Some(&report) && !is_superseded {
            let report = NodeReport { number: report.number + 1, ..report };
            self.unsent |= self.replicated.update_healing(|healing| drop(healing.reports.insert(me, report)));
        }
    }

    /// This node's vote, if a step is near. Each change of a vote goes to all nodes, so a short outage causes none.
    fn vote(&self, now: Mono) -> Option<Vote> {
        let (me, layouts, stats) = (self.config.node, self.replicated.layouts(), &self.stats);
        let overdue = |node: NodeId| {
            let time = self.absences.down_for(node, now).unwrap_or_default();
            let (config, is_filling) = (&self.config, self.is_filling_with_garbage());
            (node, healing::overdue(&config.healing, config.cluster.manual_layout, is_filling, time))
        };
        let down: BTreeMap<_, _> = self.with_situation(now, |it| it.down()).into_iter().map(overdue).collect();
        let changes = layouts.in_transition() || self.differs_since.is_some();
        let is_near =
            |vote: &BTreeMap<_, _>| vote.values().any(|it: &Overdue| it.replace || it.remove || it.skip && changes);
        let is_asked = || {
            self.with_situation(now, |it| {
                it.live().any(|node| node != me && it.vote(node).is_some_and(|it| is_near(&it.down)))
            })
        };
        let is_wanted = !down.is_empty() && (is_near(&down) || is_asked());
        if !layouts.has_member(me) || !is_wanted && !self.with_situation(now, |it| it.has_stalled_member()) {
            return None;
        }
        let receives = layouts.in_transition() && layouts.stage(me) < Some(Stage::Synced);
        let is_new = layouts.active().first().is_some_and(|oldest| oldest.member(me).is_none());
        let has_all = receives || stats.partitions_warming_in_use == 0;
        // Trees with a number of copies that no namespace has may wait for a dead owner forever, and hold no data.
        let lacks_only_unused = self.vote_state.shards_know_of_resync(now)
            && stats.partitions_ready + stats.partitions_warming == self.trees_owned()
            && stats.partitions_warming_in_use == 0;
        let is_ready = self.vote_state.state() == ReplicaState::Ready && has_all || lacks_only_unused;
        let partitions: u64 = self.reports.values().map(|report| u64::from(report.partitions)).sum();
        let last = self.replicated.report(me).and_then(|report| report.vote.as_ref());
        Some(Vote {
            layout: layouts.current_name()?,
            down,
            is_in_sync: self.rejoin.is_idle() && (is_ready || receives && is_new),
            partition_bytes: steady(last.map(|it| it.partition_bytes), stats.unevictable_bytes / partitions.max(1)),
            is_quota_near: stats.quotas_nearly_full > 0,
        })
    }

    fn note_obstacle(&mut self, obstacle: Option<Obstacle>, now: Mono, out: &mut dyn NodeOutbox) {
        let since = self.healer.obstacle.as_ref().map_or(now, |(_, since)| *since);
        let lasting = obstacle.as_ref().filter(|_| now.since(since) >= REPORT_AFTER);
        self.healer.waits_for = lasting.map(|_| self.with_situation(now, |it| it.down())).unwrap_or_default();
        let waits = lasting.map(|it| it.describe(&self.healer.waits_for, |it| self.facts().name_of(it)));
        if let Some(reason) = waits.clone().filter(|_| waits != self.healer.waits) {
            out.event(NodeEvent::HealingWaits { reason });
        }
        (self.healer.obstacle, self.healer.waits) = (obstacle.map(|obstacle| (obstacle, since)), waits);
    }

    fn take_step(&mut self, step: Step, now: Now, out: &mut dyn NodeOutbox) {
        let Step { removed, roles, layout, skipped, may_have_acked, is_revision } = step;
        let name_of = |node| self.facts().name_of(node);
        let removals = removed
            .iter()
            .map(|(node, heir)| (*node, heir.map_or(HealingStep::Removed, |it| HealingStep::Replaced(name_of(it)))));
        let steps: Vec<_> = removals.chain(skipped.iter().map(|node| (*node, HealingStep::Skipped))).collect();
        self.unsent |= self.replicated.update(|known, _| known.join(&roles));
        self.propose(layout);
        self.unsent |=
            self.replicated.update(|_, layouts| skipped.iter().filter(|node| layouts.skip(**node)).count() > 0);
        self.healer.has_stepped_back |= is_revision && !self.replicated.layouts().has_member(self.config.node);
        let epoch = self.replicated.layout().map_or(0, |layout| layout.epoch);
        for (node, step) in steps {
            self.note_absence(
                node,
                Absence { missed: epoch, acked_alone: if may_have_acked { epoch } else { 0 }, ..Absence::default() },
                now,
            );
            self.announce_step(node, step, out);
        }
        self.differs_since = None;
    }

    fn announce_step(&mut self, node: NodeId, step: HealingStep, out: &mut dyn NodeOutbox) {
        self.healer.steps += 1;
        out.event(NodeEvent::Healed { node, name: self.facts().name_of(node), step });
    }

    /// Removes nodes that own nothing and stay down: joiners that have died, and nodes that stopped while they left.
    fn dismiss_outsiders(&mut self, version: Version, now: Mono, out: &mut dyn NodeOutbox) {
        let (layouts, remove_after) = (self.replicated.layouts(), self.config.healing.remove_after);
        let outsiders = self.replicated.roles().iter().filter(|(node, role)| {
            let delay = match role.state {
                RoleState::Active => remove_after,
                RoleState::Leaving if role.may_return => Some(healing::SKIP_AFTER),
                RoleState::Leaving | RoleState::Removed => None,
            };
            let is_overdue = delay.zip(self.absences.down_for(*node, now)).is_some_and(|(delay, down)| down >= delay);
            is_overdue && !layouts.has_member(*node)
        });
        for node in outsiders.map(|(node, _)| node).collect::<Vec<NodeId>>() {
            self.unsent |= self.replicated.update(|roles, _| healing::dismiss(roles, node, None, version));
            self.announce_step(node, HealingStep::Removed, out);
        }
    }

    /// Records that a layout change goes on without `node`. `news` has the epochs.
    pub(super) fn note_absence(&mut self, node: NodeId, news: Absence, now: Now) {
        let known = self.replicated.healing().absence(node);
        // The node reached other members at each of these times.
        let started = self.replicated.features().announced(node).map(|said| said.incarnation);
        let seen = [started, self.replicated.life(node), self.healer.went_down.get(&node).copied()];
        let at = Hlc::at(self.clock.wall(now));
        let since = Hlc::at(seen.into_iter().flatten().max().unwrap_or_default().min(at).wall() - CUT_MARGIN);
        let opened = if known.is_open() { known.opened } else { known.returned };
        let news = Absence { opened, first: news.missed, since, at, ..news };
        self.unsent |= self.replicated.update_healing(|healing| healing.absences.entry(node).or_default().join(&news));
    }

    /// As `note_absence`, for an operator's command. `is_abandoned`: the operator accepts the loss of the node's data.
    pub(super) fn note_command(&mut self, node: NodeId, epoch: u64, is_abandoned: bool, now: Now) {
        if !self.replicated.layouts().has_member(node) {
            return;
        }
        let unreachable = self.replicated.layouts().members().into_iter().filter(|it| !self.facts().is_up(*it)).count();
        let may_have_acked = self.with_situation(now.mono, |it| !(it.is_up)(node) && it.are_quorum(unreachable));
        let epoch_if = |holds| if holds { epoch } else { 0 };
        let (abandoned, acked_alone) = (epoch_if(is_abandoned), epoch_if(may_have_acked));
        self.note_absence(node, Absence { missed: epoch, abandoned, acked_alone, ..Absence::default() }, now);
    }

    /// Checks whether a transition to `next` can go on without the members that are down.
    pub(super) fn may_skip_dead(&self, next: &Layout, now: Mono) -> bool {
        self.with_situation(now, |situation| situation.check_commit(next).is_ok())
    }

    /// Lets tombstones go that were kept for a node which is no member any more. They stay while that node may have
    /// the only copy of a write, unless memory is short.
    fn end_holds(&mut self, now: Now) {
        let (layouts, wall) = (self.replicated.layouts(), self.clock.wall(now));
        let ends = |(node, absence): &(&NodeId, &Absence)| {
            let is_needed = absence.may_have_acked_alone() && wall < absence.at.wall() + HOLD_MAX;
            absence.is_awaited() && !layouts.has_member(**node) && (!is_needed || self.stats.shards_with_garbage > 0)
        };
        let ended: Vec<NodeId> =
            self.replicated.healing().absences.iter().filter(ends).map(|(node, _)| *node).collect();
        for node in ended {
            self.update_absence(node, |absence| absence.lapsed = absence.missed);
        }
    }

    /// Applies `change` to the absence of `node`, if there is one.
    pub(super) fn update_absence(&mut self, node: NodeId, change: impl FnOnce(&mut Absence)) {
        self.unsent |= self.replicated.update_healing(|healing| healing.absences.get_mut(&node).map_or((), change));
    }

    /// Raises the mesh's bound on the garbage that was collected early, because this node's shards are collecting.
    pub(super) fn note_early_collection(&mut self, now: Now) {
        let wall = self.clock.wall(now);
        if self.clock_watch.fence().is_none()
            && self.replicated.healing().collected_early.wall() < wall + COLLECTED_AHEAD / 5
        {
            self.unsent |= self.replicated.update_healing(|it| it.collected_early = Hlc::at(wall + COLLECTED_AHEAD));
        }
    }
}

/// `last`, unless `now` differs from it by more than a twentieth.
fn steady(last: Option<u64>, now: u64) -> u64 {
    last.filter(|last| last.abs_diff(now) <= now / 20).unwrap_or(now)
}
