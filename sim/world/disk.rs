//! Simulated disks: the data that survives a process, and the faults of writes.
//!
//! A shard's writes reach its log in order, each after a delay. A stalled disk delays them, and a full disk rejects
//! them. The log survives a process crash. A power loss keeps all synced writes and a random prefix of the others.
//!
//! Damage truncates one record inside its header, and the core must skip that record. The real driver drops other
//! corrupt records by their checksum. Each draw is keyed, so removing one fault does not change another.

use crate::record::facts::{Condition, Fact};
use crate::rng::{Purpose, below, draw};
use crate::scenario::Site;
use crate::time::MS;
use crate::world::process::Process;
use crate::world::tier::Ring;
use crate::world::{Cluster, Event};
use meshwork_core::{
    durable::{stored_shard, stored_version},
    id::NodeId,
    input::{NodeInput, ShardInput},
    namespace::Ack,
    outbox::StoreWrite,
    time::Now,
    value::Hlc,
};
use std::collections::{BTreeMap, VecDeque};

/// The bytes that a damaged record keeps.
const DAMAGED_BYTES: usize = 12;
/// Records of this size are entries or hints with their values.
const LARGE_BYTES: usize = 1_024;

/// Keys and values.
type Content = BTreeMap<Vec<u8>, Vec<u8>>;

/// One write of a shard to its disk.
#[derive(Clone, Debug)]
pub struct Write {
    ticket: u64,
    sync: bool,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

impl From<&StoreWrite<'_>> for Write {
    fn from(write: &StoreWrite<'_>) -> Self {
        let (key, value) = (write.key.to_vec(), write.value.map(<[u8]>::to_vec));
        Self { ticket: write.ticket, sync: write.sync, key, value }
    }
}

/// A log of writes to a map.
#[derive(Clone, Debug, Default)]
pub struct Log {
    synced: Content,
    unsynced: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Log {
    fn write(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, sync: bool) {
        self.unsynced.push_back((key, value));
        if sync {
            self.keep(usize::MAX);
        }
    }

    /// The first `kept` of the writes that are not synced stay; the others are lost.
    fn keep(&mut self, kept: usize) {
        for (key, value) in std::mem::take(&mut self.unsynced).into_iter().take(kept) {
            match value {
                Some(value) => self.synced.insert(key, value),
                None => self.synced.remove(&key),
            };
        }
    }

    /// The value of a key, unless it is damaged.
    pub(crate) fn read(&self, key: &[u8]) -> Option<&Vec<u8>> {
        let newest = self.unsynced.iter().rev().find(|(written, _)| written == key);
        let value = newest.map_or_else(|| self.synced.get(key), |(_, value)| value.as_ref());
        value.filter(|value| value.len() > DAMAGED_BYTES)
    }

    /// All content as a new process finds it: the log applied to the map.
    fn content(&mut self) -> &mut Content {
        self.keep(usize::MAX);
        &mut self.synced
    }
}

/// The data that survives a process on its machine.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The identity, once drawn.
    pub node: Option<NodeId>,
    /// The clock bound.
    pub bound: Hlc,
    /// The last stored state of the control plane.
    pub meta: Option<Vec<u8>>,
    /// The stored data, by shard.
    pub logs: Vec<Log>,
    /// The SSD tier, by shard.
    pub rings: Vec<Ring>,
    /// The store id that the driver reports to the core; 0 until a process assigns one. A copy gets a new id.
    pub store: u64,
    /// Power was lost, and no process has resynced since: unsynced writes may be missing.
    pub lost_power: bool,
    /// The last process ended without data in namespaces with `ack = mem`.
    pub has_all: bool,
    /// Writes of the running process that the logs do not have yet, by shard.
    pending: Vec<VecDeque<Write>>,
}

impl Disk {
    /// A copy of the files. Drivers give a copied store another number.
    pub fn copied(&self) -> Self {
        Self { store: 0, ..self.clone() }
    }

    /// The weakest `ack` level whose acknowledged writes are all on this disk, as the driver reports it to shards.
    pub fn kept(&self) -> Ack {
        match (self.lost_power, self.has_all) {
            (true, _) => Ack::Fsync,
            (false, false) => Ack::Log,
            (false, true) => Ack::Mem,
        }
    }

    /// Loads each record into the shard of `process` that owns it now. Returns the number of records skipped, and the
    /// newest version. `bound` is the clock bound on the disk.
    pub fn restore(&mut self, process: &mut Process, partitions: u16, bound: Hlc, now: Now) -> (usize, Hlc) {
        let shards = process.shards.len();
        self.pending = vec![VecDeque::new(); shards];
        self.logs.resize_with(shards, Log::default);
        let (mut skipped, mut newest) = (0, Hlc(0));
        // The log of a dead process may still be lost with the power: reading it syncs nothing.
        for (key, value) in self.logs.iter().flat_map(|log| log.clone().content().clone()) {
            let shard = stored_shard(&key, shards as u16, partitions).map(usize::from);
            let kept = shard.is_some_and(|shard| process.shards[shard].restore(now, &key, &value).is_ok());
            skipped += usize::from(!kept);
            newest = newest.max(stored_version(&key, &value, bound).filter(|_| kept).unwrap_or_default());
        }
        process.node.on_restored(newest);
        (skipped, newest)
    }
}

