//! The client against fake nodes over real links: deadlines, retries, faults, batching, and what errors say.

use crate::testing::mock_server::{FakeLocal, FakeMesh, Fault, until};
use crate::{Error, ErrorKind, Mesh, MeshState, Profile, Tls};
use meshwork_core::wire::{
    Status, Ttl,
    control::{ClientControl, ControlReply},
};
use meshwork_transport::{Authority, Role};
use std::{
    cell::Cell,
    future::IntoFuture,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

mod collections;
mod direct_reads;
mod faults;
mod get_or_load;
mod links;
mod near_cache;
#[cfg(feature = "crdts")]
mod replicas;
mod runtimes;
mod sessions;
mod streams;
mod tasks;
mod updates;
mod views;
mod watch;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Patient enough for a busy machine; retries as by default.
fn patient() -> Profile {
    Profile::default().deadline(ms(20_000)).attempt(ms(10_000), ms(10_000)).dial(ms(10_000))
}

fn kind(result: Result<impl Sized, Error>) -> ErrorKind {
    result.err().expect("it failed").kind().clone()
}

fn occupied(mesh: &Mesh) -> usize {
    mesh.shared.connections().iter().map(|link| link.occupied()).sum()
}

#[tokio::test]
async fn what_was_set_is_read_back_with_its_version_and_worth() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    assert_eq!(*mesh.state().borrow(), MeshState::Connected { epoch: 1, nodes: 3 });
    let first = mesh.set("k", "one").await.unwrap();
    assert!(first.applied && first.worth.acks == 1);
    let entry = mesh.get_entry("k").await.unwrap().unwrap();
    assert_eq!((&entry.value[..], Some(entry.version)), (&b"one"[..], first.version));
    assert!(entry.node.is_some());
    let refused = mesh.set("k", "two").if_absent().await.unwrap();
    assert!(!refused.applied && refused.current == first.version);
    assert!(mesh.set("k", "two").if_version(entry.version).await.unwrap().applied);
    assert!(mesh.touch("k", ms(1000)).await.unwrap());
    assert!(mesh.delete("k").await.unwrap().applied);
    assert_eq!(mesh.get("k").await.unwrap(), None);
    assert!(!mesh.touch("k", ms(1000)).await.unwrap());
}

#[tokio::test]
async fn a_write_that_takes_effect_once_is_not_repeated_over_a_later_one() {
    let mesh = Mesh::fake();
    let (cache, other) = (mesh.namespace("default"), mesh.faults().connect());
    mesh.faults().lose_next_reply();
    cache.set_once(b"calm", b"first", Ttl::Default).await.expect("no other write has come");
    assert_eq!(other.get("calm").await.unwrap().unwrap(), "first");
    mesh.faults().lose_next_reply();
    cache.set_once(b"brief", b"first", Ttl::Millis(1)).await.expect("its own expiry is no other write");

    mesh.faults().lose_next_reply();
    let overwrite = async {
        for _ in 0..10_000 {
            if other.get("busy").await.unwrap().is_some() {
                break;
            }
            tokio::task::yield_now().await;
        }
        other.set("busy", "second").await.unwrap();
    };
    let (written, ()) = tokio::join!(cache.set_once(b"busy", b"first", Ttl::Default), overwrite);
    assert!(written.err().is_none_or(|error| error.maybe_applied()));
    assert_eq!(other.get("busy").await.unwrap().unwrap(), "second");
}

#[tokio::test]
async fn the_age_of_an_entry_follows_the_nodes_clock_and_not_this_machines() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    mesh.set("k", "v").await.unwrap();
    let entry = mesh.get_entry("k").await.unwrap().unwrap();
    let age = Duration::from_millis(crate::testing::mock_server::WALL.0 - entry.version.hlc.wall().0);
    assert!(entry.age() >= age && entry.age() < age + Duration::from_secs(3_600), "{:?}", entry.age());
}

#[tokio::test]
async fn a_value_too_large_for_the_small_stream_comes_back_whole() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    let value = vec![7u8; 1 << 20];
    mesh.set("big", &value).await.unwrap();
    assert_eq!(mesh.get("big").await.unwrap().unwrap(), value);
}

