//! Batches of a client on a real link, and messages that wait for a link.

use super::{Caller, LIMIT, Mint, parse, put, request, within};
use crate::worker::{dials::DialTarget, outbox::Outbox};
use bytes::BytesMut;
use meshwork_core::id::{KeyHash, NodeId};
use meshwork_core::wire::{
    CarriedVote, FrameType, Op, PeerMessage, ReplyBody, Request, Status,
    batch::{BatchReader, BatchWriter},
    carried_vote,
    frame::Decoder,
    hello::{Hello, PROTOCOL},
};
use meshwork_core::{input::PeerShard, outbox::ShardOutbox};
use meshwork_transport::{Endpoint, Role, TransportOptions};
use std::sync::Arc;

#[tokio::test]
async fn a_batch_whose_replies_exceed_the_send_queue_waits_for_the_client() {
    const READS: u64 = 300;
    let mint = Mint::new();
    let node = mint.start("a", 1, &[], &[]).await;
    within("ready", node.ready()).await.unwrap();
    let (identity, value) = (mint.client(Role::Client), vec![7; 200_000]);
    assert_eq!(parse(&Caller::open(&node, 0).call(b"large", put(&value)).await).status, Status::Ok);
    let client = Endpoint::client("127.0.0.1:0".parse().unwrap(), &identity, TransportOptions::default()).unwrap();
    let hello =
        Hello { protocol: PROTOCOL, cluster: identity.cluster_id(), wall: crate::clock::wall(), node: None, shard: 0 };
    let mut link = client.dial(node.addresses().listen, &hello.to_bytes(), LIMIT).await.unwrap();
    let mut batch = BatchWriter::default();
    for id in 0..=READS {
        assert!(batch.push_request(id, &request(0, if id < READS { b"large" } else { b"absent" }, Op::Get)));
    }
    link.link.frame(|buffer| batch.finish(buffer)).unwrap();
    link.link.flush();
    for id in 0..READS {
        let frame = within("a value", link.bulk.one()).await.unwrap().unwrap();
        let reply = parse(&frame);
        assert!(reply.id == id && matches!(reply.body, ReplyBody::Value { value: got, .. } if got == value), "{id}");
    }
    let frame = within("a batch", link.small.one()).await.unwrap().unwrap();
    let (frame_type, _, mut decoder) = Decoder::start(&frame).unwrap();
    assert_eq!(frame_type, FrameType::Batch);
    let reply = BatchReader::new(&mut decoder).unwrap().read_reply().unwrap();
    assert_eq!((reply.id, reply.status), (READS, Status::NotFound));
    within("stop", node.stop()).await.unwrap();
}

#[tokio::test]
async fn a_forwarded_request_that_waits_for_a_link_loses_its_vote() {
    let mint = Mint::new();
    let node = mint.start("a", 1, &[], &[]).await;
    // This outbox dials no link.
    let (mut out, peer) = (Outbox::new(node.shared.clone(), 0, 64 << 20), PeerShard { node: NodeId(9), shard: 0 });
    out.addresses = Arc::new([(peer.node, node.addresses().listen)].into());
    let plain = request(0, b"k", Op::Get);
    let forward = |request| PeerMessage::Forward { id: 1, hash: KeyHash(1), hops: 1, request };
    out.send(peer, &forward(Request { vote: Some(CarriedVote(&[0; carried_vote::BYTES])), ..plain }));
    let mut expected = BytesMut::new();
    forward(plain).encode(&mut expected);
    assert_eq!(out.dials.on_linked(DialTarget::Peer(peer)).frames().collect::<Vec<_>>(), [&expected[..]]);
    within("stop", node.stop()).await.unwrap();
}
