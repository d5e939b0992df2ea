//! The frames of peers and clients. A decoded message must survive encoding, and a shard must take it without a panic.
//!
//! The input is a sequence of frames.

use crate::{parts, samples};
use bytes::BytesMut;
use meshwork_core::{
    testing::{Fate, Rig, control_rig::ControlRig},
    transaction::step::{KeyState, Step},
    wire::{
        FrameType, Hello, HelloReply, Op, PeerMessage, Reply, ReplyBody, Request,
        batch::{BatchReader, BatchWriter},
        control::{self, ClientControl, ControlReply, PeerControl},
        frame::Decoder,
        pubsub::Published,
        scan::Listing,
    },
};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

fn encode(write: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut frame = BytesMut::new();
    write(&mut frame);
    frame
}

fn check_request(request: &Request<'_>) {
    let frame = encode(|out| request.encode(out));
    let (_, id, mut decoder) = Decoder::start(&frame).expect("an encoded frame can be decoded");
    assert_eq!(Request::decode(id, &mut decoder).map(|again| again.key), Ok(request.key));
    if let Op::Transact { step } = request.op
        && let Some(step) = Step::decode(step)
    {
        assert!(Step::decode(&step.encode()).is_some());
    }
}

fn check_reply(reply: &Reply<'_>) {
    let frame = encode(|out| reply.encode(out));
    let (_, id, mut decoder) = Decoder::start(&frame).expect("an encoded frame can be decoded");
    assert_eq!(Reply::decode(id, &mut decoder).as_ref(), Ok(reply));
    if let ReplyBody::Value { value, .. } = reply.body {
        let _ = (Listing::decode(value), KeyState::decode(value));
    }
}

/// Decodes a frame as each receiver would, and returns its messages for a shard.
fn messages_of(frame: &[u8]) -> Vec<PeerMessage<'_>> {
    let _ = (Hello::from_bytes(frame), HelloReply::from_bytes(frame), Published::decode(frame));
    let _ = (PeerMessage::place(frame), Request::place(frame));
    let Ok((frame_type, id, mut decoder)) = Decoder::start(frame) else { return Vec::new() };
    match frame_type {
        FrameType::Request => Request::decode(id, &mut decoder).iter().for_each(check_request),
        FrameType::Reply => Reply::decode(id, &mut decoder).iter().for_each(check_reply),
        FrameType::Control => {
            let _ = control::decode::<PeerControl>(id, &mut decoder.clone());
            let _ = control::decode::<ClientControl>(id, &mut decoder.clone());
            let _ = control::decode::<ControlReply>(id, &mut decoder);
        }
        FrameType::Batch => {
            let Ok(batch) = BatchReader::new(&mut decoder) else { return Vec::new() };
            batch.clone().look_ahead(usize::MAX, drop);
            items(&batch, |batch| batch.read_request().ok()).iter().for_each(check_request);
            items(&batch, |batch| batch.read_reply().ok()).iter().for_each(check_reply);
            return items(&batch, |batch| batch.read().ok());
        }
        _ => return PeerMessage::decode(frame_type, id, &mut decoder).into_iter().flatten().collect(),
    }
    Vec::new()
}

/// The items of a batch, up to its first error.
fn items<'a, T>(batch: &BatchReader<'a>, read: impl Fn(&mut BatchReader<'a>) -> Option<T>) -> Vec<T> {
    let mut batch = batch.clone();
    std::iter::from_fn(|| if batch.is_empty() { None } else { read(&mut batch) }).collect()
}

fn mesh() -> Rig {
    samples::rig(3, 2)
}

pub(crate) fn check(input: &[u8]) {
    let messages: Vec<_> = parts::split(input).into_iter().flat_map(messages_of).collect();
    if messages.is_empty() {
        return;
    }
    let mut rig = mesh();
    // The rig encodes and decodes each message again. Some node owns its key.
    for message in &messages {
        (0..rig.nodes()).for_each(|node| rig.inject((node + 1) % rig.nodes(), node, message));
        rig.run_for(Duration::from_millis(1));
    }
}

/// The frames of a mesh that serves calls, repairs a node and changes its layout: a few of each type and length.
fn recorded_frames() -> Vec<BytesMut> {
    let (mut rig, frames) = (mesh(), Rc::new(RefCell::new(BTreeMap::new())));
    let recorded = Rc::clone(&frames);
    rig.set_fate(move |_, _, message| {
        let frame = encode(|out| message.encode(out));
        recorded.borrow_mut().entry((frame[1], frame.len())).or_insert(frame);
        Fate::Deliver
    });
    for (at, call) in samples::calls().iter().enumerate() {
        rig.call(at % rig.nodes(), call);
    }
    rig.kill(0);
    rig.restart_with_lost_store(0);
    rig.run_for(Duration::from_secs(60));
    rig.transition(&[0, 1]);
    frames.take().into_values().collect()
}

fn control_frames() -> Vec<BytesMut> {
    let mut rig = ControlRig::new(1);
    let node = rig.start(rig.config(0));
    rig.run(Duration::from_secs(5));
    let requests = [ClientControl::Routing, ClientControl::Status, ClientControl::NamespaceList];
    let mut frames = Vec::new();
    for request in requests {
        frames.push(encode(|out| control::encode(out, 1, &request)));
        frames.push(encode(|out| control::encode(out, 1, &rig.ask(node, true, request))));
    }
    frames
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (mut frames, mut batch) = (recorded_frames(), BatchWriter::default());
    let mut batches = Vec::new();
    for group in frames.chunks(3) {
        for message in group.iter().flat_map(|frame| messages_of(frame)) {
            batch.push(&message);
            if let PeerMessage::ForwardReply(reply) = message {
                batches.push(encode(|out| reply.encode(out)));
            }
        }
        batches.push(encode(|out| batch.finish(out)));
    }
    for call in samples::calls() {
        frames.push(encode(|out| call.request(1).encode(out)));
        batch.push_request(1, &call.request(1));
        frames.push(encode(|out| batch.finish(out)));
    }
    let pairs = frames.windows(2).map(parts::join);
    pairs.chain([&frames, &batches, &control_frames()].into_iter().flatten().map(|frame| frame.to_vec())).collect()
}
