//! The steps of a pull at the replica that lacks mutations.

use crate::context::Context;
use crate::context::gate::queue::Waiter;
use crate::context::pulls::{Pull, PullKey, Stage};
use crate::id::{KeyHash, NodeId};
use crate::limits::{REPAIR_BYTES_PER_SECOND, WRITE_TIMEOUT};
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::replica::Merged;
use crate::storage::{NamespaceSlot, Put, Reserve};
use crate::time::Mono;
use crate::value::join::covers;
use crate::value::large::Reconciliation;
use crate::value::{Entry, Hlc};
use crate::wire::peer::{Found, KeyRef, PeerMessage, ReplicaState, framed};
use crate::wire::region::BacklogMessage;
use std::time::Duration;

/// A question is sent again after this time.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// The same for a source in another region. It is shorter than the lease of the snapshot.
const REGION_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A source fails after this many attempts of one question. Its first question gets a third of them.
const ATTEMPTS_MAX: u8 = 6;
/// Waiting writes are dropped after this many pulls that did not bring what the first of them lacks.
const RESTARTS_MAX: u8 = 2;
/// The shard does other work for this long between two local steps.
const PAUSE: Duration = Duration::from_micros(500);
/// One step applies this many waiting writes.
const DRAIN_WRITES: usize = 128;

/// The fields of `PeerMessage::Pulled`.
pub(crate) struct Answer<'a> {
    pub(crate) id: u64,
    pub(crate) hlc: Hlc,
    pub(crate) hash: KeyHash,
    pub(crate) round: u32,
    pub(crate) found: Found<'a>,
    pub(crate) body: &'a [u8],
}

/// A pull may receive this many bytes before the rate limit applies to it. Most pulls repair a few edits.
const UNPACED_BYTES: usize = 256 << 10;

/// Takes the steps of a shard's pulls, and paces them.
#[derive(Debug)]
pub(crate) struct Puller {
    last_id: u64,
    /// Bytes a second that long pulls of this shard may receive.
    rate: u64,
    /// Long pulls ask again at this time.
    paced_until: Mono,
}

/// The pulls whose next step is due.
pub(crate) fn due(cx: &Context) -> Vec<PullKey> {
    cx.pulls.iter().filter(|(_, pull)| pull.due <= cx.now.mono).map(|(place, _)| place).collect()
}

/// See `Context::next_pulled_write`. `number` counts the writes of this step.
pub(crate) fn next_write(cx: &mut Context, place: PullKey, number: usize) -> Option<Waiter> {
    (number < DRAIN_WRITES).then(|| cx.next_pulled_write(place, number == 0, cx.now.mono + PAUSE)).flatten()
}

/// Calls `step` on a pull, and ends the pull unless that returns `true`.
fn with_pull(
    cx: &mut Context,
    place: PullKey,
    out: &mut dyn ShardOutbox,
    step: impl FnOnce(&mut Context, NamespaceSlot, &mut Pull, &mut dyn ShardOutbox) -> bool,
) {
    let Some(mut pull) = cx.pulls.take(place) else { return };
    let is_owner = cx.view.ring.is_none() || cx.state_for(&pull.key_ref(place)) != ReplicaState::Fallback;
    let slot = cx.replica.slot(place.1).filter(|_| is_owner && pull.restarts <= RESTARTS_MAX);
    if slot.is_some_and(|slot| step(cx, slot, &mut pull, out)) {
        cx.pulls.put_back(place, pull);
    } else {
        ask(cx, place, &pull, &[], out);
        cx.stats.pulls_failed += 1;
        cx.mark_urgent(place.0);
        cx.end_pull(place, pull);
    }
}

