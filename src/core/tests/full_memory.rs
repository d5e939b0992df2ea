//! Answers to clients when memory is full, and writes that a shard still takes.

use super::schedules::{A, B, C, assert_written};
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::{
    id::NodeId,
    namespace::{Eviction, Namespace},
    wire::{
        client::Status,
        peer::{PeerMessage, ReplicaState},
    },
};
use std::time::Duration;

const MEMORY: u64 = 8 << 20;

fn rig(memory_max: Option<u64>) -> Rig {
    let kept = Namespace { eviction: Eviction::None, memory_max, value_max: 4 << 20, ..Namespace::new("kept") };
    let cache = Namespace { value_max: 4 << 20, ..Namespace::new("cache") };
    Rig::new(RigConfig { memory: MEMORY, namespaces: vec![kept, cache], ..RigConfig::default() })
}

/// Writes until a call is refused, and returns the number of keys and the words.
fn fill(rig: &mut Rig, size: usize) -> (u32, String) {
    for key in 0u32.. {
        let answer = rig.call(A, &Call::put(key.to_be_bytes(), vec![7; size]).within("kept"));
        if answer.status != Status::Ok {
            assert_eq!(answer.status, Status::OutOfMemory);
            return (key, answer.text.unwrap());
        }
    }
    unreachable!("memory has an end")
}

#[test]
fn an_error_names_the_limit_that_was_reached_and_deletes_make_room() {
    for (memory_max, words) in [(None, "memory is full"), (Some(1 << 20), "memory_max")] {
        let mut rig = rig(memory_max);
        let (keys, text) = fill(&mut rig, 1_000);
        assert!(text.contains(words), "{text}");
        for key in 0..keys {
            assert_written(&rig.call(B, &Call::delete(key.to_be_bytes()).within("kept")));
        }
        for key in 0..keys / 2 {
            assert_written(&rig.call(A, &Call::put((key | 1 << 31).to_be_bytes(), [7; 1_000]).within("kept")));
        }
    }
}

#[test]
fn with_an_owner_away_deletes_of_unknown_keys_are_refused_only_when_memory_is_full() {
    let mut rig = rig(None);
    rig.kill(C);
    rig.all_believe_down(C, true);
    let delete = |key: u32| Call::delete(format!("{key:01000}")).within("kept");
    let refused = (0..10_000).map(|key| rig.call(A, &delete(key))).find(|answer| answer.status != Status::Ok);
    assert!(refused.unwrap().text.unwrap().contains("tombstones"));
    let stats = rig.stats(A);
    assert!(stats.garbage_bytes > MEMORY * 7 / 10 && stats.shards_nearly_full == 1, "{stats:?}");
    assert_written(&rig.call(A, &Call::put("page", [7; 1_000]).within("cache")));
}

#[test]
fn a_copy_that_resyncs_takes_the_cache_reserve() {
    let mut rig = rig(None);
    rig.nodes.iter_mut().for_each(|node| node.shard.as_mut().unwrap().set_cache_reserve(false));
    let (keys, _) = fill(&mut rig, 1_000);
    let deleted = keys / 50;
    (0..deleted).for_each(|key| assert_written(&rig.call(A, &Call::delete(key.to_be_bytes()).within("kept"))));
    rig.wipe(C, ReplicaState::Syncing);
    rig.run_for(Duration::from_secs(30));
    assert_eq!(rig.syncing(C), 0);
    let stats = rig.stats(C);
    assert!(stats.unevictable_bytes > stats.unevictable_limit_bytes, "{stats:?}");
}

#[test]
fn a_new_owner_takes_all_entries_of_full_owners_that_differ() {
    const NEW: usize = 3;
    for memory_max in [None, Some(1 << 20)] {
        let namespaces = vec![Namespace { eviction: Eviction::None, memory_max, ..Namespace::new("kept") }];
        let mut rig = Rig::new(RigConfig { nodes: 4, memory: MEMORY, namespaces, ..RigConfig::default() });
        super::transitions::found(&mut rig, &[A, B, C]);
        rig.set_exchanges(false);
        rig.set_fate(|from, _, message| match message {
            PeerMessage::Replicate { .. } if from == B => Fate::Drop,
            _ => Fate::Deliver,
        });
        for key in 0..20 {
            rig.call(B, &Call::put(format!("only at B {key}"), [7; 4_000]).within("kept"));
        }
        let (keys, _) = fill(&mut rig, 4_000);
        rig.kill(C);
        rig.all_believe_down(C, true);
        rig.begin_transition(&[A, B, NEW]);
        rig.begin_moving();
        rig.wait_until_moved();
        assert!(rig.stats(NEW).entries >= u64::from(keys) + 20);
    }
}

