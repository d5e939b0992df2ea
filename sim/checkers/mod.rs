//! The checkers: one small file for each guarantee. They cannot change the cluster.
//!
//! - History checkers judge any history, simulated or from real processes: `quorum`, `durability`, `expiry`,
//!   `deadline`, `resurrection`, `writable`, `overload`, `acks`.
//! - The `observer` sees every input and output of the simulated shards. It feeds `votes`, `sync_state`, `replicas`,
//!   `flushes`, `bounds`, `hints`, `layout`, `leases`, `tier` and `set_aside`.
//! - `convergence` and `tombstone_gc` compare the contents of replicas.
//! - `transactions` judges the record of a round of transactions.
//! - `linearizability` judges the replies to Redis commands, simulated or from real processes.
//! - `load` judges the failed requests and the bytes of bursts.
//! - `regions` judges the clients and links of several meshes.
//!
//! Checkers share only message types with the core, because shared logic would share its bugs. A verdict is valid,
//! invalid with a short explanation, or unknown if there was nothing to judge. Causal value kinds are not checked,
//! because the core makes no guarantee for them.

pub mod acks;
pub mod bounds;
pub mod convergence;
pub mod deadline;
pub mod durability;
pub mod exemptions;
pub mod expiry;
pub mod flushes;
pub mod healing;
pub mod hints;
pub mod layout;
pub mod leases;
pub mod linearizability;
pub mod load;
pub mod observer;
pub mod overload;
pub mod quorum;
pub mod regions;
pub mod replicas;
pub mod resurrection;
#[cfg(test)]
pub mod sample;
pub mod set_aside;
mod sync_state;
pub mod tier;
pub mod tombstone_gc;
pub mod transactions;
mod votes;
pub mod writable;

use crate::record::history::History;
use std::fmt;

/// The broken invariant: each variant says what must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A strict read after an acknowledged strict write returns it or a newer one, while R + W > N.
    S1,
    /// Of two acknowledged writes of a key, the later one has the larger version, whatever the clocks show.
    S2,
    /// Every value read was written to that key by a request that was not rejected.
    S3,
    /// A write that `log` or `fsync` acknowledged survives the crashes that these cover.
    S4,
    /// A reply claims no more acknowledgements than there were, and its flags are true.
    S6,
    /// No answer of a syncing copy completes a strict request.
    S7,
    /// A version names one key, value and expiry everywhere.
    S9,
    /// The clock of a node only rises, also over restarts, and stays near true time.
    S13,
    /// Deleted data does not come back.
    S14,
    /// A replica holds every entry that it accepted, or raises a watermark above it and then rejects it.
    S15,
    /// Flushed data is neither served nor kept by a node that knows of the flush.
    S16,
    /// An entry is served until it expires and not after, and no replica changes its expiry.
    S18,
    /// An acknowledged write has W owners in each active layout, and data moves only once all members use the new one.
    S19,
    /// Equal layouts give equal owners on every node.
    S20,
    /// No node drops a partition that an active layout assigns to it.
    S21,
    /// An older process of a node stops coordinating once it knows of a newer one.
    S22,
    /// Memory, hints and requests in flight stay within their limits after every event.
    S23,
    /// A message of unknown type closes no link.
    S24,
    /// A hint is kept until its target holds the entry or a newer one.
    S25,
    /// An acknowledged mutation of a typed value is applied exactly once.
    S26,
    /// No abandoned attempt, repeated mutation or write on an outdated replica undoes a later acknowledged write.
    S27,
    /// Transactions have a serial order that respects real time. Without faults, edits and plain writes are in it too.
    S28,
    /// A transaction has all its effects or none, each of them once, and none after a refusal.
    S29,
    /// Without faults, a plain reader sees no half of a transaction.
    S30,
    /// A healthy SSD tier with room loses no entry, also in a range transfer.
    S31,
    /// The SSD tier stays within its write budget, and neither writes nor loads a value needlessly.
    S32,
    /// A deleted or flushed value does not stay in any region.
    S33,
    /// An edit counts once in every region, and the runs of a counter are bounded.
    S34,
    /// No reply waits for a link, and no key or value crosses a link that it may not.
    S35,
    /// Without faults a value crosses each link once, and links fall quiet.
    S36,
    /// The reported lag is at least the age of the oldest unconfirmed write.
    S37,
    /// The commands of a pipeline get the replies that they would get one after the other.
    S38,
    /// After self-healing, every acknowledged write is there, and no deleted key has returned.
    S39,
    /// Self-healing takes a step only with a majority, and only if that accepts no loss.
    S40,
    /// A returning node keeps the values that their owners have refused.
    S41,
    /// A leased read misses no acknowledged write that a quorum read must see.
    S42,
    /// With default settings and at most one faulty node, clients get only replies that one Redis could give.
    S43(linearizability::Anomaly),
    /// All live owners of a key get the newest version.
    L1,
    /// Repairs and hints stop once the owners agree.
    L2,
    /// Tombstones, expired entries and ghosts are dropped in time.
    L3,
    /// A layout transition ends once its members are up or skipped.
    L4,
    /// Every request ends once, by its deadline.
    L5,
    /// After the faults, every node knows which others are alive.
    L6,
    /// Ten seconds after a burst, as many requests succeed as before it.
    L7,
    /// Writes succeed while enough nodes are up for W.
    L8,
    /// No transaction fails without a fault, and no lock or intent stays.
    L9,
    /// After the faults the links drain, and each region has the newest version of a key or nothing.
    L10,
    /// Under load no request fails that the links can carry, no outcome is unknown, and no value is sent twice.
    L11,
    /// After an ordinary loss, all running nodes become members with complete copies, without an operator.
    L12,
    /// No node panics.
    Panic,
}

