//! Judges one round of transactions, with the edits and plain requests that ran beside them on the same keys.
//!
//! Every write carries the id of its operation, so a value says which operations it includes. This file has the record
//! of a round, and checks S30. `serial` checks S28, and `atomic` S29. `known_faults` has the open bugs that runs
//! tolerate.

mod atomic;
pub mod known_faults;
mod serial;
#[cfg(test)]
mod tests;

use super::Invariant;
use crate::time::Time;
use meshwork_core::transaction::Abort;
use meshwork_core::value::Version;

/// Transfers move multiples of this amount, and edits add 1. So a balance shows both sums.
pub const TRANSFER_UNIT: i64 = 1 << 20;

/// The index of an operation in its round.
pub type OperationId = usize;

/// How the operations use a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// A set that writers add their ids to.
    Set,
    /// A list that writers push their ids to.
    List,
    /// A string that transactions read, and write back with their ids appended.
    Text,
    /// A value that writers replace with their ids, or delete.
    Register,
    /// A counter. Transfers between all accounts keep their sum at zero.
    Account,
    /// A list that writers push their ids to, and transactions pop from.
    Queue,
}

/// A key, and the guarantees that hold for it in this round.
#[derive(Clone, Debug)]
pub struct KeyRules {
    /// Its name.
    pub name: String,
    /// Its use.
    pub kind: KeyKind,
    /// No fault or eviction may lose its acknowledged writes.
    pub is_kept: bool,
    /// Its transactions are isolated.
    pub is_isolated: bool,
    /// R + W > N, so transactions see its plain writes.
    pub quorums_overlap: bool,
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A transaction.
    Transaction,
    /// A mutation outside a transaction.
    Edit,
    /// An unconditional write, also as the only command of a transaction.
    PlainWrite,
    /// A read outside a transaction.
    PlainRead,
    /// A read of all owners after the round.
    FinalRead,
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was acknowledged.
    Done,
    /// It failed with this error, and certainly wrote nothing.
    Refused(String),
    /// It failed with this error, or its sender died. It may have written.
    Unknown(String),
}

/// The state of a key that an operation saw, without its own change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The ids in the value, in their order, and its version.
    Ids(Vec<OperationId>, Version),
    /// The balance of an account.
    Balance(i64),
    /// The length of a list.
    Length(usize),
}

/// A write of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the operation's id.
    Add,
    /// Replaces the value with the operation's id.
    Overwrite,
    /// Deletes the value.
    Delete,
    /// Adds to a balance.
    Amount(i64),
    /// Removes this id from a queue.
    Pop(OperationId),
}

/// One operation. For a transaction it describes the last attempt.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Its kind.
    pub class: Class,
    /// When it began.
    pub began: Time,
    /// When its sender had the outcome; `Time::MAX` before that.
    pub ended: Time,
    /// Its outcome.
    pub outcome: Outcome,
    /// Its reads, by the index of the key.
    pub reads: Vec<(usize, Seen)>,
    /// Its writes, at most one for each key.
    pub writes: Vec<(usize, Change)>,
    /// The version that acknowledged a plain write.
    pub version: Option<Version>,
}

impl Operation {
    /// An operation that has just begun.
    pub fn new(class: Class, began: Time) -> Self {
        let outcome = Outcome::Unknown("no outcome".to_owned());
        Self { class, began, ended: Time::MAX, outcome, reads: Vec::new(), writes: Vec::new(), version: None }
    }

    /// The ids that it saw in a key.
    fn ids_in(&self, key: usize) -> Option<&[OperationId]> {
        self.reads.iter().find_map(|(of, seen)| match seen {
            Seen::Ids(ids, _) if *of == key => Some(&ids[..]),
            _ => None,
        })
    }
}

/// The record of one round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// Its keys.
    pub keys: Vec<KeyRules>,
    /// Its operations.
    pub operations: Vec<Operation>,
    /// Whether a fault may have happened. Requests may then fail, and plain reads may see a part of a transaction
    /// (guarantees: "one node crashes or pauses").
    pub has_faults: bool,
    /// The nodes run without the commit, and refuse transactions on several keys (guarantees: "rolling upgrade").
    pub is_upgrading: bool,
}

