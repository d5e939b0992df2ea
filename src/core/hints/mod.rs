//! Hinted handoff: replays hints to their targets, and retargets them when the layout changes (protocol.md, "Hints").
//!
//! A hint leaves its store for four reasons only:
//! - Its target holds the entry or something newer.
//! - Every current owner got it, here or as a hint of its own. If the hint store is full, one owner is enough.
//! - All replicas have dropped the entry, because it expired.
//! - The hint is older than `HINT_AGE_MAX`. Its partition is then urgent, because only comparison can find the
//!   difference.
//!
//! Any other response of a target postpones the hint. Clients have priority: no hint is sent while half of the slots
//! for requests are taken. This file decides which hints go to which target, `schedule` decides when, and `store` holds
//! them.

mod schedule;
pub mod store;

pub(crate) use schedule::Replay;
pub(crate) use store::is_dead;
pub use store::{HintRefused, HintStore};

use crate::config::ShardConfig;
use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::limits::{KEY_BYTES_MAX, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners;
use crate::replica::Replica;
use crate::rng::Rng;
use crate::shard::Shard;
use crate::stats::ShardStats;
use crate::time::{Mono, Now, Wall};
use crate::value::join;
use crate::value::join::{merged, newer_first};
use crate::value::large::{Plan, has_deltas};
use crate::value::{Entry, Hlc, Joined, Kind, OwnedEntry, Version};
use crate::view::View;
use crate::wire::peer::{KeyRef, PeerMessage, Refusal, Replicated, ReplicationKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{HintKey, is_over};

/// Hints may take the memory limit divided by this.
const HINTS_SHARE: u64 = 20;

/// Poll interval while hints wait for their targets.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Poll interval during a replay, or during a scan for hints that need new targets. Each poll sends at most one window
/// of hints.
const STEP_EVERY: Duration = Duration::from_millis(10);
/// Bytes of one hint in flight, its key included.
const REPLAY_BYTES: u64 = 128 + KEY_BYTES_MAX as u64;
/// Between two attempts to give hints new targets.
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
/// Hints that one step visits: about a millisecond if it moves all of them.
const STEP_HINTS_MAX: usize = 1_000;

/// Between two searches for hints that are too old.
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

/// The hints of a shard, and their replay.
#[derive(Debug)]
pub(crate) struct Hints {
    store: HintStore,
    replay: Replay,
    /// `None`: there are no hints.
    poll_at: Option<Mono>,
    /// `None`: all targets own the keys of their hints.
    resolve_at: Option<Mono>,
    search: RetargetScan,
    expire_at: Mono,
}

/// The progress of the scan for hints whose target no longer owns the key. The scan takes several steps.
#[derive(Debug, Default)]
struct RetargetScan {
    /// The last visited hint. `None`: the scan is at its start.
    last: Option<(NodeId, HintKey)>,
    /// A hint kept its target, because the hints for the new owners did not fit.
    stayed: bool,
}

/// The next step of a replay to one target.
#[derive(Debug, PartialEq, Eq)]
enum ReplayStep<'a> {
    /// Send this hint under this number.
    Send(u64, HintKey, Entry<'a>),
    /// A hint was skipped: go on with the next one.
    Skipped,
    /// All hints were sent, or as many as may be in flight.
    Wait,
}

/// The outcome of a hint that its target answered.
#[derive(Debug, PartialEq, Eq)]
enum ReplayOutcome {
    /// The target no longer needs the hint.
    Replayed,
    /// It stays, and is sent again later.
    Postponed,
    /// The target refused it for its age, and misses the write to this key.
    Outlived(KeyHash),
}

impl Hints {
    /// Without hints.
    pub(crate) fn new(config: &ShardConfig) -> Self {
        let mut store = HintStore::new(config.memory / HINTS_SHARE);
        if config.disk {
            store.note_changes();
        }
        let process = Rng::fork(config.seed, &format!("hints in flight of {}", config.actor.0)).next();
        let replay = Replay::new(process);
        Self {
            store,
            replay,
            poll_at: None,
            resolve_at: None,
            search: RetargetScan::default(),
            expire_at: Mono::default(),
        }
    }

    /// The hints themselves: sloppy reads find them by key.
    #[inline]
    pub(crate) fn store(&self) -> &HintStore {
        &self.store
    }

    /// As `store`, for the disk.
    #[inline]
    pub(crate) fn store_mut(&mut self) -> &mut HintStore {
        &mut self.store
    }

    /// Adds a hint that was read from the disk. Returns whether it fits.
    pub(crate) fn restore(
        &mut self,
        wall: Wall,
        target: NodeId,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
        entry: &Entry<'_>,
    ) -> bool {
        self.store.quietly(|hints| hints.store(wall, target, namespace, hash, key, entry).is_ok())
    }

    /// `stats` with the counts of hints.
    pub(crate) fn counted(&self, stats: ShardStats) -> ShardStats {
        ShardStats {
            hints: self.store.len() as u64,
            hint_bytes: self.store.bytes(),
            hints_dropped: self.store.dropped(),
            ..stats
        }
    }

    /// Bytes of the hints in flight.
    pub(crate) fn bytes_in_flight(&self) -> u64 {
        self.replay.bytes()
    }

    /// A number for a replication that no request waits for.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.replay.next_id()
    }

    /// When hints are polled next.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.poll_at
    }

    /// Schedules a poll while there are any hints.
    pub(crate) fn watch(&mut self, now: Mono) {
        if self.store.is_empty() {
            self.poll_at = None;
        } else if self.poll_at.is_none() {
            self.poll_at = Some(now + POLL_EVERY);
        }
    }

    /// Takes a new snapshot: liveness decides which targets are steady, and a new ring which nodes are targets at all.
    pub(crate) fn on_view(&mut self, now: Mono, view: &View, new_ring: bool) {
        for member in view.members.iter().filter(|member| member.node != view.me) {
            self.replay.set_up(member.node, member.up, now);
        }
        if new_ring {
            let members: Vec<NodeId> = view.members.iter().map(|member| member.node).collect();
            self.replay.retain(&members);
            (self.resolve_at, self.search) = (Some(now), RetargetScan::default());
        }
        if !self.store.is_empty() {
            self.poll_at = Some(now);
        }
    }

    /// Stops waiting for hints in flight to `node`, which does not support hints or has lost its link.
    pub(crate) fn on_lost(&mut self, now: Mono, node: NodeId) {
        self.replay.disturb(node, now);
    }

    /// Drops hints that are too old, and hints of expired entries. Returns the key hashes of the old ones: their
    /// targets miss these writes.
    pub(crate) fn expire(&mut self, now: Mono, wall: Wall) -> BTreeSet<KeyHash> {
        if now < self.expire_at {
            return BTreeSet::new();
        }
        self.expire_at = now + EXPIRE_EVERY;
        self.store.expire(wall)
    }

    /// Some hint has a target that may not own its key.
    fn resolve_later(&mut self, now: Mono) {
        self.resolve_at.get_or_insert(now + RESOLVE_EVERY);
    }

    /// Stops waiting for overdue responses. Returns their number for each target, and when the last of these hints was
    /// sent.
    fn give_up_overdue(&mut self, now: Mono) -> BTreeMap<NodeId, (u64, Mono)> {
        let overdue = self.replay.overdue(now);
        overdue.keys().for_each(|node| self.replay.disturb(*node, now));
        overdue
    }

    /// Goes one hint further in the replay to `target`. `owns` says whether it owns a key.
    fn next(&mut self, target: NodeId, now: Mono, wall: Wall, owns: impl Fn(&HintKey) -> bool) -> ReplayStep<'_> {
        let Some((hint_key, held)) = self.store.after(target, self.replay.cursor(target)) else {
            self.replay.end_round(target);
            return ReplayStep::Wait;
        };
        let entry = held.as_entry();
        let bytes = (hint_key.2.len() + entry.body.len()) as u64;
        if !self.replay.may_send(target, bytes) {
            return ReplayStep::Wait;
        }
        let stray = !owns(hint_key);
        if stray || is_dead(&entry, wall) || is_over(&entry, wall) {
            // It ends when hints expire or get new targets, and is skipped until then. A target that is no owner would
            // refuse it, and that would hold back all other hints.
            self.replay.pass(target, hint_key.clone());
            if stray {
                self.resolve_at.get_or_insert(now + RESOLVE_EVERY);
            }
            return ReplayStep::Skipped;
        }
        let id = self.replay.send(target, hint_key.clone(), held.version, bytes, now);
        ReplayStep::Send(id, hint_key.clone(), entry)
    }

    /// Handles the response to the hint `id`. Returns its send time and outcome, or `None` if no response is expected.
    fn on_answer(&mut self, now: Mono, from: NodeId, id: u64, outcome: &Replicated) -> Option<(Mono, ReplayOutcome)> {
        let sent = self.replay.answered(id, from)?;
        let fate = match outcome {
            // A retry would not help a target without a disk, which holds the entry in memory, or one that is too
            // small.
            Replicated::Applied
            | Replicated::Superseded { .. }
            | Replicated::Refused(Refusal::NoDisk | Refusal::TooLarge) => ReplayOutcome::Replayed,
            Replicated::Refused(Refusal::Outlived) => ReplayOutcome::Outlived(sent.hint_key.0),
            Replicated::Refused(Refusal::Pulling) => ReplayOutcome::Postponed,
            Replicated::Refused(refusal) => {
                self.replay.disturb(from, now);
                if *refusal == Refusal::NotOwner {
                    // This node or the target has an older layout: the newer one may name other targets.
                    self.resolve_later(now);
                }
                ReplayOutcome::Postponed
            }
        };
        if fate != ReplayOutcome::Postponed {
            self.store.end(from, &sent.hint_key, sent.version);
        }
        Some((sent.asked, fate))
    }
}

