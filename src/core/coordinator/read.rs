//! The read path (protocol.md, "Reads"). The coordinator reads its own copy, asks R−1 other owners, and hedges if they
//! are slow.
//!
//! If this node holds the key, it asks its peers only for a digest: the version of their entry. Equal versions mean
//! equal entries, so most reads end there. Every byte sent is encrypted twice, so a digest is cheaper at any value
//! size. If a peer holds a newer version, the coordinator fetches the value from its holders in turn. If all of them
//! have dropped it, the read is a miss. If the value is cold and not loaded in time, only a cache read is a miss.

use super::conditional::ReadResult;
use super::direct_read::count_carried;
use super::read_quorum::{Outcome, ReadQuorum, ReadResponse, Verdict};
use super::reply::{CowEntry, deliver_read};
use super::{ConditionalWrite, Operation, Phase, Refused, RequestKey, Route, Task};
use crate::anti_entropy::incomplete::Loss;
use crate::id::NodeId;
use crate::origin::{OperationId, Origin};
use crate::outbox::ShardOutbox;
use crate::prediction::ReadKind;
use crate::shard::Shard;
use crate::storage::LocalCopy;
use crate::time::Now;
use crate::value::join::{covers, wins};
use crate::value::{Entry, Hlc, OwnedEntry, Version};
use crate::view::View;
use crate::wire::carried_vote::CarriedVote;
use crate::wire::client::{Op, QuorumInfo, Status};
use crate::wire::peer::{Found, PeerMessage, Refusal, ReplicaState};
use std::sync::Arc;

/// The member that answered a read.
#[derive(Clone, Copy)]
struct Responder {
    /// Its position among the targets.
    at: usize,
    state: ReplicaState,
    /// Its clock was rejected as too far ahead or behind.
    skewed: bool,
}

