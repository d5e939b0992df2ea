//! Hinted handoff: replays hints to their targets, and retargets them when the layout changes (handoff/README.md).
//!
//! A hint leaves its store for four reasons only:
//! - Its target holds the entry or something newer.
//! - Every current owner got it, here or as a hint of its own. If the hint store is full, one owner is enough.
//! - All replicas have dropped the entry, because it expired.
//! - The hint is older than `HINT_AGE_MAX`. Its partition is then urgent, because only comparison can find the
//!   difference.
//!
//! Any other response of a target postpones the hint. Clients have priority: no hint is sent while half of the slots
//! for requests are taken. This file decides which hints go to which target, `schedule` decides when, and `hints` holds
//! them.

mod schedule;

use crate::context::ledger::Account;
use crate::context::{Context, Source};
use crate::hints::store::{HintKey, is_over};
use crate::hints::{HintStore, is_dead};
use crate::id::{KeyHash, NodeId};
use crate::limits::{KEY_BYTES_MAX, WRITE_TIMEOUT};
use crate::origin::{BackgroundIds, PeerShard};
use crate::outbox::ShardOutbox;
use crate::owners;
use crate::replica::Replica;
use crate::time::{Mono, Wall};
use crate::value::{Entry, Hlc, OwnedEntry};
use crate::view::View;
use crate::wire::peer::{KeyRef, PeerMessage, Refusal, Replicated, ReplicationKind};
use schedule::Replay;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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

/// The replay of a shard's hints.
#[derive(Debug, Default)]
pub(crate) struct Handoff {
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

impl Handoff {
    /// Bytes of the hints in flight.
    pub(crate) fn bytes(&self) -> u64 {
        self.replay.bytes()
    }

    /// When hints are polled next.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.poll_at
    }

    /// Schedules a poll while there are any hints.
    #[inline]
    pub(crate) fn watch(&mut self, cx: &Context) {
        if cx.hints.is_empty() {
            self.poll_at = None;
        } else if self.poll_at.is_none() {
            self.poll_at = Some(cx.now.mono + POLL_EVERY);
        }
    }

    /// Takes a new snapshot: liveness decides which targets are steady, and a new ring which nodes are targets at all.
    pub(crate) fn on_view(&mut self, cx: &Context, new_ring: bool) {
        let (now, view) = (cx.now.mono, &cx.view);
        for member in view.members.iter().filter(|member| member.node != view.me) {
            self.replay.set_up(member.node, member.up, now);
        }
        if new_ring {
            let members: Vec<NodeId> = view.members.iter().map(|member| member.node).collect();
            self.replay.retain(&members);
            (self.resolve_at, self.search) = (Some(now), RetargetScan::default());
        }
        if !cx.hints.is_empty() {
            self.poll_at = Some(now);
        }
    }

