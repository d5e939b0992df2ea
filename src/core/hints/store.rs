//! The hint store: writes kept for unreachable owners (handoff/README.md).
//!
//! A hint is an entry under `(target, namespace, key)`. Another version for the same target and key is merged with it,
//! so the order of arrival does not matter. The store is bounded for each target and in total, and drops hints older
//! than `HINT_AGE_MAX`. A hint may have counted as an acknowledgement, so none is ever evicted. A node with a full
//! store rejects the write instead. Sloppy reads look hints up by key, whatever their target.
//!
//! Invariants:
//! - `bytes` is the sum of all hints in the maps.
//! - No target holds more than `HINT_BYTES_MAX`, and all together no more than the budget given at creation.
//! - An expiry is absolute, and is copied unchanged.

use crate::{
    id::{KeyHash, NamespaceId, NodeId},
    limits::{EXPIRY_GRACE, HINT_AGE_MAX, HINT_BYTES_MAX},
    rng::SeededMap,
    time::Wall,
    value::{
        Body, Entry, OwnedEntry, Version,
        join::{covers, newest, wins},
    },
    wire::peer::KeyRef,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

/// Bytes of a hint beside key and value: its share of both maps, a generous estimate.
const HINT_OVERHEAD: u64 = 224;

/// The hint was not stored, so the write must not be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintRefused;

/// The key of a hint. The hash comes first, so that lookups compare one integer. The bytes decide collisions.
pub(crate) type HintKey = (KeyHash, NamespaceId, Box<[u8]>);

/// All hints of a shard.
#[derive(Debug, Default)]
pub struct HintStore {
    targets: BTreeMap<NodeId, Target>,
    /// The newest version among the hints of each key hash. While a node is down every read looks for a hint, and
    /// nearly always its own copy is as new. This map says so without a search in the targets' trees.
    newest: SeededMap<KeyHash, Version>,
    bytes: u64,
    bytes_max: u64,
    dropped: u64,
    /// The hints that changed since `take_changes`. `None`: changes are not recorded.
    changes: Option<Vec<(NodeId, HintKey)>>,
}

#[derive(Debug, Default)]
struct Target {
    hints: BTreeMap<HintKey, OwnedEntry>,
    bytes: u64,
}

/// Whether a hint is too old to be delivered: the tombstone of a later delete may be gone.
pub(crate) fn is_dead(entry: &Entry<'_>, wall: Wall) -> bool {
    entry.version.hlc.wall() + HINT_AGE_MAX < wall
}

/// Whether the hint's entry expired so long ago that every replica has dropped it.
pub(crate) fn is_over(entry: &Entry<'_>, wall: Wall) -> bool {
    entry.expires_at.is_some_and(|at| at.max(entry.hold_until.unwrap_or_default()) + EXPIRY_GRACE <= wall)
}

fn cost(key: &[u8], value_bytes: usize) -> u64 {
    HINT_OVERHEAD + key.len() as u64 + value_bytes as u64
}

fn cost_owned(key: &[u8], entry: &OwnedEntry) -> u64 {
    cost(key, entry.value.as_ref().map_or(0, |value| value.len()))
}

impl HintStore {
    /// An empty store that holds at most `bytes_max`, all targets together.
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Starts to record which hints change, for the disk.
    pub(crate) fn note_changes(&mut self) {
        self.changes = Some(Vec::new());
    }

    /// The hints that changed, in order. Some may appear twice.
    pub(crate) fn take_changes(&mut self) -> Vec<(NodeId, HintKey)> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Whether there is nothing to take.
    #[inline]
    pub(crate) fn is_unchanged(&self) -> bool {
        self.changes.as_ref().is_none_or(Vec::is_empty)
    }

    /// Runs `change` without recording it, because its hints are on disk already.
    pub(crate) fn quietly<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let changes = self.changes.take();
        let done = change(self);
        self.changes = changes;
        done
    }

    /// Bytes held, bookkeeping included.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that storing `entry` could add: ask the memory budget for them first.
    pub fn cost(key: &[u8], entry: &Entry<'_>) -> u64 {
        cost(key, entry.body.len())
    }

    /// How many hints are held.
    pub fn len(&self) -> usize {
        self.targets.values().map(|target| target.hints.len()).sum()
    }

    /// Whether none is held.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The lowest version among the hints of the namespaces for which `counts` holds. Walks all hints.
    pub(crate) fn oldest(&self, counts: impl Fn(NamespaceId) -> bool) -> Option<Version> {
        let hints = self.targets.values().flat_map(|target| &target.hints);
        hints.filter(|((_, namespace, _), _)| counts(*namespace)).map(|(_, held)| held.version).min()
    }

    /// How many hints were dropped for their age so far.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Keeps `entry` for `target`, joined with an earlier hint for the same key.
    ///
    /// # Errors
    /// The store is full, or the hint is too old. It is not kept.
    pub fn store(
        &mut self,
        wall: Wall,
        target: NodeId,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
    ) -> Result<(), HintRefused> {
        if is_dead(entry, wall) {
            return Err(HintRefused);
        }
        let hint_key = (hash, namespace, Box::from(key));
        let held = self.targets.entry(target).or_default();
        // The version that stays inherits the other's expiry as `hold_until`, as in the memtable.
        let mut hold_until = entry.hold_until;
        let old = match held.hints.get_mut(&hint_key) {
            Some(old) if covers(old.version, entry.version) => {
                let end = if old.version == entry.version {
                    entry.hold_until
                } else {
                    entry.hold_for_successor(old.expires_at).filter(|_| old.value.is_some())
                };
                if end > old.hold_until {
                    old.hold_until = end;
                    if let Some(changes) = &mut self.changes {
                        changes.push((target, hint_key));
                    }
                }
                return Ok(());
            }
            Some(old) => {
                let end = old.as_entry().hold_for_successor(entry.expires_at);
                hold_until = hold_until.max(end.filter(|_| matches!(entry.body, Body::Value(_))));
                Some(&*old)
            }
            None => None,
        };
        let freed = old.map_or(0, |old| cost_owned(key, old));
        let needed = Self::cost(key, entry);
        let over = held.bytes - freed + needed > HINT_BYTES_MAX || self.bytes - freed + needed > self.bytes_max;
        if over {
            if held.hints.is_empty() {
                self.targets.remove(&target);
            }
            return Err(HintRefused);
        }
        if let Some(changes) = &mut self.changes {
            changes.push((target, hint_key.clone()));
        }
        held.hints.insert(hint_key, OwnedEntry::from(&Entry { hold_until, ..*entry }));
        held.bytes = held.bytes - freed + needed;
        self.bytes = self.bytes - freed + needed;
        let known = self.newest.entry(hash).or_insert(entry.version);
        *known = entry.version.max(*known);
        Ok(())
    }

    /// A hint with this hash has ended: notes the newest one that is left.
    fn on_ended(&mut self, hash: KeyHash) {
        let first: HintKey = (hash, NamespaceId(0), Box::default());
        let left = self.targets.values().flat_map(|target| {
            target.hints.range(&first..).take_while(|(hint_key, _)| hint_key.0 == hash).map(|(_, entry)| entry.version)
        });
        match newest(left, |version| *version) {
            Some(version) => self.newest.insert(hash, version),
            None => self.newest.remove(&hash),
        };
        // The map's memory is counted with the hints, so it must go with them.
        if self.newest.len() <= self.newest.capacity() / 4 {
            self.newest.shrink_to_fit();
        }
    }

    /// The newest hint under this key, for any target.
    pub fn find(&self, namespace: NamespaceId, hash: KeyHash, key: &[u8]) -> Option<&OwnedEntry> {
        if self.is_empty() || !self.newest.contains_key(&hash) {
            return None;
        }
        let hint_key: HintKey = (hash, namespace, key.into());
        newest(self.targets.values().filter_map(|target| target.hints.get(&hint_key)), |entry| entry.version)
    }

    /// As `find`, if that entry wins over the write `known`. The hint of a large collection has no elements to read.
    #[inline]
    pub(crate) fn find_newer(&self, key: &KeyRef<'_>, known: Version) -> Option<&OwnedEntry> {
        if self.is_empty() || covers(known, *self.newest.get(&key.hash)?) {
            return None;
        }
        self.find(key.namespace, key.hash, key.key)
            .filter(|hint| wins(hint.version, known) && !hint.as_entry().is_large())
    }

    /// The nodes that have hints here.
    pub(crate) fn targets(&self) -> Vec<NodeId> {
        self.targets.keys().copied().collect()
    }

    /// How many hints are held for `target`.
    pub fn len_for(&self, target: NodeId) -> usize {
        self.targets.get(&target).map_or(0, |held| held.hints.len())
    }

    /// The version held for `target` under this key.
    pub fn version_for(&self, target: NodeId, namespace: NamespaceId, hash: KeyHash, key: &[u8]) -> Option<Version> {
        let hint_key: HintKey = (hash, namespace, key.into());
        self.targets.get(&target)?.hints.get(&hint_key).map(|entry| entry.version)
    }

    /// The hint for `target` under this key.
    pub(crate) fn find_for(
        &self,
        target: NodeId,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<&OwnedEntry> {
        let hint_key: HintKey = (hash, namespace, key.into());
        self.targets.get(&target)?.hints.get(&hint_key)
    }

    /// The hint of `target` that follows the key `hint_key`, or its first hint with `None`.
    pub(crate) fn after(&self, target: NodeId, hint_key: Option<&HintKey>) -> Option<(&HintKey, &OwnedEntry)> {
        let from = hint_key.map_or(Bound::Unbounded, Bound::Excluded);
        self.targets.get(&target)?.hints.range((from, Bound::Unbounded)).next()
    }

    /// The hint that follows `last` in the order of targets and keys, with its target. With `None`, the first hint.
    pub(crate) fn following(&self, last: Option<&(NodeId, HintKey)>) -> Option<(NodeId, &HintKey, &OwnedEntry)> {
        let same = last.and_then(|(target, hint_key)| Some((*target, self.after(*target, Some(hint_key))?)));
        let others = (last.map_or(Bound::Unbounded, |(target, _)| Bound::Excluded(*target)), Bound::Unbounded);
        let next = || self.targets.range(others).find_map(|(target, held)| Some((*target, held.hints.iter().next()?)));
        same.or_else(next).map(|(target, (hint_key, held))| (target, hint_key, held))
    }

    /// Removes a hint, unless it now has a version above `version`. Returns whether it was removed.
    pub(crate) fn end(&mut self, target: NodeId, hint_key: &HintKey, version: Version) -> bool {
        let Some(held) = self.targets.get_mut(&target) else { return false };
        let Some(entry) = held.hints.get(hint_key).filter(|entry| covers(version, entry.version)) else { return false };
        let freed = cost_owned(&hint_key.2, entry);
        if let Some(changes) = &mut self.changes {
            changes.push((target, hint_key.clone()));
        }
        held.hints.remove(hint_key);
        held.bytes -= freed;
        self.bytes -= freed;
        if held.hints.is_empty() {
            self.targets.remove(&target);
        }
        self.on_ended(hint_key.0);
        true
    }

    /// Drops the hints of a namespace with a version up to `mark`.
    pub(crate) fn flush(&mut self, namespace: NamespaceId, mark: Version) {
        let of = |(target, held): (&NodeId, &Target)| {
            let flushed = held.hints.iter().filter(|((_, of, _), entry)| *of == namespace && entry.version <= mark);
            flushed.map(|(hint_key, _)| (*target, hint_key.clone())).collect::<Vec<_>>()
        };
        let flushed: Vec<(NodeId, HintKey)> = self.targets.iter().flat_map(of).collect();
        for (target, hint_key) in flushed {
            self.end(target, &hint_key, mark);
        }
    }

    /// Drops hints that are too old or have expired. Returns the key hashes of the old ones, because their targets will
    /// not get these writes from here. Call it periodically.
    pub(crate) fn expire(&mut self, wall: Wall) -> BTreeSet<KeyHash> {
        let (mut freed_in_all, mut dropped, mut died) = (0, 0, BTreeSet::new());
        let mut ended = Vec::new();
        for (name, target) in &mut self.targets {
            let mut freed = 0;
            target.hints.retain(|hint_key, entry| {
                let (hash, _, key) = hint_key;
                let over = is_over(&entry.as_entry(), wall);
                let dead = is_dead(&entry.as_entry(), wall);
                if dead && !over {
                    dropped += 1;
                    died.insert(*hash);
                }
                if dead || over {
                    freed += cost_owned(key, entry);
                    ended.push(*hash);
                    if let Some(changes) = &mut self.changes {
                        changes.push((*name, hint_key.clone()));
                    }
                }
                !(dead || over)
            });
            target.bytes -= freed;
            freed_in_all += freed;
        }
        self.targets.retain(|_, target| !target.hints.is_empty());
        ended.into_iter().for_each(|hash| self.on_ended(hash));
        self.bytes -= freed_in_all;
        self.dropped += dropped;
        died
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ActorId,
        value::{Hlc, Version},
    };

    const SPACE: NamespaceId = NamespaceId(1);

    fn entry(at: u64, value: &[u8]) -> Entry<'_> {
        let version = Version { hlc: Hlc::at(Wall(at)), actor: ActorId(1) };
        Entry { version, expires_at: Some(Wall(at + 5_000)), hold_until: None, body: Body::Value(value) }
    }

    fn store(hints: &mut HintStore, target: u128, entry: &Entry<'_>) -> Result<(), HintRefused> {
        hints.store(Wall(1_000), NodeId(target), SPACE, KeyHash(7), b"k", entry)
    }

    #[test]
    fn the_newest_version_stays_whatever_the_order_and_keeps_its_expiry() {
        let (mut up, mut down) = (HintStore::new(1 << 20), HintStore::new(1 << 20));
        for at in [1_000, 2_000] {
            store(&mut up, 1, &entry(at, b"v")).unwrap();
        }
        for at in [2_000, 1_000] {
            store(&mut down, 1, &entry(at, b"v")).unwrap();
        }
        let found = up.find(SPACE, KeyHash(7), b"k").unwrap();
        assert_eq!(Some(found), down.find(SPACE, KeyHash(7), b"k"));
        assert_eq!((found.version.hlc.wall(), found.expires_at), (Wall(2_000), Some(Wall(7_000))));
        assert_eq!((up.len(), up.bytes()), (1, down.bytes()));
    }

    #[test]
    fn a_hint_whose_entry_is_over_everywhere_goes_and_is_no_death() {
        let mut hints = HintStore::new(1 << 20);
        store(&mut hints, 1, &entry(1_000, b"v")).unwrap();
        assert!(hints.expire(Wall(65_999)).is_empty());
        assert_eq!(hints.len(), 1, "its minute of grace is not over");
        assert!(hints.expire(Wall(66_000)).is_empty());
        assert_eq!((hints.len(), hints.bytes(), hints.dropped()), (0, 0, 0));
    }

    #[test]
    fn a_shorter_life_that_joins_a_longer_one_is_held_until_its_end_in_either_order() {
        let long = Entry { expires_at: Some(Wall(50_000)), ..entry(1_000, b"old") };
        let short = Entry { expires_at: Some(Wall(9_000)), ..entry(2_000, b"new") };
        for order in [[long, short], [short, long]] {
            let mut hints = HintStore::new(1 << 20);
            for entry in order {
                store(&mut hints, 1, &entry).unwrap();
            }
            let found = hints.find(SPACE, KeyHash(7), b"k").unwrap();
            assert_eq!((found.version, found.hold_until), (short.version, Some(Wall(50_000))));
        }
    }

    #[test]
    fn a_hint_ends_at_the_version_that_was_delivered_and_not_above() {
        let mut hints = HintStore::new(1 << 20);
        store(&mut hints, 1, &entry(2_000, b"v")).unwrap();
        let (hint_key, held) =
            hints.after(NodeId(1), None).map(|(hint_key, held)| (hint_key.clone(), held.version)).unwrap();
        assert!(hints.after(NodeId(1), Some(&hint_key)).is_none());
        assert!(!hints.end(NodeId(1), &hint_key, entry(1_000, b"v").version), "a newer one joined it meanwhile");
        assert_eq!(hints.version_for(NodeId(1), SPACE, KeyHash(7), b"k"), Some(held));
        assert!(hints.end(NodeId(1), &hint_key, held) && !hints.end(NodeId(1), &hint_key, held));
        assert_eq!((hints.len(), hints.bytes(), hints.targets()), (0, 0, vec![]));
    }

    #[test]
    fn a_newer_hint_is_found_among_targets_and_keys_of_one_hash_until_it_ends() {
        let mut hints = HintStore::new(1 << 20);
        let version = |at| entry(at, b"v").version;
        let newer = |hints: &HintStore, at| {
            let key = KeyRef { namespace: SPACE, hash: KeyHash(7), key: b"k" };
            hints.find_newer(&key, version(at)).map(|hint| hint.version)
        };
        store(&mut hints, 1, &entry(3_000, b"v")).unwrap();
        store(&mut hints, 2, &entry(2_000, b"v")).unwrap();
        assert_eq!([2_999, 3_000].map(|at| newer(&hints, at)), [Some(version(3_000)), None]);
        hints.store(Wall(1_000), NodeId(2), NamespaceId(0), KeyHash(7), b"", &entry(4_000, b"v")).unwrap();
        assert_eq!(newer(&hints, 3_000), None, "that one is of another key");
        assert!(hints.end(NodeId(1), &(KeyHash(7), SPACE, Box::from(&b"k"[..])), version(3_000)));
        assert_eq!([1_999, 2_000].map(|at| newer(&hints, at)), [Some(version(2_000)), None]);
        hints.expire(Wall(67_000));
        assert_eq!((newer(&hints, 0), hints.newest[&KeyHash(7)]), (None, version(4_000)));
        hints.flush(NamespaceId(0), version(4_000));
        assert_eq!((hints.len(), hints.newest.capacity()), (0, 0));
    }

    #[test]
    fn a_full_store_refuses_and_says_so() {
        let mut hints = HintStore::new(1_000);
        store(&mut hints, 1, &entry(1_000, &[0; 500])).unwrap();
        assert_eq!(store(&mut hints, 2, &entry(1_000, &[0; 500])), Err(HintRefused));
        assert!(hints.bytes() <= 1_000);
    }

    #[test]
    fn hints_die_of_age_and_give_their_bytes_back() {
        let mut hints = HintStore::new(1 << 20);
        let endless = |at| Entry { expires_at: None, ..entry(at, b"v") };
        store(&mut hints, 1, &endless(1_000)).unwrap();
        assert!(hints.expire(Wall(1_000) + HINT_AGE_MAX).is_empty());
        assert_eq!(hints.len(), 1);
        assert_eq!(hints.expire(Wall(1_001) + HINT_AGE_MAX), BTreeSet::from([KeyHash(7)]));
        assert_eq!((hints.len(), hints.bytes(), hints.dropped()), (0, 0, 1));
        let late = hints.store(Wall(2_000_000), NodeId(1), SPACE, KeyHash(7), b"k", &entry(1_000, b"v"));
        assert_eq!(late, Err(HintRefused));
    }
}
