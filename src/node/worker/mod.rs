//! The worker: the thread that runs one shard, with its links and the tasks that feed it.
//!
//! All tasks of a thread share one `Worker`. A task borrows it for one batch at a time, and never across an await. A
//! batch locks the shard, reads the clocks, handles all available frames, and runs due timeouts. The batches of one
//! `turn` share a flush of each link to a peer. The timer is set again only when the core's next deadline moves
//! earlier.
//!
//! - A request's path: `inbound` (decoding, admission), `client_batch`, `acl`, `request_age`, `prefetch`, the core,
//!   `outbox` (replies, peer messages), `ports` (replies to tasks of this thread).
//! - Links: `dials` (their pace), `handshake`, `links` (the table), `link_memory` (queue limits), `coalescer` (when to
//!   flush).
//! - The memory of the process: `resident`.
//! - Links to other meshes: `regions`.
//! - Notifications: `watch` (changed keys), `pubsub` (channels).
//! - Questions for the program that runs the node: `inbound::inquiries`.
//! - Node-wide tasks, run by shard 0: `control_plane`, `discovery`, `cert_reload`.
//! - The graceful stop: `shutdown`.

mod acl;
pub(crate) mod cert_reload;
mod client_batch;
mod coalescer;
pub(crate) mod control_plane;
pub(crate) mod dials;
pub(crate) mod discovery;
pub(crate) mod handshake;
pub(crate) mod inbound;
pub(crate) mod link_memory;
pub(crate) mod links;
pub(crate) mod outbox;
mod ports;
mod predictions;
mod prefetch;
mod pubsub;
pub(crate) mod regions;
mod reply_share;
mod request_age;
pub(crate) mod resident;
pub(crate) mod shutdown;
pub(crate) mod turn;
mod watch;

use crate::allocator;
use crate::shared::Shared;
use crate::shared::acl::NamespaceAcl;
use crate::shared::message::WorkerMessage;
use crate::shared::shard_lock::ShardGuard;
use crate::telemetry::log::LogRateLimiter;
use crate::worker::control_plane::ControlPlane;
use crate::worker::links::{LinkId, LinkKind, LocalCaller};
use crate::worker::outbox::{Outbox, RETRY_AFTER_MS};
use crate::worker::resident::ResidentWatch;
use crate::worker::turn::Flushers;
use crate::worker::watch::Watchers;
use bytes::BytesMut;
use meshwork_core::id::{KeyHash, KeyHasher, NamespaceId};
use meshwork_core::input::{Caller, ShardInput};
use meshwork_core::mesh_settings::MeshSettings;
use meshwork_core::ring::LayoutName;
use meshwork_core::shard::Shard;
use meshwork_core::time::{Mono, Now};
use meshwork_core::view::View;
use meshwork_core::wire::client::{Reply, Status};
use meshwork_core::wire::control::{self, ClientControl, PeerControl};
use meshwork_core::wire::frame::Decoder;
use meshwork_transport::{Endpoint, FrameReader, Link, LinkError, Role};
use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};
use tokio::{sync::Notify, task::JoinHandle};

/// The worker checks a client's send queue after this many frames.
const PAUSE_CHECK_EVERY: usize = 8;
/// The worker yields to other tasks after this many mailbox messages. That sends the messages to other nodes, which
/// then work in parallel.
const MESSAGES_PER_BATCH: usize = 8;
/// How long a peer may take to close the link after it has ended one stream. A draining node may need this long.
const CLOSE_WITHIN: Duration = Duration::from_secs(120);
/// How often a worker publishes its statistics.
pub(crate) const TICK: Duration = Duration::from_millis(500);
/// Between its own deadlines the control plane runs at most this often. A busy shard's timers fire each millisecond.
const CONTROL_EVERY: Duration = Duration::from_millis(20);
/// Close code of a link whose peer broke the protocol.
pub(crate) const VIOLATION_CODE: u32 = 2;
/// Close code of a stopping node.
pub(crate) const STOP_CODE: u32 = 3;
/// The close reason for links to a process that a newer process of the same node has replaced. The old process matches
/// this text, so it must not change.
pub(crate) const NEWER_PROCESS: &str = "a newer process of this identity is known";

