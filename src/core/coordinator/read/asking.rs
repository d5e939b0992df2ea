//! Chooses the members that a read asks: at its start, as a hedge, and when others fail or are silent.

use super::{Read, ReadStep};
use crate::context::Context;
use crate::coordinator::read_quorum::{ReadResponse, Verdict};
use crate::coordinator::request::RequestKey;
use crate::limits::{BULK_BYTES_MIN, READ_TIMEOUT};
use crate::origin::OperationId;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::storage::Lookup;
use crate::wire::client::Status;
use crate::wire::peer::PeerMessage;
use std::sync::Arc;

/// The reads of clients in this process turn to another owner after so many milliseconds.
const SAME_PEER_MS: u64 = 16;

impl Read {
    /// Asks the targets that are marked as pending, and `wanted` more owners. With `full` they send their values.
    /// Returns whether it has found one of those owners.
    #[inline]
    pub(super) fn ask_first(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        wanted: usize,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let mut is_short = self.mark_unreachable(cx);
        if self.conditional.as_ref().is_some_and(|conditional| conditional.careful) {
            for at in (0..self.votes.targets.len()).filter(|at| self.votes.targets.answer(*at) == ReadResponse::Pending)
            {
                self.send(cx, id, at, full, out);
            }
        }
        let asked = (0..wanted).take_while(|_| self.ask_another(cx, id, full, out)).count();
        is_short &= !self.task.subject.strict;
        if is_short {
            self.ask_hint_holders(cx, id, out);
        }
        asked > 0
    }

    /// Marks the owners that cannot be asked now. Returns whether it found any.
    #[inline]
    pub(super) fn mark_unreachable(&mut self, cx: &Context) -> bool {
        let (targets, mut is_any) = (&mut self.votes.targets, false);
        for at in 0..targets.owners() {
            if targets.answer(at) == ReadResponse::Unasked && !cx.reachable(targets.member(at)) {
                targets.set(at, ReadResponse::Unreached);
                is_any = true;
            }
        }
        is_any
    }

    /// The last resort: asks the skipped owners that are reachable again. With `probes` it also asks owners with an
    /// open breaker, as a probe or while one is in flight. It asks only if their votes could complete the quorum.
    /// Returns whether it asked any owner.
    pub(super) fn ask_unreached(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        probes: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let targets = &self.votes.targets;
        let may_ask = |member| cx.is_back(member) || probes && cx.may_be_back(member);
        let is_asked = |at: &usize| targets.answer(*at) == ReadResponse::Unreached && may_ask(targets.member(*at));
        let asked: Vec<usize> = (0..targets.owners()).filter(is_asked).collect();
        if asked.is_empty() || !self.votes.suffices_with(&asked) {
            return false;
        }
        for at in asked {
            self.votes.targets.set(at, ReadResponse::Pending);
            self.send(cx, id, at, true, out);
        }
        true
    }

    /// Rechecks the missing owners, before a sloppy read ends with the votes of a minority. They may be healthy, and
    /// have writes that this node missed during a pause. Returns whether it asked any owner.
    #[cold]
    pub(super) fn recheck_owners(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) -> bool {
        // The read of a conditional write times out before its request does.
        let has_timed_out = cx.now.mono >= self.task.deadline.min(self.started + READ_TIMEOUT);
        if has_timed_out || self.task.subject.strict || self.votes.has_majority() {
            return false;
        }
        let mut has_asked = false;
        for at in 0..self.votes.targets.owners() {
            let member = self.votes.targets.member(at);
            let asks = match self.votes.targets.answer(at) {
                // The recheck of another read has closed the breaker.
                ReadResponse::Unreached if cx.is_back(member) => true,
                ReadResponse::Lost | ReadResponse::Unreached => {
                    is_up(&cx.view, member) && cx.peers.try_recheck(member, cx.now.mono)
                }
                _ => false,
            };
            if asks {
                self.votes.targets.set(at, ReadResponse::Pending);
                self.send(cx, id, at, true, out);
                has_asked = true;
            }
        }
        has_asked
    }

    /// Asks one more owner, preferring fast ones, then near ones, then round robin. Returns `false` if none is left.
    pub(super) fn ask_another(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) -> bool {
        let (targets, turn) = (&mut self.votes.targets, cx.peers.next_turn());
        let first = if self.task.subject.options.embedded {
            // The reads of a turn ask the same member, so that they share a packet.
            let preferred = cx.now.mono.millis() / SAME_PEER_MS % cx.view.members.len().max(1) as u64;
            let distance = |at: &usize| u64::from(targets.member(*at)).wrapping_sub(preferred);
            (0..targets.owners()).min_by_key(distance).unwrap_or(0)
        } else {
            turn % targets.owners()
        };
        let best = (first..targets.owners())
            .chain(0..first)
            .filter(|at| targets.answer(*at) == ReadResponse::Unasked)
            .min_by_key(|at| {
                let member = targets.member(*at);
                (cx.peers.slowness(member), !cx.view.members.get(usize::from(member)).is_some_and(|known| known.near))
            });
        let Some(at) = best else { return false };
        targets.set(at, ReadResponse::Pending);
        self.send(cx, id, at, full, out);
        true
    }

