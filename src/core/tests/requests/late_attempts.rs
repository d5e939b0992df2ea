//! An attempt that its sender gave up gets no version afterwards, so it cannot overwrite a later write.

use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{A, B, MILLI, assert_written, get, put, value};
use crate::wire::{
    client::{Status, Ttl},
    peer::PeerMessage,
};
use std::time::Duration;

fn settled(nodes: usize) -> Rig {
    let mut rig = Rig::new(RigConfig { nodes, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig
}

#[test]
fn a_write_that_arrives_after_its_deadline_is_rejected_with_the_time() {
    let mut rig = settled(3);
    let abandoned = put("first").until(rig.wall(A) + 500 * MILLI);
    rig.run_for(600 * MILLI);
    assert_written(&rig.call(B, &put("second")));
    let now = rig.wall(A);
    let answer = rig.call(A, &abandoned);
    assert_eq!((answer.status, answer.maybe_applied), (Status::Timeout, false));
    assert_eq!(answer.version.map(|time| time.hlc.wall()), Some(now));
    assert_eq!(value(&rig.call(B, &get().r(3))), Some("second"));
}

#[test]
fn a_forwarded_write_of_an_older_client_gets_a_deadline_from_the_forwarding_node() {
    let mut rig = settled(5);
    let (other, owner) = (rig.fallbacks(&get())[0], rig.owners(&get())[0]);
    rig.set_fate(
        |_, _, message| if matches!(message, PeerMessage::Forward { .. }) { Fate::Hold } else { Fate::Deliver },
    );
    assert_eq!(rig.call(other, &put("first")).status, Status::Unknown);
    assert_written(&rig.call(owner, &put("second")));
    rig.clear_fate();
    rig.release();
    rig.run_for(100 * MILLI);
    assert_eq!(value(&rig.call(owner, &get().r(3))), Some("second"));
}

#[test]
fn a_node_that_loses_its_link_reports_a_forwarded_write_only_after_the_deadline() {
    let mut rig = settled(5);
    let other = rig.fallbacks(&get())[0];
    rig.set_fate(
        |_, _, message| if matches!(message, PeerMessage::Forward { .. }) { Fate::Hold } else { Fate::Deliver },
    );
    let (sent, ticket) = (rig.now(), rig.ask(other, &put("first")));
    rig.run_for(10 * MILLI);
    rig.owners(&get()).into_iter().for_each(|owner| rig.lose_link(other, owner));
    assert!(rig.wait(ticket).maybe_applied);
    assert!(rig.now().since(sent) >= 450 * MILLI);
}

#[test]
fn a_write_is_not_stamped_again_after_its_deadline() {
    let mut rig = settled(3);
    rig.set_fate(|from, to, _| if from == A || to == A { Fate::Hold } else { Fate::Deliver });
    let abandoned = rig.ask(A, &put("first").until(rig.wall(A) + 50 * MILLI));
    rig.run_for(60 * MILLI);
    assert_written(&rig.call(B, &put("second")));
    rig.clear_fate();
    rig.release();
    rig.wait(abandoned);
    rig.run_for(100 * MILLI);
    assert_eq!(value(&rig.call(B, &get().r(3))), Some("second"));
}

#[test]
fn a_conditional_write_whose_read_ends_after_the_deadline_changes_nothing() {
    let mut rig = settled(3).without_commit();
    let first = rig.owners(&get())[0];
    let written = rig.call(first, &put("value")).version;
    rig.set_fate(|_, _, message| if matches!(message, PeerMessage::Read { .. }) { Fate::Hold } else { Fate::Deliver });
    let touch = rig.ask(first, &Call::touch("k", Ttl::Millis(1_000)).until(rig.wall(first) + 20 * MILLI));
    rig.run_for(30 * MILLI);
    rig.clear_fate();
    rig.release();
    assert_eq!(rig.wait(touch).status, Status::Timeout);
    assert_eq!(rig.call(first, &get().r(3)).version, written);
}
