//! Fast path for reads that the local replica answers alone: R = 1 or a lease (`leased::reads`), the replica may vote,
//! and it holds a live entry.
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

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::leased::reads::may_use_lease;
use crate::coordinator::request::QuorumSpec;
use crate::id::{KeyHash, NamespaceId};
use crate::replica::NamespaceRules;
use crate::ring::Ring;
use crate::storage::{Lookup, Prefetched};
use crate::time::{Mono, Wall};
use crate::value::Entry;
use crate::wire::client::{Consistency, QuorumInfo};
use crate::wire::lease::LeaseScope;
use crate::wire::local::Wanted;
use crate::wire::peer::KeyRef;
use crate::wire::port::AnswersAlone;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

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
struct LocalRead<'a> {
    namespace: NamespaceId,
    rules: &'a NamespaceRules,
    spec: QuorumSpec,
    ring: &'a Ring,
    /// This node's member index in the ring.
    me: u16,
}

impl LocalRead<'_> {
    /// The `QuorumInfo` of an answer from one replica. A lease stands for the votes of the others.
    #[inline]
    fn quorum_info(&self) -> QuorumInfo {
        QuorumInfo {
            acks: self.spec.read,
            epoch: self.ring.name().epoch,
            degraded: self.spec.degraded,
            ..QuorumInfo::default()
        }
    }
}

/// Key hashes of the entries that threads read while they shared the shard. `take_uses` runs with exclusive access, so
/// relaxed atomics are enough.
pub(crate) struct Uses {
    noted: AtomicUsize,
    hashes: [AtomicU64; USES_NOTED],
    /// The number of leased reads in each scope.
    leased: [AtomicU64; LeaseScope::ALL.len()],
}

impl Default for Uses {
    fn default() -> Self {
        Self {
            noted: AtomicUsize::new(0),
            hashes: std::array::from_fn(|_| AtomicU64::new(0)),
            leased: Default::default(),
        }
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

impl Coordinator {
    /// See `Shard::hit`.
    #[inline]
    pub(crate) fn hit<'a>(
        &self,
        cx: &'a Context,
        (mono, wall): (Mono, impl Fn() -> Wall),
        (namespace, hash): (NamespaceId, KeyHash),
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'a>, QuorumInfo, bool)> {
        let read = self.shared_read(cx, mono, namespace, consistency)?;
        let (entry, has_many_uses) = self.get_shared(cx, (mono, wall), &read, hash, key, Prefetched::default())?;
        Some((entry, read.quorum_info(), has_many_uses))
    }

    /// See `Shard::hits`.
    pub(crate) fn hits(
        &self,
        cx: &Context,
        (mono, wall): (Mono, impl Fn() -> Wall),
        namespace: NamespaceId,
        wanted: &[Wanted<'_>],
        mut found: impl FnMut(usize, &Entry<'_>, QuorumInfo),
    ) -> BatchHits {
        let Some(read) = self.shared_read(cx, mono, namespace, Consistency::default()) else {
            return BatchHits { keys: wanted.len(), ..BatchHits::default() };
        };
        let (mut batch, mut bytes, quorum_info) = (BatchHits::default(), 0, read.quorum_info());
        let wall = if read.spec.read == 1 { Wall(0) } else { wall() };
        let records = cx.replica.prefetch_batch(wanted.iter().map(|wanted| wanted.hash));
        for (wanted, prefetched) in wanted.iter().zip(&records) {
            batch.keys += 1;
            if let Some((entry, has_many_uses)) =
                self.get_shared(cx, (mono, || wall), &read, wanted.hash, wanted.key, *prefetched)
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
    fn get_shared<'a>(
        &self,
        cx: &'a Context,
        (mono, wall): (Mono, impl Fn() -> Wall),
        read: &LocalRead<'_>,
        hash: KeyHash,
        key: &[u8],
        prefetched: Prefetched<'_>,
    ) -> Option<(Entry<'a>, bool)> {
        if !votes_on(cx, read, hash) || cx.intents.blocks(hash) || cx.waits_for_load(hash) {
            return None;
        }
        let (mut mark, mut scope) = (None, None);
        if read.spec.read > 1 {
            let cover = cx.leases.cover(hash.partition(cx.config.partitions), mono, wall)?;
            (mark, scope) = (Some(cover.mark?), Some(cover.scope));
        }
        let lookup = (prefetched, mark);
        let (entry, is_popular) = cx.replica.get_shared(mono, read.rules.slot, hash, key, lookup, EXPIRY_MARGIN)?;
        if cx.hints.find_newer(&KeyRef { namespace: read.namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        if let Some(scope) = scope {
            if cx.open_writes.is_unsettled(hash, entry.version) {
                return None;
            }
            self.uses.own().leased[scope as usize].fetch_add(1, Ordering::Relaxed);
        }
        Some((entry, !is_popular && self.uses.own().note(hash)))
    }

    /// See `Shard::take_uses`.
    pub(crate) fn take_uses(&mut self, cx: &mut Context) {
        for lane in self.uses.iter_mut() {
            let noted = std::mem::take(lane.noted.get_mut()).min(USES_NOTED);
            let hashes = lane.hashes[..noted].iter_mut().map(|hash| KeyHash(*hash.get_mut()));
            let is_leased = cx.leases.is_held(cx.now.mono);
            cx.replica.touch(hashes.inspect(|hash| {
                if is_leased {
                    cx.leases.note_use(hash.partition(cx.config.partitions), *hash);
                }
            }));
            for (reads, scope) in lane.leased.iter_mut().zip(LeaseScope::ALL) {
                let reads = std::mem::take(reads.get_mut());
                cx.leases.count_reads(scope, reads);
                cx.stats.leased_reads += reads;
            }
        }
    }

    /// See `Shard::count_hits`.
    pub(crate) fn count_hits(&self, cx: &mut Context, hits: u64) {
        cx.stats.gets += hits;
        cx.stats.hits += hits;
        cx.peers.earn_hedges(hits);
    }

    /// As `hit`, for a request that has exclusive access to the shard. The caller counts the hit.
    pub(in crate::coordinator) fn hit_alone<'a>(
        &self,
        cx: &'a mut Context,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
    ) -> Option<(Entry<'a>, QuorumInfo)> {
        let read = self.single_vote_read(cx, namespace, consistency).filter(|read| votes_on(cx, read, hash))?;
        let (slot, quorum_info) = (read.rules.slot, read.quorum_info());
        let entry = cx.replica.hit(cx.now.mono, slot, hash, key, EXPIRY_MARGIN)?;
        if cx.hints.find_newer(&KeyRef { namespace, hash, key }, entry.version).is_some() {
            return None;
        }
        cx.stats.gets += 1;
        cx.peers.earn_hedges(1);
        Some((entry, quorum_info))
    }

    /// The rules, quorum and layout epoch for a key, if this node owns the key and its replica may vote.
    pub(in crate::coordinator) fn own_quorum_spec<'a>(
        &self,
        cx: &'a Context,
        namespace: NamespaceId,
        hash: KeyHash,
        consistency: Consistency,
    ) -> Option<(&'a NamespaceRules, QuorumSpec, u64)> {
        let read = self.local_read(cx, namespace, consistency).filter(|read| votes_on(cx, read, hash))?;
        Some((read.rules, read.spec, read.ring.name().epoch))
    }

    /// See `Shard::answers_alone`.
    #[inline]
    pub(crate) fn answers_alone(&self, cx: &Context, namespace: NamespaceId) -> Option<AnswersAlone> {
        let LocalRead { rules, spec, .. } = self.local_read(cx, namespace, Consistency::default())?;
        let reads = spec.read == 1 || rules.has_leased_reads && cx.leases.is_held(cx.now.mono);
        Some(AnswersAlone { reads, writes: spec.copies == 1 && !rules.ack.is_durable() })
    }

    /// As `local_read`, if R = 1 or a lease may serve the read.
    #[inline]
    fn shared_read<'a>(
        &self,
        cx: &'a Context,
        mono: Mono,
        namespace: NamespaceId,
        consistency: Consistency,
    ) -> Option<LocalRead<'a>> {
        let may_be_leased = |rules| may_use_lease(rules, consistency) && cx.leases.is_held(mono);
        self.local_read(cx, namespace, consistency).filter(|read| read.spec.read == 1 || may_be_leased(read.rules))
    }

    /// As `local_read`, if R = 1.
    #[inline]
    fn single_vote_read<'a>(
        &self,
        cx: &'a Context,
        namespace: NamespaceId,
        consistency: Consistency,
    ) -> Option<LocalRead<'a>> {
        self.local_read(cx, namespace, consistency).filter(|read| read.spec.read == 1)
    }

