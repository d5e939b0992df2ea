//! Keeps 15 minutes of rates for the console's charts: per node, per namespace, and for the whole mesh.
//!
//! Each node records only its own activity, at each tick. The node that serves a console fetches the `Excerpt` of each
//! other node, and sums them. It keeps those too, so a node that dies under an open console stays in the charts.

use crate::monitor::rates::{Activity, Point, Sample};
use meshwork_client::NodeStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The interval between samples.
pub(super) const EVERY: Duration = Duration::from_secs(5);
/// 15 minutes.
const POINTS_MAX: u64 = 180;
/// Every node has recorded a tick after this time, because `add_excerpt` leaves at most `EVERY / 2` between two clocks.
const RECORDED_WITHIN: Duration = Duration::from_secs(3);
/// The shortest span of a rate. Shards publish their counters only twice a second.
const SPAN_MIN: Duration = Duration::from_millis(1_900);
/// The longest span of a rate. An average over more would hide changes, so the charts show a gap instead.
const SPAN_MAX: Duration = Duration::from_secs(20);

/// Rates over time, the newest last.
type Series = Vec<Point>;
/// A time, in units of `EVERY` since 1970.
pub(super) type Tick = u64;

/// A node's counters at one time.
#[derive(Debug)]
struct NodeSample {
    all: Sample,
    namespaces: BTreeMap<String, Sample>,
}

impl NodeSample {
    fn of(status: &NodeStatus, at: SystemTime) -> Self {
        let figures = status.namespaces.iter();
        let namespaces = figures.map(|it| (it.name.clone(), Sample::of_namespace(it, status, at))).collect();
        Self { all: Sample::of(status, at), namespaces }
    }

    fn done_since(&self, before: &Self) -> Option<Activity> {
        let is_recent = self.all.at.duration_since(before.all.at).is_ok_and(|span| span <= SPAN_MAX);
        Activity::between(&before.all, &self.all).filter(|_| is_recent)
    }
}

/// Rates by name.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "RatesByName")]
pub(super) struct Rates {
    /// The rates of each node.
    nodes: BTreeMap<String, Series>,
    /// The sum over all nodes.
    mesh: Series,
    /// The rates of each namespace over all nodes. The empty name sums the namespaces that are not tracked separately.
    namespaces: BTreeMap<String, Series>,
}

/// The activity of one node in the `EVERY` before a tick.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Interval {
    all: Activity,
    namespaces: BTreeMap<String, Activity>,
}

/// A node's answer to `Question::History`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Excerpt {
    /// The node's clock.
    now: SystemTime,
    intervals: Vec<(Tick, Interval)>,
}

#[derive(Debug, Default)]
struct NodeHistory {
    /// The last two samples, the newest last.
    counted: VecDeque<NodeSample>,
    intervals: BTreeMap<Tick, Interval>,
    /// The node sends excerpts. Until it does, its samples give its intervals.
    has_excerpts: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    nodes: BTreeMap<String, NodeHistory>,
}

/// The last tick up to `at`.
pub(super) fn tick_of(at: SystemTime) -> Tick {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / EVERY.as_secs()
}

fn time_of(tick: Tick) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(tick.saturating_mul(EVERY.as_secs()))
}

/// The last tick that all nodes have recorded at `now`.
pub(super) fn last_complete(now: SystemTime) -> Tick {
    tick_of(now - RECORDED_WITHIN)
}

/// Waits until just after the next tick.
pub(super) async fn next_tick() -> Tick {
    let now = SystemTime::now();
    let next = tick_of(now) + 1;
    tokio::time::sleep(time_of(next).duration_since(now).unwrap_or_default()).await;
    // The clock may have been set during the wait.
    tick_of(SystemTime::now() + EVERY / 2)
}

impl History {
    /// Adds the local node's status at a tick.
    pub(super) fn add_own(&mut self, tick: Tick, status: &NodeStatus, at: SystemTime) {
        self.add_sample(tick, status, at);
        let oldest = tick.saturating_sub(POINTS_MAX);
        self.nodes.retain(|_, node| {
            node.intervals.retain(|at, _| (oldest + 1..=tick + 1).contains(at));
            !node.intervals.is_empty() || node.counted.back().is_some_and(|last| tick_of(last.all.at) > oldest)
        });
    }

