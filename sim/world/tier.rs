//! The simulated driver of the SSD tier: a ring for each shard, and loads from the ring or the store.
//!
//! It keeps the duties of `src/core/tier/interface.rs`, and takes every freedom that they leave. Loads overtake each
//! other, and read at their start or at their end. A stalled tier delays loads and writes, and one with I/O errors
//! fails them. Damaged and overwritten records are lost, as they are behind the real driver's checksum.
//!
//! A crash loses the write buffer. A power loss also loses some records of the ring, even directories.

use crate::checkers::Invariant;
use crate::checkers::observer::ObservedInput;
use crate::checkers::tier::{self, Address};
use crate::rng::{Purpose, Stream};
use crate::scenario::Site;
use crate::scenario::nemesis::FaultKind;
use crate::scenario::workload::Op;
use crate::time::{MS, Time};
use crate::world::{Cluster, Event};
use meshwork_core::{
    id::{NamespaceId, PartitionId},
    input::ShardInput,
    tier::{Place, TierCommand, TierConfig, TierEvent, extent},
};
use std::collections::BTreeMap;

/// The interval at which a stalled or closed tier is tried again.
const RETRY_EVERY: Time = 100 * MS;
/// The longest duration of a slow load.
const SLOW_MAX: Time = 200 * MS;
/// The first keys of the draws during a run. `scenario::tier` uses smaller ones.
const DRAWS: u64 = 1 << 32;

/// A `TierCommand` that owns its bytes.
#[derive(Debug)]
pub enum Command {
    /// Appends a record at a position.
    Append(u64, Vec<u8>),
    /// Names the newest directory.
    Directory(Place),
    /// Starts the load with this id.
    Load(u64, Address),
}

impl From<&TierCommand<'_>> for Command {
    fn from(command: &TierCommand<'_>) -> Self {
        match *command {
            TierCommand::Append { position, record } => Self::Append(position, record.to_vec()),
            TierCommand::Directory(place) => Self::Directory(place),
            TierCommand::Load { id, source, .. } => Self::Load(id, source.into()),
        }
    }
}

/// A load under way.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    id: u64,
    address: Address,
    /// The record, if the load has read it at its start.
    record: Option<Vec<u8>>,
    fails: bool,
}

/// The part of a ring that survives its process.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    records: BTreeMap<u64, Vec<u8>>,
    /// The position behind the last record that was written.
    end: u64,
    directory: Option<Place>,
}

impl Ring {
    fn write(&mut self, position: u64, record: Vec<u8>, capacity: u64) {
        self.end = position + extent(record.len());
        self.records.insert(position, record);
        self.records = self.records.split_off(&self.end.saturating_sub(capacity));
    }

    fn read(&self, place: Place) -> Option<&Vec<u8>> {
        self.records.get(&place.position).filter(|record| record.len() == place.length as usize)
    }
}

/// The part of a ring that ends with its process.
#[derive(Debug, Default)]
pub struct Driver {
    /// Records that are not written yet.
    buffer: BTreeMap<u64, Vec<u8>>,
    /// The newest directory, while it is in the buffer.
    directory: Option<Place>,
    /// Loads that wait for the end of a stall.
    stalled: Vec<Load>,
    is_closed: bool,
    /// An `Event::TierWrite` is in the queue.
    is_scheduled: bool,
    draws: u64,
}

