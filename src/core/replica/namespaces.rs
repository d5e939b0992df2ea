//! A shard's cache of namespace settings, so that a request need not search the view's table.
//!
//! A namespace keeps its memtable slot for the life of the shard. A deleted namespace also keeps its rules: its entries
//! remain until they are swept, and it may be created again.

use super::Replica;
use crate::{
    id::NamespaceId,
    namespace::{Ack, Eviction, Known, MergeMode, Mode},
    storage::NamespaceSlot,
    time::{Now, Wall},
    value::{Entry, Hlc, Version, merge_rules::MergeTime},
};
use std::sync::{Arc, atomic::AtomicU32};

/// The rules of a namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamespaceRules {
    pub(crate) slot: NamespaceSlot,
    pub(crate) n: u8,
    pub(crate) r: u8,
    pub(crate) w: u8,
    pub(crate) mode: Mode,
    pub(crate) ttl_default: Option<u64>,
    pub(crate) ttl_max: Option<u64>,
    pub(crate) value_max: u32,
    /// Every entry may be evicted.
    pub(crate) evictable: bool,
    /// Only entries with an expiry may be evicted.
    pub(crate) evicts_volatile: bool,
    merge: MergeMode,
    pub(crate) ack: Ack,
    /// See `Namespace::has_leased_reads`.
    pub(crate) has_leased_reads: bool,
    /// The namespace is linked to other regions.
    pub(crate) is_linked: bool,
    /// Derived writes follow `value::merge_rules`.
    pub(crate) has_merge_rules: bool,
    /// The namespace was deleted, and serves no requests.
    pub(crate) gone: bool,
    /// The newest write that resync has skipped since the deletion, at a peer that also knew of the deletion.
    pub(crate) overlooked: Hlc,
}

impl NamespaceRules {
    /// Whether a missing entry may have been evicted.
    #[inline]
    pub(crate) fn evicts(&self) -> bool {
        self.evictable || self.evicts_volatile
    }

    /// Whether the policy lets eviction take this entry.
    #[inline]
    pub(crate) fn may_evict(&self, entry: &Entry<'_>) -> bool {
        self.evictable || self.evicts_volatile && entry.expires_at.is_some()
    }

    /// Whether each write of a live value derives from that value (value/merge_rules/README.md, "Sessions").
    #[inline]
    pub(crate) fn has_sessions(&self) -> bool {
        self.has_merge_rules && self.merge == MergeMode::Sessions
    }

    /// The time of a write at `wall`, if the merge rules apply.
    #[inline]
    pub(crate) fn merge_time(&self, wall: Wall) -> Option<MergeTime> {
        self.has_merge_rules.then_some(MergeTime { wall, is_session: self.has_sessions() })
    }

    /// Whether the cold values of the namespace are in the ring file of the SSD tier.
    pub(crate) fn uses_ring(&self) -> bool {
        self.evicts() && !self.ack.is_durable()
    }

    /// Whether each cold value may be evicted. The store of a volatile namespace also has values without an expiry.
    pub(crate) fn may_lose_cold(&self) -> bool {
        self.evictable || self.uses_ring()
    }
}

impl Replica {
    /// The rules of a known namespace, even a deleted one.
    #[inline]
    pub(crate) fn rules(&self, namespace: NamespaceId) -> Option<&NamespaceRules> {
        self.rules.get(&namespace)
    }

    /// The rules of a namespace that is not deleted.
    #[inline]
    pub(crate) fn live_rules(&self, namespace: NamespaceId) -> Option<&NamespaceRules> {
        self.rules.get(&namespace).filter(|rules| !rules.gone)
    }

    /// The memtable slot of a known namespace.
    #[inline]
    pub(crate) fn slot(&self, namespace: NamespaceId) -> Option<NamespaceSlot> {
        self.rules.get(&namespace).map(|rules| rules.slot)
    }

    /// An upper bound of the sizes of the values in all namespaces.
    pub(crate) fn largest_value(&self) -> &Arc<AtomicU32> {
        self.table.largest_value()
    }

    /// The number of copies that a namespace asks for; 0: it is not known.
    #[inline]
    pub(crate) fn copies(&self, namespace: NamespaceId) -> u8 {
        self.rules.get(&namespace).map_or(0, |rules| rules.n)
    }

    /// The `ack` that a namespace asks for.
    #[inline]
    pub(crate) fn ack_of(&self, namespace: NamespaceId) -> Ack {
        self.rules.get(&namespace).map_or(Ack::Mem, |rules| rules.ack)
    }

    /// Whether leases serve the reads of a namespace.
    #[inline]
    pub(crate) fn has_leased_reads(&self, namespace: NamespaceId) -> bool {
        self.rules.get(&namespace).is_some_and(|rules| rules.has_leased_reads)
    }

    /// The namespace of a slot.
    #[inline]
    pub(crate) fn namespace_in(&self, slot: NamespaceSlot) -> Option<NamespaceId> {
        self.spaces.get(usize::from(slot.0)).copied()
    }

