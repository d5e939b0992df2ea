//! Requests at a node that does not own the key (coordinator/README.md, "Coordinators").

use super::quorums::five;
use crate::testing::Fate;
use crate::tests::schedules::{MILLI, assert_written, get, put, value};
use crate::wire::{client::Status, peer::PeerMessage};
use std::{cell::Cell, rc::Rc, time::Duration};

#[test]
fn a_request_at_a_stranger_is_forwarded_once() {
    let (mut rig, owners, fallbacks) = five();
    let forwards = Rc::new(Cell::new(0));
    let count = Rc::clone(&forwards);
    rig.set_fate(move |_, _, message| {
        if matches!(message, PeerMessage::Forward { .. }) {
            count.set(count.get() + 1);
        }
        Fate::Deliver
    });
    assert_written(&rig.call(fallbacks[0], &put("v")));
    assert_eq!(value(&rig.call(fallbacks[1], &get())), Some("v"));
    assert_eq!(forwards.get(), 2);
    assert_eq!(fallbacks.iter().map(|node| rig.stats(*node).forwarded).sum::<u64>(), 2);
    assert_eq!(owners.iter().map(|node| rig.stats(*node).forwarded).sum::<u64>(), 0);
}

#[test]
fn a_forwarded_request_at_another_stranger_is_refused() {
    let (mut rig, _, fallbacks) = five();
    let call = put("v");
    let hash = crate::id::KeyHasher::new(crate::id::ClusterId(7)).hash(call.place().0, call.place().1);
    let refusals = Rc::new(Cell::new(0));
    let count = Rc::clone(&refusals);
    rig.set_fate(move |_, _, message| {
        if let PeerMessage::ForwardReply(reply) = message {
            count.set(count.get() + u32::from(reply.status == Status::NotOwner && reply.id == 9));
        }
        Fate::Deliver
    });
    rig.inject(fallbacks[0], fallbacks[1], &PeerMessage::Forward { id: 9, hash, hops: 1, request: call.request(0) });
    rig.run_for(Duration::from_secs(1));
    assert_eq!(refusals.get(), 1);
    assert_eq!(rig.stats(fallbacks[1]).forwarded, 0);
}

#[test]
fn a_forwarded_request_that_the_owner_does_not_know_is_answered_at_once() {
    let (mut rig, owners, fallbacks) = five();
    let asked = Rc::new(Cell::new(None));
    let seen = Rc::clone(&asked);
    rig.set_fate(move |_, to, message| {
        if let PeerMessage::Forward { id, .. } = message {
            seen.set(Some((to, *id)));
            return Fate::Drop;
        }
        Fate::Deliver
    });
    let ticket = rig.ask(fallbacks[0], &put("v"));
    let (owner, id) = asked.get().expect("it owns nothing");
    assert!(owners.contains(&owner));
    rig.inject(owner, fallbacks[0], &PeerMessage::Unsupported { id });
    rig.run_for(MILLI);
    let answer = rig.reply(ticket).expect("nobody waits for a timeout");
    assert_eq!((answer.status, answer.maybe_applied), (Status::Unsupported, false), "it was not begun");
}
