//! Admits writes by the bytes in flight to their peers (coordinator/README.md, "Flow control").
//!
//! A write with a closed send window waits in `queue`, and later starts again from its frame. `progress` keeps a
//! request alive while its value moves.
//!
//! Invariant: a write that leaves the queue has time left for its transfer. Otherwise it is refused, so lasting
//! overload leaves no outcome unknown.

mod progress;
mod queue;

pub(super) use queue::SendQueue;

use super::Coordinator;
use super::admission::on_begun;
use super::forward::likely_coordinator;
use super::request::{Refused, RequestKey, refused};
use crate::context::Context;
use crate::context::ledger::Account;
use crate::context::send_windows::WindowKind;
use crate::id::NodeId;
use crate::intent::{Classified, Intent};
use crate::limits::{COPIES_MAX, METERED_BYTES_MIN, SEND_WAIT_MAX, transfer_time};
use crate::origin::{OperationId, Origin, PeerShard};
use crate::outbox::ShardOutbox;
use crate::owners::is_passed_over;
use crate::wire::client::{Request, Status};
use crate::wire::frame::Decoder;
use bytes::BytesMut;
use queue::{QueuedWrite, Search, Targets};
use smallvec::SmallVec;
use std::time::Duration;

/// Waiting writes may take the memory limit divided by this. One is allowed whatever its size.
const QUEUE_SHARE: u64 = 4;
/// The retry delay that a full queue suggests.
const RETRY_AFTER_MS: u32 = 100;
const LINKS_BEHIND: &str =
    "the links to the key's owners cannot carry all writes: write fewer bytes at once, or add bandwidth or nodes";

/// The other owners that get a copy of `bytes` now.
fn copy_targets(cx: &Context, subject: &RequestKey, bytes: usize) -> Targets {
    let (owners, others) = cx.view.owners(subject.partition, subject.copies);
    let members = owners.iter().chain(others.iter().filter(|member| !owners.contains(member)));
    let peers: SmallVec<_, _> =
        members.filter(|member| cx.reachable(**member)).map(|it| cx.shard_of(*it, subject.partition)).collect();
    let needed = usize::from(subject.write).saturating_sub(1);
    let spare = if cx.view.other_layout.is_none() { peers.len().saturating_sub(needed) } else { 0 };
    Targets { kind: WindowKind::copy(bytes), peers, spare }
}

/// The targets that a write does not wait for: W can be had without them, and they are silent or slow.
fn laggards<'a>(cx: &'a Context, targets: &'a Targets) -> impl Iterator<Item = PeerShard> + 'a {
    let lags = move |peer: &PeerShard| {
        cx.member_of(peer.node).is_none_or(|member| is_passed_over(&cx.view, member))
            || cx.windows.lags(*peer, targets.kind, targets.peers.iter().map(|other| other.node), cx.now.mono)
    };
    targets.peers.iter().copied().filter(lags).take(targets.spare)
}

/// The targets whose windows a write must find open.
fn awaited(cx: &Context, targets: &Targets) -> SmallVec<NodeId, COPIES_MAX> {
    let mut nodes: SmallVec<_, _> = targets.peers.iter().map(|peer| peer.node).collect();
    laggards(cx, targets).for_each(|laggard| nodes.retain(|node| *node != laggard.node));
    nodes
}

/// The owners that get a hint in place of a copy of `bytes`, because they lag and their windows are full.
pub(super) fn skipped_owners(cx: &Context, subject: &RequestKey, bytes: usize) -> SmallVec<u16, COPIES_MAX> {
    let targets = copy_targets(cx, subject, bytes);
    let full = laggards(cx, &targets).filter(|peer| cx.windows.is_full(peer.node, targets.kind));
    full.filter_map(|peer| cx.member_of(peer.node)).collect()
}

