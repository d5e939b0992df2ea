//! Decodes incoming frames into inputs of the core, and admits or rejects clients' requests.
//!
//! A client's link carries requests and client control messages. A node's link carries the messages of the data plane
//! and the control plane. Any other frame closes the link with a reason, because nothing after it can be trusted. A
//! message of a newer version gets `Unsupported`, and the link stays open. A request for another shard's partition is
//! forwarded to that shard's thread.

mod inquiries;

use crate::shared::message::{CrossShardRequests, WorkerMessage};
use crate::shared::pubsub::PubSubListeners;
use crate::storage::add;
use crate::worker::links::{LinkId, LinkKind};
use crate::worker::outbox::RETRY_AFTER_MS;
use crate::worker::{PAUSE_CHECK_EVERY, Worker};
use bytes::{Bytes, BytesMut};
use meshwork_core::{
    id::KeyHash,
    input::{Caller, PeerShard},
    limits::IN_FLIGHT_PER_LINK,
    outbox::ShardOutbox,
    time::Now,
    transaction::step,
    wire::{
        batch::BatchReader,
        client::{Op, Reply, Request, Status},
        control::{self, ClientControl, InquiryRequest, PeerControl},
        frame::{DecodeError, Decoder, FrameType, encode_unsupported},
        local,
        peer::PeerMessage,
        stop::StopNotice,
    },
};
use meshwork_transport::Frames;

/// A local caller's requests are prefetched, handled and answered in groups of this size. The prefetched memory then
/// stays in the CPU cache until it is used, and the caller works on replies in parallel.
const LOCAL_GROUP: usize = 32;

/// The most entries that are prefetched for the requests of another thread. More would leave the CPU cache.
const PREFETCHED_MAX: usize = 256;
/// The messages of a batch are prefetched and handled in groups of this size.
pub(super) const BATCH_GROUP: usize = 32;

/// The reason for closing a link whose peer broke the protocol.
pub(crate) type ProtocolViolation = String;

/// A vote that a request carries expires after this many milliseconds in transit. Another node may have written the key
/// since, and a write that finds no live value would overwrite that.
const VOTE_MS: u32 = 20;

/// Takes `late` milliseconds off the deadline, and drops a vote that is too old.
fn subtract_delay(request: &mut Request<'_>, late: u32) {
    request.vote.take_if(|_| late > VOTE_MS);
    request.deadline_ms = request.deadline_ms.saturating_sub(late);
}

/// The reply of a stopping node to a request that it does not run.
fn stopping_reply(id: u64) -> Reply<'static> {
    Reply::text(id, Status::NotReady, "this node is stopping: ask another")
}

impl Worker {
    /// Handles the frames that a link has brought. With `pauses` it stops once the link's send queue is long.
    ///
    /// # Errors
    /// As `on_frame`.
    #[inline]
    pub(super) fn on_frames(
        &mut self,
        now: Now,
        name: LinkId,
        mut frames: Frames<'_>,
        pauses: bool,
    ) -> Result<(), ProtocolViolation> {
        self.prefetch(name, &frames);
        let mut handled = 0;
        while let Some(frame) = frames.next() {
            self.hash_ahead = self.hashes.get(handled).copied().flatten();
            self.on_frame(now, name, frame)?;
            // A batch may hold thousands of small requests for large values. The next batch handles the rest.
            handled += 1;
            let may_be_behind = pauses && (self.out.large || handled.is_multiple_of(PAUSE_CHECK_EVERY));
            if self.unread.is_some() || may_be_behind && self.out.is_behind(name) {
                break;
            }
        }
        Ok(())
    }

    /// Handles one frame from a link of this thread.
    ///
    /// # Errors
    /// The peer broke the protocol. The caller must log the reason and close the link with it.
    #[inline]
    pub(crate) fn on_frame(&mut self, now: Now, name: LinkId, frame: &[u8]) -> Result<(), ProtocolViolation> {
        // The link may have been closed during this batch.
        let Some(entry) = self.out.links.get(name) else { return Ok(()) };
        match entry.kind {
            LinkKind::Client { admin } => self.on_client_frame(now, name, admin, frame),
            LinkKind::Node { peer, .. } => self.on_node_frame(now, name, peer, frame),
        }
    }