#[tokio::test]
async fn what_cannot_be_valid_is_refused_before_anything_is_sent() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    assert_eq!(kind(mesh.get("").await), ErrorKind::Invalid);
    assert_eq!(kind(mesh.get(vec![1; 1025]).await), ErrorKind::TooLarge);
    assert_eq!(kind(mesh.set("k", vec![1; (1 << 20) + 1]).await), ErrorKind::TooLarge);
    assert_eq!(kind(mesh.set("k", "v").ttl(Duration::ZERO).await), ErrorKind::Invalid);
    assert_eq!(kind(mesh.set("k", "v").ttl(Duration::MAX).await), ErrorKind::Invalid);
    let error = mesh.touch("k", Duration::from_secs(600 * 365 * 86_400)).await.unwrap_err();
    assert!(error.to_string().contains("year 2500"), "{error}");
    assert_eq!((error.attempts(), fake.requests()), (0, 0));
}

#[tokio::test]
async fn calls_of_many_tasks_share_batches() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    mesh.get("warm").await.unwrap();
    let before = fake.nodes[0].batches.load(Ordering::SeqCst);
    let tasks: Vec<_> = (0..500u32)
        .map(|i| {
            let mesh = mesh.clone();
            tokio::spawn(async move { mesh.set(i.to_be_bytes(), "v").await.map(drop) })
        })
        .collect();
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    let batches = fake.nodes[0].batches.load(Ordering::SeqCst) - before;
    assert!(batches < 100, "500 requests came in {batches} batches");
    assert_eq!(fake.store.writes(), 500);
}

#[tokio::test]
async fn many_keys_are_read_in_order_each_on_its_own() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    let mut batch = mesh.batch();
    for i in 0..3000u32 {
        batch = batch.set(i.to_be_bytes(), i.to_string());
    }
    assert!(batch.send().await.iter().all(Result::is_ok));
    let keys: Vec<_> = (0..3001u32).map(u32::to_be_bytes).chain([[0xff; 4]]).collect();
    let mut got = mesh.get_many(&keys).await;
    assert_eq!(got.pop().unwrap().unwrap(), None);
    assert_eq!(got.pop().unwrap().unwrap(), None);
    for (i, value) in got.into_iter().enumerate() {
        assert_eq!(value.unwrap().unwrap(), i.to_string());
    }
    assert!(fake.nodes.iter().all(|node| node.requests() > 1000), "keys spread over all nodes");
    assert_eq!(kind(mesh.get_many([""]).await.pop().unwrap()), ErrorKind::Invalid);
}

#[tokio::test]
async fn a_silent_node_costs_a_write_its_deadline_and_the_error_says_it_may_be_applied() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(Profile::default().deadline(ms(60)).dial(ms(10_000))).await;
    fake.set_all(&Fault::Mute);
    let error = mesh.set("k", "v").await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied(), "{error}");
    let error = mesh.get("k").await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Timeout && !error.maybe_applied(), "{error}");
    assert_eq!(occupied(&mesh), 0);
    assert_eq!(mesh.stats().in_flight, 0);
}

#[tokio::test]
async fn calls_go_around_a_node_that_is_silent() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient().attempt(ms(300), ms(300))).await;
    fake.nodes[1].set(Fault::Mute);
    for i in 0..200u32 {
        mesh.set(i.to_be_bytes(), "v").await.unwrap();
    }
    let asked = fake.nodes[1].requests();
    assert!(asked < 30, "the silent node was asked {asked} times");
    fake.nodes[1].set(Fault::None);
    let silent = || mesh.shared.connections().iter().any(|link| link.avoided());
    until("the node's probe is answered", || !silent()).await;
}

#[tokio::test]
async fn an_error_that_proves_nothing_was_applied_is_retried_even_for_conditional_writes() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    for status in [Status::NotOwner, Status::NotReady, Status::StaleEpoch, Status::Overloaded { retry_after_ms: 1 }] {
        fake.set_all(&Fault::First(2, status, false));
        let key = format!("{status:?}");
        assert!(mesh.set(&key, "v").if_absent().await.unwrap().applied, "{status:?}");
    }
    assert_eq!((mesh.stats().retries, mesh.stats().calls >= 4), (8, true));
}

