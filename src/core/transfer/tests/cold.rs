//! Joins and resyncs from nodes whose values are mostly on the disk.

use super::rates::{set_rate, time_to_fill};
use crate::namespace::{Ack, Eviction, Namespace};
use crate::testing::{Call, Fate, Rig, RigConfig, tier::TierMode};
use crate::tests::schedules::{A, B, C, assert_written};
use crate::tests::transitions::found;
use crate::tier::TierConfig;
use crate::wire::anti_entropy::Exchange;
use crate::wire::peer::{PeerMessage, ReplicaState};
use std::time::Duration;

const TIER: TierConfig = TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 };
const MEMORY: u64 = 4 << 20;
const VALUE_BYTES: u32 = 4_096;
/// Keys with ten times the memory, and with twice the memory.
const MANY: u32 = 10_240;
const FEW: u32 = 2_048;

fn value(key: u32) -> Vec<u8> {
    key.to_be_bytes().repeat(VALUE_BYTES as usize / 4)
}

/// A rig whose `owners` all hold `keys` entries of a namespace.
fn filled(owners: &[usize], namespace: &str, keys: u32) -> Rig {
    let n = u8::try_from(owners.len()).unwrap();
    let orders = Namespace { n, r: 1, w: n, eviction: Eviction::None, ack: Ack::Log, ..Namespace::new("orders") };
    let (memory, tier, namespaces) = (MEMORY, Some(TIER), vec![orders]);
    let mut rig = Rig::new(RigConfig { n, memory, partitions: 4, disks: 3, tier, namespaces, ..RigConfig::default() });
    found(&mut rig, owners);
    for key in 0..keys {
        assert_written(&rig.call(A, &Call::put(key.to_be_bytes(), value(key)).within(namespace)));
        rig.run_for(Duration::from_micros(200));
    }
    rig.run_for(Duration::from_secs(2));
    let stats = rig.tier_stats(A);
    assert!(stats.cold_entries > u64::from(keys) / 2 && rig.stats(A).evictions == 0, "{stats:?}");
    rig
}

/// The number of keys whose values `node` has, after all other nodes have died.
fn hits_alone(rig: &mut Rig, node: usize, namespace: &str, keys: u32) -> u32 {
    for other in [A, B, C].into_iter().filter(|other| *other != node) {
        rig.kill(other);
        rig.all_believe_down(other, true);
    }
    let is_hit = |key: &u32| {
        let found = rig.call(node, &Call::get(key.to_be_bytes()).within(namespace).r(1)).value;
        assert!(found.as_ref().is_none_or(|found| *found == value(*key)), "{key}: {found:?}");
        found.is_some()
    };
    u32::try_from((0..keys).filter(is_hit).count()).unwrap()
}

fn end_transition(rig: &mut Rig) {
    rig.wait_until_moved();
    rig.flip();
    rig.run_for(Duration::from_secs(1));
    rig.retire();
}

/// The time that `MANY` entries take at `rate`.
fn due(rate: u64) -> Duration {
    Duration::from_micros(u64::from(MANY * VALUE_BYTES) * 1_000_000 / rate)
}

#[test]
fn a_join_moves_every_cold_value_at_the_rate_and_promotes_none() {
    for namespace in ["default", "orders"] {
        let mut rig = filled(&[A], namespace, MANY);
        let before = rig.tier_stats(A);
        set_rate(&mut rig, B, 64 << 20);
        rig.begin_transition(&[B]);
        rig.begin_moving();
        let took = time_to_fill(&mut rig, B, MANY.into());
        assert!(took < due(64 << 20) * 5 / 4, "{namespace}: {took:?}");
        let after = rig.tier_stats(A);
        assert!(after.loads <= MANY.into() && after.cold_entries >= before.cold_entries, "{after:?}");
        assert_eq!(rig.nodes[A].shard.as_ref().unwrap().part_sender().hash_lists().reads, 4);
        end_transition(&mut rig);
        assert_eq!(hits_alone(&mut rig, B, namespace, MANY), MANY, "{namespace}");
    }
}

#[test]
fn a_resync_loads_ahead_whether_the_entries_are_requested_or_sent_unasked() {
    for initiator in [A, B] {
        let mut rig = filled(&[A, B], "default", MANY);
        rig.set_fate(move |from, _, message| match message {
            PeerMessage::Exchange { exchange: Exchange::Roots { .. }, .. } if from != initiator => Fate::Drop,
            _ => Fate::Deliver,
        });
        rig.wipe(B, ReplicaState::Syncing);
        set_rate(&mut rig, initiator, 1 << 30);
        let took = time_to_fill(&mut rig, B, MANY.into());
        // A load of the rig takes 100 µs.
        assert!(took < Duration::from_micros(100) * MANY / 2, "{took:?}");
        assert!(rig.tier_stats(A).loads <= MANY.into(), "{:?}", rig.tier_stats(A));
        rig.clear_fate();
        rig.run_for(Duration::from_secs(5));
        assert_eq!(rig.syncing(B), 0);
        rig.set_state(B, ReplicaState::Ready);
        // At this rate the write buffer of the receiver overflows.
        let skipped = u32::try_from(rig.tier_stats(B).demotions_skipped).unwrap();
        assert!(skipped <= MANY / 20, "{skipped}");
        assert_eq!(hits_alone(&mut rig, B, "default", MANY), MANY - skipped);
    }
}

#[test]
fn a_join_takes_the_values_from_an_owner_with_a_good_disk() {
    for bad in [A, B] {
        let mut rig = filled(&[A, B], "default", FEW);
        rig.set_tier(bad, TierMode::Stalled);
        rig.transition(&[C]);
        assert_eq!(hits_alone(&mut rig, C, "default", FEW), FEW);
    }
}

#[test]
fn a_damaged_disk_of_the_only_owner_costs_hits_and_does_not_block_a_join() {
    let mut rig = filled(&[A], "default", FEW);
    rig.set_tier(A, TierMode::Damaged);
    rig.transition(&[B]);
    let stats = rig.stats(B);
    assert_eq!(stats.entries + stats.ghosts, FEW.into());
    assert!((1..FEW / 2).contains(&hits_alone(&mut rig, B, "default", FEW)));
}

#[test]
fn a_join_waits_for_values_that_cannot_be_read_now() {
    for (namespace, mode) in
        [("orders", TierMode::Failing), ("default", TierMode::Failing), ("default", TierMode::Stalled)]
    {
        let mut rig = filled(&[A], namespace, FEW);
        rig.set_tier(A, mode);
        rig.begin_transition(&[B]);
        rig.begin_moving();
        rig.run_for(Duration::from_secs(40));
        assert!(!rig.is_moved(), "{namespace} {mode:?}");
        rig.set_tier(A, TierMode::Good);
        end_transition(&mut rig);
        assert_eq!(hits_alone(&mut rig, B, namespace, FEW), FEW, "{namespace} {mode:?}");
    }
}

#[test]
fn a_copy_keeps_syncing_until_the_cold_values_of_its_peer_can_be_read() {
    let mut rig = filled(&[A, B], "default", FEW);
    rig.set_tier(A, TierMode::Failing);
    rig.wipe(B, ReplicaState::Syncing);
    rig.run_for(Duration::from_secs(20));
    assert_eq!(rig.syncing(B), 4);
    rig.set_tier(A, TierMode::Good);
    rig.run_for(Duration::from_secs(80));
    assert_eq!((rig.syncing(B), rig.stats(B).entries), (0, FEW.into()));
}
