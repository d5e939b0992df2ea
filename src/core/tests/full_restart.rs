//! A shard keeps its memory limit while it restores a store that fills its memory. The rig checks the limit after each
//! input.

use super::schedules::A;
use crate::namespace::{Ack, Eviction, Namespace};
use crate::testing::disk::{Disk, DiskMode};
use crate::testing::{Call, Rig, RigConfig};
use crate::wire::client::Status;
use std::time::Duration;

/// Writes up to `keys` values, and returns how many were taken.
fn fill(rig: &mut Rig, namespace: &str, keys: u32, size: usize) -> usize {
    let put = |key: &u32| Call::put(format!("{key:020}"), vec![7; size]).within(namespace);
    (0..keys).take_while(|key| rig.call(A, &put(key)).status == Status::Ok).count()
}

#[test]
fn the_removals_of_void_records_fit_beside_a_full_memory() {
    let durable = |name, eviction| Namespace { n: 1, r: 1, w: 1, ack: Ack::Log, eviction, ..Namespace::new(name) };
    let namespaces =
        vec![durable("kept", Eviction::None), durable("cache", Eviction::On), durable("old", Eviction::None)];
    let config = RigConfig { nodes: 1, n: 1, disks: 1, memory: 1 << 20, partitions: 64, ..RigConfig::default() };
    let mut rig = Rig::new(RigConfig { namespaces, ..config });
    assert_eq!(fill(&mut rig, "old", 700, 1), 700);
    // The disk loses the removals of the flush.
    rig.set_disk(A, DiskMode::Full);
    rig.empty(&[A], |table, mark| assert!(table.flush("old", mark).is_ok()));
    rig.run_for(Duration::from_secs(1));
    rig.set_disk(A, DiskMode::Good);
    rig.run_for(Duration::from_secs(2));
    let kept = fill(&mut rig, "kept", u32::MAX, 3_000);
    fill(&mut rig, "cache", 100, 10);
    let content = rig.disk(A).content();
    // Each size leaves another remainder beside the last segment.
    for kib in 645..=680 {
        rig.kill(A);
        *rig.disk(A) = Disk::of(content.clone());
        rig.set_memory(kib << 10);
        assert!(rig.restart_from_disk(A) > 0, "{kib} KiB hold the whole store");
        rig.run_for(Duration::from_millis(300));
        assert!(rig.disk(A).content().len() >= kept, "records that did not fit stay in the store");
    }
}
