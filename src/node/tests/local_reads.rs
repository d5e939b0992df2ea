//! A client in the node's process reads and writes on its own thread if it can (`local`, `shared::shard_lock`).
//! Otherwise it sends a request.

use super::{Caller, LIMIT, Mint, parse, put, request, three, until, watch, within};
use crate::{NodeHandle, Stopped};
use meshwork_core::{
    id::{KeyHash, KeyHasher, NamespaceId},
    wire::{
        client::{Consistency, Op, Status},
        local::{InlineMode, LocalLink, Wanted},
    },
};
use std::{sync::Arc, time::Instant};

/// A node that holds "v" under "k", its link, and the place of the key.
async fn node_with_a_value(mint: &Mint) -> (NodeHandle, Arc<dyn LocalLink>, (NamespaceId, KeyHash)) {
    let node = mint.start("a", 1, &[], &[]).await;
    within("ready", node.ready()).await.unwrap();
    Caller::open(&node, 0).call(b"k", put(b"v")).await;
    let (link, namespace) = (node.link(), NamespaceId::of("default"));
    let place = (namespace, KeyHasher::new(node.shared.cluster).hash(namespace, b"k"));
    (node, link, place)
}

fn hit(link: &dyn LocalLink, place: (NamespaceId, KeyHash)) -> Option<Vec<u8>> {
    let mut seen = None;
    let found = link.hit(0, place, b"k", Consistency::default(), &mut |entry, worth| {
        assert_eq!(worth.acks, 1);
        seen = Some(match entry.body {
            meshwork_core::value::Body::Value(value) => value.to_vec(),
            meshwork_core::value::Body::Tombstone => panic!("a tombstone is no value"),
        });
    });
    assert_eq!(found, seen.is_some());
    seen
}

/// The shard's thread may be at work: not for long.
fn hit_soon(link: &dyn LocalLink, place: (NamespaceId, KeyHash)) -> Option<Vec<u8>> {
    let begun = Instant::now();
    loop {
        let found = hit(link, place);
        if found.is_some() || begun.elapsed() > LIMIT {
            return found;
        }
        std::thread::yield_now();
    }
}

#[tokio::test]
async fn what_this_node_holds_is_read_on_the_callers_thread_until_it_stops() {
    let mint = Mint::new();
    let (node, link, place) = node_with_a_value(&mint).await;
    assert_eq!(hit_soon(&*link, place).as_deref(), Some(&b"v"[..]));
    assert_eq!(hit(&*link, (place.0, KeyHash(7))), None, "a miss is asked for");
    assert!(!link.hit(9, place, b"k", Consistency::default(), &mut |_, _| panic!("there is no such shard")));
    link.warm(&[(0, place.1), (9, place.1), (0, KeyHash(7))]);
    assert_eq!(hit_soon(&*link, place).as_deref(), Some(&b"v"[..]), "what was fetched is what is read");
    node.shared.stop(Stopped::Requested);
    assert_eq!(hit(&*link, place), None, "it admits nothing any more");
    within("stop", node.stopped()).await;
    link.warm(&[(0, place.1)]);
    let kept = node.shared.shards[0].try_with(&node.shared, |_| Some(()));
    assert_eq!(kept, None, "its memory is given back while somebody holds its link");
}

