//! The steps of a pull at the replica that lacks mutations.

use super::{PULL_BYTES, PULLS_MAX, Pull, PullKey, Stage, WRITE_BYTES, WaitingWrite};
use crate::id::{KeyHash, NodeId};
use crate::limits::WRITE_TIMEOUT;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::region_links::framed;
use crate::replica::{Join, Merged};
use crate::shard::Shard;
use crate::storage::{NamespaceSlot, Put};
use crate::time::Now;
use crate::value::join::covers;
use crate::value::large::Reconciliation;
use crate::value::{Entry, Hlc, OwnedEntry};
use crate::wire::frame::Decoder;
use crate::wire::peer::{Found, KeyRef, PeerMessage, ReplicaState};
use crate::wire::region::BacklogMessage;
use bytes::BytesMut;
use std::collections::VecDeque;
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
/// Waiting writes may take 1/`WAITING_SHARE` of the memory. Later ones need another pull.
const WAITING_SHARE: u64 = 16;

/// The fields of `PeerMessage::Pulled`.
pub(crate) struct Answer<'a> {
    pub(crate) id: u64,
    pub(crate) hlc: Hlc,
    pub(crate) hash: KeyHash,
    pub(crate) round: u32,
    pub(crate) found: Found<'a>,
    pub(crate) body: &'a [u8],
}

impl Shard {
    /// Starts a pull for `entry`, or continues its local `join` in steps. Does nothing if the key has a pull.
    pub(crate) fn start_pull(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        entry: &Entry<'_>,
        join: Option<Box<Join>>,
    ) {
        let place = (key.hash, key.namespace);
        let running = self.pulls.running.get(&place);
        let is_stuck = self.pulls.is_draining && running.is_some_and(|pull| matches!(pull.stage, Stage::Draining));
        let is_free = running.is_none() && self.pulls.len() < PULLS_MAX;
        let may_begin = is_stuck || is_free && self.make_room_in_background((PULL_BYTES + key.key.len()) as u64);
        if !may_begin {
            return join.into_iter().for_each(|join| self.replica.abandon_join(slot, key.hash, &join));
        }
        let (writes, restarts) =
            self.pulls.running.remove(&place).map_or((VecDeque::new(), 0), |it| (it.writes, it.restarts + 1));
        self.stats.pulls += 1;
        let pull = Pull {
            id: 0,
            key: key.key.into(),
            wanted: OwnedEntry::from(&entry.without_deltas()),
            tombstone: self.replica.watermarks(slot, key.hash.partition(self.config.partitions)).tombstone,
            source: None,
            importer: None,
            failed: Vec::new(),
            ahead: None,
            stage: join.map_or(Stage::Start, |join| Stage::Joining { join, snapshot_at: None, is_asked: false }),
            round: 0,
            attempts: 0,
            restarts,
            received: 0,
            due: now.mono,
            writes,
        };
        self.pulls.running.insert(place, pull);
    }

    /// Keeps a write until the pull of its key has ended. Returns whether it does.
    pub(crate) fn wait_for_pull(&mut self, from: PeerShard, key: &KeyRef<'_>, write: &PeerMessage<'_>) -> bool {
        let mut frame = BytesMut::new();
        write.encode(&mut frame);
        let bytes = WRITE_BYTES + frame.len();
        if (self.pulls.waiting_bytes + bytes) as u64 > self.config.memory / WAITING_SHARE
            || !self.make_room_for(bytes as u64)
        {
            return false;
        }
        let Some(pull) = self.pulls.running.get_mut(&(key.hash, key.namespace)) else { return false };
        let write = WaitingWrite { from, frame: frame[..].into() };
        if self.pulls.is_draining {
            pull.writes.push_front(write)
        } else {
            pull.writes.push_back(write)
        }
        self.pulls.waiting_bytes += bytes;
        true
    }

