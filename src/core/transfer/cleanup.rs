//! Drops the partitions and trees that no active layout assigns here any more (protocol.md, "Transitions").
//!
//! At the end of a transition, every former owner drops a fourth of its entries or more. In one step that would block
//! all requests of the mesh, for 0.1 s with a million entries. So the entries go one partition at a time, with requests
//! served in between.
//!
//! Invariants: data that waits here is neither compared nor sent, because this node no longer owns it. A sloppy read
//! may find it, like a hint, and it counts as a fallback's answer. If a layout assigns the partition here again, the
//! old data is dropped first.

use super::Cleanup;
use crate::outbox::ShardOutbox;
use crate::shard::Shard;
use crate::storage::LowTrees;
use crate::time::Now;
use crate::view::View;
use std::sync::Arc;

impl Shard {
    /// Empties the partitions that `view` assigns here again, before any request uses its layouts.
    pub(crate) fn empty_assigned(&mut self, view: &View) {
        self.replica.remove_waiting(|trees| super::assigns(view, trees));
    }

    /// Drops data that is no longer assigned here: at once where it must be empty now, the rest step by step.
    pub(crate) fn drop_unassigned(&mut self, now: Now, cleanup: Cleanup, out: &mut dyn ShardOutbox) {
        let Cleanup { dropped, was_reset } = cleanup;
        let dropped: Vec<LowTrees> =
            dropped.into_iter().filter(|(_, copies)| self.replica.copies_min() <= *copies).collect();
        if was_reset {
            // Earlier changes belong to the earlier generation of the trees.
            self.store_changes(out);
            // Void all trees first. A crash halfway must leave none valid, because the next process may not reset.
            dropped.iter().for_each(|trees| self.void_trees(now, *trees, out));
            self.replica.remove_entries();
        }
        // Counted at the decision, which must never happen while an active layout assigns them here.
        self.stats.partitions_dropped += dropped.len() as u64;
        let (view, mut later) = (Arc::clone(&self.view), Vec::new());
        for trees in dropped {
            if !was_reset {
                self.void_trees(now, trees, out);
            }
            let assigned = !was_reset && super::assigns(&view, trees);
            if was_reset || assigned || self.is_tight() {
                // The new data of assigned partitions replaces the void records on the disk, so no key needs a removal.
                self.replica.remove_trees(trees, !assigned);
                self.anti_entropy.on_emptied(trees);
                // The removals of all partitions together would not fit into memory, so they go to the disk now.
                self.store_changes(out);
                self.reserve();
            } else {
                later.push(trees);
            }
        }
        self.replica.remove_later(now.mono, later);
    }
}
