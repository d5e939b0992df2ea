//! Finds the collections whose dead elements should be removed (value/README.md, "Reclaiming elements").
//!
//! Dead elements are expired hash fields, and stream entries that all groups have acknowledged. A replica may not
//! remove them by itself, because one version names one content. So the memtable only lists keys, and the shard sends a
//! `MutationOp::Reclaim` for each.
//!
//! - Hashes are found by a background pass over the partitions that have got a field with an expiry.
//! - A stream is listed only if it would otherwise be evicted or refused.

use super::{Memtable, NamespaceSlot, quota::Namespace};
use crate::id::KeyHash;
use crate::time::Wall;
use crate::value::field_expiry::{expires_within, has_expiring_field};
use crate::value::{Kind, Version};
use std::{collections::VecDeque, time::Duration};

/// The most listed keys.
const LISTED_MAX: usize = 64;
/// The pause between two passes, and the pause while more than half of a limit is in use.
const PASS_EVERY: Duration = Duration::from_secs(30);
const TIGHT_PASS_EVERY: Duration = Duration::from_secs(1);
/// A key is dropped from the list if its mutation has changed nothing within this time.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The number of bits that mark partitions. Partitions may share one.
const MARKS: usize = 1_024;
/// Visiting this many entries costs as much as dropping a record.
const VISITS_PER_RECORD: usize = 8;

/// A key with dead elements.
#[derive(Clone, Copy, Debug)]
struct Listed {
    slot: NamespaceSlot,
    hash: KeyHash,
    is_stream: bool,
    /// The version for which a mutation was last requested, and when.
    requested: Option<(Version, Wall)>,
}

/// A mutation that the shard should send.
#[derive(Debug)]
pub(crate) struct ReclaimRequest {
    pub(crate) slot: NamespaceSlot,
    pub(crate) hash: KeyHash,
    pub(crate) key: Vec<u8>,
    pub(crate) kind: Kind,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// All members know the mutation.
    is_on: bool,
    listed: VecDeque<Listed>,
    /// The partitions that may have a field with an expiry, for the next pass and for the running one.
    marked: [u64; MARKS / 64],
    passing: [u64; MARKS / 64],
    /// The next partition of the running pass.
    pass: Option<usize>,
    passed_at: Wall,
}

impl Reclaim {
    /// A partition has a field with an expiry.
    #[inline]
    pub(super) fn mark(&mut self, local: usize) {
        self.marked[local % MARKS / 64] |= 1 << (local % 64);
    }

    fn is_passing(&self, local: usize) -> bool {
        self.passing[local % MARKS / 64] & 1 << (local % 64) != 0
    }

    fn is_listed(&self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        self.listed.iter().any(|listed| (listed.slot, listed.hash) == (slot, hash))
    }

    /// Lists a key. Streams come first, and hashes leave them half of the list. Returns whether the key is listed.
    fn list(&mut self, slot: NamespaceSlot, hash: KeyHash, is_stream: bool) -> bool {
        let listed = Listed { slot, hash, is_stream, requested: None };
        match self.listed.len() {
            _ if self.is_listed(slot, hash) => {}
            ..LISTED_MAX if is_stream => self.listed.push_front(listed),
            length if length < LISTED_MAX / 2 => self.listed.push_back(listed),
            _ => return false,
        }
        true
    }
}

impl Memtable {
    /// Sets whether the mesh can run the mutation.
    pub(crate) fn set_reclaims(&mut self, is_on: bool) {
        self.reclaim.is_on = is_on;
    }

    /// Sets whether the streams of a namespace drop acknowledged entries when memory is short.
    pub(crate) fn set_trims_streams(&mut self, slot: NamespaceSlot, trims: bool) {
        self.namespaces[usize::from(slot.0)].iter_mut().for_each(|namespace| namespace.trims_streams = trims);
    }

    /// Whether `next_reclaim` has work.
    #[inline]
    pub(crate) fn has_reclaims(&self) -> bool {
        !self.reclaim.listed.is_empty()
    }

    /// Whether a stream waits to be trimmed. Its producer may fill the memory within milliseconds.
    #[inline]
    pub(crate) fn has_stream_to_trim(&self) -> bool {
        self.has_reclaims() && self.reclaim.listed.iter().any(|listed| listed.is_stream)
    }

    /// Lists the key of this hash if it is a large stream that may drop entries. Returns whether it is listed.
    pub(super) fn trim_stream(&mut self, slot: NamespaceSlot, hash: KeyHash) -> bool {
        let trims = self.reclaim.is_on && self.namespaces[usize::from(slot.0)].is_some_and(|it| it.trims_streams);
        let Some(stream) = self.large.get(slot, hash).filter(|large| trims && large.is_stream()) else { return false };
        self.reclaim.is_listed(slot, hash)
            || !stream.reclaimable(self.wall, 1).is_empty() && self.reclaim.list(slot, hash, true)
    }

