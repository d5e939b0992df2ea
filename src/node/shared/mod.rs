//! The state that the threads of one node share: snapshots, statistics, mailboxes and the shards themselves.
//!
//! A node goes through the phases `Running → Stopping → Ended`, and never back. It reports the first reason to stop.

pub(crate) mod acl;
pub(crate) mod change_log;
mod client_memory;
pub(crate) mod extra_routes;
pub(crate) mod inquiries;
pub(crate) mod mailbox;
pub(crate) mod message;
pub(crate) mod pubsub;
pub(crate) mod renewal;
mod reported_settings;
mod shard_clock;
pub(crate) mod shard_lock;
pub(crate) mod tokens;

use crate::config::Config;
use crate::keyring::Keyring;
use crate::shared::acl::NamespaceAcl;
use crate::shared::change_log::ChangeLog;
use crate::shared::client_memory::ClientMemory;
use crate::shared::extra_routes::ExtraRoutes;
use crate::shared::inquiries::InquiryQueue;
use crate::shared::mailbox::Mailbox;
use crate::shared::message::WorkerMessage;
use crate::shared::pubsub::PubSubListeners;
use crate::shared::renewal::RenewalState;
use crate::shared::shard_lock::ShardLock;
use crate::shared::tokens::TokenFiles;
use crate::storage::Store;
use crate::telemetry::hot_and_slow;
use crate::telemetry::predictions::Predictions;
use crate::telemetry::rejections::Rejections;
use crate::telemetry::request_stats::{self, LocalHits, NamespaceStats};
use crate::telemetry::turns::Turns;
use crate::tier::Tier;
use arc_swap::{ArcSwap, ArcSwapOption};
use meshwork_core::ring::hot_keys::HotKeys;
use meshwork_core::{
    id::{ClusterId, NodeId},
    node::Departure,
    prediction::ShardPrediction,
    region::RegionStatus,
    stats::ShardStats,
    time::Mono,
    view::View,
    wire::{
        control::{HintsFor, NodeStatus, RoundTrip},
        hello::{NodeHello, Routing},
        local::KnownSettings,
        traffic::Traffic,
    },
};
use meshwork_transport::Identity;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};
use tokio::sync::watch;

/// Why a node is not running any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stopped {
    /// `stop` was called, or the handle was dropped.
    #[error("the node was stopped")]
    Requested,
    /// The mesh rejects this process: a newer process has its identity, or the node was removed.
    #[error("the node stopped itself: {reason}")]
    Refused {
        /// The problem and the fix.
        reason: String,
    },
    /// A thread of the node panicked, which is a bug. The process should exit with an error and be restarted.
    #[error("the thread {thread} of the node panicked: {message}; this is a bug")]
    Panicked {
        /// Which thread.
        thread: String,
        /// Its message.
        message: String,
    },
}

/// Where a node can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Addresses {
    /// UDP address that shard 0 listens on; shard i on port + i.
    pub listen: SocketAddr,
    /// The address that the node advertises to other nodes and to clients.
    pub advertise: SocketAddr,
    /// How many shards there are.
    pub shards: u16,
    /// The address of the HTTP server, if it is on.
    pub http: Option<SocketAddr>,
}

/// The phase of a node's lifecycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Running,
    /// The node admits no new requests.
    Stopping(Stopped),
    /// All threads have ended.
    Ended(Stopped),
}

/// The statistics that one shard's thread publishes at each tick.
#[derive(Debug, Default)]
pub(crate) struct ShardHeartbeat {
    stats: Mutex<ShardStats>,
    namespace_stats: Mutex<Vec<NamespaceStats>>,
    /// The number of hints that the shard holds, by target node.
    hints: Mutex<Vec<(NodeId, usize)>>,
    /// Round-trip times of its links to other nodes.
    round_trips: Mutex<Vec<(NodeId, Duration)>>,
    traffic: Mutex<Traffic>,
    prediction: Mutex<Option<ShardPrediction>>,
    regions: Mutex<Vec<RegionStatus>>,
    /// `Mono` of its last tick.
    ticked: AtomicU64,
}

