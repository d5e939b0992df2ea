//! Records the facts of a run: the faults that it injects, the machines of each key, evictions and full shards.
//!
//! It only reads the cluster, so it changes no trace.

use crate::checkers::exemptions::Holders;
use crate::checkers::observer::ObservedInput;
use crate::record::facts::{Condition, Fact};
use crate::record::history::Event as Recorded;
use crate::scenario::Site;
use crate::scenario::assumptions::Assumptions;
use crate::scenario::config::NamespaceConfig;
use crate::scenario::nemesis::FaultKind;
use crate::time::Time;
use crate::world::Cluster;
use meshwork_core::{
    id::{KeyHash, NamespaceId, NodeId},
    ring::{LayoutName, Ring},
    stats::ShardStats,
    view::View,
    wire::peer::{PeerMessage, ReplicaState},
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Key = (NamespaceId, KeyHash);

/// A shard that uses less than this part of its memory is not full, whatever it counts. No value needs the rest.
const FULL_FROM_PART: u64 = 4;
/// Hints may take a twentieth of the memory. This is half of that.
const HINTS_FULL_FROM_PART: u64 = 40;

/// The state behind the facts.
#[derive(Debug, Default)]
pub(crate) struct Witness {
    /// All rings that any node has used.
    rings: BTreeMap<LayoutName, Arc<Ring>>,
    /// The machines that each node has run on.
    machines: BTreeSet<(NodeId, u16)>,
    /// The machines that were sent a hint of a key.
    fallbacks: BTreeMap<Key, BTreeSet<u16>>,
    /// Processes that have started after the boot, and lack their data so far.
    resyncing: BTreeSet<u32>,
    /// Shards that have evicted an entry or rejected a write, with their memory in use.
    filled: BTreeSet<Site>,
    /// Those of them that have rejected a write.
    full: BTreeSet<Site>,
    hints_full: BTreeSet<Site>,
}

impl Cluster<'_> {
    pub(crate) fn record(&mut self, fact: Fact) {
        self.recorded.push(Recorded::Fact { t: self.at / 1_000, fact });
    }

    /// Records a fault of a machine, or of all machines, that lasts until `end`.
    pub(crate) fn record_fault_until(&mut self, machine: Option<u16>, end: Time) {
        self.record(Fact::Began { condition: Condition::Fault, machine, until: Some(end.div_ceil(1_000)) });
    }

    /// Records the faults that the plan's configuration has from the start.
    pub(super) fn witness_config(&mut self) {
        let config = &self.plan.config;
        let network = &config.network;
        if network.hump_ppm + network.loss_ppm + network.damage_ppm > 0 || network.bandwidth.is_some() {
            self.record(Fact::began_everywhere(Condition::Noise));
        }
        if !Assumptions::of(config, &self.plan.faults).clocks {
            self.record(Fact::began_everywhere(Condition::Fault));
        }
        config.clocks_beyond().for_each(|machine| self.record(Fact::began(Condition::Fault, machine)));
    }

    /// A fault of the plan begins. Deaths, partitions and lost data are recorded where they happen.
    pub(super) fn witness_fault(&mut self, kind: &FaultKind, end: Time) {
        match *kind {
            // A node remembers a wrong time after its clock is repaired.
            FaultKind::ClockJump { machine, .. } | FaultKind::ClockFreeze { machine } => {
                self.record(Fact::began(Condition::Fault, machine));
            }
            FaultKind::Loss { .. } => self.record_fault_until(None, end),
            _ => kind.machines().for_each(|machine| self.record_fault_until(Some(machine), end)),
        }
    }

    /// A process has started.
    pub(super) fn witness_start(&mut self, process: u32) {
        let machine = self.processes[process as usize].machine;
        if self.machines[usize::from(machine)].starts > 1 || self.chaos_from > 0 {
            self.witness.resyncing.insert(process);
            self.record(Fact::began(Condition::MemoryLost, machine));
        }
    }

    /// A process has died.
    pub(super) fn witness_death(&mut self, machine: u16) {
        self.record(Fact::began(Condition::Down, machine));
        self.record(Fact::Ended { condition: Condition::Transition, machine: Some(machine) });
    }

    /// A process is about to publish `view`.
    pub(super) fn witness_view(&mut self, process: u32, view: &View) {
        let running = &self.processes[process as usize];
        let (machine, was_moving) = (running.machine, running.view.other_layout.is_some());
        self.witness.machines.insert((view.me, machine));
        for ring in view.ring.iter().chain(&view.other_layout) {
            self.witness.rings.entry(ring.name()).or_insert_with(|| Arc::clone(ring));
        }
        match (was_moving, view.other_layout.is_some()) {
            (false, true) => self.record(Fact::began(Condition::Transition, machine)),
            (true, false) => self.record(Fact::Ended { condition: Condition::Transition, machine: Some(machine) }),
            _ => {}
        }
    }

    /// A process has its data again.
    pub(super) fn witness_ready(&mut self, process: u32) {
        self.witness.resyncing.remove(&process);
        self.record(Fact::Ready { machine: self.processes[process as usize].machine });
    }

    /// Ends the loss of a process that has become a member with all its partitions, in any order of these steps.
    pub(super) fn witness_resync(&mut self, process: u32) {
        let running = &self.processes[process as usize];
        let view = &running.view;
        if self.witness.resyncing.contains(&process)
            && (view.state == ReplicaState::Ready && view.agreed && view.other_layout.is_none())
            && view.ring.as_ref().is_some_and(|ring| ring.index_of(view.me).is_some())
            && running.views_at.iter().all(|at| *at < self.at)
            && running.shards.iter().all(|shard| shard.syncing().len() == 0)
        {
            self.witness_ready(process);
        }
    }

    /// A shard is about to handle an input.
    pub(super) fn witness_input(&mut self, site: Site, input: &ObservedInput<'_>) {
        let (namespace, hash, name) = match input {
            ObservedInput::Client(_, hash, request) => (request.namespace, *hash, request.key),
            ObservedInput::Peer(_, PeerMessage::Forward { hash, request, .. }) => {
                (request.namespace, *hash, request.key)
            }
            ObservedInput::Peer(
                _,
                PeerMessage::Read { key, .. } | PeerMessage::Lock { key, .. } | PeerMessage::Replicate { key, .. },
            ) => (key.namespace, key.hash, key.key),
            _ => return,
        };
        if let ObservedInput::Peer(_, PeerMessage::Replicate { fallback_for: Some(_), .. }) = input {
            let machine = self.processes[site.process as usize].machine;
            self.witness.fallbacks.entry((namespace, hash)).or_default().insert(machine);
        }
        self.look_for_eviction(site.process, (namespace, hash), name);
    }

    /// A read has found nothing. An owner may have evicted the key while the read waited.
    pub(super) fn witness_miss(&mut self, namespace: NamespaceId, name: &[u8]) {
        let key = (namespace, self.hasher.hash(namespace, name));
        self.live().into_iter().for_each(|process| self.look_for_eviction(process, key, name));
    }

    /// A value that the SSD tier fails to load counts as evicted (guarantees: "slow or full tier").
    fn look_for_eviction(&mut self, process: u32, (namespace, hash): Key, name: &[u8]) {
        let (running, partition) = (&self.processes[process as usize], hash.partition(self.plan.config.partitions));
        let shard = &running.shards[usize::from(partition.0) % running.shards.len()];
        let has_evicted = shard.has_evicted_since_flush(namespace) || shard.evictions_of(namespace) > 0;
        let fails_loads = || shard.tier_stats().is_some_and(|tier| tier.load_failures + tier.load_timeouts > 0);
        if !(has_evicted && shard.value_size((namespace, hash), name) == 0 || fails_loads()) {
            return;
        }
        let Some(space) = self.space_with(namespace).filter(|space| space.eviction || space.volatile) else { return };
        if self.owning_machines(space.n, hash).any(|machine| machine == running.machine) {
            self.record(Fact::Evicted { ns: space.name.clone(), key: String::from_utf8_lossy(name).into_owned() });
        }
    }

    /// A call of a shard has ended.
    pub(super) fn witness_memory(&mut self, site: Site, stats: &ShardStats) {
        let machine = self.processes[site.process as usize].machine;
        let memory = self.machines[usize::from(machine)].memory;
        if stats.hint_bytes >= memory / HINTS_FULL_FROM_PART && self.witness.hints_full.insert(site) {
            self.record(Fact::began(Condition::HintsFull, machine));
        }
        let is_in_use = stats.memory_bytes >= memory / FULL_FROM_PART;
        if is_in_use && stats.out_of_memory + stats.evictions > 0 {
            self.witness.filled.insert(site);
            if stats.out_of_memory > 0 && self.witness.full.insert(site) {
                self.record(Fact::began(Condition::Full, machine));
            }
        }
    }

    /// Whether a live shard has filled its memory.
    pub(super) fn has_filled_a_shard(&self) -> bool {
        self.witness.filled.iter().any(|site| self.processes[site.process as usize].alive)
    }

    /// Records the holders of every key in the history.
    pub(super) fn witness_placement(&mut self) {
        let key_of = |event: &Recorded| match event {
            Recorded::Invoke(invoke) => Some((invoke.ns.clone(), invoke.key.clone())),
            _ => None,
        };
        for (ns, key) in self.recorded.iter().filter_map(key_of).collect::<BTreeSet<_>>() {
            if let Holders::These(machines) = self.holders_of(NamespaceId::of(&ns), key.as_bytes()) {
                self.record(Fact::Placed { ns, key, machines });
            }
        }
    }

    /// The machines that have owned a key so far, or were its fallbacks.
    pub(super) fn holders_of(&self, namespace: NamespaceId, name: &[u8]) -> Holders {
        self.holders_of_hash((namespace, self.hasher.hash(namespace, name)))
    }

    pub(super) fn holders_of_hash(&self, key: Key) -> Holders {
        let Some(space) = self.space_with(key.0) else { return Holders::All };
        let mut machines = self.witness.fallbacks.get(&key).cloned().unwrap_or_default();
        machines.extend(self.owning_machines(space.n, key.1));
        Holders::These(machines.into_iter().collect())
    }

    /// The machines of a key's owners in all layouts so far, some of them twice.
    pub(super) fn owning_machines(&self, copies: u8, hash: KeyHash) -> impl Iterator<Item = u16> {
        let nodes = self.witness.rings.values().flat_map(move |ring| {
            ring.owners(hash.partition(ring.partitions())).iter().take(copies.into()).map(|owner| ring.node(*owner))
        });
        nodes.flat_map(|node| self.witness.machines.range((node, 0)..=(node, u16::MAX)).map(|(_, machine)| *machine))
    }

    /// The plan's namespace with this id.
    pub(super) fn space_with(&self, namespace: NamespaceId) -> Option<&NamespaceConfig> {
        self.plan.config.spaces.iter().find(|space| NamespaceId::of(&space.name) == namespace)
    }
}
