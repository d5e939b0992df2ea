//! Large collections on several nodes: deltas, pulls, network partitions, transfers, disks and memory.

use super::mutations::{answered, edit, include, members};
use crate::namespace::{Ack, Eviction, Namespace};
use crate::testing::{Call, CallResult, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI};
use crate::value::large::{Page, PartQuery, SnapshotId, SnapshotQuery, assemble};
use crate::value::{Kind, Mutation, MutationOp, MutationResult, PutCondition, Query};
use crate::wire::client::{Status, Ttl};
use crate::wire::peer::ReplicaState;
use std::{collections::BTreeSet, ops::Range, time::Duration};

const SPACE: &str = "sets";
/// By then owners have compared and repaired their copies.
const REPAIRED: Duration = Duration::from_secs(90);

fn rig_with(config: RigConfig, namespace: Namespace) -> Rig {
    let mut rig = Rig::new(RigConfig { namespaces: vec![Namespace { value_max: 64 << 10, ..namespace }], ..config });
    rig.run_for(Duration::from_secs(6));
    rig
}

fn rig() -> Rig {
    rig_with(RigConfig::default(), Namespace::new(SPACE))
}

fn names(numbers: Range<u32>) -> BTreeSet<String> {
    numbers.map(|number| format!("member-{number:07}")).collect()
}

fn adding(key: &str, numbers: Range<u32>) -> Call {
    let names = names(numbers);
    let pairs = names.iter().map(|name| (name.as_bytes(), &b""[..])).collect();
    edit(key, Kind::Set, MutationOp::Put { pairs, only: PutCondition::default() }).within(SPACE)
}

fn removing(numbers: Range<u32>) -> Call {
    edit("k", Kind::Set, MutationOp::Remove(names(numbers).iter().map(String::as_bytes).collect())).within(SPACE)
}

fn fill(rig: &mut Rig, node: usize, numbers: Range<u32>) {
    for first in numbers.step_by(500) {
        let result = answered(&rig.call(node, &adding("k", first..first + 500)));
        assert_eq!(result, MutationResult::Names { added: 500, changed: 0 });
    }
}

/// All members, read in pages with this quorum.
fn scan(rig: &mut Rig, node: usize, r: u8) -> BTreeSet<String> {
    let (mut pages, mut from) = (Vec::new(), Vec::new());
    loop {
        let query = Query::Part(PartQuery::Page { from: &from, most: 400 });
        let answer = rig.call(node, &edit("k", Kind::Set, MutationOp::Query(query)).within(SPACE).r(r));
        let page = Page::of(answered(&answer)).unwrap();
        pages.push(page.value);
        from = page.next;
        if from.is_empty() {
            return members(&CallResult { value: assemble(&pages), ..answer });
        }
    }
}

/// The members that a node holds itself.
fn held(rig: &mut Rig, node: usize) -> BTreeSet<String> {
    let others = || (0..3).filter(|other| *other != node);
    others().for_each(|other| rig.believe_down(node, other, true));
    let held = scan(rig, node, 1);
    others().for_each(|other| rig.believe_down(node, other, false));
    held
}

fn isolate(rig: &mut Rig, node: usize, is_isolated: bool) {
    for other in (0..3).filter(|other| *other != node) {
        rig.cut(node, other);
        rig.believe_down(node, other, is_isolated);
        rig.believe_down(other, node, is_isolated);
    }
    if !is_isolated {
        rig.heal();
    }
}

#[test]
fn a_collection_outgrows_value_max_by_deltas_alone() {
    let mut rig = rig();
    fill(&mut rig, A, 0..20_000);
    rig.run_for(MILLI * 10);
    for node in [A, B, C] {
        assert_eq!(held(&mut rig, node), names(0..20_000));
        assert_eq!(rig.stats(node).pulls, 0);
    }
    let refused = rig.call(B, &include("k", &"x".repeat(65 << 10)).within(SPACE));
    assert!(refused.status == Status::TooLarge && !refused.maybe_applied, "{refused:?}");
}

#[test]
fn only_a_client_that_reads_pages_gets_a_header_in_place_of_the_value() {
    let mut rig = rig();
    fill(&mut rig, A, 0..20_000);
    let get = Call::get("k").within(SPACE);
    assert_eq!(members(&rig.call(B, &get)), names(0..20_000));
    assert!(crate::value::large::is_large(&rig.call(B, &get.reads_pages()).value.unwrap()));
}

