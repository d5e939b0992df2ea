//! The replica's write operations: assigns versions to new writes, merges entries from other nodes, and drops entries.
//!
//! Invariants:
//! - A new write gets a version above all entries that this replica holds or may have forgotten. So it does not lose
//!   here because of a slow clock.
//! - If two copies have diverged, their join gets a version of this node just above both. So a version identifies the
//!   same content on every node.
//! - No entry at or below the flush timestamp of its namespace is stored again.

use super::Replica;
use crate::clock::Clock;
use crate::id::{KeyHash, NamespaceId, PartitionId};
use crate::storage::{Evicted, Lookup, LowTrees, NamespaceSlot, Pin, Put, PutOptions, Reserve, Watermarks, is_flushed};
use crate::time::{Mono, Now, Wall};
use crate::value::crdt::latest_run;
use crate::value::field_expiry::entry_expiry;
use crate::value::join::{covers, includes, merged, unseen, wins};
use crate::value::mutation::expiring;
use crate::value::patch::Patch;
use crate::value::{Body, Entry, Hlc, Joined, Kind, Mutation, MutationResult, OwnedEntry, Version, in_place, join};
use crate::wire::anti_entropy::GcItem;
use crate::wire::peer::KeyRef;
use std::borrow::Cow;

/// How a new write gets its version.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stamp {
    /// Above every version that this node has seen.
    Newest,
    /// For a derived write: just above this version, the newest that the quorum knows. So a concurrent write or delete
    /// wins, as if it had come later.
    After(Version, Advance),
    /// The clock reading that a mutation has already taken.
    Mutated(Hlc),
    /// The version of a committed effect.
    Reserved(Version),
}

/// How far the version of a derived write advances beyond the version that it read (`coordinator::derived`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advance {
    /// Up to the oldest write that may still be in flight.
    ToClock,
    /// By about this many ticks of the clock.
    Ticks(u64),
}

impl Advance {
    fn stamp(self, clock: &mut Clock, seen: Hlc, now: Now) -> Hlc {
        match self {
            Self::ToClock => clock.stamp_after(seen, now),
            Self::Ticks(ticks) => clock.stamp_just_above(seen, ticks, now),
        }
    }
}

/// A new write of this node, with a version above the entry that it replaces here.
#[derive(Debug)]
pub(crate) struct Stamped<'a> {
    pub(crate) version: Version,
    expires_at: Option<Wall>,
    hold_until: Option<Wall>,
    /// `None`: a tombstone.
    value: Option<Cow<'a, [u8]>>,
    /// It was merged with mutations that only the local copy had.
    pub(crate) is_joined: bool,
    /// The newest version that the local copy held, or may have forgotten.
    pub(crate) replaced: Version,
}

impl Stamped<'_> {
    pub(crate) fn as_entry(&self) -> Entry<'_> {
        let body = self.value.as_deref().map_or(Body::Tombstone, Body::Value);
        Entry { version: self.version, expires_at: self.expires_at, hold_until: self.hold_until, body }
    }
}

/// An entry from another node, joined with the held one but not stored yet.
#[derive(Debug)]
pub(crate) struct Joining<'a> {
    arriving: &'a Entry<'a>,
    /// The result of the join, if it differs from the arriving entry.
    made: Option<OwnedEntry>,
    /// The copies had diverged, so the result has a new version.
    pub(crate) is_merged: bool,
    /// The newest mutation of the arriving entry is in the result.
    is_included: bool,
}

impl Joining<'_> {
    /// The entry to store.
    #[inline]
    pub(crate) fn as_entry(&self) -> Entry<'_> {
        self.made.as_ref().map_or(*self.arriving, OwnedEntry::as_entry)
    }
}

impl Replica {
    /// A new version above `seen`, if that is within the clock's bounds.
    pub(crate) fn stamp(&mut self, now: Now, seen: Hlc) -> Version {
        self.clock.raise(seen, now);
        Version { hlc: self.clock.stamp(now), actor: self.config.actor }
    }

