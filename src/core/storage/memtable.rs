//! The operations of the memtable: lookup, put, update in place and memory accounting. The parent module lists its
//! other parts.
//!
//! A put is a join: the larger version stays, and keeps the other's expiry as `hold_until`. A put first frees memory,
//! which may move or evict any record, even the old one of the same key. So it looks up handles again afterwards.

mod ceiling;
mod dead_bytes;
mod emptied;
mod exporting;
mod overwrite;
mod parts;
mod volatile;

use super::changes::Changes;
use super::demotion::Cold;
use super::entries::Entries;
use super::eviction::TOMBSTONE_SHARE;
use super::expiry::Sweep;
use super::exports::Exports;
use super::large::Collections;
use super::reclaim::Reclaim;
use super::record::{Header, RecordDraft, SLACK_MAX};
use super::sampling::Sampling;
use super::segments::{Class, Handle, namespace_bit, slot_of};
use super::unevictable::Unevictable;
use super::{
    Full, KEY_BYTES_MAX, LocalCopy, Lookup, Mark, MemtableConfig, MemtableStats, NamespaceSlot, Prefetched, Put,
    PutOptions, RECORD_SHARE, Reserve, VALUE_BYTES_MAX,
};
use crate::id::{KeyHash, PartitionId};
use crate::tier::Stub;
use crate::time::Wall;
use crate::value::field_expiry::has_expiring_field;
use crate::value::join::{order, wins};
use crate::value::{Body, Entry, Hlc, Version};
use crate::version::Watermarks;
use ceiling::Ceiling;
use dead_bytes::DeadBytes;
use std::cmp::Ordering;
use volatile::Volatile;
pub(super) use volatile::VolatileShare;

/// The entries of one shard. Single-threaded and deterministic: each result depends only on the earlier calls.
///
/// storage/README.md, "State of the memtable", says why some fields are open to the other files of this module.
pub struct Memtable {
    pub(super) entries: Entries,

    // Parts whose steps alternate between their own state and the entries. Their fields are private to their files.
    pub(super) large: Collections,
    /// `None`: there is no SSD tier.
    pub(super) cold: Option<Box<Cold>>,

    limit: u64,
    ceiling: Ceiling,
    reserved: u64,
    reclaim: Reclaim,
    sampling: Sampling,
    sweep: Sweep,
    dead_bytes: DeadBytes,
    unevictable: Unevictable,
    volatile: Volatile,
    changes: Changes,
    exports: Exports,
}

/// An entry on its way into the memtable.
#[derive(Clone, Copy)]
struct Incoming<'a> {
    slot: NamespaceSlot,
    hash: u64,
    key: &'a [u8],
    entry: &'a Entry<'a>,
    pin: bool,
    reserve: Reserve,
    /// The record gets this stub instead of a value.
    stub: Option<Stub>,
}

impl Memtable {
    /// An empty memtable. Its tables take 160 bytes for each of the shard's partitions from the start.
    ///
    /// # Panics
    /// If `partitions` is no power of two, or `shard` is not below `shards`. Calls that name another shard's partition
    /// panic too.
    pub fn new(config: MemtableConfig) -> Self {
        let mut made = Self {
            limit: config.limit,
            ceiling: Ceiling::default(),
            reserved: 0,
            entries: Entries::new(config),
            sweep: Sweep::default(),
            dead_bytes: DeadBytes::default(),
            changes: Changes::default(),
            exports: Exports::default(),
            unevictable: Unevictable::default(),
            volatile: Volatile::default(),
            large: Collections::default(),
            reclaim: Reclaim::default(),
            sampling: Sampling::default(),
            cold: None,
        };
        made.settle();
        made
    }

    /// The entries, for scans and prefetches.
    #[inline]
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Looks a key up and counts the use.
    pub fn get(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        match self.find_present(slot, hash.0, key) {
            Ok(handle) => self.entries.used(handle).map_or_else(Lookup::Cold, Lookup::Found),
            Err(absent) => absent,
        }
    }

