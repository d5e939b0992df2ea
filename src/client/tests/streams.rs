//! Streams and their workers against a mesh in memory.

use super::kind;
use crate::{ErrorKind, Mesh, StreamEntry, StreamId, Worker};
use std::{collections::BTreeSet, time::Duration};

const KEY: &str = "eu";

fn numbers(found: &[StreamEntry]) -> Vec<u64> {
    let number = |entry: &StreamEntry| std::str::from_utf8(entry.get("n").unwrap()).unwrap().parse().unwrap();
    found.iter().map(number).collect()
}

async fn next(worker: &mut Worker, most: u64) -> Vec<u64> {
    numbers(&worker.next(most).await.unwrap())
}

#[tokio::test]
async fn a_stream_keeps_entries_in_their_order() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    assert_eq!((streams.len(KEY).await.unwrap(), streams.after(KEY, StreamId::ZERO, 9).await.unwrap()), (0, vec![]));
    let mut ids = Vec::new();
    for number in 0..5 {
        ids.push(streams.add(KEY, [("n", number.to_string()), ("kind", "test".to_owned())]).await.unwrap());
    }
    assert!(ids.is_sorted());
    assert_eq!(numbers(&streams.after(KEY, ids[1], 2).await.unwrap()), [2, 3]);
    let newest = streams.newest(KEY, 2).await.unwrap();
    assert_eq!((numbers(&newest), newest[0].id), (vec![4, 3], ids[4]));
    assert_eq!((newest[0].get("kind").unwrap(), newest[0].get("none")), (&"test".into(), None));
    assert_eq!(newest[0].fields.len(), 2);
    assert!(streams.after(KEY, StreamId::MAX, 9).await.unwrap().is_empty());
    assert_eq!(streams.remove(KEY, [ids[0], ids[0], StreamId::MAX]).await.unwrap(), 1);
    assert_eq!((streams.trim(KEY, 2).await.unwrap(), streams.trim("none", 2).await.unwrap()), (2, 0));
    assert_eq!(streams.len(KEY).await.unwrap(), 2);
    assert_eq!(kind(streams.add(KEY, [("n", "1"); 0]).await), ErrorKind::Invalid);
    mesh.sets("s").add("set", ["a"]).await.unwrap();
    assert_eq!(kind(streams.add("set", [("n", "1")]).await), ErrorKind::WrongKind);
}

#[tokio::test]
async fn a_repeated_removal_does_not_deny_what_its_first_attempt_removed() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    let mut ids = Vec::new();
    for number in 0..4 {
        ids.push(streams.add(KEY, [("n", number.to_string())]).await.unwrap());
    }
    let mut worker = streams.worker(KEY, "mail", "one");
    assert_eq!(next(&mut worker, 4).await, [0, 1, 2, 3]);

    mesh.faults().lose_next_reply();
    assert_eq!(kind(streams.confirm(KEY, "mail", [ids[0]]).await), ErrorKind::Unknown);
    mesh.faults().lose_next_reply();
    worker.confirm([ids[1]]).await.expect("a worker goes on");
    assert_eq!(worker.confirm(ids.clone()).await.unwrap(), 2, "both were applied");

    mesh.faults().lose_next_reply();
    assert_eq!(kind(streams.remove(KEY, [ids[0]]).await), ErrorKind::Unknown);
    mesh.faults().lose_next_reply();
    assert_eq!(kind(streams.trim(KEY, 1).await), ErrorKind::Unknown);
    assert_eq!(streams.len(KEY).await.unwrap(), 1);
}

#[tokio::test]
async fn each_group_gets_every_entry_and_each_worker_its_own() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    streams.add(KEY, [("n", "0")]).await.unwrap();
    let (done, mut seen) = tokio::sync::mpsc::unbounded_channel();
    for name in 0..3 {
        let mut worker = mesh.faults().connect().streams("s").worker(KEY, "mail", format!("worker {name}"));
        let done = done.clone();
        tokio::spawn(async move {
            loop {
                let found = worker.next(4).await.unwrap();
                assert_eq!(worker.confirm(found.iter().map(|entry| entry.id)).await.unwrap(), found.len() as u64);
                numbers(&found).into_iter().for_each(|number| done.send(number).unwrap());
            }
        });
    }
    for number in 1..200 {
        streams.add(KEY, [("n", number.to_string())]).await.unwrap();
    }
    let mut all = BTreeSet::new();
    while all.len() < 200 {
        let number = tokio::time::timeout(Duration::from_secs(60), seen.recv()).await.unwrap().unwrap();
        assert!(all.insert(number), "{number} was handled twice");
    }
    let mut other = streams.worker(KEY, "audit", "a");
    assert_eq!(next(&mut other, 3).await, [0, 1, 2]);
}

