//! Computes request rates, error rates, hit ratio and latency percentiles from two samples of a node's counters.

use meshwork_client::NodeStatus;
use meshwork_core::wire::control::{Durations, NamespaceFigures};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::{SystemTime, UNIX_EPOCH};

/// The counters of a node, or of one of its namespaces, at one time.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The time of the sample.
    pub at: SystemTime,
    requests: u64,
    errors: u64,
    hits: u64,
    misses: u64,
    memory_bytes: u64,
    /// The latency histograms.
    durations: Durations,
}

impl Sample {
    /// Samples a whole node.
    #[must_use]
    pub fn of(status: &NodeStatus, at: SystemTime) -> Self {
        let stats = &status.stats;
        Self {
            at,
            requests: stats.gets + stats.puts + stats.deletes + stats.touches,
            errors: stats.errors,
            hits: stats.hits,
            misses: stats.misses,
            memory_bytes: stats.memory_bytes,
            durations: status.durations.clone(),
        }
    }

    /// Samples one namespace on a node.
    #[must_use]
    pub fn of_namespace(figures: &NamespaceFigures, status: &NodeStatus, at: SystemTime) -> Self {
        let bounds_us = status.durations.bounds_us.clone();
        Self {
            at,
            requests: figures.requests,
            errors: figures.errors,
            hits: figures.hits,
            misses: figures.misses,
            memory_bytes: figures.memory_bytes,
            durations: Durations { bounds_us, reads: figures.reads.clone(), writes: figures.writes.clone() },
        }
    }

    /// All counters at zero, as before a namespace's first request.
    #[must_use]
    pub fn nothing(at: SystemTime) -> Self {
        let (requests, errors, hits, misses, memory_bytes) = (0, 0, 0, 0, 0);
        Self { at, requests, errors, hits, misses, memory_bytes, durations: Durations::default() }
    }
}

/// The activity between two samples, of one node or summed over several.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Requests per second.
    requests: f64,
    errors: f64,
    hits: u64,
    misses: u64,
    memory_bytes: u64,
    durations: Durations,
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn float(count: u64) -> f64 {
    count as f64
}

fn add(sum: &mut Vec<u64>, more: &[u64]) {
    sum.resize(sum.len().max(more.len()), 0);
    sum.iter_mut().zip(more).for_each(|(sum, count)| *sum += count);
}

/// Subtracts the buckets of `before` from those of `after`. `before` is empty if nothing had been counted. The result
/// ends with its last bucket that is not empty.
fn since(before: &[u64], after: &[u64]) -> Vec<u64> {
    let before = before.iter().copied().chain(std::iter::repeat(0));
    let all: Vec<_> = after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)).collect();
    all[..all.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1)].to_vec()
}

impl Activity {
    /// The difference of two samples; `None` if the node restarted in between, or the clock was set back.
    #[must_use]
    pub fn between(before: &Sample, after: &Sample) -> Option<Self> {
        let seconds = after.at.duration_since(before.at).ok()?.as_secs_f64();
        let reads = since(&before.durations.reads, &after.durations.reads);
        let writes = since(&before.durations.writes, &after.durations.writes);
        // The history keeps many of these, most of them of idle namespaces.
        let is_idle = reads.is_empty() && writes.is_empty();
        let bounds_us = if is_idle { Vec::new() } else { after.durations.bounds_us.clone() };
        let done = Self {
            requests: float(after.requests.checked_sub(before.requests)?) / seconds,
            errors: float(after.errors.checked_sub(before.errors)?) / seconds,
            hits: after.hits.checked_sub(before.hits)?,
            misses: after.misses.checked_sub(before.misses)?,
            memory_bytes: after.memory_bytes,
            durations: Durations { bounds_us, reads, writes },
        };
        (seconds > 0.0).then_some(done)
    }

