//! Encodes the core's effects as frames, directly into the send buffers of links. A link to a peer is flushed
//! once per turn, unless it has only copies that no reply waits for (`coalescer`).
//!
//! The short messages for a peer or a client share one frame until the flush (`meshwork_core::wire::batch`).
//!
//! Every queue is bounded (`link_memory`). A full link to a peer drops further messages, and the core's timeouts handle
//! the loss. Requests and their replies pass the bulk values that fill it. A client with a full link gets `Overloaded`
//! instead of a value. Messages for a peer without a link wait in a bounded queue (`dials`).

use crate::shared::Shared;
use crate::shared::mailbox::SendError;
use crate::shared::message::{AddressBook, CrossShardRequests, LinkFrames, WorkerMessage};
use crate::storage::{self, RefusedFiles, RefusedTarget, Writes};
use crate::telemetry::request_stats::RequestStats;
use crate::telemetry::traces::Traces;
use crate::tier::TierOutbox;
use crate::worker::coalescer::Coalescer;
use crate::worker::dials::{DialTarget, Dials, Waiting};
use crate::worker::link_memory::{LinkBudget, takes_urgent};
use crate::worker::links::{LinkEntry, LinkId, LinkKind, Links, StoppedNodes};
use crate::worker::ports::Ports;
use crate::worker::regions::table::RegionLinks;
use crate::worker::reply_share::is_long_reply;
use crate::worker::watch;
use bytes::BytesMut;
use meshwork_core::{
    id::{KeyHash, NodeId},
    input::{Caller, PeerShard},
    limits::BULK_BYTES_MIN,
    outbox::{AsideCommand, AsideState, LinkActivity, ShardOutbox, ShardReport, StoreWrite},
    region::RegionCommand,
    tier::TierCommand,
    time::Mono,
    wire::{
        batch::BatchWriter,
        client::{Reply, ReplyBody, Status},
        local,
        peer::{Found, PeerMessage, ReplicationKind},
    },
};
use std::{net::SocketAddr, sync::Arc};

/// The retry delay that an `Overloaded` reply suggests.
pub(crate) const RETRY_AFTER_MS: u32 = 20;
/// A reply of up to this many bytes is always queued, because its request was admitted.
const SMALL_REPLY: usize = 256;

/// The pending output of one thread.
pub(crate) struct Outbox {
    pub(crate) shared: Arc<Shared>,
    pub(crate) shard: u16,
    pub(crate) links: Links,
    pub(crate) ports: Ports,
    pub(crate) regions: RegionLinks,
    pub(crate) budget: LinkBudget,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) stopped: StoppedNodes,
    pub(crate) dials: Dials,
    /// When this batch began.
    pub(crate) now: Mono,
    /// Whether a large value was queued since the last `is_behind`.
    pub(crate) large: bool,
    pub(crate) request_stats: RequestStats,
    /// Writes in flight, tracked only while clients watch.
    pub(crate) watched_writes: watch::WatchedWrites,
    pub(crate) traces: Traces,
    touched_peers: Vec<LinkId>,
    touched_clients: Vec<LinkId>,
    touched_locals: Vec<LinkId>,
    coalescer: Coalescer,
    /// For other threads, by thread.
    replies: Vec<Vec<LinkFrames>>,
    requests: Vec<CrossShardRequests>,
    touched_workers: Vec<u16>,
    /// For the disk.
    writes: Writes,
    tier: TierOutbox,
    /// `None`: the node has no disk.
    refused: Option<RefusedFiles>,
}

impl Outbox {
    pub(crate) fn new(shared: Arc<Shared>, shard: u16, memory: u64) -> Self {
        let shards = usize::from(shared.addresses.shards);
        let traces = Traces::new(&shared.hello.load().name);
        let refused = shared.config.borrow().node.data_dir.clone().map(|data_dir| {
            let (cluster, keyring) = (shared.cluster_name.clone(), shared.keyring.clone());
            RefusedFiles::new(RefusedTarget { data_dir, cluster, shard, keyring })
        });
        Self {
            shared,
            shard,
            links: Links::new(shard),
            ports: Ports::default(),
            regions: RegionLinks::new(shard, memory),
            budget: LinkBudget::new(memory, shards as u64),
            large: false,
            request_stats: RequestStats::default(),
            watched_writes: watch::WatchedWrites::default(),
            traces,
            addresses: Arc::new(AddressBook::new()),
            stopped: StoppedNodes::default(),
            dials: Dials::new(shard),
            now: Mono::default(),
            touched_peers: Vec::new(),
            touched_clients: Vec::new(),
            touched_locals: Vec::new(),
            coalescer: Coalescer::default(),
            replies: (0..shards).map(|_| Vec::new()).collect(),
            requests: (0..shards).map(|_| CrossShardRequests::default()).collect(),
            touched_workers: Vec::new(),
            writes: Writes::default(),
            tier: TierOutbox::default(),
            refused,
        }
    }

