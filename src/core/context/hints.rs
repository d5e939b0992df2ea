//! Keeps writes as hints for other nodes, and the promise of early collection about them. `handoff` replays the hints.

use super::Context;
use crate::config::ShardConfig;
use crate::hints::{HintRefused, HintStore};
use crate::id::{NamespaceId, NodeId};
use crate::limits;
use crate::storage::{CollectionWatermark, NamespaceSlot};
use crate::value::join::{merged, newer_first};
use crate::value::large::{Plan, has_deltas};
use crate::value::{Entry, Hlc, Joined, Kind, OwnedEntry, Version, join};
use crate::wire::peer::{KeyRef, ReplicaState};
use std::time::Duration;

/// Hints may take the memory limit divided by this.
const HINTS_SHARE: u64 = 20;
/// The most bytes of deltas in one hint. Each write copies them.
const HINT_DELTAS_BYTES_MAX: usize = 256 << 10;
/// A horizon is so far behind the clock that every write below it is acknowledged or has timed out.
const HORIZON_LAG: Duration = limits::WRITE_TIMEOUT.saturating_add(limits::CLOCK_OFFSET_MAX);

pub(super) fn new_store(config: &ShardConfig) -> HintStore {
    let mut store = HintStore::new(config.memory / HINTS_SHARE);
    if config.disk {
        store.note_changes();
    }
    store
}

impl Context {
    /// Stores `entry` as a hint for `target`. Returns whether it fits into the hint store and into memory.
    pub(crate) fn keep_hint(&mut self, target: NodeId, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        let wall = self.wall();
        let held = self.hints.find_for(target, key.namespace, key.hash, key.key).map(OwnedEntry::as_entry);
        let joined = match held {
            Some(held) if held.is_large() || entry.is_large() => {
                let Ok(joined) = large_hint(&held, entry) else { return false };
                joined
            }
            Some(held) if Kind::of_value(entry.value()).is_some() => {
                merged(&held, entry, join(&held, entry)).and_then(|joined| self.replica.stamp_join(self.now, joined))
            }
            Some(_) | None => None,
        };
        let entry = &joined.as_ref().map_or(*entry, OwnedEntry::as_entry);
        // The namespace was flushed or deleted while the request ran: every node would refuse the hint.
        let kept = !self.replica.is_void(key.namespace, entry.version)
            && self.make_room_for(HintStore::cost(key.key, entry))
            && self.hints.store(wall, target, key.namespace, key.hash, key.key, entry).is_ok();
        self.stats.hints_stored += u64::from(kept);
        kept
    }

    /// Keeps the elements for the hints of a large collection, if a transition may take the local copy away.
    pub(crate) fn keep_hinted_elements(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>) {
        let may_leave = self.view.other_layout.is_some() || self.state_for(key) == ReplicaState::Fallback;
        if may_leave && let Some((header, elements)) = self.replica.held(slot, key).zip(self.replica.large(slot, key)) {
            self.snapshots.hinted.keep(key, OwnedEntry::from(&header), elements.clone());
        }
    }

    /// This shard's hint horizon. From now on it keeps no hint from a late message below it.
    pub(crate) fn promise_horizon(&mut self) -> Hlc {
        let at = self.replica.reading(self.now);
        // The only member of a mesh has no writes in flight to other nodes.
        let settled = if self.view.members.len() == 1 { at } else { Hlc::at(self.wall() - HORIZON_LAG) };
        let oldest = self.hints.oldest(|namespace| self.never_evicts(namespace));
        let below = oldest.map_or(settled, |oldest| oldest.hlc.min(settled));
        self.horizon.raise(CollectionWatermark { below, at });
        below
    }

    /// Whether a hint from a message with the clock `sent_at` would break a horizon that this shard promised.
    pub(crate) fn is_behind_horizon(&self, namespace: NamespaceId, version: Hlc, sent_at: Hlc) -> bool {
        self.horizon.covers(version, Some(sent_at)) && self.never_evicts(namespace)
    }

    fn never_evicts(&self, namespace: NamespaceId) -> bool {
        self.replica.rules(namespace).is_some_and(|rules| !rules.evictable)
    }
}

/// The hint that replaces `held` if either entry is large; `Ok(None)`: the newer of the two serves as it is.
///
/// A fallback has no B-tree, so its hint is the series of deltas since the owner was lost.
///
/// # Errors
/// One hint cannot keep both writes.
fn large_hint(held: &Entry<'_>, new: &Entry<'_>) -> Result<Option<OwnedEntry>, HintRefused> {
    if join(held, new) != Joined::Newer {
        return Err(HintRefused);
    }
    if held.version == new.version {
        return Ok(None);
    }
    let (newer, older) = newer_first(new, held, |entry| entry.version);
    let is_replaced =
        || Plan::new(Some(older), newer, Version::ZERO).sides.is_none_or(|(older, _)| !older.has_elements);
    if !has_deltas(newer.value()) || older.is_large() && !has_deltas(older.value()) || is_replaced() {
        return Ok(None);
    }
    let deltas = [newer.value(), older.value()].concat();
    if newer.version != new.version || !older.is_large() || deltas.len() > HINT_DELTAS_BYTES_MAX {
        return Err(HintRefused);
    }
    Ok(Some(OwnedEntry { value: Some(deltas.into()), ..OwnedEntry::from(new) }))
}
