//! Names the anomalies of a history that has no order. The names never decide whether a history passes.

use super::model::{GaveUp, has_order};
use super::{Anomaly, NIL, Operation, Outcome};
use crate::scenario::defaults::requests::{Action, Form, Request};
use std::collections::BTreeSet;

/// At least one anomaly, each with the part of the history that shows it.
pub(super) fn classify(history: &[Operation]) -> Result<Vec<(Anomaly, Vec<Operation>)>, GaveUp> {
    let commands = history.iter().flat_map(|operation| &operation.request.commands);
    let mut found = Vec::new();
    for key in commands.map(|command| &command.key).collect::<BTreeSet<_>>() {
        let of_key: Vec<Operation> = history.iter().filter_map(|operation| restrict(operation, key)).collect();
        if !has_order(&of_key)? {
            found.extend(classify_key(of_key)?);
        }
    }
    if found.is_empty() {
        let edits = without_plain_reads(history);
        found.push(if history.iter().any(|operation| operation.request.form == Form::Mset) {
            (Anomaly::TornMset, shortest_prefix(history)?)
        } else if has_order(&edits)? {
            (Anomaly::TornTransaction, shortest_prefix(history)?)
        } else {
            (Anomaly::NotSerializable, shortest_prefix(&edits)?)
        });
    }
    Ok(found)
}

/// The part of an operation that concerns one key. That of an `MSET` or `MGET` is a plain command.
fn restrict(operation: &Operation, key: &str) -> Option<Operation> {
    let Request { form, commands } = &operation.request;
    let places: Vec<usize> = (0..commands.len()).filter(|at| commands[*at].key == key).collect();
    let outcome = match operation.replies() {
        Some(replies) => Outcome::Replies(places.iter().map(|at| replies[*at].clone()).collect()),
        // An `MSET` that writes and fails is torn, which the history of one key cannot show.
        None if *form == Form::Mset => Outcome::Unknown("a part of an MSET".to_owned()),
        None => operation.outcome.clone(),
    };
    let form = if *form == Form::Transaction { *form } else { Form::Single };
    let request = Request { form, commands: places.iter().map(|at| commands[*at].clone()).collect() };
    (!places.is_empty()).then_some(Operation { request, outcome, ..*operation })
}

fn without_plain_reads(history: &[Operation]) -> Vec<Operation> {
    let is_kept = |operation: &&Operation| operation.request.form == Form::Transaction || !operation.request.is_read();
    history.iter().filter(is_kept).cloned().collect()
}

/// A wrong final value is an anomaly of its own, so that a wrong reply before it does not hide it.
fn classify_key(history: Vec<Operation>) -> Result<Vec<(Anomaly, Vec<Operation>)>, GaveUp> {
    let without_count = |operation: &Operation| match (&operation.request.commands[0].action, operation.replies()) {
        (Action::Delete, Some(_)) => Operation { outcome: Outcome::Applied, ..operation.clone() },
        _ => operation.clone(),
    };
    let deletes = commands(&history).any(|(action, _)| *action == Action::Delete);
    if deletes && has_order(&history.iter().map(without_count).collect::<Vec<_>>())? {
        let anomaly = repeated_result(&without_plain_reads(&history)).unwrap_or(Anomaly::WrongDelCount);
        return Ok(vec![(anomaly, history)]);
    }
    let (edits, is_lost) = (without_plain_reads(&history), has_wrong_final_value(&history)?);
    let mut found = Vec::new();
    if !has_order(&edits)? {
        let prefix = shortest_prefix(&edits)?;
        found.push(match repeated_result(&edits) {
            Some(anomaly) => (anomaly, edits),
            None if ends_with_winner(&prefix) => (Anomaly::TwoWinners, prefix),
            None => (Anomaly::WrongReply, prefix),
        });
    } else if !is_lost {
        found.push((Anomaly::StaleRead, shortest_prefix(&history)?));
    }
    found.extend(is_lost.then_some((Anomaly::WrongFinalValue, history)));
    Ok(found)
}

/// The commands that may have run, each with its reply if it has one.
fn commands(history: &[Operation]) -> impl Iterator<Item = (&Action, Option<&str>)> {
    history.iter().filter(|operation| !matches!(operation.outcome, Outcome::Refused(_))).flat_map(|operation| {
        let reply = |at: usize| operation.replies().map(|replies| replies[at].as_str());
        operation.request.commands.iter().enumerate().map(move |(at, command)| (&command.action, reply(at)))
    })
}

fn replies_to<'a>(history: &'a [Operation], wanted: &'a Action) -> impl Iterator<Item = &'a str> {
    commands(history).filter(move |(action, _)| *action == wanted).filter_map(|(_, reply)| reply)
}