/// The state that the tasks of one thread share.
pub(crate) struct Worker {
    pub(crate) shard: ShardGuard,
    pub(crate) out: Outbox,
    /// Only on shard 0's thread.
    pub(crate) control: Option<ControlPlane>,
    pub(crate) hasher: KeyHasher,
    pub(crate) partitions: u16,
    /// New requests are refused.
    pub(crate) stopping: bool,
    /// `StopNotice::Drained` was sent.
    pub(crate) drained: bool,
    /// Namespaces whose writes wait for the disk.
    pub(crate) durable: BTreeSet<NamespaceId>,
    /// See `Port::has_sole_owners`.
    pub(crate) sole_owners: BTreeSet<NamespaceId>,
    /// See `Port::is_exact`.
    pub(crate) inexact: BTreeSet<NamespaceId>,
    /// See `Port::is_upgrading`.
    pub(crate) is_upgrading: bool,
    /// The layout that is read.
    pub(crate) layout: Option<LayoutName>,
    pub(crate) access: NamespaceAcl,
    /// The mesh settings of the last view.
    settings: Arc<MeshSettings>,
    /// Clients that wait for changes to keys.
    pub(crate) waiting: Watchers,
    pub(crate) endpoint: Endpoint,
    pub(crate) violation_log: LogRateLimiter,
    pub(crate) refusal_log: LogRateLimiter,
    /// The key hashes of this batch's requests, in batch order; see `prefetch`.
    pub(crate) hashes: Vec<Option<KeyHash>>,
    /// Hashes of the keys to prefetch for this batch, from clients or peers.
    wanted: Vec<KeyHash>,
    /// Hashes of the keys among them that this batch may write.
    written: Vec<KeyHash>,
    /// The key hash of the current frame.
    pub(crate) hash_ahead: Option<KeyHash>,
    /// The core's next deadline, as of the last batch.
    due: Mono,
    /// When the timer's task wakes.
    armed: Mono,
    ticked: Mono,
    /// The hits of local callers that the shard's statistics already include.
    hits_counted: u64,
    resident: Option<ResidentWatch>,
    rearm: Rc<Notify>,
    flushers: Flushers,
    /// The rest of a client's batch, as a frame. `read` handles it once the client has read its replies.
    unread: Option<BytesMut>,
}

/// The reference through which a thread's tasks share its worker.
pub(crate) type WorkerRef = Rc<RefCell<Worker>>;

impl Worker {
    pub(crate) fn new(
        shared: Arc<Shared>,
        shard: Shard,
        number: u16,
        partitions: u16,
        memory: u64,
        endpoint: Endpoint,
        control: Option<ControlPlane>,
    ) -> Self {
        let hasher = KeyHasher::new(shared.cluster);
        let mut shard = ShardGuard::new(shared.shards[usize::from(number)].clone(), shard);
        shard.share_hot_keys(shared.hot_keys.clone());
        shard.release();
        let settings = shared.mesh_settings.borrow().settings.clone();
        Self {
            shard,
            out: Outbox::new(shared, number, memory),
            control,
            hasher,
            partitions,
            stopping: false,
            drained: false,
            durable: BTreeSet::new(),
            sole_owners: BTreeSet::new(),
            inexact: BTreeSet::new(),
            is_upgrading: false,
            layout: None,
            access: NamespaceAcl::default(),
            settings,
            waiting: Watchers::default(),
            endpoint,
            violation_log: LogRateLimiter::default(),
            refusal_log: LogRateLimiter::default(),
            hashes: Vec::new(),
            wanted: Vec::new(),
            written: Vec::new(),
            hash_ahead: None,
            due: Mono::default(),
            armed: Mono(u64::MAX),
            ticked: Mono::default(),
            hits_counted: 0,
            resident: ResidentWatch::new(number, memory),
            rearm: Rc::new(Notify::new()),
            flushers: Flushers::default(),
            unread: None,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.out.shared
    }

    /// Begins a batch: locks the shard until `finish`, and reads the clocks once for the whole batch.
    #[inline]
    pub(crate) fn begin(&mut self) -> Now {
        self.shard.take();
        let now = self.out.shared.clocks.now();
        self.out.now = now.mono;
        now
    }

    /// Releases the shard within a turn. The output waits for `finish`.
    #[inline]
    pub(crate) fn pause(&mut self) {
        if self.shard.is_taken() {
            self.shard.end_batch(&mut self.out);
            self.out.store_writes();
            self.shard.release();
        }
    }

    /// Ends a batch: runs due timeouts, releases the shard, and flushes the output. The flush wakes callers, which may
    /// preempt this thread. So the shard is released first, or they would all find it busy.
    pub(crate) fn finish(&mut self, now: Now, worker_ref: &WorkerRef) {
        self.shard.end_batch(&mut self.out);
        if self.shard.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.shard.handle_timeout(now, &mut self.out);
        }
        self.apply_control_effects(now);
        self.out.store_writes();
        if let Some(bytes) = self.out.budget.take_growth() {
            allocator::begin_releasing();
            self.shard.hold_for_links(bytes);
        }
        if let Some(resident) = self.resident.as_mut().filter(|resident| resident.is_due(now.mono)) {
            resident.measure(now.mono, &mut self.shard);
        }
        let control = self.control.as_ref().and_then(ControlPlane::poll_timeout);
        let due = [self.shard.poll_timeout(), control].into_iter().flatten().min();
        self.shard.publish_mesh_time(now);
        self.shard.release();
        self.out.flush();
        for (target, address) in self.out.dials.take_due() {
            crate::worker::handshake::spawn_dial(self, worker_ref, target, address);
        }
        regions::dial::spawn_dials(self, worker_ref);
        self.due = due.map_or(self.ticked + TICK, |due| due.min(self.ticked + TICK));
        if self.due < self.armed {
            self.rearm.notify_one();
        }
        if let Some(waker) = self.flushers.turn.take_if(|_| self.out.has_written_links()) {
            waker.wake();
        }
        let shared = &self.out.shared;
        shared.turns[usize::from(self.out.shard)].record(shared.clocks.mono().since(now.mono));
    }