impl Invariant {
    /// Its id and name.
    pub fn words(self) -> &'static str {
        match self {
            Self::S1 => "S1 quorum-visible",
            Self::S2 => "S2 last-write-kept",
            Self::S3 => "S3 no-phantom",
            Self::S4 => "S4 ack-survives",
            Self::S6 => "S6 acks-honest",
            Self::S7 => "S7 warming-silent",
            Self::S9 => "S9 dot-once",
            Self::S13 => "S13 clock-bounded",
            Self::S14 => "S14 no-resurrection",
            Self::S15 => "S15 watermarks-hold",
            Self::S16 => "S16 flush-final",
            Self::S18 => "S18 expiry-honest",
            Self::S19 => "S19 quorums-overlap",
            Self::S20 => "S20 layout-pure",
            Self::S21 => "S21 range-kept",
            Self::S22 => "S22 removed-stays-out",
            Self::S23 => "S23 bounded",
            Self::S24 => "S24 wire-robust",
            Self::S25 => "S25 hint-kept",
            Self::S26 => "S26 edit-kept",
            Self::S27 => "S27 not-undone",
            Self::S28 => "S28 serializable",
            Self::S29 => "S29 all-or-nothing",
            Self::S30 => "S30 no-half-read",
            Self::S31 => "S31 tier-keeps",
            Self::S32 => "S32 tier-frugal",
            Self::S33 => "S33 region-delete-stays",
            Self::S34 => "S34 region-edit-once",
            Self::S35 => "S35 region-local",
            Self::S36 => "S36 link-frugal",
            Self::S37 => "S37 lag-honest",
            Self::S38 => "S38 pipeline-ordered",
            Self::S39 => "S39 healing-keeps",
            Self::S40 => "S40 healing-safe",
            Self::S41 => "S41 sets-aside",
            Self::S42 => "S42 leased-visible",
            Self::S43(anomaly) => anomaly.words(),
            Self::L1 => "L1 converges",
            Self::L2 => "L2 quiesces",
            Self::L3 => "L3 garbage-goes",
            Self::L4 => "L4 layout-completes",
            Self::L5 => "L5 deadline",
            Self::L6 => "L6 membership-heals",
            Self::L7 => "L7 overload-recovers",
            Self::L8 => "L8 writable",
            Self::L9 => "L9 transactions-end",
            Self::L10 => "L10 regions-converge",
            Self::L11 => "L11 load-slows",
            Self::L12 => "L12 heals-itself",
            Self::Panic => "panic",
        }
    }

    /// Exit code of a run that broke it: crash, safety or liveness.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Panic => 10,
            Self::L1
            | Self::L2
            | Self::L3
            | Self::L4
            | Self::L5
            | Self::L6
            | Self::L7
            | Self::L8
            | Self::L9
            | Self::L10
            | Self::L11
            | Self::L12 => 12,
            Self::S1
            | Self::S2
            | Self::S3
            | Self::S4
            | Self::S6
            | Self::S7
            | Self::S9
            | Self::S13
            | Self::S14
            | Self::S15
            | Self::S16
            | Self::S18
            | Self::S19
            | Self::S20
            | Self::S21
            | Self::S22
            | Self::S23
            | Self::S24
            | Self::S25
            | Self::S26
            | Self::S27
            | Self::S28
            | Self::S29
            | Self::S30
            | Self::S31
            | Self::S32
            | Self::S33
            | Self::S34
            | Self::S35
            | Self::S36
            | Self::S37
            | Self::S38
            | Self::S39
            | Self::S40
            | Self::S41
            | Self::S42
            | Self::S43(_) => 11,
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The invariant.
    pub invariant: Invariant,
    /// The time of the violation, microseconds.
    pub t: u64,
    /// The smallest explanation.
    pub what: String,
    /// The operations involved.
    pub ops: Vec<u64>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (s, ms) = (self.t / 1_000_000, self.t / 1_000 % 1_000);
        write!(f, "{} at {:02}:{:02}.{ms:03}: {}", self.invariant, s / 60, s % 60, self.what)
    }
}

/// A verdict on a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The checker judged something and found no violation.
    Valid,
    /// The checker found a violation.
    Invalid(Finding),
    /// There was nothing to judge, for this reason.
    Unknown(&'static str),
}

/// A checker of histories.
pub type Checker = fn(&History) -> Verdict;

/// All history checkers, by the name that `check --only` takes.
pub const CHECKERS: [(&str, Checker); 10] = [
    ("quorum", quorum::check),
    ("durability", durability::check),
    ("last-writer", durability::check_last_writer),
    ("survival", durability::check_survival),
    ("expiry", expiry::check),
    ("deadline", deadline::check),
    ("resurrection", resurrection::check),
    ("writable", writable::check),
    ("overload", overload::check),
    ("worth", acks::check),
];
