//! The responder's side of a comparison. It keeps no state: each request carries all that its response needs.
//!
//! The responder answers `Later` if it or the initiator does not own the tree, or if their expiry steps differ (see
//! `merkle`). Responses are bounded, and the initiator continues where one ends. The bounds are the partition count for
//! roots, `EXCHANGE_LEAVES_MAX` and `ITEMS_MAX` for keys, and `EXCHANGE_BYTES_MAX` for entries.

use super::AntiEntropy;
use super::cold_repairs::ColdKeys;
use super::rounds::{is_shared, send_exchange, shared_trees, state_reported_to, sum_of};
use crate::commit::Commit;
use crate::context::Context;
use crate::id::{KeyHash, PartitionId};
use crate::merkle::TreeName;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::storage::Watermarks;
use crate::value::Version;
use crate::view::View;
use crate::wire::anti_entropy::{Exchange, FetchItem, Packed, RootItem, Verdict, WatermarkItem, pack};
use crate::wire::peer::ReplicaState;
use crate::{limits, merkle};

/// Most items of one list of keys; equal hashes stay together.
const ITEMS_MAX: usize = 1_700;
/// Most entries sent for one request.
const FETCHES_MAX: usize = 4_096;

/// The last key hash of a leaf: one of `2^bits` in `partition`, one of `2^partition_bits`.
pub(super) fn leaf_end(partition: PartitionId, partition_bits: u32, bits: u32, leaf: usize) -> u64 {
    let width = 64 - partition_bits - bits;
    let prefix = (u64::from(partition.0) << bits) | leaf as u64;
    match width {
        64 => u64::MAX,
        width => (prefix << width) | ((1 << width) - 1),
    }
}

