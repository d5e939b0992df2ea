//! Decides an attempt whose outcome is overdue. Any voter with the intent may run a recovery, also the proposer.
//!
//! The timers here only affect progress, because a needless recovery is safe. `ballots` has the rules.

use super::ballots::{Recovery, ballot_above, round_of};
use super::voter::Proposer;
use super::{Commit, PartEvent, send, send_to_all, waits_for_holders};
use crate::context::Context;
use crate::context::leases::HolderVote;
use crate::context::voters::{PROPOSER, VoterSet};
use crate::id::{KeyHash, NamespaceId, NodeId};
use crate::limits::{DEADLINE_MAX, HINT_AGE_MAX, LEASE, READ_SOFT_TIMEOUT, WRITE_SOFT_TIMEOUT, WRITE_TIMEOUT};
use crate::namespace::Mode;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::owners::is_up;
use crate::time::Mono;
use crate::transaction::LEASE_MAX;
use crate::wire::commit::{AttemptId, Ballot, CommitMessage, Promise, ReplyRecord, Report, Role};
use crate::wire::peer::{PeerMessage, ReplicationKind};
use std::time::Duration;

/// A voter recovers an intent after this much silence of its proposer. The reads that wait for it have not timed out.
const SILENCE: Duration = Duration::from_millis(40);
const _: () = assert!(SILENCE.as_millis() < READ_SOFT_TIMEOUT.as_millis());
/// Each voter waits this much longer than the one before it, so that their ballots seldom meet.
const STAGGER: Duration = Duration::from_millis(8);
/// The proposer recovers an attempt without a no vote after this time. The promises to a silent holder have ended.
pub(super) const WITHOUT_VOTES: Duration = WRITE_SOFT_TIMEOUT;
const _: () = assert!(WITHOUT_VOTES.as_millis() > LEASE.as_millis());
/// After a conflict it waits only this long for the other votes.
pub(super) const AFTER_OBJECTION: Duration = Duration::from_millis(20);
/// The time of a round doubles so often, to 1.9 s. An intent is *stalled* when that round begins, 1.8 s after the
/// first. Rounds count in place of time, so that a pause of this process stalls no intent.
const DOUBLINGS: u8 = 4;
/// A stalled intent is dropped at this age. It must not outlive the tombstones of later deletes.
pub(super) const GIVE_UP_AFTER: Duration = Duration::from_mins(5);
const _: () = assert!(GIVE_UP_AFTER.as_secs() < HINT_AGE_MAX.as_secs());

/// The further time that the sender of a large or slow transaction has asked for.
pub(super) fn delay_of<Key>(role: &Role<Key>) -> Duration {
    let Role::Secondary(primary) = role else { return Duration::ZERO };
    Duration::from_millis(primary.delay_ms.into()).min(LEASE_MAX)
}

/// When `voter` first looks at an intent that it places now. The sender of a secondary part gets time for the primary
/// one, which may wait for a silent holder.
pub(super) fn first_due<Key>(now: Mono, role: &Role<Key>, voter: VoterSet) -> Mono {
    match role {
        Role::Secondary(_) => now + delay_of(role) + WITHOUT_VOTES + SILENCE + STAGGER * voter.trailing_zeros(),
        Role::Edit | Role::Primary => now + SILENCE + STAGGER * voter.trailing_zeros().saturating_sub(1),
    }
}

/// When `voter` begins its next round, if the current one has not decided.
fn next_due(now: Mono, rounds: u8, voter: VoterSet) -> Mono {
    now + WRITE_SOFT_TIMEOUT * (1 << rounds.saturating_sub(1).min(DOUBLINGS)) + STAGGER * voter.trailing_zeros()
}

impl Commit {
    /// Whether this shard has an intent from `since` or before that is not stalled.
    pub(crate) fn has_intent_since(cx: &Context, since: Mono) -> bool {
        cx.intents.iter().any(|(_, intent)| intent.placed <= since && intent.rounds <= DOUBLINGS)
    }

    /// Whether an earlier process of `node` may have voted for an intent that is not stalled. A resync from this copy
    /// would miss its effect, and `node` would then vote for another one.
    pub(crate) fn has_lost_vote_of(cx: &Context, node: NodeId) -> bool {
        cx.intents.iter().any(|(_, intent)| intent.lost & intent.voters.bit(node) != 0 && intent.rounds <= DOUBLINGS)
    }