impl Puller {
    /// `process` makes the ids differ from those of an earlier process.
    pub(crate) fn new(process: u64) -> Self {
        Self { last_id: process >> 8, rate: REPAIR_BYTES_PER_SECOND, paced_until: Mono::default() }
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

    /// Takes the next step of a pull.
    pub(crate) fn step(&mut self, cx: &mut Context, place: PullKey, out: &mut dyn ShardOutbox) {
        with_pull(cx, place, out, |cx, slot, pull, out| self.step_pull(cx, slot, place, pull, out));
    }

    fn step_pull(
        &mut self,
        cx: &mut Context,
        slot: NamespaceSlot,
        place: PullKey,
        pull: &mut Pull,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if !matches!(pull.stage, Stage::Draining)
            && cx.replica.includes(slot, &pull.key_ref(place), &pull.wanted.as_entry())
        {
            fail_source(cx, slot, place, pull, out);
            pull.stage = Stage::Draining;
        }
        let attempts_max = if pull.round == 0 { ATTEMPTS_MAX / 3 } else { ATTEMPTS_MAX };
        if matches!(pull.stage, Stage::Opening | Stage::Joining { is_asked: true, .. }) && pull.attempts >= attempts_max
        {
            fail_source(cx, slot, place, pull, out);
        }
        let question = match &mut pull.stage {
            Stage::Draining => return true,
            Stage::Joining { join, .. } if join.is_local() => {
                join.step(&cx.replica.large_limits());
                pull.due = cx.now.mono + PAUSE;
                return after_step(cx, slot, place, pull, out);
            }
            Stage::Joining { join, is_asked, .. } => {
                *is_asked = true;
                join.ranges.question()
            }
            Stage::Opening => Reconciliation::first_question(),
            Stage::Start => {
                pull.source = pull.importer.map(|importer| importer.node).or_else(|| next_source(cx, place, pull));
                if pull.source.is_none() {
                    return false;
                }
                self.last_id += 1;
                (pull.id, pull.stage, pull.round, pull.attempts) = (self.last_id, Stage::Opening, 0, 0);
                Reconciliation::first_question()
            }
        };
        let timeout = if pull.importer.is_some() { REGION_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
        (pull.attempts, pull.due) = (pull.attempts + 1, cx.now.mono + timeout);
        ask(cx, place, pull, &question, out);
        true
    }

    /// A source has answered.
    pub(crate) fn on_pulled(&mut self, cx: &mut Context, from: NodeId, answer: &Answer<'_>, out: &mut dyn ShardOutbox) {
        let is_awaited = |pull: &Pull| {
            (pull.id, pull.source, pull.round) == (answer.id, Some(from), answer.round)
                && matches!(pull.stage, Stage::Opening | Stage::Joining { is_asked: true, .. })
        };
        let found = cx.pulls.iter().find(|(place, pull)| place.0 == answer.hash && is_awaited(pull));
        let Some(place) = found.map(|(place, _)| place) else { return };
        if cx.replica.receive(answer.hlc, cx.now).is_err() {
            cx.count_clock_refusal(answer.hlc);
            return;
        }
        cx.stats.pulled_bytes += answer.body.len() as u64;
        with_pull(cx, place, out, |cx, slot, pull, out| {
            (pull.round, pull.attempts) = (pull.round + 1, 0);
            pull.due = self.pace(cx.now.mono, pull, answer.body.len());
            if let (Stage::Opening, Found::Entry(entry)) = (&pull.stage, &answer.found)
                && covers(entry.version, pull.wanted.version)
                && !open_join(cx, slot, place, pull, entry, answer.hlc)
            {
                ask(cx, place, pull, &[], out);
                return true;
            }
            let limits = cx.replica.large_limits();
            if let Stage::Joining { join, is_asked, .. } = &mut pull.stage
                && answer.found.version() == Some(join.theirs.version)
                && join.ranges.take(answer.body, &limits).is_some()
            {
                *is_asked = false;
                return after_step(cx, slot, place, pull, out);
            }
            fail_source(cx, slot, place, pull, out);
            true
        });
    }
}

/// Sends a question to the source.
fn ask(cx: &mut Context, place: PullKey, pull: &Pull, question: &[u8], out: &mut dyn ShardOutbox) {
    let Some(to) =
        pull.importer.or_else(|| source_shard(cx, place, pull)).filter(|_| pull.id != 0 && pull.source.is_some())
    else {
        return;
    };
    let header = cx.header(cx.now.mono + WRITE_TIMEOUT);
    let message = PeerMessage::Pull { id: pull.id, header, key: pull.key_ref(place), round: pull.round, question };
    match pull.importer {
        Some(_) => out.send(to, &PeerMessage::Backlog(BacklogMessage::Pull(&framed(&message)))),
        None => out.send(to, &message),
    }
}

/// The shard of the source in this region; `None` if it is unknown.
fn source_shard(cx: &Context, (hash, _): PullKey, pull: &Pull) -> Option<PeerShard> {
    let partition = hash.partition(cx.config.partitions);
    let member = cx.view.members.iter().find(|member| Some(member.node) == pull.source);
    let shard = member.map(|member| PeerShard { node: member.node, shard: partition.0 % member.shards.max(1) });
    shard.or(pull.hint_holder.filter(|holder| Some(holder.node) == pull.source))
}

/// The suggested source, or else an owner that is up and has not failed.
fn next_source(cx: &Context, (hash, namespace): PullKey, pull: &Pull) -> Option<NodeId> {
    let view = &*cx.view;
    let (owners, other_layout) = view.owners(hash.partition(cx.config.partitions), cx.replica.copies(namespace));
    let owners = owners.iter().chain(other_layout).filter(|owner| is_up(view, **owner));
    let suggested = source_shard(cx, (hash, namespace), pull).map(|shard| shard.node);
    let mut sources = suggested.into_iter().chain(owners.map(|owner| view.members[usize::from(*owner)].node));
    sources.find(|node| *node != view.me && !pull.failed.contains(node))
}

/// Gives up the current source.
fn fail_source(cx: &mut Context, slot: NamespaceSlot, place: PullKey, pull: &mut Pull, out: &mut dyn ShardOutbox) {
    ask(cx, place, pull, &[], out);
    if let Stage::Joining { join, .. } = std::mem::replace(&mut pull.stage, Stage::Start) {
        cx.replica.abandon_join(slot, place.0, &join);
    }
    pull.ahead = pull.ahead.filter(|ahead| Some(*ahead) != pull.source);
    let is_local = pull.importer.take().is_none();
    pull.failed.extend(pull.source.take().filter(|_| is_local));
    pull.due = cx.now.mono;
}

/// Begins the join with a source's snapshot. Returns `false` if its entry alone was enough.
fn open_join(
    cx: &mut Context,
    slot: NamespaceSlot,
    place: PullKey,
    pull: &mut Pull,
    entry: &Entry<'_>,
    sent_at: Hlc,
) -> bool {
    let key = KeyRef { namespace: place.1, hash: place.0, key: &pull.key };
    let is_void = may_be_deleted(cx, slot, &key, pull, entry, Some(sent_at));
    match (!is_void).then(|| cx.merge_now(slot, &key, entry, None, Reserve::Keep)) {
        Some(Merged::NeedsPull) => {
            pull.ahead = pull.source.filter(|_| pull.importer.is_none() && cx.replica.is_behind(slot, &key, entry));
            let Some(join) = cx.replica.begin_join(slot, &key, entry) else { return true };
            pull.stage = Stage::Joining { join, snapshot_at: Some(sent_at), is_asked: true };
            return true;
        }
        Some(Merged::Running(join)) => {
            pull.stage = Stage::Joining { join, snapshot_at: Some(sent_at), is_asked: false }
        }
        Some(Merged::Done { .. } | Merged::ByHeaders) | None => pull.stage = Stage::Draining,
    }
    false
}

/// Whether a tombstone that has been dropped since the pull began may have deleted `entry`.
fn may_be_deleted(
    cx: &Context,
    slot: NamespaceSlot,
    key: &KeyRef<'_>,
    pull: &Pull,
    entry: &Entry<'_>,
    sent_at: Option<Hlc>,
) -> bool {
    let tombstone = cx.replica.watermarks(slot, key.hash.partition(cx.config.partitions)).tombstone;
    tombstone > pull.tombstone && covers(tombstone, entry.version) && cx.replica.held(slot, key).is_none()
        || sent_at.is_some() && cx.replica.may_be_collected(slot, key, entry.version, sent_at)
}

/// Finds memory for the pages of a step, and stores the result after the last one.
fn after_step(
    cx: &mut Context,
    slot: NamespaceSlot,
    place: PullKey,
    pull: &mut Pull,
    out: &mut dyn ShardOutbox,
) -> bool {
    if !cx.replica.free(0) {
        return false;
    }
    let (join, snapshot_at) = match std::mem::replace(&mut pull.stage, Stage::Draining) {
        Stage::Joining { join, snapshot_at, .. } if join.ranges.is_done() => (join, snapshot_at),
        unfinished => {
            pull.stage = unfinished;
            return true;
        }
    };
    ask(cx, place, pull, &[], out);
    let key = KeyRef { namespace: place.1, hash: place.0, key: &pull.key };
    if may_be_deleted(cx, slot, &key, pull, &join.theirs.as_entry(), snapshot_at) {
        cx.replica.abandon_join(slot, key.hash, &join);
        return false;
    }
    pull.due = cx.now.mono;
    let reserve = cx.reserve_for_merge(Reserve::Keep);
    match cx.merging(slot, &key, |replica, now| replica.end_join(now, slot, &key, *join, reserve)) {
        Merged::Running(join) => pull.stage = Stage::Joining { join, snapshot_at, is_asked: false },
        Merged::Done { put: Put::OutOfMemory(_) | Put::TooLarge, .. } => return false,
        Merged::Done { .. } | Merged::ByHeaders | Merged::NeedsPull => {}
    }
    true
}
