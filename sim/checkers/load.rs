//! L11 `load-slows`: under load the mesh gets slower, and fails no request that its links can carry.
//!
//! A request belongs to the phase in which it was sent. No request of a `SERVED` phase may fail. In the phase
//! `OVERLOAD` a write may be refused, but its outcome is never unknown. A burst sends about as many bytes between nodes
//! as the same writes one after the other.

use super::{Finding, Invariant, Verdict};
use crate::record::history::{End, Event, History};

/// The writes of a burst, one after the other.
pub const IN_TURN: &str = "writes in turn";
/// The same writes at once, and small requests beside them.
pub const BURST: &str = "burst of writes";
/// Reads of all those values at once.
pub const READS: &str = "burst of reads";
/// Three times the writes that the links carry.
pub const OVERLOAD: &str = "lasting overload";
/// Requests at the healthy nodes, from 5 s after another one has turned slow, and through its return.
pub const SLOW_NODE: &str = "beside a slow node";
const SERVED: [&str; 4] = [IN_TURN, BURST, READS, SLOW_NODE];
/// A burst may send so many percent of the bytes of its writes in turn.
const BYTES_PERCENT_MAX: u64 = 115;

/// Judges the requests of these phases.
pub fn check(history: &History) -> Verdict {
    let phases = history.events.iter().filter_map(|event| match event {
        Event::Phase { t, name } => Some((*t, name.as_str())),
        _ => None,
    });
    let (phases, mut verdict) = (phases.collect::<Vec<_>>(), Verdict::Unknown("no request ran under load"));
    for op in history.ops() {
        let phase = phases.iter().rev().find(|(from, _)| *from <= op.invoke.t).map_or("", |(_, name)| name);
        let failure = match op.end {
            _ if !SERVED.contains(&phase) && phase != OVERLOAD => continue,
            Some(End::Fail(end)) if matches!(end.status.as_str(), "conflict" | "not found") => None,
            Some(End::Fail(end)) if phase == OVERLOAD && end.status == "overloaded" && op.invoke.f != "get" => None,
            Some(End::Fail(end) | End::Maybe(end)) => Some(end),
            Some(End::Ok(_)) | None => None,
        };
        if let Some(end) = failure {
            let what = format!("{} of {} in the phase {phase:?} ended as {}", op.invoke.f, op.invoke.key, end.status);
            return Verdict::Invalid(Finding { invariant: Invariant::L11, t: end.t, what, ops: vec![end.op] });
        }
        verdict = Verdict::Valid;
    }
    verdict
}

/// Describes a burst that has sent too many bytes between nodes.
pub fn excess_bytes(in_turn: u64, at_once: u64) -> Option<String> {
    (at_once * 100 > in_turn * BYTES_PERCENT_MAX)
        .then(|| format!("a burst sent {at_once} bytes between nodes, and the same writes in turn {in_turn}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{history, write};
    use crate::record::history::Complete;

    fn verdict(phase: &str, end: fn(Complete) -> Event, status: &str) -> Verdict {
        let end = end(Complete { t: 9_000, op: 1, status: status.to_owned(), ..Complete::default() });
        check(&history(vec![Event::Phase { t: 0, name: phase.to_owned() }, write(1, 1, "k"), end]))
    }

    #[test]
    fn a_failure_in_a_burst_an_unknown_outcome_under_overload_and_repeated_bytes_are_refused() {
        for bad in [verdict(BURST, Event::Fail, "overloaded"), verdict(OVERLOAD, Event::Maybe, "unknown")] {
            assert!(matches!(bad, Verdict::Invalid(Finding { invariant: Invariant::L11, .. })));
        }
        assert!(excess_bytes(100, 116).is_some());
    }

    #[test]
    fn a_refusal_under_overload_is_accepted_and_other_phases_are_not_judged() {
        assert_eq!(verdict(OVERLOAD, Event::Fail, "overloaded"), Verdict::Valid);
        assert!(matches!(verdict("chaos", Event::Maybe, "unknown"), Verdict::Unknown(_)));
        assert_eq!(excess_bytes(100, 115), None);
    }
}