#[test]
fn an_idle_node_takes_a_value_as_large_as_its_memory_can_hold() {
    for part in [12, 8, 5] {
        let mut rig = rig(None);
        let value = vec![7; usize::try_from(MEMORY / part).unwrap()];
        assert_written(&rig.call(A, &Call::put("large", &value).within("cache")));
        assert_eq!(rig.call(B, &Call::get("large").within("cache")).value, Some(value));
    }
    let mut rig = rig(None);
    let value = vec![7; usize::try_from(MEMORY / 5).unwrap()];
    fill(&mut rig, 10_000);
    let answer = rig.call(A, &Call::put("large", &value).within("kept"));
    assert_eq!(answer.status, Status::OutOfMemory, "{answer:?}");
}

/// Five nodes, the three owners of some keys, and more writes of these keys than fit into 1 MiB. These owners have so
/// little memory, except the first.
fn small_owners() -> (Rig, [usize; 3], Vec<Call>) {
    let namespaces = vec![Namespace { eviction: Eviction::None, ..Namespace::new("kept") }];
    let mut rig = Rig::new(RigConfig { nodes: 5, namespaces, ..RigConfig::default() });
    let put = |key: u32| Call::put(key.to_be_bytes(), [7; 10_000]).within("kept");
    let owners = rig.owners(&put(0));
    let calls: Vec<Call> = (0..4_000).map(put).filter(|call| rig.owners(call) == owners).collect();
    assert!(calls.len() > 130, "{} calls", calls.len());
    rig.set_exchanges(false);
    rig.set_memory(1 << 20);
    owners[1..].iter().for_each(|owner| rig.wipe(*owner, ReplicaState::Ready));
    (rig, owners.try_into().unwrap(), calls)
}

/// Otherwise fallbacks keep the write for 10 minutes, and one owner has it alone after that.
#[test]
fn a_write_that_too_few_owners_have_room_for_fails_and_no_node_keeps_a_hint() {
    let (mut rig, owners, calls) = small_owners();
    let refused = calls.iter().map(|call| rig.call(owners[0], call)).find(|answer| answer.status != Status::Ok);
    let refused = refused.expect("two owners are full");
    assert_eq!((refused.status, refused.maybe_applied), (Status::OutOfMemory, true));
    assert!(refused.text.unwrap().contains("owners"));
    assert!((0..5).all(|node| rig.stats(node).hints_stored == 0));
    assert!(rig.stats(owners[0]).partitions_urgent > 0, "comparison brings the writes once there is room");
}

#[test]
fn a_fallback_takes_the_write_of_a_dead_owner_beside_a_full_one() {
    let (mut rig, [first, full, dead], calls) = small_owners();
    rig.kill(dead);
    rig.all_believe_down(dead, true);
    for call in &calls[..130] {
        assert_written(&rig.call(first, call));
    }
    assert!(rig.stats(full).out_of_memory > 0);
    let targets = (0..5).filter(|node| *node != dead).flat_map(|node| rig.hints_by_target(node));
    assert!(targets.map(|(target, _)| target).all(|target| target == NodeId(dead as u128 + 1)));
}

#[test]
fn a_write_that_an_owner_has_no_room_for_replaces_its_older_hint() {
    let namespaces = vec![Namespace { eviction: Eviction::None, ..Namespace::new("kept") }];
    let mut rig = Rig::new(RigConfig { namespaces, ..RigConfig::default() });
    rig.set_exchanges(false);
    rig.set_memory(1 << 20);
    rig.wipe(C, ReplicaState::Ready);
    let put = |key: u32, value| Call::put(key.to_be_bytes(), [value; 10_000]).within("kept");
    (0..130).for_each(|key| assert_written(&rig.call(A, &put(key, 7))));
    assert!(rig.stats(C).out_of_memory > 0);
    rig.all_believe_down(C, true);
    assert_written(&rig.call(A, &put(1_000, 7)));
    assert_eq!(rig.hints_by_target(A), [(NodeId(C as u128 + 1), 1)]);
    rig.all_believe_down(C, false);
    assert_written(&rig.call(A, &put(1_000, 8)));
    rig.run_for(Duration::from_millis(50));
    for key in 0u32..130 {
        assert_written(&rig.call(A, &Call::delete(key.to_be_bytes()).within("kept")));
    }
    rig.run_for(Duration::from_secs(60));
    assert_eq!(rig.hints_by_target(A), []);
    let own = rig.call(C, &Call::get(1_000u32.to_be_bytes()).within("kept").r(1));
    assert_eq!(own.value, Some(vec![8; 10_000]));
}
