//! The replica's side of requests: applies the writes of other coordinators, and answers their reads.
//!
//! Invariants:
//! - `Applied` means that the entry, or a newer one, is in memory now.
//! - A version that is not above the held *or forgotten* one is `Superseded`. So a slow clock cannot write below an
//!   evicted entry.
//! - A late write is refused if its tombstone may have been collected early.
//! - A message with a clock or layout out of bounds changes nothing.
//!
//! A replica asks no other node. The coordinator decides how its response counts (`coordinator::write_quorum`,
//! `coordinator::read_quorum`).

use super::Shard;
use crate::anti_entropy::REPAIR_ID;
use crate::clock::Skew;
use crate::durable::Durability;
use crate::id::{ActorId, NamespaceId, PartitionId, TransactionId};
use crate::namespace::Ack;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::replica::{Merged, Replica};
use crate::storage::{LocalCopy, NamespaceSlot, Put};
use crate::time::Now;
use crate::value::large::{Large, has_deltas};
use crate::value::{Body, Entry, Hlc, Kind, Version};
use crate::wire::peer::{Found, Header, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind};
use crate::wire::region::ImportForm;

impl Shard {
    /// Checks the clock, layout and namespace of a peer's request, and merges its clock.
    pub(crate) fn admit_peer(
        &mut self,
        now: Now,
        header: &Header,
        key: &KeyRef<'_>,
    ) -> Result<(NamespaceSlot, Ack), Refusal> {
        match self.replica.receive(header.hlc, now) {
            Ok(()) => {}
            Err(Skew::Ahead | Skew::Behind) => {
                self.stats.clock_refusals += 1;
                return Err(Refusal::ClockSkew);
            }
        }
        // `NotOwner` would tell a coordinator that a layout retired.
        let Some(oldest) = self.view.oldest() else { return Err(Refusal::StaleEpoch) };
        if header.layout.epoch < oldest.name().epoch.max(self.ownership.floor()) {
            self.stats.stale_epochs += 1;
            return Err(Refusal::StaleEpoch);
        }
        let rules = self.replica.live_rules(key.namespace);
        rules.map(|rules| (rules.slot, rules.ack)).ok_or(Refusal::NoSuchNamespace)
    }

    /// This node's state as a replica of the key.
    pub(crate) fn state_for(&self, key: &KeyRef<'_>) -> ReplicaState {
        self.state_in(key.namespace, key.hash.partition(self.config.partitions))
    }

