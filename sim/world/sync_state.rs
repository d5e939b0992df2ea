//! Tracks syncing replicas: gives shard statistics to the control plane, and sync progress to the checkers.
//!
//! The real driver reports statistics every second. Here that happens at the control plane's timeouts, and at each of
//! them while the node syncs or has a disk. The history records when a node becomes Ready, and when a new node has
//! received its partitions. From then on the node must have its data.

use crate::scenario::Site;
use crate::time::MS;
use crate::world::Cluster;
use crate::world::process::Process;
use meshwork_core::{id::PartitionId, input::NodeInput, stats::ShardStats, view::View, wire::peer::ReplicaState};
use std::sync::Arc;

fn is_syncing(state: ReplicaState) -> bool {
    matches!(state, ReplicaState::Syncing | ReplicaState::SloppyOnly)
}

impl Process {
    /// The state of its copy of a tree.
    pub(crate) fn copy_state(&self, tree: (u8, PartitionId)) -> ReplicaState {
        let shard = &self.shards[usize::from(tree.1.0) % self.shards.len()];
        shard.replica_state(tree)
    }
}

impl Cluster<'_> {
    /// Handles the node's timer. The node first gets the statistics of its shards.
    pub(crate) fn node_due(&mut self, process: u32) {
        let running = &mut self.processes[process as usize];
        if is_syncing(running.view.state) || self.plan.config.durable || running.stats_at <= self.at {
            running.stats_at = self.at + 1_000 * MS;
            let mut sum = ShardStats::default();
            running.shards.iter().for_each(|shard| sum.add(&shard.stats()));
            self.node_input(process, NodeInput::Stats(sum));
            let running = &self.processes[process as usize];
            if running.node.has_resynced() {
                self.machines[usize::from(running.machine)].disk.lost_power = false;
            }
        }
        self.witness_resync(process);
        self.node_call(process, |node, now, out| node.handle_timeout(now, out));
    }

    /// A process publishes `view`.
    pub(crate) fn note_view(&mut self, process: u32, view: &Arc<View>) {
        let running = &self.processes[process as usize];
        // When the older layout retires, a node that joined with the newer one has received all its partitions.
        let retired = running.view.other_layout.is_some() && view.other_layout.is_none();
        let moved = || retired && running.shards.iter().all(|shard| shard.syncing().len() == 0);
        if view.state == ReplicaState::Ready && (is_syncing(running.view.state) || moved()) {
            self.record_fault(format!("ready is p{process}"));
            self.witness_ready(process);
        }
        self.processes[process as usize].view = Arc::clone(view);
    }

    /// Reports to the observer which trees of a shard are syncing.
    pub(crate) fn note_syncing(&mut self, site: Site) {
        let shard = &self.processes[site.process as usize].shards[usize::from(site.shard)];
        if self.observer.has_syncing_changed(site, shard.syncing()) {
            self.observer.on_syncing(site, self.processes[site.process as usize].has_lost_nothing, shard.syncing());
        }
    }
}
