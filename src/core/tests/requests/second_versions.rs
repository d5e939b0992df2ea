//! A superseded write gets a second version only if no read has shown its first. N = 3, R = W = 2.

use crate::limits::BULK_BYTES_MIN;
use crate::testing::{Call, Fate, Rig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, value};
use crate::wire::PeerMessage;
use crate::wire::client::Status;

fn written() -> Rig {
    let mut rig = Rig::three();
    rig.set_exchanges(false);
    assert_written(&rig.call(A, &Call::put("k", "old").w(3)));
    rig
}

/// Holds the copies that A sends.
fn hold_copies(rig: &mut Rig) {
    rig.set_fate(
        |from, _, it| {
            if from == A && matches!(it, PeerMessage::Replicate { .. }) { Fate::Hold } else { Fate::Deliver }
        },
    );
}

fn release(rig: &mut Rig) {
    rig.clear_fate();
    rig.release();
}

#[test]
fn a_read_that_finds_a_newer_write_of_its_node_replies_after_that_write() {
    let mut rig = written();
    hold_copies(&mut rig);
    let read = rig.ask(A, &Call::get("k"));
    let write = rig.ask(A, &Call::put("k", "first"));
    rig.run_for(10 * MILLI);
    assert_written(&rig.call(B, &Call::put("k", "second")));
    rig.run_for(10 * MILLI);
    assert!(rig.reply(read).is_none(), "the second write could have followed its result");
    release(&mut rig);
    assert_eq!(value(&rig.wait(read)), Some("first"));
    assert_eq!(rig.reply(write).map(|it| it.status), Some(Status::Ok));
    assert_eq!(rig.stats(A).restamps, 1);
}

#[test]
fn a_bulk_value_that_a_read_has_shown_undoes_no_later_write() {
    for reader in [A, B] {
        let (mut rig, first) = (written(), "f".repeat(BULK_BYTES_MIN));
        hold_copies(&mut rig);
        let write = rig.ask(A, &Call::put("k", &first));
        rig.run_for(MILLI);
        let read = if reader == A { Call::get("k") } else { Call::get("k").r(3) };
        assert_eq!(value(&rig.call(reader, &read)), Some(&*first));
        rig.set_fate(|from, _, _| if from == A { Fate::Hold } else { Fate::Deliver });
        assert_written(&rig.call(C, &Call::put("k", "second")));
        release(&mut rig);
        rig.wait(write);
        assert_eq!(value(&rig.call(A, &Call::get("k").r(3))), Some("second"));
    }
}

#[test]
fn a_write_that_a_silent_owner_may_have_shown_has_an_unknown_outcome() {
    let mut rig = written();
    rig.set_fate(|from, to, message| match (from, to, message) {
        (A, B, PeerMessage::Replicate { .. }) => Fate::Hold,
        (C, A, _) => Fate::Drop,
        _ => Fate::Deliver,
    });
    let write = rig.ask(A, &Call::put("k", "first"));
    rig.run_for(5 * MILLI);
    assert_written(&rig.call(B, &Call::put("k", "second")));
    rig.release();
    assert_eq!(rig.wait(write).status, Status::Unknown);
    release(&mut rig);
    assert_eq!(value(&rig.call(A, &Call::get("k"))), Some("second"));
}