    /// Appends a frame to a link's queue. Returns `false` if the link is closed, or may queue fewer than `least` bytes.
    #[inline]
    pub(crate) fn frame(&mut self, name: LinkId, least: usize, encode: impl FnOnce(&mut BytesMut)) -> bool {
        self.queue(name, least, false, || None, |entry| append_frame(entry, encode))
    }

    /// As `frame`, for a frame of this length that a request or the failure detector waits for.
    pub(crate) fn urgent_frame(&mut self, name: LinkId, frame: &[u8]) {
        let append = |entry: &mut LinkEntry| append_frame(entry, |buffer| buffer.extend_from_slice(frame));
        self.queue(name, 1, false, || Some(frame.len()), append);
    }

    /// As `frame`, for the bytes that `append` gives the link. `is_copy`: they are a copy of the current write.
    /// `urgent_bytes` gives their size, if they may pass the limit of a peer's queue (`link_memory::takes_urgent`).
    #[inline]
    fn queue(
        &mut self,
        name: LinkId,
        least: usize,
        is_copy: bool,
        urgent_bytes: impl FnOnce() -> Option<usize>,
        append: impl FnOnce(&mut LinkEntry) -> Option<usize>,
    ) -> bool {
        let Some(entry) = self.links.get(name) else { return false };
        if !entry.touched {
            entry.touched = true;
            self.budget.recount(entry.link.queued_bytes(), entry);
            entry.queue_allowance = self.budget.most(entry.kind).saturating_sub(entry.queued);
            match entry.kind {
                LinkKind::Node { .. } => self.touched_peers.push(name),
                LinkKind::Client { .. } => self.touched_clients.push(name),
            }
        }
        if entry.queue_allowance < least && !urgent_bytes().is_some_and(|bytes| takes_urgent(entry, bytes)) {
            entry.on_reply_lost(self.now);
            self.shared.rejections.message();
            return false;
        }
        let Some(length) = append(entry) else { return false };
        entry.pace.on_frame(length, is_copy);
        entry.reply_share.on_frame(length, self.now);
        if is_copy {
            self.coalescer.on_copy(name, &mut entry.pace);
        }
        entry.queue_allowance = entry.queue_allowance.saturating_sub(length);
        self.budget.recount(entry.queued + length, entry);
        true
    }

    /// Queues a reply for a client. Its link may be on any thread, or in this process.
    pub(crate) fn answer(&mut self, link: u64, encode: impl FnOnce(&mut BytesMut)) {
        let name = LinkId(link);
        if name.shard() != self.shard {
            let Some(replies) = self.replies.get_mut(usize::from(name.shard())) else { return };
            if replies.is_empty() && self.requests[usize::from(name.shard())].is_empty() {
                self.touched_workers.push(name.shard());
            }
            if replies.last().is_none_or(|last| last.link != link) {
                replies.push(LinkFrames { link, frames: BytesMut::new() });
            }
            if let Some(last) = replies.last_mut() {
                local::append(&mut last.frames, encode);
            }
        } else if name.is_port() {
            self.ports.reply_with(name, encode);
        } else if name.is_local() {
            let Some(local) = self.links.local(name) else { return };
            if local.replies.is_empty() {
                self.touched_locals.push(name);
            }
            local.in_flight = local.in_flight.saturating_sub(1);
            local::append(&mut local.replies, encode);
        } else {
            if let Some(entry) = self.links.get(name) {
                entry.in_flight = entry.in_flight.saturating_sub(1);
            }
            self.frame(name, 0, encode);
        }
    }

