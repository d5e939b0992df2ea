//! A copy that may lack stored entries never says "absent" (context/README.md, "Incomplete copies").

use super::requests::mutations::include;
use super::schedules::{A, B, C, assert_written};
use crate::{
    id::ActorId,
    namespace::{Ack, Eviction, Namespace, NamespaceTable},
    testing::{Call, CallResult, Rig, RigConfig, tier::TierMode},
    tier::TierConfig,
    value::{Hlc, Version},
    wire::client::{Condition, Status},
};
use std::{sync::Arc, time::Duration};

const MEMORY: u64 = 4 << 20;
const KEYS: u32 = 2_000;
/// Enough for a resync.
const ROUNDS: Duration = Duration::from_secs(30);

/// Nodes that hold `KEYS` values in the namespace "orders", and one in the namespace "cache".
fn filled(nodes: usize, memory: u64, tier: Option<TierConfig>) -> Rig {
    let n = u8::try_from(nodes).unwrap();
    let named = |name| Namespace { n, r: n / 2 + 1, w: n / 2 + 1, ack: Ack::Log, ..Namespace::new(name) };
    let namespaces = vec![Namespace { eviction: Eviction::None, ..named("orders") }, named("cache")];
    let mut rig = Rig::new(RigConfig { nodes, n, memory, disks: nodes, tier, namespaces, ..RigConfig::default() });
    assert_written(&rig.call(A, &put(0).within("cache")));
    for key in 0..KEYS {
        assert_written(&rig.call(A, &put(key).w(n)));
        rig.run_for(Duration::from_micros(200));
    }
    rig
}

fn larger_than_memory(nodes: usize) -> Rig {
    filled(nodes, MEMORY / 4, Some(TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 }))
}

fn value(key: u32) -> Vec<u8> {
    key.to_be_bytes().repeat(256)
}

fn put(key: u32) -> Call {
    Call::put(key.to_be_bytes(), value(key)).within("orders")
}

fn get(key: u32) -> Call {
    Call::get(key.to_be_bytes()).within("orders")
}

#[track_caller]
fn assert_fails(result: &CallResult, words: &str) {
    assert!(matches!(result.status, Status::Unavailable { .. }), "{result:?}");
    assert!(result.text.as_ref().is_some_and(|text| text.contains(words)), "{result:?}");
}

/// Reads every tenth key, and returns those that fail with `words`. The others must have their values.
fn failing(rig: &mut Rig, node: usize, r: u8, words: &str) -> Vec<u32> {
    let fails = |key: &u32| {
        let read = rig.call(node, &get(*key).r(r));
        let is_found = read.value == Some(value(*key));
        if !is_found {
            assert_fails(&read, words);
        }
        !is_found
    };
    (0..KEYS).step_by(10).filter(fails).collect()
}

fn restart_with(rig: &mut Rig, nodes: &[usize], memory: u64) {
    rig.set_memory(memory);
    nodes.iter().for_each(|node| rig.kill(*node));
    for node in nodes {
        rig.restart_from_disk(*node);
    }
    rig.run_for(ROUNDS);
}

#[test]
fn keys_that_did_not_fit_at_any_owner_give_errors_and_stay_unchanged() {
    for nodes in [&[A][..], &[A, B, C]] {
        let mut rig = filled(nodes.len(), MEMORY, None);
        restart_with(&mut rig, nodes, MEMORY / 4);
        let missing = failing(&mut rig, A, 1, "tier.size");
        assert!(missing.len() > 50, "{missing:?}");
        for key in missing {
            let name = key.to_be_bytes();
            assert_fails(&rig.call(A, &Call::put(name, "x").within("orders").when(Condition::IfAbsent)), "tier.size");
            assert_fails(
                &rig.call(A, &include(std::str::from_utf8(&name).unwrap_or("new"), "m").within("orders")),
                "tier.size",
            );
        }
        assert_fails(&rig.call(A, &Call::list("", u64::MAX, 10).within("orders")), "tier.size");
        assert_eq!(rig.call(A, &get(KEYS).within("cache")).status, Status::NotFound);
        restart_with(&mut rig, nodes, MEMORY);
        assert_eq!(failing(&mut rig, A, 1, ""), [0; 0]);
        assert_eq!(rig.call(A, &get(KEYS)).status, Status::NotFound);
    }
}

/// The tables of other namespaces take the memory of records that still wait for their own.
#[test]
fn records_that_are_dropped_before_their_namespace_is_known_give_errors_and_stay_on_disk() {
    // Few keys share a partition, so the loss of one record cannot cover for another.
    let (keys, value) = (0..40u32, vec![7; 30_000]);
    let orders = Namespace { n: 1, r: 1, w: 1, ack: Ack::Log, eviction: Eviction::None, ..Namespace::new("orders") };
    let config = RigConfig { nodes: 1, n: 1, memory: MEMORY, partitions: 256, disks: 1, ..RigConfig::default() };
    let mut rig = Rig::new(RigConfig { namespaces: vec![orders], ..config });
    keys.clone()
        .for_each(|key| assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), &value[..]).within("orders"))));
    let mut others = NamespaceTable::with_default(1);
    rig.set_namespaces(&[A], &Arc::new(others.clone()));
    let all_fit = |memory: u64| {
        rig.set_memory(memory);
        rig.kill(A);
        rig.restart_from_disk(A) == 0
    };
    assert!((MEMORY / 4..MEMORY).step_by(16 << 10).any(all_fit));
    for number in 1..=20 {
        let namespace = Namespace { n: 1, r: 1, w: 1, ..Namespace::new(&format!("other-{number}")) };
        others.create(namespace, 1, Version { hlc: Hlc(number), actor: ActorId(1) }).unwrap();
    }
    rig.set_namespaces(&[A], &Arc::new(others));
    rig.run_for(Duration::from_secs(1));
    assert!(rig.stats(A).restore_errors > 0, "no buffered record was dropped");
    rig.tell_namespaces(&[A]);
    rig.run_for(ROUNDS);
    let reads = keys.clone().map(|key| rig.call(A, &get(key)));
    let failed = Vec::from_iter(reads.filter(|read| read.value.as_ref() != Some(&value)));
    failed.iter().for_each(|read| assert_fails(read, "memory.limit"));
    assert!(!failed.is_empty() && rig.stats(A).partitions_short > 0);
    restart_with(&mut rig, &[A], MEMORY);
    keys.for_each(|key| assert!(rig.call(A, &get(key)).value.as_ref() == Some(&value), "{key}"));
}

