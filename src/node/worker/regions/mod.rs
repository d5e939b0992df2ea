//! The driver's side of links to other regions (`meshwork_core::region`).
//!
//! These links are not in the table of `worker::links`, and their frames never reach `worker::inbound`. So a node of
//! another region can send region frames, and nothing else. All frames take the `bulk` stream, which keeps their order.
//!
//! - `table`: the links of one thread. `dial` and `accept` open them, and this file reads them.
//! - `path`: whether the frames of an outgoing link move, and its packet loss.
//! - `failure`: why a region cannot be reached, and the fix.
//! - `declare`: checks the settings of a region, and adds the regions of the configuration.
//! - `invitation`: links the mesh that presents an invitation.

pub(crate) mod accept;
pub(crate) mod declare;
pub(crate) mod dial;
mod failure;
pub(crate) mod invitation;
mod path;
pub(crate) mod table;

use crate::shared::message::WorkerMessage;
use crate::worker::outbox::Outbox;
use crate::worker::{STOP_CODE, VIOLATION_CODE, Worker, WorkerRef};
use failure::Failure;
use meshwork_core::{
    input::ShardInput,
    mesh_settings::KeyId,
    region::{RegionCommand, RegionId, RegionInput},
    time::Now,
    view::View,
    wire::{
        frame::{DecodeError, Decoder, FrameType, encode_unsupported},
        region::RegionFrame,
        watch::Changed,
    },
};
use meshwork_transport::{FrameReader, Link};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, ops::ControlFlow};

/// The dialer's first frame: an empty MessagePack map, to which a newer version may add fields.
const HELLO: &[u8] = &[0x80];

/// The answer to `HELLO`. A refusal closes the link with its reason instead.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct RegionWelcome {
    /// The address that the answering shard advertises. If the dialer has used another, a relay is between them.
    address: Option<SocketAddr>,
    /// The live nodes of the mesh.
    nodes: Vec<RegionNode>,
    /// The revoked keys of its former nodes.
    revoked: Vec<KeyId>,
}

/// A node of another region.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct RegionNode {
    /// The address of its shard 0.
    address: SocketAddr,
    shards: u16,
}

/// A link, as the task that reads it knows it.
#[derive(Clone, Copy, Debug)]
struct RegionLinkId {
    region: RegionId,
    /// Unique within the thread.
    serial: u64,
    is_outgoing: bool,
}

impl Outbox {
    /// Carries out a command of the shard.
    pub(crate) fn on_region_command(&mut self, command: &RegionCommand<'_>) {
        match *command {
            RegionCommand::Send { region, frame } => self.regions.send(region, frame),
            RegionCommand::Answer { link, frame } => self.regions.answer(link, frame),
            RegionCommand::Redial(region) => self.regions.redial(region),
            RegionCommand::Imported { namespace, key, is_removed } => {
                if self.shared.change_log.is_on() {
                    self.note_change(namespace, Changed { key: key.into(), version: None, deleted: is_removed });
                }
            }
            RegionCommand::Report(report) => self.shared.send_to(0, WorkerMessage::RegionReport(report)),
        }
    }
}

impl Worker {
    /// Ends the links that do not fit a new view. Call it before the shard gets that view.
    pub(crate) fn update_regions(&mut self, now: Now, view: &View) {
        for region in self.out.regions.update(view) {
            self.on_region_input(now, RegionInput::Lost(region));
        }
    }

    /// Tells the shard which links move frames, and publishes their status. Call it once per tick.
    pub(crate) fn publish_regions(&mut self, now: Now) {
        self.out.regions.close_revoked();
        for region in self.out.regions.measure() {
            self.on_region_input(now, RegionInput::Progress(region));
        }
        let mut regions = self.shard.region_status(now);
        for status in &mut regions {
            let region = RegionId::of(&status.name);
            status.link_error = self.out.regions.error(region).map(str::to_owned);
            status.packet_loss_ppm = self.out.regions.loss_ppm(region);
        }
        self.out.shared.publish_regions(self.out.shard, regions);
    }

    fn on_region_input(&mut self, now: Now, input: RegionInput<'_>) {
        self.shard.handle(now, ShardInput::Region(input), &mut self.out);
    }

