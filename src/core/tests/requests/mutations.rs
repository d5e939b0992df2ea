//! Typed values that several nodes edit: no acknowledged edit is lost, and none counts twice.

use crate::namespace::Namespace;
use crate::rng::Rng;
use crate::testing::{Call, CallResult, Fate, Rig, RigConfig, Ticket};
use crate::tests::schedules::{A, B, C, MILLI};
use crate::value::mutation::{Draw, score_bytes};
use crate::value::{End, Kind, ListChange, Mutation, MutationOp, MutationResult as Edited, Pairs, PutCondition, Typed};
use crate::wire::client::{Condition, Status, Ttl};
use crate::wire::peer::ReplicaState;
use std::{collections::BTreeSet, time::Duration};

/// By then owners have compared and repaired their copies.
const REPAIRED: Duration = Duration::from_secs(60);

pub(crate) fn edit(key: &str, kind: Kind, change: MutationOp<'_>) -> Call {
    Call::mutate(key, &Mutation { kind, change })
}

pub(crate) fn add(key: &str, amount: i64) -> Call {
    edit(key, Kind::Counter, MutationOp::Add(amount))
}

pub(crate) fn include(key: &str, member: &str) -> Call {
    edit(key, Kind::Set, MutationOp::Put { pairs: Pairs::one(member.as_bytes(), b""), only: PutCondition::default() })
}

fn exclude(key: &str, member: &str) -> Call {
    edit(key, Kind::Set, MutationOp::Remove(vec![member.as_bytes()]))
}

/// Adds a job to a list.
pub(crate) fn push(key: &str, job: &str) -> Call {
    let change = ListChange::Push { end: End::Last, present: false, values: vec![job.as_bytes()] };
    edit(key, Kind::List, MutationOp::List(change))
}

/// Removes a job from a list.
fn withdraw(key: &str, job: &str) -> Call {
    edit(key, Kind::List, MutationOp::List(ListChange::Remove { count: 0, value: job.as_bytes() }))
}

#[track_caller]
pub(crate) fn answered(answer: &CallResult) -> Edited {
    assert_eq!(answer.status, Status::Ok, "{answer:?}");
    Edited::decode(answer.value.as_deref().expect("an edit has an answer")).expect("one that this version knows")
}

pub(crate) fn members(answer: &CallResult) -> BTreeSet<String> {
    let value = answer.value.as_deref().unwrap_or_default();
    let typed = Typed::decode(value);
    let is_list = Kind::of_value(value) == Some(Kind::List);
    let all = typed.iter().flat_map(|typed| typed.iter());
    all.map(|(name, value)| String::from_utf8(if is_list { value } else { name }.to_vec()).unwrap()).collect()
}

/// The elements of a list in their order, with spaces between them.
fn jobs(answer: &CallResult) -> String {
    let typed = Typed::decode(answer.value.as_deref().unwrap_or_default());
    let jobs =
        typed.iter().flat_map(|typed| typed.iter()).map(|(_, value)| String::from_utf8_lossy(value).into_owned());
    jobs.collect::<Vec<_>>().join(" ")
}

fn text(answer: &CallResult) -> Option<&str> {
    answer.value.as_deref().map(|value| std::str::from_utf8(value).expect("a counter is read as text"))
}

