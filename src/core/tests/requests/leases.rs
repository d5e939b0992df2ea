//! Leased reads (context/leases/README.md). Most tests hide a write from a holder, and check that the holder does not
//! serve the old value once the write is acknowledged.
//!
//! N = 3, R = W = 2. A, B and C own every key; D owns nothing.

use super::carried_votes::number;
use super::mutations::{add, edit, include};
use crate::limits::LEASE;
use crate::namespace::{Namespace, Reads};
use crate::testing::rig::node_id;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, value};
use crate::tests::transactions::sender::{Sender, assert_committed};
use crate::value::{Body, Entry, Kind, MutationOp, Query, Version};
use crate::wire::client::{Condition, Status};
use crate::wire::lease::LeaseMessage;
use crate::wire::peer::{KeyRef, PeerMessage, ReplicaState};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const D: usize = 3;
const SPACE: &str = "leased";

fn get(key: &str) -> Call {
    Call::get(key).within(SPACE)
}

fn put(value: &str) -> Call {
    Call::put("k", value).within(SPACE)
}

/// All owners have "old" under "k", and no node has a lease.
fn written_in(config: RigConfig) -> Rig {
    let namespaces = vec![Namespace { reads: Reads::Leased, ..Namespace::new(SPACE) }];
    let mut rig = Rig::new(RigConfig { nodes: 4, namespaces, ..config });
    rig.relayout(&[A, B, C]);
    rig.run_for(Duration::from_secs(10));
    rig.set_exchanges(false);
    assert_written(&rig.call(A, &put("old").w(3)));
    rig
}

fn written() -> Rig {
    written_in(RigConfig::default())
}

/// Makes `call` at these nodes each millisecond.
fn repeat(rig: &mut Rig, nodes: &[usize], call: &Call, millis: u32) {
    for _ in 0..millis {
        for node in nodes {
            rig.ask(*node, call);
        }
        rig.run_for(MILLI);
    }
}

/// What `node` answers for "k" without a message.
fn local(rig: &mut Rig, node: usize) -> Option<String> {
    rig.hit(node, &get("k"), Duration::ZERO).map(|(value, _)| String::from_utf8(value).unwrap())
}

/// These nodes read "old" under leases.
fn held_by(holders: &[usize]) -> Rig {
    let mut rig = written();
    repeat(&mut rig, holders, &get("k"), 300);
    for holder in holders {
        assert_eq!(local(&mut rig, *holder).as_deref(), Some("old"));
    }
    rig
}

fn isolate(rig: &mut Rig, node: usize) {
    (A..=D).filter(|other| *other != node).for_each(|other| rig.cut(node, other));
}

/// `holder` gets the messages of its leases, and no others.
fn pass_only_leases(rig: &mut Rig, holder: usize) {
    rig.set_fate(
        move |_, to, it| {
            if to != holder || matches!(it, PeerMessage::Lease { .. }) { Fate::Deliver } else { Fate::Drop }
        },
    );
}

/// `holder` gets no entry of "k".
fn hide_writes(rig: &mut Rig, holder: usize) {
    rig.set_fate(move |_, to, it| match it {
        PeerMessage::Replicate { key, .. } if to == holder && key.key == b"k" => Fate::Drop,
        _ => Fate::Deliver,
    });
}

