//! Checks the quorum verdicts for every order of responses against a second implementation of coordinator/README.md,
//! "Votes".
//!
//! There are three owners, and the first may be the coordinator. Each gives every possible response in every state and
//! order, with and without soft timeouts and fallbacks. The rules here depend on the responses alone.

use super::quorum::Targets;
use super::{read_quorum, write_quorum};
use crate::{
    id::ActorId,
    value::{Hlc, Version},
    wire::peer::ReplicaState,
};

const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const STATES: [ReplicaState; 3] = [ReplicaState::Ready, ReplicaState::Syncing, ReplicaState::SloppyOnly];
const OWNERS: [u16; 3] = [4, 5, 6];

fn version(number: u64) -> Version {
    Version { hlc: Hlc(number), actor: ActorId(1) }
}

/// Whether a copy in this state votes.
fn counts(state: ReplicaState, strict: bool) -> bool {
    match state {
        ReplicaState::Ready => true,
        ReplicaState::SloppyOnly => !strict,
        ReplicaState::Syncing | ReplicaState::Fallback => false,
    }
}

/// An owner's possible answers to a write; `Pending`: it stays silent.
fn write_answers() -> Vec<write_quorum::WriteResponse> {
    let mut answers = vec![
        write_quorum::WriteResponse::Pending,
        write_quorum::WriteResponse::Full,
        write_quorum::WriteResponse::Lost,
    ];
    for state in STATES {
        answers.extend([write_quorum::WriteResponse::Applied(state), write_quorum::WriteResponse::Superseded(state)]);
    }
    answers
}

/// Counts the answers that satisfy `what`.
fn count<A: Copy, const MOST: usize>(targets: &Targets<A, MOST>, what: impl Fn(usize, A) -> bool) -> u8 {
    let satisfying = (0..targets.len()).filter(|at| what(*at, targets.answer(*at))).count();
    u8::try_from(satisfying).unwrap()
}

/// Holds a write's verdict against the rules.
fn judge_write(
    votes: &write_quorum::WriteQuorum,
    strict: bool,
    soft_timed_out: bool,
    restamps_left: bool,
) -> write_quorum::Verdict {
    use write_quorum::{Verdict, WriteResponse};
    let targets = &votes.targets;
    let acknowledged = count(
        targets,
        |at, answer| matches!(answer, WriteResponse::Applied(state) if at < targets.owners() && counts(state, strict)),
    );
    let applied = count(targets, |_, answer| matches!(answer, WriteResponse::Applied(_)));
    let refuted = count(
        targets,
        |at, answer| matches!(answer, WriteResponse::Superseded(state) if at < targets.owners() && counts(state, strict)),
    );
    let superseded = count(targets, |_, answer| matches!(answer, WriteResponse::Superseded(_)));
    let pending = count(targets, |_, answer| answer == WriteResponse::Pending);
    let owners_pending = count(targets, |at, answer| at < targets.owners() && answer == WriteResponse::Pending);
    let need = votes.need();
    let verdict = votes.verdict();
    let said =
        format!("{:?} need {need} strict {strict} soft timeout {soft_timed_out}: {verdict:?}", targets.answers());
    match verdict {
        Verdict::Wait => {
            assert!(pending > 0, "waits for nobody: {said}");
            assert!(acknowledged < need, "waits with its votes in: {said}");
            if soft_timed_out && !strict {
                assert!(applied < need, "sloppy, soft timeout, and W nodes hold it: {said}");
            }
        }
        Verdict::Restamp => {
            assert!(restamps_left && superseded > 0, "{said}");
            let answered = if strict { acknowledged + refuted } else { applied + superseded };
            assert!(answered >= need, "stamped again before W answered: {said}");
            assert!(acknowledged < need, "stamped again although W owners hold it: {said}");
            assert!(soft_timed_out || owners_pending == 0, "stamped again while an owner may apply it: {said}");
        }
        Verdict::Done(outcome) => {
            assert!(!outcome.superseded || superseded > 0, "{said}");
            assert!(outcome.superseded || outcome.acks >= need, "acknowledged by too few: {said}");
            assert!(outcome.acks <= applied, "superseded, lost or silent is no acknowledgement: {said}");
            assert!(outcome.acks - outcome.fallbacks <= acknowledged, "{said}");
            assert_eq!(outcome.sloppy, acknowledged + refuted < need, "{said}");
            if strict {
                assert_eq!((outcome.fallbacks, outcome.warming), (0, false), "{said}");
                assert!(outcome.superseded || acknowledged >= need, "{said}");
            } else if !soft_timed_out && outcome.fallbacks > 0 {
                assert_eq!(owners_pending, 0, "an owner that may say Superseded is still out: {said}");
            }
            assert!(acknowledged >= need || outcome.superseded || acknowledged + refuted < need, "{said}");
            assert!(acknowledged < need || !outcome.superseded, "W owners hold it: {said}");
            assert!(!outcome.superseded || !restamps_left, "stamps are left: {said}");
        }
        Verdict::Short { have } => {
            assert_eq!(pending, 0, "gives up while somebody may answer: {said}");
            assert!(have < need && acknowledged < need, "{said}");
            assert!(strict || applied + superseded < need, "sloppy, and W nodes answered: {said}");
        }
    }
    if strict && acknowledged < need {
        assert!(!matches!(verdict, Verdict::Done(write_quorum::Outcome { superseded: false, .. })), "{said}");
    }
    verdict
}

