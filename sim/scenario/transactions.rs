//! Draws the transactions of a plan: those during the chaos, and the two rounds at the end of a run.
//!
//! Isolation holds only without faults or with a single one, which the chaos seldom gives. So the last phase runs a
//! round without a fault, and then a round with one fault that is aimed at a commit. `world::transactions` runs them.

use crate::rng::{Purpose, Stream};
use crate::scenario::config::Config;
use crate::scenario::mutations::loses_no_data;
use crate::scenario::nemesis::Fault;
use serde::{Deserialize, Serialize};

/// The least memory of a shard for the last rounds. With less, a full node would count as a fault.
const MEMORY_MIN: u64 = 4 << 20;
/// Larger meshes skip the last rounds, because their idle time costs the most.
const NODES_MAX: u16 = 7;

/// The numbers of operations on the keys of transactions. Edits and plain requests count too.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transactions {
    /// Operations during the chaos.
    pub in_chaos: u32,
    /// Operations in each of the last rounds; 0: the run has no such rounds.
    pub in_rounds: u32,
    /// The fault of the second round; `None`: there is no second round.
    pub fault: Option<AimedFault>,
}

/// A fault that begins when a transaction sends a certain step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AimedFault {
    /// What happens to the machine.
    pub kind: AimedKind,
    /// The kind of step.
    pub step: AimedStep,
    /// How many such steps pass before.
    pub skipped: u32,
    /// Whether the fault hits the step's receiver. Otherwise it hits the sender.
    pub hits_receiver: bool,
    /// The time from the step to the fault, in microseconds. With 0, the fault begins before the step leaves.
    pub after_us: u64,
    /// The duration; for a crash, the time until the restart.
    pub for_ms: u64,
}

/// The kinds of aimed faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AimedKind {
    /// The process dies and starts again.
    Crash,
    /// The process is suspended.
    Pause,
    /// The machine is cut off from all others.
    Isolate,
}

/// The steps of a commit that a fault can aim at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AimedStep {
    /// A lock, a chunk, or a secondary part.
    Secondary,
    /// The primary part.
    Primary,
    /// The end of a secondary part.
    Finish,
}

/// The transactions of `seed`. The draw has its own stream, so it changes no other draw.
pub(crate) fn draw(seed: u64, config: &Config, faults: &[Fault]) -> Transactions {
    let stream = &mut Stream::new(seed, Purpose::Transactions, 0);
    let has_rounds = config.memory >= MEMORY_MIN && config.nodes <= NODES_MAX;
    // A plan that can judge the round of the chaos always has it. In other plans the observer still sees its messages.
    let in_chaos = (stream.chance(300) || loses_no_data(config, faults)) && config.chaos_ms > 0;
    let operations = stream.between(30, 80) as u32;
    let fault = AimedFault {
        kind: stream.pick(&[AimedKind::Crash, AimedKind::Crash, AimedKind::Pause, AimedKind::Isolate]),
        step: stream.pick(&[AimedStep::Secondary, AimedStep::Primary, AimedStep::Finish, AimedStep::Primary]),
        skipped: stream.below(4) as u32,
        hits_receiver: stream.chance(350),
        after_us: if stream.chance(500) { 0 } else { stream.below(3_000) },
        for_ms: stream.pick(&[300, 1_200, 3_000, 3_000, 5_000]),
    };
    Transactions {
        in_chaos: if in_chaos { operations } else { 0 },
        in_rounds: if has_rounds { operations } else { 0 },
        fault: (has_rounds && config.nodes > 1).then_some(fault),
    }
}

/// Reduces a configuration to a healthy mesh without a chaos, for mix F22.
pub(crate) fn without_chaos(config: &mut Config) {
    (config.chaos_ms, config.memory, config.bootstrap_expect) = (0, 16 << 20, config.nodes);
    config.core = (0..config.nodes).collect();
    config.network = config.network.calm();
    for machine in config.clocks_beyond().collect::<Vec<_>>() {
        let clock = &mut config.clocks[usize::from(machine)];
        (clock.skew_ms, clock.drift_ppm) = (0, 0);
    }
}
