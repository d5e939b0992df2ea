//! Nodes with a data directory: a restart restores the stored entries, and ignores a stale store.

use super::*;

/// A node of its own with a disk, and a caller of a namespace that asks for it.
async fn durable(mint: &Mint, more: &[&str]) -> (NodeHandle, Caller) {
    let (node, mut caller) = start_durable(mint, more).await;
    takes_writes(&mut caller).await;
    (node, caller)
}

async fn takes_writes(caller: &mut Caller) {
    let begun = Instant::now();
    while parse_status(caller, b"first").await != Status::Ok {
        assert!(begun.elapsed() < LIMIT, "no write is taken");
    }
}

async fn start_durable(mint: &Mint, more: &[&str]) -> (NodeHandle, Caller) {
    let data = format!("node.data_dir={}", mint.path().join("data").display());
    let mut config = mint.config("a", 1, &[], &[&[&*data], more].concat());
    let mut namespace = Namespace::new("log");
    (namespace.n, namespace.r, namespace.w) = (1, 1, 1);
    namespace.ack = Ack::Log;
    config.namespaces.push(namespace);
    let node = Node::start(config).await.unwrap();
    within("ready", node.ready()).await.unwrap();
    let mut caller = Caller::open(&node, 0);
    caller.namespace = NamespaceId::of("log");
    (node, caller)
}

async fn parse_status(caller: &mut Caller, key: &[u8]) -> Status {
    parse(&caller.call(key, put(b"1")).await).status
}