impl Cluster<'_> {
    /// Starts writing a clock bound.
    pub(crate) fn store(&mut self, process: u32, bound: Hlc) {
        let machine = self.processes[process as usize].machine;
        if !self.plan.config.disks {
            return self.push(self.at, Event::ClockStored { process, machine, bound });
        }
        if self.machines[usize::from(machine)].stalled > 0 {
            self.observer.probe("clock bound lost to a stalled disk");
            return;
        }
        let latency = 50_000 + below(draw(self.plan.seed, Purpose::Disk, &[u64::from(machine), bound.0]), 20 * MS);
        self.push(self.at + latency, Event::ClockStored { process, machine, bound });
    }

    /// Queues a shard's write for its disk.
    pub(crate) fn write(&mut self, site: Site, write: Write) {
        let machine = self.processes[site.process as usize].machine;
        let key = [u64::from(machine), u64::from(site.shard), write.ticket];
        let latency = 20_000 + below(draw(self.plan.seed, Purpose::Durable, &key), 5 * MS);
        let disk = &mut self.machines[usize::from(machine)].disk;
        disk.pending[usize::from(site.shard)].push_back(write);
        self.push(self.at + latency, Event::Written { site });
    }

    /// Completes the oldest pending write of a shard. A full disk rejects all pending writes.
    pub(crate) fn on_written(&mut self, site: Site) {
        let machine = self.processes[site.process as usize].machine;
        let on = &mut self.machines[usize::from(machine)];
        let shard = usize::from(site.shard);
        if on.process != Some(site.process) || on.disk.pending[shard].is_empty() {
            return;
        }
        if on.stalled > 0 {
            return self.push(self.at + 100 * MS, Event::Written { site });
        }
        let Some(first) = on.disk.pending[shard].pop_front() else { return };
        let ticket = first.ticket;
        let input = if on.full > 0 {
            on.disk.pending[shard].clear();
            self.observer.probe("a full disk refused a write");
            ShardInput::StoreFailed { from: ticket }
        } else {
            on.disk.logs[shard].write(first.key, first.value, first.sync);
            ShardInput::Stored { through: ticket }
        };
        self.trace.add(ticket);
        self.trace.event(|| format!("{site:?} {input:?}"));
        self.shard_call(site, &crate::checkers::observer::ObservedInput::Other, |shard, now, out| {
            shard.handle(now, input, out)
        });
    }

    /// Starts writing the control plane's state.
    pub(crate) fn store_meta(&mut self, process: u32, number: u64, bytes: Vec<u8>) {
        let machine = self.processes[process as usize].machine;
        if self.machines[usize::from(machine)].stalled > 0 {
            self.observer.probe("the state of a node lost to a stalled disk");
            return;
        }
        let key = [u64::from(machine), u64::from(process), u64::MAX, number];
        let latency = 50_000 + below(draw(self.plan.seed, Purpose::Durable, &key), 20 * MS);
        self.push(self.at + latency, Event::MetaStored { process, number, bytes });
    }

    pub(crate) fn on_meta_stored(&mut self, process: u32, number: u64, bytes: Vec<u8>) {
        let on = &mut self.machines[usize::from(self.processes[process as usize].machine)];
        if on.process == Some(process) {
            self.trace.add(number);
            self.trace.event(|| format!("p{process} stored its state, {} bytes", bytes.len()));
            on.disk.meta = Some(bytes);
            self.node_input(process, NodeInput::MetaStored(number));
        }
    }

    /// Drops unsynced writes of a machine. Its process must be dead.
    pub(crate) fn lose_power(&mut self, machine: u16, fault: usize) {
        let seed = self.plan.seed;
        let mut lost = 0;
        self.machines[usize::from(machine)].disk.lost_power = true;
        for (shard, log) in self.machines[usize::from(machine)].disk.logs.iter_mut().enumerate() {
            let key = [u64::MAX, u64::from(machine), shard as u64, fault as u64];
            let unsynced = log.unsynced.len();
            let kept = below(draw(seed, Purpose::Durable, &key), unsynced as u64 + 1) as usize;
            lost += unsynced - kept;
            log.keep(kept);
        }
        if lost > 0 {
            self.observer.probe("writes that were not synced were lost");
        }
        self.damage_rings(machine, fault);
        self.record_fault(format!("power of machine {machine} is lost"));
        self.record(Fact::began(Condition::PowerLost, machine));
    }

    /// Damages every tenth large record in the logs of a machine. Its process learns that only from a load.
    pub(crate) fn damage_values(&mut self, machine: u16) {
        let on = &mut self.machines[usize::from(machine)];
        let Some(process) = on.process else { return };
        let values = on.disk.logs.iter_mut().flat_map(|log| log.content().values_mut());
        values.filter(|value| value.len() >= LARGE_BYTES).step_by(10).for_each(|value| value.truncate(DAMAGED_BYTES));
        self.observer.tiers.on_loss();
        self.record_fault(format!("values of p{process} are damaged"));
        self.record(Fact::began(Condition::ValuesDamaged, machine));
    }

    /// Damages one record in each log of a machine. Its process must be dead.
    pub(crate) fn damage(&mut self, machine: u16, fault: usize) {
        let seed = self.plan.seed;
        for (shard, log) in self.machines[usize::from(machine)].disk.logs.iter_mut().enumerate() {
            let content = log.content();
            let key = [u64::MAX - 1, u64::from(machine), shard as u64, fault as u64];
            let at = below(draw(seed, Purpose::Durable, &key), content.len() as u64) as usize;
            if let Some(value) = content.values_mut().nth(at) {
                value.truncate(DAMAGED_BYTES);
            }
        }
        self.record_lost_disk(machine);
    }

    pub(crate) fn record_lost_disk(&mut self, machine: u16) {
        self.record_fault(format!("disk of machine {machine} is lost"));
        self.record(Fact::began(Condition::DiskLost, machine));
    }
}
