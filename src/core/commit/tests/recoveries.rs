//! Recoveries that meet the late messages of their attempt.

use super::shards::{assert_at_rest, commit_message, counter};
use crate::testing::Fate;
use crate::tests::requests::carried_votes::number;
use crate::tests::schedules::MILLI;
use crate::wire::commit::{CommitMessage, Vote};
use std::cell::RefCell;
use std::rc::Rc;

#[test]
fn a_proposer_that_hears_nothing_waits_for_the_outcome_of_the_others() {
    let (mut rig, call, [first, second, _]) = counter(3);
    rig.set_fate(move |from, to, message| match commit_message(message) {
        _ if to == first => Fate::Hold,
        Some(CommitMessage::Prepare(_)) => Fate::Deliver,
        _ if from == first => Fate::Drop,
        _ => Fate::Deliver,
    });
    let ticket = rig.ask(first, &call);
    rig.run_for(MILLI * 200);
    rig.clear_fate();
    rig.release();
    assert_eq!(number(&rig.wait(ticket)), 2);
    assert_eq!(number(&rig.call(second, &call)), 3);
    assert_at_rest(&mut rig);
}

/// The proposer's own recovery has proposed to abort. Only then its `Prepare` arrives.
#[test]
fn after_a_promise_no_voter_says_yes_and_the_proposer_does_not_commit_alone() {
    let ((mut rig, call, [first, second, third]), votes) = (counter(3), Rc::new(RefCell::new(Vec::new())));
    let mut ticket = None;
    for (holds, millis) in [(true, 130), (false, 10)] {
        let seen = votes.clone();
        rig.set_fate(move |from, to, message| match commit_message(message) {
            Some(CommitMessage::Prepare(_)) if holds => Fate::Hold,
            Some(CommitMessage::Vote(vote)) => {
                seen.borrow_mut().push((from, matches!(vote, Vote::Yes { .. })));
                Fate::Deliver
            }
            Some(CommitMessage::Recover { .. }) if to == second => Fate::Drop,
            Some(CommitMessage::Accept { .. }) => Fate::Drop,
            _ => Fate::Deliver,
        });
        ticket.get_or_insert_with(|| rig.ask(first, &call));
        (!holds).then(|| rig.release());
        rig.run_for(MILLI * millis);
    }
    let ticket = ticket.unwrap();
    votes.borrow_mut().sort_by_key(|(from, _)| *from == third);
    assert_eq!((votes.take(), rig.reply(ticket)), (vec![(second, true), (third, false)], None));
    rig.clear_fate();
    assert_eq!(number(&rig.wait(ticket)), 2);
    assert_at_rest(&mut rig);
}
