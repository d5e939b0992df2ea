//! Counters, sets, maps, lists and sorted sets against a mesh in memory.

use super::{kind, ms};
use crate::{Bytes, Consistency, Error, ErrorKind, Mesh};
use meshwork_core::value::{Kind, Mutation, MutationOp};
use std::{collections::BTreeSet, time::Duration};

const KEY: (&str, u64) = ("user", 42);
const TTL: Duration = Duration::from_secs(100);

fn texts(found: Vec<Bytes>) -> Vec<String> {
    found.into_iter().map(|value| String::from_utf8(value.to_vec()).unwrap()).collect()
}

#[tokio::test]
async fn concurrent_writers_of_a_counter_each_get_a_number() {
    let mesh = Mesh::fake();
    let clients = [mesh.clone(), mesh.faults().connect()];
    let tasks: Vec<_> = (0..50).map(|task| tokio::spawn(clients[task % 2].counters("c").add(KEY, 2))).collect();
    let mut sums = BTreeSet::new();
    for task in tasks {
        sums.insert(task.await.unwrap().unwrap());
    }
    assert_eq!(sums, (1..=50).map(|sum| sum * 2).collect());
    let counters = mesh.counters("c");
    assert_eq!(counters.get(KEY).await.unwrap(), 100);
    assert_eq!(mesh.namespace("c").get("user:42").await.unwrap().unwrap(), "100");
    assert_eq!(counters.add(KEY, -101).await.unwrap(), -1);
    assert_eq!(counters.get("none").await.unwrap(), 0);
}

#[tokio::test]
async fn a_counter_expires_and_is_deleted_like_any_value() {
    let mesh = Mesh::fake();
    let counters = mesh.counters("c");
    assert!(!counters.expire(KEY, TTL).await.unwrap(), "there is none");
    counters.add(KEY, 7).await.unwrap();
    assert!(counters.expire(KEY, TTL).await.unwrap());
    counters.add(KEY, 1).await.unwrap();
    mesh.faults().advance(TTL / 2);
    let left = counters.ttl_left(KEY).await.unwrap().unwrap();
    assert!(left <= TTL / 2 && left > TTL / 3, "{left:?}");
    assert_eq!(counters.get(KEY).await.unwrap(), 8);
    mesh.faults().advance(TTL);
    assert_eq!(counters.add(KEY, 1).await.unwrap(), 1, "it begins again");
    assert!(counters.delete(KEY).await.unwrap().applied);
    assert_eq!(counters.get(KEY).await.unwrap(), 0);
}

#[tokio::test]
async fn what_is_no_number_is_refused_in_words() {
    let mesh = Mesh::fake();
    let counters = mesh.counters("c");
    mesh.namespace("c").set("text", "Ada").await.unwrap();
    assert_eq!(kind(counters.add("text", 1).await), ErrorKind::WrongKind);
    assert_eq!(kind(counters.get("text").await), ErrorKind::WrongKind);
    mesh.namespace("c").set("number", "41").await.unwrap();
    assert_eq!(counters.add("number", 1).await.unwrap(), 42, "a number that was set as text goes on");
    counters.add("full", i64::MAX).await.unwrap();
    assert_eq!(kind(counters.add("full", 1).await), ErrorKind::Invalid);
    assert_eq!(counters.get("full").await.unwrap(), i64::MAX);
    mesh.sets("c").add("set", ["a"]).await.unwrap();
    for error in [
        counters.add("set", 1).await.map(drop),
        mesh.maps("c").get("set", "a").await.map(drop),
        mesh.maps("c").all("set").await.map(drop),
        mesh.lists("c").push_back("set", ["a"]).await.map(drop),
        mesh.sorted_sets("c").top("set", 1).await.map(drop),
    ] {
        assert_eq!(kind(error), ErrorKind::WrongKind);
    }
    assert_eq!(kind(counters.add("", 1).await), ErrorKind::Invalid, "an empty key");
}

#[tokio::test]
async fn a_set_counts_what_is_new() {
    let sets = Mesh::fake().sets("s");
    assert_eq!(sets.add(KEY, ["a", "b"]).await.unwrap(), 2);
    assert_eq!(sets.add(KEY, ["b", "c", "c"]).await.unwrap(), 1);
    assert!(sets.contains(KEY, "c").await.unwrap() && !sets.contains(KEY, "d").await.unwrap());
    assert_eq!(sets.remove(KEY, ["a", "d"]).await.unwrap(), 1);
    assert_eq!(texts(sets.members(KEY).await.unwrap().into_iter().collect()), ["b", "c"]);
    assert_eq!((sets.len(KEY).await.unwrap(), sets.len("none").await.unwrap()), (2, 0));
    assert!(sets.members("none").await.unwrap().is_empty());
    assert_eq!(sets.add(KEY, Vec::<String>::new()).await.unwrap(), 0);
}

