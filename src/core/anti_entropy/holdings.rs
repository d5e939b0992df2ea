//! Describes the entries and ghosts of a tree, for tests and the simulator.

use super::{YOUNG, delta};
use crate::id::{KeyHash, NamespaceId};
use crate::merkle::TreeName;
use crate::replica::Replica;
use crate::storage::{Holding, Watermarks};
use crate::time::Wall;
use crate::value::Version;

/// The version of a key that a shard holds, or remembers as a ghost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub hash: KeyHash,
    /// The entry's version.
    pub version: Version,
    /// Whether the entry was evicted, and only its ghost is left.
    pub ghost: bool,
    /// Whether it is a tombstone, of a delete or of an expired value.
    pub tombstone: bool,
    /// For a tombstone that waits to be collected: when it arrived here.
    pub deleted_since: Option<Wall>,
    /// When the shard drops it without a collection. `Wall(u64::MAX)`: never.
    pub gone_at: Wall,
    /// Whether it is too young, or expires too soon, to be repaired now.
    pub passing: bool,
    /// Whether it may be evicted without a trace.
    pub evictable: bool,
    /// The shard may have forgotten the namespace's versions up to here.
    pub watermark: Version,
}

/// Calls `visit` with every entry and ghost of a tree. Walks the partition.
pub(crate) fn holdings(replica: &Replica, (copies, partition): TreeName, mut visit: impl FnMut(KeyVersion)) {
    let wall = replica.changed_at();
    replica.visit_tree((copies, partition), |namespace, item| {
        let rules = replica.rules(namespace);
        let Watermarks { evicted, tombstone } = replica.watermarks(item.slot, partition);
        let lasts = item.holding == Holding::Tombstone && item.gone_at == Wall(u64::MAX);
        visit(KeyVersion {
            namespace,
            hash: item.hash,
            version: item.version,
            ghost: item.holding == Holding::Ghost,
            tombstone: item.holding == Holding::Tombstone,
            deleted_since: lasts.then(|| item.since.unwrap_or(item.version.hlc.wall())),
            gone_at: item.gone_at,
            passing: delta::is_ending(item.gone_at, wall) || item.version.hlc.wall() + YOUNG > wall,
            evictable: rules
                .is_some_and(|rules| rules.evictable || rules.evicts_volatile && item.gone_at < Wall(u64::MAX)),
            watermark: evicted.max(tombstone),
        });
    });
}
