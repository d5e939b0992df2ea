//! The assumptions that a plan keeps or breaks. Checkers judge only guarantees whose assumptions hold.
//!
//! No fault suspends S3, S6, S9, S23 or "no panic".

use crate::scenario::config::Config;
use crate::scenario::nemesis::{Fault, FaultKind};
use std::collections::BTreeSet;

/// The assumptions that checkers may make about a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assumptions {
    /// The mesh time is within the skew bound of true time, so TTLs and clocks are judged against true time
    /// (guarantees: "wrong clocks").
    pub clocks: bool,
    /// No node loses memory.
    pub memories: bool,
    /// No node identity runs in two processes at once (guarantees: "copied node").
    pub identities: bool,
    /// A restarted node also stamps above its earlier writes that are not in its store (guarantees: "wrong clocks").
    pub rising: bool,
}

impl Assumptions {
    /// The assumptions that `config` and `faults` leave intact.
    pub fn of(config: &Config, faults: &[Fault]) -> Self {
        let steps = faults.iter().any(|fault| matches!(fault.kind, FaultKind::ClockStep { .. }));
        Self {
            clocks: clocks_agree(config, faults) && !steps,
            memories: config.healing.is_none() && !faults.iter().any(|fault| loses_memory(&fault.kind)),
            identities: !faults.iter().any(|fault| matches!(fault.kind, FaultKind::Clone { .. })),
            rising: !forgets_the_time(faults),
        }
    }
}

/// Whether the clocks of all machines step back, and nodes restart. If none of them ran in between, no process knows
/// the time before.
fn forgets_the_time(faults: &[Fault]) -> bool {
    faults.iter().any(|fault| matches!(fault.kind, FaultKind::ClockStep { ms } if ms < 0))
        && faults.iter().any(|fault| loses_memory(&fault.kind))
}

/// Whether all nodes agree on the time, right or wrong. Fewer than half of the machines may have a wrong clock. None of
/// those may restart while it cannot learn the time from a majority of right ones.
pub fn clocks_agree(config: &Config, faults: &[Fault]) -> bool {
    let wrong = wrong_clocks(config, faults);
    let starts_alone = faults.iter().any(|fault| loses_memory(&fault.kind) || is_clone(&fault.kind))
        && faults.iter().any(|fault| delays_messages(&fault.kind));
    wrong.is_empty()
        || wrong.len() * 2 < usize::from(config.nodes) && !starts_alone && !starts_outvoting(config, faults, &wrong)
}

/// Whether a machine with a wrong clock restarts while so many others are down that half of the running ones are wrong.
fn starts_outvoting(config: &Config, faults: &[Fault], wrong: &BTreeSet<u16>) -> bool {
    let losses = || faults.iter().filter(|fault| loses_memory(&fault.kind));
    // A clone makes its original stop until the faults end.
    let lasts_at =
        |fault: &Fault, at: u64| fault.at_ms <= at && (at <= fault.at_ms + fault.for_ms || is_clone(&fault.kind));
    let right_ones_at = |at: u64| {
        let down: BTreeSet<u16> = losses().filter(|it| lasts_at(it, at)).flat_map(|it| it.kind.machines()).collect();
        (0..config.nodes).filter(|machine| !wrong.contains(machine) && !down.contains(machine)).count()
    };
    let restarts = losses().filter(|fault| fault.kind.machines().any(|machine| wrong.contains(&machine)));
    let mut starts = restarts.map(|fault| fault.at_ms + if is_clone(&fault.kind) { 0 } else { fault.for_ms });
    starts.any(|at| at < config.chaos_ms && right_ones_at(at) <= wrong.len())
}

/// Whether the nodes agree on the time only because a node that restarts hears from its peers.
pub fn needs_time_from_peers(config: &Config, faults: &[Fault]) -> bool {
    !wrong_clocks(config, faults).is_empty() && clocks_agree(config, faults)
}

/// The machines with a wrong clock at some time.
fn wrong_clocks(config: &Config, faults: &[Fault]) -> BTreeSet<u16> {
    let jumps = faults.iter().filter_map(|fault| match fault.kind {
        FaultKind::ClockJump { machine, .. } | FaultKind::ClockFreeze { machine } => Some(machine),
        _ => None,
    });
    config.clocks_beyond().chain(jumps).collect()
}

fn is_clone(kind: &FaultKind) -> bool {
    matches!(kind, FaultKind::Clone { .. })
}