/// The shared state of one node.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) cluster: ClusterId,
    pub(crate) cluster_name: String,
    /// It changes if the process resumes an earlier id (`NodeOutbox::resume`).
    pub(crate) hello: ArcSwap<NodeHello>,
    pub(crate) addresses: Addresses,
    pub(crate) clocks: crate::clock::Clocks,
    /// One per shard. Callers in this process may use a shard between its batches.
    pub(crate) shards: Vec<ShardLock>,
    /// One per shard: the cache hits of those callers.
    pub(crate) local_hits: Vec<LocalHits>,
    /// One per shard.
    pub(crate) turns: Vec<Turns>,
    /// One per shard.
    pub(crate) mailboxes: Vec<Mailbox<WorkerMessage>>,
    pub(crate) routing: watch::Sender<Option<Arc<Routing>>>,
    /// Detects hot keys, so that reads of them are spread over all their owners.
    pub(crate) hot_keys: Arc<HotKeys>,
    /// For callers in this process. Each worker has its own copy.
    pub(crate) access: ArcSwap<NamespaceAcl>,
    /// Stored before `access`, so a caller that sees a layout also sees its settings.
    pub(crate) mesh_settings: watch::Sender<Arc<KnownSettings>>,
    pub(crate) tokens: TokenFiles,
    /// The configuration in use. Each reload sends it again.
    pub(crate) config: watch::Sender<Arc<Config>>,
    /// The identity from renewed certificate files; `None`: they have not changed since the start.
    pub(crate) renewed: watch::Sender<Option<Identity>>,
    /// When the node's certificate chain expires, in seconds since 1970.
    pub(crate) certificate_expires: AtomicU64,
    /// The identity in use.
    certificate: ArcSwapOption<Identity>,
    pub(crate) renewal: ArcSwap<RenewalState>,
    /// The size of a socket's receive buffer as the kernel granted it, in bytes.
    pub(crate) udp_receive_buffer: AtomicU64,
    /// The disk; `None`: this node has none.
    pub(crate) store: Option<Arc<Store>>,
    /// The SSD tier; `None`: this node has none.
    pub(crate) tier: Option<Tier>,
    /// The keys for encryption at rest; `None`: it is off.
    pub(crate) keyring: Option<Arc<Keyring>>,
    /// Routes on their way to the HTTP thread.
    pub(crate) extra_routes: ExtraRoutes,
    pub(crate) inquiries: InquiryQueue,
    pub(crate) pubsub: PubSubListeners,
    pub(crate) client_memory: ClientMemory,
    pub(crate) change_log: ChangeLog,
    pub(crate) rejections: Rejections,
    /// The control plane renews them at each tick.
    pub(crate) predictions: ArcSwap<Predictions>,
    /// `Some`: the node was asked to leave the layout. The control plane updates it at each tick.
    pub(crate) departure: watch::Sender<Option<Departure>>,
    /// Each Redis connection holds a clone.
    pub(crate) resp_connections: Arc<()>,
    heartbeats: Vec<ShardHeartbeat>,
    /// The shortest round trip to each node since the start.
    min_round_trips: Mutex<BTreeMap<NodeId, Duration>>,
    status: ArcSwap<NodeStatus>,
    ready: watch::Sender<bool>,
    phase: watch::Sender<Phase>,
    /// Shutdown has begun, and the node admits no new requests.
    closed: AtomicBool,
    /// The node still serves, but will stop soon.
    is_about_to_stop: AtomicBool,
    /// See `ShardStats::stop_stage`.
    pub(crate) stop_stage: AtomicU64,
    panicked: AtomicBool,
    /// During shutdown, the number of shards that have stopped coordinating.
    resigned: AtomicUsize,
    /// During shutdown, the number of shards without requests in flight.
    drained: AtomicUsize,
    /// Threads that have not ended.
    threads: AtomicUsize,
}

