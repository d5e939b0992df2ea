//! An owner loses its links to the other owners, which go on without it. N = 3, R = W = 2.

use super::carried_votes::number;
use super::mutations::add;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{assert_written, value};
use crate::wire::PeerMessage;
use crate::wire::client::Status;
use std::time::Duration;

/// A mesh in which "k" is 1, and the owners of that key.
fn written(nodes: usize) -> (Rig, [usize; 3]) {
    let mut rig = Rig::new(RigConfig { nodes, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig.set_exchanges(false);
    let owners: [usize; 3] = rig.owners(&Call::get("k")).try_into().unwrap();
    assert_written(&rig.call(owners[0], &Call::put("k", "1").w(3)));
    (rig, owners)
}

fn lose(rig: &mut Rig, node: usize, others: &[usize]) {
    for other in others {
        rig.cut(node, *other);
        rig.believe_down(node, *other, true);
    }
}

#[test]
fn it_decides_no_edit() {
    for nodes in [3, 5] {
        let (mut rig, [lone, second, third]) = written(nodes);
        lose(&mut rig, lone, &[second, third]);
        // An earlier restart has opened the breakers of the fallbacks.
        rig.fallbacks(&Call::get("k")).into_iter().for_each(|fallback| rig.lose_link(fallback, second));
        let refused = rig.call(lone, &add("k", 10));
        assert_eq!((refused.status, refused.maybe_applied), (Status::NotReady, false));
        let read = rig.call(lone, &Call::get("k"));
        assert_eq!((value(&read), read.worth.cut_off), (Some("1"), true));
        assert_eq!(number(&rig.call(second, &add("k", 1))), 2);
    }
}

#[test]
fn it_decides_an_edit_if_a_fallback_has_lost_the_owners_too() {
    let (mut rig, [lone, second, third]) = written(5);
    [second, third].into_iter().for_each(|node| rig.kill(node));
    [second, third].into_iter().for_each(|node| rig.all_believe_down(node, true));
    let added = rig.call(lone, &add("k", 10));
    assert_eq!((number(&added), added.worth.sloppy), (11, true));
    assert!(!rig.call(lone, &Call::get("k")).worth.cut_off);
}

#[test]
fn its_plain_write_reaches_the_other_owners_before_the_reply() {
    let (mut rig, [lone, second, third]) = written(5);
    lose(&mut rig, lone, &[second, third]);
    // No hint is replayed.
    rig.set_fate(|_, _, message| match message {
        PeerMessage::Replicate { kind: crate::wire::peer::ReplicationKind::Hint, .. } => Fate::Drop,
        _ => Fate::Deliver,
    });
    assert_written(&rig.call(lone, &Call::put("k", "2")));
    assert_eq!(value(&rig.call(second, &Call::get("k"))), Some("2"));
}

#[test]
fn the_write_of_a_node_without_a_copy_reaches_a_quorum_of_owners() {
    let (mut rig, owners) = written(5);
    let lone = rig.fallbacks(&Call::get("k"))[0];
    lose(&mut rig, lone, &owners);
    assert_written(&rig.call(lone, &Call::put("k", "2")));
    let holders = owners.into_iter().filter(|owner| value(&rig.call(*owner, &Call::get("k").r(1))) == Some("2"));
    assert!(holders.count() >= 2);
}

#[test]
fn a_fallback_votes_for_owners_that_it_has_not_found_dead_yet() {
    let (mut rig, [lone, second, third]) = written(5);
    rig.set_fate(move |_, to, _| if to == second || to == third { Fate::Drop } else { Fate::Deliver });
    let written = rig.call(lone, &Call::put("k", "2"));
    assert_eq!((written.status, written.worth.sloppy), (Status::Ok, true));
}