    /// Handles a batch of frames from a caller in this process.
    pub(crate) fn on_local(&mut self, now: Now, name: LinkId, frames: &Bytes) {
        let mut rest = &frames[..];
        while !rest.is_empty() {
            let count = self.prefetch_group(rest, LOCAL_GROUP);
            for place in 0..count {
                let Some((_, frame)) = local::next_request(&mut rest) else { return };
                self.hash_ahead = self.hashes.get(place).copied().flatten();
                if let Err(reason) = self.on_client_frame(now, name, true, frame) {
                    tracing::warn!(%reason, "a caller in this process sent something other than a request; it is ignored");
                    self.hash_ahead = None;
                    return;
                }
            }
            self.hash_ahead = None;
            if count < LOCAL_GROUP {
                return;
            }
            self.out.flush_locals();
        }
    }

    #[inline]
    fn on_client_frame(&mut self, now: Now, name: LinkId, admin: bool, frame: &[u8]) -> Result<(), ProtocolViolation> {
        let (frame_type, id, mut decoder) = match Decoder::start(frame) {
            Ok(parts) => parts,
            Err(error) => return self.undecodable(name, error),
        };
        match frame_type {
            FrameType::Request => match Request::decode(id, &mut decoder) {
                Ok(request) => {
                    self.out.traces.arrived(&mut decoder);
                    let ahead = self.hash_ahead.take().filter(|_| !matches!(request.op, Op::List { .. }));
                    self.on_request(now, name, request, ahead, Some(frame));
                    self.out.traces.pauses();
                    Ok(())
                }
                Err(error) => self.undecodable(name, error),
            },
            FrameType::Batch => match BatchReader::new(&mut decoder) {
                Ok(batch) => self.on_client_batch(now, name, batch),
                Err(error) => self.undecodable(name, error),
            },
            // `StopNotice::Drained` promised the client that this node runs nothing more.
            FrameType::Control if self.drained => Ok(()),
            FrameType::Control => {
                // A control message counts as in flight, because its reply ends one request. The in-flight limit does
                // not apply, so that an overloaded node still reports its status.
                self.admit(name);
                if let Ok(InquiryRequest::Inquiry(question)) = control::decode(id, &mut decoder.clone()) {
                    self.on_inquiry(name, id, admin, question);
                    return Ok(());
                }
                let admin = match self.authorize_control(name, id, admin, &mut decoder.clone()) {
                    Ok(admin) => admin,
                    Err((status, reason)) => {
                        self.out.answer(name.0, |buffer| Reply::text(id, status, &reason).encode(buffer));
                        return Ok(());
                    }
                };
                if self.control.is_none() {
                    let message =
                        WorkerMessage::ClientControl { link: name.0, admin, frame: Bytes::copy_from_slice(frame) };
                    if self.out.shared.mailboxes[0].send(message).is_err() {
                        let reply = Reply::status(id, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS });
                        self.out.shared.rejections.request(reply.status);
                        self.out.answer(name.0, |buffer| reply.encode(buffer));
                    }
                    return Ok(());
                }
                match control::decode::<ClientControl>(id, &mut decoder) {
                    Ok(request) => {
                        self.on_client_control(now, Caller { link: name.0, id }, admin, request);
                        Ok(())
                    }
                    Err(error) => self.undecodable(name, error),
                }
            }
            FrameType::Unsupported => Ok(()),
            _ => Err("a client may send requests only: nodes need a certificate with the role node".to_owned()),
        }
    }

    /// Admits or rejects a client's request. `hash` is its key's hash if that is known, and `frame` its own frame.
    #[inline(always)] // As `on_peer_message`.
    pub(super) fn on_request(
        &mut self,
        now: Now,
        name: LinkId,
        mut request: Request<'_>,
        hash: Option<KeyHash>,
        frame: Option<&[u8]>,
    ) {
        let caller = Caller { link: name.0, id: request.id };
        if !self.admit(name) {
            let reply = if self.stopping {
                stopping_reply(request.id)
            } else {
                Reply::status(request.id, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS })
            };
            return self.reject(now, caller, &request, &reply);
        }
        if let Some((status, reason)) = self.refusal(name, &request) {
            let reply = Reply::text(request.id, status, &reason);
            return self.reject(now, caller, &request, &reply);
        }
        let late = self.out.links.get(name).map_or(0, |entry| entry.request_age.of(now.mono, request.sent));
        subtract_delay(&mut request, late);
        if late > 0 && request.deadline_ms == 0 {
            let reply =
                Reply::text(request.id, Status::Timeout, "the request arrived after its sender had given it up");
            return self.reject(now, caller, &request, &reply);
        }
        if self.is_disk_overloaded(&request) {
            if let Some(store) = &self.out.shared.store {
                add(store.disk.figures.refused(), 1);
            }
            let reply = Reply::status(request.id, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS });
            return self.reject(now, caller, &request, &reply);
        }
        let hash = hash.unwrap_or_else(|| request.hash(&self.hasher));
        let shard = self.shard_of(hash);
        if shard == self.out.shard {
            self.coordinate(now, caller, hash, &request);
        } else {
            self.out.cross(shard, caller.link, hash, |frames| match frame {
                Some(frame) => frames.extend_from_slice(frame),
                None => request.encode(frames),
            });
        }
    }

    /// Hands a client's request to this thread's shard, and measures it.
    #[inline]
    pub(crate) fn coordinate(&mut self, now: Now, caller: Caller, hash: KeyHash, request: &Request<'_>) {
        self.out.request_stats.begin(now.mono, caller, request);
        if self.out.shared.change_log.is_on() {
            for (namespace, changed) in self.out.watched_writes.begin(caller, request) {
                self.out.note_change(namespace, changed);
            }
        }
        self.out.traces.coordinates(now.mono, caller, request);
        self.out.set_caller(Some(LinkId(caller.link)));
        self.shard.handle_request(now, caller, hash, request, &mut self.out);
        self.out.set_caller(None);
        self.out.traces.pauses();
        self.out.request_stats.settle(request.key);
    }

    /// Rejects a client's request before the shard sees it, and counts it in the statistics.
    #[cold]
    fn reject(&mut self, now: Now, caller: Caller, request: &Request<'_>, reply: &Reply<'_>) {
        self.out.shared.rejections.request(reply.status);
        self.out.request_stats.begin(now.mono, caller, request);
        self.out.reply(caller, reply);
    }

    /// Whether this is a durable write while the disk's queue is too long.
    #[inline]
    pub(crate) fn is_disk_overloaded(&self, request: &Request<'_>) -> bool {
        let writes = match request.op {
            Op::Put { .. } | Op::Mutate { .. } | Op::Query { .. } | Op::Delete { .. } | Op::Touch { .. } => true,
            // The end of a part that has committed must not be refused.
            Op::Transact { step } => !step::is_repeatable(step),
            Op::Get | Op::Inspect | Op::List { .. } | Op::Vote { .. } => false,
        };
        writes
            && self.out.shared.store.as_ref().is_some_and(|store| store.is_behind())
            && self.durable.contains(&request.namespace)
    }

    /// Counts a request as in flight until its reply. Returns `false` if the caller must reject the request.
    #[inline]
    fn admit(&mut self, name: LinkId) -> bool {
        let stopping = self.stopping;
        let in_flight = if name.is_local() {
            self.out.links.local(name).map(|local| &mut local.in_flight)
        } else {
            self.out.links.get(name).map(|entry| &mut entry.in_flight)
        };
        let Some(in_flight) = in_flight else { return false };
        // A rejected request counts too, because every reply decrements the count.
        *in_flight += 1;
        !stopping && *in_flight <= IN_FLIGHT_PER_LINK
    }

    /// Handles clients' requests that another thread received.
    pub(crate) fn on_cross_shard_requests(&mut self, now: Now, requests: &CrossShardRequests) {
        self.shard.prefetch(requests.iter().map(|(_, hash, _)| hash).take(PREFETCHED_MAX));
        for (link, hash, frame) in requests.iter() {
            // The other thread has decoded the frame already. A failure here is a bug, and the client times out.
            let Ok((FrameType::Request, id, mut decoder)) = Decoder::start(frame) else { continue };
            let Ok(request) = Request::decode(id, &mut decoder) else { continue };
            self.out.traces.arrived(&mut decoder);
            let caller = Caller { link, id };
            // The frame does not say how long it was in transit, so its vote does not count.
            let request = Request { vote: None, ..request };
            self.coordinate(now, caller, hash, &request);
        }
    }

    #[inline]
    fn on_node_frame(
        &mut self,
        now: Now,
        name: LinkId,
        from: PeerShard,
        frame: &[u8],
    ) -> Result<(), ProtocolViolation> {
        let (frame_type, id, mut decoder) = match Decoder::start(frame) {
            Ok(parts) => parts,
            Err(error) => return self.undecodable(name, error),
        };
        match frame_type {
            FrameType::Control => {
                if self.control.is_none() {
                    let frame = Bytes::copy_from_slice(frame);
                    // A full mailbox drops the frame. The control plane retransmits.
                    let _ = self.out.shared.mailboxes[0].send(WorkerMessage::PeerControl { from: from.node, frame });
                    return Ok(());
                }
                match control::decode::<PeerControl>(id, &mut decoder) {
                    Ok(message) => {
                        self.on_peer_control(now, from.node, message);
                        Ok(())
                    }
                    Err(error) => self.undecodable(name, error),
                }
            }
            FrameType::Publish => {
                if !self.out.shared.pubsub.deliver(frame) && PubSubListeners::returns_to(from.node, frame) {
                    self.send_published(Some(from.node), &Bytes::copy_from_slice(frame));
                }
                Ok(())
            }
            FrameType::Batch => match BatchReader::new(&mut decoder) {
                Ok(batch) => self.on_batch(now, name, from, batch),
                Err(error) => self.undecodable(name, error),
            },
            FrameType::Request | FrameType::Reply => {
                Err("a node's link carries no client requests: say Hello as a client for those".to_owned())
            }
            _ => match PeerMessage::decode(frame_type, id, &mut decoder) {
                Ok(Some(PeerMessage::ForwardReply(_))) if StopNotice::of(id).is_some() => {
                    self.on_stop_notice(now, name, from.node, id);
                    Ok(())
                }

                Ok(Some(message)) => {
                    self.out.traces.arrived(&mut decoder);
                    self.on_peer_message(now, name, from, message, Some(frame));
                    self.out.traces.pauses();
                    Ok(())
                }
                Ok(None) => Ok(()),
                Err(error) => self.undecodable(name, error),
            },
        }
    }

    /// Handles the messages of a peer's batch, in order.
    fn on_batch(
        &mut self,
        now: Now,
        name: LinkId,
        from: PeerShard,
        mut batch: BatchReader<'_>,
    ) -> Result<(), ProtocolViolation> {
        let (mut ahead, mut handled) = (batch.clone(), 0usize);
        while !batch.is_empty() {
            if handled.is_multiple_of(BATCH_GROUP) {
                self.prefetch_batch(&mut ahead, BATCH_GROUP);
            }
            handled += 1;
            match batch.read() {
                Ok(message) => self.on_peer_message(now, name, from, message, None),
                Err(error) => self.undecodable(name, error)?,
            }
        }
        Ok(())
    }

    /// Passes a message of the data plane to its shard. `frame` is its own frame, if it had one.
    #[inline(always)] // A message is large: each function that it passes copies it.
    fn on_peer_message(
        &mut self,
        now: Now,
        name: LinkId,
        from: PeerShard,
        mut message: PeerMessage<'_>,
        frame: Option<&[u8]>,
    ) {
        if let PeerMessage::Forward { request, .. } = &mut message {
            let late = self.out.links.get(name).map_or(0, |entry| entry.request_age.of(now.mono, request.sent));
            subtract_delay(request, late);
        }
        let shards = self.out.shared.addresses.shards;
        let shard = match &message {
            PeerMessage::Replicate { key, .. }
            | PeerMessage::Read { key, .. }
            | PeerMessage::Lock { key, .. }
            | PeerMessage::Pull { key, .. } => self.shard_of(key.hash),
            PeerMessage::Forward { hash, .. }
            | PeerMessage::Commit { hash, .. }
            | PeerMessage::Unlock { hash, .. }
            | PeerMessage::Pulled { hash, .. } => self.shard_of(*hash),
            PeerMessage::StreamRequest { partition, .. } => partition.0 % shards,
            // Replies arrive at the shard that sent the request: it dialled the link, or the link's `Hello` names it.
            PeerMessage::Replicated { .. }
            | PeerMessage::ReadReply { .. }
            | PeerMessage::ForwardReply(_)
            | PeerMessage::Decided { .. }
            | PeerMessage::Extend { .. }
            | PeerMessage::Lease { .. }
            | PeerMessage::Exchange { .. }
            | PeerMessage::StreamChunk { .. }
            | PeerMessage::StreamRefused { .. }
            | PeerMessage::Backlog(_)
            | PeerMessage::Unsupported { .. } => self.out.shard,
        };
        if shard == self.out.shard {
            self.handle_peer(now, from, &message);
        } else {
            let mut own = BytesMut::new();
            match frame {
                Some(frame) => own.extend_from_slice(frame),
                None => message.encode(&mut own),
            }
            let frame = own.freeze();
            // A full mailbox drops the frame, and its sender times out.
            let _ = self.out.shared.mailboxes[usize::from(shard)].send(WorkerMessage::Peer { from, frame });
        }
    }

    /// Handles a data-plane message that another thread received.
    pub(crate) fn on_cross_shard_peer(&mut self, now: Now, from: PeerShard, frame: &[u8]) {
        let Ok((frame_type, id, mut decoder)) = Decoder::start(frame) else { return };
        if let Ok(Some(mut message)) = PeerMessage::decode(frame_type, id, &mut decoder) {
            self.out.traces.arrived(&mut decoder);
            // As in `on_cross_shard_requests`.
            if let PeerMessage::Forward { request, .. } = &mut message {
                request.vote = None;
            }
            self.handle_peer(now, from, &message);
        }
    }

    #[inline]
    fn handle_peer(&mut self, now: Now, from: PeerShard, message: &PeerMessage<'_>) {
        if self.stopping
            && let PeerMessage::Forward { id, .. } = *message
        {
            // If this node forwarded the request, the links might close before the reply is back.
            let refusal = PeerMessage::ForwardReply(stopping_reply(id));
            return self.out.send_to_peer(from, None, |buffer| refusal.encode(buffer));
        }
        self.out.traces.hears(now.mono, from, message);
        self.shard.handle_message(now, from, message, &mut self.out);
        self.out.traces.pauses();
    }

    fn undecodable(&mut self, name: LinkId, error: DecodeError) -> Result<(), ProtocolViolation> {
        match error {
            DecodeError::Unknown { id, .. } => {
                if name.is_local()
                    || matches!(self.out.links.get(name).map(|entry| entry.kind), Some(LinkKind::Client { .. }))
                {
                    self.out.answer(name.0, |buffer| encode_unsupported(buffer, id));
                } else {
                    self.out.frame(name, 1, |buffer| encode_unsupported(buffer, id));
                }
                Ok(())
            }
            DecodeError::Malformed(_) => Err(error.to_string()),
        }
    }

    #[inline]
    pub(crate) fn shard_of(&self, hash: KeyHash) -> u16 {
        let shards = self.out.shared.addresses.shards;
        if shards == 1 { 0 } else { hash.partition(self.partitions).0 % shards }
    }
}

/// The ids of the requests in a rejected batch. Each of them still needs a reply.
pub(crate) fn request_ids(frames: &[u8]) -> Vec<u64> {
    let (mut rest, mut ids) = (frames, Vec::new());
    while let Some((_, frame)) = local::next_request(&mut rest) {
        if let Ok((FrameType::Request | FrameType::Control, id, _)) = Decoder::start(frame) {
            ids.push(id);
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::{
        id::NamespaceId,
        wire::{CarriedVote, Consistency, carried_vote::BYTES},
    };

    #[test]
    fn a_carried_vote_expires_before_its_request() {
        let (consistency, namespace, vote) = (Consistency::default(), NamespaceId(1), Some(CarriedVote(&[0; BYTES])));
        let (id, deadline_ms, sent, key, op) = (1, 1_000, 1, b"k", Op::Get);
        let request =
            Request { id, deadline_ms, sent, consistency, namespace, key, op, vote, options: Default::default() };
        for (late, counts) in [(VOTE_MS, true), (VOTE_MS + 1, false)] {
            let mut request = request;
            subtract_delay(&mut request, late);
            assert_eq!((request.vote.is_some(), request.deadline_ms), (counts, 1_000 - late));
        }
    }
}
