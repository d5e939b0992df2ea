//! Writes that are made from the current value, while other nodes write or delete it: those win, as if they had come
//! later. A plain write that such a change has read takes effect once.

use super::mutations::{add, include, push};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{MILLI, put, value};
use crate::{
    limits::WRITE_SOFT_TIMEOUT,
    namespace::Namespace,
    wire::{
        client::{Condition, Status, Ttl},
        peer::{PeerMessage, ReplicaState, Replicated},
    },
};
use std::{cell::Cell, rc::Rc, time::Duration};

/// The first owner decides on `change` with a clock that is ahead, and its write reaches the others only after the
/// second owner has acknowledged `other`.
fn race(rig: &mut Rig, change: &Call, other: &Call) {
    let owners = rig.owners(change);
    let (first, second) = (owners[0], owners[1]);
    rig.skew(first, 50);
    rig.set_fate(move |from, to, message| {
        let is_late = from == first || to == first && matches!(message, PeerMessage::Replicate { .. });
        if is_late { Fate::Hold } else { Fate::Deliver }
    });
    let changed = rig.ask(first, &change.clone().r(1));
    rig.run_for(MILLI);
    let written = rig.call(second, other);
    assert_eq!((written.status, written.worth.superseded), (Status::Ok, false), "{written:?}");
    rig.clear_fate();
    rig.release();
    assert_eq!(rig.wait(changed).status, Status::Ok);
    rig.run_for(Duration::from_secs(1));
}

/// A rig in which `before` is written everywhere, and no coordinator is careful any more.
fn after(before: &Call) -> Rig {
    let mut rig = Rig::three();
    rig.run_for(Duration::from_secs(6));
    assert_eq!(rig.call(0, &before.clone().w(3)).status, Status::Ok);
    rig.run_for(Duration::from_secs(1));
    rig
}

/// Values, and changes of them. `same`: the value is still there.
fn changes(same: Condition) -> [(Call, Call); 6] {
    let minute = Ttl::Millis(60_000);
    [
        (put("v1"), Call::touch("k", minute)),
        (put("v1").ttl(minute), Call::put("k", "v1+").ttl(Ttl::Keep)),
        (put("v1"), Call::put("k", "v1+").when(same)),
        (put("v1"), Call::delete("k").when(same)),
        (add("k", 41), add("k", 1)),
        (include("k", "a"), include("k", "b")),
    ]
}

#[test]
fn an_acknowledged_delete_or_write_is_not_undone_by_a_change_of_the_value_before() {
    for (at, (before, _)) in changes(Condition::Always).iter().enumerate() {
        for (other, expected) in [(Call::delete("k"), None), (Call::put("k", "v2"), Some("v2"))] {
            let mut rig = after(before);
            let version = rig.call(0, &Call::get("k")).version.expect("it was written");
            let change = &changes(Condition::IfVersion(version))[at].1;
            race(&mut rig, change, &other);
            let read = [0, 1, 2].map(|node| rig.call(node, &Call::get("k")));
            assert!(read.iter().all(|read| value(read) == expected), "{change:?}, {other:?}: {read:#?}");
        }
    }
}

/// The second owner coordinates `plain`, and the first one reads it elsewhere and decides on `change`. Only then does
/// the first owner get its copy, and its `Superseded` arrives before the third owner's `Applied`: after `delay`.
fn overtake(rig: &mut Rig, plain: &Call, change: &Call, delay: Duration) {
    let &[decider, coordinator, third] = &rig.owners(plain)[..] else { panic!("three owners") };
    let vote = Rc::new(Cell::new(None));
    let taken = Rc::clone(&vote);
    rig.set_fate(move |from, to, message| match message {
        PeerMessage::Replicate { .. } if (from, to) == (coordinator, decider) => Fate::Hold,
        PeerMessage::Replicated { id, hlc, outcome, .. } if (from, to) == (third, coordinator) => {
            assert_eq!(*outcome, Replicated::Applied);
            taken.set(Some((*id, *hlc)));
            Fate::Drop
        }
        _ => Fate::Deliver,
    });
    let written = rig.ask(coordinator, plain);
    rig.run_for(MILLI * 5);
    assert_eq!(rig.call(decider, change).status, Status::Ok);
    rig.run_for(delay);
    rig.clear_fate();
    rig.release();
    rig.run_for(MILLI * 5);
    let (id, hlc) = vote.get().expect("the third owner has voted");
    let (state, outcome) = (ReplicaState::Ready, Replicated::Applied);
    rig.inject(third, coordinator, &PeerMessage::Replicated { id, hlc, state, outcome });
    let written = rig.wait(written);
    assert_eq!((written.status, written.worth.superseded), (Status::Ok, false), "{written:?}");
    rig.run_for(Duration::from_secs(1));
}