    /// Queues a notification for a client's link of this thread. It ends no request.
    pub(crate) fn tell(&mut self, name: LinkId, encode: impl FnOnce(&mut BytesMut)) {
        match self.links.local(name) {
            Some(local) => {
                if local.replies.is_empty() {
                    self.touched_locals.push(name);
                }
                local::append(&mut local.replies, encode);
            }
            None => drop(self.frame(name, 1, encode)),
        }
    }

    /// Queues replies that another thread made for a link of this thread.
    pub(crate) fn deliver(&mut self, batch: &LinkFrames) {
        let mut rest = &batch.frames[..];
        while let Some(frame) = local::next(&mut rest) {
            if frame.len() > SMALL_REPLY
                && !self.can_queue(batch.link, frame.len())
                && let Ok((_, id, _)) = meshwork_core::wire::frame::Decoder::start(frame)
            {
                self.refuse_value(Caller { link: batch.link, id });
                continue;
            }
            self.answer(batch.link, |buffer| buffer.extend_from_slice(frame));
        }
    }

    /// Replies `Overloaded`, because the value does not fit the client's queue.
    fn refuse_value(&mut self, caller: Caller) {
        // The value may be the result of a mutation, such as a popped element, so the client must not retry. Clients
        // ignore the flag for reads.
        let status = Status::Overloaded { retry_after_ms: RETRY_AFTER_MS };
        let refused = Reply { maybe_applied: true, ..Reply::status(caller.id, status) };
        self.answer(caller.link, |buffer| refused.encode(buffer));
    }

    /// Queues a request for the thread of the shard that owns its partition.
    pub(crate) fn cross(&mut self, shard: u16, link: u64, hash: KeyHash, encode: impl FnOnce(&mut BytesMut)) {
        let index = usize::from(shard);
        if self.requests[index].is_empty() && self.replies[index].is_empty() {
            self.touched_workers.push(shard);
        }
        self.requests[index].push(link, hash, encode);
    }

    /// Queues a frame for a peer's shard. Without a link, the frame waits for a dial.
    pub(crate) fn send_to_peer(
        &mut self,
        to: PeerShard,
        address: Option<SocketAddr>,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        if let Some(name) = self.links.of_peer(to) {
            self.frame(name, 1, encode);
            return;
        }
        if to.node == self.shared.node() {
            return self.send_to_own_shard(to.shard, encode);
        }
        let Some(waiting) = self.dial(DialTarget::Peer(to), address) else { return };
        if !waiting.push_frame(encode) {
            self.shared.rejections.message();
        }
    }

