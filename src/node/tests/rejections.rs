//! The metrics count rejected requests and dropped messages, although the core never sees them.

use super::{Caller, LIMIT, Mint, http, parse, put, request, within};
use crate::shared::message::WorkerMessage;
use crate::worker::links::LinkId;
use crate::worker::outbox::Outbox;
use meshwork_core::{
    id::NodeId,
    input::PeerShard,
    wire::{
        client::{Op, Request, Status},
        hello::{Hello, PROTOCOL},
    },
};
use meshwork_transport::{Endpoint, Role, TransportOptions};

#[tokio::test]
async fn requests_refused_before_core_sees_them_are_counted_by_reason() {
    let mint = Mint::new();
    let node = mint.start("a", 1, &[], &[]).await;
    within("ready", node.ready()).await.unwrap();

    let identity = mint.client(Role::Client);
    let client = Endpoint::client("127.0.0.1:0".parse().unwrap(), &identity, TransportOptions::default()).unwrap();
    let hello =
        Hello { protocol: PROTOCOL, cluster: identity.cluster_id(), wall: crate::clock::wall(), node: None, shard: 0 };
    let mut link = client.dial(node.addresses().listen, &hello.to_bytes(), LIMIT).await.unwrap();
    // By the client's clock the second request was sent 10 s before the first one, and it arrives after that.
    for (id, sent, deadline_ms, status) in [(1, 10_001, 5_000, Status::NotFound), (2, 1, 100, Status::Timeout)] {
        let asked = Request { sent, deadline_ms, ..request(id, b"k", Op::Get) };
        link.link.frame(|buffer| asked.encode(buffer)).unwrap();
        link.link.flush();
        let frame = within("a reply", link.small.one()).await.unwrap().unwrap();
        assert_eq!(parse(&frame).status, status);
    }
    // A batch that found the mailbox full. The next one is handled after it.
    node.shared.send_to(0, WorkerMessage::LocalRefused { link: LinkId::local(0, u32::MAX).0, ids: vec![1, 2] });
    Caller::open(&node, 0).call(b"k", put(b"v")).await;

    let (_, metrics) = http(&node, "/metrics", "localhost").await;
    for (reason, count) in [("late", 1), ("overloaded", 2), ("denied", 0)] {
        let sample = format!("meshwork_request_refusals_total{{reason=\"{reason}\"}} {count}\n");
        assert!(metrics.contains(&sample), "{sample}{metrics}");
    }
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn messages_that_find_a_full_queue_are_counted() {
    let mint = Mint::new();
    let node = mint.start("a", 1, &[], &[]).await;
    let mut out = Outbox::new(node.shared.clone(), 0, 64 << 20);
    let (peer, address) = (PeerShard { node: NodeId(9), shard: 0 }, "127.0.0.1:9".parse().unwrap());
    // The messages wait for a link, and this outbox dials none. Two bulk frames and a third fill the queue.
    for _ in 0..5 {
        out.send_to_peer(peer, Some(address), |buffer| buffer.resize(buffer.len() + (1 << 20), 0));
    }
    let (_, metrics) = http(&node, "/metrics", "localhost").await;
    assert!(metrics.contains("meshwork_messages_dropped_total 2\n"), "{metrics}");
    within("stop", node.stop()).await.unwrap();
}