    /// The entry of a key, and whether its use count is at its maximum. With a `mark` the entry must have it. Several
    /// threads may call this at once. A matching `prefetched` record saves the index lookup.
    #[inline]
    pub(crate) fn get_shared(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        (prefetched, mark): (Prefetched<'_>, Option<Mark>),
    ) -> Option<(Entry<'_>, bool)> {
        let from_prefetch = prefetched.handle().filter(|handle| self.entries.is_at(*handle, slot, hash.0, key));
        let handle = from_prefetch
            .or_else(|| self.entries.find(slot, hash.0, key))
            .filter(|handle| self.entries.is_valid(slot, *handle))?;
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        (!header.is_stub() && (mark.is_none() || mark == header.mark()))
            .then(|| (header.entry(record, self.entries.actors.resolve(header.actor())), header.is_popular()))
    }

    /// Counts a use of the entry of this hash, if it is still here.
    pub(crate) fn touch(&mut self, hash: KeyHash) {
        let log = &self.entries.log;
        let is_match = |handle| Header::read(log.record(handle)).hash == hash.0;
        if let Some(handle) = self.entries.index.find(self.entries.placement.local(hash.0), hash.0, is_match) {
            let record = self.entries.log.record_mut(handle);
            Header::read(record).touch(record);
        }
    }

    /// See `Entries::new_mark`.
    pub(crate) fn new_mark(&mut self, partition: PartitionId) -> Mark {
        self.entries.new_mark(partition)
    }

    /// See `Entries::set_mark`.
    pub(crate) fn set_mark(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8], mark: Mark) {
        self.entries.set_mark(slot, hash, key, mark);
    }

    /// See `Entries::clear_mark`.
    pub(crate) fn clear_mark(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        self.entries.clear_mark(slot, hash);
    }

    /// No watermark of any namespace and partition is above this reading.
    pub(crate) fn highest_watermark(&self) -> Hlc {
        self.entries.watermarks.highest()
    }

    /// Marks an entry as popular, because it was popular at its sender. Popularity thus survives a rolling restart.
    pub fn credit(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        self.entries.mark_popular(slot, hash, key);
    }

    /// Reads a key, and counts the use.
    #[inline]
    pub fn read(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> LocalCopy<'_> {
        let found = self.find_present(slot, hash.0, key);
        let Ok(handle) = found else {
            let partition = self.entries.placement.partition(self.entries.placement.local(hash.0));
            let Watermarks { evicted, tombstone } = self.watermarks(slot, partition);
            let watermark = evicted.max(tombstone);
            let forgotten = match found {
                Err(Lookup::Ghost(version)) => version.max(watermark),
                Ok(_) | Err(Lookup::Found(_) | Lookup::Cold(_) | Lookup::Absent) => watermark,
            };
            return LocalCopy::Absent { forgotten };
        };
        self.entries.used(handle).map_or_else(LocalCopy::Cold, LocalCopy::Entry)
    }

    /// Looks a key up without counting a use.
    pub fn peek(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        match self.find_present(slot, hash.0, key) {
            Ok(handle) => self.entries.resident(handle).map_or_else(Lookup::Cold, Lookup::Found),
            Err(absent) => absent,
        }
    }

    /// Joins `entry` with the held entry of `key`. `hash` is the key's hash in its namespace.
    ///
    /// An absent key with a newer ghost is `Superseded` too. The caller checks the watermarks. Expired entries are
    /// joined like others. A put into a namespace that is not evictable may evict entries of evictable ones.
    ///
    /// # Panics
    /// If the namespace was not declared.
    pub fn put(
        &mut self,
        now: Wall,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
        options: PutOptions,
    ) -> Put {
        let PutOptions { pin, reserve, .. } = options;
        let put = self.put_incoming(now, &Incoming { slot, hash: hash.0, key, entry, pin, reserve, stub: None });
        if let Put::OutOfMemory(full) = put { self.refuse(full, options) } else { put }
    }

    /// Counts a refused put, and names the limit that it has reached.
    #[cold]
    pub(super) fn refuse(&mut self, full: Full, options: PutOptions) -> Put {
        self.entries.stats.out_of_memory += u64::from(full != Full::Cold && !options.is_first_try);
        let has_many_tombstones = self.entries.stats.held_tombstone_bytes > self.limit / TOMBSTONE_SHARE;
        Put::OutOfMemory(if full == Full::Memory && has_many_tombstones { Full::Tombstones } else { full })
    }

