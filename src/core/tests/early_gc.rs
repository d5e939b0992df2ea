//! Garbage of namespaces without eviction goes early, deleted data stays gone, and live data still reaches every owner.

use super::requests::mutations::{answered, edit, members, push};
use super::schedules::{A, B, C, MILLI, assert_written};
use super::transactions::sender::{Sender, assert_committed};
use crate::id::NodeId;
use crate::namespace::{Ack, Eviction, Namespace};
use crate::testing::rig::node_id;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::value::{End, Kind, ListChange, MutationOp};
use crate::wire::anti_entropy::Exchange;
use crate::wire::client::{Status, Ttl};
use crate::wire::peer::{PeerMessage, ReplicaState, ReplicationKind};
use std::time::Duration;

const KEPT: &str = "kept";
/// Garbage is collected within this time, if it may be.
const COLLECTED: Duration = Duration::from_secs(5);
/// Owners have compared and repaired their copies within this time.
const REPAIRED: Duration = Duration::from_secs(90);

fn kept(ack: Ack) -> Namespace {
    Namespace { eviction: Eviction::None, ack, ..Namespace::new(KEPT) }
}

/// Nodes that collect any garbage early.
fn eager(nodes: usize, ack: Ack) -> Rig {
    let disks = if ack.is_durable() { nodes } else { 0 };
    let mut rig = Rig::new(RigConfig { nodes, disks, namespaces: vec![kept(ack)], ..RigConfig::default() });
    rig.nodes.iter_mut().for_each(|node| node.shard.as_mut().unwrap().set_garbage_max(0));
    rig.run_for(Duration::from_secs(6));
    rig
}

fn put(key: &str) -> Call {
    Call::put(key, "value").within(KEPT)
}

fn delete(key: &str) -> Call {
    Call::delete(key).within(KEPT)
}

fn pop(key: &str) -> Call {
    edit(key, Kind::List, MutationOp::List(ListChange::Pop { end: End::First, count: 1 })).within(KEPT)
}

fn entries(rig: &Rig) -> Vec<u64> {
    (0..rig.nodes()).filter(|node| rig.is_running(*node)).map(|node| rig.stats(node).entries).collect()
}

/// Creates and empties 1,000 lists a second, with keys of 64 bytes. Returns the most memory that a node used.
fn run_queue(config: RigConfig, seconds: u64) -> u64 {
    let mut rig = Rig::new(config);
    rig.run_for(Duration::from_secs(6));
    let mut peak = 0;
    for list in 0..seconds * 1_000 {
        let (key, next) = (format!("reply:{list:058}"), rig.now() + MILLI);
        let node = rig.owners(&pop(&key))[0];
        answered(&rig.call(node, &push(&key, "ok").within(KEPT)));
        answered(&rig.call(node, &pop(&key)));
        // All calls are answered, and their replies would fill the test's memory.
        rig.asked.clear();
        rig.run_for(next.since(rig.now()));
        peak = peak.max(rig.stats(node).memory_bytes);
    }
    assert!((0..rig.nodes()).all(|node| rig.stats(node).out_of_memory == 0));
    peak
}

/// The short variant has a thirtieth of the memory. `MESHWORK_LONG=1` runs the 30 minutes in 64 MiB.
#[test]
fn a_queue_that_creates_and_empties_lists_keeps_running() {
    let is_long = std::env::var_os("MESHWORK_LONG").is_some();
    let (memory, partitions, seconds) = if is_long { (64 << 20, 1_024, 1_800) } else { (2 << 20, 16, 15) };
    for (nodes, ack) in [(1, Ack::Mem), (3, Ack::Mem), (3, Ack::Log)] {
        let disks = if ack.is_durable() { nodes } else { 0 };
        let latency = (MILLI / 20, MILLI / 10);
        let namespaces = vec![kept(ack)];
        let config = RigConfig { nodes, disks, memory, partitions, latency, namespaces, ..RigConfig::default() };
        let peak = run_queue(config, seconds);
        println!("{nodes} nodes, {ack:?}: at most {} KiB in {seconds} s", peak >> 10);
        assert!(peak < memory / 2, "{nodes} nodes, {ack:?}: {peak} bytes");
    }
}

#[test]
fn emptied_lists_do_not_fill_a_memory_max() {
    let namespaces = vec![Namespace { memory_max: Some(1 << 20), ..kept(Ack::Mem) }];
    run_queue(RigConfig { nodes: 1, memory: 64 << 20, namespaces, ..RigConfig::default() }, 8);
}

