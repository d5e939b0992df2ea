//! Combines the predictions of all members: `predictions` in `meshwork status` and in the console.
//!
//! Hit ratios are weighted by each node's reads. For the time until a namespace is full and for the nodes wanted, the
//! most urgent node counts.

use crate::members::MemberReport;
use meshwork_client::NodeStatus;
use meshwork_core::wire::prediction::PredictedHits;
use serde::Serialize;
use std::collections::BTreeMap;

/// Hit ratios from 0 to 1, as they were and as they would be with another amount of memory.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct HitRatios {
    /// The reads of the last 15 minutes.
    pub reads: u64,
    /// The real hit ratio.
    pub now: f64,
    /// With half the memory.
    pub half: f64,
    /// With twice the memory.
    pub twice: f64,
    /// With four times the memory.
    pub four_times: f64,
}

/// When a namespace will reject writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Full {
    /// The time from now; 0 if it is full.
    pub in_seconds: u64,
    /// The limit that it reaches: `memory.limit`, `memory_max` or `disk`.
    pub limit: String,
    /// The node on which that happens first.
    pub node: String,
}

/// The predictions for one namespace.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct NamespacePredictions {
    /// Its name.
    pub name: String,
    /// `None`: it had too few reads.
    pub hit_ratio: Option<HitRatios>,
    /// `None`: not within 30 days, or not known yet.
    pub full: Option<Full>,
}

/// The number of nodes that the load calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodesWanted {
    /// The largest `meshwork_nodes_wanted` of the members.
    pub nodes: u64,
    /// `cpu`, `unevictable`, `hit_target`, `cache` or `minimum`.
    pub reason: &'static str,
    /// The reason in words.
    pub why: &'static str,
}

/// The predictions for a mesh.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Predictions {
    /// `None`: no node has had enough reads.
    pub hit_ratio: Option<HitRatios>,
    /// The namespaces that have a prediction, by name.
    pub namespaces: Vec<NamespacePredictions>,
    /// `None`: no node reports it.
    pub nodes_wanted: Option<NodesWanted>,
}

fn sum(nodes: impl Iterator<Item = PredictedHits>) -> Option<HitRatios> {
    let add = |sum: PredictedHits, node: PredictedHits| {
        let hits = std::array::from_fn(|at| sum.hits[at].saturating_add(node.hits[at]));
        PredictedHits::new(sum.reads.saturating_add(node.reads), hits)
    };
    let sum = nodes.reduce(add)?;
    let [half, now, twice, four_times] = sum.ratios();
    Some(HitRatios { reads: sum.reads, now, half, twice, four_times })
}

fn wanted_by(status: &NodeStatus) -> NodesWanted {
    let stats = &status.stats;
    let reasons = [
        (stats.nodes_for_cpu, "cpu", "to keep the CPU load below 60 %"),
        (stats.nodes_for_unevictable, "unevictable", "to keep namespaces without eviction below 70 % of their limit"),
        (stats.nodes_for_hit_target, "hit_target", "for the hit target of a namespace"),
        (stats.nodes_for_cache, "cache", "to keep the entries that the mesh has now"),
    ];
    let minimum = (0, "minimum", "the minimum: a node for each copy, and all members in a node's first hour");
    let (_, reason, why) = reasons.into_iter().find(|(nodes, ..)| *nodes == stats.nodes_wanted).unwrap_or(minimum);
    NodesWanted { nodes: stats.nodes_wanted, reason, why }
}

/// The predictions of the members that answered.
#[must_use]
pub fn of(asked: &[MemberReport]) -> Predictions {
    let statuses = || asked.iter().filter_map(|asked| asked.reported.as_ref().ok());
    let mut by_name: BTreeMap<&str, (Vec<PredictedHits>, Vec<Full>)> = BTreeMap::new();
    for status in statuses() {
        for figures in status.namespaces.iter() {
            let (hits, fulls) = by_name.entry(&figures.name).or_default();
            hits.extend(figures.predicted);
            fulls.extend(figures.full_in.as_ref().map(|full| Full {
                in_seconds: full.seconds,
                limit: full.limit.clone(),
                node: status.name.clone(),
            }));
        }
    }
    let namespaces = by_name.into_iter().map(|(name, (hits, fulls))| NamespacePredictions {
        name: name.to_owned(),
        hit_ratio: sum(hits.into_iter()),
        full: fulls.into_iter().min_by_key(|full| full.in_seconds),
    });
    let wanted = statuses().map(wanted_by).filter(|wanted| wanted.nodes > 0);
    Predictions {
        hit_ratio: sum(statuses().filter_map(|status| PredictedHits::of(&status.stats))),
        namespaces: namespaces.filter(|it| it.hit_ratio.is_some() || it.full.is_some()).collect(),
        nodes_wanted: wanted.max_by_key(|wanted| (wanted.nodes, wanted.reason != "minimum")),
    }
}

impl Predictions {
    /// The lines of `meshwork status`, each with its label.
    #[must_use]
    pub fn lines(&self) -> Vec<(&'static str, String)> {
        let ratios = |HitRatios { now, half, twice, four_times, .. }: HitRatios| {
            let [now, half, twice, four_times] = [now, half, twice, four_times].map(|ratio| ratio * 100.0);
            format!(
                "{now:.0} %; about {half:.0} % with half the memory, {twice:.0} % with twice, {four_times:.0} % with four times"
            )
        };
        let mut lines: Vec<_> = self.hit_ratio.map(|all| ("hits", ratios(all))).into_iter().collect();
        let read: Vec<_> = self.namespaces.iter().filter_map(|it| Some((&it.name, it.hit_ratio?))).collect();
        if read.len() > 1 {
            lines.extend(read.into_iter().map(|(name, own)| ("", format!("{name}: {}", ratios(own)))));
        }
        for (name, Full { in_seconds, limit, node }) in
            self.namespaces.iter().filter_map(|it| Some((&it.name, it.full.as_ref()?)))
        {
            let when =
                if *in_seconds == 0 { "now".to_owned() } else { format!("in {}", crate::units::rough(*in_seconds)) };
            lines.push(("full", format!("{name}: {when} ({limit} of {node})")));
        }
        let wanted = self.nodes_wanted.filter(|wanted| wanted.reason != "minimum");
        lines.extend(wanted.map(|NodesWanted { nodes, why, .. }| {
            ("wanted", format!("{nodes} {}, {why}", if nodes == 1 { "node" } else { "nodes" }))
        }));
        lines
    }
}