    #[inline]
    fn send_message(&mut self, to: PeerShard, is_copy: bool, message: &PeerMessage<'_>) {
        let trace = self.traces.sends(to, message);
        let encode = |message: &PeerMessage<'_>, buffer: &mut BytesMut| match trace {
            None => message.encode(buffer),
            Some(trace) => trace.encode(buffer, |buffer| message.encode(buffer)),
        };
        match self.links.of_peer(to) {
            Some(name) if is_long_reply(message) => {
                self.send_long_reply(name, message, |buffer| encode(message, buffer))
            }
            Some(name) => {
                self.queue(
                    name,
                    1,
                    is_copy,
                    || awaited_bytes(message),
                    |entry| {
                        let batched =
                            if trace.is_none() { append_to_batch(entry, |batch| batch.push(message)) } else { None };
                        batched.or_else(|| append_frame(entry, |buffer| encode(message, buffer)))
                    },
                );
            }
            None => self.send_to_peer(to, None, |buffer| encode(&without_vote(message), buffer)),
        }
    }

    /// Queues a reply on the stream that `reply_share` chooses.
    #[inline(never)]
    fn send_long_reply(&mut self, name: LinkId, message: &PeerMessage<'_>, encode: impl FnOnce(&mut BytesMut)) {
        let now = self.now;
        self.queue(
            name,
            1,
            false,
            || awaited_bytes(message),
            |entry| {
                // Only the stream `small` may pass the limit of the queue.
                let takes_bulk = entry.queue_allowance > 0 && entry.reply_share.takes_bulk(now);
                let length = if takes_bulk { append_bulk_frame(entry, encode) } else { append_frame(entry, encode) }?;
                entry.reply_share.on_long_reply(length, now);
                Some(length)
            },
        );
    }

    /// Sets the link of the current request, or `None` between requests.
    #[inline]
    pub(crate) fn set_caller(&mut self, name: Option<LinkId>) {
        self.coalescer.caller = name.and_then(|name| self.links.get(name)?.pace.node_tag);
    }

    /// Passes a message to a shard of this node, as an overdue secondary part does. A full mailbox drops it.
    #[cold]
    fn send_to_own_shard(&mut self, shard: u16, encode: impl FnOnce(&mut BytesMut)) {
        let (from, mut frame) = (PeerShard { node: self.shared.node(), shard: self.shard }, BytesMut::new());
        encode(&mut frame);
        if let Some(mailbox) = self.shared.mailboxes.get(usize::from(shard)) {
            let _ = mailbox.send(WorkerMessage::Peer { from, frame: frame.freeze() });
        }
    }

    /// A gossip packet for a node's shard 0.
    pub(crate) fn packet(&mut self, to: NodeId, address: SocketAddr, packet: &[u8]) {
        let to = PeerShard { node: to, shard: 0 };
        if let Some(entry) = self.links.of_peer(to).and_then(|name| self.links.get(name)) {
            // Gossip tolerates lost packets.
            let _ = entry.link.send_datagram(packet);
            return;
        }
        if let Some(waiting) = self.dial(DialTarget::Peer(to), Some(address)) {
            waiting.push_packet(packet);
        }
    }

    /// Starts a dial unless one is running. Returns `None` if it must wait, or the address is unknown.
    pub(crate) fn dial(&mut self, target: DialTarget, address: Option<SocketAddr>) -> Option<&mut Waiting> {
        let address = match target {
            DialTarget::Anyone(address) => address,
            DialTarget::Peer(to) => {
                // An address from the control plane is newer than the one in the last view.
                let base = address.or_else(|| self.addresses.get(&to.node).copied())?;
                SocketAddr::new(base.ip(), base.port().checked_add(to.shard)?)
            }
        };
        self.dials.want(target, address, self.now)
    }

    /// Passes the batch's writes to the store. The worker must still hold the shard's lock, so that the writes keep
    /// their order.
    #[inline]
    pub(crate) fn store_writes(&mut self) {
        storage::submit(&self.shared, self.shard, &mut self.writes);
    }

    /// Passes on this batch's output, but for the links to peers. A client gets its replies before the turn ends, so
    /// that it prepares its next requests while this thread runs the rest.
    pub(crate) fn flush(&mut self) {
        self.tier.flush(&self.shared);
        self.regions.flush();
        while let Some(name) = self.touched_clients.pop() {
            self.flush_link(name);
        }
        self.flush_locals();
        while let Some(shard) = self.touched_workers.pop() {
            self.send_to_worker(shard);
        }
    }

    /// Whether links wait for `flush_links`.
    #[inline]
    pub(crate) fn has_written_links(&self) -> bool {
        !self.touched_peers.is_empty()
    }

    /// Sends this turn's frames for peers, with one wake-up per link.
    pub(crate) fn flush_links(&mut self) {
        while let Some(name) = self.touched_peers.pop() {
            self.flush_link(name);
        }
    }

    fn flush_link(&mut self, name: LinkId) {
        if let Some(entry) = self.links.get(name) {
            entry.touched = false;
            if self.coalescer.is_due(self.now, name, &mut entry.pace) {
                entry.flush();
            }
        }
    }

    /// Whether copies wait for `flush_held`.
    pub(crate) fn is_holding(&self) -> bool {
        self.coalescer.is_holding()
    }

    /// Sends the copies that have waited for the timer.
    pub(crate) fn flush_held(&mut self, now: Mono) {
        for name in self.coalescer.take_held() {
            if let Some(entry) = self.links.get(name)
                && entry.pace.release(now)
            {
                entry.flush();
            }
        }
    }

    /// Passes the queued replies to callers in this process, with one callback each.
    pub(crate) fn flush_locals(&mut self) {
        while let Some(name) = self.touched_locals.pop() {
            if let Some(local) = self.links.local(name) {
                (local.on_frames)(local.replies.split().freeze());
            }
        }
    }

    fn send_to_worker(&mut self, shard: u16) {
        let index = usize::from(shard);
        if !self.replies[index].is_empty() {
            let replies = std::mem::take(&mut self.replies[index]);
            self.shared.send_to(shard, WorkerMessage::Replies(replies));
        }
        if self.requests[index].is_empty() {
            return;
        }
        let requests = std::mem::take(&mut self.requests[index]);
        match self.shared.mailboxes[index].send(WorkerMessage::Requests(requests)) {
            Ok(()) => {}
            Err(SendError::Full(message) | SendError::Closed(message)) => {
                let WorkerMessage::Requests(requests) = message else { unreachable!("the letter sent above") };
                for (link, _, frame) in requests.iter() {
                    if let Ok((_, id, _)) = meshwork_core::wire::frame::Decoder::start(frame) {
                        let reply = Reply::status(id, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS });
                        self.shared.rejections.request(reply.status);
                        self.answer(link, |buffer| reply.encode(buffer));
                    }
                }
                // These replies are all for links of this thread, so the recursion ends after one level.
                self.flush();
            }
        }
    }
}