    /// Adds a node's status at a tick.
    pub(super) fn add_sample(&mut self, tick: Tick, status: &NodeStatus, at: SystemTime) {
        let (node, sample) = (self.nodes.entry(status.name.clone()).or_default(), NodeSample::of(status, at));
        if let Some(before) = node.counted.back().filter(|_| !node.has_excerpts)
            && let Some(all) = sample.done_since(before)
        {
            let nothing = Sample::nothing(before.all.at);
            let done = |(name, after): (&String, &Sample)| {
                let done = Activity::between(before.namespaces.get(name).unwrap_or(&nothing), after);
                (name.clone(), done.unwrap_or_default())
            };
            node.intervals.insert(tick, Interval { all, namespaces: sample.namespaces.iter().map(done).collect() });
        }
        node.counted.push_back(sample);
        if node.counted.len() > 2 {
            node.counted.pop_front();
        }
    }

    /// Takes the intervals of a node from its samples, because it keeps no history.
    pub(super) fn mark_polled(&mut self, name: &str) {
        if let Some(node) = self.nodes.get_mut(name) {
            node.has_excerpts = false;
        }
    }

    /// How many recent seconds of a node are missing at `now`.
    pub(super) fn missing_seconds(&self, name: &str, now: SystemTime) -> u64 {
        let known = self.nodes.get(name).filter(|node| node.has_excerpts);
        let newest = known.and_then(|node| node.intervals.last_key_value()).map_or(0, |(at, _)| *at);
        (tick_of(now).saturating_sub(newest).min(POINTS_MAX) + 1) * EVERY.as_secs()
    }

    /// The intervals of a node in so many seconds before `now`.
    pub(super) fn excerpt(&self, name: &str, seconds: u64, now: SystemTime) -> Excerpt {
        let first = tick_of(now).saturating_sub(seconds / EVERY.as_secs());
        let intervals = self.nodes.get(name).into_iter().flat_map(|node| node.intervals.range(first..));
        Excerpt { now, intervals: intervals.map(|(at, interval)| (*at, interval.clone())).collect() }
    }

    /// Adds the excerpt of another node, which has arrived at `now`. It corrects the difference of the two clocks.
    pub(super) fn add_excerpt(&mut self, name: &str, excerpt: Excerpt, now: SystemTime) {
        let ticks = |span: Duration| tick_of(UNIX_EPOCH + span + EVERY / 2);
        let (behind, ahead) = match now.duration_since(excerpt.now) {
            Ok(behind) => (ticks(behind), 0),
            Err(ahead) => (0, ticks(ahead.duration())),
        };
        let node = self.nodes.entry(name.to_owned()).or_default();
        node.has_excerpts = true;
        let shifted = |(at, interval): (Tick, _)| (at.saturating_add(behind).saturating_sub(ahead), interval);
        node.intervals.extend(excerpt.intervals.into_iter().map(shifted));
    }

    /// The rates after `after`, in seconds since 1970. `live` has the members that are up, each with its start.
    pub(super) fn rates(&self, after: f64, live: &[(&str, SystemTime)], now: SystemTime) -> Rates {
        let (mut rates, last) = (Rates::default(), last_complete(now));
        let is_new = |tick: &Tick| time_of(*tick).duration_since(UNIX_EPOCH).is_ok_and(|at| at.as_secs_f64() > after);
        for tick in (last.saturating_sub(POINTS_MAX - 1)..=last).filter(is_new) {
            let at = time_of(tick);
            let known = self.nodes.iter().filter_map(|(name, node)| Some((&**name, node.intervals.get(&tick)?)));
            let known: BTreeMap<&str, &Interval> = known.collect();
            let (mut mesh, mut namespaces) = (Activity::default(), BTreeMap::<&str, Activity>::new());
            for (name, interval) in &known {
                rates.nodes.entry((*name).to_owned()).or_default().push(interval.all.point(at));
                mesh.add(&interval.all);
                interval.namespaces.iter().for_each(|(name, done)| namespaces.entry(name).or_default().add(done));
            }
            // A sum that lacks one running node would show a false drop. A first interval takes two ticks.
            let is_missing =
                |(name, started): &(&str, SystemTime)| *started + 2 * EVERY < at && !known.contains_key(name);
            if known.is_empty() || live.iter().any(is_missing) {
                continue;
            }
            rates.mesh.push(mesh.point(at));
            for (name, done) in namespaces {
                rates.namespaces.entry(name.to_owned()).or_default().push(done.point(at));
            }
        }
        rates
    }

