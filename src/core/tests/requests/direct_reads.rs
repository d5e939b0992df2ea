//! Reads that a node runs for a client in its process, although other owners would coordinate them.

use super::carried_votes::settled;
use super::mutations::{answered, edit, include};
use super::quorums::five;
use crate::testing::{Call, CallResult, Fate, Rig, RigConfig};
use crate::tests::schedules::{MILLI, assert_written, get, no_exchange, put, value};
use crate::value::{Kind, MutationOp, MutationResult, Query};
use crate::wire::{PeerMessage, ReplicaState, Status};
use std::time::Duration;

/// The latency of a rig, there and back.
const ROUND_TRIP: Duration = Duration::from_micros(400);

fn timed(rig: &mut Rig, node: usize, call: &Call) -> (CallResult, Duration) {
    let begun = rig.now();
    let result = rig.call(node, &call.clone().embedded());
    (result, rig.now().since(begun))
}

fn count() -> Call {
    edit("s", Kind::Set, MutationOp::Query(Query::Count))
}

fn size(answer: &CallResult) -> u64 {
    let MutationResult::Count(Some(size)) = answered(answer) else { panic!("{answer:?}") };
    size
}

#[test]
fn a_get_of_a_foreign_key_takes_one_round_trip_and_counts_once() {
    let (mut rig, owners, others) = five();
    let (miss, took) = timed(&mut rig, others[0], &get());
    assert_eq!((miss.status, miss.worth.acks, took), (Status::NotFound, 2, ROUND_TRIP));
    assert_written(&rig.call(owners[0], &put("v").w(3)));
    let (hit, took) = timed(&mut rig, others[0], &get());
    assert_eq!((value(&hit), hit.worth.acks, took), (Some("v"), 2, ROUND_TRIP));
    let tombstone = rig.call(owners[0], &Call::delete("k").w(3)).version.expect("a delete has a version");
    let (deleted, took) = timed(&mut rig, others[0], &get());
    assert_eq!((deleted.status, deleted.version, took), (Status::NotFound, Some(tombstone), ROUND_TRIP));
    let sums = (0..5)
        .map(|node| rig.stats(node))
        .fold([0; 3], |sums, it| [sums[0] + it.gets, sums[1] + it.hits, sums[2] + it.in_flight]);
    assert_eq!(sums, [3, 1, 0]);
}

#[test]
fn an_owner_that_missed_a_write_or_is_syncing_does_not_decide_a_get() {
    for (stale, is_syncing) in [(0, false), (1, false), (0, true), (1, true)] {
        let (mut rig, owners, others) = five();
        rig.set_fate(no_exchange);
        assert_written(&rig.call(owners[2], &put("old").w(3)));
        if is_syncing {
            rig.wipe(owners[stale], ReplicaState::Syncing);
        }
        rig.cut(owners[2], owners[stale]);
        assert_written(&rig.call(owners[2], &put("new")));
        rig.heal();
        assert_eq!(value(&timed(&mut rig, others[0], &get()).0), Some("new"), "{stale} {is_syncing}");
    }
}

#[test]
fn a_sloppy_get_is_not_left_to_an_owner_that_is_behind_and_cut_off() {
    for stale in [0, 1] {
        let (mut rig, owners, others) = five();
        assert_written(&rig.call(owners[2], &put("old").w(3)));
        for peer in (0..5).filter(|node| ![owners[stale], others[0]].contains(node)) {
            rig.cut(owners[stale], peer);
            rig.believe_down(owners[stale], peer, true);
        }
        assert_written(&rig.call(owners[2], &put("new")));
        assert_eq!(value(&timed(&mut rig, others[0], &Call::get("k")).0), Some("new"), "{stale}");
    }
}

