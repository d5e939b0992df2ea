//! The promises of a grantor: "I acknowledge no write that you lack".
//!
//! Invariants:
//! - A promise lasts for `LEASE` from the arrival of the holder's request, unless the holder releases it.
//! - A revoked promise is never renewed. The next one has a new term.
//! - A term outlives a gap between leases only if the holder has voted for every write of that time.

use super::{Basis, send};
use crate::limits::LEASE;
use crate::origin::PeerShard;
use crate::outbox::ShardOutbox;
use crate::stats::ShardStats;
use crate::time::Mono;
use crate::wire::lease::{LeaseMessage, LeaseScope, LeaseSequence};
use crate::wire::peer::{ReplicaState, Replicated};

/// An owner's vote on a request that waits for holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderVote {
    Given,
    /// It may still come. The request ends an expired term.
    Pending,
    /// It may still come, and the write stays in flight until then. So the write may pass an expired promise.
    PendingCopy,
    /// It will not come.
    Missing,
}

/// Why a grantor has ended a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TermEnd {
    /// The holder has not voted.
    MissedVote,
    /// A hint or a repair has changed this copy.
    Repair,
    /// The basis has changed, or a node that owns nothing here has coordinated a write.
    Change,
}

/// A vote that waits for the barrier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldVote {
    pub(crate) to: PeerShard,
    pub(crate) id: u64,
    pub(crate) state: ReplicaState,
    pub(crate) outcome: Replicated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// The holder has not been told yet.
    Revoking(TermEnd),
    Revoked,
}

#[derive(Debug)]
struct Promise {
    member: u16,
    scope: LeaseScope,
    holder: PeerShard,
    /// The newest request.
    sequence: LeaseSequence,
    term: u64,
    until: Mono,
    /// When it was given, or renewed after a gap, while writes from before may be in flight.
    resumed_at: Option<Mono>,
    phase: Phase,
    /// A request has waited for the holder.
    is_awaited: bool,
}

impl Promise {
    /// Returns whether it was open.
    fn revoke(&mut self, reason: TermEnd) -> bool {
        let was_open = self.phase == Phase::Open;
        if was_open {
            self.phase = Phase::Revoking(reason);
        }
        was_open
    }
}

/// All promises of one shard.
#[derive(Debug)]
pub(crate) struct Promises {
    basis: Option<Basis>,
    /// In the order of member and scope. Behind a barrier the member indexes may be those of an earlier layout.
    promises: Vec<Promise>,
    last_term: u64,
    /// While it is set, no write gets a reply or a vote. It opens at this time, or later when no promise is left.
    barrier: Option<Mono>,
    held_votes: Vec<HeldVote>,
    /// When `settle` is due.
    due: Option<Mono>,
    /// `settle` is due at once.
    has_news: bool,
}

impl Promises {
    /// The memory of a promise or a held vote, in a list that is half full.
    pub(super) const BYTES_EACH: u64 = 256;

    /// `process` is a random number, so that terms differ from those of earlier processes.
    pub(crate) fn new(process: u64) -> Self {
        const _: () = assert!(size_of::<Promise>() <= 128 && size_of::<HeldVote>() <= 128);
        let (promises, held_votes) = (Vec::new(), Vec::new());
        Self { basis: None, promises, last_term: process, barrier: None, held_votes, due: None, has_news: false }
    }

    pub(super) fn basis(&self) -> Option<Basis> {
        self.basis
    }

    /// Ends all terms if the basis is new. Returns whether it is.
    pub(super) fn set_basis(&mut self, basis: Option<Basis>, now: Mono) -> bool {
        let is_new = std::mem::replace(&mut self.basis, basis) != basis;
        if is_new {
            self.revoke_all(now);
        }
        is_new
    }

    /// Closes the barrier until the promises of this node's last process have expired. `Mono` counts from the start.
    pub(super) fn wait_out_earlier_process(&mut self, now: Mono) {
        if now < Mono(0) + LEASE {
            (self.barrier, self.has_news) = (Some(Mono(0) + LEASE), true);
        }
    }

    /// Ends all terms, and closes the barrier until their holders know that.
    #[cold]
    pub(crate) fn revoke_all(&mut self, now: Mono) {
        for promise in &mut self.promises {
            self.has_news |= promise.revoke(TermEnd::Change);
            if now < promise.until {
                self.barrier = self.barrier.or(Some(now));
            }
        }
    }

    /// Ends the terms of the owners of a partition for which `lacks` is true.
    pub(crate) fn revoke(&mut self, owners: &[u16], reason: TermEnd, lacks: impl Fn(u16) -> bool) {
        for (rank, member) in owners.iter().copied().enumerate() {
            for promise in of_holder(&mut self.promises, member, rank).filter(|_| lacks(member)) {
                self.has_news |= promise.revoke(reason);
            }
        }
    }