    /// Runs the shard's timeouts, and publishes its statistics once per `TICK`.
    fn tick(&mut self, now: Now) {
        self.shard.handle_timeout(now, &mut self.out);
        if now.mono.since(self.ticked) >= TICK {
            self.ticked = now.mono;
            self.note_late(now.mono);
            self.out.shared.turns[usize::from(self.out.shard)].age(now.mono);
            self.out.traces.sweep(now.mono);
            self.out.budget.set_external_bytes(self.out.shared.client_bytes_of_shard());
            self.out.budget.set_region_bytes(self.out.regions.memory());
            let before = self.out.budget.reported();
            let links = self.out.budget.rebalance(&mut self.out.links);
            if links > before {
                allocator::begin_releasing()
            } else {
                allocator::tick()
            }
            self.shard.hold_for_links(links);
            let transfer_rate = self.out.shared.config.borrow().node.transfer_rate;
            self.shard.set_transfer_rate(transfer_rate);
            let hits = self.out.shared.local_hits[usize::from(self.out.shard)].hits().map(|(_, hits)| hits).sum();
            self.shard.count_hits(hits - std::mem::replace(&mut self.hits_counted, hits));
            let mut stats = self.shard.stats();
            if let Some((tier, of_core)) = self.out.shared.tier.as_ref().zip(self.shard.tier_stats()) {
                tier.report(self.out.shard, of_core, &mut stats);
            }
            self.out.shared.tick(self.out.shard, now.mono, stats);
            let hints = self.shard.hints_by_target();
            let held = |namespace| (self.shard.memory_of(namespace), self.shard.evictions_of(namespace));
            let mut namespace_stats = self.out.request_stats.namespace_stats(held);
            for stats in &mut namespace_stats {
                stats.has_evicted = stats.namespace.as_ref().is_some_and(|it| self.shard.has_evicted_since_flush(it.0));
            }
            namespace_stats.extend(self.shard.request_stats().namespace_stats(|_| (0, 0)));
            let round_trips = self.out.links.update_round_trips();
            self.out.shared.publish_stats(self.out.shard, namespace_stats, hints, round_trips);
            self.out.shared.publish_prediction(self.out.shard, self.shard.prediction());
            self.out.shared.publish_traffic(self.out.shard, self.out.request_stats.traffic(now.mono));
            self.publish_regions(now);
            if let Some(control) = &mut self.control {
                control.tick(now, &self.out.shared, &self.endpoint);
            }
        }
    }

