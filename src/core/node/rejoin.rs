//! Finds out that layout changes went on without this node, and runs its return (control/healing/README.md, "A node
//! returns"). `control::rejoin` has the steps.
//!
//! The other members record the layouts that a node misses in its `Absence`. There is no such record after two meshes
//! have merged, or for a node that the mesh has forgotten. The node then compares the layouts that it knew with the new
//! ones.

use super::Node;
use crate::{
    control::healing,
    control::rejoin::{PendingReset, Progress, RejoinStep},
    features::is_never,
    outbox::{NodeEvent, NodeOutbox},
    ring::{LayoutName, Role, RoleState, Stage},
    time::Now,
    value::{Hlc, Version},
    view::AbsenceView,
    wire::healing::Absence,
};

impl Node {
    /// Begins a catch-up or a data reset if one is due. Call it while the rings are still those of `before`: the oldest
    /// and the newest layout that this node knew.
    pub(super) fn notice_absence(
        &mut self,
        before: Option<(LayoutName, LayoutName)>,
        now: Now,
        out: &mut dyn NodeOutbox,
    ) {
        let absence = self.replicated.healing().absence(self.config.node);
        if absence.is_open() {
            self.follow_absence(&absence, before, now, out);
        } else if let Some((oldest, newest)) = before.filter(|_| !self.is_banned()) {
            self.compare_layouts(oldest, newest, out);
        }
    }

    /// Whether an operator has removed this node.
    pub(super) fn is_banned(&self) -> bool {
        self.replicated.roles().get(self.config.node).is_some_and(Role::is_banned)
    }

    fn follow_absence(
        &mut self,
        absence: &Absence,
        before: Option<(LayoutName, LayoutName)>,
        now: Now,
        out: &mut dyn NodeOutbox,
    ) {
        let layouts = self.replicated.layouts();
        let Some(base) = layouts.names().first().copied().filter(|_| !self.rejoin.is_resetting()) else { return };
        if self.is_banned() || absence.is_lapsed() || !layouts.has_member(self.config.node) {
            let must_keep =
                absence.may_have_acked_alone() && absence.abandoned <= absence.returned && !self.is_banned();
            return self.begin_reset(
                base,
                PendingReset { since: Some(absence.since), is_foreign: false, must_keep },
                out,
            );
        }
        let has_moved = before.is_some_and(|(oldest, _)| oldest != base);
        if !has_moved && (base.epoch < absence.missed || self.caught_up_with == Some(base)) {
            return;
        }
        // A node that has followed the whole transition knows which of its copies are complete.
        if has_moved && (before.is_some_and(|(_, newest)| newest != base) || absence.abandoned > absence.returned) {
            self.resyncs += 1;
            self.vote_state.resync(now.mono);
        }
        self.caught_up_with = Some(base);
        self.rejoin.begin_catch_up(absence.since, false, absence.missed.min(base.epoch));
    }

    /// Decides from the layouts alone whether other members went on without this node.
    fn compare_layouts(&mut self, oldest: LayoutName, newest: LayoutName, out: &mut dyn NodeOutbox) {
        let (me, layouts) = (self.config.node, self.replicated.layouts());
        let Some((base, current)) = layouts.names().first().copied().zip(layouts.current_name()) else { return };
        let is_news = (oldest, newest) != (base, current) || layouts.is_given_up(me) || layouts.skipped().contains(&me);
        if !is_news || !self.rings().any(|ring| ring.index_of(me).is_some()) {
            return;
        }
        let is_merged = !layouts.in_transition() && !layouts.is_complete(self.replicated.roles());
        let is_skipped = layouts.skipped().contains(&me) && !self.has_part_in(current);
        let is_given_up = layouts.is_given_up(me)
            && !self.has_part_in(base)
            && if is_merged {
                // The members that had reached one of the two merged layouts have not lost their data.
                oldest.epoch + 1 < base.epoch && self.settled.is_none_or(|it| it.epoch + 1 < base.epoch)
            } else {
                oldest != base
            };
        let has_missed = newest.epoch <= base.epoch && !layouts.names().contains(&newest);
        let is_member = layouts.has_member(me);
        let since = Some(Hlc::default());
        if is_skipped {
            self.begin_reset(current, PendingReset { since, ..PendingReset::default() }, out);
        } else if is_given_up || has_missed && !(is_merged && is_member) {
            let is_foreign = !is_given_up && self.is_of_another_mesh();
            self.begin_reset(base, PendingReset { since, is_foreign, must_keep: false }, out);
        } else if base != oldest && base != newest && !self.has_part_in(base) {
            // The layout of this node's data was merged with another one.
            let is_foreign = is_merged && base.epoch == oldest.epoch + 1 || self.is_of_another_mesh();
            self.rejoin.begin_catch_up(Hlc::default(), is_foreign, 0);
        }
    }

    /// Whether this node's rings belong to another mesh than the oldest active layout, so that they never shared a key.
    /// A node that the mesh has forgotten would look the same.
    fn is_of_another_mesh(&self) -> bool {
        let forgotten = self.replicated.features().forgotten();
        let Some(base) = self.replicated.layouts().active().first() else { return false };
        let own = self.rings().min_by_key(|ring| ring.name()).map(|ring| ring.shares()).unwrap_or_default();
        let shares_a_member = own.iter().any(|(node, share)| *share > 0 && base.member(*node).is_some());
        !shares_a_member && (is_never(&forgotten) || self.founded_at > forgotten)
    }

