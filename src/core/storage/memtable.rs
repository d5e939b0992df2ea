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

use super::actors::Actors;
use super::changes::{Changed, Changes};
use super::demotion::Cold;
use super::eviction::TOMBSTONE_SHARE;
use super::expiry::Sweep;
use super::exports::Exports;
use super::ghosts::Ghosts;
use super::index::{Index, Placement, SEVERAL};
use super::large::Collections;
use super::prefetch::Prefetched;
use super::quota::{NAMESPACE_BYTES, Namespace};
use super::reclaim::Reclaim;
use super::record::{Header, RecordDraft, SLACK_MAX};
use super::sampling::Sampling;
use super::segments::{Class, Handle, Log, namespace_bit, slot_of};
use super::unevictable::Unevictable;
use super::watermarks::WatermarkTable;
use super::{
    Full, KEY_BYTES_MAX, LocalCopy, Lookup, MemtableConfig, MemtableStats, NamespaceSlot, Put, PutOptions,
    RECORD_SHARE, Reserve, VALUE_BYTES_MAX,
};
use crate::id::{KeyHash, PartitionId};
use crate::merkle::{STEP_MS, Trees};
use crate::tier::Stub;
use crate::time::Wall;
use crate::value::field_expiry::has_expiring_field;
use crate::value::join::{order, wins};
use crate::value::{Body, Entry, Hlc, Version};
use crate::version::Watermarks;
use ceiling::Ceiling;
use dead_bytes::DeadBytes;
use std::cmp::Ordering;
use std::sync::{Arc, atomic::AtomicU32};

/// The entries of one shard. Single-threaded and deterministic: each result depends only on the earlier calls.
///
/// storage/README.md, "State of the memtable", says why some fields are open to the other files of this module.
pub struct Memtable {
    // The entries and their accounting. Puts, eviction, expiry, flushes and demotion all change these together.
    pub(super) placement: Placement,
    pub(super) log: Log,
    pub(super) index: Index<SEVERAL>,
    pub(super) ghosts: Ghosts,
    pub(super) watermarks: WatermarkTable,
    pub(super) trees: Trees,
    pub(super) actors: Actors,
    pub(super) namespaces: Vec<Option<Namespace>>,
    pub(super) stats: MemtableStats,
    /// The wall time that the last call passed in.
    pub(super) wall: Wall,

    // Parts whose steps alternate between their own state and the entries. Their fields are private to their files.
    pub(super) large: Collections,
    /// `None`: there is no SSD tier.
    pub(super) cold: Option<Box<Cold>>,
    pub(super) reclaim: Reclaim,
    pub(super) sampling: Sampling,

