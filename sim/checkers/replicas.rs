//! What replicas and clocks must keep: S9 `dot-once`, S13 `clock-bounded`, S14 and S15 as each replica sees them.
//!
//! - A replica that answered `Applied` holds that version or a newer one, or says that it may have forgotten it. This
//!   ends a minute after the latest expiry of all it held of the key, or when its shard collected tombstones as old as
//!   this, or when the owners agreed to collect the key early, or its only owner collected early.
//!   A replica does not accept again a version that it said it forgot, nor one that a delete it took had buried.
//! - A version names one key, value and expiry wherever it is seen; an expiry that differs was restarted (S18).
//!   In a linked namespace a flush mark is no part of the value (region_links/README.md, "Local flushes").
//! - The clock that a shard reports only rises. A node's new versions are above all versions of its earlier processes,
//!   unless they derive from an older version.
//!   Nothing is ahead of true time by more than the bound.
//! - A message with a clock more than 30 s behind changes nothing and gets no answer; nor does a hint with a version
//!   more than 10 min behind.

use super::Invariant;
use crate::record::trace::Trace;
use crate::scenario::Site;
use crate::scenario::assumptions::Assumptions;
use crate::time::{EPOCH_MS, MS, Time};
use meshwork_core::id::{ActorId, KeyHash, NamespaceId, NodeId};
use meshwork_core::input::PeerShard;
use meshwork_core::limits;
use meshwork_core::shard::Shard;
use meshwork_core::time::Wall;
use meshwork_core::value::Typed;
use meshwork_core::value::large::is_large;
use meshwork_core::value::merge_rules::string;
use meshwork_core::value::{Body, Entry, Hlc, Kind, Version};
use meshwork_core::view::View;
use meshwork_core::wire::anti_entropy::{Exchange, GcItem, KeyItem, Packed};
use meshwork_core::wire::client::{Reply, ReplyBody};
use meshwork_core::wire::peer::{Found, PeerMessage, Replicated, ReplicationKind};
use meshwork_core::wire::region::ImportForm;
use meshwork_core::wire::transfer;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A namespace and a key's hash.
pub type Key = (NamespaceId, KeyHash);

/// The tolerated difference between machines' clocks, and rounding.
const CLOCK_SLACK_MS: u64 = 200;

/// The version of a derived write or a join lies at most so many ticks above the one that it was made from.
const DERIVED_TICKS: u64 = 1 << 13;

/// The entries that a namespace may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evicts {
    /// Any entry.
    All,
    /// Entries with an expiry. Its eviction watermark does not apply to entries without an end.
    Volatile,
}

/// Whether a namespace with this policy may forget an entry with this end, and keep only a watermark.
fn may_forget(policy: Option<Evicts>, end: Wall) -> bool {
    policy == Some(Evicts::All) || policy.is_some() && end < Wall(u64::MAX)
}

/// A replica's duty for a key.
#[derive(Clone, Copy, Debug, Default)]
struct Kept {
    version: Version,
    /// Latest end of all that it held; `Wall(u64::MAX)`: never.
    end: Wall,
    /// The highest version that it said it had forgotten.
    forgotten: Version,
    /// When a newer write of its own was over: all that it remembered then.
    replaced_until: Option<Wall>,
    /// The newest delete that it took.
    deleted: Version,
    /// The newest write that it did not answer at once, because it waited for the disk or a lock. It may hold that one.
    unanswered: Version,
}

/// The value and expiry of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Dot {
    /// `None`: only a tombstone with an end was seen. An expired value that must be held longer becomes one under its
    /// own version.
    value: Option<u128>,
    /// As `value`, without the flush mark of a typed value.
    unmarked: Option<u128>,
    expires_at: Option<Wall>,
}

/// A request that a replica is answering now.
#[derive(Clone, Copy, Debug)]
struct Incoming {
    id: u64,
    key: Key,
    entry: Option<(Version, Wall)>,
    /// A tombstone without an end.
    deletes: bool,
    is_typed: bool,
    stands_in: bool,
    old: bool,
    /// A hint that its receiver must refuse.
    outlived: bool,
    wall: Wall,
}