#[tokio::test]
async fn more_than_waits_for_the_disk_is_refused_and_no_request_is_left_without_an_answer() {
    let mint = Mint::new();
    let (node, mut caller) = durable(&mint, &["storage.queue=1MiB"]).await;
    let store = node.shared.store.clone().unwrap();
    store.stalled.store(true, Ordering::Release);
    let value = vec![7; 100 << 10];
    let keys: Vec<String> = (0..40).map(|key| format!("key-{key}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| (key.as_bytes(), put(&value))).collect();
    // The first batch may exceed the queue's limit. Later writes are rejected before they start.
    let kept = caller.send(&puts[..20]);
    until("the first to wait for the disk", || store.waiting() > 1 << 20).await;
    let refused = caller.send(&puts[20..]);
    let in_memory = parse_status(&mut Caller::open(&node, 0), b"in memory").await;
    assert_eq!(in_memory, Status::Ok, "namespaces in memory go on");
    for id in refused {
        let status = parse(&caller.reply(id).await).status;
        assert!(matches!(status, Status::Overloaded { .. }), "{status:?}");
    }
    store.stalled.store(false, Ordering::Release);
    for id in kept {
        // The disk may have stood still for longer than a request waits.
        let status = parse(&caller.reply(id).await).status;
        assert!(matches!(status, Status::Ok | Status::Unknown), "{status:?}");
    }
    // A full queue is not a disk failure, so the next write succeeds.
    assert_eq!(node.status().disk.as_ref().unwrap().trouble, None);
    let begun = Instant::now();
    while parse(&caller.call(b"later", put(b"1")).await).status != Status::Ok {
        assert!(begun.elapsed() < LIMIT, "nothing waits any more");
    }
    within("stop", node.stop()).await.unwrap();
    drop(node);

    let (node, mut caller) = durable(&mint, &[]).await;
    for key in keys[..20].iter().map(String::as_bytes).chain([&b"later"[..]]) {
        let frame = caller.call(key, Op::Get).await;
        assert!(matches!(parse(&frame).body, ReplyBody::Value { .. }), "{}", String::from_utf8_lossy(key));
    }
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn a_durable_namespace_is_listed_only_once_it_serves_requests() {
    let mint = Mint::new();
    let (node, mut caller) = durable(&mint, &[]).await;
    // Each round races the disk.
    for round in 0..20 {
        let mut namespace = Namespace::new(&format!("log-{round}"));
        (namespace.n, namespace.r, namespace.w, namespace.ack) = (1, 1, 1, Ack::Log);
        let created = caller.control(&ClientControl::NamespaceCreate(Box::new(namespace.clone()))).await;
        assert!(matches!(created, ControlReply::Created(true)), "{created:?}");
        let begun = Instant::now();
        let is_listed = |reply| matches!(reply, ControlReply::Namespaces(all) if all.contains(&namespace));
        while !is_listed(caller.control(&ClientControl::NamespaceList).await) {
            assert!(begun.elapsed() < LIMIT, "{} is not listed", namespace.name);
        }
        caller.namespace = namespace.id();
        assert_ne!(parse(&caller.call(b"k", Op::Get).await).status, Status::NoSuchNamespace);
    }
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn what_one_shard_stored_is_found_by_three() {
    let mint = Mint::new();
    let (node, mut caller) = durable(&mint, &[]).await;
    let keys: Vec<String> = (0..200).map(|key| format!("key-{key}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| (key.as_bytes(), put(key.as_bytes()))).collect();
    for id in caller.send(&puts) {
        // What waits for a slow disk when its request ends is stored all the same.
        assert!(matches!(parse(&caller.reply(id).await).status, Status::Ok | Status::Unknown));
    }
    within("stop", node.stop()).await.unwrap();
    drop(node);
    let (node, mut caller) = durable(&mint, &["node.shards=3", "memory.limit=128MiB"]).await;
    let gets: Vec<_> = keys.iter().map(|key| (key.as_bytes(), Op::Get)).collect();
    for (id, key) in caller.send(&gets).into_iter().zip(&keys) {
        let frame = caller.reply(id).await;
        let reply = parse(&frame);
        assert!(matches!(reply.body, ReplyBody::Value { value, .. } if value == key.as_bytes()), "{key}: {reply:?}");
    }
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn after_a_crash_a_stop_is_clean_only_once_the_node_has_resynced() {
    let mint = Mint::new();
    let note = mint.path().join("a/store.closed");
    let start = async |name: &str, seeds: &[SocketAddr]| {
        let mut config = mint.config(name, 2, seeds, &[&format!("node.data_dir={}", mint.path().join(name).display())]);
        let mut namespace = Namespace::new("log");
        (namespace.n, namespace.r, namespace.w, namespace.ack) = (2, 1, 2, Ack::Log);
        config.namespaces.push(namespace);
        Node::start(config).await.unwrap()
    };
    let run_together = async || {
        let a = start("a", &[]).await;
        let b = start("b", &[a.addresses().listen]).await;
        within("ready", async { a.ready().await.and(b.ready().await) }).await.unwrap();
        let mut caller = Caller::open(&a, 0);
        caller.namespace = NamespaceId::of("log");
        takes_writes(&mut caller).await;
        until("a to resync", || a.shared.store.as_ref().unwrap().has_resynced()).await;
        within("stop", async { a.stop().await.and(b.stop().await) }).await.unwrap();
    };
    let run_alone = async || within("stop", start("a", &[]).await.stop()).await.unwrap();

    run_together().await;
    run_alone().await;
    assert!(note.exists(), "a store that was complete stays so");
    // A crash leaves no note.
    std::fs::remove_file(&note).unwrap();
    run_alone().await;
    assert!(!note.exists(), "the next process would vote without the writes that the crash lost");
    run_together().await;
    assert!(note.exists());
}

/// Returns a stopped node with "old" in its store. The test holds the store open, which acts like a failing disk.
async fn written_and_held() -> (Mint, fjall::Database) {
    let mint = Mint::new();
    let (node, mut caller) = durable(&mint, &[]).await;
    // As above.
    assert!(matches!(parse_status(&mut caller, b"old").await, Status::Ok | Status::Unknown));
    within("stop", node.stop()).await.unwrap();
    drop(node);
    let held = fjall::Database::builder(mint.path().join("data/store")).open().unwrap();
    (mint, held)
}

#[tokio::test]
async fn a_store_that_could_not_be_read_at_the_start_is_never_read_later() {
    let (mint, held) = written_and_held().await;
    let (node, mut caller) = start_durable(&mint, &[]).await;
    until("the trouble to be told", || {
        let status = node.status();
        status.disk.as_ref().is_some_and(|disk| disk.trouble.as_ref().is_some_and(|words| words.contains("store")))
    })
    .await;
    assert_ne!(parse_status(&mut caller, b"refused").await, Status::Ok);
    assert_eq!(parse_status(&mut Caller::open(&node, 0), b"in memory").await, Status::Ok);
    drop(held);
    takes_writes(&mut caller).await;
    // Other owners may have deleted the store's entries since. They must not come back at the next start.
    assert_eq!(parse(&caller.call(b"old", Op::Get).await).status, Status::NotFound);
    within("stop", node.stop()).await.unwrap();
    drop(node);
    let (node, mut caller) = durable(&mint, &[]).await;
    assert_eq!(parse(&caller.call(b"old", Op::Get).await).status, Status::NotFound);
    assert_eq!(parse(&caller.call(b"first", Op::Get).await).status, Status::Ok);
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn a_store_that_an_earlier_start_could_not_read_is_not_read_either() {
    let (mint, held) = written_and_held().await;
    let (node, caller) = start_durable(&mint, &[]).await;
    within("stop", node.stop()).await.unwrap();
    drop((node, caller, held));
    let (node, mut caller) = start_durable(&mint, &[]).await;
    takes_writes(&mut caller).await;
    let found = node.status().disk.as_ref().map(|disk| disk.found.clone()).unwrap_or_default();
    assert!(found.contains("an earlier start could not read it"), "{found}");
    assert_eq!(parse(&caller.call(b"old", Op::Get).await).status, Status::NotFound);
    within("stop", node.stop()).await.unwrap();
}

/// Two nodes, and a directory that has a copy of what the first keeps.
async fn copied(mint: &Mint, stays: bool) -> (NodeHandle, NodeHandle, Config) {
    let home = |name: &str| format!("node.data_dir={}", mint.path().join(name).display());
    let mut config = mint.config("a", 2, &[], &[&home("a")]);
    config.stay_when_superseded = stays;
    let first = Node::start(config).await.unwrap();
    let seeds = [first.addresses().listen];
    let other = mint.start("b", 2, &seeds, &[]).await;
    within("ready", async { first.ready().await.and(other.ready().await) }).await.unwrap();
    std::fs::create_dir(mint.path().join("copy")).unwrap();
    for file in ["node.json", "mesh.meta"] {
        std::fs::copy(mint.path().join("a").join(file), mint.path().join("copy").join(file)).unwrap();
    }
    // It knows the other node only.
    let copy = mint.config("a", 2, &[other.addresses().listen], &[&home("copy")]);
    (first, other, copy)
}

#[tokio::test]
async fn the_older_of_two_processes_with_one_identity_learns_from_a_peer_that_it_must_stop() {
    let mint = Mint::new();
    let (first, other, copy) = copied(&mint, false).await;
    let second = Node::start(copy).await.unwrap();
    let why = within("the older to stop", first.stopped()).await;
    assert!(matches!(&why, Stopped::Refused { reason } if reason.contains("a newer process")), "{why}");
    within("ready", second.ready()).await.unwrap();
    within("stop", async { second.stop().await.and(other.stop().await) }).await.unwrap();
}

#[tokio::test]
async fn where_processes_are_always_started_again_the_older_one_stays_up_and_serves_nobody() {
    let mint = Mint::new();
    let (first, other, copy) = copied(&mint, true).await;
    let second = Node::start(copy).await.unwrap();
    until("the older to serve nobody", || !first.status().ready).await;
    assert!(first.status().state.contains("a newer process"), "{}", first.status().state);
    let frame = Caller::open(&first, 0).call(b"k", Op::Get).await;
    assert!(!matches!(parse(&frame).status, Status::Ok | Status::NotFound), "{:?}", parse(&frame));
    within("ready", second.ready()).await.unwrap();
    assert_eq!(first.shared.stopping(), None);
    within("stop", async { first.stop().await.and(second.stop().await).and(other.stop().await) }).await.unwrap();
}

#[tokio::test]
async fn a_node_ends_in_time_though_its_store_hangs_and_claims_nothing_that_is_not_stored() {
    let mint = Mint::new();
    let (node, mut caller) = durable(&mint, &["node.drain=1s"]).await;
    let store = node.shared.store.clone().unwrap();
    store.stalled.store(true, Ordering::Release);
    // The bytes of the last acknowledged write may still count as waiting, so this one is larger.
    let hangs = caller.send(&[(b"hangs", put(&[1; 8_192]))]);
    until("the write to wait for the disk", || store.waiting() >= 8_192).await;
    within("stop", node.stop()).await.unwrap();
    let status = caller.replies.0.lock().unwrap().get(&hangs[0]).map(|frame| parse(frame).status);
    assert_ne!(status, Some(Status::Ok), "it was not stored");
    assert!(!mint.path().join("data/store.closed").exists(), "the next start must not take it for a clean stop");
    let data = format!("node.data_dir={}", mint.path().join("data").display());
    let again = Node::start(mint.config("a", 1, &[], &[&data])).await.unwrap_err();
    assert!(again.to_string().contains("in use"), "{again}");
    assert!(!mint.path().join("data/store.unread").exists(), "a start beside an open store must not distrust it");
    store.stalled.store(false, Ordering::Release);
    until("the thread to go on", || store.waiting() == 0).await;
}

#[tokio::test]
async fn a_node_ends_in_time_though_the_file_of_its_clock_hangs() {
    let mint = Mint::new();
    let (node, _caller) = durable(&mint, &["node.drain=1s"]).await;
    // Opening a pipe to write waits for a reader, as a write waits for a disk that hangs.
    let file = mint.path().join("data/node.json.new");
    until("a pipe in the place of the next file", || {
        // The node may have made the file again.
        let _ = std::fs::remove_file(&file);
        std::process::Command::new("mkfifo").arg(&file).stderr(std::process::Stdio::null()).status().unwrap().success()
    })
    .await;
    within("stop", node.stop()).await.unwrap();
}
