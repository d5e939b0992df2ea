//! Expired hash fields and acknowledged stream entries give their memory back without a client's edit.

use super::mutations::{answered, edit};
use crate::namespace::{Eviction, Namespace};
use crate::testing::{Call, CallResult, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written};
use crate::time::Wall;
use crate::value::stream::{GroupChange, NewId, StreamChange, StreamQuery};
use crate::value::{Field, FieldChange, Kind, MutationOp, MutationResult, Query, StreamId};
use crate::wire::client::Status;
use std::time::Duration;

const SPACE: &str = "space";
const MEMORY: u64 = 4 << 20;
const SECOND: Duration = Duration::from_secs(1);

fn rig_with(config: RigConfig, namespace: Namespace) -> Rig {
    let mut rig = Rig::new(RigConfig { namespaces: vec![namespace], memory: MEMORY, ..config });
    rig.run_for(SECOND * 6);
    rig
}

fn without_eviction() -> Namespace {
    Namespace { eviction: Eviction::None, ..Namespace::new(SPACE) }
}

fn set_field(key: &str, name: &str, expires_at: Option<Wall>) -> Call {
    let field = Field { name: name.as_bytes(), value: &[b'v'; 1_000], expires_at };
    edit(key, Kind::Hash, MutationOp::Fields(FieldChange::fill(vec![field]))).within(SPACE)
}

/// Writes 2,400 fields that expire in 10 s, and one in each hash that stays.
fn fill_hashes(rig: &mut Rig, hashes: usize) {
    let at = rig.wall(A) + SECOND * 10;
    for number in 0..hashes + 2_400 {
        let call =
            set_field(&format!("hash-{}", number % hashes), &number.to_string(), (number >= hashes).then_some(at));
        assert_written(&rig.call(A, &call));
    }
}

#[test]
fn expired_fields_of_large_and_small_hashes_are_freed_at_every_owner() {
    for hashes in [1, 400] {
        let mut rig = rig_with(RigConfig::default(), without_eviction());
        fill_hashes(&mut rig, hashes);
        assert!(rig.stats(C).unevictable_bytes > MEMORY / 2);
        rig.run_for(SECOND * 45);
        for node in [A, B, C] {
            let bytes = rig.stats(node).unevictable_bytes;
            assert!(bytes < MEMORY / 5, "{hashes} hashes take {bytes} bytes");
        }
        let count = edit("hash-0", Kind::Hash, MutationOp::Query(Query::Count)).within(SPACE);
        assert_eq!(answered(&rig.call(B, &count)), MutationResult::Count(Some(1)));
    }
}

/// A later version would erase a string that an unlinked region has written since, when the regions are linked.
#[test]
fn reclaiming_keeps_the_time_of_the_last_write() {
    for hashes in [1, 400] {
        let mut rig = rig_with(RigConfig::default(), without_eviction());
        fill_hashes(&mut rig, hashes);
        let written = rig.call(A, &set_field("hash-0", "last", None)).version.unwrap();
        rig.run_for(SECOND * 45);
        let reclaimed =
            rig.call(B, &edit("hash-0", Kind::Hash, MutationOp::Query(Query::Count)).within(SPACE)).version.unwrap();
        assert!(written < reclaimed && reclaimed.hlc.wall() <= written.hlc.wall() + MILLI, "{written:?} {reclaimed:?}");
    }
}

fn stream(change: StreamChange<'_>) -> Call {
    edit("tasks", Kind::Stream, MutationOp::Stream(change)).within(SPACE)
}

fn create_group(rig: &mut Rig, group: &str) {
    let create = GroupChange::Create { after: None, make: true };
    assert_written(&rig.call(A, &stream(StreamChange::Group(group.as_bytes(), create))));
}

/// Adds a task of 10 KB, and delivers it to `group`. Returns its id.
fn deliver(rig: &mut Rig, group: &str) -> Result<StreamId, CallResult> {
    let fields = vec![&b"data"[..], &[b'x'; 10_000]];
    let added = rig.call(A, &stream(StreamChange::Add { id: NewId::Now, present: true, trim: None, fields }));
    if added.status != Status::Ok {
        return Err(added);
    }
    let MutationResult::Taken(ids) = answered(&added) else { panic!("{added:?}") };
    let give = GroupChange::Give { consumer: b"one", most: 1, confirmed: false };
    answered(&rig.call(B, &stream(StreamChange::Group(group.as_bytes(), give))));
    Ok(StreamId::of(ids.first().expect("the stream was evicted")).unwrap())
}