/// The owners of a hint's key by the active layouts. Empty: there is none, or no such namespace.
fn owners_of(replica: &Replica, partitions: u16, view: &View, (hash, namespace, _): &HintKey) -> Vec<NodeId> {
    let tree = (replica.copies(*namespace), hash.partition(partitions));
    let Some(rings) = owners::rings(view) else { return Vec::new() };
    owners::owners_of(rings, tree).iter().map(|owner| rings.0.node(owner)).collect()
}

/// The hint that replaces `held` if either entry is large; `Ok(None)`: the newer of the two serves as it is.
///
/// A fallback has no tree, so its hint is the series of deltas since the owner was lost.
///
/// # Errors
/// One hint cannot keep both writes.
fn large_hint(held: &Entry<'_>, new: &Entry<'_>) -> Result<Option<OwnedEntry>, HintRefused> {
    if join(held, new) != Joined::Newer {
        return Err(HintRefused);
    }
    if held.version == new.version {
        return Ok(None);
    }
    let (newer, older) = newer_first(new, held, |entry| entry.version);
    let is_replaced =
        || Plan::new(Some(older), newer, Version::ZERO).sides.is_none_or(|(older, _)| !older.has_elements);
    if !has_deltas(newer.value()) || older.is_large() && !has_deltas(older.value()) || is_replaced() {
        return Ok(None);
    }
    let deltas = [newer.value(), older.value()].concat();
    if newer.version != new.version || !older.is_large() || deltas.len() > HINT_DELTAS_BYTES_MAX {
        return Err(HintRefused);
    }
    Ok(Some(OwnedEntry { value: Some(deltas.into()), ..OwnedEntry::from(new) }))
}

