//! Explores every order of the events of one attempt, with the shipped `Acceptor` and `Recovery`.
//!
//! A request and its response are one step, and the response may be lost. That covers late responses too, because a
//! response says the same whenever it arrives. A node that crashes or pauses takes no further step.

use crate::commit::ballots::{Acceptor, Recovery, ballot_above};
use crate::context::voters::{PROPOSER, VoterSet, Voters};
use crate::id::NodeId;
use crate::wire::commit::Promise;
use std::collections::BTreeSet;

/// A rule around `ballots` that the model leaves out, to show that it finds the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Omission {
    YesAfterPromise,
    CommitAfterPromise,
    AbortOnSilence,
    CommitWithoutQuorum,
    AcceptedNotReported,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Voter {
    vote: Option<bool>,
    acceptor: Acceptor,
    recovery: Option<Recovery>,
    proposed: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    nodes: Vec<Voter>,
    /// The yes and no votes that the proposer has.
    heard: [VoterSet; 2],
    /// Whether any node has decided to abort, and to commit.
    decided: [bool; 2],
    ballots_left: u8,
}

struct Model {
    voters: Voters,
    omission: Option<Omission>,
}

impl Model {
    fn omits(&self, rule: Omission) -> bool {
        self.omission == Some(rule)
    }

    fn successors(&self, state: &State) -> Vec<State> {
        let mut next = Vec::new();
        let mut step = |change: &dyn Fn(&mut State) -> Option<()>| {
            let mut state = state.clone();
            next.extend(change(&mut state).map(|()| state));
        };
        step(&|state| self.decide_alone(state));
        for node in 0..state.nodes.len() {
            step(&|state| self.vote(state, node, true));
            step(&|state| self.vote(state, node, false));
            step(&|state| state.nodes[node].vote.map(|yes| state.heard[usize::from(!yes)] |= 1 << node));
            step(&|state| self.recover(state, node));
            step(&|state| self.propose(state, node));
            for (asked, is_heard) in (0..state.nodes.len()).flat_map(|asked| [(asked, false), (asked, true)]) {
                step(&|state| self.ask(state, node, asked, is_heard));
            }
        }
        next
    }

    fn vote(&self, state: &mut State, node: usize, is_yes: bool) -> Option<()> {
        let voter = &mut state.nodes[node];
        let may_say_yes = voter.acceptor == Acceptor::default() || self.omits(Omission::YesAfterPromise);
        voter.vote.is_none().then(|| voter.vote = Some(is_yes && may_say_yes))
    }

    fn decide_alone(&self, state: &mut State) -> Option<()> {
        let ([yes, no], proposer) = (state.heard, &mut state.nodes[0].acceptor);
        let may_commit = proposer.promised() == 0 || self.omits(Omission::CommitAfterPromise);
        let commits = (self.voters.is_quorum(yes) || self.omits(Omission::CommitWithoutQuorum)) && may_commit;
        let is_needed = proposer.promised() == 0 && !self.voters.is_majority(!PROPOSER);
        let aborts = !self.voters.is_quorum(!no) || is_needed || self.omits(Omission::AbortOnSilence);
        (proposer.outcome.is_none() && (commits || aborts)).then(|| {
            proposer.outcome = Some(commits);
            state.decided[usize::from(commits)] = true;
        })
    }

    fn recover(&self, state: &mut State, node: usize) -> Option<()> {
        state.ballots_left = state.ballots_left.checked_sub(1)?;
        let voter = &mut state.nodes[node];
        (voter.vote == Some(true) && voter.acceptor.outcome.is_none()).then_some(())?;
        (voter.recovery, voter.proposed) =
            (Some(Recovery::new(ballot_above(voter.acceptor.promised(), 1 << node))), None);
        self.ask(state, node, node, true)
    }

    fn propose(&self, state: &mut State, node: usize) -> Option<()> {
        let voter = &mut state.nodes[node];
        let commits = voter.recovery?.choice(&self.voters)?;
        voter.recovery.as_mut()?.propose(commits);
        voter.proposed = Some(commits);
        self.ask(state, node, node, true)
    }

    /// `node` asks a voter for its promise, or to accept its proposal.
    fn ask(&self, state: &mut State, node: usize, asked: usize, is_heard: bool) -> Option<()> {
        let (mut recovery, proposed) = (state.nodes[node].recovery?, state.nodes[node].proposed);
        let voter = &mut state.nodes[asked];
        // A voter that knows the outcome responds with it, which decides nothing new.
        voter.acceptor.outcome.is_none().then_some(())?;
        let outcome = if let Some(commits) = proposed {
            voter.acceptor.accept(recovery.ballot(), commits).ok()?;
            recovery.on_accepted(1 << asked, &self.voters)
        } else {
            let accepted = voter.acceptor.promise(recovery.ballot()).ok()?;
            let promise = Promise {
                has_intent: voter.vote == Some(true),
                is_proposer: asked == 0,
                accepted: accepted.filter(|_| !self.omits(Omission::AcceptedNotReported)),
                ..Promise::default()
            };
            recovery.on_promise(1 << asked, &promise);
            None
        };
        if is_heard {
            state.nodes[node].recovery = Some(recovery);
            outcome.into_iter().for_each(|commits| state.decided[usize::from(commits)] = true);
        }
        Some(())
    }

    /// Returns the outcomes that some order of events reaches, or a state that breaks an invariant.
    fn explore(&self, ballots_left: u8) -> Result<[bool; 2], State> {
        let mut nodes = vec![Voter::default(); self.voters.all().count_ones() as usize];
        nodes[0].vote = Some(true);
        let start = State { nodes, heard: [PROPOSER, 0], decided: [false; 2], ballots_left };
        let (mut seen, mut open, mut reached) = (BTreeSet::new(), vec![start], [false; 2]);
        while let Some(state) = open.pop() {
            let yes = state.nodes.iter().rev().fold(0, |set, it| set << 1 | VoterSet::from(it.vote == Some(true)));
            let [aborts, commits] = state.decided;
            if commits && (aborts || !self.voters.is_quorum(yes)) {
                return Err(state);
            }
            reached = [reached[0] | aborts, reached[1] | commits];
            open.extend(self.successors(&state).into_iter().filter(|next| seen.insert(next.clone())));
        }
        Ok(reached)
    }
}

fn voters(owners: [&[u128]; 2], quorum: u8) -> Voters {
    Voters::new(NodeId(0), owners.map(|owners| owners.iter().copied().map(NodeId)), quorum)
}

#[test]
fn an_attempt_has_one_outcome_and_commits_only_with_a_quorum() {
    for (owners, quorum, ballots) in [
        ([&[0, 1][..], &[]], 2, 3),
        ([&[0, 1, 2], &[]], 2, 2),
        ([&[0, 1, 2], &[]], 3, 2),
        ([&[0, 1, 2], &[1, 2, 3]], 2, 1),
    ] {
        let model = Model { voters: voters(owners, quorum), omission: None };
        assert_eq!(model.explore(ballots), Ok([true; 2]), "{owners:?}, {quorum} votes");
    }
}

#[test]
fn each_omitted_rule_breaks_an_invariant() {
    use Omission::*;
    for omission in [YesAfterPromise, CommitAfterPromise, AbortOnSilence, CommitWithoutQuorum, AcceptedNotReported] {
        let model = |quorum| Model { voters: voters([&[0, 1, 2], &[]], quorum), omission: Some(omission) };
        assert!(model(2).explore(2).is_err() || model(3).explore(2).is_err(), "{omission:?}");
    }
}
