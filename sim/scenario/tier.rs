//! Draws the SSD tier of a plan: its size and faults, and writes that exceed the memory several times.
//!
//! The writes come in waves, and each wave demotes the values of the one before. Clients then use old keys, often
//! several times within milliseconds, so that requests meet a load under way.
//!
//! All draws have their own streams. A seed without a tier has the plan that it had before there were tiers.

use crate::rng::{Purpose, Stream};
use crate::scenario::Mix;
use crate::scenario::config::Config;
use crate::scenario::mutations::loses_no_data;
use crate::scenario::nemesis::{Fault, FaultKind};
use crate::scenario::workload::{Action, Op};
use meshwork_core::namespace::Ack;
use serde::{Deserialize, Serialize};

/// Larger meshes get no tier, because filling their memory takes too long.
const NODES_MAX: u16 = 6;
/// The first key of the waves, between those of `late_hints` and those of the later phases.
const FIRST_KEY: u32 = 600_000;
/// The most writes of all waves.
const WRITES_MAX: u64 = 1_200;
/// The ordinary workload is thinned out to this many operations, so that a seed takes no longer than others.
const OTHER_OPS_MAX: usize = 600;
/// A ring and a write budget that no run uses up.
const AMPLE: u64 = 1 << 40;

/// The tier of every shard. Rates are per million loads, and apply until the faults end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tier {
    /// Bytes of a ring.
    pub capacity: u64,
    /// The write budget, bytes.
    pub write_per_day: u64,
    /// Smaller values stay in memory.
    pub value_min: u32,
    /// The longest duration of a normal read or write, microseconds.
    pub latency_us: u64,
    /// Loads that take up to 200 ms.
    pub slow_ppm: u32,
    /// Loads that fail, and may succeed later.
    pub error_ppm: u32,
}

impl Tier {
    /// Makes the tier large, and its disk reliable.
    pub(crate) fn make_healthy(&mut self) {
        (self.capacity, self.write_per_day, self.slow_ppm, self.error_ppm) = (AMPLE, AMPLE, 0, 0);
    }
}

/// Gives a tier and little memory to all seeds of mix F24, and to some seeds without a mix.
pub(crate) fn configure(seed: u64, mix: Option<Mix>, config: &mut Config) {
    let stream = &mut Stream::new(seed, Purpose::Tier, 0);
    let is_drawn = stream.chance(100) && mix.is_none() && config.nodes <= NODES_MAX;
    if !is_drawn && mix != Some(Mix::F24) {
        return;
    }
    let memory = stream.pick(&[384u64, 384, 512, 768]) << 10;
    config.memory = memory;
    let rate = |stream: &mut Stream| if stream.chance(400) { stream.pick(&[5_000, 50_000, 300_000]) } else { 0 };
    let mut tier = Tier {
        capacity: stream.pick(&[memory / 8, memory / 2, memory, 4 * memory, AMPLE]),
        write_per_day: stream.pick(&[memory / 2, 2 * memory, AMPLE, AMPLE]),
        value_min: stream.pick(&[8, 8, 8, 512]),
        latency_us: stream.pick(&[100, 300, 2_000, 10_000]),
        slow_ppm: rate(stream),
        error_ppm: rate(stream),
    };
    if is_healthy(seed) {
        tier.make_healthy();
        (tier.value_min, tier.latency_us) = (8, 100);
    }
    config.tier = Some(tier);
    if stream.chance(600) {
        (config.disks, config.durable) = (true, true);
        for space in &mut config.spaces {
            space.ack = stream.pick(&[Ack::Mem, Ack::Log, Ack::Log, Ack::Fsync]);
        }
    }
    // Such a namespace never demotes. It would fill the memory, and most checkers excuse a full node (guarantees: "full
    // owner").
    for space in config.spaces.iter_mut().filter(|space| !space.ack.is_durable()) {
        space.eviction |= stream.chance(800);
    }
    // S31 needs memory for all stubs, and values without eviction take most of a smaller shard.
    if is_healthy(seed) && config.spaces.iter().any(|space| !space.eviction) {
        config.memory = 768 << 10;
    }
    if keeps_memory(seed) {
        config.core = (0..config.nodes).collect();
        for machine in config.clocks_beyond().collect::<Vec<_>>() {
            let clock = &mut config.clocks[usize::from(machine)];
            (clock.skew_ms, clock.drift_ppm) = (0, 0);
        }
    }
}