impl Shard {
    /// Drops hints that are too old, and hints of expired entries.
    pub(crate) fn expire_hints(&mut self, now: Now) {
        for hash in self.hints.expire(now.mono, self.replica.wall(now)) {
            self.mark_urgent(hash);
        }
    }

    /// Replays and retargets the hints that are due.
    pub(crate) fn on_hints_due(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        if self.hints.poll_at.is_none_or(|at| now.mono < at) {
            return;
        }
        self.hints.poll_at = Some(now.mono + POLL_EVERY);
        let view = Arc::clone(&self.view);
        let Some(ring) = view.ring.as_deref() else { return };
        for (node, (overdue, asked)) in self.hints.give_up_overdue(now.mono) {
            self.stats.hints_put_off += overdue;
            if let Some(member) = ring.index_of(node) {
                self.peers.on_timeout(member, asked, now.mono);
            }
        }
        if self.hints.resolve_at.is_some_and(|at| now.mono >= at) {
            let left = self.resolve_hints(now, &view);
            self.hints.resolve_at = left.map(|wait| now.mono + wait);
        }
        if !self.in_flight.is_crowded() {
            for target in self.hints.store.targets() {
                let Some(member) = ring.index_of(target) else {
                    // The node that asked for this hint knew the target as a member.
                    self.hints.resolve_later(now.mono);
                    continue;
                };
                if self.hints.replay.is_steady(target, now.mono) && self.reachable(now, &view, member) {
                    self.replay_to(now, &view, target, member, out);
                }
            }
        }
        let next_step = now.mono + STEP_EVERY;
        if self.hints.replay.in_flight() > 0 || self.hints.resolve_at.is_some_and(|at| at <= next_step) {
            self.hints.poll_at = Some(next_step);
        }
    }

