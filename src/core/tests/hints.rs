//! Hints and read repair in the rig: what brings a stale copy up to date, and what must not.
//!
//! N = 3, R = W = 2, nodes A, B, C, which own every key, unless said otherwise.

use super::schedules::{A, B, C, MILLI, assert_written, get, put, value};
use crate::testing::{Call, Fate, Rig, RigConfig, rig};
use crate::{
    id::{ClusterId, KeyHasher, NodeId},
    limits,
    ring::LayoutName,
    value::{Body, Entry, Hlc, Version},
    wire::{
        client::{Status, Ttl},
        peer::{Header, KeyRef, PeerMessage, Refusal, ReplicaState, Replicated, ReplicationKind},
    },
};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

fn is_hint(message: &PeerMessage<'_>) -> bool {
    matches!(message, PeerMessage::Replicate { kind: ReplicationKind::Hint, .. })
}

fn is_repair(message: &PeerMessage<'_>) -> bool {
    matches!(message, PeerMessage::Replicate { kind: ReplicationKind::Repair { .. }, .. })
}

/// C is dead and known to be; `count` keys are written at A with two votes, and A keeps hints for C.
fn c_missed(count: usize) -> Rig {
    let mut rig = Rig::three();
    rig.set_exchanges(false);
    rig.kill(C);
    rig.all_believe_down(C, true);
    for number in 0..count {
        assert_written(&rig.call(A, &Call::put(format!("k{number}"), "v")));
    }
    rig.run_for(SECOND);
    assert_eq!(rig.stats(A).hints, count as u64);
    rig
}

fn returns(rig: &mut Rig, state: ReplicaState) {
    rig.restart(C, state);
    rig.all_believe_down(C, false);
}

// --- replay ---

#[test]
fn a_returned_owner_gets_its_hints_once_it_was_up_for_ten_seconds() {
    for state in [ReplicaState::Ready, ReplicaState::Syncing] {
        let mut rig = c_missed(1);
        returns(&mut rig, state);
        rig.run_for(limits::HINT_WAIT_MIN - MILLI);
        assert_eq!((rig.stats(C).entries, rig.stats(A).hints), (0, 1), "not yet");
        rig.run_for(SECOND);
        assert_eq!((rig.stats(C).entries, rig.stats(A).hints), (1, 0), "{state:?}");
        assert_eq!(rig.stats(A).hints_replayed, 1);
        assert_eq!(rig.stats(A).late_votes, 0, "an answer to a hint is no vote");
    }
}

#[test]
fn a_target_that_flaps_waits_longer() {
    let mut rig = c_missed(1);
    returns(&mut rig, ReplicaState::Ready);
    rig.run_for(SECOND * 5);
    rig.all_believe_down(C, true);
    rig.run_for(SECOND);
    rig.all_believe_down(C, false);
    rig.run_for(limits::HINT_WAIT_MIN + SECOND * 9);
    assert_eq!(rig.stats(A).hints, 1, "twice ten seconds");
    rig.run_for(SECOND * 2);
    assert_eq!((rig.stats(A).hints, rig.stats(C).entries), (0, 1));
}

#[test]
fn a_hint_stays_until_its_target_has_answered() {
    let mut rig = c_missed(1);
    returns(&mut rig, ReplicaState::Ready);
    // C takes it, and its answer is lost. Then it gets the same hint again, and accepts it.
    let lost = Rc::new(Cell::new(0));
    let count = Rc::clone(&lost);
    rig.set_fate(move |from, _, message| match message {
        PeerMessage::Replicated { .. } if from == C => {
            count.set(count.get() + 1);
            Fate::Drop
        }
        _ => Fate::Deliver,
    });
    rig.run_for(limits::HINT_WAIT_MIN + SECOND * 2);
    assert_eq!((lost.get(), rig.stats(C).entries, rig.stats(A).hints), (1, 1, 1));
    assert_eq!(rig.stats(A).hints_put_off, 1);
    rig.clear_fate();
    rig.run_for(limits::HINT_WAIT_MIN + SECOND);
    assert_eq!((rig.stats(A).hints, rig.stats(A).hints_replayed), (0, 1));
}