    limit: u64,
    ceiling: Ceiling,
    reserved: u64,
    /// Flushed entries may still be in memory (`flush`).
    flushing: bool,
    sweep: Sweep,
    dead_bytes: DeadBytes,
    unevictable: Unevictable,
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
        let placement = Placement::new(config.partitions, config.shards, config.shard);
        let mut made = Self {
            limit: config.limit,
            ceiling: Ceiling::default(),
            reserved: 0,
            placement,
            log: Log::new(config.limit),
            index: Index::new(placement.count()),
            ghosts: Ghosts::new(placement),
            watermarks: WatermarkTable::default(),
            trees: Trees::new(config.limit, config.partitions, placement.count()),
            actors: Actors::new(config.seed),
            namespaces: Vec::new(),
            stats: MemtableStats::default(),
            sweep: Sweep::default(),
            dead_bytes: DeadBytes::default(),
            flushing: false,
            changes: Changes::default(),
            exports: Exports::default(),
            wall: Wall(0),
            unevictable: Unevictable::default(),
            large: Collections::default(),
            reclaim: Reclaim::default(),
            sampling: Sampling::default(),
            cold: None,
        };
        made.settle();
        made
    }

    pub(super) fn is_evictable(&self, namespace: u16) -> bool {
        self.namespaces[usize::from(namespace)].expect("a namespace is declared before its first use").evictable
    }

    #[inline]
    pub(super) fn find(&self, slot: NamespaceSlot, hash: u64, key: &[u8]) -> Option<Handle> {
        self.index.find(self.placement.local(hash), hash, |handle| self.is_at(handle, slot, hash, key))
    }

    /// Whether the record at `handle` has this key.
    #[inline(always)] // As a function of its own it reads the header that its caller reads again.
    fn is_at(&self, handle: Handle, slot: NamespaceSlot, hash: u64, key: &[u8]) -> bool {
        let record = self.log.record(handle);
        let header = Header::read(record);
        header.hash == hash && header.namespace() == slot.0 && header.key(record) == key
    }

    /// As `find`, without void records.
    #[inline]
    pub(super) fn find_valid(&self, slot: NamespaceSlot, hash: u64, key: &[u8]) -> Option<Handle> {
        self.find(slot, hash, key).filter(|handle| self.is_valid(slot, *handle))
    }

    #[inline]
    pub(super) fn is_valid(&self, slot: NamespaceSlot, handle: Handle) -> bool {
        !self.flushing || !self.is_void(slot.0, Header::read(self.log.record(handle)).hlc)
    }

    #[inline]
    pub(super) fn entry(&self, handle: Handle) -> Entry<'_> {
        let record = self.log.record(handle);
        let header = Header::read(record);
        header.entry(record, self.actors.resolve(header.actor()))
    }

    /// The entry at `handle`. The error is the version of a stub.
    #[inline]
    fn resident(&self, handle: Handle) -> Result<Entry<'_>, Version> {
        let record = self.log.record(handle);
        let header = Header::read(record);
        let entry = header.entry(record, self.actors.resolve(header.actor()));
        if header.is_stub() { Err(entry.version) } else { Ok(entry) }
    }

    /// As `resident`, and counts the use.
    #[inline]
    fn used(&mut self, handle: Handle) -> Result<Entry<'_>, Version> {
        let record = self.log.record_mut(handle);
        Header::read(record).touch(record);
        self.resident(handle)
    }

    fn lookup_absent(&self, hash: u64) -> Lookup<'_> {
        match self.ghosts.lookup(hash).filter(|ghost| !self.is_unswept(ghost.namespace, ghost.hlc)) {
            Some(ghost) => Lookup::Ghost(self.ghost_version(ghost)),
            None => Lookup::Absent,
        }
    }

    /// Looks a key up and counts the use.
    pub fn get(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        let Some(handle) = self.find_valid(slot, hash.0, key) else { return self.lookup_absent(hash.0) };
        self.used(handle).map_or_else(Lookup::Cold, Lookup::Found)
    }

    /// The entry of a key, and whether its use count is at its maximum. Several threads may call this at once. A
    /// matching `prefetched` record saves the index lookup.
    #[inline]
    pub(crate) fn get_shared(
        &self,
        slot: NamespaceSlot,
        hash: KeyHash,
        key: &[u8],
        prefetched: Prefetched<'_>,
    ) -> Option<(Entry<'_>, bool)> {
        let from_prefetch = prefetched.handle().filter(|handle| self.is_at(*handle, slot, hash.0, key));
        let handle =
            from_prefetch.or_else(|| self.find(slot, hash.0, key)).filter(|handle| self.is_valid(slot, *handle))?;
        let record = self.log.record(handle);
        let header = Header::read(record);
        (!header.is_stub()).then(|| (header.entry(record, self.actors.resolve(header.actor())), header.is_popular()))
    }

    /// Counts a use of the entry of this hash, if it is still here.
    pub(crate) fn touch(&mut self, hash: KeyHash) {
        let log = &self.log;
        let is_match = |handle| Header::read(log.record(handle)).hash == hash.0;
        if let Some(handle) = self.index.find(self.placement.local(hash.0), hash.0, is_match) {
            let record = self.log.record_mut(handle);
            Header::read(record).touch(record);
        }
    }

    /// Reads a key, and counts the use.
    #[inline]
    pub fn read(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> LocalCopy<'_> {
        let Some(handle) = self.find_valid(slot, hash.0, key) else {
            let partition = self.placement.partition(self.placement.local(hash.0));
            let Watermarks { evicted, tombstone } = self.watermarks(slot, partition);
            let watermark = evicted.max(tombstone);
            let forgotten = match self.lookup_absent(hash.0) {
                Lookup::Ghost(version) => version.max(watermark),
                Lookup::Found(_) | Lookup::Cold(_) | Lookup::Absent => watermark,
            };
            return LocalCopy::Absent { forgotten };
        };
        self.used(handle).map_or_else(LocalCopy::Cold, LocalCopy::Entry)
    }

    /// Looks a key up without counting a use.
    pub fn peek(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> Lookup<'_> {
        match self.find_valid(slot, hash.0, key) {
            Some(handle) => self.resident(handle).map_or_else(Lookup::Cold, Lookup::Found),
            None => self.lookup_absent(hash.0),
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
        self.stats.out_of_memory += u64::from(full != Full::Cold && !options.is_first_try);
        let has_many_tombstones = self.stats.held_tombstone_bytes > self.limit / TOMBSTONE_SHARE;
        Put::OutOfMemory(if full == Full::Memory && has_many_tombstones { Full::Tombstones } else { full })
    }

    #[inline]
    fn put_incoming(&mut self, now: Wall, incoming: &Incoming<'_>) -> Put {
        let Incoming { slot, hash, key, entry, stub, .. } = *incoming;
        self.wall = now;
        if key.len() > KEY_BYTES_MAX || entry.body.len() > VALUE_BYTES_MAX {
            return Put::TooLarge;
        }
        let unmarked = self.without_retired_marks(slot, entry.value());
        let entry = &entry.with_value(unmarked.as_deref());
        if has_expiring_field(entry.value()) || stub.is_some_and(|stub| stub.is_typed) {
            self.reclaim.mark(self.placement.local(hash));
        }
        let answer = self.join(&Incoming { entry, ..*incoming });
        if matches!(answer, Put::Applied { .. }) && self.exceeds_quota(slot.0, 0) && self.is_evictable(slot.0) {
            self.keep_quota_after_write(slot.0, hash, (key.len() + entry.body.len()) as u64);
        }
        self.settle();
        answer
    }

    fn join(&mut self, incoming: &Incoming<'_>) -> Put {
        let Incoming { slot, hash, key, entry, pin, reserve, stub } = *incoming;
        if self.is_void(slot.0, entry.version.hlc.0) {
            return Put::Superseded { version: self.flushed(slot), hold_until: None };
        }
        let mut found = self.find(slot, hash, key);
        if let Some(handle) = found.filter(|_| self.flushing)
            && self.is_void(slot.0, Header::read(self.log.record(handle)).hlc)
        {
            self.drop_record(handle);
            found = None;
        }
        let Some(handle) = found else {
            let (ghost, age) = self.ghosts.lookup_with_age(hash).map(|(it, age)| (self.ghost_version(it), age)).unzip();
            if let Some(version) = ghost.filter(|version| wins(*version, entry.version)) {
                return Put::Superseded { version, hold_until: None };
            }
            let class = if age.is_some_and(|age| age < self.stats.entries) { Class::Main } else { Class::Small };
            let stored = self.store(incoming, None, class);
            if ghost == Some(entry.version) && matches!(stored, Put::Applied { .. }) {
                self.note_filled(slot, hash);
                return stored;
            }
            // A stub is no change: an earlier process had its value.
            return if stub.is_some() { stored } else { self.exported(stored, slot, hash, key, entry) };
        };
        debug_assert!(stub.is_none(), "a stub never replaces a record");
        let is_stub = Header::read(self.log.record(handle)).is_stub();
        if is_stub && self.want_for_put(slot, handle, entry) {
            return Put::OutOfMemory(Full::Cold);
        }
        let old = self.entry(handle);
        match order(entry.version, old.version) {
            // A stub takes the value only if it must change. Otherwise repairs would undo demotion.
            Ordering::Equal
                if is_stub && entry.body != Body::Tombstone && (pin || entry.hold_until > old.hold_until) =>
            {
                let entry = &Entry { hold_until: entry.hold_until.max(old.hold_until), ..*entry };
                self.store(&Incoming { entry, ..*incoming }, Some(handle), Class::Small)
            }
            Ordering::Equal if is_stub => Put::Applied { pin: None },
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
                let pinned = Header::read(self.log.record(handle)).is_pinned();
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
                    let pinned = Header::read(self.log.record(handle)).is_pinned();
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
        if let Some(handle) = self.find_valid(slot, hash.0, key) {
            let held = self.entry(handle);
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
        let record = self.log.record(handle);
        let header = Header::read(record);
        let (key, value) = (header.key(record).to_vec(), header.value(record).to_vec());
        let old = self.entry(handle);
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
        let cleaned = self.stats.segments_cleaned;
        let growth = self.actors.growth(writer);
        if growth > 0 && !self.make_room(growth) {
            return Put::OutOfMemory(Full::Memory);
        }
        // Cleaning may have moved or evicted the found record.
        let found = self.found_since(cleaned, winner, found);
        let Some(actor) = self.actors.acquire(writer) else { return Put::OutOfMemory(Full::Memory) };
        let answer = self.store_stamped(winner, actor, found, admitted);
        match answer {
            Put::Applied { .. } if self.is_sampled(KeyHash(winner.hash)) => self.sample_write(winner.hash),
            Put::Applied { .. } => {}
            Put::Superseded { .. } | Put::OutOfMemory(_) | Put::TooLarge => self.actors.release(actor),
        }
        answer
    }

    /// The current handle of the old record. It is looked up again if `segments_cleaned` has moved past `cleaned`.
    fn found_since(&self, cleaned: u64, winner: &Incoming<'_>, found: Option<Handle>) -> Option<Handle> {
        if self.stats.segments_cleaned == cleaned { found } else { self.find(winner.slot, winner.hash, winner.key) }
    }

    /// The second half of `store`, which releases the actor if this fails.
    fn store_stamped(&mut self, winner: &Incoming<'_>, actor: u16, found: Option<Handle>, admitted: Class) -> Put {
        let Incoming { slot, hash, key, entry, pin, stub, .. } = *winner;
        let evictable = self.is_evictable(slot.0);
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
            since: (tombstone || entry.outlasts_its_end()).then_some(self.wall),
            tombstone,
            pinned: pin,
            frequency: 0,
            key,
            value,
            stub,
        };
        let needed = draft.needed();
        if u64::from(needed) > self.limit / RECORD_SHARE {
            return Put::TooLarge;
        }
        if !tombstone && !evictable && self.outgrows_quota(slot, found, needed) {
            self.release_expired_for_write(Some(slot.0));
            if self.outgrows_quota(slot, found, needed) {
                return Put::OutOfMemory(Full::Namespace);
            }
        }
        if let Some(handle) = found {
            let old = Header::read(self.log.record(handle));
            draft.frequency = old.frequency() + 1;
            let capacity = old.capacity();
            // Evictable tombstones have a queue of their own. Others overwrite the value, so that a delete needs no
            // memory.
            let fits = (old.is_tombstone() == tombstone || !evictable)
                && !self.is_linked_and_emptied(&old)
                && needed <= capacity
                && (capacity - needed <= SLACK_MAX || tombstone || !self.log.stands_alone(handle));
            if fits {
                self.overwrite(handle, &old, &draft);
                return Put::Applied { pin: pin.then(|| self.pin_of(handle)) };
            }
        }
        if tombstone && !evictable && self.exceeds_tombstone_quota(slot.0, u64::from(needed)) {
            return Put::OutOfMemory(Full::Tombstones);
        }
        let class = match (evictable, tombstone) {
            (false, _) => Class::Held,
            (true, _) if draft.stub.is_some() => Class::Stubs,
            (true, true) => Class::Tombstones,
            (true, false) => admitted,
        };
        self.append(winner, &draft, found, class)
    }

    /// Writes the entry over an old record that is large enough.
    fn overwrite(&mut self, handle: Handle, old: &Header, draft: &RecordDraft<'_>) {
        self.count(old, false);
        let gone = self.entry_hash(old, self.log.record(handle));
        self.actors.release(old.actor());
        if old.is_pinned() {
            self.log.note_unpinned(handle, old.capacity());
        }
        let header = draft.write(self.log.record_mut(handle));
        self.tree_add(handle);
        self.tree_remove(old.namespace(), old.hash, gone);
        match header.is_tombstone() && self.log.stands_alone(handle) {
            true => self.log.cut(handle),
            false => self.log.trim(handle, old),
        }
        self.inherit_own_mutations(old, handle);
        self.count(&header, true);
        self.note(handle);
        self.stats.in_place += 1;
    }

    /// Writes a new record, and drops the old one.
    fn append(&mut self, winner: &Incoming<'_>, draft: &RecordDraft<'_>, found: Option<Handle>, class: Class) -> Put {
        let Incoming { slot, hash, key, pin, reserve, .. } = *winner;
        let (local, needed) = (self.placement.local(hash), draft.needed());
        let cleaned = self.stats.segments_cleaned;
        self.keep_ceiling(u64::from(needed));
        let is_refused = class == Class::Held && !self.fits_beside_cache(needed, reserve);
        if is_refused || !self.room_to_append(class, needed, hash) {
            return Put::OutOfMemory(Full::Memory);
        }
        let found = self.found_since(cleaned, winner, found);
        let handle = self.log.append(class, needed);
        let header = draft.write(self.log.record_mut(handle));
        match found {
            Some(old) => {
                self.index.replace(local, hash, old, handle);
                self.tree_add(handle);
                self.inherit_own_mutations(&Header::read(self.log.record(old)), handle);
                self.forget_record(old);
            }
            None => {
                let log = &self.log;
                self.index.insert(local, hash, handle, |other| Header::read(log.record(other)).hash);
                self.tree_add(handle);
            }
        }
        self.stats.ghost_hits += u64::from(self.replace_ghost(hash, handle));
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
        if self.exceeds_quota(slot.0, 0) && self.is_evictable(slot.0) {
            // Leave this case to `put`, which evicts entries of the namespace.
            return None;
        }
        let handle = self.find_valid(slot, hash.0, key)?;
        let entry = self.resident(handle).ok()?;
        let (held, hlc) = (entry.version, stamp(&entry)?);
        let old = Header::read(self.log.record(handle));
        if old.is_garbage() || old.is_pinned() || hlc <= held.hlc || self.is_void(slot.0, hlc.0) {
            return None;
        }
        let (new, version) = (old.restamped(hlc)?, Version { hlc, ..held });
        let gone = self.entry_hash(&old, self.log.record(handle));
        let record = self.log.record_mut(handle);
        let done = change(new.value_mut(record), [held, version])?;
        new.write_stamp(record);
        new.touch(record);
        new.forget_position(record);
        let came = self.entry_hash(&new, self.log.record(handle));
        self.trees.replace(self.copies_of(slot.0), self.placement.local(hash.0), hash.0, [gone, came]);
        self.note_held(&new, handle);
        self.stats.in_place += 1;
        if self.is_sampled(hash) {
            self.sample_write(hash.0);
        }
        Some((version, done))
    }

    /// Records that this process has started a run in the value of this key.
    pub(crate) fn set_own_mutations(&mut self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) {
        if let Some(handle) = self.find_valid(slot, hash.0, key) {
            self.flag_own_mutations(handle);
        }
    }

    /// Whether this shard has held the key without a break since `set_own_mutations`. The value then has all mutations
    /// of this process, which may continue its run.
    ///
    /// A record that replaces a flagged one inherits the flag, because a join keeps all mutations. An evicted or
    /// dropped record loses it: the copy that comes back from another owner may lack this process's last mutation.
    pub(crate) fn has_own_mutations(&self, slot: NamespaceSlot, hash: KeyHash, key: &[u8]) -> bool {
        self.find_valid(slot, hash.0, key)
            .map(|handle| Header::read(self.log.record(handle)))
            .is_some_and(|header| header.has_own_mutations() && !header.is_stub())
    }

    /// The record at `new` replaces `old`.
    #[inline]
    fn inherit_own_mutations(&mut self, old: &Header, new: Handle) {
        if old.has_own_mutations() {
            self.flag_own_mutations(new);
        }
    }

    fn flag_own_mutations(&mut self, handle: Handle) {
        let record = self.log.record_mut(handle);
        Header::read(record).set_own_mutations(record);
    }

    /// Updates a segment's summary for a new record: its namespace, its expiry and sweep times, and its pin.
    pub(super) fn note(&mut self, handle: Handle) {
        let record = self.log.record(handle);
        let header = Header::read(record);
        let due = header.due(record);
        let live_until = header.live_until(record);
        self.sweep.expect(due);
        let segment = self.log.segment_mut(slot_of(handle));
        segment.live_until = segment.live_until.min(live_until);
        segment.release_at = segment.release_at.min(live_until);
        segment.namespaces |= namespace_bit(header.namespace());
        self.log.note(handle, due, if header.is_pinned() { header.capacity() } else { 0 });
        self.note_suited(&header, handle);
    }

    /// Removes a record from the index, and frees it.
    pub(super) fn drop_record(&mut self, handle: Handle) {
        let hash = Header::read(self.log.record(handle)).hash;
        self.index.remove(self.placement.local(hash), hash, handle);
        self.note_gone_at(handle);
        self.forget_record(handle);
    }

    /// Frees a record that is no longer in the index.
    pub(super) fn forget_record(&mut self, handle: Handle) {
        let record = self.log.record(handle);
        let header = Header::read(record);
        let gone = self.entry_hash(&header, record);
        self.tree_remove(header.namespace(), header.hash, gone);
        self.count(&header, false);
        self.actors.release(header.actor());
        self.log.kill(handle);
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

    /// The bytes that count against the limit.
    pub fn accounted(&self) -> u64 {
        self.log.segments_bytes()
            + self.log.tables_bytes()
            + self.index.bytes()
            + self.ghosts.bytes()
            + self.trees.bytes()
            + self.small_tables_bytes()
            + self.large.bytes()
            + self.sampling.bytes()
            + self.reserved
    }

    fn small_tables_bytes(&self) -> u64 {
        self.watermarks.bytes() + self.actors.bytes() + self.namespaces.capacity() as u64 * NAMESPACE_BYTES
    }

    /// The hard limit, in bytes.
    #[inline]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Counters and gauges.
    pub fn stats(&self) -> &MemtableStats {
        &self.stats
    }

    /// Brings the gauges up to date at the end of a call.
    pub(super) fn settle(&mut self) {
        self.detach_large();
        self.stats.ghosts = self.ghosts.live();
        self.stats.segment_bytes = self.log.segments_bytes();
        self.stats.index_bytes = self.index.bytes() + self.log.tables_bytes();
        self.stats.ghost_bytes = self.ghosts.bytes();
        self.stats.tree_bytes = self.trees.bytes();
        self.stats.table_bytes = self.small_tables_bytes();
    }
}

// The entry points of the parts that are private fields. Each part has its state and its rules in its own file.
impl Memtable {
    /// Whether a record or ghost that is still in memory is void. Only a running flush sweep leaves such ones.
    #[inline]
    pub(super) fn is_unswept(&self, namespace: u16, hlc: u64) -> bool {
        self.flushing && self.is_void(namespace, hlc)
    }

    /// A namespace has partitions for `sweep_flushed`.
    pub(super) fn begin_flush_sweep(&mut self) {
        self.flushing = true;
    }

    /// Frees the memory of flushed entries, a whole partition at a time. Returns whether there is more to do.
    pub(super) fn sweep_flushed(&mut self, budget: &mut usize) -> bool {
        if !self.flushing {
            return false;
        }
        self.flushing = (0..self.namespaces.len()).any(|slot| self.sweep_flushed_of(slot, budget));
        self.flushing
    }

    /// Continues the sweep of expired records. Returns whether more work is due now.
    pub(super) fn sweep_step(&mut self, budget: &mut usize) -> bool {
        let Some(mut pass) = self.sweep.due_pass(self.wall) else { return false };
        let has_more = self.sweep_segments(&mut pass, budget);
        self.sweep.advance(pass, has_more, self.wall);
        has_more
    }

    /// The time step that the trees have reached; `None` while they contain entries that expired before it.
    pub(crate) fn trees_at(&self, wall: Wall) -> Option<u64> {
        let step = wall.0 / STEP_MS;
        (!self.sweep.has_due(step * STEP_MS) && !self.ghosts.is_due(wall.0)).then_some(step)
    }

    /// Releases expired values while usage exceeds half of a limit. Returns whether more work is due now.
    pub(super) fn release_expired_in_background(&mut self, budget: &mut usize) -> bool {
        let Some(mut pass) = self.unevictable.due_pass(self) else { return false };
        let has_more = self.release_segments(&mut pass, budget);
        self.unevictable.advance(pass, has_more, self.wall);
        has_more
    }

    /// Turns the cache reserve on or off. It is on at first.
    pub(crate) fn set_cache_reserve(&mut self, is_on: bool) {
        self.unevictable.set_reserve(is_on);
    }

    /// Whether the cache reserve is on.
    #[inline]
    pub(super) fn has_cache_reserve(&self) -> bool {
        self.unevictable.has_reserve()
    }

    /// Sets a fixed threshold for early collection, in bytes of garbage.
    pub(crate) fn set_garbage_max(&mut self, bytes: u64) {
        self.unevictable.set_garbage_max(bytes);
    }

    /// Whether garbage of namespaces without eviction takes enough memory to be collected early.
    pub(crate) fn has_much_garbage(&self) -> bool {
        self.unevictable.has_much_garbage(self)
    }

    /// An upper bound of the sizes of all values, which stays up to date.
    #[inline]
    pub(crate) fn largest_value(&self) -> &Arc<AtomicU32> {
        self.changes.largest_value()
    }

    /// Notes a changed key of a namespace that is stored on disk.
    pub(super) fn note_change(&mut self, header: &Header, key: Box<[u8]>) {
        self.note_unstored(header.hash);
        self.changes.note_key(header, key);
    }

    /// Notes a raised watermark, even during a restore.
    pub(super) fn note_watermark(&mut self, slot: u16, local: usize) {
        if self.is_stored(slot) {
            self.changes.note_watermark(slot, self.placement.partition(local));
        }
    }

    /// Whether the current entries are being restored from the disk.
    #[inline]
    pub(super) fn is_quiet(&self) -> bool {
        self.changes.is_quiet()
    }

    /// Runs `change` without noting new entries: they are stored already. Entries that it evicts are noted.
    pub(crate) fn quietly<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        self.changes.set_quiet(true);
        let done = change(self);
        self.changes.set_quiet(false);
        done
    }

    /// Runs `change`, and forgets the keys that it notes for the disk.
    pub(super) fn untracked(&mut self, change: impl FnOnce(&mut Self)) {
        let savepoint = self.changes.savepoint();
        change(self);
        self.changes.roll_back(savepoint);
    }

    /// The keys that changed, in order; some of them twice.
    pub(crate) fn take_changes(&mut self) -> Vec<Changed> {
        self.forget_unstored();
        self.changes.take_keys()
    }

    /// Takes at most `most` raised watermarks. They must be stored before the changes that raised them.
    pub(crate) fn take_risen(&mut self, most: usize) -> Vec<(NamespaceSlot, PartitionId)> {
        self.changes.take_watermarks(most)
    }

    /// Whether no entry has changed.
    #[inline]
    pub(crate) fn is_unchanged(&self) -> bool {
        !self.changes.has_keys()
    }
}