/// A message that waits for a dial carries no vote. The receiver cannot tell a vote's age on a new link.
#[cold]
fn without_vote<'a>(message: &PeerMessage<'a>) -> PeerMessage<'a> {
    let mut message = *message;
    if let PeerMessage::Forward { request, .. } = &mut message {
        request.vote = None;
    }
    message
}

/// The size of the value in a message that a client waits for; `None` for other messages, and for bulk replies. No
/// send window bounds those.
#[cold]
fn awaited_bytes(message: &PeerMessage<'_>) -> Option<usize> {
    let short = |bytes: usize| (bytes < BULK_BYTES_MIN).then_some(bytes);
    match message {
        PeerMessage::Replicate { entry, kind: ReplicationKind::Client | ReplicationKind::Patch, .. } => {
            Some(entry.body.len())
        }
        PeerMessage::Forward { request, .. } => Some(request.op.payload_bytes()),
        PeerMessage::Commit { frame, .. } => Some(frame.len()),
        PeerMessage::ReadReply { found: Found::Entry(entry), .. } => short(entry.body.len()),
        PeerMessage::ForwardReply(reply) => short(reply.payload_bytes()),
        PeerMessage::Decided { answer, .. } => short(answer.len()),
        PeerMessage::Replicated { .. }
        | PeerMessage::Read { .. }
        | PeerMessage::ReadReply { .. }
        | PeerMessage::Lock { .. }
        | PeerMessage::Unlock { .. }
        | PeerMessage::Extend { .. }
        | PeerMessage::Lease { .. } => Some(0),
        _ => None,
    }
}

/// Queues a frame behind the link's open batch. Returns its length; `None` if the link is closed.
#[inline]
fn append_frame(entry: &mut LinkEntry, encode: impl FnOnce(&mut BytesMut)) -> Option<usize> {
    entry.finish_batch();
    let mut length = 0;
    entry.link.frame(measured(encode, &mut length)).ok().map(|()| length)
}

/// As `append_frame`, on the stream `bulk`.
fn append_bulk_frame(entry: &LinkEntry, encode: impl FnOnce(&mut BytesMut)) -> Option<usize> {
    let mut length = 0;
    entry.link.bulk_frame(measured(encode, &mut length)).ok().map(|()| length)
}

/// An encoder that also sets `length` to the bytes that it has appended.
#[inline]
fn measured(encode: impl FnOnce(&mut BytesMut), length: &mut usize) -> impl FnOnce(&mut BytesMut) {
    move |buffer| {
        let before = buffer.len();
        encode(buffer);
        *length = buffer.len() - before;
    }
}

/// Adds a message to the link's open batch. Returns its length; `None` if it needs a frame of its own.
#[inline]
fn append_to_batch(entry: &mut LinkEntry, push: impl FnOnce(&mut BatchWriter) -> bool) -> Option<usize> {
    let batch = entry.batch.as_mut()?;
    let before = batch.len();
    let length = push(batch).then(|| batch.len() - before)?;
    if batch.is_full() {
        entry.finish_batch();
    }
    Some(length)
}

impl ShardOutbox for Outbox {
    #[inline]
    fn send(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.send_message(to, false, message);
    }

    #[inline]
    fn send_copy(&mut self, to: PeerShard, message: &PeerMessage<'_>) {
        self.send_message(to, true, message);
    }