#[test]
fn both_sides_of_a_network_partition_keep_their_edits_and_send_only_the_difference() {
    let mut rig = rig();
    fill(&mut rig, A, 0..20_000);
    rig.run_for(MILLI * 10);
    isolate(&mut rig, C, true);
    for (node, first) in [(A, 0), (C, 10)] {
        answered(&rig.call(node, &adding("k", 20_000 + first..20_010 + first).r(1).w(1)));
        answered(&rig.call(node, &removing(first..first + 10).r(1).w(1)));
    }
    isolate(&mut rig, C, false);
    rig.run_for(REPAIRED);
    for node in [A, B, C] {
        assert_eq!(held(&mut rig, node), names(20..20_020));
        assert!(rig.stats(node).pulled_bytes < 150_000, "{}", rig.stats(node).pulled_bytes);
    }
}

#[test]
fn a_wiped_owner_catches_up_while_the_collection_is_edited() {
    for node in [A, B, C] {
        let mut rig = rig();
        fill(&mut rig, A, 0..20_000);
        rig.wipe(node, ReplicaState::Syncing);
        for number in 20_000..20_300 {
            answered(&rig.call((node + 1) % 3, &adding("k", number..number + 1)));
            rig.run_for(MILLI * 10);
        }
        rig.run_for(REPAIRED);
        assert_eq!((held(&mut rig, node), rig.syncing(node)), (names(0..20_300), 0));
    }
}

#[test]
fn new_owners_receive_the_elements() {
    let mut rig = rig_with(RigConfig { nodes: 6, ..RigConfig::default() }, Namespace::new(SPACE));
    rig.relayout(&[0, 1, 2]);
    fill(&mut rig, A, 0..10_000);
    rig.transition(&[3, 4, 5]);
    for node in [A, B, C] {
        rig.kill(node);
        rig.all_believe_down(node, true);
    }
    assert_eq!(scan(&mut rig, 4, 3), names(0..10_000));
}

#[test]
fn a_write_that_the_new_owners_missed_outlives_the_old_layout() {
    for wait in [Duration::ZERO, Duration::from_secs(1)] {
        let mut rig = rig_with(RigConfig { nodes: 6, ..RigConfig::default() }, Namespace::new(SPACE));
        rig.relayout(&[A, B, C]);
        fill(&mut rig, A, 0..10_000);
        rig.begin_transition(&[3, 4, 5]);
        rig.begin_moving();
        rig.wait_until_moved();
        [A, B, C].into_iter().for_each(|old| (3..6).for_each(|new| rig.cut(old, new)));
        fill(&mut rig, A, 10_000..10_500);
        assert_eq!(rig.call(A, &Call::put("plain", "v").within(SPACE)).status, Status::Ok);
        rig.run_for(wait);
        rig.flip();
        rig.retire();
        rig.run_for(Duration::from_secs(2));
        assert_eq!([A, B, C].map(|node| rig.stats(node).entries), [0; 3]);
        let memory = |rig: &Rig| [A, B, C].map(|node| rig.stats(node).memory_bytes).iter().sum::<u64>();
        let kept = memory(&rig);
        rig.heal();
        rig.run_for(REPAIRED);
        assert!(scan(&mut rig, 4, 3) == names(0..10_500), "retired after {wait:?}");
        assert_eq!(rig.call(4, &Call::get("plain").within(SPACE)).status, Status::Ok, "retired after {wait:?}");
        assert!(memory(&rig) + (100 << 10) < kept, "the elements go with the hints");
    }
}

#[test]
fn a_collection_that_did_not_fit_at_one_start_is_whole_at_the_next() {
    let (memory, n) = (4 << 20, 1);
    let space = Namespace { n, r: n, w: n, ack: Ack::Log, eviction: Eviction::None, ..Namespace::new(SPACE) };
    let mut rig = rig_with(RigConfig { nodes: 1, n, memory, disks: 1, ..RigConfig::default() }, space);
    let keys = || (0..5).map(|number| format!("set-{number}"));
    for key in keys() {
        answered(&rig.call(A, &adding(&key, 0..1_000)));
    }
    for key in 0..2_000_u32 {
        assert_eq!(rig.call(A, &Call::put(key.to_be_bytes(), [7; 1_000]).within(SPACE)).status, Status::Ok);
    }
    let mut found_with = |memory| {
        rig.set_memory(memory);
        rig.kill(A);
        rig.restart_from_disk(A);
        rig.run_for(Duration::from_secs(30));
        let reads = keys().map(|key| rig.call(A, &Call::get(key).within(SPACE)));
        reads.filter(|read| read.status == Status::Ok && members(read) == names(0..1_000)).count()
    };
    assert!(found_with(memory / 4) < 5);
    assert_eq!(found_with(memory), 5);
}

