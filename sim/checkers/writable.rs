//! L8 `writable`: N-W dead owners stop no strict write, and N dead owners stop no sloppy write while W nodes are up.
//!
//! A history does not show whether enough nodes are up, so its recorder marks requests with `Invoke::must`. It does so
//! if no fault is active, no node lost memory, and enough owners (strict) or members (sloppy) are up. Such a write must
//! not be rejected for lack of nodes.
//!
//! Seconds after a node's death, a request may still be forwarded to it (guarantees: "first seconds of a fault"). In
//! the phase `write` all nodes know the dead ones, so a write must not end as unavailable with an unknown outcome
//! either. The exception is a replica that is out of memory, which the coordinator reports in the same way (guarantees:
//! "full owner"). Other unknown outcomes, and the rejections in `OTHER_REASONS`, are no violation (known issues: "A
//! command answers `-UNKNOWN`"; guarantees: "overload").

use super::{Finding, Invariant, Verdict};
use crate::record::history::{End, Event, History};

/// Rejections that have other causes than missing nodes.
const OTHER_REASONS: [&str; 7] =
    ["out of memory", "too large", "conflict", "not found", "overloaded", "no such namespace", "not owner"];

/// Too few nodes took the write; it may still be applied on them.
const UNAVAILABLE: &str = "unavailable";
/// The fault event that records a replica's rejection for lack of memory.
pub const REPLICA_OUT_OF_MEMORY: &str = "a replica had no memory for a write";

/// The phase in which all nodes know which nodes are dead.
pub const SETTLED: &str = "write";

/// Judges every write that must be served.
pub fn check(history: &History) -> Verdict {
    let mut judged = 0;
    let starved =
        history.events.iter().any(|event| matches!(event, Event::Fault { what, .. } if what == REPLICA_OUT_OF_MEMORY));
    let began = |event: &Event| {
        if let Event::Phase { t, name } = event { (name == SETTLED).then_some(*t) } else { None }
    };
    let settled = history.events.iter().filter_map(began).min().unwrap_or(u64::MAX);
    for op in history.ops().iter().filter(|op| op.writes() && op.invoke.must) {
        match op.end {
            Some(End::Fail(end)) if OTHER_REASONS.contains(&end.status.as_str()) => {}
            Some(End::Maybe(end)) if starved || op.invoke.t < settled || end.status != UNAVAILABLE => {}
            Some(End::Fail(end) | End::Maybe(end)) => {
                let mode = if op.invoke.strict { "strict" } else { "sloppy" };
                let what = format!(
                    "{mode} {} op {} of {}/{} with W={} was refused by n{}: {}, though enough nodes live",
                    op.invoke.f, op.invoke.op, op.invoke.ns, op.invoke.key, op.invoke.w, op.invoke.node, end.status
                );
                let ops = vec![op.invoke.op];
                return Verdict::Invalid(Finding { invariant: Invariant::L8, t: end.t, what, ops });
            }
            Some(End::Ok(_)) => judged += 1,
            None => {}
        }
    }
    if judged == 0 { Verdict::Unknown("no write that had to be served") } else { Verdict::Valid }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{fail, history, maybe, ok, write};
    use crate::record::history::Complete;

    fn must(op: u64, t: u64) -> Event {
        let Event::Invoke(invoke) = write(op, t, "k") else { unreachable!("write makes Invoke") };
        Event::Invoke(crate::record::history::Invoke { must: true, ..invoke })
    }

    #[test]
    fn a_refusal_while_enough_nodes_live_is_refused() {
        let bad = history(vec![must(1, 0), ok(1, 5, 1), must(2, 6), fail(2, 7)]);
        let Verdict::Invalid(finding) = check(&bad) else { panic!("accepted") };
        assert_eq!((finding.invariant, finding.ops), (Invariant::L8, vec![2]));
    }

    #[test]
    fn a_write_that_too_few_took_while_enough_nodes_live_is_refused() {
        let partly = Event::Maybe(Complete { t: 9, op: 2, status: "unavailable".to_owned(), ..Complete::default() });
        let full = Event::Fault { t: 1, what: REPLICA_OUT_OF_MEMORY.to_owned() };
        assert_eq!(check(&history(vec![must(1, 0), ok(1, 5, 1), full, must(2, 6), partly.clone()])), Verdict::Valid);
        let early = history(vec![must(1, 0), ok(1, 5, 1), must(2, 6), partly.clone()]);
        assert_eq!(check(&early), Verdict::Valid, "not everybody knows who is gone");
        let settled = Event::Phase { t: 0, name: SETTLED.to_owned() };
        let bad = history(vec![settled, must(1, 0), ok(1, 5, 1), must(2, 6), partly]);
        let Verdict::Invalid(finding) = check(&bad) else { panic!("accepted") };
        assert_eq!((finding.invariant, finding.ops), (Invariant::L8, vec![2]));
    }

    #[test]
    fn other_writes_other_reasons_and_unknown_outcomes_are_accepted() {
        let full = Event::Fail(Complete { t: 9, op: 4, status: "out of memory".to_owned(), ..Complete::default() });
        let good =
            vec![must(1, 0), ok(1, 5, 1), write(2, 6, "k"), fail(2, 7), must(3, 8), maybe(3, 9), must(4, 8), full];
        assert_eq!(check(&history(good)), Verdict::Valid);
        assert!(matches!(check(&history(vec![write(1, 0, "k"), ok(1, 5, 1)])), Verdict::Unknown(_)));
        assert!(matches!(check(&history(vec![])), Verdict::Unknown(_)));
    }
}
