//! Changes of the region table: by an administrator, and by the heartbeats of other regions (region_links/README.md).
//!
//! The reports of the shards also drive the retirement of flush timestamps (`namespace::retirement`).

use super::Node;
use crate::{
    id::NamespaceId,
    limits::CLOCK_OFFSET_MAX,
    namespace::{
        Namespace, NamespaceTable,
        retirement::{Stage, Step},
    },
    region::{LinkStamps, RegionChange, RegionId, RegionReport},
    time::Now,
    value::{Hlc, Version},
};
use std::{collections::BTreeMap, convert::Infallible, time::Duration};

/// A timestamp retires this long after the last member has swept. The messages from before that are then rejected, and
/// no clock may be so far behind that a current message looks like one of them.
const MESSAGES_AGE: Duration = CLOCK_OFFSET_MAX.saturating_mul(2);

/// The last step that each shard has completed in each namespace, and its clock at that time.
#[derive(Debug, Default)]
pub(super) struct ShardSteps(BTreeMap<(NamespaceId, u16), (Step, Hlc)>);

impl ShardSteps {
    /// Notes a report. Returns the latest clock, if all `shards` have completed this step.
    fn note(&mut self, (namespace, shard): (NamespaceId, u16), step: Step, at: Hlc, shards: u16) -> Option<Hlc> {
        self.0.insert((namespace, shard), (step, at));
        let done_at = |shard| self.0.get(&(namespace, shard)).filter(|(done, _)| *done == step).map(|(_, at)| *at);
        latest((0..shards).map(done_at))
    }
}

/// The latest of these readings; `None` if one is missing.
fn latest(mut readings: impl Iterator<Item = Option<Hlc>>) -> Option<Hlc> {
    readings.try_fold(Hlc::default(), |latest, at| Some(latest.max(at?)))
}

impl Node {
    /// Links or removes a region; `false`: nothing had to change.
    ///
    /// # Errors
    /// A message for the operator. Nothing was changed.
    pub(super) fn change_region(&mut self, now: Now, change: RegionChange) -> Result<bool, String> {
        self.may_change(now)?;
        // A flush timestamp may be ahead of this clock, and must not pass for one from after the link.
        let marks = self.replicated.namespaces().all().map(|known| known.newest_mark());
        self.clock.raise(marks.max().unwrap_or_default(), now);
        let version = Version { hlc: self.clock.stamp(now), actor: self.config.actor };
        let changed = self.replicated.update_regions(|table| table.change(change, version))?;
        self.unsent |= changed;
        Ok(changed)
    }

    /// The regions that `namespace` names beside the `kept` ones.
    ///
    /// # Errors
    /// A message for the operator: such a region is not linked.
    pub(super) fn new_links(&self, kept: &[String], namespace: &Namespace) -> Result<Vec<RegionId>, String> {
        let linked = |name: String| match self.replicated.regions().get(RegionId::of(&name)) {
            Some(region) if region.name == name => Ok(RegionId::of(&name)),
            _ => Err(format!("there is no region {name:?}: link it with `meshwork region add {name}`")),
        };
        namespace.regions.iter().filter(|name| !kept.contains(name)).cloned().map(linked).collect()
    }

    /// Records that a namespace was linked to these regions, which starts a resync on both sides.
    pub(super) fn stamp_links(&mut self, namespace: NamespaceId, regions: &[RegionId], linked: Hlc) {
        // As in `change_region`.
        let linked = linked.max(self.replicated.namespaces().newest_mark(namespace).next());
        for region in regions {
            self.raise_stamps(*region, namespace, LinkStamps { linked, ..LinkStamps::default() });
        }
    }

    pub(super) fn on_region_report(&mut self, now: Now, report: RegionReport) {
        match report {
            RegionReport::Heard { region, namespace, flushed, resync, purge, merge_rules } => {
                self.raise_stamps(
                    region,
                    namespace,
                    LinkStamps { resync, purge, merge_rules, ..LinkStamps::default() },
                );
                self.adopt_flush(now, namespace, flushed);
            }
            RegionReport::LocalFlush { namespace, mark, crossed } => {
                self.update_flushes(|table| table.begin_retirement(namespace, mark, crossed));
            }
            RegionReport::StepDone { namespace, shard, step, at } => {
                let done_at = self.shard_steps.note((namespace, shard), step, at, self.config.shards);
                if let Some(at) = done_at.filter(|_| self.disk.may_ack(namespace, step)) {
                    self.complete_step(now, namespace, step, at);
                }
            }
        }
    }

    /// Acks a step of a retirement, and ends it if all members have.
    fn complete_step(&mut self, now: Now, namespace: NamespaceId, step: Step, at: Hlc) {
        let retirement = self.replicated.namespaces().retirement(namespace).filter(|it| it.running() == Some(step));
        let Some(retirement) = retirement else { return };
        let (me, members) = (self.config.node, self.replicated.layouts().members());
        if retirement.ack_of(me).is_none() {
            self.update_flushes(|table| table.retirement_mut(namespace).is_some_and(|it| it.ack(step, me, at)));
            return;
        }
        let Some(all_at) = latest(members.iter().map(|node| retirement.ack_of(*node))) else { return };
        if step.stage == Stage::Lower || self.clock.wall(now) > all_at.wall() + MESSAGES_AGE {
            let at = if step.stage == Stage::Lower { self.clock.stamp(now) } else { all_at };
            self.update_flushes(|table| table.retirement_mut(namespace).map(|it| it.advance(at)).is_some());
        }
    }

    /// Applies `change`, which returns whether it changed anything.
    fn update_flushes(&mut self, change: impl FnOnce(&mut NamespaceTable) -> bool) -> bool {
        let Ok(changed) = self.replicated.update_namespaces(|table| Ok::<_, Infallible>(change(table)));
        self.unsent |= changed;
        changed
    }

    /// Adopts the flush timestamp of another region.
    fn adopt_flush(&mut self, now: Now, namespace: NamespaceId, flushed: Hlc) {
        if self.update_flushes(|table| table.adopt_flush(namespace, flushed)) {
            // A region that was linked since the flush may have got flushed values from this one.
            let stamps = LinkStamps { flush_adopted: self.clock.stamp(now), ..LinkStamps::default() };
            let linked = self.replicated.namespaces().get(namespace).map_or_default(|it| it.regions.clone());
            linked.iter().for_each(|name| self.raise_stamps(RegionId::of(name), namespace, stamps));
        }
    }

    fn raise_stamps(&mut self, region: RegionId, namespace: NamespaceId, stamps: LinkStamps) {
        let Ok(changed) =
            self.replicated.update_regions(|table| Ok::<_, Infallible>(table.raise(region, namespace, stamps)));
        self.unsent |= changed;
    }
}
