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

/// For each of [`SIZES`], the estimated hits beyond the real ones. Less memory gives a negative number.
pub type ExtraHits = [f64; SIZES.len()];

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
    pub all_reads: ExtraHits,
    /// Of the gets in each namespace, without queries of collections and reads of transactions.
    pub gets: Vec<(NamespaceId, ExtraHits)>,
}

/// Which hit ratios a read counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// A client's get: it counts for the node and for its namespace.
    Get,
    /// A query of a collection, or a read of a transaction: it counts for the node.
    Query,
    /// A read for another node, or before a conditional write: it only marks the entry as used.
    Internal,
}
