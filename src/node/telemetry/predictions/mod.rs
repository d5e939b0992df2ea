//! A node's predictions: hit ratios with more or less memory, when namespaces will be full, and the nodes wanted.
//!
//! - `hits`: sums the shards' models (`meshwork_core::prediction`) over the last 15 minutes
//! - `runway`: the time until a falling amount of free space reaches 0
//! - `demand`: the number of nodes that this node's load calls for
//!
//! The control plane passes a `NodeSample` at each tick. Nothing here reads a clock. A new layout starts all trends
//! again, because it changes the node's share of the data.

mod demand;
mod hits;
mod runway;
#[cfg(test)]
mod tests;

use crate::telemetry::request_stats::NamespaceStats;
use demand::{Demand, NodesWanted};
use hits::HitWindow;
use meshwork_core::{
    id::NamespaceId,
    namespace::{Eviction, Namespace, NamespaceTable},
    prediction::ShardPrediction,
    ring::LayoutName,
    stats::ShardStats,
    time::Mono,
    wire::prediction::{FullIn, PredictedHits},
};
use runway::Runway;
use std::{collections::BTreeMap, time::Duration};

/// The state of a node at one tick.
#[derive(Clone, Copy)]
pub(crate) struct NodeSample<'a> {
    pub(crate) now: Mono,
    /// The sum over its shards.
    pub(crate) stats: &'a ShardStats,
    pub(crate) namespace_stats: &'a [NamespaceStats],
    pub(crate) namespaces: &'a NamespaceTable,
    /// The models of each shard.
    pub(crate) shards: &'a [Option<ShardPrediction>],
    /// The layout that reads use, and whether another one is active too.
    pub(crate) layout: (LayoutName, bool),
    /// The members that own partitions, and the copies of each partition.
    pub(crate) members: u64,
    pub(crate) copies: u64,
    /// The processor time of the process, divided by the cores that its shards can use.
    pub(crate) busy: Duration,
    /// The bytes that the store may still take; `None` without a disk.
    pub(crate) disk_room: Option<u64>,
}

/// The predictions for one namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NamespacePrediction {
    pub(crate) hits: Option<PredictedHits>,
    pub(crate) full_in: Option<FullIn>,
}

/// All predictions of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Predictions {
    pub(crate) hits: Option<PredictedHits>,
    /// By name.
    pub(crate) namespaces: BTreeMap<String, NamespacePrediction>,
    wanted: NodesWanted,
}

impl Predictions {
    /// Sets the node's gauges in `stats`.
    pub(crate) fn report(&self, stats: &mut ShardStats) {
        self.hits.unwrap_or_default().report(stats);
        self.wanted.report(stats);
    }
}

/// The history from which a node predicts.
#[derive(Default)]
pub(crate) struct Predictor {
    layout: Option<(LayoutName, bool)>,
    hits: HitWindow,
    demand: Demand,
    /// The free memory that all namespaces without eviction share.
    memory: Runway,
    disk: Runway,
    /// The free part of each `memory_max`.
    quotas: BTreeMap<(NamespaceId, u64), Runway>,
}

/// A limit counts as reached when under 1/`FULL_SHARE` of it is free, because shards fill unevenly.
const FULL_SHARE: u64 = 50;

impl Predictor {
    /// Records a sample, and returns the current predictions.
    pub(crate) fn predict(&mut self, sample: &NodeSample<'_>) -> Predictions {
        if self.layout.replace(sample.layout).is_some_and(|before| before != sample.layout) {
            *self = Self { layout: self.layout, demand: std::mem::take(&mut self.demand), ..Self::default() };
            self.demand.pause(sample.now);
        }
        let hits = self.hits.predict(sample);
        let of_node = hits.get(&None).copied();
        let (limit, used) = (sample.stats.unevictable_limit_bytes, sample.stats.unevictable_bytes);
        let memory = self.memory.full_in(sample.now, limit.saturating_sub(used), limit / FULL_SHARE);
        let disk = sample.disk_room.and_then(|room| self.disk.full_in(sample.now, room, 1));
        self.quotas.retain(|(id, most), _| sample.namespaces.get(*id).is_some_and(|it| it.memory_max == Some(*most)));
        let (mut namespaces, mut memory_wanted) = (BTreeMap::new(), 0.0_f64);
        for stats in sample.namespace_stats {
            let Some(namespace) = stats.namespace.as_ref().and_then(|(id, _)| sample.namespaces.get(*id)) else {
                continue;
            };
            let hits = hits.get(&Some(namespace.id())).copied();
            if let Some((target, hits)) = namespace.hit_target.filter(|_| namespace.evicts()).zip(hits.or(of_node)) {
                memory_wanted = memory_wanted.max(hits::memory_for(&hits, target / 100.0));
            }
            let limits = [
                (memory.filter(|_| namespace.eviction != Eviction::On), "memory.limit"),
                (self.quota_full_in(sample.now, namespace, stats.memory), "memory_max"),
                (disk.filter(|_| namespace.ack.is_durable()), "disk"),
            ];
            let first = limits.into_iter().filter_map(|(seconds, limit)| Some((seconds?, limit))).min();
            let full_in = first.map(|(seconds, limit)| FullIn::new(seconds, limit));
            namespaces.insert(namespace.name.clone(), NamespacePrediction { hits, full_in });
        }
        Predictions { hits: of_node, namespaces, wanted: self.demand.wanted(sample, memory_wanted) }
    }

    fn quota_full_in(&mut self, now: Mono, namespace: &Namespace, used: u64) -> Option<u64> {
        let most = namespace.memory_max.filter(|_| !namespace.evicts())?;
        let runway = self.quotas.entry((namespace.id(), most)).or_default();
        runway.full_in(now, most.saturating_sub(used), most / FULL_SHARE)
    }
}