    /// `None`: this node cannot answer such a request for any key.
    #[inline(always)] // Its callers use a part of the result each.
    fn local_read<'a>(
        &self,
        cx: &'a Context,
        namespace: NamespaceId,
        consistency: Consistency,
    ) -> Option<LocalRead<'a>> {
        let view = &*cx.view;
        let ring = view.ring.as_deref()?;
        if !self.is_fit(cx) {
            return None;
        }
        let (rules, me) = (cx.replica.live_rules(namespace)?, cx.routes.me()?);
        let spec = QuorumSpec::new(rules, consistency, ring.width()).ok()?;
        (!spec.strict || view.agreed).then_some(LocalRead { namespace, rules, spec, ring, me })
    }
}

/// See `Shard::value_size`.
pub(crate) fn value_size(cx: &Context, (namespace, hash): (NamespaceId, KeyHash), key: &[u8]) -> usize {
    match cx.replica.slot(namespace).map(|slot| cx.replica.peek(slot, hash, key)) {
        Some(Lookup::Found(entry)) if entry.is_large() => {
            let key = KeyRef { namespace, hash, key };
            let large = cx.replica.slot(namespace).and_then(|slot| cx.replica.large(slot, &key));
            large.map_or(0, |large| cx.replica.reply_bytes(&key, large))
        }
        Some(Lookup::Found(entry)) => entry.body.len(),
        Some(Lookup::Cold(_)) => {
            let key = KeyRef { namespace, hash, key };
            let stub = cx.replica.slot(namespace).and_then(|slot| cx.replica.stub(slot, &key));
            stub.map_or(0, |(_, stub)| stub.value_len() as usize)
        }
        Some(Lookup::Ghost(_) | Lookup::Absent) | None => 0,
    }
}

/// Whether this node owns the key, and its replica may vote whatever it finds.
#[inline]
fn votes_on(cx: &Context, LocalRead { namespace, spec, ring, me, .. }: &LocalRead<'_>, hash: KeyHash) -> bool {
    let partition = hash.partition(ring.partitions());
    ring.is_among_first(partition, spec.copies, *me)
        && cx.state_of(*namespace, partition).votes(spec.strict)
        && cx.loss_at(*namespace, hash).is_none()
}
