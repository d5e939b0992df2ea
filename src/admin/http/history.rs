//! Keeps 15 minutes of rates for the console's charts: per node, per namespace, and for the whole mesh.

use crate::monitor::rates::{Activity, Point, Sample};
use meshwork_client::NodeStatus;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The interval between samples.
pub(super) const EVERY: Duration = Duration::from_secs(5);
/// 15 minutes.
const POINTS_MAX: u32 = 180;
/// The shortest span of a rate. Shards publish their counters only twice a second.
const SPAN_MIN: Duration = Duration::from_millis(1_900);
/// The longest span of a rate. An average over more would hide changes, so the charts show a gap instead.
const SPAN_MAX: Duration = Duration::from_secs(20);

/// Rates over time, the newest last.
type Series = VecDeque<Point>;

/// A node's counters at one time.
#[derive(Debug)]
struct NodeSample {
    all: Sample,
    namespaces: BTreeMap<String, Sample>,
}

impl NodeSample {
    fn of(status: &NodeStatus, at: SystemTime) -> Self {
        let figures = status.namespaces.iter().flatten();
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

#[derive(Debug, Default)]
pub(super) struct History {
    /// The last two samples of each node, the newest last.
    counted: BTreeMap<String, VecDeque<NodeSample>>,
    rates: Rates,
}

fn seconds(at: SystemTime) -> f64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

impl History {
    /// Adds one status per node, each with its time. `is_complete` means that these are all nodes that answer, so their
    /// sum is the mesh's rate.
    pub(super) fn add(&mut self, now: SystemTime, reported: &[(SystemTime, &NodeStatus)], is_complete: bool) {
        let mut mesh = is_complete.then(Activity::default);
        let mut namespaces: BTreeMap<String, Activity> = BTreeMap::new();
        for (at, status) in reported {
            let counted = NodeSample::of(status, *at);
            let known = self.counted.entry(status.name.clone()).or_default();
            let before = known.back();
            let done = before.and_then(|before| counted.done_since(before));
            if let (Some(done), Some(before)) = (&done, before) {
                self.rates.nodes.entry(status.name.clone()).or_default().push_back(done.point(*at));
                for (name, sample) in &counted.namespaces {
                    let nothing = Sample::nothing(before.all.at);
                    let done = Activity::between(before.namespaces.get(name).unwrap_or(&nothing), sample);
                    namespaces.entry(name.clone()).or_default().add(&done.unwrap_or_default());
                }
            }
            // A sum that lacks one node would show a false drop.
            mesh = mesh.zip(done).map(|(mut sum, done)| {
                sum.add(&done);
                sum
            });
            known.push_back(counted);
            if known.len() > 2 {
                known.pop_front();
            }
        }
        if let Some(mesh) = mesh {
            self.rates.mesh.push_back(mesh.point(now));
            for (name, done) in namespaces {
                self.rates.namespaces.entry(name).or_default().push_back(done.point(now));
            }
        }
        self.forget(now);
    }

    /// Drops samples older than 15 minutes.
    fn forget(&mut self, now: SystemTime) {
        let oldest = now - EVERY * POINTS_MAX;
        self.counted.retain(|_, counted| counted.back().is_some_and(|last| last.all.at > oldest));
        let oldest = seconds(oldest);
        let Rates { nodes, mesh, namespaces } = &mut self.rates;
        for series in nodes.values_mut().chain(namespaces.values_mut()).chain([mesh]) {
            while series.front().is_some_and(|point| point.at <= oldest) {
                series.pop_front();
            }
        }
        nodes.retain(|_, series| !series.is_empty());
        namespaces.retain(|_, series| !series.is_empty());
    }

    pub(super) fn rates(&self) -> &Rates {
        &self.rates
    }

    /// Rates of a node up to `at`, over some seconds.
    pub(super) fn now(&self, status: &NodeStatus, at: SystemTime) -> Option<Point> {
        let counted = NodeSample::of(status, at);
        let long_ago = |before: &&NodeSample| at.duration_since(before.all.at).is_ok_and(|span| span >= SPAN_MIN);
        let before = self.counted.get(&status.name)?.iter().rev().find(long_ago)?;
        Some(counted.done_since(before)?.point(at))
    }
}

impl Rates {
    /// The points after `time`, in seconds since 1970.
    pub(super) fn after(&self, time: f64) -> Self {
        let newer = |series: &Series| series.iter().filter(|point| point.at > time).copied().collect::<Series>();
        let all = |by_name: &BTreeMap<String, Series>| {
            let newer = by_name.iter().map(|(name, series)| (name.clone(), newer(series)));
            newer.filter(|(_, series)| !series.is_empty()).collect()
        };
        Self { nodes: all(&self.nodes), mesh: newer(&self.mesh), namespaces: all(&self.namespaces) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_client::NodeId;
    use meshwork_core::{stats::ShardStats, wire::control::NamespaceFigures};
    use serde_json::json;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// A node that answered so many reads of one namespace, and so many of them with a value.
    fn status(name: &str, gets: u64, hits: u64) -> NodeStatus {
        let misses = gets - hits;
        let users = NamespaceFigures { name: "users".to_owned(), requests: gets, hits, misses, ..Default::default() };
        let fields = json!({
            "schema_version": 1, "node": NodeId(1), "name": name, "cluster": "c", "state": "ready", "ready": true, "layout": null,
            "layout_agreed": true, "members": [], "fenced": null, "stats": ShardStats { gets, hits, misses, ..ShardStats::default() },
            "namespaces": [users],
        });
        serde_json::from_value(fields).unwrap()
    }

    fn figures(series: &Series) -> Vec<(f64, f64, Option<f64>)> {
        series.iter().map(|point| (point.at, point.requests, point.hit_ratio)).collect()
    }

    #[test]
    fn rates_are_differences_over_time_and_a_restart_has_none() {
        let mut history = History::default();
        for (time, gets, hits) in [(100, 10, 5), (105, 110, 80), (110, 0, 0), (115, 50, 50), (120, 50, 50)] {
            history.add(at(time), &[(at(time), &status("a", gets, hits))], true);
        }
        let expected = [(105.0, 20.0, Some(0.75)), (115.0, 10.0, Some(1.0)), (120.0, 0.0, None)];
        assert_eq!(figures(&history.rates.nodes["a"]), expected);
        assert_eq!(figures(&history.rates.mesh), expected);
        assert_eq!(figures(&history.rates.namespaces["users"]), expected);
        assert_eq!(figures(&history.rates.after(115.0).mesh), expected[2..]);
        let now = history.now(&status("a", 60, 50), at(122)).unwrap();
        assert_eq!((now.requests, now.hit_ratio), (5.0, Some(0.0)), "the last sample is old enough");
    }

    #[test]
    fn the_mesh_has_a_gap_while_a_node_is_not_known() {
        let mut history = History::default();
        let (a, b) = (|gets| status("a", gets, 0), |gets| status("b", gets, 0));
        history.add(at(0), &[(at(0), &a(0))], true);
        history.add(at(5), &[(at(5), &a(10)), (at(5), &b(1000))], true);
        history.add(at(10), &[(at(10), &a(20)), (at(10), &b(1010))], true);
        history.add(at(15), &[(at(15), &a(30))], false);
        assert_eq!(figures(&history.rates.mesh), [(10.0, 4.0, Some(0.0))]);
        assert_eq!(history.rates.nodes["a"].len(), 3);
    }

    #[test]
    fn fifteen_minutes_are_kept_and_nodes_without_samples_forgotten() {
        let mut history = History::default();
        for time in 0..500 {
            history.add(at(time * 5), &[(at(time * 5), &status("a", time, time))], true);
        }
        assert_eq!(history.rates.nodes["a"].len(), POINTS_MAX as usize);
        history.forget(at(10_000));
        assert!(history.rates.nodes.is_empty() && history.counted.is_empty());
    }
}