fn has_duplicates<'a>(mut items: impl Iterator<Item = &'a str>) -> bool {
    let mut seen = BTreeSet::new();
    items.any(|item| !seen.insert(item))
}

/// Finds a result that only one command can have, and that two have.
fn repeated_result(edits: &[Operation]) -> Option<Anomaly> {
    let creations = commands(edits).filter(|(action, _)| **action != Action::Delete).count();
    let only_counts = commands(edits).all(|(action, _)| *action == Action::Increment(1));
    if has_duplicates(replies_to(edits, &Action::Pop).filter(|reply| *reply != NIL)) {
        Some(Anomaly::DoublePop)
    } else if replies_to(edits, &Action::Delete).filter(|reply| *reply == ":1").count() > creations.max(1) {
        Some(Anomaly::TwoDelWinners)
    } else if only_counts && has_duplicates(replies_to(edits, &Action::Increment(1))) {
        Some(Anomaly::RepeatedNumber)
    } else {
        None
    }
}

/// Whether a command has a condition, and its reply says that this held; `None` for other commands.
fn has_won(action: &Action, reply: &str) -> Option<bool> {
    let is_conditional = matches!(
        action,
        Action::SetIfAbsent(_)
            | Action::SetIfEqual(..)
            | Action::GetDelete
            | Action::DeleteIfEqual(_)
            | Action::Add(_)
            | Action::Remove(_)
    );
    is_conditional.then_some(reply != NIL && reply != ":0")
}

/// Whether the last reply of a history is that of a condition that held.
fn ends_with_winner(history: &[Operation]) -> bool {
    let last = history.iter().filter_map(|it| Some((it, it.replies()?))).max_by_key(|(it, _)| it.ended);
    last.is_some_and(|(last, replies)| has_won(&last.request.commands[0].action, &replies[0]) == Some(true))
}

/// Whether the last read follows all writes, and no order of those explains it, whatever they replied.
fn has_wrong_final_value(history: &[Operation]) -> Result<bool, GaveUp> {
    let is_answered_read = |operation: &&Operation| operation.request.is_read() && operation.replies().is_some();
    let Some(last) = history.iter().filter(is_answered_read).max_by_key(|read| read.begun) else { return Ok(false) };
    let writes = || history.iter().filter(|operation| !operation.request.is_read());
    if writes().any(|write| write.ended >= last.begun) {
        return Ok(false);
    }
    if let (Action::Range, Some([left])) = (&last.request.commands[0].action, last.replies()) {
        return Ok(has_wrong_elements(history, left));
    }
    let effect = |write: &Operation| match write.replies() {
        Some([reply]) if has_won(&write.request.commands[0].action, reply) == Some(false) => None,
        Some(_) => Some(Operation { outcome: Outcome::Applied, ..write.clone() }),
        None => Some(write.clone()),
    };
    Ok(!has_order(&writes().filter_map(effect).chain([last.clone()]).collect::<Vec<_>>())?)
}

/// Whether a list ends with an element too many or too few. Each pop without a reply may have taken one.
fn has_wrong_elements(history: &[Operation], left: &str) -> bool {
    let popped: BTreeSet<&str> = replies_to(history, &Action::Pop).filter(|reply| *reply != NIL).collect();
    let mut seen: Vec<&str> = left.trim_matches(['[', ']']).split_whitespace().chain(popped).collect();
    let mut missing = 0;
    for (action, reply) in commands(history) {
        match action {
            Action::Push(element) => match seen.iter().position(|it| it == element) {
                Some(at) => drop(seen.swap_remove(at)),
                None => missing += i64::from(reply.is_some()),
            },
            Action::Pop => missing -= i64::from(reply.is_none()),
            _ => {}
        }
    }
    missing > 0 || !seen.is_empty()
}

/// The history up to the first outcome that leaves it without an order. Requests in progress then have no outcome.
fn shortest_prefix(history: &[Operation]) -> Result<Vec<Operation>, GaveUp> {
    let until = |time: u64| -> Vec<Operation> {
        let cut = |operation: &Operation| match operation.ended <= time {
            true => operation.clone(),
            false => Operation { outcome: Outcome::Unknown("in progress".to_owned()), ..operation.clone() },
        };
        history.iter().filter(|operation| operation.begun <= time).map(cut).collect()
    };
    let mut ends: Vec<u64> = history.iter().map(|operation| operation.ended).collect();
    ends.sort_unstable();
    let mut gave_up = Ok(());
    let first = ends.partition_point(|end| has_order(&until(*end)).map_err(|error| gave_up = Err(error)) == Ok(true));
    gave_up.map(|()| until(ends[first]))
}
