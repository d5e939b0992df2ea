//! Reads that a copy answers alone, on any thread (`coordinator::local::hits`), and reads that need a request.
//!
//! N = 3, R = W = 2, nodes A, B, C, which own every key; D owns nothing. Reads ask for R = 1.

use crate::testing::rig::node_id;
use crate::testing::{Call, Rig, RigConfig};
use crate::tests::schedules::{A, B, C, MILLI, assert_written, put};
use crate::{
    id::NamespaceId,
    namespace::Namespace,
    value::{Body, Entry, Version},
    view::Fence,
    wire::{
        client::{QuorumInfo, Status, Ttl},
        local::Wanted,
        peer::{KeyRef, ReplicaState},
    },
};
use std::time::Duration;

const D: usize = 3;
const NOW: Duration = Duration::ZERO;

fn one(key: &str) -> Call {
    Call::get(key).r(1)
}

/// A, B and C hold "v" under "k".
fn written() -> Rig {
    let mut rig = Rig::new(RigConfig { nodes: 4, ..RigConfig::default() });
    rig.relayout(&[A, B, C]);
    rig.run_for(Duration::from_secs(10));
    assert_written(&rig.call(A, &put("v").w(3)));
    rig
}

fn hit(rig: &mut Rig, node: usize, call: &Call) -> Option<String> {
    rig.hit(node, call, NOW).map(|(value, _)| String::from_utf8(value).unwrap())
}

#[test]
fn an_owner_answers_alone_what_a_request_is_answered() {
    let mut rig = written();
    for node in [A, B, C] {
        for call in [one("k"), one("k").strict()] {
            let (value, worth) = rig.hit(node, &call, NOW).unwrap();
            let answer = rig.call(node, &call);
            assert_eq!((answer.status, answer.value, answer.worth), (Status::Ok, Some(value), worth));
            assert_eq!(worth, QuorumInfo { acks: 1, epoch: answer.worth.epoch, ..QuorumInfo::default() });
        }
    }
    let stats = rig.stats(A);
    assert_eq!((stats.gets, stats.hits), (4, 4), "both ways are counted");
}

#[test]
fn what_more_than_one_copy_must_say_is_asked() {
    let mut rig = written();
    assert_eq!(hit(&mut rig, A, &Call::get("k")), None, "R = 2");
    assert_eq!(hit(&mut rig, D, &one("k")), None, "no owner");
    assert_eq!(hit(&mut rig, A, &one("none")), None, "a miss may be a hit elsewhere");
    assert_eq!(hit(&mut rig, A, &one("k").within("unknown")), None);
    assert_eq!(hit(&mut rig, A, &Call::get("k").r(0)), None, "refused, in words");
    assert_eq!(hit(&mut rig, A, &Call::get("k").r(1).w(9)), None);
    rig.call(A, &Call::delete("k").strict());
    assert_eq!(hit(&mut rig, A, &one("k")), None);
}

#[test]
fn a_namespace_that_reads_one_copy_needs_no_word_of_it() {
    let mut quick = Namespace::new("quick");
    (quick.r, quick.w) = (1, 3);
    let mut rig = Rig::new(RigConfig { namespaces: vec![quick], ..RigConfig::default() });
    assert_written(&rig.call(A, &Call::put("k", "v").within("quick")));
    assert_eq!(hit(&mut rig, B, &Call::get("k").within("quick")).as_deref(), Some("v"));
}

#[test]
fn a_copy_that_does_not_vote_answers_nothing_alone() {
    let mut rig = written();
    rig.set_state(A, ReplicaState::Syncing);
    assert_eq!(hit(&mut rig, A, &one("k")), None);
    rig.set_state(B, ReplicaState::SloppyOnly);
    assert_eq!(hit(&mut rig, B, &one("k").strict()), None);
    assert_eq!(hit(&mut rig, B, &one("k")).as_deref(), Some("v"));
    rig.set_agreed(false);
    assert_eq!(hit(&mut rig, C, &one("k").strict()), None);
    assert_eq!(hit(&mut rig, C, &one("k")).as_deref(), Some("v"));
    rig.set_fence(C, Some(Fence::Superseded));
    assert_eq!(hit(&mut rig, C, &one("k")), None);
}

#[test]
fn a_hint_for_another_owner_needs_a_request_only_if_it_is_newer() {
    let mut rig = written();
    rig.kill(C);
    rig.all_believe_down(C, true);
    rig.cut(A, B);
    rig.believe_down(A, B, true);
    // A keeps hints for the others, and they are as new as its copy.
    let version = rig.call(A, &Call::put("k", "new").w(1)).version.unwrap();
    assert!(rig.stats(A).hints > 0);
    assert_eq!(hit(&mut rig, A, &one("k")).as_deref(), Some("new"));
    let namespace = one("k").place().0;
    let key = KeyRef { namespace, hash: rig.hasher.hash(namespace, b"k"), key: b"k" };
    let version = Version { hlc: version.hlc.next(), ..version };
    let newer = Entry { version, expires_at: None, hold_until: None, body: Body::Value(b"newer") };
    rig.input(A, &[], |shard, now, _| {
        shard.context_mut().observe(now);
        assert!(shard.context_mut().keep_hint(node_id(C), &key, &newer));
    });
    assert_eq!(hit(&mut rig, A, &one("k")), None);
    assert_eq!(rig.call(A, &one("k")).value.as_deref(), Some(&b"newer"[..]));
}

