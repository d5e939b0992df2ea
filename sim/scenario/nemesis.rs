//! Draws the faults of a plan: their kind, start and duration.
//!
//! Each class of fault has its own weight, which is zero in half of the seeds. Each fault is drawn from its own key, so
//! it does not depend on the other faults. Loss, duplication and damage of single messages are rates in
//! `config::Network` instead.

use crate::rng::{Purpose, Stream};
use crate::scenario::Mix;
use crate::scenario::config::Config;
use serde::{Deserialize, Serialize};

/// One fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// Milliseconds after the chaos began.
    pub at_ms: u64,
    /// The duration; for a crash, the time until the restart.
    pub for_ms: u64,
    /// The kind of fault.
    pub kind: FaultKind,
}

/// The kinds of faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// Nothing passes between two machines.
    Cut {
        /// The first machine.
        a: u16,
        /// The second machine.
        b: u16,
    },
    /// Nothing passes one way.
    OneWay {
        /// Sender.
        from: u16,
        /// Receiver.
        to: u16,
    },
    /// A machine is cut off from all others.
    Isolate {
        /// The machine.
        machine: u16,
    },
    /// Two sides that cannot see each other.
    Split {
        /// One side; all other machines are the other.
        side: Vec<u16>,
    },
    /// As `Split`, but one machine sees both.
    Bridge {
        /// One side.
        side: Vec<u16>,
        /// The machine that reaches both sides.
        machine: u16,
    },
    /// A cut that comes and goes.
    Flap {
        /// The first machine.
        a: u16,
        /// The second machine.
        b: u16,
        /// Half of its period.
        period_ms: u64,
    },
    /// All connections of a machine are reset; messages in flight on them are lost.
    Reset {
        /// The machine.
        machine: u16,
    },
    /// Every message from or to a machine takes longer.
    Slow {
        /// The machine.
        machine: u16,
        /// The added delay.
        extra_us: u64,
    },
    /// Datagrams are lost.
    Loss {
        /// How many per million.
        ppm: u32,
    },
    /// A process is suspended and later resumed.
    Pause {
        /// The machine.
        machine: u16,
    },
    /// A process dies and starts again on its disk, if there are disks.
    Crash {
        /// The machine.
        machine: u16,
    },
    /// As `Crash`, on an empty disk.
    Wipe {
        /// The machine.
        machine: u16,
    },
    /// As `Crash`, on the disk as it was when the chaos began.
    CrashOld {
        /// The machine.
        machine: u16,
    },
    /// A second process starts from a copy of the disk, at an address of its own, and dies at the end.
    Clone {
        /// The machine whose disk is copied.
        machine: u16,
    },
    /// A process stops gracefully, and starts again.
    Restart {
        /// The machine.
        machine: u16,
    },
    /// Every node is restarted, one after the other.
    Rolling {
        /// Time between two restarts.
        each_ms: u64,
    },
    /// All machines of a zone die and start again.
    Zone {
        /// The zone.
        zone: u16,
    },
    /// A wall clock jumps permanently.
    ClockJump {
        /// The machine.
        machine: u16,
        /// The size of the jump.
        ms: i64,
    },
    /// A wall clock stops, and later shows the right time again.
    ClockFreeze {
        /// The machine.
        machine: u16,
    },
    /// The wall clocks of all machines jump permanently at the same moment.
    ClockStep {
        /// The size of the jump.
        ms: i64,
    },
    /// Nothing written becomes durable.
    DiskStall {
        /// The machine.
        machine: u16,
    },
    /// As `Crash`, and a random suffix of the unsynced writes is lost.
    PowerLoss {
        /// The machine.
        machine: u16,
    },
    /// Power is lost everywhere at once.
    PowerCut,
    /// All processes die at once, and start again on their disks.
    CrashAll,
    /// The disk rejects all writes.
    DiskFull {
        /// The machine.
        machine: u16,
    },
    /// As `Crash`, and a record of the disk is damaged.
    Damage {
        /// The machine.
        machine: u16,
    },
    /// Loads and writes of the SSD tier wait.
    TierStall {
        /// The machine.
        machine: u16,
    },
    /// Loads and writes of the SSD tier fail.
    TierErrors {
        /// The machine.
        machine: u16,
    },
    /// Records of the SSD tier are damaged.
    TierDamage {
        /// The machine.
        machine: u16,
    },
    /// Large values in the store are damaged, while the process runs.
    StoreDamage {
        /// The machine.
        machine: u16,
    },
    /// An administrator gives a node another share of the ring: partitions move.
    Weight {
        /// The machine.
        machine: u16,
        /// The new weight.
        weight: u16,
    },
    /// An administrator drains a node.
    Leave {
        /// The machine.
        machine: u16,
    },
    /// A machine dies, an administrator removes its node, and at the end another node starts there.
    Remove {
        /// The machine.
        machine: u16,
    },
    /// An administrator flushes a namespace.
    Flush {
        /// Index into `Config::spaces`.
        space: u8,
    },
    /// An administrator deletes a namespace, and creates it again with the same settings when the fault ends.
    Delete {
        /// Index into `Config::spaces`.
        space: u8,
    },
    /// A client disconnects, and loses its requests in flight.
    Vanish {
        /// The client.
        client: u16,
    },
}

