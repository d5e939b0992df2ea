//! The number of nodes that the mesh needs if all members are loaded like this one: `meshwork_nodes_wanted`.
//!
//! Each need is the number of members, times this node's load, divided by the load that a node should have. The result
//! is the largest need of the last hour, so it rises at once and falls slowly.
//!
//! Invariant: no need is measured while partitions move. The old load times the new number of members would ask for
//! more nodes after each join.

use super::NodeSample;
use meshwork_core::{stats::ShardStats, time::Mono};
use std::{collections::VecDeque, time::Duration};

/// The share of its cores that a node should use, as a mean over `CPU_WINDOW`.
const CPU_TARGET: f64 = 0.6;
const CPU_WINDOW: Duration = Duration::from_secs(300);
/// The share of their limit that namespaces without eviction should take.
const UNEVICTABLE_TARGET: f64 = 0.7;
/// A cache that uses this share of the limit needs all of its nodes. Eviction starts a little above it.
const CACHE_FULL: f64 = 0.8;
/// After a change of the layout, former owners need this long to drop their partitions.
const PAUSE: Duration = Duration::from_secs(120);
const STEP: Duration = Duration::from_secs(60);
/// A need counts for this long.
const HOLD: Duration = Duration::from_secs(3_600);

/// The nodes that each reason calls for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodesWanted {
    /// The copies of a partition. During its first hour a node asks for all members.
    least: u64,
    cpu: u64,
    unevictable: u64,
    cache: u64,
    hit_target: u64,
}

impl NodesWanted {
    fn max(self, other: Self) -> Self {
        Self {
            least: self.least.max(other.least),
            cpu: self.cpu.max(other.cpu),
            unevictable: self.unevictable.max(other.unevictable),
            cache: self.cache.max(other.cache),
            hit_target: self.hit_target.max(other.hit_target),
        }
    }

    pub(super) fn report(self, stats: &mut ShardStats) {
        let Self { least, cpu, unevictable, cache, hit_target } = self;
        stats.nodes_wanted = least.max(cpu).max(unevictable).max(cache).max(hit_target);
        (stats.nodes_for_cpu, stats.nodes_for_unevictable) = (cpu, unevictable);
        (stats.nodes_for_cache, stats.nodes_for_hit_target) = (cache, hit_target);
    }
}

/// The needs of the last hour.
#[derive(Default)]
pub(super) struct Demand {
    /// The time of the first sample.
    since: Option<Mono>,
    paused_until: Mono,
    /// The processor time at the start of each of the last minutes.
    busy: VecDeque<(Mono, Duration)>,
    /// The largest needs of each minute.
    needs: VecDeque<(Mono, NodesWanted)>,
}

impl Demand {
    /// The layout has changed.
    pub(super) fn pause(&mut self, now: Mono) {
        self.paused_until = now + PAUSE;
        self.busy.clear();
    }

    /// Records a sample. `memory_wanted` is the multiple of today's memory that the hit targets need.
    pub(super) fn wanted(&mut self, sample: &NodeSample<'_>, memory_wanted: f64) -> NodesWanted {
        let NodeSample { now, layout: (_, is_changing), members, copies, .. } = *sample;
        if !is_changing && now >= self.paused_until {
            let need = self.need(sample, memory_wanted);
            self.needs.retain(|(at, _)| now.since(*at) < HOLD + STEP);
            match self.needs.back_mut().filter(|(at, _)| now.since(*at) < STEP) {
                Some((_, most)) => *most = most.max(need),
                None => self.needs.push_back((now, need)),
            }
        }
        let is_new = now.since(*self.since.get_or_insert(now)) < HOLD;
        let least = NodesWanted { least: if is_new { members } else { copies }, ..NodesWanted::default() };
        self.needs.iter().fold(least, |most, (_, need)| most.max(*need))
    }

    #[expect(clippy::cast_possible_truncation, reason = "a small number of nodes")]
    fn need(&mut self, sample: &NodeSample<'_>, memory_wanted: f64) -> NodesWanted {
        let nodes = |load: f64| (sample.members as f64 * load).ceil() as u64;
        let share = |used: u64, limit: u64| if limit == 0 { 0.0 } else { used as f64 / limit as f64 };
        let stats = sample.stats;
        NodesWanted {
            least: 0,
            cpu: nodes(self.cpu(sample.now, sample.busy) / CPU_TARGET),
            unevictable: nodes(share(stats.unevictable_bytes, stats.unevictable_limit_bytes) / UNEVICTABLE_TARGET),
            cache: nodes((share(stats.memory_bytes, stats.memory_limit_bytes) / CACHE_FULL).min(1.0)),
            hit_target: nodes(memory_wanted),
        }
    }

    /// The share of its cores that the process used in the last `CPU_WINDOW`; 0 until that much was measured.
    fn cpu(&mut self, now: Mono, busy: Duration) -> f64 {
        if self.busy.back().is_none_or(|(at, _)| now.since(*at) >= STEP) {
            self.busy.push_back((now, busy));
        }
        while self.busy.get(1).is_some_and(|(at, _)| now.since(*at) >= CPU_WINDOW) {
            self.busy.pop_front();
        }
        let (at, before) = self.busy[0];
        if now.since(at) < CPU_WINDOW { 0.0 } else { busy.saturating_sub(before).div_duration_f64(now.since(at)) }
    }
}
