//! The SSD tier: data beyond the memory stays readable and editable, and a bad disk costs only hits.

use super::requests::mutations::include;
use super::schedules::{A, B, C, assert_written};
use crate::{
    namespace::{Ack, Eviction, Namespace},
    testing::{Call, Rig, RigConfig, disk::DiskMode, tier::TierMode},
    tier::TierConfig,
    wire::{
        client::{Condition, Status},
        peer::ReplicaState,
    },
};
use std::time::Duration;

const MEMORY: u64 = 1 << 20;
const TIER: TierConfig = TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 };
/// Keys with four times the memory.
const KEYS: u32 = 4_096;

fn rig_with(nodes: usize, tier: TierConfig) -> Rig {
    let n = u8::try_from(nodes).unwrap();
    let named = |name| Namespace { n, r: n / 2 + 1, w: n / 2 + 1, ..Namespace::new(name) };
    let namespaces = vec![
        Namespace { eviction: Eviction::None, ack: Ack::Log, ..named("orders") },
        Namespace { ack: Ack::Log, ..named("logged") },
        Namespace { eviction: Eviction::None, ..named("kept") },
    ];
    let (memory, tier) = (MEMORY, Some(tier));
    Rig::new(RigConfig { nodes, n, memory, disks: nodes, tier, namespaces, ..RigConfig::default() })
}

fn value(key: u32) -> Vec<u8> {
    key.to_be_bytes().repeat(256)
}

fn put(key: u32) -> Call {
    Call::put(key.to_be_bytes(), value(key))
}

fn get(key: u32) -> Call {
    Call::get(key.to_be_bytes()).as_cache_read()
}

fn fill(rig: &mut Rig, namespace: &str, keys: std::ops::Range<u32>) {
    for key in keys {
        assert_written(&rig.call(A, &put(key).within(namespace)));
        rig.run_for(Duration::from_micros(200));
    }
}

/// The number of keys that have their value. The others must be misses.
fn hits(rig: &mut Rig, node: usize, namespace: &str, keys: std::ops::Range<u32>) -> u32 {
    let is_hit = |key: &u32| {
        let read = rig.call(node, &get(*key).within(namespace));
        assert!(read.status == Status::NotFound || read.value == Some(value(*key)), "{key}: {read:?}");
        read.status == Status::Ok
    };
    u32::try_from(keys.filter(is_hit).count()).unwrap()
}

#[test]
fn every_kind_of_namespace_that_may_demote_holds_several_times_its_memory() {
    for namespace in ["default", "logged", "orders"] {
        let mut rig = rig_with(1, TIER);
        fill(&mut rig, namespace, 0..KEYS);
        assert_eq!(hits(&mut rig, A, namespace, 0..KEYS), KEYS, "{namespace}");
        let stats = rig.tier_stats(A);
        assert!(stats.hits > u64::from(KEYS) / 2 && rig.stats(A).evictions == 0, "{namespace}: {stats:?}");
        assert_eq!(stats.appended_bytes > 0, namespace == "default", "the store has the values of durable namespaces");
    }
}

#[test]
fn a_namespace_without_eviction_and_without_a_log_never_demotes() {
    let mut rig = rig_with(1, TIER);
    let refused = (0..KEYS).map(|key| rig.call(A, &put(key).within("kept")).status).find(|it| *it != Status::Ok);
    assert_eq!((refused, rig.tier_stats(A).demotions), (Some(Status::OutOfMemory), 0));
}

#[test]
fn values_of_any_size_come_back() {
    let mut rig = rig_with(1, TIER);
    for namespace in ["default", "orders"] {
        let value = |key: u32| vec![key.to_le_bytes()[0]; 512 + key as usize * 97 % 14_000];
        for key in 0..400u32 {
            assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), value(key)).within(namespace)));
            rig.run_for(Duration::from_millis(20));
        }
        for key in 0..400 {
            assert_eq!(rig.call(A, &get(key).within(namespace)).value, Some(value(key)), "{namespace} {key}");
            rig.run_for(Duration::from_millis(20));
        }
    }
}

