//! Deletes that were forgotten under pressure, and an owner that was away all the time (storage/README.md,
//! "Watermarks").
//!
//! Nodes A, B, C own every key; N = 3, R = W = 2. C missed the delete of `k`, and A and B dropped its tombstone when
//! theirs took more than their share of the memory. Both know up to which version (T), and refuse what C still holds.
//! Then B loses its memory. And values that an owner with less memory forgets as they arrive.

use super::requests::{carried_votes, mutations};
use super::schedules::{A, B, C, MILLI, assert_written, get, put, value};
use super::transitions::{D, found};
use crate::id::{ClusterId, KeyHasher, PartitionId};
use crate::namespace::{Ack, Eviction, Namespace};
use crate::origin::REPAIR_ID;
use crate::ring::LayoutName;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::value::{Body, Entry, Hlc, Version};
use crate::wire::client::Status;
use crate::wire::peer::{Header, KeyRef, PeerMessage, ReplicaState, ReplicationKind};
use std::time::Duration;

const PARTITIONS: u16 = 16;

fn partition_of(key: &str) -> PartitionId {
    partition_in(&get(), key)
}

/// A key in the partition of `k`, and one that also shares its leaf in the tree.
fn neighbours() -> [String; 2] {
    let hash = |key: &str| KeyHasher::new(ClusterId(7)).hash(get().place().0, key.as_bytes()).0;
    let find = |bits: u32| (0..).map(|at| format!("o{at}")).find(|key| (hash(key) ^ hash("k")).leading_zeros() == bits);
    [find(5), find(14)].map(|key| key.expect("there are enough keys"))
}

/// In the namespace of `call`.
fn partition_in(call: &Call, key: &str) -> PartitionId {
    let (namespace, _) = call.place();
    KeyHasher::new(ClusterId(7)).hash(namespace, key.as_bytes()).partition(PARTITIONS)
}

/// `also`: A and B have other values in the partition of `k`, or nothing at all.
fn shed(also: bool) -> Rig {
    shed_with(also, 1)
}

/// A, B and C own every key, and there is D.
fn four(seed: u64) -> Rig {
    let latency = (MILLI / 5, MILLI * 5);
    let namespaces = vec![Namespace { ack: Ack::Log, ..Namespace::new("kept") }];
    let (disks, memory, partitions) = (4, 1 << 20, PARTITIONS);
    let config = RigConfig { nodes: 4, memory, partitions, latency, seed, disks, namespaces, ..RigConfig::default() };
    let mut rig = Rig::new(config);
    found(&mut rig, &[A, B, C]);
    rig
}

/// Deletes so much in other partitions that `nodes` drop tombstones of that of `k`.
fn delete_elsewhere(rig: &mut Rig, nodes: &[usize]) {
    let elsewhere = (0..).map(|at| format!("d{at}")).filter(|key| partition_of(key) != partition_of("k"));
    for key in elsewhere.take(3_000) {
        assert_written(&rig.call(A, &Call::delete(key).w(2)));
    }
    for node in nodes {
        assert!(rig.stats(*node).tombstones < 3_000, "{} shed nothing", rig.stats(*node).tombstones);
    }
}

fn shed_with(also: bool, seed: u64) -> Rig {
    let mut rig = four(seed);
    assert_written(&rig.call(A, &put("old").w(3)));
    for key in neighbours().into_iter().filter(|_| also) {
        assert_written(&rig.call(A, &Call::put(key, "v").w(3)));
    }
    rig.cut(A, C);
    rig.cut(B, C);
    rig.all_believe_down(C, true);
    assert_written(&rig.call(A, &Call::delete("k").w(2)));
    delete_elsewhere(&mut rig, &[A, B]);
    // Hints for C die.
    rig.run_for(Duration::from_secs(12 * 60));
    rig.heal();
    rig.all_believe_down(C, false);
    if also {
        let near = (0..).map(|at| format!("n{at}")).filter(|key| partition_of(key) == partition_of("k"));
        for key in near.take(20) {
            assert_written(&rig.call(A, &Call::put(key, "v").w(3)));
        }
    }
    rig.run_for(Duration::from_secs(60));
    let alone = |rig: &mut Rig, node| rig.call(node, &get().r(1)).status;
    assert_eq!([A, B].map(|node| alone(&mut rig, node)), [Status::NotFound; 2]);
    rig
}