    /// Runs the steps that are due.
    #[cold]
    pub(crate) fn run_pulls(&mut self, now: Now, out: &mut dyn ShardOutbox) {
        let due = self.pulls.running.iter().filter(|(_, pull)| pull.due <= now.mono).map(|(place, _)| *place);
        for place in due.collect::<Vec<PullKey>>() {
            self.with_pull(now, place, out, |shard, slot, pull, out| shard.step_pull(now, slot, place, pull, out));
            self.drain_writes(now, place, out);
        }
    }

    /// Drops all pulls, after a data reset or to free their memory.
    pub(crate) fn drop_pulls(&mut self) {
        while let Some((place, pull)) = self.pulls.running.pop_first() {
            self.end_pull(place, pull);
        }
    }

    /// Calls `step` on a pull, and ends the pull unless that returns `true`.
    fn with_pull(
        &mut self,
        now: Now,
        place: PullKey,
        out: &mut dyn ShardOutbox,
        step: impl FnOnce(&mut Self, NamespaceSlot, &mut Pull, &mut dyn ShardOutbox) -> bool,
    ) {
        let Some(mut pull) = self.pulls.running.remove(&place) else { return };
        let is_owner = self.view.ring.is_none() || self.state_for(&pull.key_ref(place)) != ReplicaState::Fallback;
        let slot = self.replica.slot(place.1).filter(|_| is_owner && pull.restarts <= RESTARTS_MAX);
        if slot.is_some_and(|slot| step(self, slot, &mut pull, out)) {
            self.pulls.running.insert(place, pull);
        } else {
            self.ask(now, place, &pull, &[], out);
            self.stats.pulls_failed += 1;
            self.mark_urgent(place.0);
            self.end_pull(place, pull);
        }
    }

    fn end_pull(&mut self, (hash, namespace): PullKey, pull: Pull) {
        self.pulls.waiting_bytes -= pull.writes.iter().map(|write| WRITE_BYTES + write.frame.len()).sum::<usize>();
        if let (Stage::Joining { join, .. }, Some(slot)) = (&pull.stage, self.replica.slot(namespace)) {
            self.replica.abandon_join(slot, hash, join);
        }
    }

    /// Sends a question to the source.
    fn ask(&mut self, now: Now, place: PullKey, pull: &Pull, question: &[u8], out: &mut dyn ShardOutbox) {
        let view = std::sync::Arc::clone(&self.view);
        let partition = place.0.partition(self.config.partitions);
        let member = view.members.iter().find(|member| Some(member.node) == pull.source);
        let owner = member.map(|member| PeerShard { node: member.node, shard: partition.0 % member.shards.max(1) });
        let Some(to) = pull.importer.or(owner).filter(|_| pull.id != 0 && pull.source.is_some()) else { return };
        let header = self.header(now, &view, now.mono + WRITE_TIMEOUT);
        let message = PeerMessage::Pull { id: pull.id, header, key: pull.key_ref(place), round: pull.round, question };
        match pull.importer {
            Some(_) => out.send(to, &PeerMessage::Backlog(BacklogMessage::Pull(&framed(&message)))),
            None => out.send(to, &message),
        }
    }

    /// The suggested source, or else an owner that is up and has not failed.
    fn next_source(&self, (hash, namespace): PullKey, pull: &Pull) -> Option<NodeId> {
        let view = &*self.view;
        let (owners, other_layout) =
            view.owners(hash.partition(self.config.partitions), self.replica.copies(namespace));
        let owners = owners.iter().chain(other_layout).filter(|owner| is_up(view, **owner));
        let suggested = pull.source.filter(|node| view.members.iter().any(|member| member.node == *node));
        let mut sources = suggested.into_iter().chain(owners.map(|owner| view.members[usize::from(*owner)].node));
        sources.find(|node| *node != view.me && !pull.failed.contains(node))
    }