    /// Handles one message from the mailbox.
    fn on_message(&mut self, now: Now, message: WorkerMessage) {
        match message {
            WorkerMessage::Requests(requests) => self.on_cross_shard_requests(now, &requests),
            WorkerMessage::Replies(batches) => batches.iter().for_each(|batch| self.out.deliver(batch)),
            WorkerMessage::Peer { from, frame } => self.on_cross_shard_peer(now, from, &frame),
            WorkerMessage::CallerLost { link } => {
                self.out.request_stats.lost(link);
                self.out.watched_writes.lost(now.mono, link);
                self.shard.handle(now, ShardInput::CallerLost { link }, &mut self.out);
            }
            WorkerMessage::LocalOpen { link, on_frames } => {
                let name = LinkId(link);
                self.out.links.locals.push(LocalCaller { name, on_frames, replies: BytesMut::new(), in_flight: 0 });
            }
            WorkerMessage::Local { link, frames } => self.on_local(now, LinkId(link), &frames),
            WorkerMessage::LocalRefused { link, ids } => {
                for id in ids {
                    let reply = Reply::status(id, Status::Overloaded { retry_after_ms: RETRY_AFTER_MS });
                    self.out.shared.rejections.request(reply.status);
                    // The request was never counted as in flight, and its reply decrements the count.
                    if let Some(local) = self.out.links.local(LinkId(link)) {
                        local.in_flight += 1;
                    }
                    self.out.answer(link, |buffer| reply.encode(buffer));
                }
            }
            WorkerMessage::LocalClose { link } => {
                self.out.links.locals.retain(|local| local.name != LinkId(link));
                self.caller_lost(now, LinkId(link));
            }
            WorkerMessage::View(view, addresses) => {
                self.out.addresses = addresses;
                self.on_view(now, view);
            }
            WorkerMessage::Resumed => self.close_links_of_earlier_id(now),
            WorkerMessage::Report(report) => self.on_report(now, report),
            WorkerMessage::RegionReport(report) => self.on_region_report(now, report),
            WorkerMessage::RevokedInRegion(keys) => self.on_revoked_in_region(now, keys),
            WorkerMessage::Message { to, frame } => {
                self.out.send_to_peer(to, None, |buffer| buffer.extend_from_slice(&frame))
            }
            WorkerMessage::Publish { to, frame } => self.send_published(to, &frame),
            WorkerMessage::ClientMemory => self.out.budget.set_external_bytes(self.out.shared.client_bytes_of_shard()),
            WorkerMessage::KeysChanged => self.on_keys_changed(now.mono),
            WorkerMessage::Stored { through } => self.shard.handle(now, ShardInput::Stored { through }, &mut self.out),
            WorkerMessage::StoreFailed { from } => {
                self.shard.handle(now, ShardInput::StoreFailed { from }, &mut self.out)
            }
            WorkerMessage::TierAnswers => {
                let answers = self.out.shared.tier.as_ref().map(|tier| tier.take_answers(self.out.shard));
                for answer in answers.into_iter().flatten() {
                    self.shard.handle(now, ShardInput::Tier(answer.event()), &mut self.out);
                }
            }
            WorkerMessage::PeerControl { from, frame } => {
                let Ok((_, id, mut decoder)) = Decoder::start(&frame) else { return };
                // A frame of a newer version is dropped. Its link is on another thread, and the control plane
                // retransmits.
                if let Ok(message) = control::decode::<PeerControl>(id, &mut decoder) {
                    self.on_peer_control(now, from, message);
                }
            }
            WorkerMessage::ClientControl { link, admin, frame } => {
                let Ok((_, id, mut decoder)) = Decoder::start(&frame) else { return };
                match control::decode::<ClientControl>(id, &mut decoder) {
                    Ok(request) => self.on_client_control(now, Caller { link, id }, admin, request),
                    Err(_) => self.out.answer(link, |buffer| {
                        meshwork_core::wire::frame::encode_unsupported(buffer, id);
                    }),
                }
            }
            WorkerMessage::PeerHello { hello, wall } => self.on_peer_hello(now, hello, wall),
            WorkerMessage::Start(start) => start(),
            #[cfg(test)]
            WorkerMessage::Panic => panic!("as a bug would"),
        }
    }

