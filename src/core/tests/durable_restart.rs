//! Copies with all acknowledged writes on disk: they vote as soon as their process is back (context/README.md, "Ready
//! and syncing copies").
//!
//! N = 3, R = W = 2, nodes A, B, C with disks.

use super::schedules::{A, B, C, assert_written, value};
use crate::testing::{Call, Rig, RigConfig};
use crate::{
    namespace::{Ack, Namespace},
    wire::client::Status,
};

fn rig_of(ack: Ack) -> Rig {
    Rig::new(RigConfig {
        disks: 3,
        namespaces: vec![Namespace { ack, ..Namespace::new("kept") }],
        ..RigConfig::default()
    })
}

fn put(key: &str, value: &str) -> Call {
    Call::put(key, value).within("kept").strict()
}

fn get(key: &str) -> Call {
    Call::get(key).within("kept").strict()
}

/// All stop, and two come back. The disk kept the records of namespaces that ask for `kept` or more.
fn two_of_three(ack: Ack, kept: Ack) -> Rig {
    let mut rig = rig_of(ack);
    assert_written(&rig.call(A, &put("k", "v")));
    assert_written(&rig.call(A, &Call::put("k", "in memory").strict()));
    for node in [A, B, C] {
        rig.kill(node);
    }
    for node in [A, B] {
        rig.restart_complete(node, kept);
        rig.all_believe_down(C, true);
    }
    rig
}

#[test]
fn two_of_three_owners_serve_strict_requests_as_soon_as_they_are_back() {
    for (ack, kept) in [(Ack::Fsync, Ack::Fsync), (Ack::Fsync, Ack::Log), (Ack::Log, Ack::Log)] {
        let mut rig = two_of_three(ack, kept);
        assert_eq!(value(&rig.call(B, &get("k"))), Some("v"), "{ack:?} {kept:?}");
        assert_written(&rig.call(A, &put("k", "w")));
        assert_eq!(value(&rig.call(B, &get("k"))), Some("w"));
    }
}

#[test]
fn what_the_disk_may_have_lost_does_not_vote() {
    let mut rig = two_of_three(Ack::Log, Ack::Fsync);
    let answer = rig.call(B, &get("k"));
    assert!(matches!(answer.status, Status::Unavailable { need: 2, .. }), "{answer:?}");
    let mut rig = two_of_three(Ack::Fsync, Ack::Fsync);
    let answer = rig.call(B, &Call::get("k").strict());
    assert!(matches!(answer.status, Status::Unavailable { need: 2, .. }), "memory keeps nothing: {answer:?}");
}

#[test]
fn a_copy_that_was_away_is_outvoted_on_what_was_written_and_deleted_meanwhile() {
    let mut rig = rig_of(Ack::Fsync);
    for key in ["changed", "deleted"] {
        assert_written(&rig.call(A, &put(key, "old")));
    }
    rig.run_for(std::time::Duration::from_secs(1));
    rig.kill(A);
    rig.all_believe_down(A, true);
    assert_written(&rig.call(B, &put("changed", "new")));
    assert_written(&rig.call(B, &Call::delete("deleted").within("kept").strict()));
    rig.kill(C);
    rig.kill(B);
    rig.restart_complete(B, Ack::Fsync);
    rig.restart_complete(A, Ack::Fsync);
    rig.all_believe_down(A, false);
    rig.all_believe_down(C, true);
    for node in [A, B] {
        assert_eq!(value(&rig.call(node, &get("changed"))), Some("new"));
        assert_eq!(rig.call(node, &get("deleted")).status, Status::NotFound);
    }
}

/// Otherwise self-healing could not replace the lost owner.
#[test]
fn a_copy_that_lost_nothing_in_any_namespace_is_ready_without_a_lost_owner() {
    for (kept, is_ready) in [(Ack::Mem, true), (Ack::Log, false)] {
        let mut rig = rig_of(Ack::Log);
        assert_written(&rig.call(A, &put("k", "v")));
        rig.kill(C);
        rig.all_believe_down(C, true);
        rig.kill(B);
        rig.restart_complete(B, kept);
        rig.set_state(B, crate::wire::peer::ReplicaState::SloppyOnly);
        rig.run_for(std::time::Duration::from_secs(10));
        assert_eq!(rig.stats(B).partitions_warming_in_use == 0, is_ready, "{kept:?}");
    }
}

#[test]
fn a_tombstone_in_memory_is_data_that_a_restart_would_lose() {
    let mut rig = rig_of(Ack::Log);
    let has_only_stored_data = |rig: &Rig| rig.nodes[A].shard.as_ref().unwrap().has_only_stored_data();
    assert_written(&rig.call(A, &put("k", "v")));
    assert!(has_only_stored_data(&rig));
    assert_written(&rig.call(A, &Call::delete("k")));
    assert!(!has_only_stored_data(&rig));
}