    /// The timer of a key's intent has fired.
    pub(super) fn on_overdue(&mut self, cx: &mut Context, hash: KeyHash, out: &mut dyn ShardOutbox) {
        self.advance(cx, hash, out);
        let (now, Some(intent)) = (cx.now.mono, cx.intents.get(hash)) else { return };
        let (attempt, voters, age) = (intent.attempt, &intent.voters, now.since(intent.placed));
        let (me, own) = (voters.bit(cx.view.me), self.attempts.get(hash).filter(|own| own.id == attempt));
        // A proposer that is busy, but alive, would get a recovery for each of its attempts.
        let is_heard =
            |(shard, it): (&PeerShard, &Proposer)| shard.node == voters.proposer() && now < it.heard_at + SILENCE;
        let is_secondary = matches!(intent.role, Role::Secondary(_));
        let is_on_time = match own {
            Some(own) => age < DEADLINE_MAX && own.is_moving(cx, hash),
            None => !is_secondary && age < WRITE_TIMEOUT && self.proposers.iter().any(is_heard),
        };
        let is_hopeless = age >= GIVE_UP_AFTER && intent.rounds > DOUBLINGS
            || !is_secondary && self.outcomes.is_forgotten(attempt)
            || !voters.is_majority(voters.members(cx, |_| true));
        if is_hopeless {
            cx.stats.parts_abandoned += u64::from(is_secondary);
            return self.end(cx, hash, None);
        }
        // Of two voters, the other one decides nothing alone.
        let needs_proposer = !voters.is_majority(!PROPOSER);
        let is_sloppy = cx.replica.rules(intent.namespace).is_none_or(|rules| rules.mode == Mode::Sloppy);
        let intent = cx.intents.get_mut(hash).expect("it was just found");
        if is_on_time && intent.rounds == 0 {
            intent.due = first_due(now, &intent.role, me);
            return;
        }
        intent.rounds = intent.rounds.saturating_add(1);
        intent.due = next_due(now, intent.rounds, me);
        if is_sloppy && intent.rounds > DOUBLINGS && intent.is_blocking {
            self.freed.extend(intent.keys.iter().map(|key| key.hash));
            cx.stop_blocking(hash);
        }
        own.into_iter().for_each(|own| own.count_silence(cx, hash));
        if (needs_proposer || is_secondary) && own.is_some_and(|own| !own.has_promised) {
            return self.abort_alone(cx, hash, out);
        }
        if is_secondary {
            return self.part_events.push_back((hash, PartEvent::Overdue));
        }
        self.recover(cx, (hash, attempt), me, out);
    }

    /// Begins a ballot.
    fn recover(
        &mut self,
        cx: &mut Context,
        id @ (hash, attempt): (KeyHash, AttemptId),
        me: VoterSet,
        out: &mut dyn ShardOutbox,
    ) {
        let Some(acceptor) = self.outcomes.entry(cx, attempt, hash) else { return };
        let ballot = ballot_above(acceptor.promised(), me);
        let accepted = acceptor.promise(ballot).expect("it is above all that this node has seen");
        let intent = cx.intents.get(hash).expect("the caller has found it");
        let (mut recovery, is_proposer) = (Recovery::new(ballot), attempt.actor == cx.config.actor);
        recovery.on_promise(me, &Promise { has_intent: true, is_proposer, accepted, ..Promise::default() });
        self.recoveries.insert(hash, recovery);
        let record = if intent.role.is_part() { &intent.records[..] } else { &[] };
        let (voters, recover) =
            (&intent.voters, CommitMessage::Recover { namespace: intent.namespace, ballot, record });
        let live = voters.members(cx, |member| is_up(&cx.view, member));
        send_to_all(cx, voters.nodes(live), id, &recover, out);
    }

    /// The outcome of an attempt, if this shard knows it.
    fn known_outcome(&self, cx: &Context, (hash, attempt): (KeyHash, AttemptId)) -> Option<bool> {
        let is_own = attempt.actor == cx.config.actor && !self.outcomes.is_forgotten(attempt);
        let recorded = self.outcomes.get(attempt, hash).and_then(|acceptor| acceptor.outcome);
        recorded.or((is_own && cx.intents.of(hash, attempt).is_none()).then_some(true))
    }

