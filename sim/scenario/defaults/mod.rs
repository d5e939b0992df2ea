//! Draws mix F29: a mesh with the settings of `meshwork init`, racing clients at all nodes, at most one faulty node.
//!
//! The network loses nothing, the clocks are right, and no shard runs out of memory. So nothing but a wrong protocol
//! explains a reply that one Redis could not give. `requests` has the commands, and `workloads` draws them.

pub mod requests;
pub mod workloads;

use crate::rng::{Purpose, Stream};
use crate::scenario::config::{ClockOptions, Config, NamespaceConfig, Network};
use crate::scenario::driver::DriverOptions;
use crate::scenario::nemesis::{Fault, FaultKind};
use crate::scenario::{PLAN_VERSION, Plan};
use meshwork_core::{
    config::{HealingConfig, NodeConfig},
    id::{ClusterId, NodeId},
    namespace::{Mode, Namespace},
};
use serde::{Deserialize, Serialize};
use std::{net::Ipv4Addr, time::Duration};
use workloads::{Race, Step, Workload};

/// The largest distance of a clock from true time.
pub const SKEW_MAX_MS: u64 = 5;
/// The fault begins this long after the first race.
const FAULT_AT_MS: u64 = 1_000;
/// Races begin until this long after the fault has ended.
const AFTERMATH_MS: u64 = 1_000;
const RACES: u64 = 60;

/// The clients of mix F29.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Races {
    /// Shards want leases after any read, as those of a busy mesh do. Otherwise only the races make them want any.
    pub is_busy: bool,
    /// The share of clients that use the Redis port, per mille. The others use the client crate.
    pub port_share: u64,
    /// The races, with times since the chaos began.
    pub all: Vec<Race>,
}

/// What happens to the one faulty node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeFault {
    /// Nothing.
    None,
    /// It is killed, and starts again with its identity and without its entries.
    Crash,
    /// It is suspended once.
    Pause,
    /// It stops gracefully, and starts again.
    Restart,
    /// Its messages are late, or it is suspended most of the time.
    Slow,
}

impl NodeFault {
    /// All of them.
    pub const ALL: [Self; 5] = [Self::None, Self::Crash, Self::Pause, Self::Restart, Self::Slow];

    /// The fault of a plan of this mix.
    pub fn of(plan: &Plan) -> Self {
        match &plan.faults[..] {
            [] => Self::None,
            [Fault { kind: FaultKind::Crash { .. }, .. }] => Self::Crash,
            [Fault { kind: FaultKind::Pause { .. }, .. }] => Self::Pause,
            [Fault { kind: FaultKind::Restart { .. }, .. }] => Self::Restart,
            _ => Self::Slow,
        }
    }