fn count(rig: &mut Rig, is_counted: impl Fn(&PeerMessage<'_>) -> bool + 'static) -> Rc<Cell<u32>> {
    let counted = Rc::new(Cell::new(0));
    let seen = counted.clone();
    rig.set_fate(move |_, _, message| {
        seen.set(seen.get() + u32::from(is_counted(message)));
        Fate::Deliver
    });
    counted
}

/// Writes "new" at `writer`. Checks that leases add at most 200 ms, and that C has stopped serving "old" by then.
#[track_caller]
fn assert_write_outwaits_lease(rig: &mut Rig, writer: usize) {
    let began = rig.now();
    assert_written(&rig.call(writer, &put("new")));
    assert_eq!(local(rig, C), None);
    assert!(rig.now().since(began) <= 200 * MILLI, "{:?}", rig.now().since(began));
}

#[test]
fn a_lease_serves_no_write_that_may_get_a_second_version() {
    let mut rig = held_by(&[A]);
    let write = rig.ask(A, &put("new"));
    assert_eq!(local(&mut rig, A), None);
    assert_written(&rig.wait(write));
    assert_eq!(local(&mut rig, A).as_deref(), Some("new"));
}

/// A key in the partition of "k", which needs the same leases.
fn neighbour(rig: &Rig) -> String {
    let partition = |key: &str| rig.hasher.hash(get(key).place().0, key.as_bytes()).partition(16);
    (0..1_000).map(|nth| format!("n{nth}")).find(|key| partition(key) == partition("k")).unwrap()
}

#[test]
fn a_holder_answers_gets_and_queries_without_a_message() {
    let mut rig = written();
    let size = edit("set", Kind::Set, MutationOp::Query(Query::Count)).within(SPACE).embedded();
    assert_eq!(rig.call(A, &include("set", "one").within(SPACE).w(3)).status, Status::Ok);
    for call in [get("k"), size] {
        repeat(&mut rig, &[A, B, C], &call, 300);
        let messages = count(&mut rig, |_| true);
        for node in [A, B, C] {
            let (before, ticket) = (rig.stats(node).leased_reads, rig.ask(node, &call));
            let answer = rig.reply(ticket).expect("at once");
            assert_eq!((answer.status, answer.worth.acks), (Status::Ok, 2));
            assert_eq!(rig.stats(node).leased_reads, before + 1);
        }
        assert_eq!(messages.get(), 0);
    }
}

#[test]
fn a_miss_and_a_read_with_its_own_quorum_collect_votes() {
    let mut rig = held_by(&[C]);
    for call in [get("k").r(2), get("k").r(3), get("k").strict(), get("missing")] {
        let reads = count(&mut rig, |it| matches!(it, PeerMessage::Read { .. }));
        rig.call(C, &call);
        assert!(reads.get() > 0, "{call:?}");
    }
}

#[test]
fn a_node_without_a_copy_asks_one_owner_unless_that_is_cut_off() {
    let mut rig = held_by(&[A, B, C]);
    let requests = count(&mut rig, |it| matches!(it, PeerMessage::Forward { .. } | PeerMessage::Read { .. }));
    assert_eq!((value(&rig.call(D, &get("k").embedded())), requests.get()), (Some("old"), 1));
    for lonely in [A, B, C] {
        let mut rig = written();
        for other in [A, B, C].into_iter().filter(|other| *other != lonely) {
            rig.cut(lonely, other);
            rig.believe_down(lonely, other, true);
        }
        assert_written(&rig.call((lonely + 1) % 3, &put("new")));
        assert_eq!(value(&rig.call(D, &get("k").embedded())), Some("new"));
    }
}

#[test]
fn a_node_with_few_reads_asks_for_no_lease() {
    let mut rig = written();
    let messages = count(&mut rig, |it| matches!(it, PeerMessage::Lease { .. }));
    for _ in 0..50 {
        rig.call(C, &get("k"));
        rig.run_for(MILLI * 50);
    }
    assert_eq!(messages.get(), 0);
    repeat(&mut rig, &[C], &get("k"), 300);
    rig.run_for(Duration::from_secs(2));
    assert!(messages.replace(0) > 0);
    rig.run_for(Duration::from_secs(2));
    assert_eq!(messages.get(), 0, "renewals stop with the reads");
}

#[test]
fn a_write_waits_for_the_holder_which_then_serves_it() {
    let mut rig = held_by(&[C]);
    rig.set_fate(|_, to, _| if to == C { Fate::Hold } else { Fate::Deliver });
    let ticket = rig.ask(A, &put("new"));
    rig.run_for(MILLI * 10);
    assert_eq!(rig.reply(ticket), None, "A and B are a quorum");
    rig.clear_fate();
    rig.release();
    assert_written(&rig.wait(ticket));
    assert_eq!(local(&mut rig, C).as_deref(), Some("new"));
}

#[test]
fn a_holder_that_is_cut_off_delays_one_write() {
    let mut rig = held_by(&[C]);
    isolate(&mut rig, C);
    assert_write_outwaits_lease(&mut rig, A);
    let began = rig.now();
    assert_written(&rig.call(A, &put("next")));
    assert!(rig.now().since(began) < MILLI);
}

#[test]
fn a_holder_that_renews_but_does_not_vote_loses_its_lease() {
    let mut rig = held_by(&[C]);
    pass_only_leases(&mut rig, C);
    assert_write_outwaits_lease(&mut rig, A);
    assert_eq!(rig.stats(A).leases_missed_vote, 1);
}

#[test]
fn a_holder_that_hears_only_grants_delays_a_write_by_less_than_two_leases() {
    for phase in (0..40).step_by(5) {
        let mut rig = held_by(&[C]);
        repeat(&mut rig, &[C], &get("k"), phase);
        let is_grant = |it: &PeerMessage<'_>| matches!(it, PeerMessage::Lease { message: LeaseMessage::Grant(_), .. });
        rig.set_fate(move |_, to, it| if to != C || is_grant(it) { Fate::Deliver } else { Fate::Drop });
        assert_write_outwaits_lease(&mut rig, A);
    }
}

#[test]
fn a_restarted_grantor_waits_out_its_promises() {
    let mut rig = held_by(&[C]);
    isolate(&mut rig, C);
    rig.wipe(A, ReplicaState::Ready);
    assert_write_outwaits_lease(&mut rig, A);
}

#[test]
fn a_grantor_keeps_its_promises_under_a_new_layout() {
    let mut rig = held_by(&[C]);
    isolate(&mut rig, C);
    rig.set_deaf(C, true);
    rig.relayout(&[A, B, D]);
    assert_write_outwaits_lease(&mut rig, A);
}

#[test]
fn a_coordinator_that_has_promised_nothing_gets_its_votes_after_the_leases_end() {
    let mut rig = held_by(&[C]);
    isolate(&mut rig, C);
    [A, B, C].into_iter().for_each(|node| rig.set_deaf(node, true));
    rig.relayout(&[A, B, D]);
    assert_write_outwaits_lease(&mut rig, D);
}

#[test]
fn a_hint_that_changes_the_copy_of_a_grantor_ends_its_terms() {
    let mut rig = held_by(&[C]);
    let (namespace, old) = (get("k").place().0, rig.call(A, &get("k")).version.unwrap());
    let key = KeyRef { namespace, hash: rig.hasher.hash(namespace, b"k"), key: b"k" };
    let version = Version { hlc: old.hlc.next(), ..old };
    let newer = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"new") };
    rig.input(D, &[], |shard, now, _| {
        shard.context_mut().observe(now);
        assert!(shard.context_mut().keep_hint(node_id(A), &key, &newer));
    });
    for _ in 0..5_000 {
        if rig.stats(D).hints > 0 {
            repeat(&mut rig, &[C], &get("missing"), 1);
        }
    }
    assert_eq!((rig.stats(D).hints, rig.stats(A).leases_repaired, local(&mut rig, C)), (0, 1, None));
}