/// What was seen.
#[derive(Debug)]
pub struct Replicas {
    assumptions: Assumptions,
    skew_max_ms: u64,
    /// Namespaces in which memory may be taken from entries.
    evictable: BTreeMap<NamespaceId, Evicts>,
    /// The digest of the content that clients read, for each version in a linked namespace.
    contents: BTreeMap<(Version, Key), u128>,
    /// Namespaces that were linked to other regions.
    linked: BTreeSet<NamespaceId>,
    nodes: Vec<(NodeId, ActorId, Hlc)>,
    /// The newest version that each process has restored.
    restored: BTreeMap<u32, Hlc>,
    kept: BTreeMap<(u32, Key), Kept>,
    /// Shards of one node have clocks of their own and share an actor: a version names one write of a key.
    dots: BTreeMap<(Version, Key), Dot>,
    ending_ghosts: BTreeSet<(Key, Version)>,
    /// The digest of a large collection, by its key and the digest of its mutations.
    elements: BTreeMap<(KeyHash, u64), u64>,
    clocks: BTreeMap<Site, Hlc>,
    stamps: BTreeMap<(NodeId, u16), (ActorId, Hlc)>,
    incoming: Option<Incoming>,
    /// Shards in which something has come to its end.
    expired: BTreeSet<Site>,
    /// Shards that have collected a tombstone.
    collected: BTreeSet<Site>,
    /// Keys that their owners agreed to collect early, and the horizon below which they did.
    collected_early: BTreeMap<Key, Hlc>,
    /// The key and version of the answer to a pull that a shard is being given.
    incoming_pull: Option<(KeyHash, Version)>,
    /// The newest version that a process has pulled into its copy. No vote need show it.
    pulled: BTreeMap<(u32, KeyHash), Version>,
    /// How many entries each shard has collected early.
    early_counts: BTreeMap<Site, u64>,
}

fn end_of(entry: &Entry<'_>) -> Wall {
    // An entry with an expiry keeps it when it has expired and travels without its value.
    entry.expires_at.map_or(Wall(u64::MAX), |at| at.max(entry.hold_until.unwrap_or_default()))
}

fn dot_of(value: Option<&[u8]>, expires_at: Option<Wall>) -> Dot {
    let ended = value.is_none() && expires_at.is_some();
    let hash_of = |bytes: &[u8]| {
        let mut hash = Trace::new(0..0);
        hash.add(u64::from(value.is_some()));
        hash.add_bytes(bytes);
        (!ended).then(|| hash.hash())
    };
    let bytes = value.unwrap_or_default();
    let (value, is_marked) = (hash_of(bytes), Kind::of_value(bytes).is_some() && bytes[24..32] == [0xff; 8]);
    // The bytes 16 to 32 of a typed value are its `cleared` version. The actor of a flush has all bits set.
    let unmarked = if is_marked { hash_of(&[&bytes[..16], &[0; 16], &bytes[32..]].concat()) } else { value };
    Dot { value, unmarked, expires_at }
}

impl Replicas {
    /// Nothing seen.
    pub fn new(assumptions: Assumptions, skew_max_ms: u64, evictable: BTreeMap<NamespaceId, Evicts>) -> Self {
        Self {
            assumptions,
            skew_max_ms,
            evictable,
            contents: BTreeMap::new(),
            linked: BTreeSet::new(),
            nodes: Vec::new(),
            restored: BTreeMap::new(),
            kept: BTreeMap::new(),
            dots: BTreeMap::new(),
            ending_ghosts: BTreeSet::new(),
            elements: BTreeMap::new(),
            clocks: BTreeMap::new(),
            stamps: BTreeMap::new(),
            incoming: None,
            expired: BTreeSet::new(),
            collected: BTreeSet::new(),
            collected_early: BTreeMap::new(),
            incoming_pull: None,
            pulled: BTreeMap::new(),
            early_counts: BTreeMap::new(),
        }
    }

    /// The next process starts, its clock not below `floor`; without the disk of the last one it owes nothing to its
    /// stamps.
    pub fn on_start(&mut self, node: NodeId, actor: ActorId, floor: Hlc, continues: bool) {
        self.nodes.push((node, actor, floor));
        if !continues {
            self.stamps.retain(|(of, _), _| *of != node);
        }
    }