#[tokio::test]
async fn a_refused_value_is_sent_again_only_with_time_to_wait_as_long_again() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient().deadline(ms(3_900)).attempt(ms(3_000), ms(3_000))).await;
    let status = Status::Overloaded { retry_after_ms: 2_000 };
    fake.set_all(&Fault::First(1, status, false));
    mesh.set("short", "v").await.unwrap();
    fake.set_all(&Fault::First(1, status, false));
    let error = mesh.set("long", vec![0u8; 4_000]).await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Overloaded && error.attempts() == 1 && !error.maybe_applied(), "{error}");
}

#[tokio::test]
async fn a_node_that_refuses_for_its_own_state_is_avoided_and_costs_no_budget() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    while mesh.shared.budget.take(0) {}
    until("all links are up", || mesh.shared.connections().iter().filter(|link| link.is_up()).count() == 3).await;
    for status in [Status::NotReady, Status::ClockSkew] {
        fake.nodes[1].set(Fault::Always(status, false));
        let before = fake.nodes[1].requests();
        for i in 0..200u32 {
            assert!(mesh.set(format!("{status:?}-{i}"), "v").if_absent().await.unwrap().applied);
        }
        let asked = fake.nodes[1].requests() - before;
        assert!(asked < 40, "the node that refuses was asked {asked} times");
        fake.nodes[1].set(Fault::None);
        until("the node is asked again", || !mesh.shared.connections().iter().any(|link| link.avoided())).await;
    }
}

#[tokio::test]
async fn a_conditional_write_is_not_repeated_once_it_may_be_applied() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    fake.set_all(&Fault::Always(Status::Unknown, true));
    let error = mesh.set("k", "v").if_absent().await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied() && error.attempts() == 1, "{error:?}");
    assert_eq!(fake.requests(), 1);
    let error = mesh.set("k", "v").await.unwrap_err();
    assert_eq!((error.attempts(), fake.requests()), (3, 4), "an unconditional one is");
}

#[tokio::test]
async fn retries_end_with_the_budget() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient().backoff(ms(0), ms(0))).await;
    fake.set_all(&Fault::Always(Status::NotReady, false));
    let tasks: Vec<_> = (0..1000u32)
        .map(|i| {
            let mesh = mesh.clone();
            tokio::spawn(async move { kind(mesh.get(i.to_be_bytes()).await) })
        })
        .collect();
    for task in tasks {
        assert_eq!(task.await.unwrap(), ErrorKind::Unavailable { need: 0, have: 0 });
    }
    let retries = mesh.stats().retries;
    assert!((1024..=1024 + 100).contains(&retries), "{retries} retries of 1000 calls");
    assert_eq!(fake.requests(), 1000 + retries);
}

#[tokio::test]
async fn errors_that_repeating_cannot_mend_are_not_retried() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    let cases = [
        (Status::TooLarge, ErrorKind::TooLarge),
        (Status::OutOfMemory, ErrorKind::OutOfMemory),
        (Status::Denied, ErrorKind::Denied),
        (Status::WrongKind, ErrorKind::WrongKind),
        (Status::NoSuchNamespace, ErrorKind::NoSuchNamespace),
        (Status::Invalid, ErrorKind::Invalid),
        (Status::Unsupported, ErrorKind::Unsupported),
    ];
    for (status, expected) in cases {
        fake.set_all(&Fault::Always(status, false));
        let error = mesh.namespace("n").get("k").await.unwrap_err();
        assert_eq!((error.kind(), error.attempts()), (&expected, 1));
        assert!(!error.is_retryable() && !error.hint().is_empty());
    }
    assert_eq!(fake.requests(), 7);
}

#[tokio::test]
async fn a_node_that_talks_garbage_loses_its_link_and_others_answer() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient().attempt(ms(10_000), ms(2_000))).await;
    fake.nodes[0].set(Fault::Garbage);
    // At the same time, because each write on the lost link waits out its attempt.
    let writes: Vec<_> = (0..60u32).map(|i| tokio::spawn(mesh.set(i.to_be_bytes(), "v").into_future())).collect();
    for write in writes {
        write.await.unwrap().unwrap();
    }
    assert!(mesh.stats().retries > 0);
}