/// Counts `bytes` that the request `id` sends to `member`, unless they are few.
#[inline]
pub(super) fn meter(
    cx: &mut Context,
    (id, subject): (OperationId, &RequestKey),
    member: u16,
    kind: fn(usize) -> WindowKind,
    bytes: usize,
) {
    if bytes >= METERED_BYTES_MIN {
        let (to, is_durable) =
            (cx.shard_of(member, subject.partition), cx.replica.ack_of(subject.namespace).is_durable());
        cx.windows.on_sent((id, to), kind(bytes), bytes, is_durable, cx.now.mono);
    }
}

/// Takes the windows for a conditional write of `bytes` during its read. Otherwise a whole burst would be admitted
/// before its first copy leaves.
#[cold]
pub(super) fn reserve_windows(cx: &mut Context, id: OperationId, subject: &RequestKey, bytes: usize) {
    let Targets { kind, peers, .. } = copy_targets(cx, subject, bytes);
    peers.into_iter().for_each(|to| cx.windows.on_sent((id, to), kind, bytes, false, cx.now.mono));
}

/// `member` has answered the request `id`. Returns whether that ends the flight of a value. Such a time is no
/// sample of the peer's latency.
#[inline]
pub(super) fn ends_flight(cx: &mut Context, id: OperationId, subject: &RequestKey, member: u16) -> bool {
    cx.windows.is_busy() && cx.windows.on_answer(id, cx.shard_of(member, subject.partition), cx.now.mono)
}

/// Refuses a write that has too little time left for its transfer.
fn refuse(cx: &mut Context, write: &QueuedWrite, out: &mut dyn ShardOutbox) {
    // An earlier retry would find the same queue.
    let retry_after_ms = u32::try_from(cx.now.mono.since(write.arrived).as_millis()).unwrap_or(u32::MAX);
    let status = Status::Overloaded { retry_after_ms: retry_after_ms.max(RETRY_AFTER_MS) };
    on_begun(cx, write.origin, Err(refused(status, LINKS_BEHIND)), out);
}

impl Coordinator {
    /// Queues a write, if it must wait for a send window or for an earlier write of its key. Returns whether it did.
    /// `first` is the other member that must run it.
    ///
    /// # Errors
    /// The queue is full.
    #[inline]
    pub(super) fn waits_for_window(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        (subject, first): (&RequestKey, Option<u16>),
    ) -> Result<bool, Refused> {
        let bytes = classified.request.op.payload_bytes();
        if bytes < METERED_BYTES_MIN && self.send_queue.len() == 0 {
            return Ok(false);
        }
        self.queue_if_behind(cx, origin, classified, (subject, first))
    }