#[test]
fn callers_at_all_nodes_get_numbers_of_their_own() {
    let mut rig = Rig::new(RigConfig { nodes: 5, latency: (MILLI / 10, MILLI * 3), ..RigConfig::default() });
    rig.run_for(Duration::from_secs(6));
    let tickets: Vec<Ticket> = (0..60)
        .map(|caller| {
            rig.run_for(MILLI / 3);
            rig.ask(caller % 5, &add("visits", 1))
        })
        .collect();
    let numbers: BTreeSet<i64> = tickets
        .into_iter()
        .map(|ticket| match answered(&rig.wait(ticket)) {
            Edited::Number(number) => number,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(numbers, (1..=60).collect());
    for node in 0..5 {
        assert_eq!(text(&rig.call(node, &Call::get("visits"))), Some("60"), "a counter reads as its number");
    }
}

#[test]
fn commands_of_other_kinds_are_refused_and_change_nothing() {
    let mut rig = Rig::three();
    assert_eq!(answered(&rig.call(A, &include("tags", "a"))), Edited::Names { added: 1, changed: 0 });
    let refused = rig.call(B, &add("tags", 1));
    assert_eq!((refused.status, refused.maybe_applied), (Status::WrongKind, false));
    rig.call(C, &Call::put("text", "many"));
    assert_eq!(answered(&rig.call(A, &add("text", 1))), Edited::NoNumber);
    assert_eq!(rig.call(A, &include("text", "a")).status, Status::WrongKind);
    rig.call(C, &Call::put("number", "41"));
    assert_eq!(answered(&rig.call(A, &add("number", 1))), Edited::Number(42));
    assert_eq!(members(&rig.call(C, &Call::get("tags"))), ["a".to_owned()].into());
}

#[test]
fn a_string_that_begins_like_a_set_is_refused_and_what_was_read_may_be_written_back() {
    let mut rig = Rig::three();
    rig.call(A, &include("tags", "a"));
    let held = rig.call(B, &Call::get("tags"));
    let (value, version) = (held.value.clone().unwrap(), held.version.unwrap());
    for call in [Call::put("copy", &value), Call::put("copy", &value).when(Condition::IfAbsent)] {
        let refused = rig.call(C, &call);
        assert_eq!((refused.status, refused.maybe_applied), (Status::Invalid, false), "{refused:?}");
    }
    assert_eq!(rig.call(A, &Call::get("copy")).status, Status::NotFound);
    // As a client does that changes the expiry alone.
    let again = Call::put("tags", &value).when(Condition::IfVersion(version)).ttl(Ttl::Millis(60_000));
    assert_eq!(rig.call(C, &again).status, Status::Ok);
    rig.call(A, &include("tags", "b"));
    assert_eq!(members(&rig.call(B, &Call::get("tags"))), ["a".to_owned(), "b".to_owned()].into());

    rig.call(A, &add("visits", 7));
    let held = rig.call(B, &Call::get("visits"));
    let again = Call::put("visits", "7").when(Condition::IfVersion(held.version.unwrap())).ttl(Ttl::Millis(60_000));
    assert_eq!(rig.call(C, &again).status, Status::Ok);
    assert_eq!(answered(&rig.call(B, &add("visits", 1))), Edited::Number(8), "it still counts");
}

#[test]
fn a_set_without_members_is_gone_and_a_new_one_never_expires() {
    let mut rig = Rig::three();
    rig.call(A, &include("tags", "a"));
    assert_eq!(rig.call(A, &Call::touch("tags", Ttl::Millis(60_000))).status, Status::Ok);
    rig.call(B, &include("tags", "b"));
    let held = rig.call(C, &Call::get("tags"));
    assert!(held.expires_at.is_some_and(|at| at <= rig.wall(C) + Duration::from_secs(60)), "an edit keeps the expiry");
    assert_eq!(answered(&rig.call(A, &exclude("tags", "a"))), Edited::Names { added: 0, changed: 1 });
    assert_eq!(answered(&rig.call(A, &exclude("tags", "b"))), Edited::Names { added: 0, changed: 1 });
    assert_eq!(rig.call(B, &Call::get("tags")).status, Status::NotFound);
    rig.call(C, &include("tags", "c"));
    let held = rig.call(A, &Call::get("tags"));
    assert_eq!((members(&held), held.expires_at), (["c".to_owned()].into(), None));
    rig.call(C, &include("tags", "e").ttl(Ttl::Millis(1_000)));
    assert_eq!(rig.call(A, &Call::get("tags")).expires_at, None, "only a new value takes the expiry of an edit");
    rig.call(B, &Call::delete("tags"));
    rig.call(C, &include("tags", "d"));
    assert_eq!(members(&rig.call(A, &Call::get("tags"))), ["d".to_owned()].into());
    for call in [add("limit", 1), add("limit", 1)] {
        rig.call(B, &call.ttl(Ttl::Millis(60_000)));
        let held = rig.call(C, &Call::get("limit"));
        assert!(held.expires_at.is_some_and(|at| at <= rig.wall(C) + Duration::from_secs(60)));
    }
}

#[test]
fn the_lowest_scores_are_taken_first() {
    let mut rig = Rig::three();
    let scores = [("x", 3.0), ("y", -1.5), ("z", 2.0)].map(|(name, score)| (name, score_bytes(score)));
    let pairs = scores.iter().map(|(name, score)| (name.as_bytes(), &score[..])).collect();
    rig.call(A, &edit("board", Kind::SortedSet, MutationOp::Put { pairs, only: PutCondition::default() }));
    let taken = rig.call(B, &edit("board", Kind::SortedSet, MutationOp::Take { count: 2, draw: Draw::Lowest }));
    let expected = [&b"y"[..], &score_bytes(-1.5), b"z", &score_bytes(2.0)].map(<[u8]>::to_vec);
    assert_eq!(answered(&taken), Edited::Taken(expected.to_vec()));
    assert_eq!(members(&rig.call(C, &Call::get("board"))), ["x".to_owned()].into());
}

#[test]
fn both_sides_of_a_partition_keep_their_edits() {
    let mut rig = Rig::three();
    for member in ["both", "old"] {
        rig.call(A, &include("tags", member).w(3));
    }
    rig.call(A, &add("visits", 10).w(3));
    let owners = rig.owners(&Call::get("tags"));
    let alone = owners[0];
    for other in owners[1..].iter().copied() {
        rig.cut(alone, other);
        rig.believe_down(alone, other, true);
        rig.believe_down(other, alone, true);
    }
    rig.run_for(Duration::from_secs(6));
    for (node, member) in [(alone, "here"), (owners[1], "there")] {
        assert_eq!(rig.call(node, &include("tags", member).r(1).w(1)).status, Status::Ok);
        assert_eq!(rig.call(node, &add("visits", 1).r(1).w(1)).status, Status::Ok);
    }
    assert_eq!(rig.call(owners[2], &exclude("tags", "old").r(1).w(1)).status, Status::Ok);
    rig.heal();
    for node in &owners {
        rig.all_believe_down(*node, false);
    }
    rig.run_for(REPAIRED);
    for node in owners {
        let expected = ["both", "here", "there"].map(str::to_owned).into();
        assert_eq!(members(&rig.call(node, &Call::get("tags"))), expected, "node {node}");
        assert_eq!(text(&rig.call(node, &Call::get("visits"))), Some("12"), "node {node}");
    }
}

#[test]
fn pushes_of_both_sides_of_a_partition_survive_in_the_order_of_their_times() {
    let mut rig = Rig::three();
    for job in ["a", "b", "c"] {
        rig.call(A, &push("jobs", job).w(3));
    }
    let owners = rig.owners(&Call::get("jobs"));
    let alone = owners[0];
    for other in owners[1..].iter().copied() {
        rig.cut(alone, other);
        rig.believe_down(alone, other, true);
        rig.believe_down(other, alone, true);
    }
    rig.run_for(Duration::from_secs(6));
    let pop = ListChange::Pop { end: End::First, count: 1 };
    let pop = edit("jobs", Kind::List, MutationOp::List(pop)).r(1).w(1);
    assert_eq!(answered(&rig.call(alone, &pop)), Edited::Taken(vec![b"a".to_vec()]));
    for (node, job) in [(alone, "d"), (owners[1], "e"), (alone, "f"), (owners[1], "g")] {
        assert_eq!(rig.call(node, &push("jobs", job).r(1).w(1)).status, Status::Ok);
        rig.run_for(MILLI * 10);
    }
    assert_eq!(rig.call(owners[2], &withdraw("jobs", "c").r(1).w(1)).status, Status::Ok);
    rig.heal();
    for node in &owners {
        rig.all_believe_down(*node, false);
    }
    rig.run_for(REPAIRED);
    for node in owners {
        assert_eq!(jobs(&rig.call(node, &Call::get("jobs"))), "b d e f g", "node {node}");
    }
}

#[test]
fn a_delete_takes_a_counter_that_its_coordinator_had_not_seen() {
    let mut rig = Rig::three();
    let owners = rig.owners(&Call::get("visits"));
    let behind = owners[2];
    rig.skew(behind, -50);
    rig.set_fate(move |_, to, _| if to == behind { Fate::Hold } else { Fate::Deliver });
    assert_eq!(answered(&rig.call(owners[0], &add("visits", 1))), Edited::Number(1));
    rig.clear_fate();
    let deleted = rig.ask(behind, &Call::delete("visits"));
    rig.release();
    assert_eq!(rig.wait(deleted).status, Status::Ok);
    for node in owners {
        assert_eq!(rig.call(node, &Call::get("visits")).status, Status::NotFound, "node {node}");
    }
}

#[test]
fn a_flush_also_takes_what_a_node_edits_that_has_not_heard_of_it() {
    let namespaces = vec![Namespace::new("users")];
    let mut rig = Rig::new(RigConfig { namespaces, ..RigConfig::default() });
    let put = |member: &str| include("tags", member).within("users");
    rig.call(A, &put("old").w(3));
    let owners = rig.owners(&put("old"));
    let (alone, others) = (owners[0], &owners[1..]);
    for other in others {
        rig.cut(alone, *other);
        rig.believe_down(alone, *other, true);
        rig.believe_down(*other, alone, true);
    }
    rig.empty(others, |table, mark| {
        table.flush("users", mark).unwrap();
    });
    rig.run_for(Duration::from_secs(6));
    assert_eq!(rig.call(alone, &put("new").r(1).w(1)).status, Status::Ok);
    rig.heal();
    rig.tell_namespaces(&owners);
    owners.iter().for_each(|node| rig.all_believe_down(*node, false));
    rig.run_for(REPAIRED);
    for node in owners {
        let held = rig.call(node, &Call::get("tags").within("users"));
        assert_eq!(members(&held), ["new".to_owned()].into(), "node {node}");
    }
}

/// Keys of the soak: so many sets, and as many lists.
const SETS: usize = 3;

/// The clients' answers about one key.
#[derive(Default)]
struct Told {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
    asked: Vec<String>,
    counted: i64,
    unknown: i64,
}

/// A random schedule of edits while links break and one node loses its memory.
fn soak(seed: u64) {
    let mut rng = Rng::fork(seed, "edits");
    let (least, spread) = (Duration::from_micros(50), MILLI * u32::try_from(rng.below(4)).unwrap());
    let mut rig = Rig::new(RigConfig {
        nodes: 3 + (seed % 3) as usize,
        latency: (least, least + spread),
        seed,
        ..RigConfig::default()
    });
    let nodes = rig.nodes() as u64;
    let mut open: Vec<(Ticket, usize, String, bool)> = Vec::new();
    let mut told: Vec<Told> = (0..2 * SETS).map(|_| Told::default()).collect();
    let wiped = usize::try_from(rng.below(nodes)).unwrap();
    for step in 0..250 {
        let node = usize::try_from(rng.below(nodes)).unwrap();
        let other = usize::try_from(rng.below(nodes)).unwrap();
        match rng.below(40) {
            0 if node != other => {
                rig.cut(node, other);
                if rng.below(2) == 0 {
                    rig.believe_down(node, other, true);
                    rig.believe_down(other, node, true);
                }
            }
            1..=2 => {
                rig.heal();
                (0..rig.nodes()).for_each(|node| rig.all_believe_down(node, !rig.is_running(node)));
            }
            3 if rig.is_running(wiped) && seed.is_multiple_of(2) => {
                rig.kill(wiped);
                rig.all_believe_down(wiped, true);
            }
            4 if !rig.is_running(wiped) => {
                rig.restart(wiped, ReplicaState::Syncing);
                rig.all_believe_down(wiped, false);
            }
            5 => rig.run_for(Duration::from_secs(rng.below(12))),
            _ if rig.is_running(node) => {
                let key = usize::try_from(rng.below(2 * SETS as u64)).unwrap();
                let asked = &mut told[key].asked;
                let removes = rng.below(4) == 0 && !asked.is_empty();
                let member = if removes {
                    asked.swap_remove(usize::try_from(rng.below(asked.len() as u64)).unwrap())
                } else {
                    format!("m{step}")
                };
                let call = match (rng.below(2), removes) {
                    (0, _) => (add(&format!("count {key}"), 1), String::new(), false),
                    (_, true) if key < SETS => (exclude(&format!("set {key}"), &member), member, true),
                    (_, false) if key < SETS => (include(&format!("set {key}"), &member), member, false),
                    (_, true) => (withdraw(&format!("set {key}"), &member), member, true),
                    (_, false) => (push(&format!("set {key}"), &member), member, false),
                };
                if !call.1.is_empty() && !removes {
                    told[key].asked.push(call.1.clone());
                }
                if call.2 {
                    // Whether or not it is acknowledged: it may be gone from now on.
                    told[key].removed.insert(call.1.clone());
                }
                open.push((rig.ask(node, &call.0), key, call.1, call.2));
            }
            _ => {}
        }
        rig.run_for(MILLI * u32::try_from(rng.below(20)).unwrap());
    }
    rig.heal();
    if !rig.is_running(wiped) {
        rig.restart(wiped, ReplicaState::Syncing);
    }
    (0..rig.nodes()).for_each(|node| rig.all_believe_down(node, false));
    rig.run_for(REPAIRED * 2);
    for (ticket, key, member, removes) in open {
        let answer = rig.reply(ticket).cloned();
        let (is_count, told) = (member.is_empty(), &mut told[key]);
        match answer {
            Some(answer) if answer.status == Status::Ok => match answered(&answer) {
                Edited::Number(_) if is_count => told.counted += 1,
                Edited::Names { .. } | Edited::Number(_) if !removes => drop(told.added.insert(member)),
                _ => {}
            },
            Some(answer) if !answer.maybe_applied && answer.status != Status::Unknown => {}
            Some(_) | None => told.unknown += i64::from(is_count),
        }
    }
    for (key, told) in told.iter().enumerate() {
        let mut seen = BTreeSet::new();
        for node in 0..rig.nodes() {
            let held = rig.call(node, &Call::get(format!("set {key}")));
            let shown = members(&held);
            let lost: Vec<_> =
                told.added.iter().filter(|it| !shown.contains(*it) && !told.removed.contains(*it)).collect();
            assert!(lost.is_empty(), "seed {seed}: set {key} at node {node} lost {lost:?}");
            let count = rig.call(node, &Call::get(format!("count {key}")));
            let count: i64 = text(&count).map_or(0, |count| count.parse().unwrap());
            let bounds = told.counted..=told.counted + told.unknown;
            assert!(bounds.contains(&count), "seed {seed}: count {key} at node {node} is {count}, expected {bounds:?}");
            seen.insert((held.version, count));
        }
        assert_eq!(seen.len(), 1, "seed {seed}: nodes disagree on key {key}");
    }
}

#[test]
fn no_acknowledged_edit_is_lost_or_counted_twice() {
    (0..20).for_each(soak);
}