#[tokio::test]
async fn what_a_dead_worker_left_goes_to_another() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    let [mut lost, mut other] = ["a", "b"].map(|name| streams.worker(KEY, "mail", name));
    for number in 0..3 {
        streams.add(KEY, [("n", number.to_string())]).await.unwrap();
    }
    assert_eq!((next(&mut lost, 2).await, next(&mut other, 9).await), (vec![0, 1], vec![2]));
    drop(lost);
    mesh.faults().advance(Duration::from_secs(61));
    let mut late = streams.worker(KEY, "mail", "c");
    let mut found = late.next(9).await.unwrap();
    assert_eq!(numbers(&found), [0, 1, 2], "b has not confirmed its entry either");
    assert_eq!(late.confirm(found.drain(..).map(|entry| entry.id)).await.unwrap(), 3);
    let mut quick = streams.worker(KEY, "mail", "d").take_over_after(Duration::from_millis(50));
    streams.add(KEY, [("n", "3")]).await.unwrap();
    assert_eq!(next(&mut late, 1).await, [3]);
    assert_eq!(next(&mut quick, 1).await, [3], "it waits until the time is over");
}

#[tokio::test]
async fn a_stream_outgrows_value_max_and_refuses_only_an_oversized_entry() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    let (text, oversized) = ("x".repeat(100_000), "x".repeat(1 << 20));
    for _ in 0..30 {
        streams.add(KEY, [("n", "1"), ("text", text.as_str())]).await.unwrap();
    }
    let (mut worker, mut count) = (streams.worker(KEY, "mail", "a"), 0);
    while count < 30 {
        let found = worker.next(u64::MAX).await.unwrap();
        count += found.len();
        worker.confirm(found.iter().map(|entry| entry.id)).await.unwrap();
    }
    assert_eq!(kind(streams.add(KEY, [("text", oversized.as_str())]).await), ErrorKind::TooLarge);
    assert_eq!((count, streams.len(KEY).await.unwrap()), (30, 30));
}

#[tokio::test]
async fn a_worker_that_waits_is_quiet_and_outlives_faults() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    let mut workers = ["a", "b", "c"].map(|name| streams.worker(KEY, "mail", name));
    let before = mesh.stats().calls;
    for worker in &mut workers {
        let found = tokio::time::timeout(Duration::from_millis(300), worker.next(1)).await;
        assert!(found.is_err(), "there is nothing");
    }
    let calls = mesh.stats().calls - before;
    assert!(calls < 30, "{calls} calls");
    let [mut worker, ..] = workers;
    let waits = tokio::spawn(async move { worker.next(1).await.unwrap() });
    mesh.faults().fail_next(crate::Error::new(ErrorKind::Unknown, "a lost answer"));
    // One of the two meets it.
    while streams.add(KEY, [("n", "7")]).await.is_err() {}
    assert_eq!(numbers(&waits.await.unwrap()), [7]);
}

#[tokio::test]
async fn a_group_without_workers_can_be_removed() {
    let mesh = Mesh::fake();
    let streams = mesh.streams("s");
    let id = streams.add(KEY, [("n", "1")]).await.unwrap();
    let mut worker = streams.worker(KEY, "mail", "a");
    assert_eq!(next(&mut worker, 1).await, [1]);
    assert_eq!(streams.confirm(KEY, "mail", [id, StreamId::MAX]).await.unwrap(), 1);
    assert!(streams.remove_group(KEY, "mail").await.unwrap());
    assert!(!streams.remove_group(KEY, "mail").await.unwrap() && !streams.remove_group("none", "mail").await.unwrap());
    assert_eq!(next(&mut worker, 1).await, [1], "it makes the group again");
    assert_eq!(id.to_string().parse(), Ok(id));
    assert!("1".parse::<StreamId>().is_err_and(|error| error.to_string().contains("1700000000000-0")));
}
