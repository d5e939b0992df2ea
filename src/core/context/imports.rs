//! Applies the entries of other regions to the local copy (region_links/README.md).

use super::incomplete::Loss;
use super::{Context, Source};
use crate::id::ActorId;
use crate::limits::REPAIR_END_MARGIN;
use crate::storage::{Lookup, NamespaceSlot};
use crate::time::Wall;
use crate::value::join::{covers, wins};
use crate::value::{Body, Entry, Hlc, Kind, Version};
use crate::wire::peer::{KeyRef, Refusal, Replicated};
use crate::wire::region::ImportForm;

impl Context {
    /// Applies an item of another region at an owner. `Applied` means that it has changed this copy.
    pub(crate) fn apply_import(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        (form, entry): (ImportForm, &Entry<'_>),
        sent_at: Hlc,
    ) -> Replicated {
        let unchanged = Replicated::superseded(entry.version, None);
        if self.replica.is_void(key.namespace, entry.version) {
            return unchanged;
        }
        let (cold, stub) = self.replica.stub(slot, key).unzip();
        let held = self.replica.held(slot, key).or(cold);
        // The import would overwrite a stored record that did not fit into memory.
        if held.is_none() && self.loss_at(key.namespace, key.hash) == Some(Loss::Memory) {
            return Replicated::Refused(Refusal::OutOfMemory);
        }
        // A typed value may lack the mutations of an older version.
        let may_merge =
            stub.is_some_and(|stub| stub.is_typed) || held.is_some_and(|held| Kind::of_value(held.value()).is_some());
        let known = held.map(|held| (held.version, held.hold_until));
        let watermark = self.ownership.tombstone_watermark(key.hash.partition(self.config.partitions), key.namespace);
        let ghost = match self.replica.peek(slot, key.hash, key.key) {
            Lookup::Ghost(version) => Some(version),
            Lookup::Found(_) | Lookup::Cold(_) | Lookup::Absent => None,
        };
        let is_forgotten = ghost.is_some_and(|ghost| wins(ghost, entry.version))
            || self.replica.may_have_forgotten(slot, key, (entry.version, entry.is_lasting()), watermark).is_some();
        let is_covered = known.is_some_and(|(version, _)| covers(version, entry.version));
        let end = entry.expires_at.map(|at| at.max(entry.hold_until.unwrap_or_default()));
        // A ghost shows that a newer write has replaced the entry. A watermark may be the version of another key.
        let is_below_watermark = is_forgotten
            && ghost.is_none_or(|ghost| wins(entry.version, ghost))
            && form != ImportForm::Invalidation
            && entry.is_live(self.wall());
        let rules = self.replica.rules(key.namespace).copied();
        // Under volatile eviction, a ghost can replace only an entry that ends by itself.
        let needs_lasting_ghost = rules.is_some_and(|rules| rules.evicts_volatile)
            && self.replica.record(slot, key).or(cold).is_some_and(|held| held.is_lasting());
        // The other region has not seen this typed value without an expiry, so a merge might have kept it.
        let is_kept = may_merge && held.is_some_and(|held| rules.is_some_and(|rules| !rules.may_evict(&held)));
        let may_evict = rules.is_some_and(|rules| rules.may_evict(entry)) && !is_kept;
        match form {
            _ if is_below_watermark => Replicated::Refused(Refusal::BelowWatermark),
            // This copy would drop the entry before the other region confirms its echo, and that region would do the
            // same. So they would exchange it forever. It replaces nothing here.
            _ if known.is_none() && end.is_some_and(|end| end < self.wall() - REPAIR_END_MARGIN) => unchanged,
            ImportForm::Offer => match known {
                Some((version, hold_until)) if version == entry.version && hold_until >= entry.hold_until => unchanged,
                Some((version, _)) if wins(version, entry.version) && !may_merge => unchanged,
                None if ghost == Some(entry.version) && is_forgotten => unchanged,
                None if is_forgotten => Replicated::Refused(Refusal::Outlived),
                _ => Replicated::Refused(Refusal::NoBase),
            },
            ImportForm::Invalidation if is_covered || is_forgotten || ghost == Some(entry.version) => unchanged,
            ImportForm::Invalidation if may_evict && needs_lasting_ghost => {
                let ghost = Entry { hold_until: Some(Wall(u64::MAX)), body: Body::Tombstone, ..*entry };
                self.accept(slot, key, &ghost, Source::Delayed)
            }
            ImportForm::Invalidation if may_evict => {
                let is_evicted = self.replica.invalidate(slot, key, entry);
                if is_evicted { Replicated::Applied } else { Replicated::Refused(Refusal::Overloaded) }
            }
            // The other region evicts the entry, and this one may not. A tombstone would clear the elements of a typed
            // value everywhere, so only a string is deleted.
            ImportForm::Invalidation if may_merge => Replicated::Refused(Refusal::NotEvictable),
            ImportForm::Invalidation if known.is_none() => unchanged,
            ImportForm::Invalidation => {
                let version = Version { actor: ActorId(entry.version.actor.0.saturating_sub(1)), ..entry.version };
                self.accept(
                    slot,
                    key,
                    &Entry { version, expires_at: None, hold_until: None, body: Body::Tombstone },
                    Source::Delayed,
                )
            }
            // The expiry of an older copy must not clear a typed value that has been given a later one.
            _ if entry.body == Body::Tombstone && entry.expires_at.is_some() && is_covered && may_merge => unchanged,
            ImportForm::Entry | ImportForm::PullingEntry => {
                match self.accept(slot, key, entry, Source::Current(sent_at)) {
                    Replicated::Applied if !self.replica.has_exports() => unchanged,
                    Replicated::Superseded { .. } if self.replica.has_exports() => Replicated::Applied,
                    outcome => outcome,
                }
            }
        }
    }
}
