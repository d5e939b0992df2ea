//! The phases after healing: dead machines return, availability is checked, and a burst of load follows.
//!
//! - In half of the seeds that left machines dead, those restart on their old disks. That could resurrect deleted data,
//!   so all checks run again.
//! - Every healed machine gets writes (L8). A write must succeed if no clock is wrong, no message is damaged, and
//!   enough voting owners or fallback nodes are up.
//! - Half of the seeds end with a burst, with modest load before it and ten seconds after it (L7).

use crate::checkers::writable::SETTLED;
use crate::rng::{Purpose, draw};
use crate::scenario::Mix;
use crate::scenario::assumptions::{Assumptions, clocks_agree};
use crate::scenario::config::NamespaceConfig;
use crate::scenario::workload::{Action, Op};
use crate::time::{MS, Time};
use crate::world::clients::ATTEMPTS;
use crate::world::{Cluster, Event};
use meshwork_core::{id::NamespaceId, wire::peer::ReplicaState};

/// Keys written in each namespace to check availability.
const KEYS: u32 = 6;
/// The first key of these phases. No earlier phase writes these keys.
const FRESH: u32 = 1_000_000;
/// Requests in a second of modest load, and in a burst.
const MODEST: u64 = 60;
const BURST: u64 = 900;
/// The length of a burst.
const BURST_LASTS: Time = 300 * MS;
/// How long a mesh has to recover from one.
const RECOVERY: Time = 10_000 * MS;