    /// As `state_for`, of any key of `partition`.
    pub(crate) fn state_in(&self, namespace: NamespaceId, partition: PartitionId) -> ReplicaState {
        let Some(ring) = self.view.ring.as_ref() else { return ReplicaState::Fallback };
        let copies = self.replica.copies(namespace);
        let Some(me) = ring.index_of(self.view.me) else { return ReplicaState::Fallback };
        let (owners, other_layout) = self.view.owners(partition, copies);
        let owns = owners.contains(&me) || other_layout.contains(&me);
        if owns { self.state_with_disk(namespace, (copies, partition)) } else { ReplicaState::Fallback }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(crate) fn on_replicate(
        &mut self,
        now: Now,
        from: PeerShard,
        id: u64,
        header: &Header,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        fallback_for: Option<crate::id::NodeId>,
        kind: ReplicationKind,
        out: &mut dyn ShardOutbox,
    ) {
        // A node can be reached at another node's address, and asked to be its own fallback. It then acts as the owner.
        let fallback_for = fallback_for.filter(|target| *target != self.view.me);
        let import = if let ReplicationKind::Import { form, .. } = kind { Some(form) } else { None };
        let admitted = self.admit_peer(now, header, key);
        let ack = admitted.map_or(Ack::Mem, |(_, ack)| ack);
        let (mut state, mut outcome) = match admitted {
            Err(refusal) => (ReplicaState::Fallback, Replicated::Refused(refusal)),
            // A node with a lagging disk takes no more writes, not even in memory: they would have to be stored later.
            Ok(_)
                if ack.is_durable()
                    && self.config.disk
                    && self.replica.is_disk_behind(entry.body == Body::Tombstone) =>
            {
                self.stats.votes_not_stored += 1;
                (ReplicaState::Fallback, Replicated::Refused(Refusal::NotStored))
            }
            Ok((slot, _)) => match (fallback_for, self.state_for(key)) {
                (Some(_), _) if ack.is_durable() && !self.config.disk => {
                    (ReplicaState::Fallback, Replicated::Refused(Refusal::NoDisk))
                }
                (Some(_), _) if self.is_behind_horizon(key.namespace, entry.version.hlc, header.hlc) => {
                    (ReplicaState::Fallback, Replicated::Refused(Refusal::Outlived))
                }
                // A header alone does not keep a write.
                (Some(_), _) if entry.is_large() && !has_deltas(entry.value()) => {
                    (ReplicaState::Fallback, Replicated::Refused(Refusal::NoBase))
                }
                (Some(target), _) => {
                    let kept = self.keep_hint(now, target, key, entry);
                    let outcome = if kept { Replicated::Applied } else { Replicated::Refused(Refusal::OutOfMemory) };
                    (ReplicaState::Fallback, outcome)
                }
                (None, ReplicaState::Fallback) => (ReplicaState::Fallback, Replicated::Refused(Refusal::NotOwner)),
                (None, state) if kind == ReplicationKind::Patch => {
                    let patched = self.replica.patched(slot, key, entry);
                    let outcome =
                        patched.map(|patched| self.apply_sent(now, slot, key, &patched.as_entry(), Some(header.hlc)));
                    (state, outcome.unwrap_or(Replicated::Refused(Refusal::NoBase)))
                }
                (None, state) if import.is_some() => {
                    let form = import.unwrap_or(ImportForm::Entry);
                    let outcome = self.apply_import(now, from.node, slot, key, (form, entry), header.hlc);
                    if !self.replica.has_exports() {
                        self.replica.note_if_newer(slot, key, entry.version);
                    }
                    (state, outcome)
                }
                (None, state) => {
                    let refused = self.refuse_hint(now, kind, entry);
                    // Hints and read repairs carry an entry that is older than their message.
                    let sent_at = (kind == ReplicationKind::Client || id == REPAIR_ID).then_some(header.hlc);
                    let outcome = refused.unwrap_or_else(|| self.apply_sent(now, slot, key, entry, sent_at));
                    if (kind, outcome) == (ReplicationKind::Repair { popular: true }, Replicated::Applied) {
                        self.replica.credit(slot, key);
                    }
                    (state, outcome)
                }
            },
        };
        if outcome == Replicated::Refused(Refusal::Pulling) {
            let is_write = matches!(kind, ReplicationKind::Client | ReplicationKind::Patch);
            let is_behind = |slot| self.replica.is_behind(slot, key, entry);
            match import {
                None => self.pulls.suggest(
                    key,
                    from.node,
                    is_write && self.replica.slot(key.namespace).is_some_and(is_behind),
                ),
                Some(ImportForm::PullingEntry) => self.pulls.route(key, from),
                Some(_) => {}
            }
            let write = PeerMessage::Replicate { id, header: *header, key: *key, entry: *entry, fallback_for, kind };
            if (is_write || import.is_some()) && !self.wait_for_pull(from, key, &write) {
                outcome = Replicated::Refused(Refusal::Overloaded);
            } else if kind == ReplicationKind::Hint && self.pulls.gives_up_hint(now.mono, key.hash, entry.version) {
                outcome = Replicated::Refused(Refusal::Outlived);
            }
        } else if self.locks.contains(key.hash)
            && fallback_for.is_none()
            && import.is_none()
            && outcome != Replicated::Refused(Refusal::NoBase)
        {
            self.locks.on_written(key.hash, entry.version);
        }
        let is_late = matches!(kind, ReplicationKind::Repair { .. } | ReplicationKind::Hint);
        if fallback_for.is_none() && is_late && self.has_room_to_note(&outcome) {
            let partition = key.hash.partition(self.config.partitions);
            let bytes = key.key.len() + entry.body.len();
            self.anti_entropy.on_arrived(now.mono, (from, partition), key.namespace, kind, bytes, &outcome);
        }
        // No request waits for the answer to a repair.
        if ack.is_durable() && id != REPAIR_ID && !matches!(outcome, Replicated::Refused(_)) {
            let durability = match fallback_for {
                Some(target) => self.hint_durability(ack, target, key, out),
                None => self.entry_durability(ack, key, out),
            };
            match durability {
                Durability::Now => {}
                Durability::After(ticket) => {
                    return self.park_reply(ticket, key, from, id, state, outcome);
                }
                Durability::Never(refusal) => {
                    (state, outcome) = (ReplicaState::Fallback, Replicated::Refused(refusal));
                }
            }
        }
        self.stats.replica_writes += u64::from(outcome == Replicated::Applied);
        let hlc = self.replica.reading(now);
        out.send(from, &PeerMessage::Replicated { id, hlc, state, outcome });
    }

    /// Joins an entry with the held one. Refuses versions that are not above the forgotten ones.
    pub(crate) fn apply(&mut self, now: Now, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> Replicated {
        self.apply_sent(now, slot, key, entry, None)
    }

    /// As `apply`. `sent_at` is the sender's clock, if this was the sender's current entry then.
    pub(super) fn apply_sent(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        sent_at: Option<Hlc>,
    ) -> Replicated {
        // No newer write exists. If the entry is live, anti-entropy brings it.
        if self.replica.may_be_collected(slot, key, entry.version, sent_at) {
            return Replicated::Refused(Refusal::Outlived);
        }
        let watermark = self.ownership.tombstone_watermark(key.hash.partition(self.config.partitions), key.namespace);
        if let Some(version) = self.replica.may_have_forgotten(slot, key, entry.version, watermark) {
            return Replicated::Superseded { version, hold_until: None };
        }
        let Some(put) = self.merge_entry(now, slot, key, entry) else {
            // The held copy has a later mutation than this string or tombstone. With a new version it needs no join.
            let held = self.replica.held(slot, key).filter(|_| Kind::of_value(entry.value()).is_none());
            return held.map_or(Replicated::Refused(Refusal::Pulling), |held| Replicated::Superseded {
                version: held.version,
                hold_until: None,
            });
        };
        match put {
            Put::Applied { .. } => Replicated::Applied,
            Put::Superseded { version, hold_until } => Replicated::Superseded { version, hold_until },
            // The rejection is no vote. But older entries must no longer be served, and this one must not be sent again
            // in every round.
            Put::TooLarge if self.replica.evict_on_arrival(slot, key.hash, entry) => {
                Replicated::Refused(Refusal::TooLarge)
            }
            Put::OutOfMemory | Put::TooLarge => Replicated::Refused(Refusal::OutOfMemory),
        }
    }

    /// Merges an entry from another node with the local one, and stores the result. `None`: that takes a pull, which
    /// has been started if possible.
    #[inline]
    pub(crate) fn merge_entry(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
    ) -> Option<Put> {
        let unmarked = self.replica.without_retired_marks(slot, entry.value());
        let entry = &entry.with_value(unmarked.as_deref());
        if entry.is_large() || self.replica.large(slot, key).is_some() {
            return self.merge_large(now, slot, key, entry, None);
        }
        Some(self.merge_by_value(now, slot, key, entry))
    }

    /// As `merge_entry`, if either copy is large. `elements` is the arriving copy, if it is here.
    pub(crate) fn merge_large(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        elements: Option<Large>,
    ) -> Option<Put> {
        let join = match self.merge_now(now, slot, key, entry, elements) {
            Merged::Done { put, .. } => return Some(put),
            Merged::Running(join) => Some(join),
            Merged::ByHeaders | Merged::NeedsPull => None,
        };
        self.start_pull(now, slot, key, entry, join);
        None
    }

    /// As `merge_large`, but starts no pull.
    pub(crate) fn merge_now(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        elements: Option<Large>,
    ) -> Merged {
        match self.merging(slot, key, |replica| replica.merge_large(now, slot, key, entry, elements)) {
            Merged::ByHeaders => {
                Merged::Done { put: self.merge_by_value(now, slot, key, &entry.without_deltas()), is_new: false }
            }
            merged => merged,
        }
    }

    /// Runs `merge`, which may replace the entry of a large collection, with the steps that `merge_by_value` has.
    pub(crate) fn merging(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        merge: impl FnOnce(&mut Replica) -> Merged,
    ) -> Merged {
        self.keep_displaced(slot, key, Version { hlc: Hlc(u64::MAX), actor: ActorId(u64::MAX) });
        self.replica.lend_cache_reserve(self.anti_entropy.readiness().len() > 0);
        let merged = merge(&mut self.replica);
        self.replica.lend_cache_reserve(false);
        if let Merged::Done { is_new: true, .. } = merged {
            self.mark_urgent(key.hash);
        }
        merged
    }

    /// As `merge_entry`, if the two values are enough for it.
    fn merge_by_value(&mut self, now: Now, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> Put {
        let joining = self.replica.join(now, slot, key, entry);
        // A write in flight here may yet get a version above the entry that replaces it.
        self.keep_displaced(slot, key, joining.as_entry().version);
        if joining.is_merged {
            self.mark_urgent(key.hash);
        }
        // A copy that resyncs must get all that its peers hold, or it never becomes ready.
        self.replica.lend_cache_reserve(self.anti_entropy.readiness().len() > 0);
        let put = self.replica.take(now, slot, key, &joining);
        self.replica.lend_cache_reserve(false);
        put
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(crate) fn on_read(
        &mut self,
        now: Now,
        from: PeerShard,
        id: u64,
        header: &Header,
        key: &KeyRef<'_>,
        full: bool,
        decides: bool,
        lock: Option<(TransactionId, u32)>,
        out: &mut dyn ShardOutbox,
    ) {
        self.stats.replica_reads += 1;
        let admitted = self.admit_peer(now, header, key);
        let (state, loss) = (self.state_for(key), self.loss_at(key.namespace, key.hash));
        let hlc = self.replica.reading(now);
        let found = match admitted {
            Err(refusal) => Found::Refused(refusal),
            Ok(_) if decides && !self.yield_decision(now, from.node, key) => Found::Refused(Refusal::Undecided),
            Ok(_) if lock.is_some_and(|(id, lease_ms)| !self.lock_for_peer(now, from.node, key, id, lease_ms)) => {
                Found::Refused(Refusal::Overloaded)
            }
            Ok((slot, _)) => {
                let own = match full {
                    true => self.replica.read(self.hints.store(), slot, key).found,
                    false => self.replica.read_version(self.hints.store(), slot, key),
                };
                match own {
                    LocalCopy::Entry(entry) if full => Found::Entry(entry),
                    LocalCopy::Entry(entry) => Found::Digest { version: entry.version },
                    LocalCopy::Cold(version) => Found::Cold { version },
                    LocalCopy::Absent { forgotten } => Found::Absent { forgotten },
                }
            }
        };
        let found = match (found, loss) {
            (Found::Absent { .. }, Some(loss)) => Found::Refused(loss.refusal()),
            (found, _) => found,
        };
        let was_read = !matches!(found, Found::Refused(_));
        out.send(from, &PeerMessage::ReadReply { id, hlc, state, found });
        if was_read {
            self.replica.sample_use(key.hash);
        }
    }
}