    /// A sloppy read asks fallbacks that may hold hints for unreachable owners.
    #[cold]
    fn ask_hint_holders(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        let (view, RequestKey { partition, copies, .. }) = (Arc::clone(&cx.view), &self.task.subject);
        let owners = &self.votes.targets.answers()[..self.votes.targets.owners()];
        let mut down = owners.iter().filter(|said| **said == ReadResponse::Unreached).count();
        for member in view.fallbacks(*partition, usize::from(*copies)) {
            if down == 0 {
                break;
            }
            if cx.reachable(member) && self.votes.targets.position(member).is_none() {
                let Some(at) = self.votes.targets.add_fallback(member, None, ReadResponse::Pending) else { break };
                down -= 1;
                self.send(cx, id, at, true, out);
            }
        }
    }

    /// Sends the read to the target at this position.
    pub(in crate::coordinator) fn send(
        &self,
        cx: &mut Context,
        id: OperationId,
        at: usize,
        full: bool,
        out: &mut dyn ShardOutbox,
    ) {
        let (subject, member, conditional) =
            (&self.task.subject, self.votes.targets.member(at), self.conditional.as_ref());
        let (header, key) = (cx.header(self.task.deadline), subject.key_ref());
        let decides = conditional.is_some_and(|conditional| conditional.careful);
        cx.peers.on_ask(member, cx.now.mono);
        let message = match conditional.and_then(|conditional| conditional.change.lock()) {
            Some(lock) => PeerMessage::Lock { id: id.0, header, key, full, holder: lock.id, lease_ms: lock.lease_ms },
            None => {
                let is_for_write = conditional.is_some_and(|conditional| !conditional.change.is_query());
                PeerMessage::Read { id: id.0, header, key, full, decides, is_for_write }
            }
        };
        out.send(cx.shard_of(member, subject.partition), &message);
    }

    /// Whether a member that is asked late sends its value, to save a round trip. The local copy of a bulk value is
    /// most likely current, and a second one would delay other requests.
    fn wants_values(&self, cx: &Context) -> bool {
        let RequestKey { slot, hash, ref key, .. } = self.task.subject;
        !matches!(cx.replica.peek(slot, hash, key), Lookup::Found(held) if held.body.len() >= BULK_BYTES_MIN)
    }

    pub(in crate::coordinator) fn on_hedge(&mut self, cx: &mut Context, id: OperationId, out: &mut dyn ShardOutbox) {
        if !self.awaits_write && cx.peers.may_hedge() && self.ask_another(cx, id, self.wants_values(cx), out) {
            cx.peers.on_hedge();
            cx.stats.hedges += 1;
        }
    }

    pub(in crate::coordinator) fn on_soft_timeout(
        &mut self,
        cx: &mut Context,
        id: OperationId,
        out: &mut dyn ShardOutbox,
    ) -> ReadStep<'static> {
        if self.awaits_write {
            return ReadStep::Wait;
        }
        let silent = if self.votes.on_soft_timeout() { self.votes.silent() } else { Vec::new() };
        for member in silent {
            cx.peers.on_timeout(member, self.started, cx.now.mono);
        }
        if !self.ask_another(cx, id, self.wants_values(cx), out) && self.fetching.is_none() {
            // A sloppy read uses the responses that it has, and does not wait for a probe that may go unanswered.
            self.ask_unreached(cx, id, self.task.subject.strict, out);
        }
        if self.votes.waits_for_all() { self.advance(cx, id, out) } else { ReadStep::Wait }
    }

    /// Counts every member without a response as lost. Returns the error for a read that cannot end now.
    pub(super) fn give_up_waiting(&mut self, cx: &mut Context) -> Status {
        let votes = &mut self.votes;
        for member in votes.silent().into_iter().filter(|_| !self.awaits_write) {
            cx.peers.on_timeout(member, self.started, cx.now.mono);
        }
        for at in 0..votes.targets.len() {
            if matches!(
                votes.targets.answer(at),
                ReadResponse::Pending | ReadResponse::Unasked | ReadResponse::Unreached
            ) {
                votes.targets.set(at, ReadResponse::Lost);
            }
        }
        if let Some((_, holder)) = self.fetching.take() {
            votes.targets.set(holder, ReadResponse::Lost);
        }
        let have = match votes.verdict() {
            Verdict::Decided(outcome) => outcome.acks.min(votes.need() - 1),
            Verdict::Unavailable { have } => have,
            Verdict::Wait | Verdict::AskMore => 0,
        };
        Status::Unavailable { need: votes.need(), have }
    }
}