#[test]
fn a_refused_hint_is_put_off_and_not_dropped() {
    let mut rig = c_missed(1);
    returns(&mut rig, ReplicaState::Ready);
    let asked = Rc::new(Cell::new(None));
    let hears = Rc::clone(&asked);
    rig.set_fate(move |_, _, message| match message {
        PeerMessage::Replicate { id, kind: ReplicationKind::Hint, .. } => {
            hears.set(Some(*id));
            Fate::Drop
        }
        _ => Fate::Deliver,
    });
    rig.run_for(limits::HINT_WAIT_MIN + MILLI * 250);
    rig.clear_fate();
    let (id, hlc) = (asked.take().expect("C is steady"), Hlc::at(rig.wall(C)));
    let outcome = Replicated::Refused(Refusal::Overloaded);
    rig.inject(C, A, &PeerMessage::Replicated { id, hlc, state: ReplicaState::Ready, outcome });
    rig.run_for(SECOND);
    assert_eq!((rig.stats(A).hints, rig.stats(A).hints_put_off, rig.stats(C).entries), (1, 1, 0));
    rig.run_for(limits::HINT_WAIT_MIN);
    assert_eq!((rig.stats(A).hints, rig.stats(C).entries), (0, 1));
}

#[test]
fn a_target_that_holds_something_newer_ends_the_hint_and_keeps_it() {
    let mut rig = Rig::three();
    rig.cut(A, C);
    rig.cut(B, C);
    assert_written(&rig.call(A, &Call::put("k", "old")));
    rig.run_for(SECOND);
    rig.heal();
    assert_written(&rig.call(C, &Call::put("k", "new").w(3)));
    rig.run_for(limits::HINT_WAIT_MIN + SECOND);
    assert_eq!((rig.stats(A).hints, rig.stats(A).hints_replayed), (0, 1));
    assert_eq!(value(&rig.call(C, &Call::get("k").r(1))), Some("new"));
}

#[test]
fn a_hint_brings_the_expiry_it_was_written_with() {
    let mut rig = Rig::three();
    rig.kill(C);
    rig.all_believe_down(C, true);
    assert_written(&rig.call(A, &Call::put("k", "v").ttl(Ttl::Millis(60_000))));
    let written = rig.call(A, &Call::get("k")).expires_at;
    rig.run_for(SECOND * 20);
    returns(&mut rig, ReplicaState::Ready);
    rig.run_for(limits::HINT_WAIT_MIN + SECOND);
    let answer = rig.call(C, &Call::get("k").r(1));
    assert_eq!((value(&answer), answer.expires_at), (Some("v"), written));
    assert!(written.is_some());
}

#[test]
fn a_replay_is_paced_and_every_hint_arrives() {
    let count = limits::HINTS_IN_FLIGHT * 6;
    let mut rig = c_missed(count);
    returns(&mut rig, ReplicaState::Ready);
    let (out, most) = (Rc::new(Cell::new(0usize)), Rc::new(Cell::new(0)));
    let (now_out, peak) = (Rc::clone(&out), Rc::clone(&most));
    rig.set_fate(move |from, to, message| {
        if is_hint(message) && (from, to) == (A, C) {
            now_out.set(now_out.get() + 1);
            peak.set(peak.get().max(now_out.get()));
        }
        if from == C && matches!(message, PeerMessage::Replicated { .. }) {
            now_out.set(now_out.get() - 1);
        }
        Fate::Deliver
    });
    rig.run_for(limits::HINT_WAIT_MIN + SECOND);
    assert_eq!((rig.stats(A).hints, rig.stats(C).entries), (0, count as u64));
    assert_eq!((out.get(), most.get()), (0, limits::HINTS_IN_FLIGHT));
    let sent = rig.inputs();
    rig.run_for(SECOND * 60);
    assert!(rig.inputs() > sent, "time goes on");
    assert_eq!(out.get(), 0, "and nothing is sent any more");
}