    fn replay_to(&mut self, now: Now, view: &Arc<View>, target: NodeId, member: u16, out: &mut dyn ShardOutbox) {
        let wall = self.replica.wall(now);
        let header = self.header(now, view, now.mono + WRITE_TIMEOUT);
        let mut skipped = 0;
        // While a breaker is open, one hint is the probe, and the next ones wait for its answer.
        while skipped < STEP_HINTS_MAX
            && self.make_room_in_background(REPLAY_BYTES)
            && self.peers.may_ask(member, now.mono)
        {
            let (replica, partitions) = (&self.replica, self.config.partitions);
            let owns = |hint_key: &HintKey| owners_of(replica, partitions, view, hint_key).contains(&target);
            let (id, hint_key, entry) = match self.hints.next(target, now.mono, wall, owns) {
                ReplayStep::Send(id, hint_key, entry) => (id, hint_key, entry),
                ReplayStep::Skipped => {
                    skipped += 1;
                    continue;
                }
                ReplayStep::Wait => return,
            };
            let known = &view.members[usize::from(member)];
            let to = PeerShard { node: target, shard: hint_key.0.partition(partitions).0 % known.shards.max(1) };
            let key = KeyRef { namespace: hint_key.1, hash: hint_key.0, key: &hint_key.2 };
            let kind = ReplicationKind::Hint;
            out.send(to, &PeerMessage::Replicate { id, header, key, entry, fallback_for: None, kind });
            self.peers.on_ask(member, now.mono);
        }
    }