#[test]
fn acknowledged_edits_outlive_the_loss_of_all_processes() {
    let config = RigConfig { disks: 3, ..RigConfig::default() };
    let mut rig = rig_with(config, Namespace { ack: Ack::Fsync, ..Namespace::new(SPACE) });
    for round in 0..3 {
        fill(&mut rig, A, round * 5_000..(round + 1) * 5_000);
        for number in round * 200..(round + 1) * 200 {
            answered(&rig.call(B, &removing(number..number + 1).w(3)));
        }
        [A, B, C].into_iter().for_each(|node| rig.kill(node));
        [A, B, C].into_iter().for_each(|node| rig.restart_complete(node, Ack::Fsync));
        rig.run_for(Duration::from_secs(6));
        assert_eq!(held(&mut rig, C), names((round + 1) * 200..(round + 1) * 5_000));
        assert_eq!(rig.stats(C).pulls, 0, "the elements came from its own disk");
    }
}

#[test]
fn a_collection_that_outgrows_its_shard_is_refused_and_keeps_its_elements() {
    for eviction in [Eviction::None, Namespace::new(SPACE).eviction] {
        let config = RigConfig { memory: 4 << 20, ..RigConfig::default() };
        let mut rig = rig_with(config, Namespace { eviction, ..Namespace::new(SPACE) });
        let mut added = (0..200_000).step_by(500).map(|first| (first, rig.call(A, &adding("k", first..first + 500))));
        let (count, refused) = added.find(|(_, answer)| answer.status != Status::Ok).expect("memory has a limit");
        assert_eq!((refused.status, refused.maybe_applied), (Status::OutOfMemory, false));
        assert!(count > 20_000, "only {count} members fit");
        assert_eq!(scan(&mut rig, B, 2), names(0..count));
        answered(&rig.call(A, &removing(0..1_000)));
    }
}

#[test]
fn a_deleted_or_expired_collection_frees_its_memory() {
    for end in [Call::delete("k"), Call::touch("k", Ttl::Millis(1_000))] {
        let mut rig = rig();
        let [first, second] = [0; 2].map(|_| {
            fill(&mut rig, A, 0..50_000);
            let full = rig.stats(B).memory_bytes;
            assert_eq!(rig.call(C, &end.clone().within(SPACE)).status, Status::Ok);
            rig.run_for(REPAIRED);
            let left = rig.stats(B).memory_bytes;
            assert!(left + 1_500_000 < full, "{left} of {full} bytes");
            left
        });
        assert!(second < first + 100_000, "{first} bytes, and then {second}");
        fill(&mut rig, A, 7_000..9_000);
        assert_eq!(scan(&mut rig, B, 3), names(7_000..9_000));
    }
}

#[test]
fn expired_collections_go_before_idle_entries() {
    // Flat values, and B-trees.
    for (members, collections) in [(100, 1_500), (5_000, 50)] {
        let mut rig = rig_with(RigConfig { memory: 4 << 20, ..RigConfig::default() }, Namespace::new(SPACE));
        for session in 0..300 {
            assert_eq!(rig.call(A, &Call::put(format!("s{session}"), [1; 1_000]).within(SPACE)).status, Status::Ok);
        }
        for key in (0..collections).map(|number| format!("c{number}")) {
            for first in (0..members).step_by(500) {
                answered(&rig.call(A, &adding(&key, first..members.min(first + 500))));
            }
            assert_eq!(rig.call(A, &Call::touch(&key, Ttl::Millis(500)).within(SPACE)).status, Status::Ok);
            rig.run_for(Duration::from_secs(15) / collections);
        }
        for stats in [A, B, C].map(|node| rig.stats(node)) {
            assert!(stats.evictions == 0 && stats.expired > 0, "{members} members: {stats:?}");
        }
        assert_eq!(rig.call(B, &Call::get("c0").within(SPACE).r(3)).status, Status::NotFound);
    }
}