    #[inline(never)]
    fn queue_if_behind(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        classified: &Classified<'_>,
        (subject, first): (&RequestKey, Option<u16>),
    ) -> Result<bool, Refused> {
        let (request, now) = (classified.request, cx.now.mono);
        let (bytes, is_metered) = (request.op.payload_bytes(), request.op.payload_bytes() >= METERED_BYTES_MIN);
        // The step of a transaction must not wait, because its other parts hold their keys.
        let is_write = matches!(classified.intent, Intent::Write { .. } | Intent::Replace(..) | Intent::Mutate { .. });
        // Only a client with a link of its own relies on the order of its concurrent writes.
        let is_ordered = is_metered || matches!(origin, Origin::Caller(_)) && !request.options.embedded;
        let follows = is_ordered && self.send_queue.has_key(subject.hash);
        if !is_write || self.is_resuming || !is_metered && !follows {
            return Ok(false);
        }
        let (owners, others) = cx.view.owners(subject.partition, subject.copies);
        let is_here = self.is_fit(cx) && cx.routes.me().is_some_and(|me| owners.contains(&me) || others.contains(&me));
        let mut targets = match first.or_else(|| (!is_here).then(|| likely_coordinator(cx, subject))?) {
            None => copy_targets(cx, subject, bytes),
            Some(to) => {
                let peers = [cx.shard_of(to, subject.partition)].into_iter().collect();
                Targets { kind: WindowKind::forward(bytes), peers, spare: 0 }
            }
        };
        if !is_metered {
            targets.peers.clear();
        }
        let is_open = awaited(cx, &targets).into_iter().all(|node| cx.windows.is_open(node, targets.kind));
        if !follows && (targets.peers.is_empty() || is_open && !self.send_queue.has_kind(targets.kind)) {
            return Ok(false);
        }
        let cost = SendQueue::cost(bytes + request.key.len());
        let fits = self.send_queue.len() == 0 || self.send_queue.bytes() + cost <= cx.config.memory / QUEUE_SHARE;
        // The frame has an envelope too.
        if !fits || !cx.make_room_for(cost + SendQueue::cost(0)) {
            return Err(refused(Status::Overloaded { retry_after_ms: RETRY_AFTER_MS }, LINKS_BEHIND));
        }
        let mut frame = BytesMut::with_capacity(usize::try_from(cost).unwrap_or(0));
        // A carried vote is valid only for a moment.
        Request { vote: None, ..*request }.encode(&mut frame);
        let (limit, left) = (subject.limit, subject.limit.since(now));
        // A forwarded write has used up a part of its deadline on its way here.
        let used = if matches!(origin, Origin::Peer { .. }) { transfer_time(bytes) / 2 } else { Duration::ZERO };
        // The other half of its time is for the transfer.
        let wait = (left - used.min(left / 4)) / 2;
        let (frame, until) = (Vec::from(frame).into(), now + wait.min(SEND_WAIT_MAX));
        self.send_queue.push(QueuedWrite { origin, hash: subject.hash, frame, targets, arrived: now, until, limit });
        cx.ledger.post(Account::SendQueue, self.send_queue.bytes());
        cx.stats.send_waits += 1;
        self.has_new_waiter |= is_open;
        Ok(true)
    }

    /// The number of writes that wait for a send window.
    #[inline]
    pub(crate) fn waiting_writes(&self) -> usize {
        self.send_queue.len()
    }

    /// Starts the waiting writes whose windows are open.
    #[cold]
    pub(crate) fn resume_writes(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        while cx.windows.take_change() | std::mem::take(&mut self.has_new_waiter) {
            for mut search in WindowKind::ALL.map(Search::new) {
                while let Some(write) = self.send_queue.take_ready(
                    &mut search,
                    |it| awaited(cx, it),
                    |to, kind| cx.windows.is_open(to, kind),
                ) {
                    // The next write of its key may wait for another kind of window.
                    self.has_new_waiter |= self.send_queue.has_key(write.hash);
                    self.resume(cx, &write, out);
                }
            }
        }
    }

    fn resume(&mut self, cx: &mut Context, write: &QueuedWrite, out: &mut dyn ShardOutbox) {
        cx.ledger.post(Account::SendQueue, self.send_queue.bytes());
        let needed = cx.windows.congested_time(write.targets.kind, cx.now.mono) * 3 / 2;
        if !write.targets.peers.is_empty() && write.limit < cx.now.mono + needed {
            return refuse(cx, write, out);
        }
        let (_, id, mut decoder) = Decoder::start(&write.frame).expect("this shard encoded the frame");
        let request = Request::decode(id, &mut decoder).expect("this shard encoded the request");
        let request = Request { deadline_ms: cx.millis_until(write.limit), ..request };
        self.is_resuming = true;
        self.start(cx, write.origin, &Classified::new(&request, write.hash), out);
        self.is_resuming = false;
    }

    /// Polls the links with values in flight, and refuses the writes that have waited their longest time.
    pub(super) fn on_flow_timeout(&mut self, cx: &mut Context, out: &mut dyn ShardOutbox) {
        let now = cx.now.mono;
        if cx.windows.next_due().is_some_and(|due| due <= now) {
            for node in cx.windows.poll(now, |peer| out.activity(peer)) {
                cx.member_of(node).into_iter().for_each(|member| cx.peers.on_receiving(member, now));
            }
        }
        while let Some(write) = self.send_queue.take_overdue(now) {
            cx.ledger.post(Account::SendQueue, self.send_queue.bytes());
            self.has_new_waiter = true;
            refuse(cx, &write, out);
        }
    }
}