    /// Another voter's ballot has this node's promise. That voter gets time to finish.
    fn yield_to_ballot(&mut self, cx: &mut Context, (hash, attempt): (KeyHash, AttemptId)) {
        if let Some(own) = self.attempts.get_mut(hash).filter(|own| own.id == attempt) {
            own.has_promised = true;
        }
        if let Some(intent) = cx.intents.get_mut(hash).filter(|intent| intent.attempt == attempt) {
            intent.due = next_due(cx.now.mono, intent.rounds, intent.voters.bit(cx.view.me));
            self.recoveries.remove(&hash);
        }
    }

    pub(super) fn on_recover(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        id @ (hash, attempt): (KeyHash, AttemptId),
        (namespace, ballot, record): (NamespaceId, Ballot, &[u8]),
        out: &mut dyn ShardOutbox,
    ) {
        let is_kept =
            ReplyRecord::all(record).next().is_some_and(|record| self.replies.find(record.id) == Some(record));
        if let Some(commits) = self.known_outcome(cx, id).or(is_kept.then_some(true)) {
            return send(from, id, &CommitMessage::Outcome { commits }, out);
        }
        // A promise shows an intent, as a yes vote does. The sender asks again.
        if cx.promises.has_barrier() {
            return;
        }
        // An earlier process may have accepted an outcome. So the others decide, unless they cannot.
        if cx.may_have_lost_votes(attempt.hlc.wall())
            && attempt.actor != cx.config.actor
            && cx.replica.copies(namespace) > 2
            && round_of(ballot) <= DOUBLINGS.into()
        {
            return;
        }
        let report = match self.outcomes.entry(cx, attempt, hash).map(|acceptor| acceptor.promise(ballot)) {
            None => Report::Forgotten,
            Some(Err(higher)) => Report::Outbid(higher),
            Some(Ok(accepted)) => {
                self.yield_to_ballot(cx, id);
                let has_intent = cx.intents.of(hash, attempt).is_some();
                if !has_intent {
                    cx.doubt(namespace, hash);
                }
                let held = cx.replica.slot(namespace).and_then(|slot| cx.replica.version_by_hash(slot, hash));
                let is_proposer = attempt.actor == cx.config.actor;
                Report::Promised(Promise { has_intent, is_proposer, accepted, held: held.unwrap_or_default() })
            }
        };
        send(from, id, &CommitMessage::Report { ballot, report }, out);
    }

    pub(super) fn on_accept(
        &mut self,
        cx: &mut Context,
        from: PeerShard,
        id @ (hash, attempt): (KeyHash, AttemptId),
        (ballot, commits): (Ballot, bool),
        out: &mut dyn ShardOutbox,
    ) {
        if let Some(commits) = self.known_outcome(cx, id) {
            return send(from, id, &CommitMessage::Outcome { commits }, out);
        }
        let response = match self.outcomes.entry(cx, attempt, hash).map(|it| it.accept(ballot, commits)) {
            None => CommitMessage::Report { ballot, report: Report::Forgotten },
            Some(Err(higher)) => CommitMessage::Report { ballot, report: Report::Outbid(higher) },
            Some(Ok(())) => {
                self.yield_to_ballot(cx, id);
                CommitMessage::Accepted { ballot }
            }
        };
        send(from, id, &response, out);
    }

    pub(super) fn on_report(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id @ (hash, attempt): (KeyHash, AttemptId),
        (ballot, report): (Ballot, Report),
        out: &mut dyn ShardOutbox,
    ) {
        cx.member_of(from).into_iter().for_each(|member| cx.peers.on_heard(member, cx.now.mono));
        let Some(intent) = cx.intents.of(hash, attempt) else { return };
        let Some(recovery) = self.recoveries.get_mut(&hash).filter(|it| it.ballot() == ballot) else { return };
        match report {
            // A voter keeps no record of a plain commit. Its copy then shows the effect.
            Report::Promised(Promise { held, has_intent: false, .. })
                if !intent.voters.is_quorum(recovery.yes_votes())
                    && intent.effects().any(|(key, effect, _)| (key.hash, effect.version) == (hash, held)) =>
            {
                self.decide(cx, id, true, out);
            }
            Report::Promised(promise) => {
                recovery.on_promise(intent.voters.bit(from), &promise);
                self.advance_recovery(cx, hash, out);
            }
            Report::Outbid(higher) => {
                self.outcomes.get_mut(attempt, hash).into_iter().for_each(|acceptor| _ = acceptor.promise(higher));
                self.recoveries.remove(&hash);
            }
            // The other voters may still decide. If they do not, no later round will.
            Report::Forgotten if intent.rounds <= 1 => {}
            Report::Forgotten => self.end(cx, hash, None),
        }
    }