    /// A replication that no request waits for was answered.
    pub(crate) fn on_background_replicated(&mut self, now: Now, from: NodeId, id: u64, hlc: Hlc, outcome: &Replicated) {
        if self.replica.receive(hlc, now).is_err() {
            self.stats.clock_refusals += 1;
            return;
        }
        let Some((asked, fate)) = self.hints.on_answer(now.mono, from, id, outcome) else { return };
        if let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(from)) {
            self.peers.on_answer(member, asked, now.mono);
        }
        match fate {
            ReplayOutcome::Replayed => self.stats.hints_replayed += 1,
            ReplayOutcome::Postponed => self.stats.hints_put_off += 1,
            ReplayOutcome::Outlived(hash) => self.mark_urgent(hash),
        }
    }

    /// Stores `entry` as a hint for `target`. Returns whether it fits into the hint store and into memory.
    pub(crate) fn keep_hint(&mut self, now: Now, target: NodeId, key: &KeyRef<'_>, entry: &Entry<'_>) -> bool {
        let wall = self.replica.wall(now);
        let held = self.hints.store.find_for(target, key.namespace, key.hash, key.key).map(OwnedEntry::as_entry);
        let joined = match held {
            Some(held) if held.is_large() || entry.is_large() => {
                let Ok(joined) = large_hint(&held, entry) else { return false };
                joined
            }
            Some(held) if Kind::of_value(entry.value()).is_some() => {
                merged(&held, entry, join(&held, entry)).and_then(|joined| self.replica.stamp_join(now, joined))
            }
            Some(_) | None => None,
        };
        let entry = &joined.as_ref().map_or(*entry, OwnedEntry::as_entry);
        // The namespace was flushed or deleted while the request ran: every node would refuse the hint.
        let kept = !self.replica.is_void(key.namespace, entry.version)
            && self.make_room_for(HintStore::cost(key.key, entry))
            && self.hints.store.store(wall, target, key.namespace, key.hash, key.key, entry).is_ok();
        self.stats.hints_stored += u64::from(kept);
        kept
    }

    /// Runs one step of the scan that moves hints from former owners to the current ones. Returns the delay until the
    /// next step, or until a retry for hints that did not fit. `None`: all targets own the keys of their hints.
    fn resolve_hints(&mut self, now: Now, view: &View) -> Option<Duration> {
        let wall = self.replica.wall(now);
        let RetargetScan { mut last, mut stayed } = std::mem::take(&mut self.hints.search);
        for _ in 0..STEP_HINTS_MAX {
            let Some((target, hint_key, held)) = self.hints.store.following(last.as_ref()) else {
                return stayed.then_some(RESOLVE_EVERY);
            };
            let owners = owners_of(&self.replica, self.config.partitions, view, hint_key);
            let stays = owners.is_empty() || owners.contains(&target) || is_dead(&held.as_entry(), wall);
            let (hint_key, held) = (hint_key.clone(), (!stays).then(|| held.clone()));
            last = Some((target, hint_key.clone()));
            let Some(held) = held else { continue };
            // Free the old hint first. Otherwise a hint that takes half of the hint store could never move.
            self.hints.store.end(target, &hint_key, held.version);
            let handed = owners.iter().filter(|owner| self.hand_to(now, **owner, &hint_key, &held)).count();
            if handed == 0 {
                stayed = true;
                let key = KeyRef { namespace: hint_key.1, hash: hint_key.0, key: &hint_key.2 };
                self.keep_hint(now, target, &key, &held.as_entry());
                continue;
            }
            if handed < owners.len() {
                // Hints for all owners do not fit, and a retry would recreate the delivered ones in every scan. The
                // hint covered one owner and still does. Anti-entropy repairs the others.
                self.mark_urgent(hint_key.0);
            }
            self.stats.hints_resolved += 1;
        }
        self.hints.search = RetargetScan { last, stayed };
        Some(STEP_EVERY)
    }

    /// Holds a hint for `owner`, or the entry itself when that is this node.
    fn hand_to(&mut self, now: Now, owner: NodeId, hint_key: &HintKey, held: &OwnedEntry) -> bool {
        let key = KeyRef { namespace: hint_key.1, hash: hint_key.0, key: &hint_key.2 };
        if owner != self.view.me {
            return self.keep_hint(now, owner, &key, &held.as_entry());
        }
        let Some(slot) = self.replica.slot(hint_key.1) else { return false };
        match self.apply(now, slot, &key, &held.as_entry()) {
            Replicated::Applied | Replicated::Superseded { .. } | Replicated::Refused(Refusal::TooLarge) => true,
            Replicated::Refused(_) => false,
        }
    }

    /// The version of the hint held for `target` under this key, for checks and explanations.
    pub fn hint_version(
        &self,
        target: NodeId,
        namespace: NamespaceId,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<crate::value::Version> {
        self.hints.store.version_for(target, namespace, hash, key)
    }

    /// Hints held by target, in the order of targets.
    pub fn hints_by_target(&self) -> Vec<(NodeId, usize)> {
        self.hints.store.targets().into_iter().map(|target| (target, self.hints.store.len_for(target))).collect()
    }

    /// The rejection of a hint that is too old or has expired. It needs no lookup of the local copy.
    pub(crate) fn refuse_hint(&self, now: Now, kind: ReplicationKind, entry: &Entry<'_>) -> Option<Replicated> {
        let wall = self.replica.wall(now);
        match kind {
            ReplicationKind::Hint => {
                let outlived = is_dead(entry, wall) || is_over(entry, wall);
                outlived.then_some(Replicated::Refused(Refusal::Outlived))
            }
            ReplicationKind::Client
            | ReplicationKind::Patch
            | ReplicationKind::Repair { .. }
            | ReplicationKind::Import { .. }
            | ReplicationKind::Stream => None,
        }
    }
}

