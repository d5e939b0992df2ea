//! The rules of a recovery: one Paxos instance among the voters of an attempt, which chooses commit or abort. This file
//! sends nothing, and reads no clock.
//!
//! Invariants, which `tests::model` checks in every order of events:
//! - A recovery chooses commit only if a quorum has voted yes. So it never commits what the proposer has aborted alone.
//! - It chooses abort only if the proposer cannot have committed alone.

use crate::context::voters::{PROPOSER, VoterSet, Voters};
use crate::wire::commit::{Ballot, Promise};

/// The ballots of one round: one for each position of a voter.
const POSITIONS: Ballot = VoterSet::BITS;

/// The number of a ballot's round, from 1.
pub(super) fn round_of(ballot: Ballot) -> u32 {
    ballot / POSITIONS
}

/// The lowest ballot of `voter` above the round of `seen`.
pub(super) fn ballot_above(seen: Ballot, voter: VoterSet) -> Ballot {
    debug_assert!(voter.is_power_of_two(), "one voter runs a recovery");
    round_of(seen).saturating_add(1).saturating_mul(POSITIONS) | voter.trailing_zeros()
}

/// A voter's memory of the recoveries of one attempt. A voter that has any gives no new yes vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acceptor {
    promised: Ballot,
    accepted: Option<(Ballot, bool)>,
    /// Whether the attempt has committed, if the voter knows.
    pub(super) outcome: Option<bool>,
}

impl Acceptor {
    /// The highest ballot that it has seen.
    pub(super) fn promised(&self) -> Ballot {
        self.promised
    }

    /// Promises a ballot, and returns the last accepted outcome.
    ///
    /// # Errors
    /// It has promised this higher ballot.
    pub(super) fn promise(&mut self, ballot: Ballot) -> Result<Option<(Ballot, bool)>, Ballot> {
        self.promised = self.promised.max(ballot);
        if self.promised == ballot { Ok(self.accepted) } else { Err(self.promised) }
    }

    /// Accepts an outcome.
    ///
    /// # Errors
    /// As `promise`.
    pub(super) fn accept(&mut self, ballot: Ballot, commits: bool) -> Result<(), Ballot> {
        self.promise(ballot)?;
        debug_assert!(self.accepted != Some((ballot, !commits)), "a ballot has one outcome");
        self.accepted = Some((ballot, commits));
        Ok(())
    }
}

/// One ballot at the voter that runs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Recovery {
    ballot: Ballot,
    promised: VoterSet,
    with_intent: VoterSet,
    has_proposer: bool,
    /// The accepted outcome with the highest ballot.
    accepted: Option<(Ballot, bool)>,
    /// The outcome of this ballot, and the voters that have accepted it.
    proposal: Option<(bool, VoterSet)>,
}

impl Recovery {
    pub(super) fn new(ballot: Ballot) -> Self {
        Self { ballot, ..Self::default() }
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(super) fn promised(&self) -> VoterSet {
        self.promised
    }

    /// The voters that are known to have voted yes. The proposer has, or no intent would exist.
    pub(super) fn yes_votes(&self) -> VoterSet {
        self.with_intent | PROPOSER
    }

    pub(super) fn on_promise(&mut self, voter: VoterSet, promise: &Promise) {
        self.promised |= voter;
        self.with_intent |= if promise.has_intent { voter } else { 0 };
        self.has_proposer |= promise.is_proposer;
        self.accepted = self.accepted.max(promise.accepted);
    }

    /// The outcome to propose; `None` if that needs more promises, or is done.
    pub(super) fn choice(&self, voters: &Voters) -> Option<bool> {
        if self.proposal.is_some() || !voters.is_majority(self.promised) {
            return None;
        }
        if let Some((_, commits)) = self.accepted {
            return Some(commits);
        }
        if voters.is_quorum(self.yes_votes()) {
            return Some(true);
        }
        let may_have_committed = !self.has_proposer && voters.is_quorum(self.yes_votes() | !self.promised);
        (!may_have_committed).then_some(false)
    }

    /// Begins the second phase, with the result of `choice`.
    pub(super) fn propose(&mut self, commits: bool) {
        debug_assert!(self.proposal.is_none(), "a ballot has one outcome");
        self.proposal = Some((commits, 0));
    }

    /// Counts a voter that has accepted the proposal. Returns the outcome once a majority has.
    pub(super) fn on_accepted(&mut self, voter: VoterSet, voters: &Voters) -> Option<bool> {
        let (commits, accepted) = self.proposal.as_mut()?;
        *accepted |= voter;
        voters.is_majority(*accepted).then_some(*commits)
    }
}