    /// Builds the entry of a new write. `None`: its version would be void, because this clock may not pass the
    /// namespace's flush timestamp yet.
    pub(crate) fn stamped<'a>(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        value: Option<&'a [u8]>,
        stamp: Stamp,
        expires: impl FnOnce(Hlc) -> Option<Wall>,
    ) -> Option<Stamped<'a>> {
        // The version must exceed all known ones, so that a slow clock never loses to a held entry.
        let watermark = || {
            let watermarks = self.table.watermarks(slot, key.hash.partition(self.config.partitions));
            watermarks.evicted.max(watermarks.tombstone)
        };
        let (known, hold) = match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(entry) => (entry.version, Some(entry)),
            Lookup::Cold(version) | Lookup::Ghost(version) => (version.max(watermark()), None),
            Lookup::Absent => (watermark(), None),
        };
        let flushed = self.table.flushed(slot);
        let hlc = match stamp {
            Stamp::Newest => {
                // Skip the next version, which a concurrent derived write may take.
                self.clock.raise(known.hlc.next(), now);
                self.clock.stamp(now)
            }
            Stamp::After(seen, advance) => advance.stamp(&mut self.clock, known.max(seen).max(flushed).hlc, now),
            Stamp::Mutated(hlc) | Stamp::Reserved(Version { hlc, .. }) => hlc,
        };
        let version =
            if let Stamp::Reserved(version) = stamp { version } else { Version { hlc, actor: self.config.actor } };
        if version <= flushed {
            return None;
        }
        let expires_at = value.and_then(|_| expires(hlc));
        // A typed value contains its own expiry, and keeps the mutations that only this node knows.
        let ours = hold.map(|held| held.version).filter(|held| held.actor == version.actor);
        let is_mutation = matches!(stamp, Stamp::Mutated(_) | Stamp::Reserved(_));
        let typed = value.filter(|_| !is_mutation).and_then(|value| expiring(value, ours, version, expires_at));
        let value = typed.map(Cow::Owned).or(value.map(Cow::Borrowed));
        let body = value.as_deref().map_or(Body::Tombstone, Body::Value);
        // A mutated value already contains the held entry, because it was computed from it in the same step.
        let unseen_in = |old: Entry<'_>| unseen(&old, &Entry { version, expires_at, hold_until: None, body });
        let joined = hold.filter(|_| !is_mutation).and_then(unseen_in);
        let is_joined = joined.is_some();
        let value = joined.map(Cow::Owned).or(value);
        let expires_at = value.as_ref().filter(|_| !is_mutation).map_or(expires_at, |it| entry_expiry(it, expires_at));
        let replaced = hold.or_else(|| self.stub(slot, key).map(|(entry, _)| entry));
        let hold_until = replaced.filter(|_| value.is_some()).and_then(|old| old.hold_for_successor(expires_at));
        Some(Stamped { version, expires_at, hold_until, value, is_joined, replaced: known })
    }

    /// Chooses a mutation's version, above all known versions of its key. `found` is the newest version that the quorum
    /// reported, and `is_live` says whether the quorum has a value. Returns the version, the local entry, and the
    /// version up to which deletes may have been forgotten here.
    pub(crate) fn stamp_mutation(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        found: Version,
        is_live: bool,
        advance: Advance,
    ) -> (Version, Option<Entry<'_>>, Version) {
        let watermarks = self.table.watermarks(slot, key.hash.partition(self.config.partitions));
        let (own, forgotten) = match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(entry) => (Some(entry), entry.version),
            // The put of the result is refused if its join needs the cold value.
            Lookup::Cold(version) | Lookup::Ghost(version) => {
                (None, version.max(watermarks.evicted).max(watermarks.tombstone))
            }
            Lookup::Absent => (None, watermarks.evicted.max(watermarks.tombstone)),
        };
        let own = own.filter(|own| !is_flushed(own.version, found));
        // Flushed content must not merge into the new value (`stamped`).
        let cleared = if is_flushed(found, found) { found } else { Version::ZERO };
        let flushed = self.table.flushed(slot).max(cleared);
        let is_live = is_live || own.is_some_and(|own| own.is_live(self.clock.wall(now)));
        // The watermark is the version of another key. A derived write that passed it could also pass a delete of this
        // key.
        let is_derived = is_live && advance != Advance::ToClock;
        let watermark = if is_derived { Version::ZERO } else { watermarks.tombstone };
        let known = forgotten.max(watermark).max(found).max(flushed).hlc;
        self.clock.raise(known, now);
        // A write that creates a value takes the current time, like any plain write.
        let hlc = if is_live { advance.stamp(&mut self.clock, known, now) } else { self.clock.stamp(now) };
        (Version { hlc, actor: self.config.actor }, own, watermarks.tombstone.max(flushed))
    }

    /// The newest version of a key without an entry that this replica may have forgotten.
    pub(crate) fn forgotten(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Version {
        let watermarks = self.table.watermarks(slot, key.hash.partition(self.config.partitions));
        let ghost = if let Lookup::Ghost(it) = self.table.peek(slot, key.hash, key.key) { it } else { Version::ZERO };
        ghost.max(watermarks.evicted).max(watermarks.tombstone)
    }

    /// See `Memtable::spares_lasting`.
    #[inline]
    pub(crate) fn spares_lasting(&self, slot: NamespaceSlot) -> bool {
        self.table.spares_lasting(slot)
    }

    /// The held version of a key, if `arriving` is the lasting ghost of an older one. A join would take that ghost for
    /// a delete.
    #[inline]
    pub(crate) fn outdates_ghost(
        &self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        arriving: &Entry<'_>,
    ) -> Option<Version> {
        let held = self.table.is_lasting_ghost(slot, arriving).then(|| self.version_of(slot, key))?;
        held.filter(|held| wins(*held, arriving.version))
    }

    /// Applies a mutation in place, and returns the new version and the result. `None` means that nothing changed: the
    /// value's length would change, it is not live, or another process wrote it last.
    pub(crate) fn mutate_in_place(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        mutation: &Mutation<'_>,
        advance: Advance,
    ) -> Option<(Version, MutationResult)> {
        let Self { config, table, clock, .. } = self;
        // The same version that `stamp_mutation` chooses.
        let forgotten = match advance {
            Advance::ToClock => table.watermarks(slot, key.hash.partition(config.partitions)).tombstone,
            Advance::Ticks(_) => Version::ZERO,
        };
        let stamp = |held: &Entry<'_>| {
            let continues_run = held.version.actor == config.actor && held.is_live(clock.reading(now).wall());
            continues_run.then(|| advance.stamp(clock, held.version.max(forgotten).hlc, now))
        };
        table.amend(slot, key.hash, key.key, stamp, |value, [held, at]| in_place::run(mutation, value, held, at))
    }

    /// Gives the join of two copies a version above both; `None` if their versions are beyond this node's clock.
    pub(crate) fn stamp_join(&mut self, now: Now, joined: OwnedEntry) -> Option<OwnedEntry> {
        let hlc = self.clock.above(joined.version.hlc, now)?;
        Some(OwnedEntry { version: Version { hlc, actor: self.config.actor }, ..joined })
    }

    /// As `stamp_join`, with the next version. A join derives from its copies, so it must not pass a later delete.
    fn stamp_just_above(&mut self, now: Now, joined: OwnedEntry) -> Option<OwnedEntry> {
        let hlc = joined.version.hlc.next();
        self.stamp_join(now, joined).map(|it| OwnedEntry { version: Version { hlc, ..it.version }, ..it })
    }

    /// Gives a version to the unflushed rest of an arriving value; `None` if the held entry supersedes that rest.
    #[cold]
    fn stamp_unflushed(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        mut rest: OwnedEntry,
    ) -> Option<OwnedEntry> {
        if let Some(held) = self.held(slot, key).filter(|held| wins(held.version, rest.version)) {
            if join(&held, &rest.as_entry()) == Joined::Newer {
                return None;
            }
            // The version just above `rest` could be that of the held entry.
            rest.version = held.version;
        }
        self.stamp_just_above(now, rest)
    }

    /// Stores a write of this node.
    #[inline]
    pub(crate) fn hold(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        options: PutOptions,
    ) -> Put {
        let wall = self.clock.wall(now);
        let put = if entry.is_large() {
            self.hold_large(wall, slot, key, entry, options)
        } else {
            self.table.put(wall, slot, key.hash, key.key, entry, options)
        };
        if let (Put::Applied { .. }, Body::Value(value)) = (put, entry.body)
            && Kind::of_value(value).is_some()
            && latest_run(value, self.config.actor).is_some_and(|(first, _)| first == entry.version)
        {
            self.table.set_own_mutations(slot, key.hash, key.key);
        }
        put
    }

    /// The stored `entry` has several mutations since `base`. Any of them may have begun a run of this process.
    pub(crate) fn note_new_run(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>, base: Version) {
        if latest_run(entry.value(), self.config.actor).is_some_and(|(first, _)| base < first && first < entry.version)
        {
            self.table.set_own_mutations(slot, key.hash, key.key);
        }
    }

    /// Whether the held value contains all mutations of this process's latest run.
    pub(crate) fn has_own_mutations(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> bool {
        self.table.has_own_mutations(slot, key.hash, key.key)
    }

    /// Makes a pinned write evictable again.
    pub(crate) fn unpin(&mut self, pin: Pin, slot: NamespaceSlot, key: &KeyRef<'_>) {
        self.table.unpin(pin, slot, key.hash, key.key);
    }

    /// Applies a patch to the held entry; `None` if this replica does not hold its base version.
    pub(crate) fn patched(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> Option<OwnedEntry> {
        let (Lookup::Found(held), Body::Value(patch)) = (self.table.peek(slot, key.hash, key.key), entry.body) else {
            return None;
        };
        if held.is_large() && held.version != entry.version {
            return None;
        }
        if held.version == entry.version {
            // A duplicate message.
            return Some(OwnedEntry::from(&held));
        }
        let value = Patch::decode(patch)?.apply(&held, entry.version)?;
        Some(OwnedEntry { value: Some(value.into()), ..OwnedEntry::from(entry) })
    }

    /// If this replica may have forgotten the write `version` of the key: the version up to which it may have forgotten
    /// writes. `is_lasting` is `Entry::is_lasting`, and `shed` an additional watermark of the caller.
    #[inline]
    pub(crate) fn may_have_forgotten(
        &self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        (version, is_lasting): (Version, bool),
        shed: Version,
    ) -> Option<Version> {
        let watermarks = self.table.watermarks_for(slot, key.hash.partition(self.config.partitions), is_lasting);
        let watermark = watermarks.evicted.max(watermarks.tombstone).max(shed);
        // A version above every watermark needs no lookup here, because the put finds ghosts and newer entries.
        if version > watermark {
            return None;
        }
        match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(_) | Lookup::Cold(_) => None,
            Lookup::Ghost(version) => Some(version.max(watermark)),
            Lookup::Absent => Some(watermark),
        }
    }

    /// Joins an entry from another node with the held one, for `take`. If the copies have diverged, the result gets a
    /// new version of this node.
    #[inline]
    pub(crate) fn join<'a>(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        arriving: &'a Entry<'a>,
    ) -> Joining<'a> {
        // A node that did not know of a flush may have mutated a flushed value.
        let (version, flushed) = (self.table.flushed(slot), Body::Tombstone);
        let flushed = Entry { version, expires_at: None, hold_until: None, body: flushed };
        let may_be_flushed = version != Version::ZERO || arriving.is_large();
        let rest = if may_be_flushed { merged(&flushed, arriving, join(&flushed, arriving)) } else { None };
        let rest = rest.and_then(|rest| self.stamp_unflushed(now, slot, key, rest));
        let entry = &rest.as_ref().map_or(*arriving, OwnedEntry::as_entry);
        let held = match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(held) => Some(held),
            // `take` is refused if the join needs a cold value.
            Lookup::Cold(_) | Lookup::Ghost(_) | Lookup::Absent => None,
        };
        let (merged, is_included) = match held.map(|held| (join(&held, entry), held)) {
            Some((Joined::Newer, held)) => (None, wins(held.version, entry.version) && includes(&held, entry)),
            Some((joined, held)) => (merged(&held, entry, joined), false),
            None => (None, false),
        };
        let Some(merged) = merged.and_then(|merged| self.stamp_just_above(now, merged)) else {
            return Joining { arriving, made: rest, is_merged: false, is_included };
        };
        let is_included = merged.as_entry().body == entry.body || includes(&merged.as_entry(), entry);
        Joining { arriving, made: Some(merged), is_merged: true, is_included }
    }

    /// See `Memtable::replace_older`.
    #[inline]
    pub(crate) fn replace_older(&mut self, now: Now, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        self.table.replace_older(self.clock.wall(now), slot, (key.hash, key.key), entry)
    }

    /// Stores the result of `join`. `Applied`: the held entry now includes the arriving one.
    #[inline]
    pub(crate) fn take(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        joining: &Joining<'_>,
        reserve: Reserve,
    ) -> Put {
        let entry = joining.as_entry();
        let put = self.table.put(self.clock.wall(now), slot, key.hash, key.key, &entry, reserve.into());
        match (put, joining.is_merged, joining.is_included) {
            (Put::Superseded { .. }, false, true) => Put::Applied { pin: None },
            (Put::Applied { .. }, true, false) => {
                Put::Superseded { version: entry.version, hold_until: entry.hold_until }
            }
            (put, _, _) => put,
        }
    }

    /// Marks an entry as popular, because it was popular at its sender.
    pub(crate) fn credit(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>) {
        self.table.credit(slot, key.hash, key.key);
    }

    /// Records an entry that is too large for this shard as evicted. Returns `false` if it cannot be evicted now.
    pub(crate) fn evict_on_arrival(&mut self, slot: NamespaceSlot, hash: KeyHash, entry: &Entry<'_>) -> bool {
        self.table.evict_on_arrival(slot, hash, entry)
    }

    /// Adopts another replica's ghost. Returns `false` if that is not possible now.
    pub(crate) fn adopt(&mut self, slot: NamespaceSlot, evicted: &Evicted) -> bool {
        self.table.adopt(slot, evicted)
    }

    /// Drops a value as if it were evicted, if it still has this `entry_hash`.
    pub(crate) fn forget(&mut self, slot: NamespaceSlot, hash: KeyHash, version: Version, entry_hash: u64) {
        self.table.forget(slot, hash, version, entry_hash);
    }

    /// Drops an unchanged tombstone that all owners agreed to collect. Returns whether it did.
    pub(crate) fn collect(&mut self, item: &GcItem) -> bool {
        self.slot(item.namespace).is_some_and(|slot| self.table.collect(slot, item.hash, item.entry_hash))
    }

    /// Records that this replica may have forgotten writes up to these versions.
    pub(crate) fn raise_watermarks(&mut self, namespace: NamespaceId, partition: PartitionId, watermarks: Watermarks) {
        if let Some(slot) = self.slot(namespace) {
            self.table.raise_watermarks(slot, partition, watermarks);
        }
    }

    /// Adopts another owner's tombstone watermark, so that this replica rejects older entries. Returns whether the
    /// watermark rose.
    pub(crate) fn raise_tombstones(&mut self, slot: NamespaceSlot, partition: PartitionId, tombstone: Version) -> bool {
        let rises = self.table.unflushed(slot, tombstone) > self.table.watermarks(slot, partition).tombstone;
        self.table.raise_watermarks(slot, partition, Watermarks { evicted: Version::ZERO, tombstone });
        rises
    }

    /// Drops trees that this shard no longer owns, and their watermarks. `noted`: whether each key is tracked as a
    /// change for the disk.
    pub(crate) fn remove_trees(&mut self, trees: LowTrees, noted: bool) {
        // The partition may also be queued for `remove_next`.
        self.leaving.take(|(partition, _)| partition == trees.0);
        self.table.remove_trees(trees, noted);
    }

    /// Queues trees for `remove_next`, which drops one partition at a time.
    pub(crate) fn remove_later(&mut self, now: Mono, trees: Vec<LowTrees>) {
        self.leaving.add(now, trees);
    }

    /// Drops the next queued trees, if they are due. See `PendingCleanup::due`.
    pub(crate) fn remove_next(&mut self, now: Mono, has_request_since: impl FnOnce(Mono) -> bool) {
        if let Some(trees) = self.leaving.due(now, has_request_since) {
            self.table.remove_trees(trees, true);
        }
    }

    /// When `remove_next` is due.
    pub(crate) fn next_removal(&self) -> Option<Mono> {
        self.leaving.poll_timeout()
    }

    /// Drops the queued trees that `which` selects at once.
    pub(crate) fn remove_waiting(&mut self, which: impl Fn(LowTrees) -> bool) {
        for trees in self.leaving.take(which) {
            self.table.remove_trees(trees, true);
        }
    }

    /// Drops about `most` expired and flushed entries. Returns whether there is more to do. Nothing expires before the
    /// mesh time is known, because a wrong machine clock would drop entries that the mesh still serves.
    pub(crate) fn expire(&mut self, now: Now, most: usize) -> bool {
        self.clock.is_synced() && self.table.work(self.clock.wall(now), most)
    }

    /// Whether this replica holds the write or a newer one, or covers it by a ghost or watermark.
    pub(crate) fn has_seen(&self, slot: NamespaceSlot, hash: KeyHash, version: Version, is_lasting: bool) -> bool {
        let watermarks = self.table.watermarks_for(slot, hash.partition(self.config.partitions), is_lasting);
        self.table.by_hash(slot, hash).is_some_and(|(_, entry, _)| covers(entry.version, version))
            || self.table.ghost_by_hash(hash).is_some_and(|known| covers(known, version))
            || covers(watermarks.evicted.max(watermarks.tombstone), version)
    }
}

const _: () = assert!(Version::ZERO.hlc.0 == 0, "a replica that forgot nothing supersedes nothing");