    /// Applies the control plane's newest view.
    pub(crate) fn on_view(&mut self, now: Now, view: Arc<View>) {
        let durable = view.namespaces.iter().filter(|(_, namespace)| namespace.ack.is_durable());
        self.durable = durable.map(|(id, _)| id).collect();
        let is_one_node = view.ring.as_ref().is_some_and(|ring| ring.width() == 1);
        let sole = view.namespaces.iter().filter(|(_, it)| (is_one_node || it.n == 1) && !it.ack.is_durable());
        self.sole_owners = sole.map(|(id, _)| id).collect();
        self.is_upgrading = view.has_member_without_commit();
        self.inexact = view.namespaces.iter().filter(|(_, it)| !it.is_exact()).map(|(id, _)| id).collect();
        self.layout = view.ring.as_ref().map(|ring| ring.name());
        let access = NamespaceAcl::of(&view);
        // Shard 0 publishes the ACL, because it gets each view first.
        if self.control.is_some() {
            self.shared().set_mesh_settings(&view);
        }
        if self.control.is_some() && access != self.access {
            self.shared().access.store(Arc::new(access.clone()));
        }
        self.access = access;
        if self.control.is_some() {
            self.note_flushes(&view.namespaces);
        }
        // The shard sends to these members from now on. During a dial's backoff its messages would be dropped.
        view.members.iter().filter(|member| member.up).for_each(|member| self.out.dials.forget_failures(member.node));
        self.out.request_stats.set_namespaces(&view.namespaces);
        self.shard.request_stats().set_namespaces(&view.namespaces);
        self.close_revoked_links(now, &view.settings);
        self.update_regions(now, &view);
        self.shard.handle(now, ShardInput::View(view), &mut self.out);
    }

    /// Notifies all shards that a caller has disconnected, so that they can stop working for it.
    fn caller_lost(&mut self, now: Now, name: LinkId) {
        self.out.request_stats.lost(name.0);
        self.out.watched_writes.lost(now.mono, name.0);
        self.shard.handle(now, ShardInput::CallerLost { link: name.0 }, &mut self.out);
        for shard in (0..self.out.shared.addresses.shards).filter(|shard| *shard != self.out.shard) {
            self.out.shared.send_to(shard, WorkerMessage::CallerLost { link: name.0 });
        }
    }

    /// Removes a closed link, and reports the lost caller or peer to the core. `read_to_end`: both streams were read to
    /// their end.
    pub(crate) fn on_link_lost(&mut self, now: Now, name: LinkId, read_to_end: bool) {
        let Some(mut entry) = self.out.links.remove(name) else { return };
        self.out.budget.recount(0, &mut entry);
        match entry.kind {
            LinkKind::Client { .. } => self.caller_lost(now, name),
            LinkKind::Node { peer, .. } => {
                let all_answered = read_to_end && entry.peer_drained && entry.replies_lost_until <= now.mono;
                self.on_peer_link_end(now, peer.node, all_answered);
                if !self.out.links.reaches(peer.node) {
                    self.shard.handle(now, ShardInput::PeerLost(peer.node), &mut self.out);
                    self.on_peer_lost(now, peer.node);
                }
            }
        }
    }
}

/// Runs `future` as a task of this thread; its panic stops the node.
pub(crate) fn spawn(worker_ref: &WorkerRef, future: impl Future<Output = ()> + 'static) {
    let guard =
        crate::worker::shutdown::PanicGuard::new(worker_ref.borrow().shared().clone(), worker_ref.borrow().out.shard);
    spawn_guarded(guard, future);
}

/// As `spawn`, for a caller that has borrowed the worker.
pub(crate) fn spawn_guarded<T: 'static>(
    guard: crate::worker::shutdown::PanicGuard,
    future: impl Future<Output = T> + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_local(async move {
        let _guard = guard;
        future.await
    })
}