/// The kinds of faults without their parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each is the fault of its name, documented there")]
pub enum FaultClass {
    Cut,
    OneWay,
    Isolate,
    Split,
    Bridge,
    Flap,
    Reset,
    Slow,
    Loss,
    Pause,
    Crash,
    Wipe,
    CrashOld,
    Clone,
    Rolling,
    Zone,
    ClockJump,
    ClockFreeze,
    DiskStall,
    Weight,
    Leave,
    Remove,
    Vanish,
    PowerLoss,
    PowerCut,
    CrashAll,
    DiskFull,
    Damage,
    Flush,
    Delete,
    ClockStep,
    TierStall,
    TierErrors,
    TierDamage,
    StoreDamage,
}

impl FaultClass {
    /// The classes that are drawn by weight, in the order of `Config::weights`.
    pub const ALL: [Self; 23] = [
        Self::Cut,
        Self::OneWay,
        Self::Isolate,
        Self::Split,
        Self::Bridge,
        Self::Flap,
        Self::Reset,
        Self::Slow,
        Self::Loss,
        Self::Pause,
        Self::Crash,
        Self::Wipe,
        Self::CrashOld,
        Self::Clone,
        Self::Rolling,
        Self::Zone,
        Self::ClockJump,
        Self::ClockFreeze,
        Self::DiskStall,
        Self::Weight,
        Self::Leave,
        Self::Remove,
        Self::Vanish,
    ];
}

impl FaultKind {
    /// Its class.
    pub fn class(&self) -> FaultClass {
        match self {
            Self::Cut { .. } => FaultClass::Cut,
            Self::OneWay { .. } => FaultClass::OneWay,
            Self::Isolate { .. } => FaultClass::Isolate,
            Self::Split { .. } => FaultClass::Split,
            Self::Bridge { .. } => FaultClass::Bridge,
            Self::Flap { .. } => FaultClass::Flap,
            Self::Reset { .. } => FaultClass::Reset,
            Self::Slow { .. } => FaultClass::Slow,
            Self::Loss { .. } => FaultClass::Loss,
            Self::Pause { .. } => FaultClass::Pause,
            Self::Crash { .. } => FaultClass::Crash,
            Self::Wipe { .. } => FaultClass::Wipe,
            Self::CrashOld { .. } => FaultClass::CrashOld,
            Self::Clone { .. } => FaultClass::Clone,
            Self::Restart { .. } | Self::Rolling { .. } => FaultClass::Rolling,
            Self::Zone { .. } => FaultClass::Zone,
            Self::ClockJump { .. } => FaultClass::ClockJump,
            Self::ClockFreeze { .. } => FaultClass::ClockFreeze,
            Self::DiskStall { .. } => FaultClass::DiskStall,
            Self::Weight { .. } => FaultClass::Weight,
            Self::Leave { .. } => FaultClass::Leave,
            Self::Remove { .. } => FaultClass::Remove,
            Self::Vanish { .. } => FaultClass::Vanish,
            Self::PowerLoss { .. } => FaultClass::PowerLoss,
            Self::PowerCut => FaultClass::PowerCut,
            Self::CrashAll => FaultClass::CrashAll,
            Self::DiskFull { .. } => FaultClass::DiskFull,
            Self::Damage { .. } => FaultClass::Damage,
            Self::Flush { .. } => FaultClass::Flush,
            Self::Delete { .. } => FaultClass::Delete,
            Self::ClockStep { .. } => FaultClass::ClockStep,
            Self::TierStall { .. } => FaultClass::TierStall,
            Self::TierErrors { .. } => FaultClass::TierErrors,
            Self::TierDamage { .. } => FaultClass::TierDamage,
            Self::StoreDamage { .. } => FaultClass::StoreDamage,
        }
    }