    #[inline]
    fn put_incoming(&mut self, now: Wall, incoming: &Incoming<'_>) -> Put {
        let Incoming { slot, hash, key, entry, stub, .. } = *incoming;
        self.entries.wall = now;
        if key.len() > KEY_BYTES_MAX || entry.body.len() > VALUE_BYTES_MAX {
            return Put::TooLarge;
        }
        let unmarked = self.without_retired_marks(slot, entry.value());
        let entry = &entry.with_value(unmarked.as_deref());
        if has_expiring_field(entry.value()) || stub.is_some_and(|stub| stub.is_typed) {
            self.reclaim.mark(self.entries.placement.local(hash));
        }
        let bytes_max = if cfg!(debug_assertions) { self.accounted().max(self.limit) } else { u64::MAX };
        let answer = self.join(&Incoming { entry, ..*incoming });
        if matches!(answer, Put::Applied { .. }) && self.exceeds_quota(slot.0, 0) && self.evicts(slot.0) {
            self.keep_quota_after_write(slot.0, hash, (key.len() + entry.body.len()) as u64);
        }
        self.settle();
        debug_assert!(self.accounted() <= bytes_max, "a put stays within the limit, or adds nothing to an excess");
        answer
    }

    fn join(&mut self, incoming: &Incoming<'_>) -> Put {
        let Incoming { slot, hash, key, entry, pin, reserve, stub } = *incoming;
        if self.entries.is_void(slot.0, entry.version.hlc.0) {
            return Put::Superseded { version: self.flushed(slot), hold_until: None };
        }
        let mut found = self.entries.find(slot, hash, key);
        if let Some(handle) = found.filter(|_| self.entries.flushing)
            && self.entries.is_void(slot.0, Header::read(self.entries.log.record(handle)).hlc)
        {
            self.drop_record(handle);
            found = None;
        }
        let Some(handle) = found else {
            let (ghost, age) = self
                .entries
                .ghosts
                .lookup_with_age(hash)
                .map(|(it, age)| (self.entries.ghost_version(it), age))
                .unzip();
            if let Some(version) = ghost.filter(|version| wins(*version, entry.version)) {
                return Put::Superseded { version, hold_until: None };
            }
            let class =
                if age.is_some_and(|age| age < self.entries.stats.entries) { Class::Main } else { Class::Small };
            let stored = self.store(incoming, None, class);
            if ghost == Some(entry.version) && matches!(stored, Put::Applied { .. }) {
                self.entries.note_filled(slot, hash);
                return stored;
            }
            // A stub is no change: an earlier process had its value.
            return if stub.is_some() { stored } else { self.exported(stored, slot, hash, key, entry) };
        };
        debug_assert!(stub.is_none(), "a stub never replaces a record");
        let is_stub = Header::read(self.entries.log.record(handle)).is_stub();
        if is_stub && self.want_for_put(slot, handle, entry) {
            return Put::OutOfMemory(Full::Cold);
        }
        let old = self.entries.entry(handle);
        match order(entry.version, old.version) {
            // A stub takes the value only if it must change. Otherwise repairs would undo demotion.
            Ordering::Equal
                if is_stub && entry.body != Body::Tombstone && (pin || entry.hold_until > old.hold_until) =>
            {
                let entry = &Entry { hold_until: entry.hold_until.max(old.hold_until), ..*entry };
                self.store(&Incoming { entry, ..*incoming }, Some(handle), Class::Small)
            }
            Ordering::Equal if is_stub => Put::Applied { pin: None },
            // Any ghost takes its value back.
            Ordering::Equal if entry.body != Body::Tombstone && self.is_lasting_ghost(slot, &old) => {
                let entry = &Entry { hold_until: old.hold_until, ..*entry };
                self.store(&Incoming { entry, ..*incoming }, Some(handle), Class::Small)
            }
            Ordering::Greater => {
                let hold_until = entry.hold_until.max(old.hold_for_successor(entry.expires_at));
                let entry = &Entry { hold_until, ..*entry };
                let winner = Incoming { entry, ..*incoming };
                let alike = self.overwrite_alike(handle, entry, pin);
                let stored = alike.unwrap_or_else(|| self.store(&winner, Some(handle), Class::Small));
                self.exported(stored, slot, hash, key, entry)
            }
            Ordering::Equal => {
                let hold_until = entry.hold_until.max(old.hold_until);
                let pinned = Header::read(self.entries.log.record(handle)).is_pinned();
                if hold_until != old.hold_until {
                    return self.hold(slot, handle, hold_until, pin || pinned, reserve);
                }
                if pin && !pinned {
                    self.set_pinned(handle, true);
                }
                Put::Applied { pin: pin.then(|| self.pin_of(handle)) }
            }
            Ordering::Less => {
                let hold_until = old.hold_until.max(entry.hold_for_successor(old.expires_at));
                let version = old.version;
                if hold_until != old.hold_until {
                    let pinned = Header::read(self.entries.log.record(handle)).is_pinned();
                    match self.hold(slot, handle, hold_until, pinned, reserve) {
                        Put::Applied { .. } => {}
                        refused @ (Put::Superseded { .. } | Put::OutOfMemory(_) | Put::TooLarge) => return refused,
                    }
                }
                Put::Superseded { version, hold_until }
            }
        }
    }

