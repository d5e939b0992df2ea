//! Indexes the facts of a history, so that a checker can ask what happened to the machines of one key.
//!
//! Times are microseconds, and a period includes both its ends.

use crate::record::facts::{Condition, Fact};
use crate::record::history::{Event, Op};
use std::collections::{BTreeMap, BTreeSet};

/// The first and the last moment of a period.
pub type Period = (u64, u64);

/// The machines that may have had a copy of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holders {
    /// The recorder does not know where the key is.
    All,
    /// These machines.
    These(Vec<u16>),
}

impl Holders {
    /// Whether a fact about `machine` concerns a holder. `None` stands for all machines.
    fn has(&self, machine: Option<u16>) -> bool {
        match (self, machine) {
            (Self::These(machines), Some(machine)) => machines.contains(&machine),
            _ => true,
        }
    }
}

/// A condition, from its beginning to its end.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The condition.
    pub condition: Condition,
    /// `None`: all machines.
    pub machine: Option<u16>,
    /// Its beginning.
    pub from: u64,
    /// Its end; `u64::MAX` without one.
    pub until: u64,
}

impl Span {
    /// Whether it lasts during some part of a period.
    pub fn overlaps(&self, (from, to): Period) -> bool {
        self.from <= to && from <= self.until
    }
}

/// The number of machines that `spans` concern. A span of all machines counts as any number.
pub(super) fn count_machines<'s>(spans: impl Iterator<Item = &'s Span>) -> usize {
    spans.map(|span| span.machine).collect::<Option<BTreeSet<u16>>>().map_or(usize::MAX, |machines| machines.len())
}

/// The facts of a history.
#[derive(Debug, Default)]
pub struct Evidence<'a> {
    spans: Vec<Span>,
    placed: BTreeMap<(&'a str, &'a str), &'a [u16]>,
    /// The times of `Fact::Evicted`, ascending.
    evicted: BTreeMap<(&'a str, &'a str), Vec<u64>>,
    /// The times and sizes of `Fact::Shrunk`.
    shrunk: Vec<(u64, usize)>,
}

impl<'a> Evidence<'a> {
    /// Collects the facts among `events`.
    pub fn of(events: &'a [Event]) -> Self {
        let mut evidence = Self::default();
        for event in events {
            let Event::Fact { t, fact } = event else { continue };
            match *fact {
                Fact::Began { condition, machine, until } => {
                    evidence.spans.push(Span { condition, machine, from: *t, until: until.unwrap_or(u64::MAX) });
                }
                Fact::Ended { condition, machine } => evidence.end(*t, &[condition], machine),
                Fact::Ready { machine } => evidence.end(*t, &Condition::WITHOUT_DATA, Some(machine)),
                Fact::Shrunk { members } => evidence.shrunk.push((*t, members)),
                Fact::Placed { ref ns, ref key, ref machines } => drop(evidence.placed.insert((ns, key), machines)),
                Fact::Evicted { ref ns, ref key } => evidence.evicted.entry((ns, key)).or_default().push(*t),
            }
        }
        evidence
    }

    fn end(&mut self, t: u64, conditions: &[Condition], machine: Option<u16>) {
        let ending = self.spans.iter_mut().filter(|it| it.machine == machine && conditions.contains(&it.condition));
        ending.for_each(|span| span.until = span.until.min(t));
    }

    /// The holders of a key.
    pub fn holders(&self, ns: &str, key: &str) -> Holders {
        self.placed.get(&(ns, key)).map_or(Holders::All, |machines| Holders::These(machines.to_vec()))
    }

    /// The holders of an operation's key, and the machine that got the request.
    pub fn involved(&self, op: &Op<'_>) -> Holders {
        let mut holders = self.holders(&op.invoke.ns, &op.invoke.key);
        if let Holders::These(machines) = &mut holders {
            machines.extend(u16::try_from(op.invoke.node));
        }
        holders
    }

    /// Whether any machine has had many hints by `t`.
    pub fn has_full_hints(&self, t: u64) -> bool {
        self.spans.iter().any(|span| span.condition == Condition::HintsFull && span.from <= t)
    }

    /// The conditions of `holders`, without `HintsFull`, which is no fault.
    pub fn spans(&self, holders: &Holders) -> impl Iterator<Item = &Span> + Clone {
        self.spans.iter().filter(move |span| holders.has(span.machine) && span.condition != Condition::HintsFull)
    }

    /// Whether one of `holders` has one of `conditions` during a period.
    pub fn has(&self, holders: &Holders, conditions: &[Condition], period: Period) -> bool {
        self.spans(holders).any(|span| conditions.contains(&span.condition) && span.overlaps(period))
    }

    /// Whether an owner was seen without a key during a period, after evictions.
    pub fn was_evicted(&self, ns: &str, key: &str, (from, to): Period) -> bool {
        let first = |times: &Vec<u64>| times.get(times.partition_point(|t| *t < from)).copied();
        self.evicted.get(&(ns, key)).and_then(first).is_some_and(|t| t <= to)
    }

    /// The members of the smallest layout until `to`.
    pub(super) fn fewest_members(&self, to: u64) -> usize {
        self.shrunk.iter().filter(|(at, _)| *at <= to).map(|(_, members)| *members).min().unwrap_or(usize::MAX)
    }
}