    /// The machines that the fault names.
    pub fn machines(&self) -> impl Iterator<Item = u16> + '_ {
        let (one, two, many): (Option<u16>, Option<u16>, &[u16]) = match self {
            Self::Cut { a, b } | Self::Flap { a, b, .. } => (Some(*a), Some(*b), &[]),
            Self::OneWay { from, to } => (Some(*from), Some(*to), &[]),
            Self::Bridge { side, machine } => (Some(*machine), None, side),
            Self::Split { side } => (None, None, side),
            Self::Isolate { machine }
            | Self::Reset { machine }
            | Self::Slow { machine, .. }
            | Self::Pause { machine }
            | Self::Crash { machine }
            | Self::Restart { machine }
            | Self::Wipe { machine }
            | Self::CrashOld { machine }
            | Self::Clone { machine }
            | Self::ClockJump { machine, .. }
            | Self::ClockFreeze { machine }
            | Self::Weight { machine, .. }
            | Self::Leave { machine }
            | Self::Remove { machine }
            | Self::PowerLoss { machine }
            | Self::DiskFull { machine }
            | Self::Damage { machine }
            | Self::TierStall { machine }
            | Self::TierErrors { machine }
            | Self::TierDamage { machine }
            | Self::StoreDamage { machine }
            | Self::DiskStall { machine } => (Some(*machine), None, &[]),
            Self::Loss { .. }
            | Self::Rolling { .. }
            | Self::Zone { .. }
            | Self::PowerCut
            | Self::CrashAll
            | Self::Flush { .. }
            | Self::Delete { .. }
            | Self::ClockStep { .. }
            | Self::Vanish { .. } => (None, None, &[]),
        };
        one.into_iter().chain(two).chain(many.iter().copied())
    }
}

/// The faults of `seed` for this cluster.
pub(crate) fn draw(seed: u64, config: &Config) -> Vec<Fault> {
    let mut faults = weighted_faults(seed, config);
    if config.durable {
        faults.extend(disk_faults(seed, config));
    }
    faults.extend(flushes(seed, config));
    faults.extend(steps(seed, config));
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// One to three flushes in one seed of ten. The draw has its own stream, so it changes no other draw.
fn flushes(seed: u64, config: &Config) -> Vec<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Flush, 0);
    if !stream.chance(100) && config.mix != Some(Mix::F17) {
        return Vec::new();
    }
    let count = stream.between(1, 3);
    let one = |_| {
        let space = stream.below(config.spaces.len() as u64) as u8;
        Fault { at_ms: stream.below(config.chaos_ms), for_ms: 1, kind: FaultKind::Flush { space } }
    };
    (0..count).map(one).chain(deletion(seed, config)).collect()
}

/// Deletes and recreates a namespace in some of the seeds that flush. This draw has its own stream too.
fn deletion(seed: u64, config: &Config) -> Option<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Flush, 1);
    if !stream.chance(if config.mix == Some(Mix::F17) { 500 } else { 300 }) {
        return None;
    }
    // The namespace is recreated before most nodes know of the deletion, after all know, or never (after the chaos).
    let for_ms = stream.pick(&[20u64, 300, 2_000, 15_000]);
    let space = stream.below(config.spaces.len() as u64) as u8;
    Some(Fault { at_ms: stream.below(config.chaos_ms), for_ms, kind: FaultKind::Delete { space } })
}