impl Shared {
    pub(crate) fn new(
        cluster: ClusterId,
        config: Arc<Config>,
        hello: NodeHello,
        addresses: Addresses,
        clocks: crate::clock::Clocks,
        status: NodeStatus,
        store: Option<Arc<Store>>,
    ) -> Self {
        let shards = usize::from(addresses.shards);
        Self {
            cluster,
            cluster_name: config.cluster.name.clone(),
            hello: ArcSwap::from_pointee(hello),
            addresses,
            clocks,
            shards: (0..shards).map(|_| ShardLock::default()).collect(),
            local_hits: (0..shards).map(|_| LocalHits::default()).collect(),
            turns: (0..shards).map(|_| Turns::default()).collect(),
            mailboxes: (0..shards).map(|_| Mailbox::new(crate::shared::mailbox::MAILBOX_BYTES_MAX)).collect(),
            routing: watch::Sender::new(None),
            hot_keys: Arc::default(),
            access: ArcSwap::default(),
            mesh_settings: watch::Sender::default(),
            tokens: TokenFiles::open(&config),
            config: watch::Sender::new(config),
            renewed: watch::Sender::new(None),
            certificate_expires: AtomicU64::new(0),
            certificate: ArcSwapOption::empty(),
            renewal: ArcSwap::default(),
            udp_receive_buffer: AtomicU64::new(0),
            store,
            tier: None,
            keyring: None,
            extra_routes: ExtraRoutes::default(),
            inquiries: InquiryQueue::default(),
            pubsub: PubSubListeners::default(),
            client_memory: ClientMemory::default(),
            change_log: ChangeLog::default(),
            rejections: Rejections::default(),
            predictions: ArcSwap::default(),
            departure: watch::Sender::new(None),
            resp_connections: Arc::default(),
            heartbeats: (0..shards).map(|_| ShardHeartbeat::default()).collect(),
            min_round_trips: Mutex::default(),
            status: ArcSwap::from_pointee(status),
            ready: watch::Sender::new(false),
            phase: watch::Sender::new(Phase::Running),
            closed: AtomicBool::new(false),
            is_about_to_stop: AtomicBool::new(false),
            stop_stage: AtomicU64::new(0),
            panicked: AtomicBool::new(false),
            resigned: AtomicUsize::new(0),
            drained: AtomicUsize::new(0),
            threads: AtomicUsize::new(shards),
        }
    }

    pub(crate) fn with_keyring(self, keyring: Option<Arc<Keyring>>) -> Self {
        Self { keyring, ..self }
    }

    pub(crate) fn with_tier(self, tier: Option<Tier>) -> Self {
        Self { tier, ..self }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.hello.load().node
    }

    /// This node's handshake for a new link.
    pub(crate) fn own_hello(&self) -> NodeHello {
        NodeHello::clone(&self.hello.load())
    }

    /// Sends a message to a shard's thread. It is dropped only if the thread has ended, or if it has a weight and the
    /// mailbox is full.
    pub(crate) fn send_to(&self, shard: u16, message: WorkerMessage) {
        let _ = self.mailboxes[usize::from(shard)].send(message);
    }

    pub(crate) fn set_status(&self, status: NodeStatus) {
        let is_ready = status.ready;
        // The status comes first, because a caller that waits for `ready` may read it at once.
        self.status.store(Arc::new(status));
        self.ready.send_if_modified(|ready| std::mem::replace(ready, is_ready) != is_ready);
    }

    pub(crate) fn status(&self) -> Arc<NodeStatus> {
        self.status.load_full()
    }

