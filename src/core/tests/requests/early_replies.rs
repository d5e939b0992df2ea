//! Edits that an owner forwards for a client in its process, and answers when its own copy has them.

use super::carried_votes::{number, settled};
use super::mutations::add;
use crate::testing::{Call, CallResult, Fate, Rig};
use crate::wire::{PeerMessage, ReplicaState, Status};
use std::time::Duration;

/// A counter at 1, the call that adds to it, and its owners.
fn counter() -> (Rig, Call, [usize; 3]) {
    let call = add("visits", 1).embedded();
    let (mut rig, owners) = settled(&call);
    assert_eq!(number(&rig.call(owners[0], &call)), 1);
    rig.run_for(Duration::from_millis(100));
    (rig, call, owners)
}

/// Calls `port` while the deciding owner gets nothing but the edit, so that only an early reply can succeed.
fn without_second_trip(rig: &mut Rig, [first, port]: [usize; 2], call: &Call, loses_copy: bool) -> CallResult {
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicated { .. } if to == first => Fate::Drop,
        PeerMessage::Replicate { .. } if to == port && loses_copy => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.call(port, call)
}

#[test]
fn a_forwarded_edit_takes_one_round_trip() {
    let (mut rig, call, [first, port, _]) = counter();
    rig.set_fate(
        move |_, to, it| {
            if to != first || matches!(it, PeerMessage::Forward { .. }) { Fate::Deliver } else { Fate::Hold }
        },
    );
    let answer = rig.call(port, &call);
    assert_eq!((number(&answer), answer.worth.acks, answer.worth.sloppy), (2, 2, false));
    rig.clear_fate();
    rig.release();
    rig.run_for(Duration::from_millis(100));
    assert_eq!([rig.stats(port).in_flight, rig.stats(first).in_flight, rig.stats(port).late_votes], [0; 3]);
    assert_eq!(number(&rig.call(first, &call)), 3);
}

#[test]
fn the_forwarding_owner_does_not_reply_without_a_quorum() {
    let (mut rig, call, [first, port, _]) = counter();
    assert_eq!(without_second_trip(&mut rig, [first, port], &call, true).status, Status::Unknown, "it lacks the copy");
    let (mut rig, ..) = counter();
    assert_eq!(without_second_trip(&mut rig, [first, port], &call.clone().w(3), false).status, Status::Unknown);
    let (mut rig, ..) = counter();
    rig.set_exchanges(false);
    rig.set_state(port, ReplicaState::Syncing);
    assert_eq!(without_second_trip(&mut rig, [first, port], &call, false).status, Status::Unknown, "it may not vote");
}

#[test]
fn the_deciding_owner_replies_if_the_forwarding_one_cannot() {
    let (mut rig, call, [_, port, _]) = counter();
    rig.set_fate(
        move |_, to, it| {
            if to == port && matches!(it, PeerMessage::Replicate { .. }) { Fate::Drop } else { Fate::Deliver }
        },
    );
    assert_eq!(number(&rig.call(port, &call)), 2);
}

#[test]
fn a_node_that_has_not_asked_for_the_decision_does_not_get_it() {
    let (mut rig, _, [first, port, _]) = counter();
    assert_eq!(without_second_trip(&mut rig, [first, port], &add("visits", 1), false).status, Status::Unknown);
}