/// The most bytes of deltas in one hint. Each write copies them.
const HINT_DELTAS_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(STEP_EVERY.as_millis() < POLL_EVERY.as_millis());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::ActorId,
        limits::{HINT_AGE_MAX, HINT_WAIT_MIN},
        value::Body,
        value::Version,
    };

    const TARGET: NodeId = NodeId(2);
    const SPACE: NamespaceId = NamespaceId(1);
    const WALL: Wall = Wall(10_000_000_000);

    /// Hints for `TARGET`, which is up, with these ages.
    fn hints(ages: &[Duration]) -> Hints {
        let mut hints = Hints::new(&ShardConfig::alone(64 << 20));
        hints.replay.set_up(TARGET, true, Mono(0));
        for (hash, age) in (0..).zip(ages) {
            let written = Wall(WALL.0 - u64::try_from(age.as_millis()).unwrap());
            let version = Version { hlc: Hlc::at(written), actor: ActorId(1) };
            let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"v") };
            assert!(hints.restore(written, TARGET, SPACE, KeyHash(hash), b"k", &entry));
        }
        hints
    }

    /// The number of the next hint to send, if it is that of `hash`.
    fn sent(hints: &mut Hints, hash: u64) -> u64 {
        match hints.next(TARGET, Mono(0), WALL, |_| true) {
            ReplayStep::Send(id, hint_key, _) if hint_key.0 == KeyHash(hash) => id,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_replay_skips_hints_that_their_target_would_refuse() {
        let mut hints = hints(&[HINT_AGE_MAX + Duration::from_secs(1), Duration::ZERO, Duration::ZERO]);
        assert_eq!(hints.next(TARGET, Mono(0), WALL, |_| true), ReplayStep::Skipped, "it is too old");
        assert_eq!(hints.next(TARGET, Mono(0), WALL, |_| false), ReplayStep::Skipped, "its target is no owner");
        assert!(hints.resolve_at.is_some());
        sent(&mut hints, 2);
        assert_eq!(hints.next(TARGET, Mono(0), WALL, |_| true), ReplayStep::Wait);
        assert_eq!(hints.store.len(), 3, "hints end with their answers");
    }

    #[test]
    fn a_hint_ends_when_its_target_has_the_write_or_never_takes_it() {
        let mut hints = hints(&[Duration::ZERO; 3]);
        let ids = [0, 1, 2].map(|hash| sent(&mut hints, hash));
        let mut answer = |id, outcome| hints.on_answer(Mono(9), TARGET, id, &outcome).map(|(_, fate)| fate);
        assert_eq!(answer(ids[0], Replicated::Applied), Some(ReplayOutcome::Replayed));
        assert_eq!(answer(ids[0], Replicated::Applied), None, "twice");
        assert_eq!(answer(ids[1], Replicated::Refused(Refusal::Outlived)), Some(ReplayOutcome::Outlived(KeyHash(1))));
        assert_eq!(answer(ids[2], Replicated::Refused(Refusal::OutOfMemory)), Some(ReplayOutcome::Postponed));
        assert_eq!((hints.store.len(), hints.bytes_in_flight()), (1, 0));
        assert!(!hints.replay.is_steady(TARGET, Mono(9)) && hints.replay.is_steady(TARGET, Mono(9) + HINT_WAIT_MIN));
    }

    #[test]
    fn hints_are_looked_at_while_there_are_any() {
        let mut hints = hints(&[Duration::ZERO]);
        hints.watch(Mono(0));
        assert_eq!(hints.next_due(), Some(Mono(0) + POLL_EVERY));
        hints.watch(Mono(5));
        assert_eq!(hints.next_due(), Some(Mono(0) + POLL_EVERY), "the first due time stays");
        assert_eq!(hints.expire(Mono(5), WALL + 2 * HINT_AGE_MAX), BTreeSet::from([KeyHash(0)]));
        hints.watch(Mono(5));
        assert_eq!(hints.next_due(), None);
    }
}