impl AntiEntropy {
    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn answer_leaves(
        &mut self,
        cx: &mut Context,
        view: &View,
        from: PeerShard,
        id: u64,
        at: u64,
        tree: TreeName,
        first: u64,
        theirs: &[u8],
        out: &mut dyn ShardOutbox,
    ) {
        let comparable = is_shared(cx, view, from.node, tree) && cx.replica.trees_at(cx.now) == Some(at);
        let theirs = cx.replica.leaves_from(theirs).filter(|_| comparable);
        let Some(theirs) = theirs else { return send_exchange(cx, from, id, Exchange::Later, out) };
        let bits = theirs.len().ilog2();
        let mine = cx.replica.leaves(tree, bits);
        let partition_bits = cx.config.partitions.trailing_zeros();
        let end = |leaf: usize| leaf_end(tree.1, partition_bits, bits, leaf);
        let mut differing = (0..mine.len()).filter(|leaf| mine.get(*leaf) != theirs.get(*leaf) && end(*leaf) >= first);
        let listed: Vec<usize> = differing.by_ref().take(limits::EXCHANGE_LEAVES_MAX).collect();
        let mut until =
            if differing.next().is_some() { listed.last().map_or(u64::MAX, |leaf| end(*leaf)) } else { u64::MAX };
        if let Some(&leaf) = listed.first() {
            let leaf_start = end(leaf) & !(u64::MAX >> (partition_bits + bits));
            let list_end = |from| cx.replica.hash_after(KeyHash(from), 2 * ITEMS_MAX).0;
            // One leaf has more entries than a list takes, so most of them need not be collected.
            if list_end(leaf_start) < end(leaf) {
                until = until.min(list_end(leaf_start.max(first)));
            }
        }
        let mut leaves = vec![0u8; mine.len()];
        listed.iter().for_each(|leaf| leaves[*leaf] = 1);
        let mut items =
            if listed.is_empty() { Vec::new() } else { cx.replica.listed(tree, bits, &leaves, first, until) };
        if items.len() > ITEMS_MAX {
            // Items with equal hashes stay in one list. The first hash is always listed completely.
            let cut = items[ITEMS_MAX].hash;
            let kept = items.iter().position(|item| item.hash == cut).filter(|kept| *kept > 0);
            let kept = kept.unwrap_or_else(|| items.iter().filter(|item| item.hash == cut).count());
            items.truncate(kept);
            until = items.last().map_or(until, |item| item.hash.0);
        }
        let (watermarks, items) = (pack(&watermark_items(cx, tree)), pack(&items));
        let (copies, partition) = tree;
        let keys = Exchange::Keys {
            copies,
            partition,
            state: state_reported_to(cx, view, from.node, tree),
            from: first,
            until,
            leaves: &leaves,
            watermarks: &watermarks,
            items: &items,
        };
        self.budget.charge(items.len());
        send_exchange(cx, from, id, keys, out);
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn answer_fetch(
        &mut self,
        cx: &mut Context,
        view: &View,
        from: PeerShard,
        id: u64,
        partition: PartitionId,
        items: &[u8],
        out: &mut dyn ShardOutbox,
    ) {
        let (mut bytes, mut cold) = (0, ColdKeys::default());
        for FetchItem { namespace, hash } in FetchItem::list(items).take(FETCHES_MAX) {
            let Some(rules) = cx.replica.live_rules(namespace).copied() else { continue };
            let tree = (rules.n, partition);
            if !is_shared(cx, view, from.node, tree) || hash.partition(cx.config.partitions) != partition {
                continue;
            }
            bytes += self.send_repair(cx, from, (rules.slot, KeyHash(hash.0)), &mut cold, out).unwrap_or(0);
            if bytes >= limits::EXCHANGE_BYTES_MAX {
                break;
            }
        }
        self.end_repairs(cx, from, Some((id, partition)), cold, out);
    }
}

#[expect(clippy::too_many_arguments, reason = "the fields of the message")]
pub(super) fn answer_roots(
    cx: &mut Context,
    view: &View,
    from: PeerShard,
    id: u64,
    hash_version: u8,
    at: u64,
    sum: u64,
    full: bool,
    out: &mut dyn ShardOutbox,
) {
    let is_early = full && Commit::has_lost_vote_of(cx, from.node);
    if is_early || hash_version != merkle::HASH_VERSION || cx.replica.trees_at(cx.now) != Some(at) {
        return send_exchange(cx, from, id, Exchange::Later, out);
    }
    let trees = shared_trees(cx, view, from);
    let equal = sum_of(cx, &trees) == sum;
    let verdict = if equal { Verdict::Equal } else { Verdict::Different };
    let mut roots = Vec::new();
    if !equal || full {
        // A tree that is not listed is Ready and empty, and has dropped no tombstone early.
        let item = |(copies, partition): &TreeName| RootItem {
            copies: *copies,
            partition: *partition,
            state: state_reported_to(cx, view, from.node, (*copies, *partition)),
            root: cx.replica.root((*copies, *partition)),
            // Only a Syncing copy needs this.
            shed: full && cx.replica.has_dropped_tombstones((*copies, *partition)),
        };
        let says_something = |item: &RootItem| item.root != 0 || item.state != ReplicaState::Ready || item.shed;
        roots = trees.iter().map(item).filter(says_something).collect();
    }
    let roots = pack(&roots);
    send_exchange(cx, from, id, Exchange::RootsAre { verdict, roots: &roots }, out);
}

/// The watermarks of all namespaces of a tree that have risen.
///
/// The eviction watermark also covers hidden stubs, so that the initiator does not send their values. It uses that
/// watermark for nothing else, and this syncing copy requests the entries that it lacks itself.
pub(super) fn watermark_items(cx: &Context, (copies, partition): TreeName) -> Vec<WatermarkItem> {
    let hidden = cx.hidden.newest(partition).filter(|_| cx.readiness.is_syncing((copies, partition)));
    let of_tree = cx.replica.namespaces().filter(|(_, rules)| rules.n == copies);
    let items = of_tree.map(|(namespace, rules)| {
        let Watermarks { evicted, tombstone } = cx.replica.watermarks(rules.slot, partition);
        let evicted = evicted.max(hidden.filter(|_| rules.uses_ring()).unwrap_or_default());
        WatermarkItem { namespace, evicted, tombstone }
    });
    items.filter(|item| item.evicted.max(item.tombstone) > Version::ZERO).collect()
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