#[test]
fn every_order_of_answers_to_a_write_keeps_the_rules() {
    let answers = write_answers();
    let mut seen = [0; 4];
    for strict in [false, true] {
        for need in 1..=3 {
            for order in ORDERS {
                for combination in 0..answers.len().pow(3) {
                    let said = [0, 1, 2].map(|at| answers[combination / answers.len().pow(at) % answers.len()]);
                    for soft_timed_out in [false, true] {
                        let mut votes = write_quorum::WriteQuorum::new(&OWNERS, need, strict);
                        (0..3).for_each(|at| votes.targets.set(at, write_quorum::WriteResponse::Pending));
                        if soft_timed_out {
                            votes.on_soft_timeout();
                        }
                        for at in order {
                            if judge_write(&votes, strict, soft_timed_out, true) != write_quorum::Verdict::Wait {
                                break;
                            }
                            if said[at] != write_quorum::WriteResponse::Pending {
                                assert!(votes.record(at, said[at]));
                                assert!(
                                    !votes.record(at, write_quorum::WriteResponse::Applied(ReplicaState::Ready)),
                                    "one vote a node"
                                );
                            }
                        }
                        let kind = match judge_write(&votes, strict, soft_timed_out, true) {
                            write_quorum::Verdict::Wait => 0,
                            write_quorum::Verdict::Restamp => 1,
                            write_quorum::Verdict::Done(_) => 2,
                            write_quorum::Verdict::Short { .. } => 3,
                        };
                        seen[kind] += 1;
                    }
                }
            }
        }
    }
    assert!(seen.iter().all(|times| *times > 1_000), "{seen:?}");
}

#[test]
fn every_write_without_stamps_left_ends_flagged_or_acknowledged() {
    let answers = write_answers();
    for strict in [false, true] {
        for need in 1..=3 {
            for combination in 0..answers.len().pow(3) {
                let said = [0, 1, 2].map(|at| answers[combination / answers.len().pow(at) % answers.len()]);
                let mut votes = write_quorum::WriteQuorum::new(&OWNERS, need, strict);
                for _ in 0..crate::limits::RESTAMPS_MAX {
                    votes.restamp();
                }
                (0..3).for_each(|at| votes.targets.set(at, said[at]));
                assert_ne!(judge_write(&votes, strict, false, false), write_quorum::Verdict::Restamp);
            }
        }
    }
}

#[test]
fn a_write_that_was_stamped_again_may_be_held_under_its_first_stamp_whatever_was_said_to_the_last() {
    let mut votes = write_quorum::WriteQuorum::new(&OWNERS, 2, true);
    assert!(!votes.may_be_held(), "nobody was asked");
    votes.targets.set(0, write_quorum::WriteResponse::Applied(ReplicaState::Syncing));
    votes.targets.set(1, write_quorum::WriteResponse::Superseded(ReplicaState::Ready));
    assert!(votes.may_be_held());
    votes.restamp();
    votes.targets.set(0, write_quorum::WriteResponse::Superseded(ReplicaState::Syncing));
    votes.targets.set(1, write_quorum::WriteResponse::Lost);
    assert!(votes.applied() == 0 && votes.may_be_held());
}

#[test]
fn a_copy_that_is_worth_less_than_when_it_took_the_write_votes_as_what_it_is() {
    for (was, now, counts) in [
        (ReplicaState::Ready, ReplicaState::Ready, true),
        (ReplicaState::Ready, ReplicaState::Syncing, false),
        (ReplicaState::SloppyOnly, ReplicaState::Syncing, false),
        (ReplicaState::SloppyOnly, ReplicaState::Ready, true),
        (ReplicaState::Syncing, ReplicaState::Ready, false),
    ] {
        let mut votes = write_quorum::WriteQuorum::new(&[0, 1, 2], 1, false);
        for position in 0..3 {
            votes.targets.set(position, write_quorum::WriteResponse::Pending);
        }
        votes.record(0, write_quorum::WriteResponse::Applied(was));
        votes.lower(0, now);
        assert_eq!(matches!(votes.verdict(), write_quorum::Verdict::Done(_)), counts, "{was:?} {now:?}");
    }
}