    /// Handles one frame. A break ends the link, with the reason if the peer broke the protocol.
    fn on_region_frame(&mut self, now: Now, id: RegionLinkId, frame: &[u8]) -> ControlFlow<Option<String>> {
        if !self.out.regions.is_current(id) {
            return ControlFlow::Break(None);
        }
        let RegionLinkId { region, serial: link, is_outgoing } = id;
        match Decoder::start(frame).map(|(frame_type, ..)| frame_type) {
            Ok(FrameType::Region) if is_outgoing && RegionFrame::is_of_unsupported_region(frame) => {
                self.on_region_failure(now, region, Failure::older_version());
            }
            Ok(FrameType::Region) if is_outgoing => {
                // After `Unready` the dial counts as failed, so that the next one can reach another node.
                if RegionFrame::decode(frame) != Some(RegionFrame::Unready)
                    && let Some(name) = self.out.regions.on_answer(region).filter(|_| self.control.is_some())
                {
                    tracing::info!(region = name, "a region answers");
                }
                self.on_region_input(now, RegionInput::Answer { region, frame });
            }
            Ok(FrameType::Region) => self.on_region_input(now, RegionInput::Incoming { region, link, frame }),
            Ok(FrameType::Unsupported) if is_outgoing => self.on_region_failure(now, region, Failure::older_version()),
            Err(DecodeError::Unknown { id, .. }) if !is_outgoing => {
                let mut answer = bytes::BytesMut::new();
                encode_unsupported(&mut answer, id);
                self.out.regions.answer(link, &answer);
            }
            Ok(FrameType::Unsupported) | Err(DecodeError::Unknown { .. }) => {}
            Ok(_) => return ControlFlow::Break(Some("a link between regions carries only region frames".to_owned())),
            Err(error) => return ControlFlow::Break(Some(error.to_string())),
        }
        ControlFlow::Continue(())
    }

    /// Records why a region cannot be reached. Only shard 0 logs it, because all shards fail alike.
    fn on_region_failure(&mut self, now: Now, region: RegionId, failure: Failure) {
        if let Some(name) = self.out.regions.name(region)
            && self.control.is_some()
            && !self.out.shared.is_closed()
        {
            self.refusal_log.log(now.mono, (name, failure.kind), |suppressed| {
                tracing::warn!(region = name, reason = failure.text, suppressed, "cannot reach a region");
            });
        }
        self.out.regions.set_error(region, failure.text);
    }

    /// Forgets a link or a dial that has ended. The shard hears of it if it is the current outgoing one.
    fn on_region_link_end(&mut self, now: Now, id: RegionLinkId) {
        if self.out.regions.remove(id) && id.is_outgoing {
            self.on_region_input(now, RegionInput::Lost(id.region));
        }
    }
}

/// Reads a link until it ends.
async fn read(worker_ref: WorkerRef, id: RegionLinkId, link: Link, mut reader: FrameReader) {
    let violation = loop {
        let mut frames = match reader.batch().await {
            Ok(Some(frames)) => frames,
            Ok(None) => break None,
            Err(error) => break link.close_reason().is_none().then(|| error.to_string()),
        };
        let mut flow = ControlFlow::Continue(());
        {
            let worker = &mut *worker_ref.borrow_mut();
            let now = worker.begin();
            while flow.is_continue()
                && let Some(frame) = frames.next()
            {
                flow = worker.on_region_frame(now, id, frame);
            }
            worker.finish(now, &worker_ref);
        }
        if let ControlFlow::Break(violation) = flow {
            break violation;
        }
        // After a lost packet a whole window arrives at once. Local requests must not wait for all of it.
        tokio::task::yield_now().await;
    };
    let worker = &mut *worker_ref.borrow_mut();
    let now = worker.begin();
    tracing::debug!(?link, why = ?link.close_reason(), "a link between regions was closed");
    match violation {
        Some(reason) => {
            worker.violation_log.log(now.mono, &reason, |suppressed| {
                tracing::warn!(peer = %link.peer(), address = %link.remote_address(), %reason, suppressed,
                    "link closed: a node of another region broke the rules");
            });
            link.close(VIOLATION_CODE, &reason);
        }
        None => link.close(STOP_CODE, "the link has ended"),
    }
    worker.on_region_link_end(now, id);
    worker.finish(now, &worker_ref);
}
