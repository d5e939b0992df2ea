//! Stores the entries that come from elsewhere: from a peer, from the result of a read, or from the disk.
//!
//! Every source obeys the flush timestamp. They differ in the other limits at or below which they are refused:
//!
//! | the entry is | it enters at | ghost, eviction and tombstone watermarks | collection watermark |
//! |---|---|---|---|
//! | a write, patch, repair or import | `accept`, as `Current` | yes | if it was sent before that rose |
//! | a hint, read repair or result of a read | `accept`, as `Delayed` | yes | yes |
//! | in a handback | `accept`, as `Delayed`, if `acceptor` finds that safe | yes | yes |
//! | in a range transfer | `merge_entry` | `transfer` checks the tombstone watermark | no |
//! | the result of a pull | `merge_now`, `merging` | `pull` checks whether that has risen | as `Current` |
//! | a record on the disk | `merge_entry`, `merge_large` | no | no |
//!
//! Invariants:
//! - `Applied` means that the entry, or a newer one, is in memory now.
//! - A version that is not above the held *or forgotten* one is `Superseded`. So a slow clock cannot write below an
//!   evicted entry.
//! - A late write is refused if its tombstone may have been collected early.
//! - A message with a clock or layout out of bounds changes nothing.

use super::Context;
use super::ledger::Account;
use super::open_writes;
use crate::id::ActorId;
use crate::replica::{Merged, NamespaceRules, Replica};
use crate::storage::{NamespaceSlot, Put, Reserve};
use crate::time::Now;
use crate::value::crdt::size_without_runs;
use crate::value::large::Large;
use crate::value::{Entry, Hlc, Kind, OwnedEntry, Version};
use crate::wire::peer::{Header, KeyRef, Refusal, Replicated};

/// How old an entry may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// It was its sender's current entry at this reading of the sender's clock.
    Current(Hlc),
    /// It may be older than its message.
    Delayed,
    /// As `Current`, for the effect of a committed attempt. It may use the cache reserve.
    Commit(Hlc),
}

impl Context {
    /// Checks the clock, layout and namespace of a peer's request, and merges its clock.
    #[inline]
    pub(crate) fn admit_peer(&mut self, header: &Header, key: &KeyRef<'_>) -> Result<NamespaceRules, Refusal> {
        if self.replica.receive(header.hlc, self.now).is_err() {
            self.count_clock_refusal(header.hlc);
            return Err(Refusal::ClockSkew);
        }
        // `NotOwner` would tell a coordinator that a layout retired.
        let Some(oldest) = self.routes.oldest() else { return Err(Refusal::StaleEpoch) };
        if header.layout.epoch < oldest.epoch.max(self.ownership.floor()) {
            self.stats.stale_epochs += 1;
            return Err(Refusal::StaleEpoch);
        }
        self.replica.live_rules(key.namespace).copied().ok_or(Refusal::NoSuchNamespace)
    }

    /// As `admit_peer`, for a pull. A withdrawn node still serves the pulls that its handback causes.
    pub(crate) fn admit_pull(&mut self, header: &Header, key: &KeyRef<'_>) -> Result<NamespaceRules, Refusal> {
        match self.admit_peer(header, key) {
            Err(Refusal::StaleEpoch) if self.view.absence.handback.is_some() => {
                self.replica.live_rules(key.namespace).copied().ok_or(Refusal::NoSuchNamespace)
            }
            admitted => admitted,
        }
    }

    /// Counts a message that was refused for its clock. A starting peer has none yet, which is no fault.
    #[cold]
    pub(crate) fn count_clock_refusal(&mut self, theirs: Hlc) {
        self.stats.clock_refusals += u64::from(theirs != Hlc::UNKNOWN);
    }

    /// Joins an entry with the held one. Refuses versions that are not above the forgotten ones.
    pub(crate) fn accept(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        source: Source,
    ) -> Replicated {
        let sent_at =
            if let Source::Current(sent_at) | Source::Commit(sent_at) = source { Some(sent_at) } else { None };
        // No newer write exists. If the entry is live, anti-entropy brings it.
        if self.replica.may_be_collected(slot, key, entry.version, sent_at) {
            return Replicated::Refused(Refusal::Outlived);
        }
        // The usual case takes one lookup. A write in flight may need a copy of the held entry.
        if self.open_writes.of(key.hash).next().is_none() && self.replica.replace_older(self.now, slot, key, entry) {
            return Replicated::Applied;
        }
        let watermark = self.ownership.tombstone_watermark(key.hash.partition(self.config.partitions), key.namespace);
        if let Some(version) =
            self.replica.may_have_forgotten(slot, key, (entry.version, entry.is_lasting()), watermark)
        {
            return Replicated::superseded(version, None);
        }
        let reserve = if matches!(source, Source::Commit(_)) { Reserve::Use } else { Reserve::Half };
        let Some(put) = self.merge_entry(slot, key, entry, reserve) else {
            // The held copy has a later mutation than this string or tombstone. With a new version it needs no join.
            let held = self.replica.held(slot, key).filter(|_| Kind::of_value(entry.value()).is_none());
            return held
                .map_or(Replicated::Refused(Refusal::Pulling), |held| Replicated::superseded(held.version, None));
        };
        match put {
            Put::Applied { .. } => Replicated::Applied,
            Put::Superseded { version, hold_until } => Replicated::superseded(version, hold_until),
            // The rejection is no vote. But older entries must no longer be served, and this one must not be sent again
            // in every round.
            Put::TooLarge if self.replica.evict_on_arrival(slot, key.hash, entry) => {
                Replicated::Refused(Refusal::TooLarge)
            }
            Put::OutOfMemory(_) if matches!(source, Source::Current(_)) && self.is_removal(slot, key, entry) => {
                self.accept(slot, key, entry, Source::Commit(sent_at.unwrap_or_default()))
            }
            Put::OutOfMemory(_) | Put::TooLarge => Replicated::Refused(Refusal::OutOfMemory),
        }
    }