#[test]
fn a_write_during_the_replay_is_not_undone_by_it() {
    let mut rig = c_missed(1);
    returns(&mut rig, ReplicaState::Ready);
    rig.set_fate(|from, to, message| if is_hint(message) && (from, to) == (A, C) { Fate::Hold } else { Fate::Deliver });
    rig.run_for(limits::HINT_WAIT_MIN + MILLI * 250);
    assert_eq!(rig.held(), 1);
    assert_written(&rig.call(B, &Call::put("k0", "newer").w(3)));
    rig.clear_fate();
    rig.release();
    rig.run_for(SECOND);
    assert_eq!(value(&rig.call(C, &Call::get("k0").r(1))), Some("newer"));
    assert_eq!(rig.stats(A).hints, 0);
}

// --- the end of hints ---

#[test]
fn the_death_of_a_hint_makes_its_partition_urgent() {
    let mut rig = c_missed(1);
    rig.run_for(limits::HINT_AGE_MAX - SECOND * 5);
    assert_eq!((rig.stats(A).hints, rig.stats(A).partitions_urgent), (1, 0));
    rig.run_for(SECOND * 20);
    let stats = rig.stats(A);
    assert_eq!((stats.hints, stats.hints_dropped, stats.partitions_urgent), (0, 1, 1));
    returns(&mut rig, ReplicaState::Ready);
    rig.run_for(SECOND * 60);
    assert_eq!(rig.stats(C).entries, 0);
    rig.set_exchanges(true);
    rig.run_for(SECOND * 60);
    assert_eq!((rig.stats(C).entries, rig.stats(A).partitions_urgent), (1, 0), "comparing mends it");
}

