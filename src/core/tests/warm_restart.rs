//! Restarts with an SSD tier: cold values are not fetched again, and a store may be larger than memory
//! (tier/README.md).

use super::schedules::{A, B, C, assert_written};
use crate::{
    namespace::{Ack, Eviction, Namespace},
    testing::{Call, Fate, Rig, RigConfig, tier::TierMode},
    tier::{TierConfig, directory::Directory},
    value::{Kind, Mutation, MutationOp, Pairs, PutCondition},
    wire::{
        anti_entropy::Exchange,
        client::{Status, Ttl},
        peer::{PeerMessage, ReplicaState},
    },
};
use std::{cell::Cell, ops::Range, rc::Rc, time::Duration};

const MEMORY: u64 = 512 << 10;
const TIER: TierConfig = TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 };
/// Keys with six times the memory.
const KEYS: u32 = 1_536;
const VALUE_BYTES: u64 = 2_048;

fn config(nodes: u8) -> RigConfig {
    let named =
        |name| Namespace { n: nodes, r: nodes / 2 + 1, w: nodes / 2 + 1, ack: Ack::Log, ..Namespace::new(name) };
    let namespaces = vec![
        named("logged"),
        Namespace { eviction: Eviction::None, ..named("orders") },
        Namespace { eviction: Eviction::None, memory_max: Some(1 << 20), ..named("limited") },
    ];
    let (n, nodes) = (nodes, usize::from(nodes));
    RigConfig { nodes, n, memory: MEMORY, disks: nodes, tier: Some(TIER), namespaces, ..RigConfig::default() }
}

fn value(key: u32) -> Vec<u8> {
    key.to_be_bytes().repeat(512)
}

fn get(key: u32) -> Call {
    Call::get(key.to_be_bytes())
}

fn fill(rig: &mut Rig, namespace: &str, keys: Range<u32>) {
    for key in keys {
        let put = Call::put(key.to_be_bytes(), value(key)).within(namespace);
        assert_written(&rig.call(A, &if key % 2 == 0 { put.ttl(Ttl::Millis(3_600_000)) } else { put }));
        rig.run_for(Duration::from_millis(2));
    }
}

/// Three nodes whose directories list all their cold values.
fn filled() -> Rig {
    let mut rig = Rig::new(config(3));
    fill(&mut rig, "default", 0..KEYS);
    rig.run_for(Duration::from_secs(3));
    rig
}

/// Restarts killed nodes, and runs until they have resynced. Returns the bytes of all messages that the first one got.
fn resync(rig: &mut Rig, nodes: &[usize]) -> u64 {
    let (bytes, first) = (Rc::new(Cell::new(0)), nodes[0]);
    let counted = Rc::clone(&bytes);
    rig.set_fate(move |_, to, message| {
        let mut frame = bytes::BytesMut::new();
        message.encode(&mut frame);
        counted.set(counted.get() + if to == first { frame.len() as u64 } else { 0 });
        Fate::Deliver
    });
    for node in nodes {
        assert_eq!(rig.restart_from_disk(*node), 0);
    }
    finish_resync(rig, nodes);
    rig.clear_fate();
    bytes.get()
}

fn finish_resync(rig: &mut Rig, nodes: &[usize]) {
    let limit = rig.now() + Duration::from_secs(60);
    while nodes.iter().any(|node| rig.syncing(*node) > 0) {
        assert!(rig.step(limit), "the resync does not end");
    }
    nodes.iter().for_each(|node| rig.set_state(*node, ReplicaState::Ready));
}

/// The value in the copy of `node` alone.
fn own_value(rig: &mut Rig, node: usize, key: u32) -> Option<Vec<u8>> {
    let read = rig.call(node, &Call::vote(key.to_be_bytes(), rig.layout.name(), false));
    assert!(matches!(read.status, Status::Ok | Status::NotFound), "{key}: {read:?}");
    read.value.filter(|_| read.status == Status::Ok)
}

fn assert_holds(rig: &mut Rig, node: usize, keys: Range<u32>) {
    for key in keys {
        assert!(own_value(rig, node, key) == Some(value(key)), "node {node} lacks key {key}");
    }
}

fn assert_warm(fetched: u64) {
    let held = u64::from(KEYS) * VALUE_BYTES;
    assert!(fetched * 5 <= held, "{fetched} of {held} bytes were fetched");
}

#[test]
fn a_restart_fetches_at_most_a_fifth_of_the_data_and_so_does_the_next() {
    let mut rig = filled();
    let stats = rig.tier_stats(C);
    assert!(stats.appended_bytes * 10 <= stats.demoted_bytes * 11, "{stats:?}");
    for _ in 0..2 {
        rig.kill(C);
        assert_warm(resync(&mut rig, &[C]));
        assert!(rig.tier_stats(C).restored >= stats.cold_entries);
        rig.run_for(Duration::from_secs(2));
        assert!(rig.nodes[C].shard.as_ref().unwrap().context().hidden.is_empty());
    }
    assert_holds(&mut rig, C, 0..KEYS);
}

