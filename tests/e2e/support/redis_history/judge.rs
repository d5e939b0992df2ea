//! Judges the commands on one key against its final value, by the promises of docs/design/guarantees.md and
//! docs/reference/redis.md.
//!
//! These rules are for network partitions, layout changes and upgrades. A mesh with one faulty node has the
//! stricter checker in `sim/checkers/linearizability`.
//!
//! The rules assume that no entry is evicted or expires, and that at most one node at a time loses its memory.

use super::{KeyKind, NIL, OLD_VALUE, Operation, Outcome};
use std::collections::BTreeSet;

/// What happened to the mesh while a history was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disruption {
    /// Nodes joined or restarted gracefully. Each key had one deciding node at a time, and reads saw earlier writes.
    Planned,
    /// Nodes could not reach each other. Both sides may have returned the same number or element, and sloppy reads may
    /// have been stale (guarantees: "sloppy quorum").
    Fault,
}

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    /// An acknowledged write is missing.
    Lost,
    /// A value is back after an acknowledged delete, overwrite, removal or pop.
    Resurrected,
    /// One command took effect twice, or two commands got the same number or element.
    Duplicated,
    /// A value is there that no command wrote, or only a rejected one.
    Phantom,
    /// A read or a removal missed an earlier acknowledged write.
    StaleRead,
}

/// Each anomaly with the value that shows it.
type Findings = Vec<(Anomaly, String)>;

/// Judges the operations on a key, in the order in which they ended. `last` is the reply to the final read.
pub(super) fn judge(
    kind: KeyKind,
    operations: &[Operation],
    last: &str,
    is_strict: bool,
    disruption: Disruption,
) -> Findings {
    let is_planned = disruption == Disruption::Planned;
    match kind {
        KeyKind::Register => register(operations, last, is_strict || is_planned),
        KeyKind::Touched => touched(operations, last),
        KeyKind::Counter => counter(operations, last, is_planned),
        KeyKind::Set => members(operations, "SADD", "SREM", last, is_planned),
        KeyKind::Hash => members(operations, "HSET", "HDEL", last, is_planned),
        KeyKind::List | KeyKind::IdleList => list(operations, last, is_planned),
    }
}

fn named<'a>(operations: &'a [Operation], name: &'a str) -> impl Iterator<Item = &'a Operation> {
    operations.iter().filter(move |operation| operation.name == name)
}

fn count_unknown(operations: &[Operation], name: &str) -> usize {
    named(operations, name).filter(|operation| matches!(operation.outcome, Outcome::Unknown(_))).count()
}

fn elements(array: &str) -> Vec<&str> {
    array.trim_matches(['[', ']']).split_whitespace().collect()
}

fn repeated<'a>(values: impl IntoIterator<Item = &'a str>) -> Findings {
    let mut seen = BTreeSet::new();
    values.into_iter().filter(|value| !seen.insert(*value)).map(|value| (Anomaly::Duplicated, value.into())).collect()
}

/// A read returns the last acknowledged write, or a later one with an unknown outcome (known issues: "A command answers
/// `-UNKNOWN`"). An earlier write with an unknown outcome must not overwrite the acknowledged one.
fn register(operations: &[Operation], last: &str, are_reads_fresh: bool) -> Findings {
    let mut findings = Findings::new();
    let (mut allowed, mut overwritten) = (vec![NIL], Vec::new());
    for operation in operations {
        let written = if operation.name == "SET" { operation.argument.as_str() } else { NIL };
        match (operation.name, &operation.outcome) {
            ("GET", Outcome::Ok(value)) if !allowed.contains(&value.as_str()) => {
                if !overwritten.contains(&value.as_str()) {
                    findings.push((Anomaly::Phantom, value.clone()));
                } else if are_reads_fresh {
                    findings.push((Anomaly::StaleRead, value.clone()));
                }
            }
            ("GET", _) | (_, Outcome::Rejected(_)) => {}
            (_, Outcome::Unknown(_)) => allowed.push(written),
            (_, Outcome::Ok(_)) => overwritten.extend(std::mem::replace(&mut allowed, vec![written])),
        }
    }
    if !allowed.contains(&last) {
        let anomaly = match last {
            NIL => Anomaly::Lost,
            _ if overwritten.contains(&last) => Anomaly::Resurrected,
            _ => Anomaly::Phantom,
        };
        findings.push((anomaly, last.into()));
    }
    findings
}

/// The first operation writes the old value, the second deletes or overwrites it, and the third derives from it.
fn touched(operations: &[Operation], last: &str) -> Findings {
    let [first, rest @ ..] = operations else { return Findings::new() };
    // The old value may have grown by a suffix or by one.
    let is_old = last.starts_with(OLD_VALUE) || last.parse::<u64>().is_ok_and(|number| number > 1);
    let anomaly = match rest.first().filter(|second| second.outcome.may_be_applied()) {
        None if first.outcome.reply().is_some() && !is_old => Anomaly::Lost,
        Some(second) if second.outcome.reply().is_some() && is_old => Anomaly::Resurrected,
        Some(second) if second.outcome.reply().is_some() && second.name == "SET" && last == NIL => Anomaly::Lost,
        None | Some(_) => return Findings::new(),
    };
    vec![(anomaly, last.into())]
}