    /// Adds the current statistics of the process to the control plane's `status`.
    pub(crate) fn complete(&self, mut status: NodeStatus) -> NodeStatus {
        if let Some(keyring) = &self.keyring {
            keyring.report(&mut status.stats);
        }
        // The control plane learns the limits at a tick. Until the first one the node would seem to have no memory.
        let current = self.stats();
        status.stats.memory_limit_bytes = current.memory_limit_bytes;
        status.stats.unevictable_limit_bytes = current.unevictable_limit_bytes;
        // Nodes that take turns to stop rely on the stage of this moment.
        status.stats.stop_stage = self.stop_stage.load(Ordering::SeqCst);
        let namespace_stats = self.namespace_stats();
        let mesh = self.mesh_settings.borrow().settings.clone();
        let figures = request_stats::figures(&namespace_stats, &self.predictions.load());
        status.disk = self.store.as_ref().map(|store| store.status());
        status.certificate_expires = Some(self.certificate_expires.load(Ordering::Relaxed));
        status.durations = request_stats::durations(&namespace_stats);
        status.namespaces = reported_settings::with_databases(&self.config.borrow(), &mesh, figures);
        (status.hints_for, status.round_trips, status.regions) = (self.hints_for(), self.round_trips(), self.regions());
        status
    }

    /// Publishes the mesh settings of a view, if they have changed.
    pub(crate) fn set_mesh_settings(&self, view: &View) {
        let (known, is_starting, refuses_tokens) =
            (self.mesh_settings.borrow().clone(), view.ring.is_none(), view.refuses_tokens);
        let is_same = Arc::ptr_eq(&known.settings, &view.settings)
            && (known.is_starting, known.refuses_tokens) == (is_starting, refuses_tokens);
        if !is_same {
            let settings = view.settings.clone();
            self.mesh_settings.send_replace(Arc::new(KnownSettings { settings, is_starting, refuses_tokens }));
        }
    }

    pub(crate) fn set_certificate(&self, identity: &Identity) {
        self.certificate.store(Some(Arc::new(identity.clone())));
        let end = identity.expires_at().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.certificate_expires.store(end.as_secs(), Ordering::Relaxed);
    }

    /// Records a shard's heartbeat and its counters.
    pub(crate) fn tick(&self, shard: u16, now: Mono, stats: ShardStats) {
        let heartbeat = &self.heartbeats[usize::from(shard)];
        *heartbeat.stats.lock().unwrap_or_else(PoisonError::into_inner) = stats;
        heartbeat.ticked.store(now.0, Ordering::Relaxed);
    }

    /// Publishes the routing table, if it has changed.
    pub(crate) fn publish_routing(&self, routing: Option<Routing>) {
        if self.routing.borrow().as_deref() != routing.as_ref() {
            self.routing.send_replace(routing.map(Arc::new));
        }
    }

    /// Publishes the statistics of a shard's thread.
    pub(crate) fn publish_stats(
        &self,
        shard: u16,
        namespace_stats: Vec<NamespaceStats>,
        hints: Vec<(NodeId, usize)>,
        round_trips: Vec<(NodeId, Duration)>,
    ) {
        let mut least = self.min_round_trips.lock().unwrap_or_else(PoisonError::into_inner);
        for (node, took) in &round_trips {
            least.entry(*node).and_modify(|known| *known = (*known).min(*took)).or_insert(*took);
        }
        drop(least);
        let heartbeat = &self.heartbeats[usize::from(shard)];
        *heartbeat.round_trips.lock().unwrap_or_else(PoisonError::into_inner) = round_trips;
        *heartbeat.namespace_stats.lock().unwrap_or_else(PoisonError::into_inner) = namespace_stats;
        *heartbeat.hints.lock().unwrap_or_else(PoisonError::into_inner) = hints;
    }

    /// Publishes the hot keys and slow requests of a shard's thread.
    pub(crate) fn publish_traffic(&self, shard: u16, traffic: Traffic) {
        *self.heartbeats[usize::from(shard)].traffic.lock().unwrap_or_else(PoisonError::into_inner) = traffic;
    }

    /// Publishes the results of a shard's models.
    pub(crate) fn publish_prediction(&self, shard: u16, prediction: Option<ShardPrediction>) {
        *self.heartbeats[usize::from(shard)].prediction.lock().unwrap_or_else(PoisonError::into_inner) = prediction;
    }