#[test]
fn reading_writes_nothing_again_and_a_hot_value_needs_no_load() {
    let mut rig = rig_with(1, TIER);
    fill(&mut rig, "default", 0..KEYS);
    for _ in 0..2 {
        hits(&mut rig, A, "default", 0..KEYS);
    }
    let stats = rig.tier_stats(A);
    assert!(stats.demotions > 2 * u64::from(KEYS) && stats.demoted_bytes <= u64::from(KEYS) * 1_028, "{stats:?}");
    assert!(stats.appended_bytes * 10 <= stats.demoted_bytes * 11, "{stats:?}");
    for _ in 0..50 {
        assert_eq!(hits(&mut rig, A, "default", 0..10), 10);
    }
    assert_eq!(rig.tier_stats(A).loads, stats.loads + 10);
}

#[test]
fn edits_and_conditions_see_cold_values_at_every_owner() {
    let mut rig = rig_with(3, TIER);
    let (member, other) = ("m".repeat(600), "o".repeat(600));
    assert_written(&rig.call(A, &include("set", &member).w(3)));
    // The key of a shard's last intent stays in memory.
    assert_written(&rig.call(A, &include("last", "m").w(3)));
    fill(&mut rig, "default", 0..KEYS / 2);
    assert_written(&rig.call(B, &include("set", &other).w(3)));
    assert_eq!(rig.call(B, &put(1).when(Condition::IfAbsent)).status, Status::Conflict);
    assert!([A, B, C].iter().all(|node| rig.tier_stats(*node).loads > 0));
    for node in [A, B, C] {
        assert!(rig.call(node, &Call::get("set").r(1)).value.unwrap().len() > member.len() + other.len());
    }
    assert_eq!(hits(&mut rig, C, "default", 0..KEYS / 2), KEYS / 2);
}

#[test]
fn requests_for_a_cold_key_keep_their_order() {
    let mut rig = rig_with(1, TIER);
    fill(&mut rig, "default", 0..KEYS / 2);
    let calls = [get(0), Call::put(0u32.to_be_bytes(), "new"), get(0), Call::delete(0u32.to_be_bytes()), get(0)];
    let tickets = calls.each_ref().map(|call| rig.ask(A, call));
    assert!(tickets.iter().all(|ticket| rig.reply(*ticket).is_none()));
    let values = tickets.map(|ticket| rig.wait(ticket).value);
    assert_eq!(values, [Some(value(0)), None, Some(b"new".to_vec()), None, None]);
}

#[test]
fn a_late_load_does_not_replace_a_newer_write() {
    let mut rig = rig_with(1, TIER);
    fill(&mut rig, "default", 0..KEYS / 2);
    rig.set_tier(A, TierMode::Stalled);
    assert_eq!(rig.call(A, &get(0)).status, Status::NotFound);
    assert_written(&rig.call(A, &Call::put(0u32.to_be_bytes(), "new")));
    rig.set_tier(A, TierMode::Good);
    rig.run_for(Duration::from_millis(10));
    assert_eq!(rig.call(A, &get(0)).value.as_deref(), Some(&b"new"[..]));
}

#[test]
fn a_stalled_or_failing_disk_refuses_edits_and_loses_nothing_that_it_has() {
    for mode in [TierMode::Stalled, TierMode::Failing] {
        let mut rig = rig_with(1, TIER);
        fill(&mut rig, "default", 0..KEYS / 4);
        fill(&mut rig, "orders", 0..KEYS / 2);
        rig.set_tier(A, mode);
        assert_eq!(hits(&mut rig, A, "default", 0..5), 0);
        for call in [put(6).when(Condition::IfAbsent), get(6).within("orders"), Call::get(7u32.to_be_bytes())] {
            assert!(matches!(rig.call(A, &call).status, Status::Overloaded { .. }), "{mode:?}");
        }
        rig.set_tier(A, TierMode::Good);
        rig.run_for(Duration::from_millis(1));
        assert_eq!((hits(&mut rig, A, "default", 0..9), hits(&mut rig, A, "orders", 0..9)), (9, 9));
    }
}

