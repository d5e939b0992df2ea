//! Drops the partitions and trees that no active layout assigns here any more (ring/README.md, "Transitions").
//!
//! At the end of a transition, every former owner drops a fourth of its entries or more. In one step that would block
//! all requests of the mesh, for 0.1 s with a million entries. So the entries go one partition at a time, with requests
//! served in between.
//!
//! Invariants: data that waits here is neither compared nor sent, because this node no longer owns it. A sloppy read
//! may find it, like a hint, and it counts as a fallback's answer. If a layout assigns the partition here again, the
//! old data is dropped first.

use crate::context::Context;
use crate::context::ownership::{Cleanup, assigns};
use crate::durable::pending_acks::PendingAck;
use crate::id::PartitionId;
use crate::limits::CLOCK_OFFSET_MAX;
use crate::outbox::ShardOutbox;
use crate::storage::LowTrees;
use crate::value::Hlc;
use crate::view::View;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Empties the partitions that `view` assigns here again, before any request uses its layouts.
pub(crate) fn empty_assigned(cx: &mut Context, view: &View) {
    cx.replica.remove_waiting(|trees| assigns(view, trees));
}

/// Drops trees that no active layout assigns here, after their handback. No vote waits for their records any more.
pub(super) fn drop_handed_back(cx: &mut Context, trees: LowTrees, out: &mut dyn ShardOutbox) {
    let is_empty = (1..=trees.1.min(cx.replica.copies_max())).all(|copies| cx.replica.root((copies, trees.0)) == 0);
    if !is_empty {
        cx.stats.partitions_dropped += 1;
        let (replica, mut disk) = cx.with_disk(out);
        replica.void_trees(trees, &mut disk);
        cx.replica.remove_later(cx.now.mono, vec![trees]);
    }
}

/// Applies the layouts of a new view, and drops data that is no longer assigned here: at once where it must be empty
/// now, the rest step by step. `refuse` gets the votes for that data which still wait for the disk. The
/// `busy` partitions have requests in flight, which need the data even if memory is short.
pub(crate) fn on_layouts(
    cx: &mut Context,
    busy: &BTreeSet<PartitionId>,
    mut refuse: impl FnMut(&mut Context, PendingAck, &mut dyn ShardOutbox),
    out: &mut dyn ShardOutbox,
) {
    let mut void_trees = |cx: &mut Context, trees, out: &mut dyn ShardOutbox| {
        let (replica, mut disk) = cx.with_disk(out);
        for parked in replica.void_trees(trees, &mut disk) {
            refuse(cx, parked, out);
        }
    };
    let (shards, shard) = (cx.config.shards, cx.config.shard.0);
    let mine = (0..cx.config.partitions).filter(|at| at % shards == shard).map(PartitionId);
    let stamp = Hlc::at(cx.wall() + CLOCK_OFFSET_MAX);
    let Cleanup { dropped, was_reset } = cx.ownership.on_view(cx.now.mono, stamp, &cx.view, mine, &cx.readiness);
    let dropped: Vec<LowTrees> = dropped.into_iter().filter(|(_, copies)| cx.replica.copies_min() <= *copies).collect();
    if was_reset {
        // Earlier changes belong to the earlier generation of the trees.
        cx.store_changes(out);
        // Void all trees first. A crash halfway must leave none valid, because the next process may not reset.
        dropped.iter().for_each(|trees| void_trees(cx, *trees, out));
        cx.replica.remove_entries();
    }
    // Counted at the decision, which must never happen while an active layout assigns them here.
    cx.stats.partitions_dropped += dropped.len() as u64;
    let (view, mut later) = (Arc::clone(&cx.view), Vec::new());
    for trees in dropped {
        if !was_reset {
            void_trees(cx, trees, out);
        }
        let assigned = !was_reset && assigns(&view, trees);
        if was_reset || assigned || cx.is_tight() && !busy.contains(&trees.0) {
            // The new data of assigned partitions replaces the void records on the disk, so no key needs a removal.
            cx.replica.remove_trees(trees, !assigned);
            cx.readiness.note_emptied(trees);
            // The removals of all partitions together would not fit into memory, so they go to the disk now.
            cx.store_changes(out);
            cx.reserve();
        } else {
            later.push(trees);
        }
    }
    cx.replica.remove_later(cx.now.mono, later);
}