impl Cluster<'_> {
    /// Opens the rings of a process that has had no input yet, and gives its shards their directories.
    pub(crate) fn open_tier(&mut self, process: u32) {
        let Some(tier) = &self.plan.config.tier else { return };
        let running = &mut self.processes[process as usize];
        let rings = &mut self.machines[usize::from(running.machine)].disk.rings;
        if !self.plan.config.disks {
            rings.clear();
        }
        rings.resize_with(running.shards.len(), Ring::default);
        for ((index, shard), ring) in (0..).zip(&mut running.shards).zip(rings) {
            running.tiers.push(Driver::default());
            let config = TierConfig {
                capacity: tier.capacity,
                head: ring.end,
                write_per_day: tier.write_per_day,
                value_min: tier.value_min,
            };
            shard.open_tier(config);
            self.observer.tiers.on_open(self.at, Site { process, shard: index }, config, self.plan.config.memory);
            let mut next = ring.directory;
            while let Some(record) = next.and_then(|place| ring.read(place)) {
                self.observer.probe("a directory of the tier was restored");
                next = shard.restore_directory(record);
            }
        }
    }

    fn driver(&mut self, site: Site) -> &mut Driver {
        &mut self.processes[site.process as usize].tiers[usize::from(site.shard)]
    }

    /// The draws for the next read or write of a shard, and its normal duration.
    fn draw_io(&mut self, site: Site) -> (Stream, Time) {
        self.driver(site).draws += 1;
        let key = DRAWS + (u64::from(site.process) << 40 | u64::from(site.shard) << 32 | self.driver(site).draws);
        let mut stream = Stream::new(self.plan.seed, Purpose::Tier, key);
        let latency = 10_000 + stream.below(self.plan.config.tier.as_ref().map_or(0, |tier| tier.latency_us) * 1_000);
        (stream, latency)
    }

    pub(crate) fn on_tier_command(&mut self, site: Site, command: Command) {
        match command {
            Command::Append(position, record) => {
                self.trace.add(position);
                self.trace.add_bytes(&record);
                self.driver(site).buffer.insert(position, record);
                let (_, latency) = self.draw_io(site);
                self.schedule_write(site, latency);
            }
            Command::Directory(place) => self.driver(site).directory = Some(place),
            Command::Load(id, address) => {
                let (mut stream, latency) = self.draw_io(site);
                let tier = self.plan.config.tier.as_ref().filter(|_| !self.faults_over);
                let [is_slow, fails] = tier
                    .map_or([0, 0], |tier| [tier.slow_ppm, tier.error_ppm])
                    .map(|ppm| stream.below(1_000_000) < u64::from(ppm));
                let latency = if is_slow { stream.below(SLOW_MAX) } else { latency };
                let record = if stream.chance(500) { self.read_cold(site, &address) } else { None };
                self.push(self.at + latency, Event::TierLoad { site, load: Load { id, address, record, fails } });
            }
        }
    }

    fn schedule_write(&mut self, site: Site, after: Time) {
        if !std::mem::replace(&mut self.driver(site).is_scheduled, true) {
            self.push(self.at + after, Event::TierWrite { site });
        }
    }

    fn read_cold(&self, site: Site, address: &Address) -> Option<Vec<u8>> {
        let (running, shard) = (&self.processes[site.process as usize], usize::from(site.shard));
        let disk = &self.machines[usize::from(running.machine)].disk;
        match *address {
            Address::Ring { position, length } => {
                let buffered = running.tiers[shard].buffer.get(&position);
                let buffered = buffered.filter(|record| record.len() == length as usize);
                buffered.or_else(|| disk.rings[shard].read(Place { position, length })).cloned()
            }
            Address::Store(ref key) => disk.logs[shard].read(key).cloned(),
        }
    }

    /// Whether the tier of a shard is stalled, and whether it has I/O errors.
    fn tier_faults(&self, site: Site) -> (bool, bool) {
        let on = &self.machines[usize::from(self.processes[site.process as usize].machine)];
        (on.stalled > 0 || on.tier_stalled > 0, on.tier_failing > 0)
    }

    /// Writes the buffer of a shard, and resumes the loads that a stall has delayed.
    pub(crate) fn on_tier_write(&mut self, site: Site) {
        self.driver(site).is_scheduled = false;
        let (is_stalled, is_failing) = self.tier_faults(site);
        if is_stalled || is_failing {
            self.schedule_write(site, RETRY_EVERY);
        }
        if is_stalled {
            return;
        }
        for load in std::mem::take(&mut self.driver(site).stalled) {
            let (_, latency) = self.draw_io(site);
            self.push(self.at + latency, Event::TierLoad { site, load });
        }
        let driver = self.driver(site);
        let (buffer, directory) = (std::mem::take(&mut driver.buffer), driver.directory.take());
        let has_changed = std::mem::replace(&mut driver.is_closed, is_failing) != is_failing;
        let through = buffer.last_key_value().map(|(position, record)| position + extent(record.len()));
        if is_failing {
            self.observer.tiers.on_loss();
            self.observer.probe("the tier failed to write");
        } else {
            let capacity = self.plan.config.tier.as_ref().map_or(0, |tier| tier.capacity);
            let machine = self.processes[site.process as usize].machine;
            let ring = &mut self.machines[usize::from(machine)].disk.rings[usize::from(site.shard)];
            buffer.into_iter().for_each(|(position, record)| ring.write(position, record, capacity));
            ring.directory = directory.or(ring.directory);
        }
        if let Some(through) = through {
            self.tier_input(site, TierEvent::Written { through });
        }
        if has_changed {
            self.tier_input(site, TierEvent::Writable(!is_failing));
        }
    }

    /// Ends a load, unless the disk is stalled.
    pub(crate) fn on_tier_load(&mut self, site: Site, load: Load) {
        let (is_stalled, is_failing) = self.tier_faults(site);
        if is_stalled {
            self.driver(site).stalled.push(load);
            return self.schedule_write(site, RETRY_EVERY);
        }
        let Load { id, address, record, fails } = load;
        let record = record.or_else(|| self.read_cold(site, &address));
        let (event, probe) = match (&record, address) {
            _ if fails || is_failing => (TierEvent::LoadFailed { id, is_lost: false }, "a load met an I/O error"),
            (Some(record), Address::Ring { .. }) => (TierEvent::Loaded { id, record }, "a load from the ring"),
            (Some(record), Address::Store(_)) => (TierEvent::Loaded { id, record }, "a load from the store"),
            (None, Address::Ring { .. }) => (TierEvent::LoadFailed { id, is_lost: true }, "the ring had lost a value"),
            (None, Address::Store(_)) => {
                let damage = FaultKind::StoreDamage { machine: self.processes[site.process as usize].machine };
                if self.plan.faults.iter().any(|fault| fault.kind == damage) {
                    self.observer.replicas.on_dropped(site.process);
                }
                (TierEvent::LoadFailed { id, is_lost: true }, "the store had lost a value")
            }
        };
        self.observer.probe(probe);
        self.tier_input(site, event);
    }

    fn tier_input(&mut self, site: Site, event: TierEvent<'_>) {
        self.trace.event(|| match event {
            TierEvent::Loaded { id, record } => format!("{site:?} load {id} has read {} bytes", record.len()),
            _ => format!("{site:?} tier {event:?}"),
        });
        self.observer.tiers.on_event(site, &event);
        self.shard_call(site, &ObservedInput::Other, |shard, now, out| shard.handle(now, ShardInput::Tier(event), out));
    }

    /// Loses a third of the records in the rings of a machine.
    pub(crate) fn damage_rings(&mut self, machine: u16, fault: usize) {
        let stream = &mut Stream::new(self.plan.seed, Purpose::Tier, DRAWS - 1 - fault as u64);
        for ring in &mut self.machines[usize::from(machine)].disk.rings {
            ring.records.retain(|_, _| !stream.chance(333));
            self.observer.tiers.on_loss();
        }
    }

    /// S31: if all tiers were healthy and had room, no live replica has evicted a value that a client has written.
    pub(crate) fn find_needless_ghost(&mut self) {
        if self.has_failed() || !self.observer.tiers.must_keep_all() {
            return;
        }
        let config = &self.plan.config;
        let hash = |op: &Op| {
            let namespace = NamespaceId::of(&config.spaces[usize::from(op.space)].name);
            self.hasher.hash(namespace, format!("k{}", op.key).as_bytes())
        };
        let keys = self.plan.ops.iter().map(hash).collect();
        for process in self.live() {
            let shards = &self.processes[process as usize].shards;
            let mut held = Vec::new();
            for partition in 0..config.partitions {
                for copies in 1..=config.n {
                    let shard = &shards[usize::from(partition) % shards.len()];
                    shard.holdings(copies, PartitionId(partition), |item| held.push(item));
                }
            }
            let replicas = &self.observer.replicas;
            let found =
                tier::needless_ghost(&held, &keys, |it| replicas.is_ending_ghost((it.namespace, it.hash), it.version));
            if let Some(what) = found {
                return self.fail_run(Invariant::S31, format!("p{process} {what}"));
            }
        }
    }
}