fn counter(operations: &[Operation], last: &str, are_numbers_unique: bool) -> Findings {
    let numbers: Vec<&str> = named(operations, "INCR").filter_map(|operation| operation.outcome.reply()).collect();
    let (acknowledged, unknown) = (numbers.len(), count_unknown(operations, "INCR"));
    let mut findings = if are_numbers_unique { repeated(numbers) } else { Findings::new() };
    let example = format!("{last} after {acknowledged} acknowledged and {unknown} unknown increments");
    match if last == NIL { Ok(0) } else { last.parse::<usize>() } {
        Ok(sum) if sum < acknowledged => findings.push((Anomaly::Lost, example)),
        Ok(sum) if sum > acknowledged + unknown => findings.push((Anomaly::Duplicated, example)),
        Ok(_) => {}
        Err(_) => findings.push((Anomaly::Phantom, example)),
    }
    findings
}

/// A removal takes away the additions that it has seen. It has seen the only addition of its member if it returns 1.
fn members(operations: &[Operation], add: &str, remove: &str, last: &str, are_reads_fresh: bool) -> Findings {
    let mut present: BTreeSet<&str> = elements(last).into_iter().collect();
    let mut findings = repeated(elements(last));
    for addition in named(operations, add).filter(|addition| addition.outcome.may_be_applied()) {
        let member = addition.argument.as_str();
        let (is_acknowledged, is_present) = (addition.outcome.reply().is_some(), present.remove(member));
        let removal = named(operations, remove).find(|removal| removal.argument == member);
        let anomaly = match removal.map(|removal| &removal.outcome) {
            Some(Outcome::Ok(count)) if count == ":1" => is_present.then_some(Anomaly::Resurrected),
            Some(Outcome::Ok(_)) => (is_acknowledged && are_reads_fresh).then_some(Anomaly::StaleRead),
            Some(Outcome::Unknown(_)) => None,
            Some(Outcome::Rejected(_)) | None => (is_acknowledged && !is_present).then_some(Anomaly::Lost),
        };
        findings.extend(anomaly.map(|anomaly| (anomaly, member.into())));
    }
    findings.extend(present.into_iter().map(|member| (Anomaly::Phantom, member.into())));
    findings
}

fn list(operations: &[Operation], last: &str, are_pops_unique: bool) -> Findings {
    let left = elements(last);
    let pops = named(operations, "LPOP").chain(named(operations, "BLPOP"));
    let popped: Vec<&str> = pops.filter_map(|pop| pop.outcome.reply()).filter(|reply| *reply != NIL).collect();
    let mut findings = repeated(left.iter().copied());
    if are_pops_unique {
        findings.extend(repeated(popped.iter().copied()));
    }
    let back = left.iter().filter(|element| popped.contains(element));
    findings.extend(back.map(|element| (Anomaly::Resurrected, (*element).into())));
    let mut seen: BTreeSet<&str> = left.iter().chain(&popped).copied().collect();
    let mut missing = Vec::new();
    for push in named(operations, "RPUSH").filter(|push| push.outcome.may_be_applied()) {
        if !seen.remove(push.argument.as_str()) && push.outcome.reply().is_some() {
            missing.push(push.argument.as_str());
        }
    }
    // Each pop with an unknown outcome may have taken one element (known issues: "A command answers `-UNKNOWN`").
    let unknown = count_unknown(operations, "LPOP");
    if missing.len() > unknown {
        findings.push((Anomaly::Lost, format!("{missing:?} after {unknown} unknown pops")));
    }
    findings.extend(seen.into_iter().map(|element| (Anomaly::Phantom, element.into())));
    findings
}

#[cfg(test)]
mod tests {
    use super::{
        Anomaly::{Duplicated, Lost, Phantom, Resurrected, StaleRead},
        KeyKind::{Counter, Hash, List, Register, Set, Touched},
        *,
    };
    use std::time::{Duration, Instant};

