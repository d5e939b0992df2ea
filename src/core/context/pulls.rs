//! The running pulls of large collections. `accept` starts a pull, and `pull` takes its steps. Writes wait for its
//! result in the gate's queue.
//!
//! Invariant: a key has at most one pull. A pull that fails is forgotten, and the next header starts another.

use super::Context;
use super::gate::queue::{Place, Reason, Waiter};
use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::origin::{PeerShard, Sender};
use crate::replica::Join;
use crate::storage::NamespaceSlot;
use crate::time::Mono;
use crate::value::{Entry, Hlc, OwnedEntry, Version};
use crate::wire::peer::{KeyRef, PeerMessage};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most pulls of one shard at a time.
const PULLS_MAX: usize = 64;
/// A hint waits this long for the mutations that it builds on. Anti-entropy repairs the key without it.
const HINT_PATIENCE: Duration = Duration::from_secs(60);
/// The most waiting hints that a shard remembers.
const WAITING_HINTS_MAX: usize = 64;
/// The memory of a pull, beside its bytes.
const PULL_BYTES: usize = 1 << 10;

pub(crate) type PullKey = (KeyHash, NamespaceId);

/// Where the writes wait for a pull.
pub(crate) fn waiting_place((hash, namespace): PullKey) -> Place {
    (hash, Reason::Pull(namespace))
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// The next source is to be asked.
    Start,
    /// A source was asked for its snapshot.
    Opening,
    /// The ranges are being joined. `snapshot_at` is the source's clock at its snapshot.
    Joining { join: Box<Join>, snapshot_at: Option<Hlc>, is_asked: bool },
    /// The waiting writes are being applied.
    Draining,
}

/// One pull. The table lends it to `pull` for each step.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) id: u64,
    pub(crate) key: Box<[u8]>,
    /// The header that started it. A source with an older version is skipped.
    pub(crate) wanted: OwnedEntry,
    /// The tombstone watermark at the start. If it rises, the collection may have been deleted since.
    pub(crate) tombstone: Version,
    /// The node to ask first, and later the one that was asked.
    pub(crate) source: Option<NodeId>,
    /// The shard that passes the questions on to another region. Its node is then the `source`.
    pub(crate) importer: Option<PeerShard>,
    /// The shard that has sent a hint. Its node may have left the layouts, and then no view names its shards.
    pub(crate) hint_holder: Option<PeerShard>,
    pub(crate) failed: Vec<NodeId>,
    /// A node that has all mutations of the local copy. It decides on the key until the pull ends.
    pub(crate) ahead: Option<NodeId>,
    pub(crate) stage: Stage,
    pub(crate) round: u32,
    /// How often the current question was sent.
    pub(crate) attempts: u8,
    /// How often a waiting write has made it start again, since one was applied.
    pub(crate) restarts: u8,
    pub(crate) received: usize,
    pub(crate) due: Mono,
}

impl Pull {
    pub(crate) fn key_ref(&self, (hash, namespace): PullKey) -> KeyRef<'_> {
        KeyRef { namespace, hash, key: &self.key }
    }

    fn bytes(&self) -> usize {
        let join = if let Stage::Joining { join, .. } = &self.stage { join.ranges.bytes() } else { 0 };
        PULL_BYTES + self.key.len() + join
    }
}

/// The pulls of one shard.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    /// When each hint that needs a pull first arrived.
    waiting_hints: BTreeMap<(KeyHash, Version), Mono>,
    running: BTreeMap<PullKey, Pull>,
}

