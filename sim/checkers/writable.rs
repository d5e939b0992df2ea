//! L8 `writable`: N-W dead owners stop no strict write, and N dead owners stop no sloppy write while W nodes are up.
//!
//! A history does not show whether enough nodes are up, so its recorder marks requests with `Invoke::must`. It does so
//! if no fault is active, no node lost memory, and enough owners (strict) or members (sloppy) are up. Such a write must
//! not be rejected for lack of nodes.
//!
//! Seconds after a node's death, a request may still be forwarded to it (guarantees: "first seconds of a fault"). In
//! the phase `write` all nodes know the dead ones. There every failure and every timeout counts, unless a fact about
//! the machines of that key explains it.

use super::exemptions::Evidence;
use super::{Finding, Invariant, Verdict};
use crate::record::facts::Condition;
use crate::record::history::{Complete, End, Event, History, Op};

/// Rejections that have other causes than missing nodes (guarantees: "overload").
const OTHER_REASONS: [&str; 7] =
    ["out of memory", "too large", "conflict", "not found", "overloaded", "no such namespace", "not owner"];

/// The phase in which all nodes know which nodes are dead.
pub const SETTLED: &str = "write";

/// Judges every write that must be served.
pub fn check(history: &History) -> Verdict {
    let (evidence, mut judged) = (Evidence::of(&history.events), 0);
    let began = |event: &Event| {
        if let Event::Phase { t, name } = event { (name == SETTLED).then_some(*t) } else { None }
    };
    let settled = history.events.iter().filter_map(began).min().unwrap_or(u64::MAX);
    for op in history.ops().iter().filter(|op| op.writes() && op.invoke.must) {
        let is_settled = op.invoke.t >= settled;
        match op.end {
            Some(End::Fail(end)) if !is_settled && OTHER_REASONS.contains(&end.status.as_str()) => {}
            Some(End::Maybe(_)) if !is_settled => {}
            Some(End::Fail(end) | End::Maybe(end)) if is_settled && is_explained(history, &evidence, op, end) => {}
            Some(End::Fail(end) | End::Maybe(end)) => {
                let mode = if op.invoke.strict { "strict" } else { "sloppy" };
                let what = format!(
                    "{mode} {} op {} of {}/{} with W={} failed at n{}: {}, though enough nodes live",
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

/// Whether a fact explains the status of a failed write (guarantees: "full owner"; guarantees: "overload"; known
/// issues: "A command answers `-UNKNOWN`").
fn is_explained(history: &History, evidence: &Evidence<'_>, op: &Op<'_>, end: &Complete) -> bool {
    let has = |conditions: &[Condition]| evidence.has(&evidence.involved(op), conditions, (op.invoke.t, end.t));
    match end.status.as_str() {
        // Any machine can be the fallback of a dead owner (guarantees: "full fallback").
        "out of memory" | "unavailable"
            if !op.invoke.strict && has(&[Condition::Down]) && evidence.has_full_hints(end.t) =>
        {
            true
        }
        "out of memory" | "overloaded" => has(&[Condition::Full]),
        // The coordinator reports a full replica in this way.
        "unavailable" => !op.refused() && has(&[Condition::Full]),
        "unknown" | "timeout" | "no answer" => !op.refused() && has(&[Condition::Full, Condition::Noise]),
        "not owner" => has(&[Condition::Transition]),
        "no such namespace" => history.events.iter().any(|event| match event {
            Event::Flush { ns, .. } => *ns == op.invoke.ns,
            event => matches!(event, Event::Founded { .. }),
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::sample::{began, fail, history, maybe, ok, placed, write};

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
        let early = history(vec![must(1, 0), ok(1, 5, 1), must(2, 6), partly.clone()]);
        assert_eq!(check(&early), Verdict::Valid, "not everybody knows who is gone");
        let settled = Event::Phase { t: 0, name: SETTLED.to_owned() };
        let bad = history(vec![settled, must(1, 0), ok(1, 5, 1), must(2, 6), partly]);
        let Verdict::Invalid(finding) = check(&bad) else { panic!("accepted") };
        assert_eq!((finding.invariant, finding.ops), (Invariant::L8, vec![2]));
    }

    #[test]
    fn a_timeout_or_a_full_memory_needs_a_fact_about_the_key() {
        let with = |status: &str, facts: &[Event]| {
            let settled = Event::Phase { t: 0, name: SETTLED.to_owned() };
            let end = Complete { t: 9_000, op: 2, status: status.to_owned(), ..Complete::default() };
            let end = if status == "out of memory" { Event::Fail(end) } else { Event::Maybe(end) };
            check(&history([facts, &[placed("k"), settled, must(1, 0), ok(1, 5, 1), must(2, 6), end]].concat()))
        };
        for status in ["unknown", "no answer", "unavailable", "out of memory"] {
            assert!(matches!(with(status, &[]), Verdict::Invalid(_)), "{status}");
            assert!(matches!(with(status, &[began(0, Condition::Full, 4)]), Verdict::Invalid(_)), "{status}");
            assert_eq!(with(status, &[began(0, Condition::Full, 1)]), Verdict::Valid, "{status}");
        }
        assert!(matches!(with("out of memory", &[began(0, Condition::HintsFull, 4)]), Verdict::Invalid(_)));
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