/// Runs tasks with three times the memory through the queue.
fn work(rig: &mut Rig, group: &str) -> Result<(), CallResult> {
    for _ in 0..1_200 {
        let confirm = GroupChange::Confirm(vec![deliver(rig, group)?]);
        let confirmed = answered(&rig.call(C, &stream(StreamChange::Group(group.as_bytes(), confirm))));
        assert_eq!(confirmed, MutationResult::Number(1));
    }
    Ok(())
}

fn ids(rig: &mut Rig, most: u64) -> Vec<StreamId> {
    let entries = StreamQuery::Entries { from: StreamId::ZERO, to: StreamId::MAX, down: false, most };
    let call = edit("tasks", Kind::Stream, MutationOp::Query(Query::Stream(entries))).within(SPACE);
    let MutationResult::Taken(items) = answered(&rig.call(A, &call)) else { panic!("no entries") };
    items.chunks(2).map(|entry| StreamId::of(&entry[0]).unwrap()).collect()
}

#[test]
fn a_queue_that_never_trims_runs_on_and_keeps_its_pending_entries() {
    let with_quota = Namespace { memory_max: Some(1 << 20), ..Namespace::new(SPACE) };
    for namespace in [Namespace::new(SPACE), with_quota, Namespace { trim_acked: true, ..without_eviction() }] {
        let mut rig = rig_with(RigConfig::default(), namespace.clone());
        create_group(&mut rig, "workers");
        let pending = deliver(&mut rig, "workers").unwrap();
        work(&mut rig, "workers").unwrap_or_else(|refused| panic!("{namespace:?}: {refused:?}"));
        assert_eq!(ids(&mut rig, 1), [pending], "{namespace:?}");
    }
}

#[test]
fn entries_stay_for_a_group_that_has_not_read_them() {
    let mut rig = rig_with(RigConfig::default(), Namespace { trim_acked: true, ..without_eviction() });
    ["workers", "auditors"].into_iter().for_each(|group| create_group(&mut rig, group));
    let first = deliver(&mut rig, "workers").unwrap();
    answered(&rig.call(A, &stream(StreamChange::Group(b"workers", GroupChange::Confirm(vec![first])))));
    assert_eq!(work(&mut rig, "workers").unwrap_err().status, Status::OutOfMemory);
    assert_eq!(ids(&mut rig, 1), [first]);
}

#[test]
fn a_namespace_without_eviction_keeps_acknowledged_entries_and_names_the_setting() {
    let mut rig = rig_with(RigConfig::default(), without_eviction());
    create_group(&mut rig, "workers");
    let refused = work(&mut rig, "workers").unwrap_err();
    assert!(refused.status == Status::OutOfMemory && refused.text.unwrap().contains("--trim-acked"));
}

#[test]
fn a_stream_keeps_its_history_until_it_would_be_evicted_and_then_loses_only_that() {
    let mut rig = rig_with(RigConfig::default(), Namespace::new(SPACE));
    create_group(&mut rig, "workers");
    let all: Vec<_> = (0..100).map(|_| deliver(&mut rig, "workers").unwrap()).collect();
    answered(&rig.call(A, &stream(StreamChange::Group(b"workers", GroupChange::Confirm(all[..99].to_vec())))));
    rig.run_for(SECOND * 60);
    assert_eq!(ids(&mut rig, 1), all[..1]);
    let full = rig.stats(A).memory_bytes;
    let size = |rig: &mut Rig| {
        let inspection = rig.call(A, &Call::inspect("tasks").within(SPACE)).value.unwrap();
        crate::wire::inspect::Inspection::decode(&inspection).unwrap().value_bytes
    };
    for number in (0..20_000u32).map(u32::to_be_bytes) {
        assert_written(&rig.call(A, &Call::put(number, [0; 1_000]).within(SPACE)));
        rig.run_for(MILLI);
        if size(&mut rig) < full / 10 {
            break;
        }
    }
    assert_eq!(ids(&mut rig, 10), all[99..]);
}
