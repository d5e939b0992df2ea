//! The replica's cold values: finds their stubs, loads them, and returns them to memory (tier/README.md).

use super::{Replica, durable::record};
use crate::{
    id::{KeyHash, NamespaceId},
    outbox::ShardOutbox,
    storage::{NamespaceSlot, Put, Reserve},
    tier::{
        Place, Source, Stub, TierCommand, TierConfig, TierStats,
        directory::Item,
        fingerprint,
        in_use::InUse,
        loads::{Load, Loads, Staged},
    },
    time::{Mono, Now},
    value::{Body, Entry},
    wire::{ReadPurpose, peer::KeyRef},
};

/// The end of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadResult {
    /// The value is in memory again.
    Promoted,
    /// The value was read, but its stub is gone or stays.
    Read,
    /// The value is gone permanently, and its stub is a ghost.
    Lost,
    /// The store cannot return the value of a namespace without eviction. The stub is still there.
    Damaged,
    /// The stub stays without its value.
    Failed,
}

impl Replica {
    /// Turns the tier on, before the first entry.
    pub(crate) fn open_tier(&mut self, config: TierConfig, in_use: InUse) {
        self.table.open_tier(config, in_use, self.config.seed);
        self.loads = Some(Box::new(Loads::new(self.config.memory, self.config.seed)));
        self.durable.open_tier(config.value_min, self.tier_bytes());
    }

    /// The ring file continues after this directory of an earlier process. Returns `false` if the ring file does not
    /// have it.
    pub(crate) fn continue_ring(&mut self, directory: Place) -> bool {
        let ring = self.table.ring_mut().filter(|ring| ring.is_readable(directory.position));
        ring.map(|ring| ring.continue_after(directory)).is_some()
    }

    /// Whether the ring file still has a record.
    pub(crate) fn is_in_ring(&self, place: Place) -> bool {
        self.table.ring().is_some_and(|ring| ring.is_readable(place.position))
    }

    /// Adds the stub of a value that an earlier process left in the ring file. Returns whether it did.
    pub(crate) fn restore_stub(&mut self, now: Now, slot: NamespaceSlot, hash: KeyHash, item: &Item<'_>) -> bool {
        let (wall, stub) = (self.clock.wall(now), Stub::in_ring(item.place, item.kind));
        let stub = (stub, Reserve::Keep);
        let is_added = self.is_in_ring(item.place)
            && matches!(self.table.put_stub(wall, slot, hash, item.key, &item.entry(), stub), Put::Applied { .. });
        self.loads_mut().into_iter().for_each(|loads| loads.stats.restored += u64::from(is_added));
        is_added
    }

    /// The most bytes that hidden stubs may take. Unevictable entries and buffered records come first. The records
    /// grow by up to a half when they are loaded.
    pub(crate) fn hidden_bytes_max(&self) -> u64 {
        let (memory, needed) = (self.config.memory, self.table.unevictable_usage().bytes + self.disk_bytes() * 3 / 2);
        (memory / 4 * 3).saturating_sub(needed).min(memory / 2)
    }

    /// The loads, if the tier is on.
    #[inline]
    pub(crate) fn loads(&self) -> Option<&Loads> {
        self.loads.as_deref()
    }

    /// As `loads`.
    #[inline]
    pub(crate) fn loads_mut(&mut self) -> Option<&mut Loads> {
        self.loads.as_deref_mut()
    }

    /// Bytes that the tier holds beside the memtable.
    #[inline]
    pub(crate) fn tier_bytes(&self) -> u64 {
        self.loads().zip(self.table.ring()).map_or(0, |(loads, ring)| loads.bytes() + ring.bytes())
    }

    /// The counters and gauges of the tier.
    pub(crate) fn tier_stats(&self) -> Option<TierStats> {
        self.loads().map(|loads| self.table.tier_counted(loads.stats))
    }