#[tokio::test]
async fn a_lost_link_is_made_again_and_harmless_calls_survive_it() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    mesh.set("k", "v").await.unwrap();
    fake.nodes[0].drop_links();
    until("the link is made again", || mesh.stats().reconnects > 0).await;
    assert_eq!(mesh.get("k").await.unwrap().unwrap(), "v");
    fake.nodes[0].set(Fault::Close);
    let (profile, sent) = (patient().attempt(ms(10_000), ms(1_000)), std::time::Instant::now());
    let error = mesh.set("k", "w").if_absent().profile(&profile).await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Unknown && error.maybe_applied(), "{error:?}");
    assert!(sent.elapsed() >= ms(950), "the write could still run after the error, and overwrite the next one");
}

#[tokio::test]
async fn a_stopped_node_is_gone_around() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    fake.nodes[2].stop();
    for i in 0..100u32 {
        mesh.set(i.to_be_bytes(), "v").await.unwrap();
    }
    assert_eq!(fake.store.writes(), 100);
}

#[tokio::test]
async fn dropping_a_call_gives_its_slot_back() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    fake.set_all(&Fault::Mute);
    for _ in 0..100 {
        let call = mesh.get("k").into_future();
        tokio::select! {
            biased;
            _ = call => panic!("nobody answers"),
            () = tokio::task::yield_now() => {}
        }
    }
    assert_eq!((occupied(&mesh), mesh.stats().in_flight), (0, 0));
}

#[tokio::test]
async fn calls_beyond_the_limit_are_refused_at_once() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient().in_flight(10)).await;
    fake.set_all(&Fault::Mute);
    let waiting: Vec<_> = (0..10)
        .map(|_| {
            let mesh = mesh.clone();
            tokio::spawn(async move { mesh.get("k").await.map(drop) })
        })
        .collect();
    until("ten are in flight", || mesh.stats().in_flight == 10).await;
    let error = mesh.get("k").await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Overloaded && error.attempts() == 0 && error.is_retryable());
    waiting.iter().for_each(|task| task.abort());
}

#[tokio::test]
async fn a_closed_mesh_says_so() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.connect(patient()).await;
    mesh.clone().close().await;
    assert_eq!(kind(mesh.get("k").await), ErrorKind::Closed);
    assert_eq!(*mesh.state().borrow(), MeshState::Closed);
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused_with_the_reason() {
    let fake = FakeMesh::start(1).await;
    let stranger = Authority::new("test").unwrap();
    let pair = stranger.issue(Role::Client, "stranger", 1).unwrap();
    let builder = fake.builder().tls(Tls::pem(stranger.pem(), pair.cert, pair.key)).profile(Profile::default());
    let error = builder.connect().await.map(drop).unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Tls, "{error}");
    assert!(error.to_string().contains("authority"), "{error}");
}

#[tokio::test]
async fn a_builder_without_seeds_certificates_or_ports_says_what_is_missing() {
    let fake = FakeMesh::start(1).await;
    let words = |result: Result<Mesh, Error>| result.expect_err("it failed").to_string();
    assert!(words(Mesh::builder().connect_lazy()).contains("MESHWORK_SEEDS"));
    assert!(words(Mesh::builder().seeds(["a:1"]).connect_lazy()).contains("MESHWORK_CERT"));
    for seed in ["a", "a:", ":1", "a:0", "a:x"] {
        assert!(words(fake.builder().seeds([seed]).connect_lazy()).contains("host:port"), "{seed}");
    }
    assert!(
        words(Mesh::builder().seeds(["a:1"]).tls(Tls::files("nowhere", "x", "y")).connect_lazy()).contains("nowhere")
    );
}

#[tokio::test]
async fn a_seed_that_is_down_does_not_matter_while_another_is_up() {
    let fake = FakeMesh::start(1).await;
    let mesh = fake.builder().seeds(["127.0.0.1:9"]).profile(patient()).connect().await.unwrap();
    mesh.set("k", "v").await.unwrap();
}

