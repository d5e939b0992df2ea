//! On links of limited bandwidth a burst is slower, sends no value twice, and leaves no outcome unknown.

use crate::testing::{Call, CallResult, Fate, Rig, RigConfig, Ticket};
use crate::tests::schedules::{A, MILLI, assert_written};
use crate::wire::client::{Condition, Status, Ttl};
use crate::wire::peer::{PeerMessage, Refusal, Replicated, ReplicationKind};
use crate::wire::port::{METERED_WRITE_MS, WRITE_REPLY_MS};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The largest value of the namespace `default`.
const LARGE: usize = 1 << 20;

fn mesh(nodes: usize, bandwidth: u64) -> Rig {
    let mut rig = Rig::new(RigConfig { nodes, memory: 128 << 20, ..RigConfig::default() });
    rig.set_exchanges(false);
    rig.run_for(Duration::from_secs(6));
    rig.bandwidth = Some(bandwidth);
    rig
}

/// A write as the Redis port sends it.
fn put(rig: &Rig, key: usize, bytes: usize) -> Call {
    let call = Call::put(format!("k{key}"), vec![b'v'; bytes]).embedded().deadline_ms(METERED_WRITE_MS);
    call.until(rig.wall(A) + (METERED_WRITE_MS - 50) * MILLI)
}

fn replies(rig: &mut Rig, tickets: &[Ticket]) -> Vec<CallResult> {
    rig.run_for(METERED_WRITE_MS * MILLI);
    tickets.iter().map(|ticket| rig.reply(*ticket).expect("each request ends by its deadline").clone()).collect()
}

#[test]
fn a_burst_fails_no_write_and_sends_each_value_as_often_as_writes_in_turn() {
    for (count, bytes, condition) in
        [(12, LARGE, Condition::Always), (12, LARGE, Condition::IfAbsent), (1_200, 8_000, Condition::Always)]
    {
        let sent = |at_once: bool| {
            let mut rig = mesh(6, if at_once { 1_500_000 } else { 1 << 40 });
            let before = rig.sent_bytes;
            let mut tickets = Vec::new();
            for key in 0..count {
                tickets.push(rig.ask(key % 2, &put(&rig, key, bytes).when(condition)));
                rig.run_for(if at_once { Duration::ZERO } else { MILLI });
            }
            replies(&mut rig, &tickets).iter().for_each(assert_written);
            assert!((0..6).all(|node| rig.stats(node).hints == 0 && rig.stats(node).in_flight == 0));
            rig.sent_bytes - before
        };
        let (in_turn, at_once) = (sent(false), sent(true));
        assert!(at_once < in_turn + in_turn / 50, "{count} of {bytes}: {at_once} bytes at once, {in_turn} in turn");
    }
}

#[test]
fn small_and_medium_writes_pass_a_burst_of_bulk_values() {
    let mut rig = mesh(3, 1_500_000);
    for key in 0..6 {
        rig.ask(A, &put(&rig, key, LARGE));
    }
    for bytes in [10, 4_000] {
        let asked = rig.now();
        assert_written(&rig.call(A, &put(&rig, 100, bytes)));
        assert!(rig.now().since(asked) < 10 * MILLI);
    }
}

#[test]
fn lasting_overload_is_refused_before_a_write_begins() {
    for bytes in [4_000, 60_000, 400_000] {
        let (mut rig, mut tickets) = (mesh(3, 500_000), Vec::new());
        // Three times what a link carries, for 8 s.
        let count = 12_000_000 / bytes;
        for key in 0..count {
            tickets.push(rig.ask(A, &put(&rig, key, bytes)));
            rig.run_for(Duration::from_secs(8) / u32::try_from(count).unwrap());
        }
        let (written, refused): (Vec<_>, Vec<_>) =
            replies(&mut rig, &tickets).into_iter().enumerate().partition(|(_, reply)| reply.status == Status::Ok);
        assert!(written.len() * bytes > 500_000 * 12 * 8 / 10, "the link idled: {} of {bytes}", written.len());
        assert!(!refused.is_empty());
        for (key, reply) in refused {
            assert!(matches!(reply.status, Status::Overloaded { .. }) && !reply.maybe_applied, "{reply:?}");
            assert_eq!(rig.call(A, &Call::get(format!("k{key}")).r(3)).status, Status::NotFound);
        }
    }
}