#[test]
fn an_equal_peer_does_not_end_the_wait_for_an_owner_that_lacks_a_write() {
    let mut rig = c_missed(1);
    rig.run_for(limits::HINT_AGE_MAX + SECOND * 15);
    returns(&mut rig, ReplicaState::Ready);
    rig.set_exchanges(true);
    rig.set_fate(|from, to, message| match message {
        PeerMessage::Exchange { .. } if from == C || to == C => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.run_for(SECOND * 60);
    let stats = rig.stats(A);
    assert_eq!((rig.stats(C).entries, stats.hints, stats.partitions_urgent), (0, 0, 0));
    assert_eq!(stats.comparisons_pending, 1, "only this figure shows that C lacks the write");
    rig.clear_fate();
    rig.run_for(SECOND * 6);
    assert_eq!((rig.stats(C).entries, rig.stats(A).comparisons_pending), (1, 0));
}

#[test]
fn a_hint_for_what_is_over_goes_quietly() {
    let mut rig = Rig::three();
    rig.kill(C);
    rig.all_believe_down(C, true);
    assert_written(&rig.call(A, &Call::put("k", "v").ttl(Ttl::Millis(1_000))));
    rig.run_for(SECOND * 80);
    let stats = rig.stats(A);
    assert_eq!((stats.hints, stats.hints_dropped, stats.partitions_urgent), (0, 0, 0));
}

/// Sends C a hint of this age from A, as a holder with a stopped clock would; returns C's answer.
fn hint_of_age(rig: &mut Rig, age: Duration, expires_in: Option<Duration>) -> Option<Replicated> {
    hint_for(rig, age, expires_in, None)
}

/// As `hint_of_age`; C is perhaps asked to keep it for another.
fn hint_for(
    rig: &mut Rig,
    age: Duration,
    expires_in: Option<Duration>,
    fallback_for: Option<NodeId>,
) -> Option<Replicated> {
    let call = get();
    let hash = KeyHasher::new(ClusterId(7)).hash(call.place().0, b"k");
    let key = KeyRef { namespace: call.place().0, hash, key: b"k" };
    let written = crate::time::Wall(rig.wall(C).0 - u64::try_from(age.as_millis()).unwrap());
    let version = Version { hlc: Hlc::at(written), actor: crate::id::ActorId(9) };
    let expires_at = expires_in.map(|life| written + life);
    let entry = Entry { version, expires_at, hold_until: None, body: Body::Value(b"v") };
    let layout = LayoutName { epoch: 9, hash: 0 };
    let header = Header { layout, hlc: Hlc::at(rig.wall(C)), deadline_ms: 100 };
    let said = Rc::new(RefCell::new(None));
    let hears = Rc::clone(&said);
    rig.set_fate(move |from, _, message| {
        if let PeerMessage::Replicated { id: 77, outcome, .. } = message
            && from == C
        {
            *hears.borrow_mut() = Some(*outcome);
        }
        Fate::Deliver
    });
    let kind = ReplicationKind::Hint;
    rig.inject(A, C, &PeerMessage::Replicate { id: 77, header, key, entry, fallback_for, kind });
    rig.run_for(MILLI * 10);
    rig.clear_fate();
    said.take()
}

#[test]
fn a_receiver_refuses_hints_that_are_too_old_or_over() {
    let mut rig = Rig::three();
    let outlived = Some(Replicated::Refused(Refusal::Outlived));
    assert_eq!(hint_of_age(&mut rig, limits::HINT_AGE_MAX + SECOND, None), outlived);
    assert_eq!(hint_of_age(&mut rig, SECOND * 100, Some(SECOND * 30)), outlived);
    assert_eq!(rig.stats(C).entries, 0);
    assert_eq!(hint_of_age(&mut rig, limits::HINT_AGE_MAX - SECOND, None), Some(Replicated::Applied));
    assert_eq!(rig.stats(C).entries, 1);
}

// --- 10: A and B down, write held by hints on D and E; A and B replaced ---

#[test]
fn hints_for_replaced_targets_reach_the_current_owners() {
    let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
    let (owners, fallbacks) = (rig.owners(&get()), rig.fallbacks(&get()));
    for owner in &owners {
        rig.kill(*owner);
        rig.all_believe_down(*owner, true);
    }
    // Only two fallbacks have it, and both count.
    let answer = rig.call(fallbacks[0], &Call::put("k", "v"));
    assert_written(&answer);
    assert_eq!(answer.worth.fallbacks, 2);
    rig.run_for(SECOND);
    rig.relayout(&fallbacks);
    rig.run_for(SECOND);
    for node in &fallbacks {
        let alone = rig.call(*node, &Call::get("k").r(1));
        assert_eq!(value(&alone), Some("v"), "an owner now, and it holds the entry itself");
        assert_eq!((rig.stats(*node).entries, rig.stats(*node).hints_resolved), (1, rig.stats(*node).hints_stored / 2));
    }
    rig.run_for(limits::HINT_WAIT_MIN + SECOND);
    assert!(
        fallbacks.iter().all(|node| rig.stats(*node).hints == 0),
        "each told the other, and nobody waits for the dead"
    );
}

/// Otherwise hints for some of the owners are made, delivered, and made again.
#[test]
fn hints_for_which_there_is_no_room_twice_are_resolved_by_an_owner_that_compares() {
    let mut rig = Rig::new(RigConfig { nodes: 6, memory: 256 << 10, ..RigConfig::default() });
    let (owners, fallbacks) = (rig.owners(&get()), rig.fallbacks(&get()));
    for owner in &owners {
        rig.kill(*owner);
        rig.all_believe_down(*owner, true);
    }
    assert_written(&rig.call(fallbacks[0], &Call::put("k", "v".repeat(4_800))));
    rig.run_for(SECOND);
    rig.relayout(&fallbacks);
    rig.run_for(limits::HINT_WAIT_MIN + SECOND * 20);
    for node in &fallbacks {
        assert_eq!((rig.stats(*node).entries, rig.stats(*node).hints), (1, 0), "{node}");
    }
}

#[test]
fn a_search_for_hints_of_a_replaced_target_goes_on_where_its_last_step_ended() {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    let (namespace, hasher, ids) =
        (get().place().0, rig.hasher.clone(), [B, C, 3].map(|node| NodeId(node as u128 + 1)));
    rig.input(A, b"hints", |shard, now, _| {
        for number in 0..1_510u32 {
            let key = &number.to_be_bytes();
            let version = Version { hlc: Hlc::at(now.wall), actor: crate::id::ActorId(9) };
            let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"v") };
            let key = KeyRef { namespace, hash: hasher.hash(namespace, key), key };
            shard.context_mut().observe(now);
            assert!(shard.context_mut().keep_hint(ids[usize::from(number < 10)], &key, &entry));
        }
    });
    rig.relayout(&[A, B, 3]);
    rig.run_for(MILLI);
    assert_eq!(rig.hints_by_target(A), [(ids[0], 1_500), (ids[1], 10)], "a step looks at 1,000 hints");
    rig.run_for(MILLI * 20);
    assert_eq!(rig.hints_by_target(A), [(ids[0], 1_510), (ids[2], 10)]);
}