    /// Publishes the status of a shard's links to other regions.
    pub(crate) fn publish_regions(&self, shard: u16, regions: Vec<RegionStatus>) {
        *self.heartbeats[usize::from(shard)].regions.lock().unwrap_or_else(PoisonError::into_inner) = regions;
    }

    /// The links of all shards to other regions, by region.
    pub(crate) fn regions(&self) -> Vec<RegionStatus> {
        let mut all = Vec::new();
        for heartbeat in &self.heartbeats {
            RegionStatus::merge(&mut all, &heartbeat.regions.lock().unwrap_or_else(PoisonError::into_inner));
        }
        all
    }

    /// The results of each shard's models.
    pub(crate) fn shard_predictions(&self) -> Vec<Option<ShardPrediction>> {
        self.heartbeats.iter().map(|it| it.prediction.lock().unwrap_or_else(PoisonError::into_inner).clone()).collect()
    }

    /// The hot keys and slow requests of all threads.
    pub(crate) fn traffic(&self) -> Traffic {
        hot_and_slow::sum(
            self.heartbeats.iter().map(|it| it.traffic.lock().unwrap_or_else(PoisonError::into_inner).clone()),
        )
    }

    fn hints_for(&self) -> Vec<HintsFor> {
        let mut sums = BTreeMap::new();
        for heartbeat in &self.heartbeats {
            for (node, hints) in &*heartbeat.hints.lock().unwrap_or_else(PoisonError::into_inner) {
                *sums.entry(*node).or_default() += *hints as u64;
            }
        }
        sums.into_iter().map(|(node, hints)| HintsFor { node, hints }).collect()
    }

    /// The shortest round-trip time among the links to each node. Longer ones may come from busy links.
    pub(crate) fn round_trips(&self) -> Vec<RoundTrip> {
        let mut shortest: BTreeMap<NodeId, Duration> = BTreeMap::new();
        for heartbeat in &self.heartbeats {
            for (node, took) in &*heartbeat.round_trips.lock().unwrap_or_else(PoisonError::into_inner) {
                shortest.entry(*node).and_modify(|known| *known = (*known).min(*took)).or_insert(*took);
            }
        }
        let micros = |took: Duration| u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let least = self.min_round_trips.lock().unwrap_or_else(PoisonError::into_inner);
        let trip = |(node, took)| RoundTrip {
            node,
            took_us: micros(took),
            least_us: micros(least.get(&node).copied().unwrap_or(took)),
        };
        shortest.into_iter().map(trip).collect()
    }

    /// Requests of all threads, by namespace.
    pub(crate) fn namespace_stats(&self) -> Vec<NamespaceStats> {
        let threads =
            self.heartbeats.iter().map(|it| it.namespace_stats.lock().unwrap_or_else(PoisonError::into_inner).clone());
        request_stats::sum(threads, self.local_hits.iter())
    }

    /// The time of each shard's last tick, and its counters.
    pub(crate) fn heartbeats(&self) -> impl Iterator<Item = (Mono, ShardStats)> {
        self.heartbeats.iter().map(|heartbeat| {
            let stats = *heartbeat.stats.lock().unwrap_or_else(PoisonError::into_inner);
            (Mono(heartbeat.ticked.load(Ordering::Relaxed)), stats)
        })
    }

