//! Finds the collections whose dead elements should be removed (value/README.md, "Reclaiming elements").
//!
//! Dead elements are expired hash fields, and stream entries that all groups have acknowledged. A replica may not
//! remove them by itself, because one version names one content. So the memtable only lists keys, and the shard sends a
//! `MutationOp::Reclaim` for each.
//!
//! - Hashes are found by a background pass over the partitions that have got a field with an expiry.
//! - A stream is listed only if it would otherwise be evicted or refused.

use super::{NamespaceSlot, entries::Entries, large::Collections, quota::Namespace};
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
        debug_assert!(self.listed.len() <= LISTED_MAX);
        true
    }

    /// Whether `next_request` has work.
    #[inline]
    pub(super) fn has_listed(&self) -> bool {
        !self.listed.is_empty()
    }

    /// Whether a stream is listed.
    #[inline]
    pub(super) fn has_listed_stream(&self) -> bool {
        self.has_listed() && self.listed.iter().any(|listed| listed.is_stream)
    }

    /// Lists the key of this hash if it is a large stream that may drop entries. Returns whether it is listed.
    pub(super) fn list_stream(
        &mut self,
        entries: &Entries,
        large: &Collections,
        slot: NamespaceSlot,
        hash: KeyHash,
    ) -> bool {
        let trims = entries.namespaces[usize::from(slot.0)].is_some_and(|it| it.trims_streams);
        let Some(stream) = large.get(slot, hash).filter(|large| trims && large.is_stream()) else { return false };
        self.is_listed(slot, hash) || !stream.reclaimable(entries.wall, 1).is_empty() && self.list(slot, hash, true)
    }

    /// Whether a pass is under way.
    #[inline]
    pub(super) fn has_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// Whether a new pass should begin now.
    #[inline]
    pub(super) fn is_pass_due(&self, entries: &Entries, is_memory_half_full: bool) -> bool {
        let is_half_full = |namespace: &Namespace| namespace.bytes > namespace.quota / 2;
        let is_tight = is_memory_half_full || entries.namespaces.iter().flatten().any(is_half_full);
        let pause = if is_tight { TIGHT_PASS_EVERY } else { PASS_EVERY };
        !self.has_pass() && entries.wall >= self.passed_at + pause
    }

    /// Begins a pass, and lists the streams of the namespaces that are `full` and have no eviction.
    pub(super) fn begin_pass(&mut self, entries: &Entries, large: &Collections, full: &[NamespaceSlot]) {
        debug_assert!(!self.has_pass(), "a new pass would drop the marks of the running one");
        for slot in full {
            for (_, hash, _) in large.streams().filter(|(of, _, _)| of == slot) {
                self.list_stream(entries, large, *slot, hash);
            }
        }
        (self.pass, self.passing) = (Some(0), std::mem::take(&mut self.marked));
    }

    /// Continues the pass. It skips the `renewable` namespaces, in which another region may have renewed a field.
    /// Returns whether it has more to do now.
    pub(super) fn search(&mut self, entries: &Entries, renewable: &[NamespaceSlot], budget: &mut usize) -> bool {
        let Some(first) = self.pass else { return false };
        for local in first..entries.placement.count() {
            if self.is_passing(local) && (*budget == 0 || !self.search_partition(entries, renewable, local, budget)) {
                self.pass = Some(local);
                return true;
            }
        }
        (self.pass, self.passed_at) = (None, entries.wall);
        false
    }

    /// Lists the hashes of a partition that have expired fields. Returns `false` if the list has no room for any.
    fn search_partition(
        &mut self,
        entries: &Entries,
        renewable: &[NamespaceSlot],
        local: usize,
        budget: &mut usize,
    ) -> bool {
        if self.listed.len() > LISTED_MAX / 4 {
            return false;
        }
        let (mut visited, mut has_expiring, mut due) = (0, false, Vec::new());
        entries.scan_partition(entries.placement.partition(local), |held| {
            let value = held.entry.value();
            visited += 1;
            // A cold hash takes no memory, but may be loaded before its next write.
            has_expiring |= held.stub.is_some_and(|stub| stub.is_typed);
            if has_expiring_field(value) && held.entry.is_live(entries.wall) {
                (has_expiring, visited) = (true, visited + VISITS_PER_RECORD);
                if due.len() < LISTED_MAX
                    && !renewable.contains(&held.slot)
                    && expires_within(value, Wall(0)..=entries.wall)
                {
                    due.push((held.slot, held.hash));
                }
            }
        });
        *budget = budget.saturating_sub(1 + visited / VISITS_PER_RECORD);
        for (slot, hash) in due {
            self.list(slot, hash, false);
        }
        if has_expiring {
            self.mark(local);
        }
        true
    }

    /// Takes the next listed key, and returns its mutation if one is due. The key stays listed until it has no dead
    /// elements, or its mutation has no effect.
    pub(super) fn next_request(&mut self, entries: &Entries, large: &Collections, now: Wall) -> Option<ReclaimRequest> {
        let listed @ Listed { slot, hash, .. } = self.listed.pop_front()?;
        let held = entries.scan_hash(hash).find(|held| held.slot == slot && held.entry.is_live(now))?;
        let (version, key) = (held.entry.version, held.key.to_vec());
        let (kind, has_dead) = match listed.is_stream {
            // A stream stays listed for its older entries, and not for those that its consumers acknowledge just now.
            true => {
                let least = if listed.requested.is_some() { LISTED_MAX } else { 1 };
                (Kind::Stream, large.get(slot, hash)?.reclaimable(now, least).len() == least)
            }
            false => (Kind::Hash, expires_within(held.entry.value(), Wall(0)..=now)),
        };
        if !has_dead {
            return None;
        }
        if let Some((_, at)) = listed.requested.filter(|(requested, _)| *requested == version) {
            self.listed.extend((now < at + STALLED_AFTER).then_some(listed));
            return None;
        }
        self.listed.push_back(Listed { requested: Some((version, now)), ..listed });
        Some(ReclaimRequest { slot, hash, key, kind })
    }
}

/// Whether a namespace has a large stream with acknowledged entries that its settings keep.
pub(super) fn keeps_acknowledged(entries: &Entries, large: &Collections, slot: NamespaceSlot) -> bool {
    let streams = large.streams().filter(|(of, _, _)| *of == slot).take(LISTED_MAX);
    entries.namespaces[usize::from(slot.0)].is_some_and(|it| !it.trims_streams)
        && streams.into_iter().any(|(_, _, stream)| !stream.reclaimable(entries.wall, 1).is_empty())
}