    /// A process continues as `node`, without the disk of its last process.
    pub fn on_resume(&mut self, process: u32, node: NodeId) {
        self.nodes[process as usize].0 = node;
        self.stamps.retain(|(of, _), _| *of != node);
    }

    /// A process dropped partitions that a new layout assigns elsewhere, or a value that its disk has damaged. Its
    /// copies are not known any more (guarantees: "lost copies"; known issues: "The faults and invariants").
    pub fn on_dropped(&mut self, process: u32) {
        self.kept.retain(|(of, _), _| *of != process);
    }

    /// A process was told that all of a namespace up to `mark` is flushed: it owes neither that data nor its expiry.
    pub fn on_flushed(&mut self, process: u32, namespace: NamespaceId, mark: Hlc) {
        let flushed = |((of, key), kept): &(&(u32, Key), &mut Kept)| {
            *of == process && key.0 == namespace && kept.version.hlc <= mark
        };
        for (_, kept) in self.kept.iter_mut().filter(flushed) {
            (kept.version, kept.end, kept.deleted) = (Version::ZERO, Wall(0), Version::ZERO);
        }
    }

    /// A shard was given a view. A flush timestamp that has retired no longer stands for forgotten versions.
    pub fn on_view(&mut self, process: u32, view: &View) {
        for known in view.namespaces.all().filter(|known| !known.namespace.regions.is_empty()) {
            self.linked.insert(known.id);
            let is_own = |(of, key): &(u32, Key)| (*of, key.0) == (process, known.id);
            let flushed =
                |it: &Version| it.actor == ActorId(u64::MAX) && it.hlc <= known.retired && it.hlc != known.mark;
            for (_, kept) in self.kept.iter_mut().filter(|(place, kept)| is_own(place) && flushed(&kept.forgotten)) {
                kept.forgotten = Version::ZERO;
            }
        }
    }

    /// A process lost its memory.
    pub fn on_death(&mut self, process: u32) {
        self.kept.retain(|(of, _), _| *of != process);
        self.clocks.retain(|site, _| site.process != process);
    }

