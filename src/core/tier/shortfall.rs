//! Why an open tier does not keep or return values, in words for the node's log and for `meshwork check`.
//!
//! The driver decides which shortfalls apply, from the last 15 minutes, and reports them as gauges of the node.

use super::VALUE_BYTES_MIN;
use crate::stats::ShardStats;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// The write budget is used up.
    Budget {
        /// A `tier.write_per_day` that covers the present rate, bytes.
        wanted: u64,
    },
    /// Many evicted values are below the tier's minimum size.
    SmallValues {
        /// A `memory.limit` that would have kept them, bytes.
        wanted: u64,
    },
    /// Many evicted values do not fit the write buffer.
    LargeValues,
    /// Most demotions or loads come too late.
    SlowDisk,
    /// Records of the ring file fail their checksum.
    DamagedRecords,
}

impl Shortfall {
    /// The shortfalls that a node reports.
    pub fn all(stats: &ShardStats) -> impl Iterator<Item = Self> + use<> {
        let (budget, memory) = (stats.tier_wanted_budget_bytes, stats.tier_wanted_memory_bytes);
        let all = [
            (budget, Self::Budget { wanted: budget }),
            (memory, Self::SmallValues { wanted: memory }),
            (stats.tier_skips_large_values, Self::LargeValues),
            (stats.tier_is_slow, Self::SlowDisk),
            (stats.tier_is_damaged, Self::DamagedRecords),
        ];
        all.into_iter().filter_map(|(gauge, shortfall)| (gauge > 0).then_some(shortfall))
    }

    /// The problem.
    pub fn what(self) -> String {
        match self {
            Self::Budget { .. } => "the tier's write budget is used up, so the node evicts values".to_owned(),
            Self::SmallValues { .. } => {
                format!("the node evicts values under {VALUE_BYTES_MIN} bytes, which the tier does not take")
            }
            Self::LargeValues => "the node evicts values that are too large for the tier's write buffer".to_owned(),
            Self::SlowDisk => "the disk of the cold values is too slow, so values are evicted or read late".to_owned(),
            Self::DamagedRecords => "the tier has damaged records, so their values are evicted".to_owned(),
        }
    }

    /// The advice to the operator.
    pub fn fix(self) -> String {
        match self {
            Self::Budget { wanted } => format!(
                "set tier.write_per_day = \"{}\" for the present write rate, if the SSD is rated for it, and restart \
                 the node",
                as_setting(wanted)
            ),
            Self::SmallValues { wanted } => format!(
                "set memory.limit = \"{}\" to keep those of the last 15 minutes, or store larger values; a larger \
                 tier.size does not help",
                as_setting(wanted)
            ),
            Self::LargeValues => {
                "keep values under 8 MiB and under 1/32 of a shard's memory, or raise memory.limit".to_owned()
            }
            Self::SlowDisk => "use a faster disk, or add nodes to spread the load".to_owned(),
            Self::DamagedRecords => "check the disk and the system's log; replace the disk if this lasts".to_owned(),
        }
    }
}

/// Rounds up to a size in the syntax of the configuration.
fn as_setting(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20) {
        mebibytes @ ..10_240 => format!("{mebibytes}MiB"),
        _ => format!("{}GiB", bytes.div_ceil(1 << 30)),
    }
}
