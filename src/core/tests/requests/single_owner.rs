//! Tests which requests a node answers on the caller's thread (`coordinator::local::single_owner`,
//! `coordinator::local::votes`). All others need a message.

use super::mutations::{add, edit, include};
use crate::testing::{Call, Rig, RigConfig};
use crate::{
    id::ActorId,
    namespace::{Ack, Eviction, Namespace},
    rng::Rng,
    value::{Hlc, Kind, MutationOp, PutCondition, Query, Typed, Version},
    wire::{
        client::{Condition, Status, Ttl},
        inspect::Inspection,
        local::InlineMode,
    },
};
use std::time::Duration;

fn rig(nodes: usize, namespaces: Vec<Namespace>) -> Rig {
    let mut rig = Rig::new(RigConfig { nodes, n: 1, namespaces, ..RigConfig::default() });
    rig.run_for(Duration::from_secs(10));
    rig
}

#[test]
fn a_write_run_alone_gets_the_same_answer_as_a_request() {
    let (mut here, mut asked) = (rig(1, Vec::new()), rig(1, Vec::new()));
    let other = Version { hlc: Hlc(1), actor: ActorId(1) };
    let calls = [
        (Call::put("k", "v"), Status::Ok),
        (Call::put("k", "w").when(Condition::IfAbsent), Status::Conflict),
        (Call::put("k", "w").when(Condition::IfVersion(other)), Status::Conflict),
        (Call::put("k", "w").ttl(Ttl::Keep), Status::Ok),
        (Call::touch("k", Ttl::Millis(5_000)), Status::Ok),
        (add("k", 1), Status::Ok),
        (add("n", 1), Status::Ok),
        (add("n", 2), Status::Ok),
        (include("n", "a"), Status::WrongKind),
        (include("s", "a"), Status::Ok),
        (Call::delete("k"), Status::Ok),
        (Call::touch("k", Ttl::Millis(5_000)), Status::NotFound),
        (Call::put("k", "v").ttl(Ttl::Millis(0)), Status::Invalid),
        (Call::put("k", vec![0; 2 << 20]), Status::TooLarge),
    ];
    for (call, status) in &calls {
        let alone = here.answer_now(0, call, false).expect("nobody else has a say");
        let answer = asked.call(0, call);
        assert_eq!((alone.status, &alone.value, &alone.text), (answer.status, &answer.value, &answer.text), "{call:?}");
        assert_eq!((alone.status, alone.worth), (*status, answer.worth), "{call:?}");
    }
    for key in ["k", "n", "s"] {
        let [one, other] = [&mut here, &mut asked].map(|rig| rig.call(0, &Call::get(key)));
        assert_eq!((one.status, one.value.is_some()), (other.status, other.value.is_some()), "{key}");
    }
    let counts = |rig: &Rig| (rig.stats(0).puts, rig.stats(0).deletes, rig.stats(0).touches, rig.stats(0).errors);
    assert_eq!(counts(&here), counts(&asked));
}

/// A node that has just started decides carefully, and so takes the usual way.
#[test]
fn what_runs_at_once_leaves_the_same_as_what_goes_the_usual_way() {
    let mut rng = Rng::new(5);
    let (mut settled, mut new) = (rig(1, Vec::new()), Rig::new(RigConfig { nodes: 1, n: 1, ..RigConfig::default() }));
    for step in 0..600 {
        let (name, other) = (["a", "b"][usize::from(rng.below(2) == 0)], ["a", "c"][usize::from(rng.below(2) == 0)]);
        let value = [&b"123"[..], b"456", b"none"][usize::try_from(rng.below(3)).unwrap()];
        let (pairs, only) = (vec![(name.as_bytes(), value), (other.as_bytes(), value)], PutCondition::default());
        let (hash, number) = (["h", "i"][usize::from(rng.below(2) == 0)], ["n", "m"][usize::from(rng.below(2) == 0)]);
        let name = name.as_bytes();
        let call = match rng.below(12) {
            0..3 => add(number, 7),
            3..6 => edit(hash, Kind::Hash, MutationOp::Put { pairs: pairs.into(), only }),
            6 => edit(hash, Kind::Hash, MutationOp::AddTo { name, amount: 1 }),
            7 => edit(hash, Kind::Hash, MutationOp::Query(Query::Values(vec![name]))),
            8 => Call::touch(hash, Ttl::Millis(3_600_000)),
            9 => Call::put(number, "12"),
            10 => Call::delete(hash),
            _ => edit(hash, Kind::Hash, MutationOp::Remove(vec![name])),
        };
        let [one, other] = [&mut settled, &mut new].map(|rig| rig.call(0, &call));
        assert_eq!((one.status, &one.value, one.worth), (other.status, &other.value, other.worth), "{step}: {call:?}");
        let [one, other] = [&mut settled, &mut new].map(|rig| {
            let held = rig.call(0, &Call::get(hash));
            let typed = held.value.as_deref().and_then(Typed::decode);
            let fields: Vec<_> = typed
                .iter()
                .flat_map(|typed| typed.iter())
                .map(|(name, value)| (name.to_vec(), value.to_vec()))
                .collect();
            (fields, held.expires_at.is_some(), rig.call(0, &Call::get(number)).value)
        });
        assert_eq!(one, other, "{step}: {call:?}");
    }
    assert!(settled.answer_now(0, &add("last", 1), true).is_some(), "this one ran them at once");
    assert_eq!(new.answer_now(0, &add("last", 1), true), None, "and this one did not");
    new.call(0, &add("last", 1));
    let counts = |rig: &Rig| {
        let stats = rig.stats(0);
        (stats.puts, stats.gets, stats.hits, stats.misses, stats.deletes, stats.entries, stats.errors)
    };
    assert_eq!(counts(&settled), counts(&new));
}

