//! Writes that depend on the current value, from a client in the process of another owner. They carry that owner's
//! vote.

use super::mutations::{add, answered};
use crate::testing::rig::node_id;
use crate::testing::{Call, CallResult, Fate, Rig};
use crate::{
    value::MutationResult as Edited,
    wire::{
        carried_vote::{BYTES, CarriedVote},
        client::{Condition, Status, Ttl},
        local::InlineMode,
        peer::PeerMessage,
    },
};
use std::{cell::Cell, rc::Rc, time::Duration};

pub(crate) fn number(answer: &CallResult) -> i64 {
    match answered(answer) {
        Edited::Number(number) => number,
        other => panic!("{other:?}"),
    }
}

/// The vote that a program in the process of `node` sends with this call.
fn vote_of(rig: &mut Rig, node: usize, call: &Call) -> [u8; BYTES] {
    let layout = rig.ring.name();
    let key = call.place().1.to_vec();
    let vote = rig.answer_alone(node, &Call::vote(key, layout, true), InlineMode::Quick).expect("its copy votes");
    let member = rig.ring.index_of(node_id(node)).expect("it is a member");
    CarriedVote::write(layout, member, vote.version)
}

/// The same call from a program in the process of `node`.
pub(crate) fn from(rig: &mut Rig, node: usize, call: &Call) -> Call {
    let vote = vote_of(rig, node, call);
    call.clone().with_vote(vote)
}

/// Counts the reads that nodes send to each other.
fn count_reads(rig: &mut Rig) -> Rc<Cell<u32>> {
    let reads = Rc::new(Cell::new(0));
    let seen = reads.clone();
    rig.set_fate(move |_, _, message| {
        seen.set(seen.get() + u32::from(matches!(message, PeerMessage::Read { .. })));
        Fate::Deliver
    });
    reads
}

/// A settled mesh, and the owners of `call`'s key.
pub(super) fn settled(call: &Call) -> (Rig, [usize; 3]) {
    let mut rig = Rig::three().without_commit();
    rig.run_for(Duration::from_secs(6));
    let owners = rig.owners(call).try_into().expect("three copies");
    (rig, owners)
}

#[test]
fn an_edit_with_the_vote_of_another_owner_asks_nobody() {
    let call = add("visits", 1);
    let (mut rig, [first, second, _]) = settled(&call);
    assert_eq!(number(&rig.call(first, &call)), 1);
    rig.run_for(Duration::from_millis(100));
    let reads = count_reads(&mut rig);
    let told = from(&mut rig, second, &call);
    assert_eq!((number(&rig.call(first, &told)), reads.get()), (2, 0));
    rig.run_for(Duration::from_millis(100));
    let told = from(&mut rig, second, &Call::touch("visits", Ttl::Millis(60_000)));
    assert!(rig.call(first, &told).version.is_some());
    assert_eq!(reads.get(), 0);
    assert_eq!(number(&rig.call(first, &call)), 3);
    assert_eq!(reads.get(), 1, "without a vote it asks");
    let itself = from(&mut rig, first, &call);
    assert_eq!(number(&rig.call(first, &itself)), 4);
    assert_eq!(reads.get(), 2, "its own copy is no second one");
}

#[test]
fn a_lock_that_two_owners_do_not_hold_is_taken_without_a_question() {
    let take = Call::put("lock", "me").when(Condition::IfAbsent);
    let (mut rig, [first, second, third]) = settled(&take);
    let reads = count_reads(&mut rig);
    for round in 0..2 {
        let told = from(&mut rig, second, &take);
        assert_eq!(rig.call(first, &told).status, Status::Ok, "round {round}");
        assert_eq!(reads.get(), 0, "not after a deletion, either");
        rig.run_for(Duration::from_millis(100));
        assert_eq!(rig.call(first, &told).status, Status::Conflict, "an old vote takes no held lock");
        reads.set(0);
        assert_eq!(rig.call(third, &Call::delete("lock")).status, Status::Ok);
        rig.run_for(Duration::from_millis(100));
    }
}

#[test]
fn a_lock_is_held_though_the_deciding_node_missed_that() {
    let take = Call::put("lock", "me").when(Condition::IfAbsent);
    let (mut rig, [first, second, third]) = settled(&take);
    rig.set_fate(move |_, to, message| {
        if to == first && matches!(message, PeerMessage::Replicate { .. }) { Fate::Drop } else { Fate::Deliver }
    });
    assert_eq!(rig.call(third, &Call::put("lock", "other")).status, Status::Ok);
    rig.clear_fate();
    let told = from(&mut rig, second, &take);
    assert_eq!(rig.call(first, &told).status, Status::Conflict);
}

#[test]
fn the_first_edit_of_a_value_asks_all_owners() {
    let call = add("visits", 1);
    let (mut rig, [first, second, _]) = settled(&call);
    let reads = count_reads(&mut rig);
    let told = from(&mut rig, second, &call);
    assert_eq!((number(&rig.call(first, &told)), reads.get()), (1, 2));
}

#[test]
fn an_edit_sees_a_write_that_the_deciding_node_missed() {
    let call = add("visits", 1);
    let (mut rig, [first, second, _]) = settled(&call);
    assert_eq!(number(&rig.call(first, &call)), 1);
    rig.run_for(Duration::from_millis(100));
    // The first owner misses an acknowledged write.
    rig.set_fate(move |_, to, message| {
        if to == first && matches!(message, PeerMessage::Replicate { .. }) { Fate::Drop } else { Fate::Deliver }
    });
    assert!(rig.call(second, &Call::put("visits", "40")).version.is_some());
    rig.clear_fate();
    let told = from(&mut rig, second, &call);
    assert_eq!(number(&rig.call(first, &told)), 41);
}

#[test]
fn a_vote_under_another_layout_does_not_count() {
    let call = add("visits", 1);
    let (mut rig, [first, second, _]) = settled(&call);
    rig.call(first, &call);
    rig.run_for(Duration::from_millis(100));
    let mut other = vote_of(&mut rig, second, &call);
    other[0] ^= 1;
    let reads = count_reads(&mut rig);
    assert_eq!((number(&rig.call(first, &call.clone().with_vote(other))), reads.get()), (2, 1));
}

#[test]
fn no_vote_counts_while_two_layouts_are_active() {
    let call = add("visits", 1);
    let (mut rig, [first, second, _]) = settled(&call);
    rig.call(first, &call);
    let told = from(&mut rig, second, &call);
    rig.begin_transition(&[0, 1, 2]);
    rig.run_for(Duration::from_secs(6));
    let reads = count_reads(&mut rig);
    assert_eq!((number(&rig.call(first, &told)), reads.get()), (2, 1));
}

#[test]
fn an_owner_adds_its_vote_to_a_conditional_put_that_it_forwards() {
    let call = Call::put("lock", "mine").when(Condition::IfAbsent).embedded();
    let (mut rig, [_, port, _]) = settled(&call);
    let reads = count_reads(&mut rig);
    assert_eq!(rig.call(port, &call).status, Status::Ok);
    rig.run_for(Duration::from_millis(10));
    assert_eq!((rig.call(port, &call).status, reads.get()), (Status::Conflict, 0));
}