    /// Stops waiting for hints in flight to `node`, which does not support hints or has lost its link.
    pub(crate) fn on_lost(&mut self, now: Mono, node: NodeId) {
        self.replay.disturb(node, now);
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
    fn next<'a>(
        &mut self,
        (hints, ids): (&'a HintStore, &mut BackgroundIds),
        target: NodeId,
        now: Mono,
        wall: Wall,
        owns: impl Fn(&HintKey) -> bool,
    ) -> ReplayStep<'a> {
        let Some((hint_key, held)) = hints.after(target, self.replay.cursor(target)) else {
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
        let id = ids.next();
        self.replay.send(id, target, hint_key.clone(), held.version, bytes, now);
        ReplayStep::Send(id, hint_key.clone(), entry)
    }

    /// Handles the response to the hint `id`. Returns its send time and outcome, or `None` if no response is expected.
    fn on_answer(
        &mut self,
        hints: &mut HintStore,
        now: Mono,
        from: NodeId,
        id: u64,
        outcome: &Replicated,
    ) -> Option<(Mono, ReplayOutcome)> {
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
            hints.end(from, &sent.hint_key, sent.version);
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

impl Handoff {
    /// Drops hints that are too old, and hints of expired entries. The targets of the old ones miss these writes.
    pub(crate) fn expire(&mut self, cx: &mut Context) {
        if cx.now.mono >= self.expire_at {
            self.expire_at = cx.now.mono + EXPIRE_EVERY;
            for hash in cx.hints.expire(cx.wall()) {
                cx.mark_urgent(hash);
            }
        }
    }

    /// Replays and retargets the hints that are due. It sends none while the table of requests `is_crowded`.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, is_crowded: bool, out: &mut dyn ShardOutbox) {
        if self.poll_at.is_none_or(|at| cx.now.mono < at) {
            return;
        }
        self.poll_at = Some(cx.now.mono + POLL_EVERY);
        let view = Arc::clone(&cx.view);
        let Some(ring) = view.ring.as_deref() else { return };
        for (node, (overdue, asked)) in self.give_up_overdue(cx.now.mono) {
            cx.stats.hints_put_off += overdue;
            if let Some(member) = ring.index_of(node) {
                cx.peers.on_timeout(member, asked, cx.now.mono);
            }
        }
        if self.resolve_at.is_some_and(|at| cx.now.mono >= at) {
            cx.ledger.post(Account::Handoff, self.bytes());
            let left = self.resolve_hints(cx, &view);
            self.resolve_at = left.map(|wait| cx.now.mono + wait);
        }
        if !is_crowded {
            for target in cx.hints.targets() {
                let Some(member) = ring.index_of(target) else {
                    // The node that asked for this hint knew the target as a member.
                    self.resolve_later(cx.now.mono);
                    continue;
                };
                if self.replay.is_steady(target, cx.now.mono) && cx.reachable(member) {
                    self.replay_to(cx, &view, target, member, out);
                }
            }
        }
        let next_step = cx.now.mono + STEP_EVERY;
        if self.replay.in_flight() > 0 || self.resolve_at.is_some_and(|at| at <= next_step) {
            self.poll_at = Some(next_step);
        }
    }

    /// Finds memory for one more hint in flight.
    fn make_room(&self, cx: &mut Context) -> bool {
        cx.ledger.post(Account::Handoff, self.bytes());
        cx.make_room_in_background(REPLAY_BYTES)
    }

    fn replay_to(
        &mut self,
        cx: &mut Context,
        view: &Arc<View>,
        target: NodeId,
        member: u16,
        out: &mut dyn ShardOutbox,
    ) {
        let wall = cx.wall();
        let header = cx.header(cx.now.mono + WRITE_TIMEOUT);
        let mut skipped = 0;
        // While a breaker is open, one hint is the probe, and the next ones wait for its answer.
        while skipped < STEP_HINTS_MAX && self.make_room(cx) && cx.peers.may_ask(member, cx.now.mono) {
            let (replica, partitions) = (&cx.replica, cx.config.partitions);
            let owns = |hint_key: &HintKey| owners_of(replica, partitions, view, hint_key).contains(&target);
            let (id, hint_key, entry) =
                match self.next((&cx.hints, &mut cx.background_ids), target, cx.now.mono, wall, owns) {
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
            cx.peers.on_ask(member, cx.now.mono);
        }
    }

    /// A replication that no request waits for was answered.
    pub(crate) fn on_vote(&mut self, cx: &mut Context, from: NodeId, id: u64, hlc: Hlc, outcome: &Replicated) {
        if cx.replica.receive(hlc, cx.now).is_err() {
            cx.count_clock_refusal(hlc);
            return;
        }
        let Some((asked, fate)) = self.on_answer(&mut cx.hints, cx.now.mono, from, id, outcome) else { return };
        if let Some(member) = cx.member_of(from) {
            cx.peers.on_answer(member, asked, cx.now.mono);
        }
        match fate {
            ReplayOutcome::Replayed => cx.stats.hints_replayed += 1,
            ReplayOutcome::Postponed => cx.stats.hints_put_off += 1,
            ReplayOutcome::Outlived(hash) => cx.mark_urgent(hash),
        }
    }

    /// Runs one step of the scan that moves hints from former owners to the current ones. Returns the delay until the
    /// next step, or until a retry for hints that did not fit. `None`: all targets own the keys of their hints.
    fn resolve_hints(&mut self, cx: &mut Context, view: &View) -> Option<Duration> {
        let wall = cx.wall();
        let RetargetScan { mut last, mut stayed } = std::mem::take(&mut self.search);
        for _ in 0..STEP_HINTS_MAX {
            let Some((target, hint_key, held)) = cx.hints.following(last.as_ref()) else {
                return stayed.then_some(RESOLVE_EVERY);
            };
            let owners = owners_of(&cx.replica, cx.config.partitions, view, hint_key);
            let stays = owners.is_empty() || owners.contains(&target) || is_dead(&held.as_entry(), wall);
            let (hint_key, held) = (hint_key.clone(), (!stays).then(|| held.clone()));
            last = Some((target, hint_key.clone()));
            let Some(held) = held else { continue };
            // Free the old hint first. Otherwise a hint that takes half of the hint store could never move.
            cx.hints.end(target, &hint_key, held.version);
            let handed = owners.iter().filter(|owner| hand_to(cx, **owner, &hint_key, &held)).count();
            if handed == 0 {
                stayed = true;
                let key = KeyRef { namespace: hint_key.1, hash: hint_key.0, key: &hint_key.2 };
                cx.keep_hint(target, &key, &held.as_entry());
                continue;
            }
            if handed < owners.len() {
                // Hints for all owners do not fit, and a retry would recreate the delivered ones in every scan. The
                // hint covered one owner and still does. Anti-entropy repairs the others.
                cx.mark_urgent(hint_key.0);
            }
            cx.stats.hints_resolved += 1;
        }
        self.search = RetargetScan { last, stayed };
        Some(STEP_EVERY)
    }
}

/// Holds a hint for `owner`, or the entry itself when that is this node.
fn hand_to(cx: &mut Context, owner: NodeId, hint_key: &HintKey, held: &OwnedEntry) -> bool {
    let key = KeyRef { namespace: hint_key.1, hash: hint_key.0, key: &hint_key.2 };
    if owner != cx.view.me {
        return cx.keep_hint(owner, &key, &held.as_entry());
    }
    let Some(slot) = cx.replica.slot(hint_key.1) else { return false };
    match cx.accept(slot, &key, &held.as_entry(), Source::Delayed) {
        Replicated::Applied | Replicated::Superseded { .. } | Replicated::Refused(Refusal::TooLarge) => true,
        Replicated::Refused(_) => false,
    }
}

const _: () = assert!(STEP_EVERY.as_millis() < POLL_EVERY.as_millis());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NamespaceId;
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
    fn hints(ages: &[Duration]) -> (Handoff, Context) {
        let (mut hints, mut cx) = (Handoff::default(), Context::new(crate::config::ShardConfig::alone(64 << 20)));
        hints.replay.set_up(TARGET, true, Mono(0));
        for (hash, age) in (0..).zip(ages) {
            let written = Wall(WALL.0 - u64::try_from(age.as_millis()).unwrap());
            let version = Version { hlc: Hlc::at(written), actor: ActorId(1) };
            let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"v") };
            assert!(cx.hints.store(written, TARGET, SPACE, KeyHash(hash), b"k", &entry).is_ok());
        }
        (hints, cx)
    }