#[tokio::test]
async fn control_questions_are_answered_by_any_node_and_refusals_are_typed() {
    let fake = FakeMesh::start(2).await;
    let mesh = fake.connect(patient()).await;
    assert!(mesh.control(ClientControl::Routing).await.is_ok());
    assert!(mesh.control_at(fake.nodes[1].address, ClientControl::Routing).await.is_ok());
    let error = mesh.control(ClientControl::NamespaceList).await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Denied && error.to_string().contains("a fake node cannot"));
}

#[tokio::test]
async fn a_long_deadline_extends_a_control_call_to_any_node_but_not_to_a_named_one() {
    let fake = FakeMesh::start(1).await;
    fake.set_all(&Fault::Mute);
    let profile = Profile::default().deadline(ms(60_000)).retries(u32::MAX);
    let mesh = fake.builder().profile(profile).connect_lazy().unwrap();
    let mut to_any = std::pin::pin!(mesh.control(ClientControl::Routing));
    let to_named = async {
        for _ in 0..2 {
            assert!(mesh.control_at(fake.nodes[0].address, ClientControl::Routing).await.is_err());
        }
    };
    tokio::select! {
        biased;
        early = &mut to_any => panic!("it ended while the node was silent: {early:?}"),
        () = to_named => {}
    }
    fake.set_all(&Fault::None);
    to_any.await.unwrap();
}

#[tokio::test]
async fn a_namespace_is_created_by_another_node_when_one_refuses() {
    let fake = FakeMesh::start(3).await;
    let mesh = fake.connect(patient()).await;
    let create = || mesh.control(ClientControl::NamespaceCreate(Box::new(crate::NamespaceSettings::new("n"))));
    let refuses = Fault::Always(Status::ClockSkew, false);
    for accepts in 0..3 {
        fake.set_all(&refuses);
        fake.nodes[accepts].set(Fault::None);
        assert!(matches!(create().await, Ok(ControlReply::Created(true))));
    }
    fake.set_all(&refuses);
    let error = create().await.unwrap_err();
    assert!(*error.kind() == ErrorKind::Invalid && error.to_string().contains("fenced"), "{error}");
}