#[test]
fn an_owner_without_the_key_does_not_take_the_slow_disks_of_the_others_for_a_miss() {
    let mut rig = rig_with(3, TIER);
    rig.set_exchanges(false);
    assert_written(&rig.call(A, &include("set", &"m".repeat(600)).w(3)));
    // The key of a shard's last intent stays in memory.
    assert_written(&rig.call(A, &include("last", "m").w(3)));
    fill(&mut rig, "default", 0..KEYS / 2);
    rig.run_for(Duration::from_secs(6));
    let key_of = |node| (0..KEYS).find(|key| rig.owners(&get(*key))[0] == node).unwrap();
    let decider = rig.owners(&Call::get("set"))[0];
    let key = key_of(decider);
    rig.wipe(decider, ReplicaState::Ready);
    rig.run_for(Duration::from_secs(6));
    [A, B, C].into_iter().for_each(|node| rig.set_tier(node, TierMode::Stalled));
    for call in [put(key).when(Condition::IfAbsent), include("set", "new"), Call::get(key.to_be_bytes())] {
        let refused = rig.call(decider, &call);
        assert!(matches!(refused.status, Status::Overloaded { .. }) && !refused.maybe_applied, "{call:?}: {refused:?}");
    }
    assert_eq!(rig.call(decider, &get(key)).status, Status::NotFound, "a cache read may miss");
    [A, B, C].into_iter().for_each(|node| rig.set_tier(node, TierMode::Good));
    rig.run_for(Duration::from_secs(2));
    assert_eq!(rig.call(decider, &put(key).when(Condition::IfAbsent)).status, Status::Conflict);
}

#[test]
fn a_read_asks_every_owner_before_it_gives_up_on_a_cold_value() {
    let mut rig = rig_with(3, TIER);
    fill(&mut rig, "default", 0..KEYS / 2);
    [A, B].into_iter().for_each(|node| rig.set_tier(node, TierMode::Stalled));
    for key in 0..6u32 {
        assert_eq!(rig.call(A, &Call::get(key.to_be_bytes()).r(1)).value, Some(value(key)));
    }
}

#[test]
fn reads_beyond_the_memory_for_loads_wait_for_their_turn() {
    let mut rig = rig_with(1, TIER);
    let value = |key: u32| vec![key.to_le_bytes()[0]; 20_000];
    for key in 0..200u32 {
        assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), value(key))));
        rig.run_for(Duration::from_millis(20));
    }
    let tickets: Vec<_> = (0..100).map(|key| rig.ask(A, &get(key))).collect();
    for (key, ticket) in (0..).zip(tickets) {
        assert!(rig.wait(ticket).value == Some(value(key)), "{key}");
    }
}

#[test]
fn other_owners_answer_for_a_damaged_disk() {
    for namespace in ["default", "orders"] {
        let mut rig = rig_with(3, TIER);
        fill(&mut rig, namespace, 0..KEYS / 2);
        rig.set_tier(A, TierMode::Damaged);
        assert_eq!(hits(&mut rig, A, namespace, 0..50), 50, "{namespace}");
        assert_eq!(rig.syncing(A) > 0, namespace == "orders", "a copy without ghosts must resync");
    }
}

#[test]
fn a_small_ring_keeps_the_newest_values_and_forgets_the_stubs_of_the_others() {
    let mut rig = rig_with(1, TierConfig { capacity: 1 << 20, ..TIER });
    fill(&mut rig, "default", 0..KEYS);
    rig.run_for(Duration::from_secs(1));
    assert!((800..1_100).contains(&rig.tier_stats(A).cold_entries), "{:?}", rig.tier_stats(A));
    assert_eq!((hits(&mut rig, A, "default", KEYS - 500..KEYS), hits(&mut rig, A, "default", 0..500)), (500, 0));
}

#[test]
fn writes_stay_within_the_budget() {
    let mut rig = rig_with(1, TierConfig { write_per_day: 1 << 20, ..TIER });
    fill(&mut rig, "default", 0..KEYS);
    let stats = rig.tier_stats(A);
    assert!((800 << 10..=1 << 20).contains(&stats.appended_bytes) && stats.demotions_skipped > 0, "{stats:?}");
}

#[test]
fn a_durable_value_stays_in_memory_until_the_store_has_it() {
    let mut rig = rig_with(3, TIER);
    rig.set_disk(C, DiskMode::Full);
    fill(&mut rig, "orders", 0..KEYS / 2);
    assert!(rig.tier_stats(A).demotions > 0);
    assert_eq!(rig.tier_stats(C).demotions, 0);
}