#[test]
fn a_read_from_before_the_term_confirms_nothing() {
    let mut rig = written();
    let other = neighbour(&rig);
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::Lease { .. }) { Fate::Hold } else { Fate::Deliver });
    for _ in 0..300 {
        if rig.held() == 0 {
            repeat(&mut rig, &[C], &get(&other), 1);
        }
    }
    let requests = std::mem::take(&mut rig.held);
    assert_eq!(requests.len(), 2);
    rig.run_for(MILLI);
    rig.set_fate(|_, to, _| if to == C { Fate::Hold } else { Fate::Deliver });
    let read = rig.ask(C, &get("k"));
    rig.run_for(MILLI / 2);
    pass_only_leases(&mut rig, C);
    assert_written(&rig.call(A, &put("new")));
    rig.lose_link(A, C);
    requests.into_iter().for_each(|request| rig.launch(request));
    rig.run_for(MILLI);
    assert!(rig.stats(C).partitions_leased > 0);
    rig.release();
    assert_eq!(value(&rig.wait(read)), Some("old"), "it began before the write");
    assert_eq!(local(&mut rig, C), None);
}

#[test]
fn a_term_outlives_a_gap_if_the_holder_got_every_write() {
    let mut rig = held_by(&[C]);
    rig.run_for(Duration::from_secs(2));
    assert_eq!(local(&mut rig, C), None);
    assert_written(&rig.call(A, &put("new")));
    let other = neighbour(&rig);
    repeat(&mut rig, &[C], &get(&other), 300);
    assert_eq!(local(&mut rig, C).as_deref(), Some("new"));
}

#[test]
fn a_term_ends_if_the_holder_missed_a_write_during_a_gap() {
    let mut rig = held_by(&[C]);
    rig.run_for(Duration::from_secs(2));
    hide_writes(&mut rig, C);
    assert_written(&rig.call(A, &put("new")));
    let other = neighbour(&rig);
    for _ in 0..3_000 {
        repeat(&mut rig, &[C], &get(&other), 1);
        assert_eq!(local(&mut rig, C), None, "at {:?}", rig.now());
    }
    assert!(rig.stats(C).partitions_leased > 0, "a new term has begun");
}