/// Whether the tier of a seed has room and no faults, so that S31 applies.
fn is_healthy(seed: u64) -> bool {
    Stream::new(seed, Purpose::Tier, 1).chance(400)
}

/// Whether no process of a seed dies, so that S26, S27 and S29 apply.
fn keeps_memory(seed: u64) -> bool {
    Stream::new(seed, Purpose::Tier, 2).chance(400)
}

/// Adds the faults and operations for a tier, if the plan has one.
pub(crate) fn extend(seed: u64, config: &Config, faults: &mut Vec<Fault>, ops: &mut Vec<Op>) {
    if config.tier.is_none() {
        return;
    }
    faults.extend(draw_faults(seed, config));
    if keeps_memory(seed) {
        faults.retain(|fault| loses_no_data(config, std::slice::from_ref(fault)));
    }
    faults.sort_by_key(|fault| fault.at_ms);
    let every = ops.len().div_ceil(OTHER_OPS_MAX).max(1);
    *ops = std::mem::take(ops).into_iter().step_by(every).collect();
    let writes = draw_waves(seed, config);
    ops.extend(draw_uses(seed, config, &writes, faults));
    ops.extend(writes);
    ops.sort_by_key(|op| op.at_ms);
}

/// Range transfers, restarts and faults of the tier. They begin when there are cold values.
fn draw_faults(seed: u64, config: &Config) -> Vec<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Tier, 3);
    let kinds = if is_healthy(seed) { 5 } else { 12 };
    let fault = |_| {
        let machine = stream.below(u64::from(config.nodes)) as u16;
        let kind = match stream.below(kinds) {
            0..2 => FaultKind::Weight { machine, weight: stream.pick(&[10, 400]) },
            2 => FaultKind::Wipe { machine },
            3..5 => FaultKind::Crash { machine },
            5..8 => FaultKind::TierStall { machine },
            8 => FaultKind::TierErrors { machine },
            9 => FaultKind::PowerLoss { machine },
            10 if config.durable => FaultKind::StoreDamage { machine },
            _ => FaultKind::TierDamage { machine },
        };
        let at_ms = stream.between(config.chaos_ms / 3, config.chaos_ms);
        Fault { at_ms, for_ms: stream.pick(&[30, 300, 3_000, 10_000]), kind }
    };
    (0..kinds / 2).map(fault).collect()
}

/// A strict request with the namespace's quorums.
fn request(stream: &mut Stream, config: &Config, at_ms: u64, (space, key): (u8, u32), act: Action) -> Op {
    Op {
        at_ms: at_ms.min(config.chaos_ms),
        client: stream.below(u64::from(config.clients)) as u16,
        space,
        key,
        act,
        strict: Some(true),
        r: None,
        w: None,
        deadline_ms: stream.pick(&[30, 400, 1_000, 5_000]),
        target: stream.bits(),
        smart: stream.chance(700),
        retries: 1,
    }
}