#[test]
fn a_touch_does_not_undo_a_slow_write() {
    for touch_after_ms in (400..1_100).step_by(50).chain(1_045..1_055) {
        let mut rig = mesh(3, 1_000_000);
        let owners = rig.owners(&Call::get("k0"));
        assert_written(&rig.call(owners[0], &put(&rig, 0, 60_000)));
        // The touch reads from the two owners that lack the new value.
        rig.believe_down(owners[0], owners[2], true);
        let write = rig.ask(owners[2], &put(&rig, 0, LARGE));
        rig.run_for(touch_after_ms * MILLI);
        let touch = rig.ask(owners[0], &Call::touch("k0", Ttl::Millis(600_000)));
        rig.believe_down(owners[0], owners[2], false);
        let written = replies(&mut rig, &[write, touch]).remove(0);
        assert_eq!((written.status, written.worth.superseded), (Status::Ok, false), "{touch_after_ms} ms");
        let found = rig.call(owners[1], &Call::get("k0").r(3)).value;
        assert_eq!(found.map(|value| value.len()), Some(LARGE), "{touch_after_ms} ms");
    }
}

#[test]
fn a_slow_write_is_acknowledged_with_a_recent_version_and_a_touch_sends_no_value() {
    let mut rig = mesh(3, 1_000_000);
    let before = rig.sent_bytes;
    let written = rig.call(A, &put(&rig, 0, LARGE));
    assert!(written.version.unwrap().hlc.wall() + 10 * MILLI > rig.wall(A));
    assert_written(&rig.call(A, &Call::touch("k0", Ttl::Millis(600_000))));
    rig.run_for(100 * MILLI);
    assert!(rig.sent_bytes - before < 2 * LARGE as u64 + 10_000);
    assert!((0..3).all(|node| rig.call(node, &Call::get("k0").r(1)).expires_at.is_some()));
}

#[test]
fn a_slow_write_gets_new_versions_until_one_is_acknowledged_in_time() {
    let mut rig = mesh(3, 1_000_000);
    let is_patch = |it: &PeerMessage<'_>| matches!(it, PeerMessage::Replicate { kind: ReplicationKind::Patch, .. });
    rig.set_fate(move |_, _, message| if is_patch(message) { Fate::Hold } else { Fate::Deliver });
    let (before, ticket) = (rig.sent_bytes, rig.ask(A, &put(&rig, 0, LARGE)));
    rig.run_for(1_100 * MILLI);
    for _ in 0..4 {
        rig.run_for(700 * MILLI);
        assert!(rig.held() == 2 && rig.reply(ticket).is_none(), "an old version must not be acknowledged");
        rig.release();
    }
    rig.clear_fate();
    assert_written(&rig.wait(ticket).clone());
    assert!(rig.sent_bytes - before < 2 * LARGE as u64 + 10_000);
}

#[test]
fn a_slow_write_does_not_send_a_value_again_that_has_expired() {
    let mut rig = mesh(3, 1_000_000);
    assert_written(&rig.call(A, &put(&rig, 0, 10).w(3)));
    let is_patch = |it: &PeerMessage<'_>| matches!(it, PeerMessage::Replicate { kind: ReplicationKind::Patch, .. });
    rig.set_fate(move |_, _, message| if is_patch(message) { Fate::Hold } else { Fate::Deliver });
    let ticket = rig.ask(A, &put(&rig, 0, LARGE).ttl(Ttl::Millis(30)));
    rig.run_for(1_200 * MILLI);
    // Memory runs short, so the owners reclaim the value.
    rig.bandwidth = None;
    (1..200).for_each(|key| assert_written(&rig.call(A, &put(&rig, key, LARGE).w(3))));
    let (before, refusals) = (rig.sent_bytes, Rc::new(Cell::new(0)));
    let seen = refusals.clone();
    rig.set_fate(move |_, _, it| {
        let lacks_base = matches!(it, PeerMessage::Replicated { outcome: Replicated::Refused(Refusal::NoBase), .. });
        seen.set(seen.get() + u32::from(lacks_base));
        Fate::Deliver
    });
    rig.release();
    assert_written(&rig.wait(ticket).clone());
    assert!(refusals.get() >= 2, "the owners have reclaimed the base of the patch");
    assert!(rig.sent_bytes - before < 10_000);
    rig.run_for(100 * MILLI);
    assert!((0..3).all(|node| rig.call(node, &Call::get("k0").r(1)).status == Status::NotFound));
}