#[test]
fn an_entry_about_to_end_is_not_judged_by_a_clock_that_may_be_behind() {
    let mut rig = written();
    assert_written(&rig.call(A, &put("short").ttl(Ttl::Millis(1_000)).w(3)));
    for behind in [0, 1, 5, 10, 20] {
        assert_eq!(rig.hit(A, &one("k"), MILLI * behind).map(|(value, _)| value), Some(b"short".to_vec()));
    }
    let end = rig.now() + Duration::from_millis(1_000);
    rig.run_for(Duration::from_millis(960));
    while rig.now() < end + MILLI * 50 {
        for behind in [0, 1, 5, 10, 20] {
            let alone = rig.hit(A, &one("k"), MILLI * behind);
            assert!(alone.is_none() || rig.now() < end, "{behind} ms behind, at {:?} of {end:?}", rig.now());
        }
        rig.run_for(MILLI);
    }
}

/// Four nodes, each with a copy of some keys of the namespace "quick", where R is 1.
fn quick() -> Rig {
    let mut quick = Namespace::new("quick");
    (quick.r, quick.w) = (1, 3);
    Rig::new(RigConfig { nodes: 4, namespaces: vec![quick], ..RigConfig::default() })
}

/// A value with its quorum.
type Found = Option<(Vec<u8>, QuorumInfo)>;

/// The values that A finds when it reads these keys together, and how many keys each turn dealt with.
fn together(rig: &mut Rig, namespace: &str, keys: &[String]) -> (Vec<Found>, Vec<usize>) {
    let namespace = NamespaceId::of(namespace);
    let wanted: Vec<_> = (keys.iter().map(String::as_bytes).enumerate())
        .map(|(place, key)| Wanted { place, shard: 0, hash: rig.hasher.hash(namespace, key), key })
        .collect();
    let (mut values, mut turns, mut hits) = (vec![None; keys.len()], Vec::new(), 0);
    rig.input(A, &[], |shard, now, _| {
        let mut left = &wanted[..];
        while !left.is_empty() {
            let looked = shard.hits((now.mono, || now.wall), namespace, left, |place, entry, worth| {
                let Body::Value(value) = entry.body else { panic!("a tombstone is no value") };
                values[place] = Some((value.to_vec(), worth));
            });
            if looked.has_many_uses {
                shard.take_uses();
            }
            assert!(looked.keys > 0);
            turns.push(looked.keys);
            (left, hits) = (&left[looked.keys..], hits + looked.hits);
        }
    });
    assert_eq!(hits, values.iter().flatten().count() as u64);
    (values, turns)
}

#[test]
fn keys_that_are_read_together_get_the_answers_of_single_reads() {
    let mut rig = quick();
    let keys: Vec<_> = (0..300).map(|number| format!("key-{number}")).collect();
    for key in &keys[..250] {
        assert_written(&rig.call(A, &Call::put(key, key).within("quick")));
        assert_written(&rig.call(A, &Call::put(key, "needs two votes")));
    }
    for key in &keys[..20] {
        rig.call(A, &Call::delete(key).within("quick"));
    }
    let (values, _) = together(&mut rig, "quick", &keys);
    let single: Vec<_> = keys.iter().map(|key| rig.hit(A, &Call::get(key).within("quick"), NOW)).collect();
    assert_eq!(values, single);
    assert!((100..230).contains(&values.iter().flatten().count()), "A owns three keys in four");
    assert!(together(&mut rig, "default", &keys).0.iter().all(Option::is_none));
    rig.set_state(A, ReplicaState::Syncing);
    assert!(together(&mut rig, "quick", &keys).0.iter().all(Option::is_none));
}

#[test]
fn large_values_that_are_read_together_take_several_turns() {
    let mut rig = quick();
    let is_of_a = |key: &String| rig.owners(&Call::get(key).within("quick")).contains(&A);
    let keys: Vec<_> = (0..100).map(|number| format!("key-{number}")).filter(is_of_a).take(5).collect();
    for key in &keys {
        assert_written(&rig.call(A, &Call::put(key, "v".repeat(40 << 10)).within("quick")));
    }
    let (values, turns) = together(&mut rig, "quick", &keys);
    assert_eq!((values.iter().flatten().count(), turns), (5, vec![2, 2, 1]));
}