    pub(crate) fn stats(&self) -> ShardStats {
        let mut sum = ShardStats::default();
        self.heartbeats().for_each(|(_, stats)| sum.add(&stats));
        let mesh = self.mesh_settings.borrow().settings.clone();
        self.tokens.report(&mesh, &mut sum);
        self.tier.iter().for_each(|tier| tier.report_shortfalls(&mut sum));
        self.predictions.load().report(&mut sum);
        reported_settings::report(&self.config.borrow(), &mesh, &mut sum);
        let lacks = |host: &&str| self.certificate.load().as_ref().is_some_and(|own| !own.is_valid_for(host));
        sum.certificate_lacks_hosts = mesh.hosts().filter(lacks).count() as u64;
        self.renewal.load().report(&mut sum);
        sum.resp_connections = Arc::strong_count(&self.resp_connections) as u64 - 1;
        let ShardStats { passed_over, cut_off, healing_steps, healing_waits, handback_refused, .. } =
            self.status.load().stats;
        ShardStats { passed_over, cut_off, healing_steps, healing_waits, handback_refused, ..sum }
    }

    /// Begins the shutdown. Only the first reason is kept.
    pub(crate) fn stop(&self, why: Stopped) {
        self.closed.store(true, Ordering::Release);
        self.phase.send_if_modified(|phase| {
            let running = *phase == Phase::Running;
            if running {
                *phase = Phase::Stopping(why);
            }
            running
        });
    }

    pub(crate) fn announce_stop(&self) {
        self.is_about_to_stop.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_about_to_stop(&self) -> bool {
        self.is_about_to_stop.load(Ordering::Relaxed)
    }

    /// Whether the stop has begun.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Records that a thread panicked, so that the others do not wait for it.
    pub(crate) fn panicked(&self) {
        self.panicked.store(true, Ordering::Release);
    }

    pub(crate) fn has_panicked(&self) -> bool {
        self.panicked.load(Ordering::Acquire)
    }

    /// Records that a stopping shard has stopped coordinating.
    pub(crate) fn resigned(&self) {
        self.resigned.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn all_resigned(&self) -> bool {
        self.resigned.load(Ordering::Acquire) >= usize::from(self.addresses.shards)
    }

    /// Records that a stopping shard has no requests in flight.
    pub(crate) fn drained(&self) {
        self.drained.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn all_drained(&self) -> bool {
        self.drained.load(Ordering::Acquire) >= usize::from(self.addresses.shards)
    }

    /// Counts one more running thread.
    pub(crate) fn thread_begins(&self) {
        self.threads.fetch_add(1, Ordering::AcqRel);
    }

    /// A thread has ended; the last one ends the node.
    pub(crate) fn thread_ended(&self) {
        if self.threads.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.end();
        }
    }

    fn end(&self) {
        self.phase.send_modify(|phase| {
            *phase = match phase.clone() {
                Phase::Running => Phase::Ended(Stopped::Requested),
                Phase::Stopping(why) | Phase::Ended(why) => Phase::Ended(why),
            };
        });
    }

    /// Why the node is stopping or has ended.
    pub(crate) fn stopping(&self) -> Option<Stopped> {
        match &*self.phase.borrow() {
            Phase::Running => None,
            Phase::Stopping(why) | Phase::Ended(why) => Some(why.clone()),
        }
    }

    /// Waits until the stop has begun.
    pub(crate) async fn stop_begun(&self) -> Stopped {
        let mut phase = self.phase.subscribe();
        // The sender lives as long as `self`.
        let _ = phase.wait_for(|phase| *phase != Phase::Running).await;
        self.stopping().unwrap_or(Stopped::Requested)
    }

    /// Waits until all threads have ended.
    pub(crate) async fn ended(&self) -> Stopped {
        let mut phase = self.phase.subscribe();
        let _ = phase.wait_for(|phase| matches!(phase, Phase::Ended(_))).await;
        self.stopping().unwrap_or(Stopped::Requested)
    }

    /// Waits until clients are served.
    pub(crate) async fn ready(&self) -> Result<(), Stopped> {
        let mut ready = self.ready.subscribe();
        tokio::select! {
            biased;
            why = self.stop_begun() => Err(why),
            _ = ready.wait_for(|ready| *ready) => Ok(()),
        }
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.status.load().stats.cut_off > 0
    }

    /// Whether clients are served now.
    pub(crate) fn is_ready(&self) -> bool {
        self.stopping().is_none() && *self.ready.borrow()
    }
}