#[test]
fn a_forwarded_value_outlasts_extensions_that_are_held_up() {
    // The value needs longer than `WRITE_TIMEOUT`, and arrives after no extension, or after only the first.
    for (bandwidth, extensions) in [(1_600_000, 0), (1_350_000, 1)] {
        let (mut rig, passed) = (mesh(6, bandwidth), Cell::new(0));
        rig.set_fate(move |_, _, message| match message {
            PeerMessage::Extend { .. } if passed.replace(passed.get() + 1) >= extensions => Fate::Hold,
            _ => Fate::Deliver,
        });
        let call = put(&rig, 0, LARGE);
        let ticket = rig.ask(rig.fallbacks(&call)[0], &call);
        rig.run_for(800 * MILLI);
        rig.clear_fate();
        assert_written(&rig.wait(ticket).clone());
    }
}

/// Holds the messages that `holds` selects for 700 ms during a small conditional write. Returns its status.
fn held_up_edit(latency_ms: u32, is_forwarded: bool, holds: fn(&PeerMessage<'_>) -> bool) -> Status {
    let latency = (latency_ms * MILLI, latency_ms * MILLI);
    let mut rig = Rig::new(RigConfig { nodes: 6, latency, ..RigConfig::default() }).without_commit();
    rig.run_for(Duration::from_secs(6));
    rig.bandwidth = Some(1 << 30);
    rig.set_fate(move |_, _, message| if holds(message) { Fate::Hold } else { Fate::Deliver });
    let call = Call::put("k", "v").when(Condition::IfAbsent).embedded().deadline_ms(WRITE_REPLY_MS);
    let node = if is_forwarded { rig.fallbacks(&call)[0] } else { rig.owners(&call)[0] };
    let ticket = rig.ask(node, &call);
    rig.run_for(700 * MILLI);
    rig.clear_fate();
    rig.release();
    rig.wait(ticket).status
}

#[test]
fn a_small_edit_outlasts_lost_packets_on_a_congested_link_and_no_silence_on_an_idle_one() {
    let votes = |message: &PeerMessage<'_>| matches!(message, PeerMessage::Replicated { .. });
    let replies = |message: &PeerMessage<'_>| matches!(message, PeerMessage::ForwardReply(_));
    for (latency_ms, status) in [(20, Status::Ok), (1, Status::Unknown)] {
        assert_eq!(held_up_edit(latency_ms, false, votes), status);
        assert_eq!(held_up_edit(latency_ms, true, votes), status);
        assert_eq!(held_up_edit(latency_ms, true, replies), status);
    }
}

#[test]
fn a_read_waits_for_its_bulk_value_and_fetches_it_once() {
    let mut rig = mesh(6, 1_000_000);
    let get = Call::get("k0").embedded().deadline_ms(5_000);
    assert_written(&rig.call(rig.owners(&get)[0], &put(&rig, 0, LARGE)));
    let before = rig.sent_bytes;
    assert_eq!(rig.call(rig.fallbacks(&get)[0], &get).value.map(|value| value.len()), Some(LARGE));
    assert!(rig.sent_bytes - before < LARGE as u64 + 10_000);
}

#[test]
fn a_dead_owner_holds_back_no_write() {
    let mut rig = mesh(3, 100_000_000);
    (0..3).filter(|node| *node != 2).for_each(|node| rig.cut(node, 2));
    for key in 0..40 {
        let asked = rig.now();
        assert_written(&rig.call(A, &put(&rig, key, 400_000)));
        assert!(rig.now().since(asked) < 100 * MILLI);
    }
}

#[test]
fn a_forwarded_value_for_a_dead_owner_ends_soon_and_cannot_run_later() {
    let mut rig = mesh(6, 300_000);
    let call = put(&rig, 0, LARGE);
    let (other, owner) = (rig.fallbacks(&call)[0], rig.owners(&call)[0]);
    let ticket = rig.ask(other, &call);
    rig.run_for(1_000 * MILLI);
    rig.cut(other, owner);
    let cut = rig.now();
    assert_eq!(rig.wait(ticket).status, Status::Unknown);
    assert!(rig.now().since(cut) < 1_400 * MILLI);
    rig.heal();
    rig.run_for(Duration::from_secs(5));
    assert_eq!(rig.call(owner, &Call::get("k0").r(3)).status, Status::NotFound);
}

#[test]
fn the_writes_of_one_key_keep_their_order_in_the_queue() {
    let mut rig = mesh(3, 10_000_000);
    let long = |key: &str| Call::put(key, vec![b'v'; LARGE]);
    let tickets = [long("other"), long("k"), Call::put("k", "last")].map(|call| rig.ask(A, &call));
    assert_eq!(rig.stats(A).send_waiting, 2);
    replies(&mut rig, &tickets).iter().for_each(assert_written);
    assert_eq!(rig.call(A, &Call::get("k")).value.as_deref(), Some(&b"last"[..]));
}