#[test]
fn a_hint_whose_target_is_an_owner_still_keeps_it_in_a_new_layout() {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    let owners = rig.owners(&get());
    rig.kill(owners[2]);
    rig.all_believe_down(owners[2], true);
    assert_written(&rig.call(owners[0], &put("v")));
    rig.run_for(SECOND);
    let before: u64 = (0..4).filter(|node| rig.is_running(*node)).map(|node| rig.stats(node).hints).sum();
    rig.relayout(&[0, 1, 2, 3]);
    rig.run_for(SECOND);
    let after: u64 = (0..4).filter(|node| rig.is_running(*node)).map(|node| rig.stats(node).hints).sum();
    assert_eq!((before, after), (1, 1));
}

// --- read repair ---

/// A and B hold "new"; C holds "old", or nothing. No hint is left that would repair that.
fn c_is_behind(old: bool) -> Rig {
    let mut rig = Rig::three();
    if old {
        assert_written(&rig.call(A, &put("old").w(3)));
    }
    rig.cut(A, C);
    rig.cut(B, C);
    assert_written(&rig.call(A, &put("new")));
    rig.run_for(SECOND);
    rig.heal();
    // The holder of the hint forgets it, and has the entry again from B.
    rig.wipe(A, ReplicaState::Ready);
    rig.cut(A, C);
    assert_eq!(value(&rig.call(A, &get())), Some("new"));
    rig.heal();
    rig.run_for(SECOND);
    rig
}

#[test]
fn a_stale_responder_is_repaired_after_the_reply() {
    for old in [true, false] {
        let mut rig = c_is_behind(old);
        // Each read that asks C finds it out.
        for _ in 0..4 {
            assert_eq!(value(&rig.call(B, &get())), Some("new"));
        }
        rig.run_for(MILLI * 10);
        assert_eq!(value(&rig.call(C, &Call::get("k").r(1))), Some("new"), "C held the old one: {old}");
        let repairs: u64 = [A, B, C].map(|node| rig.stats(node).read_repairs).iter().sum();
        rig.run_for(SECOND);
        for node in [A, B, C] {
            assert_eq!(value(&rig.call(node, &get().r(3))), Some("new"));
        }
        let after: u64 = [A, B, C].map(|node| rig.stats(node).read_repairs).iter().sum();
        assert_eq!(repairs, after, "equal copies are repaired no more");
        assert!(repairs > 0 || rig.stats(C).entries == 1);
    }
}

