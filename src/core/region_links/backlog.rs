//! The backlog of one namespace for one region: the keys with versions that the region has not confirmed.
//!
//! An item has no value. The sender reads the current entry, so the writes of one key join into one item. Only the
//! deltas of a large collection are kept, because they cannot be read back.
//!
//! Invariants: an item leaves only by a confirmation of its version or a newer one, or when its owner gives it up. Each
//! item is in a queue or in a batch that awaits its verdicts.

use crate::id::{KeyBytes, KeyHash};
use crate::region::RefusalCause;
use crate::time::{Mono, Wall};
use crate::value::join::covers;
use crate::value::{OwnedEntry, Version};
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::RangeInclusive;

/// The memory of an item beside its key, with its places in the maps.
const ITEM_BYTES: u64 = 192;
const _: () = assert!(size_of::<Item>() <= 128);
/// The memory of a write with deltas beside its value.
const DELTA_BYTES: u64 = 80;
/// An item keeps this many bytes of deltas. Beyond that the other region pulls the difference.
const DELTAS_BYTES_MAX: u64 = 256 << 10;
/// The ages of items are counted in steps of this many milliseconds.
const AGE_STEP_MS: u64 = 100;

/// What the sender does next with an item. When two items join, the later step stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Offers the entry for a purge: it is evicted here if the region has forgotten it.
    Probe,
    /// Offers the entry.
    Offer,
    /// Sends the entry.
    Send,
}

/// An item's place in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// Another owner should send the item first.
    pub(super) is_standby: bool,
    pub(super) due: Mono,
}

/// One key.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) key: KeyBytes,
    /// The newest unconfirmed version, and its expiry.
    pub(super) version: Version,
    pub(super) expires_at: Option<Wall>,
    /// The time of the oldest unconfirmed write.
    pub(super) since: Wall,
    pub(super) step: Step,
    /// Attempts that the region has answered with `Later`.
    pub(super) deferrals: u8,
    /// The last verdict was `Later`, with this cause if the region has refused the entry.
    deferred: Option<Option<RefusalCause>>,
    /// The region of the write may have only one copy of it.
    pub(super) is_lone: bool,
    /// A write has postponed its standby turn.
    is_postponed: bool,
    /// `None`: it is in a batch.
    turn: Option<Turn>,
    /// Writes that were not sent yet, oldest first.
    deltas: Vec<OwnedEntry>,
}

impl Item {
    pub(super) fn new(key: &[u8], version: Version, expires_at: Option<Wall>, since: Wall, step: Step) -> Self {
        Self {
            key: KeyBytes::from(key),
            version,
            expires_at,
            since,
            step,
            deferrals: 0,
            deferred: None,
            is_lone: false,
            is_postponed: false,
            turn: None,
            deltas: Vec::new(),
        }
    }

    /// The memory of an item without deltas.
    pub(super) fn bytes_for(key: &[u8]) -> u64 {
        ITEM_BYTES + key.len() as u64
    }

    pub(super) fn is_in_batch(&self) -> bool {
        self.turn.is_none()
    }
}

/// The memory of a write with deltas.
pub(super) fn bytes_of_deltas(write: &OwnedEntry) -> u64 {
    DELTA_BYTES + write.as_entry().body.len() as u64
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Boxed, so that a lookup reads few cache lines, and an insert moves few bytes.
    items: BTreeMap<KeyHash, Box<Item>>,
    queues: Queues,
    ages: Ages,
    /// The number of items for each `Item::deferred`.
    deferred: BTreeMap<Option<RefusalCause>, u64>,
    bytes: u64,
}

/// The number of items for each step of `Item::since`.
#[derive(Debug, Default)]
struct Ages(BTreeMap<u64, u32>);

impl Ages {
    fn add(&mut self, since: Wall) {
        *self.0.entry(since.0 / AGE_STEP_MS).or_default() += 1;
    }

    fn remove(&mut self, since: Wall) {
        if let btree_map::Entry::Occupied(mut count) = self.0.entry(since.0 / AGE_STEP_MS) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    fn set(&mut self, item: &mut Item, since: Wall) {
        if since != item.since {
            self.remove(std::mem::replace(&mut item.since, since));
            self.add(since);
        }
    }
}

/// The items that wait for their turn: first this owner's, then the standby ones.
#[derive(Debug, Default)]
struct Queues([BTreeSet<(Mono, KeyHash)>; 2]);

impl Queues {
    fn set_turn(&mut self, hash: KeyHash, item: &mut Item, turn: Turn) {
        if item.turn != Some(turn) {
            item.turn.replace(turn).into_iter().for_each(|before| self.remove(hash, before));
            self.0[usize::from(turn.is_standby)].insert((turn.due, hash));
        }
    }