#[test]
fn a_ttl_that_is_not_allowed_is_refused_although_the_value_would_keep_its_own() {
    let mut short = Namespace::new("short");
    (short.n, short.r, short.w, short.ttl_max) = (1, 1, 1, Some(1_000));
    let mut rig = rig(1, vec![short]);
    let add = |ttl| add("n", 1).within("short").ttl(Ttl::Millis(ttl));
    for (ttl, status) in [(1_000, Status::Ok), (1_000, Status::Ok), (1_001, Status::Invalid), (0, Status::Invalid)] {
        assert_eq!(rig.call(0, &add(ttl)).status, status, "{ttl}");
    }
}

#[test]
fn a_refused_write_is_left_to_the_usual_way_and_counts_once() {
    let mut kept = Namespace::new("kept");
    (kept.n, kept.r, kept.w, kept.eviction) = (1, 1, 1, Eviction::None);
    let mut rig =
        Rig::new(RigConfig { nodes: 1, n: 1, memory: 4 << 20, namespaces: vec![kept], ..RigConfig::default() });
    rig.run_for(Duration::from_secs(10));
    let put = |number: u32| Call::put(number.to_string(), vec![0; 10_000]).within("kept");
    let full = (0..1_000).find(|number| rig.call(0, &put(*number)).status == Status::OutOfMemory).expect("it fills");
    let counts = |rig: &Rig| [rig.stats(0).out_of_memory, rig.stats(0).puts, rig.stats(0).errors];
    let before = counts(&rig);
    assert_eq!(rig.answer_now(0, &put(full), true), None);
    assert_eq!(counts(&rig), before);
    assert_eq!(rig.answer_now(0, &put(full), false).map(|answer| answer.status), Some(Status::OutOfMemory));
    assert_eq!(counts(&rig), before.map(|count| count + 1));
}

#[test]
fn a_write_that_needs_other_nodes_or_a_disk_is_not_run_alone() {
    let mut logged = Namespace::new("logged");
    (logged.n, logged.r, logged.w, logged.ack) = (1, 1, 1, Ack::Log);
    let mut alone = rig(1, vec![logged]);
    assert!(alone.answer_now(0, &Call::put("k", "v"), false).is_some());
    assert_eq!(alone.answer_now(0, &Call::put("k", "v").within("logged"), false), None);
    assert_eq!(alone.answer_now(0, &Call::put("k", "v").within("unknown"), false), None);
    let mut rig = Rig::new(RigConfig::default());
    rig.run_for(Duration::from_secs(10));
    for call in [Call::put("k", "v"), Call::put("k", "v").w(1), Call::delete("k"), add("n", 1)] {
        assert_eq!(rig.answer_now(0, &call, false), None, "N = 3");
    }
}

#[test]
fn a_question_about_a_typed_value_is_answered_with_the_version_by_which_others_agree() {
    let mut rig = Rig::three();
    let inspection = rig.call(0, &Call::inspect("set")).value.unwrap();
    let layout = Inspection::decode(&inspection).unwrap().layout.unwrap();
    let count = edit("set", Kind::Set, MutationOp::Query(Query::Count));
    let ask = |rig: &mut Rig, node| {
        let own = rig.answer_alone(node, &count, InlineMode::Query(layout));
        let digest = rig.call(1 - node, &Call::vote("set", layout, true));
        (own, digest.status, digest.version)
    };
    let (nothing, status, version) = ask(&mut rig, 0);
    let nothing = nothing.expect("it has a vote on what is absent, too");
    assert_eq!(
        (nothing.status, nothing.version, status, version),
        (status, Some(Version::ZERO), Status::NotFound, None)
    );
    rig.call(0, &include("set", "a").w(3));
    let (one, status, version) = ask(&mut rig, 0);
    let one = one.unwrap();
    assert_eq!((one.status, one.version, one.worth.acks), (status, version, 2));
    assert_eq!(one.value, rig.call(2, &count).value, "as the first live owner says");
    // A value of another kind takes a request, which has the words for it.
    rig.call(0, &Call::put("set", "text"));
    assert_eq!(ask(&mut rig, 0).0, None);
    assert_eq!(rig.answer_alone(0, &include("set", "c"), InlineMode::Query(layout)), None, "it is no question");
}
