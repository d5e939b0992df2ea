//! A node that layout changes went on without hands back its entries, and brings back no deleted key.

use super::requests::mutations::{answered, edit};
use super::schedules::{A, B, C, assert_written, value};
use crate::namespace::{Eviction, Namespace};
use crate::testing::rig::node_id;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::value::{Hlc, Kind, MutationOp, MutationResult, PutCondition};
use crate::view::{AbsenceView, Handback};
use crate::wire::client::Status;
use crate::wire::peer::{PeerMessage, ReplicationKind};
use std::time::Duration;

const D: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

fn rig() -> Rig {
    let kept = Namespace { eviction: Eviction::None, value_max: 64 << 10, ..Namespace::new("kept") };
    let mut rig = Rig::new(RigConfig { nodes: 4, namespaces: vec![kept], ..RigConfig::default() });
    // Only the handback may carry D's writes.
    rig.set_fate(|_, _, message| match message {
        PeerMessage::Replicate { kind: ReplicationKind::Hint, .. } => Fate::Drop,
        _ => Fate::Deliver,
    });
    rig.run_for(6 * SECOND);
    rig
}

/// Keys that D owns.
fn keys<const N: usize>(rig: &Rig) -> [String; N] {
    let mut owned = (0..).map(|number| format!("key-{number}")).filter(|key| rig.owners(&get(key)).contains(&D));
    std::array::from_fn(|_| owned.next().unwrap())
}

fn get(key: &str) -> Call {
    Call::get(key).within("kept")
}

fn put(key: &str, value: &str) -> Call {
    Call::put(key, value).within("kept")
}

fn delete(key: &str) -> Call {
    Call::delete(key).within("kept")
}

fn cut_off(rig: &mut Rig) {
    rig.run_for(SECOND);
    rig.all_believe_down(D, true);
    for other in [A, B, C] {
        rig.cut(D, other);
        rig.believe_down(D, other, true);
    }
}

fn remove(rig: &mut Rig) {
    rig.absences[D].keeps_unowned = true;
    rig.transition(&[A, B, C]);
}

fn hand_back(rig: &mut Rig, since: Hlc, is_foreign: bool) {
    let handback = Some(Handback { number: 1, since, is_foreign });
    rig.absences[D] = AbsenceView { handback, is_withdrawn: true, keeps_unowned: true, ..AbsenceView::default() };
    rig.heal();
    [A, B, C].into_iter().for_each(|other| rig.believe_down(D, other, false));
    rig.all_believe_down(D, false);
    rig.run_for(10 * SECOND);
}

fn read(rig: &mut Rig, key: &str) -> Option<String> {
    let answer = rig.call(A, &get(key).r(3));
    assert!(matches!(answer.status, Status::Ok | Status::NotFound), "{answer:?}");
    value(&answer).map(str::to_owned)
}

#[test]
fn the_writes_and_deletes_since_the_cut_reach_the_new_owners_and_lose_to_later_ones() {
    let mut rig = rig();
    let [old, written, deleted, overwritten, deleted_later] = keys(&rig);
    [&old, &deleted].into_iter().for_each(|key| assert_written(&rig.call(A, &put(key, "old").w(3))));
    cut_off(&mut rig);
    let since = Hlc::at(rig.wall(D));
    for call in [put(&written, "D"), delete(&deleted), put(&overwritten, "D"), put(&deleted_later, "D")] {
        assert_written(&rig.call(D, &call.w(1)));
    }
    remove(&mut rig);
    [put(&overwritten, "A"), delete(&deleted_later)].iter().for_each(|call| assert_written(&rig.call(A, call)));
    assert_eq!(read(&mut rig, &written), None);
    hand_back(&mut rig, since, false);
    let found = [old, written, deleted, overwritten, deleted_later].map(|key| read(&mut rig, &key));
    assert_eq!(found.each_ref().map(Option::as_deref), [Some("old"), Some("D"), None, Some("A"), None]);
    assert_eq!(rig.stats(D).handed_back, 4);
}

#[test]
fn a_large_collection_is_handed_back_whole() {
    let mut rig = rig();
    let [key] = keys(&rig);
    let add = |first: u32| {
        let names: Vec<String> = (first..first + 500).map(|number| format!("member-{number:07}")).collect();
        let pairs = names.iter().map(|name| (name.as_bytes(), &b""[..])).collect();
        edit(&key, Kind::Set, MutationOp::Put { pairs, only: PutCondition::default() }).within("kept")
    };
    cut_off(&mut rig);
    (0..8).for_each(|part| drop(answered(&rig.call(D, &add(part * 500).w(1).r(1)))));
    remove(&mut rig);
    hand_back(&mut rig, Hlc::default(), false);
    assert!(rig.stats(A).pulls > 0);
    for first in [0, 3_500] {
        assert_eq!(answered(&rig.call(A, &add(first))), MutationResult::Names { added: 0, changed: 0 });
    }
}

/// The tombstone is kept for an awaited node. Otherwise it goes, and the owners must refuse the old value.
#[test]
fn a_value_that_was_deleted_during_the_absence_stays_deleted() {
    for is_awaited in [true, false] {
        let mut rig = rig();
        let [key] = keys(&rig);
        rig.nodes.iter_mut().for_each(|node| node.shard.as_mut().unwrap().set_garbage_max(0));
        assert_written(&rig.call(A, &put(&key, "old").w(3)));
        cut_off(&mut rig);
        let collected_early = Hlc::at(rig.wall(A) + 300 * SECOND);
        for absence in &mut rig.absences[..D] {
            (absence.awaited, absence.collected_early) =
                (Vec::from_iter(is_awaited.then_some(node_id(D))), collected_early);
        }
        remove(&mut rig);
        assert_written(&rig.call(A, &delete(&key)));
        rig.run_for(30 * SECOND);
        assert_eq!(rig.stats(A).entries, u64::from(is_awaited));
        hand_back(&mut rig, Hlc::default(), false);
        assert_eq!(read(&mut rig, &key), None, "{is_awaited}");
    }
}

#[test]
fn the_entries_of_another_mesh_are_taken_whatever_their_age() {
    let mut rig = rig();
    let [key] = keys(&rig);
    cut_off(&mut rig);
    assert_written(&rig.call(D, &put(&key, "D").w(1)));
    remove(&mut rig);
    rig.run_for(1_200 * SECOND);
    hand_back(&mut rig, Hlc::default(), true);
    assert_eq!(read(&mut rig, &key).as_deref(), Some("D"));
}