    /// Adds an entry whose value an earlier process left on the disk. The value of `entry` is ignored. The result is
    /// `Superseded` if the key has a record of any version, or a newer ghost.
    pub(crate) fn put_stub(
        &mut self,
        now: Wall,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
        (stub, reserve): (Stub, Reserve),
    ) -> Put {
        if let Some(handle) = self.entries.find_valid(slot, hash.0, key) {
            let held = self.entries.entry(handle);
            return Put::Superseded { version: held.version, hold_until: held.hold_until };
        }
        let (entry, stub) = (&Entry { body: Body::Value(&[]), ..*entry }, Some(stub));
        let put = self.put_incoming(now, &Incoming { slot, hash: hash.0, key, entry, pin: false, reserve, stub });
        if let Put::OutOfMemory(full) = put { self.refuse(full, reserve.into()) } else { put }
    }

    /// Rewrites the entry at `handle` with another `hold_until`. This is rare, so it may copy the entry.
    pub(super) fn hold(
        &mut self,
        slot: NamespaceSlot,
        handle: Handle,
        hold_until: Option<Wall>,
        pin: bool,
        reserve: Reserve,
    ) -> Put {
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        let (key, value) = (header.key(record).to_vec(), header.value(record).to_vec());
        let old = self.entries.entry(handle);
        let body = if header.is_tombstone() { Body::Tombstone } else { Body::Value(&value) };
        let entry = &Entry { version: old.version, expires_at: old.expires_at, hold_until, body };
        let stored = self.store(
            &Incoming { slot, hash: header.hash, key: &key, entry, pin, reserve, stub: None },
            Some(handle),
            Class::Small,
        );
        self.exported(stored, slot, header.hash, &key, entry)
    }

    /// Stores the entry in place of the record `found`. A new evictable record enters the queue `admitted`.
    fn store(&mut self, winner: &Incoming<'_>, found: Option<Handle>, admitted: Class) -> Put {
        if winner.entry.is_large() && !self.has_elements_of(winner.slot, winner.hash, winner.entry.value()) {
            return Put::OutOfMemory(Full::Memory);
        }
        let writer = winner.entry.version.actor;
        let cleaned = self.entries.stats.segments_cleaned;
        let growth = self.entries.actors.growth(writer);
        if growth > 0 && !self.make_room(growth) {
            return Put::OutOfMemory(Full::Memory);
        }
        // Cleaning may have moved or evicted the found record.
        let found = self.found_since(cleaned, winner, found);
        let Some(actor) = self.entries.actors.acquire(writer) else { return Put::OutOfMemory(Full::Memory) };
        let answer = self.store_stamped(winner, actor, found, admitted);
        match answer {
            Put::Applied { .. } if self.is_sampled(KeyHash(winner.hash)) => self.sample_write(winner.hash),
            Put::Applied { .. } => {}
            Put::Superseded { .. } | Put::OutOfMemory(_) | Put::TooLarge => self.entries.actors.release(actor),
        }
        answer
    }