#[test]
fn a_plain_write_does_not_undo_the_change_that_has_read_it() {
    let cases = [
        (Call::delete("k"), put("next").when(Condition::IfAbsent), "next"),
        (Call::delete("k").strict(), put("next").when(Condition::IfAbsent).strict(), "next"),
        (Call::delete("k"), add("k", 1), "1"),
        (put("41"), add("k", 1), "42"),
    ];
    for (plain, change, expected) in cases {
        for delay in [Duration::ZERO, WRITE_SOFT_TIMEOUT] {
            let mut rig = after(&put("7"));
            overtake(&mut rig, &plain, &change, delay);
            for node in 0..3 {
                assert_eq!(value(&rig.call(node, &Call::get("k"))), Some(expected), "{plain:?}, {change:?}, {delay:?}");
            }
        }
    }
}

#[test]
fn a_flush_takes_what_a_node_changes_before_it_hears_of_it() {
    let changes = [
        (Call::put("k", "v"), Call::touch("k", Ttl::Millis(60_000))),
        (add("k", 41), add("k", 1)),
        (include("k", "a"), include("k", "b")),
    ];
    for (before, change) in changes {
        let name = format!("{change:?}");
        let namespaces = vec![Namespace::new("users")];
        let mut rig = Rig::new(RigConfig { namespaces, ..RigConfig::default() });
        rig.run_for(Duration::from_secs(6));
        assert_eq!(rig.call(0, &before.within("users").w(3)).status, Status::Ok);
        rig.run_for(Duration::from_secs(1));
        let late = rig.owners(&change.clone().within("users"))[0];
        let others: Vec<usize> = (0..3).filter(|node| *node != late).collect();
        rig.empty(&others, |table, mark| {
            table.flush("users", mark).expect("it is there");
        });
        rig.run_for(MILLI * 20);
        rig.call(late, &change.within("users").r(1).w(1));
        rig.run_for(MILLI * 20);
        rig.tell_namespaces(&[late]);
        rig.run_for(Duration::from_secs(30));
        for node in 0..3 {
            assert_eq!(rig.call(node, &Call::get("k").within("users")).status, Status::NotFound, "{name}");
        }
    }
}

#[test]
fn a_change_finds_nothing_if_its_quorum_knows_of_a_flush() {
    let namespaces = vec![Namespace::new("users")];
    let mut rig = Rig::new(RigConfig { namespaces, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    let within = |call: Call| call.within("users");
    let changes = [
        ("touched", Call::touch("touched", Ttl::Millis(60_000)), Status::NotFound),
        ("counted", add("counted", 1), Status::Ok),
    ];
    for (key, change, status) in changes {
        assert_eq!(rig.call(0, &within(add(key, 41)).w(3)).status, Status::Ok);
        rig.run_for(Duration::from_secs(1));
        let change = within(change);
        let late = rig.owners(&change)[0];
        let others: Vec<usize> = (0..3).filter(|node| *node != late).collect();
        rig.empty(&others, |table, mark| {
            table.flush("users", mark).expect("it is there");
        });
        rig.run_for(MILLI * 20);
        assert_eq!(rig.call(late, &change).status, status);
        assert_ne!(
            value(&rig.call(late, &within(Call::get(key)).r(1))),
            Some("42"),
            "the old number has not joined again"
        );
        rig.tell_namespaces(&[late]);
        rig.run_for(MILLI * 20);
    }
    assert_eq!(rig.call(0, &within(Call::get("touched"))).status, Status::NotFound);
    let counted = rig.call(0, &within(Call::get("counted")));
    assert_eq!(rig.call(0, &within(add("fresh", 1))).status, Status::Ok);
    assert_eq!(value(&counted), value(&rig.call(0, &within(Call::get("fresh")))), "the old number is gone");
}

/// The first owner is cut off, and goes on with a value that the others delete.
#[test]
fn what_remains_of_a_deleted_value_keeps_its_expiry() {
    for (before, change) in [(push("k", "a"), push("k", "b")), (include("k", "a"), include("k", "b"))] {
        let mut rig = after(&before.ttl(Ttl::Millis(600_000)));
        let owners = rig.owners(&change);
        let ends = rig.call(0, &Call::get("k")).expires_at;
        assert!(ends.is_some());
        for other in &owners[1..] {
            rig.cut(owners[0], *other);
            rig.believe_down(owners[0], *other, true);
            rig.believe_down(*other, owners[0], true);
        }
        rig.run_for(Duration::from_secs(6));
        assert_eq!(rig.call(owners[1], &Call::delete("k")).status, Status::Ok);
        rig.run_for(Duration::from_secs(6));
        assert_eq!(rig.call(owners[0], &change.r(1).w(1)).status, Status::Ok);
        rig.heal();
        owners.iter().for_each(|node| rig.all_believe_down(*node, false));
        rig.run_for(Duration::from_secs(60));
        for node in owners {
            let read = rig.call(node, &Call::get("k"));
            assert_eq!((read.status, read.expires_at), (Status::Ok, ends), "node {node}");
        }
    }
}