    /// Proposes an outcome, if the promises allow one.
    pub(super) fn advance_recovery(&mut self, cx: &mut Context, hash: KeyHash, out: &mut dyn ShardOutbox) {
        let Some((recovery, intent)) = self.recoveries.get_mut(&hash).zip(cx.intents.get(hash)) else { return };
        let Some(commits) = recovery.choice(&intent.voters) else { return };
        let (attempt, voters, ballot) = (intent.attempt, intent.voters.clone(), recovery.ballot());
        let silent = if intent.rounds > 1 { HolderVote::Missing } else { HolderVote::Pending };
        // A promise makes its voter doubt the key of an edit. It does not name the keys of a part.
        let (promised, is_part) = (recovery.promised(), intent.role.is_part());
        let has_seen = recovery.yes_votes() | if is_part { 0 } else { promised };
        let vote_of = |voter| match (has_seen & voter, promised & voter) {
            (0, 0) => silent,
            (0, _) => HolderVote::Missing,
            _ => HolderVote::Given,
        };
        if commits && waits_for_holders(cx, hash, vote_of) {
            return;
        }
        if self.outcomes.get_mut(attempt, hash).is_none_or(|acceptor| acceptor.accept(ballot, commits).is_err()) {
            self.recoveries.remove(&hash);
            return;
        }
        recovery.propose(commits);
        let outcome = recovery.on_accepted(voters.bit(cx.view.me), &voters);
        debug_assert!(outcome.is_none(), "one voter is no majority");
        if let Some(own) = self.attempts.get_mut(hash).filter(|own| own.id == attempt) {
            own.has_promised = true;
        }
        let live = voters.members(cx, |member| is_up(&cx.view, member));
        send_to_all(cx, voters.nodes(live), (hash, attempt), &CommitMessage::Accept { ballot, commits }, out);
    }

    pub(super) fn on_accepted(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id @ (hash, attempt): (KeyHash, AttemptId),
        ballot: Ballot,
        out: &mut dyn ShardOutbox,
    ) {
        let recovery = self.recoveries.get_mut(&hash).filter(|it| it.ballot() == ballot);
        let Some((recovery, intent)) = recovery.zip(cx.intents.of(hash, attempt)) else { return };
        if let Some(commits) = recovery.on_accepted(intent.voters.bit(from), &intent.voters) {
            self.decide(cx, id, commits, out);
        }
    }

    /// Ends an intent with the outcome of this shard's recovery, and tells the other voters.
    fn decide(
        &mut self,
        cx: &mut Context,
        id @ (hash, attempt): (KeyHash, AttemptId),
        commits: bool,
        out: &mut dyn ShardOutbox,
    ) {
        let (header, copy_id) = (cx.view.ring.is_some().then(|| cx.header(cx.now.mono)), cx.background_ids.next());
        let intent = cx.intents.get(hash).expect("the caller has found it");
        let live = intent.voters.members(cx, |member| is_up(&cx.view, member));
        send_to_all(cx, intent.voters.nodes(live), id, &CommitMessage::Outcome { commits }, out);
        // The proposer's coordinator writes its own effect. Otherwise the voters without the intent get a copy.
        if let Some(header) = header.filter(|_| commits && attempt.actor != cx.config.actor) {
            let lacking = live & !self.recoveries.get(&hash).map_or(0, Recovery::yes_votes);
            for (key, entry, _) in intent.effects() {
                let kind = ReplicationKind::REPAIR;
                let copy = PeerMessage::Replicate { id: copy_id, header, key, entry, fallback_for: None, kind };
                for member in intent.voters.nodes(lacking).filter_map(|node| cx.member_of(node)) {
                    out.send(cx.shard_of(member, hash.partition(cx.config.partitions)), &copy);
                }
            }
        }
        self.learn(cx, id, commits);
    }
}
