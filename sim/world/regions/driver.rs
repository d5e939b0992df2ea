//! The side of one mesh: it collects the outputs that leave the mesh, and passes the inputs of links to its shards.

use crate::checkers::observer::ObservedInput;
use crate::scenario::Site;
use crate::world::Cluster;
use meshwork_core::{
    id::PartitionId,
    input::{NodeInput, ShardInput},
    region::{RegionCommand, RegionId, RegionInput, RegionReport, RegionStatus},
    wire::peer::ReplicaState,
};

/// A `RegionCommand` that owns its bytes.
#[derive(Debug)]
pub enum Command {
    /// A frame for the outgoing link.
    Send(RegionId, Vec<u8>),
    /// A frame for this incoming link.
    Answer(u64, Vec<u8>),
    /// Closes the outgoing link.
    Redial(RegionId),
    /// An import has changed a key.
    Imported,
    /// Timestamps for the control plane.
    Report(RegionReport),
}

impl From<&RegionCommand<'_>> for Command {
    fn from(command: &RegionCommand<'_>) -> Self {
        match *command {
            RegionCommand::Send { region, frame } => Self::Send(region, frame.to_vec()),
            RegionCommand::Answer { link, frame } => Self::Answer(link, frame.to_vec()),
            RegionCommand::Redial(region) => Self::Redial(region),
            RegionCommand::Imported { .. } => Self::Imported,
            RegionCommand::Report(report) => Self::Report(report),
        }
    }
}

/// An event of one mesh that concerns the run of all regions.
#[derive(Debug)]
pub(crate) enum Output {
    /// A shard's command.
    Command(Site, Command),
    /// The reply to a request of `regions::clients`.
    Reply(Vec<u8>),
    /// A process dies. Before that, the mesh `was_whole`.
    Death { was_whole: bool },
}

/// The state of a mesh that is one of several regions.
#[derive(Debug, Default)]
pub(crate) struct RegionDriver {
    pub(crate) outputs: Vec<Output>,
    pub(crate) backlog_max: Option<u64>,
}

impl Cluster<'_> {
    /// Passes an output on, if the mesh is a region.
    pub(crate) fn tell_regions(&mut self, output: Output) {
        if let Some(driver) = &mut self.region {
            driver.outputs.push(output);
        }
    }

    pub(super) fn link_input(&mut self, site: Site, input: RegionInput<'_>) {
        self.shard_call(site, &ObservedInput::Other, |shard, now, out| {
            shard.handle(now, ShardInput::Region(input), out);
        });
    }

    pub(super) fn region_report(&mut self, process: u32, report: RegionReport) {
        if self.processes[process as usize].alive {
            self.node_input(process, NodeInput::Region(report));
        }
    }

    /// Whether every machine runs a node with ready copies, under one layout.
    pub(crate) fn is_whole(&self) -> bool {
        let is_ready = |process: u32| {
            let running = &self.processes[process as usize];
            let Some(ring) = &running.view.ring else { return false };
            // A restarted node without partitions has nothing to compare, and stays syncing.
            let owns = |me| (0..ring.partitions()).any(|partition| ring.owners(PartitionId(partition)).contains(&me));
            running.view.other_layout.is_none()
                && (running.view.state == ReplicaState::Ready || !ring.index_of(running.node_id).is_some_and(owns))
                && running.shards.iter().all(|shard| shard.syncing().len() == 0)
        };
        self.machines.iter().all(|machine| machine.process.is_some_and(is_ready))
    }

    /// The status of the mesh's links, as `meshwork region status` merges it.
    pub(super) fn region_status(&self) -> Vec<RegionStatus> {
        let mut all = Vec::new();
        for process in self.live() {
            for shard in &self.processes[process as usize].shards {
                RegionStatus::merge(&mut all, &shard.region_status(self.now_of(process)));
            }
        }
        all
    }
}
