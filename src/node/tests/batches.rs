//! Batches of a client, on a real link.

use super::{Caller, LIMIT, Mint, parse, put, request, within};
use meshwork_core::wire::{
    FrameType, Op, ReplyBody, Status,
    batch::{BatchReader, BatchWriter},
    frame::Decoder,
    hello::{Hello, PROTOCOL},
};
use meshwork_transport::{Endpoint, Role, TransportOptions};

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