    #[inline]
    fn end_copies(&mut self, needed: u8) {
        for name in self.coalescer.end_copies(needed) {
            if let Some(entry) = self.links.get(name) {
                entry.pace.hurry();
            }
        }
    }

    #[inline]
    fn may_hold_last(&mut self, to: PeerShard) {
        if let Some(entry) = self.links.of_peer(to).and_then(|name| self.links.get(name)) {
            entry.pace.hold_last();
        }
    }

    fn is_congested(&mut self, to: PeerShard) -> bool {
        let Some(entry) = self.links.of_peer(to).and_then(|name| self.links.get(name)) else { return false };
        if !entry.touched {
            self.budget.recount(entry.link.queued_bytes(), entry);
        }
        entry.queued > self.budget.most(entry.kind) / 2
    }

    fn activity(&mut self, to: PeerShard) -> Option<LinkActivity> {
        let link = &self.links.of_peer(to).and_then(|name| self.links.get(name))?.link;
        let stats = link.stats();
        Some(LinkActivity { received: stats.received_bytes, bulk_silence: link.bulk_silence(), round_trip: stats.rtt })
    }

    #[inline]
    fn reply(&mut self, caller: Caller, reply: &Reply<'_>) {
        debug_assert_eq!(caller.id, reply.id);
        self.traces.replies(caller, reply.status);
        if !self.watched_writes.is_empty() {
            for (namespace, changed) in self.watched_writes.end(self.now, caller, reply) {
                self.note_change(namespace, changed);
            }
        }
        if let ReplyBody::Value { value, .. } = reply.body
            && value.len() > SMALL_REPLY
            && !self.can_queue(caller.link, value.len())
        {
            self.request_stats.answered(self.now, caller, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS });
            self.refuse_value(caller);
            return;
        }
        self.request_stats.answered(self.now, caller, reply.status);
        let name = LinkId(caller.link);
        if name.is_port() && name.shard() == self.shard {
            return self.ports.reply(name, reply);
        }
        let encode = |buffer: &mut BytesMut| reply.encode(buffer);
        // Only a link of this thread has an entry.
        let Some(entry) = self.links.get(name) else { return self.answer(caller.link, encode) };
        entry.in_flight = entry.in_flight.saturating_sub(1);
        self.queue(
            name,
            0,
            false,
            || None,
            |entry| append_to_batch(entry, |batch| batch.push_reply(reply)).or_else(|| append_frame(entry, encode)),
        );
    }

    fn report(&mut self, report: ShardReport) {
        // Shard 0 also uses its mailbox, because its control plane may be in the middle of a call.
        self.shared.send_to(0, WorkerMessage::Report(report));
    }

    fn store(&mut self, write: &StoreWrite<'_>) {
        self.writes.push(write);
    }

    fn tier(&mut self, command: &TierCommand<'_>) {
        self.tier.push(&self.shared, self.shard, command);
    }

    fn set_aside(&mut self, command: &AsideCommand<'_>) {
        self.refused.iter_mut().for_each(|files| files.push(command));
    }

    fn poll_set_aside(&mut self) -> AsideState {
        self.refused.as_mut().map_or(AsideState::Failed, RefusedFiles::poll)
    }

    fn region(&mut self, command: &RegionCommand<'_>) {
        self.on_region_command(command);
    }
}

impl Outbox {
    /// Whether a client's link has so much queued that the rest of its batch must wait.
    pub(crate) fn is_behind(&mut self, name: LinkId) -> bool {
        self.large = false;
        let pause = self.budget.pause_above();
        self.links.get(name).is_some_and(|entry| entry.queued > pause)
    }

    /// Whether a client's link may queue `bytes` more. For a link of another thread, `deliver` checks it there.
    fn can_queue(&mut self, link: u64, bytes: usize) -> bool {
        let name = LinkId(link);
        if name.shard() != self.shard || name.is_local() {
            return true;
        }
        self.large = true;
        let Some(entry) = self.links.get(name) else { return true };
        if !entry.touched {
            self.budget.recount(entry.link.queued_bytes(), entry);
            entry.queue_allowance = self.budget.most(entry.kind).saturating_sub(entry.queued);
        }
        // A client that reads its replies gets values of any size, one at a time if necessary.
        entry.queue_allowance >= bytes || (entry.queued < bytes && self.budget.has_any())
    }
}
