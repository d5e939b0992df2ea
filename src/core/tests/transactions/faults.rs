//! Commits that lack their usual quorum: a single copy, most owners down, a changing layout, a rolling upgrade.

use super::parts::{balances, five, transfer};
use super::sender::{Outcome, Sender, assert_committed};
use super::{SETTLED, open, read, read_at, rig, rig_with};
use crate::namespace::{Mode, Namespace};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::mutations::{add, include};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, no_exchange};
use crate::transaction::step::{KeyState, Revision, Step};
use crate::transaction::{Abort, LEASE, Verdict};
use crate::wire::client::Status;
use crate::wire::peer::PeerMessage;

fn crash(rig: &mut Rig, node: usize) {
    rig.kill(node);
    rig.all_believe_down(node, true);
}

/// Adds 1 to each key, and runs again as often as the commit asks for it.
fn add_to(rig: &mut Rig, sender: &mut Sender, keys: &[&str]) -> Outcome {
    let attempt = |_| {
        keys.iter().for_each(|key| drop(sender.add(rig, key, 1)));
        sender.commit(rig)
    };
    (0..10).map(attempt).find(|outcome| *outcome != Ok(Verdict::Rerun)).expect("it ends")
}

/// A key of this namespace with this first owner.
fn key_at(rig: &Rig, namespace: &str, owner: usize) -> String {
    (0..).map(|key| format!("{key}")).find(|key| rig.owners(&Call::get(key).within(namespace))[0] == owner).unwrap()
}

#[test]
fn the_locks_of_a_dead_sender_end_with_their_lease() {
    let (mut rig, keys) = five();
    transfer(&mut rig, A, &keys).with_locks().begin_commit(&rig).run_until(&mut rig, "secondary");
    crash(&mut rig, A);
    assert!(open(&mut rig) > 0);
    rig.run_for(LEASE + MILLI * 10);
    assert_eq!((open(&mut rig), balances(&mut rig, &keys)), (0, "10 20".into()));
}

#[test]
fn a_sender_that_dies_among_its_secondary_parts_writes_nothing() {
    let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
    rig.run_for(SETTLED);
    let (mut sender, keys) = (Sender::new(&mut rig, A), ["a", "b", "c", "d", "e", "f", "g", "h"]);
    keys.iter().for_each(|key| sender.put(&mut rig, key, "1"));
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "secondary");
    commit.die_after_one_step(&mut rig);
    crash(&mut rig, A);
    rig.run_for(MILLI * 450);
    assert_eq!((open(&mut rig), read(&mut rig, &keys)), (0, ["-"; 8].join(" ")));
}

#[test]
fn with_one_copy_another_node_than_the_sender_keeps_the_outcome() {
    for (unsent, wanted) in [("primary", None), ("finish", Some("1"))] {
        let mut rig = rig_with(vec![Namespace { n: 1, r: 1, w: 1, ..Namespace::new("single") }]);
        let keys = [A, B, C].map(|owner| key_at(&rig, "single", owner));
        let mut sender = Sender::within(&mut rig, A, "single");
        keys.iter().for_each(|key| drop(sender.add(&mut rig, key, 1)));
        sender.begin_commit(&rig).run_until(&mut rig, unsent);
        crash(&mut rig, A);
        rig.run_for(MILLI * 450);
        assert_eq!(open(&mut rig), 0);
        for key in &keys[1..] {
            assert_eq!(read_at(&mut rig, B, &Call::get(key).within("single")).as_deref(), wanted, "before {unsent}");
        }
    }
}

#[test]
fn with_most_owners_down_only_a_sloppy_namespace_commits() {
    for (namespace, wanted) in [("default", Some("1")), ("strict", None)] {
        let namespaces = vec![Namespace { mode: Mode::Strict, ..Namespace::new("strict") }];
        let mut rig = Rig::new(RigConfig { nodes: 5, namespaces, ..RigConfig::default() });
        rig.run_for(SETTLED);
        let get = |key: &str| Call::get(key).within(namespace);
        let owners = rig.owners(&get("a"));
        let is_apart = |key: &String| !rig.owners(&get(key)).iter().any(|owner| owners[1..].contains(owner));
        let other = (0..).map(|number| format!("b{number}")).find(is_apart).unwrap();
        owners[1..].iter().for_each(|owner| crash(&mut rig, *owner));
        rig.run_for(SETTLED);
        let mut sender = Sender::within(&mut rig, owners[0], namespace);
        let outcome = add_to(&mut rig, &mut sender, &["a", &other]);
        match wanted {
            Some(_) => assert_committed(outcome),
            None => assert!(matches!(outcome, Err(Abort::Failed(Status::Unavailable { .. }))), "{outcome:?}"),
        }
        rig.run_for(LEASE * 2);
        assert_eq!(open(&mut rig), 0);
        for key in ["a", &other] {
            assert_eq!(read_at(&mut rig, owners[0], &get(key).r(1)).as_deref(), wanted, "{key} in {namespace}");
        }
    }
}