    /// Its name in lower case.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The self-healing that `init` turns on. An end-to-end test compares this and the plan's settings with `init`.
pub fn healing() -> HealingConfig {
    let mut healing = HealingConfig::default();
    (healing.replace_after, healing.remove_after) = (Some(Duration::from_mins(2)), Some(Duration::from_mins(15)));
    healing
}

/// The plan of `seed` in mix F29.
pub(crate) fn draw(seed: u64, config: Config) -> Plan {
    let stream = &mut Stream::new(seed, Purpose::Races, 0);
    let nodes = stream.pick(&[3, 5]);
    let machine = stream.below(nodes.into()) as u16;
    let faults = faults(stream, machine);
    let fault_ends_ms = faults.last().map_or(FAULT_AT_MS, |fault| fault.at_ms + fault.for_ms);
    let config = configure(stream, nodes, config);
    let races = races(seed, &config, machine, fault_ends_ms);
    let last_step_ms = races.all.iter().flat_map(|race| &race.steps).map(|step| step.at_us / 1_000).max();
    let chaos_ms = last_step_ms.unwrap_or(0).max(fault_ends_ms + AFTERMATH_MS);
    let config = Config { races: Some(races), chaos_ms, ..config };
    Plan { version: PLAN_VERSION, note: String::new(), seed, config, faults, ops: Vec::new(), regions: None }
}

fn configure(stream: &mut Stream, nodes: u16, config: Config) -> Config {
    let node = NodeConfig::new(ClusterId(0), NodeId(0), (Ipv4Addr::LOCALHOST, 0).into());
    let Namespace { n, r, w, mode, ttl_default, ack, .. } = Namespace::new("default");
    let (name, strict, ttl_default_ms) = ("s0".to_owned(), mode == Mode::Strict, ttl_default);
    let space = NamespaceConfig { name, n, r, w, strict, eviction: false, volatile: true, ttl_default_ms, ack };
    let delay_us = stream.pick(&[50, 200, 800]);
    let mut around_zero = |most: u64| stream.between(0, 2 * most) as i64 - most as i64;
    let clock = |_| ClockOptions { skew_ms: around_zero(SKEW_MAX_MS), drift_ppm: 0, mono_ppm: around_zero(100) };
    Config {
        clocks: (0..nodes).map(clock).collect(),
        nodes,
        zones: 1,
        shards: vec![stream.pick(&[1, 1, 2]); nodes.into()],
        partitions: node.cluster.partitions,
        n: node.cluster.n,
        bootstrap_expect: nodes,
        // A node of `init` has a data directory, which its namespace does not use.
        disks: true,
        durable: true,
        replace_by_name: node.cluster.replace_by_name,
        memory: 64 << 20,
        warming_max_ms: node.warming_max.as_millis() as u64,
        spaces: vec![space],
        has_leases: true,
        network: Network { delay_us, tail_us: stream.between(10, delay_us), idle_ms: 8_000, ..config.network.calm() },
        view_delay_us: stream.pick(&[0, 500]),
        collects_early: false,
        large_from: None,
        has_tiny_transactions: false,
        driver: DriverOptions { answers_inline: true, batches: stream.chance(500), ..DriverOptions::default() },
        core: (0..nodes).collect(),
        ..config
    }
}

fn faults(stream: &mut Stream, machine: u16) -> Vec<Fault> {
    let once = |kind, for_ms| vec![Fault { at_ms: FAULT_AT_MS, for_ms, kind }];
    match stream.pick(&[&NodeFault::ALL[..], &[NodeFault::Pause]].concat()) {
        NodeFault::None => Vec::new(),
        NodeFault::Crash => once(FaultKind::Crash { machine }, stream.pick(&[200, 1_000, 3_000])),
        NodeFault::Pause => {
            once(FaultKind::Pause { machine }, stream.pick(&[80, 250, 300, 350, 400, 450, 1_000, 2_000, 5_000]))
        }
        NodeFault::Restart => once(FaultKind::Restart { machine }, 1_000),
        NodeFault::Slow if stream.chance(500) => {
            once(FaultKind::Slow { machine, extra_us: stream.pick(&[10_000, 40_000, 150_000]) }, 2_000)
        }
        NodeFault::Slow => {
            let pause =
                |nth: u64| Fault { at_ms: FAULT_AT_MS + 100 * nth, for_ms: 80, kind: FaultKind::Pause { machine } };
            (0..20).map(pause).collect()
        }
    }
}

/// Each seed has a few of the workloads. Most races meet the start or the end of the fault.
fn races(seed: u64, config: &Config, machine: u16, fault_ends_ms: u64) -> Races {
    let stream = &mut Stream::new(seed, Purpose::Races, 1);
    let weighted = [&Workload::ALL[..], &[Workload::Queue, Workload::Queue, Workload::Counter]].concat();
    let workloads = [(); 5].map(|()| stream.pick(&weighted));
    let race = |number| {
        let stream = &mut Stream::new(seed, Purpose::Races, 2 + number);
        let gap_max_us = stream.pick(&[5_000, 30_000, 100_000]);
        let mut race = stream.pick(&workloads).draw(stream, number, config.nodes, gap_max_us);
        let (at_ms, rest_after_us) = match stream.below(6) {
            0..4 => (FAULT_AT_MS, stream.below((fault_ends_ms - FAULT_AT_MS) * 1_000 + 1)),
            4 => (fault_ends_ms, 0),
            _ => (stream.below(fault_ends_ms + AFTERMATH_MS), 0),
        };
        let at_us = (at_ms * 1_000).saturating_sub(stream.below(3 * config.network.delay_us));
        let client = if stream.chance(750) { machine } else { stream.below(config.nodes.into()) as u16 };
        let nth = stream.between(race.steps.len() as u64 / 5, race.steps.len() as u64 - 1) as usize;
        aim(&mut race.steps, nth, (client, config.nodes), at_us, rest_after_us);
        race
    };
    let all = (0..RACES).map(race).collect();
    Races { is_busy: stream.chance(600), port_share: stream.pick(&[1_000, 1_000, 1_000, 500, 0]), all }
}

/// Moves and rotates a race, so that `client` takes its `nth` step at `at_us`, and delays the later steps. Most wrong
/// protocols need a node that stops in the middle of a request, and a rival request while it is away.
fn aim(steps: &mut [Step], nth: usize, (client, clients): (u16, u16), at_us: u64, rest_after_us: u64) {
    let (shift_us, rotation) = (at_us.saturating_sub(steps[nth].at_us), client + clients - steps[nth].client);
    for (at, step) in steps.iter_mut().enumerate() {
        step.at_us += shift_us + if at > nth { rest_after_us } else { 0 };
        step.client = (step.client + rotation) % clients;
    }
}