#[test]
fn a_silent_or_dead_voter_delays_a_read_by_one_soft_timeout_at_most() {
    for (silent, is_killed) in [(0, false), (1, false), (0, true), (1, true)] {
        let (mut rig, owners, others) = five();
        assert_written(&rig.call(owners[2], &put("v").w(3)));
        if is_killed {
            rig.kill(owners[silent])
        } else {
            rig.cut(others[0], owners[silent])
        }
        let (hit, took) = timed(&mut rig, others[0], &get());
        assert!(value(&hit) == Some("v") && took < 62 * MILLI, "{hit:?} after {took:?}");
    }
    let (mut rig, [first, port, _]) = settled(&count());
    rig.call(first, &include("s", "a").w(3));
    rig.cut(port, first);
    let (answer, took) = timed(&mut rig, port, &count());
    assert!(size(&answer) == 1 && took < 62 * MILLI, "{answer:?} after {took:?}");
}

#[test]
fn reads_avoid_a_voter_that_was_silent_or_has_refused() {
    for is_silent in [true, false] {
        let (mut rig, owners, others) = five();
        rig.set_fate(no_exchange);
        assert_written(&rig.call(owners[2], &put("v").w(3)));
        if is_silent {
            rig.cut(others[0], owners[0])
        } else {
            rig.set_state(owners[0], ReplicaState::Syncing)
        }
        assert_eq!(value(&timed(&mut rig, others[0], &get()).0), Some("v"));
        let (hit, took) = timed(&mut rig, others[0], &get());
        assert_eq!((value(&hit), took), (Some("v"), ROUND_TRIP));
    }
}

#[test]
fn a_query_runs_on_the_local_copy_only_if_another_owner_has_its_version() {
    let (mut rig, [first, port, _]) = settled(&count());
    rig.call(first, &include("s", "a").w(3));
    let (answer, took) = timed(&mut rig, port, &count());
    assert_eq!((size(&answer), took, rig.stats(port).forwarded), (1, ROUND_TRIP, 0));
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicate { .. } | PeerMessage::Exchange { .. } if to == port => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.call(first, &include("s", "b"));
    assert_eq!((size(&timed(&mut rig, port, &count()).0), rig.stats(port).forwarded), (2, 1));
}

#[test]
fn a_foreign_key_is_read_where_it_was_written_until_it_is_hot() {
    [false, true].into_iter().for_each(reads_follow_writes);
}

fn reads_follow_writes(is_one_zone: bool) {
    let mut rig = Rig::new(RigConfig { nodes: 5, is_one_zone, ..RigConfig::default() });
    let (owners, others) = (rig.owners(&get()), rig.fallbacks(&get()));
    rig.set_fate(
        |_, _, message| if matches!(message, PeerMessage::Replicate { .. }) { Fate::Hold } else { Fate::Deliver },
    );
    let read = Call::get("k").r(1).embedded();
    for text in ["a", "b", "c", "d"] {
        assert_written(&rig.call(others[0], &Call::put("k", text).w(1).embedded()));
        assert_eq!(value(&rig.call(others[0], &read)), Some(text));
    }
    let sums = (0..5).map(|node| rig.stats(node)).fold((0, 0), |sums, it| (sums.0 + it.gets, sums.1 + it.puts));
    assert_eq!(sums, (4, 4), "each request counts once");
    rig.clear_fate();
    rig.release();
    (0..900).for_each(|_| drop(rig.call(others[0], &read)));
    assert!(owners.iter().all(|owner| rig.stats(*owner).gets > 100));
}

#[test]
fn a_congested_link_refuses_long_values_only_to_a_client_with_links_of_its_own() {
    let (mut rig, owners, others) = five();
    rig.is_congested = true;
    for bytes in [4 << 10, 5 << 10] {
        let text = "v".repeat(bytes);
        assert_written(&rig.call(owners[0], &put(&text).w(3)));
        // The node reads directly with R = 2, and forwards with R = 1.
        for call in [get().r(2), get().r(1)] {
            assert_eq!(value(&rig.call(others[0], &call)), Some(&*text));
            let expected = if bytes > 4 << 10 { Status::Overloaded { retry_after_ms: 20 } } else { Status::Ok };
            assert_eq!(timed(&mut rig, others[0], &call).0.status, expected);
        }
    }
}
