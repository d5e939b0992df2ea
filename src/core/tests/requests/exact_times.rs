//! Expiries at a point in time, and the times that streams record.

use super::mutations::{answered, edit};
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written};
use crate::time::Wall;
use crate::value::stream::{Claim, GroupChange, NewId, Which};
use crate::value::{Kind, MutationOp, MutationResult, StreamChange, StreamId};
use crate::wire::client::{Condition, Ttl};
use std::time::Duration;

fn rig() -> Rig {
    let mut rig = Rig::new(RigConfig::default());
    rig.run_for(Duration::from_secs(6));
    rig
}

#[test]
fn an_expiry_at_a_point_in_time_is_stored_exactly_through_any_node() {
    let mut rig = rig();
    for node in [A, B, C] {
        let (key, at) = (format!("key {node}"), Wall(rig.wall(A).0 + 60_000));
        let put = || Call::put(&key, "v").ttl(Ttl::At(at));
        for call in [put().when(Condition::IfAbsent), put(), Call::touch(&key, Ttl::At(at))] {
            assert_written(&rig.call(node, &call));
            let stored = rig.call(B, &Call::get(&key).r(3)).expires_at.unwrap();
            assert_eq!(stored, at);
        }
    }
}

#[test]
fn a_pending_entry_can_be_claimed_after_exactly_its_idle_time() {
    let mut rig = rig();
    let stream = |change| edit("stream", Kind::Stream, MutationOp::Stream(change));
    let group = |does| stream(StreamChange::Group(b"group", does));
    assert_written(&rig.call(A, &group(GroupChange::Create { after: None, make: true })));
    rig.run_for(200 * MILLI);
    // The entry is long enough for patches.
    let (fields, before) = (vec![&b"text"[..], &[b'x'; 600]], rig.wall(A));
    let add = stream(StreamChange::Add { id: NewId::Now, present: false, trim: None, fields });
    let MutationResult::Taken(ids) = answered(&rig.call(A, &add)) else { panic!("no id") };
    let id = StreamId::of(&ids[0]).unwrap();
    assert!(id.ms >= before.0, "{id} was added after {before:?}");
    assert_written(&rig.call(A, &group(GroupChange::Give { consumer: b"one", most: 1, confirmed: false })));
    let which = Which::Ids(vec![id]);
    let claim =
        Claim { consumer: b"two", idle: 100, which, at: None, times: None, force: false, quiet: true, last: None };
    for (pause, claimed) in [(50, 0), (60, 1), (0, 0)] {
        rig.run_for(pause * MILLI);
        let answer = answered(&rig.call(B, &group(GroupChange::Claim(claim.clone()))));
        assert!(matches!(&answer, MutationResult::Values(parts) if parts.len() == 2 * claimed), "{answer:?}");
    }
    let copies = [A, B, C].map(|node| rig.call(node, &Call::get("stream").r(1)).value);
    assert!(copies.iter().all(|copy| *copy == copies[0]));
}
