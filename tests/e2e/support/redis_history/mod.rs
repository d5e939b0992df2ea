//! Histories of Redis clients: `workload` sends commands to all nodes and records them, and `judge` compares the record
//! with the values that the nodes return at the end.
//!
//! `history` and `traffic` do the same one layer below, for single requests of the native protocol. They do not cover
//! the retries of the client library or the commands that the Redis port builds from several requests.

mod judge;
mod workload;

pub(crate) use judge::Disruption;
pub(crate) use workload::{Endpoint, History, NAMESPACES, Workload};

use std::time::{Duration, Instant};

/// The way in which the workload uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyKind {
    /// One client runs `SET`, `DEL` and `GET`, one after another. Each `SET` has a new value.
    Register,
    /// The key gets an old value. Later a client deletes or overwrites it, and then a client of another node runs
    /// `EXPIRE`, `APPEND` or `INCR`.
    Touched,
    /// All clients run `INCR`.
    Counter,
    /// All clients run `SADD` and `SREM`. Each member is added once.
    Set,
    /// All clients run `HSET` and `HDEL`. Each field is added once.
    Hash,
    /// All clients run `RPUSH` and `LPOP`. Each element is pushed once.
    List,
    /// The list stays empty, and clients wait in `BLPOP`.
    IdleList,
}

/// The old value of a `Touched` key. It is a number, so that a counter can have it too.
const OLD_VALUE: &str = "1000";
/// The reply for a missing value.
const NIL: &str = "nil";

/// The result of a command, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// The command succeeded with this reply.
    Ok(String),
    /// The command failed with this error, which promises that nothing was written.
    Rejected(String),
    /// The reply was `-UNKNOWN`, or the connection closed. The command may have been applied.
    Unknown(String),
}

impl Outcome {
    fn of_reply(reply: String) -> Self {
        if reply.starts_with("-UNKNOWN") {
            Self::Unknown(reply)
        } else if reply.starts_with('-') {
            Self::Rejected(reply)
        } else {
            Self::Ok(reply)
        }
    }

    fn reply(&self) -> Option<&str> {
        match self {
            Self::Ok(reply) => Some(reply),
            Self::Rejected(_) | Self::Unknown(_) => None,
        }
    }

    fn may_be_applied(&self) -> bool {
        !matches!(self, Self::Rejected(_))
    }
}

/// One command of a history.
#[derive(Clone, Debug)]
struct Operation {
    name: &'static str,
    /// The first word after the key, or nothing.
    argument: String,
    node: usize,
    sent: Instant,
    took: Duration,
    outcome: Outcome,
}
