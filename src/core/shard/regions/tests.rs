//! A shard completes the steps of a retirement only when nothing flushed can return, and keeps no flush mark after it.

use super::ShardHost;
use crate::id::NamespaceId;
use crate::namespace::{Ack, Eviction, Namespace, NamespaceTable};
use crate::region_links::{Host, StepProgress};
use crate::testing::disk::DiskMode;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::requests::mutations::{include, members};
use crate::tests::schedules::{A, B, C, assert_written};
use crate::tier::TierConfig;
use crate::value::{Hlc, flush_marks};
use crate::wire::client::Status;
use crate::wire::peer::PeerMessage;
use std::time::Duration;

const USERS: &str = "users";
const POLL: Duration = Duration::from_millis(200);

fn rig_with(nodes: u8, ack: Ack, config: RigConfig) -> Rig {
    let (n, r, w) = (nodes, nodes / 2 + 1, nodes / 2 + 1);
    let namespaces = vec![Namespace { n, r, w, ack, eviction: Eviction::None, ..Namespace::new(USERS) }];
    Rig::new(RigConfig { nodes: nodes.into(), n, disks: nodes.into(), namespaces, ..config })
}

fn flush(rig: &mut Rig, nodes: &[usize]) {
    rig.empty(nodes, |table, mark| assert!(table.flush(USERS, mark).is_ok()));
    rig.run_for(POLL);
}

/// Changes the table on all nodes, as the control plane does. `change` also gets a current clock reading.
fn tell_all(rig: &mut Rig, change: impl FnOnce(&mut NamespaceTable, NamespaceId, Hlc)) {
    rig.empty(&(0..rig.nodes()).collect::<Vec<_>>(), |table, now| change(table, NamespaceId::of(USERS), now));
}

fn begin(rig: &mut Rig) {
    tell_all(rig, |table, id, _| assert!(table.begin_retirement(id, table.mark(id), Hlc(0))));
}

/// Whether a node completes the running step within `seconds`.
fn completes(rig: &mut Rig, node: usize, seconds: u32) -> bool {
    let id = NamespaceId::of(USERS);
    let step = rig.namespaces().retirement(id).and_then(|it| it.running()).unwrap();
    let (mut progress, mut is_done) = (StepProgress::new(step, rig.now_at(node).mono), false);
    (0..5 * seconds).any(|_| {
        rig.run_for(POLL);
        rig.input(node, b"poll", |shard, now, out| {
            shard.cx.observe(now);
            is_done =
                ShardHost { cx: &mut shard.cx, coordinator: &shard.coordinator, out }.has_completed(id, &mut progress);
        });
        is_done
    })
}

/// Runs both steps of a retirement that has begun.
fn retire(rig: &mut Rig) {
    for _ in 0..2 {
        assert!((0..rig.nodes()).all(|node| completes(rig, node, 60)));
        tell_all(rig, |table, id, now| table.retirement_mut(id).unwrap().advance(now));
    }
}

#[test]
fn a_node_that_has_lost_the_removal_of_a_flushed_record_completes_only_after_a_restart() {
    let mut rig = rig_with(1, Ack::Log, RigConfig::default());
    assert_written(&rig.call(A, &Call::put("old", "flushed").within(USERS)));
    rig.set_disk(A, DiskMode::Full);
    flush(&mut rig, &[A]);
    rig.set_disk(A, DiskMode::Good);
    begin(&mut rig);
    assert!(!completes(&mut rig, A, 5));
    rig.kill(A);
    rig.restart_complete(A, Ack::Log);
    retire(&mut rig);

    rig.kill(A);
    rig.disk(A).lose_power(0);
    rig.restart_complete(A, Ack::Log);
    assert_eq!(rig.stats(A).entries, 0);
}

#[test]
fn a_write_from_before_the_flush_that_arrives_after_the_retirement_is_rejected() {
    let mut rig = rig_with(3, Ack::Mem, RigConfig::default());
    rig.set_fate(
        |_, to, it| if to == C && matches!(it, PeerMessage::Replicate { .. }) { Fate::Hold } else { Fate::Deliver },
    );
    assert_written(&rig.call(A, &Call::put("old", "flushed").within(USERS)));
    rig.clear_fate();
    flush(&mut rig, &[A, B, C]);
    begin(&mut rig);
    retire(&mut rig);
    assert!(rig.held() > 0);
    rig.release();
    rig.run_for(POLL);
    assert_eq!(rig.call(C, &Call::get("old").within(USERS).r(3)).status, Status::NotFound);
}

#[test]
fn the_flushed_elements_of_a_value_that_a_cut_off_node_has_edited_stay_gone() {
    let mut rig = rig_with(3, Ack::Mem, RigConfig::default());
    assert_written(&rig.call(A, &include("set", "flushed").within(USERS).w(3)));
    let owners = rig.owners(&Call::get("set").within(USERS));
    let (alone, others) = (owners[2], &owners[..2]);
    let believe_down = |rig: &mut Rig, down| {
        others.iter().for_each(|other| {
            [(alone, *other), (*other, alone)].into_iter().for_each(|(a, b)| rig.believe_down(a, b, down))
        });
    };
    others.iter().for_each(|other| rig.cut(alone, *other));
    believe_down(&mut rig, true);
    flush(&mut rig, others);
    rig.run_for(Duration::from_secs(2));
    assert_written(&rig.call(alone, &include("set", "later").within(USERS).r(1).w(1)));
    rig.heal();
    believe_down(&mut rig, false);
    begin(&mut rig);
    retire(&mut rig);
    assert_eq!(members(&rig.call(A, &Call::get("set").within(USERS).r(3))), ["later".to_owned()].into());
}

#[test]
fn no_value_keeps_a_retired_flush_mark_in_memory_in_the_tier_or_after_a_restart() {
    let tier = TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 };
    let mut rig = rig_with(1, Ack::Log, RigConfig { memory: 1 << 20, tier: Some(tier), ..RigConfig::default() });
    flush(&mut rig, &[A]);
    let keys: Vec<String> = (0..1_500).map(|key| format!("set-{key}")).collect();
    for key in &keys {
        assert_written(&rig.call(A, &include(key, &"m".repeat(1_000)).within(USERS)));
    }
    for member in 0..30 {
        assert_written(&rig.call(A, &include("large", &format!("{member:01000}")).within(USERS)));
    }
    let marked = |rig: &mut Rig| {
        let is_marked = |key: &&str| {
            let value = rig.call(A, &Call::get(key).within(USERS)).value.unwrap();
            flush_marks::without(&value, |_| true).is_some()
        };
        keys.iter().rev().map(String::as_str).chain(["large"]).filter(is_marked).count()
    };
    assert_eq!(marked(&mut rig), keys.len() + 1);
    begin(&mut rig);
    retire(&mut rig);
    assert_eq!(marked(&mut rig), 0);
    rig.kill(A);
    rig.restart_complete(A, Ack::Log);
    assert_eq!(marked(&mut rig), 0);
}
