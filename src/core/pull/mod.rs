//! Pulls: a replica that lacks mutations of a large collection fetches the ranges in which another copy differs
//! (protocol.md, "Large collections").
//!
//! A header that the local copy does not include starts a pull, whatever brought it: a write, a read, a comparison, a
//! hint or a range transfer. The source answers from a snapshot, so the pull ends under any load. Writes that arrive
//! in the meantime wait here, and are applied and acknowledged afterwards.
//!
//! - this file: the state of the running pulls
//! - `receiver`: their steps
//! - `snapshots`: the source's side, which also serves the drafts of transactions
//! - `readers`: the snapshots of long reads
//!
//! Invariants:
//! - The local copy stays a whole, older state until the pull ends. It serves and votes as any stale replica does.
//! - A key has at most one pull. A pull that fails is forgotten, and the next header starts another.

mod readers;
mod receiver;
mod snapshots;

pub(crate) use readers::Turn;
pub(crate) use receiver::Answer;
pub(crate) use snapshots::{Holder, Snapshot, Snapshots};

use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::limits::REPAIR_BYTES_PER_SECOND;
use crate::origin::PeerShard;
use crate::replica::Join;
use crate::time::Mono;
use crate::value::{Hlc, OwnedEntry, Version};
use crate::wire::peer::KeyRef;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The most pulls of one shard at a time.
const PULLS_MAX: usize = 64;
/// A hint waits this long for the mutations that it builds on. Anti-entropy repairs the key without it.
const HINT_PATIENCE: Duration = Duration::from_secs(60);
/// The most waiting hints that a shard remembers.
const WAITING_HINTS_MAX: usize = 64;
/// A pull may receive this many bytes before the rate limit applies to it. Most pulls repair a few edits.
const UNPACED_BYTES: usize = 256 << 10;
/// The memory of a pull and of a waiting write, beside their bytes.
const PULL_BYTES: usize = 1 << 10;
const WRITE_BYTES: usize = size_of::<WaitingWrite>() + 32;

type PullKey = (KeyHash, NamespaceId);

/// A write that waits for a pull, as its frame.
#[derive(Debug)]
struct WaitingWrite {
    from: PeerShard,
    frame: Box<[u8]>,
}

#[derive(Debug)]
enum Stage {
    /// The next source is to be asked.
    Start,
    /// A source was asked for its snapshot.
    Opening,
    /// The ranges are being joined. `snapshot_at` is the source's clock at its snapshot.
    Joining { join: Box<Join>, snapshot_at: Option<Hlc>, is_asked: bool },
    /// The waiting writes are being applied.
    Draining,
}

#[derive(Debug)]
struct Pull {
    id: u64,
    key: Box<[u8]>,
    /// The header that started it. A source with an older version is skipped.
    wanted: OwnedEntry,
    /// The tombstone watermark at the start. If it rises, the collection may have been deleted since.
    tombstone: Version,
    /// The node to ask first, and later the one that was asked.
    source: Option<NodeId>,
    /// The shard that passes the questions on to another region. Its node is then the `source`.
    importer: Option<PeerShard>,
    failed: Vec<NodeId>,
    /// A node that has all mutations of the local copy. It decides on the key until the pull ends.
    ahead: Option<NodeId>,
    stage: Stage,
    round: u32,
    /// How often the current question was sent.
    attempts: u8,
    /// How often a waiting write has made it start again, since one was applied.
    restarts: u8,
    received: usize,
    due: Mono,
    writes: VecDeque<WaitingWrite>,
}

impl Pull {
    fn key_ref(&self, (hash, namespace): PullKey) -> KeyRef<'_> {
        KeyRef { namespace, hash, key: &self.key }
    }

    fn bytes(&self) -> usize {
        let join = if let Stage::Joining { join, .. } = &self.stage { join.ranges.bytes() } else { 0 };
        PULL_BYTES + self.key.len() + join
    }
}

/// The pulls of one shard.
#[derive(Debug)]
pub(crate) struct Pulls {
    /// When each hint that needs a pull first arrived.
    waiting_hints: BTreeMap<(KeyHash, Version), Mono>,
    running: BTreeMap<PullKey, Pull>,
    last_id: u64,
    /// The bytes of all waiting writes.
    waiting_bytes: usize,
    /// Bytes a second that long pulls of this shard may receive.
    rate: u64,
    /// Long pulls ask again at this time.
    paced_until: Mono,
    /// A waiting write is being applied.
    is_draining: bool,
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

    /// `process` makes the ids differ from those of an earlier process.
    pub(crate) fn new(process: u64) -> Self {
        let running = BTreeMap::new();
        Self {
            running,
            waiting_hints: BTreeMap::new(),
            last_id: process >> 8,
            waiting_bytes: 0,
            rate: REPAIR_BYTES_PER_SECOND,
            paced_until: Mono::default(),
            is_draining: false,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// Whether a pull fetches a version of this namespace at or below `mark`.
    pub(crate) fn any_flushed(&self, namespace: NamespaceId, mark: Hlc) -> bool {
        self.running.iter().any(|(place, pull)| place.1 == namespace && pull.wanted.version.hlc <= mark)
    }

    /// The memory beside the pages of trees.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        (self.waiting_bytes + self.running.values().map(Pull::bytes).sum::<usize>()) as u64
    }

    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.running.values().map(|pull| pull.due).min()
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

    /// Makes a pull that has not begun ask another region first, through this shard.
    pub(crate) fn route(&mut self, key: &KeyRef<'_>, importer: PeerShard) {
        let pull = self.running.get_mut(&(key.hash, key.namespace));
        if let Some(pull) = pull.filter(|pull| matches!(pull.stage, Stage::Start)) {
            pull.importer = Some(importer);
        }
    }

    /// Sets the bytes a second of this shard, which are not zero.
    pub(crate) fn set_rate(&mut self, rate: u64) {
        self.rate = rate;
    }

    /// When a pull that has received `bytes` more may ask again.
    fn pace(&mut self, now: Mono, pull: &mut Pull, bytes: usize) -> Mono {
        pull.received += bytes;
        if pull.received <= UNPACED_BYTES {
            return now;
        }
        let nanos = bytes as u64 * 1_000_000_000 / self.rate;
        // Timers are coarse, so a pull may catch up on the last milliseconds.
        let earliest = Mono(now.0.saturating_sub(2_000_000));
        self.paced_until = self.paced_until.max(earliest) + Duration::from_nanos(nanos);
        self.paced_until.max(now)
    }
}