/// All clocks step together in one seed of fifteen. The draw has its own stream, so it changes no other draw.
fn steps(seed: u64, config: &Config) -> Vec<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Step, 0);
    if !stream.chance(if config.mix == Some(Mix::F5) { 400 } else { 65 }) {
        return Vec::new();
    }
    let one = |_| {
        let ms = stream.pick(&[600_000i64, 3_000, -150, -1_000, -30_000, -600_000]);
        Fault { at_ms: stream.below(config.chaos_ms), for_ms: 1, kind: FaultKind::ClockStep { ms } }
    };
    (0..if config.mix == Some(Mix::F5) { 2 } else { 1 }).map(one).collect()
}

/// A few faults of disks, for plans with persistent data.
fn disk_faults(seed: u64, config: &Config) -> Vec<Fault> {
    let stream = &mut Stream::new(seed, Purpose::Durable, 1);
    let most = if config.mix == Some(Mix::F21) { 8 } else { 3 };
    let count = stream.below(most + 1);
    let storm = stream.chance(if config.mix == Some(Mix::F21) { 800 } else { 200 });
    let (at_ms, for_ms) = (stream.below(config.chaos_ms), stream.between(200, 3_000));
    // All disks stall for a while, and then all processes die: writes acknowledged during the stall were not on disk.
    let stalls = (0..config.nodes).map(|machine| FaultKind::DiskStall { machine });
    let stalls = stalls.map(|kind| Fault { at_ms, for_ms: for_ms + 500, kind });
    let crash = Fault { at_ms: at_ms + for_ms, for_ms: 1_000, kind: FaultKind::CrashAll };
    let storm = stalls.chain([crash]).filter(|_| storm);
    let faults = (0..count).map(|_| {
        let machine = stream.below(u64::from(config.nodes)) as u16;
        let kind = match stream.below(8) {
            0..2 => FaultKind::PowerLoss { machine },
            2 => FaultKind::PowerCut,
            3..5 => FaultKind::CrashAll,
            5..7 => FaultKind::DiskFull { machine },
            _ => FaultKind::Damage { machine },
        };
        Fault { at_ms: stream.below(config.chaos_ms), for_ms: stream.between(10, 8_000), kind }
    });
    faults.chain(storm).collect()
}