#[test]
fn other_owners_answer_for_a_node_with_too_little_memory() {
    for nodes in [2, 3] {
        let mut rig = filled(nodes, MEMORY, None);
        restart_with(&mut rig, &[A], MEMORY / 4);
        assert!(rig.stats(A).partitions_short > 0);
        for r in 1..=u8::try_from(nodes).unwrap() {
            assert_eq!(failing(&mut rig, B, r, ""), [0; 0]);
            assert_eq!(rig.call(B, &get(KEYS).r(r)).status, Status::NotFound, "{nodes} nodes, R = {r}");
        }
    }
}

#[test]
fn a_lost_store_gives_errors_until_another_owner_has_filled_it() {
    for (nodes, lost, is_filled) in [(1, &[A][..], false), (3, &[A], true), (3, &[A, B], true), (3, &[A, B, C], false)]
    {
        let mut rig = filled(nodes, MEMORY, None);
        lost.iter().for_each(|node| rig.kill(*node));
        lost.iter().for_each(|node| rig.restart_with_lost_store(*node));
        rig.run_for(ROUNDS);
        assert_eq!(failing(&mut rig, A, 1, "damaged").len(), if is_filled { 0 } else { 200 }, "{lost:?}");
        assert_eq!(rig.stats(A).partitions_lost == 0, is_filled);
        assert_eq!(rig.call(A, &get(KEYS).within("cache")).status, Status::NotFound);
        assert_written(&rig.call(A, &put(1)));
        assert_eq!(rig.call(A, &get(1)).value, Some(value(1)));
    }
}

#[test]
fn a_value_that_is_damaged_at_every_owner_gives_an_error_until_it_is_written_again() {
    for nodes in [&[A][..], &[A, B, C]] {
        let mut rig = larger_than_memory(nodes.len());
        let r = u8::try_from(nodes.len() / 2 + 1).unwrap();
        nodes.iter().for_each(|node| rig.set_tier(*node, TierMode::Damaged));
        assert_fails(&rig.call(A, &get(0)), "damaged");
        rig.run_for(ROUNDS);
        assert_fails(&rig.call(A, &get(0)), "damaged");
        assert_fails(&rig.call(A, &put(0).when(Condition::IfAbsent)), "damaged");
        assert!(nodes.iter().any(|node| rig.stats(*node).keys_lost == 1));
        assert_eq!(rig.call(A, &get(KEYS)).status, Status::NotFound, "other keys are not affected");
        nodes.iter().for_each(|node| rig.set_tier(*node, TierMode::Good));
        assert_written(&rig.call(A, &put(0)));
        rig.run_for(Duration::from_secs(1));
        assert!(nodes.iter().all(|node| rig.stats(*node).keys_lost == 0));
        assert_eq!(failing(&mut rig, A, r, ""), [0; 0]);
    }
}

#[test]
fn a_damaged_value_is_an_error_while_the_other_owners_are_down_and_is_repaired_afterwards() {
    let mut rig = larger_than_memory(3);
    for node in [B, C] {
        rig.kill(node);
        rig.all_believe_down(node, true);
    }
    rig.set_tier(A, TierMode::Damaged);
    assert_fails(&rig.call(A, &get(0)), "damaged");
    rig.set_tier(A, TierMode::Good);
    assert_fails(&rig.call(A, &get(0)), "damaged");
    for node in [B, C] {
        rig.restart_from_disk(node);
        rig.all_believe_down(node, false);
    }
    rig.run_for(ROUNDS);
    assert_eq!((rig.stats(A).keys_lost, rig.call(A, &get(0).r(1)).value), (0, Some(value(0))));
}

#[test]
fn with_a_tier_all_records_fit_at_a_restart_whatever_the_size_of_the_store() {
    let tier = Some(TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 });
    let orders = Namespace { n: 1, r: 1, w: 1, ack: Ack::Log, eviction: Eviction::None, ..Namespace::new("orders") };
    let config = RigConfig { nodes: 1, n: 1, memory: MEMORY, disks: 1, tier, ..RigConfig::default() };
    let mut rig = Rig::new(RigConfig { namespaces: vec![orders], ..config });
    for key in 0..120u32 {
        assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), vec![7; 40_000]).within("orders")));
        restart_with(&mut rig, &[A], MEMORY);
        assert_eq!(rig.stats(A).restore_errors, 0, "after {key} values");
    }
}