    /// The current handle of the old record. It is looked up again if `segments_cleaned` has moved past `cleaned`.
    fn found_since(&self, cleaned: u64, winner: &Incoming<'_>, found: Option<Handle>) -> Option<Handle> {
        if self.entries.stats.segments_cleaned == cleaned {
            found
        } else {
            self.entries.find(winner.slot, winner.hash, winner.key)
        }
    }

    /// The second half of `store`, which releases the actor if this fails.
    fn store_stamped(&mut self, winner: &Incoming<'_>, actor: u16, found: Option<Handle>, admitted: Class) -> Put {
        let Incoming { slot, hash, key, entry, pin, stub, .. } = *winner;
        let (evictable, is_cached) = (self.entries.is_evictable(slot.0), self.will_be_cached(slot, entry));
        let (value, tombstone) = match entry.body {
            Body::Value(value) => (value, false),
            Body::Tombstone => (&[][..], true),
        };
        let mut draft = RecordDraft {
            hash,
            hlc: entry.version.hlc,
            actor,
            namespace: slot.0,
            expires_at: entry.expires_at,
            hold_until: entry.hold_until,
            since: (tombstone || entry.outlasts_its_end()).then_some(self.entries.wall),
            tombstone,
            pinned: pin,
            frequency: 0,
            key,
            value,
            stub,
            position: stub.map_or_else(|| self.unchanged_position(found?, entry), |stub| stub.position),
        };
        let needed = draft.needed();
        if u64::from(needed) > self.limit / RECORD_SHARE {
            return Put::TooLarge;
        }
        if !tombstone && !evictable && self.outgrows_quota(slot, found, needed, winner.reserve) {
            self.release_expired_for_write(Some(slot.0));
            if self.outgrows_quota(slot, found, needed, winner.reserve) {
                return Put::OutOfMemory(Full::Namespace);
            }
        }
        if let Some(handle) = found {
            let old = Header::read(self.entries.log.record(handle));
            draft.frequency = old.frequency() + 1;
            let capacity = old.capacity();
            // Evictable tombstones have a queue of their own. Others overwrite the value, so that a delete needs no
            // memory. A live value that gains or loses its expiry changes its queue, too.
            let fits = (old.is_tombstone() == tombstone || !evictable)
                && (self.is_cached(&old) == is_cached || !entry.is_live(Wall(0)))
                && !self.is_linked_and_emptied(&old)
                && needed <= capacity
                && (capacity - needed <= SLACK_MAX || tombstone || !self.entries.log.stands_alone(handle));
            if fits {
                self.overwrite(handle, &old, &draft);
                return Put::Applied { pin: pin.then(|| self.pin_of(handle)) };
            }
        }
        if tombstone && !evictable && self.exceeds_tombstone_quota(slot.0, u64::from(needed)) {
            return Put::OutOfMemory(Full::Tombstones);
        }
        let class = match (evictable || is_cached, tombstone) {
            (false, _) => Class::Held,
            (true, _) if draft.stub.is_some() => Class::Stubs,
            (true, true) => Class::Tombstones,
            (true, false) => admitted,
        };
        self.append(winner, &draft, found, class)
    }

    /// Writes the entry over an old record that is large enough.
    fn overwrite(&mut self, handle: Handle, old: &Header, draft: &RecordDraft<'_>) {
        debug_assert!(self.entries.is_indexed(handle), "only a live record is overwritten");
        debug_assert!(draft.needed() <= old.capacity() && (draft.hash, draft.namespace) == (old.hash, old.namespace()));
        self.count(old, false);
        let gone = self.entry_hash(old, self.entries.log.record(handle));
        self.entries.actors.release(old.actor());
        if old.is_pinned() {
            self.entries.log.note_unpinned(handle, old.capacity());
        }
        let header = draft.write(self.entries.log.record_mut(handle));
        self.tree_add(handle);
        self.tree_remove(old.namespace(), old.hash, gone);
        match header.is_tombstone() && self.entries.log.stands_alone(handle) {
            true => self.entries.log.cut(handle),
            false => self.entries.log.trim(handle, old),
        }
        self.entries.inherit(old, handle);
        self.count(&header, true);
        self.note(handle);
        self.entries.stats.in_place += 1;
    }

