//! Fast path for reads that the local replica answers alone: R = 1, the replica may vote, and it holds a live entry.
//!
//! Invariant: the answer equals the one that `read` would give, without counting votes or allocating. Only the
//! statistics and the entry's use count change. All other cases return `None` and become a request: a miss, a newer
//! hint, a lock, a second layout, an entry about to expire, or an invalid request. Every read tries this path first,
//! also in the simulator. `tests::requests::local_reads` compares both paths.
//!
//! The fast path never waits and keeps no state. So several threads of the node's process may call it at once, with a
//! clock that lags by one kernel tick.
//!
//! Threads that share a shard cannot modify it. They record which entries they used, and `take_uses` applies that.

use super::QuorumSpec;
use crate::{
    id::{KeyHash, NamespaceId},
    replica::NamespaceRules,
    ring::Ring,
    shard::Shard,
    storage::{Lookup, Prefetched},
    time::Mono,
    value::Entry,
    wire::{
        client::{Consistency, QuorumInfo},
        local::Wanted,
        peer::KeyRef,
    },
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// An entry that expires within this time takes the normal path, because the caller's clock may lag by that much.
const EXPIRY_MARGIN: Duration = Duration::from_millis(25);

/// The number of uses that a thread buffers for `take_uses`. Further uses are lost, so those entries seem less popular.
const USES_NOTED: usize = 64;

/// `hits` returns after this many bytes of values, because the shard's thread waits while the caller copies them.
const BATCH_BYTES: usize = 64 << 10;

/// The result of one call of `hits`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchHits {
    /// The number of leading keys that were processed.
    pub keys: usize,
    /// The number of those keys that were found.
    pub hits: u64,
    /// The caller must call `take_uses`.
    pub has_many_uses: bool,
}

/// The state that a local read needs, common to all keys of a namespace.
struct LocalReadContext<'a> {
    namespace: NamespaceId,
    rules: &'a NamespaceRules,
    spec: QuorumSpec,
    ring: &'a Ring,
    /// This node's member index in the ring.
    me: u16,
}

impl LocalReadContext<'_> {
    /// The `QuorumInfo` of an answer from one replica.
    #[inline]
    fn quorum_info(&self) -> QuorumInfo {
        QuorumInfo { acks: 1, epoch: self.ring.name().epoch, degraded: self.spec.degraded, ..QuorumInfo::default() }
    }
}