#[test]
fn a_first_grant_waits_for_an_edit_that_the_forwarding_owner_may_acknowledge() {
    let mut rig = written();
    let increment = add("visits", 1).within(SPACE).embedded();
    let [first, holder, port] = rig.owners(&increment)[..] else { panic!("three owners") };
    assert_eq!(number(&rig.call(first, &increment.clone().w(3))), 1);
    rig.set_fate(|_, _, it| if matches!(it, PeerMessage::Lease { .. }) { Fate::Hold } else { Fate::Deliver });
    for _ in 0..300 {
        if rig.held() == 0 {
            repeat(&mut rig, &[holder], &get("visits"), 1);
        }
    }
    let requests = std::mem::take(&mut rig.held);
    // The holder gets no copy and no vote of the deciding owner, and the forwarding owner gets the result late.
    rig.set_fate(move |from, to, it| match it {
        PeerMessage::Lease { .. } => Fate::Deliver,
        _ if (from, to) == (first, holder) => Fate::Drop,
        _ if (from, to) == (first, port) => Fate::Hold,
        _ => Fate::Deliver,
    });
    let edit = rig.ask(port, &increment);
    rig.run_for(MILLI);
    requests.into_iter().for_each(|request| rig.launch(request));
    rig.believe_down(holder, first, true);
    repeat(&mut rig, &[holder], &get("visits"), 20);
    rig.release();
    assert_eq!(number(&rig.wait(edit)), 2);
    let read = rig.ask(holder, &get("visits"));
    assert_eq!(rig.reply(read), None, "it must collect votes");
}

#[test]
fn a_transaction_is_not_answered_while_a_holder_reads_past_it() {
    let owners = written().owners(&get("k"));
    for (holder, has_locks) in [(owners[1], false), (owners[2], false), (owners[1], true), (owners[2], true)] {
        let mut rig = held_by(&[holder]);
        let sender = Sender::within(&mut rig, owners[0], SPACE);
        let mut sender = if has_locks { sender.with_locks() } else { sender };
        ["k", "other"].into_iter().for_each(|key| sender.put(&mut rig, key, "new"));
        pass_only_leases(&mut rig, holder);
        assert_committed(sender.commit(&mut rig));
        assert_eq!(local(&mut rig, holder), None);
    }
}

#[test]
fn a_failed_condition_waits_until_the_holder_has_the_write_that_it_shows() {
    let owners = written().owners(&get("k"));
    let mut rig = held_by(&[owners[2]]);
    let old = rig.call(owners[0], &get("k")).version.unwrap();
    hide_writes(&mut rig, owners[2]);
    rig.ask(owners[1], &put("new"));
    rig.run_for(MILLI);
    assert_eq!(rig.call(owners[0], &put("other").when(Condition::IfVersion(old))).status, Status::Conflict);
    assert_eq!(local(&mut rig, owners[2]), None);
}

#[test]
fn a_leased_decider_edits_without_a_read() {
    let mut rig = written().without_commit();
    let increment = add("visits", 1).within(SPACE);
    let first = rig.owners(&increment)[0];
    repeat(&mut rig, &[first], &increment, 300);
    let reads = count(&mut rig, |it| matches!(it, PeerMessage::Read { .. }));
    let before = rig.stats(first).leased_edits;
    assert_eq!(number(&rig.call(first, &increment)), 301);
    assert_eq!((reads.get(), rig.stats(first).leased_edits), (0, before + 1));
}

#[test]
fn a_suspended_holder_does_not_trust_its_monotonic_clock() {
    let mut rig = held_by(&[C]);
    rig.jump_wall(C, i64::try_from(LEASE.as_millis()).unwrap());
    assert_eq!(local(&mut rig, C), None);
}

#[test]
fn a_holder_behind_a_slow_link_gives_its_leases_back() {
    let mut rig = written_in(RigConfig { latency: (20 * MILLI, 20 * MILLI), ..RigConfig::default() });
    repeat(&mut rig, &[C], &get("k"), 1_000);
    assert!(rig.stats(C).leases_slow > 0);
}

#[test]
fn renewals_tell_the_other_owners_which_entries_are_in_use() {
    let mut rig = held_by(&[C]);
    let key = neighbour(&rig);
    assert_written(&rig.call(A, &Call::put(&key, "v").within(SPACE)));
    let hash = rig.hasher.hash(get(&key).place().0, key.as_bytes()).0.to_le_bytes();
    let reports = count(
        &mut rig,
        move |it| matches!(it, PeerMessage::Lease { message: LeaseMessage::Request(it), .. } if it.used.starts_with(&hash)),
    );
    repeat(&mut rig, &[C], &get(&key), 100);
    assert_eq!(reports.get(), 2, "once to each grantor, and no more when the entry is popular");
}

#[test]
fn a_read_that_checks_another_counts_as_no_hit_or_miss() {
    let lookups = |rig: &Rig| (0..4).map(|node| rig.stats(node)).map(|it| it.hits + it.misses).sum::<u64>();
    let mut rig = held_by(&[A]);
    for (node, call) in (0..4).flat_map(|node| [get("k"), get("k").r(1), get("absent")].map(|call| (node, call))) {
        let (before, check) = (lookups(&rig), call.clone().as_check());
        assert_eq!(rig.call(node, &check).value, rig.call(node, &call).value);
        assert_eq!(lookups(&rig), before + 1, "{call:?} at {node}");
    }
}