/// A tombstone, an emptied list, an expired string and an expired list.
fn make_garbage(rig: &mut Rig) {
    assert_written(&rig.call(A, &delete("missing")));
    answered(&rig.call(A, &push("emptied", "job").within(KEPT)));
    answered(&rig.call(A, &pop("emptied")));
    assert_written(&rig.call(A, &put("string").ttl(Ttl::Millis(100))));
    answered(&rig.call(A, &push("list", "job").within(KEPT)));
    assert_written(&rig.call(A, &Call::touch("list", Ttl::Millis(100)).within(KEPT)));
}

#[test]
fn garbage_stays_while_an_owner_is_down_cut_off_or_syncing() {
    type Change = fn(&mut Rig);
    fn set_down(rig: &mut Rig, is_down: bool) {
        rig.all_believe_down(C, is_down);
        rig.believe_down(C, A, is_down);
    }
    let faults: [(Change, Change); 3] = [
        (|rig| set_down(rig, true), |rig| set_down(rig, false)),
        (|rig| [A, B].into_iter().for_each(|node| rig.cut(node, C)), Rig::heal),
        (
            |rig| {
                rig.set_fate(|_, _, message| match message {
                    PeerMessage::Exchange { exchange: Exchange::Roots { .. }, .. } => Fate::Drop,
                    _ => Fate::Deliver,
                });
                rig.set_state(C, ReplicaState::Syncing);
            },
            Rig::clear_fate,
        ),
    ];
    for (begin, end) in faults {
        let mut rig = eager(3, Ack::Mem);
        make_garbage(&mut rig);
        begin(&mut rig);
        rig.run_for(4 * COLLECTED);
        assert_eq!(entries(&rig), [4; 3]);
        end(&mut rig);
        rig.run_for(4 * COLLECTED);
        assert_eq!(entries(&rig), [0; 3]);
    }
}

/// Otherwise the handback of a removed node would bring back deleted values.
#[test]
fn garbage_stays_while_a_removed_member_is_awaited() {
    let mut rig = eager(3, Ack::Mem);
    let await_members = |rig: &mut Rig, awaited: &[NodeId]| {
        rig.absences.iter_mut().for_each(|absence| absence.awaited = awaited.to_vec());
        rig.publish();
    };
    await_members(&mut rig, &[node_id(9)]);
    make_garbage(&mut rig);
    rig.run_for(4 * COLLECTED);
    assert_eq!(entries(&rig), [4; 3]);
    await_members(&mut rig, &[]);
    rig.run_for(4 * COLLECTED);
    assert_eq!(entries(&rig), [0; 3]);
}

/// A snapshot of a disk from before the garbage would otherwise pass for current, and bring back its values.
#[test]
fn garbage_on_a_disk_stays_until_all_members_know_a_later_life_stamp() {
    let mut rig = eager(3, Ack::Log);
    let spread_stamp = |rig: &mut Rig| {
        rig.life = crate::value::Hlc::at(rig.wall(A));
        rig.publish();
    };
    spread_stamp(&mut rig);
    make_garbage(&mut rig);
    rig.run_for(4 * COLLECTED);
    assert_eq!((entries(&rig), rig.stats(A).shards_awaiting_stamp), (vec![4; 3], 1));
    for _ in 0..20 {
        spread_stamp(&mut rig);
        rig.run_for(COLLECTED / 5);
    }
    assert_eq!(entries(&rig), [0; 3]);
}

/// Holds back the writes to `node` that `send` causes.
fn delay_writes(rig: &mut Rig, node: usize, send: impl FnOnce(&mut Rig)) {
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicate { .. } if to == node => Fate::Hold,
        _ => Fate::Deliver,
    });
    send(rig);
    rig.clear_fate();
    assert!(rig.held() > 0);
}

#[test]
fn late_writes_and_edits_stay_gone() {
    let mut rig = eager(3, Ack::Mem);
    let late = rig.owners(&pop("reused"))[2];
    let node = rig.owners(&pop("reused"))[0];
    delay_writes(&mut rig, late, |rig| {
        assert_written(&rig.call(node, &put("deleted")));
        answered(&rig.call(node, &push("reused", "done").within(KEPT)));
    });
    assert_written(&rig.call(node, &delete("deleted")));
    answered(&rig.call(node, &pop("reused")));
    rig.run_for(5 * COLLECTED);
    assert_eq!(entries(&rig), [0; 3]);
    answered(&rig.call(node, &push("reused", "new").within(KEPT)));
    rig.release();
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig), [1; 3]);
    assert_eq!(members(&rig.call(late, &Call::get("reused").within(KEPT).r(3))), ["new".to_owned()].into());
}

