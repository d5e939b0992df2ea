//! Stops a process in the steps of the node's driver, and handles the stop notices of others.
//!
//! A step that takes too long ends with a crash, as it does when `node.drain` has passed.

use crate::checkers::observer::ObservedInput;
use crate::scenario::Site;
use crate::time::{MS, Time};
use crate::world::Cluster;
use crate::world::Process;
use crate::world::network::LinkState;
use bytes::BytesMut;
use meshwork_core::{
    id::NodeId,
    shard::Shard,
    wire::{peer::PeerMessage, stop::StopNotice},
};

const POLL_EVERY: Time = 5 * MS;
/// How long the node forwards requests after it has announced its stop.
const ANNOUNCE_WITHIN: Time = 250 * MS;
/// How long the last frames may take before the process ends.
const FINISH_WITHIN: Time = 50 * MS;
/// The longest stop.
const DRAIN: Time = 1_000 * MS;
/// A link that has ended may have lost a reply, for which a peer waits this long.
const REPLIES_LOST_FOR: Time = 1_000 * MS;

/// How far a stopping process is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It completes the requests that it coordinates.
    Resigned,
    /// It has told the others, and completes the requests that it has forwarded.
    Announced,
    /// It runs nothing more.
    Drained,
}

/// The graceful stop of a process.
#[derive(Clone, Copy, Debug)]
pub(super) struct GracefulStop {
    stage: Stage,
    until: Time,
}

impl Cluster<'_> {
    /// Takes the next step in the stop of a process. Returns the delay until the following one; `None`: kill it now.
    pub(super) fn stop_gracefully(&mut self, process: u32) -> Option<Time> {
        let running = &mut self.processes[process as usize];
        if running.paused_until > self.at {
            return None;
        }
        let Some(GracefulStop { stage, until }) = running.stop else {
            running.shards.iter_mut().for_each(Shard::resign);
            running.stop = Some(GracefulStop { stage: Stage::Resigned, until: self.at + DRAIN });
            return running.shards.iter().any(Shard::has_live_peer).then_some(0);
        };
        let is_coordinating = running.shards.iter().any(Shard::is_coordinating);
        let (stage, delay) = match stage {
            _ if self.at > until => return None,
            Stage::Drained => return None,
            _ if is_coordinating => return Some(POLL_EVERY),
            Stage::Resigned => {
                self.node_call(process, |node, now, out| node.stop(now, out));
                self.send_stop_notice(process, StopNotice::Resigned);
                (Stage::Announced, ANNOUNCE_WITHIN)
            }
            Stage::Announced if running.shards.iter().any(|shard| shard.stats().in_flight > 0) => {
                return Some(POLL_EVERY);
            }
            Stage::Announced => {
                if running.dials.is_empty() && running.replies_lost_until <= self.at {
                    self.send_stop_notice(process, StopNotice::Drained);
                }
                self.pause(process, Time::MAX);
                (Stage::Drained, FINISH_WITHIN)
            }
        };
        self.processes[process as usize].stop = Some(GracefulStop { stage, until });
        Some(delay)
    }

    fn send_stop_notice(&mut self, process: u32, notice: StopNotice) {
        let mut frame = BytesMut::new();
        PeerMessage::ForwardReply(notice.reply()).encode(&mut frame);
        for link in self.network.of_machine(self.processes[process as usize].machine) {
            let made = &self.network.links[link as usize];
            let end = made.ends.iter().position(|site| site.process == process);
            if let Some(end) = end.filter(|_| made.state == LinkState::Open)
                && (notice != StopNotice::Drained || self.sends_only_to(process, made.ends[1 - end].process))
            {
                self.transmit(link, end, frame.to_vec());
            }
        }
    }

    /// Whether all that `process` sends to the node of `peer` goes to that process. The node's driver keeps no links to
    /// two processes of one node: it closes those to the older one, which so learns that replies may be lost.
    fn sends_only_to(&self, process: u32, peer: u32) -> bool {
        let (links, node) = (&self.processes[process as usize].links, self.processes[peer as usize].node_id);
        let mut to_node = links.iter().filter(|((to, ..), _)| *to == node);
        to_node.all(|(_, link)| self.network.links[*link as usize].ends.iter().any(|site| site.process == peer))
    }

    /// A shard reads the notice of `node` on a link.
    pub(super) fn on_stop_notice(&mut self, site: Site, node: NodeId, link: u32, notice: StopNotice) {
        self.observer.probe("a peer announced its stop");
        self.network.links[link as usize].is_drained |= notice == StopNotice::Drained;
        self.shard_call(site, &ObservedInput::Other, |shard, now, _| shard.on_peer_resigned(now, node));
    }

    /// A shard has lost a link to `node`. After the last one it may know that its unanswered requests did not run.
    pub(super) fn on_link_end(&mut self, site: Site, node: NodeId, link: u32, is_last: bool) {
        // A drained link to an earlier process may have taken replies for the next one (`register_link`).
        let ends = self.network.links[link as usize].ends;
        let is_successor = |(running, number): (&Process, u32)| {
            running.alive && running.node_id == node && ends.iter().all(|end| end.process != number)
        };
        let has_successor = self.processes.iter().zip(0..).any(is_successor);
        let process = &mut self.processes[site.process as usize];
        if !self.network.links[link as usize].is_drained || has_successor {
            process.replies_lost_until = self.at + REPLIES_LOST_FOR;
        } else if is_last && process.replies_lost_until <= self.at {
            // The node's next process must not get requests whose callers are about to retry them.
            for (_, dial) in process.dials.iter().filter(|((_, _, own), _)| *own == site.shard) {
                self.network.links[*dial as usize].pending.retain(|(meant, _)| *meant != node);
            }
            self.observer.probe("the last link to a drained peer ended");
            self.shard_call(site, &ObservedInput::Other, |shard, now, out| shard.on_peer_drained(now, node, out));
        }
    }
}
