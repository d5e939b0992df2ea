//! S43: the clients of a mesh get only replies that one Redis could give.
//!
//! Each key's history is linearizable, and transactions, `MSET` and `MGET` are strictly serializable. The one exception
//! is a plain `SET` in progress, which a read may show and a later `GET` or `MGET` may miss (guarantees: "write in
//! progress"). A `SET` with an unknown outcome stays in progress. Once shown, it must not undo a later write.
//!
//! `model` decides whether a history passes, and `anomalies` names what is wrong with one that does not. The simulator
//! and the tests of real processes both use `judge`.

mod anomalies;
mod model;
#[cfg(test)]
mod tests;

use crate::checkers::{Finding, Invariant};
use crate::scenario::defaults::requests::Request;
use std::fmt;

/// The reply for a missing value, or a condition that does not hold.
pub const NIL: &str = "nil";
/// The reply of a `SET` that has written.
pub const OK: &str = "+OK";

/// Each request with an unknown outcome multiplies the orders to search. So a client that gets one sends no more writes
/// in a history that has this many.
pub const UNKNOWN_ENOUGH: usize = 2;

/// The text of an integer reply.
pub fn integer(number: impl fmt::Display) -> String {
    format!(":{number}")
}

/// The text of an array reply.
pub fn array(items: &[String]) -> String {
    format!("[{}]", items.join(" "))
}

/// How a request ended for its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded, with one reply for each command. A string is its own text.
    Replies(Vec<String>),
    /// It succeeded, and any replies are right. Only the naming of anomalies uses this.
    Applied,
    /// It failed with this error, which promises that nothing was written.
    Refused(String),
    /// It failed with this error, or got no reply. It may take effect once, at any later time.
    Unknown(String),
}

/// A request in a history.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The node of its client.
    pub node: u16,
    /// When the client sent it, in microseconds.
    pub begun: u64,
    /// When the client had its outcome.
    pub ended: u64,
    /// The request.
    pub request: Request,
    /// Its outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// Its replies, if it succeeded.
    pub fn replies(&self) -> Option<&[String]> {
        if let Outcome::Replies(replies) = &self.outcome { Some(replies) } else { None }
    }

    /// Whether it may or may not take effect.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown(_))
    }

    /// The latest time at which it can take effect.
    fn effect_ends(&self) -> u64 {
        if self.is_unknown() { u64::MAX } else { self.ended }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [begun, ended] = [self.begun, self.ended].map(|micros| micros as f64 / 1_000.0);
        write!(f, "{begun:.3} to {ended:.3} ms, n{}: {} => ", self.node, self.request)?;
        match &self.outcome {
            Outcome::Replies(replies) => f.write_str(&replies.join(", ")),
            failed => write!(f, "{failed:?}"),
        }
    }
}

/// The ways in which a history can lack an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// Two pops returned one element.
    DoublePop,
    /// Two `DEL`s counted one value.
    TwoDelWinners,
    /// A `DEL` has another wrong count, such as 0 for a value that it deleted.
    WrongDelCount,
    /// A condition held although another command had ended that: `SET NX`, `IFEQ`, `GETDEL`, `SADD` or `SREM`.
    TwoWinners,
    /// Two increments returned one number.
    RepeatedNumber,
    /// Another write, or a transaction, has a reply that fits no order of its key.
    WrongReply,
    /// The writes of a key have an order, and a plain read does not fit it.
    StaleRead,
    /// A key ends with a write lost, undone or applied twice, or with one that was refused.
    WrongFinalValue,
    /// An `MGET` saw a part of an `MSET`, `MSET`s left mixed values, or a refused one wrote.
    TornMset,
    /// Each key has an order, and so have the transactions, but plain reads saw a part of one.
    TornTransaction,
    /// Each key has an order, but the transactions and plain writes have none.
    NotSerializable,
    /// The search gave up. This fails like an anomaly, and cannot be an expected failure.
    Undecided,
}

impl Anomaly {
    /// The id of the invariant, and the anomaly's name.
    pub fn words(self) -> &'static str {
        match self {
            Self::DoublePop => "S43 double-pop",
            Self::TwoDelWinners => "S43 two-del-winners",
            Self::WrongDelCount => "S43 wrong-del-count",
            Self::TwoWinners => "S43 two-winners",
            Self::RepeatedNumber => "S43 repeated-number",
            Self::WrongReply => "S43 wrong-reply",
            Self::StaleRead => "S43 stale-read",
            Self::WrongFinalValue => "S43 wrong-final-value",
            Self::TornMset => "S43 torn-mset",
            Self::TornTransaction => "S43 torn-transaction",
            Self::NotSerializable => "S43 not-serializable",
            Self::Undecided => "S43 undecided",
        }
    }
}

/// The findings of a history that has all requests on its keys. A history that passes has none.
pub fn judge(history: &[Operation]) -> Vec<Finding> {
    let found = model::has_order(history).and_then(|passes| match passes {
        true => Ok(Vec::new()),
        false => anomalies::classify(history),
    });
    let finding = |(anomaly, mut shown): (Anomaly, Vec<Operation>)| {
        shown.sort_by_key(|operation| operation.begun);
        let lines: Vec<String> = shown.iter().map(Operation::to_string).collect();
        let verdict = if anomaly == Anomaly::Undecided { "the search gave up on" } else { "no order explains" };
        let what = format!("{verdict} these replies:\n    {}", lines.join("\n    "));
        let t = shown.iter().map(|operation| operation.begun).max().unwrap_or(0);
        Finding { invariant: Invariant::S43(anomaly), t, what, ops: Vec::new() }
    };
    found.unwrap_or_else(|_| vec![(Anomaly::Undecided, history.to_vec())]).into_iter().map(finding).collect()
}