impl Pulls {
    /// Notes that a hint cannot be applied yet. Returns whether pulls have not helped it for `HINT_PATIENCE`: no owner
    /// may have the mutations that it builds on any more.
    pub(crate) fn gives_up_hint(&mut self, now: Mono, hash: KeyHash, version: Version) -> bool {
        self.waiting_hints.retain(|_, first| now.since(*first) < 2 * HINT_PATIENCE);
        let is_noted =
            self.waiting_hints.len() < WAITING_HINTS_MAX || self.waiting_hints.contains_key(&(hash, version));
        is_noted && now.since(*self.waiting_hints.entry((hash, version)).or_insert(now)) >= HINT_PATIENCE
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// Whether a pull fetches a version of this namespace at or below `mark`.
    pub(crate) fn any_flushed(&self, namespace: NamespaceId, mark: Hlc) -> bool {
        self.running.iter().any(|(place, pull)| place.1 == namespace && pull.wanted.version.hlc <= mark)
    }

    /// The memory beside the pages of B-trees.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        if self.running.is_empty() { 0 } else { self.running.values().map(|pull| pull.bytes() as u64).sum() }
    }

    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.running.values().map(|pull| pull.due).min()
    }

    /// All pulls.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (PullKey, &Pull)> {
        self.running.iter().map(|(place, pull)| (*place, pull))
    }

    /// Takes a pull out for a step. The caller then calls `put_back` or `Context::end_pull`.
    pub(crate) fn take(&mut self, place: PullKey) -> Option<Pull> {
        self.running.remove(&place)
    }

    pub(crate) fn put_back(&mut self, place: PullKey, pull: Pull) {
        self.running.insert(place, pull);
    }

    /// The node that decides on a key in place of this one, because the local copy is behind.
    #[inline]
    pub(crate) fn node_ahead(&self, hash: KeyHash, namespace: NamespaceId) -> Option<NodeId> {
        self.running.get(&(hash, namespace))?.ahead
    }

    /// Names the node that sent a key's header, so that its pull asks that node first. `is_ahead`: that node has the
    /// elements, and all mutations of the local copy.
    pub(crate) fn suggest(&mut self, key: &KeyRef<'_>, node: NodeId, is_ahead: bool) {
        let Some(pull) = self.running.get_mut(&(key.hash, key.namespace)) else { return };
        if matches!(pull.stage, Stage::Start) && pull.failed.is_empty() {
            pull.source = Some(node);
        }
        if is_ahead {
            pull.ahead = Some(node);
        }
    }

    /// As `suggest`, for the sender of a hint.
    pub(crate) fn suggest_hint_holder(&mut self, key: &KeyRef<'_>, holder: PeerShard) {
        self.suggest(key, holder.node, false);
        let pull = self.running.get_mut(&(key.hash, key.namespace));
        if let Some(pull) = pull.filter(|pull| pull.source == Some(holder.node)) {
            pull.hint_holder = Some(holder);
        }
    }

    /// Makes a pull that has not begun ask another region first, through this shard.
    pub(crate) fn route(&mut self, key: &KeyRef<'_>, importer: PeerShard) {
        let pull = self.running.get_mut(&(key.hash, key.namespace));
        if let Some(pull) = pull.filter(|pull| matches!(pull.stage, Stage::Start)) {
            pull.importer = Some(importer);
        }
    }
}

impl Context {
    /// Starts a pull for `entry`, or continues its local `join` in steps. Does nothing if the key has a pull.
    pub(crate) fn start_pull(
        &mut self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        join: Option<Box<Join>>,
    ) {
        let place = (key.hash, key.namespace);
        let running = self.pulls.running.get(&place);
        let is_stuck = self.waiters.is_resuming(waiting_place(place))
            && running.is_some_and(|pull| matches!(pull.stage, Stage::Draining));
        let is_free = running.is_none() && self.pulls.len() < PULLS_MAX;
        let may_begin = is_stuck || is_free && self.make_room_in_background((PULL_BYTES + key.key.len()) as u64);
        if !may_begin {
            return join.into_iter().for_each(|join| self.replica.abandon_join(slot, key.hash, &join));
        }
        let restarts = self.pulls.running.remove(&place).map_or(0, |it| it.restarts + 1);
        self.stats.pulls += 1;
        let pull = Pull {
            id: 0,
            key: key.key.into(),
            wanted: OwnedEntry::from(&entry.without_deltas()),
            tombstone: self.replica.watermarks(slot, key.hash.partition(self.config.partitions)).tombstone,
            source: None,
            importer: None,
            hint_holder: None,
            failed: Vec::new(),
            ahead: None,
            stage: join.map_or(Stage::Start, |join| Stage::Joining { join, snapshot_at: None, is_asked: false }),
            round: 0,
            attempts: 0,
            restarts,
            received: 0,
            due: self.now.mono,
        };
        self.pulls.running.insert(place, pull);
    }

    /// Keeps a write until the pull of its key has ended. Returns whether it does.
    pub(crate) fn wait_for_pull(&mut self, from: PeerShard, key: &KeyRef<'_>, write: &PeerMessage<'_>) -> bool {
        let place = (key.hash, key.namespace);
        self.pulls.running.contains_key(&place)
            && self.wait(waiting_place(place), Waiter::new(Sender::Peer(from), None, |frame| write.encode(frame)))
    }

    /// The next waiting write of a pull that has its result. The pull goes on at `due`, and ends after its last write.
    pub(crate) fn next_pulled_write(&mut self, place: PullKey, is_first: bool, due: Mono) -> Option<Waiter> {
        let pull = self.pulls.running.get_mut(&place).filter(|it| matches!(it.stage, Stage::Draining))?;
        (pull.restarts, pull.due) = (if is_first { pull.restarts } else { 0 }, due);
        let write = self.waiters.take_first(waiting_place(place));
        if write.is_none() {
            self.pulls.running.remove(&place);
        }
        write
    }

    /// Drops all pulls, after a data reset or to free their memory.
    pub(crate) fn drop_pulls(&mut self) {
        while let Some((place, pull)) = self.pulls.running.pop_first() {
            self.end_pull(place, pull);
        }
    }

    /// Frees a pull that is not in the table, and drops its waiting writes.
    pub(crate) fn end_pull(&mut self, (hash, namespace): PullKey, pull: Pull) {
        self.waiters.take_all(waiting_place((hash, namespace)));
        if let (Stage::Joining { join, .. }, Some(slot)) = (&pull.stage, self.replica.slot(namespace)) {
            self.replica.abandon_join(slot, hash, join);
        }
    }
}
