//! Draws which seeds have leased reads, and mix F28: short faults under bursts of requests for a few keys.
//!
//! A stale leased read needs a write and a read of one key within a lease, while a link or a node is at fault. Other
//! mixes seldom have that, because their requests are seconds apart and their faults outlast all leases.

use crate::rng::{Purpose, Stream};
use crate::scenario::config::{ClockOptions, Config, NamespaceConfig, Network};
use crate::scenario::nemesis::{Fault, FaultKind};
use crate::scenario::workload::{Action, Op};
use crate::scenario::{Mix, PLAN_VERSION, Plan, driver};
use meshwork_core::namespace::Ack;

/// Larger meshes have no leases, because their renewals would take most of a run.
const NODES_MAX: u16 = 7;
/// The chaos of mix F28.
const CHAOS_MS: u64 = 12_000;

/// Whether a seed of another mix has leased reads. The draw has its own stream, so it changes no other draw.
pub(crate) fn are_drawn(seed: u64, config: &Config) -> bool {
    let share = if config.mix == Some(Mix::F22) { 600 } else { 300 };
    config.nodes <= NODES_MAX && Stream::new(seed, Purpose::Leases, 0).chance(share)
}

/// The plan of `seed` in mix F28.
pub(crate) fn draw(seed: u64, config: Config) -> Plan {
    let config = configure(seed, config);
    let (faults, ops) = (faults(seed, &config), ops(seed, &config));
    Plan { version: PLAN_VERSION, note: String::new(), seed, config, faults, ops, regions: None }
}

fn configure(seed: u64, config: Config) -> Config {
    let stream = &mut Stream::new(seed, Purpose::Leases, 1);
    let (n, r, w) = stream.pick(&[(3, 2, 2), (3, 2, 2), (3, 2, 2), (3, 2, 2), (2, 2, 1), (4, 3, 2), (5, 3, 3)]);
    let nodes = u16::from(n) + stream.pick(&[0, 0, 1, 2]);
    let space = |name: &str, eviction| NamespaceConfig {
        name: name.to_owned(),
        n,
        r,
        w,
        strict: false,
        eviction,
        volatile: false,
        ttl_default_ms: None,
        ack: Ack::Mem,
    };
    let delay_us = stream.between(50, 1_500);
    let network = Network {
        delay_us,
        tail_us: stream.between(10, delay_us),
        hump_ppm: stream.pick(&[0, 0, 5_000]),
        loss_ppm: stream.pick(&[0, 0, 10_000]),
        duplicate_ppm: stream.pick(&[0, 0, 50_000]),
        ..config.network.calm()
    };
    let clock = |_| ClockOptions { skew_ms: 0, drift_ppm: 0, mono_ppm: stream.between(0, 800) as i64 - 400 };
    let config = Config {
        clocks: (0..nodes).map(clock).collect(),
        nodes,
        zones: 1,
        shards: (0..nodes).map(|_| stream.pick(&[1, 1, 2])).collect(),
        partitions: 16,
        n,
        bootstrap_expect: nodes,
        disks: true,
        durable: false,
        replace_by_name: false,
        memory: stream.pick(&[384 << 10, 16 << 20, 16 << 20]),
        spaces: vec![space("s0", true), space("s1", false)],
        network,
        clients: 4,
        keys: stream.pick(&[2, 4, 12]),
        chaos_ms: CHAOS_MS,
        edits: 600,
        queries: 1_200,
        has_leases: true,
        core: (0..nodes).collect(),
        ..config
    };
    Config { driver: driver::draw(seed, &config), ..config }
}

/// About one fault a second. Most last about as long as a lease.
fn faults(seed: u64, config: &Config) -> Vec<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Leases, 2);
    let classes = stream.pick(&[8, 10, 14]);
    let count = stream.between(4, 16);
    let one = |_| {
        let machine = stream.below(config.nodes.into()) as u16;
        let other = (machine + 1 + stream.below(u64::from(config.nodes) - 1) as u16) % config.nodes;
        let kind = match stream.below(classes) {
            0 | 1 => FaultKind::OneWay { from: machine, to: other },
            2 => FaultKind::Cut { a: machine, b: other },
            3 => FaultKind::Isolate { machine },
            4 => FaultKind::Slow { machine, extra_us: stream.between(2_000, 60_000) },
            5 => FaultKind::Pause { machine },
            6 | 7 => FaultKind::Reset { machine },
            8 | 9 => FaultKind::Crash { machine },
            10 => FaultKind::Weight { machine, weight: stream.pick(&[30, 300]) },
            11 => FaultKind::Flush { space: stream.below(2) as u8 },
            12 => FaultKind::Split { side: vec![machine] },
            _ => FaultKind::ClockJump { machine, ms: stream.pick(&[-60, 60]) },
        };
        let longest = stream.pick(&[10, 60, 150, 400, 1_500]);
        let at_ms = stream.between(500, config.chaos_ms);
        // A holder that is cut off reads on for the rest of its lease, while the others restart or take a new layout.
        let holder =
            Fault { at_ms: at_ms + stream.below(10), for_ms: 150, kind: FaultKind::Isolate { machine: other } };
        let is_change = matches!(kind, FaultKind::Crash { .. } | FaultKind::Weight { .. } | FaultKind::Flush { .. });
        let holder = (is_change && stream.chance(600)).then_some(holder);
        [Some(Fault { at_ms, for_ms: stream.between(1, longest), kind }), holder]
    };
    let mut faults: Vec<Fault> = (0..count).flat_map(one).flatten().collect();
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Bursts of requests for one key at random nodes: most begin with a write, and the rest are mostly reads.
fn ops(seed: u64, config: &Config) -> Vec<Op> {
    let (mut ops, mut at_ms) = (Vec::new(), 0);
    let stream = &mut Stream::new(seed, Purpose::Leases, 3);
    while at_ms < config.chaos_ms {
        let (space, key) = (stream.below(2) as u8, stream.below(config.keys.into()) as u32);
        let spread_ms = stream.pick(&[3, 10, 40]);
        for nth in 0..stream.between(3, 7) {
            let act = match stream.below(if nth == 0 { 9 } else { 40 }) {
                0..4 => Action::Put { size: 16, ttl_ms: stream.pick(&[0, 0, 0, 1_000]) },
                4 => Action::Delete,
                5 => Action::Add { size: 16 },
                6 => Action::Touch { ttl_ms: 0 },
                7 | 10..16 => Action::Swap { size: 16 },
                _ => Action::Get,
            };
            let delay_ms = u64::from(nth > 0) * stream.below(spread_ms);
            ops.push(request(stream, at_ms + delay_ms, (space, key), act));
        }
        // With little memory, other keys push these out.
        if config.memory < 1 << 20 {
            let (key, act) = (config.keys + stream.below(200) as u32, Action::Put { size: 4_000, ttl_ms: 0 });
            ops.push(request(stream, at_ms, (0, key), act));
        }
        at_ms += stream.between(1, 25);
    }
    ops.sort_by_key(|op| op.at_ms);
    ops
}

fn request(stream: &mut Stream, at_ms: u64, (space, key): (u8, u32), act: Action) -> Op {
    Op {
        at_ms,
        client: stream.below(4) as u16,
        space,
        key,
        act,
        strict: None,
        r: None,
        w: None,
        deadline_ms: stream.pick(&[40, 550, 550, 1_000]),
        target: stream.bits(),
        smart: false,
        retries: 0,
    }
}
