//! Predicted hit ratios of the last 15 minutes: the real hits, corrected by the shards' models.

use super::NodeSample;
use meshwork_core::{
    id::NamespaceId,
    prediction::{Correction, REAL_SIZE, SIZES},
    time::Mono,
    wire::prediction::PredictedHits,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

const STEP: Duration = Duration::from_secs(60);
const STEPS: usize = 15;
/// A prediction needs so many reads that the sample should have this many of them.
const SAMPLED_READS_MIN: f64 = 1_000.0;
/// More memory is not worth a smaller gain in the hit ratio.
const GAIN_MIN: f64 = 0.01;

#[derive(Clone, Copy, Default)]
struct Counts {
    hits: u64,
    misses: u64,
    correction: Correction,
}

/// Counters by namespace. `None` stands for the whole node.
type Totals = BTreeMap<Option<NamespaceId>, Counts>;

/// The counters at the start of each of the last minutes.
#[derive(Default)]
pub(super) struct HitWindow {
    steps: VecDeque<(Mono, Totals)>,
    /// How often the shards have started their models. New models count from 0.
    starts: u64,
}

fn totals(sample: &NodeSample<'_>) -> Totals {
    let counts = |hits, misses| Counts { hits, misses, ..Counts::default() };
    let mut totals = Totals::from([(None, counts(sample.stats.hits, sample.stats.misses))]);
    for stats in sample.namespace_stats {
        totals.extend(stats.namespace.as_ref().map(|(id, _)| (Some(*id), counts(stats.hits, stats.misses))));
    }
    for shard in sample.shards.iter().flatten() {
        let gets = shard.gets.iter().map(|(id, correction)| (Some(*id), correction));
        for (id, correction) in gets.chain([(None, &shard.all_reads)]) {
            totals.entry(id).or_default().correction.add(correction, 1.0);
        }
    }
    totals
}

impl HitWindow {
    /// The predictions that have enough reads, by namespace. `None` stands for the whole node.
    pub(super) fn predict(&mut self, sample: &NodeSample<'_>) -> BTreeMap<Option<NamespaceId>, PredictedHits> {
        let starts = sample.shards.iter().flatten().map(|shard| shard.starts).sum();
        let is_reliable = sample.shards.iter().all(|shard| shard.as_ref().is_some_and(|shard| shard.is_reliable));
        if std::mem::replace(&mut self.starts, starts) != starts || !is_reliable {
            self.steps.clear();
        }
        let totals = totals(sample);
        if self.steps.back().is_none_or(|(at, _)| sample.now.since(*at) >= STEP) {
            self.steps.push_back((sample.now, totals.clone()));
        }
        if self.steps.len() > STEPS {
            self.steps.pop_front();
        }
        let rate = sample.shards.iter().flatten().map(|shard| shard.sampling_rate).fold(1.0, f64::min);
        let predict = |(id, now): (Option<NamespaceId>, Counts)| {
            let before = self.steps[0].1.get(&id).copied().unwrap_or_default();
            let hits = now.hits.checked_sub(before.hits)?;
            let reads = hits + now.misses.checked_sub(before.misses)?;
            let mut correction = now.correction;
            correction.add(&before.correction, -1.0);
            (reads as f64 * rate >= SAMPLED_READS_MIN).then(|| (id, corrected(hits, reads, &correction)))
        };
        totals.into_iter().filter_map(predict).collect()
    }
}

/// The hits at each size. Chance in the sample must not show fewer hits for more memory, or more hits than reads.
#[expect(clippy::cast_possible_truncation, reason = "an estimate within the number of reads")]
fn corrected(hits: u64, reads: u64, correction: &Correction) -> PredictedHits {
    let sum = |count: u64, more: f64| (count as f64 + more).round() as u64;
    let reads = sum(reads, correction.reads);
    let (real, mut least) = (sum(hits, correction.hits[REAL_SIZE]).min(reads), 0);
    let at_size = |at: usize| {
        least = sum(hits, correction.hits[at]).clamp(least, if at <= REAL_SIZE { real } else { reads });
        least
    };
    PredictedHits::new(reads, std::array::from_fn(at_size))
}

/// The multiple of today's memory that reaches the hit ratio `target`; 0 if today's does. For a target out of reach it
/// is the memory beyond which little is gained.
pub(super) fn memory_for(hits: &PredictedHits, target: f64) -> f64 {
    let ratios = hits.ratios();
    let best = ratios[SIZES.len() - 1];
    if ratios[REAL_SIZE] >= target {
        return 0.0;
    }
    let goal = target.min(best - GAIN_MIN);
    match (REAL_SIZE..SIZES.len()).find(|at| ratios[*at] >= goal) {
        None | Some(REAL_SIZE) => SIZES[REAL_SIZE],
        // Each size is twice the one before, and a hit ratio grows about with the logarithm of the memory.
        Some(at) => SIZES[at - 1] * ((goal - ratios[at - 1]) / (ratios[at] - ratios[at - 1])).exp2(),
    }
}
