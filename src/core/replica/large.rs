//! Stores and joins the entries of large collections (value/large/README.md).
//!
//! A join with a large copy has the same result as one of flat values, and gets its version by the same rules
//! (`write`). It takes one of three ways:
//!
//! - The headers show that one copy has everything. No element moves.
//! - The arriving entry has deltas that follow the held copy. They are applied.
//! - Otherwise a [`Join`] compares both copies in steps, beside the held one. Its result is stored at the end.

use super::Replica;
use crate::id::KeyHash;
use crate::storage::{Full, LargeChange, Lookup, NamespaceSlot, Put, PutOptions, Reserve};
use crate::time::{Now, Wall};
use crate::value::join::{covers, includes, wins};
use crate::value::large::may_outgrow;
use crate::value::large::{self, Header, Large, Limits, Plan, Reconciliation, Setting, Side, Stays, deltas};
use crate::value::mutation::{is_for_collection, is_query};
use crate::value::{Body, Entry, OwnedEntry, Version};
use crate::wire::peer::KeyRef;
use std::sync::atomic::Ordering;

/// A local join tries this many steps at once. Most end there.
const STEPS_AT_ONCE: usize = 8;
/// A reply of one turn has about this many bytes.
const TURN_BYTES: usize = 256 << 10;
/// The pages that only readers' snapshots keep may take this part of a full shard.
const SNAPSHOT_SHARE: u64 = 16;

/// How far the join of an arriving entry has come.
#[derive(Debug)]
pub(crate) enum Merged {
    /// It is done. `is_new`: the copies had diverged, so the result has a new version.
    Done { put: Put, is_new: bool },
    /// The headers decide it, as `Replica::join` does.
    ByHeaders,
    /// Another replica must send elements.
    NeedsPull,
    /// It needs more steps.
    Running(Box<Join>),
}

/// A join in steps.
#[derive(Debug)]
pub(crate) struct Join {
    /// The other copy's entry, without deltas.
    pub(crate) theirs: OwnedEntry,
    pub(crate) ranges: Reconciliation,
    /// The other copy, if it is in this process.
    source: Option<Large>,
    /// The version of the held copy at the start, and whether the other copy included it.
    began: (Option<Version>, bool),
    tracked: Option<u64>,
}

impl Join {
    pub(crate) fn is_local(&self) -> bool {
        self.source.is_some()
    }

    /// Runs one step of a local join.
    pub(crate) fn step(&mut self, limits: &Limits) {
        if let Some(source) = self.source.as_ref().filter(|_| !self.ranges.is_done()) {
            let answer = source.answer(&self.ranges.question(), limits);
            self.ranges.take(&answer, limits).expect("this process made the answer");
        }
    }
}

/// Applies the deltas of `value` that follow `large`.
pub(crate) fn apply_deltas(large: &mut Large, value: &[u8]) {
    for delta in deltas(value) {
        large.join_delta(&delta).into_iter().for_each(|update| large.apply(&update));
    }
}

impl Replica {
    /// The sizes at which collections change their form, and the steps of joins.
    pub(crate) fn large_limits(&self) -> Limits {
        self.large_limits
    }

    pub(crate) fn set_large_limits(&mut self, limits: Limits) {
        self.large_limits = limits;
    }

    pub(crate) fn large_digests(&self) -> impl Iterator<Item = (KeyHash, [u64; 2])> {
        self.table.all_large().map(|(hash, large)| (hash, large.digests()))
    }