fn part(rig: &mut Rig, node: usize, query: PartQuery<'_>) -> MutationResult {
    answered(&rig.call(node, &edit("k", Kind::Set, MutationOp::Query(Query::Part(query))).within(SPACE)))
}

fn open_snapshot(rig: &mut Rig, reader: u64) -> SnapshotId {
    SnapshotId::of(&Page::of(part(rig, A, PartQuery::Snapshot(SnapshotQuery::Open(reader)))).unwrap().next).unwrap()
}

/// The number of members in a snapshot; `None` if it is lost.
fn count_in(rig: &mut Rig, id: SnapshotId) -> Option<u64> {
    let count = Mutation { kind: Kind::Set, change: MutationOp::Query(Query::Count) }.encode();
    match part(rig, B, PartQuery::Snapshot(SnapshotQuery::Read(id, &count))) {
        MutationResult::Count(count) => count,
        MutationResult::OtherVersion => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_snapshot_keeps_its_state_until_it_is_closed_or_idle() {
    let mut rig = rig();
    fill(&mut rig, A, 0..5_000);
    let [closed, idle, read] = [1, 2, 3].map(|reader| open_snapshot(&mut rig, reader));
    rig.run_for(REPAIRED);
    assert_eq!(count_in(&mut rig, idle), Some(5_000), "an unchanged collection needs no snapshot");
    [closed, read].into_iter().for_each(|id| assert_eq!(count_in(&mut rig, id), Some(5_000)));
    assert_eq!(rig.call(C, &Call::put("k", "a string").within(SPACE)).status, Status::Ok);
    part(&mut rig, C, PartQuery::Snapshot(SnapshotQuery::Close(closed.reader)));
    assert_eq!(count_in(&mut rig, closed), None);
    for _ in 0..3 {
        rig.run_for(Duration::from_secs(30));
        assert_eq!(count_in(&mut rig, read), Some(5_000));
    }
    assert_eq!(count_in(&mut rig, idle), None);
}

#[test]
fn a_full_shard_drops_a_snapshot_and_refuses_no_write() {
    for eviction in [Eviction::None, Namespace::new(SPACE).eviction] {
        let config = RigConfig { memory: 4 << 20, ..RigConfig::default() };
        let mut rig = rig_with(config, Namespace { eviction, ..Namespace::new(SPACE) });
        // The collection fits once, but not twice.
        let mut count = 0;
        while rig.stats(A).memory_bytes < (4 << 20) * 7 / 10 {
            fill(&mut rig, A, count..count + 1_000);
            count += 1_000;
        }
        let id = open_snapshot(&mut rig, 1);
        for first in (0..2_000).step_by(20) {
            answered(&rig.call(A, &removing(first..first + 20)));
            answered(&rig.call(A, &adding("k", first..first + 20)));
        }
        assert_eq!(count_in(&mut rig, id), None);
        assert_eq!(scan(&mut rig, B, 2), names(0..count));
    }
}

#[test]
fn a_page_never_ends_between_names_that_share_a_cursor() {
    let (mut by_prefix, key) = (std::collections::BTreeMap::new(), blake3::hash(b"k"));
    let prefix = |name: &String| {
        u32::from_be_bytes(*blake3::keyed_hash(key.as_bytes(), name.as_bytes()).as_bytes().first_chunk().unwrap()) >> 1
    };
    let mut all = (0..1_000_000).map(|number| format!("twin-{number}"));
    let twins = all.find_map(|name| Some([by_prefix.insert(prefix(&name), name.clone())?, name])).unwrap();
    let mut rig = rig();
    fill(&mut rig, A, 0..2_000);
    let pairs = twins.iter().map(|name| (name.as_bytes(), &b""[..])).collect();
    let put = MutationOp::Put { pairs, only: PutCondition::default() };
    answered(&rig.call(A, &edit("k", Kind::Set, put).within(SPACE)));
    let from = (u64::from(prefix(&twins[0])) << 32).to_be_bytes();
    let page = Page::of(part(&mut rig, A, PartQuery::Page { from: &from, most: 1 })).unwrap();
    assert_eq!(crate::value::Typed::decode(&page.value).unwrap().len(), 2);
}