    /// Writes a new record, and drops the old one.
    fn append(&mut self, winner: &Incoming<'_>, draft: &RecordDraft<'_>, found: Option<Handle>, class: Class) -> Put {
        let Incoming { slot, hash, key, pin, reserve, .. } = *winner;
        let (local, needed) = (self.entries.placement.local(hash), draft.needed());
        let cleaned = self.entries.stats.segments_cleaned;
        self.keep_ceiling(u64::from(needed));
        let is_refused = class == Class::Held && !self.fits_beside_cache(needed, reserve);
        if is_refused || !self.room_to_append(class, needed, hash) {
            return Put::OutOfMemory(Full::Memory);
        }
        let found = self.found_since(cleaned, winner, found);
        let handle = self.entries.log.append(class, needed);
        let header = draft.write(self.entries.log.record_mut(handle));
        match found {
            Some(old) => {
                debug_assert!(self.entries.is_at(old, slot, hash, key), "the handle is fresh after memory was freed");
                self.entries.index.replace(local, hash, old, handle);
                self.tree_add(handle);
                self.entries.inherit(&Header::read(self.entries.log.record(old)), handle);
                self.forget_record(old);
            }
            None => {
                let log = &self.entries.log;
                self.entries.index.insert(local, hash, handle, |other| Header::read(log.record(other)).hash);
                self.tree_add(handle);
            }
        }
        self.entries.stats.ghost_hits += u64::from(self.replace_ghost(hash, handle));
        self.count(&header, true);
        self.note(handle);
        if class == Class::Tombstones {
            self.shed_tombstones();
        }
        Put::Applied { pin: pin.then(|| self.pin_of_key(slot, hash, key)).flatten() }
    }

