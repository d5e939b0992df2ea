//! Entries without an expiry beside a cache that overflows, on three owners (storage/README.md, "Volatile eviction").

use super::requests::mutations::{include, members};
use super::schedules::{A, B, C, assert_written};
use crate::namespace::{Ack, Namespace};
use crate::testing::{Call, CallResult, Rig, RigConfig};
use crate::wire::client::{Status, Ttl};
use crate::wire::inspect::{Inspection, ReplicaCopy};
use crate::wire::peer::ReplicaState;
use crate::wire::scan::Listing;
use std::time::Duration;

const DAY: Ttl = Ttl::Millis(86_400_000);
/// No hint lasts so long.
const HINTS_END: Duration = Duration::from_secs(12 * 60);

fn rig(ack: Ack) -> Rig {
    let namespaces = vec![Namespace { ack, eviction: crate::namespace::Eviction::Volatile, ..Namespace::new("mixed") }];
    let mut rig = Rig::new(RigConfig { memory: 1 << 20, partitions: 4, disks: 3, namespaces, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    rig
}

fn call(rig: &mut Rig, node: usize, call: Call) -> CallResult {
    rig.call(node, &call.within("mixed"))
}

fn inspect(rig: &mut Rig, node: usize, key: &str) -> Inspection {
    Inspection::decode(&call(rig, node, Call::inspect(key)).value.unwrap()).unwrap()
}

/// Writes an entry twice, so that it enters the main queue, as the overwritten keys of the tests do.
fn cache(rig: &mut Rig, node: usize, number: u64) {
    for _ in 0..2 {
        assert_written(&call(rig, node, Call::put(format!("cache {number}"), [7; 1_000]).ttl(DAY)));
    }
}

/// Writes until the eviction watermark of `node` is above all earlier writes.
fn flood(rig: &mut Rig, node: usize) {
    let began = rig.wall(node);
    (0..4_000).for_each(|number| cache(rig, node, began.0 * 10_000 + number));
    assert!(inspect(rig, node, "k").forgotten.hlc.wall() >= began);
}

fn set_away(rig: &mut Rig, node: usize, is_away: bool) {
    rig.heal();
    [A, B, C].into_iter().filter(|other| is_away && *other != node).for_each(|other| rig.cut(node, other));
    rig.all_believe_down(node, is_away);
}

/// C has missed the write of `k`, and its eviction watermark has passed that write.
fn missed_by_c() -> Rig {
    let mut rig = rig(Ack::Mem);
    rig.set_exchanges(false);
    set_away(&mut rig, C, true);
    assert_written(&call(&mut rig, A, Call::put("k", "v")));
    rig.run_for(HINTS_END);
    set_away(&mut rig, C, false);
    flood(&mut rig, C);
    assert_eq!(inspect(&mut rig, C, "k").held, ReplicaCopy::Absent);
    rig
}

#[test]
fn anti_entropy_brings_an_entry_without_an_expiry_from_below_the_watermark() {
    let mut rig = missed_by_c();
    rig.set_exchanges(true);
    rig.run_for(Duration::from_secs(60));
    assert_eq!(inspect(&mut rig, C, "k").held, ReplicaCopy::Value);
    let moved = rig.stats(C).evictions;
    rig.run_for(Duration::from_secs(300));
    assert_eq!(rig.stats(C).evictions, moved, "evicted entries do not return in every round");
}

#[test]
fn a_strict_read_never_takes_an_entry_without_an_expiry_for_evicted() {
    let mut rig = missed_by_c();
    assert_eq!(call(&mut rig, C, Call::get("k").strict()).status, Status::Ok);
    set_away(&mut rig, B, true);
    for node in [A, C] {
        assert!(matches!(call(&mut rig, node, Call::get("k").strict()).status, Status::Unavailable { .. }));
    }
}

#[test]
fn a_value_does_not_return_after_its_successor_was_evicted() {
    let mut rig = rig(Ack::Log);
    assert_written(&call(&mut rig, A, Call::put("k", "old").w(3)));
    assert_written(&call(&mut rig, A, include("set", "old").w(3)));
    set_away(&mut rig, C, true);
    assert_written(&call(&mut rig, A, Call::put("k", "new").ttl(DAY)));
    assert_written(&call(&mut rig, A, Call::touch("set", DAY)));
    flood(&mut rig, A);
    rig.run_for(HINTS_END);
    for node in [A, B] {
        rig.kill(node);
        rig.restart_from_disk(node);
        rig.set_state(node, ReplicaState::Ready);
        rig.run_for(Duration::from_secs(1));
        assert_eq!(inspect(&mut rig, node, "k").held, ReplicaCopy::Ghost);
    }
    set_away(&mut rig, C, false);
    rig.run_for(Duration::from_secs(60));
    for (node, key) in [A, B, C].into_iter().flat_map(|node| [(node, "k"), (node, "set")]) {
        assert_eq!(call(&mut rig, node, Call::get(key).r(1)).status, Status::NotFound, "{key} at {node}");
    }
}

#[test]
fn an_owner_that_has_evicted_a_collection_takes_it_back_whole_when_it_loses_its_expiry() {
    let mut rig = rig(Ack::Mem);
    assert_written(&call(&mut rig, A, include("set", "first")));
    assert_written(&call(&mut rig, A, Call::touch("set", DAY)));
    for number in 0..4_000 {
        cache(&mut rig, A, number);
        assert_eq!(call(&mut rig, A, Call::get("set").r(1)).status, Status::Ok);
    }
    assert_eq!([B, C].map(|node| inspect(&mut rig, node, "set").held), [ReplicaCopy::Ghost; 2]);
    assert_written(&call(&mut rig, A, include("set", "second")));
    assert_written(&call(&mut rig, A, Call::touch("set", Ttl::Never)));
    flood(&mut rig, A);
    for node in [A, B, C] {
        let both = ["first", "second"].map(str::to_owned).into();
        assert_eq!(members(&call(&mut rig, node, Call::get("set").r(1))), both, "at {node}");
    }
}

/// A client lists a key if the newest version in the listings of its owners is a value.
#[test]
fn a_lasting_ghost_is_listed_below_its_own_value_and_above_the_replaced_one() {
    let mut rig = rig(Ack::Mem);
    let listed = |rig: &mut Rig, node: usize| {
        let mut pages = (0..4).map(|partition| call(rig, node, Call::list("k", partition << 62, 10)).value.unwrap());
        pages.find_map(|page| Listing::decode(&page).unwrap().keys.first().map(|it| (it.version, it.live))).unwrap()
    };
    assert_written(&call(&mut rig, A, Call::put("k", "old").w(3)));
    let (replaced, _) = listed(&mut rig, A);
    assert_written(&call(&mut rig, A, Call::put("k", "new").ttl(DAY).w(3)));
    for number in 0..4_000 {
        cache(&mut rig, A, number);
        assert_eq!(call(&mut rig, A, Call::get("k").r(1)).status, Status::Ok);
    }
    let ((value, is_value_live), (ghost, is_ghost_live)) = (listed(&mut rig, A), listed(&mut rig, B));
    assert_eq!((is_value_live, is_ghost_live), (true, false));
    assert!(replaced < ghost && ghost < value, "{replaced}, {ghost}, {value}");
}
