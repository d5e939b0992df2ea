//! Estimates for `--dry-run` whether the data fits into the memory of the mesh.
//!
//! Each node gets a share of the copies that follows its partitions. That share is compared with the node's free
//! memory, and with the namespace's `memory_max`. The tightest limit decides.

use crate::error::Failure;
use meshwork_admin::{members, rpc};
use meshwork_client::{Mesh, NamespaceSettings, NodeStatus};
use meshwork_core::namespace::Eviction;
use serde::Serialize;

/// The memory of an entry beside its key and value.
const ENTRY_BYTES: u64 = 48;
/// The margin for the index and for partly filled memory segments.
const MARGIN: f64 = 1.1;
/// A node evicts when it uses more than this part of its limit.
const EVICTION_PERCENT: u64 = 85;

/// The memory that one copy of an entry takes.
pub(super) fn stored_bytes(key: &[u8], value_bytes: u64) -> u64 {
    ENTRY_BYTES + key.len() as u64 + value_bytes
}

/// The memory that an import adds to one namespace, for one copy of each key.
pub(super) struct Demand {
    pub(super) settings: NamespaceSettings,
    pub(super) bytes: u64,
    /// The size of the largest collection that is copied in pages.
    pub(super) largest: u64,
}

/// The tightest limit.
#[derive(Debug, Serialize)]
pub(super) struct Fit {
    pub(super) fits: bool,
    pub(super) node: String,
    /// The name of the limit.
    pub(super) limit: String,
    /// The memory that the import adds on the node.
    pub(super) needed_bytes: u64,
    pub(super) free_bytes: u64,
}

/// Compares the added bytes of each namespace with the limits. Returns `None` if a member does not answer.
pub(super) async fn estimate(mesh: &Mesh, added: &[Demand]) -> Result<Option<Fit>, Failure> {
    let owners: Vec<_> = rpc::status(mesh).await?.members.into_iter().filter(|it| it.partitions > 0).collect();
    let (count, partitions) = (owners.len() as f64, owners.iter().map(|it| f64::from(it.partitions)).sum::<f64>());
    let mut limits = Vec::new();
    for member in members::ask(mesh, owners).await {
        let Ok(status) = &member.reported else { return Ok(None) };
        let share = f64::from(member.observed.partitions) / partitions;
        let on_node = |Demand { settings, bytes, .. }: &Demand| {
            (*bytes as f64 * MARGIN * (f64::from(settings.n).min(count) * share).min(1.0)) as u64
        };
        limits.extend(limits_of(status, added.iter().map(|it| (&it.settings, on_node(it))).collect()));
        if let Some(needed_bytes) = added.iter().map(|it| it.largest).max().filter(|largest| *largest > 0) {
            let free_bytes = status.stats.memory_limit_bytes / u64::from(member.observed.shards.max(1)) / 4 * 3;
            let (node, limit) = (status.name.clone(), "the limit of one collection, 75 % of a shard".to_owned());
            limits.push(Fit { fits: needed_bytes <= free_bytes, node, limit, needed_bytes, free_bytes });
        }
    }
    let load = |fit: &Fit| fit.needed_bytes as f64 / fit.free_bytes.max(1) as f64;
    Ok(limits.into_iter().max_by(|one, other| load(one).total_cmp(&load(other))))
}

/// All limits of one node. `added` has the bytes that each namespace gains on this node.
fn limits_of(status: &NodeStatus, added: Vec<(&NamespaceSettings, u64)>) -> Vec<Fit> {
    let fit = |limit: &str, needed_bytes: u64, most: u64, used: u64| {
        let (node, limit, free_bytes) = (status.name.clone(), limit.to_owned(), most.saturating_sub(used));
        Fit { fits: needed_bytes <= free_bytes, node, limit, needed_bytes, free_bytes }
    };
    let (stats, mut limits) = (&status.stats, Vec::new());
    let (mut all, mut unevictable) = (0, 0);
    for (settings, bytes) in added {
        all += bytes;
        let evicts = settings.eviction == Eviction::On;
        unevictable += if evicts { 0 } else { bytes };
        if let Some(most) = settings.memory_max {
            let figures = status.namespaces.iter().find(|figures| figures.name == settings.name);
            let limit = format!("memory_max of {}", settings.name);
            limits.push(fit(&limit, bytes, most, figures.map_or(0, |figures| figures.memory_bytes)));
        }
    }
    if unevictable > 0 {
        limits.push(fit("memory.limit", unevictable, stats.unevictable_limit_bytes, stats.unevictable_bytes));
    }
    if unevictable == 0 || all > unevictable {
        limits.push(fit("memory.limit", all, stats.memory_limit_bytes / 100 * EVICTION_PERCENT, stats.memory_bytes));
    }
    limits
}
