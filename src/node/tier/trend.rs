//! Finds the tier's shortfalls in the counters of the last 15 minutes (`meshwork_core::tier::Shortfall`).

use meshwork_core::{
    stats::ShardStats,
    tier::{Shortfall, TierStats},
};
use std::{
    collections::VecDeque,
    mem::discriminant,
    time::{Duration, Instant},
};

const WINDOW: Duration = Duration::from_secs(15 * 60);
const SAMPLE_EVERY: Duration = Duration::from_secs(60);
const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Fewer evictions or late loads say nothing about the workload or the disk.
const EVENTS_MIN: u64 = 100;
/// A ring file that wraps may overwrite a few records while they are read.
const DAMAGED_MIN: u64 = 10;

/// The counters of one shard since the start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) core: TierStats,
    pub(super) damaged_records: u64,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Trend {
    /// The memory limit of the node.
    memory: u64,
    /// The write budget of one shard.
    write_per_day: u64,
    /// The newest counters of each shard.
    latest: Vec<Counters>,
    /// Earlier copies of `latest`, oldest first. The first one begins the window.
    samples: VecDeque<(Instant, Vec<Counters>)>,
    logged: Vec<Shortfall>,
}

impl Trend {
    pub(super) fn new(now: Instant, shards: usize, memory: u64, write_per_day: u64) -> Self {
        let latest = vec![Counters::default(); shards];
        Self { memory, write_per_day, samples: [(now, latest.clone())].into(), latest, logged: Vec::new() }
    }

    /// Takes the present counters of a shard, and logs the shortfalls that begin.
    pub(super) fn update(&mut self, now: Instant, shard: u16, counters: Counters) {
        self.latest[usize::from(shard)] = counters;
        if self.samples.back().is_some_and(|(at, _)| now.duration_since(*at) >= SAMPLE_EVERY) {
            self.samples.push_back((now, self.latest.clone()));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            self.samples.pop_front();
        }
        let mut stats = ShardStats::default();
        self.report(now, &mut stats);
        let logged = std::mem::replace(&mut self.logged, Shortfall::all(&stats).collect());
        for shortfall in
            self.logged.iter().filter(|new| logged.iter().all(|old| discriminant(old) != discriminant(new)))
        {
            tracing::warn!("{}; {}", shortfall.what(), shortfall.fix());
        }
    }

    /// Sets the gauges of the node.
    pub(super) fn report(&self, now: Instant, stats: &mut ShardStats) {
        let (began, first) = &self.samples[0];
        let by_shard = |counter: fn(&Counters) -> u64| {
            self.latest.iter().zip(first).map(move |(latest, first)| counter(latest).saturating_sub(counter(first)))
        };
        let recent = |counter| by_shard(counter).sum::<u64>();
        let leaving = recent(|it| it.core.demotions + it.core.demotions_skipped + it.core.skipped.too_small);
        let is_share = |part: u64, share: u64, all: u64| part >= EVENTS_MIN && part * share >= all;
        if recent(|it| it.core.skipped.over_budget) > 0 {
            // Each shard has an equal part of the budget, so the busiest one decides.
            let bytes = by_shard(|it| it.core.appended_bytes + it.core.skipped.over_budget_bytes).max().unwrap_or(0);
            let per_day = bytes.saturating_mul(DAY_SECONDS) / now.duration_since(*began).as_secs().max(1);
            // The margin covers the part of the budget that is kept for values that were read.
            let wanted = (per_day.max(self.write_per_day) / 4).saturating_mul(5);
            stats.tier_wanted_budget_bytes = wanted.saturating_mul(self.latest.len() as u64);
        }
        if is_share(recent(|it| it.core.skipped.too_small), 4, leaving) {
            // The margin covers the index, and the free space in segments.
            stats.tier_wanted_memory_bytes = self.memory + recent(|it| it.core.skipped.too_small_bytes) / 2 * 3;
        }
        stats.tier_skips_large_values = is_share(recent(|it| it.core.skipped.too_large), 4, leaving).into();
        let loads = recent(|it| it.core.loads);
        let is_slow = is_share(recent(|it| it.core.skipped.disk_behind), 2, leaving)
            || is_share(recent(|it| it.core.load_timeouts), 2, loads);
        stats.tier_is_slow = is_slow.into();
        stats.tier_is_damaged = (recent(|it| it.damaged_records) >= DAMAGED_MIN.max(loads / 1_000)).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::tier::SkippedValues;

    fn skipping(demotions: u64, skipped: SkippedValues) -> Counters {
        let demotions_skipped = skipped.over_budget + skipped.too_large + skipped.disk_behind;
        Counters {
            core: TierStats { demotions, demotions_skipped, skipped, ..TierStats::default() },
            damaged_records: 0,
        }
    }

    /// The shortfalls of two shards after each minute, if the first shard has these counters from the first minute on.
    fn by_minute(counters: Counters) -> Vec<Vec<Shortfall>> {
        let start = Instant::now();
        let mut trend = Trend::new(start, 2, 64 << 20, 1 << 20);
        let after = |minutes: u32| {
            let (now, mut stats) = (start + minutes * SAMPLE_EVERY, ShardStats::default());
            trend.update(now, 0, counters);
            trend.report(now, &mut stats);
            Shortfall::all(&stats).collect()
        };
        (1..=16).map(after).collect()
    }

    #[test]
    fn the_wanted_budget_covers_the_rate_of_the_busiest_shard_and_the_warning_ends_with_the_window() {
        let skipped = SkippedValues { over_budget: 1, over_budget_bytes: 4 << 20, ..SkippedValues::default() };
        let found = by_minute(skipping(0, skipped));
        assert_eq!(found[0], [Shortfall::Budget { wanted: 2 * 1_440 * (5 << 20) }]);
        assert!(found[0][0].fix().contains("tier.write_per_day = \"15GiB\""), "{}", found[0][0].fix());
        assert_eq!((found[14].len(), found[15].len()), (1, 0));
    }

    #[test]
    fn other_shortfalls_need_a_share_of_the_values_or_loads() {
        let none = SkippedValues::default();
        let loading = |loads, load_timeouts, damaged_records| Counters {
            core: TierStats { loads, load_timeouts, ..TierStats::default() },
            damaged_records,
        };
        let small = SkippedValues { too_small: 500, too_small_bytes: 2 << 20, ..none };
        for (counters, expected) in [
            (skipping(1_000, small), Some(Shortfall::SmallValues { wanted: 67 << 20 })),
            (skipping(10_000, small), None),
            (skipping(0, SkippedValues { too_small: 5, ..none }), None),
            (skipping(0, SkippedValues { too_large: 200, ..none }), Some(Shortfall::LargeValues)),
            (skipping(100, SkippedValues { disk_behind: 200, ..none }), Some(Shortfall::SlowDisk)),
            (skipping(1_000, SkippedValues { disk_behind: 200, ..none }), None),
            (loading(300, 200, 0), Some(Shortfall::SlowDisk)),
            (loading(300, 0, 20), Some(Shortfall::DamagedRecords)),
            (loading(1_000_000, 200, 20), None),
        ] {
            assert_eq!(by_minute(counters)[0], Vec::from_iter(expected), "{counters:?}");
        }
    }
}
