//! Predicts the hits that a shard would have with half, twice and four times its memory (miniature simulation,
//! Waldspurger et al., ATC 2017).
//!
//! A shard samples keys by their hash, and replays their reads and writes on four small models of its eviction. One
//! model stands for the real size. The prediction is the real hit ratio, plus the hits that another model has beyond
//! that one. This difference comes only from keys that some model evicts. So it does not matter whether the sample has
//! the hottest keys, or keys that miss at any size.
//!
//! - `models`: the sample, and the replay of reads and writes
//! - `policy`: the eviction of one model
//! - `storage::sampling` connects them to the memtable, and sizes the models.
//!
//! Invariant: the models only observe. They change no answer, and the memtable frees them before it rejects a write.

mod models;
mod policy;
#[cfg(test)]
mod tests;

pub(crate) use models::{Models, Observed, Room};

use crate::id::NamespaceId;

/// The memory that each model stands for, as a multiple of the shard's limit.
pub const SIZES: [f64; 4] = [0.5, 1.0, 2.0, 4.0];
/// The position of the real size in [`SIZES`].
pub const REAL_SIZE: usize = 1;

/// Estimates that are added to a shard's counters of hits and reads.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Correction {
    /// The further hits from memory with each of [`SIZES`]. Less memory gives a negative number.
    pub hits: [f64; SIZES.len()],
    /// Negative: the counters have a direct read twice if its owners disagreed, and the client asked again.
    pub reads: f64,
}

impl Correction {
    /// Adds `other`, multiplied by `weight`.
    pub fn add(&mut self, other: &Self, weight: f64) {
        self.hits.iter_mut().zip(other.hits).for_each(|(sum, hits)| *sum += hits * weight);
        self.reads += other.reads * weight;
    }
}

/// The results of a shard's models, summed since they started.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ShardPrediction {
    /// How often the models have started. They start again after the shard has needed their memory.
    pub starts: u64,
    /// The share of all keys that the models sample now.
    pub sampling_rate: f64,
    /// Whether the models hold enough keys for a prediction. With few and large values they do not.
    pub is_reliable: bool,
    /// Of all reads that `ShardStats::hits` and `ShardStats::misses` count.
    pub all_reads: Correction,
    /// Of the gets in each namespace, without queries of collections and reads of transactions.
    pub gets: Vec<(NamespaceId, Correction)>,
}

/// Which hit ratios a read counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// A client's get: it counts for the node and for its namespace.
    Get,
    /// As `Get`, for the full vote of a direct read.
    Vote,
    /// As `Get`, after other owners have answered. It may repeat a `Vote`.
    QuorumGet,
    /// A query of a collection, or a read of a transaction: it counts for the node.
    Query,
    /// A read for another node, or before a conditional write: it only marks the entry as used.
    Internal,
}