impl Shard {
    pub(super) fn start_read(
        &mut self,
        now: Now,
        route: &Route<'_>,
        Task { origin, subject, deadline }: Task,
        (need, vote): (u8, Option<CarriedVote<'_>>),
        mut conditional: Option<ConditionalWrite>,
        out: &mut dyn ShardOutbox,
    ) -> Result<(), Refused> {
        let Route { view, owners, me, .. } = *route;
        self.peers.earn_hedges(1);
        let mut votes = ReadQuorum::new(owners, need, subject.strict).with_write_quorum(subject.write);
        let locks = conditional.as_ref().is_some_and(|conditional| conditional.change.lock().is_some());
        // A lock covers the owners of both active layouts, which only a careful read asks.
        let careful = conditional.is_some() && self.must_be_careful(now, route) || locks && view.other_layout.is_some();
        conditional.iter_mut().for_each(|conditional| conditional.careful = careful);
        let own_state = || self.state_of(subject.namespace, subject.partition);
        let state = if owners.contains(&me) { own_state() } else { ReplicaState::Fallback };
        let loss = self.loss_at(subject.namespace, subject.hash);
        let mut own = self.replica.read(self.hints.store(), subject.slot, &subject.key_ref());
        let (mine, in_memory) = match own.found {
            LocalCopy::Entry(entry) => (ReadResponse::Holds(state, entry.version), Some(entry)),
            LocalCopy::Cold(version) => (ReadResponse::Cold(state, version), None),
            LocalCopy::Absent { forgotten } => (ReadResponse::Absent(state, forgotten), None),
        };
        let is_cold = matches!(mine, ReadResponse::Cold(..));
        let (full, held) = (in_memory.is_none(), in_memory.map(|entry| entry.version));
        votes.loss = loss.filter(|_| matches!(mine, ReadResponse::Absent(..)));
        let mine = if votes.loss.is_some() { ReadResponse::Lost } else { mine };
        match votes.targets.position(me) {
            Some(at) => votes.targets.set(at, mine),
            None => {
                votes.targets.add_fallback(me, None, mine).expect("there is room for one beside the owners");
            }
        }
        if let Some(vote) = vote.filter(|_| !careful && view.other_layout.is_none()) {
            count_carried(&mut votes, vote, route.ring.name(), me, held);
        }
        // The common case: the local vote is enough.
        if conditional.is_none()
            && !is_cold
            && let Verdict::Decided(outcome) = votes.verdict()
            && !outcome.sloppy
        {
            let quorum_info = quorum_info(&outcome, &subject, view);
            if in_memory.is_some_and(|entry| entry.is_large()) {
                self.answer_large(now, origin, (subject.slot, &subject.key_ref()), subject.options, quorum_info, out);
                return Ok(());
            }
            let wall = own.served_until(now);
            let hit = deliver_read(origin, in_memory.as_ref(), wall, quorum_info, out);
            self.count_lookup(subject.hash, ReadKind::Get, hit);
            return Ok(());
        }
        // Without a local copy a mutation would start from an empty value, so it asks all other owners.
        let begins = full && conditional.as_ref().is_some_and(|conditional| conditional.change.mutates());
        // A conditional write may also need only the local vote.
        if let Some(conditional) =
            conditional.as_ref().filter(|_| !careful && !is_cold && (!begins || owners.len() == 1))
            && let Verdict::Decided(outcome) = votes.verdict()
            && !outcome.sloppy
        {
            let quorum_info = quorum_info(&outcome, &subject, view);
            let found = in_memory.map(|entry| OwnedEntry::from(&entry));
            let (task, found) = (Task { origin, subject, deadline }, found.as_ref().map(OwnedEntry::as_entry));
            let (known, is_divergent) = (votes.highest(), outcome.divergent);
            let result = ReadResult { found: found.as_ref(), since: None, known, quorum_info, is_divergent };
            self.conditional_write(now, task, conditional, result, out);
            return Ok(());
        }
        if vote.is_some() && held.is_none() {
            // A carried vote for "absent" does not say which versions that replica may have forgotten. So ask that
            // owner too.
            for at in 0..votes.targets.owners() {
                if votes.targets.member(at) != me {
                    votes.targets.set(at, ReadResponse::Unasked);
                }
            }
        }
        if begins {
            votes.wait_for_all();
        }
        if careful {
            self.call_deciders(now, view, &subject, &mut votes);
        }
        self.mark_unreachable(now, view, &mut votes);
        let strict = subject.strict;
        let wanted = usize::from(need).saturating_sub(usize::from(counts(&votes, me, state, strict)));
        let wanted = if careful { 0 } else { wanted.max(usize::from(begins) * owners.len()) };
        let phase = Phase::Read { votes, body: None, fetching: None, conditional };
        let id = self.in_flight.park(now.mono, Operation { origin, subject, started: now.mono, deadline, phase });
        if careful {
            self.send_to_asked(now, view, id, full, out);
        }
        for _ in 0..wanted {
            if !self.ask_another(now, view, id, full, out) {
                break;
            }
        }
        if !strict {
            self.ask_hint_holders(now, view, id, out);
        }
        self.advance_read(now, id, out);
        Ok(())
    }

    /// Sends the read to all targets that are marked as pending.
    fn send_to_asked(&mut self, now: Now, view: &Arc<View>, id: OperationId, full: bool, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, .. } = &operation.phase else { return };
        let votes = *votes;
        for at in (0..votes.targets.len()).filter(|at| votes.targets.answer(*at) == ReadResponse::Pending) {
            self.send_read(now, view, id, at, full, out);
        }
    }

    fn mark_unreachable(&mut self, now: Now, view: &View, votes: &mut ReadQuorum) {
        for at in 0..votes.targets.owners() {
            let member = votes.targets.member(at);
            if votes.targets.answer(at) == ReadResponse::Unasked && !self.reachable(now, view, member) {
                votes.targets.set(at, ReadResponse::Unreached);
            }
        }
    }

    /// Last resort of a read: asks the skipped owners that are reachable again. With `probes` it also asks owners with
    /// an open breaker, as a probe or while one is in flight. It asks only if their votes could complete the quorum.
    /// Returns whether it asked any owner.
    fn ask_unreached(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        probes: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(operation) = self.in_flight.get_mut(id) else { return false };
        let Phase::Read { votes, .. } = &operation.phase else { return false };
        let votes = *votes;
        let asked = |at: &usize| {
            let member = votes.targets.member(*at);
            let can_be = || self.is_back(view, member) || probes && self.may_be_back(now, view, member);
            votes.targets.answer(*at) == ReadResponse::Unreached && can_be()
        };
        let asked: Vec<usize> = (0..votes.targets.owners()).filter(asked).collect();
        if asked.is_empty() || !votes.suffices_with(&asked) {
            return false;
        }
        for at in asked {
            if let Some(Operation { phase: Phase::Read { votes, .. }, .. }) = self.in_flight.get_mut(id) {
                votes.targets.set(at, ReadResponse::Pending);
            }
            self.send_read(now, view, id, at, true, out);
        }
        true
    }