impl Cluster<'_> {
    /// Restarts the machines that `heal` left dead, in half of the seeds that have any. Returns whether it did.
    pub(crate) fn thaw(&mut self) -> bool {
        let config = &self.plan.config;
        let lost: Vec<u16> = (0..config.nodes).filter(|machine| !config.core.contains(machine)).collect();
        if lost.is_empty() || draw(self.plan.seed, Purpose::Phase, &[1 << 32]) & 1 == 0 {
            return false;
        }
        self.phase("thaw");
        self.observer.probe("machines that were given up return");
        for machine in lost {
            self.machines[usize::from(machine)].repair();
            self.start(machine);
        }
        true
    }

    /// The first unused operation number.
    pub(crate) fn next_number(&self) -> u64 {
        self.clients.extra.keys().next_back().map_or(self.plan.ops.len() as u64 + 1, |last| last + 1)
    }

    /// Whether the availability guarantees apply to this plan.
    fn can_check_availability(&self) -> bool {
        let assumptions = Assumptions::of(&self.plan.config, &self.plan.faults);
        let stops = |machine: &crate::world::Machine| {
            machine.process.is_some_and(|process| self.processes[process as usize].stopping)
        };
        // A client cannot tell a message with a hundredfold delay from a message to a dead node.
        let network = &self.plan.config.network;
        let honest = network.damage_ppm == 0 && network.hump_ppm == 0;
        clocks_agree(&self.plan.config, &self.plan.faults)
            && assumptions.identities
            && honest
            && !self.machines.iter().any(stops)
    }

    /// Whether a write sent to `machine` must succeed, given the nodes that are dead.
    fn must_serve(&self, machine: u16, space: &NamespaceConfig, key: &str, strict: bool) -> bool {
        let Some(process) = self.machines[usize::from(machine)].process else { return false };
        let view = &self.processes[process as usize].view;
        let Some(ring) = view.ring.as_ref().filter(|_| view.agreed && view.fence.is_none()) else { return false };
        let hash = self.hasher.hash(NamespaceId::of(&space.name), key.as_bytes());
        let partition = hash.partition(ring.partitions());
        // The state of a member's replica; `None` if the member is dead, fenced or on another layout.
        let state = |index: &u16| {
            let node = ring.node(*index);
            let mut running = self
                .machines
                .iter()
                .filter_map(|machine| machine.process)
                .map(|process| &self.processes[process as usize]);
            let found = running.find(|running| running.node_id == node && running.view.fence.is_none());
            found
                .filter(|found| found.view.ring.as_ref().is_some_and(|own| own.name() == ring.name()))
                .map(|found| found.copy_state((space.n, partition)))
        };
        let owners = ring.owners(partition);
        let mine = &owners[..owners.len().min(usize::from(space.n))];
        let need = usize::from(space.w).min(mine.len());
        let votes = |index: &&u16| match state(index) {
            Some(ReplicaState::Ready) => true,
            Some(ReplicaState::SloppyOnly) => !strict,
            Some(ReplicaState::Syncing | ReplicaState::Fallback) | None => false,
        };
        let voting = mine.iter().filter(votes).count();
        if strict {
            // During a transition, W owners of the other layout must accept the write too, in any sync state.
            let (_, other_layout) = view.owners(partition, space.n);
            let takers = other_layout.iter().filter(|index| state(index).is_some()).count();
            return voting >= need && takers >= usize::from(space.w).min(other_layout.len());
        }
        let dead = mine.iter().filter(|owner| state(owner).is_none()).count();
        let spare = (0..ring.members().len() as u16).filter(|member| !mine.contains(member) && state(member).is_some());
        voting + dead.min(spare.count()) >= need
    }

    /// Writes fresh keys through every machine of the core, strict and sloppy.
    pub(crate) fn write_everywhere(&mut self) {
        if !self.can_check_availability() {
            return;
        }
        self.phase(SETTLED);
        let plan = self.plan;
        let (mut number, mut at, mut key) = (self.next_number(), self.at, FRESH);
        for (space, rules) in plan.config.spaces.iter().enumerate() {
            for nth in 0..KEYS {
                let machine = plan.config.core[nth as usize % plan.config.core.len()];
                for strict in [true, false] {
                    key += 1;
                    if self.must_serve(machine, rules, &format!("k{key}"), strict) {
                        self.clients.must.insert(number);
                    }
                    let mut op = request(space as u8, key, machine, Action::Put { size: 16, ttl_ms: 0 });
                    op.strict = Some(strict);
                    self.clients.extra.insert(number, op);
                    self.push(at, Event::Invoke { op: number * ATTEMPTS });
                    (number, at) = (number + 1, at + 3 * MS);
                }
            }
        }
        self.run_until(at + 6_000 * MS);
    }

    /// A burst, with modest load before and after it.
    pub(crate) fn burst(&mut self) {
        let plan = self.plan;
        let chosen = plan.config.mix == Some(Mix::F14) || draw(plan.seed, Purpose::Phase, &[2 << 32]) & 1 == 0;
        let space = plan.config.spaces.iter().position(|space| space.eviction);
        let Some(space) = space.filter(|_| chosen && self.can_check_availability()) else {
            return;
        };
        let key = FRESH * 2;
        self.phase("calm");
        self.load(space as u8, key, MODEST, 1_000 * MS, 16);
        self.run_until(self.at + 6_000 * MS);
        self.phase("overload");
        self.observer.probe("a burst at the end");
        self.record_fault_until(None, self.at + BURST_LASTS);
        self.load(space as u8, key + 100, BURST, BURST_LASTS, (plan.config.memory / 512).min(20_000) as u32);
        self.run_until(self.at + BURST_LASTS + RECOVERY);
        self.phase("recovered");
        self.load(space as u8, key, MODEST, 1_000 * MS, 16);
        self.run_until(self.at + 6_000 * MS);
    }

    /// Schedules `count` requests within `lasts`. Every second one is a read.
    fn load(&mut self, space: u8, key: u32, count: u64, lasts: Time, size: u32) {
        let core = &self.plan.config.core;
        for (number, nth) in (self.next_number()..).zip(0..count) {
            let act = if nth % 2 == 0 { Action::Put { size, ttl_ms: 0 } } else { Action::Get };
            let machine = core[(nth / 2) as usize % core.len()];
            let op = request(space, key + (nth % 20) as u32, machine, act);
            self.clients.extra.insert(number, op);
            self.push(self.at + lasts * nth / count, Event::Invoke { op: number * ATTEMPTS });
        }
    }
}

/// A request to `machine` with a long deadline and the namespace's default quorums.
fn request(space: u8, key: u32, machine: u16, act: Action) -> Op {
    Op {
        at_ms: 0,
        client: 0,
        space,
        key,
        act,
        strict: None,
        r: None,
        w: None,
        deadline_ms: 5_000,
        target: u64::from(machine),
        smart: false,
        retries: 0,
    }
}