    /// Adds another node's activity in the same interval.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.hits += other.hits;
        self.misses += other.misses;
        self.memory_bytes += other.memory_bytes;
        if self.durations.bounds_us.is_empty() {
            self.durations = other.durations.clone();
        } else if self.durations.bounds_us == other.durations.bounds_us {
            // Histograms of a version with other bucket bounds cannot be added.
            add(&mut self.durations.reads, &other.durations.reads);
            add(&mut self.durations.writes, &other.durations.writes);
        }
    }

    /// Rates up to `at`.
    #[must_use]
    pub fn point(&self, at: SystemTime) -> Point {
        // Four decimals are enough to read, and keep a chart's thousands of numbers short.
        let short = |figure: f64| (figure * 10_000.0).round() / 10_000.0;
        let gets = self.hits + self.misses;
        let Durations { bounds_us, reads, writes } = &self.durations;
        let within = |classes, part| quantile(bounds_us, classes, part).map(short);
        Point {
            at: short(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()),
            requests: short(self.requests),
            errors: short(self.errors),
            hit_ratio: (gets > 0).then(|| short(float(self.hits) / float(gets))),
            memory_bytes: self.memory_bytes,
            read_p50_us: within(reads, 0.5),
            read_p99_us: within(reads, 0.99),
            write_p50_us: within(writes, 0.5),
            write_p99_us: within(writes, 0.99),
        }
    }
}

/// Rates over the time since the sample before.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Rates")]
pub struct Point {
    /// Seconds since 1970.
    pub at: f64,
    /// Requests coordinated, a second.
    pub requests: f64,
    /// Requests answered with an error, a second.
    pub errors: f64,
    /// The fraction of gets that found a value; `None` without gets.
    pub hit_ratio: Option<f64>,
    /// Bytes accounted.
    pub memory_bytes: u64,
    /// p50 read latency, microseconds. Each latency is `None` without such requests.
    pub read_p50_us: Option<f64>,
    /// p99 read latency, microseconds.
    pub read_p99_us: Option<f64>,
    /// p50 write latency, microseconds.
    pub write_p50_us: Option<f64>,
    /// p99 write latency, microseconds.
    pub write_p99_us: Option<f64>,
}

/// The latency at quantile `part`, in microseconds; `None` without requests. It interpolates linearly within a bucket,
/// as Prometheus does.
#[must_use]
pub fn quantile(bounds: &[u32], classes: &[u64], part: f64) -> Option<f64> {
    let all: u64 = classes.iter().sum();
    let mut wanted = float(all) * part;
    if all == 0 {
        return None;
    }
    let mut lower = 0.0;
    for (class, bound) in classes.iter().zip(bounds) {
        let (bound, count) = (f64::from(*bound), float(*class));
        if count > 0.0 && wanted <= count {
            return Some(lower + (bound - lower) * wanted / count);
        }
        wanted -= count;
        lower = bound;
    }
    // The quantile is in the overflow bucket, so report the last bound.
    Some(lower)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_quantile_lies_in_the_class_of_its_request() {
        let bounds = [100, 200, 400];
        let at = |part| quantile(&bounds, &[10, 10, 0, 0], part);
        assert_eq!((at(0.25), at(0.5), at(0.75)), (Some(50.0), Some(100.0), Some(150.0)));
        assert_eq!(quantile(&bounds, &[0, 0, 0, 3], 0.5), Some(400.0), "longer than the last bound");
        assert_eq!(quantile(&bounds, &[0; 4], 0.5), None);
    }

    #[test]
    fn nodes_add_up_with_their_durations_and_a_restart_gives_nothing() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let sample = |seconds, reads: &[u64]| Sample {
            requests: reads.iter().sum(),
            hits: reads[0],
            misses: reads[1],
            durations: Durations { bounds_us: vec![100], reads: reads.to_vec(), writes: Vec::new() },
            ..Sample::nothing(at(seconds))
        };
        let mut sum = Activity::default();
        sum.add(&Activity::between(&Sample::nothing(at(10)), &sample(15, &[10, 0])).unwrap());
        sum.add(&Activity::between(&sample(10, &[0, 90]), &sample(15, &[0, 100])).unwrap());
        let point = sum.point(at(15));
        assert_eq!((point.at, point.requests, point.hit_ratio), (15.0, 4.0, Some(0.5)));
        assert_eq!((point.read_p50_us, point.read_p99_us, point.write_p50_us), (Some(100.0), Some(100.0), None));
        assert!(Activity::between(&sample(10, &[5, 0]), &sample(15, &[2, 0])).is_none(), "it started again");
    }
}