    /// Rates of a node up to `at`, over some seconds.
    pub(super) fn now(&self, status: &NodeStatus, at: SystemTime) -> Option<Point> {
        let counted = NodeSample::of(status, at);
        let long_ago = |before: &&NodeSample| at.duration_since(before.all.at).is_ok_and(|span| span >= SPAN_MIN);
        let before = self.nodes.get(&status.name)?.counted.iter().rev().find(long_ago)?;
        Some(counted.done_since(before)?.point(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{stats::ShardStats, wire::control::NamespaceFigures};

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// A node that answered so many reads of one namespace, and so many of them with a value.
    fn status(name: &str, gets: u64, hits: u64) -> NodeStatus {
        let misses = gets - hits;
        let users = NamespaceFigures { name: "users".to_owned(), requests: gets, hits, misses, ..Default::default() };
        crate::testing::with(crate::testing::status("mesh", 1), |status| {
            (status.name, status.namespaces) = (name.to_owned(), vec![users]);
            status.stats = ShardStats { gets, hits, misses, ..ShardStats::default() };
        })
    }

    fn figures(series: &Series) -> Vec<(f64, f64, Option<f64>)> {
        series.iter().map(|point| (point.at, point.requests, point.hit_ratio)).collect()
    }

    /// The history of a node that has had these counts of reads, one at each tick from the second `first`.
    fn recorded(name: &str, first: u64, counts: &[(u64, u64)]) -> History {
        let mut history = History::default();
        for (time, (gets, hits)) in (first..).step_by(5).zip(counts) {
            history.add_own(tick_of(at(time)), &status(name, *gets, *hits), at(time));
        }
        history
    }

    #[test]
    fn rates_are_differences_over_time_and_a_restart_has_none() {
        let history = recorded("a", 100, &[(10, 5), (110, 80), (0, 0), (50, 50), (50, 50)]);
        let expected = [(105.0, 20.0, Some(0.75)), (115.0, 10.0, Some(1.0)), (120.0, 0.0, None)];
        let rates = history.rates(0.0, &[], at(124));
        assert_eq!(figures(&rates.nodes["a"]), expected);
        assert_eq!(figures(&rates.mesh), expected);
        assert_eq!(figures(&rates.namespaces["users"]), expected);
        assert_eq!(figures(&history.rates(115.0, &[], at(124)).mesh), expected[2..]);
        let now = history.now(&status("a", 60, 50), at(122)).unwrap();
        assert_eq!((now.requests, now.hit_ratio), (5.0, Some(0.0)), "the last sample is old enough");
    }

    #[test]
    fn the_mesh_has_a_gap_while_a_running_node_is_not_known() {
        let mut history = recorded("a", 100, &[(0, 0), (10, 0), (20, 0), (30, 0)]);
        history.add_sample(21, &status("b", 1000, 0), at(105));
        history.add_sample(22, &status("b", 1010, 0), at(110));
        let rates = history.rates(0.0, &[("a", at(0)), ("b", at(0))], at(119));
        assert_eq!(figures(&rates.mesh), [(110.0, 4.0, Some(0.0))]);
        assert_eq!(rates.nodes["a"].len(), 3);
        assert_eq!(history.rates(0.0, &[("a", at(0)), ("b", at(100))], at(119)).mesh.len(), 2, "b has started late");
    }

    #[test]
    fn the_history_of_a_node_with_a_wrong_clock_is_added_at_the_right_time() {
        for (first, now) in [(100, 114), (3_700, 3_712), (40, 55)] {
            let mut history = recorded("a", 100, &[(0, 0), (10, 0), (20, 0)]);
            let other = recorded("b", first, &[(0, 0), (100, 0), (300, 0)]);
            history.add_excerpt("b", other.excerpt("b", history.missing_seconds("b", at(114)), at(now)), at(114));
            let rates = history.rates(0.0, &[("a", at(0)), ("b", at(0))], at(114));
            assert_eq!(figures(&rates.mesh), [(105.0, 22.0, Some(0.0)), (110.0, 42.0, Some(0.0))], "{first}");
        }
    }

    #[test]
    fn fifteen_minutes_are_kept_and_nodes_without_samples_forgotten() {
        let mut history = recorded("a", 0, &(0..500).map(|count| (count, count)).collect::<Vec<_>>());
        assert_eq!(history.nodes["a"].intervals.len() as u64, POINTS_MAX);
        history.add_own(2_000, &status("b", 0, 0), at(10_000));
        assert_eq!(history.nodes.keys().collect::<Vec<_>>(), ["b"]);
    }
}