    /// Updates the value of `key` in place. `stamp` derives the new clock reading from the entry. `change` gets the
    /// value's bytes with the old and new versions, and cannot change their length.
    ///
    /// `None` means that nothing changed. Either a closure declined, the record is pinned, garbage or needs another
    /// length, or an evictable namespace exceeds its quota.
    ///
    /// This is a `put` that needs no memory. The caller does the same checks as before a `put`.
    pub(crate) fn amend<T>(
        &mut self,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        stamp: impl FnOnce(&Entry<'_>) -> Option<Hlc>,
        change: impl FnOnce(&mut [u8], [Version; 2]) -> Option<T>,
    ) -> Option<(Version, T)> {
        if self.exceeds_quota(slot.0, 0) && self.evicts(slot.0) {
            // Leave this case to `put`, which evicts entries of the namespace.
            return None;
        }
        let handle = self.entries.find_valid(slot, hash.0, key)?;
        let entry = self.entries.resident(handle).ok()?;
        let (held, hlc) = (entry.version, stamp(&entry)?);
        let old = Header::read(self.entries.log.record(handle));
        if old.is_garbage() || old.is_pinned() || hlc <= held.hlc || self.entries.is_void(slot.0, hlc.0) {
            return None;
        }
        let (new, version) = (old.restamped(hlc)?, Version { hlc, ..held });
        let gone = self.entry_hash(&old, self.entries.log.record(handle));
        let record = self.entries.log.record_mut(handle);
        let done = change(new.value_mut(record), [held, version])?;
        new.write_stamp(record);
        new.touch(record);
        new.forget_position(record);
        let came = self.entry_hash(&new, self.entries.log.record(handle));
        self.entries.trees.replace(
            self.entries.copies_of(slot.0),
            self.entries.placement.local(hash.0),
            hash.0,
            [gone, came],
        );
        self.note_held(&new, handle);
        self.entries.stats.in_place += 1;
        if self.is_sampled(hash) {
            self.sample_write(hash.0);
        }
        Some((version, done))
    }

    /// Records that this process has started a run in the value of this key.
    pub(crate) fn set_own_mutations(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        if let Some(handle) = self.entries.find_valid(slot, hash.0, key) {
            self.entries.flag_own_mutations(handle);
        }
    }

    /// Whether this shard has held the key without a break since `set_own_mutations`. The value then has all mutations
    /// of this process, which may continue its run.
    ///
    /// A record that replaces a flagged one inherits the flag, because a join keeps all mutations. An evicted or
    /// dropped record loses it: the copy that comes back from another owner may lack this process's last mutation.
    pub(crate) fn has_own_mutations(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> bool {
        self.entries
            .find_valid(slot, hash.0, key)
            .map(|handle| Header::read(self.entries.log.record(handle)))
            .is_some_and(|header| header.has_own_mutations() && !header.is_stub())
    }

    /// Updates a segment's summary for a new record: its namespace, its expiry and sweep times, and its pin.
    pub(super) fn note(&mut self, handle: Handle) {
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        let due = header.due(record);
        let live_until = header.live_until(record);
        self.sweep.expect(due);
        let segment = self.entries.log.segment_mut(slot_of(handle));
        segment.live_until = segment.live_until.min(live_until);
        segment.release_at = segment.release_at.min(live_until);
        segment.namespaces |= namespace_bit(header.namespace());
        self.entries.log.note(handle, due, if header.is_pinned() { header.capacity() } else { 0 });
        self.note_suited(&header, handle);
    }

    /// Removes a record from the index, and frees it.
    pub(super) fn drop_record(&mut self, handle: Handle) {
        debug_assert!(self.entries.is_indexed(handle), "a record is dropped once");
        let hash = Header::read(self.entries.log.record(handle)).hash;
        self.entries.index.remove(self.entries.placement.local(hash), hash, handle);
        self.note_gone_at(handle);
        self.forget_record(handle);
    }

    /// Frees a record that is no longer in the index.
    pub(super) fn forget_record(&mut self, handle: Handle) {
        debug_assert!(!self.entries.is_indexed(handle), "the index never leads to a freed record");
        let record = self.entries.log.record(handle);
        let header = Header::read(record);
        let gone = self.entry_hash(&header, record);
        self.tree_remove(header.namespace(), header.hash, gone);
        self.count(&header, false);
        self.entries.actors.release(header.actor());
        self.entries.log.kill(handle);
    }

    /// Sets the bytes that the shard holds outside the memtable: hints, requests in flight and buffers. Evicts entries
    /// that no longer fit. Call [`Memtable::room_for`] first if the limit must hold.
    pub fn set_reserved(&mut self, bytes: u64) {
        self.reserved = bytes;
        self.make_room(0);
        self.settle();
    }

    /// Adds `bytes` to the reserved ones until the next `set_reserved`, if eviction can free them.
    pub(crate) fn reserve_more(&mut self, bytes: u64) -> bool {
        let fits = self.free(bytes);
        self.reserved += if fits { bytes } else { 0 };
        fits
    }

    /// The bytes outside the memtable that count against its limit.
    #[inline]
    pub(crate) fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Changes the limit. Entries that no longer fit are evicted at once, in linear time.
    pub fn set_limit(&mut self, bytes: u64) {
        self.limit = bytes;
        self.trim_ghosts(0);
        self.make_room(0);
        self.settle();
    }

    /// Raises the limit to `bytes`, or lowers it by one step. A step takes only memory that eviction can free, so the
    /// limit stays above the namespaces without eviction.
    pub(crate) fn approach_limit(&mut self, bytes: u64) {
        /// One step evicts for a few milliseconds.
        const STEP_BYTES: u64 = 4 << 20;
        let usage = self.unevictable_usage();
        let step = self.limit.saturating_sub(bytes).min(STEP_BYTES).min(usage.limit.saturating_sub(usage.bytes));
        if bytes > self.limit {
            self.set_limit(bytes);
        } else if step > 0 && self.free(step) {
            self.set_limit(self.limit - step);
        }
    }

    /// The bytes that count against the limit.
    pub fn accounted(&self) -> u64 {
        self.entries.bytes() + self.large.bytes() + self.sampling.bytes() + self.reserved
    }

    /// The hard limit, in bytes.
    #[inline]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Counters and gauges.
    pub fn stats(&self) -> &MemtableStats {
        &self.entries.stats
    }

    /// Brings the gauges up to date at the end of a call.
    pub(super) fn settle(&mut self) {
        self.detach_large();
        self.entries.update_gauges();
    }
}