    /// Whether a typed entry is smaller than the held one, apart from its runs. It may use the reserve for those.
    #[cold]
    fn is_removal(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        let is_larger = |held: Entry<'_>| size_without_runs(held.value()) > size_without_runs(entry.value());
        Kind::of_value(entry.value()).is_some() && self.replica.held(slot, key).is_some_and(is_larger)
    }

    /// Merges an entry from another node with the local one, and stores the result. `None`: that takes a pull, which
    /// has been started if possible.
    #[inline]
    pub(crate) fn merge_entry(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        reserve: Reserve,
    ) -> Option<Put> {
        if let Some(version) = self.replica.outdates_ghost(slot, key, entry) {
            return Some(Put::Superseded { version, hold_until: None });
        }
        let unmarked = self.replica.without_retired_marks(slot, entry.value());
        let entry = &entry.with_value(unmarked.as_deref());
        if entry.is_large() || self.replica.large(slot, key).is_some() {
            return self.merge_large(slot, key, entry, None, reserve);
        }
        Some(self.merge_by_value(slot, key, entry, reserve))
    }

    /// As `merge_entry`, if either copy is large. `elements` is the arriving copy, if it is here.
    pub(crate) fn merge_large(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        elements: Option<Large>,
        reserve: Reserve,
    ) -> Option<Put> {
        let join = match self.merge_now(slot, key, entry, elements, reserve) {
            Merged::Done { put, .. } => return Some(put),
            Merged::Running(join) => Some(join),
            Merged::ByHeaders | Merged::NeedsPull => None,
        };
        self.start_pull(slot, key, entry, join);
        None
    }

    /// As `merge_large`, but starts no pull.
    pub(crate) fn merge_now(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        elements: Option<Large>,
        reserve: Reserve,
    ) -> Merged {
        let reserve = self.reserve_for_merge(reserve);
        match self.merging(slot, key, |replica, now| replica.merge_large(now, slot, key, entry, elements, reserve)) {
            Merged::ByHeaders => {
                Merged::Done { put: self.merge_by_value(slot, key, &entry.without_deltas(), reserve), is_new: false }
            }
            merged => merged,
        }
    }

    /// Runs `merge`, which may replace the entry of a large collection, with the steps that `merge_by_value` has.
    pub(crate) fn merging(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        merge: impl FnOnce(&mut Replica, Now) -> Merged,
    ) -> Merged {
        self.keep_displaced(slot, key, Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) });
        let merged = merge(&mut self.replica, self.now);
        if let Merged::Done { is_new: true, .. } = merged {
            self.on_merged(key);
        }
        merged
    }

    /// As `merge_entry`, if the two values are enough for it.
    fn merge_by_value(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>, reserve: Reserve) -> Put {
        let joining = self.replica.join(self.now, slot, key, entry);
        // A write in flight here may yet get a version above the entry that replaces it.
        self.keep_displaced(slot, key, joining.as_entry().version);
        if joining.is_merged {
            self.on_merged(key);
        }
        let reserve = self.reserve_for_merge(reserve);
        self.replica.take(self.now, slot, key, &joining, reserve)
    }

    /// A copy that resyncs must get all that its peers hold, or it never becomes ready. So it may use the reserve.
    #[inline]
    pub(crate) fn reserve_for_merge(&self, asked: Reserve) -> Reserve {
        if self.readiness.len() > 0 { Reserve::Use } else { asked }
    }

    /// Concurrent values of `key` were merged. Within one region that follows a fault, in which an owner may have
    /// missed one of them. Between regions it needs no fault, and each owner gets both values.
    fn on_merged(&mut self, key: &KeyRef<'_>) {
        if !self.replica.rules(key.namespace).is_some_and(|rules| rules.is_linked) {
            self.mark_urgent(key.hash);
        }
    }

    /// A peer's entry of `version` is about to replace the held one. If the held entry is a write in flight, that write
    /// keeps a copy. It may have begun after the peer's was acknowledged, and then needs a higher version.
    #[inline]
    fn keep_displaced(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, version: Version) {
        if !self.open_writes.may_have(key.hash) {
            return;
        }
        let Some(held) = self.replica.displaced_by(slot, key, version) else { return };
        if !self.open_writes.needs_copy(key.hash, held.version) {
            return;
        }
        let held = OwnedEntry::from(&held);
        let bytes = open_writes::bytes_of(Some(&held));
        if self.may_buffer(bytes) && self.open_writes.keep(key.hash, held) {
            self.ledger.add(Account::RequestHeap, bytes);
        }
    }
}