fn assert_deleted(rig: &mut Rig) {
    for node in [A, B, C] {
        assert_eq!(rig.call(node, &get().strict()).status, Status::NotFound, "asked {node}");
    }
    rig.cut(A, B);
    rig.cut(A, C);
    assert_eq!(rig.call(B, &get().strict()).status, Status::NotFound, "by B and C");
}

/// B, empty, compares first with one of the others and then with both.
fn b_syncs_from(rig: &mut Rig, first: usize, other: usize) {
    rig.kill(B);
    rig.restart(B, ReplicaState::Syncing);
    b_compares(rig, first, other);
}

fn b_compares(rig: &mut Rig, first: usize, other: usize) {
    rig.set_fate(move |from, to, message| match message {
        PeerMessage::Exchange { .. } if [from, to].contains(&B) && [from, to].contains(&other) => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.run_for(Duration::from_secs(30));
    assert!(rig.syncing(B) > 0 && first != other);
    rig.clear_fate();
    rig.run_for(Duration::from_secs(60));
    assert_eq!(rig.syncing(B), 0);
}

#[test]
fn a_copy_that_lost_its_memory_refuses_what_another_owner_dropped_a_tombstone_of() {
    for also in [false, true] {
        let mut rig = shed(also);
        b_syncs_from(&mut rig, A, C);
        assert_deleted(&mut rig);
    }
}

/// One namespace's data on disk says nothing about another namespace with as many copies.
#[test]
fn a_copy_gives_up_what_it_took_though_its_disk_kept_another_namespace() {
    let mut rig = shed(true);
    let kept = Call::get("k").within("kept");
    let near = (0..).map(|at| format!("n{at}")).find(|key| partition_in(&kept, key) == partition_of("k"));
    assert_written(&rig.call(A, &Call::put(near.unwrap(), "v").within("kept").w(3)));
    rig.run_for(Duration::from_secs(5));
    rig.kill(B);
    assert_eq!(rig.restart_from_disk(B), 0);
    assert!(rig.stats(B).entries > 0, "the disk kept nothing");
    b_compares(&mut rig, C, A);
    assert_deleted(&mut rig);
}

/// Comparisons with both run side by side, as they do where nothing holds one of them up. Entries from C between two
/// steps of the comparison with A must be judged, too.
#[test]
fn a_copy_that_compares_with_both_at_once_keeps_nothing_that_one_of_them_dropped_a_tombstone_of() {
    let mut taken = 0;
    for seed in 0..24 {
        let mut rig = shed_with(true, seed);
        rig.kill(B);
        rig.restart(B, ReplicaState::Syncing);
        rig.run_for(Duration::from_secs(60));
        assert_eq!(rig.syncing(B), 0);
        taken += rig.stats(B).evictions;
        assert_deleted(&mut rig);
    }
    assert!(taken > 0, "C never came first");
}

/// D takes B's place, and pulls from A and C.
#[test]
fn a_new_owner_keeps_nothing_that_one_of_its_sources_dropped_a_tombstone_of() {
    for (first, other) in [(A, C), (C, A)] {
        for also in [false, true] {
            let mut rig = shed(also);
            d_pulls_from(&mut rig, first, other);
            // As old, and held by all.
            for key in neighbours().iter().filter(|_| also) {
                assert_eq!(value(&rig.call(D, &Call::get(key.as_str()).strict())), Some("v"), "{key}");
            }
        }
    }
}

fn d_pulls_from(rig: &mut Rig, first: usize, other: usize) {
    rig.begin_transition(&[A, C, D]);
    rig.cut(D, B);
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::StreamRequest { .. } if to == other => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.begin_moving();
    rig.run_for(Duration::from_secs(5));
    assert!(first != other && !rig.is_moved());
    rig.clear_fate();
    rig.wait_until_moved();
    rig.flip();
    rig.run_for(Duration::from_secs(1));
    rig.retire();
    rig.cut(A, C);
    rig.cut(A, D);
    assert_eq!(rig.call(D, &get().strict()).status, Status::NotFound, "by C and D");
}

/// A new owner got its own acknowledged writes from no other node. A replica that missed them may drop newer tombstones
/// before it is asked.
#[test]
fn a_new_owner_keeps_what_was_written_to_it() {
    let mut rig = four(1);
    rig.set_exchanges(false);
    rig.begin_transition(&[A, C, D]);
    let drop = |all: bool| {
        move |_: usize, to: usize, message: &PeerMessage<'_>| match message {
            PeerMessage::StreamRequest { .. } if all => Fate::Drop,
            PeerMessage::Replicate { kind: ReplicationKind::Hint | ReplicationKind::Repair { .. }, .. } if to == A => {
                Fate::Drop
            }
            _ => Fate::Deliver,
        }
    };
    rig.set_fate(drop(true));
    rig.run_for(Duration::from_secs(2));
    [B, C, D].into_iter().for_each(|other| rig.cut(A, other));
    rig.all_believe_down(A, true);
    assert_written(&rig.call(C, &put("live").strict()));
    rig.heal();
    rig.all_believe_down(A, false);
    let near = (0..).map(|at| format!("n{at}")).filter(|key| partition_of(key) == partition_of("k"));
    for key in near.take(20) {
        assert_written(&rig.call(A, &Call::delete(key).w(3)));
    }
    delete_elsewhere(&mut rig, &[A]);
    rig.set_fate(drop(false));
    rig.begin_moving();
    rig.wait_until_moved();
    rig.flip();
    rig.run_for(Duration::from_secs(1));
    rig.retire();
    rig.cut(A, C);
    rig.cut(A, D);
    assert_eq!(value(&rig.call(D, &get().strict())), Some("live"));
}

/// B was an owner before and is one now. It lost its memory, and holds only newer writes. While a part is on its way
/// from A, C repairs.
#[test]
fn what_others_give_while_a_part_is_on_its_way_is_given_up_or_refused() {
    for (which, given_up, reads) in [(1, 1, false), (2, 0, false), (1, 1, true), (2, 0, true)] {
        let mut rig = shed(false);
        let version = rig.call(C, &get().r(1)).version.expect("it missed the delete");
        rig.begin_transition(&[A, B, C]);
        rig.set_exchanges(false);
        rig.kill(B);
        rig.restart(B, ReplicaState::Syncing);
        let near = (0..).map(|at| format!("n{at}")).find(|key| partition_of(key) == partition_of("k"));
        assert_written(&rig.call(A, &Call::put(near.unwrap(), "v").w(2)));
        let mut parts = 0;
        rig.set_fate(move |_, to, message| match message {
            PeerMessage::StreamRequest { partition, .. } if to == C && *partition == partition_of("k") => Fate::Drop,
            PeerMessage::StreamChunk { partition, .. } if *partition == partition_of("k") => {
                parts += 1;
                if parts == which { Fate::Hold } else { Fate::Deliver }
            }
            _ => Fate::Deliver,
        });
        rig.begin_moving();
        for _ in 0..5_000 {
            rig.run_for(if rig.held() == 0 { MILLI } else { Duration::ZERO });
        }
        assert_eq!(rig.held(), 1, "no part {which}");
        if reads {
            // A read finds the entry missing at B, and B takes it from C itself.
            rig.cut(A, B);
            rig.call(B, &get().r(1));
            rig.run_for(MILLI * 10);
            rig.heal();
        } else {
            c_repairs(&mut rig, version);
        }
        rig.clear_fate();
        rig.release();
        rig.wait_until_moved();
        assert_eq!(rig.stats(B).evictions, given_up);
        rig.set_exchanges(true);
        assert_deleted(&mut rig);
    }
}

/// C sends B its entry of `k`.
fn c_repairs(rig: &mut Rig, version: Version) {
    let namespace = get().place().0;
    let key = KeyRef { namespace, hash: KeyHasher::new(ClusterId(7)).hash(namespace, b"k"), key: b"k" };
    let entry = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"old") };
    let header = Header { layout: LayoutName { epoch: 9, hash: 0 }, hlc: Hlc::at(rig.wall(C)), deadline_ms: 100 };
    let kind = ReplicationKind::Repair { popular: false };
    rig.inject(C, B, &PeerMessage::Replicate { id: REPAIR_ID, header, key, entry, fallback_for: None, kind });
    rig.run_for(MILLI * 10);
}

