//! The responder's side of a comparison. It keeps no state: each request carries all that its response needs.
//!
//! The responder answers `Later` if it or the initiator does not own the tree, or if their expiry steps differ (see
//! `merkle`). Responses are bounded, and the initiator continues where one ends. The bounds are the partition count for
//! roots, `EXCHANGE_LEAVES_MAX` and `ITEMS_MAX` for keys, and `EXCHANGE_BYTES_MAX` for entries.

use super::cold_repairs::ColdKeys;
use crate::id::{KeyHash, PartitionId};
use crate::limits;
use crate::merkle::{self, TreeName};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::shard::Shard;
use crate::storage::{Holding, Watermarks};
use crate::time::Now;
use crate::value::Version;
use crate::view::View;
use crate::wire::anti_entropy::{Exchange, KeyItem, Packed, PullItem, RootItem, Verdict, WatermarkItem, pack};
use crate::wire::peer::ReplicaState;

/// Most items of one list of keys; equal hashes stay together.
const ITEMS_MAX: usize = 1_700;
/// Most entries sent for one request.
const PULLS_MAX: usize = 4_096;

/// The last key hash of a leaf: one of `2^bits` in `partition`, one of `2^partition_bits`.
pub(super) fn leaf_end(partition: PartitionId, partition_bits: u32, bits: u32, leaf: usize) -> u64 {
    let width = 64 - partition_bits - bits;
    let prefix = (u64::from(partition.0) << bits) | leaf as u64;
    match width {
        64 => u64::MAX,
        width => (prefix << width) | ((1 << width) - 1),
    }
}