    /// Gives up the current source.
    fn fail_source(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        place: PullKey,
        pull: &mut Pull,
        out: &mut dyn ShardOutbox,
    ) {
        self.ask(now, place, pull, &[], out);
        if let Stage::Joining { join, .. } = std::mem::replace(&mut pull.stage, Stage::Start) {
            self.replica.abandon_join(slot, place.0, &join);
        }
        pull.ahead = pull.ahead.filter(|ahead| Some(*ahead) != pull.source);
        let is_local = pull.importer.take().is_none();
        pull.failed.extend(pull.source.take().filter(|_| is_local));
        pull.due = now.mono;
    }

    fn step_pull(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        place: PullKey,
        pull: &mut Pull,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if !matches!(pull.stage, Stage::Draining)
            && self.replica.includes(slot, &pull.key_ref(place), &pull.wanted.as_entry())
        {
            self.fail_source(now, slot, place, pull, out);
            pull.stage = Stage::Draining;
        }
        let attempts_max = if pull.round == 0 { ATTEMPTS_MAX / 3 } else { ATTEMPTS_MAX };
        if matches!(pull.stage, Stage::Opening | Stage::Joining { is_asked: true, .. }) && pull.attempts >= attempts_max
        {
            self.fail_source(now, slot, place, pull, out);
        }
        let question = match &mut pull.stage {
            Stage::Draining => return true,
            Stage::Joining { join, .. } if join.is_local() => {
                join.step(&self.replica.large_limits());
                pull.due = now.mono + PAUSE;
                return self.after_step(now, slot, place, pull, out);
            }
            Stage::Joining { join, is_asked, .. } => {
                *is_asked = true;
                join.ranges.question()
            }
            Stage::Opening => Reconciliation::first_question(),
            Stage::Start => {
                pull.source = pull.importer.map(|importer| importer.node).or_else(|| self.next_source(place, pull));
                if pull.source.is_none() {
                    return false;
                }
                self.pulls.last_id += 1;
                (pull.id, pull.stage, pull.round, pull.attempts) = (self.pulls.last_id, Stage::Opening, 0, 0);
                Reconciliation::first_question()
            }
        };
        let timeout = if pull.importer.is_some() { REGION_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
        (pull.attempts, pull.due) = (pull.attempts + 1, now.mono + timeout);
        self.ask(now, place, pull, &question, out);
        true
    }

    /// A source has answered.
    pub(crate) fn on_pulled(&mut self, now: Now, from: NodeId, answer: &Answer<'_>, out: &mut dyn ShardOutbox) {
        let is_awaited = |pull: &Pull| {
            (pull.id, pull.source, pull.round) == (answer.id, Some(from), answer.round)
                && matches!(pull.stage, Stage::Opening | Stage::Joining { is_asked: true, .. })
        };
        let found = self.pulls.running.iter().find(|(place, pull)| place.0 == answer.hash && is_awaited(pull));
        let Some(place) = found.map(|(place, _)| *place) else { return };
        if self.replica.receive(answer.hlc, now).is_err() {
            self.stats.clock_refusals += 1;
            return;
        }
        self.stats.pulled_bytes += answer.body.len() as u64;
        self.with_pull(now, place, out, |shard, slot, pull, out| {
            (pull.round, pull.attempts) = (pull.round + 1, 0);
            pull.due = shard.pulls.pace(now.mono, pull, answer.body.len());
            if let (Stage::Opening, Found::Entry(entry)) = (&pull.stage, &answer.found)
                && covers(entry.version, pull.wanted.version)
                && !shard.open_join(now, slot, place, pull, entry, answer.hlc)
            {
                shard.ask(now, place, pull, &[], out);
                return true;
            }
            let limits = shard.replica.large_limits();
            if let Stage::Joining { join, is_asked, .. } = &mut pull.stage
                && answer.found.version() == Some(join.theirs.version)
                && join.ranges.take(answer.body, &limits).is_some()
            {
                *is_asked = false;
                return shard.after_step(now, slot, place, pull, out);
            }
            shard.fail_source(now, slot, place, pull, out);
            true
        });
    }

    /// Begins the join with a source's snapshot. Returns `false` if its entry alone was enough.
    fn open_join(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        place: PullKey,
        pull: &mut Pull,
        entry: &Entry<'_>,
        sent_at: Hlc,
    ) -> bool {
        let key = KeyRef { namespace: place.1, hash: place.0, key: &pull.key };
        let is_void = self.may_be_deleted(slot, &key, pull, entry, Some(sent_at));
        match (!is_void).then(|| self.merge_now(now, slot, &key, entry, None)) {
            Some(Merged::NeedsPull) => {
                pull.ahead =
                    pull.source.filter(|_| pull.importer.is_none() && self.replica.is_behind(slot, &key, entry));
                let Some(join) = self.replica.begin_join(slot, &key, entry) else { return true };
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
        &self,
        slot: NamespaceSlot,
        key: &KeyRef<'_>,
        pull: &Pull,
        entry: &Entry<'_>,
        sent_at: Option<Hlc>,
    ) -> bool {
        let tombstone = self.replica.watermarks(slot, key.hash.partition(self.config.partitions)).tombstone;
        tombstone > pull.tombstone && covers(tombstone, entry.version) && self.replica.held(slot, key).is_none()
            || sent_at.is_some() && self.replica.may_be_collected(slot, key, entry.version, sent_at)
    }

    /// Finds memory for the pages of a step, and stores the result after the last one.
    fn after_step(
        &mut self,
        now: Now,
        slot: NamespaceSlot,
        place: PullKey,
        pull: &mut Pull,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        if !self.replica.free(0) {
            return false;
        }
        let (join, snapshot_at) = match std::mem::replace(&mut pull.stage, Stage::Draining) {
            Stage::Joining { join, snapshot_at, .. } if join.ranges.is_done() => (join, snapshot_at),
            unfinished => {
                pull.stage = unfinished;
                return true;
            }
        };
        self.ask(now, place, pull, &[], out);
        let key = KeyRef { namespace: place.1, hash: place.0, key: &pull.key };
        if self.may_be_deleted(slot, &key, pull, &join.theirs.as_entry(), snapshot_at) {
            self.replica.abandon_join(slot, key.hash, &join);
            return false;
        }
        pull.due = now.mono;
        match self.merging(slot, &key, |replica| replica.end_join(now, slot, &key, *join)) {
            Merged::Running(join) => pull.stage = Stage::Joining { join, snapshot_at, is_asked: false },
            Merged::Done { put: Put::OutOfMemory | Put::TooLarge, .. } => return false,
            Merged::Done { .. } | Merged::ByHeaders | Merged::NeedsPull => {}
        }
        true
    }

    /// Applies the next waiting writes of a pull that has its result, and ends it after the last one.
    fn drain_writes(&mut self, now: Now, place: PullKey, out: &mut dyn ShardOutbox) {
        for number in 0..DRAIN_WRITES {
            let Some(pull) = self.pulls.running.get_mut(&place).filter(|it| matches!(it.stage, Stage::Draining)) else {
                return;
            };
            pull.restarts = if number > 0 { 0 } else { pull.restarts };
            pull.due = now.mono + PAUSE;
            let Some(WaitingWrite { from, frame }) = pull.writes.pop_front() else {
                self.pulls.running.remove(&place);
                return;
            };
            self.pulls.waiting_bytes -= WRITE_BYTES + frame.len();
            let (frame_type, id, mut decoder) = Decoder::start(&frame).expect("this shard encoded the frame");
            let message = PeerMessage::decode(frame_type, id, &mut decoder).ok().flatten();
            self.pulls.is_draining = true;
            self.on_peer_message(now, from, message.expect("this shard encoded the message"), out);
            self.pulls.is_draining = false;
        }
    }
}
