//! Compares the replicas of live processes: owners must agree (L1), and flushed data must be gone (S16).

use crate::checkers::Invariant;
use crate::checkers::convergence::{self, OwnerCopy};
use crate::checkers::flushes::covers;
use crate::scenario::assumptions::Assumptions;
use crate::time::{MS, Time};
use crate::world::Cluster;
use meshwork_core::{
    anti_entropy::KeyVersion,
    id::{NamespaceId, PartitionId},
    ring::Ring,
};
use std::collections::BTreeMap;

/// The longest duration of three anti-entropy rounds.
const THREE_ROUNDS: Time = 36_000 * MS;

impl Cluster<'_> {
    /// L1: live owners agree now, or within three rounds. A hint for a dead owner is in no Merkle tree. A sloppy read
    /// that finds it repairs the owners that answered, and anti-entropy repairs the others later.
    pub(crate) fn lasting_difference(&mut self) -> Option<String> {
        self.difference(convergence::judge)?;
        self.observer.probe("owners differed when their memories were first compared");
        self.run_until(self.at + THREE_ROUNDS);
        self.difference(convergence::judge)
    }

    /// L1 at the end of a run: within three rounds, owners also have the entries that they could have evicted.
    pub(crate) fn compare_finally(&mut self) {
        if self.has_failed() || self.difference(convergence::judge_finally).is_none() {
            return;
        }
        self.observer.probe("an owner lacked an entry at the end");
        self.run_until(self.at + THREE_ROUNDS);
        if let Some(what) = self.difference(convergence::judge_finally).filter(|_| !self.has_failed()) {
            self.fail_run(Invariant::L1, what);
        }
    }

    /// L1 lets an owner lack a cache entry. In a run without eviction, this gives such an entry the same three rounds.
    pub(crate) fn await_missing_copies(&mut self) {
        let live = self.live();
        let Some(ring) = live.first().and_then(|first| self.processes[*first as usize].view.ring.clone()) else {
            return;
        };
        let lacks_one = |partition| {
            let copies = self.copies_of(&ring, &live, (ring.n(), PartitionId(partition)));
            copies.windows(2).any(|pair| pair[0].held.len() != pair[1].held.len())
        };
        if (0..ring.partitions()).any(lacks_one) {
            self.run_until(self.at + THREE_ROUNDS);
        }
    }

    /// The live processes, if their replicas can be compared: clocks within bounds, one layout, no node fenced.
    pub(crate) fn comparable(&self) -> Option<Vec<u32>> {
        let assumptions = Assumptions::of(&self.plan.config, &self.plan.faults);
        let live = self.live();
        let view = |process: u32| &self.processes[process as usize].view;
        let ring = view(*live.first()?).ring.as_ref()?.name();
        let alike = live.iter().all(|process| {
            let view = view(*process);
            view.ring.as_ref().is_some_and(|ring_of| ring_of.name() == ring) && view.fence.is_none()
        });
        (alike && assumptions.clocks && assumptions.identities).then_some(live)
    }

    /// The first difference between live owners.
    fn difference(&self, judge: fn(&[OwnerCopy]) -> Option<String>) -> Option<String> {
        let live = self.comparable()?;
        let ring = self.processes[*live.first()? as usize].view.ring.clone()?;
        for partition in (0..ring.partitions()).map(PartitionId) {
            for copies in 1..=ring.n() {
                if let Some(what) = judge(&self.copies_of(&ring, &live, (copies, partition))) {
                    return Some(what);
                }
            }
        }
        None
    }

    /// The replicas of a tree at its owners among `processes`. Deleted namespaces are left out: a node that missed the
    /// deletion may have written newer entries, which are neither repaired nor served.
    pub(crate) fn copies_of(&self, ring: &Ring, processes: &[u32], tree: (u8, PartitionId)) -> Vec<OwnerCopy> {
        let (copies, partition) = tree;
        let Some(first) = processes.first() else { return Vec::new() };
        let namespaces = &self.processes[*first as usize].view.namespaces;
        let owners = ring.owners(partition);
        let owners = &owners[..usize::from(copies).min(owners.len())];
        let copy = |process: &u32| {
            let running = &self.processes[*process as usize];
            ring.index_of(running.node_id).filter(|index| owners.contains(index))?;
            let shard = &running.shards[usize::from(partition.0) % running.shards.len()];
            let mut held = Vec::new();
            let mut keep = |item: KeyVersion| held.extend(namespaces.get(item.namespace).map(|_| item));
            shard.holdings(copies, partition, &mut keep);
            let has_evicted = |id: &NamespaceId| shard.has_evicted_since_flush(*id) || shard.evictions_of(*id) > 0;
            let evicted = namespaces.all().map(|known| known.id).filter(has_evicted).collect();
            Some(OwnerCopy { node: running.node_id, full: shard.stats().out_of_memory > 0, evicted, held })
        };
        processes.iter().filter_map(copy).collect()
    }

    /// Whether a process has an entry or a ghost in a namespace with `ack = mem`.
    pub(crate) fn has_unstored_entries(&self, process: u32) -> bool {
        let (shards, config, mut found) = (&self.processes[process as usize].shards, &self.plan.config, false);
        for (copies, partition) in (1..=config.n).flat_map(|n| (0..config.partitions).map(move |it| (n, it))) {
            shards[usize::from(partition) % shards.len()].holdings(copies, PartitionId(partition), |held| {
                found |= self.space_with(held.namespace).is_none_or(|space| !space.ack.is_durable());
            });
        }
        found
    }

    /// S16: a node that knows of a flush holds no entry at or below the flush timestamp.
    pub(crate) fn find_flushed_entry(&self) -> Option<String> {
        for process in self.live() {
            let running = &self.processes[process as usize];
            let marks: BTreeMap<_, _> = running.view.namespaces.all().map(|known| (known.id, known.mark)).collect();
            let partitions = running.view.ring.as_ref().map_or(0, |ring| ring.partitions());
            let n = running.view.ring.as_ref().map_or(0, |ring| ring.n());
            for partition in (0..partitions).map(PartitionId) {
                let shard = &running.shards[usize::from(partition.0) % running.shards.len()];
                for copies in 1..=n {
                    let mut old = None;
                    shard.holdings(copies, partition, |held| {
                        let mark = marks.get(&held.namespace).copied().unwrap_or_default();
                        old = old.or(covers(mark, held.version).then_some(held));
                    });
                    if let Some(held) = old {
                        return Some(format!("p{process} holds {held:?}, which was flushed"));
                    }
                }
            }
        }
        None
    }
}