impl Shard {
    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn answer_roots(
        &mut self,
        now: Now,
        view: &View,
        from: PeerShard,
        id: u64,
        hash_version: u8,
        at: u64,
        sum: u64,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) {
        if hash_version != merkle::HASH_VERSION || self.replica.trees_at(now) != Some(at) {
            return self.send_exchange(now, from, id, Exchange::Later, out);
        }
        let trees = self.shared_trees(view, from);
        let equal = self.sum_of(&trees) == sum;
        let verdict = if equal { Verdict::Equal } else { Verdict::Different };
        let mut roots = Vec::new();
        if !equal || full {
            // A tree that is not listed is Ready and empty, and has dropped no tombstone early.
            let item = |(copies, partition): &TreeName| RootItem {
                copies: *copies,
                partition: *partition,
                state: self.state_reported_to(view, from.node, (*copies, *partition)),
                root: self.replica.root((*copies, *partition)),
                // Only a Syncing copy needs this.
                shed: full && self.replica.has_dropped_tombstones((*copies, *partition)),
            };
            let says_something = |item: &RootItem| item.root != 0 || item.state != ReplicaState::Ready || item.shed;
            roots = trees.iter().map(item).filter(says_something).collect();
        }
        let roots = pack(&roots);
        self.send_exchange(now, from, id, Exchange::RootsAre { verdict, roots: &roots }, out);
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn answer_leaves(
        &mut self,
        now: Now,
        view: &View,
        from: PeerShard,
        id: u64,
        at: u64,
        tree: TreeName,
        first: u64,
        theirs: &[u8],
        out: &mut dyn ShardOutbox,
    ) {
        let comparable = self.is_shared(view, from.node, tree) && self.replica.trees_at(now) == Some(at);
        let theirs = self.replica.leaves_from(theirs).filter(|_| comparable);
        let Some(theirs) = theirs else { return self.send_exchange(now, from, id, Exchange::Later, out) };
        let bits = theirs.len().ilog2();
        let mine = self.replica.leaves(tree, bits);
        let partition_bits = self.config.partitions.trailing_zeros();
        let end = |leaf: usize| leaf_end(tree.1, partition_bits, bits, leaf);
        let mut differing = (0..mine.len()).filter(|leaf| mine.get(*leaf) != theirs.get(*leaf) && end(*leaf) >= first);
        let listed: Vec<usize> = differing.by_ref().take(limits::EXCHANGE_LEAVES_MAX).collect();
        let mut until =
            if differing.next().is_some() { listed.last().map_or(u64::MAX, |leaf| end(*leaf)) } else { u64::MAX };
        let mut leaves = vec![0u8; mine.len()];
        listed.iter().for_each(|leaf| leaves[*leaf] = 1);
        let mut items = if listed.is_empty() { Vec::new() } else { self.listed(tree, bits, &leaves, first, until) };
        if items.len() > ITEMS_MAX {
            // Items with equal hashes stay in one list. The first hash is always listed completely.
            let cut = items[ITEMS_MAX].hash;
            let kept = items.iter().position(|item| item.hash == cut).filter(|kept| *kept > 0);
            let kept = kept.unwrap_or_else(|| items.iter().filter(|item| item.hash == cut).count());
            items.truncate(kept);
            until = items.last().map_or(until, |item| item.hash.0);
        }
        let (watermarks, items) = (pack(&self.watermark_items(tree)), pack(&items));
        let (copies, partition) = tree;
        let keys = Exchange::Keys {
            copies,
            partition,
            state: self.state_reported_to(view, from.node, tree),
            from: first,
            until,
            leaves: &leaves,
            watermarks: &watermarks,
            items: &items,
        };
        self.anti_entropy.budget.charge(items.len());
        self.send_exchange(now, from, id, keys, out);
    }

    /// This shard's items of a tree, between two hashes and in the marked leaves, by hash.
    pub(crate) fn listed(&self, tree: TreeName, bits: u32, leaves: &[u8], first: u64, until: u64) -> Vec<KeyItem> {
        let mut items = Vec::new();
        self.replica.visit_tree(tree, |namespace, item| {
            let inside = item.hash.0 >= first && item.hash.0 <= until;
            let marked = leaves.get(self.replica.leaf_of(item.hash, bits)).is_some_and(|leaf| *leaf != 0);
            if !inside || !marked {
                return;
            }
            items.push(KeyItem {
                namespace,
                hash: item.hash,
                version: item.version,
                entry_hash: item.entry_hash,
                ghost: item.holding == Holding::Ghost,
                gone: self.replica.rules(namespace).is_some_and(|rules| rules.gone),
                gone_at: item.gone_at,
            });
        });
        items.sort_unstable_by_key(|item| (item.hash, item.namespace));
        items
    }

    /// The watermarks of all namespaces of a tree that have risen.
    ///
    /// The eviction watermark also covers hidden stubs, so that the initiator does not send their values. It uses that
    /// watermark for nothing else, and this syncing copy requests the entries that it lacks itself.
    pub(super) fn watermark_items(&self, (copies, partition): TreeName) -> Vec<WatermarkItem> {
        let hidden =
            self.hidden.newest(partition).filter(|_| self.anti_entropy.readiness.is_syncing((copies, partition)));
        let of_tree = self.replica.namespaces().filter(|(_, rules)| rules.n == copies);
        let items = of_tree.map(|(namespace, rules)| {
            let Watermarks { evicted, tombstone } = self.replica.watermarks(rules.slot, partition);
            let evicted = evicted.max(hidden.filter(|_| rules.uses_ring()).unwrap_or_default());
            WatermarkItem { namespace, evicted, tombstone }
        });
        items.filter(|item| item.evicted.max(item.tombstone) > Version::ZERO).collect()
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn answer_pull(
        &mut self,
        now: Now,
        view: &View,
        from: PeerShard,
        id: u64,
        partition: PartitionId,
        items: &[u8],
        out: &mut dyn ShardOutbox,
    ) {
        let (mut bytes, mut cold) = (0, ColdKeys::default());
        for PullItem { namespace, hash } in PullItem::list(items).take(PULLS_MAX) {
            let Some(rules) = self.replica.live_rules(namespace).copied() else { continue };
            let tree = (rules.n, partition);
            if !self.is_shared(view, from.node, tree) || hash.partition(self.config.partitions) != partition {
                continue;
            }
            bytes += self.send_repair(now, from, (rules.slot, KeyHash(hash.0)), &mut cold, out).unwrap_or(0);
            if bytes >= limits::EXCHANGE_BYTES_MAX {
                break;
            }
        }
        self.end_repairs(now, from, Some((id, partition)), cold, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_end_where_the_next_ones_begin() {
        assert_eq!(leaf_end(PartitionId(0), 0, 0, 0), u64::MAX);
        assert_eq!(leaf_end(PartitionId(3), 2, 0, 0), u64::MAX);
        assert_eq!(leaf_end(PartitionId(0), 2, 1, 0), (1 << 61) - 1);
        assert_eq!(leaf_end(PartitionId(0), 2, 1, 1), (1 << 62) - 1);
        assert_eq!(leaf_end(PartitionId(1), 2, 1, 0), (1 << 62) + (1 << 61) - 1);
        for hash in [5u64, 1 << 63, u64::MAX, 0x1234_5678_9abc_def0] {
            let (partition, leaf) = (KeyHash(hash).partition(16), merkle::leaf_of(hash, 4, 8));
            let end = leaf_end(partition, 4, 8, leaf);
            assert!(hash <= end && end - hash < (1 << 52), "{hash:x} {end:x}");
        }
    }
}