#[test]
fn a_coordinator_that_is_behind_repairs_itself_without_a_message() {
    let mut rig = c_is_behind(true);
    assert_eq!(value(&rig.call(C, &get().r(3))), Some("new"));
    rig.run_for(MILLI * 10);
    assert_eq!(value(&rig.call(C, &Call::get("k").r(1))), Some("new"));
    assert_eq!(rig.stats(C).read_repairs, 0);
}

#[test]
fn a_tombstone_is_repaired_like_a_value() {
    let mut rig = Rig::three();
    assert_written(&rig.call(A, &put("old").w(3)));
    rig.cut(A, C);
    rig.cut(B, C);
    assert_eq!(rig.call(B, &Call::delete("k").strict()).status, Status::Ok);
    rig.run_for(SECOND);
    rig.heal();
    for _ in 0..4 {
        assert_eq!(rig.call(A, &get()).status, Status::NotFound);
    }
    rig.run_for(MILLI * 10);
    assert_eq!(rig.call(C, &Call::get("k").r(1)).status, Status::NotFound);
    assert_eq!(rig.stats(C).tombstones, 1);
}

#[test]
fn a_read_does_not_repair_a_write_that_is_still_on_its_way() {
    let mut rig = Rig::three();
    rig.set_fate(|_, to, message| match message {
        PeerMessage::Replicate { kind: ReplicationKind::Client, .. } if to == C => Fate::Hold,
        _ => Fate::Deliver,
    });
    assert_written(&rig.call(A, &put("v")));
    for _ in 0..4 {
        assert_eq!(value(&rig.call(B, &get())), Some("v"));
    }
    assert_eq!(rig.stats(B).read_repairs, 0);
}

#[test]
fn a_copy_that_was_evicted_is_not_pushed_back_by_reads() {
    let mut rig = Rig::new(RigConfig { memory: 2 << 20, ..RigConfig::default() });
    assert_written(&rig.call(A, &put("v").w(3)));
    rig.run_for(SECOND);
    for other in [A, B] {
        rig.believe_down(C, other, true);
    }
    for other in 0..3_000 {
        for _ in 0..2 {
            rig.call(C, &Call::put(format!("other {other}"), [7; 2_000]).w(1));
        }
    }
    assert_eq!(rig.call(C, &Call::get("k").r(1)).status, Status::NotFound, "C evicted it");
    for other in [A, B] {
        rig.believe_down(C, other, false);
    }
    rig.set_fate(|_, to, message| {
        assert!(to != C || !is_repair(message), "it would be evicted again, for ever");
        Fate::Deliver
    });
    for _ in 0..6 {
        rig.call(A, &Call::get("k").r(3));
        rig.run_for(SECOND);
    }
}

#[test]
fn a_storm_of_stale_reads_repairs_no_more_than_its_budget() {
    let mut rig = Rig::three();
    rig.cut(A, C);
    rig.cut(B, C);
    let body = [5; 200_000];
    for number in 0..12 {
        assert_written(&rig.call(A, &Call::put(format!("k{number}"), body)));
    }
    rig.run_for(SECOND + crate::limits::transfer_time(body.len()));
    rig.heal();
    let repaired = Rc::new(Cell::new(0u64));
    let count = Rc::clone(&repaired);
    rig.set_fate(move |_, _, message| {
        if is_repair(message) {
            count.set(count.get() + 1);
            return Fate::Drop;
        }
        Fate::Deliver
    });
    let from = rig.now();
    for number in 0..12 {
        rig.call(B, &Call::get(format!("k{number}")).r(3));
    }
    let took = rig.now().since(from);
    let earned = limits::READ_REPAIR_BYTES_PER_SECOND * u64::try_from(took.as_millis()).unwrap() / 1_000;
    let most = (limits::READ_REPAIR_BYTES_SAVED + earned) / 200_000;
    assert!((1..=most).contains(&repaired.get()), "{} of at most {most}", repaired.get());
    assert_eq!(rig.stats(B).read_repairs + rig.stats(B).read_repairs_skipped, 12);
    assert_eq!(rig.stats(B).read_repairs, repaired.get());
}