#[test]
fn a_write_fails_for_want_of_room_only_if_the_full_owners_would_have_been_enough() {
    use write_quorum::WriteResponse::{Full, Lost};
    let applied = write_quorum::WriteResponse::Applied(ReplicaState::Ready);
    for (said, need, fails_for_memory) in [
        ([applied, Full, Full], 2, true),
        ([applied, Full, Lost], 2, true),
        ([applied, applied, Full], 3, true),
        ([applied, Full, Lost], 3, false),
        ([applied, Lost, Lost], 2, false),
    ] {
        for strict in [false, true] {
            let mut votes = write_quorum::WriteQuorum::new(&OWNERS, need, strict);
            (0..3).for_each(|at| votes.targets.set(at, said[at]));
            assert!(matches!(votes.verdict(), write_quorum::Verdict::Short { .. }));
            assert_eq!(votes.fails_for_memory(), fails_for_memory, "{said:?} need {need} strict {strict}");
        }
    }
}

#[test]
fn a_fallback_makes_a_sloppy_quorum_and_never_a_strict_one() {
    let answers = write_answers();
    for strict in [false, true] {
        for need in 1..=3 {
            for soft_timed_out in [false, true] {
                for combination in 0..answers.len().pow(3) {
                    let said = [0, 1, 2].map(|at| answers[combination / answers.len().pow(at) % answers.len()]);
                    for fallback in [
                        write_quorum::WriteResponse::Pending,
                        write_quorum::WriteResponse::Lost,
                        write_quorum::WriteResponse::Applied(ReplicaState::Fallback),
                        write_quorum::WriteResponse::Superseded(ReplicaState::Fallback),
                    ] {
                        let mut votes = write_quorum::WriteQuorum::new(&OWNERS, need, strict);
                        for (at, answer) in said.into_iter().enumerate() {
                            votes.targets.set(at, answer);
                        }
                        if soft_timed_out {
                            votes.on_soft_timeout();
                        }
                        votes.targets.add_fallback(9, Some(OWNERS[2]), fallback).unwrap();
                        judge_write(&votes, strict, soft_timed_out, true);
                    }
                }
            }
        }
    }
}

/// An owner's possible answers to a read: nothing, lost, a version, or an absent that forgot as much.
fn read_answers() -> Vec<read_quorum::ReadResponse> {
    let mut answers = vec![
        read_quorum::ReadResponse::Pending,
        read_quorum::ReadResponse::Unasked,
        read_quorum::ReadResponse::Lost,
        read_quorum::ReadResponse::Unreached,
    ];
    for state in STATES {
        for number in [1, 2] {
            answers.push(read_quorum::ReadResponse::Holds(state, version(number)));
        }
        answers.push(read_quorum::ReadResponse::Cold(state, version(2)));
        for forgotten in [Version::ZERO, version(1), version(2)] {
            answers.push(read_quorum::ReadResponse::Absent(state, forgotten));
        }
    }
    answers
}

