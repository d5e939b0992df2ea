//! Writes that derive from an outdated copy lose to the deletes, overwrites and flushes that this copy missed.

use super::mutations::{add, answered, edit, include};
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::schedules::{assert_written, value};
use crate::{
    id::NamespaceId,
    value::{Kind, MutationOp, MutationResult, Version},
    wire::client::{Condition, Status, Ttl},
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "k";

fn put(value: &str) -> Call {
    Call::put(KEY, value)
}

fn get() -> Call {
    Call::get(KEY)
}

fn touch() -> Call {
    Call::touch(KEY, Ttl::Millis(3_600_000))
}

fn increment_field(amount: i64) -> Call {
    edit(KEY, Kind::Hash, MutationOp::AddTo { name: b"visits", amount })
}

/// A mesh in which `first` has reached all owners, and which then splits. Returns the version of `first`, a node on the
/// side with `stale_owners` owners, and an owner on the other side. Each side has two nodes if the mesh has five.
fn split(nodes: usize, stale_owners: usize, first: &Call) -> (Rig, Version, usize, usize) {
    let mut rig = Rig::new(RigConfig { nodes, ..RigConfig::default() });
    rig.run_for(6 * SECOND);
    let owners = rig.owners(first);
    let version = rig.call(owners[0], first).version.expect("it was written");
    rig.run_for(2 * SECOND);
    let mut side = owners[..stale_owners].to_vec();
    side.extend(rig.fallbacks(first).first());
    for (&stale, other) in side.iter().flat_map(|stale| (0..nodes).map(move |other| (stale, other))) {
        if !side.contains(&other) {
            rig.cut(stale, other);
            rig.believe_down(stale, other, true);
            rig.believe_down(other, stale, true);
        }
    }
    (rig, version, owners[0], owners[2])
}

/// Heals the partition, and returns what all owners then agree on.
fn healed(mut rig: Rig) -> Option<String> {
    rig.heal();
    (0..rig.nodes()).for_each(|node| rig.all_believe_down(node, false));
    rig.run_for(60 * SECOND);
    let answer = rig.call(0, &get().strict().r(3));
    assert!(matches!(answer.status, Status::Ok | Status::NotFound), "{answer:?}");
    answer.value.map(|value| String::from_utf8_lossy(&value).into_owned())
}

#[test]
fn a_write_on_an_outdated_copy_loses_to_a_later_delete_or_overwrite() {
    type Derived = fn(Version) -> Call;
    let cases: [(Call, Derived); 8] = [
        (put("old"), |_| touch()),
        (put("old"), |version| put("old and more").derived_from(version)),
        (put("100"), |_| add(KEY, 1)),
        (add(KEY, 100), |_| add(KEY, 1)),
        (add(KEY, 100), |_| touch()),
        (include(KEY, "old"), |_| touch()),
        (include(KEY, "old"), |_| edit(KEY, Kind::Set, MutationOp::Remove(vec![b"old"]))),
        (increment_field(100), |_| increment_field(1)),
    ];
    for (number, (first, derived)) in cases.iter().enumerate() {
        for (nodes, stale_owners) in [(3, 1), (5, 1), (5, 2)] {
            for (later, expected) in [(Call::delete(KEY), None), (put("new"), Some("new"))] {
                let (mut rig, version, stale, current) = split(nodes, stale_owners, first);
                assert_written(&rig.call(current, &later));
                for _ in 0..3 {
                    rig.run_for(2 * SECOND);
                    rig.call(stale, &derived(version));
                }
                let case = format!("case {number}, {stale_owners} outdated owners among {nodes} nodes");
                assert_eq!(healed(rig).as_deref(), expected, "{case}");
            }
        }
    }
}

/// The former owner is cut off, and acknowledges the delete alone. The new owner gets it as a hint.
#[test]
fn with_one_copy_a_derived_write_at_a_new_owner_loses_to_a_delete_at_the_former_one() {
    for (first, derived) in [(put("old"), touch()), (add(KEY, 100), add(KEY, 1))] {
        let mut rig = Rig::new(RigConfig { n: 1, ..RigConfig::default() });
        rig.run_for(6 * SECOND);
        let former = rig.owners(&first)[0];
        assert_written(&rig.call(former, &first));
        let others: Vec<usize> = (0..3).filter(|node| *node != former).collect();
        rig.begin_transition(&others);
        rig.run_for(SECOND);
        rig.begin_moving();
        rig.wait_until_moved();
        rig.flip();
        rig.run_for(SECOND);
        for other in others.iter().copied() {
            rig.cut(former, other);
            rig.believe_down(former, other, true);
        }
        assert_written(&rig.call(former, &Call::delete(KEY)));
        rig.retire();
        let owner = rig.owners(&first)[0];
        for _ in 0..4 {
            rig.run_for(2 * SECOND);
            assert_written(&rig.answer_now(owner, &derived, false).unwrap_or_else(|| rig.call(owner, &derived)));
        }
        rig.heal();
        others.iter().for_each(|other| rig.believe_down(former, *other, false));
        rig.run_for(60 * SECOND);
        assert_eq!(rig.call(owner, &get()).status, Status::NotFound, "{derived:?}");
    }
}

#[test]
fn touches_on_an_outdated_copy_lose_to_a_conditional_delete() {
    for (nodes, stale_owners) in [(3, 1), (5, 1), (5, 2)] {
        let (mut rig, version, stale, current) = split(nodes, stale_owners, &put("token"));
        assert_written(&rig.call(current, &Call::delete(KEY).when(Condition::IfVersion(version))));
        for _ in 0..10 {
            rig.run_for(SECOND);
            rig.call(stale, &touch());
        }
        assert_eq!(healed(rig), None);
    }
}

#[test]
fn a_touch_on_a_copy_that_missed_a_flush_loses_to_it() {
    let (mut rig, _, stale, current) = split(3, 1, &put("old"));
    let others: Vec<usize> = (0..3).filter(|node| *node != stale).collect();
    rig.empty(&others, |table, mark| drop(table.flush("default", mark)));
    assert_eq!(value(&rig.call(current, &get())), None);
    rig.run_for(2 * SECOND);
    rig.call(stale, &touch());
    rig.tell_namespaces(&[stale]);
    assert_eq!(healed(rig), None);
}

#[test]
fn a_lone_owner_does_not_carry_on_a_field_that_others_may_have_removed() {
    let (mut rig, _, stale, current) = split(5, 1, &increment_field(100));
    assert_written(&rig.call(current, &edit(KEY, Kind::Hash, MutationOp::Remove(vec![b"visits"]))));
    let refused = rig.call(stale, &increment_field(1));
    assert!(matches!(refused.status, Status::Unavailable { .. }) && !refused.maybe_applied, "{refused:?}");
    assert_eq!(healed(rig), None);
}

#[test]
fn increments_on_both_sides_still_add_up() {
    let (mut rig, _, stale, current) = split(5, 1, &add(KEY, 100));
    for round in 1..=3 {
        rig.run_for(SECOND);
        assert_eq!(answered(&rig.call(stale, &add(KEY, 1))), MutationResult::Number(100 + round));
        assert_eq!(answered(&rig.call(current, &add(KEY, 10))), MutationResult::Number(100 + 10 * round));
    }
    assert_eq!(healed(rig).as_deref(), Some("133"));
}

/// Clients judge the freshness of a loaded value by the age of its version.
#[test]
fn a_conditional_put_of_a_new_value_follows_the_clock() {
    let (mut rig, version, _, current) = split(5, 1, &put("old"));
    rig.run_for(60 * SECOND);
    let written = rig.call(current, &put("loaded").when(Condition::IfVersion(version))).version.expect("it is applied");
    assert!(written.hlc.wall() + SECOND > rig.wall(current));
}

#[test]
fn a_counter_that_two_nodes_edit_in_turns_keeps_one_run_for_each() {
    let mut rig = Rig::three();
    let owners = rig.owners(&get());
    let mut sizes = Vec::new();
    for round in 0..20 {
        // Both decide, because each takes the other for dead. The third owner brings their copies together.
        rig.believe_down(owners[0], owners[1], true);
        rig.believe_down(owners[1], owners[0], true);
        for node in &owners[..2] {
            answered(&rig.call(*node, &add(KEY, 1)));
        }
        rig.run_for(SECOND);
        assert_eq!(value(&rig.call(owners[2], &get())), Some(&*(2 * round + 2).to_string()));
        sizes.push(rig.nodes[owners[2]].shard.as_ref().expect("it runs").memory_of(NamespaceId::of("default")));
    }
    assert_eq!(sizes[1], sizes[19], "{sizes:?}");
}