/// Key hashes of the entries that threads read while they shared the shard. `take_uses` runs with exclusive access, so
/// relaxed atomics are enough.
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
    /// Records a use. Returns whether `take_uses` is due.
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
    /// The entry of a key, if the local replica may answer alone; otherwise the caller sends a request. `mono` may lag
    /// earlier inputs by up to 20 ms.
    ///
    /// Several threads may call this at once. They report their hits with `count_hits`, and call `take_uses` when the
    /// returned flag is set.
    #[inline]
    pub fn hit(
        &self,
        mono: Mono,
        (namespace, hash): (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'_>, QuorumInfo, bool)> {
        let context = self.single_vote_context(namespace, consistency)?;
        let (entry, has_many_uses) = self.get_shared(mono, &context, hash, key, Prefetched::default())?;
        Some((entry, context.quorum_info(), has_many_uses))
    }

    /// As `hit` for several keys of this shard, with the namespace's default quorum. It prefetches their records
    /// together. It reads at least one key, and returns early so that the shard's thread does not wait long. The caller
    /// then repeats the call with the remaining keys.
    pub fn hits(
        &self,
        mono: Mono,
        namespace: NamespaceId,
        wanted: &[Wanted<'_>],
        mut found: impl FnMut(usize, &Entry<'_>, QuorumInfo),
    ) -> BatchHits {
        let Some(context) = self.single_vote_context(namespace, Consistency::default()) else {
            return BatchHits { keys: wanted.len(), ..BatchHits::default() };
        };
        let (mut batch, mut bytes, quorum_info) = (BatchHits::default(), 0, context.quorum_info());
        let records = self.replica.prefetch_batch(wanted.iter().map(|wanted| wanted.hash));
        for (wanted, prefetched) in wanted.iter().zip(&records) {
            batch.keys += 1;
            if let Some((entry, has_many_uses)) = self.get_shared(mono, &context, wanted.hash, wanted.key, *prefetched)
            {
                found(wanted.place, &entry, quorum_info);
                batch.hits += 1;
                batch.has_many_uses = has_many_uses;
                bytes += entry.body.len();
                if has_many_uses || bytes >= BATCH_BYTES {
                    break;
                }
            }
        }
        batch
    }

    /// The entry, if the local replica may answer alone, and whether `take_uses` is due.
    #[inline(always)] // An entry is large: each function that it passes copies it.
    fn get_shared(
        &self,
        mono: Mono,
        context: &LocalReadContext<'_>,
        hash: KeyHash,
        key: &[u8],
        prefetched: Prefetched<'_>,
    ) -> Option<(Entry<'_>, bool)> {
        if !self.votes_on(context, hash) || self.locks.contains(hash) || self.waits_for_load(hash) {
            return None;
        }
        let (entry, is_popular) =
            self.replica.get_shared(mono, context.rules.slot, hash, key, prefetched, EXPIRY_MARGIN)?;
        if self.hints.store().find_newer(&KeyRef { namespace: context.namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        Some((entry, !is_popular && self.uses.own().note(hash)))
    }

    /// The size of the local value of a key in bytes; 0 without one. Of a large collection only as much counts as one
    /// reply can have. It does not count as a read.
    pub fn value_size(&self, (namespace, hash): (NamespaceId, KeyHash), key: &[u8]) -> usize {
        match self.replica.slot(namespace).map(|slot| self.replica.peek(slot, hash, key)) {
            Some(Lookup::Found(entry)) if entry.is_large() => {
                let key = KeyRef { namespace, hash, key };
                let large = self.replica.slot(namespace).and_then(|slot| self.replica.large(slot, &key));
                large.map_or(0, |large| self.replica.reply_bytes(&key, large))
            }
            Some(Lookup::Found(entry)) => entry.body.len(),
            Some(Lookup::Cold(_)) => {
                let key = KeyRef { namespace, hash, key };
                let stub = self.replica.slot(namespace).and_then(|slot| self.replica.stub(slot, &key));
                stub.map_or(0, |(_, stub)| stub.value_len() as usize)
            }
            Some(Lookup::Ghost(_) | Lookup::Absent) | None => 0,
        }
    }

    /// The size of the largest value that this shard has ever held. The shard keeps it current, and any thread may read
    /// it.
    pub fn largest_value(&self) -> Arc<AtomicU32> {
        self.replica.largest_value().clone()
    }

    /// Applies the uses that threads recorded while they shared this shard.
    pub fn take_uses(&mut self) {
        for lane in self.uses.iter_mut() {
            let noted = std::mem::take(lane.noted.get_mut()).min(USES_NOTED);
            let hashes = lane.hashes[..noted].iter_mut().map(|hash| KeyHash(*hash.get_mut()));
            self.replica.touch(hashes);
        }
    }

    /// Adds hits of `hit` and `hits` to the statistics.
    pub fn count_hits(&mut self, hits: u64) {
        self.stats.gets += hits;
        self.stats.hits += hits;
        self.peers.earn_hedges(hits);
    }

    /// As `hit`, for a request that has exclusive access to the shard.
    pub(super) fn hit_alone(
        &mut self,
        mono: Mono,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'_>, QuorumInfo)> {
        let context =
            self.single_vote_context(namespace, consistency).filter(|context| self.votes_on(context, hash))?;
        let (slot, quorum_info) = (context.rules.slot, context.quorum_info());
        let entry = self.replica.hit(mono, slot, hash, key, EXPIRY_MARGIN)?;
        if self.hints.store().find_newer(&KeyRef { namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        self.stats.gets += 1;
        self.stats.hits += 1;
        self.peers.earn_hedges(1);
        Some((entry, quorum_info))
    }

    /// The rules, quorum and layout epoch for a key, if this node owns the key and its replica may vote.
    pub(super) fn own_quorum_spec(
        &self,
        namespace: NamespaceId,
        hash: KeyHash,
        consistency: Consistency,
    ) -> Option<(&NamespaceRules, QuorumSpec, u64)> {
        let context = self.context(namespace, consistency).filter(|context| self.votes_on(context, hash))?;
        Some((context.rules, context.spec, context.ring.name().epoch))
    }

    /// As `context`, if R = 1.
    #[inline]
    fn single_vote_context(&self, namespace: NamespaceId, consistency: Consistency) -> Option<LocalReadContext<'_>> {
        self.context(namespace, consistency).filter(|context| context.spec.read == 1)
    }

    /// `None`: this node cannot answer such a request for any key.
    #[inline(always)] // Its callers use a part of the result each.
    fn context(&self, namespace: NamespaceId, consistency: Consistency) -> Option<LocalReadContext<'_>> {
        let view = &*self.view;
        let ring = view.ring.as_deref()?;
        if self.unfit(view).is_some() {
            return None;
        }
        let (rules, me) = (self.replica.live_rules(namespace)?, ring.index_of(view.me)?);
        let spec = QuorumSpec::new(rules, consistency, ring.width()).ok()?;
        (!spec.strict || view.agreed).then_some(LocalReadContext { namespace, rules, spec, ring, me })
    }

    /// Whether this node owns the key, and its replica may vote whatever it finds.
    #[inline]
    fn votes_on(
        &self,
        LocalReadContext { namespace, spec, ring, me, .. }: &LocalReadContext<'_>,
        hash: KeyHash,
    ) -> bool {
        let partition = hash.partition(ring.partitions());
        ring.is_among_first(partition, spec.copies, *me)
            && self.state_of(*namespace, partition).votes(spec.strict)
            && self.loss_at(*namespace, hash).is_none()
    }
}