#[tokio::test]
async fn a_map_changes_field_by_field() {
    let maps = Mesh::fake().maps("m");
    assert!(maps.set(KEY, "name", "Ada").await.unwrap());
    assert!(!maps.set(KEY, "name", "Eve").await.unwrap());
    assert_eq!(maps.set_many(KEY, [("name", "Ada"), ("city", "London")]).await.unwrap(), 1);
    assert_eq!((maps.add(KEY, "visits", 2).await.unwrap(), maps.add(KEY, "visits", -3).await.unwrap()), (2, -1));
    assert_eq!(kind(maps.add(KEY, "name", 1).await), ErrorKind::WrongKind);
    assert_eq!(maps.get(KEY, "name").await.unwrap().unwrap(), "Ada");
    assert_eq!(maps.get(KEY, "none").await.unwrap(), None);
    assert_eq!(maps.remove(KEY, ["city", "none"]).await.unwrap(), 1);
    let all = maps.all(KEY).await.unwrap();
    assert_eq!(all.into_iter().collect::<Vec<_>>(), [("name".into(), "Ada".into()), ("visits".into(), "-1".into())]);
    assert_eq!(maps.len(KEY).await.unwrap(), 2);
}

#[tokio::test]
async fn a_list_is_changed_at_both_ends() {
    let lists = Mesh::fake().lists("l");
    assert_eq!(lists.push_back(KEY, ["c", "d"]).await.unwrap(), 2);
    assert_eq!(lists.push_front(KEY, ["b", "a"]).await.unwrap(), 4);
    assert_eq!(texts(lists.range(KEY, 0, -1).await.unwrap()), ["a", "b", "c", "d"]);
    assert_eq!(texts(lists.range(KEY, -2, 100).await.unwrap()), ["c", "d"]);
    assert_eq!(lists.pop_front(KEY).await.unwrap().unwrap(), "a");
    assert_eq!(lists.pop_back(KEY).await.unwrap().unwrap(), "d");
    lists.push_back(KEY, ["e", "f"]).await.unwrap();
    assert_eq!(lists.trim(KEY, 1, 2).await.unwrap(), 2);
    assert_eq!(
        (texts(lists.range(KEY, 0, -1).await.unwrap()), lists.len(KEY).await.unwrap()),
        (vec!["c".to_owned(), "e".to_owned()], 2)
    );
    for _ in 0..2 {
        assert!(lists.pop_front(KEY).await.unwrap().is_some());
    }
    assert_eq!((lists.pop_front(KEY).await.unwrap(), lists.pop_back("none").await.unwrap()), (None, None));
    assert!(lists.range(KEY, 0, -1).await.unwrap().is_empty() && lists.len(KEY).await.unwrap() == 0);
}

#[tokio::test]
async fn each_value_of_a_list_is_popped_once() {
    let mesh = Mesh::fake();
    let jobs = mesh.lists("l");
    jobs.push_back("jobs", (0..40).map(|job| job.to_string())).await.unwrap();
    let workers: Vec<_> = (0..4)
        .map(|_| {
            let jobs = mesh.faults().connect().lists("l");
            tokio::spawn(async move {
                let mut done = Vec::new();
                while let Some(job) = jobs.pop_front("jobs").await.unwrap() {
                    done.push(job);
                }
                done
            })
        })
        .collect();
    let mut done = Vec::new();
    for worker in workers {
        done.extend(worker.await.unwrap());
    }
    assert_eq!((done.len(), done.into_iter().collect::<BTreeSet<_>>().len()), (40, 40));
}

#[tokio::test]
async fn a_leaderboard_has_the_best_first() {
    let boards = Mesh::fake().sorted_sets("z");
    assert!(boards.add(KEY, "ada", 10.0).await.unwrap());
    assert!(!boards.add(KEY, "ada", 12.5).await.unwrap());
    assert_eq!(boards.increment(KEY, "eve", 7.0).await.unwrap(), 7.0);
    assert_eq!(boards.increment(KEY, "eve", 6.0).await.unwrap(), 13.0);
    boards.add(KEY, "bob", -1.0).await.unwrap();
    let top = boards.top(KEY, 2).await.unwrap();
    assert_eq!(top, [("eve".into(), 13.0), ("ada".into(), 12.5)]);
    assert_eq!((boards.rank(KEY, "eve").await.unwrap(), boards.rank(KEY, "bob").await.unwrap()), (Some(0), Some(2)));
    assert_eq!((boards.rank(KEY, "joe").await.unwrap(), boards.score(KEY, "joe").await.unwrap()), (None, None));
    assert_eq!((boards.score(KEY, "ada").await.unwrap(), boards.len(KEY).await.unwrap()), (Some(12.5), 3));
    assert_eq!(boards.remove(KEY, ["bob", "joe"]).await.unwrap(), 1);
    assert_eq!(boards.top(KEY, u64::MAX).await.unwrap().len(), 2);
    assert!(boards.top(KEY, 0).await.unwrap().is_empty() && boards.top("none", 9).await.unwrap().is_empty());
    assert_eq!(kind(boards.add(KEY, "nan", f64::NAN).await), ErrorKind::Invalid);
    boards.add(KEY, "sky", f64::INFINITY).await.unwrap();
    assert_eq!(kind(boards.increment(KEY, "sky", f64::NEG_INFINITY).await), ErrorKind::Invalid);
}