#[test]
fn peers_that_compare_first_send_no_cold_values_and_confirm_no_stub() {
    let mut rig = filled();
    rig.kill(C);
    // Only the comparisons of the peers get past their roots.
    rig.set_fate(|from, _, message| match message {
        PeerMessage::Exchange { exchange: Exchange::Leaves { .. }, .. } if from == C => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.restart_from_disk(C);
    rig.run_for(Duration::from_secs(25));
    assert!(rig.stats(A).trees_compared > 0 && rig.syncing(C) > 0);
    assert_warm(rig.stats(A).repair_bytes + rig.stats(B).repair_bytes);
    assert!(rig.tier_stats(C).restored == 0 && rig.stats(C).entries < u64::from(KEYS) / 5);
    rig.clear_fate();
    finish_resync(&mut rig, &[C]);
    assert_holds(&mut rig, C, 0..KEYS);
}

#[test]
fn values_that_were_deleted_or_overwritten_while_the_node_was_down_do_not_return() {
    let mut rig = filled();
    assert_written(&rig.call(A, &Call::delete(0u32.to_be_bytes())));
    rig.run_for(Duration::from_secs(1));
    rig.kill(C);
    rig.all_believe_down(C, true);
    assert_written(&rig.call(A, &Call::delete(1u32.to_be_bytes())));
    assert_written(&rig.call(A, &Call::put(2u32.to_be_bytes(), "new")));
    // No hint is left.
    for node in [A, B] {
        rig.nodes[node].shard.as_mut().unwrap().context_mut().hints = crate::hints::HintStore::new(MEMORY / 16);
    }
    rig.all_believe_down(C, false);
    assert_warm(resync(&mut rig, &[C]));
    assert_eq!([0, 1, 2].map(|key| own_value(&mut rig, C, key)), [None, None, Some(b"new".to_vec())]);
    assert_holds(&mut rig, C, 3..100);
}

#[test]
fn a_value_that_no_peer_lists_does_not_return() {
    let mut rig = filled();
    rig.kill(C);
    rig.empty(&[A, B], |table, mark| table.flush("default", mark).map(drop).unwrap());
    rig.run_for(Duration::from_secs(1));
    // The restarted node does not know of the flush, so only the peers' lists can keep its values out.
    resync(&mut rig, &[C]);
    assert_eq!((rig.stats(C).entries, rig.tier_stats(C).restored), (0, 0));
}

#[test]
fn after_a_crash_of_two_nodes_they_fetch_only_the_values_that_their_disks_missed() {
    let mut rig = filled();
    rig.set_tier(C, TierMode::Stalled);
    fill(&mut rig, "default", KEYS..KEYS + 20);
    rig.kill(B);
    rig.kill(C);
    assert_warm(resync(&mut rig, &[C, B]));
    rig.run_for(Duration::from_secs(12));
    assert_holds(&mut rig, C, 0..KEYS + 20);
}

#[test]
fn a_damaged_directory_ends_the_chain_and_peers_send_the_older_values() {
    let mut rig = filled();
    rig.kill(C);
    let is_directory = |(position, record): &(&u64, &mut Vec<u8>)| {
        Directory::read(record).is_some_and(|directory| directory.place.position == **position)
    };
    let mut directories: Vec<_> = rig.ring_records(C).iter_mut().filter(is_directory).collect();
    let count = directories.len();
    // A key is wrong in the newer half, and the middle one is cut off.
    *directories[count * 3 / 4].1.last_mut().unwrap() ^= 0x80;
    directories[count / 2].1.pop();
    resync(&mut rig, &[C]);
    assert!((1..u64::from(KEYS) / 2).contains(&rig.tier_stats(C).restored));
    rig.run_for(Duration::from_secs(12));
    // The values of a few partitions arrive at once, which is more than the write buffer of so small a shard takes.
    let (stats, skipped) = (rig.stats(C), rig.tier_stats(C).demotions_skipped);
    assert!(stats.entries + stats.ghosts == KEYS.into() && skipped * 20 <= KEYS.into(), "{stats:?}");
    let held = (0..KEYS).filter(|key| own_value(&mut rig, C, *key) == Some(value(*key))).count();
    assert_eq!(held as u64, u64::from(KEYS) - skipped);
}

fn assert_restores(rig: &mut Rig, namespace: &str, keys: Range<u32>) {
    rig.run_for(Duration::from_secs(1));
    rig.kill(A);
    resync(rig, &[A]);
    for key in keys {
        assert!(rig.call(A, &get(key).within(namespace)).value == Some(value(key)), "{namespace} lacks key {key}");
    }
    assert_eq!(rig.stats(A).restore_errors, 0);
}

#[test]
fn a_store_of_six_times_the_memory_restores_whole() {
    for namespace in ["logged", "orders"] {
        let mut rig = Rig::new(config(1));
        let change = MutationOp::Put { pairs: Pairs::one(&[1; 600], b""), only: PutCondition::default() };
        let add = Call::mutate("set", &Mutation { kind: Kind::Set, change }).within(namespace);
        let (added, not_added) = (rig.call(A, &add).value, rig.call(A, &add).value);
        assert_ne!(added, not_added);
        fill(&mut rig, namespace, 0..KEYS);
        assert_written(&rig.call(A, &Call::delete(0u32.to_be_bytes()).within(namespace)));
        assert_restores(&mut rig, namespace, 1..KEYS);
        assert_eq!(rig.call(A, &get(0).within(namespace)).status, Status::NotFound);
        assert_eq!(rig.call(A, &add).value, not_added, "the set still has its member");
        // The first restart has left all records in the store.
        assert_restores(&mut rig, namespace, 1..KEYS);
    }
}

#[test]
fn a_store_that_fits_restores_into_memory_unless_a_quota_may_be_too_small() {
    let mut rig = Rig::new(RigConfig { memory: 8 << 20, ..config(1) });
    fill(&mut rig, "orders", 0..40);
    fill(&mut rig, "limited", 0..400);
    assert_restores(&mut rig, "orders", 0..40);
    assert_eq!((rig.tier_stats(A).cold_entries, rig.tier_stats(A).loads), (400, 0));
    fill(&mut rig, "limited", 400..800);
    assert_restores(&mut rig, "limited", 0..800);
}