    fn remove(&mut self, hash: KeyHash, turn: Turn) {
        self.0[usize::from(turn.is_standby)].remove(&(turn.due, hash));
    }
}

/// Returns whether the item had another verdict.
fn set_deferred(
    counts: &mut BTreeMap<Option<RefusalCause>, u64>,
    item: &mut Item,
    deferred: Option<Option<RefusalCause>>,
) -> bool {
    let before = std::mem::replace(&mut item.deferred, deferred);
    before.into_iter().for_each(|cause| *counts.entry(cause).or_default() -= 1);
    deferred.into_iter().for_each(|cause| *counts.entry(cause).or_default() += 1);
    before != deferred
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A time at or just before the oldest unconfirmed write.
    pub(super) fn oldest(&self) -> Option<Wall> {
        self.ages.0.first_key_value().map(|(step, _)| Wall(step * AGE_STEP_MS))
    }

    pub(super) fn get(&self, hash: KeyHash) -> Option<&Item> {
        self.items.get(&hash).map(Box::as_ref)
    }

    pub(super) fn range(&self, hashes: RangeInclusive<KeyHash>) -> impl Iterator<Item = (&KeyHash, &Item)> {
        self.items.range(hashes).map(|(hash, item)| (hash, &**item))
    }

    /// Joins `new` with the item of its key. Returns `false`, without a change, if another key has the same hash.
    pub(super) fn add(&mut self, hash: KeyHash, new: Item, turn: Turn) -> bool {
        let item = match self.items.entry(hash) {
            btree_map::Entry::Vacant(place) => {
                self.bytes += Item::bytes_for(&new.key);
                self.ages.add(new.since);
                place.insert(Box::new(new))
            }
            btree_map::Entry::Occupied(known) if known.get().key != new.key => return false,
            btree_map::Entry::Occupied(known) => {
                let item = known.into_mut();
                self.ages.set(item, item.since.min(new.since));
                if covers(new.version, item.version) {
                    (item.version, item.expires_at) = (new.version, new.expires_at);
                }
                // The step of an item in a batch is done, and its mark has crossed.
                item.is_lone = new.is_lone || item.is_lone && !item.is_in_batch();
                item.step =
                    if item.is_in_batch() { new.step.max(item.step.min(Step::Offer)) } else { new.step.max(item.step) };
                item
            }
        };
        self.queues.set_turn(hash, item, item.turn.map_or(turn, |before| before.min(turn)));
        true
    }

    /// Moves an earlier standby turn to `due`. This happens once for each item, so that a hot key still gets its turn.
    pub(super) fn postpone(&mut self, hash: KeyHash, due: Mono) {
        let Some(item) = self.items.get_mut(&hash).filter(|item| !item.is_postponed) else { return };
        if item.turn.is_some_and(|turn| turn.is_standby && turn.due < due) {
            item.is_postponed = true;
            self.queues.set_turn(hash, item, Turn { is_standby: true, due });
        }
    }

    /// No other node has stored a write of this key.
    pub(super) fn mark_lone(&mut self, hash: KeyHash) {
        self.items.get_mut(&hash).into_iter().for_each(|item| item.is_lone = true);
    }

    /// Keeps a write with deltas for the next batch. Too many of them are dropped.
    pub(super) fn add_deltas(&mut self, hash: KeyHash, write: OwnedEntry) {
        let Some(item) = self.items.get_mut(&hash) else { return };
        self.bytes += bytes_of_deltas(&write);
        item.deltas.push(write);
        // Summing the sizes at each write would take quadratic time.
        if item.deltas.len().is_power_of_two()
            && item.deltas.iter().map(bytes_of_deltas).sum::<u64>() > DELTAS_BYTES_MAX
        {
            self.take_deltas(hash);
        }
    }

    pub(super) fn take_deltas(&mut self, hash: KeyHash) -> Vec<OwnedEntry> {
        let deltas = self.items.get_mut(&hash).map(|item| std::mem::take(&mut item.deltas)).unwrap_or_default();
        self.bytes -= deltas.iter().map(bytes_of_deltas).sum::<u64>();
        deltas
    }

    /// When the first item of a queue is due.
    pub(super) fn next_due(&self, is_standby: bool) -> Option<Mono> {
        self.queues.0[usize::from(is_standby)].first().map(|(due, _)| *due)
    }

    /// Takes the first due item out of a queue. The caller puts it into a batch, schedules it, or removes it.
    pub(super) fn pop(&mut self, now: Mono, is_standby: bool) -> Option<KeyHash> {
        self.next_due(is_standby).filter(|due| *due <= now)?;
        let (_, hash) = self.queues.0[usize::from(is_standby)].pop_first()?;
        self.items.get_mut(&hash).expect("each queued item exists").turn = None;
        Some(hash)
    }

    /// Returns an item from a batch to a queue. An item that a later write has queued keeps its earlier turn.
    pub(super) fn schedule(&mut self, hash: KeyHash, turn: Turn, change: impl FnOnce(&mut Item)) {
        let Some(item) = self.items.get_mut(&hash) else { return };
        change(item);
        self.queues.set_turn(hash, item, item.turn.map_or(turn, |before| before.min(turn)));
    }

    /// Makes the next step of an item in a batch an offer. Returns `false` if it is queued or gone.
    pub(super) fn offer_again(&mut self, hash: KeyHash) -> bool {
        let Some(item) = self.items.get_mut(&hash).filter(|item| item.is_in_batch()) else { return false };
        item.step = item.step.min(Step::Offer);
        true
    }

    /// The region has answered `Later` for an item. Returns whether this cause is new for it.
    pub(super) fn defer(&mut self, hash: KeyHash, cause: Option<RefusalCause>) -> bool {
        self.items.get_mut(&hash).is_some_and(|item| set_deferred(&mut self.deferred, item, Some(cause)))
    }

    /// The number of items that the region has last deferred with this cause.
    pub(super) fn deferred(&self, cause: Option<RefusalCause>) -> u64 {
        self.deferred.get(&cause).copied().unwrap_or(0)
    }

    /// The region has confirmed `version`. An item of a newer version stays, and its oldest write is from `since` on.
    /// Its turn becomes `standby` if it waits for another owner, because that owner is still at work.
    pub(super) fn confirm(&mut self, hash: KeyHash, version: Version, since: Wall, standby: Mono) {
        let btree_map::Entry::Occupied(known) = self.items.entry(hash) else { return };
        if covers(version, known.get().version) {
            let mut item = known.remove();
            return self.forget(hash, &mut item);
        }
        let item = known.into_mut();
        self.ages.set(item, item.since.max(since));
        set_deferred(&mut self.deferred, item, None);
        if item.turn.is_some_and(|turn| turn.is_standby) {
            self.queues.set_turn(hash, item, Turn { is_standby: true, due: standby });
        }
    }

    pub(super) fn remove(&mut self, hash: KeyHash) {
        self.items.remove(&hash).into_iter().for_each(|mut item| self.forget(hash, &mut item));
    }

    /// Takes a removed item off the counts and its queue.
    fn forget(&mut self, hash: KeyHash, item: &mut Item) {
        set_deferred(&mut self.deferred, item, None);
        self.bytes -= Item::bytes_for(&item.key) + item.deltas.iter().map(bytes_of_deltas).sum::<u64>();
        self.ages.remove(item.since);
        item.turn.into_iter().for_each(|turn| self.queues.remove(hash, turn));
    }

    /// Drops up to `most` items. Freeing millions at once would hold up the shard.
    pub(super) fn shrink(&mut self, most: usize) {
        for _ in 0..most {
            let Some((&hash, _)) = self.items.first_key_value() else { return };
            self.remove(hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::ActorId, value::Hlc};

    const KEY: KeyHash = KeyHash(7);

    fn version(at: u64) -> Version {
        Version { hlc: Hlc(at), actor: ActorId(1) }
    }

    fn write(backlog: &mut Backlog, key: &[u8], at: u64) -> bool {
        let item = Item::new(key, version(at), None, Wall(at), Step::Send);
        backlog.add(KEY, item, Turn { is_standby: false, due: Mono(at) })
    }

    #[test]
    fn a_standby_turn_is_postponed_once() {
        let mut backlog = Backlog::default();
        let item = Item::new(b"k", version(1), None, Wall(1), Step::Offer);
        backlog.add(KEY, item, Turn { is_standby: true, due: Mono(2_000) });
        for (wanted, due) in [(1_000, 2_000), (2_400, 2_400), (2_800, 2_400)] {
            backlog.postpone(KEY, Mono(wanted));
            assert_eq!(backlog.next_due(true), Some(Mono(due)));
        }
    }

    #[test]
    fn a_write_during_a_batch_outlasts_the_confirmation_of_that_batch() {
        let mut backlog = Backlog::default();
        assert!(write(&mut backlog, b"k", 1_000) && write(&mut backlog, b"k", 2_000));
        assert!(!write(&mut backlog, b"another key with this hash", 2_500));
        assert_eq!((backlog.len(), backlog.oldest()), (1, Some(Wall(1_000))));
        assert_eq!((backlog.pop(Mono(999), false), backlog.pop(Mono(2_000), true)), (None, None));
        assert_eq!((backlog.pop(Mono(2_000), false), backlog.next_due(false)), (Some(KEY), None));
        write(&mut backlog, b"k", 3_000);
        backlog.confirm(KEY, version(2_000), Wall(2_000), Mono(0));
        assert_eq!((backlog.oldest(), backlog.next_due(false)), (Some(Wall(2_000)), Some(Mono(3_000))));
        backlog.confirm(KEY, version(3_000), Wall(3_000), Mono(0));
        assert_eq!((backlog.len(), backlog.bytes(), backlog.oldest(), backlog.next_due(false)), (0, 0, None, None));
    }
}