    /// All known namespaces and their rules, by slot.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = (NamespaceId, &NamespaceRules)> {
        self.spaces.iter().filter_map(|namespace| Some((*namespace, self.rules.get(namespace)?)))
    }

    /// The version up to which a namespace was flushed: entries at or below it are gone.
    #[inline]
    pub(crate) fn flushed(&self, slot: NamespaceSlot) -> Version {
        self.table.flushed(slot)
    }

    /// Whether every node would refuse a write, because its namespace was deleted or flushed.
    pub(crate) fn is_void(&self, namespace: NamespaceId, version: Version) -> bool {
        let rules = self.rules.get(&namespace);
        rules.is_some_and(|rules| rules.gone || version <= self.table.flushed(rules.slot))
    }

    /// Applies the settings of a namespace.
    pub(crate) fn learn(&mut self, known: &Known<'_>) {
        let Known { id, namespace, live, mark, retired } = *known;
        let next = u16::try_from(self.rules.len()).expect("NAMESPACES_MAX fits 16 bits");
        let before = self.rules.get(&id);
        let slot = before.map_or(NamespaceSlot(next), |rules| rules.slot);
        let overlooked = before.map_or(Hlc::default(), |rules| rules.overlooked);
        let (is_linked, has_merge_rules) = before.map_or((false, false), |it| (it.is_linked, it.has_merge_rules));
        let evictable = namespace.eviction == Eviction::On;
        self.table.namespace(slot, evictable, namespace.n);
        self.table.set_evicts_volatile(slot, namespace.eviction == Eviction::Volatile);
        self.table.retire_flushes(slot, retired, mark);
        self.table.set_quota(slot, namespace.memory_max.map(|most| most / u64::from(self.config.shards.max(1))));
        self.table.set_trims_streams(slot, evictable || namespace.trim_acked);
        let rules = NamespaceRules {
            slot,
            n: namespace.n,
            r: namespace.r,
            w: namespace.w,
            mode: namespace.mode,
            ttl_default: namespace.ttl_default,
            ttl_max: namespace.ttl_max,
            value_max: namespace.value_max,
            evictable,
            evicts_volatile: namespace.eviction == Eviction::Volatile,
            merge: namespace.merge,
            ack: namespace.ack,
            has_leased_reads: live && namespace.has_leased_reads(),
            is_linked,
            has_merge_rules,
            gone: !live,
            overlooked: if live { Hlc::default() } else { overlooked },
        };
        let stored = self.config.disk && namespace.ack.is_durable();
        self.table.set_stored(slot, stored);
        if stored {
            self.durable.begin(self.config.memory);
        }
        if usize::from(slot.0) == self.spaces.len() {
            self.spaces.push(id);
            self.table.ring_mut().into_iter().for_each(|ring| ring.add_namespace(id));
        }
        self.rules.insert(id, rules);
    }

    /// Voids the entries of a known namespace up to the flush timestamp `mark`. Returns the highest void version;
    /// `None` if the timestamp did not rise. New writes get a higher version, or are rejected while the clock may not
    /// pass it.
    pub(crate) fn flush(&mut self, now: Now, namespace: NamespaceId, mark: Hlc) -> Option<Version> {
        let slot = self.slot(namespace)?;
        if !self.table.flush(slot, mark) {
            return None;
        }
        self.clock.raise(mark, now);
        Some(self.table.flushed(slot))
    }

    /// Whether the memory has no entry, watermark or flush mark that a flush or its retirement has made obsolete.
    pub(crate) fn finish_sweep(&mut self, slot: NamespaceSlot) -> bool {
        let is_swept = self.table.is_swept(slot);
        if is_swept {
            self.table.reset_flushed_watermarks(slot);
        }
        is_swept
    }

    /// A value without its retired flush marks; `None` if it has none.
    #[inline]
    pub(crate) fn without_retired_marks(&self, slot: NamespaceSlot, value: &[u8]) -> Option<Vec<u8>> {
        self.table.without_retired_marks(slot, value)
    }

    /// Rejects the messages with a clock below this reading.
    pub(crate) fn reject_messages_before(&mut self, reading: Hlc) {
        self.clock.reject_before(reading);
    }

    /// Records that anti-entropy skipped this write of a peer, because the namespace is deleted.
    pub(crate) fn overlook(&mut self, namespace: NamespaceId, version: Version) {
        if let Some(rules) = self.rules.get_mut(&namespace) {
            rules.overlooked = rules.overlooked.max(version.hlc);
        }
    }

    /// Bytes that the entries of a namespace take.
    pub(crate) fn bytes_of(&self, namespace: NamespaceId) -> u64 {
        self.slot(namespace).map_or(0, |slot| self.table.bytes_of(slot))
    }

    /// See `Memtable::has_evicted_since_flush`.
    pub(crate) fn has_evicted_since_flush(&self, namespace: NamespaceId) -> bool {
        self.slot(namespace).is_some_and(|slot| self.table.has_evicted_since_flush(slot))
    }

    /// Entries of a namespace that were evicted here.
    pub(crate) fn evictions_of(&self, namespace: NamespaceId) -> u64 {
        self.slot(namespace).map_or(0, |slot| self.table.evictions_of(slot))
    }
}
