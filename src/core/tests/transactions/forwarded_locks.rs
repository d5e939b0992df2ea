//! Locks that an owner forwards for a sender in its process, and completes after a provisional grant.

use super::locked_keys::{HOLDER, born, lock};
use super::{locks_and_logs, rig};
use crate::id::TransactionId;
use crate::testing::{Call, Fate, Rig};
use crate::tests::requests::mutations::add;
use crate::tests::schedules::MILLI;
use crate::wire::client::Status;
use crate::wire::peer::{PeerMessage, ReplicaState};

/// A rig with the key "k" at all its owners, and these owners.
fn with_key() -> (Rig, [usize; 3]) {
    let (mut rig, put) = (rig(), Call::put("k", "1").w(3));
    let owners: [usize; 3] = rig.owners(&put).try_into().unwrap();
    assert_eq!(rig.call(owners[0], &put).status, Status::Ok);
    (rig, owners)
}

/// Requests a lock at `port`, which must be granted. Returns whether the deciding owner has asked another owner.
fn takes_second_trip(rig: &mut Rig, port: usize, id: TransactionId) -> bool {
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::Lock { .. }) { Fate::Hold } else { Fate::Deliver });
    let ticket = rig.ask(port, &lock(id, false).embedded());
    rig.run_for(MILLI * 5);
    let has_asked = rig.held() > 0;
    assert_eq!(rig.reply(ticket).is_none(), has_asked);
    rig.clear_fate();
    rig.release();
    let grant = rig.wait(ticket);
    assert_eq!((grant.status, grant.worth.acks, grant.worth.sloppy), (Status::Ok, 2, false));
    assert!(locks_and_logs(rig).0 >= 2);
    has_asked
}

#[test]
fn a_forwarded_lock_takes_one_round_trip() {
    let (mut present, [_, port, _]) = with_key();
    assert!(!takes_second_trip(&mut present, port, HOLDER));
    assert!(!takes_second_trip(&mut rig(), port, HOLDER));
}

#[test]
fn it_outlives_the_deciding_owner() {
    let (mut rig, [first, port, third]) = with_key();
    assert!(!takes_second_trip(&mut rig, port, HOLDER));
    rig.kill(first);
    rig.all_believe_down(first, true);
    assert_eq!(rig.call(third, &lock(born(9), false)).status, Status::Conflict);
}

#[test]
fn the_deciding_owner_locks_both_copies_after_a_conflict_or_if_they_differ() {
    let (mut rig, [first, port, _]) = with_key();
    assert!(takes_second_trip(&mut rig, port, TransactionId { round: 1, ..HOLDER }));
    let (mut rig, _) = with_key();
    rig.set_fate(move |_, to, _| if to == port { Fate::Drop } else { Fate::Deliver });
    assert_eq!(rig.call(first, &Call::put("k", "2")).status, Status::Ok);
    rig.run_for(MILLI);
    assert!(takes_second_trip(&mut rig, port, HOLDER));
}

#[test]
fn it_does_not_overtake_an_edit_that_collects_its_votes() {
    let (mut rig, [first, port, _]) = with_key();
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::ReadReply { .. }) { Fate::Hold } else { Fate::Deliver });
    let tickets = [rig.ask(first, &add("k", 1)), rig.ask(port, &lock(HOLDER, false).embedded())];
    rig.run_for(MILLI * 2);
    rig.clear_fate();
    rig.release();
    assert_eq!(tickets.map(|ticket| rig.wait(ticket).status), [Status::Ok; 2]);
}

/// The reply to a lock, if `change` runs at the forwarding owner while the provisional grant travels.
fn after_change(change: impl FnOnce(&mut Rig, usize)) -> Status {
    let (mut rig, [_, port, _]) = with_key();
    rig.set_exchanges(false);
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::ForwardReply(_)) { Fate::Hold } else { Fate::Deliver });
    let ticket = rig.ask(port, &lock(HOLDER, false).embedded());
    rig.run_for(MILLI * 2);
    assert_eq!(rig.held(), 1);
    change(&mut rig, port);
    rig.clear_fate();
    rig.release();
    rig.wait(ticket).status
}

#[test]
fn a_provisional_grant_is_a_conflict_if_the_vote_no_longer_holds() {
    assert_eq!(after_change(|_, _| {}), Status::Ok);
    let write = |rig: &mut Rig, port| assert_eq!(rig.call(port, &Call::put("k", "2")).status, Status::Ok);
    assert_eq!(after_change(write), Status::Conflict);
    assert_eq!(after_change(|rig, port| rig.set_state(port, ReplicaState::Syncing)), Status::Conflict);
}
