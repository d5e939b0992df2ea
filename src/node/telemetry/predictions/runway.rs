//! The time until a falling amount of free space reaches 0.
//!
//! Two trends look at the last 10 minutes and at the last 24 hours, and the earlier result counts. A trend is the
//! median of many slopes, so one import or flush does not move it. It looks only a bounded multiple of its own length
//! ahead, so a short burst predicts nothing for next week.

use meshwork_core::time::Mono;
use std::{collections::VecDeque, time::Duration};

const SAMPLES_MAX: usize = 288;

/// The rules of a trend.
struct Scale {
    every: Duration,
    /// It predicts nothing from fewer samples.
    samples_min: usize,
    /// It predicts at most this multiple of the time that its samples cover.
    reach: f64,
}

const MINUTES: Scale = Scale { every: Duration::from_secs(2), samples_min: 6, reach: 30.0 };
const DAY: Scale = Scale { every: Duration::from_secs(300), samples_min: 13, reach: 720.0 };
/// No prediction reaches beyond 30 days.
const SECONDS_MAX: f64 = 30.0 * 86_400.0;

#[derive(Default)]
struct Trend {
    samples: VecDeque<(Mono, u64)>,
    /// The bytes that are used up in a second.
    slope: f64,
}

impl Trend {
    fn full_in(&mut self, scale: &Scale, now: Mono, free: u64) -> Option<f64> {
        if self.samples.back().is_none_or(|(at, _)| now.since(*at) >= scale.every) {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((now, free));
            self.slope = if self.samples.len() >= scale.samples_min { self.median_slope() } else { 0.0 };
        }
        let reach = (now.since(self.samples[0].0).as_secs_f64() * scale.reach).min(SECONDS_MAX);
        (self.slope > 0.0).then(|| free as f64 / self.slope).filter(|seconds| *seconds <= reach)
    }

    /// Each slope spans a quarter of the samples. So a single step is in at most a third of them.
    fn median_slope(&self) -> f64 {
        let pairs = self.samples.iter().zip(self.samples.iter().skip(self.samples.len() / 4));
        let mut slopes: Vec<f64> =
            pairs.map(|(old, new)| (old.1 as f64 - new.1 as f64) / new.0.since(old.0).as_secs_f64()).collect();
        let middle = slopes.len() / 2;
        *slopes.select_nth_unstable_by(middle, f64::total_cmp).1
    }
}

/// The history of one amount of free space.
#[derive(Default)]
pub(super) struct Runway {
    minutes: Trend,
    day: Trend,
}

impl Runway {
    /// Records that `free` bytes are left, and returns the seconds until none are. Below `free_min` that is 0.
    #[expect(clippy::cast_possible_truncation, reason = "at most 30 days")]
    pub(super) fn full_in(&mut self, now: Mono, free: u64, free_min: u64) -> Option<u64> {
        let trends = [self.minutes.full_in(&MINUTES, now, free), self.day.full_in(&DAY, now, free)];
        let earliest = trends.into_iter().flatten().map(|seconds| seconds.ceil() as u64).min();
        if free < free_min { Some(0) } else { earliest }
    }
}
