//! Handles the output of control planes: views reach the shards delayed but in order, and node events become probes.

use crate::checkers::Invariant;
use crate::record::facts::{Condition, Fact};
use crate::record::history::Event as Recorded;
use crate::rng::{Purpose, below, draw};
use crate::scenario::Site;
use crate::world::{Cluster, Event};
use meshwork_core::{
    outbox::{HealingStep, NodeEvent},
    view::View,
    wire::peer::ReplicaState,
};
use std::sync::Arc;

impl Cluster<'_> {
    pub(crate) fn publish(&mut self, process: u32, view: Arc<View>) {
        self.observer.layouts.on_published(&view);
        // A node that is Ready at once in a first layout, after the boot, has bootstrapped again: all earlier layouts
        // were lost.
        let running = &self.processes[process as usize];
        if running.view.ring.is_none()
            && view.ring.as_ref().is_some_and(|ring| ring.name().epoch == 1)
            && view.state == ReplicaState::Ready
            && self.chaos_from > 0
        {
            self.observer.probe("mesh founded anew");
            self.recorded.push(Recorded::Founded { t: self.at / 1_000 });
        }
        let dropped = view.resets > running.view.resets;
        let machine = running.machine;
        self.witness_view(process, &view);
        self.note_view(process, &view);
        if dropped {
            self.record_fault(format!("disk of machine {machine} is lost by p{process}"));
            self.record(Fact::began(Condition::DiskLost, machine));
            self.processes[process as usize].has_lost_nothing = false;
        }
        // Clients derive the ring from this layout, so it must be the one that the node routes by.
        let routing = self.processes[process as usize].node.routing().map(|routing| routing.layout.name());
        if let (Some(ring), Some(layout)) = (view.ring.as_ref(), routing)
            && ring.name() != layout
        {
            let (at, name) = (self.at, ring.name());
            self.observer.report_violation(
                Invariant::S20,
                at,
                format!("p{process} routes by {name} and tells clients {layout}"),
            );
        }
        let shards = self.processes[process as usize].shards.len() as u16;
        for shard in 0..shards {
            let most = self.plan.config.view_delay_us * 1_000;
            let delay = below(
                draw(self.plan.seed, Purpose::Process, &[u64::from(process), u64::from(shard), self.at]),
                most + 1,
            );
            // Views reach a shard in order.
            let last = &mut self.processes[process as usize].views_at[usize::from(shard)];
            *last = (self.at + delay).max(*last + 1);
            let at = *last;
            self.push(at, Event::View { site: Site { process, shard }, view: Arc::clone(&view) });
        }
    }

    pub(crate) fn on_node_event(&mut self, process: u32, event: &NodeEvent) {
        self.observer.probe(match event {
            NodeEvent::MemberUp { .. } => "member up",
            NodeEvent::MemberDown { .. } => "member down",
            NodeEvent::LayoutAdopted { .. } => "layout adopted",
            NodeEvent::LayoutRetired { .. } => "layout retired",
            NodeEvent::Fenced(Some(_)) => "node fenced",
            NodeEvent::Fenced(None) => "node unfenced",
            NodeEvent::PassedOver(Some(_)) => "a slow or half-reachable node was passed over",
            NodeEvent::PassedOver(None) => "a node that was passed over decides again",
            NodeEvent::PassedBy { .. } => "a node was passed by",
            NodeEvent::Healed { step: HealingStep::Removed, .. } => "a dead member was removed",
            NodeEvent::Healed { step: HealingStep::Replaced(_), .. } => "a dead member was replaced",
            NodeEvent::Healed { step: HealingStep::Skipped, .. } => "a layout change went on without a member",
            NodeEvent::HealingWaits { .. } => "self-healing waited",
            NodeEvent::HandedBack { .. } => "a returning node handed back its entries",
            NodeEvent::Copied { .. } => "a clone was reported",
            NodeEvent::RestoredTooOld { .. } => "an older disk was dropped",
            NodeEvent::Refused { .. } => "node refused somebody",
            NodeEvent::MustStop { .. } => "node must stop",
        });
        if let NodeEvent::LayoutAdopted { members, .. } = event
            && *members < self.fewest_members
        {
            self.fewest_members = *members;
            self.record_fault(format!("layout of {members} members"));
            self.record(Fact::Shrunk { members: *members });
        }
        if let NodeEvent::Healed { node, step, .. } = event {
            self.on_healing_step(process, *node, step);
        }
        if let NodeEvent::MustStop { .. } = event {
            self.processes[process as usize].stopping = true;
        }
        let (machine, at) = (self.processes[process as usize].machine, self.at);
        if let Some(timeline) = &mut self.timeline {
            timeline.note(at, Some(machine), &format!("{event:?}"));
        }
    }
}