#[tokio::test]
async fn a_node_in_this_process_answers_without_sockets_and_in_batches() {
    let local = FakeLocal::new(false);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    let tasks: Vec<_> = (0..256u32)
        .map(|i| {
            let mesh = mesh.clone();
            tokio::spawn(async move {
                mesh.set(i.to_be_bytes(), i.to_string()).await.unwrap();
                assert_eq!(mesh.get(i.to_be_bytes()).await.unwrap().unwrap(), i.to_string());
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert!(local.batches() < 32, "512 requests went in {} batches", local.batches());
    let users = mesh.namespace("users").typed::<crate::MsgPack<(u32, String)>>();
    users.put("1", &(1, "Ada".to_owned())).await.unwrap();
    assert_eq!(users.get("1").await.unwrap().unwrap().1, "Ada");
    assert_eq!(kind(mesh.namespace("users").typed::<crate::Json<u32>>().get("1").await), ErrorKind::Codec);
}

#[tokio::test]
async fn what_the_node_in_this_process_answers_alone_is_not_sent_and_gives_way_to_others() {
    let local = FakeLocal::new(true);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    mesh.default_namespace().set("k", "v").await.unwrap();
    let (sent, turns) = (local.batches(), Arc::new(AtomicU64::new(0)));
    let counted = turns.clone();
    let other = tokio::spawn(async move {
        loop {
            counted.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });
    for _ in 0..10_000 {
        assert_eq!(mesh.default_namespace().get("k").await.unwrap().as_deref(), Some(&b"v"[..]));
    }
    other.abort();
    assert_eq!((local.batches(), mesh.stats().hits_here), (sent, 10_000));
    assert!(turns.load(Ordering::Relaxed) > 10, "a task that never has to wait shares its thread");
    assert_eq!(mesh.default_namespace().get("none").await.unwrap(), None);
    assert_eq!(local.batches(), sent + 1, "what the node does not answer alone is asked");
    let copy = mesh.clone();
    mesh.close().await;
    assert!(copy.default_namespace().get("k").await.is_err(), "a closed mesh answers nothing");
}

#[tokio::test]
async fn a_collection_edit_runs_on_the_callers_thread_unless_the_node_is_busy() {
    let local = FakeLocal::new(true);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    mesh.set("k", "0").await.unwrap();
    let (counters, sent) = (mesh.counters("default"), local.batches());
    for (busy, batches) in [(0, sent), (1, sent + 1)] {
        local.busy.store(busy, Ordering::SeqCst);
        // The mock has no counters.
        assert_eq!(kind(counters.add("n", 1).await), ErrorKind::Unsupported);
        assert_eq!(local.batches(), batches);
    }
}

#[tokio::test]
async fn a_write_on_the_callers_thread_does_not_overtake_a_sent_one() {
    let local = FakeLocal::new(true);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    mesh.set("k", "0").await.unwrap();
    let set = async |value: &'static str| mesh.set("k", value).await.unwrap();
    local.busy.store(1, Ordering::SeqCst);
    tokio::join!(set("1"), set("2"));
    assert_eq!(mesh.get("k").await.unwrap().as_deref(), Some(&b"2"[..]));
    let (sent, turns) = (local.batches(), AtomicU64::new(0));
    let others = async {
        loop {
            turns.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    };
    let writes = async {
        for _ in 0..10_000 {
            set("2").await;
        }
    };
    tokio::select! { () = writes => {}, () = others => {} }
    assert!(turns.load(Ordering::Relaxed) > 10, "a task that never has to wait shares its thread");
    set("3").await;
    assert_eq!((local.batches(), mesh.get("k").await.unwrap().as_deref()), (sent, Some(&b"3"[..])));
    assert_eq!(mesh.stats().in_flight, 0);
}

/// A mesh on a node in this process that holds "v" under "k" and says so on the caller's thread.
async fn with_a_value_here() -> (Mesh, Arc<FakeLocal>) {
    let local = FakeLocal::new(true);
    let mesh = Mesh::builder().local(local.clone()).connect().await.unwrap();
    mesh.set("k", "v").await.unwrap();
    (mesh, local)
}

async fn read(mesh: &Mesh, times: usize) {
    for _ in 0..times {
        assert_eq!(mesh.get("k").await.unwrap().as_deref(), Some(&b"v"[..]));
    }
}

#[tokio::test]
async fn local_reads_send_nothing_and_share_their_thread() {
    let (mesh, local) = with_a_value_here().await;
    let (sent, other_ran) = (local.batches(), Cell::new(false));
    let reads = async {
        read(&mesh, 1_000).await;
        assert!(other_ran.get());
    };
    tokio::join!(biased; reads, async { other_ran.set(true) });
    assert_eq!((local.batches(), mesh.stats().hits_here), (sent, 1_000));
}

#[tokio::test]
async fn a_read_of_many_keys_makes_calls_only_for_those_that_are_not_here() {
    let (mesh, local) = with_a_value_here().await;
    let (sent, hits) = (local.batches(), mesh.stats().hits_here);
    let read = async || mesh.get_many((0..5_000).map(|at| if at % 1_250 == 1_000 { "none" } else { "k" })).await;
    let values: Vec<bool> = read().await.into_iter().map(|value| value.unwrap().is_some()).collect();
    let missing: Vec<usize> = (0..values.len()).filter(|at| !values[*at]).collect();
    assert_eq!((values.len(), missing), (5_000, vec![1_000, 2_250, 3_500, 4_750]));
    assert_eq!(mesh.stats().hits_here - hits, 4_996);
    assert!(local.batches() - sent <= 4, "four keys take a call");
    // A task that reads in a loop gives way to others.
    let (turns, over) = (Cell::new(0), Cell::new(false));
    let others = async {
        while !over.get() {
            turns.set(turns.get() + 1);
            tokio::task::yield_now().await;
        }
    };
    let reads = async {
        for _ in 0..10 {
            mesh.get_many([const { "k" }; 1_000]).await;
        }
        over.set(true);
    };
    tokio::join!(reads, others);
    assert!(turns.get() >= 3, "{} turns", turns.get());
}