/// Reads one stream of a link in batches until it ends. Returns whether it received everything that the peer sent. With
/// `pauses`, reading stops while the link's send queue is long.
pub(crate) async fn read(
    worker_ref: WorkerRef,
    name: LinkId,
    link: Link,
    mut reader: FrameReader,
    pauses: bool,
) -> bool {
    let mut unread: Option<BytesMut> = None;
    loop {
        let violation = if let Some(frame) = unread.take() {
            let worker = &mut *worker_ref.borrow_mut();
            let now = worker.begin();
            let violation = worker.on_frame(now, name, &frame).err();
            unread = worker.unread.take();
            worker.finish(now, &worker_ref);
            violation
        } else {
            match reader.batch().await {
                Ok(Some(frames)) => {
                    let worker = &mut *worker_ref.borrow_mut();
                    let now = worker.begin();
                    let violation = worker.on_frames(now, name, frames, pauses).err();
                    (worker.hash_ahead, unread) = (None, worker.unread.take());
                    worker.finish(now, &worker_ref);
                    violation
                }
                Ok(None) => {
                    // The peer is about to close the link, and its second stream may still carry frames.
                    let _ = tokio::time::timeout(CLOSE_WITHIN, link.closed()).await;
                    link.close(STOP_CODE, "it ended a stream and did not close the link");
                    return true;
                }
                Err(error) => match link.close_reason() {
                    // The task `watch` reports the closed link.
                    Some(_) => return false,
                    None => Some(error.to_string()),
                },
            }
        };
        if let Some(reason) = violation {
            let worker = &mut *worker_ref.borrow_mut();
            let now = worker.begin();
            worker.violation_log.log(now.mono, &reason, |suppressed| {
                tracing::warn!(peer = %link.peer(), address = %link.remote_address(), %reason, suppressed,
                    "link closed: its other side broke the rules");
            });
            link.close(VIOLATION_CODE, &reason);
            worker.finish(now, &worker_ref);
            return false;
        }
        if pauses {
            // Backpressure: the worker reads no requests from a client that does not read its replies.
            let pause = worker_ref.borrow().out.budget.pause_above();
            while link.queued_bytes() > pause && link.close_reason().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

/// Waits until a link closes, and cleans up. `readers` first handle the replies that arrived before that.
pub(crate) async fn watch(worker_ref: WorkerRef, name: LinkId, link: Link, readers: Option<[JoinHandle<bool>; 2]>) {
    let why = link.closed().await;
    let mut read_to_end = readers.is_some();
    for reader in readers.into_iter().flatten() {
        let Ok(ended) = reader.await else {
            // The reader panicked, so the worker may be inconsistent.
            return;
        };
        read_to_end &= ended;
    }
    let worker = &mut *worker_ref.borrow_mut();
    let now = worker.begin();
    tracing::debug!(peer = %link.peer(), address = %link.remote_address(), %why, "link closed");
    if let Some(LinkKind::Node { peer, .. }) = worker.out.links.get(name).map(|entry| entry.kind)
        && matches!(why, LinkError::ClosedByPeer { code: STOP_CODE, .. })
    {
        worker.out.stopped.remember(peer.node, link.remote_address());
    }
    if link.peer().role == Role::Node
        && matches!(&why, LinkError::ClosedByPeer { reason, .. } if reason == NEWER_PROCESS)
    {
        worker.on_superseded(now);
    }
    worker.on_link_lost(now, name, read_to_end);
    worker.finish(now, &worker_ref);
}

/// Reads gossip from a node's link.
pub(crate) async fn read_gossip(worker_ref: WorkerRef, link: Link) {
    while let Ok(packet) = link.read_datagram().await {
        let worker = &mut *worker_ref.borrow_mut();
        let now = worker.begin();
        worker.on_gossip(now, &packet);
        worker.finish(now, &worker_ref);
    }
}

/// Calls the core at each of its deadlines.
pub(crate) async fn run_timer(worker_ref: WorkerRef) {
    let rearm = worker_ref.borrow().rearm.clone();
    let mut control_due = Mono::default();
    loop {
        let deadline = {
            let worker = &mut *worker_ref.borrow_mut();
            worker.armed = worker.due;
            worker.shared().clocks.instant(worker.armed)
        };
        tokio::select! {
            () = tokio::time::sleep_until(deadline) => {
                let worker = &mut *worker_ref.borrow_mut();
                let now = worker.begin();
                worker.tick(now);
                let own_due = worker.control.as_ref().and_then(ControlPlane::poll_timeout);
                if own_due.is_some_and(|due| due.min(control_due) <= now.mono) {
                    worker.control_timeout(now);
                    control_due = now.mono + CONTROL_EVERY;
                }
                worker.finish(now, &worker_ref);
            }
            () = rearm.notified() => {}
        }
    }
}

/// Handles the messages of this thread's mailbox.
pub(crate) async fn run_mailbox(worker_ref: WorkerRef) {
    let (shared, number) = {
        let worker = worker_ref.borrow();
        (worker.shared().clone(), usize::from(worker.out.shard))
    };
    let (mut messages, mut busy_since) = (Vec::new(), None);
    loop {
        shared.mailboxes[number].yield_if_busy(&mut busy_since).await;
        shared.mailboxes[number].arrived().await;
        shared.mailboxes[number].take(&mut messages);
        let mut left = messages.drain(..);
        loop {
            {
                let worker = &mut *worker_ref.borrow_mut();
                let now = worker.begin();
                left.by_ref().take(MESSAGES_PER_BATCH).for_each(|message| worker.on_message(now, message));
                worker.finish(now, &worker_ref);
            }
            if left.len() == 0 {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
}