    /// Whether a namespace has a large stream with acknowledged entries that its settings keep.
    pub(crate) fn keeps_acknowledged(&self, slot: NamespaceSlot) -> bool {
        let streams = self.large.streams().filter(|(of, _, _)| *of == slot).take(LISTED_MAX);
        self.namespaces[usize::from(slot.0)].is_some_and(|it| !it.trims_streams)
            && streams.into_iter().any(|(_, _, stream)| !stream.reclaimable(self.wall, 1).is_empty())
    }

    /// Continues the background pass. Returns whether it has more to do now.
    pub(super) fn search_reclaimable(&mut self, budget: &mut usize) -> bool {
        let Some(mut local) = self.reclaim.pass.or_else(|| self.begin_reclaim_pass()) else { return false };
        while local < self.placement.count() {
            if self.reclaim.is_passing(local) && (*budget == 0 || !self.search_partition(local, budget)) {
                self.reclaim.pass = Some(local);
                return true;
            }
            local += 1;
        }
        (self.reclaim.pass, self.reclaim.passed_at) = (None, self.wall);
        false
    }

    /// Begins a pass if one is due, and lists the streams of full namespaces without eviction.
    fn begin_reclaim_pass(&mut self) -> Option<usize> {
        let is_half_full = |namespace: &Namespace| namespace.bytes > namespace.quota / 2;
        let is_tight = self.accounted() > self.limit() / 2 || self.namespaces.iter().flatten().any(is_half_full);
        let pause = if is_tight { TIGHT_PASS_EVERY } else { PASS_EVERY };
        if !self.reclaim.is_on || self.wall < self.reclaim.passed_at + pause {
            return None;
        }
        let is_full = |slot: &NamespaceSlot| {
            self.namespaces[usize::from(slot.0)].is_some_and(|it| it.trims_streams && !it.evictable)
                && self.is_nearly_refusing(*slot)
        };
        let full: Vec<_> = (0..u16::MAX).take(self.namespaces.len()).map(NamespaceSlot).filter(is_full).collect();
        for slot in full {
            let streams: Vec<_> =
                self.large.streams().filter(|(of, _, _)| *of == slot).map(|(_, hash, _)| hash).collect();
            for hash in streams {
                self.trim_stream(slot, hash);
            }
        }
        self.reclaim.passing = std::mem::take(&mut self.reclaim.marked);
        Some(0)
    }

    /// Lists the hashes of a partition that have expired fields. Returns `false` if the list has no room for any.
    fn search_partition(&mut self, local: usize, budget: &mut usize) -> bool {
        if self.reclaim.listed.len() > LISTED_MAX / 4 {
            return false;
        }
        let (mut visited, mut has_expiring, mut due) = (0, false, Vec::new());
        self.scan_partition(self.placement.partition(local), |held| {
            let value = held.entry.value();
            visited += 1;
            // A cold hash takes no memory, but may be loaded before its next write.
            has_expiring |= held.stub.is_some_and(|stub| stub.is_typed);
            if has_expiring_field(value) && held.entry.is_live(self.wall) {
                (has_expiring, visited) = (true, visited + VISITS_PER_RECORD);
                if due.len() < LISTED_MAX
                    && !self.awaits_renewals(held.slot)
                    && expires_within(value, Wall(0)..=self.wall)
                {
                    due.push((held.slot, held.hash));
                }
            }
        });
        *budget = budget.saturating_sub(1 + visited / VISITS_PER_RECORD);
        for (slot, hash) in due {
            self.reclaim.list(slot, hash, false);
        }
        if has_expiring {
            self.reclaim.mark(local);
        }
        true
    }

    /// Takes the next listed key, and returns its mutation if one is due. The key stays listed until it has no dead
    /// elements, or its mutation has no effect.
    pub(crate) fn next_reclaim(&mut self, now: Wall) -> Option<ReclaimRequest> {
        let listed @ Listed { slot, hash, .. } = self.reclaim.listed.pop_front()?;
        let held = self.scan_hash(hash).find(|held| held.slot == slot && held.entry.is_live(now))?;
        let (version, key) = (held.entry.version, held.key.to_vec());
        let (kind, has_dead) = match listed.is_stream {
            // A stream stays listed for its older entries, and not for those that its consumers acknowledge just now.
            true => {
                let least = if listed.requested.is_some() { LISTED_MAX } else { 1 };
                (Kind::Stream, self.large.get(slot, hash)?.reclaimable(now, least).len() == least)
            }
            false => (Kind::Hash, expires_within(held.entry.value(), Wall(0)..=now)),
        };
        if !has_dead || !self.reclaim.is_on {
            return None;
        }
        if let Some((_, at)) = listed.requested.filter(|(requested, _)| *requested == version) {
            self.reclaim.listed.extend(Some(listed).filter(|_| now < at + STALLED_AFTER));
            return None;
        }
        self.reclaim.listed.push_back(Listed { requested: Some((version, now)), ..listed });
        Some(ReclaimRequest { slot, hash, key, kind })
    }
}