    /// The number of the next hint to send, if it is that of `hash`.
    fn sent(hints: &mut Handoff, cx: &mut Context, hash: u64) -> u64 {
        match hints.next((&cx.hints, &mut cx.background_ids), TARGET, Mono(0), WALL, |_| true) {
            ReplayStep::Send(id, hint_key, _) if hint_key.0 == KeyHash(hash) => id,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_replay_skips_hints_that_their_target_would_refuse() {
        let (mut hints, mut cx) = hints(&[HINT_AGE_MAX + Duration::from_secs(1), Duration::ZERO, Duration::ZERO]);
        assert_eq!(
            hints.next((&cx.hints, &mut cx.background_ids), TARGET, Mono(0), WALL, |_| true),
            ReplayStep::Skipped,
            "it is too old"
        );
        assert_eq!(
            hints.next((&cx.hints, &mut cx.background_ids), TARGET, Mono(0), WALL, |_| false),
            ReplayStep::Skipped,
            "its target is no owner"
        );
        assert!(hints.resolve_at.is_some());
        sent(&mut hints, &mut cx, 2);
        assert_eq!(hints.next((&cx.hints, &mut cx.background_ids), TARGET, Mono(0), WALL, |_| true), ReplayStep::Wait);
        assert_eq!(cx.hints.len(), 3, "hints end with their answers");
    }

    #[test]
    fn a_hint_ends_when_its_target_has_the_write_or_never_takes_it() {
        let (mut hints, mut cx) = hints(&[Duration::ZERO; 3]);
        let ids = [0, 1, 2].map(|hash| sent(&mut hints, &mut cx, hash));
        let mut answer =
            |id, outcome| hints.on_answer(&mut cx.hints, Mono(9), TARGET, id, &outcome).map(|(_, fate)| fate);
        assert_eq!(answer(ids[0], Replicated::Applied), Some(ReplayOutcome::Replayed));
        assert_eq!(answer(ids[0], Replicated::Applied), None, "twice");
        assert_eq!(answer(ids[1], Replicated::Refused(Refusal::Outlived)), Some(ReplayOutcome::Outlived(KeyHash(1))));
        assert_eq!(answer(ids[2], Replicated::Refused(Refusal::OutOfMemory)), Some(ReplayOutcome::Postponed));
        assert_eq!((cx.hints.len(), hints.bytes()), (1, 0));
        assert!(!hints.replay.is_steady(TARGET, Mono(9)) && hints.replay.is_steady(TARGET, Mono(9) + HINT_WAIT_MIN));
    }

    #[test]
    fn hints_are_looked_at_while_there_are_any() {
        let (mut hints, mut cx) = hints(&[Duration::ZERO]);
        hints.watch(&cx);
        assert_eq!(hints.next_due(), Some(Mono(0) + POLL_EVERY));
        cx.now.mono = Mono(5);
        hints.watch(&cx);
        assert_eq!(hints.next_due(), Some(Mono(0) + POLL_EVERY), "the first due time stays");
        assert_eq!(cx.hints.expire(WALL + 2 * HINT_AGE_MAX), [KeyHash(0)].into());
        hints.watch(&cx);
        assert_eq!(hints.next_due(), None);
    }
}
