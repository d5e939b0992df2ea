//! Direct quorum reads, in which the client compares the versions of two owners itself.

use super::{ms, patient};
use crate::testing::mock_server::{FakeMesh, Fault};
use meshwork_core::wire::Status;
use std::time::{Duration, Instant};

#[tokio::test]
async fn a_read_that_needs_two_votes_asks_two_owners_at_once_and_a_coordinator_where_they_do_not_decide() {
    let fake = FakeMesh::start(3).await;
    fake.store.need(2);
    let mesh = fake.connect(patient()).await;
    mesh.set("k", "v").await.unwrap();
    // A coordinator's answer shows how many votes it takes.
    assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
    let before = fake.requests();
    let read = mesh.get_entry("k").await.unwrap().unwrap();
    assert_eq!((&read.value[..], read.worth.acks, mesh.get("none").await.unwrap()), (&b"v"[..], 2, None));
    assert_eq!(fake.requests() - before, 4);
    // More votes than two are a coordinator's business.
    fake.store.need(3);
    for _ in 0..3 {
        assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
    }
    assert_eq!(fake.requests() - before, 4 + 3 + 2);
}

#[tokio::test]
async fn an_owner_that_refuses_its_vote_or_is_silent_fails_no_read() {
    for fault in [Fault::Always(Status::NotOwner, false), Fault::Mute, Fault::Close] {
        for broken in 0..3 {
            let fake = FakeMesh::start(3).await;
            fake.store.need(2);
            let mesh = fake.connect(patient().attempt(ms(300), ms(10_000))).await;
            mesh.set("k", "v").await.unwrap();
            assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
            fake.nodes[broken].set(fault.clone());
            for _ in 0..3 {
                assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v", "{fault:?} of node {broken}");
            }
        }
    }
}

#[tokio::test]
async fn while_an_owner_is_away_the_two_others_vote() {
    const KEYS: u64 = 20;
    let fake = FakeMesh::start(3).await;
    fake.store.need(2);
    let mesh = fake.connect(patient().attempt(ms(300), ms(10_000))).await;
    for key in 0..KEYS {
        mesh.set(key.to_string(), "v").await.unwrap();
    }
    fake.nodes[2].set(Fault::Mute);
    let begun = Instant::now();
    loop {
        let is_disconnected = || mesh.shared.connections().iter().any(|link| link.avoided());
        let (was_away, before) = (is_disconnected(), fake.requests());
        for key in 0..KEYS {
            assert_eq!(mesh.get(key.to_string()).await.unwrap().unwrap(), "v");
        }
        // A coordinator takes one request, and votes take two.
        if was_away && is_disconnected() && fake.requests() - before >= 2 * KEYS {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "coordinators are asked although two owners are there");
        tokio::time::sleep(ms(50)).await;
    }
}

#[tokio::test]
async fn a_client_in_a_nodes_process_asks_one_other_node_for_its_vote() {
    let fake = FakeMesh::start(3).await;
    fake.store.need(2);
    let here = fake.first_here();
    let mesh = fake.builder().local(here.clone()).profile(patient()).connect().await.unwrap();
    let namespace = mesh.namespace("default");
    mesh.set("k", "v").await.unwrap();
    assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
    assert!(mesh.shared.quorums.needs_two(namespace.id), "a coordinator's answer shows it");
    // The first vote of a node waits for the link to it, and a coordinator answers.
    assert_eq!((mesh.get("k").await.unwrap().unwrap(), mesh.get("none").await.unwrap()), ("v".into(), None));
    let before = (here.batches(), fake.requests());
    assert_eq!((mesh.get("k").await.unwrap().unwrap(), mesh.get("none").await.unwrap()), ("v".into(), None));
    assert_eq!((here.batches(), fake.requests()), (before.0, before.1 + 2));
    // A node that gives no vote: a call asks a coordinator.
    fake.set_all(&Fault::Always(Status::NotOwner, false));
    assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
}
