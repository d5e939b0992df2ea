//! A voter restarts, and has lost its intents, promises and reply records.

use super::shards::{assert_at_rest, commit_message, counter};
use crate::testing::{Call, Fate, Rig};
use crate::tests::requests::carried_votes::number;
use crate::tests::schedules::{MILLI, value};
use crate::wire::PeerMessage;
use crate::wire::anti_entropy::Exchange;
use crate::wire::commit::{CommitMessage, RequestId};
use crate::wire::peer::ReplicaState;
use std::cell::Cell;
use std::rc::Rc;

#[test]
fn it_leaves_a_retry_to_the_owner_with_the_record() {
    for is_proposer in [false, true] {
        let (mut rig, call, [first, second, third]) = counter(3);
        let id = RequestId { sender: 9, number: 1, began: rig.wall(first), ..RequestId::default() };
        let call = call.with_id(id);
        rig.set_fate(
            move |_, to, it| if to == third && commit_message(it).is_some() { Fate::Drop } else { Fate::Deliver },
        );
        assert_eq!(number(&rig.call(first, &call)), 2);
        rig.run_for(MILLI * 200);
        rig.kill(second);
        rig.restart(second, ReplicaState::Ready);
        rig.run_for(MILLI * 2_000);
        let count = |rig: &mut Rig| value(&rig.call(first, &Call::get("visits").r(3))).map(str::to_owned);
        assert_eq!(count(&mut rig).as_deref(), Some("2"));
        rig.run_for(MILLI * 10);

        let call = call.with_id(RequestId { is_retry: true, ..id });
        rig.set_fate(
            move |from, _, it| if from == first && commit_message(it).is_some() { Fate::Hold } else { Fate::Deliver },
        );
        let retry = rig.ask(if is_proposer { second } else { third }, &call);
        rig.run_for(MILLI * 10);
        rig.clear_fate();
        rig.release();
        assert_eq!(number(&rig.wait(retry)), 2);
        assert_at_rest(&mut rig);
        assert_eq!(count(&mut rig).as_deref(), Some("2"));
    }
}

/// The second owner votes yes and restarts, and the proposer hears no vote. Returns whether those two exchange
/// such a response: before the intent has stalled, and afterwards.
fn is_exchanged(is_wanted: impl Fn(&PeerMessage<'_>) -> bool + 'static) -> [bool; 2] {
    let ((mut rig, call, [first, second, third]), seen) = (counter(3), Rc::new(Cell::new(false)));
    let sees = seen.clone();
    rig.cut(first, third);
    rig.set_fate(
        |_, _, it| if matches!(commit_message(it), Some(CommitMessage::Vote(_))) { Fate::Drop } else { Fate::Deliver },
    );
    rig.ask(first, &call);
    rig.run_for(MILLI * 10);
    rig.kill(second);
    rig.restart(second, ReplicaState::Syncing);
    rig.set_fate(move |from, to, message| {
        let is_response = if commit_message(message).is_some() {
            (from, to) == (second, first)
        } else {
            (from, to) == (first, second)
        };
        sees.update(|seen| seen || is_response && is_wanted(message));
        Fate::Deliver
    });
    rig.run_for(MILLI * 1_500);
    let at_first = seen.get();
    rig.run_for(MILLI * 3_000);
    [at_first, seen.get()]
}

#[test]
fn it_resyncs_only_after_the_intents_that_it_may_have_lost() {
    let is_root =
        |it: &PeerMessage<'_>| matches!(it, PeerMessage::Exchange { exchange: Exchange::RootsAre { .. }, .. });
    assert_eq!(is_exchanged(is_root), [false, true]);
}

#[test]
fn it_promises_a_ballot_only_when_the_others_cannot_decide() {
    assert_eq!(is_exchanged(|it| matches!(commit_message(it), Some(CommitMessage::Report { .. }))), [false, true]);
}
