//! The predictions in a node's status. They are counts, so that a reader can sum them over nodes.

use crate::stats::ShardStats;
use serde::{Deserialize, Serialize};

/// The hits among recent reads, as they were and as they would be with another `memory.limit`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PredictedHits {
    /// The reads of the last 15 minutes.
    pub reads: u64,
    /// The hits for each of [`SIZES`](crate::prediction::SIZES): half, the same, twice and four times the memory.
    pub hits: [u64; 4],
}

impl PredictedHits {
    /// `hits` among `reads`.
    pub fn new(reads: u64, hits: [u64; 4]) -> Self {
        Self { reads, hits }
    }

    /// The prediction for all reads of a node; `None` if it has none.
    pub fn of(stats: &ShardStats) -> Option<Self> {
        let ShardStats { recent_reads: reads, recent_hits, hits_with_half, hits_with_twice, .. } = *stats;
        let hits = [hits_with_half, recent_hits, hits_with_twice, stats.hits_with_four_times];
        (reads > 0).then_some(Self { reads, hits })
    }

    /// The reverse of `of`.
    pub fn report(self, stats: &mut ShardStats) {
        stats.recent_reads = self.reads;
        [stats.hits_with_half, stats.recent_hits, stats.hits_with_twice, stats.hits_with_four_times] = self.hits;
    }

    /// The hit ratios, from 0 to 1.
    pub fn ratios(&self) -> [f64; 4] {
        self.hits.map(|hits| hits as f64 / self.reads.max(1) as f64)
    }
}

/// When a namespace will reject writes, if it keeps growing as it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FullIn {
    /// The time from now; 0 if it is full.
    pub seconds: u64,
    /// The limit that it reaches first: `memory.limit`, `memory_max` or `disk`.
    pub limit: String,
}

impl FullIn {
    /// `limit` is reached in `seconds`.
    pub fn new(seconds: u64, limit: &str) -> Self {
        Self { seconds, limit: limit.to_owned() }
    }
}
