//! The links between regions. A link keeps the order of its frames, and loses frames only when it ends.
//!
//! A cut or a dead receiver holds frames back. After the idle timeout the link ends, and its dialer gets `Lost`.
//! All links between two regions share one bandwidth.

use super::driver::Command;
use super::{Event, World};
use crate::rng::{Purpose, below, draw};
use crate::scenario::Site;
use crate::scenario::nemesis::FaultKind;
use crate::scenario::regions::{NAMES, RegionFaultKind};
use crate::time::{MS, Time};
use meshwork_core::region::{RegionId, RegionInput};
use meshwork_core::value::Body;
use meshwork_core::wire::region::{BatchItem, Beat, Listed, RegionFrame, Verdict};
use std::collections::{BTreeMap, VecDeque};

/// A link ends if its frames do not pass for this long.
const IDLE_TIMEOUT: Time = 8_000 * MS;
/// A dial fails after this.
const DIAL_TIMEOUT: Time = 1_000 * MS;
/// A frame that was held back is tried again after this.
const RETRANSMIT: Time = 400 * MS;

/// A shard of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    region: u8,
    /// Whether its mesh is the one that replaced a destroyed one.
    is_rebuilt: bool,
    machine: u16,
    site: Site,
}

#[derive(Debug)]
struct Link {
    /// The dialer and the acceptor.
    ends: [End; 2],
    /// The frames on their way to each end, with their times of arrival.
    frames: [VecDeque<(Time, Vec<u8>)>; 2],
    /// The end of the handshake.
    open_at: Time,
    is_lost: bool,
}

/// All links of a run.
#[derive(Debug, Default)]
pub(super) struct Links {
    all: Vec<Link>,
    /// The outgoing link of a shard to a region.
    outgoing: BTreeMap<(End, u8), usize>,
    /// The number of dials of a shard to a region.
    dials: BTreeMap<(End, u8), u64>,
    /// When the line from one region to another has sent all its bytes.
    busy_until: BTreeMap<(u8, u8), Time>,
}

fn region_id(region: u8) -> RegionId {
    RegionId::of(NAMES[usize::from(region)])
}

fn index_of(id: RegionId) -> u8 {
    (0..NAMES.len() as u8).find(|region| region_id(*region) == id).expect("shards name only added regions")
}

/// A frame for the log.
fn describe(frame: &[u8]) -> String {
    match RegionFrame::decode(frame) {
        Some(RegionFrame::Batch { id, items, .. }) => {
            let items = BatchItem::each(items).map(|BatchItem { form, key, entry, is_lone }| {
                let what = if entry.body == Body::Tombstone { "Tombstone".to_owned() } else { format!("{form:?}") };
                format!("{what} {} {}{}", key.escape_ascii(), entry.version, if is_lone { " lone" } else { "" })
            });
            format!("batch {id}: {}", items.collect::<Vec<_>>().join(", "))
        }
        Some(RegionFrame::Verdicts { id, verdicts, .. }) => {
            format!("verdicts {id}: {:?}", verdicts.iter().map(|byte| Verdict::of(*byte)).collect::<Vec<_>>())
        }
        Some(RegionFrame::Heartbeat { namespaces, .. }) => {
            format!("heartbeat: {:?}", Beat::each(namespaces).collect::<Vec<_>>())
        }
        other => format!("{other:?}"),
    }
}