    /// Whether this node's data is current for `layout`: it has reached that layout, or has made up for missing it.
    fn has_part_in(&self, layout: LayoutName) -> bool {
        let absence = self.replicated.healing().absence(self.config.node);
        self.settled == Some(layout) || self.reset_for == Some(layout) || absence.returned >= layout.epoch
    }

    fn begin_reset(&mut self, passed: LayoutName, reset: PendingReset, out: &mut dyn NodeOutbox) {
        self.reset_for = Some(passed);
        // An old copy of a disk hands back nothing, whatever else has happened.
        if self.rejoin.pending_reset().is_none_or(|pending| pending.since.is_some()) {
            self.rejoin.begin_reset(reset);
            out.event(NodeEvent::PassedBy { epoch: passed.epoch });
        }
    }

    /// Takes the steps of the return that are due.
    pub(super) fn advance_rejoin(&mut self, now: Now, out: &mut dyn NodeOutbox) {
        let me = self.config.node;
        let absence = self.replicated.healing().absence(me);
        let newest = self.replicated.layouts().current_name();
        if absence.seen < absence.missed && self.all_shards(|report| Some(report.newest) == newest) {
            self.update_absence(me, |absence| absence.seen = absence.missed);
        }
        while !self.rejoin.is_idle()
            && let Some(step) = self.rejoin.advance(self.rejoin_progress(), now.mono)
        {
            match step {
                RejoinStep::CaughtUp { epoch, refused } => {
                    self.update_absence(me, |absence| absence.returned = absence.returned.max(epoch));
                    if epoch > 0 || refused > 0 {
                        out.event(NodeEvent::HandedBack { refused, set_aside: self.set_aside(), waits: false });
                    }
                }
                RejoinStep::HandedBack { refused, waits } => {
                    out.event(NodeEvent::HandedBack { refused, set_aside: self.set_aside(), waits });
                }
                // The operator may still want the data of a node that is about to stop.
                RejoinStep::Reset if self.is_banned() => {
                    self.rejoin = Default::default();
                    self.update_absence(me, |absence| absence.returned = absence.missed);
                }
                RejoinStep::Reset => {
                    self.resets += 1;
                    (self.stage_reached, self.settled) = (None, None);
                    self.vote_state.resync(now.mono);
                }
                RejoinStep::Dropped => self.end_absence(),
            }
        }
        self.stay_outside(now);
    }

    fn rejoin_progress(&self) -> Progress {
        let layouts = self.replicated.layouts();
        let number = self.rejoin.handback().map(|handback| handback.number);
        let is_handed_back = self.all_shards(|report| Some(report.handed_back.number) == number);
        let refused = self.reports.values().map(|report| report.handed_back.refused).sum();
        let may_wait = self.config.disk && !self.is_banned();
        Progress {
            refused: is_handed_back.then_some(refused),
            lacks_files: may_wait && self.set_aside() < refused,
            is_dropped: self.all_shards(|report| report.resets == self.resets),
            has_layout: layouts.current_name().is_some_and(|newest| self.disk.may_advance(newest, Stage::Acked)),
            is_stored: self.disk.has_reset(self.resets),
            is_member: layouts.has_member(self.config.node),
        }
    }

    /// The refused values of the last handback that are in files.
    fn set_aside(&self) -> u64 {
        self.reports.values().map(|report| report.handed_back.set_aside).sum()
    }

    /// After a data reset, only a transition that is still running can have gone on without this node.
    fn end_absence(&mut self) {
        let (me, layouts) = (self.config.node, self.replicated.layouts());
        let base = layouts.names().first().filter(|_| layouts.has_member(me)).map_or(u64::MAX, |base| base.epoch);
        self.update_absence(me, |it| it.returned = it.returned.max(it.lapsed).max(it.missed.min(base)));
    }

    /// Keeps a node out of the next layout while it resets its data, because that layout would wait for it.
    fn stay_outside(&mut self, now: Now) {
        let me = self.config.node;
        let is_joining = || {
            let is_active = self.own_state() == Some(RoleState::Active);
            is_active && self.replicated.layout().is_some() && !self.replicated.layouts().has_member(me)
        };
        if self.rejoin.handback().is_some() && self.rejoin.is_resetting() && is_joining() {
            let version = Version { hlc: Hlc::at(self.clock.wall(now)), actor: self.config.actor };
            self.unsent |= self.replicated.update(|roles, _| healing::dismiss(roles, me, None, version));
        }
    }

    /// The part of the view that concerns absences.
    pub(super) fn absence_view(&self) -> AbsenceView {
        let healing = self.replicated.healing();
        let awaited = healing.absences.iter().filter(|(_, absence)| absence.is_awaited());
        let skipped = self.replicated.layouts().skipped().iter().copied();
        AbsenceView {
            abandoned: skipped.filter(|node| self.facts().is_abandoned(*node)).collect(),
            awaited: awaited.map(|(node, _)| *node).collect(),
            collected_early: healing.collected_early,
            handback: self.rejoin.handback(),
            is_withdrawn: self.rejoin.is_resetting(),
            keeps_unowned: !self.rejoin.is_idle() || healing.absence(self.config.node).is_open(),
            resyncs: self.resyncs,
        }
    }
}