#[test]
fn a_late_repair_stays_gone_also_after_a_restart_from_disk() {
    for restarts in [false, true] {
        let mut rig = eager(3, Ack::Log);
        assert_written(&rig.call(A, &put("key")));
        rig.run_for(MILLI * 10);
        rig.kill(C);
        rig.restart(C, ReplicaState::Syncing);
        delay_writes(&mut rig, C, |rig| rig.run_for(MILLI * 600));
        rig.run_for(COLLECTED);
        assert_written(&rig.call(A, &delete("key")));
        rig.run_for(2 * COLLECTED);
        assert_eq!(entries(&rig), [0; 3]);
        if restarts {
            rig.kill(C);
            assert_eq!(rig.restart_from_disk(C), 0);
            let life = rig.nodes[C].life;
            rig.held.iter_mut().for_each(|flight| flight.life = life);
        }
        rig.release();
        rig.run_for(REPAIRED);
        assert_eq!(entries(&rig), [0; 3]);
    }
}

#[test]
fn a_power_cut_at_any_moment_brings_no_element_back() {
    for wait in (0..30).map(|step| MILLI * 100 * step) {
        let mut rig = eager(3, Ack::Log);
        answered(&rig.call(A, &push("list", "job").within(KEPT).ttl(Ttl::Millis(600_000))));
        // This syncs the disks.
        assert_written(&rig.call(A, &delete("other")));
        rig.run_for(COLLECTED);
        answered(&rig.call(A, &pop("list")));
        rig.run_for(wait);
        rig.kill(C);
        rig.disk(C).lose_power(0);
        rig.restart_from_disk(C);
        rig.run_for(4 * COLLECTED);
        assert_eq!(rig.call(A, &Call::get("list").within(KEPT).r(3)).status, Status::NotFound, "after {wait:?}");
    }
}

#[test]
fn a_write_that_only_fallbacks_have_reaches_its_owners() {
    let mut rig = eager(5, Ack::Mem);
    let (owners, fallbacks) = (rig.owners(&put("key")), rig.fallbacks(&put("key")));
    let believe_down = |rig: &mut Rig, down| {
        fallbacks.iter().for_each(|who| owners.iter().for_each(|owner| rig.believe_down(*who, *owner, down)));
    };
    believe_down(&mut rig, true);
    assert_written(&rig.call(fallbacks[0], &put("key")));
    rig.run_for(MILLI);
    // Later tombstones, some of them in the same partition.
    let deletes = (0..200).map(|key| delete(&key.to_string()));
    for delete in deletes.filter(|delete| rig.owners(delete) == owners).collect::<Vec<_>>() {
        assert_written(&rig.call(owners[0], &delete));
    }
    rig.run_for(COLLECTED);
    believe_down(&mut rig, false);
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig).iter().sum::<u64>(), 3);
    assert_eq!(rig.call(owners[0], &Call::get("key").within(KEPT)).status, Status::Ok);
}

#[test]
fn a_fallback_keeps_no_hint_from_a_late_write() {
    let mut rig = eager(4, Ack::Mem);
    let (owners, fallback) = (rig.owners(&put("key")), rig.fallbacks(&put("key"))[0]);
    rig.believe_down(owners[0], owners[2], true);
    delay_writes(&mut rig, fallback, |rig| assert_written(&rig.call(owners[0], &put("key"))));
    rig.believe_down(owners[0], owners[2], false);
    assert_written(&rig.call(owners[1], &delete("key")));
    rig.run_for(4 * COLLECTED);
    assert_eq!(entries(&rig), [0; 4]);
    // This owner has no watermark that would refuse the hint.
    rig.wipe(owners[2], ReplicaState::Syncing);
    rig.release();
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig), [0; 4]);
}