/// Writes of new keys in namespaces that can demote, two to four times the memory of the mesh.
fn draw_waves(seed: u64, config: &Config) -> Vec<Op> {
    let stream = &mut Stream::new(seed, Purpose::Tier, 4);
    let spaces = (0u8..).zip(&config.spaces).filter(|(_, space)| space.eviction || space.ack.is_durable());
    let spaces: Vec<u8> = spaces.map(|(index, _)| index).collect();
    let Some(copies) = spaces.iter().map(|space| config.spaces[usize::from(*space)].n).min() else { return Vec::new() };
    let shards: u64 = config.shards.iter().map(|shards| u64::from(*shards)).sum();
    let bytes = stream.between(2, 4) * config.memory * shards / u64::from(config.nodes.min(copies.into()));
    let size_max = config.memory / 64;
    let count = (bytes / (size_max * 3 / 4)).min(WRITES_MAX);
    let (waves, ttls) = (stream.between(2, 4), stream.chance(200));
    let interval = config.chaos_ms / waves;
    let lasts = interval / stream.pick(&[1, 2, 4]);
    let write = |nth: u64| {
        let at_ms = nth % waves * interval + stream.below(lasts);
        let ttl_ms = if ttls && stream.chance(300) { stream.pick(&[5_000, 30_000, 100_000]) } else { 0 };
        let act = Action::Put { size: stream.between(size_max / 2, size_max) as u32, ttl_ms };
        let key = (stream.pick(&spaces), FIRST_KEY + nth as u32);
        request(stream, config, at_ms, key, act)
    };
    (0..count).map(write).collect()
}

/// Groups of requests for one key of an earlier wave. A stalled tier also gets more writes than fit in memory.
fn draw_uses(seed: u64, config: &Config, writes: &[Op], faults: &[Fault]) -> Vec<Op> {
    let stream = &mut Stream::new(seed, Purpose::Tier, 5);
    let mut ops = Vec::new();
    for _ in 0..writes.len() / 3 {
        let written = &writes[stream.below(writes.len() as u64) as usize];
        let at_ms = stream.between(written.at_ms.midpoint(config.chaos_ms), config.chaos_ms);
        for nth in 0..stream.between(1, 4) {
            let size = stream.between(12, 600) as u32;
            let act = match stream.below(if nth == 0 { 5 } else { 10 }) {
                0..4 => Action::Get,
                4 => Action::Touch { ttl_ms: 0 },
                5 => Action::Add { size },
                6 => Action::Swap { size },
                7 => Action::Delete,
                _ => Action::Put { size, ttl_ms: 0 },
            };
            let at_ms = at_ms + nth * stream.pick(&[0, 1, 5, 100]);
            ops.push(request(stream, config, at_ms, (written.space, written.key), act));
        }
    }
    let stall = faults.iter().find_map(|fault| match fault.kind {
        FaultKind::TierStall { machine } => Some((fault.at_ms, machine)),
        _ => None,
    });
    if let (Some((at_ms, machine)), Some(written), true) = (stall, writes.first(), stream.chance(300)) {
        let swap = Action::Swap { size: (config.memory / 64) as u32 };
        for (after_ms, act) in [(1, Action::Touch { ttl_ms: 0 })].into_iter().chain([(5, swap); 80]) {
            let op = request(stream, config, at_ms + after_ms, (written.space, written.key), act);
            ops.push(Op { target: machine.into(), smart: false, deadline_ms: 1_000, retries: 0, ..op });
        }
    }
    ops
}

#[cfg(test)]
mod tests {
    use crate::scenario::{Mix, Plan};

    #[test]
    fn some_seeds_draw_a_tier_and_the_others_keep_their_plan() {
        let (with, without): (Vec<Plan>, Vec<Plan>) =
            (0..200).map(|seed| Plan::without_volatile(seed, None)).partition(|plan| plan.config.tier.is_some());
        assert!((5..40).contains(&with.len()), "{} of 200", with.len());
        assert!(with.iter().all(|plan| plan.check().is_ok()));
        assert!(without.iter().all(|plan| *plan == Plan::without_tier(plan.seed, None)));
        assert!((0..20).all(|seed| Plan::of_seed(seed, Some(Mix::F24)).config.tier.is_some()));
        assert!((0..50).all(|seed| Plan::of_seed(seed, Some(Mix::F20)).config.tier.is_none()));
    }
}