#[test]
fn a_copy_that_lost_its_memory_gives_up_what_it_took_from_who_missed_the_delete() {
    for also in [false, true] {
        let mut rig = shed(also);
        b_syncs_from(&mut rig, C, A);
        assert_deleted(&mut rig);
    }
}

/// Four nodes. D has so little memory that the value of `k` in this namespace is too large for it.
fn unequal(eviction: Eviction) -> (Rig, Call) {
    let namespaces = vec![Namespace { eviction, ..Namespace::new("large") }];
    let mut rig = Rig::new(RigConfig { nodes: 4, namespaces, ..RigConfig::default() });
    found(&mut rig, &[A, B, C]);
    rig.kill(D);
    rig.set_memory(1 << 20);
    rig.restart(D, ReplicaState::Ready);
    (rig, Call::put("k", vec![7; 300_000]).within("large").w(3))
}

#[test]
fn a_value_too_large_for_a_smaller_owner_is_evicted_there_as_it_arrives() {
    let (mut rig, large) = unequal(Eviction::On);
    let small = Call::put("k", "small").within("large").w(3);
    assert_written(&rig.call(A, &large));
    rig.transition(&[A, B, D]);
    assert_eq!((rig.stats(D).entries, rig.stats(D).ghosts, rig.stats(D).evictions), (0, 1, 1));
    assert_written(&rig.call(A, &small));
    assert_eq!(rig.stats(D).entries, 1);
    // As a replica it gives no vote, and its entry is old.
    let large = large.w(2);
    assert_written(&rig.call(A, &large));
    assert_eq!((rig.stats(D).entries, rig.stats(D).ghosts), (0, 1));
    let answer = rig.call(D, &Call::get("k").within("large").r(1));
    assert_ne!(value(&answer), Some("small"), "what it held before");
    let sent = |rig: &Rig| [A, B].iter().map(|node| rig.stats(*node).repairs_sent).sum::<u64>();
    let before = sent(&rig);
    rig.run_for(Duration::from_secs(2));
    assert_eq!([A, B].map(|node| rig.stats(node).hints_stored), [0; 2], "a hint would stop those behind it");
    rig.run_for(Duration::from_secs(10 * 60));
    assert_eq!(sent(&rig), before, "it is not sent again and again");
    // D is away while the value is written, and gets it as a hint later.
    rig.all_believe_down(D, true);
    assert_written(&rig.call(A, &large));
    rig.run_for(Duration::from_secs(2));
    assert!([A, B].iter().any(|node| rig.stats(*node).hints > 0));
    rig.all_believe_down(D, false);
    rig.run_for(Duration::from_secs(30));
    assert_eq!([A, B].map(|node| (rig.stats(node).hints, rig.stats(node).hints_put_off)), [(0, 0); 2]);
}

#[test]
fn a_value_too_large_for_a_smaller_owner_that_evicts_nothing_holds_a_transition_up_and_is_counted() {
    let (mut rig, large) = unequal(Eviction::None);
    assert_written(&rig.call(A, &large));
    rig.begin_transition(&[A, B, D]);
    rig.begin_moving();
    rig.run_for(Duration::from_secs(60));
    assert!(!rig.is_moved() && rig.stats(D).entries_too_large > 0);
}

#[test]
fn an_edit_with_the_vote_of_an_owner_that_forgot_a_delete_begins_anew() {
    for client in [A, B] {
        let mut rig = shed(false);
        let add = mutations::add("k", 1).strict();
        let first = rig.owners(&add)[0];
        assert_ne!(first, C, "a node that forgot the delete decides");
        let told = carried_votes::from(&mut rig, client, &add);
        assert_eq!(
            mutations::answered(&rig.call(first, &told)),
            crate::value::MutationResult::Number(1),
            "by {client}"
        );
    }
}