fn loses_memory(kind: &FaultKind) -> bool {
    match kind {
        FaultKind::Crash { .. }
        | FaultKind::Wipe { .. }
        | FaultKind::Remove { .. }
        | FaultKind::CrashOld { .. }
        | FaultKind::Clone { .. }
        | FaultKind::PowerLoss { .. }
        | FaultKind::PowerCut
        | FaultKind::CrashAll
        | FaultKind::Damage { .. }
        | FaultKind::StoreDamage { .. }
        | FaultKind::Restart { .. }
        | FaultKind::Rolling { .. }
        | FaultKind::Zone { .. } => true,
        FaultKind::Cut { .. }
        | FaultKind::OneWay { .. }
        | FaultKind::Isolate { .. }
        | FaultKind::Split { .. }
        | FaultKind::Bridge { .. }
        | FaultKind::Flap { .. }
        | FaultKind::Reset { .. }
        | FaultKind::Slow { .. }
        | FaultKind::Loss { .. }
        | FaultKind::Pause { .. }
        | FaultKind::ClockJump { .. }
        | FaultKind::ClockFreeze { .. }
        | FaultKind::ClockStep { .. }
        | FaultKind::DiskStall { .. }
        | FaultKind::DiskFull { .. }
        | FaultKind::TierStall { .. }
        | FaultKind::TierErrors { .. }
        | FaultKind::TierDamage { .. }
        | FaultKind::Weight { .. }
        | FaultKind::Leave { .. }
        | FaultKind::Flush { .. }
        | FaultKind::Delete { .. }
        | FaultKind::Vanish { .. } => false,
    }
}

/// Whether the fault blocks or delays messages between nodes.
fn delays_messages(kind: &FaultKind) -> bool {
    matches!(
        kind,
        FaultKind::Cut { .. }
            | FaultKind::OneWay { .. }
            | FaultKind::Isolate { .. }
            | FaultKind::Split { .. }
            | FaultKind::Bridge { .. }
            | FaultKind::Flap { .. }
            | FaultKind::Slow { .. }
            | FaultKind::Loss { .. }
            | FaultKind::Pause { .. }
            | FaultKind::Remove { .. }
            | FaultKind::Zone { .. }
            | FaultKind::PowerCut
            | FaultKind::CrashAll
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(kind: FaultKind) -> Fault {
        Fault { at_ms: 0, for_ms: 1, kind }
    }

    #[test]
    fn a_clone_suspends_more_than_a_cut() {
        let plan = crate::scenario::Plan::of_seed(3, None);
        let cut = Assumptions::of(&plan.config, &[fault(FaultKind::Cut { a: 0, b: 1 })]);
        let clone = Assumptions::of(&plan.config, &[fault(FaultKind::Clone { machine: 0 })]);
        assert!(cut.memories && cut.identities && !clone.identities && !clone.memories);
    }

    #[test]
    fn one_wrong_clock_of_three_leaves_the_mesh_its_time_unless_its_node_starts_alone() {
        let plan = (0..).map(|seed| crate::scenario::Plan::of_seed(seed, None));
        let mut config = plan.map(|plan| plan.config).find(|config| config.nodes == 3).unwrap();
        config.clocks.iter_mut().for_each(|clock| (clock.skew_ms, clock.drift_ppm) = (0, 0));
        let clocks = |faults: &[Fault]| Assumptions::of(&config, faults).clocks;
        let jump = |machine| fault(FaultKind::ClockJump { machine, ms: 60_000 });
        let (crash, cut) = (fault(FaultKind::Crash { machine: 0 }), fault(FaultKind::Isolate { machine: 0 }));
        assert!(clocks(&[crash.clone(), cut.clone()]) && clocks(&[jump(0), crash.clone()]));
        assert!(!clocks(&[jump(0), crash, cut]) && !clocks(&[jump(0), jump(1)]));
        let down = |machine, for_ms| Fault { at_ms: 0, for_ms, kind: FaultKind::Crash { machine } };
        assert!(!clocks(&[jump(0), down(0, 5), down(1, 9)]) && clocks(&[jump(0), down(0, 9), down(1, 5)]));
        let step = [fault(FaultKind::ClockStep { ms: -1_000 })];
        assert!(!clocks(&step) && clocks_agree(&config, &step));
        let all = Fault { at_ms: 0, for_ms: 5, kind: FaultKind::CrashAll };
        let rising = |faults: &[Fault]| Assumptions::of(&config, faults).rising;
        assert!(rising(&step) && !rising(&[all, step[0].clone()]));
    }
}