#[test]
fn a_primary_part_without_a_quorum_ends_as_unknown_and_its_parts_agree_later() {
    let (mut rig, keys) = five();
    let mut sender = transfer(&mut rig, A, &keys);
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "primary");
    rig.set_fate(|from, to, message| match message {
        PeerMessage::Commit { .. } => Fate::Hold,
        _ => no_exchange(from, to, message),
    });
    assert!(matches!(commit.finish(&mut rig), Err(Abort::Unknown(_))));
    rig.clear_fate();
    rig.release();
    rig.run_for(SETTLED);
    assert_eq!(open(&mut rig), 0);
    let found = balances(&mut rig, &keys);
    assert!(["10 20", "7 23"].contains(&found.as_str()), "{found}");
}

#[test]
fn a_secondary_part_stops_blocking_if_the_owners_of_its_primary_part_are_gone() {
    let mut rig = rig_with(vec![Namespace { n: 1, r: 1, w: 1, ..Namespace::new("single") }]);
    let [own, other] = [A, B].map(|owner| key_at(&rig, "single", owner));
    let mut sender = Sender::within(&mut rig, A, "single");
    [&own, &other].iter().for_each(|key| drop(sender.add(&mut rig, key, 1)));
    sender.begin_commit(&rig).run_until(&mut rig, "primary");
    crash(&mut rig, B);
    rig.run_for(SETTLED);
    assert_written(&rig.call(A, &add(&own, 10).within("single")));
    assert_eq!(read_at(&mut rig, C, &Call::get(&own).within("single")).as_deref(), Some("10"));
}

#[test]
fn a_transaction_commits_in_both_layouts() {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    rig.run_for(SETTLED);
    rig.transition(&[A, B, C]);
    rig.run_for(SETTLED);
    let keys = ["a", "b", "c", "d"];
    for node in 0..4 {
        let mut sender = Sender::new(&mut rig, node);
        assert_committed(add_to(&mut rig, &mut sender, &keys));
    }
    assert_eq!((read(&mut rig, &keys), open(&mut rig)), ("4 4 4 4".into(), 0));
}

#[test]
fn during_a_rolling_upgrade_a_transaction_may_write_only_with_one_key() {
    let mut rig = rig().without_commit();
    rig.run_for(SETTLED);
    let [mut one, mut two] = [A, B].map(|node| Sender::new(&mut rig, node));
    assert_committed(add_to(&mut rig, &mut one, &["a"]));
    assert_eq!(add_to(&mut rig, &mut two, &["a", "b"]), Err(Abort::Upgrading));
    assert_eq!((read(&mut rig, &["a", "b"]), open(&mut rig)), ("1 -".into(), 0));
}

/// The newest copy may come from an owner that has missed an edit.
#[test]
fn a_step_joins_the_older_copies_that_it_reads() {
    let mut rig = rig();
    let owners = rig.owners(&Call::get("set"));
    assert_written(&rig.call(A, &include("set", "first").w(3)));
    rig.run_for(MILLI * 10);
    rig.set_fate(|from, to, message| match message {
        PeerMessage::Replicate { .. } => Fate::Drop,
        _ => no_exchange(from, to, message),
    });
    rig.believe_down(owners[1], owners[0], true);
    assert_written(&rig.call(owners[1], &include("set", "older").r(1).w(1)));
    rig.believe_down(owners[1], owners[0], false);
    rig.run_for(SETTLED);
    assert_written(&rig.call(owners[0], &include("set", "newer").r(1).w(1)));

    let read = Step::Read { known: Revision::default(), times: None }.encode();
    let reply = rig.call(owners[0], &Call::step("set", &read).r(3)).value.expect("a state");
    let value = KeyState::decode(&reply).and_then(|state| state.value).expect("the set is there");
    for member in [b"first", b"older", b"newer"] {
        assert!(value.windows(member.len()).any(|bytes| bytes == member), "{}", member.escape_ascii());
    }
}