impl World<'_> {
    /// Carries out the command of a shard in `region`.
    pub(super) fn on_command(&mut self, region: u8, site: Site, command: Command) {
        let Some(end) = self.end(region, site) else { return };
        match command {
            Command::Send(to, frame) => {
                let known = self.links.outgoing.get(&(end, index_of(to))).copied();
                let link = known.unwrap_or_else(|| self.dial(end, index_of(to)));
                self.transmit(link, 1, frame);
            }
            Command::Answer(link, frame) => self.transmit(link as usize, 0, frame),
            // Frames that have left still arrive.
            Command::Redial(to) => {
                self.probe("region link redialed");
                self.links.outgoing.remove(&(end, index_of(to)));
            }
            Command::Imported => self.probe("import changed a key"),
            Command::Report(report) => drop(self.enter(region, |mesh| mesh.region_report(site.process, report))),
        }
    }

    fn end(&self, region: u8, site: Site) -> Option<End> {
        let known = &self.regions[usize::from(region)];
        let machine = known.mesh.as_ref()?.processes[site.process as usize].machine;
        Some(End { region, is_rebuilt: known.is_rebuilt, machine, site })
    }

    /// Dials the next node of a region.
    fn dial(&mut self, from: End, to: u8) -> usize {
        let link = self.links.all.len();
        let key = [from.region.into(), from.site.process.into(), from.site.shard.into(), to.into()];
        let first = draw(self.plan.seed, Purpose::Regions, &key) >> 1;
        let dials = self.links.dials.entry((from, to)).or_default();
        *dials += 1;
        let shards = &self.settings.meshes[usize::from(to)].shards;
        let machine = ((first + *dials) % shards.len() as u64) as usize;
        let shard = ((first >> 32) % u64::from(shards[machine])) as u16;
        let process = self.regions[usize::from(to)].mesh.as_ref().and_then(|mesh| mesh.machines[machine].process);
        let acceptor = process.and_then(|process| self.end(to, Site { process, shard }));
        let acceptor = acceptor.filter(|acceptor| !self.is_blocked([from, *acceptor]));
        // The handshake takes one round trip.
        let open_at = self.at + 2 * self.settings.delay_ms(from.region, to) * MS;
        let ends = [from, acceptor.unwrap_or(End { region: to, ..from })];
        self.links.all.push(Link { ends, frames: Default::default(), open_at, is_lost: acceptor.is_none() });
        self.links.outgoing.insert((from, to), link);
        if acceptor.is_none() {
            self.push(self.at + DIAL_TIMEOUT, Event::Lost { link });
        }
        link
    }

    /// Whether a fault separates two regions at `at`.
    pub(super) fn is_cut(&self, one: u8, other: u8, at: Time) -> bool {
        self.faults_at(at).any(|fault| match fault.kind {
            RegionFaultKind::Cut(far) => [(one, other), (other, one)].contains(&(fault.region, far)),
            RegionFaultKind::CutOff => [one, other].contains(&fault.region),
            RegionFaultKind::Destroy | RegionFaultKind::Flush(_) | RegionFaultKind::Local(_) => false,
        })
    }

    fn is_blocked(&self, ends: [End; 2]) -> bool {
        let is_isolated = |end: &End| {
            let kind = RegionFaultKind::Local(FaultKind::Isolate { machine: end.machine });
            !end.is_rebuilt && self.faults_at(self.at).any(|fault| fault.region == end.region && fault.kind == kind)
        };
        self.is_cut(ends[0].region, ends[1].region, self.at) || ends.iter().any(is_isolated)
    }

    /// Whether the process at an end is paused; `None`: it is dead.
    fn is_paused(&self, end: End) -> Option<bool> {
        let known = &self.regions[usize::from(end.region)];
        let mesh = known.mesh.as_ref().filter(|_| known.is_rebuilt == end.is_rebuilt)?;
        let process = &mesh.processes[end.site.process as usize];
        process.alive.then_some(process.paused_until > self.at + known.ahead)
    }

    /// Sends a frame towards the end `to` of a link.
    fn transmit(&mut self, link: usize, to: usize, frame: Vec<u8>) {
        let made = &mut self.links.all[link];
        let way = (made.ends[1 - to].region, made.ends[to].region);
        self.findings.extend(self.traffic.on_frame(self.at, way, &frame).or(self.runs.on_frame(self.at, &frame)));
        if made.is_lost {
            return;
        }
        let sending = self.settings.bytes_per_second.map_or(0, |rate| frame.len() as u64 * 1_000 * MS / rate);
        let busy_until = self.links.busy_until.entry(way).or_default();
        *busy_until = (*busy_until).max(self.at) + sending;
        let jitter = below(draw(self.plan.seed, Purpose::Message, &[link as u64, self.at]), 2 * MS);
        let arrives = (*busy_until).max(made.open_at) + self.settings.delay_ms(way.0, way.1) * MS + jitter;
        made.frames[to].push_back((arrives, frame));
        if made.frames[to].len() == 1 {
            self.push(arrives, Event::Frame { link, to, held_since: None });
        }
    }

    /// The first frame towards the end `to` of a link is due.
    pub(super) fn on_frame(&mut self, link: usize, to: usize, held_since: Option<Time>) {
        let ends = self.links.all[link].ends;
        if self.links.all[link].is_lost {
            return;
        }
        let is_paused = self.is_paused(ends[to]);
        // The machine of a dead process may answer with a reset.
        if is_paused.is_none() && draw(self.plan.seed, Purpose::Regions, &[link as u64]) & 1 == 0 {
            return self.lose(link);
        }
        // The socket of a paused process keeps its frames, so that they may arrive very late.
        let is_held = is_paused.is_none() || self.is_blocked(ends);
        if is_held && held_since.is_some_and(|since| since + IDLE_TIMEOUT <= self.at) {
            return self.lose(link);
        }
        if is_held || is_paused == Some(true) {
            let held_since = is_held.then(|| held_since.unwrap_or(self.at));
            return self.push(self.at + RETRANSMIT, Event::Frame { link, to, held_since });
        }
        let frames = &mut self.links.all[link].frames[to];
        let Some((_, frame)) = frames.pop_front() else { return };
        if let Some((next, _)) = frames.front() {
            let next = *next;
            self.push(next, Event::Frame { link, to, held_since: None });
        }
        if to == 0 && self.links.outgoing.get(&(ends[0], ends[1].region)) != Some(&link) {
            return;
        }
        let (from, frame) = (ends[1 - to].region, &frame[..]);
        let words = || {
            let [from, to] =
                [ends[1 - to], ends[to]].map(|end| format!("{} p{}", NAMES[usize::from(end.region)], end.site.process));
            format!("{from} to {to} on link {link}: {}", describe(frame))
        };
        if self.timeline.is_some()
            && matches!(RegionFrame::decode(frame), Some(RegionFrame::Batch { .. } | RegionFrame::Verdicts { .. }))
        {
            self.note(&words());
        }
        let region = region_id(from);
        let input = match to {
            0 => RegionInput::Answer { region, frame },
            _ => RegionInput::Incoming { region, link: link as u64, frame },
        };
        self.enter(ends[to].region, |mesh| {
            mesh.trace.add_bytes(frame);
            mesh.trace.event(words);
            mesh.link_input(ends[to].site, input);
        });
    }

    fn lose(&mut self, link: usize) {
        self.probe("region link lost");
        let made = &mut self.links.all[link];
        (made.is_lost, made.frames) = (true, Default::default());
        self.push(self.at, Event::Lost { link });
    }

    /// The dialer learns that its link has ended.
    pub(super) fn on_lost(&mut self, link: usize) {
        let [dialer, End { region: to, .. }] = self.links.all[link].ends;
        if self.links.outgoing.get(&(dialer, to)) != Some(&link) {
            return;
        }
        match self.is_paused(dialer) {
            None => {}
            Some(true) => self.push(self.at + RETRANSMIT, Event::Lost { link }),
            Some(false) => {
                self.links.outgoing.remove(&(dialer, to));
                self.enter(dialer.region, |mesh| {
                    mesh.trace.event(|| format!("{:?} lost link {link} to {}", dialer.site, NAMES[usize::from(to)]));
                    mesh.link_input(dialer.site, RegionInput::Lost(region_id(to)));
                });
            }
        }
    }
}