#[test]
fn numbers_of_nodes_in_these_tests_are_those_of_the_rig() {
    let rig = c_missed(1);
    assert_eq!(rig.hints_by_target(A), vec![(NodeId(C as u128 + 1), 1)]);
}

/// The fallback that coordinates it keeps a later write instead, and sends that one to the next fallback.
#[test]
fn a_write_whose_place_a_later_one_took_is_acknowledged_as_superseded() {
    let mut rig = Rig::new(RigConfig { nodes: 7, ..RigConfig::default() });
    let call = Call::put("k", "first");
    let [first, second, third, last] = rig.fallbacks(&call)[..4] else { panic!("four of seven own nothing of it") };
    for owner in rig.owners(&call) {
        rig.all_believe_down(owner, true);
    }
    rig.believe_down(first, last, true);
    // The nodes that are asked at once refuse it, and are slow to say so.
    for refuses in [second, third] {
        rig.skew(refuses, 10_000);
    }
    rig.set_fate(move |_, to, message| {
        if to == first && matches!(message, PeerMessage::Replicated { .. }) { Fate::Hold } else { Fate::Deliver }
    });
    let earlier = rig.ask(first, &call);
    rig.run_for(MILLI);
    rig.ask(first, &Call::put("k", "second"));
    rig.run_for(MILLI);
    rig.believe_down(first, last, false);
    rig.clear_fate();
    rig.release();
    let answer = rig.wait(earlier);
    assert_written(&answer);
    assert!(answer.worth.superseded, "nobody holds it: {answer:?}");
    let read = rig.call(last, &Call::get("k"));
    assert_eq!(value(&read), Some("second"));
}

/// Otherwise it is taken for another process at its address, and keeps a hint for itself forever.
#[test]
fn an_owner_that_is_asked_to_stand_in_for_itself_takes_the_write() {
    let mut rig = Rig::three();
    let said = hint_for(&mut rig, SECOND, None, Some(rig::node_id(C)));
    assert_eq!((said, rig.stats(C).entries, rig.stats(C).hints), (Some(Replicated::Applied), 1, 0));
}

#[test]
fn a_superseded_write_counts_no_fallback_among_the_owners_that_took_it() {
    let mut rig = Rig::new(RigConfig { nodes: 5, ..RigConfig::default() });
    rig.set_exchanges(false);
    let call = Call::put("k", "newest").w(1);
    let [a, b, c] = rig.owners(&call)[..] else { panic!("three copies") };
    rig.all_believe_down(c, true);
    rig.skew(b, 400);
    rig.cut(a, b);
    assert_written(&rig.call(b, &call));
    rig.run_for(MILLI);
    rig.heal();
    rig.set_fate(move |from, to, _| if (from, to) == (b, a) { Fate::Hold } else { Fate::Deliver });
    let earlier = rig.ask(a, &Call::put("k", "earlier"));
    rig.run_for(MILLI);
    rig.ask(a, &Call::put("k", "later"));
    rig.run_for(MILLI);
    rig.clear_fate();
    rig.release();
    let worth = rig.wait(earlier).worth;
    assert_eq!((worth.superseded, worth.acks, worth.fallbacks), (true, 1, 0), "C's fallback is none of them");
}

#[test]
fn a_hint_for_who_is_no_member_any_more_goes_to_the_owners() {
    let mut rig = Rig::three();
    // The first one C may look at for its layout's sake.
    for age in [SECOND * 2, SECOND] {
        let said = hint_for(&mut rig, age, None, Some(NodeId(4_711)));
        assert_eq!((said, rig.stats(C).hints), (Some(Replicated::Applied), 1));
        rig.run_for(SECOND * 60);
        assert_eq!([A, B, C].map(|node| (rig.stats(node).entries, rig.stats(node).hints)), [(1, 0); 3]);
    }
}