fn weighted_faults(seed: u64, config: &Config) -> Vec<Fault> {
    let total: u64 = config.weights.iter().map(|weight| u64::from(*weight)).sum();
    if total == 0 {
        return Vec::new();
    }
    let count = {
        let stream = &mut Stream::new(seed, Purpose::Faults, 0);
        let per_minute = stream.pick(&[1u64, 4, 12, 30]);
        (1 + stream.below(1 + per_minute * config.chaos_ms / 60_000 * 2)).min(120)
    };
    let mut faults: Vec<Fault> = (1..=count)
        .map(|nth| {
            let stream = &mut Stream::new(seed, Purpose::Faults, nth);
            let mut at = stream.below(total);
            let chosen = config.weights.iter().position(|weight| {
                let hit = at < u64::from(*weight);
                at = at.saturating_sub(u64::from(*weight));
                hit
            });
            let class = FaultClass::ALL[chosen.expect("the draw is below the sum")];
            one(stream, class, config)
        })
        .collect();
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

fn one(stream: &mut Stream, class: FaultClass, config: &Config) -> Fault {
    let nodes = u64::from(config.nodes);
    let machine = stream.below(nodes) as u16;
    let other = if nodes > 1 { ((u64::from(machine) + 1 + stream.below(nodes - 1)) % nodes) as u16 } else { machine };
    let side: Vec<u16> = (0..config.nodes).filter(|_| stream.chance(500)).collect();
    // The ranges lie around the protocol's thresholds: soft timeout, probe, suspicion and idle timeout.
    let for_ms = match stream.below(6) {
        0 => stream.between(10, 200),
        1 => stream.between(200, 1_500),
        2 => stream.between(1_500, 4_000),
        3 => stream.between(4_000, 12_000),
        4 => stream.between(12_000, 45_000),
        _ => stream.between(45_000, 120_000),
    };
    let at_ms = stream.below(config.chaos_ms);
    let kind = match class {
        FaultClass::Cut => FaultKind::Cut { a: machine, b: other },
        FaultClass::OneWay => FaultKind::OneWay { from: machine, to: other },
        FaultClass::Isolate => FaultKind::Isolate { machine },
        FaultClass::Split => FaultKind::Split { side },
        FaultClass::Bridge => FaultKind::Bridge { side, machine },
        FaultClass::Flap => FaultKind::Flap { a: machine, b: other, period_ms: stream.between(50, 4_000) },
        FaultClass::Reset => FaultKind::Reset { machine },
        FaultClass::Slow => {
            FaultKind::Slow { machine, extra_us: stream.pick(&[5_000u64, 50_000, 150_000, 400_000, 2_000_000]) }
        }
        FaultClass::Loss => FaultKind::Loss { ppm: stream.pick(&[50_000u32, 200_000, 500_000]) },
        FaultClass::Pause => FaultKind::Pause { machine },
        FaultClass::Crash => FaultKind::Crash { machine },
        FaultClass::Wipe => FaultKind::Wipe { machine },
        FaultClass::CrashOld => FaultKind::CrashOld { machine },
        FaultClass::Clone => FaultKind::Clone { machine },
        FaultClass::Rolling => FaultKind::Rolling { each_ms: stream.between(500, 15_000) },
        FaultClass::Zone => FaultKind::Zone { zone: stream.below(u64::from(config.zones)) as u16 },
        FaultClass::ClockJump => {
            let size = stream.pick(&[20i64, 90, 150, 300, 800, 5_000, 60_000, 3_600_000]);
            FaultKind::ClockJump { machine, ms: if stream.chance(500) { size } else { -size } }
        }
        FaultClass::ClockFreeze => FaultKind::ClockFreeze { machine },
        FaultClass::DiskStall => FaultKind::DiskStall { machine },
        FaultClass::Weight => FaultKind::Weight { machine, weight: stream.pick(&[10u16, 50, 100, 200, 400]) },
        FaultClass::Leave => FaultKind::Leave { machine },
        FaultClass::Remove => FaultKind::Remove { machine },
        FaultClass::Vanish => FaultKind::Vanish { client: stream.below(u64::from(config.clients)) as u16 },
        FaultClass::PowerLoss
        | FaultClass::PowerCut
        | FaultClass::CrashAll
        | FaultClass::DiskFull
        | FaultClass::Damage => {
            unreachable!("those have no weights: see `disk_faults`")
        }
        FaultClass::Flush | FaultClass::Delete | FaultClass::ClockStep => {
            unreachable!("those have no weights: see `flushes`, `deletion` and `steps`")
        }
        FaultClass::TierStall | FaultClass::TierErrors | FaultClass::TierDamage | FaultClass::StoreDamage => {
            unreachable!("those have no weights: see `tier`")
        }
    };
    Fault { at_ms, for_ms, kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_is_drawn_by_some_seed_and_off_in_about_half() {
        let mut drawn = std::collections::BTreeMap::new();
        for seed in 0..300 {
            let plan = crate::scenario::Plan::of_seed(seed, None);
            let mut classes: Vec<FaultClass> = plan.faults.iter().map(|fault| fault.kind.class()).collect();
            classes.sort_unstable();
            classes.dedup();
            for class in classes {
                *drawn.entry(class).or_insert(0) += 1;
            }
        }
        for class in FaultClass::ALL {
            let seeds = drawn.get(&class).copied().unwrap_or(0);
            assert!((1..200).contains(&seeds), "{class:?} in {seeds} of 300 seeds");
        }
    }
}