    /// The elements of a large collection.
    #[inline]
    pub(crate) fn large(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Option<&Large> {
        self.table.large(slot, key.hash, key.key)
    }

    /// Where the collection under a key lives.
    pub(crate) fn setting<'a>(&'a self, key: &KeyRef<'a>) -> Setting<'a> {
        let value_max = self.rules(key.namespace).map_or(0, |rules| rules.value_max);
        Setting { key: key.key, heap: self.table.heap(), value_max, limits: self.large_limits }
    }

    /// The memory of all pages minus the weight of the live collections. It grows by the pages that snapshots keep.
    pub(crate) fn spare_bytes(&self) -> i64 {
        self.table.heap().bytes().cast_signed() - self.table.all_large_weight().cast_signed()
    }

    /// In a full shard, a snapshot keeps too many pages if `spare_bytes` was below this when it was taken. `None`: the
    /// shard has free memory.
    pub(crate) fn snapshot_cutoff(&self) -> Option<i64> {
        let share = self.table.limit() / SNAPSHOT_SHARE;
        (self.table.accounted() + share > self.table.limit()).then(|| self.spare_bytes() - share.cast_signed())
    }

    /// The held entry of a key. It does not count as a use.
    #[inline]
    pub(crate) fn held(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Option<Entry<'_>> {
        if let Lookup::Found(entry) = self.table.peek(slot, key.hash, key.key) { Some(entry) } else { None }
    }

    /// As `held`, but a lasting ghost is found as its tombstone.
    pub(crate) fn record(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Option<Entry<'_>> {
        if let Lookup::Found(entry) = self.table.peek_record(slot, key.hash, key.key) { Some(entry) } else { None }
    }

    /// The version of a key's entry or ghost.
    pub(crate) fn version_of(&self, slot: NamespaceSlot, key: &KeyRef<'_>) -> Option<Version> {
        match self.table.peek(slot, key.hash, key.key) {
            Lookup::Found(entry) => Some(entry.version),
            Lookup::Cold(version) | Lookup::Ghost(version) => Some(version),
            Lookup::Absent => None,
        }
    }

    /// The version of the entry under a key hash.
    pub(crate) fn version_by_hash(&self, slot: NamespaceSlot, hash: KeyHash) -> Option<Version> {
        self.table.by_hash(slot, hash).map(|(_, entry, _)| entry.version)
    }

    /// Whether an encoded mutation moves a flat value of `held` bytes into a B-tree.
    #[inline]
    pub(crate) fn moves_into_btree(&self, key: &KeyRef<'_>, held: usize, mutation: &[u8]) -> bool {
        is_for_collection(mutation) && !is_query(mutation) && {
            let setting = self.setting(key);
            held + mutation.len() > setting.large_from() || may_outgrow(held, mutation.len(), setting.value_max)
        }
    }

    /// Checks that the collection under a key hash may grow by `bytes`.
    pub(crate) fn may_grow(&self, slot: NamespaceSlot, hash: KeyHash, bytes: u64) -> Result<(), Full> {
        match self.table.large_weight(slot, hash) {
            0 => Ok(()),
            weight => self.table.may_weigh(slot, hash, weight + 2 * bytes, Reserve::Keep),
        }
    }

    /// Checks that the collection under a key hash may get this weight, and its namespace may grow by `growth`.
    pub(crate) fn may_weigh(&self, slot: NamespaceSlot, hash: KeyHash, weight: u64, growth: u64) -> Result<(), Full> {
        self.table.may_weigh(slot, hash, weight, Reserve::Keep)?;
        self.table.may_grow_collections(slot, growth, Reserve::Keep)
    }

    /// The most bytes that one reply has of a large collection.
    pub(crate) fn reply_bytes(&self, key: &KeyRef<'_>, large: &Large) -> usize {
        let whole = usize::try_from(large.bytes()).ok().filter(|bytes| *bytes <= self.setting(key).value_max as usize);
        whole.unwrap_or(TURN_BYTES + large.largest_element())
    }

    /// Whether the held copy has all mutations of `entry`, or has replaced them.
    pub(crate) fn includes(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        self.held(slot, key).is_some_and(|held| {
            held.version == entry.version || Plan::new(Some(&held), entry, Version::ZERO).stays == Some(Stays::Ours)
        })
    }

    /// Whether `entry` has all mutations of the held copy.
    pub(crate) fn is_behind(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        Plan::new(self.held(slot, key).as_ref(), entry, Version::ZERO).stays == Some(Stays::Theirs)
    }

    /// Whether storing `entry` takes no pull, no load, and no join in steps.
    pub(crate) fn stores_at_once(&self, slot: NamespaceSlot, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        let is_cold = matches!(self.table.peek(slot, key.hash, key.key), Lookup::Cold(_));
        match Plan::new(self.held(slot, key).as_ref(), entry, self.table.flushed(slot)) {
            _ if is_cold => false,
            Plan { stays: Some(Stays::Theirs), sides: Some((ours, _)) } if entry.is_large() => {
                self.follow_deltas(slot, key, &ours, entry.value()).is_some()
            }
            Plan { stays, .. } => stays.is_some(),
        }
    }

    /// Our side of a join as a collection.
    fn ours(&self, slot: NamespaceSlot, key: &KeyRef<'_>, side: &Side) -> Option<Large> {
        side.collection(self.held(slot, key).as_ref(), key.key, self.table.heap())
            .or_else(|| self.large(slot, key).cloned())
    }

    /// The change that the deltas of `value` make of our side, if the result has all mutations of `value`.
    fn follow_deltas(&self, slot: NamespaceSlot, key: &KeyRef<'_>, ours: &Side, value: &[u8]) -> Option<LargeChange> {
        if let Some(held) = self.large(slot, key).filter(|_| ours.has_elements)
            && let [delta] = &deltas(value)[..]
        {
            return held.join_delta(delta).map(|update| LargeChange::Update { update, is_delta: true });
        }
        let mut large = self.ours(slot, key, ours)?;
        apply_deltas(&mut large, value);
        large.includes(&Header::decode(value)?).then_some(LargeChange::Replace { large, is_awaited: true })
    }

    /// Stores a write of this node that is a delta on the held copy, or the held header again.
    pub(super) fn hold_large(
        &mut self,
        wall: Wall,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        options: PutOptions,
    ) -> Put {
        let (held, header) = (self.held(slot, key), entry.without_deltas());
        let is_newer = large::has_deltas(entry.value()) && held.is_none_or(|held| wins(entry.version, held.version));
        let sides = is_newer.then(|| Plan::new(held.as_ref(), entry, Version::ZERO).sides).flatten();
        match sides.and_then(|(ours, _)| self.follow_deltas(slot, key, &ours, entry.value())) {
            Some(change) => {
                // The result may have seen more than the delta, so its own header counts.
                let value = header_of(&change).encode().unwrap_or_default();
                let put =
                    self.put_large(wall, slot, key, &Entry { body: Body::Value(&value), ..header }, change, options);
                self.table.note_deltas(key.hash, entry);
                put
            }
            None => self.table.put(wall, slot, key.hash, key.key, &header, options),
        }
    }

    fn put_large(
        &mut self,
        wall: Wall,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        change: LargeChange,
        options: PutOptions,
    ) -> Put {
        let put = self.table.put_large(wall, slot, key.hash, key.key, entry, change, options);
        self.note_reply_bytes(slot, key);
        put
    }

    /// Counts the replies of a large collection among the largest values.
    pub(super) fn note_reply_bytes(&self, slot: NamespaceSlot, key: &KeyRef<'_>) {
        let bytes = self.large(slot, key).map_or(0, |large| self.reply_bytes(key, large));
        self.table.largest_value().fetch_max(u32::try_from(bytes).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Joins an entry with the held one, if either is large. `elements` is the arriving copy, if that is large and
    /// here.
    pub(crate) fn merge_large(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        arriving: &Entry<'_>,
        elements: Option<Large>,
        reserve: Reserve,
    ) -> Merged {
        let (flushed, known) = (self.table.flushed(slot), self.table.peek(slot, key.hash, key.key));
        let held = match known {
            _ if arriving.version <= flushed => return superseded(flushed),
            Lookup::Ghost(version) if wins(version, arriving.version) => return superseded(version),
            // The put of the header is refused if the join needs the cold value, and starts its load.
            Lookup::Cold(_) => return Merged::ByHeaders,
            Lookup::Found(held) if held.version == arriving.version => return Merged::ByHeaders,
            Lookup::Found(held) => Some(held),
            Lookup::Ghost(_) | Lookup::Absent => None,
        };
        let Plan { stays, sides } = Plan::new(held.as_ref(), arriving, flushed);
        let needs_elements = stays.is_none() || stays == Some(Stays::Theirs) && arriving.is_large();
        let Some((ours, theirs)) = sides.filter(|_| needs_elements) else { return Merged::ByHeaders };
        let (header, is_behind) = (Header::decode(arriving.value()).filter(|_| theirs.has_elements), stays.is_some());
        if let Some(header) = &header {
            let same = self.large(slot, key).filter(|held| ours.has_elements && held.includes(header));
            if same.is_some() {
                return Merged::ByHeaders;
            }
            if let Some(change) = self.follow_deltas(slot, key, &ours, arriving.value()) {
                let merged = self.store_joined(now, slot, key, arriving, (change, is_behind), reserve);
                self.table.note_deltas(key.hash, arriving);
                return merged;
            }
        }
        let heap = self.table.heap();
        let from_deltas = || {
            let mut large = theirs.cleared(key.key, heap);
            apply_deltas(&mut large, arriving.value());
            header.as_ref().is_some_and(|header| large.includes(header)).then_some(large)
        };
        let source = theirs.collection(Some(arriving), key.key, heap).or(elements).or_else(from_deltas);
        match source {
            Some(large) if is_behind => self.store_joined(
                now,
                slot,
                key,
                arriving,
                (LargeChange::Replace { large, is_awaited: false }, true),
                reserve,
            ),
            Some(source) => {
                let Some(mut join) = self.begin_join(slot, key, arriving) else { return Merged::ByHeaders };
                join.source = Some(source);
                (0..STEPS_AT_ONCE).for_each(|_| join.step(&self.large_limits));
                if join.ranges.is_done() {
                    self.end_join(now, slot, key, *join, reserve)
                } else {
                    Merged::Running(join)
                }
            }
            None => match self.table.may_weigh(slot, key.hash, header.map_or(0, |header| header.weight()), reserve) {
                Ok(()) => Merged::NeedsPull,
                Err(Full::Collection) => Merged::Done { put: Put::TooLarge, is_new: false },
                Err(full) => Merged::Done { put: Put::OutOfMemory(full), is_new: false },
            },
        }
    }

    /// Takes a snapshot of the held copy, to join the copy with the entry `theirs` into it.
    pub(crate) fn begin_join(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        theirs: &Entry<'_>,
    ) -> Option<Box<Join>> {
        let held = self.held(slot, key);
        let Plan { stays, sides } = Plan::new(held.as_ref(), theirs, self.table.flushed(slot));
        let (began, (ours, side)) = ((held.map(|held| held.version), stays == Some(Stays::Theirs)), sides?);
        let ranges = Reconciliation::new(self.ours(slot, key, &ours)?, &side);
        let tracked = ours.has_elements.then(|| self.table.track(slot, key.hash)).flatten();
        Some(Box::new(Join {
            theirs: OwnedEntry::from(&theirs.without_deltas()),
            ranges,
            source: None,
            began,
            tracked,
        }))
    }

    /// Gives up a join.
    pub(crate) fn abandon_join(&mut self, slot: NamespaceSlot, hash: KeyHash, join: &Join) {
        join.tracked.into_iter().for_each(|id| drop(self.table.take_tracked(slot, hash, id)));
    }

    /// Stores the result of a join that has compared all ranges.
    pub(crate) fn end_join(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        join: Join,
        reserve: Reserve,
    ) -> Merged {
        let Join { theirs, ranges, began: (began, was_behind), tracked, .. } = join;
        let (theirs, edited) = (theirs.as_entry(), tracked.and_then(|id| self.table.take_tracked(slot, key.hash, id)));
        let edited = self.large(slot, key).zip(edited.as_ref());
        let is_current = edited.is_some() || self.held(slot, key).map(|held| held.version) == began;
        let (large, update) = ranges.finish(edited);
        if is_current {
            let change = match update {
                Some(update) => LargeChange::Update { update, is_delta: false },
                None => LargeChange::Replace { large, is_awaited: false },
            };
            let is_behind = Plan::new(self.held(slot, key).as_ref(), &theirs, self.table.flushed(slot)).stays
                == Some(Stays::Theirs);
            return self.store_joined(now, slot, key, &theirs, (change, is_behind), reserve);
        }
        // The held copy was replaced during the join. So the result arrives like a copy from elsewhere.
        let is_theirs = was_behind && began.is_none_or(|began| wins(theirs.version, began));
        let version = if is_theirs { Some(theirs.version) } else { self.above(now, theirs.version, began) };
        let Some((version, (value, expires_at))) = version.zip(self.setting(key).value_of(&large)) else {
            return superseded(theirs.version);
        };
        let entry = Entry { version, expires_at, hold_until: theirs.hold_until, body: Body::Value(&value) };
        match self.merge_large(now, slot, key, &entry, Some(large), reserve) {
            Merged::ByHeaders => {
                let joining = self.join(now, slot, key, &entry);
                Merged::Done { put: self.take(now, slot, key, &joining, reserve), is_new: joining.is_merged }
            }
            merged => merged,
        }
    }

    /// The version of a join, just above those of both copies; `None` if that is beyond this node's clock.
    fn above(&mut self, now: Now, one: Version, other: Option<Version>) -> Option<Version> {
        let hlc = one.max(other.unwrap_or_default()).hlc;
        self.clock.above(hlc, now).map(|_| Version { hlc: hlc.next(), actor: self.config.actor })
    }

    /// Stores the join of the held copy with `theirs`. `is_behind`: the held copy added nothing.
    fn store_joined(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        theirs: &Entry<'_>,
        (change, is_behind): (LargeChange, bool),
        reserve: Reserve,
    ) -> Merged {
        let (wall, held) = (self.clock.wall(now), self.held(slot, key).map(|held| held.version));
        let is_new = !is_behind || held.is_some_and(|held| covers(held, theirs.version));
        let header = header_of(&change);
        // A collection without elements is always flat.
        let is_flat = header.is_empty();
        let value = if is_flat { header.emptied() } else { header.encode().map(|value| (value, header.expires_at())) };
        let version = if is_new { self.above(now, theirs.version, held) } else { Some(theirs.version) };
        let Some((version, (value, expires_at))) = version.zip(value) else {
            return superseded(held.unwrap_or_default());
        };
        let mut entry = Entry { body: Body::Value(&value), ..*theirs };
        if is_new {
            let hold_until = theirs.hold_until.max(theirs.hold_for_successor(expires_at));
            entry = Entry { version, expires_at, hold_until, ..entry };
        }
        let put = match is_flat {
            true => self.table.put(wall, slot, key.hash, key.key, &entry, reserve.into()),
            false => self.put_large(wall, slot, key, &entry, change, reserve.into()),
        };
        match put {
            Put::Applied { .. } if is_new && !is_behind && !includes(&entry, theirs) => {
                Merged::Done { put: Put::Superseded { version, hold_until: entry.hold_until }, is_new }
            }
            put => Merged::Done { put, is_new },
        }
    }
}

fn superseded(version: Version) -> Merged {
    Merged::Done { put: Put::Superseded { version, hold_until: None }, is_new: false }
}

fn header_of(change: &LargeChange) -> Header {
    match change {
        LargeChange::Update { update, .. } => update.header.clone(),
        LargeChange::Replace { large, .. } => large.header(),
    }
}