#[tokio::test]
async fn an_edit_is_repeated_only_where_that_is_harmless() {
    let mesh = Mesh::fake();
    mesh.faults().lose_next_reply();
    let error = mesh.maps("m").set("k", "field", "value").await.unwrap_err();
    assert_eq!((error.kind(), error.attempts()), (&ErrorKind::Unknown, 1), "a removal might miss one of two writes");
    mesh.faults().lose_next_reply();
    let error = mesh.sets("s").add("k", ["a"]).await.unwrap_err();
    assert_eq!((error.kind(), error.attempts()), (&ErrorKind::Unknown, 1));
    mesh.faults().lose_next_reply();
    assert_eq!(kind(mesh.sets("s").remove("k", ["a"]).await), ErrorKind::Unknown);
    mesh.sets("s").add("k", ["a"]).await.unwrap();
    mesh.faults().lose_next_reply();
    let error = mesh.counters("c").add("k", 1).await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied(), "{error}");
    assert_eq!(mesh.counters("c").get("k").await.unwrap(), 1);
    mesh.faults().lose_next_reply();
    assert_eq!(mesh.sets("s").len("k").await.unwrap(), 1, "a question may be asked again");
}

#[tokio::test]
async fn a_repeated_removal_of_a_range_reports_no_count() {
    let mesh = Mesh::fake();
    mesh.sorted_sets("s").add("k", "a", 1.0).await.unwrap();
    let removal = Mutation { kind: Kind::SortedSet, change: MutationOp::RemoveScores { least: 0.0, most: 2.0 } };
    mesh.faults().lose_next_reply();
    assert_eq!(kind(mesh.namespace("s").edit("k", &removal).await), ErrorKind::Unknown);
    assert_eq!(mesh.sorted_sets("s").len("k").await.unwrap(), 0);
}

#[tokio::test]
async fn edits_take_options_and_fail_as_a_test_wants() {
    let mesh = Mesh::fake();
    let counters = mesh.counters("c");
    assert_eq!(counters.add("k", 1).deadline(ms(20_000)).consistency(Consistency::ALL).await.unwrap(), 1);
    mesh.faults().fail_next(Error::new(ErrorKind::OutOfMemory, "memory is full"));
    assert_eq!(kind(counters.add("k", 1).await), ErrorKind::OutOfMemory);
    mesh.faults().disconnect();
    assert!(matches!(kind(counters.add("k", 1).await), ErrorKind::Unavailable { .. }));
    mesh.faults().reconnect();
    assert_eq!(counters.add("k", 1).await.unwrap(), 2);
}

#[tokio::test]
async fn near_views_and_sessions_see_edits_at_once() {
    let mesh = Mesh::fake();
    let near = mesh.namespace("c").near(TTL);
    let me = mesh.session();
    for sum in 1..4 {
        assert_eq!(me.counters("c").add("k", 1).await.unwrap(), sum);
        assert_eq!(near.get("k").await.unwrap().unwrap(), sum.to_string());
        assert_eq!(me.counters("c").get("k").await.unwrap(), sum);
    }
}

#[tokio::test]
async fn values_that_did_not_know_of_each_other_stay_side_by_side() {
    let mesh = Mesh::fake();
    let carts = mesh.siblings("carts");
    let nothing = carts.get(KEY).await.unwrap();
    assert!(nothing.is_empty());
    for value in ["milk", "bread"] {
        carts.put(KEY, value, &nothing).await.unwrap();
    }
    let both = carts.get(KEY).await.unwrap();
    assert_eq!(texts(both.to_vec()), ["milk", "bread"]);
    carts.put(KEY, "late", &nothing).await.unwrap();
    carts.put(KEY, "milk,bread", &both).await.unwrap();
    assert_eq!(texts(carts.get(KEY).await.unwrap().to_vec()), ["late", "milk,bread"], "what was not seen stays");
    let join = |values: &[Bytes]| Bytes::from(values.join(&b","[..]));
    let joined = carts.resolve(KEY, join).await.unwrap().unwrap();
    assert_eq!((&joined[..], carts.get(KEY).await.unwrap().to_vec()), (&b"late,milk,bread"[..], vec![joined.clone()]));
    assert_eq!(carts.resolve(KEY, |_| panic!("there is one value")).await.unwrap(), Some(joined));
    assert_eq!(carts.resolve("none", |_| panic!("there is none")).await.unwrap(), None);
}

#[tokio::test]
async fn only_a_new_value_takes_the_expiry_of_an_edit() {
    let mesh = Mesh::fake();
    let counters = mesh.counters("c");
    counters.add(KEY, 1).ttl_if_new(TTL).await.unwrap();
    mesh.faults().advance(TTL / 2);
    assert_eq!(counters.add(KEY, 1).ttl_if_new(TTL).await.unwrap(), 2);
    mesh.faults().advance(TTL * 2 / 3);
    assert_eq!(counters.add(KEY, 1).ttl_if_new(TTL).await.unwrap(), 1, "it ended with the first one's time");
}