    /// The entry of a key with an empty value, and its stub, if the value is cold.
    #[inline]
    pub(crate) fn stub(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Option<(Entry<'_>, Stub)> {
        self.table.stub(slot, key.hash, key.key)
    }

    /// As `stub`, by the key's hash alone.
    pub(crate) fn stub_by_hash(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<(KeyRef<'_>, Entry<'_>, Stub)> {
        let namespace = self.namespace_in(slot)?;
        let (key, entry, stub) = self.table.stub_by_hash(slot, hash)?;
        Some((KeyRef { namespace, hash, key }, entry, stub))
    }

    /// Whether a read may answer with a miss if its value is not loaded in time. No other code may decide that.
    pub(crate) fn may_miss_cold(&self, namespace: NamespaceId, purpose: ReadPurpose) -> bool {
        purpose.may_miss() && self.live_rules(namespace).is_some_and(|rules| rules.may_lose_cold())
    }

    /// Whether a join with `entry` needs the cold value of its key.
    pub(crate) fn join_needs_load(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        self.table.put_needs_load(slot, key.hash, key.key, entry)
    }

    /// Whether the ring file has overwritten the value of a stub.
    pub(crate) fn is_overwritten(&self, stub: &Stub) -> bool {
        stub.position.zip(self.table.ring()).is_some_and(|(position, ring)| !ring.is_readable(position))
    }

    /// Drops a stub whose value is lost. Returns `false` if the stub is gone already.
    pub(crate) fn lose_stub(&mut self, slot: NamespaceSlot, key: &KeyRef<'_>, stub: &Stub) -> bool {
        self.table.lose_stub(slot, key.hash, key.key, stub)
    }

    /// Starts to load a value into memory, or joins its running load. Returns when that load began; `None` if too many
    /// are under way. The caller has freed `Load::bytes_for`.
    pub(crate) fn load(&mut self, now: Mono, key: &KeyRef<'_>, stub: Stub) -> Option<Mono> {
        let loads = self.loads_mut()?;
        if let Some(load) = loads.running(&stub) {
            load.promotes = true;
            return Some(load.began);
        }
        loads.may_start(Load::bytes_for(key.key, &stub), false).then(|| {
            let (namespace, hash, key) = (key.namespace, key.hash, key.key.into());
            loads.start(Load { namespace, hash, key, stub, is_background: false, promotes: true, began: now });
            now
        })
    }

    /// The most bytes of values that can be staged at once.
    pub(crate) fn staging_bytes(&self) -> u64 {
        self.loads().map_or(0, Loads::staging_max)
    }

    /// Loads a value for repair or range transfer, without promoting it. May evict entries, and demote others.
    pub(crate) fn stage(&mut self, now: Mono, slot: NamespaceSlot, key: &KeyRef<'_>, stub: &Stub) -> Staged {
        if self.is_overwritten(stub) && self.live_rules(key.namespace).is_none_or(|rules| rules.may_lose_cold()) {
            self.lose_stub(slot, key, stub);
            return Staged::Lost;
        }
        let (bytes, Self { table, loads, .. }) = (Load::bytes_for(key.key, stub), self);
        let Some(loads) = loads else { return Staged::Lost };
        if let Some(value) = loads.staged(stub) {
            return if value.is_some() { Staged::Ready } else { Staged::Busy };
        }
        if let Some(load) = loads.running(stub) {
            return if load.is_background { Staged::Loading } else { Staged::Busy };
        }
        if !loads.may_start(bytes, true) || !table.reserve_more(bytes) {
            return Staged::Busy;
        }
        let (namespace, hash, key, stub) = (key.namespace, key.hash, key.key.into(), *stub);
        loads.start(Load { namespace, hash, key, stub, is_background: true, promotes: false, began: now });
        Staged::Loading
    }

    /// The value that `stage` has loaded.
    pub(crate) fn staged(&self, stub: &Stub) -> Option<&[u8]> {
        self.loads()?.staged(stub)?
    }

    /// Drops a staged value.
    pub(crate) fn unstage(&mut self, stub: &Stub) {
        self.loads_mut().into_iter().for_each(|loads| loads.unstage(stub));
    }

    /// Ends a load with its record, or with whether the record is lost.
    pub(crate) fn end_load(&mut self, now: Mono, load: &Load, record: Result<&[u8], bool>) -> LoadResult {
        let Load { namespace, hash, ref key, ref stub, .. } = *load;
        let value = record.and_then(|record| value_of(load, record).ok_or(true));
        let is_evictable = self.rules(namespace).is_none_or(|rules| rules.may_lose_cold());
        let Some((slot, loads)) = self.slot(namespace).zip(self.loads.as_mut()) else { return LoadResult::Failed };
        let unmarked = value.ok().and_then(|value| self.table.without_retired_marks(slot, value));
        let value = unmarked.as_deref().map_or(value, Ok);
        loads.stats.load_failures += u64::from(value.is_err());
        if load.is_background && !(is_evictable && value == Err(true)) {
            loads.stage(now, stub, value.ok());
        }
        match value {
            Ok(value) if load.promotes && self.table.promote(slot, hash, key, stub, value) => {
                loads.stats.promotions += 1;
                LoadResult::Promoted
            }
            Ok(_) => LoadResult::Read,
            Err(true) if is_evictable && self.table.lose_stub(slot, hash, key, stub) => LoadResult::Lost,
            Err(true) if !is_evictable => LoadResult::Damaged,
            Err(_) => LoadResult::Failed,
        }
    }

    /// See `Memtable::forget_uses`.
    pub(crate) fn forget_uses(&mut self, slot: NamespaceSlot, hash: KeyHash) {
        self.table.forget_uses(slot, hash);
    }

    /// See `Memtable::take_wanted`.
    pub(crate) fn take_wanted(&mut self) -> Vec<(NamespaceSlot, KeyHash)> {
        self.table.take_wanted()
    }

    /// Whether the tier has work for the end of the input.
    #[inline]
    pub(crate) fn has_tier_work(&self) -> bool {
        self.loads().is_some_and(|loads| {
            loads.has_unsent() || self.table.has_wanted() || self.table.ring().is_some_and(|ring| ring.has_outgoing())
        })
    }

    /// Gives the driver the new records, and then the new loads.
    pub(crate) fn flush_tier(&mut self, out: &mut dyn ShardOutbox) {
        let Some((ring, loads)) = self.table.ring_mut().zip(self.loads.as_mut()) else { return };
        ring.flush(|command| out.tier(command));
        let mut stored = Vec::new();
        loads.send_new(|id, load| {
            let source = match load.stub.place() {
                Some(place) => Source::Ring(place),
                None => {
                    record::entry_key(&mut stored, load.namespace, load.hash, &load.key);
                    Source::Store(&stored)
                }
            };
            out.tier(&TierCommand::Load { id, source, is_background: load.is_background });
        });
    }

    /// See `TierEvent::Written`.
    pub(crate) fn on_ring_written(&mut self, through: u64) {
        self.table.ring_mut().into_iter().for_each(|ring| ring.on_written(through));
    }

    /// See `TierEvent::Writable`.
    pub(crate) fn set_ring_writable(&mut self, is_writable: bool) {
        self.table.ring_mut().into_iter().for_each(|ring| ring.set_writable(is_writable));
    }

    /// Periodic work: refills the write budget, appends the directory, and drops old staged values.
    pub(crate) fn maintain_tier(&mut self, now: Mono) {
        if let Some((ring, loads)) = self.table.ring_mut().zip(self.loads.as_mut()) {
            ring.maintain(now);
            ring.append_due_directory(now);
            loads.expire_staged(now);
        }
    }
}

/// The value in a loaded record; `None` if the record is damaged, or belongs to another version.
fn value_of<'a>(load: &Load, loaded: &'a [u8]) -> Option<&'a [u8]> {
    if load.stub.position.is_some() {
        return load.stub.value_in(loaded);
    }
    let entry = record::read_entry_value(loaded)?;
    let Body::Value(value) = entry.body else { return None };
    let is_same = fingerprint(load.hash, entry.version) == load.stub.fingerprint;
    (is_same && value.len() == load.stub.value_len as usize).then_some(value)
}