    /// A shard is about to be given a peer's message; `wall` is its time.
    pub fn before(&mut self, wall: Wall, _from: PeerShard, message: &PeerMessage<'_>) {
        let age = limits::MESSAGE_AGE_MAX.as_millis() as u64 + CLOCK_SLACK_MS;
        let hint_age = limits::HINT_AGE_MAX.as_millis() as u64 + CLOCK_SLACK_MS;
        let old = |hlc: Hlc| self.assumptions.clocks && hlc.wall().0 + age < wall.0;
        self.incoming_pull = match message {
            PeerMessage::Pulled {
                hash,
                found: Found::Entry(Entry { version, .. }) | Found::Digest { version },
                ..
            } => Some((*hash, *version)),
            _ => None,
        };
        self.incoming = match message {
            PeerMessage::Replicate { id, header, key, entry, fallback_for, kind } => Some(Incoming {
                id: *id,
                key: (key.namespace, key.hash),
                entry: Some((entry.version, end_of(entry))),
                deletes: matches!(entry.body, Body::Tombstone) && entry.expires_at.is_none(),
                is_typed: matches!(entry.body, Body::Value(value) if Kind::of_value(value).is_some()),
                stands_in: fallback_for.is_some(),
                old: old(header.hlc),
                outlived: *kind == ReplicationKind::Hint
                    && self.assumptions.clocks
                    && entry.version.hlc.wall().0 + hint_age < wall.0,
                wall,
            }),
            PeerMessage::Read { id, header, key, .. } | PeerMessage::Lock { id, header, key, .. } => Some(Incoming {
                id: *id,
                key: (key.namespace, key.hash),
                entry: None,
                deletes: false,
                is_typed: false,
                stands_in: false,
                old: old(header.hlc),
                outlived: false,
                wall,
            }),
            PeerMessage::Replicated { .. }
            | PeerMessage::ReadReply { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardReply(_)
            | PeerMessage::Exchange { .. }
            | PeerMessage::StreamRequest { .. }
            | PeerMessage::StreamChunk { .. }
            | PeerMessage::StreamRefused { .. }
            | PeerMessage::Unlock { .. }
            | PeerMessage::Pull { .. }
            | PeerMessage::Pulled { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::Decided { .. }
            | PeerMessage::Commit { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Unsupported { .. } => None,
        };
    }

    /// Something came to its end in a shard.
    pub fn on_expired(&mut self, site: Site) {
        self.expired.insert(site);
    }

    /// Tombstones were collected in a shard.
    pub fn on_collected(&mut self, site: Site) {
        self.collected.insert(site);
    }

    /// A shard has collected `count` entries early so far. A sole owner sends no message about them, and none about its
    /// own deletes. So it no longer owes the keys of namespaces in which it has no other owner.
    pub fn on_early_count(&mut self, site: Site, count: u64, view: &View) {
        if count == 0 || self.early_counts.insert(site, count) == Some(count) {
            return;
        }
        let members = view.ring.as_ref().map_or(0, |ring| ring.members().len());
        let has_one_owner = |id| members == 1 || view.namespaces.get(id).is_some_and(|namespace| namespace.n == 1);
        let keeps_garbage = |id| self.evictable.get(&id) != Some(&Evicts::All);
        self.kept.retain(|(of, (id, _)), _| *of != site.process || !keeps_garbage(*id) || !has_one_owner(*id));
    }

    /// A shard is about to be given something else.
    pub fn before_other(&mut self) {
        self.incoming = None;
    }

    /// A shard sends something.
    pub fn on_sent(&mut self, at: Time, site: Site, message: &PeerMessage<'_>) -> Option<(Invariant, String)> {
        let hlc = match message {
            PeerMessage::Replicate { header, .. }
            | PeerMessage::Read { header, .. }
            | PeerMessage::Lock { header, .. }
            | PeerMessage::Exchange { header, .. }
            | PeerMessage::Pull { header, .. }
            | PeerMessage::StreamRequest { header, .. } => header.hlc,
            PeerMessage::Replicated { hlc, .. }
            | PeerMessage::ReadReply { hlc, .. }
            | PeerMessage::Pulled { hlc, .. }
            | PeerMessage::StreamChunk { hlc, .. } => *hlc,
            PeerMessage::StreamRefused { .. } | PeerMessage::Unlock { .. } => return None,
            PeerMessage::Forward { .. } | PeerMessage::Extend { .. } | PeerMessage::Commit { .. } => return None,
            PeerMessage::ForwardReply(_) | PeerMessage::Decided { .. } => return None,
            PeerMessage::Lease { .. } | PeerMessage::Backlog(_) | PeerMessage::Unsupported { .. } => return None,
        };
        if let Some(broken) = self.clock(at, site, hlc) {
            return Some(broken);
        }
        match message {
            // These name the version of a value that they do not carry.
            PeerMessage::Replicate {
                kind: ReplicationKind::Import { form: ImportForm::Offer | ImportForm::Invalidation, .. },
                ..
            } => None,
            PeerMessage::Replicate { key, entry, kind, .. } => {
                let place = (key.namespace, key.hash);
                self.wrote(site, place, entry);
                let is_derived =
                    matches!(kind, ReplicationKind::Import { .. }) || self.is_derived(place, entry.version, hlc);
                let stamped = if is_derived { None } else { self.stamp(at, site, entry.version) };
                // A patch is not the value that its version names.
                let names = stamped.is_none() && *kind != ReplicationKind::Patch;
                if names { self.dot(place, entry.version, entry.body, entry.expires_at) } else { stamped }
            }
            PeerMessage::Replicated { id, outcome, .. } => self.replicated(site, *id, outcome),
            PeerMessage::ReadReply { id, found, .. } => self.read_reply(site, *id, found),
            PeerMessage::StreamChunk { body, .. } => {
                let note = |item: transfer::Item<'_>| {
                    if let transfer::Item::Ghost(namespace, ghost) = item {
                        self.note_ghost((namespace, ghost.hash), ghost.version, ghost.gone_at);
                    }
                };
                // Only the ghosts of a chunk matter here, and an empty chunk has none.
                let _ = transfer::decode(body, note);
                None
            }
            PeerMessage::Exchange { exchange: Exchange::Keys { items, .. }, .. } => {
                for ghost in KeyItem::list(items).filter(|item| item.ghost) {
                    self.note_ghost((ghost.namespace, ghost.hash), ghost.version, ghost.gone_at);
                }
                None
            }
            PeerMessage::Exchange { exchange: Exchange::Commit { items, horizon: Some(horizon), .. }, .. } => {
                for item in GcItem::list(items) {
                    let below = self.collected_early.entry((item.namespace, item.hash)).or_default();
                    *below = (*below).max(*horizon);
                }
                None
            }
            PeerMessage::Read { .. }
            | PeerMessage::Lock { .. }
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardReply(_)
            | PeerMessage::Exchange { .. }
            | PeerMessage::StreamRequest { .. }
            | PeerMessage::StreamRefused { .. }
            | PeerMessage::Unlock { .. }
            | PeerMessage::Pull { .. }
            | PeerMessage::Pulled { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::Decided { .. }
            | PeerMessage::Commit { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Unsupported { .. } => None,
        }
    }

    /// A value of a key reaches a client.
    pub fn on_reply(&mut self, key: Key, reply: &Reply<'_>) -> Option<(Invariant, String)> {
        match reply.body {
            // A reply has no merge states, so its bytes differ from the stored ones.
            ReplyBody::Value { version, expires_at, value } if self.linked.contains(&key.0) && !is_large(value) => {
                let seen = Dot { value: None, unmarked: None, expires_at };
                self.content(key, version, value).or_else(|| self.compare_dot(key, version, seen))
            }
            ReplyBody::Value { version, expires_at, value } => self.dot(key, version, Body::Value(value), expires_at),
            ReplyBody::Empty | ReplyBody::Written { .. } | ReplyBody::Text(_) => None,
        }
    }

    /// The call that `before` has announced has ended.
    pub fn on_call_end(&mut self, site: Site) {
        if let Some(Incoming { key, entry: Some((version, _)), stands_in: false, .. }) = self.incoming.take() {
            let kept = self.kept.entry((site.process, key)).or_default();
            kept.unanswered = kept.unanswered.max(version);
        }
    }

    /// Whether a replica has sent the ghost of this version with an end.
    pub fn is_ending_ghost(&self, key: Key, version: Version) -> bool {
        self.ending_ghosts.contains(&(key, version))
    }

    fn note_ghost(&mut self, key: Key, version: Version, gone_at: Wall) {
        self.ending_ghosts.extend((gone_at < Wall(u64::MAX)).then_some((key, version)));
    }

    /// See `Observer::on_restored`.
    pub fn on_restored(&mut self, process: u32, newest: Hlc) {
        self.restored.insert(process, newest);
    }

    /// A call has ended. Copies of a large collection that have seen the same mutations must have the same elements.
    pub fn after(&mut self, site: Site, shard: &Shard) -> Option<String> {
        if let Some((hash, version)) = self.incoming_pull.take()
            && shard.large_digests().any(|(held, _)| held == hash)
        {
            let pulled = self.pulled.entry((site.process, hash)).or_default();
            *pulled = (*pulled).max(version);
        }
        let mut copies = shard.large_digests();
        let (hash, _) = copies.find(|(hash, [context, elements])| {
            *self.elements.entry((*hash, *context)).or_insert(*elements) != *elements
        })?;
        Some(format!("two copies of {hash:?} have seen the same mutations, and differ in their elements"))
    }

    fn clock(&mut self, at: Time, site: Site, hlc: Hlc) -> Option<(Invariant, String)> {
        let last = self.clocks.entry(site).or_default();
        if hlc < *last {
            return Some((Invariant::S13, format!("the clock of {site:?} fell from {:x} to {:x}", last.0, hlc.0)));
        }
        *last = hlc;
        let most = EPOCH_MS + at / MS + limits::CLOCK_OFFSET_MAX.as_millis() as u64 + self.skew_max_ms + CLOCK_SLACK_MS;
        // A process that starts on a stored bound reads that bound, and is refused and fenced until it has passed.
        let floor = self.nodes.get(site.process as usize).map_or(0, |(_, _, floor)| floor.wall().0);
        let most = most.max(floor + CLOCK_SLACK_MS);
        (self.assumptions.clocks && hlc.wall().0 > most).then(|| {
            (Invariant::S13, format!("the clock of {site:?} is {} ms ahead of the bound", hlc.wall().0 - most))
        })
    }

    /// A shard sends a write of its own, which it also holds if it owns the key. The replaced entry may have been
    /// evicted, and its expiry with it. Then only the write's own expiry is owed.
    fn wrote(&mut self, site: Site, place: Key, entry: &Entry<'_>) {
        let own = entry.version.actor == self.nodes[site.process as usize].1;
        if own
            && let Some(kept) = self.kept.get_mut(&(site.process, place))
            && may_forget(self.evictable.get(&place.0).copied(), kept.end)
        {
            if entry.version > kept.version {
                kept.end = kept.end.min(end_of(entry));
            }
            if entry.version > kept.forgotten {
                kept.replaced_until = kept.replaced_until.max(Some(end_of(entry)));
            }
        }
    }

    /// Whether a version that is sent at `sent` lies just above an earlier one of its key, and does not follow the
    /// clock.
    fn is_derived(&self, key: Key, version: Version, sent: Hlc) -> bool {
        let below = Version { hlc: Hlc(version.hlc.0.saturating_sub(DERIVED_TICKS)), actor: ActorId(0) };
        version.hlc.wall() + limits::WRITE_TIMEOUT < sent.wall()
            || self.dots.range((below, key)..(version, key)).any(|((_, of), _)| *of == key)
    }

    fn stamp(&mut self, at: Time, site: Site, version: Version) -> Option<(Invariant, String)> {
        let (node, actor, _) = self.nodes[site.process as usize];
        let stored = self.restored.get(&site.process).filter(|stored| version.hlc.wall() < stored.wall());
        if let Some(stored) = stored.filter(|_| version.actor == actor) {
            return Some((Invariant::S13, format!("{node} stamps {version}, and has restored one at {:x}", stored.0)));
        }
        if version.actor != actor || !self.assumptions.identities || !self.assumptions.rising {
            return None;
        }
        let (last_actor, last) = self.stamps.entry((node, site.shard)).or_insert((actor, Hlc(0)));
        // A wrong clock made a stamp that still lies in the future. Peers would refuse a version above it, so a
        // restarted node stays below it, unless that write is in its store.
        let is_in_future = !self.assumptions.clocks && last.wall().0 > EPOCH_MS + at / MS;
        if *last_actor != actor && version.hlc <= *last && !is_in_future {
            let what = format!("{node} stamps {version} after a restart; before it, its clock was at {:x}", last.0);
            return Some((Invariant::S13, what));
        }
        (*last_actor, *last) = (actor, (*last).max(version.hlc));
        None
    }

    fn dot(
        &mut self,
        key: Key,
        version: Version,
        body: Body<'_>,
        expires_at: Option<Wall>,
    ) -> Option<(Invariant, String)> {
        let value = match body {
            // One version of a large collection travels as a header, with a delta or without.
            Body::Value(value) if is_large(value) => return None,
            Body::Value(value) => Some(value),
            Body::Tombstone => None,
        };
        let linked = value.filter(|_| self.linked.contains(&key.0));
        let differs = linked.and_then(|value| self.content(key, version, value));
        differs.or_else(|| self.compare_dot(key, version, dot_of(value, expires_at)))
    }

    fn content(&mut self, key: Key, version: Version, value: &[u8]) -> Option<(Invariant, String)> {
        let (text, mut hash) = (string::text(value), Trace::new(0..0));
        match Typed::decode(text) {
            Some(typed) => typed.iter().flat_map(<[_; 2]>::from).for_each(|bytes| hash.add_bytes(bytes)),
            None => hash.add_bytes(text),
        }
        (*self.contents.entry((version, key)).or_insert(hash.hash()) != hash.hash())
            .then(|| (Invariant::S9, format!("version {version} reads as two values")))
    }

    fn compare_dot(&mut self, key: Key, version: Version, seen: Dot) -> Option<(Invariant, String)> {
        let known = self.dots.entry((version, key)).or_insert(seen);
        match (known.value, seen.value) {
            (Some(_), Some(_)) if known.unmarked == seen.unmarked && self.linked.contains(&key.0) => {}
            (Some(known), Some(seen)) if known != seen => {
                return Some((Invariant::S9, format!("version {version} names two values")));
            }
            // A node with a clock ahead showed the expired entry first.
            (None, Some(_)) => (known.value, known.unmarked) = (seen.value, seen.unmarked),
            (Some(_), Some(_)) | (Some(_) | None, None) => {}
        }
        let known = *known;
        (known.expires_at != seen.expires_at).then(|| {
            (
                Invariant::S18,
                format!("version {version} expires at {:?} here and at {:?} there", seen.expires_at, known.expires_at),
            )
        })
    }

    fn replicated(&mut self, site: Site, id: u64, outcome: &Replicated) -> Option<(Invariant, String)> {
        let incoming = self.incoming.take_if(|incoming| incoming.id == id && incoming.entry.is_some())?;
        let (version, end) = incoming.entry?;
        match outcome {
            Replicated::Applied => {}
            Replicated::Superseded { .. } | Replicated::Refused(_) => return None,
        }
        if incoming.old {
            return Some((
                Invariant::S14,
                format!("{site:?} took version {version} from a message more than 30 s old"),
            ));
        }
        if incoming.outlived {
            return Some((Invariant::S14, format!("{site:?} took version {version} from a hint more than 10 min old")));
        }
        if incoming.stands_in {
            return None;
        }
        let kept = self.kept.entry((site.process, incoming.key)).or_default();
        let policy = self.evictable.get(&incoming.key.0).copied();
        // The very write that it said was over, or evicted, is no older one: it may hold it still, or take it back.
        let same = version == kept.forgotten && (end <= incoming.wall || policy.is_some());
        // The expiry of its own write, or of one acknowledged only after its disk had it, may not have been seen here.
        // In evictable namespaces the replica remembered only that write, until it expired.
        let own = kept.forgotten.actor == self.nodes[site.process as usize].1;
        let dot = self.dots.get(&(kept.forgotten, incoming.key));
        let ended = dot.map_or(own, |dot| dot.expires_at.is_some_and(|at| at <= incoming.wall));
        let over = ended && policy.is_some() && self.expired.contains(&site);
        // A ghost of what ended goes a minute later. A delete that comes then brings nothing back.
        let is_past = |at: Wall| at + limits::EXPIRY_GRACE <= incoming.wall;
        let is_past = [dot.and_then(|dot| dot.expires_at), kept.replaced_until].into_iter().flatten().any(is_past);
        let buries = incoming.deletes && policy.is_some() && is_past;
        // An older typed value is joined into a newer one, and that counts as `Applied`.
        let has_pulled = self.pulled.get(&(site.process, incoming.key.1)).is_some_and(|it| *it >= kept.forgotten);
        let joins = incoming.is_typed && (kept.unanswered > kept.forgotten || has_pulled);
        // The vote "absent" names a watermark, and that does not keep out an entry without an end.
        let is_spared = policy == Some(Evicts::Volatile) && end == Wall(u64::MAX);
        if version <= kept.forgotten && version > kept.version && !same && !over && !buries && !joins && !is_spared {
            let what = format!(
                "{site:?} took version {version}, which ends at {} ms, at {} ms, and had said that it forgot up to {}",
                end.0 as i64 - EPOCH_MS as i64,
                incoming.wall.0 - EPOCH_MS,
                kept.forgotten
            );
            return Some((Invariant::S15, what));
        }
        // Even when collected or dropped, a delete outlives all older versions that it buried. Two faults are exempt
        // (guarantees: "wrong clocks"; guarantees: "copied node").
        if version < kept.deleted && self.assumptions.clocks && self.assumptions.identities {
            let what = format!(
                "{site:?} took version {version} at {} ms and had taken the delete {}",
                incoming.wall.0 - EPOCH_MS,
                kept.deleted
            );
            return Some((Invariant::S14, what));
        }
        if incoming.deletes {
            kept.deleted = kept.deleted.max(version);
        }
        // An evictable predecessor may be gone, and its expiry with it: then only this entry's own expiry is owed.
        let evictable = may_forget(policy, kept.end);
        // An expired entry may be forgotten when an older one comes: then only the older one is owed.
        let anew = is_over(kept.end, incoming.wall, evictable);
        // The successor of an entry that was collected early does not inherit its end.
        let was_collected = self.collected_early.get(&incoming.key).is_some_and(|below| kept.version.hlc < *below);
        let anew = anew || was_collected && version > kept.version;
        kept.end = if anew || evictable && version > kept.version { end } else { kept.end.max(end) };
        kept.version = if anew { version } else { kept.version.max(version) };
        None
    }

    fn read_reply(&mut self, site: Site, id: u64, found: &Found<'_>) -> Option<(Invariant, String)> {
        let incoming = self.incoming.filter(|incoming| incoming.id == id)?;
        if incoming.old && !matches!(found, Found::Refused(_)) {
            return Some((Invariant::S14, format!("{site:?} answered a read from a message more than 30 s old")));
        }
        if let Found::Entry(entry) = found
            && let Some(broken) = self.dot(incoming.key, entry.version, entry.body, entry.expires_at)
        {
            return Some(broken);
        }
        let kept = self.kept.entry((site.process, incoming.key)).or_default();
        let has = match found {
            Found::Entry(entry) => entry.version,
            Found::Digest { version } | Found::Cold { version } => *version,
            Found::Absent { forgotten } => {
                self.pulled.remove(&(site.process, incoming.key.1));
                if kept.forgotten <= *forgotten {
                    (kept.forgotten, kept.replaced_until) = (*forgotten, None);
                }
                *forgotten
            }
            Found::Refused(_) => return None,
        };
        let evictable = may_forget(self.evictable.get(&incoming.key.0).copied(), kept.end);
        let over = is_over(kept.end, incoming.wall, evictable);
        // A shard's own writes are not seen here. One with an expiry may have replaced this entry and expired since; in
        // evictable namespaces the replaced entry was perhaps already evicted, so that nothing remembers it.
        let over = over || (evictable && self.expired.contains(&site));
        // A delete of its own, collected with the entry that it buried, is not seen either.
        let collected = incoming.wall + Duration::from_millis(CLOCK_SLACK_MS)
            >= kept.version.hlc.wall() + limits::TOMBSTONE_AGE_MIN
            && self.collected.contains(&site);
        let is_early = self.collected_early.get(&incoming.key).is_some_and(|below| kept.version.hlc < *below);
        let over = over || collected || is_early;
        // A wall that jumped may have expired entries early; they are not judged then (guarantees: "wrong clocks").
        if has < kept.version && !over && self.assumptions.clocks {
            let what = format!(
                "{site:?} took version {} of {:?}/{:?}{}, owed until {}, and at {} has {has} and remembers nothing",
                kept.version,
                incoming.key.0,
                incoming.key.1,
                if evictable { " (evictable)" } else { "" },
                if kept.end == Wall(u64::MAX) {
                    "for ever".to_owned()
                } else {
                    format!("{} ms", kept.end.0 - EPOCH_MS)
                },
                incoming.wall.0 - EPOCH_MS
            );
            return Some((Invariant::S15, what));
        }
        None
    }
}

/// Whether a replica may forget at `wall` what it had to remember until `end`. Evictable entries get no minute of
/// grace: their answers can no longer be missed then.
fn is_over(end: Wall, wall: Wall, evictable: bool) -> bool {
    let grace = if evictable { 0 } else { limits::EXPIRY_GRACE.as_millis() as u64 };
    end.0.saturating_add(grace) <= wall.0 + CLOCK_SLACK_MS
}

#[cfg(test)]
mod tests;
