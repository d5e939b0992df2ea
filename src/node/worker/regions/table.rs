//! The region links of one thread: one outgoing link to each region, and the incoming ones.
//!
//! A link ends when its region is removed or gets other settings. Incoming links also end when this node cannot import.
//! The task of a removed link has no effect on the shard.

use super::path::PathMeter;
use super::{RegionLinkId, RegionNode};
use crate::worker::link_memory::{self, LINK_BYTES};
use crate::worker::{STOP_CODE, VIOLATION_CODE};
use bytes::BytesMut;
use meshwork_core::{
    mesh_settings::{KeyId, MeshSettings},
    region::{Region, RegionId},
    view::View,
    wire::{hello::REVOKED, local},
};
use meshwork_transport::{Link, TransportOptions, region::RegionTrust};
use std::{collections::BTreeMap, rc::Rc, sync::Arc};

/// Bounds of a link's flow-control window. The upper one carries 50 MB/s at a round trip of 300 ms.
const WINDOW_MIN: u64 = 1 << 20;
const WINDOW_MAX: u64 = 16 << 20;
/// Between these bounds, the window is 1/`WINDOW_SHARE` of the shard's memory.
const WINDOW_SHARE: u64 = 16;
/// A link with more queued bytes is closed, because its peer does not read. The shard's own bound is lower.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Each region may always have this many incoming links at a shard.
const SLOTS_MIN: usize = 32;

/// The settings of a region. Other settings are another `Rc`.
#[derive(Debug)]
pub(super) struct RegionSettings {
    pub(super) id: RegionId,
    pub(super) region: Region,
    /// An error: this version cannot read the authority that another node has accepted.
    pub(super) trust: Result<RegionTrust, String>,
}

/// The inputs of one dial.
#[derive(Debug)]
pub(super) struct DialPlan {
    pub(super) id: RegionLinkId,
    pub(super) settings: Rc<RegionSettings>,
    /// The nodes that the region named in the last handshake.
    pub(super) learned: Vec<RegionNode>,
    /// Selects the node. It differs between the shards of this mesh, and rises with each opened link.
    pub(super) rotation: usize,
    /// Dials since the region's last answer.
    pub(super) failures: u32,
    pub(super) window: u32,
}

/// A link, with its byte counts at the last tick.
#[derive(Debug)]
struct MeteredLink {
    link: Link,
    moved: u64,
}

impl MeteredLink {
    /// An estimate of its memory. QUIC buffers at most the bytes that have moved since the last tick, or one window.
    fn memory(&mut self, window: u32) -> u64 {
        let moved = self.link.taken_bytes() + self.link.received_bytes();
        let recent = moved.saturating_sub(std::mem::replace(&mut self.moved, moved));
        let queued = self.link.queued_bytes() as u64;
        LINK_BYTES + queued + if queued > 0 { window.into() } else { recent.min(window.into()) }
    }
}

#[derive(Debug, Default)]
enum Outgoing {
    #[default]
    Idle,
    /// The frames wait for the link, each after its length.
    Dialling(BytesMut),
    Open(MeteredLink),
}

#[derive(Debug)]
struct LinkedRegion {
    settings: Rc<RegionSettings>,
    outgoing: Outgoing,
    /// The counters of the last outgoing link.
    path: PathMeter,
    /// The serial number of the current dial, and of its link.
    serial: u64,
    /// Outgoing links so far.
    opened: usize,
    failures: u32,
    learned: Vec<RegionNode>,
    error: Option<String>,
    /// The region has answered since the last error.
    has_answered: bool,
}

impl LinkedRegion {
    fn new(id: RegionId, region: &Region) -> Self {
        let trust = RegionTrust::new(&region.cluster, &region.ca);
        Self {
            settings: Rc::new(RegionSettings { id, region: region.clone(), trust }),
            outgoing: Outgoing::Idle,
            path: PathMeter::default(),
            serial: 0,
            opened: 0,
            failures: 0,
            learned: Vec::new(),
            error: None,
            has_answered: false,
        }
    }