fn judge_read(votes: &read_quorum::ReadQuorum, strict: bool) -> read_quorum::Verdict {
    use read_quorum::{ReadResponse, Verdict};
    let targets = &votes.targets;
    let newest = (0..targets.len())
        .filter_map(|at| match targets.answer(at) {
            ReadResponse::Holds(_, version) | ReadResponse::Cold(_, version) => Some(version),
            ReadResponse::Unasked
            | ReadResponse::Pending
            | ReadResponse::Absent(..)
            | ReadResponse::Lost
            | ReadResponse::Unreached => None,
        })
        .max();
    assert_eq!(votes.newest(), newest);
    let voting = count(targets, |at, answer| match answer {
        ReadResponse::Holds(state, _) | ReadResponse::Cold(state, _) => at < targets.owners() && counts(state, strict),
        ReadResponse::Absent(state, forgotten) => {
            let forgot = strict && newest.is_some_and(|newest| forgotten > newest);
            at < targets.owners() && counts(state, strict) && !forgot
        }
        ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached => false,
    });
    let ready = count(targets, |at, answer| match answer {
        ReadResponse::Holds(state, _) | ReadResponse::Cold(state, _) | ReadResponse::Absent(state, _) => {
            at < targets.owners() && counts(state, strict)
        }
        ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached => false,
    });
    let answered = count(targets, |at, answer| match answer {
        ReadResponse::Holds(..) | ReadResponse::Cold(..) => true,
        ReadResponse::Absent(..) => at < targets.owners(),
        ReadResponse::Unasked | ReadResponse::Pending | ReadResponse::Lost | ReadResponse::Unreached => false,
    });
    let pending = count(targets, |_, answer| answer == ReadResponse::Pending);
    let unasked = count(targets, |at, answer| at < targets.owners() && answer == ReadResponse::Unasked);
    let need = votes.need();
    let is_enough = voting >= need && newest.is_none_or(|newest| votes.holders(newest).next().is_some());
    let verdict = votes.verdict();
    let said = format!("{:?} need {need} strict {strict}: {verdict:?}", targets.answers());
    match verdict {
        Verdict::Wait => assert!(pending > 0 && !is_enough, "{said}"),
        Verdict::AskMore => assert!(pending == 0 && unasked > 0 && !is_enough, "{said}"),
        Verdict::Decided(outcome) => {
            assert!(outcome.acks <= answered, "{said}");
            assert_eq!(outcome.sloppy, voting < need, "{said}");
            if strict && voting < need {
                assert!(outcome.version.is_none() && ready >= need, "only a miss has fewer votes: {said}");
            } else {
                assert_eq!(outcome.version, newest, "{said}");
            }
            assert!(is_enough || pending + unasked == 0, "{said}");
        }
        Verdict::Unavailable { have } => {
            assert!(pending + unasked == 0 && have < need, "{said}");
            assert!(if strict { ready < need } else { answered == 0 }, "{said}");
        }
    }
    verdict
}

#[test]
fn every_combination_of_answers_to_a_read_keeps_the_rules() {
    let answers = read_answers();
    let mut seen = [0; 4];
    for strict in [false, true] {
        for need in 1..=3 {
            for combination in 0..answers.len().pow(3) {
                let said = [0, 1, 2].map(|at| answers[combination / answers.len().pow(at) % answers.len()]);
                for fallback in [
                    None,
                    Some(read_quorum::ReadResponse::Pending),
                    Some(read_quorum::ReadResponse::Lost),
                    Some(read_quorum::ReadResponse::Holds(ReplicaState::Fallback, version(2))),
                    Some(read_quorum::ReadResponse::Absent(ReplicaState::Fallback, version(2))),
                ] {
                    let mut votes = read_quorum::ReadQuorum::new(&OWNERS, need, strict);
                    for (at, answer) in said.into_iter().enumerate() {
                        votes.targets.set(at, answer);
                    }
                    if let Some(answer) = fallback {
                        votes.targets.add_fallback(9, None, answer).unwrap();
                    }
                    let kind = match judge_read(&votes, strict) {
                        read_quorum::Verdict::Wait => 0,
                        read_quorum::Verdict::AskMore => 1,
                        read_quorum::Verdict::Decided(_) => 2,
                        read_quorum::Verdict::Unavailable { .. } => 3,
                    };
                    seen[kind] += 1;
                }
            }
        }
    }
    assert!(seen.iter().all(|times| *times > 1_000), "{seen:?}");
}

#[test]
fn the_order_of_answers_to_a_read_does_not_change_what_all_of_them_mean() {
    let answers: Vec<read_quorum::ReadResponse> = read_answers()
        .into_iter()
        .filter(|answer| !matches!(answer, read_quorum::ReadResponse::Pending | read_quorum::ReadResponse::Unasked))
        .collect();
    for strict in [false, true] {
        for combination in 0..answers.len().pow(3) {
            let said = [0, 1, 2].map(|at| answers[combination / answers.len().pow(at) % answers.len()]);
            let verdicts = ORDERS.map(|order| {
                let mut votes = read_quorum::ReadQuorum::new(&OWNERS, 2, strict);
                (0..3).for_each(|at| votes.targets.set(at, read_quorum::ReadResponse::Pending));
                for at in order {
                    judge_read(&votes, strict);
                    assert!(votes.record(at, said[at]));
                    assert!(
                        !votes.record(at, read_quorum::ReadResponse::Holds(ReplicaState::Ready, version(9))),
                        "one vote a node"
                    );
                }
                votes.verdict()
            });
            assert!(verdicts.iter().all(|verdict| *verdict == verdicts[0]), "{said:?}: {verdicts:?}");
        }
    }
}