    /// Asks one more owner, preferring fast ones, then near ones, then round robin. Returns `false` if none is left.
    fn ask_another(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let Some(operation) = self.in_flight.get_mut(id) else { return false };
        let Phase::Read { votes, .. } = &mut operation.phase else { return false };
        let turn = self.peers.next_turn();
        let owners = votes.targets.owners();
        let best = (0..owners)
            .map(|step| (step + turn) % owners)
            .filter(|at| votes.targets.answer(*at) == ReadResponse::Unasked)
            .min_by_key(|at| {
                let member = votes.targets.member(*at);
                (self.peers.is_slow(member), !view.members.get(usize::from(member)).is_some_and(|known| known.near))
            });
        let Some(at) = best else { return false };
        votes.targets.set(at, ReadResponse::Pending);
        self.send_read(now, view, id, at, full, out);
        true
    }

    fn send_read(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        at: usize,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(deadline) = self.in_flight.get_mut(id).map(|operation| operation.deadline) else { return };
        let header = self.header(now, view, deadline);
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, conditional, .. } = &operation.phase else { return };
        let decides = conditional.as_ref().is_some_and(|conditional| conditional.careful);
        let subject = &operation.subject;
        self.peers.on_ask(votes.targets.member(at), now.mono);
        let to = Self::shard_of(view, votes.targets.member(at), subject);
        let key = subject.key_ref();
        let message = match conditional.as_ref().and_then(|conditional| conditional.change.lock()) {
            Some((holder, lease)) => {
                let lease_ms = u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
                PeerMessage::Lock { id: id.0, header, key, full, decides, holder, lease_ms }
            }
            None => {
                let is_for_write = conditional.as_ref().is_some_and(|conditional| !conditional.change.is_query());
                PeerMessage::Read { id: id.0, header, key, full, decides, is_for_write }
            }
        };
        out.send(to, &message);
    }

    /// Sloppy reads ask fallbacks that may hold hints for unreachable owners.
    fn ask_hint_holders(&mut self, now: Now, view: &Arc<View>, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let partition = operation.subject.partition;
        let copies = usize::from(operation.subject.copies);
        let Phase::Read { votes, .. } = &operation.phase else { return };
        let down = votes.targets.answers()[..votes.targets.owners()]
            .iter()
            .filter(|said| **said == ReadResponse::Unreached)
            .count();
        let mut asked = 0;
        for member in view.fallbacks(partition, copies) {
            if asked == down {
                break;
            }
            if !self.reachable(now, view, member) {
                continue;
            }
            let Some(operation) = self.in_flight.get_mut(id) else { return };
            let Phase::Read { votes, .. } = &mut operation.phase else { return };
            if votes.targets.position(member).is_some() {
                continue;
            }
            let Some(at) = votes.targets.add_fallback(member, None, ReadResponse::Pending) else { break };
            asked += 1;
            self.send_read(now, view, id, at, true, out);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(crate) fn on_read_reply(
        &mut self,
        now: Now,
        from: NodeId,
        id: OperationId,
        hlc: Hlc,
        state: ReplicaState,
        found: &Found<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let skewed = self.replica.receive(hlc, now).is_err();
        let Some(member) = self.view.ring.as_ref().and_then(|ring| ring.index_of(from)) else { return };
        if !skewed && let Some(at) = self.join_older_vote(now, id, member, found) {
            return self.send_read(now, &Arc::clone(&self.view), id, at, true, out);
        }
        let Some(operation) = self.in_flight.get_mut(id) else {
            self.stats.late_votes += 1;
            return;
        };
        let started = operation.started;
        let Phase::Read { votes, body, fetching, conditional } = &mut operation.phase else { return };
        let Some(at) = votes.targets.position(member) else { return };
        self.peers.on_answer(member, started, now.mono);
        // A peer that has not heard of a flush may still hold flushed entries.
        let flushed = self.replica.flushed(operation.subject.slot);
        let void = Found::Absent { forgotten: flushed };
        let found = if found.version().is_some_and(|version| version <= flushed) { &void } else { found };
        let answer = match found {
            _ if skewed => {
                self.stats.clock_refusals += 1;
                ReadResponse::Lost
            }
            Found::Entry(entry) => ReadResponse::Holds(state, entry.version),
            Found::Digest { version } => ReadResponse::Holds(state, *version),
            Found::Cold { version } => ReadResponse::Cold(state, *version),
            Found::Absent { forgotten } => ReadResponse::Absent(state, *forgotten),
            Found::Refused(_) => ReadResponse::Lost,
        };
        if matches!(
            answer,
            ReadResponse::Holds(ReplicaState::Syncing, _) | ReadResponse::Absent(ReplicaState::Syncing, _)
        ) {
            self.stats.warming_votes_ignored += 1;
        }
        if let Found::Refused(refusal) = found {
            votes.loss = votes.loss.max(Loss::of(*refusal));
        }
        let counted = votes.record(at, answer);
        match (conditional.as_mut(), found) {
            (Some(conditional), Found::Refused(Refusal::Undecided)) => conditional.left_to = Some(from),
            (Some(conditional), Found::Refused(Refusal::Locked)) => conditional.met_lock = true,
            _ => {}
        }
        if fetching.is_some() {
            return self.on_fetched(now, id, Responder { at, state, skewed }, found, out);
        }
        if !counted {
            return;
        }
        if let Found::Entry(entry) = found
            && !skewed
        {
            if conditional.is_none()
                && votes.newest() == Some(entry.version)
                && let Verdict::Decided(outcome) = votes.verdict()
                && outcome.version == Some(entry.version)
            {
                self.conclude_read(now, id, Some(entry), out);
                return;
            }
            if body.as_ref().is_none_or(|held| wins(entry.version, held.version)) {
                // If there is no memory to buffer the value, it is fetched again when needed.
                let bytes = entry.body.len() as u64;
                if self.may_buffer(bytes) {
                    self.in_flight.hold_body(id, OwnedEntry::from(entry));
                }
            }
        }
        self.advance_read(now, id, out);
    }

    /// Handles a response that arrives while the value of the winning version is being fetched.
    fn on_fetched(
        &mut self,
        now: Now,
        id: OperationId,
        Responder { at, state, skewed }: Responder,
        found: &Found<'_>,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, fetching, .. } = &mut operation.phase else { return };
        let Some((version, _)) = fetching.filter(|(_, holder)| *holder == at) else { return };
        match found {
            Found::Entry(entry) if !skewed && covers(entry.version, version) => {
                *fetching = None;
                self.conclude_read(now, id, Some(entry), out);
            }
            // A duplicate response to an earlier digest request. The value is still in flight.
            Found::Digest { .. } => {}
            Found::Cold { version } if !skewed => {
                votes.targets.set(at, ReadResponse::Cold(state, *version));
                *fetching = None;
                self.advance_read(now, id, out);
            }
            Found::Absent { forgotten } if operation.subject.strict && !skewed => {
                votes.targets.set(at, ReadResponse::Absent(state, *forgotten));
                *fetching = None;
                self.advance_read(now, id, out);
            }
            Found::Absent { .. } | Found::Entry(_) if !skewed => self.fetch_next(now, id, out),
            Found::Absent { .. } | Found::Entry(_) | Found::Cold { .. } | Found::Refused(_) => {
                self.fetch_lost(now, id, out)
            }
        }
    }

    /// The holder that was asked for the value will not send it. Its vote is lost, and the remaining votes decide.
    pub(super) fn fetch_lost(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, fetching, .. } = &mut operation.phase else { return };
        if let Some((_, holder)) = fetching.take() {
            votes.targets.set(holder, ReadResponse::Lost);
        }
        self.advance_read(now, id, out);
    }

    /// Acts on the current verdict of the read.
    pub(super) fn advance_read(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        loop {
            let Some(operation) = self.in_flight.get_mut(id) else { return };
            let Phase::Read { votes, fetching, .. } = &mut operation.phase else { return };
            if fetching.is_some() {
                return;
            }
            match votes.verdict() {
                Verdict::Wait => return,
                Verdict::Decided(_) => return self.conclude_read(now, id, None, out),
                Verdict::Unavailable { have } => {
                    let (need, message) = (votes.need(), votes.loss.map(Loss::message));
                    if self.ask_unreached(now, &view, id, true, out) {
                        return;
                    }
                    let Some(Operation { origin, subject, phase, .. }) = self.in_flight.take(id) else { return };
                    if let Phase::Read { conditional: Some(conditional), .. } = &phase
                        && self.reject_locked(origin, &subject, conditional, out)
                    {
                        return;
                    }
                    return self.answer_failure(origin, Status::Unavailable { need, have }, message, false, out);
                }
                Verdict::AskMore => {
                    let mut votes = *votes;
                    self.mark_unreachable(now, &view, &mut votes);
                    if let Some(Operation { phase: Phase::Read { votes: held, .. }, .. }) = self.in_flight.get_mut(id) {
                        *held = votes;
                    }
                    self.ask_another(now, &view, id, true, out);
                }
            }
        }
    }

    /// The quorum is complete: finds the value of the winning version, then replies or starts the conditional write.
    fn conclude_read(&mut self, now: Now, id: OperationId, arrived: Option<&Entry<'_>>, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, body, conditional, .. } = &operation.phase else { return };
        let outcome = decided(votes);
        let subject = &operation.subject;
        let quorum_info = quorum_info(&outcome, subject, &view);
        let Some(version) = outcome.version else { return self.end_read(now, id, None, quorum_info, out) };
        if let Some(entry) = arrived.filter(|entry| covers(entry.version, version)) {
            return self.end_read(now, id, Some(&CowEntry::Borrowed(*entry)), quorum_info, out);
        }
        if let Some(held) = body.as_ref().filter(|held| covers(held.version, version)) {
            let held = held.clone();
            return self.end_read(now, id, Some(&CowEntry::Owned(held)), quorum_info, out);
        }
        let mut own = self.replica.read(self.hints.store(), subject.slot, &subject.key_ref());
        if let LocalCopy::Entry(entry) = own.found
            && covers(entry.version, version)
        {
            if conditional.is_some() || entry.is_large() {
                let held = OwnedEntry::from(&entry);
                return self.end_read(now, id, Some(&CowEntry::Owned(held)), quorum_info, out);
            }
            // The common case: the reply borrows the value from the memtable.
            let wall = own.served_until(now);
            let hit = deliver_read(operation.origin, Some(&entry), wall, quorum_info, out);
            // Copy the entry only if a replica needs repair.
            let stale = Self::found_stale(votes, entry.version).then(|| OwnedEntry::from(&entry));
            let hash = subject.hash;
            self.count_lookup(hash, ReadKind::QuorumGet, hit);
            self.stats.divergent_reads += u64::from(outcome.divergent);
            let Some(operation) = self.in_flight.take(id) else { return };
            if let (Some(entry), Phase::Read { votes, .. }) = (stale, &operation.phase) {
                self.repair(now, &operation.subject, votes, &entry.as_entry(), out);
            }
            return;
        }
        let first = votes.holders(version).find(|at| {
            view.members.get(usize::from(votes.targets.member(*at))).is_some_and(|known| known.node != view.me)
        });
        match first {
            Some(at) => self.fetch(now, &view, id, version, at, out),
            None => self.end_read(now, id, None, quorum_info, out),
        }
    }

    fn fetch(
        &mut self,
        now: Now,
        view: &Arc<View>,
        id: OperationId,
        version: Version,
        at: usize,
        out: &mut dyn ShardOutbox,
    ) {
        if let Some(Operation { phase: Phase::Read { fetching, .. }, .. }) = self.in_flight.get_mut(id) {
            *fetching = Some((version, at));
        }
        self.send_read(now, view, id, at, true, out);
    }

    /// The holder no longer has the value: asks the next holder, or reports a miss.
    pub(super) fn fetch_next(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let view = Arc::clone(&self.view);
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, fetching, .. } = &operation.phase else { return };
        let Some((version, last)) = *fetching else { return };
        let me = view.ring.as_ref().and_then(|ring| ring.index_of(view.me));
        let next = votes.holders(version).find(|at| *at > last && Some(votes.targets.member(*at)) != me);
        match next {
            Some(at) => self.fetch(now, &view, id, version, at, out),
            None => {
                // The value is gone everywhere. The miss is reported with the votes that chose the version.
                let quorum_info = QuorumInfo { stale: true, ..quorum_info(&decided(votes), &operation.subject, &view) };
                self.end_read(now, id, None, quorum_info, out);
            }
        }
    }

    fn end_read(
        &mut self,
        now: Now,
        id: OperationId,
        found: Option<&CowEntry<'_>>,
        quorum_info: QuorumInfo,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(operation) = self.in_flight.take(id) else { return };
        let Operation { origin, subject, deadline, phase, .. } = operation;
        let Phase::Read { votes, conditional, .. } = phase else { return };
        let is_divergent = matches!(votes.verdict(), Verdict::Decided(Outcome { divergent: true, .. }));
        self.stats.divergent_reads += u64::from(is_divergent);
        let entry = found.map(CowEntry::as_entry);
        if self.lacks_cold_value(&subject, &votes, entry.as_ref()) {
            return self.end_without_value(now, origin, &subject, conditional.as_ref(), quorum_info, out);
        }
        let large = entry.filter(|entry| entry.is_large() && entry.is_live(self.replica.wall(now)));
        if let Some(large) = large.filter(|large| !self.catch_up(now, &subject, large)) {
            let (holder, task) = (self.holder_ahead(&subject, &votes, &large), Task { origin, subject, deadline });
            return match (holder.filter(|_| origin.may_be_forwarded()), &conditional) {
                (Some(holder), Some(conditional)) => {
                    self.begin_again(now, &task, conditional, Some(holder), votes.need(), out)
                }
                (Some(holder), None) => self.restart(now, &task, Op::Get, Some(holder), votes.need(), out),
                (None, _) => {
                    let lock = conditional.and_then(|conditional| conditional.change.lock());
                    lock.into_iter().for_each(|(id, _)| self.give_up_lock(&task.subject, id, out));
                    self.on_begun(origin, Err(super::large::is_being_joined()), out);
                }
            };
        }
        match conditional {
            None => {
                match large {
                    Some(_) => self.answer_large(
                        now,
                        origin,
                        (subject.slot, &subject.key_ref()),
                        subject.options,
                        quorum_info,
                        out,
                    ),
                    None => self.answer_read(
                        now,
                        origin,
                        subject.hash,
                        entry.filter(|entry| !entry.is_large()).as_ref(),
                        quorum_info,
                        out,
                    ),
                }
                if let Some(entry) = entry {
                    self.repair(now, &subject, &votes, &entry, out);
                }
            }
            Some(conditional) => {
                let task = Task { origin, subject, deadline };
                if conditional.left_to.is_some() || self.is_overtaken(&task.subject, &conditional.change) {
                    return self.begin_again(now, &task, &conditional, conditional.left_to, votes.need(), out);
                }
                let read = votes.version_known_to(self.view.ring.as_ref().and_then(|ring| ring.index_of(self.view.me)));
                let (known, entry) = (votes.highest(), entry.as_ref());
                let since = self.written_since(&task.subject, read, entry, known);
                let since = since.as_ref().map(OwnedEntry::as_entry);
                let result = ReadResult { found: entry, since: since.as_ref(), known, quorum_info, is_divergent };
                self.conditional_write(now, task, &conditional, result, out);
            }
        }
    }

    /// Whether a member or the local copy has a cold value that is newer than `found`.
    fn lacks_cold_value(&self, subject: &RequestKey, votes: &ReadQuorum, found: Option<&Entry<'_>>) -> bool {
        let own = self.replica.stub(subject.slot, &subject.key_ref()).map(|(entry, _)| entry.version);
        votes.newest_cold().into_iter().chain(own).any(|cold| found.is_none_or(|found| wins(cold, found.version)))
    }

    /// Ends a read whose value exists, but was not loaded in time.
    #[cold]
    fn end_without_value(
        &mut self,
        now: Now,
        origin: Origin,
        subject: &RequestKey,
        conditional: Option<&ConditionalWrite>,
        quorum_info: QuorumInfo,
        out: &mut dyn ShardOutbox,
    ) {
        if conditional.is_none() && self.replica.may_miss_cold(subject.namespace, subject.options.purpose) {
            return self.answer_read(now, origin, subject.hash, None, quorum_info, out);
        }
        if let Some((id, _)) = conditional.and_then(|conditional| conditional.change.lock()) {
            self.give_up_lock(subject, id, out);
        }
        self.refuse_not_loaded(origin, &subject.key_ref(), out);
    }

    pub(super) fn on_hedge(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        if self.in_flight.is_over(id) || !self.peers.may_hedge() {
            return;
        }
        let view = Arc::clone(&self.view);
        if self.ask_another(now, &view, id, true, out) {
            self.peers.on_hedge();
            self.stats.hedges += 1;
        }
    }

    pub(super) fn on_read_soft_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let Phase::Read { votes, fetching, .. } = &mut operation.phase else { return };
        let silent = if votes.on_soft_timeout() { votes.silent() } else { Vec::new() };
        let (asked, fetches, strict) = (operation.started, fetching.is_some(), operation.subject.strict);
        let waits_for_all = votes.waits_for_all();
        for member in silent {
            self.peers.on_timeout(member, asked, now.mono);
        }
        let view = Arc::clone(&self.view);
        if !self.ask_another(now, &view, id, true, out) && !fetches {
            // A sloppy read uses the responses that it has, and does not wait for a probe that may go unanswered.
            self.ask_unreached(now, &view, id, strict, out);
        }
        if waits_for_all {
            self.advance_read(now, id, out);
        }
        // The next soft timeout asks owners that have come back.
        self.in_flight.rearm_soft_timeout(now.mono, id, true);
    }

    pub(super) fn on_read_timeout(&mut self, now: Now, id: OperationId, out: &mut dyn ShardOutbox) {
        let Some(operation) = self.in_flight.get_mut(id) else { return };
        let asked = operation.started;
        let Phase::Read { votes, fetching, .. } = &mut operation.phase else { return };
        let silent = votes.silent();
        for at in 0..votes.targets.len() {
            if matches!(
                votes.targets.answer(at),
                ReadResponse::Pending | ReadResponse::Unasked | ReadResponse::Unreached
            ) {
                votes.targets.set(at, ReadResponse::Lost);
            }
        }
        let fetched = fetching.take();
        if let Some((_, holder)) = fetched {
            votes.targets.set(holder, ReadResponse::Lost);
        }
        let need = votes.need();
        let have = match votes.verdict() {
            Verdict::Decided(outcome) => outcome.acks.min(need - 1),
            Verdict::Unavailable { have } => have,
            Verdict::Wait | Verdict::AskMore => 0,
        };
        for member in silent {
            self.peers.on_timeout(member, asked, now.mono);
        }
        self.advance_read(now, id, out);
        // No time is left to fetch the value. A value that exists but did not arrive is an error, not a miss.
        let starts_again = self.in_flight.get_mut(id).is_some();
        if starts_again {
            let Some(operation) = self.in_flight.take(id) else { return };
            self.answer_failure(operation.origin, Status::Unavailable { need, have }, None, false, out);
        }
    }
}

/// The outcome of a completed quorum. Votes may be lost while the value is fetched; the read is then reported as
/// sloppy.
fn decided(votes: &ReadQuorum) -> Outcome {
    match votes.verdict() {
        Verdict::Decided(outcome) => outcome,
        Verdict::Wait | Verdict::AskMore | Verdict::Unavailable { .. } => {
            Outcome { version: votes.newest(), acks: 1, fallbacks: 0, sloppy: true, warming: false, divergent: true }
        }
    }
}

/// Whether the coordinator's own answer is a vote.
fn counts(votes: &ReadQuorum, me: u16, state: ReplicaState, strict: bool) -> bool {
    let owner = votes.targets.position(me).is_some_and(|at| votes.targets.is_owner(at));
    owner && state.votes(strict)
}

fn quorum_info(outcome: &Outcome, subject: &RequestKey, view: &View) -> QuorumInfo {
    QuorumInfo {
        acks: outcome.acks,
        fallbacks: outcome.fallbacks,
        epoch: view.ring.as_ref().map_or(0, |ring| ring.name().epoch),
        sloppy: outcome.sloppy,
        degraded: subject.degraded,
        warming: outcome.warming,
        stale: outcome.sloppy,
        superseded: false,
    }
}