    /// Returns whether there was a link or a dial.
    fn close(&mut self, reason: &str) -> bool {
        let outgoing = std::mem::take(&mut self.outgoing);
        if let Outgoing::Open(open) = &outgoing {
            open.link.close(STOP_CODE, reason);
        }
        !matches!(outgoing, Outgoing::Idle)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct RegionLinks {
    regions: BTreeMap<RegionId, LinkedRegion>,
    incoming: BTreeMap<u64, (RegionId, MeteredLink)>,
    last_serial: u64,
    /// To be started after this batch.
    dials: Vec<DialPlan>,
    unflushed: Vec<Link>,
    /// Why this node cannot import now.
    refusal: Option<String>,
    /// The mesh settings of the last view.
    mesh: Arc<MeshSettings>,
    shard: u16,
    /// This node's place among the members.
    position: usize,
    window: u32,
    /// Incoming links of all regions together.
    slots: usize,
}

impl RegionLinks {
    pub(crate) fn new(shard: u16, shard_memory: u64) -> Self {
        let window = (shard_memory / WINDOW_SHARE).clamp(WINDOW_MIN, WINDOW_MAX);
        Self {
            shard,
            window: u32::try_from(window).expect("at most WINDOW_MAX"),
            slots: link_memory::connections_max(shard_memory, TransportOptions::default().connections_max) / 2,
            ..Self::default()
        }
    }

    /// Applies a view. Returns the regions that are still linked, and have lost their outgoing link.
    pub(super) fn update(&mut self, view: &View) -> Vec<RegionId> {
        const CHANGED: &str = "the region was removed, or has other settings";
        self.position = view.members.iter().position(|member| member.node == view.me).unwrap_or(0);
        let mut lost = Vec::new();
        self.regions.retain(|id, known| {
            let current = view.regions.get(*id);
            let is_same = current == Some(&known.settings.region);
            if !is_same && known.close(CHANGED) && current.is_some() {
                lost.push(*id);
            }
            is_same
        });
        for (_, (_, open)) in self.incoming.extract_if(.., |_, (region, _)| !self.regions.contains_key(region)) {
            open.link.close(STOP_CODE, CHANGED);
        }
        for (id, region) in view.regions.iter() {
            self.regions.entry(id).or_insert_with(|| LinkedRegion::new(id, region));
        }
        let has_no_layout = || view.ring.is_none().then(|| "this node has no layout yet".to_owned());
        self.refusal = view.fence.map(|fence| fence.to_string()).or_else(has_no_layout);
        if let Some(reason) = self.refusal.clone() {
            self.close_incoming(&reason);
        }
        let before = std::mem::replace(&mut self.mesh, view.settings.clone());
        if !Arc::ptr_eq(&before, &self.mesh) && before.certificates().exported_keys() != self.exported_keys() {
            // The senders dial again, and learn the keys from the welcome.
            self.close_incoming("this mesh has revoked the certificate of a node");
        }
        lost
    }

    /// The revoked keys that other regions must learn.
    pub(super) fn exported_keys(&self) -> Vec<KeyId> {
        self.mesh.certificates().exported_keys()
    }

    /// Closes the links to nodes with a revoked certificate. Their readers then remove them.
    pub(super) fn close_revoked(&self) {
        let outgoing = self.regions.values().filter_map(|known| match &known.outgoing {
            Outgoing::Open(open) => Some(open),
            Outgoing::Idle | Outgoing::Dialling(_) => None,
        });
        for MeteredLink { link, .. } in outgoing.chain(self.incoming.values().map(|(_, open)| open)) {
            if self.mesh.certificates().is_revoked_in_region(&link.certificate().key) {
                link.close(STOP_CODE, REVOKED);
            }
        }
    }

    /// Closes all incoming links, so that their senders move to other nodes.
    pub(crate) fn close_incoming(&mut self, reason: &str) {
        for (_, open) in std::mem::take(&mut self.incoming).into_values() {
            open.link.close(STOP_CODE, reason);
        }
    }

    /// Queues a frame on the outgoing link, and plans a dial if there is none.
    pub(super) fn send(&mut self, region: RegionId, frame: &[u8]) {
        let Some(known) = self.regions.get_mut(&region) else { return };
        if matches!(known.outgoing, Outgoing::Idle) {
            self.last_serial += 1;
            (known.serial, known.outgoing) = (self.last_serial, Outgoing::Dialling(BytesMut::new()));
            self.dials.push(DialPlan {
                id: RegionLinkId { region, serial: known.serial, is_outgoing: true },
                settings: known.settings.clone(),
                learned: known.learned.clone(),
                rotation: self.position + usize::from(self.shard) + known.opened,
                failures: known.failures,
                window: self.window,
            });
            known.failures = known.failures.saturating_add(1);
        }
        match &mut known.outgoing {
            Outgoing::Idle => {}
            Outgoing::Dialling(frames) => local::append(frames, |buffer| buffer.extend_from_slice(frame)),
            Outgoing::Open(open) => queue(&open.link, frame, &mut self.unflushed),
        }
    }

    /// Queues a frame on an incoming link, if that is still open.
    pub(super) fn answer(&mut self, serial: u64, frame: &[u8]) {
        if let Some((_, open)) = self.incoming.get(&serial) {
            queue(&open.link, frame, &mut self.unflushed);
        }
    }

    /// Closes the outgoing link. A running dial only loses its frames: it tries several nodes, and has its own timeout.
    pub(super) fn redial(&mut self, region: RegionId) {
        let Some(known) = self.regions.get_mut(&region) else { return };
        match &mut known.outgoing {
            Outgoing::Dialling(frames) => *frames = BytesMut::new(),
            Outgoing::Idle | Outgoing::Open(_) => drop(known.close("the sender moves to another node")),
        }
    }

    /// Sends the frames of this batch.
    #[inline]
    pub(crate) fn flush(&mut self) {
        while let Some(link) = self.unflushed.pop() {
            link.flush();
        }
    }

    #[inline]
    pub(super) fn take_dial(&mut self) -> Option<DialPlan> {
        self.dials.pop()
    }

    /// Enters the link of the current dial, and queues the frames that waited for it.
    pub(super) fn open_outgoing(&mut self, region: RegionId, link: &Link, learned: Vec<RegionNode>) {
        let Some(known) = self.regions.get_mut(&region) else { return };
        let open = Outgoing::Open(MeteredLink { link: link.clone(), moved: 0 });
        if let Outgoing::Dialling(frames) = std::mem::replace(&mut known.outgoing, open) {
            let mut rest = &frames[..];
            while let Some(frame) = local::next(&mut rest) {
                queue(link, frame, &mut self.unflushed);
            }
        }
        if !learned.is_empty() {
            known.learned = learned;
        }
        (known.error, known.opened, known.path) = (None, known.opened + 1, PathMeter::new(link.stats()));
    }

    /// Enters an incoming link. The handshake has verified its peer with `settings`.
    ///
    /// # Errors
    /// The reason for the peer.
    pub(super) fn open_incoming(&mut self, settings: &Rc<RegionSettings>, link: &Link) -> Result<RegionLinkId, String> {
        let region = settings.id;
        if let Some(reason) = &self.refusal {
            return Err(reason.clone());
        }
        if !self.regions.get(&region).is_some_and(|known| Rc::ptr_eq(&known.settings, settings)) {
            return Err("the settings of the region have changed during the handshake".to_owned());
        }
        let slots = (self.slots / self.regions.len()).max(SLOTS_MIN);
        if self.incoming.values().filter(|(of, _)| *of == region).count() >= slots {
            return Err(format!("this shard has {slots} links of that region already"));
        }
        self.last_serial += 1;
        self.incoming.insert(self.last_serial, (region, MeteredLink { link: link.clone(), moved: 0 }));
        Ok(RegionLinkId { region, serial: self.last_serial, is_outgoing: false })
    }

    /// Whether the link or dial is still wanted.
    pub(super) fn is_current(&self, id: RegionLinkId) -> bool {
        if !id.is_outgoing {
            return self.incoming.contains_key(&id.serial);
        }
        let known = self.regions.get(&id.region);
        known.is_some_and(|known| known.serial == id.serial && !matches!(known.outgoing, Outgoing::Idle))
    }

    /// Forgets a link or dial. Returns whether it was current.
    pub(super) fn remove(&mut self, id: RegionLinkId) -> bool {
        let is_current = self.is_current(id);
        if !id.is_outgoing {
            self.incoming.remove(&id.serial);
        } else if let Some(known) = self.regions.get_mut(&id.region).filter(|_| is_current) {
            known.outgoing = Outgoing::Idle;
        }
        is_current
    }

    /// Ends the backoff. Returns the region's name if this is its first answer since an error.
    pub(super) fn on_answer(&mut self, region: RegionId) -> Option<&str> {
        let known = self.regions.get_mut(&region)?;
        (known.failures, known.error) = (0, None);
        (!std::mem::replace(&mut known.has_answered, true)).then_some(&known.settings.region.name)
    }

    pub(super) fn set_error(&mut self, region: RegionId, error: String) {
        if let Some(known) = self.regions.get_mut(&region) {
            (known.error, known.has_answered) = (Some(error), false);
        }
    }

    pub(super) fn error(&self, region: RegionId) -> Option<&str> {
        self.regions.get(&region)?.error.as_deref()
    }

    /// Reads the counters of the outgoing links, and returns the regions whose frames have moved.
    pub(super) fn measure(&mut self) -> Vec<RegionId> {
        let moving = self.regions.iter_mut().filter_map(|(region, known)| match &known.outgoing {
            Outgoing::Open(open) => known.path.update(open.link.stats()).then_some(*region),
            Outgoing::Idle | Outgoing::Dialling(_) => None,
        });
        moving.collect()
    }

    pub(super) fn loss_ppm(&self, region: RegionId) -> u64 {
        self.regions.get(&region).map_or(0, |known| known.path.loss_ppm())
    }

    pub(super) fn name(&self, region: RegionId) -> Option<&str> {
        self.regions.get(&region).map(|known| known.settings.region.name.as_str())
    }

    /// The regions with readable authorities.
    pub(super) fn trusted(&self) -> impl Iterator<Item = (Rc<RegionSettings>, RegionTrust)> {
        self.regions.values().filter_map(|known| Some((known.settings.clone(), known.settings.trust.clone().ok()?)))
    }

    pub(super) fn window(&self) -> u32 {
        self.window
    }

    /// An estimate of the bytes that all links hold. Call it once per tick.
    pub(crate) fn memory(&mut self) -> u64 {
        let window = self.window;
        let outgoing = self.regions.values_mut().map(|known| match &mut known.outgoing {
            Outgoing::Idle => 0,
            Outgoing::Dialling(frames) => frames.len() as u64,
            Outgoing::Open(open) => open.memory(window),
        });
        outgoing.chain(self.incoming.values_mut().map(|(_, open)| open.memory(window))).sum()
    }
}

/// Queues a frame, or closes the link: a link must not lose a frame and stay open. Its reader then reports the end.
fn queue(link: &Link, frame: &[u8], unflushed: &mut Vec<Link>) {
    if link.queued_bytes() > QUEUE_BYTES_MAX {
        return link.close(VIOLATION_CODE, "the other side does not read");
    }
    match link.bulk_frame(|buffer| buffer.extend_from_slice(frame)) {
        Ok(()) if unflushed.last().is_some_and(|last| last.same(link)) => {}
        Ok(()) => unflushed.push(link.clone()),
        Err(error) => link.close(STOP_CODE, &error.to_string()),
    }
}