#[test]
fn a_late_secondary_part_brings_no_deleted_key_back() {
    let mut rig = eager(5, Ack::Mem);
    let owners = |key: &str| rig.owners(&delete(key)).into_iter().map(|owner| 1 << owner).sum::<u32>();
    let other = (0..).map(|number| format!("b{number}")).find(|key| owners(key) != owners("a")).unwrap();
    let [first, _, late] = rig.owners(&delete("a"))[..] else { panic!("N is 3") };
    let mut sender = Sender::within(&mut rig, first, KEPT);
    ["a", &other].into_iter().for_each(|key| sender.put(&mut rig, key, "value"));
    let mut commit = sender.begin_commit(&rig);
    commit.run_until(&mut rig, "finish");
    rig.set_fate(move |from, to, message| match message {
        PeerMessage::Commit { .. } if to == late => Fate::Drop,
        PeerMessage::Forward { .. } if from == late => Fate::Drop,
        _ => Fate::Deliver,
    });
    assert_committed(commit.finish(&mut rig));
    ["a", &other].into_iter().for_each(|key| assert_written(&rig.call(first, &delete(key))));
    rig.run_for(4 * COLLECTED);
    assert_eq!(rig.nodes[late].shard.as_ref().unwrap().open_transactions(), 1);
    assert_eq!(entries(&rig).iter().sum::<u64>(), 3, "the tombstones of the intent's key stay");
    rig.clear_fate();
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig), [0; 5]);
}

#[test]
fn live_entries_below_the_watermark_reach_owners_that_lack_them() {
    let mut rig = eager(4, Ack::Mem);
    rig.transition(&[A, B, C]);
    // C misses the writes and their hints, and comparison is late.
    rig.set_fate(|_, to, message| match message {
        PeerMessage::Replicate { kind: ReplicationKind::Client, .. } if to == C => Fate::Drop,
        _ => Fate::Deliver,
    });
    (0..50).for_each(|key| assert_written(&rig.call(A, &put(&format!("live{key}")))));
    rig.wipe(A, ReplicaState::Ready);
    rig.set_fate(|_, _, message| match message {
        PeerMessage::Exchange { exchange: Exchange::Roots { .. }, .. } => Fate::Drop,
        _ => Fate::Deliver,
    });
    (0..100).for_each(|key| assert_written(&rig.call(B, &delete(&key.to_string()))));
    rig.run_for(COLLECTED);
    assert_eq!(entries(&rig), [0, 50, 0, 0]);
    rig.clear_fate();
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig), [50, 50, 50, 0]);
    rig.wipe(B, ReplicaState::Syncing);
    rig.run_for(REPAIRED);
    rig.set_state(B, ReplicaState::Ready);
    rig.transition(&[A, B, 3]);
    rig.run_for(REPAIRED);
    assert_eq!(entries(&rig), [50, 50, 0, 50]);
}

#[test]
fn an_owner_that_missed_a_later_expiry_keeps_the_elements() {
    let mut rig = eager(3, Ack::Mem);
    let [first, _, last] = rig.owners(&pop("list"))[..] else { panic!("three owners") };
    answered(&rig.call(first, &push("list", "job").within(KEPT).ttl(Ttl::Millis(1_000))));
    rig.run_for(MILLI);
    rig.all_believe_down(last, true);
    assert_written(&rig.call(first, &Call::touch("list", Ttl::Never).within(KEPT)));
    rig.run_for(COLLECTED);
    rig.all_believe_down(last, false);
    rig.run_for(REPAIRED);
    assert_eq!(members(&rig.call(last, &Call::get("list").within(KEPT).r(3))).len(), 1);
}

#[test]
fn a_disk_opens_after_new_values_took_the_room_of_expired_ones() {
    let namespaces = vec![kept(Ack::Log)];
    let mut rig = Rig::new(RigConfig { nodes: 1, disks: 1, memory: 2 << 20, namespaces, ..RigConfig::default() });
    let fill = |rig: &mut Rig, prefix: &str, ttl| {
        let put = |key| Call::put(format!("{prefix}{key}"), [7; 4_000]).within(KEPT).ttl(ttl);
        (0..1_000).take_while(|key| rig.call(A, &put(*key)).status == Status::Ok).count()
    };
    // The garbage must stay, as it does with an owner away.
    rig.nodes[A].shard.as_mut().unwrap().set_garbage_max(u64::MAX);
    let expiring = fill(&mut rig, "old", Ttl::Millis(5_000));
    rig.run_for(Duration::from_secs(6));
    let lasting = fill(&mut rig, "new", Ttl::Never);
    assert!(expiring < 1_000 && lasting > expiring * 9 / 10, "{expiring}, {lasting}");
    rig.run_for(MILLI * 10);
    rig.kill(A);
    assert_eq!(rig.restart_from_disk(A), 0);
}