    /// Judges a history such as `SET a => +OK, DEL => -UNKNOWN`.
    fn anomalies(kind: KeyKind, history: &'static str, last: &str, mode: (bool, Disruption)) -> Vec<Anomaly> {
        let operation = |text: &'static str| {
            let (command, reply) = text.split_once(" => ").expect("a command and its reply");
            let (name, argument) = command.split_once(' ').unwrap_or((command, ""));
            let outcome = Outcome::of_reply(reply.into());
            Operation { name, argument: argument.into(), node: 0, sent: Instant::now(), took: Duration::ZERO, outcome }
        };
        let operations: Vec<_> = history.split(", ").map(operation).collect();
        judge(kind, &operations, last, mode.0, mode.1).into_iter().map(|(anomaly, _)| anomaly).collect()
    }

    const SLOPPY_FAULT: (bool, Disruption) = (false, Disruption::Fault);
    const STRICT_FAULT: (bool, Disruption) = (true, Disruption::Fault);
    const PLANNED: (bool, Disruption) = (false, Disruption::Planned);

    #[test]
    fn a_wrong_final_value_is_found_and_each_possible_one_passes() {
        // A history, the final values that it allows, and a wrong one.
        let cases: &[(KeyKind, &str, &[&str], &str, Anomaly)] = &[
            (Register, "SET a => +OK, SET b => +OK", &["b"], "a", Resurrected),
            (Register, "SET a => -UNKNOWN, SET b => +OK", &["b"], "a", Resurrected),
            (Register, "SET a => +OK, DEL => :1", &["nil"], "a", Resurrected),
            (Register, "SET a => +OK, SET b => -UNKNOWN", &["a", "b"], "nil", Lost),
            (Register, "SET a => +OK, SET b => -UNAVAILABLE", &["a"], "b", Phantom),
            (Touched, "SET 1000 => +OK, DEL => :1, EXPIRE 9000 => -UNKNOWN", &["nil"], "1000", Resurrected),
            (Touched, "SET 1000 => +OK, DEL => :1, APPEND x => :5", &["nil", "x"], "1000x", Resurrected),
            (Touched, "SET 1000 => +OK, SET new => +OK, APPEND x => :5", &["new", "newx"], "1000x", Resurrected),
            (Touched, "SET 1000 => +OK, SET new => +OK, EXPIRE 9000 => :1", &["new"], "nil", Lost),
            (Touched, "INCRBY 1000 => :1000, DEL => :1, INCR => :1001", &["nil", "1"], "1001", Resurrected),
            (Touched, "SET 1000 => +OK, DEL => -UNAVAILABLE", &["1000"], "nil", Lost),
            (Counter, "INCR => :1, INCR => -UNKNOWN, INCR => -TIMEOUT", &["1", "2"], "3", Duplicated),
            (Counter, "INCR => :1, INCR => :2", &["2"], "1", Lost),
            (Counter, "INCR => :1", &["1"], "nil", Lost),
            (Set, "SADD a => :1, SADD b => :1, SREM a => :1", &["[b]"], "[a b]", Resurrected),
            (Set, "SADD a => -UNKNOWN, SREM a => :1", &["[]"], "[a]", Resurrected),
            (Set, "SADD a => :1, SADD b => :1, SREM b => -UNKNOWN", &["[a]", "[a b]"], "[b]", Lost),
            (Set, "SADD a => -UNKNOWN, SADD b => -OOM", &["[]", "[a]"], "[b]", Phantom),
            (Hash, "HSET a => :1, HDEL a => :1", &["[]"], "[a]", Resurrected),
            (Hash, "HSET a => :1, HDEL a => -UNAVAILABLE", &["[a]"], "[]", Lost),
            (List, "RPUSH a => :1, RPUSH b => :2, LPOP => a", &["[b]"], "[a b]", Resurrected),
            (List, "RPUSH a => :1, RPUSH b => :2, LPOP => -UNKNOWN", &["[a b]", "[b]"], "[]", Lost),
            (List, "RPUSH a => -UNKNOWN", &["[]", "[a]"], "[a a]", Duplicated),
            (List, "RPUSH a => -UNAVAILABLE, LPOP => nil", &["[]"], "[a]", Phantom),
        ];
        for (kind, history, allowed, wrong, anomaly) in cases {
            for mode in [SLOPPY_FAULT, STRICT_FAULT, PLANNED] {
                for last in *allowed {
                    assert_eq!(anomalies(*kind, history, last, mode), [], "{history}: {last}");
                }
                assert_eq!(anomalies(*kind, history, wrong, mode), [*anomaly], "{history}: {wrong}");
            }
        }
    }

    #[test]
    fn replies_that_only_a_fault_excuses_are_found_in_planned_work() {
        for (kind, history, last, anomaly) in [
            (Register, "SET a => +OK, SET b => +OK, GET => a", "b", StaleRead),
            (Counter, "INCR => :1, INCR => :1", "2", Duplicated),
            (Set, "SADD a => :1, SREM a => :0", "[a]", StaleRead),
            (List, "RPUSH a => :1, LPOP => a, LPOP => a", "[]", Duplicated),
        ] {
            assert_eq!(anomalies(kind, history, last, PLANNED), [anomaly], "{history}");
            assert_eq!(anomalies(kind, history, last, SLOPPY_FAULT), [], "{history}");
        }
    }

    #[test]
    fn no_fault_excuses_a_stale_strict_read_or_a_value_that_no_client_wrote() {
        assert_eq!(anomalies(Register, "SET a => +OK, GET => nil", "a", STRICT_FAULT), [StaleRead]);
        assert_eq!(anomalies(Register, "SET a => +OK, GET => z", "a", SLOPPY_FAULT), [Phantom]);
    }
}
