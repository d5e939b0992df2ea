//! One Redis as a sequential specification, and the search for an order of a history that it accepts.
//!
//! The search is that of Wing, Gong and Lowe, from the crate `todc-utils`. A request is one step, whatever its number
//! of keys. So an order that exists shows linearizability for each key, and strict serializability for transactions.

use super::{NIL, OK, Operation, Outcome, array, integer};
use crate::scenario::defaults::SKEW_MAX_MS;
use crate::scenario::defaults::requests::{Action, Command, Form};
use std::{cell::Cell, collections::BTreeMap, marker::PhantomData};
use todc_utils::{
    linearizability::{
        WGLChecker,
        history::{Action as Event, History},
    },
    specifications::Specification,
};

/// The most steps that one search tries. A count, unlike a time, gives the same verdict on each machine.
const STEPS_MAX: u32 = 2_000_000;

/// The most that the clocks of two nodes differ, in microseconds, with the rounding of versions to milliseconds.
const CLOCK_SPREAD: u64 = 2 * (SKEW_MAX_MS + 1) * 1_000;

/// The search has tried too many steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GaveUp;

/// A string as one item, or the items of a list or set. A missing key has none.
type Value = Vec<String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Entry {
    value: Value,
    /// Values that plain `SET`s have replaced, each with the end of the first such `SET` to end. A plain read that
    /// began by then may still return one (guarantees: "write in progress").
    replaced: Vec<(Value, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Step<'a> {
    operation: &'a Operation,
    steps_left: &'a Cell<u32>,
}

struct Redis<'a>(PhantomData<&'a ()>);

impl<'a> Specification for Redis<'a> {
    type State = BTreeMap<&'a str, Entry>;
    type Operation = Step<'a>;

    fn init() -> Self::State {
        BTreeMap::new()
    }

    fn apply(&Step { operation, steps_left }: &Step<'a>, state: &Self::State) -> (bool, Self::State) {
        // Without steps each operation is rejected, so the search unwinds.
        let Some(left) = steps_left.get().checked_sub(1) else { return (false, Self::init()) };
        steps_left.set(left);
        let mut state = state.clone();
        let fits = operation.request.commands.iter().enumerate().all(|(at, Command { key, action })| {
            let reply = operation.replies().map(|replies| replies[at].as_str());
            state.entry(key).or_default().run(operation, action, reply)
        });
        (fits, state)
    }
}

impl Entry {
    /// Runs one command of `operation`. Returns whether it can give `reply`; `None` stands for any.
    fn run(&mut self, operation: &Operation, action: &Action, reply: Option<&str>) -> bool {
        let before = self.value.clone();
        let expected = execute(&mut self.value, action);
        match (operation.request.form, action) {
            (Form::Single | Form::Mget, Action::Get) => {
                let missed = |(old, until): &(Value, u64)| operation.begun <= *until && reply == Some(text(old));
                if self.replaced.iter().any(missed) {
                    return true;
                }
            }
            (Form::Single, Action::Set(_)) => {
                self.replaced.retain(|(_, until)| operation.begun <= *until);
                self.replaced.push((before, u64::MAX));
                self.replaced.iter_mut().for_each(|(_, until)| *until = operation.effect_ends().min(*until));
            }
            _ if self.value != before => self.replaced.clear(),
            _ => {}
        }
        reply.is_none_or(|reply| reply == expected)
    }
}

fn text(value: &Value) -> &str {
    value.first().map_or(NIL, String::as_str)
}

/// Changes the value as Redis does, and returns the reply. The workloads use each key with one type.
fn execute(value: &mut Value, action: &Action) -> String {
    let old = text(value).to_owned();
    let exists = !value.is_empty();
    match action {
        Action::Get => old,
        Action::SetIfAbsent(_) if exists => NIL.to_owned(),
        Action::SetIfEqual(_, expected) if !value.contains(expected) => NIL.to_owned(),
        Action::Set(new) | Action::SetIfAbsent(new) | Action::SetIfEqual(new, _) => {
            *value = vec![new.clone()];
            OK.to_owned()
        }
        Action::GetSet(new) => {
            *value = vec![new.clone()];
            old
        }
        Action::Append(tail) => {
            *value = vec![value.concat() + tail];
            integer(value[0].len())
        }
        Action::Expire => integer(u8::from(exists)),
        Action::Delete => {
            value.clear();
            integer(u8::from(exists))
        }
        Action::GetDelete => {
            value.clear();
            old
        }
        Action::Increment(amount) => {
            let sum = amount + if exists { old.parse::<i64>().expect("a counter has only increments") } else { 0 };
            *value = vec![sum.to_string()];
            integer(sum)
        }
        Action::Push(element) => {
            value.push(element.clone());
            integer(value.len())
        }
        Action::Pop if exists => value.remove(0),
        Action::Pop => old,
        Action::Range => array(value),
        Action::Add(member) => {
            let place = value.binary_search(member).err();
            place.into_iter().for_each(|at| value.insert(at, member.clone()));
            integer(u8::from(place.is_some()))
        }
        Action::Remove(item) | Action::DeleteIfEqual(item) => integer(value.extract_if(.., |it| it == item).count()),
        Action::IsMember(member) => integer(u8::from(value.contains(member))),
    }
}

/// The latest time that an operation can have in an order. A plain read may show a `SET` in progress early (guarantees:
/// "write in progress"). Clocks order that `SET` and a write just after the read, but no later write may lose to it.
fn latest_moment(operation: &Operation, history: &[Operation]) -> u64 {
    let (Form::Single | Form::Mget, Some(replies)) = (operation.request.form, operation.replies()) else {
        return operation.effect_ends();
    };
    let shows = |set: &&Operation| match (set.request.form, &set.request.commands[0]) {
        (Form::Single, Command { key, action: Action::Set(value) }) if set.begun <= operation.ended => {
            let mut reads = operation.request.commands.iter().zip(replies);
            reads.any(|(read, reply)| read.action == Action::Get && read.key == *key && reply == value)
        }
        _ => false,
    };
    let set_ends = history.iter().filter(shows).map(Operation::effect_ends).max().unwrap_or(0);
    set_ends.clamp(operation.ended, operation.ended + CLOCK_SPREAD)
}

/// Whether one Redis, which starts empty, could have given the replies of `history`.
///
/// A refused request has no effect. A request with an unknown outcome takes effect once, at any time after it began.
/// The end of the history is such a time, and equals no effect.
pub(super) fn has_order(history: &[Operation]) -> Result<bool, GaveUp> {
    search(history, STEPS_MAX)
}

pub(super) fn search(history: &[Operation], steps_max: u32) -> Result<bool, GaveUp> {
    let steps_left = &Cell::new(steps_max);
    let matters = |operation: &&Operation| match operation.outcome {
        Outcome::Replies(_) | Outcome::Applied => true,
        Outcome::Unknown(_) => !operation.request.is_read(),
        Outcome::Refused(_) => false,
    };
    let mut events = Vec::new();
    for (number, operation) in history.iter().filter(matters).enumerate() {
        let step = Step { operation, steps_left };
        // At equal times the calls come first, so such operations count as concurrent.
        events.push(((operation.begun, false), (number, Event::Call(step))));
        events.push(((latest_moment(operation, history), true), (number, Event::Response(step))));
    }
    events.sort_by_key(|(time, _)| *time);
    let events: Vec<_> = events.into_iter().map(|(_, event)| event).collect();
    let is_found = events.is_empty() || WGLChecker::<Redis<'_>>::is_linearizable(History::from_actions(events));
    if is_found || steps_left.get() > 0 { Ok(is_found) } else { Err(GaveUp) }
}
