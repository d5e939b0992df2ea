//! Typed facts in a history: the faults that its recorder injected, and the states that it saw inside the nodes.
//!
//! Checkers accept a broken promise only on these facts. The text of `Event::Fault` is for people alone.

use serde::{Deserialize, Serialize};

/// A condition of a machine that lasts for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Its process has died.
    Down,
    /// Its process has started without the memory of an earlier one.
    MemoryLost,
    /// Its store has damaged values while its process runs.
    ValuesDamaged,
    /// It has lost the writes that were not synced.
    PowerLost,
    /// Its disk was wiped, damaged or rolled back, or its node has reset its data.
    DiskLost,
    /// Its identity has run in two processes at once.
    Cloned,
    /// One of its shards has filled its memory, and has rejected a write.
    Full,
    /// One of its shards has used half of the hints' share of its memory, so a long one may not fit.
    HintsFull,
    /// Its node has two active layouts.
    Transition,
    /// Some machines are cut off from the others.
    Partition,
    /// The network loses, damages or delays messages at random.
    Noise,
    /// Any other injected fault, such as a pause, a cut link, a wrong clock or a burst.
    Fault,
}

impl Condition {
    /// The conditions of a machine that may lack data. `Fact::Ready` ends them.
    pub const WITHOUT_DATA: [Self; 5] =
        [Self::Down, Self::MemoryLost, Self::ValuesDamaged, Self::PowerLost, Self::DiskLost];
}

/// One fact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// A condition begins.
    Began {
        /// The condition.
        condition: Condition,
        /// `None`: all machines.
        machine: Option<u16>,
        /// Its end, in microseconds. `None`: it lasts until another fact ends it.
        until: Option<u64>,
    },
    /// A condition ends.
    Ended {
        /// The condition.
        condition: Condition,
        /// As in `Began`.
        machine: Option<u16>,
    },
    /// The process on a machine has resynced, or has received its partitions.
    Ready {
        /// The machine.
        machine: u16,
    },
    /// A layout is smaller than all before it.
    Shrunk {
        /// The number of its members.
        members: usize,
    },
    /// These machines have owned a key at some time, or were its fallbacks. Without this fact, all machines count.
    Placed {
        /// The namespace.
        ns: String,
        /// The key.
        key: String,
        /// The machines.
        machines: Vec<u16>,
    },
    /// An owner has no value of a key in memory, and its shard has evicted entries of that namespace.
    Evicted {
        /// The namespace.
        ns: String,
        /// The key.
        key: String,
    },
}

impl Fact {
    /// A condition of one machine begins, without a known end.
    pub fn began(condition: Condition, machine: u16) -> Self {
        Self::Began { condition, machine: Some(machine), until: None }
    }

    /// A condition of all machines begins, without a known end.
    pub fn began_everywhere(condition: Condition) -> Self {
        Self::Began { condition, machine: None, until: None }
    }
}