impl Round {
    /// The first violation of the round.
    pub fn judge(&self) -> Option<(Invariant, String)> {
        let applied = atomic::applied(self);
        let broken = |invariant, what: Option<String>| Some((invariant, what?));
        broken(Invariant::S29, atomic::check(self, &applied))
            .or_else(|| broken(Invariant::S28, serial::check(self, &applied)))
            .or_else(|| broken(Invariant::S30, self.half_read()))
            .or_else(|| broken(Invariant::L9, self.needless_failure()))
    }

    fn numbered(&self) -> impl Iterator<Item = (OperationId, &Operation)> + Clone {
        self.operations.iter().enumerate()
    }

    /// The operations that write a key, with their changes.
    fn writers(&self, key: usize) -> impl Iterator<Item = (OperationId, Change)> + Clone {
        self.numbered().filter_map(move |(id, op)| Some((id, op.writes.iter().find(|(of, _)| *of == key)?.1)))
    }

    /// The state of a key after the round, if it could be read.
    fn last(&self, key: usize) -> Option<&Seen> {
        let finals = self.operations.iter().filter(|op| op.class == Class::FinalRead && op.outcome == Outcome::Done);
        finals.flat_map(|op| &op.reads).find(|(of, _)| *of == key).map(|(_, seen)| seen)
    }

    /// The ids in a key after the round.
    fn last_ids(&self, key: usize) -> Option<&[OperationId]> {
        if let Seen::Ids(ids, _) = self.last(key)? { Some(ids) } else { None }
    }

    /// Describes an operation for a finding.
    fn describe(&self, id: OperationId) -> String {
        let Operation { class, began, ended, outcome, reads, writes, .. } = &self.operations[id];
        let name = |key: &usize| &self.keys[*key].name;
        let reads: Vec<String> = reads.iter().map(|(key, seen)| format!("{} {seen:?}", name(key))).collect();
        let writes: Vec<String> = writes.iter().map(|(key, change)| format!("{} {change:?}", name(key))).collect();
        let ended = if *ended == Time::MAX { String::new() } else { format!(" to {}", ended / 1_000) };
        format!("{class:?} {id} from {}{ended} µs, {outcome:?}, read {reads:?}, wrote {writes:?}", began / 1_000)
    }

    /// S30: once a transaction of several keys is acknowledged or partly visible, plain reads see all of it.
    fn half_read(&self) -> Option<String> {
        let is_read = |(_, op): &(_, &Operation)| op.class == Class::PlainRead && op.outcome == Outcome::Done;
        let reads = self.numbered().filter(is_read).filter(|_| !self.has_faults);
        self.numbered().filter(|(_, op)| op.writes.len() > 1 && op.outcome == Outcome::Done).find_map(|(id, op)| {
            let added = || op.writes.iter().filter(|(key, change)| *change == Change::Add && self.only_grows(*key));
            let shows = |read: &Operation, has: bool| {
                added().any(|(key, _)| read.ids_in(*key).is_some_and(|ids| ids.contains(&id) == has))
            };
            let visible = reads.clone().filter(|(_, read)| shows(read, true)).map(|(_, read)| read.ended);
            let since = visible.fold(op.ended, Time::min);
            let (late, _) = reads.clone().find(|(_, read)| read.began > since && shows(read, false))?;
            let (read, transaction) = (self.describe(late), self.describe(id));
            Some(format!("a read misses a transaction, visible since {} µs\n  {read}\n  {transaction}", since / 1_000))
        })
    }

    /// Whether no operation removes an id from the key.
    fn only_grows(&self, key: usize) -> bool {
        matches!(self.keys[key].kind, KeyKind::Set | KeyKind::List | KeyKind::Text)
    }

    /// L9: no operation fails without a fault.
    fn needless_failure(&self) -> Option<String> {
        let refusal = self.is_upgrading.then(|| Outcome::Refused(format!("{:?}", Abort::<()>::Upgrading)));
        let is_needless = |outcome: &Outcome| *outcome != Outcome::Done && Some(outcome) != refusal.as_ref();
        let (id, _) = self.numbered().find(|(_, op)| !self.has_faults && is_needless(&op.outcome))?;
        Some(format!("an operation failed without a fault\n  {}", self.describe(id)))
    }
}