    /// Gives or renews a promise. Returns `LeaseGrant::term`; `None` if the request is refused.
    pub(super) fn promise(
        &mut self,
        now: Mono,
        (member, holder, scope): (u16, PeerShard, LeaseScope),
        sequence: LeaseSequence,
        has_request_since: impl FnOnce(Mono) -> bool,
    ) -> Option<Option<u64>> {
        if self.barrier.is_some() {
            return None;
        }
        let is_for_lease = |it: &Promise| it.holder == holder && it.scope == scope;
        let is_renewed = |it: &Promise| is_for_lease(it) && it.sequence.process == sequence.process;
        let at = self.promises.iter().position(is_renewed).unwrap_or_else(|| {
            self.promises.retain(|it| !is_for_lease(it) || now < it.until || it.is_awaited);
            self.last_term = self.last_term.wrapping_add(1);
            let (term, until, phase) = (self.last_term, Mono(0), Phase::Open);
            let at = self.promises.partition_point(|it| (it.member, it.scope) < (member, scope));
            let promise =
                Promise { member, scope, holder, sequence, term, until, resumed_at: None, phase, is_awaited: false };
            self.promises.insert(at, promise);
            at
        });
        let promise = &mut self.promises[at];
        if promise.phase != Phase::Open {
            return None;
        }
        if promise.until <= now {
            promise.resumed_at = Some(now);
        }
        (promise.until, promise.sequence.number) = (now + LEASE, promise.sequence.number.max(sequence.number));
        // Each of those writes ends with the holder's vote, or ends the term.
        // A forwarding owner may acknowledge it before.
        promise.resumed_at = promise.resumed_at.filter(|since| has_request_since(*since));
        Some(promise.resumed_at.is_none().then_some(promise.term))
    }

    /// The holder has given its lease back. A release that a later request has overtaken does not count.
    pub(super) fn on_release(&mut self, holder: PeerShard, scope: LeaseScope, sequence: LeaseSequence) {
        for promise in self.promises.iter_mut().filter(|it| it.holder == holder && it.scope == scope) {
            if promise.sequence.process == sequence.process && promise.sequence.number < sequence.number {
                (promise.until, promise.phase, self.has_news) = (Mono(0), Phase::Revoked, true);
            }
        }
    }

    /// Whether no request needs to ask `must_wait`.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.promises.is_empty() && self.barrier.is_none()
    }

    /// Whether votes must wait.
    #[inline]
    pub(crate) fn has_barrier(&self) -> bool {
        self.barrier.is_some()
    }

    /// Whether a holder may still read under a term that has ended.
    pub(crate) fn is_revoking(&self) -> bool {
        self.has_barrier() || self.promises.iter().any(|promise| promise.phase != Phase::Open)
    }

    /// Whether the owner at position `rank` of a partition may read it locally.
    #[inline]
    pub(crate) fn is_holder(&self, now: Mono, member: u16, rank: usize) -> bool {
        let key = (member, LeaseScope::of_rank(rank));
        let from = &self.promises[self.promises.partition_point(|it| (it.member, it.scope) < key)..];
        from.iter().take_while(|it| (it.member, it.scope) == key).any(|promise| now < promise.until)
    }

    /// Whether a reply about a key with these owners must wait for a holder. Every reply that acknowledges a write
    /// passes here, at the moment when it would be sent. It ends the terms that the reply would break.
    #[inline]
    pub(crate) fn must_wait(&mut self, now: Mono, owners: &[u16], vote_of: impl Fn(u16) -> HolderVote) -> bool {
        if self.barrier.is_some() {
            return true;
        }
        let mut waits = false;
        for (rank, member) in owners.iter().copied().enumerate() {
            let vote = vote_of(member);
            if vote == HolderVote::Given {
                continue;
            }
            for promise in of_holder(&mut self.promises, member, rank) {
                let is_live = now < promise.until;
                if vote == HolderVote::Missing || vote == HolderVote::Pending && !is_live {
                    self.has_news |= promise.revoke(TermEnd::MissedVote);
                }
                if is_live {
                    (waits, promise.is_awaited) = (true, true);
                    self.due = Some(self.due.map_or(promise.until, |due| due.min(promise.until)));
                }
            }
        }
        waits
    }

    pub(super) fn hold_vote(&mut self, vote: HeldVote) {
        self.held_votes.push(vote);
    }

    /// The held votes, once the barrier is open.
    pub(super) fn take_votes(&mut self) -> Vec<HeldVote> {
        if self.has_barrier() { Vec::new() } else { std::mem::take(&mut self.held_votes) }
    }

    /// Whether `settle` is due at once.
    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }

    /// When `settle` is due otherwise.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Mono> {
        self.due
    }

    /// Sends the revocations, and drops the promises that have ended. Returns whether a request may have
    /// waited for an ended or expired promise.
    pub(super) fn settle(&mut self, now: Mono, stats: &mut ShardStats, out: &mut dyn ShardOutbox) -> bool {
        let mut has_ended = false;
        self.promises.retain_mut(|promise| {
            if let Phase::Revoking(reason) = promise.phase {
                promise.phase = Phase::Revoked;
                *match reason {
                    TermEnd::MissedVote => &mut stats.leases_missed_vote,
                    TermEnd::Repair => &mut stats.leases_repaired,
                    TermEnd::Change => &mut stats.leases_changed,
                } += 1;
                if now < promise.until {
                    send(promise.holder, promise.scope, LeaseMessage::Revoke, out);
                }
            }
            has_ended |= promise.until <= now && std::mem::take(&mut promise.is_awaited);
            now < promise.until || promise.phase == Phase::Open
        });
        has_ended |= self.barrier.take_if(|from| *from <= now && self.promises.is_empty()).is_some();
        let watched = self.promises.iter().filter(|it| it.is_awaited || it.phase != Phase::Open);
        self.due = watched.map(|promise| promise.until).chain(self.barrier.filter(|from| now < *from)).min();
        self.has_news = false;
        has_ended
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.promises.len() + self.held_votes.len()) as u64 * Self::BYTES_EACH
    }
}

/// The promises to the shards of the owner at position `rank` of a partition.
#[inline]
fn of_holder(promises: &mut [Promise], member: u16, rank: usize) -> impl Iterator<Item = &mut Promise> {
    let key = (member, LeaseScope::of_rank(rank));
    let from = promises.partition_point(|it| (it.member, it.scope) < key);
    promises[from..].iter_mut().take_while(move |it| (it.member, it.scope) == key)
}
