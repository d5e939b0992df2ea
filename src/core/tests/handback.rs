//! A node that layout changes went on without hands back its entries, and brings back no deleted key.

use super::requests::mutations::{answered, edit};
use super::schedules::{A, B, C, assert_written, value};
use crate::namespace::{Eviction, Namespace};
use crate::outbox::{AsideState, HandedBack};
use crate::testing::rig::node_id;
use crate::testing::{Call, Fate, Rig, RigConfig};
use crate::value::large::assemble;
use crate::value::{Hlc, Kind, MutationOp, MutationResult, PutCondition, Typed};
use crate::view::{AbsenceView, Handback};
use crate::wire::client::Status;
use crate::wire::peer::{PeerMessage, ReplicationKind};
use std::time::Duration;

const D: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

fn rig() -> Rig {
    let kept = Namespace { eviction: Eviction::None, value_max: 64 << 10, ..Namespace::new("kept") };
    let mut rig = Rig::new(RigConfig { nodes: 4, disks: 4, namespaces: vec![kept], ..RigConfig::default() });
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

/// Adds 500 members to a set.
fn add_members(key: &str, first: u32) -> Call {
    let names: Vec<String> = (first..first + 500).map(|number| format!("member-{number:07}")).collect();
    let pairs = names.iter().map(|name| (name.as_bytes(), &b""[..])).collect();
    edit(key, Kind::Set, MutationOp::Put { pairs, only: PutCondition::default() }).within("kept")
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
    let add = |first| add_members(&key, first);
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

#[test]
fn an_entry_that_one_owner_has_taken_is_sent_again_to_the_others() {
    let mut rig = rig();
    let [key] = keys(&rig);
    cut_off(&mut rig);
    assert_written(&rig.call(D, &put(&key, "D").w(1)));
    remove(&mut rig);
    let mut missed = [0; 3];
    // No repair hides a missing copy.
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicate { kind: ReplicationKind::Handback, .. } if to == A || missed[to] == 2 => Fate::Deliver,
        PeerMessage::Replicate { kind: ReplicationKind::Handback, .. } => {
            missed[to] += 1;
            Fate::Drop
        }
        PeerMessage::Replicated { .. } => Fate::Deliver,
        _ => Fate::Drop,
    });
    hand_back(&mut rig, Hlc::default(), false);
    assert_eq!([A, B, C].map(|owner| rig.stats(owner).entries), [1; 3]);
    assert_eq!(rig.stats(D).handed_back, 1);
}

#[test]
fn an_owner_that_takes_nothing_does_not_use_up_the_retries_of_another() {
    let mut rig = rig();
    let keys: [String; 2] = keys(&rig);
    cut_off(&mut rig);
    keys.iter().for_each(|key| assert_written(&rig.call(D, &put(key, "D").w(1))));
    remove(&mut rig);
    // B gets nothing. C misses the first attempt of the second window, which follows all retries for B.
    let (mut first, mut has_missed) = (None, false);
    rig.set_fate(move |_, to, message| match message {
        PeerMessage::Replicate { kind: ReplicationKind::Handback, key, .. } => {
            let is_second = *first.get_or_insert(key.hash) != key.hash;
            let is_missed = to == C && is_second && !std::mem::replace(&mut has_missed, true);
            if to == B || is_missed { Fate::Drop } else { Fate::Deliver }
        }
        PeerMessage::Replicated { .. } => Fate::Deliver,
        _ => Fate::Drop,
    });
    hand_back(&mut rig, Hlc::default(), false);
    rig.run_for(180 * SECOND);
    assert_eq!([A, B, C].map(|owner| rig.stats(owner).entries), [2, 0, 2]);
    assert_eq!(handed_back(&rig).number, 1, "the handback has ended without B");
}

/// D is removed with a string and a large set that only it has. The owners may have collected their tombstones.
fn with_unsafe_values() -> (Rig, [String; 2]) {
    let mut rig = rig();
    let [text, set] = keys(&rig);
    cut_off(&mut rig);
    assert_written(&rig.call(D, &put(&text, "D").w(1)));
    (0..8).for_each(|part| drop(answered(&rig.call(D, &add_members(&set, part * 500).w(1).r(1)))));
    let collected_early = Hlc::at(rig.wall(A) + 300 * SECOND);
    rig.absences[..D].iter_mut().for_each(|absence| absence.collected_early = collected_early);
    remove(&mut rig);
    (rig, [text, set])
}

fn repeat_handback(rig: &mut Rig, number: u64, is_withdrawn: bool) {
    let handback = Some(Handback { number, since: Hlc::default(), is_foreign: false });
    rig.absences[D] = AbsenceView { handback, is_withdrawn, keeps_unowned: true, ..AbsenceView::default() };
    rig.publish();
    rig.run_for(60 * SECOND);
}

fn handed_back(rig: &Rig) -> HandedBack {
    rig.nodes[D].report.unwrap().handed_back
}

#[test]
fn refused_values_are_set_aside_whole_and_a_repeated_handback_replaces_their_file() {
    let (mut rig, [text, set]) = with_unsafe_values();
    rig.aside[D].fault = Some(AsideState::Failed);
    hand_back(&mut rig, Hlc::default(), false);
    // A handback waits for the replay of hints, which this rig drops.
    rig.run_for(60 * SECOND);
    assert_eq!(handed_back(&rig), HandedBack { number: 1, refused: 2, set_aside: 0 });
    rig.aside[D].fault = None;
    for number in [2, 3] {
        repeat_handback(&mut rig, number, true);
        assert_eq!(handed_back(&rig), HandedBack { number, refused: 2, set_aside: 2 });
    }
    let [file] = Vec::from_iter(rig.aside[D].complete.values())[..] else {
        panic!("{:?}", rig.aside[D].complete.keys())
    };
    let pages = &file[set.as_bytes()];
    assert_eq!((&file[text.as_bytes()][..], pages.len()), (&[b"D".to_vec()][..], 8));
    assert_eq!(Typed::decode(&assemble(pages).unwrap()).unwrap().iter().count(), 4_000);
    assert_eq!(read(&mut rig, &text), None);
}

#[test]
fn a_catch_up_drops_no_refused_value_before_its_file_is_complete() {
    let (mut rig, _) = with_unsafe_values();
    rig.aside[D].fault = Some(AsideState::Writing);
    hand_back(&mut rig, Hlc::default(), false);
    repeat_handback(&mut rig, 2, false);
    assert_eq!((handed_back(&rig).number, rig.stats(D).entries), (0, 2));
    rig.aside[D].fault = None;
    rig.run_for(10 * SECOND);
    assert_eq!((handed_back(&rig), rig.stats(D).entries), (HandedBack { number: 2, refused: 2, set_aside: 2 }, 0));
}
