//! A scenario in which a fallback node returns late, with hints for keys that have been deleted.
//!
//! An owner is down while clients write, and other nodes keep hints for it. When it returns, one of those nodes is
//! isolated before it can replay its hints. Clients delete the keys and read them as absent. Minutes later the isolated
//! node replays hints older than the tombstones, which must still exist.
//!
//! The scenario extends the chaos, and has its own stream, so it changes no other draw. It has its own keys, so the
//! delete is the last write of each.

use crate::rng::{Purpose, Stream};
use crate::scenario::Mix;
use crate::scenario::config::Config;
use crate::scenario::nemesis::{Fault, FaultKind};
use crate::scenario::workload::{Action, Op};

/// The first key of the scenario, between those of the workload and those of the later phases.
const FIRST_KEY: u32 = 500_000;
/// The number of keys. In a mesh of a dozen nodes, few keys have both the chosen owner and the chosen fallback node.
const KEYS: u32 = 24;

/// Appends the scenario to a plan, if the seed draws it.
pub(crate) fn append(seed: u64, config: &mut Config, faults: &mut Vec<Fault>, ops: &mut Vec<Op>) {
    let stream = &mut Stream::new(seed, Purpose::Latecomer, 0);
    let chosen = stream.chance(if config.mix == Some(Mix::F4) { 500 } else { 20 });
    // Fallback nodes are not owners: there must be more nodes than copies.
    let spaces: Vec<u8> = (0u8..)
        .zip(&config.spaces)
        .filter(|(_, rules)| u16::from(rules.n) < config.nodes)
        .map(|(space, _)| space)
        .collect();
    if !chosen || spaces.is_empty() || config.core.len() < 2 {
        return;
    }
    let space = stream.pick(&spaces);
    let owner = stream.below(config.core.len() as u64) as usize;
    let other = (owner + 1 + stream.below(config.core.len() as u64 - 1) as usize) % config.core.len();
    let (owner, late) = (config.core[owner], config.core[other]);
    let away_at = config.chaos_ms + stream.between(5_000, 20_000);
    let away_ms = stream.between(5_000, 20_000);
    let away = match stream.below(5) {
        0..2 => FaultKind::Pause { machine: owner },
        2..4 => FaultKind::Isolate { machine: owner },
        _ => FaultKind::Crash { machine: owner },
    };
    let back_at = away_at + away_ms;
    let (late_at, late_ms) = (back_at + stream.below(6_000), stream.between(90_000, 240_000));
    faults.push(Fault { at_ms: away_at, for_ms: away_ms, kind: away });
    faults.push(Fault { at_ms: late_at, for_ms: late_ms, kind: FaultKind::Isolate { machine: late } });
    config.chaos_ms = late_at + late_ms;
    let copies = config.spaces[usize::from(space)].n;
    let from = ops.len();
    for key in FIRST_KEY..FIRST_KEY + KEYS {
        let mut op = |at_ms, act, strict, w| Op {
            at_ms,
            client: stream.below(u64::from(config.clients)) as u16,
            space,
            key,
            act,
            strict: Some(strict),
            r: None,
            w,
            deadline_ms: 5_000,
            target: stream.bits(),
            smart: false,
            retries: 3,
        };
        // W = N while one of N is away: a fallback node must take its place.
        let spread = u64::from(key - FIRST_KEY) * 60;
        ops.push(op(
            away_at + 1_000 + spread * away_ms / 4_000,
            Action::Put { size: 40, ttl_ms: 0 },
            false,
            Some(copies),
        ));
        ops.push(op(back_at + 15_000 + spread, Action::Delete, true, (key % 2 == 0).then_some(copies)));
        ops.push(op(back_at + 22_000 + spread, Action::Get, true, None));
    }
    ops[from..].sort_by_key(|op| op.at_ms);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{Plan, config, nemesis, workload};

    #[test]
    fn it_follows_the_chaos_and_moves_no_other_draw() {
        let mut with = 0;
        for seed in 0..400 {
            let mix = (seed % 4 == 0).then_some(Mix::F4);
            let (plan, config) = (Plan::without_tier(seed, mix), config::draw(seed, mix));
            let (faults, ops) = (nemesis::draw(seed, &config), workload::draw(seed, &config));
            assert_eq!(plan.faults[..faults.len()], faults);
            assert_eq!(plan.ops[..ops.len()], ops);
            if plan.faults.len() == faults.len() {
                assert_eq!((plan.ops.len(), plan.config.chaos_ms), (ops.len(), config.chaos_ms));
                continue;
            }
            with += 1;
            let appended = &plan.ops[ops.len()..];
            assert!(appended.iter().all(|op| op.at_ms >= config.chaos_ms && op.at_ms < plan.config.chaos_ms));
            assert!(appended.windows(2).all(|pair| pair[0].at_ms <= pair[1].at_ms));
            assert_eq!(plan.check(), Ok(()));
        }
        assert!((10..100).contains(&with), "{with} of 400");
    }

    #[test]
    fn each_key_is_written_while_the_owner_is_away_and_deleted_last() {
        let plans = (0..40).map(|seed| Plan::of_seed(seed, Some(Mix::F4)));
        let late = plans.filter(|plan| plan.ops.iter().any(|op| op.key >= FIRST_KEY));
        for plan in late {
            let [away, late] = &plan.faults[plan.faults.len() - 2..] else { panic!("there are two") };
            let back_at = away.at_ms + away.for_ms;
            assert!(late.at_ms >= back_at && late.at_ms < back_at + 10_000, "before a hint may be replayed");
            for op in plan.ops.iter().filter(|op| op.key >= FIRST_KEY) {
                match op.act {
                    Action::Put { .. } => assert!((away.at_ms..back_at).contains(&op.at_ms)),
                    Action::Delete | Action::Get => assert!(op.at_ms > late.at_ms + 5_000),
                    Action::Add { .. } | Action::Swap { .. } | Action::Touch { .. } => panic!("{op:?}"),
                }
            }
        }
    }
}
