//! Reads that this node's own copy answers alone: R = 1, the copy votes, and it holds a live entry.
//!
//! Promise: exactly the answer that `read` would give at once, without votes and allocations. Only the counts and the use of the entry
//! change. Everything else is `None` and becomes a request: a miss, a newer hint, a second layout, an entry near its end, or a request to refuse.
//! It neither waits nor keeps anything. So callers in the node's process may call it on their own threads, several at a time, with a clock
//! that is one tick of the kernel late. Every client's read comes here first, in the simulator too. Shown by `testing::hits`, which compares
//! its answers with those of requests.
//!
//! Callers that share a shard cannot change it. They note which entries were used, and `take_uses` counts that.

use super::Terms;
use crate::{
    id::{KeyHash, NamespaceId},
    replica::Rules,
    shard::Shard,
    storage::NamespaceSlot,
    time::Mono,
    value::Entry,
    wire::{
        client::{Consistency, Worth},
        peer::KeyRef,
    },
};
use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

/// An entry that ends within this goes the long way: the clock that is given here may be so far behind.
const ENDING: Duration = Duration::from_millis(25);

/// Uses that a thread notes before it must have them taken. Later ones are lost: the entries seem less popular than they are.
const USES_NOTED: usize = 64;

/// Entries that threads used which share a shard. `take_uses` runs while no other thread uses the shard, so relaxed
/// atomics are enough.
pub(crate) struct Uses {
    noted: AtomicUsize,
    hashes: [AtomicU64; USES_NOTED],
}

impl Default for Uses {
    fn default() -> Self {
        Self { noted: AtomicUsize::new(0), hashes: std::array::from_fn(|_| AtomicU64::new(0)) }
    }
}

impl Uses {
    /// Notes one; whether they should be taken now.
    #[inline]
    fn note(&self, hash: KeyHash) -> bool {
        let at = self.noted.fetch_add(1, Ordering::Relaxed);
        if let Some(place) = self.hashes.get(at) {
            place.store(hash.0, Ordering::Relaxed);
        }
        (at + 1).is_multiple_of(USES_NOTED)
    }
}

impl Shard {
    /// The entry under a key, if this copy alone may answer for it; `None`: ask by a request. `mono` may be up to 20 ms behind
    /// that of earlier inputs. Callers on several threads may share the shard for it. They count their hits (`count_hits`),
    /// and call `take_uses` where the last value says so.
    #[inline]
    pub fn hit(
        &self,
        mono: Mono,
        (namespace, hash): (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'_>, Worth, bool)> {
        let (slot, worth) = self.own_worth((namespace, hash), consistency)?;
        let (entry, is_popular) = self.replica.look(mono, (slot, hash), key, ENDING)?;
        if self.hints.store().find_newer(&KeyRef { namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        let has_many_uses = !is_popular && self.uses.own().note(hash);
        Some((entry, worth, has_many_uses))
    }

    /// Counts the uses that threads noted while they shared this shard.
    pub fn take_uses(&mut self) {
        for lane in self.uses.iter_mut() {
            let noted = std::mem::take(lane.noted.get_mut()).min(USES_NOTED);
            let hashes = lane.hashes[..noted].iter_mut().map(|hash| KeyHash(*hash.get_mut()));
            self.replica.touch(hashes);
        }
    }

    /// Counts what `hit` found for callers since the last time.
    pub fn count_hits(&mut self, hits: u64) {
        self.stats.gets += hits;
        self.stats.hits += hits;
        self.peers.earn_hedges(hits);
    }

    /// As `hit`, for a request: the shard is this thread's alone.
    pub(super) fn hit_alone(
        &mut self,
        mono: Mono,
        (namespace, hash): (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'_>, Worth)> {
        let (slot, worth) = self.own_worth((namespace, hash), consistency)?;
        let entry = self.replica.hit(mono, (slot, hash), key, ENDING)?;
        if self.hints.store().find_newer(&KeyRef { namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        self.stats.gets += 1;
        self.stats.hits += 1;
        self.peers.earn_hedges(1);
        Some((entry, worth))
    }

    /// What an answer of this copy alone is worth, if it may answer for a key.
    #[inline]
    fn own_worth(
        &self,
        (namespace, hash): (NamespaceId, KeyHash),
        consistency: Consistency,
    ) -> Option<(NamespaceSlot, Worth)> {
        let (rules, terms, epoch) = self.own_terms(namespace, hash, consistency)?;
        if terms.read != 1 {
            return None;
        }
        Some((rules.slot, Worth { acks: 1, epoch, degraded: terms.degraded, ..Worth::default() }))
    }

    /// How a request for a key is decided, and under which layout, if this node is one of its owners and its copy votes.
    pub(super) fn own_terms(
        &self,
        namespace: NamespaceId,
        hash: KeyHash,
        consistency: Consistency,
    ) -> Option<(&Rules, Terms, u64)> {
        let view = &*self.view;
        let ring = view.ring.as_deref()?;
        if self.unfit(view).is_some() {
            return None;
        }
        let rules = self.replica.live_rules(namespace)?;
        let (me, partition) = (ring.index_of(view.me)?, hash.partition(ring.partitions()));
        let owners = ring.owners(partition);
        let terms = Terms::new(rules, consistency, owners.len()).ok()?;
        let is_owner = owners[..usize::from(terms.copies)].contains(&me);
        let votes = is_owner && self.state_of(namespace, partition).votes(terms.strict);
        (votes && (!terms.strict || view.agreed)).then_some((rules, terms, ring.name().epoch))
    }
}