#[tokio::test]
async fn a_shard_at_work_is_asked_by_a_request() {
    let mint = Mint::new();
    let (node, link, place) = node_with_a_value(&mint).await;
    assert!(hit_soon(&*link, place).is_some());
    let begun = Instant::now();
    let busy = || node.shared.shards[0].try_with(&node.shared, |_| Some(hit(&*link, place)));
    let seen = std::iter::repeat_with(busy).find(|seen| seen.is_some() || begun.elapsed() > LIMIT).flatten();
    assert_eq!(seen, Some(None), "whoever finds it taken does not wait for long");
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn a_caller_that_keeps_the_shards_thread_waiting_leaves_the_lock_to_it() {
    let mint = Mint::new();
    let (node, ..) = node_with_a_value(&mint).await;
    let (lock, begun) = (&node.shared.shards[0], Instant::now());
    // Each call holds the lock until the thread wants it for a tick. It returns whether the thread had waited already.
    let hold = |_: &mut _| {
        let was_starved = lock.is_starved();
        while !lock.is_starved() {
            assert!(begun.elapsed() < LIMIT, "the thread says that it waits");
            std::thread::yield_now();
        }
        Some(was_starved)
    };
    let calls = std::iter::repeat_with(|| lock.try_with(&node.shared, hold)).take_while(|_| begun.elapsed() < LIMIT);
    let overtook = Vec::from_iter(calls.flatten().take(12));
    // The system may pause a caller between its look at the flag and its turn.
    assert!(overtook.len() == 12 && overtook.iter().filter(|it| **it).count() < 6, "{overtook:?}");
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn callers_read_at_the_same_time_and_their_hits_are_counted() {
    let mint = Mint::new();
    let (node, link, place) = node_with_a_value(&mint).await;
    assert!(hit_soon(&*link, place).is_some());
    let before = node.stats().hits;
    let (begun, mut within_another) = (Instant::now(), None);
    while within_another.is_none() && begun.elapsed() < LIMIT {
        link.hit(0, place, b"k", Consistency::default(), &mut |_, _| {
            within_another = std::thread::scope(|scope| scope.spawn(|| hit(&*link, place)).join().unwrap());
        });
    }
    assert_eq!(within_another.as_deref(), Some(&b"v"[..]));
    let count = 200;
    (0..count).for_each(|_| drop(hit_soon(&*link, place)));
    until("the shard's figures", || node.stats().hits >= before + count).await;
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn keys_of_several_shards_are_read_together_and_counted() {
    const KEYS: usize = 300;
    let mint = Mint::new();
    let node = mint.start("a", 1, &[], &["node.shards=2"]).await;
    within("ready", node.ready()).await.unwrap();
    let (link, namespace, hasher) = (node.link(), NamespaceId::of("default"), KeyHasher::new(node.shared.cluster));
    let partitions = link.routing().unwrap().layout.partitions;
    let keys: Vec<_> = (0..=KEYS).map(|number| format!("key-{number}").into_bytes()).collect();
    let mut wanted = Vec::new();
    for (place, key) in keys.iter().enumerate() {
        let hash = hasher.hash(namespace, key);
        wanted.push(Wanted { place, shard: hash.partition(partitions).0 % 2, hash, key });
    }
    for Wanted { shard, key, .. } in &wanted[..KEYS] {
        assert_eq!(parse(&Caller::open(&node, *shard).answer(key, put(key)).await).status, Status::Ok);
    }
    wanted.push(Wanted { place: KEYS, shard: 9, ..wanted[0] });
    let mut hits = 0;
    until("no shard is at work", || {
        let mut places = Vec::new();
        link.hits(namespace, &mut wanted, &mut |place, entry, _| {
            assert_eq!(entry.body, meshwork_core::value::Body::Value(&keys[place]));
            places.push(place);
        });
        hits += places.len() as u64;
        assert!(places.windows(2).filter(|pair| pair[0] > pair[1]).count() <= 1, "each shard's keys keep their order");
        places.sort_unstable();
        places.into_iter().eq(0..KEYS)
    })
    .await;
    until("the shards' figures", || node.stats().hits == hits).await;
    node.shared.stop(Stopped::Requested);
    link.hits(namespace, &mut wanted, &mut |_, _, _| panic!("it admits nothing any more"));
    within("stop", node.stopped()).await;
}

#[tokio::test]
async fn a_caller_that_panics_in_a_shard_stops_the_node() {
    let mint = Mint::new();
    let (node, link, place) = node_with_a_value(&mint).await;
    assert!(hit_soon(&*link, place).is_some());
    let begun = Instant::now();
    let thread = std::thread::spawn(move || {
        while begun.elapsed() < LIMIT {
            link.hit(0, place, b"k", Consistency::default(), &mut |_, _| panic!("as a bug would"));
        }
    });
    assert!(thread.join().is_err());
    let why = within("the end", node.stopped()).await;
    assert!(matches!(&why, Stopped::Panicked { thread, .. } if thread == "of a caller"), "{why}");
}

/// Writes on this thread; `None`: it takes a request.
fn write(link: &dyn LocalLink, (_, hash): (NamespaceId, KeyHash), op: Op<'_>) -> Option<Status> {
    let mut seen = None;
    let done = link.answer(0, hash, &request(1, b"k", op), InlineMode::All, &mut |reply| seen = Some(reply.status));
    assert_eq!(done, seen.is_some());
    seen
}

/// The shard's thread may be at work: not for long.
async fn write_soon(link: &dyn LocalLink, place: (NamespaceId, KeyHash), op: Op<'_>) -> Status {
    let mut seen = None;
    until("the shard is free", || {
        seen = write(link, place, op);
        seen.is_some()
    })
    .await;
    seen.unwrap()
}

#[tokio::test]
async fn what_this_node_decides_alone_is_written_on_the_callers_thread_and_counted() {
    let mint = Mint::new();
    let (node, link, place) = node_with_a_value(&mint).await;
    assert_eq!(write_soon(&*link, place, put(b"new")).await, Status::Ok);
    let mut caller = Caller::open(&node, 0);
    assert!(matches!(parse(&caller.call(b"k", Op::Get).await).body, super::ReplyBody::Value { value: b"new", .. }));
    assert_eq!(write_soon(&*link, place, Op::Delete { condition: Default::default() }).await, Status::Ok);
    assert_eq!(parse(&caller.call(b"k", Op::Get).await).status, Status::NotFound);
    until("the figures", || {
        let namespace_stats = node.shared.namespace_stats();
        let count = |op: usize| {
            namespace_stats.iter().map(|space| space.durations[op].classes.iter().sum::<u64>()).sum::<u64>()
        };
        // One put came as a request.
        (count(1), count(2)) == (2, 1)
    })
    .await;
    let (_, _) = watch::ask(&mut caller, None).await;
    assert_eq!(write(&*link, place, put(b"v")), None, "a change that clients watch for is noted by the shard's thread");
    node.shared.stop(Stopped::Requested);
    assert_eq!(write(&*link, place, put(b"v")), None);
    within("stop", node.stopped()).await;
}

#[tokio::test]
async fn what_other_nodes_have_a_say_in_is_written_by_a_request() {
    let mint = Mint::new();
    let nodes = three(&mint, &[]).await;
    let link = nodes[0].link();
    let namespace = NamespaceId::of("default");
    let place = (namespace, KeyHasher::new(nodes[0].shared.cluster).hash(namespace, b"k"));
    for _ in 0..1_000 {
        assert_eq!(write(&*link, place, put(b"v")), None);
    }
    for node in &nodes {
        within("stop", node.stop()).await.unwrap();
    }
}

#[tokio::test]
async fn a_leased_read_on_the_callers_thread_shows_the_last_write_of_another_node() {
    let mint = Mint::new();
    let nodes = three(&mint, &["cluster.default_reads=leased"]).await;
    let holder = &nodes[0];
    let (link, namespace) = (holder.link(), NamespaceId::of("default"));
    let place = (namespace, KeyHasher::new(holder.shared.cluster).hash(namespace, b"k"));
    let (mut reader, mut writer) = (Caller::open(holder, 0), Caller::open(&nodes[1], 0));
    let (begun, mut local_reads) = (Instant::now(), 0);
    for number in (0u64..).map(u64::to_be_bytes) {
        assert_eq!(parse(&writer.answer(b"k", put(&number)).await).status, Status::Ok);
        for _ in 0..50 {
            // With R = 2 only a lease lets the node answer alone. A client sends a request otherwise.
            let is_local = link.hit(0, place, b"k", Consistency::default(), &mut |entry, _| {
                assert_eq!(entry.body, meshwork_core::value::Body::Value(&number));
            });
            if is_local {
                local_reads += 1;
            } else {
                reader.answer(b"k", Op::Get).await;
            }
        }
        if local_reads > 2_000 {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "only {local_reads} reads were local");
    }
}
